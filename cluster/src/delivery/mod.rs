//! Delivery: what happens to each offer in this node's decisions, estimated from a sample (docs/adr/0049).
//!
//! `sampler` chooses the decisions that are explained. `buckets` sums their explanations by offer, reason and time.
//! `days` counts every decision, by calendar day. `saving` keeps both over a restart.

mod buckets;
mod days;
mod sampler;
mod saving;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bincode::{Decode, Encode};
use proffer_engine::decide::analysis::certificate::Missed;
use proffer_engine::keys::{OfferKey, TenantId};
use proffer_engine::profile::command::decision::{Decision, Explanation};
use proffer_engine::time::Timestamp;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use self::buckets::History;
use self::days::Days;
use self::sampler::Sampler;
use crate::catalog::view::TenantView;
use crate::ports::clock::Clock;
use crate::types::limits::CERTIFICATE_SAMPLES_WAITING;
use crate::types::per_tenant::PerTenant;

pub use self::buckets::{Bucket, Count, Fate, Window};
pub use self::days::{Day, DaysReport};
pub(crate) use self::sampler::Sample;

/// A query for one tenant's delivery statistics.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct DeliveryQuery {
    /// The tenant whose statistics are read.
    pub tenant: TenantId,
    /// The time at which the hour, day and week windows end.
    pub now: Timestamp,
    /// With an offer, the query returns that offer's counts in every time bucket. With `None`, it returns the counts of
    /// all offers, summed over the last day.
    pub offer: Option<OfferKey>,
}

/// One node's answer to a [`DeliveryQuery`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct DeliveryReport {
    /// The counts of sampled decisions, in buckets of time.
    pub buckets: Vec<Bucket>,
    /// The time at which each offer was last proposed, sorted by offer. Times are kept for about a week. They come from
    /// all decisions, not from the sample, which can miss a rare offer.
    pub last_proposed: Vec<(OfferKey, Timestamp)>,
}

/// One node's delivery statistics.
pub(crate) struct Delivery {
    sampler: Arc<Sampler>,
    certificate_places: Arc<Semaphore>,
    started_at: Timestamp,
    clock: Arc<dyn Clock>,
    tenants: PerTenant<TenantDelivery>,
    /// True if there has been a decision since the statistics were last saved.
    has_changed: AtomicBool,
    /// Held while the file is written.
    saving: Mutex<()>,
}

/// One tenant's delivery statistics. The locks are separate, so that no decision waits while a sample is added: with
/// 100,000 offers, that takes milliseconds.
#[derive(Default)]
struct TenantDelivery {
    history: Mutex<History>,
    days: Mutex<Days>,
}

impl Delivery {
    fn new(clock: Arc<dyn Clock>) -> Self {
        let certificate_places = Arc::new(Semaphore::new(CERTIFICATE_SAMPLES_WAITING));
        Delivery {
            sampler: Arc::default(),
            certificate_places,
            started_at: clock.wall(),
            clock,
            tenants: PerTenant::default(),
            has_changed: AtomicBool::new(false),
            saving: Mutex::default(),
        }
    }

    /// Randomly chooses whether to sample a tenant's next decision. Returns the sample if so.
    pub(crate) fn draw(&self, tenant: &TenantId) -> Option<Sample> {
        self.sampler.draw(tenant)
    }

    /// Returns a permit to queue a sample for the pacing certificate; `None` if too many samples are waiting.
    pub(crate) fn place_for_certificate(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.certificate_places).try_acquire_owned().ok()
    }

    /// Adds a decision to the daily counts. `earned` is the sum of its propositions' scores, if any cap is paced.
    /// O(propositions · log).
    pub(crate) fn note_decided(&self, view: &TenantView, at: Timestamp, decision: &Decision, earned: Option<f64>) {
        lock(&self.of(&view.tenant).days).count(view.snapshot.calendar(), at, decision, earned);
        if !self.has_changed.load(Ordering::Relaxed) {
            self.has_changed.store(true, Ordering::Relaxed);
        }
    }

    /// Records the result of ranking a decision again for the pacing certificate.
    pub(crate) fn note_missed(&self, tenant: &TenantId, at: Timestamp, missed: Missed) {
        lock(&self.of(tenant).days).at(at).into_iter().for_each(|day| day.earnings.sample(missed));
    }

    /// Returns a tenant's recent daily decision counts. O(offers).
    pub(crate) fn days(&self, tenant: &TenantId) -> DaysReport {
        let own = self.tenants.get(tenant).unwrap_or_default();
        let days = lock(&own.days).all();
        DaysReport { since: self.started_at, days }
    }

    /// Explains a sampled decision, counts what happened to each offer, and records in `sample` the processor time that
    /// this took. Call it on a background thread. O(offers · log).
    pub(crate) fn count(
        &self,
        sample: &mut Sample,
        at: Timestamp,
        decision: &Decision,
        explain: impl FnOnce() -> Option<Box<Explanation>>,
    ) {
        let started = self.clock.thread_time();
        if let Some(explanation) = explain() {
            let proposed = decision.propositions.iter().map(|chosen| (chosen.offer, Fate::Proposed));
            let withheld = decision.ghosts.iter().map(|ghost| (ghost.offer, Fate::Withheld));
            let removed = explanation.removed.iter().map(|removed| (removed.offer, Fate::Removed(removed.reason)));
            let mut fates: Vec<_> = proposed.chain(withheld).chain(removed).collect();
            // An offer in two slots counts once.
            fates.sort();
            fates.dedup_by_key(|(offer, _)| *offer);

            let own = self.of(&sample.tenant);
            lock(&own.history).add(at, sample.weight, &fates);

            let chosen = decision
                .propositions
                .iter()
                .zip(&explanation.factors)
                .map(|(chosen, factors)| (chosen.offer, factors.pacing));
            let paced = chosen.chain(explanation.removed.iter().map(|removed| (removed.offer, removed.pacing)));
            // Every decision takes this lock, so it is held for one score at a time.
            for (offer, paced) in paced.filter_map(|(offer, paced)| Some((offer, paced?))) {
                lock(&own.days)
                    .at(at)
                    .into_iter()
                    .for_each(|day| day.add_scores((offer, decision.flow.key), (1, paced.before)));
            }
        }

        sample.cost = self.clock.thread_time().saturating_sub(started);
    }

    /// Returns the delivery statistics for a query. May block while a sample is being added.
    pub(crate) fn read(&self, DeliveryQuery { tenant, now, offer }: &DeliveryQuery) -> DeliveryReport {
        let offers = offer.map_or(OfferKey(0)..=OfferKey(u32::MAX), |offer| offer..=offer);
        let own = self.tenants.get(tenant).unwrap_or_default();
        let last_proposed = lock(&own.days).last_proposed(offers);
        let history = lock(&own.history);
        let buckets = match offer {
            Some(offer) => history.buckets(*now).map(|bucket| bucket.only(*offer)).collect(),
            None => Vec::from_iter(Bucket::sum(history.buckets(*now).filter(|bucket| bucket.window == Window::Day))),
        };
        DeliveryReport { buckets, last_proposed }
    }

    fn of(&self, tenant: &TenantId) -> Arc<TenantDelivery> {
        self.tenants.get_or_insert_with(tenant, TenantDelivery::default)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder panics")
}
