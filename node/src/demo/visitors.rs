//! Visitors of the coffee house. They keep asking for offers and react to them, so that the Studio has something to show.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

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
/// The offer that visitors buy unprompted. Everyone qualifies for it, so a holdout is the reason why they don't see it.
const STAPLE: &str = "Cold brew, buy one get one";
/// The impression of an offer that gets its first click. A full interval would leave the first week short of clicks.
const FIRST_CLICK: u64 = 10;
/// Number of impressions, of all offers together, for each purchase.
const IMPRESSIONS_PER_PURCHASE: u64 = 56;
/// Smallest number of an offer's clicks for each of its purchases.
const CLICKS_PER_PURCHASE_MIN: u64 = 3;
/// The values of successive purchases, in euros.
const PURCHASE_EUROS: [u64; 5] = [14, 11, 18, 13, 17];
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

/// The events of one offer.
#[derive(Default)]
struct Counts {
    impressions: u64,
    clicks: u64,
    purchases: u64,
}

/// The counts that space clicks and purchases evenly. With so few visits, random ones would give absurd trends.
#[derive(Default)]
struct Tally {
    offers: BTreeMap<String, Counts>,
    visits_without_offer: u64,
}

impl Tally {
    /// Counts an impression of `offer`, and returns true if the visitor clicks.
    fn count_impression(&mut self, offer: &str) -> bool {
        let counts = self.offers.entry(offer.to_owned()).or_default();
        counts.impressions += 1;

        let per_click = if offer == FAVORITE { 12 } else { 13 + coffee::draw(SEED, 0, offer) % 6 };
        counts.impressions % per_click == FIRST_CLICK
    }

    /// Counts a click on `offer`, and returns the euros that the visitor spends, if a purchase is due.
    ///
    /// All offers share one schedule, because most of them sell only about once a week.
    fn count_click(&mut self, offer: &str) -> Option<u64> {
        let impressions: u64 = self.offers.values().map(|counts| counts.impressions).sum();
        let purchases: u64 = self.offers.values().map(|counts| counts.purchases).sum();
        let is_due = purchases * IMPRESSIONS_PER_PURCHASE < impressions;

        let counts = self.offers.get_mut(offer)?;
        counts.clicks += 1;
        if !is_due || counts.purchases >= counts.clicks / CLICKS_PER_PURCHASE_MIN {
            return None;
        }

        counts.purchases += 1;
        Some(PURCHASE_EUROS[purchases as usize % PURCHASE_EUROS.len()])
    }

    /// Counts a visit without an offer, and returns the euros that the visitor spends, if a purchase is due.
    fn count_visit_without_offer(&mut self) -> Option<u64> {
        self.visits_without_offer += 1;
        let position = self.visits_without_offer % VISITS_PER_UNPROMPTED_PURCHASE;
        (position == VISITS_PER_UNPROMPTED_PURCHASE / 3).then_some(PURCHASE_EUROS[0])
    }
}

/// Locks the tally of this process's visits.
fn tally() -> MutexGuard<'static, Tally> {
    static TALLY: LazyLock<Mutex<Tally>> = LazyLock::new(Mutex::default);
    TALLY.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Simulates one visit.
pub(super) async fn visit(client: &Client, number: usize) -> anyhow::Result<()> {
    let Some(purchase) = browse(client, number).await? else { return Ok(()) };
    client.post("/respond", &purchase).await.map(drop)
}

/// Simulates one visit, with retries. The purchase is retried alone, so a busy node neither loses nor doubles it.
pub(super) async fn visit_with_retries(client: &Client, number: usize) -> anyhow::Result<()> {
    let Some(purchase) = retrying(async || browse(client, number).await).await? else { return Ok(()) };
    retrying(async || client.post("/respond", &purchase).await).await.map(drop)
}

/// Simulates a visit up to its purchase, and returns that outcome. A visitor who sees an offer buys only after a click.
async fn browse(client: &Client, number: usize) -> anyhow::Result<Option<Value>> {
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

    let mut purchase =
        json!({"customerId": customer, "outcome": "conversion", "idempotencyKey": format!("bought-{attempt}")});

    // Two of three visitors see the first offer.
    let proposed = propositions(&answer);
    let place = number / 4 % 6;
    let spent = if let Some(shown) = proposed.get(place.saturating_sub(3)).or(proposed.first()) {
        let decision = answer.recommendation_id;
        respond(client, &answer, shown.rank, "impression", &format!("shown-{attempt}")).await?;

        let has_clicked = tally().count_impression(shown.offer_name);
        if has_clicked {
            respond(client, &answer, shown.rank, "click", &format!("clicked-{attempt}")).await?;
        }
        client.post("/release", &json!({"customerId": customer, "recommendationId": decision})).await?;

        purchase["recommendationId"] = json!(decision);
        purchase["rank"] = json!(shown.rank);
        if has_clicked { tally().count_click(shown.offer_name) } else { None }
    } else {
        purchase["offerId"] = json!(STAPLE);
        tally().count_visit_without_offer()
    };

    let Some(euros) = spent else { return Ok(None) };
    purchase["conversionValue"] = json!(euros);
    Ok(Some(purchase))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn weeks_with_equal_traffic_have_similar_revenue_in_any_order_of_offers() {
        let offers = [FAVORITE, FAVORITE, FAVORITE, FAVORITE, STAPLE, STAPLE, "Tea", "Beans", "Espresso"];
        for seed in 0..20 {
            let mut tally = Tally::default();
            let mut revenue = [0_u64; 2];
            for number in 0..1_000 {
                let offer = offers[coffee::draw(seed, number, "sees") as usize % offers.len()];
                if tally.count_impression(offer) {
                    revenue[number / 500] += tally.count_click(offer).unwrap_or(0);
                }
            }

            assert!(revenue[0].abs_diff(revenue[1]) < revenue[0] / 3, "seed {seed}: {revenue:?}");
        }
    }
}
