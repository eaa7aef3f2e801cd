//! Numbered units under lost, duplicated and reordered messages.

use proptest::prelude::*;

use crate::budget::escrow::{EscrowAccount, EscrowReport};
use crate::budget::ledger::{Ledger, Terms};
use crate::budget::message::{AccountId, EscrowMessage, Recall, UnitKind};
use crate::keys::{CapKey, ShardId};
use crate::time::{Span, Timestamp};

const ID: AccountId = AccountId { tenant: 0, cap: CapKey(0), ordinal: 0 };
const NOW: Timestamp = Timestamp(1);
const SHARDS: u16 = 3;

fn terms(limit: u64) -> Terms {
    Terms { limit, span: Span::ALWAYS, unit: 1, cooling_ms: 0, soft: false, kind: UnitKind::Numbered(0), edition: 0 }
}

/// A ledger and its shards. Every message and report ever sent can arrive again.
struct Accounts {
    ledger: Ledger,
    shards: Vec<EscrowAccount>,
    messages: Vec<(ShardId, EscrowMessage)>,
    reports: Vec<(ShardId, EscrowReport)>,
    given: Vec<u64>,
}

impl Accounts {
    fn new(limit: u64) -> Self {
        let mut ledger = Ledger::default();
        ledger.open(ID, terms(limit), SHARDS).unwrap();
        let shards = (0..SHARDS)
            .map(|shard| EscrowAccount::open(&ledger.message(ID, ShardId(shard), NOW).unwrap(), NOW))
            .collect();
        Accounts { ledger, shards, messages: Vec::new(), reports: Vec::new(), given: Vec::new() }
    }

    fn report(&mut self, shard: ShardId) {
        self.reports.push((shard, self.shards[usize::from(shard.0)].report(ID, NOW)));
    }

    /// Delivers the report that was sent `age` reports ago, and sends the ledger's answer.
    fn book(&mut self, age: usize) {
        let Some((shard, report)) = self.reports.iter().rev().nth(age).copied() else { return };
        self.ledger.see(shard, report, NOW).unwrap();
        self.messages.push((shard, self.ledger.grant(ID, shard, report.granted_seen, 1, NOW).unwrap()));
    }

    fn receive(&mut self, age: usize, recall: Recall) {
        let Some((shard, message)) = self.messages.iter().rev().nth(age).copied() else { return };
        self.shards[usize::from(shard.0)].receive(&EscrowMessage { recall, ..message }, NOW);
    }

    fn spend(&mut self, shard: ShardId) {
        self.given.extend(self.shards[usize::from(shard.0)].spend_numbered(NOW));
    }

    /// Lets each shard ask and spend in turn, often enough to use every unit.
    fn sell_out(&mut self) {
        for shard in (0..SHARDS).map(ShardId).cycle().take(1_000) {
            self.report(shard);
            self.book(0);
            self.receive(0, Recall::Nothing);
            self.spend(shard);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(proffer_fuzz::soak_or(64, 16)))]

    #[test]
    fn every_number_is_given_exactly_once(steps in prop::collection::vec((0..12_u8, 0..SHARDS, 0..4_usize), 0..300)) {
        let mut world = Accounts::new(40);
        let mut limit = 40;
        for (step, shard, age) in steps {
            match step {
                0..=2 => world.report(ShardId(shard)),
                3..=5 => world.book(age),
                6 | 7 => world.receive(age, Recall::Nothing),
                8 => world.receive(age, Recall::All),
                9 if age == 0 => {
                    limit += 3;
                    world.ledger.set_terms(ID, terms(limit), SHARDS).unwrap();
                }
                _ => world.spend(ShardId(shard)),
            }
        }
        world.sell_out();
        world.given.sort_unstable();
        prop_assert_eq!(world.given, (0..limit).collect::<Vec<_>>());
        prop_assert!(world.shards.iter().all(EscrowAccount::is_sold_out));
    }
}

#[test]
fn after_a_reversal_the_next_numbers_come_last() {
    let mut world = Accounts::new(200);
    world.ledger.reverse_numbers();
    world.sell_out();
    assert_eq!(world.given, (0..200).rev().collect::<Vec<_>>());
}
