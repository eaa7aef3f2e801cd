//! The probability of each pick, for the decision log (docs/reference/decision-log.md).
//!
//! A pick's probability is its chance of getting its rank, given the picks before it. Ties are exponential races, so a
//! tied offer wins with its share of the splits (Plackett, *The analysis of permutations*, 1975). An epsilon-greedy model
//! mixes that ranking with one in which propensities are uniform; [`Race`] gives the chances in both.

use smallvec::SmallVec;

use crate::decide::candidates::SlotContext;
use crate::decide::contact::Candidate;
use crate::decide::context::{Chosen, Counterfactual, Question};
use crate::decide::filling::state::{Filled, Filling, Pick};
use crate::decide::rank::{Ranked, Scorer, ties};
use crate::decide::slots::OpenSlot;
use crate::decide::{contact, suppress};
use crate::profile::records::LoggedSelection;
use crate::snapshot::logic::facts::OfferFacts;
use crate::snapshot::models::{Model, ModelKind};
use crate::snapshot::offers::columns::BOUND_SLACK;
use crate::snapshot::{Part, bitset};

/// A tie among at most this many offers of equal priority and business value is summed offer by offer.
const FEW_ALIKE: usize = 128;
/// The number of picks in a slot that get a probability if an epsilon-greedy model scores the slot.
const EXPLORED_PICKS_MAX: usize = 50;
/// The draws at which an offer is scored if its score is a power of the propensity. The result is then exact.
const POWER_DRAWS: [f64; 2] = [1.0, 0.5];
/// The draws at which other offers are scored. Between two draws, the score is taken to be a power of the propensity.
const CURVE_DRAWS: [f64; 14] = [1.0, 0.99, 0.97, 0.93, 0.87, 0.8, 0.7, 0.6, 0.5, 0.4, 0.3, 0.2, 0.1, 0.02];
/// A score counts as 0 when its logarithm is this far below the offer's best.
const LOG_SCORE_RANGE: f64 = 40.0;
/// The fraction below which the rest of a probability is neglected.
const NEGLIGIBLE: f64 = 1e-18;

/// A regular pick, with the choices that the answer had before it.
struct Step<'p> {
    ranked: Ranked,
    before: &'p [Chosen],
}

/// A range of the decision's exploration draw within which the same epsilon-greedy models explore.
struct Regime {
    /// The lowest draw of the range.
    draw: f64,
    /// The chance of the range and of the picks so far.
    weight: f64,
}

/// The chances of the decision's random draws, given the picks so far.
struct Beliefs {
    regimes: Vec<Regime>,
    /// The chance that the score node explores.
    explores: f64,
}

impl Filling<'_, '_> {
    /// Returns the selection of each pick, in the order of the answer. The work is not charged to the decision.
    #[inline(never)]
    pub(crate) fn selections(&self, lanes: &[OpenSlot], outcomes: &[Filled]) -> Vec<LoggedSelection> {
        let mut selections = Vec::with_capacity(self.filled);
        let mut beliefs = Beliefs { regimes: Vec::new(), explores: self.epsilon() };
        self.evaluation.facts.meter.within(u32::MAX, || {
            for (lane, filled) in lanes.iter().zip(outcomes) {
                self.select(lanes, lane, filled, &mut beliefs, &mut selections);
            }
        });
        selections
    }

    /// Answers the question of an off-policy evaluation; `None` if this decision ranks no offer in the question's slot.
    #[cold]
    pub(crate) fn counterfactual(
        &self,
        lanes: &[OpenSlot],
        outcomes: &[Filled],
        question: Question,
    ) -> Option<Counterfactual> {
        let (lane, filled) = lanes.iter().zip(outcomes).find(|(lane, _)| lane.number == question.slot)?;
        let (own, place) = filled.picks.iter().find_map(|pick| pick.ranked)?;
        let slot = self.slot_context(lane);
        let before = &self.chosen[..place];
        let left = filled.competitors.as_deref()?;
        let scorer = self.scorer(&slot);
        let logged = self.ctx.snapshot.offer_index(question.offer);

        self.evaluation.facts.meter.within(u32::MAX, || {
            let competing =
                logged.filter(|offer| bitset::has(left, *offer) && !self.is_ruled_out(lane, &slot, *offer, before));
            let chance = competing.and_then(|offer| scorer.rank_one(offer)).map_or(0.0, |ranked| {
                let mut beliefs = Beliefs { regimes: Vec::new(), explores: self.epsilon() };
                let is_drawn = ranked.offer_index == own.offer_index;
                let exact = (!self.is_shared(lanes))
                    .then(|| self.chances((lane, &scorer, left), &[Step { ranked, before }], false, &mut beliefs));
                exact.and_then(|chances| chances.first().copied()).unwrap_or(f64::from(is_drawn))
            });
            let predict = |offer_index: Option<u32>| {
                let (Part { block, .. }, position) = self.ctx.locate(offer_index?);
                OfferFacts::new(&self.evaluation.facts, self.ctx.shared, block, position)
                    .model_value(question.reward_model?)
            };
            Counterfactual {
                chance,
                predicted: [logged, Some(own.offer_index)].map(|offer| predict(offer).unwrap_or(0.0)),
            }
        })
    }

    /// Returns the chance of each of a slot's `steps`, given those before it. `are_best` is true if ranking by score has
    /// made these steps. Returns fewer chances, or none, where they have no closed form.
    #[inline]
    fn chances(
        &self,
        (lane, scorer, left): (&OpenSlot, &Scorer, &[u64]),
        steps: &[Step],
        are_best: bool,
        beliefs: &mut Beliefs,
    ) -> SmallVec<f64, 5> {
        let models = &self.evaluation.facts.models;
        let kinds = || scorer.plan.ranking_models().filter_map(|model| models.active_kind(model));
        let mut chances = if steps.is_empty() || kinds().any(|kind| matches!(kind, ModelKind::Thompson { .. })) {
            SmallVec::new()
        } else if !are_best || kinds().any(|kind| matches!(kind, ModelKind::EpsilonGreedy { .. })) {
            if beliefs.regimes.is_empty() {
                beliefs.regimes = regimes_of(&self.ctx.shared.models);
            }
            let steps = &steps[..steps.len().min(EXPLORED_PICKS_MAX)];
            let chances = self.explored(lane, scorer, left, steps, &mut beliefs.regimes);
            models.forced.set(None);
            chances.unwrap_or_default()
        } else {
            self.tied(lane, scorer, left, steps)
        };
        if beliefs.explores > 0.0 {
            self.mix_in_exploration((lane, scorer, left), steps, &mut chances, &mut beliefs.explores);
        }
        chances
    }

    /// Turns the chances of a slot's picks without exploration into their chances with it. `belief` is the chance that
    /// the decision explores, given the picks so far; each pick updates it by Bayes' rule.
    fn mix_in_exploration(
        &self,
        (lane, scorer, left): (&OpenSlot, &Scorer, &[u64]),
        steps: &[Step],
        chances: &mut [f64],
        belief: &mut f64,
    ) {
        let mut open = left.to_vec();
        scorer.each_paced_out(left, None, |offer_index, _| bitset::clear(&mut open, offer_index));
        for (Step { ranked, before }, chance) in steps.iter().zip(chances) {
            // Without a policy that counts choices, only offers that the answer already has can be ruled out.
            let suspects: Vec<u32> = match self.evaluation.contact.counts_choices() && !before.is_empty() {
                true => bitset::ones(&open).collect(),
                false => before.iter().map(|chosen| chosen.offer_index).collect(),
            };
            let out = suspects.into_iter().filter(|offer| self.is_ruled_out(lane, scorer.slot, *offer, before));
            out.for_each(|offer| bitset::clear(&mut open, offer));
            let by_exploring = *belief / f64::from(bitset::count(&open).max(1));
            // After a pick that only exploration makes, the other chances are 0 / 0.
            *chance = by_exploring + (1.0 - *belief) * if chance.is_nan() { 0.0 } else { *chance };
            *belief = by_exploring / *chance;
            bitset::clear(&mut open, ranked.offer_index);
        }
    }

    fn select(
        &self,
        lanes: &[OpenSlot],
        lane: &OpenSlot,
        filled: &Filled,
        beliefs: &mut Beliefs,
        selections: &mut Vec<LoggedSelection>,
    ) {
        let step = |pick: &Pick| pick.ranked.map(|(ranked, place)| Step { ranked, before: &self.chosen[..place] });
        let steps: SmallVec<Step, 5> = filled.picks.iter().filter_map(step).collect();
        let slot = self.slot_context(lane);
        let models = &self.evaluation.facts.models;
        let scorer = self.scorer(&slot);
        let left = filled.competitors.as_deref().unwrap_or_default();

        // A decision that explores does not know which picks the best assignment to all slots would have had.
        let steps = if self.epsilon() > 0.0 && self.is_shared(lanes) { &[] } else { &steps[..] };
        let mut probabilities = self.chances((lane, &scorer, left), steps, !self.explores(), beliefs).into_iter();

        selections.extend(filled.picks.iter().map(|pick| {
            if pick.ranked.is_none() {
                return LoggedSelection::CERTAIN;
            }
            let (Part { block, .. }, position) = self.ctx.locate(pick.offer_index);
            let set = scorer.plan.weights(&block.offers[position as usize].body, block.categories[position as usize]);
            LoggedSelection {
                probability: probabilities.next().filter(|probability| *probability > 0.0).map(|of| of.min(1.0)),
                propensity: Some(scorer.propensity(block, position).value),
                model: set.model.map(|model| models.scoring(model)),
            }
        }));
    }

    /// Returns true if the choices in `before` keep an offer out of a slot. Mirrors [`Filling::consider`].
    fn is_ruled_out(&self, lane: &OpenSlot, slot: &SlotContext<'_, '_>, offer_index: u32, before: &[Chosen]) -> bool {
        let ctx = self.ctx;
        let slot_scope = lane.slot_scope;
        let mut earlier = before.iter().filter(|chosen| chosen.offer_index == offer_index).peekable();
        let is_again = earlier.peek().is_some();
        if earlier.any(|chosen| self.bars(chosen, lane))
            || is_again && suppress::cap_reached(ctx, offer_index, slot_scope, before).is_some()
        {
            return true;
        }
        self.evaluation.contact.counts_choices() && !before.is_empty() && {
            let offer = ctx.offer(offer_index);
            let creative = slot.creative(offer_index);
            let candidate = Candidate { offer_index, offer, creative, slot_scope };
            contact::is_barred_by_choices(ctx, self.evaluation, &candidate, before)
        }
    }

    /// Returns the probabilities of a slot's picks if only ties are random.
    fn tied(&self, lane: &OpenSlot, scorer: &Scorer<'_, '_, '_>, left: &[u64], steps: &[Step]) -> SmallVec<f64, 5> {
        let mut probabilities = SmallVec::new();
        for tie in steps.chunk_by(|one, next| one.ranked.ties_with(&next.ranked)) {
            // Ranking draws a tie breaker for each offer that ties with another.
            if tie.iter().all(|step| step.ranked.turn.is_nan()) && tie.len() == 1 {
                probabilities.push(1.0);
                continue;
            }
            let mut whole = None;
            for (place, Step { ranked, before }) in tie.iter().enumerate() {
                let is_picked = |offer| tie[..place].iter().any(|step| step.ranked.offer_index == offer);
                let is_out = |offer| is_picked(offer) || self.is_ruled_out(lane, scorer.slot, offer, before);
                let own = scorer.split(ranked.offer_index);
                let splits = if self.evaluation.contact.counts_choices() && !before.is_empty() {
                    scorer.tied_splits(left, ranked, Some(&is_out))
                } else {
                    // Only offers that the answer already has can be ruled out.
                    let whole = *whole.get_or_insert_with(|| scorer.tied_splits(left, ranked, None));
                    let mut out: SmallVec<u32, 8> = before.iter().map(|chosen| chosen.offer_index).collect();
                    out.sort_unstable();
                    out.dedup();
                    let was_counted = |offer| bitset::has(left, offer) && scorer.is_tied(offer, ranked);
                    out.retain(|offer| is_picked(*offer) || was_counted(*offer) && is_out(*offer));
                    let rest = whole - out.iter().map(|offer| scorer.split(*offer)).sum::<f64>();
                    // A split of 0 is tiny, and is lost in a difference of large ones.
                    if rest > whole * 1e-6 { rest } else { scorer.tied_splits(left, ranked, Some(&is_out)) }
                };
                probabilities.push(own / splits.max(own));
            }
        }
        probabilities
    }

    /// Returns the probabilities of a slot's picks under epsilon-greedy models. `None` if a formula gives some offer a
    /// lower score for a higher propensity. O(offers · (log offers + picks)).
    fn explored(
        &self,
        lane: &OpenSlot,
        scorer: &Scorer<'_, '_, '_>,
        left: &[u64],
        steps: &[Step],
        regimes: &mut [Regime],
    ) -> Option<SmallVec<f64, 5>> {
        let picks: Vec<u32> = steps.iter().map(|step| step.ranked.offer_index).collect();
        let ranks = |offer: u32| {
            let own = picks.iter().position(|pick| *pick == offer).map_or(steps.len(), |place| place + 1);
            steps[..own].partition_point(|step| !self.is_ruled_out(lane, scorer.slot, offer, step.before))
        };
        let competitors: Vec<_> = bitset::ones(left).map(|offer| (offer, ranks(offer))).collect();

        let mut chances = vec![0.0; picks.len() + 1];
        for regime in regimes.iter_mut().filter(|regime| regime.weight > 0.0) {
            let mut events = Vec::with_capacity(competitors.len());
            for &(offer, ranks) in &competitors {
                self.add_events(scorer, offer, ranks, regime.draw, &mut events)?;
            }
            let reached = Race::run(events, &picks);
            chances.iter_mut().zip(&reached).for_each(|(chance, reached)| *chance += regime.weight * reached);
            regime.weight *= reached[picks.len()];
        }

        regimes.iter_mut().for_each(|regime| regime.weight /= chances[picks.len()]);
        Some(chances.windows(2).map(|pair| pair[1] / pair[0]).collect())
    }

    /// Describes the distribution of an offer's score, given the decision's exploration draw.
    fn add_events(
        &self,
        scorer: &Scorer<'_, '_, '_>,
        offer: u32,
        ranks: usize,
        draw: f64,
        events: &mut Vec<Event>,
    ) -> Option<()> {
        let rank = |propensity| {
            self.evaluation.facts.models.forced.set(Some((draw, propensity)));
            scorer.rank_one(offer)
        };
        let Some(best) = rank(1.0) else { return Some(()) };

        let is_power =
            scorer.plan.formula.is_none() && scorer.plan.objectives.is_none() && scorer.paced_score(offer).is_none();
        let draws = if is_power { &POWER_DRAWS[..] } else { &CURVE_DRAWS };
        let score = |propensity| rank(propensity).map_or(f64::NEG_INFINITY, |ranked| ranked.log_score);
        if score(draws[draws.len() - 1]) == best.log_score {
            events.push(Event { at: best, ranks, change: Change::Fixed(scorer.split(offer)) });
            return Some(());
        }

        let mut at = best;
        let mut rate = 0.0;
        for pair in draws.windows(2) {
            let lower = score(pair[1]).max(best.log_score - LOG_SCORE_RANGE);
            if lower > at.log_score + 1e-6 {
                return None;
            }
            // Where the score does not change, the offer arrives almost at once.
            let span = (at.log_score - lower).max(1e-9);
            let next = libm::log(pair[0] / pair[1]) / span;
            events.push(Event { at, ranks, change: Change::Rate(next - rate) });
            (at.log_score, rate) = (at.log_score - span, next);
        }
        Some(())
    }
}

/// Divides the exploration draw, from 0 to 1, at the `epsilon` of each model.
fn regimes_of(models: &[Model]) -> Vec<Regime> {
    let epsilon =
        |model: &Model| if let ModelKind::EpsilonGreedy { epsilon } = model.kind { Some(epsilon) } else { None };
    let mut bounds: Vec<f64> = models.iter().filter_map(epsilon).chain([0.0, 1.0]).collect();
    bounds.sort_by(f64::total_cmp);
    bounds.windows(2).map(|range| Regime { draw: range[0], weight: range[1] - range[0] }).collect()
}

impl Scorer<'_, '_, '_> {
    fn split(&self, offer_index: u32) -> f64 {
        let (part, position) = self.slot.ctx.locate(offer_index);
        ties::split(part, position)
    }

    fn is_tied(&self, offer_index: u32, with: &Ranked) -> bool {
        let (part, position) = self.slot.ctx.locate(offer_index);
        part.block.standings[position as usize] == with.standing
            && self.rank_one(offer_index).is_some_and(|ranked| ranked.ties_with(with))
    }

    /// Sums the splits of the offers in `left` that tie with `with`, except those that `is_out` selects. Without
    /// `is_out`, 64 equal offers with scores that are the same for all customers take one step.
    fn tied_splits(&self, left: &[u64], with: &Ranked, is_out: Option<&dyn Fn(u32) -> bool>) -> f64 {
        let mut sum = 0.0;
        for part in &self.slot.ctx.snapshot.parts {
            let block = &*part.block;
            let words = &left[part.range()];
            let columns = &block.plans[self.plan_number];
            let lift = self.lift(block, columns);
            let is_precomputed = self.is_precomputed(block, columns);
            let seen = &self.seen[part.range()];
            let soft = self.slot.evaluation.flow.rules.map(|rules| &block.rule_columns[rules].soft.0);

            // Returns the offers of a word whose scores are the precomputed ones.
            let plain =
                |index: usize| if is_precomputed { !seen[index] & !soft.map_or(0, |soft| soft[index]) } else { 0 };
            let is_tied = |position: u32| {
                let score = columns.scores[position as usize];
                let standing = block.standings[position as usize];
                if plain(position as usize / 64) >> (position % 64) & 1 == 1 {
                    Ranked::new(score, 0, standing).ties_with(with)
                } else {
                    score + lift + BOUND_SLACK >= with.log_score && self.is_tied(part.first() + position, with)
                }
            };
            let split_if_tied = |position: u32| {
                let counts = is_tied(position) && is_out.is_none_or(|is_out| !is_out(part.first() + position));
                if counts { ties::split(part, position) } else { 0.0 }
            };

            let alike = block.by_split(with.standing);
            if alike.len() <= FEW_ALIKE || is_out.is_some() || !is_precomputed {
                let competing = alike.iter().copied().filter(|position| bitset::has(words, *position));
                sum += competing.map(split_if_tied).sum::<f64>();
                continue;
            }
            for (index, word) in words.iter().enumerate() {
                let first = index as u32 * 64;
                let equal = if columns.uniform.has(index as u32) { word & plain(index) } else { 0 };
                if equal != 0 && is_tied(first + equal.trailing_zeros()) {
                    sum += f64::from(equal.count_ones()) * ties::split(part, first);
                }
                sum += bitset::ones_of(word & !equal, first).map(&split_if_tied).sum::<f64>();
            }
        }
        sum
    }
}

/// A point on the scale of scores at which an offer's chance of arriving changes.
struct Event {
    at: Ranked,
    /// The number of the slot's picks that the offer competes for, from the first.
    ranks: usize,
    change: Change,
}

enum Change {
    /// The offer's score is exactly here. Holds its split.
    Fixed(f64),
    /// From here down, the offer's rate of arrival per unit of log-score rises by this much.
    Rate(f64),
}

/// The rates at which offers arrive, for each number of picks that have arrived.
#[derive(Clone)]
struct Rates {
    /// The rate of all offers that compete for the next pick.
    any: Vec<f64>,
    /// The rate of the next pick.
    pick: Vec<f64>,
}

impl Rates {
    fn add(&mut self, event: &Event, rate: f64, picks: &[u32]) {
        self.any[..event.ranks].iter_mut().for_each(|any| *any += rate);
        if let Some(place) = picks.iter().position(|pick| *pick == event.at.offer_index) {
            self.pick[place] += rate;
        }
    }
}

/// The chance that a ranking begins with given picks.
///
/// Go down the scale of log-scores, and let each offer *arrive* at its score. If the score is `c · P^w` and `P` is
/// uniform, the offer arrives below `ln c` at the constant rate `1 / w`. So the number of picks that have arrived in
/// order, with no other offer among them, is a Markov chain whose rates change only at [`Event`]s.
struct Race {
    /// The chance that exactly this many picks have arrived so far, and no other offer.
    waiting: Vec<f64>,
    /// The chance that the ranking begins with this many picks.
    reached: Vec<f64>,
}

impl Race {
    fn run(mut events: Vec<Event>, picks: &[u32]) -> Vec<f64> {
        events.sort_unstable_by(|left, right| left.at.compare(&right.at));
        let start: Vec<f64> = (0..=picks.len()).map(|arrived| f64::from(arrived == 0)).collect();
        let mut race = Race { waiting: start.clone(), reached: start };
        let none = Rates { any: vec![0.0; picks.len()], pick: vec![0.0; picks.len()] };
        let mut rates = none.clone();
        let mut level = f64::INFINITY;

        for group in events.chunk_by(|one, next| one.at.ties_with(&next.at)) {
            if group[0].at.log_score < level {
                race.descend(&rates, level - group[0].at.log_score);
                level = group[0].at.log_score;
            }
            if race.waiting[..picks.len()].iter().all(|chance| *chance == 0.0) {
                break;
            }

            let mut splits = none.clone();
            for event in group {
                match event.change {
                    Change::Fixed(split) => splits.add(event, split, picks),
                    Change::Rate(rate) => rates.add(event, rate, picks),
                }
            }
            race.descend(&splits, f64::INFINITY);
        }

        race.descend(&rates, f64::INFINITY);
        race.reached
    }

    /// Moves down the scale by `span`, at constant rates.
    fn descend(&mut self, Rates { any, pick }: &Rates, mut span: f64) {
        if span == f64::INFINITY {
            for arrived in (0..any.len()).filter(|arrived| any[*arrived] > 0.0) {
                let moved = std::mem::take(&mut self.waiting[arrived]) * pick[arrived] / any[arrived];
                self.waiting[arrived + 1] += moved;
                self.reached[arrived + 1] += moved;
            }
            return;
        }
        // The first state that is left has the highest rate. So each step shrinks it by a factor of e, or ends the span.
        for first in 0..any.len() {
            while self.waiting[first] > self.reached[first] * NEGLIGIBLE {
                if span <= 0.0 || any[first] <= 0.0 {
                    return;
                }
                let step = span.min(1.0 / any[first]);
                self.step(first, (any, pick), step);
                span -= step;
            }
            self.waiting[first] = 0.0;
        }
    }

    /// Solves the chain's linear equations over a short `step` by their Taylor series. States before `first` are empty.
    fn step(&mut self, first: usize, (any, pick): (&[f64], &[f64]), step: f64) {
        let mut term: SmallVec<f64, 8> = SmallVec::from(&self.waiting[..]);
        for order in 1..=any.len() + 16 {
            let factor = step / order as f64;
            let mut is_done = true;
            for state in (first..term.len()).rev() {
                let inflow = if state > first { term[state - 1] * pick[state - 1] * factor } else { 0.0 };
                term[state] = inflow - term[state] * any.get(state).unwrap_or(&0.0) * factor;
                self.waiting[state] += term[state];
                self.reached[state] += inflow;
                is_done &= term[state].abs() <= self.waiting[state] * 1e-13;
            }
            if is_done {
                break;
            }
        }
    }
}
