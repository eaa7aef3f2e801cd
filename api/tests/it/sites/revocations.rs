//! An older copy of an entity, or an older list of opt-outs, undoes no revocation.

use super::*;

async fn call(shop: &Shop, method: &str, path: &str, body: &Value) -> Value {
    shop.node.ok(method, &format!("/api/v1/{path}"), &body.to_string()).await
}

async fn knows_ann(shop: &Shop, token: &str) -> bool {
    shop.hero(json!({"customer": token})).await["content"].as_str().unwrap().contains("Ann")
}

/// Writes an older `copy` of an entity by each route, and checks that `member` stays and that the answer says so.
async fn write_back(shop: &Shop, kind: &str, copy: &Value, member: &str) {
    let one = format!("{kind}/{}", copy["id"].as_str().unwrap());
    let stored = call(shop, "GET", &one, &Value::Null).await[member].clone();
    assert_ne!(stored, copy[member]);
    for (method, path, body) in [
        ("POST", "import?replace=true&dryRun=true".to_owned(), json!({kind: [copy]})),
        ("POST", "import?replace=true".to_owned(), json!({kind: [copy]})),
        ("POST", format!("import/{kind}"), json!({"id": copy["id"], member: copy[member]})),
        ("PUT", one.clone(), copy.clone()),
        ("PUT", kind.to_owned(), json!({"id": copy["id"], "description": "new", member: copy[member]})),
    ] {
        let answer = call(shop, method, &path, &body).await.to_string();
        assert!(answer.contains(&format!("{member} was not changed")) && !answer.contains("changes"), "{answer}");
        assert_eq!(call(shop, "GET", &one, &Value::Null).await[member], stored, "{method} {path}");
    }
    assert_eq!(call(shop, "GET", &one, &Value::Null).await["description"], "new", "the other members are written");
}

#[tokio::test(start_paused = true)]
async fn a_token_version_never_goes_down() {
    let shop = Shop::plain().await;
    let stolen = shop.token("web", json!({})).await;
    let staging = call(&shop, "GET", "sites/Web", &Value::Null).await;
    assert!(knows_ann(&shop, &stolen).await);
    call(&shop, "PUT", "sites/Web", &json!({"tokenVersion": 1})).await;
    write_back(&shop, "sites", &staging, "tokenVersion").await;
    for lower in [json!(0), Value::Null] {
        assert_eq!(call(&shop, "PUT", "sites/Web", &json!({"tokenVersion": lower})).await["tokenVersion"], 1);
    }
    assert!(!knows_ann(&shop, &stolen).await);
    assert_eq!(
        shop.node.call("PUT", "/api/v1/sites/Web", r#"{"tokenVersion": -1}"#).await.pointers(),
        ["/tokenVersion"]
    );
    assert_eq!(call(&shop, "POST", "import/sites", &json!({"name": "Web", "tokenVersion": 2})).await["unchanged"], 0);
}

#[tokio::test(start_paused = true)]
async fn a_site_that_is_created_again_takes_no_token_of_the_deleted_one() {
    let shop = Shop::plain().await;
    let stolen = shop.token("web", json!({})).await;
    let mut site = call(&shop, "GET", "sites/Web", &Value::Null).await;
    call(&shop, "DELETE", "sites/Web", &Value::Null).await;
    assert_eq!(
        shop.node.call("POST", "/api/v1/import/sites", &site.to_string()).await.status,
        400,
        "the id is used up"
    );
    site.as_object_mut().unwrap().remove("id");
    call(&shop, "POST", "import/sites", &site).await;
    assert!(!knows_ann(&shop, &stolen).await);
    assert!(knows_ann(&shop, &shop.token("web", json!({})).await).await);
}

#[tokio::test(start_paused = true)]
async fn a_switch_is_turned_back_only_by_a_put_of_that_member_alone() {
    let shop = Shop::open(json!([]), json!({"trustClaimedIds": true})).await;
    for (kind, name, member, safe) in
        [("offers", "Book", "emergencyExcluded", true), ("sites", "Web", "trustClaimedIds", false)]
    {
        let path = format!("{kind}/{name}");
        let older = call(&shop, "GET", &path, &Value::Null).await;
        call(&shop, "PUT", &path, &json!({member: safe})).await;
        write_back(&shop, kind, &older, member).await;
        let lifted = call(&shop, "PUT", &path, &json!({member: !safe})).await;
        assert_eq!((&lifted[member], &lifted["warnings"]), (&json!(!safe), &Value::Null));
    }
}

#[tokio::test(start_paused = true)]
async fn an_older_list_lifts_no_opt_out() {
    let shop = Shop::plain().await;
    call(&shop, "PATCH", "profiles/ann/preferences", &json!({"optOut": [{"scope": "all"}]})).await;
    for (method, path, body, warns) in [
        ("POST", "import/opt-outs", json!({"customerId": "ann", "optedOut": false}), true),
        ("PUT", "profiles/ann", json!({"attributes": null, "segments": null}), false),
        ("POST", "import/profiles?replace=true", json!({"customerId": "ann", "attributes": {"a": 1}}), false),
    ] {
        assert_eq!(call(&shop, method, path, &body).await["warnings"].is_array(), warns, "{method} {path}");
        assert_eq!(shop.opt_outs("ann").await, ["all"], "{method} {path}");
    }
    call(&shop, "PATCH", "profiles/ann/preferences", &json!({"optIn": [{"scope": "all"}]})).await;
    assert!(shop.opt_outs("ann").await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn only_a_forced_deletion_takes_opt_outs_or_an_exclusion_with_it() {
    let shop = Shop::plain().await;
    let stopped = json!({"name": "Stopped", "status": "draft", "emergencyExcluded": true});
    let more =
        json!({"offers": [{"name": "Loan"}, stopped], "categories": [{"name": "Wine"}], "channels": [{"name": "sms"}]});
    call(&shop, "POST", "import", &more).await;
    let opt_outs = [("channel", "email"), ("category", "Wine"), ("offer", "Loan")];
    let opt_outs = opt_outs.map(|(scope, id)| json!({"scope": scope, "id": id}));
    call(&shop, "PATCH", "profiles/ann/preferences", &json!({"optOut": opt_outs})).await;
    let delete = async |path: String| shop.node.call("DELETE", &format!("/api/v1/{path}"), "").await;
    for path in ["channels/email", "categories/Wine", "offers/Loan", "offers/Stopped"] {
        for query in ["", "?dryRun=true"] {
            let refused = delete(format!("{path}{query}")).await;
            assert_eq!((refused.status.as_u16(), refused.pointers()), (409, vec!["/force".to_owned()]), "{path}");
        }
        assert_eq!(delete(format!("{path}?force=true")).await.status, 204);
    }
    for (query, status) in [("?dryRun=true", 204), ("", 204), ("", 404)] {
        assert_eq!(delete(format!("channels/sms{query}")).await.status, status);
    }
}
