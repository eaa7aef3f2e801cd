//! Implements Kevel's UserDB calls on top of profiles.

use std::collections::BTreeMap;

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderValue, Method, StatusCode};
use proffer_cluster::Error;
use proffer_engine::collections::CollectByInsert;
use proffer_engine::fields::fault::Faults;
use proffer_engine::value::Value;
use serde_json::json;

use crate::context::request::HandlerResult;
use crate::handlers::customers::profiles::{Replaces, read_patch};
use crate::problem::Problem;
use crate::response::{json, no_content};
use crate::sites::json::Lenient;
use crate::sites::kevel::decisions::NEW_USER;
use crate::sites::kevel::pixels::image;
use crate::sites::visit::{Person, Proof, Visit, bot_is_refused, token_is_refused};
use crate::tokens::site::{CustomerToken, Sealed};
use crate::wire::field::{PLACEHOLDER_ID, is_placeholder};
use crate::wire::value::Json;

/// The UserDB call that the path names after `/udb/{network}`.
pub(in crate::sites) enum UserCall {
    Read,
    Custom,
    Forget,
    Interest,
    /// Kevel's retargeting call, which adds the user to the named segment.
    Retarget(String),
    OptOut,
    Consent,
    /// The calls `ipOverride` and `matchUser`, which Proffer does not support.
    Unsupported,
}

impl UserCall {
    pub(super) fn of(parts: &[&str]) -> Option<Self> {
        Some(match parts {
            [] | [""] => UserCall::Forget,
            ["read"] => UserCall::Read,
            ["custom"] => UserCall::Custom,
            ["consent"] => UserCall::Consent,
            ["interest", "i.gif"] => UserCall::Interest,
            ["optout", "i.gif"] => UserCall::OptOut,
            ["rt", advertiser, segment, "i.gif"] => UserCall::Retarget(format!("rt-{advertiser}-{segment}")),
            ["ip" | "sync", "i.gif"] => UserCall::Unsupported,
            _ => return None,
        })
    }

    pub(super) fn method(&self) -> Method {
        match self {
            UserCall::Forget => Method::DELETE,
            UserCall::Custom | UserCall::Consent => Method::POST,
            UserCall::Read | UserCall::Interest | UserCall::Retarget(_) | UserCall::OptOut | UserCall::Unsupported => {
                Method::GET
            }
        }
    }
}

/// Returns the person for a Kevel user key. A key that Proffer generated always names a visitor, even from a server.
pub(super) fn person(visit: &Visit, key: &str) -> Person {
    let named = (!key.starts_with(NEW_USER)).then(|| visit.named(key)).flatten();
    let person = named.unwrap_or_else(|| visit.visitor(key));
    if visit.has_key() { person.with_key() } else { person }
}

pub(super) async fn serve(visit: &Visit, call: UserCall, body: &Value) -> HandlerResult {
    let ctx = &visit.ctx;
    let query = &visit.ctx.query;

    let in_body = body.at("userKey").as_id().filter(|_| matches!(call, UserCall::Consent));
    let in_query = query.get("userKey").filter(|key| !key.is_empty());
    let key = in_query
        .or(in_body.as_deref())
        .ok_or_else(|| Problem::invalid("/query/userKey", "is required; send the user.key of a decision's response"))?;
    if is_placeholder(key) {
        return Err(Problem::invalid(if in_query.is_some() { "/query/userKey" } else { "/userKey" }, PLACEHOLDER_ID));
    }

    let is_token = key.starts_with(CustomerToken::PREFIX);
    let is_opt_out = match call {
        UserCall::Consent => *body.at("consent").at("gdpr") == Value::Bool(false),
        _ => matches!(call, UserCall::OptOut),
    };
    let person = match is_token {
        true => {
            visit.named(key).or_else(|| visit.opting_out(key).filter(|_| is_opt_out)).ok_or_else(token_is_refused)?
        }
        false => person(visit, key),
    };

    // Such a caller means the customer, but would change the site's visitor with this key.
    let is_bearer = |value: &HeaderValue| value.as_bytes().to_ascii_lowercase().starts_with(b"bearer ");
    let has_other_key = ctx.headers.contains_key("x-api-key") || ctx.headers.get(AUTHORIZATION).is_some_and(is_bearer);
    if !is_token && !visit.has_key() && has_other_key {
        return Err(Problem::Unauthenticated(
            "the API key is in the wrong header; Kevel routes expect it in X-Adzerk-ApiKey",
        ));
    }

    let segment = |name: &str| Value::map([("addSegments", Value::list([Value::text(name)]))]);
    // Pages without a token keep a visitor's profile under the same key. A server that opts out or erases a user means both.
    let twin = visit.twin(&person).filter(|_| visit.has_key());
    let people: Vec<_> = twin.map(Person::with_key).into_iter().chain([person.clone()]).collect();
    let set_consent = async |is_given| {
        let mut result = Ok(());
        for person in &people {
            result = result.and(visit.set_consent(person, is_given).await);
        }
        result
    };

    match call {
        // A link scanner must find the address in order, and must not opt anybody out.
        UserCall::OptOut | UserCall::Interest | UserCall::Retarget(_) if visit.is_bot => Ok(image()),
        UserCall::Forget | UserCall::Custom if visit.is_bot => Err(bot_is_refused()),
        UserCall::Interest | UserCall::Retarget(_) if visit.has_gpc() => Ok(image()),
        UserCall::Read | UserCall::Custom if visit.has_gpc() => Err(Problem::Forbidden(
            "a call with the header Sec-GPC cannot use a profile, because the site has honorGpc enabled; \
             the visitor has asked not to be tracked, so continue without the profile"
                .to_owned(),
        )),
        UserCall::OptOut => set_consent(false).await.map(|()| image()),
        UserCall::Consent => {
            let Value::Bool(is_given) = body.at("consent").at("gdpr") else {
                return Err(Problem::invalid("/consent/gdpr", "must be true or false"));
            };
            set_consent(*is_given).await.map(|()| no_content())
        }
        UserCall::Read => read(visit, &person, key).await,
        UserCall::Forget => {
            admit(visit, &person)?;
            // Each erasure resets the customer's caps, so one token must not erase twice.
            visit.check_token(&person).await?;
            // The customer goes first, so that a full list of erased visitors cannot keep them.
            let named = &person.customer;
            for person in people.iter().rev() {
                // A browser may be signed in as somebody else.
                if person.is_visitor() && !visit.has_key() {
                    visit.own_profile(person).await?;
                }
                match ctx.handle().delete_profile(ctx.tenant(), &person.customer, visit.call(person)).await {
                    // The visitor with the same key is another customer's device, and has no data of its own.
                    Err(Error::Moved { .. }) if person.customer != *named => {}
                    erased => erased?,
                }
            }
            Ok(no_content())
        }
        UserCall::Custom if body.as_map().is_none() => Err(Problem::invalid("", "the body must be a JSON object")),
        UserCall::Custom => {
            patch(visit, &person, Value::map([("attributes", body.clone())])).await.map(|()| no_content())
        }
        UserCall::Interest => {
            let interest = query
                .get("interest")
                .ok_or_else(|| Problem::invalid("/query/interest", "is required; name the segment to add"))?;
            patch(visit, &person, segment(interest)).await.map(|()| image())
        }
        UserCall::Retarget(name) => patch(visit, &person, segment(&name)).await.map(|()| image()),
        UserCall::Unsupported => Err(Problem::invalid(
            "",
            "Proffer does not support IP geolocation or matching users with partners; remove this call",
        )),
    }
}

/// Checks that the caller may read, change or erase the person's profile, and is within its rate limits.
fn admit(visit: &Visit, person: &Person) -> Result<(), Problem> {
    match person.proof {
        Proof::Key | Proof::Signed { has_profile_access: true } => visit.admitted.clone(),
        Proof::Signed { has_profile_access: false } => Err(Problem::Forbidden(
            "the customer token was issued without profileAccess; have your server get a token with \
             \"profileAccess\": true from POST /api/v1/sites/SITE/customer-tokens"
                .to_owned(),
        )),
        Proof::Visitor | Proof::Claimed | Proof::Former => Err(Problem::Unauthenticated(
            "access to a profile requires the SDK's apiKey, or a valid customer token as userKey; on a server, set \
             apiKey to a Proffer API key, and for a page, get a token from POST /api/v1/sites/SITE/customer-tokens",
        )),
    }
}

async fn read(visit: &Visit, person: &Person, key: &str) -> HandlerResult {
    admit(visit, person)?;
    let found = visit.own_profile(person).await?;
    let mut is_opted_out = visit.is_opted_out(&found);
    if let Some(twin) = visit.twin(person) {
        let ctx = &visit.ctx;
        is_opted_out |=
            visit.is_opted_out(&ctx.handle().find_profile(ctx.tenant(), &twin.customer, ctx.deadline).await?);
    }

    let is_new = !found.exists();
    let profile = found.profile.unwrap_or_default();
    let custom: BTreeMap<_, _> = profile.attributes.iter().map(|(name, value)| (name, Json(value))).collect_by_insert();
    let user =
        json!({"key": key, "isNew": is_new, "custom": custom, "interests": profile.segments, "optOut": is_opted_out});
    Ok(json(StatusCode::OK, &user))
}

/// Applies `changes`, which have the form of the body of `PATCH /profiles/{customerId}`.
async fn patch(visit: &Visit, person: &Person, changes: Value) -> Result<(), Problem> {
    admit(visit, person)?;
    let ctx = &visit.ctx;
    let mut faults = Faults::new();
    let read = read_patch(ctx, &changes, Replaces::Nothing, &mut faults);
    let (_, mut patch) = read.filter(|_| faults.is_empty()).ok_or_else(|| Problem::Invalid(faults.into_vec()))?;
    // Segments come from pixels, whose errors a page does not see.
    patch.idempotency = (!visit.has_key() && !patch.segments.add.is_empty()).then(|| visit.retry_key());
    visit.check_token(person).await?;
    if person.is_visitor() {
        visit.own_profile(person).await?;
    }
    Ok(ctx.handle().patch_profile(ctx.tenant(), &person.customer, patch, visit.call(person)).await?)
}
