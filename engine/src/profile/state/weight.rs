//! The maximum size of a profile. A profile that reaches all its limits must still be readable in one piece.
//!
//! A value's weight is an upper bound on the bytes that [`codec::decode`](crate::codec::decode) claims for it. Each
//! list item weighs its size in memory plus the weight of the data that it owns.

use crate::codec::MAX_ENCODED_BYTES;
use crate::keys::{OfferKey, OptOut, Symbol};
use crate::limits::{
    ATTRIBUTES_PER_PROFILE, CODE_HOLDS_PER_PROFILE, CODES_PER_PROFILE, ERASED_ORDERS_PER_PROFILE,
    EXPERIMENTS_PER_PROFILE, FACT_BYTES_WITH_REFUNDS, INTERACTIONS_PER_PROFILE, KEYED_BYTES_PER_PROFILE,
    MANDATORY_PER_PROFILE, MERGED_IDS_MAX, MODELS_MAX, OLDER_PER_PROFILE, ROLLING_TIMES_PER_PROFILE, ROWS_PER_PROFILE,
    SEGMENTS_PER_PROFILE, VALUE_BYTES_PER_PROFILE, WORD_BYTES, WRITE_TIMES_PER_PROFILE,
};
use crate::profile::command::Counted;
use crate::profile::ledger::expired_keys::ExpiredKeys;
use crate::profile::ledger::expired_orders::ExpiredOrders;
use crate::profile::ledger::offer_facts::{OutcomeFact, PropositionFact};
use crate::profile::packed::values::{PackedValue, Values};
use crate::profile::state::codes::{CodeHold, PersonalCode};
use crate::profile::state::given_opt_outs::GivenOptOut;
use crate::profile::state::merges::{Arrival, LoggedId, MovedOrder};
use crate::profile::state::pages::PageOffer;
use crate::profile::state::suppression::ErasedOrder;
use crate::profile::state::write_times::WriteTime;
use crate::profile::state::{
    BucketingId, CapUse, Exposure, InteractionHistory, Lapsed, PolicyHold, Profile, Reservation,
};
use crate::profile::store::symbols::TextTable;
use crate::profile::tallies::experiments::{Opened, Participation};
use crate::profile::tallies::phases::Side;
use crate::time::Timestamp;
use crate::value::{Members, Value};

/// The largest decoded size, in bytes, of an interaction history without its facts.
const INTERACTION_BYTES_MAX: usize = size_of::<InteractionHistory>()
    + OLDER_PER_PROFILE * size_of::<(Counted, u32)>()
    + INTERACTIONS_PER_PROFILE
        * (size_of::<CapUse>()
            + size_of::<Reservation>()
            + size_of::<PolicyHold>()
            + size_of::<OptOut>()
            + size_of::<PageOffer>()
            + size_of::<Lapsed>())
    + ROLLING_TIMES_PER_PROFILE * size_of::<Timestamp>()
    + MANDATORY_PER_PROFILE as usize * size_of::<OfferKey>()
    + (EXPERIMENTS_PER_PROFILE + 1) * (size_of::<BucketingId>() + ID_BYTES)
    + CODES_PER_PROFILE * size_of::<PersonalCode>()
    + CODE_HOLDS_PER_PROFILE * size_of::<CodeHold>()
    + WRITE_TIMES_PER_PROFILE * size_of::<WriteTime>()
    + ExpiredOrders::BYTES_MAX
    + ExpiredKeys::BYTES_MAX
    + KEYED_BYTES_PER_PROFILE as usize
    + EXPERIMENT_BYTES_MAX
    + MERGE_BYTES_MAX;

const EXPERIMENT_BYTES_MAX: usize = EXPERIMENTS_PER_PROFILE
    * (size_of::<Participation>() + MODELS_MAX * size_of::<Side>())
    + INTERACTIONS_PER_PROFILE * size_of::<Opened>();

const MERGE_BYTES_MAX: usize = MERGED_IDS_MAX * (size_of::<Arrival>() + size_of::<LoggedId>() + ID_BYTES)
    + INTERACTIONS_PER_PROFILE * (size_of::<Reservation>() + size_of::<GivenOptOut>())
    + ERASED_ORDERS_PER_PROFILE * (size_of::<ErasedOrder>() + size_of::<MovedOrder>());

// The largest profile can be decoded. It is alone in its stored piece, so the margin is for its id, the framing
// and the outcome of one last opt-out.
const _: () = assert!(
    size_of::<Profile>() + VALUE_BYTES_PER_PROFILE + FACT_BYTES_WITH_REFUNDS + INTERACTION_BYTES_MAX + MARGIN_BYTES
        < MAX_ENCODED_BYTES
);

const MARGIN_BYTES: usize = 128 * 1_024;

/// The size of the encoding of a profile that has only its time of creation, in bytes.
const EMPTY_PROFILE_BYTES: usize = 16;

/// The size of the encoding of an empty history, and of its entry in the index of due times, in bytes.
const EMPTY_HISTORY_BYTES: usize = 48;

/// Unpacked values take at most this many times their packed bytes. The worst case is the longest word, in two bytes.
const UNPACKED_GROWTH_MAX: usize = (size_of::<(Symbol, Value)>() + *WORD_BYTES.end()) / 2;

/// An upper bound on the length of a customer id, in bytes.
const ID_BYTES: usize = 256;

impl Profile {
    /// Returns the size of the customer's attributes, segments and rows when they are unpacked, as in an answer. O(values).
    pub(crate) fn value_weight(&self, words: &TextTable) -> usize {
        let rows = self.rows.iter().map(|row| size_of_val(row) + of_unpacked(&row.1, words)).sum::<usize>();
        of_unpacked(&self.attributes, words) + size_of_val(&*self.segments) + rows
    }

    /// Returns an upper bound on the decoded size of the whole profile, in bytes. O(size of the profile).
    pub(crate) fn weight(&self) -> usize {
        let interactions = self.interactions.as_ref().map_or(0, |interactions| interactions.other_weight());
        let visitor =
            self.visitor.as_deref().map_or(0, |visitor| size_of_val(visitor) + size_of_val(&*visitor.opt_outs));
        size_of::<Profile>() + self.packed_value_weight() + self.packed_fact_weight() + interactions + visitor
    }

    /// Returns the part of the weight that a visitor loses when it is dropped, if its history stays.
    pub(crate) fn droppable_weight(&self) -> usize {
        let of_history =
            |history: &InteractionHistory| history.events.weight() + size_of_val(history.write_times.as_slice());
        self.packed_value_weight() + self.interactions.as_deref().map_or(0, of_history)
    }

    fn packed_value_weight(&self) -> usize {
        let rows = self.rows.iter().map(|row| size_of_val(row) + row.1.weight()).sum::<usize>();
        self.attributes.weight() + size_of_val(&*self.segments) + rows
    }

    /// Returns about how many bytes of its weight the profile's encoding does not need. O(1).
    pub(crate) fn saved_by_packing(&self) -> usize {
        let of_history = self.interactions.as_deref().map_or(0, |history| {
            let records = size_of_val(history.outcomes.as_slice())
                + history.offers.propositions().len() * size_of::<PropositionFact>()
                + history.offers.outcomes().len() * size_of::<OutcomeFact>()
                + size_of_val(&*history.reservations)
                + size_of_val(&*history.cap_uses);
            size_of::<InteractionHistory>() - EMPTY_HISTORY_BYTES
                + records / 3 * 2
                + history.receipts.saved_by_packing()
                + history.merges.saved_by_packing()
        });
        size_of::<Profile>() - EMPTY_PROFILE_BYTES + self.exposures.saved_by_packing() + of_history
    }

    /// Returns the bytes that count against the quota `factBytes`. O(groups of metrics + experiments + batches of receipts).
    ///
    /// Impressions and receipts count as if they were unpacked, because merges, exports and aging must unpack them.
    pub fn fact_weight(&self) -> usize {
        let of_receipts = self.interactions.as_ref().map_or(0, |history| history.receipts.saved_bytes());
        self.packed_fact_weight() + self.exposures.saved_bytes(size_of::<Exposure>()) + of_receipts
    }

    fn packed_fact_weight(&self) -> usize {
        self.exposures.weight() + self.interactions.as_ref().map_or(0, |history| history.fact_weight())
    }

    /// Returns true if attributes, segments or rows are past a limit.
    pub(crate) fn has_too_many_values(&self, words: &TextTable) -> bool {
        let may_be_too_heavy = self.packed_value_weight() * UNPACKED_GROWTH_MAX > VALUE_BYTES_PER_PROFILE;
        self.attributes.len() > ATTRIBUTES_PER_PROFILE
            || self.segments.len() > SEGMENTS_PER_PROFILE
            || self.rows.len() > ROWS_PER_PROFILE
            || may_be_too_heavy && self.value_weight(words) > VALUE_BYTES_PER_PROFILE
    }
}

impl InteractionHistory {
    fn fact_weight(&self) -> usize {
        size_of_val(self.outcomes.as_slice())
            + size_of_val(self.impression_values.as_slice())
            + size_of_val(self.answered.as_slice())
            + size_of_val(self.ghosts.as_slice())
            + self.receipts.weight()
            + self.offers.weight()
            + self.orders.weight()
            + self.events.weight()
            + self.call_keys.0.weight()
            + self.metrics.weight()
            + self.experiments.outcome_weight()
    }

    fn other_weight(&self) -> usize {
        let mandatory = self.mandatory.as_ref().map_or(0, |(_, offers)| size_of_val(offers.as_slice()));
        size_of::<InteractionHistory>()
            + size_of_val(self.codes.as_slice())
            + size_of_val(self.code_holds.as_slice())
            + size_of_val(self.write_times.as_slice())
            + size_of_val(self.older.as_slice())
            + size_of_val(&*self.cap_uses)
            + self.rolling_times() * size_of::<Timestamp>()
            + size_of_val(&*self.reservations)
            + size_of_val(self.policy_holds.as_slice())
            + size_of_val(self.opt_outs.as_slice())
            + mandatory
            + self.lapsed.summary().bytes
            + size_of_val(self.pages.as_slice())
            + self.bucketing_ids.iter().map(|known| size_of_val(known) + known.id.0.len()).sum::<usize>()
            + self.keyed.bytes() as usize
            + self.expired_orders.weight()
            + self.expired_keys.as_deref().map_or(0, ExpiredKeys::weight)
            + self.experiments.weight()
            + self.merges.weight()
    }
}

fn of_unpacked(values: &Values, words: &TextTable) -> usize {
    let own = |value: PackedValue<'_>| match value {
        PackedValue::Nested(_) => beyond(&value.unpack(words)),
        PackedValue::Null
        | PackedValue::Bool(_)
        | PackedValue::Number(_)
        | PackedValue::Text(_)
        | PackedValue::Date(_)
        | PackedValue::Word(_) => value.text_len(words),
    };
    values.iter().map(|(_, value)| size_of::<(Symbol, Value)>() + own(value)).sum()
}

/// Returns the number of bytes that a value occupies in addition to its inline size.
fn beyond(value: &Value) -> usize {
    match value {
        Value::Null | Value::Bool(_) | Value::Number(_) => 0,
        Value::Text(text) => text.len(),
        Value::List(items) => of_list(items),
        Value::Map(members) => of_members(members),
    }
}

// The recursion is in these two functions, so that the compiler can inline `beyond`.
#[inline(never)]
fn of_list(items: &[Value]) -> usize {
    items.iter().map(|item| size_of::<Value>() + beyond(item)).sum()
}

#[inline(never)]
fn of_members(members: &Members) -> usize {
    let place = size_of::<(std::sync::Arc<str>, Value)>();
    members.iter().map(|(name, value)| place + name.len() + beyond(value)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::SchemaKey;
    use crate::profile::command::FirstAnswer;
    use crate::profile::command::decision::Ghost;
    use crate::profile::ledger::fact_set::Packed;
    use crate::profile::ledger::offer_facts::Implied;
    use crate::profile::state::keyed::Keyed;
    use crate::profile::state::metrics::{Series, Tally};
    use crate::profile::state::{OutcomeRecord, Visitor};
    use crate::profile::tallies::experiments::Conversion;
    use crate::profile::tallies::experiments::Reaction;

    /// Weights decide what `apply` refuses and where a stored piece ends, so replicas of two releases must agree on them.
    /// If a size changes, keep its old number in the weights until the feature level rises (docs/adr/0073).
    #[test]
    fn sizes_in_memory_that_replicas_must_agree_on_stay() {
        macro_rules! sizes {
            ($($of:ty),+) => { [$(format!("{}: {}", stringify!($of), size_of::<$of>())),+].join("\n") };
        }
        insta::assert_snapshot!(sizes! {
            Value, (Symbol, Value), (SchemaKey, Values), Keyed, FirstAnswer, Profile, Visitor, InteractionHistory, Exposure,
            Counted, OutcomeRecord, CapUse, Reservation, PolicyHold, OptOut, PageOffer, Packed, Ghost, PropositionFact,
            OutcomeFact, Implied, Lapsed, BucketingId, PersonalCode, WriteTime, Series, Tally, Participation, Side, Reaction, Opened, Arrival,
            CodeHold, Conversion
        });
    }
}
