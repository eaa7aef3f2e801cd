//! The rule conditions of each offer, as columns over a block. They are built once for a selection's own rules and once for each wide rule that
//! reads the offer, and then combined.

use std::sync::Arc;

use super::block::OfferBlock;
use super::columns::BOUND_SLACK;
use super::predicates::{Builder, PredicateIndex};
use crate::keys::RuleKey;
use crate::snapshot::bitset::{self, Bits, put};
use crate::snapshot::logic::facts::{OfferFacts, RequestFacts};
use crate::snapshot::logic::predicate::{Check, Predicate};
use crate::snapshot::logic::rules::{Effect, Rule, Scopes, Selector};
use crate::snapshot::shared::Shared;

/// The precomputed results, for the offers of a block, of one rule selection: the set of rules that a flow applies.
#[derive(Clone, Debug)]
pub struct RuleColumns {
    /// An index that finds the offers that rules remove for a request, without evaluating each offer. It covers the
    /// conditions that read only the request and the customer, and those that an offer's stored fields always fail.
    pub index: PredicateIndex,
    /// An index that finds the creatives that rules remove for a request. It covers the conditions that read only the
    /// request and the customer.
    pub creative_index: PredicateIndex,
    /// The offers with a hard (removing) rule that cannot be precomputed, so that each decision must evaluate it,
    /// regardless of slot. `None` if there are no such offers.
    pub late: Option<Arc<Bits>>,
    /// The positions of the offers that have a creative with a hard (removing) rule that each decision must evaluate.
    pub late_creatives: Arc<[u32]>,
    /// The offers for which a rule on the offer itself, or on one of its creatives, can change the score.
    pub soft: Arc<Bits>,
    /// The logarithm of the largest combined boost that ranking rules can give any offer.
    pub boost_bound: f64,
    own: OwnRules,
}

/// The columns built from the rules that name offers, excluding wide rules.
#[derive(Clone, Debug)]
struct OwnRules {
    index: PredicateIndex,
    late: Option<Arc<Bits>>,
    boost: f64,
}

/// The results of one predicate over a block, as far as the offers' stored fields determine them.
#[derive(Clone, Debug)]
pub struct PredicateColumn {
    /// The positions that fail for every request, if there are any.
    pub(crate) failing: Option<Bits>,
    /// The positions for which each decision must evaluate the predicate, if there are any.
    pub(crate) late: Option<Bits>,
}

/// The contribution of a rule selection's wide rules: their precomputed results, and the logarithm of their largest
/// combined boost.
struct WideRules<'a> {
    columns: Vec<&'a Arc<PredicateColumn>>,
    boost: f64,
}

impl<'a> WideRules<'a> {
    fn new(shared: &Shared, columns: &'a [Option<Arc<PredicateColumn>>], selector: &Selector<RuleKey>) -> Self {
        let selected = || shared.wide_rules.iter().zip(columns).filter(|((rule, _), _)| selector.selects(&rule.key));
        let boosts = selected().map(|((rule, _), _)| match rule.effect {
            Effect::Ranking { boost } => raise(boost),
            Effect::Hard | Effect::Match { .. } => 0.0,
        });
        WideRules { boost: boosts.sum(), columns: selected().filter_map(|(_, column)| column.as_ref()).collect() }
    }
}

impl PartialEq for WideRules<'_> {
    fn eq(&self, other: &Self) -> bool {
        let same = |(left, right): (&&Arc<PredicateColumn>, &&Arc<PredicateColumn>)| Arc::ptr_eq(left, right);
        self.boost == other.boost
            && self.columns.len() == other.columns.len()
            && self.columns.iter().zip(&other.columns).all(same)
    }
}

/// Returns the precomputed results of each wide rule of `shared` that removes offers by their fields. Reuses the
/// results from the previous compile (`was`) if the rule is unchanged and reads none of the `changed` fields.
pub(crate) fn wide_columns(
    block: &OfferBlock,
    shared: &Shared,
    was: Option<&Shared>,
    changed: &[u16],
) -> Box<[Option<Arc<PredicateColumn>>]> {
    let columns = shared.wide_rules.iter().enumerate().map(|(number, (rule, scopes))| {
        if !rule.is_hard_per_offer() {
            return None;
        }
        let known = was.and_then(|was| was.same_wide_rule(shared, number));
        match known.and_then(|known| block.wide[known].as_ref()) {
            Some(known) if !rule.predicate.reads_any(changed) => Some(Arc::clone(known)),
            Some(_) | None => Some(Arc::new(PredicateColumn::of_wide_rule(block, shared, rule, scopes))),
        }
    });
    columns.collect()
}

/// Returns the precomputed results of each filter and guardrail test of `shared` that reads offers. Reuses the results
/// from the previous compile (`was`) if the test is unchanged and reads none of the `changed` fields.
pub(crate) fn test_columns(
    block: &OfferBlock,
    shared: &Shared,
    was: Option<&Shared>,
    changed: &[u16],
) -> Box<[Option<Arc<PredicateColumn>>]> {
    let columns = shared.parts.tests.values().iter().map(|test| {
        if !test.looks_at_offers() {
            return None;
        }
        let known = was.and_then(|was| was.parts.tests.values().iter().position(|known| known == test));
        match known.and_then(|known| block.tests[known].as_ref()) {
            Some(known) if !test.reads_any(changed) => Some(Arc::clone(known)),
            Some(_) | None => Some(Arc::new(PredicateColumn::new(block, shared, test, 0..block.len as u32))),
        }
    });
    columns.collect()
}

/// Returns the precomputed results of each rule selection of `shared`, given those of the wide rules. Reuses the
/// results from the previous compile (`was`) if their inputs are unchanged.
pub(crate) fn rule_columns(
    block: &OfferBlock,
    shared: &Shared,
    wide: &[Option<Arc<PredicateColumn>>],
    was: Option<&Shared>,
    changed: &[u16],
) -> Box<[Arc<RuleColumns>]> {
    let own_is_stale = !changed.is_empty() && block.rules.iter().any(|rule| rule.predicate.reads_any(changed));
    let columns = shared.parts.rules.values().iter().map(|selector| {
        let now = WideRules::new(shared, wide, selector);
        let known = was.filter(|_| !own_is_stale).and_then(|was| {
            let number = was.parts.rules.values().iter().position(|known| known == selector)?;
            Some((&block.rule_columns[number], WideRules::new(was, &block.wide, selector)))
        });
        match known {
            Some((columns, before)) if before == now => Arc::clone(columns),
            Some((columns, _)) => Arc::new(columns.under(&now)),
            None => Arc::new(RuleColumns::new(block, shared, selector).under(&now)),
        }
    });
    columns.collect()
}

impl RuleColumns {
    /// Builds the columns for the selected rules that name offers or creatives, excluding wide rules.
    fn new(block: &OfferBlock, shared: &Shared, selector: &Selector<RuleKey>) -> Self {
        let facts = RequestFacts::of_column(shared, block);
        let mut index = Builder::new(block.len);
        let mut late = Bits::none(block.len);
        let mut soft = Bits::none(block.len);
        let mut boosts = vec![0.0f64; block.len];

        let mut require = |predicate: &Predicate, position: u32| {
            if let Predicate::Request(check) = predicate {
                index.require(check, position);
            } else if predicate.looks_at_offers() {
                match predicate.answer_from_offer(&OfferFacts::new(&facts, shared, block, position)) {
                    Some(passes) => index.require(&Check::Constant(passes), position),
                    None => put(&mut late.0, position, true),
                }
            }
        };

        for (position, _) in block.by_key() {
            for rule in block.own_rules(position).filter(|rule| selector.selects(&rule.key)) {
                match rule.effect {
                    Effect::Hard => require(&rule.predicate, position),
                    Effect::Match { .. } => put(&mut soft.0, position, true),
                    Effect::Ranking { boost } => {
                        put(&mut soft.0, position, true);
                        boosts[position as usize] += raise(boost);
                    }
                }
            }
            block.eligibility.of(position).iter().for_each(|predicate| require(predicate, position));
        }

        let (creative_index, late_creatives) = index_creatives(block, selector, &mut soft, &mut boosts);
        let index = index.build();
        let late = late.if_any().map(Arc::new);
        RuleColumns {
            own: OwnRules {
                index: index.clone(),
                late: late.clone(),
                boost: boosts.iter().copied().fold(0.0, f64::max),
            },
            index,
            creative_index,
            late,
            late_creatives,
            soft: Arc::new(soft),
            boost_bound: 0.0,
        }
    }

    /// Combines the offers' own rules with `wide`. O(positions · wide rules), whatever the number of own rules.
    fn under(&self, wide: &WideRules<'_>) -> Self {
        let mut failing = Bits::default();
        let mut late = self.own.late.clone();
        for column in &wide.columns {
            if let Some(more) = &column.failing {
                unite(&mut failing, more);
            }
            if let Some(more) = &column.late {
                unite(Arc::make_mut(late.get_or_insert_default()), more);
            }
        }
        let boost = self.own.boost + wide.boost;
        RuleColumns {
            index: if failing.0.is_empty() { self.own.index.clone() } else { self.own.index.with_failing(&failing) },
            late,
            boost_bound: if boost > 0.0 { boost + BOUND_SLACK } else { 0.0 },
            ..self.clone()
        }
    }
}

fn unite(into: &mut Bits, more: &Bits) {
    if into.0.is_empty() {
        into.clone_from(more);
    } else {
        bitset::or(&mut into.0, &more.0);
    }
}

impl PredicateColumn {
    fn new(block: &OfferBlock, shared: &Shared, predicate: &Predicate, positions: impl Iterator<Item = u32>) -> Self {
        let facts = RequestFacts::of_column(shared, block);
        let mut failing = Bits::none(block.len);
        let mut late = Bits::none(block.len);
        for position in positions {
            match predicate.answer_from_offer(&OfferFacts::new(&facts, shared, block, position)) {
                Some(true) => {}
                Some(false) => put(&mut failing.0, position, true),
                None => put(&mut late.0, position, true),
            }
        }
        PredicateColumn { failing: failing.if_any(), late: late.if_any() }
    }

    /// Evaluates a wide rule for the offers in its global, category and sub-category scopes.
    fn of_wide_rule(block: &OfferBlock, shared: &Shared, rule: &Rule, scopes: &Scopes) -> Self {
        let mut members = if scopes.global { Bits::all(block.len) } else { Bits::none(block.len) };
        block.add_categories(scopes, &mut members.0);
        PredicateColumn::new(block, shared, &rule.predicate, bitset::ones(&members.0))
    }
}

fn raise(boost: f64) -> f64 {
    libm::log(boost.max(1.0))
}

fn index_creatives(
    block: &OfferBlock,
    selector: &Selector<RuleKey>,
    soft: &mut Bits,
    boosts: &mut [f64],
) -> (PredicateIndex, Arc<[u32]>) {
    if block.rules_of_content.items().is_empty() {
        return (PredicateIndex::default(), Arc::default());
    }

    let mut index = Builder::new(block.contents.items().len());
    let mut late = Vec::new();
    for position in 0..block.len as u32 {
        let mut best = 0.0f64;
        for place in block.contents.range(position) {
            let mut raised = 0.0;
            for rule in block.creative_rules(place) {
                match (&rule.predicate, rule.effect) {
                    _ if !selector.selects(&rule.key) => {}
                    (Predicate::Request(check), Effect::Hard) => index.require(check, place as u32),
                    (_, Effect::Hard) => late.push(position),
                    (_, Effect::Match { .. }) => put(&mut soft.0, position, true),
                    (_, Effect::Ranking { boost }) => {
                        put(&mut soft.0, position, true);
                        raised += raise(boost);
                    }
                }
            }
            best = best.max(raised);
        }
        boosts[position as usize] += best;
    }

    late.dedup();
    (index.build(), late.into())
}
