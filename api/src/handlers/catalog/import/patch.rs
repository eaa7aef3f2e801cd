//! Turns a line of an import into the patch of an existing entity.

use proffer_engine::catalog::{EntityKind, FROM_EXPORT, TenantCatalog};
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;
use proffer_engine::model::Status;
use proffer_engine::model::offer::Offer;
use proffer_engine::value::{Members, Value};

/// Converts the fields of a line to a patch. Unless `replace`, merges the nested objects of offers, creatives and policies.
pub(super) fn make_patch(live: &TenantCatalog, kind: EntityKind, id: &str, fields: &mut Members, replace: bool) {
    let is_exported_offer = kind == EntityKind::Offer && kind.is_exported(fields);
    fields.remove(FROM_EXPORT);
    drop_lifts(live, kind, id, fields);

    // A line without an id may identify its entity with the id in `name`. That is no renaming.
    let has_id = fields.get("id").is_some_and(|sent| !sent.is_null());
    if !has_id && kind != EntityKind::Flow && fields.get("name").and_then(Value::as_text) == Some(id) {
        fields.remove("name");
    }

    let Some(Value::Map(stored)) = mergeable_body(live, kind, id, fields) else { return };

    let differs = |name: &str| stored.get(name) != fields.get(name);
    // A stale creative leaves the archive only with a whole exported line.
    let is_archived = stored.get("status").and_then(Value::as_text) == Some(Status::Archived.as_str());
    let stays_whole = kind == EntityKind::Policy
        || kind == EntityKind::Creative && is_archived && differs("status") && kind.is_exported(fields);

    if is_exported_offer && (differs("status") || differs("customFields")) && may_skip_steps(live, id, fields) {
        fields.insert(FROM_EXPORT.into(), Value::Bool(true));
    }

    // A draft conflicts with other writes of each field that it names. The two fields of a category depend on each other.
    if live.settings().require_approval && !stays_whole {
        fields.retain(|name, sent| matches!(&**name, "category" | "categoryId") || stored.get(name) != Some(&*sent));
    }

    for (name, sent) in fields.iter_mut() {
        match (stored.get(name), kind.merged_members().contains(&&**name), replace) {
            (Some(stored), true, true) => *sent = stored.patch_to(sent),
            (Some(stored), false, false) => *sent = stored.merge_patch(sent),
            _ => {}
        }
    }
}

/// Returns true if an exported offer may have gone through states that this catalog has missed: it was activated and
/// paused, or got its custom values before its category changed or went away. A value that never fit is still refused.
fn may_skip_steps(live: &TenantCatalog, id: &str, fields: &Members) -> bool {
    let Some(stored) = live.offers().by_id(id).map(|row| &row.body) else { return false };
    let Some(sent) = Offer::read(&Value::Map(fields.clone().into()), &mut Faults::new()) else { return false };

    let has_no_category = sent.category_id.is_none() && sent.category.is_none();
    let fits_today = sent.category_id == stored.category_id && live.custom_value_fault(&sent).is_none();
    stored.status == Status::Draft && sent.status == Status::Paused
        || sent.custom_fields != stored.custom_fields && (has_no_category || fits_today)
}

/// Returns the stored body of an offer, or of a policy or creative whose type the line keeps.
fn mergeable_body(live: &TenantCatalog, kind: EntityKind, id: &str, fields: &Members) -> Option<Value> {
    let keeps = |name: &str, stored: &str| fields.get(name).and_then(Value::as_text).is_none_or(|sent| sent == stored);
    if kind == EntityKind::Offer {
        Some(live.offers().by_id(id)?.body.write())
    } else if kind == EntityKind::Policy {
        let policy = &live.policies().by_id(id)?.body;
        keeps("ruleType", policy.rule_type.as_str()).then(|| policy.write())
    } else if kind == EntityKind::Creative {
        let creative = &live.creatives().by_id(id)?.body;
        keeps("contentType", &creative.content_type).then(|| creative.write())
    } else {
        None
    }
}

/// Removes a status that would take an offer out of the archive, and returns the warning about that.
pub(super) fn keep_archived(live: &TenantCatalog, kind: EntityKind, id: &str, fields: &mut Members) -> Option<String> {
    let offer = &live.offers().by_id(id).filter(|_| kind == EntityKind::Offer)?.body;
    let sent = Status::parse(fields.get("status")?.as_text()?)?;
    if offer.status != Status::Archived || sent == Status::Archived {
        return None;
    }

    fields.remove("status");
    Some(format!(
        "status was not changed: the offer {:?} stays archived, and is NOT LIVE; \
         revert its archiving, or create a new offer",
        offer.name
    ))
}

/// Removes the values that could only lift an exclusion or a revocation, including one that is made during the import.
fn drop_lifts(live: &TenantCatalog, kind: EntityKind, id: &str, fields: &mut Members) {
    let site = live.sites().by_id(id).filter(|_| kind == EntityKind::Site);
    fields.retain(|name, sent| match (&**name, &*sent) {
        ("emergencyExcluded", Value::Bool(false) | Value::Null) => kind != EntityKind::Offer,
        ("trustClaimedIds", Value::Bool(true)) | ("tokenVersion", Value::Null) => site.is_none(),
        // An invalid number stays, to be refused.
        ("tokenVersion", Value::Number(version)) if version.fract() == 0.0 => {
            site.is_none_or(|site| !(0.0..=f64::from(site.body.token_version)).contains(version))
        }
        _ => true,
    });
}
