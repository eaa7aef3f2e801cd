//! The source of records and report rows (docs/adr/0079).

use super::*;
use crate::decision_log::{columns, records};

const SUMS: [&str; 4] = ["source", "conversions", "refunds", "revenue"];

pub(super) fn order(user: &str, id: &str, total: u32) -> Value {
    track(user, "Order Completed", json!({"order_id": id, "total": total, "promotion_id": "Bike"}))
}

fn refund(user: &str, id: &str, total: u32) -> Value {
    track(user, "Order Refunded", json!({"order_id": id, "total": total}))
}

impl Shop {
    /// Returns some columns of each row of a report.
    pub(super) async fn rows(&self, query: &str, names: &[&str]) -> Value {
        let report = self.node.ok("GET", &format!("/api/v1/reports?{query}"), "").await;
        columns(report["items"].as_array().unwrap(), names)
    }

    /// Shows Bike on the site `web` to the person that `more` names.
    pub(super) async fn show_bike(&self, more: Value) {
        // A budget's first units need a moment to reach a shard.
        loop {
            let offer = self.hero(more.clone()).await;
            if crate::sites::name(&offer) == "Bike" {
                return self.report(&offer["token"], "impression").await;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Shows Bike to a visitor, whose page then reports an order with the visitor's name as its id.
    async fn visitor_buys(&self, visitor: &str, total: u32) {
        self.show_bike(json!({"visitor": visitor})).await;
        assert_eq!(self.as_page(&[order(visitor, visitor, total)]).await, ALL_ACCEPTED);
    }
}

#[tokio::test(start_paused = true)]
async fn records_and_rows_name_the_kind_of_caller_and_its_site_on_every_route() {
    let shop = Shop::tracking(json!([])).await;
    shop.recommends("bob").await;
    assert_eq!(shop.as_server(&[order("bob", "1", 1)]).await, ALL_ACCEPTED);

    let token = shop.token("Web", json!({})).await;
    shop.show_bike(json!({"customer": token})).await;
    assert_eq!(shop.as_page(&[order(&token, "2", 2)]).await, ALL_ACCEPTED);
    shop.visitor_buys("eve", 4).await;
    shop.alloy(&[], json!({})).await;

    let ad = shop.ads("v", json!({})).await[0].clone();
    shop.get(&format!("{}&gmv=8", ad["events"][0]["url"].as_str().unwrap())).await;

    let rows = shop.rows("groupBy=source", &["source", "siteName", "proposed", "impressions", "revenue"]).await;
    let expected = json!([
        ["server", null, 1, 1, 1],
        ["token", "Web", 1, 1, 2],
        ["anonymous", "Web", 1, 1, 4],
        ["anonymous", "Alloy", 1, 0, 0],
        ["anonymous", "Kevel", 2, 1, 8],
    ]);
    assert_eq!(rows, expected);

    for (query, revenue) in [("", 15), ("source=anonymous", 12), ("siteId=Web", 6), ("source=token&siteId=Web", 2)] {
        assert_eq!(shop.rows(query, &["revenue"]).await, json!([[revenue]]), "{query}");
    }

    let mut conversions = records(&shop.node, "outcome").await;
    conversions.retain(|record| record["outcome"] == "conversion");
    conversions.sort_by_key(|record| record["revenue"].as_i64());
    let sites = shop.node.ok("GET", "/api/v1/sites", "").await;
    let [web, kevel] = [0, 2].map(|place| &sites["items"][place]["id"]);
    assert_eq!(
        columns(&conversions, &["source", "siteId"]),
        json!([["server", null], ["token", web], ["anonymous", web], ["anonymous", kevel]])
    );

    let propositions = records(&shop.node, "proposition").await;
    assert_eq!(propositions.iter().filter(|record| record["siteId"] == *kevel).count(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_servers_correction_and_refund_change_the_row_of_the_page_that_claimed_the_order() {
    let shop = Shop::tracking(json!([])).await;
    shop.visitor_buys("eve", 80).await;
    shop.node.clock.advance(Duration::from_hours(24));

    let without_offer = track("visitor:web:eve", "Order Completed", json!({"order_id": "eve", "total": 70}));
    assert_eq!(shop.as_server(&[without_offer, refund("visitor:web:eve", "eve", 20)]).await, ALL_ACCEPTED);
    assert_eq!(
        shop.rows("groupBy=day,source", &SUMS).await,
        json!([["anonymous", 1, 0, 80], ["anonymous", 0, 1, -30]])
    );

    let outcomes = records(&shop.node, "outcome").await;
    assert_eq!(
        columns(&outcomes[outcomes.len() - 1..], &["outcome", "day", "source", "sourceDay"]),
        json!([["refund", "2026-06-02", "anonymous", "2026-06-01"]])
    );
}

#[tokio::test(start_paused = true)]
async fn an_order_moves_to_the_server_that_confirms_it_and_its_cost_returns_to_the_row_that_paid() {
    let shop = Shop::tracking(json!([])).await;
    let budget = json!({"budget": {"maxDailyBudget": 100, "costPerAction": 2, "countOn": "conversion"}});
    shop.node.ok("PUT", "/api/v1/offers/Bike?wait=all", &budget.to_string()).await;
    let sums = async || shop.rows("groupBy=source&offerId=Bike", &["source", "conversions", "revenue", "spend"]).await;

    shop.visitor_buys("eve", 80).await;
    assert_eq!(shop.as_server(&[order("visitor:web:eve", "eve", 70)]).await, ALL_ACCEPTED);
    assert_eq!(sums().await, json!([["server", 1, 70, 0], ["anonymous", 0, 0, 2]]));

    assert_eq!(shop.as_server(&[refund("visitor:web:eve", "eve", 70)]).await, ALL_ACCEPTED);
    assert_eq!(sums().await, json!([["server", 1, 0, 0], ["anonymous", 0, 0, 0]]));
}

#[tokio::test(start_paused = true)]
async fn a_merge_withdraws_the_pages_copy_of_an_order_whichever_came_first() {
    for is_page_first in [true, false] {
        let shop = Shop::tracking(json!([])).await;
        for is_page in [is_page_first, !is_page_first] {
            match is_page {
                true => shop.visitor_buys("eve", 80).await,
                false => assert_eq!(shop.as_server(&[order("ann", "eve", 70)]).await, ALL_ACCEPTED),
            }
            shop.node.clock.advance(Duration::from_secs(1));
        }

        shop.node.ok("POST", "/api/v1/profiles/ann/merge", r#"{"from": "visitor:web:eve"}"#).await;
        assert_eq!(shop.rows("groupBy=source", &SUMS).await, json!([["server", 1, 0, 70], ["anonymous", 0, 0, 0]]));
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_takes_no_revenue_from_the_offer_that_a_server_names() {
    let shop = Shop::tracking(json!([])).await;
    shop.visitor_buys("eve", 80).await;

    let book = json!({"order_id": "eve", "total": 80, "promotion_id": "Book"});
    assert_eq!(shop.as_server(&[track("visitor:web:eve", "Order Completed", book)]).await, ALL_ACCEPTED);
    assert_eq!(
        shop.rows("groupBy=offer,source", &["offerName", "source", "revenue"]).await,
        json!([["Bike", "anonymous", 0], ["Book", "server", 80]])
    );
}

#[tokio::test(start_paused = true)]
async fn a_dropped_day_leaves_the_reports_with_its_later_refunds_and_can_return() {
    let shop = Shop::tracking(json!([])).await;
    // The clock starts at midnight in Auckland, where it is June 2.
    shop.node.ok("PUT", "/api/v1/settings?wait=all", r#"{"timeZone": "Pacific/Auckland"}"#).await;
    for (visitor, total) in [("forged", 100), ("merged", 90), ("confirmed", 1)] {
        shop.visitor_buys(visitor, total).await;
    }

    let token = shop.token("Web", json!({})).await;
    shop.show_bike(json!({"customer": token})).await;
    assert_eq!(shop.as_page(&[order(&token, "signed", 2)]).await, ALL_ACCEPTED);
    let ad = shop.ads("v", json!({})).await[0].clone();
    shop.get(&format!("{}&gmv=4", ad["events"][0]["url"].as_str().unwrap())).await;

    let dropped = json!({"droppedReports": [{"from": "2026-06-02", "to": "2026-06-02", "source": "anonymous"}]});
    shop.node.ok("PUT", "/api/v1/sites/Web?wait=all", &dropped.to_string()).await;
    assert_eq!(shop.rows("", &["conversions", "revenue"]).await, json!([[2, 6]]));

    shop.node.clock.advance(Duration::from_hours(24));
    shop.visitor_buys("later", 8).await;
    shop.node.ok("POST", "/api/v1/profiles/bob/merge", r#"{"from": "visitor:web:merged"}"#).await;
    let of_server = [
        refund("visitor:web:forged", "forged", 100),
        refund("bob", "merged", 40),
        order("visitor:web:confirmed", "confirmed", 1),
    ];
    assert_eq!(shop.as_server(&of_server).await, ALL_ACCEPTED);

    let second_day = async || shop.rows("from=2026-06-03&groupBy=source", &SUMS).await;
    assert_eq!(second_day().await, json!([["server", 1, 0, 1], ["anonymous", 1, 0, 8]]));
    assert_eq!(shop.node.ok("GET", "/api/v1/reports", "").await["droppedDays"], json!(["2026-06-02", "2026-06-03"]));

    shop.node.ok("PUT", "/api/v1/sites/Web?wait=all", r#"{"droppedReports": []}"#).await;
    assert_eq!(second_day().await, json!([["server", 1, 0, 1], ["anonymous", 0, 2, 8 - 100 - 40 - 1]]));
    assert_eq!(shop.rows("", &["conversions", "revenue"]).await, json!([[6, 50 + 1 + 2 + 4 + 8]]));
}

#[tokio::test(start_paused = true)]
async fn the_settings_drop_any_source_and_the_spend_stays_that_of_the_budget() {
    let shop = Shop::tracking(json!([])).await;
    let budget = json!({"budget": {"maxDailyBudget": 100, "costPerAction": 2, "countOn": "impression"}});
    shop.node.ok("PUT", "/api/v1/offers/Bike?wait=all", &budget.to_string()).await;
    shop.visitor_buys("eve", 80).await;
    let book = json!({"order_id": 1, "total": 5, "promotion_id": "Book"});
    assert_eq!(shop.as_server(&[track("ann", "Order Completed", book)]).await, ALL_ACCEPTED);

    for (source, expected) in [(json!("server"), [1, 80, 2]), (json!("anonymous"), [1, 5, 2]), (Value::Null, [0, 0, 2])]
    {
        let dropped = json!({"droppedReports": [{"from": "2026-05-01", "to": "2026-06-01", "source": source}]});
        shop.node.ok("PUT", "/api/v1/settings?wait=all", &dropped.to_string()).await;
        assert_eq!(shop.rows("", &["impressions", "revenue", "spend"]).await, json!([expected]), "{source}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_admin_drops_days_with_an_audit_entry_and_no_deletion_brings_them_back() {
    let shop = Shop::plain().await;
    let dropping =
        |to: &str, source: &str| json!({"droppedReports": [{"from": "2026-06-01", "to": to, "source": source}]});
    let valid = dropping("2026-06-01", "token");

    for path in ["/api/v1/settings", "/api/v1/sites/Web"] {
        assert_eq!(shop.node.call_as(Role::Editor, "PUT", path, &valid.to_string()).await.status, 403);
        let backward = shop.node.call("PUT", path, &dropping("2026-05-31", "token").to_string()).await;
        assert_eq!(backward.pointers(), ["/droppedReports/0/to"]);

        shop.node.ok("PUT", path, &valid.to_string()).await;
        let trail = shop.node.ok("GET", "/api/v1/audit", "").await;
        assert_eq!(
            trail["items"].as_array().unwrap().last().unwrap()["after"]["droppedReports"],
            valid["droppedReports"]
        );
    }

    let of_server = shop.node.call("PUT", "/api/v1/sites/Web", &dropping("2026-06-01", "server").to_string()).await;
    assert_eq!(of_server.pointers(), ["/droppedReports/0/source"]);
    assert_eq!(shop.node.call("DELETE", "/api/v1/sites/Web?force=true", "").await.status, 409);
}

/// Opens a shop with an experiment in the flow `test`, and returns the id of a model.
async fn uplift_shop() -> (Shop, String) {
    let shop = Shop::tracking(json!([])).await;
    let nodes = json!([{"id": "all", "type": "inventory", "phase": 1, "position": 0, "config": {}}]);
    let flow =
        json!({"version": 2, "nodes": nodes, "flowConfig": {"experiment": {"enabled": true, "holdoutPercent": 0}}});
    shop.node.create("decision-flows", &json!({"key": "test", "name": "Test", "draftConfig": flow}).to_string()).await;
    shop.node.ok("POST", "/api/v1/decision-flows/publish", r#"{"id": "test"}"#).await;
    let model = shop.node.create("algorithm-models", r#"{"name": "plain", "modelType": "thompson_bandit"}"#).await;
    (shop, model)
}

#[tokio::test(start_paused = true)]
async fn uplift_leaves_out_the_conversions_of_dropped_days() {
    let (shop, model) = uplift_shop().await;
    let decide = async |customer: &str| {
        let body = json!({"customerId": customer, "decisionFlowKey": "test", "limit": 1});
        shop.node.ok("POST", "/api/v1/recommend", &body.to_string()).await["decisions"][0]["offerId"].take()
    };
    for customer in ["visitor:web:forged", "visitor:web:confirmed"] {
        decide(customer).await;
    }
    let offer = decide("ann").await;

    // The conversions come a day after the enrollments.
    shop.node.clock.advance(Duration::from_hours(24));
    shop.visitor_buys("forged", 100).await;
    shop.visitor_buys("confirmed", 1).await;
    let confirmation = track("visitor:web:confirmed", "Order Completed", json!({"order_id": "confirmed", "total": 1}));
    assert_eq!(shop.as_server(&[confirmation]).await, ALL_ACCEPTED);
    let conversion = json!({"customerId": "ann", "offerId": offer, "outcome": "conversion", "idempotencyKey": "1"});
    shop.node.ok("POST", "/api/v1/respond", &conversion.to_string()).await;

    let check = async || {
        let day = |source| json!([{"from": "2026-06-02", "to": "2026-06-02", "source": source}]);
        for (days, converted) in [(day("anonymous"), 2), (day("server"), 1), (json!([]), 3)] {
            shop.node.ok("PUT", "/api/v1/settings?wait=all", &json!({"droppedReports": days}).to_string()).await;
            tokio::time::sleep(Duration::from_secs(3)).await;

            let uplift = shop.node.ok("GET", &format!("/api/v1/algorithm-models/{model}/uplift"), "").await;
            let arm = &uplift["overall"]["treatment"];
            assert_eq!([&arm["customers"], &arm["converted"]], [3, converted], "{days}");
        }
    };
    check().await;

    // By now the evidence is summed by month.
    shop.node.clock.advance(Duration::from_hours(24 * 60));
    check().await;
}

#[tokio::test(start_paused = true)]
async fn uplift_and_experiments_agree_on_who_has_converted_whichever_days_are_dropped() {
    let (shop, model) = uplift_shop().await;
    let customers = ["a", "b", "c", "d", "e", "f"];
    for customer in customers {
        let body = json!({"customerId": format!("visitor:web:{customer}"), "decisionFlowKey": "test", "limit": 1});
        shop.node.ok("POST", "/api/v1/recommend", &body.to_string()).await;
    }

    // Each customer's reports on three days. An order keeps the day of its most trusted source's first report.
    let histories = [
        ["page 1", "page 2", "page 3"],
        ["page 1", "server 1", "server 1"],
        ["server 1", "page 2", "outcome"],
        ["page 1", "merge", "server 2"],
        ["outcome", "merge", "outcome"],
        ["page 1", "merge", "server 1"],
    ];
    for day in 0..3 {
        shop.node.clock.advance(Duration::from_hours(24));
        for (customer, history) in customers.into_iter().zip(histories) {
            let id = format!("visitor:web:{customer}");
            match history[day].split_once(' ') {
                Some(("page", number)) => {
                    shop.show_bike(json!({"visitor": customer})).await;
                    assert_eq!(shop.as_page(&[order(customer, number, 1)]).await, ALL_ACCEPTED);
                }
                Some((_, number)) => assert_eq!(shop.as_server(&[order(&id, number, 1)]).await, ALL_ACCEPTED),
                None if history[day] == "merge" => {
                    // One of these customers is on another shard.
                    for (from, into) in (0..4).map(|turn| (turn, turn + 1)) {
                        let from = if from == 0 { id.clone() } else { format!("{customer}{from}") };
                        let path = format!("/api/v1/profiles/{customer}{into}/merge");
                        shop.node.ok("POST", &path, &json!({"from": from}).to_string()).await;
                    }
                }
                None => {
                    let body = json!({"customerId": id, "offerId": "Bike", "outcome": "conversion",
                        "idempotencyKey": day.to_string()});
                    shop.node.ok("POST", "/api/v1/respond", &body.to_string()).await;
                }
            }
        }
    }

    let origins = ["2026-06-02", "2026-06-03", "2026-06-04"].map(|day| [(day, "anonymous"), (day, "server")]).concat();
    for subset in 0..1 << origins.len() {
        let dropped = origins.iter().enumerate().filter(|(place, _)| subset >> place & 1 == 1);
        let days =
            Value::from_iter(dropped.map(|(_, (day, source))| json!({"from": day, "to": day, "source": source})));
        shop.node.ok("PUT", "/api/v1/settings?wait=all", &json!({"droppedReports": days}).to_string()).await;
        tokio::time::sleep(Duration::from_secs(3)).await;

        let results = shop.node.ok("GET", "/api/v1/experiments/test/results?outcome=conversion", "").await;
        let uplift = shop.node.ok("GET", &format!("/api/v1/algorithm-models/{model}/uplift"), "").await;
        assert_eq!(uplift["overall"]["treatment"]["converted"], results["arms"]["treatment"]["converted"], "{days}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_puts_no_revenue_into_the_row_of_a_server_that_sent_no_total() {
    for is_page_first in [true, false] {
        let shop = Shop::tracking(json!([])).await;
        let token = shop.token("Web", json!({})).await;
        shop.show_bike(json!({"customer": token})).await;

        for is_page in [is_page_first, !is_page_first] {
            let without_total = track("ann", "Order Completed", json!({"order_id": "1", "promotion_id": "Bike"}));
            let answer = match is_page {
                true => shop.as_page(&[order(&token, "1", 20)]).await,
                false => shop.as_server(&[without_total]).await,
            };
            assert_eq!(answer, ALL_ACCEPTED);
        }
        assert_eq!(shop.rows("source=server", &["conversions", "revenue"]).await, json!([[1, 0]]));
        assert_eq!(shop.rows("", &["conversions", "revenue"]).await, json!([[1, 0]]));
    }
}

#[tokio::test(start_paused = true)]
async fn an_erased_order_of_a_page_never_hides_a_servers_report() {
    let shop = Shop::tracking(json!([])).await;
    shop.visitor_buys("eve", 80).await;
    let invented = track("eve", "Order Completed", json!({"order_id": "next", "total": 1}));
    assert_eq!(shop.as_page(&[invented]).await, ALL_ACCEPTED);
    shop.node.ok("DELETE", "/api/v1/profiles/visitor:web:eve", "").await;
    shop.node.clock.advance(Duration::from_secs(60));

    let refused = shop.as_server(&[order("visitor:web:eve", "eve", 70)]).await;
    assert!(refused[0].contains("was erased"), "{refused:?}");

    assert_eq!(shop.as_server(&[order("bob", "eve", 70)]).await, ALL_ACCEPTED);
    let merged = shop.node.call("POST", "/api/v1/profiles/bob/merge", r#"{"from": "visitor:web:eve"}"#).await;
    assert_eq!(merged.status, 409, "a merge cannot bring that report either");

    let real = json!({"customerId": "visitor:web:eve", "offerId": "Bike", "outcome": "conversion", "orderId": "next",
        "conversionValue": 50, "idempotencyKey": "1"});
    shop.node.ok("POST", "/api/v1/respond", &real.to_string()).await;
    assert_eq!(shop.rows("groupBy=source", &SUMS).await, json!([["server", 2, 0, 120], ["anonymous", 1, 0, 80]]));
}

#[tokio::test(start_paused = true)]
async fn an_order_of_a_device_counts_once_after_the_erasure_of_its_user() {
    for (is_from_page, has_next_user) in [(true, false), (true, true), (false, true)] {
        let shop = Shop::tracking(json!([])).await;
        let device = r#"{"from": "visitor:web:eve"}"#;
        let report = json!({"customerId": "visitor:web:eve", "offerId": "Bike", "outcome": "conversion",
            "orderId": "eve", "conversionValue": 80, "idempotencyKey": "1"});
        if is_from_page {
            shop.visitor_buys("eve", 80).await;
        } else {
            assert_eq!(shop.as_server(&[order("visitor:web:eve", "eve", 80)]).await, ALL_ACCEPTED);
        }

        shop.node.ok("POST", "/api/v1/profiles/ann/merge", device).await;
        shop.node.ok("DELETE", "/api/v1/profiles/ann", "").await;
        shop.node.clock.advance(Duration::from_secs(60));
        if has_next_user {
            shop.node.ok("POST", "/api/v1/profiles/ben/merge", device).await;
        }

        assert_eq!(shop.node.call("POST", "/api/v1/respond", &report.to_string()).await.status, 400);
        assert_eq!(shop.rows("", &["conversions", "revenue"]).await, json!([[1, 80]]), "{is_from_page}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_page_dates_an_order_back_only_as_far_as_its_server_does() {
    for (timestamp, expected) in [("2026-06-01T12:01:00Z", 1), ("2026-06-01T12:00:00Z", 0)] {
        let shop = Shop::tracking(json!([])).await;
        let announced = track("eve", "Order Completed", json!({"order_id": "1", "total": 1}));
        assert_eq!(shop.as_page(&[announced]).await, ALL_ACCEPTED);

        shop.node.clock.advance(Duration::from_secs(30));
        shop.show_bike(json!({"visitor": "eve"})).await;
        shop.node.clock.advance(Duration::from_secs(30));

        let products = json!({"order_id": "1", "total": 70, "products": [{"product_id": "Bike"}]});
        let mut real = track("visitor:web:eve", "Order Completed", products);
        real["timestamp"] = json!(timestamp);
        assert_eq!(shop.as_server(&[real]).await, ALL_ACCEPTED);
        assert_eq!(shop.rows("offerId=Bike", &["conversions"]).await, json!([[expected]]), "{timestamp}");
    }
}
