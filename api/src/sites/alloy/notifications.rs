//! Reads the displays, clicks and dismissals of an event.

use proffer_engine::catalog::outcomes::{CLICK, DISMISS, IMPRESSION};
use proffer_engine::keys::OutcomeKey;
use proffer_engine::value::Value;

use crate::limits::PROPOSITIONS_MAX;
use crate::sites::json::Lenient;
use crate::sites::outcomes::Notice;
use crate::sites::visit::Visit;
use crate::tokens::site::EventToken;

/// Each outcome with its name in `propositionEventType`, and the `eventType` that older pages send instead.
const OUTCOMES: [(OutcomeKey, &str, &str); 3] = [
    (IMPRESSION, "display", "decisioning.propositionDisplay"),
    (CLICK, "interact", "decisioning.propositionInteract"),
    (DISMISS, "dismiss", "decisioning.propositionDismiss"),
];

/// Returns the outcome reports in an event's `xdm`.
pub(super) fn read(visit: &Visit, xdm: &Value) -> Vec<Notice> {
    let decisioning = xdm.at("_experience").at("decisioning");
    if decisioning.is_null() {
        return Vec::new();
    }

    let kinds = decisioning.at("propositionEventType");
    let tokens = tokens(visit, decisioning);
    let happened = OUTCOMES.into_iter().filter(|(_, name, event_type)| match kinds.as_map() {
        Some(_) => kinds.at(name).as_whole().is_some_and(|count| count > 0) || *kinds.at(name) == Value::Bool(true),
        None => xdm.at("eventType").as_text() == Some(event_type),
    });

    let notices = |(outcome, ..): (OutcomeKey, &str, &str)| {
        tokens.iter().map(move |token| Notice { token: token.clone(), outcome, value: None })
    };
    happened.flat_map(notices).collect()
}

/// Returns the tokens that an event reports on: `propositionAction.tokens`, or else the listed items or propositions.
///
/// A page that names one offer by its token also lists every proposition that it received. That list is then ignored.
fn tokens(visit: &Visit, decisioning: &Value) -> Vec<EventToken> {
    let named = decisioning.at("propositionAction").at("tokens").items();
    if !named.is_empty() {
        return named.iter().take(PROPOSITIONS_MAX as usize).filter_map(|token| visit.open(token.as_text()?)).collect();
    }
    let propositions = decisioning.at("propositions").items().iter().take(PROPOSITIONS_MAX as usize);
    let offers = visit.ctx.view.catalog.offers();
    let narrowed = propositions.filter_map(|proposition| {
        let mut token = visit.open(proposition.at("id").as_text()?)?;
        let items = proposition.at("items").items();
        let listed: Vec<_> = items.iter().filter_map(|item| offers.key_of(item.at("id").as_text()?)).collect();
        token.offers.retain(|(_, shown)| items.is_empty() || listed.contains(&shown.offer));
        Some(token)
    });
    narrowed.collect()
}
