//! Tests how a merge treats attributes, keys, clocks and profiles that are too full.

use super::*;
use crate::codec::{decode, encode};
use crate::limits::ATTRIBUTE_BYTES;
use crate::profile::apply::visitors::Visitors;
use crate::profile::apply::{are_segments_storable, are_values_storable};
use crate::profile::command::patch::{PackedValues, ProfilePatch, SetPatch};
use crate::profile::command::table::TableBuilder;

/// Both in one shard; what becomes of each step.
fn merge_within(state: &mut ShardState, now: Timestamp, merge: u64, from: &str, into: &str) -> Result<(), Refusal> {
    let merge = MergeId(merge);
    let mut say = |at: &str, said| match run(state, now, step(at, merge, said)) {
        Outcome::Refused(refusal) => Err(refusal),
        Outcome::Took(_)
        | Outcome::Responded(_)
        | Outcome::Released { .. }
        | Outcome::Imported { .. }
        | Outcome::Done => Ok(state.transfer(&id(from), merge)),
    };
    say(into, expect(from))?;
    let brought = match say(from, seal(into)) {
        Ok(transfer) => say(into, MergeStep::Receive(Box::new(transfer.unwrap()))),
        refused => refused,
    };
    if let Err(refusal) = brought {
        say(into, MergeStep::Abandon)?;
        return Err(refusal);
    }
    say(from, MergeStep::Leave)?;
    say(into, MergeStep::Settle).map(drop)
}

fn put(customer: &str, attributes: &[(&str, f64)], segments: &[&str]) -> ShardOp {
    let ProfileId { tenant, customer } = id(customer);
    let attributes = attributes.iter().map(|(name, value)| ((*name).to_owned(), Value::Number(*value))).collect();
    let segments = segments.iter().map(|name| (*name).to_owned()).collect();
    ShardOp::PutProfile(PutProfile { tenant, customer, attributes: Some(attributes), segments: Some(segments) })
}

#[test]
fn the_known_profiles_attributes_win_the_others_fill_gaps_and_segments_unite() {
    let mut state = ShardState::new();
    run(&mut state, START, put("anonymous", &[("age", 1.0), ("device", 2.0)], &["new", "web"]));
    run(&mut state, START, put("ann", &[("age", 41.0), ("income", 9.0)], &["vip", "web"]));
    merge_within(&mut state, START, 1, "anonymous", "ann").unwrap();
    let profile = state.profile(&id("ann")).unwrap();
    let names = state.symbols(&id("ann").tenant).unwrap();
    let attribute = |name| profile.attributes.get(names.find(name).unwrap(), &names.words).unwrap();
    assert_eq!(["age", "device", "income"].map(attribute), [41.0, 2.0, 9.0].map(Value::Number));
    assert_eq!(profile.segments.len(), 3);
}

#[test]
fn a_source_is_listed_until_its_merge_is_complete() {
    let mut state = ShardState::new();
    let listed = |state: &ShardState| state.customers_of(&id("").tenant, None, Visitors::None, usize::MAX).0;
    for customer in ["sealed", "merged"] {
        run(&mut state, START, put(customer, &[("age", 1.0)], &[]));
    }
    run(&mut state, START, step("sealed", MERGE, seal("ann")));
    merge_within(&mut state, START, 1, "merged", "bob").unwrap();
    assert!(listed(&state).contains(&id("sealed").customer) && !listed(&state).contains(&id("merged").customer));
}

#[test]
fn an_alias_that_ends_keeps_only_its_own_opt_outs() {
    use crate::keys::OptOut;
    let mut state = ShardState::new();
    for (who, opt_out) in [("anonymous", OptOut::Offer(crate::keys::OfferKey(1))), ("ann", OptOut::All)] {
        let ProfileId { tenant, customer } = id(who);
        let patch = ProfilePatch {
            opt_outs: SetPatch { add: vec![opt_out], ..SetPatch::default() },
            ..ProfilePatch::default()
        };
        run(&mut state, START, ShardOp::PatchProfile { tenant, customer, patch: Box::new(patch) });
        run(&mut state, START, put(who, &[("age", 1.0)], &[]));
    }
    let own = state.profile(&id("anonymous")).unwrap().opt_outs().to_vec();
    merge_within(&mut state, START, 1, "anonymous", "ann").unwrap();
    // The second step finds no alias, and so changes nothing.
    for segments in [0, 1] {
        assert_eq!(run(&mut state, START, step("anonymous", MergeId(0), MergeStep::Unlink)), Outcome::Done);
        let left = state.profile(&id("anonymous")).unwrap();
        assert_eq!((left.check_active(START), left.opt_outs()), (Ok(()), &own[..]));
        assert_eq!((left.attributes.len(), left.segments.len()), (0, segments));
        run(&mut state, START, put("anonymous", &[], &["new"]));
    }
    merge_within(&mut state, START, 2, "phone", "anonymous").unwrap();
    assert_eq!(ShardState::decode_chunks(state.encode_chunks().collect::<Vec<_>>()).unwrap().hash(), state.hash());
}

#[test]
fn a_retry_of_the_old_id_counts_once_and_a_new_call_under_the_same_key_counts() {
    let mut state = ShardState::new();
    let respond = |who: &str, key| ShardOp::Respond(Box::new(responding(who, key, None, 1, IMPRESSION, START)));
    run(&mut state, START, respond("anonymous", 5));
    merge_within(&mut state, START, 1, "anonymous", "ann").unwrap();
    let duplicate = Outcome::Responded(Responded { duplicate: true, ..Responded::default() });
    assert_eq!(run(&mut state, START, respond("anonymous", 5)), duplicate);
    assert_eq!(run(&mut state, START, respond("ann", 5)), Outcome::Responded(Responded::default()));
}

#[test]
fn a_retry_counts_once_also_when_the_merged_profile_was_deleted_and_the_old_id_leads_nowhere() {
    let mut state = ShardState::new();
    let respond = |key| ShardOp::Respond(Box::new(responding("anonymous", key, None, 1, IMPRESSION, START)));
    let duplicate = Outcome::Responded(Responded { duplicate: true, ..Responded::default() });
    run(&mut state, START, respond(5));
    merge_within(&mut state, START, 1, "anonymous", "ann").unwrap();
    run(&mut state, START, step("anonymous", MergeId(1), MergeStep::Forget));
    let ProfileId { tenant, customer } = id("ann");
    run(&mut state, START, ShardOp::DeleteProfile { tenant, customer, unlinked: vec![MergeId(1)] });
    assert!(state.profile(&id("anonymous")).is_none());
    assert_eq!(run(&mut state, START, respond(5)), duplicate);
    assert_eq!(run(&mut state, START, respond(6)), Outcome::Responded(Responded::default()));

    merge_within(&mut state, START, 2, "anonymous", "ann").unwrap();
    run(&mut state, START, step("anonymous", MergeId(2), MergeStep::Forget));
    merge_within(&mut state, START, 3, "anonymous", "ann").unwrap();
    assert_eq!([5, 6].map(|key| run(&mut state, START, respond(key))), [duplicate.clone(), duplicate]);
}

#[test]
fn a_profile_that_comes_from_a_shard_whose_clock_runs_ahead_can_be_stored_and_counts_on() {
    let noon = START.plus_ms(DAY_MS / 2);
    for ahead in [-300, 0, 300] {
        let [mut source, mut target] = [ShardState::new(), ShardState::new()];
        let there = noon.plus_ms(ahead);
        run(&mut source, there, viewing("anonymous", 1, 2, there));
        run(&mut target, noon, step("ann", MERGE, expect("anonymous")));
        run(&mut source, there, step("anonymous", MERGE, seal("ann")));
        let transfer = source.transfer(&id("anonymous"), MERGE).unwrap();
        run(&mut target, noon, step("ann", MERGE, MergeStep::Receive(Box::new(transfer))));
        let now = noon.plus_ms(50);
        run(&mut target, now, viewing("ann", 2, 3, now));
        let restored = ShardState::decode_chunks(target.encode_chunks()).expect("any replica can read it");
        assert_eq!(restored.hash(), target.hash());
        for metric in 0..3 {
            let profile = restored.profile(&id("ann")).unwrap();
            let metrics = profile.metrics().unwrap();
            let tally = metrics.tally(MetricKey(metric), 1, &GroupRef::default(), now, Window::Lifetime).unwrap();
            assert_eq!((tally.count, tally.sum), (2, 5), "{ahead} ms ahead, metric {metric}");
        }
    }
}

#[test]
fn a_profile_with_metrics_experiments_and_merges_survives_encoding_and_decoding() {
    let mut state = ShardState::new();
    let ShardOp::Take(mut take) = taking("ann", 1, 70, START, Vec::new()) else { panic!("not a take") };
    take.enrollments.push(crate::profile::tests::fuzz::enrollment());
    run(&mut state, START, ShardOp::Take(take));
    run(&mut state, START, ShardOp::Respond(Box::new(responding("ann", 1, Some(1), 70, CLICK, START))));
    run(&mut state, START, viewing("anonymous", 2, 3, START));
    merge_within(&mut state, START, 1, "anonymous", "ann").unwrap();

    let profile = state.profile(&id("ann")).unwrap();
    let history = profile.interactions.as_ref().unwrap();
    assert_eq!(history.metrics.series().len(), 3);
    assert_eq!(history.experiments.participations()[0].reactions.len(), 1);
    assert_eq!(history.merges.arrivals().len(), 1);
    assert_eq!(decode::<Profile>("a profile", &encode(&*profile)).unwrap(), *profile);
    let restored = ShardState::decode_chunks(state.encode_chunks()).unwrap();
    assert_eq!((restored.profile(&id("ann")), restored.hash()), (Some(profile), state.hash()));
}

#[test]
fn who_is_only_expected_is_not_yet_the_same_person() {
    let mut state = ShardState::new();
    let joined = |state: &ShardState| state.profile(&id("b")).unwrap().merges().unwrap().joined().count();
    run(&mut state, START, put("a", &[("age", 1.0)], &[]));
    run(&mut state, START, step("b", MERGE, expect("a")));
    run(&mut state, START, step("a", MERGE, seal("b")));
    assert_eq!(joined(&state), 0);
    let transfer = state.transfer(&id("a"), MERGE).unwrap();
    run(&mut state, START, step("b", MERGE, MergeStep::Receive(Box::new(transfer))));
    assert_eq!(joined(&state), 1);
    run(&mut state, START, step("a", MERGE, MergeStep::Leave));
    run(&mut state, START, step("b", MERGE, MergeStep::Settle));
    assert_eq!(joined(&state), 1);
}

#[test]
fn a_merged_id_cannot_be_merged_again_and_only_a_visitors_link_expires() {
    let mut state = ShardState::new();
    let refused = |why| Err(Refusal::Unmergeable(why));
    assert_eq!(merge_within(&mut state, START, 1, "a", "a"), refused(Unmergeable::Itself));
    merge_within(&mut state, START, 2, "a", "b").unwrap();
    let moved = Err(Refusal::Moved { into: CustomerId::new("b") });
    assert_eq!(merge_within(&mut state, START, 3, "a", "c"), moved, "it is merged already");
    assert_eq!(merge_within(&mut state, START, 4, "c", "a"), moved, "into one that is no more");
    assert_eq!(merge_within(&mut state, START, 5, "b", "visitor:v"), refused(Unmergeable::IntoVisitor));
    merge_within(&mut state, START, 6, "visitor:v", "b").unwrap();

    let later = START.plus_ms(MERGED_MS);
    run(&mut state, later, ShardOp::Tick);
    assert!(state.profile(&id("visitor:v")).unwrap().away().is_none(), "the link ends without any call");
    assert_eq!(state.profile(&id("a")).unwrap().check_active(later), moved);

    run(&mut state, later.plus_ms(365 * DAY_MS), ShardOp::Tick);
    assert_eq!(state.profile(&id("visitor:v")), None);
}

#[test]
fn what_one_profile_cannot_hold_is_refused_and_the_source_opens_again_as_it_was() {
    let mut state = ShardState::new();
    for (who, caps) in [("anonymous", 1..2_501), ("ann", 2_501..5_001)] {
        for cap in caps {
            let account = TakeAccount::Profile { limit: 1, window: Window::Lifetime };
            let count_on = CountEvent::Decision;
            let unit = CapTake { cap: CapKey(cap), account, count_on, expires_at: START };
            run(&mut state, START, taking(who, u64::from(cap), 1, START, vec![unit]));
        }
    }
    let before = state.profile(&id("anonymous")).unwrap().into_owned();
    assert!(before.interactions.as_ref().unwrap().cap_uses.len() * 2 > INTERACTIONS_PER_PROFILE);
    assert_eq!(merge_within(&mut state, START, 1, "anonymous", "ann"), Err(Refusal::ProfileTooLarge));
    run(&mut state, START, step("anonymous", MergeId(1), MergeStep::Reopen));
    assert_eq!(state.profile(&id("anonymous")).as_deref(), Some(&before));
    assert!(!state.is_merging());

    let exposures = crate::profile::tests::fullness::impressions_of(2 * PROFILE_TRANSFER_BYTES, START);
    state.put_profile(&id("large"), Profile { exposures, ..Profile::default() });
    assert_eq!(
        merge_within(&mut state, START, 2, "large", "ann"),
        Err(Refusal::ProfileTooLarge),
        "no log entry holds it"
    );
}

#[test]
fn a_merge_keeps_every_reservation_of_a_global_cap_or_is_refused() {
    let mut state = ShardState::new();
    grant(&mut state, START, 5_000);
    for decision in 1..=4_097 {
        let who = if decision % 2 == 0 { "anonymous" } else { "ann" };
        run(&mut state, START, taking(who, decision, 1, START, units(START, true, 1).split_off(3)));
    }

    assert_eq!(merge_within(&mut state, START, 1, "anonymous", "ann"), Err(Refusal::ProfileTooLarge));
    run(&mut state, START, step("anonymous", MergeId(1), MergeStep::Reopen));
    assert_eq!(account(&state).reserved(), 4_097);
}

#[test]
fn a_merge_that_a_forced_recovery_has_overtaken_does_not_use_its_lent_unit_again() {
    for (recovered_at, reserved) in [(START.plus_ms(-1), 1), (START, 0)] {
        let mut state = ShardState::new();
        grant(&mut state, START, 1);
        run(&mut state, START, taking("anonymous", 1, 1, START, units(START, true, 1).split_off(3)));

        for next in [seal("ann"), MergeStep::ForfeitLoans(recovered_at), MergeStep::Reopen] {
            run(&mut state, START, step("anonymous", MERGE, next));
            assert_eq!(account(&state).net_loans(), 0, "a budget's reader must not take a merge for a handover");
        }
        assert_eq!((account(&state).reserved(), account(&state).free()), (reserved, 0));
    }
}

#[test]
fn a_parent_has_received_the_opt_outs_exactly_if_the_source_has_left() {
    for (last, owed) in [(MergeStep::Leave, vec![]), (MergeStep::Reopen, vec![OptOut::All])] {
        let mut state = ShardState::new();
        let respond = Respond { opt_out: Some(OptOut::All), ..responding("old", 1, None, 1, CLICK, START) };
        run(&mut state, START, ShardOp::Respond(Box::new(respond)));
        for next in [seal("ann"), MergeStep::NoteParent(CustomerId::new("lead")), last] {
            run(&mut state, START, step("old", MERGE, next));
        }

        // A further merge must not find the note of an abandoned one.
        for next in [MergeStep::Unlink, seal("bob"), MergeStep::Leave, MergeStep::Unlink] {
            run(&mut state, START, step("old", MergeId::default(), next));
        }
        let parent = state.share().key.digest(&id("lead").tenant, "lead");
        let profile = state.profile(&id("old")).unwrap();
        assert_eq!(profile.interactions.as_ref().unwrap().opt_outs_for(&[parent]), owed);
    }
}

#[test]
fn a_deletion_that_missed_a_finished_merge_is_refused() {
    let mut state = ShardState::new();
    merge_within(&mut state, START, 1, "first", "ann").unwrap();
    merge_within(&mut state, START, 2, "second", "ann").unwrap();
    for (known, outcome) in [(1, Outcome::Refused(Refusal::Moving)), (2, Outcome::Done)] {
        let ProfileId { tenant, customer } = id("ann");
        let unlinked = (1..=known).map(MergeId).collect();
        assert_eq!(run(&mut state, START, ShardOp::DeleteProfile { tenant, customer, unlinked }), outcome);
    }
}

#[test]
fn a_profile_is_not_deleted_while_it_takes_part_in_a_merge() {
    let mut state = ShardState::new();
    let delete = |who: &str| {
        let ProfileId { tenant, customer } = id(who);
        ShardOp::DeleteProfile { tenant, customer, unlinked: vec![MERGE] }
    };
    run(&mut state, START, put("a", &[("age", 1.0)], &[]));
    run(&mut state, START, step("b", MERGE, expect("a")));
    assert_eq!(run(&mut state, START, delete("b")), Outcome::Refused(Refusal::Moving));
    run(&mut state, START, step("a", MERGE, seal("b")));
    assert_eq!(run(&mut state, START, delete("a")), Outcome::Refused(Refusal::Moving));
    let transfer = state.transfer(&id("a"), MERGE).unwrap();
    run(&mut state, START, step("b", MERGE, MergeStep::Receive(Box::new(transfer))));
    assert_eq!(run(&mut state, START, delete("b")), Outcome::Refused(Refusal::Moving), "the source may not know");
    run(&mut state, START, step("a", MERGE, MergeStep::Leave));
    run(&mut state, START, step("b", MERGE, MergeStep::Settle));
    assert_eq!(run(&mut state, START, delete("a")), Outcome::Refused(Refusal::Moving), "its data is in b");
    run(&mut state, START, step("a", MERGE, MergeStep::Forget));
    assert_eq!(run(&mut state, START, delete("b")), Outcome::Done);
    assert_eq!(state.profile_count(), 0);
}

#[test]
fn a_replayed_opt_out_survives_an_alias_that_has_ended_since_the_backup() {
    let mut state = ShardState::new();
    merge_within(&mut state, START, 1, "visitor:v", "ann").unwrap();
    let exported_at = START.plus_ms(MERGED_MS + DAY_MS);
    state.replay_opt_out(id("visitor:v"), (OptOut::All, &Default::default()), exported_at, &Default::default());
    run(&mut state, exported_at, ShardOp::Tick);
    assert_eq!(state.profile(&id("visitor:v")).unwrap().opt_outs(), [OptOut::All]);
}

#[test]
fn a_restore_removes_the_mention_of_an_erased_alias() {
    let mut state = ShardState::new();
    for (merge, source) in [(1, "old"), (2, "older")] {
        merge_within(&mut state, START, merge, source, "ann").unwrap();
    }
    assert_eq!(state.erase_where(|erased| *erased == id("older")), 1);
    let profile = state.profile(&id("ann")).unwrap();
    let arrivals = profile.merges().unwrap().arrivals();
    assert_eq!(Vec::from_iter(arrivals.iter().map(|arrival| &*arrival.from.0)), ["old"]);
}

#[test]
fn patches_and_merges_fill_a_profile_exactly_as_far_as_one_write_may() {
    let mut state = ShardState::new();
    let name = |number: usize| format!("{number:0200}");
    let write = |state: &mut ShardState, who: &str, patch| {
        let ProfileId { tenant, customer } = id(who);
        run(state, START, ShardOp::PatchProfile { tenant, customer, patch: Box::new(patch) }) == Outcome::Done
    };
    let set = |values: &[(String, Value)]| ProfilePatch { attributes: PackedValues::of(values), ..Default::default() };
    let mut values = Vec::new();
    let mut segments = Vec::new();
    for number in 0..ATTRIBUTE_BYTES / 200 + 1 {
        values.push((name(number), Value::Bool(true)));
        assert_eq!(write(&mut state, "ann", set(&values[number..])), are_values_storable(&values), "{number}");
        segments.push(name(number));
        let mut patch = ProfilePatch::default();
        patch.segments.add.push(name(number));
        assert_eq!(write(&mut state, "bob", patch), are_segments_storable(&segments), "{number}");
    }
    assert!(!are_values_storable(&values) && !are_segments_storable(&segments));
    assert!(write(&mut state, "anonymous", set(&[(name(1_000), Value::Bool(true))])));
    assert_eq!(merge_within(&mut state, START, 1, "anonymous", "ann"), Err(Refusal::ProfileTooLarge));
}

#[test]
fn a_suppression_names_no_id_and_survives_storage_and_handovers_until_an_opt_in() {
    use crate::profile::slots::Slots;
    use crate::profile::store::handover::regroup;

    let patch = |who: &str, opt_outs| {
        let ProfileId { tenant, customer } = id(who);
        ShardOp::PatchProfile { tenant, customer, patch: Box::new(ProfilePatch { opt_outs, ..Default::default() }) }
    };
    let mut state = ShardState::new();
    run(&mut state, START, patch("visitor:secret", SetPatch { add: vec![OptOut::All], ..SetPatch::default() }));
    merge_within(&mut state, START, 1, "visitor:secret", "secret").unwrap();

    run(&mut state, START, step("visitor:secret", MergeId(1), MergeStep::Forget));
    let ProfileId { tenant, customer } = id("secret");
    run(&mut state, START, ShardOp::DeleteProfile { tenant, customer, unlinked: vec![MergeId(1)] });
    run(&mut state, START, patch("secret", SetPatch::default()));
    assert!(state.encode_chunks().all(|piece| !String::from_utf8_lossy(&piece).contains("secret")));

    let mut states = vec![ShardState::decode_chunks(state.encode_chunks()).unwrap()];
    regroup(&mut states, &[Slots::none(), Slots::all()], 1);
    for who in ["secret", "visitor:secret"] {
        assert_eq!(states[1].profile(&id(who)).unwrap().opt_outs(), [OptOut::All]);
        run(&mut states[1], START, patch(who, SetPatch { clear: true, ..SetPatch::default() }));
    }
    assert!(states.iter().all(|state| state.profile_count() == 0));
}

#[test]
fn ticks_drop_the_hashes_of_erased_orders_and_keep_the_opt_outs() {
    use crate::profile::state::suppression::{ErasedKind, ErasedOrder, Heirs};

    let orders = [1, 2].map(|days: u8| ErasedOrder {
        hash: days.into(),
        id_hash: days.into(),
        until: START.plus_ms(i64::from(days) * DAY_MS),
        refunds: 0,
        buyer: 0,
        kind: ErasedKind::Counted,
        heirs: Heirs::All,
    });
    let mut state = ShardState::new();
    for (who, opt_outs) in [("ann", vec![OptOut::All]), ("ben", Vec::new())] {
        let suppress = MergeStep::Suppress { person: CustomerId::new("cy"), opt_outs, orders: orders.to_vec() };
        run(&mut state, START, step(who, MERGE, suppress));
    }
    let mut state = ShardState::decode_chunks(state.encode_chunks()).unwrap();

    assert_eq!(state.next_due(), Some(orders[0].until));
    run(&mut state, orders[0].until, ShardOp::Tick);
    assert_eq!(state.profile(&id("ben")).unwrap().erased_orders(), &orders[1..]);

    assert_eq!(state.next_due(), Some(orders[1].until));
    run(&mut state, orders[1].until, ShardOp::Tick);
    assert_eq!((state.next_due(), state.profile_count()), (None, 1));
    assert_eq!(state.profile(&id("ann")).as_deref(), Some(&Profile::suppression(&[OptOut::All], &[])));
}

#[test]
fn an_id_that_was_merged_since_its_erasure_refuses_its_suppression() {
    for who in ["ann", "visitor:v"] {
        let mut state = ShardState::new();
        merge_within(&mut state, START, 1, who, "ben").unwrap();

        let opt_outs = vec![OptOut::All];
        let suppress = MergeStep::Suppress { person: CustomerId::new(who), opt_outs, orders: Vec::new() };
        let outcome = run(&mut state, START, step(who, MergeId::default(), suppress));
        assert_eq!(outcome, Outcome::Refused(Refusal::Moved { into: CustomerId::new("ben") }));
    }
}

#[test]
fn a_full_list_of_former_ids_refuses_a_merge_and_erases_no_record() {
    let mut state = ShardState::new();
    let former = LoggedId { hash: 1, after: Timestamp(0), through: START };
    let former_ids = vec![former; crate::limits::MERGED_IDS_MAX];
    let transfer = Box::new(ProfileTransfer { former_ids, ..ProfileTransfer::default() });

    run(&mut state, START, step("b", MERGE, expect("a")));
    let outcome = run(&mut state, START, step("b", MERGE, MergeStep::Receive(transfer)));
    assert_eq!(outcome, Outcome::Refused(Refusal::Unmergeable(Unmergeable::TooMany)));
    assert!(!state.log().erased.hides(1, START));
}

#[test]
fn a_merge_keeps_every_enrollment_or_is_refused() {
    use crate::limits::EXPERIMENTS_PER_PROFILE;
    use crate::profile::tallies::experiments::{Enrollment, ExperimentId};
    use crate::profile::tallies::phases::Phase;

    // Each profile that takes part in all experiments has no room for another window.
    let windows = (INTERACTIONS_PER_PROFILE / EXPERIMENTS_PER_PROFILE) as u32;
    let enroll = |state: &mut ShardState, now, who: &str, experiment: usize, control| {
        let mut op = taking(who, experiment as u64, 1, now, Vec::new());
        let ShardOp::Take(take) = &mut op else { unreachable!("it is a decision") };
        take.enrollments.push(Enrollment {
            experiment: ExperimentId(experiment as u64),
            control,
            phase: Phase(1_000),
            sides: Vec::new(),
            window_days: 30,
            offers: (0..windows).map(OfferKey).collect(),
            stratum: None,
        });
        assert!(matches!(run(state, now, op), Outcome::Took(_)));
    };
    let later = START.plus_ms(HOUR_MS);
    let mut state = ShardState::new();
    enroll(&mut state, START, "earlier", 0, true);
    enroll(&mut state, START, "other", EXPERIMENTS_PER_PROFILE, true);
    (0..EXPERIMENTS_PER_PROFILE).for_each(|experiment| enroll(&mut state, later, "ann", experiment, false));

    assert_eq!(merge_within(&mut state, later, 1, "other", "ann"), Err(Refusal::ProfileTooLarge));

    assert_eq!(merge_within(&mut state, later, 2, "earlier", "ann"), Ok(()));
    let profile = state.profile(&id("ann")).unwrap();
    let experiments = profile.experiments().unwrap();
    assert!(experiments.participation(ExperimentId(0), later).unwrap().control);
}

#[test]
fn sign_ins_leave_room_for_merging_two_customers() {
    let mut state = ShardState::new();
    for (merge, who) in [(MergeId(1), "ann"), (MergeId(2), "ben")] {
        let former = LoggedId { hash: 1, after: Timestamp(0), through: START };
        let former_ids = vec![former; crate::limits::MERGES_PER_PROFILE - 1];
        let transfer = Box::new(ProfileTransfer { former_ids, ..ProfileTransfer::default() });
        for next in [expect("visitor:old"), MergeStep::Receive(transfer), MergeStep::Settle] {
            assert_eq!(run(&mut state, START, step(who, merge, next)), Outcome::Done);
        }
    }

    let refused = Err(Refusal::Unmergeable(Unmergeable::TooMany));
    assert_eq!(merge_within(&mut state, START, 3, "visitor:new", "ann"), refused);
    assert_eq!(merge_within(&mut state, START, 4, "ben", "ann"), Ok(()));
}

#[test]
fn a_device_knows_an_earlier_users_link_after_an_eviction_an_aborted_merge_and_erasures() {
    use crate::profile::apply::draft::Draft;
    use crate::profile::records::RecordBody;

    const DEVICE: &str = "visitor:tablet";
    let end = START.plus_ms(HOUR_MS);
    let now = START.plus_ms(DAY_MS);
    for case in ["evicted", "aborted", "user erased", "device erased"] {
        let mut state = ShardState::new();
        merge_within(&mut state, START, 1, DEVICE, "ann").unwrap();
        run(&mut state, end, step(DEVICE, MergeId(1), MergeStep::Unlink));
        if case == "aborted" {
            run(&mut state, now, step(DEVICE, MergeId(2), seal("ben")));
        } else {
            merge_within(&mut state, now, 2, DEVICE, "ben").unwrap();
        }

        let ProfileId { tenant, customer } = id(DEVICE);
        let forget = Merge { tenant, customer, merge: MergeId(2), step: MergeStep::Forget };
        let mut draft = Draft::new(&state, now);
        match case {
            "evicted" => draft.drop_visitor(id(DEVICE)),
            "aborted" => draft.merge(&Merge { step: MergeStep::Reopen, ..forget.clone() }).unwrap(),
            "user erased" => draft.merge(&forget).unwrap(),
            _ => draft.erase(id(DEVICE)),
        }
        draft.finish().commit(&mut state, &mut Vec::new());

        let mut draft = Draft::new(&state, now);
        draft.merge(&Merge { merge: MergeId(1), ..forget }).unwrap();
        let erased = draft.writes.records.first().map(|record| &record.body);
        assert!(matches!(erased, Some(RecordBody::Erasure(id)) if (id.after, id.through) == (START, end)), "{case}");
    }
}

#[test]
fn a_merged_id_refuses_a_new_order_rather_than_forget_an_old_one() {
    use crate::limits::ORDERS_PER_PROFILE;
    use crate::profile::command::LeftBehind;
    use crate::profile::ledger::contribution::OrderError;

    let mut state = ShardState::new();
    merge_within(&mut state, START, 1, "kiosk", "ann").unwrap();
    let mut remember = |hashes: std::ops::Range<usize>| {
        let orders = hashes.map(|hash| (hash as u64, START.plus_ms(DAY_MS))).collect();
        let left = LeftBehind { orders, ..LeftBehind::default() };
        run(&mut state, START, step("kiosk", MERGE, MergeStep::Remember { into: CustomerId::new("ann"), left }))
    };

    assert_eq!(remember(0..ORDERS_PER_PROFILE), Outcome::Done);
    let refusal = Outcome::Refused(OrderError::TooManyMoved.into());
    assert_eq!(remember(ORDERS_PER_PROFILE..ORDERS_PER_PROFILE + 1), refusal);
    assert_eq!(remember(0..1), Outcome::Done, "a repeat or a refund needs no room");
}

#[test]
fn a_table_does_not_wait_for_a_merge_of_one_of_its_rows() {
    let mut state = ShardState::new();
    run(&mut state, START, put("a", &[("age", 1.0)], &[]));
    run(&mut state, START, step("b", MERGE, expect("a")));
    run(&mut state, START, step("a", MERGE, seal("b")));

    let mut table = TableBuilder::default();
    table.add("a", None, None);
    let op = ShardOp::PatchProfiles(table.finish(&id("a").tenant, false).into());

    assert_eq!(run(&mut state, START, op), Outcome::Refused(Refusal::NeedsSingleRows));
}
