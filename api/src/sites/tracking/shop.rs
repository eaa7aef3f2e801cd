//! Maps the events of Segment's e-commerce specification to orders, refunds and outcomes.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_cluster::requests::{Call, ProfileView, RespondRequest};
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::catalog::outcomes::{CONVERSION, IMPRESSION};
use proffer_engine::keys::{ChannelKey, CreativeKey, OfferKey, PlacementKey};
use proffer_engine::model::offer::CapScope;
use proffer_engine::profile::command::CountEvent;
use proffer_engine::profile::command::measuring::EventRequest;
use proffer_engine::profile::ledger::facts::Order;
use proffer_engine::profile::records::{Dimensions, OutcomeKind, Uncounted, ValueLimit};
use proffer_engine::profile::state::Reservation;
use proffer_engine::time::{Day, Timestamp};
use proffer_engine::value::Value;

use crate::context::request::typed;
use crate::handlers::decisions::respond;
use crate::handlers::lookup::key_named;
use crate::problem::Problem;
use crate::sites::ignored::Ignored;
use crate::sites::json::{Lenient, members};
use crate::sites::reach::Reach;
use crate::sites::tracking::body::Message;
use crate::sites::tracking::messages::Sender;
use crate::sites::tracking::older_forms::letters;
use crate::sites::visit::{Person, Visit};

/// The number of times that an impression looks for its proposition.
const ATTRIBUTION_TRIES: usize = 4;

/// An event with a meaning beyond behavioral metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ShopEvent {
    Viewed,
    Clicked,
    Completed,
    Refunded,
    Canceled,
}

impl ShopEvent {
    /// Recognizes an event by its current or its older name, in any case and with any separators.
    pub(super) fn of(name: &str) -> Option<Self> {
        Some(match letters(name).collect::<String>().as_str() {
            "promotionviewed" | "viewedpromotion" => ShopEvent::Viewed,
            "promotionclicked" | "clickedpromotion" => ShopEvent::Clicked,
            "ordercompleted" | "completedorder" => ShopEvent::Completed,
            "orderrefunded" | "refundedorder" => ShopEvent::Refunded,
            "ordercancelled" | "ordercanceled" => ShopEvent::Canceled,
            _ => return None,
        })
    }

    /// Returns the property that the event's older form calls `id`.
    pub(super) fn id_name(self) -> &'static str {
        match self {
            ShopEvent::Viewed | ShopEvent::Clicked => "promotion_id",
            ShopEvent::Completed | ShopEvent::Refunded | ShopEvent::Canceled => "order_id",
        }
    }

    pub(super) fn is_refund(self) -> bool {
        matches!(self, ShopEvent::Refunded | ShopEvent::Canceled)
    }

    /// Returns the fields `value`, `orderId` and `refundId` of the body of `POST /events`, for any event.
    ///
    /// # Errors
    /// An amount is no number, or a refund lacks its order or its amount.
    pub(super) fn members(
        event: Option<Self>,
        properties: &Value,
        message_id: &Arc<str>,
    ) -> Result<Vec<(&'static str, Value)>, Problem> {
        let order_id = properties.at("order_id").as_id();
        let mut members = Vec::new();

        let name = ["total", "revenue", "value"].into_iter().find(|name| !properties.at(name).is_null());
        let mut value = name.and_then(|name| number(properties.at(name)));
        if let Some(name) = name.filter(|_| value.is_none() && event.is_some()) {
            return Err(Problem::invalid(&format!("/properties/{name}"), "must be a number"));
        }

        if event.is_some_and(ShopEvent::is_refund) {
            if order_id.is_none() {
                return Err(Problem::invalid("/properties/order_id", "is required for a refund"));
            }

            value = match event {
                Some(ShopEvent::Refunded) if value.is_none() => refund_without_total(properties)?,
                Some(ShopEvent::Refunded) => value,
                _ => None,
            };
            if value == Some(0.0) {
                return Err(Problem::invalid(
                    "/properties/total",
                    "must not be 0 in a refund; send the refunded amount",
                ));
            }

            value = value.map(|amount| -amount.abs());
            let refund_id = properties.at("refund_id").as_id().unwrap_or_else(|| Arc::clone(message_id));
            members.push(("refundId", Value::Text(refund_id)));
        }

        if matches!(event, Some(ShopEvent::Completed | ShopEvent::Refunded | ShopEvent::Canceled)) {
            // Without an id, each offer of the order would get all of its revenue.
            members.push(("orderId", Value::Text(order_id.unwrap_or_else(|| Arc::clone(message_id)))));
        }
        members.extend(value.map(|value| ("value", Value::Number(value))));
        Ok(members)
    }
}

/// Reads a number, even if it is written as a string.
fn number(value: &Value) -> Option<f64> {
    value.as_number().or_else(|| value.as_text()?.trim().parse().ok()).filter(|number| number.is_finite())
}

/// Returns the price of the products of a partial refund; `None` for a full refund, which mentions no amount at all.
fn refund_without_total(properties: &Value) -> Result<Option<f64>, Problem> {
    const AMOUNTS: [&str; 8] = ["total", "revenue", "value", "amount", "price", "shipping", "tax", "products"];
    let is_amount = |(name, value): &(&str, &Value)| {
        // Such as `shipping_method`.
        let is_word = value.as_text().is_some_and(|text| !text.contains(|letter: char| letter.is_ascii_digit()));
        !is_word && AMOUNTS.iter().any(|word| name.to_ascii_lowercase().contains(word))
    };

    let products = properties.at("products").items();
    if let Some((name, _)) = members(properties).find(is_amount).filter(|_| products.is_empty()) {
        let fault =
            format!("must be a number, because the refund has {name:?}; a full refund has no amounts or products");
        return Err(Problem::invalid("/properties/total", fault));
    }

    let price = |product: &Value| Some(number(product.at("price"))? * number(product.at("quantity")).unwrap_or(1.0));
    let sum: Option<f64> = products.iter().map(price).sum();
    let sum =
        sum.ok_or_else(|| Problem::invalid("/properties/total", "is required if a refunded product has no price"))?;
    Ok((!products.is_empty()).then_some(sum))
}

/// Returns the offers that an order names by a shared code, or by a product's id or SKU.
fn offers_of_order(catalog: &TenantCatalog, properties: &Value) -> BTreeSet<OfferKey> {
    let products = properties.at("products").items();
    let ids = products.iter().flat_map(|product| ["product_id", "sku"].map(|name| product.at(name).as_id())).flatten();
    let coupons = products.iter().chain([properties]).filter_map(|part| part.at("coupon").as_text());
    let of_coupons = coupons.filter_map(|code| catalog.offers().key_of(&catalog.shared_pool(code)?.body.offer_id.0));
    ids.filter_map(|id| key_named(catalog.offers(), &id)).chain(of_coupons).collect()
}

impl Sender<'_> {
    /// Records the outcomes that a shop event stands for. A refusal of one outcome does not stop the others.
    pub(super) async fn record_outcomes(
        self,
        shop: ShopEvent,
        message: &Message,
        event: &EventRequest,
        person: &Person,
    ) -> Result<(), Problem> {
        let catalog = &self.ctx.view.catalog;
        let properties = message.json.at("properties");
        let is_refund = event.order.as_ref().is_some_and(|order| order.refund.is_some());

        let (outcome, mut offers) = match shop {
            ShopEvent::Viewed => ("impression", BTreeSet::new()),
            ShopEvent::Clicked => ("click", BTreeSet::new()),
            ShopEvent::Completed if !is_refund => ("conversion", offers_of_order(catalog, properties)),
            ShopEvent::Completed | ShopEvent::Refunded | ShopEvent::Canceled => return Ok(()),
        };

        let promoted = self.promoted_offer(properties);
        let needs_offer = properties.at("promotion_id").as_id().is_some() || shop != ShopEvent::Completed;
        let fault = match self.page {
            Some(_) => "must be the id or the name of an offer that one of the site's slots can show now",
            None => "must be the id or the name of an offer",
        };
        let mut result = match promoted.is_none() && needs_offer {
            true => Err(Problem::invalid("/properties/promotion_id", fault)),
            false => Ok(()),
        };

        // The first offer gets the revenue.
        let mut named = self.redeemed_offers(shop, event, person).await?;
        named.extend(promoted.filter(|offer| !named.contains(offer)));
        offers.retain(|offer| !named.contains(offer) && self.may_claim(*offer));
        for &offer in named.iter().chain(&offers) {
            let offer_id = catalog.offers().id_of(offer).unwrap_or_default();
            let mut body = vec![
                ("customerId", Value::Text(Arc::clone(&person.customer.0))),
                ("outcome", Value::text(outcome)),
                ("offerId", Value::text(offer_id)),
            ];

            if promoted == Some(offer) {
                let creative = properties.at("creative").as_id().and_then(|id| key_named(catalog.creatives(), &id));
                let creative = creative.and_then(|key| catalog.creatives().get(key));
                let token = properties.at("recommendationId").as_id().filter(|_| self.page.is_none());
                let own = creative.filter(|creative| creative.body.offer_id.0 == offer_id && token.is_none());
                body.extend(own.map(|creative| ("creativeId", Value::text(&creative.id))));
                body.extend(token.map(|token| ("recommendationId", Value::Text(token))));
            }

            match self.record_outcome((message, event), &Value::map(body), named.contains(&offer), person).await {
                Err(problem) if problem.retryable() => return Err(problem),
                recorded => result = result.and(recorded),
            }
        }
        result
    }

    /// Returns true if the sender may report outcomes of `offer`.
    fn may_claim(self, offer: OfferKey) -> bool {
        self.page.is_none_or(|page| page.can_serve(offer))
    }

    /// Returns the offer that an event's `promotion_id` names, if the sender may claim it.
    fn promoted_offer(self, properties: &Value) -> Option<OfferKey> {
        let id = properties.at("promotion_id").as_id()?;
        key_named(self.ctx.view.catalog.offers(), &id).filter(|offer| self.may_claim(*offer))
    }

    /// Logs a page's order that `maxValue` has rejected, under the offer that would have got its revenue, if any.
    pub(super) fn log_rejected_order(self, page: &Visit, message: &Message, event: &EventRequest, person: &Person) {
        let view = &self.ctx.view;
        let properties = message.json.at("properties");
        let listed = || offers_of_order(&view.catalog, properties).into_iter().find(|offer| self.may_claim(*offer));
        let offer = self.promoted_offer(properties).or_else(listed).unwrap_or(OfferKey::NONE);

        let ignored = Ignored {
            source: page.trust(person),
            kind: OutcomeKind::Reported(CONVERSION),
            shown: Dimensions {
                offer,
                category: view.snapshot.category_of(offer),
                creative: CreativeKey::NONE,
                channel: ChannelKey::NONE,
                placement: PlacementKey::NONE,
            },
            proposition: None,
            uncounted: Some(Uncounted::Ignored),
            value: event.value,
            limit: Some(ValueLimit::MaxValue),
        };
        page.log_ignored(ignored, (&person.customer.0, event.order.as_ref().map(|order| &order.id)));
    }

    /// Returns the offers whose codes were redeemed for the order that a server's `event` reports.
    async fn redeemed_offers(
        self,
        shop: ShopEvent,
        event: &EventRequest,
        person: &Person,
    ) -> Result<Vec<OfferKey>, Problem> {
        let ctx = self.ctx;
        let catalog = &ctx.view.catalog;
        let may_have_code =
            shop == ShopEvent::Completed && self.page.is_none() && catalog.code_pools().iter().next().is_some();
        let Some(order) = event.order.as_ref().filter(|_| may_have_code) else { return Ok(Vec::new()) };

        let profile = ctx.handle().find_profile(ctx.tenant(), &person.customer, ctx.deadline).await?.profile;
        let Some(history) = profile.and_then(|profile| profile.interactions) else { return Ok(Vec::new()) };

        let offers = catalog.code_pools().iter().filter_map(|pool| catalog.offers().key_of(&pool.body.offer_id.0));
        Ok(offers.filter(|offer| history.orders.get(Order::hash_of(&order.id, Some(*offer))).is_some()).collect())
    }

    /// Records one outcome, given as a body of `POST /respond`. A conversion gets the value and the order of `event`.
    async fn record_outcome(
        self,
        (message, event): (&Message, &EventRequest),
        body: &Value,
        is_promoted: bool,
        person: &Person,
    ) -> Result<(), Problem> {
        let ctx = self.ctx;
        let catalog = &self.ctx.view.catalog;

        let mut named = respond::read(ctx, &typed(body)?, &message.id).await?;
        named.client_time = event.at;
        if body.at("outcome").as_text() == Some("conversion") {
            (named.value, named.order) = (event.value, event.order.clone());
        }

        let reach = self.page.map(|page| page.reach(named.offer));

        // Two impressions that arrive together can choose the same proposition. The second then chooses again.
        for attempt in 0..ATTRIBUTION_TRIES {
            let mut request = named.clone();
            if named.proposition.is_none() {
                let profile = ctx.handle().find_profile(ctx.tenant(), &person.customer, ctx.deadline).await?.profile;
                let profile = profile.unwrap_or_default();
                let is_offered = was_offered(&profile, request.offer);
                if !is_promoted && !is_offered {
                    return Ok(());
                }

                if self.page.is_some() && !is_offered && request.order.is_some() {
                    return Err(Problem::Forbidden(
                        "the offer was not proposed to this person; report the outcome from a server with an API key"
                            .into(),
                    ));
                }
                if !attribute(&mut request, &profile, reach.as_ref(), ctx.now()) && self.lacks_reservation(&request) {
                    return Err(Problem::Forbidden(
                        "the offer has a global cap, and was not proposed to this person; request a decision before \
                         you report an outcome"
                            .into(),
                    ));
                }

                let placement = catalog.placements().get(request.placement);
                let of_placement = placement.and_then(|row| catalog.channels().key_of(&row.body.channel_id.0));
                let given = || key_named(catalog.channels(), message.json.at("properties").at("channel").as_text()?);
                if request.channel == ChannelKey::NONE {
                    request.channel = of_placement.or_else(given).unwrap_or(ChannelKey::NONE);
                }
            }

            if let Some(reach) = &reach {
                reach.bind(&mut request);
            }

            // A page can repeat an outcome at will, so its clicks and conversions count once for each offer and day.
            let day = self.page.filter(|_| request.outcome != IMPRESSION).map(|_| Day::of(ctx.now()));
            let id = day.map_or_else(|| message.id.to_string(), |day| format!("day {}", day.0));
            let (call, key) = self.call(&id, &format!("{} {} {attempt}", request.outcome, request.offer.0), person);
            if let Some(page) = self.page.filter(|page| !page.is_within_shares(&request, key, call.trust)) {
                log_beyond_share(page, &request, person);
                return Err(Problem::Forbidden(
                    "the outcome is not counted, because the sender has used up its share of the offer's global cap; \
                     to count more, raise the site's capPercentPerAddress, and its capPercentAnonymous if that is \
                     below 100"
                        .into(),
                ));
            }

            let is_excess = self.page.is_some_and(|page| page.is_excess(person));
            let responded = ctx.handle().respond(request, Call { is_excess, ..call }).await?;
            if !(responded.repeat && named.outcome == IMPRESSION && named.proposition.is_none()) {
                break;
            }
        }
        Ok(())
    }

    /// Returns true if a page may not report an impression without a proposition: a global cap counts it. A soft cap
    /// reserves nothing, so the sender's share bounds the impression instead.
    fn lacks_reservation(self, request: &RespondRequest) -> bool {
        let caps = self.ctx.view.snapshot.caps(request.offer).iter();
        let mut counting =
            caps.filter(|cap| cap.scope == CapScope::Global && cap.count_on == Some(CountEvent::Impression));
        self.page.is_some() && counting.any(|cap| cap.strict || request.outcome != IMPRESSION)
    }
}

/// Logs a page's outcome that exceeds the sender's share of a cap. An order's value is shown for only one of its offers.
fn log_beyond_share(page: &Visit, request: &RespondRequest, person: &Person) {
    let RespondRequest { offer, creative, channel, placement, .. } = *request;
    let category = page.ctx.view.snapshot.category_of(offer);

    let ignored = Ignored {
        source: page.trust(person),
        kind: OutcomeKind::Reported(request.outcome),
        shown: Dimensions { offer, category, creative, channel, placement },
        proposition: request.proposition,
        uncounted: Some(Uncounted::Ignored),
        value: request.value,
        limit: Some(ValueLimit::CapShare),
    };
    page.log_ignored(ignored, (&person.customer.0, request.order.as_ref().map(|order| &order.id)));
}

/// Returns true if the offer was proposed to the customer or withheld, or if an experiment may count its conversion.
fn was_offered(profile: &ProfileView, offer: OfferKey) -> bool {
    profile.exposures.iter().any(|seen| seen.offer == offer)
        || profile.interactions.as_ref().is_some_and(|history| {
            history.reservations.iter().any(|held| held.offer == offer)
                || history.ghosts.iter().any(|(ghost, _)| ghost.offer == offer)
                || !history.experiments.participations().is_empty()
        })
}

/// Gives an outcome that counts an impression to the offer's oldest proposition that waits for one. The impression then
/// uses the units that the proposition has reserved. Returns false if the impression needs new units.
fn attribute(request: &mut RespondRequest, profile: &ProfileView, reach: Option<&Reach<'_>>, now: Timestamp) -> bool {
    if request.outcome != IMPRESSION && profile.exposures.iter().any(|seen| seen.offer == request.offer) {
        return true;
    }

    let Some(history) = &profile.interactions else { return false };
    let is_waiting = |held: &&Reservation| {
        held.offer == request.offer
            && held.count_on == CountEvent::Impression
            && now < held.expires_at
            && reach.is_none_or(|reach| reach.may_join(held.placement))
    };
    let Some(pending) = history.reservations.iter().filter(is_waiting).min_by_key(|held| held.expires_at) else {
        return false;
    };

    let Some(decision) = history.decisions.iter().find(|record| record.decision == pending.decision) else {
        return false;
    };

    (request.proposition, request.decided_at) = (Some((pending.decision, pending.rank)), Some(decision.at));
    request.placement = pending.placement;
    true
}
