//! `POST /code-pools/{id}/codes`: imports a list of personal promotion codes.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;

use axum::http::StatusCode;
use proffer_engine::catalog::change_sets::{Change, SetAction, Subject};
use proffer_engine::catalog::{CodePiece, EntityKind, Op, TenantCatalog};
use proffer_engine::fields::fault::{Faults, abbreviate};
use proffer_engine::limits::IMPORTED_CODES_MAX;
use proffer_engine::model::code_pool::{PoolKind, check_code};

use crate::auth::access::{ADMIN, Content, Route, Takes, bulk};
use crate::auth::tags;
use crate::context::request::{HandlerResult, RequestContext};
use crate::gate::Routes;
use crate::handlers::catalog::change_sets::{self, ChangeSetLink};
use crate::handlers::pausing::run_with_pauses;
use crate::ids::random_bits;
use crate::problem::Problem;
use crate::response::{at_revision, json, json_ok, schema_of};

pub(super) fn routes(routes: Routes) -> Routes {
    // The refusal of a duplicate confirms a personal code, which an editor can neither read nor check.
    routes.tag(tags::entities(EntityKind::CodePool)).on(
        Route { writes_catalog: true, ..bulk("POST", "/api/v1/code-pools/{id}/codes", ADMIN) }
            .summary("Import codes")
            .description(
                "Adds codes to a pool of the kind `imported`, one for each line. If a code is invalid or is a duplicate, the \
                 error names its line, and nothing is stored. You cannot read the codes back.\n\nIf your tenant requires \
                 approval, the call returns 202 with a draft.",
            )
            .request(Takes::Text)
            .answers(&[200, 202], Content::Json(schema_of::<ImportedCodes>)),
        import,
    )
}

/// The result of an import of codes.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct ImportedCodes {
    /// The number of codes that this call has added. It is 0 if the codes wait in a draft.
    added: usize,
    /// The number of codes that the pool now has, including those that customers were given.
    total: u64,
    /// Only in a 202 response: the draft that adds the codes once it is approved and published.
    #[serde(skip_serializing_if = "Option::is_none")]
    change_set: Option<ChangeSetLink>,
}

async fn import(ctx: Arc<RequestContext>) -> HandlerResult {
    let id = ctx.param("id").to_owned();
    let pool = ctx.view.catalog.code_pools().by_id(&id).ok_or_else(|| Problem::not_found(format!("code pool {id}")))?;
    if pool.body.kind != PoolKind::Imported {
        return Err(Problem::invalid(
            "/id",
            format!(
                "is a {} pool, but codes can be added only to a pool of the kind \"imported\"",
                pool.body.kind.as_str()
            ),
        ));
    }

    let stored = ctx.view.catalog.imported_count(pool.key);
    let salt = random_bits(&*ctx.app.config.entropy).to_le_bytes();
    let (added, (hash, pieces)) = run_with_pauses(&ctx, move |ctx, pause| {
        let text =
            std::str::from_utf8(&ctx.body).map_err(|_| Problem::invalid("", "the list of codes must be UTF-8 text"))?;
        let codes = read(text, IMPORTED_CODES_MAX - stored, &ctx.view.catalog, pause)?;
        Ok((codes.len(), CodePiece::with_hash(&codes, salt, &ctx.view.catalog)))
    })
    .await?;

    // One piece at a time, so that an emergency exclusion waits for at most one.
    for piece in pieces {
        ctx.handle().change(ctx.command(Op::PutCodes { pool: id.clone(), piece }), ctx.deadline).await?;
    }

    if !ctx.view.catalog.settings().require_approval {
        let changed = ctx.handle().change(ctx.command(Op::AddCodes { pool: id, hash }), ctx.deadline).await?;
        let imported = ImportedCodes { added, total: stored + added as u64, change_set: None };
        return Ok(at_revision(json_ok(&imported), changed.revision));
    }

    let name = format!("Add codes to {}", abbreviate(&pool.body.name, 80));
    let changes = vec![Change { codes: Some(hash), ..Change::of(&Subject::Entity(EntityKind::CodePool, id)) }].into();
    let (link, changed) = change_sets::store(&ctx, SetAction::Propose { name, changes }).await?;
    let drafted = ImportedCodes { added: 0, total: stored, change_set: Some(link) };
    Ok(at_revision(json(StatusCode::ACCEPTED, &drafted), changed.revision))
}

/// Returns at most `room` codes from the lines of `text`. Skips blank lines, and usual headers such as `code`.
///
/// # Errors
/// Names each line whose code is invalid, or equals another line's or one of the tenant's in any case. Never names a code.
fn read<'t>(text: &'t str, room: u64, catalog: &TenantCatalog, pause: &dyn Fn()) -> Result<Vec<&'t str>, Problem> {
    let is_header = |code: &str| ["code", "codes", "column1"].iter().any(|header| code.eq_ignore_ascii_case(header));
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim).zip(1_usize..);
    let mut codes = Vec::new();
    let mut line_of = HashMap::new();
    let mut faults = Faults::new();
    let mut fault = |line: usize, message: &dyn Fn() -> String| {
        faults.within("lines", |faults| faults.add_at_with(&line.to_string(), message))
    };

    for (code, line) in lines.filter(|(code, _)| !(code.is_empty() || is_header(code))) {
        pause();
        if codes.len() as u64 == room {
            return Err(Problem::invalid(
                "",
                format!(
                    "the pool would exceed its limit of {IMPORTED_CODES_MAX} codes; send at most {room} more, or use \
                     another pool"
                ),
            ));
        }
        codes.push(code);

        match (check_code(code).and(check_spreadsheet_cell(code)), line_of.entry(code.to_ascii_uppercase())) {
            (Err(reason), _) => fault(line, &|| format!("the code on line {line} {reason}")),
            (Ok(()), Entry::Occupied(first)) => {
                fault(line, &|| format!("line {line} repeats the code on line {}; remove one of them", first.get()))
            }
            (Ok(()), Entry::Vacant(entry)) => drop(entry.insert(line)),
        }
    }

    let has_digit = |code: &&str| code.contains(|letter: char| letter.is_ascii_digit());
    // An invalid first code is not in `line_of`, and its line has a fault already.
    if let [first, others @ ..] = &codes[..]
        && (!has_digit(first) && !others.is_empty() && others.iter().all(has_digit))
        && let Some(&line) = line_of.get(&first.to_ascii_uppercase())
    {
        fault(line, &|| format!("line {line} looks like a header; remove it, or move it down if it is a code"));
    }

    let shared = catalog.code_pools().iter().filter_map(|pool| Some((pool.key, pool.body.code.as_deref()?)));
    let live = shared.chain(catalog.imported_codes()).map(|found| (found, "the pool"));
    let drafted = catalog.drafted_codes().map(|found| (found, "an unpublished change set for the pool"));
    for ((pool, code), place) in live.chain(drafted) {
        pause();
        if let Some((line, pool)) = line_of.get(&code.to_ascii_uppercase()).zip(catalog.code_pools().get(pool)) {
            fault(*line, &|| {
                format!("the code on line {line} is already in {place} {:?}; remove the line", pool.body.name)
            });
        }
    }

    if codes.is_empty() {
        faults.add("the request has no codes; send one code on each line");
    }
    Problem::check(faults).map(|()| codes)
}

/// Refuses what a spreadsheet leaves of a code: an error such as `#N/A`, or a rounded number such as `4.00638E+12`.
fn check_spreadsheet_cell(code: &str) -> Result<(), String> {
    let code = code.to_ascii_uppercase();
    let is_error = ["#N/A", "#NV", "N/A", "NULL"].contains(&&*code)
        || code.starts_with('#') && code.ends_with(['!', '?', '#'])
        || code.starts_with("ERR:");
    let is_rounded = code.contains(['.', '+']) && code.parse::<f64>().is_ok();
    if is_error || is_rounded {
        Err("was damaged by a spreadsheet; format its column as text, and export the codes again".to_owned())
    } else {
        Ok(())
    }
}
