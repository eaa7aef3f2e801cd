//! A block: a set of offers compiled into columns and bitsets, indexed by position in descending score order.
//! A snapshot has a large base block and a small delta block of the offers that changed since.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use hashbrown::HashMap;

use super::columns::PlanColumns;
use super::rule_columns::{PredicateColumn, RuleColumns};
use super::schedule::Schedules;
use crate::expr::Program;
use crate::keys::{CapKey, CategoryKey, ChannelKey, CreativeKey, OfferKey, PlacementKey, SubCategoryKey};
use crate::model::Entity;
use crate::model::creative::Creative;
use crate::model::offer::{CapPer, CapScope, CapWindow, Offer};
use crate::primitives::schedule::OpenHours;
use crate::profile::command::CountEvent;
use crate::snapshot::bitset::{Bits, Members};
use crate::snapshot::logic::metrics::Reading;
use crate::snapshot::logic::predicate::Predicate;
use crate::snapshot::logic::rules::{Rule, Scopes};
use crate::snapshot::models::{Masks, Tails};
use crate::time::Timestamp;
use crate::value::Value;

/// One variable-length list per offer position, all stored in one array.
#[derive(Clone, Debug)]
pub struct Lists<T> {
    starts: Arc<[u32]>,
    items: Arc<[T]>,
}

impl<T> Lists<T> {
    /// Returns the list of the offer at `position`.
    #[inline]
    pub fn of(&self, position: u32) -> &[T] {
        &self.items[self.range(position)]
    }

    /// Returns the range of the list of `position` in [`Lists::items`].
    #[inline]
    pub fn range(&self, position: u32) -> std::ops::Range<usize> {
        self.starts[position as usize] as usize..self.starts[position as usize + 1] as usize
    }

    /// Returns the items of all lists, in position order.
    pub fn items(&self) -> &[T] {
        &self.items
    }
}

/// A builder of [`Lists`]. It is filled row by row, where a row is an offer's index before the offers are sorted.
#[derive(Debug)]
pub(crate) struct Collected<T> {
    /// Start offset of each row, up to the last row that has received an item.
    starts: Vec<u32>,
    items: Vec<T>,
}

impl<T> Collected<T> {
    pub(crate) fn new() -> Self {
        Collected { starts: Vec::new(), items: Vec::new() }
    }

    /// Appends `item` to the list of `row`. No later row may have items yet.
    pub(crate) fn push(&mut self, row: usize, item: T) {
        self.starts.resize(self.starts.len().max(row + 1), self.items.len() as u32);
        self.items.push(item);
    }

    /// Sorts each of the first `rows` lists by `key`.
    pub(crate) fn sort_each<K: Ord>(&mut self, rows: usize, key: impl Fn(&T) -> K) {
        self.starts.resize(rows + 1, self.items.len() as u32);
        for range in self.starts.windows(2) {
            self.items[range[0] as usize..range[1] as usize].sort_by_key(&key);
        }
    }

    /// Reorders the lists so that position `i` gets the list of row `order[i]`. Each row must appear once.
    pub(crate) fn arrange(mut self, order: &[u32]) -> Lists<T> {
        self.starts.resize(order.len() + 1, self.items.len() as u32);
        let mut items: Vec<Option<T>> = self.items.into_iter().map(Some).collect();
        let mut starts = Vec::with_capacity(order.len() + 1);
        let mut arranged = Vec::with_capacity(items.len());
        starts.push(0);
        for row in order {
            let range = self.starts[*row as usize] as usize..self.starts[*row as usize + 1] as usize;
            arranged.extend(items[range].iter_mut().filter_map(Option::take));
            starts.push(arranged.len() as u32);
        }
        Lists { starts: starts.into(), items: arranged.into() }
    }
}

/// A map from offer key to position in a block.
#[derive(Clone, Debug)]
pub enum Positions {
    /// An array of positions, indexed by offer key, with `u32::MAX` for an offer that the block lacks. Used if the
    /// block holds at least a quarter of the keys up to its largest.
    Dense(Arc<[u32]>),
    /// Pairs of offer key and position, sorted by key. Used if an array indexed by key would be mostly empty.
    Sparse(Arc<[(OfferKey, u32)]>),
}

impl Positions {
    /// Builds the map from (key, position) pairs sorted by key.
    pub(crate) fn new(sorted: Vec<(OfferKey, u32)>) -> Self {
        let dense_len = sorted.last().map_or(0, |(key, _)| key.0 as usize + 1);
        if dense_len > 4 * sorted.len() {
            return Positions::Sparse(sorted.into());
        }
        let mut positions = vec![u32::MAX; dense_len];
        for (key, position) in sorted {
            positions[key.0 as usize] = position;
        }
        Positions::Dense(positions.into())
    }

    /// Returns the position of an offer in the block, or `None` if the block does not hold the offer.
    #[inline]
    pub fn get(&self, offer: OfferKey) -> Option<u32> {
        match self {
            Positions::Dense(positions) => {
                positions.get(offer.0 as usize).copied().filter(|position| *position != u32::MAX)
            }
            Positions::Sparse(sorted) => {
                sorted.binary_search_by_key(&offer, |(key, _)| *key).ok().map(|index| sorted[index].1)
            }
        }
    }

    /// Returns all positions, in order of offer key.
    pub(crate) fn iter(&self) -> impl Iterator<Item = u32> {
        let (dense, sparse) = match self {
            Positions::Dense(positions) => (&positions[..], &[][..]),
            Positions::Sparse(sorted) => (&[][..], &sorted[..]),
        };
        let dense = dense.iter().copied().filter(|position| *position != u32::MAX);
        dense.chain(sparse.iter().map(|(_, position)| *position))
    }
}

/// A value of one offer's field.
#[derive(Clone, Debug)]
pub enum Cell {
    /// A value stored on the offer, as authored.
    Stored(Value),
    /// A value computed at decision time, by the computed field with this number.
    Computed(u32),
    /// A metric whose value is read per offer at decision time.
    Metric(Arc<Reading>),
}

/// The values of one field for all offers of a block.
#[derive(Clone, Debug)]
pub struct Column {
    pub(crate) cells: Box<[Cell]>,
}

impl Column {
    /// Returns true if the offer at `position` stores this field's value, so that decisions need not compute it.
    pub fn is_stored(&self, position: u32) -> bool {
        matches!(self.cells[position as usize], Cell::Stored(_))
    }
}

/// An active creative.
#[derive(Clone, Debug)]
pub struct Content {
    /// The key of the creative.
    pub key: CreativeKey,
    /// The channel that the content is for.
    pub channel: ChannelKey,
    /// The creative's placement, or `NONE` for any placement of the channel.
    pub placement: PlacementKey,
    /// The creative's score multiplier, in percent.
    pub weight: u8,
    /// The creative's share of traffic among its variants.
    pub split: f64,
    /// The creative as authored.
    pub entity: Arc<Entity<CreativeKey, Creative>>,
}

/// The placeholders of one creative, each as its source text and its compiled expression.
pub(crate) type Placeholders = Vec<(Arc<str>, Program)>;

/// A cap of an offer.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CapPlan {
    /// The key of the cap.
    pub cap: CapKey,
    /// The scope of the cap: per profile, or global across all customers.
    pub scope: CapScope,
    /// The maximum number of units per period.
    pub limit: u64,
    /// The number of units that one event consumes.
    pub cost: u64,
    /// The period that the limit applies to.
    pub per: CapPer,
    /// The kind of window: a calendar period or a rolling window.
    pub window: CapWindow,
    /// The event that is counted; `None` for an outcome that no longer exists.
    pub count_on: Option<CountEvent>,
    /// If set, the cap counts only propositions in this placement.
    pub placement: Option<PlacementKey>,
    /// True if units are reserved when the decision is made.
    pub strict: bool,
    /// True if the cap is paced: decisions subtract the worth of a unit from the offer's score.
    pub paced: bool,
    /// Duration of a reservation, in seconds.
    pub reservation_seconds: Option<u32>,
    /// The key of the cap's offer.
    pub offer: OfferKey,
    /// True for a profile cap that was added to an existing offer, so that the customer's earlier history counts toward it.
    pub is_backfilled: bool,
    /// True if fully refunded orders do not count when the customer's earlier history is counted toward the cap.
    pub return_on_refund: bool,
    /// True if the cap's units are the offer's personal codes. A customer needs only one.
    pub gives_codes: bool,
}

impl CapPlan {
    /// Returns true if the cap counts propositions in `placement`.
    pub fn counts_in(&self, placement: PlacementKey) -> bool {
        self.placement.is_none_or(|only| only == placement)
    }
}

/// The offers that have creatives on one channel.
#[derive(Clone, Debug)]
pub struct ChannelContent {
    /// Offers with at least one creative on the channel.
    pub any: Bits,
    /// Offers with a creative that fits every placement of the channel.
    pub open: Bits,
    /// The offers with creatives on the channel, by the creatives' content type.
    pub by_type: BTreeMap<Box<str>, TypedContent>,
}

/// The offers that have creatives of one content type on a channel.
#[derive(Clone, Debug)]
pub struct TypedContent {
    /// Offers with at least one creative of the content type.
    pub any: Members,
    /// Offers with a creative of the content type that fits every placement.
    pub open: Members,
}

/// An offer's priority and business value as one number, which orders offers of equal score. The smallest comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Standing(u32);

impl Standing {
    /// A value that sorts after the [`Standing`] of every offer.
    pub(crate) const AFTER_ALL: Standing = Standing(u32::MAX);

    pub(crate) fn of(offer: &Offer) -> Self {
        Standing(u32::from(!u16::from_be_bytes([offer.priority.0, offer.business_value.0])))
    }
}

/// A set of compiled offers. The columns are reference-counted, so a clone copies only pointers, and successive
/// snapshots share the columns that have not changed.
#[derive(Clone, Debug)]
pub struct OfferBlock {
    pub(crate) len: usize,
    pub(crate) offers: Arc<[Arc<Entity<OfferKey, Offer>>]>,
    pub(crate) keys: Arc<[OfferKey]>,
    /// The range from the block's smallest offer key to its largest.
    pub(crate) key_range: RangeInclusive<OfferKey>,
    pub(crate) standings: Arc<[Standing]>,
    /// The offer positions sorted by standing (priority and business value), then by descending split.
    pub(crate) split_order: Arc<[u32]>,
    pub(crate) positions: Positions,
    pub(crate) categories: Arc<[Option<CategoryKey>]>,
    pub(crate) sub_categories: Arc<[Option<SubCategoryKey>]>,
    pub(crate) by_category: Arc<BTreeMap<CategoryKey, Members>>,
    pub(crate) by_sub_category: Arc<BTreeMap<SubCategoryKey, Members>>,
    pub(crate) general: Arc<Bits>,
    /// Offers that were active, in an active category and sub-category, at compile time.
    pub(crate) live: Arc<Bits>,
    /// Offers that were emergency-excluded at compile time.
    pub(crate) excluded: Arc<Bits>,
    /// The offers that carry each tag.
    pub(crate) tagged: Arc<HashMap<Box<str>, Members>>,
    pub(crate) schedules: Arc<Schedules>,
    /// The schedule of each offer, by position.
    pub(crate) hours: Arc<[OpenHours]>,
    /// The position of each mandatory offer, with the time until which it is mandatory.
    pub(crate) mandatory: Arc<[(u32, Timestamp)]>,
    /// The active creatives of each offer, by position. Each list is sorted by key.
    pub(crate) contents: Lists<Content>,
    /// The creatives whose HTML can run code, each with its channel.
    pub(crate) active_html: Arc<[(ChannelKey, CreativeKey)]>,
    /// Compiled placeholders of the creatives that have any.
    pub(crate) placeholders: Arc<BTreeMap<CreativeKey, Placeholders>>,
    /// The offer position of each item in `contents`.
    pub(crate) content_positions: Arc<[u32]>,
    /// Each creative's key, offer position and index in `contents`, sorted by key.
    pub(crate) content_of: Arc<[(CreativeKey, u32, u32)]>,
    /// True if any creative has a weight other than 100 percent.
    pub(crate) has_weights: bool,
    pub(crate) on_channel: Arc<BTreeMap<ChannelKey, ChannelContent>>,
    pub(crate) at_placement: Arc<BTreeMap<PlacementKey, Bits>>,
    /// The offers in each collection, by collection index.
    pub(crate) collections: Box<[Arc<Bits>]>,
    /// The offers that each distinct inventory (a flow's initial set of candidates) selects, by inventory index.
    pub(crate) inventories: Box<[Arc<Bits>]>,
    /// The compiled rules whose scopes name individual offers or creatives.
    pub(crate) rules: Arc<[Rule]>,
    /// The indexes in `rules` of each offer's rules, by position, in order of application.
    pub(crate) rules_of: Lists<u32>,
    /// The indexes in `rules` of each creative's rules, by index in `contents`, in order of application.
    pub(crate) rules_of_content: Lists<u32>,
    /// The offers that one of their own rules, or their `eligibility`, removes if the customer saw them too recently;
    /// `None` if there are no such offers.
    pub(crate) recency: Option<Arc<Bits>>,
    /// Precomputed results of each rule with a wide scope that reads offer fields, by index in `wide_rules`.
    pub(crate) wide: Box<[Option<Arc<PredicateColumn>>]>,
    /// The precomputed rule results for each distinct set of rules that a flow selects, by the index of the set.
    pub(crate) rule_columns: Box<[Arc<RuleColumns>]>,
    /// The results of each filter or guardrail test that reads the offer, by test index.
    pub(crate) tests: Box<[Option<Arc<PredicateColumn>>]>,
    /// For each scoring model, by model index, the part of its estimate that each offer's stored fields determine.
    pub(crate) tails: Box<[Option<Arc<Tails>>]>,
    /// The leaf masks of the tree models that have any, by model index. Empty if no model has.
    pub(crate) masks: Box<[Option<Arc<Masks>>]>,
    /// The segments that each offer prefers, which the `segmentMatch` relevance signal reads.
    pub(crate) preferred: Lists<u32>,
    /// The predicates of each offer's own `eligibility`, by position.
    pub(crate) eligibility: Lists<Predicate>,
    /// The offer field columns, by field number. A field that only later blocks read may be missing.
    pub(crate) fields: Box<[Arc<Column>]>,
    pub(crate) caps: Lists<CapPlan>,
    /// Each profile cap's key, offer position and index in `caps`, sorted by key.
    pub(crate) cap_of: Arc<[(CapKey, u32, u32)]>,
    /// True if any cap also counts history from before the cap was added; see [`CapPlan::is_backfilled`].
    pub(crate) has_backfills: bool,
    /// The positions of the offers that have a profile cap with a limit of 0.
    pub(crate) closed: Arc<[u32]>,
    /// The positions of the offers that have a global cap; `None` if there are none.
    pub(crate) global_caps: Option<Arc<Bits>>,
    /// True if any cap is paced.
    pub(crate) has_paced_caps: bool,
    /// The length of the longest window of a profile cap, in milliseconds. Lifetimes do not count.
    pub(crate) longest_window_ms: i64,
    /// The fatigue half-life, in milliseconds, and fatigue strength of each offer.
    pub(crate) fatigue: Arc<[(f64, f64)]>,
    /// The precomputed score terms of the offers under each scoring plan (a flow's scoring weights for a channel), by
    /// plan index.
    pub(crate) plans: Box<[Arc<PlanColumns>]>,
}

impl OfferBlock {
    /// Returns the position of an offer in the block, or `None` if the block does not hold the offer.
    #[inline]
    pub fn position(&self, offer: OfferKey) -> Option<u32> {
        self.positions.get(offer)
    }

    /// Returns the positions of the offers whose priority and business value equal `standing`, by descending split.
    /// O(log offers).
    pub(crate) fn by_split(&self, standing: Standing) -> &[u32] {
        let of = |position: &u32| self.standings[*position as usize];
        let rest = &self.split_order[self.split_order.partition_point(|position| of(position) < standing)..];
        &rest[..rest.partition_point(|position| of(position) == standing)]
    }

    /// Returns each offer with its position, in order of offer key, which is also the offers' order in memory.
    pub(crate) fn by_key(&self) -> impl Iterator<Item = (u32, &Arc<Entity<OfferKey, Offer>>)> {
        self.positions.iter().map(|position| (position, &self.offers[position as usize]))
    }

    /// Returns the position of a creative's offer, and the compiled creative.
    pub fn content(&self, creative: CreativeKey) -> Option<(u32, &Content)> {
        let index = self.content_of.binary_search_by_key(&creative, |entry| entry.0).ok()?;
        let (_, position, place) = self.content_of[index];
        Some((position, &self.contents.items()[place as usize]))
    }

    /// Sets the bits of the offers in the categories and sub-categories of `scopes`.
    pub(crate) fn add_categories(&self, scopes: &Scopes, into: &mut [u64]) {
        let categories = scopes.categories.iter().filter_map(|key| self.by_category.get(key));
        let sub_categories = scopes.sub_categories.iter().filter_map(|key| self.by_sub_category.get(key));
        categories.chain(sub_categories).for_each(|members| members.or_into(into));
    }

    /// Returns the rules that name the offer at `position`, in order of application.
    #[inline]
    pub(crate) fn own_rules(&self, position: u32) -> impl Iterator<Item = &Rule> {
        self.rules_of.of(position).iter().map(|number| &self.rules[*number as usize])
    }

    /// Returns the rules that name the creative at index `place` of `contents`, in order of application.
    #[inline]
    pub(crate) fn creative_rules(&self, place: usize) -> impl Iterator<Item = &Rule> {
        self.rules_of_content.of(place as u32).iter().map(|number| &self.rules[*number as usize])
    }

    /// Returns true if the offer at `position` has an active creative on `channel`.
    pub(crate) fn is_on_channel(&self, position: u32, channel: ChannelKey) -> bool {
        self.on_channel.get(&channel).is_some_and(|content| content.any.has(position))
    }
}
