//! Reads the decision log, and joins each proposition with the outcomes in its window.

use std::collections::{BTreeMap, HashMap};

use anyhow::{Context, ensure};
use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp};
use proffer_api::answers::decision_log::Page;
use proffer_api::limits::LOG_PAGE_MAX;
use proffer_engine::calendar::Calendar;
use proffer_engine::catalog::Outcomes;
use proffer_engine::collections::SortDyn;
use proffer_engine::model::settings::{Sentiment, Settings};
use proffer_engine::time::{self, DAY_MS};
use serde::Deserialize;
use serde_json::Value;

use crate::cli::export::log::{NODE_PATIENCE, fetch};
use crate::client::{Client, UNEXPECTED_ANSWER, query_escaped, record};

/// The reason to leave out a proposition whose outcomes may still arrive.
pub(super) const WINDOW_OPEN: &str = "their window is still open; to include them, wait or shorten --window";

/// The options that select decisions and define their reward.
#[derive(Debug, clap::Args)]
pub(super) struct RewardArgs {
    /// Outcomes that count as a success, separated by commas. Default: all positive outcomes, such as click and conversion.
    #[arg(long = "outcome", value_name = "KEYS", value_delimiter = ',')]
    outcomes: Vec<String>,
    /// Time after a decision in which its outcomes count, such as 30m, 6h or 3d. Younger decisions are left out.
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = duration)]
    window: SignedDuration,
    /// Date or time of the first decision, such as 2026-06-01 or 2026-06-01T09:00:00Z. Default: the oldest in the log.
    #[arg(long, value_name = "TIME")]
    from: Option<String>,
    /// Date or time before which the last decision was made. Default: no limit.
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
}

fn duration(text: &str) -> anyhow::Result<SignedDuration> {
    let duration = text.parse::<Span>().and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));
    duration
        .ok()
        .filter(|duration| duration.is_positive())
        .context("must be a positive duration, such as 30s, 6h or 3d")
}

/// A record of the decision log, with the fields that are read here. Fields that its type lacks have their default.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Record {
    r#type: String,
    pub(super) time: String,
    pub(super) customer_hash: Option<String>,
    pub(super) decision_id: Option<String>,
    pub(super) rank: Option<u16>,
    pub(super) kind: String,
    pub(super) offer_id: Option<String>,
    pub(super) probability: Option<f64>,
    pub(super) trace_id: Option<String>,
    pub(super) features: Option<BTreeMap<String, Value>>,
    outcome: Option<String>,
    linked_outcome: Option<String>,
    order_id: Option<String>,
    not_counted_reason: Option<String>,
    implied: bool,
    revenue: f64,
    from: Option<String>,
    until: String,
    affects_outcomes: bool,
}

/// A proposition whose window has closed. `T` is what the caller has kept of its record.
pub(super) struct Rewarded<T> {
    pub(super) kept: T,
    pub(super) time: Timestamp,
    /// The way in which the log knows of an impression; `None` if the proposition was not shown.
    pub(super) shown: Option<Shown>,
    pub(super) is_success: bool,
    /// The revenue within the window, less refunds, in the reporting currency.
    pub(super) revenue: f64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Shown {
    /// Only a click or another outcome has implied an impression.
    ByOutcome,
    /// The channel has reported an impression, or counts each decision as one.
    ByChannel,
}

/// An outcome of a proposition.
struct Reaction {
    time: Timestamp,
    outcome: String,
    order: Option<String>,
    /// For an impression, true if it was implied.
    impression: Option<bool>,
    is_success: bool,
    revenue: f64,
}

/// Takes the label `outcome` from the reactions up to `time`. Their revenue leaves through records of its own.
fn unlink(reactions: &mut [Reaction], outcome: &str, time: Timestamp) {
    for reaction in reactions.iter_mut().filter(|reaction| reaction.outcome == outcome && reaction.time <= time) {
        reaction.impression = None;
        reaction.is_success = false;
    }
}

/// Returns a proposition's revenue up to `end`. A later refund does not lower it, but a later move to another proposition does.
fn revenue_until(reactions: &[Reaction], end: Timestamp) -> f64 {
    let mut by_order = BTreeMap::<_, (f64, f64)>::new();
    for reaction in reactions {
        let (within, before_refunds) = by_order.entry(&reaction.order).or_default();
        if reaction.time <= end {
            *within += reaction.revenue;
        }
        if !["refund", "refund_withdrawn"].contains(&&*reaction.outcome) {
            *before_refunds += reaction.revenue;
        }
    }
    by_order.values().fold(0.0, |sum, (within, before_refunds)| sum + within.min(before_refunds.max(0.0)))
}

/// The rewarded propositions of a period, oldest first.
pub(super) struct Rewards<T> {
    pub(super) rows: Vec<Rewarded<T>>,
    /// The number of propositions that were left out, by the reason.
    pub(super) left_out: BTreeMap<&'static str, usize>,
}

/// A proposition's decision and rank.
type Key = (u64, u16);

impl Record {
    fn key(&self) -> Option<Key> {
        Some((hex(&self.decision_id)?, self.rank?))
    }
}

fn hex(text: &Option<String>) -> Option<u64> {
    u64::from_str_radix(text.as_ref()?, 16).ok()
}

/// Reads the whole log, and returns the propositions for which `keep` returns a value. O(those propositions) in memory.
pub(super) async fn read<T>(
    client: &Client,
    args: &RewardArgs,
    mut keep: impl FnMut(&Record) -> Option<T>,
) -> anyhow::Result<Rewards<T>> {
    let settings: Settings = record(client.get("/settings").await?)?;
    let successes = successes(args, &settings)?;
    let until = until(args, &settings)?;

    let mut propositions = Vec::new();
    let mut reactions = HashMap::<Key, Vec<Reaction>>::new();
    let mut erased = HashMap::<_, Vec<(Timestamp, Timestamp)>>::new();
    let mut unlinked = Vec::new();
    let mut gaps = Vec::new();
    let mut watermark = None;
    let mut start = format!("from={}", query_escaped(args.from.as_deref().unwrap_or_default()));
    let mut body = Vec::new();

    loop {
        fetch(client, &format!("/api/v1/decision-log?limit={LOG_PAGE_MAX}&{start}"), NODE_PATIENCE, &mut body).await?;
        let page: Page<Vec<Record>> = serde_json::from_slice(&body).context(UNEXPECTED_ANSWER)?;
        for record in &page.items {
            let time: Timestamp = record.time.parse()?;
            match (record.r#type.as_str(), record.key()) {
                ("proposition", Some(key)) if time < until => {
                    propositions.extend(keep(record).map(|kept| (time, key, hex(&record.customer_hash), kept)));
                }
                ("outcome", Some(key)) if record.outcome.as_deref() == Some("unlinked") => {
                    unlinked.push((key, record.linked_outcome.clone().unwrap_or_default(), time));
                }
                // An outcome beyond a cap has happened all the same.
                ("outcome", Some(key))
                    if matches!(record.not_counted_reason.as_deref(), None | Some("overCap" | "repeat")) =>
                {
                    let outcome = record.linked_outcome.as_deref().or(record.outcome.as_deref()).unwrap_or_default();
                    let impression = (outcome == "impression").then_some(record.implied);
                    let is_success = successes.iter().any(|own| own == outcome);
                    reactions.entry(key).or_default().push(Reaction {
                        time,
                        outcome: outcome.to_owned(),
                        order: record.order_id.clone(),
                        impression,
                        is_success,
                        revenue: record.revenue,
                    });
                }
                ("erasure", _) => {
                    let span = (record.from.as_deref().unwrap_or_default().parse()?, record.until.parse()?);
                    erased.entry(hex(&record.customer_hash)).or_default().push(span);
                }
                ("gap", _) if record.affects_outcomes => {
                    gaps.push((record.from.as_deref().map(str::parse::<Timestamp>).transpose()?, time))
                }
                ("watermark", _) => watermark = Some(time),
                _ => {}
            }
        }

        if page.up_to_date {
            ensure!(
                page.unreachable_nodes.is_empty(),
                "the node {} has part of the decision log, but is unreachable; try again when it is back",
                page.unreachable_nodes[0]
            );
            break;
        }
        start = format!("cursor={}", query_escaped(&page.next_cursor));
    }

    propositions.retain(|(time, _, customer, _)| {
        !erased.get(customer).into_iter().flatten().any(|(from, until)| from < time && time <= until)
    });

    // The records of merged profiles come from different shards, so only their times tell their order.
    for (key, outcome, time) in unlinked {
        unlink(reactions.entry(key).or_default(), &outcome, time);
    }

    propositions.sort_dyn_by_key(|(time, key, ..)| (*time, *key));

    let mut rewards = Rewards { rows: Vec::new(), left_out: BTreeMap::new() };
    for (time, key, _, kept) in propositions {
        let end = time.checked_add(args.window)?;
        let day = time.as_millisecond() / DAY_MS;
        let reason = if watermark.is_none_or(|watermark| watermark <= end) {
            WINDOW_OPEN
        } else if gaps.iter().any(|(from, until)| from.is_none_or(|from| from <= end) && time <= *until) {
            "the log may have lost outcomes in their window"
        } else if settings.dropped_evidence.iter().any(|days| (days.from.0.into()..=days.to.0.into()).contains(&day)) {
            "their day is in the setting droppedEvidence"
        } else {
            let within = || reactions.get(&key).into_iter().flatten().filter(|reaction| reaction.time <= end);
            let shown = |one: &Reaction| {
                Some(if one.impression? && one.time > time { Shown::ByOutcome } else { Shown::ByChannel })
            };
            let is_success = within().any(|one| one.is_success);
            let revenue = reactions.get(&key).map_or(0.0, |all| revenue_until(all, end));
            rewards.rows.push(Rewarded { kept, time, shown: within().filter_map(shown).max(), is_success, revenue });
            continue;
        };
        *rewards.left_out.entry(reason).or_default() += 1;
    }
    Ok(rewards)
}

/// Returns the keys of the outcomes that count as a success.
fn successes(args: &RewardArgs, settings: &Settings) -> anyhow::Result<Vec<String>> {
    let mut outcomes = Outcomes::default();
    outcomes.set(&settings.outcomes);
    if let Some(unknown) = args.outcomes.iter().find(|key| outcomes.get(key).is_none()) {
        anyhow::bail!(outcomes.unknown(unknown));
    }
    let positive = outcomes.iter().filter(|(_, known)| known.sentiment == Sentiment::Positive);
    Ok(if args.outcomes.is_empty() { positive.map(|(key, _)| key.to_owned()).collect() } else { args.outcomes.clone() })
}

fn until(args: &RewardArgs, settings: &Settings) -> anyhow::Result<Timestamp> {
    let Some(text) = &args.until else { return Ok(Timestamp::MAX) };
    let until = Calendar::of(settings).parse_relative(text, time::Timestamp(Timestamp::now().as_millisecond()));
    let until = until.context("--until must be a date or time, such as 2026-06-01 or 2026-06-01T09:00:00Z")?;
    Ok(Timestamp::from_millisecond(until.0)?)
}

impl<T> Rewards<T> {
    /// Says on standard error how many `rows`, such as "propositions", were left out for each reason.
    pub(super) fn report_left_out(&self, rows: &str) {
        for (reason, count) in self.left_out.iter().filter(|(_, count)| **count > 0) {
            eprintln!("{count} {rows} are left out, because {reason}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conversion_that_leaves_takes_only_its_own_revenue_along() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let records = [
            (1, "click", "stays", 10.0),
            (2, "correction", "stays", 5.0),
            (2, "refund", "stays", -3.0),
            (3, "conversion", "leaves", 80.0),
            (4, "correction", "leaves", 20.0),
            (6, "conversion_withdrawn", "leaves", -100.0),
            (9, "refund", "stays", -12.0),
        ];
        let mut reactions = records.map(|(second, outcome, order, revenue)| Reaction {
            time: at(second),
            outcome: outcome.to_owned(),
            order: Some(order.to_owned()),
            impression: None,
            is_success: outcome == "conversion",
            revenue,
        });

        unlink(&mut reactions, "conversion", at(6));
        assert!(reactions.iter().all(|reaction| !reaction.is_success));
        assert_eq!([5, 7, 9].map(|end| revenue_until(&reactions, at(end))), [12.0, 12.0, 0.0]);
    }
}
