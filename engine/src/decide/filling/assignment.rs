//! Solves the assignment problem: distributes shared offers among slots so that the total score is highest.
//!
//! Shared by the kernel and the naive evaluation, like the arithmetic of scores. Solved by augmenting paths of largest gain,
//! each of which leaves a best choice of one more proposition. Worths are whole numbers, so sums are exact and do not depend on
//! the order in which slots or offers come.

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use crate::expr::Meter;
use crate::keys::OfferKey;
use crate::limits::SLOTS_MAX;

/// The number of integer steps between a score of 0 and the largest score of a request.
const SCORE_STEPS: f64 = (1u64 << 46) as f64;
/// The weight of one score step. It exceeds the sum of the ranks of all chosen offers.
const PLACES: i128 = 1 << 23;
/// The bonus for assigning one more candidate, whatever its score. It exceeds the sum of all chosen offers' ranks.
const FILLED: i128 = 1 << 15;
/// The weight of one rank. It exceeds the sum of the tie breakers of all chosen offers.
const TIES: i128 = 1 << 48;
/// The weight of the preference for earlier slots. It exceeds the sum of the hashes of all chosen offers.
const HASHES: i128 = 1 << 26;
/// The maximum number of candidates per slot, and of propositions in total. Keeps weighted sums from overlapping.
pub const CHOSEN_MAX: usize = 150;
/// The number of edges examined per step of the work budget.
const EDGES_PER_STEP: usize = 4;

/// An offer that may be assigned to a slot, with its score there.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Candidate {
    /// The item to assign at most once: the offer, with a copy number that differs by slot if duplicates are allowed.
    pub thing: (OfferKey, u16),
    /// The offer's score in the slot: finite and at least 0.
    pub score: f64,
}

/// A slot with its candidates, best first.
#[derive(Clone, Debug)]
pub struct RankedSlot {
    /// The slot's number.
    pub slot: u16,
    /// The maximum number of offers in the slot.
    pub room: usize,
    /// The candidates, best first. Only the first `max_picks` (see [`assign`]) are needed, because one of them is
    /// always free to replace a later candidate.
    pub candidates: Vec<Candidate>,
}

/// Assigns up to `max_picks` candidates to slots, each item once and within each slot's room. Maximizes total score,
/// then the number of candidates, then their ranks. Returns the indexes of each slot's chosen candidates,
/// ascending. O(most · slots · candidates · path).
/// Charges the work to `meter`, and stops choosing once the work budget is exceeded.
pub fn assign(places: &[RankedSlot], max_picks: usize, meter: &Meter) -> Vec<Vec<usize>> {
    let max_picks = max_picks.min(CHOSEN_MAX);
    let mut solving = Solver::new(places, max_picks);
    for _ in 0..max_picks {
        if !solving.augment(meter) {
            break;
        }
    }
    solving.chosen()
}

/// An edge between a slot and an item (an offer) that can fill the slot.
struct Edge {
    place: usize,
    thing: usize,
    index: usize,
    worth: i128,
    taken: bool,
}

struct Solver {
    edges: Vec<Edge>,
    room: Vec<usize>,
    /// For each item, the index of the edge that assigns it to a slot.
    taken_by: Vec<Option<usize>>,
}

/// The best augmenting path found to a slot or item: its total gain and its last edge.
#[derive(Clone, Copy)]
struct Reached {
    gain: i128,
    by: Option<usize>,
}

impl Solver {
    fn new(places: &[RankedSlot], max_picks: usize) -> Self {
        let candidates = |place: &RankedSlot| place.candidates[..place.candidates.len().min(max_picks)].to_vec();
        let lists: Vec<Vec<Candidate>> = places.iter().map(candidates).collect();
        let largest = lists.iter().flatten().map(|candidate| candidate.score).fold(0.0, f64::max);
        let mut things: Vec<(OfferKey, u16)> = lists.iter().flatten().map(|candidate| candidate.thing).collect();
        things.sort_unstable();
        things.dedup();

        let mut edges = Vec::new();
        for (place, (list, of)) in lists.iter().zip(places).enumerate() {
            for (index, candidate) in list.iter().enumerate() {
                let thing = things.binary_search(&candidate.thing).unwrap_or_else(|place| place);
                let worth = worth(candidate, index, of.slot, largest);
                edges.push(Edge { place, thing, index, worth, taken: false });
            }
        }

        Solver { edges, room: places.iter().map(|place| place.room).collect(), taken_by: vec![None; things.len()] }
    }

    /// Assigns one more candidate by the best augmenting path. Returns false if all paths lose or the budget runs out.
    fn augment(&mut self, meter: &Meter) -> bool {
        let start = |room: &usize| (*room > 0).then_some(Reached { gain: 0, by: None });
        let mut places: Vec<Option<Reached>> = self.room.iter().map(start).collect();
        let mut things: Vec<Option<Reached>> = vec![None; self.taken_by.len()];

        // No way gains by going in circles: what is chosen is best for its number.
        loop {
            if !meter.spend(self.edges.len().div_ceil(EDGES_PER_STEP) as u64) {
                return false;
            }
            let mut better = false;
            for (number, edge) in self.edges.iter().enumerate() {
                let (from, to, gain) = if edge.taken {
                    (things[edge.thing], &mut places[edge.place], -edge.worth)
                } else {
                    (places[edge.place], &mut things[edge.thing], edge.worth)
                };
                let Some(from) = from else { continue };
                let gain = from.gain + gain;
                if to.is_none_or(|to| gain > to.gain) {
                    *to = Some(Reached { gain, by: Some(number) });
                    better = true;
                }
            }
            if !better {
                break;
            }
        }

        let free = self.taken_by.iter().zip(&things).enumerate().filter(|(_, (taken, _))| taken.is_none());
        let ends = free.filter_map(|(thing, (_, reached))| Some((thing, (*reached)?.gain)));
        let Some((end, gain)) = ends.max_by_key(|(_, gain)| *gain) else { return false };
        if gain < 0 {
            return false;
        }

        let mut thing = end;
        loop {
            // Into a thing by an edge that is not taken, out of its slot by one that is, until a slot has room.
            let Some(into) = things[thing].and_then(|reached| reached.by) else { return false };
            let place = self.edges[into].place;
            self.edges[into].taken = true;
            self.taken_by[thing] = Some(into);
            match places[place].and_then(|reached| reached.by) {
                None => {
                    self.room[place] -= 1;
                    return true;
                }
                Some(out) => {
                    self.edges[out].taken = false;
                    thing = self.edges[out].thing;
                }
            }
        }
    }

    fn chosen(&self) -> Vec<Vec<usize>> {
        let mut chosen = vec![Vec::new(); self.room.len()];
        for edge in self.edges.iter().filter(|edge| edge.taken) {
            chosen[edge.place].push(edge.index);
        }
        chosen
    }
}

/// Returns the weight of assigning a candidate to a slot. In order of significance: the score, filling the slot,
/// the candidate's rank, giving earlier slots the better ranks, and a hash.
fn worth(candidate: &Candidate, index: usize, slot: u16, largest: f64) -> i128 {
    let share = if largest > 0.0 { candidate.score / largest } else { 0.0 };
    let steps = libm::floor(share * SCORE_STEPS) as i128;
    let (OfferKey(offer), copy) = candidate.thing;
    let named: SmallVec<u8, 8> =
        offer.to_le_bytes().into_iter().chain(slot.to_le_bytes()).chain(copy.to_le_bytes()).collect();
    let early = i128::from(SLOTS_MAX.saturating_sub(u32::from(slot))) * (CHOSEN_MAX - index) as i128;
    let tie = early * HASHES + i128::from(xxh3_64(&named) >> 46);
    (steps * PLACES + FILLED - index as i128) * TIES + tie
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn assign(places: &[RankedSlot], max_picks: usize) -> Vec<Vec<usize>> {
        super::assign(places, max_picks, &Meter::new(u32::MAX))
    }

    fn place(slot: u16, room: usize, candidates: &[(u32, f64)]) -> RankedSlot {
        let mut candidates: Vec<Candidate> =
            candidates.iter().map(|(offer, score)| Candidate { thing: (OfferKey(*offer), 0), score: *score }).collect();
        candidates.sort_by(|left, right| right.score.total_cmp(&left.score).then(left.thing.cmp(&right.thing)));
        RankedSlot { slot, room, candidates }
    }

    fn offers(places: &[RankedSlot], chosen: &[Vec<usize>]) -> Vec<Vec<u32>> {
        let named = |(place, chosen): (&RankedSlot, &Vec<usize>)| {
            chosen.iter().map(|index| place.candidates[*index].thing.0.0).collect()
        };
        places.iter().zip(chosen).map(named).collect()
    }

    fn total(places: &[RankedSlot], chosen: &[Vec<usize>]) -> f64 {
        let scores =
            places.iter().zip(chosen).flat_map(|(place, chosen)| chosen.iter().map(|i| place.candidates[*i].score));
        scores.sum()
    }

    #[test]
    fn the_first_slot_yields_its_best_where_all_gain_by_it() {
        let places = [place(0, 1, &[(1, 0.9), (2, 0.8)]), place(1, 1, &[(1, 0.85), (2, 0.1)])];
        assert_eq!(offers(&places, &assign(&places, 2)), [vec![2], vec![1]]);
        // One proposition only: the best of all.
        assert_eq!(offers(&places, &assign(&places, 1)), [vec![1], vec![]]);
    }

    #[test]
    fn no_slot_is_filled_at_the_cost_of_the_sum_but_at_no_cost_it_is() {
        let costly = [place(0, 1, &[(1, 0.9), (2, 0.01)]), place(1, 1, &[(1, 0.2)])];
        assert_eq!(offers(&costly, &assign(&costly, 2)), [vec![1], vec![]]);
        let free = [place(0, 1, &[(1, 0.0), (2, 0.0)]), place(1, 1, &[(1, 0.0)])];
        assert_eq!(offers(&free, &assign(&free, 2)), [vec![2], vec![1]]);
    }

    #[test]
    fn of_equal_ones_those_that_stand_first_are_chosen_and_the_first_slot_gets_the_first() {
        let alike = [(1, 0.5), (2, 0.5), (3, 0.5)];
        let places = [place(0, 1, &alike), place(1, 1, &alike)];
        assert_eq!(offers(&places, &assign(&places, 2)), [vec![1], vec![2]]);
        let places =
            places.map(|place| RankedSlot { candidates: place.candidates.into_iter().rev().collect(), ..place });
        assert_eq!(offers(&places, &assign(&places, 2)), [vec![3], vec![2]]);
    }

    #[test]
    fn sums_of_the_most_there_can_be_do_not_overflow() {
        let candidates: Vec<(u32, f64)> = (0..CHOSEN_MAX as u32).map(|offer| (offer, f64::MAX)).collect();
        let places: Vec<RankedSlot> = (0..5).map(|slot| place(slot, 30, &candidates)).collect();
        let chosen = assign(&places, CHOSEN_MAX);
        assert_eq!(chosen.iter().map(Vec::len).sum::<usize>(), CHOSEN_MAX);
    }

    /// The largest sum of scores by trying everything.
    fn best(
        places: &[RankedSlot],
        slot: usize,
        room: usize,
        from: usize,
        used: &mut Vec<u32>,
        max_picks: usize,
    ) -> f64 {
        if slot == places.len() || max_picks == 0 {
            return 0.0;
        }
        let next_room = places.get(slot + 1).map_or(0, |place| place.room);
        let mut largest = best(places, slot + 1, next_room, 0, used, max_picks);
        if room == 0 {
            return largest;
        }
        for index in from..places[slot].candidates.len() {
            let Candidate { thing: (OfferKey(offer), _), score } = places[slot].candidates[index];
            if used.contains(&offer) {
                continue;
            }
            used.push(offer);
            largest = largest.max(score + best(places, slot, room - 1, index + 1, used, max_picks - 1));
            used.pop();
        }
        largest
    }

    proptest! {
        #[test]
        fn no_choice_has_a_larger_sum(
            slots in prop::collection::vec((0usize..3, prop::collection::vec((0u32..5, 0u32..8), 0..5)), 1..4),
            max_picks in 1usize..5,
        ) {
            let slots = slots.iter().enumerate().map(|(number, (room, candidates))| {
                let mut candidates: Vec<(u32, f64)> =
                    candidates.iter().map(|(offer, score)| (*offer, f64::from(*score) / 8.0)).collect();
                candidates.sort_by_key(|(offer, _)| *offer);
                candidates.dedup_by_key(|(offer, _)| *offer);
                place(number as u16, *room, &candidates)
            });
            let places: Vec<RankedSlot> = slots.collect();
            let chosen = assign(&places, max_picks);
            let expected = best(&places, 0, places[0].room, 0, &mut Vec::new(), max_picks);
            prop_assert!((total(&places, &chosen) - expected).abs() < 1e-9, "{places:?}: {chosen:?}, not {expected}");
            let mut all = offers(&places, &chosen).concat();
            prop_assert!(all.len() <= max_picks);
            prop_assert!(places.iter().zip(&chosen).all(|(place, chosen)| chosen.len() <= place.room));
            all.sort_unstable();
            all.dedup();
            prop_assert_eq!(all.len(), chosen.iter().map(Vec::len).sum::<usize>());
        }

        #[test]
        fn candidates_beyond_the_number_chosen_and_the_order_of_slots_change_nothing(
            scores in prop::collection::vec(prop::collection::vec(0u32..4, 6), 2..4),
            max_picks in 1usize..4,
            turned in any::<bool>(),
        ) {
            let slots = scores.iter().enumerate().map(|(number, scores)| {
                let candidates: Vec<(u32, f64)> =
                    (0u32..).zip(scores).map(|(offer, score)| (offer, f64::from(*score))).collect();
                place(number as u16, 2, &candidates)
            });
            let mut places: Vec<RankedSlot> = slots.collect();
            let whole = offers(&places, &assign(&places, max_picks));
            places.iter_mut().for_each(|place| place.candidates.truncate(max_picks));
            prop_assert_eq!(&offers(&places, &assign(&places, max_picks)), &whole);
            if turned {
                places.reverse();
                let mut found = offers(&places, &assign(&places, max_picks));
                found.reverse();
                prop_assert_eq!(found, whole);
            }
        }
    }
}
