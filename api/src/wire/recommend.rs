//! Bodies of `recommend`, `decisions` and `simulate`.

use bincode::{Decode, Encode};
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;
use proffer_engine::fields::shape::Shape;
use proffer_engine::model::flow::Arbitration;
use proffer_engine::record;
use proffer_engine::value::Value;

use crate::wire::field::{Customer, Facts, Limit, Name, NamedValues, Names};

record! {
    /// A decision request. `recommend` accepts placements as slots, `decisions` activities, and `simulate` either.
    pub struct Recommend {
        /// The customer to decide for.
        pub customer_id: Customer => "customerId",
        /// The channel, by name.
        pub channel: Option<Name> => "channel" = None,
        /// The channel, by id.
        pub channel_id: Option<Name> => "channelId" = None,
        /// A single placement to fill.
        pub placement: Option<NameOr<PlacementSlot>> => "placement" = None,
        /// The placements to fill, in the order of the response.
        pub placements: Vec<NameOr<PlacementSlot>> => "placements" = Vec::new(),
        /// The activities to fill, in the order of the response.
        pub activities: Vec<NameOr<ActivitySlot>> => "activities" = Vec::new(),
        /// Key of the decision flow to use.
        pub decision_flow_key: Option<Name> => "decisionFlowKey" = None,
        /// Maximum number of offers in the response.
        pub limit: Option<Limit> => "limit" = None,
        /// Values of this request, which rules read as `attributes.*`.
        pub attributes: Facts => "attributes" = Facts::default(),
        /// The context of this request, which rules read as `context.*`.
        pub context: Facts => "context" = Facts::default(),
        /// Segments that apply to this request in addition to those of the profile.
        pub segments: Names => "segments" = Names::default(),
        /// Offers not to propose, by id or exact name.
        pub exclude_offers: Names => "excludeOffers" = Names::default(),
        /// Creatives not to show, by id or exact name.
        pub exclude_creatives: Names => "excludeCreatives" = Names::default(),
        /// The id of the customer's session in the channel, which rules read as `context.sessionId`.
        pub session_id: Option<Name> => "sessionId" = None,
        /// The customer's locale, which rules read as `context.locale`.
        pub locale: Option<Name> => "locale" = None,
        /// The customer's currency, which rules read as `context.currency`.
        pub currency: Option<Name> => "currency" = None,
        /// Allows one offer to fill several slots.
        pub allow_duplicates: bool => "allowDuplicates" = false,
        /// Controls how slots share offers. If null, the flow's setting applies.
        pub arbitration: Option<Arbitration> => "arbitration" = None,
        /// The `recommendationId` of an earlier decision. The units that it reserved for unshown offers are released.
        pub supersedes: Option<String> => "supersedes" = None,
        /// Identifies a page view or visit. For 30 minutes, a customer's calls with the same key get different offers.
        pub page_key: Option<Name> => "pageKey" = None,
        /// For `simulate` only: the decision time, as ISO 8601 or `tomorrow-09:00`. The default zone is the tenant's.
        pub at: Option<Name> => "at" = None,
        /// For `simulate` only: attributes that override the profile's for this call. Null removes an attribute.
        pub assume: NamedValues => "assume" = NamedValues::default(),
        /// Adds the reason why each removed offer was left out.
        pub explain: bool => "explain" = false,
        /// Adds a funnel for each slot: the number of offers left after each stage.
        pub debug: bool => "debug" = false,
        /// Adds a trace, with which the decision can be replayed.
        pub trace: bool => "trace" = false,
    }
}

impl Recommend {
    /// Returns the profile attributes that a simulation assumes.
    pub fn assumed(&self) -> Vec<(String, Value)> {
        self.assume.0.iter().map(|(name, value)| (name.to_string(), value.clone())).collect()
    }
}

record! {
    /// A slot to fill, named by a placement.
    pub struct PlacementSlot {
        /// The placement's key or id.
        pub name: Name => "placement",
        /// Maximum number of offers in the slot. Defaults to 1.
        pub limit: Option<Limit> => "limit" = None,
    }
}

impl From<Name> for PlacementSlot {
    fn from(name: Name) -> Self {
        PlacementSlot { name, limit: None }
    }
}

record! {
    /// A slot to fill, named by an activity.
    pub struct ActivitySlot {
        /// The activity's key or id.
        pub name: Name => "activity",
        /// Maximum number of offers in the slot. Defaults to 1.
        pub limit: Option<Limit> => "limit" = None,
    }
}

impl From<Name> for ActivitySlot {
    fn from(name: Name) -> Self {
        ActivitySlot { name, limit: None }
    }
}

/// An object that a request may shorten to its name: `"hero"` stands for `{"placement": "hero"}`.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct NameOr<T>(pub T);

impl<T: Field + From<Name>> Field for NameOr<T> {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        match value {
            Value::Map(_) => T::read(value, faults).map(NameOr),
            _ => Name::read(value, faults).map(|name| NameOr(name.into())),
        }
    }

    fn write(&self) -> Value {
        self.0.write()
    }

    fn shape() -> Shape {
        Shape::Either(vec![Name::shape(), T::shape()])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::value;

    fn faults_of(text: &str) -> Vec<String> {
        let mut faults = Faults::new();
        assert_eq!(Recommend::read(&value::read(text.as_bytes()).unwrap(), &mut faults), None);
        faults.into_vec().into_iter().map(|fault| fault.pointer).collect()
    }

    #[test]
    fn every_fault_of_a_body_is_found_at_once() {
        let text = r#"{"customerId": "", "limit": 51, "placements": ["", {"placement": 3, "limit": 0, "x": 1}],
            "attributes": [], "segments": [1], "arbitration": "best", "color": "red"}"#;
        let mut found = faults_of(text);
        found.sort();
        assert_eq!(
            found,
            [
                "/arbitration",
                "/attributes",
                "/color",
                "/customerId",
                "/limit",
                "/placements/0",
                "/placements/1/limit",
                "/placements/1/placement",
                "/placements/1/x",
                "/segments/0",
            ]
        );
    }

    #[test]
    fn a_customer_id_has_at_most_256_bytes() {
        let body = |length: usize| format!(r#"{{"customerId": "{}"}}"#, "x".repeat(length));
        assert_eq!(faults_of(&body(257)), ["/customerId"]);
        let whole = value::read(body(256).as_bytes()).unwrap();
        assert!(Recommend::read(&whole, &mut Faults::new()).is_some());
    }

    #[test]
    fn a_body_reads_back_as_written() {
        let text = r#"{"customerId": "c", "channel": "web", "placements": ["a", {"placement": "b", "limit": 2}],
            "attributes": {"x": 1}, "segments": ["vip"], "limit": 3}"#;
        let body = Recommend::read(&value::read(text.as_bytes()).unwrap(), &mut Faults::new()).unwrap();
        assert_eq!(Recommend::read(&body.write(), &mut Faults::new()), Some(body));
    }
}
