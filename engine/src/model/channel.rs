//! Channels: where content goes.

use crate::fields::record::{choice, record};
use crate::model::Status;

record! {
    /// A way to reach a customer.
    pub struct Channel {
        /// Unique in the tenant.
        pub name: String => "name",
        /// Free text.
        pub description: String => "description" = String::new(),
        /// Slots of a channel that is not active stay empty.
        pub status: Status => "status" = Status::Active,
        /// A label for the medium, such as `web` or `email`. It has no effect on decisions.
        pub channel_type: Option<String> => "channelType" = None,
        /// Decides if a decision already counts as shown.
        pub impression_mode: ImpressionMode => "impressionMode" = ImpressionMode::Explicit,
        /// Decides if one empty placement empties all of the channel's.
        pub coupling_mode: CouplingMode => "couplingMode" = CouplingMode::Partial,
        /// Seconds for which a proposition on this channel reserves its units, 1–86,400; overrides the tenant's setting.
        pub reservation_seconds: Option<u32> => "reservationSeconds" = None,
    }
}

choice! {
    /// The way impressions are recorded.
    pub enum ImpressionMode {
        /// By a `respond` with outcome impression.
        Explicit => "explicit",
        /// At the decision.
        Implicit => "implicit",
    }
}

choice! {
    /// The effect of an empty placement on the channel's other placements.
    pub enum CouplingMode {
        /// Nothing.
        Partial => "partial",
        /// Empties them.
        Atomic => "atomic",
    }
}
