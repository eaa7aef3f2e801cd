//! The case at hand: everything a decision reads, and the buffers it reuses.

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
use crate::profile::state::Profile;
use crate::profile::state::view::{EscrowView, Instant};
use crate::snapshot::logic::metrics::Measures;
use crate::snapshot::logic::policies::Limit;
use crate::snapshot::shared::Shared;
use crate::snapshot::{Part, Snapshot, bitset};
use crate::time::{CalendarFrame, Timestamp};
use crate::value::Value;

/// Impressions that a history holds without an allocation.
const HISTORY: usize = 16;

/// Buffers of a deciding thread, reused from one decision to the next; and what the last one read that its trace holds.
#[derive(Debug, Default)]
pub struct Scratch {
    free: Vec<Vec<u64>>,
    pub(crate) rows: Vec<(SchemaKey, ReferenceRow)>,
    pub(crate) strata: StrataRead,
    /// A work budget in place of the tenant's, in steps.
    pub steps: Option<u32>,
    /// True if an empty slot of an atomic channel leaves the others filled. Only the certificate asks for that.
    pub(crate) ignores_coupling: bool,
}

/// The per-stratum evidence that a decision read, where a stratum is a group of similar customers. A trace holds no other such evidence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StrataRead {
    /// For τ.
    pub tau: TauRead,
    /// For P: of these online learners and calibrated models, ascending.
    pub learners: Vec<ModelKey>,
}

/// Identifies the strata from which a decision read τ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TauRead {
    /// It did not read τ.
    #[default]
    None,
    /// The strata of this uplift model; without a model, the strata of flows that name none.
    Of(Option<ModelKey>),
}

impl Scratch {
    /// Empty: grows to what its decisions need.
    pub fn new() -> Self {
        Scratch::default()
    }

    /// The reference rows that the last decision read, each once: a trace of it holds them.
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

    /// Returns the strata that the last decision read. Its trace holds no others.
    pub fn strata(&self) -> StrataRead {
        self.strata.clone()
    }

    /// Returns the number of buffers kept for reuse: at most as many as one decision holds at once.
    pub fn buffers(&self) -> usize {
        self.free.len()
    }

    /// A buffer of `words` zeros.
    pub(crate) fn take(&mut self, words: usize) -> Vec<u64> {
        let mut buffer = self.blank();
        buffer.resize(words, 0);
        buffer
    }

    /// An empty buffer, to be written.
    pub(crate) fn blank(&mut self) -> Vec<u64> {
        let mut buffer = self.free.pop().unwrap_or_default();
        buffer.clear();
        buffer
    }

    /// Gives a buffer back. One without memory is dropped: it may be what `mem::take` left behind, and the pool would grow for ever.
    pub(crate) fn give(&mut self, buffer: Vec<u64>) {
        if buffer.capacity() > 0 {
            self.free.push(buffer);
        }
    }
}

/// A bitset over the snapshot that is made when first written: most policy checks bar nothing.
#[derive(Debug, Default)]
pub(crate) struct LazyBitset {
    words: Vec<u64>,
    len: usize,
}

impl LazyBitset {
    /// Nothing set, of so many words.
    pub(crate) fn new(scratch: &mut Scratch, len: usize) -> Self {
        LazyBitset { words: scratch.blank(), len }
    }

    /// The same without a buffer to reuse.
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

    /// For writing.
    pub(crate) fn write(&mut self) -> &mut [u64] {
        if self.words.is_empty() {
            self.words.resize(self.len, 0);
        }
        &mut self.words
    }

    /// Forgets what was written.
    pub(crate) fn wipe(&mut self) {
        self.words.clear();
    }

    /// Returns the written words: either none or all of them.
    pub(crate) fn read(&self) -> &[u64] {
        &self.words
    }

    /// The buffer, to give back.
    pub(crate) fn into_buffer(self) -> Vec<u64> {
        self.words
    }
}

/// An offer in the profile's history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen {
    pub(crate) offer: OfferKey,
    /// Its position in the whole snapshot, if it is still there.
    pub(crate) offer_index: Option<u32>,
    /// The last impression, if there was one (a strict hold alone is none).
    pub(crate) last: Option<Timestamp>,
    /// The category of that impression.
    pub(crate) category: Option<CategoryKey>,
    /// Impressions that are kept.
    pub(crate) times: u32,
}

/// The inputs of a decision.
pub(crate) struct DecisionContext<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) shared: &'a Shared,
    pub(crate) profile: Option<&'a Profile>,
    pub(crate) escrow: &'a dyn EscrowView,
    pub(crate) request: &'a Request,
    /// The instant, on the customer's calendar.
    pub(crate) at: &'a Instant,
    /// The tenant's calendar at that instant, for schedules.
    pub(crate) tenant_frame: &'a CalendarFrame,
    pub(crate) history: History,
    /// Learned statistics of how customers respond to offers.
    pub(crate) learned: &'a Learned,
    /// The seed of random draws.
    pub(crate) seed: u64,
    /// The work budget.
    pub(crate) steps: u32,
    /// Metrics that are the same for all offers, as far as anything reads them.
    pub(crate) measured: &'a [(Slot, Value)],
}

/// A profile's impressions as a decision looks at them.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// Distinct offers, by key.
    pub(crate) seen: SmallVec<[Seen; HISTORY]>,
    /// Number of impressions kept.
    past: u64,
    /// True if they are all that counts: no impression has left the history, and no policy holds any.
    complete: bool,
}

impl History {
    /// Returns true if it may hold `least` impressions of anything together with `choices` of the same answer.
    pub(crate) fn may_hold(&self, least: u64, choices: u64) -> bool {
        !self.complete || self.past + choices >= least
    }

    /// Returns true if it may hold `least` impressions of an offer in it.
    pub(crate) fn may_hold_of(&self, seen: &Seen, least: u64) -> bool {
        !self.complete || u64::from(seen.times) >= least
    }
}

impl<'a> DecisionContext<'a> {
    /// Returns the id that the customer's creatives and models are drawn by.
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
    at: &Instant,
) -> Measures<'a> {
    let readable = request.readable.is_some().then(|| &snapshot.shared.impression_metrics[..]);
    Measures { metrics: &snapshot.shared.metrics, profile, readable, channel: request.channel, now: at.now }
}

/// The same as facts, for those that anything compiled reads. O(metrics that are read).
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
    /// Returns true if a limit may be reached once `choices` of the same answer count too: no window holds more than the whole
    /// history, so most limits are out of reach before anything is counted.
    pub(crate) fn could_reach(&self, limit: &Limit, counted: Counted, choices: u64) -> bool {
        let History { seen, past, complete } = &self.history;
        let most = match counted {
            Counted::Offer(offer) => match seen.binary_search_by_key(&offer, |seen| seen.offer) {
                Ok(index) => u64::from(seen[index].times),
                Err(_) => 0,
            },
            Counted::All
            | Counted::Creative(_)
            | Counted::Category(_)
            | Counted::Channel(_)
            | Counted::Placement(_) => *past,
        };
        !complete || most + choices >= limit.most
    }

    /// Impressions (and strict holds) of `counted` in `window`.
    pub(crate) fn impressions(&self, counted: Counted, window: Window) -> u64 {
        self.profile.map_or(0, |profile| profile.impressions(counted, window, self.at.now))
    }

    /// Impressions in `window` of offers that are in a sub-category now.
    pub(crate) fn impressions_in_sub_category(&self, sub_category: SubCategoryKey, window: Window) -> u64 {
        let inside = |seen: &&Seen| {
            seen.offer_index.is_some_and(|offer_index| self.sub_category(offer_index) == Some(sub_category))
        };
        self.history.seen.iter().filter(inside).map(|seen| self.impressions(Counted::Offer(seen.offer), window)).sum()
    }

    /// The last impression of an offer.
    pub(crate) fn last_shown(&self, offer: OfferKey) -> Option<Timestamp> {
        let index = self.history.seen.binary_search_by_key(&offer, |seen| seen.offer).ok()?;
        self.history.seen[index].last
    }

    /// Category of a past impression's offer: the one then, else the one now.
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
    /// Or NONE.
    pub(crate) channel: ChannelKey,
    /// Or NONE.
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

/// The history of a profile.
pub(crate) fn recent_history(snapshot: &Snapshot, profile: Option<&Profile>) -> History {
    let Some(profile) = profile else { return History { complete: true, ..History::default() } };
    // The latest impression of each offer comes first, and stays.
    let latest = profile.exposures.iter().rev();
    let mut seen: SmallVec<[Seen; HISTORY]> = latest
        .map(|past| Seen {
            offer: past.offer,
            offer_index: None,
            last: Some(past.at()),
            category: past.category(),
            times: 1,
        })
        .collect();
    let mut complete = true;
    if let Some(interactions) = &profile.interactions {
        complete = profile.is_history_whole();
        let held = interactions.policy_holds.iter().map(|hold| hold.counted);
        for counted in held.chain(interactions.older.iter().map(|(counted, _)| *counted)) {
            match counted {
                Counted::Offer(offer) => {
                    seen.push(Seen { offer, offer_index: None, last: None, category: None, times: 0 });
                }
                Counted::All
                | Counted::Creative(_)
                | Counted::Category(_)
                | Counted::Channel(_)
                | Counted::Placement(_) => {}
            }
        }
    }
    seen.sort_by_key(|seen| seen.offer);
    seen.dedup_by(|later, kept| {
        let same = later.offer == kept.offer;
        kept.times += if same { later.times } else { 0 };
        same
    });
    seen.iter_mut().for_each(|seen| seen.offer_index = snapshot.offer_index(seen.offer));
    History { seen, past: profile.exposures.len() as u64, complete }
}
