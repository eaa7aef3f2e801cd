//! The naive ledger: a plain list of everything that was reported, from which every number is computed from scratch.
//!
//! This is the executable form of the counting rules in docs/adr/0079. It keeps no counter, and uses no code of the product.
//! `api/tests/it/ledger` compares it with the HTTP routes.
//!
//! A fact's time is its place in the list, and imported facts are older than live ones. All facts lie within one day,
//! only decisions name a currency, and no cap is reached.

mod facts;
mod gifts;
mod numbers;
mod orders;
mod person;
mod privacy;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

pub use facts::{Action, Arm, Claim, Customer, Entry, Fact, Key, Offer, Source, Trace};
use gifts::Gift;
pub use numbers::{BIKE, CONTACT_LIMIT, COST_PER_ACTION, EXCHANGE_RATE, KIT, Numbers, OFFERS};
use person::Person;

/// Everything that was reported, in the order of arrival.
#[derive(Debug, Default)]
pub struct Ledger {
    entries: Vec<Entry>,
    /// The entries of each erased person. Only reports and budgets still count them.
    erased: Vec<Vec<Entry>>,
    /// The messages of pages beyond their daily limits. A retry of one counts nothing either.
    uncounted: Vec<Entry>,
    /// The opt-outs that refused merges have copied.
    gifts: Vec<Gift>,
}

impl Ledger {
    /// Appends an entry, unless a checkout would decline it: a profile redeems once for an order, and a code's refund never waits.
    pub fn record(&mut self, entry: Entry) {
        if self.is_void(entry) {
            return;
        }
        if Person::new(self.entries_of(entry.customer)).exceeds_daily_limit(entry) {
            return self.uncounted.push(entry);
        }

        let redeemers = |order, offer| -> Vec<Customer> {
            let own =
                self.entries_of(entry.customer).filter(|earlier| earlier.fact == Fact::Redemption { order, offer });
            own.map(|earlier| earlier.customer).collect()
        };
        let customers = match entry.fact {
            Fact::Erasure => return self.erase(entry),
            Fact::OptIn { offer } => return self.opt_in(entry.customer, offer),
            Fact::OptOut { .. } => return self.opt_out(entry),
            Fact::Merge { .. } => return self.merge(entry),
            Fact::Redemption { order, offer } if !redeemers(order, offer).is_empty() => Vec::new(),
            Fact::Redemption { order, offer } => return self.redeem(entry, order, offer),
            // The refund is noted under each id that has redeemed, so that a later merge does not extend it.
            Fact::CodeRefund { order, offer } => redeemers(order, offer),
            _ => vec![entry.customer],
        };

        self.entries.extend(customers.into_iter().map(|customer| Entry { customer, ..entry }));
    }

    /// An erased redemption is a repeat, and an erased order gets no further conversion.
    fn redeem(&mut self, entry: Entry, order: Key, offer: Offer) {
        if self.has(entry.customer, Fact::Erased(Trace::Redemption(order, offer))) {
            return;
        }

        self.entries.push(entry);
        if !self.is_erased_order(entry.customer, order) {
            self.entries.push(Entry { fact: Fact::CodeUse { order, offer }, ..entry });
        }
    }

    /// Removes every report of an imported fact.
    pub fn remove(&mut self, line: Entry) {
        self.entries.retain(|entry| (entry.key, entry.source) != (line.key, Source::Imported));
    }

    /// Returns true if `entry` is a server's order, refund or redemption that a customer still has.
    pub fn has_purchase_report(&self, entry: Entry) -> bool {
        let is_purchase = matches!(entry.fact, Fact::Order { .. } | Fact::Refund { .. } | Fact::Redemption { .. });
        is_purchase && entry.source == Source::Live && self.entries.contains(&entry)
    }

    /// Returns the customers that were not merged into another one.
    pub fn customers(&self) -> BTreeSet<Customer> {
        self.entries.iter().map(|entry| self.resolve(entry.customer)).collect()
    }

    /// Returns each customer's metrics, uses of profile caps, and verdicts of contact policies.
    pub fn profiles(&self) -> Numbers {
        let mut numbers = Numbers::default();
        for customer in self.customers() {
            let person = Person::new(self.entries_of(customer));
            numbers.add_metrics(customer, &person);
            numbers.add_caps(customer, &person);
            numbers.add_policies(customer, &person, |offer| self.is_opted_out(customer, offer));
        }
        numbers
    }

    /// Returns the reports, budgets, experiment arms and training labels. They see only live facts.
    pub fn totals(&self) -> Numbers {
        let mut numbers = Numbers::default();
        for customer in self.customers() {
            let person = Person::new(self.entries_of(customer)).live();
            numbers.add_reports(&person);
            numbers.add_budgets(&person);
            numbers.add_experiment(&person);
            numbers.add_labels(&person);
        }

        for entries in &self.erased {
            let person = Person::new(entries.iter().copied()).live();
            numbers.add_reports(&person);
            numbers.add_budgets(&person);
        }
        numbers
    }

    /// Follows an id's merges to their end.
    pub fn resolve(&self, customer: Customer) -> Customer {
        let merge = self.entries.iter().find(|entry| entry.fact == Fact::Merge { from: customer });
        merge.map_or(customer, |merge| self.resolve(merge.customer))
    }

    /// Returns the entries under all ids of a person: a merge is a union.
    fn entries_of(&self, customer: Customer) -> impl Iterator<Item = Entry> {
        self.entries.iter().copied().filter(move |entry| self.resolve(entry.customer) == self.resolve(customer))
    }
}
