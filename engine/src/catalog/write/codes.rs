//! Looks up code pools, and stores their imported codes and revocations (docs/adr/0068, docs/adr/0079).
//!
//! A list is first staged under its hash, and then added to its pool, directly or by a change set. The uploading node checks
//! new codes against all imported and drafted codes. Only one complete list of new codes is ever outside those two groups, so no
//! code is added twice.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bincode::{Decode, Encode};
use sha2::{Digest, Sha256};
use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::caps::CapOrigin;
use crate::catalog::change_sets::Separate;
use crate::catalog::kinds::EntityKind;
use crate::catalog::refusal::{Changed, Refusal, Touched};
use crate::catalog::tables::code_list::{CodeCounts, CodeId, CodeList, CodeRun};
use crate::catalog::tables::history::Replaced;
use crate::catalog::tenant::TenantCatalog;
use crate::codec::encode;
use crate::collections::CollectByInsert;
use crate::keys::{CapKey, OfferKey, PoolKey};
use crate::limits::{CODE_UPLOAD_GRACE_MS, GENERATED_CODES_MAX, IMPORTED_CODES_MAX};
use crate::model::code_pool::{CodePool, CodeState, PoolKind};
use crate::model::creative::{Creative, template};
use crate::model::{Entity, Status};
use crate::time::Timestamp;

/// A list of new codes or of revocations, split into commands.
pub struct CodeUpload {
    /// The salted hash under which the list is staged.
    pub hash: String,
    /// The pieces to stage, in order.
    pub pieces: Vec<CodePiece>,
    /// For each code that is imported as given or redeemed: its place in the input, and its id once the list is added.
    pub owned: Vec<(usize, CodeId)>,
}

/// One command's part of a list of codes. Storing a piece twice changes nothing.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct CodePiece {
    /// The hash of the whole list.
    hash: String,
    salt: Salt,
    /// The cap of the pool that the list was checked for. A later pool with the same id has another cap.
    cap: CapKey,
    /// The piece's place in the list, from 0.
    index: u32,
    /// The tenant's `code_generation` when the list was checked for duplicates.
    generation: u64,
    run: CodeRun,
}

/// The secret start of a list's hash. Without it, a reader of the hash cannot test guesses.
#[derive(Clone, Copy, PartialEq, Encode, Decode)]
struct Salt([u8; 16]);

/// An uploaded list that is not in its pool yet. It is complete once `digest` equals the hash that it is stored under.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct StagedCodes {
    pool: PoolKey,
    /// A SHA-256 chain over the salt and the runs so far.
    digest: String,
    /// The number of stored pieces.
    pieces: u32,
    /// The time of the first piece.
    at: Timestamp,
    /// True once a change set has named the list.
    is_drafted: bool,
    pub(crate) list: Separate<Arc<CodeList>>,
}

// Commands appear in logs.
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

/// Returns the hash of a list that has `run` after the runs with the hash `previous`.
fn hash_after(previous: &str, run: &CodeRun) -> String {
    sha256(&[previous.as_bytes(), &encode(run)])
}

impl CodeUpload {
    /// Returns the upload of valid and distinct `codes` into the pool that `cap` counts. `salt` must be random.
    /// The codes were checked against [`TenantCatalog::imported_codes`] and [`TenantCatalog::drafted_codes`] of `catalog`.
    pub fn of_codes(codes: &[(&str, CodeState)], cap: CapKey, salt: [u8; 16], catalog: &TenantCatalog) -> Self {
        // The upper half orders uploads (see `is_abandoned`). The lower half is random, and keeps the id from being 0.
        let upload = catalog.state.code_generation << 32 | xxh3_64(&salt) >> 32 | 1;

        let mut runs = Vec::new();
        let mut owned = Vec::new();
        for state in [CodeState::Free, CodeState::Given, CodeState::Redeemed, CodeState::Revoked] {
            let places: Vec<usize> = (0..codes.len()).filter(|place| codes[*place].1 == state).collect();
            let texts: Vec<&str> = places.iter().map(|place| codes[*place].0).collect();
            runs.extend(CodeRun::split(&texts, if state == CodeState::Free { 0 } else { upload }, state));

            if matches!(state, CodeState::Given | CodeState::Redeemed) {
                let ids = (owned.len() as u32..).map(|number| CodeId { upload, number });
                owned.extend(places.into_iter().zip(ids));
            }
        }

        CodeUpload { owned, ..CodeUpload::of_runs(runs, cap, salt, catalog) }
    }

    /// Returns the upload that revokes codes of the pool that `cap` counts. `salt` must be random.
    /// There must be from 1 to [`REVOKED_CODES_PER_CALL`](crate::limits::REVOKED_CODES_PER_CALL) `ids`.
    pub fn of_revocations(ids: Vec<CodeId>, cap: CapKey, salt: [u8; 16], catalog: &TenantCatalog) -> Self {
        CodeUpload::of_runs(vec![CodeRun::Revocations(ids)], cap, salt, catalog)
    }

    fn of_runs(runs: Vec<CodeRun>, cap: CapKey, salt: [u8; 16], catalog: &TenantCatalog) -> Self {
        let hash = runs.iter().fold(sha256(&[&salt]), |hash, run| hash_after(&hash, run));
        let generation = catalog.state.code_generation;
        let piece = |(run, index)| CodePiece { hash: hash.clone(), salt: Salt(salt), cap, index, generation, run };
        let pieces = runs.into_iter().zip(0..).map(piece).collect();
        CodeUpload { hash, pieces, owned: Vec::new() }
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
            PoolKind::Imported => Some(self.code_list(pool.key).map_or(0, |list| list.len_of(0).into())),
        }
    }

    /// Returns the offer of a pool of personal codes, and the cap that counts its codes; `None` for a shared pool.
    pub fn cap_of_pool(&self, pool: PoolKey) -> Option<(OfferKey, CapKey)> {
        let offer = self.offers.key_of(&self.code_pools.get(pool)?.body.offer_id.0)?;
        let cap = self.caps(offer).iter().find(|cap| cap.origin == CapOrigin::Codes)?;
        Some((offer, cap.cap))
    }

    pub(crate) fn code_list(&self, pool: PoolKey) -> Option<&CodeList> {
        self.code_lists.get(&pool).map(Arc::as_ref)
    }

    /// Returns the list of each pool that has imported or revoked codes, by the pool's cap. O(such pools).
    pub(crate) fn code_lists_by_cap(&self) -> BTreeMap<CapKey, Arc<CodeList>> {
        let lists =
            self.code_lists.iter().filter_map(|(pool, list)| Some((self.cap_of_pool(*pool)?.1, Arc::clone(list))));
        lists.collect_by_insert()
    }

    /// Returns the numbers of a pool's imported and revoked codes.
    pub fn code_counts(&self, pool: PoolKey) -> CodeCounts {
        self.code_list(pool).map(CodeList::counts).unwrap_or_default()
    }

    /// Returns the numbers of a pool's revoked codes that were free or generated.
    pub fn revoked_numbers(&self, pool: PoolKey) -> impl Iterator<Item = u64> {
        self.code_list(pool).into_iter().flat_map(CodeList::revoked_numbers)
    }

    /// Returns a pool's imported codes from the id `start` on, in the order of their ids. Show them only to an admin.
    pub fn codes_from(&self, pool: PoolKey, start: CodeId) -> impl Iterator<Item = (CodeId, &str)> {
        self.code_list(pool).into_iter().flat_map(move |list| list.codes_from(start))
    }

    /// Returns the pool and the id of an imported code, in any case. O(imported codes).
    pub fn find_imported(&self, code: &str) -> Option<(PoolKey, CodeId)> {
        self.code_lists.iter().find_map(|(pool, list)| Some((*pool, list.find(code)?)))
    }

    /// Returns true if a pool or a staged list has this code, in any case. O(imported codes).
    pub(crate) fn has_imported(&self, code: &str) -> bool {
        self.find_imported(code).is_some() || self.staged_codes.values().any(|staged| staged.list.find(code).is_some())
    }

    /// Returns every imported code with its pool. Show them only to an admin.
    pub fn imported_codes(&self) -> impl Iterator<Item = (PoolKey, &str)> {
        let pools = self.code_lists.keys().copied();
        pools.flat_map(|pool| self.codes_from(pool, CodeId::default()).map(move |(_, code)| (pool, code)))
    }

    /// Returns every code that an unpublished change set would add, with its pool. Never show them to a caller.
    pub fn drafted_codes(&self) -> impl Iterator<Item = (PoolKey, &str)> {
        let drafted = self.staged_codes.values().filter(|staged| staged.is_drafted);
        drafted.flat_map(|staged| staged.list.codes_from(CodeId::default()).map(move |(_, code)| (staged.pool, code)))
    }

    /// Returns true if an upload that is in no pool can never be added. A newer upload than this catalog is not abandoned.
    pub(crate) fn is_abandoned(&self, upload: u64) -> bool {
        // Pieces are staged only in their own generation, so a later catalog has seen all of them.
        upload >> 32 < self.state.code_generation
            && self.staged_codes.values().all(|staged| staged.list.len_of(upload) == 0)
    }

    /// Returns the bytes of all lists of codes, which count against the quota `catalogBytes`.
    pub(crate) fn code_bytes(&self) -> usize {
        let staged = self.staged_codes.values().map(|staged| staged.list.bytes());
        self.code_lists.values().map(|list| list.bytes()).chain(staged).sum()
    }

    /// Updates an offer's caps after its pool has changed.
    pub(crate) fn follow_pool(&mut self, offer: OfferKey) {
        self.history.replace(Replaced::Caps(offer, self.caps.get(offer).cloned().unwrap_or_default()));
        self.define_caps(offer, false);
    }

    /// Returns the keys of a pool of personal codes, of its offer and of its cap.
    fn personal_pool(&self, id: &str) -> Result<(PoolKey, OfferKey, CapKey), Refusal> {
        let pool = self.code_pools.key_of(id).ok_or_else(|| Refusal::not_found(EntityKind::CodePool, id))?;
        let (offer, cap) =
            self.cap_of_pool(pool).ok_or_else(|| Refusal::conflict("a shared pool has no personal codes"))?;
        Ok((pool, offer, cap))
    }

    /// Stores one piece of a list. New codes replace the pool's other uploads of new codes, and their last piece replaces
    /// those of all pools. Revocations conflict with no other upload, and need no room.
    pub(crate) fn stage_codes(&mut self, id: &str, piece: &CodePiece, at: Timestamp) -> Result<(), Refusal> {
        let (pool, _, cap) = self.personal_pool(id)?;
        if cap != piece.cap {
            return Err(Refusal::conflict("the pool was replaced during the upload; send the codes again"));
        }

        let mut staged = self.staged_codes.get(&piece.hash).cloned().unwrap_or_else(|| StagedCodes {
            pool,
            digest: sha256(&[&piece.salt.0]),
            pieces: 0,
            at,
            is_drafted: false,
            list: Separate::default(),
        });
        if staged.pieces > piece.index || staged.digest == piece.hash {
            return Ok(());
        }
        staged.digest = hash_after(&staged.digest, &piece.run);

        if let CodeRun::Texts(texts) = &piece.run {
            if staged.pieces < piece.index || piece.generation != self.state.code_generation {
                return Err(Refusal::conflict(
                    "another import of codes ran at the same time, so none of these codes were stored; import them again",
                ));
            }
            if texts.codes().any(|code| self.shared_pool(code).is_some()) {
                return Err(Refusal::conflict(
                    "one of the codes became a shared code during the import, so none were stored; import them again",
                ));
            }
            self.check_room()?;

            let is_partial = staged.digest != piece.hash;
            self.staged_codes
                .retain(|_, other| other.is_drafted || !other.list.has_texts() || is_partial && other.pool != pool);
        }

        staged.pieces += 1;
        Arc::make_mut(&mut staged.list.0).push(piece.run.clone());
        self.staged_codes.insert(piece.hash.clone(), staged);
        Ok(())
    }

    /// Moves a complete staged list into its pool. O(runs + revocations).
    pub(crate) fn add_codes(&mut self, id: &str, hash: &str) -> Result<Changed, Refusal> {
        let (pool, offer, _) = self.personal_pool(id)?;
        let Some(staged) = self.staged_codes.get(hash).filter(|staged| staged.pool == pool && staged.digest == hash)
        else {
            return Err(Refusal::conflict(
                "the uploaded codes were already added, discarded or replaced by another import; send them again",
            ));
        };
        if self.code_counts(pool).imported + staged.list.counts().imported > IMPORTED_CODES_MAX {
            return Err(Refusal::conflict(format!(
                "the pool would exceed its limit of {IMPORTED_CODES_MAX} codes; import fewer codes"
            )));
        }

        let is_revocation = !staged.list.has_texts();
        let list = Arc::make_mut(self.code_lists.entry(pool).or_default());
        staged.list.runs().into_iter().for_each(|run| list.push(run));
        self.staged_codes.remove(hash);
        self.state.code_generation += u64::from(!is_revocation);
        self.follow_pool(offer);

        // Like an emergency exclusion, a revocation is in force on every node before it is acknowledged.
        Ok(Changed { excludes: is_revocation, ..Changed::plain(id, vec![Touched::Offer(offer)]) })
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
                self.state.code_generation += u64::from(staged.list.has_texts());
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

    fn cap(fixture: &Fixture, pool: &str) -> CapKey {
        fixture.tenant().personal_pool(pool).unwrap().2
    }

    fn piece(fixture: &Fixture, pool: &str, code: &str, salt: u8) -> CodePiece {
        let upload = CodeUpload::of_codes(&[(code, CodeState::Free)], cap(fixture, pool), [salt; 16], fixture.tenant());
        upload.pieces[0].clone()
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
        let approved = piece(&fixture, "p", "GOOD", 1);
        let forged = CodePiece { hash: approved.hash.clone(), ..piece(&fixture, "p", "EVIL", 1) };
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
        let [first, second, late] =
            [("p", 1), ("q", 2), ("p", 3)].map(|(pool, salt)| piece(&fixture, pool, "SAME", salt));
        fixture.apply(stage("p", &first)).unwrap();
        fixture.apply(stage("q", &second)).unwrap();
        assert!(fixture.apply(add("p", &second)).is_err());
        fixture.apply(add("q", &second)).unwrap();

        for op in [add("p", &first), add("q", &second), stage("p", &late)] {
            assert!(fixture.apply(op).is_err());
        }
        assert_eq!(fixture.tenant().imported_codes().count(), 1);
    }

    #[test]
    fn a_shared_code_and_an_equal_import_exclude_each_other_in_either_order() {
        for is_staged_first in [false, true] {
            let mut fixture = pools();
            fixture.create(EntityKind::Offer, "r", json(r#"{"name":"r"}"#)).unwrap();
            let checked = piece(&fixture, "p", "Spring", 1);
            if is_staged_first {
                fixture.apply(stage("p", &checked)).unwrap();
            }

            let shared = json(r#"{"name":"r","offerId":"r","kind":"shared","code":"SPRING"}"#);
            assert_eq!(fixture.create(EntityKind::CodePool, "r", shared).is_ok(), !is_staged_first);
            assert_eq!(fixture.apply(stage("p", &checked)).is_ok(), is_staged_first);
        }
    }

    #[test]
    fn revocations_and_an_import_that_overlap_are_all_added() {
        let mut fixture = pools();
        let import = piece(&fixture, "p", "NEW", 1);
        let [early, late] = [2, 3].map(|salt| {
            let ids = vec![CodeId::of_unit(salt.into())];
            CodeUpload::of_revocations(ids, cap(&fixture, "p"), [salt; 16], fixture.tenant()).pieces.remove(0)
        });

        for piece in [&early, &import, &late] {
            fixture.apply(stage("p", piece)).unwrap();
        }
        let is_fenced = [&early, &import, &late].map(|piece| fixture.apply(add("p", piece)).unwrap().excludes);
        assert_eq!(is_fenced, [true, false, true]);
    }

    #[test]
    fn an_upload_is_abandoned_only_once_it_can_never_be_added() {
        let mut fixture = pools();
        let upload = CodeUpload::of_codes(&[("ANN", CodeState::Given)], cap(&fixture, "p"), [1; 16], fixture.tenant());
        let id = upload.owned[0].1;
        assert!(!fixture.tenant().is_abandoned(id.upload), "a shard's catalog can be older than the upload");
        fixture.apply(stage("p", &upload.pieces[0])).unwrap();
        assert!(!fixture.tenant().is_abandoned(id.upload));

        let other = piece(&fixture, "q", "OTHER", 2);
        fixture.apply(stage("q", &other)).unwrap();
        fixture.apply(add("q", &other)).unwrap();
        assert!(fixture.tenant().is_abandoned(id.upload));
        assert!(fixture.apply(stage("p", &upload.pieces[0])).is_err());
    }
}
