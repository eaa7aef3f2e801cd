//! The body of `events`.

use proffer_engine::model::settings::currency::Currency;
use proffer_engine::record;

use crate::wire::field::{Customer, Facts, Name};

record! {
    /// A customer event, such as a purchase or a sign-up, that metrics can count.
    pub struct Event {
        /// The customer of the event.
        pub customer_id: Customer => "customerId",
        /// The event type: a name that metrics match on.
        pub event_type: Name => "type",
        /// The event's amount, such as money, minutes or items. With an `orderId`, a negative value refunds that order.
        /// Such an event needs a `refundId`, unless it has a `currency`, or its type is known to be about money.
        pub value: Option<f64> => "value" = None,
        /// The offer that the event is about, by id or exact name.
        pub offer_id: Option<Name> => "offerId" = None,
        /// The event's channel, by name.
        pub channel: Option<Name> => "channel" = None,
        /// The event's channel, by id or exact name.
        pub channel_id: Option<Name> => "channelId" = None,
        /// Properties of the event, by which metrics can filter and group.
        pub properties: Facts => "properties" = Facts::default(),
        /// An idempotency key: retries with the same key count once. The `Idempotency-Key` header is an alternative.
        pub idempotency_key: Option<Name> => "idempotencyKey" = None,
        /// The id of the reported order. An order counts once in each experiment and metric, however often it is
        /// reported.
        pub order_id: Option<Name> => "orderId" = None,
        /// Your id for a refund of the order in `orderId`. A refund counts once, however often it is reported. Send the
        /// amount as a negative `value`, or omit `value` to refund all that remains of the order.
        pub refund_id: Option<Name> => "refundId" = None,
        /// The currency of the value, such as `JPY`. The default is the tenant's reporting currency, or for a refund the order's currency.
        pub currency: Option<Currency> => "currency" = None,
        /// The time at which metrics count the event, in ISO 8601 with an offset. The default is now.
        pub timestamp: Option<String> => "timestamp" = None,
    }
}
