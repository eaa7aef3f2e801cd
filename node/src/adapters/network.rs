//! TCP between nodes.

use std::io;
use std::net::SocketAddr;

use proffer_cluster::ports::BoxFuture;
use proffer_cluster::ports::network::{Caller, Network, Stream};
use tokio::net::{TcpListener, TcpStream};

/// Plain TCP without Nagle's delay. Addresses are `host:port`.
///
/// Peers are not authenticated, so use it only on a trusted network.
#[derive(Debug)]
pub struct TcpNetwork {
    listener: TcpListener,
}

impl TcpNetwork {
    /// Listens at `address`.
    ///
    /// # Errors
    /// When the address cannot be bound.
    pub async fn listen(address: SocketAddr) -> io::Result<Self> {
        Ok(TcpNetwork { listener: TcpListener::bind(address).await? })
    }

    /// Returns the listening address, with the assigned port if port 0 was requested.
    ///
    /// # Errors
    /// When the system call fails.
    pub fn address(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

impl Network for TcpNetwork {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move { stream(TcpStream::connect(address).await?) })
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Caller>> {
        Box::pin(async {
            let (accepted, from) = self.listener.accept().await?;
            Ok(Caller { stream: stream(accepted)?, from: from.to_string(), proof: None })
        })
    }
}

fn stream(stream: TcpStream) -> io::Result<Stream> {
    // Frames are written whole: waiting for more would only delay heartbeats.
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use proffer_cluster::ports::testing::SeededEntropy;
    use proffer_cluster::ports::testing::network_conformance::network_conformance;
    use proffer_cluster::transport::{Class, Hello, PeerAdmission, Peers, PeersConfig, Request, Service};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(90);

    async fn node() -> (String, TcpNetwork) {
        let network = TcpNetwork::listen(([127, 0, 0, 1], 0).into()).await.unwrap();
        (network.address().unwrap().to_string(), network)
    }

    #[tokio::test]
    async fn tcp_keeps_the_contract() {
        network_conformance(async || [node().await, node().await]).await;
    }

    struct Open;

    impl PeerAdmission for Open {
        fn about(&self) -> Vec<u8> {
            Vec::new()
        }

        fn judge(&self, _: &Hello, _: bool) -> Result<(), String> {
            Ok(())
        }
    }

    impl Service for Open {
        fn serve(&self, _: &Hello, mut request: Request) -> BoxFuture<'static, Vec<u8>> {
            request.body.reverse();
            Box::pin(std::future::ready(request.body))
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn nodes_talk_and_browsers_are_told() {
        let mut nodes = Vec::new();
        for id in 1..=2 {
            let (address, network) = node().await;
            let defaults = PeersConfig::new(Some(1), id, id.into(), 1, &address);
            let config = PeersConfig { silence: PATIENCE, dial_within: PATIENCE, ..defaults };
            let entropy = Arc::new(SeededEntropy::new(id));
            nodes.push((address, Peers::start(config, Arc::new(network), entropy, Arc::new(Open), Arc::new(Open))));
        }
        let [(_, first), (address, _second)] = &nodes[..] else { panic!("two nodes") };
        first.set_route(2, address);
        for bytes in [0, 3, 100_000, 5_000_000] {
            let body: Vec<u8> = (0..=255).cycle().take(bytes).collect();
            let mut answer = first.ask(2, Class::Call, body.clone(), PATIENCE).await.unwrap();
            answer.reverse();
            assert!(answer == body, "{bytes} bytes come back");
        }
        let mut browser = TcpStream::connect(address).await.unwrap();
        browser.write_all(b"GET / HTTP/1.1\r\nHost: here\r\n\r\n").await.unwrap();
        let mut response = String::new();
        browser.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 400 "), "{response}");
    }
}
