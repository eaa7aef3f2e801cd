//! Handles `setConsent` of Adobe's Web SDK (alloy), in the three consent standards that it passes on.

use proffer_engine::value::Value;

use crate::problem::Problem;
use crate::sites::alloy::identity::{self, Browser, Cookie, cookie_name};
use crate::sites::alloy::tcf;
use crate::sites::json::Lenient;
use crate::sites::visit::{Proof, Visit, token_is_refused};

/// Lifetime of the consent cookie: 180 days, as at Adobe.
const CONSENT_SECONDS: u32 = 180 * 86_400;
const IN: &str = "general=in";
const OUT: &str = "general=out";

/// Returns true if the call carries the cookie of an opt-out.
pub(super) fn is_out(browser: &Browser<'_>) -> bool {
    browser.cookie("consent").as_deref() == Some(OUT)
}

/// Stores a visitor's consent choice, and returns the consent cookie. Adobe's Web SDK sends no events without it.
pub(super) async fn set(visit: &Visit, browser: &Browser<'_>, body: &Value) -> Result<Cookie, Problem> {
    let identity_map = body.at("identityMap");
    identity::check_count(identity_map, "/identityMap")?;

    let was_out = is_out(browser);
    let vendor = visit.site.body.tcf_vendor_id;
    let stated_consent = body
        .at("consent")
        .items()
        .iter()
        .filter_map(|choice| consents(choice, vendor))
        .reduce(|one, other| one && other);
    let is_given = stated_consent.unwrap_or(!was_out);

    let tokens = if is_given { identity::tokens(identity_map) } else { identity::all_tokens(identity_map) };
    let customer = |token: &&str| if is_given { visit.signed(token) } else { visit.opting_out(token) };
    let customers: Vec<_> = tokens.iter().filter_map(customer).collect();

    // A decision honors the opt-outs of all identities, so the choice must reach all of them.
    let mut people = customers.clone();
    people.push(visit.visitor(&browser.ecid));
    people.extend(browser.named_plainly(identity_map).into_iter().filter(|person| person.proof != Proof::Claimed));

    // A new visitor who agrees has nothing to lift, so no shard is asked.
    let has_proof = people.iter().any(|person| !person.proof.is_anonymous());
    let may_change = stated_consent.is_some() && (!is_given || browser.is_known || has_proof);

    let mut failure = None;
    for person in people.iter().filter(|_| may_change) {
        match visit.set_consent(person, is_given).await {
            Err(problem) if (problem.retryable() || !is_given) && !person.proof.is_anonymous() => {
                failure = Some(problem)
            }
            Err(problem) if problem.retryable() && is_given && was_out => failure = Some(problem),
            // The cookie stops this browser's events while the node retries. An error would withhold the cookie.
            Ok(()) | Err(_) => {}
        }
    }
    failure.map_or(Ok(()), Err)?;

    // The browser's opt-out is stored, but the page must learn that a customer's is not.
    let is_missed = |token: &&str| match visit.token_holder(token) {
        Some(holder) => customers.iter().all(|reached| reached.customer != holder.customer),
        None => !has_proof,
    };
    if stated_consent == Some(false) && tokens.iter().any(is_missed) {
        return Err(token_is_refused());
    }

    let value = if is_given { IN } else { OUT }.to_owned();
    Ok(Cookie { key: cookie_name(visit, "consent"), value, max_age: CONSENT_SECONDS })
}

/// Returns true if a consent choice allows offers; `None` if the choice is about something else, such as email. An
/// unknown value allows nothing.
fn consents(choice: &Value, vendor: Option<u32>) -> Option<bool> {
    let value = choice.at("value");
    if choice.at("standard").as_text() == Some("IAB TCF") {
        return Some(
            *choice.at("gdprApplies") == Value::Bool(false)
                || value.as_text().is_some_and(|text| tcf::allows_offers(text, vendor)),
        );
    }
    // Beside yes and default yes, XDM names five legal bases that need no consent.
    let allows =
        |choice: &Value| Some(["y", "dy", "LI", "CT", "CP", "VI", "PI"].contains(&choice.at("val").as_text()?));
    let general = value.at("general").as_text().map(|general| general == "in");
    let personal = allows(value.at("personalize").at("content"));
    [general, allows(value.at("collect")), personal].into_iter().flatten().reduce(|one, other| one && other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::value;

    #[test]
    fn only_a_clear_yes_is_consent() {
        for (choice, is_given) in [
            (r#"{"standard": "Adobe", "version": "1.0", "value": {"general": "in"}}"#, true),
            (r#"{"standard": "Adobe", "version": "1.0", "value": {"general": "out"}}"#, false),
            (r#"{"standard": "Adobe", "version": "2.0", "value": {"collect": {"val": "y"}}}"#, true),
            (r#"{"standard": "Adobe", "version": "2.0", "value": {"collect": {"val": "n"}}}"#, false),
            (r#"{"value": {"collect": {"val": "y"}, "personalize": {"content": {"val": "n"}}}}"#, false),
            (r#"{"standard": "IAB TCF", "value": "", "gdprApplies": false}"#, true),
            (r#"{"standard": "IAB TCF", "value": "short"}"#, false),
            (r#"{"value": {"collect": {"val": "LI"}}}"#, true),
            (r#"{"value": {"collect": {"val": "p"}}}"#, false),
        ] {
            assert_eq!(consents(&value::read(choice.as_bytes()).unwrap(), None), Some(is_given), "{choice}");
        }
        let email = br#"{"value": {"marketing": {"email": {"val": "n"}}}}"#;
        assert_eq!(consents(&value::read(email).unwrap(), None), None);
    }
}
