//! `GET /reports`: exact sums of the decision log, as JSON or CSV.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use axum::http::header;
use axum::response::Response;
use proffer_cluster::client::decision_log::reports::Report;
use proffer_engine::keys::{Micros, SiteRowKey};
use proffer_engine::limits::REPORT_DAYS;
use proffer_engine::model::settings::currency::Currencies;
use proffer_engine::model::settings::{Settings, SourceKind};
use proffer_engine::profile::records::report::{Grouping, ReportKey, ReportSums};
use proffer_engine::profile::records::{Uncounted, ValueLimit};
use proffer_engine::time::Day;
use serde::{Serialize, Serializer};

use super::decision_log::items::{OfferPlace, Source, money};
use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::lookup::{key_named, offer_in_query};
use crate::handlers::pausing::offloaded;
use crate::limits::REPORT_DAYS_DEFAULT;
use crate::problem::Problem;
use crate::response::with_content_type;
use crate::wire::node::NodeName;
use crate::wire::value::Number;

/// The sums of a period.
#[derive(schemars::JsonSchema, Serialize, serde::Deserialize)]
#[schemars(rename = "OfferReport")]
#[serde(rename_all = "camelCase")]
pub struct OfferReport<Rows> {
    /// The rows, sorted by day and then by the order in which the entities were created. Groups without records have no row.
    pub items: Rows,
    /// The first day of the period.
    pub from: String,
    /// The last day of the period.
    pub to: String,
    /// The time zone in which days begin.
    pub time_zone: String,
    /// The days of the period on which records may be missing from `proposed`.
    pub incomplete_days: Vec<String>,
    /// The days of the period whose sums leave out records because of `droppedReports`, in the settings or of a site.
    pub dropped_days: Vec<String>,
    /// The first day whose sums are still kept in full, if the period begins before it.
    pub kept_from: Option<String>,
    /// Nodes that did not answer. Their last few seconds of decisions that took nothing are missing from `proposed`.
    pub unreachable_nodes: Vec<NodeName>,
    /// Reasons why the sums may mislead, such as revenue in several currencies.
    pub notes: Vec<String>,
}

/// A column that a row has only if the report groups by it. Its value is null for records without such an entity.
type GroupColumn<'a> = Option<Option<Cow<'a, str>>>;

/// The sums of one group. Only the columns that `groupBy` selects are present.
#[derive(schemars::JsonSchema, Serialize, serde::Deserialize)]
#[schemars(rename = "ReportRow")]
#[serde(rename_all = "camelCase")]
#[expect(missing_docs, reason = "the group columns are those of the log's records")]
pub struct Row<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub day: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offer_id: GroupColumn<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offer_name: GroupColumn<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub category_id: GroupColumn<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub category_name: GroupColumn<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub creative_id: GroupColumn<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub creative_name: GroupColumn<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub channel_id: GroupColumn<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub channel: GroupColumn<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placement_id: GroupColumn<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placement: GroupColumn<'a>,
    /// The kind of caller: `server` with an API key, `token` for a web page with a token, or `anonymous` for any other page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site_id: GroupColumn<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site_name: GroupColumn<'a>,
    /// The number of propositions.
    pub proposed: u64,
    /// The number of counted impressions. A merge that shows an earlier day's impression to be a duplicate lowers it.
    pub impressions: i64,
    /// The number of counted clicks.
    pub clicks: i64,
    /// The number of counted conversions. Refunds do not lower it.
    pub conversions: i64,
    /// The number of redemptions of promotion codes, minus their refunds.
    pub redemptions: i64,
    /// The number of refunds, full or partial.
    pub refunds: i64,
    /// The value of outcomes in the reporting currency, net of refunds.
    pub revenue: Number,
    /// The money that budgets have spent.
    pub spend: Number,
    /// `clicks / impressions`; null without impressions.
    pub click_rate: Option<Number>,
    /// The share of propositions that were fallback offers; null without propositions.
    pub fallback_rate: Option<Number>,
    /// True if records of the row's days may be missing.
    pub incomplete: bool,
    /// The number of outcomes that were not counted, by reason.
    pub not_counted: NotCounted,
    /// The values that pages reported and that are not part of `revenue`, by reason.
    pub ignored_value: IgnoredValue,
}

/// The values that a site's limits kept out of the revenue, in the reporting currency and without their signs.
#[derive(schemars::JsonSchema, Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct IgnoredValue {
    /// The value was not from 0 to the event's `maxValue`.
    pub max_value: Number,
    /// The caller had used up its share of one of the offer's global caps.
    pub cap_share: Number,
    /// Pages had reported too many orders for the person on that day.
    pub orders_per_day: Number,
}

/// The number of outcomes that were not counted, by reason.
#[derive(schemars::JsonSchema, Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NotCounted {
    /// The proposition or the order already had this outcome.
    pub repeat: u64,
    /// A cap had no unit left.
    pub over_cap: u64,
    /// The offer was withheld from a held-out customer.
    pub holdout: u64,
    /// A web page sent the outcome after its token had expired.
    pub expired: u64,
    /// A bot sent the outcome.
    pub bot: u64,
    /// The sender lacked consent, proof of identity or a share of a cap, or the outcome belongs to no decision.
    pub ignored: u64,
    /// An order listed the offer, whose decisions are not kept, and the customer had no impression of it.
    pub unproven: u64,
}

/// The size of a row as JSON, in bytes, for which an answer has room at first.
const USUAL_ROW_BYTES: usize = 448;
/// The CSV columns after the groups, up to the reasons.
const SUM_COLUMNS: &str =
    "proposed,impressions,clicks,conversions,redemptions,refunds,revenue,spend,clickRate,fallbackRate,incomplete";

/// `GET /api/v1/reports?from&to&groupBy&offerId&source&siteId&format`: returns the sums of a period. O(stored rows of the period).
pub async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    let today = ctx.view.snapshot.calendar().day_at(ctx.now());
    let days = period(&ctx, today)?;
    let grouping = grouping(&ctx)?;
    let is_csv = wants_csv(&ctx)?;
    let report = ctx.handle().sum_log(&ctx.view, days.clone(), grouping, ctx.deadline).await?;
    offloaded(&ctx.app, move || {
        let table = Table::new(report, days, today, grouping);
        if is_csv { table.csv() } else { table.json() }
    })
    .await
}

fn period(ctx: &RequestContext, today: Day) -> Result<RangeInclusive<Day>, Problem> {
    let read = |name| {
        let fault = || Problem::invalid(&format!("/query/{name}"), "must be a date, such as 2026-06-01");
        ctx.query.get(name).filter(|text| !text.is_empty()).map(|text| Day::parse(text).ok_or_else(fault)).transpose()
    };
    let from = read("from")?;
    let to = read("to")?.unwrap_or(today);
    let from = from.unwrap_or(Day(to.0.saturating_sub(REPORT_DAYS_DEFAULT - 1)));
    if from > to {
        return Err(Problem::invalid("/query/from", format!("must not be after the last day, {}", to.date())));
    }
    Ok(from..=to)
}

fn grouping(ctx: &RequestContext) -> Result<Grouping, Problem> {
    let only_offer = offer_in_query(ctx, "offerId")?;
    let only_source = source_in_query(ctx)?;
    let only_site = site_in_query(ctx)?;

    let mut by = Grouping { only_offer, only_source, only_site, ..Grouping::default() };
    for name in ctx.query.get("groupBy").unwrap_or_default().split(',').map(str::trim).filter(|name| !name.is_empty()) {
        match name {
            "day" => by.day = true,
            "offer" => by.offer = true,
            "category" => by.category = true,
            "creative" => by.creative = true,
            "channel" => by.channel = true,
            "placement" => by.placement = true,
            "source" => by.source = true,
            _ => {
                let message =
                    format!("{name:?} is not one of day, offer, category, creative, channel, placement and source");
                return Err(Problem::invalid("/query/groupBy", message));
            }
        }
    }
    Ok(by)
}

fn source_in_query(ctx: &RequestContext) -> Result<Option<SourceKind>, Problem> {
    let unknown = || Problem::invalid("/query/source", "must be server, token or anonymous");
    ctx.query.get("source").map(|word| SourceKind::parse(word).ok_or_else(unknown)).transpose()
}

fn site_in_query(ctx: &RequestContext) -> Result<Option<SiteRowKey>, Problem> {
    let Some(name) = ctx.query.get("siteId") else { return Ok(None) };
    let unknown = || Problem::invalid("/query/siteId", format!("the site {name:?} does not exist"));
    key_named(ctx.view.catalog.sites(), name).map(Some).ok_or_else(unknown)
}

fn wants_csv(ctx: &RequestContext) -> Result<bool, Problem> {
    match ctx.query.get("format") {
        Some("csv") => Ok(true),
        Some("json") => Ok(false),
        Some(_) => Err(Problem::invalid("/query/format", "must be json or csv")),
        None => Ok(ctx.headers.get(header::ACCEPT).is_some_and(|accept| accept.as_bytes().starts_with(b"text/csv"))),
    }
}

/// A report that is ready to be written. It serializes as its rows.
struct Table {
    report: Report,
    days: RangeInclusive<Day>,
    /// The text of each day from that of the first row to that of the last.
    dates: Vec<String>,
    by: Grouping,
    incomplete_days: BTreeSet<Day>,
}

impl Table {
    fn new(report: Report, days: RangeInclusive<Day>, today: Day, by: Grouping) -> Self {
        let calendar = report.view.snapshot.calendar();
        let oldest = today.0.saturating_sub(REPORT_DAYS as u16);
        let gaps =
            report.gaps.iter().flat_map(|gap| calendar.day_at(gap.from).0.max(oldest)..=calendar.day_at(gap.until).0);
        let incomplete_days = gaps.map(Day).filter(|day| days.contains(day)).collect();
        let [first, last] = [report.rows.first(), report.rows.last()].map(|row| row.map_or(0, |((day, ..), _)| day.0));
        let dates = (first..=last).map(|day| Day(day).date().to_string()).collect();
        Table { report, days, dates, by, incomplete_days }
    }

    /// Returns the rows. `text` converts each id and name.
    fn rows(&self, text: fn(&str) -> Cow<'_, str>) -> impl Iterator<Item = Row<'_>> {
        self.report.rows.iter().map(move |(key, sums)| self.row(*key, sums, text))
    }

    fn row<'a>(&'a self, (day, of, origin): ReportKey, sums: &ReportSums, text: fn(&str) -> Cow<'_, str>) -> Row<'a> {
        let Table { report: Report { view, rows, complete_from, .. }, by, incomplete_days, .. } = self;
        let catalog = &*view.catalog;
        let place = OfferPlace::new(view, of);
        let source = Source::new(view, origin.source);
        let site = source.site_id.and_then(|id| catalog.sites().by_id(id));
        let group = |is_grouped: bool, value: Option<&'a str>| is_grouped.then(|| value.map(text));
        let rate = |part: u64, whole: u64| (whole > 0).then(|| Number(part as f64 / whole as f64));
        let [repeat, over_cap, holdout, expired, bot, ignored, unproven] = sums.uncounted;
        let [max_value, cap_share, orders_per_day] = sums.ignored_value.map(|value| money(Micros(value)));

        Row {
            day: by.day.then(|| Cow::from(&self.dates[day.since(rows[0].0.0) as usize])),
            offer_id: group(by.offer, place.offer_id),
            offer_name: group(by.offer, place.offer_name),
            category_id: group(by.category, place.category_id),
            category_name: group(
                by.category,
                of.category.and_then(|key| Some(&*catalog.categories().get(key)?.body.name)),
            ),
            creative_id: group(by.creative, place.creative_id),
            creative_name: group(by.creative, catalog.creatives().get(of.creative).map(|row| &*row.body.name)),
            channel_id: group(by.channel, place.channel_id),
            channel: group(by.channel, place.channel),
            placement_id: group(by.placement, place.placement_id),
            placement: group(by.placement, place.placement),
            source: by.source.then(|| source.source.into()),
            site_id: group(by.source, source.site_id),
            site_name: group(by.source, site.map(|row| &*row.body.name)),
            proposed: sums.proposed,
            impressions: sums.impressions,
            clicks: sums.clicks,
            conversions: sums.conversions,
            redemptions: sums.redemptions,
            refunds: sums.refunds,
            revenue: money(Micros(sums.revenue)),
            spend: money(Micros(sums.spend)),
            click_rate: rate(sums.clicks.try_into().unwrap_or(0), sums.impressions.try_into().unwrap_or(0)),
            fallback_rate: rate(sums.fallbacks, sums.proposed),
            incomplete: if by.day {
                day < *complete_from || incomplete_days.contains(&day)
            } else {
                self.days.start() < complete_from || !incomplete_days.is_empty()
            },
            not_counted: NotCounted { repeat, over_cap, holdout, expired, bot, ignored, unproven },
            ignored_value: IgnoredValue { max_value, cap_share, orders_per_day },
        }
    }

    /// Returns a note if the revenue may add up values of different currencies.
    fn currency_note(&self) -> Option<String> {
        let rows = || self.report.rows.iter().map(|(_, sums)| sums);
        let note = currency_note(self.report.view.catalog.settings(), rows().map(|sums| sums.currencies));
        note.filter(|_| rows().any(|sums| sums.revenue != 0))
    }

    /// Returns the reasons why the sums may mislead.
    fn notes(&self) -> Vec<String> {
        let has_unproven = self.report.rows.iter().any(|(_, sums)| sums.uncounted[Uncounted::Unproven as usize] > 0);
        let unproven = has_unproven.then(|| {
            "Conversions and revenue may be too low: the orders under notCounted.unproven listed offers whose decisions \
             are not kept. Report Promotion Viewed, or set keepPropositions."
                .to_owned()
        });
        self.currency_note().into_iter().chain(unproven).collect()
    }

    fn json(&self) -> Response {
        let date = |day: &Day| day.date().to_string();
        let Report { complete_from, unreachable, view, .. } = &self.report;
        let answer = OfferReport {
            items: self,
            from: date(self.days.start()),
            to: date(self.days.end()),
            time_zone: view.catalog.settings().time_zone.clone(),
            incomplete_days: self.incomplete_days.iter().map(date).collect(),
            dropped_days: self.report.dropped_days.iter().map(date).collect(),
            kept_from: (self.days.start() < complete_from).then(|| date(complete_from)),
            unreachable_nodes: unreachable.iter().copied().map(NodeName).collect(),
            notes: self.notes(),
        };

        let mut json = Vec::with_capacity((self.report.rows.len() + 1) * USUAL_ROW_BYTES);
        serde_json::to_writer(&mut json, &answer).expect("answers can be written");
        with_content_type(json.into(), "application/json")
    }

    fn csv(&self) -> Response {
        let Grouping { day, offer, category, creative, channel, placement, source, .. } = self.by;
        let groups = [
            (day, "day,"),
            (offer, "offerId,offerName,"),
            (category, "categoryId,categoryName,"),
            (creative, "creativeId,creativeName,"),
            (channel, "channelId,channel,"),
            (placement, "placementId,placement,"),
            (source, "source,siteId,siteName,"),
        ];

        let mut header: String = groups.iter().filter(|(is_grouped, _)| *is_grouped).map(|(_, names)| *names).collect();
        header += SUM_COLUMNS;
        header.extend(Uncounted::ALL.iter().flat_map(|reason| [",notCounted.", reason.as_str()]));
        header.extend(ValueLimit::ALL.iter().flat_map(|limit| [",ignoredValue.", limit.as_str()]).chain([",notes\n"]));

        let mut writer = csv::WriterBuilder::new().has_headers(false).from_writer(header.into_bytes());
        let mut note = Some(self.notes().join(" "));
        for row in self.rows(without_formula) {
            writer.serialize((row, note.take())).expect("all rows have the same columns");
        }
        with_content_type(writer.into_inner().expect("memory can be written").into(), "text/csv; charset=utf-8")
    }
}

impl Serialize for Table {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.rows(|text| text.into()))
    }
}

/// Returns a note if the revenue of decisions that `named` these currencies may add up values of different ones.
pub(super) fn currency_note(settings: &Settings, named: impl Iterator<Item = Currencies>) -> Option<String> {
    let first = settings.reporting_currency.map_or(Currencies::None, Currencies::One);
    if named.fold(first, Currencies::with) != Currencies::Several {
        return None;
    }

    Some(match settings.reporting_currency {
        None => {
            "The decisions named several currencies, and the revenue adds up their values without converting them. \
                 Set reportingCurrency and exchangeRates."
                .to_owned()
        }
        Some(own) => format!(
            "Some decisions named another currency than {own}. A value without a currency or a recommendationId counts \
             as {own}. Send the currency with each value."
        ),
    })
}

/// Puts an apostrophe before text that a spreadsheet would run as a formula.
fn without_formula(text: &str) -> Cow<'_, str> {
    if text.starts_with(['=', '+', '-', '@', '\t', '\r']) { format!("'{text}").into() } else { text.into() }
}
