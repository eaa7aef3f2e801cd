//! The funnel: how many distinct offers each step leaves, over all slots.

use crate::decide::context::Scratch;
use crate::profile::command::decision::Funnel;
use crate::snapshot::bitset;

/// The number of funnel steps: candidates, after qualification, after suppression, after contact policies.
pub(crate) const STEPS: usize = 4;

/// The funnel's counters: the offers that remain after each step of a decision.
pub(crate) enum Counters {
    /// The request does not ask for a funnel, so nothing is counted.
    Off,
    /// A count per step, for a request with one slot.
    One([u32; STEPS]),
    /// A bitset of offers per step, so that an offer in several slots counts once.
    Several([Vec<u64>; STEPS]),
}

impl Counters {
    /// Creates counters for `slots` slots and bitsets of `words` words. Counting is off unless `wanted`.
    pub(crate) fn new(wanted: bool, slots: usize, words: usize, scratch: &mut Scratch) -> Self {
        match (wanted, slots) {
            (false, _) => Counters::Off,
            (true, 0 | 1) => Counters::One([0; STEPS]),
            (true, _) => Counters::Several(std::array::from_fn(|_| scratch.take(words))),
        }
    }

    /// Records the offers `left` after a step. With one slot, returns their count; pass `known` to skip counting.
    pub(crate) fn reach(&mut self, step: usize, left: &[u64], known: Option<u32>) -> Option<u32> {
        match self {
            Counters::Off => None,
            Counters::One(counts) => {
                let number = known.unwrap_or_else(|| bitset::count(left));
                counts[step] += number;
                Some(number)
            }
            Counters::Several(reached) => {
                bitset::or(&mut reached[step], left);
                None
            }
        }
    }

    /// Counts one offer in each funnel step for which `reaches` is true.
    pub(crate) fn reach_alone(&mut self, offer_index: u32, reaches: [bool; STEPS]) {
        match self {
            Counters::Off => {}
            Counters::One(counts) => {
                counts.iter_mut().zip(reaches).for_each(|(count, reaches)| *count += u32::from(reaches));
            }
            Counters::Several(reached) => {
                let steps = reached.iter_mut().zip(reaches).filter(|(_, reaches)| *reaches);
                steps.for_each(|(reached, _)| bitset::set(reached, offer_index));
            }
        }
    }

    /// Returns the funnel over all slots; zeros if counting is off.
    pub(crate) fn funnel(&self) -> Funnel {
        let [total_candidates, after_qualification, after_suppression, after_contact_policy] = match self {
            Counters::Off => [0; STEPS],
            Counters::One(counts) => *counts,
            Counters::Several(reached) => std::array::from_fn(|step| bitset::count(&reached[step])),
        };
        Funnel { total_candidates, after_qualification, after_suppression, after_contact_policy }
    }

    /// Returns the buffers to `scratch` for reuse.
    pub(crate) fn recycle(self, scratch: &mut Scratch) {
        match self {
            Counters::Off | Counters::One(_) => {}
            Counters::Several(reached) => reached.into_iter().for_each(|buffer| scratch.give(buffer)),
        }
    }
}
