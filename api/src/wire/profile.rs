//! Request bodies for profiles, opt-outs and customer tokens.

use proffer_engine::{choice, record};

use crate::wire::field::{Customer, Name, NamedValues, Names};

record! {
    /// The parts of a profile to replace. An omitted part stays unchanged, and null empties a part.
    pub struct PutProfile {
        /// The customer's attributes, which rules read as `customer.*`.
        pub attributes: Option<NamedValues> => "attributes" = None,
        /// The segments that the customer belongs to.
        pub segments: Option<Names> => "segments" = None,
        /// The customer id. If given, it must equal the customer id in the path.
        pub customer_id: Option<Customer> => "customerId" = None,
    }
}

record! {
    /// A request to merge another profile into this one.
    pub struct MergeProfile {
        /// The id of the profile to merge in, such as a visitor's id before sign-in.
        pub from: Customer => "from",
        /// True if the two profiles have no record in common whose id has expired. Otherwise the merge is a 409 if they may have one.
        pub distinct: bool => "distinct" = false,
    }
}

record! {
    /// A JSON Merge Patch (RFC 7396) of a profile. `addSegments` and `removeSegments` change individual segments.
    pub struct PatchProfile {
        /// Attributes to set. A null value removes the attribute.
        pub attributes: Option<NamedValues> => "attributes" = None,
        /// Segments that replace the customer's current ones. An import adds them instead.
        pub segments: Option<Names> => "segments" = None,
        /// Segments to add.
        pub add_segments: Names => "addSegments" = Names::default(),
        /// Segments to remove.
        pub remove_segments: Names => "removeSegments" = Names::default(),
        /// The customer id. If given, it must equal the customer id in the path.
        pub customer_id: Option<Customer> => "customerId" = None,
    }
}

choice! {
    /// The scope of an opt-out.
    pub enum OptOutScope {
        /// Opts out of all offers on all channels.
        All => "all",
        /// Opts out of one channel.
        Channel => "channel",
        /// Opts out of the offers of one category.
        Category => "category",
        /// Opts out of one offer.
        Offer => "offer",
    }
}

record! {
    /// One opt-out: `{"scope": "channel", "id": "email"}`.
    pub struct Preference {
        /// The scope of the opt-out.
        pub scope: OptOutScope => "scope",
        /// The channel, category or offer, by id or name.
        pub id: Option<Name> => "id" = None,
    }
}

record! {
    /// All opt-outs of a customer.
    pub struct PutPreferences {
        /// The opt-outs that replace the stored ones.
        pub opt_outs: Vec<Preference> => "optOuts",
    }
}

record! {
    /// A change to some opt-outs of a customer.
    pub struct PatchPreferences {
        /// Opt-outs to add. An opt-out that is also listed in `optIn` is still added.
        pub opt_out: Vec<Preference> => "optOut" = Vec::new(),
        /// Opt-outs to remove. Each item removes only the opt-out with the same scope and id.
        pub opt_in: Vec<Preference> => "optIn" = Vec::new(),
    }
}

record! {
    /// One line of an import of opt-outs.
    pub struct OptOutLine {
        /// The id of the customer who opted out.
        pub customer_id: Customer => "customerId",
        /// The scope of the opt-out.
        pub scope: OptOutScope => "scope" = OptOutScope::All,
        /// The channel, category or offer, by id or name.
        pub id: Option<Name> => "id" = None,
        /// If true, `id` is an id that need not exist. The opt-out applies once an entity has that id.
        pub absent: bool => "absent" = false,
        /// If false, the line is skipped. An import never removes an opt-out.
        pub opted_out: bool => "optedOut" = true,
        /// Set by an export: the customers who have received the opt-out from this merged id. They do not get it again.
        pub given_to: Vec<Customer> => "givenTo" = Vec::new(),
        /// Set by an export if the id has the opt-out only as an alias of this customer. The id keeps it until it leads to that customer again.
        pub inherited_from: Option<Customer> => "inheritedFrom" = None,
        /// The tenant that the line was exported from. Only a backup restore uses this field.
        pub exported_from: Option<Name> => "exportedFrom" = None,
        /// The time at which the line was exported. The line is ignored if the customer was erased after that time.
        pub exported_at: Option<String> => "exportedAt" = None,
    }
}

record! {
    /// The body of `POST /sites/{id}/customer-tokens`.
    pub struct NewCustomerToken {
        /// The customer who has signed in.
        pub customer_id: Customer => "customerId",
        /// The token's lifetime in seconds, up to 30 days. Revoking the caller's API key invalidates the token earlier.
        pub expires_in_seconds: u32 => "expiresInSeconds" = crate::limits::CUSTOMER_TOKEN_SECONDS,
        /// Lets the page read, change and erase the whole profile, through Kevel's UserDB calls.
        pub profile_access: bool => "profileAccess" = false,
    }
}
