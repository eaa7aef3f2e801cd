//! Counts the uses of profile caps.

use crate::keys::CapKey;
use crate::limits::ROLLING_TIMES;
use crate::primitives::counting::Window;
use crate::profile::state::{CapUse, InteractionHistory, Profile, Used};
use crate::time::Timestamp;

impl Profile {
    /// Returns true if the cap has a unit left in `window`, and the profile has room to record another use.
    pub(crate) fn has_unit(&self, cap: CapKey, limit: u64, window: Window, now: Timestamp) -> bool {
        let limit = match window {
            Window::Rolling { .. } => limit.min(ROLLING_TIMES),
            Window::Lifetime | Window::Calendar(_) => limit,
        };
        let counted = self.interactions.as_ref().is_none_or(|interactions| interactions.can_count(cap, window));
        counted && self.cap_used(cap, window, now) < limit
    }
}

impl InteractionHistory {
    /// Undoes one use of `cap` that was counted at time `at`. A use in an earlier calendar period is ignored.
    pub(crate) fn uncount_use(&mut self, cap: CapKey, at: Timestamp) {
        self.change_uses(cap, at, -1);

        if let [CapUse { used: Used::Rolling(times), .. }, ..] = self.cap_uses.of_mut(cap)
            && let Some(place) = times.iter().position(|time| *time == at)
        {
            times.remove(place);
        }
    }

    /// Returns true if the counter that had a use at time `at` in `window` has ended. After a change of time zone, the
    /// next counter can contain that time too, but never the start of its window.
    pub(crate) fn has_forgotten_use(&self, cap: CapKey, window: Window, at: Timestamp) -> bool {
        match (self.cap_uses.of(cap), window) {
            ([CapUse { used: Used::Calendar(span, _), .. }, ..], Window::Calendar(own)) => {
                own.contains(at) && own.from < span.from
            }
            (_, Window::Lifetime | Window::Calendar(_) | Window::Rolling { .. }) => false,
        }
    }

    /// Changes the number of uses of a cap that has counted one at time `at`. A rolling cap has no such number.
    pub(crate) fn change_uses(&mut self, cap: CapKey, at: Timestamp, change: i64) {
        let [CapUse { used, .. }, ..] = self.cap_uses.of_mut(cap) else { return };
        match used {
            Used::Calendar(span, _) if !span.contains(at) => {}
            Used::Lifetime(count) | Used::Calendar(_, count) => *count = count.saturating_add_signed(change),
            Used::Rolling(_) => {}
        }
    }

    /// Counts one confirmed use of `cap` in `window`, at the time `now`, which can be before other uses.
    /// A use in a calendar period that has ended is ignored.
    pub(crate) fn count_use(&mut self, cap: CapKey, window: Window, now: Timestamp) {
        let first = || match window {
            Window::Lifetime => Used::Lifetime(1),
            Window::Calendar(span) => Used::Calendar(span, 1),
            Window::Rolling { .. } => Used::Rolling(vec![now]),
        };
        let used = match self.cap_uses.of_mut(cap) {
            [] => return self.cap_uses.insert(CapUse { cap, used: first() }),
            [known, ..] => &mut known.used,
        };
        match (&mut *used, window) {
            (Used::Lifetime(count), Window::Lifetime) => *count = count.saturating_add(1),
            (Used::Calendar(span, count), Window::Calendar(asked)) => {
                if span.overlaps(&asked) {
                    // After a change of time zone the use counts until both periods are over.
                    *span = span.with(&asked);
                    *count = count.saturating_add(1);
                } else if asked.from >= span.until {
                    *used = Used::Calendar(asked, 1);
                }
            }
            (Used::Rolling(times), Window::Rolling { ms }) => {
                times.retain(|at| now.since_ms(*at) < ms);
                if times.len() as u64 >= ROLLING_TIMES {
                    times.remove(0);
                }
                times.insert(times.partition_point(|at| *at <= now), now);
                times.shrink_to_fit();
            }
            (Used::Lifetime(_) | Used::Calendar(..) | Used::Rolling(_), _) => *used = first(),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::profile::command::{CountEvent, DecisionId, TakeAccount};
    use crate::profile::state::Reservation;

    const LIFETIME: TakeAccount = TakeAccount::Profile { limit: 9, window: Window::Lifetime };

    proptest! {
        #[test]
        fn what_is_used_of_a_cap_is_found_whatever_order_caps_were_touched_in(
            touched in prop::collection::vec((0..9_u32, prop::option::of(1..9_i64)), 0..60),
            now in (0..9_i64).prop_map(Timestamp),
        ) {
            let mut profile = Profile::default();
            let interactions = profile.interactions.get_or_insert_default();
            for (cap, held_until) in &touched {
                let cap = CapKey(*cap);
                match held_until.map(Timestamp) {
                    None => interactions.count_use(cap, Window::Lifetime, now),
                    Some(expires_at) => interactions.reservations.insert(Reservation {
                        placement: crate::keys::PlacementKey::NONE,
                        decision: DecisionId(1),
                        rank: 1,
                        cap,
                        account: LIFETIME,
                        count_on: CountEvent::Impression,
                        expires_at,
                        offer: crate::keys::OfferKey(0),
                    }),
                }
            }
            for cap in 0..9 {
                let counts = |(of, held): &&(u32, Option<i64>)| *of == cap && held.is_none_or(|until| now < Timestamp(until));
                let used = profile.cap_used(CapKey(cap), Window::Lifetime, now);
                prop_assert_eq!(used, touched.iter().filter(counts).count() as u64);
                let is_touched = profile.caps_touched().any(|(known, used_max)| known == CapKey(cap) && used_max >= used);
                prop_assert_eq!(is_touched, touched.iter().any(|(of, _)| *of == cap));
            }
        }
    }
}
