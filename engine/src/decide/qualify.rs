//! Qualification: the facts of a request under a flow, and which offers fail its hard rules.
//!
//! Everything that is the same for every slot is found once per flow. What a rule bars in one channel or placement only,
//! and rules that must be evaluated offer by offer, wait for the slot.

use std::cell::OnceCell;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::catalog::ReferenceRow;
use crate::decide::case::{Case, LazyBitset, Scratch, SlotScope};
use crate::decide::contact::Contact;
use crate::decide::request::{Readable, Request};
use crate::expr::{Meter, Spender};
use crate::keys::{ChannelKey, PlacementKey, RuleKey, SchemaKey, Slot, Symbol};
use crate::profile::state::view::Subject;
use crate::snapshot::flows::{Flow, Loading};
use crate::snapshot::logic::facts::{NULL, OfferFacts, RequestFacts};
use crate::snapshot::logic::rules::{Effect, Question, Rule, Scopes, Selector};
use crate::snapshot::logic::screens::Screen;
use crate::snapshot::models::Models;
use crate::snapshot::slots::{ATTRIBUTES, CONTEXT, CUSTOMER, UNREAD};
use crate::snapshot::{Binding, Part, Snapshot, bitset};
use crate::time::DAY_MS;
use crate::value::Value;

/// A request under its flow: shared by all its slots.
pub(crate) struct FlowEvaluation<'a> {
    pub(crate) flow: &'a Flow,
    pub(crate) facts: RequestFacts<'a>,
    /// Positions that fail a hard rule wherever they would go.
    pub(crate) fail: Vec<u64>,
    /// Channels and placements that a failing rule bars.
    pub(crate) barred_channels: Vec<ChannelKey>,
    pub(crate) barred_placements: Vec<PlacementKey>,
    /// Per part, places of creatives that fail a rule of theirs.
    pub(crate) lost: SmallVec<[LazyBitset; 2]>,
    /// Positions whose creatives are fewer than compiled: by a rule, or by the request.
    pub(crate) recheck: Vec<u32>,
    /// Wide rules that must be evaluated per offer for this customer wherever it would go (numbers in `wide_rules`).
    pub(crate) late_everywhere: Vec<usize>,
    /// The same where their channel or placement is meant.
    pub(crate) late_by_slot: Vec<usize>,
    /// Tests that must be evaluated per offer.
    pub(crate) late_tests: SmallVec<[&'a Screen; 4]>,
    /// Wide soft rules.
    pub(crate) soft: Vec<usize>,
    /// True if nothing but priority ranks.
    pub(crate) by_priority: bool,
    pub(crate) contact: Contact<'a>,
}

impl<'a> FlowEvaluation<'a> {
    /// An evaluation of which only flow and facts are looked at.
    pub(crate) fn bare(flow: &'a Flow, facts: RequestFacts<'a>) -> Self {
        FlowEvaluation {
            flow,
            facts,
            fail: Vec::new(),
            barred_channels: Vec::new(),
            barred_placements: Vec::new(),
            lost: SmallVec::new(),
            recheck: Vec::new(),
            late_everywhere: Vec::new(),
            late_by_slot: Vec::new(),
            late_tests: SmallVec::new(),
            soft: Vec::new(),
            by_priority: false,
            contact: Contact::default(),
        }
    }

    /// The scoring plan in `slot_scope`.
    pub(crate) fn plan_on(&self, case: &Case<'_>, slot_scope: SlotScope) -> usize {
        if self.by_priority { case.shared.priority_plan } else { self.flow.plan_on(slot_scope.channel) }
    }

    /// The selection of rules, if the flow qualifies at all.
    pub(crate) fn selector<'b>(&self, case: &'b Case<'_>) -> Option<&'b Selector<RuleKey>> {
        self.flow.rules.map(|rules| &case.shared.parts.rules.values()[rules])
    }

    /// Returns true if the flow uses this rule.
    pub(crate) fn selects(&self, case: &Case<'_>, rule: RuleKey) -> bool {
        self.selector(case).is_some_and(|selector| selector.selects(&rule))
    }

    /// Returns true if a scope that no offer decides binds this customer.
    pub(crate) fn binds_everything(&self, scopes: &Scopes) -> bool {
        scopes.global || scopes.segments.iter().any(|segment| self.facts.is_in(*segment))
    }

    /// Returns true if `scopes` bind the offer at `global` in `slot_scope` (creatives aside).
    pub(crate) fn binds(&self, case: &Case<'_>, scopes: &Scopes, global: u32, slot_scope: SlotScope) -> bool {
        self.binds_everything(scopes)
            || scopes.channels.contains(&slot_scope.channel)
            || scopes.placements.contains(&slot_scope.placement)
            || case.category(global).is_some_and(|category| scopes.categories.contains(&category))
            || case.sub_category(global).is_some_and(|sub| scopes.sub_categories.contains(&sub))
            || scopes.offers.binary_search(&case.offer(global)).is_ok()
    }

    /// Returns the top spender if the work budget is exceeded.
    pub(crate) fn over_budget(&self) -> Option<Spender> {
        let meter = &self.facts.meter;
        meter.is_exceeded().then(|| meter.top_spender().unwrap_or(Spender::Flow(self.flow.key)))
    }

    /// Returns true if the offer at `global` passes a rule.
    pub(crate) fn passes(&self, case: &Case<'_>, rule: &Rule, global: u32) -> bool {
        self.holds(case, Spender::Rule(rule.key), &rule.question, global)
    }

    /// Answers a question for the offer at `global`.
    pub(crate) fn holds(&self, case: &Case<'_>, spender: Spender, question: &Question, global: u32) -> bool {
        let (part, position) = case.locate(global);
        let at = OfferFacts::new(&self.facts, case.shared, &part.segment, position);
        self.facts.meter.charge(spender, || question.holds(&at, case.profile))
    }

    /// Returns true if P of the offer at `global` is what its own `eligibility` wants.
    pub(crate) fn is_likely_enough(&self, case: &Case<'_>, global: u32) -> bool {
        let (part, position) = case.locate(global);
        OfferFacts::new(&self.facts, case.shared, &part.segment, position).is_likely_enough()
    }

    /// Returns true if the offer at `global` fails a rule that is evaluated offer by offer, wherever it would go.
    pub(crate) fn fails_late(&self, case: &Case<'_>, global: u32) -> bool {
        let Some(rules) = self.flow.rules else { return false };
        // Passing over a rule takes a fraction of a step.
        if !self.facts.meter.spend(case.shared.wide_rules.len() as u64 / 4) {
            return true;
        }
        let selector = &case.shared.parts.rules.values()[rules];
        let (part, position) = case.locate(global);
        let segment = &part.segment;
        let mut failing = false;
        if segment.rule_columns[rules].late.as_ref().is_some_and(|late| late.has(position)) {
            let own = segment.rules_of.of(position).iter().map(|number| &segment.rules[*number as usize]);
            failing = !self.is_likely_enough(case, global)
                || own
                    .filter(|rule| is_late(rule) && selector.selects(&rule.key))
                    .any(|rule| !self.passes(case, rule, global));
            failing = failing
                || case.shared.wide_rules.iter().any(|(rule, scopes)| {
                    is_late(rule)
                        && selector.selects(&rule.key)
                        && self.binds(case, scopes, global, NOWHERE)
                        && !self.passes(case, rule, global)
                });
        }
        failing
            || self.late_everywhere.iter().any(|number| {
                let (rule, _) = &case.shared.wide_rules[*number];
                !self.passes(case, rule, global)
            })
    }

    /// Returns true if the offer at `global` fails a rule of `slot_scope` that is evaluated offer by offer.
    pub(crate) fn fails_in_slot(&self, case: &Case<'_>, global: u32, slot_scope: SlotScope) -> bool {
        !self.facts.meter.spend(self.late_by_slot.len() as u64)
            || self.late_by_slot.iter().any(|number| {
                let (rule, scopes) = &case.shared.wide_rules[*number];
                covers_slot(scopes, slot_scope) && !self.passes(case, rule, global)
            })
    }

    /// Returns true if any rule of `slot_scope` is evaluated offer by offer.
    pub(crate) fn is_late_in(&self, case: &Case<'_>, slot_scope: SlotScope) -> bool {
        self.late_by_slot.iter().any(|number| covers_slot(&case.shared.wide_rules[*number].1, slot_scope))
    }

    /// Returns true if a failing rule bars everything from `slot_scope`.
    pub(crate) fn is_barred(&self, slot_scope: SlotScope) -> bool {
        self.barred_channels.contains(&slot_scope.channel) || self.barred_placements.contains(&slot_scope.placement)
    }

    /// Gives the buffers back.
    pub(crate) fn recycle(self, scratch: &mut Scratch) {
        scratch.give(self.fail);
        self.lost.into_iter().for_each(|lost| scratch.give(lost.into_buffer()));
        self.contact.recycle(scratch);
    }
}

/// A slot scope that no scope means.
pub(crate) const NOWHERE: SlotScope = SlotScope { channel: ChannelKey::NONE, placement: PlacementKey::NONE };

fn is_late(rule: &Rule) -> bool {
    rule.effect == Effect::Hard
        && match rule.question {
            Question::Program(_) | Question::Field { .. } | Question::Propensity { .. } => true,
            Question::Request(_) | Question::Recency { .. } => false,
        }
}

pub(crate) fn covers_slot(scopes: &Scopes, slot_scope: SlotScope) -> bool {
    scopes.channels.contains(&slot_scope.channel) || scopes.placements.contains(&slot_scope.placement)
}

/// `flow` as it is on the way that its conditions lead this customer, and the facts that it shows there: see [`gather_facts`].
pub(crate) fn lead<'a>(
    case: &Case<'a>,
    flow: &'a Flow,
    subject: Subject<'a>,
    binding: &Binding,
    read: &mut Vec<(SchemaKey, ReferenceRow)>,
) -> (&'a Flow, RequestFacts<'a>) {
    let facts = gather_facts(case, flow, subject, binding, read);
    let Some(fork) = flow.fork.as_ref() else { return (flow, facts) };
    let way = fork.choose(&facts);
    let mut facts = if way.enrich == flow.enrich {
        facts
    } else {
        RequestFacts { meter: facts.meter, ..gather_facts(case, way, subject, binding, read) }
    };
    facts.plan = Some(&case.shared.parts.plans.values()[way.plan]);
    (way, facts)
}

/// The facts that `flow` shows: request, profile, rows. The reference rows among them are noted in `read`.
pub(crate) fn gather_facts<'a>(
    case: &Case<'a>,
    flow: &Flow,
    subject: Subject<'a>,
    binding: &Binding,
    read: &mut Vec<(SchemaKey, ReferenceRow)>,
) -> RequestFacts<'a> {
    let names = &case.snapshot.names;
    let mut facts = SmallVec::<[&'a Value; 32]>::from_elem(&NULL, names.fact_count());
    let mut segments: Vec<u32> = case.request.segments.iter().filter_map(|name| names.find_segment(name)).collect();
    let mut show = |namespace: u16, name: &str, value: &'a Value| {
        if let Some(Slot(slot)) = names.find_fact(namespace, name) {
            facts[usize::from(slot)] = value;
        }
    };
    let request: &'a Request = case.request;
    if let Some(channel) = request.channel.and_then(|channel| case.shared.channels.get(&channel)) {
        show(ATTRIBUTES, "channel", &channel.name);
    }
    request.attributes.iter().for_each(|(name, value)| show(ATTRIBUTES, name, value));
    request.context.iter().for_each(|(name, value)| show(CONTEXT, name, value));
    for (slot, value) in case.measured {
        facts[usize::from(slot.0)] = value;
    }
    let readable = request.readable.as_deref();
    let overlay = |facts: &mut [&'a Value], slots: &[u32], named: &'a [(Symbol, Value)]| match readable {
        None => overlay(facts, slots, named),
        Some(Readable { attributes, .. }) => {
            let listed =
                named.iter().filter(|(name, _)| attributes.iter().any(|one| **one == **subject.symbols.name(*name)));
            overlay(facts, slots, listed);
        }
    };
    if let Some(profile) = subject.profile {
        overlay(&mut facts, binding.slots(CUSTOMER), &profile.attributes);
        let bound = profile.segments.iter().map(|symbol| binding.segments()[symbol.0 as usize]);
        match readable {
            None => segments.extend(bound.filter(|segment| *segment != UNREAD)),
            Some(Readable { segments: listed, .. }) => {
                let listed = listed.iter().filter_map(|name| names.find_segment(name));
                segments.extend(listed.filter(|segment| bound.clone().any(|own| own == *segment)));
            }
        }
    }
    // In order: a row may be named by what an earlier one says.
    for loading in &flow.enrich {
        match loading {
            Loading::Own { schema, namespace, fields } => {
                let Some(row) = subject.profile.and_then(|profile| profile.row(*schema)) else { continue };
                let slots = binding.slots(*namespace);
                if fields.is_empty() {
                    overlay(&mut facts, slots, row);
                    continue;
                }
                for column in row.iter() {
                    let name = subject.symbols.name(column.0);
                    if fields.iter().any(|field| **field == **name) {
                        overlay(&mut facts, slots, std::slice::from_ref(column));
                    }
                }
            }
            Loading::Shared { source, name } => {
                let Some(name) = facts[usize::from(name.0)].as_text() else { continue };
                let snapshot: &'a Snapshot = case.snapshot;
                let Some((reference, row)) = snapshot.references.row(*source, name) else { continue };
                for (column, slot) in &reference.columns {
                    if let Some(value) = row.get(*column) {
                        facts[usize::from(slot.0)] = value;
                    }
                }
                read.push((reference.schema, Arc::clone(row)));
            }
        }
    }
    segments.sort_unstable();
    segments.dedup();
    RequestFacts {
        facts,
        segments,
        now: case.at.now,
        calendar: &case.shared.calendar,
        measures: case.measures(),
        learned: case.learned,
        models: Models::new(case.shared, case.seed, (&case.request.tenant, case.bucketing_id())),
        plan: Some(&case.shared.parts.plans.values()[flow.plan]),
        uplift: OnceCell::new(),
        meter: Meter::new(case.steps),
    }
}

fn overlay<'a>(facts: &mut [&'a Value], slots: &[u32], named: impl IntoIterator<Item = &'a (Symbol, Value)>) {
    for (symbol, value) in named {
        if let Some(fact) = facts.get_mut(slots[symbol.0 as usize] as usize) {
            *fact = value;
        }
    }
}

/// Finds what fails the hard rules of the evaluation's flow.
pub(crate) fn qualify(case: &Case<'_>, evaluation: &mut FlowEvaluation<'_>, scratch: &mut Scratch) {
    evaluation.fail = scratch.take(case.snapshot.words());
    let creatives = |part: &Part| part.segment.contents.items().len();
    let lost = case.snapshot.parts.iter().map(|part| LazyBitset::new(scratch, bitset::words_for(creatives(part))));
    evaluation.lost = lost.collect();
    let Some(rules) = evaluation.flow.rules else { return };
    let selector = &case.shared.parts.rules.values()[rules];
    let mut spare = scratch.blank();
    for (part, lost) in case.snapshot.parts.iter().zip(&mut evaluation.lost) {
        let columns = &part.segment.rule_columns[rules];
        columns.index.fail_into(&evaluation.facts, &mut evaluation.fail[part.range()], &mut spare);
        if !columns.creative_index.is_empty() {
            columns.creative_index.fail_into(&evaluation.facts, lost.write(), &mut spare);
        }
        evaluation.recheck.extend(columns.late_creatives.iter().map(|position| part.first() + position));
    }
    scratch.give(spare);
    if evaluation.facts.meter.is_exceeded() {
        return charge_indexed_rules(case, evaluation);
    }
    for (number, (rule, scopes)) in case.shared.wide_rules.iter().enumerate() {
        if !selector.selects(&rule.key) {
            continue;
        }
        match (&rule.question, rule.effect) {
            (_, Effect::Match { .. } | Effect::Ranking { .. }) => evaluation.soft.push(number),
            (Question::Request(check), Effect::Hard) => {
                if !evaluation.facts.meter.charge(Spender::Rule(rule.key), || check.holds(&evaluation.facts)) {
                    bar(case, evaluation, scopes);
                }
            }
            (Question::Program(_) | Question::Field { .. } | Question::Propensity { .. }, Effect::Hard) => {
                if !scopes.global && scopes.segments.iter().any(|segment| evaluation.facts.is_in(*segment)) {
                    evaluation.late_everywhere.push(number);
                } else if !scopes.channels.is_empty() || !scopes.placements.is_empty() {
                    evaluation.late_by_slot.push(number);
                }
            }
            (Question::Recency { .. }, Effect::Hard) => bar_recent(case, evaluation, number, rule, scopes),
        }
    }
    bar_recent_by_own_rules(case, evaluation, selector, rules);
    for (part, lost) in case.snapshot.parts.iter().zip(&evaluation.lost) {
        let position = |place: u32| part.segment.content_positions[place as usize];
        evaluation.recheck.extend(bitset::ones(lost.read()).map(|place| part.first() + position(place)));
    }
}

/// The index does not know the rules of its checks. To name the costly one, they are asked again one by one.
#[cold]
fn charge_indexed_rules(case: &Case<'_>, evaluation: &FlowEvaluation<'_>) {
    let (meter, rules) =
        (&evaluation.facts.meter, case.snapshot.parts.iter().flat_map(|part| part.segment.rules.iter()));
    meter.within(case.steps, || {
        for rule in rules.take_while(|_| !meter.is_exceeded()) {
            if let Question::Request(check) = &rule.question {
                meter.charge(Spender::Rule(rule.key), || check.holds(&evaluation.facts));
            }
        }
    });
}

/// Bars everything that a failing rule applies to. Listed offers and creatives are barred through their segment's index.
fn bar(case: &Case<'_>, evaluation: &mut FlowEvaluation<'_>, scopes: &Scopes) {
    if evaluation.binds_everything(scopes) {
        evaluation.fail.fill(u64::MAX);
    }
    for part in &case.snapshot.parts {
        let fail = &mut evaluation.fail[part.range()];
        let segment = &part.segment;
        scopes.categories.iter().filter_map(|key| segment.by_category.get(key)).for_each(|m| m.or_into(fail));
        scopes.sub_categories.iter().filter_map(|key| segment.by_sub_category.get(key)).for_each(|m| m.or_into(fail));
    }
    evaluation.barred_channels.extend(&scopes.channels);
    evaluation.barred_placements.extend(&scopes.placements);
}

/// Bars recently shown offers that a wide recency rule binds.
fn bar_recent(case: &Case<'_>, evaluation: &mut FlowEvaluation<'_>, number: usize, rule: &Rule, scopes: &Scopes) {
    if !scopes.channels.is_empty() || !scopes.placements.is_empty() {
        evaluation.late_by_slot.push(number);
    }
    for global in case.history.seen.iter().filter_map(|seen| seen.global) {
        if evaluation.binds(case, scopes, global, NOWHERE) && !evaluation.passes(case, rule, global) {
            bitset::set(&mut evaluation.fail, global);
        }
    }
}

/// Bars recently shown offers by rules that name them, and by their own `eligibility`.
fn bar_recent_by_own_rules(
    case: &Case<'_>,
    evaluation: &mut FlowEvaluation<'_>,
    selector: &Selector<RuleKey>,
    rules: usize,
) {
    debug_assert_eq!(evaluation.flow.rules, Some(rules));
    for seen in &case.history.seen {
        let (Some(global), Some(last)) = (seen.global, seen.last) else { continue };
        let (part, position) = case.locate(global);
        let segment = &part.segment;
        // Rules and offers of a history lie far apart in memory: a bit tells whether there is anything to look at.
        if !segment.recency.as_ref().is_some_and(|asking| asking.has(position)) {
            continue;
        }
        let own = segment.rules_of.of(position).iter().map(|number| &segment.rules[*number as usize]);
        let failing = own
            .filter(|rule| matches!(rule.question, Question::Recency { .. }) && rule.effect == Effect::Hard)
            .filter(|rule| selector.selects(&rule.key))
            .any(|rule| !evaluation.passes(case, rule, global));
        let days = segment.offers[position as usize].body.eligibility.recency;
        let elapsed = case.at.now.since_ms(last) as f64;
        if failing || days.is_some_and(|days| elapsed < days * DAY_MS as f64) {
            bitset::set(&mut evaluation.fail, global);
        }
    }
}
