//! Profiles of customers, their opt-outs, merges and exports.

pub(crate) mod attributes;
mod audience;
mod export;
pub(super) mod listing;
mod moved_orders;
pub(super) mod preferences;
pub(crate) mod profiles;
mod tokens;

use proffer_engine::catalog::EntityKind;
use proffer_engine::fields::record::Field;

use crate::auth::access::{ALL_CUSTOMERS, CHANNEL, CUSTOMERS, Route, TENANT, Takes, bulk, customer, route};
use crate::auth::tags;
use crate::gate::Routes;
use crate::wire::profile::{
    MergeProfile, NewCustomerToken, PatchPreferences, PatchProfile, PutPreferences, PutProfile,
};

/// Adds the routes of profiles, opt-outs and customer tokens.
pub(crate) fn routes(routes: Routes) -> Routes {
    routes
        .tag(tags::PROFILES)
        .on(
            bulk("GET", "/api/v1/profiles", ALL_CUSTOMERS)
                .summary("List all profiles")
                .description(
                    "Exports the attributes, segments and rows of all customers and visitors in pages. A page can be \
                     empty although more pages follow. With `customerId`, the only page has only that customer.",
                )
                .query(&["cursor", "history", "customerId"])
                .response::<listing::ProfilePage<'_>>(),
            listing::list,
        )
        .on(
            customer("GET", "/api/v1/profiles/{customerId}", CUSTOMERS)
                .summary("Get a profile")
                .description("Returns a customer's stored data, such as attributes, segments and metrics.")
                .response::<profiles::Profile<'_>>(),
            profiles::get,
        )
        .on(
            customer("PUT", "/api/v1/profiles/{customerId}", CHANNEL)
                .summary("Create or replace a profile")
                .description(
                    "Replaces the customer's attributes, segments or both. A part that you omit stays as it is. Use \
                     `PATCH` for writes that you retry.",
                )
                .request(Takes::Whole(PutProfile::shape))
                .response::<profiles::Profile<'_>>(),
            profiles::put,
        )
        .on(
            customer("PATCH", "/api/v1/profiles/{customerId}", CHANNEL)
                .summary("Update a profile")
                .description("Changes single attributes and segments, as a JSON Merge Patch (RFC 7396).")
                .keyed()
                .request(Takes::Whole(PatchProfile::shape))
                .response::<profiles::Profile<'_>>(),
            profiles::patch,
        )
        .tag(tags::OPT_OUTS)
        .on(
            Route { access: CUSTOMERS, ..preferences::route("GET") }
                .summary("Get a customer's opt-outs")
                .description("Returns the customer's opt-outs. An unknown customer has none."),
            preferences::get,
        )
        .on(
            preferences::route("PUT")
                .summary("Replace a customer's opt-outs")
                .description("Stores the opt-outs that you send, and lifts all others.")
                .keyed()
                .request(Takes::Whole(PutPreferences::shape)),
            preferences::put,
        )
        .on(
            preferences::route("PATCH")
                .summary("Update a customer's opt-outs")
                .description("Adds the opt-outs in `optOut`, and lifts those in `optIn`.")
                .keyed()
                .request(Takes::Whole(PatchPreferences::shape)),
            preferences::patch,
        )
        .on(
            bulk("GET", "/api/v1/opt-outs", CUSTOMERS)
                .summary("List all opt-outs")
                .description("Exports all opt-outs in pages. A page can be empty although more pages follow.")
                .query(&["cursor"])
                .response::<preferences::OptOutPage>(),
            preferences::list,
        )
        .tag(tags::PROFILES)
        .on(
            bulk("GET", "/api/v1/attributes", TENANT)
                .summary("List profile attributes")
                .description("Reads every profile, and returns the attribute names in use with their types.")
                .query(&["cursor"])
                .response::<attributes::Attributes>(),
            attributes::list,
        )
        .on(
            bulk("GET", "/api/v1/attribute-values", ALL_CUSTOMERS)
                .summary("List an attribute's values")
                .description(
                    "Reads a sample of the profiles, and returns the most frequent text values of an attribute.",
                )
                .query(&["attribute"])
                .response::<attributes::AttributeValues>(),
            attributes::values,
        )
        .on(
            bulk("POST", "/api/v1/audience-count", ALL_CUSTOMERS)
                .summary("Count an audience")
                .description("Reads every profile, and returns the exact number of customers who pass a list of rules.")
                .request(Takes::Whole(audience::AudienceQuery::shape))
                .response::<audience::AudienceSize<'_>>(),
            audience::count,
        )
        .on(
            customer("DELETE", "/api/v1/profiles/{customerId}", CHANNEL).summary("Delete a profile").description(
                "Erases the customer under all ids, and releases their reservations. Opt-outs stay in force.",
            ),
            profiles::delete,
        )
        .tag(tags::OPT_OUTS)
        .on(
            customer("DELETE", "/api/v1/profiles/{customerId}/opt-outs", CHANNEL)
                .summary("Delete a customer's opt-outs")
                .description("Lifts all opt-outs of the customer, and keeps the rest of the profile.")
                .keyed(),
            preferences::clear,
        )
        .tag(tags::PROFILES)
        .on(
            route("DELETE", "/api/v1/profiles/{customerId}/traces", CHANNEL)
                .summary("Delete a customer's traces")
                .description("Deletes the customer's traces on every reachable node, and keeps the profile."),
            profiles::forget_traces,
        )
        .on(
            customer("DELETE", "/api/v1/profiles/{customerId}/alias", CHANNEL)
                .summary("End an alias")
                .description("Unlinks a merged id from its customer, as at a sign-out. It erases nothing."),
            profiles::end_alias,
        )
        .on(
            customer("GET", "/api/v1/profiles/{customerId}/export", CUSTOMERS)
                .summary("Export a profile")
                .description("Returns everything that is stored about the customer, in one document.")
                .response::<export::Export<'_>>(),
            export::export,
        )
        .on(
            customer("POST", "/api/v1/profiles/{customerId}/merge", CHANNEL)
                .summary("Merge two profiles")
                .description(
                    "Merges the profile `from` into this one, for example after a visitor signs in. The old id stays \
                     an alias.",
                )
                .request(Takes::Whole(MergeProfile::shape))
                .response::<profiles::Profile<'_>>(),
            profiles::merge,
        )
        .tag(tags::entities(EntityKind::Site))
        .on(
            customer("POST", "/api/v1/sites/{id}/customer-tokens", CHANNEL)
                .summary("Create a customer token")
                .description("Issues a token with which a page of the site proves who has signed in.")
                .request(Takes::Whole(NewCustomerToken::shape))
                .response::<tokens::IssuedCustomerToken>(),
            tokens::issue,
        )
}
