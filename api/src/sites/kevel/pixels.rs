//! The impression, click and event addresses of an ad. A bad token counts nothing, and gets the same image as a good one.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use proffer_engine::catalog::outcomes::{CLICK, IMPRESSION};
use proffer_engine::choice;
use proffer_engine::keys::{Micros, OutcomeKey};

use crate::context::request::HandlerResult;
use crate::limits::CONVERSION_VALUE_MAX;
use crate::response::no_content;
use crate::sites::bots::is_speculative_navigation;
use crate::sites::outcomes::{NotStored, Notice, SentValue};
use crate::sites::visit::Visit;

/// A transparent GIF of one pixel.
const GIF: &[u8] =
    b"GIF89a\x01\0\x01\0\x80\0\0\0\0\0\0\0\0!\xf9\x04\x01\0\0\0\0,\0\0\0\0\x01\0\x01\0\0\x02\x02D\x01\0;";

choice! {
    /// A tracking URL of an ad, named by the last segment of its path.
    pub enum Pixel {
        Impression => "i.gif",
        Click => "r",
        Event => "e.gif",
    }
}

/// Returns the transparent GIF that answers a tracking pixel.
pub(super) fn image() -> Response {
    ([(header::CONTENT_TYPE, "image/gif")], GIF).into_response()
}

/// Records a pixel's outcome. A click redirects to its target even if its token has expired.
pub(super) async fn fire(visit: &Visit, pixel: Pixel) -> HandlerResult {
    if visit.is_bot && is_speculative_navigation(&visit.ctx.headers) {
        // The browser discards an error, and asks again at the real click.
        return Ok(StatusCode::FORBIDDEN.into_response());
    }

    let query = &visit.ctx.query;
    let token = visit.open(query.get("e").unwrap_or_default());
    let target = token.as_ref().and_then(|token| HeaderValue::from_str(token.target.as_deref()?).ok());

    let happened = match pixel {
        Pixel::Impression => Some((IMPRESSION, None)),
        Pixel::Click => Some((CLICK, None)),
        Pixel::Event => event(visit),
    };
    let notice = token.zip(happened).map(|(token, (outcome, value))| Notice { token, outcome, value });
    let recorded = visit.record(Vec::from_iter(notice)).await;

    // A person who has clicked must reach the target in any case.
    let is_followed = pixel == Pixel::Click && query.get("noredirect").is_none();
    if let (Err(NotStored::Refused(problem)), false) = (recorded, is_followed) {
        return Err(problem);
    }

    Ok(match target {
        _ if !is_followed => image(),
        Some(target) => (StatusCode::FOUND, [(header::LOCATION, target)]).into_response(),
        // A browser stays on its page.
        None => no_content(),
    })
}

/// Returns the outcome of the event `id`. Its value is `gmv`, or else `override` plus `additional`.
fn event(visit: &Visit) -> Option<(OutcomeKey, Option<SentValue>)> {
    let query = &visit.ctx.query;
    let id: u32 = query.get("id")?.parse().ok()?;
    let event = visit.site.body.events.iter().find(|event| event.id == id)?;
    let number = |name| query.get(name)?.parse::<f64>().ok();
    let revenue = ["override", "additional"].into_iter().filter_map(number).reduce(|sum, part| sum + part);

    let value = number("gmv").or(revenue).filter(|value| !value.is_nan()).map(|value| SentValue {
        amount: Micros((value.clamp(-CONVERSION_VALUE_MAX, CONVERSION_VALUE_MAX) * 1e6).round() as i64),
        is_allowed: (0.0..=event.max_value).contains(&value),
    });
    Some((visit.ctx.view.catalog.outcomes().get(&event.outcome)?.key, value))
}
