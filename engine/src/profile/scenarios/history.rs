//! A profile's history stays small, and still counts every impression.

use super::*;

#[test]
fn impressions_older_than_every_window_still_count_for_ever() {
    let mut world = World::new();
    let own = world.own(9, Window::Lifetime);
    for _ in 0..3 {
        let shown = world.outcome(None, IMPRESSION, vec![own]);
        world.responding(shown);
    }
    world.wait(RETENTION_MS);
    let shown = world.outcome(None, IMPRESSION, vec![own]);
    world.responding(shown);
    let profile = world.ann();
    assert_eq!(profile.exposures.len(), 1);
    for counted in [Counted::All, Counted::Category(CategoryKey(1)), Counted::Placement(PlacementKey(6))] {
        assert_eq!(profile.impressions(counted, Window::Lifetime, world.now), 4, "{counted:?}");
    }
    assert_eq!(profile.cap_used(CAP, Window::Lifetime, world.now), 4);
}

#[test]
fn a_history_that_is_full_still_counts_every_impression() {
    let mut world = World::new();
    let shown = EXPOSURES_PER_PROFILE as u64 + 10;
    for _ in 0..shown {
        world.wait(2);
        let mut shown = world.outcome(None, IMPRESSION, Vec::new());
        shown.idempotency.until = world.now.plus_ms(1);
        world.responding(shown);
    }
    let profile = world.ann();
    assert!(profile.exposures.len() <= EXPOSURES_PER_PROFILE);
    for window in [Window::Lifetime, Window::Rolling { ms: DAY_MS }] {
        assert_eq!(profile.impressions(Counted::Offer(OfferKey(1)), window, world.now), shown);
    }
    assert_eq!(profile.last_shown(OfferKey(1)), Some(world.now));
}

#[test]
fn repeated_outcomes_are_counted_and_not_kept_one_by_one() {
    let mut world = World::new();
    took(world.taking(world.take(1, vec![proposition(1, vec![world.own(3, Window::Lifetime)])])));
    for _ in 0..5 {
        let shown = world.outcome(Some((1, 1)), IMPRESSION, Vec::new());
        world.responding(shown);
        world.wait(1);
    }
    let [repeated] = world.ann().outcomes() else { panic!("{:?}", world.ann().outcomes()) };
    assert_eq!((repeated.times, repeated.repeat, repeated.at), (4, true, world.now.plus_ms(-1)));
}

#[test]
fn a_ghost_is_remembered_once_per_offer() {
    let mut world = World::new();
    let ghost = Ghost { offer: OfferKey(4), creative: CreativeKey::NONE };
    for decision in 1..3 {
        took(world.taking(Take { ghosts: vec![ghost], ..world.take(decision, Vec::new()) }));
        world.wait(1);
    }
    let ghosts = &world.ann().interactions.as_ref().unwrap().ghosts;
    assert_eq!(ghosts.as_slice(), [(ghost, Timestamp(500 * DAY_MS))]);
}

/// Given 20,000 profiles of five attributes and two segments with ten impressions each, keys and reservations lapsed.
#[test]
fn a_profile_with_ten_impressions_is_small() {
    const PROFILES: u32 = 20_000;
    let mut world = World::new();
    let start = world.now;
    for number in 0..PROFILES {
        world.now = start;
        let id = ProfileId { tenant: ann().tenant, customer: CustomerId::new(format!("c{number:07}")) };
        let attributes = (0..5).map(|index| (format!("a{index}"), Value::Number(f64::from(number)))).collect();
        let segments = Some(vec!["s1".to_owned(), "s2".to_owned()]);
        let (tenant, customer) = (id.tenant.clone(), id.customer.clone());
        world.run(ShardOp::PutProfile(PutProfile { tenant, customer, attributes: Some(attributes), segments }));
        let shown =
            (0..10).map(|offer| TakenProposition { implied_impression: true, ..proposition(offer, Vec::new()) });
        let take = Take {
            tenant: id.tenant,
            customer: id.customer,
            answerable_until: world.now.plus_ms(1),
            ..world.take(u64::from(number), shown.collect())
        };
        took(world.taking(take));
    }
    world.wait(1);
    world.run(ShardOp::Tick);
    assert_eq!(world.state.next_due(), None);
    let restored = ShardState::decode_chunks(world.state.encode_chunks()).unwrap();
    for state in [&world.state, &restored] {
        let (mut own, mut all) = (0, 0);
        for (customer, profile) in state.profiles_of(&ann().tenant) {
            let id = ProfileId { tenant: ann().tenant, customer };
            let owned = state.interaction_bytes(&id);
            own += owned;
            all +=
                owned + size_of_val(&*profile.attributes) + size_of_val(&*profile.segments) + 80 + id.customer.0.len();
        }
        let (own, all) = (own / PROFILES as usize, all / PROFILES as usize);
        assert!(own <= 250, "{own} bytes beside what the channel sends");
        assert!(all <= 600, "{all} bytes in all");
    }
}
