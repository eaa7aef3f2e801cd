//! The network between hosts: ordered bytes, as the port promises, on ways that are cut, slow, lossy and reset, all drawn from the
//! seed. The harness moves its time; everything that arrives does so at the beginning of a millisecond.
//!
//! Under ordered bytes a lost packet is a late one: what is lost here comes after a retransmission, and what follows it waits. What is
//! cut comes when the way is open again, unless the connection was reset meanwhile: then it never does.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Context, Poll, Waker};

use proffer_cluster::ports::BoxFuture;
use proffer_cluster::ports::network::{Caller, Network, Stream};
use proffer_cluster::ports::testing::pipe::{Link, Pipe, PipeStream};

use super::seed::Draws;
use super::trace::Trace;

/// After this a lost packet is sent again, and each time it is lost again after twice as long.
const RETRANSMIT_MS: u64 = 200;

/// The properties of the link from one host to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Way {
    /// Nothing passes, and nothing tells so.
    pub is_cut: bool,
    /// A usual delay …
    pub delay_ms: u64,
    /// … and the longest of its tail.
    pub delay_ms_max: u64,
    /// Packets lost in a million.
    pub loss: u64,
    /// Connections reset in a million packets.
    pub reset: u64,
}

impl Way {
    /// As it is when nothing is wrong.
    pub const FINE: Way = Way { is_cut: false, delay_ms: 1, delay_ms_max: 8, loss: 0, reset: 0 };
}

/// Hosts and the ways between them. Clones share it.
#[derive(Clone)]
pub struct SimNetwork(Arc<Fabric>);

struct Fabric {
    state: Mutex<State>,
    draws: Draws,
    trace: Trace,
}

#[derive(Default)]
struct State {
    now_ms: u64,
    /// The host at each address.
    addresses: BTreeMap<String, usize>,
    listening: BTreeMap<usize, Listener>,
    ways: BTreeMap<(usize, usize), Way>,
    pipes: BTreeMap<u64, Weak<Pipe<SimLink>>>,
    /// The times at which pipes have something for their readers, each with its pipe.
    due: BTreeSet<(u64, u64)>,
    dials: BTreeMap<u64, Dial>,
    next: u64,
    delivered: u64,
    resets: u64,
    lost: u64,
}

/// The connections waiting to be accepted at a host, for one start of that host.
#[derive(Default)]
struct Listener {
    start: u64,
    waiting: VecDeque<Caller>,
    waker: Option<Waker>,
}

struct Dial {
    from: usize,
    to: String,
    due_ms: u64,
    result: Option<io::Result<Stream>>,
    waker: Option<Waker>,
}

/// The statistics of a network.
#[derive(Clone, Copy, Debug, Default)]
pub struct Seen {
    /// Pieces delivered.
    pub delivered: u64,
    /// Connections reset.
    pub resets: u64,
    /// Packets that had to be sent again.
    pub lost: u64,
}

impl SimNetwork {
    /// A network without hosts, all ways fine.
    pub fn new(seed: u64, trace: Trace) -> Self {
        SimNetwork(Arc::new(Fabric { state: Mutex::default(), draws: Draws::new(seed, "network", 0), trace }))
    }

    /// One start of a host that listens at an address.
    pub fn host(&self, number: usize, start: u64, address: &str) -> SimHost {
        let mut state = self.0.lock();
        state.addresses.insert(address.to_owned(), number);
        let before = state.listening.insert(number, Listener { start, ..Listener::default() });
        drop(state);
        // Streams say goodbye, and lock the network for that.
        drop(before);
        SimHost { number, start, fabric: Arc::clone(&self.0) }
    }

    /// The process of a host is gone. Those at the other ends learn of it, unless the whole machine is gone (`is_silent`).
    pub fn crash(&self, number: usize, is_silent: bool) {
        let mut state = self.0.lock();
        let listening = state.listening.remove(&number);
        let (own, others) = std::mem::take(&mut state.dials).into_iter().partition(|(_, dial)| dial.from == number);
        let own: BTreeMap<u64, Dial> = own;
        state.dials = others;
        let pipes = state.living(|link| link.from == number || link.to == number);
        drop(state);
        drop((listening, own));
        for pipe in pipes {
            if pipe.link.to == number || is_silent {
                pipe.lose_end();
            } else {
                pipe.end(true);
            }
        }
    }

    /// Moves the time on: what is due arrives.
    pub fn tick(&self, now_ms: u64) {
        let mut wakers = Vec::new();
        let mut state = self.0.lock();
        state.now_ms = now_ms;
        while let Some((due, number)) = state.due.first().copied().filter(|(due, _)| *due <= now_ms) {
            state.due.remove(&(due, number));
            if let Some(pipe) = state.pipes.get(&number).and_then(Weak::upgrade) {
                wakers.extend(pipe.take_reader());
            } else {
                state.pipes.remove(&number);
            }
        }
        let ready: Vec<u64> = state.dials.iter().filter(|(_, dial)| dial.due_ms <= now_ms).map(|(id, _)| *id).collect();
        for id in ready {
            wakers.extend(self.0.connect(&mut state, id));
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Changes the way from one host to another.
    pub fn change(&self, from: usize, to: usize, change: impl Fn(&mut Way)) {
        let mut state = self.0.lock();
        let way = state.ways.entry((from, to)).or_insert(Way::FINE);
        let was_cut = way.is_cut;
        change(way);
        let way = *way;
        if !was_cut || way.is_cut {
            return;
        }
        // What waited sets out now.
        let now = state.now_ms;
        for pipe in state.living(|link| link.from == from && link.to == to) {
            let due = now + 1 + self.0.draws.below(way.delay_ms_max);
            pipe.hold_until(due);
            state.due.insert((due, pipe.link.number));
        }
    }

    /// The way from one host to another.
    pub fn way(&self, from: usize, to: usize) -> Way {
        self.0.lock().way(from, to)
    }

    /// Breaks all connections between two hosts, at both ends, at once.
    pub fn reset(&self, one: usize, other: usize) {
        let mut state = self.0.lock();
        state.resets += 1;
        let between = |link: &SimLink| (link.from, link.to) == (one, other) || (link.from, link.to) == (other, one);
        let pipes = state.living(between);
        drop(state);
        pipes.iter().for_each(|pipe| pipe.reset());
    }

    /// Returns the statistics so far.
    pub fn seen(&self) -> Seen {
        let state = self.0.lock();
        Seen { delivered: state.delivered, resets: state.resets, lost: state.lost }
    }
}

impl State {
    fn way(&self, from: usize, to: usize) -> Way {
        self.ways.get(&(from, to)).copied().unwrap_or(Way::FINE)
    }

    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn living(&mut self, is_meant: impl Fn(&SimLink) -> bool) -> Vec<Arc<Pipe<SimLink>>> {
        self.pipes.retain(|_, pipe| pipe.strong_count() > 0);
        self.pipes.values().filter_map(Weak::upgrade).filter(|pipe| is_meant(&pipe.link)).collect()
    }
}

impl Fabric {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }

    /// Draws the delay of one transmission over a link.
    fn delay(&self, state: &mut State, way: Way) -> u64 {
        let mut delay = self.draws.heavy(way.delay_ms, way.delay_ms_max).max(1);
        let mut again = RETRANSMIT_MS;
        while way.loss > 0 && again < 8 * RETRANSMIT_MS && self.draws.happens(way.loss) {
            delay += again;
            again *= 2;
            state.lost += 1;
        }
        delay
    }

    /// A dial has arrived: answers it, or lets it wait for an open way.
    fn connect(self: &Arc<Self>, state: &mut State, id: u64) -> Vec<Waker> {
        let dial = &state.dials[&id];
        if dial.result.is_some() {
            return Vec::new();
        }
        let from = dial.from;
        let to = state.addresses.get(&dial.to).copied();
        if let Some(to) = to
            && (state.way(from, to).is_cut || state.way(to, from).is_cut)
        {
            let later = state.now_ms + 50 + self.draws.below(50);
            state.dials.get_mut(&id).expect("looked up above").due_ms = later;
            return Vec::new();
        }
        let listening = to.filter(|to| state.listening.contains_key(to));
        let mut wakers = Vec::new();
        let result = match listening {
            None => Err(io::Error::new(io::ErrorKind::ConnectionRefused, "nobody listens there")),
            Some(to) => {
                let [there, back] = [(from, to), (to, from)].map(|(from, to)| {
                    let pipe = Pipe::new(SimLink { number: state.number(), from, to, fabric: Arc::clone(self) });
                    state.pipes.insert(pipe.link.number, Arc::downgrade(&pipe));
                    pipe
                });
                let (near, far) = PipeStream::pair(there, back);
                let listener = state.listening.get_mut(&to).expect("looked up above");
                listener.waiting.push_back(Caller { stream: Box::new(far), from: format!("h{from}"), proof: None });
                wakers.extend(listener.waker.take());
                Ok(Box::new(near) as Stream)
            }
        };
        let dial = state.dials.get_mut(&id).expect("looked up above");
        dial.result = Some(result);
        wakers.extend(dial.waker.take());
        wakers
    }
}

/// One start of a host of a [`SimNetwork`].
pub struct SimHost {
    number: usize,
    start: u64,
    fabric: Arc<Fabric>,
}

/// Forgets the dial when its caller does.
struct Dialing<'a> {
    id: u64,
    fabric: &'a Fabric,
}

impl Drop for Dialing<'_> {
    fn drop(&mut self) {
        let dial = self.fabric.lock().dials.remove(&self.id);
        // A stream in it says goodbye, and locks the network for that.
        drop(dial);
    }
}

impl Network for SimHost {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Stream>> {
        Box::pin(async move {
            let id = {
                let mut state = self.fabric.lock();
                let id = state.number();
                let way = state.addresses.get(address).map_or(Way::FINE, |to| state.way(self.number, *to));
                let due_ms = state.now_ms + self.fabric.delay(&mut state, way) + self.fabric.delay(&mut state, way);
                let dial = Dial { from: self.number, to: address.to_owned(), due_ms, result: None, waker: None };
                state.dials.insert(id, dial);
                id
            };
            let dialing = Dialing { id, fabric: &self.fabric };
            poll_fn(|context| {
                let mut state = dialing.fabric.lock();
                match state.dials.get_mut(&id) {
                    // The host has crashed, and this with it.
                    None => Poll::Pending,
                    Some(dial) => match dial.result.take() {
                        Some(result) => Poll::Ready(result),
                        None => {
                            dial.waker = Some(context.waker().clone());
                            Poll::Pending
                        }
                    },
                }
            })
            .await
        })
    }

    fn accept(&self) -> BoxFuture<'_, io::Result<Caller>> {
        Box::pin(poll_fn(|context| {
            let mut state = self.fabric.lock();
            match state.listening.get_mut(&self.number).filter(|listener| listener.start == self.start) {
                Some(listener) => match listener.waiting.pop_front() {
                    Some(accepted) => Poll::Ready(Ok(accepted)),
                    None => {
                        listener.waker = Some(context.waker().clone());
                        Poll::Pending
                    }
                },
                None => Poll::Pending,
            }
        }))
    }
}

/// Carries one pipe with drawn delays and resets.
struct SimLink {
    number: u64,
    from: usize,
    to: usize,
    fabric: Arc<Fabric>,
}

impl Link for SimLink {
    type Time = u64;
    const CAPACITY: usize = 256 * 1024;

    fn is_cut(&self) -> bool {
        self.fabric.lock().way(self.from, self.to).is_cut
    }

    fn arrival(&self) -> u64 {
        let mut state = self.fabric.lock();
        let way = state.way(self.from, self.to);
        state.now_ms + self.fabric.delay(&mut state, way)
    }

    fn schedule(pipe: &Pipe<Self>, due: u64) {
        pipe.link.fabric.lock().due.insert((due, pipe.link.number));
    }

    fn poll_due(&self, due: u64, _: &mut Context<'_>) -> Poll<()> {
        // `SimNetwork::tick` wakes the reader.
        if due <= self.fabric.lock().now_ms { Poll::Ready(()) } else { Poll::Pending }
    }

    fn resets(&self) -> bool {
        let mut state = self.fabric.lock();
        let rate = state.way(self.from, self.to).reset;
        let resets = rate > 0 && self.fabric.draws.happens(rate);
        state.resets += u64::from(resets);
        resets
    }

    fn delivered(&self, bytes: &[u8]) {
        self.fabric.trace.saw(self.from, self.to, bytes);
        self.fabric.lock().delivered += 1;
    }
}
