//! Reconstructs a tenant's catalog at an earlier revision from its history, so that decisions can be replayed.

use std::sync::Arc;

use crate::catalog::derived::derive;
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::tables::history::{Before, PastSettings, Replaced, Step};
use crate::catalog::tables::table::TableKey;
use crate::catalog::tenant::{Stored, TenantCatalog, TenantState};
use crate::keys::{FlowKey, OfferKey, Revision};
use crate::model::Entity;

impl TenantCatalog {
    /// Returns the revision and key counters, which a new step of the history starts from. O(1).
    pub(crate) fn counters(&self) -> Before {
        let next = EntityKind::ALL.iter().map(|kind| for_kind!(*kind, Body => Body::table(self).memory().0));
        let TenantState { revision, content_revision, next_cap, .. } = self.state;
        Before { revision, content_revision, next_cap, next: next.collect() }
    }

    /// Returns the start of the history's step for `revision`; `None` if an earlier command has begun that step.
    pub(crate) fn start_of_step(&self, revision: Revision) -> Option<Before> {
        (self.state.content_revision != revision).then(|| self.counters())
    }

    /// Adds an entity to the history before it is replaced or removed.
    pub(crate) fn remember<T: Stored>(&mut self, row: &Arc<Entity<T::Key, T>>) {
        self.history.replace(Replaced::Entity(T::to_any(row)));
        if T::KIND == EntityKind::Offer {
            let offer = OfferKey(row.key.index());
            self.history.replace(Replaced::Caps(offer, self.caps.get(offer).cloned().unwrap_or_default()));
        }
    }

    /// Adds the settings to the history before they are replaced.
    pub(crate) fn remember_settings(&mut self) {
        let state = &self.state;
        let past = PastSettings {
            settings: state.settings.clone(),
            revision: state.settings_revision,
            updated_at: state.settings_updated_at,
            outcomes: state.outcomes.clone(),
        };
        self.history.replace(Replaced::Settings(Box::new(past)));
    }

    /// Returns true if [`TenantCatalog::at`] can reconstruct the catalog at `revision`. O(log revisions).
    pub fn knows(&self, revision: Revision) -> bool {
        self.is_as_at(revision) || self.history.position(revision).is_some()
    }

    /// Returns true if only unpublished change sets and model files have changed since `revision`.
    fn is_as_at(&self, revision: Revision) -> bool {
        (self.state.content_revision..=self.revision()).contains(&revision)
    }

    /// Returns the catalog as it was at `revision`, with today's API keys, reference rows, change sets,
    /// model files, lists of codes and audit trail.
    /// Returns `None` if the history does not reach that far back. O(catalog).
    pub fn at(&self, revision: Revision) -> Option<TenantCatalog> {
        let mut past = self.clone();
        if !self.is_as_at(revision) {
            let steps = past.history.split_off(self.history.position(revision)?);
            steps.iter().rev().for_each(|step| past.undo(step));
            derive(&mut past).ok()?;
        }
        past.state.revision = revision;
        Some(past)
    }

    /// Undoes one revision. Derived state is left stale.
    fn undo(&mut self, step: &Step) {
        step.replaced.iter().rev().for_each(|value| self.put_back(value));
        let (offers, _) = self.offers.memory();
        for (kind, &next) in EntityKind::ALL.iter().zip(&step.before.next) {
            for_kind!(*kind, Body => Body::table_mut(self).cut_off(next, Body::name));
            if *kind == EntityKind::Offer {
                (next..offers).for_each(|key| drop(self.caps.remove(OfferKey(key))));
            } else if *kind == EntityKind::Flow {
                self.flow_versions.retain(|flow, _| *flow < FlowKey(next));
            }
        }
        (self.state.content_revision, self.state.next_cap) = (step.before.content_revision, step.before.next_cap);
    }

    fn put_back(&mut self, value: &Replaced) {
        match value {
            Replaced::Entity(entity) => for_kind!(entity.kind(), Body => {
                if let Some(row) = Body::from_any(entity) {
                    self.final_ids.remove_cow(&(row.id.clone(), Body::KIND as u32));
                    Body::table_mut(self).put_back(row, Body::name);
                }
            }),
            Replaced::Caps(offer, caps) if caps.is_empty() => drop(self.caps.remove(*offer)),
            Replaced::Caps(offer, caps) => drop(self.caps.insert(*offer, Arc::clone(caps))),
            Replaced::DroppedCount(count) => _ = self.dropped_counts.remove_cow(count),
            Replaced::Version(flow, version) => {
                let versions = self.flow_versions.entry(*flow).or_default();
                versions.insert(versions.partition_point(|known| known.number < version.number), Arc::clone(version));
            }
            Replaced::Published(flow, newest) => match self.flow_versions.get_mut(flow) {
                Some(versions) if *newest > 0 => versions.retain(|version| version.number <= *newest),
                Some(_) | None => drop(self.flow_versions.remove(flow)),
            },
            Replaced::Renames(kind, id, hashes) => self.renames.set(*kind, id, hashes.clone()),
            Replaced::LastChannels(hash, channels) if channels.is_empty() => _ = self.last_channels.remove_cow(hash),
            Replaced::LastChannels(hash, channels) => _ = self.last_channels.insert_cow(*hash, channels.clone()),
            Replaced::Settings(past) => {
                let PastSettings { settings, revision, updated_at, outcomes } = PastSettings::clone(past);
                let state = &mut self.state;
                (state.settings, state.outcomes) = (settings, outcomes);
                (state.settings_revision, state.settings_updated_at) = (revision, updated_at);
            }
        }
    }
}
