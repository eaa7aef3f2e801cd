//! Chooses the decisions to explain, so that explaining stays within its share of a processor.
//!
//! A sample puts its tenant in debt, and time pays the debt off. Every [`SAMPLES_PER_HALVING`] samples of debt halve the chance of the next one.
//! A sample's weight is the inverse of its chance, so sums of weights are unbiased (Horvitz and Thompson, 1952).

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use proffer_engine::keys::TenantId;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::lock;
use crate::types::limits::{SAMPLE_PAYOFF_MIN, SAMPLE_PAYOFF_PER_COST, SAMPLES_PER_HALVING};
use crate::types::per_tenant::PerTenant;

/// Maximum number of times that the probability of a sample is halved.
const HALVINGS_MAX: u32 = 31;

/// Chooses the decisions to sample on one node. A tenant's recent samples (its debt) lower its sampling rate.
#[derive(Default)]
pub(super) struct Sampler {
    debts: PerTenant<Mutex<Debt>>,
    /// The tenants with recent samples, each with the time when its samples stop lowering its sampling rate.
    debtors: Mutex<BTreeMap<TenantId, Instant>>,
    /// The number of samples still waiting for a background thread. They lower every tenant's sampling rate.
    open: AtomicU32,
}

struct Debt {
    /// The number of samples that lower the sampling rate at `since`. It falls linearly to 0 at `paid_at`.
    samples: f32,
    since: Instant,
    paid_at: Instant,
    /// Number of decisions so far. The hash of this number is the next random draw.
    draws: u64,
}

impl Debt {
    fn none() -> Mutex<Debt> {
        let now = Instant::now();
        Mutex::new(Debt { samples: 0.0, since: now, paid_at: now, draws: 0 })
    }

    /// Returns the number of samples that still lower the sampling rate. Cost is ignored, so that one costly sample
    /// cannot stop sampling for minutes.
    fn samples_at(&self, now: Instant) -> f32 {
        if now >= self.paid_at {
            return 0.0;
        }
        self.samples * (self.paid_at - now).div_duration_f32(self.paid_at - self.since)
    }
}

/// A decision chosen as a sample. Dropping the value charges its cost to the tenant.
pub(crate) struct Sample {
    sampler: Arc<Sampler>,
    pub(super) tenant: TenantId,
    /// The number of decisions that the sample represents.
    pub(super) weight: u32,
    /// The CPU time that explaining the sample took. If the call fails, the tenant is still charged a minimum, for
    /// copying the decision's inputs.
    pub(super) cost: Duration,
}

impl Sampler {
    pub(super) fn draw(self: &Arc<Self>, tenant: &TenantId) -> Option<Sample> {
        let debt = self.debts.get_or_insert_with(tenant, Debt::none);
        let mut debt = lock(&debt);
        let now = Instant::now();
        let owed = debt.samples_at(now) as u32;
        let halvings = (owed.saturating_add(self.open.load(Relaxed)) / SAMPLES_PER_HALVING).min(HALVINGS_MAX);
        debt.draws += 1;
        if xxh3_64(&debt.draws.to_le_bytes()).leading_zeros() < halvings {
            return None;
        }
        self.open.fetch_add(1, Relaxed);
        Some(Sample { sampler: Arc::clone(self), tenant: tenant.clone(), weight: 1 << halvings, cost: Duration::ZERO })
    }
}

impl Drop for Sample {
    fn drop(&mut self) {
        self.sampler.open.fetch_sub(1, Relaxed);
        let mut debtors = lock(&self.sampler.debtors);
        let now = Instant::now();
        // Tenants in debt share the node's rate.
        debtors.retain(|tenant, paid_at| *tenant != self.tenant && *paid_at > now);
        let payoff = (self.cost * SAMPLE_PAYOFF_PER_COST).max(SAMPLE_PAYOFF_MIN) * (debtors.len() as u32 + 1);
        if let Some(debt) = self.sampler.debts.get(&self.tenant) {
            // The time is read under the lock, so that `since` never goes back.
            let mut debt = lock(&debt);
            let now = Instant::now();
            (debt.samples, debt.since) = (debt.samples_at(now) + 1.0, now);
            debt.paid_at = debt.paid_at.max(now) + payoff;
            debtors.insert(self.tenant.clone(), debt.paid_at);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const COST: Duration = Duration::from_millis(2);

    /// Returns the weights of the samples among `calls` decisions, which all come at one instant.
    fn decide(sampler: &Arc<Sampler>, tenant: &str, calls: usize) -> Vec<u32> {
        let tenant = TenantId::new(tenant);
        let count = |mut sample: Sample| {
            sample.cost = COST;
            sample.weight
        };
        (0..calls).filter_map(|_| sampler.draw(&tenant).map(count)).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_tenant_has_every_decision_counted() {
        let sampler = Arc::default();
        for _ in 0..20 {
            assert_eq!(decide(&sampler, "quiet", 3), [1; 3]);
            tokio::time::advance(Duration::from_secs(2)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn busy_tenants_share_one_percent_and_their_weights_add_up() {
        let sampler = Arc::default();
        let seconds = 600;
        let mut weights = [Vec::new(), Vec::new()];
        for _ in 0..seconds * 10 {
            weights[0].extend(decide(&sampler, "large", 100));
            weights[1].extend(decide(&sampler, "small", 2));
            tokio::time::advance(Duration::from_millis(100)).await;
        }
        let spent = COST * (weights[0].len() + weights[1].len()) as u32;
        assert!(spent < Duration::from_secs(seconds) / 100, "{spent:?}");
        for (weights, calls) in weights.iter().zip([1_000 * seconds, 20 * seconds]) {
            let estimate = f64::from(weights.iter().sum::<u32>()) / calls as f64;
            assert!(weights.len() > 700 && (0.9..1.1).contains(&estimate), "{} samples: {estimate}", weights.len());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_call_of_a_burst_counts_no_more_than_the_last() {
        let sampler = Arc::default();
        let mut by_place = [0_u32; 3];
        for _ in 0..30_000 {
            by_place.iter_mut().for_each(|sum| *sum += decide(&sampler, "pages", 1).iter().sum::<u32>());
            tokio::time::advance(Duration::from_millis(100)).await;
        }
        assert!(by_place.iter().all(|sum| (27_000..33_000).contains(sum)), "{by_place:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn few_samples_wait_for_a_background_thread_that_is_starved() {
        let sampler = Arc::<Sampler>::default();
        let tenant = TenantId::new("busy");
        let waiting: Vec<_> = (0..1_000_000).filter_map(|_| sampler.draw(&tenant)).collect();
        assert!(waiting.len() < 90, "{}", waiting.len());
        drop(waiting);
        tokio::time::advance(90 * SAMPLE_PAYOFF_MIN).await;
        assert_eq!(sampler.draw(&tenant).map(|sample| sample.weight), Some(1), "it recovers");
    }

    #[tokio::test(start_paused = true)]
    async fn a_dear_first_sample_does_not_stop_the_sampling() {
        let sampler = Arc::<Sampler>::default();
        sampler.draw(&TenantId::new("large")).unwrap().cost = 100 * COST;
        let estimate: u32 = decide(&sampler, "large", 300_000).iter().sum();
        assert!((150_000..600_000).contains(&estimate), "{estimate}");
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_fail_are_not_all_sampled() {
        let sampler = Arc::<Sampler>::default();
        let tenant = TenantId::new("refused");
        assert!((0..10_000).filter_map(|_| sampler.draw(&tenant)).count() < 60);
    }
}
