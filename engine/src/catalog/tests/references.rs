//! Rows that all customers share: what is refused, what is stored, and in which bytes.

use std::sync::Arc;

use super::{Fixture, json, summary};
use crate::catalog::change_sets::{Change, SetAction, Step, Subject};
use crate::catalog::{Catalog, EntityKind, Op, ReferenceRow, Refusal, Touched};
use crate::codec;
use crate::limits::{ATTRIBUTE_BYTES, REFERENCE_BYTES_MAX};
use crate::value::Value;

fn fixture() -> Fixture {
    let mut fixture = Fixture::empty();
    let fields = r#"[{"name":"city","dataType":"varchar","isUnique":true},{"name":"income","dataType":"integer","isNullable":false},
        {"name":"note","dataType":"json"}]"#;
    let schema = format!(r#"{{"name":"cities","entityType":"reference","fields":{fields}}}"#);
    fixture.create(EntityKind::Schema, "cities", json(&schema)).unwrap();
    fixture
}

fn put(rows: &[&str]) -> Op {
    let rows = rows.iter().map(|row| ReferenceRow::from(json(row).as_list().unwrap())).collect();
    let columns = ["city", "income", "note"].map(str::to_owned).to_vec();
    Op::PutRows { schema: "cities".to_owned(), columns, rows }
}

fn names(fixture: &Fixture) -> Vec<String> {
    let schema = fixture.tenant().schemas().key_of("cities").unwrap();
    let rows = fixture.tenant().reference_rows(schema).into_iter().flat_map(|rows| rows.iter());
    rows.map(|row| row[0].as_text().unwrap().to_owned()).collect()
}

#[test]
fn commands_of_reference_rows_are_written_as_they_always_were() {
    let hex = |op: &Op| codec::encode(op).iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let delete = |name: Option<&str>| Op::DeleteRows { schema: "s".to_owned(), name: name.map(str::to_owned) };
    let put = Op::PutRows {
        schema: "s".to_owned(),
        columns: vec!["a".to_owned(), "b".to_owned()],
        rows: vec![Arc::from([Value::text("x"), Value::Bool(true)])],
    };
    assert_eq!(hex(&put), "090173020161016201020301780101");
    assert_eq!((hex(&delete(Some("x"))), hex(&delete(None))), ("0a0173010178".to_owned(), "0a017300".to_owned()));
}

#[test]
fn stored_rows_are_read_again() {
    let mut fixture = fixture();
    let before: Vec<_> = fixture.catalog.records().collect();
    let changed = fixture.apply(put(&[r#"["bonn",3,{"a":[1]}]"#, r#"["ulm",1,null]"#, r#"["bonn",4,null]"#])).unwrap();
    assert_eq!((changed.effect, names(&fixture)), (vec![Touched::Rows], vec!["bonn".to_owned(), "ulm".to_owned()]));
    let records: Vec<_> = fixture.catalog.records().collect();
    assert_eq!(records.len(), before.len() + 3, "one of rows, one of the trail, one of the way back");
    let hex: String =
        records.iter().find(|record| record[0] == 0x07).unwrap().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, "070002030304626f6e6e02000000000000104000030303756c6d02000000000000f03f00");
    let restored = Catalog::from_records(&records).unwrap();
    assert!(restored.records().eq(records));
    let restored = restored.tenant(&crate::keys::TenantId::new("t")).unwrap();
    assert_eq!(restored.reference, fixture.tenant().reference);
}

#[test]
fn rows_that_do_not_fit_change_nothing() {
    let mut fixture = fixture();
    fixture.apply(put(&[r#"["bonn",3,null]"#])).unwrap();
    let hash = fixture.catalog.hash();
    let refused = |fixture: &mut Fixture, op: Op| {
        let refusal = fixture.apply(op).unwrap_err();
        assert_eq!(fixture.catalog.hash(), hash, "{refusal}");
        refusal
    };
    let bad = put(&[r#"["jena",3,null]"#, r#"["ulm",null,null]"#, r#"[null,1,null]"#, r#"["",1.5,null]"#]);
    let pointers = ["/1/income", "/2/city", "/3/city", "/3/income"].map(str::to_owned).to_vec();
    assert_eq!(summary(&refused(&mut fixture, bad)), ("invalid", pointers));
    let large = format!(r#"["jena",3,["{}"]]"#, "x".repeat(ATTRIBUTE_BYTES));
    assert_eq!(summary(&refused(&mut fixture, put(&[&large]))).0, "invalid");
    let Op::PutRows { schema, mut columns, rows } = put(&[r#"["jena",3,null]"#]) else { unreachable!() };
    columns.swap(1, 2);
    assert_eq!(summary(&refused(&mut fixture, Op::PutRows { schema, columns, rows })).0, "conflict");
    let delete = |schema: &str, name: &str| Op::DeleteRows { schema: schema.to_owned(), name: Some(name.to_owned()) };
    assert_eq!(summary(&refused(&mut fixture, delete("cities", "jena"))).0, "not found");
    assert_eq!(summary(&refused(&mut fixture, delete("towns", "jena"))).0, "not found");
}

#[test]
fn a_tenant_has_room_for_so_many_bytes_of_rows() {
    let mut fixture = fixture();
    let note = "x".repeat(ATTRIBUTE_BYTES - 100);
    let row = |number: usize| -> ReferenceRow {
        Arc::from([Value::text(format!("c{number}")), Value::Number(1.0), Value::text(&note)])
    };
    let columns = ["city", "income", "note"].map(str::to_owned).to_vec();
    let mut put = |from: usize, count: usize| {
        let rows = (from..from + count).map(row).collect();
        fixture.apply(Op::PutRows { schema: "cities".to_owned(), columns: columns.clone(), rows })
    };
    let room = REFERENCE_BYTES_MAX / ATTRIBUTE_BYTES;
    put(0, room).unwrap();
    let Err(Refusal::Conflict { message, .. }) = put(room, 10) else { panic!("there is no room for ten more") };
    assert!(message.contains("128 MiB"), "{message}");
    // The same again takes no more.
    put(0, room).unwrap();
}

#[test]
fn rows_go_with_their_schema() {
    let mut fixture = fixture();
    fixture.apply(put(&[r#"["bonn",3,null]"#, r#"["ulm",3,null]"#])).unwrap();
    fixture.apply(Op::DeleteRows { schema: "cities".to_owned(), name: Some("ulm".to_owned()) }).unwrap();
    assert_eq!(names(&fixture), ["bonn"]);
    fixture.delete(EntityKind::Schema, "cities", false).unwrap_err();
    fixture.delete(EntityKind::Schema, "cities", true).unwrap();
    assert!(fixture.tenant().reference.is_empty());
}

#[test]
fn whose_rows_a_schema_has_never_changes_and_that_is_all_that_is_said() {
    let mut fixture = fixture();
    let nodes = r#"[{"id":"i","type":"inventory","phase":1,"position":0,"config":{}},
        {"id":"e","type":"enrich","phase":1,"position":1,"config":{"sources":[{"schemaId":"cities","lookupKey":"home"}]}}]"#;
    let flow = format!(r#"{{"key":"f","name":"f","draftConfig":{{"version":2,"nodes":{nodes}}}}}"#);
    fixture.create(EntityKind::Flow, "f", json(&flow)).unwrap();
    fixture.apply(Op::PublishFlow { id: "f".to_owned() }).unwrap();
    let refusal = fixture.update(EntityKind::Schema, "cities", r#"{"entityType":"customer"}"#).unwrap_err();
    assert_eq!(summary(&refusal), ("conflict", vec!["/entityType".to_owned()]));
}

fn row_change(schema: &str, city: &str) -> Change {
    Change::of_row(schema, city, Value::map([("city", Value::text(city)), ("income", Value::Number(1.0))]))
}

fn apply(id: &str, changes: Vec<Change>) -> Op {
    let action = SetAction::Apply { name: id.to_owned(), changes: changes.into(), with_history: Vec::new() };
    Op::ChangeSet { id: id.to_owned(), action }
}

fn schema_change(id: &str, set: &str) -> Change {
    Change { set: json(set), ..Change::of(&Subject::Entity(EntityKind::Schema, id.to_owned())) }
}

#[test]
fn only_rows_of_exempt_schemas_are_written_without_approval() {
    let mut fixture = fixture();
    let copy = fixture.tenant().get(EntityKind::Schema, "cities").unwrap();
    let feed = copy.merge_patch(&json(r#"{"name":"feed","approvalExempt":true}"#));
    assert_eq!(summary(&fixture.create(EntityKind::Schema, "feed", feed.clone()).unwrap_err()).0, "forbidden");
    fixture.admin = true;
    fixture.create(EntityKind::Schema, "feed", feed).unwrap();
    fixture.apply(Op::UpdateSettings { patch: json(r#"{"requireApproval":true}"#), expected: None }).unwrap();

    let delete = Op::DeleteRows { schema: "cities".to_owned(), name: None };
    let codes = Op::AddCodes { pool: "p".to_owned(), hash: String::new() };
    for op in [put(&[r#"["bonn",3,null]"#]), delete, codes] {
        assert_eq!(summary(&fixture.apply(op).unwrap_err()).0, "forbidden");
    }
    for other in [row_change("cities", "ulm"), schema_change("cities", r#"{"approvalExempt":true}"#)] {
        let refusal = fixture.apply(apply("set", vec![row_change("feed", "ulm"), other])).unwrap_err();
        assert!(refusal.reason().contains("needs an approval"), "{refusal}");
    }
    assert!(fixture.tenant().reference.is_empty());

    fixture.apply(apply("set", vec![row_change("feed", "ulm")])).unwrap();
    assert!(fixture.tenant().reference_row("feed", "ulm").is_some());
}

#[test]
fn many_rows_take_effect_at_once_across_restarts_with_one_audit_entry() {
    let mut fixture = fixture();
    let (entries, _) = fixture.tenant().trail().head();
    let changes = (0..1_200).map(|number| row_change("cities", &format!("c{number}"))).collect();
    let id = fixture.apply(apply("set", changes)).unwrap().open.unwrap();
    assert!(names(&fixture).is_empty());

    fixture.catalog = Catalog::from_records(fixture.catalog.records().collect::<Vec<_>>()).unwrap();
    assert_eq!(fixture.apply(Op::Transaction { id, step: Step::Continue(None) }).unwrap().open, None);
    assert_eq!((names(&fixture).len(), fixture.tenant().trail().head().0), (1_200, entries + 1));
}

#[test]
fn a_feed_pushes_out_only_the_sets_of_feeds() {
    let mut fixture = fixture();
    fixture.catalog.tenants.values_mut().for_each(|tenant| tenant.state.quotas.change_set_bytes = 64 << 10);
    fixture.apply(apply("edit", vec![schema_change("cities", r#"{"description":"New"}"#)])).unwrap();
    for id in ["feed1", "feed2", "feed3"] {
        fixture.apply(apply(id, vec![row_change("cities", id)])).unwrap();
    }
    assert!(fixture.tenant().change_sets().map(|set| set.id.as_str()).eq(["edit", "feed3"]));
}
