//! `POST /redemptions/…`: the calls of a checkout about one promotion code (docs/adr/0068).

use std::sync::Arc;

use proffer_engine::calendar::iso;
use proffer_engine::decide::request::Request;
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::record::Field;
use proffer_engine::keys::CustomerId;
use proffer_engine::limits::CODE_CHARS_MAX;
use proffer_engine::model::offer::Money;
use proffer_engine::profile::command::redemption::{CodeCall, CodeStep, Rejection};
use proffer_engine::record;

use crate::auth::access::{CHANNEL, Takes, customer};
use crate::auth::tags;
use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::gate::Routes;
use crate::problem::Problem;
use crate::response::json_ok;
use crate::wire::answer::Terms;
use crate::wire::field::{Customer, Facts, Name, Names};
use crate::wire::resolve;

/// Makes a step from the call's order id; `None` if the step needs one and the call has none.
type MakeStep = fn(Option<String>) -> Option<CodeStep>;

/// The path, step, summary and description of each route.
const STEPS: [(&str, MakeStep, &str, &str); 5] = [
    (
        "/api/v1/redemptions/check",
        |_| Some(CodeStep::Check),
        "Check a code",
        "Says whether the customer could use the code now, and returns its terms. Reserves nothing.",
    ),
    (
        "/api/v1/redemptions/hold",
        |_| Some(CodeStep::Hold),
        "Hold a code",
        "Reserves a unit of every limit for the cart, until `expiresAt`. The same cart renews its hold, and the customer's \
         new cart replaces it.",
    ),
    (
        "/api/v1/redemptions/redeem",
        |order| order.map(CodeStep::Redeem),
        "Redeem a code",
        "Uses the code for the order in `orderId`. Without a hold, every limit needs a free unit. A repeated call succeeds, \
         and counts once.",
    ),
    (
        "/api/v1/redemptions/release",
        |_| Some(CodeStep::Release),
        "Release a hold",
        "Frees the units that the cart holds for the code. Succeeds also if the cart holds none.",
    ),
    (
        "/api/v1/redemptions/refund",
        |order| order.map(CodeStep::Refund),
        "Refund a redemption",
        "Undoes the code's redemption for the order in `orderId`, and returns the units of caps with `returnOnRefund`.",
    ),
];

record! {
    /// A call about one promotion code.
    pub struct Redemption {
        /// The customer who uses the code.
        pub customer_id: Customer => "customerId",
        /// The code as the customer entered it. Case and surrounding spaces are ignored.
        pub code: String => "code",
        /// Your id of the customer's cart. Give each cart its own.
        pub cart_id: Name => "cartId",
        /// Your id of the order. Required for `redeem` and `refund`.
        pub order_id: Option<Name> => "orderId" = None,
        /// The cart's value before the discount, in the currency of the terms. If you send it, the terms' `minimum` is checked.
        pub subtotal: Option<Money> => "subtotal" = None,
        /// The channel of the checkout, by name. The rules of that channel then apply too.
        pub channel: Option<Name> => "channel" = None,
        /// Values of this request, which rules read as `attributes.*`.
        pub attributes: Facts => "attributes" = Facts::default(),
        /// The context of this request, which rules read as `context.*`.
        pub context: Facts => "context" = Facts::default(),
        /// Segments that apply to this request in addition to those of the profile.
        pub segments: Names => "segments" = Names::default(),
    }
}

/// The verdict on a promotion code.
#[derive(Default, schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct RedemptionAnswer<'a> {
    /// True if the call has done what it asked for.
    valid: bool,
    /// The id of a valid code's offer.
    #[serde(skip_serializing_if = "Option::is_none")]
    offer_id: Option<&'a str>,
    /// The discount of a valid code.
    #[serde(skip_serializing_if = "Option::is_none")]
    terms: Option<Terms>,
    /// The end of a hold. Until then, the cart can redeem the code on these terms.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    /// True if the order was already redeemed, or refunded, so that the call changed nothing. Otherwise absent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    repeat: bool,
    /// The reason for a refusal: `invalid`, `expired`, `already_applied`, `minimum_not_met`, `user_ineligible` or
    /// `usage_limit_reached`.
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    /// An English sentence that explains a refusal.
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<&'static str>,
    /// Present after too many wrong codes: the seconds until the customer or the cart may try again.
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_seconds: Option<u64>,
}

/// Adds the routes of redemptions.
pub(crate) fn routes(routes: Routes) -> Routes {
    STEPS.into_iter().fold(routes.tag(tags::REDEMPTIONS), |routes, (path, step, summary, description)| {
        let route = customer("POST", path, CHANNEL).summary(summary).description(description);
        routes.on(route.request(Takes::Whole(Redemption::shape)).response::<RedemptionAnswer<'_>>(), move |ctx| {
            answer(ctx, step)
        })
    })
}

async fn answer(ctx: Arc<RequestContext>, step: MakeStep) -> HandlerResult {
    let json = ctx.json()?;
    let body: Redemption = typed(&json)?;

    let mut faults = Faults::new();
    // JavaScript writes NaN as null, which must not skip the check of the minimum.
    if body.subtotal.is_none() && json.as_map().is_some_and(|members| members.contains_key("subtotal")) {
        faults.add_at("subtotal", "must be a number, or be left out");
    }
    let channel = resolve::channel(&ctx.view.catalog, body.channel.as_ref(), None, &mut faults);
    let step = step(body.order_id.map(|id| id.0.to_string()))
        .ok_or_else(|| Problem::invalid("/orderId", "is required; send your shop's id of the order"))?;
    Problem::check(faults)?;

    let request = Request {
        channel,
        attributes: body.attributes.0,
        context: body.context.0,
        segments: body.segments.0,
        ..Request::new(ctx.tenant().clone(), CustomerId(body.customer_id.0))
    };
    ctx.note_customer(&request.customer);

    // Whatever a customer types is a wrong code, and never a malformed call.
    let code = body.code.trim().chars().take(CODE_CHARS_MAX + 1).collect();
    let call = CodeCall {
        step,
        code,
        cart: body.cart_id.0.to_string(),
        subtotal: body.subtotal.map(|money| money.0),
        blocked_until: None,
        redeemer: request.customer.fingerprint(),
    };

    Ok(json_ok(&match &ctx.handle().use_code(request, call, ctx.deadline).await? {
        Ok(accepted) => RedemptionAnswer {
            valid: true,
            offer_id: Some(&accepted.offer_id),
            terms: Some(Terms::from(&accepted.terms)),
            expires_at: accepted.expires_at.map(iso),
            repeat: accepted.is_repeat,
            ..RedemptionAnswer::default()
        },
        Err(rejection) => {
            let (reason, message) = describe(*rejection);
            let blocked_ms =
                if let Rejection::TooManyTries(until) = rejection { Some(until.since_ms(ctx.now())) } else { None };
            let retry_after_seconds = blocked_ms.map(|ms| ms.max(1).unsigned_abs().div_ceil(1_000));
            RedemptionAnswer {
                reason: Some(reason),
                message: Some(message),
                retry_after_seconds,
                ..RedemptionAnswer::default()
            }
        }
    }))
}

/// Returns a refusal's reason and message. The reasons are those of the Agentic Commerce Protocol, without `discount_code_`.
fn describe(rejection: Rejection) -> (&'static str, &'static str) {
    match rejection {
        // The message must not tell a wrong code from another customer's, or from one whose promotion has not begun.
        Rejection::UnknownCode => {
            ("invalid", "This code is not valid. Check it for typing errors, or use another code.")
        }
        Rejection::UnknownOrder => {
            ("invalid", "This code was not redeemed for this order. Check the code, the order and the customer.")
        }
        Rejection::ErasedOrder => {
            ("invalid", "This order was erased with its customer, so its code can no longer be refunded.")
        }
        Rejection::Unavailable => (
            "expired",
            "This promotion is not available now. Check the end date in its conditions. If that date has \
             passed, use another code. Otherwise the promotion is paused or outside its hours, so try again later.",
        ),
        Rejection::Refunded => (
            "already_applied",
            "This code was redeemed for this order, and then refunded. It cannot be used for the same order again.",
        ),
        Rejection::BelowMinimum => {
            ("minimum_not_met", "The cart is below the minimum for this code. Add more items, or use another code.")
        }
        Rejection::Ineligible => (
            "user_ineligible",
            "This customer is not eligible for this promotion. Check the promotion's conditions, or use another code.",
        ),
        Rejection::TooManyTries(_) => ("user_ineligible", "Too many wrong codes were entered. Try again later."),
        Rejection::CustomerLimit => (
            "usage_limit_reached",
            "This customer has reached the limit for this code. Use another code, or continue without one.",
        ),
        Rejection::SoldOut => {
            ("usage_limit_reached", "This promotion is sold out. Use another code, or continue without one.")
        }
    }
}
