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
        /// The decision that proposed it.
        pub recommendation_id: Option<String> => "recommendationId" = None,
        /// Rank of the proposition in that decision, from 1.
        pub rank: Option<u16> => "rank" = None,
        /// The offer, by id or exact name.
        pub offer_id: Option<Name> => "offerId" = None,
        /// The creative, by id or exact name.
        pub creative_id: Option<Name> => "creativeId" = None,
        /// Outcome key.
        pub outcome: Name => "outcome",
        /// Counts once under this key; the header `Idempotency-Key` says the same.
        pub idempotency_key: Option<Name> => "idempotencyKey" = None,
        /// Money or value of a conversion. A negative value refunds the order `orderId`.
        pub conversion_value: Option<f64> => "conversionValue" = None,
        /// The order that this reports. It counts once in each experiment and metric, however often it is reported.
        pub order_id: Option<Name> => "orderId" = None,
        /// Identifies a refund of the order, so that the refund counts once. Without a value, it cancels the rest of the order.
        pub refund_id: Option<Name> => "refundId" = None,
        /// The currency of the value, such as `JPY`. The default is the tenant's reporting currency, or for a refund the order's currency.
        pub currency: Option<Currency> => "currency" = None,
        /// Time of the outcome. It is only stored.
        pub timestamp: Option<String> => "timestamp" = None,
        /// Free details; `scope` of an opt-out.
        pub outcome_details: Option<Value> => "outcomeDetails" = None,
    }
}

record! {
    /// Units to give back.
    pub struct Release {
        /// The customer of the decision.
        pub customer_id: Customer => "customerId",
        /// The id of the decision.
        pub recommendation_id: String => "recommendationId",
        /// Ranks of the propositions to release, from 1. Empty means all.
        pub ranks: Vec<u16> => "ranks" = Vec::new(),
    }
}
