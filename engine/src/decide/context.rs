//! The context of a decision: its inputs and the buffers that it reuses.

use std::cell::{OnceCell, RefCell};
use std::sync::Arc;

use smallvec::SmallVec;

use crate::catalog::ReferenceRow;
use crate::decide::request::Request;
use crate::keys::{
    CategoryKey, ChannelKey, CreativeKey, CustomerId, ModelKey, OfferKey, PlacementKey, SchemaKey, Slot, SubCategoryKey,
};
use crate::learn::Learned;
use crate::primitives::counting::Window;
use crate::profile::command::Counted;
use crate::profile::packed::impressions::Kind;
use crate::profile::records::{LoggedFeatures, LoggedSelection};
use crate::profile::state::view::{EscrowView, Instant};
use crate::profile::state::{Exposure, Profile};
use crate::snapshot::logic::metrics::Measures;
use crate::snapshot::logic::policies::Limit;
use crate::snapshot::models::AbsentFeatures;
use crate::snapshot::shared::Shared;
use crate::snapshot::{Part, Snapshot, bitset};
use crate::time::{CalendarFrame, Timestamp};
use crate::value::Value;

/// The number of history entries stored inline, without a heap allocation.
const HISTORY: usize = 16;

/// A thread's reusable decision buffers, plus the rows and strata that the last decision read, for its trace.
#[derive(Debug, Default)]
pub struct Scratch {
    free: Vec<Vec<u64>>,
    pub(crate) rows: Vec<(SchemaKey, ReferenceRow)>,
    pub(crate) strata: StrataRead,
    /// A work budget, in steps, that overrides the tenant's quota.
    pub steps: Option<u32>,
    /// True if an empty slot does not empty the other slots of an atomic channel. Only pacing certificates set this.
    pub(crate) ignores_coupling: bool,
    /// True if decisions also work out how each offer was selected; see [`Scratch::take_selections`].
    pub notes_selections: bool,
    pub(crate) selections: Vec<LoggedSelection>,
    /// The features that the last decision logs for training, if `notes_selections` was set. The reader must take them.
    pub features: Option<Box<LoggedFeatures>>,
    /// One entry for each proposition and tree model of that decision. The reader must take them.
    pub absent_features: Vec<AbsentFeatures>,
    /// The question of an off-policy evaluation, and the answer of the last decision.
    pub(crate) question: Option<Question>,
    pub(crate) counterfactual: Option<Counterfactual>,
}

/// Identifies the strata (groups of similar customers) whose statistics a decision read, for its trace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StrataRead {
    /// The strata read for uplift (τ).
    pub tau: TauRead,
    /// The online learners and calibrated models whose strata were read for propensity (P), in ascending order.
    pub learners: Vec<ModelKey>,
}

/// Identifies the strata (customer groups) from which a decision read uplift (τ).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TauRead {
    /// The decision did not read uplift (τ).
    #[default]
    None,
    /// The decision read the strata of this uplift model; `None` stands for flows without an uplift model.
    Of(Option<ModelKey>),
}

/// The offer whose chance a decision is to work out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Question {
    /// The slot of the offer; `None` in a request without slots.
    pub(crate) slot: Option<u16>,
    pub(crate) offer: OfferKey,
    pub(crate) reward_model: Option<ModelKey>,
}

/// The choice of a candidate policy in the slot where a traced decision made its first ranked pick.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Counterfactual {
    /// The chance that the candidate ranks the traced offer first. Where that has no closed form, it is 1 or 0 by an
    /// independent draw, which has the same mean.
    pub chance: f64,
    /// The reward model's values of the traced offer, and of the candidate's own pick. A value is 0 if there is no
    /// reward model, or if it cannot score.
    pub predicted: [f64; 2],
}

impl Scratch {
    /// Creates empty buffers, which grow as decisions need them.
    pub fn new() -> Self {
        Scratch::default()
    }

    /// Removes and returns the distinct reference rows that the last decision read, for its trace.
    pub fn take_rows(&mut self) -> Vec<(SchemaKey, ReferenceRow)> {
        let mut rows = std::mem::take(&mut self.rows);
        let mut seen = Vec::with_capacity(rows.len());
        rows.retain(|(_, row)| {
            let is_new = !seen.contains(&Arc::as_ptr(row));
            seen.push(Arc::as_ptr(row));
            is_new
        });
        rows
    }

    /// Removes and returns the selection of each proposition of the last decision, if `notes_selections` was set.
    pub fn take_selections(&mut self) -> Vec<LoggedSelection> {
        std::mem::take(&mut self.selections)
    }

    /// Returns the strata (customer groups) whose statistics the last decision read, for its trace.
    pub fn strata(&self) -> StrataRead {
        self.strata.clone()
    }

    /// Returns the number of buffers kept for reuse: at most as many as one decision holds at once.
    pub fn buffers(&self) -> usize {
        self.free.len()
    }

    /// Returns a buffer of `words` zeros.
    pub(crate) fn take(&mut self, words: usize) -> Vec<u64> {
        let mut buffer = self.blank();
        buffer.resize(words, 0);
        buffer
    }

    /// Returns an empty buffer.
    pub(crate) fn blank(&mut self) -> Vec<u64> {
        let mut buffer = self.free.pop().unwrap_or_default();
        buffer.clear();
        buffer
    }

    /// Returns a buffer to the pool. Unallocated buffers (from `mem::take`) are dropped, or the pool would only grow.
    pub(crate) fn give(&mut self, buffer: Vec<u64>) {
        if buffer.capacity() > 0 {
            self.free.push(buffer);
        }
    }
}

/// A bitset of offers that is zeroed only on the first write, because most policy checks block nothing.
#[derive(Debug, Default)]
pub(crate) struct LazyBitset {
    words: Vec<u64>,
    len: usize,
}

impl LazyBitset {
    /// Creates an empty bitset of `len` 64-bit words, reusing a buffer from `scratch`.
    pub(crate) fn new(scratch: &mut Scratch, len: usize) -> Self {
        LazyBitset { words: scratch.blank(), len }
    }

    /// Creates an empty bitset of `len` 64-bit words, without reusing a buffer.
    pub(crate) fn blank(len: usize) -> Self {
        LazyBitset { words: Vec::new(), len }
    }

    /// Returns true if nothing was written.
    pub(crate) fn is_blank(&self) -> bool {
        self.words.is_empty()
    }

    /// Returns true if bit `bit` is set.
    pub(crate) fn has(&self, bit: u32) -> bool {
        !self.is_blank() && bitset::has(&self.words, bit)
    }

    /// Returns the bitset's words for writing, zeroing them on first use.
    pub(crate) fn write(&mut self) -> &mut [u64] {
        if self.words.is_empty() {
            self.words.resize(self.len, 0);
        }
        &mut self.words
    }

    /// Clears all bits.
    pub(crate) fn wipe(&mut self) {
        self.words.clear();
    }

    /// Returns the bitset's words, or an empty slice if nothing was written.
    pub(crate) fn read(&self) -> &[u64] {
        &self.words
    }

    /// Returns the underlying buffer for reuse.
    pub(crate) fn into_buffer(self) -> Vec<u64> {
        self.words
    }
}

/// An offer in the profile's history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen {
    pub(crate) offer: OfferKey,
    /// The offer's position in the snapshot; `None` if the snapshot no longer has the offer.
    pub(crate) offer_index: Option<u32>,
    /// The time of the offer's last impression. An impression that a strict contact policy has only reserved does not
    /// count.
    pub(crate) last: Option<Timestamp>,
    /// The offer's category at its last impression.
    pub(crate) category: Option<CategoryKey>,
    /// The number of the offer's impressions in the history.
    pub(crate) times: u32,
}

/// The inputs of a decision.
pub(crate) struct DecisionContext<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) shared: &'a Shared,
    pub(crate) profile: Option<&'a Profile>,
    pub(crate) escrow: &'a dyn EscrowView,
    pub(crate) request: &'a Request,
    /// The time of the decision, on the customer's calendar.
    pub(crate) at: &'a Instant,
    /// The tenant's calendar at the time of the decision. Offer schedules use this calendar.
    pub(crate) tenant_frame: &'a CalendarFrame,
    pub(crate) history: History<'a>,
    /// Learned statistics of how customers respond to offers.
    pub(crate) learned: &'a Learned,
    /// The seed of random draws.
    pub(crate) seed: u64,
    /// The work budget, in steps.
    pub(crate) steps: u32,
    /// The values of the offer-independent metrics that the catalog reads.
    pub(crate) measured: &'a [(Slot, Value)],
    pub(crate) unpacked: &'a Unpacked,
}

/// Keeps the attributes and columns that a decision has unpacked, so that its facts can borrow them.
#[derive(Debug, Default)]
pub(crate) struct Unpacked {
    values: OnceCell<Vec<(usize, Value)>>,
    more: OnceCell<Box<Unpacked>>,
}

impl Unpacked {
    /// Keeps further values, each with its fact slot.
    pub(crate) fn keep(&self, values: Vec<(usize, Value)>) -> &[(usize, Value)] {
        match self.values.get() {
            None => self.values.get_or_init(|| values),
            Some(_) => self.more.get_or_init(Box::default).keep(values),
        }
    }
}

/// A summary of a profile's impressions, built for one decision.
#[derive(Debug, Default)]
pub(crate) struct History<'a> {
    /// The profile; `None` if the decision ignores its impressions.
    profile: Option<&'a Profile>,
    /// The distinct offers in the history, sorted by key. Only some rules and policies need them.
    seen: OnceCell<SmallVec<Seen, HISTORY>>,
    /// The number of impressions that the profile still stores.
    total: u64,
    /// The start of the longest window in which a rule has counted one offer, and its impressions, sorted by offer.
    by_offer: RefCell<Option<(Timestamp, Vec<Exposure>)>>,
    /// True if the counts are exact: no impression has left the history, and no strict contact policy has reserved an
    /// impression.
    complete: bool,
}

impl<'a> History<'a> {
    /// O(1).
    pub(crate) fn of(profile: Option<&'a Profile>) -> Self {
        let total = profile.map_or(0, |profile| profile.exposures.len() as u64);
        History { profile, total, complete: profile.is_none_or(Profile::is_history_whole), ..History::default() }
    }

    /// Returns the offers that the customer has seen or that a strict contact policy has reserved, with duplicates.
    pub(crate) fn offers(&self) -> impl Iterator<Item = OfferKey> {
        let listed = |profile: &'a Profile| profile.exposures.kinds().map(|kind| kind.last.offer);
        self.profile.into_iter().flat_map(move |profile| listed(profile).chain(unlisted_offers(profile)))
    }

    /// Returns false if the customer's past impressions, plus `choices` offers chosen for the current answer, are
    /// certainly fewer than `least`. This quick test lets a decision skip a contact policy whose limit is out of reach.
    pub(crate) fn may_hold(&self, least: u64, choices: u64) -> bool {
        !self.complete || self.total + choices >= least
    }

    /// Returns false if the customer has certainly had fewer than `least` impressions of the offer `seen`.
    pub(crate) fn may_hold_of(&self, seen: &Seen, least: u64) -> bool {
        !self.complete || u64::from(seen.times) >= least
    }
}

impl<'a> DecisionContext<'a> {
    /// Returns the customer id that is hashed to assign creative variants and models.
    pub(crate) fn bucketing_id(&self) -> &'a CustomerId {
        self.profile.and_then(Profile::bucketing_id).unwrap_or(&self.request.customer)
    }

    /// Returns the values of the customer's metrics.
    pub(crate) fn measures(&self) -> Measures<'a> {
        measures(self.snapshot, self.profile, self.request, self.at)
    }
}

/// Returns the metric values of a request's customer.
pub(crate) fn measures<'a>(
    snapshot: &'a Snapshot,
    profile: Option<&'a Profile>,
    request: &Request,
    at: &'a Instant,
) -> Measures<'a> {
    let readable = request.readable.is_some().then(|| &snapshot.shared.impression_metrics[..]);
    Measures { metrics: &snapshot.shared.metrics, profile, readable, channel: request.channel, at: Some(at) }
}

/// Returns the customer's values of the metrics that the catalog reads, by fact slot. O(metrics that are read).
pub(crate) fn measured(
    snapshot: &Snapshot,
    profile: Option<&Profile>,
    request: &Request,
    at: &Instant,
) -> Vec<(Slot, Value)> {
    let measures = measures(snapshot, profile, request, at);
    let read = snapshot.names.measured().iter();
    read.map(|(slot, reading)| (*slot, measures.value(reading, None))).collect()
}

impl DecisionContext<'_> {
    /// Returns the distinct offers in the history, sorted by key. The first call is O(kinds · log).
    pub(crate) fn seen(&self) -> &[Seen] {
        let Some(profile) = self.history.profile else { return &[] };
        self.history.seen.get_or_init(|| summarize(self.snapshot, profile))
    }

    /// Returns the summary of one offer. O(log offers).
    fn seen_of(&self, offer: OfferKey) -> Option<&Seen> {
        let all = self.seen();
        Some(&all[all.binary_search_by_key(&offer, |seen| seen.offer).ok()?])
    }

    /// Returns false if `limit` is out of reach even with the whole history plus `choices` offers of this response.
    /// This quick test rules out most limits before any impressions are counted by time window.
    pub(crate) fn could_reach(&self, limit: &Limit, counted: Counted, choices: u64) -> bool {
        let History { total, complete, .. } = &self.history;
        let upper_bound = match counted {
            Counted::Offer(offer) => self.seen_of(offer).map_or(0, |seen| seen.times.into()),
            _ => *total,
        };
        let is_within_reach = |count: u64| count + choices >= limit.max_count;
        !complete || is_within_reach(upper_bound) && is_within_reach(self.impressions_max(limit))
    }

    /// Returns an upper bound on the stored impressions in the window of `limit`. O(chunks in the window).
    fn impressions_max(&self, limit: &Limit) -> u64 {
        let Some(profile) = self.profile.filter(|profile| profile.exposures.has_chunks()) else {
            return self.history.total;
        };
        let start = limit.window.at(self.at).start(self.at.now);
        start.map_or(self.history.total, |start| profile.exposures.len_since_max(start) as u64)
    }

    /// Returns the number of impressions of `counted` in `window`, including those that strict contact policies have
    /// reserved.
    pub(crate) fn impressions(&self, counted: Counted, window: Window) -> u64 {
        let Some(profile) = self.profile else { return 0 };
        let Counted::Offer(offer) = counted else { return profile.impressions(counted, window, self.at.now) };
        self.listed_impressions(offer, None, window) + profile.unlisted(counted, window, self.at.now)
    }

    /// Returns the number of an offer's stored impressions in `window`, in one placement or in all.
    /// The first call decodes the window, and further calls are O(log).
    pub(crate) fn listed_impressions(&self, offer: OfferKey, placement: Option<PlacementKey>, window: Window) -> u64 {
        let now = self.at.now;
        let Some((profile, seen)) = self.profile.zip(self.seen_of(offer)) else { return 0 };
        let is_counted = |seen: &Exposure| seen.offer == offer && placement.is_none_or(|only| only == seen.placement());
        let start = match window.start(now) {
            None if placement.is_none() => return seen.times.into(),
            None => return profile.exposures.count(window, now, is_counted),
            Some(start) if seen.last.is_none_or(|last| last < start) => return 0,
            Some(start) => start,
        };

        let mut decoded = self.history.by_offer.borrow_mut();
        decoded.take_if(|(from, _)| start < *from);
        let (_, by_offer) = decoded.get_or_insert_with(|| {
            let mut recent = Vec::from_iter(profile.exposures.since(start));
            recent.sort_unstable_by_key(|seen| seen.offer);
            (start, recent)
        });

        let rest = &by_offer[by_offer.partition_point(|seen| seen.offer < offer)..];
        let own = rest.iter().take_while(|seen| seen.offer == offer);
        own.filter(|seen| is_counted(seen) && window.contains(seen.at(), now)).count() as u64
    }

    /// Returns the number of impressions in `window` of the offers that are currently in `sub_category`.
    pub(crate) fn impressions_in_sub_category(&self, sub_category: SubCategoryKey, window: Window) -> u64 {
        let inside = |seen: &&Seen| {
            seen.offer_index.is_some_and(|offer_index| self.sub_category(offer_index) == Some(sub_category))
        };
        self.seen().iter().filter(inside).map(|seen| self.impressions(Counted::Offer(seen.offer), window)).sum()
    }

    /// Returns the time of an offer's last impression.
    pub(crate) fn last_shown(&self, offer: OfferKey) -> Option<Timestamp> {
        self.seen_of(offer)?.last
    }

    /// Returns an offer's category at its last impression, or else its current category.
    pub(crate) fn category_of_seen(&self, seen: &Seen) -> Option<CategoryKey> {
        seen.category.or_else(|| seen.offer_index.and_then(|offer_index| self.category(offer_index)))
    }

    pub(crate) fn locate(&self, offer_index: u32) -> (&Part, u32) {
        self.snapshot.locate(offer_index)
    }

    #[inline]
    pub(crate) fn offer(&self, offer_index: u32) -> OfferKey {
        let (part, position) = self.locate(offer_index);
        part.block.keys[position as usize]
    }

    #[inline]
    pub(crate) fn category(&self, offer_index: u32) -> Option<CategoryKey> {
        let (part, position) = self.locate(offer_index);
        part.block.categories[position as usize]
    }

    #[inline]
    pub(crate) fn sub_category(&self, offer_index: u32) -> Option<SubCategoryKey> {
        let (part, position) = self.locate(offer_index);
        part.block.sub_categories[position as usize]
    }
}

/// The channel and placement to which a proposition would go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SlotScope {
    /// The channel, or `ChannelKey::NONE` if the request names none.
    pub(crate) channel: ChannelKey,
    /// The placement, or `PlacementKey::NONE` if the request has no slots.
    pub(crate) placement: PlacementKey,
}

/// An offer chosen earlier in the same answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Chosen {
    pub(crate) offer_index: u32,
    pub(crate) offer: OfferKey,
    pub(crate) category: Option<CategoryKey>,
    pub(crate) sub_category: Option<SubCategoryKey>,
    pub(crate) creative: CreativeKey,
    pub(crate) slot_scope: SlotScope,
    pub(crate) mandatory: bool,
}

/// Returns the offers whose impressions have left the history by age, or are reserved by a strict contact policy.
fn unlisted_offers(profile: &Profile) -> impl Iterator<Item = OfferKey> {
    let all = profile.interactions.iter().flat_map(|history| {
        let held = history.waiting_policy_holds().map(|hold| hold.counted);
        held.chain(history.older.iter().map(|(counted, _)| *counted))
    });
    all.filter_map(|counted| if let Counted::Offer(offer) = counted { Some(offer) } else { None })
}

/// Summarizes by offer a profile's impressions, and those that strict contact policies have reserved. O(kinds · log).
fn summarize(snapshot: &Snapshot, profile: &Profile) -> SmallVec<Seen, HISTORY> {
    let mut seen = SmallVec::<Seen, HISTORY>::new();
    seen.reserve_exact(profile.exposures.kinds_max());
    for Kind { last, count } in profile.exposures.kinds() {
        let times = count.get();
        seen.push(Seen {
            offer: last.offer,
            offer_index: None,
            last: Some(last.at()),
            category: last.category(),
            times,
        });
    }
    unlisted_offers(profile)
        .for_each(|offer| seen.push(Seen { offer, offer_index: None, last: None, category: None, times: 0 }));

    // In a long list, sorting the keys alone is several times as fast.
    if seen.spilled() {
        seen.sort_by_cached_key(|seen| seen.offer);
    } else {
        seen.sort_by_key(|seen| seen.offer);
    }
    seen.dedup_by(|next, kept| {
        if next.offer == kept.offer {
            let latest = if next.last >= kept.last { *next } else { *kept };
            *kept = Seen { times: kept.times + next.times, ..latest };
        }
        next.offer == kept.offer
    });

    seen.iter_mut().for_each(|seen| seen.offer_index = snapshot.offer_index(seen.offer));
    seen
}
