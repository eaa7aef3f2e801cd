//! Rules, dates and content mean what their authors expect.

use serde_json::{Value, json};

use super::{NOTHING, Shop, names};

#[tokio::test(start_paused = true)]
async fn an_exclusion_stops_a_customer_with_several_flags() {
    let shop = Shop::open().await;
    shop.rule(json!({"attribute": "flags", "operator": "not_in", "value": ["self_excluded"]})).await;
    assert_eq!(shop.offers_for(json!({"flags": ["vip", "self_excluded"]})).await, NOTHING);
    assert_eq!(shop.offers_for(json!({"flags": ["vip"]})).await, ["A"]);
}

#[tokio::test(start_paused = true)]
async fn an_unsubscription_stored_as_text_does_not_admit() {
    let shop = Shop::open().await;
    shop.rule(json!({"attribute": "unsubscribed", "operator": "neq", "value": true})).await;
    assert_eq!(shop.offers_for(json!({"unsubscribed": false})).await, ["A"]);
    assert_eq!(shop.offers_for(json!({"unsubscribed": "TRUE"})).await, NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_birthday_that_is_no_iso_date_does_not_make_an_adult() {
    let shop = Shop::open().await;
    shop.rule(json!({"attribute": "born", "operator": "lt", "value": "2008-01-01"})).await;
    assert_eq!(shop.offers_for(json!({"born": "1990-12-01"})).await, ["A"]);
    assert_eq!(shop.offers_for(json!({"born": "01.12.2020"})).await, NOTHING);
}

#[tokio::test(start_paused = true)]
async fn every_column_can_be_named_in_a_rule() {
    let shop = Shop::open().await;
    for config in [
        json!({"expression": "customer[\"Postal Code\"] == '10115'"}),
        json!({"attribute": "customer[\"Postal Code\"]", "operator": "eq", "value": "10115"}),
        json!({"attribute": "Postal Code", "operator": "eq", "value": "10115"}),
    ] {
        shop.rule(config).await;
        assert_eq!(shop.offers_for(json!({"Postal Code": "10115"})).await, ["A"]);
        assert_eq!(shop.offers_for(json!({"Postal Code": "01067"})).await, NOTHING);
    }
}

async fn variants(shop: &Shop) -> Vec<Value> {
    let mut variants = Vec::new();
    for customer in 0..90 {
        variants.push(shop.simulate(&customer.to_string()).await["decisions"][0]["creativeId"].clone());
    }
    variants
}

#[tokio::test(start_paused = true)]
async fn a_change_to_one_creative_moves_nobody_between_the_others() {
    let shop = Shop::open().await;
    for id in ["red", "green", "blue"] {
        shop.creative(id, id).await;
    }
    let before = variants(&shop).await;
    for change in [json!({"split": 3}), json!({"status": "paused"})] {
        shop.put("creatives/red", change).await;
        let after = variants(&shop).await;
        assert_ne!(before, after);
        assert!(before.iter().zip(&after).all(|(was, is)| was == is || was == "red" || is == "red"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_date_without_a_zone_is_the_tenants() {
    let shop = Shop::open().await;
    shop.rule(json!({"expression": "daysSince(customer.renewal) == 0"})).await;
    assert_eq!(shop.offers_for(json!({"renewal": "2026-06-01"})).await, ["A"]);
    // It is 2 June there.
    shop.put("settings", json!({"timeZone": "Pacific/Auckland"})).await;
    assert_eq!(shop.offers_for(json!({"renewal": "2026-06-01"})).await, NOTHING);
    assert_eq!(shop.offers_for(json!({"renewal": "2026-06-02"})).await, ["A"]);
    shop.rule(json!({"attribute": "joined", "operator": "lte", "value": "2026-05-31"})).await;
    assert_eq!(shop.offers_for(json!({"joined": "2026-05-31T11:59Z"})).await, ["A"]);
    assert_eq!(shop.offers_for(json!({"joined": "2026-05-31T12:00Z"})).await, NOTHING);
}

#[tokio::test(start_paused = true)]
async fn a_new_time_zone_reaches_rules_over_the_offers_own_dates() {
    let shop = Shop::open().await;
    shop.put("offers/a", json!({"shortDesc": "2026-06-01T23:00Z"})).await;
    shop.rule(json!({"expression": "offer.shortDesc == '2026-06-02'"})).await;
    assert_eq!(shop.offers_for(json!({})).await, NOTHING);
    shop.put("settings", json!({"timeZone": "Europe/Berlin"})).await;
    assert_eq!(shop.offers_for(json!({})).await, ["A"]);
}

async fn content_for(shop: &Shop, attributes: Value) -> Value {
    shop.put("profiles/ann", json!({"attributes": attributes})).await;
    shop.simulate("ann").await["decisions"][0]["creative"]["content"].clone()
}

#[tokio::test(start_paused = true)]
async fn a_blank_first_name_gets_the_fallback_greeting() {
    let shop = Shop::open().await;
    let first = json!({"name": "first", "type": "computed", "formula": "customer.first", "outputType": "text"});
    shop.post("categories", json!({"name": "Mail", "customFields": [first]})).await;
    shop.put("offers/a", json!({"categoryId": "Mail"})).await;
    shop.creative("mail", "Hi {{first|there}},").await;
    shop.put("creatives/mail", json!({"personalization": ["first"]})).await;
    assert_eq!(content_for(&shop, json!({"first": "Ann"})).await, "Hi Ann,");
    for blank in ["", " \t", "\u{a0}\u{200b}"] {
        assert_eq!(content_for(&shop, json!({"first": blank})).await, "Hi there,");
    }
}

#[tokio::test(start_paused = true)]
async fn content_formats_the_customers_attributes() {
    let shop = Shop::open().await;
    let ann = json!({"name": " ANN-MARIE o'neil ", "a|b}}": 1234.565, "born": "1990-06-01", "mail": "a+b@x.de"});
    for (template, expected) in [
        ("{{customer.mail}} {{offer.name}}", "a+b@x.de A"),
        ("{{ titleCase(trim(customer.name)) |you}}", "Ann-Marie O'Neil"),
        ("{{formatNumber(customer['a|b}}'], 2, 'de-DE')}} {{formatNumber(-0.001, 2)}}", "1.234,57 0.00"),
        ("?to={{urlEncode(customer.mail)}}", "?to=a%2Bb%40x.de"),
        ("{{day(customer.born) != day(today()) || month(customer.born) != 6 ? '' : 'Cake'|Hi}}", "Cake"),
        ("{{'{{'}}link}}", "{{link}}"),
    ] {
        shop.creative("mail", template).await;
        assert_eq!(content_for(&shop, ann.clone()).await, expected);
    }
    for unknown in ["{{firstName}}", "{{custmer.name}}", "{{shout(customer.name)}}", "{{formatNumber(1, 2, 'xx')}}"] {
        assert!(shop.refused("PUT", "creatives/mail", json!({"content": unknown})).await.contains(unknown));
    }
}

#[tokio::test(start_paused = true)]
async fn a_campaign_runs_through_its_last_day() {
    let shop = Shop::open().await;
    shop.put("offers/a", json!({"schedule": {"startDate": "2026-06-01", "endDate": "2026-06-01"}})).await;
    shop.travel_to("2026-06-01T23:59:30Z");
    assert_eq!(names(&shop.recommend("ann").await), ["A"]);
    shop.travel_to("2026-06-02T00:00Z");
    assert_eq!(names(&shop.recommend("ann").await), NOTHING);
}

#[tokio::test(start_paused = true)]
async fn an_emptied_list_never_becomes_everything() {
    let shop = Shop::open().await;
    let policy = json!({"id": "vip", "name": "VIP", "ruleType": "allow_override",
        "scopes": [{"scope": "offer", "scopeId": "A"}], "config": {"requiredSegments": ["vip"]}});
    let collection = json!({"id": "sale", "name": "Sale", "anyOf": ["sale"]});
    shop.import(json!({"collections": [collection], "contact-policies": [policy]})).await;
    assert!(shop.refused("PUT", "collections/sale", json!({"anyOf": []})).await.contains("every offer"));
    shop.refused("PUT", "contact-policies/vip", json!({"config": {"requiredSegments": []}})).await;
    shop.refused("PUT", "contact-policies/vip", json!({"scopes": []})).await;
    shop.put("contact-policies/vip", json!({"scopes": [], "scope": "global"})).await;
}
