//! Bounds the share of each global cap that one caller of a site takes through this node (docs/adr/0057).
//!
//! A decision does not know its offers in advance. So each decision in flight counts as one unit of every cap that it may take.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use proffer_cluster::TenantView;
use proffer_engine::keys::{CapKey, OfferKey};
use proffer_engine::model::offer::CapScope;
use proffer_engine::primitives::counting::{Window, cap_window};
use proffer_engine::primitives::schedule::OpenHours;
use proffer_engine::profile::command::CountEvent;
use proffer_engine::profile::command::decision::{Proposition, PropositionKind};
use proffer_engine::snapshot::CapPlan;
use proffer_engine::time::{SECOND_MS, Timestamp};

use crate::admission::sites::{Rate, SiteRates};
use crate::limits::{SHARE_COUNTS_MAX, SHARE_UNITS_MIN};

/// Number of steps in which the counted units of a rolling window expire.
const WINDOW_STEPS: i64 = 8;
/// Time within which a repeated outcome is not counted again against a caller's share of a cap.
const REPEAT_WINDOW: Duration = Duration::from_secs(600);

/// The global cap units that the callers of sites have used. Each tenant has its own table, and cannot evict another's.
#[derive(Debug, Default)]
pub struct Shares {
    tables: Mutex<BTreeMap<u32, Arc<Mutex<Table>>>>,
    /// Hashes the callers' addresses into table keys, with a seed that is random for each process.
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct Table {
    holders: BTreeMap<u64, Holder>,
    /// The number of counters that were created since expired ones were last removed.
    added: usize,
}

/// The cap units used by one address, one signed-in customer, or all anonymous callers of one site.
#[derive(Debug, Default)]
struct Holder {
    /// The cap units that the holder has used, in batches that each have an expiry time.
    counts: BTreeMap<(OfferKey, CapKey, Bound), Vec<(Timestamp, u64)>>,
    /// The number of the holder's decisions that are still running.
    in_flight: u64,
    /// For each cap, the number of the holder's running decisions that are barred from using that cap.
    sparing: BTreeMap<CapKey, u64>,
    /// True if the holder is a whole site. Sites are never evicted, because the catalog limits their number.
    is_site: bool,
}

/// One of the limits that a global cap puts on a caller's share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Bound {
    /// Limits the counted events in the cap's own window.
    Period,
    /// Limits bursts: the counted events within a short interval of a paced cap's period.
    Pace,
    /// Limits the open reservations of a strict cap on clicks or conversions.
    Reserved,
}

impl Bound {
    fn all_of(cap: &CapPlan) -> impl Iterator<Item = Bound> + use<> {
        let reserves = cap.strict && matches!(cap.count_on, Some(CountEvent::Outcome(_)));
        [Some(Bound::Period), cap.paced.then_some(Bound::Pace), reserves.then_some(Bound::Reserved)]
            .into_iter()
            .flatten()
    }

    /// Returns true if this limit counts reported outcomes, and false if it counts proposed offers.
    fn counts_outcomes(self, cap: &CapPlan) -> bool {
        self != Bound::Reserved && matches!(cap.count_on, Some(CountEvent::Outcome(_)))
    }
}

/// The share of one tenant's global caps that a caller or a site may use.
#[derive(Clone, Debug)]
pub struct Share {
    table: Arc<Mutex<Table>>,
    holder: u64,
    percent: f64,
    /// True if the share belongs to all anonymous callers of a site together.
    pub is_site: bool,
}

/// Registers a running decision against a caller's share of the global caps, until it is dropped.
#[derive(Debug)]
pub struct Claim {
    /// The share of the global caps that the decision counts against.
    pub share: Share,
    /// The caps that the decision must not use, because the caller's share of them is used up. Sorted.
    pub spared: Vec<CapKey>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Shares {
    /// Returns the share of `holder` in a tenant's global caps; `None` if `percent` is 100, which means no limit.
    pub fn of(&self, tenant: u32, holder: impl Hash, percent: f64, is_site: bool) -> Option<Share> {
        (percent < 100.0).then(|| {
            let table = Arc::clone(lock(&self.tables).entry(tenant).or_default());
            Share { table, holder: self.hasher.hash_one((is_site, holder)), percent, is_site }
        })
    }
}

impl Share {
    /// Registers a running decision, and finds the caps that it must not use. O(the holder's counters), or O(global
    /// caps) once [`SHARE_UNITS_MIN`] of the holder's decisions are running.
    pub fn claim(self, view: &TenantView, now: Timestamp) -> Claim {
        let mut table = lock(&self.table);
        let holder = table.holder(&self, now);

        let is_used_up = |(offer, cap): &(OfferKey, &CapPlan)| {
            let rivals = holder.in_flight - holder.sparing.get(&cap.cap).unwrap_or(&0);
            Bound::all_of(cap).any(|bound| {
                let pending = if bound.counts_outcomes(cap) { 0 } else { rivals };
                holder.used(*offer, cap, bound, now) + pending >= self.units(cap, bound)
            })
        };

        let mut spared: Vec<_> = if holder.in_flight < SHARE_UNITS_MIN {
            let plan = |&(offer, cap, _): &(OfferKey, CapKey, Bound)| {
                Some((offer, view.snapshot.caps(offer).iter().find(|plan| plan.cap == cap)?))
            };
            holder.counts.keys().filter_map(plan).filter(is_used_up).map(|(_, cap)| cap.cap).collect()
        } else {
            view.snapshot.global_caps().filter(is_used_up).map(|(_, cap)| cap.cap).collect()
        };
        spared.sort_unstable();
        spared.dedup();

        holder.in_flight += 1;
        spared.iter().for_each(|cap| *holder.sparing.entry(*cap).or_default() += 1);
        drop(table);
        Claim { share: self, spared }
    }

    /// Returns the maximum number of events that `bound` allows the holder. A money budget is converted to actions.
    fn units(&self, cap: &CapPlan, bound: Bound) -> u64 {
        let actions = (cap.limit / cap.cost.max(1)) as f64;
        // A burst moves the worth of a unit by its size over 2 √budget. A share of √budget moves it equally little for every budget.
        let whole = if cap.paced && bound != Bound::Period { actions.sqrt() } else { actions };
        ((whole * self.percent / 100.0) as u64).max(SHARE_UNITS_MIN)
    }

    /// Returns the expiry time of a cap unit that is used at `now`, for [`Bound::Period`] or [`Bound::Pace`].
    fn expiry(&self, view: &TenantView, offer: OfferKey, cap: &CapPlan, bound: Bound, now: Timestamp) -> Timestamp {
        let calendar = view.snapshot.calendar();
        let plan_ms = match (cap_window(cap.per, cap.window, &calendar.frame(now)), bound) {
            (Window::Rolling { ms }, _) => return rolling_expiry(now, ms),
            (Window::Calendar(span), Bound::Pace) => span.until.since_ms(span.from),
            (Window::Calendar(span), Bound::Period | Bound::Reserved) => return span.until,
            (Window::Lifetime, Bound::Pace) => view.snapshot.offer(offer).map_or(0, |row| {
                let hours = OpenHours::of(&row.body.schedule, calendar);
                hours.until.since_ms(hours.from.max(row.created_at))
            }),
            (Window::Lifetime, Bound::Period | Bound::Reserved) => return Timestamp::FOREVER,
        };
        // In this time, the holder's share of an even plan gives one burst.
        let bursts = self.units(cap, Bound::Period) as f64 / self.units(cap, Bound::Pace) as f64;
        rolling_expiry(now, (plan_ms as f64 / bursts) as i64)
    }

    /// Counts an outcome against `caps` of `offer` in all `shares`, which belong to one tenant.
    /// Returns false, and counts nothing, if one share has no unit left.
    ///
    /// Shards count a repeated outcome only once, so an outcome whose `key` is still in `recent` always passes.
    pub fn count_outcome(
        shares: &[Share],
        view: &TenantView,
        (offer, caps): (OfferKey, &[&CapPlan]),
        (recent, key): (&SiteRates, impl Hash),
        now: Timestamp,
    ) -> bool {
        let Some(mut table) = shares.first().map(|share| lock(&share.table)) else { return true };
        let Some(first_report) = recent.take(key, Rate::new(1, REPEAT_WINDOW), false) else { return true };

        let bounds = caps.iter().flat_map(|cap| Bound::all_of(cap).map(move |bound| (*cap, bound)));
        let bounds: Vec<_> = bounds.filter(|(_, bound)| *bound != Bound::Reserved).collect();
        let all = || shares.iter().flat_map(|share| bounds.iter().map(move |&(cap, bound)| (share, cap, bound)));

        let is_used_up = |(share, cap, bound): (&Share, &CapPlan, Bound)| {
            table
                .holders
                .get(&share.holder)
                .is_some_and(|holder| holder.used(offer, cap, bound, now) >= share.units(cap, bound))
        };
        if all().any(is_used_up) {
            recent.give_back(first_report);
            return false;
        }

        for (share, cap, bound) in all() {
            table.add(share, (offer, cap.cap, bound), share.expiry(view, offer, cap, bound, now), now);
        }
        true
    }
}

/// Returns the end of a window of `ms` from `now`, rounded up to a step.
fn rolling_expiry(now: Timestamp, ms: i64) -> Timestamp {
    let step = (ms / WINDOW_STEPS).max(1);
    now.plus_ms(ms).plus_ms(step - now.0.rem_euclid(step))
}

impl Claim {
    /// Counts the units that the decision's `propositions` take, and ends the claim.
    pub fn settle(self, view: &TenantView, propositions: &[Proposition], now: Timestamp) {
        for chosen in propositions.iter().filter(|chosen| chosen.kind != PropositionKind::Fallback) {
            let caps = view.snapshot.caps(chosen.offer).iter();
            for cap in caps.filter(|cap| cap.scope == CapScope::Global && cap.counts_in(chosen.placement)) {
                for bound in Bound::all_of(cap).filter(|bound| !bound.counts_outcomes(cap)) {
                    let until = if bound == Bound::Reserved {
                        let seconds = cap
                            .reservation_seconds
                            .unwrap_or_else(|| view.snapshot.reservation_seconds(chosen.channel));
                        rolling_expiry(now, i64::from(seconds) * SECOND_MS)
                    } else {
                        self.share.expiry(view, chosen.offer, cap, bound, now)
                    };
                    lock(&self.share.table).add(&self.share, (chosen.offer, cap.cap, bound), until, now);
                }
            }
        }
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut table = lock(&self.share.table);
        let Some(holder) = table.holders.get_mut(&self.share.holder) else { return };
        holder.in_flight -= 1;
        self.spared.iter().for_each(|cap| _ = holder.sparing.entry(*cap).and_modify(|count| *count -= 1));
        if holder.in_flight == 0 {
            holder.sparing.clear();
            if holder.counts.is_empty() {
                table.holders.remove(&self.share.holder);
            }
        }
    }
}

impl Holder {
    fn used(&self, offer: OfferKey, cap: &CapPlan, bound: Bound, now: Timestamp) -> u64 {
        let batches = self.counts.get(&(offer, cap.cap, bound)).into_iter().flatten();
        batches.filter(|(until, _)| now < *until).map(|(_, units)| units).sum()
    }

    /// Returns the number of units in the holder's largest counter. Holders with the fewest are evicted first.
    fn weight(&self) -> u64 {
        self.counts.values().map(|batches| batches.iter().map(|(_, units)| units).sum()).max().unwrap_or(0)
    }
}

impl Table {
    fn holder(&mut self, share: &Share, now: Timestamp) -> &mut Holder {
        if self.added >= SHARE_COUNTS_MAX / 2 {
            self.sweep(now);
        }
        self.holders.entry(share.holder).or_insert_with(|| Holder { is_site: share.is_site, ..Holder::default() })
    }

    fn add(&mut self, share: &Share, key: (OfferKey, CapKey, Bound), until: Timestamp, now: Timestamp) {
        let batches = self.holder(share, now).counts.entry(key).or_default();
        let is_new = batches.is_empty();
        batches.retain(|(until, _)| now < *until);
        match batches.iter_mut().find(|(known, _)| *known == until) {
            Some((_, units)) => *units += 1,
            None => batches.push((until, 1)),
        }
        self.added += usize::from(is_new);
    }

    /// Removes expired counters, then the callers who used the fewest units, until the table is half empty. O(n log n).
    fn sweep(&mut self, now: Timestamp) {
        let mut callers = Vec::new();
        for (key, holder) in &mut self.holders {
            holder.counts.retain(|_, batches| batches.iter().any(|(until, _)| now < *until));
            if !holder.is_site && holder.in_flight == 0 {
                callers.push((holder.weight(), holder.counts.len(), *key));
            }
        }
        callers.sort_unstable();
        let mut kept = 0;
        for (_, counts, key) in callers.into_iter().rev() {
            kept += counts;
            if counts == 0 || kept > SHARE_COUNTS_MAX / 2 {
                self.holders.remove(&key);
            }
        }
        self.added = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: (OfferKey, CapKey, Bound) = (OfferKey(0), CapKey(0), Bound::Period);

    #[test]
    fn a_full_table_forgets_the_callers_who_took_least_and_no_other_tenants() {
        let shares = Shares::default();
        let take = |tenant, holder: usize, is_site| {
            let share = shares.of(tenant, holder, 10.0, is_site).unwrap();
            lock(&share.table).add(&share, KEY, Timestamp::FOREVER, Timestamp(0));
            share
        };
        let robot = [0, 0].map(|holder| take(1, holder, false));
        let site = take(1, 0, true);
        let of_other_tenant = take(2, 1, false);
        for holder in 1..3 * SHARE_COUNTS_MAX {
            take(1, holder, false);
            assert!(lock(&site.table).holders.len() <= SHARE_COUNTS_MAX + 1);
        }
        let weights =
            [&robot[0], &site, &of_other_tenant].map(|share| lock(&share.table).holders[&share.holder].weight());
        assert_eq!(weights, [2, 1, 1]);
    }

    #[test]
    fn a_rolling_count_has_few_batches_and_keeps_each_unit_for_its_whole_window() {
        let share = Shares::default().of(1, 0, 10.0, false).unwrap();
        let mut table = lock(&share.table);
        for now in (0..5_000).map(Timestamp) {
            table.add(&share, KEY, rolling_expiry(now, 800), now);
            let holder = &table.holders[&share.holder];
            assert!(holder.counts[&KEY].len() <= WINDOW_STEPS as usize + 1);
            assert!(((now.0 as u64 + 1).min(800)..=900).contains(&holder.weight()));
        }
    }
}
