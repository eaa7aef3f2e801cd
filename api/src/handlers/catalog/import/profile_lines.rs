//! Reads the lines of an import of profiles.

use proffer_engine::keys::CustomerId;
use proffer_engine::profile::command::patch::ProfilePatch;
use proffer_engine::value::{Scalar, Value};

use crate::context::request::RequestContext;
use crate::handlers::customers::profiles::{Replaces, read_patch};
use crate::problem::Problem;
use crate::wire::flat_profile::FlatProfile;
use crate::wire::lines::{self, BadLines, Line};

/// Reads an NDJSON body of profiles line by line, so that only one parsed line is in memory at a time. Returns the lines
/// without their values, and the patches of the valid lines. A dry run keeps no patches.
pub(super) fn read_profiles(
    ctx: &RequestContext,
    body: &[u8],
    dry_run: bool,
    bad: &mut BadLines,
    pace: &dyn Fn(),
) -> Result<(Vec<Line>, Vec<(CustomerId, ProfilePatch)>), Problem> {
    let replace = ctx.query.flag("replace")?;
    let mut numbered = Vec::new();
    let mut patches = Vec::new();
    let zone_attribute = ctx.view.catalog.settings().zone_attribute();
    let has_valid_zone =
        |profile: &FlatProfile<'_>| match zone_attribute.as_ref().and_then(|name| profile.attribute(name)) {
            Some(Scalar::Text(zone)) => ctx.view.snapshot.calendar().in_zone(zone).is_some(),
            other => other.is_none(),
        };
    lines::split(body, bad, pace, |number, text, bad| {
        if let Some(profile) = FlatProfile::read(text).filter(has_valid_zone) {
            patches.extend((!dry_run).then(|| profile.into_patch(replace)));
        } else {
            let Some(line) = lines::parse(number, text, bad) else { return };
            patches.extend(read_profile(ctx, &line, replace, bad).filter(|_| !dry_run));
        }
        numbered.push(Line { number, value: Value::Null });
    });
    Ok((numbered, patches))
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
