//! The catalog behind the demo's shop. The page is in `clients/typescript/example`.
//!
//! The shop has a channel of its own, so its creatives change no other decision of the demo.
//! Its flow ranks by priority, so what the demo learns does not change it.
//! It applies no contact policy: "Three contacts a day" would hide the offers' own caps.

use std::collections::BTreeSet;

use anyhow::Context;
use proffer_engine::collections::CollectByInsert;
use serde_json::{Value, json};

use super::{create, retrying};
use crate::client::Client;

/// Adds the shop to the catalog of [`super::coffee::load`]. The shop's site allows the node's local origins.
///
/// # Errors
/// When the node refuses a request.
pub async fn load(client: &Client) -> anyhow::Result<()> {
    let catalog: Value = serde_json::from_str(include_str!("shop.json"))?;
    retrying(async || client.post("/import?publish=true", &catalog).await).await?;

    let url = &client.target().url;
    let (_, port) = url.rsplit_once(':').context("the demo node's URL has no port; report this bug")?;
    let local = ["127.0.0.1", "localhost"].map(|host| format!("http://{host}:{port}"));
    let origins: BTreeSet<&String> = local.iter().chain([url]).collect_by_insert();

    // One person plays all visitors, from one address.
    let site = json!({"name": "Demo shop", "kind": "proffer", "siteKey": "demo-shop", "allowedOrigins": origins,
        "slots": [{"activityId": "Shop hero"}, {"activityId": "Shop side"}, {"activityId": "Shop checkout"}],
        "capPercentPerAddress": 100});
    create(client, "sites", site).await.map(drop)
}
