//! Bytes of all that nodes say to each other. A change here needs a higher `format::FORMAT`.

mod bytes;
mod codes;
mod decision_log;
mod insights;
mod learning;
mod names;

use std::sync::Arc;

use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::budget::holdings::{Grants, Holdings, Unseen};
use proffer_engine::budget::ledger::Totals;
use proffer_engine::budget::message::{AccountId, EscrowMessage, Recall};
use proffer_engine::catalog::write::probes::Probe;
use proffer_engine::catalog::{Actor, Changed as Effect, Command, Op, Refusal};
use proffer_engine::codec::{decode, encode};
use proffer_engine::decide::analysis::audience::{AudienceCount, AudienceRule};
use proffer_engine::decide::analysis::comparisons::{Comparison, Test};
use proffer_engine::decide::request::Request;
use proffer_engine::expr::{Name, Namespace};
use proffer_engine::keys::{
    CapKey, ChannelKey, CreativeKey, CustomerId, ModelKey, OfferKey, OptOut, OutcomeKey, PlacementKey, Revision,
    ShardId, SiteRowKey, TenantId,
};
use proffer_engine::level::Level;
use proffer_engine::model::rule::RuleType;
use proffer_engine::model::settings::quotas::ShardTable;
use proffer_engine::profile::apply::erasures::Erasure;
use proffer_engine::profile::apply::merging::Unmergeable;
use proffer_engine::profile::apply::opt_outs::StoredOptOut;
use proffer_engine::profile::apply::visitors::Visitors;
use proffer_engine::profile::command::decision::{Decision, FlowChoice, RemovalReason};
use proffer_engine::profile::command::measuring::EventRequest;
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::command::{DecisionId, Leader, Position, ShardOp};
use proffer_engine::profile::slots::{Slot, Slots};
use proffer_engine::profile::state::merges::{Arriving, LoggedId, MergeId};
use proffer_engine::profile::store::attributes::AttributeType;
use proffer_engine::profile::store::survey::Survey;
use proffer_engine::profile::tallies::experiment_tally::{ArmTally, ExperimentTally, PhaseTally, PhasedTally};
use proffer_engine::profile::tallies::experiments::{ExperimentId, Slice};
use proffer_engine::profile::tallies::phases::{Contest, Phase};
use proffer_engine::time::{Span, Timestamp};
use proffer_engine::value::Value;
use tokio::time::Instant;

use self::bytes::{ANSWERS, MESSAGES};
use crate::catalog::roster::{Configured, Members, NodeInfo, Recover};
use crate::catalog::view::TenantSet;
use crate::inbox::meta_request::{LedgerRow, MetaAnswer, MetaRequest};
use crate::inbox::shard_request::{
    CustomerEvent, DecideRequest, HandoverProgress, Held, HistoryScope, Lookup, Notice, Portion, RecordRequest, Scan,
    ShardAnswer, ShardRequest, TrafficClass,
};
use crate::learning::Mark;
use crate::lease::{Grant, Renew, Report};
use crate::raft::ReplicaSurvey;
use crate::requests::{Call, CallKey, Changed, Decided, Degraded, Operation, ProfileView, RespondRequest, Responded};
use crate::routing::directory::LeadershipGossip;
use crate::routing::message::{Condition, Message, PeerAnswer, Recipient, ToRecover};
use crate::routing::{PeerCall, ToLeader, ToNode};
use crate::storage::identity::Reach;
use crate::traces::KeptTrace;
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::sharding::MapStep;

const ACCOUNT: AccountId = AccountId { tenant: 1, cap: CapKey(2), ordinal: 3 };
const SPAN: Span = Span { from: Timestamp(0), until: Timestamp(1_000) };
const AT: Position = Position { leader: Leader { term: 2, replica: 3 }, index: 4 };
const GROUP: Group = Group::Shard(ShardId(5));

const MARK: Mark = Mark { generation: 1, changes: 9 };

fn phases() -> PhasedTally {
    let arms = ExperimentTally { treatment: arm(9), control: arm(1) };
    PhasedTally(
        [(Phase(50), PhaseTally { arms, first: Timestamp(1), last: Timestamp(2), currencies: Default::default() })]
            .into(),
    )
}

fn arm(customers: u64) -> ArmTally {
    ArmTally { customers, moved: 1, converted: 3, revenue: -2, squares: 4 }
}

fn customer(id: &str) -> CustomerId {
    CustomerId::new(id)
}

fn tenant() -> TenantId {
    TenantId::new("t")
}

fn report() -> EscrowReport {
    EscrowReport {
        account: ACCOUNT,
        granted_seen: 10,
        returned: 1,
        free: 2,
        reserved: 3,
        spent: 4,
        wish: 0,
        minted: 5,
        version: 6,
        soft: Some(7),
        as_of: Timestamp(8),
        pacing: None,
        net_loans: 0,
    }
}

fn info() -> NodeInfo {
    let text = |text: &str| text.to_owned();
    NodeInfo { disk: 1, boots: 2, peer_address: text("p"), http_address: text("h"), zone: text("z") }
}

fn shard(request: ShardRequest) -> Message {
    Message::Shard(ShardId(5), request)
}

pub(crate) fn messages() -> Vec<Message> {
    let claim = LeadershipGossip {
        node: 1,
        version: (2, 3),
        leads: [(Group::Meta, 4), (GROUP, 5)].into(),
        takes_leads: true,
        can_write: false,
        in_force: Revision(6),
        age_ms: 7,
    };
    let escrow = EscrowMessage {
        account: ACCOUNT,
        granted: 4,
        span: SPAN,
        unit: 1,
        cooling_ms: 0,
        recall: Recall::Nothing,
        closed: false,
        version: 5,
        soft: None,
        quote: None,
        kind: Default::default(),
        is_sold_out: false,
        edition: Default::default(),
    };
    let call = Call { idempotency: Some(CallKey { key: 1, body: 2 }), trace: true, ..Call::until(Instant::now()) };
    let request = Request { limit: Some(1), ..Request::new(tenant(), customer("c")) };
    let outcome = RespondRequest {
        tenant: tenant(),
        customer: customer("c"),
        proposition: Some((DecisionId(1), 2)),
        decided_at: Some(Timestamp(3)),
        expires_at: Some(Timestamp(8)),
        decided_for: Some(customer("d")),
        has_event_token: false,
        offer: OfferKey(6),
        creative: CreativeKey(7),
        channel: ChannelKey(8),
        placement: PlacementKey(9),
        outcome: OutcomeKey(2),
        value: None,
        order: None,
        client_time: None,
        evidence: true,
        feature_bins: Vec::new(),
        opt_out: None,
        withheld: false,
    };
    let event = EventRequest {
        tenant: tenant(),
        customer: customer("c"),
        event_type: "e".to_owned(),
        value: Some(proffer_engine::keys::Micros(2).into()),
        offer: Some(OfferKey(6)),
        channel: None,
        properties: Default::default(),
        order: None,
        at: None,
    };
    let record = |event| shard(ShardRequest::Record(Arc::new(RecordRequest { event, call, erasure_digest: 7 })));
    let write = |class| shard(ShardRequest::Write { class, ops: vec![ShardOp::Fence(Revision(9))] });
    let lookup = |lookup| shard(ShardRequest::Lookup(tenant(), lookup));
    let scan = |scan| shard(ShardRequest::Scan(scan, Portion { slots: Slots::all(), with_departed: true }));
    let actor = Actor::system("a");
    let command = Command { tenant: tenant(), actor, at: Timestamp(8), op: Op::CreateTenant };
    let in_force =
        Report { node: 3, boots: 2, in_force: Revision(7), compiled: Revision(6), lagging: TenantSet::of([2]) };
    let members = Members { voters: [1, 2].into(), learners: [3].into() };
    let slice = Slice { offer: Some(OfferKey(6)), outcome: Some(OutcomeKey(2)), source: None };
    let contest = Some(Contest { model: ModelKey(6), champion: ModelKey(1), challenger: ModelKey(2) });
    let operate = |operation| Message::Meta(MetaRequest::Operate(operation));
    [
        Message::Leading(vec![claim]),
        shard(ShardRequest::Decide(Arc::new(DecideRequest { request, call, assumed: Vec::new(), alias_hash: None }))),
        record(CustomerEvent::Outcome(outcome)),
        record(CustomerEvent::Event(event)),
        shard(ShardRequest::Profile { tenant: tenant(), customer: customer("c") }),
        write(TrafficClass::Internal),
        write(TrafficClass::Interactive(tenant(), Default::default())),
        write(TrafficClass::Bulk(tenant())),
        shard(ShardRequest::Notice(Notice {
            generation: 1,
            available: vec![escrow.account],
            messages: vec![escrow],
            booked: vec![report()],
        })),
        lookup(Lookup::Held(vec![ACCOUNT], Slots::all())),
        lookup(Lookup::Transfer { customer: customer("c"), merge: MergeId(9) }),
        lookup(Lookup::Arrival { customer: customer("c"), merge: MergeId(9) }),
        lookup(Lookup::Parents { customer: customer("c"), of: customer("d") }),
        lookup(Lookup::MovedOrders { customer: customer("c"), into: customer("d") }),
        lookup(Lookup::Customer(9)),
        lookup(Lookup::KnownNames(vec!["age".to_owned()])),
        lookup(Lookup::Usage),
        lookup(Lookup::Erasure { customer: customer("c"), at: Timestamp(5), trust: Trust::Token(SiteRowKey(2)) }),
        lookup(Lookup::Forwarded {
            call: Box::new(proffer_engine::profile::command::Forward {
                tenant: tenant(),
                customer: customer("c"),
                kind: proffer_engine::profile::store::key_table::KeyKind::Event,
                idempotency: proffer_engine::profile::command::Idempotency { key: 3, body: 4, until: Timestamp(5) },
                is_urgent: true,
            }),
            slot: Slot(6),
            trust: Trust::Key,
        }),
        lookup(Lookup::Evidence(Some(OfferKey(6)))),
        scan(Scan::History { tenant: tenant(), scopes: vec![HistoryScope::OptOut(OptOut::Offer(OfferKey(6)), true)] }),
        scan(Scan::Customers { tenant: tenant(), segment: Some("s".to_owned()), visitors: Visitors::Current }),
        scan(Scan::Experiment { tenant: tenant(), experiment: ExperimentId(9), slice, contest, drops: Box::default() }),
        scan(Scan::Attributes { tenant: tenant(), after: "age".to_owned() }),
        scan(Scan::Values { tenant: tenant(), attribute: Some("tier".to_owned()) }),
        scan(codes::scan()),
        scan(Scan::Erasures { since: Timestamp(1) }),
        scan(Scan::OptOuts { tenant: tenant() }),
        scan(Scan::Audience {
            tenant: tenant(),
            revision: Revision(7),
            rules: vec![AudienceRule { rule_type: RuleType::Expression, config: Value::Null }],
            include_visitors: true,
            now: Timestamp(1),
        }),
        scan(Scan::Survey { tenant: tenant(), probes: vec![Probe::Segment("s".to_owned())], steps: 9 }),
        shard(ShardRequest::State),
        shard(ShardRequest::Handover(7)),
        Message::Meta(MetaRequest::Report { shard: ShardId(5), generation: 1, reports: vec![report()] }),
        Message::Meta(MetaRequest::Change(Box::new(command))),
        Message::Meta(MetaRequest::Budget { tenant: tenant(), offer: OfferKey(6) }),
        Message::Meta(MetaRequest::Enroll(info())),
        Message::Meta(MetaRequest::Replace { disk: 1, given_up: [(GROUP, 9)].into() }),
        Message::Meta(MetaRequest::Able { disk: 1, level: Level(2) }),
        Message::Meta(MetaRequest::Configured(Configured { group: GROUP, members, at: AT, targets: 7 })),
        operate(Operation::Drain { node: 3 }),
        operate(Operation::Undrain { node: 3 }),
        operate(Operation::Remove { node: 3, reduce_redundancy: true }),
        operate(Operation::Transfer { group: GROUP, node: 3 }),
        operate(Operation::Rebalance),
        operate(Operation::Scale { shards: 9 }),
        operate(Operation::Autoscale { max_shards: 9 }),
        Message::Meta(MetaRequest::Handover(
            4,
            MapStep::Assign { slots: Slots::all(), loans: Vec::new(), generation: 1 },
        )),
        Message::Meta(MetaRequest::Renew(Renew { report: in_force, wall: Timestamp(5), known: None })),
        Message::Meta(MetaRequest::InForce(in_force)),
        Message::Meta(MetaRequest::Everywhere(Revision(7), TenantSet::of([2]))),
        Message::Meta(MetaRequest::Grants),
        Message::Meta(MetaRequest::Holdings),
        Message::Meta(MetaRequest::Over(vec![ACCOUNT])),
        Message::Meta(MetaRequest::Recover(Recover {
            group: GROUP,
            generation: 1,
            survivor: 6,
            last: AT,
            by: "me".to_owned(),
        })),
        Message::Relay { to: Recipient::Node(3), message: vec![1, 2] },
        Message::Relay { to: Recipient::Leader(Group::Meta), message: vec![1, 2] },
        Message::Recover(ToRecover { shard: ShardId(5), accept_loss: true, by: "me".to_owned() }),
        Message::Reached(vec![(11, Reach { vote: AT.leader, last: Some(AT) })]),
        Message::Learn(vec![(ShardId(5), MARK)]),
        Message::Leader(Group::Meta, ToLeader::Hold { backup: 7 }),
        Message::Leader(GROUP, ToLeader::Cut { backup: 7 }),
        Message::Leader(GROUP, ToLeader::Mark),
        Message::Node(ToNode::Condition),
        Message::Node(ToNode::Hash { group: GROUP, mark: AT }),
        Message::Node(ToNode::Fetch { backup: 7, group: GROUP, from: 2 }),
        Message::Node(ToNode::Survey(GROUP)),
        Message::Node(ToNode::ExportTraces {
            tenant: tenant(),
            customers: vec![LoggedId { hash: 9, after: Timestamp(0), through: Timestamp(1) }],
        }),
        Message::Node(ToNode::ForgetTraces { tenant: tenant(), customers: vec![customer("c")] }),
        Message::Call(
            ShardId(5),
            PeerCall {
                revision: Revision(7),
                span: vec![("a".to_owned(), "b".to_owned())],
                request: ShardRequest::Profile { tenant: tenant(), customer: customer("c") },
            },
        ),
        Message::Fetch(7),
    ]
    .into_iter()
    .chain(insights::messages())
    .chain(decision_log::messages())
    .chain([shard(codes::request())])
    .collect()
}

/// As [`name`].
fn name_of(answer: &Result<PeerAnswer, Error>) -> &'static str {
    match answer {
        Ok(answer) => match answer {
            PeerAnswer::Heard => "heard",
            PeerAnswer::Meta(answer) => match answer {
                MetaAnswer::Noted => "noted by meta",
                MetaAnswer::Changed(_) => "changed",
                MetaAnswer::Rows(_) => "rows",
                MetaAnswer::Enrolled { .. } => "enrolled",
                MetaAnswer::Barred(_) => "barred",
                MetaAnswer::Operated(_) => "operated",
                MetaAnswer::Granted(_) => "granted",
                MetaAnswer::Grants(_) => "grants",
                MetaAnswer::Holdings(_) => "holdings",
                MetaAnswer::Over(_) => "over",
                MetaAnswer::Spending(_) => "spending",
            },
            PeerAnswer::ReplicaSurvey(_) => "remains",
            PeerAnswer::Learned(..) => "learned",
            PeerAnswer::Cut { .. } => "cut",
            PeerAnswer::Pieces(..) => "pieces",
            PeerAnswer::Condition(_) => "condition",
            PeerAnswer::Marked(_) => "marked",
            PeerAnswer::Hash(_) => "hash",
            PeerAnswer::Decided(_) => "decided",
            PeerAnswer::Called(..) => "called",
            PeerAnswer::Traces(_) => "traces",
            PeerAnswer::Kept(_) => "kept",
            PeerAnswer::TraceSummaries(_) => "trace summaries",
            PeerAnswer::Delivery(_) => "delivery",
            PeerAnswer::Days(_) => "days",
            PeerAnswer::Console(_) => "console",
            PeerAnswer::Progress(_) => "progress",
            PeerAnswer::Log(..) => "log",
            PeerAnswer::LogSegment(_) => "log segment",
            PeerAnswer::IsCopyingLog(_) => "is copying log",
            PeerAnswer::UnreplicatedLog(_) => "unreplicated log",
            PeerAnswer::Shard(answer) => match answer {
                ShardAnswer::Recorded(_) => "recorded",
                ShardAnswer::Profile(_) => "profile",
                ShardAnswer::Noted => "noted",
                ShardAnswer::Applied(_) => "applied",
                ShardAnswer::Held(_) => "held",
                ShardAnswer::Seen(_) => "seen",
                ShardAnswer::History(_) => "history",
                ShardAnswer::Customers(..) => "customers",
                ShardAnswer::Experiment(_) => "experiment",
                ShardAnswer::Attributes(_) => "attributes",
                ShardAnswer::Names(_) => "names",
                ShardAnswer::Survey(_) => "survey",
                ShardAnswer::Usage(..) => "usage",
                ShardAnswer::Handover(_) => "handover",
                ShardAnswer::Evidence(_) => "evidence",
                ShardAnswer::Erasures(..) => "erasures",
                ShardAnswer::OptOuts(..) => "opt-outs",
                ShardAnswer::Transfer(_) => "profile transfer",
                ShardAnswer::Arriving(_) => "arriving",
                ShardAnswer::LogHead(_) => "log head",
                ShardAnswer::Report(_) => "report",
                ShardAnswer::Audience(_) => "audience",
                ShardAnswer::Values(_) => "values",
                ShardAnswer::Code(_) => "code",
                ShardAnswer::Short(_) => "short",
                ShardAnswer::CodeOwners(_) => "code owners",
                ShardAnswer::MovedOrders(_) => "moved orders",
            },
        },
        Err(error) => match error {
            Error::Partial { .. } => "partial",
            Error::Refused(_) => "refused",
            Error::UnknownTenant(_) => "unknown tenant",
            Error::NotFound(_) => "not found",
            Error::Invalid(_) => "invalid",
            Error::KeyReused => "key reused",
            Error::KeysFull => "keys full",
            Error::WrongShard { .. } => "wrong shard",
            Error::Overloaded { .. } => "overloaded",
            Error::Unavailable { .. } => "unavailable",
            Error::NotLed { .. } => "not led",
            Error::Expired => "expired",
            Error::Unknown => "unknown",
            Error::Poisonous => "poisonous",
            Error::Moved { .. } => "moved",
            Error::Unmergeable(_) => "unmergeable",
            Error::QuotaExceeded(_) => "quota exceeded",
            Error::OverBudget { .. } => "over budget",
            Error::AnswerTooLarge => "answer too large",
            Error::Order(_) => "refund",
            Error::ProfileFull => "profile full",
            Error::Forwarded { .. } => "forwarded",
            Error::LinkEnded => "link ended",
        },
    }
}

pub(crate) fn answers() -> Vec<Result<PeerAnswer, Error>> {
    let held = Held {
        net_loans: 0,
        account: ACCOUNT,
        granted_seen: 10,
        returned: 1,
        minted: 5,
        free: 2,
        reserved: 3,
        spent: 4,
        as_of: Timestamp(8),
    };
    let effect =
        Effect { id: "i".to_owned(), kind: None, also: Vec::new(), effect: Vec::new(), excludes: false, open: None };
    let changed = Changed { revision: Revision(7), id: "i".to_owned(), change: effect, over_by: 1 };
    let row = LedgerRow {
        account: ACCOUNT,
        span: SPAN,
        limit: 100,
        pool: -1,
        pacer: None,
        totals: [(ShardId(5), Totals { granted: 10, returned: 1, minted: 5, lent: -2, lent_in_merges: 3 })].into(),
        reports: [(ShardId(5), report())].into(),
        numbers: Default::default(),
    };
    let remains = ReplicaSurvey { replica: 11, last: Some(AT), term: 2, voters: vec![[11, 12].into()], leads: true };
    let grant = Grant { fence: Revision(1), revision: Revision(2), wall: Timestamp(-1), lease_ms: 250 };
    let why = || "no".to_owned();
    let of_shard = |answer| Ok(PeerAnswer::Shard(answer));
    let meta = |answer| Ok(PeerAnswer::Meta(answer));
    vec![
        Ok(PeerAnswer::Heard),
        meta(MetaAnswer::Noted),
        meta(MetaAnswer::Holdings(Holdings { accounts: 1, pool: 2, ..Holdings::default() })),
        meta(MetaAnswer::Over(3)),
        meta(MetaAnswer::Changed(Box::new(Ok(changed)))),
        meta(MetaAnswer::Rows(vec![row])),
        meta(MetaAnswer::Enrolled { node: 3, replica: 11 }),
        meta(MetaAnswer::Barred(why())),
        meta(MetaAnswer::Operated(why())),
        meta(MetaAnswer::Granted(grant)),
        Ok(PeerAnswer::ReplicaSurvey(Some(remains))),
        Ok(PeerAnswer::Learned(vec![learning::counted()], true)),
        Ok(PeerAnswer::Cut { node: 3, position: AT }),
        Ok(PeerAnswer::Pieces(vec![vec![1, 2]], 3)),
        Ok(PeerAnswer::Condition(Condition { clock_ahead_ms: Some(-1), free_bytes: Some(9), trouble: vec![why()] })),
        Ok(PeerAnswer::Marked(AT)),
        Ok(PeerAnswer::Hash(5)),
        meta(MetaAnswer::Grants(Grants {
            with: [(ShardId(5), 7)].into(),
            unseen: vec![Unseen { account: ACCOUNT, shard: ShardId(5), granted: 9, actions: 2 }],
        })),
        of_shard(ShardAnswer::Recorded(Responded {
            recorded: true,
            duplicate: false,
            late: true,
            repeat: false,
            over_cap: true,
            exceeds_order: false,
        })),
        of_shard(ShardAnswer::Profile(Some(Box::default()))),
        of_shard(ShardAnswer::Noted),
        of_shard(ShardAnswer::Applied(3)),
        of_shard(ShardAnswer::Held(vec![held])),
        of_shard(ShardAnswer::Seen(true)),
        of_shard(ShardAnswer::History(vec![6])),
        of_shard(ShardAnswer::Audience(Some(AudienceCount { total: 3, passing: vec![2], missing: vec![1] }))),
        of_shard(ShardAnswer::Customers(vec![CustomerId::new("c")], Some(Slot(8)))),
        of_shard(ShardAnswer::Experiment(phases())),
        of_shard(ShardAnswer::Attributes([("age".to_owned(), [(AttributeType::Number, 2)].into())].into())),
        of_shard(ShardAnswer::Values([("gold".to_owned(), 2)].into())),
        of_shard(ShardAnswer::Names(vec!["age".to_owned()])),
        of_shard(ShardAnswer::Survey(Survey::unanswered(1))),
        of_shard(ShardAnswer::Usage(Default::default(), 9)),
        of_shard(ShardAnswer::Handover(Box::new(HandoverProgress {
            generation: 1,
            epoch: 4,
            part: None,
            lent: Default::default(),
        }))),
        of_shard(ShardAnswer::Evidence(Vec::new())),
        of_shard(ShardAnswer::Erasures(
            vec![Erasure { digest: 9, at: Timestamp(1), tenant: tenant(), is_visitor: true }],
            None,
        )),
        of_shard(ShardAnswer::OptOuts(
            vec![StoredOptOut { customer: CustomerId::new("c"), opt_out: OptOut::All, sharing: Default::default() }],
            Some(Slot(7)),
        )),
        of_shard(ShardAnswer::MovedOrders(Vec::new())),
        of_shard(ShardAnswer::Transfer(Box::default())),
        of_shard(ShardAnswer::Arriving(Some(Arriving::Received))),
        Err(Error::Partial {
            applied: 3,
            asked: 5,
            refused: vec![(4, Error::KeyReused)],
            cause: Box::new(Error::Expired),
        }),
        Err(Error::Refused(Refusal::NotFound(why()))),
        Err(Error::UnknownTenant(why())),
        Err(Error::NotFound(why())),
        Err(Error::Invalid(why())),
        Err(Error::KeyReused),
        Err(Error::KeysFull),
        Err(Error::WrongShard { epoch: 4 }),
        Err(Error::Overloaded { retry_after_ms: 7 }),
        Err(Error::Unavailable { reason: why(), retry_after_ms: 7 }),
        Err(Error::NotLed { reason: why() }),
        Err(Error::Expired),
        Err(Error::Unknown),
        Err(Error::Poisonous),
        Err(Error::Moved { into: customer("d") }),
        Err(Error::Unmergeable(Unmergeable::TooMany)),
        Err(Error::QuotaExceeded(ShardTable::Names)),
        Err(Error::OverBudget { rule: "r".to_owned(), message: why() }),
        Err(Error::AnswerTooLarge),
        Err(Error::Order(proffer_engine::profile::ledger::contribution::OrderError::OrderWithoutValue)),
        Err(Error::ProfileFull),
        Err(Error::Forwarded { slot: Slot(6) }),
        Err(Error::LinkEnded),
        Ok(PeerAnswer::Decided(Box::new(decided()))),
        Ok(PeerAnswer::Called(
            ShardAnswer::Profile(Some(Box::new(ProfileView {
                interactions: Some(Default::default()),
                ..ProfileView::default()
            }))),
            Revision(7),
        )),
        Ok(PeerAnswer::Traces(vec![KeptTrace {
            decision: DecisionId(9),
            customer: customer("c"),
            at: Timestamp(1),
            revision: Revision(7),
            record: [1, 2].into(),
        }])),
        Ok(PeerAnswer::Kept(7)),
    ]
    .into_iter()
    .chain(insights::answers().map(Ok))
    .chain(decision_log::answers().map(Ok))
    .chain(codes::answers().map(|answer| Ok(PeerAnswer::Shard(answer))))
    .collect()
}

/// Returns a result with all its parts. The bytes of a `Decision` are stored too, and have golden bytes of their own.
fn decided() -> Decided<Revision> {
    let decision = Decision {
        revision: Revision(7),
        flow: FlowChoice { key: None, version: 0, compact: false },
        propositions: Vec::new(),
        slots: Vec::new(),
        empty: None,
        funnel: Default::default(),
        arm: None,
        ghosts: Vec::new(),
        feature_bins: Vec::new(),
        currency: None,
        remarks: Default::default(),
        explanation: None,
    };
    let comparison = Comparison {
        test: Test::Condition("gt".to_owned(), Value::Bool(true)),
        inputs: vec![(Name { namespace: Namespace::Customer, path: "a".to_owned() }, Value::Null)],
        result: None,
        mismatch: Some((AttributeType::Text, AttributeType::Number)),
    };
    Decided {
        decision,
        id: DecisionId(1),
        at: Timestamp(2),
        seed: 3,
        duplicate: true,
        excluded: [(1, RemovalReason::OptOut)].into(),
        comparisons: [(OfferKey(6), vec![comparison])].into(),
        degraded: Some(Degraded::Contention),
        view: Revision(8),
        uncommitted: None,
        codes: vec![codes::CODE],
        expires: vec![Some(Timestamp(4))],
        trace: Some(vec![1, 2]),
    }
}

/// A line each: name and bytes. What was read is written as the same bytes again.
fn table<T: bincode::Encode + bincode::Decode<()>>(samples: &[T], name: impl Fn(&T) -> &'static str) -> String {
    let lines = samples.iter().map(|sample| {
        let bytes = encode(sample);
        let read: T = decode("what a node says", &bytes).expect("it was just written");
        assert_eq!(encode(&read), bytes);
        format!("{} {}\n", name(sample), bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>())
    });
    lines.collect()
}

#[test]
fn bytes_of_protocol_1() {
    assert_eq!([table(&messages(), names::name), table(&answers(), name_of)], [MESSAGES, ANSWERS]);
}
