//! A request that has passed the gate: its caller is known and allowed, its catalog is new enough, its time is limited.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Query;
use axum::http::{HeaderMap, Uri, header};
use axum::response::Response;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use proffer_cluster::Handle;
use proffer_cluster::catalog::keyring::Identity;
use proffer_cluster::catalog::view::TenantView;
use proffer_cluster::requests::{CallKey, LeaderLocation};
use proffer_engine::catalog::{Actor, Command, Op, Role};
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;
use proffer_engine::keys::{CustomerId, TenantId};
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use tokio::time::{Instant, timeout_at};

use crate::context::app::App;
use crate::context::fairness::Ticket;
use crate::limits::{DISCARD_BYTES_MAX, DISCARD_TIMEOUT, PACED_DISCARD_TIMEOUT};
use crate::problem::Problem;
use crate::response::{LEADER, NODE};
use crate::tokens::site::SiteCipher;
use crate::wire::node::NodeName;
use crate::wire::value;

/// The result of a handler.
pub type HandlerResult = Result<Response, Problem>;

/// A request that has been authenticated and admitted, with everything that its handler needs.
#[derive(Clone, Debug)]
pub struct RequestContext {
    /// The state that all handlers share.
    pub app: Arc<App>,
    /// The caller's identity.
    pub identity: Arc<Identity>,
    /// The catalog of the caller's tenant, loaded once for the whole request.
    pub view: Arc<TenantView>,
    /// The deadline by which the request must be answered.
    pub deadline: Instant,
    /// The decoded path parameters.
    pub path: Vec<(String, String)>,
    /// The decoded query parameters.
    pub query: QueryParams,
    /// The request headers.
    pub headers: HeaderMap,
    /// The complete request body.
    pub body: Bytes,
    /// The call's concurrency permits. They are released when the last clone is dropped.
    pub ticket: Option<Arc<Ticket>>,
    /// The customer that the request is about. The handler sets it after reading the customer id.
    pub customer: OnceLock<CustomerId>,
}

/// The decoded query parameters of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryParams(BTreeMap<String, String>);

impl QueryParams {
    /// The names of all boolean parameters.
    pub const FLAGS: [&str; 16] = [
        "anonymous",
        "debug",
        "discardData",
        "dryRun",
        "excluded",
        "explain",
        "force",
        "history",
        "prune",
        "publish",
        "replace",
        "restart",
        "shared",
        "skipErased",
        "trace",
        "verbose",
    ];

    /// Reads the query of `uri`.
    ///
    /// # Errors
    /// A parameter that is given twice or cannot be decoded.
    pub fn read(uri: &Uri) -> Result<Self, Problem> {
        if uri.query().is_none_or(str::is_empty) {
            return Ok(QueryParams::default());
        }
        let Query(pairs) = Query::<Vec<(String, String)>>::try_from_uri(uri)
            .map_err(|error| Problem::invalid("/query", error.to_string()))?;
        let mut query = BTreeMap::new();
        for (name, value) in pairs {
            if query.contains_key(&name) {
                return Err(Problem::invalid(&format!("/query/{name}"), "must appear only once"));
            }
            query.insert(name, value);
        }
        Ok(QueryParams(query))
    }

    /// Refuses parameters that are not in `known`, and flags that are neither true nor false.
    ///
    /// # Errors
    /// [`Problem::Invalid`], with one fault for each unknown parameter.
    pub fn only(&self, known: &[&str]) -> Result<(), Problem> {
        if self.0.is_empty() {
            return Ok(());
        }

        let mut faults = Faults::new();
        faults.within("query", |faults| {
            for name in self.0.keys().filter(|name| !known.contains(&name.as_str())) {
                faults.add_at(name, "unknown parameter; check its spelling, or remove it");
            }
        });
        if !faults.is_empty() {
            return Err(Problem::Invalid(faults.into_vec()));
        }

        // A handler may read a flag only for some bodies.
        let mut flags = self.0.keys().filter(|name| Self::FLAGS.contains(&name.as_str()));
        flags.try_for_each(|name| self.flag(name).map(drop))
    }

    /// Returns the value of the parameter `name`.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Removes the parameter `name`, and returns its value.
    pub fn take(&mut self, name: &str) -> Option<String> {
        self.0.remove(name)
    }

    /// Returns the boolean parameter `name`. It is false if absent, and true if present without a value.
    ///
    /// # Errors
    /// The value is not `true`, `false`, `1`, `0` or empty.
    pub fn flag(&self, name: &str) -> Result<bool, Problem> {
        assert!(Self::FLAGS.contains(&name), "OpenAPI would describe the flag {name} as a string");
        match self.get(name) {
            None | Some("false" | "0") => Ok(false),
            Some("true" | "1" | "") => Ok(true),
            Some(_) => Err(Problem::invalid(&format!("/query/{name}"), "must be true or false")),
        }
    }
}

/// Returns the current catalog of the caller's tenant.
///
/// # Errors
/// The tenant does not exist.
pub fn tenant_view(app: &App, identity: &Identity) -> Result<Arc<TenantView>, Problem> {
    app.handle.tenant(&identity.tenant).ok_or_else(|| {
        Problem::Forbidden("the caller's tenant no longer exists; use a key or token of an existing tenant".to_owned())
    })
}

impl RequestContext {
    /// Returns the handle to the cluster.
    pub fn handle(&self) -> &Handle {
        &self.app.handle
    }

    /// Returns the caller's tenant.
    pub fn tenant(&self) -> &TenantId {
        &self.identity.tenant
    }

    /// Records the customer that the request is about, for [`RequestContext::name_leader`].
    pub fn note_customer(&self, customer: &CustomerId) {
        self.customer.get_or_init(|| customer.clone());
    }

    /// Adds response headers that name this node and the leader of the customer's shard. Profile merges are not
    /// followed, so the headers reveal nothing about a profile.
    pub fn name_leader(&self, headers: &mut HeaderMap) {
        let Some(customer) = self.customer.get() else { return };
        let own = self.handle().node();
        let leader = match self.handle().place(self.tenant(), customer) {
            LeaderLocation::Here => own,
            LeaderLocation::At(node) => node,
            LeaderLocation::Nowhere => return,
        };
        headers.insert(NODE, NodeName(own).header_value());
        headers.insert(LEADER, NodeName(leader).header_value());
    }

    /// Returns the stored idempotency key of an outcome, event or patch. A keyed hash prevents forced collisions.
    pub fn table_key_of(&self, named: &CustomerId, key: CallKey) -> CallKey {
        CallKey { key: self.app.pepper.digest(self.tenant(), named, key.key), ..key }
    }

    /// Returns a copy of this request that uses the tenant's current catalog.
    ///
    /// # Errors
    /// The tenant no longer exists.
    pub fn renewed(&self) -> Result<RequestContext, Problem> {
        Ok(RequestContext { view: tenant_view(&self.app, &self.identity)?, ..self.clone() })
    }

    /// Returns the path parameter `name`.
    pub fn param(&self, name: &str) -> &str {
        self.path.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value)
    }

    /// Returns the current time of the node's clock.
    pub fn now(&self) -> Timestamp {
        self.app.config.clock.wall()
    }

    /// Returns cluster time, by which keys expire and change sets become due.
    pub fn cluster_time(&self) -> Timestamp {
        // Cluster time comes with a lease, which the node had when it admitted the call.
        self.handle().time().unwrap_or_else(|_| self.now())
    }

    /// Returns the cipher for the tokens of one of the tenant's sites.
    pub fn site_cipher<'a>(&'a self, site_id: &'a str) -> SiteCipher<'a> {
        SiteCipher { keys: &self.app.config.token_keys, tenant: self.tenant(), site_id }
    }

    /// Builds a catalog command for the caller's tenant, with the caller as its actor.
    pub fn command(&self, op: Op) -> Command {
        self.command_for(self.tenant(), op)
    }

    /// Builds a catalog command for any tenant. Operators use it to change other tenants.
    pub fn command_for(&self, tenant: &TenantId, op: Op) -> Command {
        Command { tenant: tenant.clone(), actor: self.actor(), at: self.cluster_time(), op }
    }

    /// Returns the caller as the actor of a catalog change.
    pub fn actor(&self) -> Actor {
        let Identity { tenant, key, name, roles, .. } = &*self.identity;
        let key = key.as_ref().map(|id| (tenant.clone(), id.clone()));
        Actor { name: name.clone(), admin: roles.contains(&Role::Admin), key }
    }

    /// Returns the request body after checking its content type.
    ///
    /// # Errors
    /// 415 if the content type is not accepted.
    pub fn bytes(&self, accepted: Accepted) -> Result<&[u8], Problem> {
        accepted.check(&self.headers)?;
        Ok(&self.body)
    }

    /// Parses the request body as JSON.
    ///
    /// # Errors
    /// 415 if the content type is not JSON, and 400 if the JSON is malformed.
    pub fn json(&self) -> Result<Value, Problem> {
        value::read(self.bytes(Accepted::Json)?)
    }

    /// Reads a JSON body that may be left out. An empty body counts as `{}`.
    ///
    /// # Errors
    /// As [`RequestContext::json`] and [`typed`].
    pub fn options<T: Field>(&self) -> Result<T, Problem> {
        typed(&if self.body.is_empty() { Value::Map(Arc::default()) } else { self.json()? })
    }
}

/// Reads a whole body of at most `limit` bytes.
///
/// # Errors
/// 413 if the body exceeds the limit, or 400 if the client stopped sending it.
pub async fn read_body(headers: &HeaderMap, body: &mut Body, limit: usize) -> Result<Bytes, Problem> {
    let declared = headers.get(header::CONTENT_LENGTH).and_then(|length| length.to_str().ok()?.parse().ok());
    if declared.is_some_and(|length: u64| length > limit as u64) {
        return Err(Problem::TooLarge { limit });
    }
    match Limited::new(body, limit).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(error) if error.is::<LengthLimitError>() => Err(Problem::TooLarge { limit }),
        Err(_) => Err(Problem::invalid("", "the request body was not received completely; send the request again")),
    }
}

/// Reads and drops the rest of an unwanted body, within limits. A client that is still writing when its connection
/// closes would lose the response. A client that waits for `100 Continue` is not asked for its body.
pub async fn discard(app: &App, expects_continue: bool, body: &mut Body) {
    if expects_continue || body.is_end_stream() {
        return;
    }
    let mut read = 0;
    let started_at = Instant::now();
    let mut deadline = started_at + DISCARD_TIMEOUT;
    // A client that is too slow, or sends still more, may not get to read the answer.
    while let Ok(Some(Ok(frame))) = timeout_at(deadline, body.frame()).await {
        let mib_before = read >> 20;
        read += frame.data_ref().map_or(0, Bytes::len);
        if read > DISCARD_BYTES_MAX {
            break;
        }
        if read >> 20 > mib_before.max(1) && app.handle.activity().is_active() {
            let paused = Instant::now();
            if Box::pin(timeout_at(started_at + PACED_DISCARD_TIMEOUT, app.fairness.pace_discard())).await.is_err() {
                break;
            }
            deadline += paused.elapsed();
        }
    }
}

/// Converts a JSON body to a `T`.
///
/// # Errors
/// [`Problem::Invalid`], with all faults of the body.
pub fn typed<T: Field>(value: &Value) -> Result<T, Problem> {
    let mut faults = Faults::new();
    match T::read(value, &mut faults) {
        Some(body) if faults.is_empty() => Ok(body),
        _ => Err(Problem::Invalid(faults.into_vec())),
    }
}

/// The content type that a route accepts for its request body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accepted {
    /// One JSON document.
    Json,
    /// NDJSON: one JSON object per line.
    Lines,
}

impl Accepted {
    fn check(self, headers: &HeaderMap) -> Result<(), Problem> {
        if headers.get(header::CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
            return Err(Problem::UnsupportedMediaType {
                header: "Content-Encoding",
                accepted: "omitted, and the body must be uncompressed",
            });
        }
        let Some(given) = headers.get(header::CONTENT_TYPE) else { return Ok(()) };
        if given == "application/json" {
            return Ok(());
        }

        let essence = given.to_str().unwrap_or("").split(';').next().unwrap_or("").trim().to_ascii_lowercase();
        let is_json =
            essence == "application/json" || (essence.starts_with("application/") && essence.ends_with("+json"));
        let (fits, accepted) = match self {
            Accepted::Json => (is_json, "application/json"),
            Accepted::Lines => {
                let lines =
                    ["application/x-ndjson", "application/ndjson", "application/jsonl", "application/x-jsonlines"];
                (is_json || lines.contains(&essence.as_str()), "application/x-ndjson")
            }
        };
        if fits { Ok(()) } else { Err(Problem::UnsupportedMediaType { header: "Content-Type", accepted }) }
    }
}
