//! Recognizes retries of outcomes, events and patches.
//!
//! The tag of a key holds 12 bits of the body's hash and the 4 flags of the first answer.
//!
//! A key is stored with the profile that has counted its call. If that call named a merged id, the id's own shard has
//! noted the slot of that profile beforehand. So a retry finds the key, wherever the id leads by then.

use std::collections::BTreeSet;
use std::num::NonZeroU64;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::catalog::outcomes::IMPRESSION;
use crate::keys::{CustomerId, OutcomeKey, TenantId};
use crate::limits::OUTCOME_WINDOW_DAYS_MAX;
use crate::profile::apply::draft::Draft;
use crate::profile::apply::merging::key_scope;
use crate::profile::apply::{Refusal, Responded};
use crate::profile::command::trust::Trust;
use crate::profile::command::{Forward, Idempotency};
use crate::profile::ledger::offer_facts::{Evidence, OfferFacts, OutcomeFact, PropositionFact, PropositionId};
use crate::profile::slots::Slot;
use crate::profile::state::Profile;
use crate::profile::state::merges::{Away, Merges};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::key_table::{KeyEntry, KeyKind};
use crate::profile::store::shard::ShardState;
use crate::profile::tallies::evidence_rules::Provenance;
use crate::time::{DAY_MS, Day, SECOND_MS, Timestamp};

const FLAG_BITS: u32 = 4;
/// Bounds the rounding of expiry times: a key is kept at most 1/`BUCKETS_MIN` longer than requested.
const BUCKETS_MIN: i64 = 16;
/// The day of a slot's last forgotten decision is kept for at least this time, and in at most two buckets.
const HORIZON_BUCKET_MS: i64 = OUTCOME_WINDOW_DAYS_MAX as i64 * DAY_MS;
/// The unit of the time in which a dropped visitor's last decision is kept. A tag repeats after three days, and lasts for at most two.
const DROP_TICK_MS: i64 = 4 * SECOND_MS;
/// Takes the place of an order's hash in a restored outcome. The order's own facts recognize its repeats and refunds.
const FORGOTTEN_ORDER: NonZeroU64 = NonZeroU64::MAX;
/// The tag of a forwarded key that no slot has an answer for.
const NO_SLOT: u16 = u16::MAX;
/// Set in the tag of a forwarded opt-in once the named alias has lifted its own opt-outs too.
const COMPLETED: u16 = 1 << Slot::BITS;

/// The things that a dropped visitor leaves in the key table. Each has a tag.
#[derive(Clone, Copy)]
enum Kept {
    /// A proposition was shown. The tag is 1 if learning has counted that, and may still count its success.
    Impression(PropositionId),
    /// A proposition has had an outcome, with or without an order. The tag is its type. They are numbered from 0.
    Outcome { proposition: PropositionId, has_order: bool, number: u16 },
    /// The visitor has counted for learning or an experiment on this day.
    ClosedDay(Day),
    /// The tag is the time of the last decision that has a kept impression, in units of [`DROP_TICK_MS`].
    LastDecision,
}

impl Idempotency {
    /// Returns the key of a call under the id `named`, for the profile `target`. Only the slot of its digest changes.
    pub fn forwarded(self, named: &CustomerId, target: &CustomerId) -> Self {
        Idempotency { key: self.key ^ key_scope(named) ^ key_scope(target), ..self }
    }

    fn digest(&self, customer: &CustomerId, slot: Slot) -> u64 {
        slot.digest(xxh3_64(&(self.key ^ key_scope(customer)).to_le_bytes()))
    }
}

impl ShardState {
    /// Returns the stored answer to a call that was forwarded to a profile in `slot`.
    ///
    /// # Errors
    /// The idempotency key was used before with another request body.
    pub fn forwarded_answer(&self, call: &Forward, slot: Slot, trust: Trust) -> Result<Option<Responded>, Refusal> {
        let mut draft = Draft::new(self, self.log_time());
        draft.trust = trust;

        let digest = call.idempotency.digest(&call.customer, slot);
        draft.find_key(&call.tenant, call.kind, digest).map(|tag| answer_in(tag, &call.idempotency)).transpose()
    }
}

/// Returns true unless a shard knows the key of an outcome, or knows of another shard that may.
pub fn is_new_outcome(
    reader: &impl StateReader,
    id: &ProfileId,
    call: &Idempotency,
    trust: Trust,
    now: Timestamp,
) -> bool {
    let mut draft = Draft::new(reader, now);
    draft.trust = trust;
    draft.first_answer(KeyKind::Outcome, id, call) == Ok(None)
}

/// Returns the time before which a decision under `id` may have had outcomes in a visitor's profile that was dropped
/// since; `None` if no such decision exists. The outcomes of the last day's decisions are kept one by one instead.
fn forgotten_before(reader: &impl StateReader, id: &ProfileId, now: Timestamp) -> Option<Timestamp> {
    let day = reader.key(&id.tenant, KeyKind::SiteOutcome, horizon_digest(reader, id), now)?;
    let end_of_day = Timestamp((i64::from(day) + 1) * DAY_MS);
    Some(end_of_day.min(now.plus_ms(-DAY_MS)))
}

/// Returns a time shortly after the one whose tag [`Draft::keep_time`] has made, at most two days before `now`.
fn time_after(tag: u16, now: Timestamp) -> Timestamp {
    let tick_now = now.0 / DROP_TICK_MS;
    let ticks_ago = (tick_now as u16).wrapping_sub(tag);
    Timestamp((tick_now - i64::from(ticks_ago) + 1) * DROP_TICK_MS)
}

/// Like [`forgotten_before`], for the recent decisions whose outcomes had no room in the key table.
fn unkept_before(reader: &impl StateReader, id: &ProfileId, now: Timestamp) -> Option<Timestamp> {
    let tag = reader.key(&id.tenant, KeyKind::SiteOutcome, unkept_digest(reader, id), now)?;
    Some(time_after(tag, now))
}

/// Returns true if a dropped visitor or a device's earlier user may have had outcomes of a decision. It was made at time `at`
/// for the id `decided_for`. That is `id` itself, or an id that was merged into its `profile`.
pub fn may_be_forgotten(
    reader: &impl StateReader,
    (id, profile): (&ProfileId, &Profile),
    (decided_for, at): (&CustomerId, Timestamp),
    now: Timestamp,
) -> bool {
    let mut arrivals = profile.merges().into_iter().flat_map(Merges::joined);
    if arrivals.any(|arrival| at < arrival.known_since && arrival.from == *decided_for) {
        return true;
    }

    // A flood of claimed ids must not block the recent outcomes of stored customers.
    let is_customer = profile.visitor.is_none() && profile.has_data();
    let of_today = if is_customer { None } else { unkept_before(reader, id, now) };
    forgotten_before(reader, id, now).max(of_today).is_some_and(|horizon| at < horizon)
}

/// Returns the digest under which [`Draft::note_forgotten`] stores the day of a slot. Ids that pages have claimed have a
/// day of their own, which customers share.
fn horizon_digest(reader: &impl StateReader, id: &ProfileId) -> u64 {
    reader.share().key.slot(&id.tenant, &id.customer.0).digest(id.customer.is_visitor().into())
}

/// Like [`horizon_digest`], for the time that [`unkept_before`] reads.
fn unkept_digest(reader: &impl StateReader, id: &ProfileId) -> u64 {
    horizon_digest(reader, id) | 2
}

fn answer_in(tag: u16, call: &Idempotency) -> Result<Responded, Refusal> {
    if tag >> FLAG_BITS != body_bits(call) >> FLAG_BITS {
        return Err(Refusal::IdempotencyConflict);
    }

    Ok(Responded {
        duplicate: true,
        late: tag & 1 != 0,
        repeat: tag & 2 != 0,
        over_cap: tag & 4 != 0,
        exceeds_order: tag & 8 != 0,
    })
}

/// Returns the slot in the tag of a forwarded key.
fn slot_in(tag: u16) -> Option<Slot> {
    (tag != NO_SLOT).then_some(Slot(tag & !COMPLETED))
}

fn body_bits(call: &Idempotency) -> u16 {
    (call.body as u16) << FLAG_BITS
}

/// Rounds an expiry up to the end of its bucket. For a day, buckets are 70 minutes long.
fn bucket_end(until: Timestamp, now: Timestamp) -> Timestamp {
    let length: i64 = 1 << (until.since_ms(now) / BUCKETS_MIN).max(1).ilog2();
    Timestamp(until.0.saturating_add(length - 1) & !(length - 1))
}

impl<L: StateReader> Draft<'_, L> {
    fn slot_of(&self, tenant: &TenantId, customer: &CustomerId) -> Slot {
        self.reader().share().key.slot(tenant, &customer.0)
    }

    /// Returns the digest of one of a customer's keys. It lies in the customer's slot, and so moves with the profile.
    fn digest_of(&self, id: &ProfileId, key: u128, seed: u64) -> u64 {
        self.slot_of(&id.tenant, &id.customer).digest(xxh3_64_with_seed(&key.to_le_bytes(), seed))
    }

    /// Returns the digest under which [`Draft::forward`] stores a slot.
    fn forward_digest(&self, id: &ProfileId, call: &Idempotency) -> u64 {
        self.digest_of(id, call.key, xxh3_64(id.customer.0.as_bytes()))
    }

    /// Returns the digest of something that a dropped visitor leaves behind.
    fn kept_digest(&self, id: &ProfileId, kept: Kept) -> u64 {
        let of_proposition = |(decision, rank): PropositionId| u128::from(decision.0) << 16 | u128::from(rank);
        let (kind, number, subject): (u8, u16, u128) = match kept {
            Kept::Impression(proposition) => (0, 0, of_proposition(proposition)),
            Kept::Outcome { proposition, has_order, number } => {
                (1 + u8::from(has_order), number, of_proposition(proposition))
            }
            Kept::ClosedDay(day) => (3, day.0, 0),
            Kept::LastDecision => (4, 0, 0),
        };

        let key = u128::from(kind) << 96 | u128::from(number) << 80 | subject;
        self.digest_of(id, key, !xxh3_64(id.customer.0.as_bytes()))
    }

    /// Returns the tag of something that a dropped visitor has left behind.
    fn kept(&self, id: &ProfileId, kept: Kept) -> Option<u16> {
        self.reader().key(&id.tenant, KeyKind::SiteOutcome, self.kept_digest(id, kept), self.now())
    }

    /// Stores a tag for a dropped visitor, at least until `until`.
    fn keep(&mut self, id: &ProfileId, kept: Kept, tag: u16, until: Timestamp) {
        let entry = KeyEntry { digest: self.kept_digest(id, kept), tag, until: bucket_end(until, self.now()) };
        self.writes.keys.push((id.tenant.clone(), KeyKind::SiteOutcome, entry));
    }

    /// Returns the stored answer if the call is a retry. This also works after the profile was merged or erased.
    ///
    /// # Errors
    /// The idempotency key was used before with another request body, or its answer may be in another slot.
    pub(crate) fn first_answer(
        &self,
        kind: KeyKind,
        id: &ProfileId,
        call: &Idempotency,
    ) -> Result<Option<Responded>, Refusal> {
        let own_slot = self.slot_of(&id.tenant, &id.customer);
        if let Some(tag) = self.find_key(&id.tenant, kind, call.digest(&id.customer, own_slot)) {
            return answer_in(tag, call).map(Some);
        }

        let forwarded = self.find_key(&id.tenant, kind, self.forward_digest(id, call));
        let Some(slot) = forwarded.and_then(slot_in) else { return Ok(None) };
        match self.reader().profile(id).map(|profile| profile.check_active(self.now())) {
            Some(Err(Refusal::Moved { into })) if self.slot_of(&id.tenant, &into) == slot => Ok(None),
            Some(_) | None => Err(Refusal::Forwarded { slot }),
        }
    }

    fn find_key(&self, tenant: &TenantId, kind: KeyKind, digest: u64) -> Option<u16> {
        let find = |kind| self.reader().key(tenant, kind, digest, self.now());
        // A page and a server may report the same outcome.
        let of_site =
            || (kind == KeyKind::Outcome || self.trust != Trust::Key).then_some(KeyKind::SiteOutcome).and_then(find);
        find(kind).or_else(of_site)
    }

    /// Notes the slot that may get the answer to a call under a merged id; `None` if no other slot has it.
    pub(crate) fn forward(&mut self, call: &Forward, slot: Option<Slot>) {
        let id = ProfileId { tenant: call.tenant.clone(), customer: call.customer.clone() };
        let digest = self.forward_digest(&id, &call.idempotency);
        let tag = slot.map_or(NO_SLOT, |slot| slot.0);

        // A retry must need no room.
        if self.find_key(&id.tenant, call.kind, digest).map(slot_in) != Some(slot) {
            let until = bucket_end(call.idempotency.until, self.now());
            self.keep_key(&id.tenant, call.kind, KeyEntry { digest, tag, until });
        }
    }

    /// Returns the tag of an opt-in that was forwarded from the alias `id`, if the alias has not lifted its own opt-outs yet.
    fn incomplete_opt_in(&self, id: &ProfileId, call: &Idempotency) -> Option<u16> {
        self.find_key(&id.tenant, KeyKind::Event, self.forward_digest(id, call)).filter(|tag| tag & COMPLETED == 0)
    }

    /// Returns true if an alias has ended before a forwarded opt-in lifted its own opt-outs. The retry must then reach the
    /// profile that has them now. An alias that has only followed its person into a further merge still has them itself.
    pub(crate) fn must_repeat_opt_in(&self, id: &ProfileId, call: &Idempotency) -> bool {
        let profile = self.reader().profile(id);
        let is_redirected = profile.as_deref().and_then(Profile::away).is_some_and(Away::is_redirected);
        !id.customer.is_visitor() && !is_redirected && self.incomplete_opt_in(id, call).is_some()
    }

    /// Notes that the alias `id` has lifted its own opt-outs for a forwarded opt-in.
    pub(crate) fn complete_opt_in(&mut self, id: &ProfileId, call: &Idempotency) {
        if let Some(tag) = self.incomplete_opt_in(id, call) {
            let until = bucket_end(call.until, self.now());
            let entry = KeyEntry { digest: self.forward_digest(id, call), tag: tag | COMPLETED, until };
            self.keep_key(&id.tenant, KeyKind::Event, entry);
        }
    }

    fn keep_key(&mut self, tenant: &TenantId, kind: KeyKind, entry: KeyEntry) {
        let kind = if self.trust == Trust::Key { kind } else { KeyKind::SiteOutcome };
        self.writes.keys.push((tenant.clone(), kind, entry));
    }

    /// Keeps the answer to a call for its retries.
    pub(crate) fn keep_answer(&mut self, kind: KeyKind, id: &ProfileId, call: &Idempotency, answer: Responded) {
        let flags = u16::from(answer.late)
            | u16::from(answer.repeat) << 1
            | u16::from(answer.over_cap) << 2
            | u16::from(answer.exceeds_order) << 3;
        let entry = KeyEntry {
            digest: call.digest(&id.customer, self.slot_of(&id.tenant, &id.customer)),
            tag: body_bits(call) | flags,
            until: bucket_end(call.until, self.now()),
        };
        self.keep_key(&id.tenant, kind, entry);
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
        let is_closed = || self.kept(id, Kept::ClosedDay(day)).is_some();
        !(provenance.is_excess || provenance.trust.is_anonymous() && is_closed())
    }

    /// Records for a day what a dropped visitor has done with a `proposition`, so that it does not count again.
    pub(crate) fn keep_outcomes(&mut self, id: &ProfileId, facts: &OfferFacts, proposition: &PropositionFact) {
        let until = self.now().plus_ms(DAY_MS);
        // Only the first positive outcome of a proposition is evidence.
        let is_evidence = proposition.evidence == Evidence::Impression;
        self.keep(id, Kept::Impression(proposition.id()), is_evidence.into(), until);

        let is_own = |known: &&OutcomeFact| known.is_named && known.proposition() == Some(proposition.id());
        for has_order in [false, true] {
            let own = facts.outcomes_of(proposition.shown.offer).filter(is_own);
            let types = own.filter(|known| known.order.is_some() == has_order).map(|known| known.outcome);
            for (outcome, number) in BTreeSet::from_iter(types.filter(|of| *of != IMPRESSION)).into_iter().zip(0..) {
                self.keep(id, Kept::Outcome { proposition: proposition.id(), has_order, number }, outcome.0, until);
            }
        }
    }

    /// Adds a `proposition` to `facts` with what [`Draft::keep_outcomes`] has stored for it, if anything. Counts nothing.
    pub(crate) fn restore_outcomes(&self, id: &ProfileId, facts: &mut OfferFacts, proposition: PropositionFact) {
        let Some(tag) = self.kept(id, Kept::Impression(proposition.id())) else { return };
        let evidence = if tag == 1 { Evidence::Impression } else { Evidence::Nothing };
        facts.add_proposition(PropositionFact { is_joined: true, evidence, ..proposition });

        let restored =
            |outcome| OutcomeFact::new(proposition.shown, outcome, Some(proposition.id()), proposition.until);
        facts.add_outcome(restored(IMPRESSION));

        for has_order in [false, true] {
            let kept = |number| self.kept(id, Kept::Outcome { proposition: proposition.id(), has_order, number });
            for tag in (0..u16::MAX).map_while(kept) {
                let mut outcome = restored(OutcomeKey(tag));
                outcome.order = has_order.then_some(FORGOTTEN_ORDER);
                facts.add_outcome(outcome);
            }
        }
    }

    /// Records for a day the time of a dropped visitor's last decision with an outcome.
    ///
    /// If its outcomes `are_kept`, they stay in the visitor's slot, so a merge can only tell its target this time.
    /// Otherwise there is no room for a key of the visitor's own, and the slot keeps the latest such time.
    pub(crate) fn keep_time(&mut self, id: &ProfileId, at: Timestamp, are_kept: bool) {
        let now = self.now();
        let digest = if are_kept { self.kept_digest(id, Kept::LastDecision) } else { unkept_digest(self.reader(), id) };

        if self.tags(&id.tenant, digest).all(|tag| time_after(tag, now) <= at) {
            let entry =
                KeyEntry { digest, tag: (at.0 / DROP_TICK_MS) as u16, until: bucket_end(now.plus_ms(DAY_MS), now) };
            self.writes.keys.push((id.tenant.clone(), KeyKind::SiteOutcome, entry));
        }
    }

    /// Returns the stored tag of a dropped visitor's key, and those that this command has written for it.
    fn tags(&self, tenant: &TenantId, digest: u64) -> impl Iterator<Item = u16> {
        let stored = self.reader().key(tenant, KeyKind::SiteOutcome, digest, self.now());
        let pending = self.writes.keys.iter().filter(move |(of, _, key)| key.digest == digest && of == tenant);
        pending.map(|(_, _, key)| key.tag).chain(stored)
    }

    /// Returns the time from which no dropped profile has had an outcome of a decision under `id`.
    pub(crate) fn known_since(&self, id: &ProfileId) -> Timestamp {
        let now = self.now();
        let own = self.kept(id, Kept::LastDecision).map(|tag| time_after(tag, now));
        let of_slot = forgotten_before(self.reader(), id, now).max(unkept_before(self.reader(), id, now));
        own.max(of_slot).unwrap_or_default().min(now)
    }

    /// Notes that the visitor `id` loses a decision from time `at`. Each slot keeps only the latest such day, so this
    /// needs no memory for each visitor.
    pub(crate) fn note_forgotten(&mut self, id: &ProfileId, at: Timestamp) {
        let digest = horizon_digest(self.reader(), id);
        let latest = self.tags(&id.tenant, digest).max();

        let tag = Day::of(at).0;
        if latest < Some(tag) {
            let until = Timestamp((self.now().0 / HORIZON_BUCKET_MS + 2) * HORIZON_BUCKET_MS);
            self.writes.keys.push((id.tenant.clone(), KeyKind::SiteOutcome, KeyEntry { digest, tag, until }));
        }
    }
}
