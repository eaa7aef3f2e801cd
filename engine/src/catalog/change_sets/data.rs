//! Changes of the data that customers see besides entities: reference rows, and imported codes.

use std::sync::Arc;

use super::claims::{field, field_names};
use super::{Change, Content, EncodedChange, Piece, Run, Subject, Version, Write};
use crate::catalog::command::Op;
use crate::catalog::kinds::EntityKind;
use crate::catalog::refusal::Refusal;
use crate::catalog::tables::code_list::CodeCounts;
use crate::catalog::tenant::TenantCatalog;
use crate::fields::fault::Faults;
use crate::limits::WRITE_WORK_BYTES;
use crate::value::Value;

impl Subject {
    /// Returns the key of a row; `None` for other subjects.
    pub fn row(&self) -> Option<&str> {
        if let Subject::Row(_, key) = self { Some(key) } else { None }
    }

    /// Returns the work of writing the subject, apart from its size.
    pub(super) fn work(&self) -> usize {
        if self.row().is_some() { WRITE_WORK_BYTES / 8 } else { WRITE_WORK_BYTES }
    }

    /// Returns the numbers of a pool's imported and revoked codes; zeros for other subjects.
    pub(super) fn codes_in(&self, tenant: &TenantCatalog) -> CodeCounts {
        let Subject::Entity(EntityKind::CodePool, id) = self else { return CodeCounts::default() };
        tenant.code_pools.key_of(id).map(|pool| tenant.code_counts(pool)).unwrap_or_default()
    }
}

impl Change {
    /// Returns the change that writes a whole reference `row`, or deletes it if `row` is null.
    pub fn of_row(schema: &str, key: &str, row: Value) -> Self {
        Change { delete: row.is_null(), set: row, ..Change::of(&Subject::Row(schema.to_owned(), key.to_owned())) }
    }

    /// Like [`Change::subject`], for a change of the kind `rows`.
    pub(super) fn row_subject(&self, tenant: &TenantCatalog, faults: &mut Faults) -> Option<Subject> {
        let id = faults.within("id", |faults| faults.require(self.id.as_ref(), "is required, and names the schema"));
        let key = faults.within("row", |faults| faults.require(self.row.as_ref(), "is required, and names the row"));
        let (id, key) = id.zip(key)?;

        if *self != (Change { force: self.force && self.delete, ..Change::of_row(id, key, self.set.clone()) }) {
            faults.add("must have either set or delete, and no other fields than kind, id and row");
            return None;
        }
        Some(Subject::Row(tenant.find(EntityKind::Schema, id).unwrap_or_else(|| id.clone()), key.clone()))
    }

    /// Like [`Change::subject`], for a change that has `codes`.
    pub(super) fn codes_subject(&self, tenant: &TenantCatalog, faults: &mut Faults) -> Option<Subject> {
        let id = self.id.clone().unwrap_or_default();
        let plain = Change::of(&Subject::Entity(EntityKind::CodePool, id.clone()));
        if *self != (Change { codes: self.codes.clone(), revision: self.revision, ..plain }) {
            faults.add_at("codes", "is allowed only with the id of a code pool, in a change that does nothing else");
            return None;
        }
        Some(Subject::Entity(EntityKind::CodePool, tenant.find(EntityKind::CodePool, &id).unwrap_or(id)))
    }

    /// Returns the operation of a change of a row or of codes; `None` for other changes.
    pub(super) fn data_op(&self, subject: &Subject) -> Option<Op> {
        match subject {
            Subject::Row(schema, key) if self.delete => {
                Some(Op::DeleteRows { schema: schema.clone(), name: Some(key.clone()) })
            }
            Subject::Row(schema, key) => {
                Some(Op::PutRow { schema: schema.clone(), name: key.clone(), row: self.set.clone() })
            }
            Subject::Entity(_, pool) => self.codes.clone().map(|hash| Op::AddCodes { pool: pool.clone(), hash }),
            Subject::Settings => None,
        }
    }
}

impl Content {
    /// Returns the hashes of the staged codes that the changes add or revoke.
    pub(crate) fn code_hashes(&self) -> Vec<String> {
        let writes = self.writes_of(EntityKind::CodePool).filter(|write| write.changes_codes());
        writes.flat_map(|write| &write.changes).filter_map(|place| self.change(*place)?.codes).collect()
    }
}

impl Write {
    /// Returns true if the write adds or revokes codes.
    pub(super) fn changes_codes(&self) -> bool {
        let [old, new] = self.codes;
        old.imported < new.imported || old.revoked < new.revoked
    }

    /// Adds the `counts` to the `fields` of a pool whose codes change. No set claims them, so several drafts can change codes.
    pub(super) fn with_code_counts(&self, mut fields: Value, counts: CodeCounts) -> Value {
        if let Value::Map(members) = &mut fields
            && self.changes_codes()
        {
            let members = Arc::make_mut(members);
            members.insert("importedCodes".into(), Value::Number(counts.imported as f64));
            members.insert("revokedCodes".into(), Value::Number(counts.revoked as f64));
        }
        fields
    }

    /// Returns the refusal of the write's revert, if it adds or revokes codes.
    pub(super) fn codes_obstacle(&self) -> Option<Refusal> {
        let [old, new] = self.codes;
        let reason = if old.imported < new.imported {
            "added codes cannot be taken back, because customers may have them; revoke them, or pause the pool"
        } else {
            "a revoked code stays revoked; import new codes instead"
        };
        self.changes_codes().then(|| Refusal::conflict(format!("{}: {reason}", self.describe())))
    }

    /// Returns the changes that revert a write of rows or codes, or their refusal; `None` for other writes.
    pub(super) fn data_inverse(&self, current: &Version) -> Option<Result<Vec<Change>, Refusal>> {
        let Subject::Row(schema, key) = &self.subject else { return self.codes_obstacle().map(Err) };
        if self.old == self.new || self.old == *current {
            return Some(Ok(Vec::new()));
        }

        let [now, published] = [current, &self.new].map(Version::fields);
        if field_names(&now, &published).into_iter().any(|name| field(&now, name) != field(&published, name)) {
            return Some(Err(Refusal::conflict(format!(
                "{}: was changed or deleted after the change set was published; \
                 revert that change first, or write the row again",
                self.describe()
            ))));
        }
        Some(Ok(vec![Change::of_row(schema, key, self.old.fields())]))
    }
}

impl TenantCatalog {
    /// Returns true if a complete `run` writes only reference rows that need no approval.
    /// Until the run is complete, the first of the `changes` stands in for it.
    pub(super) fn is_feed(&self, changes: &Piece, run: Option<&Run>) -> bool {
        let is_free =
            |subject: &Subject| matches!(subject, Subject::Row(schema, _) if !self.rows_need_approval(schema));
        if let Some(run) = run {
            return run.content.writes().all(|write| is_free(&write.subject));
        }

        let first = changes.changes.first().and_then(EncodedChange::decoded);
        first.and_then(|change| change.subject(self, &mut Faults::new())).as_ref().is_none_or(is_free)
    }
}
