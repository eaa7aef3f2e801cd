//! A shop that reports orders and refunds. It sends a refund again under new keys and by both routes, so only the `refundId` makes it count once.
//! It also imports an order of the customer's past, again and again. That order counts once in the revenue, and never in the cap.

use std::collections::BTreeMap;

use proffer_chaos::history::Call;
use serde_json::{Value, json};

use super::{Wish, Workload};

/// The name of the offer that is ordered. Its global cap counts conversions.
pub const ORDERED: &str = "ordered";
/// The name of the metric that adds up a customer's orders.
pub const REVENUE: &str = "revenue";
/// The number of equal refunds that make a full refund.
const PARTS: u64 = 2;
/// The amount of one such refund.
const PART: u64 = 50;
/// The number that stands for the import of the past order, among the numbers of refunds.
const IMPORT: u64 = PARTS;
/// The value of the past order.
const PAST_VALUE: u64 = 7;

/// One order, by a customer of its own.
#[derive(Clone, Debug)]
pub struct Order {
    /// The customer.
    pub customer: String,
    /// True once the order was acknowledged with a unit of the cap, and false once it was acknowledged as past the cap.
    pub took_unit: Option<bool>,
    /// The refunds and the import that were sent, by number, and whether each was acknowledged.
    pub refunds: BTreeMap<u64, bool>,
}

impl Order {
    /// Returns the body that reports the order. It is the same for every attempt.
    pub fn body(&self) -> Value {
        json!({"customerId": self.customer, "offerId": ORDERED, "outcome": "conversion", "orderId": "1",
            "conversionValue": PARTS * PART, "idempotencyKey": "order"})
    }

    /// Returns the path and the body of a refund or of the import. `attempt` chooses a refund's route and idempotency key.
    pub fn refund(&self, number: u64, attempt: u64) -> (&'static str, Value) {
        if number == IMPORT {
            let line = json!({"customerId": self.customer, "timestamp": "2020-01-01", "offerId": ORDERED,
                "outcome": "conversion", "value": PAST_VALUE});
            return ("/import/history", line);
        }
        let mut body = json!({"customerId": self.customer, "orderId": "1", "refundId": number.to_string(),
            "idempotencyKey": attempt.to_string()});
        let value = json!(-(PART as i64));
        if attempt.is_multiple_of(2) {
            (body["type"], body["value"]) = (json!("refund"), value);
            return ("/events", body);
        }
        (body["offerId"], body["outcome"], body["conversionValue"]) = (json!(ORDERED), json!("conversion"), value);
        ("/respond", body)
    }

    /// Returns the order's value once all of its refunds have counted.
    pub fn value(&self) -> u64 {
        (PARTS - self.refunds.range(..IMPORT).count() as u64) * PART
    }

    /// Returns the customer's revenue once all calls have counted.
    pub fn revenue(&self) -> u64 {
        self.value() + u64::from(self.refunds.contains_key(&IMPORT)) * PAST_VALUE
    }
}

impl Workload {
    /// Makes `wish` a new order, or a refund of a recent one.
    pub(super) fn order_or_refund(&mut self, wish: &mut Wish, unique: u64) {
        let recent = self.orders.len().saturating_sub(1 + self.draws.below(4) as usize);
        let is_refund =
            self.draws.below(4) > 0 && self.orders.get(recent).is_some_and(|order| order.took_unit.is_some());
        let (order, refund, (path, body)) = if is_refund {
            let number = if unique.is_multiple_of(4) { IMPORT } else { self.draws.below(PARTS) };
            self.orders[recent].refunds.entry(number).or_default();
            (recent, Some(number), self.orders[recent].refund(number, unique))
        } else {
            let order = Order { customer: format!("buyer-{unique}"), took_unit: None, refunds: BTreeMap::new() };
            let body = order.body();
            self.orders.push(order);
            (self.orders.len() - 1, None, ("/respond", body))
        };
        wish.call = Call::Order { order: order as u64, refund };
        (wish.method, wish.path, wish.body, wish.is_harmless) = ("POST", path.to_owned(), Some(body), true);
    }

    /// Notes the answer to an order or to one of its refunds.
    pub(super) fn note_order(&mut self, order: u64, refund: Option<u64>, answer: &Value) {
        let order = &mut self.orders[order as usize];
        match refund {
            None => order.took_unit = Some(answer["overCap"] == false),
            Some(IMPORT) => drop(order.refunds.insert(IMPORT, true)),
            Some(number) => {
                if order.refunds.insert(number, true) == Some(true) && answer["repeat"] != true {
                    self.violations.push(format!("refund {number} of {} counted twice", order.customer));
                }
                self.tally.returned += u64::from(order.took_unit == Some(true) && order.value() == 0);
            }
        }
    }
}
