//! A small HTTP client for the command line: JSON in, JSON out, problem documents as errors.

use std::error::Error;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use anyhow::Context;
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::{HeaderMap, Method, Request, StatusCode, http::request};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use proffer_api::answers::{BadLine, Document, FaultDocument};
use proffer_api::response::{CATALOG_REVISION, FAILING_CHANGE_SETS, UNCHECKED};
use proffer_api::wire::value::{self, ANSWER_DEPTH_MAX};
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Record;
use rustls::{CertificateError, ClientConfig, RootCertStore};
use serde::Deserialize;
use serde_json::Value;
use tokio::time::timeout;

use crate::first_key::DEV_KEY;
use crate::limits::{ANSWER_MAX, IMPORT_ANSWER_MAX};
use crate::secrets::read_key;
use crate::tls::{trusting, trusting_roots};

pub(crate) const UNEXPECTED_ANSWER: &str =
    "the response has an unexpected format (check that --url is a Proffer node of the same version as this command)";

/// The heading under which the help lists the options of [`Target`].
pub(crate) const CONNECTION_HEADING: &str = "Connection options";

/// The address of a node and the credentials for it.
#[derive(Clone, Debug, clap::Args)]
pub struct Target {
    /// Base URL of any node.
    #[arg(long, env = "PROFFER_URL", default_value = "http://127.0.0.1:7070", global = true)]
    #[arg(help_heading = CONNECTION_HEADING)]
    pub url: String,
    /// API key. Other local users can see the command line, so prefer PROFFER_KEY or --key-file.
    #[arg(
        long,
        env = "PROFFER_KEY",
        hide_env_values = true,
        default_value = "proffer-dev-key",
        hide_default_value = true,
        global = true
    )]
    #[arg(help_heading = CONNECTION_HEADING)]
    pub key: String,
    /// File with the API key. It overrides --key.
    #[arg(long, env = "PROFFER_KEY_FILE", value_name = "FILE", global = true)]
    #[arg(help_heading = CONNECTION_HEADING)]
    pub key_file: Option<PathBuf>,
    /// Expected tenant of the key. The node refuses a key of another tenant. Default: the key's tenant.
    #[arg(long, env = "PROFFER_TENANT", global = true)]
    #[arg(help_heading = CONNECTION_HEADING)]
    pub tenant: Option<String>,
    /// Certificate of the authority that signed the node's certificate. Default: the authorities that the system trusts.
    #[arg(long, env = "PROFFER_CA", value_name = "FILE", global = true)]
    #[arg(help_heading = CONNECTION_HEADING)]
    pub ca: Option<PathBuf>,
}

impl Target {
    /// Returns the target for a node that was started with `--dev`.
    pub fn dev(url: String) -> Self {
        Target { url, key: DEV_KEY.to_owned(), key_file: None, tenant: None, ca: None }
    }
}

/// An HTTP client, with or without TLS.
pub(crate) type Http = legacy::Client<HttpsConnector<HttpConnector>, Full<Bytes>>;

/// Creates an HTTP client that trusts the certificate authority in this file, or else the system's authorities.
///
/// # Errors
/// When the authority's file has no certificate.
pub(crate) fn http(authority: Option<&Path>) -> anyhow::Result<Http> {
    trusting(authority).map(http_with)
}

fn http_with(tls: ClientConfig) -> Http {
    let connector = HttpsConnectorBuilder::new().with_tls_config(tls);
    let mut tcp = HttpConnector::new();
    tcp.set_nodelay(true);
    // What it connects may be TLS.
    tcp.enforce_http(false);
    let connector = connector.https_or_http().enable_http1().wrap_connector(tcp);
    legacy::Client::builder(TokioExecutor::new()).build(connector)
}

/// A connection pool to one node.
#[derive(Clone, Debug)]
pub struct Client {
    http: Http,
    target: Target,
}

/// An HTTP response with an error status.
#[derive(Debug, thiserror::Error)]
#[error("{status}: {}", self.message())]
pub struct Problem {
    /// HTTP status.
    pub status: StatusCode,
    /// The body, usually an RFC 9457 document. Null if the body is not JSON.
    pub problem: Value,
}

/// Parses a response body as JSON. Falls back to the node's own parser for documents that `serde_json` rejects.
fn read_json(bytes: &[u8]) -> anyhow::Result<Value> {
    serde_json::from_slice(bytes).or_else(|error| {
        let read = value::read_nested(bytes, ANSWER_DEPTH_MAX).map_err(|_| error)?;
        Ok(serde_json::to_value(value::Json(&read))?)
    })
}

/// Prints a warning if a response names scheduled change sets that will fail, as that of a deletion can.
fn warn_of_failing_sets(headers: &HeaderMap) {
    let finding = match headers.get(FAILING_CHANGE_SETS).and_then(|ids| ids.to_str().ok()) {
        Some(UNCHECKED) => "the scheduled change sets could not be checked in time".to_owned(),
        Some(ids) => format!("with this change, these scheduled change sets will fail: {ids}"),
        None => return,
    };
    eprintln!("warning: {finding}; see the Studio's dashboard or GET /api/v1/troubles");
}

/// Reads an answer as one of the types in [`proffer_api::answers`].
pub(crate) fn typed<'a, T: Deserialize<'a>>(answer: &'a Value) -> anyhow::Result<T> {
    T::deserialize(answer).context(UNEXPECTED_ANSWER)
}

/// Reads an answer as the `record!` type `T`. Ignores fields that `T` lacks, such as an entity's `id` and `revision`.
pub(crate) fn record<T: Record>(answer: impl Into<Value>) -> anyhow::Result<T> {
    let Value::Object(mut members) = answer.into() else { anyhow::bail!(UNEXPECTED_ANSWER) };
    members.retain(|name, _| T::MEMBERS.contains(&name.as_str()));
    let value = value::read_nested(&serde_json::to_vec(&members)?, ANSWER_DEPTH_MAX).ok();
    value.and_then(|value| T::read(&value, &mut Faults::new())).context(UNEXPECTED_ANSWER)
}

impl Problem {
    fn read(status: StatusCode, body: &[u8]) -> Self {
        Problem { status, problem: serde_json::from_slice(body).unwrap_or(Value::Null) }
    }

    /// Returns the response body as a problem document, or `None` if the body has another form.
    pub fn document(&self) -> Option<Document> {
        typed(&self.problem).ok()
    }

    /// Returns the text of the error. A gateway's body may have only the standard fields of RFC 9457.
    fn message(&self) -> String {
        let text = self.problem["detail"].as_str().or(self.problem["title"].as_str());
        let text = text.unwrap_or(
            "the response gives no reason; check that --url leads to a Proffer node, and any proxy on the way",
        );
        // The API points to a query parameter as `/query/name`.
        text.strip_prefix("/query/").unwrap_or(text).replacen("the first: /query/", "the first: ", 1)
    }

    /// Returns true if the same call may succeed later.
    pub fn is_retryable(&self) -> bool {
        self.document().is_some_and(|document| document.retryable)
    }

    /// Returns true if the call is retryable, or if its write is stored and has not reached some node yet.
    pub fn is_temporary(&self) -> bool {
        self.document().is_some_and(|document| document.retryable || document.outcome == "applied")
    }

    /// Returns true if the call may have taken effect despite the error.
    pub fn is_in_doubt(&self) -> bool {
        self.document().is_some_and(|document| document.outcome == "unknown")
    }

    /// Returns the errors of the request, each as `pointer: detail`.
    pub fn faults(&self) -> Vec<String> {
        self.document().into_iter().flat_map(|document| document.errors).map(describe).collect()
    }

    /// Returns the invalid lines of a bulk body.
    pub(crate) fn bad_lines(&self) -> Vec<BadLine> {
        self.document().map(|document| document.lines).unwrap_or_default()
    }
}

#[cfg(test)]
impl From<proffer_api::problem::Problem> for Problem {
    fn from(problem: proffer_api::problem::Problem) -> Self {
        Problem { status: problem.status(), problem: serde_json::json!(problem.document()) }
    }
}

/// Escapes the value of a query parameter.
pub(crate) fn query_escaped(value: &str) -> String {
    form_urlencoded::byte_serialize(value.as_bytes()).collect()
}

/// Returns true if `error` is an answer with this HTTP status.
pub(crate) fn has_status(error: &anyhow::Error, status: StatusCode) -> bool {
    error.downcast_ref::<Problem>().is_some_and(|problem| problem.status == status)
}

/// Formats an error as `pointer: detail`.
pub(crate) fn describe(FaultDocument { pointer, detail }: FaultDocument) -> String {
    let pointer = pointer.strip_prefix("/query/").unwrap_or(&pointer);
    printable(&if pointer.is_empty() { detail } else { format!("{pointer}: {detail}") })
}

/// Escapes the control characters in a text that quotes a file, so that they cannot act on the terminal.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|one| if one.is_control() { one.escape_debug().to_string() } else { one.to_string() }).collect()
}

/// Adds a troubleshooting hint to the error of a request that got no response.
fn connection_error(url: &str, error: legacy::Error) -> anyhow::Error {
    let hint = tls_hint(&error).unwrap_or(if error.is_connect() {
        "start a node there, or correct --url"
    } else {
        "the connection closed without a response; check the node's log, and whether the request took effect"
    });
    anyhow::Error::new(error).context(format!("cannot reach {url} ({hint})"))
}

/// Returns a hint for the user if `error` was caused by a TLS misconfiguration.
fn tls_hint(error: &(dyn Error + 'static)) -> Option<&'static str> {
    if let Some(rustls::Error::InvalidCertificate(fault)) = error.downcast_ref() {
        return Some(match fault {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "no trusted authority signed the node's certificate; name the authority's file with --ca or PROFFER_CA"
            }
            CertificateError::ExpiredContext { .. } => "the node's certificate has expired; renew its --tls-cert file",
            CertificateError::NotValidYetContext { .. } => {
                "the node's certificate is not valid yet; check this machine's clock"
            }
            CertificateError::NotValidForNameContext { .. } => {
                "the node's certificate does not match the host in --url; use a host that the certificate names"
            }
            _ => "the node's certificate is invalid; replace its --tls-cert file",
        });
    }
    if let Some(rustls::Error::InvalidMessage(_)) = error.downcast_ref() {
        return Some("the port does not use TLS; try http:// in --url");
    }
    if error.downcast_ref().is_some_and(hyper::Error::is_parse) {
        return Some("the response is not HTTP; if the port uses TLS, use https:// in --url");
    }
    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref::<io::Error>() {
        Some(error) => tls_hint(error.get_ref()?),
        None => tls_hint(error.source()?),
    }
}

impl Client {
    /// Creates a client for `target`. It connects on the first call.
    ///
    /// # Errors
    /// When the URL has no scheme or ends in `/api/v1`, or the authority's file has no certificate.
    pub fn new(mut target: Target) -> anyhow::Result<Self> {
        anyhow::ensure!(target.url.contains("://"), "--url {} must start with http:// or https://", target.url);
        if let Some(base) = target.url.trim_end_matches('/').strip_suffix("/api/v1") {
            anyhow::bail!("--url must not end in /api/v1; use {base}");
        }
        target.key = match target.key_file.take() {
            Some(file) => read_key(&file)?,
            // A variable that Kubernetes fills from a key file ends with the file's newline.
            None => target.key.trim().to_owned(),
        };
        let http = match target.ca.as_deref() {
            // Reading the system's authorities takes longer than most commands.
            None if target.url.starts_with("http://") => http_with(trusting_roots(RootCertStore::empty())?),
            authority => http(authority)?,
        };
        Ok(Client { http, target })
    }

    /// Converts an answer with an error status into an error.
    fn refused(&self, status: StatusCode, body: &[u8]) -> anyhow::Error {
        let error = anyhow::Error::new(Problem::read(status, body));
        if status == StatusCode::UNAUTHORIZED && self.target.key == DEV_KEY {
            return error.context(
                "this node needs an API key (set PROFFER_KEY, or use --key-file; the first key is in the node's \
                 --admin-key-file, and `proffer keys create` makes more)",
            );
        }
        error
    }

    /// Returns the node's address and the credentials that this client uses.
    pub fn target(&self) -> &Target {
        &self.target
    }

    /// Sends a `POST` request with a JSON body to a path under `/api/v1`.
    ///
    /// # Errors
    /// [`Problem`] when the node refuses, a transport error when it cannot be reached.
    pub async fn post(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        self.call(Method::POST, &format!("/api/v1{path}"), body).await
    }

    /// Sends a `PUT` request with a JSON body to a path under `/api/v1`.
    ///
    /// # Errors
    /// As [`Client::post`].
    pub async fn put(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        self.call(Method::PUT, &format!("/api/v1{path}"), body).await
    }

    /// Sends a `GET` request to a path under `/api/v1`.
    ///
    /// # Errors
    /// As [`Client::post`].
    pub async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.call(Method::GET, &format!("/api/v1{path}"), &Value::Null).await
    }

    /// Sends a `GET` request like [`Client::get`], and also returns the catalog revision that was in force after it.
    pub(crate) async fn get_with_revision(&self, path: &str) -> anyhow::Result<(Value, u64)> {
        let path = format!("/api/v1{path}");
        let (answer, revision) = self.exchange(Method::GET, &path, "application/json", Vec::new(), &[]).await?;
        Ok((answer, revision.context(UNEXPECTED_ANSWER)?))
    }

    /// Asks the node's `/readyz`.
    ///
    /// # Errors
    /// When the node is not ready, or cannot be reached.
    pub async fn check_ready(&self) -> anyhow::Result<()> {
        match self.call(Method::GET, "/readyz", &Value::Null).await {
            Err(error) if has_status(&error, StatusCode::SERVICE_UNAVAILABLE) => {
                anyhow::bail!(
                    "the node is not ready; wait if it has just started, or else call GET /readyz?verbose with a \
                     monitor or operator key to see why"
                )
            }
            answer => answer.map(drop),
        }
    }

    /// Sends a JSON body, or none if `body` is null, to an absolute path.
    ///
    /// # Errors
    /// As [`Client::post`].
    pub async fn call(&self, method: Method, path: &str, body: &Value) -> anyhow::Result<Value> {
        let body = if body.is_null() { Vec::new() } else { serde_json::to_vec(body)? };
        self.send(method, path, "application/json", body, &[]).await
    }

    /// Sends a `GET` request to an absolute path, and streams the response body into `to`.
    ///
    /// # Errors
    /// As [`Client::post`], or when `to` cannot be written.
    pub async fn download(&self, path: &str, to: &mut impl Write) -> anyhow::Result<()> {
        let (url, request) = self.request(Method::GET, path);
        let request = request.body(Full::default()).with_context(|| {
            format!(
                "cannot build a request for {url} (check the URL, the API key and the tenant for invalid characters)"
            )
        })?;
        let timed_out =
            || format!("{url} did not respond within {ANSWER_MAX:?} (check the node's load and log, and try again)");
        let answered = timeout(ANSWER_MAX, self.http.request(request)).await.with_context(timed_out)?;
        let response = answered.map_err(|error| connection_error(&url, error))?;

        let status = response.status();
        let mut body = response.into_body();
        if !status.is_success() {
            let bytes = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
            return Err(self.refused(status, &bytes));
        }

        while let Some(frame) = timeout(ANSWER_MAX, body.frame()).await.with_context(timed_out)? {
            let frame = frame.with_context(|| {
                format!("the connection to {url} broke during the response (check that the node is running)")
            })?;
            if let Some(bytes) = frame.data_ref() {
                to.write_all(bytes)?;
            }
        }
        Ok(())
    }

    /// Returns the URL of an absolute path, and a request builder for that URL with the credentials set.
    fn request(&self, method: Method, path: &str) -> (String, request::Builder) {
        let url = format!("{}{path}", self.target.url.trim_end_matches('/'));
        let request = Request::builder().method(method).uri(&url).header("X-API-Key", &self.target.key);
        let request = match &self.target.tenant {
            Some(tenant) => request.header("X-Tenant-Id", tenant),
            None => request,
        };
        (url, request)
    }

    /// Sends a raw body with extra headers to an absolute path.
    ///
    /// # Errors
    /// As [`Client::post`].
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Vec<u8>,
        headers: &[(&str, &str)],
    ) -> anyhow::Result<Value> {
        Ok(self.exchange(method, path, content_type, body, headers).await?.0)
    }

    /// Sends a request, and returns the body and the catalog revision of its answer.
    async fn exchange(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Vec<u8>,
        headers: &[(&str, &str)],
    ) -> anyhow::Result<(Value, Option<u64>)> {
        let (url, mut request) = self.request(method, path);
        request = request.header("Content-Type", content_type);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::from(body)).with_context(|| {
            format!(
                "cannot build a request for {url} (check the URL, the API key and the tenant for invalid characters)"
            )
        })?;

        let answering = async {
            let response = self.http.request(request).await.map_err(|error| connection_error(&url, error))?;
            let status = response.status();
            warn_of_failing_sets(response.headers());
            let revision =
                response.headers().get(CATALOG_REVISION).and_then(|text| text.to_str().ok()?.parse::<u64>().ok());
            let bytes = response.into_body().collect().await.with_context(|| {
                format!("the connection to {url} broke during the response (check that the node is running)")
            })?;
            anyhow::Ok((status, revision, bytes.to_bytes()))
        };

        let patience = if ["/import", "/rows", "/model-files"].iter().any(|slow| path.contains(slow)) {
            IMPORT_ANSWER_MAX
        } else {
            ANSWER_MAX
        };
        let answered = timeout(patience, answering).await;
        let (status, revision, bytes) = answered.with_context(|| {
            format!(
                "{url} did not respond within {patience:?} (check the node's load and log, and whether the request \
                 took effect)"
            )
        })??;

        if !status.is_success() {
            return Err(self.refused(status, &bytes));
        }
        if !matches!(bytes.first(), Some(b'{' | b'[')) {
            return Ok((Value::Null, revision));
        }
        read_json(&bytes)
            .map(|answer| (answer, revision))
            .with_context(|| format!("the response from {url} is not valid JSON (check that --url is a Proffer node)"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_scheme_and_a_missing_key_are_named() {
        let error = Client::new(Target::dev("localhost:7070".to_owned())).unwrap_err();
        assert!(error.to_string().contains("https://"), "{error}");
        let client = Client::new(Target::dev("http://localhost:7070".to_owned())).unwrap();
        let error = client.refused(StatusCode::UNAUTHORIZED, b"{}");
        assert!(error.to_string().contains("PROFFER_KEY") && error.is::<Problem>(), "{error}");
    }

    #[test]
    fn a_broken_answer_is_an_error_and_no_empty_page() {
        assert!(read_json(br#"{"items": [1"#).is_err());
    }
}
