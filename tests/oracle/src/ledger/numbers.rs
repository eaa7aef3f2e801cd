//! The numbers of a small, fixed catalog, each as a sum over persons.

use std::collections::BTreeMap;

use super::facts::{Arm, Customer, Fact, Offer};

use super::person::{Person, any_joins};

/// The offer whose budget pays for impressions.
pub const BIKE: Offer = "bike";
/// The offer whose budget pays for conversions.
pub const KIT: Offer = "kit";
/// All offers. Each has a shared code, and a profile cap on each type of outcome.
pub const OFFERS: [Offer; 2] = [BIKE, KIT];
/// The cost of one impression or conversion to a budget.
pub const COST_PER_ACTION: i64 = 2;
/// The value of one unit of the foreign currency.
pub const EXCHANGE_RATE: i64 = 2;
/// One contact policy blocks all offers after this many impressions. Another blocks an offer after its click.
pub const CONTACT_LIMIT: usize = 3;

/// Numbers by name, such as `report bike revenue`. A number that is not listed is 0.
#[derive(Clone, Debug, Default)]
pub struct Numbers(BTreeMap<String, i64>);

impl Numbers {
    /// Returns a number.
    pub fn get(&self, name: &str) -> i64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// Returns the names of the listed numbers.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Adds to a number.
    pub fn add(&mut self, name: String, amount: i64) {
        *self.0.entry(name).or_default() += amount;
    }

    fn count(&mut self, name: String, count: usize) {
        self.add(name, count as i64);
    }

    pub(super) fn add_metrics(&mut self, customer: Customer, person: &Person) {
        for offer in OFFERS {
            self.count(format!("{customer} metric views"), person.impressions(offer).len());
            self.count(format!("{customer} metric clicks"), person.clicks(offer).len());
        }

        for order in person.orders().iter().filter(|order| order.stands()) {
            self.add(format!("{customer} metric orders"), 1);
            self.add(format!("{customer} metric spent"), order.net);
        }

        for fact in person.facts() {
            if let Fact::Donation { amount } = fact {
                self.add(format!("{customer} metric donated"), amount);
            }
        }
    }

    pub(super) fn add_caps(&mut self, customer: Customer, person: &Person) {
        for offer in OFFERS {
            let cap = |key| format!("{customer} cap {offer} {key}");
            self.count(cap("impression"), person.impressions(offer).len());
            self.count(cap("click"), counted_clicks(person, offer));
            self.count(cap("conversion"), person.standing_conversions(offer));
            self.count(cap("nonrefundable"), person.conversions(offer).len());
            self.count(cap("redemption"), person.redemptions(offer));
        }
    }

    pub(super) fn add_policies(&mut self, customer: Customer, person: &Person, is_opted_out: impl Fn(Offer) -> bool) {
        let contacts: usize = OFFERS.into_iter().map(|offer| person.impressions(offer).len()).sum();
        for offer in OFFERS {
            let is_allowed = contacts < CONTACT_LIMIT && person.clicks(offer).is_empty() && !is_opted_out(offer);
            self.add(format!("{customer} may see {offer}"), is_allowed.into());
        }
    }

    pub(super) fn add_reports(&mut self, person: &Person) {
        for offer in OFFERS {
            let column = |name| format!("report {offer} {name}");
            let proposed = person.propositions().filter(|one| one.offer == offer && one.arm == Arm::Treatment);
            self.count(column("proposed"), proposed.count());
            self.count(column("impressions"), person.impressions(offer).len());
            self.count(column("clicks"), counted_clicks(person, offer));
            self.count(column("redemptions"), person.redemptions(offer));

            for order in person.orders().iter().filter(|order| order.conversion(offer).is_some()) {
                self.add(column("conversions"), 1);
                self.count(column("refunds"), order.refunds.len());
                self.add(column("revenue"), if order.earner() == Some(offer) { order.net } else { 0 });
            }
        }
    }

    pub(super) fn add_budgets(&mut self, person: &Person) {
        for (offer, actions) in [(BIKE, person.impressions(BIKE).len()), (KIT, person.standing_conversions(KIT))] {
            let cost = actions as i64 * COST_PER_ACTION;
            self.add(format!("budget {offer}"), cost);
            self.add(format!("report {offer} spend"), cost);
        }
    }

    /// The earliest enrollment decides the arm. Every later order counts, whatever it claims.
    pub(super) fn add_experiment(&mut self, person: &Person) {
        let Some(enrollment) = person.propositions().next() else { return };
        let arm = match enrollment.arm {
            Arm::Treatment => "treatment",
            Arm::Control => "control",
        };

        let mut orders = person.orders();
        orders.retain(|order| order.time > enrollment.time);

        self.add(format!("{arm} customers"), 1);
        self.add(format!("{arm} converted"), (!orders.is_empty()).into());
        self.add(format!("{arm} revenue"), orders.iter().map(|order| order.net).sum());
    }

    /// A proposition has each label at most once, however many outcomes join it.
    pub(super) fn add_labels(&mut self, person: &Person) {
        for proposition in person.propositions().filter(|proposition| proposition.arm == Arm::Treatment) {
            let offer = proposition.offer;
            let label = |outcome| format!("label {} {outcome}", proposition.decision);
            self.add(label("impression"), any_joins(&person.impressions(offer), proposition).into());
            self.add(label("click"), any_joins(&person.clicks(offer), proposition).into());
            self.add(label("conversion"), any_joins(&person.conversions(offer), proposition).into());
        }
    }
}

fn counted_clicks(person: &Person, offer: Offer) -> usize {
    person.clicks(offer).iter().filter(|click| !click.is_withheld()).count()
}
