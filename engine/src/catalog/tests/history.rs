//! The way back to what a catalog was.

use super::{Fixture, json};
use crate::catalog::{Actor, Catalog, Command, EntityKind, Op, Refusal, TenantCatalog};
use crate::keys::{Revision, TenantId};
use crate::limits::{
    BODY_TEXT_BYTES_MAX, FLOW_VERSIONS_MAX, PAST_BYTES_MAX, PAST_REVISIONS_MAX, TEXT_CHARS_MAX, TRAIL_BYTES_MAX,
};
use crate::time::Timestamp;
use crate::value::Value;

/// The records of a whole catalog with this tenant.
pub(super) fn records(tenant: &TenantCatalog) -> Vec<Vec<u8>> {
    Catalog::of_tenant(TenantId::new("t"), tenant.clone()).records().collect()
}

/// Returns `tenant` as it was at the revision of `then`. The history does not rewind state that no decision reads.
pub(super) fn past(tenant: &TenantCatalog, then: &TenantCatalog) -> Option<TenantCatalog> {
    let mut past = tenant.at(then.revision())?;
    past.state.api_keys.clone_from(&then.state.api_keys);
    past.state.category_slugs.clone_from(&then.state.category_slugs);
    past.trail.clone_from(&then.trail);
    Some(past)
}

impl Fixture {
    /// Applies a command at the revision of the last one, as one entry of a log does.
    fn beside(&mut self, op: Op) {
        let actor = Actor::system("test");
        let command = Command { tenant: TenantId::new("t"), actor, at: Timestamp(5), op };
        self.catalog.apply(Revision(self.revision), &command).unwrap();
    }

    fn draft(size: usize, number: usize) -> Value {
        let text = "x".repeat(TEXT_CHARS_MAX);
        let texts = (0..size / TEXT_CHARS_MAX).map(|_| Value::text(&text));
        Value::map([("draftConfig", Value::map([("x", Value::list(texts)), ("n", Value::Number(number as f64))]))])
    }

    fn redraft(number: usize) -> Op {
        let patch = Fixture::draft(BODY_TEXT_BYTES_MAX / 2, number);
        Op::Update { kind: EntityKind::Flow, id: "flow_base".to_owned(), patch, expected: None }
    }
}

#[test]
fn commands_of_one_revision_are_gone_back_over_together() {
    let mut fixture = Fixture::furnished();
    let then = fixture.tenant().clone();
    fixture.update(EntityKind::Offer, "o1", r#"{"priority":1}"#).unwrap();
    fixture.beside(Op::Create { kind: EntityKind::Offer, id: "new".to_owned(), body: json(r#"{"name":"new"}"#) });
    fixture.beside(Op::Update {
        kind: EntityKind::Offer,
        id: "new".to_owned(),
        patch: json(r#"{"name":"newer","category":"Fresh","tags":["new"]}"#),
        expected: None,
    });
    fixture.beside(Op::Delete { kind: EntityKind::Offer, id: "new".to_owned(), force: true, has_history: false });
    fixture.beside(Op::Delete { kind: EntityKind::Offer, id: "o1".to_owned(), force: true, has_history: false });
    let past = past(fixture.tenant(), &then).unwrap();
    assert_eq!(records(&past), records(&then));
    assert_eq!(past.index, then.index);
    assert!(fixture.tenant().at(Revision(fixture.revision + 1)).is_none(), "nothing was then yet");
}

#[test]
fn a_deleted_flow_comes_back_with_its_versions() {
    let mut fixture = Fixture::furnished();
    for _ in 0..3 {
        fixture.apply(Op::PublishFlow { id: "flow_base".to_owned() }).unwrap();
    }
    let then = fixture.tenant().clone();
    fixture.delete(EntityKind::Activity, "act_hero", true).unwrap();
    fixture.delete(EntityKind::Flow, "flow_base", true).unwrap();
    let past = past(fixture.tenant(), &then).unwrap();
    assert_eq!(past.flow_versions(past.flow_by_key("base").unwrap().key).len(), 3);
    assert_eq!(records(&past), records(&then));
}

#[test]
fn a_flow_drops_old_versions_instead_of_refusing_new_ones() {
    let mut fixture = Fixture::furnished();
    let publish = || Op::PublishFlow { id: "flow_base".to_owned() };
    let roll_back = |version| Op::RollbackFlow { id: "flow_base".to_owned(), version };
    let nodes = r#"[{"id":"inv","type":"inventory","phase":1,"position":0}]"#;
    let experiment = |value: &str| {
        format!(r#"{{"draftConfig":{{"version":2,"nodes":{nodes},"flowConfig":{{"experiment":{value}}}}}}}"#)
    };
    fixture.update(EntityKind::Flow, "flow_base", &experiment(r#"{"key":"spring","holdoutPercent":5}"#)).unwrap();
    (0..2).for_each(|_| _ = fixture.apply(publish()).unwrap());
    fixture.update(EntityKind::Flow, "flow_base", &experiment("null")).unwrap();
    (2..FLOW_VERSIONS_MAX).for_each(|_| _ = fixture.apply(publish()).unwrap());
    let then = fixture.tenant().clone();
    fixture.apply(publish()).unwrap();
    fixture.apply(roll_back(3)).unwrap();

    // Version 2 is the last one of the experiment, whose results must stay readable.
    let versions = fixture.tenant().flow_versions(then.flow_by_key("base").unwrap().key);
    let numbers: Vec<_> = versions.iter().map(|version| version.number as usize).collect();
    assert_eq!(numbers, [2].into_iter().chain(4..=FLOW_VERSIONS_MAX + 2).collect::<Vec<_>>());
    assert!(matches!(fixture.apply(roll_back(3)), Err(Refusal::NotFound(_))));
    let mut past = past(fixture.tenant(), &then).unwrap();
    // The history was full, so it has forgotten its two oldest steps since.
    past.history.clone_from(&then.history);
    assert!(records(&past) == records(&then));
    assert_eq!(past.index, then.index);
    let mut counted_anew = fixture.tenant().clone();
    crate::catalog::derived::derive(&mut counted_anew).unwrap();
    assert_eq!(counted_anew.index.bytes, fixture.tenant().index.bytes);
}

#[test]
fn what_lies_too_far_back_is_forgotten_by_revisions_and_by_size() {
    let mut fixture = Fixture::furnished();
    let mut revisions = vec![fixture.tenant().revision()];
    for number in 0..PAST_REVISIONS_MAX {
        fixture
            .apply(Op::UpdateSettings {
                patch: json(&format!(r#"{{"mandatoryPerDay":{}}}"#, number % 5)),
                expected: None,
            })
            .unwrap();
        revisions.push(fixture.tenant().revision());
    }
    let known = |fixture: &Fixture, revision: &Revision| fixture.tenant().knows(*revision);
    assert!(revisions.iter().all(|revision| known(&fixture, revision)));
    fixture.apply(Op::UpdateSettings { patch: json("{}"), expected: None }).unwrap();
    assert!(!known(&fixture, &revisions[0]) && known(&fixture, &revisions[1]));

    let stored = |fixture: &Fixture| records(fixture.tenant()).iter().map(Vec::len).sum::<usize>();
    let small = stored(&Fixture::furnished());
    for number in 0..100 {
        fixture.apply(Fixture::redraft(number)).unwrap();
    }
    let last = Revision(fixture.revision - 1);
    assert!(known(&fixture, &last) && !known(&fixture, revisions.last().unwrap()));
    assert!(
        stored(&fixture) < small + PAST_BYTES_MAX + TRAIL_BYTES_MAX + BODY_TEXT_BYTES_MAX,
        "{} bytes",
        stored(&fixture)
    );

    // One entry that replaces more than is kept leaves no way back, and the next one begins anew.
    fixture.apply(Fixture::redraft(0)).unwrap();
    let before = Revision(fixture.revision - 1);
    (1..100).for_each(|number| fixture.beside(Fixture::redraft(number)));
    assert!(!known(&fixture, &before));
    let then = fixture.tenant().clone();
    fixture.update(EntityKind::Offer, "o1", r#"{"priority":1}"#).unwrap();
    assert_eq!(records(&past(fixture.tenant(), &then).unwrap()), records(&then));
}

/// Checks the history records that a publish and a settings edit leave behind, each after its revision.
#[test]
fn what_was_replaced_is_written_as_it_always_was() {
    let mut fixture = Fixture::furnished();
    fixture.apply(Op::PublishFlow { id: "flow_base".to_owned() }).unwrap();
    fixture.apply(Op::UpdateSettings { patch: json(r#"{"mandatoryPerDay":3}"#), expected: None }).unwrap();
    let stored = records(fixture.tenant());
    let hex = |record: &Vec<u8>| record.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let last: Vec<String> = stored[stored.len() - 5..].iter().map(hex).collect();
    let [before_publish, versions, flow, before_edit, settings] = &last[..] else { panic!("five were asked for") };
    assert_eq!([before_publish, versions, before_edit, settings], GOLDEN);
    let unpublished = fixture.tenant().at(Revision(fixture.revision - 2)).unwrap();
    // The same entity, tagged as a row of its table instead of as a replaced value.
    let flow = flow.replacen("0e00", "04", 1);
    assert!(records(&unpublished).iter().any(|record| hex(record) == flow), "the flow as it was");
    let restored = Catalog::from_records(&stored).unwrap();
    assert!(restored.records().eq(stored.iter().cloned()));
    let refusal = Catalog::from_records(stored.iter().chain([&stored[1]])).unwrap_err();
    assert!(refusal.to_string().contains("after its tenant's history"), "{refusal}");
}

const GOLDEN: [&str; 4] = [
    "0d141400110201040202020101010101010000000000",
    "0e030000",
    "0d151500110201040202020101010101010000000000",
    "0e040355544300000005fb84035a00001e640000000000005240333333333333d33f0000000000fb90010000000000000000000000000001fd02d0ca9f1703000000",
];
