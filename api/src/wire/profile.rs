//! Profiles: what is put and what is read.

use proffer_engine::{choice, record};

use crate::wire::field::{Customer, Name, NamedValues, Names};

record! {
    /// Replaces the parts that are given; null empties them.
    pub struct PutProfile {
        /// `customer.*`.
        pub attributes: Option<NamedValues> => "attributes" = None,
        /// Segments.
        pub segments: Option<Names> => "segments" = None,
        /// May repeat the path's.
        pub customer_id: Option<Customer> => "customerId" = None,
    }
}

record! {
    /// Adds a profile to another.
    pub struct MergeProfile {
        /// The id that the customer went by before.
        pub from: Customer => "from",
    }
}

record! {
    /// A JSON Merge Patch (RFC 7396) of a profile, with two more members for single segments.
    pub struct PatchProfile {
        /// Attributes to set. Null removes one.
        pub attributes: Option<NamedValues> => "attributes" = None,
        /// Replaces all segments. In an import it adds to them.
        pub segments: Option<Names> => "segments" = None,
        /// Segments to add.
        pub add_segments: Names => "addSegments" = Names::default(),
        /// Segments to remove.
        pub remove_segments: Names => "removeSegments" = Names::default(),
        /// May repeat the path's.
        pub customer_id: Option<Customer> => "customerId" = None,
    }
}

choice! {
    /// The reach of an opt-out.
    pub enum OptOutScope {
        /// Everything.
        All => "all",
        /// One channel.
        Channel => "channel",
        /// The offers of one category.
        Category => "category",
        /// One offer.
        Offer => "offer",
    }
}

record! {
    /// One opt-out: `{"scope": "channel", "id": "email"}`.
    pub struct Preference {
        /// Its reach.
        pub scope: OptOutScope => "scope",
        /// The channel, category or offer, by id or name.
        pub id: Option<Name> => "id" = None,
    }
}

record! {
    /// All opt-outs of a customer.
    pub struct PutPreferences {
        /// They replace those that are stored.
        pub opt_outs: Vec<Preference> => "optOuts",
    }
}

record! {
    /// A change to some opt-outs of a customer.
    pub struct PatchPreferences {
        /// Opt-outs to add. They win over `optIn`.
        pub opt_out: Vec<Preference> => "optOut" = Vec::new(),
        /// Opt-outs to lift. Each lifts only the one with the same scope and id.
        pub opt_in: Vec<Preference> => "optIn" = Vec::new(),
    }
}

record! {
    /// One line of an import of opt-outs.
    pub struct OptOutLine {
        /// The customer.
        pub customer_id: Customer => "customerId",
        /// Its reach.
        pub scope: OptOutScope => "scope" = OptOutScope::All,
        /// The channel, category or offer, by id or name.
        pub id: Option<Name> => "id" = None,
        /// False skips the line. An import never lifts an opt-out.
        pub opted_out: bool => "optedOut" = true,
        /// The tenant that an export came from. Only a restore reads it.
        pub exported_from: Option<Name> => "exportedFrom" = None,
        /// The time of an export. The line changes nothing if the customer was erased since.
        pub exported_at: Option<String> => "exportedAt" = None,
    }
}

record! {
    /// The body of `POST /sites/{id}/customer-tokens`.
    pub struct NewCustomerToken {
        /// The customer who has signed in.
        pub customer_id: Customer => "customerId",
        /// The token's life: at most 30 days. Revoking the caller's key ends it earlier.
        pub expires_in_seconds: u32 => "expiresInSeconds" = crate::limits::CUSTOMER_TOKEN_SECONDS,
        /// Lets the page read, change and erase the whole profile, through Kevel's UserDB calls.
        pub profile_access: bool => "profileAccess" = false,
    }
}
