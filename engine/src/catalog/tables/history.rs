//! The values that recent changes of a tenant's catalog replaced. They allow an earlier revision to be reconstructed, so that decisions can be
//! replayed under it, on every node and after a restart. Replaced values are shared with their other holders; nothing is copied.

use std::collections::VecDeque;
use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::catalog::command::EntityKind;
use crate::catalog::entity::{Authored, for_kind};
use crate::catalog::outcomes::Outcomes;
use crate::catalog::stored::{Record, derive};
use crate::catalog::tenant::TenantCatalog;
use crate::codec;
use crate::keys::{FlowKey, OfferKey, Revision};
use crate::limits::{PAST_BYTES_MAX, PAST_REVISIONS_MAX};
use crate::model::Entity;
use crate::model::settings::{Settings, TracePercent};
use crate::time::Timestamp;

/// The way back, newest last. Bounded: what lies too far back is forgotten.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    steps: VecDeque<Arc<Step>>,
    /// Total number of bytes that the steps account for.
    bytes: usize,
    /// The records that the current command has replaced.
    open: Vec<Record>,
}

/// The way back over one revision.
#[derive(Clone, Debug)]
struct Step {
    before: Before,
    /// In the order in which it was replaced.
    replaced: Vec<Record>,
    bytes: usize,
}

/// The revision of a catalog and its key counters at that revision.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct Before {
    revision: Revision,
    next_cap: u32,
    /// Next key of each kind, in their order. A kind that came later had no rows.
    next: Vec<u32>,
}

/// Settings that were replaced.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub(crate) struct PastSettings {
    settings: Settings,
    /// Stored beside them, as everywhere.
    trace_percent: f64,
    revision: Revision,
    updated_at: Timestamp,
    outcomes: Outcomes,
}

impl Before {
    /// Captures the state of a catalog that is about to change. O(1).
    pub(crate) fn of(tenant: &TenantCatalog) -> Self {
        let next = |kind: &EntityKind| for_kind!(*kind, Body => Body::table(tenant).memory().0);
        let next = EntityKind::ALL.iter().map(next).collect();
        Before { revision: tenant.revision(), next_cap: tenant.state.next_cap, next }
    }
}

impl Step {
    fn new(before: Before) -> Self {
        let bytes = codec::decoded_size(&before);
        Step { before, replaced: Vec::new(), bytes }
    }

    /// Makes `tenant` what it was, but for what is derived.
    fn go_back(&self, tenant: &mut TenantCatalog) {
        self.replaced.iter().rev().for_each(|record| put_back(tenant, record));
        let (offers, _) = tenant.offers.memory();
        let next = self.before.next.iter().copied().chain(std::iter::repeat(0));
        for (kind, next) in EntityKind::ALL.iter().zip(next) {
            for_kind!(*kind, Body => Body::table_mut(tenant).cut_off(next, Body::name));
            match kind {
                EntityKind::Offer => (next..offers).for_each(|key| drop(tenant.caps.remove(OfferKey(key)))),
                EntityKind::Flow => drop(tenant.flow_versions.split_off(&FlowKey(next))),
                EntityKind::Category
                | EntityKind::SubCategory
                | EntityKind::Creative
                | EntityKind::Channel
                | EntityKind::Placement
                | EntityKind::Collection
                | EntityKind::Activity
                | EntityKind::Rule
                | EntityKind::Policy
                | EntityKind::Schema
                | EntityKind::Guardrail
                | EntityKind::Site
                | EntityKind::Metric
                | EntityKind::Model => {}
            }
        }
        (tenant.state.revision, tenant.state.next_cap) = (self.before.revision, self.before.next_cap);
    }
}

impl History {
    /// The command under way replaces this.
    pub(crate) fn replace(&mut self, record: Record) {
        self.open.push(record);
    }

    /// A command has been applied, the first of its revision if there is a `before`. O(what it replaced).
    pub(crate) fn close(&mut self, before: Option<Before>) {
        before.into_iter().for_each(|before| self.begin(before));
        let replaced = std::mem::take(&mut self.open);
        // Without a step the way back has become too long for what is kept: it begins anew with the next revision.
        replaced.into_iter().for_each(|record| _ = self.add(record));
        while self.steps.len() > PAST_REVISIONS_MAX || self.bytes > PAST_BYTES_MAX {
            let Some(first) = self.steps.pop_front() else { break };
            self.bytes -= first.bytes;
        }
    }

    fn begin(&mut self, before: Before) {
        let step = Step::new(before);
        self.bytes += step.bytes;
        self.steps.push_back(Arc::new(step));
    }

    /// Adds to the newest step, if there is one.
    fn add(&mut self, replaced: Record) -> Option<()> {
        let last = Arc::make_mut(self.steps.back_mut()?);
        let bytes = codec::decoded_size(&replaced);
        last.replaced.push(replaced);
        last.bytes += bytes;
        self.bytes += bytes;
        Some(())
    }

    /// Returns the records to store: for each step its beginning, then the records that it replaced.
    pub(crate) fn records(&self) -> impl Iterator<Item = Record> {
        self.steps
            .iter()
            .flat_map(|step| std::iter::once(Record::Before(step.before.clone())).chain(step.replaced.iter().cloned()))
    }

    /// Takes the next of those records.
    ///
    /// # Errors
    /// If it does not belong there.
    pub(crate) fn restore(&mut self, record: Record) -> Result<(), String> {
        if let Record::Before(before) = record {
            self.begin(before);
            return Ok(());
        }
        let added = record.is_of_history().then(|| self.add(record));
        added.flatten().ok_or_else(|| "a record is no part of a history".to_owned())
    }
}

impl TenantCatalog {
    /// A row is about to be replaced or removed.
    pub(crate) fn remember<T: Authored>(&mut self, row: Arc<Entity<T::Key, T>>) {
        let mut record = T::record(row);
        if let Record::Offer(row, caps) = &mut record
            && let Some(held) = self.caps.get(row.key)
        {
            *caps = Arc::clone(held);
        }
        self.history.replace(record);
    }

    /// The settings are about to be replaced.
    pub(crate) fn remember_settings(&mut self) {
        let state = &self.state;
        let past = PastSettings {
            settings: state.settings.clone(),
            trace_percent: state.settings.trace_percent.0,
            revision: state.settings_revision,
            updated_at: state.settings_updated_at,
            outcomes: state.outcomes.clone(),
        };
        self.history.replace(Record::Settings(Box::new(past)));
    }

    /// Returns true if [`TenantCatalog::at`] can go back to this revision. O(log revisions).
    pub fn knows(&self, revision: Revision) -> bool {
        revision == self.revision() || self.place_of(revision).is_some()
    }

    fn place_of(&self, revision: Revision) -> Option<usize> {
        self.history.steps.binary_search_by_key(&revision, |step| step.before.revision).ok()
    }

    /// The catalog as it was at `revision`, with today's API keys, reference rows and audit trail; `None` if that lies too far back. O(catalog).
    pub fn at(&self, revision: Revision) -> Option<TenantCatalog> {
        let mut past = self.clone();
        if revision == self.revision() {
            return Some(past);
        }
        let place = self.place_of(revision)?;
        self.history.steps.range(place..).rev().for_each(|step| step.go_back(&mut past));
        past.history.steps.truncate(place);
        past.history.bytes = past.history.steps.iter().map(|step| step.bytes).sum();
        derive(&mut past).ok()?;
        Some(past)
    }
}

fn put_back(tenant: &mut TenantCatalog, record: &Record) {
    fn row<T: Authored>(tenant: &mut TenantCatalog, row: &Arc<Entity<T::Key, T>>) {
        T::table_mut(tenant).put_back(Arc::clone(row), T::name);
    }
    match record {
        Record::Category(category) => row(tenant, category),
        Record::SubCategory(sub_category) => row(tenant, sub_category),
        Record::Channel(channel) => row(tenant, channel),
        Record::Placement(placement) => row(tenant, placement),
        Record::Offer(offer, caps) => {
            row(tenant, offer);
            match caps.is_empty() {
                true => drop(tenant.caps.remove(offer.key)),
                false => drop(tenant.caps.insert(offer.key, Arc::clone(caps))),
            }
        }
        Record::Creative(creative) => row(tenant, creative),
        Record::Collection(collection) => row(tenant, collection),
        Record::Activity(activity) => row(tenant, activity),
        Record::Rule(rule) => row(tenant, rule),
        Record::Policy(policy) => row(tenant, policy),
        Record::Schema(schema) => row(tenant, schema),
        Record::Flow(flow) => row(tenant, flow),
        Record::Guardrail(guardrail) => row(tenant, guardrail),
        Record::Metric(metric) => row(tenant, metric),
        Record::Model(model) => row(tenant, model),
        Record::Site(site) => row(tenant, site),
        Record::Version(flow, version) => {
            let versions = tenant.flow_versions.entry(*flow).or_default();
            versions.insert(versions.partition_point(|known| known.number < version.number), Arc::clone(version));
        }
        Record::Published(flow, newest) => match tenant.flow_versions.get_mut(flow) {
            Some(versions) if *newest > 0 => versions.retain(|version| version.number <= *newest),
            Some(_) | None => drop(tenant.flow_versions.remove(flow)),
        },
        Record::Settings(past) => {
            let PastSettings { settings, trace_percent, revision, updated_at, outcomes } = PastSettings::clone(past);
            let state = &mut tenant.state;
            state.settings = Settings { trace_percent: TracePercent(trace_percent), ..settings };
            (state.settings_revision, state.settings_updated_at, state.outcomes) = (revision, updated_at, outcomes);
        }
        Record::Tenant(..)
        | Record::Table(..)
        | Record::Retired(..)
        | Record::Slugs(_)
        | Record::TracePercent(_)
        | Record::Rows(..)
        | Record::Trail(..)
        | Record::Noted(_)
        | Record::Before(_) => debug_assert!(record.is_of_history(), "nothing replaces it"),
    }
}
