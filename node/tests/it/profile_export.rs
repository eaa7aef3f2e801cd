//! `proffer export profiles`, and the import of its files into an empty node.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use crate::imports::Shop;
use crate::nodes::{eventually, insist, retry};
use crate::process::Node;

/// More customers than fit into one page.
const CUSTOMERS: usize = 1_500;

/// Copies the catalog and the customers of `source` into a new node.
fn copy_of(source: &Shop) -> Shop {
    let copy = Shop::start();
    source.run("proffer catalog export > catalog.json").expect("exported");
    let import = "proffer catalog apply catalog.json --publish && proffer import out/* --skip-erased";
    source.run(&format!("PROFFER_URL={}; {import}", copy.node.url)).expect("imported");
    copy
}

fn lines(shop: &Shop, file: &str) -> Vec<Value> {
    shop.read(file).lines().map(|line| serde_json::from_str(line).expect("a line is JSON")).collect()
}

fn ids(lines: &[Value]) -> Vec<&str> {
    lines.iter().map(|line| line["customerId"].as_str().expect("an id")).collect()
}

async fn crowd(count: usize, padding: usize) -> Shop {
    let shop = Shop::start();
    let profile = |number| json!({"customerId": format!("c{number}"), "attributes": {format!("a{}", number % 7): number, "p": "x".repeat(padding)}});
    let profiles: Vec<Value> = (0..count).map(profile).collect();
    shop.node.client().post("/import", &json!({"profiles": profiles})).await.expect("imported");
    shop
}

/// Exports through a proxy, which runs `between` before it passes on the request for the second page of profiles.
/// If `between` returns false, the proxy breaks that answer off.
async fn export_with(shop: &Shop, between: impl AsyncFnOnce() -> bool) -> Result<String, String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("an address");
    let command = format!("proffer export profiles out --history --url http://{address}");
    let mut between = Some(between);
    let proxy = async {
        loop {
            let mut stream = BufReader::new(listener.accept().await.expect("a connection").0);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.expect("a request") > 0 {}
            let Some(path) = head.split(' ').nth(1) else { continue };
            let is_whole = match between.take_if(|_| path.contains("/profiles?") && path.contains("&cursor")) {
                Some(between) => between().await,
                None => true,
            };
            let request = reqwest::Client::new().get(format!("{}{path}", shop.node.url));
            let answer = request.header("X-API-Key", "proffer-dev-key").send().await.expect("the node answers");
            let status = answer.status();
            let body = answer.bytes().await.expect("a body");
            let head = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
            let sent = &body[..if is_whole { body.len() } else { body.len() / 2 }];
            stream.write_all(&[head.as_bytes(), sent].concat()).await.expect("the client reads");
        }
    };
    let mut process = tokio::process::Command::from(shop.command(&command));
    let output = tokio::select! {
        output = process.output() => output.expect("the shell runs"),
        () = proxy => unreachable!("the proxy never ends"),
    };
    assert!(between.is_none(), "there was no second page");
    Shop::result_of(output)
}

#[tokio::test]
async fn a_round_trip_keeps_attributes_segments_rows_and_opt_outs() {
    let source = Shop::start();
    let client = source.node.client();
    let fields = json!([{"name": "id", "dataType": "text", "isUnique": true}, {"name": "tier", "dataType": "text"}]);
    let attributes = json!({"zip": "01067", "digits": "42", "age": 42, "third": 0.300_000_000_000_000_04, "large": 1e22, "vip": true,
        "word": "null", "empty": "", "day": "2026-01-02", "list": [1, "1", null, []], "object": {"a": {"b": "ü\n\""}}});
    let stores: Vec<Value> = (0..1_001).map(|number| json!({"id": format!("s&{number}"), "tier": "east"})).collect();
    let data = json!({
        "channels": [{"name": "web"}],
        "offers": [{"name": "A", "status": "active"}],
        "schemas": [{"name": "crm", "fields": fields}, {"name": "a.b/c", "fields": fields},
            {"name": "stores", "entityType": "reference", "fields": fields}],
        "profiles": [{"customerId": "ann", "attributes": attributes, "segments": ["Gold", "a|b"]},
            {"customerId": "visitor:shop:1", "attributes": {"device": "phone"}},
            {"customerId": "old", "segments": ["new"]}, {"customerId": "erased", "attributes": {"age": 1}}],
        "rows:crm": [{"id": "ann", "tier": "gold"}, {"id": "old", "tier": "iron"}, {"id": "erased", "tier": "tin"}],
        "rows:a.b/c": [{"id": "only-row", "tier": null}],
        "rows:stores": stores,
        "opt-outs": [{"customerId": "ann", "scope": "offer", "id": "A"}, {"customerId": "visitor:shop:2"},
            {"customerId": "old", "scope": "channel", "id": "web"}, {"customerId": "erased"}],
    });
    client.post("/import", &data).await.unwrap();
    client.post("/profiles/bob/merge", &json!({"from": "old"})).await.unwrap();
    client.call(hyper::Method::DELETE, "/api/v1/profiles/erased", &Value::Null).await.unwrap();

    let output = source.run("proffer export profiles out").unwrap();
    assert!(output.contains("out/rows:stores.ndjson: lines written: 1001") && !output.contains("warning"), "{output}");
    assert_eq!(ids(&lines(&source, "out/profiles.visitors.ndjson")), ["visitor:shop:1"]);
    assert!(source.run("proffer import out/*").unwrap_err().contains("--skip-erased"));

    let copy = copy_of(&source);
    assert_eq!(copy.profile("ann").await["attributes"], attributes);
    for customer in ["ann", "only-row", "visitor:shop:1", "visitor:shop:2"] {
        let profile = source.profile(customer).await;
        assert!(profile.is_object(), "{customer}");
        assert_eq!(copy.profile(customer).await, profile);
    }
    let mut bob = source.profile("bob").await;
    bob["rows"]["crm"]["id"] = json!("bob");
    assert_eq!(bob.as_object_mut().unwrap().remove("mergedIds"), Some(json!(["old"])), "aliases need --history");
    assert_eq!(copy.profile("bob").await, bob);
    assert!(!copy.offers_to("old").await && copy.offers_to("stranger").await);
    assert!(copy.profile("erased").await.is_null());
    let client = copy.node.client();
    assert!(client.get("/profiles/visitor:shop:1/export").await.unwrap()["lastVisitAt"].is_string());
    assert_eq!(client.get("/schemas/stores/rows/s%26999").await.unwrap()["tier"], "east");
    assert!(source.run("proffer export profiles out").unwrap_err().contains("already exists"));
}

#[test]
fn the_export_of_an_empty_tenant_can_be_imported() {
    let source = Shop::start();
    source.run("proffer export profiles out/").unwrap();
    copy_of(&source);
}

#[tokio::test]
async fn shards_that_split_between_two_pages_lose_and_repeat_nobody() {
    let shop = crowd(CUSTOMERS, 0).await;
    let split = async || shop.run("proffer cluster scale --shards 3 && proffer cluster wait").is_ok();
    export_with(&shop, split).await.unwrap();
    let exported = lines(&shop, "out/profiles.ndjson");
    assert_eq!((exported.len(), BTreeSet::from_iter(ids(&exported)).len()), (CUSTOMERS, CUSTOMERS));
}

#[tokio::test]
async fn large_profiles_end_a_page_early_and_an_erased_last_id_loses_nobody() {
    let shop = crowd(120, 60_000).await;
    let client = shop.node.client();
    let page = insist(async || client.get("/profiles").await).await;
    let first = ids(page["items"].as_array().unwrap());
    assert!(first.len() < 120);
    shop.run("proffer export profiles whole").unwrap();
    let exported = lines(&shop, "whole/profiles.ndjson");
    assert_eq!((exported.len(), BTreeSet::from_iter(ids(&exported)).len()), (120, 120));
    let path = format!("/api/v1/profiles/{}", first.last().unwrap());
    let erase = async || retry(async || client.call(hyper::Method::DELETE, &path, &Value::Null).await).await.is_ok();
    let output = export_with(&shop, erase).await.unwrap();
    assert!(output.contains("customers erased during the export: 1"), "{output}");
    assert_eq!(BTreeSet::from_iter(ids(&lines(&shop, "out/profiles.ndjson"))).len(), 120);
}

#[tokio::test]
async fn a_merge_into_a_customer_who_was_already_read_loses_nothing() {
    let shop = crowd(CUSTOMERS, 0).await;
    let client = shop.node.client();
    let first = insist(async || client.get("/profiles").await).await;
    let path = format!("/profiles?cursor={}", first["nextCursor"].as_str().unwrap());
    let second = insist(async || client.get(&path).await).await;
    let [into, from] = [&first, &second].map(|page| page["items"][0]["customerId"].as_str().unwrap());
    client.put(&format!("/profiles/{from}"), &json!({"attributes": {"moved": true}})).await.unwrap();

    let metric = json!({"name": "spent", "aggregation": "sum", "events": ["buy"]});
    let purchase = |id, value| json!({"customerId": id, "timestamp": "2026-01-01", "type": "buy", "value": value});
    let past = json!({"behavioral-metrics": [metric], "history": [purchase(into, 5), purchase(from, 80)]});
    client.post("/import?wait=all", &past).await.unwrap();

    let merge = async || client.post(&format!("/profiles/{into}/merge"), &json!({"from": from})).await.is_ok();
    export_with(&shop, merge).await.unwrap();
    let copy = copy_of(&shop).profile(into).await;
    assert_eq!([&copy["attributes"]["moved"], &copy["metrics"]["spent"]], [&json!(true), &json!(85)]);
}

#[tokio::test]
async fn a_customer_who_was_merged_just_before_the_export_is_written_once() {
    let shop = crowd(2, 0).await;
    shop.node.client().post("/profiles/c0/merge", &json!({"from": "c1"})).await.unwrap();

    shop.run("proffer export profiles out --history").unwrap();
    assert_eq!(ids(&lines(&shop, "out/profiles.ndjson")), ["c0"]);
}

#[tokio::test]
async fn a_broken_connection_leaves_no_files() {
    let shop = crowd(CUSTOMERS, 0).await;
    let refusal = export_with(&shop, async || false).await.unwrap_err();
    assert!(refusal.contains("nothing was exported") && refusal.contains("broke"), "{refusal}");
    assert_eq!(shop.run("echo *").unwrap(), "*\n");
}

#[tokio::test]
async fn caps_go_on_after_an_export_with_history() {
    let source = Shop::start();
    let client = source.node.client();
    let caps = json!([{"scope": "profile", "limit": 3}, {"scope": "profile", "limit": 1, "countOn": "click"}]);
    let catalog = json!({"channels": [{"name": "web"}], "offers": [{"name": "A", "status": "active", "caps": caps}]});
    client.post("/import?wait=all", &catalog).await.unwrap();
    let seen = |customer: &str, times| format!("{customer},2025-12-24,impression,A,web\n").repeat(times);
    let history = format!("customerId,timestamp,outcome,offerId,channel\n{}{}", seen("ann", 3), seen("bob", 2));
    source.import("history.csv", &history).unwrap();
    let click = json!({"customerId": "cy", "offerId": "A", "outcome": "click", "idempotencyKey": "1"});
    client.post("/respond", &click).await.unwrap();

    source.run("proffer export profiles out --history").unwrap();
    let refusal = source.run("proffer import out/*").unwrap_err();
    assert!(refusal.contains("which has already counted it") && refusal.contains("nothing was written"), "{refusal}");
    let copy = copy_of(&source);
    for (customer, is_offered) in [("ann", false), ("bob", true), ("cy", false)] {
        assert_eq!([source.offers_to(customer).await, copy.offers_to(customer).await], [is_offered; 2], "{customer}");
    }

    let removal = "customerId,timestamp,outcome,offerId,channel,deleted\nann,2025-12-24,impression,A,web,true\n";
    source.import("history.csv", removal).unwrap();
    assert!(source.offers_to("ann").await);
}

#[tokio::test]
async fn personal_codes_survive_a_move_and_a_restore_with_their_owners_and_states() {
    let source = Shop::start();
    let catalog = json!({
        "offers": [{"name": "Gift", "status": "active"}],
        "code-pools": [{"name": "Gift cards", "offerId": "Gift", "kind": "generated"}],
    });
    source.node.client().post("/import?wait=all", &catalog).await.expect("the catalog is valid");
    let client = source.node.client();
    let mut generated = Value::Null;
    let gets_code = async || {
        let answer = insist(async || client.post("/recommend", &json!({"customerId": "ann"})).await).await;
        generated = answer["decisions"][0]["promotion"]["code"].clone();
        generated.is_string()
    };
    eventually("Ann gets a code", gets_code).await;
    let generated = generated.as_str().expect("a code");

    source.write("bad.csv", "code,customerId\nFREE-1,\nA B,ann\n");
    let refusal = source.run("proffer codes import 'Gift cards' bad.csv").unwrap_err();
    assert!(refusal.contains("line 2 is free") && refusal.contains("line 3 must have"), "{refusal}");

    source.write("old.csv", "code,customerId,state\nOLD-1,\" Bob, \"\"B\"\"\",\nOLD-2,cat,redeemed\nOLD-3,dan,\n");
    source
        .run("proffer codes import 'Gift cards' old.csv && proffer codes revoke 'Gift cards' old-3")
        .expect("changed");
    source.run("proffer export profiles out && proffer codes export 'Gift cards' codes.csv").expect("exported");
    let exported = source.read("codes.csv");
    let imported = "OLD-1,\" Bob, \"\"B\"\"\",given\nOLD-3,,revoked\nOLD-2,cat,redeemed\n";
    assert_eq!(exported, format!("code,customerId,state\n{generated},ann,given\n{imported}"));

    let copy = copy_of(&source);
    copy.write("codes.csv", &exported);
    copy.run("proffer codes import 'Gift cards' codes.csv").expect("imported");

    let root = tempfile::tempdir().expect("a temporary directory");
    let data = root.path().join("restored");
    let restore = format!("proffer backup create b && proffer backup restore b --data {} --shards 3", data.display());
    source.run(&restore).expect("restored");
    let restored = Node::start(Some(&data));

    for node in [&copy.node, &restored] {
        let codes = |line: &str| source.run(&format!("proffer codes {line} --url {}", node.url)).expect(line);
        let client = node.client();
        let check = json!({"customerId": "ann", "code": generated, "cartId": "1"});
        assert_eq!(insist(async || client.post("/redemptions/check", &check).await).await["valid"], true);

        codes("export 'Gift cards' again.csv");
        let again = source.read("again.csv");
        assert_eq!(again.lines().collect::<BTreeSet<_>>(), exported.lines().collect::<BTreeSet<_>>());
        assert_eq!(codes("lookup old-2").trim(), r#"OLD-2: redeemed, customer "cat", pool "Gift cards""#);
    }
}
