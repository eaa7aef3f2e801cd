//! A tenant's quotas, and its use of the catalog's tables (docs/reference/limits.md).

use crate::catalog::entity::Authored;
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::refusal::{Changed, Refusal, Touched};
use crate::catalog::tables::reference::ReferenceTable;
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::catalog::validate::common::text;
use crate::fields::fault::Faults;
use crate::fields::record::Field;
use crate::limits::{API_KEYS_MAX, ID_BYTES_MAX, REFERENCE_BYTES_MAX};
use crate::model::settings::quotas::{Quotas, TableUse};
use crate::time::{DAY_MS, Timestamp};
use crate::value::Value;

const FEWER_CELLS: &str =
    "delete offers, or rules and filters that read offer fields, or ask an operator to raise the quota";

impl TenantCatalog {
    /// Returns the tenant's quotas.
    pub fn quotas(&self) -> &Quotas {
        &self.state.quotas
    }

    /// Returns how far back every profile has its history at `now`, in milliseconds.
    pub(crate) fn known_history_ms(&self, now: Timestamp) -> i64 {
        match self.state.history_from {
            Timestamp(0) => self.quotas().history_ms(),
            from => self.quotas().history_ms().min(now.since_ms(from)),
        }
    }

    /// Returns how long after a decision its outcomes are accepted, in milliseconds.
    pub fn outcome_window_ms(&self) -> i64 {
        (i64::from(self.settings().outcome_window_days) * DAY_MS).min(self.quotas().history_ms())
    }

    /// Returns the tenant's usage and limit for each table of the catalog.
    pub fn usage(&self) -> Vec<TableUse> {
        let fixed = |table, used: usize, limit: usize| TableUse { table, used: used as u64, limit: limit as u64 };
        let mut all = vec![
            TableUse { table: "catalogBytes", used: self.bytes(), limit: self.quotas().catalog_bytes },
            TableUse {
                table: "changeSetBytes",
                used: self.change_set_bytes(|set| !set.is_large()),
                limit: self.quotas().change_set_bytes,
            },
            TableUse { table: "modelBytes", used: self.model_bytes(), limit: self.quotas().model_bytes },
            TableUse { table: "flowBytes", used: self.index.flows.bytes, limit: self.quotas().flow_bytes },
            TableUse { table: "compiledCells", used: self.compiled_cells(), limit: self.quotas().compiled_cells },
            TableUse { table: "tags", used: self.index.tags.len() as u64, limit: self.quotas().tags },
            fixed("referenceBytes", self.reference.values().map(ReferenceTable::bytes).sum(), REFERENCE_BYTES_MAX),
            fixed("api-keys", self.api_keys().count(), API_KEYS_MAX),
        ];
        all.extend(
            EntityKind::ALL
                .iter()
                .map(|kind| for_kind!(*kind, Body => fixed(kind.as_str(), Body::table(self).len(), Body::ROWS_MAX))),
        );
        all
    }

    /// Returns the bytes that count toward `catalogBytes`, including the ids of deleted entities.
    fn bytes(&self) -> u64 {
        let ids = EntityKind::ALL.iter().map(|kind| for_kind!(*kind, Body => Body::table(self).ids_used()));
        let ids = ids.sum::<usize>() + self.dropped_counts.len();
        (self.index.bytes + self.code_bytes() + ids * ID_BYTES_MAX) as u64
    }

    /// Refuses a write that adds bytes to a full catalog.
    pub(crate) fn check_room(&self) -> Result<(), Refusal> {
        if self.bytes() < self.quotas().catalog_bytes {
            return Ok(());
        }
        Err(Refusal::conflict(
            "the quota catalogBytes is used up; delete entities, or ask an operator to raise the quota",
        ))
    }

    /// Refuses a new or growing entity of a kind that adds cells, if `compiledCells` is used up.
    pub(crate) fn check_cells(&self, kind: EntityKind) -> Result<(), Refusal> {
        use EntityKind::{Collection, Creative, Guardrail, Offer, Rule};
        let adds_cells = matches!(kind, Offer | Creative | Rule | Guardrail | Collection);
        if adds_cells && self.compiled_cells() >= self.quotas().compiled_cells {
            return Err(Refusal::conflict(format!("the quota compiledCells is used up; {FEWER_CELLS}")));
        }
        Ok(())
    }

    /// Adds a fault if `more` additional columns would exceed `compiledCells`.
    pub(crate) fn check_columns(&self, more: usize, faults: &mut Faults) {
        self.check_growth(self.cells_with(&self.index.flows, more), faults);
    }

    /// Adds a fault if `cells` exceeds both the current usage and the quota `compiledCells`.
    pub(crate) fn check_growth(&self, cells: u64, faults: &mut Faults) {
        let quota = self.quotas().compiled_cells;
        if cells > quota.max(self.compiled_cells()) {
            faults.add(format!(
                "the catalog would need {cells} compiled cells, but the quota compiledCells is {quota}; {FEWER_CELLS}"
            ));
        }
    }

    /// Applies a merge patch to the quotas. Null restores a default.
    pub(crate) fn update_quotas(&mut self, patch: &Value, now: Timestamp) -> Result<Changed, Refusal> {
        text::check_body(patch)?;
        let old_ms = self.quotas().history_ms();
        let mut faults = Faults::new();
        let read = Quotas::read(&self.quotas().write().merge_patch(patch), &mut faults);
        match read.inspect(|quotas| quotas.check(&mut faults)) {
            Some(quotas) if faults.is_empty() => self.state.quotas = quotas,
            Some(_) | None => return Err(Refusal::Invalid(faults.into_vec())),
        }

        if old_ms < self.quotas().history_ms() {
            self.state.history_from = self.state.history_from.max(now.plus_ms(-old_ms));
        }
        Ok(Changed::plain("quotas", vec![Touched::Shared]))
    }
}
