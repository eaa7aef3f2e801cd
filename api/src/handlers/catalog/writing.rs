//! Bulk writes of opt-outs and rows that have passed validation.

use std::collections::BTreeMap;

use futures_util::FutureExt;
use proffer_cluster::client::in_batches;
use proffer_cluster::types::error::Error;
use proffer_engine::catalog::{EntityKind, Op};
use proffer_engine::keys::{CustomerId, OptOut};
use proffer_engine::limits::{CHANGE_PIECE_BYTES, ID_BYTES_MAX};
use proffer_engine::profile::command::patch::ProfilePatch;
use proffer_engine::profile::command::{LeftBehind, Sharing};
use proffer_engine::profile::state::suppression::parse_hashed_id;
use proffer_engine::value::Value;

use crate::context::request::RequestContext;
use crate::handlers::catalog::rows;
use crate::problem::Problem;
use crate::wire::lines::{BadLines, Line};
use crate::wire::opt_outs::parse_time;

/// The opt-outs of an import, resolved in the catalog that its trial has left.
#[derive(Default)]
pub(super) struct OptOuts {
    /// The patch of each line.
    pub(super) patches: Vec<(CustomerId, ProfilePatch)>,
    /// The kind and id of each named entity that the import creates, by its key in the trial.
    pub(super) created: BTreeMap<OptOut, (EntityKind, String)>,
    /// The places of the patches that still lack their opt-out, by the kind and id that has no key yet.
    pub(super) absent: BTreeMap<(EntityKind, String), Vec<usize>>,
}

impl OptOuts {
    /// Returns the patches, with reserved keys instead of the trial's keys, which other entities may get.
    async fn reserve_keys(mut self, ctx: &RequestContext) -> Result<Vec<(CustomerId, ProfilePatch)>, Problem> {
        let mut by_kind = BTreeMap::<EntityKind, Vec<String>>::new();
        for (kind, id) in self.created.values().chain(self.absent.keys()) {
            by_kind.entry(*kind).or_default().push(id.clone());
        }
        for (kind, ids) in by_kind {
            for chunk in ids.chunks(CHANGE_PIECE_BYTES / ID_BYTES_MAX) {
                let command = ctx.command(Op::ReserveKeys { kind, ids: chunk.to_vec() });
                let revision = ctx.handle().change(command, ctx.deadline).await?.revision;
                ctx.handle().wait_for_revision(ctx.tenant(), revision, ctx.deadline).await?;
            }
        }

        let view = ctx.renewed()?.view;
        for scope in self.patches.iter_mut().flat_map(|(_, patch)| &mut patch.opt_outs.add) {
            if let Some((kind, id)) = self.created.get(&*scope) {
                *scope = view.catalog.scopes_of(*kind, id).first().copied().ok_or(proffer_cluster::Error::Unknown)?;
            }
        }
        for ((kind, id), places) in &self.absent {
            let scope = view.catalog.scopes_of(*kind, id).first().copied().ok_or(proffer_cluster::Error::Unknown)?;
            for place in places {
                self.patches[*place].1.opt_outs.add.push(scope);
            }
        }
        Ok(self.patches)
    }
}

/// Writes opt-outs. Returns the number of lines that were skipped because they have only the hash of an erased id.
pub(super) async fn write_opt_outs(
    ctx: &RequestContext,
    opt_outs: OptOuts,
    kind: Option<&str>,
    lines: &[Line],
) -> Result<usize, Problem> {
    let mut patches = Box::pin(opt_outs.reserve_keys(ctx)).await?;

    let exported_at = |line: &Line| parse_time(line.members().get("exportedAt")?.as_text()?);
    let erasures = match lines.iter().filter_map(exported_at).min() {
        Some(oldest) => Some(ctx.handle().erasures_after(oldest, ctx.deadline).await?),
        None => None,
    };

    let since_export = |line: &Line| erasures.as_ref().zip(exported_at(line));
    let sharings = Vec::from_iter(lines.iter().map(|line| match since_export(line) {
        Some((erasures, at)) => erasures.without_erased(at, ctx.tenant(), &sharing_of(line)),
        None => sharing_of(line),
    }));

    let mut skipped = 0;
    let mut receivers = Vec::new();
    let mut suppressions = Vec::new();
    for (index, ((line, sharing), (customer, patch))) in lines.iter().zip(&sharings).zip(&mut patches).enumerate() {
        if patch.opt_outs.add.is_empty() {
            continue;
        }

        let erased_at = since_export(line).and_then(|(erasures, at)| erasures.after(at, ctx.tenant(), customer));
        if parse_hashed_id(&customer.0).is_some() {
            skipped += 1;
            patch.opt_outs.add.clear();
        } else if erased_at.is_some() {
            suppressions.push(keep_suppressed(ctx, customer, patch).boxed());
        } else {
            receivers.extend(sharing.named_receivers().map(|receiver| (index, receiver)));
        }
    }
    in_batches(suppressions).await?;

    // An alias passes an inherited opt-out on to its person, whose own line must come first because it says more.
    for is_inherited in [false, true] {
        let of_lines = sharings.iter().cloned().zip(&mut patches);
        let shared = of_lines
            .filter(|(sharing, _)| *sharing != Sharing::default() && sharing.inherited_from.is_some() == is_inherited);
        let writes = shared.map(|(sharing, (customer, patch))| keep_shared(ctx, (customer, sharing), patch).boxed());
        in_batches(writes.collect()).await?;
    }

    let written = write_with_receivers(ctx, patches, &receivers).await;
    written.map_err(|error| part_written(error, kind, lines))?;
    Ok(skipped)
}

/// Writes the patch of each line, and creates the profiles of the customers in `givenTo`, so that the next export can name
/// them too. Each of the `receivers` has the index of its line, which counts as refused if the profile has no room.
async fn write_with_receivers(
    ctx: &RequestContext,
    patches: Vec<(CustomerId, ProfilePatch)>,
    receivers: &[(usize, &CustomerId)],
) -> Result<(), Error> {
    let asked = patches.len();
    let mut refused = refusals(ctx.handle().patch_profiles(ctx.tenant(), patches, ctx.deadline).await)?;
    let mut cause = refused.values().next().cloned();

    // This comes last, because a full quota must not keep an opt-out from being stored.
    let creation = ProfilePatch { creates: true, ..ProfilePatch::default() };
    let creations = receivers.iter().map(|(_, id)| ((*id).clone(), creation.clone())).collect();
    let created = ctx.handle().patch_profiles(ctx.tenant(), creations, ctx.deadline).await;

    for (place, error) in refusals(created).map_err(|_| Error::Unknown)? {
        let (line, id) = receivers[place];
        let reason = Problem::from(error.clone()).detail();
        let message = format!(
            "the opt-out is stored, but import this line again, because {:?} in givenTo could not be created: {reason}",
            id.0
        );
        refused.entry(line).or_insert(Error::Invalid(message));
        cause.get_or_insert(error);
    }

    let Some(cause) = cause else { return Ok(()) };
    let applied = asked - refused.len();
    Err(Error::Partial { applied, asked, refused: refused.into_iter().collect(), cause: Box::new(cause) })
}

/// Returns the refused items of a bulk write by their index. Fails unless all other items were applied.
fn refusals(written: Result<usize, Error>) -> Result<BTreeMap<usize, Error>, Error> {
    match written {
        Ok(_) => Ok(BTreeMap::new()),
        Err(Error::Partial { applied, asked, refused, .. }) if applied + refused.len() == asked => {
            Ok(refused.into_iter().collect())
        }
        Err(error) => Err(error),
    }
}

/// Stores the opt-outs of `patch` without the erased `id`, and removes them from the patch. If the id is in use again,
/// they stay in the patch.
async fn keep_suppressed(ctx: &RequestContext, id: &CustomerId, patch: &mut ProfilePatch) -> Result<(), Error> {
    if ctx.handle().suppress_erased(ctx.tenant(), id, &patch.opt_outs.add, ctx.deadline).await? {
        patch.opt_outs.add.clear();
    }
    Ok(())
}

/// Reads `givenTo` and `inheritedFrom` of a valid line.
fn sharing_of(line: &Line) -> Sharing {
    let members = line.members();
    let listed = members.get("givenTo").and_then(Value::as_list).unwrap_or_default();
    let given_to = listed.iter().filter_map(Value::as_text).map(CustomerId::new).collect();
    let inherited_from =
        members.get("inheritedFrom").and_then(Value::as_text).filter(|id| parse_hashed_id(id).is_none());
    Sharing { given_to, inherited_from: inherited_from.map(CustomerId::new) }
}

/// Gives `id` the opt-outs of `patch` as ones that it shares with other customers, and removes them from the patch.
/// If the shard refuses that, for example because `id` leads to another customer, they stay in the patch.
async fn keep_shared(
    ctx: &RequestContext,
    (id, sharing): (&CustomerId, Sharing),
    patch: &mut ProfilePatch,
) -> Result<(), Error> {
    if patch.opt_outs.add.is_empty() {
        return Ok(());
    }

    let mut left = LeftBehind::default();
    left.opt_outs.clone_from(&patch.opt_outs.add);

    match ctx.handle().import_left_behind(ctx.tenant(), (id, sharing), left, ctx.deadline).await {
        Err(Error::Moved { .. } | Error::Invalid(_) | Error::QuotaExceeded(_)) => Ok(()),
        imported => imported.map(|()| patch.opt_outs.add.clear()),
    }
}

pub(super) async fn write_rows(
    ctx: &RequestContext,
    schema: &str,
    kind: Option<&str>,
    lines: &[Line],
) -> Result<usize, Problem> {
    let view = ctx.handle().tenant(ctx.tenant());
    let catalog = &view.as_ref().unwrap_or(&ctx.view).catalog;
    let schema = rows::schema(ctx, catalog, schema)?;
    let mut bad = BadLines::default();
    let rows = rows::check(catalog, &schema, lines, ctx.query.flag("replace")?, &mut bad, &|| ())?;
    bad.into_result()?;
    rows::write(ctx, rows, kind, lines).await
}

/// Builds the problem for a failed bulk write, including the rejected lines.
pub fn part_written(error: proffer_cluster::Error, kind: Option<&str>, lines: &[Line]) -> Problem {
    let proffer_cluster::Error::Partial { applied, asked, refused, cause } = error else { return error.into() };
    let number = |index: usize| lines.get(index).map_or(index + 1, |line| line.number);
    let refusals = refused.into_iter().map(|(index, error)| (number(index), Problem::from(error)));
    partly_refused((*cause).into(), (applied, asked), kind, refusals)
}

/// Builds the problem for a bulk write that has `applied` some of the `asked` lines. Each refusal has its line's number.
pub fn partly_refused(
    cause: Problem,
    (applied, asked): (usize, usize),
    kind: Option<&str>,
    refusals: impl IntoIterator<Item = (usize, Problem)>,
) -> Problem {
    let mut bad = BadLines::default();
    if let Some(kind) = kind {
        bad.of_kind(kind);
    }
    for (number, problem) in refusals {
        bad.add(number, problem.into_faults());
    }
    Problem::Partial { cause: Box::new(cause), applied, asked, lines: bad.into_listed(), stored: Vec::new() }
}
