//! Connections to other nodes, as ordered byte streams.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};

use super::BoxFuture;

/// A bidirectional byte stream. See [`Network`].
pub trait Bytes: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Bytes for T {}

/// A connection to another node.
pub type Stream = Box<dyn Bytes>;

/// A check that returns true if the peer's certificate is valid for the given address.
pub type Proof = Box<dyn Fn(&str) -> bool + Send + Sync>;

/// An incoming connection from another node.
pub struct Caller {
    /// The connection to the caller.
    pub stream: Stream,
    /// The caller's address, for logs.
    pub from: String,
    /// Checks the address that the caller claims; `None` if every connected caller is trusted.
    pub proof: Option<Proof>,
}

/// The network through which a node reaches other nodes and is reached by them.
///
/// Contract:
/// * Bytes arrive in the order they were written, each once, or not at all: there are no gaps. A connection may end at any
///   moment, with an error or as if the other side had closed it, and what was written and not yet read is then lost.
/// * It may also fall silent: nothing arrives, nothing fails. Whoever needs to know sets a time.
/// * What is written waits in a buffer of bounded size; once that is full, writing waits for the reader. Bytes are on their way
///   after a flush.
/// * `shutdown` ends one direction: the other side reads what was written, then the end. Dropping a stream ends both.
/// * Both calls may be dropped before they are done: no connection that was accepted is lost by it.
///
/// The adapter decides who may connect. With certificates, it only connects to peers certified for the dialed address,
/// and reports which addresses each caller may claim. The handshake checks the rest ([`peers`](crate::transport)).
pub trait Network: Send + Sync + 'static {
    /// Connects to `address`, whose format depends on the adapter: `host:port` on a real network. Has no timeout.
    ///
    /// # Errors
    /// Nothing listens at the address, or the address is unreachable.
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>>;

    /// Waits for the next incoming connection. Only one task may wait at a time.
    ///
    /// # Errors
    /// If one connection failed, or resources ran out. The caller should pause briefly and accept again.
    fn accept(&self) -> BoxFuture<'_, io::Result<Caller>>;
}

/// A network without peers, for commands that work on a data directory while no node runs.
#[derive(Clone, Copy, Debug)]
pub struct NoNetwork;

impl Network for NoNetwork {
    fn dial<'a>(&'a self, _address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async { Err(io::ErrorKind::ConnectionRefused.into()) })
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Caller>> {
        Box::pin(std::future::pending())
    }
}
