//! Profiles of customers, their opt-outs, merges and exports.

mod attributes;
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
                .summary("What is known of a customer")
                .response::<profiles::Profile<'_>>(),
            profiles::get,
        )
        .on(
            customer("PUT", "/api/v1/profiles/{customerId}", CHANNEL)
                .summary("Replaces the parts given of what is known")
                .request(Takes::Whole(PutProfile::shape))
                .response::<profiles::Profile<'_>>(),
            profiles::put,
        )
        .on(
            customer("PATCH", "/api/v1/profiles/{customerId}", CHANNEL)
                .summary("Changes the attributes and segments given, as a JSON Merge Patch")
                .keyed()
                .request(Takes::Whole(PatchProfile::shape))
                .response::<profiles::Profile<'_>>(),
            profiles::patch,
        )
        .on(Route { access: CUSTOMERS, ..preferences::route("GET") }.summary("A customer's opt-outs"), preferences::get)
        .on(
            preferences::route("PUT")
                .summary("Replaces a customer's opt-outs")
                .keyed()
                .request(Takes::Whole(PutPreferences::shape)),
            preferences::put,
        )
        .on(
            preferences::route("PATCH")
                .summary("Adds some opt-outs and lifts others")
                .keyed()
                .request(Takes::Whole(PatchPreferences::shape)),
            preferences::patch,
        )
        .on(
            bulk("GET", "/api/v1/opt-outs", CUSTOMERS)
                .summary("List all opt-outs")
                .query(&["cursor"])
                .response::<preferences::OptOutPage>(),
            preferences::list,
        )
        .on(
            bulk("GET", "/api/v1/attributes", TENANT)
                .summary("The attributes that profiles have, with their types")
                .query(&["cursor"])
                .response::<attributes::Attributes>(),
            attributes::list,
        )
        .on(
            customer("DELETE", "/api/v1/profiles/{customerId}", CHANNEL).summary("Forgets a customer"),
            profiles::delete,
        )
        .on(
            customer("DELETE", "/api/v1/profiles/{customerId}/opt-outs", CHANNEL)
                .summary("Forgets what a customer opted out of")
                .keyed(),
            preferences::clear,
        )
        .on(
            route("DELETE", "/api/v1/profiles/{customerId}/traces", CHANNEL).summary("Forgets a customer's traces"),
            profiles::forget_traces,
        )
        .on(
            customer("GET", "/api/v1/profiles/{customerId}/export", CUSTOMERS)
                .summary("Everything that is stored of a customer")
                .response::<export::Export<'_>>(),
            export::export,
        )
        .on(
            customer("POST", "/api/v1/profiles/{customerId}/merge", CHANNEL)
                .summary("Makes two profiles of one person one")
                .request(Takes::Whole(MergeProfile::shape))
                .response::<profiles::Profile<'_>>(),
            profiles::merge,
        )
        .on(
            customer("POST", "/api/v1/sites/{id}/customer-tokens", CHANNEL)
                .summary("Issues the token by which a site's page proves who its customer is")
                .request(Takes::Whole(NewCustomerToken::shape))
                .response::<tokens::IssuedCustomerToken>(),
            tokens::issue,
        )
}
