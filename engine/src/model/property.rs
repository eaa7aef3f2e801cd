//! The `set_properties` node, which adds computed values to each proposition.

use std::collections::BTreeMap;

use crate::fields::record::record;

record! {
    /// The settings of a `set_properties` node.
    pub struct SetProperties {
        /// The properties to add to each returned offer. Each name maps to an expression over the offer, the customer
        /// and the request.
        pub set: BTreeMap<String, String> => "set",
    }
}
