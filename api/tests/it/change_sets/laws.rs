//! The laws of catalog transactions (docs/adr/0078). A failing test prints its seed and its writes.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use proffer_engine::catalog::{NUMERIC_ID, Role};
use proffer_engine::limits::{FLOW_PUBLICATION_WORK_BYTES, STEP_WORK_BYTES};
use proffer_fuzz::{Choices, soak, soak_or};
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use super::catalogs::{APPLY, Export, evolve, node_with, node_with_every_kind, random_change, text};
use super::{assert_refused, path};
use crate::node::{Node, PausedRuntime, Reply};

/// Returns the bytes from which one case of a law draws its choices.
pub fn random_bytes(law: &str, seed: u32) -> Vec<u8> {
    eprintln!("seed {seed}");
    (0..512).flat_map(|index| xxh3_64(format!("{law} {seed} {index}").as_bytes()).to_le_bytes()).collect()
}

fn pruning() -> String {
    format!("{APPLY}&prune=true&discardData=true")
}

fn action(set: &Value, name: &str) -> String {
    format!("/api/v1/{}/{name}", path(set))
}

/// Returns two states of a random catalog, which are `distance` writes apart. Each also has its file of `fixed` lines.
async fn two_states(distance: usize, fixed: Option<[Value; 2]>, choices: &mut Choices<'_>) -> [Export; 2] {
    let source = node_with_every_kind().await;
    if let Some([file, _]) = &fixed {
        source.ok("POST", APPLY, &file.to_string()).await;
    }
    let earlier = evolve(&source, 10, choices).await;

    if let Some([_, file]) = &fixed {
        source.ok("POST", APPLY, &file.to_string()).await;
    }
    let later = evolve(&source, distance, choices).await;

    source.stop().await;
    [earlier, later]
}

async fn check_round_trip(needs_approval: bool, mut choices: Choices<'_>) {
    let [mut earlier, mut later] = two_states(20, None, &mut choices).await;
    let empty = Node::start().await;
    if needs_approval {
        empty.ok("PUT", "/api/v1/settings", r#"{"requireApproval": true}"#).await;
    }
    earlier.settings["requireApproval"] = json!(needs_approval);
    later.settings["requireApproval"] = json!(needs_approval);

    let copy = node_with(&earlier.shuffled(&mut choices)).await;
    Export::of(&copy).await.assert_equals(&earlier);

    for (node, url) in [(empty, APPLY.to_owned()), (copy, pruning())] {
        eprintln!("POST {url}");
        let reply = node.call("POST", &url, &later.shuffled(&mut choices).to_string()).await;
        let answer = reply.json();
        assert_eq!(reply.status.as_u16(), if needs_approval { 202 } else { 200 }, "{answer}");

        if needs_approval {
            let set = &answer["changeSet"];
            let hash = json!({"hash": set["hash"]}).to_string();
            let approval = node.call_as(Role::Approver, "POST", &action(set, "approve"), &hash).await;
            assert_eq!(approval.status, 200, "{}", approval.json());
            node.ok("POST", &action(set, "publish"), "").await;
        }
        Export::of(&node).await.assert_equals(&later);

        let repeated = node.ok("POST", &url, &later.shuffled(&mut choices).to_string()).await;
        assert!(repeated["changeSet"].is_null(), "{repeated}");
    }
}

#[test]
fn export_apply_and_export_give_the_same_file_in_any_order() {
    for seed in 0..soak_or(3, 1) {
        let bytes = random_bytes("round trip", seed);
        PausedRuntime::new().block_on(check_round_trip(false, Choices::new(&bytes)));
    }
}

#[test]
fn export_apply_and_export_give_the_same_file_under_approval() {
    for seed in 0..soak_or(3, 1) {
        let bytes = random_bytes("approval", seed);
        PausedRuntime::new().block_on(check_round_trip(true, Choices::new(&bytes)));
    }
}

#[tokio::test(start_paused = true)]
async fn an_uncalled_flow_keeps_its_published_config_with_any_status() {
    let nodes = json!([
        {"id": "i", "type": "inventory", "phase": 1, "position": 0},
        {"id": "s", "type": "score", "phase": 2, "position": 1, "config": {"upliftModelKey": "lift"}},
    ]);
    let flow = json!({"id": "main", "draftConfig": {"version": 2, "nodes": nodes}});

    for patch in [json!({"status": "draft"}), json!({"status": "archived", "draftConfig": {"unfinished": true}})] {
        let source = node_with_every_kind().await;
        source.ok("PUT", "/api/v1/settings", r#"{"defaultFlowKey": null}"#).await;
        let older = node_with(&Export::of(&source).await.shuffled(&mut Choices::new(&[]))).await;

        source.ok("POST", APPLY, &json!({"decision-flows": [flow]}).to_string()).await;
        source.ok("PUT", "/api/v1/decision-flows/main", &patch.to_string()).await;
        if patch["status"] == "archived" {
            source.ok("DELETE", "/api/v1/algorithm-models/lift", "").await;
            older.ok("DELETE", "/api/v1/algorithm-models/lift", "").await;
        }

        let export = Export::of(&source).await;
        let file = export.shuffled(&mut Choices::new(&[])).to_string();
        for node in [older, Node::start().await] {
            node.ok("POST", &pruning(), &file).await;
            Export::of(&node).await.assert_equals(&export);
        }
    }
}

fn plain_flow(key: &str) -> Value {
    let nodes = json!([{"id": "i", "type": "inventory", "phase": 1, "position": 0}]);
    json!({"id": key, "key": key, "name": key, "draftConfig": {"version": 2, "nodes": nodes}})
}

/// Returns flows whose publication takes a whole step, so that their transaction needs a second command.
fn flows_of_one_step() -> Vec<Value> {
    let count = STEP_WORK_BYTES.div_ceil(FLOW_PUBLICATION_WORK_BYTES);
    (0..count).map(|number| plain_flow(&format!("step{number}"))).collect()
}

/// Returns two files of entities that no random write touches. Their offer is in every decision of [`observe`].
fn probes() -> [Value; 2] {
    let earlier = json!({
        "channels": [{"id": "probe", "name": "probe"}],
        "offers": [{"id": "probe", "name": "Old probe", "status": "active", "mandatory": true,
            "mandatoryReason": "law", "mandatoryApprovedBy": "jane", "mandatoryExpiresAt": "2099-01-01T00:00:00Z"}],
        "creatives": [{"id": "probe", "name": "Probe", "offerId": "probe", "channelId": "web",
            "status": "active", "content": "P"}],
        "contact-policies": [{"id": "probe", "name": "Probe", "ruleType": "frequency_cap",
            "scope": "channel", "scopeId": "probe", "config": {"maxPerDay": 3}}],
        "guardrails": [{"id": "probe", "name": "Probe", "expression": "offer.priority > 0"}],
        "decision-flows": [plain_flow("probe")],
    });
    let later = json!({"offers": [{"id": "probe", "name": "New probe"}], "decision-flows": flows_of_one_step()});
    [earlier, later]
}

/// Returns a decision and the list of offers. Each is one read of the catalog.
async fn observe(node: &Node) -> [Value; 2] {
    let request = r#"{"customerId": "ann", "channelId": "web", "decisionFlowKey": "probe", "limit": 50}"#;
    let answer = node.ok("POST", "/api/v1/simulate", request).await;
    let decisions = answer["decisions"].as_array().unwrap();
    assert!(decisions.iter().any(|one| one["offerId"] == "probe"), "{answer}");

    // Scores and the choice among creatives may be random.
    let by_id: serde_json::Map<String, Value> = decisions
        .iter()
        .map(|one| (one["offerId"].to_string(), json!([one["offerName"], one["priority"], one["promotion"]])))
        .collect();

    let offers = node.ok("GET", "/api/v1/offers", "").await["items"].take();
    [Value::Object(by_id), offers]
}

/// Imports a file. Checks that a dry run gives the same verdict, and that a reader sees only the old or the new state.
async fn import_observed(node: &Node, url: &str, file: &Value) -> Reply {
    let body = file.to_string();
    let old = observe(node).await;
    let dry_run = node.call("POST", &format!("{url}&dryRun=true"), &body).await;
    assert_eq!(observe(node).await, old);

    let is_done = Cell::new(false);
    let importing = async {
        let reply = node.call("POST", url, &body).await;
        is_done.set(true);
        reply
    };
    let reading = async {
        let mut seen = Vec::new();
        while !is_done.get() {
            seen.push(observe(node).await);
            // A sleep would end only after all steps of the import.
            tokio::time::advance(Duration::from_millis(2)).await;
        }
        seen
    };
    let (reply, seen) = tokio::join!(importing, reading);

    let new = observe(node).await;
    for (index, read) in seen.iter().flat_map(|reads| reads.iter().enumerate()) {
        assert!(*read == old[index] || *read == new[index], "a reader saw a state in between: {read}");
    }

    assert_eq!(dry_run.status, reply.status, "{} {}", dry_run.json(), reply.json());
    assert_eq!(dry_run.json()["lines"], reply.json()["lines"]);
    reply
}

/// Dooms a saved set and the import of `file` after the node has checked them, so that only their transactions can
/// refuse them. Both delete the channel `sms` and the category `extra`.
async fn fail_in_transactions(node: &Node, file: &Value, is_in_end_state: bool) {
    let (url, field, value, words) = if is_in_end_state {
        ("/api/v1/guardrails/probe", "expression", "offer.bonus < 9", r#"the guardrail "Probe""#)
    } else {
        ("/api/v1/contact-policies/probe", "scopeId", "sms", "refers to")
    };
    let original = node.ok("GET", url, "").await[field].take();

    let mut changes = vec![json!({"kind": "offers", "id": "probe", "set": {"name": "Drafted probe"}})];
    for mut flow in flows_of_one_step() {
        let id = flow.as_object_mut().unwrap().remove("id");
        changes.push(json!({"kind": "decision-flows", "id": id, "create": true, "set": flow, "publish": true}));
    }
    changes.push(json!({"kind": "channels", "id": "sms", "delete": true}));
    changes.push(json!({"kind": "categories", "id": "extra", "delete": true}));
    let set = node.ok("POST", "/api/v1/change-sets", &json!({"name": "Doomed", "changes": changes}).to_string()).await;

    // In its first poll, the import takes its view of the catalog. It sends no command before the shards have answered.
    let import_url = pruning();
    let body = file.to_string();
    let mut import = pin!(node.call("POST", &import_url, &body));
    assert!(import.as_mut().now_or_never().is_none());

    node.ok("PUT", url, &json!({field: value}).to_string()).await;
    assert_refused(&import.await, 409, words);
    assert_refused(&node.call("POST", &action(&set, "publish"), "").await, 409, words);

    // A transaction that stayed open would block this write. The new view shows whatever the refusals have left.
    node.ok("PUT", url, &json!({field: original}).to_string()).await;
    node.ok("DELETE", &format!("/api/v1/{}", path(&set)), "").await;
}

async fn check_atomicity(seed: u32, mut choices: Choices<'_>) {
    let [earlier, later] = two_states(15, Some(probes()), &mut choices).await;
    let node = node_with(&earlier.shuffled(&mut choices)).await;
    // Test nodes generate the same ids, so a generated one may be in the files.
    let pruned = json!({
        "channels": [{"id": "sms", "name": "sms"}],
        "categories": [{"id": "extra", "name": "Extra", "customFields": [{"name": "bonus", "type": "number"}]}],
    });
    node.ok("POST", APPLY, &pruned.to_string()).await;
    node.ok("PUT", "/api/v1/profiles/ann", r#"{"attributes": {"age": 41}}"#).await;

    let before = Export::of(&node).await;
    let sets = node.ok("GET", "/api/v1/change-sets", "").await;
    let old = observe(&node).await;

    let mut file = later.shuffled(&mut choices);
    fail_in_transactions(&node, &file, seed.is_multiple_of(2)).await;
    assert_eq!(observe(&node).await, old);

    // The node finds these faults before it sends a command.
    let (status, words) = match seed % 3 {
        0 => {
            let lines: Vec<_> = file.as_object_mut().unwrap().values_mut().filter_map(Value::as_array_mut).collect();
            let line = lines.into_iter().flatten().nth(choices.below(later.entities.len())).unwrap();
            line["name"] = json!([]);
            (400, "/name")
        }
        1 => {
            file["profiles"] = json!([{"customerId": "", "segments": ["minor"]}]);
            (400, "customerId")
        }
        _ => {
            let opt_out = r#"{"optOut": [{"scope": "channel", "id": "sms"}]}"#;
            node.ok("PATCH", "/api/v1/profiles/ann/preferences", opt_out).await;
            (409, "opt-outs")
        }
    };

    assert_refused(&import_observed(&node, &pruning(), &file).await, status, words);
    Export::of(&node).await.assert_equals(&before);
    assert_eq!(node.ok("GET", "/api/v1/change-sets", "").await, sets);

    node.ok("DELETE", "/api/v1/channels/sms?force=true", "").await;
    let corrected = import_observed(&node, &pruning(), &later.shuffled(&mut choices)).await;
    assert_eq!(corrected.status, 200, "{}", corrected.json());
    Export::of(&node).await.assert_equals(&later);
    assert_ne!(observe(&node).await[0], old[0]);
}

#[test]
fn a_failed_import_changes_nothing_and_readers_see_the_old_catalog_or_the_new() {
    for seed in 0..soak(3) {
        let bytes = random_bytes("atomicity", seed);
        PausedRuntime::new().block_on(check_atomicity(seed, Choices::new(&bytes)));
    }
}

/// Returns a file with the offers `x0` to `x{last}`, which no random write touches. Only `x0` is excluded.
fn offers_to_exclude(last: u32) -> Value {
    let mut offers = Vec::new();
    for number in 0..=last {
        let id = format!("x{number}");
        let name = format!("Offer {number}");
        offers.push(json!({"id": id, "name": name, "status": "active", "emergencyExcluded": number == 0}));
    }
    json!({"offers": offers})
}

/// Returns the lines that edit the excluded offer `x{round}`, and edit and exclude the next one.
fn exclusion_lines(round: u32) -> [Value; 2] {
    [
        json!({"id": format!("x{round}"), "name": format!("Edited {round}"), "priority": 7}),
        json!({"id": format!("x{}", round + 1), "name": format!("Stopped {round}"), "emergencyExcluded": true}),
    ]
}

/// Checks that both offers of [`exclusion_lines`] are excluded.
async fn assert_excluded(node: &Node, round: u32) {
    for number in [round, round + 1] {
        let offer = node.ok("GET", &format!("/api/v1/offers/x{number}"), "").await;
        assert_eq!(offer["emergencyExcluded"], true, "{offer}");
    }
}

/// Returns true if the step from `before` to `after` discards data. Knows only the changes that these tests make.
fn discards_data(before: &Export, after: &Export) -> bool {
    before.entities.iter().any(|(key, old)| match (key.0, after.entities.get(key)) {
        ("algorithm-models" | "behavioral-metrics" | "schemas", None) => true,
        // Only `force` deletes an excluded offer.
        ("offers", None) => old["emergencyExcluded"] == true,
        _ => false,
    })
}

/// Returns true if an entity takes the name of one that is deleted or changes its status. New entities have new names.
fn has_replacement(before: &Export, after: &Export) -> bool {
    before.entities.iter().any(|(key, old)| {
        let is_retired = after.entities.get(key).is_none_or(|new| new["status"] != old["status"]);
        let is_taken =
            after.entities.iter().any(|(other, new)| other.0 == key.0 && other != key && new["name"] == old["name"]);
        ["offers", "categories", "channels"].contains(&key.0) && is_retired && is_taken
    })
}

/// Returns the former names of an excluded `offer` after a revert to `original`: all its names that no offer has in `restored`.
fn former_names(offer: &Value, original: &Value, restored: &Export) -> Value {
    let former = [offer, original].into_iter().filter_map(|version| version["formerNames"].as_array()).flatten();
    let mut names: BTreeSet<&str> = former.filter_map(Value::as_str).collect();
    names.insert(text(offer, "name"));

    for ((kind, _), entity) in &restored.entities {
        if *kind == "offers" {
            names.remove(text(entity, "name"));
        }
    }
    json!(names)
}

/// Excludes an offer and reverts `set`, which was published on top of `before`. Returns false if it is not revertible.
async fn check_revert(node: &Node, set: &Value, before: Export, choices: &mut Choices<'_>) -> bool {
    let offer = format!("/api/v1/offers/{}", choices.pick(&["a", "b", "c"]));
    let exclusion = node.call("PUT", &offer, r#"{"emergencyExcluded": true}"#).await;
    assert!(exclusion.status == 200 || exclusion.status == 404, "{}", exclusion.json());
    let between = Export::of(node).await;

    let set = node.ok("GET", &format!("/api/v1/{}", path(set)), "").await;
    let reply = node.call("POST", &action(&set, "revert?restart=true"), "").await;
    let after = Export::of(node).await;
    let is_final = discards_data(&before, &between) || has_replacement(&before, &between);
    assert_eq!(set["revertible"], !is_final, "{}", set["warnings"]);
    if set["revertible"] == false {
        assert_eq!(reply.status, 409, "{}", reply.json());
        after.assert_equals(&between);
        return false;
    }
    assert_eq!(reply.status, 200, "{}", reply.json());

    let mut expected = before.clone().without_used_numbers();
    for (key, entity) in &mut expected.entities {
        if let Some(changed) = between.entities.get(key) {
            if changed["emergencyExcluded"] == true || entity["emergencyExcluded"] == true {
                entity["emergencyExcluded"] = json!(true);
                entity["formerNames"] = former_names(changed, entity, &before);
            }
            if entity["status"] == "draft" && changed["status"] != "draft" {
                entity["status"] = json!("paused");
            }
        } else if let Some(number) = after.entities.get(key).and_then(|restored| restored.get(NUMERIC_ID)) {
            entity[NUMERIC_ID] = number.clone();
        }
    }

    // New entities that collect data stay.
    for (key, entity) in between.entities.iter().filter(|(key, _)| !before.entities.contains_key(*key)) {
        if ["schemas", "algorithm-models", "behavioral-metrics"].contains(&key.0) {
            let mut kept = entity.clone();
            if kept["status"] == "active" {
                kept["status"] = json!("paused");
            }
            expected.entities.insert(key.clone(), kept);
        }
    }

    after.without_used_numbers().assert_equals(&expected);
    true
}

/// Publishes and reverts four random sets, and the deletion of an excluded offer. Returns the number of reverted sets.
async fn check_reverts_of_sets(mut choices: Choices<'_>) -> u32 {
    let node = node_with_every_kind().await;
    node.ok("POST", APPLY, &offers_to_exclude(4).to_string()).await;

    let mut reverted = 0;
    for round in 0..4 {
        let before = evolve(&node, 2, &mut choices).await;
        let set = random_draft(&node, round, &mut choices).await;
        node.ok("POST", &action(&set, "publish"), "").await;
        reverted += u32::from(check_revert(&node, &set, before, &mut choices).await);
        assert_excluded(&node, round).await;
    }

    let before = Export::of(&node).await;
    let deletion =
        json!({"name": "Deletion", "changes": [{"kind": "offers", "id": "x1", "delete": true, "force": true}]});
    let set = node.ok("POST", "/api/v1/change-sets", &deletion.to_string()).await;
    node.ok("POST", &action(&set, "publish"), "").await;
    reverted + u32::from(check_revert(&node, &set, before, &mut choices).await)
}

/// Saves a set of random changes and the [`exclusion_lines`] of `round`.
async fn random_draft(node: &Node, round: u32, choices: &mut Choices<'_>) -> Value {
    for _ in 0..60 {
        let mut changes: Vec<_> = (0..2 + choices.below(4)).map(|_| random_change(choices)).collect();
        for mut line in exclusion_lines(round) {
            let id = line.as_object_mut().unwrap().remove("id");
            changes.push(json!({"kind": "offers", "id": id, "set": line}));
        }

        let body = json!({"name": "Random", "changes": changes}).to_string();
        let reply = node.call("POST", "/api/v1/change-sets", &body).await;
        eprintln!("{}: {body}", reply.status);

        if reply.status == 201 {
            return reply.json();
        }
        assert!(reply.status.is_client_error(), "{}", reply.json());
    }
    panic!("the node accepted no random set; update catalogs.json");
}

#[test]
fn a_set_and_its_revert_restore_all_definitions_and_lift_no_exclusion() {
    let mut reverted = 0;
    for seed in 0..soak(3) {
        let bytes = random_bytes("set", seed);
        reverted += PausedRuntime::new().block_on(check_reverts_of_sets(Choices::new(&bytes)));
    }
    assert!(reverted >= soak(3), "only {reverted} sets were revertible");
}

async fn check_revert_of_import(mut choices: Choices<'_>) -> bool {
    let fixed = [offers_to_exclude(1), json!({"offers": exclusion_lines(0)})];
    let [earlier, later] = two_states(4, Some(fixed), &mut choices).await;
    let node = node_with(&earlier.shuffled(&mut choices)).await;

    let mut file = later.shuffled(&mut choices);
    file["settings"]["maxSlots"] = json!(5);
    let answer = node.ok("POST", &pruning(), &file.to_string()).await;

    let is_reverted = check_revert(&node, &answer["changeSet"], earlier, &mut choices).await;
    assert_excluded(&node, 0).await;
    is_reverted
}

#[test]
fn an_import_and_its_revert_restore_all_definitions_and_lift_no_exclusion() {
    let mut reverted = 0;
    for seed in 0..soak(5) {
        let bytes = random_bytes("import", seed);
        reverted += u32::from(PausedRuntime::new().block_on(check_revert_of_import(Choices::new(&bytes))));
        if reverted == soak_or(5, 1) {
            break;
        }
    }
    assert!(reverted >= soak(1), "only {reverted} imports were revertible");
}
