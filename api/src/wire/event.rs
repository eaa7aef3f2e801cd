//! The body of `events`.

use proffer_engine::model::settings::currency::Currency;
use proffer_engine::record;

use crate::wire::field::{Customer, Facts, Name};

record! {
    /// Something that happened to a customer, for metrics to count.
    pub struct Event {
        /// The customer of the event.
        pub customer_id: Customer => "customerId",
        /// The event type: a name that metrics match on.
        pub event_type: Name => "type",
        /// Its number: money, minutes, items. With an `orderId`, a negative value refunds that order.
        pub value: Option<f64> => "value" = None,
        /// The offer it is about, by id or exact name.
        pub offer_id: Option<Name> => "offerId" = None,
        /// The channel it happened on, by name.
        pub channel: Option<Name> => "channel" = None,
        /// The channel, by id or exact name.
        pub channel_id: Option<Name> => "channelId" = None,
        /// More about it, for filters and groups.
        pub properties: Facts => "properties" = Facts::default(),
        /// Counts once under this key; the header `Idempotency-Key` says the same.
        pub idempotency_key: Option<Name> => "idempotencyKey" = None,
        /// The order that this reports. It counts once in each experiment and metric, however often it is reported.
        pub order_id: Option<Name> => "orderId" = None,
        /// Identifies a refund of the order, so that the refund counts once. Without a value, it cancels the rest of the order.
        pub refund_id: Option<Name> => "refundId" = None,
        /// The currency of the value, such as `JPY`. The default is the tenant's reporting currency, or for a refund the order's currency.
        pub currency: Option<Currency> => "currency" = None,
        /// Time of the event. It is validated and then discarded.
        pub timestamp: Option<String> => "timestamp" = None,
    }
}
