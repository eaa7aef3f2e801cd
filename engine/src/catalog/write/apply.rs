//! Applies commands to the catalog, and creates and updates entities.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::catalog::Catalog;
use crate::catalog::api_key::ApiSecret;
use crate::catalog::change_sets::Step;
use crate::catalog::command::{Actor, Command, Op, Stamp};
use crate::catalog::derived::put;
use crate::catalog::entity::{Authored, Context, Findings, NewCategory};
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::refusal::{Changed, Refusal, Touched};
use crate::catalog::slug::slug;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::text;
use crate::catalog::validate::site;
use crate::catalog::write::numeric_ids::{NUMERIC_ID, requested_key};
use crate::catalog::write::stale::FROM_EXPORT;
use crate::catalog::write::{audit, delete, mandatory, publish, readers, reference, restarts, tenancy};
use crate::codec::decoded_size;
use crate::fields::fault::{Fault, Faults};
use crate::fields::record::{Field, Record};
use crate::keys::{Revision, TenantId};
use crate::model::category::Category;
use crate::model::rest::{Rest, place_of};
use crate::model::{Entity, Status};
use crate::value::{Members, Value};

impl Catalog {
    /// Applies one command at `revision`, its log index. O(log n + size of the affected entities).
    ///
    /// A write that needs more work leaves a transaction [open](Changed::open), which [`Op::Transaction`] continues.
    ///
    /// # Errors
    /// Returns a [`Refusal`] with every fault found if the command is rejected. The catalog is then unchanged.
    pub fn apply(&mut self, revision: Revision, command: &Command) -> Result<Changed, Refusal> {
        let Command { tenant, actor, at, op } = command;
        if !matches!(op, Op::Transaction { step: Step::Cancel, .. }) {
            self.check_key(actor)?;
        }
        let op = self.tenants.get(tenant).map_or(Ok(Cow::Borrowed(op)), |tenant| tenant.admit(op))?;
        self.write(tenant, &op, &Stamp::new(actor, *at, revision))
    }

    /// Like [`Catalog::apply`], for a dry run on a copy. It needs no approval, runs to its end without waiting for
    /// other transactions, and the actor's key may be newer than the copy.
    ///
    /// # Errors
    /// As [`Catalog::apply`].
    pub fn rehearse(&mut self, revision: Revision, command: &Command) -> Result<Changed, Refusal> {
        self.rehearse_while(revision, command, &|| true)
    }

    /// Like [`Catalog::rehearse`], and calls `is_wanted` between steps.
    ///
    /// # Errors
    /// As [`Catalog::apply`], and [`Refusal::Busy`] once `is_wanted` is false.
    pub fn rehearse_while(
        &mut self,
        revision: Revision,
        Command { tenant, actor, at, op }: &Command,
        is_wanted: &dyn Fn() -> bool,
    ) -> Result<Changed, Refusal> {
        self.tenants.get_mut(tenant).into_iter().for_each(|tenant| tenant.transactions.clear());
        let stamp = Stamp::new(actor, *at, revision);
        let mut changed = self.write(tenant, op, &stamp)?;
        while let Some(id) = changed.open {
            if !is_wanted() {
                return Err(Refusal::Busy);
            }
            changed = self.resume(tenant, id, &Step::Continue(None), &stamp)?;
        }
        Ok(changed)
    }

    /// Returns the current secret of the actor's API key; `None` if the actor has no key, or if it was revoked.
    pub(crate) fn secret_of(&self, actor: &Actor) -> Option<&ApiSecret> {
        let (home, id) = actor.key.as_ref()?;
        Some(&self.tenants.get(home)?.api_key(id)?.secret)
    }

    /// Refuses an actor whose API key was revoked.
    pub(crate) fn check_key(&self, actor: &Actor) -> Result<(), Refusal> {
        match &actor.key {
            Some((home, id)) if self.tenants.get(home).is_none_or(|tenant| tenant.api_key(id).is_none()) => {
                Err(Refusal::Forbidden(format!(
                    "the API key {id} was revoked; \
                     use a valid key, and recreate any change set that the revoked key wrote"
                )))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Applies an operation that needs no further approval.
    fn write(&mut self, tenant_id: &TenantId, op: &Op, stamp: &Stamp<'_>) -> Result<Changed, Refusal> {
        if matches!(op, Op::CreateTenant) {
            self.create_tenant(tenant_id, stamp)?;
        }

        let tenant = self.tenant_mut(tenant_id)?;
        let revoked = op.revoked();
        if op.writes_content() && revoked.is_none() {
            tenant.check_not_busy(stamp.at)?;
        }

        let changed = if let Op::ChangeSet { id, action } = op {
            self.act_on_change_set(tenant_id, id, action, stamp)?
        } else if let Op::Transaction { id, step } = op {
            self.resume(tenant_id, *id, step, stamp)?
        } else if readers::may_have_readers(tenant, op) {
            self.write_on_copy(tenant_id, op, stamp)?
        } else {
            self.write_in_place(tenant_id, op, stamp)?
        };

        let tenant = self.tenant_mut(tenant_id)?;
        if let Some(subject) = revoked.filter(|_| changed.open.is_none()) {
            tenant.note_revocation(&subject);
        }
        tenant.drop_expired_transactions(stamp.at);
        tenant.sweep_staged_codes(stamp.at);
        Ok(changed)
    }

    /// Applies an operation that is atomic by itself, because nothing is checked after it.
    fn write_in_place(&mut self, tenant_id: &TenantId, op: &Op, stamp: &Stamp<'_>) -> Result<Changed, Refusal> {
        if stamp.actor.admin {
            site::check_names_are_free(self, tenant_id, op)?;
        }

        let tenant = self.tenant_mut(tenant_id)?;
        let is_new = matches!(op, Op::CreateTenant);
        let before = tenant.start_of_step(stamp.revision).filter(|_| !is_new);
        let seen = audit::current_value(tenant, op);
        let changed =
            if is_new { Changed::plain(&tenant_id.0, vec![Touched::Everything]) } else { tenant.write(op, stamp)? };
        tenant.state.revision = stamp.revision;

        // These change no decision, so they leave the history and the audit trail to those that do.
        if matches!(op, Op::PutModelFile { .. } | Op::PutCodes { .. } | Op::ReserveKeys { .. }) {
            return Ok(changed);
        }
        if changed.kind.is_some_and(|kind| EntityKind::WITH_ADDRESSES.contains(&kind)) {
            tenant.remember_addresses();
        }
        tenant.state.content_revision = stamp.revision;
        tenant.history.close(before);
        tenant.note(op, seen, &changed, stamp);
        Ok(changed)
    }
}

impl TenantCatalog {
    /// Validates and applies one operation. The caller closes the history, and writes the audit entry.
    pub(crate) fn write(&mut self, op: &Op, stamp: &Stamp<'_>) -> Result<Changed, Refusal> {
        let at = stamp.at;
        if op.publishes_flow() {
            self.check_room()?;
        }
        mandatory::check_inputs(self, stamp, op)?;

        let changed = match op {
            Op::CreateApiKey(new) => self.state.api_keys.create(new, at)?,
            Op::RotateApiKey { id, mac, expires_at, earlier_until } => {
                self.state.api_keys.rotate(id, *mac, *expires_at, *earlier_until, at)?
            }
            Op::RevokeApiKey { id } => self.state.api_keys.revoke(id, at)?,
            Op::RevokeAdminKeys => self.state.api_keys.revoke_admins()?,
            Op::Create { kind, id, body } => for_kind!(*kind, Body => create::<Body>(self, id, body, stamp))?,
            Op::Update { kind, id, patch, expected } => {
                for_kind!(*kind, Body => update::<Body>(self, id, patch, *expected, stamp))?
            }
            Op::Delete { kind, id, force, has_history } => {
                let options = delete::DeleteOptions { force: *force, has_history: *has_history };
                for_kind!(*kind, Body => delete::delete::<Body>(self, id, options, stamp))?
            }
            Op::PublishFlow { id } => publish::publish(self, id, stamp)?,
            Op::RestoreFlow { id, config, is_exported } => publish::restore(self, id, config, *is_exported, stamp)?,
            Op::RollbackFlow { id, version } => publish::roll_back(self, id, *version, stamp)?,
            Op::UpdateSettings { patch, expected } => tenancy::update_settings(self, patch, *expected, stamp)?,
            Op::UpdateQuotas { patch } => self.update_quotas(patch, stamp.at)?,
            Op::PutRows { schema, columns, rows } => reference::put_rows(self, schema, columns, rows)?,
            Op::PutRow { schema, name, row } => reference::put_row(self, schema, name, row)?,
            Op::DeleteRows { schema, name } => reference::delete_rows(self, schema, name.as_deref())?,
            Op::PutModelFile { hash, piece } => {
                self.put_file_piece(hash, piece, at)?;
                Changed::plain(hash, Vec::new())
            }
            Op::PutCodes { pool, piece } => {
                self.stage_codes(pool, piece, at)?;
                Changed::plain(pool, Vec::new())
            }
            Op::AddCodes { pool, hash } => self.add_codes(pool, hash)?,
            Op::ReserveKeys { kind, ids } => self.reserve_keys(*kind, ids)?,
            Op::AuditSuppressionRemoval => Changed::plain("", Vec::new()),
            Op::CreateTenant | Op::ChangeSet { .. } | Op::Transaction { .. } => {
                unreachable!("the whole catalog applies this operation")
            }
        };
        self.note_replaced_files(at);
        Ok(changed)
    }
}

/// Read-only fields that responses add to an entity. Writes ignore them.
pub(crate) const READ_ONLY: [&str; 7] = ["id", NUMERIC_ID, "createdAt", "updatedAt", "revision", "warnings", "overBy"];

/// Returns the fields of a write, without those in [`READ_ONLY`] and in the kind's own list `read_only`.
fn writable(body: &Value, read_only: &[&str]) -> Result<Members, Refusal> {
    text::check_body(body)?;
    let Value::Map(members) = body else {
        return Err(Refusal::invalid("", format!("must be an object, not {}", body.kind())));
    };
    let mut members = Members::clone(members);
    members.retain(|name, _| !READ_ONLY.contains(&&**name) && !read_only.contains(&&**name));
    Ok(members)
}

/// The fields that an exported entity may lack, because they are read-only or newer than the first release.
const OPTIONAL_IN_EXPORTS: [&str; 5] = ["formerNames", "approvalExempt", "generation", "keptHours", "visitorKey"];

impl EntityKind {
    /// Returns true if `sent` has an id and every field of this kind, as an exported entity does.
    pub fn is_exported(self, sent: &Members) -> bool {
        let has = |name: &&str| sent.contains_key(*name) || OPTIONAL_IN_EXPORTS.contains(name);
        has(&"id") && for_kind!(self, Body => <Body as Record>::MEMBERS).iter().all(has)
    }

    /// Returns the fault of a write that clears one field of an offer's category, and sets the other.
    pub fn category_mismatch(self, sent: &Members) -> Option<Fault> {
        let differs = sent.get("category")?.is_null() != sent.get("categoryId")?.is_null();
        (self == EntityKind::Offer && differs).then(|| Fault {
            pointer: "/category".to_owned(),
            message: "differs from categoryId, because only one of them is null; send only one of the two fields"
                .to_owned(),
        })
    }
}

/// Returns true if a new entity keeps the id in its `body`. Otherwise the body may be a copy of another entity.
fn keeps_id(body: &Value, id: &str) -> bool {
    body.as_map().and_then(|sent| sent.get("id")?.as_text()) == Some(id)
}

fn create<T: Authored>(
    tenant: &mut TenantCatalog,
    id: &str,
    body: &Value,
    stamp: &Stamp<'_>,
) -> Result<Changed, Refusal> {
    let mut members = writable(body, T::READ_ONLY)?;
    let restart = restarts::take_flag(T::KIND, &mut members)?;
    let table = T::table(tenant);
    let wanted_key = if keeps_id(body, id) { requested_key::<T>(tenant, stamp.base, body)? } else { None };
    let is_exported = body.as_map().is_some_and(|sent| T::KIND.is_exported(sent));
    let is_restored = stamp.is_revert || is_exported && keeps_id(body, id);
    let faults = Faults::allowing_stale(is_restored);
    let context = Context { tenant, actor: stamp.actor, before: None, is_exported, is_revert: stamp.is_revert };
    let (body, new_category) = check::<T>(&context, &Value::Map(Arc::new(members)), faults, stamp)?;

    mandatory::check_write(tenant, stamp, id, None, Some(&body))?;
    tenant.check_room()?;
    tenant.check_cells(T::KIND)?;
    if table.len() >= T::ROWS_MAX {
        return Err(Refusal::conflict(format!(
            "the tenant has reached its limit of {} {}; delete unused ones first",
            T::ROWS_MAX,
            T::KIND.as_str()
        )));
    }
    let Some(key) = table.next_key() else {
        return Err(Refusal::conflict(
            "the tenant has used up all internal ids for this kind of entity, and deleting does not free them; \
             import the catalog into a new tenant",
        ));
    };
    let key = wanted_key.unwrap_or(key);

    if !stamp.is_lenient {
        check_shadowing(tenant, id, &body)?;
    }

    let category_slug = (T::KIND == EntityKind::Category && id.is_empty()).then(|| slug(body.name(), '_'));
    let id = match &category_slug {
        Some(slug) => derive_category_id(tenant, slug),
        None => {
            text::check_id(id)?;
            // Deleting and restoring in one set would reset an entity's counts, but look like an edit in the review.
            // An exported site may have an old `tokenVersion`, and would then accept revoked tokens.
            let may_return = is_restored
                && (stamp.is_revert || T::KIND != EntityKind::Site)
                && stamp.base.is_none_or(|base| !base.has_id(T::KIND, id))
                && !tenant.final_ids.contains(&(id.to_owned(), T::KIND as u32));
            if table.is_id_used(id) && (!may_return || table.key_of(id).is_some()) {
                let state = if table.key_of(id).is_some() { "is in use" } else { "belonged to a deleted entity" };
                let caveat = if EntityKind::WITH_OPT_OUTS.contains(&T::KIND) {
                    ", but customers who opted out of the old id CAN BE CONTACTED AGAIN under a new one"
                } else {
                    ""
                };
                return Err(Refusal::conflict(format!(
                    "the id {id:?} {state}; \
                     choose a different id, or send the request without one to get a new id{caveat}"
                )));
            }
            id.to_owned()
        }
    };
    restarts::check(tenant, &id, &body, restart, stamp.at)?;

    if let Some(slug) = category_slug {
        count_slug(tenant, slug);
    }

    let row = Entity { key, id, created_at: stamp.at, updated_at: stamp.at, revision: stamp.revision, body };
    Ok(store(tenant, row, None, new_category, stamp))
}

fn update<T: Authored>(
    tenant: &mut TenantCatalog,
    id: &str,
    patch: &Value,
    expected: Option<Revision>,
    stamp: &Stamp<'_>,
) -> Result<Changed, Refusal> {
    let before = Arc::clone(T::table(tenant).by_id(id).ok_or_else(|| Refusal::not_found(T::KIND, id))?);
    if let Some(expected) = expected.filter(|expected| *expected != before.revision) {
        return Err(Refusal::RevisionMismatch { expected, actual: before.revision });
    }

    if let Some(fault) = patch.as_map().and_then(|sent| T::KIND.category_mismatch(sent)) {
        return Err(Refusal::Invalid(vec![fault]));
    }

    // An archived reader has not kept others from removing what it reads.
    let is_unarchived = before.body.status() == Status::Archived
        && patch
            .as_map()
            .and_then(|sent| sent.get("status"))
            .is_some_and(|status| status.as_text() != Some(Status::Archived.as_str()));
    let may_keep_faults = !is_unarchived
        || matches!(T::KIND, EntityKind::Offer | EntityKind::Flow)
        || stamp.is_revert
        || patch.as_map().is_some_and(|sent| T::KIND.is_exported(sent));

    let mut patch = effective_patch(tenant, T::KIND, id, patch, T::READ_ONLY)?;
    let is_exported = patch.remove(FROM_EXPORT).is_some();
    let restart = restarts::take_flag(T::KIND, &mut patch)?;
    let merged = Value::Map(Arc::new(T::merge(&before.body, &patch)));
    let context =
        Context { tenant, actor: stamp.actor, before: Some(&*before), is_exported, is_revert: stamp.is_revert };
    let (body, new_category) = match check::<T>(&context, &merged, Faults::allowing_stale(stamp.is_revert), stamp) {
        Err(Refusal::Invalid(_)) if may_keep_faults => {
            check(&context, &merged, Faults::ignoring(standing_faults(&context, &before.body, &merged)), stamp)
        }
        checked => checked,
    }?;

    mandatory::check_write(tenant, stamp, id, Some(&before.body), Some(&body))?;
    if !stamp.is_lenient && body.name() != before.body.name() {
        check_shadowing(tenant, id, &body)?;
    }
    if decoded_size(&body) > decoded_size(&before.body) {
        tenant.check_room()?;
    }
    if body.bindings() > before.body.bindings() {
        tenant.check_cells(T::KIND)?;
    }
    restarts::check(tenant, id, &body, restart, stamp.at)?;

    let row = stamp.revise(&before, body);
    Ok(store(tenant, row, Some(&before.body), new_category, stamp))
}

/// Returns the [`writable`] fields of a patch, without those for which the entity keeps its value.
fn effective_patch(
    tenant: &TenantCatalog,
    kind: EntityKind,
    id: &str,
    patch: &Value,
    read_only: &[&str],
) -> Result<Members, Refusal> {
    let kept = patch.as_map().map(|sent| tenant.kept(kind, id, sent)).unwrap_or_default();
    let mut patch = writable(patch, read_only)?;
    patch.retain(|name, _| kept.iter().all(|kept| kept.member != &**name));
    Ok(patch)
}

/// Returns the faults that a stored body already has in the fields that `merged` leaves unchanged. They come from
/// later changes elsewhere, such as to a category's custom fields, and must not block an update such as a pause.
fn standing_faults<T: Authored>(context: &Context<'_, T>, stored: &T, merged: &Value) -> BTreeSet<Fault> {
    let mut standing = BTreeSet::new();
    // One check reports a limited number of faults.
    loop {
        let mut findings = Findings { faults: Faults::ignoring(standing.clone()), ..Findings::default() };
        stored.clone().check(context, &mut findings);
        if findings.faults.is_empty() {
            break;
        }
        standing.extend(findings.faults.into_vec());
    }
    retain_unchanged(&mut standing, &stored.write(), merged);
    standing
}

/// Keeps only the faults in fields that have the same value `before` and `after` a write.
fn retain_unchanged(faults: &mut BTreeSet<Fault>, before: &Value, after: &Value) {
    faults.retain(|fault| {
        let [old, new] = [before, after].map(|body| body.as_map()?.get(place_of(fault).0));
        old.is_some() && old == new
    });
}

/// Parses and validates a whole body. If some fields are unreadable, the others are still validated.
fn check<T: Authored>(
    context: &Context<'_, T>,
    value: &Value,
    mut faults: Faults,
    stamp: &Stamp<'_>,
) -> Result<(T, Option<NewCategory>), Refusal> {
    if let Some(mut body) = T::read(value, &mut faults) {
        // Readable, but perhaps with unknown fields.
        let mut findings = Findings { faults, ..Findings::default() };
        body.check(context, &mut findings);
        check_name(&body, context, &mut findings);
        if let Some(reason) = findings.forbidden {
            return Err(Refusal::Forbidden(reason));
        }
        let dependent = if stamp.is_lenient { Faults::new() } else { findings.dependent };
        Refusal::from_findings(findings.faults, Faults::new())?;
        Refusal::from_conflicts([findings.conflicts.into_vec(), dependent.into_vec()].concat())?;
        return Ok((body, findings.new_category));
    }
    let mut faults = faults.into_vec();
    if let Some((mut body, rest)) = read_valid_parts::<T>(value, &faults) {
        let mut findings = Findings::default();
        body.check(context, &mut findings);
        if let Some(reason) = findings.forbidden {
            return Err(Refusal::Forbidden(reason));
        }
        faults.extend(rest.relevant(findings.faults.into_vec()));
    }
    Err(Refusal::Invalid(faults))
}

/// Refuses an entity that a change set has stored leniently, if its conflicts remain in the catalog `after` the set.
pub(crate) fn check_settled<T: Authored>(
    before: &TenantCatalog,
    after: &TenantCatalog,
    id: &str,
    actor: &Actor,
) -> Result<(), Refusal> {
    let Some(row) = T::table(after).by_id(id) else { return Ok(()) };
    check_shadowing(after, id, &row.body)?;

    let old = T::table(before).get(row.key).unwrap_or(row);
    // A revert defers the most conflicts, and none of them may remain after any set.
    let context = Context { tenant: after, actor, before: Some(&**old), is_exported: false, is_revert: true };

    let mut findings = Findings::default();
    row.body.clone().check(&context, &mut findings);
    check_name(&row.body, &context, &mut findings);
    Refusal::from_conflicts(findings.dependent.into_vec())
}

/// Reads a body without its unreadable parts, with stand-ins for missing required fields.
fn read_valid_parts<T: Authored>(value: &Value, faults: &[Fault]) -> Option<(T, Rest)> {
    let Value::Map(stand_in) = T::stand_in() else { return None };
    let mut rest = Rest::of(value.as_map()?, faults, |member| T::DEPENDENT.contains(&(member, member)));
    let body = rest.read(&stand_in)?;
    for (cause, consequence) in T::DEPENDENT {
        if rest.lacks(cause) {
            rest.distrust(consequence);
        }
    }
    Some((body, rest))
}

fn check_name<T: Authored>(body: &T, context: &Context<'_, T>, findings: &mut Findings) {
    if T::UNIQUE_NAME && T::table(context.tenant).is_name_taken(body.name(), context.key()) {
        let message = format!("another {} is named {:?}; choose a different name", T::KIND.noun(), body.name());
        findings.dependent.add_at("name", message);
    }
}

/// Refuses an id that is another entity's name, and a name that is another entity's id. Ids match first, so
/// requests, opt-outs, exclusions and revocations by that name would reach the wrong entity. O(log n).
fn check_shadowing<T: Authored>(tenant: &TenantCatalog, id: &str, body: &T) -> Result<(), Refusal> {
    if !matches!(
        T::KIND,
        EntityKind::Channel | EntityKind::Placement | EntityKind::Offer | EntityKind::Category | EntityKind::Site
    ) {
        return Ok(());
    }

    let table = T::table(tenant);
    let noun = T::KIND.noun();
    let name = body.name();
    let mut faults = Faults::new();
    if table.is_name_taken(id, table.key_of(id)) {
        let message = format!("the id {id:?} is the name of another {noun}; rename that {noun}, or use a different id");
        faults.add_at("id", message);
    }
    if name != id && table.key_of(name).is_some() {
        faults.add_at("name", format!("the name {name:?} is the id of another {noun}; choose a different name"));
    }
    Refusal::from_conflicts(faults.into_vec())
}

/// Stores a checked body. Cannot fail.
fn store<T: Authored>(
    tenant: &mut TenantCatalog,
    row: Entity<T::Key, T>,
    before: Option<&T>,
    new_category: Option<NewCategory>,
    stamp: &Stamp<'_>,
) -> Changed {
    let mut also = Vec::new();
    let mut effect = Vec::new();
    if let Some(category) = new_category {
        also.push((EntityKind::Category, category.id.clone()));
        make_category(tenant, category, stamp, &mut effect);
    }
    let id = row.id.clone();
    put(tenant, row, before, &mut effect);
    Changed { kind: Some(T::KIND), also, ..Changed::plain(&id, Touched::normalize(effect)) }
}

fn make_category(tenant: &mut TenantCatalog, new: NewCategory, stamp: &Stamp<'_>, effect: &mut Vec<Touched>) {
    let body = Value::map([("name", Value::text(&new.name))]);
    let body = Category::read(&body, &mut Faults::new()).expect("a category needs a name only");
    let key = tenant.categories.next_key().expect("the check left room for a category");
    count_slug(tenant, new.slug);
    let row = Entity { key, id: new.id, created_at: stamp.at, updated_at: stamp.at, revision: stamp.revision, body };
    put(tenant, row, None, effect);
}

/// Returns the id of a new category: `cat_` and the slug, with a number appended if that id is a name or was ever used.
pub(crate) fn derive_category_id(tenant: &TenantCatalog, slug: &str) -> String {
    let mut number = tenant.state.category_slugs.get(slug).copied().unwrap_or(0) + 1;
    loop {
        let id = if number == 1 { format!("cat_{slug}") } else { format!("cat_{slug}_{number}") };
        if !tenant.categories.is_id_used(&id) && !tenant.categories.is_name_taken(&id, None) {
            return id;
        }
        number += 1;
    }
}

fn count_slug(tenant: &mut TenantCatalog, slug: String) {
    *tenant.state.category_slugs.entry(slug).or_insert(0) += 1;
}
