//! Data of builds from before 0.2.0: an export always imports, and an older binary format is refused untouched (docs/adr/0073).

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proffer_cluster::types::format::FORMAT;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use crate::imports::Shop;
use crate::nodes::{PATIENCE, insist};
use crate::process::BINARY;

/// The format number that 0.1.0 wrote.
const RECORDED_FORMAT: u8 = 39;
/// A CRC-32C and the format number 38. Nothing follows, so decoding before the format check would give another error.
const FORMAT_38: [u8; 5] = [0x67, 0x3a, 0x61, 0x54, 38];

/// The contents of a folder's files, by name.
type Files = BTreeMap<String, Vec<u8>>;

/// Returns the path of a file or folder that 0.1.0 wrote.
fn recorded(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../api/tests/releases/0.1.0").join(name)
}

/// Reads a folder, without the empty file that a process locks.
fn read_files(folder: &Path) -> Files {
    let mut files = Files::new();
    for entry in fs::read_dir(folder).expect("the folder exists") {
        let entry = entry.expect("the entry is readable");
        let name = entry.file_name().to_string_lossy().into_owned();
        files.insert(name, fs::read(entry.path()).expect("the file is readable"));
    }
    files.remove(".lock");
    files
}

/// Checks that each command that opens a data directory or a backup refuses, explains what moves, and changes no byte.
async fn assert_refused(format: u8, files: &Files, backup: &[u8]) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let data = folder.path().join("data");
    let backup_file = folder.path().join("old.backup");
    fs::create_dir(&data).expect("created");
    for (name, bytes) in files {
        fs::write(data.join(name), bytes).expect("written");
    }
    fs::write(&backup_file, backup).expect("written");

    let formats = format!("has format {format}, and this build reads format {FORMAT}");
    for line in [
        "serve --dev --listen 127.0.0.1:0 --data data",
        "serve --dev --listen 127.0.0.1:0 --data data --join 127.0.0.1:1",
        "serve --dev --listen 127.0.0.1:0 --data data --nodes 127.0.0.1:1",
        "recover-meta --data data --accept-loss",
        "backup verify old.backup",
        "backup restore old.backup --data restored",
    ] {
        let mut command = tokio::process::Command::new(BINARY);
        command.args(line.split(' ')).current_dir(&folder).kill_on_drop(true);
        // A node that accepts the directory would serve forever.
        let output = timeout(PATIENCE, command.output()).await.expect(line);
        let error = Shop::result_of(output.expect("the binary runs")).expect_err(line);
        for expected in [
            formats.as_str(),
            "The catalog, profiles and opt-outs move by export and import.",
            "History, spent budgets, issued codes, tenants and API keys do not.",
        ] {
            assert!(error.contains(expected), "{line}: {error}");
        }
        assert!(read_files(&data) == *files, "`{line}` changed the data directory");
        assert!(fs::read(&backup_file).expect("the backup exists") == backup, "`{line}` changed the backup");
    }
    assert!(read_files(&folder.path().join("restored")).is_empty());
}

#[tokio::test]
async fn a_directory_or_backup_of_an_older_format_is_refused_untouched() {
    let mut files = read_files(&recorded("data"));
    // While the numbers are equal, `api/tests/it/releases.rs` checks that this data loads.
    if FORMAT != RECORDED_FORMAT {
        assert_refused(RECORDED_FORMAT, &files, &fs::read(recorded("backup")).unwrap()).await;
    }

    files.insert("identity".to_owned(), FORMAT_38.to_vec());
    let backup = [&b"PROFBKUP"[..], &1_u32.to_le_bytes(), &FORMAT_38].concat();
    assert_refused(38, &files, &backup).await;
}

/// Starts an empty node, and imports the export of 0.1.0 with the commands that a refusal names.
fn import_export() -> Shop {
    let shop = Shop::start();
    shop.write("catalog.json", &fs::read_to_string(recorded("export/catalog.json")).expect("the catalog exists"));
    for (name, bytes) in read_files(&recorded("export/customers")) {
        shop.write(&name.replace("rows-", "rows:"), &String::from_utf8(bytes).expect("an export is text"));
    }
    shop.run("proffer catalog apply catalog.json --publish").expect("the catalog imports");
    shop.run("proffer import *.ndjson").expect("the customers import");
    shop
}

async fn get(shop: &Shop, path: &str) -> Value {
    insist(async || shop.node.client().get(path).await).await
}

async fn post(shop: &Shop, path: &str, body: Value) -> Value {
    insist(async || shop.node.client().post(path, &body).await).await
}

/// Returns an offer's budget once every shard holds some of it. A dry run does not wait for units.
async fn granted_budget(shop: &Shop, offer: &str) -> Value {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let budget = get(shop, &format!("/offers/{offer}/budget?consistency=linearizable")).await;
        let shards = budget["shards"].as_array().filter(|shards| !shards.is_empty());
        if budget["inFlight"] == 0 && shards.is_some_and(|shards| shards.iter().all(|shard| shard["free"] != 0)) {
            return budget;
        }
        assert!(Instant::now() < deadline, "{offer}: {budget}");
        sleep(Duration::from_millis(10)).await;
    }
}

/// Returns the names of the offers that a dry run proposes, best first.
async fn offers(shop: &Shop, customer: &str, channel: &str) -> String {
    let answer = post(shop, "/simulate", json!({"customerId": customer, "channel": channel, "limit": 10})).await;
    let decisions = answer["decisions"].as_array().expect("a list of decisions");
    let names: Vec<&str> = decisions.iter().map(|decision| decision["offerName"].as_str().expect("a name")).collect();
    names.join(" ")
}

/// The expected values are the answers that 0.1.0 gave.
#[tokio::test]
async fn the_export_of_0_1_0_imports_and_gives_the_same_decisions() {
    let shop = import_export();
    assert_eq!(granted_budget(&shop, "Bike").await["limit"], 3000);
    assert_eq!(granted_budget(&shop, "Book").await["limit"], 100);

    let ann = get(&shop, "/profiles/ann").await;
    let attributes = json!({"name": "Ann", "tier": "gold", "age": 41, "city": "Bonn", "zip": "01067", "vip": true,
        "share": 0.25, "since": "2020-01-02", "likes": ["bikes", 7], "address": {"street": "Grüner Weg"}});
    assert_eq!(ann["attributes"], attributes);
    assert_eq!(ann["segments"], json!(["members"]));
    assert_eq!(ann["rows"]["accounts"]["balance"], 7);
    assert_eq!(get(&shop, "/profiles/visitor:shop:1").await["attributes"]["device"], "phone");
    assert_eq!(get(&shop, "/settings").await["timeZone"], "Europe/Berlin");

    for (customer, channel, expected, reason) in [
        ("ann", "web", "Bike Wine Lounge Book Sale", "the guardrail and the emergency exclusion"),
        ("tim", "mail", "Bike Book", "rules on attributes and segments"),
        ("bo", "web", "", "a contact policy"),
        ("otto", "web", "", "an opt-out of everything"),
        ("no-bike", "web", "Book", "an opt-out of an offer"),
        ("no-drinks", "web", "Bike Book", "an opt-out of a category"),
        ("no-mail", "mail", "", "an opt-out of this channel"),
        ("no-mail", "web", "Bike Book", "an opt-out of another channel"),
        ("visitor:shop:2", "web", "", "a visitor's opt-out"),
        ("old-id", "web", "", "the opt-out of a merge's source"),
        ("new-id", "web", "", "the opt-out of a merge's target"),
    ] {
        assert_eq!(offers(&shop, customer, channel).await, expected, "{customer}: {reason}");
    }

    // The published flow reads a reference row. Its draft does not.
    let answer = post(&shop, "/simulate", json!({"customerId": "ann", "channel": "web", "limit": 10})).await;
    assert_eq!(answer["decisions"][0]["properties"]["citySize"], 3);
    assert_eq!(answer["decisions"][0]["creative"]["content"], "A bike for Ann");
    assert_eq!(answer["decisions"][4]["promotion"], json!({"code": "SPRING", "terms": {"percent": 20}}));

    // Bike has a profile cap, Book has a cooldown, and Gift has a rule on a behavioral metric.
    for offer in ["Bike", "Book"] {
        let impression =
            json!({"customerId": "tim", "offerId": offer, "outcome": "impression", "idempotencyKey": offer});
        post(&shop, "/respond", impression).await;
    }
    let purchase = json!({"customerId": "tim", "type": "purchase", "value": 100, "idempotencyKey": "paid"});
    post(&shop, "/events", purchase).await;
    assert_eq!(offers(&shop, "tim", "web").await, "Gift");
}
