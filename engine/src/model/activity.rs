//! Activities (decision scopes), which combine a collection, a placement, a fallback offer and optionally a flow.

use crate::fields::record::record;
use crate::fields::shape::Limit::Key;
use crate::model::{Ref, Status};

record! {
    /// A named slot that a request can ask to fill with an offer from a collection.
    pub struct Activity {
        /// Display name.
        pub name: String => "name",
        /// Notes for your team. Decisions do not use them.
        pub description: String => "description" = String::new(),
        /// An inactive activity's slot stays empty.
        pub status: Status => "status" = Status::Active,
        /// The unique key by which requests refer to the activity. Default: derived from the name.
        pub key: Option<String> => "key" = None; Key,
        /// The collection whose offers compete for the slot.
        pub collection_id: Ref => "collectionId",
        /// The placement that the winning offer fills.
        pub placement_id: Ref => "placementId",
        /// The offer shown when no offer qualifies.
        pub fallback_offer_id: Ref => "fallbackOfferId",
        /// The key of the flow that decides for this activity.
        pub decision_flow_key: Option<String> => "decisionFlowKey" = None,
    }
}
