//! The files of tree models: their upload in pieces, and their removal once nothing needs them (docs/adr/0067).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bincode::{Decode, Encode};
use sha2::{Digest, Sha256};

use crate::catalog::change_sets::Version;
use crate::catalog::kinds::{AnyEntity, EntityKind};
use crate::catalog::refusal::Refusal;
use crate::catalog::tables::history::Replaced;
use crate::catalog::tenant::TenantCatalog;
use crate::codec::{decoded_size, encode};
use crate::forest::{Forest, Head, Tree};
use crate::limits::{MODEL_FILE_GRACE_MS, MODEL_FILE_TRACED_MS, MODEL_FILES_MAX, MODEL_PIECE_BYTES};
use crate::model::algorithm::file_named_by;
use crate::time::Timestamp;

/// One command's part of a model file. Storing a piece twice changes nothing.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum FilePiece {
    /// The first piece: the model's head, and the bytes that the whole file counts against the quota `modelBytes`.
    Head(Arc<Head>, u64),
    /// A run of trees, after the index of the first one.
    Trees(u32, Vec<Arc<Tree>>),
}

/// A model file in a tenant's catalog. It is complete once its forest has all trees.
#[derive(Clone, Debug)]
pub(crate) struct ModelFile {
    pub(crate) forest: Arc<Forest>,
    pub(crate) bytes: u64,
    /// The last time at which the file was uploaded, or at which a model that named it was changed or deleted.
    pub(crate) used_at: Timestamp,
}

/// A tenant's model files, by hash.
pub(crate) type ModelFiles = BTreeMap<String, ModelFile>;

impl FilePiece {
    /// Splits a forest into pieces, and returns them after the hash that identifies it: the SHA-256 of the pieces, in
    /// hexadecimal. O(forest).
    pub fn with_hash(forest: &Forest) -> (String, Vec<FilePiece>) {
        let pieces = FilePiece::all_of(forest);
        let hash = pieces.iter().fold(Sha256::new(), |hash, piece| hash.chain_update(encode(piece))).finalize();
        (hash.iter().map(|byte| format!("{byte:02x}")).collect(), pieces)
    }

    /// Splits a forest into pieces of about [`MODEL_PIECE_BYTES`].
    fn all_of(forest: &Forest) -> Vec<FilePiece> {
        let mut runs = Vec::<(u32, Vec<Arc<Tree>>)>::new();
        let mut bytes = decoded_size(&forest.head);
        let mut room = 0;
        for (tree, index) in forest.trees.iter().zip(0..) {
            let size = decoded_size(tree);
            match runs.last_mut().filter(|_| size <= room) {
                Some((_, trees)) => trees.push(Arc::clone(tree)),
                None => {
                    runs.push((index, vec![Arc::clone(tree)]));
                    room = MODEL_PIECE_BYTES;
                }
            }
            (bytes, room) = (bytes + size, room.saturating_sub(size));
        }
        let head = FilePiece::Head(Arc::clone(&forest.head), bytes as u64);
        [head].into_iter().chain(runs.into_iter().map(|(first, trees)| FilePiece::Trees(first, trees))).collect()
    }
}

impl ModelFile {
    /// Returns the pieces from which [`restore`] rebuilds the file.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = FilePiece> + use<> {
        let trees = FilePiece::all_of(&self.forest).into_iter().skip(1);
        [FilePiece::Head(Arc::clone(&self.forest.head), self.bytes)].into_iter().chain(trees)
    }
}

/// Adds a piece to its file, without regard to the quota.
///
/// # Errors
/// Fails if the piece is malformed, or if an earlier piece is missing.
pub(crate) fn restore(
    files: &mut ModelFiles,
    hash: &str,
    piece: &FilePiece,
    at: Timestamp,
) -> Result<(), &'static str> {
    const MALFORMED: &str = "a part of the model file is malformed; upload the file again";
    const INTERRUPTED: &str = "the upload of the model file was interrupted; upload the file again";
    match piece {
        FilePiece::Head(head, _) if !head.is_valid() => return Err(MALFORMED),
        FilePiece::Head(head, bytes) => {
            let forest = Arc::new(Forest { head: Arc::clone(head), trees: Vec::new() });
            let file = files.entry(hash.to_owned()).or_insert(ModelFile { forest, bytes: *bytes, used_at: at });
            file.used_at = file.used_at.max(at);
        }
        FilePiece::Trees(first, trees) => {
            let forest = &mut files.get_mut(hash).ok_or(INTERRUPTED)?.forest;
            let known = forest.trees.len().checked_sub(*first as usize).ok_or(INTERRUPTED)?;
            let new = trees.get(known..).unwrap_or_default();
            if forest.trees.len() + new.len() > forest.head.trees as usize
                || !new.iter().all(|tree| tree.is_valid(forest.head.features.len()))
            {
                return Err(MALFORMED);
            }
            if !new.is_empty() {
                Arc::make_mut(forest).trees.extend_from_slice(new);
            }
        }
    }
    Ok(())
}

impl TenantCatalog {
    /// Returns the model in the file with this hash; `None` if the file is unknown or incomplete.
    pub fn forest(&self, hash: &str) -> Option<&Arc<Forest>> {
        let forest = &self.model_files.get(hash)?.forest;
        (forest.trees.len() == forest.head.trees as usize).then_some(forest)
    }

    /// Returns the tenant's usage of the quota `modelBytes`.
    pub(crate) fn model_bytes(&self) -> u64 {
        self.model_files.values().map(|file| file.bytes).sum()
    }

    /// Stores one piece of a file. The first piece of a new file also removes the files that nothing needs.
    pub(crate) fn put_file_piece(&mut self, hash: &str, piece: &FilePiece, at: Timestamp) -> Result<(), Refusal> {
        let mut unneeded = Vec::new();
        if let FilePiece::Head(_, bytes) = piece
            && !self.model_files.contains_key(hash)
        {
            unneeded = self.unneeded_files(at);
            let freed: u64 = unneeded.iter().map(|(hash, _)| self.model_files[hash].bytes).sum();
            let used = self.model_bytes() - freed;
            let quota = self.quotas().model_bytes;

            let advice = "a file that no model uses is removed an hour after its upload, or 28 days after its last use";
            if used.saturating_add(*bytes) > quota {
                return Err(Refusal::conflict(format!(
                    "the model needs {bytes} bytes, and {used} of the quota modelBytes ({quota}) are used; \
                     ask an operator to raise the quota, or delete unused models and wait: {advice}"
                )));
            }
            if self.model_files.len() - unneeded.len() >= MODEL_FILES_MAX {
                return Err(Refusal::conflict(format!(
                    "the tenant has reached its limit of {MODEL_FILES_MAX} model files; \
                     delete unused models and wait: {advice}"
                )));
            }
        }

        restore(&mut self.model_files, hash, piece, at).map_err(Refusal::conflict)?;
        self.history.forget_first(unneeded.iter().map(|(_, steps)| *steps).max().unwrap_or(0));
        unneeded.iter().for_each(|(hash, _)| drop(self.model_files.remove(hash)));
        Ok(())
    }

    /// Returns the files that may be removed, each with the number of the history's oldest steps that need it.
    fn unneeded_files(&self, now: Timestamp) -> Vec<(String, usize)> {
        let writes = self.change_sets().flat_map(|set| set.content.writes_of(EntityKind::Model));
        let drafted = writes.flat_map(|write| [&write.old, &write.new]).filter_map(|version| {
            let Version::Entity(AnyEntity::Model(row), _) = version else { return None };
            Some(&row.body.config)
        });
        let configs = self.models.iter().map(|row| &row.body.config).chain(drafted);
        let named: BTreeSet<&str> = configs.filter_map(file_named_by).collect();

        let mut in_history = BTreeMap::new();
        for (step, count) in self.history.steps().zip(1..) {
            let files = step.replaced.iter().filter_map(|replaced| {
                let Replaced::Entity(AnyEntity::Model(row)) = replaced else { return None };
                file_named_by(&row.body.config)
            });
            in_history.extend(files.map(|hash| (hash, count)));
        }

        let others = self.model_files.iter().filter(|(hash, _)| !named.contains(hash.as_str()));
        let unneeded = others.filter_map(|(hash, file)| {
            let steps = in_history.get(hash.as_str()).copied();
            let kept_ms = if steps.is_some() { MODEL_FILE_TRACED_MS } else { MODEL_FILE_GRACE_MS };
            (file.used_at.plus_ms(kept_ms) < now).then(|| (hash.clone(), steps.unwrap_or(0)))
        });
        unneeded.collect()
    }

    /// Notes that the files of the models that the current command has replaced or deleted were in use until `at`.
    pub(crate) fn note_replaced_files(&mut self, at: Timestamp) {
        for replaced in self.history.open() {
            if let Replaced::Entity(AnyEntity::Model(row)) = replaced
                && let Some(file) = file_named_by(&row.body.config).and_then(|hash| self.model_files.get_mut(hash))
            {
                file.used_at = file.used_at.max(at);
            }
        }
    }
}
