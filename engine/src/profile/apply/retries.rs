//! Recognizes retries of outcomes, events and patches.
//!
//! The tag of a key holds 12 bits of the body's hash and the 4 flags of the first answer.
//!
//! A key is stored with the profile that has counted its call. If that call named a merged id, the id's own shard has
//! noted the slot of that profile beforehand. So a retry finds the key, wherever the id leads by then.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::keys::{CustomerId, TenantId};
use crate::profile::apply::draft::Draft;
use crate::profile::apply::merging::key_scope;
use crate::profile::apply::{Refusal, Responded};
use crate::profile::command::trust::Trust;
use crate::profile::command::{Forward, Idempotency};
use crate::profile::slots::Slot;
use crate::profile::state::Profile;
use crate::profile::state::merges::Away;
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::key_table::{KeyEntry, KeyKind, bucket_end};
use crate::profile::store::shard::ShardState;
use crate::time::Timestamp;

const FLAG_BITS: u32 = 4;
/// Bounds the rounding of expiry times: a key is kept at most 1/`BUCKETS_MIN` longer than requested. For a day, buckets are 70 minutes long.
const BUCKETS_MIN: i64 = 16;
/// The tag of a forwarded key that no slot has an answer for.
const NO_SLOT: u16 = u16::MAX;
/// Set in the tag of a forwarded opt-in once the named alias has lifted its own opt-outs too.
const COMPLETED: u16 = 1 << Slot::BITS;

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
            let until = bucket_end(call.idempotency.until, self.now(), BUCKETS_MIN);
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
            let until = bucket_end(call.until, self.now(), BUCKETS_MIN);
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
            until: bucket_end(call.until, self.now(), BUCKETS_MIN),
        };
        self.keep_key(&id.tenant, kind, entry);
    }
}
