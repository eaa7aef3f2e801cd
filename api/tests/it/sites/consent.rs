//! Opt-outs survive exports, deletions and outages. Sites honor TC strings and Global Privacy Control.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_api::limits::OPT_OUT_CHECKS_PER_SECOND_PER_ADDRESS;
use proffer_cluster::ports::testing::MemoryNetwork;
use proffer_cluster::requests::LeaderLocation;
use proffer_engine::keys::{CustomerId, TenantId};
use proffer_fuzz::{Choices, soak};
use tokio::time::{Instant, sleep};

use super::*;
use crate::change_sets::laws::random_bytes;
use crate::node::{PausedRuntime, in_batches};

const GPC: &[(&str, &str)] = &[("Sec-GPC", "1")];
const SET_CONSENT: &str = "/ee/v1/privacy/set-consent?configId=stream";

fn choice(ecid: &str, consent: Value) -> Value {
    json!({"consent": [consent], "identityMap": {"ECID": [{"id": ecid}]}})
}

fn general(value: &str) -> Value {
    json!({"standard": "Adobe", "version": "1.0", "value": {"general": value}})
}

impl Shop {
    async fn opt_out(&self, customer: &str, scope: &str, id: Option<&str>) {
        let body = json!({"optOut": [{"scope": scope, "id": id}]}).to_string();
        self.node.ok("PATCH", &format!("/api/v1/profiles/{customer}/preferences"), &body).await;
    }

    /// Returns the lines of all pages of `GET /opt-outs`.
    async fn exported(&self) -> Vec<Value> {
        let mut lines = Vec::new();
        let mut query = String::new();
        loop {
            let page = self.node.ok("GET", &format!("/api/v1/opt-outs{query}"), "").await;
            lines.extend(page["items"].as_array().unwrap().iter().cloned());
            let Some(cursor) = page["nextCursor"].as_str() else { return lines };
            query = format!("?cursor={cursor}");
        }
    }

    async fn import_opt_outs(&self, lines: &[Value]) {
        self.node.ok("POST", "/api/v1/import", &json!({"opt-outs": lines}).to_string()).await;
    }
}

fn summary(lines: &[Value]) -> BTreeSet<String> {
    lines.iter().map(|line| format!("{} {}", line["customerId"], line["scope"]).replace('"', "")).collect()
}

#[tokio::test(start_paused = true)]
async fn an_export_has_every_kind_of_opt_out_and_imports_as_it_is() {
    let shop = Shop::plain().await;
    for (scope, id) in [("all", None), ("channel", Some("email")), ("category", Some("Sport")), ("offer", Some("Book"))]
    {
        shop.opt_out("ann", scope, id).await;
    }
    shop.post(SET_CONSENT, choice("42", general("out"))).await;
    shop.opt_out("old", "offer", Some("Book")).await;
    shop.node.ok("POST", "/api/v1/profiles/new/merge", r#"{"from": "old"}"#).await;
    shop.node.ok("POST", "/api/v1/channels?wait=all", r#"{"name": "fax"}"#).await;
    shop.opt_out("bob", "channel", Some("fax")).await;
    shop.node.ok("DELETE", "/api/v1/channels/fax?force=true&wait=all", "").await;
    let lines = shop.exported().await;
    let expected = [
        "ann all",
        "ann category",
        "ann channel",
        "ann offer",
        "bob channel",
        "new offer",
        "old offer",
        "visitor:stream:42 channel",
    ];
    assert_eq!(Vec::from_iter(summary(&lines)), expected);

    for customer in ["ann", "bob", "new"] {
        shop.node.ok("DELETE", &format!("/api/v1/profiles/{customer}/opt-outs"), "").await;
    }
    shop.post(SET_CONSENT, choice("42", general("in"))).await;
    let left = shop.exported().await;
    assert_eq!((Vec::from_iter(summary(&left)), &left[0]["givenTo"]), (vec!["old offer".to_owned()], &json!(["new"])));
    shop.import_opt_outs(&lines).await;
    assert_eq!(Vec::from_iter(summary(&shop.exported().await)), expected);
    assert_eq!(shop.alloy(&[], json!({})).await, "");
    for cursor in ["x", "999.0", "0.256"] {
        let refused = shop.node.call("GET", &format!("/api/v1/opt-outs?cursor={cursor}"), "").await;
        assert_eq!(refused.pointers(), ["/query/cursor"]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_opt_out_of_an_absent_entity_is_imported_and_exported_by_its_id() {
    let shop = Shop::plain().await;
    shop.import_opt_outs(&[json!({"customerId": "ann", "scope": "channel", "id": "c9", "absent": true})]).await;
    let lines = shop.exported().await;
    assert_eq!(json!([lines[0]["id"], lines[0]["absent"]]), json!(["c9", true]));

    shop.node.ok("POST", "/api/v1/import/channels?wait=all", r#"{"id": "c9", "name": "fax"}"#).await;
    let lines = shop.exported().await;
    assert_eq!(json!([lines[0]["id"], lines[0]["absent"]]), json!(["c9", null]));
}

#[tokio::test(start_paused = true)]
async fn the_pages_of_a_large_export_list_each_opt_out_once() {
    let shop = Shop::plain().await;
    // A page ends after 2,048 opt-outs, so each of the two shards has a first, a middle and a last page.
    let lines: Vec<_> = (0..9_000).map(|number| json!({"customerId": format!("c{number}"), "scope": "all"})).collect();
    shop.import_opt_outs(&lines).await;
    let first_shard = shop.node.handle.report().groups[1].slots;
    let first = shop.node.ok("GET", "/api/v1/opt-outs", "").await;
    assert!(first["nextCursor"].as_str().unwrap().parse::<u16>().unwrap() < first_shard, "a shard has several pages");
    let exported = shop.exported().await;
    assert_eq!((exported.len(), summary(&exported)), (lines.len(), summary(&lines)));
}

#[tokio::test(start_paused = true)]
async fn an_import_of_an_export_keeps_only_the_hash_of_a_customer_who_was_erased_after_it() {
    let shop = Shop::plain().await;
    shop.opt_out("ann", "all", None).await;
    let lines = shop.exported().await;
    shop.node.ok("DELETE", "/api/v1/profiles/ann", "").await;
    shop.node.ok("DELETE", "/api/v1/profiles/ann/opt-outs", "").await;
    shop.import_opt_outs(&lines).await;
    assert_eq!(shop.node.call("GET", "/api/v1/profiles/ann", "").await.status, 404);
    assert!(shop.exported().await[0]["customerId"].as_str().unwrap().starts_with("erased:"));
    shop.import_opt_outs(&[with(lines[0].clone(), &json!({"exportedAt": "2026-06-01T12:01:00Z"}))]).await;
    assert_eq!(shop.opt_outs("ann").await, ["all"]);
    let undated = json!({"opt-outs": [{"customerId": "ann", "exportedAt": "today"}]}).to_string();
    assert_eq!(shop.node.call("POST", "/api/v1/import", &undated).await.status, 400);
}

#[tokio::test(start_paused = true)]
async fn a_move_loses_the_opt_outs_of_erased_customers_only_if_it_says_so() {
    let old = Shop::plain().await;
    old.opt_out("ann", "all", None).await;
    old.opt_out("ben", "all", None).await;
    old.node.ok("DELETE", "/api/v1/profiles/ann", "").await;
    let file = json!({"opt-outs": old.exported().await}).to_string();

    let new = Shop::plain().await;
    for query in ["?dryRun=true", ""] {
        let refused = new.node.call("POST", &format!("/api/v1/import{query}"), &file).await;
        assert!(refused.status == 400 && refused.json().to_string().contains("skipErased"), "{}", refused.json());
    }
    assert!(new.exported().await.is_empty());

    new.node.ok("POST", "/api/v1/import?skipErased=true", &file).await;
    assert_eq!(summary(&new.exported().await), BTreeSet::from(["ben all".to_owned()]));
}

#[tokio::test(start_paused = true)]
async fn only_an_admin_deletes_what_a_customer_a_visitor_or_an_alias_has_opted_out_of() {
    let shop = Shop::plain().await;
    let more = json!({"channels": [{"name": "sms"}, {"name": "fax"}], "categories": [{"name": "Wine"}]});
    shop.node.ok("POST", "/api/v1/import?wait=all", &more.to_string()).await;
    shop.opt_out("ann", "channel", Some("email")).await;
    shop.opt_out("ann", "category", Some("Wine")).await;
    shop.opt_out("ann", "offer", Some("Book")).await;
    shop.opt_out("visitor:web:v", "channel", Some("fax")).await;
    shop.opt_out("old", "channel", Some("sms")).await;
    shop.node.ok("POST", "/api/v1/profiles/new/merge", r#"{"from": "old"}"#).await;
    shop.node.ok("DELETE", "/api/v1/profiles/new/opt-outs", "").await;
    let delete = async |role, path: &str| shop.node.call_as(role, "DELETE", &format!("/api/v1/{path}"), "").await;
    for path in ["channels/email", "channels/fax", "channels/sms", "categories/Wine", "offers/Book"] {
        for query in ["", "?force=true", "?force=true&dryRun=true"] {
            let refused = delete(Role::Editor, &format!("{path}{query}")).await;
            assert!(refused.status == 409 && refused.pointers().contains(&"/force".to_owned()), "{path}{query}");
        }
        assert_eq!(delete(Role::Admin, &format!("{path}?force=true")).await.status, 204, "{path}");
    }
    // Outcomes are no consent.
    shop.report(&shop.hero(json!({"visitor": "w"})).await["token"], "impression").await;
    assert_eq!(delete(Role::Editor, "offers/Bike?force=true").await.status, 204);
}

/// Sends two opt-outs during an outage of so many seconds, and checks how many end up stored and lost.
async fn opt_out_during(outage: u64, stored: u64, lost: u64) {
    let network = MemoryNetwork::new();
    let hosts = ["first:1", "second:1"];
    let [first, second] = Node::quiet_cluster(&network, hosts).await;
    first.ok("POST", "/api/v1/import?wait=all", &catalog(&json!([]), &json!({})).to_string()).await;
    sleep(Duration::from_secs(3)).await;
    let visitors = ["visitor:stream:42", "visitor:23:kim"];
    let place = |id| second.handle.place(&TenantId::new("default"), &CustomerId::new(id));
    assert!(visitors.into_iter().all(|id| place(id) != LeaderLocation::Here));
    let shop = Shop { node: second };
    network.cut(hosts[0], hosts[1]);
    let answer = shop.post(SET_CONSENT, choice("42", general("out"))).await;
    assert!(answer.status == 200 && answer.json().to_string().contains("general=out"));
    assert_eq!(shop.get("/udb/23/optout/i.gif?userKey=kim").await.status, 503);
    assert_eq!(shop.node.interface.finish_site_writes(Instant::now()).await, [0, 2]);
    sleep(Duration::from_secs(outage)).await;
    network.heal(hosts[0], hosts[1]);
    assert_eq!(shop.node.interface.finish_site_writes(Instant::now() + Duration::from_secs(20)).await, [0, 0]);
    sleep(Duration::from_secs(20)).await;
    for (result, count) in [("retried", 2), ("stored", stored), ("lost", lost)] {
        assert_eq!(shop.metric(&format!("opt_outs_total{{result=\"{result}\"}}")).await, count, "{result}");
    }
    for visitor in visitors {
        assert_eq!(shop.opt_outs(visitor).await.len() as u64, stored / 2, "{visitor}");
    }
}

#[tokio::test(start_paused = true)]
async fn opt_outs_without_a_leader_are_retried_and_counted() {
    opt_out_during(35, 2, 0).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow: ops/test-long sites runs it"]
async fn opt_outs_are_counted_as_lost_after_a_long_outage() {
    opt_out_during(700, 0, 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_publisher_restriction_opts_out_of_the_site_of_its_vendor() {
    let shop = Shop::plain().await;
    let forbids_8 = json!({"standard": "IAB TCF", "version": "2.0", "value": "CQv41IAQv41IAEsABAENCWFgAJAAAAAAAAAAF5wAwABAAIAXmAAAAEQABAAQ.IF5wAwABAAIAXmAA.YAAAAAAAAAAA"});
    for (vendor, expected) in [(8, ""), (2, "Bike")] {
        shop.node.ok("PUT", "/api/v1/sites/Alloy?wait=all", &json!({"tcfVendorId": vendor}).to_string()).await;
        shop.post(SET_CONSENT, choice("42", forbids_8.clone())).await;
        assert_eq!(shop.alloy(&[], json!({})).await, expected);
    }
    for (site, vendor) in [("Alloy", 0), ("Alloy", 65_536), ("Web", 8)] {
        let body = json!({"tcfVendorId": vendor}).to_string();
        assert_eq!(shop.node.call("PUT", &format!("/api/v1/sites/{site}"), &body).await.pointers(), ["/tcfVendorId"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_with_gpc_gets_fallback_offers_and_stores_nothing_if_its_site_says_so() {
    assert_eq!(Shop::plain().await.alloy(GPC, json!({})).await, "Bike");
    let caps = json!([{"scope": "global", "limit": 100}]);
    let shop = Shop::open(caps, json!({"honorGpc": true, "mergeOnSignIn": true})).await;
    let earlier = shop.hero(json!({"visitor": "v"})).await;
    let ads = shop.ads("kim", json!({})).await;
    let access = json!({"profileAccess": true});
    let web = shop.token("Web", json!({})).await;
    let alloy = shop.token("Alloy", json!({})).await;
    let kevel = shop.token("Kevel", access).await;
    let state = async || {
        let mut all = vec![shop.node.ok("GET", "/api/v1/offers/Bike/budget", "").await["reserved"].clone()];
        for id in ["ann", "visitor:web:v", "visitor:stream:42", "visitor:23:kim"] {
            let export = shop.export(id).await;
            all.extend(
                ["customerId", "attributes", "segments", "exposures", "reservations"].map(|part| export[part].clone()),
            );
        }
        all
    };
    let before = state().await;
    let send = async |method, path: &str, body| browse(&shop.node, method, path, GPC, &body).await;

    assert_eq!(
        name(&shop.ask(GPC, json!({"visitor": "v", "customer": web})).await.json()["slots"]["hero"][0]),
        "Hello"
    );
    assert_eq!(shop.alloy(GPC, json!({"CRM": [{"id": alloy}]})).await, "Hello");
    let request = json!({"placements": [{"networkId": 23, "adTypes": [5]}], "user": {"key": kevel}});
    assert_eq!(ad_name(&send("POST", "/api/v2", request).await.json()["decisions"]["div0"]), "Hello");
    let events = json!({"events": [{"token": earlier["token"], "outcome": "impression"}]});
    assert_eq!(send("POST", "/web/v1/web/events", events).await.status, 204);
    let pixel = ads[0]["impressionUrl"].as_str().unwrap().trim_start_matches("http://offers.example");
    assert_eq!(send("GET", pixel, Value::Null).await.status, 200);
    assert_eq!(
        send("GET", &format!("/udb/23/interest/i.gif?interest=x&userKey={kevel}"), Value::Null).await.status,
        200
    );
    assert_eq!(send("POST", &format!("/udb/23/custom?userKey={kevel}"), json!({"a": 1})).await.status, 403);
    assert_eq!(send("GET", &format!("/udb/23/read?userKey={kevel}"), Value::Null).await.status, 403);
    assert_eq!(state().await, before);

    // The signal holds for its own call only, and never swallows an opt-out.
    assert_eq!(shop.alloy(&[("Sec-GPC", "0")], json!({})).await, "Bike");
    send("POST", SET_CONSENT, choice("42", general("out"))).await;
    assert_eq!(shop.alloy(&[], json!({})).await, "");
}

#[tokio::test(start_paused = true)]
async fn an_opt_out_also_empties_a_later_slot_on_another_channel() {
    let shop = Shop::plain().await;
    assert_eq!(shop.get("/udb/23/optout/i.gif?userKey=kim").await.status, 200);
    let creative = |offer| json!({"name": format!("{offer} mail"), "offerId": offer, "channelId": "email", "status": "active", "content": offer});
    let more = json!({
        "placements": [{"name": "Side", "channelId": "email"}],
        "creatives": [creative("Bike"), creative("Hello")],
        "activities": [{"name": "Side", "collectionId": "All", "placementId": "Side", "fallbackOfferId": "Hello"}],
    });
    shop.node.ok("POST", "/api/v1/import?wait=all", &more.to_string()).await;
    let slots = json!({"slots": [{"activityId": "Hero", "adType": 5}, {"activityId": "Side", "adType": 6}]});
    shop.node.ok("PUT", "/api/v1/sites/Kevel?wait=all", &slots.to_string()).await;
    for (user, expected) in [("kim", ""), ("joe", "Bike")] {
        assert_eq!(ad_name(&shop.ads(user, json!({"adTypes": [6]})).await[0]), expected, "{user}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_opt_out_with_a_key_in_another_header_is_refused_instead_of_reaching_a_visitor() {
    let shop = Shop::plain().await;
    let key = crate::node::key_of(Role::Channel);
    let bearer = format!("Bearer {key}");
    for header in [("X-API-Key", key.as_str()), ("Authorization", &bearer), ("X-Adzerk-ApiKey", &key)] {
        let reply = browse(&shop.node, "GET", "/udb/23/optout/i.gif?userKey=ann", &[header], &Value::Null).await;
        let expected = if header.0 == "X-Adzerk-ApiKey" { (200, 1) } else { (401, 0) };
        assert_eq!((reply.status.as_u16(), shop.opt_outs("ann").await.len()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_report_of_a_page_does_not_bring_an_erased_customer_back() {
    for days in [0, 1] {
        let shop = Shop::plain().await;
        let who = json!({"customer": shop.token("web", json!({})).await});
        let hers = shop.hero(who).await;
        let anonymous = shop.hero(json!({"visitor": "v"})).await;
        shop.node.clock.advance(Duration::from_secs(days * 13 * 3_600));
        sleep(Duration::from_secs(1)).await;
        for (customer, offer) in [("ann", hers), ("visitor:web:v", anonymous)] {
            let path = format!("/api/v1/profiles/{customer}");
            shop.node.ok("DELETE", &path, "").await;
            shop.report(&offer["token"], "click").await;
            assert_eq!(shop.node.call("GET", &path, "").await.status, 404, "{customer} after {days} days");
        }
        // A decision after the erasure is a new visit.
        shop.node.clock.advance(Duration::from_secs(3));
        shop.report(&shop.hero(json!({"visitor": "v"})).await["token"], "impression").await;
        assert_eq!(shop.history("visitor:web:v").await.0, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn an_editor_cannot_give_a_channels_name_to_another_channel() {
    let shop = Shop::plain().await;
    let id = shop.node.ok("GET", "/api/v1/channels/email", "").await["id"].clone();
    let import = json!({"channels": [{"id": id, "name": "old"}]}).to_string();
    for (method, path, body) in [("PUT", "channels/email", r#"{"name": "old"}"#), ("POST", "import", &import)] {
        let refused = shop.node.call_as(Role::Editor, method, &format!("/api/v1/{path}"), body).await;
        assert!(refused.json().to_string().contains("only an admin may rename a channel"), "{}", refused.json());
    }
    let shadow = r#"{"channels": [{"id": "email", "name": "other"}]}"#;
    let refused = shop.node.call_as(Role::Editor, "POST", "/api/v1/import", shadow).await.json().to_string();
    assert!(refused.contains("is the name of another channel"), "{refused}");
    let placement = r#"{"placements": [{"id": "Hero", "name": "other", "channelId": "email"}]}"#;
    let refused = shop.node.call_as(Role::Editor, "POST", "/api/v1/import", placement).await.json().to_string();
    assert!(refused.contains("is the name of another placement"), "{refused}");
    shop.node.ok("POST", "/api/v1/import?wait=all", r#"{"channels": [{"id": "sms", "name": "planted"}]}"#).await;
    let refused = shop.node.call("POST", "/api/v1/channels", r#"{"name": "sms"}"#).await.json().to_string();
    assert!(refused.contains("is the id of another channel"), "{refused}");
    let same = r#"{"name": "email", "description": "Newsletter"}"#;
    assert_eq!(shop.node.call_as(Role::Editor, "PUT", "/api/v1/channels/email", same).await.status, 200);
    shop.node.ok("PUT", "/api/v1/channels/email", r#"{"name": "old"}"#).await;
}

#[tokio::test(start_paused = true)]
async fn the_limit_on_opt_outs_also_counts_visitors_who_have_a_profile() {
    let shop = Shop::open(json!([]), json!({"callsPerSecond": 0, "callsPerSecondPerAddress": 0})).await;
    let profiles = (0..=600).map(|number| json!({"customerId": format!("visitor:23:{number}"), "segments": ["a"]}));
    shop.node.ok("POST", "/api/v1/import", &json!({"profiles": Vec::from_iter(profiles)}).to_string()).await;
    let allowed = (0..600_u32).map(async |number| {
        assert_eq!(super::visitors::opt_out(&shop, &number.to_string()).await, 200);
    });
    in_batches(allowed).await;
    assert_eq!(super::visitors::opt_out(&shop, "600").await, 429);
}

#[tokio::test(start_paused = true)]
async fn an_export_lists_a_customers_opt_outs_under_her_merged_ids_until_they_are_erased() {
    let shop = Shop::plain().await;
    for from in ["old", "older", "visitor:web:v"] {
        shop.node.ok("POST", "/api/v1/profiles/ann/merge", &json!({"from": from}).to_string()).await;
    }
    shop.opt_out("ann", "all", None).await;
    assert_eq!(Vec::from_iter(summary(&shop.exported().await)), ["ann all", "old all", "older all"]);
    shop.node.ok("DELETE", "/api/v1/profiles/older", "").await;
    let lines = shop.exported().await;
    assert_eq!(lines.len(), 3);
    assert!(summary(&lines).iter().all(|line| line.starts_with("erased:")), "{lines:?}");

    shop.node.ok("POST", "/api/v1/import?skipErased=true", &json!({"opt-outs": lines}).to_string()).await;
    assert_eq!(super::visitors::used(&shop, "profiles").await, 0);
}

#[tokio::test(start_paused = true)]
async fn no_late_report_under_any_id_of_an_erased_customer_creates_a_profile() {
    let shop = Shop::open(json!([]), json!({"mergeOnSignIn": true})).await;
    let mut late = Vec::new();
    // Enough ids to have some in another shard than Ann's.
    for id in ["a", "b", "c", "d", "e", "f"] {
        let page = shop.hero(json!({"visitor": id})).await;
        shop.hero(json!({"visitor": id, "customer": shop.token("web", json!({})).await})).await;
        let request = json!({"customerId": id, "channel": "web"}).to_string();
        let mail = shop.node.ok("POST", "/api/v1/recommend", &request).await;
        shop.node.ok("POST", "/api/v1/profiles/ann/merge", &json!({"from": id}).to_string()).await;
        late.push((id, page["token"].clone(), mail["recommendationId"].clone()));
    }
    shop.node.clock.advance(Duration::from_secs(3));
    sleep(Duration::from_secs(1)).await;
    shop.node.ok("DELETE", "/api/v1/profiles/ann", "").await;
    let respond = async |id: &str, recommendation: &Value, more: Value| {
        let body = json!({"customerId": id, "recommendationId": recommendation, "rank": 1, "idempotencyKey": "k"});
        shop.node.call("POST", "/api/v1/respond", &with(body, &more).to_string()).await
    };
    for (id, token, recommendation) in &late {
        shop.report(token, "click").await;
        let refused = respond(id, recommendation, json!({"outcome": "click"})).await;
        assert!(refused.status == 404 && refused.json().to_string().contains("erased"), "{}", refused.json());
    }
    assert_eq!(
        [super::visitors::used(&shop, "profiles").await, super::visitors::used(&shop, "visitors").await],
        [0, 0]
    );

    let (id, _, recommendation) = &late[0];
    assert_eq!(respond(id, recommendation, json!({"outcome": "opt_out"})).await.status, 200);
    assert_eq!((shop.opt_outs(id).await, shop.history(id).await.0), (vec!["offer".to_owned()], 0));

    // A decision right after the erasure is a new one.
    let new = shop.node.ok("POST", "/api/v1/recommend", r#"{"customerId": "ann", "channel": "web"}"#).await;
    assert_eq!(respond("ann", &new["recommendationId"], json!({"outcome": "click"})).await.status, 200);
}

#[tokio::test(start_paused = true)]
async fn a_new_placement_cannot_move_a_call_without_a_channel_to_another_channel() {
    let shadows = [("Letter", json!({"name": "x", "key": "Letter"})), ("letter", json!({"id": "letter", "name": "x"}))];
    for (reference, mut shadow) in shadows {
        let shop = Shop::plain().await;
        let own = json!({
            "channels": [{"id": "post", "name": "post"}, {"id": "sms", "name": "sms"}],
            "placements": [{"name": "Letter", "channelId": "post"}],
        });
        shop.node.ok("POST", "/api/v1/import?wait=all", &own.to_string()).await;
        let call = json!({"customerId": "ann", "placement": reference}).to_string();
        shop.node.ok("POST", "/api/v1/recommend", &call).await;
        shadow["channelId"] = json!("sms");
        shop.node.ok("POST", "/api/v1/import?wait=all", &json!({"placements": [shadow]}).to_string()).await;
        let refused = shop.node.call("POST", "/api/v1/recommend", &call).await.json().to_string();
        assert!(refused.contains("exists in several channels"), "{refused}");
    }
}

/// The user keys in the law of sites. The second is too long to be stored as it is.
fn browsers() -> [String; 3] {
    ["kim".to_owned(), "x".repeat(250), "lee".to_owned()]
}

/// A Kevel site as the reference knows it. Sites that took over from each other have the same `lineage`.
struct KnownSite {
    name: String,
    key: u32,
    lineage: u32,
}

/// Rekeys, replaces and deletes sites at random, while visitors opt out.
async fn check_sites(mut choices: Choices<'_>) {
    let shop = Shop::plain().await;
    let admin = async |method, path: &str, body: Value| {
        shop.node.call(method, &format!("/api/v1/{path}"), &body.to_string()).await.status.as_u16()
    };
    let mut sites = Vec::<KnownSite>::new();
    let mut opted_out = BTreeSet::new();

    for key in 100..130 {
        let place = choices.below(sites.len() + 1);
        let mut body = json!({"name": key.to_string(), "kind": "kevel", "siteKey": key.to_string(),
            "allowedOrigins": [ORIGIN], "callsPerSecondPerAddress": 0, "slots": [{"activityId": "Hero", "adType": 5}]});

        match (sites.get_mut(place), choices.below(5)) {
            (None, _) => {
                assert_eq!(admin("POST", "sites", body).await, 201);
                sites.push(KnownSite { name: key.to_string(), key, lineage: key });
            }
            (Some(site), 0) => {
                let line = json!({"name": site.name, "siteKey": key.to_string()});
                let path = if choices.below(2) == 0 { "import/sites" } else { "import/sites?replace=true" };
                assert_eq!(admin("POST", path, line).await, 200);
                site.key = key;
            }
            (Some(&mut KnownSite { lineage, .. }), 1) => {
                body["visitorKey"] = json!(lineage.to_string());
                assert_eq!(admin("POST", "sites", body).await, 201);
                sites.push(KnownSite { name: key.to_string(), key, lineage });
            }
            (Some(&mut KnownSite { lineage, .. }), 2) => {
                let is_last = sites.iter().filter(|site| site.lineage == lineage).count() == 1;
                let is_needed = is_last && opted_out.iter().any(|(known, _)| *known == lineage);
                let status = admin("DELETE", &format!("sites/{}", sites[place].name), Value::Null).await;
                assert_eq!(status, if is_needed { 409 } else { 204 });
                if !is_needed {
                    sites.remove(place);
                }
            }
            (Some(site), _) => {
                let browser = choices.pick(&browsers()).clone();
                assert_eq!(shop.get(&format!("/udb/{}/optout/i.gif?userKey={browser}", site.key)).await.status, 200);
                opted_out.insert((site.lineage, browser));
            }
        }

        for (site, browser) in sites.iter().flat_map(|site| browsers().map(|browser| (site, browser))) {
            let ads = shop.ads(&browser, json!({"networkId": site.key})).await;
            assert_eq!(ad_name(&ads[0]).is_empty(), opted_out.contains(&(site.lineage, browser)), "step {key}");
        }
    }
}

#[test]
fn a_visitors_opt_out_holds_on_its_site_and_its_successors_under_every_key() {
    for seed in 0..soak(3) {
        PausedRuntime::new().block_on(check_sites(Choices::new(&random_bytes("sites", seed))));
    }
}

#[tokio::test(start_paused = true)]
async fn a_former_token_beside_a_claimed_id_keeps_its_customers_opt_outs() {
    let shop = Shop::open(json!([]), json!({"trustClaimedIds": true})).await;
    let token = shop.token("Alloy", json!({})).await;
    shop.node.ok("PUT", "/api/v1/sites/Alloy?wait=all", r#"{"tokenVersion": 1}"#).await;
    let identities = json!({"CRM": [{"id": token}], "Email": [{"id": "ann@example.org", "primary": true}]});

    assert_eq!(shop.alloy(&[], identities.clone()).await, "Bike");
    shop.opt_out("ann", "channel", Some("web")).await;
    assert_eq!(shop.alloy(&[], identities).await, "");
}

#[tokio::test(start_paused = true)]
async fn the_opt_out_of_every_former_token_applies_in_every_protocol() {
    let shop = Shop::plain().await;
    let of_ben = shop.token("Alloy", json!({"customerId": "ben"})).await;
    let of_ann = shop.token("Alloy", json!({})).await;
    let for_web = shop.token("Web", json!({"expiresInSeconds": 60})).await;
    let for_kevel = shop.token("Kevel", json!({"expiresInSeconds": 60})).await;
    shop.node.ok("PUT", "/api/v1/sites/Alloy?wait=all", r#"{"tokenVersion": 1}"#).await;
    shop.node.clock.advance(Duration::from_secs(61));

    for expected in ["Bike", ""] {
        for tokens in [[&of_ann, &of_ben], [&of_ben, &of_ann]] {
            assert_eq!(shop.alloy(&[], json!({"CRM": tokens.map(|id| json!({"id": id}))})).await, expected);
        }
        assert_eq!(shop.hero(json!({"customer": for_web})).await.is_null(), expected.is_empty());
        assert_eq!(ad_name(&shop.ads(&for_kevel, json!({})).await[0]), expected);

        shop.opt_out("ann", "channel", Some("web")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_choice_in_alloy_reaches_every_identity_of_the_call() {
    let shop = Shop::plain().await;
    let revoked = shop.token("Alloy", json!({"customerId": "di"})).await;
    let older = shop.token("Alloy", json!({})).await;
    shop.node.ok("PUT", "/api/v1/sites/Alloy?wait=all", r#"{"tokenVersion": 1}"#).await;
    let of_ann = shop.token("Alloy", json!({})).await;
    let of_ben = shop.token("Alloy", json!({"customerId": "ben"})).await;

    for (value, further, status) in [("out", &older, 200), ("in", &revoked, 200), ("out", &revoked, 401)] {
        let mut body = choice("42", general(value));
        body["identityMap"]["CRM"] = json!([further, &of_ann, &of_ben, "cy"].map(|id| json!({"id": id})));
        assert_eq!(shop.post(SET_CONSENT, body).await.status, status);

        for profile in ["ann", "ben", "visitor:stream:cy", "visitor:stream:42"] {
            assert_eq!(shop.opt_outs(profile).await.len(), usize::from(value == "out"), "{profile}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_opt_outs_of_visitors_move_to_a_cluster_with_another_secret() {
    let source = Shop::plain().await;
    for browser in browsers() {
        assert_eq!(super::visitors::opt_out(&source, &browser).await, 200);
    }

    // The digits come from `printf 'x%.0s' {1..250} | sha256sum`, so they depend on no secret.
    let lines = source.exported().await;
    assert!(summary(&lines).contains("visitor:23:086d4a1c293bde318dc1fec9a21b9d82 channel"), "{lines:?}");

    let target = Shop::plain().await;
    target.import_opt_outs(&lines).await;
    for browser in browsers() {
        assert_eq!(ad_name(&target.ads(&browser, json!({})).await[0]), "");
    }
}

#[tokio::test(start_paused = true)]
async fn the_opt_out_of_any_identity_of_an_alloy_call_applies() {
    for (trusts_claims, profile) in [(false, "visitor:stream:cy"), (true, "visitor:stream:cy"), (true, "cy")] {
        let shop = Shop::open(json!([]), json!({"trustClaimedIds": trusts_claims})).await;
        shop.opt_out(profile, "channel", Some("web")).await;

        for first in [shop.token("Alloy", json!({})).await, "ben".to_owned()] {
            for (second, expected) in [("cy", ""), ("di", "Bike")] {
                let identities = json!({"CRM": [{"id": first, "primary": true}], "Email": [{"id": second}]});
                assert_eq!(shop.alloy(&[], identities).await, expected, "{profile}");
            }
        }

        let crowd = json!({"A": vec![json!({"id": "ben"}); 20], "Z": [{"id": "cy"}]});
        let refused = shop.post(INTERACT, json!({"events": [{"xdm": {"identityMap": crowd}}]})).await;
        assert_eq!(refused.pointers(), ["/events/0/xdm/identityMap"]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_opt_out_reaches_the_customer_of_an_expired_token_and_is_refused_with_any_other_invalid_token() {
    for site in ["Alloy", "Kevel"] {
        let shop = Shop::plain().await;
        let choose = async |token: &str, is_given: bool| match site {
            "Alloy" => {
                let mut body = choice("42", general(if is_given { "in" } else { "out" }));
                body["identityMap"]["CRM"] = json!([{"id": token}]);
                shop.post(SET_CONSENT, body).await.status.as_u16()
            }
            _ => {
                let body = json!({"consent": {"gdpr": is_given}});
                shop.post(&format!("/udb/23/consent?userKey={token}"), body).await.status.as_u16()
            }
        };

        let revoked = shop.token(site, json!({"expiresInSeconds": 60})).await;
        shop.node.ok("PUT", &format!("/api/v1/sites/{site}?wait=all"), r#"{"tokenVersion": 1}"#).await;
        let expired = shop.token(site, json!({"expiresInSeconds": 60})).await;
        let foreign = shop.token("Web", json!({})).await;
        shop.node.clock.advance(Duration::from_secs(61));

        for token in [&revoked, &foreign] {
            assert_eq!(choose(token, false).await, 401, "{site}");
            assert!(shop.opt_outs("ann").await.is_empty(), "{site}");
        }
        assert_eq!(shop.opt_outs("visitor:stream:42").await.len(), usize::from(site == "Alloy"));

        assert!(choose(&expired, false).await < 300, "{site}");
        choose(&expired, true).await;
        assert_eq!(shop.opt_outs("ann").await, ["channel"], "{site}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_over_the_rate_gets_no_fallback_after_an_opt_out_of_any_of_its_ids() {
    let shop = Shop::open(json!([]), json!({"callsPerSecond": 1, "trustClaimedIds": true})).await;
    let token = shop.token("Web", json!({})).await;
    for customer in ["ann", "visitor:web:v"] {
        shop.opt_out(customer, "channel", Some("web")).await;
    }
    assert_eq!(name(&shop.hero(json!({})).await), "Bike");

    for ids in [
        json!({"visitor": "v"}),
        json!({"customer": token}),
        json!({"customer": "ann"}),
        json!({"customer": "v"}),
        json!({"customer": "ben", "visitor": "v"}),
    ] {
        assert_eq!(shop.hero(ids.clone()).await, Value::Null, "{ids}");
    }
    assert_eq!(name(&shop.hero(json!({"customer": "ben", "visitor": "w"})).await), "Hello");

    // A flood must not reach the shards, so it gets no answer that needs one.
    for _ in 0..OPT_OUT_CHECKS_PER_SECOND_PER_ADDRESS {
        shop.hero(json!({"visitor": "w"})).await;
    }
    assert_eq!(shop.hero(json!({"visitor": "w"})).await, Value::Null);
    assert_eq!(name(&shop.hero(json!({})).await), "Hello");
}

#[tokio::test(start_paused = true)]
async fn an_opt_out_on_a_site_without_slots_is_stored_for_its_last_channels_or_refused() {
    let shop = Shop::plain().await;
    let slots = shop.node.ok("GET", "/api/v1/sites/Kevel", "").await["slots"].take();
    shop.node.ok("PUT", "/api/v1/sites/Kevel?wait=all", r#"{"slots": []}"#).await;
    assert_eq!(super::visitors::opt_out(&shop, "kim").await, 200);
    shop.node.ok("PUT", "/api/v1/sites/Kevel?wait=all", &json!({"slots": slots}).to_string()).await;
    assert_eq!(shop.ads("kim", json!({})).await, json!([]));

    let sites = json!({"sites": [
        {"name": "Bare", "kind": "kevel", "siteKey": "24", "allowedOrigins": [ORIGIN]},
        {"name": "Blank", "kind": "alloy", "siteKey": "blank", "orgId": "A@AdobeOrg", "allowedOrigins": [ORIGIN]},
    ]});
    shop.node.ok("POST", "/api/v1/import?wait=all", &sites.to_string()).await;
    assert_eq!(shop.get("/udb/24/optout/i.gif?userKey=kim").await.status, 409);

    let mut body = choice("42", general("out"));
    body["identityMap"]["CRM"] = json!([{"id": shop.token("Blank", json!({})).await}]);
    assert_eq!(shop.post("/ee/v1/privacy/set-consent?configId=blank", body).await.status, 409);
}

#[tokio::test(start_paused = true)]
async fn an_alloy_opt_out_reaches_a_signed_out_customer_and_every_ecid() {
    let shop = Shop::plain().await;
    let signed_out = json!([{"id": shop.token("Alloy", json!({})).await, "authenticatedState": "loggedOut"}]);

    for (value, of_browser) in [("out", 1), ("in", 0)] {
        let identity_map = json!({"ECID": [{"id": "7"}, {"id": "8"}], "CRM": signed_out});
        shop.post(SET_CONSENT, json!({"consent": [general(value)], "identityMap": identity_map})).await;
        assert_eq!(shop.opt_outs("ann").await.len(), 1);
        assert_eq!(shop.opt_outs("visitor:stream:8").await.len(), of_browser);

        let offer = shop.alloy(&[], json!({"ECID": [{"id": "9"}, {"id": "8"}]})).await;
        assert_eq!(offer.is_empty(), value == "out");
    }
    assert_eq!(shop.alloy(&[], json!({"ECID": [{"id": signed_out[0]["id"]}]})).await, "");

    shop.node.ok("PUT", "/api/v1/sites/Alloy?wait=all", r#"{"tokenVersion": 1}"#).await;
    let revoked = json!({"consent": [general("out")], "identityMap": {"CRM": signed_out}});
    assert_eq!(shop.post(SET_CONSENT, revoked).await.status, 401);
}

#[tokio::test(start_paused = true)]
async fn a_browsers_opt_out_holds_when_a_server_decides_with_the_same_user_key() {
    let shop = Shop::plain().await;
    let key = crate::node::key_of(Role::Channel);
    let by_server = async |path, body| browse(&shop.node, "POST", path, &[("X-Adzerk-ApiKey", &key)], &body).await;
    let request = json!({"placements": [{"networkId": 23, "adTypes": [5]}], "user": {"key": "ue1-a"}});

    assert_eq!(super::visitors::opt_out(&shop, "ue1-a").await, 200);
    assert!(by_server("/api/v2", request.clone()).await.json()["decisions"]["div0"].is_null());

    shop.node.ok("POST", "/api/v1/profiles/ben/merge", r#"{"from": "visitor:23:ue1-a"}"#).await;
    assert!(by_server("/api/v2", request.clone()).await.json()["decisions"]["div0"].is_null());
    let user =
        browse(&shop.node, "GET", "/udb/23/read?userKey=ue1-a", &[("X-Adzerk-ApiKey", &key)], &Value::Null).await;
    assert_eq!(user.json()["optOut"], true);

    by_server("/udb/23/consent?userKey=ue1-a", json!({"consent": {"gdpr": true}})).await;
    assert_eq!(ad_name(&by_server("/api/v2", request).await.json()["decisions"]["div0"]), "Bike");
}

#[tokio::test(start_paused = true)]
async fn a_merged_browsers_opt_out_holds_for_its_next_customer() {
    let shop = Shop::plain().await;
    shop.opt_out("visitor:web:v", "channel", Some("web")).await;
    shop.node.ok("POST", "/api/v1/profiles/ben/merge", r#"{"from": "visitor:web:v"}"#).await;

    let token = shop.token("Web", json!({})).await;
    assert!(shop.hero(json!({"visitor": "v", "customer": token})).await.is_null());
}
