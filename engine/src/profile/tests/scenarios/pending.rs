//! The leader's overlay, and the reservations that expire without a tick.

use super::*;
use crate::profile::store::overlay::{Overlay, Sequence};

impl Fixture {
    /// Runs a command on the overlay, and also on a follower's state.
    fn propose(&mut self, overlay: &mut Overlay, leader: &ShardState, op: ShardOp) -> Sequence {
        let command = ShardCommand {
            now: self.now,
            leader: LEADER,
            revision: Revision(5),
            op: op.clone(),
            caller: Default::default(),
        };
        let (sequence, outcome) = overlay.apply(leader, Position { leader: LEADER, index: 1 }, &command);
        assert_eq!(outcome, self.run(op));
        sequence
    }

    fn reserving(&self, customer: &str, decision: u64, amount: u64) -> ShardOp {
        let unit = CapTake {
            account: TakeAccount::Global { account: ACCOUNT, amount },
            ..self.global(CountEvent::Impression)
        };
        ShardOp::Take(Box::new(Take {
            customer: CustomerId::new(customer),
            ..self.take(decision, vec![proposition(1, vec![unit])])
        }))
    }
}

#[test]
fn a_tick_releases_pending_and_committed_reservations_in_the_followers_order() {
    let mut follower = Fixture::new();
    let recall = Recall::Nothing;
    let span = Span::ALWAYS;
    let message = EscrowMessage {
        account: ACCOUNT,
        granted: 15,
        span,
        unit: 5,
        cooling_ms: 0,
        recall,
        closed: false,
        version: 0,
        soft: None,
        quote: None,
        kind: Default::default(),
        is_sold_out: false,
        edition: Default::default(),
    };
    follower.run(ShardOp::Escrow { generation: 0, messages: vec![message] });
    took(follower.run(follower.reserving("bob", 1, 5)));
    let mut leader = follower.state.clone();
    let mut overlay = Overlay::new();
    follower.propose(&mut overlay, &leader, follower.reserving("ann", 2, 10));
    // At the higher price, Bob's units alone would go back to the ledger.
    let dearer = EscrowMessage { unit: 10, version: 1, ..message };
    follower.propose(&mut overlay, &leader, ShardOp::Escrow { generation: 0, messages: vec![dearer] });
    follower.wait(HOLD_MS);
    let last = follower.propose(&mut overlay, &leader, ShardOp::Tick);
    overlay.commit(&mut leader, last, |_| {});
    assert_eq!((leader.account(ACCOUNT).unwrap().free(), leader.hash()), (15, follower.state.hash()));
}

#[test]
fn a_burst_about_one_large_profile_keeps_a_bounded_number_of_copies() {
    let mut follower = Fixture::new();
    let mut leader = ShardState::new();
    let mut overlay = Overlay::new();
    let put = |number: usize| {
        let attributes = Some(vec![("text".to_owned(), Value::text(format!("{number:30000}")))]);
        ShardOp::PutProfile(PutProfile { tenant: ann().tenant, customer: ann().customer, attributes, segments: None })
    };
    for number in 0..1_000 {
        follower.propose(&mut overlay, &leader, put(number));
        overlay.commit(&mut leader, Sequence(number as u64), |_| {});
    }
    assert!(overlay.can_commit(), "committed copies do not count");
    (0..1_000).for_each(|number| _ = follower.propose(&mut overlay, &leader, put(number)));
    assert!(!overlay.can_commit());
    assert_eq!(overlay.view(&leader).profile(&ann()).as_deref(), Some(&*follower.ann()));
    assert_eq!(
        overlay.excerpt(&ann()).view(&leader.excerpt(&ann())).profile(&ann()).as_deref(),
        Some(&*follower.ann())
    );
}

#[test]
fn a_reservation_of_a_profile_cap_expires_without_a_tick() {
    let mut fixture = Fixture::new();
    let reserve = |fixture: &mut Fixture, decision| {
        fixture.taking(fixture.take(decision, vec![proposition(1, vec![fixture.own(1, Window::Lifetime)])]))
    };
    took(reserve(&mut fixture, 1));
    assert!(fixture.state.next_due() > Some(fixture.now.plus_ms(HOLD_MS)));
    assert_eq!(refused_offers(reserve(&mut fixture, 2)), [1]);
    fixture.wait(HOLD_MS);
    let mut shown = fixture.ann().into_owned();
    shown.hide_expired_reservations(fixture.now);
    assert!(shown.interactions.is_some_and(|history| history.reservations.is_empty() && history.lapsed.len() == 1));
    took(reserve(&mut fixture, 3));
}
