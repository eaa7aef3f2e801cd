//! `proffer compare` against a real node.

use std::io::Write;
use std::process::Stdio;

use serde_json::{Value, json};

use crate::imports::Shop;
use crate::nodes::eventually;

/// Starts a node at which `rich` gets Gold, Bike and Book, and everybody else gets Bike and Book.
async fn shop() -> Shop {
    let shop = Shop::start();
    let caps = json!([{"scope": "profile", "limit": 1}, {"scope": "global", "limit": 100_000}]);
    let catalog = json!({
        "settings": {"tracePercent": 100},
        "channels": [{"name": "web"}],
        "offers": [{"name": "Gold", "status": "active", "priority": 90}, {"name": "Draft"},
            {"id": "bike", "name": "Bike", "status": "active", "priority": 60, "caps": caps},
            {"name": "Book", "status": "active", "priority": 30}],
        "qualification-rules": [{"name": "Big spenders", "scope": "offer", "scopeId": "Gold", "ruleType": "attribute_condition",
            "config": {"attribute": "spent", "operator": "gte", "value": 500}}],
        "profiles": [{"customerId": "rich", "attributes": {"spent": 900}}, {"customerId": "ann", "attributes": {"spent": 4}}],
    });
    let client = shop.node.client();
    client.post("/import?wait=all", &catalog).await.expect("the catalog is valid");
    // The shard gets its first units of the global cap in the background.
    let request = json!({"customerId": "ann"});
    let has_units = async || client.post("/simulate", &request).await.expect("a decision")["count"] == 2;
    eventually("the shard has units", has_units).await;
    shop
}

fn line(customer: &str, limit: u32, offers: &[&str]) -> String {
    let request =
        json!({"customerId": customer, "channel": "web", "limit": limit, "trace": true, "supersedes": "old-7"});
    format!("{}\n", json!({"request": request, "offers": offers}))
}

fn report(shop: &Shop) -> Value {
    serde_json::from_str(&shop.read("report.json")).expect("the report is JSON")
}

#[tokio::test]
async fn differences_are_grouped_by_reason_and_nothing_is_recorded() {
    let shop = shop().await;
    let lines = [
        line("ann", 2, &["bike", "Book"]),
        line("ann", 2, &["Bike", "Book"]),
        line("ann", 2, &["Book", "Bike"]),
        line("ann", 2, &["Gold", "Bike"]),
        line("stranger", 2, &["Gold", "Bike", "Book"]),
        line("rich", 1, &["Book"]),
        line("ann", 2, &["Bike", "Book", "Gone", "Lost", "Draft", "Bike"]),
        line("ann", 1, &[]),
    ];
    shop.write("old.ndjson", &lines.concat());
    shop.run("proffer compare old.ndjson --json --examples 2 > report.json").unwrap();
    let report = report(&shop);
    assert_eq!(
        json!([report["compared"], report["same"], report["otherOrder"], report["otherOffers"]]),
        json!([8, 2, 1, 5])
    );
    let summary = |group: &Value| json!([group["kind"], group["reason"], group["requests"], group["offers"]]);
    let expected = [
        json!(["missing", "qualification", 2, {"Gold": 2}]),
        json!(["missing", "duplicate", 1, {"Bike": 1}]),
        json!(["missing", "rank", 1, {"Book": 1}]),
        json!(["missing", "status", 1, {"Draft": 1}]),
        json!(["missing", "unknown_offer", 1, {"Gone": 1, "Lost": 1}]),
        json!(["added", "additional", 1, {"Bike": 1}]),
        json!(["added", "rank", 1, {"Gold": 1}]),
        json!(["added", "replacement", 1, {"Book": 1}]),
        json!(["order", "order", 1, {"Bike": 1}]),
    ];
    assert_eq!(report["groups"].as_array().unwrap().iter().map(summary).collect::<Vec<_>>(), expected);
    let rule = &report["groups"][0];
    assert_eq!(
        json!([rule["detail"], rule["examples"][0]["line"], rule["examples"][1]["line"]]),
        json!(["Big spenders", 4, 5])
    );
    let output = shop.run("proffer compare - < old.ndjson").unwrap();
    assert!(
        output.contains("2 (25.0 %) qualification: Big spenders") && output.contains("customer.spent is 4."),
        "{output}"
    );
    assert!(output.contains("a customer who has no profile") && output.contains("fatigueStrength"), "{output}");

    let client = shop.node.client();
    let log = client.get("/decision-log").await.unwrap();
    assert!(log["items"].as_array().unwrap().iter().all(|record| record["type"] == "watermark"), "{log}");
    assert_eq!(client.get("/traces").await.unwrap()["items"], json!([]));
    let budget = client.get("/offers/bike/budget").await.unwrap();
    assert_eq!(json!([budget["reserved"], budget["spent"]]), json!([0, 0]));
    assert!(shop.profile("stranger").await.is_null());
    let real = client.post("/recommend", &json!({"customerId": "ann", "channel": "web"})).await.unwrap();
    assert_eq!(real["decisions"][0]["offerName"], "Bike", "Ann's only use of the cap is still free");
}

#[tokio::test]
async fn invalid_lines_are_named_and_the_others_are_compared() {
    let shop = shop().await;
    let good = line("ann", 1, &["Bike"]);
    let long = format!("{}\n", "x".repeat(3 << 20));
    let invalid = [
        ("{\"request\":\n", "is not valid JSON"),
        (&long, "is longer than"),
        ("[]\n", "must be an object"),
        ("{\"offers\": []}\n", "/request: must be an object"),
        (&good.replace("[\"Bike\"]", "[7]"), "/offers: must list"),
        (&good.replace("\"offers\"", "\"at\":1,\"offers\""), "/at: unknown field"),
        (&good.replace("\"channel\"", "\"\\u001b\""), "/request/\\u{1b}: unknown field"),
        (&good.replace("web", "fax"), "/request/channel: channel \"fax\" does not exist"),
        (&good.replace("\"ann\"", "\"null\""), "/request/customerId: is a placeholder"),
    ];
    let text: String = invalid.iter().map(|(text, _)| *text).collect();
    shop.write("old.ndjson", &format!("\u{feff}{good}\r\n{text}{}", good.trim_end()));
    let output = shop.run("proffer compare old.ndjson --json > report.json").unwrap_err();
    let report = report(&shop);
    for (index, (_, fault)) in invalid.iter().enumerate() {
        assert!(output.contains(&format!("old.ndjson:{}: {fault}", index + 3)), "{fault}: {output}");
        assert_eq!(report["invalidLines"][index]["line"], index + 3);
    }
    assert_eq!(json!([report["same"], report["invalid"], report["stoppedAtLine"]]), json!([2, 9, null]));
}

#[tokio::test]
async fn a_refusal_that_is_not_the_lines_fault_stops_the_run() {
    let shop = shop().await;
    let key = shop.node.client().post("/api-keys", &json!({"name": "v", "roles": ["viewer"]})).await.unwrap();
    shop.write("old.ndjson", &line("ann", 1, &["Bike"]).repeat(9));
    let command = format!("proffer compare old.ndjson --json --key {} > report.json", key["key"].as_str().unwrap());
    assert!(shop.run(&command).unwrap_err().contains("customer-reader"));
    assert_eq!(json!([report(&shop)["stoppedAtLine"], report(&shop)["invalid"]]), json!([1, 0]));
}

#[tokio::test]
async fn a_compressed_stream_of_ever_new_offers_gives_a_report_of_bounded_size() {
    let shop = shop().await;
    let mut command = shop.command("proffer compare - --json > report.json");
    let mut process = command.stdin(Stdio::piped()).spawn().unwrap();
    let mut gzip = flate2::write::GzEncoder::new(process.stdin.take().unwrap(), flate2::Compression::fast());
    for number in 0..150 {
        gzip.write_all(line("ann", 1, &["Bike", &format!("Gone {number}")]).as_bytes()).unwrap();
    }
    drop(gzip.finish().unwrap());
    assert!(process.wait().unwrap().success());
    let group = &report(&shop)["groups"][0];
    let sizes = [group["offers"].as_object().unwrap().len(), group["examples"].as_array().unwrap().len()];
    assert_eq!(json!([group["requests"], group["unlisted"], sizes]), json!([150, 50, [100, 1]]));
}
