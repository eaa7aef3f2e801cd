//! Rows that all customers share: which one a decision reads, and that it reads it again from its trace.

use proffer_engine::catalog::{Op, ReferenceRow, Touched};
use proffer_engine::profile::command::decision::Decision;
use proffer_engine::value::Value;

use super::catalog::{create_reference_schema, put_reference_rows};
use super::scene::{Members, Scene, number, text};
use super::*;

/// Two offers; `a` is for customers whose region is rich, as the row that their city names says.
fn scene(lookup: &str, members: Members<'_>) -> Scene {
    let mut scene = Scene::new();
    scene.made.apply(create_reference_schema("regions"));
    let rows = [("bonn", 40_000.0, "west"), ("west", 10.0, "bonn"), ("jena", 20_000.0, "east")];
    for (place, age, next) in rows {
        scene.made.apply(put_reference_rows("regions", &[(place, number(age), text(next))]));
    }
    scene.offer("a", &[]).offer("b", &[("priority", number(10.0))]);
    let mut source = vec![("schemaId", text("regions")), ("lookupKey", text(lookup)), ("prefix", text("region"))];
    source.extend_from_slice(members);
    let enrich = Value::map([("sources", Value::list([Value::map(source)]))]);
    let config = Value::map([("expression", text("region.age > 30000"))]);
    scene.rule("rich", ("offer", "a"), &[("ruleType", text("expression")), ("config", config)]);
    let all = Value::map([("mode", text("all"))]);
    scene.flow(Value::map::<&str>([]), &[("enrich", 1.0, enrich), ("qualify", 1.0, all)]);
    scene
}

#[test]
fn a_reference_row_is_named_by_an_attribute_of_the_customer_or_the_request() {
    for lookup in ["city", "customer.city"] {
        for (city, proposed) in [("bonn", &["a", "b"][..]), ("jena", &["b"]), ("nowhere", &["b"])] {
            let mut scene = scene(lookup, &[]);
            scene.has("city", text(city));
            assert_eq!(scene.proposed(&scene.request()), proposed, "{lookup} {city}");
        }
    }
    let scene = scene("attributes.city", &[]);
    assert_eq!(scene.proposed(&scene.request()), ["b"]);
    let here = Request { attributes: vec![("city".into(), text("bonn"))], ..scene.request() };
    assert_eq!(scene.proposed(&here), ["a", "b"], "also of a customer who is not known");
}

#[test]
fn only_named_fields_of_a_reference_row_are_loaded() {
    for (fields, proposed) in [(["age"], &["a", "b"][..]), (["tier"], &["b"])] {
        let mut scene = scene("city", &[("fields", Value::list(fields.map(text)))]);
        scene.has("city", text("bonn"));
        assert_eq!(scene.proposed(&scene.request()), proposed);
    }
}

/// A trace of what is decided now.
fn traced(scene: &Scene, snapshot: &Snapshot) -> (Trace, Decision) {
    let inputs = scene.inputs();
    let request = Request { explain: Explain::Off, ..scene.request() };
    let mut binding = Binding::new();
    let mut scratch = Scratch::new();
    let seen = Noting::new(&inputs.escrow);
    let learned = &inputs.learned;
    let decision =
        decide(snapshot, subject(&inputs), &mut binding, &seen, learned, &request, &inputs.at, 7, &mut scratch);
    let read = Read {
        at: inputs.at,
        seed: 7,
        escrow: seen.into_seen(),
        refused: Vec::new(),
        contention: Contention::None,
        learned: Arc::clone(learned),
        rows: scratch.take_rows(),
        strata: scratch.strata(),
    };
    (Trace::new(subject(&inputs), &request, read, &decision), decision)
}

#[test]
fn a_trace_is_replayed_with_the_row_of_then_whatever_the_row_says_now() {
    let mut scene = scene("city", &[]);
    let compile = |scene: &Scene| Snapshot::compile(&scene.made.tenant, scene.catalog(), scene.made.revision());
    // Of one customer the row changes, of the other it comes.
    for city in ["bonn", "ulm"] {
        scene.profile.attributes = Default::default();
        scene.has("city", text(city));
        let before = compile(&scene);
        let (trace, decision) = traced(&scene, &before);
        let rich = number(if city == "bonn" { 1.0 } else { 50_000.0 });
        let touched = scene.made.apply(put_reference_rows("regions", &[(city, rich, Value::Null)]));
        let after = before.update(scene.catalog(), &touched, scene.made.revision());
        assert_ne!(traced(&scene, &after).1.propositions, decision.propositions, "the row matters");
        let stored = Trace::decode(&trace.encode()).unwrap();
        for snapshot in [&before, &after, &compile(&scene)] {
            assert_eq!(stored.replay(snapshot), decision);
        }
        assert_eq!(stored.decide_under(&after, None).propositions, traced(&scene, &after).1.propositions);
    }
}

#[test]
fn rows_leave_what_is_compiled_alone() {
    let mut scene = scene("city", &[]);
    let row: ReferenceRow = Arc::from([text("ulm"), number(1.0)]);
    let columns = vec!["place".to_owned(), "age".to_owned()];
    let touched = scene.made.apply(Op::PutRows { schema: "regions".to_owned(), columns, rows: vec![row] });
    assert_eq!(touched, [Touched::Rows]);
}
