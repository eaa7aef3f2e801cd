//! A page can claim only what its site can serve now (docs/adr/0079).

use super::*;

impl Shop {
    async fn import(&self, catalog: Value) {
        self.node.ok("POST", "/api/v1/import?wait=all&publish=true", &catalog.to_string()).await;
    }

    async fn change(&self, path: &str, body: Value) {
        self.node.ok("PUT", &format!("/api/v1/{path}?wait=all"), &body.to_string()).await;
    }

    /// Asserts that pages, with and without a token, can neither count anything for `offer` nor tell that it exists.
    async fn assert_out_of_reach(&self, offer: &str, case: &str) {
        let token = self.token("Web", json!({})).await;
        let sums = async || self.rows("", &["impressions", "clicks", "conversions", "revenue", "notCounted"]).await;

        // Both people have seen the offer elsewhere.
        let seen = ["ann", "visitor:web:eve"].map(|id| track(id, "Promotion Viewed", json!({"promotion_id": offer})));
        assert_eq!(self.as_server(&seen).await, ALL_ACCEPTED);
        let before = sums().await;

        for user in ["eve", &token] {
            let claims = |offer: &str| {
                [
                    track(user, "Promotion Viewed", json!({"promotion_id": offer, "channel": "email"})),
                    track(user, "Promotion Clicked", json!({"promotion_id": offer})),
                    track(user, "Order Completed", json!({"promotion_id": offer, "total": 100})),
                    track(user, "Order Completed", json!({"products": [{"sku": offer}], "total": 100})),
                ]
            };
            let unknown = self.as_page(&claims("Nothing")).await;
            assert_eq!(unknown.len(), 3);
            assert_eq!(self.as_page(&claims(offer)).await, unknown, "{case}");
        }
        assert_eq!(sums().await, before, "{case}");
    }
}

fn creative(name: &str, offer: &str, more: Value) -> Value {
    with(
        json!({"name": name, "offerId": offer, "channelId": "web", "status": "active", "contentType": "text", "content": "Hi"}),
        &more,
    )
}

#[tokio::test(start_paused = true)]
async fn an_offer_without_content_for_the_sites_slots_is_unknown_to_its_pages() {
    for content in [
        json!({"channelId": "email"}),
        json!({"placementId": "Footer"}),
        json!({"status": "draft"}),
        json!({"contentType": "text/html", "content": "<script>run()</script>"}),
    ] {
        let shop = Shop::tracking(json!([])).await;
        shop.import(json!({
            "placements": [{"name": "Footer", "channelId": "web"}],
            "offers": [{"name": "Other", "status": "active"}],
            "creatives": [creative("Other", "Other", content.clone())],
        }))
        .await;
        shop.assert_out_of_reach("Other", &content.to_string()).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_offer_that_the_site_cannot_show_now_is_unknown_to_its_pages() {
    for (path, change) in [
        ("offers/Bike", json!({"status": "paused"})),
        ("offers/Bike", json!({"schedule": {"startDate": "2026-11-01"}})),
        ("offers/Bike", json!({"schedule": {"endDate": "2026-05-30"}})),
        ("offers/Bike", json!({"schedule": {"daysOfWeek": [0]}})),
        ("offers/Bike", json!({"emergencyExcluded": true})),
        ("categories/Sport", json!({"status": "paused"})),
        ("collections/All", json!({"offerIds": ["Book"]})),
        ("activities/hero", json!({"status": "paused"})),
        ("channels/web", json!({"status": "paused"})),
        ("sites/Web", json!({"slots": []})),
        ("sites/Web", json!({"status": "paused"})),
    ] {
        let shop = Shop::tracking(json!([])).await;
        shop.change(path, change.clone()).await;
        shop.assert_out_of_reach("Bike", &format!("{path} {change}")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_reaches_the_inventory_of_its_flow_and_the_fallback_offer() {
    let shop = Shop::tracking(json!([])).await;
    let config = json!({"scope": "manual", "offerIds": ["Book"]});
    let nodes = json!([{"id": "books", "type": "inventory", "phase": 1, "position": 0, "config": config}]);
    let flow = json!({"key": "books", "name": "Books", "draftConfig": {"version": 2, "nodes": nodes}});
    shop.node.create("decision-flows", &flow.to_string()).await;
    shop.node.ok("POST", "/api/v1/decision-flows/books/publish", "").await;
    shop.change("activities/hero", json!({"decisionFlowKey": "books"})).await;

    shop.assert_out_of_reach("Bike", "not in the inventory").await;
    let views = ["Book", "Hello"].map(|offer| track("joe", "Promotion Viewed", json!({"promotion_id": offer})));
    assert_eq!(shop.as_page(&views).await, ALL_ACCEPTED);
    assert_eq!(shop.history("visitor:web:joe").await.0, 2);
}

#[tokio::test(start_paused = true)]
async fn a_page_reports_nothing_on_a_channel_that_its_site_does_not_serve() {
    let shop = Shop::tracking(json!([{"scope": "profile", "limit": 9}])).await;
    shop.import(json!({
        "placements": [{"name": "Letter", "channelId": "email"}],
        "creatives": [creative("Mail", "Bike", json!({"channelId": "email", "placementId": "Letter"}))],
    }))
    .await;
    let mailed = json!({"customerId": "visitor:web:mailed", "placement": "letter"});
    assert_eq!(shop.node.ok("POST", "/api/v1/recommend", &mailed.to_string()).await["count"], 1);

    let views = [("a", json!({"channel": "email"})), ("b", json!({"creative": "Mail"})), ("mailed", json!({}))]
        .map(|(user, place)| track(user, "Promotion Viewed", with(place, &json!({"promotion_id": "Bike"}))));
    assert_eq!(shop.as_page(&views).await, ALL_ACCEPTED);

    let place = ["channel", "placement", "creativeName", "impressions"];
    let rows = shop.rows("source=anonymous&groupBy=channel,placement,creative", &place).await;
    assert_eq!(rows, json!([["web", null, null, 3]]));
    assert_eq!(shop.export("visitor:web:mailed").await["reservations"].as_array().unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_event_token_counts_one_impression_however_often_a_call_repeats_it() {
    let shop = Shop::plain().await;
    let event = json!({"token": shop.hero(json!({})).await["token"], "outcome": "impression"});
    assert_eq!(shop.post("/web/v1/web/events", json!({"events": vec![event; 30]})).await.status, 204);
    assert_eq!(shop.rows("", &["impressions"]).await, json!([[1]]));
}

#[tokio::test(start_paused = true)]
async fn a_strangers_own_views_prove_no_proposition_and_count_once_a_day() {
    let shop = Shop::tracking(json!([])).await;
    let view = || track("eve", "Promotion Viewed", json!({"promotion_id": "Bike"}));
    let order = |id| super::sources::order("eve", id, 80);

    assert_eq!(shop.as_page(&[view(), view(), view()]).await, ALL_ACCEPTED);
    let rejected = shop.as_page(&[order("1")]).await;
    assert!(rejected[0].contains("was not proposed"), "{rejected:?}");
    assert_eq!(shop.rows("offerId=Bike", &["impressions", "conversions", "revenue"]).await, json!([[1, 0, 0]]));

    // The offer has no cap, so only the site's shop events make the profile keep the proposition.
    shop.hero(json!({"visitor": "eve"})).await;
    assert_eq!(shop.as_page(&[view(), order("2")]).await, ALL_ACCEPTED);
    assert_eq!(shop.rows("offerId=Bike", &["impressions", "conversions", "revenue"]).await, json!([[2, 1, 80]]));
}
