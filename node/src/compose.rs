//! The composition root: real adapters under the cluster, the HTTP interface on top.

use proffer_cluster::types::task;
use proffer_console::{Folder, SignIn};
use std::fs::File;
use std::io::BufReader;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use proffer_api as api;
use proffer_api::Interface;
use proffer_api::admission::connections::Connections;
use proffer_api::admission::proxies::IpNet;
use proffer_api::admission::rates::Rates;
use proffer_api::server::starting::Starting;
use proffer_api::spans::Spans;
use proffer_api::tokens::recommendation::{TokenKey, TokenKeys};
use proffer_cluster as cluster;
use proffer_cluster::Handle;
use proffer_cluster::client::erasure::ErasureList;
use proffer_cluster::client::opt_outs::ExportedOptOut;
use proffer_cluster::maintenance::backup::{Contents, Replayed};
use proffer_cluster::ports::clock::Clock;
use proffer_cluster::ports::disk::Disk;
use proffer_cluster::ports::memory_disk::MemoryDisk;
use proffer_cluster::ports::network::{Network, NoNetwork};
use proffer_cluster::types::config::{Begin, LogRetention};
use proffer_cluster::types::limits::{AUTOSCALE_SHARDS_MAX, CORES_PER_SHARD};
use sha2::{Digest, Sha256};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout, timeout_at};

use crate::adapters::clock::SystemClock;
use crate::adapters::disk::FileDisk;
use crate::adapters::entropy::SystemEntropy;
use crate::adapters::fatal::AbortProcess;
use crate::adapters::network::TcpNetwork;
use crate::adapters::offload::Threads;
use crate::adapters::tls_network::{TlsNetwork, host_of};
use crate::descriptors::room_for_clients;
use crate::discovery::Discovery;
use crate::first_key::{FirstKey, PendingFirstKey};
use crate::jwks::Jwks;
use crate::limits::{DRAIN_MAX, OPERATOR_CONNECTIONS_MAX, SETTLE_MAX, test_slowdown};
use crate::listen::{ListenerRole, Server, StartupSwitch, serve};
use crate::tls::{Pair, PeerFiles, PeerTls, follow};
use crate::{bind, memory};

/// Returns the number of shards of a new cluster on this machine. Fewer shards make each call cheaper, because more
/// calls share a log entry, and the cluster adds shards when it needs them.
pub fn default_shards() -> u16 {
    (SystemClock.cores() / CORES_PER_SHARD).clamp(1, AUTOSCALE_SHARDS_MAX)
}

/// The configuration from which a node is assembled.
pub struct Composition {
    /// Address of the HTTP interface.
    pub listen: SocketAddr,
    /// Address for operators, which serves all endpoints. If set, `listen` serves only the endpoints for clients.
    pub admin: Option<SocketAddr>,
    /// True if the node serves the Studio: at `admin` if that is set, otherwise at `listen`.
    pub has_console: bool,
    /// True if the node serves the demo's shop.
    pub has_shop: bool,
    /// The TLS certificate for clients and operators. `None` serves plain HTTP.
    pub certificate: Option<Pair>,
    /// Address on which the node listens for other nodes.
    pub peer: SocketAddr,
    /// The TLS files for connections between nodes. `None` uses plain TCP without authentication.
    pub peer_files: Option<PeerFiles>,
    /// Host name or IP address at which others reach this machine. By default the listening addresses are advertised.
    pub advertise: Option<String>,
    /// The address at which other nodes reach this node, if that differs from `peer`.
    pub advertise_peer: Option<String>,
    /// The options of the cluster layer. [`Node::start`] fills in the addresses and `is_open`.
    pub cluster: cluster::Config,
    /// The list of all nodes. If it is given, it decides `cluster.begin`.
    pub discovery: Option<Discovery>,
    /// The directory that stores the node's state. With `None`, state is kept in memory and lost when the node stops.
    pub data: Option<PathBuf>,
    /// The initial API key.
    pub first_key: FirstKey,
    /// The identity provider whose tokens are accepted in addition to API keys.
    pub jwks: Option<Jwks>,
    /// The settings of the Studio's sign-in by OpenID Connect, if it is turned on.
    pub sign_in: Option<SignIn>,
    /// The machine's clocks. Only the demo replaces them.
    pub clock: Arc<dyn Clock>,
    /// The rate limits for each client.
    pub rates: Rates,
    /// The proxies whose `X-Forwarded-For` names the visitors of sites.
    pub trusted_proxies: Vec<IpNet>,
    /// Memory limit of the process, in bytes. `None` uses the limit of the container or machine.
    pub memory_limit: Option<u64>,
    /// The OpenTelemetry instrumentation of calls, if tracing is enabled.
    pub spans: Option<Arc<dyn Spans>>,
}

impl Composition {
    /// Returns the configuration of a standalone, in-memory demo node that listens on `listen`.
    pub fn alone(listen: SocketAddr) -> Self {
        Composition {
            listen,
            admin: None,
            has_console: true,
            has_shop: false,
            certificate: None,
            peer: SocketAddr::new(listen.ip(), 0),
            peer_files: None,
            advertise: None,
            advertise_peer: None,
            cluster: cluster::Config {
                begin: Begin::Bootstrap { shards: default_shards() },
                decision_log: LogRetention::IN_MEMORY,
                ..Default::default()
            },
            discovery: None,
            data: None,
            first_key: FirstKey::Dev,
            jwks: None,
            sign_in: None,
            clock: Arc::new(SystemClock),
            rates: Rates::default(),
            trusted_proxies: Vec::new(),
            memory_limit: None,
            spans: None,
        }
    }

    /// Returns the address at which other nodes reach this node, which listens for them at `bound`.
    fn peer_address(&self, bound: SocketAddr) -> String {
        self.advertise_peer.clone().unwrap_or_else(|| advertised(bound, self.advertise.as_deref()))
    }

    /// Loads the TLS configuration for connections between nodes, if there is one.
    ///
    /// # Errors
    /// When the files cannot be read, or other nodes would not accept the certificate.
    pub fn read_peer_files(&self) -> anyhow::Result<Option<PeerTls>> {
        let Some(files) = &self.peer_files else { return Ok(None) };
        files.read(&host_of(&self.peer_address(self.peer))?).map(Some)
    }
}

/// Turns the node in `directory` into a cluster of its own, and returns a description of the result.
///
/// # Errors
/// When the recovery is refused, or the disk cannot be read.
pub async fn begin_alone(directory: PathBuf, accept_loss: bool) -> anyhow::Result<String> {
    anyhow::ensure!(
        directory.is_dir(),
        "{} is not a directory; set --data to the node's data directory",
        directory.display()
    );
    cluster::begin_alone(ports_alone(&directory)?, accept_loss, "recover-meta".to_owned())
        .await
        .map_err(anyhow::Error::from)
}

/// Restores a backup into the directory of a new cluster's first node, and returns a summary of its contents.
///
/// # Errors
/// When the backup is invalid, or the directory is not empty or cannot be written.
pub async fn restore(
    backup: File,
    directory: &Path,
    erased: Option<ErasureList>,
    opt_outs: Vec<ExportedOptOut>,
    shards: Option<u16>,
) -> anyhow::Result<(Contents, Replayed)> {
    cluster::maintenance::backup::restore(ports_alone(directory)?, BufReader::new(backup), erased, opt_outs, shards)
        .await
        .map_err(anyhow::Error::from)
}

/// Returns the adapters for working on a data directory while no node runs on it.
fn ports_alone(directory: &Path) -> anyhow::Result<cluster::Ports> {
    let disk = Arc::new(FileDisk::open(directory)?);
    let offload = Arc::new(Threads::start(tokio::runtime::Handle::current())?);
    Ok(ports(disk, Arc::new(NoNetwork), offload, Arc::new(SystemClock)))
}

/// Combines a disk, a network, threads and a clock with the system's random generator.
fn ports(
    disk: Arc<dyn Disk>,
    network: Arc<dyn Network>,
    offload: Arc<Threads>,
    clock: Arc<dyn Clock>,
) -> cluster::Ports {
    cluster::Ports { disk, network, offload, clock, entropy: Arc::new(SystemEntropy), fatal: Arc::new(AbortProcess) }
}

/// A running node.
pub struct Node {
    /// The URL for clients.
    pub url: String,
    /// The URL for operators, if they have a separate address.
    pub admin_url: Option<String>,
    /// The URL of the Studio, unless the Studio is turned off.
    pub console_url: Option<String>,
    handle: Handle,
    interface: Interface,
    servers: Vec<Server>,
    pending_key: PendingFirstKey,
    /// Background tasks, which are aborted when the node is dropped.
    _tasks: JoinSet<()>,
}

/// Prefix that is hashed with the cluster's secret to derive the signing key of recommendation ids.
const TOKEN_KEY_CONTEXT: &[u8] = b"proffer recommendation id v1";

impl Node {
    /// Returns the cluster's number of shards; `None` while the node has not read the catalog.
    pub fn shards(&self) -> Option<u16> {
        Some(self.handle.roster().shards()).filter(|shards| *shards > 0)
    }

    /// Starts a node. Returns once the node can make decisions, or after [`SETTLE_MAX`]. Health probes are answered
    /// during startup.
    ///
    /// # Errors
    /// When the address is taken, the directory is in use or cannot be recovered, or a component fails to start.
    pub async fn start(composition: Composition) -> anyhow::Result<Node> {
        let switch = StartupSwitch::new(Starting::new(Arc::new(SystemEntropy)));
        let expiries = Arc::<api::CertificateExpiries>::default();
        let certificate = composition.certificate.clone().map(|pair| {
            let files = vec![pair.certificate.clone(), pair.key.clone()];
            let expiries = Arc::clone(&expiries);
            follow(files, move || {
                let config = pair.for_clients()?;
                expiries.clients.store(pair.expiry()?, Ordering::Relaxed);
                Ok(config)
            })
        });
        let certificate = certificate.transpose()?;

        let scheme = if certificate.is_some() { "https" } else { "http" };
        let connections = Arc::new(Connections::new(room_for_clients()?));
        let role = if composition.admin.is_some() { ListenerRole::Clients } else { ListenerRole::Whole };
        let clients = (composition.listen, "--listen HOST:PORT", role, Arc::clone(&connections));
        // Clients who take all of their connections leave these.
        let spare = || Arc::new(Connections::new(OPERATOR_CONNECTIONS_MAX));
        let operators = composition.admin.map(|admin| (admin, "--admin HOST:PORT", ListenerRole::Whole, spare()));

        let mut listeners = Vec::new();
        for (listen, option, role, connections) in [clients].into_iter().chain(operators) {
            let listener = TcpListener::bind(listen).await.map_err(|error| bind::explain(&error, listen, option))?;
            listeners.push((listener.local_addr()?, listener, role, connections));
        }
        let addresses: Vec<_> = listeners.iter().map(|(address, ..)| *address).collect();

        let serve = |(_, listener, role, connections)| {
            let service = switch.behind(role, folders(&composition, role));
            serve(listener, certificate.clone(), connections, service)
        };
        let servers: Vec<_> = listeners.into_iter().map(serve).collect();

        let console = addresses.last().filter(|_| composition.has_console);
        let console_url = console.map(|bound| {
            format!("{scheme}://{}{}", advertised(*bound, composition.advertise.as_deref()), proffer_console::PATH)
        });

        let recovered =
            recover(&composition, (addresses[0], console_url.clone()), connections, expiries, &switch).await;
        let abort = |_: &anyhow::Error| servers.iter().for_each(|server| server.ended.abort());
        let (handle, interface) = recovered.inspect_err(abort)?;
        let pending_key = PendingFirstKey::begin(handle.clone(), composition.first_key).await.inspect_err(abort)?;
        switch.open(interface.clone());

        let mut tasks = JoinSet::new();
        task::spawn_in(&mut tasks, memory::watch(handle.clone(), composition.memory_limit));

        let url_of = |address: &SocketAddr| format!("{scheme}://{address}");
        let url = url_of(&addresses[0]);
        let admin_url = addresses.get(1).map(url_of);
        Ok(Node { url, admin_url, console_url, handle, interface, servers, pending_key, _tasks: tasks })
    }

    /// Resolves with an error if the node must stop because the cluster's API keys contradict its options.
    pub async fn refused(&mut self) -> anyhow::Error {
        self.pending_key.refused().await
    }

    /// Stops gracefully: hands over leaderships, stops accepting, finishes open calls and pending site writes,
    /// and closes the log.
    ///
    /// # Errors
    /// When the server or the log fails to shut down.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.handle.step_down().await;

        let until = Instant::now() + DRAIN_MAX;
        let ending = self.servers.into_iter().map(|Server { drain, ended }| {
            // It may have ended already.
            let _ = drain.send(());
            ended
        });
        for ended in ending.collect::<Vec<_>>() {
            match timeout_at(until, ended).await {
                Ok(ended) => ended?,
                Err(_) => tracing::warn!(
                    "stopping although requests are still in progress after {DRAIN_MAX:?}; their clients must retry"
                ),
            }
        }

        let [outcomes, opt_outs] = self.interface.finish_site_writes(until).await;
        if outcomes + opt_outs > 0 {
            tracing::error!(
                outcomes,
                opt_outs,
                "the node is stopping before it could store some outcomes and opt-outs from sites, so they may be \
                 lost; the outcomes cannot be recovered, but if opt_outs is above 0, load the recent opt-outs from \
                 your consent platform with `proffer import`"
            );
        }

        self.handle.shutdown().await;
        Ok(())
    }
}

/// Starts the node's cluster layer, and the HTTP interface on top of it.
async fn recover(
    composition: &Composition,
    (address, console_url): (SocketAddr, Option<String>),
    connections: Arc<Connections>,
    certificate_expiries: Arc<api::CertificateExpiries>,
    switch: &StartupSwitch<Interface>,
) -> anyhow::Result<(Handle, Interface)> {
    let peer = composition.peer;
    let advertise = composition.advertise.as_deref();
    let issuer =
        composition.jwks.clone().map(|jwks| follow(vec![jwks.file.clone()], move || jwks.read())).transpose()?;

    let disk: Arc<dyn Disk> = match &composition.data {
        Some(directory) => Arc::new(FileDisk::open(directory)?),
        None => Arc::new(MemoryDisk::default()),
    };

    let unbound = |error| bind::explain(&error, peer, "--peer HOST:PORT");
    let (network, peer): (Arc<dyn Network>, SocketAddr) = match composition.peer_files.clone() {
        None => {
            let network = TcpNetwork::listen(peer).await.map_err(unbound)?;
            let address = network.address()?;
            (Arc::new(network), address)
        }
        Some(files) => {
            let host = host_of(&composition.peer_address(peer))?;
            let expiries = Arc::clone(&certificate_expiries);
            let certificates = follow(files.all(), move || {
                let tls = files.read(&host)?;
                expiries.peers.store(files.pair.expiry()?, Ordering::Relaxed);
                Ok(tls)
            })?;
            let network = TlsNetwork::listen(peer, certificates).await.map_err(unbound)?;
            let address = network.address();
            (Arc::new(network), address)
        }
    };

    let offload = Arc::new(Threads::start(tokio::runtime::Handle::current())?);
    let slowdown = test_slowdown().unwrap_or(1);
    let mut config = cluster::Config {
        escrow_wait: composition.cluster.escrow_wait * slowdown,
        is_open: composition.first_key.is_open(),
        peer_address: composition.peer_address(peer),
        http_address: advertised(address, advertise),
        console_url,
        ..composition.cluster.clone()
    };

    let ports = ports(disk, network, offload.clone(), Arc::clone(&composition.clock));
    if let Some(discovery) = &composition.discovery {
        config.begin = discovery.begin(&config.peer_address, &ports).await?;
    }
    let handle = cluster::launch(config, ports).await?;
    switch.starting.know(handle.clone());

    let signing = Sha256::new().chain_update(TOKEN_KEY_CONTEXT).chain_update(handle.secret()).finalize().into();
    let token_keys = TokenKeys::new(TokenKey::new(1, &signing), Vec::new());
    let background = Some(offload.background().clone());
    let defaults = api::Config::new(Arc::clone(&composition.clock), Arc::new(SystemEntropy), offload, token_keys);
    let config = api::Config {
        request_timeout: defaults.request_timeout * slowdown,
        warning_timeout: defaults.warning_timeout * slowdown,
        read_back_timeout: defaults.read_back_timeout * slowdown,
        connections,
        background,
        rates: composition.rates,
        trusted_proxies: composition.trusted_proxies.clone(),
        has_tls: composition.certificate.is_some(),
        certificate_expiries,
        spans: composition.spans.clone(),
        issuer,
        ..defaults
    };
    let interface = api::interface(handle.clone(), config);

    let waiting = handle.clone();
    let settled = task::spawn(async move { waiting.wait_until_started().await });
    if timeout(SETTLE_MAX, settled).await.is_err() {
        tracing::warn!(
            reasons = ?handle.status().reasons,
            "the node is not ready after {SETTLE_MAX:?}, and serves what it can while it keeps trying; `reasons` \
             lists what it waits for. If this lasts, check that the other nodes are running and reachable"
        );
    }
    Ok((handle, interface))
}

/// Returns the static files that an address serves. Only the address that serves all endpoints has the Studio.
pub(crate) fn folders(composition: &Composition, role: ListenerRole) -> Vec<Folder> {
    let has_console = composition.has_console && role == ListenerRole::Whole;
    let console = has_console.then(|| Folder::console(composition.sign_in.as_ref()));
    [Some(Folder::client()), console, composition.has_shop.then(Folder::shop)].into_iter().flatten().collect()
}

/// Returns the advertised address of a listener at `bound`.
fn advertised(bound: SocketAddr, advertise: Option<&str>) -> String {
    match advertise {
        Some(host) if host.contains(':') && !host.starts_with('[') => format!("[{host}]:{}", bound.port()),
        Some(host) => format!("{host}:{}", bound.port()),
        None if bound.ip().is_unspecified() => {
            let local: IpAddr = if bound.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
            SocketAddr::new(local, bound.port()).to_string()
        }
        None => bound.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_address_serves_the_browser_client_and_only_a_demo_the_shop() {
        for has_shop in [false, true] {
            let served = folders(
                &Composition { has_shop, ..Composition::alone(([127, 0, 0, 1], 0).into()) },
                ListenerRole::Clients,
            );
            let has = |path| {
                served.iter().any(|folder| folder.answer(&hyper::Request::get(path).body(()).unwrap()).is_some())
            };
            assert_eq!([has("/web/v1/proffer.js"), has("/demo/shop")], [true, has_shop]);
        }
    }

    #[test]
    fn others_are_told_an_address_that_leads_here() {
        for (bound, advertise, expected) in [
            ("10.0.0.7:7070", None, "10.0.0.7:7070"),
            ("0.0.0.0:7070", None, "127.0.0.1:7070"),
            ("[::]:7070", None, "[::1]:7070"),
            ("0.0.0.0:7070", Some("node-1.internal"), "node-1.internal:7070"),
            ("[::]:7070", Some("fd00::7"), "[fd00::7]:7070"),
        ] {
            assert_eq!(advertised(bound.parse().unwrap(), advertise), expected, "{bound} {advertise:?}");
        }
    }
}
