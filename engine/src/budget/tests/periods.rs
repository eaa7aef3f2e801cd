//! A daily cap of 40 becomes a lifetime cap, while messages are late, a shard is new, or a shard is recovered.

use crate::budget::escrow::EscrowAccount;
use crate::budget::ledger::{Ledger, Terms};
use crate::budget::message::{AccountId, EscrowMessage, UnitKind};
use crate::keys::{CapKey, Revision, ShardId};
use crate::profile::apply::apply;
use crate::profile::command::{Leader, Position, ShardCommand, ShardOp};
use crate::profile::store::access::StateReader;
use crate::profile::store::shard::ShardState;
use crate::time::{DAY_MS, Span, Timestamp};

const YESTERDAY: AccountId = AccountId { tenant: 0, cap: CapKey(0), ordinal: 0 };
const TODAY: AccountId = AccountId { ordinal: 1, ..YESTERDAY };
const LIFETIME: Terms =
    Terms { limit: 40, span: Span::ALWAYS, unit: 1, cooling_ms: 0, soft: false, kind: UnitKind::Plain, edition: 1 };

struct Cluster {
    ledger: Ledger,
    shards: Vec<ShardState>,
    now: Timestamp,
}

impl Cluster {
    /// Returns two shards that have each spent 3 units yesterday. Only the first knows of today, and has spent 3 more.
    fn on_second_day() -> Self {
        let shards = vec![ShardState::new(), ShardState::new()];
        let mut cluster = Cluster { ledger: Ledger::default(), shards, now: Timestamp(0) };
        for id in [YESTERDAY, TODAY] {
            let from = Timestamp(i64::from(id.ordinal) * DAY_MS);
            let span = Span { from, until: from.plus_ms(DAY_MS) };
            cluster.ledger.open(id, Terms { span, edition: 0, ..LIFETIME }, 2).unwrap();
        }
        cluster.spend(0, YESTERDAY);
        cluster.spend(1, YESTERDAY);

        cluster.now = Timestamp(DAY_MS);
        cluster.spend(0, TODAY);
        for shard in [0, 1, 0, 1] {
            cluster.exchange(shard, YESTERDAY);
        }
        assert!(cluster.shards[0].account(YESTERDAY).is_none());
        cluster
    }

    fn held(&self, shard: u16, id: AccountId) -> EscrowAccount {
        self.shards[usize::from(shard)].account(id).unwrap().clone()
    }

    fn spend(&mut self, shard: u16, id: AccountId) {
        let message = self.ledger.grant(id, ShardId(shard), 0, 1, self.now).unwrap();
        self.deliver(shard, message);

        let mut held = self.held(shard, id);
        assert!(held.spend(3, self.now));
        self.shards[usize::from(shard)].put_account(id, held);
    }

    /// Delivers a message twice, and books the shard's report.
    fn deliver(&mut self, shard: u16, message: EscrowMessage) {
        let leader = Leader { term: 1, replica: 1 };
        let op = ShardOp::Escrow { generation: 0, messages: vec![message; 2] };
        let command = ShardCommand { now: self.now, leader, revision: Revision(1), op, caller: Default::default() };
        let state = &mut self.shards[usize::from(shard)];
        apply(state, Position { leader, index: 1 }, &command);
        *state = ShardState::decode_chunks(state.encode_chunks()).unwrap();

        if let Some(held) = state.account(message.account) {
            self.ledger.see(ShardId(shard), held.report(message.account, self.now), self.now).unwrap();
        }
    }

    fn exchange(&mut self, shard: u16, id: AccountId) {
        self.deliver(shard, self.ledger.message(id, ShardId(shard), self.now).unwrap());
    }

    /// Returns today's pool, unless the ledger grants nothing.
    fn pool(&self) -> Option<i128> {
        let account = self.ledger.account(TODAY).unwrap();
        (account.grant_size(2, self.now) > 0).then(|| account.pool())
    }
}

#[test]
fn nothing_is_granted_until_each_shard_has_counted_its_past_once() {
    let mut cluster = Cluster::on_second_day();
    let late = cluster.ledger.message(TODAY, ShardId(0), cluster.now).unwrap();
    assert!(cluster.ledger.change_period(TODAY, LIFETIME, 2));

    cluster.exchange(0, TODAY);
    cluster.deliver(0, late);
    assert_eq!(cluster.held(0, TODAY).span(), Span::ALWAYS);
    assert_eq!(cluster.held(0, TODAY).free(), 0);
    assert_eq!(cluster.pool(), None);

    cluster.exchange(1, TODAY);
    assert_eq!(cluster.pool(), Some(40 - 9));
}

#[test]
fn a_shard_that_gets_the_account_in_a_handover_still_counts_its_past() {
    let mut cluster = Cluster::on_second_day();
    let mut lender = cluster.held(0, TODAY);
    assert!(lender.reserve(2, cluster.now));
    cluster.shards[0].put_account(TODAY, lender);
    cluster.ledger.change_period(TODAY, LIFETIME, 2);
    cluster.exchange(0, TODAY);

    let mut lender = cluster.held(0, TODAY);
    let mut borrower = lender.for_another_shard();
    lender.lend(2, &mut borrower);
    borrower.confirm(2, cluster.now);
    cluster.ledger.see(ShardId(1), borrower.report(TODAY, cluster.now), cluster.now).unwrap();
    cluster.shards[1].put_account(TODAY, borrower);
    assert_eq!(cluster.pool(), None);

    cluster.exchange(1, TODAY);
    assert_eq!(cluster.pool(), Some(40 - 9 - 2));
}

#[test]
fn a_recovered_shard_counts_its_past_and_its_whole_grant() {
    let mut cluster = Cluster::on_second_day();
    cluster.ledger.change_period(TODAY, LIFETIME, 2);

    cluster.ledger.begin_generation(ShardId(0), cluster.now);
    cluster.shards[0].begin_generation(1, (&cluster.ledger, ShardId(0)), Revision(0), cluster.now);
    assert_eq!(cluster.held(0, TODAY).spent(), 3 + 10);
    assert_eq!(cluster.held(0, TODAY).span(), Span::ALWAYS);
}

#[test]
fn a_request_stays_open_until_each_shard_knows_that_a_soft_cap_is_strict() {
    let mut cluster = Cluster { ledger: Ledger::default(), shards: vec![ShardState::new(); 2], now: Timestamp(0) };
    cluster.ledger.open(TODAY, Terms { soft: true, ..LIFETIME }, 2).unwrap();
    cluster.ledger.set_terms(TODAY, LIFETIME, 2).unwrap();

    for shard in [0, 1] {
        assert!(cluster.ledger.message(TODAY, ShardId(0), cluster.now).unwrap().edition.may_grant);
        cluster.exchange(shard, TODAY);
    }
    assert!(!cluster.ledger.message(TODAY, ShardId(0), cluster.now).unwrap().edition.may_grant);
}
