//! Outgoing links: one for each peer and lane, redialed when it fails.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout, timeout_at};

use super::connection::converse;
use super::framing::Ended;
use super::greet::{Met, introduce};
use super::requests::Requests;
use super::{Common, Lane, Standing, Unreached};
use crate::types::limits::PEER_START_GRACE_MS;
use crate::types::remedy;
use crate::types::task;

/// A connection that lasted this long counts as healthy, and resets the delay before redialing.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// A peer and its two links.
pub(super) struct Node {
    pub(super) route: watch::Sender<Option<String>>,
    pub(super) standing: watch::Sender<Standing>,
    control: Link,
    bulk: Link,
    peer_is_up: Arc<Notify>,
}

struct Link {
    state: Arc<watch::Sender<State>>,
    wanted: Arc<Notify>,
    task: AbortHandle,
}

#[derive(Clone)]
enum State {
    /// The link is not connected yet, and has not failed.
    Starting,
    Up(Arc<Requests>),
    Down(String),
}

impl Node {
    pub(super) fn new(common: &Arc<Common>, node: u64) -> Self {
        let route = watch::Sender::new(None);
        let standing = watch::Sender::new(Standing::default());
        let peer_is_up = Arc::new(Notify::new());

        let link = |lane| {
            let state = Arc::new(watch::Sender::new(State::Down(NO_ADDRESS.to_owned())));
            let wanted = Arc::new(Notify::new());
            let dialer = Dialer {
                common: Arc::clone(common),
                node,
                lane,
                route: route.subscribe(),
                state: Arc::clone(&state),
                wanted: Arc::clone(&wanted),
                peer_is_up: Arc::clone(&peer_is_up),
                standing: standing.clone(),
            };
            Link { state, wanted, task: task::spawn(dialer.keep()).abort_handle() }
        };

        let control = link(Lane::Control);
        let bulk = link(Lane::Bulk);
        Node { route, standing, control, bulk, peer_is_up }
    }

    /// Signals that the peer is alive, which ends any delay before it is redialed.
    pub(super) fn note_peer_is_up(&self) {
        self.peer_is_up.notify_waiters();
    }

    /// Returns the lane's request channel, waiting until `deadline` for the link to connect.
    pub(super) async fn requests(&self, lane: Lane, deadline: Instant) -> Result<Arc<Requests>, Unreached> {
        let link = match lane {
            Lane::Control => &self.control,
            Lane::Bulk => &self.bulk,
        };
        link.wanted.notify_one();
        let mut states = link.state.subscribe();
        loop {
            let state = states.borrow_and_update().clone();
            match state {
                State::Up(requests) => return Ok(requests),
                State::Down(reason) => return Err(Unreached::Unreachable(reason)),
                State::Starting => {}
            }
            match timeout_at(deadline, states.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return Err(Unreached::Unreachable("the node is closing the connection".to_owned())),
                Err(_) => return Err(Unreached::Unreachable("the peer is not connected yet".to_owned())),
            }
        }
    }

    /// Restarts both links at the given address, if it differs from the current one.
    pub(super) fn set_route(&self, address: &str) {
        self.route.send_if_modified(|route| {
            let is_new = route.as_deref() != Some(address);
            if is_new {
                *route = Some(address.to_owned());
                // Before the keepers can see the address: what they find there must not be overwritten.
                for link in [&self.control, &self.bulk] {
                    link.state.send_replace(State::Starting);
                }
            }
            is_new
        });
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        for link in [&self.control, &self.bulk] {
            link.task.abort();
            link.state.send_replace(State::Down("the node is closing the connection".to_owned()));
        }
    }
}

pub(super) const NO_ADDRESS: &str = "the peer's address is not known yet";

/// The task that keeps one link up.
struct Dialer {
    common: Arc<Common>,
    node: u64,
    lane: Lane,
    route: watch::Receiver<Option<String>>,
    state: Arc<watch::Sender<State>>,
    wanted: Arc<Notify>,
    peer_is_up: Arc<Notify>,
    standing: watch::Sender<Standing>,
}

impl Dialer {
    async fn keep(mut self) {
        let common = Arc::clone(&self.common);
        let config = &common.config;
        let mut back_off = config.back_off_min;
        let mut logged = String::new();
        let created = Instant::now();

        loop {
            if self.lane == Lane::Bulk {
                self.wanted.notified().await;
            }
            let Some(address) = self.address().await else { return };

            let mut moved = self.route.clone();
            let start = Instant::now();
            let dialed = tokio::select! {
                biased;
                dialed = timeout(config.dial_within, self.open(&address)) => dialed,
                _ = moved.changed() => Ok(Err(Ended::Replaced)),
            };
            let (was_up, ended) = match dialed {
                Ok(Ok(met)) => (true, self.talk(met).await),
                Ok(Err(ended)) => (false, ended),
                Err(_) => (false, Ended::Silent(config.dial_within)),
            };

            let was_stable = (was_up && start.elapsed() >= STABLE_AFTER) || matches!(ended, Ended::Replaced);
            if was_stable {
                back_off = config.back_off_min;
            } else if let Ended::Refused(reason) = &ended {
                common.peer_admission.refused(reason);
                back_off = config.back_off_max;
            }

            let reason = ended.to_string();
            let may_be_starting =
                created.elapsed() < Duration::from_millis(PEER_START_GRACE_MS) && !matches!(ended, Ended::Refused(_));
            if was_up || logged != reason && !may_be_starting {
                tracing::warn!(
                    peer = self.node,
                    lane = ?self.lane,
                    address,
                    reason = remedy::or_default(&reason, "check that the peer is up and its --peer port is reachable"),
                    "a peer is not connected, and this node keeps trying"
                );
                logged.clone_from(&reason);
            }

            // After a sound connection calls wait for the next; otherwise there is no reason to hope.
            self.state.send_replace(if was_stable { State::Starting } else { State::Down(reason) });
            tokio::select! {
                biased;
                changed = self.route.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    back_off = config.back_off_min;
                    self.state.send_replace(State::Starting);
                }
                () = self.peer_is_up.notified() => back_off = config.back_off_min,
                () = tokio::time::sleep(jittered(back_off, common.entropy.u64())) => {
                    back_off = (back_off * 2).min(config.back_off_max);
                }
            }
            if self.lane == Lane::Bulk {
                // It is dialed when somebody asks, who then waits for it.
                self.state.send_replace(State::Starting);
            }
        }
    }

    /// Waits until the node's address is known. Returns `None` if the link is shut down.
    async fn address(&mut self) -> Option<String> {
        loop {
            if let Some(address) = self.route.borrow_and_update().clone() {
                return Some(address);
            }
            self.route.changed().await.ok()?;
        }
    }

    async fn open(&self, address: &str) -> Result<Met, Ended> {
        let stream = self.common.network.dial(address).await?;
        introduce(&self.common, stream, self.lane, Some(self.node)).await
    }

    /// Serves requests on the connection until it ends or the node's address changes.
    async fn talk(&mut self, met: Met) -> Ended {
        let requests = Arc::new(Requests::default());
        self.state.send_replace(State::Up(Arc::clone(&requests)));
        let up = Up { standing: self.standing.clone(), lane: self.lane, requests: &requests };
        up.tell(true);

        let silence = self.common.config.silence;
        let conversation = converse(met, silence, requests.outbox(), |message, body| requests.hear(message, body));
        let ended = tokio::select! {
            biased;
            ended = conversation => ended,
            _ = self.route.changed() => {
                self.route.mark_changed();
                Ended::Replaced
            }
        };

        requests.end(&ended.to_string());
        ended
    }
}

/// A guard that marks a link as connected until it is dropped.
struct Up<'a> {
    standing: watch::Sender<Standing>,
    lane: Lane,
    requests: &'a Requests,
}

impl Up<'_> {
    fn tell(&self, is_up: bool) {
        match self.lane {
            Lane::Control => self.standing.send_modify(|standing| {
                standing.is_up = is_up;
                standing.times += u64::from(is_up);
            }),
            Lane::Bulk => {}
        }
    }
}

impl Drop for Up<'_> {
    fn drop(&mut self) {
        self.requests.end("the node is closing the connection");
        self.tell(false);
    }
}

/// Returns a random delay between half of `back_off` and all of it.
fn jittered(back_off: Duration, draw: u64) -> Duration {
    let half = back_off / 2;
    let nanos = u64::try_from(half.as_nanos()).unwrap_or(u64::MAX);
    half + Duration::from_nanos(draw % nanos.max(1))
}

/// Sends one request to the node at an address, on a dedicated connection.
pub(super) async fn ask_address(
    common: &Common,
    address: &str,
    class: super::Class,
    body: Vec<u8>,
    deadline: Instant,
) -> Result<Vec<u8>, Unreached> {
    let lane = Lane::of(body.len());
    let opening = async {
        let stream = common.network.dial(address).await?;
        introduce(common, stream, lane, None).await
    };
    let met = match timeout_at(deadline, opening).await {
        Ok(Ok(met)) => met,
        Ok(Err(ended)) => return Err(Unreached::Unreachable(ended.to_string())),
        Err(_) => return Err(Unreached::Unreachable(format!("{address} did not answer in time"))),
    };
    let requests = Requests::default();
    let conversation =
        converse(met, common.config.silence, requests.outbox(), |message, body| requests.hear(message, body));
    tokio::select! {
        biased;
        answer = requests.ask(class, body, deadline) => answer,
        ended = conversation => Err(Unreached::Broken(ended.to_string())),
    }
}
