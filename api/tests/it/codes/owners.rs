//! Codes that are imported with an owner and a state, looked up, revoked and moved (docs/adr/0079).

use std::collections::BTreeSet;

use axum::body::Body;
use axum::http::Request;
use proffer_cluster::catalog::state::MetaState;
use proffer_cluster::types::group::Group;
use proffer_engine::catalog::{Catalog, Role};
use proffer_engine::limits::CODES_PER_PROFILE;

use super::*;
use crate::node::key_of;

const ALL_STATES: &str =
    "code,customerId,state\nFREE-1,,free\nANN-1,ann,given\nBOB-1,bob,redeemed\nUSED-1,,redeemed\nCAT-1,cat,revoked\n";

impl Shop {
    async fn load(&self, codes: &str) {
        let reply = self.upload("P", codes).await;
        assert_eq!(reply.status, 200, "{}", reply.json());
    }

    async fn revoke(&self, codes: &str) -> Reply {
        self.node.call("POST", "/api/v1/code-pools/P/codes/revoke", codes).await
    }

    /// Returns the state of a code and its owner, such as `given ann`.
    async fn look_up(&self, code: &str) -> String {
        let found = self.post("codes/lookup", json!({"code": code})).await;
        [&found["state"], &found["customerId"]].map(Value::as_str).into_iter().flatten().collect::<Vec<_>>().join(" ")
    }

    /// Returns the pool's codes as sorted lines of CSV.
    async fn listed(&self) -> Vec<String> {
        let mut lines = Vec::new();
        let mut path = "code-pools/P/codes".to_owned();
        loop {
            let page = self.get(&path).await;
            for item in page["items"].as_array().unwrap() {
                lines.push(
                    ["code", "customerId", "state"].map(|name| item[name].as_str().unwrap_or_default()).join(","),
                );
            }

            let Some(cursor) = page["nextCursor"].as_str() else { break };
            path = format!("code-pools/P/codes?cursor={cursor}");
        }
        lines.sort();
        lines
    }

    /// Returns the customer's code, once the customer's shard has one.
    async fn await_code(&self, customer: &str) -> String {
        for _ in 0..1_000 {
            if let Some(code) = self.shown(customer).await {
                return code;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("{customer} gets no code");
    }
}

/// Returns a file that gives `count` codes to `owner`.
fn codes_of(owner: &str, count: usize) -> String {
    let lines: Vec<String> = (0..count).map(|number| format!("{owner}-{number},{owner}")).collect();
    format!("code,customerId\n{}", lines.join("\n"))
}

#[tokio::test(start_paused = true)]
async fn an_imported_code_belongs_to_its_owner_and_one_without_an_owner_is_free() {
    let shop = shop("imported", json!([cap("profile", 1)])).await;
    shop.load("code,customerId\nWB-7Q2K,ann\n").await;
    assert_eq!([shop.check("ann", "wb-7q2k").await, shop.check("bob", "WB-7Q2K").await], [VALID, "invalid"]);
    assert_eq!([shop.shown("ann").await.as_deref(), shop.shown("bob").await.as_deref()], [Some("WB-7Q2K"), None]);

    shop.load("code,customerId\nWB-8R3L,\n").await;
    assert_eq!([shop.look_up("wb-7q2k").await, shop.look_up("WB-8R3L").await], ["given ann", "free"]);
    assert_eq!(shop.shown("ann").await.unwrap(), "WB-7Q2K");
    assert_eq!(shop.await_code("bob").await, "WB-8R3L");

    let code = json!({"code": "WB-7Q2K"});
    assert_eq!(verdict(&shop.code("redeem", "ann", "first", code.clone()).await), VALID);
    assert_eq!(verdict(&shop.code("redeem", "ann", "second", code.clone()).await), LIMIT);
    assert_eq!([shop.look_up("WB-7Q2K").await, shop.look_up("WB-8R3L").await], ["redeemed ann", "given bob"]);

    shop.code("refund", "ann", "first", code).await;
    assert_eq!(shop.look_up("WB-7Q2K").await, "given ann");
    assert_eq!(shop.node.call("POST", "/api/v1/codes/lookup", r#"{"code": "WB-7Q2"}"#).await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn only_free_codes_are_given_out_and_a_redeemed_code_earns_no_second_one() {
    let shop = shop("imported", json!([])).await;
    shop.load(ALL_STATES).await;
    let pool = shop.get("code-pools/P").await;
    assert_eq!([&pool["importedCodes"], &pool["revokedCodes"]], [5, 1]);

    assert_eq!([shop.check("bob", "BOB-1").await, shop.check("cat", "CAT-1").await], [LIMIT, "invalid"]);
    assert_eq!(shop.shown("bob").await, None);
    assert_eq!(shop.await_code("cat").await, "FREE-1");
    assert_eq!(shop.shown("dan").await, None);

    let expected = ["ANN-1,ann,given", "BOB-1,bob,redeemed", "CAT-1,,revoked", "FREE-1,cat,given", "USED-1,,redeemed"];
    assert_eq!(shop.listed().await, expected);
}

#[tokio::test(start_paused = true)]
async fn a_bad_file_names_its_lines_and_gives_no_code_to_anybody() {
    let shop = shop("imported", json!([])).await;
    let bad_rows = "code,customerId,state\r\nOK-1,ann,\r\n\r\nA-1,ann,free\r\nA-2,,given\r\nA-3,ann,used\r\n,ann,\r\n\
                    A-4,null,\r\nA-5,4.00638E+12,\r\nA-6,ann,given,1\r\nok-1,bob,\r\nA-7,\"ann\r\nA-8,bob\r\n";
    for (file, lines) in [
        (bad_rows, (4..=12).collect()),
        ("value,limitval\nOK-1,1", vec![1, 2]),
        ("\ncode,owner\nOK-1,ann", vec![2]),
        ("code,customerId,customer_id\nOK-1,ann,bob", vec![1]),
        ("OK-1,ann", vec![1]),
        ("code,customerId\nOK-1,\"ann\nOK-2,\"bob", vec![2]),
    ] {
        let refused = shop.upload("P", file).await;
        let expected: BTreeSet<String> = lines.into_iter().map(|line: u32| format!("/lines/{line}")).collect();
        assert_eq!((refused.status.as_u16(), refused.pointers().into_iter().collect()), (400, expected), "{file}");
    }

    assert!(shop.listed().await.is_empty());
    assert_eq!(shop.node.call("GET", "/api/v1/profiles/ann", "").await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn columns_may_have_any_order_and_the_delimiters_of_spreadsheets() {
    let shop = shop("imported", json!([])).await;
    shop.load("\u{feff}State;Customer_ID;\"Code\"\r\nRedeemed; ann ;A-1\r\n;;\r\n;\" b;\"\"b\";A-2\r\n").await;
    shop.load("code\tcustomerId\nA-3\tcat\nA-4").await;
    assert_eq!(shop.listed().await, ["A-1,ann,redeemed", "A-2, b;\"b,given", "A-3,cat,given", "A-4,,free"]);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_is_sent_again_changes_no_owner_and_revives_no_code() {
    let shop = shop("imported", json!([])).await;
    shop.load(ALL_STATES).await;
    let before = shop.listed().await;

    for file in [ALL_STATES, "code,customerId\nann-1,eve", "code,customerId\nCAT-1,eve", "BOB-1"] {
        assert_eq!(shop.upload("P", file).await.status, 400, "{file}");
    }
    assert_eq!(shop.listed().await, before);
    assert_eq!(shop.check("eve", "ANN-1").await, "invalid");
}

#[tokio::test(start_paused = true)]
async fn an_owner_keeps_all_codes_across_merges_and_loses_them_by_an_erasure() {
    let shop = shop("imported", json!([])).await;
    shop.load("FIRST-1").await;
    assert_eq!(shop.await_code("ann").await, "FIRST-1");
    shop.post("profiles/ann/merge", json!({"from": "lead"})).await;

    shop.load("code,customerId\nLEAD-1,lead\nANN-1,ann\nANNA-1,anna").await;
    shop.post("profiles/ann/merge", json!({"from": "anna"})).await;
    let codes = ["ANN-1", "ANNA-1", "FIRST-1", "LEAD-1"];
    for code in codes {
        assert_eq!([shop.check("ann", code).await, shop.look_up(code).await], [VALID, "given ann"], "{code}");
    }
    assert_eq!(shop.shown("lead").await.unwrap(), "FIRST-1");

    shop.node.call("DELETE", "/api/v1/profiles/ann", "").await;
    assert_eq!(shop.listed().await, codes.map(|code| format!("{code},,revoked")));
    assert_eq!((shop.check("ann", "ANN-1").await.as_str(), shop.shown("bob").await), ("invalid", None));
}

#[tokio::test(start_paused = true)]
async fn a_revoked_code_is_replaced_and_a_revoked_free_code_is_never_given_out() {
    let shop = shop("imported", json!([])).await;
    shop.load("Voucher\nABCD-EFGH\nJKLM-NPQR").await;
    let keyed = async || {
        let request = Request::post("/api/v1/recommend").header("X-API-Key", key_of(Role::Channel));
        let request = request.header("Idempotency-Key", "mail-1").header("Content-Type", "application/json");
        shop.node.send(request.body(Body::from(r#"{"customerId": "ann", "channel": "web"}"#)).unwrap()).await.json()
    };
    while keyed().await["decisions"][0].is_null() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(keyed().await["decisions"][0]["promotion"]["code"], "Voucher");

    assert_eq!(shop.revoke("ABCD-EFGH\nunknown").await.pointers(), ["/lines/2"]);
    assert_eq!(shop.revoke("voucher\nABCD-EFGH\nVOUCHER").await.json(), json!({"revoked": 2}));
    assert_eq!(shop.revoke("Voucher").await.json(), json!({"revoked": 0}));

    assert_eq!(shop.check("ann", "Voucher").await, "invalid");
    assert_eq!(keyed().await["decisions"], json!([]));
    assert_eq!(shop.await_code("ann").await, "JKLM-NPQR");
    assert_eq!(shop.shown("bob").await, None);
    assert_eq!(shop.listed().await, ["ABCD-EFGH,,revoked", "JKLM-NPQR,ann,given", "Voucher,,revoked"]);
    assert_eq!(shop.get("code-pools/P").await["revokedCodes"], 2);
}

#[tokio::test(start_paused = true)]
async fn an_export_with_states_revokes_nothing() {
    let shop = shop("imported", json!([])).await;
    shop.load(ALL_STATES).await;
    let before = shop.listed().await;

    assert_eq!(shop.revoke(ALL_STATES).await.status, 400);
    assert_eq!(shop.listed().await, before);
}

#[tokio::test(start_paused = true)]
async fn customers_get_exactly_the_free_codes_that_are_not_revoked() {
    let shop = shop("imported", json!([])).await;
    let name = |number: u32| format!("C-{number}");
    let is_kept = |number: &u32| number % 7 < 2 && !(50..150).contains(number);
    shop.load(&(0..200).map(name).collect::<Vec<_>>().join("\n")).await;
    let mut given = BTreeSet::from([shop.await_code("early").await]);

    let revoked: Vec<String> = (0..200).filter(|number| !is_kept(number)).map(name).collect();
    assert_eq!(shop.revoke(&revoked.join("\n")).await.status, 200);
    let kept: BTreeSet<String> = (0..200).filter(is_kept).map(name).collect();
    for customer in 1..kept.len() {
        let free = shop.listed().await.iter().filter(|line| line.ends_with(",free")).count();
        assert_eq!(free, kept.len() - customer);
        given.insert(shop.await_code(&format!("buyer-{customer}")).await);
    }

    assert_eq!(given, kept);
    assert_eq!(shop.shown("late").await, None);
}

#[tokio::test(start_paused = true)]
async fn a_revocation_stops_a_held_code_but_no_retry_release_or_refund() {
    for kind in ["generated", "imported"] {
        let shop = shop(kind, json!([cap("global", 9)])).await;
        if kind == "imported" {
            shop.load("code,customerId\nANN-1,ann\nFREE-1,").await;
        }
        let code = shop.await_code("ann").await;
        let call = async |step: &str, cart: &str| verdict(&shop.code(step, "ann", cart, json!({"code": code})).await);
        assert_eq!([call("redeem", "paid").await, call("hold", "open").await], [VALID; 2]);

        assert_eq!(shop.revoke(&code).await.status, 200);
        for step in ["check", "hold", "redeem"] {
            assert_eq!(call(step, "open").await, "invalid", "{kind} {step}");
        }
        assert_ne!(shop.await_code("ann").await, code);
        assert_eq!([call("redeem", "open").await, shop.look_up(&code).await], ["invalid", "revoked"]);

        assert_eq!(
            [call("redeem", "paid").await, call("refund", "paid").await, call("release", "open").await],
            [VALID; 3]
        );
        let budget = shop.get("offers/a/budget?consistency=linearizable").await;
        assert_eq!([&budget["spent"], &budget["reserved"]], [0, 0], "{budget}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_shared_code_cannot_equal_an_imported_one_in_any_state() {
    let shop = shop("imported", json!([])).await;
    shop.load(ALL_STATES).await;
    shop.post("offers", json!({"name": "B"})).await;
    let pool = |code: &str| json!({"name": "Q", "offerId": "B", "kind": "shared", "code": code});
    for code in ["free-1", "ANN-1", "CAT-1"] {
        let refused = shop.node.call("POST", "/api/v1/code-pools", &pool(code).to_string()).await;
        assert_eq!((refused.status.as_u16(), refused.pointers()), (409, vec!["/code".to_owned()]), "{code}");
    }

    shop.post("code-pools", pool("ANN")).await;
    assert_eq!(shop.node.call("PUT", "/api/v1/code-pools/Q", r#"{"code": "Ann-1"}"#).await.status, 409);
}

#[tokio::test(start_paused = true)]
async fn a_full_profile_refuses_more_codes_and_loses_none() {
    let shop = shop("imported", json!([])).await;
    shop.load(&codes_of("ann", CODES_PER_PROFILE)).await;

    let refused = shop.upload("P", "code,customerId\nBOB-1,bob\nMORE-1,ann").await;
    assert_eq!((refused.status.as_u16(), refused.pointers()), (400, vec!["/lines/3".to_owned()]));
    assert_eq!(shop.node.call("GET", "/api/v1/profiles/bob", "").await.status, 404);
    assert_eq!((shop.check("bob", "BOB-1").await.as_str(), shop.shown("bob").await), ("invalid", None));

    // The failed import's grant does not make Bob the owner of the code that takes its place.
    shop.load("code,customerId\nBOB-1,anna").await;
    assert_eq!([shop.check("bob", "BOB-1").await, shop.look_up("BOB-1").await], ["invalid", "given anna"]);

    let merge = shop.node.call("POST", "/api/v1/profiles/ann/merge", r#"{"from": "anna"}"#).await;
    assert_eq!(merge.status, 409, "{}", merge.json());
    assert_eq!(shop.check("anna", "BOB-1").await, VALID);

    shop.put("offers/A", json!({"priority": 1})).await;
    shop.post("offers", json!({"name": "B", "status": "active", "priority": 99})).await;
    shop.post("code-pools", json!({"name": "Q", "offerId": "B", "kind": "generated"})).await;
    shop.await_proposed(true).await;
    assert_eq!(shop.shown("ann").await.unwrap(), "ann-0");

    shop.revoke("ann-1").await;
    assert_eq!(shop.shown("ann").await.unwrap().len(), 16, "a revoked code makes room");
    assert_eq!(shop.check("ann", "ann-0").await, VALID);
}

#[tokio::test(start_paused = true)]
async fn the_codes_of_a_deleted_pool_take_no_room() {
    let shop = shop("imported", json!([])).await;
    for _ in 0..2 {
        shop.load(&codes_of("ann", CODES_PER_PROFILE)).await;
        assert!(shop.node.call("DELETE", "/api/v1/code-pools/P?force=true", "").await.status.is_success());
        shop.post("code-pools", json!({"name": "P", "offerId": "A", "kind": "imported"})).await;
    }
}

#[tokio::test(start_paused = true)]
async fn codes_move_to_another_cluster_with_their_owners_and_states() {
    for kind in ["generated", "imported"] {
        let old = shop(kind, json!([cap("profile", 1)])).await;
        if kind == "imported" {
            old.load("C-1\nC-2\nC-3\nC-4\nC-5").await;
        }
        let mut codes = Vec::new();
        for customer in ["ann", "bob", "cat", "dan"] {
            codes.push(old.await_code(customer).await);
        }
        old.code("redeem", "bob", "order", json!({"code": codes[1]})).await;
        old.revoke(&codes[2]).await;
        old.node.call("DELETE", "/api/v1/profiles/dan", "").await;

        let lines = old.listed().await;
        let file = format!("code,customerId,state\n{}", lines.join("\n"));
        assert_eq!(old.upload("P", &file).await.pointers().len(), lines.len(), "a tenant refuses its own codes");

        // Test clusters share their secret, so an equal cap would generate the same codes.
        let new = shop(kind, json!([cap("profile", 1), cap("global", 9)])).await;
        new.load(&file).await;
        assert_eq!(new.listed().await, lines);
        assert_eq!(lines.len(), if kind == "imported" { 5 } else { 4 });

        let mut verdicts = Vec::new();
        for (customer, code) in ["ann", "bob", "cat", "dan"].into_iter().zip(&codes) {
            verdicts.push(new.check(customer, code).await);
        }
        assert_eq!(verdicts, [VALID, LIMIT, "invalid", "invalid"]);
        assert_eq!([new.shown("ann").await.as_ref(), new.shown("bob").await.as_ref()], [Some(&codes[0]), None]);
        assert!(!codes.contains(&new.await_code("eve").await));
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_list_has_each_code_on_one_page_and_survives_a_snapshot() {
    let shop = shop("imported", json!([])).await;
    let line = |number: u32| match number % 1_000 {
        0 => format!("{number:040},c{number},given"),
        1..500 => format!("{number:040},,redeemed"),
        _ => format!("{number:040},,free"),
    };
    let mut lines: Vec<String> = (0..12_000).map(line).collect();
    shop.load(&format!("code,customerId,state\n{}", lines.join("\n"))).await;
    shop.revoke(&format!("{:040}", 0)).await;

    lines[0] = format!("{:040},,revoked", 0);
    assert!(shop.listed().await == lines);

    let stored = MetaState::decode_chunks(shop.node.stored(Group::Meta).await.into_iter()).unwrap();
    assert_eq!(Catalog::from_records(stored.catalog().records()).unwrap().hash(), stored.catalog().hash());
}

#[tokio::test(start_paused = true)]
async fn a_revoked_code_is_not_spent() {
    let shop = shop("imported", json!([])).await;
    shop.load("A-1\nA-2\nA-3").await;
    shop.revoke("A-1\nA-2").await;
    assert_eq!(shop.await_code("ann").await, "A-3");

    let budget = shop.get("offers/a/budget?consistency=linearizable").await;
    let parts = ["pool", "inFlight", "free", "spent", "revoked"].map(|part| budget[part].as_u64().unwrap_or(0));
    assert_eq!((&budget["spent"], parts.iter().sum()), (&json!(1), 3_u64), "{budget}");
}
