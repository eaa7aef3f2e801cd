//! Reads the lines of an import of profiles.

use proffer_engine::keys::CustomerId;
use proffer_engine::profile::command::patch::ProfilePatch;
use proffer_engine::profile::command::table::{ProfileTable, TableBuilder};
use proffer_engine::value::{Scalar, Value};

use crate::context::request::RequestContext;
use crate::handlers::customers::profiles::{Replaces, read_patch};
use crate::problem::Problem;
use crate::wire::flat_profile::FlatProfile;
use crate::wire::lines::{self, BadLines, Line};

/// The valid lines of an import of profiles.
pub(super) enum Profiles {
    /// The usual case, which shards write faster: no line has a list, an object or any other special case.
    Table(ProfileTable),
    Patches(Vec<(CustomerId, ProfilePatch)>),
}

/// Reads an NDJSON body of profiles line by line, so that only one parsed line is in memory at a time. Returns the lines
/// without their values, and the valid ones as writes. A dry run keeps no writes.
pub(super) fn read_profiles(
    ctx: &RequestContext,
    body: &[u8],
    dry_run: bool,
    bad: &mut BadLines,
    pace: &dyn Fn(),
) -> Result<(Vec<Line>, Profiles), Problem> {
    let replace = ctx.query.flag("replace")?;
    let mut numbered = Vec::new();
    let mut table = TableBuilder::default();
    // The lines that are not in the table, each with its index. One bad line refuses the import, so no index is skipped.
    let mut others = Vec::new();
    let zone_attribute = ctx.view.catalog.settings().zone_attribute();
    let has_valid_zone =
        |profile: &FlatProfile<'_>| match zone_attribute.as_ref().and_then(|name| profile.attribute(name)) {
            Some(Scalar::Text(zone)) => ctx.view.snapshot.calendar().in_zone(zone).is_some(),
            other => other.is_none(),
        };
    lines::split(body, bad, pace, |number, text, bad| {
        let flat = FlatProfile::read(text).filter(has_valid_zone);
        let is_done = match flat {
            Some(profile) if !dry_run => profile.add_to(&mut table),
            Some(_) => true,
            None => false,
        };
        if !is_done {
            let Some(line) = lines::parse(number, text, bad) else { return };
            let patch = read_profile(ctx, &line, replace, bad).filter(|_| !dry_run);
            others.extend(patch.map(|patch| (numbered.len(), patch)));
        }
        numbered.push(Line { number, value: Value::Null });
    });

    let table = table.finish(ctx.tenant(), replace);
    let profiles =
        if others.is_empty() { Profiles::Table(table) } else { Profiles::Patches(interleave(&table, others)) };
    Ok((numbered, profiles))
}

/// Returns the patches of a table's rows, with the `others` at their indexes.
fn interleave(
    table: &ProfileTable,
    others: Vec<(usize, (CustomerId, ProfilePatch))>,
) -> Vec<(CustomerId, ProfilePatch)> {
    let mut rows = table.rows.iter().map(|row| (row.customer.clone(), table.patch(row)));
    let mut patches = Vec::with_capacity(rows.len() + others.len());
    for (index, patch) in others {
        patches.extend(rows.by_ref().take(index - patches.len()));
        patches.push(patch);
    }

    patches.extend(rows);
    patches
}

/// Reads the patch in one line. An invalid line is added to `bad`.
pub(super) fn read_profile(
    ctx: &RequestContext,
    line: &Line,
    replace: bool,
    bad: &mut BadLines,
) -> Option<(CustomerId, ProfilePatch)> {
    let replaces = if replace { Replaces::Both } else { Replaces::Nothing };
    bad.check(line.number, |faults| {
        if line.members().get("customerId").is_none_or(Value::is_null) {
            faults.add_at("customerId", "is required");
        }
        let (customer, patch) = read_patch(ctx, &line.value, replaces, faults)?;
        Some((customer?, patch))
    })
}
