//! Activities (decision scopes): collection + placement + fallback offer (+ flow).

use crate::fields::record::record;
use crate::model::{Ref, Status};

record! {
    /// "Fill this slot".
    pub struct Activity {
        /// Display name.
        pub name: String => "name",
        /// Free text.
        pub description: String => "description" = String::new(),
        /// An inactive activity's slot stays empty.
        pub status: Status => "status" = Status::Active,
        /// The key that requests use; default: slug of the name; unique in the tenant.
        pub key: Option<String> => "key" = None,
        /// Offers that compete.
        pub collection_id: Ref => "collectionId",
        /// The placement that the winning offer fills.
        pub placement_id: Ref => "placementId",
        /// The offer shown when no offer qualifies.
        pub fallback_offer_id: Ref => "fallbackOfferId",
        /// Flow that decides, by key.
        pub decision_flow_key: Option<String> => "decisionFlowKey" = None,
    }
}
