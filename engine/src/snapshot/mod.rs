//! A tenant's catalog, compiled for making decisions. A snapshot is immutable and is replaced as a whole.
//!
//! A [`Snapshot`] has a large base block of `offers`, a small delta block of changed offers, and overlay bits for
//! status and emergency exclusion. All other tenant data is in [`shared`], including `flows`, `logic` and `models`.
//! `update` derives the next snapshot from the previous one, in time proportional to the change.
//!
//! Invariant: a snapshot never changes once built. Offer positions are internal to it; callers receive keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use bitset::{Bits, words_for};

use crate::calendar::Calendar;
use crate::catalog::tables::code_list::CodeList;
use crate::catalog::tables::scopes::Successors;
use crate::catalog::{ReferenceRow, TenantCatalog};
use crate::keys::{
    CapKey, CategoryKey, ChannelKey, CreativeKey, ModelKey, OfferKey, PlacementKey, Revision, SchemaKey, TenantId,
};
use crate::limits::RESERVATION_SECONDS_MAX;
use crate::model::Entity;
use crate::model::offer::{CapScope, Offer};
use crate::profile::state::view::{Instant, Subject};
use crate::time::{DAY_MS, SECOND_MS, Timestamp};

mod binding;
pub mod bitset;
pub mod flows;
mod interner;
pub mod logic;
pub mod models;
pub mod offers;
mod plan;
pub mod references;
pub mod shared;
pub mod slots;
#[cfg(test)]
mod tests;
mod update;

pub use binding::Binding;
pub use offers::block::CapPlan;

use flows::Plan;
use logic::policies::{self, Policy};
use offers::block::OfferBlock;
use references::References;
use shared::Shared;
use slots::Names;

/// One block of offers, with overlay bits for the changes since the block was compiled.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    pub(crate) block: Arc<OfferBlock>,
    /// Index of the block's first word in bitsets over the whole snapshot.
    pub(crate) offset: usize,
    /// Length of the block's bitsets, in 64-bit words.
    words: usize,
    /// The positions of the offers that were neither deleted nor replaced by the delta block.
    pub(crate) present: Bits,
    /// Positions of present, active offers whose category and sub-category are active.
    pub(crate) live: Bits,
    /// Positions of emergency-excluded offers.
    pub(crate) excluded: Bits,
}

impl Part {
    fn new(block: Arc<OfferBlock>, offset: usize) -> Self {
        let present = Bits::all(block.len);
        let live = Bits::clone(&block.live);
        let excluded = Bits::clone(&block.excluded);
        Part { words: words_for(block.len), block, offset, present, live, excluded }
    }

    /// Returns the range of this part's words in a bitset over the whole snapshot.
    pub(crate) fn range(&self) -> std::ops::Range<usize> {
        self.offset..self.offset + self.words
    }

    /// Returns the snapshot-wide index of this part's first offer.
    pub(crate) fn first(&self) -> u32 {
        (self.offset * 64) as u32
    }

    /// Converts a snapshot-wide `offer_index` to a position in this part; `None` if it lies in another part.
    pub(crate) fn position(&self, offer_index: u32) -> Option<u32> {
        offer_index.checked_sub(self.first()).filter(|position| (*position as usize) < self.block.len)
    }
}

/// A tenant's catalog compiled for deciding.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub(crate) tenant: TenantId,
    pub(crate) revision: Revision,
    pub(crate) names: Arc<Names>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) policies: Arc<[Policy]>,
    pub(crate) references: References,
    pub(crate) successors: Successors,
    /// The imported and revoked codes of each pool that has any, by the pool's cap.
    pub(crate) code_lists: Arc<BTreeMap<CapKey, Arc<CodeList>>>,
    /// The base block, followed by the delta block if there is one.
    pub(crate) parts: Vec<Part>,
    /// The longest time after a decision for which it can keep a window of a profile cap, strict policy or experiment
    /// open, in milliseconds. Lifetimes do not count. A cap that was removed counts until the next full compilation.
    pub longest_window_ms: i64,
    compiled: Arc<Compiled>,
}

/// The figures of a snapshot's last full compilation, used to decide when to compile in full again.
#[derive(Debug)]
struct Compiled {
    /// Number of names of all kinds at the last full compilation.
    names: usize,
    /// Number of fact names at the last full compilation.
    facts: usize,
    /// Number of offer field names at the last full compilation.
    fields: usize,
    /// The scoring plan by which the base block's offers are sorted.
    order: Plan,
}

/// An offer's location in a snapshot: the index of its part and its position in that part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OfferPosition {
    pub(crate) part: usize,
    pub(crate) position: u32,
}

impl Snapshot {
    /// Compiles a tenant's whole catalog. O(catalog).
    pub fn compile(tenant: &TenantId, catalog: &TenantCatalog, revision: Revision) -> Self {
        Snapshot::build(tenant, catalog, revision, None, |_| {})
    }

    /// Like [`Snapshot::compile`], but copies the leaf masks of unchanged offers from this snapshot.
    #[must_use]
    pub fn rebuild(&self, catalog: &TenantCatalog, revision: Revision) -> Self {
        Snapshot::build(&self.tenant, catalog, revision, Some(self), |_| {})
    }

    /// Compiles `catalog` for off-policy evaluation. If `model` is given, every flow ranks by it and does not explore.
    /// That model and `reward_model` are in force whatever their status.
    #[must_use]
    pub fn candidate(&self, catalog: &TenantCatalog, model: Option<ModelKey>, reward_model: Option<ModelKey>) -> Self {
        Snapshot::build(&self.tenant, catalog, self.revision, Some(self), |shared| {
            model.into_iter().chain(reward_model).for_each(|model| shared.activate(model));
            model.into_iter().for_each(|model| shared.score_by(model));
        })
    }

    fn build(
        tenant: &TenantId,
        catalog: &TenantCatalog,
        revision: Revision,
        before: Option<&Snapshot>,
        adjust: impl FnOnce(&mut Shared),
    ) -> Self {
        let mut names = Names::new();
        let mut shared = Shared::new(catalog, &mut names);
        adjust(&mut shared);
        let policies = policies::compile(catalog, &mut names);

        let rows: Vec<_> = catalog.offers().iter().cloned().collect();
        let base = offers::compile::compile(catalog, &shared, &mut names, &rows);
        let order = shared.default_plan().clone();
        let compiled =
            Compiled { names: names.count(), facts: names.fact_count(), fields: names.fields().len(), order };

        let mut snapshot = Snapshot {
            tenant: tenant.clone(),
            revision,
            references: References::new(catalog, &names, &shared.parts.references),
            successors: catalog.successors(),
            code_lists: Arc::new(catalog.code_lists_by_cap()),
            names: Arc::new(names),
            policies,
            parts: vec![Part::new(Arc::new(base), 0)],
            longest_window_ms: 0,
            compiled: Arc::new(compiled),
            shared: Arc::new(shared),
        };
        snapshot.compile_masks(catalog, before);
        snapshot.note_longest_window();
        snapshot
    }

    /// Returns a copy at an earlier `revision` that differed only in reference rows. The copy holds only `rows`.
    pub(crate) fn with_rows(&self, revision: Revision, rows: &[(SchemaKey, ReferenceRow)]) -> Self {
        Snapshot { revision, references: self.references.of(rows), ..self.clone() }
    }

    /// Returns the catalog revision that the snapshot was compiled from.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the tenant's calendar. Use [`Calendar::frame`] to find the day, week and month of a decision.
    pub fn calendar(&self) -> &Calendar {
        &self.shared.calendar
    }

    /// Returns `now` in the customer's own time zone; `None` if the profile names no known time zone.
    #[inline]
    pub fn customer_instant(&self, subject: Subject<'_>, now: Timestamp) -> Option<Instant> {
        Some(Instant { now, frame: self.customer_calendar(subject)?.frame(now) })
    }

    /// Returns the calendar of the customer's own time zone; `None` if the profile names no known time zone.
    #[inline]
    pub fn customer_calendar(&self, subject: Subject<'_>) -> Option<Calendar> {
        let symbol = subject.symbols.find(self.zone_attribute()?)?;
        let profile = subject.profile?;
        profile
            .all_values()
            .find_map(|values| self.calendar().in_zone(values.get(symbol, &subject.symbols.words)?.as_text()?))
    }

    /// Returns the name of the attribute that has customers' time zones, if the tenant has set one.
    pub fn zone_attribute(&self) -> Option<&str> {
        self.shared.zone_attribute.as_deref()
    }

    /// Returns an offer as authored. O(1).
    pub fn offer(&self, key: OfferKey) -> Option<&Arc<Entity<OfferKey, Offer>>> {
        let place = self.place(key)?;
        Some(&self.parts[place.part].block.offers[place.position as usize])
    }

    /// Returns the compiled caps of an offer.
    pub fn caps(&self, key: OfferKey) -> &[CapPlan] {
        self.place(key).map_or(&[], |place| self.parts[place.part].block.caps.of(place.position))
    }

    /// Returns the offers that have a cap of any scope. O(offers).
    pub fn capped_offers(&self) -> impl Iterator<Item = OfferKey> {
        self.parts.iter().flat_map(|part| {
            let is_capped = |position: u32| !part.block.caps.of(position).is_empty() && part.present.has(position);
            part.block.keys.iter().zip(0..).filter(move |(_, position)| is_capped(*position)).map(|(key, _)| *key)
        })
    }

    /// Returns each global cap with its offer. O(offers / 64 + global caps).
    pub fn global_caps(&self) -> impl Iterator<Item = (OfferKey, &CapPlan)> {
        self.parts.iter().flat_map(|Part { block, present, .. }| {
            let words = block.global_caps.iter().flat_map(|capped| capped.0.iter().zip(0..));
            let positions = words.flat_map(|(word, index)| bitset::ones_of(*word, index * 64));
            positions.filter(|position| present.has(*position)).flat_map(move |position| {
                let global = block.caps.of(position).iter().filter(|cap| cap.scope == CapScope::Global);
                global.map(move |cap| (block.keys[position as usize], cap))
            })
        })
    }

    /// Returns the creatives on `channels` whose HTML can run code. O(creatives with such HTML).
    pub fn active_html(&self, channels: &[ChannelKey]) -> impl Iterator<Item = CreativeKey> {
        self.parts.iter().flat_map(|Part { block, present, .. }| {
            let found = block
                .active_html
                .iter()
                .filter(|(channel, _)| channels.contains(channel))
                .map(|(_, creative)| *creative);
            found.filter(|creative| block.content(*creative).is_some_and(|(position, _)| present.has(position)))
        })
    }

    /// Returns true if a rule, formula or template reads `context.{path}`.
    pub fn reads_context(&self, path: &str) -> bool {
        self.names.find_fact(slots::CONTEXT, path).is_some()
    }

    /// Returns true if an offer has a paced cap, or had one since the last full compilation. O(1).
    pub fn has_paced_caps(&self) -> bool {
        self.parts.iter().any(|part| part.block.has_paced_caps)
    }

    /// Computes [`Snapshot::longest_window_ms`]. O(flows + policies).
    fn note_longest_window(&mut self) {
        let of_caps = self.parts.iter().map(|part| part.block.longest_window_ms);
        let of_policies = self.policies.iter().filter_map(Policy::longest_window_ms);
        // These windows open with an outcome, which may come at the end of the outcome window or of its reservation.
        let delay_ms = self.shared.outcome_window_ms.max(i64::from(RESERVATION_SECONDS_MAX) * SECOND_MS);
        let longest_ms = of_caps.chain(of_policies).max().filter(|ms| *ms > 0);
        let counting_ms = longest_ms.map_or(0, |ms| ms + delay_ms);

        let experiments = self.shared.flows.iter().flat_map(|flow| &flow.experiment).chain(&self.shared.global_holdout);
        let of_experiments = experiments.map(|experiment| i64::from(experiment.window_days) * DAY_MS);
        self.longest_window_ms = of_experiments.fold(counting_ms, i64::max);
    }

    /// Returns an offer's current category.
    pub fn category_of(&self, key: OfferKey) -> Option<CategoryKey> {
        let place = self.place(key)?;
        self.parts[place.part].block.categories[place.position as usize]
    }

    /// Returns true if an offer is emergency-excluded.
    pub fn is_excluded(&self, key: OfferKey) -> bool {
        self.place(key).is_some_and(|place| self.parts[place.part].excluded.has(place.position))
    }

    /// Returns the channel of a placement.
    pub fn channel_of(&self, placement: PlacementKey) -> Option<ChannelKey> {
        self.shared.placements.get(&placement).map(|placement| placement.channel)
    }

    /// Returns how long propositions on `channel` reserve cap units, in seconds. A cap may override this duration.
    pub fn reservation_seconds(&self, channel: ChannelKey) -> u32 {
        let own = self.shared.channels.get(&channel).and_then(|channel| channel.reservation_seconds);
        own.unwrap_or(self.shared.reservation_seconds)
    }

    /// Returns the length, in 64-bit words, of a bitset over the whole snapshot.
    pub(crate) fn words(&self) -> usize {
        self.parts.last().map_or(0, |part| part.range().end)
    }

    /// Returns the position of an offer.
    pub(crate) fn place(&self, offer: OfferKey) -> Option<OfferPosition> {
        self.parts.iter().enumerate().rev().find_map(|(part, of)| {
            let position = of.block.position(offer)?;
            of.present.has(position).then_some(OfferPosition { part, position })
        })
    }

    /// Returns the index of an offer in bitsets over the whole snapshot.
    pub(crate) fn offer_index(&self, offer: OfferKey) -> Option<u32> {
        let place = self.place(offer)?;
        Some(self.parts[place.part].first() + place.position)
    }

    /// Returns the part that contains a snapshot-wide `offer_index`, and the offer's position in that part.
    #[inline]
    pub(crate) fn locate(&self, offer_index: u32) -> (&Part, u32) {
        let part = match &self.parts[..] {
            [_, delta] if offer_index >= delta.first() => delta,
            [base, ..] => base,
            [] => unreachable!("a snapshot has a base"),
        };
        (part, offer_index - part.first())
    }
}
