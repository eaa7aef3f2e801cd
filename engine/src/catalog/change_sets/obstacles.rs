//! Finds the writes that discard counts, consent or data, which a revert cannot bring back.

use super::claims::field;
use super::content::Version;
use super::{Content, Subject, Write};
use crate::catalog::kinds::{AnyEntity, EntityKind, for_kind};
use crate::catalog::refusal::Refusal;
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::model::algorithm::{AlgorithmModel, ModelType};
use crate::model::code_pool::PoolKind;
use crate::model::schema::SchemaEntity;

impl Content {
    /// Returns the write of the channel, category or offer that replaces `original` under its name in `after`.
    pub(super) fn replacement_of(&self, original: &Write, after: &TenantCatalog) -> Option<&Write> {
        let name = original.old.name();
        let kind = original.subject.kind().filter(|_| original.old.exists() && name != original.new.name())?;
        if !EntityKind::WITH_OPT_OUTS.contains(&kind) {
            return None;
        }

        let id = for_kind!(kind, Body => Body::table(after).by_name(name).map(|row| row.id.clone()))?;
        let holder = self.write(&Subject::Entity(kind, id)).filter(|holder| holder.subject != original.subject)?;

        // Existing entities that only trade names do not replace each other.
        let status = |version: &Version| field(&version.fields(), "status");
        let is_replaced =
            holder.is_creation() || original.is_deletion() || status(&original.old) != status(&original.new);
        is_replaced.then_some(holder)
    }

    /// Returns true if a change of `write` has `restart`.
    pub(super) fn allows_restart(&self, write: &Write) -> bool {
        write.changes.iter().filter_map(|place| self.change(*place)).any(|change| change.has_restart())
    }

    /// Returns true if a change of `write` has `force`.
    pub fn is_forced(&self, write: &Write) -> bool {
        write.changes.iter().filter_map(|place| self.change(*place)).any(|change| change.force)
    }
}

impl Write {
    /// Returns true if the write creates an entity whose rows, counts or learned data the shards keep.
    pub(super) fn collects_data(&self) -> bool {
        matches!((&self.old, &self.new), (Version::Absent, Version::Entity(entity, _)) if entity.collects_data())
    }

    /// Returns the reason why the write can never be reverted. Large sets call this for each write, so it is cheap.
    /// `before` is the catalog that the set with `content` has started from.
    pub(super) fn obstacle(&self, before: &TenantCatalog, content: &Content) -> Option<Refusal> {
        let reason = match (&self.old, &self.new) {
            (Version::Entity(old, _), Version::Absent) => {
                let is_forced = content.is_forced(self);
                let cause = loss_of_deletion(before, old, is_forced)?;
                format!("its deletion cannot be undone, because {cause}; create it again if you need it")
            }
            (Version::Entity(old, _), Version::Entity(new, _)) => of_update(before, old, new)?.to_owned(),
            (Version::Settings(old, _), Version::Settings(new, _)) => {
                let currency = old.reporting_currency?;
                let other = new.reporting_currency.filter(|other| *other != currency)?;
                format!("revenue in {other} would not be converted to {currency}; switch back in a new change set")
            }
            _ => return None,
        };
        Some(Refusal::conflict(format!("{}: {reason}", self.describe())))
    }
}

impl AnyEntity {
    /// Returns true if the shards keep rows, counts or learned data for the entity. Those can arrive at any time.
    pub(super) fn collects_data(&self) -> bool {
        matches!(self, AnyEntity::Metric(_))
            || matches!(self, AnyEntity::Schema(row) if row.body.entity_type == SchemaEntity::Customer)
            || matches!(self, AnyEntity::Model(row) if row.body.keeps_learned_data())
    }
}

impl AlgorithmModel {
    /// Returns true if the shards keep data that only this model has learned.
    pub fn keeps_learned_data(&self) -> bool {
        matches!(self.model_type, ModelType::Uplift | ModelType::OnlineLearner) || self.calibrated_version().is_some()
    }
}

/// Returns the loss that a deletion causes. An entity returns with a new key, and so without the state of its old key.
pub(crate) fn loss_of_deletion(before: &TenantCatalog, entity: &AnyEntity, is_forced: bool) -> Option<&'static str> {
    match entity {
        AnyEntity::Offer(_) | AnyEntity::Category(_) | AnyEntity::Channel(_) if is_forced => {
            Some("force discards any history and opt-outs")
        }
        AnyEntity::Schema(row) => {
            let may_have_rows = is_forced && entity.collects_data() || before.reference.contains_key(&row.key);
            may_have_rows.then_some("its rows are gone")
        }
        AnyEntity::Model(row) => row.body.keeps_learned_data().then_some("its learned data is gone"),
        AnyEntity::Metric(_) => Some("its counts are gone"),
        AnyEntity::CodePool(row) => (row.body.kind != PoolKind::Shared).then_some("its personal codes are gone"),
        AnyEntity::Offer(_)
        | AnyEntity::Category(_)
        | AnyEntity::SubCategory(_)
        | AnyEntity::Creative(_)
        | AnyEntity::Channel(_)
        | AnyEntity::Placement(_)
        | AnyEntity::Collection(_)
        | AnyEntity::Activity(_)
        | AnyEntity::Rule(_)
        | AnyEntity::Policy(_)
        | AnyEntity::Flow(_)
        | AnyEntity::Guardrail(_)
        | AnyEntity::Site(_) => None,
    }
}

/// Returns the reason why an update cannot be taken back, with the remedy.
fn of_update(before: &TenantCatalog, old: &AnyEntity, new: &AnyEntity) -> Option<&'static str> {
    match (old, new) {
        (AnyEntity::Schema(old), AnyEntity::Schema(new)) => (old.body.fields.len() < new.body.fields.len()
            && before.reference.contains_key(&old.key))
        .then_some("its new fields cannot be removed while it has rows; delete the rows, and edit the schema"),
        _ => None,
    }
}
