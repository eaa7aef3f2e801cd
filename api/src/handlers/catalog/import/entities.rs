//! Turns the lines of one kind of entity into changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_engine::catalog::change_sets::{Change, Subject, revokes};
use proffer_engine::catalog::{EntityKind, NUMERIC_ID, TenantCatalog};
use proffer_engine::collections::SortDyn;
use proffer_engine::value::{Members, Value};

use super::answer::Imported;
use super::body::{stays_parsed, whole};
use super::flows::{PUBLISHED_CONFIG, defer_activation};
use super::matching::Matcher;
use super::patch::{keep_archived, make_patch};
use super::plan::{Entry, Plan, Purpose};
use crate::auth::access::{ADMIN, allows};
use crate::context::request::RequestContext;
use crate::handlers::catalog::entities::new_id;
use crate::wire::lines::{self, Line};

/// The field by which an export numbers the entities whose order of creation can affect a decision.
pub const CREATION_ORDER: &str = "creationOrder";

/// The fields of a line that warnings and pruning read.
const REMEMBERED: [&str; 8] =
    ["id", "name", "category", "categoryId", "subCategoryId", "emergencyExcluded", "trustClaimedIds", "tokenVersion"];

impl Plan {
    /// Adds a change for each line: first the updates, and then the new entities by numeric id or creation order.
    pub(super) fn add_entities(
        &mut self,
        ctx: &RequestContext,
        batch: usize,
        kind: EntityKind,
        items: &[(usize, &[u8])],
        pace: &dyn Fn(),
    ) {
        let live = &*ctx.view.catalog;
        let mut matcher = Matcher::of(kind, items, pace);
        let mut numbers = BTreeSet::new();
        let mut ranked = Vec::with_capacity(items.len());

        for &(line, item) in items {
            pace();
            let Some(Line { value: Value::Map(fields), .. }) = lines::parse(line, item, self.bad_of(batch)) else {
                continue;
            };
            let mut fields = Arc::unwrap_or_clone(fields);
            if let Some(fault) = kind.category_mismatch(&fields) {
                self.bad.add(line, vec![fault]);
                // The line stays in the trial, so that its offer is neither pruned nor missing for other lines.
                fields.remove("category");
            }

            let sent = remembered(kind, &fields);
            let order = take_order(&mut fields);
            let revocation = revocation_of(kind, &fields);

            let name = text(&fields, if kind == EntityKind::Flow { "key" } else { "name" });
            let result = &mut self.results[batch];
            let (id, rank) = match matcher.claim(live, kind, text(&fields, "id"), name) {
                Ok(Some(id)) if asks_for_trust(live, kind, &id, &fields) && !allows(ADMIN, &ctx.identity.roles) => {
                    self.bad.add(line, vec![whole("only an admin may turn on trustClaimedIds")]);
                    (id, None)
                }
                Ok(Some(id)) => {
                    let stored = live.numeric_id(kind, &id).map(f64::from);
                    result.has_other_numbers |= wanted_number(kind, &fields).is_some_and(|of| of.as_number() != stored);
                    make_patch(live, kind, &id, &mut fields, self.replace);
                    result.all_warnings.extend(keep_archived(live, kind, &id, &mut fields));
                    (id, None)
                }
                Ok(None) if revocation.is_some() => {
                    let message = nothing_to_revoke(kind, text(&fields, "id").or(name).unwrap_or_default());
                    self.bad.add(line, vec![whole(&message)]);
                    continue;
                }
                Ok(None) => {
                    let number = take_number(live, kind, &mut fields, &mut numbers, result);
                    let id = text(&fields, "id").map_or_else(|| new_id(ctx, kind), str::to_owned);
                    if live.is_id_used(kind, &id) {
                        result.all_warnings.insert(format!(
                            "the {} {id:?} was deleted, and is created again; remove its line if it should stay deleted",
                            kind.noun()
                        ));
                    }
                    (id, Some(number.or(order).unwrap_or(u32::MAX)))
                }
                Err(message) => {
                    self.bad.add(line, vec![whole(&message)]);
                    continue;
                }
            };

            if kind == EntityKind::Flow {
                fields.remove(PUBLISHED_CONFIG);
                defer_activation(live, &id, &mut fields);
            }

            let set = Value::Map(Arc::new(fields));
            let mut change = Change { set, create: rank.is_some(), ..Change::of(&Subject::Entity(kind, id)) };
            if self.restart {
                change.allow_restart();
            }
            ranked.push((rank, Entry { sent, revocation, ..Entry::new(change, batch, line, Purpose::Entity(kind)) }));
        }

        ranked.sort_dyn_by_key(|(rank, _)| *rank);
        self.entries.extend(ranked.into_iter().map(|(_, entry)| entry));
    }
}

fn text<'a>(fields: &'a Members, name: &str) -> Option<&'a str> {
    fields.get(name)?.as_text()
}

/// Returns true if a line turns on a site's `trustClaimedIds`. An admin's import ignores that, with a warning.
fn asks_for_trust(live: &TenantCatalog, kind: EntityKind, id: &str, fields: &Members) -> bool {
    let site = live.sites().by_id(id).filter(|_| kind == EntityKind::Site);
    site.is_some_and(|site| !site.body.trust_claimed_ids) && fields.get("trustClaimedIds") == Some(&Value::Bool(true))
}

/// Removes and returns a line's creation order. A value that is no number stays, to be refused.
fn take_order(fields: &mut Members) -> Option<u32> {
    let order = fields.get(CREATION_ORDER)?.as_number()?;
    fields.remove(CREATION_ORDER);
    Some(order as u32)
}

/// Returns the patch of a line that has nothing but its id or name, and an exclusion or a revocation of trust.
fn revocation_of(kind: EntityKind, fields: &Members) -> Option<Value> {
    let mut others = fields.iter().filter(|&(name, _)| !matches!(&**name, "id" | "name"));
    let (name, value) = others.next()?;
    let only_revokes = others.next().is_none() && matches!(value, Value::Bool(_)) && revokes(Some(kind), name, value);
    only_revokes.then(|| Value::map([(name, value.clone())]))
}

/// Returns the fault of a line that only excludes an unknown offer, or only revokes the trust of an unknown site.
fn nothing_to_revoke(kind: EntityKind, reference: &str) -> String {
    let noun = kind.noun();
    let action = if kind == EntityKind::Site { "turn off trustClaimedIds for" } else { "exclude" };
    let missing = if kind == EntityKind::Site { "a kind and a siteKey" } else { "a status" };
    format!(
        "cannot {action} {reference:?}, because no {noun} has this id or name; \
         correct it, or add {missing} to create the {noun}"
    )
}

fn remembered(kind: EntityKind, fields: &Members) -> Vec<(Arc<str>, Value)> {
    let is_small = |value: &Value| !matches!(value, Value::List(_) | Value::Map(_));
    let kept =
        fields.iter().filter(|&(name, value)| stays_parsed(kind) || REMEMBERED.contains(&&**name) && is_small(value));
    kept.map(|(name, value)| (Arc::clone(name), value.clone())).collect()
}

/// Returns the numeric id that a line asks for. A line without an id asks for none.
fn wanted_number(kind: EntityKind, fields: &Members) -> Option<&Value> {
    text(fields, "id").and(fields.get(NUMERIC_ID)).filter(|number| kind.has_numeric_id() && !number.is_null())
}

/// Returns the numeric id of a new entity's line, and adds it to `taken`. Removes one that is not available, with a warning.
fn take_number(
    live: &TenantCatalog,
    kind: EntityKind,
    fields: &mut Members,
    taken: &mut BTreeSet<u32>,
    result: &mut Imported,
) -> Option<u32> {
    let wanted = wanted_number(kind, fields);
    result.has_other_numbers |= kind.has_numeric_id() && wanted.is_none() && text(fields, "id").is_some();
    let reason = match live.check_numeric_id(kind, wanted?) {
        Ok(number) if taken.insert(number) => return Some(number),
        Ok(_) => "belongs to an earlier line".to_owned(),
        Err(reason) => reason,
    };

    result.all_warnings.insert(format!(
        "the {} {:?} gets a new numericId, because the imported one {reason}; \
         if you use Kevel's SDKs, update the ids that your pages have stored",
        kind.noun(),
        text(fields, "name").unwrap_or_default(),
    ));
    fields.remove(NUMERIC_ID);
    None
}
