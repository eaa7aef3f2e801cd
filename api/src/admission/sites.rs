//! Rate limits of sites and their callers on this node, and counters of their calls' results (docs/reference/sites.md).
//!
//! `governor` does not fit here: each site has its own rates, which change at run time, and a use can be given back.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proffer_cluster::types::metrics::Counter;
use proffer_engine::choice;
use tokio::time::Instant;

use crate::limits::SITE_RATES_MAX;

/// Number of separately locked parts of the rate table.
const PARTS: usize = 64;
/// Minimum interval between two sweeps of one part of the rate table.
const SWEEP_PAUSE: Duration = Duration::from_secs(10);

/// A rate limit: a number of uses per period, which is also the burst size. A count of 0 means no limit.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    count: u32,
    period: Duration,
}

impl Rate {
    /// Creates a limit of `count` uses per `period`.
    pub const fn new(count: u32, period: Duration) -> Self {
        Rate { count, period }
    }
}

/// The rate limiter of sites and their callers. It uses the generic cell rate algorithm (GCRA).
#[derive(Debug)]
pub struct SiteRates {
    parts: [Mutex<Partition>; PARTS],
    /// Hashes callers into table keys. Its random seed keeps callers from forcing collisions with other entries.
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct Partition {
    /// For each caller, the time at which its rate limit is fully replenished. A past time equals no entry.
    fits_at: HashMap<u64, Instant>,
    swept_at: Option<Instant>,
}

/// A receipt for one use of a rate limit, with which the use can be refunded.
#[derive(Clone, Copy, Debug)]
pub struct Use {
    entry: u64,
    cost: Duration,
}

impl Default for SiteRates {
    fn default() -> Self {
        SiteRates { parts: std::array::from_fn(|_| Mutex::default()), hasher: RandomState::new() }
    }
}

impl SiteRates {
    /// Counts one use by `user`. Returns `None` if the use exceeds `rate`. O(1), except when expired entries are
    /// removed. If the table is full, a new user is tracked only if `is_kept` is true. Set that flag only for a kind of
    /// user whose number is bounded.
    pub fn take(&self, user: impl Hash, rate: Rate, is_kept: bool) -> Option<Use> {
        if rate.count == 0 {
            return Some(Use { entry: 0, cost: Duration::ZERO });
        }

        let entry = self.hasher.hash_one(user);
        let cost = rate.period / rate.count;
        let now = Instant::now();

        let mut part = self.part(entry);
        if part.swept_at.is_none_or(|swept_at| now > swept_at + SWEEP_PAUSE) {
            part.fits_at.retain(|_, fits_at| *fits_at > now);
            part.swept_at = Some(now);
        }

        let known = part.fits_at.get(&entry).copied();
        let next = known.map_or(now, |fits_at| fits_at.max(now)) + cost;
        if next > now + rate.period {
            return None;
        }

        if is_kept || known.is_some() || part.fits_at.len() < SITE_RATES_MAX / PARTS {
            part.fits_at.insert(entry, next);
        }
        Some(Use { entry, cost })
    }

    /// Refunds a use, so that it no longer counts against its rate limit.
    pub fn give_back(&self, Use { entry, cost }: Use) {
        if !cost.is_zero()
            && let Some(fits_at) = self.part(entry).fits_at.get_mut(&entry)
        {
            *fits_at = fits_at.checked_sub(cost).unwrap_or(*fits_at);
        }
    }

    fn part(&self, entry: u64) -> MutexGuard<'_, Partition> {
        self.parts[entry as usize % PARTS].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

choice! {
    /// The reason why a site's decision returned fewer or worse offers than it could have.
    pub enum Degraded {
        /// The caller has used its share of a global cap, so that cap's offer was left out.
        AddressShare => "address_share",
        /// The site's anonymous callers have used up their joint share of a global cap, so its offer was left out.
        SiteShare => "site_share",
        /// The call exceeded a rate limit, and got the fallback offers.
        Rate => "rate",
        /// A storage quota or the node's memory has no room for anonymous callers, so the call got the fallback offers.
        Room => "room",
        /// The cluster failed to decide, so the call got the fallback offers.
        Failure => "failure",
        /// The caller is a bot, so offers with caps were left out and nothing was recorded.
        Bot => "bot",
    }
}

impl Degraded {
    /// Returns the cause and the remedy, for the log.
    pub(crate) fn advice(self) -> &'static str {
        match self {
            Degraded::AddressShare => {
                "one caller used up its share of a global cap, so that offer is left out; no action is needed, \
                 unless many real visitors share the address: then raise the site's capPercentPerAddress"
            }
            Degraded::SiteShare => {
                "visitors used up their share of a global cap; to give them more, raise the site's capPercentAnonymous"
            }
            Degraded::Rate => {
                "a rate limit was exceeded, so the page gets fallback offers; a bot needs no action; for real \
                 traffic, raise the site's callsPerSecondPerAddress if one address is affected, or else \
                 callsPerSecond in the site and in the tenant's quotas"
            }
            Degraded::Room => {
                "a quota or the node's memory is almost full; if GET /api/v1/usage shows a quota that is about \
                 75 % used or more, raise that quota, and otherwise add memory"
            }
            Degraded::Failure => {
                "the cluster could not decide, so the page gets fallback offers; if this repeats, follow the site's \
                 warning \"a decision failed\", or run `proffer cluster doctor` if there is none"
            }
            Degraded::Bot => "the caller is a bot; no action is needed",
        }
    }
}

choice! {
    /// A sign that a page, a site or a proxy is misconfigured. Any outside caller can also cause each of these faults.
    pub enum Fault {
        /// A call was answered with an error.
        Error => "error",
        /// A page asked for a slot that its site does not define.
        UnknownSlot => "unknown_slot",
        /// A customer token was not valid.
        CustomerToken => "customer_token",
        /// A proxy sent no visitor address in `X-Forwarded-For`, or is not a trusted proxy.
        Proxy => "proxy",
    }
}

/// A counter of unfinished writes. Each write holds a clone until it finishes.
#[derive(Clone, Debug, Default)]
pub struct Pending(Arc<()>);

impl Pending {
    /// Returns the number of unfinished writes.
    pub fn count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

/// Counters of the decisions, outcomes, opt-outs and faults of sites.
#[derive(Debug, Default)]
pub struct SiteMeters {
    /// Number of decisions that were made normally: none of the reasons in [`Degraded`] applied.
    pub decided: Counter,
    /// For each reason in [`Degraded`], the number of decisions that returned fewer or worse offers than they could
    /// have.
    pub degraded: [Counter; Degraded::ALL.len()],
    /// Decisions excluded from learning because their address exceeded its daily quota of visitors.
    pub excess: Counter,
    /// Number of reported outcomes that a shard has stored, including repeats.
    pub recorded: Counter,
    /// Number of outcomes ignored for a bad token, a forbidden outcome type, a used-up cap share, or a bot caller.
    pub ignored: Counter,
    /// Number of valid outcomes that were dropped, because of a rate limit or because no shard stored them in time.
    pub lost: Counter,
    /// Outcomes that the node has accepted, and no shard has stored yet.
    pub pending_outcomes: Pending,
    /// Number of opt-outs that a shard has stored, including repeats.
    pub opt_outs_stored: Counter,
    /// Opt-outs that failed at first, and that the node then retried.
    pub opt_outs_retried: Counter,
    /// Number of opt-outs that the node could not store, and no longer retries.
    pub opt_outs_lost: Counter,
    /// Opt-outs that the node is retrying.
    pub pending_opt_outs: Pending,
    /// For each sign of misconfiguration in [`Fault`], the number of times that it occurred.
    pub faults: [Counter; Fault::ALL.len()],
}

#[cfg(test)]
mod tests {
    use super::*;

    const THREE_AN_HOUR: Rate = Rate::new(3, Duration::from_secs(3_600));

    #[tokio::test(start_paused = true)]
    async fn a_user_gets_the_rate_at_once_and_then_evenly() {
        let rates = SiteRates::default();
        let admitted = |user| (0..10).filter(|_| rates.take(user, THREE_AN_HOUR, false).is_some()).count();
        assert_eq!((admitted("ann"), admitted("bob")), (3, 3));
        tokio::time::advance(Duration::from_secs(1_200)).await;
        assert_eq!(admitted("ann"), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_use_that_is_given_back_does_not_count() {
        let rates = SiteRates::default();
        (0..10).for_each(|_| rates.give_back(rates.take("ann", THREE_AN_HOUR, false).unwrap()));
        assert_eq!((0..10).filter_map(|_| rates.take("ann", THREE_AN_HOUR, false)).count(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn the_table_is_bounded_and_forgets_idle_users() {
        let rates = SiteRates::default();
        let tracked = || (0..PARTS as u64).map(|part| rates.part(part).fits_at.len()).sum::<usize>();
        (0..SITE_RATES_MAX * 9 / 8).for_each(|user| assert!(rates.take(user, THREE_AN_HOUR, false).is_some()));
        assert_eq!(tracked(), SITE_RATES_MAX);
        assert_eq!((0..10).filter_map(|_| rates.take("site", THREE_AN_HOUR, true)).count(), 3);
        tokio::time::advance(Duration::from_secs(3_600)).await;
        (0..10_000_usize).for_each(|user| _ = rates.take(user, THREE_AN_HOUR, false));
        assert_eq!(tracked(), 10_000);
    }
}
