//! Creatives (representations): an offer's content for a channel and, optionally, a placement.

pub mod markup;
pub mod template;

use crate::fields::record::record;
use crate::model::{Percent, Ref, Status};
use crate::value::Value;

record! {
    /// The content that presents an offer on a channel.
    pub struct Creative {
        /// Display name.
        pub name: String => "name",
        /// Notes for your team. Decisions do not use them.
        pub description: String => "description" = String::new(),
        /// Only active creatives are shown.
        pub status: Status => "status" = Status::Draft,
        /// The offer that the creative presents.
        pub offer_id: Ref => "offerId",
        /// The channel on which the creative is shown.
        pub channel_id: Ref => "channelId",
        /// The placement in which the creative is shown. Omit it for any placement of the channel.
        pub placement_id: Option<Ref> => "placementId" = None,
        /// The type of the content, such as `text` or `html`. The placement must allow it.
        pub content_type: String => "contentType" = "text".to_owned(),
        /// The content. Its texts may hold placeholders: `Hi {{customer.firstName|there}}`.
        pub content: Value => "content" = Value::Null,
        /// Custom fields that the content uses. Optional: placeholders work without being listed.
        pub personalization: Vec<String> => "personalization" = Vec::new(),
        /// A percentage that multiplies the offer's score in the scoring method `priority_weighted`.
        pub weight: Percent => "weight" = Percent(100),
        /// The creative's share of customers, relative to the offer's other creatives for the same placement.
        pub split: f64 => "split" = 1.0,
    }
}
