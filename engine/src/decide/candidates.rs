//! Finds a slot's candidates (in stock, in its collection, with matching content) and the creative that each shows.

use crate::decide::context::{DecisionContext, SlotScope};
use crate::decide::qualify::FlowEvaluation;
use crate::decide::slots::CandidateSet;
use crate::decide::variant;
use crate::keys::{ChannelKey, CreativeKey, PlacementKey};
use crate::model::flow::PlacementMatchMode;
use crate::snapshot::bitset;
use crate::snapshot::logic::predicate::Predicate;
use crate::snapshot::logic::rules::{Effect, Rule};
use crate::snapshot::offers::block::Content;

/// The context for finding one slot's candidates: its channel, its placement and the content types that it accepts.
pub(crate) struct SlotContext<'a, 'b> {
    pub(crate) ctx: &'b DecisionContext<'a>,
    pub(crate) evaluation: &'b FlowEvaluation<'a>,
    pub(crate) slot_scope: SlotScope,
    /// The offers that may compete for the slot.
    pub(crate) candidate_set: CandidateSet,
    /// The content types that the placement accepts; `None` accepts all.
    types: Option<&'b [Box<str>]>,
}

/// The content that an offer would show in a slot.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Show<'a> {
    /// The creative that the offer shows.
    Creative(&'a Content),
    /// The offer has no creative for the slot.
    Nothing,
    /// The offer has creatives for the slot, but each fails a rule.
    LostToRule,
    /// The offer has no usable creative for the slot, and the request excludes at least one.
    LostToRequest,
}

impl<'a, 'b> SlotContext<'a, 'b> {
    pub(crate) fn new(
        ctx: &'b DecisionContext<'a>,
        evaluation: &'b FlowEvaluation<'a>,
        slot_scope: SlotScope,
        candidate_set: CandidateSet,
    ) -> Self {
        let placement = ctx.shared.placements.get(&slot_scope.placement);
        let types = placement.map(|placement| &*placement.content_types).filter(|types| !types.is_empty());
        SlotContext { ctx, evaluation, slot_scope, candidate_set, types }
    }

    /// Returns true if the placement accepts `content`. Content made for this placement was validated when saved.
    fn takes(&self, content: &Content) -> bool {
        content.placement == self.slot_scope.placement
            || self.types.is_none_or(|types| types.iter().any(|fits| **fits == *content.entity.body.content_type))
    }

    /// Returns true if propositions in this slot must have content.
    pub(crate) fn needs_content(&self) -> bool {
        self.slot_scope.placement != PlacementKey::NONE || self.evaluation.flow.require_creative
    }

    /// Keeps in `into` only the offers in the flow's inventory that have content, if the slot needs content.
    pub(crate) fn narrow(&self, into: &mut [u64]) {
        for part in &self.ctx.snapshot.parts {
            bitset::and(&mut into[part.range()], &part.block.inventories[self.evaluation.flow.inventory].0);
        }
        if self.needs_content() {
            self.narrow_to_content(into);
        }
    }

    /// Returns true if the offer at `offer_index` is in the slot's candidate set.
    pub(crate) fn admits(&self, offer_index: u32) -> bool {
        let (part, position) = self.ctx.locate(offer_index);
        match self.candidate_set {
            CandidateSet::All => true,
            CandidateSet::Collection(collection) => part.block.collections[collection].has(position),
            CandidateSet::None => false,
        }
    }

    /// Keeps in `into` only the offers that have content for this slot, ignoring creative rules.
    pub(crate) fn narrow_to_content(&self, into: &mut [u64]) {
        let SlotScope { channel, placement } = self.slot_scope;
        for part in &self.ctx.snapshot.parts {
            let into = &mut into[part.range()];
            let on_channel = part.block.on_channel.get(&channel);
            let at_placement = part.block.at_placement.get(&placement);
            let any_on_channel =
                placement == PlacementKey::NONE || self.evaluation.flow.mode == PlacementMatchMode::None;
            if let Some(types) = self.types.filter(|_| self.evaluation.flow.mode != PlacementMatchMode::Exact) {
                let mut fits = at_placement.map_or_else(|| vec![0; into.len()], |exact| exact.0.to_vec());
                for content in types.iter().filter_map(|fits| on_channel?.by_type.get(fits)) {
                    let with_type = if any_on_channel { &content.any } else { &content.open };
                    with_type.or_into(&mut fits);
                }
                bitset::and(into, &fits);
                continue;
            }

            let (channel_wide, exact) = if any_on_channel {
                (on_channel.map(|content| &content.any), None)
            } else if self.evaluation.flow.mode == PlacementMatchMode::Exact {
                (None, at_placement)
            } else {
                (on_channel.map(|content| &content.open), at_placement)
            };
            match (channel_wide, exact) {
                (Some(channel_wide), Some(exact)) => bitset::and_either(into, &channel_wide.0, &exact.0),
                (Some(only), None) | (None, Some(only)) => bitset::and(into, &only.0),
                (None, None) => into.fill(0),
            }
        }
    }

    /// Returns true if the offer at `offer_index` has content for this slot or needs none, ignoring creative rules.
    pub(crate) fn has_content(&self, offer_index: u32) -> bool {
        !self.is_emptied_by(offer_index, &[])
    }

    /// Returns true if the offer has no content for this slot once the creatives that `rules` name are removed.
    /// Returns false if the offer has no content on the channel and needs none.
    pub(crate) fn is_emptied_by(&self, offer_index: u32, rules: &[&Rule]) -> bool {
        let SlotScope { channel, placement } = self.slot_scope;
        let (part, position) = self.ctx.locate(offer_index);
        let block = &part.block;
        let stays = |place| !block.creative_rules(place).any(|own| rules.iter().any(|rule| rule.key == own.key));

        let mut on_channel = block
            .contents
            .range(position)
            .map(|place| (place, &block.contents.items()[place]))
            .filter(|(_, content)| content.channel == channel)
            .peekable();
        if on_channel.peek().is_none() {
            return self.needs_content();
        }

        let any_on_channel = placement == PlacementKey::NONE || self.evaluation.flow.mode == PlacementMatchMode::None;
        !on_channel.filter(|(place, content)| stays(*place) && self.takes(content)).any(|(_, content)| {
            any_on_channel
                || content.placement == placement
                || self.evaluation.flow.mode == PlacementMatchMode::Any && content.placement == PlacementKey::NONE
        })
    }

    /// Returns the content that the offer at `offer_index` shows in this slot.
    pub(crate) fn show(&self, offer_index: u32) -> Show<'b> {
        self.show_by(offer_index, true)
    }

    /// Returns the content that a fallback offer shows in this slot. Rules and the flow's match mode are ignored.
    pub(crate) fn show_fallback(&self, offer_index: u32) -> Show<'b> {
        self.show_with(offer_index, false, PlacementMatchMode::Any)
    }

    /// Returns the content that an offer shows in this slot. Creative rules apply only if `rules_bind` is true.
    pub(crate) fn show_by(&self, offer_index: u32, rules_bind: bool) -> Show<'b> {
        self.show_with(offer_index, rules_bind, self.evaluation.flow.mode)
    }

    fn show_with(&self, offer_index: u32, rules_bind: bool, mode: PlacementMatchMode) -> Show<'b> {
        let SlotScope { channel, placement } = self.slot_scope;
        if channel == ChannelKey::NONE {
            return Show::Nothing;
        }

        let (number, part) = match &self.ctx.snapshot.parts[..] {
            [_, delta] if offer_index >= delta.first() => (1, delta),
            parts => (0, &parts[0]),
        };
        let position = offer_index - part.first();
        let block = &part.block;
        let range = block.contents.range(position);
        let on_channel = || range.clone().map(|place| (place, &block.contents.items()[place]));
        let on_channel = || on_channel().filter(|(_, content)| content.channel == channel && self.takes(content));
        let only = |wanted: PlacementKey| move |(_, content): &(usize, &Content)| content.placement == wanted;

        let mut lost_to_rule = false;
        let mut lost_to_request = false;
        let mut usable = |(place, content): &(usize, &'b Content)| {
            if rules_bind && self.is_lost(number, *place as u32, offer_index) {
                lost_to_rule = true;
                return false;
            }
            let excluded = self.ctx.request.exclude_creatives.contains(&content.key);
            lost_to_request |= excluded;
            !excluded
        };

        let mut found = smallvec::SmallVec::<&'b Content, 4>::new();
        if placement == PlacementKey::NONE || mode == PlacementMatchMode::None {
            found.extend(on_channel().filter(&mut usable).map(|(_, content)| content));
        } else {
            found.extend(on_channel().filter(only(placement)).filter(&mut usable).map(|(_, content)| content));
            if found.is_empty() && mode == PlacementMatchMode::Any {
                let open = on_channel().filter(only(PlacementKey::NONE));
                found.extend(open.filter(&mut usable).map(|(_, content)| content));
            }
        }

        match &found[..] {
            [] if lost_to_request => Show::LostToRequest,
            [] if lost_to_rule => Show::LostToRule,
            [] => Show::Nothing,
            [only] => Show::Creative(only),
            several => {
                let variants = several.iter().map(|content| (content.entity.id.as_str(), content.split));
                let index = variant::choose(&self.ctx.request.tenant, self.ctx.bucketing_id(), variants).unwrap_or(0);
                Show::Creative(several[index])
            }
        }
    }

    /// Returns the creative that the offer at `offer_index` shows in this slot, or `CreativeKey::NONE`.
    pub(crate) fn creative(&self, offer_index: u32) -> CreativeKey {
        match self.show(offer_index) {
            Show::Creative(content) => content.key,
            Show::Nothing | Show::LostToRule | Show::LostToRequest => CreativeKey::NONE,
        }
    }

    /// Returns true if a creative fails a hard rule of its own.
    fn is_lost(&self, part: usize, place: u32, offer_index: u32) -> bool {
        let Some(rules) = self.evaluation.flow.rules else { return false };
        self.evaluation.lost[part].has(place) || {
            let block = &self.ctx.snapshot.parts[part].block;
            let is_late =
                |rule: &&Rule| rule.effect == Effect::Hard && !matches!(rule.predicate, Predicate::Request(_));
            !block.rule_columns[rules].late_creatives.is_empty()
                && block
                    .creative_rules(place as usize)
                    .filter(is_late)
                    .filter(|rule| self.evaluation.selects(self.ctx, rule.key))
                    .any(|rule| !self.evaluation.passes(self.ctx, rule, offer_index))
        }
    }
}
