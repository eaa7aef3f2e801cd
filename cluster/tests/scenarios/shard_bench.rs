//! Drives a shard's leader by hand. The test chooses each batch, each result of the log and each instant.

use std::collections::VecDeque;
use std::sync::Arc;

use proffer_engine::budget::message::{AccountId, EscrowMessage, Recall};
use proffer_engine::catalog::{self, Op};
use proffer_engine::keys::{ChannelKey, CreativeKey, OfferKey, PlacementKey, ShardId};
use proffer_engine::profile::apply::Outcome;
use proffer_engine::profile::command::{Leader, Position, PutProfile, ShardOp};
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::time::{Span, Timestamp};
use proffer_engine::value::Value;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::fixture::*;
use crate::catalog::command::{MetaCommand, MetaOp, MetaOutcome};
use crate::catalog::compile::Compiler;
use crate::catalog::state::MetaState;
use crate::catalog::view::Views;
use crate::inbox::pending::{Pending, Served};
use crate::inbox::shard_request::{
    CustomerEvent, DecideRequest, RecordRequest, ShardAnswer, ShardRequest, TrafficClass,
};
use crate::learning::Learning;
use crate::ports::clock::Clock;
use crate::ports::propose::{Committed, Proposed};
use crate::requests::{Call, Decided, RespondRequest};
use crate::shard::leader::{Context, Effect, Now, ShardLeader};
use crate::types::error::Error;
use crate::types::founding::Founding;
use crate::types::shard_command::Command;
use crate::types::timing::Timing;

pub(super) const LED: Leader = Leader { term: 1, replica: 1 };

pub(super) struct Bench {
    pub(super) leader: ShardLeader,
    pub(super) views: Arc<Views>,
    /// The seed of the next call.
    pub(super) seed: u64,
    pub(super) index: u64,
    inbox: VecDeque<Box<Pending>>,
    clock: TokioClock,
}

/// The caller's end of a call.
pub(super) struct Caller(oneshot::Receiver<Result<Served, Error>>);

impl Caller {
    pub(super) fn waits(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn result(mut self) -> Result<Served, Error> {
        self.0.try_recv().expect("the call is answered")
    }

    pub(super) fn error(self) -> Error {
        self.result().unwrap_err()
    }

    pub(super) fn answer(self) -> ShardAnswer {
        self.result().unwrap().into_answer().unwrap()
    }

    pub(super) fn decided(self) -> Decided {
        let Served::Decision(draft) = self.result().unwrap() else { panic!("no decision") };
        draft.decided
    }
}

impl Bench {
    pub(super) fn new(commands: Vec<catalog::Command>) -> Self {
        let mut meta = MetaState::new();
        let founding = MetaOp::Found(Founding::new([1; 16], 1));
        let changes = [command(Op::CreateTenant)].into_iter().chain(commands).map(MetaOp::Change);
        for (index, op) in (1..).zip(std::iter::once(founding).chain(changes)) {
            let command = MetaCommand { now: Timestamp(NOON), leader: LED, op };
            let outcome = meta.apply(Position { leader: LED, index }, &command);
            assert!(!matches!(outcome, MetaOutcome::Refused(_)), "{outcome:?}");
        }
        let views = Arc::new(Views::default());
        let mut compiler = Compiler::default();
        compiler.note_all(&meta);
        let compiled = compiler.next(&meta, &views.load()).unwrap().run();
        compiler.finish(compiled);
        views.swap(compiler.publish(&meta, &views.load()).unwrap()).unwrap();
        let context = Context {
            shard: ShardId(0),

            memory: Arc::default(),
            views: Arc::clone(&views),
            learning: Arc::new(Learning::new(1)),
            timing: Timing::Fast,
            escrow_wait: crate::Config::default().escrow_wait,
        };
        let clock = TokioClock::new();
        let now = Now { instant: Instant::now(), wall: clock.wall() };
        let mut leader = ShardLeader::new(context, ShardState::new(), Position::default(), now);
        leader.set_leadership(Some(LED));
        Bench { leader, views, seed: 0, index: 0, inbox: VecDeque::new(), clock }
    }

    /// Gives the leader the time and one input, then answers the callers. It drops all other effects.
    pub(super) fn feed<T>(&mut self, input: impl FnOnce(&mut ShardLeader) -> T) -> T {
        self.leader.set_time(Now { instant: Instant::now(), wall: self.clock.wall() });
        let output = input(&mut self.leader);
        for effect in self.leader.effects() {
            if let Effect::Answer(pending, result) = effect {
                pending.answer(result);
            }
        }
        output
    }

    pub(super) fn wake(&mut self) {
        self.feed(ShardLeader::wake);
    }

    pub(super) fn set_leadership(&mut self, leader: Option<Leader>) {
        self.feed(|shard| shard.set_leadership(leader));
    }

    pub(super) fn proposed(&mut self, proposed: Proposed<Outcome>) {
        self.feed(|leader| leader.proposed(proposed)).unwrap();
    }

    /// Begins all calls that wait, and returns the next entry.
    pub(super) fn run_batch(&mut self) -> Vec<Command> {
        while !self.leader.is_held_up()
            && let Some(pending) = self.leader.ready().pop_front().or_else(|| self.inbox.pop_front())
        {
            let seed = self.seed;
            self.seed = seed.wrapping_add(1);
            self.feed(|leader| leader.begin(pending, seed));
        }
        self.feed(ShardLeader::next_entry).map_or(Vec::new(), |(commands, _)| commands)
    }

    /// Applies an entry, and returns what the log then says to its proposer.
    pub(super) fn apply(&mut self, commands: &[Command]) -> Proposed<Outcome> {
        self.index += 1;
        let position = Position { leader: LED, index: self.index };
        let results = self.feed(|leader| leader.apply(position, commands)).unwrap();
        Proposed::Applied(Committed { position, results })
    }

    pub(super) fn commit(&mut self, commands: &[Command]) {
        let applied = self.apply(commands);
        self.proposed(applied);
    }

    /// Runs batches and commits until nothing is left to do.
    pub(super) fn run_until_idle(&mut self) {
        loop {
            let commands = self.run_batch();
            if commands.is_empty() {
                break;
            }
            self.commit(&commands);
        }
    }

    /// Proposes the next entry, and gives the log's result for it.
    pub(super) fn answer(&mut self, proposed: Proposed<Outcome>) {
        assert!(!self.run_batch().is_empty(), "something is proposed");
        self.proposed(proposed);
    }

    pub(super) fn send(&mut self, request: ShardRequest) -> Caller {
        let (pending, result) = Pending::new(request, Some(soon()));
        self.inbox.push_back(pending);
        Caller(result)
    }

    pub(super) fn decide(&mut self, number: usize, call: Call) -> Caller {
        self.send(decision(number, call))
    }

    pub(super) fn write(&mut self, ops: Vec<ShardOp>) -> Caller {
        self.send(ShardRequest::Write { class: TrafficClass::Interactive(tenant(), Default::default()), ops })
    }

    pub(super) fn respond(&mut self, number: usize, offer: &str, key: u128) -> Caller {
        self.record(self.impression(number, offer), keyed(key))
    }

    pub(super) fn impression(&self, number: usize, offer: &str) -> RespondRequest {
        let offer = self.offer(offer);
        RespondRequest {
            tenant: tenant(),
            customer: customer(number),
            proposition: None,
            decided_at: None,
            expires_at: None,
            decided_for: None,
            has_event_token: false,
            offer,
            creative: CreativeKey::NONE,
            channel: ChannelKey::NONE,
            placement: PlacementKey::NONE,
            outcome: proffer_engine::catalog::outcomes::IMPRESSION,
            value: None,
            client_time: None,
            evidence: true,
            feature_bins: Vec::new(),
            opt_out: None,
            withheld: false,
            order: None,
        }
    }

    pub(super) fn record(&mut self, request: RespondRequest, call: Call) -> Caller {
        let record = RecordRequest { event: CustomerEvent::Outcome(request), call, erasure_digest: 0 };
        self.send(ShardRequest::Record(Arc::new(record)))
    }

    pub(super) fn offer(&self, id: &str) -> OfferKey {
        self.views.tenant(&tenant()).unwrap().catalog.offers().key_of(id).unwrap()
    }

    /// Commits a grant of units of an offer's first cap, and returns the ledger's message.
    pub(super) fn grant(&mut self, offer: OfferKey, granted: u64) -> EscrowMessage {
        let message = self.grant_message(offer, granted);
        self.write(vec![ShardOp::Escrow { generation: 0, messages: vec![message] }]);
        self.run_until_idle();
        message
    }

    /// Returns the ledger's message for the offer's first cap.
    pub(super) fn grant_message(&self, offer: OfferKey, granted: u64) -> EscrowMessage {
        let view = self.views.tenant(&tenant()).unwrap();
        EscrowMessage {
            account: AccountId { tenant: view.number, cap: view.catalog.caps(offer)[0].cap, ordinal: 0 },
            granted,
            span: Span::ALWAYS,
            unit: 1,
            cooling_ms: 0,
            recall: Recall::Nothing,
            closed: false,
            version: 0,
            soft: None,
            quote: None,
            kind: Default::default(),
            is_sold_out: false,
            edition: Default::default(),
        }
    }
}

pub(super) fn decision(number: usize, call: Call) -> ShardRequest {
    ShardRequest::Decide(Arc::new(DecideRequest {
        request: request(customer(number)),
        call,
        assumed: Vec::new(),
        alias_hash: None,
    }))
}

pub(super) fn put<const N: usize>(number: usize, attributes: [(&str, Value); N]) -> ShardOp {
    let attributes = attributes.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    let put = PutProfile { tenant: tenant(), customer: customer(number), attributes: Some(attributes), segments: None };
    ShardOp::PutProfile(put)
}

pub(super) fn op_of(command: &Command) -> &ShardOp {
    &command.op
}

pub(super) fn capped() -> Bench {
    Bench::new(vec![offer("one", 50, vec![profile_cap(1)])])
}
