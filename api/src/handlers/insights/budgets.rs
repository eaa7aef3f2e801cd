//! `GET /budgets`: the paced and the exhausted budgets, and how well yesterday's budgets were spent.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_cluster::TenantView;
use proffer_cluster::delivery::Day;
use proffer_cluster::requests::Spending;
use proffer_engine::budget::pacing::{self, Pacer, Verdict};
use proffer_engine::calendar::{Calendar, iso};
use proffer_engine::catalog::{CapDefinition, CapOrigin};
use proffer_engine::collections::{CollectByInsert, SortDyn};
use proffer_engine::model::Status;
use proffer_engine::model::offer::CapScope;
use proffer_engine::time::{Period, Timestamp};

use super::forecast::{Forecast, forecasts};
use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::pages::limit;
use crate::response::json_ok;
use crate::wire::node::NodeName;
use crate::wire::value::{Number, about, round_score};

/// The paced and the exhausted budgets of a tenant.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Budgets<'a> {
    /// The budgets, with those that most need attention first. The query parameter `limit` sets how many are listed.
    #[serde(borrow)]
    pub items: Vec<BudgetEntry<'a>>,
    /// The number of all paced and exhausted budgets of active offers.
    pub total: usize,
    /// The forecast of every budget of an active offer, paced or not, with the largest share spent first. `limit` applies too.
    #[serde(skip_deserializing)]
    forecasts: Vec<BudgetForecast<'a>>,
    /// The quality of yesterday's pacing: the sum of the scores of the offers that were chosen, compared with
    /// an estimate of the highest sum that any choice within the same budgets could have reached.
    /// Null if there is no paced budget or no sampled decision.
    pub yesterday: Option<Certificate>,
    /// Nodes that did not answer. `yesterday` leaves out their decisions.
    pub unreachable_nodes: Vec<NodeName>,
}

/// The forecast of one budget, with its offer.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct BudgetForecast<'a> {
    offer_id: &'a str,
    offer_name: &'a str,
    budget: Forecast,
}

/// One global cap in its current period.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BudgetEntry<'a> {
    offer_id: &'a str,
    /// Name of the offer.
    pub offer_name: &'a str,
    /// Key of the cap.
    pub key: &'a str,
    /// The unit of the amounts. Money is in currency units, and everything else is a count.
    unit: &'a str,
    /// The cap's limit for the current period.
    pub limit: Number,
    /// The amount that is reserved or spent.
    pub used: Number,
    /// The budget's spending, compared with its pacing plan.
    pub state: BudgetState,
    /// The budget's projected spending. Absent if the budget is not paced.
    #[serde(flatten)]
    pub outlook: Option<Outlook>,
    /// The budget's state in one sentence.
    pub summary: String,
}

/// The state of a budget. The values are ordered from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
#[expect(missing_docs, reason = "with documented variants, the schema would no longer be a plain enum")]
pub enum BudgetState {
    EndsEarly,
    Exhausted,
    StaysUnused,
    OnPlan,
}

impl BudgetState {
    fn of(cap: &CapDefinition, outlook: &pacing::Outlook) -> Self {
        match outlook.verdict {
            Verdict::EndsEarly => BudgetState::EndsEarly,
            Verdict::StaysUnused => BudgetState::StaysUnused,
            Verdict::OnPlan if outlook.used.saturating_add(cap.cost) > cap.limit => BudgetState::Exhausted,
            Verdict::OnPlan => BudgetState::OnPlan,
        }
    }
}

/// The projected spending of a paced budget.
#[derive(Clone, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[schemars(rename = "BudgetOutlook")]
#[serde(rename_all = "camelCase")]
pub struct Outlook {
    /// The pacing mode: `value` or `even`.
    pacing: Cow<'static, str>,
    /// The amount that the pacing plan allows to be spent by now.
    pub planned: Number,
    /// The score that one more unit of the budget would earn. Decisions subtract it from the offer's score.
    unit_worth: Number,
    /// The time at which the budget ran out, or will run out at the recent pace. Null if units will be left over.
    lasts_until: Option<String>,
    /// The amount that will be left over at the recent pace.
    left_over: Number,
    /// The end of the budget's period, or the end of the offer's last scheduled hour in the period.
    ends_at: String,
}

/// The pacing state and history of one cap in one period.
#[derive(Clone, schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct AccountPacing {
    state: BudgetState,
    /// The amount that is reserved or spent, according to the shards' last reports.
    used: Number,
    #[serde(flatten)]
    outlook: Outlook,
    /// Used and planned totals since the last edit of the budget: hourly, or 168 steps for a period over a week.
    history: Vec<PacingPoint>,
}

#[derive(Clone, schemars::JsonSchema, serde::Serialize)]
struct PacingPoint {
    at: String,
    used: Number,
    planned: Number,
}

/// Yesterday's total score, compared with the best total that the paced budgets allowed. All amounts are scores.
#[derive(schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Certificate {
    decisions: u64,
    /// The number of sampled decisions that the comparison is based on.
    samples: u64,
    earned: Number,
    at_most: Number,
    /// The margin of error of `atMost`: half the width of its 95 % confidence interval.
    plus_minus: Number,
    /// The share of the best possible earnings that was reached: `earned / atMost`.
    share: Number,
    /// True if `atMost` is a loose bound, so that the true share may be much higher than `share`.
    at_least: bool,
    /// A sentence that summarizes the comparison.
    pub summary: String,
}

/// Converts a cap's units for display: micro-units of money become currency units, and counts stay unchanged.
pub(super) fn amount(cap: &CapDefinition, units: u64) -> Number {
    Number(if cap.origin == CapOrigin::BudgetDaily { units as f64 / 1e6 } else { units as f64 })
}

/// Returns an amount of a cap for display, rounded down to the cost of whole actions.
fn whole_actions(cap: &CapDefinition, units: u64) -> Number {
    amount(cap, units / cap.cost * cap.cost)
}

impl Outlook {
    fn new(cap: &CapDefinition, pacer: &Pacer, now: Timestamp) -> Self {
        let outlook = pacer.outlook(now);
        Outlook {
            pacing: cap.pacing.as_str().into(),
            planned: whole_actions(cap, outlook.planned),
            unit_worth: Number(round_score(outlook.worth.score())),
            lasts_until: outlook.lasts_until.map(iso),
            left_over: amount(cap, outlook.left_over),
            ends_at: iso(pacer.timetable().open.until),
        }
    }
}

impl AccountPacing {
    /// Describes a cap's pacing. Returns `None` unless the period has begun and the offer is scheduled in it.
    pub(super) fn new(cap: &CapDefinition, pacer: &Pacer, now: Timestamp) -> Option<Self> {
        let point = |(at, used)| PacingPoint {
            at: iso(at),
            used: amount(cap, used),
            planned: whole_actions(cap, pacer.planned(at)),
        };
        let outlook = pacer.is_running(now).then(|| pacer.outlook(now))?;
        Some(AccountPacing {
            state: BudgetState::of(cap, &outlook),
            used: amount(cap, outlook.used),
            outlook: Outlook::new(cap, pacer, now),
            history: pacer.history(now).map(point).collect(),
        })
    }
}

/// `GET /api/v1/budgets`: lists the paced and the exhausted budgets, worst first. O(offers + accounts · log).
pub async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let limit = limit(&ctx)?;
    let now = ctx.now();
    let view = &*ctx.view;

    let (days, accounts) = tokio::join!(
        biased;
        ctx.handle().days(ctx.tenant(), ctx.deadline),
        ctx.handle().spending(ctx.tenant(), ctx.deadline)
    );
    let accounts = accounts?;

    let calendar = view.snapshot.calendar();
    let mut items = entries(view, &accounts, now);
    let total = items.len();
    items.truncate(limit);

    let yesterday = calendar.span_at(Period::Day, calendar.span_at(Period::Day, now).from.plus_ms(-1));
    let yesterday = certify(view, &Day::sum(yesterday, &days.answers), &accounts);
    let unreachable_nodes = days.unreachable.into_iter().map(NodeName).collect();
    Ok(json_ok(&Budgets {
        items,
        total,
        forecasts: most_spent(view, &accounts, now, limit),
        yesterday,
        unreachable_nodes,
    }))
}

fn most_spent<'a>(
    view: &'a TenantView,
    accounts: &[Spending],
    now: Timestamp,
    limit: usize,
) -> Vec<BudgetForecast<'a>> {
    let mut all = Vec::new();
    for offer in view.catalog.offers().iter().filter(|offer| offer.body.status == Status::Active) {
        let offer_id = &*offer.id;
        let offer_name = &*offer.body.name;
        all.extend(forecasts(view, offer, accounts, now).into_iter().map(|budget| BudgetForecast {
            offer_id,
            offer_name,
            budget,
        }));
    }

    all.sort_dyn_by(|one, other| other.budget.share_spent().total_cmp(&one.budget.share_spent()));
    all.truncate(limit);
    all
}

fn entries<'a>(view: &'a TenantView, accounts: &[Spending], now: Timestamp) -> Vec<BudgetEntry<'a>> {
    let current = accounts.iter().filter(|account| account.span.contains(now));
    let current: BTreeMap<_, _> = current.map(|account| (account.cap, account)).collect_by_insert();

    let mut ranked = Vec::new();
    for offer in view.catalog.offers().iter().filter(|offer| offer.body.status == Status::Active) {
        for cap in view.catalog.caps(offer.key).iter().filter(|cap| cap.scope == CapScope::Global) {
            let Some(account) = current.get(&cap.cap) else { continue };
            let pacer = account.pacer.as_ref().filter(|pacer| pacer.is_running(now));
            let (state, off_plan, summary) = match pacer {
                Some(pacer) => {
                    let outlook = pacer.outlook(now);
                    let off_plan = outlook.used.abs_diff(outlook.planned) as f64 / account.limit.max(1) as f64;
                    (BudgetState::of(cap, &outlook), off_plan, summary(view.snapshot.calendar(), cap, pacer, now))
                }
                None if account.pacer.is_none() && account.used.saturating_add(cap.cost) > account.limit => (
                    BudgetState::Exhausted,
                    0.0,
                    match cap.origin == CapOrigin::Codes {
                        true => "No code is left. Import more codes into the offer's pool.".to_owned(),
                        false => "The budget is used up. It is not paced, so it went to whoever came first.".to_owned(),
                    },
                ),
                None => continue,
            };

            let entry = BudgetEntry {
                offer_id: &offer.id,
                offer_name: &offer.body.name,
                key: &cap.key,
                unit: if cap.origin == CapOrigin::BudgetDaily { "money" } else { "count" },
                limit: amount(cap, account.limit),
                used: amount(cap, account.used),
                state,
                outlook: pacer.map(|pacer| Outlook::new(cap, pacer, now)),
                summary,
            };
            ranked.push((off_plan, entry));
        }
    }

    ranked.sort_dyn_by(|(left_off, left), (right_off, right)| {
        left.state.cmp(&right.state).then(right_off.total_cmp(left_off))
    });
    ranked.into_iter().map(|(_, entry)| entry).collect()
}

fn summary(calendar: &Calendar, cap: &CapDefinition, pacer: &Pacer, now: Timestamp) -> String {
    let outlook = pacer.outlook(now);
    let when = |at: Timestamp| {
        // `2026-12-24T18:05:00+01:00`: the date and the time of day.
        let text = calendar.format(at);
        let today = calendar.span_at(Period::Day, now);
        match at {
            _ if at == today.until => "midnight".to_owned(),
            _ if today.contains(at) => text[11..16].to_owned(),
            _ => format!("{} {}", &text[..10], &text[11..16]),
        }
    };

    let Some(until) = outlook.lasts_until else {
        let left_over = amount(cap, outlook.left_over).0;
        let verb = if now < pacer.timetable().open.until { "will be" } else { "are" };
        return format!(
            "About {left_over} {verb} left over. Too few customers get the offer, or another limit stops it, so a \
             higher budget would not help."
        );
    };

    let lasts = format!("The budget {} until {}.", if until <= now { "lasted" } else { "lasts" }, when(until));
    match outlook.worth.score() {
        0.0 => lasts,
        worth => format!("{lasts} One more unit would bring about {} of score.", about(worth)),
    }
}

fn certify(view: &TenantView, day: &Day, accounts: &[Spending]) -> Option<Certificate> {
    let paced = || accounts.iter().filter_map(|account| Some((account, account.pacer.as_ref()?)));
    let offered = day
        .proposed
        .iter()
        .flat_map(|(offer, count)| view.catalog.caps(*offer).iter().map(move |cap| (cap.cap, (count, cap.cost))));
    let offered: BTreeMap<_, _> = offered.collect_by_insert();

    let left_over = paced().map(|(account, pacer)| {
        // The worth is paid for each proposition. If only some of them are counted, a unit that is left allows several.
        let per_unit = offered
            .get(&account.cap)
            .map_or(1.0, |(count, cost)| **count as f64 / (account.spent / cost).max(1) as f64);
        pacer.left_over_worth(day.span, account.spent) * per_unit.max(1.0)
    });
    let found = day.earnings.certificate(left_over.sum())?;

    let is_first_day = paced().any(|(_, pacer)| pacer.began_in(day.span));
    let share = found.earned / found.at_most;
    let at_least = found.is_loose || is_first_day;
    let caveat = match (is_first_day, found.is_loose) {
        (true, _) => " A budget had its first day, so the true share is probably much higher.",
        (false, true) => " Other limits also restricted the decisions, so the true share is higher.",
        (false, false) => "",
    };
    let summary = format!(
        "Yesterday the decisions earned {}{:.1} % (± {:.1}) of the score that the paced budgets allowed.{caveat}",
        if at_least { "at least " } else { "" },
        100.0 * share,
        100.0 * share * found.plus_minus / found.at_most
    );

    let [earned, at_most, plus_minus, share] =
        [found.earned, found.at_most, found.plus_minus, share].map(super::number);
    Some(Certificate {
        decisions: found.decisions,
        samples: found.samples,
        earned,
        at_most,
        plus_minus,
        share,
        at_least,
        summary,
    })
}
