//! Opt-outs and erasures, and the reports that they make void.

use std::collections::BTreeSet;

use super::facts::{Customer, Entry, Fact, Key, Offer, Source, Trace};
use super::person::Person;
use super::{Ledger, Numbers, OFFERS};

impl Ledger {
    /// Returns every id that a report has used.
    pub fn ids(&self) -> BTreeSet<Customer> {
        let ids = self.entries.iter().flat_map(|entry| match entry.fact {
            Fact::Merge { from } => vec![entry.customer, from],
            _ => vec![entry.customer],
        });
        ids.collect()
    }

    /// Returns the offers that each id has opted out of.
    pub fn opt_outs(&self) -> Numbers {
        let mut numbers = Numbers::default();
        for id in self.ids() {
            for offer in OFFERS.into_iter().filter(|offer| self.is_opted_out(id, offer)) {
                numbers.add(format!("{id} opted out of {offer}"), 1);
            }
        }
        numbers
    }

    /// Returns true if an opt-out, an erasure or an uncounted first attempt keeps the whole entry from counting.
    pub fn is_void(&self, entry: Entry) -> bool {
        let has = |fact| self.has(entry.customer, fact);
        let is_barred = match entry.source {
            Source::Page => has(Fact::OptOut { offer: None }),
            Source::Imported => self.was_erased(entry.customer),
            Source::Live => false,
        };

        let is_retry =
            self.erased.iter().flatten().chain(&self.uncounted).any(|earlier| earlier.is_same_message(entry));

        is_barred
            || match entry.fact {
                Fact::Proposition { offer, .. } => self.is_opted_out(entry.customer, offer),
                Fact::Outcome { .. } | Fact::Donation { .. } => is_retry || self.erased_decision(entry).is_some(),
                Fact::Order { order, .. } | Fact::Refund { order, .. } => {
                    is_retry || self.is_erased_order(entry.customer, order)
                }
                Fact::Redemption { order, offer } => has(Fact::Erased(Trace::CodeRefund(order, offer))),
                _ => false,
            }
    }

    /// Returns true if the order was erased, and no id that was merged since has brought its own report of it.
    pub(super) fn is_erased_order(&self, customer: Customer, id: Key) -> bool {
        let is_report = |entry: Entry| matches!(entry.fact, Fact::Order { order, .. } if order == id);
        self.has(customer, Fact::Erased(Trace::Order(id))) && !self.entries_of(customer).any(is_report)
    }

    /// Returns the live refunds that a merge would bring for erased orders, each with whether the erased order had it too.
    fn refunds_of_erased_orders(&self, merge: Entry) -> Vec<bool> {
        let Fact::Merge { from } = merge.fact else { return Vec::new() };
        let has = |trace| [merge.customer, from].into_iter().any(|id| self.has(id, Fact::Erased(trace)));
        let entries = self.entries_of(merge.customer).chain(self.entries_of(from));
        let refunds = entries.filter(|entry| entry.source != Source::Imported).filter_map(|entry| match entry.fact {
            Fact::Refund { order, refund, .. } if has(Trace::Conversion(order)) => Some(has(Trace::Refund(refund))),
            _ => None,
        });
        refunds.collect()
    }

    /// Returns true if the entry merges two persons for each of whom the same order was counted, and then erased.
    fn doubles_erased_order(&self, merge: Entry) -> bool {
        let Fact::Merge { from } = merge.fact else { return false };
        let buyers = |id| {
            let traces = self.entries_of(id).filter_map(|entry| match entry.fact {
                Fact::Erased(Trace::Buyer(order, buyer)) => Some((order, buyer)),
                _ => None,
            });
            BTreeSet::from_iter(traces)
        };

        let of_target = buyers(merge.customer);
        buyers(from).iter().any(|own| of_target.iter().any(|other| own.0 == other.0 && own.1 != other.1))
    }

    /// Returns true if the entry is a merge that the product may refuse because of an erased order.
    pub fn may_change_erased_order(&self, entry: Entry) -> bool {
        self.doubles_erased_order(entry) || !self.refunds_of_erased_orders(entry).is_empty()
    }

    /// Returns true if the entry is a merge that would count an erased order twice, or lose a refund of one.
    /// The product must refuse it.
    pub fn changes_erased_order(&self, entry: Entry) -> bool {
        self.doubles_erased_order(entry) || self.refunds_of_erased_orders(entry).contains(&false)
    }

    /// Unites two persons. An order that has converted before an erasure does not count again.
    pub(super) fn merge(&mut self, merge: Entry) {
        let customer = merge.customer;
        self.unite_opt_outs(merge);
        self.entries.push(merge);

        let is_repeat = |entry: &Entry| match entry.fact {
            Fact::Order { order, .. } | Fact::Refund { order, .. } | Fact::CodeUse { order, .. } => {
                self.has(customer, Fact::Erased(Trace::Conversion(order)))
            }
            _ => false,
        };
        let repeats: Vec<Entry> = self.entries_of(customer).filter(is_repeat).collect();
        self.entries.retain(|entry| !repeats.contains(entry));
    }

    /// Returns the decision that the entry names, if it is from before an erasure of its customer.
    pub fn erased_decision(&self, entry: Entry) -> Option<Fact> {
        let decision = self.erased.iter().flatten().find(|earlier| Some(earlier.key) == entry.fact.decision());
        decision.map(|earlier| earlier.fact)
    }

    /// Returns true if the id was ever erased.
    pub fn was_erased(&self, id: Customer) -> bool {
        self.has(id, Fact::Erased(Trace::Id(id)))
    }

    pub(super) fn is_opted_out(&self, customer: Customer, offer: Offer) -> bool {
        [None, Some(offer)].into_iter().any(|offer| self.has(customer, Fact::OptOut { offer }))
    }

    /// Lifts the opt-outs of one scope that the person has now.
    pub(super) fn opt_in(&mut self, customer: Customer, offer: Option<Offer>) {
        let own: Vec<Entry> = self.entries_of(customer).collect();
        self.entries.retain(|entry| !own.contains(entry) || entry.fact != Fact::OptOut { offer });
    }

    /// Sets a person's entries aside. Each id is then a person of its own, with the opt-outs and the traces of all.
    pub(super) fn erase(&mut self, erasure: Entry) {
        let own: Vec<Entry> = self.entries_of(erasure.customer).collect();
        let mut ids = self.ids();
        ids.retain(|id| self.resolve(id) == self.resolve(erasure.customer));
        ids.insert(erasure.customer);

        // The aliases get the person's opt-outs as new ones.
        let person = self.resolve(erasure.customer);
        self.gifts.retain(|gift| gift.giver == person || !ids.contains(gift.giver));

        let mut kept: Vec<Fact> = own.iter().map(|entry| entry.fact).collect();
        kept.retain(|fact| matches!(fact, Fact::OptOut { .. } | Fact::Erased(_)));
        kept.extend(self.traces(erasure.customer).into_iter().map(Fact::Erased));
        kept.extend(ids.iter().map(|id| Fact::Erased(Trace::Id(id))));

        self.entries.retain(|entry| !own.contains(entry));
        self.erased.push(own);

        // Merged ids have the same traces, so each further erasure would multiply them.
        let distinct = kept.iter().enumerate().filter(|(place, fact)| !kept[..*place].contains(fact));
        for customer in ids {
            self.entries.extend(distinct.clone().map(|(_, &fact)| Entry { customer, fact, ..erasure }));
        }
    }

    /// Returns a person's orders, refunds, redemptions and uses of codes that every redeeming id has refunded.
    fn traces(&self, customer: Customer) -> Vec<Trace> {
        let is_undone = |order, offer| {
            let refund = Fact::CodeRefund { order, offer };
            let mut redemptions =
                self.entries_of(customer).filter(|entry| entry.fact == Fact::Redemption { order, offer });
            redemptions
                .all(|own| self.entries.iter().any(|other| other.fact == refund && other.customer == own.customer))
        };
        let traces = self.entries_of(customer).filter_map(|entry| match entry.fact {
            Fact::Order { order, .. } if entry.source != Source::Page => Some(Trace::Order(order)),
            Fact::Refund { refund, .. } if entry.source != Source::Imported => Some(Trace::Refund(refund)),
            Fact::Redemption { order, offer } => Some(Trace::Redemption(order, offer)),
            Fact::CodeRefund { order, offer } if is_undone(order, offer) => Some(Trace::CodeRefund(order, offer)),
            _ => None,
        });
        let mut traces = Vec::from_iter(traces);
        let orders = Person::new(self.entries_of(customer)).live().orders();
        for order in orders.iter().filter(|order| order.earner().is_some()) {
            traces.extend([Trace::Conversion(order.id), Trace::Buyer(order.id, self.resolve(customer))]);
        }
        traces
    }

    pub(super) fn has(&self, customer: Customer, fact: Fact) -> bool {
        self.entries_of(customer).any(|entry| entry.fact == fact)
    }
}
