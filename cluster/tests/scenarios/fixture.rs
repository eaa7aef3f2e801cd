//! A node to play with: manual disk, paused clock, a small catalog.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use proffer_engine::catalog::change_sets::{Change, SetAction, Subject};
use proffer_engine::catalog::{Actor, Command, EntityKind, NewApiKey, Op, Role};
use proffer_engine::decide::request::Request;
use proffer_engine::keys::{CustomerId, OfferKey, TenantId};
use proffer_engine::profile::command::DecisionId;
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use tokio::time::Instant;

use crate::client::handle::Handle;
use crate::inbox::shard_request::{DecideRequest, ShardRequest};
use crate::ports::Ports;
use crate::ports::clock::Clock;
use crate::ports::disk::Disk;
use crate::ports::testing::{InlineOffload, MemoryNetwork, RecordedFatal, SeededEntropy};
use crate::requests::{Call, CallKey, Changed, Decided, RespondRequest, Responded};
use crate::routing::{CustomerCall, Retry};
use crate::types::error::Error;

/// Wall and boot time as tokio's paused clock has them.
pub(super) struct TokioClock(Instant);

/// The start of every scenario: 2026-11-21, 12:00 UTC.
pub(super) const NOON: i64 = 1_795_262_400_000;

impl TokioClock {
    pub(super) fn new() -> Self {
        TokioClock(Instant::now())
    }
}

impl Clock for TokioClock {
    fn wall(&self) -> Timestamp {
        Timestamp(NOON).plus_ms(i64::try_from(self.0.elapsed().as_millis()).unwrap())
    }

    fn boottime(&self) -> Duration {
        self.0.elapsed()
    }
}

/// A clock that can be put forward, as a node finds it that was stopped for a while, and put wrong.
pub(super) struct OddClock {
    inner: TokioClock,
    /// It was stopped for so long.
    pub(super) stopped_ms: AtomicU64,
    /// Each look finds it so much later.
    pub(super) races_ms: AtomicU64,
    /// The lead of its wall clock.
    pub(super) ahead_ms: AtomicI64,
}

impl OddClock {
    /// One that is right.
    pub(super) fn new() -> Self {
        OddClock {
            inner: TokioClock::new(),
            stopped_ms: AtomicU64::new(0),
            races_ms: AtomicU64::new(0),
            ahead_ms: AtomicI64::new(0),
        }
    }
}

impl Clock for OddClock {
    fn wall(&self) -> Timestamp {
        let stopped = self.stopped_ms.load(Ordering::SeqCst).cast_signed();
        self.inner.wall().plus_ms(stopped + self.ahead_ms.load(Ordering::SeqCst))
    }

    fn boottime(&self) -> Duration {
        let race = self.races_ms.load(Ordering::SeqCst);
        self.inner.boottime() + Duration::from_millis(self.stopped_ms.fetch_add(race, Ordering::SeqCst))
    }
}

pub(super) fn ports(disk: Arc<dyn Disk>, seed: u64) -> (Ports, Arc<RecordedFatal>) {
    let fatal = Arc::new(RecordedFatal::default());
    let ports = Ports {
        disk,
        offload: Arc::new(InlineOffload),
        clock: Arc::new(TokioClock::new()),
        entropy: Arc::new(SeededEntropy::new(seed)),
        network: Arc::new(MemoryNetwork::new().host("here")),
        fatal: Arc::clone(&fatal) as _,
    };
    (ports, fatal)
}

pub(super) fn tenant() -> TenantId {
    TenantId::new("acme")
}

pub(super) fn customer(number: usize) -> CustomerId {
    CustomerId::new(format!("customer-{number}"))
}

pub(super) fn soon() -> Instant {
    Instant::now() + Duration::from_secs(2)
}

pub(super) fn command(op: Op) -> Command {
    let actor = Actor::system("test");
    Command { tenant: tenant(), actor, at: Timestamp(NOON), op }
}

pub(super) fn object<const N: usize>(members: [(&str, Value); N]) -> Value {
    Value::map(members)
}

/// A global cap on impressions.
pub(super) fn global_cap(limit: u64) -> Value {
    object([("scope", Value::text("global")), ("limit", Value::Number(limit as f64))])
}

/// A cap on impressions of one profile.
pub(super) fn profile_cap(limit: u64) -> Value {
    object([("scope", Value::text("profile")), ("limit", Value::Number(limit as f64))])
}

/// The reservation time of a [`lapsing_cap`].
pub(super) const LAPSE_SECONDS: u64 = 10;

/// Returns a cap whose reservations lapse soon. A node takes long to tick through the default of 900 s.
pub(super) fn lapsing_cap(scope: &str, limit: u64) -> Value {
    object([
        ("scope", Value::text(scope)),
        ("limit", Value::Number(limit as f64)),
        ("reservationSeconds", Value::Number(LAPSE_SECONDS as f64)),
    ])
}

pub(super) fn offer(id: &str, priority: u8, caps: Vec<Value>) -> Command {
    let body = object([
        ("name", Value::text(id)),
        ("status", Value::text("active")),
        ("priority", Value::Number(f64::from(priority))),
        ("caps", Value::list(caps)),
    ]);
    command(Op::Create { kind: EntityKind::Offer, id: id.to_owned(), body })
}

/// Returns an offer of about 1 KiB, so that few of them reach a limit in bytes.
pub(super) fn bulky_offer(id: &str) -> Command {
    let body = object([("name", Value::text(id)), ("description", Value::text("x".repeat(950).as_str()))]);
    command(Op::Create { kind: EntityKind::Offer, id: id.to_owned(), body })
}

/// Returns the changes that create `count` draft offers, each with a description of `bytes`.
pub(super) fn drafts(count: usize, bytes: usize) -> Vec<Change> {
    let draft = |number| {
        let id = format!("draft-{number}");
        let description = Value::text("x".repeat(bytes.max(1)));
        let set = object([("name", Value::text(&id)), ("status", Value::text("draft")), ("description", description)]);
        Change { create: true, set, ..Change::of(&Subject::Entity(EntityKind::Offer, id)) }
    };
    (0..count).map(draft).collect()
}

/// Returns the command that publishes `changes` as one set.
pub(super) fn import(changes: Vec<Change>) -> Command {
    let action = SetAction::Apply { name: "Import".to_owned(), changes: changes.into(), with_history: Vec::new() };
    command(Op::ChangeSet { id: "import".to_owned(), action })
}

pub(super) fn update(id: &str, patch: Value) -> Command {
    command(Op::Update { kind: EntityKind::Offer, id: id.to_owned(), patch, expected: None })
}

/// Lets channels in with the secret whose MAC is this byte throughout.
pub(super) fn api_key(mac: u8, expires_at: Timestamp) -> Op {
    let id = "key".to_owned();
    let name = "key".to_owned();
    let roles = vec![Role::Channel];
    Op::CreateApiKey(NewApiKey { id, name, roles, mac: [mac; 32], expires_at, is_from_file: false })
}

pub(super) async fn change(handle: &Handle, command: Command) -> Changed {
    handle.change(command, Instant::now() + Duration::from_secs(30)).await.unwrap()
}

pub(super) fn key_of(handle: &Handle, id: &str) -> OfferKey {
    handle.tenant(&tenant()).unwrap().catalog.offers().key_of(id).unwrap()
}

pub(super) fn request(customer: CustomerId) -> Request {
    Request { limit: Some(1), ..Request::new(tenant(), customer) }
}

pub(super) fn keyed(key: u128) -> Call {
    Call { idempotency: Some(CallKey { key, body: 1 }), ..Call::until(soon()) }
}

pub(super) async fn decide(handle: &Handle, number: usize) -> Result<Decided, Error> {
    handle.decide(request(customer(number)), Call::until(soon())).await
}

/// Makes one attempt at a decision, so that a test sees the failures that a call would retry.
pub(super) async fn decide_once(handle: &Handle, number: usize, call: Call) -> Result<(), Error> {
    let client = &handle.inner.leader_client;
    let view = &*handle.known(&tenant())?;
    let request = &|| {
        ShardRequest::Decide(Arc::new(DecideRequest {
            request: request(customer(number)),
            call,
            assumed: Vec::new(),
            alias_hash: None,
        }))
    };
    let attempt = CustomerCall { local: &client.local, view, retry: Retry::Never, request };
    client.call(handle.shard_number(&tenant(), &customer(number)), &attempt, call.deadline).await.map(drop)
}

pub(super) async fn impression(
    handle: &Handle,
    number: usize,
    offer: OfferKey,
    decided: Option<(DecisionId, Timestamp)>,
    key: u128,
) -> Result<Responded, Error> {
    use proffer_engine::catalog::outcomes::IMPRESSION;
    use proffer_engine::keys::{ChannelKey, CreativeKey, PlacementKey};
    let request = RespondRequest {
        tenant: tenant(),
        customer: customer(number),
        proposition: decided.map(|(id, _)| (id, 1)),
        decided_at: decided.map(|(_, at)| at),
        expires_at: None,
        decided_for: None,
        has_event_token: false,
        offer,
        creative: CreativeKey::NONE,
        channel: ChannelKey::NONE,
        placement: PlacementKey::NONE,
        outcome: IMPRESSION,
        value: None,
        client_time: None,
        evidence: true,
        feature_bins: Vec::new(),
        opt_out: None,
        withheld: false,
        order: None,
    };
    handle.respond(request, keyed(key)).await
}
