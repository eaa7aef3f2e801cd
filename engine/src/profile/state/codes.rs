//! A customer's promotion codes and holds. A profile stores numbers and hashes, and never a code's text (docs/adr/0068).

use bincode::{Decode, Encode};

use crate::catalog::{CapOrigin, TenantCatalog};
use crate::keys::{CapKey, OfferKey, PoolKey, TenantId};
use crate::model::code_pool::{CodeTerms, PoolKind};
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

/// A code that was given to one customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct PersonalCode {
    /// The offer that the code belongs to.
    pub offer: OfferKey,
    /// The cap that counts the pool's codes. A later pool of the same offer has another cap.
    pub cap: CapKey,
    /// The code's number in its pool.
    pub number: u32,
}

impl PersonalCode {
    /// Returns the number of codes in the code's pool; `None` if `catalog` lacks the pool.
    fn pool_size(self, catalog: &TenantCatalog) -> Option<u64> {
        let cap = catalog.caps(self.offer).iter().find(|cap| cap.cap == self.cap && cap.origin == CapOrigin::Codes)?;
        Some(cap.limit)
    }

    /// Returns true if the code's pool was created, or the code imported, after the revision of `catalog`.
    pub fn is_newer_than(self, catalog: &TenantCatalog) -> bool {
        self.cap.0 >= catalog.state.next_cap || self.pool_size(catalog).is_some_and(|size| size <= self.number.into())
    }

    /// Returns the code as the customer sees it. Returns `None` if its pool is gone, or if `catalog` is older than its import.
    pub fn text(self, catalog: &TenantCatalog, tenant: &TenantId, secret: &SlotKey) -> Option<String> {
        let pool = self.pool_size(catalog).and(catalog.pool_of(self.offer))?;
        match pool.body.kind {
            PoolKind::Shared => None,
            PoolKind::Generated => Some(self.generate(tenant, secret)),
            PoolKind::Imported => catalog.imported_code(pool.key, self.number.into()).map(str::to_owned),
        }
    }

    /// Returns 80 bits as 16 letters: a 48-bit keyed hash, then the number, masked by a keyed hash of those 48 bits.
    /// The number can be recovered from the code, so the codes of a pool are distinct.
    fn generate(self, tenant: &TenantId, secret: &SlotKey) -> String {
        let tag = secret.digest(tenant, &format!("\0code {} {}", self.cap.0, self.number)) >> 16;
        let masked = self.number ^ secret.digest(tenant, &format!("\0mask {tag}")) as u32;
        let bits = u128::from(tag) << 32 | u128::from(masked);
        (0..16).rev().map(|place| char::from(LETTERS[(bits >> (5 * place)) as usize % 32])).collect()
    }
}

impl Profile {
    /// Returns the customer's personal codes, oldest first. After a merge, a customer can have several of one pool.
    pub fn codes(&self) -> &[PersonalCode] {
        self.interactions.as_ref().map_or(&[], |interactions| &interactions.codes)
    }

    /// Returns the code to show from the pool that `cap` counts.
    pub fn code_of(&self, cap: CapKey) -> Option<PersonalCode> {
        self.codes().iter().find(|code| code.cap == cap).copied()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_generated_code_depends_on_number_pool_tenant_and_secret() {
        let code = |number, cap, tenant, secret| {
            let code = PersonalCode { offer: OfferKey(0), cap: CapKey(cap), number };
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
