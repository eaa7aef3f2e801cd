//! `proffer report`: exact sums of propositions and outcomes, as a table, CSV or JSON.

use std::io::Write;

use anyhow::Context;
use comfy_table::{CellAlignment, ContentArrangement};
use proffer_api::answers::Number;
use proffer_api::answers::reports::{IgnoredValue, NotCounted, OfferReport, Row};
use serde_json::json;

use super::table::{cell, new_table};
use crate::client::{Client, Target, UNEXPECTED_ANSWER, query_escaped};

/// The columns that a report can group by, in the order in which a table shows them.
const GROUPS: [&str; 7] = ["day", "offer", "category", "creative", "channel", "placement", "source"];
const SUMS: [&str; 11] = [
    "proposed",
    "impressions",
    "clicks",
    "click rate",
    "conversions",
    "redemptions",
    "refunds",
    "revenue",
    "spend",
    "fallback",
    "not counted",
];

/// Arguments of `proffer report`.
#[derive(Debug, clap::Args)]
pub struct ReportArgs {
    /// First day, such as 2026-06-01, in the tenant's time zone. Default: 29 days before the last day.
    #[arg(long, value_name = "DATE")]
    from: Option<String>,
    /// Last day. Default: today.
    #[arg(long, value_name = "DATE")]
    to: Option<String>,
    /// Columns to group by, separated by commas.
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',', default_value = "offer", value_parser = GROUPS)]
    group_by: Vec<String>,
    /// Only this kind of caller: servers, web pages with a token, or anonymous web pages.
    #[arg(long, value_name = "KIND", value_parser = ["server", "token", "anonymous"])]
    source: Option<String>,
    /// Only the pages of this site, by id or name.
    #[arg(long, value_name = "SITE")]
    site: Option<String>,
    /// Print CSV.
    #[arg(long, conflicts_with = "json")]
    csv: bool,
    /// Print the node's answer as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs `proffer report`.
///
/// # Errors
/// When the node refuses the request or cannot be reached.
pub async fn run(args: ReportArgs) -> anyhow::Result<()> {
    let [from, to] = [&args.from, &args.to].map(|day| query_escaped(day.as_deref().unwrap_or_default()));
    let format = if args.csv { "csv" } else { "json" };
    let groups = args.group_by.join(",");
    let mut path = format!("/api/v1/reports?from={from}&to={to}&groupBy={groups}&format={format}");
    path.extend(args.source.iter().map(|source| format!("&source={source}")));
    path.extend(args.site.iter().map(|site| format!("&siteId={}", query_escaped(site))));

    let mut body = Vec::new();
    let client = Client::new(args.target)?;
    client.download(&path, &mut body).await?;
    if !args.csv && !args.json {
        let settings = client.get("/settings").await?;
        let currency = settings["reportingCurrency"].as_str();
        body =
            describe(&serde_json::from_slice(&body).context(UNEXPECTED_ANSWER)?, &args.group_by, currency).into_bytes();
    }
    body.extend((!args.csv).then_some(b'\n'));
    Ok(std::io::stdout().lock().write_all(&body)?)
}

fn describe(report: &OfferReport<Vec<Row<'_>>>, group_by: &[String], currency: Option<&str>) -> String {
    let is_grouped = GROUPS.map(|group| group_by.iter().any(|own| own == group));
    let groups: Vec<_> =
        GROUPS.into_iter().zip(is_grouped).filter_map(|(group, is_shown)| is_shown.then_some(group)).collect();
    let mut table = new_table(&[&groups[..], &SUMS].concat());
    for row in &report.items {
        let names = names(row).into_iter().zip(is_grouped).filter_map(|(name, is_shown)| is_shown.then_some(name));
        table.add_row(names.chain(sums(row)));
    }

    table.set_content_arrangement(ContentArrangement::Disabled);
    for column in table.column_iter_mut() {
        column.set_padding((u16::from(column.index == 0), 1));
        if column.index >= groups.len() {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }

    let mut lines = vec![format!("{} to {} ({})", report.from, report.to, report.time_zone)];
    lines.push(if report.items.is_empty() {
        "Nothing was proposed or reported in this period.".to_owned()
    } else {
        table.to_string()
    });
    if !report.items.is_empty() {
        lines.extend(currency.map(|currency| format!("Revenue and spend are in {currency}.")));
    }
    lines.extend(explain_not_counted(&report.items));
    lines.extend(explain_ignored_values(&report.items));

    if !report.incomplete_days.is_empty() {
        lines.push(format!(
            "Incomplete: `proposed` may be too low on {}. The decision log has a gap there, so treat it as a lower \
             bound.",
            report.incomplete_days.join(", ")
        ));
    }
    if !report.dropped_days.is_empty() {
        lines.push(format!("Dropped: `droppedReports` leaves out records of {}.", report.dropped_days.join(", ")));
    }
    lines.extend(report.notes.iter().cloned());
    lines.extend(report.kept_from.iter().map(|day| format!("Incomplete: the sums before {day} are no longer kept.")));
    lines.extend(
        report
            .unreachable_nodes
            .iter()
            .map(|node| format!("{node} did not answer. Run the report again when that node is back.")),
    );
    lines.join("\n")
}

/// Returns one line for each reason that kept outcomes from being counted.
fn explain_not_counted(rows: &[Row<'_>]) -> Vec<String> {
    let line = |count: fn(&NotCounted) -> u64, reason: &str| {
        let total: u64 = rows.iter().map(|row| count(&row.not_counted)).sum();
        let noun = if total == 1 { "outcome" } else { "outcomes" };
        (total > 0).then(|| format!("Not counted: {total} {noun} {reason}."))
    };
    let lines = [
        line(|counts| counts.repeat, "that had already been reported"),
        line(|counts| counts.over_cap, "that exceeded a cap"),
        line(|counts| counts.holdout, "of customers in an experiment's holdout, who did not get the offer"),
        line(|counts| counts.expired, "that a web page sent with an expired token"),
        line(|counts| counts.bot, "from bots"),
        line(|counts| counts.ignored, "without consent, proof of identity, a share of a cap, or a matching decision"),
        line(|counts| counts.unproven, "of orders that listed an offer whose decisions are not kept"),
    ];
    lines.into_iter().flatten().collect()
}

/// Returns one line for each limit of a site that kept values out of the revenue.
fn explain_ignored_values(rows: &[Row<'_>]) -> Vec<String> {
    let line = |value: fn(&IgnoredValue) -> Number, reason: &str| {
        let total: f64 = rows.iter().map(|row| value(&row.ignored_value).0).sum();
        let rounded = Number((total * 1e6).round() / 1e6);
        (total > 0.0).then(|| format!("Not in the revenue: {} that web pages reported {reason}.", json!(rounded)))
    };
    let lines = [
        line(|values| values.max_value, "outside the range of an event's maxValue"),
        line(|values| values.cap_share, "beyond their share of a cap (capPercentPerAddress or capPercentAnonymous)"),
        line(|values| values.orders_per_day, "beyond the daily limit of orders for one person"),
    ];
    lines.into_iter().flatten().collect()
}

/// Returns a row's value for each of [`GROUPS`]: a name, or the id of a deleted entity.
fn names(row: &Row<'_>) -> [String; 7] {
    let name = |name: &Option<_>, id: &Option<Option<_>>| cell(name.iter().chain(id).flatten().next());
    let source = cell(row.source.as_ref());
    let site = row.site_name.iter().chain(&row.site_id).flatten().next();
    [
        cell(row.day.as_ref()),
        name(&row.offer_name, &row.offer_id),
        name(&row.category_name, &row.category_id),
        name(&row.creative_name, &row.creative_id),
        name(&row.channel, &row.channel_id),
        name(&row.placement, &row.placement_id),
        if site.is_some() { format!("{source} ({})", cell(site)) } else { source },
    ]
}

/// Returns a row's value for each of [`SUMS`].
fn sums(row: &Row<'_>) -> [String; 11] {
    let percent = |rate: Option<Number>| cell(rate.map(|Number(rate)| format!("{:.1} %", 100.0 * rate)));
    let NotCounted { repeat, over_cap, holdout, expired, bot, ignored, unproven } = row.not_counted;
    [
        row.proposed.to_string(),
        row.impressions.to_string(),
        row.clicks.to_string(),
        percent(row.click_rate),
        row.conversions.to_string(),
        row.redemptions.to_string(),
        row.refunds.to_string(),
        json!(row.revenue).to_string(),
        json!(row.spend).to_string(),
        percent(row.fallback_rate),
        (repeat + over_cap + holdout + expired + bot + ignored + unproven).to_string(),
    ]
}
