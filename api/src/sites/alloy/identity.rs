//! Identifies a caller of Adobe's Web SDK by its cookies, its Experience Cloud ID (ECID) and its `identityMap`.

use std::borrow::Cow;
use std::fmt::Display;
use std::sync::Arc;

use axum::http::header;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use percent_encoding::percent_decode_str;
use proffer_engine::value::Value;
use serde::Serialize;

use crate::limits::IDENTITIES_MAX;
use crate::problem::Problem;
use crate::sites::json::{Lenient, members};
use crate::sites::visit::{Person, Visit};
use crate::tokens::site::{CustomerToken, Sealed};
use crate::wire::field::is_placeholder;

/// The identity namespace of the Experience Cloud ID (ECID), which a browser keeps in a cookie.
pub(super) const ECID: &str = "ECID";
/// The tag of the cookie's first protobuf field, which holds the ECID.
const ECID_FIELD: u8 = 0x0a;
/// The longest ECID whose length takes one byte in protobuf. Adobe's have 38 digits.
const ECID_BYTES_MAX: usize = 127;
/// Lifetime of the identity cookie: 395 days, as at Adobe.
const IDENTITY_SECONDS: u32 = 395 * 86_400;

/// A cookie that the response tells Adobe's Web SDK (alloy) to store.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Cookie {
    pub(super) key: String,
    pub(super) value: String,
    pub(super) max_age: u32,
}

/// The browser behind a call of Adobe's Web SDK, identified by its Experience Cloud ID (ECID).
pub(super) struct Browser<'a> {
    visit: &'a Visit,
    body: &'a Value,
    pub(super) ecid: Arc<str>,
    /// True if the browser sent its ECID, and false if the ECID was generated for this call.
    pub(super) is_known: bool,
    has_cookie: bool,
}

impl<'a> Browser<'a> {
    /// Identifies the browser by the ECID in the request body or its identity cookie, or else generates a new ECID.
    pub(super) fn of(visit: &'a Visit, body: &'a Value, request_id: Option<&str>) -> Self {
        let stored = cookie(visit, body, "identity")
            .and_then(|cookie| decode_identity(&cookie))
            .filter(|id| !is_placeholder(id));

        let in_map = |xdm: &Value| {
            let id = xdm.at("identityMap").at(ECID).items().first()?.at("id").as_person_id();
            id.filter(|id| id.len() <= ECID_BYTES_MAX)
        };
        let event = body.at("events").items().first().unwrap_or_else(|| body.at("event"));
        let known = in_map(body.at("xdm"))
            .or_else(|| stored.clone())
            .or_else(|| in_map(event.at("xdm")))
            .or_else(|| in_map(body));

        let is_known = known.is_some();
        let has_cookie = known.is_some() && known == stored;
        let ecid = known.unwrap_or_else(|| new_ecid(visit.draw_visitor(request_id)).into());
        Browser { visit, body, ecid, is_known, has_cookie }
    }

    /// Returns the value of the cookie `kndctr_{org}_{name}`.
    pub(super) fn cookie(&self, name: &str) -> Option<Cow<'a, str>> {
        cookie(self.visit, self.body, name)
    }

    /// Returns the identity cookie to store; `None` if the browser already has it and `is_needed` is false.
    pub(super) fn identity_cookie(&self, is_needed: bool) -> Option<Cookie> {
        (is_needed || !self.has_cookie).then(|| Cookie {
            key: cookie_name(self.visit, "identity"),
            value: STANDARD.encode([&[ECID_FIELD, self.ecid.len() as u8], self.ecid.as_bytes()].concat()),
            max_age: IDENTITY_SECONDS,
        })
    }

    /// Returns the person to decide for: a token's customer, else the primary or first identity, else the visitor.
    pub(super) fn person(&self, identity_map: &Value) -> Person {
        let current = current_identities(identity_map);
        let signed = current.iter().find_map(|identity| self.visit.signed(identity.at("id").as_text()?));
        let is_primary = |identity: &Value| *identity.at("primary") == Value::Bool(true);
        let named = || {
            let is_ecid_primary = identity_map.at(ECID).items().iter().any(is_primary);
            let first = current.first().filter(|_| !is_ecid_primary);
            self.visit.named(&current.iter().find(|identity| is_primary(identity)).or(first)?.at("id").as_id()?)
        };
        signed.or_else(named).unwrap_or_else(|| self.visit.visitor(&self.ecid))
    }

    /// Returns everybody whose opt-outs apply: the visitor with a known ECID, and the person of each identity.
    pub(super) fn people(&self, identity_map: &Value) -> Vec<Person> {
        let visit = self.visit;
        let visitor = self.is_known.then(|| visit.visitor(&self.ecid));
        let tokens = tokens(identity_map).into_iter();
        let customers = tokens.filter_map(|token| visit.signed(token).or_else(|| visit.token_holder(token)));
        visitor.into_iter().chain(customers).chain(self.named_plainly(identity_map)).collect()
    }

    /// Returns the person of each identity that is neither a customer token nor the browser's own ECID.
    pub(super) fn named_plainly(&self, identity_map: &Value) -> Vec<Person> {
        let ecids = identity_map.at(ECID).items().iter().filter_map(|identity| identity.at("id").as_person_id());
        let browsers = ecids.filter(|ecid| *ecid != self.ecid).map(|ecid| self.visit.visitor(&ecid));

        let ids = current_identities(identity_map).into_iter().filter_map(|identity| identity.at("id").as_id());
        let named = ids.filter(|id| !id.starts_with(CustomerToken::PREFIX)).filter_map(|id| self.visit.named(&id));
        named.chain(browsers).collect()
    }
}

/// Returns the identities that have an id, except ECIDs. A customer token is no ECID, whatever its namespace.
fn identities(identity_map: &Value) -> impl Iterator<Item = &Value> {
    let all = members(identity_map).flat_map(|(namespace, ids)| {
        ids.items().iter().filter(move |identity| namespace != ECID || token_of(identity).is_some())
    });
    all.filter(|identity| identity.at("id").as_person_id().is_some())
}

/// Returns the identities that may name the person, which are those that have not signed out.
fn current_identities(identity_map: &Value) -> Vec<&Value> {
    identities(identity_map).filter(|identity| !is_logged_out(identity)).collect()
}

/// Refuses the `identity_map` at `pointer` if it has more identities than a call may read the opt-outs of.
pub(super) fn check_count(identity_map: &Value, pointer: impl Display) -> Result<(), Problem> {
    let further_ecids = identity_map.at(ECID).items().len().saturating_sub(1);
    if identities(identity_map).count() + further_ecids > IDENTITIES_MAX {
        let message = format!("must have at most {IDENTITIES_MAX} identities besides the first ECID");
        return Err(Problem::invalid(&pointer.to_string(), message));
    }
    Ok(())
}

/// Returns the customer tokens in `identity_map` that have not signed out, valid or not.
pub(super) fn tokens(identity_map: &Value) -> Vec<&str> {
    current_identities(identity_map).into_iter().filter_map(token_of).collect()
}

/// Like [`tokens`], but includes those that have signed out.
pub(super) fn all_tokens(identity_map: &Value) -> Vec<&str> {
    identities(identity_map).filter_map(token_of).collect()
}

fn token_of(identity: &Value) -> Option<&str> {
    identity.at("id").as_text().filter(|id| id.starts_with(CustomerToken::PREFIX))
}

/// Returns true if `identity_map` marks an identity as `loggedOut`.
pub(super) fn has_signed_out(identity_map: &Value) -> bool {
    members(identity_map).flat_map(|(_, ids)| ids.items()).any(is_logged_out)
}

fn is_logged_out(identity: &Value) -> bool {
    identity.at("authenticatedState").as_text() == Some("loggedOut")
}

/// Returns the full name of one of the site's cookies.
pub(super) fn cookie_name(visit: &Visit, name: &str) -> String {
    ["kndctr_", &visit.site.body.org_id.as_deref().unwrap_or_default().replace('@', "_"), "_", name].concat()
}

/// Returns a cookie's value. Cookies are in the body if the node is on another domain than the page, else in the
/// header.
fn cookie<'a>(visit: &'a Visit, body: &'a Value, name: &str) -> Option<Cow<'a, str>> {
    let name = cookie_name(visit, name);
    let entries = body.at("meta").at("state").at("entries").items().iter();
    let carried = entries.filter_map(|entry| entry.at("key").as_text().zip(entry.at("value").as_text()));
    // Other cookies of the domain may hold any bytes.
    let pairs =
        visit.ctx.headers.get_all(header::COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    let sent = pairs.filter_map(|pair| str::from_utf8(pair).ok()?.trim().split_once('='));
    percent_decode_str(carried.chain(sent).find(|(key, _)| *key == name)?.1).decode_utf8().ok()
}

/// Returns the ECID in an identity cookie. Adobe's own cookies have more fields after it, and either alphabet of base64.
fn decode_identity(cookie: &str) -> Option<Arc<str>> {
    let bytes = decode_base64(cookie)?;
    let [ECID_FIELD, length @ 1..=127, rest @ ..] = &bytes[..] else { return None };
    Some(str::from_utf8(rest.get(..usize::from(*length))?).ok()?.into())
}

/// Decodes base64 of either alphabet, with or without padding.
pub(super) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=').replace('+', "-").replace('/', "_")).ok()
}

/// Generates an ECID of 38 digits: two numbers below 2⁶³ of 19 digits each, as Adobe's older libraries expect.
fn new_ecid(bits: u128) -> String {
    format!("{:019}{:019}", (bits >> 65) as u64, bits as u64 >> 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ecid_is_read_from_a_cookie_with_further_fields() {
        let ecid = new_ecid(u128::MAX);
        assert_eq!(ecid, "92233720368547758079223372036854775807");
        let bytes = [&[ECID_FIELD, 38], ecid.as_bytes(), &[0x52, 0xfb, 0xff, 0xfe]].concat();
        for cookie in [STANDARD.encode(&bytes), URL_SAFE_NO_PAD.encode(&bytes)] {
            assert_eq!(decode_identity(&cookie).as_deref(), Some(&*ecid));
        }
        for other in [&bytes[..20], &bytes[1..], &[ECID_FIELD, 0], &[]] {
            assert_eq!(decode_identity(&STANDARD.encode(other)), None);
        }
    }
}
