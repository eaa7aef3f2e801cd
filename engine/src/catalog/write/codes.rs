//! Looks up code pools, and stores the lists of imported codes (docs/adr/0068).

use std::sync::Arc;

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::kinds::EntityKind;
use crate::catalog::refusal::{Changed, Refusal, Touched};
use crate::catalog::tables::history::Replaced;
use crate::catalog::tables::table::TableKey;
use crate::catalog::tenant::TenantCatalog;
use crate::keys::{OfferKey, PoolKey};
use crate::limits::{CODE_PIECE_BYTES, GENERATED_CODES_MAX, IMPORTED_CODES_MAX};
use crate::model::Entity;
use crate::model::code_pool::{CodePool, PoolKind};

/// Neighboring codes of a list. Spaces pad each code to the same width.
#[derive(Clone, PartialEq, Encode, Decode)]
pub(crate) struct CodeRun {
    width: u8,
    text: Arc<str>,
}

/// One command's part of an import of codes. Storing a piece twice changes nothing.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct CodePiece {
    /// A hash of all codes of the import.
    import: u64,
    /// The piece's place in the import, from 0.
    index: u32,
    /// Set in the last piece: the number of the tenant's codes against which the import was checked for duplicates.
    checked_against: Option<u64>,
    run: CodeRun,
}

/// The imported codes of one pool. A code's number is its place in the list.
#[derive(Clone, Debug, Default)]
pub(crate) struct CodeList {
    /// The runs, each with the number of its first code.
    runs: Vec<(u64, CodeRun)>,
    /// The hash and the runs of an import that lacks its last piece.
    pending: (u64, Vec<CodeRun>),
    bytes: usize,
}

// Commands appear in logs.
impl std::fmt::Debug for CodeRun {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} codes", self.len())
    }
}

impl CodeRun {
    fn len(&self) -> u64 {
        self.text.len().checked_div(self.width.into()).unwrap_or(0) as u64
    }

    fn get(&self, index: u64) -> Option<&str> {
        let start = usize::try_from(index).ok()?.checked_mul(self.width.into())?;
        Some(self.text.get(start..)?.get(..self.width.into())?.trim_end())
    }

    /// Returns the size that counts against the quota. The overhead is a fixed number, so that all releases agree.
    fn bytes(&self) -> usize {
        self.text.len() + 64
    }
}

impl CodePiece {
    /// Splits valid and distinct `codes` into pieces. They were checked against [`TenantCatalog::imported_codes`] of `catalog`.
    pub fn all_of(codes: &[&str], catalog: &TenantCatalog) -> Vec<CodePiece> {
        let width = codes.iter().map(|code| code.len()).max().unwrap_or(1);
        let import = xxh3_64(codes.join("\n").as_bytes());
        let pieces = codes.chunks(CODE_PIECE_BYTES / width).zip(0..).map(|(codes, index)| {
            let text: String = codes.iter().map(|code| format!("{code:width$}")).collect();
            CodePiece { import, index, checked_against: None, run: CodeRun { width: width as u8, text: text.into() } }
        });
        let mut pieces: Vec<_> = pieces.collect();
        if let Some(last) = pieces.last_mut() {
            last.checked_against = Some(catalog.imported_total());
        }
        pieces
    }
}

impl CodeList {
    fn len(&self) -> u64 {
        self.runs.last().map_or(0, |(first, run)| first + run.len())
    }

    /// Returns the runs to store. Those of an unfinished import come with its hash.
    pub(crate) fn stored(&self) -> impl Iterator<Item = (Option<u64>, CodeRun)> {
        let (import, pending) = &self.pending;
        let runs = self.runs.iter().map(|(_, run)| (None, run.clone()));
        runs.chain(pending.iter().map(|run| (Some(*import), run.clone())))
    }

    /// Adds a run to the list, or to the unfinished `import`.
    pub(crate) fn push(&mut self, import: Option<u64>, run: CodeRun) {
        self.bytes += run.bytes();
        match import {
            None => self.runs.push((self.len(), run)),
            Some(import) => {
                self.pending.0 = import;
                self.pending.1.push(run);
            }
        }
    }

    fn take_pending(&mut self) -> Vec<CodeRun> {
        let (_, runs) = std::mem::take(&mut self.pending);
        self.bytes -= runs.iter().map(CodeRun::bytes).sum::<usize>();
        runs
    }
}

impl TenantCatalog {
    /// Returns the offer's code pool, whatever its status.
    pub fn pool_of(&self, offer: OfferKey) -> Option<&Arc<Entity<PoolKey, CodePool>>> {
        self.code_pools.get(*self.index.pools.get(&offer)?)
    }

    /// Returns the pool whose shared code is `code`, in any case.
    pub fn shared_pool(&self, code: &str) -> Option<&Arc<Entity<PoolKey, CodePool>>> {
        let number = self.index.shared_codes.get(&code.to_ascii_uppercase())?;
        self.code_pools.get(PoolKey::from_index(*number)?)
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

    fn imported_total(&self) -> u64 {
        self.code_lists.values().map(|list| list.len()).sum()
    }

    /// Returns the imported code with this number. O(log codes).
    pub(crate) fn imported_code(&self, pool: PoolKey, number: u64) -> Option<&str> {
        let runs = &self.code_lists.get(&pool)?.runs;
        let (first, run) = runs[..runs.partition_point(|(first, _)| *first <= number)].last()?;
        run.get(number - first)
    }

    /// Returns every imported code with its pool. Never show them to a caller.
    pub fn imported_codes(&self) -> impl Iterator<Item = (PoolKey, &str)> {
        let runs = self.code_lists.iter().flat_map(|(pool, list)| list.runs.iter().map(move |(_, run)| (*pool, run)));
        runs.flat_map(|(pool, run)| (0..run.len()).filter_map(move |index| Some((pool, run.get(index)?))))
    }

    /// Returns the bytes of all lists of codes, which count against the quota `catalogBytes`.
    pub(crate) fn code_bytes(&self) -> usize {
        self.code_lists.values().map(|list| list.bytes).sum()
    }

    /// Updates an offer's caps after its pool has changed.
    pub(crate) fn follow_pool(&mut self, offer: OfferKey) {
        self.history.replace(Replaced::Caps(offer, self.caps.get(offer).cloned().unwrap_or_default()));
        self.define_caps(offer, false);
    }

    /// Stores one piece of an import. Returns `None` until the last piece, which adds all of the codes to the pool.
    pub(crate) fn put_codes(&mut self, id: &str, piece: &CodePiece) -> Result<Option<Changed>, Refusal> {
        let pool = self.code_pools.by_id(id).ok_or_else(|| Refusal::not_found(EntityKind::CodePool, id))?;
        let key = pool.key;
        let offer = self.offers.key_of(&pool.body.offer_id.0);
        let Some(offer) = offer.filter(|_| pool.body.kind == PoolKind::Imported) else {
            return Err(Refusal::conflict("codes can be imported only into a pool of kind imported"));
        };

        let mut list = self.code_lists.get(&key).map_or_else(CodeList::default, |list| CodeList::clone(list));
        if list.pending.0 != piece.import && piece.index == 0 {
            list.take_pending();
        }
        let stored = if list.pending.0 == piece.import { list.pending.1.len() } else { 0 };
        if piece.index as usize > stored || piece.checked_against.is_some_and(|count| count != self.imported_total()) {
            return Err(Refusal::conflict(
                "another import of codes ran at the same time, so none of these codes were stored; import them again",
            ));
        }

        if piece.index as usize == stored {
            self.check_room()?;
            list.push(Some(piece.import), piece.run.clone());
        }
        if list.len() + list.pending.1.iter().map(CodeRun::len).sum::<u64>() > IMPORTED_CODES_MAX {
            return Err(Refusal::conflict(format!(
                "the pool would exceed its limit of {IMPORTED_CODES_MAX} codes; import fewer codes"
            )));
        }

        if piece.checked_against.is_some() {
            list.take_pending().into_iter().for_each(|run| list.push(None, run));
        }
        self.code_lists.insert(key, Arc::new(list));
        Ok(piece.checked_against.map(|_| {
            self.follow_pool(offer);
            Changed::plain(id, vec![Touched::Offer(offer)])
        }))
    }
}
