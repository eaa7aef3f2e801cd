//! Checks that ask sets, gathered once for a command.

use super::{Fixture, json, summary};
use crate::catalog::validate::common::lookups::Lookups;
use crate::catalog::value_kind::Kind;
use crate::catalog::{EntityKind, Op};
use crate::fields::fault::MAX_FAULTS;

#[test]
fn columns_of_one_name_give_a_kind_only_if_they_agree() {
    let mut fixture = Fixture::furnished();
    let schema = r#"{"name":"more","fields":[{"name":"tier","dataType":"text","isUnique":true},{"name":"age","dataType":"text"}]}"#;
    fixture.create(EntityKind::Schema, "more", json(schema)).unwrap();
    let lookups = Lookups::new(fixture.tenant());
    for (name, kind) in
        [("customer.tier", Kind::Text), ("age", Kind::Any), ("context.tier", Kind::Any), ("x", Kind::Any)]
    {
        assert_eq!(lookups.kind_of_attribute(name), kind, "{name}");
    }
    let more = fixture.tenant().schemas().key_of("more").unwrap();
    assert!(lookups.has_column(more, "age") && !lookups.has_column(more, "member"));
}

#[test]
fn a_placeholder_reads_fields_of_the_category_and_prefixes_that_a_published_flow_loads() {
    let mut fixture = Fixture::furnished();
    let draft = r#"{"draftConfig":{"version":2,"nodes":[{"id":"i","type":"inventory","phase":1,"position":0},
        {"id":"e","type":"enrich","phase":1,"position":1,
         "config":{"sources":[{"schemaId":"customer","lookupKey":"customer_id","prefix":"crm"}]}}]}}"#;
    fixture.update(EntityKind::Flow, "flow_base", draft).unwrap();
    let content = r#"{"content":"{{crm.tier}} {{rate}}"}"#;
    assert_eq!(summary(&fixture.update(EntityKind::Creative, "c1", content).unwrap_err()).1, ["/content"]);
    fixture.apply(Op::PublishFlow { id: "flow_base".to_owned() }).unwrap();
    fixture.update(EntityKind::Creative, "c1", content).unwrap();
    let unknown = r#"{"content":"{{erp.tier}} {{fee}}","personalization":["rate","fee"]}"#;
    let refusal = fixture.update(EntityKind::Creative, "c1", unknown).unwrap_err();
    assert_eq!(summary(&refusal).1, ["/content", "/content", "/personalization/1"]);
}

#[test]
fn a_fallback_creative_may_go_if_another_fits_the_placement() {
    let mut fixture = Fixture::furnished();
    for (id, rest) in [
        ("mail", r#""channelId":"email","contentType":"html","status":"active""#),
        ("video", r#""channelId":"web","contentType":"video","status":"active""#),
        ("own", r#""channelId":"web","placementId":"plc_hero","contentType":"image","status":"paused""#),
    ] {
        fixture.create(EntityKind::Creative, id, json(&format!(r#"{{"name":"n","offerId":"fb",{rest}}}"#))).unwrap();
    }
    assert_eq!(summary(&fixture.update(EntityKind::Creative, "cfb", r#"{"offerId":"o3"}"#).unwrap_err()).0, "conflict");
    fixture.update(EntityKind::Creative, "cfb", r#"{"contentType":"image"}"#).unwrap();
    fixture.update(EntityKind::Creative, "own", r#"{"status":"active"}"#).unwrap();
    fixture.delete(EntityKind::Creative, "cfb", false).unwrap();
}

#[test]
fn unknown_outcomes_are_listed_up_to_the_limit_of_faults() {
    let words = vec!["nope"; 2 * MAX_FAULTS];
    let body =
        format!(r#"{{"name":"n","ruleType":"outcome_based","config":{{"outcomes":{words:?},"lookbackDays":1}}}}"#);
    let refusal = Fixture::empty().create(EntityKind::Policy, "p", json(&body)).unwrap_err();
    assert_eq!(summary(&refusal).1.len(), MAX_FAULTS);
}
