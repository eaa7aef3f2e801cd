//! A node in memory with one tenant and a key for each role.
//!
//! The node runs only on Tokio's paused clock, which moves when all tasks wait. No deadline or lease can then expire because the machine is busy.
//! A test that polls for the result of background work must sleep between its attempts.

use arc_swap::ArcSwap;
use axum::body::Body;
use axum::http::{HeaderMap, Request, StatusCode};
use futures_util::future::join_all;
use http_body_util::BodyExt;
use proffer_api::auth::jwt::Issuer;
use proffer_api::auth::key::Pepper;
use proffer_api::tokens::recommendation::{TokenKey, TokenKeys};
use proffer_api::{Config, Interface, interface};
use proffer_cluster::catalog::state::MetaState;
use proffer_cluster::ports::memory_disk::MemoryDisk;
use proffer_cluster::ports::testing::{InlineOffload, ManualClock, MemoryNetwork, RecordedFatal, SeededEntropy};
use proffer_cluster::types::config::Durability;
use proffer_cluster::types::group::Group;
use proffer_cluster::{Begin, Handle, Ports, Timing, start};
use proffer_engine::budget::message::AccountId;
use proffer_engine::catalog::{Actor, Command, NewApiKey, Op, Role};
use proffer_engine::keys::{CustomerId, ShardId, TenantId};
use proffer_engine::profile::state::Profile;
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::profile::tallies::evidence::Evidence;
use proffer_engine::time::Timestamp;
use serde_json::Value;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::time::Instant;
use tower::ServiceExt;

use crate::contract::check;

const SHARDS: u16 = 2;
const ADDRESS: &str = "127.0.0.1:7170";

/// Noon of a Monday.
pub const NOON: Timestamp = Timestamp(1_780_315_200_000);

/// A node with its interface.
pub struct Node {
    pub interface: Interface,
    pub clock: Arc<ManualClock>,
    pub handle: Handle,
    pub disk: Arc<MemoryDisk>,
}

/// The contents of shards and catalog, but for what they do among themselves after a call is answered: a shard tells the ledger what it has used of global
/// caps, and asks it for more.
#[derive(Debug, Default, PartialEq)]
pub struct Counted {
    profiles: BTreeMap<CustomerId, Profile>,
    evidence: Vec<Option<Evidence>>,
    /// Reserved and spent, by shard and account; an account that nothing was taken of may not have been heard of yet.
    units: BTreeMap<(u16, AccountId), [u64; 2]>,
    catalog: u64,
}

/// A response.
#[derive(Debug)]
pub struct Reply {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub bytes: Vec<u8>,
}

impl Reply {
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.bytes).unwrap_or_else(|_| panic!("no JSON: {self:?}"))
    }

    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).unwrap_or_else(|| panic!("no {name} in {self:?}")).to_str().unwrap()
    }

    /// Pointers of the faults.
    pub fn pointers(&self) -> Vec<String> {
        let errors = self.json()["errors"].as_array().cloned().unwrap_or_default();
        errors.iter().map(|error| error["pointer"].as_str().unwrap().to_owned()).collect()
    }
}

/// A runtime with a paused clock, for property tests.
///
/// Threads take turns: otherwise one thread would advance the clock while another one still computes.
pub struct PausedRuntime(Mutex<Runtime>);

impl PausedRuntime {
    pub fn new() -> Self {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        PausedRuntime(Mutex::new(runtime))
    }

    pub fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).block_on(work)
    }
}

/// Runs independent calls 25 at a time. Concurrent writes share log entries, which saves processor time.
pub async fn in_batches(calls: impl Iterator<Item: Future>) {
    let mut calls = calls.peekable();
    while calls.peek().is_some() {
        join_all(calls.by_ref().take(25)).await;
    }
}

pub fn key_of(role: Role) -> String {
    format!("{}-key", role.as_str())
}

impl Node {
    pub async fn start() -> Node {
        Node::found(&MemoryNetwork::new(), ADDRESS, Timing::Fast).await
    }

    /// Starts a cluster of two nodes at these addresses.
    pub async fn cluster(network: &MemoryNetwork, addresses: [&str; 2]) -> [Node; 2] {
        Node::cluster_with(network, addresses, Timing::Fast).await
    }

    /// Starts two nodes that send a third of the heartbeats. That saves processor time in a test with long waits.
    pub async fn quiet_cluster(network: &MemoryNetwork, addresses: [&str; 2]) -> [Node; 2] {
        Node::cluster_with(network, addresses, Timing::Slow).await
    }

    async fn cluster_with(network: &MemoryNetwork, [first, second]: [&str; 2], timing: Timing) -> [Node; 2] {
        let founder = Node::found(network, first, timing).await;
        let begin = Begin::Join(vec![first.to_owned()]);
        let clock = Arc::clone(&founder.clock);
        [founder, Node::on(Arc::default(), clock, (network, second), begin, timing, 6).await]
    }

    /// Starts the only node of a cluster from a data directory, at the time `now`.
    pub async fn resume(disk: Arc<MemoryDisk>, now: Timestamp) -> Node {
        let clock = Arc::new(ManualClock::new(now));
        Node::on(disk, clock, (&MemoryNetwork::new(), ADDRESS), Begin::Neither, Timing::Fast, now.0.unsigned_abs())
            .await
    }

    async fn on(
        disk: Arc<MemoryDisk>,
        clock: Arc<ManualClock>,
        (network, address): (&MemoryNetwork, &str),
        begin: Begin,
        timing: Timing,
        seed: u64,
    ) -> Node {
        let handle = handle(ports(&disk, &clock, network, address), address, begin, timing).await;
        Node { interface: interface(handle.clone(), config(&clock, seed)), clock, handle, disk }
    }

    async fn found(network: &MemoryNetwork, address: &str, timing: Timing) -> Node {
        let clock = Arc::new(ManualClock::new(NOON));
        let begin = Begin::Bootstrap { shards: SHARDS };
        let node = Node::on(Arc::default(), clock, (network, address), begin, timing, 5).await;
        node.author(Op::CreateTenant).await;
        let pepper = Pepper::of_cluster(&node.handle.secret());
        let keys = Role::ALL.iter().map(|role| {
            Op::CreateApiKey(NewApiKey {
                id: format!("key_{}", role.as_str()),
                name: role.as_str().to_owned(),
                roles: vec![*role],
                mac: pepper.mac(key_of(*role).as_bytes()),
                expires_at: Timestamp::FOREVER,
                is_from_file: false,
            })
        });
        in_batches(keys.map(|op| node.author(op))).await;
        node
    }

    /// Returns a customer id that belongs to `shard`.
    pub fn customer_in(&self, shard: ShardId) -> String {
        let is_there = |id: &String| self.handle.shard_number(&TenantId::new("default"), &CustomerId::new(id)) == shard;
        (0..100).map(|number| format!("nobody{number}")).find(is_there).unwrap()
    }

    /// Changes the catalog without a call.
    pub async fn author(&self, op: Op) {
        let actor = Actor::system("test");
        let command = Command { tenant: TenantId::new("default"), actor, at: NOON, op };
        let deadline = Instant::now() + Duration::from_secs(5);
        self.handle.change(command, deadline).await.unwrap();
    }

    /// Makes a key with a role and the right to read customers.
    pub async fn reader(&self, role: Role) -> String {
        let body = serde_json::json!({"name": "reader", "roles": [role.as_str(), "customer-reader"]});
        self.ok("POST", "/api/v1/api-keys", &body.to_string()).await["key"].as_str().unwrap().to_owned()
    }

    /// Takes a role's key away.
    pub async fn revoke(&self, role: Role) {
        self.author(Op::RevokeApiKey { id: format!("key_{}", role.as_str()) }).await;
    }

    /// The same node as one that takes tokens.
    pub fn taking(self, issuer: Arc<ArcSwap<Issuer>>) -> Node {
        let config = Config { issuer: Some(issuer), ..config(&self.clock, 7) };
        Node { interface: interface(self.handle.clone(), config), ..self }
    }

    /// The same node behind proxies in this network.
    pub fn behind(self, proxies: &str) -> Node {
        let config = Config { trusted_proxies: vec![proxies.parse().unwrap()], ..config(&self.clock, 7) };
        Node { interface: interface(self.handle.clone(), config), ..self }
    }

    /// Ends what is behind the interface.
    pub async fn stop(&self) {
        self.handle.shutdown().await;
    }

    /// All that calls can change.
    pub async fn counted(&self) -> Counted {
        let tenant = TenantId::new("default");
        let mut counted = Counted::default();
        for shard in 0..SHARDS {
            let state = ShardState::decode_chunks(self.stored(Group::Shard(ShardId(shard))).await).unwrap();
            counted.profiles.extend(state.profiles_of(&tenant).map(|(id, profile)| (id, profile.into_owned())));
            counted.evidence.push(state.evidence(&tenant).cloned());
            let accounts = state.accounts();
            let units =
                accounts.map(|(id, account)| ((shard, id), [account.reserved(), account.spent().try_into().unwrap()]));
            counted.units.extend(units.filter(|(_, units)| *units != [0, 0]));
        }
        counted.catalog = self.meta_state().await.catalog().hash();
        counted
    }

    /// Returns a copy of the meta group's state.
    pub async fn meta_state(&self) -> MetaState {
        MetaState::decode_chunks(self.stored(Group::Meta).await.into_iter()).unwrap()
    }

    /// Returns a group's state as stored records.
    pub async fn stored(&self, group: Group) -> Vec<Vec<u8>> {
        self.handle.examine(group).await.unwrap().pieces
    }

    /// Calls, and holds the answer to the interface's document.
    pub async fn send(&self, request: Request<Body>) -> Reply {
        let method = request.method().clone();
        let path = request.uri().path().to_owned();
        let response = self.interface.clone().oneshot(request).await.unwrap();
        let (parts, body) = response.into_parts();
        let bytes = body.collect().await.unwrap().to_bytes().to_vec();
        let reply = Reply { status: parts.status, headers: parts.headers, bytes };
        check(method.as_str(), &path, &reply);
        reply
    }

    pub async fn call_as(&self, role: Role, method: &str, path: &str, body: &str) -> Reply {
        self.call_with(&key_of(role), method, path, body).await
    }

    pub async fn call_with(&self, key: &str, method: &str, path: &str, body: &str) -> Reply {
        let request = Request::builder().method(method).uri(path);
        let request = request.header("X-API-Key", key).header("Content-Type", "application/json");
        self.send(request.body(Body::from(body.to_owned())).unwrap()).await
    }

    pub async fn call(&self, method: &str, path: &str, body: &str) -> Reply {
        self.call_as(Role::Admin, method, path, body).await
    }

    /// A call that must succeed; its JSON.
    pub async fn ok(&self, method: &str, path: &str, body: &str) -> Value {
        let reply = self.call(method, path, body).await;
        assert!(
            reply.status.is_success(),
            "{method} {path} {body}: {} {}",
            reply.status,
            String::from_utf8_lossy(&reply.bytes)
        );
        if reply.bytes.is_empty() { Value::Null } else { reply.json() }
    }

    /// Creates something; its id.
    pub async fn create(&self, kind: &str, body: &str) -> String {
        self.ok("POST", &format!("/api/v1/{kind}"), body).await["id"].as_str().unwrap().to_owned()
    }
}

pub fn config(clock: &Arc<ManualClock>, seed: u64) -> Config {
    let defaults =
        Config::new(clock.clone(), Arc::new(SeededEntropy::new(seed)), Arc::new(InlineOffload), token_keys());
    // A call must be able to outlast an election.
    Config { request_timeout: Duration::from_secs(10), ..defaults }
}

/// Returns the keys that sign ids and traces.
pub fn token_keys() -> TokenKeys {
    TokenKeys::new(TokenKey::new(1, &[7; 32]), Vec::new())
}

/// Returns the ports of a node in memory.
pub fn ports(disk: &Arc<MemoryDisk>, clock: &Arc<ManualClock>, network: &MemoryNetwork, address: &str) -> Ports {
    // The seed decides the routing secret. Each test has its own thread, so its seeds do not depend on other tests.
    thread_local!(static SEEDS: Cell<u64> = const { Cell::new(0) });
    Ports {
        disk: disk.clone(),
        offload: Arc::new(InlineOffload),
        clock: clock.clone(),
        entropy: Arc::new(SeededEntropy::new(SEEDS.replace(SEEDS.get() + 1))),
        network: Arc::new(network.host(address)),
        fatal: Arc::new(RecordedFatal::default()),
    }
}

async fn handle(ports: Ports, address: &str, begin: Begin, timing: Timing) -> Handle {
    assert!(Instant::now().elapsed().is_zero(), "use #[tokio::test(start_paused = true)] or PausedRuntime");
    // Actor names are unique in the process, and tests share it.
    static NODES: AtomicU64 = AtomicU64::new(0);
    let config = proffer_cluster::Config {
        begin,
        timing,
        peer_address: address.to_owned(),
        durability: Durability::Memory,
        ..proffer_cluster::Config::founding(&format!("n{}", NODES.fetch_add(1, Ordering::Relaxed)), SHARDS)
    };
    let handle = start(config, ports).await.unwrap();
    while !handle.status().ready {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    handle
}
