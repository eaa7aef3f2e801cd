//! Plans the lines of an import of history (docs/adr/0071).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use futures_util::future::join_all;
use proffer_cluster::requests::Call;
use proffer_cluster::types::error::Error;
use proffer_engine::calendar::{Calendar, IsoDate};
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::catalog::outcomes::OPT_OUT;
use proffer_engine::catalog::tables::table::{Table, TableKey};
use proffer_engine::codec;
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;
use proffer_engine::keys::{ChannelKey, CustomerId, OfferKey, Revision, TenantId};
use proffer_engine::model::settings::currency::Amount;
use proffer_engine::profile::command::measuring::{EventKind, NUMBER_MAX, micros};
use proffer_engine::profile::command::past::{Awaited, PastRecord, PastRecords, PastRequest};
use proffer_engine::profile::command::summary::{Exemptions, Summary};
use proffer_engine::profile::ledger::facts::{OrderReport, RefundId, Source};
use proffer_engine::profile::ledger::readings::{Export, ExportPosition};
use proffer_engine::profile::state::merges::Leaving;
use proffer_engine::profile::state::view::Instant;
use proffer_engine::time::{DAY_MS, Day, Span, Timestamp};
use proffer_engine::value::{Members, Value};
use xxhash_rust::xxh3::xxh3_64;

use crate::context::request::RequestContext;
use crate::handlers::catalog::import::moved_orders::MovedOrders;
use crate::handlers::catalog::writing::{part_written, partly_refused};
use crate::handlers::customers::listing::exporter_id;
use crate::handlers::decisions::orders::{Reported, check_refund_event};
use crate::handlers::warnings;
use crate::limits::{MERGES_AT_ONCE, TIMESTAMP_AHEAD_MS_MAX};
use crate::problem::Problem;
use crate::wire::field::{Customer, Name};
use crate::wire::history::record_keys::{exported_identity, own_identity, summarized_ids, summarized_period};
use crate::wire::history::summary::resolve;
use crate::wire::history::{CapPeriodLine, PastLine, expired_orders, parse_position};
use crate::wire::lines::{self, BadLines, Line};
use crate::wire::opt_outs::parse_time;
use crate::wire::resolve::find;

/// The longest time until the period of a calendar cap ends: a month, with room for changes of the clock.
const CAP_PERIOD_MS_MAX: i64 = 32 * DAY_MS;

/// The commands for the lines of an import. Adjacent lines of a customer share a command.
pub(super) struct Planned {
    commands: Vec<PastRecords>,
    /// The revision that the commands were planned under, if the same import can change the catalog.
    pub(super) under: Option<Revision>,
    /// The number of events that were skipped, because no metric counts them. They can be imported once one does.
    pub(super) skipped: usize,
    /// Warnings about the types of those events.
    pub(super) warnings: BTreeSet<String>,
    aliases: Vec<Alias>,
    /// The lines with `movedOrders`, by their numbers.
    moved_orders: BTreeMap<usize, MovedOrders>,
}

/// An id that the exporter has merged into a customer.
struct Alias {
    line: usize,
    /// The `distinct` of the line, which applies to the merge.
    is_distinct: bool,
    id: CustomerId,
    customer: CustomerId,
    merged_at: Timestamp,
}

/// Reads and plans an NDJSON body line by line, so that only one parsed line is in memory at a time. Returns the lines
/// that have a record, without their values. A dry run keeps no commands.
pub(super) fn read(
    ctx: &RequestContext,
    body: &[u8],
    dry_run: bool,
    bad: &mut BadLines,
    pace: &dyn Fn(),
) -> (Vec<Line>, Planned) {
    let mut planner = Planner::new(ctx, &ctx.view.catalog, dry_run);
    let mut numbered = Vec::new();
    lines::split(body, bad, pace, |number, text, bad| {
        if lines::parse(number, text, bad).is_some_and(|line| planner.add(&line, bad)) {
            numbered.push(Line { number, value: Value::Null });
        }
    });
    (numbered, planner.planned)
}

/// Plans parsed lines under `catalog`, and removes those that have no record.
pub(super) fn plan(
    ctx: &RequestContext,
    catalog: &TenantCatalog,
    lines: &mut Vec<Line>,
    bad: &mut BadLines,
    pace: &dyn Fn(),
) -> Planned {
    let mut planner = Planner::new(ctx, catalog, false);
    lines.retain(|line| {
        pace();
        planner.add(line, bad)
    });
    Planned { under: Some(ctx.view.revision), ..planner.planned }
}

/// Writes the records of `lines`, and returns the number of lines that have changed something. Plans them again if the
/// catalog has changed, because the same import may have created their offers. `total` includes the lines without a record.
pub(super) async fn write(
    ctx: &RequestContext,
    mut planned: Planned,
    kind: Option<&str>,
    lines: &mut Vec<Line>,
    total: usize,
) -> Result<usize, Problem> {
    let view = ctx.renewed()?.view;
    if planned.under.is_some_and(|under| under != view.revision) {
        let mut bad = BadLines::default();
        planned = plan(ctx, &view.catalog, lines, &mut bad, &|| ());
        bad.into_result()?;
    }

    // Each of the remaining lines has one record.
    lines.retain(|line| !planned.moved_orders.contains_key(&line.number));
    let written = ctx.handle().import_history(ctx.tenant(), planned.commands, ctx.deadline).await;
    let mut changed = 0;
    let mut refusals = BTreeMap::new();
    let mut first_refusal = None;
    match written {
        Ok(records) => changed = records,
        // One customer's refused lines must not keep the aliases of the others out.
        Err(Error::Partial { applied, asked, refused, cause }) if applied + refused.len() == asked => {
            let numbered = |(index, error): (usize, Error)| Some((lines.get(index)?.number, Problem::from(error)));
            refusals.extend(refused.into_iter().filter_map(numbered));
            first_refusal = Some(Problem::from(*cause));
        }
        Err(error) => return Err(part_written(error, kind, lines)),
    }

    planned.aliases.retain(|alias| !refusals.contains_key(&alias.line));
    let mut failures = Vec::new();
    for (number, result) in link_ids(ctx, &planned.aliases, &planned.moved_orders).await {
        match result {
            Ok(is_new) => changed += usize::from(is_new),
            Err(problem) if problem.retryable() => return Err(problem),
            Err(problem) => failures.push((number, problem)),
        }
    }

    let Some(cause) = first_refusal.or_else(|| Some(failures.first()?.1.clone())) else { return Ok(changed) };
    refusals.extend(failures);
    Err(partly_refused(cause, (total - refusals.len(), total), kind, refusals))
}

/// Merges the aliases, and then imports the moved orders, so that those of an alias follow its person. Returns the number
/// of each line, and whether it has changed something. One refused line does not keep the others out.
async fn link_ids(
    ctx: &RequestContext,
    aliases: &[Alias],
    moved_orders: &BTreeMap<usize, MovedOrders>,
) -> Vec<(usize, Result<bool, Problem>)> {
    let mut results = Vec::new();
    for some in aliases.chunks(MERGES_AT_ONCE) {
        let merged = join_all(some.iter().map(|alias| alias.merge(ctx))).await;

        // Concurrent merges of one person's ids can cancel each other, so a conflict gets a second try by itself.
        for (alias, result) in some.iter().zip(merged) {
            let result = if let Err(Problem::Conflict { .. }) = result { alias.merge(ctx).await } else { result };
            results.push((alias.line, result));
        }
    }

    let moved_orders = Vec::from_iter(moved_orders);
    for some in moved_orders.chunks(MERGES_AT_ONCE) {
        let imported = join_all(some.iter().map(|(_, orders)| orders.import(ctx))).await;
        for ((number, _), result) in some.iter().zip(imported) {
            results.push((**number, result.map_err(Problem::from)));
        }
    }
    results
}

impl Alias {
    /// Merges the id into its customer, unless this tenant knows something later about either. Returns true if it did.
    async fn merge(&self, ctx: &RequestContext) -> Result<bool, Problem> {
        let handle = ctx.handle();
        let call = Call { is_distinct: self.is_distinct, ..Call::until(ctx.deadline) };
        for id in [&self.id, &self.customer] {
            if handle.predates_erasure(ctx.tenant(), id, self.merged_at, call).await? {
                return Ok(false);
            }
        }

        // An id that leads to a third one follows that one, which has a line of its own.
        let found = handle.find_profile(ctx.tenant(), &self.id, ctx.deadline).await?;
        let link = found.profile.as_ref().and_then(|profile| profile.interactions.as_ref()?.merges.away());
        let has_ended =
            link.is_some_and(|link| matches!(link.leaving, Leaving::Unlinked { at, .. } if self.merged_at < at));
        if found.customer != self.id || has_ended {
            return Ok(false);
        }

        match handle.merge_profiles(ctx.tenant(), &self.customer, &self.id, call).await {
            Err(Error::Unmergeable(reason)) => {
                let message = format!(
                    "the records were written, but {:?} was not merged into {:?}: {reason}",
                    self.id.0, self.customer.0
                );
                Err(Problem::Conflict { message, faults: Vec::new() })
            }
            merged => Ok(merged.map(|()| true)?),
        }
    }
}

/// The keys of the names that earlier lines had. A history names few entities, many times each.
struct Known<K>(HashMap<Arc<str>, K>);

impl<K: TableKey> Known<K> {
    /// Resolves the `name` in a line's `member`, which refers to a `noun`.
    fn find<T>(
        &mut self,
        table: &Table<K, T>,
        (member, noun): (&str, &str),
        name: Option<&Name>,
        faults: &mut Faults,
    ) -> Option<K> {
        let name = name?;
        let known = self.0.get(&name.0).copied();
        known.or_else(|| {
            find(table, member, noun, name, faults).inspect(|key| _ = self.0.insert(Arc::clone(&name.0), *key))
        })
    }
}

/// The parts of a line that must agree with all other lines about the same record.
#[derive(Clone, Copy)]
struct Statement {
    line: usize,
    value: Option<Amount>,
    is_deleted: bool,
    /// A hash of the other fields; `None` for an order, which can have a line for each item.
    content: Option<u64>,
    is_summary: bool,
}

impl Statement {
    fn check_against(self, first: Statement, faults: &mut Faults) {
        let (id, remedy) = match self.content {
            Some(_) if self.is_summary => ("subject and timestamp or id", "add the two up, or give each its own id"),
            Some(_) => ("id", "give each record its own id"),
            None => ("orderId", "write one line for each order, with its total, and give each refund its own refundId"),
        };
        let fault = |remedy| format!("differs from line {}, which has the same {id}; {remedy}", first.line);

        if self.is_deleted != first.is_deleted {
            faults.add_at("deleted", fault("remove one of the two lines"));
        } else if self.value != first.value {
            faults.add_at("value", fault(remedy));
        } else if self.content != first.content {
            let field = if self.is_summary { "summary" } else { "id" };
            faults.add_at(field, format!("is on a line that {}", fault(remedy)));
        }
    }
}

/// Plans records under one catalog, at one time.
struct Planner<'a> {
    tenant: &'a TenantId,
    /// The `exportedBy` of this tenant's own exports.
    exporter: String,
    catalog: &'a TenantCatalog,
    calendar: Calendar,
    now: Instant,
    /// True if lines are only checked.
    dry_run: bool,
    offers: Known<OfferKey>,
    channels: Known<ChannelKey>,
    /// The first line of each order, refund and record with an id, by the hash of its customer and its identity.
    first_lines: HashMap<u64, Statement>,
    planned: Planned,
}

impl<'a> Planner<'a> {
    fn new(ctx: &'a RequestContext, catalog: &'a TenantCatalog, dry_run: bool) -> Self {
        let calendar = Calendar::of(catalog.settings());
        let now = ctx.now();
        Planner {
            tenant: ctx.tenant(),
            exporter: exporter_id(ctx),
            catalog,
            now: Instant { now, frame: calendar.frame(now) },
            calendar,
            dry_run,
            offers: Known(HashMap::new()),
            channels: Known(HashMap::new()),
            first_lines: HashMap::new(),
            planned: Planned {
                commands: Vec::new(),
                under: None,
                skipped: 0,
                warnings: BTreeSet::new(),
                aliases: Vec::new(),
                moved_orders: BTreeMap::new(),
            },
        }
    }

    /// Adds a line's record to the commands. Returns false if the line is skipped, or is invalid and added to `bad`.
    fn add(&mut self, line: &Line, bad: &mut BadLines) -> bool {
        bad.check(line.number, |faults| self.plan(line.number, PastLine::read(&line.value, faults)?, faults)).is_some()
    }

    fn push(&mut self, customer: CustomerId, record: PastRecord) {
        match self.planned.commands.last_mut().filter(|last| last.customer == customer && last.has_room()) {
            Some(last) => last.records.push(record),
            None => self.planned.commands.push(PastRecords::new(self.catalog, self.tenant.clone(), customer, record)),
        }
    }

    fn plan(&mut self, number: usize, line: PastLine, faults: &mut Faults) -> Option<()> {
        let catalog = self.catalog;
        let at = self.time(&line, faults);
        if !line.moved_orders.is_empty() {
            self.planned.moved_orders.insert(number, MovedOrders::read(line, at?.0, &self.exporter, faults)?);
            return Some(());
        }

        let kind = self.kind(&line, faults);
        let creative =
            line.creative_id.as_ref().and_then(|id| find(catalog.creatives(), "creativeId", "creative", id, faults));
        let shown = creative.and_then(|key| catalog.creatives().get(key)).map(|row| &row.body);
        let owner = shown.and_then(|shown| catalog.offers().key_of(&shown.offer_id.0));
        let offer = self.offers.find(catalog.offers(), ("offerId", "offer"), line.offer_id.as_ref(), faults);
        if offer.zip(owner).is_some_and(|(offer, owner)| offer != owner) {
            faults.add_at("creativeId", "must be a creative of the offer in offerId, but belongs to another offer");
        }
        let category =
            line.category_id.as_ref().and_then(|id| find(catalog.categories(), "categoryId", "category", id, faults));

        // Contact policies still count the impressions of a deleted offer, and refunds still lower its orders.
        let may_lack_offer = line.exported_by.is_some();
        if line.outcome.is_some() && line.offer_id.is_none() && line.creative_id.is_none() && !may_lack_offer {
            faults.add_at("offerId", "is required for an outcome, unless the line has a creativeId");
        }
        let placement = line
            .placement_id
            .as_ref()
            .and_then(|id| find(catalog.placements(), "placementId", "placement", id, faults));
        let placement = placement.or_else(|| catalog.placements().key_of(&shown?.placement_id.as_ref()?.0));
        let implied = placement.and_then(|key| catalog.placements().get(key)).map(|row| &row.body.channel_id);
        let implied = implied.or(shown.map(|shown| &shown.channel_id)).and_then(|id| catalog.channels().key_of(&id.0));
        let channel = self.channels.find(catalog.channels(), ("channel", "channel"), line.channel.as_ref(), faults);
        let properties: Members = line.properties.0.iter().cloned().collect();
        let value = ("value", line.value, NUMBER_MAX);
        let details = ("properties", Some(&properties));
        let reported = Reported {
            value,
            currency: line.currency,
            decision_currency: None,
            order_id: None,
            refund_id: None,
            details,
            is_money: false,
        };
        let value = match line.converted_value {
            Some(converted) => converted_amount(&line, converted, faults),
            None => reported.amount(catalog.settings(), faults),
        };
        let order = order_of(catalog, &line, faults);
        if line.withheld && matches!(kind, Some(EventKind::Event(_) | EventKind::Outcome("impression"))) {
            faults.add_at("withheld", "applies only to outcomes other than impressions; remove it");
        }
        if line.exported_by.as_ref().is_some_and(|exporter| *exporter.0 == self.exporter) {
            faults.add_at(
                "exportedBy",
                "shows that the record was exported from this tenant, which has already counted it; remove the line",
            );
        }

        let offer = offer.or(owner);
        let export = self.export(&line, offer, faults);
        let position = position_of(&line, faults).filter(|_| export.is_some());
        let has_record = [&line.outcome, &line.event_type, &line.order_id].into_iter().any(Option::is_some);
        let summary =
            line.summary.as_ref().and_then(|own| faults.within("summary", |faults| resolve(catalog, own, faults)));
        let has_place = offer.is_some() || category.is_some() || channel.or(implied).is_some();
        let has_details = has_place || value.is_some() || line.currency.is_some() || !properties.is_empty();
        if line.summary.is_some() && (has_record || has_details) {
            faults.add_at(
                "summary",
                "stands for several records; remove the fields of a single one, such as outcome, value or currency",
            );
        }
        if line.empty && (has_record || line.id.is_some() || line.summary.is_some() || position.is_none()) {
            faults.add_at("empty", "applies only to a line without a record that an export has written; remove it");
        }

        let implied_until = line.implied_until.as_ref().and_then(|time| parse_time(&time.0));
        let summarized = line.expired_orders.as_deref().and_then(expired_orders::read);
        let summarized_period = summarized_period(&line, faults);
        let summarized_ids = summarized_ids(&line, faults);
        let hashed = exported_identity(&line, faults);
        let is_exported_summary = line.summary.is_some() && line.exported_by.is_some();
        if is_exported_summary && !line.deleted {
            check_exported_summary(&line, faults);
        }

        let of_exports = [
            ("mergedInto", line.merged_into.is_some() && !line.empty),
            ("movedTo", line.moved_to.is_some()),
            ("expiredOrders", line.expired_orders.is_some() && !(is_exported_summary && summarized.is_some())),
            ("exemptCaps", !line.exempt_caps.is_empty() && position.is_none()),
            ("impliedUntil", line.implied_until.is_some() && (position.is_none() || implied_until.is_none())),
            ("followsOrder", line.follows_order && line.exported_by.is_none()),
            ("waitsFor", line.waits_for.is_some() && position.is_none()),
            ("redeemer", line.redeemer.is_some() && line.exported_by.is_none()),
            ("capPeriods", !line.cap_periods.is_empty() && position.is_none()),
            ("exemptMetrics", !line.exempt_metrics.is_empty() && position.is_none()),
        ];
        for (field, _) in of_exports.into_iter().filter(|(_, is_misplaced)| *is_misplaced) {
            faults.add_at(field, "applies only to the lines on which an export has written it; remove it");
        }

        let reported_by = reporter_of(&line, order.as_ref(), faults);
        let waits_for = awaited_by(&line, order.as_ref(), faults);
        let capped = if let Some(Summary::CapUses(offer, ..)) = summary { Some(offer) } else { offer };
        let exemptions = self.exemptions(&line, capped, faults);

        let (at, day) = at?;
        let kind = kind?;
        let channel = channel.or(implied);
        if let EventKind::Event(event_type) = kind
            && order.is_none()
            && !line.deleted
            && !line.empty
            && line.summary.is_none()
            && let Some(warning) = warnings::of_event(catalog, event_type)
        {
            self.planned.warnings.insert(format!("{warning}; until then, its lines are skipped"));

            // The profile must learn of each line of an export, or it takes the file for a filtered one.
            if position.is_none() || self.dry_run {
                self.planned.skipped += 1;
                return None;
            }
        }

        // An outcome or event with an id becomes a fact of its own, so that an export keeps its identity.
        let is_fact = line.id.is_some() && line.summary.is_none() && !matches!(kind, EventKind::Outcome("impression"));
        let own =
            is_fact.then(|| OrderReport { id: String::new(), refund: None, is_mention: false, lacks_currency: false });
        let order = order.or(own);
        let id = line.order_id.as_ref().or(line.id.as_ref());
        let total = line.summary.as_ref().filter(|_| line.exported_by.is_none());
        if self.dry_run && id.is_none() && total.is_none() {
            return Some(());
        }

        // The hashes have keys, because a line can name an offer by id or by name. They lack the customer, whose id changes in a merge.
        let subject = (id, line.order_id.is_some(), &line.outcome, &line.event_type, offer);
        let amount = (line.value, line.currency, line.converted_value);
        let of_export = (
            &line.exempt_caps,
            &line.exempt_metrics,
            &line.cap_periods,
            reported_by,
            implied_until,
            waits_for,
            line.follows_order,
        );
        let details = (amount, &line.properties, line.withheld, &line.summary, of_export);
        // Records that differ only in their hashes are not equal.
        let hash = hashed.filter(|_| id.is_none());
        let content = xxh3_64(&codec::encode(&(at, day, category, creative, channel, placement, details, hash)));
        let mut digest = xxh3_64(&codec::encode(&(subject, id.is_none().then_some((content, line.occurrence)))));
        if let Some(order) = &order {
            // An export numbers the reports of an order. In other files, an id may be that of an item.
            let exported_id = line.exported_by.as_ref().and(line.id.as_ref()).filter(|_| line.order_id.is_some());
            digest = xxh3_64(&codec::encode(&(digest, &order.refund, exported_id)));
        }

        // Each id of a person has its own totals. Without an id, a total is known by what it counts and by its time.
        let mut has_identity = id.is_some() || hash.is_some_and(|hash| !hash.is_of_call);
        if let Some(summary) = summary.as_ref().filter(|_| total.is_some()) {
            has_identity |= !summary.is_single(catalog);
            let instance = id.ok_or((at, line.occurrence, (!has_identity).then_some(content)));
            digest = xxh3_64(&codec::encode(&(&*line.customer_id.0, summary.subject(), instance)));
        }
        // A line with a faulty refund is no second report of its order.
        if has_identity && (line.order_id.is_none() || order.is_some()) {
            let content = line.order_id.is_none().then_some(content);
            let own = Statement { line: number, value, is_deleted: line.deleted, content, is_summary: total.is_some() };
            let key = xxh3_64(&codec::encode(&(&*line.customer_id.0, digest, export)));
            own.check_against(*self.first_lines.entry(key).or_insert(own), faults);
        }
        if self.dry_run {
            return Some(());
        }

        let properties = &properties;
        let withheld = line.withheld;
        let has_more = value.is_some() || line.currency.is_some() || !properties.is_empty() || category.is_some();
        let is_exempt = !(line.exempt_caps.is_empty() && line.exempt_metrics.is_empty() && line.cap_periods.is_empty());
        let has_id = id.is_some() || hash.is_some();
        let is_plain =
            !has_id && day.is_none() && line.occurrence == 1 && !has_more && !is_exempt && implied_until.is_none();
        let identity = hashed.or_else(|| own_identity(catalog, &line, offer));
        let customer = CustomerId(line.customer_id.0.clone());
        let request = PastRequest {
            digest,
            is_plain,
            content: has_identity.then_some(content as u32),
            scope: customer.fingerprint(),
            export,
            position,
            is_deleted: line.deleted,
            had_history: line.had_history && line.empty,
            is_empty_history: line.empty && line.merged_into.is_none(),
            at,
            day,
            order,
            kind,
            offer,
            category,
            creative,
            channel,
            placement,
            value,
            properties,
            withheld,
            reported_by,
            implied_until,
            follows_order: line.follows_order,
            waits_for,
            redeemer: line.redeemer,
        };
        let mut record = PastRecord::plan(catalog, request, &self.now);
        if let Some(summary) = summary {
            record.summarize(catalog, summary, &self.now);
            record.summarized = summarized.unwrap_or_default();
            record.summarized_period = summarized_period;
            record.summarized_ids = summarized_ids;
        }
        record.identity = identity;
        record.is_distinct = line.distinct;
        record.exempt(&exemptions, self.now.now);

        let alias = |into: Customer| Alias {
            line: number,
            is_distinct: line.distinct,
            id: customer.clone(),
            customer: CustomerId(into.0),
            merged_at: at,
        };
        self.planned.aliases.extend(line.merged_into.map(alias));
        self.push(customer, record);
        Some(())
    }

    /// Resolves the caps and metrics that must not count the line, and the periods of caps. A cap or a metric that this
    /// tenant lacks counts nothing anyway.
    fn exemptions(&self, line: &PastLine, offer: Option<OfferKey>, faults: &mut Faults) -> Exemptions {
        let is_listed = |names: &[Name], name: &str| names.iter().any(|listed| *listed.0 == *name);
        let mut exemptions = Exemptions::default();

        if let Some(offer) = offer.filter(|_| !line.exempt_caps.is_empty()) {
            let caps = self.catalog.caps(offer).iter().filter(|cap| is_listed(&line.exempt_caps, &cap.key));
            exemptions.caps.extend(caps.map(|cap| (offer, cap.cap)));
        }
        for given in &line.cap_periods {
            let Some(period) = period_of(given, self.now.now) else {
                faults.add_at("capPeriods", "must have the times that the export has written");
                continue;
            };
            let Some(offer) = offer else { continue };
            let cap = self.catalog.caps(offer).iter().find(|cap| *cap.key == *given.cap.0);
            exemptions.periods.extend(cap.map(|cap| ((offer, cap.cap), period)));
        }
        if !line.exempt_metrics.is_empty() {
            let metrics = self.catalog.metrics().iter().filter(|row| is_listed(&line.exempt_metrics, &row.body.name));
            exemptions.metrics.extend(metrics.map(|row| row.key));
        }
        exemptions
    }

    /// Returns the export that wrote the line.
    fn export(&self, line: &PastLine, offer: Option<OfferKey>, faults: &mut Faults) -> Option<Export> {
        let (exporter, time) = line.exported_by.as_ref().zip(line.exported_at.as_ref())?;
        let Some(date) = IsoDate::parse(&time.0) else {
            faults.add_at("exportedAt", "must be the ISO 8601 time that the export has written");
            return None;
        };

        let source = xxh3_64(&codec::encode(&(exporter, &*line.customer_id.0))) as u32;
        let kind = match line.summary {
            Some(_) => Export::SUMMARIES,
            None => xxh3_64(&codec::encode(&(&line.outcome, &line.event_type, offer, line.refund_id.is_some()))) as u32,
        };
        Some(Export {
            exporter: xxh3_64(&codec::encode(exporter)) as u16,
            source,
            kind,
            at: self.calendar.start_of(date),
        })
    }

    /// Returns the line's time in the tenant's time zone, and its date if it has no time of day.
    fn time(&self, line: &PastLine, faults: &mut Faults) -> Option<(Timestamp, Option<Day>)> {
        let Some(date) = IsoDate::parse(&line.timestamp.0) else {
            faults.add_at("timestamp", "must be an ISO 8601 date or time, such as 2026-06-01T09:00:00Z");
            return None;
        };
        let at = self.calendar.start_of(date);
        let is_day = matches!(date, IsoDate::Day(_));
        // A customer's date can be a day ahead of the tenant's.
        let has_own_zone = is_day && self.catalog.settings().zone_attribute().is_some();
        if at < Timestamp(0) {
            faults.add_at("timestamp", "must not be before 1970");
        } else if at.since_ms(self.now.now) > if has_own_zone { DAY_MS } else { TIMESTAMP_AHEAD_MS_MAX } {
            faults.add_at("timestamp", "must not be in the future");
        }
        Some((at, is_day.then(|| self.calendar.day_at(at))))
    }

    fn kind<'l>(&self, line: &'l PastLine, faults: &mut Faults) -> Option<EventKind<'l>> {
        let outcomes = self.catalog.outcomes();
        let fault = match (&line.outcome, &line.event_type) {
            // No metric counts an event without a type.
            (None, None) if line.empty || line.summary.is_some() => return Some(EventKind::Event("")),
            (None, Some(event_type)) => return Some(EventKind::Event(&event_type.0)),
            (Some(name), None) => match outcomes.get(&name.0) {
                None => outcomes.unknown(&name.0),
                Some(outcome) if outcome.key == OPT_OUT => {
                    "must not be an opt-out; import current opt-outs separately, with the kind opt-outs".to_owned()
                }
                Some(_) => return Some(EventKind::Outcome(&name.0)),
            },
            (None, None) => "is required, unless the line is an event and has the field \"type\"".to_owned(),
            (Some(_), Some(_)) => {
                "cannot be combined with the field \"type\"; use \"outcome\" for an outcome, or \"type\" for an event"
                    .to_owned()
            }
        };
        faults.add_at("outcome", fault);
        None
    }
}

/// Checks that an exported summary has the fields by which a profile knows its orders.
fn check_exported_summary(line: &PastLine, faults: &mut Faults) {
    let fields = [("exportPosition", line.export_position.is_some()), ("expiredOrders", line.expired_orders.is_some())];
    for (field, _) in fields.into_iter().filter(|(_, is_given)| !is_given) {
        faults.add_at(
            field,
            "is required in an exported summary, so that no order counts twice; send the line as the export has written it",
        );
    }
}

/// Returns the place of a line in its export.
fn position_of(line: &PastLine, faults: &mut Faults) -> Option<ExportPosition> {
    let position = parse_position(&line.export_position.as_ref()?.0);
    if position.is_none() {
        faults.add_at("exportPosition", "must be the text that the export has written");
    }
    position
}

/// Returns the period of a cap; `None` if it is malformed or empty, or ends too long after `now`.
fn period_of(given: &CapPeriodLine, now: Timestamp) -> Option<Span> {
    let period = Span { from: parse_time(&given.from.0)?, until: parse_time(&given.until.0)? };
    (period.from < period.until && period.until <= now.plus_ms(CAP_PERIOD_MS_MAX)).then_some(period)
}

/// Returns the source for which the old system's reports have counted the line's `order`.
fn reporter_of(line: &PastLine, order: Option<&OrderReport>, faults: &mut Faults) -> Option<Source> {
    let source = match &*line.reported_by.as_ref()?.0 {
        "server" => Source::Server,
        "page" => Source::Token,
        _ => {
            faults.add_at("reportedBy", "must be \"server\" or \"page\"");
            return None;
        }
    };

    if line.order_id.is_none() && line.is_conversion() {
        faults.add_at("orderId", "is required with reportedBy, because only that id shows that a report is a repeat");
    }
    // A table can have the field in its other rows too, such as those of impressions.
    order.filter(|order| order.refund.is_none()).map(|_| source)
}

/// Returns the fact that the line's conversion or refund of an `order` waits for.
fn awaited_by(line: &PastLine, order: Option<&OrderReport>, faults: &mut Faults) -> Option<Awaited> {
    let is_refund = order.is_some_and(|order| order.refund.is_some());
    let is_conversion = order.is_some() && !is_refund && line.is_conversion() && line.offer_id.is_some();
    match &*line.waits_for.as_ref()?.0 {
        "order" if is_conversion || is_refund => Some(Awaited::Order),
        "contact" if is_conversion => Some(Awaited::Contact),
        _ => {
            faults.add_at("waitsFor", "must be the text that the export has written, on a conversion or a refund");
            None
        }
    }
}

/// Returns the amount of a line that has its own exchange rate.
fn converted_amount(line: &PastLine, converted: f64, faults: &mut Faults) -> Option<Amount> {
    let original = line.value.filter(|value| line.currency.is_some() && value * converted >= 0.0);
    let Some((original, value)) = original.and_then(micros).zip(micros(converted)) else {
        faults.add_at(
            "convertedValue",
            format!("needs a currency and a value of the same sign, both up to {NUMBER_MAX}"),
        );
        return None;
    };
    Some(Amount { value, original, currency: line.currency })
}

/// Returns the order that a line reports or refunds.
fn order_of(catalog: &TenantCatalog, line: &PastLine, faults: &mut Faults) -> Option<OrderReport> {
    if line.refund_id.is_some() && line.order_id.is_none() {
        faults.add_at("orderId", "is required for a refund");
    }
    let id = line.order_id.as_ref()?.0.to_string();

    let is_negative = line.value.is_some_and(|value| value < 0.0);
    let given = line.refund_id.as_ref().map(|id| RefundId::Given(id.0.to_string()));
    let refund = given.or_else(|| line.id.as_ref().filter(|_| is_negative).map(|id| RefundId::Key(id.0.to_string())));

    if is_negative && refund.is_none() {
        faults.add_at("value", "is negative, so the line is a refund; give it a refundId");
        return None;
    }
    // An empty cell must not cancel an order.
    if refund.is_some() && !is_negative && (line.value.is_some() || line.exported_by.is_none()) {
        faults.add_at("value", "must be negative in a refund");
    }

    // An exporter has checked its own refunds.
    let order = OrderReport { id, refund, is_mention: false, lacks_currency: false };
    let may_be_other_number = line.currency.is_none() && line.exported_by.is_none() && !line.deleted;
    if let Some(event_type) = line.event_type.as_ref().filter(|_| may_be_other_number) {
        check_refund_event(catalog, &event_type.0, &order, faults);
    }
    Some(order)
}
