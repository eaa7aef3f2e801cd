//! Bytes on disk and on the wire: a change here needs a new format number.

use std::fmt::Write;
use std::sync::Arc;

use crate::budget::message::{AccountId, EscrowMessage, Recall, SoftTerms};
use crate::codec::{decode, encode};
use crate::keys::*;
use crate::level::Level;
use crate::model::settings::Sentiment;
use crate::primitives::counting::Window;
use crate::profile::apply::{Outcome, apply};
use crate::profile::command::decision::{
    Arm, Decision, FlowChoice, Funnel, Ghost, Proposition, PropositionKind, Remarks, SlotOutcome,
};
use crate::profile::command::patch::{PackedValues, ProfilePatch, SetPatch};
use crate::profile::command::table::{ProfileTable, TableBuilder};
use crate::profile::command::*;
use crate::profile::ledger::event_log::EventBody;
use crate::profile::ledger::record_keys::RecordKey;
use crate::profile::records::{DecisionFacts, LoggedSelection};
use crate::profile::state::merges::{MergeId, Merges};
use crate::profile::state::metrics::{Feed, Group, MetricUpdates, Metrics, Trigger};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::shard::ShardState;
use crate::profile::tallies::experiments::{Enrollment, ExperimentId, Experiments};
use crate::profile::tallies::phases::{Contest, Phase, Side};
use crate::profile::tallies::receptions::{FeatureBins, Groups};
use crate::profile::tallies::strata::Stratum;
use crate::time::{Span, Timestamp};
use crate::value::{Scalar, Value};

const STRATUM: Stratum = Stratum { model: Some(ModelKey(5)), number: 9, outcome: OutcomeKey(1) };

/// In the first group of one feature, and in the third of the next.
fn feature_bins() -> FeatureBins {
    FeatureBins { model: ModelKey(6), offer: None, groups: Groups::of([0, 2]) }
}

pub(crate) const LEADER: Leader = Leader { term: 2, replica: 11 };

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut hex, byte| {
        write!(hex, "{byte:02x}").unwrap();
        hex
    })
}

fn idempotency(key: u128) -> Idempotency {
    Idempotency { key, body: 77, until: Timestamp(86_400_000) }
}

/// Returns the answer that a retry of the single decision gets.
fn answer(takes: Vec<CapTake>) -> FirstAnswer {
    let proposition = Proposition {
        offer: OfferKey(70),
        creative: CreativeKey(71),
        channel: ChannelKey(7),
        placement: PlacementKey(8),
        activity: Some(ActivityKey(3)),
        slot: Some(0),
        score: 0.75,
        kind: PropositionKind::Mandatory,
        takes: takes.into(),
        computed: vec![(2, Value::text("gold"))],
    };
    let decision = Decision {
        revision: Revision(300),
        flow: FlowChoice { key: Some(FlowKey(1)), version: 4, compact: true },
        propositions: vec![proposition],
        slots: vec![SlotOutcome { count: 1, fallback: false, empty: None }],
        empty: None,
        funnel: Funnel { total_candidates: 4, after_qualification: 3, after_suppression: 2, after_contact_policy: 1 },
        arm: Some(Arm { experiment: "e".to_owned(), control: true, stratum: Some(STRATUM) }),
        ghosts: vec![Ghost { offer: OfferKey(72), creative: CreativeKey::NONE }],
        feature_bins: vec![feature_bins()],
        currency: None,
        remarks: Remarks { budget_limited: true, degraded: false, over_budget: None },
        explanation: None,
    };
    FirstAnswer { decision, contended: false, metrics: Vec::new() }
}

/// Returns a table that puts a text into the dictionary.
fn table(tenant: &TenantId) -> ProfileTable {
    let mut table = TableBuilder::default();
    let gold = |name| (name, Scalar::Text("gold".into()));
    table.add("cy", Some(&[("age", Scalar::Number(7.0)), gold("tier"), gold("card")]), None);
    table.add("di", Some(&[gold("tier"), gold("card")]), Some(&["vip".to_owned()]));
    table.finish(tenant, false)
}

/// One of each, in the order in which they make a small state.
pub(crate) fn commands() -> Vec<(&'static str, ShardOp)> {
    let tenant = TenantId::new("acme");
    let customer = CustomerId::new("ann");
    let day = Span { from: Timestamp(0), until: Timestamp(86_400_000) };
    let account = AccountId { tenant: 1, cap: CapKey(9), ordinal: 2 };
    let global = CapTake {
        cap: CapKey(9),
        account: TakeAccount::Global { account, amount: 3 },
        count_on: CountEvent::Outcome(OutcomeKey(1)),
        expires_at: Timestamp(901_000),
    };
    let own = CapTake {
        cap: CapKey(4),
        account: TakeAccount::Profile { limit: 2, window: Window::Calendar(day) },
        count_on: CountEvent::Impression,
        expires_at: Timestamp(901_000),
    };
    let put = PutProfile {
        tenant: tenant.clone(),
        customer: customer.clone(),
        attributes: Some(vec![("age".to_owned(), Value::Number(41.0)), ("tier".to_owned(), Value::text("gold"))]),
        segments: Some(vec!["vip".to_owned()]),
    };
    let row = PutRow {
        tenant: tenant.clone(),
        customer: customer.clone(),
        schema: SchemaKey(6),
        columns: vec![("balance".to_owned(), Value::Bool(true)), ("age".to_owned(), Value::Null)],
        merge: false,
    };
    let escrow = EscrowMessage {
        account,
        granted: 12,
        span: day,
        unit: 3,
        cooling_ms: 0,
        recall: Recall::Nothing,
        closed: false,
        version: 0,
        soft: None,
        quote: None,
        kind: Default::default(),
        is_sold_out: false,
        edition: Default::default(),
    };
    let rolling = AccountId { cap: CapKey(10), ..account };
    let other = EscrowMessage { account: rolling, cooling_ms: 64_000, recall: Recall::Spare, ..escrow };
    let soft = EscrowMessage {
        account: AccountId { cap: CapKey(11), ..account },
        granted: 0,
        version: 2,
        soft: Some(SoftTerms { limit: 5, taken_elsewhere: 4, returned_elsewhere: 1 }),
        ..escrow
    };
    let proposition = TakenProposition {
        offer: OfferKey(70),
        creative: CreativeKey(71),
        channel: ChannelKey(7),
        placement: PlacementKey(8),
        category: Some(CategoryKey(5)),
        score: 0.75,
        paced_score: Some(0.5),
        selection: LoggedSelection::CERTAIN,
        mandatory: true,
        fallback: false,
        evidence: false,
        implied_impression: false,
        takes: vec![global, own].into(),
    };
    let take = Take {
        tenant: tenant.clone(),
        customer: customer.clone(),
        decision: DecisionId(0xfeed),
        idempotency: Some(idempotency(1 << 100)),
        supersedes: Some(DecisionId(1)),
        propositions: vec![proposition],
        ghosts: vec![Ghost { offer: OfferKey(72), creative: CreativeKey::NONE }],
        mandatory: Some((day, 5)),
        policies: vec![PolicyTake {
            rank: 1,
            counted: Counted::Channel(ChannelKey(7)),
            limit: 4,
            window: Window::Rolling { ms: 3_600_000 },
            earlier_only: false,
            expires_at: Timestamp(901_000),
        }],
        counts: vec![(1, own)],
        answerable_until: Timestamp(7_776_000_000),
        provenance: Default::default(),
        feature_bins: vec![feature_bins()],
        answer: Some(Arc::new(answer(vec![global, own]))),
        page: None,
        metrics: Default::default(),
        enrollments: Vec::new(),
        record: Some(DecisionFacts {
            revision: Revision(300),
            arm: Some(("e".to_owned(), true)),
            window_seconds: 60,
            alias_hash: Some(9),

            attributes: vec![("customer.vip".into(), Value::Bool(true))],
            ..DecisionFacts::default()
        }),
    };
    let respond = Respond {
        tenant: tenant.clone(),
        customer: customer.clone(),
        idempotency: idempotency(2),
        inherited: Default::default(),
        proposition: Some((DecisionId(0xfeed), 1)),
        decided_at: Some(Timestamp(1_000)),
        answerable_until: Some(Timestamp(7_776_000_000)),
        offer: OfferKey(70),
        creative: CreativeKey(71),
        channel: ChannelKey(7),
        placement: PlacementKey(8),
        category: Some(CategoryKey(5)),
        outcome: OutcomeKey(4),
        sentiment: Sentiment::Positive,
        value: Some(Micros(1_500_000).into()),
        client_time: Some(Timestamp(400)),
        evidence: true,
        provenance: Default::default(),
        feature_bins: vec![feature_bins()],
        counts: vec![global, own],
        opt_out: Some(OptOut::Category(CategoryKey(5))),
        withheld: false,
        is_bare_opt_out: false,
        has_event_token: false,
        record_key: Some(RecordKey::of_event("m1", "Viewed")),
        holdouts: None,
        order: None,
        metrics: Default::default(),
    };
    let release =
        Release { tenant: tenant.clone(), customer: customer.clone(), decision: DecisionId(0xfeed), ranks: vec![2] };
    vec![
        ("PutProfile", ShardOp::PutProfile(put)),
        ("PutRow", ShardOp::PutRow(row)),
        ("Escrow", ShardOp::Escrow { generation: 0, messages: vec![escrow, other, soft] }),
        ("Take", ShardOp::Take(Box::new(take))),
        ("Respond", ShardOp::Respond(Box::new(respond))),
        ("Release", ShardOp::Release(release)),
        ("Tick", ShardOp::Tick),
        ("Fence", ShardOp::Fence(Revision(300))),
        (
            "PatchProfile",
            ShardOp::PatchProfile {
                tenant: tenant.clone(),
                customer: customer.clone(),
                patch: Box::new(ProfilePatch {
                    attributes: PackedValues::of(&[("vip", Value::Bool(true))]),
                    opt_outs: SetPatch { clear: true, ..SetPatch::default() },
                    ..ProfilePatch::default()
                }),
            },
        ),
        ("PatchProfiles", ShardOp::PatchProfiles(Arc::new(table(&tenant)))),
        (
            "DeleteProfile",
            ShardOp::DeleteProfile { tenant, customer: CustomerId::new("bob"), unlinked: vec![MergeId(7)] },
        ),
    ]
}

pub(crate) fn command(op: ShardOp) -> ShardCommand {
    ShardCommand { now: Timestamp(1_000), leader: LEADER, revision: Revision(300), op, caller: Default::default() }
}

#[test]
fn commands_keep_their_bytes() {
    let mut lines = String::new();
    for (name, op) in commands() {
        let command = command(op);
        let bytes = encode(&command);
        assert_eq!(decode::<ShardCommand>(name, &bytes).unwrap(), command);
        writeln!(lines, "{name} {}", hex(&bytes)).unwrap();
    }
    insta::assert_snapshot!(lines);
}

#[test]
fn a_level_keeps_its_bytes_and_outlives_a_start() {
    let raise = ShardOp::Level(Level(3));
    assert_eq!(encode(&raise), [12, 3]);
    assert_eq!(decode::<ShardOp>("level", &[12, 3]).unwrap(), raise);
    assert!(decode::<ShardOp>("an unknown operation", &[99, 3]).is_err());
    let mut state = ShardState::new();
    let at = |index| Position { leader: LEADER, index };
    assert_eq!(apply(&mut state, at(1), &command(raise)), Outcome::Done);
    assert_eq!(apply(&mut state, at(2), &command(ShardOp::Level(Level(2)))), Outcome::Done);
    assert_eq!(state.level(), Level(3), "never lowered");
    let restored = ShardState::decode_chunks(state.encode_chunks()).unwrap();
    assert_eq!((restored.level(), restored.hash()), (Level(3), state.hash()));
}

#[test]
fn a_hold_keeps_its_bytes() {
    let tenant = TenantId::new("t");
    let customer = CustomerId::new("c");
    let hold = crate::profile::command::redemption::Hold {
        tenant,
        customer,
        offer: OfferKey(3),
        cart: DecisionId(4),
        units: Vec::new(),
        promise: None,
    };
    assert_eq!(encode(&ShardOp::Hold(Box::new(hold))), [19, 1, b't', 1, b'c', 3, 4, 0, 0]);
}

#[test]
fn an_update_of_codes_keeps_its_bytes() {
    use crate::catalog::CodeId;
    use crate::profile::command::redemption::CodeUpdate;
    use crate::profile::state::codes::PersonalCode;

    let code = |upload| PersonalCode { offer: OfferKey(3), cap: CapKey(4), id: CodeId { upload, number: 5 } };
    let update = CodeUpdate {
        tenant: TenantId::new("t"),
        customer: CustomerId::new("c"),
        added: Some(code(6)),
        removed: vec![code(0)],
        skipped: vec![(AccountId { tenant: 1, cap: CapKey(4), ordinal: 0 }, 7..9)],
    };
    let bytes = [21, 1, b't', 1, b'c', 1, 3, 4, 6, 5, 1, 3, 4, 0, 5, 1, 1, 4, 0, 7, 9];
    assert_eq!(encode(&ShardOp::Codes(Box::new(update))), bytes);
}

#[test]
fn a_lapse_keeps_its_bytes() {
    let lapse = ShardOp::Lapse(Timestamp(1_000));
    assert_eq!(encode(&lapse), [10, 251, 208, 7]);
    assert_eq!(decode::<ShardOp>("lapse", &[10, 251, 208, 7]).unwrap(), lapse);
}

#[test]
fn a_stored_shard_keeps_its_bytes() {
    let mut state = ShardState::new();
    for (name, op) in commands() {
        let outcome = apply(&mut state, Position { leader: LEADER, index: 1 }, &command(op));
        assert!(!matches!(outcome, Outcome::Refused(_)), "{name}: {outcome:?}");
    }
    let pieces: Vec<Vec<u8>> = state.encode_chunks().collect();
    let restored = ShardState::decode_chunks(&pieces).unwrap();
    assert_eq!(restored.hash(), state.hash());
    let lines: Vec<String> = pieces.iter().map(|piece| hex(piece)).collect();
    insta::assert_snapshot!(lines.join("\n"));

    for cut in 0..pieces.len() {
        assert!(ShardState::decode_chunks(&pieces[..cut]).is_err(), "cut after {cut} pieces");
    }
    let mut unknown = pieces.clone();
    unknown[0][0] = 99;
    assert!(ShardState::decode_chunks(&unknown).is_err(), "an unknown piece stops the replica");
}

#[test]
fn totals_for_a_generation_keep_their_bytes() {
    let totals = ShardOp::Escrow { generation: 300, messages: Vec::new() };
    assert_eq!(encode(&totals), [9, 251, 44, 1, 0]);
    assert_eq!(decode::<ShardOp>("totals", &[9, 251, 44, 1, 0]).unwrap(), totals);
}

#[test]
fn what_a_merged_id_remembers_keeps_its_bytes() {
    let left = crate::profile::command::LeftBehind { orders: vec![(3, Timestamp(5))], ..Default::default() };
    assert_eq!(encode(&MergeStep::Remember { into: CustomerId::new("a"), left }), [11, 1, 97, 0, 1, 3, 10]);

    let moved =
        crate::profile::state::merges::MovedOrder { hash: 3, until: Timestamp(5), person: 7, is_of_last_link: true };
    assert_eq!(encode(&moved), [3, 10, 7, 1]);
}

#[test]
fn a_forwarded_key_keeps_its_bytes() {
    let call = Forward {
        tenant: TenantId::new("acme"),
        customer: CustomerId::new("ann"),
        kind: crate::profile::store::key_table::KeyKind::Event,
        idempotency: Idempotency { key: 3, body: 4, until: Timestamp(5) },
        is_urgent: true,
    };
    let forward = ShardOp::Forward(Box::new(call), Some(crate::profile::slots::Slot(6)));
    let bytes = b"\x16\x04acme\x03ann\x01\x03\x04\x0a\x01\x01\x06";
    assert_eq!(encode(&forward), bytes);
    assert_eq!(decode::<ShardOp>("forward", bytes).unwrap(), forward);
}

#[test]
fn a_shard_that_was_begun_anew_is_stored_with_its_generation() {
    let mut state = ShardState::new();
    state.begin_generation(3, (&crate::budget::ledger::Ledger::default(), ShardId(0)), Revision(7), Timestamp(5));
    let pieces: Vec<Vec<u8>> = state.encode_chunks().collect();
    assert!(pieces[0].ends_with(&encode(&(Revision(7), 3_u64, Level::FIRST, state.share(), 0_u64))));
    let restored = ShardState::decode_chunks(&pieces).unwrap();
    assert_eq!((restored.generation(), restored.hash()), (3, state.hash()));
    let doubled = [&pieces[..1], &pieces[..]].concat();
    assert!(ShardState::decode_chunks(&doubled).is_err(), "it has one generation");
}

/// A week's clicks of one offer, the sum of an hour's purchases, and what is counted of a metric that is gone.
pub(super) fn metrics() -> MetricUpdates {
    let week = Span { from: Timestamp(0), until: Timestamp(604_800_000) };
    let group = Group { offer: Some(OfferKey(70)), property: Some("red".into()), ..Group::default() };
    let feed = |trigger, metric, group, number, window| Feed {
        trigger,
        metric: MetricKey(metric),
        generation: 1,
        group,
        number: Micros(number),
        is_value: true,
        window,
    };
    let feeds = vec![
        feed(Trigger::Itself, 2, group.clone(), 0, Window::Calendar(week)),
        feed(Trigger::Itself, 3, Group::default(), -1_500_000, Window::Rolling { ms: 3_600_000 }),
        feed(Trigger::Impression(0), 4, Group { channel: Some(ChannelKey(7)), ..group }, 0, Window::Lifetime),
    ];
    MetricUpdates { feeds, deleted: vec![MetricKey(9)] }
}

pub(super) fn event() -> ShardOp {
    let tenant = TenantId::new("acme");
    let customer = CustomerId::new("ann");
    ShardOp::Event(Box::new(Event {
        tenant,
        customer,
        idempotency: idempotency(3),
        record_key: None,
        order: None,
        body: Some(EventBody { name: "Viewed".to_owned(), offer: Some(OfferKey(1)), ..EventBody::default() }),
        metrics: metrics(),
        at: None,
    }))
}

#[test]
fn what_metrics_count_keeps_its_bytes() {
    let mut lines = String::new();
    for (name, op) in commands() {
        let op = if let ShardOp::Take(take) = op {
            ShardOp::Take(Box::new(Take { metrics: metrics(), ..*take }))
        } else if let ShardOp::Respond(respond) = op {
            ShardOp::Respond(Box::new(Respond { metrics: metrics(), ..*respond }))
        } else {
            continue;
        };
        // The updates are at the end of the command.
        let bytes = encode(&op);
        assert_eq!(decode::<ShardOp>(name, &bytes).unwrap(), op);
        writeln!(lines, "{name} {} … {}", hex(&bytes[..4]), hex(&bytes[bytes.len() - 48..])).unwrap();
    }
    let bytes = encode(&event());
    assert_eq!(decode::<ShardOp>("event", &bytes).unwrap(), event());
    writeln!(lines, "Event {}", hex(&bytes)).unwrap();

    let mut state = ShardState::new();
    for (_, op) in commands().into_iter().take(1) {
        apply(&mut state, Position { leader: LEADER, index: 1 }, &command(op));
    }
    let without = state.encode_chunks().count();
    let outcome = apply(&mut state, Position { leader: LEADER, index: 2 }, &command(event()));
    assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    let pieces: Vec<Vec<u8>> = state.encode_chunks().collect();
    assert_eq!(pieces.len(), without + 1, "one for the key");
    writeln!(lines, "Profile {}", hex(&pieces[pieces.len() - 2])).unwrap();
    insta::assert_snapshot!(lines);

    let restored = ShardState::decode_chunks(&pieces).unwrap();
    assert_eq!(restored.hash(), state.hash());
    let id = ProfileId { tenant: TenantId::new("acme"), customer: CustomerId::new("ann") };
    assert_eq!(restored.profile(&id), state.profile(&id));
}

#[test]
fn what_experiments_keep_keeps_its_bytes() {
    let enrollment = Enrollment {
        experiment: ExperimentId(0x0102_0304),
        control: true,
        phase: Phase(1_000),
        sides: vec![Side {
            contest: Contest { model: ModelKey(6), champion: ModelKey(1), challenger: ModelKey(2) },
            phase: Phase(20),
            challenged: true,
            moved: false,
        }],
        window_days: 30,
        offers: vec![OfferKey(70), OfferKey(72)],
        stratum: Some(STRATUM),
    };
    let mut lines = String::new();
    let mut state = ShardState::new();
    let at = |index| Position { leader: LEADER, index };
    for (name, mut op) in commands() {
        let is_respond = matches!(op, ShardOp::Respond(_));
        let is_row = matches!(op, ShardOp::PutProfile(_) | ShardOp::PutRow(_) | ShardOp::Escrow { .. });
        if let ShardOp::Take(take) = &mut op {
            take.enrollments.push(enrollment.clone());
            // The enrollments are at the end of the command.
            let bytes = encode(&op);
            assert_eq!(decode::<ShardOp>(name, &bytes).unwrap(), op);
            writeln!(lines, "{name} {} … {}", hex(&bytes[..4]), hex(&bytes[bytes.len() - 26..])).unwrap();
        } else if !is_respond && !is_row {
            continue;
        }
        let outcome = apply(&mut state, at(1), &command(op));
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }

    let pieces: Vec<Vec<u8>> = state.encode_chunks().collect();
    let id = ProfileId { tenant: TenantId::new("acme"), customer: CustomerId::new("ann") };
    let profile = state.profile(&id).unwrap();
    let experiments = profile.experiments().unwrap();
    writeln!(lines, "Experiments {}", hex(&encode(experiments))).unwrap();
    insta::assert_snapshot!(lines);
    let restored = ShardState::decode_chunks(&pieces).unwrap();
    assert_eq!((restored.hash(), restored.profile(&id)), (state.hash(), state.profile(&id)));
}

#[test]
fn what_merges_say_and_keep_keeps_its_bytes() {
    let ann = CustomerId::new("ann");
    let bob = CustomerId::new("bob");
    let merge = |step| Merge { tenant: TenantId::new("acme"), customer: ann.clone(), merge: MergeId(7), step };
    let merge = |step| ShardOp::Merge(Box::new(merge(step)));
    let expect = MergeStep::Expect { from: bob.clone(), through: None, is_distinct: false };
    let seal = MergeStep::Seal { into: bob };
    let sharing = Sharing { given_to: vec![CustomerId::new("cy")], inherited_from: None };
    let steps: [(MergeStep, &[u8]); 17] = [
        (expect.clone(), b"\0\x03bob\0\0"),
        (seal.clone(), b"\x01\x03bob"),
        (MergeStep::Receive(Box::default()), b"\x02\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0"),
        (MergeStep::Leave, b"\x03"),
        (MergeStep::Settle, b"\x04"),
        (MergeStep::Abandon, b"\x05"),
        (MergeStep::Reopen, b"\x06"),
        (MergeStep::Forget, b"\x07"),
        (MergeStep::Unlink, b"\x08"),
        (MergeStep::Suppress { person: ann.clone(), opt_outs: Vec::new(), orders: Vec::new() }, b"\x09\x03ann\0\0"),
        (MergeStep::Redirect { from: ann.clone(), into: CustomerId::new("cy") }, b"\x0a\x03ann\x02cy"),
        (MergeStep::NoteGiven { person: ann.clone(), opt_outs: Vec::new() }, b"\x0c\x03ann\0"),
        (MergeStep::NoteReturn(Some(CustomerId::new("cy"))), b"\x0d\x01\x02cy"),
        (MergeStep::NoteParent(CustomerId::new("cy")), b"\x0e\x02cy"),
        (MergeStep::OptIn { patch: Default::default(), kept: Vec::new(), completes: None }, b"\x0f\0\0\0\0\0"),
        (MergeStep::Import { sharing, left: Default::default() }, b"\x10\x01\x02cy\0\0\0"),
        (MergeStep::ForfeitLoans(Timestamp(1)), b"\x11\x02"),
    ];
    for (step, bytes) in steps {
        let bytes = [b"\x0d\x04acme\x03ann\x07", bytes].concat();
        assert_eq!(encode(&merge(step.clone())), bytes);
        assert_eq!(decode::<ShardOp>("merge", &bytes).unwrap(), merge(step));
    }
    let kept: [(&[MergeStep], &[u8]); 4] = [
        (&[expect], b"\0\x01\x07\x03bob\xfb\xd0\x07\0\0\0\x01\0\0\0\0\0\0"),
        (std::slice::from_ref(&seal), b"\x01\x07\x03bob\xfb\xd0\x07\0\0\0\0\0\0\0\0"),
        (
            &[seal.clone(), MergeStep::Leave],
            b"\x01\x07\x03bob\xfb\xd0\x07\xfb\xd0\x07\0\x01\xfd\xfe\xff\xff\xff\xff\xff\xff\xff\0\0\0\0",
        ),
        (
            &[seal.clone(), MergeStep::Leave, MergeStep::Unlink],
            b"\x01\x07\x03bob\xfb\xd0\x07\xfb\xd0\x07\0\x02\xfd\xd0\x97\xfd\x34\x01\x00\x00\x00\xfb\xd0\x07\0\0\x01\xfb\xd0\x07",
        ),
    ];
    for (steps, bytes) in kept {
        let mut state = ShardState::new();
        for step in steps {
            let outcome = apply(&mut state, Position { leader: LEADER, index: 1 }, &command(merge(step.clone())));
            assert_eq!(outcome, Outcome::Done);
        }
        let pieces: Vec<Vec<u8>> = state.encode_chunks().collect();
        let id = ProfileId { tenant: TenantId::new("acme"), customer: ann.clone() };
        assert_eq!(encode(state.profile(&id).unwrap().merges().unwrap()), [b"\x01", bytes, b"\0\0\0\0\0\0\0"].concat());
        let restored = ShardState::decode_chunks(&pieces).unwrap();
        assert_eq!((restored.hash(), restored.is_merging()), (state.hash(), state.is_merging()));
        assert_eq!(restored.profile(&id), state.profile(&id));
    }
}

#[test]
fn inconsistent_metrics_experiments_and_merges_do_not_decode() {
    let mut state = ShardState::new();
    apply(&mut state, Position { leader: LEADER, index: 1 }, &command(event()));
    let id = ProfileId { tenant: TenantId::new("acme"), customer: CustomerId::new("ann") };
    let mut series = state.profile(&id).unwrap().metrics().unwrap().series().to_vec();
    assert!(decode::<Metrics>("sorted series", &encode(&series)).is_ok());
    series.reverse();
    assert!(decode::<Metrics>("unsorted series", &encode(&series)).is_err());
    let without_windows = decode::<Experiments>("a participation", &[1, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    assert!(without_windows.unwrap_err().to_string().contains("inconsistent"));
    assert!(
        decode::<Merges>("neither source nor target", &[1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0])
            .unwrap_err()
            .to_string()
            .contains("contradict")
    );
}
