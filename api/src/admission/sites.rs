//! The rates of sites and their callers on this node, and the counts of what became of their calls (docs/reference/sites.md).
//!
//! `governor` does not fit here: each site has rates of its own, which change at run time, and a place can be given back.

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proffer_cluster::types::metrics::Counter;
use tokio::time::Instant;

use crate::limits::SITE_RATES_MAX;

/// Parts of the table, each with its own lock.
const PARTS: usize = 64;
/// The least time between two sweeps of a part.
const SWEEP_PAUSE: Duration = Duration::from_secs(10);

/// So many uses in a period, on average and at once. A count of 0 is no limit.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    count: u32,
    period: Duration,
}

impl Rate {
    /// `count` uses in each `period`.
    pub const fn new(count: u32, period: Duration) -> Self {
        Rate { count, period }
    }
}

/// Counts uses against rates, by the generic cell rate algorithm.
#[derive(Debug)]
pub struct SiteRates {
    parts: [Mutex<Part>; PARTS],
    /// Drawn when the node starts, so nobody can aim at another caller's entry.
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct Part {
    /// The time at which the uses so far fit into their rate. An entry in the past is the same as none.
    fits_at: HashMap<u64, Instant>,
    swept_at: Option<Instant>,
}

/// One use that was counted, and can be given back.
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
    /// Counts one use by `user`; `None` if it exceeds `rate`. O(1), except for a sweep.
    ///
    /// A full table does not track a new user, unless it `is_kept`. Only users whose number is bounded may be.
    pub fn take(&self, user: impl Hash, rate: Rate, is_kept: bool) -> Option<Use> {
        if rate.count == 0 {
            return Some(Use { entry: 0, cost: Duration::ZERO });
        }
        let (entry, cost, now) = (self.hasher.hash_one(user), rate.period / rate.count, Instant::now());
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

    /// Undoes a use.
    pub fn give_back(&self, Use { entry, cost }: Use) {
        if !cost.is_zero()
            && let Some(fits_at) = self.part(entry).fits_at.get_mut(&entry)
        {
            *fits_at = fits_at.checked_sub(cost).unwrap_or(*fits_at);
        }
    }

    fn part(&self, entry: u64) -> MutexGuard<'_, Part> {
        self.parts[entry as usize % PARTS].lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The reason why a site's decision gave less than it could have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Degraded {
    /// The caller has used its share of a global cap, so that cap's offer was left out.
    AddressShare,
    /// The same for the share of all the site's anonymous callers.
    SiteShare,
    /// It exceeded a limit on calls, and got the fallback offers.
    Rate,
    /// A table or the memory has no room for anonymous callers. It got the fallback offers.
    Room,
    /// The cluster did not decide. It got the fallback offers.
    Failure,
    /// The caller is a bot, so offers with caps were left out and nothing was recorded.
    Bot,
}

impl Degraded {
    /// All reasons, in the order of their numbers.
    pub const ALL: [Degraded; 6] =
        [Degraded::AddressShare, Degraded::SiteShare, Degraded::Rate, Degraded::Room, Degraded::Failure, Degraded::Bot];

    /// Returns the word for headers and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Degraded::AddressShare => "address_share",
            Degraded::SiteShare => "site_share",
            Degraded::Rate => "rate",
            Degraded::Room => "room",
            Degraded::Failure => "failure",
            Degraded::Bot => "bot",
        }
    }
}

/// A sign that a page, a site or a proxy is set up wrongly. A stranger can cause each of them too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A call was answered with an error.
    Error,
    /// A page asked for something that no slot matches.
    UnknownSlot,
    /// A customer token was not valid.
    CustomerToken,
    /// A proxy named no visitor, or is not trusted.
    Proxy,
}

impl Fault {
    /// All faults, in the order of their numbers.
    pub const ALL: [Fault; 4] = [Fault::Error, Fault::UnknownSlot, Fault::CustomerToken, Fault::Proxy];

    /// Returns the word for metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Fault::Error => "error",
            Fault::UnknownSlot => "unknown_slot",
            Fault::CustomerToken => "customer_token",
            Fault::Proxy => "proxy",
        }
    }
}

/// Counts writes that are under way. Each write holds a clone.
#[derive(Clone, Debug, Default)]
pub struct Pending(Arc<()>);

impl Pending {
    /// Returns the number of clones.
    pub fn count(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}

/// Counters of the decisions, outcomes, opt-outs and faults of sites.
#[derive(Debug, Default)]
pub struct SiteMeters {
    /// Decisions that nothing held back.
    pub decided: Counter,
    /// The other decisions, by [`Degraded`].
    pub degraded: [Counter; Degraded::ALL.len()],
    /// Decisions that are no evidence, because their address has brought its share of visitors.
    pub excess: Counter,
    /// Outcomes that a shard has stored, now or before.
    pub recorded: Counter,
    /// Notifications with a forged, foreign or expired token, with an outcome that their caller may not report, beyond a share of a cap, or from a bot.
    pub ignored: Counter,
    /// Valid outcomes that exceeded a rate, or that no shard took in time.
    pub lost: Counter,
    /// Outcomes that the node has accepted, and no shard has stored yet.
    pub pending_outcomes: Pending,
    /// Opt-outs that a shard has stored, now or before.
    pub opt_outs_stored: Counter,
    /// Opt-outs that failed at first, and that the node then retried.
    pub opt_outs_retried: Counter,
    /// Opt-outs that the node gave up on.
    pub opt_outs_lost: Counter,
    /// Opt-outs that the node is retrying.
    pub pending_opt_outs: Pending,
    /// Signs of a wrong set-up, by [`Fault`].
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
