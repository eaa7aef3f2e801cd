//! The meta group's state machine and 16 shards with their escrow clients, joined by a network that delays and reorders.
//!
//! It has no Raft and no actors, so that it can run weeks in seconds. The simulator in `tests` covers those.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_cluster::catalog::command::{MetaCommand, MetaOp, MetaOutcome};
use proffer_cluster::catalog::period_opening::to_open;
use proffer_cluster::catalog::state::MetaState;
use proffer_cluster::types::founding::Founding;
use proffer_cluster::types::limits::LEDGER_ROUND_MS;
use proffer_cluster::{EscrowClient, Notice};
use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::budget::message::EscrowMessage;
use proffer_engine::calendar::Calendar;
use proffer_engine::keys::{Revision, ShardId, TenantId};
use proffer_engine::limits::OPEN_AHEAD_MS;
use proffer_engine::profile::apply::{Outcome, apply};
use proffer_engine::profile::command::{Position, ShardCommand, ShardOp};
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::time::Timestamp;
use tokio::time::Instant;

use super::market::Dice;

pub(super) const SHARDS: u16 = 16;
/// A message and its commit take 1 ms to this long.
const DELAY_MS_MAX: u64 = 10;

enum Message {
    Reports(ShardId, Vec<EscrowReport>),
    Notice(ShardId, Notice),
}

pub(super) struct Shard {
    pub(super) state: ShardState,
    pub(super) client: EscrowClient,
}

pub(super) struct Cluster {
    pub(super) meta: MetaState,
    pub(super) shards: Vec<Shard>,
    pub(super) now: Timestamp,
    /// One instant by both clocks.
    origin: (Timestamp, Instant),
    next_round: Timestamp,
    /// The interval between the rounds of the ledger and the shards.
    pub(super) round_ms: i64,
    /// By arrival, and by the number of messages sent before.
    network: BTreeMap<(Timestamp, u64), Message>,
    sent: u64,
    index: u64,
    dice: Dice,
    /// The changes of a worth that shards were told of.
    pub(super) quotes: u64,
}

impl Cluster {
    pub(super) fn new(now: Timestamp) -> Self {
        let origin = (now, Instant::now());

        let shards =
            (0..SHARDS).map(|_| Shard { state: ShardState::new(), client: EscrowClient::new(origin.1) }).collect();
        let meta = MetaState::new();
        let network = BTreeMap::new();
        let dice = Dice(5);
        let mut cluster = Cluster {
            meta,
            shards,
            now,
            origin,
            next_round: now,
            round_ms: LEDGER_ROUND_MS as i64,
            network,
            sent: 0,
            index: 0,
            dice,
            quotes: 0,
        };
        cluster.commit_meta(MetaOp::Found(Founding::new([1; 16], SHARDS)), None);
        cluster
    }

    /// Applies a command of the meta group, and sends its notices. `booked` are the reports that it books.
    pub(super) fn commit_meta(&mut self, op: MetaOp, booked: Option<(ShardId, &[EscrowReport])>) {
        self.index += 1;
        let position = Position { index: self.index, ..Position::default() };
        let mut violations = Vec::new();
        let command = MetaCommand { now: self.now, leader: position.leader, op };
        let notices = match self.meta.apply_checked(position, &command, &mut violations) {
            MetaOutcome::Notices(notices) => notices,
            MetaOutcome::Changed(change) => change.notices,
            other @ (MetaOutcome::Refused(_)
            | MetaOutcome::WrongLeader
            | MetaOutcome::Enrolled { .. }
            | MetaOutcome::Barred(_)) => {
                panic!("{other:?}")
            }
        };
        assert!(violations.is_empty(), "{violations:?}");
        let mut by_shard = BTreeMap::<ShardId, Vec<EscrowMessage>>::new();
        notices.into_iter().for_each(|(shard, message)| by_shard.entry(shard).or_default().push(message));
        for (shard, messages) in by_shard {
            let booked = booked.filter(|(of, _)| *of == shard).map_or(Vec::new(), |(_, reports)| reports.to_vec());
            self.send(Message::Notice(shard, Notice { messages, booked, ..Notice::default() }));
        }
    }

    /// Opens the accounts that the next hour needs.
    pub(super) fn open_accounts(&mut self, tenant: &TenantId) {
        let catalog = self.meta.catalog().tenant(tenant).expect("the shop has made its tenant");
        let calendar = Calendar::of(catalog.settings());
        let ledger = self.meta.ledger();
        let open =
            catalog.offers().iter().flat_map(|offer| to_open(catalog, &calendar, 0, offer.key, ledger, self.now));
        self.commit_meta(MetaOp::Open(open.collect()), None);
    }

    /// Applies a command of a shard, and does what its leader does after a commit.
    pub(super) fn commit(&mut self, number: ShardId, op: ShardOp) {
        let shard = &mut self.shards[usize::from(number.0)];
        let position = Position::default();
        let command = ShardCommand {
            now: self.now,
            leader: position.leader,
            revision: Revision(0),
            op,
            caller: Default::default(),
        };
        shard.client.note(&shard.state, &command);
        let outcome = apply(&mut shard.state, position, &command);
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
        self.report(number);
        self.give_back(number);
    }

    /// Sends the reports that cannot wait for the shard's round.
    pub(super) fn report(&mut self, number: ShardId) {
        let shard = &mut self.shards[usize::from(number.0)];
        let reports = shard.client.reports(&shard.state);
        self.send(Message::Reports(number, reports));
    }

    fn give_back(&mut self, number: ShardId) {
        let shard = &mut self.shards[usize::from(number.0)];
        shard.client.give_back_again(&shard.state).into_iter().for_each(|op| self.commit(number, op));
    }

    fn send(&mut self, message: Message) {
        if !matches!(&message, Message::Reports(_, reports) if reports.is_empty()) {
            self.sent += 1;
            let delay = 1 + self.dice.next() % DELAY_MS_MAX;
            self.network.insert((self.now.plus_ms(delay as i64), self.sent), message);
        }
    }

    /// Lets time pass. `period_end` is the next end of a period.
    pub(super) fn run_until(&mut self, until: Timestamp, tenant: &TenantId, period_end: Timestamp) {
        loop {
            let arrival = self.network.first_key_value().map_or(Timestamp::FOREVER, |((at, _), _)| *at);
            if arrival.min(self.next_round) > until {
                self.now = self.now.max(until);
                return;
            }
            self.now = arrival.min(self.next_round);
            if arrival < self.next_round {
                self.deliver();
                continue;
            }
            self.next_round = self.now.plus_ms(self.round_ms);
            if self.now == period_end.plus_ms(-OPEN_AHEAD_MS) {
                self.open_accounts(tenant);
            } else if self.now == period_end {
                self.commit_meta(MetaOp::EndPeriods, None);
            }
            self.round();
        }
    }

    fn deliver(&mut self) {
        match self.network.pop_first().map(|(_, message)| message) {
            Some(Message::Reports(shard, reports)) => {
                self.commit_meta(
                    MetaOp::Settle { generation: 0, shard, reports: reports.clone() },
                    Some((shard, &reports)),
                );
            }
            Some(Message::Notice(number, notice)) => {
                let shard = &mut self.shards[usize::from(number.0)];
                let news = shard.client.receive(&shard.state, notice);
                if !news.is_empty() {
                    self.commit(number, ShardOp::Escrow { generation: 0, messages: news });
                }
            }
            None => {}
        }
    }

    fn round(&mut self) {
        if self.meta.ledger().needs_step(self.now) {
            let numbers = |meta: &MetaState| -> u64 {
                meta.ledger()
                    .accounts()
                    .filter_map(|(_, account)| Some(u64::from(account.pacer()?.quote().number)))
                    .sum()
            };
            let before = numbers(&self.meta);
            self.commit_meta(MetaOp::Pace, None);
            self.quotes += numbers(&self.meta) - before;
        }
        let instant = self.origin.1 + Duration::from_millis(self.now.since_ms(self.origin.0).unsigned_abs());
        for number in (0..SHARDS).map(ShardId) {
            let shard = &mut self.shards[usize::from(number.0)];
            if shard.client.next_timer().is_some()
                && let Some(reports) = shard.client.round(&shard.state, instant)
            {
                self.send(Message::Reports(number, reports));
                self.give_back(number);
            }
            if self.shards[usize::from(number.0)].state.next_due().is_some_and(|due| due <= self.now) {
                self.commit(number, ShardOp::Tick);
            }
        }
    }
}
