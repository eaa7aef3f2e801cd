//! Traces: what was decided is decided again to the same bytes, whatever the catalog has become.

use axum::http::StatusCode;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use proffer_engine::catalog::Role;
use proffer_engine::decide::trace::Trace;
use serde_json::{Value, json};

use crate::node::{Node, token_keys};

/// Offers with caps, a metric, rules, a policy and a flow with a filter: what decisions here read.
pub async fn shop() -> Node {
    let node = Node::start().await;
    node.create("channels", r#"{"name": "web"}"#).await;
    node.create("channels", r#"{"name": "kiosk", "impressionMode": "implicit"}"#).await;
    node.create(
        "behavioral-metrics",
        r#"{"name": "views", "events": ["view"], "groupBy": ["offer"], "per": {"hours": 24}}"#,
    )
    .await;
    for number in 0..8 {
        let caps = json!([{"scope": "profile", "limit": 2, "per": "day"},
            {"scope": "global", "limit": 4, "per": "lifetime", "countOn": "decision"}]);
        let offer = json!({"name": format!("O{number}"), "status": "active", "category": "x", "priority": 90 - number,
            "caps": if number % 2 == 0 { caps } else { json!([]) }});
        node.create("offers", &offer.to_string()).await;
    }
    let rule = json!({"name": "old", "ruleType": "expression", "scope": "offer", "scopeId": "O3",
        "config": {"expression": "customer.age > 30 && metric.views < 2"}});
    node.create("qualification-rules", &rule.to_string()).await;
    let policy = json!({"name": "often", "ruleType": "frequency_cap", "scope": "offer", "scopeId": "O1", "config": {"maxPerDay": 1}});
    node.create("contact-policies", &policy.to_string()).await;
    node
}

#[tokio::test(start_paused = true)]
async fn what_a_decision_has_used_already_lapses_at_no_time() {
    let node = shop().await;
    // Without a global cap: its first units may come too late, and an offer without caps would win.
    let caps = json!([{"scope": "profile", "limit": 2}]);
    node.create("offers", &json!({"name": "Top", "status": "active", "priority": 100, "caps": caps}).to_string()).await;
    let expiry = async |channel: &str, customer: &str| {
        let body = json!({"customerId": customer, "channel": channel, "limit": 1});
        node.ok("POST", "/api/v1/recommend", &body.to_string()).await["decisions"][0]["expiresAt"].clone()
    };
    assert!(expiry("web", "ann").await.is_string());
    assert_eq!(expiry("kiosk", "bob").await, Value::Null);
}

async fn replay(node: &Node, record: &Value) -> Value {
    assert!(record.is_string(), "{record}");
    node.ok("POST", "/api/v1/replay", &json!({"trace": record}).to_string()).await
}

#[tokio::test(start_paused = true)]
async fn every_decision_of_a_mixed_run_replays_to_the_same_bytes_also_after_the_catalog_changed() {
    let node = shop().await;
    let mut records = Vec::new();
    for turn in 0..60_u32 {
        let customer = format!("c{}", turn % 7);
        match turn % 5 {
            0 => {
                let body = json!({"attributes": {"age": 20 + turn, "name": "n"}, "segments": ["s", "vip"]});
                node.ok("PUT", &format!("/api/v1/profiles/{customer}"), &body.to_string()).await;
            }
            1 => {
                let event = json!({"customerId": customer, "type": "view", "offerId": format!("O{}", turn % 8), "idempotencyKey": turn.to_string()});
                node.ok("POST", "/api/v1/events", &event.to_string()).await;
            }
            _ => {}
        }
        let channel = if turn % 3 == 0 { "kiosk" } else { "web" };
        let body = json!({"customerId": customer, "channel": channel, "trace": true, "explain": turn % 4 == 0,
            "segments": ["young"], "context": {"turn": turn}, "limit": 1 + turn % 4});
        let path = if turn % 6 == 5 { "/api/v1/simulate" } else { "/api/v1/recommend" };
        let answer = node.ok("POST", path, &body.to_string()).await;
        let offers: Vec<String> = answer["decisions"]
            .as_array()
            .unwrap()
            .iter()
            .map(|one| one["offerId"].as_str().unwrap().to_owned())
            .collect();
        records.push((answer["meta"]["trace"]["record"].clone(), offers));
        if let Some(first) = answer["decisions"].get(0).filter(|_| path.ends_with("recommend")) {
            let respond = json!({"customerId": customer, "recommendationId": answer["recommendationId"], "rank": first["rank"],
                "outcome": if turn % 2 == 0 { "impression" } else { "click" }, "idempotencyKey": format!("r{turn}")});
            node.ok("POST", "/api/v1/respond", &respond.to_string()).await;
        }
    }
    for change in 0..3 {
        for (record, offers) in &records {
            let again = replay(&node, record).await;
            assert_eq!(again["same"], json!(true), "{again}");
            assert_eq!(again["recorded"], again["replayed"]);
            assert_eq!(again["offers"], json!(offers));
        }
        let offer = json!({"name": format!("New{change}"), "status": "active", "category": "x", "priority": 100});
        node.create("offers", &offer.to_string()).await;
        node.ok("DELETE", "/api/v1/profiles/c1", "").await;
    }
    // Edits are gone back over, but not for ever: what they replaced is more than is kept.
    let flow = node.create("decision-flows", r#"{"key": "long", "name": "long"}"#).await;
    let long = "x".repeat(1_000);
    for change in 0..60 {
        let draft = json!({"draftConfig": {"n": change, "x": vec![&*long; 150]}});
        node.ok("PUT", &format!("/api/v1/decision-flows/{flow}"), &draft.to_string()).await;
        if change == 10 {
            assert_eq!(replay(&node, &records[0].0).await["same"], json!(true));
        }
    }
    let reply = node.call("POST", "/api/v1/replay", &json!({"trace": records[0].0}).to_string()).await;
    assert_eq!(reply.status, StatusCode::CONFLICT, "{reply:?}");
}

#[tokio::test(start_paused = true)]
async fn what_if_tells_how_decisions_would_move_and_nothing_is_counted_or_written() {
    let node = shop().await;
    let mut records = Vec::new();
    for turn in 0..12 {
        let customer = format!("c{}", turn % 4);
        let body = json!({"customerId": customer, "channel": "web", "limit": 2, "trace": true});
        let answer = node.ok("POST", "/api/v1/recommend", &body.to_string()).await;
        records.push(answer["meta"]["trace"]["record"].clone());
        let event =
            json!({"customerId": customer, "type": "view", "offerId": "O3", "idempotencyKey": turn.to_string()});
        node.ok("POST", "/api/v1/events", &event.to_string()).await;
    }
    let before = node.counted().await;
    let ask = async |changes: Value| {
        let body = json!({"traces": records, "changes": changes});
        node.ok("POST", "/api/v1/what-if", &body.to_string()).await
    };
    let same = ask(json!([])).await;
    assert_eq!((&same["decisions"], &same["changed"]), (&json!(12), &json!(0)), "{same}");
    assert_eq!(same["before"], same["after"]);
    let offers = node.ok("GET", "/api/v1/offers", "").await;
    let id = |name: &str| {
        let found = offers["items"].as_array().unwrap().iter().find(|offer| offer["name"] == name);
        found.unwrap()["id"].as_str().unwrap().to_owned()
    };
    // The best two are O0, which has caps, and O1.
    let paused = ask(json!([{"kind": "offers", "id": id("O1"), "set": {"status": "paused"}}])).await;
    assert_eq!(paused["changed"], json!(12), "{paused}");
    let times = |answer: &Value, name: &str| {
        let found = answer["offers"].as_array().unwrap().iter().find(|moved| moved["offerId"] == id(name)).cloned();
        found.map_or((0, 0), |moved| (moved["before"].as_u64().unwrap(), moved["after"].as_u64().unwrap()))
    };
    assert_eq!(times(&paused, "O1"), (12, 0));
    assert_eq!(paused["after"]["propositions"], paused["before"]["propositions"]);
    let better = json!({"name": "Best", "status": "active", "category": "x", "priority": 100, "revenueValue": 5});
    let created = ask(json!([{"kind": "offers", "set": better}])).await;
    assert_eq!((&created["before"]["revenue"], &created["after"]["revenue"]), (&json!(0), &json!(60)), "{created}");
    let policy = json!({"name": "none", "ruleType": "metric_condition", "config": {"metric": "views", "operator": "gte", "value": 0}});
    let barred = ask(json!([{"kind": "contact-policies", "set": policy}])).await;
    assert_eq!(
        (&barred["after"]["filled"], &barred["after"]["afterContactPolicy"]),
        (&json!(0), &json!(0)),
        "{barred}"
    );
    let taken = |answer: &Value, name: &str| {
        let caps = answer["caps"].as_array().unwrap().iter().filter(|cap| cap["offerId"] == id(name));
        caps.map(|cap| (cap["key"].clone(), cap["unit"].clone(), cap["before"].clone(), cap["after"].clone()))
            .collect::<Vec<_>>()
    };
    for name in ["O0", "O2"] {
        let (before, after) = times(&paused, name);
        let units = (json!("global-lifetime-decision"), json!("count"), json!(before), json!(after));
        assert_eq!(taken(&paused, name), [units], "each proposition of {name} takes one");
    }
    assert!(taken(&paused, "O1").is_empty(), "it has no cap");
    let dear = json!({"budget": {"maxDailyBudget": 100, "costPerAction": 0.5}});
    let priced = ask(json!([{"kind": "offers", "id": id("O1"), "set": dear}])).await;
    assert_eq!(
        taken(&priced, "O1"),
        [(json!("budget.maxDailyBudget"), json!("money"), json!(0), json!(6))],
        "{priced}"
    );

    for (body, pointer) in [
        (json!({"changes": [{"kind": "ghosts", "set": {}}]}), "/changes/0/kind"),
        (json!({"changes": [{"kind": "offers"}]}), "/changes/0/id"),
        (json!({"changes": [{"kind": "offers", "id": "x"}]}), "/changes/0/set"),
        (json!({"changes": [], "traces": ["x"]}), "/traces/0"),
        (json!({"decisionFlowKey": "few"}), "/decisionFlowKey"),
        (json!({"profiles": {"request": {}}, "traces": ["x"]}), "/profiles"),
        (json!({"profiles": {"request": {"channel": "none"}}}), "/profiles/request/channel"),
        (json!({"profiles": {"request": {"customerId": "c"}}}), "/profiles/request/customerId"),
        (json!({"profiles": {"request": {}, "limit": 0}}), "/profiles/limit"),
        (json!({"changes": [{"kind": "offers", "set": {"name": "B", "priority": 101}}]}), "/priority"),
    ] {
        let reply = node.call("POST", "/api/v1/what-if", &body.to_string()).await;
        assert_eq!((reply.status, reply.pointers()), (StatusCode::BAD_REQUEST, vec![pointer.to_owned()]), "{body}");
    }
    for record in &records {
        assert_eq!(replay(&node, record).await["same"], json!(true));
    }
    for customer in ["c0", "c1", "new"] {
        let body = json!({"customerId": customer, "channel": "kiosk", "trace": true, "explain": true});
        node.ok("POST", "/api/v1/simulate", &body.to_string()).await;
        node.ok("GET", &format!("/api/v1/why-not?customerId={customer}&channel=web&offerId=O1"), "").await;
    }
    assert_eq!(node.counted().await, before);
    node.ok("POST", "/api/v1/recommend", r#"{"customerId": "c0", "channel": "kiosk"}"#).await;
    assert_ne!(node.counted().await, before, "what does count is seen");
}

/// A flow that proposes one offer.
fn only(offer: &str) -> Value {
    json!({"version": 2, "nodes": [
        {"id": "i", "type": "inventory", "phase": 1, "position": 0, "config": {"scope": "manual", "offerIds": [offer]}}]})
}

#[tokio::test(start_paused = true)]
async fn a_draft_is_tried_out_on_decisions_of_its_flow_and_of_others() {
    let node = shop().await;
    let flow = json!({"key": "main", "name": "main", "draftConfig": only("O5")});
    let flow = node.create("decision-flows", &flow.to_string()).await;
    node.ok("POST", &format!("/api/v1/decision-flows/{flow}/publish"), "").await;
    let mut records = Vec::new();
    for customer in ["a", "b", "c"] {
        let body = json!({"customerId": customer, "channel": "web", "decisionFlowKey": "main", "trace": true});
        let answer = node.ok("POST", "/api/v1/recommend", &body.to_string()).await;
        records.push(answer["meta"]["trace"]["record"].clone());
    }
    node.ok("PUT", &format!("/api/v1/decision-flows/{flow}"), &json!({"draftConfig": only("O7")}).to_string()).await;
    let ask = async |mut body: Value| {
        body["traces"] = json!(records);
        let answer = node.ok("POST", "/api/v1/what-if", &body.to_string()).await;
        let offers = node.ok("GET", "/api/v1/offers", "").await;
        let name = |id: &Value| {
            let found = offers["items"].as_array().unwrap().iter().find(|offer| offer["id"] == *id);
            found.unwrap()["name"].as_str().unwrap().to_owned()
        };
        let moved = answer["offers"].as_array().unwrap().iter();
        let mut moved: Vec<_> =
            moved.map(|moved| (name(&moved["offerId"]), moved["before"].clone(), moved["after"].clone())).collect();
        moved.sort_by(|one, other| one.0.cmp(&other.0));
        (answer["changed"].clone(), moved)
    };
    let row = |name: &str, before: u32, after: u32| (name.to_owned(), json!(before), json!(after));
    let unpublished = ask(json!({"changes": []})).await;
    assert_eq!(unpublished, (json!(0), vec![row("O5", 3, 3)]), "a draft decides nothing");
    let published = ask(json!({"changes": [{"kind": "decision-flows", "id": flow, "publish": true}]})).await;
    assert_eq!(published, (json!(3), vec![row("O5", 3, 0), row("O7", 0, 3)]));

    let new = json!({"kind": "decision-flows", "set": {"key": "new", "name": "new", "draftConfig": only("O6")}, "publish": true});
    let unasked = ask(json!({"changes": [new]})).await;
    assert_eq!(unasked.0, json!(0), "nobody is sent to it");
    let by_new = ask(json!({"changes": [new], "decisionFlowKey": "new"})).await;
    assert_eq!(by_new, (json!(3), vec![row("O5", 3, 0), row("O6", 0, 3)]));
    let mut draft = new;
    draft["publish"] = json!(false);
    let body = json!({"changes": [draft], "decisionFlowKey": "new"});
    let reply = node.call("POST", "/api/v1/what-if", &body.to_string()).await;
    assert_eq!((reply.status, reply.pointers()), (StatusCode::BAD_REQUEST, vec!["/decisionFlowKey".to_owned()]));
}

#[tokio::test(start_paused = true)]
async fn what_if_over_a_sample_of_profiles_says_how_far_it_is_and_then_what_it_found() {
    let node = shop().await;
    let rows = (0..450).map(|number| {
        let segments = if number % 3 == 0 { json!(["third"]) } else { json!([]) };
        format!(
            "{}\n",
            json!({"customerId": format!("p{number}"), "attributes": {"age": number % 90}, "segments": segments})
        )
    });
    node.ok("POST", "/api/v1/import/profiles", &rows.collect::<String>()).await;
    let reader = node.reader(Role::Viewer).await;
    let before = node.counted().await;
    let ask = async |profiles: Value| -> Vec<Value> {
        let change =
            json!({"kind": "offers", "set": {"name": "Best", "status": "active", "category": "x", "priority": 100}});
        let body = json!({"profiles": profiles, "changes": [change]});
        let reply = node.call_with(&reader, "POST", "/api/v1/what-if", &body.to_string()).await;
        assert_eq!((reply.status, reply.header("content-type")), (StatusCode::OK, "application/x-ndjson"), "{reply:?}");
        String::from_utf8(reply.bytes).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    let request = json!({"channel": "web", "limit": 1});
    let lines = ask(json!({"request": request})).await;
    let [first, second, report] = &lines[..] else { panic!("{lines:?}") };
    assert_eq!(
        (&first["type"], &first["profiles"], &second["profiles"]),
        (&json!("progress"), &json!(200), &json!(400))
    );
    assert_eq!((&report["type"], &report["decisions"], &report["failed"]), (&json!("report"), &json!(450), &json!(0)));
    let new = report["offers"].as_array().unwrap().iter().find(|moved| moved["offerId"] == "what-if-0").unwrap();
    assert_eq!((&report["changed"], &new["before"], &new["after"]), (&json!(450), &json!(0), &json!(450)), "{report}");

    let of_segment = ask(json!({"segment": "third", "request": request})).await;
    assert_eq!(of_segment.last().unwrap()["decisions"], json!(150));
    let sample = json!({"limit": 40, "request": {"channel": "web", "limit": 3}});
    let sampled = ask(sample.clone()).await;
    let again = ask(sample).await;
    assert_eq!((sampled.len(), &sampled[0]["decisions"]), (1, &json!(40)));
    assert_eq!(sampled, again, "the same customers");
    assert_eq!(node.counted().await, before);
}

#[tokio::test(start_paused = true)]
async fn a_trace_that_comes_to_something_else_says_where_first() {
    let node = shop().await;
    let answer = node.ok("POST", "/api/v1/recommend?trace=true", r#"{"customerId": "c", "channel": "web"}"#).await;
    let record = URL_SAFE_NO_PAD.decode(answer["meta"]["trace"]["record"].as_str().unwrap()).unwrap();
    // As a release would have decided that counts otherwise.
    let keys = token_keys();
    let (format, bytes) = keys.open_bytes(&record).unwrap().split_first().unwrap();
    let mut trace = Trace::decode(bytes).unwrap();
    trace.recorded.decision.funnel.after_suppression += 1;
    let altered = URL_SAFE_NO_PAD.encode(keys.seal_bytes(&[&[*format][..], &trace.encode()].concat()));
    let again = replay(&node, &json!(altered)).await;
    let left = answer["meta"]["afterSuppression"].as_u64().unwrap();
    let [recorded, replayed] = [left + 1, left].map(|left| format!("after_suppression: {left},"));
    let difference = json!({"path": "Decision/funnel/after_suppression", "recorded": recorded, "replayed": replayed});
    assert_eq!((&again["same"], &again["difference"]), (&json!(false), &difference), "{again}");
    assert_ne!(again["recorded"], again["replayed"]);
}

#[tokio::test(start_paused = true)]
async fn a_trace_that_was_altered_or_made_up_is_refused() {
    let node = shop().await;
    let answer = node.ok("POST", "/api/v1/recommend?trace=true", r#"{"customerId": "c", "channel": "web"}"#).await;
    let record = answer["meta"]["trace"]["record"].as_str().unwrap().to_owned();
    let mut altered = record.clone().into_bytes();
    altered[40] = if altered[40] == b'A' { b'B' } else { b'A' };
    for text in
        [String::from_utf8(altered).unwrap(), record[..record.len() - 4].to_owned(), String::new(), "?".to_owned()]
    {
        let reply = node.call("POST", "/api/v1/replay", &json!({"trace": text}).to_string()).await;
        assert_eq!((reply.status, reply.pointers()), (StatusCode::BAD_REQUEST, vec!["/trace".to_owned()]), "{text}");
    }
    assert_eq!(replay(&node, &json!(record)).await["same"], json!(true));
    let channel = node.call_as(Role::Channel, "POST", "/api/v1/replay", &json!({"trace": record}).to_string()).await;
    assert_eq!(channel.status, StatusCode::FORBIDDEN);
}

#[tokio::test(start_paused = true)]
async fn sampled_decisions_are_kept_on_the_node_and_answers_do_not_show_it() {
    let node = shop().await;
    node.ok("PUT", "/api/v1/settings", r#"{"tracePercent": 100}"#).await;
    let faulty = node.call("PUT", "/api/v1/settings", r#"{"tracePercent": 101}"#).await;
    assert_eq!(faulty.pointers(), ["/tracePercent"]);
    for customer in ["a", "b"] {
        let body = json!({"customerId": customer, "channel": "web"});
        let answer = node.ok("POST", "/api/v1/recommend", &body.to_string()).await;
        assert_eq!(answer["meta"].get("trace").filter(|trace| !trace.is_null()), None);
    }
    let list = node.ok("GET", "/api/v1/traces", "").await;
    let customers: Vec<&str> =
        list["items"].as_array().unwrap().iter().map(|one| one["customerId"].as_str().unwrap()).collect();
    assert_eq!(customers, ["b", "a"], "newest first");
    let id = list["items"][1]["id"].as_str().unwrap();
    let kept = node.ok("GET", &format!("/api/v1/traces/{id}"), "").await;
    let again = replay(&node, &kept["trace"]).await;
    assert_eq!((&again["same"], &again["customerId"]), (&json!(true), &json!("a")));
    assert_eq!(node.call("GET", "/api/v1/traces/none", "").await.status, StatusCode::NOT_FOUND);
}
