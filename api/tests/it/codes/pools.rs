//! Code pools, imports and personal codes.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use proffer_cluster::catalog::state::MetaState;
use proffer_cluster::types::group::Group;
use proffer_engine::keys::TenantId;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_personal_code_stays_with_its_customer_and_appears_nowhere_else() {
    for kind in ["generated", "imported"] {
        let shop = shop(kind, json!([cap("profile", 1)])).await;
        assert_eq!(shop.upload("P", "Secret-1\nSecret-2\n").await.status == 200, kind == "imported");
        shop.creative("banner", "Use {{promotion.code|your code}}").await;
        let entry = async || shop.simulate("ann").await["decisions"][0].clone();
        let traced = shop.post("recommend?trace&explain", json!({"customerId": "ann", "channel": "web"})).await;
        let code = shop.shown("ann").await.unwrap();
        assert_eq!(traced["decisions"][0]["creative"]["content"], format!("Use {code}"));
        assert_eq!(
            (&entry().await["creative"]["content"], &entry().await["promotion"]["code"]),
            (&json!("Use your code"), &Value::Null)
        );

        assert_ne!(shop.shown("bob").await.unwrap(), code);
        assert_eq!([shop.check("bob", &code).await, shop.check("ann", &code.to_lowercase()).await], ["invalid", VALID]);
        assert_eq!(verdict(&shop.code("hold", "ann", "a", json!({"code": code})).await), VALID);
        assert_eq!(shop.shown("ann").await.as_ref(), Some(&code), "her own hold does not hide the offer");

        let replayed = shop.post("replay", json!({"trace": traced["meta"]["trace"]["record"]})).await;
        assert_eq!(replayed["same"], true, "{replayed}");
        let mut seen = replayed.to_string();
        for path in
            ["code-pools", "code-pools/P", "audit", "offers/A/history", "profiles/ann/export", "decision-log", "traces"]
        {
            seen += &shop.get(path).await.to_string();
        }
        assert_eq!(shop.get("profiles/ann/export").await["promotionCodes"], json!([traced["decisions"][0]["offerId"]]));
        assert!(!seen.contains(&code) && !seen.contains("Secret"), "{seen}");
    }
}

#[tokio::test(start_paused = true)]
async fn every_imported_code_goes_to_one_customer_and_more_can_follow() {
    let shop = shop("imported", json!([])).await;
    assert_eq!(shop.shown("early").await, None);
    let list = |numbers: std::ops::Range<u32>| numbers.map(|number| format!("c-{number}\r\n")).collect::<String>();
    assert_eq!(
        shop.upload("P", &format!("\u{feff}Code\n\n{}", list(0..12))).await.json(),
        json!({"added": 12, "total": 12})
    );
    shop.await_proposed(true).await;
    let customers: Vec<String> = (0..14).map(|number| format!("buyer-{number}")).collect();
    let codes = async || join_all(customers.iter().map(|customer| shop.shown(customer))).await;
    // A decision may give up waiting for its code.
    let mut first = codes().await;
    for _ in 0..20 {
        if first.iter().flatten().count() < 10 {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            first = codes().await;
        }
    }

    assert_eq!((first.iter().flatten().collect::<BTreeSet<_>>().len(), first.iter().flatten().count()), (10, 10));
    assert_eq!(codes().await, first, "a used-up list still shows the codes that it gave");

    assert_eq!(shop.upload("P", &list(12..16)).await.json()["total"], 16);
    for (customer, earlier) in customers.iter().zip(first) {
        let mut code = shop.shown(customer).await;
        while code.is_none() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            code = shop.shown(customer).await;
        }
        assert!(earlier.is_none() || earlier == code);
    }
}

#[tokio::test(start_paused = true)]
async fn an_import_with_duplicates_names_the_lines_and_stores_nothing() {
    let shop = shop("imported", json!([])).await;
    shop.post("offers", json!({"name": "B"})).await;
    shop.post("code-pools", json!({"name": "Q", "offerId": "B", "kind": "shared", "code": "PUBLIC"})).await;
    assert_eq!(shop.upload("P", "OLD").await.status, 200);
    let damaged = shop.upload("P", "Voucher\nA-1\n4.00638E+12\n#DIV/0!\n").await;
    assert_eq!(
        damaged.pointers().into_iter().collect::<BTreeSet<_>>(),
        [1, 3, 4].map(|line| format!("/lines/{line}")).into()
    );
    let refused = shop.upload("P", "one\ntwo\nONE\nwith space\npublic\nold\n").await;
    assert_eq!(
        (refused.status.as_u16(), refused.pointers()),
        (400, [3, 4, 5, 6].map(|line| format!("/lines/{line}")).into())
    );
    assert!(refused.json().to_string().contains("line 3 repeats the code on line 1"));
    assert_eq!(shop.upload("P", "\n").await.status, 400);
    assert_eq!(shop.get("code-pools/P").await["importedCodes"], 1);
}

#[tokio::test(start_paused = true)]
async fn a_list_of_several_pieces_is_stored_and_counts_against_the_quota() {
    let shop = shop("imported", json!([])).await;
    let codes: Vec<String> = (0..5_000).map(|number| format!("{number:060}")).collect();
    assert_eq!(shop.upload("P", &codes.join("\n")).await.status, 200);
    let stored = MetaState::decode_chunks(shop.node.stored(Group::Meta).await.into_iter()).unwrap();
    let catalog = stored.catalog().tenant(&TenantId::new("default")).unwrap();
    assert!(catalog.imported_codes().map(|(_, code)| code).eq(&codes));

    let path = "/cluster/tenants/default/quotas";
    let quota = r#"{"catalogBytes": 400000}"#;
    assert!(shop.node.call_as(proffer_engine::catalog::Role::Operator, "PUT", path, quota).await.status.is_success());
    let refused = shop.upload("P", &codes.join("\nx").replacen('0', "x", 1)).await;
    assert!(refused.json().to_string().contains("catalogBytes"), "{}", refused.json());
    assert_eq!(shop.get("code-pools/P").await["importedCodes"], 5_000);
}

#[tokio::test(start_paused = true)]
async fn a_merge_keeps_both_codes_and_an_erasure_or_a_new_pool_ends_them() {
    let shop = shop("generated", json!([])).await;
    let [own, other, third] =
        [shop.shown("ann").await, shop.shown("anna").await, shop.shown("bob").await].map(Option::unwrap);
    shop.post("profiles/ann/merge", json!({"from": "anna"})).await;
    assert_eq!([shop.check("ann", &other).await, shop.check("anna", &own).await], [VALID; 2]);
    assert_eq!(shop.shown("ann").await.as_ref(), Some(&own));
    shop.node.call("DELETE", "/api/v1/profiles/ann", "").await;
    assert_eq!(shop.check("ann", &own).await, "invalid");

    assert_eq!(shop.node.call("DELETE", "/api/v1/code-pools/P", "").await.status, 409);
    assert!(shop.node.call("DELETE", "/api/v1/code-pools/P?force=true", "").await.status.is_success());
    shop.post("code-pools", json!({"name": "P", "offerId": "A", "kind": "generated"})).await;
    assert_eq!(shop.check("bob", &third).await, "invalid");
    assert_ne!(shop.shown("bob").await.unwrap(), third);
}

#[tokio::test(start_paused = true)]
async fn a_pool_is_refused_if_it_is_ambiguous_or_would_change_its_codes() {
    let shop = shop("shared", json!([])).await;
    shop.import(json!({"offers": [{"name": "B"}, {"name": "F", "kind": "fallback"}]})).await;
    for (offer, more, status, pointer) in [
        ("A", json!({"kind": "generated"}), 409, "/offerId"),
        ("F", json!({"kind": "generated"}), 400, "/offerId"),
        ("B", json!({"kind": "shared", "code": "spring"}), 409, "/code"),
        ("B", json!({"kind": "shared", "code": "two words"}), 400, "/code"),
        ("B", json!({"kind": "shared"}), 400, "/code"),
        ("B", json!({"kind": "generated", "code": "X"}), 400, "/code"),
        ("B", json!({"kind": "generated", "terms": {"percent": 101}}), 400, "/terms/percent"),
    ] {
        let mut body = json!({"name": "Q", "offerId": offer});
        body.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let reply = shop.node.call("POST", "/api/v1/code-pools", &body.to_string()).await;
        assert_eq!((reply.status.as_u16(), reply.pointers()), (status, vec![pointer.to_owned()]), "{body}");
    }
    assert!(shop.refused("PUT", "code-pools/P", json!({"offerId": "B"})).await.contains("cannot be changed"));
    let renamed = shop.put("code-pools/P", json!({"code": "SUMMER"})).await;
    assert!(renamed["warnings"].to_string().contains("WITHOUT LIMIT"));
    assert_eq!([shop.check("ann", "spring").await, shop.check("ann", "summer").await], ["invalid", VALID]);
}

#[tokio::test(start_paused = true)]
async fn an_offer_is_not_proposed_while_a_creative_would_lack_its_code() {
    let shop = Shop::open().await;
    shop.creative("banner", "Use {{promotion.code}}").await;
    assert_eq!(shop.shown("ann").await, None);

    shop.post("code-pools", json!({"name": "P", "offerId": "A", "kind": "shared", "code": "SPRING"})).await;
    assert_eq!(shop.shown("ann").await.as_deref(), Some("SPRING"));

    shop.put("code-pools/P", json!({"status": "paused"})).await;
    for status in ["paused", "active"] {
        shop.put("offers/A", json!({"status": status})).await;
        assert_eq!(shop.shown("ann").await, None);
    }
    let explained = shop.post("recommend?explain", json!({"customerId": "ann", "channel": "web"})).await;
    assert!(explained.to_string().contains("no active code pool"), "{explained}");

    shop.creative("banner", "No code needed").await;
    assert_eq!(shop.recommend("ann").await["decisions"][0]["offerId"], "a");
}
