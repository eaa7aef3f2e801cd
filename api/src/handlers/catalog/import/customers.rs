//! Checks and writes the customer data of an import: profiles, opt-outs, rows and history.

use std::mem::take;

use proffer_cluster::Error;
use proffer_cluster::types::task::join_all;
use proffer_engine::catalog::{EntityKind, TenantCatalog};
use proffer_engine::fields::fault::Faults;
use proffer_engine::keys::CustomerId;
use proffer_engine::model::Status;
use proffer_engine::profile::command::OptOut;
use proffer_engine::profile::command::patch::ProfilePatch;

use super::body::{Kind, whole};
use super::history;
use super::plan::Plan;
use super::profile_lines::{read_profile, read_profiles};
use crate::auth::access::{LOAD, allows, check_imports_customers};
use crate::context::request::RequestContext;
use crate::handlers::catalog::rows::{self, Rows};
use crate::handlers::catalog::writing::{part_written, write_opt_outs, write_rows};
use crate::handlers::customers::preferences;
use crate::limits::IMPORT_CALLS_IN_FLIGHT;
use crate::problem::Problem;
use crate::wire::lines::Line;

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
    Profiles(Vec<(CustomerId, ProfilePatch)>),
    /// Opt-outs. Their names are resolved again when they are written.
    OptOuts,
    History(history::Planned),
    /// Rows of the named schema, with the customer of each. They are validated again when they are written.
    Rows(String, Vec<String>),
}

impl CustomerData {
    /// Returns the number and the customer of each line that a merged id would fail. An opt-out follows the merge.
    fn customers(&self) -> Vec<(usize, CustomerId)> {
        let customer = |place: usize, line: &Line| match &self.writes {
            Writes::Profiles(patches) => Some(patches.get(place)?.0.clone()),
            Writes::Rows(_, keys) => Some(CustomerId::new(keys.get(place)?.as_str())),
            Writes::History(_) => Some(CustomerId::new(line.value.as_map()?.get("customerId")?.as_text()?)),
            Writes::OptOuts | Writes::Unchecked(_) => None,
        };
        self.lines.iter().enumerate().filter_map(|(place, line)| Some((line.number, customer(place, line)?))).collect()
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
            let (lines, patches) = read_profiles(ctx, body, self.dry_run, &mut self.bad, pace)?;
            (lines, 0, Writes::Profiles(patches))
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
                Writes::Profiles(paced.filter_map(|line| read_profile(ctx, line, replace, bad)).collect())
            }
            Kind::OptOuts => {
                data.lines = self.check_opt_outs(live, after, data.batch, take(&mut data.lines), pace);
                Writes::OptOuts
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

                let Rows::OfCustomers { rows, .. } = rows::check(after, &schema, &data.lines, replace, bad, pace)?
                else {
                    return Err(Problem::not_found(format!("customer schema {name:?}")));
                };
                Writes::Rows(name.clone(), rows.into_iter().map(|row| row.key).collect())
            }
            Kind::Entity(_) | Kind::Settings => unreachable!("these kinds become changes"),
        };
        Ok(())
    }

    /// Returns the valid opt-outs that mean the same in both catalogs. The others become data that needs the change set.
    fn check_opt_outs(
        &mut self,
        live: &TenantCatalog,
        after: &TenantCatalog,
        batch: usize,
        lines: Vec<Line>,
        pace: &dyn Fn(),
    ) -> Vec<Line> {
        self.results[batch].all_warnings = preferences::warnings_of(&lines);
        let serves_at_once = live.revision() != after.revision()
            && !live.settings().require_approval
            && live.offers().iter().any(|offer| offer.body.status == Status::Active);

        let mut known = Vec::new();
        let mut later = Vec::new();
        for line in lines {
            pace();
            let read = |catalog: &TenantCatalog, faults: &mut Faults| {
                preferences::read_line(catalog, &line.value, faults).map(|(_, patch)| patch.opt_outs.add)
            };
            let Some(wanted) = self.bad.check(line.number, |faults| read(after, faults)) else { continue };
            if serves_at_once && wanted.iter().any(|opt_out| is_new_and_active(live, after, *opt_out)) {
                let message = "the opt-out names an entity that this import creates as active, so it would hold only \
                               after that entity is live; import the entity as a draft or paused with its opt-outs, \
                               then activate it";
                self.bad.add(line.number, vec![whole(message)]);
            } else if live.revision() == after.revision() || read(live, &mut Faults::new()) == Some(wanted) {
                known.push(line);
            } else {
                later.push(line);
            }
        }

        if !later.is_empty() {
            self.customers.push(CustomerData { batch, lines: later, needs_set: true, writes: Writes::OptOuts });
        }
        known
    }

    /// Warns about the opt-outs that can be stored only after the change set is live.
    pub(super) fn warn_of_late_opt_outs(&mut self) {
        for data in self.customers.iter().filter(|data| data.needs_set && matches!(data.writes, Writes::OptOuts)) {
            let result = &mut self.results[data.batch];
            result.warnings.push(format!(
                "{} of {} opt-outs name entities that this import creates or renames, so they are stored just after \
                 the change set; if those entities are active by then, a decision in between ignores the opt-outs, \
                 so activate them in a second import",
                data.lines.len(),
                result.lines
            ));
        }
    }

    /// Refuses the lines whose customer id was merged into another, which only the shards know.
    pub(super) async fn check_merged_ids(&mut self, ctx: &RequestContext) -> Result<(), Problem> {
        let batches: Vec<_> = self.customers.iter().map(|data| (data.batch, data.customers())).collect();
        for (batch, mut customers) in batches {
            let ids = customers.iter().map(|(_, customer)| customer.clone()).collect();
            let suspects = ctx.handle().possibly_merged(ctx.tenant(), ids, ctx.deadline).await?;
            customers.retain(|(_, customer)| suspects.contains(customer));

            for chunk in customers.chunks(IMPORT_CALLS_IN_FLIGHT) {
                let mut lookups = Vec::new();
                for (_, customer) in chunk {
                    lookups.push(ctx.handle().find_profile(ctx.tenant(), customer, ctx.deadline));
                }

                let found = join_all(lookups).await;
                for ((line, customer), found) in chunk.iter().zip(found) {
                    let into = found?.customer;
                    if into != *customer {
                        self.bad_of(batch).add(*line, Problem::from(Error::Moved { into }).into_faults());
                    }
                }
            }
        }
        take(&mut self.bad).into_result()
    }

    /// Writes checked lines, and returns their number.
    pub(super) async fn write_customers(&mut self, ctx: &RequestContext, data: CustomerData) -> Result<usize, Problem> {
        let CustomerData { batch, mut lines, writes, .. } = data;
        let result = &mut self.results[batch];
        let kind = self.names_kinds.then_some(result.kind.as_str());
        match writes {
            Writes::Profiles(patches) => {
                let written = ctx.handle().patch_profiles(ctx.tenant(), patches, ctx.deadline).await;
                written.map_err(|error| part_written(error, kind, &lines))?;
            }
            Writes::OptOuts => result.unchanged += write_opt_outs(ctx, kind, &lines).await?,
            Writes::History(planned) => {
                result.unchanged = result.lines - history::write(ctx, planned, kind, &mut lines).await?;
            }
            Writes::Rows(schema, _) => return write_rows(ctx, &schema, kind, &lines).await,
            Writes::Unchecked(_) => unreachable!("all lines are checked before the first write"),
        }
        Ok(lines.len())
    }
}

/// Returns true if an opt-out names an active entity that only the catalog `after` the import has.
fn is_new_and_active(live: &TenantCatalog, after: &TenantCatalog, opt_out: OptOut) -> bool {
    let status = |catalog: &TenantCatalog| match opt_out {
        OptOut::Offer(key) => catalog.offers().get(key).map(|row| row.body.status),
        OptOut::Category(key) => catalog.categories().get(key).map(|row| row.body.status),
        OptOut::Channel(key) => catalog.channels().get(key).map(|row| row.body.status),
        OptOut::All => None,
    };
    status(live).is_none() && status(after) == Some(Status::Active)
}
