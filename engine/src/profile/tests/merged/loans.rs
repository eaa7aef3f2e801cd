//! The loan of a hold under a rolling cap, in a merge that does not finish.

use super::*;
use crate::budget::ledger::{Ledger, Terms};
use crate::budget::message::UnitKind;

const SHARD: ShardId = ShardId(0);

/// Returns a ledger, and a shard whose sealed profile `a` has held a unit.
fn sealed_with_hold() -> (Ledger, ShardState) {
    let kind = UnitKind::Redemption;
    let terms = Terms { limit: 40, span: Span::ALWAYS, unit: 1, cooling_ms: DAY_MS, soft: false, kind, edition: 0 };
    let mut ledger = Ledger::default();
    ledger.open(ACCOUNT, terms, 1).unwrap();
    let messages = vec![ledger.grant(ACCOUNT, SHARD, 0, 1, START).unwrap()];

    let mut state = ShardState::new();
    run(&mut state, START, ShardOp::Escrow { generation: 0, messages });
    run(&mut state, START, taking("a", 1, 1, START, units(START, true, 9)));
    run(&mut state, START, step("a", MERGE, seal("b")));
    assert_eq!(state.transfer(&id("a"), MERGE).unwrap().lent.accounts, [(ACCOUNT, 1)]);
    (ledger, state)
}

#[test]
fn a_reopened_profile_gets_its_unit_back_once() {
    let (_, mut state) = sealed_with_hold();
    for _ in 0..2 {
        run(&mut state, START, step("a", MERGE, MergeStep::Reopen));
        assert_eq!((account(&state).reserved(), account(&state).spent()), (1, 0));
    }
}

#[test]
fn a_forced_recovery_leaves_a_lent_unit_to_the_target() {
    let (ledger, mut state) = sealed_with_hold();
    state.begin_generation(1, (&ledger, SHARD), Revision(1), START);

    run(&mut state, START, step("a", MERGE, MergeStep::Reopen));
    run(&mut state, START.plus_ms(2 * DAY_MS), ShardOp::Tick);
    assert_eq!((account(&state).reserved(), account(&state).spent()), (0, 1));
}
