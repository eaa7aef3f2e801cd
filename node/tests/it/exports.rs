//! Imports of files as other tools export them, and of several files at once. All people and products are invented.

use serde_json::{Value, json};

use crate::imports::Shop;

const AUDIENCE: &str = "Email Address,First Name,MEMBER_RATING,OPTIN_TIME,LATITUDE,NOTES,TAGS
ida@example.com,Ida,2,2026-02-12 10:54:27,'52.52,,\"\"\"Editors\"\",\"\"No ads\"\"\"
joe@example.com, Joe ,,2026-02-13 11:00:00,,\"Called, no answer\",\"\"\"Editors\"\"\"
";
const PRODUCTS: &str = "Handle,Title,Body (HTML),Vendor,Tags,Published,Option1 Value,Variant Price,Image Src
tin-mug,Tin Mug,\"<p>Light, and
tough</p>\",Acme,\"Camping, Kitchen\",true,Small,9.99,https://shop.example/mug.jpg
tin-mug,,,,,,Large,12.50,
tin-mug,,,,,,,,https://shop.example/mug-2.jpg
wool-hat,Wool Hat,Warm,Acme,Winter,false,Default Title,20,
";
const OFFERS: &str = "name;status\nTwo;active\n";

fn rules(operator: &str) -> String {
    let header = "name;ruleType;scope;scopeId;config.attribute;config.operator;config.value";
    format!("{header}\nD;attribute_condition;offer;Two;country;{operator};DE|AT\n")
}

/// Returns the command with which a refusal ends.
fn advised(refusal: &str) -> &str {
    refusal.lines().last().expect("a refusal has lines").trim()
}

async fn list(shop: &Shop, kind: &str) -> Vec<Value> {
    shop.node.client().get(&format!("/{kind}")).await.expect("a list")["items"].as_array().expect("items").clone()
}

#[tokio::test]
async fn a_guarded_id_finds_its_customer() {
    let shop = Shop::offering_if("Zip", "eq", json!("01067")).await;
    shop.import("profiles.csv", "Customer ID,Last Name,Zip\n'7000000000001,'t Hart,'01067\n").unwrap();
    assert_eq!(shop.profile("7000000000001").await["attributes"], json!({"Last Name": "'t Hart", "Zip": "01067"}));
    assert!(shop.offers_to("7000000000001").await);
    shop.import("opt-outs.csv", "Customer ID\n=\"7000000000001\"\n").unwrap();
    assert!(!shop.offers_to("7000000000001").await);
}

#[tokio::test]
async fn the_advised_command_makes_quoted_tags_a_list_that_excludes() {
    let shop = Shop::offering_if("TAGS", "not_in", json!(["No ads"])).await;
    let refusal = shop.import("audience.csv --kind profiles", AUDIENCE).unwrap_err();
    let command = "proffer import audience.csv --kind profiles --column 'Email Address=customerId' --type TAGS=list";
    assert_eq!(advised(&refusal), command);
    assert!(shop.profile("ida@example.com").await.is_null());
    shop.run(command).unwrap();
    assert!(!shop.offers_to("ida@example.com").await && shop.offers_to("joe@example.com").await);
}

#[tokio::test]
async fn a_mapping_file_makes_an_audience_opt_outs_of_one_channel() {
    let shop = Shop::offering_if("age", "not_exists", Value::Null).await;
    shop.import("channels.csv", "name\nemail\n").unwrap();
    let mapping = "kind = 'opt-outs'\nskip-unknown = true\nset = ['scope=channel', 'id=email']\n[column]\n'Email Address' = 'customerId'";
    shop.write("left.toml", mapping);
    let output = shop.import("unsubscribed.csv --mapping left.toml", AUDIENCE).unwrap();
    assert!(output.contains("opt-outs written: 2") && output.contains("skipped columns: \"First Name\""), "{output}");
    assert!(shop.offers_to("ida@example.com").await);
    shop.run("proffer import unsubscribed.csv --mapping left.toml --set id=web").unwrap();
    assert!(!shop.offers_to("ida@example.com").await && shop.offers_to("stranger").await);
    for (mapping, fault) in [("skip-unkown = true", "--skip-unkown"), ("kind = ", "line 1"), ("url = 'x'", "--url")] {
        shop.write("left.toml", mapping);
        let refusal = shop.run("proffer import unsubscribed.csv --mapping left.toml").unwrap_err();
        assert!(refusal.contains("left.toml") && refusal.contains(fault), "{refusal}");
    }
}

#[tokio::test]
async fn products_with_many_columns_get_a_short_refusal_and_then_one_offer_each() {
    let shop = Shop::start();
    let labels: String = (0..37).map(|number| format!(",Google Shopping / Label {number}")).collect();
    let (header, rows) = PRODUCTS.split_once('\n').unwrap();
    let padding = ",".repeat(37);
    let rows = rows.replace('\n', &format!("{padding}\n")).replacen(&padding, "", 1);
    let refusal = shop.import("products.csv --kind offers", &format!("{header}{labels}\n{rows}")).unwrap_err();
    assert!(refusal.len() < 1_200, "{refusal}");
    assert!(advised(&refusal).ends_with("--column Title=name --group-by Handle --skip-unknown"), "{refusal}");
    let more = "--column Published=status --column 'Variant Price=revenueValue' --column 'Image Src=metadata.image'";
    shop.run(&format!("{} {more}", advised(&refusal))).unwrap();
    let shown = |offer: &Value| {
        json!([offer["name"], offer["status"], offer["tags"], offer["revenueValue"], offer["metadata"]])
    };
    let expected = [
        json!(["Tin Mug", "active", ["Camping", "Kitchen"], 9.99, {"image": "https://shop.example/mug.jpg"}]),
        json!(["Wool Hat", "paused", ["Winter"], 20, {}]),
    ];
    assert_eq!(list(&shop, "offers").await.iter().map(shown).collect::<Vec<_>>(), expected);
}

#[tokio::test]
async fn the_advised_command_survives_any_name_and_shows_no_key() {
    let shop = Shop::start();
    shop.write("Ida's list.csv", "E-Mail;-it's $HOME `x` = y\nida;a|b\n");
    let refusal = shop.run("proffer import --key proffer-dev-key --kind profiles -- \"Ida's list.csv\"").unwrap_err();
    assert!(!refusal.contains("proffer-dev-key"), "{refusal}");
    shop.run(&format!("PROFFER_KEY=proffer-dev-key; {}", advised(&refusal))).unwrap();
    assert_eq!(shop.profile("ida").await["attributes"], json!({"-it's $HOME `x` = y": ["a", "b"]}));
}

#[test]
fn a_rejected_row_keeps_the_rows_that_continue_it() {
    let shop = Shop::start();
    let bad = "a,A,101\na,,\n";
    shop.import("offers.csv --group-by id --rejected bad.csv", &format!("id,name,priority\n{bad}b,B,1\nb,,\n"))
        .unwrap();
    assert_eq!(shop.read("bad.csv"), format!("id,name,priority\n{bad}"));
}

#[tokio::test]
async fn a_refused_rule_keeps_all_files_out() {
    let shop = Shop::start();
    shop.write("offers.csv", OFFERS);
    shop.write("channels.csv", "name\nweb\n");
    shop.write("profiles.csv", "customerId,country\nann,AT\nbob,DE\n");
    shop.write("opt-outs.csv", "customerId,scope,id\nbob,offer,Two\n");
    let command = "qualification-rules.csv opt-outs.csv offers.csv channels.csv profiles.csv";
    let refusal = shop.import(command, &rules("gt")).unwrap_err();
    assert!(refusal.contains("qualification-rules.csv:2: /config/value"), "{refusal}");
    assert!(list(&shop, "offers").await.is_empty() && shop.profile("ann").await.is_null());
    shop.import(command, &rules("in")).unwrap();
    assert!(shop.offers_to("ann").await && !shop.offers_to("bob").await && !shop.offers_to("stranger").await);
    let sets = list(&shop, "change-sets").await;
    assert!(sets.len() == 1 && sets[0]["effectCount"] == 3, "the offer goes live with its rule: {sets:?}");
}

#[tokio::test]
async fn a_fault_in_the_second_file_of_a_kind_names_that_file() {
    let shop = Shop::start();
    shop.write("offers.csv", OFFERS);
    shop.write("offers.b.csv", "name,priority\nThree,1\nFour,101\n");
    let refusal = shop.run("proffer import offers.csv offers.b.csv").unwrap_err();
    assert!(refusal.contains("offers.b.csv:3: /priority"), "{refusal}");
    shop.write("profiles.csv", "customerId,age\nann,1\n,2\n");
    assert!(shop.run("proffer import offers.csv profiles.csv").unwrap_err().contains("profiles.csv:3: "));
    assert!(list(&shop, "offers").await.is_empty());
}

#[tokio::test]
async fn a_table_takes_its_types_from_the_files_before_it() {
    let shop = Shop::start();
    let fields = json!([{"name": "code", "dataType": "varchar", "isUnique": true}]);
    shop.write("schemas.json", &json!([{"name": "crm", "fields": fields}]).to_string());
    shop.write("rows:crm.csv", "code\n42\n");
    shop.write("profiles.csv", "customerId,zip\nann,01067\n");
    shop.write("profiles.b.csv", "customerId,zip\nbob,10115\n");
    shop.run("proffer import schemas.json rows:crm.csv profiles.csv profiles.b.csv").unwrap();
    assert_eq!(shop.profile("42").await["rows"]["crm"]["code"], "42");
    assert_eq!(shop.profile("bob").await["attributes"]["zip"], "10115");
}

#[test]
fn an_invalid_schema_causes_no_faults_in_the_tables_after_it() {
    let shop = Shop::start();
    let schema = |zip: &str| {
        let id = json!({"name": "id", "dataType": "varchar", "isUnique": true});
        json!({"name": "crm", "fields": [id, {"name": "zip", "dataType": zip}]}).to_string()
    };
    shop.write("rows:crm.csv", "id,zip\nann,10115\n");
    // Without the schema, this cell is an ambiguous number.
    shop.write("profiles.csv", "customerId,zip\nann,10.115\n");
    // The schema is new in the first round, and stored in the second.
    for _ in 0..2 {
        for table in ["rows:crm.csv", "profiles.csv"] {
            let refusal = shop.import(&format!("schemas.ndjson {table}"), &schema("varchr")).unwrap_err();
            assert!(refusal.starts_with("schemas.ndjson:1: /fields/1/dataType"), "{refusal}");
            assert!(refusal.contains("1 error; nothing was written") && !refusal.contains(table), "{refusal}");
        }
        shop.import("schemas.ndjson rows:crm.csv", &schema("varchar")).unwrap();
    }
}

#[test]
fn warnings_are_printed_with_their_file() {
    let shop = Shop::start();
    shop.write("channels.csv", "name\nweb\n");
    shop.write("profiles.csv", "customerId;likes\nann;Gold, Silver\n");
    for more in ["--dry-run", "channels.csv", ""] {
        let output = shop.import(&format!("offers.csv profiles.csv {more}"), "name\nOne\n").unwrap();
        assert!(output.contains("offers.csv: warning: a draft offer is NOT LIVE"), "{output}");
        assert!(
            output.contains("profiles.csv: warning: column \"likes\"") && output.contains("--type likes=list"),
            "{output}"
        );
    }
}

#[test]
fn a_dry_run_warns_of_the_same_unknown_names_as_the_import() {
    let shop = Shop::start();
    let fields = json!([{"name": "code", "dataType": "varchar", "isUnique": true}]);
    let names = ["age", "agge", "code", "gone", "score"];
    let catalog = json!({
        "schemas": [{"name": "crm", "fields": fields}],
        "guardrails": names.map(|name| json!({"name": name, "expression": format!("customer.{name} != null")})),
        "offers": [{"name": "A", "status": "active", "eligibility": {"requiredSegments": ["Gold", "glod"]}}],
    });
    shop.write("rows:crm.csv", "code\nann\n");
    shop.write("profiles.csv", "customerId,age,gone,segments\nann,41,null,GOLD\n");
    shop.write("profiles.ndjson", r#"{"customerId": "bob", "attributes": {"score": 1}}"#);
    // A busy node leaves out the warnings that it does not find in time, so a run is repeated until they are there.
    let warnings = |flag: &str| {
        let arguments = format!("catalog.json rows:crm.csv profiles.csv profiles.ndjson {flag}");
        let mut found = String::new();
        for _ in 0..20 {
            let output = shop.import(&arguments, &catalog.to_string()).unwrap();
            found = output.lines().filter(|line| line.contains("warning")).collect::<Vec<_>>().join("\n");
            if ["agge", "gone", "glod"].iter().all(|name| found.contains(name)) {
                return found;
            }
        }
        panic!("warnings are missing with {flag:?}: {found}");
    };
    assert_eq!(warnings("--dry-run"), warnings(""));
}

#[tokio::test]
async fn pruning_the_rule_of_an_offer_that_must_stay_does_not_open_the_offer() {
    let shop = Shop::start();
    shop.write("offers.csv", OFFERS);
    shop.write("channels.csv", "name\nweb\n");
    shop.write("profiles.csv", "customerId,country\nann,AT\n");
    shop.import("qualification-rules.csv offers.csv channels.csv profiles.csv", &rules("in")).unwrap();
    let client = shop.node.client();
    let decision = client.post("/recommend", &json!({"customerId": "ann", "channel": "web"})).await.unwrap();
    let seen = json!({"customerId": "ann", "recommendationId": decision["recommendationId"], "rank": 1,
        "outcome": "impression", "idempotencyKey": "1"});
    client.post("/respond", &seen).await.unwrap();
    shop.write("catalog.json", r#"{"channels": [{"name": "web"}]}"#);
    assert!(shop.run("proffer catalog apply catalog.json --prune").unwrap_err().contains("nothing was written"));
    assert!(!shop.offers_to("stranger").await);
}

#[tokio::test]
async fn a_flow_that_cannot_be_published_keeps_the_whole_catalog_out() {
    let shop = Shop::start();
    let catalog =
        json!({"offers": [{"name": "Two", "status": "active"}], "decision-flows": [{"name": "Home", "key": "home"}]});
    shop.write("catalog.json", &catalog.to_string());
    shop.run("proffer catalog diff catalog.json").expect("only publishing fails");
    assert!(shop.run("proffer catalog apply catalog.json --publish").unwrap_err().contains("decision-flows/1"));
    assert!(list(&shop, "offers").await.is_empty());
}

#[tokio::test]
async fn a_bad_line_that_restricts_is_never_set_aside() {
    let shop = Shop::start();
    let rule = json!({"name": "W", "ruleType": "attribute_condition", "scope": "offer", "scopeId": "Wine",
        "config": {"attribute": "TAGS", "operator": "notin", "value": ["No ads"]}});
    let bad = json!({"name": "W", "status": 1});
    for (kind, line) in
        [("qualification-rules", &rule), ("contact-policies", &bad), ("guardrails", &bad), ("decision-flows", &bad)]
    {
        let catalog = json!({"offers": [{"name": "Wine", "status": "active"}], kind: [line]}).to_string();
        for arguments in ["c.json", "c.json --rejected bad.json"] {
            let refusal = shop.import(arguments, &catalog).unwrap_err();
            assert!(refusal.contains(&format!("correct the {kind}")) && !refusal.contains("--rejected"), "{refusal}");
        }
    }
    assert!(list(&shop, "offers").await.is_empty());
}

#[tokio::test]
async fn a_consenting_customer_in_a_file_of_opt_outs_keeps_the_offers() {
    let shop = Shop::offering_if("age", "not_exists", Value::Null).await;
    let accepts = "Accepts Email Marketing";
    let left = "Unsubscribed from all email";
    for (id, column, stays, leaves) in
        [("a", accepts, "yes", "no"), ("b", left, "false", "true"), ("c", left, "", "true")]
    {
        let text = format!("Customer ID,Email,{column}\nann,ann@example.com,{stays}\n{id},x@example.com,{leaves}\n");
        for more in ["", "--skip-unknown"] {
            let refusal = shop.import(&format!("sc.csv --kind opt-outs {more}"), &text).unwrap_err();
            assert!(refusal.contains(&format!("--where '{column}={leaves}'")), "{refusal}");
            assert!(shop.run(advised(&refusal)).unwrap().contains("opt-outs written: 1"), "{refusal}");
        }
        shop.write("left.toml", &format!("skip-unknown = true\nwhere = {{ '{column}' = '{leaves}' }}"));
        shop.run("proffer import sc.csv --kind opt-outs --mapping left.toml").unwrap();
        assert!(shop.offers_to("ann").await && !shop.offers_to(id).await);
    }
}

#[test]
fn the_advised_command_for_several_files_names_each_option_once() {
    let shop = Shop::start();
    let products = PRODUCTS.replace("tin-mug", "cup").replace("Tin Mug", "Cup").replace("Wool", "Felt");
    for (kind, first, second, options) in [
        ("opt-outs", AUDIENCE, AUDIENCE, "--column 'Email Address=customerId' --skip-unknown"),
        ("offers", PRODUCTS, &products, "--column Title=name --group-by Handle --skip-unknown"),
    ] {
        shop.write("b.csv", second);
        let refusal = shop.import(&format!("a.csv b.csv --kind {kind}"), first).unwrap_err();
        assert_eq!(advised(&refusal), format!("proffer import a.csv b.csv --kind {kind} {options}"));
        assert!(shop.run(advised(&refusal)).unwrap().contains(&format!("b.csv: {kind} written: 2")));
    }
}
