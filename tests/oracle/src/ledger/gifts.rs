//! The law "Once per person": an id gives an opt-out to a person only once, until the id gets that opt-out anew.

use super::{Customer, Entry, Fact, Ledger};

/// An opt-out that one customer has received from another.
#[derive(Clone, Copy, Debug)]
pub(super) struct Gift {
    pub(super) giver: Customer,
    opt_out: Fact,
    receiver: Customer,
}

impl Ledger {
    /// Adds an opt-out, which nobody has received yet.
    pub(super) fn opt_out(&mut self, entry: Entry) {
        let person = self.resolve(entry.customer);
        self.gifts.retain(|gift| (gift.giver, gift.opt_out) != (person, entry.fact));
        self.entries.push(entry);
    }

    /// Notes a call that was refused for lack of room, or because of an erased order. Such a merge still gives each person
    /// the opt-outs of the other.
    pub fn refuse(&mut self, entry: Entry) {
        let Fact::Merge { from } = entry.fact else { return };
        let [source, target] = [from, entry.customer].map(|id| self.resolve(id));
        let directions = [(source, target), (target, source)];

        let mut copies = Vec::new();
        for (giver, customer) in directions {
            copies.extend(self.new_for(giver, customer).into_iter().map(|known| Entry { customer, ..known }));
        }

        copies.iter().for_each(|copy| self.opt_out(*copy));
        for (giver, receiver) in directions {
            self.gifts.extend(copies.iter().map(|copy| Gift { giver, opt_out: copy.fact, receiver }));
        }
    }

    /// Leaves the source of a merge only the opt-outs that are new to the target. A third customer has then received one
    /// of those only if each of the two that has it has given it.
    pub(super) fn unite_opt_outs(&mut self, merge: Entry) {
        let Fact::Merge { from } = merge.fact else { return };
        let [source, target] = [from, merge.customer].map(|id| self.resolve(id));
        if source == target {
            return;
        }

        let new = self.new_for(source, target);
        for opt_out in new.iter().map(|known| known.fact) {
            let mut receivers = self.receivers(source, opt_out);
            if self.has(target, opt_out) {
                receivers.retain(|receiver| self.receivers(target, opt_out).contains(receiver));
            }
            self.gifts.retain(|gift| (gift.giver, gift.opt_out) != (target, opt_out));
            self.gifts.extend(receivers.into_iter().map(|receiver| Gift { giver: target, opt_out, receiver }));
        }

        let is_old = |known: &Entry| matches!(known.fact, Fact::OptOut { .. }) && !new.contains(known);
        let old: Vec<Entry> = self.entries_of(source).filter(is_old).collect();
        self.entries.retain(|known| !old.contains(known));
    }

    /// Returns the opt-outs of `giver` that no id of `person` has received.
    fn new_for(&self, giver: Customer, person: Customer) -> Vec<Entry> {
        let is_new = |opt_out| self.receivers(giver, opt_out).iter().all(|id| self.resolve(id) != person);
        self.entries_of(giver).filter(|known| matches!(known.fact, Fact::OptOut { .. }) && is_new(known.fact)).collect()
    }

    fn receivers(&self, giver: Customer, opt_out: Fact) -> Vec<Customer> {
        let own = self.gifts.iter().filter(|gift| (gift.giver, gift.opt_out) == (giver, opt_out));
        own.map(|gift| gift.receiver).collect()
    }
}
