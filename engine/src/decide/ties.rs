//! Ties: offers of equal score, priority and business value rank by their arrival time divided by their split (docs/adr/0054-ties-and-calibration.md).

use std::cmp::Ordering;

use smallvec::SmallVec;

use crate::decide::rank::{Ranked, Scorer, survivors};
use crate::primitives::arrivals::{Arrivals, ROUNDS, Round};
use crate::snapshot::columns::{BOUND_SLACK, PlanColumns};
use crate::snapshot::{Part, bitset};

/// A smaller split counts as this one, so that its turn is finite.
const SPLIT_MIN: f64 = 1e-300;
/// This many of the largest splits of a tie are checked directly. The next largest decides how long the search by time takes.
const HEAVY_MAX: usize = 64;
/// Visiting this many cells costs about as much as scoring one offer and finding its time.
const CELLS_PER_OFFER: usize = 8;

/// The survivors that the ranking passed by because they can at most tie with the last of the wanted offers.
#[derive(Default)]
pub(super) struct PassedTies {
    /// All of them, unless there are more than fit.
    positions: [u32; 8],
    pub(super) count: usize,
}

impl PassedTies {
    #[inline(always)]
    pub(super) fn note(&mut self, position: u32) {
        self.positions[self.count % self.positions.len()] = position;
        self.count = self.count.wrapping_add(1);
    }

    /// Notes that whole blocks were passed by.
    pub(super) fn note_many(&mut self) {
        self.count = usize::MAX;
    }
}

/// The earliest arrivals among the offers of one part of the snapshot. All slots of a decision share them.
#[derive(Default)]
pub(crate) struct EarlyArrivals {
    /// The number of rounds listed so far.
    rounds: usize,
    /// Positions with times, earliest first.
    arrivals: Vec<(u32, f64)>,
}

fn split(part: &Part, position: u32) -> f64 {
    part.segment.offers[position as usize].body.split.max(SPLIT_MIN)
}

/// Returns the latest arrival time with which an offer of this split can come before `turn`.
fn latest(turn: f64, split: f64) -> f64 {
    turn * split * (1.0 + BOUND_SLACK)
}

impl Scorer<'_, '_, '_> {
    fn arrivals(&self) -> Arrivals {
        Arrivals::of(&self.context.case.request.tenant, self.context.case.bucketing_id())
    }

    /// Returns an offer's turn, and keeps it. A turn after `before` may be returned as infinity.
    fn turn(&self, ranked: &mut Ranked, before: f64) -> f64 {
        if ranked.turn.is_nan() {
            let (part, position) = self.context.case.locate(ranked.global);
            let split = split(part, position);
            ranked.turn = self.arrivals().time(part.segment.keys[position as usize], latest(before, split)) / split;
        }
        ranked.turn
    }

    /// Orders two tied offers whose turns are known.
    fn by_turn(&self, left: &Ranked, right: &Ranked) -> Ordering {
        let key = |ranked: &Ranked| self.context.case.offer(ranked.global);
        left.turn.total_cmp(&right.turn).then_with(|| key(left).cmp(&key(right)))
    }

    /// Sorts offers into ranking order.
    pub(super) fn sort(&self, all: &mut [Ranked]) {
        all.sort_unstable_by(Ranked::compare);
        for tie in all.chunk_by_mut(Ranked::ties_with).filter(|tie| tie.len() > 1) {
            tie.iter_mut().for_each(|ranked| _ = self.turn(ranked, f64::INFINITY));
            tie.sort_unstable_by(|left, right| self.by_turn(left, right));
        }
    }

    /// Puts an offer among the `want` best, if it belongs there and is not there yet. It ties with those from `first` on, or with some of them.
    #[inline(never)]
    pub(super) fn insert_tied(&self, best: &mut SmallVec<[Ranked; 8]>, want: usize, first: usize, mut ranked: Ranked) {
        // The turns of a tie are known once it has two members.
        self.turn(&mut best[first], f64::INFINITY);
        let last = best.get(want - 1).filter(|last| last.ties_with(&ranked));
        self.turn(&mut ranked, last.map_or(f64::INFINITY, |last| last.turn));
        let is_before = |other: &Ranked| other.ties_with(&ranked) && self.by_turn(other, &ranked).is_lt();
        let place = first + best[first..].partition_point(is_before);
        if place < want && best.get(place).is_none_or(|other| other.global != ranked.global) {
            best.truncate(want - 1);
            best.insert(place, ranked);
        }
    }

    /// Considers the offers of a part that can at most tie with the last of `best`, which is full. `words` are the part's survivors.
    ///
    /// It goes through the arrivals of all keys, earliest round first, until none can enter. Where few offers tie, it scores them all instead.
    #[inline(never)]
    pub(super) fn settle_tie(
        &self,
        (part, columns): (&Part, &PlanColumns),
        words: &[u64],
        lift: f64,
        passed: &PassedTies,
        best: &mut SmallVec<[Ranked; 8]>,
    ) {
        let (segment, want) = (&*part.segment, best.len());
        let Ranked { log_score: least, standing, .. } = best[want - 1];
        let may_tie = |position: &u32| {
            let position = *position as usize;
            segment.standings[position] == standing && (columns.scores[position] + lift).total_cmp(&least).is_eq()
        };
        let survives = |position: &u32| bitset::has(words, *position) && may_tie(position);
        let consider = |best: &mut SmallVec<[Ranked; 8]>, position: u32| {
            let global = part.first() + position;
            let log_score = self.log_score(segment, columns, global, position);
            self.insert(best, want, Ranked::new(log_score, global, standing));
        };
        if let Some(few) = passed.positions.get(..passed.count) {
            return few.iter().for_each(|position| consider(best, *position));
        }
        let blocks = columns.order.iter().zip(columns.bounds.iter().zip(&columns.standings));
        let blocks = blocks
            .take_while(|(_, (bound, first))| *bound + lift > least || *bound + lift == least && **first <= standing);
        let mut members = blocks.flat_map(|(block, _)| survivors(words, *block)).filter(may_tie);
        let mut found = Vec::new();
        let alike = segment.by_split(standing);
        let usual = split(part, alike[HEAVY_MAX.min(alike.len() - 1)]);
        let heavy = alike.iter().copied().take_while(|position| split(part, *position) > usual);
        heavy.filter(survives).for_each(|position| consider(best, position));
        self.turn(&mut best[want - 1], f64::INFINITY);
        let early = &mut self.early.borrow_mut()[usize::from(part.offset > 0)];
        let mut read = 0;
        loop {
            for (position, time) in early.arrivals[read..].iter().filter(|(position, _)| survives(position)) {
                if *time > latest(best[want - 1].turn, usual) {
                    return;
                }
                consider(best, *position);
            }
            read = early.arrivals.len();
            if ROUNDS[..early.rounds].last().is_some_and(|round| round.end() > latest(best[want - 1].turn, usual)) {
                return;
            }
            let Some(round) = ROUNDS.get(early.rounds) else { break };
            let cells = round.cells(&segment.key_range);
            let break_even = (cells.end() - cells.start()) as usize / CELLS_PER_OFFER;
            found.extend(members.by_ref().take(break_even.saturating_sub(found.len())));
            if found.len() < break_even {
                break;
            }
            self.list_round(part, *round, early);
        }
        found.into_iter().chain(members).for_each(|position| consider(best, position));
    }

    /// Appends the arrivals of the next round, except those of offers that the customer does not qualify for.
    fn list_round(&self, part: &Part, round: Round, early: &mut EarlyArrivals) {
        let (arrivals, segment, known) = (self.arrivals(), &*part.segment, early.arrivals.len());
        let failed = self.context.evaluation.fail.get(part.range());
        let cells = round.cells(&segment.key_range);
        for cell in *cells.start()..*cells.end() + 1 {
            for arrival in arrivals.in_cell(round, cell) {
                if let Some(position) = segment.position(arrival.offer)
                    && failed.is_none_or(|failed| !bitset::has(failed, position))
                {
                    early.arrivals.push((position, round.time(arrival)));
                }
            }
        }
        // The bits of positive numbers sort as the numbers do.
        early.arrivals[known..].sort_unstable_by_key(|(_, time)| time.to_bits());
        early.rounds += 1;
    }
}
