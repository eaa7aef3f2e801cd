//! Sends records to a webhook, signed as <https://www.standardwebhooks.com> specifies: HMAC-SHA256 over `id.timestamp.body`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use hmac::{Hmac, KeyInit, Mac};
use http_body_util::{BodyExt, Full, Limited};
use hyper::header::{CONTENT_TYPE, RETRY_AFTER};
use hyper::http::response::Parts;
use hyper::{Request, StatusCode, Uri};
use sha2::Sha256;
use tokio::time::timeout;

use super::{Backoff, Record};
use crate::client::{Http, http};
use crate::secrets::read_key;

/// The time that a receiver has to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest `Retry-After` that is honored, in seconds.
const RETRY_AFTER_SECONDS_MAX: u64 = 600;
/// The least length of a secret that the standard allows, in bytes.
const SECRET_BYTES_MIN: usize = 24;

/// The receiver of an export.
pub(super) struct Webhook {
    http: Http,
    url: Uri,
    mac: Hmac<Sha256>,
}

impl Webhook {
    /// Reads the secret from `secret_file`, or else from the environment.
    pub(super) fn new(url: &str, secret_file: Option<&Path>) -> anyhow::Result<Self> {
        let advice = "create one with: echo whsec_$(openssl rand -base64 32)";
        let secret = match secret_file {
            Some(file) => read_key(file)?,
            None => std::env::var("PROFFER_WEBHOOK_SECRET").map_err(|_| {
                anyhow!("a webhook needs a secret in --secret-file or PROFFER_WEBHOOK_SECRET; {advice}")
            })?,
        };

        let key = secret
            .trim()
            .strip_prefix("whsec_")
            .and_then(|text| STANDARD_NO_PAD.decode(text.trim_end_matches('=')).ok());
        let key = key.filter(|key| key.len() >= SECRET_BYTES_MIN).with_context(|| {
            format!(
                "the webhook's secret must be whsec_ and then at least {SECRET_BYTES_MIN} bytes in base64; {advice}"
            )
        })?;

        let url: Uri = url.parse().context("--to is not a valid URL")?;
        ensure!(
            url.authority().is_some_and(|host| !host.as_str().contains('@')),
            "the URL in --to must not have a user name or password; remove the USER:PASSWORD@ part, and let the \
             receiver authenticate requests by their webhook-signature header"
        );

        Ok(Webhook { http: http(None)?, url, mac: Hmac::new_from_slice(&key)? })
    }

    /// Sends a record until the receiver accepts it.
    ///
    /// # Errors
    /// The receiver answers 410, which asks the sender to stop.
    pub(super) async fn deliver(&self, Record { id, kind, time, json, .. }: &Record<'_>) -> anyhow::Result<()> {
        let body = format!(r#"{{"type":"{kind}","timestamp":"{time}","data":{json}}}"#);
        let mut backoff = Backoff::default();
        loop {
            let sent = timeout(ANSWER_TIMEOUT, self.post(id, &body)).await.map_err(Into::into).flatten();
            match sent {
                Ok(Parts { status, .. }) if status.is_success() => return Ok(()),
                Ok(Parts { status: StatusCode::GONE, .. }) => {
                    bail!(
                        "the webhook answered 410 Gone, so the export stops; enable the endpoint again, or change --to"
                    )
                }
                Ok(Parts { status, headers, .. }) => {
                    let seconds =
                        headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok()).unwrap_or(0);
                    let least = Duration::from_secs(RETRY_AFTER_SECONDS_MAX.min(seconds));
                    let remedy = match status.as_u16() {
                        300..=399 => "redirects are not followed, so put the final URL in --to",
                        401 | 403 => "check that the receiver has the same signing secret as this command",
                        404 | 405 => "check that the URL in --to accepts POST requests",
                        429 => "if this persists, raise the receiver's rate limit",
                        _ => "if this persists, look for the cause in the receiver's log",
                    };
                    backoff.wait(&anyhow!("the webhook answered {status} to record {id}; {remedy}"), least).await;
                }
                Err(error) => {
                    backoff
                        .wait(
                            &error.context("the webhook did not answer (check that it is running at --to)"),
                            Duration::ZERO,
                        )
                        .await
                }
            }
        }
    }

    /// Makes one attempt. Each has a new timestamp, because receivers refuse old ones.
    async fn post(&self, id: &str, body: &str) -> anyhow::Result<Parts> {
        let now = jiff::Timestamp::now().as_second();
        let signature =
            self.mac.clone().chain_update(format!("{id}.{now}.")).chain_update(body).finalize().into_bytes();
        let request = Request::post(&self.url)
            .header(CONTENT_TYPE, "application/json")
            .header("webhook-id", id)
            .header("webhook-timestamp", now)
            .header("webhook-signature", format!("v1,{}", STANDARD.encode(signature)))
            .body(Full::from(body.to_owned()))?;
        let (head, answer) = self.http.request(request).await?.into_parts();
        // A connection is reused only if its answer was read.
        let _unused = Limited::new(answer, 1 << 16).collect().await;
        Ok(head)
    }
}
