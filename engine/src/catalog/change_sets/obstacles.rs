//! Finds the writes that discard counts, consent or data, which a revert cannot bring back.

use super::claims::field;
use super::content::Version;
use super::{Content, Subject, Write};
use crate::catalog::caps::CapDefinition;
use crate::catalog::kinds::{AnyEntity, EntityKind, for_kind};
use crate::catalog::refusal::Refusal;
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::keys::OfferKey;
use crate::model::Status;
use crate::model::algorithm::{AlgorithmModel, ModelType};
use crate::model::code_pool::PoolKind;
use crate::model::offer::{CapScope, CountOn};
use crate::model::schema::SchemaEntity;

impl Content {
    /// Checks that a revert of these writes needs no `force`. O(written offers).
    ///
    /// # Errors
    /// A conflict if the revert would restore a cap without its count.
    pub fn check_counts_survive_revert(&self) -> Result<(), Refusal> {
        let mut offers = self.writes_of(EntityKind::Offer).filter(|write| write.removes_counted_cap());
        let Some(first) = offers.next() else { return Ok(()) };
        let others = match offers.count() {
            0 => String::new(),
            count => format!(" and {count} more"),
        };

        let message = format!(
            "{}{others}: restoring a removed cap would restart its count at 0; to accept that, revert with ?force=true",
            first.describe()
        );
        Err(Refusal::conflict_at("/query/force", message))
    }

    /// Returns the write of the channel, category or offer that replaces `original` under its name in `after`.
    pub(super) fn replacement_of(&self, original: &Write, after: &TenantCatalog) -> Option<&Write> {
        let name = original.old.name();
        let kind = original.subject.kind().filter(|_| original.old.exists() && name != original.new.name())?;
        if !matches!(kind, EntityKind::Channel | EntityKind::Category | EntityKind::Offer) {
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

    /// Returns true if a change of `write` has `force`.
    pub fn is_forced(&self, write: &Write) -> bool {
        write.changes.iter().filter_map(|place| self.change(*place)).any(|change| change.force)
    }
}

impl Write {
    /// Returns true if an offer stays, but loses a cap together with its count.
    pub(super) fn removes_counted_cap(&self) -> bool {
        self.drops_count && !self.is_deletion()
    }

    /// Returns warnings about the counts that an existing offer restarts or loses. They do not name the offer.
    pub fn count_warnings(&self) -> Vec<String> {
        let mut found: Vec<_> = self.new_caps.iter().map(|cap| format!("its cap {cap} starts counting at 0")).collect();
        if self.removes_counted_cap() {
            found.push("loses the count of a removed cap, so a revert needs ?force=true".to_owned());
        }
        found
    }

    /// Returns true if the write creates an entity whose rows, counts or learned data the shards keep.
    pub(super) fn collects_data(&self) -> bool {
        matches!((&self.old, &self.new), (Version::Absent, Version::Entity(entity, _)) if entity.collects_data())
    }

    /// Returns true if the write deletes an offer together with counts. A revert must not put that offer back in use.
    pub(super) fn returns_as_draft(&self) -> bool {
        self.drops_count && self.is_deletion()
    }

    /// Returns the reason why the write can never be reverted. Large sets call this for each write, so it is cheap.
    /// `before` is the catalog that the set with `content` has started from.
    pub(super) fn obstacle(&self, before: &TenantCatalog, content: &Content) -> Option<Refusal> {
        let reason = match (&self.old, &self.new) {
            (Version::Entity(old, _), Version::Absent) => {
                let is_forced = content.is_forced(self);
                let cause =
                    loss_of_deletion(before, old, is_forced).filter(|_| is_forced || !self.returns_as_draft())?;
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

/// Returns true if an offer may have counts although no profile has a history with it. Histories lack decisions, and
/// accounts outlive profiles.
pub(super) fn may_have_spent(tenant: &TenantCatalog, offer: OfferKey) -> bool {
    let Some(status) = tenant.offers.get(offer).map(|row| row.body.status) else { return false };
    let may_be_spent = |cap: &CapDefinition| match cap.scope {
        CapScope::Global => true,
        CapScope::Profile => cap.count_on == CountOn::Decision,
    };
    status != Status::Draft && tenant.caps(offer).iter().any(may_be_spent)
}

/// Returns the loss that a deletion causes. An entity returns with a new key, and so without the state of its old key.
pub(crate) fn loss_of_deletion(before: &TenantCatalog, entity: &AnyEntity, is_forced: bool) -> Option<&'static str> {
    match entity {
        AnyEntity::Offer(_) | AnyEntity::Category(_) | AnyEntity::Channel(_) if is_forced => {
            Some("force discards any history and opt-outs")
        }
        AnyEntity::Offer(row) => may_have_spent(before, row.key).then_some("its budget or caps would restart at 0"),
        AnyEntity::Schema(row) => {
            let may_have_rows = is_forced && entity.collects_data() || before.reference.contains_key(&row.key);
            may_have_rows.then_some("its rows are gone")
        }
        AnyEntity::Model(row) => row.body.keeps_learned_data().then_some("its learned data is gone"),
        AnyEntity::Metric(_) => Some("its counts are gone"),
        AnyEntity::CodePool(row) => (row.body.kind != PoolKind::Shared).then_some("its personal codes are gone"),
        AnyEntity::Category(_)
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
        (AnyEntity::Metric(old), AnyEntity::Metric(new)) => (old.body.generation != new.body.generation).then_some(
            "the change reset the metric, and its earlier counts are gone; \
                 use a new change set to restore only its definition",
        ),
        (AnyEntity::Schema(old), AnyEntity::Schema(new)) => (old.body.fields.len() < new.body.fields.len()
            && before.reference.contains_key(&old.key))
        .then_some("its new fields cannot be removed while it has rows; delete the rows, and edit the schema"),
        _ => None,
    }
}
