//! Client-side interpretation of the responses to calls.

use proffer_chaos::history::{Budget, Call, CallResult, Responded};
use serde_json::Value;

use super::{FEED, Kept, NUMBER, Offer, PACED_PRIORITY, Role, Workload, header};
use crate::sim::host::Reply;
use crate::sim::seed::Draws;

/// Acknowledged outcomes that are kept to be sent again.
const KEPT_MAX: usize = 400;

/// Parses the result of reporting an outcome.
pub(crate) fn responded(reply: &Reply) -> Responded {
    serde_json::from_value(reply.body.clone()).unwrap_or_default()
}

/// Parses the balance of a cap. A missing field gets a value that breaks every sum.
pub(crate) fn budget(reply: &Reply) -> Budget {
    let of = |name: &str| reply.body[name].as_i64().unwrap_or(i64::MIN / 8);
    let free = of("free");
    let reserved = of("reserved");
    let spent = of("spent");
    Budget { limit: of("limit"), pool: of("pool"), in_flight: of("inFlight"), free, reserved, spent }
}

impl Workload {
    pub(super) fn understand(&mut self, number: usize, reply: &Reply) -> CallResult {
        let client = &mut self.clients[number];
        let Some(wish) = &client.wish else { return CallResult::Done };
        let body = &reply.body;
        match &wish.call {
            Call::Recommend { customer, .. } => {
                let entries = body["decisions"].as_array().cloned().unwrap_or_default();
                let id = body["recommendationId"].as_str().unwrap_or_default().to_owned();
                let offers: Vec<String> =
                    entries.iter().filter_map(|entry| entry["offerId"].as_str().map(str::to_owned)).collect();
                client.proposed = entries
                    .iter()
                    .filter_map(|entry| {
                        Some((
                            customer.clone(),
                            id.clone(),
                            entry["rank"].as_u64()?,
                            entry["offerId"].as_str()?.to_owned(),
                        ))
                    })
                    .collect();
                let sees = wish.body.as_ref().is_some_and(|body| body["channel"] == FEED).then(|| customer.clone());
                // Only what takes units is written, and known again.
                let takes = entries.iter().any(|entry| entry["expiresAt"].is_string());
                self.recommendation_ids.insert(id.clone(), takes);
                if let Some(key) = wish.key.as_ref().filter(|key| takes || self.decided.contains_key(*key)) {
                    let first = self.decided.entry(key.clone()).or_insert_with(|| (id.clone(), offers.clone()));
                    if first.0 != id {
                        self.violations.push(format!("{key} led to two decisions: {} and {id}", first.0));
                    }
                    if offers.iter().any(|offer| !first.1.contains(offer)) {
                        self.violations.push(format!("{key} led to {:?}, then to {offers:?}", first.1));
                    }
                    let kept = Kept {
                        operation: wish.operation as u64,
                        path: "/recommend",
                        body: wish.body.clone().unwrap_or_default(),
                        key: key.clone(),
                    };
                    keep(&mut self.kept, kept, &self.draws);
                }
                entries.iter().for_each(|entry| self.check_paced(entry));
                if let Some(customer) = sees {
                    self.see(customer, &id, &offers);
                }
                CallResult::Decided { offers }
            }
            Call::Respond { .. } | Call::Repeat { .. } => {
                let responded = responded(reply);
                self.tally.duplicates += u64::from(responded.duplicate);
                if let (Call::Respond { key, .. }, Some(sent)) = (&wish.call, &wish.body) {
                    let kept = Kept {
                        operation: wish.operation as u64,
                        path: "/respond",
                        body: sent.clone(),
                        key: key.clone(),
                    };
                    keep(&mut self.kept, kept, &self.draws);
                }
                CallResult::Responded(responded)
            }
            &Call::Order { order, refund } => {
                self.note_order(order, refund, body);
                CallResult::Done
            }
            Call::WriteProfile { .. } => CallResult::Done,
            Call::Exclude { .. } => {
                // That of the write: the entity may be newer, by what somebody else wrote since.
                self.excluded_at = self.excluded_at.max(header(reply, "x-catalog-revision").unwrap_or(0));
                CallResult::Done
            }
            Call::Create { .. } => {
                let id = body["id"].as_str().unwrap_or_default().to_owned();
                let name = body["name"].as_str().unwrap_or_default().to_owned();
                let is_limited = body["caps"].as_array().is_some_and(|caps| !caps.is_empty());
                self.offers.push(Offer { id: id.clone(), name, role: Role::Fleeting { is_limited } });
                CallResult::Created { offer: id }
            }
            Call::ReadProfile { .. } => CallResult::Profile { value: body["attributes"]["number"].as_u64() },
            Call::ReadBudget { .. } => CallResult::Budget(budget(reply)),
            Call::Edit { .. } => CallResult::Revised { revision: header(reply, "x-catalog-revision").unwrap_or(0) },
            Call::ReadOffer { .. } => CallResult::Offer {
                catalog: header(reply, "x-catalog-revision").unwrap_or(0),
                revision: body["revision"].as_u64().unwrap_or(0),
                value: body["description"].as_str().and_then(|text| text.parse().ok()),
            },
        }
    }
}

impl Workload {
    /// Pacing only ever lowers a score, and leaves something of it.
    fn check_paced(&mut self, entry: &Value) {
        let is_paced = |offer: &Offer| entry["offerId"] == *offer.id && matches!(offer.role, Role::Paced { .. });
        let Some(score) = entry["score"].as_f64().filter(|_| self.offers.iter().any(is_paced)) else { return };
        let unpaced = PACED_PRIORITY as f64 / 100.0;
        self.tally.paced += u64::from(score < unpaced);
        if !(0.0..=unpaced).contains(&score) {
            self.violations.push(format!("a paced offer scores {score}, and {unpaced} without pacing"));
        }
    }

    /// A customer sees what a decision proposes: no more often than a policy lets them.
    fn see(&mut self, customer: String, decision: &str, offers: &[String]) {
        for offer in offers {
            let Some(Role::Policed { limit }) =
                self.offers.iter().find(|known| known.id == *offer).map(|known| known.role)
            else {
                continue;
            };
            let seen = self.shown.entry((customer.clone(), offer.clone())).or_default();
            seen.insert(decision.to_owned());
            if seen.len() as u64 > limit {
                let what = format!("{customer} is shown {offer} {} times, and a policy allows {limit}", seen.len());
                self.violations.push(what);
            }
        }
    }

    /// Returns the customer data that a decision read and reported, if the decision was made for the first time.
    pub(super) fn read_by(&self, number: usize, reply: &Reply) -> Option<(String, Option<u64>)> {
        let Call::Recommend { customer, key } = &self.clients[number].wish.as_ref()?.call else { return None };
        if key.as_ref().is_some_and(|key| self.decided.contains_key(key)) {
            return None;
        }
        let mut entries = reply.body["decisions"].as_array()?.iter();
        let number = entries.find_map(|entry| entry["personalization"].get(NUMBER))?;
        Some((customer.clone(), number.as_u64().or_else(|| number.as_f64().map(|number| number as u64))))
    }
}

/// Keeps an answer; beyond the room there is, in place of a drawn one.
fn keep(kept: &mut Vec<Kept>, new: Kept, draws: &Draws) {
    if kept.len() < KEPT_MAX {
        kept.push(new);
    } else {
        let place = usize::try_from(draws.below(KEPT_MAX as u64)).unwrap_or(0);
        kept[place] = new;
    }
}
