//! TLS between nodes. Each side presents a certificate for its own address, signed by the cluster's authority.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use arc_swap::ArcSwap;
use proffer_api::admission::connections::Connections;
use proffer_cluster::ports::BoxFuture;
use proffer_cluster::ports::network::{Caller, Network, Proof, Stream};
use proffer_cluster::transport::refusals::RefusalLog;
use proffer_cluster::types::task;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::limits::{PEER_HANDSHAKE_TIMEOUT, PEER_HANDSHAKES_MAX};
use crate::tls::PeerTls;

/// The network between nodes, over mutually authenticated TLS.
/// Addresses are `host:port`.
pub struct TlsNetwork {
    address: SocketAddr,
    certificates: Arc<ArcSwap<PeerTls>>,
    callers: Mutex<mpsc::Receiver<io::Result<Caller>>>,
    accepting: AbortHandle,
}

impl TlsNetwork {
    /// Listens at `address`. Each connection uses the certificates that are current when it opens.
    ///
    /// # Errors
    /// When the address cannot be bound.
    pub async fn listen(address: SocketAddr, certificates: Arc<ArcSwap<PeerTls>>) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        let (sender, callers) = mpsc::channel(1);
        let accepting = task::spawn(accept(listener, Arc::clone(&certificates), sender)).abort_handle();
        Ok(TlsNetwork { address, certificates, callers: Mutex::new(callers), accepting })
    }

    /// Returns the listening address, with the assigned port if port 0 was requested.
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

impl Drop for TlsNetwork {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

impl Network for TlsNetwork {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let host = host_of(address)?;
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            let connector = TlsConnector::from(Arc::clone(&self.certificates.load().dials));
            let stream: Stream = Box::new(connector.connect(host, stream).await?);
            Ok(stream)
        })
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Caller>> {
        Box::pin(async {
            match self.callers.lock().await.recv().await {
                Some(caller) => caller,
                // The task that accepts ends with this.
                None => std::future::pending().await,
            }
        })
    }
}

/// Accepts connections and runs their TLS handshakes concurrently, so that a slow peer delays no other.
async fn accept(listener: TcpListener, certificates: Arc<ArcSwap<PeerTls>>, callers: mpsc::Sender<io::Result<Caller>>) {
    let mut handshakes = JoinSet::new();
    let slots = Arc::new(Connections::new(PEER_HANDSHAKES_MAX));
    let refusals = Arc::new(RefusalLog::default());

    loop {
        let accepted = tokio::select! {
            biased;
            Some(_) = handshakes.join_next(), if !handshakes.is_empty() => continue,
            accepted = listener.accept() => accepted,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            // Who waits for callers knows to pause.
            Err(error) => match callers.send(Err(error)).await {
                Ok(()) => continue,
                Err(_) => return,
            },
        };

        let Some(slot) = slots.take(from.ip()) else {
            refusals.note(
                from,
                "too many TLS handshakes are in progress; nodes retry automatically, but allow only the cluster's \
                 nodes to reach the peer port",
            );
            continue;
        };

        let refusals = Arc::clone(&refusals);
        let acceptor = TlsAcceptor::from(Arc::clone(&certificates.load().accepts));
        let callers = callers.clone();
        task::spawn_in(&mut handshakes, async move {
            match timeout(PEER_HANDSHAKE_TIMEOUT, handshake(&acceptor, stream, from)).await {
                // Nobody accepts any more if the node ends.
                Ok(Ok(caller)) => drop(callers.send(Ok(caller)).await),
                Ok(Err(error)) => refusals.note(
                    from,
                    format!(
                        "the TLS handshake failed: {error}; if the caller is one of your nodes, give both nodes an \
                         unexpired --peer-cert signed by the same --peer-ca, and otherwise block the caller from this \
                         port"
                    ),
                ),
                // Probes of the port do so, and nodes that start on a busy machine.
                Err(_) => {
                    tracing::debug!(
                        %from,
                        "refused a peer's connection: the TLS handshake timed out, which is normal for port probes; \
                         nodes retry"
                    )
                }
            }
            drop(slot);
        });
    }
}

async fn handshake(acceptor: &TlsAcceptor, stream: TcpStream, from: SocketAddr) -> io::Result<Caller> {
    stream.set_nodelay(true)?;
    let stream = acceptor.accept(stream).await?;
    let presented = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let presented =
        presented.ok_or_else(|| io::Error::other("the caller sent no TLS certificate"))?.clone().into_owned();
    Ok(Caller { stream: Box::new(stream), from: from.to_string(), proof: Some(proof(presented)) })
}

fn proof(presented: CertificateDer<'static>) -> Proof {
    Box::new(move |address| {
        let (Ok(host), Ok(certificate)) = (host_of(address), ParsedCertificate::try_from(&presented)) else {
            return false;
        };
        verify_server_name(&certificate, &host).is_ok()
    })
}

/// Returns the host of a `host:port` address.
///
/// # Errors
/// When the address has no valid host.
pub fn host_of(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let named = ServerName::try_from(host.to_owned());
    named.map_err(|_| {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!(
                "{host:?} is not a valid host name or IP address; correct it in --advertise-peer, --join or --nodes"
            ),
        )
    })
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proffer_cluster::ports::testing::network_conformance::network_conformance;
    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::adapters::clock::tick_while_idle;
    use crate::cli::certs::make;
    use crate::tls::{Pair, PeerFiles};

    fn files(directory: &Path, name: &str) -> PeerFiles {
        let path = |name: &str| directory.join(name);
        let pair = Pair { certificate: path(&format!("{name}.pem")), key: path(&format!("{name}-key.pem")) };
        PeerFiles { pair, authority: path("ca.pem") }
    }

    async fn node(directory: &Path, name: &str) -> (String, TlsNetwork) {
        let certificates =
            Arc::new(ArcSwap::from_pointee(files(directory, name).read(&host_of("localhost:1").unwrap()).unwrap()));
        let network = TlsNetwork::listen(([127, 0, 0, 1], 0).into(), certificates).await.unwrap();
        (network.address().to_string(), network)
    }

    #[tokio::test(start_paused = true)]
    async fn tls_keeps_the_contract() {
        tick_while_idle();
        let directory = tempfile::tempdir().unwrap();
        make(directory.path(), &["a".to_owned(), "b".to_owned()], 9).unwrap();
        network_conformance(async || [node(directory.path(), "a").await, node(directory.path(), "b").await]).await;
    }

    #[tokio::test]
    async fn silent_strangers_do_not_keep_a_node_from_its_handshake() {
        let directory = tempfile::tempdir().unwrap();
        make(directory.path(), &["a".to_owned(), "b".to_owned()], 9).unwrap();
        let (address, _a) = node(directory.path(), "a").await;
        let (_, b) = node(directory.path(), "b").await;
        // While a blocking task runs, paused time stands still: no stranger times out.
        tokio::time::pause();
        let (_done, waiting) = std::sync::mpsc::channel::<()>();
        let patience = tokio::runtime::Handle::current()
            .spawn_blocking(move || waiting.recv_timeout(std::time::Duration::from_secs(90)));
        let mut strangers = Vec::new();
        for _ in 0..PEER_HANDSHAKES_MAX + 10 {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
            strangers.push(socket.connect(address.parse().unwrap()).await.unwrap());
        }
        b.dial(&address).await.unwrap();
        assert!(!patience.is_finished(), "the node waited for a stranger's place");
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_can_be_the_hosts_of_its_certificate_and_no_other() {
        tick_while_idle();
        let directory = tempfile::tempdir().unwrap();
        make(directory.path(), &["a".to_owned(), "b.internal,10.0.0.7".to_owned()], 9).unwrap();
        let (address, a) = node(directory.path(), "a").await;
        let (_, b) = node(directory.path(), "b.internal").await;
        let (dialed, accepted) = tokio::join!(b.dial(&address), a.accept());
        dialed.unwrap();
        let proof = accepted.unwrap().proof.unwrap();
        for (claimed, is_proven) in [
            ("b.internal:7170", true),
            ("10.0.0.7:1", true),
            ("localhost:7170", true),
            ("a:7170", false),
            ("10.0.0.8:7170", false),
            ("", false),
        ] {
            assert_eq!(proof(claimed), is_proven, "{claimed:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn who_shows_no_certificate_or_one_of_another_authority_does_not_get_in() {
        tick_while_idle();
        let directory = tempfile::tempdir().unwrap();
        let other = tempfile::tempdir().unwrap();
        make(directory.path(), &["a".to_owned()], 9).unwrap();
        make(other.path(), &["a".to_owned()], 9).unwrap();
        let (address, a) = node(directory.path(), "a").await;
        let (_, stranger) = node(other.path(), "a").await;
        let error = stranger.dial(&address).await.err().expect("its authority is unknown there");
        assert!(error.to_string().contains("certificate"), "{error}");
        let mut plain = TcpStream::connect(&address).await.unwrap();
        tokio::io::AsyncWriteExt::write_all(&mut plain, b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        let mut response = Vec::new();
        plain.read_to_end(&mut response).await.unwrap();
        assert!(!response.starts_with(b"HTTP"), "nobody talks to it");
        // Whoever trusts this authority and has no certificate of it hears that only when it reads.
        let trusting = crate::tls::trusting(Some(&directory.path().join("ca.pem"))).unwrap();
        let host = ServerName::try_from("localhost").unwrap();
        let stream = TcpStream::connect(&address).await.unwrap();
        if let Ok(mut stream) = TlsConnector::from(Arc::new(trusting)).connect(host, stream).await {
            stream.read_u8().await.expect_err("it is turned away");
        }
        let waited = timeout(std::time::Duration::from_millis(100), a.accept()).await;
        assert!(waited.is_err(), "none of them gets in");
    }
}
