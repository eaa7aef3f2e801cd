//! Ranking: the best of a slot's survivors, found from blocks in the order of their bounds.
//!
//! Exact: a block is skipped only if the best offer that it could hold comes after the last of the wanted. Equal scores rank by priority, then
//! business value. Offers that can at most tie with the last of the wanted are left to `ties`.

pub(super) mod pacing;
pub(super) mod ties;

use std::cmp::Ordering;

use smallvec::SmallVec;

use crate::decide::candidates::{Show, SlotContext};
use crate::decide::case::Scratch;
use crate::decide::rank::pacing::ShortLists;
use crate::decide::rank::ties::{KnownArrivals, PassedTies, Tie};
use crate::expr::Spender;
use crate::keys::CreativeKey;
use crate::learn::Propensity;
use crate::model::flow::scoring::ScoreMethod;
use crate::model::offer::Offer;
use crate::primitives::score::{self, Modifiers, Personal, RelevanceSignals};
use crate::snapshot::bitset::{self, ones_of};
use crate::snapshot::flows::Plan;
use crate::snapshot::logic::facts::OfferFacts;
use crate::snapshot::logic::rules::{Effect, Rule};
use crate::snapshot::offers::columns::{BLOCK, BOUND_SLACK, FULL_WEIGHT, PlanColumns};
use crate::snapshot::offers::segment::{Segment, Standing};

/// A survivor with its log-score.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ranked {
    pub(crate) log_score: f64,
    pub(crate) global: u32,
    pub(super) standing: Standing,
    /// Its arrival time divided by its split. NaN until the offer ties with another.
    pub(super) turn: f64,
}

impl Ranked {
    pub(super) fn new(log_score: f64, global: u32, standing: Standing) -> Self {
        Ranked { log_score, global, standing, turn: f64::NAN }
    }

    /// Orders two offers by score, priority and business value, best first.
    pub(super) fn compare(&self, other: &Ranked) -> Ordering {
        other.log_score.total_cmp(&self.log_score).then(self.standing.cmp(&other.standing))
    }

    pub(super) fn ties_with(&self, other: &Ranked) -> bool {
        self.compare(other).is_eq()
    }
}

/// Scores the offers that survive for a slot.
pub(crate) struct Scorer<'a, 'b, 'c> {
    pub(crate) context: &'c SlotContext<'a, 'b>,
    pub(crate) plan_number: usize,
    pub(crate) plan: &'b Plan,
    /// Positions of offers in the history.
    pub(crate) seen: &'c [u64],
    /// The paced survivors of all slot scopes.
    pub(crate) paced: &'c ShortLists<'b>,
    pub(crate) arrivals: &'c KnownArrivals,
}

const WORDS: usize = BLOCK / 64;

/// Returns the positions of a block that are set in `words`.
pub(super) fn survivors(words: &[u64], block: u32) -> impl Iterator<Item = u32> {
    let first = block as usize * WORDS;
    (first..(first + WORDS).min(words.len())).flat_map(|index| ones_of(words[index], index as u32 * 64))
}

impl Scorer<'_, '_, '_> {
    /// The best `want` of `left` (`usize::MAX`: all), best first.
    #[inline]
    pub(crate) fn best(&self, left: &[u64], want: usize, scratch: &mut Scratch) -> SmallVec<[Ranked; 8]> {
        if self.paced.lists.is_empty() || want == 0 {
            self.best_unpaced(left, want)
        } else {
            self.best_with_paced(left, want, scratch)
        }
    }

    /// The same where `left` has no paced offer.
    // Its helpers are always inlined. Pacing calls them too, and the compiler would then keep them apart: 7 % more instructions where P is learned.
    pub(super) fn best_unpaced(&self, left: &[u64], want: usize) -> SmallVec<[Ranked; 8]> {
        let case = self.context.case;
        let mut best = SmallVec::new();
        if want == 0 {
            return best;
        }
        let all = want == usize::MAX;
        // The last of the wanted, once there are so many: what is worse is passed by.
        let (mut least, mut last) = (f64::NEG_INFINITY, Standing::AFTER_ALL);
        for part in &case.snapshot.parts {
            let segment = &part.segment;
            let columns = &segment.plans[self.plan_number];
            let lift = self.lift(segment, columns);
            let (words, scores, standings) = (&left[part.range()], &columns.scores[..], &segment.standings[..]);
            let mut passed = PassedTies::default();
            let tie = |with: Ranked| Tie { part, columns, words, lift, want, with };
            let mut settled = None;
            let blocks = columns.order.iter().zip(&columns.bounds).zip(&columns.standings).enumerate();
            'blocks: for (number, ((block, bound), standing)) in blocks {
                if bound + lift < least {
                    break;
                }
                if (bound + lift).total_cmp(&least).is_eq() && *standing >= last {
                    if *standing == last {
                        passed.note_many();
                    }
                    break;
                }
                let first = *block as usize * WORDS;
                let block_words = &words[first..(first + WORDS).min(words.len())];
                for (index, word) in block_words.iter().enumerate() {
                    let mut positions = ones_of(*word, ((first + index) * 64) as u32);
                    // Most offers are passed by. A loop of their own keeps its values in registers.
                    while let Some(position) = positions.find(|position| {
                        let most = scores[*position as usize] + lift;
                        if most < least {
                            return false;
                        }
                        let (is_level, standing) = (most.total_cmp(&least).is_eq(), standings[*position as usize]);
                        if is_level && standing == last {
                            passed.note(*position);
                        }
                        !is_level || standing < last
                    }) {
                        let global = part.first() + position;
                        let log_score = self.log_score(segment, columns, global, position);
                        if log_score < least {
                            continue;
                        }
                        let ranked = Ranked::new(log_score, global, standings[position as usize]);
                        if all {
                            best.push(ranked);
                            continue;
                        }
                        // Most of a large tie would be replaced again, so the search by time starts at its first member.
                        let is_large = log_score == bound + lift
                            && settled != Some((log_score, ranked.standing))
                            && tie(ranked).leads_two_blocks(number);
                        if is_large {
                            self.settle_tie(&tie(ranked), &mut best);
                            settled = Some((log_score, ranked.standing));
                        } else {
                            self.insert(&mut best, want, ranked);
                        }
                        if let Some(Ranked { log_score, standing, .. }) = best.get(want - 1) {
                            if (*log_score, *standing) != (least, last) {
                                passed.count = 0;
                            }
                            (least, last) = (*log_score, *standing);
                            if is_large && best[want - 1].ties_with(&ranked) {
                                break 'blocks;
                            }
                        }
                    }
                }
            }
            if passed.count > 0 {
                self.settle_passed(&tie(best[want - 1]), &passed, &mut best);
            }
        }
        if all {
            self.sort(&mut best);
        }
        best
    }

    /// Puts an offer among the `want` best, if it belongs there.
    #[inline(always)]
    pub(super) fn insert(&self, best: &mut SmallVec<[Ranked; 8]>, want: usize, ranked: Ranked) {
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

    /// By how much boosts, P and τ can raise a log-score above what the columns say.
    #[inline(always)]
    pub(super) fn lift(&self, segment: &Segment, columns: &PlanColumns) -> f64 {
        let boosts = match self.context.evaluation.flow.rules {
            Some(rules) if !self.plan.priority_only => segment.rule_columns[rules].boost_bound,
            Some(_) | None => 0.0,
        };
        // A sum of scores is a logarithm again, and not every rounding keeps their order.
        let lift = if self.plan.objectives.is_some() { boosts + BOUND_SLACK } else { boosts };
        let lift = if self.is_adapted(columns) { lift + self.plan.lift(self.ceiling(columns)) } else { lift };
        match self.is_uplifted(columns) {
            true => lift + self.plan.uplift_lift(self.context.evaluation.facts.uplift().highest()),
            false => lift,
        }
    }

    /// Returns true if scores are other than with τ = 0.
    fn is_uplifted(&self, columns: &PlanColumns) -> bool {
        columns.uplifted && !self.context.evaluation.facts.uplift().is_empty()
    }

    /// No P is above this.
    fn ceiling(&self, columns: &PlanColumns) -> f64 {
        if columns.modeled { 1.0 } else { self.context.case.learned.ceiling() }
    }

    /// Returns true if scores are other than with P = 0.5.
    fn is_adapted(&self, columns: &PlanColumns) -> bool {
        columns.adaptive && (columns.modeled || !self.context.case.learned.is_neutral())
    }

    /// Returns an offer's log-score before pacing.
    #[inline(always)]
    pub(super) fn log_score(&self, segment: &Segment, columns: &PlanColumns, global: u32, position: u32) -> f64 {
        if self.plan.priority_only {
            return columns.scores[position as usize];
        }
        let mut terms = columns.scores[position as usize];
        if self.plan.formula.is_some() {
            terms = self.formula_terms(segment, global, position);
            let optimized = self.optimized(segment, global, position);
            terms = optimized.map_or(terms, |sum| score::term(1.0, sum));
        } else {
            let is_weighted = columns.weighted && segment.has_weights;
            let (is_adapted, is_uplifted) = (self.is_adapted(columns), self.is_uplifted(columns));
            if columns.relevant || is_weighted || is_adapted || is_uplifted {
                let case = self.context.case;
                let offer = &segment.offers[position as usize].body;
                let category = segment.categories[position as usize];
                // What does not matter is not looked up.
                let mut personal = Personal::NEUTRAL;
                if is_adapted {
                    personal.propensity = self.propensity(segment, position).value;
                }
                if columns.relevant {
                    personal.relevance = self.relevance(segment, global, position);
                }
                if is_uplifted {
                    personal.tau = self.tau(segment, position);
                }
                let weight = if is_weighted { self.weight(global) } else { FULL_WEIGHT };
                terms = self.plan.terms(offer, category, personal, weight, &case.shared.largest);
            }
        }
        if self.is_plain(segment, global, position) {
            return terms;
        }
        self.modifiers(segment, global, position, None).apply(terms)
    }

    /// Returns true if nothing modifies the score.
    fn is_plain(&self, segment: &Segment, global: u32, position: u32) -> bool {
        let soft = match self.context.evaluation.flow.rules {
            Some(rules) => segment.rule_columns[rules].soft.has(position) || !self.context.evaluation.soft.is_empty(),
            None => false,
        };
        !soft && self.context.case.shared.guardrails.soft.is_empty() && !bitset::has(self.seen, global)
    }

    fn weight(&self, global: u32) -> u8 {
        match self.context.show(global) {
            Show::Creative(content) => content.weight,
            Show::Nothing | Show::LostToRule | Show::LostToRequest => FULL_WEIGHT,
        }
    }

    /// P for this customer, by the model that scores the offer.
    #[inline(always)]
    pub(crate) fn propensity(&self, segment: &Segment, position: u32) -> Propensity {
        let (case, evaluation) = (self.context.case, self.context.evaluation);
        let set = self.plan.weights(&segment.offers[position as usize].body, segment.categories[position as usize]);
        OfferFacts::new(&evaluation.facts, case.shared, segment, position).propensity_by(set.model)
    }

    /// τ for this customer.
    fn tau(&self, segment: &Segment, position: u32) -> f64 {
        self.context.evaluation.facts.uplift().tau(segment.keys[position as usize])
    }

    /// P, R and τ for this customer.
    pub(crate) fn personal(&self, segment: &Segment, global: u32, position: u32) -> Personal {
        Personal {
            propensity: self.propensity(segment, position).value,
            relevance: self.relevance(segment, global, position),
            tau: self.tau(segment, position),
        }
    }

    /// R for this customer.
    pub(crate) fn relevance(&self, segment: &Segment, global: u32, position: u32) -> f64 {
        let case = self.context.case;
        let preferred = segment.preferred.of(position);
        let signals = RelevanceSignals {
            on_channel: segment.is_on_channel(position, self.context.slot_scope.channel),
            last_shown: bitset::has(self.seen, global)
                .then(|| case.last_shown(segment.keys[position as usize]))
                .flatten(),
            segments: (
                preferred.iter().filter(|segment| self.context.evaluation.facts.is_in(**segment)).count(),
                preferred.len(),
            ),
        };
        score::relevance(&self.plan.relevance, &signals, case.at.now)
    }

    /// Match, fatigue, boost. The creative shown is looked up unless given.
    pub(crate) fn modifiers(
        &self,
        segment: &Segment,
        global: u32,
        position: u32,
        creative: Option<CreativeKey>,
    ) -> Modifiers {
        let case = self.context.case;
        let mut modifiers = Modifiers::NONE;
        if bitset::has(self.seen, global)
            && let Some(profile) = case.profile
        {
            let (half_life, strength) = segment.fatigue[position as usize];
            let value = profile.fatigue(segment.keys[position as usize], half_life, case.at.now);
            modifiers.fatigue = score::fatigue_factor(strength, value);
        }
        if !self.context.evaluation.facts.meter.spend(self.context.evaluation.soft.len() as u64) {
            return modifiers;
        }
        for rule in self.soft_rules(segment, global, position, creative) {
            match rule.effect {
                Effect::Hard => {}
                Effect::Match { multiplier } => {
                    if !self.context.evaluation.passes(case, rule, global) {
                        modifiers.matching *= multiplier;
                    }
                }
                Effect::Ranking { boost } => {
                    if self.context.evaluation.passes(case, rule, global) {
                        modifiers.boost *= boost;
                    }
                }
            }
        }
        for (key, question, multiplier) in &case.shared.guardrails.soft {
            if !self.context.evaluation.holds(case, Spender::Guardrail(*key), question, global) {
                modifiers.matching *= multiplier;
            }
        }
        modifiers
    }

    /// The soft rules that bind the offer at `global` here, each once, in order of application.
    fn soft_rules<'s>(
        &'s self,
        segment: &'s Segment,
        global: u32,
        position: u32,
        creative: Option<CreativeKey>,
    ) -> SmallVec<[&'s Rule; 8]> {
        let (case, evaluation) = (self.context.case, self.context.evaluation);
        let mut rules = SmallVec::<[&Rule; 8]>::new();
        let Some(selection) = evaluation.flow.rules else { return rules };
        if segment.rule_columns[selection].soft.has(position) {
            let is_soft = |rule: &&Rule| rule.effect != Effect::Hard && evaluation.selects(case, rule.key);
            let numbered = |number: &u32| &segment.rules[*number as usize];
            rules.extend(segment.rules_of.of(position).iter().map(numbered).filter(is_soft));
            let range = segment.contents.range(position);
            if range.clone().any(|place| !segment.rules_of_content.of(place as u32).is_empty()) {
                let creative = creative.unwrap_or_else(|| self.context.creative(global));
                let shown = range.into_iter().find(|place| segment.contents.items()[*place].key == creative);
                let numbers = shown.map_or(&[][..], |place| segment.rules_of_content.of(place as u32));
                rules.extend(numbers.iter().map(numbered).filter(is_soft));
            }
        }
        for number in &evaluation.soft {
            let (rule, scopes) = &case.shared.wide_rules[*number];
            if evaluation.binds(case, scopes, global, self.context.slot_scope) {
                rules.push(rule);
            }
        }
        rules.sort_by_key(|rule| rule.order());
        rules.dedup_by_key(|rule| rule.key);
        rules
    }

    /// The log-sum of the plan's formula for the offer at `global`; of nothing without one.
    fn formula_terms(&self, segment: &Segment, global: u32, position: u32) -> f64 {
        let Some(program) = &self.plan.formula else { return f64::NEG_INFINITY };
        let (case, evaluation) = (self.context.case, self.context.evaluation);
        let offer = &segment.offers[position as usize].body;
        let set = self.plan.weights(offer, segment.categories[position as usize]);
        let factors = self.plan.factors(offer, set, self.personal(segment, global, position), &case.shared.largest);
        self.plan.formula_terms(program, &OfferFacts::new(&evaluation.facts, case.shared, segment, position), &factors)
    }

    /// Returns the score that the objectives give the offer at `global`, if there are any objectives.
    pub(crate) fn optimized(&self, segment: &Segment, global: u32, position: u32) -> Option<f64> {
        self.plan.objectives.as_ref()?;
        let offer = &segment.offers[position as usize].body;
        let category = segment.categories[position as usize];
        let largest = &self.context.case.shared.largest;
        let personal = self.personal(segment, global, position);
        let terms = match &self.plan.formula {
            Some(_) => self.formula_terms(segment, global, position),
            None => self.plan.method_terms(offer, category, personal, self.weight(global), largest),
        };
        self.plan.optimized(offer, self.plan.weights(offer, category), terms, personal, largest)
    }

    /// Exponents that an offer is scored by.
    pub(crate) fn exponents(&self, offer: &Offer, segment: &Segment, position: u32) -> [f64; 5] {
        let set = self.plan.weights(offer, segment.categories[position as usize]);
        match set.method {
            _ if self.plan.priority_only => BY_PRIORITY,
            _ if self.plan.formula.is_some() => [0.0; 5],
            ScoreMethod::PriorityWeighted => BY_PRIORITY,
            ScoreMethod::Propensity => BY_PROPENSITY,
            ScoreMethod::Formula => score::exponents(&set.weights),
        }
    }
}

/// Exponents that `priority_weighted` implies.
const BY_PRIORITY: [f64; 5] = [0.0, 0.0, 0.0, 1.0, 0.0];
/// Exponents that `propensity` implies.
const BY_PROPENSITY: [f64; 5] = [1.0, 0.0, 0.0, 0.0, 0.0];
