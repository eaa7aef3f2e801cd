//! Bodies of `POST /adobe/decisions`: the shape of Adobe's decisioning API, for clients that were written for it.

use std::collections::BTreeMap;

use proffer_engine::decide::request::Duplicates;
use proffer_engine::fields::fault::Faults;
use proffer_engine::value::Value;
use proffer_engine::{bounded, choice, record};
use serde::Serialize;

use crate::limits::{ADOBE_ITEMS_MAX, PROPOSITION_REQUESTS_MAX};
use crate::wire::answer::{Content, RemovedEntry};
use crate::wire::field::{Customer, Facts, Name};
use crate::wire::value::Number;

record! {
    /// A decision request in the format of Adobe's decisioning API.
    pub struct AdobeRequest {
        /// The 1 to 30 slots to fill, in the order of the response.
        pub proposition_requests: Vec<PropositionRequest> => "xdm:propositionRequests",
        /// The customer to decide for. The list must have exactly one item.
        pub profiles: Vec<AdobeProfile> => "xdm:profiles",
        /// Controls where the same offer may appear twice.
        pub allow_duplicates: AllowDuplicates => "xdm:allowDuplicatePropositions" = AllowDuplicates::default(),
        /// Controls which details of the propositions are returned.
        pub response_format: ResponseFormat => "xdm:responseFormat" = ResponseFormat::default(),
        /// Simulates the decision: nothing is reserved or recorded.
        pub dry_run: bool => "xdm:dryRun" = false,
        /// Adobe's merge policy. Proffer keeps one profile for each customer, so the value is accepted and ignored.
        pub merge_policy: Option<Value> => "xdm:mergePolicy" = None,
    }
}

record! {
    /// A slot to fill: an activity in a placement.
    pub struct PropositionRequest {
        /// The activity, by id or key.
        pub activity_id: Name => "xdm:activityId",
        /// The activity's placement, by id or key.
        pub placement_id: Name => "xdm:placementId",
        /// Maximum number of offers in the slot.
        pub item_count: ItemCount => "xdm:itemCount" = ItemCount(1),
    }
}

record! {
    /// The customer to decide for, with the context of the request.
    pub struct AdobeProfile {
        /// The customer's identities, by namespace.
        pub identity_map: BTreeMap<String, Vec<Identity>> => "xdm:identityMap",
        /// An idempotency key: a retry with the same id and body gets the same response, and reserves nothing more.
        pub decision_request_id: Option<Name> => "xdm:decisionRequestId" = None,
        /// Values that rules read as `context.*`, in one or more parts.
        pub context_data: Vec<ContextData> => "xdm:contextData" = Vec::new(),
    }
}

record! {
    /// A customer's id in a namespace.
    pub struct Identity {
        /// The customer's id.
        pub id: Customer => "xdm:id",
        /// True if this is the identity to use when the customer has several.
        pub primary: bool => "xdm:primary" = false,
    }
}

record! {
    /// A part of the request's context.
    pub struct ContextData {
        /// A label for the context data. Proffer ignores it.
        pub kind: Option<Name> => "@type" = None,
        /// The context values by name. The prefix `xdm:` is removed from names.
        pub data: Facts => "xdm:data",
    }
}

record! {
    /// Controls where the same offer may appear twice.
    #[derive(Default)]
    pub struct AllowDuplicates {
        /// Allows the same offer in slots of different activities.
        pub across_activities: bool => "xdm:acrossActivities" = false,
        /// Allows the same offer in slots of different placements.
        pub across_placements: bool => "xdm:acrossPlacements" = false,
    }
}

record! {
    /// Controls which details of the propositions are returned.
    pub struct ResponseFormat {
        /// Includes the content of each offer's creative.
        pub include_content: bool => "xdm:includeContent" = true,
        /// Selects additional metadata of activities, offers and placements.
        pub include_metadata: Metadata => "xdm:includeMetadata" = Metadata::default(),
    }
}

record! {
    /// Additional metadata to return, by kind of object.
    #[derive(Default)]
    pub struct Metadata {
        /// Metadata to return for activities.
        pub activity: Vec<ActivityDetail> => "xdm:activity" = Vec::new(),
        /// Metadata to return for offers.
        pub option: Vec<OptionDetail> => "xdm:option" = Vec::new(),
        /// Metadata to return for placements.
        pub placement: Vec<PlacementDetail> => "xdm:placement" = Vec::new(),
    }
}

choice! {
    /// Metadata that can be returned for an activity.
    pub enum ActivityDetail {
        /// The activity's name.
        Name => "name",
    }
}

choice! {
    /// Metadata that can be returned for an offer.
    pub enum OptionDetail {
        /// The offer's name.
        Name => "name",
        /// The offer's custom fields.
        Characteristics => "characteristics",
    }
}

choice! {
    /// Metadata that can be returned for a placement.
    pub enum PlacementDetail {
        /// The placement's name.
        Name => "name",
        /// The name of the placement's channel.
        Channel => "channel",
    }
}

bounded! {
    /// The maximum number of offers in a slot (`xdm:itemCount`), from 1 to 30.
    pub struct ItemCount(u32): 1..=ADOBE_ITEMS_MAX;
}

impl Default for ResponseFormat {
    fn default() -> Self {
        ResponseFormat { include_content: true, include_metadata: Metadata::default() }
    }
}

impl AllowDuplicates {
    /// Converts the flags to the engine's setting. An activity has one placement, so slots of different placements also
    /// have different activities.
    pub fn duplicates(&self) -> Duplicates {
        match (self.across_activities, self.across_placements) {
            (false, _) => Duplicates::Never,
            (true, false) => Duplicates::WithinPlacement,
            (true, true) => Duplicates::Anywhere,
        }
    }
}

impl AdobeRequest {
    /// Checks the constraints that span the request's fields, and adds violations to `faults`.
    pub fn check(&self, faults: &mut Faults) {
        if !(1..=PROPOSITION_REQUESTS_MAX).contains(&self.proposition_requests.len()) {
            let message = format!("must have 1 to {PROPOSITION_REQUESTS_MAX} items");
            faults.add_at("xdm:propositionRequests", message);
        }
        match &self.profiles[..] {
            [profile] => faults.within("xdm:profiles", |faults| faults.within("0", |faults| profile.check(faults))),
            _ => faults.add_at("xdm:profiles", "must have exactly one item"),
        }
    }
}

impl AdobeProfile {
    /// Returns the customer id: the primary identity, or else the first identity in the alphabetically first namespace.
    pub fn customer(&self) -> Option<&Customer> {
        let all = || self.identity_map.values().flatten();
        all().find(|identity| identity.primary).or_else(|| all().next()).map(|identity| &identity.id)
    }

    /// Returns the values that rules read as `context.*`.
    pub fn context(&self) -> BTreeMap<&str, &Value> {
        let all = self.context_data.iter().flat_map(|part| &part.data.0);
        all.map(|(name, value)| (name.strip_prefix("xdm:").unwrap_or(name), value)).collect()
    }

    fn check(&self, faults: &mut Faults) {
        let primary = self.identity_map.values().flatten().filter(|identity| identity.primary).count();
        if self.customer().is_none() {
            faults.add_at("xdm:identityMap", "must contain at least one identity");
        } else if primary > 1 {
            faults.add_at("xdm:identityMap", "must have at most one primary identity");
        }
        if self.context().len() < self.context_data.iter().map(|part| part.data.0.len()).sum() {
            faults.add_at("xdm:contextData", "must not contain the same field more than once");
        }
    }
}

/// A decision in the format of Adobe's decisioning API.
#[derive(Debug, schemars::JsonSchema, Serialize)]
pub struct AdobeAnswer<'a> {
    /// The id that Proffer calls `recommendationId`; null in a dry run.
    #[serde(rename = "xdm:propositionId")]
    pub proposition_id: Option<&'a str>,
    /// One entry for each requested slot, in the order of the request.
    #[serde(rename = "xdm:propositions")]
    pub propositions: Vec<AdobeProposition<'a>>,
    /// Time of the decision, in milliseconds since 1970.
    #[serde(rename = "ode:createDate")]
    pub created: i64,
    /// True if this response to a retry omits offers that may no longer be shown.
    #[serde(rename = "proffer:excluded", skip_serializing_if = "std::ops::Not::not")]
    pub excluded: bool,
    /// The offers that this response to a retry omits, each with its reason.
    #[serde(rename = "proffer:withdrawn", skip_serializing_if = "Vec::is_empty")]
    pub withdrawn: Vec<RemovedEntry<'a>>,
}

/// The result for one slot: the chosen offers, or the fallback offer.
#[derive(Debug, schemars::JsonSchema, Serialize)]
pub struct AdobeProposition<'a> {
    /// The slot's activity.
    #[serde(rename = "xdm:activity")]
    pub activity: Thing<'a>,
    /// The slot's placement.
    #[serde(rename = "xdm:placement")]
    pub placement: Thing<'a>,
    /// The chosen offers, best first. Empty if not even the fallback offer may be shown.
    #[serde(rename = "xdm:options", skip_serializing_if = "Option::is_none")]
    pub options: Option<Vec<Chosen<'a>>>,
    /// The activity's fallback offer, if the customer qualifies for no other.
    #[serde(rename = "xdm:fallback", skip_serializing_if = "Option::is_none")]
    pub fallback: Option<Chosen<'a>>,
}

/// An activity, placement or offer, with the requested metadata.
#[derive(Debug, schemars::JsonSchema, Serialize)]
pub struct Thing<'a> {
    /// The entity's id.
    #[serde(rename = "xdm:id")]
    pub id: &'a str,
    /// The entity's revision.
    #[serde(rename = "repo:etag")]
    pub etag: u64,
    /// The entity's name, if requested.
    #[serde(rename = "xdm:name", skip_serializing_if = "Option::is_none")]
    pub name: Option<&'a str>,
    /// The name of a placement's channel, if requested.
    #[serde(rename = "xdm:channel", skip_serializing_if = "Option::is_none")]
    pub channel: Option<&'a str>,
}

/// An offer that the decision chose for a slot.
#[derive(Debug, schemars::JsonSchema, Serialize)]
pub struct Chosen<'a> {
    /// The offer's id and metadata.
    #[serde(flatten)]
    pub offer: Thing<'a>,
    /// The content type of the offer's creative.
    #[serde(rename = "@type", skip_serializing_if = "Option::is_none")]
    pub content_type: Option<&'a str>,
    /// The content of the offer's creative.
    #[serde(rename = "xdm:content", skip_serializing_if = "Option::is_none")]
    pub content: Option<Content<'a>>,
    /// The rank that identifies this offer in `respond`.
    #[serde(rename = "proffer:rank")]
    pub rank: u16,
    /// The offer's score. Omitted for a fallback.
    #[serde(rename = "xdm:score", skip_serializing_if = "Option::is_none")]
    pub score: Option<Number>,
    /// The offer's custom fields, if requested.
    #[serde(rename = "xdm:characteristics", skip_serializing_if = "Option::is_none")]
    pub characteristics: Option<BTreeMap<&'a str, crate::wire::value::Json<'a>>>,
}

#[cfg(test)]
mod tests {
    use proffer_engine::fields::record::Field;

    use super::*;
    use crate::wire::value;

    fn faults_of(text: &str) -> Vec<String> {
        let mut faults = Faults::new();
        if let Some(read) = AdobeRequest::read(&value::read(text.as_bytes()).unwrap(), &mut faults) {
            read.check(&mut faults);
        }
        faults.into_vec().into_iter().map(|fault| fault.pointer).collect()
    }

    fn profile(text: &str) -> AdobeProfile {
        AdobeProfile::read(&value::read(text.as_bytes()).unwrap(), &mut Faults::new()).unwrap()
    }

    #[test]
    fn every_fault_of_a_body_is_found_at_once() {
        let text = r#"{"xdm:propositionRequests": [{"xdm:activityId": "a", "xdm:itemCount": 31}],
            "xdm:profiles": [{"xdm:identityMap": {"Email": [{"xdm:id": ""}]}, "xdm:contextData": [{"xdm:data": 1}]}],
            "xdm:responseFormat": {"xdm:includeMetadata": {"xdm:option": ["color"]}}, "xdm:color": 1}"#;
        let mut found = faults_of(text);
        found.sort();
        assert_eq!(
            found,
            [
                "/xdm:color",
                "/xdm:profiles/0/xdm:contextData/0/xdm:data",
                "/xdm:profiles/0/xdm:identityMap/Email/0/xdm:id",
                "/xdm:propositionRequests/0/xdm:itemCount",
                "/xdm:propositionRequests/0/xdm:placementId",
                "/xdm:responseFormat/xdm:includeMetadata/xdm:option/0",
            ]
        );
    }

    #[test]
    fn a_request_has_slots_one_customer_and_a_context_without_doubles() {
        assert_eq!(
            faults_of(r#"{"xdm:propositionRequests": [], "xdm:profiles": []}"#),
            ["/xdm:propositionRequests", "/xdm:profiles"]
        );
        let slot = r#"{"xdm:activityId": "a", "xdm:placementId": "p"}"#;
        let slots = vec![slot; 31].join(",");
        let one = r#"{"xdm:identityMap": {}, "xdm:contextData": [{"xdm:data": {"a": 1}}, {"xdm:data": {"xdm:a": 2}}]}"#;
        assert_eq!(
            faults_of(&format!(r#"{{"xdm:propositionRequests": [{slots}], "xdm:profiles": [{one}]}}"#)),
            ["/xdm:propositionRequests", "/xdm:profiles/0/xdm:identityMap", "/xdm:profiles/0/xdm:contextData"]
        );
        let two = r#"{"xdm:identityMap": {"A": [{"xdm:id": "1", "xdm:primary": true}, {"xdm:id": "2", "xdm:primary": true}]}}"#;
        assert_eq!(
            faults_of(&format!(r#"{{"xdm:propositionRequests": [{slot}], "xdm:profiles": [{two}]}}"#)),
            ["/xdm:profiles/0/xdm:identityMap"]
        );
    }

    #[test]
    fn the_customer_is_the_primary_identity_else_the_first() {
        let both = |primary: &str| {
            let text = format!(
                r#"{{"xdm:identityMap": {{"Mail": [{{"xdm:id": "m"{primary}}}], "Crm": [{{"xdm:id": "c"}}, {{"xdm:id": "d"}}]}}}}"#
            );
            profile(&text).customer().unwrap().0.to_string()
        };
        assert_eq!((both(""), both(r#", "xdm:primary": true"#)), ("c".to_owned(), "m".to_owned()));
    }

    #[test]
    fn flags_say_where_an_offer_may_stand_twice() {
        let flags = |across_activities, across_placements| {
            AllowDuplicates { across_activities, across_placements }.duplicates()
        };
        assert_eq!(flags(false, false), Duplicates::Never);
        assert_eq!(flags(false, true), Duplicates::Never);
        assert_eq!(flags(true, false), Duplicates::WithinPlacement);
        assert_eq!(flags(true, true), Duplicates::Anywhere);
    }
}
