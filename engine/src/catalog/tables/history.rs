//! The values that recent changes of a tenant's catalog replaced. `rewind` restores earlier revisions from them, on
//! every node and after a restart. Replaced values are shared, not copied.

use std::collections::VecDeque;
use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::catalog::caps::CapDefinition;
use crate::catalog::kinds::{AnyEntity, EntityKind};
use crate::catalog::outcomes::Outcomes;
use crate::catalog::write::restarts::DroppedCount;
use crate::codec;
use crate::keys::{FlowKey, OfferKey, Revision};
use crate::limits::{PAST_BYTES_MAX, PAST_REVISIONS_MAX};
use crate::model::flow::FlowVersion;
use crate::model::settings::Settings;
use crate::time::Timestamp;

/// An undo log with one step for each revision, newest last. The oldest steps are dropped when it is full.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    steps: VecDeque<Arc<Step>>,
    /// Total size of the steps, in bytes.
    bytes: usize,
    /// The values that the current command has replaced so far.
    open: Vec<Replaced>,
}

/// The data needed to undo one revision.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) before: Before,
    /// The old values, in the order in which they were replaced.
    pub(crate) replaced: Vec<Replaced>,
    bytes: usize,
}

/// The revision of a catalog and its key counters at that revision.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct Before {
    pub(crate) revision: Revision,
    /// The first revision with the same content. Drafting a change set makes a revision without a step.
    pub(crate) content_revision: Revision,
    pub(crate) next_cap: u32,
    /// The next key of each entity kind, in the order of `EntityKind::ALL`.
    pub(crate) next: Vec<u32>,
}

/// A value that a command replaced or removed.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) enum Replaced {
    Entity(AnyEntity),
    /// The caps of an offer; empty if it had none.
    Caps(OfferKey, Arc<[CapDefinition]>),
    /// A flow version that was removed.
    Version(FlowKey, Arc<FlowVersion>),
    /// The number of a flow's newest version before a publish; 0 if it had none.
    Published(FlowKey, u32),
    Settings(Box<PastSettings>),
    /// The hashes of the former names of the entity with this id.
    Renames(EntityKind, String, Vec<u64>),
    /// A subject whose count had never been dropped before.
    DroppedCount(DroppedCount),
    /// The hash of an address, and the ids of its channels; empty if it had never had any.
    LastChannels(u64, Vec<String>),
}

/// A tenant's settings before an update.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct PastSettings {
    pub(crate) settings: Settings,
    pub(crate) revision: Revision,
    pub(crate) updated_at: Timestamp,
    pub(crate) outcomes: Outcomes,
}

impl History {
    /// Records a value that the current command replaces.
    pub(crate) fn replace(&mut self, value: Replaced) {
        self.open.push(value);
    }

    /// Moves the current command's replaced values into the newest step. `before` starts a new step, and is given for
    /// the first command of a revision. O(replaced values).
    pub(crate) fn close(&mut self, before: Option<Before>) {
        before.into_iter().for_each(|before| self.begin(before));
        let replaced = std::mem::take(&mut self.open);
        // Without a step the way back has become too long for what is kept: it begins anew with the next revision.
        replaced.into_iter().for_each(|record| _ = self.add(record));
        while self.steps.len() > PAST_REVISIONS_MAX || self.bytes > PAST_BYTES_MAX {
            self.forget_first(1);
        }
    }

    /// Like [`History::close`], for a command that also replaces the values in the only step of `other`.
    pub(crate) fn append(&mut self, before: Option<Before>, other: &History) {
        let Some(step) = other.steps.back() else {
            // The step was too large to keep, so no earlier revision can be reached.
            return *self = History::default();
        };
        self.open.extend(step.replaced.iter().cloned());
        self.close(before);
    }

    /// Returns the values that the current command has replaced so far.
    pub(crate) fn open(&self) -> &[Replaced] {
        &self.open
    }

    /// Drops the oldest `count` steps, which must exist.
    pub(crate) fn forget_first(&mut self, count: usize) {
        self.bytes -= self.steps.drain(..count).map(|step| step.bytes).sum::<usize>();
    }

    /// Starts the step of a new revision.
    pub(crate) fn begin(&mut self, before: Before) {
        let bytes = codec::decoded_size(&before);
        self.bytes += bytes;
        self.steps.push_back(Arc::new(Step { before, replaced: Vec::new(), bytes }));
    }

    /// Adds a replaced value to the newest step. Returns `None` if there is no step.
    pub(crate) fn add(&mut self, replaced: Replaced) -> Option<()> {
        let last = Arc::make_mut(self.steps.back_mut()?);
        let bytes = codec::decoded_size(&replaced);
        last.replaced.push(replaced);
        last.bytes += bytes;
        self.bytes += bytes;
        Some(())
    }

    /// Returns the steps, oldest first.
    pub(crate) fn steps(&self) -> impl DoubleEndedIterator<Item = &Step> {
        self.steps.iter().map(|step| &**step)
    }

    /// Returns the position of the step that leads back to `revision`. O(log steps).
    pub(crate) fn position(&self, revision: Revision) -> Option<usize> {
        let position = self.steps.partition_point(|step| step.before.revision < revision);
        (self.steps.get(position)?.before.content_revision <= revision).then_some(position)
    }

    /// Removes the steps from `position` on, and returns them, oldest first.
    pub(crate) fn split_off(&mut self, position: usize) -> VecDeque<Arc<Step>> {
        let newer = self.steps.split_off(position);
        self.bytes -= newer.iter().map(|step| step.bytes).sum::<usize>();
        newer
    }
}
