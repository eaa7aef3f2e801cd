//! A line of an import of history.

pub(crate) mod expired_orders;
pub(crate) mod record_keys;
pub(crate) mod summary;

use proffer_engine::model::settings::currency::Currency;
use proffer_engine::profile::ledger::readings::{ExportPosition, MergedIds};
use proffer_engine::record;
use proffer_engine::time::Timestamp;

use crate::wire::field::{Customer, Facts, Name};

record! {
    /// An impression, outcome or event that another system has recorded.
    pub struct PastLine {
        /// The customer of the record.
        pub customer_id: Customer => "customerId",
        /// The time of the record, in ISO 8601. A time without an offset is in the tenant's time zone.
        /// A date means noon in the customer's time zone.
        pub timestamp: Name => "timestamp",
        /// The outcome, such as `impression` or `click`. Give this or `type`.
        pub outcome: Option<Name> => "outcome" = None,
        /// The type of an event, such as `purchase`.
        pub event_type: Option<Name> => "type" = None,
        /// The offer, by id or exact name. An outcome needs this or `creativeId`.
        pub offer_id: Option<Name> => "offerId" = None,
        /// The category that the offer had at the time, by id or exact name. The default is its present one.
        pub category_id: Option<Name> => "categoryId" = None,
        /// The creative, by id or exact name. It implies its offer, channel and placement.
        pub creative_id: Option<Name> => "creativeId" = None,
        /// The channel, by id or exact name.
        pub channel: Option<Name> => "channel" = None,
        /// The placement, by id or exact name. It implies its channel.
        pub placement_id: Option<Name> => "placementId" = None,
        /// The value of the outcome or event.
        pub value: Option<f64> => "value" = None,
        /// The currency of the value. The default is the tenant's reporting currency.
        pub currency: Option<Currency> => "currency" = None,
        /// Properties of an event, by which metrics can filter and group.
        pub properties: Facts => "properties" = Facts::default(),
        /// Your id for the record. Records with the same id, customer, offer and outcome or type count once.
        /// That includes a live call with this idempotency key or `messageId`.
        pub id: Option<Name> => "id" = None,
        /// Set by an export of profiles: a hash of the `id` that the record was imported with.
        pub id_hash: Option<Name> => "idHash" = None,
        /// Set by an export of profiles: a hash of the idempotency key or the `messageId` of the record's live call.
        pub key_hash: Option<Name> => "keyHash" = None,
        /// True if the record comes from a page's call. Only such a line gives way to a page's call with its id.
        pub from_page: bool => "fromPage" = false,
        /// True if the line is a record of its own. Otherwise it is refused if it may repeat a record whose id has expired,
        /// or if a call with its id cannot count in its place.
        pub distinct: bool => "distinct" = false,
        /// The order that the line reports, with its total as `value`, or that the line refunds.
        pub order_id: Option<Name> => "orderId" = None,
        /// Your id for a refund of the order. The line then has a negative `value`.
        pub refund_id: Option<Name> => "refundId" = None,
        /// The value in the reporting currency, at the rate of its time. The default uses today's rate.
        pub converted_value: Option<f64> => "convertedValue" = None,
        /// True if a holdout kept the outcome's offer from the customer. Caps then do not count the outcome.
        pub withheld: bool => "withheld" = false,
        /// `server` or `page`: the old system's reports have counted the order for such a sender. A live report of it is
        /// then a repeat, unless the order was only a page's and now comes from a server.
        pub reported_by: Option<Name> => "reportedBy" = None,
        /// Set by an export of profiles, on an impression that an outcome has implied. A view replaces it until this time.
        pub implied_until: Option<Name> => "impliedUntil" = None,
        /// Set by an export of profiles, on the conversion of a redemption. Its value rises with that of its order.
        pub follows_order: bool => "followsOrder" = false,
        /// Set by an export of profiles, on a conversion or a refund that does not count yet: `contact` or `order`.
        pub waits_for: Option<Name> => "waitsFor" = None,
        /// Set by an export of profiles, on a redemption and its refund: a hash that tells the redemptions of merged ids apart.
        pub redeemer: Option<u32> => "redeemer" = None,
        /// Set by an export of profiles: the periods of the calendar caps that began to count in a former time zone.
        pub cap_periods: Vec<CapPeriodLine> => "capPeriods" = Vec::new(),
        /// Set by an export of profiles: the keys of the offer's profile caps that must not count the record.
        pub exempt_caps: Vec<Name> => "exemptCaps" = Vec::new(),
        /// Set by an export of profiles: the names of the behavioral metrics that must not count the record.
        pub exempt_metrics: Vec<Name> => "exemptMetrics" = Vec::new(),
        /// In place of `outcome` or `type`: the total of records that the file does not list one by one.
        pub summary: Option<PastSummary> => "summary" = None,
        /// Numbers equal lines that have no `id`, from 1. Otherwise they count once.
        pub occurrence: u32 => "occurrence" = 1,
        /// Set by an export of profiles. The tenant that exported a record has counted it, and refuses it.
        pub exported_by: Option<Name> => "exportedBy" = None,
        /// Set by an export of profiles. A customer's lines replace those of earlier exports.
        pub exported_at: Option<Name> => "exportedAt" = None,
        /// Set by an export of profiles, so that an import can tell a filtered file from a complete one.
        pub export_position: Option<Name> => "exportPosition" = None,
        /// Set by an export of profiles, on a line without a record: the customer has no history there.
        pub empty: bool => "empty" = false,
        /// Set by an export of profiles, with `empty`: an earlier export may have had records of the id.
        pub had_history: bool => "hadHistory" = false,
        /// Set by an export of profiles, with `empty`: the id is an alias of this customer. The import merges the two.
        pub merged_into: Option<Customer> => "mergedInto" = None,
        /// Set by an export of profiles, in place of a record: orders that were reported under the id, and that another customer has.
        pub moved_orders: Vec<MovedOrderLine> => "movedOrders" = Vec::new(),
        /// Set by an export of profiles, with `movedOrders`: the customer who has those orders, if the export knows it.
        pub moved_to: Option<Customer> => "movedTo" = None,
        /// Set by an export of profiles, with `summary`: the expired orders that the customer's summaries count.
        /// An exported summary is refused without this field.
        pub expired_orders: Option<Vec<ExpiredOrderLine>> => "expiredOrders" = None,
        /// Set by an export of profiles, with `summary`: the period of the records with an id that the customer's summaries count.
        pub expired_ids: Option<PeriodLine> => "expiredIds" = None,
        /// True to remove the record that this line has imported before.
        pub deleted: bool => "deleted" = false,
    }
}

impl PastLine {
    /// Returns true if the line's outcome is `conversion`.
    pub fn is_conversion(&self) -> bool {
        self.outcome.as_ref().is_some_and(|outcome| &*outcome.0 == "conversion")
    }
}

record! {
    /// The period in which a calendar cap counts a record.
    pub struct CapPeriodLine {
        /// The `key` of one of the offer's profile caps.
        pub cap: Name => "cap",
        /// The start of the period.
        pub from: Name => "from",
        /// The end of the period.
        pub until: Name => "until",
    }
}

record! {
    /// The period of the records with an id that a customer's summaries count.
    pub struct PeriodLine {
        /// The start of the period.
        pub from: Name => "from",
        /// The end of the period.
        pub until: Name => "until",
        /// True if none of the records was imported from a file.
        pub only_calls: bool => "onlyCalls" = false,
        /// Hashes of the ids of the records that were imported from a file.
        pub hashes: Vec<Name> => "hashes" = Vec::new(),
    }
}

record! {
    /// An order that a merged id remembers, so that it does not count under that id again.
    pub struct MovedOrderLine {
        /// A hash of the `orderId`, as 16 hex digits.
        pub hash: Name => "hash",
        /// The time at which the id forgets the order.
        pub expires_at: Name => "expiresAt",
    }
}

record! {
    /// An expired order that the summaries of an export count.
    pub struct ExpiredOrderLine {
        /// The time of the order's first report.
        pub reported_at: Name => "reportedAt",
        /// A hash of the `orderId`, as 16 hex digits. Without it, the entry stands for all orders up to its time.
        pub hash: Option<Name> => "hash" = None,
    }
}

record! {
    /// A total for one metric, for one profile cap, or else of impressions for contact policies.
    pub struct PastSummary {
        /// The number of records. It must be 1 for a rolling window, which needs the time of each.
        pub count: u64 => "count",
        /// The behavioral metric, by id or exact name. The other fields name its group.
        pub metric: Option<Name> => "metric" = None,
        /// The `key` of a profile cap of the offer in `offerId`.
        pub cap: Option<Name> => "cap" = None,
        /// The offer, by id or exact name.
        pub offer_id: Option<Name> => "offerId" = None,
        /// The creative, by id or exact name.
        pub creative_id: Option<Name> => "creativeId" = None,
        /// The category, by id or exact name.
        pub category_id: Option<Name> => "categoryId" = None,
        /// The channel, by id or exact name.
        pub channel: Option<Name> => "channel" = None,
        /// The placement, by id or exact name.
        pub placement_id: Option<Name> => "placementId" = None,
        /// The value of the property that the metric groups by.
        pub property: Option<Name> => "property" = None,
        /// The sum of the metric's numbers. Required unless the metric is a count.
        pub sum: Option<f64> => "sum" = None,
        /// The smallest of those numbers. Required if there are several.
        pub min: Option<f64> => "min" = None,
        /// The largest of those numbers. Required if there are several.
        pub max: Option<f64> => "max" = None,
    }
}

/// Returns the `exportPosition` of a line.
pub(crate) fn write_position(ExportPosition { line, kind, total, since, merged }: &ExportPosition) -> String {
    let merged = merged.map(|MergedIds { at, filter }| format!("/{}/{filter:x}", at.0)).unwrap_or_default();
    format!("{line}/{}/{}/{total}/{}{merged}", kind.start, kind.end, since.0)
}

/// Parses the `exportPosition` of a line.
pub(crate) fn parse_position(text: &str) -> Option<ExportPosition> {
    let parts = Vec::from_iter(text.split('/'));
    let time = |part: &str| part.parse().ok().map(Timestamp);
    let (&[line, start, end, total, since], rest) = parts.split_first_chunk()?;
    let [Ok(line), Ok(start), Ok(end), Ok(total)] = [line, start, end, total].map(str::parse::<u32>) else {
        return None;
    };
    let merged = match *rest {
        [] => None,
        [at, filter] => Some(MergedIds { at: time(at)?, filter: u64::from_str_radix(filter, 16).ok()? }),
        _ => return None,
    };

    let position = ExportPosition { line, kind: start..end, total, since: time(since)?, merged };
    (position.kind.contains(&line) && end <= total).then_some(position)
}
