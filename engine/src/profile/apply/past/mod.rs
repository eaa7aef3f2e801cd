//! Adds imported records to a profile, each at its own time, and corrects or removes them (docs/adr/0071).

mod copies;

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::outcomes::IMPRESSION;
use crate::collections::SortDyn;
use crate::keys::{OfferKey, OutcomeKey};
use crate::profile::apply::draft::Draft;
use crate::profile::apply::fact_quota::Write;
use crate::profile::apply::past::copies::CallsByKey;
use crate::profile::apply::removed_lines::Succession;
use crate::profile::apply::{Outcome, Refusal, Responded};
use crate::profile::command::past::{PastEntry, PastRecord, PastRecords, Total};
use crate::profile::ledger::event_log::EventFact;
use crate::profile::ledger::facts::{Fact, OrderFacts, Source};
use crate::profile::ledger::readings::{Export, Progress};
use crate::profile::ledger::receipts::{Effects, Guess, OldLine, Receipt, Receipts, Stored};
use crate::profile::state::metrics::Feed;
use crate::profile::state::{InteractionHistory, OutcomeRecord, Profile};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::time::Timestamp;

/// The caches that a command computes again once, after all of its records.
#[derive(Default)]
pub(super) struct Stale {
    /// The offers and times of the removed outcomes.
    pub(super) outcomes: Vec<(OfferKey, Timestamp)>,
    /// True if an impression or an outcome without an order was removed.
    pub(super) has_lost_contact: bool,
    /// The pending updates of the orders that have lost a line, by order hash.
    pub(super) orders: BTreeMap<u64, Succession>,
    /// The greatest effect of a line on its export.
    progress: Progress,
    /// True if a receipt was added or removed. That of an outranked line may count nothing.
    has_changed_receipt: bool,
}

impl<L: StateReader> Draft<'_, L> {
    /// Adds, corrects and removes records. A command that changes nothing creates no profile.
    pub(crate) fn import_past(&mut self, past: &PastRecords) -> Result<Outcome, Refusal> {
        let id = ProfileId { tenant: past.tenant.clone(), customer: past.customer.clone() };
        let mut profile = self.open_active(&id)?;
        let keeps_readings = !profile.receipts_mut().is_empty() || past.records.iter().any(|record| record.had_history);
        profile.interactions.get_or_insert_default().check_earlier_exports(past, self.now())?;

        let mut stale = Stale::default();
        let mut records = 0;
        let mut summaries = Vec::new();
        let mut periods = Vec::new();
        let has_keys = past.records.iter().any(|record| record.identity.is_some() || !record.summarized_ids.is_empty());
        let calls = profile.interactions.as_deref().filter(|_| has_keys).map(CallsByKey::of).unwrap_or_default();
        for record in &past.records {
            let twin = profile
                .receipts_mut()
                .twin_of(record.digest, record.scope)
                .map(|digest| PastRecord { digest, ..record.clone() });
            let record = twin.as_ref().unwrap_or(record);
            if self.import_record(&id, &mut profile, record, (past.history_ms, &calls), &mut stale)? {
                records += 1;
                summaries.extend(record.export.filter(|_| !record.is_deleted && !record.summarized.is_empty()));
                periods.extend(record.period_of_summary().map(|period| (period, record.is_distinct)));
            }
            stale.has_changed_receipt |=
                profile.interactions.get_or_insert_default().add_summarized_ids(record, &calls)?;
        }

        profile.interactions.get_or_insert_default().check_summaries(past, &summaries)?;
        periods.dedup();
        for (period, is_distinct) in periods {
            profile.interactions.get_or_insert_default().add_summarized_period(period, is_distinct)?;
        }
        if stale.progress == Progress::Replacement {
            self.remove_replaced(&mut profile, &mut stale);
        }
        for succession in stale.orders.values() {
            self.count_successors(&id, &mut profile, succession);
        }
        if stale.has_lost_contact {
            let offers = self.withdraw_mentions(&id, &mut profile);
            let answers = &profile.interactions.get_or_insert_default().answered;
            stale.outcomes.extend(answers.iter().filter(|(offer, _)| offers.contains(offer)));
        }

        let history = profile.interactions.get_or_insert_default();
        history.restore_answers(&stale.outcomes, &past.positive_outcomes);

        if records > 0 || stale.has_changed_receipt || keeps_readings && stale.progress != Progress::None {
            profile.trim_history(self.now(), past.history_ms);
            self.make_room_for_exports(&mut profile, past);
            self.store_profile(id, profile);
        }
        Ok(Outcome::Imported { records })
    }

    /// Drops the receipts of the command's exports if they crowd the profile. The facts alone had room at the exporter.
    fn make_room_for_exports(&self, profile: &mut Profile, past: &PastRecords) {
        if self.has_room(profile, Write::Import) {
            return;
        }

        let numbered = past.records.iter().filter(|record| record.position.is_some());
        let mut exports: Vec<Export> = numbered.filter_map(|record| record.export).collect();
        exports.dedup_by(|one, other| one.is_same_reading(*other));
        for export in exports {
            profile.interactions.get_or_insert_default().forget_receipts(export);
        }
    }

    /// Removes what the record replaces, and then counts it. Returns true if the profile has changed.
    fn import_record(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        record: &PastRecord,
        (history_ms, calls): (i64, &CallsByKey),
        stale: &mut Stale,
    ) -> Result<bool, Refusal> {
        if profile.receipts_mut().is_forgotten_repeat(record, self.now())? {
            return Ok(false);
        }
        if record.is_deleted {
            let mut is_removed = self.remove_line(profile, (record.digest, record.at), stale)?;
            for digest in profile.interactions.get_or_insert_default().exported_lines_of(record, self.now()) {
                is_removed |= self.remove_line(profile, (digest, record.at), stale)?;
            }
            if is_removed {
                profile.receipts_mut().note_removal();
            }
            return Ok(is_removed);
        }

        if let Some(export) = record.export {
            let receipts = profile.receipts_mut();
            let note = |position| receipts.readings_mut().note(export, position, history_ms);
            let progress = record.position.as_ref().map_or(Progress::None, note);
            stale.progress = stale.progress.max(progress);

            if !receipts.admit(record, export, self.now()) {
                return Ok(false);
            }
            receipts.readings_mut().note_summarized(export, &record.summarized);
            if record.is_empty_history {
                return Ok(progress == Progress::Replacement || progress == Progress::Line && record.had_history);
            }
        }

        let known = profile.receipts_mut().get(record.digest, record.at);
        let is_correction = known.as_ref().is_some_and(|known| known.content != record.content);
        let mut has_removed = is_correction && self.remove_line(profile, (record.digest, record.at), stale)?;

        // A repeat of a file corrects nothing.
        if is_correction || known.is_none() {
            for digest in profile.interactions.get_or_insert_default().reports_corrected_by(record) {
                has_removed |= self.remove_line(profile, (digest, record.at), stale)?;
            }
        }
        Ok(self.count_copy(id, profile, (record, is_correction), calls, stale)? || has_removed)
    }

    /// Counts a record wherever it is not counted yet, and updates its receipt. Returns true if the profile has changed.
    fn count_record(&mut self, id: &ProfileId, profile: &mut Profile, record: &PastRecord) -> Result<bool, Refusal> {
        let now = self.now();
        let known = profile.receipts_mut().get(record.digest, record.at);
        let mut receipt = known.clone().unwrap_or_else(|| record.receipt(now));
        let at = receipt.effects.as_ref().map_or(record.counts_at(now), |effects| effects.at);
        if let Some((effects, line)) = receipt.effects.as_mut().zip(known.as_ref().and_then(|_| record.key(at))) {
            effects.key = effects.key.map(|key| key.with_flags_of(line));
        }

        let mut is_new = false;
        if let Some(order) = record.order.as_deref() {
            // A receipt outlasts its order, so that an old file counts nothing again.
            let is_report = !order.is_refund() && record.waits_until.is_none();
            let has_record = |stored: OrderFacts| !is_report || stored.reports().any(Fact::is_line);
            if known.is_some() && !profile.order(order.hash).is_some_and(has_record) {
                return Ok(false);
            }
            profile.interactions.get_or_insert_default().check_expiry(record, order, at)?;

            let recorded = self.import_order(id, profile, (record, order), at)?;
            is_new = recorded.is_new;
            self.log_outcomes(id, recorded.records, Responded::default());
            if let Some(claim) = record.claim.filter(|_| order.id.is_empty()) {
                self.confirm_mentions(id, profile, claim.shown.offer, at, false);
            }
            receipt.effects.iter_mut().for_each(|effects| effects.note_caps(record, now));
        } else if !record.is_withdrawn_guess(&receipt) {
            if known.is_none() {
                is_new = self.add_entry(id, profile, record, at)?;
            }
            is_new |= profile.interactions.get_or_insert_default().fill_metrics(record, &mut receipt, at, now);
        }

        if known.map_or(is_new, |known| known != receipt) {
            profile.receipts_mut().take(record.digest, record.at);
            profile.receipts_mut().insert(record.digest, &receipt);
        }
        Ok(is_new)
    }

    /// Adds a record to the history and to the caps. Returns false if it can count only in metrics.
    fn add_entry(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        record: &PastRecord,
        at: Timestamp,
    ) -> Result<bool, Refusal> {
        let now = self.now();
        let history = profile.interactions.get_or_insert_default();
        for &(cap, window) in record.caps.iter().filter(|(_, window)| window.contains(at, now)) {
            if !history.can_count(cap, window) {
                return Err(Refusal::ProfileFull);
            }
            history.count_use(cap, window, at);
            if let PastEntry::Total(Total::CapUses(count)) = record.entry {
                history.change_uses(cap, at, i64::from(count) - 1);
            }
        }

        match record.entry {
            PastEntry::None | PastEntry::Event(_) | PastEntry::Total(Total::Metric(_)) => return Ok(false),
            PastEntry::Total(Total::CapUses(_)) => {}
            PastEntry::Total(Total::Impressions(counted, count)) => {
                if !history.fold(&[counted], count, at) {
                    return Err(Refusal::ProfileFull);
                }
            }
            PastEntry::Impression(exposure, value) => {
                if let Some(until) = record.implied_until {
                    history.receipts.add_guess(Guess { offer: exposure.offer, at, until, digest: record.digest });
                }
                history.note_impression_value(exposure.moved_to(at), value);
                profile.expose(exposure.moved_to(at).imported());
                profile.replace_implied(exposure.offer, now);
                self.confirm_mentions(id, profile, exposure.offer, at, false);
            }
            PastEntry::Outcome(mut outcome, is_positive) => {
                outcome.at = at;
                history.insert_outcome(outcome);
                if is_positive {
                    history.note_positive(outcome.offer, at);
                }
                self.confirm_mentions(id, profile, outcome.offer, at, false);
            }
        }
        Ok(true)
    }

    /// Removes the line with this `digest` and time. Returns false if the profile does not have it, or if it has counted nothing.
    fn remove_line(
        &mut self,
        profile: &mut Profile,
        (digest, at): (u64, Timestamp),
        stale: &mut Stale,
    ) -> Result<bool, Refusal> {
        let mut has_counted = false;
        while let Some(receipt) = profile.receipts_mut().take(digest, at) {
            if !self.undo(profile, digest, &receipt, stale) {
                return Err(Refusal::ImportExpired);
            }
            stale.has_changed_receipt = true;
            has_counted |= receipt.effects.as_ref().is_some_and(Effects::counts);
        }
        Ok(has_counted)
    }

    /// Removes the records of earlier exports that a later one lacks, or has summarized.
    fn remove_replaced(&mut self, profile: &mut Profile, stale: &mut Stale) {
        let history = profile.interactions.get_or_insert_default();
        let readings = history.receipts.readings().clone();
        let orders = history.orders.clone();

        let has_aged =
            |effects: &Effects| effects.export.is_some_and(|own| readings.summarize(own, effects.start(&orders)));
        let is_replaced = |effects: &Effects| {
            // A reading with summaries was refused for such an order, so nothing else counts it.
            let must_stay =
                || has_aged(effects) && effects.order(&orders).is_some_and(|order| order.has_live_additions());
            effects.export.is_some_and(|own| readings.replace(own, effects.start(&orders))) && !must_stay()
        };

        let mut replaced = Vec::new();
        profile.receipts_mut().retain(|digest, receipt| {
            let goes = receipt.effects.as_ref().is_some_and(is_replaced);
            replaced.extend(goes.then(|| (digest, receipt.clone())));

            // The later summaries have brought their own ids.
            let has_stale_id = receipt.summary_of_id().is_some_and(|own| readings.replace(own, own.at));
            !goes && !has_stale_id
        });

        // The searches for the stored records begin with the oldest.
        replaced.sort_dyn_by_key(|(_, receipt)| receipt.effects.as_ref().map(|effects| effects.at));
        for (digest, receipt) in &replaced {
            if let Some(effects @ Effects { stored: Stored::Order(hash), .. }) = &receipt.effects
                && has_aged(effects)
            {
                self.remove_repeats(profile.interactions.get_or_insert_default(), *hash);
            }
            if !self.undo(profile, *digest, receipt, stale) {
                profile.receipts_mut().insert(*digest, receipt);
            }
        }
    }

    /// Adds the receipts of a merged profile, whose counts `profile` already includes. A record that both have counts once.
    pub(super) fn merge_receipts(&mut self, profile: &mut Profile, incoming: &Receipts) {
        let mut stale = Stale::default();
        for (digest, receipt) in incoming.sorted() {
            // Equal lines of two customers are different records, unless they have an identity.
            let mut known = profile.receipts_mut().get(digest, receipt.at());
            // An outranked line must not take the place of one that counts. The merge ranks all copies again.
            if let Some(outranked) = known.take_if(|known| known.is_outranked() && receipt.content.is_some()) {
                profile.receipts_mut().take_indexed(digest);
                self.undo(profile, digest, &outranked, &mut stale);
            }

            let is_known = known.is_some();
            let is_repeat = is_known && receipt.content.is_some();
            let scope = receipt.effects.as_ref().and_then(|effects| effects.scope);
            let is_order = receipt.effects.as_ref().is_some_and(|effects| matches!(effects.stored, Stored::Order(_)));
            if let Some(scope) = scope.filter(|_| is_known) {
                profile.receipts_mut().insert_twin(digest, scope, &receipt);
            } else if !is_repeat {
                profile.receipts_mut().insert(digest, &receipt);
            } else if !is_order {
                self.undo(profile, digest, &receipt, &mut stale);
            }
        }

        profile.receipts_mut().take_notes_of(incoming);
        self.has_stale_extremes |= incoming.start().is_some();
    }

    /// Takes back what these impressions have counted.
    pub(super) fn withdraw_guesses(&mut self, profile: &mut Profile, guesses: impl IntoIterator<Item = Guess>) {
        for Guess { digest, at, .. } in guesses {
            let Some(receipt) = profile.receipts_mut().take(digest, at) else { continue };
            let receipt = self.withdraw_line(profile, digest, receipt, |_| false);
            profile.receipts_mut().insert(digest, &receipt);
        }
    }

    /// Takes back what a line has counted, apart from the metrics for which `stays` returns true. Returns its new
    /// receipt, which must be stored so that a repeated import adds nothing.
    fn withdraw_line(
        &mut self,
        profile: &mut Profile,
        digest: u64,
        mut receipt: Receipt,
        stays: impl Fn(&Feed) -> bool,
    ) -> Receipt {
        let feeds = profile.interactions.get_or_insert_default().feeds_of_line(digest, &receipt);
        let is_undone = self.undo(profile, digest, &receipt, &mut Stale::default());

        let history = profile.interactions.get_or_insert_default();
        if let Some(effects) = receipt.effects.as_mut().filter(|_| is_undone) {
            let is_kept = |feed: &Feed| stays(feed) && feed.window.contains(effects.at, self.now());
            let (kept, withdrawn): (Vec<Feed>, Vec<Feed>) = feeds.into_iter().partition(is_kept);
            kept.iter().for_each(|feed| history.metrics.feed_unsettled(feed, effects.at));
            receipt.settled.extend(withdrawn.iter().map(Feed::version));

            effects.stored = Stored::Nowhere;
            effects.caps.clear();
            effects.feeds = kept;
        }
        receipt
    }

    /// Takes back what a record has added. Returns false, and changes nothing, if that is no longer known.
    fn undo(&mut self, profile: &mut Profile, digest: u64, receipt: &Receipt, stale: &mut Stale) -> bool {
        let Some(Effects { at, stored, ref caps, ref feeds, .. }) = receipt.effects else { return false };
        let now = self.now();
        let history = profile.interactions.get_or_insert_default();
        match stored {
            Stored::Order(hash) => return self.undo_fact(history, (hash, digest), caps, stale),
            Stored::Nowhere => {}
            Stored::Total(Total::Impressions(counted, count)) => history.unfold(&[counted], count),
            Stored::Total(Total::CapUses(count)) => {
                caps.iter().for_each(|cap| history.change_uses(*cap, at, 1 - i64::from(count)));
            }
            Stored::Total(Total::Metric(tally)) => {
                for feed in feeds.iter().step_by(2).filter(|feed| feed.window.contains(at, now)) {
                    self.has_stale_extremes |= history.metrics.subtract(feed, tally, at);
                }
                return true;
            }
            Stored::Event(fingerprint) => history.events.remove(at, |event| event.fingerprint() == fingerprint),
            Stored::Outcome(outcome) => {
                history.retract_outcome(&OutcomeRecord { at, ..outcome });
                stale.outcomes.push((outcome.offer, at));
                stale.has_lost_contact = true;
            }
            Stored::Impression(seen, value) => {
                history.receipts.remove_guess(digest);
                history.retract_impression_value(seen.moved_to(at), value);
                profile.retract_imported(seen.moved_to(at));
                profile.restore_implied(seen.offer, now);
                stale.has_lost_contact = true;
            }
        }

        let history = profile.interactions.get_or_insert_default();
        caps.iter().for_each(|cap| history.uncount_use(*cap, at));
        for feed in feeds.iter().filter(|feed| feed.window.contains(at, now)) {
            self.has_stale_extremes |= history.metrics.retract(feed, at);
        }
        true
    }
}

impl PastRecord {
    /// Returns true if the record is an implied impression that a view or a merge has replaced.
    fn is_withdrawn_guess(&self, receipt: &Receipt) -> bool {
        let is_stored_nowhere = receipt.effects.as_ref().is_some_and(|effects| effects.stored == Stored::Nowhere);
        matches!(self.entry, PastEntry::Impression(..)) && is_stored_nowhere
    }

    /// Returns the receipt of a new record, before any metric has counted it.
    fn receipt(&self, now: Timestamp) -> Receipt {
        let stored = match self.entry {
            PastEntry::None => self.order.as_ref().map_or(Stored::Nowhere, |order| Stored::Order(order.hash)),
            PastEntry::Event(_) => Stored::Nowhere,
            PastEntry::Total(total) => Stored::Total(total),
            PastEntry::Impression(seen, value) => Stored::Impression(seen.moved_to(Timestamp(0)), value),
            PastEntry::Outcome(outcome, _) => Stored::Outcome(OutcomeRecord { at: Timestamp(0), ..outcome }),
        };

        let at = self.counts_at(now);
        let scope = (self.content.is_none() && self.export.is_none()).then_some(self.scope);
        let mut effects = Effects {
            imported_at: now,
            at,
            export: self.export,
            scope,
            key: self.key(at),
            stored,
            caps: Vec::new(),
            feeds: Vec::new(),
        };
        effects.note_caps(self, now);
        Receipt { content: self.content, settled: Vec::new(), effects: Some(effects), old_line: None }
    }
}

impl Receipts {
    /// Returns true for a known line of an export whose receipt was dropped for lack of room.
    ///
    /// # Errors
    /// The line may repeat or change such a record, and only its receipt could tell.
    fn is_forgotten_repeat(&self, record: &PastRecord, now: Timestamp) -> Result<bool, Refusal> {
        let Some(export) = record.export else { return Ok(false) };
        let readings = self.readings();
        let position = record.position.as_ref();
        let at = record.counts_at(now);
        let has_effects = || self.get(record.digest, record.at).is_some_and(|receipt| receipt.effects.is_some());
        if !readings.may_have_forgotten(export, position, at) || has_effects() {
            return Ok(false);
        }

        let is_known =
            position.is_some_and(|position| readings.have_line(export, position)) || readings.replace(export, at);
        if is_known && !record.is_deleted { Ok(true) } else { Err(Refusal::ExportForgotten) }
    }

    /// Passes the line's receipt on to its `export`. Returns false if a later export has replaced the line.
    fn admit(&mut self, record: &PastRecord, export: Export, now: Timestamp) -> bool {
        let known = self.get(record.digest, record.at).and_then(|receipt| receipt.effects?.export);
        if known.is_some_and(|known| export.precedes(known)) || self.readings().replace(export, record.counts_at(now)) {
            return false;
        }

        self.renew(record.digest, export, now);
        true
    }
}

impl Effects {
    /// Adds the caps whose window holds the record.
    fn note_caps(&mut self, record: &PastRecord, now: Timestamp) {
        for (cap, window) in &record.caps {
            if window.contains(self.at, now) && !self.caps.contains(cap) {
                self.caps.push(*cap);
            }
        }
    }
}

impl Profile {
    pub(super) fn guesses(&self) -> &[Guess] {
        self.interactions.as_ref().map_or(&[], |history| history.receipts.guesses())
    }

    /// Returns the guesses of two profiles that their merge replaces. Of two guesses about one offer, this profile's stays.
    pub(super) fn guesses_replaced_in_merge(&self, other: &Profile, now: Timestamp) -> Vec<Guess> {
        let is_reported = |profile: &Profile, guess: &Guess| {
            let mut views = profile.offer_facts().outcomes_of(guess.offer).filter(|known| known.outcome == IMPRESSION);
            profile.has_imported_impression(guess.offer, now)
                || views.any(|view| view.proposition().is_none() || view.shown.at() < guess.at)
        };
        let is_guessed_here = |guess: &Guess| self.guesses().iter().any(|own| own.offer == guess.offer);

        let own = self.guesses().iter().filter(|guess| is_reported(other, guess));
        let incoming = other.guesses().iter().filter(|guess| is_reported(self, guess) || is_guessed_here(guess));
        own.chain(incoming).filter(|guess| now < guess.until).copied().collect()
    }

    /// Returns the impressions that outcomes without a proposition have implied, here or at an exporter. Each has its
    /// offer and time, and the end of its outcome's window.
    pub fn implied_impressions(&self) -> BTreeMap<(OfferKey, Timestamp), Timestamp> {
        let unlinked = self.offer_facts().outcomes().iter().filter(|known| known.proposition().is_none());
        let live = unlinked.filter(|known| known.outcome != IMPRESSION).filter_map(|known| {
            let booked = known.booked().filter(|booked| booked.is_in_profile)?;
            Some(((known.shown.offer, booked.at), known.until))
        });
        live.chain(self.guesses().iter().map(|guess| ((guess.offer, guess.at), guess.until))).collect()
    }

    /// Drops the receipts of all exports, which took no room at the exporter. O(1) for a profile that has not moved.
    pub(super) fn forget_exports(&mut self) {
        let Some(history) = &mut self.interactions else { return };
        let exports = Vec::from_iter(history.receipts.readings().exports());
        if !exports.is_empty() {
            exports.into_iter().for_each(|export| history.forget_receipts(export));
            self.tidy();
        }
    }

    fn receipts_mut(&mut self) -> &mut Receipts {
        &mut self.interactions.get_or_insert_default().receipts
    }
}

impl InteractionHistory {
    /// Counts a record in the metrics that lack it, and stores what they read of an event. Returns false if none lacks it.
    fn fill_metrics(&mut self, record: &PastRecord, receipt: &mut Receipt, at: Timestamp, now: Timestamp) -> bool {
        let feeds =
            Vec::from_iter(record.feeds.iter().filter(|feed| feed.window.contains(at, now) && !receipt.has_fed(feed)));
        let Some(first) = feeds.first() else { return false };

        if let PastEntry::Total(Total::Metric(tally)) = record.entry {
            self.metrics.add(first, tally, at);
        } else {
            feeds.iter().for_each(|feed| self.metrics.feed_unsettled(feed, at));
        }

        let Some(effects) = &mut receipt.effects else {
            feeds.iter().for_each(|feed| self.metrics.settle(feed));
            receipt.settled.extend(feeds.iter().map(|feed| feed.version()));
            return true;
        };
        effects.feeds.extend(feeds.into_iter().cloned());

        if let PastEntry::Event(body) = &record.entry
            && let Some(event) = EventFact::new(Source::Import, at, body, &record.feeds, now)
        {
            if let Stored::Event(earlier) = effects.stored {
                self.events.remove(at, |known| known.fingerprint() == earlier);
            }
            self.events.push(&event);
            effects.stored = Stored::Event(event.fingerprint());
        }
        true
    }

    /// Finds the last positive outcome of each offer again, if it may have been one of the `removed`.
    fn restore_answers(&mut self, removed: &[(OfferKey, Timestamp)], positive: &[OutcomeKey]) {
        let lost: Vec<_> = self.answered.extract_if(.., |answer| removed.contains(answer)).collect();
        for (offer, _) in lost {
            let mut counted =
                self.outcomes.iter().filter(|known| known.offer == offer && !known.repeat && !known.withheld);
            if let Some(&OutcomeRecord { at, .. }) = counted.rfind(|known| positive.contains(&known.outcome)) {
                self.note_positive(offer, at);
            }
        }
    }

    /// Drops the receipts of one reading, or reduces them to their ids. Their counts stay. O(receipts).
    fn forget_receipts(&mut self, export: Export) {
        let is_meant = |effects: &mut Effects| effects.export.is_some_and(|own| own.is_same_reading(export));
        if !self.receipts.indexed().filter_map(|(_, receipt)| receipt.effects).any(|mut effects| is_meant(&mut effects))
        {
            return;
        }

        let mut latest = None;
        self.keep_keys_of(export);
        self.receipts.retain(|_, receipt| {
            let is_outranked = receipt.is_outranked();
            let Some(effects) = receipt.effects.take_if(is_meant) else { return true };
            effects.feeds.iter().for_each(|feed| self.metrics.settle(feed));
            latest = latest.max(Some(effects.at));

            // The key of a call is enough to recognize an exported call that counts, and an order recognizes its refunds.
            let is_needed = |old: &OldLine| (!old.identity.is_of_call || is_outranked) && !old.role.is_refund();
            receipt.old_line = effects.old_line().filter(is_needed);
            receipt.settled.extend(effects.feeds.iter().map(Feed::version));
            receipt.old_line.is_some()
        });

        self.receipts.readings_mut().forget(export, latest);
    }

    /// Reduces the receipts that are at least `age_ms` old to their hashes. Their counts stay. O(1) if there are none.
    pub(crate) fn trim_receipts(&mut self, now: Timestamp, age_ms: i64) {
        let is_old = |imported_at| now.since_ms(imported_at) >= age_ms;
        if self.receipts.start().is_some_and(is_old) {
            self.expire_receipts(now, |effects| is_old(effects.imported_at));
        }
    }

    /// Reduces the receipts for which `is_old` returns true to their hashes. O(receipts).
    pub(crate) fn expire_receipts(&mut self, now: Timestamp, is_old: impl Fn(&Effects) -> bool) {
        let mut expired = Vec::new();
        let mut own_orders = BTreeSet::new();
        self.receipts.retain(|_, receipt| {
            if let Some(effects) = receipt.effects.take_if(|effects| is_old(effects)) {
                own_orders.extend(effects.own_order());
                receipt.old_line = effects.old_line();
                if let Some(period) = effects.keyed_period() {
                    self.expired_keys.get_or_insert_default().add(period);
                }

                let Effects { at, feeds, export, .. } = effects;
                expired.extend(export);
                for feed in feeds.iter().filter(|feed| feed.window.contains(at, now)) {
                    self.metrics.settle(feed);
                    receipt.settled.push(feed.version());
                }
            }
            true
        });

        for export in expired {
            self.receipts.readings_mut().expire(export);
        }

        // An export must not print a record without its key.
        let orders = self.orders.take(&own_orders);
        self.settle_orders(&orders, now);
    }
}
