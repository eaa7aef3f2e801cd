//! `POST /api/v2`: Kevel's decision endpoint, which fills placements with ads.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::http::{StatusCode, header};
use proffer_engine::decide::request::Explain;
use proffer_engine::keys::{ActivityKey, CreativeKey};
use proffer_engine::model::channel::CouplingMode;
use proffer_engine::model::site::{SiteSlot, normal_origin};
use proffer_engine::value::Value;
use serde_json::json;

use crate::context::request::HandlerResult;
use crate::limits::CLICK_TARGET_BYTES_MAX;
use crate::problem::Problem;
use crate::response::json;
use crate::sites::json::{Lenient, context, members, without_markup};
use crate::sites::kevel::EXPLAIN;
use crate::sites::kevel::request::{self, FACTS};
use crate::sites::offers::{Item, Offers, Question};
use crate::sites::visit::Visit;
use crate::wire::answer::Words;
use crate::wire::resolve::channel_of_activity;
use crate::wire::value::Json;

/// Kevel's maximum for a placement's `count`.
const COUNT_MAX: u32 = 20;

/// Consecutive placements that have the same context values, so that one decision can fill them all.
struct Group {
    context: Vec<(Arc<str>, Value)>,
    slots: Vec<(ActivityKey, u32)>,
}

/// The index of a placement's group, and the index of its slot in that group.
type Position = (usize, usize);

pub(super) async fn decide(visit: &Visit, body: &Value) -> HandlerResult {
    request::check(body, visit.has_key())?;
    let placements = body.at("placements").items();

    let key = body.at("user").at("key").as_person_id();
    let is_new = key.is_none();
    let key = key.unwrap_or_else(|| format!("{NEW_USER}{:032x}", visit.draw_visitor(None)).into());
    let person = super::users::person(visit, &key);
    let former = person.is_visitor().then(|| visit.token_holder(&key)).flatten();

    let explains = visit.has_key() && visit.ctx.headers.contains_key(EXPLAIN);
    let explain =
        if explains { Explain::Full { limit: visit.ctx.view.catalog.settings().explain_limit } } else { Explain::Off };

    let blocked = body.at("blockedCreatives").items().iter();
    let blocked: Vec<_> = blocked.filter_map(|id| id.as_whole()?.checked_sub(1)).map(CreativeKey).collect();
    let has_consent = *body.at("consent").at("gdpr") != Value::Bool(false) && *body.at("notrack") != Value::Bool(true);

    let (groups, positions) = group(visit, body)?;
    let mut answers = Vec::with_capacity(groups.len());
    for (place, Group { context, slots }) in groups.into_iter().enumerate() {
        let beside = &answers[..];
        let blocked = blocked.clone();
        let shown = Vec::from_iter(former.clone());
        let defaults = Question::new(&person, slots);
        let question = Question { is_new, shown, context, place, beside, explain, blocked, has_consent, ..defaults };
        let offers = visit.decide(question).await;
        answers.push(offers);
    }

    let base = pixel_base(visit);
    let mut decisions = serde_json::Map::new();
    let mut explanations = serde_json::Map::new();
    for (index, (placement, position)) in placements.iter().zip(positions).enumerate() {
        let name = request::div_name(index, placement);
        let offers = position.map(|(group, _)| &answers[group]);
        let items = position.map(|(group, slot)| answers[group].items(slot)).unwrap_or_default();
        if explains {
            explanations.insert(name.clone(), explanation(offers, &items));
        }
        let mut ads = items.iter().filter_map(|item| Some(ad(visit, offers?, item, placement, &base)));
        decisions.insert(name, if count(placement).is_some() { ads.collect() } else { ads.next().unwrap_or_default() });
    }

    let mut answer = json!({"user": {"key": &*key}, "decisions": decisions});
    if explains {
        answer["explain"] = explanations.into();
    }
    Ok(json(StatusCode::OK, &answer))
}

fn count(placement: &Value) -> Option<u32> {
    placement.at("count").as_whole().map(|count| count.min(COUNT_MAX))
}

/// Groups the placements, and returns each placement's position; `None` if it matches no slot or exceeds a limit.
///
/// # Errors
/// 400 if an atomic channel's placements fall into different groups, because one decision must fill them together.
fn group(visit: &Visit, body: &Value) -> Result<(Vec<Group>, Vec<Option<Position>>), Problem> {
    let placements = body.at("placements").items();
    let view = &visit.ctx.view;
    let slot = |(index, placement)| Some((index, (activity_of(visit, placement)?, count(placement).unwrap_or(1))));
    let (indexes, mut slots): (Vec<_>, Vec<_>) = placements.iter().enumerate().filter_map(slot).unzip();
    visit.fit(&mut slots);

    let facts =
        FACTS.into_iter().map(|name| (name, body.at(name))).chain([("user.group", body.at("user").at("group"))]);
    let shared: BTreeMap<_, _> = context(view, facts).into_iter().collect();

    let mut groups = Vec::<Group>::new();
    let mut positions = vec![None; placements.len()];
    let mut atomic = BTreeMap::new();
    for (index, slot) in indexes.into_iter().zip(slots) {
        let mut facts = shared.clone();
        facts.extend(context(view, members(placements[index].at("properties"))));
        let context = Vec::from_iter(facts);

        match groups.last_mut() {
            Some(last) if last.context == context => last.slots.push(slot),
            Some(_) | None => groups.push(Group { context, slots: vec![slot] }),
        }
        let number = groups.len() - 1;
        positions[index] = Some((number, groups[number].slots.len() - 1));

        let channel =
            channel_of_activity(&view.catalog, slot.0).and_then(|channel| view.catalog.channels().get(channel));
        if let Some(channel) = channel.filter(|channel| channel.body.coupling_mode == CouplingMode::Atomic)
            && *atomic.entry(channel.key).or_insert(number) != number
        {
            let message = "must not change between the placements of an atomic channel; give them the same \
                properties, and list them together";
            return Err(Problem::invalid(&format!("/placements/{index}/properties"), message));
        }
    }
    Ok((groups, positions))
}

/// The prefix of the user keys that Proffer generates for new users.
pub(super) const NEW_USER: &str = "pfv_";

/// Returns the activity of the slot that best matches the placement's ad type, zone and site. Ties go to the first.
fn activity_of(visit: &Visit, placement: &Value) -> Option<ActivityKey> {
    let has = |list: &str, number: u32| placement.at(list).items().iter().any(|item| item.as_whole() == Some(number));
    let matches = |slot: &SiteSlot| {
        slot.ad_type.is_some_and(|ad_type| has("adTypes", ad_type))
            && slot.site_id.is_none_or(|site| placement.at("siteId").as_whole() == Some(site))
            && slot.zone_id.is_none_or(|zone| has("zoneIds", zone))
    };
    let matching = visit.slots().filter(|(slot, _)| matches(slot));
    let best = matching.min_by_key(|(slot, _)| (slot.zone_id.is_none(), slot.site_id.is_none()));
    if best.is_none() {
        let first = |list| placement.at(list).items().first().and_then(Lenient::as_whole).unwrap_or_default();
        visit.note_unknown_slot(&format!("adType {}, zoneId {}", first("adTypes"), first("zoneIds")));
    }
    best.map(|(_, activity)| activity.key)
}

/// Returns the base URL of the site's tracking pixels.
fn pixel_base(visit: &Visit) -> String {
    let site = &visit.site.body;
    let origin = visit.own_origin();
    format!("{origin}/kevel/{}", site.site_key)
}

/// Renders an offer as a Kevel ad. The ad's ids are Proffer's keys plus one, because the SDKs need whole numbers and
/// pages treat 0 as no ad. The catalog shows them as `numericId`.
fn ad(visit: &Visit, offers: &Offers, item: &Item<'_>, placement: &Value, base: &str) -> serde_json::Value {
    let token = visit.seal(offers, std::slice::from_ref(item), click_target(visit, item, placement));

    let wanted = placement.at("eventIds").items();
    let events = visit.site.body.events.iter().filter(|event| wanted.iter().any(|id| id.as_whole() == Some(event.id)));
    let events: Vec<_> =
        events.map(|event| json!({"id": event.id, "url": format!("{base}/e.gif?id={}&e={token}", event.id)})).collect();

    let content = item.content.value();
    let contents = match (item.html(), content.as_text()) {
        (Some(html), _) => {
            json!({"type": "html", "body": html, "data": item.image_url().map_or(json!({}), |url| json!({"imageUrl": url}))})
        }
        (None, Some(text)) => json!({"type": "raw", "body": without_markup(text), "data": {}}),
        (None, None) => {
            let own = members(content).map(|(name, value)| (name, value.clone()));
            let data = Value::map(own.chain([("customData", content.clone())]));
            json!({"type": "raw", "body": without_markup(&json!(Json(content)).to_string()), "data": Json(&data)})
        }
    };

    json!({
        "adId": u64::from(item.offer.key.0) + 1,
        "creativeId": u64::from(item.creative.key.0) + 1,
        "flightId": item.proposition.activity.map(|activity| u64::from(activity.0) + 1),
        "offerId": item.offer.id,
        "impressionUrl": format!("{base}/i.gif?e={token}"),
        "clickUrl": format!("{base}/r?e={token}"),
        "events": events,
        "contents": [contents],
    })
}

/// Returns the URL that a click redirects to: the placement's `clickUrl`, or else the creative's.
///
/// Without an API key, the URL's origin must be the site's or the creative's own. This prevents open redirects.
fn click_target(visit: &Visit, item: &Item<'_>, placement: &Value) -> Option<String> {
    fn link(content: &Value) -> Option<&str> {
        ["clickUrl", "url"].into_iter().find_map(|name| content.at(name).as_text())
    }
    let authored = link(&item.creative.body.content).and_then(origin_of);
    let page = visit.ctx.headers.get(header::ORIGIN).and_then(|origin| origin.to_str().ok());
    [placement.at("clickUrl").as_text(), link(item.content.value())].into_iter().flatten().find_map(|target| {
        let target = if target.starts_with('/') && !target.starts_with("//") {
            [page?, target].concat()
        } else {
            target.to_owned()
        };
        let target = percent_encoding::utf8_percent_encode(&target, UNSAFE_IN_URL).to_string();
        let origin = origin_of(&target).filter(|_| target.len() <= CLICK_TARGET_BYTES_MAX)?;
        (visit.has_key() || visit.site.body.allows_origin(&origin) || Some(origin) == authored).then_some(target)
    })
}

/// The bytes to percent-encode in a redirect URL: invalid in a `Location` header, or read by browsers as a slash.
const UNSAFE_IN_URL: &percent_encoding::AsciiSet =
    &percent_encoding::CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'\\');

/// Returns the origin of an absolute URL; `None` if the URL has a user name, or a placeholder in its host.
fn origin_of(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    normal_origin(&[scheme, "://", rest.split(['/', '?', '#']).next()?].concat()).filter(|origin| !origin.contains('*'))
}

/// Returns the winners of a placement, and the reason why each other offer is not in the answer.
fn explanation(offers: Option<&Offers>, items: &[Item<'_>]) -> serde_json::Value {
    let winners = items.iter().map(|item| {
        json!({"phase": "selection", "offerId": item.offer.id, "offerName": item.offer.body.name, "info": "selected"})
    });
    let removed = offers.into_iter().flat_map(|offers| &offers.decided).flat_map(|decided| {
        let entries = Words { catalog: &decided.view.catalog, compact: false }.removed(decided);
        entries.into_iter().map(|entry| {
            let mut result = json!(entry);
            (result["phase"], result["info"]) = (entry.stage.into(), entry.detail.into());
            result
        })
    });
    let unmatched = offers.is_none().then(|| {
        let info = "no slot of the site matches this placement's siteId, zoneIds and adTypes, or the response has \
                    reached its limit of ads; request this placement alone, and if this message remains, add a \
                    matching slot to the site";
        json!({"phase": "placement", "info": info})
    });
    json!({"buckets": [], "results": winners.chain(removed).chain(unmatched).collect::<Vec<_>>()})
}
