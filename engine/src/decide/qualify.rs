//! Qualification: the facts of a request under a flow, and which offers fail its hard rules.
//!
//! Everything that is the same for every slot is found once per flow. What a rule bars in one channel or placement only,
//! and rules that must be evaluated offer by offer, wait for the slot.

use std::cell::OnceCell;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::catalog::ReferenceRow;
use crate::decide::context::{DecisionContext, LazyBitset, Scratch, SlotScope};
use crate::decide::request::{Readable, Request};
use crate::expr::{Meter, Spender};
use crate::keys::{ChannelKey, PlacementKey, RuleKey, SchemaKey, Slot, Symbol};
use crate::profile::packed::values::Values;
use crate::profile::state::view::Subject;
use crate::snapshot::flows::{Flow, Loading};
use crate::snapshot::logic::facts::{Hidden, NULL, OfferFacts, RequestFacts};
use crate::snapshot::logic::policies::Policy;
use crate::snapshot::logic::predicate::Predicate;
use crate::snapshot::logic::rules::{Effect, Rule, Scopes, Selector};
use crate::snapshot::logic::screens::Screen;
use crate::snapshot::models::Models;
use crate::snapshot::slots::{ATTRIBUTES, CONTEXT, CUSTOMER, UNREAD};
use crate::snapshot::{Binding, Part, Snapshot, bitset};
use crate::value::Value;

/// The contact policies of a request's flow, and the offers that they block in every slot.
#[derive(Default)]
pub(crate) struct Contact<'a> {
    /// The policies that the flow selects and that can bar anything, ordered by priority, then first key.
    pub(super) policies: SmallVec<&'a Policy, 16>,
    pub(super) blocked: LazyBitset,
    pub(super) lifted: LazyBitset,
    /// The policies whose scope depends on the slot.
    pub(super) by_slot: SmallVec<&'a Policy, 8>,
    /// The policies that consider earlier choices of the same response.
    pub(super) counting: SmallVec<&'a Policy, 8>,
    /// True if any selected policy is an override, which can lift the blocks of other policies.
    pub(super) overrides: bool,
}

impl Contact<'_> {
    fn recycle(self, scratch: &mut Scratch) {
        scratch.give(self.blocked.into_buffer());
        scratch.give(self.lifted.into_buffer());
    }

    /// Returns true if any selected policy counts the offers chosen earlier in the same response.
    pub(crate) fn counts_choices(&self) -> bool {
        !self.counting.is_empty()
    }
}

/// The evaluation of a request under its flow, shared by all of the request's slots.
pub(crate) struct FlowEvaluation<'a> {
    pub(crate) flow: &'a Flow,
    pub(crate) facts: RequestFacts<'a>,
    /// A bitset of the offers that fail a hard rule in every slot.
    pub(crate) fail: Vec<u64>,
    /// Channels and placements that a failing rule bars.
    pub(crate) barred_channels: Vec<ChannelKey>,
    pub(crate) barred_placements: Vec<PlacementKey>,
    /// For each snapshot part, a bitset of the creatives that fail one of their own rules.
    pub(crate) lost: SmallVec<LazyBitset, 2>,
    /// The offers whose content must be checked again, because a rule or the request may remove a creative.
    pub(crate) recheck: Vec<u32>,
    /// Indexes into `wide_rules` of the rules to evaluate per offer for this customer, in every slot.
    pub(crate) late_everywhere: Vec<usize>,
    /// Indexes into `wide_rules` of the rules to evaluate per offer only in their channels or placements.
    pub(crate) late_by_slot: Vec<usize>,
    /// The filters and guardrails that must be evaluated per offer.
    pub(crate) late_tests: SmallVec<&'a Screen, 4>,
    /// Indexes into `wide_rules` of the selected soft rules.
    pub(crate) soft: Vec<usize>,
    /// True if offers are ranked by priority alone.
    pub(crate) by_priority: bool,
    pub(crate) contact: Contact<'a>,
}

impl<'a> FlowEvaluation<'a> {
    /// Creates an evaluation that holds only the flow and its facts, with no rules evaluated yet.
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

    /// Returns the index of the scoring plan for `slot_scope`.
    pub(crate) fn plan_on(&self, ctx: &DecisionContext<'_>, slot_scope: SlotScope) -> usize {
        if self.by_priority { ctx.shared.priority_plan } else { self.flow.plan_on(slot_scope.channel) }
    }

    /// Returns true if the flow uses this rule.
    pub(crate) fn selects(&self, ctx: &DecisionContext<'_>, rule: RuleKey) -> bool {
        self.flow.rules.is_some_and(|rules| ctx.shared.parts.rules.values()[rules].selects(&rule))
    }

    /// Returns true if `scopes` cover every offer for this customer: globally, or through one of their segments.
    pub(crate) fn binds_everything(&self, scopes: &Scopes) -> bool {
        let covers =
            |segment: &u32| if scopes.restricts { self.facts.may_be_in(*segment) } else { self.facts.is_in(*segment) };
        scopes.global || scopes.segments.iter().any(covers)
    }

    /// Returns true if `scopes` cover the offer at `offer_index` in `slot_scope`. Creative scopes are ignored.
    pub(crate) fn binds(
        &self,
        ctx: &DecisionContext<'_>,
        scopes: &Scopes,
        offer_index: u32,
        slot_scope: SlotScope,
    ) -> bool {
        self.binds_everything(scopes)
            || scopes.channels.contains(&slot_scope.channel)
            || scopes.placements.contains(&slot_scope.placement)
            || ctx.category(offer_index).is_some_and(|category| scopes.categories.contains(&category))
            || ctx.sub_category(offer_index).is_some_and(|sub| scopes.sub_categories.contains(&sub))
            || scopes.offers.binary_search(&ctx.offer(offer_index)).is_ok()
    }

    /// Returns the rule, flow or other item that used most of the work budget, if the budget is exceeded.
    pub(crate) fn over_budget(&self) -> Option<Spender> {
        let meter = &self.facts.meter;
        meter.is_exceeded().then(|| meter.top_spender().unwrap_or(Spender::Flow(self.flow.key)))
    }

    /// Returns true if the offer at `offer_index` passes a rule.
    pub(crate) fn passes(&self, ctx: &DecisionContext<'_>, rule: &Rule, offer_index: u32) -> bool {
        self.holds(ctx, Spender::Rule(rule.key), &rule.predicate, offer_index)
    }

    /// Evaluates a predicate for the offer at `offer_index`, and charges the work to `spender`.
    pub(crate) fn holds(
        &self,
        ctx: &DecisionContext<'_>,
        spender: Spender,
        predicate: &Predicate,
        offer_index: u32,
    ) -> bool {
        let (part, position) = ctx.locate(offer_index);
        let at = OfferFacts::new(&self.facts, ctx.shared, &part.block, position);
        self.facts.meter.charge(spender, || predicate.holds(&at, &|offer| ctx.last_shown(offer)))
    }

    /// Returns true if a comparison holds for the offer at `offer_index`, or depends on a hidden fact.
    pub(crate) fn may_hold(
        &self,
        ctx: &DecisionContext<'_>,
        spender: Spender,
        predicate: &Predicate,
        offer_index: u32,
    ) -> bool {
        let is_hidden = || {
            let (part, position) = ctx.locate(offer_index);
            predicate.is_hidden(&OfferFacts::new(&self.facts, ctx.shared, &part.block, position))
        };
        self.holds(ctx, spender, predicate, offer_index) || self.facts.hidden.is_some() && is_hidden()
    }

    /// Returns true if an offer passes the predicates of its own `eligibility` that `wanted` selects.
    pub(crate) fn is_eligible(
        &self,
        ctx: &DecisionContext<'_>,
        offer_index: u32,
        wanted: fn(&Predicate) -> bool,
    ) -> bool {
        let (part, position) = ctx.locate(offer_index);
        let mut predicates = part.block.eligibility.of(position).iter().filter(|predicate| wanted(predicate));
        predicates.all(|predicate| {
            let at = OfferFacts::new(&self.facts, ctx.shared, &part.block, position);
            predicate.holds(&at, &|offer| ctx.last_shown(offer))
        })
    }

    /// Returns true if the offer at `offer_index` fails a rule that is evaluated per offer and applies in every slot.
    pub(crate) fn fails_late(&self, ctx: &DecisionContext<'_>, offer_index: u32) -> bool {
        let Some(rules) = self.flow.rules else { return false };
        // Passing over a rule takes a fraction of a step.
        if !self.facts.meter.spend(ctx.shared.wide_rules.len() as u64 / 4) {
            return true;
        }

        let selector = &ctx.shared.parts.rules.values()[rules];
        let (part, position) = ctx.locate(offer_index);
        let block = &part.block;
        let applies = |rule: &Rule| rule.is_hard_per_offer() && selector.selects(&rule.key);
        let fails = |rule: &Rule| !self.passes(ctx, rule, offer_index);
        let fails_wide = |(rule, scopes): &(Rule, Scopes)| {
            applies(rule) && self.binds(ctx, scopes, offer_index, NOWHERE) && fails(rule)
        };

        block.rule_columns[rules].late.as_ref().is_some_and(|late| late.has(position))
            && (!self.is_eligible(ctx, offer_index, Predicate::looks_at_offers)
                || block.own_rules(position).any(|rule| applies(rule) && fails(rule))
                || ctx.shared.wide_rules.iter().any(fails_wide))
            || self.late_everywhere.iter().any(|number| fails(&ctx.shared.wide_rules[*number].0))
    }

    /// Returns true if the offer at `offer_index` fails a rule of `slot_scope` that is evaluated offer by offer.
    pub(crate) fn fails_in_slot(&self, ctx: &DecisionContext<'_>, offer_index: u32, slot_scope: SlotScope) -> bool {
        !self.facts.meter.spend(self.late_by_slot.len() as u64)
            || self.late_by_slot.iter().any(|number| {
                let (rule, scopes) = &ctx.shared.wide_rules[*number];
                covers_slot(scopes, slot_scope) && !self.passes(ctx, rule, offer_index)
            })
    }

    /// Returns true if any rule of `slot_scope` is evaluated offer by offer.
    pub(crate) fn is_late_in(&self, ctx: &DecisionContext<'_>, slot_scope: SlotScope) -> bool {
        self.late_by_slot.iter().any(|number| covers_slot(&ctx.shared.wide_rules[*number].1, slot_scope))
    }

    /// Returns true if a failing rule bars everything from `slot_scope`.
    pub(crate) fn is_barred(&self, slot_scope: SlotScope) -> bool {
        self.barred_channels.contains(&slot_scope.channel) || self.barred_placements.contains(&slot_scope.placement)
    }

    /// Returns the buffers to `scratch` for reuse.
    pub(crate) fn recycle(self, scratch: &mut Scratch) {
        scratch.give(self.fail);
        self.lost.into_iter().for_each(|lost| scratch.give(lost.into_buffer()));
        self.contact.recycle(scratch);
    }
}

/// A slot scope without channel or placement, which no channel or placement scope matches.
pub(crate) const NOWHERE: SlotScope = SlotScope { channel: ChannelKey::NONE, placement: PlacementKey::NONE };

pub(crate) fn covers_slot(scopes: &Scopes, slot_scope: SlotScope) -> bool {
    scopes.channels.contains(&slot_scope.channel) || scopes.placements.contains(&slot_scope.placement)
}

/// Returns the branch of `flow` that its conditions select for this customer, and its facts: see [`gather_facts`].
///
/// If the branch depends on a hidden fact, returns `flow` itself, which is inactive: any branch may hold a restriction.
pub(crate) fn lead<'a>(
    ctx: &DecisionContext<'a>,
    flow: &'a Flow,
    subject: Subject<'a>,
    binding: &Binding,
    read: &mut Vec<(SchemaKey, ReferenceRow)>,
) -> (&'a Flow, RequestFacts<'a>) {
    let facts = gather_facts(ctx, flow, subject, binding, read);
    let Some(way) = flow.fork.as_ref().and_then(|fork| fork.choose(&facts)) else { return (flow, facts) };
    let mut facts = if way.enrich == flow.enrich {
        facts
    } else {
        RequestFacts { meter: facts.meter, ..gather_facts(ctx, way, subject, binding, read) }
    };
    facts.plan = Some(&ctx.shared.parts.plans.values()[way.plan]);
    (way, facts)
}

/// Loads the facts that `flow` can read from the request, profile and rows. Adds the reference rows used to `read`.
pub(crate) fn gather_facts<'a>(
    ctx: &DecisionContext<'a>,
    flow: &Flow,
    subject: Subject<'a>,
    binding: &Binding,
    read: &mut Vec<(SchemaKey, ReferenceRow)>,
) -> RequestFacts<'a> {
    let names = &ctx.snapshot.names;
    let mut facts: SmallVec<&'a Value, 32> = std::iter::repeat_n(&NULL, names.fact_count()).collect();
    let mut segments: Vec<u32> = ctx.request.segments.iter().filter_map(|name| names.find_segment(name)).collect();
    let mut show = |namespace: u16, name: &str, value: &'a Value| {
        if let Some(Slot(slot)) = names.find_fact(namespace, name) {
            facts[usize::from(slot)] = value;
        }
    };

    let request: &'a Request = ctx.request;
    if let Some(channel) = request.channel.and_then(|channel| ctx.shared.channels.get(&channel)) {
        show(ATTRIBUTES, "channel", &channel.name);
    }
    request.attributes.iter().for_each(|(name, value)| show(ATTRIBUTES, name, value));
    request.context.iter().for_each(|(name, value)| show(CONTEXT, name, value));
    for (slot, value) in ctx.measured {
        facts[usize::from(slot.0)] = value;
    }

    let readable = request.readable.as_deref();
    // Unpacks the stored values that the catalog reads, and that are among `fields` unless that list is empty.
    let overlay = |facts: &mut [&'a Value], slots: &[u32], values: &Values, fields: &[String]| {
        let is_listed = |symbol: Symbol| {
            let name = &**subject.symbols.name(symbol);
            (fields.is_empty() || fields.iter().any(|field| **field == *name))
                && readable.is_none_or(|readable| readable.attributes.iter().any(|listed| **listed == *name))
        };
        let is_limited = readable.is_some() || !fields.is_empty();

        let mut read = Vec::with_capacity(values.len().min(facts.len()));
        for (symbol, value) in values.iter() {
            let slot = slots[symbol.0 as usize] as usize;
            if slot < facts.len() && (!is_limited || is_listed(symbol)) {
                read.push((slot, value.unpack(&subject.symbols.words)));
            }
        }
        for (slot, value) in ctx.unpacked.keep(read) {
            facts[*slot] = value;
        }
    };

    if let Some(profile) = subject.profile {
        overlay(&mut facts, binding.slots(CUSTOMER), &profile.attributes, &[]);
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
                overlay(&mut facts, binding.slots(*namespace), row, fields);
            }
            Loading::Shared { source, name } => {
                let Some(name) = facts[usize::from(name.0)].as_text() else { continue };
                let snapshot: &'a Snapshot = ctx.snapshot;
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
        hidden: readable.map(|readable| Box::new(find_hidden(ctx, flow, readable, &facts))),
        facts,
        segments,
        now: ctx.at.now,
        calendar: &ctx.shared.calendar,
        measures: ctx.measures(),
        learned: ctx.learned,
        models: Models::new(ctx.snapshot, ctx.steps, ctx.seed, (&ctx.request.tenant, ctx.bucketing_id())),
        plan: Some(&ctx.shared.parts.plans.values()[flow.plan]),
        uplift: OnceCell::new(),
        meter: Meter::new(ctx.steps),
    }
}

/// Finds the facts and segments that `readable` hides under `flow`. O(facts × listed attributes).
#[cold]
fn find_hidden(ctx: &DecisionContext<'_>, flow: &Flow, readable: &Readable, values: &[&Value]) -> Hidden {
    let names = &ctx.snapshot.names;
    let hide_unlisted = |facts: &mut [bool], namespace: u16| {
        for (path, slot) in names.facts_in(namespace) {
            facts[usize::from(slot.0)] |= !readable.attributes.iter().any(|listed| listed == path);
        }
    };

    let mut facts = vec![false; values.len()];
    hide_unlisted(&mut facts, CUSTOMER);
    for (slot, reading) in names.measured() {
        facts[usize::from(slot.0)] = ctx.measures().hides(reading.metric);
    }

    for loading in &flow.enrich {
        match loading {
            Loading::Own { namespace, .. } => hide_unlisted(&mut facts, *namespace),
            Loading::Shared { source, name } => {
                let is_row_hidden = facts[usize::from(name.0)];
                for (_, slot) in ctx.snapshot.references.columns(*source) {
                    let slot = usize::from(slot.0);
                    facts[slot] = is_row_hidden || facts[slot] && values[slot].is_null();
                }
            }
        }
    }

    let listed_segments = readable.segments.iter().filter_map(|name| names.find_segment(name)).collect();
    Hidden { facts, listed_segments, incomparable: Value::map([("hidden", Value::Null)]) }
}

/// Finds the offers and creatives that fail the hard rules of the evaluation's flow.
pub(crate) fn qualify(ctx: &DecisionContext<'_>, evaluation: &mut FlowEvaluation<'_>, scratch: &mut Scratch) {
    evaluation.fail = scratch.take(ctx.snapshot.words());
    let creatives = |part: &Part| part.block.contents.items().len();
    let lost = ctx.snapshot.parts.iter().map(|part| LazyBitset::new(scratch, bitset::words_for(creatives(part))));
    evaluation.lost = lost.collect();

    let Some(rules) = evaluation.flow.rules else { return };
    let selector = &ctx.shared.parts.rules.values()[rules];
    let mut spare = scratch.blank();
    for (part, lost) in ctx.snapshot.parts.iter().zip(&mut evaluation.lost) {
        let columns = &part.block.rule_columns[rules];
        columns.index.fail_into(&evaluation.facts, &mut evaluation.fail[part.range()], &mut spare);
        if !columns.creative_index.is_empty() {
            columns.creative_index.fail_into(&evaluation.facts, lost.write(), &mut spare);
        }
        evaluation.recheck.extend(columns.late_creatives.iter().map(|position| part.first() + position));
    }
    scratch.give(spare);

    if evaluation.facts.meter.is_exceeded() {
        return charge_indexed_rules(ctx, evaluation);
    }

    for (number, (rule, scopes)) in ctx.shared.wide_rules.iter().enumerate() {
        if !selector.selects(&rule.key) {
            continue;
        }
        match (&rule.predicate, rule.effect) {
            (_, Effect::Match { .. } | Effect::Ranking { .. }) => evaluation.soft.push(number),
            (Predicate::Request(check), Effect::Hard) => {
                if !evaluation.facts.meter.charge(Spender::Rule(rule.key), || check.holds(&evaluation.facts)) {
                    bar(ctx, evaluation, scopes);
                }
            }
            (Predicate::Recency { .. }, Effect::Hard) => bar_recent(ctx, evaluation, number, rule, scopes),
            (_, Effect::Hard) => {
                if !scopes.global && evaluation.binds_everything(scopes) {
                    evaluation.late_everywhere.push(number);
                } else if !scopes.channels.is_empty() || !scopes.placements.is_empty() {
                    evaluation.late_by_slot.push(number);
                }
            }
        }
    }

    bar_recent_by_own_rules(ctx, evaluation, selector);
    for (part, lost) in ctx.snapshot.parts.iter().zip(&evaluation.lost) {
        let position = |place: u32| part.block.content_positions[place as usize];
        evaluation.recheck.extend(bitset::ones(lost.read()).map(|place| part.first() + position(place)));
    }
}

/// Evaluates the indexed rules one by one to find which exceeded the work budget, because the index cannot tell.
#[cold]
fn charge_indexed_rules(ctx: &DecisionContext<'_>, evaluation: &FlowEvaluation<'_>) {
    let meter = &evaluation.facts.meter;
    let rules = ctx.snapshot.parts.iter().flat_map(|part| part.block.rules.iter());
    meter.within(ctx.steps, || {
        for rule in rules.take_while(|_| !meter.is_exceeded()) {
            if let Predicate::Request(check) = &rule.predicate {
                meter.charge(Spender::Rule(rule.key), || check.holds(&evaluation.facts));
            }
        }
    });
}

/// Bars everything that a failing rule applies to. Listed offers and creatives are barred through their block's index.
fn bar(ctx: &DecisionContext<'_>, evaluation: &mut FlowEvaluation<'_>, scopes: &Scopes) {
    if evaluation.binds_everything(scopes) {
        evaluation.fail.fill(u64::MAX);
    }
    for part in &ctx.snapshot.parts {
        part.block.add_categories(scopes, &mut evaluation.fail[part.range()]);
    }
    evaluation.barred_channels.extend(&scopes.channels);
    evaluation.barred_placements.extend(&scopes.placements);
}

/// Removes the recently shown offers that fail a recency rule whose scope is wider than single offers.
fn bar_recent(
    ctx: &DecisionContext<'_>,
    evaluation: &mut FlowEvaluation<'_>,
    number: usize,
    rule: &Rule,
    scopes: &Scopes,
) {
    if !scopes.channels.is_empty() || !scopes.placements.is_empty() {
        evaluation.late_by_slot.push(number);
    }
    for offer_index in ctx.seen().iter().filter_map(|seen| seen.offer_index) {
        if evaluation.binds(ctx, scopes, offer_index, NOWHERE) && !evaluation.passes(ctx, rule, offer_index) {
            bitset::set(&mut evaluation.fail, offer_index);
        }
    }
}

/// Bars recently shown offers by the rules that name them, and by their own `eligibility`.
fn bar_recent_by_own_rules(
    ctx: &DecisionContext<'_>,
    evaluation: &mut FlowEvaluation<'_>,
    selector: &Selector<RuleKey>,
) {
    if ctx.snapshot.parts.iter().all(|part| part.block.recency.is_none()) {
        return;
    }

    for seen in ctx.seen() {
        let (Some(offer_index), Some(_)) = (seen.offer_index, seen.last) else { continue };
        let (Part { block, .. }, position) = ctx.locate(offer_index);
        // Rules and offers of a history lie far apart in memory: a bit tells whether there is anything to look at.
        if !block.recency.as_ref().is_some_and(|asking| asking.has(position)) {
            continue;
        }
        let mut own = block.own_rules(position).filter(|rule| rule.is_hard_recency() && selector.selects(&rule.key));
        if own.any(|rule| !evaluation.passes(ctx, rule, offer_index))
            || !evaluation.is_eligible(ctx, offer_index, Predicate::is_recency)
        {
            bitset::set(&mut evaluation.fail, offer_index);
        }
    }
}
