//! The imported codes of one pool, and the pool's revocations (docs/adr/0079). The owners of codes are in the profiles.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::catalog::tables::table::SharedSet;
use crate::limits::{CODE_PIECE_BYTES, REVOKED_CODES_PER_CALL};
use crate::model::code_pool::CodeState;

/// The size that a run counts against the quota besides its text. It is a fixed number, so that all releases agree.
const RUN_BYTES: usize = 64;
/// The size that a revocation counts against the quota.
const REVOCATION_BYTES: usize = 16;

/// Identifies a personal code within its pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct CodeId {
    /// The upload of a code that was imported as given, redeemed or revoked. It is 0 for the codes that decisions give out.
    pub upload: u64,
    /// The code's place among the codes with the same `upload`, from 0.
    pub number: u32,
}

impl CodeId {
    /// Returns the id of the code that a decision gives out for the escrow unit with this number.
    pub const fn of_unit(number: u32) -> Self {
        CodeId { upload: 0, number }
    }

    /// Returns true for a code that decisions give out: a generated code, or one that was imported as free.
    pub fn is_unit(self) -> bool {
        self.upload == 0
    }
}

/// The numbers of a pool's imported and revoked codes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct CodeCounts {
    /// The number of imported codes, in any state.
    pub imported: u64,
    /// The number of codes that were revoked, or imported as revoked.
    pub revoked: u64,
}

/// A part of a list that fits into one command or stored record.
#[derive(Clone, PartialEq, Encode, Decode)]
pub(crate) enum CodeRun {
    Texts(Texts),
    Revocations(Vec<CodeId>),
}

/// Neighboring codes that were imported in the same state. Spaces pad each code to the same width.
#[derive(Clone, PartialEq, Encode, Decode)]
pub(crate) struct Texts {
    upload: u64,
    state: CodeState,
    width: u8,
    text: Arc<str>,
}

/// The texts and revocations of a pool, or of one upload.
#[derive(Clone, Default)]
pub(crate) struct CodeList {
    /// The texts, by the id of their first code.
    texts: BTreeMap<CodeId, Texts>,
    revoked: SharedSet<CodeId>,
    counts: CodeCounts,
    bytes: usize,
}

// Commands appear in logs.
impl std::fmt::Debug for CodeRun {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            CodeRun::Texts(texts) => write!(f, "{} codes", texts.len()),
            CodeRun::Revocations(ids) => write!(f, "{} revocations", ids.len()),
        }
    }
}

impl std::fmt::Debug for CodeList {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?}", self.counts)
    }
}

impl CodeRun {
    /// Splits valid `codes` that are all in `state` into runs.
    pub(crate) fn split(codes: &[&str], upload: u64, state: CodeState) -> Vec<CodeRun> {
        let width = codes.iter().map(|code| code.len()).max().unwrap_or(1);
        let runs = codes.chunks(CODE_PIECE_BYTES / width).map(|codes| {
            let text: String = codes.iter().map(|code| format!("{code:width$}")).collect();
            CodeRun::Texts(Texts { upload, state, width: width as u8, text: text.into() })
        });
        runs.collect()
    }
}

impl Texts {
    fn len(&self) -> u32 {
        self.text.len().checked_div(self.width.into()).unwrap_or(0) as u32
    }

    fn get(&self, index: u32) -> Option<&str> {
        let start = (index as usize).checked_mul(self.width.into())?;
        Some(self.text.get(start..)?.get(..self.width.into())?.trim_end())
    }

    pub(crate) fn codes(&self) -> impl Iterator<Item = &str> {
        (0..self.len()).filter_map(|index| self.get(index))
    }

    /// Returns the place of `code`, in any case.
    fn position(&self, code: &str) -> Option<u32> {
        let width = usize::from(self.width).max(1);
        let padded = format!("{code:width$}");
        let mut cells = self.text.as_bytes().chunks_exact(width);
        cells.position(|cell| cell.eq_ignore_ascii_case(padded.as_bytes())).map(|index| index as u32)
    }
}

impl CodeList {
    pub(crate) fn counts(&self) -> CodeCounts {
        self.counts
    }

    /// Returns the size that counts against the quota `catalogBytes`.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns true if the list has codes, and not only revocations.
    pub(crate) fn has_texts(&self) -> bool {
        !self.texts.is_empty()
    }

    /// Returns the number of codes with this `upload` in their id. O(log runs).
    pub(crate) fn len_of(&self, upload: u64) -> u32 {
        let last = self.last_run_up_to(CodeId { upload, number: u32::MAX });
        last.map_or(0, |(first, texts)| first.number + texts.len())
    }

    /// Returns the last run of the same upload that begins at or before `id`.
    fn last_run_up_to(&self, id: CodeId) -> Option<(&CodeId, &Texts)> {
        self.texts.range(CodeId { number: 0, ..id }..=id).next_back()
    }

    /// Returns the text of an imported code, and the state in which it was imported. O(log runs).
    pub(crate) fn get(&self, id: CodeId) -> Option<(&str, CodeState)> {
        let (first, texts) = self.last_run_up_to(id)?;
        Some((texts.get(id.number - first.number)?, texts.state))
    }

    /// Returns the state of a code that a profile has. Returns `None` if the code's upload is not in the list.
    pub(crate) fn state_of_owned(list: Option<&CodeList>, id: CodeId) -> Option<CodeState> {
        if list.is_some_and(|list| list.is_revoked(id)) {
            Some(CodeState::Revoked)
        } else if id.is_unit() {
            Some(CodeState::Given)
        } else {
            list?.get(id).map(|(_, state)| state)
        }
    }

    /// Returns the numbers of the revoked codes that were free or generated.
    pub(crate) fn revoked_numbers(&self) -> impl Iterator<Item = u64> {
        self.revoked.into_iter().filter(|id| id.is_unit()).map(|id| u64::from(id.number))
    }

    fn is_revoked(&self, id: CodeId) -> bool {
        self.revoked.contains(&id)
            || !id.is_unit() && self.get(id).is_some_and(|(_, state)| state == CodeState::Revoked)
    }

    /// Returns the id of `code`, in any case. O(codes).
    pub(crate) fn find(&self, code: &str) -> Option<CodeId> {
        self.texts
            .iter()
            .find_map(|(first, texts)| Some(CodeId { number: first.number + texts.position(code)?, ..*first }))
    }

    /// Returns the imported codes from the id `start` on, in the order of their ids.
    pub(crate) fn codes_from(&self, start: CodeId) -> impl Iterator<Item = (CodeId, &str)> {
        let first = self.last_run_up_to(start).map_or(start, |(first, _)| *first);
        let codes = self
            .texts
            .range(first..)
            .flat_map(|(first, texts)| (first.number..).map(|number| CodeId { number, ..*first }).zip(texts.codes()));
        codes.skip_while(move |(id, _)| *id < start)
    }

    /// Returns runs that rebuild the list when they are pushed in this order.
    pub(crate) fn runs(&self) -> Vec<CodeRun> {
        let revoked: Vec<CodeId> = self.revoked.into_iter().copied().collect();
        let revocations = revoked.chunks(REVOKED_CODES_PER_CALL).map(|ids| CodeRun::Revocations(ids.to_vec()));
        self.texts.values().cloned().map(CodeRun::Texts).chain(revocations).collect()
    }

    pub(crate) fn push(&mut self, run: CodeRun) {
        match run {
            CodeRun::Texts(texts) => {
                self.bytes += texts.text.len() + RUN_BYTES;
                self.counts.imported += u64::from(texts.len());
                if texts.state == CodeState::Revoked {
                    self.counts.revoked += u64::from(texts.len());
                }

                let first = CodeId { upload: texts.upload, number: self.len_of(texts.upload) };
                self.texts.insert(first, texts);
            }
            CodeRun::Revocations(ids) => {
                for id in ids {
                    if !self.is_revoked(id) {
                        self.revoked.insert_cow(id);
                        self.bytes += REVOCATION_BYTES;
                        self.counts.revoked += 1;
                    }
                }
            }
        }
    }
}
