//! An example of a shard's tallies.

use proffer_engine::keys::{CategoryKey, ModelKey, OfferKey, ShardId};
use proffer_engine::learn::Tallies;
use proffer_engine::profile::tallies::evidence::Tally;
use proffer_engine::profile::tallies::receptions::{Groups, Reception};
use proffer_engine::profile::tallies::strata::{Cohort, Cohorts, StratumKey};

use super::{MARK, tenant};
use crate::learning::Counted;

pub(super) fn counted() -> Counted {
    let tally = |shown, positive| Tally { shown, positive };
    let place = StratumKey { model: Some(ModelKey(4)), offer: OfferKey(6), stratum: 3 };
    let cohort = |customers, converted| Cohort::new(customers, converted, 2);
    let reception = Reception { model: ModelKey(9), offer: OfferKey(6), groups: Groups::of([0, 2]) };
    let tallies = Tallies {
        all: tally(7, 2),
        offers: vec![(OfferKey(6), tally(7, 2))],
        categories: vec![(CategoryKey(8), tally(3, 1))],
        strata: vec![(place, Cohorts { treated: cohort(6, 2), control: cohort(1, 0) })],
        receptions: vec![(reception, tally(5, 1))],
    };
    Counted { shard: ShardId(5), mark: MARK, tenants: [(tenant(), tallies)].into() }
}
