//! Profiles and shards at their limits: everything stored can be read again, and a busy customer is still served.
#![allow(clippy::wildcard_enum_match_arm, reason = "any other outcome fails the test")]

use std::sync::Arc;

use proptest::prelude::*;

use crate::catalog::outcomes::IMPRESSION;
use crate::codec::{MAX_ENCODED_BYTES, decoded_size};
use crate::keys::*;
use crate::limits::*;
use crate::model::settings::Sentiment;
use crate::model::settings::quotas::ShardTable;
use crate::primitives::counting::Window;
use crate::profile::apply::{Outcome, Refusal, apply};
use crate::profile::command::decision::{Decision, FlowChoice, Funnel, Ghost, Proposition, PropositionKind, Remarks};
use crate::profile::command::*;
use crate::profile::ledger::facts::{Message, Order, RefundId};
use crate::profile::ledger::offer_facts::{OutcomeFact, PropositionFact};
use crate::profile::packed::impressions::Impressions;
use crate::profile::records::{Dimensions, LoggedSelection};
use crate::profile::state::keyed::Keyed;
use crate::profile::state::suppression::{ErasedKind, ErasedOrder, Heirs};
use crate::profile::state::*;
use crate::profile::store::access::{ProfileId, StateReader, TallyUpdate};
use crate::profile::store::shard::ShardState;
use crate::profile::tallies::evidence::Observation;
use crate::time::{DAY_MS, Timestamp};
use crate::value::Value;

const NOW: Timestamp = Timestamp(500 * DAY_MS);
const LEADER: Leader = Leader { term: 1, replica: 1 };
const HOLD_MS: i64 = 900_000;

fn ann() -> ProfileId {
    ProfileId { tenant: TenantId::new("acme"), customer: CustomerId::new("ann") }
}

fn run(state: &mut ShardState, now: Timestamp, op: ShardOp) -> Outcome {
    let command = ShardCommand { now, leader: LEADER, revision: Revision(5), op, caller: Default::default() };
    apply(state, Position { leader: LEADER, index: 1 }, &command)
}

/// Every piece can be read, and the whole is what it was.
fn check_stored(state: &ShardState) {
    let pieces: Vec<Vec<u8>> = state.encode_chunks().collect();
    let restored = ShardState::decode_chunks(&pieces).unwrap();
    assert!(restored.encode_chunks().eq(pieces));
    assert_eq!(restored.next_due(), state.next_due());
    assert_eq!(restored.usage(&ann().tenant), state.usage(&ann().tenant));
}

fn proposition(offer: u32, takes: Vec<CapTake>) -> TakenProposition {
    TakenProposition {
        offer: OfferKey(offer),
        creative: CreativeKey(offer),
        channel: ChannelKey(2),
        placement: PlacementKey(6),
        category: Some(CategoryKey(1)),
        score: 0.5,
        paced_score: None,
        selection: LoggedSelection::UNKNOWN,
        mandatory: false,
        fallback: false,
        implied_impression: false,
        evidence: true,
        takes: takes.into(),
    }
}

fn decided(propositions: u32) -> Decision {
    let chosen = |offer| Proposition {
        offer: OfferKey(offer),
        creative: CreativeKey(offer),
        channel: ChannelKey(2),
        placement: PlacementKey(6),
        activity: None,
        slot: None,
        score: 0.5,
        kind: PropositionKind::Regular,
        takes: Default::default(),
        computed: Vec::new(),
    };
    Decision {
        revision: Revision(5),
        flow: FlowChoice { key: None, version: 0, compact: false },
        propositions: (0..propositions).map(chosen).collect(),
        slots: Vec::new(),
        empty: None,
        funnel: Funnel::default(),
        arm: None,
        ghosts: Vec::new(),
        feature_bins: Vec::new(),
        currency: None,
        remarks: Remarks::default(),
        explanation: None,
    }
}

fn unit(cap: u32, limit: u64, window: Window, now: Timestamp) -> CapTake {
    let account = TakeAccount::Profile { limit, window };
    CapTake { cap: CapKey(cap), account, count_on: CountEvent::Impression, expires_at: now.plus_ms(HOLD_MS) }
}

fn take(decision: u64, now: Timestamp, propositions: Vec<TakenProposition>) -> Take {
    Take {
        tenant: ann().tenant,
        customer: ann().customer,
        decision: DecisionId(decision),
        idempotency: None,
        supersedes: None,
        propositions,
        ghosts: Vec::new(),
        mandatory: None,
        policies: Vec::new(),
        counts: Vec::new(),
        answerable_until: now.plus_ms(90 * DAY_MS),
        provenance: Default::default(),
        feature_bins: Vec::new(),
        answer: None,
        page: None,
        metrics: Default::default(),
        record: None,
        enrollments: Vec::new(),
    }
}

fn respond(key: u128, now: Timestamp, offer: u32, outcome: OutcomeKey) -> Respond {
    Respond {
        tenant: ann().tenant,
        customer: ann().customer,
        idempotency: Idempotency { key, body: 1, until: now.plus_ms(DAY_MS) },
        inherited: Default::default(),
        proposition: None,
        decided_at: None,
        answerable_until: None,
        offer: OfferKey(offer),
        creative: CreativeKey(offer),
        channel: ChannelKey(2),
        placement: PlacementKey(6),
        category: Some(CategoryKey(1)),
        outcome,
        sentiment: Sentiment::Neutral,
        value: None,
        client_time: None,
        evidence: true,
        provenance: Default::default(),
        feature_bins: Vec::new(),
        counts: Vec::new(),
        opt_out: None,
        withheld: false,
        is_bare_opt_out: false,
        has_event_token: false,
        record_key: None,
        holdouts: None,
        order: None,
        metrics: Default::default(),
    }
}

#[test]
fn a_tenant_with_all_the_names_and_counters_it_may_have_can_be_read_again() {
    let mut state = ShardState::new();
    let names: Vec<Arc<str>> = (0..NAMES_PER_TENANT).map(|number| Arc::from(format!("{number:0>256}"))).collect();
    state.intern(&ann().tenant, &names);
    for number in 0..50_000 {
        let offer = OfferKey(number);
        let category = Some(CategoryKey(number));
        let feature_bins = Vec::new();
        let positive = number % 3 == 0;
        state.update_tallies(
            &ann().tenant,
            &TallyUpdate::Observation(Observation {
                offer,
                category,
                feature_bins,
                source: Default::default(),
                day: Default::default(),
                shown: true,
                positive,
            }),
        );
    }
    check_stored(&state);
    assert!(state.encode_chunks().all(|piece| piece.len() <= 2 * PIECE_BYTES));
}

#[test]
fn rows_that_would_make_a_profile_unreadable_are_refused_and_nothing_is_lost() {
    let mut state = ShardState::new();
    let put = |schema: u32| {
        // Short texts take ten times as much in memory as encoded.
        let texts = Value::list((0..15).map(|_| Value::text("a")));
        let columns = (0..ATTRIBUTES_PER_PROFILE).map(|column| (format!("c{column}"), texts.clone())).collect();
        ShardOp::PutRow(PutRow {
            tenant: ann().tenant,
            customer: ann().customer,
            schema: SchemaKey(schema),
            columns,
            merge: false,
        })
    };
    let outcomes: Vec<Outcome> = (0..12).map(|schema| run(&mut state, NOW, put(schema))).collect();
    let kept = outcomes.iter().take_while(|outcome| **outcome == Outcome::Done).count();
    assert!((2..12).contains(&kept), "{kept} rows");
    assert_eq!(outcomes[kept], Outcome::Refused(Refusal::ProfileTooLarge));
    let profile = state.profile(&ann()).unwrap();
    assert_eq!(profile.rows.len(), kept);
    assert!(decoded_size(&*profile) <= profile.weight() && profile.weight() < MAX_ENCODED_BYTES);
    // What is there can be replaced by less.
    let less = PutRow {
        tenant: ann().tenant,
        customer: ann().customer,
        schema: SchemaKey(0),
        columns: Vec::new(),
        merge: false,
    };
    assert_eq!(run(&mut state, NOW, ShardOp::PutRow(less)), Outcome::Done);
    check_stored(&state);
}

#[test]
fn events_leave_room_for_what_is_more_than_counted() {
    let mut state = ShardState::new();
    let idempotency = |key: usize| Idempotency { key: key as u128, body: 1, until: NOW.plus_ms(HOLD_MS) };
    let event = |key: usize| {
        let ProfileId { tenant, customer } = ann();
        let idempotency = idempotency(key);
        let metrics = Default::default();
        ShardOp::Event(Box::new(Event {
            tenant,
            customer,
            idempotency,
            record_key: None,
            order: None,
            body: None,
            metrics,
            at: None,
        }))
    };
    for key in 0..INTERACTIONS_PER_PROFILE {
        assert!(matches!(run(&mut state, NOW, event(key)), Outcome::Responded(_)));
    }
    assert_eq!(state.usage(&ann().tenant)[ShardTable::EventKeys], INTERACTIONS_PER_PROFILE as u64);
    check_stored(&state);
    let answer = Some(Arc::new(FirstAnswer { decision: decided(1), contended: false, metrics: Vec::new() }));
    let keyed =
        Take { idempotency: Some(idempotency(9_999)), answer, ..take(1, NOW, vec![proposition(1, Vec::new())]) };
    assert!(matches!(run(&mut state, NOW, ShardOp::Take(Box::new(keyed))), Outcome::Took(_)));
    run(&mut state, NOW.plus_ms(HOLD_MS + HOLD_MS / 16), ShardOp::Tick);
    assert_eq!(state.usage(&ann().tenant)[ShardTable::EventKeys], 0, "old keys are forgotten");
}

#[test]
fn answered_keys_of_one_customer_are_limited_and_shared_not_copied() {
    let mut state = ShardState::new();
    let keyed = |decision: u64| {
        let idempotency = Some(Idempotency { key: decision.into(), body: 1, until: NOW.plus_ms(HOLD_MS) });
        let answer = Some(Arc::new(FirstAnswer { decision: decided(150), contended: false, metrics: Vec::new() }));
        let propositions = (0..150).map(|offer| proposition(offer, Vec::new())).collect();
        ShardOp::Take(Box::new(Take { idempotency, answer, ..take(decision, NOW, propositions) }))
    };
    let taken = (0..1_000).take_while(|decision| matches!(run(&mut state, NOW, keyed(*decision)), Outcome::Took(_)));
    assert!((100..1_000).contains(&taken.count()));
    assert_eq!(run(&mut state, NOW, keyed(2_000)), Outcome::Refused(Refusal::KeyTableFull));
    let answer_of =
        |state: &ShardState| Arc::clone(&state.profile(&ann()).unwrap().interactions.as_ref().unwrap().keyed[0].answer);
    let before = answer_of(&state);
    assert!(matches!(run(&mut state, NOW, ShardOp::Take(Box::new(take(3_000, NOW, Vec::new())))), Outcome::Took(_)));
    assert!(Arc::ptr_eq(&before, &answer_of(&state)));
    assert!(state.usage(&ann().tenant)[ShardTable::DecisionKeyBytes] <= KEYED_BYTES_PER_PROFILE);
    check_stored(&state);
    let later = NOW.plus_ms(HOLD_MS);
    assert!(matches!(run(&mut state, later, keyed(4_000)), Outcome::Took(_)), "expired ones make room");
}

/// Selects the lists that are full.
#[derive(Clone, Copy, Debug)]
struct Full {
    exposures: bool,
    /// Number of distinct items that the impressions are spread over.
    things: u32,
    older: bool,
    outcomes: bool,
    caps: bool,
    holds: bool,
    opt_outs: bool,
    decisions: bool,
    answered: bool,
    keys: bool,
}

const ALL: Full = Full {
    exposures: true,
    things: 5_000,
    older: true,
    outcomes: true,
    caps: true,
    holds: true,
    opt_outs: true,
    decisions: true,
    answered: true,
    keys: true,
};

impl Full {
    fn profile(self) -> Profile {
        let many = INTERACTIONS_PER_PROFILE as u32;
        let ago = |ms: u32| NOW.plus_ms(-i64::from(ms) * 60_000);
        let if_full = |full: bool| if full { many } else { 0 };
        let mut interactions = InteractionHistory::default();
        let exposures = (0..if_full(self.exposures)).map(|index| {
            let thing = index % self.things;
            let creative = CreativeKey(thing);
            let channel = ChannelKey((thing % 9) as u16);
            Exposure::new(ago(many - index), OfferKey(thing), creative, channel, PlacementKey(thing % 7))
                .in_category(Some(CategoryKey(thing % 50)))
        });
        let exposures: Vec<Exposure> = exposures.collect();
        if self.older {
            let counted = (0..OLDER_PER_PROFILE as u32).map(|offer| (Counted::Offer(OfferKey(offer)), 1 + offer % 3));
            interactions.older = counted.collect();
        }
        interactions.outcomes.extend((0..if_full(self.outcomes)).map(|index| OutcomeRecord {
            at: ago(many - index),
            offer: OfferKey(index),
            category: None,
            channel: ChannelKey::NONE,
            placement: PlacementKey::NONE,
            outcome: OutcomeKey(5),
            value: Some(Micros(1).into()),
            refunded: false,
            has_order: false,
            withheld: false,
            client_lag_ms: 0,
            over_cap: false,
            repeat: false,
            times: 1,
        }));
        let cap_uses = (0..if_full(self.caps)).map(|cap| {
            let times = (0..15).map(|index| ago(15 - index)).collect();
            CapUse { cap: CapKey(100 + cap), used: Used::Rolling(times) }
        });
        interactions.cap_uses = cap_uses.collect();
        for index in 0..if_full(self.holds) {
            let decision = DecisionId(index.into());
            let expires_at = NOW.plus_ms(HOLD_MS);
            let CapTake { account, count_on, .. } = unit(0, 9, Window::Lifetime, NOW);
            let cap = CapKey(100 + index);
            interactions.reservations.insert(Reservation {
                placement: crate::keys::PlacementKey::NONE,
                decision,
                rank: 1,
                cap,
                account,
                count_on,
                expires_at,
                offer: OfferKey(0),
            });
            interactions.policy_holds.push(PolicyHold {
                decision,
                rank: 1,
                counted: Counted::All,
                expires_at,
                is_suspended: false,
            });
        }
        interactions
            .opt_outs
            .extend((0..if_full(self.opt_outs)).map(|index| OptOut::Offer(OfferKey(1_000_000 + index))));
        let until = NOW.plus_ms(DAY_MS);
        let count = if self.decisions { many } else { 0 };
        for index in 0..count {
            let shown = Dimensions { offer: OfferKey(index), ..Dimensions::default() }.at(ago(count - index));
            let proposition = PropositionFact::new((DecisionId(index.into()), 1), shown, until);
            let is_joined = self.answered || index as usize >= UNJOINED_PROPOSITIONS_PER_PROFILE;
            interactions.offers.add_decision([PropositionFact { is_joined, ..proposition }].into_iter(), shown.at());
        }
        if self.answered {
            let outcome = |index| {
                let shown = Dimensions { offer: OfferKey(index), ..Dimensions::default() }.at(ago(many - index));
                OutcomeFact::new(shown, IMPRESSION, None, until)
            };
            interactions.offers.outcomes.extend((0..many).map(outcome));
            interactions.lapsed.extend((0..many).map(|index| Lapsed {
                decision: DecisionId((index % many).into()),
                rank: 1,
                cap: CapKey(index),
            }));
            interactions.ghosts.extend(
                (0..many)
                    .map(|offer| (Ghost { offer: OfferKey(offer), creative: CreativeKey::NONE }, ago(many - offer))),
            );
            interactions.answered.extend((0..many).map(|offer| (OfferKey(offer), NOW)));
        }
        for key in 0..if_full(self.keys) {
            let answer = Arc::new(FirstAnswer { decision: decided(0), contended: false, metrics: Vec::new() });
            interactions.keyed.push(Keyed {
                key: key.into(),
                is_scoped: false,
                body: 1,
                until: NOW.plus_ms(DAY_MS),
                decision: DecisionId(0),
                at: NOW,
                answer,
            });
        }
        let exposures = exposures.into_iter().collect();
        let mut profile = Profile { exposures, interactions: Some(Box::new(interactions)), ..Profile::default() };
        profile.tidy();
        profile
    }
}

/// Returns impressions that weigh almost `bytes`. Each is a kind of its own, which takes the most room.
pub(super) fn impressions_of(bytes: usize, at: Timestamp) -> Impressions {
    let seen = |creative| Dimensions { creative: CreativeKey(creative), ..Dimensions::default() }.at(at);
    (0..(bytes / 29) as u32).map(seen).collect()
}

#[test]
fn a_profile_at_every_limit_can_be_read_again() {
    let mut profile = ALL.profile();
    profile.exposures = Impressions::default();
    profile.exposures = impressions_of(FACT_BYTES_WITH_REFUNDS - profile.fact_weight(), NOW);

    let values = VALUE_BYTES_PER_PROFILE / size_of::<Value>() - 100;
    profile.attributes = [(Symbol(0), Value::list(vec![Value::Null; values]))].into_iter().collect();
    assert!(
        (VALUE_BYTES_PER_PROFILE * 9 / 10..=VALUE_BYTES_PER_PROFILE)
            .contains(&profile.value_weight(&Default::default()))
    );
    assert!(decoded_size(&profile) <= profile.weight());
    let mut state = ShardState::new();
    state.intern(&ann().tenant, &[Arc::from("list")]);
    for customer in 0..2 {
        let id = ProfileId { tenant: ann().tenant, customer: CustomerId::new(format!("c{customer}")) };
        state.put_profile(&id, profile.clone());
    }
    check_stored(&state);
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A recommend on a channel that counts decisions as shown.
    Plain(u32),
    /// One that takes a unit of a profile cap.
    Capped(u32),
    /// One that a strict policy holds.
    Strict(u32),
    /// The impression of an earlier decision.
    Shown(usize),
    /// An impression without a proposition.
    Alone(u32),
    OptOut(u32),
    Wait(i64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (0..9_000_u32).prop_map(Step::Plain),
        4 => (0..3_u32).prop_map(Step::Capped),
        2 => (0..9_000_u32).prop_map(Step::Strict),
        4 => (0..16_usize).prop_map(Step::Shown),
        2 => (0..9_000_u32).prop_map(Step::Alone),
        2 => (0..9_000_u32).prop_map(Step::OptOut),
        1 => (1..HOLD_MS / 2).prop_map(Step::Wait),
    ]
}

prop_compose! {
    fn full()(
        flags in proptest::collection::vec(any::<bool>(), 9),
        things in prop_oneof![Just(3_u32), Just(200), Just(5_000)],
    ) -> Full {
        Full {
            exposures: flags[0],
            things,
            older: flags[1],
            outcomes: flags[2],
            caps: flags[3],
            holds: flags[4],
            opt_outs: flags[5],
            decisions: flags[6],
            answered: flags[7],
            keys: flags[8],
        }
    }
}

const CAP_LIMIT: u64 = 3;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(proffer_fuzz::soak_or(3, 1)))]

    #[test]
    fn nothing_refuses_a_busy_customer_and_caps_stay_exact(
        full in full(),
        steps in proptest::collection::vec(step(), 1..40),
    ) {
        let mut state = ShardState::new();
        state.intern(&ann().tenant, &[Arc::from("a")]);
        state.put_profile(&ann(), full.profile());
        let mut now = NOW;
        // By cap: units used, and those held until an instant for a decision.
        let mut used = [0_u64; 3];
        let mut held: Vec<(usize, DecisionId, Timestamp)> = Vec::new();
        for (number, step) in (0_u64..).zip(steps) {
            let id = 1_000_000 + number;
            let key = u128::from(id);
            match step {
                Step::Plain(offer) => {
                    let shown = TakenProposition { implied_impression: true, ..proposition(offer, Vec::new()) };
                    let before = state.profile(&ann()).map_or(0, |of| of.impressions(Counted::All, Window::Lifetime, now));
                    let outcome = run(&mut state, now, ShardOp::Take(Box::new(take(id, now, vec![shown]))));
                    prop_assert!(matches!(outcome, Outcome::Took(_)), "{outcome:?}");
                    let profile = state.profile(&ann()).unwrap();
                    prop_assert_eq!(profile.impressions(Counted::All, Window::Lifetime, now), before + 1);
                    let lately = profile.impressions(Counted::Offer(OfferKey(offer)), Window::Rolling { ms: 1 }, now);
                    prop_assert!(lately > 0);
                }
                Step::Capped(cap) => {
                    let wanted = proposition(20_000 + cap, vec![unit(cap, CAP_LIMIT, Window::Lifetime, now)]);
                    let outcome = run(&mut state, now, ShardOp::Take(Box::new(take(id, now, vec![wanted]))));
                    match outcome {
                        Outcome::Took(_) => held.push((cap as usize, DecisionId(id), now.plus_ms(HOLD_MS))),
                        Outcome::Refused(Refusal::CapRefused { offers, .. }) => {
                            prop_assert_eq!(offers, vec![OfferKey(20_000 + cap)]);
                        }
                        other => prop_assert!(false, "{:?}", other),
                    }
                }
                Step::Strict(offer) => {
                    let policy = PolicyTake {
                        rank: 1,
                        counted: Counted::Offer(OfferKey(offer)),
                        limit: 2,
                        window: Window::Rolling { ms: DAY_MS },
                        earlier_only: false,
                        expires_at: now.plus_ms(HOLD_MS),
                    };
                    let strict = Take { policies: vec![policy], ..take(id, now, vec![proposition(offer, Vec::new())]) };
                    let outcome = run(&mut state, now, ShardOp::Take(Box::new(strict)));
                    let fine = matches!(outcome, Outcome::Took(_) | Outcome::Refused(Refusal::CapRefused { .. }));
                    prop_assert!(fine, "{outcome:?}");
                }
                Step::Shown(which) => {
                    let Some(index) = which.checked_rem(held.len()) else { continue };
                    let (cap, decision, until) = held[index];
                    let shown = Respond {
                        proposition: Some((decision, 1)),
                        decided_at: Some(until.plus_ms(-HOLD_MS)),
                        answerable_until: Some(now.plus_ms(DAY_MS)),
                        counts: vec![unit(cap as u32, CAP_LIMIT, Window::Lifetime, now)],
                        ..respond(key, now, 20_000 + cap as u32, IMPRESSION)
                    };
                    match run(&mut state, now, ShardOp::Respond(Box::new(shown))) {
                        Outcome::Responded(responded) => {
                            prop_assert!(now >= until || responded.repeat || !responded.over_cap, "a held unit is there");
                            used[cap] += u64::from(!responded.repeat && !responded.over_cap);
                            held.remove(index);
                        }
                        Outcome::Refused(Refusal::KeyTableFull) => {}
                        other => prop_assert!(false, "{:?}", other),
                    }
                }
                Step::Alone(offer) => {
                    let outcome = run(&mut state, now, ShardOp::Respond(Box::new(respond(key, now, offer, IMPRESSION))));
                    let fine = matches!(outcome, Outcome::Responded(_));
                    prop_assert!(fine, "{outcome:?}");
                }
                Step::OptOut(offer) => {
                    let opt_out = Some(OptOut::Offer(OfferKey(offer)));
                    let said = Respond { opt_out, sentiment: Sentiment::Negative, ..respond(key, now, offer, OutcomeKey(4)) };
                    let outcome = run(&mut state, now, ShardOp::Respond(Box::new(said)));
                    prop_assert!(matches!(outcome, Outcome::Responded(_)), "{outcome:?}");
                    let bars = state.profile(&ann()).unwrap().opt_outs().to_vec();
                    prop_assert!(bars.contains(&OptOut::Offer(OfferKey(offer))) || bars.contains(&OptOut::All));
                }
                Step::Wait(ms) => now = now.plus_ms(ms),
            }
            let profile = state.profile(&ann()).unwrap();
            for (cap, used) in used.iter().enumerate() {
                let held = held.iter().filter(|(of, _, until)| *of == cap && now < *until).count() as u64;
                prop_assert!(used + held <= CAP_LIMIT);
                prop_assert_eq!(profile.cap_used(CapKey(cap as u32), Window::Lifetime, now), used + held);
            }
            prop_assert!(profile.weight() < MAX_ENCODED_BYTES / 2);
        }
        check_stored(&state);
    }
}

#[test]
fn a_long_history_keeps_each_impression_outcome_and_joined_proposition() {
    let mut state = ShardState::new();
    let before = Full { things: 3, caps: false, holds: false, keys: false, older: false, ..ALL }.profile();
    state.put_profile(&ann(), before.clone());

    let shown = |_| TakenProposition { implied_impression: true, evidence: false, ..proposition(1, Vec::new()) };
    run(&mut state, NOW, ShardOp::Take(Box::new(take(u64::MAX, NOW, (0..10).map(shown).collect()))));
    run(&mut state, NOW, ShardOp::Respond(Box::new(respond(1, NOW, 1, OutcomeKey(5)))));

    let after = state.profile(&ann()).unwrap();
    assert_eq!(after.exposures.len(), before.exposures.len() + 10);
    assert!(after.exposures.iter().take(before.exposures.len()).eq(before.exposures.iter()));
    assert!(after.outcomes().starts_with(before.outcomes()));
    let earlier = before.offer_facts().propositions();
    assert!(after.offer_facts().propositions().iter().take(earlier.len()).eq(earlier.iter()));
}

#[test]
fn many_later_decisions_leave_an_offer_its_last_proposition() {
    let mut state = ShardState::new();
    run(&mut state, NOW, ShardOp::Take(Box::new(take(1, NOW, vec![proposition(7, Vec::new())]))));
    for decision in 2..50 {
        let propositions = (100..200).map(|offer| proposition(offer, Vec::new())).collect();
        run(&mut state, NOW, ShardOp::Take(Box::new(take(decision, NOW, propositions))));
    }

    let profile = state.profile(&ann()).unwrap();
    let propositions = profile.offer_facts().propositions();
    assert!(propositions.len() <= UNJOINED_PROPOSITIONS_PER_PROFILE);
    assert_eq!(propositions[0].shown.offer, OfferKey(7));
}

#[test]
fn a_profile_beyond_every_reserve_takes_an_opt_out_and_does_not_grow() {
    let mut state = ShardState::new();
    let full = Profile { exposures: impressions_of(FACT_BYTES_WITH_REFUNDS / 10 * 11, NOW), ..Profile::default() };
    state.put_profile(&ann(), full.clone());

    let outcome = respond(1, NOW, 1, OutcomeKey(4));
    assert_eq!(
        run(&mut state, NOW, ShardOp::Respond(Box::new(outcome.clone()))),
        Outcome::Refused(Refusal::ProfileFull)
    );
    run(&mut state, NOW, ShardOp::Respond(Box::new(Respond { opt_out: Some(OptOut::All), ..outcome })));

    let profile = state.profile(&ann()).unwrap();
    assert_eq!(profile.opt_outs(), [OptOut::All]);
    assert_eq!(profile.fact_weight(), full.fact_weight());
}

#[test]
fn a_profile_with_too_many_orders_still_takes_reserved_orders_and_early_refunds() {
    let until = NOW.plus_ms(DAY_MS);
    let erased = (1..16_384).map(|hash| ErasedOrder {
        hash,
        id_hash: hash,
        until,
        refunds: 0,
        buyer: 0,
        kind: ErasedKind::Counted,
        heirs: Heirs::All,
    });
    let mut state = ShardState::new();
    state.put_profile(&ann(), Profile::suppression(&[], &Vec::from_iter(erased)));

    let report = |key: u128, id: &str, refund: Option<RefundId>, proposition| {
        let order = Order {
            id: id.into(),
            hash: Order::hash_of(id, None),
            until,
            message: Message { refund, ..Message::default() },
            kept_caps: Vec::new(),
            is_excess: false,
            promise: None,
            is_mention: false,
            names_ghost: false,
            conversion: None,
        };
        let outcome = respond(key, NOW, 1, OutcomeKey(4));
        ShardOp::Respond(Box::new(Respond { order: Some(Box::new(order)), proposition, ..outcome }))
    };
    assert_eq!(run(&mut state, NOW, report(1, "new", None, None)), Outcome::Refused(Refusal::ProfileFull));

    let reserving = take(1, NOW, vec![proposition(1, vec![unit(1, 9, Window::Lifetime, NOW)])]);
    run(&mut state, NOW, ShardOp::Take(Box::new(reserving)));
    for op in [
        report(2, "reserved", None, Some((DecisionId(1), 1))),
        report(3, "late", Some(RefundId::Given("1".to_owned())), None),
        report(4, "late", None, None),
    ] {
        let outcome = run(&mut state, NOW, op);
        assert!(matches!(outcome, Outcome::Responded(_)), "{outcome:?}");
    }

    let ProfileId { tenant, customer } = ann();
    run(&mut state, NOW, ShardOp::DeleteProfile { tenant, customer, unlinked: Vec::new() });
    assert_eq!(state.profile(&ann()).unwrap().erased_orders().len(), 16_385, "two more orders");
}
