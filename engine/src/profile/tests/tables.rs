//! Tables of profiles and the dictionary, against plain maps.
//!
//! Laws: a table has the effect of its rows, or none. The dictionary has exactly the texts that some profile refers to.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use super::golden::{LEADER, command};
use crate::keys::{CustomerId, TenantId};
use crate::limits::{TABLE_ROWS_MAX, WORD_REPEATS_MIN, WORDS_PER_TENANT};
use crate::model::settings::quotas::{Quotas, ShardTable};
use crate::profile::apply::usage::{Allowance, Pressure};
use crate::profile::apply::{Outcome, Refusal, apply};
use crate::profile::command::handover::HandoverStep;
use crate::profile::command::table::{ProfileTable, TableBuilder};
use crate::profile::command::{Position, ShardCommand, ShardOp};
use crate::profile::slots::{SLOTS, Slots};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::overlay::{Overlay, Sequence};
use crate::profile::store::shard::ShardState;
use crate::value::{Scalar, Value};

const CUSTOMERS: u8 = 8;
const NAMES: [&str; 5] = ["tier", "city", "card", "plan", "size"];
const TEXTS: [&str; 5] = ["gold", "Köln", "x", "2027-01-04", "silver"];
const POSITION: Position = Position { leader: LEADER, index: 1 };

#[derive(Clone, Debug)]
struct Row {
    customer: String,
    attributes: Option<BTreeMap<&'static str, Scalar<'static>>>,
    segments: Option<Vec<String>>,
}

#[derive(Clone, Debug)]
enum Step {
    Table {
        rows: Vec<Row>,
        replaces: bool,
    },
    Patch {
        row: Row,
        replaces: bool,
    },
    Erase(String),
    Commit(usize),
    Restart,
    /// Move this many slots to another shard, and back.
    Move(u16),
}

fn customer() -> impl Strategy<Value = String> {
    (0..CUSTOMERS).prop_map(|number| format!("c{number}"))
}

fn row() -> impl Strategy<Value = Row> {
    let value = prop_oneof![
        1 => Just(Scalar::Null),
        1 => (0..3_u8).prop_map(|number| Scalar::Number(number.into())),
        6 => Just(Scalar::Text(TEXTS[0].into())),
        6 => prop::sample::select(&TEXTS[..]).prop_map(|text| Scalar::Text(text.into())),
    ];
    let attributes = prop::collection::btree_map(prop::sample::select(&NAMES[..]), value, 0..=NAMES.len());
    let segments = vec(prop::sample::select(&["vip", "gold"][..]).prop_map(str::to_owned), 0..2);
    (customer(), option::weighted(0.9, attributes), option::of(segments))
        .prop_map(|(customer, attributes, segments)| Row { customer, attributes, segments })
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (vec(row(), 1..5), any::<bool>()).prop_map(|(rows, replaces)| Step::Table { rows, replaces }),
        2 => (row(), any::<bool>()).prop_map(|(row, replaces)| Step::Patch { row, replaces }),
        3 => customer().prop_map(Step::Erase),
        3 => (1..4_usize).prop_map(Step::Commit),
        1 => Just(Step::Restart),
        1 => (1..SLOTS).prop_map(Step::Move),
    ]
}

fn tenant() -> TenantId {
    TenantId::new("acme")
}

fn table_of(rows: &[Row], replaces: bool) -> ProfileTable {
    let mut table = TableBuilder::default();
    for row in rows {
        let attributes = row.attributes.clone().map(Vec::from_iter);
        assert!(table.add(&row.customer, attributes.as_deref(), row.segments.as_deref()));
    }
    table.finish(&tenant(), replaces)
}

fn as_table(rows: &[Row], replaces: bool) -> ShardOp {
    ShardOp::PatchProfiles(Arc::new(table_of(rows, replaces)))
}

fn as_patch(row: &Row, replaces: bool) -> ShardOp {
    let table = table_of(std::slice::from_ref(row), replaces);
    let patch = Box::new(table.patch(&table.rows[0]));
    ShardOp::PatchProfile { tenant: tenant(), customer: CustomerId::new(&row.customer), patch }
}

fn erasure(customer: &str) -> ShardOp {
    ShardOp::DeleteProfile { tenant: tenant(), customer: CustomerId::new(customer), unlinked: Vec::new() }
}

/// Returns a row that has `text` in as many attributes as the dictionary asks for.
fn repeating(customer: &str, text: &str) -> Row {
    let names = NAMES.into_iter().take(WORD_REPEATS_MIN as usize);
    let attributes = names.map(|name| (name, Scalar::Text(text.to_owned().into()))).collect();
    Row { customer: customer.to_owned(), attributes: Some(attributes), segments: None }
}

/// A customer of the naive reference.
#[derive(Clone, Debug, Default, PartialEq)]
struct Plain {
    attributes: BTreeMap<String, Value>,
    segments: BTreeSet<String>,
}

impl Plain {
    fn write(&mut self, row: &Row, replaces: bool) {
        if replaces && row.attributes.is_some() {
            self.attributes.clear();
        }
        if replaces && row.segments.is_some() {
            self.segments.clear();
        }

        for (name, value) in row.attributes.iter().flatten() {
            let name = (*name).to_owned();
            match value {
                Scalar::Null => self.attributes.remove(&name),
                Scalar::Bool(flag) => self.attributes.insert(name, Value::Bool(*flag)),
                Scalar::Number(number) => self.attributes.insert(name, Value::Number(*number)),
                Scalar::Text(text) => self.attributes.insert(name, Value::text(text)),
            };
        }
        self.segments.extend(row.segments.iter().flatten().cloned());
    }

    fn read(reader: &impl StateReader, customer: &str) -> Option<Plain> {
        let profile = reader.profile(&ProfileId { tenant: tenant(), customer: CustomerId::new(customer) })?;
        let symbols = reader.names_of(&tenant());
        let values = profile.attributes.unpacked(&symbols.words);
        Some(Plain {
            attributes: values.map(|(name, value)| (symbols.name(name).to_string(), value)).collect(),
            segments: profile.segments.iter().map(|name| symbols.name(*name).to_string()).collect(),
        })
    }
}

fn words(reader: &impl StateReader) -> BTreeSet<String> {
    let all = reader.names_of(&tenant()).words.all().iter();
    all.filter(|text| !text.is_empty()).map(ToString::to_string).collect()
}

fn run(state: &mut ShardState, op: ShardOp) {
    assert_eq!(apply(state, POSITION, &command(op)), Outcome::Done);
}

fn hand_over(donor: &mut ShardState, recipient: &mut ShardState, slots: u16) {
    let epoch = donor.share().epoch.max(recipient.share().epoch) + 1;
    run(donor, ShardOp::Handover(Box::new(HandoverStep::Pack { epoch, slots })));
    for part in donor.parcels.outgoing.clone().unwrap().parts() {
        run(recipient, ShardOp::Handover(Box::new(HandoverStep::Receive(part))));
    }
    run(donor, ShardOp::Handover(Box::new(HandoverStep::Discard { epoch })));
}

/// A shard's leader with its pending commands, a follower, and the reference.
#[derive(Default)]
struct Fixture {
    leader: ShardState,
    overlay: Overlay,
    pending: VecDeque<(Sequence, ShardCommand)>,
    follower: ShardState,
    reference: BTreeMap<String, Plain>,
}

impl Fixture {
    fn propose(&mut self, op: ShardOp) -> Outcome {
        let command = command(op);
        let (sequence, outcome) = self.overlay.apply(&self.leader, POSITION, &command);
        if !matches!(outcome, Outcome::Refused(_)) {
            self.pending.push_back((sequence, command));
        }
        outcome
    }

    fn commit(&mut self, count: usize) {
        for (sequence, command) in self.pending.drain(..count.min(self.pending.len())) {
            self.overlay.commit(&mut self.leader, sequence, |_| {});
            apply(&mut self.follower, POSITION, &command);
        }
        assert_eq!(self.leader.hash(), self.follower.hash());
    }

    fn run(&mut self, step: &Step) {
        match step {
            Step::Table { rows, replaces } => {
                let outcome = self.propose(as_table(rows, *replaces));
                if BTreeSet::from_iter(rows.iter().map(|row| &row.customer)).len() < rows.len() {
                    return assert_eq!(outcome, Outcome::Refused(Refusal::NeedsSingleRows));
                }
                assert_eq!(outcome, Outcome::Done);
                rows.iter()
                    .for_each(|row| self.reference.entry(row.customer.clone()).or_default().write(row, *replaces));
            }
            Step::Patch { row, replaces } => {
                assert_eq!(self.propose(as_patch(row, *replaces)), Outcome::Done);
                self.reference.entry(row.customer.clone()).or_default().write(row, *replaces);
            }
            Step::Erase(customer) => {
                self.propose(erasure(customer));
                self.reference.remove(customer);
            }
            Step::Commit(count) => self.commit(*count),
            Step::Restart => self.follower = ShardState::decode_chunks(self.follower.encode_chunks()).unwrap(),
            Step::Move(slots) => {
                self.commit(usize::MAX);
                for state in [&mut self.leader, &mut self.follower] {
                    let mut other = ShardState::holding(state.share().key, Slots::none());
                    hand_over(state, &mut other, *slots);
                    check_dictionary(state);
                    hand_over(&mut other, state, *slots);
                    assert_eq!(words(&other), BTreeSet::new());
                }
            }
        }
    }

    fn check(&self) {
        let view = self.overlay.view(&self.leader);
        for customer in (0..CUSTOMERS).map(|number| format!("c{number}")) {
            assert_eq!(Plain::read(&view, &customer).as_ref(), self.reference.get(&customer), "{customer}");
        }

        check_dictionary(&view);
        check_dictionary(&self.follower);
        assert_eq!(self.leader.usage(&tenant()), self.follower.usage(&tenant()));

        let mut later = self.follower.clone();
        self.pending.iter().for_each(|(_, command)| _ = apply(&mut later, POSITION, command));
        assert_eq!(view.usage(&tenant()), later.usage(&tenant()));
    }
}

fn check_dictionary(reader: &impl StateReader) {
    let dictionary = &reader.names_of(&tenant()).words;
    let mut used = BTreeSet::new();
    for number in 0..CUSTOMERS {
        let id = ProfileId { tenant: tenant(), customer: CustomerId::new(format!("c{number}")) };
        let Some(profile) = reader.profile(&id) else { continue };
        let symbols = profile.attributes.iter().filter_map(|(_, value)| value.word());
        used.extend(symbols.map(|word| dictionary.get(word).unwrap().to_string()));
    }
    assert_eq!(words(reader), used);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(proffer_fuzz::soak_or(40, 16)))]

    #[test]
    fn a_shard_equals_the_reference_after_any_writes(steps in vec(step(), 1..30)) {
        let mut fixture = Fixture::default();
        for step in &steps {
            fixture.run(step);
            fixture.check();
        }
    }
}

#[test]
fn the_text_of_an_erased_customer_leaves_the_dictionary_and_the_snapshot() {
    let mut state = ShardState::new();
    run(&mut state, as_table(&[repeating("ann", "a secret"), repeating("bob", "public")], false));
    assert_eq!(Vec::from_iter(words(&state)), ["a secret", "public"]);

    run(&mut state, erasure("ann"));

    assert_eq!(Vec::from_iter(words(&state)), ["public"]);
    assert!(state.encode_chunks().all(|piece| !String::from_utf8_lossy(&piece).contains("secret")));
}

#[test]
fn a_word_survives_a_table_that_takes_it_from_one_customer_and_gives_it_to_the_next() {
    let mut state = ShardState::new();
    run(&mut state, as_table(&[repeating("ann", "gold")], false));

    run(&mut state, as_table(&[repeating("ann", "silver"), repeating("bob", "gold")], false));

    assert_eq!(Plain::read(&state, "bob").unwrap().attributes["tier"], Value::text("gold"));
}

#[test]
fn a_full_dictionary_leaves_further_texts_in_their_profiles_also_after_a_move() {
    let rows = |prefix: &str, state: &ShardState| {
        let share = state.share();
        let ids = (0..).map(|number| format!("{prefix}{number}"));
        let held = ids.filter(|id| share.slots.contains(share.key.slot(&tenant(), id)));
        Vec::from_iter(held.take(WORDS_PER_TENANT + 1).map(|id| repeating(&id, &id)))
    };
    let mut state = ShardState::new();
    let mut other = ShardState::holding(state.share().key, Slots::none());
    hand_over(&mut state, &mut other, SLOTS / 2);

    let mut all = Vec::new();
    for (prefix, shard) in [("a", &mut state), ("b", &mut other)] {
        let rows = rows(prefix, shard);
        rows.chunks(TABLE_ROWS_MAX).for_each(|rows| run(shard, as_table(rows, false)));
        assert_eq!(words(shard).len(), WORDS_PER_TENANT);
        all.extend(rows);
    }
    hand_over(&mut other, &mut state, SLOTS / 2);

    assert_eq!(words(&state).len(), WORDS_PER_TENANT);
    for Row { customer, .. } in all {
        let attributes = Plain::read(&state, &customer).unwrap().attributes;
        assert!(attributes.values().all(|value| *value == Value::text(&customer)), "{customer}");
    }
}

#[test]
fn a_table_does_not_pass_a_quota_and_its_rows_can_be_written_again_when_the_quota_is_full() {
    let rows = ["ann", "bob", "cy"].map(|customer| repeating(customer, "a long and repeated text"));
    let try_within = |state: &ShardState, op: ShardOp, quotas: &Quotas| {
        let allowance = Allowance {
            quotas,
            slots: SLOTS,
            pressure: Pressure::default(),
            outcome_seconds: 86_400,
            window_seconds: 0,
            zone_attribute: None,
        };
        let mut overlay = Overlay::new();
        let trial = overlay.try_within(state, POSITION, &mut command(op), allowance);
        overlay.accept(state, trial).1
    };

    let mut state = ShardState::new();
    let refused = try_within(&state, as_table(&rows, false), &Quotas { profiles: 2, ..Quotas::default() });
    assert_eq!(refused, Outcome::Refused(Refusal::NeedsSingleRows));

    run(&mut state, as_table(&rows, false));
    let full = Quotas { profile_bytes: state.usage(&tenant())[ShardTable::ProfileBytes], ..Quotas::default() };
    assert_eq!(try_within(&state, as_patch(&rows[2], false), &full), Outcome::Done);
}
