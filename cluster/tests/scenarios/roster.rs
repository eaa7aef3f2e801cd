//! The catalog's leader as the membership coordinator: nodes join, operators drain and remove, groups report.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use proffer_engine::keys::ShardId;
use proffer_engine::level::Level;
use proffer_engine::profile::command::{Leader, Position};
use tokio::sync::watch;
use tokio::time::Instant;

use super::fixture::TokioClock;
use crate::catalog::command::{Command, MetaOutcome};
use crate::catalog::roster::{Configured, NodeInfo, NodeStanding, Roster};
use crate::catalog::state::MetaState;
use crate::catalog::view::Views;
use crate::inbox::background::Background;
use crate::inbox::meta::{Awaited, MetaInbox};
use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::inbox::shard::ShardInbox;
use crate::lease::LeaseHolder;
use crate::meta::failure_detector::Heartbeats;
use crate::meta::leader::{Context, MetaLeader};
use crate::meta::membership_coordinator::Whereabouts;
use crate::ports::propose::{Committed, Proposed};
use crate::ports::testing::InlineOffload;
use crate::requests::Operation;
use crate::types::error::Error;
use crate::types::founding::Founding;
use crate::types::group::Group;

const LED: Leader = Leader { term: 1, replica: 1 };
const SHARDS: u16 = 4;

fn node_info(disk: u128, boots: u64) -> NodeInfo {
    let peer_address = format!("n{disk}:7");
    let http_address = format!("n{disk}:8");
    NodeInfo { disk, boots, peer_address, http_address, zone: String::new() }
}

/// Returns the node and its replica of the meta group, from the answer to an enrollment.
fn enrolled(mut answer: Awaited) -> (u64, u64) {
    let answer = answer.try_recv().unwrap();
    let Ok(MetaAnswer::Enrolled { node, replica }) = answer else { panic!("{answer:?}") };
    (node, replica)
}

/// A leader whose entries are committed at once, and groups that become what they should when told to.
struct Bench {
    leader: MetaLeader,
    inbox: Arc<MetaInbox>,
    heartbeats: Arc<Heartbeats>,
    roster: watch::Receiver<Arc<Roster>>,
    index: u64,
}

impl Bench {
    fn new(state: MetaState, index: u64, info: NodeInfo) -> Self {
        let inbox = Arc::new(MetaInbox::default());
        inbox.open(Arc::new(|| {}), Arc::new(|| {}));
        let whereabouts = Whereabouts::of(info);
        let heartbeats = Arc::clone(&whereabouts.heartbeats);
        let roster = whereabouts.roster.subscribe();
        let views = Arc::new(Views::default());
        let clock = Arc::new(TokioClock::new());
        let context = Context {
            inbox: Arc::clone(&inbox),
            shards: (0..SHARDS).map(|_| Arc::new(ShardInbox::new())).collect(),
            lease_holder: Arc::new(LeaseHolder::new(Arc::clone(&clock) as _, Arc::clone(&views))),
            views,
            background: Arc::new(Background::new(Arc::new(InlineOffload))),
            clock,
            founding: Founding::new([1; 16], SHARDS),
            whereabouts,
            violations: Arc::default(),
            can: Level::NEWEST,
        };
        let mut leader = MetaLeader::new(context, state, Position { leader: LED, index });
        leader.set_leadership(Some(LED));
        Bench { leader, inbox, heartbeats, roster, index }
    }

    fn founded() -> Self {
        let mut bench = Bench::new(MetaState::new(), 0, node_info(101, 1));
        bench.run_until_idle();
        bench
    }

    fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.roster.borrow())
    }

    fn commit(&mut self, commands: &[Command]) -> Vec<MetaOutcome> {
        self.index += 1;
        let position = Position { leader: LED, index: self.index };
        let results = self.leader.apply(position, commands);
        self.leader.proposed(Proposed::Applied(Committed { position, results: results.clone() }));
        results
    }

    fn next_entry(&mut self) -> Option<(Vec<Command>, Leader)> {
        self.leader.admit_calls();
        self.leader.next_entry()
    }

    fn run_until_idle(&mut self) {
        while let Some((commands, _)) = self.next_entry() {
            self.commit(&commands);
        }
    }

    /// A while goes by in which every group but those becomes what it should, and every node but those is heard.
    async fn pass(&mut self, secs: u64, deaf: &[u64]) {
        for _ in 0..secs * 5 {
            tokio::time::advance(Duration::from_millis(200)).await;
            let roster = self.roster();
            roster.nodes().filter(|(node, _)| !deaf.contains(node)).for_each(|(node, _)| self.heartbeats.hear(node));
            self.run_until_idle();
            let roster = self.roster();
            let open = roster.groups().filter(|(_, record)| record.target.is_some() || record.heard < record.targets);
            for (group, record) in open {
                self.index += 1;
                let at = Position { leader: LED, index: self.index };
                let report = Configured { group, members: record.meant().clone(), at, targets: record.targets };
                self.inbox.send(MetaRequest::Configured(report), Instant::now()).unwrap();
            }
            self.run_until_idle();
        }
    }

    fn ask_to_join(&mut self, info: NodeInfo) -> Awaited {
        self.inbox.send(MetaRequest::Enroll(info), Instant::now()).unwrap()
    }

    fn join(&mut self, disk: u128) -> u64 {
        let answer = self.ask_to_join(node_info(disk, 1));
        self.run_until_idle();
        enrolled(answer).0
    }

    fn operate(&mut self, operation: Operation) -> Result<String, String> {
        let mut answer = self.inbox.send(MetaRequest::Operate(operation), Instant::now()).unwrap();
        self.run_until_idle();
        answer.try_recv().unwrap().unwrap().into_verdict().unwrap()
    }

    fn led_by(&self, node: u64) -> BTreeSet<Group> {
        let roster = self.roster();
        let led = roster.groups().filter(|(_, record)| record.leader == Some(node));
        led.map(|(group, _)| group).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn the_founder_enrolls_itself_and_says_each_start_once() {
    let bench = Bench::founded();
    let roster = bench.roster();
    assert_eq!(roster.node(1).unwrap().info, node_info(101, 1));
    assert_eq!(roster.replicas_of(1).count(), usize::from(SHARDS) + 1);
    assert!(bench.leader.next_timer().is_none(), "one that is alone has nobody to look for");
    let mut again = Bench::new(bench.leader.share(), bench.index, node_info(101, 2));
    again.run_until_idle();
    assert_eq!((again.roster().node(1).unwrap().info.boots, again.index), (2, bench.index + 1));
    let older = again.leader.share();
    let mut copy = Bench::new(older, again.index, node_info(101, 1));
    copy.run_until_idle();
    assert_eq!(copy.index, again.index + 1, "a start that is refused is said once");
}

#[tokio::test(start_paused = true)]
async fn who_joins_is_told_its_id_or_why_not() {
    let mut bench = Bench::new(MetaState::new(), 0, node_info(101, 1));
    let early = bench.ask_to_join(node_info(102, 1));
    bench.run_until_idle();
    let (node, replica) = enrolled(early);
    assert_eq!(bench.roster().node_of_disk(101), Some(1), "the founder is the first, whoever asks meanwhile");
    assert_eq!(bench.roster().replica_on(Group::Meta, node), Some(replica));
    let mut wrong = bench.ask_to_join(NodeInfo { peer_address: "nowhere".to_owned(), ..node_info(103, 1) });
    bench.run_until_idle();
    assert!(wrong.try_recv().unwrap().unwrap().into_verdict().unwrap().unwrap_err().contains("address"));
    let mut late = bench.ask_to_join(node_info(104, 1));
    let (commands, _) = bench.next_entry().unwrap();
    assert_eq!(commands.len(), 1);
    bench.leader.proposed(Proposed::Refused(None));
    assert!(matches!(late.try_recv().unwrap(), Err(Error::NotLed { .. })));
}

#[tokio::test(start_paused = true)]
async fn nodes_that_join_get_replicas_and_leaderships_and_give_them_back_when_drained() {
    let mut bench = Bench::founded();
    let two = bench.join(102);
    let three = bench.join(103);
    bench.pass(5, &[]).await;
    let roster = bench.roster();
    for (group, record) in roster.groups() {
        assert_eq!((record.now.voters.len(), &record.target), (3, &None), "{group}");
    }
    for node in [1, two, three] {
        assert!((1..=2).contains(&bench.led_by(node).len()), "{:?}", bench.led_by(node));
    }
    let message = bench.operate(Operation::Drain { node: three }).unwrap();
    assert!(message.contains("nowhere"), "{message}");
    bench.pass(1, &[]).await;
    assert!(bench.led_by(three).is_empty());
    assert_eq!(bench.roster().replicas_of(three).count(), usize::from(SHARDS) + 1);
    bench.operate(Operation::Undrain { node: three }).unwrap();
    bench.pass(1, &[]).await;
    assert!(!bench.led_by(three).is_empty());
    let four = bench.join(104);
    bench.operate(Operation::Drain { node: three }).unwrap();
    bench.pass(5, &[]).await;
    let message = bench.operate(Operation::Remove { node: three, reduce_redundancy: false }).unwrap();
    assert!(message.contains("removing node"), "{message}");
    bench.pass(2, &[]).await;
    assert_eq!(bench.roster().nodes().map(|(node, _)| node).collect::<Vec<_>>(), [1, two, four]);
    let mut back = bench.ask_to_join(node_info(103, 2));
    bench.run_until_idle();
    assert!(back.try_recv().unwrap().unwrap().into_verdict().unwrap().unwrap_err().contains("was removed"));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_not_heard_can_be_removed_soon_and_is_replaced_in_the_end() {
    let mut bench = Bench::founded();
    let two = bench.join(102);
    let three = bench.join(103);
    let four = bench.join(104);
    bench.pass(5, &[]).await;
    let remove = Operation::Remove { node: four, reduce_redundancy: false };
    assert!(bench.operate(remove).unwrap_err().contains("drain it first"));
    let held = bench.roster().replicas_of(four).count();
    assert!(held > 1);
    bench.pass(30, &[four]).await;
    assert_eq!(bench.roster().replicas_of(four).count(), held, "it may come back");
    tokio::time::advance(Duration::from_secs(3_600)).await;
    bench.pass(1, &[four]).await;
    assert_eq!(bench.roster().replicas_of(four).count(), held, "it was this node that stood still");
    bench.pass(600, &[four]).await;
    assert_eq!(bench.roster().replicas_of(four).count(), 1, "of the catalog");
    assert_eq!(bench.roster().node(four).unwrap().standing, NodeStanding::Up);
    bench.operate(remove).unwrap();
    bench.pass(1, &[four]).await;
    assert_eq!(bench.roster().nodes().map(|(node, _)| node).collect::<Vec<_>>(), [1, two, three]);
}

#[tokio::test(start_paused = true)]
async fn a_leadership_that_was_transferred_stays_until_all_is_leveled() {
    let mut bench = Bench::founded();
    let two = bench.join(102);
    let _ = bench.join(103);
    bench.pass(5, &[]).await;
    let transfer = |shard| Operation::Transfer { group: Group::Shard(ShardId(shard)), node: two };
    for shard in 0..SHARDS {
        bench.operate(transfer(shard)).unwrap();
    }
    bench.pass(1, &[]).await;
    assert_eq!(bench.led_by(two).len(), usize::from(SHARDS));
    let message = bench.operate(Operation::Rebalance).unwrap();
    assert!(message.contains("leaderships"), "{message}");
    bench.pass(1, &[]).await;
    assert!(bench.led_by(two).len() <= 2);
    assert!(bench.operate(Operation::Rebalance).unwrap().contains("already balanced"));
    assert!(bench.operate(transfer(99)).unwrap_err().contains("shard-99 does not exist"));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_joins_while_the_planner_is_due_keeps_the_replica_that_it_was_told() {
    let mut bench = Bench::founded();
    bench.join(102);
    bench.join(103);
    tokio::time::advance(Duration::from_millis(200)).await;
    let answer = bench.ask_to_join(node_info(104, 1));
    bench.run_until_idle();
    let (node, replica) = enrolled(answer);

    // The meta group reaches its target before the planner's next round.
    let roster = bench.roster();
    let at = Position { leader: LED, index: bench.index };
    let meta = roster.group(Group::Meta).unwrap();
    let report = Configured { group: Group::Meta, members: meta.meant().clone(), at, targets: meta.targets };
    bench.inbox.send(MetaRequest::Configured(report), Instant::now()).unwrap();
    bench.run_until_idle();
    bench.pass(1, &[]).await;
    assert_eq!(bench.roster().replica_on(Group::Meta, node), Some(replica));
}

#[tokio::test(start_paused = true)]
async fn an_operation_sees_the_result_of_the_one_that_was_queued_before_it() {
    let mut bench = Bench::founded();
    let node = bench.join(102);
    bench.pass(2, &[]).await;
    let _drained = bench.inbox.send(MetaRequest::Operate(Operation::Drain { node }), Instant::now()).unwrap();
    bench.operate(Operation::Undrain { node }).unwrap();
    assert_eq!(bench.roster().node(node).unwrap().standing, NodeStanding::Up);
}
