//! `POST /recommend`, `/decisions`, `/simulate`.

use std::sync::Arc;

use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use proffer_cluster::requests::{Call, Decided, Degraded};
use proffer_engine::calendar::iso;
use proffer_engine::decide::request::Request;
use proffer_engine::fields::record::Field;
use proffer_engine::keys::CustomerId;
use proffer_engine::model::rest::Rest;
use proffer_engine::profile::command::decision::Funnel;
use proffer_engine::profile::state::pages::PageKey;
use proffer_engine::value::{Members, Value};

use crate::auth::access::{CHANNEL, READ, Route, Takes, check_reads_customers, customer};
use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::decisions::respond;
use crate::handlers::warnings;
use crate::problem::Problem;
use crate::response::json_ok;
use crate::tokens::recommendation::{Token, TokenArm, TokenProposition, customer_hash};
use crate::tokens::{idempotency, traces};
use crate::wire::answer::{Meta, RecommendAnswer, RemovedList, Trace, Words, empty_reason};
use crate::wire::recommend::Recommend;
use crate::wire::resolve::{Slots, instant, resolve};

/// The header that marks a response as a replay for an idempotency key. The body is the same as in the first response.
pub(super) const REPLAYED: HeaderName = HeaderName::from_static("idempotent-replayed");

/// The route of [`recommend`].
pub const RECOMMEND: Route =
    deciding(customer("POST", "/api/v1/recommend", CHANNEL).keyed()).summary("Recommend offers").description(
        "Returns the best offers for a customer, as a ranked list or for the placements that you name, and reserves \
         units of their caps. Pass the `recommendationId` to `/respond` to report outcomes.",
    );
/// The route of [`decisions`].
pub const DECISIONS: Route = deciding(customer("POST", "/api/v1/decisions", CHANNEL).keyed())
    .summary("Decide for activities")
    .description("Works like `/recommend`, but fills the slots of the activities that you name.");
/// The route of [`simulate`].
pub const SIMULATE: Route = deciding(customer("POST", "/api/v1/simulate", READ))
    .query(&["explain", "debug", "trace", "anonymous"])
    .summary("Simulate a decision")
    .description("Decides like `/recommend` or `/decisions`, but reserves and records nothing.");

const fn deciding(route: Route) -> Route {
    route
        .query(&["explain", "debug", "trace"])
        .request(Takes::Whole(Recommend::shape))
        .response::<RecommendAnswer<'static>>()
}

/// `POST /api/v1/recommend`: returns the best offers for a customer, and reserves units of their caps.
pub fn recommend(ctx: Arc<RequestContext>) -> impl Future<Output = HandlerResult> {
    answer(ctx, Slots::Placements, false)
}

/// `POST /api/v1/decisions`: like [`recommend`], but fills the slots of activities.
pub fn decisions(ctx: Arc<RequestContext>) -> impl Future<Output = HandlerResult> {
    answer(ctx, Slots::Activities, false)
}

/// `POST /api/v1/simulate`: a dry run that reserves and records nothing, and has no `recommendationId`.
pub fn simulate(ctx: Arc<RequestContext>) -> impl Future<Output = HandlerResult> {
    answer(ctx, Slots::Any, true)
}

/// Parses a decision request, makes the decision, and builds the response.
pub(super) async fn answer(ctx: Arc<RequestContext>, slots: Slots, dry_run: bool) -> HandlerResult {
    let value = ctx.json()?;
    let mut body = read(&value, slots, &ctx)?;
    body.explain |= ctx.query.flag("explain")?;
    body.debug |= ctx.query.flag("debug")?;
    body.trace |= ctx.query.flag("trace")?;

    let named = CustomerId(body.customer_id.0.clone());
    ctx.note_customer(&named);
    let is_anonymous = ctx.query.flag("anonymous")?;
    // A large trace is kept on the node, where it pushes out those of customers.
    if !is_anonymous || body.trace {
        check_reads_customers(&ctx.identity.roles)?;
    }

    let customer = if is_anonymous {
        // No call can store a profile under the empty id.
        CustomerId::new("")
    } else {
        named.clone()
    };
    let request = Request { customer, ..resolve(&body, slots, &ctx.view)? };

    let key = idempotency::header(&ctx.headers)?.filter(|_| !dry_run);
    let idempotency = key.map(|key| idempotency::call_key("decide", key, &value));
    let supersedes = match &body.supersedes {
        Some(id) => {
            Some(Box::pin(respond::open(&ctx, "/supersedes", id, (&named, &request.customer))).await?.0.decision)
        }
        None => None,
    };

    let page = body.page_key.as_ref().map(|key| PageKey::of(&key.0));
    let at = if dry_run { instant(&body, &ctx.view, ctx.now()) } else { None };
    let call = Call { idempotency, supersedes, dry_run, trace: body.trace, page, at, ..Call::until(ctx.deadline) };

    let funnels = if body.debug { Box::pin(slot_funnels(&ctx, &body, &request, &call)).await? } else { Vec::new() };
    let slots = request.slots.clone();
    let channel = request.channel;
    let decided = ctx.handle().decide_assuming(request, call, body.assumed()).await?;

    let id = if dry_run { None } else { Some(seal(&ctx, &decided, &named)) };
    let record = decided.trace.as_ref().map(|record| traces::seal(&ctx.app.config.token_keys, record));
    let mut removed = None;
    if decided.decision.explanation.is_some() {
        let words = Words { catalog: &decided.view.catalog, compact: false };
        let warnings = Box::pin(warnings::of_decision(&ctx, &decided)).await;
        removed = Some(RemovedList { removed: words.removed(&decided), warnings });
    }

    let mut answer = write(&decided, &body, channel, &slots, &funnels, (id.as_deref(), record), removed);
    if decided.duplicate {
        answer.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
    }
    Ok(answer)
}

/// Parses a decision request. An error lists all faults, including unknown names in the fields that did parse.
pub(super) fn read(value: &Value, slots: Slots, ctx: &RequestContext) -> Result<Recommend, Problem> {
    let mut faults = match (typed(value), value.as_map()) {
        (Err(Problem::Invalid(faults)), Some(_)) => faults,
        (read, _) => return read,
    };

    let mut rest = Rest::of(value.as_map().expect("matched above"), &faults, |_| false);
    if rest.lacks("channel") || rest.lacks("channelId") {
        // A placement is looked up in its channel.
        ["placement", "placements"].into_iter().for_each(|member| rest.distrust(member));
    }
    if ["placement", "placements", "activities"].into_iter().any(|member| rest.lacks(member)) {
        // How slots go together is not known.
        rest.distrust("activities");
    }

    let stand_in = Members::from([(Arc::from("customerId"), Value::text("-"))]);
    if let Some(readable) = rest.read::<Recommend>(&stand_in)
        && let Err(Problem::Invalid(found)) = resolve(&readable, slots, &ctx.view)
    {
        faults.extend(rest.relevant(found));
    }
    Err(Problem::Invalid(faults))
}

/// Returns each slot's funnel (offers left after each stage) for `debug`, from one dry run per slot.
async fn slot_funnels(
    ctx: &RequestContext,
    body: &Recommend,
    request: &Request,
    whole: &Call,
) -> Result<Vec<Funnel>, Problem> {
    let mut funnels = Vec::with_capacity(request.slots.len());
    for slot in &request.slots {
        let alone = Request { slots: vec![*slot], ..request.clone() };
        let call = Call { dry_run: true, page: whole.page, at: whole.at, ..Call::until(ctx.deadline) };
        funnels.push(ctx.handle().decide_assuming(alone, call, body.assumed()).await?.decision.funnel);
    }
    Ok(funnels)
}

/// Returns the signed `recommendationId` of a decision for `customer`.
pub(super) fn seal(ctx: &RequestContext, decided: &Decided, customer: &CustomerId) -> String {
    let decision = &decided.decision;
    let window = decided.view.catalog.outcome_window_ms();

    ctx.app.config.token_keys.seal(Token {
        tenant: ctx.tenant().clone(),
        customer: customer_hash(customer),
        decision: decided.id,
        at: decided.at,
        expires_at: decided.at.plus_ms(window),
        revision: decision.revision,
        flow: decision.flow.key.map(|key| (key, decision.flow.version)),
        arm: TokenArm::new(decision.arm.as_ref().map(|arm| arm.control)),
        propositions: decision.propositions.iter().map(TokenProposition::from).collect(),
        ghosts: decision.ghosts.clone(),
        feature_bins: decision.feature_bins.clone(),
        currency: decision.currency,
    })
}

fn write(
    decided: &Decided,
    body: &Recommend,
    channel: Option<proffer_engine::keys::ChannelKey>,
    slots: &[proffer_engine::decide::request::SlotRequest],
    funnels: &[Funnel],
    (id, record): (Option<&str>, Option<String>),
    removed: Option<RemovedList<'_>>,
) -> Response {
    let decision = &decided.decision;
    let catalog = &*decided.view.catalog;
    let words = Words { catalog, compact: decision.flow.compact };
    let explanation = decision.explanation.as_deref();

    // What has been excluded since a first answer is left out here and only here: ranks and id are those of the first.
    let ranked = decision.propositions.iter().zip(1..).filter(|(_, rank)| !decided.excluded.contains_key(rank));
    let entries = ranked.filter_map(|(chosen, rank)| {
        let index = usize::from(rank) - 1;
        let factors = explanation.and_then(|explanation| explanation.factors.get(index));
        let expires = decided.expires.get(index).copied().flatten();
        words.entry(usize::from(rank), chosen, expires, factors)
    });
    let entries: Vec<_> = entries.collect();

    let slot_entries = (!slots.is_empty()).then(|| {
        let outcomes = slots.iter().zip(&decision.slots).enumerate();
        outcomes.map(|(index, (slot, outcome))| words.slot(*slot, *outcome, funnels.get(index).copied())).collect()
    });

    let meta = Meta {
        funnel: decision.funnel.into(),
        degraded_scoring: decision.remarks.degraded,
        empty: decision.empty.map(empty_reason),
        control_group: decision.arm.as_ref().filter(|arm| arm.control).map(|_| true),
        experiment: decision.arm.as_ref().map(Into::into),
        budget_limited: decision.remarks.budget_limited,
        degraded: decided.degraded.map(|degraded| match degraded {
            Degraded::Contention => "contention",
            Degraded::NoRoom | Degraded::NoRoomForPages => "room",
        }),
        excluded: !decided.excluded.is_empty(),
        withdrawn: words.withdrawn(decided),
        trace: body.trace.then(|| Trace {
            seed: format!("{:016x}", decided.seed),
            decided_at: iso(decided.at),
            revision: decision.revision.0,
            id: format!("{:016x}", decided.id.0),
            record,
        }),
    };

    let flow = decision.flow.key.and_then(|key| catalog.flows().get(key));
    json_ok(&RecommendAnswer {
        interaction_id: id,
        recommendation_id: id,
        customer_id: &body.customer_id.0,
        decision_flow_key: flow.map(|flow| flow.body.key.as_str()),
        decision_flow_version: decision.flow.version,
        channel: channel.and_then(|channel| words.channel(channel)),
        count: entries.len(),
        decisions: entries,
        slots: slot_entries,
        meta,
        explanation: removed,
    })
}
