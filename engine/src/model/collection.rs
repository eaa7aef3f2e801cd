//! Collections: filters over the inventory of general offers.

use crate::fields::record::record;
use crate::model::{Ref, Status};

record! {
    /// A set of general offers, selected by tags or listed explicitly. Without tags or a list, it holds every general
    /// offer.
    pub struct Collection {
        /// Display name, unique in the tenant.
        pub name: String => "name",
        /// Notes for your team. Decisions do not use them.
        pub description: String => "description" = String::new(),
        /// An inactive collection is empty.
        pub status: Status => "status" = Status::Active,
        /// An offer must have all of these tags.
        pub all_of: Vec<String> => "allOf" = Vec::new(),
        /// An offer must have at least one of these tags.
        pub any_of: Vec<String> => "anyOf" = Vec::new(),
        /// The offers in the collection. If any are listed, the tags are ignored.
        pub offer_ids: Vec<Ref> => "offerIds" = Vec::new(),
    }
}

impl Collection {
    /// Returns true if the collection lists no tag and no offer, and so holds every general offer.
    pub fn is_everything(&self) -> bool {
        self.all_of.is_empty() && self.any_of.is_empty() && self.offer_ids.is_empty()
    }
}
