//! Checks and writes the customer data of an import: profiles, opt-outs, rows and history.

use std::collections::BTreeSet;
use std::mem::take;

use proffer_engine::catalog::change_sets::Subject;
use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::profile::command::patch::ProfilePatch;
use proffer_engine::value::Value;

use super::body::Kind;
use super::history;
use super::plan::Plan;
use super::profile_lines::{Profiles, read_profile, read_profiles};
use crate::auth::access::{LOAD, WRITE, allows, check_imports_customers};
use crate::context::request::RequestContext;
use crate::handlers::catalog::rows::{self, Rows};
use crate::handlers::catalog::writing::{OptOuts, part_written, write_opt_outs, write_rows};
use crate::handlers::customers::preferences::{self, Target};
use crate::problem::Problem;
use crate::wire::lines::{BadLines, Line};

/// Lines of customer data that are written together.
pub(super) struct CustomerData {
    pub(super) batch: usize,
    pub(super) lines: Vec<Line>,
    /// True if the lines can be written only after the import's change set is published.
    pub(super) needs_set: bool,
    writes: Writes,
}

enum Writes {
    /// Lines that are not checked yet.
    Unchecked(Kind),
    Profiles(Profiles),
    OptOuts(OptOuts),
    History(history::Planned),
    /// Rows of the named schema. They are validated again when they are written.
    Rows(String),
}

impl CustomerData {
    pub(super) fn is_opt_outs(&self) -> bool {
        matches!(self.writes, Writes::OptOuts(_))
    }
}

impl Plan {
    /// Adds parsed lines, which [`Plan::check_customers`] checks later.
    pub(super) fn add_customer_lines(
        &mut self,
        ctx: &RequestContext,
        batch: usize,
        kind: Kind,
        lines: Vec<Line>,
    ) -> Result<(), Problem> {
        self.check_request(ctx, &kind)?;
        self.customers.push(CustomerData { batch, lines, needs_set: false, writes: Writes::Unchecked(kind) });
        Ok(())
    }

    /// Adds and checks an NDJSON body of profiles or history, without keeping its parsed lines.
    pub(super) fn add_customer_stream(
        &mut self,
        ctx: &RequestContext,
        name: &str,
        kind: Kind,
        body: &[u8],
        pace: &dyn Fn(),
    ) -> Result<(), Problem> {
        self.check_request(ctx, &kind)?;
        let (lines, skipped, writes) = if kind == Kind::Profiles {
            let (lines, profiles) = read_profiles(ctx, body, self.dry_run, &mut self.bad, pace)?;
            (lines, 0, Writes::Profiles(profiles))
        } else {
            let (lines, planned) = history::read(ctx, body, self.dry_run, &mut self.bad, pace);
            (lines, planned.skipped, Writes::History(planned))
        };

        let batch = self.add_result(name, lines.len() + skipped);
        self.customers.push(CustomerData { batch, lines, needs_set: false, writes });
        Ok(())
    }

    fn check_request(&self, ctx: &RequestContext, kind: &Kind) -> Result<(), Problem> {
        if !allows(LOAD, &ctx.identity.roles) {
            return Err(Problem::Forbidden(
                "importing customer data needs the role channel, editor or admin".to_owned(),
            ));
        }
        if matches!(kind, Kind::Profiles | Kind::History) {
            check_imports_customers(&ctx.identity.roles)?;
        }

        let reason = match kind {
            Kind::OptOuts if self.replace => "opt-outs, because an import never removes an opt-out",
            Kind::History if self.replace => "history, because an import only adds records",
            _ => return Ok(()),
        };
        Err(Problem::invalid("/query/replace", format!("cannot be used for {reason}; leave it out")))
    }

    /// Checks the customer data against the catalog `after` the import. Fails if any line of the import is invalid.
    pub(super) fn check_customers(
        &mut self,
        ctx: &RequestContext,
        after: &TenantCatalog,
        pace: &dyn Fn(),
    ) -> Result<(), Problem> {
        for mut data in take(&mut self.customers) {
            match self.check_lines(ctx, after, &mut data, pace) {
                // The schema of rows may be missing because its own line is invalid.
                Err(missing @ Problem::NotFound(_)) => return take(&mut self.bad).into_result().and(Err(missing)),
                checked => checked?,
            }
            if let Writes::History(planned) = &mut data.writes {
                self.results[data.batch].unchanged = planned.skipped;
                self.results[data.batch].all_warnings = take(&mut planned.warnings);
            }
            self.customers.push(data);
        }
        take(&mut self.bad).into_result()
    }

    fn check_lines(
        &mut self,
        ctx: &RequestContext,
        after: &TenantCatalog,
        data: &mut CustomerData,
        pace: &dyn Fn(),
    ) -> Result<(), Problem> {
        let Writes::Unchecked(kind) = &data.writes else { return Ok(()) };
        let live = &*ctx.view.catalog;
        let replace = self.replace;
        let bad = self.bad_of(data.batch);

        data.writes = match kind {
            Kind::Profiles => {
                let paced = data.lines.iter().inspect(|_| pace());
                Writes::Profiles(Profiles::Patches(
                    paced.filter_map(|line| read_profile(ctx, line, replace, bad)).collect(),
                ))
            }
            Kind::OptOuts => {
                let opt_outs = read_opt_outs(live, after, &data.lines, ctx.query.flag("skipErased")?, bad, pace);
                // A reserved key takes room in the catalog forever.
                if !opt_outs.absent.is_empty() && !allows(WRITE, &ctx.identity.roles) {
                    let message = "importing opt-outs of ids that this tenant never had needs the role editor or admin";
                    return Err(Problem::Forbidden(message.to_owned()));
                }

                self.results[data.batch].all_warnings = preferences::warnings_of(after, &data.lines);
                Writes::OptOuts(opt_outs)
            }
            Kind::History => {
                // A record is counted once, by the caps and metrics that exist when it is written.
                data.needs_set = true;
                Writes::History(history::plan(ctx, after, &mut data.lines, bad, pace))
            }
            Kind::Rows(name) => {
                let schema = rows::schema(ctx, after, name)?;
                let stored = live.find(EntityKind::Schema, name).and_then(|id| live.schemas().by_id(&id));
                data.needs_set =
                    stored.is_none_or(|old| old.key != schema.key || old.body.fields != schema.body.fields);

                let Rows::OfCustomers { .. } = rows::check(after, &schema, &data.lines, replace, bad, pace)? else {
                    return Err(Problem::not_found(format!("customer schema {name:?}")));
                };
                Writes::Rows(name.clone())
            }
            Kind::Entity(_) | Kind::Settings => unreachable!("these kinds become changes"),
        };
        Ok(())
    }

    /// Returns the sites whose visitors have opt-outs among the lines that are not checked yet.
    pub(super) fn opted_out_sites(&self, live: &TenantCatalog) -> Vec<Subject> {
        let opt_outs = self.customers.iter().filter(|data| matches!(data.writes, Writes::Unchecked(Kind::OptOuts)));
        let keys = opt_outs.flat_map(|data| preferences::visitor_keys(&data.lines));
        let sites = keys.flat_map(|key| live.sites_of_visitors(key));
        sites.map(|site| Subject::Entity(EntityKind::Site, site.id.clone())).collect()
    }

    /// Returns the new entities that opt-outs name.
    pub(super) fn opted_out_creations(&self) -> BTreeSet<Subject> {
        let mut subjects = BTreeSet::new();
        for data in &self.customers {
            let Writes::OptOuts(opt_outs) = &data.writes else { continue };
            subjects.extend(opt_outs.created.values().map(|(kind, id)| Subject::Entity(*kind, id.clone())));
        }
        subjects
    }

    /// Refuses opt-outs of entities that only the import's draft creates, unless their lines are marked `absent`.
    /// They would be lost if the draft were redone under other ids.
    pub(super) fn refuse_drafted_opt_outs(&self) -> Result<(), Problem> {
        for data in &self.customers {
            let Writes::OptOuts(opt_outs) = &data.writes else { continue };
            for (line, (_, patch)) in data.lines.iter().zip(&opt_outs.patches) {
                let created = patch.opt_outs.add.first().and_then(|scope| opt_outs.created.get(scope));
                let Some((kind, id)) = created else { continue };
                if line.members().get("absent") == Some(&Value::Bool(true)) {
                    continue;
                }

                let name = line.members().get("id").and_then(Value::as_text).unwrap_or(id.as_str());
                let message = format!(
                    "cannot name the {} {name:?}, because it does not exist until this import is approved; have it \
                     approved first, with the offers as draft or paused, then import the opt-outs, and then activate \
                     the offers",
                    kind.noun()
                );
                return Err(Problem::invalid("/opt-outs", message));
            }
        }
        Ok(())
    }

    /// Writes checked lines, and returns their number.
    pub(super) async fn write_customers(&mut self, ctx: &RequestContext, data: CustomerData) -> Result<usize, Problem> {
        let CustomerData { batch, mut lines, writes, .. } = data;
        let result = &mut self.results[batch];
        let kind = self.names_kinds.then_some(result.kind.as_str());
        match writes {
            Writes::Profiles(profiles) => {
                let written = match profiles {
                    Profiles::Table(table) => ctx.handle().patch_table(table, ctx.deadline).await,
                    Profiles::Patches(patches) => {
                        ctx.handle().patch_profiles(ctx.tenant(), patches, ctx.deadline).await
                    }
                };
                written.map_err(|error| part_written(error, kind, &lines))?;
            }
            Writes::OptOuts(opt_outs) => result.unchanged += write_opt_outs(ctx, opt_outs, kind, &lines).await?,
            Writes::History(planned) => {
                result.unchanged = result.lines - history::write(ctx, planned, kind, &mut lines, result.lines).await?;
            }
            Writes::Rows(schema) => return write_rows(ctx, &schema, kind, &lines).await,
            Writes::Unchecked(_) => unreachable!("all lines are checked before the first write"),
        }
        Ok(lines.len())
    }
}

/// Reads lines of opt-outs. A name means the entity that has it `after` the import.
fn read_opt_outs(
    live: &TenantCatalog,
    after: &TenantCatalog,
    lines: &[Line],
    skips_erased: bool,
    bad: &mut BadLines,
    pace: &dyn Fn(),
) -> OptOuts {
    let mut opt_outs = OptOuts::default();
    for line in lines {
        pace();
        let read = bad.check(line.number, |faults| preferences::read_line(after, &line.value, skips_erased, faults));
        let Some((customer, target)) = read else { continue };

        let mut patch = ProfilePatch::default();
        match target {
            Some(Target::Known(scope)) => patch.opt_outs.add.push(scope),
            Some(Target::Absent(kind, id)) => {
                opt_outs.absent.entry((kind, id)).or_default().push(opt_outs.patches.len());
            }
            None => {}
        }

        for scope in &patch.opt_outs.add {
            if let (None, Some((kind, id))) = (live.target_of(*scope), after.target_of(*scope)) {
                opt_outs.created.insert(*scope, (kind, id.to_owned()));
            }
        }
        opt_outs.patches.push((customer, patch));
    }
    opt_outs
}
