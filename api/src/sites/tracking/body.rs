//! Reads the messages in a request's body. Each message is parsed alone, so that a bad one costs no other.

use std::borrow::Cow;
use std::io::Read;
use std::sync::Arc;

use axum::http::header;
use flate2::read::MultiGzDecoder;
use proffer_engine::model::shop_event::ShopEvent;
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::context::request::RequestContext;
use crate::ids::random_bits;
use crate::limits::{
    NAME_BYTES_MAX, SITE_BODY_BYTES_MAX, TIMESTAMP_AHEAD_MS_MAX, TRACKING_BODY_BYTES_MAX, TRACKING_MESSAGES_MAX,
};
use crate::problem::Problem;
use crate::sites::json::Lenient;
use crate::sites::tracking::{Action, older_forms};
use crate::wire::value;

/// One call of an SDK, such as `track` or `identify`.
pub(super) struct Message {
    /// The fields of the message; null if it is not valid JSON.
    pub(super) json: Value,
    /// The `messageId`, or a random id if the message has none.
    pub(super) id: Arc<str>,
    /// The type of the message, such as `track`.
    pub(super) kind: Arc<str>,
    /// The time of the message, or the reason why the message cannot be read.
    pub(super) time: Result<Timestamp, Problem>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Batch<'a> {
    #[serde(borrow)]
    batch: Vec<&'a RawValue>,
    sent_at: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Ids {
    write_key: Option<String>,
    message_id: Option<String>,
}

/// Returns the field `writeKey` of a body.
pub(super) fn write_key(body: &[u8]) -> Option<String> {
    serde_json::from_slice::<Ids>(body).ok()?.write_key
}

/// Returns the messages of a request, in their order.
///
/// # Errors
/// The body is too large, or is no batch although the route takes one.
pub(super) fn read(ctx: &RequestContext, action: Action, is_page: bool) -> Result<Vec<Message>, Problem> {
    let mut text = inflate(ctx, if is_page { SITE_BODY_BYTES_MAX } else { TRACKING_BODY_BYTES_MAX })?;
    if [&b"NaN"[..], b"Infinity"].iter().any(|word| memchr::memmem::find(&text, word).is_some()) {
        text = without_nan(&text).into();
    }

    let now = ctx.now();
    if let Action::Single(kind) = action {
        return Ok(vec![Message { kind: kind.into(), ..Message::read(ctx, &text, (None, now), is_page) }]);
    }

    let Batch { batch, sent_at } = serde_json::from_slice(&text).map_err(|error| {
        Problem::invalid("", format!("the body must be a JSON object with a list of messages in batch: {error}"))
    })?;
    if batch.len() > TRACKING_MESSAGES_MAX {
        return Err(Problem::invalid("/batch", format!("must have at most {TRACKING_MESSAGES_MAX} messages")));
    }
    Ok(batch.iter().map(|raw| Message::read(ctx, raw.get().as_bytes(), (sent_at.as_deref(), now), is_page)).collect())
}

/// Returns the body without its gzip compression, if that leaves at most `limit` bytes.
fn inflate(ctx: &RequestContext, limit: usize) -> Result<Cow<'_, [u8]>, Problem> {
    if ctx.headers.get(header::CONTENT_ENCODING).is_none_or(|encoding| encoding == "identity") {
        return Ok(Cow::Borrowed(&ctx.body));
    }
    let mut text = Vec::new();
    let read = MultiGzDecoder::new(&ctx.body[..]).take(limit as u64 + 1).read_to_end(&mut text);
    read.map_err(|_| {
        Problem::invalid(
            "/headers/Content-Encoding",
            "must be gzip with a valid gzip body, or be omitted for an uncompressed body",
        )
    })?;
    if text.len() > limit { Err(Problem::TooLarge { limit }) } else { Ok(text.into()) }
}

/// Replaces `NaN` and `Infinity` outside strings with `null`. Python writes these words, which are not JSON.
fn without_nan(mut text: &[u8]) -> Vec<u8> {
    let mut clean = Vec::with_capacity(text.len());
    let mut is_in_string = false;
    while let Some(&byte) = text.first() {
        let word =
            [&b"NaN"[..], b"Infinity", b"-Infinity"].into_iter().find(|word| !is_in_string && text.starts_with(word));
        let length = word.map_or(if byte == b'\\' { text.len().min(2) } else { 1 }, <[u8]>::len);
        clean.extend_from_slice(if word.is_some() { b"null" } else { &text[..length] });
        is_in_string ^= byte == b'"';
        text = &text[length..];
    }
    clean
}

impl Message {
    fn read(ctx: &RequestContext, text: &[u8], (batch_sent_at, now): (Option<&str>, Timestamp), is_page: bool) -> Self {
        let (json, time) = match value::read(text) {
            Ok(mut json) => {
                if let Some(event) = json.at("event").as_text().and_then(ShopEvent::of) {
                    older_forms::upgrade(&mut json, event.id_name());
                }

                let sent_at = batch_sent_at.or(json.at("sentAt").as_text()).filter(|_| is_page);
                let time = time_of(&json, sent_at, now);
                (json, time)
            }
            Err(problem) => (Value::Null, Err(problem)),
        };
        let of_unreadable = || serde_json::from_slice::<Ids>(text).ok()?.message_id.map(Arc::from);
        let given = json.at("messageId").as_id().or_else(of_unreadable).filter(|id| !id.is_empty());
        let id = given.unwrap_or_else(|| format!("{:032x}", random_bits(&*ctx.app.config.entropy)).into());
        Message { kind: json.at("type").as_text().unwrap_or_default().into(), json, id, time }
    }

    /// Returns the event that a `track` message names, or else the type of the message.
    pub(super) fn name(&self) -> &str {
        if &*self.kind == "track" { self.json.at("event").as_text().unwrap_or_default() } else { &self.kind }
    }

    /// Returns the id of the message's person: its `userId`, or else its `anonymousId`.
    pub(super) fn person_id(&self) -> Option<Arc<str>> {
        self.json.at("userId").as_person_id().or_else(|| self.json.at("anonymousId").as_person_id())
    }
}

/// Returns the time of a message. `sent_at` corrects the sender's clock. A time far in the future counts as `now`.
fn time_of(json: &Value, sent_at: Option<&str>, now: Timestamp) -> Result<Timestamp, Problem> {
    let parse = |text: &str| Some(Timestamp(text.parse::<jiff::Timestamp>().ok()?.as_millisecond()));
    let Some(name) = ["timestamp", "originalTimestamp"].into_iter().find(|name| !json.at(name).is_null()) else {
        return Ok(now);
    };
    let given = json.at(name).as_text().and_then(parse).filter(|at| *at >= Timestamp(0));
    let given = given.ok_or_else(|| {
        Problem::invalid(
            &format!("/{name}"),
            "must be an ISO 8601 date-time with an offset, such as 2027-01-31T09:00:00Z",
        )
    })?;
    let at = sent_at.and_then(parse).map_or(given, |sent_at| now.plus_ms(-sent_at.since_ms(given).max(0)));
    Ok(if at.since_ms(now) > TIMESTAMP_AHEAD_MS_MAX { now } else { at })
}

/// Cuts a text that the sender chose to the length of a name.
pub(super) fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(NAME_BYTES_MAX)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bare_words_for_missing_numbers_become_null() {
        let text = br#"{"a": NaN, "b\"NaN": ["NaN\\", -Infinity, -1]}"#;
        assert_eq!(without_nan(text), br#"{"a": null, "b\"NaN": ["NaN\\", null, -1]}"#);
    }
}
