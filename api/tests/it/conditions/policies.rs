//! Policies, guardrails, filters and opt-outs where something is missing or of the wrong shape.

use proffer_engine::model::policy::PolicyType;
use serde_json::{Value, json};

use super::{check_table, row};
use crate::real_cases::{Shop, names};

/// Returns a valid config, and its main member.
fn config_of(policy: PolicyType) -> (Value, &'static str) {
    match policy {
        PolicyType::FrequencyCap => (json!({"maxPerDay": 1}), "maxPerDay"),
        PolicyType::Cooldown => (json!({"cooldownHours": 1}), "cooldownHours"),
        PolicyType::BudgetExhausted => (json!({"checkImpressions": true}), "checkImpressions"),
        PolicyType::OutcomeBased => (json!({"outcomes": ["complaint"], "lookbackDays": 1}), "outcomes"),
        PolicyType::SegmentExclusion => (json!({"excludeSegments": ["minor"]}), "excludeSegments"),
        PolicyType::TimeWindow => (json!({"allowedDays": [1]}), "allowedDays"),
        PolicyType::MutualExclusion => (json!({"offerIds": ["A", "B"], "lookbackDays": 1}), "offerIds"),
        PolicyType::CrossChannelCap => (json!({"maxTotal": 1, "periodDays": 1}), "maxTotal"),
        PolicyType::CustomerTotalCap => (json!({"maxTotal": 1, "periodType": "daily"}), "maxTotal"),
        PolicyType::AllowOverride => (json!({"requiredSegments": ["vip"]}), "requiredSegments"),
        PolicyType::CategorySuppression => (json!({"lookbackDays": 1}), "lookbackDays"),
        PolicyType::MetricCondition => (json!({"metric": "rating", "operator": "lt", "value": 2}), "value"),
    }
}

async fn shop_with(policy: PolicyType) -> Shop {
    let shop = Shop::open().await;
    let metric = json!({"id": "m", "name": "rating", "aggregation": "avg", "events": ["rated"]});
    let policy = json!({"id": "p", "name": "P", "ruleType": policy.as_str(), "config": config_of(policy).0});
    shop.import(json!({"offers": [{"name": "B"}], "behavioral-metrics": [metric], "contact-policies": [policy]})).await;
    shop
}

fn verdict(offers: &[String]) -> &'static str {
    if offers.is_empty() { "hidden" } else { "shown" }
}

#[tokio::test(start_paused = true)]
async fn no_policy_takes_a_config_that_would_switch_it_off() {
    let mut rows = vec![row(&[
        "Policy",
        "Unknown customer",
        "Field",
        "missing or null",
        "empty",
        "wrong type",
        "list and value swapped",
    ])];
    for &policy in PolicyType::ALL {
        let shop = shop_with(policy).await;
        let (mut config, member) = config_of(policy);
        let unknown = verdict(&names(&shop.simulate("stranger").await));
        let mut cells = row(&[&format!("`{}`", policy.as_str()), unknown, &format!("`{member}`")]);
        let faulty = match config[member].as_array() {
            Some(items) => [Value::Null, json!([]), json!([true]), items[0].clone()],
            None => [Value::Null, json!(""), json!("1"), json!([config[member]])],
        };
        for value in faulty {
            config[member] = value;
            let reply =
                shop.node.call("PUT", "/api/v1/contact-policies/p", &json!({"config": config}).to_string()).await;
            cells.push(if reply.status == 400 {
                "refused".to_owned()
            } else {
                format!("`{}`", reply.json()["config"][member])
            });
        }
        rows.push(cells);
    }
    check_table("policies", &rows);
}

#[tokio::test(start_paused = true)]
async fn a_protection_that_cannot_tell_hides_the_offer() {
    let mut rows = vec![row(&["Protection", "Case", "Offer"])];
    let mut expect = |protection: &str, case: &str, offers: Vec<String>, expected: &str| {
        assert_eq!(verdict(&offers), expected, "{protection}: {case}");
        rows.push(row(&[protection, case, expected]));
    };

    let guarded = Shop::open().await;
    guarded.post("guardrails", json!({"name": "Consent", "expression": "customer.x != true"})).await;
    let filtered = Shop::open().await;
    let config = json!({"conditions": [{"field": "customer.x", "operator": "neq", "value": true}]});
    filtered.flow(json!([{"id": "f", "type": "filter", "phase": 1, "position": 1, "config": config}]), json!({})).await;
    for (protection, shop) in [("guardrail `x != true`", guarded), ("filter `x neq true`", filtered)] {
        for x in [json!(false), Value::Null, json!(""), json!("TRUE"), json!([true])] {
            let expected = if x == false { "shown" } else { "hidden" };
            expect(protection, &format!("`x` is `{x}`"), shop.offers_for(json!({"x": x})).await, expected);
        }
    }

    let shop = shop_with(PolicyType::SegmentExclusion).await;
    shop.put("profiles/ann", json!({"segments": ["MINOR"]})).await;
    expect(
        "`segment_exclusion` of `minor`",
        "the segment is spelled `MINOR`",
        names(&shop.simulate("ann").await),
        "hidden",
    );

    let shop = shop_with(PolicyType::MetricCondition).await;
    expect("`metric_condition` on an average", "nothing was counted", names(&shop.simulate("ann").await), "shown");
    shop.put("behavioral-metrics/m", json!({"status": "paused"})).await;
    expect("`metric_condition`", "the metric is paused", names(&shop.simulate("ann").await), "shown");

    let shop = Shop::open().await;
    shop.activity().await;
    let opt_out = json!({"customerId": "ann", "creativeId": "banner", "outcome": "opt_out", "outcomeDetails": {"scope": "channel"}});
    shop.report("respond", opt_out).await;
    let anywhere = shop.post("simulate", json!({"customerId": "ann"})).await;
    expect("opt-out of a channel", "the request names no channel", names(&anywhere), "hidden");
    let slot = shop.post("simulate", json!({"customerId": "ann", "activities": ["home"]})).await;
    expect("opt-out", "a fallback offer would step in", names(&slot), "hidden");

    check_table("protections", &rows);
}
