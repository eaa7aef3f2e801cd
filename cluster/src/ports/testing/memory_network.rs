//! A network in memory whose links can be cut, slowed, silenced and refused, by name, on `tokio::time`.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, Sleep};

use super::pipe::{Link, Pipe, PipeStream};
use crate::ports::BoxFuture;
use crate::ports::network::{Caller, Network, Stream};

/// Maximum number of connections that wait to be accepted. Further dials are refused.
const BACKLOG_MAX: usize = 128;

/// The state of the one-way link from one host to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Way {
    silent: bool,
    refused: bool,
    delay: Duration,
}

/// An in-memory network of hosts and the links between them. Clones share the same network.
///
/// The network uses no randomness: on a paused clock, the same calls give the same run.
#[derive(Clone)]
pub struct MemoryNetwork {
    fabric: Arc<Fabric>,
}

struct Fabric {
    state: Mutex<State>,
    // Told at each change of a way: dials that wait for an open one look again.
    changed: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    hosts: BTreeMap<String, mpsc::Sender<Caller>>,
    ways: BTreeMap<(String, String), Way>,
    pipes: Vec<Weak<Pipe<MemoryLink>>>,
}

impl Default for MemoryNetwork {
    fn default() -> Self {
        Self::new()
    }
}

impl MemoryNetwork {
    /// Creates a network without hosts or faults.
    pub fn new() -> Self {
        let fabric = Fabric { state: Mutex::default(), changed: watch::Sender::new(0) };
        MemoryNetwork { fabric: Arc::new(fabric) }
    }

    /// Creates a host that listens at the address `name`, replacing any previous host at that address.
    pub fn host(&self, name: &str) -> MemoryHost {
        let (sender, incoming) = mpsc::channel(BACKLOG_MAX);
        lock(&self.fabric.state).hosts.insert(name.to_owned(), sender);
        MemoryHost {
            name: name.to_owned(),
            fabric: Arc::clone(&self.fabric),
            incoming: tokio::sync::Mutex::new(incoming),
        }
    }

    /// Silently blocks traffic from `from` to `to`, leaving connections half open. Written bytes are held back, and
    /// arrive after [`MemoryNetwork::heal`].
    pub fn silence(&self, from: &str, to: &str) {
        self.set(from, to, |way| way.silent = true);
    }

    /// Refuses new connections from `from` to `to`. Existing connections stay open.
    pub fn refuse(&self, from: &str, to: &str) {
        self.set(from, to, |way| way.refused = true);
    }

    /// Delays bytes from `from` to `to` by `delay`.
    pub fn slow(&self, from: &str, to: &str, delay: Duration) {
        self.set(from, to, |way| way.delay = delay);
    }

    /// Cuts two hosts off from each other: their connections break, and new ones are refused.
    pub fn cut(&self, one: &str, other: &str) {
        self.sever(one, other);
        self.refuse(one, other);
        self.refuse(other, one);
    }

    /// Breaks the connections between two hosts; they may dial again at once.
    pub fn sever(&self, one: &str, other: &str) {
        for (from, to) in [(one, other), (other, one)] {
            self.fabric.pipes(from, to).iter().for_each(|pipe| pipe.reset());
        }
    }

    /// Clears the faults of the links between two hosts, in both directions.
    pub fn heal(&self, one: &str, other: &str) {
        self.set(one, other, |way| *way = Way::default());
        self.set(other, one, |way| *way = Way::default());
    }

    fn set(&self, from: &str, to: &str, change: impl Fn(&mut Way)) {
        let mut state = lock(&self.fabric.state);
        let way = state.ways.entry((from.to_owned(), to.to_owned())).or_default();
        change(way);
        let way = *way;
        drop(state);
        for pipe in self.fabric.pipes(from, to) {
            *lock(&pipe.link.way) = way;
            pipe.wake();
        }
        self.fabric.changed.send_modify(|changes| *changes += 1);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no holder panics")
}

impl Fabric {
    /// Returns the open pipes from one host to another.
    fn pipes(&self, from: &str, to: &str) -> Vec<Arc<Pipe<MemoryLink>>> {
        let state = lock(&self.state);
        state
            .pipes
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|pipe| pipe.link.from == from && pipe.link.to == to)
            .collect()
    }

    /// Returns the states of the link from `from` to `to` and of the reverse link.
    fn ways(&self, from: &str, to: &str) -> (Way, Way) {
        let state = lock(&self.state);
        let way = |from: &str, to: &str| state.ways.get(&(from.to_owned(), to.to_owned())).copied().unwrap_or_default();
        (way(from, to), way(to, from))
    }

    async fn dial(&self, from: &str, to: &str) -> io::Result<Stream> {
        let refused = || io::Error::new(io::ErrorKind::ConnectionRefused, format!("{to} refuses connections"));
        let mut changed = self.changed.subscribe();
        loop {
            let (there, back) = self.ways(from, to);
            if !there.silent && !back.silent {
                tokio::time::sleep(there.delay + back.delay).await;
                break;
            }
            changed.changed().await.map_err(|_| refused())?;
        }
        let (there, back) = self.ways(from, to);
        if there.refused {
            return Err(refused());
        }
        let there = MemoryLink::pipe(from, to, there);
        let back = MemoryLink::pipe(to, from, back);
        let mut state = lock(&self.state);
        let host = state.hosts.get(to).cloned().ok_or_else(refused)?;
        state.pipes.retain(|pipe| pipe.strong_count() > 0);
        state.pipes.extend([&there, &back].map(Arc::downgrade));
        drop(state);
        let (near, far) = PipeStream::pair(there, back);
        host.try_send(Caller { stream: Box::new(far), from: from.to_owned(), proof: None }).map_err(|_| refused())?;
        Ok(Box::new(near))
    }
}

/// One host of a [`MemoryNetwork`].
pub struct MemoryHost {
    name: String,
    fabric: Arc<Fabric>,
    incoming: tokio::sync::Mutex<mpsc::Receiver<Caller>>,
}

impl Network for MemoryHost {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(self.fabric.dial(&self.name, address))
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Caller>> {
        Box::pin(async {
            match self.incoming.lock().await.recv().await {
                Some(accepted) => Ok(accepted),
                // Another host has the name now: nobody connects to this one any more.
                None => std::future::pending().await,
            }
        })
    }
}

/// A link of the in-memory network, which delivers one pipe's bytes after a fixed delay.
struct MemoryLink {
    from: String,
    to: String,
    way: Mutex<Way>,
    /// Wakes the reader at the next arrival.
    timer: Mutex<Pin<Box<Sleep>>>,
}

impl MemoryLink {
    fn pipe(from: &str, to: &str, way: Way) -> Arc<Pipe<Self>> {
        let timer = Mutex::new(Box::pin(tokio::time::sleep(Duration::ZERO)));
        Pipe::new(MemoryLink { from: from.to_owned(), to: to.to_owned(), way: Mutex::new(way), timer })
    }
}

impl Link for MemoryLink {
    type Time = Instant;
    const CAPACITY: usize = 64 * 1024;

    fn is_cut(&self) -> bool {
        lock(&self.way).silent
    }

    fn arrival(&self) -> Instant {
        Instant::now() + lock(&self.way).delay
    }

    fn schedule(pipe: &Pipe<Self>, _: Instant) {
        // The reader sets the timer itself.
        pipe.wake();
    }

    fn poll_due(&self, due: Instant, context: &mut Context<'_>) -> Poll<()> {
        if due <= Instant::now() {
            return Poll::Ready(());
        }
        let mut timer = lock(&self.timer);
        timer.as_mut().reset(due);
        timer.as_mut().poll(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::ports::testing::network_conformance::network_conformance;

    #[tokio::test(start_paused = true)]
    async fn the_network_in_memory_keeps_the_contract() {
        network_conformance(async || {
            let network = MemoryNetwork::new();
            [("a".to_owned(), network.host("a")), ("b".to_owned(), network.host("b"))]
        })
        .await;
    }

    async fn connected() -> (MemoryNetwork, Stream, Stream) {
        let network = MemoryNetwork::new();
        let a = network.host("a");
        let b = network.host("b");
        let near = a.dial("b").await.unwrap();
        let caller = b.accept().await.unwrap();
        assert_eq!(caller.from, "a");
        (network, near, caller.stream)
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_way_holds_bytes_and_ends_until_it_heals() {
        let (network, mut near, mut far) = connected().await;
        network.silence("a", "b");
        near.write_all(b"hello").await.unwrap();
        let mut read = [0; 5];
        let waited = tokio::time::timeout(Duration::from_secs(60), far.read_exact(&mut read)).await;
        waited.expect_err("nothing arrives");
        far.write_all(b"other").await.unwrap();
        near.read_exact(&mut read).await.expect("the other way is open");
        drop(near);
        network.heal("a", "b");
        far.read_exact(&mut read).await.unwrap();
        assert_eq!(&read, b"hello");
        assert_eq!(far.read(&mut read).await.unwrap(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_way_takes_its_time_and_a_cut_breaks() {
        let (network, mut near, mut far) = connected().await;
        network.slow("a", "b", Duration::from_millis(70));
        let start = Instant::now();
        near.write_all(b"hello").await.unwrap();
        let mut read = [0; 5];
        far.read_exact(&mut read).await.unwrap();
        assert_eq!(start.elapsed(), Duration::from_millis(70));
        network.cut("b", "a");
        assert_eq!(far.read(&mut read).await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        near.write_all(b"x").await.unwrap_err();
    }
}
