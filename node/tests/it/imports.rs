//! `proffer import` with files as people have them.

use std::path::Path;
use std::process::{Command, Output};

use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use crate::process::{BINARY, Node};

/// A node and a folder for files.
pub struct Shop {
    pub node: Node,
    folder: TempDir,
}

impl Shop {
    pub fn start() -> Shop {
        Shop { node: Node::start(None), folder: tempfile::tempdir().expect("a temporary directory") }
    }

    /// Starts with one offer for the customers who meet the condition.
    pub async fn offering_if(attribute: &str, operator: &str, value: Value) -> Shop {
        let shop = Shop::start();
        let config = json!({"attribute": attribute, "operator": operator, "value": value});
        let catalog = json!({
            "channels": [{"name": "web"}],
            "offers": [{"name": "A", "status": "active"}],
            "qualification-rules": [{"name": "rule", "ruleType": "attribute_condition", "config": config}],
        });
        shop.node.client().post("/import?wait=all", &catalog).await.expect("the catalog is valid");
        shop
    }

    /// Writes a file and imports it. Both results hold all output.
    pub fn import(&self, arguments: &str, text: &str) -> Result<String, String> {
        self.write(arguments.split(' ').next().expect("a file"), text);
        self.run(&format!("proffer import {arguments}"))
    }

    pub fn write(&self, name: &str, text: &str) {
        std::fs::write(self.folder.path().join(name), text).expect("written");
    }

    /// Runs a line of the shell in the folder. Both results hold all output.
    pub fn run(&self, line: &str) -> Result<String, String> {
        Shop::result_of(self.command(line).output().expect("the shell runs"))
    }

    /// Returns the command that runs a line of the shell in the folder.
    pub fn command(&self, line: &str) -> Command {
        let binaries = Path::new(BINARY).parent().expect("the binary is in a folder");
        let mut command = Command::new("/bin/sh");
        command.args(["-c", line]).current_dir(&self.folder).env("PATH", binaries).env("PROFFER_URL", &self.node.url);
        command
    }

    /// Returns all output of a command, as an error if the command failed.
    pub fn result_of(output: Output) -> Result<String, String> {
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if output.status.success() { Ok(printed) } else { Err(printed) }
    }

    pub fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.folder.path().join(name)).expect("the file exists")
    }

    /// Returns the profile, or null.
    pub async fn profile(&self, customer: &str) -> Value {
        self.node.client().get(&format!("/profiles/{customer}")).await.unwrap_or_default()
    }

    pub async fn offers_to(&self, customer: &str) -> bool {
        let request = json!({"customerId": customer, "channel": "web"});
        let answer = self.node.client().post("/recommend", &request).await.expect("a decision");
        !answer["decisions"].as_array().expect("a list of decisions").is_empty()
    }
}

#[tokio::test]
async fn a_spreadsheets_true_keeps_the_unsubscribed_from_the_mail() {
    let shop = Shop::offering_if("unsubscribed", "neq", json!(true)).await;
    shop.import("profiles.csv", "customerId,unsubscribed\nann,TRUE\nbob,False\n").unwrap();
    assert_eq!(shop.profile("ann").await["attributes"]["unsubscribed"], true);
    assert!(!shop.offers_to("ann").await && shop.offers_to("bob").await);
}

#[tokio::test]
async fn an_import_removes_only_what_the_file_names() {
    let shop = Shop::start();
    shop.import("profiles.csv", "customerId,age,consent,segments\nann,41,true,new\n").unwrap();
    for (arguments, text, attributes, segments) in [
        ("profiles.csv", "customerId,segments\nann,gold", json!({"age": 41, "consent": true}), 2),
        ("profiles.csv", "customerId,age,consent,segments\nann,null,,", json!({"consent": true}), 2),
        ("profiles.csv --replace", "customerId,segments\nann,vip", json!({"consent": true}), 1),
        ("profiles.csv --replace", "customerId,age\nann,42", json!({"age": 42}), 1),
    ] {
        shop.import(arguments, text).unwrap();
        let ann = shop.profile("ann").await;
        assert_eq!((&ann["attributes"], ann["segments"].as_array().unwrap().len()), (&attributes, segments), "{text}");
    }
}

#[tokio::test]
async fn postcodes_are_all_text_and_a_dry_run_says_why() {
    let shop = Shop::offering_if("postcode", "in", json!(["10115"])).await;
    let text = "customerId,postcode\nann,01067\nbob,10115\n";
    let output = shop.import("profiles.csv --dry-run", text).unwrap();
    assert!(output.contains("\"01067\" on line 2 is text") && output.contains("01067 → \"01067\""), "{output}");
    assert!(shop.profile("ann").await.is_null());
    shop.import("profiles.csv", text).unwrap();
    assert!(!shop.offers_to("ann").await && shop.offers_to("bob").await);
}

#[tokio::test]
async fn an_attribute_keeps_its_type_until_it_is_changed_on_purpose() {
    let shop = Shop::start();
    shop.import("profiles.csv", "customerId,postcode\nbob,10115\n").unwrap();
    let text = "customerId,postcode\nann,01067\nbob,10115\n";
    let output = shop.import("profiles.csv", text).unwrap_err();
    assert!(output.contains("attribute is number") && output.contains("--type postcode=text"), "{output}");
    shop.import("profiles.csv --type postcode=text", text).unwrap();
    shop.import("profiles.csv", "customerId,postcode\ncid,80331\n").unwrap();
    assert_eq!(shop.profile("cid").await["attributes"]["postcode"], "80331");
}

#[tokio::test]
async fn semicolons_and_a_decimal_comma_give_a_price() {
    let shop = Shop::start();
    shop.import("profiles.csv", "\u{feff}customerId;price\r\nann;119,90\r\n").unwrap();
    assert_eq!(shop.profile("ann").await["attributes"]["price"], 119.9);
    let output = shop.import("profiles.csv", "customerId;price\nann;1.234\n").unwrap_err();
    assert!(output.contains("--decimal price=comma") && output.contains("separator ';'"), "{output}");
}

#[tokio::test]
async fn a_list_of_opt_outs_is_never_taken_for_profiles() {
    let shop = Shop::offering_if("age", "gte", json!(18)).await;
    shop.import("profiles.csv", "customerId,age\nann,41\nbob,35\n").unwrap();
    assert!(shop.import("leavers.csv", "customerId\nann\n").unwrap_err().contains("--kind"));
    shop.import("leavers.csv --kind opt-outs", "customerId\nann\n").unwrap();
    assert!(!shop.offers_to("ann").await && shop.offers_to("bob").await);
}

#[tokio::test]
async fn rejected_rows_keep_their_dialect_and_import_once_corrected() {
    let shop = Shop::start();
    let header = "\u{feff}sep=;\r\nname;priority;description\r\n";
    let bad = "B;high;\"two\nlines\"\r\nC;101;\r\n";
    let text = format!("{header}2024;1;\r\n{bad}D;2;\r\n");
    assert!(shop.import("offers.csv --rejected ./offers.csv", &text).unwrap_err().contains("overwrite"));
    let output = shop.import("offers.csv --rejected offers.bad.csv", &text).unwrap();
    assert!(output.contains("offers.csv:6: /priority") && output.contains("offers written: 2"), "{output}");
    let kept = shop.read("offers.bad.csv");
    assert_eq!(kept, format!("{header}{bad}"));
    shop.import("offers.bad.csv", &kept.replace("high", "9").replace("101", "10")).unwrap();
    assert_eq!(shop.node.client().get("/offers").await.unwrap()["items"].as_array().unwrap().len(), 4);
}

#[tokio::test]
async fn a_corrected_line_does_not_overwrite_a_later_line_of_its_customer() {
    let later = r#"{"customerId": "bob", "attributes": {"age": 1}}
        {"customerId": "7", "attributes": {"age": 30}}"#;
    let json = |first: &str| ("ndjson", "", format!("{first}\n{later}"));
    let csv = |first: &str| ("csv", " --type age=number", format!("age,customerId\n{first}\n1,bob\n30,7\n"));

    for ((extension, options, text), wrong, corrected) in [
        (csv("bad,7"), "bad", "29"),
        (csv("29,extra,7"), "extra,", ""),
        (json(r#"{"customerId": "7", "attributes": "bad"}"#), r#""bad""#, r#"{"age": 29}"#),
        (json(r#"{"customerId": "7", "attributes": {"age": 29},}"#), ",}", "}"),
        (json(r#"{"customerId": 7, "attributes": {"age": 29}, "segments": 5}"#), r#", "segments": 5"#, ""),
    ] {
        let shop = Shop::start();
        let rejected = format!("profiles.bad.{extension}");
        shop.import(&format!("profiles.{extension}{options} --rejected {rejected}"), &text).unwrap();
        let kept = shop.read(&rejected);
        assert!(!kept.contains("bob"), "{kept}");

        shop.import(&rejected, &kept.replace(wrong, corrected).replace(": 7,", r#": "7","#)).unwrap();

        assert_eq!(shop.profile("7").await["attributes"]["age"], 30, "{text}");
    }
}

#[tokio::test]
async fn a_corrected_line_does_not_overwrite_a_later_line_under_another_id_of_its_person() {
    for (first, second) in [("lead", "ann"), ("ann", "lead"), ("lead", "visitor:web:1")] {
        let shop = Shop::start();
        for id in ["lead", "visitor:web:1"] {
            shop.node.client().post("/profiles/ann/merge", &json!({"from": id})).await.unwrap();
        }
        let text = format!("customerId,age\n{first},bad\nbob,1\n{second},30\n");

        shop.import("profiles.csv --type age=number --rejected bad.csv", &text).unwrap();

        assert_eq!(shop.read("bad.csv"), format!("customerId,age\n{first},bad\n{second},30\n"));
    }
}

#[tokio::test]
async fn a_csv_file_of_opt_outs_says_who_has_received_them() {
    let shop = Shop::start();
    let client = shop.node.client();
    shop.import("opt-outs.csv", "customerId,givenTo,inheritedFrom\nlead,ann,\ncard,,ben\n").unwrap();

    client.post("/profiles/ann/merge", &json!({"from": "lead"})).await.unwrap();
    assert_eq!(shop.profile("ann").await["optOuts"], json!([]));

    client.post("/profiles/ben/merge", &json!({"from": "card"})).await.unwrap();
    client.call(reqwest::Method::DELETE, "/api/v1/profiles/card/alias", &Value::Null).await.unwrap();
    assert_eq!(client.get("/profiles/card/preferences").await.unwrap()["optOuts"], json!([]));
}

#[tokio::test]
async fn more_bad_lines_than_the_node_lists_are_all_rejected() {
    let shop = Shop::start();
    // The bad lines fill the first call, so ann's two lines are written by two calls.
    let bad = format!("{{\"customerId\": \"x\",{}\"segments\": 1}}\n", " ".repeat(4_000)).repeat(300);
    let ann = |age| json!({"customerId": "ann", "attributes": {"age": age}});
    let text = format!("{}\n\n{bad}{}", ann(1), ann(2));
    assert!(shop.import("profiles.ndjson", &text).unwrap_err().contains("at least"));
    assert!(shop.profile("ann").await.is_null());
    shop.import("profiles.ndjson --rejected bad.ndjson", &text).unwrap();
    assert!(shop.read("bad.ndjson") == bad);
    assert_eq!(shop.profile("ann").await["attributes"]["age"], 2);
}

#[test]
fn a_line_that_refers_to_a_rejected_one_is_rejected_too() {
    let shop = Shop::start();
    let bad = json!({"channels": [{"name": "app", "status": 1}], "placements": [{"name": "top", "channelId": "app"}]});
    let mut all = bad.clone();
    all["channels"].as_array_mut().unwrap().push(json!({"name": "web"}));
    assert!(shop.import("all.json --rejected bad.json", &all.to_string()).unwrap().contains("channels written: 1"));
    assert_eq!(serde_json::from_str::<Value>(&shop.read("bad.json")).unwrap(), bad);
}

#[test]
fn repeated_customers_and_amounts_with_a_sign_are_pointed_out() {
    let output =
        Shop::start().import("profiles.csv", "customerId;spent\nann;12,50 €\nann;3 €").expect("they are valid");
    assert!(
        output.contains("line 3 has an earlier row") && output.contains("without the currency or percent sign"),
        "{output}"
    );
}

#[tokio::test]
async fn a_line_that_only_its_shard_can_refuse_is_rejected_alone() {
    let shop = Shop::start();
    let full: serde_json::Map<_, _> = (0..1_000).map(|number| (format!("n{number}"), json!(1))).collect();
    shop.node.client().put("/profiles/visitor", &json!({"attributes": full})).await.expect("it fits");
    let text = "customerId,age\nvisitor,2\nben,3\n";
    assert!(
        shop.import("profiles.csv", text).expect_err("one profile is full").contains("all other lines were written")
    );
    shop.import("profiles.csv --rejected bad.csv", text).expect("the rest is written");
    assert_eq!(shop.read("bad.csv"), "customerId,age\nvisitor,2\n");
}

#[tokio::test]
async fn the_later_row_of_a_customer_wins_across_calls() {
    let shop = Shop::start();
    let rows: String = (0..=2_500).map(|number| format!("ann,{number}\n")).collect();
    shop.import("profiles.csv", &format!("customerId,n\n{rows}")).expect("they are valid");
    assert_eq!(shop.profile("ann").await["attributes"]["n"], 2_500);
}

#[tokio::test]
async fn an_older_sheet_lifts_no_emergency_exclusion() {
    let shop = Shop::start();
    let sheet = "name,priority,emergencyExcluded\nWine,70,FALSE\n";
    shop.import("offers.csv", sheet).unwrap();
    let client = shop.node.client();
    client.call(reqwest::Method::PUT, "/api/v1/offers/Wine", &json!({"emergencyExcluded": true})).await.unwrap();
    for arguments in ["offers.csv", "offers.csv --replace"] {
        let output = shop.import(arguments, sheet).unwrap();
        assert!(output.contains("stays excluded"), "{output}");
        assert_eq!(client.get("/offers/Wine").await.unwrap()["emergencyExcluded"], true);
    }
}

#[tokio::test]
async fn a_column_of_a_policy_leaves_its_other_settings() {
    let shop = Shop::start();
    let config = json!({"maxPerDay": 1, "maxPerWeek": 2, "window": "rolling"});
    let policy = json!({"name": "Few", "ruleType": "frequency_cap", "config": config});
    shop.node.client().post("/contact-policies", &policy).await.unwrap();
    shop.import("contact-policies.csv", "name,config.maxPerWeek\nFew,3\n").unwrap();
    let config = &shop.node.client().get("/contact-policies/Few").await.unwrap()["config"];
    assert_eq!(
        [&config["maxPerDay"], &config["maxPerWeek"], &config["window"]],
        [&json!(1), &json!(3), &json!("rolling")]
    );
}

#[tokio::test]
async fn lines_beyond_a_quota_keep_no_later_line_out() {
    let shop = Shop::start();
    shop.import("profiles.csv", "customerId,age\nann,1\n").unwrap();
    let quotas = json!({"profiles": 0});
    shop.node.client().call(reqwest::Method::PUT, "/cluster/tenants/default/quotas", &quotas).await.unwrap();
    let strangers: String = (0..250).map(|number| format!("c{number},2\n")).collect();
    shop.import("profiles.csv --rejected bad.csv", &format!("customerId,age\n{strangers}ann,2\n")).unwrap();
    assert!(shop.read("bad.csv") == format!("customerId,age\n{strangers}"));
    assert_eq!(shop.profile("ann").await["attributes"]["age"], 2);
}

#[tokio::test]
async fn each_line_of_a_history_counts_once_although_lines_are_equal_and_the_file_comes_twice() {
    let shop = Shop::start();
    let caps = json!([{"scope": "profile", "limit": 3}]);
    let catalog = json!({
        "channels": [{"name": "web"}],
        "offers": [{"name": "A", "status": "active", "caps": caps}],
        "behavioral-metrics": [{"name": "items", "aggregation": "sum", "field": "properties.items", "events": ["order"]}],
    });
    shop.node.client().post("/import?wait=all", &catalog).await.expect("the catalog is valid");
    let [ann, bob] = ["ann", "bob"].map(|customer| format!("{customer};24.12.2025;impression;A;;\n"));
    let text = format!(
        "Customer ID;timestamp;outcome;offerId;type;properties.items\n{ann}{bob}{ann}{bob}{ann}bob;2025-12-25;;;order;4\n"
    );
    for count in ["history written: 6", "history written: 0\nhistory.csv: lines that added nothing: 6"] {
        let output = shop.import("history.csv", &text).unwrap();
        assert!(output.contains(count) && !output.contains("earlier row"), "{output}");
    }
    assert_eq!([shop.offers_to("ann").await, shop.offers_to("bob").await], [false, true]);
    assert_eq!(shop.profile("bob").await["metrics"]["items"], 4);
}

/// Passes all calls on to the node at `url`, but answers the first write as a node does that has stopped halfway.
async fn proxy_with_one_busy_answer(listener: TcpListener, url: &str) -> ! {
    let busy = json!({"type": "/problems/overloaded", "title": "Overloaded", "status": 429, "detail": "busy",
        "retryable": true, "outcome": "unknown"});
    let mut busy = Some(busy.to_string());
    loop {
        let mut stream = BufReader::new(listener.accept().await.expect("a connection").0);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head).await.expect("a request") > 0 {}
        let [method, path, ..] = Vec::from_iter(head.split(' '))[..] else { continue };

        let header = |name| head.lines().find_map(|line| line.strip_prefix(name));
        let mut body = vec![0; header("content-length: ").map_or(0, |length| length.parse().expect("a length"))];
        stream.read_exact(&mut body).await.expect("a body");
        let request = reqwest::Client::new().request(method.parse().expect("a method"), format!("{url}{path}"));
        let request = request.header("Content-Type", header("content-type: ").unwrap_or_default()).body(body);
        let answer = request.header("X-API-Key", "proffer-dev-key").send().await.expect("the node answers");

        let (status, body) = match busy.take_if(|_| path.contains("dryRun=false")) {
            Some(problem) => (reqwest::StatusCode::TOO_MANY_REQUESTS, problem),
            None => (answer.status(), answer.text().await.expect("a body")),
        };
        let reply = format!("HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        stream.write_all(reply.as_bytes()).await.expect("the client reads");
    }
}

#[tokio::test]
async fn history_that_a_busy_node_has_written_before_a_retry_is_reported_as_written() {
    let shop = Shop::offering_if("age", "gt", json!(0)).await;
    shop.write("history.csv", "customerId,timestamp,outcome,offerId\nann,2025-12-24,impression,A\n");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let command = format!("proffer import history.csv --url http://{}", listener.local_addr().expect("an address"));

    let mut process = tokio::process::Command::from(shop.command(&command));
    let output = tokio::select! {
        output = process.output() => Shop::result_of(output.expect("the shell runs")).unwrap(),
        never = proxy_with_one_busy_answer(listener, &shop.node.url) => never,
    };
    assert!(output.contains("history written: 1") && output.contains("up to 1 of the written lines"), "{output}");
    assert!(!output.contains("lines that added nothing"), "{output}");
}

#[tokio::test]
async fn an_order_is_not_written_without_its_rejected_refund() {
    let shop = Shop::start();
    let metric = json!({"name": "spent", "aggregation": "sum", "events": ["order"]});
    shop.node.client().post("/behavioral-metrics?wait=all", &metric).await.expect("the metric is valid");
    let order = "customerId,timestamp,type,orderId,value\nann,2025-12-24,order,o1";
    for refund in ["2025-12-25,order,o1,-30", ",order,o1,-30", "2025-12-25,order,o1,-30,extra"] {
        let refusal =
            shop.import("history.csv --rejected bad.csv", &format!("{order},100\nann,{refund}\n")).unwrap_err();
        assert!(refusal.contains("nothing was written: correct every line"), "{refusal}");
    }
    shop.import("history.csv --rejected bad.csv", &format!("{order},70\n")).unwrap();
    assert_eq!(shop.profile("ann").await["metrics"]["spent"], 70);
}
