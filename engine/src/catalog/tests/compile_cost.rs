//! The quotas `flowBytes` and `compiledCells`.

use super::{Fixture, json};
use crate::catalog::{Changed, EntityKind, Op, Refusal};
use crate::codec::decoded_size;
use crate::limits::{CASCADE_BYTES_MAX, CASCADE_MAX};

const INVENTORY: &str = r#"{"id":"inv","type":"inventory","phase":1,"position":0}"#;

fn used(fixture: &Fixture, table: &str) -> u64 {
    fixture.tenant().usage().into_iter().find(|found| found.table == table).unwrap().used
}

fn set_quota(fixture: &mut Fixture, quota: &str, value: u64) {
    fixture.apply(Op::UpdateQuotas { patch: json(&format!(r#"{{"{quota}":{value}}}"#)) }).unwrap();
}

fn publish(fixture: &mut Fixture, key: &str, nodes: &[String]) -> Result<Changed, Refusal> {
    let nodes = [&[INVENTORY.to_owned()], nodes].concat().join(",");
    let body = format!(r#"{{"key":"{key}","name":"{key}","draftConfig":{{"version":2,"nodes":[{nodes}]}}}}"#);
    fixture
        .update(EntityKind::Flow, key, &body)
        .or_else(|_| fixture.create(EntityKind::Flow, key, json(&body)))
        .unwrap();
    fixture.apply(Op::PublishFlow { id: key.to_owned() })
}

fn node(position: usize, kind: &str, config: &str) -> String {
    format!(r#"{{"id":"n{position}","type":"{kind}","phase":1,"position":{position},"config":{config}}}"#)
}

fn filter(field: &str, operator: &str, values: impl Iterator<Item = usize>) -> String {
    let condition = |value| format!(r#"{{"field":"{field}","operator":"{operator}","value":"v{value}"}}"#);
    node(1, "filter", &format!(r#"{{"conditions":[{}]}}"#, values.map(condition).collect::<Vec<_>>().join(",")))
}

/// Six conditionals in a row, which make 64 ways.
fn forks() -> Vec<String> {
    (2..8).map(|at| node(at, "conditional", r#"{"branches":[{"when":"customer.age > 3","nodes":[]}]}"#)).collect()
}

fn call(key: &str) -> String {
    node(1, "call_flow", &format!(r#"{{"flowKey":"{key}"}}"#))
}

#[track_caller]
fn assert_names_quota(result: Result<Changed, Refusal>, quota: &str) {
    let refusal = format!("{:?}", result.unwrap_err());
    assert!(refusal.contains(&format!("the quota {quota}")), "{refusal}");
}

#[test]
fn a_flow_pays_for_every_way_and_every_caller() {
    let mut fixture = Fixture::empty();
    publish(&mut fixture, "base", &[filter("name", "neq", 0..1)]).unwrap();
    for caller in 0..4 {
        publish(&mut fixture, &format!("caller{caller}"), &[vec![call("base")], forks()].concat()).unwrap();
    }
    let before = used(&fixture, "flowBytes");
    // These 10 KB would be compiled 257 times.
    assert_names_quota(publish(&mut fixture, "base", &[filter("name", "neq", 0..200)]), "flowBytes");
    assert_eq!(used(&fixture, "flowBytes"), before);
    for caller in 1..4 {
        fixture.delete(EntityKind::Flow, &format!("caller{caller}"), false).unwrap();
    }
    assert!(used(&fixture, "flowBytes") < before / 3);
    publish(&mut fixture, "base", &[filter("name", "neq", 0..200)]).unwrap();
}

#[test]
fn a_regular_expression_is_paid_for_once() {
    let mut fixture = Fixture::empty();
    for flow in 0..10 {
        publish(&mut fixture, &format!("same{flow}"), &[filter("name", "regex", 0..16)]).unwrap();
    }
    let refused = (1..10).find_map(|flow| {
        let patterns = filter("name", "regex", 16 * flow..16 * flow + 16);
        publish(&mut fixture, &format!("other{flow}"), &[patterns]).err().map(|refusal| (flow, refusal))
    });
    let (flow, refusal) = refused.unwrap();
    assert_eq!(flow, 7, "112 different ones fit, and 128 do not");
    assert_names_quota(Err(refusal), "flowBytes");
}

#[test]
fn a_tenant_over_its_quotas_can_publish_a_smaller_flow() {
    let mut fixture = Fixture::empty();
    fixture.create(EntityKind::Offer, "o", json(r#"{"name":"o"}"#)).unwrap();
    publish(&mut fixture, "base", &[filter("name", "neq", 0..9)]).unwrap();
    set_quota(&mut fixture, "flowBytes", 1);
    set_quota(&mut fixture, "compiledCells", 1);
    publish(&mut fixture, "base", &[filter("name", "neq", 0..8)]).unwrap();
    assert_names_quota(publish(&mut fixture, "base", &[filter("name", "neq", 0..9)]), "flowBytes");
}

#[test]
fn offers_times_tests_of_offers_stay_within_the_quota() {
    let mut fixture = Fixture::empty();
    let offer =
        |fixture: &mut Fixture, id: &str| fixture.create(EntityKind::Offer, id, json(&format!(r#"{{"name":"{id}"}}"#)));
    let rule = |expression: &str| {
        format!(r#"{{"name":"r","ruleType":"expression","scope":"global","config":{{"expression":"{expression}"}}}}"#)
    };
    (0..10).for_each(|number| drop(offer(&mut fixture, &format!("o{number}")).unwrap()));
    fixture.create(EntityKind::Rule, "r", json(&rule("customer.age > 3"))).unwrap();
    assert_eq!(used(&fixture, "compiledCells"), 0, "a test of customers is no column");
    publish(&mut fixture, "base", &[filter("name", "neq", 0..3)]).unwrap();
    assert_eq!(used(&fixture, "compiledCells"), 50, "the inventory, the field and three conditions");

    set_quota(&mut fixture, "compiledCells", 65);
    assert_names_quota(publish(&mut fixture, "base", &[filter("name", "neq", 0..5)]), "compiledCells");
    assert_names_quota(fixture.update(EntityKind::Rule, "r", &rule("offer.priority > 3")), "compiledCells");
    let guardrail = json(r#"{"name":"g","expression":"offer.priority > offer.businessValue"}"#);
    assert_names_quota(fixture.create(EntityKind::Guardrail, "g", guardrail), "compiledCells");
    (10..13).for_each(|number| drop(offer(&mut fixture, &format!("o{number}")).unwrap()));
    assert_names_quota(offer(&mut fixture, "o13"), "compiledCells");
    fixture.update(EntityKind::Offer, "o1", r#"{"emergencyExcluded":true}"#).unwrap();
}

#[test]
fn each_selection_of_rules_pays_for_all_listed_values() {
    let mut fixture = Fixture::empty();
    let segments = |names: &str| format!(r#"{{"name":"o","eligibility":{{"requiredSegments":[{names}]}}}}"#);
    fixture.create(EntityKind::Offer, "o", json(&segments(r#""a","b""#))).unwrap();
    let config = r#"{"attribute":"tier","operator":"in","value":["x","y","z"]}"#;
    let rule =
        format!(r#"{{"name":"r","ruleType":"attribute_condition","scope":"offer","scopeId":"o","config":{config}}}"#);
    fixture.create(EntityKind::Rule, "r", json(&rule)).unwrap();
    assert_eq!(used(&fixture, "compiledCells"), 5);
    publish(&mut fixture, "base", &[node(1, "qualify", r#"{"mode":"selected","ids":["r"]}"#)]).unwrap();
    assert_eq!(used(&fixture, "compiledCells"), 12, "the inventory, the selection, and the five values again");
    set_quota(&mut fixture, "compiledCells", 12);
    assert_names_quota(fixture.update(EntityKind::Offer, "o", &segments(r#""a","b","c""#)), "compiledCells");
}

#[test]
fn one_deletion_changes_a_bounded_number_of_entities() {
    let mut fixture = Fixture::empty();
    let category = fixture.create(EntityKind::Category, "", json(r#"{"name":"Cards"}"#)).unwrap().id;
    for number in 0..=CASCADE_MAX {
        let body = json(&format!(r#"{{"name":"o{number}","categoryId":"{category}"}}"#));
        fixture.create(EntityKind::Offer, &format!("o{number}"), body).unwrap();
    }
    assert!(matches!(fixture.delete(EntityKind::Category, &category, true), Err(Refusal::Conflict { .. })));
    fixture.delete(EntityKind::Offer, "o0", false).unwrap();
    fixture.delete(EntityKind::Category, &category, true).unwrap();
}

#[test]
fn one_deletion_changes_a_bounded_number_of_bytes() {
    let mut fixture = Fixture::empty();
    let ids: Vec<_> = (0..500).map(|number| format!("o{number:060}")).collect();
    for id in &ids {
        fixture.create(EntityKind::Offer, id, json(&format!(r#"{{"name":"{id}"}}"#))).unwrap();
    }
    let mut bytes = 0;
    let mut last = String::new();
    while bytes <= CASCADE_BYTES_MAX {
        last = format!("c{bytes}");
        fixture
            .create(EntityKind::Collection, &last, json(&format!(r#"{{"name":"{last}","offerIds":{ids:?}}}"#)))
            .unwrap();
        bytes += decoded_size(&fixture.tenant().collections().by_id(&last).unwrap().body);
    }
    let refused = fixture.delete(EntityKind::Offer, &ids[0], true).unwrap_err();
    assert!(format!("{refused:?}").contains("more than 4 MiB"), "{refused:?}");
    fixture.delete(EntityKind::Collection, &last, false).unwrap();
    fixture.delete(EntityKind::Offer, &ids[0], true).unwrap();
}
