//! Bodies of `respond` and `release`.

use proffer_engine::model::settings::currency::Currency;
use proffer_engine::record;
use proffer_engine::value::Value;

use crate::wire::field::{Customer, Name};

record! {
    /// An outcome of a proposition.
    pub struct Respond {
        /// The customer who responded.
        pub customer_id: Customer => "customerId",
        /// The id of the decision that proposed the offer.
        pub recommendation_id: Option<String> => "recommendationId" = None,
        /// Rank of the proposition in that decision, from 1.
        pub rank: Option<u16> => "rank" = None,
        /// The offer, by id or exact name.
        pub offer_id: Option<Name> => "offerId" = None,
        /// The creative, by id or exact name.
        pub creative_id: Option<Name> => "creativeId" = None,
        /// The key of the outcome, such as `impression`, `click` or `conversion`.
        pub outcome: Name => "outcome",
        /// An idempotency key: retries with the same key count once. The `Idempotency-Key` header is an alternative.
        pub idempotency_key: Option<Name> => "idempotencyKey" = None,
        /// The value of a conversion, usually money. A negative value refunds the order `orderId`.
        pub conversion_value: Option<f64> => "conversionValue" = None,
        /// The id of the reported order. An order counts once in each experiment and metric, however often it is
        /// reported.
        pub order_id: Option<Name> => "orderId" = None,
        /// Identifies a refund of the order, so that the refund counts once. Without a value, it cancels the rest of the order.
        pub refund_id: Option<Name> => "refundId" = None,
        /// The currency of the value, such as `JPY`. The default is that of the named decision, or else the reporting currency.
        /// A refund has the currency of its order.
        pub currency: Option<Currency> => "currency" = None,
        /// The client's time of the outcome. It is stored, but counts and windows use the time of arrival.
        pub timestamp: Option<String> => "timestamp" = None,
        /// Free-form details of the outcome. For an opt-out, `scope` sets what the customer opts out of.
        pub outcome_details: Option<Value> => "outcomeDetails" = None,
    }
}

record! {
    /// A request to release the cap units that a decision reserved.
    pub struct Release {
        /// The customer of the decision.
        pub customer_id: Customer => "customerId",
        /// The id of the decision.
        pub recommendation_id: String => "recommendationId",
        /// Ranks of the propositions to release, from 1. Empty means all.
        pub ranks: Vec<u16> => "ranks" = Vec::new(),
    }
}
