//! Calls about a promotion code, their verdicts, and the command that holds units for a cart (docs/adr/0068).

use std::ops::Range;

use bincode::{Decode, Encode};

use crate::budget::message::AccountId;
use crate::keys::{CustomerId, Micros, OfferKey, TenantId};
use crate::model::code_pool::CodeTerms;
use crate::profile::command::{CapTake, DecisionId};
use crate::profile::state::codes::{CodeHold, PersonalCode};
use crate::time::Timestamp;

/// A shop's call about one code of one customer.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct CodeCall {
    /// The action to take.
    pub step: CodeStep,
    /// The code as the customer entered it.
    pub code: String,
    /// The shop's id of the cart.
    pub cart: String,
    /// The cart's value before the discount, if the shop sent it.
    pub subtotal: Option<Micros>,
    /// The end of the block, if the customer or the cart has had too many wrong codes.
    pub blocked_until: Option<Timestamp>,
    /// The [fingerprint](crate::keys::CustomerId::fingerprint) of the id that the shop has sent, which may be a merged one.
    pub redeemer: u32,
}

/// The action of a [`CodeCall`].
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum CodeStep {
    /// Test the code, and take nothing.
    Check,
    /// Reserve a unit of every limit for the cart.
    Hold,
    /// Use the code for the order with this id.
    Redeem(String),
    /// End the cart's hold.
    Release,
    /// Undo the redemption of the order with this id.
    Refund(String),
}

/// The answer to a [`CodeCall`].
pub type Verdict = Result<Accepted, Rejection>;

/// A valid code.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Accepted {
    /// The id of the code's offer.
    pub offer_id: String,
    /// The discount.
    pub terms: CodeTerms,
    /// The end of a hold; `None` for other steps.
    pub expires_at: Option<Timestamp>,
    /// True if the order was already redeemed, or refunded, so that the call changed nothing.
    pub is_repeat: bool,
}

/// The reason why a code is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub enum Rejection {
    /// The code does not exist, is revoked, belongs to another customer, or its promotion has not begun.
    UnknownCode,
    /// The customer has no redemption of the code for this order.
    UnknownOrder,
    /// The customer or the cart has had too many wrong codes, and is blocked until this time.
    TooManyTries(Timestamp),
    /// The pool or the offer is no longer active, is outside its schedule, or is excluded.
    Unavailable,
    /// The customer fails the offer's eligibility or one of its rules.
    Ineligible,
    /// The cart's subtotal is below the minimum.
    BelowMinimum,
    /// The customer has reached a profile cap, or the code was imported as redeemed.
    CustomerLimit,
    /// Every unit of a global cap is held or redeemed.
    SoldOut,
    /// The order's redemption was refunded, so the order cannot use the code again.
    Refunded,
    /// The order's redemption was erased with its customer, and cannot be refunded.
    ErasedOrder,
}

/// A valid code for which the customer's shard lacks units. Other shards or the ledger may have them.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Shortage {
    /// The code's offer.
    pub offer: OfferKey,
    /// The accounts that lack units, each with the amount that one redemption takes.
    pub accounts: Vec<(AccountId, u64)>,
    /// The answer if the units exist.
    pub accepted: Accepted,
}

/// A command that replaces a customer's hold on an offer. It takes all of its units, or changes nothing.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Hold {
    /// The id of the tenant.
    pub tenant: TenantId,
    /// The id of the customer.
    pub customer: CustomerId,
    /// The offer whose code is held.
    pub offer: OfferKey,
    /// XXH3-64 of the cart's id.
    pub cart: DecisionId,
    /// One unit of each cap on redemptions.
    pub units: Vec<CapTake>,
    /// The promise, with its end. `None` only ends the hold of this cart.
    pub promise: Option<CodeHold>,
}

/// A command that changes a customer's personal codes. It is safe to repeat.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct CodeUpdate {
    /// The id of the tenant.
    pub tenant: TenantId,
    /// The id of the customer.
    pub customer: CustomerId,
    /// A code that an import gives to the customer.
    pub added: Option<PersonalCode>,
    /// The customer's codes that can never work again.
    pub removed: Vec<PersonalCode>,
    /// The numbers of revoked codes that the shard would give out next. It spends their units instead.
    pub skipped: Vec<(AccountId, Range<u64>)>,
}

impl CodeStep {
    /// Returns the id of the order that the step redeems or refunds.
    pub fn order_id(&self) -> Option<&str> {
        match self {
            CodeStep::Redeem(id) | CodeStep::Refund(id) => Some(id),
            CodeStep::Check | CodeStep::Hold | CodeStep::Release => None,
        }
    }
}
