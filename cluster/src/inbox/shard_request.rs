//! Requests to a shard, each with its reply port.

use bincode::{Decode, Encode};
use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::budget::message::{AccountId, EscrowMessage};
use proffer_engine::decide::request::Request;
use proffer_engine::keys::{CustomerId, OfferKey, TenantId};
use proffer_engine::profile::command::{Position, ShardOp};
use proffer_engine::profile::measuring::EventRequest;
use proffer_engine::profile::shard::ShardState;
use proffer_engine::time::Timestamp;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use crate::inbox::dry_run::{Draft, Inputs};
use crate::inbox::planned::Offloaded;
use crate::requests::{Call, ProfileView, RespondRequest, Responded};
use crate::types::error::Error;
use crate::types::metrics::StageTimer;

/// The reply port of a request, with what is known about the attempts so far.
pub(crate) struct Reply<T> {
    port: oneshot::Sender<Result<T, Error>>,
    in_doubt: bool,
    /// The call's place in the shard, given back when it is answered.
    place: Option<OwnedSemaphorePermit>,
}

impl<T> Reply<T> {
    pub(crate) fn new(port: oneshot::Sender<Result<T, Error>>) -> Self {
        Reply { port, in_doubt: false, place: None }
    }

    /// Holds a place until the answer is given.
    pub(crate) fn hold(&mut self, place: OwnedSemaphorePermit) {
        self.place = Some(place);
    }

    /// It is not known what became of an attempt: however the next ones end, none of them can say that nothing was applied.
    pub(crate) fn doubt(&mut self) {
        self.in_doubt = true;
    }

    /// Whether the caller has stopped waiting for the answer.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.port.is_closed()
    }

    /// Answers. The caller may have stopped waiting.
    pub(crate) fn send(self, result: Result<T, Error>) {
        let in_doubt = self.in_doubt;
        let _ = self.port.send(result.map_err(|error| if in_doubt { error.in_doubt() } else { error }));
    }
}

/// The share of a shard's capacity that a call uses.
pub(crate) enum TrafficClass {
    /// The cluster's own: escrow, fences, ticks.
    Own,
    /// A tenant's request.
    Request(TenantId),
    /// A tenant's bulk write.
    Bulk(TenantId),
}

/// One call to a shard.
pub(crate) enum ShardRequest {
    Decide(Box<DecideRequest>),
    Respond(Box<RecordRequest>),
    Write(WriteRequest),
    Read(ReadRequest),
    /// The ledger's totals.
    Notice(Notice),
}

impl ShardRequest {
    /// Returns the size of the request, as a number of commands of about equal cost.
    pub(crate) fn command_count(&self) -> usize {
        match self {
            ShardRequest::Decide(_) | ShardRequest::Respond(_) | ShardRequest::Read(_) | ShardRequest::Notice(_) => 1,
            ShardRequest::Write(write) => write.ops.len().max(1),
        }
    }

    /// Returns the tenant that pays for its processor time. The cluster's own calls have none, and bulk writes have their own pauses.
    pub(crate) fn payer(&self) -> Option<&TenantId> {
        match self {
            ShardRequest::Decide(request) => Some(&request.request.tenant),
            ShardRequest::Respond(request) => Some(request.told.tenant()),
            ShardRequest::Read(ReadRequest::Profile { tenant, .. }) => Some(tenant),
            ShardRequest::Read(ReadRequest::Inputs { request, .. }) => Some(&request.tenant),
            ShardRequest::Write(write) => match &write.ops[..] {
                [ShardOp::PutProfile(put)] => Some(&put.tenant),
                [ShardOp::PutRow(put)] => Some(&put.tenant),
                [ShardOp::PatchProfile { tenant, .. } | ShardOp::DeleteProfile { tenant, .. }] => Some(tenant),
                _ => None,
            },
            ShardRequest::Read(ReadRequest::State { .. } | ReadRequest::Escrow { .. }) | ShardRequest::Notice(_) => {
                None
            }
        }
    }

    /// Holds a place until it is answered.
    pub(crate) fn hold(&mut self, place: OwnedSemaphorePermit) {
        match self {
            ShardRequest::Decide(request) => request.reply.hold(place),
            ShardRequest::Respond(request) => request.reply.hold(place),
            ShardRequest::Write(write) => write.reply.hold(place),
            ShardRequest::Read(ReadRequest::Profile { reply, .. }) => reply.hold(place),
            ShardRequest::Read(ReadRequest::Inputs { reply, .. }) => reply.hold(place),
            ShardRequest::Read(ReadRequest::State { reply }) => reply.hold(place),
            ShardRequest::Read(ReadRequest::Escrow { reply, .. }) => reply.hold(place),
            ShardRequest::Notice(_) => {}
        }
    }

    /// Whether the caller has stopped waiting for the answer.
    pub(crate) fn is_abandoned(&self) -> bool {
        match self {
            ShardRequest::Decide(request) => request.reply.is_abandoned(),
            ShardRequest::Respond(request) => request.reply.is_abandoned(),
            ShardRequest::Write(write) => write.reply.is_abandoned(),
            ShardRequest::Read(read) => read.is_abandoned(),
            ShardRequest::Notice(_) => false,
        }
    }

    /// Answers that it failed.
    pub(crate) fn fail(self, error: Error) {
        match self {
            ShardRequest::Decide(request) => request.reply.send(Err(error)),
            ShardRequest::Respond(request) => request.reply.send(Err(error)),
            ShardRequest::Write(write) => write.reply.send(Err(error)),
            ShardRequest::Read(ReadRequest::Profile { reply, .. }) => reply.send(Err(error)),
            ShardRequest::Read(ReadRequest::Inputs { reply, .. }) => reply.send(Err(error)),
            ShardRequest::Read(ReadRequest::State { reply }) => reply.send(Err(error)),
            ShardRequest::Read(ReadRequest::Escrow { reply, .. }) => reply.send(Err(error)),
            ShardRequest::Notice(_) => {}
        }
    }
}

/// A decision to make, with what became of it so far.
pub(crate) struct DecideRequest {
    pub(crate) request: Request,
    pub(crate) call: Call,
    pub(crate) reply: Reply<Draft>,
    /// Offers that `apply` refused: not proposed again in this answer.
    pub(crate) masked: Vec<OfferKey>,
    /// Number of times `apply` refused the units that the decision takes.
    pub(crate) contended: u8,
    /// Number of times the log refused the proposal.
    pub(crate) proposed: u8,
    /// It has waited for escrow: it takes what there is now.
    pub(crate) waited: bool,
    /// Time spent in each stage.
    pub(crate) stage_timer: StageTimer,
    /// The plan that a background thread has made for it.
    pub(crate) offloaded: Option<Box<Offloaded>>,
}

impl DecideRequest {
    pub(crate) fn new(request: Request, call: Call, reply: Reply<Draft>) -> Self {
        let stage_timer = StageTimer::begin();
        DecideRequest {
            request,
            call,
            reply,
            masked: Vec::new(),
            contended: 0,
            proposed: 0,
            waited: false,
            stage_timer,
            offloaded: None,
        }
    }

    /// Answers, and gives the request back with it.
    pub(crate) fn answer(self, draft: Box<Draft>) {
        let took = self.stage_timer.end();
        self.reply.send(Ok(Draft { request: Some(Box::new(self.request)), took, ..*draft }));
    }
}

/// Something that happened, to record.
pub(crate) struct RecordRequest {
    pub(crate) told: CustomerEvent,
    pub(crate) call: Call,
    pub(crate) reply: Reply<Responded>,
    /// Number of times the log refused the proposal.
    pub(crate) proposed: u8,
}

/// An outcome or event of a customer.
pub(crate) enum CustomerEvent {
    /// An outcome.
    Outcome(RespondRequest),
    /// Anything else that metrics may look at.
    Event(EventRequest),
}

impl CustomerEvent {
    /// Returns the tenant whose catalogue determines what the event counts for.
    pub(crate) fn tenant(&self) -> &TenantId {
        match self {
            CustomerEvent::Outcome(request) => &request.tenant,
            CustomerEvent::Event(request) => &request.tenant,
        }
    }

    /// Returns the customer that the event is about.
    pub(crate) fn customer(&self) -> &CustomerId {
        match self {
            CustomerEvent::Outcome(request) => &request.customer,
            CustomerEvent::Event(request) => &request.customer,
        }
    }
}

/// Commands that need no catalogue: applied in order.
pub(crate) struct WriteRequest {
    pub(crate) ops: Vec<ShardOp>,
    /// `None`: the cluster's own, which does not lapse.
    pub(crate) deadline: Option<Instant>,
    /// Told how many were applied.
    pub(crate) reply: Reply<usize>,
}

/// Questions about a shard's state.
pub(crate) enum ReadRequest {
    /// A profile.
    Profile { tenant: TenantId, customer: CustomerId, reply: Reply<Option<ProfileView>> },
    /// Everything a decision reads, copied.
    Inputs { request: Request, reply: Reply<Inputs> },
    /// The committed state, shared, and the entry it stands at.
    State { reply: Reply<(ShardState, Position)> },
    /// Reads the shard's escrow for these accounts. Accounts unknown to the shard are left out.
    Escrow { accounts: Vec<AccountId>, reply: Reply<Vec<Held>> },
}

impl ReadRequest {
    /// Whether the caller has stopped waiting for the answer.
    pub(crate) fn is_abandoned(&self) -> bool {
        match self {
            ReadRequest::Profile { reply, .. } => reply.is_abandoned(),
            ReadRequest::Inputs { reply, .. } => reply.is_abandoned(),
            ReadRequest::State { reply } => reply.is_abandoned(),
            ReadRequest::Escrow { reply, .. } => reply.is_abandoned(),
        }
    }
}

/// A shard's escrow for one account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Held {
    pub(crate) account: AccountId,
    pub(crate) granted_seen: u64,
    pub(crate) returned: u64,
    pub(crate) minted: u64,
    pub(crate) free: u64,
    pub(crate) reserved: u64,
    pub(crate) spent: u64,
    pub(crate) as_of: Timestamp,
}

/// A notice from the ledger to a shard.
#[derive(Clone, Debug, Default)]
pub(crate) struct Notice {
    /// The generation of the shard that the notice is for.
    pub(crate) generation: u64,
    pub(crate) messages: Vec<EscrowMessage>,
    /// The reports that it answers: what they said is booked.
    pub(crate) booked: Vec<EscrowReport>,
}
