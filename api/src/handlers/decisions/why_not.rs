//! `/why-not`: why a customer is, or is not, proposed an offer. A dry run with an explanation, read for one offer.

use std::borrow::Cow;
use std::sync::Arc;

use proffer_cluster::requests::{Call, Decided, Degraded};
use proffer_engine::catalog::tables::table::Resolved;
use proffer_engine::catalog::{CapDefinition, CapOrigin, TenantCatalog};
use proffer_engine::decide::request::{Explain, Request};
use proffer_engine::keys::{ChannelKey, CreativeKey, OfferKey};
use proffer_engine::model::offer::{CapPer, Offer, OfferKind, Schedule};
use proffer_engine::model::{Ref, Status};
use proffer_engine::profile::command::decision::{Decision, EmptyReason, RemovalReason};
use proffer_engine::profile::state::pages::PageKey;
use proffer_engine::value::Value;

use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::decisions::recommend;
use crate::handlers::warnings;
use crate::problem::Problem;
use crate::response::json_ok;
use crate::wire::answer::{Entry, FunnelEntry, RemovedEntry, Words};
use crate::wire::pacing::PacingEntry;
use crate::wire::recommend::Recommend;
use crate::wire::resolve::{Slots, instant, resolve};

/// The allowed query parameters.
pub(super) const QUERY_PARAMETERS: [&str; 10] = [
    "at",
    "channel",
    "channelId",
    "placement",
    "decisionFlowKey",
    "locale",
    "currency",
    "customerId",
    "offerId",
    "activity",
];

/// The cause and the remedy for an offer that has nothing to show.
const NO_CREATIVE: &str =
    "The offer has no active creative for the channel or placement. Activate a draft creative, or add one.";

/// The cause and the remedy for a customer who gets no decision.
const NO_ROOM: &str = "The profile has no room for another decision under the quota factBytes. \
     Check whether several people share this customer id, or wait until older history expires.";

/// The explanation of why a customer does or does not get an offer.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct WhyNot<'a> {
    customer_id: &'a str,
    offer_id: &'a str,
    decision_flow_key: Option<&'a str>,
    decision_flow_version: u32,
    /// True if a real decision would propose the offer.
    proposed: bool,
    /// The propositions of the offer, if it is proposed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    decisions: Vec<Entry<'a>>,
    /// The first reason that keeps the offer from being proposed.
    pub removed: Option<RemovedEntry<'a>>,
    /// The time of the simulated decision, in the tenant's time zone.
    pub at: String,
    /// The explanation in plain sentences.
    pub summary: Vec<String>,
    /// Warnings about attribute names that no profile has, and about a customer without a profile.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    meta: FunnelEntry,
}

/// `GET /api/v1/why-not?customerId&offerId`: explains why a customer does or does not get an offer.
pub async fn why_not(ctx: Arc<RequestContext>) -> HandlerResult {
    let request = body(&ctx).and_then(|body| Ok((resolve(&body, Slots::Any, &ctx.view).map_err(of_query)?, body)));
    answer(&ctx, request).await
}

/// `POST /api/v1/why-not?offerId`: explains an offer's result for the `/simulate` request in the body.
pub async fn why_not_for_body(ctx: Arc<RequestContext>) -> HandlerResult {
    let body = ctx.json().and_then(|value| recommend::read(&value, Slots::Any, &ctx));
    answer(&ctx, body.and_then(|body| Ok((resolve(&body, Slots::Any, &ctx.view)?, body)))).await
}

async fn answer(ctx: &RequestContext, request: Result<(Request, Recommend), Problem>) -> HandlerResult {
    let (offer, (request, body)) = both(offer(ctx), request)?;
    let request = Request { explain: Explain::Full { limit: u32::MAX }, ..request };
    let customer = request.customer.clone();
    ctx.note_customer(&customer);

    let at = instant(&body, &ctx.view, ctx.now());
    let page = body.page_key.as_ref().map(|key| PageKey::of(&key.0));
    let call = Call { dry_run: true, at, page, focus: Some(offer), ..Call::until(ctx.deadline) };
    let mut decided = ctx.handle().decide_assuming(request, call, body.assumed()).await?;
    let is_chosen = decided.decision.propositions.iter().any(|chosen| chosen.offer == offer);
    if decided.degraded == Some(Degraded::NoRoom) {
        decided.decision.propositions.clear();
    }

    let mut warnings = warnings::of_decision(ctx, &decided).await;
    if warnings.is_empty()
        && decided.comparisons.get(&offer).is_some_and(|compared| !compared.is_empty())
        && !ctx.handle().find_profile(ctx.tenant(), &customer, ctx.deadline).await?.exists()
    {
        warnings
            .push("a rule excludes a customer who has no profile; check the spelling of the customer's id".to_owned());
    }

    Ok(write(&decided, &body, (offer, is_chosen), warnings))
}

/// Builds the decision request that the query parameters describe.
fn body(ctx: &RequestContext) -> Result<Recommend, Problem> {
    let given = |name: &'static str| Some((name, Value::text(ctx.query.get(name)?)));
    let body_fields = QUERY_PARAMETERS.into_iter().filter(|name| !["offerId", "activity"].contains(name));
    let mut members: Vec<(&str, Value)> = body_fields.filter_map(given).collect();
    if let Some(activity) = ctx.query.get("activity") {
        members.push(("activities", Value::list([Value::text(activity)])));
    }
    members.push(("explain", Value::Bool(true)));
    typed(&Value::map(members)).map_err(of_query)
}

/// Resolves the `offerId` parameter.
fn offer(ctx: &RequestContext) -> Result<OfferKey, Problem> {
    let named = ctx.query.get("offerId");
    let offer = named.map(|named| ctx.view.catalog.offers().resolve(&Ref(named.to_owned())));
    match offer {
        Some(Resolved::Found(offer)) => Ok(offer),
        Some(Resolved::Unknown) => Err(Problem::invalid("/query/offerId", "no offer has this id or name")),
        Some(Resolved::Ambiguous) => {
            Err(Problem::invalid("/query/offerId", "several offers have this name; use the offer's id"))
        }
        None => Err(Problem::invalid("/query/offerId", "is required; give the id or name of the offer")),
    }
}

/// Combines two results. If both are invalid, the error lists the faults of both.
fn both<A, B>(one: Result<A, Problem>, other: Result<B, Problem>) -> Result<(A, B), Problem> {
    match (one, other) {
        (Ok(one), Ok(other)) => Ok((one, other)),
        (Err(Problem::Invalid(mut faults)), Err(Problem::Invalid(more))) => {
            faults.extend(more);
            Err(Problem::Invalid(faults))
        }
        (Err(problem), _) | (_, Err(problem)) => Err(problem),
    }
}

/// Rewrites the faults of the request that was built from the query, so that they point to query parameters.
fn of_query(problem: Problem) -> Problem {
    problem.map_pointers(|pointer| match pointer.starts_with("/activities") {
        true => "/query/activity".to_owned(),
        false => format!("/query{pointer}"),
    })
}

fn write(
    decided: &Decided,
    body: &Recommend,
    (offer, is_chosen): (OfferKey, bool),
    warnings: Vec<String>,
) -> axum::response::Response {
    let decision = &decided.decision;
    let catalog = &*decided.view.catalog;
    let words = Words { catalog, compact: false };
    let explanation = decision.explanation.as_deref();

    let ranked = decision.propositions.iter().enumerate().filter(|(_, chosen)| chosen.offer == offer);
    let decisions = ranked.filter_map(|(index, chosen)| {
        words.entry(index + 1, chosen, None, explanation.and_then(|explanation| explanation.factors.get(index)))
    });
    let decisions: Vec<Entry<'_>> = decisions.collect();

    let removed = words.removed(decided).pop().or_else(|| {
        let (stage, detail) = match is_chosen && decisions.is_empty() {
            true => ("room", "the offer would have been proposed, but the profile is full"),
            false => default_reason(decision, catalog.offers().get(offer).map(|row| &row.body), offer),
        };
        words.with_reason(offer, stage, Cow::Borrowed(detail))
    });

    let mut summary = summary(decided, &body.customer_id.0, offer, removed.as_ref());
    match decided.degraded {
        Some(Degraded::NoRoom) => summary.push(NO_ROOM.to_owned()),
        Some(Degraded::NoRoomForPages) => summary.push(format!("Web pages get only fallback offers. {NO_ROOM}")),
        Some(Degraded::Contention) | None => {}
    }

    let flow = decision.flow.key.and_then(|key| catalog.flows().get(key));
    let answer = WhyNot {
        customer_id: &body.customer_id.0,
        offer_id: catalog.offers().id_of(offer).unwrap_or_default(),
        decision_flow_key: flow.map(|flow| flow.body.key.as_str()),
        decision_flow_version: decision.flow.version,
        proposed: !decisions.is_empty(),
        at: decided.view.snapshot.calendar().format(decided.at),
        summary,
        warnings,
        removed: removed.filter(|_| decisions.is_empty()),
        decisions,
        meta: decision.funnel.into(),
    };
    json_ok(&answer)
}

/// Returns the stage name and reason for an offer that was not proposed although no stage removed it.
fn default_reason(decision: &Decision, body: Option<&Offer>, offer: OfferKey) -> (&'static str, &'static str) {
    let Some(body) = body else { return ("status", "the offer was deleted") };
    let inactive = Some(EmptyReason::Inactive);
    match body.kind {
        OfferKind::Fallback if body.emergency_excluded => ("emergency_exclusion", "excluded in an emergency"),
        OfferKind::Fallback if body.status != Status::Active => ("status", "the offer is not active"),
        OfferKind::Fallback => (
            "fallback",
            "a fallback offer is not ranked, and only fills its activities' slots when no other offer qualifies",
        ),
        OfferKind::General if decision.ghosts.iter().any(|ghost| ghost.offer == offer) => {
            ("holdout", "the offer would have been proposed, but the customer is in a holdout")
        }
        OfferKind::General
            if decision.empty == inactive || decision.slots.iter().any(|slot| slot.empty == inactive) =>
        {
            ("inactive", "the flow, activity, placement or channel is not active")
        }
        OfferKind::General => ("none", "no rule, policy or cap excludes the offer"),
    }
}

fn summary(decided: &Decided, customer: &str, offer: OfferKey, removed: Option<&RemovedEntry<'_>>) -> Vec<String> {
    let catalog = &*decided.view.catalog;
    let decision = &decided.decision;
    let name = |offer| format!("{:?}", catalog.offers().get(offer).map_or("", |row| &row.body.name));
    let chosen: Vec<String> = decision.propositions.iter().map(|chosen| name(chosen.offer)).collect();

    if let Some(index) = decision.propositions.iter().position(|chosen| chosen.offer == offer) {
        let place = format!("{customer} would get {}, in place {} of {}.", name(offer), index + 1, chosen.len());
        let paced = decision.explanation.as_ref().and_then(|explanation| explanation.factors.get(index)?.pacing);
        let mut sentences = vec![place];
        sentences.extend(paced.map(|paced| PacingEntry::new(catalog, offer, paced).summary));

        let proposition = &decision.propositions[index];
        if proposition.channel != ChannelKey::NONE && proposition.creative == CreativeKey::NONE {
            sentences.push(format!("But pages cannot show it. {NO_CREATIVE}"));
        }
        return sentences;
    }

    let mut sentences = vec![format!("{customer} would not get {}.", name(offer))];
    if let Some(entry) = removed {
        let reason = decision.explanation.as_ref().and_then(|explanation| explanation.removed.first());
        let removal_sentence =
            reason.and_then(|removed| removal_sentence(catalog, offer, removed.reason, &entry.detail));
        sentences.push(removal_sentence.unwrap_or_else(|| format!("The reason: {}.", entry.detail)));
        sentences.extend(entry.pacing.iter().map(|pacing| pacing.summary.clone()));
        sentences.extend(entry.compared.iter().map(|compared| compared.detail.clone()));
    }

    let instead = if chosen.is_empty() { "nothing".to_owned() } else { chosen.join(", ") };
    sentences.push(format!("{customer} would get {instead}."));
    sentences
}

/// Returns a sentence that explains why an offer was removed, or `None` if `detail` is explanation enough.
fn removal_sentence(catalog: &TenantCatalog, key: OfferKey, reason: RemovalReason, detail: &str) -> Option<String> {
    let offer = &catalog.offers().get(key)?.body;
    let cap_of = |cap| catalog.caps(key).iter().find(|known| known.cap == cap);
    let cap = |cap| cap_of(cap).map(describe_cap);

    Some(match reason {
        RemovalReason::Status if offer.status == Status::Active => match catalog.creative_without_code(key) {
            Some(creative) => {
                format!("Its creative {:?} shows a code, which needs an active code pool.", creative.name)
            }
            None => "The offer's category or sub-category is not active. Both must be active.".to_owned(),
        },
        RemovalReason::Status => format!("Its status is {}. Only active offers are shown.", offer.status.as_str()),
        RemovalReason::Schedule => format!("It runs only {}.", describe_schedule(&offer.schedule)),
        RemovalReason::Creative => NO_CREATIVE.to_owned(),
        RemovalReason::Rule(_) => format!("The rule {detail:?} stops it."),
        RemovalReason::Guardrail(_) => format!("The guardrail {detail:?} stops it."),
        RemovalReason::Filter { .. } => format!("The flow's filter {detail:?} stops it."),
        RemovalReason::Policy(_) => format!("The contact policy {detail:?} stops it."),
        RemovalReason::OptOut => "The customer opted out: of this offer, its category, a channel, or everything. \
             A request without a channel obeys the opt-outs of all channels."
            .to_owned(),
        RemovalReason::ProfileCap(key) => {
            format!("The customer has reached its cap of {}. Offers that are reserved count too.", cap(key)?)
        }
        RemovalReason::Paced(key) => {
            format!(
                "The offer's budget of {} is paced, and is kept for customers who score higher or come later.",
                cap(key)?
            )
        }
        RemovalReason::GlobalCap(key) if cap_of(key)?.origin == CapOrigin::Codes => {
            "The customer's personal code was imported as redeemed, or no code is left in the pool or on this customer's shard.".to_owned()
        }
        RemovalReason::GlobalCap(key) if cap_of(key)?.count_on.is_redemption() => {
            format!("It is sold out: holds and orders have used its limit of {}.", cap(key)?)
        }
        RemovalReason::GlobalCap(key) => format!(
            "Its budget of {} has no free unit on this customer's shard. Unless the whole budget is used up, a real call may still get one.",
            cap(key)?
        ),
        RemovalReason::Outscored => {
            "The customer qualifies, but other offers score higher and fill all places.".to_owned()
        }
        RemovalReason::LostTie => format!(
            "The customer qualifies, but the offer lost a tie with one of the same score, priority and business value. \
             Tied offers share the customers in proportion to their splits. Its split is {}.",
            offer.split
        ),
        _ => return None,
    })
}

/// Describes a cap in words, such as `3 impressions a week`.
fn describe_cap(cap: &CapDefinition) -> String {
    let per = match cap.per {
        CapPer::Lifetime => "in all",
        CapPer::Day => "a day",
        CapPer::Week => "a week",
        CapPer::Month => "a month",
        CapPer::Hours(hours) => &format!("in {hours} hours"),
    };
    let times = cap.limit / cap.cost.max(1);
    format!("{times} {}{} {per}", cap.count_on.as_str(), if times == 1 { "" } else { "s" })
}

/// Describes a schedule in words, such as `from 2026-12-01, on Sat/Sun, 09:00 to 17:00`.
fn describe_schedule(schedule: &Schedule) -> String {
    const DAYS: [&str; 7] = ["Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat"];
    let days: Vec<&str> = schedule.days_of_week.iter().map(|day| DAYS[usize::from(day % 7)]).collect();
    let parts = [
        schedule.start_date.as_ref().map(|start| format!("from {}", start.0)),
        schedule.end_date.as_ref().map(|end| format!("through {}", end.0)),
        (!days.is_empty()).then(|| format!("on {}", days.join("/"))),
        schedule.time_window.as_ref().map(|window| format!("{} to {}", window.start, window.end)),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}
