//! `POST /respond` and `POST /release`.

use std::sync::Arc;

use proffer_cluster::requests::{Call, RespondRequest};
use proffer_cluster::types::limits::REVISION_WAIT;
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::catalog::outcomes::{IMPRESSION, OPT_OUT, REDEMPTION};
use proffer_engine::fields::fault::Faults;
use proffer_engine::keys::{ChannelKey, CreativeKey, CustomerId, OfferKey, OptOut, PlacementKey};
use proffer_engine::model::settings::Sentiment;
use proffer_engine::profile::command::decision::PropositionKind;
use proffer_engine::profile::command::{DecisionId, Release as ReleaseRequest};
use proffer_engine::profile::ledger::record_keys::RecordKey;
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use tokio::time::Instant;

use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::handlers::decisions::orders::{Reported, is_waiting_refund, refuse_null_refund};
use crate::limits::{CONVERSION_VALUE_MAX, TIMESTAMP_AHEAD_MS_MAX};
use crate::problem::Problem;
use crate::response::json_ok;
use crate::tokens::idempotency;
use crate::tokens::recommendation::{Refused, Token, TokenArm};
use crate::wire::resolve::find;
use crate::wire::respond::{Release, Respond};

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct RespondAnswer {
    recorded: bool,
    duplicate: bool,
    late: bool,
    repeat: bool,
    over_cap: bool,
    /// True if a refund exceeded the order's remaining value, so that only the remainder counted. Otherwise absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    exceeds_order: bool,
    /// True if a refund has changed nothing yet, because the customer has no order with its `orderId`. Otherwise absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    waiting_for_order: bool,
}

/// `POST /api/v1/respond`: records an outcome of an offer, such as an impression or a click.
pub async fn respond(ctx: Arc<RequestContext>) -> HandlerResult {
    let value = ctx.json()?;
    let body: Respond = typed(&value)?;
    ctx.note_customer(&CustomerId(body.customer_id.0.clone()));
    let key = idempotency::required(&ctx.headers, body.idempotency_key.as_ref())?;
    let request = read(&ctx, &body, key).await?;
    refuse_null_refund(&value, "conversionValue", request.order.as_ref())?;

    let record_key = Some(RecordKey::of_outcome(key, &ctx.view.catalog, request.outcome, request.offer));
    let key = ctx.table_key_of(&request.customer, idempotency::call_key("respond", key, &value));
    let call = Call { idempotency: Some(key), record_key, ..Call::until(ctx.deadline) };
    let waiting_for_order = is_waiting_refund(&ctx, &request.customer, request.order.as_ref()).await?;
    let responded = ctx.handle().respond(request, call).await?;

    let answer = RespondAnswer {
        recorded: responded.recorded,
        duplicate: responded.duplicate,
        late: responded.late,
        repeat: responded.repeat,
        over_cap: responded.over_cap,
        exceeds_order: responded.exceeds_order,
        waiting_for_order,
    };
    Ok(json_ok(&answer))
}

/// Verifies an outcome's `recommendationId`, and resolves its names. `key` is the default id of a refund.
pub(crate) async fn read(ctx: &RequestContext, body: &Respond, key: &str) -> Result<RespondRequest, Problem> {
    let customer = CustomerId(body.customer_id.0.clone());
    let (token, decided_for) = match &body.recommendation_id {
        Some(id) => Some(open(ctx, "/recommendationId", id, (&customer, &customer)).await?).unzip(),
        None => (None, None),
    };
    // Another node may have decided under a revision that this one lacks. After a forced recovery, it may never come.
    let revision = token.as_ref().map_or(ctx.view.revision, |token| token.revision);
    let newer = ctx.handle().view_since(&ctx.view, revision, Instant::now() + REVISION_WAIT).await;
    let catalog = &newer.as_ref().unwrap_or(&ctx.view).catalog;

    // A node that lags may not know a name yet. The client has to try again, and must not drop the outcome.
    let request = outcome(ctx, catalog, body, key, token.as_ref(), customer);
    let request = request.map_err(|problem| newer.clone().err().map_or(problem, Problem::from))?;
    Ok(RespondRequest { decided_for, ..request })
}

/// The offer, creative, channel and placement that an outcome refers to.
#[derive(Clone, Copy)]
struct Shown {
    proposition: Option<(DecisionId, u16)>,
    offer: OfferKey,
    creative: CreativeKey,
    channel: ChannelKey,
    placement: PlacementKey,
    evidence: bool,
    /// True if the offer was withheld from a customer in a holdout.
    withheld: bool,
}

fn outcome(
    ctx: &RequestContext,
    catalog: &TenantCatalog,
    body: &Respond,
    key: &str,
    token: Option<&Token>,
    customer: CustomerId,
) -> Result<RespondRequest, Problem> {
    let mut faults = Faults::new();
    let kind = catalog.outcomes().get(&body.outcome.0);
    if kind.is_none() {
        faults.add_at("outcome", catalog.outcomes().unknown(&body.outcome.0));
    }

    let named = Named {
        offer: body.offer_id.as_ref().and_then(|name| find(catalog.offers(), "offerId", "offer", name, &mut faults)),
        creative: body
            .creative_id
            .as_ref()
            .and_then(|name| find(catalog.creatives(), "creativeId", "creative", name, &mut faults)),
    };
    let shown = match token {
        Some(token) => proposed(token, body.rank, named, &mut faults),
        None => unproposed(catalog, body, named, &mut faults),
    };

    let decided_at = token.map(|token| token.at);
    let client_time = timestamp(body.timestamp.as_deref(), decided_at, ctx.now(), &mut faults);
    let reported = Reported {
        value: ("conversionValue", body.conversion_value, CONVERSION_VALUE_MAX),
        currency: body.currency,
        decision_currency: token.and_then(|token| token.currency),
        order_id: body.order_id.as_ref(),
        refund_id: body.refund_id.as_ref(),
        details: ("outcomeDetails", body.outcome_details.as_ref().and_then(Value::as_map)),
        // The negative value of a complaint is a cost.
        is_money: kind.is_some_and(|kind| kind.sentiment != Sentiment::Negative),
    };
    let (value, order) = reported.read(catalog.settings(), key, &mut faults);

    if kind.is_some_and(|kind| kind.key == IMPRESSION) && order.as_ref().is_some_and(|order| order.refund.is_some()) {
        faults.add_at("outcome", "an impression cannot be refunded; name the outcome that reported the order");
    }
    let outcome = kind.map(|kind| kind.key);
    if outcome == Some(REDEMPTION) {
        faults.add_at("outcome", "redemption is recorded only by POST /api/v1/redemptions/redeem");
    }
    let opt_out = match (outcome, &shown) {
        (Some(OPT_OUT), Some(shown)) => opt_out(catalog, body, shown, &mut faults),
        _ => None,
    };

    check_details(body.outcome_details.as_ref(), &mut faults);
    let (Some(shown), Some(outcome), true) = (shown, outcome, faults.is_empty()) else {
        return Err(Problem::Invalid(faults.into_vec()));
    };

    Ok(RespondRequest {
        tenant: ctx.tenant().clone(),
        customer,
        proposition: shown.proposition,
        decided_at,
        expires_at: token.map(|token| token.expires_at),
        decided_for: None,
        has_event_token: false,
        offer: shown.offer,
        creative: shown.creative,
        channel: shown.channel,
        placement: shown.placement,
        outcome,
        value,
        order,
        client_time,
        evidence: shown.evidence,
        feature_bins: token
            .iter()
            .flat_map(|token| &token.feature_bins)
            .filter(|bins| bins.is_about(shown.offer))
            .copied()
            .collect(),
        opt_out,
        withheld: shown.withheld,
    })
}

/// Verifies and decodes a customer's `recommendationId`. It may have been issued for the customer id in the request,
/// for the profile's current id, or for any id that was merged into the profile. Also returns that id.
///
/// # Errors
/// The `recommendationId` belongs to another customer, or has expired.
pub(super) async fn open(
    ctx: &RequestContext,
    pointer: &str,
    id: &str,
    (named, customer): (&CustomerId, &CustomerId),
) -> Result<(Token, CustomerId), Problem> {
    let open = |of: &CustomerId| ctx.app.config.token_keys.open(id, ctx.tenant(), of, ctx.now());
    let mut opened = open(named);
    let mut decided_for = named.clone();
    if opened == Err(Refused::Foreign) && ctx.app.config.token_keys.is_ours(id, ctx.tenant()) {
        let found = ctx.handle().find_profile(ctx.tenant(), customer, ctx.deadline).await?;
        let interactions = found.profile.iter().flat_map(|profile| &profile.interactions);
        let merged = interactions.flat_map(|interactions| interactions.merges.joined()).map(|arrival| &arrival.from);
        let mut tried = std::iter::once(&found.customer).chain(merged).map(|id| (id, open(id)));
        if let Some((id, result)) = tried.find(|(_, result)| *result != Err(Refused::Foreign)) {
            // The decision may be that of an earlier holder of the id. The customer's shard knows only its own erasures.
            if let Ok(token) = &result
                && ctx.handle().was_erased_after(ctx.tenant(), id, token.at, ctx.deadline).await
            {
                let message = "the customer was erased after this decision, so nothing was recorded; do not retry";
                return Err(Problem::NotFound(message.to_owned()));
            }
            opened = result;
            decided_for = id.clone();
        }
    }

    // The offers that it names may be others now.
    let is_lost = |token: &Token| ctx.handle().lost_time().is_some_and(|lost| lost.contains(token.at));
    match opened {
        Ok(token) if is_lost(&token) => Err(Problem::Expired(
            "the cluster was restored from a backup that is older than this recommendationId; do not retry",
        )),
        Ok(token) => Ok((token, decided_for)),
        Err(Refused::Foreign) => Err(Problem::invalid(pointer, Refused::Foreign.to_string())),
        Err(Refused::Expired) => Err(Problem::Expired(
            "the recommendationId is past its outcome window; do not retry, and report future outcomes sooner or \
             raise the setting outcomeWindowDays",
        )),
    }
}

/// The offer and the creative that an outcome's body names, if any.
#[derive(Clone, Copy)]
struct Named {
    offer: Option<OfferKey>,
    creative: Option<CreativeKey>,
}

/// Finds the proposed or withheld offer in `token` that the outcome names by rank, offer or creative.
fn proposed(token: &Token, rank: Option<u16>, named: Named, faults: &mut Faults) -> Option<Shown> {
    let at = |rank: u16| token.propositions.get(usize::from(rank).checked_sub(1)?).map(|found| (rank, *found));
    let fits = |offer: OfferKey, creative: CreativeKey| {
        named.offer.is_none_or(|wanted| wanted == offer) && named.creative.is_none_or(|wanted| wanted == creative)
    };

    let found = match rank {
        Some(rank) => {
            let Some(found) = at(rank) else {
                faults.add_at(
                    "rank",
                    format!(
                        "must be the rank of a proposition in the decision, which had {}",
                        token.propositions.len()
                    ),
                );
                return None;
            };
            Some(found).filter(|(_, found)| fits(found.offer, found.creative))
        }
        None if named.offer.is_none() && named.creative.is_none() => {
            if faults.is_empty() {
                faults.add_at("rank", "is required, unless you send offerId or creativeId");
            }
            return None;
        }
        None => {
            (1..=token.propositions.len() as u16).filter_map(at).find(|(_, found)| fits(found.offer, found.creative))
        }
    };

    if let Some((rank, found)) = found {
        return Some(Shown {
            proposition: Some((token.decision, rank)),
            offer: found.offer,
            creative: found.creative,
            channel: found.channel,
            placement: found.placement,
            evidence: found.kind == PropositionKind::Regular && token.arm != TokenArm::Control,
            withheld: false,
        });
    }

    if let Some(ghost) = token.ghosts.iter().find(|ghost| rank.is_none() && fits(ghost.offer, ghost.creative)) {
        return Some(Shown {
            proposition: None,
            offer: ghost.offer,
            creative: ghost.creative,
            channel: ChannelKey::NONE,
            placement: PlacementKey::NONE,
            evidence: false,
            withheld: true,
        });
    }

    let member = if named.offer.is_some() { "offerId" } else { "creativeId" };
    faults.add_at(
        member,
        "does not match what the decision proposed; send the rank and ids of one proposition from its response",
    );
    None
}

/// Looks up an outcome's offer and creative in the catalog, for outcomes without a `recommendationId`.
fn unproposed(catalog: &TenantCatalog, body: &Respond, named: Named, faults: &mut Faults) -> Option<Shown> {
    if body.rank.is_some() {
        faults.add_at("rank", "can be used only together with a recommendationId");
    }

    let creative = named.creative.and_then(|key| catalog.creatives().get(key));
    let owner = creative.and_then(|creative| catalog.offers().key_of(&creative.body.offer_id.0));
    let offer = match (named.offer, owner) {
        (Some(offer), Some(owner)) if offer != owner => {
            faults.add_at("creativeId", "must be a creative of the offer in offerId, but belongs to another offer");
            return None;
        }
        (offer, owner) => offer.or(owner),
    };
    let Some(offer) = offer else {
        if body.offer_id.is_none() && body.creative_id.is_none() {
            faults.add_at("offerId", "is required, unless you send creativeId, or recommendationId and rank");
        }
        return None;
    };

    let channel = creative.and_then(|creative| catalog.channels().key_of(&creative.body.channel_id.0));
    let placement = creative.and_then(|creative| catalog.placements().key_of(&creative.body.placement_id.as_ref()?.0));
    Some(Shown {
        proposition: None,
        offer,
        creative: named.creative.unwrap_or(CreativeKey::NONE),
        channel: channel.unwrap_or(ChannelKey::NONE),
        placement: placement.unwrap_or(PlacementKey::NONE),
        evidence: false,
        withheld: false,
    })
}

/// Parses the event time given by the client. It must not be far in the future, nor before the decision.
pub(super) fn timestamp(
    text: Option<&str>,
    decided_at: Option<Timestamp>,
    now: Timestamp,
    faults: &mut Faults,
) -> Option<Timestamp> {
    let Ok(at) = text?.parse::<jiff::Timestamp>() else {
        faults.add_at("timestamp", "must be an ISO 8601 date-time with an offset, such as 2026-06-01T09:00:00Z");
        return None;
    };

    let at = Timestamp(at.as_millisecond());
    if at < Timestamp(0) {
        faults.add_at("timestamp", "must not be before 1970");
    }
    if at.since_ms(now) > TIMESTAMP_AHEAD_MS_MAX {
        faults.add_at("timestamp", "must not be more than 5 minutes in the future; check the sender's clock");
    }
    // A client that kept whole seconds only has not answered before it was asked.
    if decided_at.is_some_and(|decided| decided.since_ms(at) >= 1_000) {
        faults.add_at("timestamp", "must not be before the time of the decision; check the sender's clock");
    }
    Some(at)
}

fn check_details(details: Option<&Value>, faults: &mut Faults) {
    if let Some(details) = details
        && details.as_map().is_none()
        && !details.is_null()
    {
        faults.add_at("outcomeDetails", format!("must be an object, not {}", details.kind()));
    }
}

fn opt_out(catalog: &TenantCatalog, body: &Respond, shown: &Shown, faults: &mut Faults) -> Option<OptOut> {
    let details = body.outcome_details.as_ref().and_then(Value::as_map);
    let Some(scope) = details.and_then(|details| details.get("scope")) else { return Some(OptOut::Offer(shown.offer)) };
    let fault = |faults: &mut Faults, message: &str| {
        faults.within("outcomeDetails", |faults| faults.add_at("scope", message));
        None
    };

    match scope.as_text() {
        Some("offer") => Some(OptOut::Offer(shown.offer)),
        Some("all") => Some(OptOut::All),
        Some("channel") if shown.channel != ChannelKey::NONE => Some(OptOut::Channel(shown.channel)),
        Some("channel") => fault(
            faults,
            "is \"channel\", but the outcome has no channel; send the creativeId that was shown, or use another scope",
        ),
        Some("category") => {
            let offer = catalog.offers().get(shown.offer);
            let category = offer.and_then(|offer| catalog.categories().key_of(&offer.body.category_id.as_ref()?.0));
            category
                .map(OptOut::Category)
                .or_else(|| fault(faults, "is \"category\", but the offer has no category; use another scope"))
        }
        Some(_) | None => fault(faults, "must be one of offer, category, channel, all"),
    }
}

/// `POST /api/v1/release`: frees the cap units that a decision reserved for offers that were not shown.
pub async fn release(ctx: Arc<RequestContext>) -> HandlerResult {
    let body: Release = typed(&ctx.json()?)?;
    let customer = CustomerId(body.customer_id.0.clone());
    ctx.note_customer(&customer);
    let (token, _) = open(&ctx, "/recommendationId", &body.recommendation_id, (&customer, &customer)).await?;

    let proposition_count = token.propositions.len();
    let mut faults = Faults::new();
    faults.within("ranks", |faults| {
        for (index, rank) in body.ranks.iter().enumerate() {
            if !(1..=proposition_count).contains(&usize::from(*rank)) {
                faults.add_at(
                    &index.to_string(),
                    format!("must be the rank of a proposition in the decision, which had {proposition_count}"),
                );
            }
        }
    });
    Problem::check(faults)?;

    let request =
        ReleaseRequest { tenant: ctx.tenant().clone(), customer, decision: token.decision, ranks: body.ranks };
    ctx.handle().release(request, Call::until(ctx.deadline)).await?;
    Ok(json_ok(&Released { released: true }))
}

#[derive(schemars::JsonSchema, serde::Serialize)]
pub(super) struct Released {
    released: bool,
}
