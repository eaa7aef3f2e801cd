//! Sites in the catalog.

use super::*;

#[tokio::test(start_paused = true)]
async fn every_fault_of_a_site_is_named() {
    let shop = Shop::plain().await;
    let site = json!({"name": "New", "kind": "alloy", "siteKey": "a b", "allowedOrigins": ["shop.example"], "events": [{"id": 1, "outcome": "opt_out"}],
        "slots": [{"activityId": "hero", "adType": 5}, {"activityId": "Hero"}, {"activityId": "Gone"}]});
    let mut pointers = shop.node.call("POST", "/api/v1/sites", &site.to_string()).await.pointers();
    pointers.sort();
    let expected =
        "/allowedOrigins/0 /events /events/0/outcome /orgId /siteKey /slots/0/adType /slots/1 /slots/2/activityId";
    assert_eq!(pointers.join(" "), expected);
}

#[tokio::test(start_paused = true)]
async fn only_an_admin_writes_a_site() {
    let shop = Shop::plain().await;
    for (method, path, body) in [
        ("POST", "/api/v1/sites", r#"{"name": "New", "kind": "proffer", "siteKey": "new"}"#),
        ("PUT", "/api/v1/sites/Web", r#"{"trustClaimedIds": true}"#),
        ("DELETE", "/api/v1/sites/Web", ""),
    ] {
        assert_eq!(shop.node.call_as(Role::Editor, method, path, body).await.status, StatusCode::FORBIDDEN, "{method}");
    }
    let import = r#"{"sites": [{"name": "Web", "trustClaimedIds": true}]}"#;
    assert!(shop.node.call_as(Role::Editor, "POST", "/api/v1/import", import).await.status.is_client_error());
    shop.node.ok("POST", "/api/v1/import", import).await;
}

#[tokio::test(start_paused = true)]
async fn a_site_key_belongs_to_one_tenant_and_its_tokens_stay_there() {
    let Shop { node } = Shop::plain().await;
    node.call_as(Role::Operator, "POST", "/cluster/tenants", r#"{"tenant": "other"}"#).await;
    let key = node
        .call_as(Role::Operator, "POST", "/cluster/tenants/other/api-keys", r#"{"name": "a", "roles": ["admin"]}"#)
        .await
        .json();
    let shop = Shop { node };
    let key = key["key"].as_str().unwrap();
    let theirs =
        r#"{"name": "Theirs", "kind": "proffer", "siteKey": "web", "allowedOrigins": ["https://www.shop.example"]}"#;
    let refused = shop.node.call_with(key, "POST", "/api/v1/sites", theirs).await;
    assert_eq!((refused.status, refused.pointers()), (StatusCode::CONFLICT, vec!["/siteKey".to_owned()]));
    let foreign =
        browse(&shop.node, "GET", "/udb/23/read?userKey=ann", &[("X-Adzerk-ApiKey", key)], &Value::Null).await;
    assert_eq!(foreign.status, StatusCode::UNAUTHORIZED);

    let offer = shop.hero(json!({"visitor": "v"})).await;
    shop.node.ok("DELETE", "/api/v1/sites/Web?wait=all", "").await;
    assert_eq!(shop.post("/web/v1/web/decide", json!({"slots": []})).await.status, StatusCode::NOT_FOUND);
    assert_eq!(shop.node.call_with(key, "POST", "/api/v1/sites?wait=all", theirs).await.status, StatusCode::CREATED);
    assert_eq!(shop.ask(&[], json!({})).await.json()["slots"], json!({}));
    shop.report(&offer["token"], "impression").await;
    assert_eq!(shop.history("visitor:web:v").await, (0, vec![]));
}

#[tokio::test(start_paused = true)]
async fn a_site_keeps_its_activities_and_shows_nothing_while_paused() {
    let shop = Shop::plain().await;
    assert_eq!(shop.node.call("DELETE", "/api/v1/activities/hero?force=true", "").await.status, StatusCode::CONFLICT);
    let offer = shop.hero(json!({"visitor": "v"})).await;
    shop.node.ok("PUT", "/api/v1/sites/Web?wait=all", r#"{"status": "paused"}"#).await;
    assert_eq!(shop.ask(&[], json!({})).await.json()["slots"], json!({"hero": []}));
    shop.report(&offer["token"], "impression").await;
    assert_eq!(shop.history("visitor:web:v").await.0, 1);
}

#[tokio::test(start_paused = true)]
async fn an_editor_cannot_move_a_sites_slot_to_another_channel() {
    let shop = Shop::plain().await;
    shop.node.create("placements", r#"{"name": "Other", "channelId": "web"}"#).await;
    let edit =
        async |path: &str, body| shop.node.call_as(Role::Editor, "PUT", &format!("/api/v1/{path}"), body).await.status;
    assert_eq!(edit("activities/hero", r#"{"placementId": "Other"}"#).await, StatusCode::FORBIDDEN);
    assert_eq!(edit("placements/Hero", r#"{"channelId": "email"}"#).await, StatusCode::FORBIDDEN);
    assert_eq!(edit("activities/hero", r#"{"description": "New"}"#).await, StatusCode::OK);
    assert_eq!(edit("activities/private", r#"{"placementId": "Other"}"#).await, StatusCode::OK);
}

#[tokio::test(start_paused = true)]
async fn another_tenants_site_neither_redirects_nor_reads_cookies_under_a_listed_host() {
    let ours = Shop::plain().await;
    let node = &ours.node;
    node.call_as(Role::Operator, "POST", "/cluster/tenants", r#"{"tenant": "other"}"#).await;
    let key = node
        .call_as(Role::Operator, "POST", "/cluster/tenants/other/api-keys", r#"{"name": "a", "roles": ["admin"]}"#)
        .await
        .json();
    let key = key["key"].as_str().unwrap();
    let mut theirs = catalog(&json!([]), &json!({}));
    (0..3).for_each(|index| theirs["sites"][index]["siteKey"] = json!(format!("9{index}")));
    assert!(node.call_with(key, "POST", "/api/v1/import?wait=all", &theirs.to_string()).await.status.is_success());
    let placement = json!({"networkId": 92, "adTypes": [5], "clickUrl": format!("{ORIGIN}/sale")});
    let ads = ours.post("/api/v2", json!({"placements": [placement]})).await.json();
    let click = ads["decisions"]["div0"]["clickUrl"].as_str().unwrap().trim_start_matches("http://offers.example");
    let statuses = async |host| {
        let at = [("At", host)];
        let clicked = browse(node, "GET", click, &at, &Value::Null).await;
        let identified = browse(node, "POST", "/ee/v1/identity/acquire?configId=91", &at, &json!({})).await;
        let own = browse(node, "POST", "/ee/v1/identity/acquire?configId=stream", &at, &json!({})).await;
        [clicked, identified, own].map(|reply| reply.status.as_u16())
    };
    assert_eq!(statuses("offers.example").await, [302, 200, 200]);
    assert_eq!(statuses("not a host").await, [404, 404, 404]);

    // Without an operator's consent, one tenant could shut all others out of the cluster's shared host.
    let hosts = r#"{"hosts": ["offers.example"]}"#;
    assert_eq!(node.call("PUT", "/api/v1/sites/Alloy", hosts).await.pointers(), ["/hosts/0"]);
    for tenant in ["default", "other"] {
        let path = format!("/cluster/tenants/{tenant}/quotas?wait=all");
        assert!(node.call_as(Role::Operator, "PUT", &path, r#"{"mayClaimHosts": true}"#).await.status.is_success());
    }
    assert_eq!(
        node.call("PUT", "/api/v1/sites/Alloy", r#"{"hosts": ["offers.example:443"]}"#).await.pointers(),
        ["/hosts/0"]
    );
    node.ok("PUT", "/api/v1/sites/Alloy?wait=all", hosts).await;
    for host in ["offers.example", "Offers.Example.:8443"] {
        assert_eq!(statuses(host).await, [404, 404, 200], "{host}");
    }
    assert_eq!(statuses("shared.example").await, [302, 200, 404]);
    assert_eq!(name(&ours.hero(json!({})).await), "Bike", "the tenant's other sites still answer there");
    let refused = node.call_with(key, "PUT", "/api/v1/sites/Alloy", hosts).await;
    assert_eq!((refused.status, refused.pointers()), (StatusCode::CONFLICT, vec!["/hosts".to_owned()]));
}
