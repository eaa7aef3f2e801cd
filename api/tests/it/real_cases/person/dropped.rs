//! Random outcomes of a device that is evicted, expires and signs in, compared with a naive set of what was reported.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_fuzz::{Choices, soak_or};
use serde_json::{Value, json};

use super::decisions::{evict, outcome_of, report};
use super::undoing::{DEVICE, delete, link, person_of};
use super::{random_bytes, status, wait_days};
use crate::real_cases::Shop;
use crate::real_cases::refunds::with;

/// The days that a history may last. The default outcome window is a day longer.
const DAYS: u64 = 89;

/// The naive model: an outcome counts once for each decision, however often the device's profile was dropped.
#[derive(Default)]
struct Reported {
    decisions: Vec<Value>,
    /// The decisions before this index are from before the end of a link, so the device's outcomes may be refused.
    first_own: usize,
    /// The accepted outcomes, each with the index of its decision.
    outcomes: BTreeSet<(usize, &'static str)>,
    person: Option<&'static str>,
    days: u64,
}

impl Reported {
    async fn step(&mut self, shop: &Shop, choices: &mut Choices<'_>, number: u32) {
        shop.node.clock.advance(Duration::from_millis(1));
        match choices.below(12) {
            0 | 1 => self.decisions.push(shop.recommend(DEVICE).await),
            2 | 3 if self.person.is_none() => evict(shop).await,
            4 => {
                let days = (*choices.pick(&[2, 31, 31])).min(DAYS - self.days);
                self.days += days;
                wait_days(shop, days).await;
                if self.person.is_some() && person_of(shop, DEVICE).await == DEVICE {
                    self.end_link();
                }
            }
            5 if self.person.is_none() => {
                let person = *choices.pick(&["ann", "ben"]);
                link(shop, DEVICE, person).await;
                self.person = Some(person);
            }
            6 if self.person.is_some() && choices.flag() => {
                delete(shop, &format!("{DEVICE}/alias")).await;
                self.end_link();
            }
            _ if self.decisions.is_empty() => self.decisions.push(shop.recommend(DEVICE).await),
            _ => self.respond(shop, choices, number).await,
        }
    }

    fn end_link(&mut self) {
        self.person = None;
        self.first_own = self.decisions.len();
    }

    async fn respond(&mut self, shop: &Shop, choices: &mut Choices<'_>, number: u32) {
        let index = choices.below(self.decisions.len());
        let outcome = *choices.pick(&["impression", "click", "conversion"]);
        let named = self.person.filter(|_| choices.flag()).unwrap_or(DEVICE);
        let body = with(outcome_of(&self.decisions[index], outcome, &number.to_string()), json!({"customerId": named}));

        match status(shop, "POST", "respond", body).await {
            200 => self.outcomes.extend([(index, "impression"), (index, outcome)]),
            404 if index < self.first_own => {}
            status => panic!("step {number}: {status} for the {outcome} of decision {index} under {named}"),
        }
    }

    fn count(&self, wanted: &str) -> u64 {
        self.outcomes.iter().filter(|(_, outcome)| *outcome == wanted).count() as u64
    }
}

#[tokio::test(start_paused = true)]
async fn each_outcome_of_a_dropped_visitors_decision_counts_exactly_once() {
    for seed in 0..soak_or(12, 4) {
        println!("seed {seed}");
        let shop = Shop::open().await;
        // Without a cap, a decision is stored only by its first outcome.
        let caps = if seed % 2 == 0 { json!([]) } else { json!([{"scope": "profile", "limit": 1000}]) };
        shop.import(json!({"offers": [{"id": "a", "name": "A", "status": "active", "caps": caps}]})).await;

        let bytes = random_bytes(seed);
        let mut choices = Choices::new(&bytes);
        let mut reported = Reported::default();
        for number in 0..40 {
            reported.step(&shop, &mut choices, number).await;
        }

        let report = report(&shop).await;
        for outcome in ["impression", "click", "conversion"] {
            let counted = report[format!("{outcome}s")].as_u64().unwrap_or(0);
            assert_eq!(counted, reported.count(outcome), "{outcome}s");
        }
    }
}
