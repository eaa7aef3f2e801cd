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
