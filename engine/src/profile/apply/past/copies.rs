//! Counts a record once if it arrives as a live call, as a line and in exports (docs/adr/0084).
//!
//! The copy with the highest rank counts. Any other line keeps its receipt, and counts only in the metrics that lack the record.
//! An *old* line has lost the details that would withdraw it, through age or for lack of room. Its later copies are refused.

use crate::catalog::outcomes::IMPRESSION;
use crate::collections::SortDyn;
use crate::model::settings::currency::Amount;
use crate::profile::apply::Refusal;
use crate::profile::apply::draft::Draft;
use crate::profile::apply::merging::Unmergeable;
use crate::profile::apply::past::Stale;
use crate::profile::command::past::{PastEntry, PastRecord};
use crate::profile::command::trust::Trust;
use crate::profile::ledger::expired_keys::{KeyedPeriod, Route};
use crate::profile::ledger::facts::{Claim, Fact, Message, Order};
use crate::profile::ledger::readings::Export;
use crate::profile::ledger::receipts::{Effects, OldLine, Receipt, Stored};
use crate::profile::ledger::record_keys::{
    Identity, KeyedCall, KeyedLine, Mark, MetricVersion, OrderRole, RecordKey, SAME_CALL_MS,
};
use crate::profile::state::metrics::Feed;
use crate::profile::state::{InteractionHistory, OutcomeRecord, Profile};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::time::Timestamp;

/// The sender of one copy of a record.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Sender {
    File,
    Export(Export),
    Call,
}

/// One of the calls and lines with the same key.
#[derive(Clone, Debug)]
struct RecordCopy {
    sender: Sender,
    at: Timestamp,
    /// The digest of a line; `None` for a call.
    digest: Option<u64>,
    identity: Identity,
    role: OrderRole,
    /// The value of a line.
    amount: Option<Amount>,
    is_outranked: bool,
    /// See [`KeyedLine::is_distinct`].
    is_distinct: bool,
    /// The metrics that count this copy.
    metrics: Vec<MetricVersion>,
}

/// The live calls of a profile, sorted by their keys.
#[derive(Default)]
pub(super) struct CallsByKey(Vec<KeyedCall>);

impl RecordCopy {
    fn of_call(call: &KeyedCall) -> Self {
        RecordCopy {
            sender: Sender::Call,
            at: call.at,
            digest: None,
            identity: call.identity(),
            role: call.role,
            amount: None,
            is_outranked: false,
            is_distinct: false,
            metrics: call.metrics.clone(),
        }
    }

    fn of_line((digest, export): (u64, Option<Export>), at: Timestamp, line: KeyedLine, feeds: &[Feed]) -> Self {
        RecordCopy {
            sender: export.map_or(Sender::File, Sender::Export),
            at,
            digest: Some(digest),
            identity: line.identity,
            role: line.role,
            amount: line.amount,
            is_outranked: line.is_outranked,
            is_distinct: line.is_distinct,
            metrics: feeds.iter().map(Feed::version).collect(),
        }
    }

    fn of_old_line((digest, line): (u64, OldLine)) -> Self {
        RecordCopy {
            sender: line.export.map_or(Sender::File, Sender::Export),
            at: line.call_at.unwrap_or(Timestamp(0)),
            digest: Some(digest),
            identity: line.identity,
            role: line.role,
            amount: None,
            is_outranked: false,
            is_distinct: line.is_distinct,
            metrics: Vec::new(),
        }
    }

    /// Returns true if two copies with the same key stand for one record, and nothing but that key shows it.
    fn is_same_record(&self, other: &RecordCopy) -> bool {
        let are_calls = self.identity.is_of_call && other.identity.is_of_call;
        let are_apart = match (self.sender, other.sender) {
            // An exporter has already told its calls apart, and so the records of each of its profiles.
            (Sender::Export(one), Sender::Export(two)) => {
                one.source == two.source || one.exporter == two.exporter && are_calls
            }
            (Sender::Call, Sender::Call) => true,
            // The lines of files are told apart by their digests, unless only one of them names its order.
            (Sender::File, Sender::File) => {
                self.identity.is_of_call == other.identity.is_of_call && self.role.has_order() == other.role.has_order()
            }
            _ => false,
        };

        let is_reused = are_calls && self.at.since_ms(other.at).abs() > SAME_CALL_MS;
        // An id may be unique only within its order. Only a line can name another order than the call of its record.
        let are_alike = self.identity.is_of_call == other.identity.is_of_call;
        let are_of_orders = are_alike && self.role.has_other_order(other.role);

        let (lower, higher) = if self.rank() < other.rank() { (self, other) } else { (other, self) };
        let are_distinct = (self.is_distinct || other.is_distinct) && lower.check_gives_way(higher).is_err();
        !(are_apart || is_reused || are_of_orders || are_distinct) && self.role.needs_key_to_match(other.role)
    }

    /// Returns the tenant whose export has brought this copy.
    fn exporter(&self) -> Option<u16> {
        match self.sender {
            Sender::Export(export) => Some(export.exporter),
            Sender::File | Sender::Call => None,
        }
    }

    /// Returns true if this live call stands for the same record as an exported `line` with its key, whose receipt was dropped.
    fn repeats_forgotten(&self, line: &KeyedCall) -> bool {
        RecordCopy { sender: Sender::File, ..RecordCopy::of_call(line) }.is_same_record(self)
    }

    /// Returns a value by which the copy that must count is the greatest. A later export outranks an earlier one.
    fn rank(&self) -> impl Ord + use<> {
        let export = match self.sender {
            Sender::Export(export) => Some((export.exporter, export.at, export.source)),
            Sender::File | Sender::Call => None,
        };
        (matches!(self.sender, Sender::Call), export.is_some(), self.role.has_order(), export, self.identity.is_of_call)
    }

    /// Returns true if an exporter has imported the same record as `line`, whose file can therefore correct or remove this copy.
    fn is_exported_line_of(&self, line: &RecordCopy) -> bool {
        let is_exported_line =
            matches!(self.sender, Sender::Export(_)) && !self.identity.is_of_call && !self.role.has_order();
        is_exported_line && line.sender == Sender::File && self.is_same_record(line)
    }

    /// Checks that nothing is lost if `winner` counts in place of this line.
    ///
    /// # Errors
    /// A page may have guessed the id, the winner may never count, or the refunds of this line's order would lower nothing.
    fn check_gives_way(&self, winner: &RecordCopy) -> Result<(), Refusal> {
        let may_be_guessed = winner.identity.is_of_call && winner.identity.is_of_page && !self.identity.is_of_page;
        match (self.role, winner.role) {
            (OrderRole::None, OrderRole::Report { has_waited: true, .. }) => Err(Refusal::WaitingCopy),
            (OrderRole::Report { .. }, _) | (OrderRole::Refund { .. }, OrderRole::None) => Err(Refusal::OrderOfOneCopy),
            (own, other) if own.has_other_order(other) => Err(Refusal::OrderOfOneCopy),
            _ if may_be_guessed => Err(Refusal::CopyOfPage),
            _ => Ok(()),
        }
    }

    fn outranks(&self, other: &RecordCopy) -> bool {
        !self.is_outranked && self.rank() > other.rank() && self.is_same_record(other)
    }
}

impl CallsByKey {
    /// O(calls · log).
    pub(super) fn of(history: &InteractionHistory) -> Self {
        let mut calls = Vec::from_iter(history.call_keys.0.iter());
        calls.sort_dyn_by_key(|call| call.key);
        CallsByKey(calls)
    }

    fn with_key(&self, key: RecordKey) -> impl Iterator<Item = &KeyedCall> {
        let rest = self.0.iter().skip(self.0.partition_point(|call| call.key < key));
        rest.take_while(move |call| call.key == key)
    }
}

impl<L: StateReader> Draft<'_, L> {
    /// Counts a line unless another copy of its record outranks it. Returns true if a count has changed.
    ///
    /// # Errors
    /// The line may repeat a record whose key has aged, or a line would lose something by giving way to another copy.
    pub(super) fn count_copy(
        &mut self,
        id: &ProfileId,
        profile: &mut Profile,
        (record, is_correction): (&PastRecord, bool),
        calls: &CallsByKey,
        stale: &mut Stale,
    ) -> Result<bool, Refusal> {
        let at = record.counts_at(self.now());
        let Some(line) = record.key(at) else { return self.count_record(id, profile, record) };
        let key = line.identity.key;
        let own = RecordCopy::of_line((record.digest, record.export), at, line, &record.feeds);

        let history = profile.interactions.get_or_insert_default();
        let known = history.receipts.get(record.digest, record.at);
        let mut others = history.copies_of(key, calls);
        others.retain(|other| other.digest != own.digest && other.is_same_record(&own));
        let has_old_copy = history.has_old_copy_of(&own);

        // An old receipt no longer says whether its line was outranked.
        let is_old = known.as_ref().is_some_and(|known| known.effects.is_none());
        let is_counted = !is_old && known.as_ref().is_some_and(|known| !known.is_outranked());
        let is_corrected = |other: &RecordCopy| {
            other.is_exported_line_of(&own)
                && !is_old
                && (is_correction || (other.at, other.amount) != (at, own.amount))
        };
        if !is_counted && others.iter().any(|other| other.outranks(&own) && !is_corrected(other)) {
            others.iter().filter(|other| other.outranks(&own)).try_for_each(|winner| own.check_gives_way(winner))?;
            stale.has_changed_receipt |= known.is_none();

            let counted = history.metrics_of_copies(&own, &others);
            return Ok(history.count_outranked(record, known, &counted, self.now()));
        }

        let period = KeyedPeriod::of_line(record.export, line, at);
        let may_have_aged =
            (has_old_copy || history.may_repeat(history.expired_periods(), period)) && !record.is_distinct;
        match &known {
            Some(_) if is_old => return self.count_record(id, profile, record),
            Some(known) if known.is_outranked() && may_have_aged => return Ok(false),
            // The copy that has outranked the line is gone.
            Some(known) if known.is_outranked() => _ = self.remove_line(profile, (record.digest, record.at), stale)?,
            None | Some(_) => {}
        }

        stale.has_changed_receipt |= known.iter().filter_map(Receipt::key).any(|key| key.with_flags_of(line) != key);
        self.withdraw_copies(profile, key, &own)?;
        let is_new = self.count_record(id, profile, record)?;
        if is_new && known.is_none() && may_have_aged { Err(Refusal::KeyExpired) } else { Ok(is_new) }
    }

    /// Withdraws the lines of a `call` that is about to count. Returns true if it has any. O(log receipts) if it has none.
    ///
    /// # Errors
    /// One of the lines can no longer be withdrawn, or would lose something by giving way to the call.
    pub(in crate::profile::apply) fn withdraw_lines_of(
        &mut self,
        profile: &mut Profile,
        call: Option<&KeyedCall>,
    ) -> Result<bool, Refusal> {
        match call.filter(|_| !profile.receipts_mut().is_empty()) {
            Some(call) if profile.has_old_line_of(call) => Err(Refusal::RepeatsOldLine),
            Some(call) => self.withdraw_copies(profile, call.key, &RecordCopy::of_call(call)),
            None => Ok(false),
        }
    }

    /// Withdraws the lines that stand for the same record as `winner`. Returns true if there are any.
    fn withdraw_copies(&mut self, profile: &mut Profile, key: RecordKey, winner: &RecordCopy) -> Result<bool, Refusal> {
        let mut lines = profile.interactions.get_or_insert_default().copies_of(key, &CallsByKey::default());
        lines.retain(|line| line.digest != winner.digest && line.is_same_record(winner));

        let mut counted = winner.metrics.clone();
        for line in &lines {
            line.check_gives_way(winner)?;
            self.withdraw_copy(profile, line, &counted);
            counted.extend(&line.metrics);
        }
        Ok(!lines.is_empty())
    }

    /// Withdraws the lines of a merged profile that another copy outranks. O(1) if no line has a key.
    ///
    /// # Errors
    /// One of those lines would lose something by giving way.
    pub(in crate::profile::apply) fn rank_copies(&mut self, profile: &mut Profile) -> Result<(), Unmergeable> {
        let history = profile.interactions.get_or_insert_default();
        let keys = history.receipts.keys();
        let calls = if keys.is_empty() { CallsByKey::default() } else { CallsByKey::of(history) };

        for key in keys {
            let mut copies = profile.interactions.get_or_insert_default().copies_of(key, &calls);
            copies.sort_dyn_by_key(|copy| std::cmp::Reverse(copy.rank()));

            for index in 1..copies.len() {
                let (higher, [line, ..]) = copies.split_at_mut(index) else { continue };
                if let Some(winner) = higher.iter().find(|other| other.outranks(line)) {
                    line.check_gives_way(winner).map_err(|_| Unmergeable::CopiesDiffer)?;
                    let same = higher.iter().filter(|other| other.is_same_record(line));
                    let counted = Vec::from_iter(same.flat_map(|other| other.metrics.iter().copied()));
                    self.withdraw_copy(profile, line, &counted);
                    line.is_outranked = true;
                }
            }
        }
        Ok(())
    }

    /// Withdraws a line from everything but the metrics that have not `counted` its record. A refund leaves all metrics.
    fn withdraw_copy(&mut self, profile: &mut Profile, line: &RecordCopy, counted: &[MetricVersion]) {
        let Some(digest) = line.digest else { return };
        let stays = |feed: &Feed| !line.role.has_order() && !counted.contains(&feed.version());

        let receipts = Vec::from_iter(std::iter::from_fn(|| profile.receipts_mut().take_indexed(digest)));
        for receipt in receipts {
            let mut receipt = self.withdraw_line(profile, digest, receipt, stays);
            receipt.effects.iter_mut().filter(|effects| effects.stored == Stored::Nowhere).for_each(Effects::outrank);
            profile.receipts_mut().insert(digest, &receipt);
        }
    }
}

impl Effects {
    fn outrank(&mut self) {
        self.stored = Stored::Nowhere;
        self.caps.clear();
        self.key.iter_mut().for_each(|line| line.is_outranked = true);
    }
}

impl PastRecord {
    /// Returns the key for the receipt of the record, which counts at the time `at`.
    pub(super) fn key(&self, at: Timestamp) -> Option<KeyedLine> {
        let identity = self.identity?;
        let (mark, amount) = match (&self.entry, self.order.as_deref()) {
            (_, Some(order)) => {
                (Mark::of_fact(order.hash, self.claim, order.message.refund.as_ref()), order.message.amount)
            }
            (PastEntry::Impression(seen, _), _) => (Mark::of_outcome(at, IMPRESSION, seen.offer, None), None),
            (&PastEntry::Outcome(OutcomeRecord { outcome, offer, value, .. }, _), _) => {
                (Mark::of_outcome(at, outcome, offer, value.map(|amount| amount.value)), value)
            }
            (PastEntry::Event(body), _) => (Mark::of_event(at, body), body.amount),
            (PastEntry::None | PastEntry::Total(_), None) => return None,
        };

        let role = OrderRole::of(identity.is_of_call.then_some(identity.key), self.order.as_deref());
        let role = if self.waits_until.is_some() { role.waiting() } else { role };
        Some(KeyedLine { identity, mark, role, amount, is_distinct: self.is_distinct, is_outranked: false })
    }

    /// Returns the period of the records with an id that an exported summary counts; `None` for any other line.
    pub(super) fn period_of_summary(&self) -> Option<KeyedPeriod> {
        let period = self.summarized_period.filter(|_| !self.is_deleted)?;
        Some(KeyedPeriod { route: Route::of_export(self.export), has_order: false, period })
    }
}

impl InteractionHistory {
    /// Returns the `calls` and the lines with this key.
    fn copies_of(&self, key: RecordKey, calls: &CallsByKey) -> Vec<RecordCopy> {
        let lines = self.receipts.with_key(key).filter_map(|(digest, receipt)| {
            let feeds = self.feeds_of_line(digest, &receipt);
            let effects = receipt.effects?;
            Some(RecordCopy::of_line((digest, effects.export), effects.at, effects.key?, &feeds))
        });
        calls.with_key(key).map(RecordCopy::of_call).chain(lines).collect()
    }

    /// Returns the lines with this key that can no longer be withdrawn. O(log receipts).
    fn old_copies(&self, key: RecordKey) -> impl Iterator<Item = RecordCopy> {
        self.receipts.old_lines(key).map(RecordCopy::of_old_line)
    }

    /// Returns true if another line that can no longer be withdrawn stands for the same record as `copy`.
    fn has_old_copy_of(&self, copy: &RecordCopy) -> bool {
        self.old_copies(copy.identity.key).any(|line| line.digest != copy.digest && line.is_same_record(copy))
    }

    /// Returns the keys of the exported lines whose receipts were dropped for lack of room. O(1) if there are none.
    fn forgotten_lines(&self) -> impl Iterator<Item = KeyedCall> {
        let keys = self.receipts.readings().have_forgotten().then(|| self.call_keys.0.iter());
        keys.into_iter().flatten().filter(|call| call.is_exported)
    }

    /// Returns true if `other` has a copy of a line that this profile can no longer withdraw. O(keys · log).
    /// `has_merged` says whether an exporter has merged the two profiles. Its later export then replaces the earlier ones.
    pub(in crate::profile::apply) fn has_old_copy_in(
        &self,
        other: &InteractionHistory,
        has_merged: impl Fn(u16) -> bool,
    ) -> bool {
        if self.receipts.is_empty() {
            return false;
        }

        let own_calls = CallsByKey::of(self);
        let calls = CallsByKey::of(other);
        let has_copy = |key| {
            // A line that can still be withdrawn gives way to the key of a forgotten one.
            let has_forgotten = own_calls.with_key(key).any(|call| call.is_exported);
            let mut copies = other.copies_of(key, &calls);
            copies.retain(|copy| copy.sender == Sender::Call || !has_forgotten);

            copies.extend(other.old_copies(key));
            self.old_copies(key).any(|old| {
                let is_replaced =
                    |copy: &RecordCopy| old.exporter() == copy.exporter() && old.exporter().is_some_and(&has_merged);
                copies.iter().any(|copy| old.is_same_record(copy) && !is_replaced(copy))
            })
        };
        let has_live_call = |line: KeyedCall| {
            let mut live = calls.with_key(line.key).filter(|call| !call.is_exported);
            live.any(|call| RecordCopy::of_call(call).repeats_forgotten(&line))
        };
        self.receipts.keys().into_iter().any(has_copy) || self.forgotten_lines().any(has_live_call)
    }

    /// Returns the digests of the exported lines that stand for the same imported record as the line of a file.
    pub(super) fn exported_lines_of(&self, record: &PastRecord, now: Timestamp) -> Vec<u64> {
        let at = record.counts_at(now);
        let mut digests = Vec::from_iter(self.exported_reports_of(record).into_iter().map(|fact| fact.message.variant));

        if let Some(line) = record.key(at) {
            let own = RecordCopy::of_line((record.digest, record.export), at, line, &[]);
            let copies = self.copies_of(line.identity.key, &CallsByKey::default());
            digests.extend(copies.iter().filter(|copy| copy.is_exported_line_of(&own)).filter_map(|copy| copy.digest));
        }
        digests
    }

    /// Returns the digests of the exported reports whose value the line of a file corrects.
    pub(super) fn reports_corrected_by(&self, record: &PastRecord) -> Vec<u64> {
        let sent = |message: &Message| message.amount.map(|amount| (amount.original, amount.currency));
        let own = record.order.as_ref().and_then(|order| sent(&order.message));

        let differs = |fact: &Fact| own.is_some() && sent(&fact.message) != own;
        self.exported_reports_of(record).into_iter().filter(differs).map(|fact| fact.message.variant).collect()
    }

    /// Returns the reports of an order that an exporter has imported from the same line of a file. No system's reports
    /// have counted those. O(1) unless the profile has imported an export.
    fn exported_reports_of(&self, record: &PastRecord) -> Vec<Fact> {
        let is_of_file = record.export.is_none() && !self.receipts.readings().is_empty();
        let order = record.order.as_deref().filter(|order| is_of_file && !order.id.is_empty() && !order.is_refund());
        let Some((order, stored)) = order.and_then(|order| Some((order, self.orders.get(order.hash)?))) else {
            return Vec::new();
        };

        let subject = |claim: Option<Claim>| claim.map(|claim| claim.subject());
        let is_same =
            |fact: &&Fact| fact.message.name == order.message.name && subject(fact.claim) == subject(record.claim);
        let is_exported = |fact: &&Fact| self.receipts.export_of(fact).is_some();

        let lines = stored.reports().filter(|fact| fact.is_line() && !fact.is_of_code());
        lines.filter(|fact| fact.message.reported_by.is_none()).filter(is_same).filter(is_exported).cloned().collect()
    }

    /// Returns the metrics that count a line and can take it back.
    pub(super) fn feeds_of_line(&self, digest: u64, receipt: &Receipt) -> Vec<Feed> {
        let Some(effects) = &receipt.effects else { return Vec::new() };
        let Some(order) = effects.order(&self.orders) else { return effects.feeds.clone() };
        let facts = order.facts.into_iter().filter(|fact| fact.message.variant == digest);
        facts.flat_map(|fact| fact.feeds).collect()
    }

    /// Returns the metrics that count the record of `line` through the `others`, or through a line that can no longer be withdrawn.
    fn metrics_of_copies(&self, line: &RecordCopy, others: &[RecordCopy]) -> Vec<MetricVersion> {
        let mut metrics = Vec::from_iter(others.iter().flat_map(|other| other.metrics.iter().copied()));
        for (digest, receipt) in self.receipts.with_key(line.identity.key) {
            if receipt.old_line.is_some_and(|old| RecordCopy::of_old_line((digest, old)).is_same_record(line)) {
                metrics.extend(receipt.settled);
            }
        }
        metrics
    }

    /// Counts an outranked line in the metrics that have not `counted` its record. Returns true if there is such a metric.
    fn count_outranked(
        &mut self,
        record: &PastRecord,
        known: Option<Receipt>,
        counted: &[MetricVersion],
        now: Timestamp,
    ) -> bool {
        let mut receipt = known.clone().unwrap_or_else(|| record.receipt(now));
        receipt.effects.iter_mut().for_each(Effects::outrank);

        // A refund counts only through its order.
        let is_refund = record.order.as_ref().is_some_and(|order| order.is_refund());
        let is_counted = |feed: &&Feed| is_refund || counted.contains(&feed.version());
        let settled = record.feeds.iter().filter(is_counted).filter(|feed| !receipt.has_fed(feed));
        let settled = Vec::from_iter(settled.map(Feed::version));
        receipt.settled.extend(settled);

        let at = receipt.at();
        let is_new = self.fill_metrics(&PastRecord { entry: PastEntry::None, ..record.clone() }, &mut receipt, at, now);
        if known.as_ref() != Some(&receipt) {
            self.receipts.take_indexed(record.digest);
            self.receipts.insert(record.digest, &receipt);
        }
        is_new
    }

    /// Notes the `period` of the records in an exported summary. O(keys).
    ///
    /// # Errors
    /// The profile may have one of those records from another route, and the sender has not said that the summary `is_distinct`.
    pub(super) fn add_summarized_period(&mut self, period: KeyedPeriod, is_distinct: bool) -> Result<(), Refusal> {
        if !is_distinct && self.may_repeat(self.keyed_periods(), period) {
            return Err(Refusal::KeyInSummary);
        }
        self.expired_keys.get_or_insert_default().add(period);
        Ok(())
    }

    /// Keeps the ids in an exported `summary` as those of old lines. Returns true if one of them is new. O(ids · log).
    ///
    /// # Errors
    /// The profile has one of those records from another route, and the sender has not said that the summary is distinct.
    pub(super) fn add_summarized_ids(&mut self, summary: &PastRecord, calls: &CallsByKey) -> Result<bool, Refusal> {
        let Some(export) = summary.export.filter(|_| !summary.is_deleted) else { return Ok(false) };
        if summary.summarized_ids.is_empty() || self.receipts.readings().replace(export, export.at) {
            return Ok(false);
        }

        let mut has_new = false;
        for (digest, line) in summary.summarized_ids.iter().map(|id| id.old_line(export)) {
            let key = line.identity.key;
            if self.receipts.old_lines(key).any(|(_, known)| known == line) {
                continue;
            }

            // The export replaces the earlier ones of its tenant. A forgotten line has an old receipt if it has an id.
            let own = RecordCopy::of_old_line((digest, line));
            let live = calls.with_key(key).filter(|call| !call.is_exported).map(RecordCopy::of_call);
            let copies = live.chain(self.copies_of(key, &CallsByKey::default())).chain(self.old_copies(key));
            let counts = |copy: &RecordCopy| !copy.is_outranked && copy.exporter() != own.exporter();
            if copies.filter(counts).any(|copy| copy.is_same_record(&own)) && !summary.is_distinct {
                return Err(Refusal::KeyInSummary);
            }

            self.receipts
                .insert(digest, &Receipt { content: None, settled: Vec::new(), effects: None, old_line: Some(line) });
            has_new = true;
        }
        Ok(has_new)
    }

    /// Keeps the keys of an export's lines as those of calls, before their receipts are dropped for lack of room.
    pub(super) fn keep_keys_of(&mut self, export: Export) {
        let is_meant = |receipt: &Receipt| {
            let own = receipt.effects.as_ref().and_then(|effects| effects.export);
            own.is_some_and(|own| own.is_same_reading(export)) && !receipt.is_outranked()
        };
        let as_call = |(digest, receipt): (u64, Receipt)| {
            let KeyedLine { identity, mark, role, .. } = receipt.key()?;
            let feeds = self.feeds_of_line(digest, &receipt);
            Some(KeyedCall {
                role,
                is_of_page: identity.is_of_page,
                is_exported: true,
                ..KeyedCall::new(identity.key, receipt.at(), mark, &feeds)
            })
        };

        let calls =
            Vec::from_iter(self.receipts.indexed().filter(|(_, receipt)| is_meant(receipt)).filter_map(as_call));
        calls.iter().for_each(|call| self.call_keys.0.push(call));
    }
}

impl Profile {
    /// Checks a call with this `key` and `order`, which says that its record has the time `at`. O(1).
    ///
    /// # Errors
    /// The call may repeat an imported record whose key has aged.
    pub(in crate::profile::apply) fn check_backdated_call(
        &self,
        key: RecordKey,
        order: Option<&Order>,
        at: Timestamp,
        now: Timestamp,
    ) -> Result<(), Refusal> {
        let call = KeyedPeriod::of_call(OrderRole::of(Some(key), order), at);

        // With a short history, the day after a period includes the present, whose calls repeat nothing.
        let is_recent = |expired: &KeyedPeriod| expired.period.span.until <= at && now.since_ms(at) <= SAME_CALL_MS;
        let mut periods = self.interactions.iter().flat_map(|history| history.expired_periods());
        if periods.any(|period| period.may_repeat(&call, |_| false) && !is_recent(&period)) {
            return Err(Refusal::BackdatedCall);
        }
        Ok(())
    }

    /// Returns true if a line that can no longer be withdrawn has counted the record of `call`.
    /// O(log receipts) unless the profile has dropped the receipts of an export.
    pub(in crate::profile::apply) fn has_old_line_of(&self, call: &KeyedCall) -> bool {
        let Some(history) = self.interactions.as_ref().filter(|history| !history.receipts.is_empty()) else {
            return false;
        };
        let own = RecordCopy::of_call(call);
        let mut forgotten = history.forgotten_lines().filter(|line| line.key == call.key);
        history.has_old_copy_of(&own) || forgotten.any(|line| own.repeats_forgotten(&line))
    }

    /// Returns true if a call without an order repeats an exported line that no receipt can withdraw any more.
    /// A page's line never stands for a server's call. O(1) unless the profile has dropped the receipts of an export.
    pub(in crate::profile::apply) fn has_forgotten_line(
        &self,
        key: Option<RecordKey>,
        at: Timestamp,
        trust: Trust,
    ) -> bool {
        let lines = self.interactions.iter().flat_map(|history| history.forgotten_lines());
        let mut lines = lines.filter(|line| !line.is_of_page || trust != Trust::Key);
        lines.any(|call| Some(call.key) == key && at.since_ms(call.at).abs() <= SAME_CALL_MS)
    }
}
