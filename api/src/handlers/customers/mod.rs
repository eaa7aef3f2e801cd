//! Profiles of customers, their opt-outs, merges and exports.

pub(crate) mod attributes;
mod export;
pub(super) mod preferences;
pub(crate) mod profiles;
mod tokens;

use proffer_engine::fields::record::Field;

use crate::auth::access::{CHANNEL, CUSTOMERS, Route, TENANT, Takes, bulk, customer, route};
use crate::gate::Routes;
use crate::wire::profile::{
    MergeProfile, NewCustomerToken, PatchPreferences, PatchProfile, PutPreferences, PutProfile,
};

/// Adds the routes of this folder.
pub(crate) fn routes(routes: Routes) -> Routes {
    routes
        .on(
            customer("GET", "/api/v1/profiles/{customerId}", CUSTOMERS)
                .says("What is known of a customer")
                .tells::<profiles::Profile<'_>>(),
            profiles::get,
        )
        .on(
            customer("PUT", "/api/v1/profiles/{customerId}", CHANNEL)
                .says("Replaces the parts given of what is known")
                .takes(Takes::Whole(PutProfile::shape))
                .tells::<profiles::Profile<'_>>(),
            profiles::put,
        )
        .on(
            customer("PATCH", "/api/v1/profiles/{customerId}", CHANNEL)
                .says("Changes the attributes and segments given, as a JSON Merge Patch")
                .keyed()
                .takes(Takes::Whole(PatchProfile::shape))
                .tells::<profiles::Profile<'_>>(),
            profiles::patch,
        )
        .on(Route { access: CUSTOMERS, ..preferences::route("GET") }.says("A customer's opt-outs"), preferences::get)
        .on(
            preferences::route("PUT")
                .says("Replaces a customer's opt-outs")
                .keyed()
                .takes(Takes::Whole(PutPreferences::shape)),
            preferences::put,
        )
        .on(
            preferences::route("PATCH")
                .says("Adds some opt-outs and lifts others")
                .keyed()
                .takes(Takes::Whole(PatchPreferences::shape)),
            preferences::patch,
        )
        .on(
            bulk("GET", "/api/v1/opt-outs", CUSTOMERS)
                .says("List all opt-outs")
                .query(&["cursor"])
                .tells::<preferences::OptOutPage>(),
            preferences::list,
        )
        .on(
            bulk("GET", "/api/v1/attributes", TENANT)
                .says("The attributes that profiles have, with their types")
                .query(&["cursor"])
                .tells::<attributes::Attributes>(),
            attributes::list,
        )
        .on(customer("DELETE", "/api/v1/profiles/{customerId}", CHANNEL).says("Forgets a customer"), profiles::delete)
        .on(
            customer("DELETE", "/api/v1/profiles/{customerId}/opt-outs", CHANNEL)
                .says("Forgets what a customer opted out of")
                .keyed(),
            preferences::clear,
        )
        .on(
            route("DELETE", "/api/v1/profiles/{customerId}/traces", CHANNEL).says("Forgets a customer's traces"),
            profiles::forget_traces,
        )
        .on(
            customer("GET", "/api/v1/profiles/{customerId}/export", CUSTOMERS)
                .says("Everything that is stored of a customer")
                .tells::<export::Export<'_>>(),
            export::export,
        )
        .on(
            customer("POST", "/api/v1/profiles/{customerId}/merge", CHANNEL)
                .says("Makes two profiles of one person one")
                .takes(Takes::Whole(MergeProfile::shape))
                .tells::<profiles::Profile<'_>>(),
            profiles::merge,
        )
        .on(
            customer("POST", "/api/v1/sites/{id}/customer-tokens", CHANNEL)
                .says("Issues the token by which a site's page proves who its customer is")
                .takes(Takes::Whole(NewCustomerToken::shape))
                .tells::<tokens::IssuedCustomerToken>(),
            tokens::issue,
        )
}
