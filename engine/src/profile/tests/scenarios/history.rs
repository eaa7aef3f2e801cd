//! A profile's history stays small, and still counts every impression.

use std::borrow::Cow;

use super::*;
use crate::limits::{OPEN_FREQUENT_PER_SLOT, OPEN_NEWCOMERS_PER_SLOT};
use crate::profile::apply::apply_logged;
use crate::profile::command::decision::PropositionKind;
use crate::profile::records::RecordBody;
use crate::profile::slots::Slot;
use crate::profile::slots::{SLOTS, SlotKey};

#[test]
fn impressions_older_than_every_window_still_count_for_ever() {
    let mut fixture = Fixture::new();
    let own = fixture.own(9, Window::Lifetime);
    for _ in 0..3 {
        let shown = fixture.outcome(None, IMPRESSION, vec![own]);
        fixture.responding(shown);
    }
    fixture.wait(RETENTION_MS);
    let shown = fixture.outcome(None, IMPRESSION, vec![own]);
    fixture.responding(shown);
    let profile = fixture.ann();
    assert_eq!(profile.exposures.len(), 1);
    for counted in [Counted::All, Counted::Category(CategoryKey(1)), Counted::Placement(PlacementKey(6))] {
        assert_eq!(profile.impressions(counted, Window::Lifetime, fixture.now), 4, "{counted:?}");
    }
    assert_eq!(profile.cap_used(CAP, Window::Lifetime, fixture.now), 4);
}

#[test]
fn repeated_outcomes_are_counted_and_not_kept_one_by_one() {
    let mut fixture = Fixture::new();
    took(fixture.taking(fixture.take(1, vec![proposition(1, vec![fixture.own(3, Window::Lifetime)])])));
    for _ in 0..5 {
        let shown = fixture.outcome(Some((1, 1)), IMPRESSION, Vec::new());
        fixture.responding(shown);
        fixture.wait(1);
    }
    let stored = fixture.ann();
    let [repeated] = stored.outcomes() else { panic!("{:?}", fixture.ann().outcomes()) };
    assert_eq!((repeated.times, repeated.repeat, repeated.at), (4, true, fixture.now.plus_ms(-1)));
}

#[test]
fn a_ghost_is_remembered_once_per_offer() {
    let mut fixture = Fixture::new();
    let ghost = Ghost { offer: OfferKey(4), creative: CreativeKey::NONE };
    for decision in 1..3 {
        took(fixture.taking(Take { ghosts: vec![ghost], ..fixture.take(decision, Vec::new()) }));
        fixture.wait(1);
    }
    let stored = fixture.ann();
    let ghosts = &stored.interactions.as_ref().unwrap().ghosts;
    assert_eq!(ghosts.as_slice(), [(ghost, Timestamp(500 * DAY_MS))]);
}

/// Given 5,000 profiles of five attributes and two segments with ten impressions each, keys and reservations lapsed.
#[test]
fn a_profile_with_ten_impressions_is_small() {
    const PROFILES: u32 = 5_000;
    let mut fixture = Fixture::new();
    let start = fixture.now;
    // These fill a 64th of the slots, as in a cluster of 320,000 profiles.
    let customers = (0..).map(|number| format!("c{number:07}"));
    let customers = customers.filter(|id| SlotKey::default().slot(&ann().tenant, id).0 < SLOTS / 64);
    for (number, customer) in (0..PROFILES).zip(customers) {
        fixture.now = start;
        let id = ProfileId { tenant: ann().tenant, customer: CustomerId::new(customer) };
        let attributes = (0..5).map(|index| (format!("a{index}"), Value::Number(f64::from(number)))).collect();
        let segments = Some(vec!["s1".to_owned(), "s2".to_owned()]);
        let tenant = id.tenant.clone();
        let customer = id.customer.clone();
        fixture.run(ShardOp::PutProfile(PutProfile { tenant, customer, attributes: Some(attributes), segments }));
        let shown =
            (0..10).map(|offer| TakenProposition { implied_impression: true, ..proposition(offer, Vec::new()) });
        let take = Take {
            tenant: id.tenant,
            customer: id.customer,
            answerable_until: fixture.now.plus_ms(1),
            ..fixture.take(u64::from(number), shown.collect())
        };
        took(fixture.taking(take));
    }
    fixture.wait(1);
    fixture.run(ShardOp::Tick);
    assert_eq!(fixture.state.next_due(), None);

    // A packed profile is its encoding.
    let bytes = fixture.state.encode_chunks().map(|piece| piece.len()).sum::<usize>() / PROFILES as usize;
    assert!(bytes <= 200, "{bytes} bytes for each profile");
}

#[test]
fn the_log_has_the_kind_of_each_proposition_and_its_score_after_pacing() {
    let mut fixture = Fixture::new();
    let propositions = vec![
        TakenProposition { mandatory: true, ..proposition(1, Vec::new()) },
        TakenProposition { paced_score: Some(0.25), ..proposition(2, Vec::new()) },
        TakenProposition { fallback: true, ..proposition(3, Vec::new()) },
    ];
    let op = ShardOp::Take(Box::new(Take { record: Some(Default::default()), ..fixture.take(1, propositions) }));
    let command =
        ShardCommand { now: fixture.now, leader: LEADER, revision: Revision(5), op, caller: Default::default() };
    let mut records = Vec::new();
    apply_logged(&mut fixture.state, Position { leader: LEADER, index: 1 }, &command, &mut records);
    let RecordBody::Decision { decision, .. } = &records[0].body else { panic!("{records:?}") };
    let logged: Vec<_> = decision.propositions.iter().map(|logged| (logged.kind, logged.score)).collect();
    assert_eq!(
        logged,
        [(PropositionKind::Mandatory, 0.5), (PropositionKind::Regular, 0.25), (PropositionKind::Fallback, 0.5)]
    );
}

#[test]
fn the_form_of_a_profile_changes_no_result_and_few_profiles_stay_open() {
    const PROFILES: usize = 3 * OPEN_FREQUENT_PER_SLOT;
    let id = |number: u32| ProfileId { tenant: ann().tenant, customer: CustomerId::new(format!("c{number}")) };
    let is_in_slot = |id: &ProfileId| SlotKey::default().slot(&id.tenant, &id.customer.0) == Slot(0);
    let ids = Vec::from_iter((0..).map(id).filter(is_in_slot).take(PROFILES));
    let is_open = |state: &ShardState, id| matches!(state.profile(id), Some(Cow::Borrowed(_)));

    let mut fixture = Fixture::new();
    fixture.state = ShardState::holding(SlotKey::default(), [Slot(0)].into_iter().collect());
    let visits = ids[..20].iter().chain(&ids[..15]).chain(&ids[..10]).chain(&ids[20..]);
    for (decision, ProfileId { tenant, customer }) in (0..).zip(visits.cloned()) {
        let shown = vec![proposition(1, vec![fixture.own(9, Window::Lifetime)])];
        took(fixture.taking(Take { tenant, customer, ..fixture.take(decision, shown) }));
        fixture.wait(1);
    }
    let expected = Vec::from_iter(ids[..10].iter().chain(&ids[15 - OPEN_NEWCOMERS_PER_SLOT..15]));
    assert_eq!(Vec::from_iter(ids.iter().filter(|id| is_open(&fixture.state, id))), expected);

    let mut other = fixture.state.clone();
    ids[10..50].iter().for_each(|id| other.open(&id.tenant, &id.customer));
    assert_eq!([9, 12, 15].map(|place| is_open(&other, &ids[place])), [true, true, false]);
    assert!(ids.iter().filter(|id| is_open(&other, id)).count() <= OPEN_FREQUENT_PER_SLOT + OPEN_NEWCOMERS_PER_SLOT);
    assert_eq!(other.hash(), fixture.state.hash());

    let due = other.next_due().unwrap().plus_ms(45);
    assert_eq!(other.due(due).profiles.len(), 21);
    assert_eq!(other.due(due), fixture.state.due(due));
}

#[test]
fn a_quota_counts_about_the_bytes_that_an_idle_profile_takes() {
    // The table's entry with its spare room, and the counters of an `Arc`.
    const PLACE_BYTES: usize = 40;

    let check = |state: &ShardState| {
        let real = PLACE_BYTES + crate::codec::encoded_len(&(0, &ann().customer, &*state.profile(&ann()).unwrap()));
        let counted = state.usage(&ann().tenant).bytes() as usize;
        assert!((real * 9 / 10..2 * real).contains(&counted), "{real} bytes count as {counted}");
    };

    let mut fixture = Fixture::new();
    for decision in 0..6 {
        let shown = (1..=3).map(|rank| proposition(rank, vec![fixture.own(99, Window::Lifetime)]));
        took(fixture.taking(fixture.take(decision, shown.collect())));
        check(&fixture.state);
    }

    let shown = fixture.ann().offer_facts().propositions()[0].shown;
    for count in [5, 31, 40, 600] {
        let exposures = (0..count).map(|hour| shown.moved_to(Timestamp(hour * 3_600_001))).collect();
        fixture.state.put_profile(&ann(), Profile { exposures, written_at: fixture.now, ..Profile::default() });
        check(&fixture.state);
    }
}
