//! Metrics of a shard's calls.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use proffer_engine::forest::Absence;
use proffer_engine::keys::TenantId;
use proffer_engine::profile::command::decision::{EmptyReason, PropositionKind};
use proffer_engine::snapshot::models::AbsentFeatures;

use crate::catalog::view::TenantView;
use crate::requests::{Decided, Responded};
use crate::types::limits::COUNTED_MODELS_MAX;
use crate::types::metrics::{Counter, Histogram, Stage, Times};

/// The reasons for empty slots in answers, in the order of [`ShardMeter::empty`].
pub const EMPTY_REASONS: [EmptyReason; 6] = [
    EmptyReason::NoCandidate,
    EmptyReason::Inactive,
    EmptyReason::FallbackUnavailable,
    EmptyReason::Coupling,
    EmptyReason::Limit,
    EmptyReason::Holdout,
];

/// The metrics of the calls to one shard while this node led it, since the node started.
#[derive(Debug, Default)]
pub struct ShardMeter {
    /// The time that answered decisions spent in each of [`Stage::ALL`].
    pub stages: [Histogram; Stage::ALL.len()],
    /// The time that the shard's actor has spent on its messages, in microseconds.
    pub busy_us: Counter,
    /// The number of decisions answered.
    pub decided: Counter,
    /// The number of retries that were given their stored first answer.
    pub repeated: Counter,
    /// The number of dry runs.
    pub tried: Counter,
    /// The number of candidate offers, summed over all decisions that counted them.
    pub candidates: Counter,
    /// The number of candidates left after hard rules.
    pub qualified: Counter,
    /// The number of candidates left after opt-outs, excludes, caps and budgets.
    pub unsuppressed: Counter,
    /// The number of candidates left after contact policies.
    pub contactable: Counter,
    /// The number of propositions that were chosen by score.
    pub regular: Counter,
    /// The number of propositions of mandatory offers.
    pub mandatory: Counter,
    /// The number of propositions of fallback offers.
    pub fallback: Counter,
    /// The number of offers withheld from holdout customers.
    pub withheld: Counter,
    /// The number of empty slots and answers, for each of [`EMPTY_REASONS`].
    pub empty: [Counter; EMPTY_REASONS.len()],
    /// The number of decisions that skipped an offer because the shard's share of a global cap was used up.
    pub without_unit: Counter,
    /// The number of decisions that were made again because a concurrent decision used up a cap.
    pub outrun_for_cap: Counter,
    /// The number of decisions repeated because a concurrent decision used up a contact policy or the mandatory limit.
    pub outrun_for_policy: Counter,
    /// The number of outcomes that were recorded and counted.
    pub outcomes: Counter,
    /// The number of outcomes whose idempotency key was seen before.
    pub outcomes_duplicate: Counter,
    /// The number of outcomes that repeated an earlier outcome of the same proposition.
    pub outcomes_repeat: Counter,
    /// The number of outcomes that exceeded a cap. They are stored, but not counted toward that cap.
    pub outcomes_over_cap: Counter,
    /// The number of outcomes that arrived after their reservation had expired.
    pub outcomes_late: Counter,
    /// The number of visitor profiles that were evicted to make room for new ones.
    pub evicted: Counter,
    /// The number of calls refused because the inbox was full.
    pub shed: Counter,
    /// The number of log entries proposed.
    pub entries: Counter,
    /// The number of commands in the proposed log entries.
    pub commands: Counter,
    /// The inputs of the propositions that tree models have scored.
    models: Mutex<ModelCounts>,
}

/// The counts of tree models, by tenant and by the model's key.
pub type ModelCounts = BTreeMap<(TenantId, String), ModelCount>;

/// The propositions that one tree model has scored.
#[derive(Clone, Debug, Default)]
pub struct ModelCount {
    /// The number of propositions.
    pub scored: u64,
    /// The number of times that a feature was read as missing, by its expression and by the reason.
    pub absent: BTreeMap<(Arc<str>, Absence), u64>,
}

impl ShardMeter {
    /// Counts the features that a decision's tree models read as missing.
    pub(crate) fn note_absent(&self, view: &TenantView, scored: &[AbsentFeatures]) {
        for AbsentFeatures { model, features } in scored {
            let Some(key) = view.catalog.models().get(*model).and_then(|row| row.body.key.clone()) else { continue };
            let mut models = self.models.lock().unwrap_or_else(PoisonError::into_inner);
            if models.len() >= COUNTED_MODELS_MAX {
                models.clear();
            }
            let count = models.entry((view.tenant.clone(), key)).or_default();
            // Replaced models leave their features behind. Prometheus reads the fresh start as a counter's reset.
            if count.absent.len() >= COUNTED_MODELS_MAX {
                *count = ModelCount::default();
            }
            count.scored += 1;
            features.iter().for_each(|feature| *count.absent.entry(feature.clone()).or_default() += 1);
        }
    }

    /// Adds this shard's counts of tree models to `all`.
    pub fn add_model_counts(&self, all: &mut ModelCounts) {
        for (model, ModelCount { scored, absent }) in &*self.models.lock().unwrap_or_else(PoisonError::into_inner) {
            let sum = all.entry(model.clone()).or_default();
            sum.scored += scored;
            absent.iter().for_each(|(feature, count)| *sum.absent.entry(feature.clone()).or_default() += count);
        }
    }

    /// Counts an answered decision.
    pub(crate) fn note_decided(&self, decided: &Decided, took: &Times) {
        for (stage, took) in self.stages.iter().zip(took) {
            if let Some(took) = took {
                stage.note(*took);
            }
        }

        if decided.duplicate {
            self.repeated.add(1);
            return;
        }

        self.decided.add(1);
        let decision = &decided.decision;
        let funnel = &decision.funnel;
        for (counter, count) in [
            (&self.candidates, funnel.total_candidates),
            (&self.qualified, funnel.after_qualification),
            (&self.unsuppressed, funnel.after_suppression),
            (&self.contactable, funnel.after_contact_policy),
        ] {
            counter.add(u64::from(count));
        }

        for (counter, kind) in [
            (&self.regular, PropositionKind::Regular),
            (&self.mandatory, PropositionKind::Mandatory),
            (&self.fallback, PropositionKind::Fallback),
        ] {
            let those = decision.propositions.iter().filter(|proposition| proposition.kind == kind);
            counter.add(those.count() as u64);
        }

        self.withheld.add(decision.ghosts.len() as u64);
        for reason in decision.slots.iter().filter_map(|slot| slot.empty).chain(decision.empty) {
            self.empty[reason as usize].add(1);
        }
        if decision.remarks.budget_limited {
            self.without_unit.add(1);
        }
    }

    /// Counts an answered outcome as duplicate, repeat, over cap, late or normal, whichever applies first.
    pub(crate) fn note_responded(&self, responded: &Responded) {
        let counter = match *responded {
            Responded { duplicate: true, .. } => &self.outcomes_duplicate,
            Responded { repeat: true, .. } => &self.outcomes_repeat,
            Responded { over_cap: true, .. } => &self.outcomes_over_cap,
            Responded { late: true, .. } => &self.outcomes_late,
            Responded { .. } => &self.outcomes,
        };
        counter.add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_listed_in_their_order() {
        assert!(EMPTY_REASONS.iter().zip(0..).all(|(reason, place)| *reason as usize == place));
    }
}
