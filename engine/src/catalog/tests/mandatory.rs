//! Tests of the writes that an editor may make beside a mandatory offer.

use super::{Fixture, json};
use crate::catalog::EntityKind::{
    Activity, Category, Channel, Collection, Creative, Flow, Metric, Offer, Placement, Policy, Schema, SubCategory,
};
use crate::catalog::{Changed, EntityKind, Op, Refusal};

/// The furnished catalog after `prepare`, in which `offer` then became mandatory.
fn protecting(offer: &str, prepare: &[(EntityKind, &str, &str)]) -> Fixture {
    let mut fixture = Fixture::furnished();
    for (kind, id, body) in prepare {
        write(&mut fixture, *kind, id, body).unwrap();
    }
    fixture.apply(Op::PublishFlow { id: "flow_base".to_owned() }).unwrap();
    fixture.admin = true;
    let patch =
        r#"{"mandatory":true,"mandatoryReason":"r","mandatoryApprovedBy":"a","mandatoryExpiresAt":"2030-01-01"}"#;
    fixture.update(Offer, offer, patch).unwrap();
    fixture.admin = false;
    fixture
}

fn write(fixture: &mut Fixture, kind: EntityKind, id: &str, body: &str) -> Result<Changed, Refusal> {
    if fixture.tenant().get(kind, id).is_some() {
        fixture.update(kind, id, body)
    } else {
        fixture.create(kind, id, json(body))
    }
}

fn is_forbidden(fixture: &mut Fixture, kind: EntityKind, id: &str, body: &str) -> bool {
    match write(fixture, kind, id, body) {
        Ok(_) => false,
        Err(Refusal::Forbidden(_)) => true,
        Err(refusal) => panic!("{id} {body}: {refusal}"),
    }
}

const PAUSED: &str = r#"{"status":"paused"}"#;

#[test]
fn a_write_is_forbidden_if_it_reaches_the_offer_or_takes_the_name_of_what_does() {
    let mut fixture = protecting("o1", &[(Offer, "o1", r#"{"subCategoryId":"sub_house"}"#)]);
    let activity = |name: &str| {
        format!(r#"{{"name":"{name}","key":"k","collectionId":"All","placementId":"Hero","fallbackOfferId":"fb"}}"#)
    };
    for (kind, id, body, forbidden) in [
        (Creative, "c1", PAUSED, true),
        (Creative, "c1", r#"{"description":"x"}"#, false),
        (Creative, "new", r#"{"name":"n","offerId":"o1","channelId":"email"}"#, true),
        (Creative, "new", r#"{"name":"n","offerId":"o3","channelId":"email"}"#, false),
        (Category, "cat_loans", PAUSED, true),
        (Category, "cat_cards", PAUSED, false),
        (SubCategory, "sub_house", PAUSED, true),
        (Channel, "chn_web", PAUSED, true),
        (Channel, "chn_email", PAUSED, false),
        (Channel, "new", r#"{"name":"CHN_WEB"}"#, true),
        (Placement, "plc_hero", PAUSED, true),
        (Placement, "plc_top", PAUSED, false),
        (Placement, "plc_top", r#"{"name":"HERO"}"#, true),
        (Activity, "act_hero", PAUSED, true),
        (Activity, "new", activity("home-hero").as_str(), true),
        (Activity, "new", activity("other").as_str(), false),
        (Collection, "col_all", PAUSED, true),
        (Collection, "col_all", r#"{"allOf":["a","c"]}"#, true),
        (Collection, "col_all", r#"{"anyOf":["c"]}"#, true),
        (Collection, "col_all", r#"{"allOf":["a","a","b"],"anyOf":["b","c"]}"#, false),
        (Collection, "col_all", r#"{"offerIds":["o2"]}"#, true),
        (Collection, "col_all", r#"{"offerIds":["o2","o1"],"allOf":["c"]}"#, false),
        (Flow, "flow_base", PAUSED, true),
        (Flow, "new", r#"{"key":"k","name":"BASE"}"#, true),
        (Flow, "new", r#"{"key":"k","name":"k"}"#, false),
        (Schema, "sch_customer", r#"{"displayName":"x"}"#, true),
    ] {
        assert_eq!(is_forbidden(&mut fixture, kind, id, body), forbidden, "{id} {body}");
    }
}

#[test]
fn an_activity_is_protected_only_on_a_channel_of_the_offer() {
    assert!(is_forbidden(&mut protecting("o3", &[]), Activity, "act_hero", PAUSED), "without creatives it is on all");
    let mail = (Creative, "mail", r#"{"name":"n","offerId":"o3","channelId":"email"}"#);
    assert!(!is_forbidden(&mut protecting("o3", &[mail]), Activity, "act_hero", PAUSED));
}

#[test]
fn a_limit_is_forbidden_in_every_scope_that_binds_the_offer() {
    let mut fixture = protecting("o1", &[(Offer, "o1", r#"{"subCategoryId":"sub_house"}"#)]);
    for (scope, binding, other) in [
        ("segment", "gold", None),
        ("channel", "web", Some("email")),
        ("placement", "plc_hero", Some("plc_top")),
        ("category", "Loans", Some("Cards")),
        ("subcategory", "sub_house", None),
        ("offer", "o1", Some("o2")),
        ("creative", "c1", Some("cfb")),
    ] {
        let limit = |id: &str| {
            format!(
                r#"{{"name":"n","ruleType":"frequency_cap","config":{{"maxPerDay":1}},"scope":"{scope}","scopeId":"{id}"}}"#
            )
        };
        assert!(is_forbidden(&mut fixture, Policy, scope, &limit(binding)), "{scope}");
        assert!(other.is_none_or(|id| !is_forbidden(&mut fixture, Policy, scope, &limit(id))), "{scope}");
    }
}

#[test]
fn a_metric_is_protected_if_the_offer_is_personalized_or_obeys_one() {
    let metric = (Metric, "m", r#"{"name":"m","outcomes":["click"]}"#);
    let obeyed = r#"{"name":"n","ruleType":"metric_condition","bypassable":false,"scope":"offer","scopeId":"o3",
        "config":{"metric":"m","operator":"lt","value":3}}"#;
    let properties = r#"{"draftConfig":{"version":2,"nodes":[{"id":"i","type":"inventory","phase":1,"position":0},
        {"id":"p","type":"set_properties","phase":3,"position":1,"config":{"set":{"a":"1"}}}]}}"#;
    for (cause, forbidden) in [
        ((Policy, "p", obeyed), true),
        ((Policy, "p", obeyed.replace("false", "true").as_str()), false),
        ((Flow, "flow_base", properties), true),
        ((Creative, "c", r#"{"name":"n","offerId":"o3","channelId":"web","content":"{{customer.age}}"}"#), true),
        ((Creative, "c", r#"{"name":"n","offerId":"o3","channelId":"web","content":"plain"}"#), false),
    ] {
        let mut fixture = protecting("o3", &[metric, cause]);
        assert_eq!(is_forbidden(&mut fixture, Metric, "m", PAUSED), forbidden, "{cause:?}");
    }
}
