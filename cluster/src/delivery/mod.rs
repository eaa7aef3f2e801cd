//! Delivery: what happens to each offer in this node's decisions, estimated from a sample (docs/adr/0049).
//!
//! `sampler` chooses the decisions that are explained. `buckets` sums their explanations by offer, reason and time.

mod buckets;
mod sampler;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use bincode::{Decode, Encode};
use proffer_engine::keys::{OfferKey, TenantId};
use proffer_engine::profile::decision::{Decision, Explanation};
use proffer_engine::time::Timestamp;

use self::buckets::History;
pub use self::buckets::{Bucket, Count, Fate, Window};
pub(crate) use self::sampler::Sample;
use self::sampler::Sampler;
use crate::ports::clock::Clock;

/// A question about one tenant's samples.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DeliveryQuery {
    /// The tenant.
    pub tenant: TenantId,
    /// The end of all windows.
    pub now: Timestamp,
    /// With an offer, the answer has its counts in every bucket. Without one, it has all offers' counts of the last day in one bucket.
    pub offer: Option<OfferKey>,
}

/// One node's answer to a [`DeliveryQuery`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct DeliveryReport {
    /// The sums of samples.
    pub buckets: Vec<Bucket>,
    /// The last time that each offer was proposed, sorted by offer, for about a week. This is exact: a sample can miss a rare offer.
    pub last_proposed: Vec<(OfferKey, Timestamp)>,
}

/// The samples of one node. They are gone when it stops.
pub(crate) struct Delivery {
    sampler: Arc<Sampler>,
    clock: Arc<dyn Clock>,
    tenants: Mutex<BTreeMap<TenantId, Arc<TenantDelivery>>>,
}

/// One tenant's part. Its locks are apart: adding a sample of 100,000 offers takes milliseconds, and no decision may wait for that.
#[derive(Default)]
struct TenantDelivery {
    history: Mutex<History>,
    last_proposed: Mutex<BTreeMap<OfferKey, Timestamp>>,
}

impl Delivery {
    pub(crate) fn new(clock: Arc<dyn Clock>) -> Self {
        Delivery { sampler: Arc::default(), clock, tenants: Mutex::default() }
    }

    /// Returns a sample if the tenant's next decision is to be one. O(log tenants).
    pub(crate) fn draw(&self, tenant: &TenantId) -> Option<Sample> {
        self.sampler.draw(tenant)
    }

    /// Notes the offers of a decision, sampled or not. O(propositions · log).
    pub(crate) fn note_proposed(&self, tenant: &TenantId, at: Timestamp, decision: &Decision) {
        let own = self.of(tenant);
        let mut last_proposed = lock(&own.last_proposed);
        for chosen in &decision.propositions {
            let last = last_proposed.entry(chosen.offer).or_insert(at);
            *last = at.max(*last);
        }
    }

    /// Counts a sampled decision, and charges the sample for the processor time. Call it on a background thread. O(offers · log).
    pub(crate) fn count(
        &self,
        sample: &mut Sample,
        at: Timestamp,
        decision: &Decision,
        explain: impl FnOnce() -> Option<Box<Explanation>>,
    ) {
        let begun = self.clock.thread_time();
        if let Some(explanation) = explain() {
            let proposed = decision.propositions.iter().map(|chosen| (chosen.offer, Fate::Proposed));
            let withheld = decision.ghosts.iter().map(|ghost| (ghost.offer, Fate::Withheld));
            let removed = explanation.removed.iter().map(|removed| (removed.offer, Fate::Removed(removed.reason)));
            let mut fates: Vec<_> = proposed.chain(withheld).chain(removed).collect();
            // An offer in two slots counts once.
            fates.sort();
            fates.dedup_by_key(|(offer, _)| *offer);
            let own = self.of(&sample.tenant);
            let begins_a_day = lock(&own.history).add(at, sample.weight, &fates);
            if begins_a_day {
                lock(&own.last_proposed).retain(|_, last| *last >= Window::Week.start(at));
            }
        }
        sample.cost = self.clock.thread_time().saturating_sub(begun);
    }

    /// Answers a question. It may wait for a sample that is being added.
    pub(crate) fn read(&self, DeliveryQuery { tenant, now, offer }: &DeliveryQuery) -> DeliveryReport {
        let offers = offer.map_or(OfferKey(0)..=OfferKey(u32::MAX), |offer| offer..=offer);
        let own = lock(&self.tenants).get(tenant).cloned().unwrap_or_default();
        let last_proposed = lock(&own.last_proposed).range(offers).map(|(offer, at)| (*offer, *at)).collect();
        let history = lock(&own.history);
        let buckets = match offer {
            Some(offer) => history.buckets(*now).map(|bucket| bucket.only(*offer)).collect(),
            None => Vec::from_iter(Bucket::sum(history.buckets(*now).filter(|bucket| bucket.window == Window::Day))),
        };
        DeliveryReport { buckets, last_proposed }
    }

    fn of(&self, tenant: &TenantId) -> Arc<TenantDelivery> {
        let mut tenants = lock(&self.tenants);
        tenants.get(tenant).cloned().unwrap_or_else(|| Arc::clone(tenants.entry(tenant.clone()).or_default()))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder panics")
}
