//! Placements: the positions on a channel where offers appear.

use crate::fields::record::record;
use crate::fields::shape::Limit::Key;
use crate::model::{Ref, Status};

record! {
    /// A position on a channel where offers appear, such as a home page banner.
    pub struct Placement {
        /// Display name.
        pub name: String => "name",
        /// Notes for your team. Decisions do not use them.
        pub description: String => "description" = String::new(),
        /// A placement that is not active stays empty.
        pub status: Status => "status" = Status::Active,
        /// The key by which requests refer to the placement, unique in its channel. Default: derived from the name.
        pub key: Option<String> => "key" = None; Key,
        /// The channel that the placement belongs to.
        pub channel_id: Ref => "channelId",
        /// The content types that creatives for this placement may have. Leave it empty to allow any.
        pub content_types: Vec<String> => "contentTypes" = Vec::new(),
    }
}
