//! A generated catalog of any size for benchmarks: offers in categories, each with a creative, rules on customer
//! attributes, and a profile cap on every tenth offer. The same size always gives the same catalog.

use serde_json::{Value, json};
use tokio::time::Instant;

use super::{create, import};
use crate::client::Client;

/// Number of customers. Their ids are `member-0` and so on, as in the default body of `proffer bench`.
const MEMBERS: usize = 1_000;
const CATEGORIES: usize = 20;

/// Maps consecutive numbers to scattered values in `0..bound`.
fn spread(number: usize, bound: usize) -> usize {
    number.wrapping_mul(0x9E37_79B9) / 64 % bound
}

fn offer(number: usize) -> Value {
    let caps = match number % 10 {
        0 => json!([{"scope": "profile", "limit": 100, "per": "day"}]),
        _ => json!([]),
    };
    json!({
        "name": format!("offer {number}"),
        "status": "active",
        "categoryId": format!("category {}", number % CATEGORIES),
        "priority": spread(number, 101),
        "businessValue": spread(number + 7, 101),
        "tags": [format!("tag {}", number % 50)],
        "shortDesc": "generated",
        "caps": caps,
    })
}

fn creative(number: usize) -> Value {
    json!({
        "name": format!("offer {number} on web"), "status": "active", "offerId": format!("offer {number}"),
        "channelId": "web", "contentType": "text", "content": {"title": format!("offer {number}")},
    })
}

fn rule(number: usize) -> Value {
    let config = match number % 2 {
        0 => json!({"attribute": "age", "operator": "gte", "value": 18 + number}),
        _ => json!({"attribute": "tier", "operator": "in", "value": ["gold", "silver"]}),
    };
    json!({
        "name": format!("rule {number}"), "ruleType": "attribute_condition", "scope": "category",
        "scopeId": format!("category {number}"), "config": config,
    })
}

fn member(number: usize) -> Value {
    let tier = ["gold", "silver", "none"][number % 3];
    json!({
        "customerId": format!("member-{number}"),
        "attributes": {"age": 18 + spread(number, 60), "tier": tier},
        "segments": [format!("segment {}", number % 10)],
    })
}

/// Loads a catalog of `offers` offers, with customers to decide for, and prints the time that this took.
///
/// # Errors
/// When the node refuses a request.
pub async fn load(client: &Client, offers: usize) -> anyhow::Result<()> {
    let started = Instant::now();
    create(client, "channels", json!({"name": "web"})).await?;
    let categories: Vec<Value> = (0..CATEGORIES).map(|number| json!({"name": format!("category {number}")})).collect();
    import(client, "categories", &categories).await?;
    import(client, "offers", &(0..offers).map(offer).collect::<Vec<_>>()).await?;
    import(client, "creatives", &(0..offers).map(creative).collect::<Vec<_>>()).await?;
    import(client, "qualification-rules", &(0..CATEGORIES).map(rule).collect::<Vec<_>>()).await?;
    import(client, "profiles", &(0..MEMBERS).map(member).collect::<Vec<_>>()).await?;
    eprintln!("{offers} offers loaded in {:.1} s", started.elapsed().as_secs_f64());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn priorities_are_spread_over_their_range() {
        let mut seen: Vec<usize> = (0..5_000).map(|number| spread(number, 101)).collect();
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen.len(), 101);
    }
}
