//! A profile is evidence once for each offer and day.

use super::*;
use crate::limits::INTERACTIONS_PER_PROFILE;

impl Fixture {
    fn report(&mut self, decision: u64, outcome: OutcomeKey, decided_at: Timestamp) -> (u64, u64) {
        let respond = self.outcome(Some((decision, 1)), outcome, Vec::new());
        self.responding(Respond { decided_at: Some(decided_at), ..respond });
        let all = Tallies::of(self.state.evidence(&ann().tenant).unwrap()).all;
        (all.shown, all.positive)
    }
}

#[test]
fn only_the_first_shown_proposition_of_a_day_counts_and_only_its_click() {
    let mut fixture = Fixture::new();
    let first_day = fixture.now;
    assert_eq!(fixture.report(1, IMPRESSION, first_day), (1, 0));
    assert_eq!(fixture.report(2, CLICK, first_day), (1, 0));
    let implied = TakenProposition { implied_impression: true, ..proposition(1, Vec::new()) };
    took(fixture.taking(fixture.take(3, vec![implied])));
    assert_eq!(fixture.report(3, CLICK, first_day), (1, 0));
    fixture.wait(DAY_MS);
    assert_eq!(fixture.report(4, CLICK, first_day), (1, 0), "a proposition that was saved for the next day");
    assert_eq!(fixture.report(1, CLICK, first_day), (1, 1));
    assert_eq!(fixture.report(5, CLICK, fixture.now), (2, 2));
}

#[test]
#[ignore = "slow: ops/test-long runs it"]
fn a_profile_that_overflows_is_no_evidence_again_on_the_same_day() {
    let mut fixture = Fixture::new();
    for decision in 0..INTERACTIONS_PER_PROFILE as u64 + 9 {
        fixture.wait(1);
        assert_eq!(fixture.report(decision, IMPRESSION, fixture.now), (1, 0));
    }
    fixture.wait(DAY_MS);
    assert_eq!(fixture.report(u64::MAX, IMPRESSION, fixture.now), (2, 0));
}
