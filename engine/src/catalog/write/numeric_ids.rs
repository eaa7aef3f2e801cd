//! The numbers by which Kevel's SDKs know offers, creatives and activities (docs/reference/catalog.md).
//!
//! A numeric id is the entity's key plus one. An imported entity keeps its number by skipping keys. Keys only grow, so
//! no number is assigned twice, and no key in a profile changes its meaning.

use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::refusal::Refusal;
use crate::catalog::tables::table::TableKey;
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::limits::ID_BYTES_MAX;
use crate::value::Value;

/// The name of the field that holds an entity's numeric id.
pub const NUMERIC_ID: &str = "numericId";
/// The field of the settings that has the highest numeric id of each kind whose newest entity was deleted.
pub const LAST_NUMERIC_IDS: &str = "lastNumericIds";

/// The highest number that an import may skip to under any quota. It leaves room for later entities within 31 bits.
const SKIP_TO_MAX: u64 = 1 << 30;

impl EntityKind {
    /// Returns true if entities of this kind have a numeric id.
    pub fn has_numeric_id(self) -> bool {
        matches!(self, EntityKind::Offer | EntityKind::Creative | EntityKind::Activity)
    }

    /// Returns the numeric id that the body of a new entity asks for.
    pub fn numeric_id_in(self, body: &Value) -> Option<&Value> {
        body.as_map()?.get(NUMERIC_ID).filter(|number| self.has_numeric_id() && !number.is_null())
    }
}

impl TenantCatalog {
    /// Returns the numeric id of an entity, if its kind has one. O(log n).
    pub fn numeric_id(&self, kind: EntityKind, id: &str) -> Option<u32> {
        let index = for_kind!(kind, Body => Body::table(self).key_of(id).map(TableKey::index))?;
        kind.has_numeric_id().then_some(index + 1)
    }

    /// Returns the value of [`LAST_NUMERIC_IDS`], or `None` if the entities show all highest numbers. O(log n).
    pub fn last_numeric_ids(&self) -> Option<Value> {
        let mut numbers = Vec::new();
        for kind in EntityKind::ALL.iter().filter(|kind| kind.has_numeric_id()) {
            let (next, retired) = for_kind!(*kind, Body => Body::table(self).memory());
            if next.checked_sub(1).and_then(|last| retired.get(&last)).is_some() {
                numbers.push((kind.as_str(), Value::Number(f64::from(next))));
            }
        }
        (!numbers.is_empty()).then(|| Value::map(numbers))
    }

    /// Makes new entities get numbers above an exported [`LAST_NUMERIC_IDS`]. Ignores a number that is not available.
    pub(super) fn skip_numeric_ids(&mut self, numbers: &Value) {
        for kind in EntityKind::ALL.iter().filter(|kind| kind.has_numeric_id()) {
            let wanted = numbers.as_map().and_then(|numbers| numbers.get(kind.as_str()));
            if let Some(number) = wanted.and_then(|wanted| self.check_numeric_id(*kind, wanted).ok()) {
                for_kind!(*kind, Body => Body::table_mut(self).skip_through(number - 1));
            }
        }
    }

    /// Returns `wanted` as a whole number, if a new entity of `kind` can have that numeric id. O(1).
    ///
    /// # Errors
    /// The reason why the number is not available, as the error of the field.
    pub fn check_numeric_id(&self, kind: EntityKind, wanted: &Value) -> Result<u32, String> {
        let Some(number) = wanted.as_number().filter(|number| *number >= 1.0 && number.fract() == 0.0) else {
            return Err("must be a positive whole number".to_owned());
        };
        let number = number as u64;

        let last = u64::from(for_kind!(kind, Body => Body::table(self).memory().0));
        if number <= last {
            return Err(format!("must be above {last}, the highest that this tenant has assigned, but is {number}"));
        }

        // A skipped key takes a slot in arrays. A tenant with this quota cannot have created more entities than this.
        let maximum = (self.quotas().catalog_bytes / ID_BYTES_MAX as u64).min(SKIP_TO_MAX).max(last + 1);
        let allowed = u32::try_from(number).ok().filter(|_| number <= maximum);
        allowed.ok_or_else(|| format!("must be at most {maximum} with this tenant's quota catalogBytes"))
    }
}

/// Returns the key that gives a new entity the numeric id in its `body`, or `None` if the body has none.
/// A transaction that started from `base` may use the numbers that it has skipped itself.
pub(super) fn requested_key<T: Stored>(
    tenant: &TenantCatalog,
    base: Option<&TenantCatalog>,
    body: &Value,
) -> Result<Option<T::Key>, Refusal> {
    let Some(wanted) = T::KIND.numeric_id_in(body) else { return Ok(None) };
    let key = base.and_then(|base| T::Key::from_index(base.check_numeric_id(T::KIND, wanted).ok()? - 1));
    if key.is_some_and(|key| T::table(tenant).id_ever(key).is_none()) {
        return Ok(key);
    }

    match tenant.check_numeric_id(T::KIND, wanted) {
        Ok(number) => Ok(T::Key::from_index(number - 1)),
        Err(reason) => Err(Refusal::invalid("/numericId", format!("{reason}; omit the field to get a new number"))),
    }
}
