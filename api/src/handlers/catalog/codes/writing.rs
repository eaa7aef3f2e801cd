//! Imports and revokes personal codes. Both stage a list in the catalog, and then add it to the pool or to a draft.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use axum::http::StatusCode;
use proffer_cluster::types::error::Error;
use proffer_engine::catalog::change_sets::{Change, SetAction, Subject};
use proffer_engine::catalog::{CodeId, CodePiece, CodeUpload, EntityKind, Op};
use proffer_engine::fields::fault::{Faults, abbreviate};
use proffer_engine::keys::{CustomerId, PoolKey, Revision};
use proffer_engine::limits::{IMPORTED_CODES_MAX, REVOKED_CODES_PER_CALL};
use proffer_engine::model::code_pool::{CodeState, PoolKind};
use proffer_engine::profile::state::codes::PersonalCode;

use super::Pool;
use super::file::{CodeFile, Line, add_fault, check_lines};
use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::catalog::change_sets::{self, ChangeSetLink};
use crate::handlers::pausing::run_with_pauses;
use crate::ids::random_bits;
use crate::problem::Problem;
use crate::response::{at_revision, json, json_ok};

/// The result of an import of codes.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImportedCodes {
    /// The number of codes that this call has added. It is 0 if the codes wait in a draft.
    pub added: usize,
    /// The number of imported codes that the pool now has, in any state.
    pub total: u64,
    /// Only in a 202 response: the draft that adds the codes once it is approved and published.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change_set: Option<ChangeSetLink>,
}

/// The result of a revocation of codes.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RevokedCodes {
    /// The number of codes that this call has revoked, without those that were revoked before. It is 0 if they wait in a draft.
    pub revoked: usize,
    /// Only in a 202 response: the draft that revokes the codes once it is approved and published.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change_set: Option<ChangeSetLink>,
}

/// A code that an import gives to a customer.
struct Grant {
    line: usize,
    owner: CustomerId,
    code: PersonalCode,
}

pub(super) async fn import(ctx: Arc<RequestContext>) -> HandlerResult {
    let pool = Pool::of(&ctx)?;
    let stored = ctx.view.catalog.code_counts(pool.key).imported;

    let (count, upload, grants) = run_with_pauses(&ctx, move |ctx, pause| {
        let lines = read_new_codes(ctx, pool.key, pause)?;
        let codes: Vec<_> = lines.iter().map(|line| (line.code.as_str(), line.state)).collect();
        let upload = CodeUpload::of_codes(&codes, pool.cap, salt(ctx), &ctx.view.catalog);

        let grants = upload.owned.iter().filter_map(|&(place, id)| {
            let code = PersonalCode { offer: pool.offer, cap: pool.cap, id };
            Some(Grant { line: lines[place].number, owner: lines[place].owner.clone()?, code })
        });
        let grants: Vec<Grant> = grants.collect();
        Ok((lines.len(), upload, grants))
    })
    .await?;

    // The owners come before the last step, so that no failure leaves a code without its owner.
    stage(&ctx, upload.pieces).await?;
    if let Err(problem) = grant(&ctx, &grants).await {
        withdraw(&ctx, &grants).await;
        return Err(problem);
    }

    // After any other failure, the codes may be in the pool.
    let result = add_or_draft(&ctx, pool.key, upload.hash, "Add codes to").await;
    if result.as_ref().is_err_and(|problem| problem.status().is_client_error()) {
        withdraw(&ctx, &grants).await;
    }
    let (change_set, revision) = result?;

    let added = if change_set.is_some() { 0 } else { count };
    let status = status_of(change_set.as_ref());
    Ok(at_revision(json(status, &ImportedCodes { added, total: stored + added as u64, change_set }), revision))
}

pub(super) async fn revoke(ctx: Arc<RequestContext>) -> HandlerResult {
    let pool = Pool::of(&ctx)?;
    let catalog = &ctx.view.catalog;
    let ids = run_with_pauses(&ctx, move |ctx, pause| read_known_codes(ctx, pool.key, pause)).await?;

    let state_of = |id| PersonalCode { offer: pool.offer, cap: pool.cap, id }.state(catalog);
    let count = ids.iter().filter(|id| state_of(**id) != Some(CodeState::Revoked)).count();
    // A direct revocation is repeated, because the earlier one may not have reached every node yet.
    if count == 0 && catalog.settings().require_approval {
        return Ok(json_ok(&RevokedCodes { revoked: 0, change_set: None }));
    }

    let upload = CodeUpload::of_revocations(ids.into_iter().collect(), pool.cap, salt(&ctx), catalog);
    stage(&ctx, upload.pieces).await?;
    let (change_set, revision) = add_or_draft(&ctx, pool.key, upload.hash, "Revoke codes of").await?;

    let revoked = if change_set.is_some() { 0 } else { count };
    let status = status_of(change_set.as_ref());
    Ok(at_revision(json(status, &RevokedCodes { revoked, change_set }), revision))
}

fn salt(ctx: &RequestContext) -> [u8; 16] {
    random_bits(&*ctx.app.config.entropy).to_le_bytes()
}

fn status_of(draft: Option<&ChangeSetLink>) -> StatusCode {
    if draft.is_some() { StatusCode::ACCEPTED } else { StatusCode::OK }
}

async fn stage(ctx: &RequestContext, pieces: Vec<CodePiece>) -> Result<(), Problem> {
    // One piece at a time, so that an emergency exclusion waits for at most one.
    for piece in pieces {
        let pool = ctx.param("id").to_owned();
        ctx.handle().change(ctx.command(Op::PutCodes { pool, piece }), ctx.deadline).await?;
    }
    Ok(())
}

/// Writes the codes of a staged list into their owners' profiles. They do not work yet, so a failure has no partial effect.
async fn grant(ctx: &RequestContext, grants: &[Grant]) -> Result<(), Problem> {
    match ctx.handle().grant_codes(ctx.tenant(), by_owner(grants), false, ctx.deadline).await {
        Ok(_) => Ok(()),
        Err(Error::Partial { refused, cause, .. }) if matches!(*cause, Error::Invalid(_)) => {
            let mut faults = Faults::new();
            for (place, error) in refused {
                let line = grants[place].line;
                add_fault(&mut faults, line, || {
                    format!("the code on line {line} cannot be given to its owner: {error}")
                });
            }
            check_lines(faults).and(Err((*cause).into()))
        }
        Err(Error::Partial { cause, .. }) => Err((*cause).into()),
        Err(error) => Err(error.into()),
    }
}

/// Takes back the codes of a failed import, so that it leaves no new profiles. A code that remains never works.
async fn withdraw(ctx: &RequestContext, grants: &[Grant]) {
    _ = ctx.handle().grant_codes(ctx.tenant(), by_owner(grants), true, ctx.deadline).await;
}

fn by_owner(grants: &[Grant]) -> Vec<(CustomerId, PersonalCode)> {
    grants.iter().map(|grant| (grant.owner.clone(), grant.code)).collect()
}

/// Adds a staged list to its pool. If the tenant requires approval, stores and returns a draft instead, named after `action`.
async fn add_or_draft(
    ctx: &Arc<RequestContext>,
    pool: PoolKey,
    hash: String,
    action: &str,
) -> Result<(Option<ChangeSetLink>, Revision), Problem> {
    let id = ctx.param("id").to_owned();
    if !ctx.view.catalog.settings().require_approval {
        let changed = ctx.handle().change(ctx.command(Op::AddCodes { pool: id, hash }), ctx.deadline).await?;
        return Ok((None, changed.revision));
    }

    let name = format!("{action} {}", abbreviate(name_of(ctx, pool), 80));
    let changes = vec![Change { codes: Some(hash), ..Change::of(&Subject::Entity(EntityKind::CodePool, id)) }].into();
    let (link, changed) = change_sets::store(ctx, SetAction::Propose { name, changes }).await?;
    Ok((Some(link), changed.revision))
}

fn name_of(ctx: &RequestContext, pool: PoolKey) -> &str {
    ctx.view.catalog.code_pools().get(pool).map_or("", |pool| &pool.body.name)
}

/// Returns the lines of an import.
///
/// # Errors
/// Names each line that is invalid, or whose code equals another line's or one of the tenant's in any case.
fn read_new_codes(ctx: &RequestContext, pool: PoolKey, pause: &dyn Fn()) -> Result<Vec<Line>, Problem> {
    let catalog = &ctx.view.catalog;
    let CodeFile { lines, has_columns, mut faults } = CodeFile::read(&ctx.body, pause)?;
    let room = IMPORTED_CODES_MAX.saturating_sub(catalog.code_counts(pool).imported);
    if lines.len() as u64 > room {
        return Err(Problem::invalid(
            "",
            format!(
                "the pool would exceed its limit of {IMPORTED_CODES_MAX} codes; send at most {room} more, or use another pool"
            ),
        ));
    }

    let has_digit = |line: &Line| line.code.contains(|letter: char| letter.is_ascii_digit());
    if let [first, others @ ..] = &lines[..]
        && (!has_columns && !has_digit(first) && !others.is_empty() && others.iter().all(has_digit))
    {
        let line = first.number;
        add_fault(&mut faults, line, || {
            format!("line {line} looks like a header; remove it, or move it down if it is a code")
        });
    }

    let takes_free_codes = catalog.code_pools().get(pool).is_some_and(|pool| pool.body.kind == PoolKind::Imported);
    let mut line_of = HashMap::new();
    for &Line { number: line, ref code, state, .. } in &lines {
        pause();
        if state == CodeState::Free && !takes_free_codes {
            add_fault(&mut faults, line, || {
                format!("the code on line {line} is free, but this pool generates its free codes; use an imported pool")
            });
        }
        match line_of.entry(code.to_ascii_uppercase()) {
            Entry::Occupied(first) => add_fault(&mut faults, line, || {
                format!("line {line} repeats the code on line {}; remove one of them", first.get())
            }),
            Entry::Vacant(entry) => _ = entry.insert(line),
        }
    }

    let generated = ctx.handle().generated_codes(&ctx.view);
    let generated =
        lines.iter().inspect(|_| pause()).filter_map(|line| Some((generated.find(&line.code)?.0, &*line.code)));
    let shared = catalog.code_pools().iter().filter_map(|pool| Some((pool.key, pool.body.code.as_deref()?)));
    let live = shared.chain(catalog.imported_codes()).chain(generated).map(|found| (found, "the pool"));
    let drafted = catalog.drafted_codes().map(|found| (found, "an unpublished change set for the pool"));
    for ((pool, code), place) in live.chain(drafted) {
        pause();
        if let Some(&line) = line_of.get(&code.to_ascii_uppercase()) {
            add_fault(&mut faults, line, || {
                format!("the code on line {line} is already in {place} {:?}; remove the line", name_of(ctx, pool))
            });
        }
    }

    check_lines(faults).map(|()| lines)
}

/// Returns the ids of the codes to revoke.
///
/// # Errors
/// Names each line that is invalid, or whose code is not in the pool.
fn read_known_codes(ctx: &RequestContext, pool: PoolKey, pause: &dyn Fn()) -> Result<BTreeSet<CodeId>, Problem> {
    let CodeFile { lines, has_columns, mut faults } = CodeFile::read(&ctx.body, pause)?;

    // An export in which only some rows have the state `revoked` would lose all its codes, and that cannot be undone.
    if has_columns {
        let message = "the file has several columns, but every listed code would be revoked, whatever its state; \
                       send only the codes to revoke, one on each line";
        return Err(Problem::invalid("", message));
    }
    if lines.len() > REVOKED_CODES_PER_CALL {
        let message = format!("the request has more than {REVOKED_CODES_PER_CALL} codes; revoke them in several calls");
        return Err(Problem::invalid("", message));
    }

    let mut imported: HashMap<_, _> = lines.iter().map(|line| (line.code.to_ascii_uppercase(), None)).collect();
    for (id, code) in ctx.view.catalog.codes_from(pool, CodeId::default()) {
        pause();
        if let Some(found) = imported.get_mut(&code.to_ascii_uppercase()) {
            *found = Some(id);
        }
    }

    let generated = ctx.handle().generated_codes(&ctx.view);
    let mut ids = BTreeSet::new();
    for &Line { number: line, ref code, .. } in &lines {
        pause();
        let of_generated = || generated.find(code).filter(|(found, _)| *found == pool).map(|(_, id)| id);
        match imported.get(&code.to_ascii_uppercase()).copied().flatten().or_else(of_generated) {
            Some(id) => _ = ids.insert(id),
            None => add_fault(&mut faults, line, || {
                format!("the code on line {line} is not in this pool; correct or remove the line")
            }),
        }
    }

    check_lines(faults).map(|()| ids)
}
