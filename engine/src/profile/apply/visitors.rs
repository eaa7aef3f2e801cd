//! Visitors: profiles that expire when idle, and are evicted when their table is full (docs/adr/0055).
//!
//! A profile becomes a visitor's when it is created under a `visitor:` id, or by an anonymous call. When a visitor is
//! dropped, its profile keeps only the opt-outs, the times of its links, and the orders with their experiments.
//! The outcomes of its decisions go to the [key tables](super::kept).

use std::collections::BTreeSet;

use crate::keys::{CustomerId, TenantId};
use crate::limits::{ALIAS_UNEVICTABLE_MS, MERGED_MS, VISIT_GRAIN_MS, VISITOR_OPT_OUT_MS};
use crate::primitives::counting::Window;
use crate::profile::apply::draft::Draft;
use crate::profile::command::trust::{Caller, Evictions};
use crate::profile::command::{ShardOp, TakeAccount};
use crate::profile::ledger::offer_facts::Evidence;
use crate::profile::state::merges::{EndedLink, unlink};
use crate::profile::state::{InteractionHistory, Profile, Visitor};
use crate::profile::store::access::{ProfileId, StateReader, TallyUpdate};
use crate::profile::store::key_table::KeyKind;
use crate::time::{DAY_MS, Day, SECOND_MS, Timestamp};

/// The prefix of the profile ids of a site's anonymous visitors.
pub const VISITOR_PREFIX: &str = "visitor:";

/// Returns the `visitorKey` in a visitor's profile id; `None` for any other id.
pub fn visitor_key_of(id: &str) -> Option<&str> {
    Some(id.strip_prefix(VISITOR_PREFIX)?.split_once(':')?.0)
}

impl CustomerId {
    /// Returns true if the id begins with [`VISITOR_PREFIX`].
    pub fn is_visitor(&self) -> bool {
        self.0.starts_with(VISITOR_PREFIX)
    }
}

impl Profile {
    /// Returns true if a visit at `now` must be recorded, even if its decision writes nothing else.
    pub fn is_visit_due(&self, now: Timestamp) -> bool {
        let grain = if self.has_data() { VISIT_GRAIN_MS } else { DAY_MS };
        self.visitor.as_ref().is_some_and(|visitor| now.since_ms(visitor.last_visit) >= grain)
    }

    /// Returns the time of a visitor's last visit; `None` for a customer, or a dropped visitor.
    pub(crate) fn idle_since(&self) -> Option<Timestamp> {
        Some(self.visitor.as_ref().filter(|_| self.has_data() && !self.is_dropped())?.last_visit)
    }

    /// Returns the time when a visitor is dropped. `None` for a customer, and during a merge.
    pub(crate) fn expiry(&self) -> Option<Timestamp> {
        let visitor = self.visitor.as_ref().filter(|_| !self.is_merging())?;
        if !self.has_data() {
            return Some(visitor.opt_out_expiry());
        }
        let alias = self.away().and_then(|away| away.leaving.until());
        alias.max(Some(visitor.until))
    }

    /// Returns true if a visitor may be evicted. A recently merged visitor stays, because a backup needs both profiles.
    pub(crate) fn is_evictable(&self, now: Timestamp) -> bool {
        !self.is_merging() && self.away().is_none_or(|away| now.since_ms(away.at) >= ALIAS_UNEVICTABLE_MS)
    }

    /// Frees a visitor's interaction history if it holds only opt-outs, and moves the opt-outs into [`Visitor`].
    pub(crate) fn pack_opt_outs(&mut self) {
        let (Some(visitor), Some(history)) = (&mut self.visitor, &mut self.interactions) else { return };
        let opt_outs = std::mem::take(&mut history.opt_outs);
        if !opt_outs.is_empty() && **history == InteractionHistory::default() {
            (visitor.opt_outs, self.interactions) = (opt_outs.into(), None);
        } else {
            history.opt_outs = opt_outs;
        }
    }

    /// Moves the opt-outs stored in [`Visitor`] back into the interaction history, where commands and exports expect
    /// them.
    pub fn unpack_opt_outs(&mut self) {
        if let Some(visitor) = self.visitor.as_mut().filter(|visitor| !visitor.opt_outs.is_empty()) {
            self.interactions.get_or_insert_default().opt_outs = std::mem::take(&mut visitor.opt_outs).into();
        }
    }
}

impl InteractionHistory {
    /// Returns the history that a dropped visitor keeps, and its expiry; `None` without an order, a link or an
    /// opt-out that a customer has received. The opt-outs expire at `opt_out_expiry`.
    fn after_drop(&self, now: Timestamp, opt_out_expiry: Timestamp) -> Option<(InteractionHistory, Timestamp)> {
        let orders: Vec<_> = self.orders.iter().collect();
        let links = self.merges.all_ended_links(now);
        let erased = self.merges.erased_orders();
        let expiries = orders.iter().map(|order| order.until).chain(erased.iter().map(|order| order.until));
        let moved = self.merges.moved_orders();
        let expiries = expiries.chain(moved.iter().map(|order| order.until));
        let given = if now < opt_out_expiry { self.merges.given_opt_outs() } else { &[] };
        let expiries = expiries.chain(given.first().map(|_| opt_out_expiry));
        let link_end = self.merges.link_end(now).filter(|end| keeps_link_end(*end, now));
        let expiries = expiries.chain(link_end.map(|end| end.plus_ms(MERGED_MS)));
        let until = expiries.chain(links.iter().map(EndedLink::expiry)).max()?;

        let mut kept = InteractionHistory::of_orders(&orders, now);
        // A refund changes its order's experiments.
        if orders.iter().any(|order| !order.experiments.is_empty()) {
            kept.experiments.clone_from(&self.experiments);
        }
        kept.merges.change(|known| {
            known.ended_links = links;
            known.link_end = link_end;
            known.given_opt_outs = given.to_vec();
        });
        kept.opt_outs.clone_from(&self.opt_outs);
        kept.add_erased_orders(erased);
        kept.merges.add_moved_orders(moved.iter().copied());
        kept.merges.change(|known| known.is_dropped = true);
        Some((kept, until))
    }
}

/// Returns true if a device that is dropped at `now` keeps the end of its last link in its profile.
fn keeps_link_end(end: Timestamp, now: Timestamp) -> bool {
    now < end.plus_ms(MERGED_MS)
}

impl Visitor {
    /// Returns the expiry time of the opt-outs. An extra day covers visits that were too close to the last one to be
    /// recorded.
    fn opt_out_expiry(&self) -> Timestamp {
        self.last_visit.plus_ms(VISITOR_OPT_OUT_MS + DAY_MS)
    }
}

/// Returns the end of the longest window of a profile cap or strict contact policy that `op` counts in. Lifetime
/// windows are ignored.
fn windows_end(op: &ShardOp, now: Timestamp) -> Option<Timestamp> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "only takes and outcomes count in windows")]
    let (propositions, soft, counts, policies) = match op {
        ShardOp::Take(take) => (&take.propositions[..], &take.counts[..], &[][..], &take.policies[..]),
        ShardOp::Respond(respond) => (&[][..], &[][..], &respond.counts[..], &[][..]),
        _ => return None,
    };
    let units = propositions
        .iter()
        .flat_map(|proposition| &proposition.takes)
        .chain(soft.iter().map(|(_, unit)| unit))
        .chain(counts);
    let caps = units.filter_map(|unit| match unit.account {
        TakeAccount::Profile { window, .. } => Some((window, now)),
        TakeAccount::Global { .. } => None,
    });
    // An impression names no policy, and may arrive until the hold expires.
    let windows = caps.chain(policies.iter().map(|policy| (policy.window, policy.expires_at)));
    let ends = windows.filter_map(|(window, from)| match window {
        Window::Lifetime => None,
        Window::Calendar(span) => Some(span.until),
        Window::Rolling { ms } => Some(from.plus_ms(ms)),
    });
    ends.max()
}

impl<L: StateReader> Draft<'_, L> {
    /// Records a visit at `now` in the profile that `op` has written, or turns a visitor into a customer.
    pub(crate) fn note_visit(&mut self, op: &ShardOp, caller: &Caller, now: Timestamp) {
        let reader = self.reader();
        let Some((id, profile)) = self.writes.profiles.first_mut().filter(|_| caller.idle_seconds > 0) else {
            return;
        };
        let is_visit = id.customer.is_visitor() || caller.trust.is_anonymous();
        // An erased customer must not return as a visitor, whose opt-outs expire.
        let is_customer = |stored: &Profile| !stored.is_suppression() || !id.customer.is_visitor();
        if profile.visitor.is_none()
            && (!is_visit || profile.is_suppression() || reader.profile(id).as_deref().is_some_and(is_customer))
        {
            return;
        }
        profile.unpack_opt_outs();
        // Other ids lead to the target of a merge, so the target must stay.
        let is_target = profile.merges().is_some_and(|merges| !merges.arrivals().is_empty());
        let mut earlier = profile.visitor.take().map(|visitor| visitor.until);
        if profile.is_dropped() {
            profile.interactions.get_or_insert_default().merges.change(|known| known.is_dropped = false);
            earlier = None;
        }

        if is_visit && !is_target {
            let idle = now.plus_ms(i64::from(caller.idle_seconds) * SECOND_MS);
            let until = earlier.max(windows_end(op, now)).map_or(idle, |until| until.max(idle));
            profile.visitor = Some(Box::new(Visitor { last_visit: now, until, opt_outs: Box::default() }));
            profile.pack_opt_outs();
        }
    }

    /// Drops the visitors and keys that the leader has chosen.
    pub(crate) fn evict(&mut self, tenant: &TenantId, evictions: &Evictions) {
        for customer in &evictions.visitors {
            let id = ProfileId { tenant: tenant.clone(), customer: customer.clone() };
            let is_written = self.writes.profiles.iter().any(|(written, _)| *written == id);
            if !is_written && self.reader().profile(&id).as_deref().and_then(Profile::expiry).is_some() {
                self.drop_visitor(id);
            }
        }
        if evictions.drops_keys {
            self.writes.keys.retain(|(_, kind, _)| *kind != KeyKind::SiteOutcome);
        }
    }

    /// Deletes a visitor's data, except unexpired opt-outs and orders. Releases the visitor's reserved units,
    /// and keeps the visitor's results in the totals of experiments.
    pub(crate) fn drop_visitor(&mut self, id: ProfileId) {
        let mut profile = self.open_profile(&id);
        let now = self.now();
        unlink(&mut profile, now);
        let mut history = profile.interactions.unwrap_or_default();
        history.give_back(self, |_| true);

        let link_end = history.merges.link_end(now).filter(|end| !keeps_link_end(*end, now));
        self.keep_outcomes(&id, &history.offers, link_end);
        self.close_counted_days(&id, &history);

        let opt_out_expiry = profile.visitor.as_deref().map_or(now, Visitor::opt_out_expiry);
        let kept = history.after_drop(now, opt_out_expiry);
        if kept.as_ref().is_none_or(|(kept, _)| kept.experiments.participations().is_empty()) {
            self.tally(&id.tenant, history.experiments.participations().iter().cloned().map(TallyUpdate::Departure));
        }

        if let Some((kept, until)) = kept {
            let visitor = profile.visitor.map(|visitor| Box::new(Visitor { until, ..*visitor }));
            return self
                .store_profile(id, Profile { visitor, interactions: Some(Box::new(kept)), ..Profile::default() });
        }

        let visitor = profile.visitor.filter(|_| now < opt_out_expiry);
        let visitor = visitor.map(|visitor| Box::new(Visitor { opt_outs: history.opt_outs.into(), ..*visitor }));
        self.writes.profiles.push((id, Profile { visitor, ..Profile::default() }));
    }

    /// Keeps a visitor whose history is deleted from counting again for learning or experiments. Calls
    /// [`Draft::close_day`] for today and yesterday, if the visitor counted on that day.
    pub(crate) fn close_counted_days(&mut self, id: &ProfileId, history: &InteractionHistory) {
        let enrolled = history.experiments.participations().iter().filter_map(|part| part.began()).map(Day::of);
        let counted = history.offers.propositions().iter().filter(|known| known.evidence != Evidence::Nothing);
        let counted = counted.map(|known| Day::of(known.shown.at()));
        let today = Day::of(self.now());
        for day in enrolled.chain(counted).filter(|day| today.since(*day) < 2).collect::<BTreeSet<_>>() {
            self.close_day(id, day);
        }
    }
}
