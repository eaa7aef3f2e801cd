//! Tries an authored rule on the largest input that a request may bring.

use super::evaluate::NEVER_SHOWN;
use super::facts::{OfferFacts, RequestFacts};
use super::predicate::Predicate;
use super::screens::Screen;
use crate::expr::{Meter, Spender};
use crate::keys::CustomerId;
use crate::limits::{LIST_ITEMS_MAX, REQUEST_TEXT_BYTES_MAX};
use crate::snapshot::flows::Flow;
use crate::snapshot::models::Models;
use crate::snapshot::{Snapshot, bitset};
use crate::value::Value;

impl Snapshot {
    /// Returns true if `spender` alone exceeds the work budget when every input is the longest allowed text or list.
    /// O(two budgets + offers + rules).
    pub fn can_exceed_budget(&self, spender: Spender) -> bool {
        let words = (0..LIST_ITEMS_MAX).map(|number| Value::text(format!("item-{number}")));
        let nobody = CustomerId::new("");
        [Value::text("x".repeat(REQUEST_TEXT_BYTES_MAX)), Value::list(words)].iter().any(|fact| {
            let facts = RequestFacts {
                facts: std::iter::repeat_n(fact, self.names.fact_count()).collect(),
                meter: Meter::new(self.shared.decision_steps),
                models: Models::new(self, self.shared.decision_steps, 0, (&self.tenant, &nobody)),
                ..RequestFacts::of_nothing(&self.shared.calendar)
            };
            Stress { snapshot: self, facts: &facts }.spend(spender);
            facts.meter.is_exceeded()
        })
    }
}

#[derive(Clone, Copy)]
struct Stress<'w, 'a> {
    snapshot: &'w Snapshot,
    facts: &'w RequestFacts<'a>,
}

impl<'w, 'a> Stress<'w, 'a> {
    fn spend(self, spender: Spender) {
        let shared = &*self.snapshot.shared;
        match spender {
            Spender::Rule(key) => match shared.wide_rules.iter().find(|(rule, _)| rule.key == key) {
                Some((rule, _)) => self.test(&rule.predicate),
                None => {
                    for at in self.offers() {
                        let own = at.block.own_rules(at.position);
                        own.filter(|rule| rule.key == key).for_each(|rule| _ = rule.predicate.holds(&at, NEVER_SHOWN));
                    }
                }
            },
            Spender::Guardrail(key) => {
                shared
                    .guardrails
                    .hard
                    .iter()
                    .filter(|screen| screen.spender() == spender)
                    .for_each(|screen| self.screen(screen));
                shared
                    .guardrails
                    .soft
                    .iter()
                    .filter(|(known, ..)| *known == key)
                    .for_each(|(_, predicate, _)| self.test(predicate));
            }
            Spender::Flow(key) => shared.flows.iter().filter(|flow| flow.key == key).for_each(|flow| self.flow(flow)),
            Spender::Model(key) => self.offers().for_each(|at| _ = at.estimate(key)),
            Spender::Policy(_) | Spender::Offer(_) | Spender::Metric(_) | Spender::Arbitration => {}
        }
    }

    fn flow(self, flow: &Flow) {
        let way = flow.fork.as_ref().and_then(|fork| fork.choose(self.facts)).unwrap_or(flow);
        way.screens.iter().for_each(|screen| self.screen(screen));
    }

    fn screen(self, screen: &Screen) {
        self.test(&self.snapshot.shared.parts.tests.values()[screen.test]);
    }

    fn test(self, test: &Predicate) {
        if test.looks_at_offers() {
            self.offers()
                .filter(|at| test.answer_from_offer(at).is_none())
                .for_each(|at| _ = test.holds(&at, NEVER_SHOWN));
        } else {
            test.holds_for_all(self.facts);
        }
    }

    /// Iterates over the active offers, and stops once the work budget is exceeded.
    fn offers(self) -> impl Iterator<Item = OfferFacts<'a, 'w>> {
        let Stress { snapshot, facts } = self;
        let all = snapshot.parts.iter().flat_map(move |part| {
            bitset::ones(&part.live.0)
                .map(move |position| OfferFacts::new(facts, &snapshot.shared, &part.block, position))
        });
        all.take_while(|_| !facts.meter.is_exceeded())
    }
}
