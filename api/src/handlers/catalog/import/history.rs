//! Plans the lines of an import of history (docs/adr/0071).

use std::collections::BTreeSet;

use proffer_engine::calendar::{Calendar, IsoDate};
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::catalog::outcomes::OPT_OUT;
use proffer_engine::codec;
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;
use proffer_engine::keys::{CustomerId, Revision, TenantId};
use proffer_engine::profile::command::measuring::{EventKind, NUMBER_MAX};
use proffer_engine::profile::command::past::{PastRecord, PastRecords, PastRequest};
use proffer_engine::profile::state::view::Instant;
use proffer_engine::time::{DAY_MS, Day, Timestamp};
use proffer_engine::value::Members;
use xxhash_rust::xxh3::xxh3_64;

use crate::context::request::RequestContext;
use crate::handlers::catalog::writing::part_written;
use crate::handlers::decisions::orders::Reported;
use crate::handlers::warnings;
use crate::limits::TIMESTAMP_AHEAD_MS_MAX;
use crate::problem::Problem;
use crate::wire::history::PastLine;
use crate::wire::lines::{BadLines, Line};
use crate::wire::resolve::find;

/// Writes the `records` of `lines`, and returns the number of new ones. Plans them again if the catalog is no longer the one that
/// they were planned `under`, because the same import may have created their offers.
pub(super) async fn write(
    ctx: &RequestContext,
    (mut records, under): (Vec<PastRecords>, Revision),
    kind: Option<&str>,
    lines: &mut Vec<Line>,
) -> Result<usize, Problem> {
    let view = ctx.renewed()?.view;
    if view.revision != under {
        let mut bad = BadLines::default();
        records = Planner::new(ctx.tenant(), &view.catalog, ctx.now()).plan_all(lines, &mut bad, &|| ());
        bad.into_result()?;
    }
    let written = ctx.handle().import_history(ctx.tenant(), records, ctx.deadline).await;
    written.map_err(|error| part_written(error, kind, lines))
}

/// Plans records under one catalog, at one time.
pub(super) struct Planner<'a> {
    tenant: &'a TenantId,
    catalog: &'a TenantCatalog,
    calendar: Calendar,
    now: Instant,
    /// Warnings about the event types that were skipped, because no metric counts them.
    pub(super) warnings: BTreeSet<String>,
}

impl<'a> Planner<'a> {
    pub(super) fn new(tenant: &'a TenantId, catalog: &'a TenantCatalog, now: Timestamp) -> Self {
        let calendar = Calendar::of(catalog.settings());
        Planner {
            tenant,
            catalog,
            now: Instant { now, frame: calendar.frame(now) },
            calendar,
            warnings: BTreeSet::new(),
        }
    }

    /// Returns commands with one record for each line. Adjacent lines of a customer share a command.
    ///
    /// Removes the lines without a record: those in `bad`, and events that no metric counts.
    /// Such an event is not remembered, so it can be imported once its metric exists.
    pub(super) fn plan_all(&mut self, lines: &mut Vec<Line>, bad: &mut BadLines, pace: &dyn Fn()) -> Vec<PastRecords> {
        let (mut commands, history_ms) = (Vec::<PastRecords>::new(), self.catalog.quotas().history_ms());
        lines.retain(|line| {
            pace();
            let planned = bad.check(line.number, |faults| {
                let line = PastLine::read(&line.value, faults)?;
                Some((self.plan(&line, faults)?, CustomerId(line.customer_id.0)))
            });
            let Some((record, customer)) = planned else { return false };
            match commands.last_mut().filter(|last| last.customer == customer && last.has_room()) {
                Some(last) => last.records.push(record),
                None => commands.push(PastRecords {
                    tenant: self.tenant.clone(),
                    customer,
                    records: vec![record],
                    history_ms,
                }),
            }
            true
        });
        commands
    }

    fn plan(&mut self, line: &PastLine, faults: &mut Faults) -> Option<PastRecord> {
        let (catalog, at, kind) = (self.catalog, self.time(line, faults), self.kind(line, faults));
        let creative =
            line.creative_id.as_ref().and_then(|id| find(catalog.creatives(), "creativeId", "creative", id, faults));
        let shown = creative.and_then(|key| catalog.creatives().get(key)).map(|row| &row.body);
        let owner = shown.and_then(|shown| catalog.offers().key_of(&shown.offer_id.0));
        let offer = line.offer_id.as_ref().and_then(|id| find(catalog.offers(), "offerId", "offer", id, faults));
        if offer.zip(owner).is_some_and(|(offer, owner)| offer != owner) {
            faults.add_at("creativeId", "belongs to another offer");
        }
        if line.outcome.is_some() && line.offer_id.is_none() && line.creative_id.is_none() {
            faults.add_at("offerId", "is required for an outcome, or creativeId");
        }
        let placement = line
            .placement_id
            .as_ref()
            .and_then(|id| find(catalog.placements(), "placementId", "placement", id, faults));
        let placement = placement.or_else(|| catalog.placements().key_of(&shown?.placement_id.as_ref()?.0));
        let implied = placement.and_then(|key| catalog.placements().get(key)).map(|row| &row.body.channel_id);
        let implied = implied.or(shown.map(|shown| &shown.channel_id)).and_then(|id| catalog.channels().key_of(&id.0));
        let channel = line.channel.as_ref().and_then(|id| find(catalog.channels(), "channel", "channel", id, faults));
        let properties: Members = line.properties.0.iter().cloned().collect();
        let (value, details) = (("value", line.value, NUMBER_MAX), ("properties", Some(&properties)));
        let reported =
            Reported { value, currency: line.currency, order_id: None, refund_id: None, details, is_money: false };
        let value = reported.amount(catalog.settings(), faults);
        // A refund's result depends on the order of the lines, which a file does not promise.
        if line.order_id.is_some() && line.value.is_some_and(|value| value < 0.0) {
            faults
                .add_at("value", "is negative: give the order one line, with the total that is left after its refunds");
        }

        let ((at, day), kind, offer, channel) = (at?, kind?, offer.or(owner), channel.or(implied));
        if let EventKind::Event(event_type) = kind
            && let Some(warning) = warnings::of_event(catalog, event_type)
        {
            self.warnings.insert(format!("{warning}; its lines are skipped"));
            return None;
        }
        // The hash has keys, because a line can name an offer by id or by name. It lacks the customer, whose id changes in a merge.
        let id = line.order_id.as_ref().or(line.id.as_ref());
        let subject = (id, line.order_id.is_some(), &line.outcome, &line.event_type, offer);
        let content = (at, creative, channel, placement, line.value, &line.properties, line.occurrence);
        let digest = xxh3_64(&codec::encode(&(subject, id.is_none().then_some(content))));
        let (order, properties) = (line.order_id.as_ref().map(|id| &*id.0), &properties);
        let request =
            PastRequest { digest, at, day, order, kind, offer, creative, channel, placement, value, properties };
        Some(PastRecord::plan(catalog, request, &self.now))
    }

    /// Returns the line's time in the tenant's time zone, and its date if it has no time of day.
    fn time(&self, line: &PastLine, faults: &mut Faults) -> Option<(Timestamp, Option<Day>)> {
        let Some(date) = IsoDate::parse(&line.timestamp.0) else {
            faults.add_at("timestamp", "must be an ISO 8601 date or time, such as 2026-06-01T09:00:00Z");
            return None;
        };
        let (at, is_day) = (self.calendar.start_of(date), matches!(date, IsoDate::Day(_)));
        // A customer's date can be a day ahead of the tenant's.
        let has_own_zone = is_day && self.catalog.settings().zone_attribute().is_some();
        if at < Timestamp(0) {
            faults.add_at("timestamp", "lies before 1970");
        } else if at.since_ms(self.now.now) > if has_own_zone { DAY_MS } else { TIMESTAMP_AHEAD_MS_MAX } {
            faults.add_at("timestamp", "lies in the future");
        }
        Some((at, is_day.then(|| self.calendar.day_at(at))))
    }

    fn kind<'l>(&self, line: &'l PastLine, faults: &mut Faults) -> Option<EventKind<'l>> {
        let outcomes = self.catalog.outcomes();
        let fault = match (&line.outcome, &line.event_type) {
            (None, Some(event_type)) => return Some(EventKind::Event(&event_type.0)),
            (Some(name), None) => match outcomes.get(&name.0) {
                None => outcomes.unknown(&name.0),
                Some(outcome) if outcome.key == OPT_OUT => {
                    "is an opt-out: import the current ones as opt-outs".to_owned()
                }
                Some(_) => return Some(EventKind::Outcome(&name.0)),
            },
            (None, None) => "is required, or type for an event".to_owned(),
            (Some(_), Some(_)) => "comes with type: a line is an outcome or an event".to_owned(),
        };
        faults.add_at("outcome", fault);
        None
    }
}
