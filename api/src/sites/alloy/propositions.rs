//! Matches scopes and surfaces with a site's slots, and writes offers in the shapes that pages read.

use proffer_engine::keys::ActivityKey;
use proffer_engine::model::creative::template::Escape;
use proffer_engine::value::Value;
use serde::Serialize;

use crate::limits::{ADOBE_ITEMS_MAX, PROPOSITIONS_MAX};
use crate::sites::alloy::identity::decode_base64;
use crate::sites::json::{Lenient, without_markup};
use crate::sites::offers::{ActivityRow, Item, Offers};
use crate::sites::visit::Visit;
use crate::wire::value::{self, Json};

/// The decision scope that Adobe's Web SDK (alloy) adds to the first event of a page.
const VIEW: &str = "__view__";

/// The slots that one event of Adobe's Web SDK requests, matched from its decision scopes.
#[derive(Default)]
pub(super) struct Scopes<'a> {
    asked: Vec<Asked<'a>>,
    /// Scopes that no slot matches.
    pub(super) unknown: Vec<&'a str>,
    /// The item schemas that the caller accepts; empty if the caller lists none.
    schemas: &'a [Value],
}

struct Asked<'a> {
    /// The decision scope, exactly as the page sent it.
    scope: &'a str,
    activity: &'a ActivityRow,
    /// The activity and placement ids that the page encoded in its scope; null for a plain scope.
    ids: Value,
    limit: u32,
    shape: Shape<'a>,
}

/// The format of a proposition's item, which depends on the code that renders the offer.
#[derive(Clone, Copy)]
enum Shape<'a> {
    /// An item for pages that were written for Adobe's Offer Decisioning.
    Offer,
    /// Content that the page renders itself, or passes to `applyPropositions`.
    Content,
    /// Content that alloy inserts into the element with this selector.
    DomAction(&'a str),
}

impl<'a> Scopes<'a> {
    /// Reads `query.personalization`. If several scopes name the same activity and placement, only the first is kept.
    pub(super) fn read(visit: &'a Visit, personalization: &'a Value) -> Self {
        let names = ["decisionScopes", "surfaces"].into_iter().flat_map(|list| personalization.at(list).items());
        let mut scopes = Scopes { schemas: personalization.at("schemas").items(), ..Scopes::default() };
        let mut is_view = false;
        for scope in names.take(PROPOSITIONS_MAX as usize).filter_map(Value::as_text) {
            match Asked::of(visit, scope) {
                _ if scope == VIEW => is_view = true,
                Some(asked) => scopes.add(asked),
                None if is_page(scope) => {}
                None => scopes.unknown.push(scope),
            }
        }
        for (slot, activity) in visit.slots().filter(|_| is_view) {
            if let Some(selector) = slot.selector.as_deref().filter(|_| !slot.scope.as_deref().is_some_and(is_page)) {
                scopes.add(Asked {
                    scope: VIEW,
                    activity,
                    ids: Value::Null,
                    limit: 1,
                    shape: Shape::DomAction(selector),
                });
            }
        }
        scopes
    }

    fn add(&mut self, asked: Asked<'a>) {
        let is_same = |earlier: &Asked<'_>| {
            let placements = [earlier, &asked].map(|one| member(&one.ids, "placementId").as_text());
            earlier.activity.key == asked.activity.key && (placements.contains(&None) || placements[0] == placements[1])
        };
        if !self.asked.iter().any(is_same) {
            self.asked.push(asked);
        }
    }

    /// Returns the requested activities, each with its maximum number of offers.
    pub(super) fn slots(&self) -> Vec<(ActivityKey, u32)> {
        self.asked.iter().map(|asked| (asked.activity.key, asked.limit)).collect()
    }

    /// Returns true if the caller accepts the item's schema. Only items of [`Shape::Content`] are checked.
    fn accepts(&self, item: &Item<'_>, shape: Shape<'_>) -> bool {
        let is_listed = |schema| self.schemas.iter().any(|listed| listed.as_text() == Some(schema));
        let both = [HTML_ITEM, JSON_ITEM];
        !matches!(shape, Shape::Content)
            || self.schemas.is_empty()
            || both.into_iter().all(is_listed)
            || is_listed(data(item, shape).0)
    }

    /// Returns a proposition for each slot that is not empty.
    pub(super) fn propositions(&'a self, visit: &Visit, offers: &'a Offers) -> Vec<Proposition<'a>> {
        let filled = self.asked.iter().enumerate().map(|(slot, asked)| {
            let mut items = offers.items(slot);
            items.retain(|item| self.accepts(item, asked.shape));
            (asked, items)
        });

        let propositions = filled.filter(|(_, items)| !items.is_empty()).map(|(asked, items)| {
            let id = visit.seal(offers, &items, None);
            let is_alone = items.len() == 1;
            let entry = |item: Item<'a>| {
                let token = if is_alone { id.clone() } else { visit.seal(offers, std::slice::from_ref(&item), None) };
                let (schema, data) = data(&item, asked.shape);
                Entry { id: &item.offer.id, schema, data, characteristics: Characteristics { tokens: [token] } }
            };
            let mut items: Vec<_> = items.into_iter().map(entry).collect();
            items.extend(items.first().and_then(Entry::click_listener));

            let activity = Reference { id: member(&asked.ids, "activityId").as_text().unwrap_or(&asked.activity.id) };
            let placement = member(&asked.ids, "placementId").as_text().unwrap_or(&asked.activity.body.placement_id.0);
            // Alloy reports clicks by itself only for this provider.
            let scope_details = ScopeDetails { decision_provider: "AJO", activity };
            Proposition {
                id,
                scope: asked.scope,
                scope_details,
                activity,
                placement: Reference { id: placement },
                items,
            }
        });
        propositions.collect()
    }
}

impl<'a> Asked<'a> {
    /// Finds the slot for a scope: a plain name, a surface such as `web://shop.example/cart#hero`, or base64 JSON.
    fn of(visit: &'a Visit, scope: &'a str) -> Option<Self> {
        let by_fragment = || {
            let fragment = &scope[scope.find('#')?..];
            visit.slot_named(fragment).or_else(|| visit.slot_named(&fragment[1..]))
        };
        if let Some((slot, activity)) = visit.slot_named(scope).or_else(by_fragment) {
            let shape = slot.selector.as_deref().filter(|_| is_page(scope)).map_or(Shape::Content, Shape::DomAction);
            return Some(Asked { scope, activity, ids: Value::Null, limit: 1, shape });
        }
        let ids = value::read(&decode_base64(scope)?).ok()?;
        let (_, activity) = visit.slot_named(member(&ids, "activityId").as_text()?)?;
        let limit = member(&ids, "itemCount").as_whole().unwrap_or(1).clamp(1, ADOBE_ITEMS_MAX);
        Some(Asked { scope, activity, ids, limit, shape: Shape::Offer })
    }
}

/// Returns true if `scope` is the surface of a whole page, which Adobe's Web SDK adds automatically.
fn is_page(scope: &str) -> bool {
    scope.starts_with("web://") && !scope.contains('#')
}

/// Returns a field of a decoded scope. Adobe's documentation writes the names with and without `xdm:`.
fn member<'a>(ids: &'a Value, name: &str) -> &'a Value {
    let mut members = ids.as_map().into_iter().flatten();
    members.find(|(key, _)| key.strip_prefix("xdm:").unwrap_or(key) == name).map_or(ids.at(name), |(_, value)| value)
}

/// The offers for one decision scope, in the response format of Adobe's Web SDK.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Proposition<'a> {
    /// An event token that covers all of the proposition's items. Some pages report outcomes with only this id.
    id: String,
    scope: &'a str,
    scope_details: ScopeDetails<'a>,
    activity: Reference<'a>,
    placement: Reference<'a>,
    items: Vec<Entry<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ScopeDetails<'a> {
    decision_provider: &'static str,
    activity: Reference<'a>,
}

#[derive(Clone, Copy, Serialize)]
struct Reference<'a> {
    id: &'a str,
}

#[derive(Serialize)]
struct Entry<'a> {
    id: &'a str,
    schema: &'static str,
    data: Data<'a>,
    characteristics: Characteristics,
}

impl Entry<'_> {
    /// Returns an extra item that makes Adobe's Web SDK report clicks on this rendered item. SDK version 2.19 reports
    /// no clicks without the extra item.
    fn click_listener(&self) -> Option<Self> {
        let Body::DomAction { selector, .. } = self.data.body else { return None };
        let data = Data { body: Body::DomAction { r#type: "click", selector, content: None }, ..self.data };
        Some(Entry { data, characteristics: self.characteristics.clone(), ..*self })
    }
}

#[derive(Clone, Serialize)]
struct Characteristics {
    tokens: [String; 1],
}

#[derive(Serialize)]
struct Data<'a> {
    id: &'a str,
    format: &'a str,
    #[serde(flatten)]
    body: Body<'a>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Body<'a> {
    Content {
        #[serde(serialize_with = "write_json")]
        content: Value,
    },
    Image {
        #[serde(rename = "deliveryURL", serialize_with = "write_json")]
        url: Value,
    },
    DomAction {
        r#type: &'static str,
        selector: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        content: Option<String>,
    },
}

fn write_json<S: serde::Serializer>(value: &Value, serializer: S) -> Result<S::Ok, S::Error> {
    Json(value).serialize(serializer)
}

macro_rules! schema {
    (offer $kind:literal) => {
        concat!("https://ns.adobe.com/experience/offer-management/content-component-", $kind)
    };
    ($kind:literal) => {
        concat!("https://ns.adobe.com/personalization/", $kind)
    };
}

const HTML_ITEM: &str = schema!("html-content-item");
const JSON_ITEM: &str = schema!("json-content-item");

/// Returns an item's schema and data.
fn data<'a>(item: &Item<'a>, shape: Shape<'a>) -> (&'static str, Data<'a>) {
    let content = item.content.value();
    let content_type = item.creative.body.content_type.as_str();
    let as_given = || Body::Content { content: content.clone() };
    let as_text = |text: String| Body::Content { content: Value::text(text) };
    let json_offer = |json: &str| (schema!(offer "json"), "application/json", as_text(without_markup(json)));
    let (schema, format, body) = match shape {
        Shape::Offer => match (content.as_text(), Escape::of(content_type)) {
            _ if item.image_url().is_some() => {
                (schema!(offer "imagelink"), content_type, Body::Image { url: content.clone() })
            }
            (Some(_), Escape::Html) => (schema!(offer "html"), "text/html", as_given()),
            (Some(text), Escape::Json) => json_offer(text),
            // Many pages insert every item as HTML, whatever its format.
            (Some(text), Escape::None) if text.contains('<') => {
                (schema!(offer "html"), "text/html", as_text(Escape::Html.apply(text)))
            }
            (Some(_), Escape::None) => (schema!(offer "text"), "text/plain", as_given()),
            // Pages of Offer Decisioning parse the JSON themselves.
            (None, _) => json_offer(&serde_json::to_string(&Json(content)).expect("values can be written")),
        },
        Shape::Content | Shape::DomAction(_) => match (item.html(), shape) {
            (Some(html), Shape::DomAction(selector)) => (
                schema!("dom-action"),
                "text/html",
                Body::DomAction { r#type: "setHtml", selector, content: Some(html) },
            ),
            (Some(html), _) => (HTML_ITEM, "text/html", as_text(html)),
            (None, _) => {
                let parse = |text: &str| match value::read(text.as_bytes()) {
                    Ok(content) => Body::Content { content },
                    Err(_) => as_text(without_markup(text)),
                };
                (JSON_ITEM, "application/json", content.as_text().map_or_else(as_given, parse))
            }
        },
    };
    (schema, Data { id: &item.offer.id, format, body })
}
