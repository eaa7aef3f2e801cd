//! Units of a rolling cap follow their customer to another shard.

use crate::budget::escrow::EscrowAccount;
use crate::budget::ledger::{Ledger, Terms};
use crate::budget::message::AccountId;
use crate::keys::{CapKey, Revision, ShardId};
use crate::profile::command::handover::HandoverStep;
use crate::profile::slots::{Slot, SlotKey, Slots};
use crate::profile::store::access::StateReader;
use crate::profile::store::handover::Expected;
use crate::profile::store::shard::ShardState;
use crate::time::{DAY_MS, Span, Timestamp};

const ACCOUNT: AccountId = AccountId { tenant: 0, cap: CapKey(1), ordinal: 0 };
const SHARDS: [ShardId; 2] = [ShardId(0), ShardId(1)];
const NOW: Timestamp = Timestamp(DAY_MS);
const AFTER_THE_WINDOW: Timestamp = Timestamp(3 * DAY_MS);

/// Returns a ledger, a donor that was granted 10 units, and a recipient of 3 reserved and 2 spent ones.
fn after_handover() -> (Ledger, [EscrowAccount; 2]) {
    let mut ledger = Ledger::default();
    ledger
        .open(
            ACCOUNT,
            Terms {
                limit: 40,
                span: Span::ALWAYS,
                unit: 1,
                cooling_ms: DAY_MS,
                soft: false,
                kind: Default::default(),
                edition: 0,
            },
            2,
        )
        .unwrap();
    let mut donor = EscrowAccount::open(&ledger.grant(ACCOUNT, SHARDS[0], 0, 1, NOW).unwrap(), NOW);
    assert!(donor.reserve(3, NOW) && donor.spend(2, NOW));
    let mut recipient = donor.for_another_shard();
    assert_eq!(donor.lend(3, &mut recipient), 3);
    donor.lend_cooling(2, NOW, &mut recipient);
    ledger.lend(&[(ACCOUNT, 5)], SHARDS[0], SHARDS[1]);
    (ledger, [donor, recipient])
}

#[test]
fn the_recipient_can_release_and_refund_at_once() {
    let (_, [donor, mut recipient]) = after_handover();
    assert_eq!([&donor, &recipient].map(|account| account.report(ACCOUNT, NOW).net_loans), [5, -5]);
    recipient.release(3, NOW);
    recipient.refund(2, NOW, NOW);
    assert_eq!((recipient.free(), recipient.returned(), donor.spent() + recipient.spent()), (3, 2, 0));
}

#[test]
fn a_forced_recovery_of_either_shard_frees_each_unit_once() {
    for lost in 0..2 {
        let (ledger, mut accounts) = after_handover();
        accounts[1].confirm(3, NOW);
        let message = ledger.message(ACCOUNT, SHARDS[lost], NOW);
        let given = ledger.given(ACCOUNT, SHARDS[lost]);
        accounts[lost] = EscrowAccount::inherit(&message.unwrap(), given.unwrap(), None, NOW);
        assert_eq!(accounts[lost].free(), 0);
        accounts.iter_mut().for_each(|account| account.advance_time(AFTER_THE_WINDOW));
        assert_eq!(accounts.map(|account| account.free()), [5, 5], "shard {lost} was lost");
    }
}

#[test]
fn a_forced_recovery_of_the_donor_before_its_parcel_arrives_frees_each_unit_once() {
    let ledger = after_handover().0;
    let moving = Slots::from_iter([Slot(7)]);
    let slots = Slots::all().without(&moving);
    let loans = vec![(ACCOUNT, 5)];
    let expected = Expected { epoch: 1, slots, outgoing: Some(moving), loans, incoming: None };
    // The survivor lags so far behind that it does not know the account.
    let mut donor = ShardState::new();
    let mut recipient = ShardState::holding(SlotKey::default(), Slots::none());
    donor.force_recover(&expected, 1, (&ledger, SHARDS[0]), Revision(1), NOW);
    recipient.hand_over(&HandoverStep::Receive(donor.outgoing_part(0).unwrap()));
    let mut accounts = [donor, recipient].map(|shard| shard.account(ACCOUNT).unwrap().clone());
    assert_eq!(accounts.each_ref().map(EscrowAccount::free), [0, 0]);
    accounts.iter_mut().for_each(|account| account.advance_time(AFTER_THE_WINDOW));
    assert_eq!(accounts.map(|account| account.free()), [5, 5]);
}

/// Lets the recipient of [`after_handover`] lend its five units back in a merge.
/// Returns the ledger and the accounts, before and after the merge.
fn around_merge() -> [(Ledger, [EscrowAccount; 2]); 2] {
    let (mut ledger, [mut target, mut source]) = after_handover();
    for (amount, spent_at) in [(3, None), (2, Some(NOW))] {
        assert_eq!(source.lend_to_merge(amount, spent_at), amount);
        ledger.book_merge_loans(SHARDS[1], &[(ACCOUNT, source.lent_in_merges())]);
        target.borrow_from_merge(amount, spent_at);
    }

    // A late message changes nothing.
    ledger.book_merge_loans(SHARDS[1], &[(ACCOUNT, 3)]);
    [after_handover(), (ledger, [target, source])]
}

fn recovered(ledger: &Ledger, shard: usize, known: Option<&EscrowAccount>) -> EscrowAccount {
    let message = ledger.message(ACCOUNT, SHARDS[shard], NOW).unwrap();
    EscrowAccount::inherit(&message, ledger.given(ACCOUNT, SHARDS[shard]).unwrap(), known, NOW)
}

fn free_after_the_window(mut accounts: [EscrowAccount; 2]) -> u64 {
    accounts.iter_mut().for_each(|account| account.advance_time(AFTER_THE_WINDOW));
    accounts.iter().map(EscrowAccount::free).sum()
}

#[test]
fn a_forced_recovery_after_a_merge_frees_no_unit_twice() {
    let [(mut restored, before), (ledger, after)] = around_merge();
    for (shard, account) in SHARDS.into_iter().zip(&after) {
        restored.set_loans(shard, [(ACCOUNT, account)].into_iter());
    }
    assert_eq!(restored, ledger);

    for (lost, survivors, free) in [(0, &after, 10), (1, &after, 10), (1, &before, 10), (0, &before, 5)] {
        let mut accounts = after.clone();
        accounts[lost] = recovered(&ledger, lost, Some(&survivors[lost]));
        assert_eq!(free_after_the_window(accounts), free, "shard {lost} was lost");
    }
}

#[test]
fn a_lost_loan_that_was_passed_on_is_not_borrowed_twice() {
    let [(_, before), (mut ledger, _)] = around_merge();
    ledger.book_merge_loans(SHARDS[0], &[(ACCOUNT, 10)]);

    let mut target = recovered(&ledger, 0, Some(&before[0]));
    target.borrow_from_merge(5, None);
    assert_eq!((target.free(), target.minted(), target.lent()), (0, 0, 5));
}

#[test]
fn a_recovery_of_all_groups_frees_each_unit_once_whichever_group_has_lost_a_merge() {
    let states = around_merge();
    for case in 0..8 {
        let mut ledger = states[case & 1].0.clone();
        let known = [&states[(case >> 1) & 1].1[0], &states[case >> 2].1[1]];
        ledger.balance_loans(2, |shard, _| Some(known[usize::from(shard.0)]));

        let accounts = [0, 1].map(|shard| recovered(&ledger, shard, Some(known[shard])));
        assert_eq!(free_after_the_window(accounts), 10, "case {case}");
    }
}
