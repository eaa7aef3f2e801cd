//! The contributions of a block's offers to estimators. They are kept as columns, as far as each offer's stored fields determine them.

use std::sync::Arc;

use super::{Estimator, Model, ModelKind, members};
use crate::limits::CELL_STEPS_MAX;
use crate::snapshot::bitset::{Bits, put};
use crate::snapshot::flows::Plan;
use crate::snapshot::logic::facts::{OfferFacts, RequestFacts};
use crate::snapshot::offers::block::OfferBlock;
use crate::snapshot::shared::Shared;

/// The contributions of a block's offers to a model's sum.
#[derive(Clone, Debug)]
pub struct Tails {
    /// The sum of the offer terms, by offer position; NaN where a value is missing.
    pub(super) sums: Box<[f64]>,
    /// Positions whose sum is not precomputed, so each decision must evaluate it.
    pub(super) open: Option<Bits>,
}

impl Tails {
    fn new(block: &OfferBlock, shared: &Shared, estimator: &Estimator) -> Self {
        let facts = RequestFacts::of_column(shared, block);
        let mut sums = vec![0.0; block.len];
        let mut open = Bits::none(block.len);
        let is_timeless = estimator.is_timeless();
        for position in 0..block.len as u32 {
            let is_stored = |field: u16| block.fields[usize::from(field)].is_stored(position);
            let tail = || estimator.tail(&OfferFacts::new(&facts, shared, block, position));
            if is_timeless
                && estimator.offer_fields().all(is_stored)
                && let Some(sum) = facts.meter.lend(CELL_STEPS_MAX, tail)
            {
                sums[position as usize] = sum.unwrap_or(f64::NAN);
            } else {
                put(&mut open.0, position, true);
            }
        }
        Tails { sums: sums.into(), open: open.if_any() }
    }
}

/// Precomputes the offer terms of each estimator that a flow scores by. Other models get `None`.
/// Reuses a column of `was` if its model is unchanged and reads none of the `changed` fields.
pub(crate) fn tails(
    block: &OfferBlock,
    shared: &Shared,
    was: Option<&Shared>,
    changed: &[u16],
) -> Box<[Option<Arc<Tails>>]> {
    let columns = shared.models.iter().map(|model| {
        let ModelKind::Estimator(estimator) = &model.kind else { return None };
        let scoring = shared.parts.plans.values().iter().flat_map(Plan::models);
        let mut scoring = scoring.flat_map(|named| members(&shared.models, named));
        if !estimator.looks_at_offers() || !scoring.any(|named| named.key == model.key) {
            return None;
        }
        let same = |known: &Model| matches!(&known.kind, ModelKind::Estimator(known) if known == estimator);
        let known = was.and_then(|was| was.models.iter().position(same));
        match known.and_then(|known| block.tails[known].as_ref()) {
            Some(known) if !estimator.reads_any(changed) => Some(Arc::clone(known)),
            Some(_) | None => Some(Arc::new(Tails::new(block, shared, estimator))),
        }
    });
    columns.collect()
}
