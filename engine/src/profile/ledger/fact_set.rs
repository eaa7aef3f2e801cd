//! The storage of a profile's facts. No other module knows their layout.

use std::collections::BTreeSet;
use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use crate::codec;
use crate::profile::ledger::facts::{OrderFacts, UnitState};
use crate::time::Timestamp;

/// The facts of a profile, by order. A clone is O(1), and shares the facts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FactSet {
    /// Sorted by hash; `None` instead of an empty list.
    orders: Option<Arc<Vec<Packed>>>,
    /// The size of the orders in memory.
    bytes: usize,
    /// The earliest expiry time of an order.
    due: Timestamp,
}

/// The encoded facts of one order, and what a search needs to know without decoding them.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Packed {
    hash: u64,
    until: Timestamp,
    lacks_unit: bool,
    /// The time at which the order arrived, if it has waiting or provisional candidates; otherwise 0.
    waits_since: Timestamp,
    bytes: Arc<[u8]>,
}

impl Packed {
    fn new(order: &OrderFacts) -> Self {
        let bytes: Arc<[u8]> = codec::encode(order).into();
        let lacks_unit = order.units.iter().any(|unit| unit.state == UnitState::Refused);
        let is_waiting = !order.candidates.is_empty() || !order.provisional.is_empty();
        let waits_since = is_waiting.then(|| order.arrived_at()).flatten().unwrap_or_default();
        Packed { hash: order.hash, until: order.until, lacks_unit, waits_since, bytes }
    }

    fn unpack(&self) -> Option<OrderFacts> {
        codec::decode("an order", &self.bytes).ok()
    }
}

impl FactSet {
    fn new(mut orders: Vec<Packed>) -> Self {
        let Some(due) = orders.iter().map(|order| order.until).min() else { return FactSet::default() };

        let bytes = orders.iter().map(|order| size_of::<Packed>() + order.bytes.len()).sum();
        orders.shrink_to_fit();
        FactSet { orders: Some(Arc::new(orders)), bytes, due }
    }

    fn packed(&self) -> &[Packed] {
        self.orders.as_ref().map_or(&[], |orders| orders.as_slice())
    }

    /// Returns true if the set has no facts.
    pub fn is_empty(&self) -> bool {
        self.orders.is_none()
    }

    /// Returns the facts of the order with this hash. O(log orders + the order's facts).
    pub fn get(&self, hash: u64) -> Option<OrderFacts> {
        let place = self.packed().binary_search_by_key(&hash, |order| order.hash).ok()?;
        self.packed()[place].unpack()
    }

    /// Returns true if the set has the order with this hash. O(log orders).
    pub(crate) fn contains(&self, hash: u64) -> bool {
        self.packed().binary_search_by_key(&hash, |order| order.hash).is_ok()
    }

    /// Returns the facts of each order, by hash. O(facts).
    pub fn iter(&self) -> impl Iterator<Item = OrderFacts> {
        self.packed().iter().filter_map(Packed::unpack)
    }

    /// Returns the orders that a cap has refused.
    pub(crate) fn over_cap(&self) -> impl Iterator<Item = OrderFacts> {
        self.packed().iter().filter(|order| order.lacks_unit).filter_map(Packed::unpack)
    }

    /// Returns the orders with candidates that have arrived at or after time `at`.
    pub(crate) fn waiting_since(&self, at: Timestamp) -> impl Iterator<Item = OrderFacts> {
        let is_waiting = move |order: &&Packed| order.waits_since > Timestamp(0) && order.waits_since >= at;
        self.packed().iter().filter(is_waiting).filter_map(Packed::unpack)
    }

    /// Inserts or replaces orders, and removes empty ones. O(orders), without copying the facts of other orders.
    pub(crate) fn put<'a>(&mut self, changed: impl IntoIterator<Item = &'a OrderFacts>) {
        let mut changed = changed.into_iter().peekable();
        if changed.peek().is_none() {
            return;
        }

        let mut orders = self.orders.take().map(Arc::unwrap_or_clone).unwrap_or_default();
        for order in changed {
            let packed = (!order.facts.is_empty() || !order.candidates.is_empty()).then(|| Packed::new(order));
            match orders.binary_search_by_key(&order.hash, |known| known.hash) {
                Ok(place) => _ = orders.splice(place..=place, packed),
                Err(place) => _ = orders.splice(place..place, packed),
            }
        }
        *self = FactSet::new(orders);
    }

    /// Returns the time at which the next order expires. O(1).
    pub(crate) fn due(&self) -> Option<Timestamp> {
        (!self.is_empty()).then_some(self.due)
    }

    /// Removes the expired orders, and returns them. O(1) if there are none.
    pub(crate) fn take_expired(&mut self, now: Timestamp) -> Vec<OrderFacts> {
        if self.due().is_none_or(|due| now < due) {
            return Vec::new();
        }
        self.take_if(|order| order.until <= now)
    }

    /// Removes the orders with these `hashes`, and returns them. O(1) if there are no hashes.
    pub(crate) fn take(&mut self, hashes: &BTreeSet<u64>) -> Vec<OrderFacts> {
        if hashes.is_empty() { Vec::new() } else { self.take_if(|order| hashes.contains(&order.hash)) }
    }

    fn take_if(&mut self, is_taken: impl Fn(&Packed) -> bool) -> Vec<OrderFacts> {
        let (taken, remaining): (Vec<_>, Vec<_>) = self.packed().iter().cloned().partition(is_taken);
        *self = FactSet::new(remaining);
        taken.iter().filter_map(Packed::unpack).collect()
    }

    /// Returns the number of orders.
    pub(crate) fn count(&self) -> usize {
        self.packed().len()
    }

    /// Returns the size of the facts in memory, in bytes. O(1).
    pub(crate) fn weight(&self) -> usize {
        self.bytes
    }
}

impl Encode for FactSet {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        self.packed().encode(encoder)
    }
}

impl<C> Decode<C> for FactSet {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let orders = Vec::<Packed>::decode(decoder)?;
        let is_sorted = orders.windows(2).all(|pair| pair[0].hash < pair[1].hash);
        if is_sorted { Ok(FactSet::new(orders)) } else { Err(DecodeError::Other("unsorted orders")) }
    }
}
bincode::impl_borrow_decode!(FactSet);
