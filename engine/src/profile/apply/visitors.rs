//! Visitors: profiles that are dropped when they are idle, or when their table is full (docs/adr/0055, docs/adr/0081).
//!
//! A profile becomes a visitor's when it is created under a `visitor:` id, or by an anonymous call. A drop removes the
//! data that describes the visitor. A history with counts stays as it is until it expires, so a drop changes no count.

use std::collections::BTreeSet;

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::catalog::outcomes::CONVERSION;
use crate::keys::{CustomerId, OfferKey, OutcomeKey, Symbol, TenantId};
use crate::limits::{VISIT_GRAIN_MS, VISITOR_OPT_OUT_MS};
use crate::primitives::counting::Window;
use crate::profile::apply::draft::Draft;
use crate::profile::command::trust::{Caller, Evictions, NameHash};
use crate::profile::command::{ShardOp, TakeAccount};
use crate::profile::ledger::event_log::EventLog;
use crate::profile::ledger::offer_facts::{Evidence, OutcomeFact};
use crate::profile::packed::values::{PackedValue, Values};
use crate::profile::state::merges::Merges;
use crate::profile::state::{InteractionHistory, Profile, Visitor};
use crate::profile::store::access::{ProfileId, StateReader, TallyUpdate};
use crate::profile::store::key_table::{KeyEntry, KeyKind};
use crate::profile::store::symbols::Symbols;
use crate::profile::tallies::evidence_rules::Provenance;
use crate::profile::tallies::experiments::Experiments;
use crate::time::{DAY_MS, Day, SECOND_MS, Timestamp};

/// An upper bound on the length of a time zone's name, in bytes.
const ZONE_BYTES_MAX: usize = 64;

/// The prefix of the profile ids of a site's anonymous visitors.
pub const VISITOR_PREFIX: &str = "visitor:";

/// The visitors that a list of profiles has besides the customers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Visitors {
    /// No visitor.
    None,
    /// The visitors who have not been dropped. A dropped one has lost the attributes and segments that rules read.
    Current,
    /// Also the dropped visitors who still have a history.
    All,
}

impl Visitors {
    /// Returns the meaning of a request's `includeVisitors`.
    pub fn current_if(is_included: bool) -> Self {
        if is_included { Visitors::Current } else { Visitors::None }
    }

    /// Returns true if `profile` is a customer's, or that of one of these visitors.
    pub(crate) fn admits(self, profile: &Profile) -> bool {
        let is_listed = match self {
            Visitors::None => false,
            Visitors::Current => profile.idle_since().is_some(),
            Visitors::All => profile.has_data(),
        };
        is_listed || profile.visitor.is_none()
    }
}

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

    /// Returns true for a visitor who has not returned since it was dropped.
    pub fn is_dropped(&self) -> bool {
        self.visitor.as_ref().is_some_and(|visitor| visitor.until.is_none())
    }

    /// Returns the time when a visitor is dropped, or when a dropped one next loses data. `None` for a customer, and
    /// during a merge.
    pub(crate) fn expiry(&self) -> Option<Timestamp> {
        let visitor = self.visitor.as_ref().filter(|_| !self.is_merging())?;
        if !self.has_data() {
            return Some(visitor.opt_out_expiry());
        }
        self.last_hold_expiry().max(Some(visitor.until.unwrap_or(visitor.history_until)))
    }

    /// Returns true unless the visitor is being merged, or holds a code. A redemption may check the offer's rules again.
    pub(crate) fn is_evictable(&self) -> bool {
        !self.is_merging() && self.last_hold_expiry().is_none()
    }

    fn last_hold_expiry(&self) -> Option<Timestamp> {
        self.interactions.as_ref()?.code_holds.iter().map(|hold| hold.expires_at).max()
    }

    /// Returns only the visitor's time zone, as attributes. It defines the days of caps, policies and metrics.
    fn time_zone(&self, symbols: &Symbols) -> Values {
        let wanted = self.visitor.as_ref().and_then(|visitor| visitor.zone_attribute);
        let is_zone = |(name, value): &(Symbol, PackedValue<'_>)| {
            wanted == Some(NameHash::of(symbols.name(*name)))
                && (1..=ZONE_BYTES_MAX).contains(&value.text_len(&symbols.words))
        };
        Values::of_packed(Vec::from_iter(self.all_values().flat_map(Values::iter).find(is_zone)))
    }

    /// Returns true if the profile has history that the counts of later calls depend on. O(1).
    pub(crate) fn has_counts(&self) -> bool {
        !self.exposures.is_empty() || self.interactions.as_ref().is_some_and(|history| history.has_counts())
    }

    /// Returns true if the id has a link to a customer, or remembers an earlier one. O(1).
    pub(crate) fn has_links(&self) -> bool {
        self.merges().is_some_and(|merges| *merges != Merges::default())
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
    fn has_counts(&self) -> bool {
        // The pattern has no `..`, so that a new field must state whether it outlasts a drop.
        let InteractionHistory {
            offers,
            orders,
            outcomes,
            older,
            receipts,
            cap_uses,
            reservations,
            policy_holds,
            mandatory,
            ghosts,
            keyed,
            pages,
            bucketing_ids,
            experiments,
            codes,
            code_holds,
            // These only add details to the fields above, or to impressions.
            older_until: _,
            impression_values: _,
            answered: _,
            expired_orders: _,
            call_keys: _,
            expired_keys: _,
            lapsed: _,
            due: _,
            // These describe the visitor.
            events: _,
            metrics: _,
            write_times: _,
            // These stay for reasons of their own.
            merges: _,
            opt_outs: _,
        } = self;

        let has_facts = offers.due().is_some()
            || !(orders.is_empty() && outcomes.is_empty() && older.is_empty() && receipts.is_empty());
        let has_units =
            mandatory.is_some() || !(cap_uses.is_empty() && reservations.is_empty() && policy_holds.is_empty());
        let has_answers = !(keyed.is_empty() && pages.is_empty() && codes.is_empty() && code_holds.is_empty());
        let has_arm = !(ghosts.is_empty() && bucketing_ids.is_empty() && experiments.participations().is_empty());
        has_facts || has_units || has_answers || has_arm
    }

    /// Returns the time at which the last proposition, outcome, order, reservation, experiment window or link expires.
    /// A `visitor` also remembers who has received its opt-outs for as long as it has them. O(facts).
    fn last_expiry(&self, visitor: &Visitor) -> Option<Timestamp> {
        let is_kept = |known: &OutcomeFact| !is_reaction(&self.experiments, known.shown.offer, known.outcome);
        let facts = self.orders.iter().map(|order| order.until).chain(self.offers.last_expiry(is_kept));
        let held = self.reservations.iter().map(|held| held.expires_at);
        let windows = self.experiments.participations().iter().flat_map(|part| &part.windows);
        let given = self.merges.given_opt_outs().first().map(|_| visitor.opt_out_expiry());
        facts.chain(held).chain(windows.map(|window| window.end())).chain(self.merges.expiries()).chain(given).max()
    }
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

impl ShardOp {
    /// Returns true if the command reports a conversion, which both arms of an experiment can have.
    pub(crate) fn is_conversion(&self) -> bool {
        matches!(self, ShardOp::Respond(respond) if respond.outcome == CONVERSION)
    }

    /// Returns true for a command that only a treated visitor can send: the hold of a code, or an outcome of an offer
    /// from these `experiments`. An opt-out is always a visit.
    fn is_reaction(&self, experiments: &Experiments) -> bool {
        let is_outcome = matches!(self, ShardOp::Respond(respond)
            if respond.opt_out.is_none() && is_reaction(experiments, respond.offer, respond.outcome));
        is_outcome || matches!(self, ShardOp::Hold(_))
    }
}

/// Returns true for an outcome that follows from the treatment in one of the `experiments`.
fn is_reaction(experiments: &Experiments, offer: OfferKey, outcome: OutcomeKey) -> bool {
    outcome != CONVERSION && experiments.has_window(offer)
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
        let earlier = profile.visitor.take();
        if !is_visit || is_target {
            return;
        }

        // Only a treated visitor opens windows and reacts to offers. If those kept its history longer, a returning
        // visitor would enroll again only if it was held out.
        let experiments = profile.experiments().filter(|experiments| !experiments.participations().is_empty());
        let is_enrolled = experiments.is_some();
        let is_reaction = experiments.is_some_and(|experiments| op.is_reaction(experiments));
        let last_visit = earlier.as_ref().filter(|_| is_reaction).map_or(now, |earlier| earlier.last_visit);

        let idle = last_visit.plus_ms(i64::from(caller.idle_seconds) * SECOND_MS);
        let until = earlier.as_ref().and_then(|earlier| earlier.until).map_or(idle, |until| until.max(idle));

        let kept_seconds = caller.outcome_seconds.max(if is_enrolled { caller.enrollment_seconds } else { 0 });
        let kept_until = last_visit.plus_ms(i64::from(kept_seconds) * SECOND_MS);
        let windows_end = windows_end(op, now).filter(|_| !is_reaction);
        let others = earlier.as_ref().map(|earlier| earlier.history_until).into_iter().chain(windows_end);
        let history_until = others.fold(until.max(kept_until), Timestamp::max);

        let zone_attribute = caller.zone_attribute.or(earlier.and_then(|earlier| earlier.zone_attribute));
        let visitor =
            Visitor { last_visit, until: Some(until), history_until, zone_attribute, opt_outs: Box::default() };
        profile.visitor = Some(Box::new(visitor));
        profile.pack_opt_outs();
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

    /// Removes a visitor's segments, rows, events, and all attributes but its time zone. Deletes the rest too, unless
    /// it has counts or links that have not expired.
    pub(crate) fn drop_visitor(&mut self, id: ProfileId) {
        let profile = self.open_profile(&id);
        let is_needed = profile.has_counts() || profile.has_links();
        let attributes =
            self.reader().symbols(&id.tenant).map(|symbols| profile.time_zone(symbols)).unwrap_or_default();
        let Profile { visitor: Some(mut visitor), exposures, interactions, .. } = profile else { return };
        let mut history = interactions.unwrap_or_default();

        visitor.until = None;
        visitor.history_until = history.last_expiry(&visitor).unwrap_or_default().max(visitor.history_until);
        if !is_needed || visitor.history_until <= self.now() {
            return self.delete_history(id, *history, *visitor);
        }

        history.events = EventLog::default();
        history.write_times.clear();
        let dropped = Profile {
            visitor: Some(visitor),
            attributes,
            exposures,
            interactions: Some(history),
            ..Profile::default()
        };
        self.store_profile(id, dropped);
    }

    /// Leaves a dropped visitor only its unexpired opt-outs, and keeps its results in the totals of experiments.
    fn delete_history(&mut self, id: ProfileId, history: InteractionHistory, visitor: Visitor) {
        self.tally(&id.tenant, history.experiments.participations().iter().cloned().map(TallyUpdate::Departure));

        let has_opt_outs = self.now() < visitor.opt_out_expiry();
        let visitor = has_opt_outs.then(|| Box::new(Visitor { opt_outs: history.opt_outs.into(), ..visitor }));
        self.writes.profiles.push((id, Profile { visitor, ..Profile::default() }));
    }

    /// Notes whether a visitor whose `history` leaves in a merge has counted for learning or an experiment today or
    /// yesterday. Otherwise a caller could sign out, and count again under the same id. A note lasts through the next day.
    pub(crate) fn close_counted_days(&mut self, id: &ProfileId, history: &InteractionHistory) {
        let enrolled = history.experiments.participations().iter().filter_map(|part| part.began()).map(Day::of);
        let counted = history.offers.propositions().iter().filter(|known| known.evidence != Evidence::Nothing);
        let counted = counted.map(|known| Day::of(known.shown.at()));
        let today = Day::of(self.now());

        for day in enrolled.chain(counted).filter(|day| today.since(*day) < 2).collect::<BTreeSet<_>>() {
            let until = Timestamp((i64::from(day.0) + 2) * DAY_MS);
            let entry = KeyEntry { digest: self.digest_of_day(id, day), tag: 0, until };
            self.writes.keys.push((id.tenant.clone(), KeyKind::SiteOutcome, entry));
        }
    }

    /// Returns true if a decision of `day` may count for learning and experiments. The caller's address must be within
    /// its limit, and [`Draft::close_counted_days`] must not have noted the day.
    pub(crate) fn may_count(&self, id: &ProfileId, provenance: Provenance, day: Day) -> bool {
        let note = || self.reader().key(&id.tenant, KeyKind::SiteOutcome, self.digest_of_day(id, day), self.now());
        !(provenance.is_excess || provenance.trust.is_anonymous() && note().is_some())
    }

    /// Returns the key of a day on which `id` has counted. It lies in the slot of `id`, and so moves with the id.
    fn digest_of_day(&self, id: &ProfileId, day: Day) -> u64 {
        let hash = xxh3_64_with_seed(&day.0.to_le_bytes(), !xxh3_64(id.customer.0.as_bytes()));
        self.reader().share().key.slot(&id.tenant, &id.customer.0).digest(hash)
    }
}
