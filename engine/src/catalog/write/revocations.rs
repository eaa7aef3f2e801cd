//! Keeps an update from a stale copy of an entity from undoing a revocation (docs/reference/catalog.md).

use crate::catalog::kinds::EntityKind;
use crate::catalog::tenant::TenantCatalog;
use crate::value::{Members, Value};

/// A field whose new value an update ignores, because the value would undo a revocation.
pub(crate) struct Kept {
    pub(crate) member: &'static str,
    /// The end of the warning: says which value stays, and how to change it.
    pub(crate) reason: String,
}

impl TenantCatalog {
    /// Returns the fields of an update that would undo a revocation.
    ///
    /// `tokenVersion` never decreases. A safety flag can be reversed only by an update with no other field but `id`.
    pub(crate) fn kept(&self, kind: EntityKind, id: &str, patch: &Members) -> Vec<Kept> {
        let offer = self.offers().by_id(id).filter(|_| kind == EntityKind::Offer);
        let site = self.sites().by_id(id).filter(|_| kind == EntityKind::Site);

        let mut kept = Vec::new();
        let mut keep_switch = |member: &'static str, wanted: bool, state: &str| {
            let is_reversed =
                patch.get(member).is_some_and(|sent| *or(sent, &Value::Bool(false)) == Value::Bool(wanted));
            if is_reversed && patch.keys().any(|name| ![member, "id"].contains(&&**name)) {
                let reason = format!("{state}; to change that, PUT {{\"{member}\": {wanted}}} with no other field");
                kept.push(Kept { member, reason });
            }
        };

        if offer.is_some_and(|offer| offer.body.emergency_excluded) {
            keep_switch("emergencyExcluded", false, "stays excluded");
        }
        if site.is_some_and(|site| !site.body.trust_claimed_ids) {
            keep_switch("trustClaimedIds", true, "still does not trust claimed ids");
        }

        if let Some(stored) = site.map(|site| site.body.token_version)
            && let Some(sent) = patch.get("tokenVersion").and_then(|sent| or(sent, &Value::Number(0.0)).as_number())
            // Any other number is left to be refused.
            && (0.0..f64::from(stored)).contains(&sent)
            && sent.fract() == 0.0
        {
            let reason =
                format!("stays at version {stored}, because a lower version would make revoked tokens valid again");
            kept.push(Kept { member: "tokenVersion", reason });
        }

        kept
    }
}

/// Returns `sent`, or `default` if `sent` is null.
fn or<'a>(sent: &'a Value, default: &'a Value) -> &'a Value {
    if sent.is_null() { default } else { sent }
}
