//! Channels: the ways to reach a customer, such as web or email.

use crate::fields::record::{choice, record};
use crate::model::Status;

record! {
    /// A way to reach a customer.
    pub struct Channel {
        /// Display name, unique in the tenant.
        pub name: String => "name",
        /// Notes for your team. Decisions do not use them.
        pub description: String => "description" = String::new(),
        /// Slots of a channel that is not active stay empty.
        pub status: Status => "status" = Status::Active,
        /// A label for the medium, such as `web` or `email`. It has no effect on decisions.
        pub channel_type: Option<String> => "channelType" = None,
        /// The moment when an offer counts as shown: when the client reports it (`explicit`) or as soon as it is
        /// proposed (`implicit`).
        pub impression_mode: ImpressionMode => "impressionMode" = ImpressionMode::Explicit,
        /// The coupling of the channel's placements: each is filled independently (`partial`), or all stay empty if one does
        /// (`atomic`).
        pub coupling_mode: CouplingMode => "couplingMode" = CouplingMode::Partial,
        /// The number of seconds for which a proposition on this channel reserves units of caps, from 1 to 86,400.
        /// Default: the tenant's setting.
        pub reservation_seconds: Option<u32> => "reservationSeconds" = None,
    }
}

choice! {
    /// The way impressions are recorded.
    pub enum ImpressionMode {
        /// The client reports each impression to `respond`.
        Explicit => "explicit",
        /// Each proposition counts as an impression at once.
        Implicit => "implicit",
    }
}

choice! {
    /// The effect of an empty placement on the channel's other placements.
    pub enum CouplingMode {
        /// The other placements are still filled.
        Partial => "partial",
        /// The other placements stay empty too.
        Atomic => "atomic",
    }
}
