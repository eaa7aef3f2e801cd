//! `proffer serve`: runs a node until it is told to stop.

use std::io::Write;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use clap::ArgAction;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use proffer_api::admission::proxies::{IpNet, parse_network};
use proffer_api::admission::rates::Rates;
use proffer_api::auth::key::KeyText;
use proffer_cluster::Timing;
use proffer_cluster::types::config::{Begin, Config, Durability, LogRetention, Reads};
use proffer_cluster::types::limits::{ERASE_WITHIN_S, SHARDS_MAX};
use proffer_engine::level::Level;
use proffer_engine::limits::LOG_DAYS_MAX;
use sd_notify::NotifyState;
use tokio::signal::unix::{SignalKind, signal};

use crate::adapters::clock::SystemClock;
use crate::compose::{Composition, Node, default_shards};
use crate::discovery::Discovery;
use crate::first_key::{DEV_KEY, FirstKey};
use crate::jwks::{Jwks, ProviderArgs};
use crate::secrets::read_key;
use crate::tls::{Pair, PeerFiles};

#[cfg(feature = "otel")]
use crate::spans::SpansArgs;

/// Arguments of `proffer serve`.
#[derive(Debug, clap::Args)]
pub struct ServeArgs {
    /// TOML file with these options: `listen = "10.0.0.1:7070"`. The command line and the environment (`PROFFER_LISTEN`) override it.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Address of the HTTP interface; port 0 picks a free one.
    #[arg(long, default_value = "127.0.0.1:7070", value_parser = super::parse_address)]
    pub listen: SocketAddr,
    /// Address for operators. If set, /cluster, /metrics and the Studio are served only there. It serves /api/v1 too.
    #[arg(long, value_name = "ADDR", value_parser = super::parse_address)]
    pub admin: Option<SocketAddr>,
    /// Serve the Studio at /console.
    #[arg(long, action = ArgAction::Set, value_parser = one_of(CONSOLE), default_value = "on")]
    pub console: bool,
    /// PEM certificate that enables TLS for clients. `proffer certs init` creates one. Changes to the file take effect within ten seconds.
    #[arg(long, value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// Private key for --tls-cert.
    #[arg(long, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Certificate for TLS between nodes. It must name the host that this node advertises. Set it on all nodes of a cluster or on none.
    #[arg(long, value_name = "FILE")]
    pub peer_cert: Option<PathBuf>,
    /// Private key for --peer-cert.
    #[arg(long, value_name = "FILE")]
    pub peer_key: Option<PathBuf>,
    /// Certificate of the authority that signs this cluster's node certificates. It must sign no others.
    #[arg(long, value_name = "FILE")]
    pub peer_ca: Option<PathBuf>,
    /// Allow connections without TLS where no certificate is given, even on addresses that other machines can reach. Use it only behind a proxy that
    /// terminates TLS, or on a private network.
    #[arg(long)]
    pub plain: bool,
    /// Address on which to listen for other nodes. Default: the --listen address, with its port raised by 100.
    #[arg(long, value_name = "ADDR", value_parser = super::parse_address)]
    pub peer: Option<SocketAddr>,
    /// Name or IP address under which other nodes reach this machine, if it listens on all of its addresses.
    #[arg(long, value_name = "HOST")]
    pub advertise: Option<String>,
    /// Address at which other nodes reach this node, if it differs from the address on which it listens for them: behind a proxy or NAT, or in a
    /// container.
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    pub advertise_peer: Option<String>,
    /// Create a new cluster if the data directory is empty; --dev implies it.
    #[arg(long, conflicts_with = "join")]
    pub bootstrap: bool,
    /// Join an existing cluster if the data directory is empty. Give the peer addresses of some of its nodes, separated by commas.
    #[arg(long, value_name = "PEER_ADDR", value_delimiter = ',')]
    pub join: Vec<String>,
    /// Peer addresses of all nodes, this one included, separated by commas. Give every node the same list. An empty node joins the others.
    /// The first one creates the cluster, once all others have answered that they are empty too.
    #[arg(long, value_name = "PEER_ADDR", value_delimiter = ',', value_parser = host_and_port, conflicts_with_all = ["bootstrap", "join"])]
    pub nodes: Vec<String>,
    /// Number of shards of a new cluster. `proffer cluster scale` raises it later [default: one for every four cores].
    #[arg(long, value_name = "N", conflicts_with = "join", value_parser = clap::value_parser!(u16).range(1..=i64::from(SHARDS_MAX)))]
    pub shards: Option<u16>,
    /// Failure zone of this node. Replicas are spread across zones.
    #[arg(long, value_name = "ZONE", default_value = "")]
    pub zone: String,
    /// Directory for this node's log and snapshots. It is created if missing. Only one node can use it at a time.
    #[arg(long, default_value = "proffer-data", conflicts_with = "ephemeral")]
    pub data: PathBuf,
    /// Durability of an acknowledged write: synced to disk, or only held in memory, by a majority of the shard's nodes.
    /// With `memory`, a node of a cluster copies its data from the other nodes at every start.
    #[arg(long, value_parser = one_of(DURABILITIES), default_value = "fsync")]
    pub durability: Durability,
    /// Method by which shard leaders confirm reads: a lease recently granted by a quorum, or a quorum check for each batch of reads.
    #[arg(long, value_parser = one_of(READS), default_value = "lease")]
    pub reads: Reads,
    /// Speed at which the cluster detects a failed node: `fast` for a single network, `slow` for nodes that are tens of milliseconds apart or on
    /// machines that stall. Use the same value on all nodes of a cluster.
    #[arg(long, value_parser = one_of(TIMINGS), default_value = "fast")]
    pub timing: Timing,
    #[command(flatten)]
    #[expect(missing_docs, reason = "clap would show the text as a group's help")]
    pub provider: ProviderArgs,
    /// Rate limit per client address on this node, in calls per second; also the burst size. Further calls get a 429. Do not use it behind a proxy.
    #[arg(long, value_name = "N")]
    pub address_rate: Option<NonZeroU32>,
    /// Rate limit per API key or token subject on this node, in calls per second; also the burst size.
    #[arg(long, value_name = "N")]
    pub key_rate: Option<NonZeroU32>,
    /// Networks of the proxies whose X-Forwarded-For names the visitors of sites. Without it, all visitors behind a proxy count as one address.
    #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = parse_network)]
    pub trusted_proxies: Vec<IpNet>,
    /// Memory limit of the node. Above 90 % of it, the node accepts no new customers or data [default: the memory of its container or machine].
    #[arg(long, value_name = "MIB")]
    pub memory_limit: Option<NonZeroU32>,
    /// Maximum time until an erased customer's data leaves this node's log and snapshots. The node writes snapshots four times in this period.
    #[arg(long, value_name = "SECONDS", default_value_t = ERASE_WITHIN_S, value_parser = clap::value_parser!(u64).range(4..=365 * 86_400))]
    pub erase_within: u64,
    /// Maximum size of the decision log on this node. The oldest records are dropped first [default: 4096, or 256 with --ephemeral].
    #[arg(long, value_name = "MIB")]
    pub log_size: Option<NonZeroU32>,
    /// Number of days for which this node keeps the decision log and traces. Reports are kept longer.
    #[arg(long, value_name = "DAYS", default_value_t = LogRetention::default().days, value_parser = clap::value_parser!(u16).range(1..=LOG_DAYS_MAX as i64))]
    pub log_days: u16,
    /// Highest feature level that this node uses. Set it to the cluster's level during an upgrade, to keep a rollback possible.
    #[arg(long, value_name = "LEVEL", default_value_t = Level::NEWEST.0, value_parser = clap::value_parser!(u32).range(1..=i64::from(Level::NEWEST.0)))]
    pub feature_level: u32,
    /// Report one feature level more than this build supports. For tests of upgrades.
    #[cfg(debug_assertions)]
    #[arg(long, hide = true)]
    pub pose_as_next_release: bool,
    /// Keep all data in memory only. A restart loses it.
    #[arg(long)]
    pub ephemeral: bool,
    /// Development mode: accept the well-known API key. Never use it on a network that others can reach.
    #[arg(long)]
    pub dev: bool,
    /// File with an administrator key for tenant `default`, from `proffer keys draw`. It gives access to a new cluster, or to one whose keys are lost.
    #[arg(long, value_name = "FILE")]
    pub admin_key_file: Option<PathBuf>,
    /// Options for exporting traces of individual calls.
    #[cfg(feature = "otel")]
    #[command(flatten)]
    pub spans: SpansArgs,
}

/// One accepted value of an option: the word on the command line, the parsed value and the help text.
type Choice<T> = (&'static str, T, &'static str);

const CONSOLE: &[Choice<bool>] =
    &[("on", true, "Serve the Studio at --admin, or else at --listen"), ("off", false, "Do not serve the Studio")];

const DURABILITIES: &[Choice<Durability>] = &[
    ("fsync", Durability::Fsync, "A majority has synced the write to disk"),
    ("memory", Durability::Memory, "A majority holds the write in memory"),
];

const READS: &[Choice<Reads>] = &[
    ("lease", Reads::Lease, "Use a read lease. It needs no message, but relies on clocks that run at the same rate"),
    ("quorum", Reads::Quorum, "Ask a quorum. It costs a round trip, but does not rely on clocks"),
];

const TIMINGS: &[Choice<Timing>] = &[
    ("fast", Timing::Fast, "Heartbeats every 50 ms, election timeout of 150 to 300 ms"),
    ("slow", Timing::Slow, "Heartbeats every 150 ms, election timeout of 500 to 1,000 ms"),
];

/// Returns a parser that accepts the words of `choices`, for types that cannot derive `clap::ValueEnum`.
fn one_of<T: Copy + Send + Sync + 'static>(choices: &'static [Choice<T>]) -> impl TypedValueParser<Value = T> {
    let words = PossibleValuesParser::new(choices.iter().map(|(word, _, help)| PossibleValue::new(*word).help(*help)));
    words.map(move |given| choices.iter().find(|(word, ..)| *word == given).expect("the word is one of the choices").1)
}

/// Default difference between a node's peer port and its HTTP port.
const PEER_PORT_OFFSET: u16 = 100;

impl ServeArgs {
    fn log_bytes(&self) -> u64 {
        let default = if self.ephemeral { LogRetention::IN_MEMORY } else { LogRetention::default() };
        self.log_size.map_or(default.bytes, |mib| u64::from(mib.get()) << 20)
    }

    fn first_key(&self) -> anyhow::Result<FirstKey> {
        match (&self.admin_key_file, self.dev) {
            (None, true) => Ok(FirstKey::Dev),
            (Some(_), true) => bail!(
                "--dev accepts the public development key, so it cannot be used with --admin-key-file (or \
                 PROFFER_ADMIN_KEY_FILE); remove one of them"
            ),
            (Some(file), false) => {
                let text = read_key(file)?;
                let file = file.display();
                let key = KeyText::read(&text);
                key.map(FirstKey::Admin).with_context(|| {
                    format!("{file} does not contain a valid API key; create one with `proffer keys draw > {file}`")
                })
            }
            (None, false) if !self.join.is_empty() || !self.is_empty()? => Ok(FirstKey::Kept),
            (None, false) => bail!(
                "a new cluster needs an administrator key; create one with `proffer keys draw > FILE` and add \
                 --admin-key-file FILE (or PROFFER_ADMIN_KEY_FILE), or use --dev to try Proffer out"
            ),
        }
    }

    fn begin(&self) -> anyhow::Result<Begin> {
        if !self.join.is_empty() {
            return Ok(Begin::Join(self.join.clone()));
        }
        if !self.nodes.is_empty() {
            // The other nodes' answers decide: see `Discovery`.
            return Ok(Begin::Neither);
        }
        if self.bootstrap || self.dev {
            return Ok(Begin::Bootstrap { shards: self.shards.unwrap_or_else(default_shards) });
        }
        if self.shards.is_some() {
            let remedy = if self.is_empty()? {
                "add --bootstrap to create a new cluster"
            } else {
                "remove it, and use `proffer cluster scale` to add shards to an existing cluster"
            };
            bail!("--shards applies only with --bootstrap or --nodes; {remedy}");
        }
        if self.is_empty()? {
            let place = if self.ephemeral { "memory".to_owned() } else { self.data.display().to_string() };
            bail!(
                "there is no data in {place}; add --bootstrap to create a new cluster, --join PEER_ADDR to join \
                 an existing one, or --dev --ephemeral to try Proffer without keeping data"
            );
        }
        Ok(Begin::Neither)
    }

    fn is_empty(&self) -> anyhow::Result<bool> {
        if self.ephemeral {
            return Ok(true);
        }
        match std::fs::read_dir(&self.data) {
            Ok(mut entries) => Ok(entries.next().is_none()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(true),
            Err(error) => {
                Err(error).with_context(|| format!("cannot read the --data directory {}", self.data.display()))
            }
        }
    }

    /// Returns the peer address: `--peer`, or the HTTP address with its port raised by 100. Port 0 stays 0.
    fn peer(&self) -> anyhow::Result<SocketAddr> {
        let port = match (self.peer, self.listen.port()) {
            (Some(peer), _) => return Ok(peer),
            (None, 0) => 0,
            (None, port) => {
                let port = port.checked_add(PEER_PORT_OFFSET);
                port.context("the default peer port, the --listen port plus 100, exceeds 65535; set --peer ADDR")?
            }
        };
        Ok(SocketAddr::new(self.listen.ip(), port))
    }

    /// Refuses to listen without TLS on an address that is not loopback, unless `--plain` or `--dev` is given.
    fn require_tls(&self, peer: SocketAddr) -> anyhow::Result<()> {
        let clients = (&self.tls_cert, "--tls-cert FILE and --tls-key FILE");
        let nodes = (&self.peer_cert, "--peer-cert FILE, --peer-key FILE and --peer-ca FILE");
        let addresses = [(Some(self.listen), clients), (self.admin, clients), (Some(peer), nodes)];
        for (address, (certificate, missing)) in addresses {
            let open = address.filter(|address| certificate.is_none() && !address.ip().is_loopback());
            if let Some(address) = open.filter(|_| !self.plain && !self.dev) {
                bail!(
                    "{address} is reachable from other machines, but has no TLS; \
                     add {missing} (`proffer certs init` creates the files), or --plain on a trusted network"
                );
            }
        }
        Ok(())
    }

    fn composition(&self) -> anyhow::Result<Composition> {
        let peer = self.peer()?;
        self.require_tls(peer)?;
        let is_advertised = self.advertise.is_some() || self.advertise_peer.is_some();
        if peer.ip().is_unspecified() && !is_advertised && !(self.join.is_empty() && self.nodes.is_empty()) {
            bail!(
                "other nodes cannot connect to the wildcard address {peer}; \
                 add --advertise HOST with this machine's name or IP address"
            );
        }

        let certificate = match (&self.tls_cert, &self.tls_key) {
            (Some(certificate), Some(key)) => Some(Pair { certificate: certificate.clone(), key: key.clone() }),
            (None, None) => None,
            _ => bail!(
                "--tls-cert and --tls-key must be set together; add the missing one (`proffer certs init` creates the \
                 files)"
            ),
        };

        let peer_files = match (&self.peer_cert, &self.peer_key, &self.peer_ca) {
            (Some(certificate), Some(key), Some(authority)) => {
                let pair = Pair { certificate: certificate.clone(), key: key.clone() };
                Some(PeerFiles { pair, authority: authority.clone() })
            }
            (None, None, None) => None,
            _ => bail!(
                "--peer-cert, --peer-key and --peer-ca must be set together; add the missing ones (`proffer certs \
                 init` creates the files)"
            ),
        };

        let jwks = self.provider.jwks()?;
        let sign_in = self.provider.sign_in()?;
        let begin = self.begin()?;
        Ok(Composition {
            listen: self.listen,
            admin: self.admin,
            has_console: self.console,
            has_shop: false,
            certificate,
            peer,
            peer_files,
            advertise: self.advertise.clone(),
            advertise_peer: self.advertise_peer.clone(),
            first_key: self.first_key()?,
            jwks,
            sign_in,
            clock: Arc::new(SystemClock),
            cluster: Config {
                begin,
                zone: self.zone.clone(),
                durability: self.durability,
                reads: self.reads,
                timing: self.timing,
                erase_within: Duration::from_secs(self.erase_within),
                decision_log: LogRetention { bytes: self.log_bytes(), days: self.log_days },
                #[cfg(debug_assertions)]
                level: Level(self.feature_level + u32::from(self.pose_as_next_release)),
                #[cfg(not(debug_assertions))]
                level: Level(self.feature_level),
                ..Config::default()
            },
            discovery: (!self.nodes.is_empty())
                .then(|| Discovery { nodes: self.nodes.clone(), shards: self.shards.unwrap_or_else(default_shards) }),
            data: (!self.ephemeral).then(|| self.data.clone()),
            rates: Rates { by_address: self.address_rate, by_key: self.key_rate },
            trusted_proxies: self.trusted_proxies.clone(),
            memory_limit: self.memory_limit.map(|mebibytes| u64::from(mebibytes.get()) << 20),
            #[cfg(feature = "otel")]
            spans: self.spans.following(),
            #[cfg(not(feature = "otel"))]
            spans: None,
        })
    }

    /// Checks that a node can start with these options.
    ///
    /// # Errors
    /// The first problem found.
    pub fn check(&self) -> anyhow::Result<()> {
        let composition = self.composition()?;
        composition.certificate.as_ref().map(Pair::check).transpose()?;
        composition.read_peer_files()?;
        composition.jwks.as_ref().map(Jwks::read).transpose()?;
        Ok(())
    }
}

/// Parses a `host:port` address that other nodes can connect to.
fn host_and_port(text: &str) -> Result<String, String> {
    let (host, port) = text.rsplit_once(':').ok_or("must be HOST:PORT")?;
    let is_bare_ipv6 = host.contains(':') && !host.starts_with('[');
    let port_is_good = port.parse::<u16>().is_ok_and(|port| port > 0);
    if host.is_empty() || is_bare_ipv6 || !port_is_good {
        return Err("must be HOST:PORT, with a port from 1 to 65535 and any IPv6 address in brackets".to_owned());
    }
    Ok(text.to_owned())
}

/// Runs `proffer serve`.
///
/// # Errors
/// When the options are invalid, the data directory cannot be recovered, or an address is in use.
pub async fn run(args: &ServeArgs) -> anyhow::Result<()> {
    // With a handler, a write beyond the file size limit fails as on a full disk. Without one, it ends the process.
    let _file_too_large = signal(SignalKind::from_raw(rustix::process::Signal::XFSZ.as_raw()))?;
    // In a container the node is process 1, which ignores signals without a handler.
    let mut stopped = pin!(stop_signal());

    let mut node = tokio::select! {
        biased;
        node = Node::start(args.composition()?) => node?,
        stopped = &mut stopped => {
            stopped?;
            eprintln!("the node received a stop signal during startup, and exits");
            // Recovery cannot be canceled, but it tolerates a crash at any point.
            std::process::exit(0)
        }
    };

    announce(&node, args.dev)?;
    notify_systemd(NotifyState::Ready);
    if let Some((asked, shards)) = args.shards.zip(node.shards())
        && asked != shards
    {
        let remedy = if asked > shards { "use `proffer cluster scale` to add shards" } else { "remove the option" };
        tracing::warn!(
            "--shards {asked} is ignored, because the cluster already exists with a shard count of {shards}; {remedy}"
        );
    }
    if let Some(url) = &node.console_url {
        eprintln!("the Studio is at {url}");
    }

    let refused = tokio::select! {
        biased;
        stopped = stopped => stopped.map(|()| None)?,
        refused = node.refused() => Some(refused),
    };

    notify_systemd(NotifyState::Stopping);
    eprintln!("stopping: refusing new requests and finishing those in progress");
    node.stop().await?;
    refused.map_or(Ok(()), Err)
}

/// Reports the node's state to systemd, if systemd has started it.
fn notify_systemd(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(
            %error,
            "cannot report the node's state to systemd; check the unit's Type and NotifyAccess settings"
        );
    }
}

/// Prints the node's addresses, and a warning if it accepts the development key.
pub fn announce(node: &Node, dev: bool) -> anyhow::Result<()> {
    if dev {
        eprintln!("development mode: anyone who reaches this port has all rights with the API key {DEV_KEY}");
    }
    let mut out = std::io::stdout().lock();
    writeln!(out, "listening on {}", node.url)?;
    if let Some(url) = &node.admin_url {
        writeln!(out, "operators are served on {url}")?;
    }
    Ok(out.flush()?)
}

/// Resolves at SIGINT or SIGTERM, even if the signal arrives before the future is awaited.
pub fn stop_signal() -> impl Future<Output = anyhow::Result<()>> {
    let signals = [SignalKind::interrupt(), SignalKind::terminate()].map(signal);
    async move {
        let [interrupt, terminate] = signals;
        let mut interrupt = interrupt?;
        let mut terminate = terminate?;
        tokio::select! {
            biased;
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use proffer_cluster::ports::testing::SeededEntropy;
    use proffer_engine::time::Timestamp;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        serve: ServeArgs,
    }

    fn parse(line: &str) -> anyhow::Result<ServeArgs> {
        Ok(Line::try_parse_from(["serve"].into_iter().chain(line.split_whitespace()))?.serve)
    }

    fn first_key(dev: bool, admin_key_file: Option<PathBuf>) -> anyhow::Result<FirstKey> {
        ServeArgs { dev, admin_key_file, ..parse("--ephemeral").unwrap() }.first_key()
    }

    fn begin(line: &str) -> Result<Begin, String> {
        parse(line).and_then(|args| args.begin()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_cluster_is_founded_or_joined_and_never_by_accident() {
        let empty = tempfile::tempdir().unwrap();
        let full = tempfile::tempdir().unwrap();
        std::fs::write(full.path().join("identity"), "").unwrap();
        let empty = empty.path().display();
        let full = full.path().display();
        assert_eq!(begin("--bootstrap"), Ok(Begin::Bootstrap { shards: default_shards() }));
        assert_eq!(begin("--dev --shards 4"), Ok(Begin::Bootstrap { shards: 4 }));
        let join = |addresses: &[&str]| Ok(Begin::Join(addresses.iter().map(ToString::to_string).collect()));
        assert_eq!(begin("--dev --join a:1,b:2 --join c:3"), join(&["a:1", "b:2", "c:3"]));
        assert_eq!(begin(&format!("--data {full}")), Ok(Begin::Neither));
        for line in [format!("--data {empty}"), format!("--data {empty}/not-there"), "--ephemeral".to_owned()] {
            let output = begin(&line).unwrap_err();
            assert!(output.contains("--bootstrap") && output.contains("--join PEER_ADDR"), "{output}");
        }
        assert!(begin(&format!("--data {full} --shards 4")).unwrap_err().contains("--bootstrap"));
        for line in ["--bootstrap --join a:1", "--join a:1 --shards 4", "--bootstrap --shards 0", "--dev --shards 257"]
        {
            assert!(begin(line).is_err(), "{line}");
        }
    }

    #[test]
    fn the_port_for_other_nodes_lies_a_hundred_above() {
        let peer = |line: &str| parse(line).and_then(|args| args.peer()).map(|peer| peer.to_string());
        assert_eq!(peer("").unwrap(), "127.0.0.1:7170");
        assert_eq!(peer("--listen 0.0.0.0:80").unwrap(), "0.0.0.0:180");
        assert_eq!(peer("--listen 127.0.0.1:0").unwrap(), "127.0.0.1:0");
        assert_eq!(peer("--peer 10.0.0.1:9").unwrap(), "10.0.0.1:9");
        assert!(peer("--listen 127.0.0.1:65500").unwrap_err().to_string().contains("--peer"));
    }

    #[test]
    fn a_public_address_needs_tls_unless_plain_or_dev_is_set() {
        let outcome =
            |line: &str| parse(line).and_then(|args| args.require_tls(args.peer()?)).map_err(|error| error.to_string());
        for fine in [
            "",
            "--listen 0.0.0.0:1 --dev",
            "--listen 0.0.0.0:1 --plain",
            "--listen 0.0.0.0:1 --peer 127.0.0.1:2 --tls-cert c --tls-key k",
            "--listen 0.0.0.0:1 --tls-cert c --tls-key k --peer-cert c --peer-key k --peer-ca a",
        ] {
            assert_eq!(outcome(fine), Ok(()), "{fine}");
        }
        assert!(outcome("--listen 10.0.0.1:1 --peer 127.0.0.1:2").unwrap_err().contains("--tls-cert"));
        assert!(outcome("--admin 10.0.0.1:1").unwrap_err().contains("--tls-cert"));
        assert!(outcome("--peer 10.0.0.1:1").unwrap_err().contains("--peer-cert"));
        for part in ["--tls-cert c", "--tls-key k", "--peer-cert c --peer-key k", "--peer-ca a", "--jwks f"] {
            let outcome = parse(part).unwrap().composition().map(drop).unwrap_err().to_string();
            assert!(outcome.contains("must be set together"), "{part}: {outcome}");
        }
    }

    #[test]
    fn what_others_are_told_has_a_host_and_a_port() {
        let outcome = |line: &str| parse(line).map(|args| args.composition().unwrap().advertise_peer);
        assert_eq!(outcome("--dev").unwrap(), None);
        for good in ["node-1.internal:7170", "10.0.0.1:1", "[fd00::7]:7170"] {
            assert_eq!(outcome(&format!("--dev --advertise-peer {good}")).unwrap().as_deref(), Some(good));
        }
        for bad in ["node-1", "node-1:", ":7170", "node-1:0", "node-1:70000", "fd00::7:7170"] {
            assert!(outcome(&format!("--dev --advertise-peer {bad}")).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_node_that_joins_needs_no_key_of_its_own() {
        assert!(matches!(parse("--join a:1").unwrap().first_key(), Ok(FirstKey::Kept)));
        assert!(matches!(parse("--join a:1 --dev").unwrap().first_key(), Ok(FirstKey::Dev)));
    }

    #[test]
    fn a_new_cluster_needs_either_dev_or_a_valid_admin_key() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let drawn = KeyText::draw(Timestamp(5), &SeededEntropy::new(1));
        std::fs::write(file.path(), format!("{}\n", drawn.as_str())).unwrap();
        let key = Some(file.path().to_owned());
        assert!(matches!(first_key(true, None), Ok(FirstKey::Dev)));
        assert!(matches!(first_key(false, key.clone()), Ok(FirstKey::Admin(key)) if key == drawn));
        assert!(first_key(true, key.clone()).unwrap_err().to_string().contains("PROFFER_ADMIN_KEY_FILE"));
        assert!(first_key(false, None).unwrap_err().to_string().contains("--admin-key-file FILE"));
        std::fs::write(file.path(), "0123456789abcdef0123456789abcdef\n").unwrap();
        assert!(first_key(false, key).unwrap_err().to_string().contains("proffer keys draw"));
    }

    #[test]
    fn a_node_that_has_data_needs_no_key_any_more() {
        let data = tempfile::tempdir().unwrap();
        std::fs::write(data.path().join("identity"), "").unwrap();
        let args = parse(&format!("--data {}", data.path().display())).unwrap();
        assert!(matches!(args.first_key(), Ok(FirstKey::Kept)));
    }
}
