//! The keys by which a profile recognizes one record in a live call, a line and an export (docs/adr/0084).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::catalog::outcomes::IMPRESSION;
use crate::catalog::tenant::TenantCatalog;
use crate::codec;
use crate::keys::{MetricKey, Micros, OfferKey, OutcomeKey};
use crate::model::settings::currency::Amount;
use crate::profile::ledger::event_log::EventBody;
use crate::profile::ledger::expired_keys::{IdPeriod, KeyedPeriod, Route};
use crate::profile::ledger::facts::{Basis, Claim, Fact, Order, OrderFacts, RefundId};
use crate::profile::ledger::readings::Export;
use crate::profile::ledger::receipts::OldLine;
use crate::profile::packed::timed_log::{Timed, TimedLog};
use crate::profile::state::InteractionHistory;
use crate::profile::state::metrics::Feed;
use crate::time::{DAY_MS, Span, Timestamp};

/// A call's time is stored in steps of 2^20 ms, which is about 17 minutes. So 22 bits reach the year 2109.
const STEP_BITS: u32 = 20;
const STEP_MS: i64 = 1 << STEP_BITS;
const STEP_MAX: i64 = (1 << 22) - 1;

/// The flags beside the time of an encoded [`KeyedCall`]. An exported one needs no details, so it is as small as at its exporter.
const IS_EXPORTED: u32 = 1 << 22;
const HAS_DETAILS: u32 = 1 << 23;

/// The flags in the details of an encoded [`KeyedCall`].
const IS_OF_PAGE: u8 = 1;
const IS_LATE: u8 = 2;

/// The time within which two systems get the same call. An idempotency key is unique for that long.
pub(crate) const SAME_CALL_MS: i64 = DAY_MS;

/// The longest delay that is believed of a page's outcome. With any `timestamp`, a page could get all older lines refused.
pub(crate) const PAGE_DELAY_MAX_MS: i64 = 30 * DAY_MS;

/// 16 bits of a hash of a record's id, and 32 bits of a hash of that id and the record's kind.
/// It is the same in every tenant, and prints as 12 hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct RecordKey([u8; 6]);

/// The key of a record, and the kind of id that it comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Identity {
    /// The key of the record.
    pub key: RecordKey,
    /// True if the id is an idempotency key, which a later call may use again. The `id` of a line names one record for good.
    pub is_of_call: bool,
    /// True if the record comes from a page's call. That of an impression is not marked, because a page cannot make it worth less.
    pub is_of_page: bool,
}

/// The id of an imported line that an export's summaries count. It prints as its key, and then `-` and the hash of its order if it has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct SummarizedId {
    pub(crate) key: RecordKey,
    /// A hash of the `orderId`.
    order: Option<u32>,
}

/// A short hash of a stored record, by which an export finds its key among those of the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Mark([u8; 2]);

/// A metric and its generation.
pub(crate) type MetricVersion = (MetricKey, u32);

/// The role of a record in an order: a report, a refund, or neither.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) enum OrderRole {
    None,
    Report {
        /// A hash of the `orderId`.
        order: u32,
        /// True if the order has the key of its call as its id, as a tracking SDK's purchase without an `order_id` does.
        is_under_own_id: bool,
        /// True for a conversion that had to wait for a contact with its offer. It may count later, or never.
        has_waited: bool,
    },
    Refund {
        /// A hash of the `orderId`.
        order: u32,
        /// A hash of the `refundId`, or of the key that stands for it.
        refund: u32,
    },
}

/// A live call that came with an id. An impression takes 11 bytes if no metric counts it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct KeyedCall {
    pub(crate) key: RecordKey,
    /// The time of the call's record. The log rounds it up to a step.
    pub(crate) at: Timestamp,
    /// The `timestamp` of an outcome that has arrived more than a day after it. A file has the record at this time.
    pub(crate) sent_at: Option<Timestamp>,
    /// The time at which an event leaves the window of its last metric. Otherwise [`Timestamp::FOREVER`].
    pub(crate) until: Timestamp,
    pub(crate) mark: Mark,
    pub(crate) role: OrderRole,
    /// See [`Identity::is_of_page`].
    pub(crate) is_of_page: bool,
    /// True if the record is a line of an export whose receipts were dropped for lack of room.
    pub(crate) is_exported: bool,
    /// The metrics that have counted the call.
    pub(crate) metrics: Vec<MetricVersion>,
}

/// The key in the receipt of a line.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub(crate) struct KeyedLine {
    pub(crate) identity: Identity,
    pub(crate) mark: Mark,
    pub(crate) role: OrderRole,
    pub(crate) amount: Option<Amount>,
    /// True if its sender has said that the line repeats none of the records for which it would be refused.
    pub(crate) is_distinct: bool,
    /// True if another copy of the record counts in its place. The line then counts only in the metrics that lack that copy.
    pub(crate) is_outranked: bool,
}

impl RecordKey {
    /// Returns the key of an event with this type. One call has one event, so its offer is left out.
    pub fn of_event(id: &str, event_type: &str) -> Self {
        RecordKey::new(id, xxh3_64(event_type.as_bytes()))
    }

    /// Returns the key of an outcome. One message of a tracking SDK can have outcomes of several offers.
    pub fn of_outcome(id: &str, catalog: &TenantCatalog, outcome: OutcomeKey, offer: OfferKey) -> Self {
        let outcome = catalog.outcomes().word(outcome).unwrap_or_default();
        let offer = catalog.offers().id_of(offer).unwrap_or_default();
        RecordKey::new(id, xxh3_64_with_seed(outcome.as_bytes(), xxh3_64(offer.as_bytes())))
    }

    /// Returns the key of the impression that the outcome with this key implies.
    pub(crate) fn of_implied(self) -> Self {
        let [_, _, bytes @ ..] = xxh3_64(&self.0).to_be_bytes();
        RecordKey(bytes)
    }

    fn new(id: &str, kind: u64) -> Self {
        let of_kind = xxh3_64_with_seed(id.as_bytes(), kind) as u32;
        let [_, _, bytes @ ..] = (xxh3_64(id.as_bytes()) << 32 | u64::from(of_kind)).to_be_bytes();
        RecordKey(bytes)
    }

    /// Returns true if this is the key of a record with this `id`, and for one in 65,536 other keys.
    fn may_be_of(self, id: &str) -> bool {
        self.0[..2] == RecordKey::new(id, 0).0[..2]
    }

    /// Parses 12 hex digits; `None` for any other text.
    pub fn parse(text: &str) -> Option<Self> {
        let [_, _, bytes @ ..] = u64::from_str_radix(text, 16).ok()?.to_be_bytes();
        (text.len() == 2 * bytes.len()).then_some(RecordKey(bytes))
    }
}

impl fmt::Display for RecordKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(formatter, "{byte:02x}"))
    }
}

impl SummarizedId {
    /// Returns `None` for a call, whose key is free again after a day, and for a refund, which its order identifies.
    fn of(identity: Identity, role: OrderRole) -> Option<Self> {
        let order = match role {
            OrderRole::None => None,
            OrderRole::Report { order, .. } => Some(order),
            OrderRole::Refund { .. } => return None,
        };
        (!identity.is_of_call).then_some(SummarizedId { key: identity.key, order })
    }

    /// Parses the text that the id prints as; `None` for any other text.
    pub fn parse(text: &str) -> Option<Self> {
        let (key, order) = match text.split_once('-') {
            Some((key, order)) => (key, Some(u32::from_str_radix(order, 16).ok()?)),
            None => (text, None),
        };
        Some(SummarizedId { key: RecordKey::parse(key)?, order })
    }

    /// Returns the line of this `export` that the id stands for, and a digest for its receipt. Digests sort like their keys.
    pub(crate) fn old_line(self, export: Export) -> (u64, OldLine) {
        let key = self.key.0.into_iter().fold(0, |number, byte| number << 8 | u64::from(byte));
        let digest = key << 16 | u64::from(self.order.unwrap_or(0) as u16);

        let identity = Identity { key: self.key, is_of_call: false, is_of_page: false };
        let report = |order| OrderRole::Report { order, is_under_own_id: false, has_waited: false };
        let role = self.order.map_or(OrderRole::None, report);
        (digest, OldLine { identity, role, is_distinct: false, export: Some(export), call_at: None })
    }
}

impl fmt::Display for SummarizedId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}", self.key)?;
        self.order.iter().try_for_each(|order| write!(formatter, "-{order:08x}"))
    }
}

impl Mark {
    /// Returns the mark of an outcome without an order. That of an impression leaves out the value, which can come later.
    pub fn of_outcome(at: Timestamp, outcome: OutcomeKey, offer: OfferKey, value: Option<Micros>) -> Self {
        Mark::new(&(at, outcome, offer, value.filter(|_| outcome != IMPRESSION)))
    }

    /// Returns the mark of an impression that an outcome has implied.
    pub fn of_implied(at: Timestamp, offer: OfferKey) -> Self {
        Mark::new(&(at, offer))
    }

    /// Returns the mark of an event without an order.
    pub fn of_event(at: Timestamp, event: &EventBody) -> Self {
        Mark::new(&(at, &event.name, event.amount))
    }

    /// Returns the mark of a report or a refund of the order with this `hash`. An event has no `claim`.
    pub(crate) fn of_fact(hash: u64, claim: Option<Claim>, refund: Option<&RefundId>) -> Self {
        Mark::new(&(hash, claim.map(|claim| (claim.outcome, claim.shown.offer)), refund))
    }

    fn new(parts: &impl Encode) -> Self {
        let [.., high, low] = xxh3_64(&codec::encode(parts)).to_be_bytes();
        Mark([high, low])
    }
}

/// Returns the number of the step that has `at`.
fn step_of(at: Timestamp) -> u32 {
    (at.0 >> STEP_BITS).clamp(0, STEP_MAX) as u32
}

/// Returns the step that has `at`, as a period.
fn period_of(at: Timestamp) -> Span {
    let from = Timestamp(i64::from(step_of(at)) << STEP_BITS);
    Span { from, until: from.plus_ms(STEP_MS) }
}

impl OrderRole {
    /// Returns the role of a record with this `order`. `call` is its key if it is a live call, here or at an exporter.
    /// A line without an `orderId` can be stored as an order without an id.
    pub(crate) fn of(call: Option<RecordKey>, order: Option<&Order>) -> Self {
        let Some(named) = order.filter(|order| !order.id.is_empty()) else { return OrderRole::None };
        let order = xxh3_64(named.id.as_bytes()) as u32;
        let is_under_own_id = call.is_some_and(|key| key.may_be_of(&named.id));

        match &named.message.refund {
            Some(refund) => OrderRole::Refund { order, refund: xxh3_64(&codec::encode(refund)) as u32 },
            None => OrderRole::Report { order, is_under_own_id, has_waited: false },
        }
    }

    /// Returns true if both records name an order, and the two orders differ.
    pub(crate) fn has_other_order(self, other: OrderRole) -> bool {
        let order_of = |role| match role {
            OrderRole::None => None,
            OrderRole::Report { order, .. } | OrderRole::Refund { order, .. } => Some(order),
        };
        order_of(self).zip(order_of(other)).is_some_and(|(one, two)| one != two)
    }

    /// Returns the role of the same record, if it is a report that has to wait for a contact.
    pub(crate) fn waiting(mut self) -> Self {
        if let OrderRole::Report { has_waited, .. } = &mut self {
            *has_waited = true;
        }
        self
    }

    pub(crate) fn is_refund(self) -> bool {
        matches!(self, OrderRole::Refund { .. })
    }

    pub(crate) fn has_order(self) -> bool {
        self != OrderRole::None
    }

    /// Returns true if the sender has named the order, so that its hash identifies the record even without the key.
    pub(crate) fn has_order_id(self) -> bool {
        self.has_order() && !matches!(self, OrderRole::Report { is_under_own_id: true, .. })
    }

    /// Returns true if only the key can show that two records with these roles are one. Otherwise their order tells.
    pub(crate) fn needs_key_to_match(self, other: OrderRole) -> bool {
        match (self, other) {
            (OrderRole::None, _) | (_, OrderRole::None) => true,
            (OrderRole::Refund { .. }, OrderRole::Refund { .. }) => self != other,
            (OrderRole::Report { .. }, OrderRole::Report { .. }) => self.has_other_order(other),
            (OrderRole::Refund { .. }, _) | (_, OrderRole::Refund { .. }) => false,
        }
    }
}

impl KeyedLine {
    /// Returns the key with the `distinct` and the `fromPage` that a `repeat` of its line has added.
    pub(crate) fn with_flags_of(mut self, repeat: KeyedLine) -> Self {
        self.is_distinct |= repeat.is_distinct;
        self.identity.is_of_page |= repeat.identity.is_of_page;
        self
    }
}

impl KeyedCall {
    /// Returns a server's call without an order, which stays as long as the history. The `feeds` have counted it.
    pub(crate) fn new<'a>(
        key: RecordKey,
        at: Timestamp,
        mark: Mark,
        feeds: impl IntoIterator<Item = &'a Feed>,
    ) -> Self {
        let metrics = feeds.into_iter().map(Feed::version).collect();
        KeyedCall {
            key,
            at,
            sent_at: None,
            until: Timestamp::FOREVER,
            mark,
            role: OrderRole::None,
            is_of_page: false,
            is_exported: false,
            metrics,
        }
    }

    pub(crate) fn identity(&self) -> Identity {
        Identity { key: self.key, is_of_call: true, is_of_page: self.is_of_page }
    }

    /// Returns the period of the call. `forgotten` is the export of the lines whose receipts the profile has dropped.
    fn period(&self, forgotten: Option<Export>) -> KeyedPeriod {
        let route = if self.is_exported { Route::of_export(forgotten) } else { Route::Call };
        let span = period_of(self.at).with(&period_of(self.sent_at.unwrap_or(self.at)));
        let period = IdPeriod { span, has_only_calls: !self.is_exported };
        KeyedPeriod { route, has_order: self.role.has_order_id(), period }
    }
}

/// A key must not leave before its record, so both of its times are rounded up.
impl Timed for KeyedCall {
    fn at(&self) -> Timestamp {
        period_of(self.at).until
    }

    fn until(&self) -> Timestamp {
        if self.until == Timestamp::FOREVER { self.until } else { period_of(self.until).until }
    }
}

impl Encode for KeyedCall {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let flags = u8::from(self.is_of_page) * IS_OF_PAGE + u8::from(self.sent_at.is_some()) * IS_LATE;
        let has_details = self.role.has_order() || !self.metrics.is_empty() || flags != 0;
        let details_flag = if has_details { HAS_DETAILS } else { 0 };
        let export_flag = if self.is_exported { IS_EXPORTED } else { 0 };
        let [_, head @ ..] = (details_flag | export_flag | step_of(self.at)).to_be_bytes();
        (head, self.key, self.mark).encode(encoder)?;

        if has_details {
            let ends = self.until != Timestamp::FOREVER;
            let steps = ends.then(|| step_of(self.until).saturating_sub(step_of(self.at)));
            (steps, self.role, flags, &self.metrics).encode(encoder)?;
        }
        self.sent_at.iter().try_for_each(|sent_at| step_of(*sent_at).encode(encoder))
    }
}

impl<C> Decode<C> for KeyedCall {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let ([high, middle, low], key, mark) = Decode::decode(decoder)?;
        let head = u32::from_be_bytes([0, high, middle, low]);
        let at = Timestamp((i64::from(head) & STEP_MAX) << STEP_BITS);
        let is_exported = head & IS_EXPORTED != 0;
        if head & HAS_DETAILS == 0 {
            return Ok(KeyedCall { is_exported, ..KeyedCall::new(key, at, mark, []) });
        }

        let (steps, role, flags, metrics): (Option<u32>, _, u8, _) = Decode::decode(decoder)?;
        let sent_step = (flags & IS_LATE != 0).then(|| u32::decode(decoder)).transpose()?;
        let sent_at = sent_step.map(|step| Timestamp(i64::from(step) << STEP_BITS));
        let is_of_page = flags & IS_OF_PAGE != 0;
        let until = steps.map_or(Timestamp::FOREVER, |steps| at.plus_ms(i64::from(steps) << STEP_BITS));
        Ok(KeyedCall { key, at, sent_at, until, mark, role, is_of_page, is_exported, metrics })
    }
}
bincode::impl_borrow_decode!(KeyedCall);

/// The keys of a profile's live calls, in the order of their arrival.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct CallKeys(pub(crate) TimedLog<KeyedCall>);

impl InteractionHistory {
    pub(crate) fn note_call(&mut self, call: Option<KeyedCall>) {
        call.iter().for_each(|call| self.call_keys.0.push(call));
    }

    /// Drops the keys that are due or at least `age_ms` old, and notes the period of those that still count. O(1) if there are none.
    pub(crate) fn trim_call_keys(&mut self, now: Timestamp, age_ms: i64) {
        for call in self.call_keys.0.trim(now, age_ms).iter().filter(|call| now < call.until()) {
            let period = call.period(self.receipts.readings().forgotten_export());
            self.expired_keys.get_or_insert_default().add(period);
        }
    }

    /// Returns the periods of the records that still count, although their keys have aged.
    pub(crate) fn expired_periods(&self) -> impl Iterator<Item = KeyedPeriod> {
        self.expired_keys.iter().flat_map(|expired| expired.iter())
    }

    /// Returns true if `more` may have a record in common with one of the `periods`, which are those of this profile.
    pub(crate) fn may_repeat(&self, mut periods: impl Iterator<Item = KeyedPeriod>, more: KeyedPeriod) -> bool {
        let has_merged = |exporter| {
            let ids = Vec::from_iter(self.merges.joined().map(|arrival| &arrival.from));
            self.receipts.readings().have_merged(exporter, &ids)
        };
        periods.any(|own| own.may_repeat(&more, has_merged))
    }

    /// Returns the periods of all records that count and have come with an id. O(keys).
    pub(crate) fn keyed_periods(&self) -> impl Iterator<Item = KeyedPeriod> {
        let forgotten = self.receipts.readings().forgotten_export();
        let calls = self.call_keys.0.iter().map(move |call| call.period(forgotten));
        let lines = self.receipts.indexed().filter_map(|(_, receipt)| receipt.effects?.keyed_period());
        self.expired_periods().chain(calls).chain(lines)
    }

    /// Returns the keys for an export of the profile. O(keys · log).
    pub fn export_keys(&self) -> ExportKeys {
        let mut by_record = BTreeMap::<_, VecDeque<UnusedKey>>::new();
        let mut add = |at, mark, key| by_record.entry((period_of(at).from, mark)).or_default().push_back(key);

        for call in self.call_keys.0.iter() {
            // A line whose receipt was reduced for lack of room has the key of a call too, but its id names one record for good.
            let mut identities = self.receipts.old_lines(call.key).map(|(_, old)| old.identity);
            let line_id = identities.find(|identity| call.is_exported && !identity.is_of_call);
            let identity = line_id.unwrap_or(call.identity());
            add(call.at, call.mark, UnusedKey { identity, role: call.role, sent_at: call.sent_at });
        }
        for (at, line) in self.receipts.keyed_lines().filter(|(_, line)| !line.is_outranked) {
            add(at, line.mark, UnusedKey { identity: line.identity, role: line.role, sent_at: None });
        }

        let old_lines = self.receipts.indexed().filter_map(|(_, receipt)| receipt.old_line);
        let old_ids = BTreeSet::from_iter(old_lines.filter_map(|old| SummarizedId::of(old.identity, old.role)));
        ExportKeys { by_record, expired: Vec::from_iter(self.expired_periods().map(|keyed| keyed.period)), old_ids }
    }
}

/// The keys that an export has not given to a line yet.
#[derive(Debug, Default)]
pub struct ExportKeys {
    /// The keys, by the start of their step and the mark of their record.
    by_record: BTreeMap<(Timestamp, Mark), VecDeque<UnusedKey>>,
    /// The periods of the keys that have aged.
    expired: Vec<IdPeriod>,
    /// The ids of the lines that can no longer be withdrawn, apart from those that the export has given to a line.
    old_ids: BTreeSet<SummarizedId>,
}

/// The key of one call or line. See [`KeyedCall`] for the fields.
#[derive(Clone, Copy, Debug)]
struct UnusedKey {
    identity: Identity,
    role: OrderRole,
    sent_at: Option<Timestamp>,
}

impl ExportKeys {
    /// Removes and returns the key of the record with this time and mark; `None` if the record came without an id.
    pub fn take(&mut self, at: Timestamp, mark: Mark) -> Option<Identity> {
        let key = self.by_record.get_mut(&(period_of(at).from, mark))?.pop_front()?;
        if let Some(id) = SummarizedId::of(key.identity, key.role) {
            self.old_ids.remove(&id);
        }
        Some(key.identity)
    }

    /// Like [`ExportKeys::take`], for a `fact` of `order`. A conversion that has waited can have its key at the time of another fact.
    pub fn take_of_fact(&mut self, order: &OrderFacts, fact: &Fact) -> Option<Identity> {
        let mark = Mark::of_fact(order.hash, fact.claim, fact.message.refund.as_ref());
        let others = order.facts.iter().filter(|_| fact.claim.is_some_and(|claim| claim.basis != Basis::Named));
        std::iter::once(fact).chain(others).find_map(|known| self.take(known.at, mark))
    }

    /// Returns the keys whose records have aged, each with the start of its step. The profile has all records from `since` on.
    fn aged(&self, since: Timestamp) -> impl Iterator<Item = (Timestamp, UnusedKey)> {
        let steps = self.by_record.iter().take_while(move |((start, _), _)| *start < since);
        steps.flat_map(|((start, _), keys)| keys.iter().map(|key| (*start, *key)))
    }

    /// Returns the period of the records with a key that only summaries count. The profile has all records from `since` on.
    pub fn expired(&self, since: Timestamp) -> Option<IdPeriod> {
        let aged = self.aged(since).map(|(start, key)| IdPeriod {
            span: Span {
                from: key.sent_at.map_or(start, |at| at.min(start)),
                until: start.plus_ms(STEP_MS).min(since),
            },
            has_only_calls: key.identity.is_of_call,
        });
        aged.chain(self.expired.iter().copied()).reduce(IdPeriod::with)
    }

    /// Returns the ids of the imported lines among those records, sorted.
    pub fn summarized_ids(&self, since: Timestamp) -> BTreeSet<SummarizedId> {
        let aged = self.aged(since).filter_map(|(_, key)| SummarizedId::of(key.identity, key.role));
        aged.chain(self.old_ids.iter().copied()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_small_and_leaves_no_earlier_than_its_record() {
        let at = Timestamp(1_780_000_000_123);
        let key = RecordKey::of_event("m1", "purchase");
        let mark = Mark::of_fact(1, None, None);
        let view = KeyedCall::new(key, at, mark, []);
        let event = KeyedCall { until: at.plus_ms(DAY_MS), metrics: vec![(MetricKey(1), 0)], ..view.clone() };
        assert_eq!([&view, &event].map(|call| codec::encode(call).len()), [11, 18]);
        assert_eq!(RecordKey::parse(&key.to_string()), Some(key));

        let mut history = InteractionHistory::default();
        history.call_keys.0.push(&view);
        history.call_keys.0.push(&event);
        let mut count_at = |ms| {
            history.trim_call_keys(at.plus_ms(ms), 2 * DAY_MS);
            (history.call_keys.0.iter().count(), history.expired_keys.is_some())
        };
        let times = [DAY_MS, DAY_MS + STEP_MS, 2 * DAY_MS, 2 * DAY_MS + STEP_MS];
        assert_eq!(times.map(&mut count_at), [(2, false), (1, false), (1, false), (0, true)]);
    }
}
