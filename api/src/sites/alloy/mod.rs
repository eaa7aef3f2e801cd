//! The routes that Adobe's Web SDK calls, below `/ee/` (docs/reference/sites.md, docs/reference/sdk-behaviors.md).

mod consent;
mod identity;
mod notifications;
mod propositions;
mod tcf;

use axum::http::StatusCode;
use proffer_engine::value::Value;
use serde::Serialize;

use self::identity::{Browser, Cookie};
use self::propositions::{Proposition, Scopes};
use crate::context::request::HandlerResult;
use crate::limits::SITE_EVENTS_MAX;
use crate::problem::Problem;
use crate::response::{json, no_content};
use crate::sites::json::{Lenient, context};
use crate::sites::offers::{Offers, Question};
use crate::sites::outcomes::NotStored;
use crate::sites::visit::Visit;
use crate::wire::field::is_placeholder;

/// The Web SDK endpoint that the end of the path names.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// The SDK sends events, and gets decisions in the response.
    Interact,
    /// The SDK sends the events of a closing page. Nobody reads the response, so no decision is made.
    Collect,
    /// The SDK's `getIdentity` command.
    Acquire,
    /// The SDK's `setConsent` command.
    SetConsent,
}

impl Action {
    /// Parses the path segments after `/ee`. They may start with a location hint, such as `or2`.
    pub(super) fn of(parts: &[&str]) -> Option<Self> {
        let (["v1" | "v2", action @ ..] | [_, "v1" | "v2", action @ ..]) = parts else { return None };
        match action {
            ["interact"] => Some(Action::Interact),
            ["collect"] => Some(Action::Collect),
            ["identity", "acquire"] => Some(Action::Acquire),
            ["privacy", "set-consent"] => Some(Action::SetConsent),
            _ => None,
        }
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct EdgeResponse<'a> {
    request_id: Option<&'a str>,
    handle: Vec<Handle<'a>>,
    /// Warnings, which alloy logs in its debug mode.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<Warning>,
}

/// One entry in the `handle` list of a Web SDK response.
#[derive(Serialize)]
#[serde(tag = "type", rename_all_fields = "camelCase")]
enum Handle<'a> {
    #[serde(rename = "identity:result")]
    Identity { payload: [Identity<'a>; 1] },
    #[serde(rename = "personalization:decisions")]
    Decisions { payload: Vec<Proposition<'a>>, event_index: usize },
    #[serde(rename = "state:store")]
    Cookies { payload: Vec<Cookie> },
}

#[derive(Serialize)]
struct Identity<'a> {
    id: &'a str,
    namespace: Namespace,
}

#[derive(Serialize)]
struct Namespace {
    code: &'static str,
}

#[derive(Serialize)]
struct Warning {
    title: String,
}

/// The results of a call's events.
#[derive(Default)]
struct Handled<'a> {
    /// The decisions, each with the index of its event.
    decisions: Vec<(usize, Scopes<'a>, Offers)>,
    /// The reason why an outcome was refused, if one was.
    refusal: Option<Problem>,
}

pub(super) async fn serve(visit: &Visit, action: Action, body: &Value) -> HandlerResult {
    let request_id = visit.ctx.query.get("requestId").filter(|id| !is_placeholder(id));
    let browser = Browser::of(visit, body, request_id);
    let mut cookies = Vec::from_iter(browser.identity_cookie(action == Action::SetConsent));

    let mut handled = Handled::default();
    match action {
        Action::Interact | Action::Collect => {
            handled = handle_events(visit, &browser, action, body, request_id).await?
        }
        Action::Acquire => {}
        Action::SetConsent => cookies.push(Box::pin(consent::set(visit, &browser, body)).await?),
    }
    if action == Action::Collect {
        return handled.refusal.map_or(Ok(no_content()), Err);
    }

    let identity = Identity { id: &browser.ecid, namespace: Namespace { code: identity::ECID } };
    let mut answer =
        EdgeResponse { request_id, handle: vec![Handle::Identity { payload: [identity] }], warnings: Vec::new() };
    let refusal = handled.refusal.map(|problem| format!("an outcome was not stored: {}", problem.detail()));
    answer.warnings.extend(refusal.map(|title| Warning { title }));
    for (event_index, scopes, offers) in &handled.decisions {
        answer
            .handle
            .push(Handle::Decisions { payload: scopes.propositions(visit, offers), event_index: *event_index });
        let unknown = scopes.unknown.iter();
        answer.warnings.extend(unknown.map(|scope| Warning {
            title: format!(
                "the site has no slot for the scope {scope:?}; add the slot to the site, or correct the scope"
            ),
        }));
    }

    answer.handle.extend((!cookies.is_empty()).then_some(Handle::Cookies { payload: cookies }));
    Ok(json(StatusCode::OK, &answer))
}

/// Records each event's outcomes, then makes the decisions that it asks for. Other events reach no shard.
async fn handle_events<'a>(
    visit: &'a Visit,
    browser: &Browser<'_>,
    action: Action,
    body: &'a Value,
    request_id: Option<&str>,
) -> Result<Handled<'a>, Problem> {
    // The server API has one `event` where the browser has `events`.
    let events = match (body.at("events").as_list(), body.at("event")) {
        (Some(events), _) => events,
        (None, event @ Value::Map(_)) => std::slice::from_ref(event),
        (None, _) => return Err(Problem::invalid("/events", "must be a list")),
    };
    if events.len() > SITE_EVENTS_MAX {
        return Err(Problem::invalid("/events", format!("must have at most {SITE_EVENTS_MAX} items")));
    }

    for (index, event) in events.iter().enumerate() {
        identity::check_count(event.at("xdm").at("identityMap"), format_args!("/events/{index}/xdm/identityMap"))?;
    }

    let mut handled = Handled::default();
    for (index, event) in events.iter().enumerate() {
        let notices = notifications::read(visit, event.at("xdm"));
        if !notices.is_empty()
            && let Err(NotStored::Refused(problem)) = Box::pin(visit.record(notices)).await
        {
            handled.refusal = Some(problem);
        }

        let identity_map = event.at("xdm").at("identityMap");
        let person = browser.person(identity_map);
        if browser.is_known && !visit.has_gpc() {
            if person.proof.is_anonymous() && identity::has_signed_out(identity_map) {
                // If this fails, the visitor's next decision ends the link.
                _ = Box::pin(visit.own_profile(&visit.visitor(&browser.ecid))).await;
            }
            visit.sign_in(&browser.ecid, &person).await;
        }

        let asked =
            [event, body].map(|of| of.at("query").at("personalization")).into_iter().find(|asked| !asked.is_null());
        let Some(asked) = asked.filter(|_| action == Action::Interact) else { continue };
        let scopes = Scopes::read(visit, asked);
        scopes.unknown.iter().for_each(|scope| visit.note_unknown_slot(scope));
        let slots = if consent::is_out(browser) { Vec::new() } else { scopes.slots() };

        let question = Question {
            is_new: !browser.is_known && person == visit.visitor(&browser.ecid),
            shown: browser.people(identity_map),
            context: context(&visit.ctx.view, ["xdm", "data"].map(|name| (name, event.at(name)))),
            request_id,
            place: handled.decisions.len(),
            ..Question::new(&person, slots)
        };
        let offers = visit.decide(question).await;
        handled.decisions.push((index, scopes, offers));
    }
    Ok(handled)
}
