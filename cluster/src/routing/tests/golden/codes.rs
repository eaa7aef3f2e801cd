//! Examples of a call about a promotion code, and of its answers.

use std::sync::Arc;

use proffer_engine::catalog::{CodeId, TenantCatalog};
use proffer_engine::decide::request::Request;
use proffer_engine::keys::{CapKey, Micros, OfferKey};
use proffer_engine::model::code_pool::CodeTerms;
use proffer_engine::profile::apply::redemptions::{CodeOwner, OwnerSearch};
use proffer_engine::profile::command::redemption::{Accepted, CodeCall, CodeStep, Rejection, Shortage};
use proffer_engine::profile::state::codes::PersonalCode;
use proffer_engine::time::Timestamp;

use super::{ACCOUNT, customer, tenant};
use crate::inbox::shard_request::{CodeRequest, Scan, ShardAnswer, ShardRequest};

pub(super) const CODE: PersonalCode =
    PersonalCode { offer: OfferKey(6), cap: CapKey(2), id: CodeId { upload: 3, number: 9 } };

pub(super) fn request() -> ShardRequest {
    let step = CodeStep::Redeem("o".to_owned());
    let code = "A".to_owned();
    let cart = "k".to_owned();
    let call = CodeCall { step, code, cart, subtotal: Some(Micros(3)), blocked_until: Some(Timestamp(4)), redeemer: 5 };
    ShardRequest::Code(Arc::new(CodeRequest {
        request: Request::new(tenant(), customer("c")),
        call,
        expects_unit: true,
    }))
}

pub(super) fn scan() -> Scan {
    let search = OwnerSearch::new(&TenantCatalog::default(), CODE.offer, CODE.cap, CodeId::of_unit(1)..=CODE.id);
    Scan::CodeOwners { tenant: tenant(), search }
}

pub(super) fn answers() -> [ShardAnswer; 3] {
    let terms = CodeTerms { percent: Some(20.0), ..CodeTerms::default() };
    let accepted = Accepted { offer_id: "o".to_owned(), terms, expires_at: Some(Timestamp(4)), is_repeat: true };
    let shortage = Shortage { offer: OfferKey(6), accounts: vec![(ACCOUNT, 1)], accepted };
    let owners = vec![CodeOwner { id: CODE.id, customer: customer("c"), is_used_up: true }];
    [
        ShardAnswer::Code(Box::new(Err(Rejection::TooManyTries(Timestamp(5))))),
        ShardAnswer::Short(Box::new(shortage)),
        ShardAnswer::CodeOwners(owners),
    ]
}
