//! The settings in the files of `proffer catalog`.

use serde_json::{Value, json};

use crate::imports::Shop;

const APPLY: &str = "proffer catalog apply catalog.json --publish";

/// Starts with settings that name a channel and flows, and with an offer that names an outcome of the settings.
async fn shop() -> Shop {
    let shop = Shop::start();
    let only = |offer: &str| {
        let conditions = json!([{"field": "name", "operator": "eq", "value": offer}]);
        json!({"version": 2, "nodes": [
            {"id": "i", "type": "inventory", "phase": 1, "position": 0},
            {"id": "f", "type": "filter", "phase": 1, "position": 1, "config": {"conditions": conditions}},
        ]})
    };
    let client = shop.node.client();
    client.put("/settings", &json!({"outcomes": [{"key": "booked"}]})).await.expect("the outcome is valid");
    let caps = json!([{"scope": "profile", "limit": 2, "countOn": "booked"}]);
    let catalog = json!({
        "channels": [{"name": "web"}, {"name": "app"}],
        // The number 1 stays free for an offer that a copy already has.
        "offers": [{"id": "A", "numericId": 2, "name": "A", "status": "active", "caps": caps},
            {"name": "B", "status": "active"}],
        "decision-flows": [{"key": "a", "name": "a", "draftConfig": only("A")}, {"key": "b", "name": "b", "draftConfig": only("B")}],
    });
    client.post("/import?publish=true", &catalog).await.expect("the catalog is valid");
    client.put("/decision-flows/a", &json!({"draftConfig": only("B")})).await.expect("the draft is valid");
    let settings = json!({"timeZone": "Asia/Tokyo", "defaultFlowKey": "a", "globalHoldout": {"percent": 30},
        "routes": [{"channelId": "app", "decisionFlowKey": "b"}]});
    client.put("/settings?wait=all", &settings).await.expect("the settings are valid");
    shop
}

fn export(shop: &Shop) -> Value {
    serde_json::from_str(&shop.run("proffer catalog export").expect("exported")).expect("JSON")
}

/// Returns the names of the offers that 20 customers would get in each channel.
async fn decisions(shop: &Shop) -> Vec<Value> {
    let mut offers = Vec::new();
    for (number, channel) in (0..20).flat_map(|number| [(number, "web"), (number, "app")]) {
        let request = json!({"customerId": format!("c{number}"), "channel": channel});
        let answer = shop.node.client().post("/simulate", &request).await.expect("a decision");
        offers.push(answer["decisions"][0]["offerName"].clone());
    }
    offers
}

#[tokio::test]
async fn a_copy_has_the_settings_and_decides_as_its_source() {
    let source = shop().await;
    let copy = Shop::start();
    source.node.client().put("/settings", &json!({"requireApproval": true})).await.unwrap();
    copy.node.client().post("/offers", &json!({"name": "Left over"})).await.unwrap();
    copy.write("catalog.json", &export(&source).to_string());
    let output = copy.run(&format!("{APPLY} --prune")).unwrap();
    assert!(
        output.contains("~ settings\n") && output.contains("    timeZone: \"UTC\" -> \"Asia/Tokyo\"\n"),
        "{output}"
    );
    assert_eq!(export(&copy), export(&source));
    let expected = decisions(&source).await;
    assert!([json!("A"), json!("B"), Value::Null].iter().all(|offer| expected.contains(offer)), "{expected:?}");
    assert_eq!(decisions(&copy).await, expected);
    assert!(copy.run(APPLY).unwrap().contains("nothing differs"));
    assert!(copy.run("proffer import catalog.json").unwrap_err().contains("proffer catalog apply"));
}

#[tokio::test]
async fn a_bad_setting_keeps_the_whole_file_out() {
    let good = export(&shop().await);
    let copy = Shop::start();
    let empty = export(&copy);
    for name in ["timeZone", "defaultFlowKey", "typo"] {
        let mut file = good.clone();
        file["settings"][name] = json!("nowhere");
        copy.write("catalog.json", &file.to_string());
        let refusal = copy.run(APPLY).unwrap_err();
        assert!(refusal.contains(&format!("settings/1: /{name}")), "{refusal}");
        assert_eq!(export(&copy), empty);
    }
}

#[tokio::test]
async fn one_file_removes_an_outcome_and_the_cap_that_counts_it() {
    let shop = shop().await;
    shop.write("catalog.json", r#"{"settings": {"outcomes": []}}"#);
    assert!(shop.run(APPLY).unwrap_err().contains("\"booked\" cannot be removed"));
    shop.write("catalog.json", r#"{"settings": {"outcomes": []}, "offers": [{"name": "A", "caps": []}]}"#);
    shop.run(APPLY).unwrap();
    let settings = &export(&shop)["settings"];
    assert_eq!((&settings["outcomes"], &settings["timeZone"]), (&json!([]), &json!("Asia/Tokyo")));
}

#[tokio::test]
async fn only_an_admin_changes_settings_and_no_file_turns_approval_off() {
    let shop = shop().await;
    let key = shop.node.client().post("/api-keys", &json!({"name": "e", "roles": ["editor"]})).await.unwrap();
    let as_editor = format!("{APPLY} --key {}", key["key"].as_str().unwrap());
    let mut file = export(&shop);
    file["offers"][0]["priority"] = json!(7);
    shop.write("catalog.json", &file.to_string());
    shop.run(&as_editor).expect("the settings do not change");
    shop.write("catalog.json", r#"{"settings": {"timeZone": "UTC"}, "offers": [{"name": "C"}]}"#);
    assert!(shop.run(&as_editor).unwrap_err().contains("needs the role admin"));
    assert_eq!(export(&shop), file);

    shop.write(
        "catalog.json",
        r#"{"settings": {"requireApproval": true}, "offers": [{"name": "C", "status": "active"}]}"#,
    );
    shop.run(APPLY).expect("the set that turns approval on needs none");
    let approved = export(&shop);
    assert_eq!(
        (&approved["settings"]["requireApproval"], &approved["offers"][2]["status"]),
        (&json!(true), &json!("active"))
    );
    shop.write("catalog.json", r#"{"settings": {"requireApproval": false}}"#);
    assert!(shop.run(APPLY).unwrap().contains("requireApproval was not changed"));
    shop.write("catalog.json", r#"{"settings": {"requireApproval": false, "timeZone": "UTC"}}"#);
    assert!(shop.run(APPLY).unwrap().contains("Nothing in it is live yet"));
    assert_eq!(export(&shop), approved);
}
