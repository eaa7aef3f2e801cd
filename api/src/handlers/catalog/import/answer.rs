//! The answers of imports.

use std::collections::BTreeSet;

use proffer_engine::catalog::write::probes::CustomerReads;

use crate::handlers::catalog::change_sets::ChangeSetLink;

/// The result of importing the lines of one kind.
#[derive(Debug, Default, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Imported {
    /// The kind of data that was imported, such as `offers` or `profiles`.
    pub kind: String,
    pub(super) dry_run: bool,
    pub(super) lines: usize,
    /// Number of new entities or reference rows.
    pub created: usize,
    /// Number of lines that did not create a new entity.
    pub updated: usize,
    /// Number of lines in `updated` that equal the stored entity, and so are not written. For history, the lines that
    /// add nothing; a dry run finds only the events that no metric counts. For opt-outs, the lines that
    /// `skipErased` skips; a dry run does not count them.
    pub unchanged: usize,
    /// Number of entities that `prune` deletes.
    #[serde(default)]
    pub deleted: usize,
    /// Number of lines of customer data that are not written, because they depend on a change set that waits for approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_written: Option<usize>,
    /// `POST /import/{kind}` only: the import's change set. Absent in a dry run, and if the import needs none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change_set: Option<ChangeSetLink>,
    /// True if the changes of this kind go into a draft, because the tenant requires approval.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_approval: bool,
    /// Dry runs only: the changes that the import would make. A very long list is truncated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<Change>,
    /// Warnings about lines that are valid, but likely mistakes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// All warnings found while planning. `warnings` is a truncated copy of this set.
    #[serde(skip)]
    pub(super) all_warnings: BTreeSet<String>,
    /// The attributes and segments that the lines read.
    #[serde(skip)]
    pub(super) reads: CustomerReads,
    /// Ids of the entities that the import changes.
    #[serde(skip)]
    pub(super) ids: Vec<String>,
    /// True if a new entity has an id but no numeric id, or an existing entity has another numeric id than its line.
    #[serde(skip)]
    pub(super) has_other_numbers: bool,
}

/// The change that one line of an import would make to an entity.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[schemars(rename = "ImportedChange")]
pub struct Change {
    /// The line number, counted from 1. It is 0 for an entity that `prune` deletes.
    pub(super) line: usize,
    /// Id of the entity.
    pub id: String,
    /// Name of the entity, or key of the row.
    #[serde(default)]
    pub name: String,
    /// The current values of the fields that would change. Null if the entity does not exist yet.
    #[serde(deserialize_with = "crate::wire::value::read_opaque")]
    pub before: serde_json::Value,
    /// The new values of the fields that would change. Null if the entity would be deleted.
    #[serde(deserialize_with = "crate::wire::value::read_opaque")]
    pub after: serde_json::Value,
}

/// The result of importing several kinds.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImportedCatalog {
    pub(super) dry_run: bool,
    /// The import's result for each kind of data.
    pub kinds: Vec<Imported>,
    /// The change set with the import's entities, settings and reference rows. Absent in a dry run, and if the import needs none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change_set: Option<ChangeSetLink>,
}
