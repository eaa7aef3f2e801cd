//! Translates the steps of a history into HTTP requests.

use std::collections::BTreeMap;

use proffer_oracle::ledger::{Action, Arm, Claim, Customer, Entry, Fact, Key, OFFERS, Offer};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::histories::{Route, Step, arm_of};

/// One run of a history. Each run has its own customers and keys, so that many can share a node.
#[derive(Default)]
pub struct Run {
    pub number: u32,
    /// The `recommendationId` of each decision so far.
    pub recommendations: BTreeMap<Key, Value>,
    /// The answer to each decision of a page.
    pub page_answers: BTreeMap<Key, Value>,
    /// The path and the body that undo the edit in force.
    pub inverse: Option<(String, Value)>,
}

/// Joins two objects, and leaves out their null fields.
fn joined(mut body: Value, more: Value) -> Value {
    let fields = body.as_object_mut().unwrap();
    fields.extend(more.as_object().unwrap().clone());
    fields.retain(|_, value| !value.is_null());
    body
}

pub fn outcome_name(action: Action) -> &'static str {
    match action {
        Action::Impression => "impression",
        Action::Click => "click",
    }
}

impl Run {
    /// Returns an id that falls into the customer's arm, by the formula in docs/reference/experiments.md.
    pub fn customer_id(&self, customer: Customer) -> String {
        let is_held_out = |id: &String| xxh3_64(format!("default\0holdout\0test\0{id}").as_bytes()) < u64::MAX / 2;
        let mut ids = (0..100).map(|attempt| format!("{customer}-{}-{attempt}", self.number));
        ids.find(|id| is_held_out(id) == (arm_of(customer) == Arm::Control)).unwrap()
    }

    fn id(&self, key: Key) -> String {
        format!("{}-{key}", self.number)
    }

    fn recommendation(&self, decision: Option<Key>) -> Option<&Value> {
        self.recommendations.get(&decision?)
    }

    /// Returns the method, the path and the body of a step's call.
    pub fn request(&self, step: &Step) -> (&'static str, String, Value) {
        let profile = format!("/api/v1/profiles/{}", self.customer_id(step.entry.customer));
        let choice = |verb: &str, offer: Option<Offer>| {
            let scope = json!({"scope": offer.map_or("all", |_| "offer"), "id": offer});
            ("PATCH", format!("{profile}/preferences"), json!({verb: [scope]}))
        };

        match step.entry.fact {
            Fact::OptOut { offer } => choice("optOut", offer),
            Fact::OptIn { offer } => choice("optIn", offer),
            Fact::Erasure => ("DELETE", profile, Value::Null),
            _ => {
                let (path, body) = self.post(step);
                ("POST", path, body)
            }
        }
    }

    /// Returns the path and the body of a step's `POST`.
    fn post(&self, step: &Step) -> (String, Value) {
        match step.route {
            Route::Page(_) | Route::Edit(_) => panic!("the driver makes several calls for {step}"),
            Route::Api | Route::Respond(_) => self.api_request(step),
            Route::Tracking | Route::PageTracking => {
                ("/v1/batch".to_owned(), json!({"batch": [self.message(step.entry)]}))
            }
            Route::History => ("/api/v1/import/history".to_owned(), self.history_line(step.entry)),
            Route::Removal => {
                ("/api/v1/import/history".to_owned(), joined(self.history_line(step.entry), json!({"deleted": true})))
            }
        }
    }

    fn api_request(&self, step: &Step) -> (String, Value) {
        let customer = self.customer_id(step.entry.customer);
        let checkout = |order, code: Offer| json!({"code": code, "cartId": self.id(order), "orderId": self.id(order)});
        let outcome = |name: &str, offer: Offer, decision| json!({"outcome": name, "offerId": offer, "recommendationId": self.recommendation(decision)});

        let (path, body) = match step.entry.fact {
            Fact::Proposition { offer, is_foreign, .. } => {
                let others: Vec<_> = OFFERS.into_iter().filter(|other| *other != offer).collect();
                let body = json!({"channel": "web", "decisionFlowKey": "test", "excludeOffers": others});
                ("recommend", joined(body, json!({"currency": is_foreign.then_some("GBP")})))
            }
            Fact::Outcome { action, offer, decision } => ("respond", outcome(outcome_name(action), offer, decision)),
            Fact::Donation { amount } => ("events", json!({"type": "Donated", "value": amount})),
            Fact::Order { order, amount, claim: Some(Claim::Named(offer, decision)) } => {
                let total = json!({"orderId": self.id(order), "conversionValue": amount});
                ("respond", joined(outcome("conversion", offer, decision), total))
            }
            Fact::Order { order, amount, .. } => {
                ("events", json!({"type": "Order Completed", "orderId": self.id(order), "value": amount}))
            }
            Fact::Refund { order, refund, amount } => {
                let value = amount.map(|amount| -amount);
                let (path, body) = match step.route {
                    Route::Respond(offer) => {
                        ("respond", json!({"outcome": "conversion", "offerId": offer, "conversionValue": value}))
                    }
                    _ => ("events", json!({"type": "Order Refunded", "value": value})),
                };
                (path, joined(body, json!({"orderId": self.id(order), "refundId": self.id(refund)})))
            }
            Fact::Redemption { order, offer } => ("redemptions/redeem", checkout(order, offer)),
            Fact::CodeRefund { order, offer } => ("redemptions/refund", checkout(order, offer)),
            Fact::Merge { from } => {
                return (format!("/api/v1/profiles/{customer}/merge"), json!({"from": self.customer_id(from)}));
            }
            fact => panic!("no POST reports {fact:?}"),
        };

        let key = matches!(path, "respond" | "events").then(|| self.id(step.entry.key));
        (format!("/api/v1/{path}"), joined(body, json!({"customerId": customer, "idempotencyKey": key})))
    }

    fn message(&self, entry: Entry) -> Value {
        let promotion = |offer: Offer, decision| {
            joined(json!({"promotion_id": offer}), json!({"recommendationId": self.recommendation(decision)}))
        };

        let (event, properties) = match entry.fact {
            Fact::Outcome { action: Action::Impression, offer, decision } => {
                ("Promotion Viewed", promotion(offer, decision))
            }
            Fact::Outcome { action: Action::Click, offer, decision } => {
                ("Promotion Clicked", promotion(offer, decision))
            }
            Fact::Donation { amount } => ("Donated", json!({"value": amount})),
            Fact::Order { order, amount, claim } => {
                let claim = match claim {
                    Some(Claim::Named(offer, decision)) => promotion(offer, decision),
                    Some(Claim::Coupon(offer)) => json!({"coupon": offer}),
                    Some(Claim::Currency) | None => json!({}),
                };
                ("Order Completed", joined(claim, json!({"order_id": self.id(order), "total": amount})))
            }
            Fact::Refund { order, refund, amount } => {
                let ids = json!({"order_id": self.id(order), "refund_id": self.id(refund)});
                ("Order Refunded", joined(ids, json!({"total": amount})))
            }
            fact => panic!("no tracking message reports {fact:?}"),
        };

        let user = self.customer_id(entry.customer);
        json!({"type": "track", "userId": user, "messageId": self.id(entry.key), "event": event, "properties": properties})
    }

    fn history_line(&self, entry: Entry) -> Value {
        let line = match entry.fact {
            Fact::Outcome { action, offer, .. } => json!({"outcome": outcome_name(action), "offerId": offer}),
            Fact::Donation { amount } => json!({"type": "Donated", "value": amount}),
            Fact::Order { order, amount, claim: Some(Claim::Named(offer, _)) } => {
                json!({"outcome": "conversion", "offerId": offer, "orderId": self.id(order), "value": amount})
            }
            fact => panic!("no history line reports {fact:?}"),
        };

        let customer = self.customer_id(entry.customer);
        joined(line, json!({"customerId": customer, "id": self.id(entry.key), "timestamp": "2026-06-01T09:00:00Z"}))
    }
}
