//! The routes that import, list, look up and revoke personal promotion codes (docs/adr/0079).

mod file;
mod reading;
mod writing;

use proffer_engine::catalog::EntityKind;
use proffer_engine::fields::record::Field;
use proffer_engine::keys::{CapKey, OfferKey, PoolKey};

pub use self::reading::{FoundCode, ListedCode};
pub use self::writing::{ImportedCodes, RevokedCodes};
use crate::auth::access::{ADMIN, Content, Route, Takes, bulk};
use crate::auth::tags;
use crate::context::request::RequestContext;
use crate::gate::Routes;
use crate::handlers::pages::PageOf;
use crate::problem::Problem;
use crate::response::schema_of;

pub(super) fn routes(routes: Routes) -> Routes {
    // Each of these routes reveals or confirms personal codes, so only an admin may call it.
    routes
        .tag(tags::entities(EntityKind::CodePool))
        .on(
            Route { writes_catalog: true, ..bulk("POST", "/api/v1/code-pools/{id}/codes", ADMIN) }
                .summary("Import codes")
                .description(
                    "Adds codes to a pool. Send one code on each line, or CSV with the header `code,customerId,state`, whose last \
                     two columns are optional.\n\nA code with a `customerId` belongs to that customer, and a code without one is \
                     free. `state` is `free`, `given`, `redeemed` or `revoked`. A `generated` pool takes no free codes.\n\nIf a \
                     line is invalid or its code exists already, the error names the line, and no code is imported.\n\nIf your \
                     tenant requires approval, the call returns 202 with a draft.",
                )
                .request(Takes::Text)
                .answers(&[200, 202], Content::Json(schema_of::<ImportedCodes>)),
            writing::import,
        )
        .on(
            bulk("GET", "/api/v1/code-pools/{id}/codes", ADMIN)
                .summary("List codes")
                .description(
                    "Returns a pool's personal codes with their states and owners, up to 10,000 on a page. Of the generated codes, \
                     it returns those that were given out. To move the codes to another cluster, import the items there as CSV.",
                )
                .reading_customers()
                .query(&["cursor"])
                .response::<PageOf<ListedCode>>(),
            reading::list,
        )
        .on(
            Route { writes_catalog: true, ..bulk("POST", "/api/v1/code-pools/{id}/codes/revoke", ADMIN) }
                .summary("Revoke codes")
                .description(
                    "Revokes up to 10,000 personal codes of a pool, one on each line. A revoked code is never given out or \
                     redeemed again, even by a cart that holds it. You cannot undo this.\n\nIf a code is not in the pool, the \
                     error names its line, and no code is revoked.\n\nIf your tenant requires approval, the call returns 202 \
                     with a draft.",
                )
                .request(Takes::Text)
                .answers(&[200, 202], Content::Json(schema_of::<RevokedCodes>)),
            writing::revoke,
        )
        .on(
            bulk("POST", "/api/v1/codes/lookup", ADMIN)
                .summary("Look up a code")
                .description(
                    "Returns the pool, the state and the owner of a personal code, or a 404. The code is in the body, so that it \
                     stays out of access logs.",
                )
                .reading_customers()
                .request(Takes::Whole(reading::CodeLookup::shape))
                .response::<FoundCode>(),
            reading::look_up,
        )
}

/// The pool of personal codes that a call's path names.
#[derive(Clone, Copy)]
struct Pool {
    key: PoolKey,
    offer: OfferKey,
    /// The cap that counts the pool's codes.
    cap: CapKey,
}

impl Pool {
    fn of(ctx: &RequestContext) -> Result<Self, Problem> {
        let catalog = &ctx.view.catalog;
        let id = ctx.param("id");
        let key = catalog.code_pools().key_of(id).ok_or_else(|| Problem::not_found(format!("code pool {id}")))?;
        let (offer, cap) = catalog.cap_of_pool(key).ok_or_else(|| {
            Problem::invalid("/id", "is a shared pool, which has no personal codes; edit or pause the pool instead")
        })?;
        Ok(Pool { key, offer, cap })
    }
}
