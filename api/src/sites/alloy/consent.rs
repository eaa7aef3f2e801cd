//! `setConsent`, in the three standards that alloy passes on.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proffer_engine::value::Value;

use crate::problem::Problem;
use crate::sites::alloy::identity::{Browser, Cookie, cookie_name};
use crate::sites::json::Lenient;
use crate::sites::visit::{Proof, Visit};

/// The consent cookie lives 180 days, as Adobe's does.
const CONSENT_SECONDS: u32 = 180 * 86_400;
const IN: &str = "general=in";
const OUT: &str = "general=out";

/// Returns true if the call carries the cookie of an opt-out.
pub(super) fn is_out(browser: &Browser<'_>) -> bool {
    browser.cookie("consent").as_deref() == Some(OUT)
}

/// Stores the choice, and returns its cookie. Without that cookie, alloy would hold back every later event.
pub(super) async fn set(visit: &Visit, browser: &Browser<'_>, body: &Value) -> Result<Cookie, Problem> {
    let was_out = is_out(browser);
    let said = body.at("consent").items().iter().filter_map(consents).reduce(|one, other| one && other);
    let is_given = said.unwrap_or(!was_out);
    let (visitor, person) = (visit.visitor(&browser.ecid), browser.person(body.at("identityMap")));
    // A new visitor who agrees has nothing to lift, so no shard is asked.
    let may_change = said.is_some() && (!is_given || browser.is_known || !person.proof.is_anonymous());
    let named = (person != visitor && person.proof != Proof::Claimed).then_some(&person);
    for person in named.into_iter().chain([&visitor]).filter(|_| may_change) {
        match visit.set_consent(person, is_given).await {
            Err(problem) if problem.retryable() && !person.proof.is_anonymous() => return Err(problem),
            Err(problem) if problem.retryable() && is_given && was_out => return Err(problem),
            // The cookie alone stops this browser's events.
            Ok(()) | Err(_) => {}
        }
    }
    let value = if is_given { IN } else { OUT }.to_owned();
    Ok(Cookie { key: cookie_name(visit, "consent"), value, max_age: CONSENT_SECONDS })
}

/// Returns true if one choice allows offers; `None` if it is about something else, such as email. An unknown value allows nothing.
fn consents(choice: &Value) -> Option<bool> {
    let value = choice.at("value");
    if choice.at("standard").as_text() == Some("IAB TCF") {
        return Some(*choice.at("gdprApplies") == Value::Bool(false) || value.as_text().is_some_and(has_tcf_purposes));
    }
    // Beside yes and default yes, XDM names five legal bases that need no consent.
    let allows =
        |choice: &Value| Some(["y", "dy", "LI", "CT", "CP", "VI", "PI"].contains(&choice.at("val").as_text()?));
    let general = value.at("general").as_text().map(|general| general == "in");
    let personal = allows(value.at("personalize").at("content"));
    [general, allows(value.at("collect")), personal].into_iter().flatten().reduce(|one, other| one && other)
}

/// Returns true if a TC string consents to purposes 1 (storage on the device) and 4 (personalised advertising).
///
/// In version 2 of IAB Europe's format, the first 6 bits are the version, and the purposes begin at bit 152.
fn has_tcf_purposes(text: &str) -> bool {
    const PURPOSES_1_AND_4: u8 = 0b1001_0000;
    let head = text.get(..28).and_then(|head| URL_SAFE_NO_PAD.decode(head).ok());
    head.is_some_and(|bytes| bytes[0] >> 2 == 2 && bytes[152 / 8] & PURPOSES_1_AND_4 == PURPOSES_1_AND_4)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::value;

    fn tcf(purposes: u8) -> String {
        let mut bytes = [0; 30];
        (bytes[0], bytes[19]) = (2 << 2, purposes);
        format!(r#"{{"standard": "IAB TCF", "version": "2.0", "value": "{}"}}"#, URL_SAFE_NO_PAD.encode(bytes))
    }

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
            (&tcf(0b1111_0000), true),
            (&tcf(0b1110_1111), false),
            (&tcf(0b0111_1111), false),
            (r#"{"value": {"collect": {"val": "LI"}}}"#, true),
            (r#"{"value": {"collect": {"val": "p"}}}"#, false),
        ] {
            assert_eq!(consents(&value::read(choice.as_bytes()).unwrap()), Some(is_given), "{choice}");
        }
        let email = br#"{"value": {"marketing": {"email": {"val": "n"}}}}"#;
        assert_eq!(consents(&value::read(email).unwrap()), None);
    }
}
