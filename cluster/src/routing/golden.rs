//! Bytes of all that nodes say to each other. A change here needs a higher `format::FORMAT`.

use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::budget::holdings::{Grants, Unseen};
use proffer_engine::budget::ledger::Totals;
use proffer_engine::budget::message::{AccountId, EscrowMessage, Recall};
use proffer_engine::catalog::{Actor, Changed as Effect, Command, CommandV1, Op, Refusal};
use proffer_engine::codec::{decode, encode};
use proffer_engine::keys::{
    CapKey, CategoryKey, CustomerId, ModelKey, OfferKey, OutcomeKey, Revision, ShardId, TenantId,
};
use proffer_engine::learn::Tallies;
use proffer_engine::level::Level;
use proffer_engine::model::quotas::ShardTable;
use proffer_engine::primitives::challenge::Versus;
use proffer_engine::profile::attributes::AttributeType;
use proffer_engine::profile::command::{Leader, Position, ShardOp};
use proffer_engine::profile::erasures::Erasure;
use proffer_engine::profile::evidence::Tally;
use proffer_engine::profile::experiment_tally::{ArmTally, ExperimentTally};
use proffer_engine::profile::merging::{Arriving, MergeId};
use proffer_engine::profile::receptions::{Groups, Reception};
use proffer_engine::profile::strata::{Cohort, Cohorts, StratumKey};
use proffer_engine::profile::trials::{ExperimentId, Slice};
use proffer_engine::time::{Span, Timestamp};

use super::failure::{Failure, Plain};
use super::message::{Answer, Message, Recipient, ToMeta, ToRecover, ToShard};
use crate::catalogue::roster::{Configured, Members, NodeInfo};
use crate::catalogue::view::TenantSet;
use crate::inbox::meta_request::LedgerRow;
use crate::inbox::shard_request::Held;
use crate::learning::{Counted, Mark};
use crate::lease::{Grant, Renew, Report};
use crate::raft::ReplicaSurvey;
use crate::requests::{Changed, Operation};
use crate::routing::directory::LeadershipGossip;
use crate::routing::message::Condition;
use crate::routing::{ToLeader, ToNode};
use crate::storage::identity::Reach;
use crate::types::group::Group;

const ACCOUNT: AccountId = AccountId { tenant: 1, cap: CapKey(2), ordinal: 3 };
const SPAN: Span = Span { from: Timestamp(0), until: Timestamp(1_000) };
const AT: Position = Position { leader: Leader { term: 2, replica: 3 }, index: 4 };
const GROUP: Group = Group::Shard(ShardId(5));

const MARK: Mark = Mark { generation: 1, count: 9 };

fn counted() -> Counted {
    let tally = |shown, positive| Tally { shown, positive };
    let place = StratumKey { model: Some(ModelKey(4)), offer: OfferKey(6), stratum: 3 };
    let cohort = |customers, converted| Cohort { customers, converted };
    let reception = Reception { model: ModelKey(9), offer: OfferKey(6), groups: Groups::of([0, 2]) };
    let tallies = Tallies {
        all: tally(7, 2),
        offers: vec![(OfferKey(6), tally(7, 2))],
        categories: vec![(CategoryKey(8), tally(3, 1))],
        strata: vec![(place, Cohorts { treated: cohort(6, 2), control: cohort(1, 0) })],
        receptions: vec![(reception, tally(5, 1))],
    };
    Counted { shard: ShardId(5), mark: MARK, tenants: [(tenant(), tallies)].into(), left_out: 2 }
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
    }
}

fn info() -> NodeInfo {
    let text = |text: &str| text.to_owned();
    NodeInfo { disk: 1, boots: 2, peer_address: text("p"), http_address: text("h"), zone: text("z") }
}

fn shard(request: ToShard) -> Message {
    Message::Shard(ShardId(5), request)
}

/// Returns the name of a message's kind. The match forces anyone who adds a kind to add its golden bytes, one sample for each kind.
fn name(message: &Message) -> &'static str {
    match message {
        Message::Leading(_) => "leading",
        Message::Shard(_, request) => match request {
            ToShard::Notice { .. } => "notice",
            ToShard::Order(_) => "order",
            ToShard::Write { .. } => "write",
            ToShard::Held { .. } => "held",
            ToShard::History { .. } => "history",
            ToShard::Customers { .. } => "customers",
            ToShard::Experiment { .. } => "experiment",
            ToShard::Attributes { .. } => "attributes",
            ToShard::KnownNames { .. } => "known names",
            ToShard::Usage { .. } => "usage",
            ToShard::Erasures { .. } => "erasures",
            ToShard::Seal { .. } => "seal",
            ToShard::Arrival { .. } => "arrival",
        },
        Message::Meta(request) => match request {
            ToMeta::Report { .. } => "report",
            ToMeta::Change(_) => "change",
            ToMeta::Budget { .. } => "budget",
            ToMeta::Enroll(_) => "enroll",
            ToMeta::Replace { .. } => "replace",
            ToMeta::Able { .. } => "able",
            ToMeta::Configured(_) => "configured",
            ToMeta::Operate(operation) => match operation {
                Operation::Drain { .. } => "drain",
                Operation::Undrain { .. } => "undrain",
                Operation::Remove { .. } => "remove",
                Operation::Transfer { .. } => "transfer",
                Operation::Rebalance => "rebalance",
            },
            ToMeta::Renew(_) => "renew",
            ToMeta::InForce(_) => "in force",
            ToMeta::Everywhere(..) => "everywhere",
            ToMeta::Grants => "granted",
        },
        Message::Relay { to: Recipient::Node(_), .. } => "relay to node",
        Message::Relay { to: Recipient::Leader(_), .. } => "relay to leader",
        Message::Recover(_) => "recover",
        Message::Reached(_) => "reached",
        Message::Learn(_) => "learn",
        Message::Leader(_, request) => match request {
            ToLeader::Hold { .. } => "hold",
            ToLeader::Cut { .. } => "cut",
            ToLeader::Mark => "mark",
        },
        Message::Node(request) => match request {
            ToNode::Condition => "condition",
            ToNode::Hash { .. } => "hash",
            ToNode::Fetch { .. } => "fetch",
            ToNode::Survey(_) => "survey",
        },
    }
}

fn messages() -> Vec<Message> {
    let claim = LeadershipGossip {
        node: 1,
        word: (2, 3),
        leads: vec![(Group::Meta, 4), (GROUP, 5)],
        takes_leads: true,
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
    };
    let fence = ShardOp::Fence(Revision(9));
    let actor = Actor::system("a");
    let command = Command::V1(CommandV1 { tenant: tenant(), actor, at: Timestamp(8), op: Op::CreateTenant });
    let in_force =
        Report { node: 3, boots: 2, in_force: Revision(7), compiled: Revision(6), lagging: TenantSet::of([2]) };
    let members = Members { voters: [1, 2].into(), learners: [3].into() };
    let slice = Slice { offer: Some(OfferKey(6)), outcome: Some(OutcomeKey(2)) };
    let versus = Some(Versus { model: "m".to_owned(), percent: 50.0 });
    let operate = |operation| Message::Meta(ToMeta::Operate(operation));
    vec![
        Message::Leading(vec![claim]),
        shard(ToShard::Notice { generation: 1, messages: vec![escrow], booked: vec![report()] }),
        shard(ToShard::Order(vec![fence.clone()])),
        shard(ToShard::Write { tenant: tenant(), ops: vec![fence] }),
        shard(ToShard::Held { tenant: tenant(), accounts: vec![ACCOUNT] }),
        shard(ToShard::History { tenant: tenant(), offer: OfferKey(6) }),
        shard(ToShard::Customers { tenant: tenant(), segment: Some("s".to_owned()), part: 7 }),
        shard(ToShard::Experiment { tenant: tenant(), experiment: ExperimentId(9), slice, versus }),
        shard(ToShard::Attributes { tenant: tenant(), after: "age".to_owned() }),
        shard(ToShard::KnownNames { tenant: tenant(), names: vec!["age".to_owned()] }),
        shard(ToShard::Usage { tenant: tenant() }),
        shard(ToShard::Erasures { part: 2 }),
        shard(ToShard::Seal { tenant: tenant(), customer: customer("c"), into: customer("d"), merge: MergeId(9) }),
        shard(ToShard::Arrival { tenant: tenant(), customer: customer("c"), merge: MergeId(9) }),
        Message::Meta(ToMeta::Report { shard: ShardId(5), generation: 1, reports: vec![report()] }),
        Message::Meta(ToMeta::Change(vec![command])),
        Message::Meta(ToMeta::Budget { tenant: tenant(), offer: OfferKey(6) }),
        Message::Meta(ToMeta::Enroll(info())),
        Message::Meta(ToMeta::Replace { disk: 1, given_up: [(GROUP, 9)].into() }),
        Message::Meta(ToMeta::Able { disk: 1, level: Level(2) }),
        Message::Meta(ToMeta::Configured(Configured { group: GROUP, members, at: AT, targets: 7 })),
        operate(Operation::Drain { node: 3 }),
        operate(Operation::Undrain { node: 3 }),
        operate(Operation::Remove { node: 3, reduce_redundancy: true }),
        operate(Operation::Transfer { group: GROUP, node: 3 }),
        operate(Operation::Rebalance),
        Message::Meta(ToMeta::Renew(Renew { report: in_force, wall: Timestamp(5), known: None })),
        Message::Meta(ToMeta::InForce(in_force)),
        Message::Meta(ToMeta::Everywhere(Revision(7), TenantSet::of([2]))),
        Message::Meta(ToMeta::Grants),
        Message::Relay { to: Recipient::Node(3), message: vec![1, 2] },
        Message::Relay { to: Recipient::Leader(Group::Meta), message: vec![1, 2] },
        Message::Recover(ToRecover { shard: ShardId(5), accept_loss: true, by: "me".to_owned() }),
        Message::Reached(vec![(11, Reach { term: 2, last: Some(AT) })]),
        Message::Learn(vec![(ShardId(5), MARK)]),
        Message::Leader(Group::Meta, ToLeader::Hold { backup: 7 }),
        Message::Leader(GROUP, ToLeader::Cut { backup: 7 }),
        Message::Leader(GROUP, ToLeader::Mark),
        Message::Node(ToNode::Condition),
        Message::Node(ToNode::Hash { group: GROUP, mark: AT }),
        Message::Node(ToNode::Fetch { backup: 7, group: GROUP, from: 2 }),
        Message::Node(ToNode::Survey(GROUP)),
    ]
}

/// As [`name`].
fn name_of(answer: &Result<Answer, Failure>) -> &'static str {
    match answer {
        Ok(answer) => match answer {
            Answer::Heard => "heard",
            Answer::Applied(_) => "applied",
            Answer::Held(_) => "held",
            Answer::Seen(_) => "seen",
            Answer::Changed(_) => "changed",
            Answer::Rows(_) => "rows",
            Answer::Enrolled { .. } => "enrolled",
            Answer::Barred(_) => "barred",
            Answer::Operated(_) => "operated",
            Answer::Granted(_) => "granted",
            Answer::ReplicaSurvey(_) => "remains",
            Answer::Customers(..) => "customers",
            Answer::Learned(..) => "learned",
            Answer::Experiment(_) => "experiment",
            Answer::Attributes(_) => "attributes",
            Answer::Names(_) => "names",
            Answer::Usage(_) => "usage",
            Answer::Erasures(..) => "erasures",
            Answer::ProfileTransfer(_) => "luggage",
            Answer::Arriving(_) => "arriving",
            Answer::Cut { .. } => "cut",
            Answer::Pieces(..) => "pieces",
            Answer::Condition(_) => "condition",
            Answer::Marked(_) => "marked",
            Answer::Hash(_) => "hash",
            Answer::Grants(_) => "grants",
        },
        Err(Failure::Partial { .. }) => "partial",
        Err(Failure::Plain(plain)) => match plain {
            Plain::Refused(_) => "refused",
            Plain::UnknownTenant(_) => "unknown tenant",
            Plain::NotFound(_) => "not found",
            Plain::Invalid(_) => "invalid",
            Plain::KeyReused => "key reused",
            Plain::KeysFull => "keys full",
            Plain::Overloaded { .. } => "overloaded",
            Plain::Unavailable { .. } => "unavailable",
            Plain::NotLed { .. } => "not led",
            Plain::Expired => "expired",
            Plain::Unknown => "unknown",
            Plain::Poisonous => "poisonous",
            Plain::Moved(_) => "moved",
            Plain::Unmergeable(_) => "unmergeable",
            Plain::QuotaExceeded(_) => "quota exceeded",
            Plain::OverBudget { .. } => "over budget",
        },
    }
}

fn answers() -> Vec<Result<Answer, Failure>> {
    let held = Held {
        account: ACCOUNT,
        granted_seen: 10,
        returned: 1,
        minted: 5,
        free: 2,
        reserved: 3,
        spent: 4,
        as_of: Timestamp(8),
    };
    let effect = Effect { id: "i".to_owned(), kind: None, also: Vec::new(), new_caps: Vec::new(), effect: Vec::new() };
    let changed = Changed { revision: Revision(7), id: "i".to_owned(), change: effect, over_by: 1 };
    let row = LedgerRow {
        account: ACCOUNT,
        span: SPAN,
        limit: 100,
        pool: -1,
        totals: [(ShardId(5), Totals { granted: 10, returned: 1, minted: 5 })].into(),
        reports: [(ShardId(5), report())].into(),
    };
    let remains = ReplicaSurvey { replica: 11, last: Some(AT), term: 2, voters: vec![[11, 12].into()], leads: true };
    let grant = Grant { fence: Revision(1), revision: Revision(2), wall: Timestamp(-1), lease_ms: 250 };
    let why = || "no".to_owned();
    let plain = |plain| Err(Failure::Plain(plain));
    vec![
        Ok(Answer::Heard),
        Ok(Answer::Applied(3)),
        Ok(Answer::Held(vec![held])),
        Ok(Answer::Seen(true)),
        Ok(Answer::Changed(vec![Ok(changed), Err(Failure::Plain(Plain::Expired))])),
        Ok(Answer::Rows(vec![row])),
        Ok(Answer::Enrolled { node: 3, replica: 11 }),
        Ok(Answer::Barred(why())),
        Ok(Answer::Operated(why())),
        Ok(Answer::Granted(grant)),
        Ok(Answer::ReplicaSurvey(Some(remains))),
        Ok(Answer::Customers(vec![CustomerId::new("c")], Some(8))),
        Ok(Answer::Learned(vec![counted()], true)),
        Ok(Answer::Experiment(ExperimentTally { treatment: arm(9), control: arm(1) })),
        Ok(Answer::Attributes([("age".to_owned(), [(AttributeType::Number, 2)].into())].into())),
        Ok(Answer::Names(vec!["age".to_owned()])),
        Ok(Answer::Usage(Default::default())),
        Ok(Answer::Erasures(vec![Erasure { digest: 9, at: Timestamp(1) }], None)),
        Ok(Answer::ProfileTransfer(Box::default())),
        Ok(Answer::Arriving(Some(Arriving::Received))),
        Ok(Answer::Cut { node: 3, position: AT }),
        Ok(Answer::Pieces(vec![vec![1, 2]], 3)),
        Ok(Answer::Condition(Condition { clock_ahead_ms: Some(-1), free_bytes: Some(9), trouble: vec![why()] })),
        Ok(Answer::Marked(AT)),
        Ok(Answer::Hash(5)),
        Ok(Answer::Grants(Grants {
            with: [(ShardId(5), 7)].into(),
            unseen: vec![Unseen { account: ACCOUNT, shard: ShardId(5), granted: 9, actions: 2 }],
        })),
        Err(Failure::Partial { applied: 3, asked: 5, refused: vec![(4, Plain::KeyReused)], cause: Plain::Expired }),
        plain(Plain::Refused(Refusal::NotFound(why()))),
        plain(Plain::UnknownTenant(why())),
        plain(Plain::NotFound(why())),
        plain(Plain::Invalid(why())),
        plain(Plain::KeyReused),
        plain(Plain::KeysFull),
        plain(Plain::Overloaded { retry_after_ms: 7 }),
        plain(Plain::Unavailable { reason: why(), retry_after_ms: 7 }),
        plain(Plain::NotLed { reason: why() }),
        plain(Plain::Expired),
        plain(Plain::Unknown),
        plain(Plain::Poisonous),
        plain(Plain::Moved(customer("d"))),
        plain(Plain::Unmergeable(why())),
        plain(Plain::QuotaExceeded(ShardTable::Names)),
        plain(Plain::OverBudget { rule: "r".to_owned(), message: why() }),
    ]
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A line each: name and bytes. What was read is written as the same bytes again.
fn table<T: bincode::Encode + bincode::Decode<()>>(said: &[T], name: impl Fn(&T) -> &'static str) -> String {
    let lines = said.iter().map(|said| {
        let bytes = encode(said);
        let read: T = decode("what a node says", &bytes).expect("it was just written");
        assert_eq!(encode(&read), bytes);
        format!("{} {}\n", name(said), hex(&bytes))
    });
    lines.collect()
}

#[test]
fn bytes_of_protocol_1() {
    assert_eq!(table(&messages(), name), MESSAGES);
    assert_eq!(table(&answers(), name_of), ANSWERS);
}

const MESSAGES: &str = "\
leading 0001010203020004010505010607
notice 01050001010102030400fbd007010000000500010102030a01020304000506010710
order 010501010809
write 0105020174010809
held 010503017401010203
history 010504017406
customers 010505017401017307
experiment 0105060174090106010201016d0000000000004940
attributes 010509017403616765
known names 01050a01740103616765
usage 01050b0174
erasures 01050c02
seal 01050701740163016409
arrival 0105080174016309
report 02000501010102030a01020304000506010710
change 020101000174016101001000
budget 0202017406
enroll 0203010201700168017a
replace 02040101010509
able 02050102
configured 02060105020102010302030407
drain 02070003
undrain 02070103
remove 0207020301
transfer 020703010503
rebalance 020704
renew 020803020706040a00
in force 02090302070604
everywhere 020a0704
granted 020b
relay to node 030003020102
relay to leader 030100020102
recover 050501026d65
reached 06010b0201020304
learn 0701050109
hold 08000007
cut 0801050107
mark 08010502
condition 0400
hash 04010105020304
fetch 040207010502
survey 04030105
";

const ANSWERS: &str = "\
heard 0000
applied 000103
held 0002010102030a010502030410
seen 000301
changed 0004020007016901690000000001010009
rows 00050101020300fbd007640101050a010501050102030a01020304000506010710
enrolled 0006030b
barred 0007026e6f
operated 0008026e6f
granted 0009010201fa
remains 000a010b010203040201020b0c01
customers 000b0101630108
learned 000c0105010901017407020106070201080301010104060306020100010906fb010305010201
experiment 000d09010303080101030308
attributes 00160103616765010202
names 00170103616765
usage 001800000000000000
erasures 001901090200
luggage 000e0000000000000000
arriving 000f0101
cut 001003020304
pieces 00110102010203
condition 00120101010901026e6f
marked 0013020304
hash 001405
grants 001501050701010203050902
partial 0101030501040409
refused 01000002026e6f
unknown tenant 010001026e6f
not found 010002026e6f
invalid 010003026e6f
key reused 010004
keys full 010005
overloaded 01000607
unavailable 010007026e6f07
not led 010008026e6f
expired 010009
unknown 01000a
poisonous 01000b
moved 01000c0164
unmergeable 01000d026e6f
quota exceeded 01000e02
over budget 01000f0172026e6f
";
