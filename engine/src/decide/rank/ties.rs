//! Ties: offers of equal score, priority and business value rank by their arrival time divided by their split (docs/adr/0054-ties-and-calibration.md).

use std::cmp::Ordering;

use smallvec::SmallVec;

use crate::decide::rank::arrivals::cells;
use crate::decide::rank::scorer::{Ranked, Scorer};
use crate::primitives::arrivals::{Arrivals, ROUNDS};
use crate::snapshot::offers::columns::{BOUND_SLACK, CHUNK, PlanColumns};
use crate::snapshot::{Part, bitset};

/// The lower bound applied to splits, so that arrival time divided by split stays finite.
const SPLIT_MIN: f64 = 1e-300;
/// Maximum number of offers with unusually large splits that a tie-break scores one by one. The search by arrival time
/// can then assume a smaller split for the other offers, and stop sooner.
const HEAVY_MAX: usize = 64;
/// The number of cells (ranges of offer keys) that the search by arrival time can scan for about the cost of scoring
/// one offer and computing its arrival time.
const CELLS_PER_OFFER: usize = 18;
/// Maximum number of tied offers that are scored one by one. A larger tie may be broken by a search for the offers with
/// the earliest arrival times.
const FEW: usize = 8;
/// The number of bitset words in a chunk.
pub(super) const WORDS: usize = CHUNK / 64;

/// The candidates that the ranking skipped because they can at best tie with the last of the best offers found so far.
#[derive(Default)]
pub(crate) struct PassedTies {
    /// The positions of the skipped offers. Incomplete if `count` exceeds the array's length.
    positions: [u32; FEW],
    pub(crate) count: usize,
}

impl PassedTies {
    #[inline(always)]
    pub(crate) fn note(&mut self, position: u32) {
        self.positions[self.count % self.positions.len()] = position;
        self.count = self.count.wrapping_add(1);
    }

    /// Records that the ranking skipped whole chunks of offers without listing them, so that `positions` is incomplete.
    pub(crate) fn note_many(&mut self) {
        self.count = usize::MAX;
    }
}

/// The remaining offers of one part of the snapshot whose best possible score ties with the offer `with`.
pub(crate) struct Tie<'a> {
    pub(crate) part: &'a Part,
    pub(crate) columns: &'a PlanColumns,
    /// A bitset of all remaining offers of the part.
    pub(crate) words: &'a [u64],
    pub(crate) lift: f64,
    /// The number of offers that the ranking wants.
    pub(crate) want: usize,
    pub(crate) with: Ranked,
}

impl Tie<'_> {
    /// Compares a chunk's best possible offer with the tied offer. `number` is the chunk's rank by score bound.
    fn compare_chunk(&self, number: usize) -> Ordering {
        Ranked::new(self.columns.bounds[number] + self.lift, 0, self.columns.standings[number]).compare(&self.with)
    }

    /// Returns true if the best possible offers of chunk `number` and of the next chunk both tie with `with`.
    #[inline]
    pub(crate) fn leads_two_chunks(&self, number: usize) -> bool {
        number + 1 < self.columns.bounds.len()
            && self.compare_chunk(number + 1).is_eq()
            && self.compare_chunk(number).is_eq()
    }

    fn is_level(&self, position: u32) -> bool {
        let max_score = self.columns.scores[position as usize] + self.lift;
        max_score.to_bits() == self.with.log_score.to_bits()
            && self.part.block.standings[position as usize] == self.with.standing
    }

    fn has(&self, position: u32) -> bool {
        bitset::has(self.words, position) && self.is_level(position)
    }

    fn members(&self) -> impl Iterator<Item = u32> {
        let chunks = (0..self.columns.order.len()).take_while(|number| self.compare_chunk(*number).is_le());
        let all = chunks.flat_map(|number| survivors(self.words, self.columns.order[number]));
        all.filter(|position| self.is_level(*position))
    }
}

/// Returns the positions of a chunk that are set in `words`.
fn survivors(words: &[u64], chunk: u32) -> impl Iterator<Item = u32> {
    let first = chunk as usize * WORDS;
    (first..(first + WORDS).min(words.len())).flat_map(|index| bitset::ones_of(words[index], index as u32 * 64))
}

pub(crate) fn split(part: &Part, position: u32) -> f64 {
    part.block.offers[position as usize].body.split.max(SPLIT_MIN)
}

/// Returns the latest arrival time with which an offer with this `split` can still rank before an offer whose
/// tie-breaking value (arrival time / split) is `turn`.
fn latest(turn: f64, split: f64) -> f64 {
    turn * split * (1.0 + BOUND_SLACK)
}

impl Scorer<'_, '_, '_> {
    fn arrivals(&self) -> Arrivals {
        let ctx = self.slot.ctx;
        *self.arrivals.customer.get_or_init(|| Arrivals::of(&ctx.request.tenant, ctx.bucketing_id()))
    }

    /// Returns and caches an offer's tie-breaking value: its arrival time divided by its split. A value above `before`
    /// may be returned as infinity.
    #[inline(always)]
    fn turn(&self, ranked: &mut Ranked, before: f64) -> f64 {
        if ranked.turn.is_nan() {
            let (part, position) = self.slot.ctx.locate(ranked.offer_index);
            let split = split(part, position);
            ranked.turn = self.arrivals().time(part.block.keys[position as usize], latest(before, split)) / split;
        }
        ranked.turn
    }

    /// Orders two tied offers by their tie breakers (`turn`), which must be computed already, and then by key.
    fn by_turn(&self, left: &Ranked, right: &Ranked) -> Ordering {
        let key = |ranked: &Ranked| self.slot.ctx.offer(ranked.offer_index);
        left.turn.total_cmp(&right.turn).then_with(|| key(left).cmp(&key(right)))
    }

    /// Sorts offers into ranking order.
    pub(crate) fn sort(&self, all: &mut [Ranked]) {
        all.sort_unstable_by(Ranked::compare);
        for tie in all.chunk_by_mut(Ranked::ties_with).filter(|tie| tie.len() > 1) {
            tie.iter_mut().for_each(|ranked| _ = self.turn(ranked, f64::INFINITY));
            tie.sort_unstable_by(|left, right| self.by_turn(left, right));
        }
    }

    /// Inserts an offer into the sorted list `best` if it ranks among the top `want`.
    #[inline(always)]
    pub(super) fn insert(&self, best: &mut SmallVec<Ranked, 8>, want: usize, ranked: Ranked) {
        let full = best.len() == want;
        if full && ranked.compare(&best[want - 1]).is_gt() {
            return;
        }
        let place = best.partition_point(|other| other.compare(&ranked).is_lt());
        if best.get(place).is_some_and(|other| other.ties_with(&ranked)) {
            return self.insert_tied(best, want, place, ranked);
        }
        if full {
            best.pop();
        }
        best.insert(place, ranked);
    }

    /// Inserts `ranked`, which ties with `best[first]`, into `best`, the list of at most `want` best offers. Does
    /// nothing if the offer ranks too low or is already listed.
    #[inline(never)]
    fn insert_tied(&self, best: &mut SmallVec<Ranked, 8>, want: usize, first: usize, mut ranked: Ranked) {
        // The turns of a tie are known once it has two members.
        self.turn(&mut best[first], f64::INFINITY);
        let last = best.get(want - 1).filter(|last| last.ties_with(&ranked));
        self.turn(&mut ranked, last.map_or(f64::INFINITY, |last| last.turn));
        let is_before = |other: &Ranked| other.ties_with(&ranked) && self.by_turn(other, &ranked).is_lt();
        let place = first + best[first..].partition_point(is_before);
        if place < want && best.get(place).is_none_or(|other| other.offer_index != ranked.offer_index) {
            best.truncate(want - 1);
            best.insert(place, ranked);
        }
    }

    /// Scores the tied offer at `position`, and inserts it into `best` if it ranks high enough. `time` is the arrival
    /// time at which the search found the offer, or NaN if the offer was not found by that search.
    fn consider(&self, tie: &Tie, best: &mut SmallVec<Ranked, 8>, position: u32, time: f64) {
        let offer_index = tie.part.first() + position;
        // A repeated arrival either finds its offer among the best, or loses as the first did. Searching a long list would cost more than it saves.
        let is_short = best.len() <= FEW;
        if is_short && best.iter().any(|other| other.offer_index == offer_index) {
            return;
        }
        let log_score = self.log_score(&tie.part.block, tie.columns, offer_index, position);
        let turn = if is_short { time / split(tie.part, position) } else { f64::NAN };
        self.insert(best, tie.want, Ranked { log_score, offer_index, standing: tie.with.standing, turn });
    }

    /// Ranks the skipped offers that may tie with the last entry of `best`, which must be full.
    #[inline(never)]
    pub(crate) fn settle_passed(&self, tie: &Tie, passed: &PassedTies, best: &mut SmallVec<Ranked, 8>) {
        match passed.positions.get(..passed.count) {
            Some(few) => few.iter().for_each(|position| self.consider(tie, best, *position, f64::NAN)),
            None => self.settle_tie(tie, best),
        }
    }

    /// Inserts the tied offers that win the tie into `best`, which must have room for one or end with a tied offer.
    ///
    /// Searches offers by arrival time until no later offer can win. A small tie is scored offer by offer instead.
    #[inline(never)]
    pub(crate) fn settle_tie(&self, tie: &Tie, best: &mut SmallVec<Ranked, 8>) {
        let mut members = tie.members();
        let mut found = SmallVec::<u32, { 2 * FEW }>::new();
        let mut has_members = |count: usize| {
            while found.len() < count {
                let Some(position) = members.next() else { return false };
                found.push(position);
            }
            true
        };
        if !(has_members(FEW) && self.search_by_time(tie, best, has_members)) {
            found.into_iter().chain(members).for_each(|position| self.consider(tie, best, position, f64::NAN));
        }
    }

    /// Breaks a tie by searching arrival times. Returns false if scoring all tied offers would be cheaper.
    fn search_by_time(
        &self,
        tie: &Tie,
        best: &mut SmallVec<Ranked, 8>,
        mut has_members: impl FnMut(usize) -> bool,
    ) -> bool {
        let part = tie.part;
        let alike = part.block.by_split(tie.with.standing);
        let usual = split(part, alike[HEAVY_MAX.min(alike.len() - 1)]);
        let heavy = alike.iter().copied().take_while(|position| split(part, *position) > usual);
        heavy.filter(|position| tie.has(*position)).for_each(|position| self.consider(tie, best, position, f64::NAN));

        // No member that arrives later than this can enter.
        let deadline = |best: &mut [Ranked]| match best.get_mut(tie.want - 1) {
            Some(last) if last.ties_with(&tie.with) => latest(self.turn(last, f64::INFINITY), usual),
            Some(_) | None => f64::INFINITY,
        };

        let early = &mut self.arrivals.early.borrow_mut()[usize::from(part.offset > 0)];
        let mut read = 0;
        let mut until = deadline(best);
        loop {
            for (position, round, point) in early.arrivals[read..].iter().filter(|(position, ..)| tie.has(*position)) {
                let time = ROUNDS[usize::from(*round)].time(*point);
                if time > until {
                    return true;
                }
                self.consider(tie, best, *position, time);
                until = deadline(best);
            }

            read = early.arrivals.len();
            if early.end > until {
                return true;
            }
            if !ROUNDS.get(early.rounds).is_some_and(|round| has_members(cells(part, *round).len() / CELLS_PER_OFFER)) {
                return false;
            }
            early.extend(self.arrivals(), part, self.slot.evaluation.fail.get(part.range()));
        }
    }
}
