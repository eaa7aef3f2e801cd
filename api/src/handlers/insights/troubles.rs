//! `GET /troubles`: the offers and change sets that need somebody's attention.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_cluster::TenantView;
use proffer_cluster::delivery::{Bucket, Count, DeliveryQuery, DeliveryReport, Fate, Window};
use proffer_cluster::requests::{Gathered, Spending};
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::catalog::change_sets::{ChangeSet, FailingSet};
use proffer_engine::collections::SortDyn;
use proffer_engine::keys::OfferKey;
use proffer_engine::model::offer::{Offer, OfferKind};
use proffer_engine::model::{Entity, Status};
use proffer_engine::profile::command::decision::RemovalReason::{
    Contended, Coupled, Creative, LostTie, Outscored, Paced,
};
use proffer_engine::time::Timestamp;

use super::delivery::{DeliveryReason, is_running, reasons, sum};
use super::forecast::{Forecast, Pace, forecasts};
use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::pages::limit;
use crate::handlers::schedules;
use crate::limits::NEVER_PROPOSED_SAMPLES_MIN;
use crate::response::json_ok;
use crate::wire::node::NodeName;

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Troubles<'a> {
    /// The first `limit` delivery problems, sorted by kind.
    items: Vec<Trouble<'a>>,
    /// The total number of delivery problems.
    total: usize,
    /// Nodes that did not answer. Unless this list is empty, no offer is reported as never proposed.
    unreachable_nodes: Vec<NodeName>,
    /// The change sets that lost their schedule without being published or unscheduled.
    suspended_change_sets: Vec<ChangeSetTrouble<'a>>,
    /// The scheduled change sets that will fail, are overdue, or could not be checked in time.
    failing_change_sets: Vec<ChangeSetTrouble<'a>>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
struct ChangeSetTrouble<'a> {
    id: &'a str,
    name: &'a str,
    /// The reason why the set needs attention.
    problem: &'a str,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Trouble<'a> {
    kind: TroubleKind,
    offer_id: &'a str,
    offer_name: &'a str,
    /// The affected budget, if the problem concerns one.
    budget: Option<Forecast>,
    /// For an offer that was never proposed: the most frequent reason in the last day.
    reason: Option<DeliveryReason>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
enum TroubleKind {
    Stopped,
    BudgetSpent,
    BudgetEarly,
    NeverQualifies,
    BudgetLate,
    NeverChosen,
}

/// `GET /api/v1/troubles`: lists the delivery problems of active offers. O(offers · log).
pub async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let limit = limit(&ctx)?;
    let now = ctx.now();

    let query = DeliveryQuery { tenant: ctx.tenant().clone(), now, offer: None };
    let (gathered, accounts) = tokio::join!(
        biased;
        ctx.handle().delivery(query, ctx.deadline),
        ctx.handle().spending(ctx.tenant(), ctx.deadline)
    );
    let accounts = accounts?;

    let projected = schedules::all_failing(&ctx).await;
    let cluster_time = ctx.cluster_time();
    let scheduled = ctx.view.catalog.scheduled_sets();
    let failing = scheduled.iter().filter_map(|set| {
        let problem = schedule_problem(set, projected.as_deref(), cluster_time)?;
        Some(ChangeSetTrouble { id: &set.id, name: &set.name, problem })
    });

    let last_day = LastDay::of(&gathered, now);
    let active = ctx.view.catalog.offers().iter().filter(|offer| offer.body.status == Status::Active);
    let mut found = Vec::new();
    for offer in active {
        found.extend(
            troubles_of(&ctx.view, offer, &accounts, &last_day, now).map(|(kind, budget)| (kind, offer, budget)),
        );
    }
    found.sort_dyn_by_key(|(kind, ..)| *kind);
    let total = found.len();

    let items = found.into_iter().take(limit).map(|(kind, offer, budget)| {
        let counts = last_day.counts(&ctx.view.catalog, offer.key);
        let is_never_proposed = matches!(kind, TroubleKind::NeverQualifies | TroubleKind::NeverChosen);
        let reason = reasons(&ctx.view.catalog, &counts).into_iter().next().filter(|_| is_never_proposed);
        Trouble { kind, offer_id: &offer.id, offer_name: &offer.body.name, budget, reason }
    });

    let unreachable_nodes = gathered.unreachable.iter().copied().map(NodeName).collect();
    let suspended =
        ctx.view.catalog.change_sets().filter_map(|set| {
            Some(ChangeSetTrouble { id: &set.id, name: &set.name, problem: set.suspension.as_ref()? })
        });
    Ok(json_ok(&Troubles {
        items: items.collect(),
        total,
        unreachable_nodes,
        suspended_change_sets: suspended.collect(),
        failing_change_sets: failing.collect(),
    }))
}

/// Returns the reason why a scheduled set needs attention. `failing` is `None` if the schedule was not checked.
fn schedule_problem<'a>(set: &ChangeSet, failing: Option<&'a [FailingSet]>, now: Timestamp) -> Option<&'a str> {
    if set.is_overdue(now) {
        return Some(
            "the change set is more than a minute overdue; the cluster keeps trying, \
             so ask an operator to check `proffer cluster status`",
        );
    }
    match failing {
        Some(sets) => sets.iter().find(|failing| failing.set.id == set.id).map(|own| own.problem.as_str()),
        None => Some("the change set could not be checked in time; try again later"),
    }
}

/// Returns the delivery problems of an active offer. An offer under an emergency exclusion has only `Stopped`.
fn troubles_of(
    view: &TenantView,
    offer: &Entity<OfferKey, Offer>,
    accounts: &[Spending],
    last_day: &LastDay,
    now: Timestamp,
) -> impl Iterator<Item = (TroubleKind, Option<Forecast>)> + use<> {
    let is_stopped = offer.body.emergency_excluded;
    let never_proposed =
        last_day.never_proposed(&view.catalog, offer.key).filter(|_| offer.body.kind == OfferKind::General);
    let own = if is_stopped { Some(TroubleKind::Stopped) } else { never_proposed };
    let of_budget = move |budget: Forecast| {
        let kind = match budget.pace {
            Pace::Spent => TroubleKind::BudgetSpent,
            Pace::Early => TroubleKind::BudgetEarly,
            Pace::Late => TroubleKind::BudgetLate,
            Pace::Fine | Pace::Unknown => return None,
        };
        (!is_stopped).then_some((kind, Some(budget)))
    };
    own.map(|kind| (kind, None))
        .into_iter()
        .chain(forecasts(view, offer, accounts, now).into_iter().filter_map(of_budget))
}

/// The delivery statistics of the last day, over all nodes.
struct LastDay {
    /// The sampled decisions; `None` if there were none, or if a node did not answer.
    samples: Option<Bucket>,
    proposed: BTreeSet<OfferKey>,
}

impl LastDay {
    fn of(gathered: &Gathered<DeliveryReport>, now: Timestamp) -> Self {
        let reports = || gathered.answers.iter().map(|(_, report)| report);
        let last_proposed = reports().flat_map(|report| &report.last_proposed);
        LastDay {
            samples: Bucket::sum(reports().flat_map(|report| &report.buckets))
                .filter(|_| gathered.unreachable.is_empty()),
            proposed: last_proposed.filter(|(_, at)| *at >= Window::Day.start(now)).map(|(offer, _)| *offer).collect(),
        }
    }

    /// Returns the counts of the decisions that an offer was meant for. An offer with an active creative is not meant
    /// for other channels and placements, so their decisions are left out.
    fn counts(&self, catalog: &TenantCatalog, offer: OfferKey) -> Vec<((OfferKey, Fate), Count)> {
        let has_creative = catalog.creatives_of(offer).any(|creative| creative.body.status == Status::Active);
        let is_elsewhere = |fate: Fate| has_creative && matches!(fate, Fate::Removed(Creative));

        let counts = self.samples.iter().flat_map(|samples| samples.of(offer)).copied();
        counts.filter(|((_, fate), _)| is_running(*fate) && !is_elsewhere(*fate)).collect()
    }

    /// Classifies an offer that was never proposed: it either never reached the ranking, or always lost there.
    fn never_proposed(&self, catalog: &TenantCatalog, offer: OfferKey) -> Option<TroubleKind> {
        let counts = self.counts(catalog, offer);
        if self.proposed.contains(&offer) || sum(&counts, |_| true).samples < NEVER_PROPOSED_SAMPLES_MIN {
            return None;
        }
        let ranked = sum(&counts, |fate| {
            matches!(fate, Fate::Withheld | Fate::Removed(Outscored | LostTie | Paced(_) | Coupled | Contended))
        });
        Some(if ranked.samples == 0 { TroubleKind::NeverQualifies } else { TroubleKind::NeverChosen })
    }
}
