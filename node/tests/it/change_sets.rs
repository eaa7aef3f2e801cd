//! The change sets of `proffer catalog apply` and `proffer import`, and the order and consistency of exports.

use serde_json::{Value, json};

use crate::imports::Shop;

const EXPORT: &str = "proffer catalog export";

/// Returns the id of the change set that a command has printed.
fn set_in(output: &str) -> &str {
    let (_, rest) = output.split_once("ed the change set ").expect(output);
    rest.split([' ', '.']).next().expect("an id")
}

async fn key(shop: &Shop, role: &str) -> String {
    let issued = shop.node.client().post("/api-keys", &json!({"name": role, "roles": [role]})).await.expect("issued");
    issued["key"].as_str().expect("a key").to_owned()
}

/// Approves and publishes the draft whose address a command has printed.
async fn publish(shop: &Shop, output: &str) {
    assert!(output.contains("Nothing in it is live yet"), "{output}");
    assert!(output.contains(&format!("open {}/console", shop.node.url)), "{output}");

    let client = shop.node.client();
    let path = format!("/change-sets/{}", set_in(output));
    let body = json!({"hash": client.get(&path).await.expect("the draft")["hash"]});
    client.post(&format!("{path}/approve"), &body).await.expect("approved");
    client.post(&format!("{path}/publish?wait=all"), &body).await.expect("published");
}

#[tokio::test]
async fn a_file_restarts_a_metric_only_on_request() {
    let shop = Shop::offering_if("age", "gte", json!(18)).await;
    shop.node.client().post("/behavioral-metrics", &json!({"name": "visits", "events": ["visit"]})).await.unwrap();
    shop.write("catalog.json", r#"{"behavioral-metrics": [{"name": "visits", "events": ["login"]}]}"#);
    assert!(shop.run("proffer catalog apply catalog.json").is_err());

    let output = shop.run("proffer catalog apply catalog.json --restart").unwrap();
    assert!(output.contains("starts counting at 0"), "{output}");
}

#[tokio::test]
async fn a_file_that_cannot_be_reverted_says_so_beforehand() {
    let shop = Shop::offering_if("age", "gte", json!(18)).await;
    shop.node.client().post("/import", &json!({"offers": [{"id": "old", "name": "Sale"}]})).await.unwrap();
    shop.write("catalog.json", r#"{"offers": [{"id": "old", "name": "Ended"}, {"id": "new", "name": "Sale"}]}"#);

    for command in ["diff", "apply"] {
        let output = shop.run(&format!("proffer catalog {command} catalog.json")).unwrap();
        assert!(output.contains("cannot be reverted") && !output.contains("To revert it"), "{output}");
    }
}

#[tokio::test]
async fn the_revert_of_the_printed_set_undoes_a_file_and_its_pruning() {
    let shop = Shop::offering_if("age", "gte", json!(18)).await;
    shop.write("catalog.json", r#"{"channels": [{"name": "web"}], "offers": [{"name": "A", "priority": 7}]}"#);
    let before = shop.run(EXPORT).unwrap();

    let output = shop.run("proffer catalog apply catalog.json --prune").unwrap();
    assert!(output.contains("~ offers \"A\"") && output.contains("- qualification-rules \"rule\""), "{output}");
    assert!(shop.offers_to("stranger").await);

    let revert = format!("/change-sets/{}/revert", set_in(&output));
    assert!(output.contains(&revert), "{output}");
    shop.node.client().post(&format!("{revert}?wait=all"), &json!({})).await.unwrap();
    assert_eq!(shop.run(EXPORT).unwrap(), before);
}

#[tokio::test]
async fn a_drafter_compares_and_applies_a_file_under_approval() {
    let shop = Shop::offering_if("age", "gte", json!(18)).await;
    let arguments = format!("catalog.json --prune --key {}", key(&shop, "drafter").await);
    shop.node.client().put("/settings", &json!({"requireApproval": true})).await.unwrap();
    shop.write("catalog.json", r#"{"channels": [{"name": "web"}], "offers": [{"name": "A"}]}"#);
    let diff = shop.run(&format!("proffer catalog diff {arguments}")).unwrap();
    assert!(diff.starts_with("- qualification-rules \"rule\"\n"), "{diff}");

    let output = shop.run(&format!("proffer catalog apply {arguments}")).unwrap();
    assert!(!shop.offers_to("stranger").await);
    publish(&shop, &output).await;
    assert!(shop.offers_to("stranger").await);
}

#[tokio::test]
async fn opt_outs_of_a_drafted_entity_are_refused_until_it_is_published() {
    let shop = Shop::offering_if("age", "not_exists", Value::Null).await;
    let command = format!("proffer import channels.csv opt-outs.csv --key {}", key(&shop, "editor").await);
    shop.node.client().put("/settings", &json!({"requireApproval": true})).await.unwrap();
    shop.write("channels.csv", "name\nsms\n");
    let opt_outs = "customerId,scope,id\nann,channel,web\nbob,channel,sms\n";
    shop.write("opt-outs.csv", opt_outs);

    let refusal = shop.run(&command).unwrap_err();
    assert!(refusal.contains("cannot name the channel \"sms\""), "{refusal}");
    assert!(shop.offers_to("ann").await);

    shop.write("opt-outs.csv", "customerId,scope,id\nann,channel,web\n");
    let output = shop.run(&command).unwrap();
    assert!(output.contains("channels drafted: 1") && output.contains("opt-outs written: 1"), "{output}");
    assert!(!output.contains("will save"), "{output}");
    assert!(!shop.offers_to("ann").await && shop.offers_to("bob").await);

    publish(&shop, &output).await;
    shop.write("opt-outs.csv", opt_outs);
    let output = shop.run(&command).unwrap();
    assert!(output.contains("opt-outs written: 2") && !output.contains("change set"), "{output}");
    assert!(output.contains("channels unchanged: 1"), "{output}");

    let sms = shop.node.client().get("/channels/sms").await.unwrap();
    assert_eq!(shop.profile("bob").await["optOuts"][0]["id"], sms["id"]);
}

#[tokio::test]
async fn an_opt_out_follows_its_name_in_a_draft_that_swaps_names() {
    let shop = Shop::start();
    shop.import("offers.csv", "id,name\na,A\nb,B\n").unwrap();
    shop.node.client().put("/settings", &json!({"requireApproval": true})).await.unwrap();
    shop.write("offers.csv", "id,name\na,B\nb,A\n");
    shop.write("opt-outs.csv", "customerId,scope,id\nann,offer,A\n");

    let fields = json!([{"name": "id", "dataType": "varchar", "isUnique": true}]);
    let file = json!({"schemas": [{"name": "crm", "fields": fields}], "rows:crm": [{"id": "ann"}]});
    let output = shop.import("crm.json offers.csv opt-outs.csv", &file.to_string()).unwrap_err();
    assert!(output.contains("rows:crm NOT written: 1 of 1"), "{output}");
    assert_eq!(shop.profile("ann").await["optOuts"], json!([{"scope": "offer", "id": "b"}]));
}

#[tokio::test]
async fn an_offer_does_not_go_live_without_its_rejected_opt_outs() {
    let shop = Shop::offering_if("age", "not_exists", Value::Null).await;
    let opt_out = json!({"customerId": "ann", "scope": "offer", "id": "Mistyped"});
    let file = json!({"offers": [{"name": "New", "status": "active"}], "opt-outs": [opt_out]});

    let refusal = shop.import("all.json --rejected bad.json", &file.to_string()).unwrap_err();
    assert!(refusal.contains("nothing was written: correct the opt-outs"), "{refusal}");
    assert!(shop.node.client().get("/offers/New").await.is_err());
}

#[tokio::test]
async fn entities_and_more_reference_rows_than_one_chunk_holds_are_one_set() {
    let shop = Shop::start();
    let fields = json!([{"name": "code", "dataType": "varchar", "isUnique": true}]);
    let schema = json!({"name": "stores", "entityType": "reference", "fields": fields});
    let rows: Vec<Value> = (0..2_501).map(|number| json!({"code": format!("s{number}")})).collect();
    shop.import("all.json", &json!({"schemas": [schema], "rows:stores": rows}).to_string()).unwrap();

    let sets = shop.node.client().get("/change-sets").await.unwrap();
    assert_eq!(sets["items"].as_array().unwrap().len(), 1);
    assert_eq!(sets["items"][0]["effectCount"], 2_502);
}

#[test]
fn a_diff_has_both_names_of_a_renamed_offer() {
    let shop = Shop::start();
    shop.import("all.json", r#"{"offers": [{"id": "x", "name": "Bike"}]}"#).unwrap();
    shop.write("catalog.json", r#"{"offers": [{"id": "x", "name": "Car"}]}"#);

    let output = shop.run("proffer catalog diff catalog.json").unwrap();
    assert!(output.contains(r#"~ offers "Bike" (renamed to "Car")"#), "{output}");
}

#[test]
fn a_truncated_diff_counts_all_changes() {
    let shop = Shop::start();
    let offers: Vec<Value> = (0..1_002).map(|number| json!({"name": format!("o{number}")})).collect();
    shop.write("catalog.json", &json!({"offers": offers}).to_string());
    let output = shop.run("proffer catalog diff catalog.json").unwrap();
    assert!(output.contains("offers: 2 more not listed; in all, 1002 new, 0 changed, 0 deleted"), "{output}");
}

#[test]
fn the_order_of_creation_does_not_show_in_an_export() {
    let [first, second] = [["a", "b"], ["b", "a"]].map(|ids| {
        let shop = Shop::start();
        let plain = ids.map(|id| json!({"id": id, "name": id}));
        let flows = ids.map(|id| json!({"id": id, "name": id, "key": id}));
        let catalog = json!({"channels": plain, "categories": plain, "decision-flows": flows});
        shop.import("all.json", &catalog.to_string()).unwrap();
        shop.run(EXPORT).unwrap()
    });
    assert_eq!(first, second);
}

#[tokio::test]
async fn a_shuffled_export_gives_the_same_bytes_with_and_without_approval() {
    let lines = |fields: Value| {
        ["b", "c", "a"].map(|id| {
            let mut line = fields.clone();
            line["id"] = json!(id);
            line["name"] = json!(id);
            line
        })
    };
    let feature = json!({"expression": "customer.kind", "bins": [{"values": ["sporty"]}]});
    let catalog = json!({
        "channels": [{"name": "web"}],
        "offers": lines(json!({})),
        "placements": lines(json!({"channelId": "web"})),
        "qualification-rules": lines(json!({"ruleType": "expression", "config": {"expression": "customer.age > 1"}})),
        "contact-policies": lines(json!({"ruleType": "frequency_cap", "config": {"maxPerDay": 3}})),
        "guardrails": lines(json!({"expression": "offer.priority > 0"})),
        "algorithm-models": lines(json!({"modelType": "online_learner", "config": {"features": [feature]}})),
    });
    let source = Shop::start();
    source.import("all.json", &catalog.to_string()).unwrap();

    for needs_approval in [false, true] {
        let copy = Shop::start();
        let command = format!("proffer catalog apply catalog.json --key {}", key(&copy, "editor").await);
        for shop in [&source, &copy] {
            shop.node.client().put("/settings", &json!({"requireApproval": needs_approval})).await.unwrap();
        }

        let exported = source.run(EXPORT).unwrap();
        let mut file: Value = serde_json::from_str(&exported).unwrap();
        assert_eq!(file["guardrails"][0]["id"], "b", "a hand-written file keeps its order");
        file.as_object_mut().unwrap().values_mut().filter_map(Value::as_array_mut).for_each(|list| list.reverse());
        copy.write("catalog.json", &file.to_string());

        let output = copy.run(&command).unwrap();
        if needs_approval {
            publish(&copy, &output).await;
        }
        assert_eq!(copy.run(EXPORT).unwrap(), exported);
    }
}

#[tokio::test]
async fn an_export_never_holds_half_of_a_change_set() {
    let shop = Shop::start();
    let client = shop.node.client();
    let both = |number: usize| {
        let lines = json!([{"id": "x", "name": format!("n{number}")}]);
        json!({"channels": lines, "offers": lines})
    };
    client.post("/import", &both(0)).await.unwrap();

    let mut export = shop.command(&format!("{EXPORT} > catalog.json 2> errors.txt")).spawn().unwrap();
    for number in 1..20 {
        client.post("/import", &both(number)).await.unwrap();
    }

    if export.wait().unwrap().success() {
        let file: Value = serde_json::from_str(&shop.read("catalog.json")).unwrap();
        assert_eq!(file["channels"][0]["name"], file["offers"][0]["name"]);
    } else {
        assert!(shop.read("errors.txt").contains("the catalog changed during") && shop.read("catalog.json").is_empty());
    }
}
