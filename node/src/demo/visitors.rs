//! Visitors of the coffee house. They keep asking for offers and react to them, so that the Studio has something to show.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use anyhow::Context;
use proffer_api::wire::value::Json;
use proffer_cluster::ports::clock::Clock;
use proffer_engine::calendar::iso;
use proffer_engine::model::flow::DecisionFlow;
use proffer_engine::time::DAY_MS;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{coffee, create, propositions, publish, respond, retrying};
use crate::adapters::clock::SystemClock;
use crate::client::{Client, record, typed};
use crate::limits::{DEMO_FIRST_VISITS, DEMO_VISIT_PAUSE, DEMO_VISITORS};

/// Seed of the generated visitors. Visitors are separate from the members, so the members' caps stay unused.
const SEED: u64 = 11;
/// The offer that visitors like best.
const FAVORITE: &str = "Weekend brunch for two";
/// The budget of that offer. It is too small to last until the offer ends.
const FAVORITE_IMPRESSIONS: u32 = 750;
/// Number of an offer's clicks for each of its purchases.
const CLICKS_PER_PURCHASE: u64 = 4;
/// Number of visits without an offer for each purchase during such a visit.
const VISITS_PER_UNPROMPTED_PURCHASE: u64 = 100;

/// Extends the catalog of [`coffee::load`] with a currency, traces, a holdout, a draft and a budget's end date.
///
/// # Errors
/// When the node refuses a request.
pub async fn prepare(client: &Client) -> anyhow::Result<()> {
    let put = async |path: &str, body: Value| retrying(async || client.put(path, &body).await).await;
    put("/settings", json!({"tracePercent": 20, "defaultFlowKey": "rewards", "reportingCurrency": "EUR"})).await?;

    let end = iso(SystemClock.wall().plus_ms(21 * DAY_MS));
    put(
        &format!("/offers/{}", FAVORITE.replace(' ', "%20")),
        json!({"schedule": {"endDate": end.split('T').next()}, "budget": {"maxImpressions": FAVORITE_IMPRESSIONS}}),
    )
    .await?;
    create(
        client,
        "algorithm-models",
        json!({"name": "Purchases by age", "modelType": "uplift", "status": "active", "config": {"features": [
        {"expression": "customer.age", "bins": [{"to": 50}]}]}}),
    )
    .await?;

    let rewards: DecisionFlow = record(retrying(async || client.get("/decision-flows/rewards").await).await?)?;
    let mut config = serde_json::to_value(Json(&rewards.draft_config))?;
    let mut trial = config.clone();
    trial["flowConfig"] = json!({"experiment": {"enabled": true, "key": "app-trial", "holdoutPercent": 30, "controlGroupAction": "no_offers"}});
    *node_setting(&mut trial, "score", "upliftModelKey")? = json!("purchases-by-age");
    let flow =
        create(client, "decision-flows", json!({"key": "app", "name": "Mobile app", "draftConfig": trial})).await?;
    publish(client, &flow).await?;
    put("/settings", json!({"routes": [{"channelId": "mobile", "decisionFlowKey": "app"}]})).await?;

    *node_setting(&mut config, "rank", "maxCandidates")? = json!(2);
    put("/decision-flows/rewards?wait=all", json!({"draftConfig": config})).await.map(drop)
}

/// Returns a field of the configuration of a flow's node.
fn node_setting<'a>(flow: &'a mut Value, node: &str, field: &str) -> anyhow::Result<&'a mut Value> {
    let found = flow["nodes"].as_array_mut().into_iter().flatten().find(|known| known["id"] == node);
    Ok(&mut found.with_context(|| format!("the sample flow has no step {node:?}; restart the demo"))?["config"][field])
}

/// Sends simulated visits to the nodes of a cluster in turn. The first [`DEMO_FIRST_VISITS`] have no pause
/// between them. Never returns.
pub async fn run(clients: Vec<Client>) {
    for (number, client) in clients.iter().cycle().enumerate() {
        // The user may have killed this node, or changed the catalog.
        let visited = visit(client, number).await.inspect_err(|error| {
            tracing::debug!(
                %error,
                "a simulated visit failed; the demo continues, so no action is needed"
            )
        });
        if number >= DEMO_FIRST_VISITS || visited.is_err() {
            sleep(DEMO_VISIT_PAUSE).await;
        }
    }
}

/// Counts an impression of `offer`, and returns the offer's total.
fn count_impression(offer: &str) -> u64 {
    static IMPRESSIONS: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

    let mut impressions = IMPRESSIONS.lock().unwrap_or_else(PoisonError::into_inner);
    let total = impressions.entry(offer.to_owned()).or_default();
    *total += 1;
    *total
}

/// Returns the number of impressions of `offer` for each click. Random clicks would give rare offers absurd rates.
fn impressions_per_click(offer: &str) -> u64 {
    if offer == FAVORITE { 12 } else { 13 + coffee::draw(SEED, 0, offer) % 6 }
}

/// Simulates one visit. A visitor who sees an offer buys only after a click.
pub(super) async fn visit(client: &Client, number: usize) -> anyhow::Result<()> {
    // A repeated visit gets a new decision, so its outcomes need new idempotency keys.
    static ATTEMPTS: AtomicUsize = AtomicUsize::new(0);
    let attempt = ATTEMPTS.fetch_add(1, Ordering::Relaxed);

    let visitor = number % DEMO_VISITORS;
    let channel = ["web", "mobile", "email", "mobile"][number % 4];
    let member = coffee::member(SEED, visitor);
    let customer = format!("visitor-{visitor}");
    let profile = json!({"attributes": member["attributes"], "segments": member["segments"]});
    client.put(&format!("/profiles/{customer}"), &profile).await?;

    let request = json!({"customerId": customer, "channel": channel});
    let answer = client.post("/recommend", &request).await?;
    let answer = typed(&answer)?;

    let euros = 6 + coffee::draw(SEED, number, "spends") % 19;
    let mut purchase = json!({"customerId": customer, "outcome": "conversion", "conversionValue": euros,
        "idempotencyKey": format!("bought-{attempt}")});

    // Two of three visitors see the first offer.
    let proposed = propositions(&answer);
    let place = number / 4 % 6;
    let has_bought = if let Some(shown) = proposed.get(place.saturating_sub(3)).or(proposed.first()) {
        let decision = answer.recommendation_id;
        respond(client, &answer, shown.rank, "impression", &format!("shown-{attempt}")).await?;

        let impressions = count_impression(shown.offer_name);
        let per_click = impressions_per_click(shown.offer_name);
        if impressions.is_multiple_of(per_click) {
            respond(client, &answer, shown.rank, "click", &format!("clicked-{attempt}")).await?;
        }
        client.post("/release", &json!({"customerId": customer, "recommendationId": decision})).await?;

        purchase["recommendationId"] = json!(decision);
        purchase["rank"] = json!(shown.rank);
        impressions.is_multiple_of(per_click * CLICKS_PER_PURCHASE)
    } else {
        purchase["offerId"] = json!(FAVORITE);
        coffee::draw(SEED, number, "buys").is_multiple_of(VISITS_PER_UNPROMPTED_PURCHASE)
    };

    if has_bought {
        client.post("/respond", &purchase).await?;
    }
    Ok(())
}
