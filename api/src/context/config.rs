//! Settings that the composition root supplies to the HTTP interface.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use arc_swap::ArcSwap;
use proffer_cluster::ports::clock::Clock;
use proffer_cluster::ports::entropy::Entropy;
use proffer_cluster::ports::offload::Offload;

use crate::admission::connections::Connections;
use crate::admission::proxies::IpNet;
use crate::admission::rates::Rates;
use crate::auth::jwt::Issuer;
use crate::limits::{READ_BACK_TIMEOUT, REQUEST_TIMEOUT, WARNING_TIMEOUT};
use crate::spans::Spans;
use crate::tokens::recommendation::TokenKeys;

/// Unix times in seconds at which the node's certificates expire. 0 stands for a listener without TLS.
#[derive(Debug, Default)]
pub struct CertificateExpiries {
    /// Expiry time of the TLS certificate for client connections, in Unix seconds.
    pub clients: AtomicU64,
    /// Expiry time of the TLS certificate for connections between nodes, in Unix seconds.
    pub peers: AtomicU64,
}

/// Configuration of [`crate::interface()`].
#[derive(Clone)]
pub struct Config {
    /// The clock that timestamps commands and expires ids.
    pub clock: Arc<dyn Clock>,
    /// The source of randomness for entity ids and request ids.
    pub entropy: Arc<dyn Entropy>,
    /// The thread pool that runs the CPU-heavy work of bulk requests.
    pub offload: Arc<dyn Offload>,
    /// A low-priority runtime for heavy calls. Without it, every call runs on the runtime that received it.
    pub background: Option<tokio::runtime::Handle>,
    /// The keys that sign `recommendationId`s. All nodes need the same keys to accept each other's ids.
    pub token_keys: TokenKeys,
    /// Time limit of a request that is not a bulk request.
    pub request_timeout: Duration,
    /// Time that a response waits for the shards' data for its warnings.
    pub warning_timeout: Duration,
    /// Time limit for reading a profile back after a write.
    pub read_back_timeout: Duration,
    /// The tracker that counts and limits open client connections.
    pub connections: Arc<Connections>,
    /// Rate limits per client.
    pub rates: Rates,
    /// The proxies whose `X-Forwarded-For` names the visitors of sites.
    pub trusted_proxies: Vec<IpNet>,
    /// True if the node speaks TLS to its clients.
    pub has_tls: bool,
    /// The expiry times of the TLS certificates. The task that reloads the certificates updates them.
    pub certificate_expiries: Arc<CertificateExpiries>,
    /// Creates distributed tracing spans for calls. `None` turns that off.
    pub spans: Option<Arc<dyn Spans>>,
    /// The identity provider whose JWTs are accepted besides API keys. A background task swaps in its new keys.
    pub issuer: Option<Arc<ArcSwap<Issuer>>>,
}

impl Config {
    /// Creates a configuration from the required parts, with defaults for the rest.
    pub fn new(
        clock: Arc<dyn Clock>,
        entropy: Arc<dyn Entropy>,
        offload: Arc<dyn Offload>,
        token_keys: TokenKeys,
    ) -> Self {
        Config {
            clock,
            entropy,
            offload,
            token_keys,
            request_timeout: REQUEST_TIMEOUT,
            warning_timeout: WARNING_TIMEOUT,
            read_back_timeout: READ_BACK_TIMEOUT,
            connections: Arc::default(),
            rates: Rates::default(),
            trusted_proxies: Vec::new(),
            has_tls: false,
            certificate_expiries: Arc::default(),
            spans: None,
            background: None,
            issuer: None,
        }
    }
}
