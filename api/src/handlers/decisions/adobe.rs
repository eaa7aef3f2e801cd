//! `POST /adobe/decisions`: decisions in the shape of Adobe's decisioning API, so that a client written for it changes its URL and key.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::HeaderValue;
use proffer_cluster::requests::{Call, Decided};
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::decide::request::{Request, SlotRequest, SlotTarget};
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;
use proffer_engine::keys::CustomerId;
use proffer_engine::model::Entity;
use proffer_engine::profile::command::decision::{Proposition, PropositionKind};

use crate::context::request::{HandlerResult, RequestContext};
use crate::handlers::decisions::recommend::{REPLAYED, seal};
use crate::limits::PROPOSITIONS_MAX;
use crate::problem::Problem;
use crate::response::json_ok;
use crate::tokens::idempotency;
use crate::wire::adobe::{
    ActivityDetail, AdobeAnswer, AdobeProfile, AdobeProposition, AdobeRequest, Chosen, OptionDetail, PlacementDetail,
    Thing,
};
use crate::wire::answer::Words;
use crate::wire::resolve::for_activities;
use crate::wire::value::{Json, Number, round_score};

/// `POST /api/v1/adobe/decisions`: makes a decision, with the request and response formats of Adobe's decisioning API.
pub async fn decisions(ctx: Arc<RequestContext>) -> HandlerResult {
    let value = ctx.json()?;
    let mut faults = Faults::new();
    let body = AdobeRequest::read(&value, &mut faults);
    body.iter().for_each(|body| body.check(&mut faults));
    let body = body.filter(|_| faults.is_empty()).ok_or_else(|| Problem::Invalid(faults.into_vec()))?;

    let [profile] = &body.profiles[..] else { unreachable!("one profile was checked for") };
    let customer = profile.customer().expect("an identity was checked for");
    let customer = CustomerId(Arc::clone(&customer.0));
    ctx.note_customer(&customer);

    let named = idempotency::header(&ctx.headers)?.or(profile.decision_request_id.as_ref().map(|id| &*id.0));
    let idempotency = named.filter(|_| !body.dry_run).map(|key| {
        // The id names the request, it is not a part of it.
        let unnamed = AdobeProfile { decision_request_id: None, ..profile.clone() };
        idempotency::call_key("adobe", key, &AdobeRequest { profiles: vec![unnamed], ..body.clone() }.write())
    });

    let request = request(&ctx, &body, customer.clone())?;
    let call = Call { idempotency, dry_run: body.dry_run, ..Call::until(ctx.deadline) };
    let slots = request.slots.clone();
    let decided = ctx.handle().decide(request, call).await?;

    let id = (!body.dry_run).then(|| seal(&ctx, &decided, &customer));
    let answer = AdobeAnswer {
        proposition_id: id.as_deref(),
        propositions: propositions(&body, &decided, &slots),
        created: decided.at.0,
        excluded: !decided.excluded.is_empty(),
        withdrawn: Words { catalog: &decided.view.catalog, compact: false }.withdrawn(&decided),
    };
    let mut answer = json_ok(&answer);
    if decided.duplicate {
        answer.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
    }
    Ok(answer)
}

/// Converts an Adobe request to the engine's decision request.
fn request(ctx: &RequestContext, body: &AdobeRequest, customer: CustomerId) -> Result<Request, Problem> {
    let mut faults = Faults::new();
    let slots = faults.within("xdm:propositionRequests", |faults| slots(&ctx.view.catalog, body, faults));
    Problem::check(faults)?;
    let context = body.profiles.iter().flat_map(|profile| profile.context());
    Ok(Request {
        context: context.map(|(name, value)| (Arc::from(name), value.clone())).collect(),
        duplicates: body.allow_duplicates.duplicates(),
        ..for_activities(&ctx.view, customer, slots)
    })
}

fn slots(catalog: &TenantCatalog, body: &AdobeRequest, faults: &mut Faults) -> Vec<SlotRequest> {
    let max_slots = catalog.settings().max_slots as usize;
    if body.proposition_requests.len() > max_slots {
        faults.add(format!("must have at most {max_slots} items"));
    }
    let total: u32 = body.proposition_requests.iter().map(|slot| slot.item_count.0).sum();
    if total > PROPOSITIONS_MAX {
        faults.add(format!(
            "must ask for at most {PROPOSITIONS_MAX} propositions in total, but asks for {total}; lower xdm:itemCount"
        ));
    }

    let mut slots = Vec::with_capacity(body.proposition_requests.len());
    for (index, wanted) in body.proposition_requests.iter().enumerate() {
        faults.within(&index.to_string(), |faults| {
            let Some(activity) = catalog.activity(&wanted.activity_id.0) else {
                return faults.add_at("xdm:activityId", format!("activity {:?} does not exist", wanted.activity_id.0));
            };

            let placement = catalog.placements().by_id(&activity.body.placement_id.0);
            let placement_matches = placement.is_some_and(|placement| {
                *placement.id == *wanted.placement_id.0
                    || *placement.body.name == *wanted.placement_id.0
                    || placement.body.key.as_deref() == Some(&wanted.placement_id.0)
            });
            if !placement_matches {
                let expected = &activity.body.placement_id.0;
                return faults.add_at("xdm:placementId", format!("must be {expected:?}, the activity's placement"));
            }

            slots.push(SlotRequest { target: SlotTarget::Activity(activity.key), limit: wanted.item_count.0 });
        });
    }
    slots
}

/// Returns the propositions that fill the slots, in slot order.
fn propositions<'a>(body: &AdobeRequest, decided: &'a Decided, slots: &[SlotRequest]) -> Vec<AdobeProposition<'a>> {
    let catalog = &*decided.view.catalog;
    let wanted = &body.response_format.include_metadata;
    let filled = slots.iter().zip(0u16..).filter_map(|(slot, number)| {
        let SlotTarget::Activity(activity) = slot.target else { return None };
        // Of a repeated answer's activities some may have been deleted since.
        let activity = catalog.activities().get(activity)?;
        let placement = catalog.placements().by_id(&activity.body.placement_id.0)?;

        let ranked = decided.decision.propositions.iter().zip(1..);
        let shown = ranked.filter(|(chosen, rank)| chosen.slot == Some(number) && !decided.excluded.contains_key(rank));
        let (fallbacks, options): (Vec<_>, Vec<_>) =
            shown.partition(|(chosen, _)| chosen.kind == PropositionKind::Fallback);
        let fallback = fallbacks.first().and_then(|fallback| chosen(body, catalog, *fallback));
        let options: Vec<_> = options.into_iter().filter_map(|option| chosen(body, catalog, option)).collect();

        let channel = catalog.channels().by_id(&placement.body.channel_id.0);
        let includes_channel = wanted.placement.contains(&PlacementDetail::Channel);
        Some(AdobeProposition {
            activity: thing(activity, &activity.body.name, wanted.activity.contains(&ActivityDetail::Name)),
            placement: Thing {
                channel: channel.filter(|_| includes_channel).map(|channel| channel.body.name.as_str()),
                ..thing(placement, &placement.body.name, wanted.placement.contains(&PlacementDetail::Name))
            },
            options: fallback.is_none().then_some(options),
            fallback,
        })
    });
    filled.collect()
}

fn thing<'a, K, T>(entity: &'a Entity<K, T>, name: &'a str, includes_name: bool) -> Thing<'a> {
    Thing { id: &entity.id, etag: entity.revision.0, name: includes_name.then_some(name), channel: None }
}

/// Renders one proposed offer; `None` if the offer was deleted since the decision.
fn chosen<'a>(
    body: &AdobeRequest,
    catalog: &'a TenantCatalog,
    (chosen, rank): (&'a Proposition, u16),
) -> Option<Chosen<'a>> {
    let offer = catalog.offers().get(chosen.offer)?;
    let creative = catalog.creatives().get(chosen.creative);
    let format = &body.response_format;
    let wanted = &body.response_format.include_metadata.option;
    let words = Words { catalog, compact: false };
    let content = creative.filter(|_| format.include_content);
    let characteristics = || -> BTreeMap<_, _> {
        offer.body.custom_fields.iter().map(|(name, value)| (name.as_str(), Json(value))).collect()
    };

    Some(Chosen {
        offer: thing(offer, &offer.body.name, wanted.contains(&OptionDetail::Name)),
        content_type: creative.map(|creative| creative.body.content_type.as_str()),
        content: content.map(|creative| words.content(chosen, &offer.body, &creative.body)),
        score: (chosen.kind != PropositionKind::Fallback).then(|| Number(round_score(chosen.score))),
        rank,
        characteristics: wanted.contains(&OptionDetail::Characteristics).then(characteristics),
    })
}
