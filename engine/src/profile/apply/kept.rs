//! Keeps a dropped visitor's outcomes in the key tables, so that each outcome that names a decision still counts exactly once.
//!
//! The keys lie in the slot of the visitor's id. After a sign-in, the customer's shard must ask that slot for them.
//! Outcomes that name no decision need only the visitor's [contacts](Contact). Their keys are numbered, so a profile can take them all back.
//! A visitor's facts reserve the room for these keys when they are written, so a drop never lacks it.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::catalog::outcomes::IMPRESSION;
use crate::keys::{ChannelKey, OfferKey, OutcomeKey};
use crate::profile::apply::draft::Draft;
use crate::profile::apply::erasures::was_erased_since;
use crate::profile::command::Respond;
use crate::profile::ledger::contact::Contact;
use crate::profile::ledger::offer_facts::{Evidence, OfferFacts, OutcomeFact, PropositionFact, PropositionId};
use crate::profile::state::Profile;
use crate::profile::state::merges::last_outcome_time;
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::key_table::{KeyEntry, KeyKind, bucket_end};
use crate::profile::tallies::evidence_rules::Provenance;
use crate::time::{DAY_MS, Day, Timestamp};

/// Bounds the rounding of expiry times: a key is kept at most 1/`BUCKETS_MIN` longer than its facts would have been.
const BUCKETS_MIN: i64 = 4;
/// Takes the place of an order's hash in a restored outcome. The order's own facts recognize its repeats and refunds.
const FORGOTTEN_ORDER: NonZeroU64 = NonZeroU64::MAX;

/// The outcomes that a dropped visitor has had for one proposition that was shown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct KeptOutcomes {
    /// True if learning has counted the impression, and may still count its success.
    is_evidence: bool,
    /// The types of the outcomes without an order, and of those with one.
    types: [Vec<OutcomeKey>; 2],
}

/// A decision has stayed with a person whom its device no longer leads to, so its outcomes may have counted there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct LinkEnded;

/// A number that is stored in the tags of several keys.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wide {
    /// The end of the id's last link. The outcomes of earlier decisions are refused.
    LinkEnd,
    /// The [`Contact::to_bits`] of the id's contact with this index. The first missing one, or 0, ends the list.
    Contact(u32),
}

/// The things that a dropped visitor leaves in the key tables. Each has a tag.
#[derive(Clone, Copy)]
enum Kept {
    /// A proposition was shown. The tag is 1 for [`KeptOutcomes::is_evidence`].
    Impression(PropositionId),
    /// The tag is the entry `number` of one of a proposition's [`KeptOutcomes::types`].
    Outcome { proposition: PropositionId, has_order: bool, number: u16 },
    /// The visitor has counted for learning or an experiment on this day.
    ClosedDay(Day),
    /// The tag holds 16 bits of a number. Part 0 has the lowest ones.
    Part { of: Wide, part: u16 },
}

impl Kept {
    fn kind(self) -> KeyKind {
        if matches!(self, Kept::ClosedDay(_)) { KeyKind::SiteOutcome } else { KeyKind::VisitorOutcome }
    }

    /// Returns the digest of the key. It lies in the slot of `id`, and so moves with the id.
    fn digest(self, reader: &impl StateReader, id: &ProfileId) -> u64 {
        let of_proposition = |(decision, rank): PropositionId| u128::from(decision.0) << 16 | u128::from(rank);
        let (kind, number, subject): (u8, u16, u128) = match self {
            Kept::Impression(proposition) => (0, 0, of_proposition(proposition)),
            Kept::Outcome { proposition, has_order, number } => {
                (1 + u8::from(has_order), number, of_proposition(proposition))
            }
            Kept::ClosedDay(day) => (3, day.0, 0),
            Kept::Part { of: Wide::LinkEnd, part } => (4, part, 0),
            Kept::Part { of: Wide::Contact(index), part } => (5, part, index.into()),
        };
        let key = u128::from(kind) << 96 | u128::from(number) << 80 | subject;

        let owner = !xxh3_64(id.customer.0.as_bytes());
        reader.share().key.slot(&id.tenant, &id.customer.0).digest(xxh3_64_with_seed(&key.to_le_bytes(), owner))
    }

    /// Returns the stored tag of the key.
    fn find(self, reader: &impl StateReader, id: &ProfileId, now: Timestamp) -> Option<u16> {
        reader.key(&id.tenant, self.kind(), self.digest(reader, id), now)
    }
}

impl Wide {
    /// Returns the keys of the number, each with the position of its bits.
    fn parts(self) -> impl Iterator<Item = (Kept, u16)> {
        let count = if matches!(self, Wide::Contact(_)) { Contact::KEYS } else { 3 };
        (0..count).map(move |part| (Kept::Part { of: self, part }, 16 * part))
    }

    /// Returns the stored number, if any.
    fn find(self, reader: &impl StateReader, id: &ProfileId, now: Timestamp) -> Option<u128> {
        self.parts().map(|(key, shift)| Some(u128::from(key.find(reader, id, now)?) << shift)).sum()
    }
}

impl KeptOutcomes {
    /// Returns each proposition in `facts` that was shown, with its outcomes. O(facts · log).
    fn of_shown(facts: &OfferFacts) -> Vec<(&PropositionFact, KeptOutcomes)> {
        let mut types_by_proposition = BTreeMap::<PropositionId, [Vec<OutcomeKey>; 2]>::new();
        for known in facts.outcomes().iter().filter(|known| known.is_named || known.shows_offer()) {
            let Some(proposition) = known.proposition() else { continue };
            let types = &mut types_by_proposition.entry(proposition).or_default()[usize::from(known.order.is_some())];
            if known.is_named && known.outcome != IMPRESSION && !types.contains(&known.outcome) {
                types.push(known.outcome);
            }
        }

        let shown = facts.propositions().iter().filter_map(|proposition| {
            // Only the first positive outcome of a proposition is evidence.
            let is_evidence = proposition.evidence == Evidence::Impression;
            let types = types_by_proposition.remove(&proposition.id())?;
            Some((proposition, KeptOutcomes { is_evidence, types }))
        });
        shown.collect()
    }

    /// Returns what dropped profiles of `id` have done with a proposition; `None` if none of them has seen it.
    pub fn find(reader: &impl StateReader, id: &ProfileId, proposition: PropositionId, now: Timestamp) -> Option<Self> {
        let is_evidence = Kept::Impression(proposition).find(reader, id, now)? == 1;
        let types = [false, true].map(|has_order| {
            let tag = |number| Kept::Outcome { proposition, has_order, number }.find(reader, id, now);
            (0..u16::MAX).map_while(tag).map(OutcomeKey).collect()
        });
        Some(KeptOutcomes { is_evidence, types })
    }

    /// Adds `proposition` to `facts` with its impression and these outcomes. Counts nothing.
    pub(super) fn restore(&self, facts: &mut OfferFacts, proposition: PropositionFact) {
        let evidence = if self.is_evidence { Evidence::Impression } else { Evidence::Nothing };
        facts.add_proposition(PropositionFact { is_joined: true, evidence, ..proposition });

        let restored =
            |outcome| OutcomeFact::new(proposition.shown, outcome, Some(proposition.id()), proposition.until);
        facts.add_outcome(restored(IMPRESSION));

        for (types, order) in self.types.iter().zip([None, Some(FORGOTTEN_ORDER)]) {
            for kind in types {
                let mut outcome = restored(*kind);
                outcome.order = order;
                facts.add_outcome(outcome);
            }
        }
    }
}

impl LinkEnded {
    /// Checks that [`KeptOutcomes::find`] can be trusted for a decision that was made for `id` at time `at`.
    ///
    /// # Errors
    /// The decision is from before the end of the id's last link.
    pub fn check(reader: &impl StateReader, id: &ProfileId, at: Timestamp, now: Timestamp) -> Result<(), Self> {
        if Wide::LinkEnd.find(reader, id, now).is_some_and(|end| at.0 < end as i64) { Err(LinkEnded) } else { Ok(()) }
    }
}

impl Contact {
    /// Returns the contacts in the keys of `id`, including those that have ended.
    fn stored(reader: &impl StateReader, id: &ProfileId, now: Timestamp) -> Vec<Contact> {
        (0..u32::MAX).map_while(|index| Contact::from_bits(Wide::Contact(index).find(reader, id, now)?)).collect()
    }

    /// Returns true unless the contact has expired, or `id` was erased after it began.
    fn is_current(&self, reader: &impl StateReader, id: &ProfileId, now: Timestamp) -> bool {
        let digest = reader.share().key.digest(&id.tenant, &id.customer.0);
        now < self.expiry() && !was_erased_since(reader, &id.tenant, digest, self.since)
    }
}

/// Returns the channels on which `offer` was proposed to `id` itself, oldest first. Includes those of dropped profiles.
pub fn proposed_channels(
    reader: &impl StateReader,
    id: &ProfileId,
    offer: OfferKey,
    now: Timestamp,
) -> Vec<ChannelKey> {
    let mut facts = reader.profile(id).map(|profile| profile.offer_facts().clone()).unwrap_or_default();
    let stored = Contact::stored(reader, id, now).into_iter();
    facts.add_contacts(stored.filter(|contact| contact.is_current(reader, id, now)));

    let mut channels = facts.proposed_channels(offer);
    channels.dedup();
    channels
}

impl<L: StateReader> Draft<'_, L> {
    fn keep(&mut self, id: &ProfileId, key: Kept, tag: u16, until: Timestamp) {
        let entry = KeyEntry { digest: key.digest(self.reader(), id), tag, until };
        self.writes.keys.push((id.tenant.clone(), key.kind(), entry));
    }

    /// Keeps what a dropped visitor has done with its propositions until their outcome windows end, and the end of its
    /// last link.
    pub(crate) fn keep_outcomes(&mut self, id: &ProfileId, facts: &OfferFacts, link_end: Option<Timestamp>) {
        for (proposition, outcomes) in KeptOutcomes::of_shown(facts) {
            self.keep_proposition(id, proposition, outcomes);
        }
        self.keep_contacts(id, facts);

        if let Some(end) = link_end.filter(|end| LinkEnded::check(self.reader(), id, *end, self.now()).is_ok()) {
            self.keep_wide(id, Wide::LinkEnd, end.0 as u128, bucket_end(last_outcome_time(end), end, BUCKETS_MIN));
        }
    }

    fn keep_proposition(&mut self, id: &ProfileId, fact: &PropositionFact, kept: KeptOutcomes) {
        let proposition = fact.id();
        let until = bucket_end(fact.until, fact.shown.at(), BUCKETS_MIN);
        self.keep(id, Kept::Impression(proposition), kept.is_evidence.into(), until);

        for (types, has_order) in kept.types.into_iter().zip([false, true]) {
            for (outcome, number) in types.into_iter().zip(0..) {
                self.keep(id, Kept::Outcome { proposition, has_order, number }, outcome.0, until);
            }
        }
    }

    fn keep_wide(&mut self, id: &ProfileId, number: Wide, value: u128, until: Timestamp) {
        for (key, shift) in number.parts() {
            self.keep(id, key, (value >> shift) as u16, until);
        }
    }

    /// Stores the contacts of `facts`, together with those that earlier drops of the visitor have left.
    fn keep_contacts(&mut self, id: &ProfileId, facts: &OfferFacts) {
        if facts.as_contacts().next().is_none() {
            return;
        }

        let contacts = Contact::combine(self.take_contacts(id).into_iter().chain(facts.as_contacts()));
        // The keys expire together, because a missing one ends the list.
        let Some(last) = contacts.iter().max_by_key(|contact| contact.end) else { return };
        let until = bucket_end(last.expiry(), last.since, BUCKETS_MIN);
        for (contact, index) in contacts.iter().zip(0..) {
            self.keep_wide(id, Wide::Contact(index), contact.to_bits(), until);
        }
    }

    /// Removes the contacts that dropped profiles of `id` have left, and returns those that have not expired.
    pub(crate) fn take_contacts(&mut self, id: &ProfileId) -> Vec<Contact> {
        let now = self.now();
        let mut contacts = Contact::stored(self.reader(), id, now);

        // A key that is written again keeps its later expiry, so this needs no room.
        for (_, index) in contacts.iter().zip(0..) {
            self.keep_wide(id, Wide::Contact(index), 0, now);
        }

        // A restored backup can have the keys of an id that was erased since.
        contacts.retain(|contact| contact.is_current(self.reader(), id, now));
        contacts
    }

    /// Moves the contacts that dropped profiles of `id` have left into its present `profile`.
    pub(crate) fn restore_contacts(&mut self, id: &ProfileId, profile: &mut Profile) {
        let contacts = self.take_contacts(id);
        if !contacts.is_empty() {
            profile.interactions.get_or_insert_default().offers.add_contacts(contacts.into_iter());
        }
    }

    /// Adds a `proposition` that `respond` names to the profile, if a dropped visitor has counted its impression.
    pub(crate) fn restore_outcomes(
        &self,
        id: &ProfileId,
        profile: &mut Profile,
        respond: &Respond,
        proposition: PropositionFact,
    ) {
        let own = || KeptOutcomes::find(self.reader(), id, proposition.id(), self.now());
        if let Some(kept) = respond.kept.as_deref().cloned().or_else(own) {
            kept.restore(&mut profile.interactions.get_or_insert_default().offers, proposition);
        }
    }

    /// Remembers that the visitor `id`, whose profile is being dropped, already counted for learning or an experiment
    /// on `day`. Otherwise a caller could get its own visitor evicted, return with the same id, and count twice that
    /// day. The record lasts through the following day.
    pub(crate) fn close_day(&mut self, id: &ProfileId, day: Day) {
        self.keep(id, Kept::ClosedDay(day), 0, Timestamp((i64::from(day.0) + 2) * DAY_MS));
    }

    /// Returns true if a decision of `day` may count for learning and experiments. The caller's address must be within
    /// its limit, and [`Draft::close_day`] must not have been called for the day.
    pub(crate) fn may_count(&self, id: &ProfileId, provenance: Provenance, day: Day) -> bool {
        let is_closed = || Kept::ClosedDay(day).find(self.reader(), id, self.now()).is_some();
        !(provenance.is_excess || provenance.trust.is_anonymous() && is_closed())
    }
}
