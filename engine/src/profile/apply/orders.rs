//! Adds the orders and refunds of outcomes, events, imports and merges to a profile's facts (docs/adr/0079).

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use crate::catalog::outcomes::{CONVERSION, REDEMPTION};
use crate::keys::{CapKey, Micros};
use crate::limits::{FACTS_PER_ORDER, PAGE_ORDERS_PER_DAY};
use crate::model::settings::Sentiment;
use crate::profile::apply::booking::Change;
use crate::profile::apply::draft::Draft;
use crate::profile::apply::respond::{is_repeat, named_outcomes};
use crate::profile::apply::{Refusal, Responded};
use crate::profile::command::past::PastRecord;
use crate::profile::command::trust::Trust;
use crate::profile::command::{CapTake, CountEvent, Respond, TakeAccount};
use crate::profile::ledger::contribution::OrderError;
use crate::profile::ledger::fact_set::FactSet;
use crate::profile::ledger::facts::{
    Basis, Candidate, Claim, Fact, Message, Order, OrderFacts, Source, Unit, UnitState,
};
use crate::profile::records::{LoggedOutcome, OutcomeKind, RecordBody, Uncounted};
use crate::profile::state::{InteractionHistory, Profile};
use crate::profile::store::access::{ProfileId, StateReader, TallyUpdate};
use crate::profile::tallies::evidence_rules::Provenance;
use crate::profile::tallies::experiments::{Conversion, EVERY_OFFER};
use crate::time::{Day, Timestamp};

/// The cap units that a fact comes with, and the money that they have cost.
#[derive(Default)]
pub(super) struct Cost {
    pub(super) units: Vec<Unit>,
    pub(super) spend: Micros,
    /// The plan of a withheld claim, with the caps that would count it.
    withheld: Option<Candidate>,
}

/// The result of adding a fact.
#[derive(Default)]
pub(super) struct Recorded {
    /// False if the profile already knew all that the fact says.
    pub(super) is_new: bool,
    /// The flags of a refund.
    pub(super) answer: Responded,
    /// The changes of the reports, for the caller to log.
    pub(super) records: Vec<LoggedOutcome>,
}

impl<L: StateReader> Draft<'_, L> {
    /// Adds a fact and the cap units that it came with, and books the difference. Every route ends here.
    ///
    /// # Errors
    /// The fact contradicts its order, or the order has too many facts.
    pub(super) fn record_fact(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        order: &Order,
        fact: &Fact,
        cost: Cost,
    ) -> Result<Recorded, OrderError> {
        let history = profile.interactions.get_or_insert_default();
        let (before, mut after) = history.open_order(order, order.hash);
        check_fit(&before, fact)?;

        let is_exported = before.is_counted_elsewhere(fact);
        let source = if is_exported { fact.source.min(Source::Import) } else { fact.source };

        after.promise = after.promise.or_else(|| order.promise.clone());
        after.forget_misfit(fact);
        let is_known_refund =
            after.facts.iter().any(|known| known.refund_id() == fact.refund_id() && known.source >= source);

        if fact.is_outcome() && fact.message.reported_by.is_some() || fact.is_of_code() && !fact.is_live() {
            after.marked_at.get_or_insert(self.now());
        }

        if is_exported {
            after.add_repeat(fact.clone());
        } else {
            after.add(before.at_imported_rate(fact.clone()));
        }
        after.units.extend(cost.units);
        cost.withheld.into_iter().for_each(|candidate| after.add_withheld(candidate));

        if !fact.is_live() {
            check_imported_refunds(&after)?;
        }

        let is_alike = |known: &&Fact| (known.source, known.message.repeats_import) == (source, is_exported);
        let is_crowded = after.facts.iter().filter(is_alike).count() > FACTS_PER_ORDER;
        if is_crowded && after.facts.len() > before.facts.len() {
            return Err(OrderError::OrderFull);
        }

        if fact.is_live() && !is_exported && fact.is_outcome() && !order.is_refund() && !after.is_redemption() {
            self.note_arrival(id, history, (&before, &mut after), fact, order.is_excess)?;
        }

        let mut answer = answer_to(fact, is_known_refund, &before, &after);
        let spend = Vec::from_iter(fact.claim.map(|claim| (claim, cost.spend)));
        let recorded = self.store_order(id, profile, (before, after), spend);

        // Reports see no imported refund, so they may have something left of an order that the profile has not.
        answer.repeat &= recorded.records.is_empty();
        Ok(Recorded { answer, ..recorded })
    }

    /// Notes the time at which a live `report` has made its purchase known, and links the order to experiments.
    ///
    /// # Errors
    /// Pages have reported too many orders of the profile today.
    fn note_arrival(
        &mut self,
        id: &ProfileId,
        history: &mut InteractionHistory,
        (before, after): (&OrderFacts, &mut OrderFacts),
        report: &Fact,
        is_excess: bool,
    ) -> Result<(), OrderError> {
        // A page can invent orders at will.
        let is_new = before.received_at.is_none();
        if report.source.is_page() && is_new && history.page_orders_on(self.day) >= PAGE_ORDERS_PER_DAY {
            return Err(OrderError::TooManyFromPages);
        }

        after.provisional.retain(|known| report.claim.is_none_or(|named| named.subject() != known.claim.subject()));
        after.has_earned_elsewhere |= is_new && before.has_exported_revenue();
        after.received_at = Some(before.arrival(report.source, report.stated_at(), self.now()));
        self.join_experiments(id, history, before, after, report, is_excess);
        Ok(())
    }

    /// Adds a claim that may have to wait for its support to the order with this `hash`, and logs it if it counts now.
    pub(super) fn record_candidate(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        (order, hash): (&Order, u64),
        candidate: Candidate,
    ) {
        let history = profile.interactions.get_or_insert_default();
        if history.is_erased_order(hash) {
            return;
        }

        let (before, mut after) = history.open_order(order, hash);
        after.add_candidate(candidate);

        let recorded = self.store_order(id, profile, (before, after), Vec::new());
        self.log_outcomes(id, recorded.records, Responded::default());
    }

    /// Accepts the candidates that the order's facts now support, and books the change.
    pub(super) fn store_order(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        (before, mut after): (OrderFacts, OrderFacts),
        mut spend: Vec<(Claim, Micros)>,
    ) -> Recorded {
        after.review_repeats();
        spend.extend(self.accept_candidates(id, profile, &mut after, None));
        if after == before {
            return Recorded::default();
        }

        let history = profile.interactions.get_or_insert_default();
        let is_new = after.facts != before.facts;
        let records = self.book(history, vec![Change { before: vec![before], after, spend }]);
        Recorded { is_new, records, answer: Responded::default() }
    }

    /// Links an order to the experiments whose window holds its time, and counts its new `report` for uplift.
    fn join_experiments(
        &mut self,
        id: &ProfileId,
        history: &mut InteractionHistory,
        before: &OrderFacts,
        after: &mut OrderFacts,
        report: &Fact,
        is_excess: bool,
    ) {
        let origin = |order: &OrderFacts| order.leading_report().map(|first| (first.source, first.at));
        let Some((source, at)) = origin(after) else { return };

        if origin(before).is_none_or(|(known, _)| known != source) {
            after.origin = self.origin();
            after.is_excess = is_excess;
        }
        if origin(before) != Some((source, at)) {
            after.experiments = history.experiments.open_at(at, Provenance { trust: self.trust, is_excess });
        }
        self.count_for_uplift(id, history, after, report);
    }

    /// Lets the customer count as converted in the order's experiments, if they measure the outcome of `report`.
    /// The offers do not matter, because a control group cannot name them.
    fn count_for_uplift(
        &mut self,
        id: &ProfileId,
        history: &mut InteractionHistory,
        order: &OrderFacts,
        report: &Fact,
    ) {
        let Some(at) = order.leading_report().map(|first| first.at) else { return };
        let outcome = report.claim.map_or(CONVERSION, |claim| claim.outcome);

        let conversion = Conversion { offer: EVERY_OFFER, order: NonZeroU64::new(order.hash), origin: order.origin };
        let converted = history.experiments.convert(&order.experiments, conversion, outcome, at);
        self.tally(&id.tenant, converted.into_iter().map(TallyUpdate::Contribution));
    }

    /// Records an outcome that reports or refunds an order.
    pub(super) fn record_order(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        respond: &Respond,
        order: &Order,
    ) -> Result<Responded, Refusal> {
        if self.repeats_erased_order(profile, order)? {
            return Ok(self.ignore_erased_order(id, respond));
        }
        self.check_order_is_own(id, profile, order)?;
        profile.check_order_is_open(order, respond.client_time.unwrap_or(self.now()))?;
        if order.is_mention {
            return self.record_mention(id, profile, respond, order).map(|()| Responded::default());
        }

        let mut claim = Claim { origin: self.origin(), proposition: respond.proposition, ..respond.claim() };

        let keyed = respond.keyed_call(self.now(), self.trust);
        let has_line = self.withdraw_lines_of(profile, keyed.as_ref())?;

        let mut answer = Responded::default();
        let cost = match order.is_refund() {
            true => Cost::default(),
            false => self.claim_order(id, profile, (respond, order), &mut claim, &mut answer)?,
        };

        let fact = order.fact(self.trust.into(), self.now(), Some(claim), &respond.metrics.feeds);
        let Recorded { answer: of_refund, mut records, is_new } = self.record_fact(id, profile, order, &fact, cost)?;
        let history = profile.interactions.get_or_insert_default();
        history.metrics.forget(&respond.metrics.deleted);
        history.note_call(keyed.filter(|_| has_line || is_new && !answer.repeat));

        // The log has a record of each call, even if the call changes no report.
        let mut call = LoggedOutcome { proposition: claim.proposition, ..respond.logged(self.origin()) };
        if order.is_refund() {
            answer = of_refund;
            call.kind = OutcomeKind::Refund;
            call.uncounted = Some(if answer.repeat { Uncounted::Repeat } else { Uncounted::Ignored });
        } else {
            call.uncounted = claim.uncounted.or(Some(Uncounted::Repeat));
        }
        let is_own = |record: &LoggedOutcome| (record.kind, record.dimensions.offer) == (call.kind, respond.offer);
        if !records.iter().any(|record| order.is_refund() || is_own(record)) {
            records.insert(0, call);
        }

        self.log_outcomes(id, records, answer);
        Ok(answer)
    }

    /// Records that an order names the coupon or the product of an offer. That counts once the customer has had a contact with it.
    fn record_mention(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        respond: &Respond,
        order: &Order,
    ) -> Result<(), Refusal> {
        let claim = respond.claim();
        let counts = |stored: &OrderFacts| stored.claim_like(&claim).is_some();
        let waits =
            |stored: &OrderFacts| stored.candidates.iter().any(|known| known.claim.subject() == claim.subject());

        let before = profile.order(order.hash).unwrap_or_default();
        let candidate = Candidate::new(respond, order, Basis::Mention, self.trust);
        self.record_candidate(id, profile, (order, order.hash), candidate);

        // A repeat leaves no key.
        let after = profile.order(order.hash).unwrap_or_default();
        if counts(&before) || !counts(&after) && waits(&after) == waits(&before) {
            return Ok(());
        }

        // The conversion gets the time of its order, and an export looks for its key there.
        let at = after.leading_report().map_or(self.now(), |report| report.at);
        let mut keyed = respond.keyed_call(at, self.trust);
        if let Some(call) = keyed.as_mut().filter(|_| !counts(&after)) {
            call.role = call.role.waiting();
        }
        self.withdraw_lines_of(profile, keyed.as_ref())?;
        profile.interactions.get_or_insert_default().note_call(keyed);
        Ok(())
    }

    /// See [`InteractionHistory::check_erased_order`].
    pub(super) fn repeats_erased_order(&self, profile: &Profile, order: &Order) -> Result<bool, OrderError> {
        profile.interactions.as_ref().map_or(Ok(false), |history| history.check_erased_order(order, self.trust))
    }

    /// Logs an outcome as ignored, because its order was counted before an erasure.
    fn ignore_erased_order(&mut self, id: &ProfileId, respond: &Respond) -> Responded {
        let call = LoggedOutcome { uncounted: Some(Uncounted::Ignored), ..respond.logged(self.origin()) };
        let answer = Responded { repeat: true, ..Responded::default() };
        self.log_outcomes(id, vec![call], answer);
        answer
    }

    /// Joins an order's outcome to a proposition, and asks the caps for units unless the outcome is a repeat.
    fn claim_order(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        (respond, order): (&Respond, &Order),
        claim: &mut Claim,
        answer: &mut Responded,
    ) -> Result<Cost, Refusal> {
        let known = profile.order(order.hash).unwrap_or_default();
        let subject = claim.subject();
        let is_same = |other: Claim| other.subject() == subject && (respond.withheld || !other.is_withheld());

        // A proposition's first order is the outcome that a pixel may have reported without an order id.
        let has_sibling =
            named_outcomes(profile, respond).any(|of| of.outcome == respond.outcome && of.order.is_some());
        answer.repeat = known.live_claims().any(is_same) || is_repeat(profile, respond) && !has_sibling;
        claim.uncounted = respond.withheld.then_some(Uncounted::Holdout);

        if known.has_only_unreported_redemptions() {
            answer.repeat = true;
            claim.uncounted = Some(Uncounted::Repeat);
            return Ok(Cost::default());
        }
        let exported = known.exported_report(respond.outcome, self.trust.into());
        if let Some(exported) = exported.filter(|_| respond.outcome != REDEMPTION) {
            answer.repeat = known.servers_claim_like(claim).is_some_and(is_same) || self.trust != Trust::Key;
            if answer.repeat || respond.withheld {
                claim.uncounted.get_or_insert(Uncounted::Repeat);
                return Ok(Cost::default());
            }

            let mut caps = respond.counts.clone();
            caps.retain(|planned| planned.is_of_profile() && planned.counts_order_from(exported.at, self.now()));
            return Ok(self.charge_claim(profile, &known, (&caps, &order.kept_caps), claim, answer));
        }
        if respond.withheld {
            let is_open = !order.names_ghost && !answer.repeat && respond.outcome != REDEMPTION;
            let withheld = is_open.then(|| Candidate::new(respond, order, Basis::Named, self.trust));
            return Ok(Cost { withheld, ..Cost::default() });
        }

        // A code may come from a flyer or a friend, so its redemption joins no proposition and implies no impression.
        // A repeat must not bring back an outcome that has left its window.
        let may_add = !answer.repeat
            || respond.proposition.is_some()
            || profile.offer_facts().has_order(respond.offer, order.hash);
        if respond.outcome != REDEMPTION && may_add {
            let arrived_at = known.arrival(self.trust.into(), respond.client_time.unwrap_or(self.now()), self.now());
            let mut joined = self.join(id, profile, respond, arrived_at, answer)?;
            claim.proposition = joined.proposition;
            self.finish_join(profile, &mut joined);
        }

        if answer.repeat {
            claim.uncounted = Some(Uncounted::Repeat);
            return Ok(Cost::default());
        }

        if respond.outcome == REDEMPTION {
            self.hear(profile, respond);
        }

        // The order has the time of an earlier repeat whose line was removed.
        let is_earlier = |repeat: &&Fact| repeat.sender() == Source::Server && repeat.claim.is_some_and(is_same);
        let mut caps = respond.counts.clone();
        if let Some(repeat) = known.repeats().find(is_earlier).filter(|_| respond.outcome != REDEMPTION) {
            caps.retain(|planned| planned.counts_order_from(repeat.at, self.now()));
        }
        Ok(self.charge_claim(profile, &known, (&caps, &order.kept_caps), claim, answer))
    }

    /// Asks the caps for the units of an order's new claim, and notes their answer in the claim.
    pub(super) fn charge_claim(
        &mut self,
        profile: &mut Profile,
        order: &OrderFacts,
        (caps, kept_caps): (&[CapTake], &[CapKey]),
        claim: &mut Claim,
        answer: &mut Responded,
    ) -> Cost {
        let offer = claim.shown.offer;
        let event = CountEvent::Outcome(claim.outcome);

        // An import may have counted the order in the profile's caps.
        let is_needed = |take: &&CapTake| take.count_on == event && order.units.iter().all(|unit| unit.cap != take.cap);
        let needed: Vec<CapTake> = caps.iter().filter(is_needed).copied().collect();

        let (charge, taken) =
            self.use_cap_units(profile, &needed, (offer, claim.proposition, event), &mut Vec::new(), answer);

        claim.is_over_cap = answer.over_cap;
        claim.uncounted = charge.uncounted();
        if claim.sentiment == Sentiment::Positive {
            profile.interactions.get_or_insert_default().note_positive(offer, self.now());
        }

        let units = needed.iter().map(|take| {
            let account = taken.iter().find(|(cap, _)| *cap == take.cap).map(|(_, account)| *account);
            Unit {
                offer,
                cap: take.cap,
                account: account.unwrap_or(take.account),
                at: self.now(),
                source: claim.origin.source,
                is_kept: kept_caps.contains(&take.cap),
                state: if account.is_some() { UnitState::Taken } else { UnitState::Refused },
            }
        });
        Cost { units: units.collect(), spend: charge.spend, withheld: None }
    }

    /// Records an imported order or refund.
    pub(super) fn import_order(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        (record, order): (&PastRecord, &Order),
        at: Timestamp,
    ) -> Result<Recorded, Refusal> {
        let history = profile.interactions.get_or_insert_default();
        if history.is_erased_order(order.hash) {
            return Ok(Recorded::default());
        }
        // The import's other records must not follow this order.
        if history.merges.moved_order(&order.id).is_some() {
            return Err(OrderError::Moved.into());
        }

        if let Some(until) = record.waits_until {
            return Ok(self.import_waiting(id, profile, (record, order), (at, until)));
        }

        let mut units = Vec::new();
        if let Some(claim) = record.claim.filter(|_| !order.is_refund()) {
            let offer = claim.shown.offer;
            for &(cap, window) in record.caps.iter().filter(|(_, window)| window.contains(at, self.now())) {
                let account = TakeAccount::Profile { limit: 0, window };
                let is_kept = order.kept_caps.contains(&cap);
                units.push(Unit { offer, cap, account, at, source: Trust::Key, is_kept, state: UnitState::Idle });
            }
            if order.message.is_positive && !claim.is_withheld() {
                history.note_positive(offer, at);
            }
        }

        let mut fact = order.fact(Source::Import, at, record.claim, &record.feeds);
        if fact.is_of_code() && !record.names_redeemer {
            let known = history.orders.get(order.hash).unwrap_or_default();
            fact.message.redeemer = known.redeemer_of_line(&fact.message);
        }
        Ok(self.record_fact(id, profile, order, &fact, Cost { units, ..Cost::default() })?)
    }

    /// Adds a refund or a claim that was waiting at the time of its export. No report has counted it, so it waits as a
    /// live one does. `until` is the end of the claim's outcome window.
    fn import_waiting(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        (record, order): (&PastRecord, &Order),
        (at, until): (Timestamp, Timestamp),
    ) -> Recorded {
        let (before, mut after) = profile.interactions.get_or_insert_default().open_order(order, order.hash);
        let is_known = |claim: &Claim| {
            // A redemption needs no contact, so a mention adds nothing to it.
            let is_same =
                |known: &Candidate| known.claim.subject() == claim.subject() && known.claim.basis <= claim.basis;
            before.claim_like(claim).is_some() || before.waiting_claims().any(is_same)
        };

        let message = Message { is_waiting_line: true, ..order.message.clone() };
        if order.is_refund() {
            after.add(Fact { message, ..order.fact(Source::Server, at, record.claim, &record.feeds) });
        } else if let Some(claim) = record.claim.filter(|claim| !is_known(claim)) {
            after.add_candidate(Candidate::unplanned(claim, message, until));
        }

        if (&after.facts, &after.candidates) == (&before.facts, &before.candidates) {
            return Recorded::default();
        }
        Recorded { is_new: true, ..self.store_order(id, profile, (before, after), Vec::new()) }
    }

    /// Adds the orders of a merged profile, whose counters and outcomes `profile` already includes, and attributes the
    /// outcomes of both again. O(facts of both profiles).
    pub(super) fn merge_facts(&mut self, id: &ProfileId, profile: &mut Profile, incoming: &FactSet) {
        let history = profile.interactions.get_or_insert_default();
        let mut versions = BTreeMap::<u64, Vec<OrderFacts>>::new();
        for order in history.orders.iter().chain(incoming.iter()) {
            versions.entry(order.hash).or_default().push(order);
        }

        for versions in versions.values_mut() {
            if let [own, other] = versions.as_mut_slice() {
                own.confirm_by(other, &history.offers);
                other.confirm_by(own, &history.offers);
            }
        }

        history.offers.date_orders(|hash| {
            let versions = versions.get(&hash)?;
            versions.first()?.common_arrival(versions.last()?)
        });
        self.relink_all(id, profile);
        self.review_outcomes(id, profile);

        // Withdrawals come first, because a withdrawn order may have stood for another one's conversion in uplift.
        let united = Vec::from_iter(versions.into_values().map(|before| (self.unite(id, profile, &before), before)));

        let mut changes = Vec::new();
        for (mut after, before) in united {
            // One id may have been enrolled, while the other has ordered.
            let report = after.leading_report().filter(|_| !after.is_redemption());
            if let Some((report, experiments)) = report.zip(profile.experiments()) {
                // An order that an experiment has counted has passed the limit of its address.
                let is_excess = after.is_excess && after.experiments.is_empty();
                after.experiments =
                    experiments.open_at(report.at, Provenance { trust: after.origin.source, is_excess });
            }

            for report in after.reports().filter(|report| report.is_live() && report.is_outcome()) {
                self.count_for_uplift(id, profile.interactions.get_or_insert_default(), &after, report);
            }

            after.review_repeats();
            let mut spend = self.accept_candidates(id, profile, &mut after, None);
            spend.extend(self.review_holdouts(id, profile, &mut after));
            if after != before[0] || incoming.contains(after.hash) {
                changes.push(Change { before, after, spend });
            }
        }

        let records = self.book(profile.interactions.get_or_insert_default(), changes);
        self.log_outcomes(id, records, Responded::default());
    }

    /// Returns the union of the versions that two merged profiles have of an order. If reports have counted the order
    /// before an erasure or in another system, booking the result gives back what it has counted again.
    fn unite(&mut self, id: &ProfileId, profile: &mut Profile, versions: &[OrderFacts]) -> OrderFacts {
        let repeated = match versions {
            [own, other] if let Some(copy) = own.as_copy_of_redemption(other) => return copy.union(other),
            [own, other] if let Some(copy) = other.as_copy_of_redemption(own) => return own.union(&copy),
            [own, other] if other.is_repeat_of(own) => Some(own.union_with_repeat(other)),
            [own, other] if own.is_repeat_of(other) => Some(other.union_with_repeat(own)),
            _ => None,
        };
        let is_repeated = repeated.is_some();
        let union = || versions.iter().cloned().reduce(|own, other| own.union(&other));
        let order = repeated.or_else(union).unwrap_or_default();

        let is_erased = profile.interactions.get_or_insert_default().erased_copy_of(&order).is_some();
        if is_repeated || is_erased {
            self.withdraw_outcomes(id, profile, order.hash);
        }
        if is_erased {
            return OrderFacts { id: order.id, hash: order.hash, units: order.units, ..OrderFacts::default() };
        }
        order
    }

    /// Removes the outcomes of the order with this `hash`, and its conversions from uplift.
    fn withdraw_outcomes(&mut self, id: &ProfileId, profile: &mut Profile, hash: u64) {
        let order = NonZeroU64::new(hash);
        while let Some(index) = profile.offer_facts().outcomes().position(|outcome| outcome.order == order) {
            self.remove_outcome(id, profile, index);
        }

        let withdrawn = profile.interactions.get_or_insert_default().experiments.withdraw_order(order);
        self.tally(&id.tenant, withdrawn.into_iter().map(TallyUpdate::Contribution));
    }

    pub(super) fn log_outcomes(&mut self, id: &ProfileId, records: Vec<LoggedOutcome>, flags: Responded) {
        for record in records {
            self.log(id, RecordBody::Outcome(Box::new(LoggedOutcome { flags, ..record })));
        }
    }
}

impl CapTake {
    pub(super) fn is_of_profile(&self) -> bool {
        matches!(self.account, TakeAccount::Profile { .. })
    }

    /// Returns false for a profile cap whose window has left the time `at` behind. A global cap counts a claim when it comes.
    pub(super) fn counts_order_from(&self, at: Timestamp, now: Timestamp) -> bool {
        match self.account {
            TakeAccount::Profile { window, .. } => window.contains(at, now),
            TakeAccount::Global { .. } => true,
        }
    }
}

impl InteractionHistory {
    /// Counts the orders of a day that no server has confirmed. O(orders).
    fn page_orders_on(&self, day: Day) -> usize {
        self.orders.iter().filter(|order| order.origin.source != Trust::Key && order.origin.day == day).count()
    }

    /// Returns true if the `incoming` orders of a merged profile would give some day more orders from pages than they may report.
    pub(super) fn exceeds_page_orders_with(&self, incoming: &FactSet) -> bool {
        let mut added = BTreeMap::<Day, usize>::new();
        for order in
            incoming.iter().filter(|order| order.origin.source != Trust::Key && !self.orders.contains(order.hash))
        {
            *added.entry(order.origin.day).or_default() += 1;
        }
        added.into_iter().any(|(day, count)| count + self.page_orders_on(day) > PAGE_ORDERS_PER_DAY)
    }

    /// Returns the stored facts of the order with this `hash`, and a copy for the command to change.
    fn open_order(&self, order: &Order, hash: u64) -> (OrderFacts, OrderFacts) {
        let before = self.orders.get(hash).unwrap_or_default();
        let mut after = OrderFacts { id: order.id.to_string(), hash, ..before.clone() };
        if before.reports().next().is_none() {
            after.until = order.until;
        }
        (before, after)
    }
}

/// Refuses a live fact that is a mistake, while its sender can still correct it.
fn check_fit(order: &OrderFacts, fact: &Fact) -> Result<(), OrderError> {
    if !fact.is_live() {
        return Ok(());
    }

    if fact.message.refund.is_some() {
        // Until a server reports the order, its amount and currency can change.
        let balance = order.balance();
        return if balance.is_confirmed() { balance.requested(fact).map(|_| ()) } else { Ok(()) };
    }

    // A further offer with another value means that the shop sends the prices of items, which would not add up.
    // After an event, a value may differ by tax or currency.
    let Some((claim, sent)) = fact.claim.zip(fact.message.amount) else { return Ok(()) };
    let rivals = || order.live_claims().chain(order.servers_claims()).filter(|known| known.outcome == claim.outcome);
    let is_item = rivals().next().is_some()
        && rivals().all(|known| known.shown.offer != claim.shown.offer)
        && order.reports().all(|report| report.claim.is_some())
        && order.balance().amount.is_some_and(|known| known.original != sent.original);
    if is_item { Err(OrderError::OtherValue) } else { Ok(()) }
}

/// Refuses an imported refund in another currency than its order, whichever of the two lines comes first.
fn check_imported_refunds(order: &OrderFacts) -> Result<(), OrderError> {
    let refunds = order.facts.iter().filter(|fact| fact.is_line() && fact.refund_id().is_some());
    let mut errors = refunds.filter_map(|refund| order.balance().requested(refund).err());
    errors.find(|error| matches!(error, OrderError::OtherCurrency(_))).map_or(Ok(()), Err)
}

/// Returns the flags for the sender of a refund. A refund that waits for its order is no repeat.
fn answer_to(fact: &Fact, is_known: bool, before: &OrderFacts, after: &OrderFacts) -> Responded {
    if fact.refund_id().is_none() {
        return Responded::default();
    }
    if after.is_redemption() {
        return Responded { repeat: before.is_undone(), ..Responded::default() };
    }

    if is_known {
        return Responded { repeat: true, ..Responded::default() };
    }

    let balance = after.balance();
    let deduction = balance.deductions.iter().find(|deduction| deduction.refund == fact);
    let is_copy = deduction.is_none() || balance.has_same_rest(&before.balance());
    Responded {
        repeat: is_copy && balance.is_confirmed(),
        exceeds_order: deduction.is_some_and(|deduction| deduction.exceeds_order),
        ..Responded::default()
    }
}
