//! Lists, rows, settings.

use super::{Fixture, json, summary};
use crate::catalog::{EntityKind, Filter, Op};
use crate::keys::OutcomeKey;
use crate::model::Status;
use crate::model::settings::Sentiment;
use crate::value::Value;

fn ids(fixture: &Fixture, kind: EntityKind, filter: &Filter) -> Vec<String> {
    let page = fixture.tenant().list(kind, filter).unwrap();
    let id = |item: &Value| item.as_map().unwrap().get("id").unwrap().as_text().unwrap().to_owned();
    page.items.iter().map(id).collect()
}

#[test]
fn lists_filter_and_page() {
    let fixture = Fixture::furnished();
    let all = Filter::default();
    assert_eq!(ids(&fixture, EntityKind::Offer, &all), ["o1", "o2", "o3", "fb"]);
    let active = Filter { status: Some(Status::Active), ..all.clone() };
    assert_eq!(ids(&fixture, EntityKind::Offer, &active), ["o1", "o3", "fb"]);
    let tagged = Filter { tags: vec!["b".to_owned(), "z".to_owned()], ..all.clone() };
    assert_eq!(ids(&fixture, EntityKind::Offer, &tagged), ["o1", "o2"]);
    let loans = Filter { category_id: Some("Loans".to_owned()), ..all.clone() };
    assert_eq!(ids(&fixture, EntityKind::Offer, &loans), ["o1"]);
    assert_eq!(ids(&fixture, EntityKind::SubCategory, &loans), ["sub_house"]);
    let first = Filter { limit: Some(3), ..all.clone() };
    let page = fixture.tenant().list(EntityKind::Offer, &first).unwrap();
    assert_eq!(page.items.len(), 3);
    let rest = Filter { cursor: page.next_cursor, ..first };
    assert_eq!(ids(&fixture, EntityKind::Offer, &rest), ["fb"]);
    assert_eq!(fixture.tenant().list(EntityKind::Offer, &rest).unwrap().next_cursor, None);
    let bad = Filter { cursor: Some("x".to_owned()), ..all };
    assert!(fixture.tenant().list(EntityKind::Offer, &bad).is_err());
}

#[test]
fn objects_are_shown_whole() {
    let fixture = Fixture::furnished();
    let category = fixture.tenant().get(EntityKind::Category, "cat_loans").unwrap();
    let nested = category.as_map().unwrap().get("subCategories").unwrap().as_list().unwrap();
    assert_eq!(nested[0].as_map().unwrap().get("id"), Some(&Value::text("sub_house")));
    assert_eq!(fixture.member(EntityKind::Offer, "o1", "createdAt"), Value::text("2023-11-14T22:13:20.01Z"));
    assert_eq!(fixture.member(EntityKind::Offer, "o1", "category"), Value::text("Loans"));
    assert_eq!(fixture.member(EntityKind::Placement, "plc_hero", "key"), Value::text("hero"));
    assert_eq!(fixture.member(EntityKind::Creative, "c1", "offerId"), Value::text("o1"));
    assert_eq!(fixture.tenant().find(EntityKind::Flow, "base"), Some("flow_base".to_owned()));
    assert_eq!(fixture.tenant().tags().collect::<Vec<_>>(), [("a", 1), ("b", 2)]);
}

#[test]
fn rows_are_checked_against_their_schema() {
    let fixture = Fixture::furnished();
    let schema = fixture.tenant().schemas().key_of("sch_customer").unwrap();
    let row = fixture.tenant().check_row(schema, &json(r#"{"customer_id":"c","age":36,"member":null}"#)).unwrap();
    assert_eq!(row.key, "c");
    assert_eq!(row.columns.len(), 5);
    assert_eq!(row.columns[1], ("age".to_owned(), Value::Number(36.0)));
    let bad = json(r#"{"age":3.5,"member":"yes","joined":"soon","tier":1,"other":2}"#);
    let faults = fixture.tenant().check_row(schema, &bad).unwrap_err();
    let mut pointers: Vec<_> = faults.into_iter().map(|fault| fault.pointer).collect();
    pointers.sort();
    assert_eq!(pointers, ["/age", "/customer_id", "/joined", "/member", "/other", "/tier"]);
}

#[test]
fn each_data_type_takes_its_values_and_no_others() {
    let mut fixture = Fixture::furnished();
    let whole = ["7", "7.5"];
    let any = ["7.5", "\"7\""];
    let moment = ["\"2026-12-22T10:00:00Z\"", "\"soon\""];
    let types = [
        ("varchar", ["\"x\"", "7"]),
        ("text", ["\"x\"", "true"]),
        ("integer", whole),
        ("bigint", whole),
        ("decimal", any),
        ("float", any),
        ("boolean", ["true", "\"true\""]),
        ("date", ["\"2026-12-22\"", "\"soon\""]),
        ("timestamp", moment),
    ];
    for (number, (name, [good, bad])) in types.into_iter().enumerate() {
        let id = format!("typed_{number}");
        let fields = r#"[{"name":"id","dataType":"varchar","isUnique":true},{"name":"it","dataType":"NAME"}]"#;
        let body = format!(r#"{{"name":"{id}","fields":{}}}"#, fields.replace("NAME", name));
        fixture.create(EntityKind::Schema, &id, json(&body)).unwrap();
        let schema = fixture.tenant().schemas().key_of(&id).unwrap();
        let check = |value: &str| fixture.tenant().check_row(schema, &json(&format!(r#"{{"id":"a","it":{value}}}"#)));
        assert!(check(good).is_ok() && check("null").is_ok(), "{name} takes {good} and null");
        let faults = check(bad).unwrap_err();
        assert_eq!(
            faults.into_iter().map(|fault| fault.pointer).collect::<Vec<_>>(),
            ["/it"],
            "{name} does not take {bad}"
        );
    }
}

#[test]
fn settings_are_checked_and_outcomes_keep_their_keys() {
    let mut fixture = Fixture::furnished();
    let mut set = |patch: &str| fixture.apply(Op::UpdateSettings { patch: json(patch), expected: None });
    let bad = r#"{"timeZone":"Mars","maxSlots":0,"routes":[{"channelId":"x","decisionFlowKey":"y"}],"outcomes":[{"key":"click"}],"z":1}"#;
    let (_, pointers) = summary(&set(bad).unwrap_err());
    assert_eq!(
        pointers,
        ["/maxSlots", "/outcomes/0/key", "/routes/0/channelId", "/routes/0/decisionFlowKey", "/timeZone", "/z"]
    );
    set(r#"{"outcomes":[{"key":"applause","sentiment":"positive"},{"key":"boo"}]}"#).unwrap();
    set(r#"{"outcomes":[{"key":"boo","sentiment":"negative"},{"key":"yawn"}]}"#).unwrap();
    let outcomes = fixture.tenant().outcomes();
    assert_eq!(outcomes.get("applause"), None);
    assert_eq!(
        outcomes.get("boo").map(|outcome| (outcome.key, outcome.sentiment)),
        Some((OutcomeKey(12), Sentiment::Negative))
    );
    assert_eq!(outcomes.get("yawn").map(|outcome| outcome.key), Some(OutcomeKey(13)));
    assert_eq!(outcomes.get("complaint").map(|outcome| outcome.key), Some(OutcomeKey(9)));
    fixture.update(EntityKind::Offer, "o1", r#"{"caps":[{"scope":"profile","limit":1,"countOn":"yawn"}]}"#).unwrap();
    let refusal =
        fixture.apply(Op::UpdateSettings { patch: json(r#"{"outcomes":null}"#), expected: None }).unwrap_err();
    assert_eq!(summary(&refusal), ("conflict", vec!["/outcomes".to_owned()]));
}
