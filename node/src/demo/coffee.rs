//! A coffee-house rewards program: ten offers on four channels, rules over income, age and membership, and members made by
//! a seeded generator shaped like the teaching data sets of such programs (a share of unknown ages, income in thousands).

use anyhow::Context;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{create, import, publish};
use crate::client::Client;

/// Number of members that the demos generate.
const DEMO_MEMBERS: usize = 1_000;
/// Seed of the members that the demos generate.
const DEMO_SEED: u64 = 7;
/// The placeholder for an unknown age in a file of members.
const AGE_UNKNOWN: u64 = 118;

struct Sample {
    name: &'static str,
    product_type: &'static str,
    channels: &'static [&'static str],
    reward: u32,
    difficulty: u32,
    days: u32,
    priority: u32,
    business_value: u32,
}

const CHANNELS: [&str; 4] = ["web", "email", "mobile", "social"];

/// The offers. Their business values are far apart, so that a few lucky clicks do not reorder them from week to week.
#[rustfmt::skip]
const OFFERS: [Sample; 10] = [
    Sample { name: "Double espresso, second one free", product_type: "bogo", channels: &["email", "mobile", "social"], reward: 9, difficulty: 9, days: 7, priority: 70, business_value: 80 },
    Sample { name: "Weekend brunch for two", product_type: "bogo", channels: &CHANNELS, reward: 12, difficulty: 12, days: 5, priority: 75, business_value: 95 },
    Sample { name: "Cold brew, buy one get one", product_type: "bogo", channels: &["web", "email", "mobile"], reward: 5, difficulty: 5, days: 7, priority: 60, business_value: 60 },
    Sample { name: "Afternoon tea, buy one get one", product_type: "bogo", channels: &CHANNELS, reward: 5, difficulty: 5, days: 5, priority: 55, business_value: 45 },
    Sample { name: "€5 off a bag of beans", product_type: "discount", channels: &["web", "email"], reward: 5, difficulty: 20, days: 10, priority: 65, business_value: 75 },
    Sample { name: "€3 off breakfast", product_type: "discount", channels: &CHANNELS, reward: 3, difficulty: 7, days: 7, priority: 50, business_value: 36 },
    Sample { name: "€2 off lunch", product_type: "discount", channels: &CHANNELS, reward: 2, difficulty: 10, days: 10, priority: 50, business_value: 30 },
    Sample { name: "€2 off pastries", product_type: "discount", channels: &["web", "email", "mobile"], reward: 2, difficulty: 8, days: 7, priority: 50, business_value: 28 },
    Sample { name: "New: single-origin flight", product_type: "informational", channels: &["web", "email", "mobile"], reward: 0, difficulty: 0, days: 4, priority: 35, business_value: 25 },
    Sample { name: "New shop in your neighborhood", product_type: "informational", channels: &["email", "mobile", "social"], reward: 0, difficulty: 0, days: 3, priority: 30, business_value: 20 },
];

/// Returns a pseudorandom number that depends only on the seed, the member and the purpose.
pub(super) fn draw(seed: u64, member: usize, purpose: &str) -> u64 {
    xxh3_64_with_seed(format!("{purpose} {member}").as_bytes(), seed)
}

/// Generates the profile of member `number`. One member in eight has no age and no income.
pub fn member(seed: u64, number: usize) -> Value {
    let is_known = !draw(seed, number, "told").is_multiple_of(8);
    let age = 18 + (draw(seed, number, "age a") % 26) + (draw(seed, number, "age b") % 26);
    let income = 30_000 + (draw(seed, number, "income a") % 46) * 1_000 + (draw(seed, number, "income b") % 46) * 1_000;
    let gender = ["F", "M", "M", "F", "O"][(draw(seed, number, "gender") % 5) as usize];
    let membership_years = 6 - draw(seed, number, "year") % 6;
    let tier = ["gold", "silver", "silver", "basic", "basic"][(draw(seed, number, "gold") % 5) as usize];
    let country = ["DE", "DE", "AT", "CH", "FR", "NL"][(draw(seed, number, "country") % 6) as usize];

    json!({
        "customerId": format!("member-{number}"),
        "attributes": {
            "age": if is_known { json!(age) } else { Value::Null },
            "income": if is_known { json!(income) } else { Value::Null },
            "gender": if is_known { json!(gender) } else { Value::Null },
            "membershipYears": membership_years,
            "tier": tier,
            "country": country,
        },
        "segments": if tier == "gold" { json!(["gold"]) } else { json!([]) },
    })
}

/// Generates the profiles of the demos' members.
pub fn members() -> Vec<Value> {
    (0..DEMO_MEMBERS).map(|number| member(DEMO_SEED, number)).collect()
}

/// Converts a JSON line with `id`, `age`, `gender`, `income` and `became_member_on` into a member's profile.
///
/// # Errors
/// When the line is not JSON, or lacks a valid `id` or `became_member_on`.
pub fn recorded_member(line: &str) -> anyhow::Result<Value> {
    let member: Value = serde_json::from_str(line)?;
    let since = member["became_member_on"]
        .as_str()
        .context("the field became_member_on must be a string such as \"20170715\"")?;
    let since = jiff::civil::Date::strptime("%Y%m%d", since)
        .context("the field became_member_on must be a date such as \"20170715\"")?;
    member["id"].as_str().filter(|id| !id.is_empty()).context("the field id must be a non-empty string")?;

    let age = member.get("age").filter(|age| age.as_u64() != Some(AGE_UNKNOWN));
    Ok(json!({
        "customerId": member["id"],
        "attributes": {"age": age, "income": member["income"], "gender": member["gender"],
                       "memberSince": since.to_string(), "membershipYears": 2019 - since.year()},
    }))
}

/// Loads the rewards program's catalog and these members' profiles into a node.
///
/// # Errors
/// When the node refuses a request.
pub async fn load(client: &Client, members: &[Value]) -> anyhow::Result<()> {
    let mut channels = Vec::new();
    for name in CHANNELS {
        channels.push((name, create(client, "channels", json!({"name": name, "channelType": name})).await?));
    }

    let category = create(
        client,
        "categories",
        json!({"name": "Rewards", "customFields": [
            {"name": "reward", "type": "number", "required": true}, {"name": "difficulty", "type": "number", "required": true},
            {"name": "headline", "type": "computed", "outputType": "text",
             "formula": "reward > 0 ? concat(\"Spend €\", difficulty, \", get €\", reward) : \"Just so you know\""}]}),
    )
    .await?;

    let mut offers = Vec::new();
    for sample in &OFFERS {
        let offer = create(
            client,
            "offers",
            json!({
                "name": sample.name, "status": "active", "categoryId": category, "productType": sample.product_type,
                "priority": sample.priority, "businessValue": sample.business_value, "revenueValue": sample.difficulty,
                "tags": [sample.product_type], "customFields": {"reward": sample.reward, "difficulty": sample.difficulty},
                "caps": [{"scope": "profile", "limit": 2, "per": {"hours": sample.days * 24}}],
                "budget": {"maxImpressions": 5_000},
            }),
        )
        .await?;

        for (channel, id) in channels.iter().filter(|(channel, _)| sample.channels.contains(channel)) {
            create(
                client,
                "creatives",
                json!({"name": format!("{} on {channel}", sample.name), "status": "active", "offerId": offer, "channelId": id,
                       "contentType": "text", "content": {"title": sample.name, "text": "{{headline}}"}, "personalization": ["headline"]}),
            )
            .await?;
        }
        offers.push(offer);
    }

    let rules = [
        ("Premium beans target incomes from €50,000", &offers[4], "income", "gte", json!(50_000)),
        ("Brunch includes prosecco, so it is for adults", &offers[1], "age", "gte", json!(18)),
        ("Brunch needs two years of membership", &offers[1], "membershipYears", "gte", json!(2)),
        ("Espresso is for new members", &offers[0], "membershipYears", "between", json!([0, 2])),
    ];
    for (name, offer, attribute, operator, value) in rules {
        let body = json!({"name": name, "ruleType": "attribute_condition", "scope": "offer", "scopeId": offer, "stage": "eligibility",
                          "config": {"attribute": attribute, "operator": operator, "value": value}});
        create(client, "qualification-rules", body).await?;
    }
    create(
        client,
        "qualification-rules",
        json!({"name": "Gold members see discounts first", "ruleType": "expression", "scope": "segment", "scopeId": "gold",
               "stage": "ranking", "config": {"expression": "offer.productType == 'discount'", "boost": 1.2}}),
    )
    .await?;

    create(
        client,
        "contact-policies",
        json!({"name": "Three contacts a day", "ruleType": "customer_total_cap", "scope": "global",
               "config": {"maxTotal": 3, "periodType": "daily"}}),
    )
    .await?;

    let flow = create(client, "decision-flows", json!({"key": "rewards", "name": "Rewards", "draftConfig": {
        "version": 2,
        "nodes": [
            {"id": "inventory", "type": "inventory", "phase": 1, "position": 0, "config": {"scope": "all"}},
            {"id": "creatives", "type": "match_creatives", "phase": 1, "position": 1, "config": {"requireCreative": true}},
            {"id": "qualify", "type": "qualify", "phase": 1, "position": 2, "config": {"mode": "all"}},
            {"id": "contact", "type": "contact_policy", "phase": 1, "position": 3, "config": {"mode": "all"}},
            {"id": "score", "type": "score", "phase": 2, "position": 4, "config": {"method": "formula", "formula": {
                "propensityWeight": 0.15, "relevanceWeight": 0.15, "impactWeight": 0.5, "emphasisWeight": 0.2}}},
            {"id": "rank", "type": "rank", "phase": 2, "position": 5, "config": {"method": "topN", "maxCandidates": 3}},
            {"id": "compute", "type": "compute", "phase": 3, "position": 6, "config": {}},
            {"id": "out", "type": "response", "phase": 3, "position": 7, "config": {"responseFormat": "standard"}}]}}))
    .await?;
    publish(client, &flow).await?;

    // A retry starts its call over, so each call must fit the time limit even in an unoptimized build on a busy machine.
    for batch in members.chunks(200) {
        import(client, "profiles", batch).await?;
    }
    Ok(())
}

/// Returns the request body for a customer's best offers on `channel`.
pub fn request(customer: &str, channel: &str) -> Value {
    json!({"customerId": customer, "channel": channel, "decisionFlowKey": "rewards"})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_the_same_for_the_same_seed_and_differ_for_another() {
        assert_eq!(member(1, 7), member(1, 7));
        assert!((0..20).any(|number| member(1, number) != member(2, number)));
    }

    #[test]
    fn recorded_members_become_profiles() {
        let line = r#"{"gender": "F", "age": 55, "id": "m1", "became_member_on": "20170715", "income": 112000}"#;
        let member = recorded_member(line).unwrap();
        assert_eq!(member["attributes"]["memberSince"], "2017-07-15");
        assert_eq!((&member["customerId"], &member["attributes"]["membershipYears"]), (&json!("m1"), &json!(2)));
        assert_eq!(member["attributes"]["age"], 55);
        assert!(recorded_member(&line.replace("55", "118")).unwrap()["attributes"]["age"].is_null());
        assert!(recorded_member("{}").is_err());
    }

    #[test]
    fn about_one_member_in_eight_has_no_income() {
        let unknown = (0..8_000).filter(|number| member(3, *number)["attributes"]["income"].is_null()).count();
        assert!((850..1_150).contains(&unknown), "{unknown}");
    }
}
