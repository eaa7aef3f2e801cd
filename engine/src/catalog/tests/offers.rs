//! Offers: lifecycle, categories, caps, what a change touches.

use super::{Fixture, json, summary};
use crate::catalog::{CapOrigin, EntityKind, Op, Touched};
use crate::keys::{CapKey, OfferKey};
use crate::model::offer::{CapScope, CapWindow, Enforcement};
use crate::value::Value;

fn offer_key(fixture: &Fixture, id: &str) -> OfferKey {
    fixture.tenant().offers().key_of(id).unwrap()
}

#[test]
fn only_the_listed_transitions_are_allowed() {
    let mut fixture = Fixture::furnished();
    for (status, allowed) in [
        ("paused", false),
        ("active", true),
        ("draft", false),
        ("paused", true),
        ("draft", false),
        ("active", true),
        ("archived", true),
        ("active", false),
        ("archived", true),
    ] {
        let answer = fixture.update(EntityKind::Offer, "o2", &format!(r#"{{"status":"{status}"}}"#));
        assert_eq!(answer.is_ok(), allowed, "to {status}: {answer:?}");
        if let Err(refusal) = answer {
            assert_eq!(summary(&refusal), ("conflict", vec!["/status".to_owned()]));
        }
    }
}

#[test]
fn a_patch_changes_the_members_it_gives_and_null_resets() {
    let mut fixture = Fixture::furnished();
    let answer = fixture.update(
        EntityKind::Offer,
        "o1",
        r#"{"id":"x","createdAt":"y","revision":9,"priority":70,"tags":null,"schedule":{"daysOfWeek":[1]}}"#,
    );
    answer.unwrap();
    fixture.update(EntityKind::Offer, "o1", r#"{"schedule":{"startDate":"2026-01-01"},"priority":null}"#).unwrap();
    assert_eq!(fixture.member(EntityKind::Offer, "o1", "priority"), Value::Number(50.0));
    assert_eq!(fixture.member(EntityKind::Offer, "o1", "tags"), json("[]"));
    let schedule = fixture.member(EntityKind::Offer, "o1", "schedule");
    assert_eq!(schedule.as_map().unwrap().get("daysOfWeek"), Some(&json("[1]")));
    assert_eq!(fixture.member(EntityKind::Offer, "o1", "id"), Value::text("o1"));
    assert_eq!(fixture.tenant().tags().collect::<Vec<_>>(), [("b", 1)]);
}

#[test]
fn a_stale_revision_is_refused() {
    let mut fixture = Fixture::furnished();
    let revision = fixture.tenant().offers().by_id("o1").unwrap().revision;
    let write = |expected| Op::Update {
        kind: EntityKind::Offer,
        id: "o1".to_owned(),
        patch: json(r#"{"priority":1}"#),
        expected: Some(expected),
    };
    fixture.apply(write(revision)).unwrap();
    let refusal = fixture.apply(write(revision)).unwrap_err();
    assert_eq!(summary(&refusal).0, "revision mismatch");
}

#[test]
fn a_category_given_by_name_is_found_or_made_and_moves_the_offer() {
    let mut fixture = Fixture::furnished();
    fixture.update(EntityKind::Offer, "o3", r#"{"category":"Insurance"}"#).unwrap();
    assert_eq!(fixture.member(EntityKind::Offer, "o3", "categoryId"), Value::text("cat_insurance"));
    fixture.update(EntityKind::Offer, "o3", r#"{"category":"Cards"}"#).unwrap();
    assert_eq!(fixture.member(EntityKind::Offer, "o3", "category"), Value::text("Cards"));
    // A round trip of the whole object changes nothing.
    let whole = fixture.tenant().get(EntityKind::Offer, "o3").unwrap();
    let op = Op::Update { kind: EntityKind::Offer, id: "o3".to_owned(), patch: whole, expected: None };
    assert_eq!(fixture.apply(op).unwrap().effect, []);
    fixture.update(EntityKind::Offer, "o3", r#"{"category":null}"#).unwrap();
    assert_eq!(fixture.member(EntityKind::Offer, "o3", "categoryId"), Value::Null);
}

#[test]
fn category_ids_are_suffixed_and_never_reused() {
    let mut fixture = Fixture::furnished();
    let made = |fixture: &mut Fixture, name: &str| {
        let body = Value::map([("name", Value::text(name))]);
        fixture.create(EntityKind::Category, "", body).unwrap().id
    };
    assert_eq!(made(&mut fixture, "loans!"), "cat_loans_2");
    assert_eq!(made(&mut fixture, "LOANS"), "cat_loans_3");
    fixture.delete(EntityKind::Category, "cat_loans_3", false).unwrap();
    assert_eq!(made(&mut fixture, "LOANS"), "cat_loans_4");
    let body = json(r#"{"name":"Again"}"#);
    fixture.create(EntityKind::Offer, "gone", body.clone()).unwrap();
    fixture.delete(EntityKind::Offer, "gone", false).unwrap();
    assert_eq!(summary(&fixture.create(EntityKind::Offer, "gone", body).unwrap_err()).0, "conflict");
}

#[test]
fn caps_are_normalized_from_all_three_places() {
    let mut fixture = Fixture::furnished();
    fixture
        .update(
            EntityKind::Offer,
            "o1",
            r#"{"caps":[{"scope":"profile","limit":2,"per":{"hours":12}},
                        {"key":"k","scope":"global","limit":9,"per":"day","countOn":"click","placementId":"plc_hero"}],
                "budget":{"maxImpressions":100,"maxDailyBudget":2500.5,"costPerAction":1.5,"countOn":"conversion"},
                "frequencyCaps":{"perCustomer":{"daily":1,"monthly":5}}}"#,
        )
        .unwrap();
    let caps = fixture.tenant().caps(offer_key(&fixture, "o1"));
    let shown: Vec<_> = caps.iter().map(|cap| (cap.origin, cap.key.as_str(), cap.limit, cap.cost)).collect();
    assert_eq!(
        shown,
        [
            (CapOrigin::Caps(0), "profile-12h-impression", 2, 1),
            (CapOrigin::Caps(1), "k", 9, 1),
            (CapOrigin::BudgetImpressions, "budget.maxImpressions", 100, 1),
            (CapOrigin::BudgetDaily, "budget.maxDailyBudget", 2_500_500_000, 1_500_000),
            (CapOrigin::FrequencyDaily, "frequencyCaps.daily", 1, 1),
            (CapOrigin::FrequencyMonthly, "frequencyCaps.monthly", 5, 1),
        ]
    );
    assert_eq!((caps[0].window, caps[0].enforcement), (CapWindow::Rolling, Enforcement::Strict));
    assert_eq!((caps[1].window, caps[1].enforcement), (CapWindow::Calendar, Enforcement::Soft));
    assert_eq!(caps[1].placement, fixture.tenant().placements().key_of("plc_hero"));
    assert_eq!((caps[3].scope, caps[3].enforcement), (CapScope::Global, Enforcement::Soft));
}

#[test]
fn a_cap_keeps_its_key_until_what_it_counts_changes() {
    let mut fixture = Fixture::furnished();
    let key_after = |fixture: &mut Fixture, cap: &str| -> CapKey {
        fixture.update(EntityKind::Offer, "o1", &format!(r#"{{"caps":[{cap}],"restart":true}}"#)).unwrap();
        fixture.tenant().caps(offer_key(fixture, "o1"))[0].cap
    };
    let first = key_after(&mut fixture, r#"{"key":"k","scope":"global","limit":5,"per":"day"}"#);
    let same = r#"{"key":"n","scope":"global","limit":500,"per":"week","enforcement":"soft","reservationSeconds":5}"#;
    assert_eq!(key_after(&mut fixture, same), first);
    let mut given = vec![first];
    for changed in [
        r#"{"key":"k","scope":"global","limit":5,"per":"week","window":"rolling"}"#,
        r#"{"key":"k","scope":"global","limit":5,"per":"week","window":"rolling","countOn":"decision"}"#,
        r#"{"key":"k","scope":"profile","limit":5,"per":"week","window":"rolling","countOn":"decision"}"#,
        r#"{"key":"k","scope":"profile","limit":5,"per":"week","window":"rolling","countOn":"decision","placementId":"plc_top"}"#,
    ] {
        let key = key_after(&mut fixture, changed);
        assert!(!given.contains(&key), "{changed}");
        given.push(key);
    }
}

#[test]
fn a_change_touches_what_it_makes_stale_and_no_more() {
    let mut fixture = Fixture::furnished();
    let one = offer_key(&fixture, "o1");
    let effect = |fixture: &mut Fixture, kind, id: &str, patch: &str| fixture.update(kind, id, patch).unwrap().effect;
    let overlay = [Touched::Overlay(one)];
    assert_eq!(effect(&mut fixture, EntityKind::Offer, "o1", r#"{"emergencyExcluded":true}"#), overlay);
    assert_eq!(effect(&mut fixture, EntityKind::Offer, "o1", r#"{"status":"paused"}"#), overlay);
    assert_eq!(effect(&mut fixture, EntityKind::Offer, "o1", r#"{"priority":1}"#), [Touched::Offer(one)]);
    assert_eq!(effect(&mut fixture, EntityKind::Offer, "o1", r#"{"description":"x"}"#), [Touched::Offer(one)]);
    assert_eq!(effect(&mut fixture, EntityKind::Creative, "c1", r#"{"weight":50}"#), [Touched::Offer(one)]);
    assert_eq!(effect(&mut fixture, EntityKind::Category, "cat_loans", r#"{"status":"paused"}"#), [Touched::Shared]);
    assert_eq!(effect(&mut fixture, EntityKind::Category, "cat_loans", r#"{"icon":"x"}"#), []);
    assert_eq!(effect(&mut fixture, EntityKind::Rule, "r1", r#"{"priority":9}"#), [Touched::Shared]);
    let scoped = r#"{"scope":"category","scopeId":"Loans"}"#;
    assert_eq!(effect(&mut fixture, EntityKind::Rule, "r1", scoped), [Touched::Shared]);
    let mixed = r#"{"scope":null,"scopeId":null,"scopes":[{"scope":"creative","scopeId":"c1"},{"scope":"global"}]}"#;
    assert_eq!(effect(&mut fixture, EntityKind::Rule, "r1", mixed), [Touched::Offer(one), Touched::Shared]);
    assert_eq!(effect(&mut fixture, EntityKind::Policy, "p1", r#"{"priority":9}"#), [Touched::Shared]);
    let settings = |fixture: &mut Fixture, patch: &str| {
        fixture.apply(Op::UpdateSettings { patch: json(patch), expected: None }).unwrap().effect
    };
    assert_eq!(settings(&mut fixture, r#"{"mandatoryPerDay":3}"#), [Touched::Shared]);
    assert_eq!(settings(&mut fixture, r#"{"timeZone":"Europe/Berlin"}"#), [Touched::Shared]);
    let named = r#"{"category":"Brand new","subCategoryId":null,"customFields":null}"#;
    assert_eq!(effect(&mut fixture, EntityKind::Offer, "o1", named), [Touched::Offer(one), Touched::Shared]);
}

#[test]
fn fallback_offers_stay_able_to_fill_their_slots() {
    let mut fixture = Fixture::furnished();
    for (kind, id, patch) in [
        (EntityKind::Offer, "fb", r#"{"status":"paused"}"#),
        (EntityKind::Offer, "fb", r#"{"kind":"general"}"#),
        (EntityKind::Creative, "cfb", r#"{"status":"paused"}"#),
        (EntityKind::Creative, "cfb", r#"{"offerId":"o1"}"#),
        (EntityKind::Creative, "cfb", r#"{"channelId":"email"}"#),
    ] {
        let refusal = fixture.update(kind, id, patch).unwrap_err();
        assert_eq!(summary(&refusal).0, "conflict", "{patch}");
    }
    assert_eq!(summary(&fixture.delete(EntityKind::Creative, "cfb", false).unwrap_err()).0, "conflict");
    assert_eq!(summary(&fixture.delete(EntityKind::Offer, "fb", true).unwrap_err()).0, "conflict");
    let second = r#"{"name":"n","offerId":"fb","channelId":"web","placementId":"plc_hero","contentType":"image","status":"active"}"#;
    fixture.create(EntityKind::Creative, "cfb2", json(second)).unwrap();
    fixture.delete(EntityKind::Creative, "cfb", false).unwrap();
}

#[test]
fn mandatory_offers_are_written_by_admins_only() {
    let mut fixture = Fixture::furnished();
    let mandatory =
        r#"{"mandatory":true,"mandatoryReason":"r","mandatoryApprovedBy":"a","mandatoryExpiresAt":"2030-01-01"}"#;
    assert_eq!(summary(&fixture.update(EntityKind::Offer, "o1", mandatory).unwrap_err()).0, "forbidden");
    fixture.admin = true;
    fixture.update(EntityKind::Offer, "o1", mandatory).unwrap();
    fixture.admin = false;
    for patch in [r#"{"mandatory":false}"#, r#"{"priority":3}"#] {
        assert_eq!(summary(&fixture.update(EntityKind::Offer, "o1", patch).unwrap_err()).0, "forbidden");
    }
    assert_eq!(summary(&fixture.delete(EntityKind::Offer, "o1", true).unwrap_err()).0, "forbidden");
}

#[test]
fn a_changed_or_returning_cap_needs_a_restart_also_after_a_snapshot() {
    let mut fixture = Fixture::furnished();
    for (patch, is_accepted) in [
        (r#"{"status":"active","caps":[{"scope":"global","limit":3}]}"#, true),
        (r#"{"caps":[{"scope":"global","limit":3,"per":"day","window":"rolling"}]}"#, false),
        (r#"{"budget":{"maxImpressions":3}}"#, false),
        (r#"{"caps":[],"budget":{"maxImpressions":3}}"#, true),
        (r#"{"budget":null}"#, true),
        (r#"{"budget":{"maxImpressions":3}}"#, false),
        (r#"{"budget":{"maxImpressions":3},"restart":"yes"}"#, false),
        (r#"{"budget":{"maxImpressions":3},"restart":true}"#, true),
        (r#"{"caps":[{"scope":"global","limit":3,"countOn":"click"}]}"#, true),
    ] {
        let records: Vec<_> = fixture.catalog.records().collect();
        fixture.catalog = crate::catalog::Catalog::from_records(records).unwrap();
        assert_eq!(fixture.update(EntityKind::Offer, "o1", patch).is_ok(), is_accepted, "{patch}");
    }
}

#[test]
fn an_exclusion_is_lifted_only_by_a_patch_of_that_member_alone() {
    let mut fixture = Fixture::furnished();
    for (patch, is_excluded) in [
        (r#"{"emergencyExcluded":true,"priority":1}"#, true),
        (r#"{"emergencyExcluded":false,"priority":2}"#, true),
        (r#"{"emergencyExcluded":null,"revision":1}"#, true),
        (r#"{"emergencyExcluded":false,"id":"o1"}"#, false),
    ] {
        fixture.update(EntityKind::Offer, "o1", patch).unwrap();
        assert_eq!(fixture.member(EntityKind::Offer, "o1", "emergencyExcluded"), Value::Bool(is_excluded), "{patch}");
    }
    assert_eq!(fixture.member(EntityKind::Offer, "o1", "priority"), Value::Number(2.0));
}

#[test]
fn an_offer_whose_custom_values_no_longer_fit_can_still_be_stopped() {
    let required = |number| format!(r#"{{"name":"f{number}","type":"text","required":true}}"#);
    let many: Vec<String> = (0..250).map(required).collect();
    for fields in ["", r#"{"name":"base_rate","type":"text"}"#, &many.join(",")] {
        let mut fixture = Fixture::furnished();
        fixture.update(EntityKind::Offer, "o2", r#"{"categoryId":"cat_loans"}"#).unwrap();
        fixture.update(EntityKind::Category, "cat_loans", &format!(r#"{{"customFields":[{fields}]}}"#)).unwrap();
        let mut update = |id, patch| fixture.update(EntityKind::Offer, id, patch).map_err(|refusal| summary(&refusal));
        assert_eq!(update("o1", r#"{"split":-1}"#).unwrap_err().1, ["/split"]);
        assert_eq!(update("o1", r#"{"customFields":{"base_rate":3}}"#).unwrap_err().0, "invalid");
        for patch in [
            r#"{"emergencyExcluded":true}"#,
            r#"{"status":"paused"}"#,
            r#"{"status":"active","customFields":{"base_rate":12.5}}"#,
            r#"{"status":"archived"}"#,
        ] {
            update("o1", patch).unwrap();
        }
        update("o2", r#"{"status":"archived"}"#).unwrap();
    }
}

#[test]
fn an_update_is_not_refused_for_members_that_a_change_elsewhere_made_invalid() {
    let mut fixture = Fixture::furnished();
    let schedule = r#"{"schedule":{"startDate":"2030-01-01T10:00","endDate":"2030-01-01T11:00:00Z"}}"#;
    fixture.update(EntityKind::Offer, "o1", schedule).unwrap();
    fixture.apply(Op::UpdateSettings { patch: json(r#"{"timeZone":"America/New_York"}"#), expected: None }).unwrap();
    fixture.update(EntityKind::Offer, "o1", r#"{"emergencyExcluded":true}"#).unwrap();

    fixture.update(EntityKind::Creative, "cfb", r#"{"contentType":"image"}"#).unwrap();
    fixture.update(EntityKind::Creative, "c1", r#"{"status":"archived"}"#).unwrap();
    fixture.update(EntityKind::Placement, "plc_hero", r#"{"contentTypes":["image"]}"#).unwrap();
    fixture.update(EntityKind::Creative, "c1", r#"{"name":"Old"}"#).unwrap();
    let refusal = fixture.update(EntityKind::Creative, "c1", r#"{"status":"active"}"#).unwrap_err();
    assert_eq!(summary(&refusal).1, ["/contentType"]);
}
