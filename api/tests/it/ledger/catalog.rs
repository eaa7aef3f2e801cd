//! The catalog that the naive ledger assumes, and the edits of it that must change no number.

use proffer_oracle::ledger::{BIKE, CONTACT_LIMIT, COST_PER_ACTION, KIT, OFFERS, Offer};
use serde_json::{Value, json};

use super::pages::{PROTOCOLS, Protocol, ad_type};

/// The offer that pages get instead of none. Its numbers are not compared.
pub const FALLBACK: &str = "hello";
pub const METRICS: [&str; 5] = ["views", "clicks", "orders", "spent", "donated"];

/// A write that has an inverse.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Edit {
    RenameOffer(Offer),
    RenameCaps(Offer),
    RaiseCaps(Offer),
    RaiseBudget(Offer),
    PauseMetric(&'static str),
    MakeMetricWeekly(&'static str),
    PauseOffer(Offer),
    /// Turns a sum into a maximum.
    TakeMaximum(&'static str),
}

impl Edit {
    /// Returns true if the edit would change decisions, so that its inverse must follow at once.
    pub fn is_brief(self) -> bool {
        matches!(self, Edit::PauseOffer(_))
    }

    /// Returns true if the edit may be refused because it needs an unknown past.
    pub fn may_need_restart(self) -> bool {
        matches!(self, Edit::MakeMetricWeekly(_))
    }

    /// Returns the path of the edited entity.
    pub fn path(self) -> String {
        match self {
            Edit::PauseMetric(name) | Edit::MakeMetricWeekly(name) | Edit::TakeMaximum(name) => {
                format!("/api/v1/behavioral-metrics/{name}")
            }
            Edit::RenameOffer(id)
            | Edit::RenameCaps(id)
            | Edit::RaiseCaps(id)
            | Edit::RaiseBudget(id)
            | Edit::PauseOffer(id) => format!("/api/v1/offers/{id}"),
        }
    }

    /// Returns the bodies of the edit and of its inverse, for the entity as it is `stored`.
    pub fn bodies(self, stored: &Value) -> [Value; 2] {
        let mut edited = stored.clone();
        let field = match self {
            Edit::RenameOffer(_) => "name",
            Edit::RenameCaps(_) | Edit::RaiseCaps(_) => "caps",
            Edit::TakeMaximum(_) => "aggregation",
            Edit::RaiseBudget(_) => "budget",
            Edit::PauseMetric(_) | Edit::PauseOffer(_) => "status",
            Edit::MakeMetricWeekly(_) => "per",
        };

        let value = &mut edited[field];
        let rename = |name: &mut Value| *name = json!(format!("{}2", name.as_str().unwrap()));
        match self {
            Edit::RenameOffer(_) => rename(value),
            Edit::RenameCaps(_) => value.as_array_mut().unwrap().iter_mut().for_each(|cap| rename(&mut cap["key"])),
            Edit::RaiseCaps(_) => value.as_array_mut().unwrap().iter_mut().for_each(|cap| cap["limit"] = json!(2_000)),
            Edit::TakeMaximum(_) => *value = json!("max"),
            Edit::RaiseBudget(_) => value["maxDailyBudget"] = json!(2_000_000),
            Edit::PauseMetric(_) | Edit::PauseOffer(_) => *value = json!("paused"),
            Edit::MakeMetricWeekly(_) => *value = json!("week"),
        }
        [json!({field: value}), json!({field: stored[field]})]
    }
}

/// Returns a site with one slot for each offer, and without rate limits.
fn site(protocol: Protocol) -> Value {
    let slot = |offer| json!({"activityId": offer, "adType": (protocol == Protocol::Kevel).then(|| ad_type(offer))});
    let events = ["Promotion Viewed", "Promotion Clicked", "Order Completed", "Donated"];
    json!({
        "name": protocol.kind(), "kind": protocol.kind(), "siteKey": protocol.site_key(), "slots": OFFERS.map(slot),
        "orgId": (protocol == Protocol::Alloy).then_some("ABC@AdobeOrg"),
        "trackedEvents": events.map(|event| json!({"event": event})),
        "callsPerSecond": 0, "callsPerSecondPerAddress": 0,
    })
}

/// Returns an offer whose caps and budget count everything, and are never reached.
fn offer(id: Offer, paid_outcome: &str) -> Value {
    let cap = |outcome: &str| json!({"key": outcome, "scope": "profile", "limit": 1000, "countOn": outcome});
    let nonrefundable = json!({"key": "nonrefundable", "scope": "profile", "limit": 1000, "countOn": "conversion", "returnOnRefund": false});
    json!({
        "id": id, "name": id, "status": "active",
        "caps": [cap("impression"), cap("click"), cap("conversion"), cap("redemption"), nonrefundable],
        "budget": {"maxDailyBudget": 1_000_000, "costPerAction": COST_PER_ACTION, "countOn": paid_outcome},
    })
}

/// Returns the catalog that the naive ledger assumes. The flow `test` applies no policy, so it always chooses an offer.
pub fn catalog() -> Value {
    let pools =
        OFFERS.map(|id| json!({"name": id, "offerId": id, "kind": "shared", "code": id, "terms": {"percent": 20}}));
    let flow = json!({
        "version": 2,
        "nodes": [{"id": "all", "type": "inventory", "phase": 1, "position": 0, "config": {}}],
        "flowConfig": {"experiment": {"enabled": true, "key": "test", "holdoutPercent": 50, "controlGroupAction": "no_offers"}},
    });
    let fallback = json!({"id": FALLBACK, "name": FALLBACK, "status": "active", "kind": "fallback"});
    let creative = |id| json!({"name": id, "offerId": id, "channelId": "web", "status": "active", "content": id});
    let activity = |id| json!({"name": id, "collectionId": id, "placementId": "hero", "fallbackOfferId": FALLBACK, "decisionFlowKey": "test"});
    let creatives = [BIKE, KIT, FALLBACK].map(creative);

    json!({
        "channels": [{"name": "web"}],
        "placements": [{"name": "hero", "channelId": "web"}],
        "creatives": creatives,
        "collections": OFFERS.map(|id| json!({"name": id, "offerIds": [id]})),
        "activities": OFFERS.map(activity),
        "sites": PROTOCOLS.map(site),
        "offers": [offer(BIKE, "impression"), offer(KIT, "conversion"), fallback],
        "code-pools": pools,
        "decision-flows": [{"key": "test", "name": "Test", "draftConfig": flow}],
        "contact-policies": [
            {"name": "Total", "ruleType": "customer_total_cap", "config": {"maxTotal": CONTACT_LIMIT, "periodType": "alltime"}},
            {"name": "Clicked", "ruleType": "outcome_based",
                "config": {"outcomes": ["click"], "lookbackDays": 365, "action": "suppress_offer"}},
        ],
        "behavioral-metrics": [
            {"name": "views", "outcomes": ["impression"]},
            {"name": "clicks", "outcomes": ["click"]},
            {"name": "orders", "outcomes": ["conversion"], "events": ["Order Completed"]},
            {"name": "spent", "aggregation": "sum", "outcomes": ["conversion"], "events": ["Order Completed"]},
            {"name": "donated", "aggregation": "sum", "events": ["Donated"]},
        ],
    })
}
