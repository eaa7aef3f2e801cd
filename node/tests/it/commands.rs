//! The command line against a running node.

use std::process::{Command, Output};

use serde_json::json;

use crate::process::{BINARY, Node};

fn run(node: &Node, arguments: &[&str]) -> Output {
    Command::new(BINARY).args(arguments).env("PROFFER_URL", &node.url).output().expect("the binary runs")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[tokio::test]
async fn import_takes_json_ndjson_and_csv_and_a_rerun_changes_nothing() {
    let node = Node::start(None);
    let files = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| files.path().join(name).display().to_string();
    std::fs::write(path("channels.json"), r#"[{"name": "web"}, {"name": "email"}]"#).expect("written");
    std::fs::write(
        path("offers.ndjson"),
        "{\"name\": \"one\", \"status\": \"active\"}\n\n{\"name\": \"two\", \"status\": \"active\", \"tags\": [\"new\"]}\n",
    )
    .expect("written");
    std::fs::write(path("profiles.csv"), "customerId,age,segments\nann,41,gold|new\nbob,17,\n").expect("written");
    for _ in 0..2 {
        let output = run(&node, &["import", &path("channels.json"), &path("offers.ndjson"), &path("profiles.csv")]);
        assert!(output.status.success(), "{}", text(&output.stderr));
    }
    let client = node.client();
    assert_eq!(client.get("/offers").await.expect("offers")["items"].as_array().map(Vec::len), Some(2));
    let ann = client.get("/profiles/ann").await.expect("profile");
    assert_eq!((&ann["attributes"]["age"], &ann["segments"]), (&json!(41), &json!(["gold", "new"])));
}

#[tokio::test]
async fn a_file_with_one_bad_line_writes_nothing_and_names_the_line() {
    let node = Node::start(None);
    let files = tempfile::tempdir().expect("a temporary directory");
    let file = files.path().join("offers.ndjson");
    std::fs::write(&file, "{\"name\": \"fine\"}\n{\"name\": \"bad\", \"priority\": 101}\n").expect("written");
    let output = run(&node, &["import", &file.display().to_string()]);
    assert!(!output.status.success());
    let printed = text(&output.stderr);
    assert!(printed.contains("offers.ndjson:2: ") && printed.contains("/priority"), "{printed}");
    assert_eq!(node.client().get("/offers").await.expect("offers")["items"], json!([]));
}

#[tokio::test]
async fn every_bad_line_is_told_whoever_finds_it() {
    let node = Node::start(None);
    let files = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| files.path().join(name).display().to_string();
    let lines = [
        "{\"name\": \"one\"}",
        "{\"name\": ",
        "{\"name\": \"two\", \"priority\": 101}",
        "no",
        "{\"name\": \"x\", \"name\": \"y\"}",
    ];
    std::fs::write(path("offers.ndjson"), lines.join("\n")).expect("written");
    std::fs::write(path("profiles.csv"), "customerId,age\nann,9007199254740993\nbob\ncid,7\n").expect("written");
    std::fs::write(path("twice.csv"), "customerId,age,age\nann,1,2\n").expect("written");
    let refused = |arguments: &[&str]| {
        let output = run(&node, arguments);
        assert!(!output.status.success());
        text(&output.stderr)
    };
    let printed = refused(&["import", &path("offers.ndjson")]);
    for line in 2..=5 {
        assert!(printed.contains(&format!("offers.ndjson:{line}: ")), "{printed}");
    }
    assert!(printed.contains("4 errors"), "{printed}");
    let printed = refused(&["import", "--type", "age=number", &path("profiles.csv")]);
    assert!(printed.contains("profiles.csv:2: ") && printed.contains("profiles.csv:3: "), "{printed}");
    let printed = refused(&["import", "--kind", "profiles", &path("twice.csv")]);
    assert!(printed.contains("\"age\""), "{printed}");
    assert_eq!(node.client().get("/offers").await.expect("offers")["items"], json!([]));
    assert!(node.client().get("/profiles/cid").await.is_err());
}

#[tokio::test]
async fn rows_are_imported_by_the_name_of_their_schema() {
    let node = Node::start(None);
    let client = node.client();
    let fields = json!([{"name": "customer_id", "dataType": "varchar", "isUnique": true}, {"name": "tenure", "dataType": "integer"}]);
    client.post("/schemas", &json!({"name": "core/customer rows", "fields": fields})).await.expect("schema");
    let files = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| files.path().join(name).display().to_string();
    std::fs::write(path("rows.csv"), "customer_id,tenure\n42,36\n").expect("written");
    std::fs::write(path("bad.ndjson"), "{\"customer_id\": \"43\", \"tenure\": 1}\n{\"tenure\": 2}\n").expect("written");
    let import = |file: String, more: &str| {
        let mut arguments = vec!["import", "--kind", "rows:core/customer rows"];
        arguments.extend((!more.is_empty()).then_some(more));
        run(&node, &[arguments.as_slice(), &[file.as_str()]].concat())
    };
    let dry = import(path("rows.csv"), "--dry-run");
    assert!(dry.status.success(), "{}", text(&dry.stderr));
    assert!(client.get("/profiles/42").await.is_err(), "a dry run stores nothing");
    for _ in 0..2 {
        let written = import(path("rows.csv"), "");
        assert!(written.status.success(), "{}", text(&written.stderr));
    }
    let profile = client.get("/profiles/42").await.expect("profile");
    assert_eq!(profile["rows"]["core/customer rows"]["tenure"], 36, "{profile}");
    let bad = import(path("bad.ndjson"), "");
    assert!(!bad.status.success() && text(&bad.stderr).contains("bad.ndjson:2: "), "{}", text(&bad.stderr));
    assert!(client.get("/profiles/43").await.is_err(), "nothing of a refused file is written");
}

#[tokio::test]
async fn a_file_of_kinds_that_refer_to_each_other_is_imported_whole_or_not_at_all() {
    let node = Node::start(None);
    let files = tempfile::tempdir().expect("a temporary directory");
    let file = files.path().join("all.json");
    let mut kinds = json!({
        "activities": [{"name": "Top", "collectionId": "All", "placementId": "hero", "fallbackOfferId": "Last"}],
        "channels": [{"name": "web"}],
        "collections": [{"name": "All"}],
        "creatives": [{"name": "L", "offerId": "Last", "channelId": "web", "status": "active", "contentType": "text", "content": {"t": 1}}],
        "offers": [{"name": "Last", "kind": "fallback", "status": "active"}, {"name": "A", "priority": 101}],
        "placements": [{"name": "hero", "channelId": "web"}],
        "profiles": [{"customerId": "ann"}],
    });
    std::fs::write(&file, kinds.to_string()).expect("written");
    let refused = run(&node, &["import", &file.display().to_string()]);
    assert!(!refused.status.success());
    assert!(text(&refused.stderr).contains("all.json:offers/2: /priority"), "{}", text(&refused.stderr));
    assert_eq!(node.client().get("/channels").await.expect("channels")["items"], json!([]));
    kinds["offers"][1]["priority"] = json!(100);
    std::fs::write(&file, kinds.to_string()).expect("written");
    for _ in 0..2 {
        let output = run(&node, &["import", &file.display().to_string()]);
        assert!(output.status.success(), "{}", text(&output.stderr));
    }
    assert_eq!(node.client().get("/activities").await.expect("activities")["items"][0]["name"], "Top");
}

#[test]
#[ignore = "slow: ops/test-long runs it"]
fn bench_starts_its_own_node_and_ends_with_both_loads_beside_the_ceiling() {
    let arguments = ["bench", "--offers", "50", "--seconds", "1", "--clients", "2"];
    let output = Command::new(BINARY).args(arguments).output().expect("the binary runs");
    let printed = text(&output.stdout);
    assert!(output.status.success(), "{printed}{}", text(&output.stderr));
    let runs: Vec<Vec<&str>> = printed
        .lines()
        .filter(|line| (line.contains(": node ") || line.contains(": ceiling ")) && !line.contains('='))
        .map(|line| line.split_whitespace().collect())
        .collect();
    assert_eq!(runs.len(), 4, "{printed}");
    for run in runs {
        let [rate, p50, p99, .., errors] = &run[run.len() - 6..] else { panic!("{printed}") };
        let number = |text: &str| text.parse::<f64>().expect("a number");
        assert!(number(rate) > 0.0 && number(p50) > 1.0 && number(p99) >= number(p50), "{printed}");
        assert_eq!(*errors, "0", "{printed}");
    }
    assert!(
        printed.contains("full load: node / ceiling = ") && printed.contains("half load: node / ceiling = "),
        "{printed}"
    );
    let (_, cost) = printed.split_once("server costs on 1 of 1 nodes: ").expect("it has read the metrics");
    assert!(cost.split(' ').next().and_then(|us| us.parse::<f64>().ok()).is_some_and(|us| us > 1.0), "{printed}");
}

#[tokio::test]
#[ignore = "slow: ops/test-long runs it"]
async fn bench_says_when_its_key_may_not_read_the_metrics() {
    let node = Node::start(None);
    let made = node.client().post("/api-keys", &json!({"name": "shop", "roles": ["channel"]})).await.expect("a key");
    let key = made["key"].as_str().expect("a new key shows its secret");
    let output = run(&node, &["bench", "--key", key, "--seconds", "1", "--body", r#"{"customerId": "c{n}"}"#]);
    let printed = text(&output.stdout);
    assert!(output.status.success(), "{printed}{}", text(&output.stderr));
    assert!(printed.contains("server costs are unknown: this key may not read /metrics"), "{printed}");
}

#[test]
fn a_node_is_not_started_open_and_closed_at_once() {
    let output = Command::new(BINARY)
        .args(["serve", "--dev", "--ephemeral", "--listen", "127.0.0.1:0"])
        .env("PROFFER_ADMIN_KEY_FILE", "/nonexistent")
        .output()
        .expect("the binary runs");
    assert!(!output.status.success());
    assert!(text(&output.stderr).contains("--dev"), "{}", text(&output.stderr));
}

#[test]
fn an_option_is_taken_from_the_environment_before_the_file_and_a_bad_one_is_told_before_a_start() {
    let files = tempfile::tempdir().expect("a temporary directory");
    let file = files.path().join("node.toml");
    let config = |command: &str, zone: &str, text: &str| {
        std::fs::write(&file, text).expect("written");
        let mut binary = Command::new(BINARY);
        binary.args(["config", command, "--config"]).arg(&file).env("PROFFER_ZONE", zone);
        binary.output().expect("the binary runs")
    };
    let good = "zone = \"west\"\ndev = true\nephemeral = true";
    let shown = text(&config("show", "east", good).stdout);
    let zone = shown.lines().find(|line| line.contains("zone")).expect("it is an option");
    assert!(zone.contains("east") && zone.contains("PROFFER_ZONE"), "{shown}");
    assert!(config("check", "east", good).status.success());
    let bad = config("check", "east", &format!("{good}\ntls-cert = \"nowhere.pem\"\ntls-key = \"nowhere.pem\""));
    assert!(!bad.status.success() && text(&bad.stderr).contains("nowhere.pem"), "{}", text(&bad.stderr));
}

#[test]
fn a_key_says_which_tenant_is_meant() {
    let node = Node::start(None);
    assert!(run(&node, &["cluster", "add-tenant", "acme"]).status.success());
    let made = run(&node, &["keys", "create", "first", "--role", "admin", "--of", "acme"]);
    let key = text(&made.stdout).trim().to_owned();
    assert!(run(&node, &["keys", "list", "--key", &key]).status.success(), "{key}");
    let other = run(&node, &["keys", "list", "--key", &key, "--tenant", "default"]);
    assert!(!other.status.success() && text(&other.stderr).contains("X-Tenant-Id"), "{}", text(&other.stderr));
}

#[tokio::test]
async fn decide_prints_a_table_with_what_was_removed_and_why() {
    let node = Node::start(None);
    let client = node.client();
    client.post("/offers", &json!({"name": "for all", "status": "active"})).await.expect("offer");
    let barred = client.post("/offers", &json!({"name": "for gold", "status": "active"})).await.expect("offer");
    client
        .post(
            "/qualification-rules",
            &json!({"name": "gold only", "ruleType": "segment_required", "scope": "offer", "scopeId": barred["id"],
                    "config": {"requiredSegments": ["gold"]}}),
        )
        .await
        .expect("rule");
    let output = run(&node, &["decide", "--customer", "ann"]);
    let printed = text(&output.stdout);
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(printed.contains("for all") && printed.contains("2 candidates → 1 qualified"), "{printed}");
    assert!(printed.contains("ann had no profile") && printed.contains("--simulate for a dry run"), "{printed}");
    let gold = run(&node, &["decide", "--customer", "ann", "--segment", "gold", "--json"]);
    assert!(text(&gold.stdout).contains("for gold"), "{}", text(&gold.stdout));
    let why = run(&node, &["decide", "--customer", "ann", "--at", "tomorrow-09:00", "--why", "for gold"]);
    let printed = text(&why.stdout);
    assert!(["would not get", "09:00", "gold only"].iter().all(|words| printed.contains(words)), "{printed}");
}

#[tokio::test]
async fn a_saved_trace_replays_to_the_same_bytes_and_one_that_was_altered_is_refused() {
    let node = Node::start(None);
    let client = node.client();
    client.post("/offers", &json!({"name": "for all", "status": "active"})).await.expect("offer");
    let answer = client.post("/recommend", &json!({"customerId": "ann", "trace": true})).await.expect("decided");
    let files = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| files.path().join(name).display().to_string();
    std::fs::write(path("answer.json"), answer.to_string()).expect("written");
    let record = answer["meta"]["trace"]["record"].as_str().expect("a trace was asked for");
    std::fs::write(path("trace"), record).expect("written");
    for saved in ["answer.json", "trace"] {
        let output = run(&node, &["replay", &path(saved)]);
        assert!(output.status.success(), "{}", text(&output.stderr));
        let printed = text(&output.stdout);
        assert!(
            printed.contains("customer  ann") && printed.ends_with("identical to the recorded decision\n"),
            "{printed}"
        );
    }
    let mut altered = record.to_owned().into_bytes();
    altered[40] = if altered[40] == b'A' { b'B' } else { b'A' };
    std::fs::write(path("trace"), altered).expect("written");
    let missing = run(&node, &["replay", "no such file.json"]);
    assert!(String::from_utf8_lossy(&missing.stderr).contains("is not a file"), "{missing:?}");
    let output = run(&node, &["replay", &path("trace")]);
    assert!(!output.status.success());
    assert!(text(&output.stderr).contains("is not a trace that this cluster signed"), "{}", text(&output.stderr));
}

#[test]
fn a_refused_call_ends_with_an_error_and_its_reason() {
    let node = Node::start(None);
    let output = run(&node, &["decide", "--customer", "ann", "--channel", "nowhere"]);
    assert!(!output.status.success());
    assert!(text(&output.stderr).contains("nowhere"), "{}", text(&output.stderr));
}

#[tokio::test]
async fn a_catalog_is_exported_compared_and_brought_to_another_node() {
    let first = Node::start(None);
    let second = Node::start(None);
    let files = tempfile::tempdir().expect("a temporary directory");
    let file = files.path().join("catalog.json").display().to_string();
    let ok = |node: &Node, arguments: &[&str]| {
        let output = run(node, &[&["catalog"], arguments].concat());
        assert!(output.status.success(), "{arguments:?}: {}", text(&output.stderr));
        text(&output.stdout)
    };
    let written = json!({
        "categories": [{"name": "Cards", "customFields": [{"name": "fee", "type": "number"}]}],
        "sub-categories": [{"name": "Gold", "categoryId": "Cards"}],
        "offers": [{"id": "card", "numericId": 7, "name": "Card", "status": "active", "categoryId": "Cards",
            "priority": 40, "customFields": {"fee": 3.5}}],
        "channels": [{"name": "web"}],
        "decision-flows": [{"name": "Home", "key": "home", "draftConfig": {"version": 2, "nodes": [
            {"id": "inventory", "type": "inventory", "phase": 1, "position": 0, "config": {"scope": "all"}},
            {"id": "rank", "type": "rank", "phase": 2, "position": 1, "config": {"method": "topN", "maxCandidates": 3}},
            {"id": "out", "type": "response", "phase": 3, "position": 2, "config": {"responseFormat": "standard"}},
        ]}}],
    });
    first.client().post("/import", &written).await.expect("imported");
    first.client().post("/decision-flows/publish", &json!({"id": "home"})).await.expect("published");
    std::fs::write(&file, ok(&first, &["export"])).expect("written");
    assert_eq!(ok(&first, &["diff", &file, "--prune"]), "nothing differs\n");

    let output = ok(&second, &["apply", &file, "--publish"]);
    assert!(output.contains("+ offers \"Card\"") && output.contains("+ sub-categories \"Gold\""), "{output}");
    assert_eq!(ok(&second, &["export"]), ok(&first, &["export"]));
    assert_eq!(second.client().get("/offers/card").await.expect("the offer")["numericId"], 7);
    let flows = second.client().get("/decision-flows").await.expect("flows");
    let home = flows["items"].as_array().into_iter().flatten().find(|flow| flow["key"] == "home");
    assert_eq!(home.map(|flow| &flow["decisionFlowVersion"]), Some(&json!(1)), "{flows}");

    let before = second.client().get("/audit/head").await.expect("a head")["number"].clone();
    assert_eq!(ok(&second, &["apply", &file, "--publish", "--prune"]), "nothing differs\n");
    assert_eq!(second.client().get("/audit/head").await.expect("a head")["number"], before, "nothing was written");

    let changed = std::fs::read_to_string(&file).expect("it is there").replace("\"priority\": 40", "\"priority\": 60");
    let changed =
        changed.replace("\"name\": \"web\"", "\"name\": \"app\"").replace("\"id\": \"chn_", "\"id\": \"chn_x");
    std::fs::write(&file, changed).expect("written");
    let output = ok(&second, &["diff", &file, "--prune"]);
    assert!(output.contains("    priority: 40 -> 60\n") && output.contains("- channels \"web\""), "{output}");
    ok(&second, &["apply", &file, "--prune"]);
    assert_eq!(ok(&second, &["diff", &file, "--prune"]), "nothing differs\n");

    std::fs::write(&file, r#"{"offers": [{"name": "x", "priority": 101}]}"#).expect("written");
    let refused = run(&second, &["catalog", "apply", &file]);
    assert!(
        !refused.status.success() && text(&refused.stderr).contains("offers/1: /priority"),
        "{}",
        text(&refused.stderr)
    );
}

#[test]
fn an_exported_trail_is_verified_and_one_that_somebody_else_signed_is_not() {
    let node = Node::start(None);
    let files = tempfile::tempdir().expect("a temporary directory");
    let path = |name: &str| files.path().join(name).display().to_string();
    let export = path("audit.jsonl");
    let head = path("head.json");
    std::fs::write(&export, run(&node, &["audit", "export"]).stdout).expect("written");
    let signed = run(&node, &["audit", "head"]).stdout;
    std::fs::write(&head, &signed).expect("written");
    let signed: serde_json::Value = serde_json::from_slice(&signed).expect("a head");
    let signer = signed["publicKey"].as_str().expect("its key").to_owned();
    let verify = |more: &[&str]| run(&node, &[&["audit", "verify", &export, "--head", &head], more].concat());
    assert!(text(&verify(&[]).stdout).contains("--signer"));
    let verified = verify(&["--signer", &signer]);
    assert!(verified.status.success() && !text(&verified.stdout).contains("--signer"), "{}", text(&verified.stderr));
    assert!(!verify(&["--signer", &"00".repeat(32)]).status.success());
    let last = run(&node, &["audit", "export", "--after", &signed["number"].to_string()]);
    assert!(last.status.success() && last.stdout.is_empty(), "{}", text(&last.stderr));
}

#[tokio::test]
async fn an_older_catalog_file_undoes_no_revocation() {
    let node = Node::start(None);
    let files = tempfile::tempdir().expect("a temporary directory");
    let client = node.client();
    let file = files.path().join("catalog.json").display().to_string();
    let catalog = |arguments: &[&str]| {
        let output = run(&node, &[&["catalog"], arguments].concat());
        (output.status.success(), text(&output.stdout), text(&output.stderr))
    };
    let site =
        json!({"name": "Shop", "kind": "proffer", "siteKey": "shop", "allowedOrigins": ["https://shop.example"]});
    let offer = json!({"name": "Card", "status": "active", "categoryId": "Cards"});
    let written = json!({"sites": [site], "categories": [{"name": "Cards"}, {"name": "Loans"}], "offers": [offer]});
    client.post("/import", &written).await.expect("imported");
    std::fs::write(&file, catalog(&["export"]).1).expect("written");
    client.put("/sites/Shop", &json!({"tokenVersion": 1})).await.expect("raised");
    client.put("/offers/Card", &json!({"categoryId": "Loans"})).await.expect("moved");

    for command in ["diff", "apply"] {
        let (is_done, diff, warnings) = catalog(&[command, &file]);
        assert!(is_done && warnings.contains("warning: tokenVersion was not changed"), "{warnings}");
        assert_eq!(diff, "~ offers \"Card\"\n    categoryId: \"Loans\" -> \"Cards\"\n");
    }
    assert_eq!(client.get("/sites/Shop").await.expect("the site")["tokenVersion"], 1);

    let opt_out = json!({"customerId": "ann", "scope": "channel", "id": "sms"});
    client.post("/import", &json!({"channels": [{"name": "sms"}]})).await.expect("imported");
    client.post("/import", &json!({"opt-outs": [opt_out]})).await.expect("imported");
    for command in ["diff", "apply"] {
        let (is_done, diff, error) = catalog(&[command, &file, "--prune"]);
        assert!(!is_done && diff.is_empty() && error.contains("nothing was written"), "{error}");
        assert!(error.contains("\"sms\"") && error.contains("has opt-outs"), "{error}");
    }
}
