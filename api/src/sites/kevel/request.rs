//! Checks the members of a decision request. Proffer honors a member that can narrow the choice of ads, or refuses it.

use std::collections::BTreeSet;

use proffer_engine::fields::fault::{Faults, abbreviate};
use proffer_engine::value::Value;

use crate::limits::{EXCLUDES_MAX, NAME_BYTES_MAX, PROPOSITIONS_MAX};
use crate::problem::Problem;
use crate::sites::json::{Lenient, members};
use crate::wire::field::{PLACEHOLDER_ID, is_placeholder};

/// The members of a request that rules read as `context.*`.
pub(super) const FACTS: [&str; 8] =
    ["keywords", "url", "referrer", "searchTerm", "ip", "deviceID", "intendedLatitude", "intendedLongitude"];

/// The other members of a request that Proffer honors.
const OF_REQUEST: [&str; 6] = ["placements", "user", "blockedCreatives", "consent", "notrack", "enableBotFiltering"];

/// The members of a placement that Proffer honors.
const OF_PLACEMENT: [&str; 9] =
    ["divName", "networkId", "siteId", "adTypes", "zoneIds", "count", "properties", "clickUrl", "eventIds"];

/// Request and placement members that Proffer ignores. They only ask for details, tune Kevel's auction or disable
/// filters.
const WITHOUT_EFFECT: [&str; 10] = [
    "includePricingData",
    "includeMatchedPoints",
    "enableUserDBIP",
    "parallel",
    "time",
    "proportionality",
    "ecpmPartition",
    "ecpmPartitions",
    "eventMultiplier",
    "skipFilters",
];

/// Returns the name of a placement in the answer.
pub(super) fn div_name(index: usize, placement: &Value) -> String {
    placement.at("divName").as_id().map_or_else(|| format!("div{index}"), |name| name.to_string())
}

/// Validates a Kevel decision request. A placeholder as `user.key` is an error only if the caller has an API key.
///
/// # Errors
/// 400, with a pointer to each member that Proffer cannot honor.
pub(super) fn check(body: &Value, has_key: bool) -> Result<(), Problem> {
    let placements = body.at("placements").items();
    let mut faults = Faults::new();
    if !(1..=PROPOSITIONS_MAX as usize).contains(&placements.len()) {
        return Err(Problem::invalid("/placements", format!("must have 1 to {PROPOSITIONS_MAX} items")));
    }

    refuse_others(body, &[&OF_REQUEST, &FACTS, &WITHOUT_EFFECT], &mut faults);
    if has_key && body.at("user").at("key").as_text().is_some_and(|key| !key.is_empty() && is_placeholder(key)) {
        faults.within("user", |faults| faults.add_at("key", PLACEHOLDER_ID));
    }

    let is_flag = |value: &Value| matches!(value, Value::Bool(_));
    let is_object = |value: &Value| value.as_map().is_some();
    let are_ids = |ids: &Value| {
        ids.as_list().is_some_and(|ids| ids.len() <= EXCLUDES_MAX && ids.iter().all(|id| id.as_whole().is_some()))
    };

    require(body, "blockedCreatives", are_ids, &format!("a list of at most {EXCLUDES_MAX} whole numbers"), &mut faults);
    require(body, "notrack", is_flag, "true or false", &mut faults);
    require(body, "enableBotFiltering", is_flag, "true or false", &mut faults);

    for (object, known) in [("consent", &["gdpr"][..]), ("user", &["key", "group"])] {
        require(body, object, is_object, "an object", &mut faults);
        // Here `false` can be a refusal, so only null counts as unset.
        for (name, _) in members(body.at(object)).filter(|(name, value)| !value.is_null() && !known.contains(name)) {
            let message = format!("is not supported; {object} accepts only {}", known.join(" and "));
            faults.within(object, |faults| faults.add_at(&abbreviate(name, NAME_BYTES_MAX), message));
        }
    }
    faults.within("consent", |faults| require(body.at("consent"), "gdpr", is_flag, "true or false", faults));

    let network = super::network(body).ok();
    let mut names = BTreeSet::new();
    for (index, placement) in placements.iter().enumerate() {
        faults.within("placements", |faults| {
            faults.within(&index.to_string(), |faults| {
                refuse_others(placement, &[&OF_PLACEMENT, &WITHOUT_EFFECT], faults);
                require(placement, "count", |count| count.as_whole() > Some(0), "a whole number above 0", faults);
                require(placement, "properties", is_object, "an object", faults);
                require(placement, "networkId", |id| id.as_id() == network, "the same in all placements", faults);
                if !names.insert(div_name(index, placement)) {
                    faults.add_at("divName", "must be unique, but an earlier placement has the same name");
                }
            });
        });
    }

    if faults.is_empty() { Ok(()) } else { Err(Problem::Invalid(faults.into_vec())) }
}

/// Adds a fault if the member `name` is given and is not valid.
fn require(object: &Value, name: &str, is_valid: impl Fn(&Value) -> bool, expected: &str, faults: &mut Faults) {
    if !object.at(name).is_null() && !is_valid(object.at(name)) {
        faults.add_at(name, format!("must be {expected}"));
    }
}

/// Adds a fault for each member that has a value and is in none of the `known` lists.
fn refuse_others(object: &Value, known: &[&[&str]], faults: &mut Faults) {
    for (name, value) in members(object) {
        let is_unset = match value {
            Value::Null => true,
            Value::Bool(is_set) => !is_set,
            Value::Number(number) => *number == 0.0,
            Value::Text(text) => text.is_empty(),
            Value::List(items) => items.is_empty(),
            Value::Map(members) => members.is_empty(),
        };
        if !is_unset && !known.iter().any(|list| list.contains(&name)) {
            faults.add_at(
                &abbreviate(name, NAME_BYTES_MAX),
                "is not supported; remove it, and narrow the choice with the site's slots or with rules on properties",
            );
        }
    }
}
