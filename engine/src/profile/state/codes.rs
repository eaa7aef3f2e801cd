//! A customer's promotion codes and holds. A profile stores numbers and hashes, and never a code's text (docs/adr/0068).

use bincode::{Decode, Encode};

use crate::catalog::tables::code_list::CodeList;
use crate::catalog::{CapOrigin, CodeId, TenantCatalog};
use crate::keys::{CapKey, OfferKey, PoolKey, TenantId};
use crate::model::code_pool::{CodeState, CodeTerms, PoolKind};
use crate::profile::command::DecisionId;
use crate::profile::slots::SlotKey;
use crate::profile::state::Profile;
use crate::time::Timestamp;

/// The letters of Crockford's Base32, which has no I, L, O or U.
const LETTERS: &[u8; 32] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";

/// The code and the discount that a hold or a redemption has accepted. Later edits of the pool do not change them.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Promise {
    /// The code's offer.
    pub offer: OfferKey,
    /// The code's pool.
    pub pool: PoolKey,
    /// The keyed hash of the code, in upper case.
    pub code: u64,
    /// The discount.
    pub terms: CodeTerms,
}

/// A cart's hold on a code. Its units are among the profile's reservations.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct CodeHold {
    /// XXH3-64 of the cart's id.
    pub cart: DecisionId,
    /// The end of the hold.
    pub expires_at: Timestamp,
    /// The keyed hash of the channel, attributes, context, segments and orders that the rules have accepted.
    pub inputs: u64,
    /// The code and its discount.
    pub promise: Promise,
}

/// A code that a decision or an import gave to one customer. An imported one counts only once its upload is in the pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PersonalCode {
    /// The offer that the code belongs to.
    pub offer: OfferKey,
    /// The cap that counts the pool's codes. A later pool of the same offer has another cap.
    pub cap: CapKey,
    /// The code's id in its pool.
    pub id: CodeId,
}

impl PersonalCode {
    /// Returns the number of codes that decisions can give out from the code's pool; `None` if `catalog` lacks the pool.
    fn pool_size(self, catalog: &TenantCatalog) -> Option<u64> {
        let cap = catalog.caps(self.offer).iter().find(|cap| cap.cap == self.cap && cap.origin == CapOrigin::Codes)?;
        Some(cap.limit)
    }

    /// Returns true if the code's pool was created, or the code imported, after the revision of `catalog`.
    pub fn is_newer_than(self, catalog: &TenantCatalog) -> bool {
        self.cap.0 >= catalog.state.next_cap
            || self.id.is_unit() && self.pool_size(catalog).is_some_and(|size| size <= self.id.number.into())
    }

    /// Returns the state of the code if a customer has it: given, imported as redeemed, or revoked.
    /// Returns `None` if its pool is gone, or if its upload is not in the pool.
    pub fn state(self, catalog: &TenantCatalog) -> Option<CodeState> {
        let pool = self.pool_size(catalog).and(catalog.pool_of(self.offer))?;
        CodeList::state_of_owned(catalog.code_list(pool.key), self.id)
    }

    /// Returns true if the code can never work again: it is revoked, its pool is deleted, or its import has failed.
    pub fn has_ended(self, catalog: &TenantCatalog) -> bool {
        match self.state(catalog) {
            Some(state) => state == CodeState::Revoked,
            None if self.pool_size(catalog).is_some() => catalog.is_abandoned(self.id.upload),
            None => !self.is_newer_than(catalog),
        }
    }

    /// Returns the code as the customer sees it. Returns `None` if its pool is gone, or if `catalog` is older than its import.
    pub fn text(self, catalog: &TenantCatalog, tenant: &TenantId, secret: &SlotKey) -> Option<String> {
        let pool = self.pool_size(catalog).and(catalog.pool_of(self.offer))?;
        if pool.body.kind == PoolKind::Generated && self.id.is_unit() {
            return Some(self.generate(tenant, secret));
        }
        catalog.code_list(pool.key)?.get(self.id).map(|(text, _)| text.to_owned())
    }

    /// Returns 80 bits as 16 letters: a 48-bit keyed hash, then the number, masked by a keyed hash of those 48 bits.
    /// The number can be recovered from the code, so the codes of a pool are distinct.
    fn generate(self, tenant: &TenantId, secret: &SlotKey) -> String {
        let tag = tag_of(self.cap, self.id.number, tenant, secret);
        let masked = self.id.number ^ mask_of(tag, tenant, secret);
        let bits = u128::from(tag) << 32 | u128::from(masked);
        (0..16).rev().map(|place| char::from(LETTERS[(bits >> (5 * place)) as usize % 32])).collect()
    }
}

fn tag_of(cap: CapKey, number: u32, tenant: &TenantId, secret: &SlotKey) -> u64 {
    secret.digest(tenant, &format!("\0code {} {number}", cap.0)) >> 16
}

fn mask_of(tag: u64, tenant: &TenantId, secret: &SlotKey) -> u32 {
    secret.digest(tenant, &format!("\0mask {tag}")) as u32
}

/// Recognizes the generated codes of a tenant by their text.
pub struct GeneratedCodes {
    pools: Vec<(PoolKey, CapKey)>,
    tenant: TenantId,
    secret: SlotKey,
}

impl GeneratedCodes {
    /// Collects the generated pools of `catalog`. `secret` is the cluster's. O(pools).
    pub fn new(catalog: &TenantCatalog, tenant: &TenantId, secret: SlotKey) -> Self {
        let generated = catalog.code_pools().iter().filter(|pool| pool.body.kind == PoolKind::Generated);
        let pools = generated.filter_map(|pool| Some((pool.key, catalog.cap_of_pool(pool.key)?.1))).collect();
        GeneratedCodes { pools, tenant: tenant.clone(), secret }
    }

    /// Returns the pool and the id of a generated code, in any case. O(generated pools).
    pub fn find(&self, code: &str) -> Option<(PoolKey, CodeId)> {
        if code.len() != 16 {
            return None;
        }
        let bits = code.bytes().try_fold(0_u128, |bits, byte| {
            let digit = LETTERS.iter().position(|letter| letter.eq_ignore_ascii_case(&byte))?;
            Some(bits << 5 | digit as u128)
        })?;

        let tag = (bits >> 32) as u64;
        let number = bits as u32 ^ mask_of(tag, &self.tenant, &self.secret);
        let (pool, _) = self.pools.iter().find(|(_, cap)| tag_of(*cap, number, &self.tenant, &self.secret) == tag)?;
        Some((*pool, CodeId::of_unit(number)))
    }
}

impl Profile {
    /// Returns the customer's personal codes, oldest first. A merge or an import can add several of one pool.
    /// Check [`PersonalCode::state`] before you use one.
    pub fn codes(&self) -> &[PersonalCode] {
        self.interactions.as_ref().map_or(&[], |interactions| &interactions.codes)
    }

    /// Returns the code that a decision gave the customer from the pool that `cap` counts.
    pub fn code_of(&self, cap: CapKey) -> Option<PersonalCode> {
        self.codes().iter().find(|code| code.cap == cap && code.id.is_unit()).copied()
    }

    /// Returns the customer's codes that can never work again.
    pub fn ended_codes(&self, catalog: &TenantCatalog) -> Vec<PersonalCode> {
        self.codes().iter().copied().filter(|code| code.has_ended(catalog)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_generated_code_depends_on_number_pool_tenant_and_secret() {
        let code = |number, cap, tenant, secret| {
            let code = PersonalCode { offer: OfferKey(0), cap: CapKey(cap), id: CodeId::of_unit(number) };
            code.generate(&TenantId::new(tenant), &SlotKey([secret; 16]))
        };
        let others = [code(0, 1, "a", 0), code(0, 0, "b", 0), code(0, 0, "a", 1)];
        let codes: Vec<String> = (0..1_000).map(|number| code(number, 0, "a", 0)).chain(others).collect();
        // Neither half of a code reveals its neighbors.
        for half in [0..8, 8..16] {
            assert_eq!(codes.iter().map(|code| &code[half.clone()]).collect::<BTreeSet<_>>().len(), codes.len());
        }
        assert_eq!(code(7, 0, "a", 0), "5CN9MM1AWEHZ8KT3", "customers keep their codes across releases");
    }
}
