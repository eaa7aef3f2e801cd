//! The law of addresses: a write warns about a channel exactly if customers who opted out of it get offers under a
//! name that last gave them none. The reference only makes requests, and knows nothing of how names are resolved.

use std::collections::{BTreeMap, BTreeSet};

use proffer_engine::catalog::Role;
use proffer_fuzz::{Choices, soak_or};
use serde_json::{Value, json};

use super::laws::random_bytes;
use crate::node::PausedRuntime;
use crate::real_cases::Shop;

const CHANNELS: [&str; 3] = ["mail", "fax", "post"];
const KINDS: [&str; 3] = ["placements", "activities", "sites"];
/// Stands for the pages of the site with an id.
const PAGES: &str = "pages";
/// The keys and names, which also collide with the ids.
const WORDS: [&str; 4] = ["x", "y", "z", "id0"];
const IDS: [&str; 3] = ["id0", "id1", "id2"];

/// Opens a shop in which the offer `A` can fill every slot. Each channel has a customer of its name who opted out of it.
async fn open() -> Shop {
    let shop = Shop::open().await;
    let creative = |(offer, channel)| json!({"name": format!("{offer} {channel}"), "status": "active", "offerId": offer, "channelId": channel, "content": offer});
    let creatives = CHANNELS.into_iter().flat_map(|channel| [("A", channel), ("F", channel)]).map(creative);
    shop.import(json!({
        "channels": CHANNELS.map(|name| json!({"name": name})),
        "offers": [{"name": "A", "caps": []}, {"name": "F", "kind": "fallback", "status": "active"}],
        "creatives": creatives.collect::<Vec<_>>(),
        "collections": [{"name": "Everything"}],
        "opt-outs": CHANNELS.map(|name| json!({"customerId": name, "scope": "channel", "id": name})),
    }))
    .await;
    shop
}

/// Returns random values for all fields that decide where a request for an entity of `kind` leads.
fn random_fields(kind: &str, choices: &mut Choices<'_>) -> Vec<(&'static str, Value)> {
    let name = ("name", json!(choices.pick(&WORDS)));
    let key = json!(choices.pick(&WORDS));
    match kind {
        "placements" => vec![name, ("key", key), ("channelId", json!(choices.pick(&CHANNELS)))],
        "activities" => vec![name, ("key", key), ("placementId", json!(choices.pick(&IDS)))],
        _ => {
            let scopes = &["first", "second"][..choices.below(3)];
            let slots = scopes.iter().map(|scope| json!({"scope": scope, "activityId": choices.pick(&IDS)})).collect();
            vec![name, ("siteKey", key), ("slots", slots)]
        }
    }
}

/// Returns a change that creates, updates or deletes an entity. The node refuses many of them.
async fn random_change(shop: &Shop, choices: &mut Choices<'_>) -> Value {
    let kind = *choices.pick(&KINDS);
    let id = *choices.pick(&IDS);
    let fields = random_fields(kind, choices);
    let listed = shop.get(kind).await;

    if !listed["items"].as_array().unwrap().iter().any(|entity| entity["id"] == id) {
        let mut body = match kind {
            "placements" => json!({}),
            "activities" => json!({"collectionId": "Everything", "fallbackOfferId": "F"}),
            _ => {
                json!({"kind": "proffer", "visitorKey": id, "trustClaimedIds": true, "filterBots": false, "callsPerSecondPerAddress": 0})
            }
        };
        fields.into_iter().for_each(|(name, value)| body[name] = value);
        return json!({"kind": kind, "id": id, "create": true, "set": body});
    }

    match fields.get(choices.below(5)) {
        Some((name, value)) => json!({"kind": kind, "id": id, "set": {*name: value}}),
        None => json!({"kind": kind, "id": id, "delete": true}),
    }
}

/// Makes a random write by an entity route or a change set. Returns its answers, or nothing if it is refused.
async fn random_write(shop: &Shop, choices: &mut Choices<'_>) -> Vec<Value> {
    let mut changes = Vec::new();
    for _ in 0..=choices.below(3) {
        changes.push(random_change(shop, choices).await);
    }
    eprintln!("{}", json!(changes));

    if let [change] = &changes[..]
        && change["create"].is_null()
    {
        let entity = format!("{}/{}", change["kind"].as_str().unwrap(), change["id"].as_str().unwrap());
        let method = if change["set"].is_null() { "DELETE" } else { "PUT" };
        let reply = shop.by(Role::Admin, method, &entity, change["set"].clone()).await;
        return match reply.status.as_u16() {
            // A refusal takes the place of a deletion's warning.
            409 if reply.json().to_string().contains("could be contacted again") => {
                let set = json!([change]);
                let draft = shop.by(Role::Admin, "POST", "change-sets", json!({"name": "Move", "changes": set})).await;
                if draft.status != 201 {
                    return Vec::new();
                }
                assert!(draft.json().to_string().contains("CAN BE CONTACTED AGAIN"), "{}", draft.json());
                shop.call("DELETE", &format!("{entity}?force=true"), Value::Null).await;
                vec![draft.json()]
            }
            200 => vec![reply.json()],
            204 => vec![Value::Null],
            _ => Vec::new(),
        };
    }

    let draft = shop.by(Role::Admin, "POST", "change-sets", json!({"name": "Moves", "changes": changes})).await;
    if draft.status != 201 {
        return Vec::new();
    }
    let published = shop.try_action(Role::Admin, &draft.json(), "publish", Value::Null).await;
    if published.status == 200 { vec![draft.json(), published.json()] } else { Vec::new() }
}

/// Returns true if a request under `name` gives the customer an offer.
async fn is_contacted(shop: &Shop, (kind, name): (&str, &str), customer: &str) -> bool {
    let (path, body) = match kind {
        "placements" => ("/api/v1/simulate".to_owned(), json!({"customerId": customer, "placement": name})),
        "activities" => ("/api/v1/simulate".to_owned(), json!({"customerId": customer, "activities": [name]})),
        _ => {
            // A site's own pages follow it to each new key.
            let site = shop.by(Role::Admin, "GET", &format!("sites/{name}"), Value::Null).await.json();
            let followed = site["siteKey"].as_str().filter(|_| site["id"] == name).unwrap_or("none");
            let key = if kind == PAGES { followed } else { name };
            (format!("/web/v1/{key}/decide"), json!({"customer": customer, "slots": ["first", "second"]}))
        }
    };
    shop.node.call("POST", &path, &body.to_string()).await.json().to_string().contains(r#""content":"A""#)
}

/// The customers who got no offer under each name, when that name last gave anybody an offer.
#[derive(Default)]
struct Reference(BTreeMap<(&'static str, &'static str), BTreeSet<&'static str>>);

impl Reference {
    /// Asks under every name, and returns the channels whose opt-outs have lapsed under any of them.
    async fn lapses(&mut self, shop: &Shop) -> BTreeSet<&'static str> {
        let mut lapsed = BTreeSet::new();
        let names = BTreeSet::from_iter(WORDS.into_iter().chain(IDS));
        let by_name = KINDS.into_iter().flat_map(|kind| names.iter().map(move |name| (kind, *name)));
        for address in by_name.chain(IDS.map(|id| (PAGES, id))) {
            if !is_contacted(shop, address, "anybody").await {
                continue;
            }

            let mut spared = BTreeSet::new();
            for channel in CHANNELS {
                spared.extend((!is_contacted(shop, address, channel).await).then_some(channel));
            }
            let earlier = self.0.insert(address, spared.clone()).unwrap_or_default();
            lapsed.extend(earlier.difference(&spared));
        }
        lapsed
    }
}

/// Returns the number of writes after which an opt-out has lapsed.
async fn check_law(mut choices: Choices<'_>) -> usize {
    let shop = open().await;
    let mut reference = Reference::default();
    let mut lapses = 0;
    for _ in 0..80 {
        let answers = random_write(&shop, &mut choices).await;
        if answers.is_empty() {
            continue;
        }

        let lapsed = reference.lapses(&shop).await;
        lapses += usize::from(!lapsed.is_empty());
        for answer in answers {
            let warnings = answer["warnings"].to_string().replace("\\\"", "");
            let is_named = |channel: &&str| warnings.contains(&format!("channel {channel} CAN BE CONTACTED AGAIN"));
            assert_eq!(BTreeSet::from_iter(CHANNELS.into_iter().filter(is_named)), lapsed, "{answer}");
        }
    }
    lapses
}

#[test]
fn a_write_warns_exactly_if_a_name_leaves_the_opt_outs_of_its_last_channel() {
    let run = |seed| PausedRuntime::new().block_on(check_law(Choices::new(&random_bytes("addresses", seed))));
    let lapses: usize = (0..soak_or(8, 2)).map(run).sum();
    assert!(lapses > 0);
}
