//! Looks up code pools, and stores the lists of imported codes (docs/adr/0068).
//!
//! A list is first staged under its hash, and then added to its pool, directly or by a change set. The uploading node checks
//! it against all imported and drafted codes. Only one complete list is ever outside those two groups, so no code is added twice.

use std::collections::BTreeSet;
use std::sync::Arc;

use bincode::{Decode, Encode};
use sha2::{Digest, Sha256};

use crate::catalog::change_sets::Separate;
use crate::catalog::kinds::EntityKind;
use crate::catalog::refusal::{Changed, Refusal, Touched};
use crate::catalog::tables::history::Replaced;
use crate::catalog::tenant::TenantCatalog;
use crate::keys::{OfferKey, PoolKey};
use crate::limits::{CODE_PIECE_BYTES, CODE_UPLOAD_GRACE_MS, GENERATED_CODES_MAX, IMPORTED_CODES_MAX};
use crate::model::code_pool::{CodePool, PoolKind};
use crate::model::creative::{Creative, template};
use crate::model::{Entity, Status};
use crate::time::Timestamp;

/// Neighboring codes of a list. Spaces pad each code to the same width.
#[derive(Clone, PartialEq, Encode, Decode)]
pub(crate) struct CodeRun {
    width: u8,
    text: Arc<str>,
}

/// One command's part of a list of codes. Storing a piece twice changes nothing.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct CodePiece {
    /// The hash of the whole list.
    hash: String,
    salt: Salt,
    /// The piece's place in the list, from 0.
    index: u32,
    /// The tenant's `code_generation` when the list was checked for duplicates.
    generation: u64,
    run: CodeRun,
}

/// The secret start of a list's hash. Without it, a reader of the hash cannot test guesses.
#[derive(Clone, Copy, PartialEq, Encode, Decode)]
struct Salt([u8; 16]);

/// A list of codes. A code's number is its place in the list.
#[derive(Clone, Debug, Default)]
pub(crate) struct CodeList {
    /// The runs, each with the number of its first code.
    runs: Vec<(u64, CodeRun)>,
    bytes: usize,
}

/// An uploaded list that is not in its pool yet. It is complete once `digest` equals the hash that it is stored under.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct StagedCodes {
    pool: PoolKey,
    /// A SHA-256 chain over the salt and the runs so far.
    digest: String,
    /// The time of the first piece.
    at: Timestamp,
    /// True once a change set has named the list.
    is_drafted: bool,
    pub(crate) list: Separate<Arc<CodeList>>,
}

// Commands appear in logs.
impl std::fmt::Debug for CodeRun {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} codes", self.len())
    }
}

impl std::fmt::Debug for Salt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("hidden")
    }
}

/// Returns the SHA-256 of the concatenated `parts`, in hexadecimal.
pub(super) fn sha256(parts: &[&[u8]]) -> String {
    let hash = parts.iter().fold(Sha256::new(), |hash, part| hash.chain_update(part)).finalize();
    hash.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl CodeRun {
    fn len(&self) -> u64 {
        self.text.len().checked_div(self.width.into()).unwrap_or(0) as u64
    }

    fn get(&self, index: u64) -> Option<&str> {
        let start = usize::try_from(index).ok()?.checked_mul(self.width.into())?;
        Some(self.text.get(start..)?.get(..self.width.into())?.trim_end())
    }

    /// Returns the hash of a list that has this run after the runs with the hash `previous`.
    fn hash_after(&self, previous: &str) -> String {
        sha256(&[previous.as_bytes(), &[self.width], self.text.as_bytes()])
    }

    /// Returns the size that counts against the quota. The overhead is a fixed number, so that all releases agree.
    fn bytes(&self) -> usize {
        self.text.len() + 64
    }
}

impl CodePiece {
    /// Splits valid and distinct `codes` into pieces, and returns them after the list's hash. `salt` must be random.
    /// The codes were checked against [`TenantCatalog::imported_codes`] and [`TenantCatalog::drafted_codes`] of `catalog`.
    pub fn with_hash(codes: &[&str], salt: [u8; 16], catalog: &TenantCatalog) -> (String, Vec<CodePiece>) {
        let width = codes.iter().map(|code| code.len()).max().unwrap_or(1);
        let runs = codes.chunks(CODE_PIECE_BYTES / width).map(|codes| {
            let text: String = codes.iter().map(|code| format!("{code:width$}")).collect();
            CodeRun { width: width as u8, text: text.into() }
        });
        let runs: Vec<_> = runs.collect();
        let hash = runs.iter().fold(sha256(&[&salt]), |hash, run| run.hash_after(&hash));

        let generation = catalog.state.code_generation;
        let piece = |(run, index)| CodePiece { hash: hash.clone(), salt: Salt(salt), index, generation, run };
        let pieces = runs.into_iter().zip(0..).map(piece).collect();
        (hash, pieces)
    }
}

impl CodeList {
    fn len(&self) -> u64 {
        self.runs.last().map_or(0, |(first, run)| first + run.len())
    }

    pub(crate) fn runs(&self) -> impl Iterator<Item = &CodeRun> {
        self.runs.iter().map(|(_, run)| run)
    }

    fn codes(&self) -> impl Iterator<Item = &str> {
        self.runs().flat_map(|run| (0..run.len()).filter_map(move |index| run.get(index)))
    }

    pub(crate) fn push(&mut self, run: CodeRun) {
        self.bytes += run.bytes();
        self.runs.push((self.len(), run));
    }
}

impl TenantCatalog {
    /// Returns the offer's code pool, whatever its status.
    pub fn pool_of(&self, offer: OfferKey) -> Option<&Arc<Entity<PoolKey, CodePool>>> {
        self.code_pools.get(*self.index.pools.get(&offer)?)
    }

    /// Returns true if an active `creative` of the offer shows a code, but the offer has no active pool.
    pub(crate) fn lacks_code(&self, offer: OfferKey, creative: &Creative) -> bool {
        creative.status == Status::Active
            && template::placeholders(&creative.content).contains(template::PROMOTION_CODE)
            && self.pool_of(offer).is_none_or(|pool| pool.body.status != Status::Active)
    }

    /// Returns a creative that keeps the offer from being live, because its code is missing. O(the offer's creatives).
    pub fn creative_without_code(&self, offer: OfferKey) -> Option<&Creative> {
        self.creatives_of(offer).map(|row| &row.body).find(|creative| self.lacks_code(offer, creative))
    }

    /// Returns the pool whose shared code is `code`, in any case.
    pub fn shared_pool(&self, code: &str) -> Option<&Arc<Entity<PoolKey, CodePool>>> {
        self.code_pools.get(self.index.shared_codes.get(code.to_ascii_uppercase().as_str())?)
    }

    /// Returns the number of personal codes that the offer can give out; `None` if it has no pool of them.
    pub(crate) fn personal_codes(&self, offer: OfferKey) -> Option<u64> {
        let pool = self.pool_of(offer)?;
        match pool.body.kind {
            PoolKind::Shared => None,
            PoolKind::Generated => Some(GENERATED_CODES_MAX),
            PoolKind::Imported => Some(self.imported_count(pool.key)),
        }
    }

    /// Returns the number of codes that were imported into a pool.
    pub fn imported_count(&self, pool: PoolKey) -> u64 {
        self.code_lists.get(&pool).map_or(0, |list| list.len())
    }

    /// Returns the imported code with this number. O(log codes).
    pub(crate) fn imported_code(&self, pool: PoolKey, number: u64) -> Option<&str> {
        let runs = &self.code_lists.get(&pool)?.runs;
        let (first, run) = runs[..runs.partition_point(|(first, _)| *first <= number)].last()?;
        run.get(number - first)
    }

    /// Returns every imported code with its pool. Never show them to a caller.
    pub fn imported_codes(&self) -> impl Iterator<Item = (PoolKey, &str)> {
        self.code_lists.iter().flat_map(|(pool, list)| list.codes().map(move |code| (*pool, code)))
    }

    /// Returns every code that an unpublished change set would add, with its pool. Never show them to a caller.
    pub fn drafted_codes(&self) -> impl Iterator<Item = (PoolKey, &str)> {
        let drafted = self.staged_codes.values().filter(|staged| staged.is_drafted);
        drafted.flat_map(|staged| staged.list.codes().map(move |code| (staged.pool, code)))
    }

    /// Returns the bytes of all lists of codes, which count against the quota `catalogBytes`.
    pub(crate) fn code_bytes(&self) -> usize {
        let staged = self.staged_codes.values().map(|staged| staged.list.bytes);
        self.code_lists.values().map(|list| list.bytes).chain(staged).sum()
    }

    /// Updates an offer's caps after its pool has changed.
    pub(crate) fn follow_pool(&mut self, offer: OfferKey) {
        self.history.replace(Replaced::Caps(offer, self.caps.get(offer).cloned().unwrap_or_default()));
        self.define_caps(offer, false);
    }

    /// Returns the keys of a pool that takes imported codes, and of its offer.
    fn importing_pool(&self, id: &str) -> Result<(PoolKey, OfferKey), Refusal> {
        let pool = self.code_pools.by_id(id).ok_or_else(|| Refusal::not_found(EntityKind::CodePool, id))?;
        match self.offers.key_of(&pool.body.offer_id.0) {
            Some(offer) if pool.body.kind == PoolKind::Imported => Ok((pool.key, offer)),
            Some(_) | None => Err(Refusal::conflict("codes can be imported only into a pool of kind imported")),
        }
    }

    /// Stores one piece of a list. It replaces the pool's other uploads, and the last piece replaces those of all pools.
    pub(crate) fn stage_codes(&mut self, id: &str, piece: &CodePiece, at: Timestamp) -> Result<(), Refusal> {
        let (pool, _) = self.importing_pool(id)?;
        let mut staged = self.staged_codes.get(&piece.hash).cloned().unwrap_or_else(|| StagedCodes {
            pool,
            digest: sha256(&[&piece.salt.0]),
            at,
            is_drafted: false,
            list: Separate::default(),
        });
        let stored = staged.list.runs.len();
        if stored > piece.index as usize || staged.digest == piece.hash {
            return Ok(());
        }
        if stored < piece.index as usize || piece.generation != self.state.code_generation {
            return Err(Refusal::conflict(
                "another import of codes ran at the same time, so none of these codes were stored; import them again",
            ));
        }
        self.check_room()?;

        staged.digest = piece.run.hash_after(&staged.digest);
        Arc::make_mut(&mut staged.list.0).push(piece.run.clone());
        let is_partial = staged.digest != piece.hash;
        self.staged_codes.retain(|_, other| other.is_drafted || is_partial && other.pool != pool);
        self.staged_codes.insert(piece.hash.clone(), staged);
        Ok(())
    }

    /// Moves a complete staged list into its pool. O(runs).
    pub(crate) fn add_codes(&mut self, id: &str, hash: &str) -> Result<Changed, Refusal> {
        let (pool, offer) = self.importing_pool(id)?;
        let Some(staged) = self.staged_codes.get(hash).filter(|staged| staged.pool == pool && staged.digest == hash)
        else {
            return Err(Refusal::conflict(
                "the uploaded codes were already added, discarded or replaced by another import; import them again",
            ));
        };
        if self.imported_count(pool) + staged.list.len() > IMPORTED_CODES_MAX {
            return Err(Refusal::conflict(format!(
                "the pool would exceed its limit of {IMPORTED_CODES_MAX} codes; import fewer codes"
            )));
        }

        let list = Arc::make_mut(self.code_lists.entry(pool).or_default());
        staged.list.runs().for_each(|run| list.push(run.clone()));
        self.staged_codes.remove(hash);
        self.state.code_generation += 1;
        self.follow_pool(offer);
        Ok(Changed::plain(id, vec![Touched::Offer(offer)]))
    }

    /// Marks the staged lists that unpublished sets name, and frees those that nothing needs. O(sets), if any list is staged.
    pub(crate) fn sweep_staged_codes(&mut self, now: Timestamp) {
        // The copy of an open publication would bring a freed list back.
        if self.staged_codes.is_empty() || self.check_not_busy(now).is_err() {
            return;
        }
        let mut named = BTreeSet::new();
        for set in self.change_sets().filter(|set| set.publication.is_none()) {
            named.extend(set.content.code_hashes());
        }

        self.staged_codes.retain(|hash, staged| {
            let is_named = named.contains(hash);
            if is_named && !staged.is_drafted {
                staged.is_drafted = true;
                self.state.code_generation += 1;
            }
            let is_uploading = !staged.is_drafted && now < staged.at.plus_ms(CODE_UPLOAD_GRACE_MS);
            (is_named || is_uploading) && self.code_pools.get(staged.pool).is_some()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Op;
    use crate::catalog::tests::{Fixture, json};

    fn pools() -> Fixture {
        let mut fixture = Fixture::empty();
        for id in ["p", "q"] {
            fixture.create(EntityKind::Offer, id, json(&format!(r#"{{"name":"{id}"}}"#))).unwrap();
            let pool = format!(r#"{{"name":"{id}","offerId":"{id}","kind":"imported"}}"#);
            fixture.create(EntityKind::CodePool, id, json(&pool)).unwrap();
        }
        fixture
    }

    fn piece(fixture: &Fixture, code: &str, salt: u8) -> CodePiece {
        CodePiece::with_hash(&[code], [salt; 16], fixture.tenant()).1.remove(0)
    }

    fn stage(pool: &str, piece: &CodePiece) -> Op {
        Op::PutCodes { pool: pool.to_owned(), piece: piece.clone() }
    }

    fn add(pool: &str, piece: &CodePiece) -> Op {
        Op::AddCodes { pool: pool.to_owned(), hash: piece.hash.clone() }
    }

    #[test]
    fn other_codes_cannot_take_the_place_of_a_hash_and_their_upload_expires() {
        let mut fixture = pools();
        let approved = piece(&fixture, "GOOD", 1);
        let forged = CodePiece { hash: approved.hash.clone(), ..piece(&fixture, "EVIL", 1) };
        fixture.apply(stage("p", &forged)).unwrap();
        assert!(fixture.apply(add("p", &approved)).is_err());

        let mut tenant = fixture.tenant().clone();
        assert_eq!(tenant.code_bytes(), 68);
        tenant.sweep_staged_codes(Timestamp(1_800_000_000_000));
        assert_eq!(tenant.code_bytes(), 0);
    }

    #[test]
    fn only_one_of_several_racing_uploads_is_added() {
        let mut fixture = pools();
        let [first, second, late] = [1, 2, 3].map(|salt| piece(&fixture, "SAME", salt));
        fixture.apply(stage("p", &first)).unwrap();
        fixture.apply(stage("q", &second)).unwrap();
        assert!(fixture.apply(add("p", &second)).is_err());
        fixture.apply(add("q", &second)).unwrap();

        for op in [add("p", &first), add("q", &second), stage("p", &late)] {
            assert!(fixture.apply(op).is_err());
        }
        assert_eq!(fixture.tenant().imported_codes().count(), 1);
    }
}
