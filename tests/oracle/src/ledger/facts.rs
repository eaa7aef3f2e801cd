//! Defines the kinds of facts, and their identities.

/// A customer's id.
pub type Customer = &'static str;

/// An offer's id.
pub type Offer = &'static str;

/// The id of a message, an order or a refund. A decision has the key of the message that asked for it.
pub type Key = u32;

/// One report of a fact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The idempotency key, the `messageId`, or the `id` of a history line.
    pub key: Key,
    /// The id that the sender used.
    pub customer: Customer,
    /// Where the report came from.
    pub source: Source,
    /// The reported fact.
    pub fact: Fact,
}

/// The origin of a report, in rising order of trust.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// A tracking message of a page that shows a customer token.
    Page,
    /// A line of another system's history.
    Imported,
    /// A server's call, or a page's decision or outcome with an event token.
    Live,
}

/// Something that happened to a customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Fact {
    /// A decision chose the offer, and enrolled the customer. The control arm withholds the offer.
    /// Its request may name the foreign currency.
    Proposition { offer: Offer, arm: Arm, is_foreign: bool },
    /// The customer saw or clicked the offer. The sender may name the decision.
    Outcome { action: Action, offer: Offer, decision: Option<Key> },
    /// An event with a value, which is no order.
    Donation { amount: i64 },
    /// A purchase with its total.
    Order { order: Key, amount: i64, claim: Option<Claim> },
    /// A refund of an amount, or else of the rest of the order.
    Refund { order: Key, refund: Key, amount: Option<i64> },
    /// The order used the offer's code.
    Redemption { order: Key, offer: Offer },
    /// The order's use of the offer's code was undone.
    CodeRefund { order: Key, offer: Offer },
    /// Another id turned out to be this customer.
    Merge { from: Customer },
    /// The customer refuses an offer, or else all offers.
    OptOut { offer: Option<Offer> },
    /// The customer takes back the opt-outs of this scope.
    OptIn { offer: Option<Offer> },
    /// The person is erased under all ids.
    Erasure,
    /// An id, order or redemption of an erased person. The ledger derives this entry from the erasure.
    Erased(Trace),
    /// A redemption has shown that the order used the offer's code. The ledger derives this entry.
    CodeUse { order: Key, offer: Offer },
    /// The catalog was edited in a way that changes no number.
    Edit,
}

/// Something that an erasure remembers, so that it does not count again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trace {
    /// An id, whose earlier history is not imported again.
    Id(Customer),
    /// An order that not only pages have reported.
    Order(Key),
    /// An order that has converted an offer.
    Conversion(Key),
    /// The person for whom the reports have counted such an order.
    Buyer(Key, Customer),
    /// A refund that was not imported.
    Refund(Key),
    /// An order's use of an offer's code.
    Redemption(Key, Offer),
    /// Such a use that was undone.
    CodeRefund(Key, Offer),
}

impl Fact {
    /// Returns the decision that the fact names.
    pub(super) fn decision(self) -> Option<Key> {
        match self {
            Fact::Outcome { decision, .. } | Fact::Order { claim: Some(Claim::Named(_, decision)), .. } => decision,
            _ => None,
        }
    }
}

/// An arm of the experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Arm {
    /// Gets offers.
    Treatment,
    /// Gets none.
    Control,
}

/// The type of an outcome that is no order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The offer was shown.
    Impression,
    /// The offer was clicked.
    Click,
}

/// The reference from an order to an offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// The sender names the offer, and perhaps the decision.
    Named(Offer, Option<Key>),
    /// The order lists the offer's shared code.
    Coupon(Offer),
    /// The sender names an erased decision, which gives the order only its foreign currency.
    Currency,
}

impl Entry {
    /// Returns true if `other` is a retry. A page's clicks of one offer under one id are one message for the day.
    pub fn is_same_message(&self, other: Entry) -> bool {
        let is_daily = self.source == Source::Page && matches!(self.fact, Fact::Outcome { action: Action::Click, .. });
        *self == Entry { key: if is_daily { self.key } else { other.key }, ..other }
    }

    /// Returns true if two entries of one person report the same fact. The reports of one order stay apart, because each can add to it.
    pub(super) fn is_same_fact(&self, other: &Entry) -> bool {
        match (self.fact, other.fact) {
            (Fact::Outcome { decision: Some(_), .. }, _) => self.fact == other.fact,
            (Fact::Refund { order, refund, .. }, Fact::Refund { order: other_order, refund: other_refund, .. }) => {
                order == other_order && refund == other_refund
            }
            (Fact::CodeRefund { .. } | Fact::CodeUse { .. }, _) | (_, Fact::CodeUse { .. }) => self == other,
            _ => self.key == other.key && self.source == other.source,
        }
    }
}
