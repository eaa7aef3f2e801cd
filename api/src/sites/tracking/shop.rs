//! Maps the events of Segment's e-commerce specification to orders, refunds and outcomes.

use std::collections::BTreeSet;
use std::sync::Arc;

use proffer_cluster::requests::{Call, RespondRequest};
use proffer_engine::catalog::outcomes::{CONVERSION, IMPRESSION};
use proffer_engine::catalog::{CapDefinition, TenantCatalog};
use proffer_engine::fields::fault::abbreviate;
use proffer_engine::keys::{ChannelKey, CreativeKey, CustomerId, OfferKey, PlacementKey};
use proffer_engine::model::offer::Enforcement;
use proffer_engine::model::shop_event::ShopEvent;
use proffer_engine::profile::command::CountEvent;
use proffer_engine::profile::command::measuring::EventRequest;
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::ledger::facts::{Order, OrderReport};
use proffer_engine::profile::ledger::record_keys::RecordKey;
use proffer_engine::profile::records::{
    Dimensions, LogRecord, LoggedOutcome, Origin, OutcomeKind, RecordBody, Uncounted, ValueLimit,
};
use proffer_engine::profile::state::Reservation;
use proffer_engine::time::Day;
use proffer_engine::value::Value;

use crate::admission::sites::Rate;
use crate::context::request::typed;
use crate::handlers::decisions::respond;
use crate::handlers::lookup::key_named;
use crate::limits::IGNORED_VALUE_MEMORY;
use crate::problem::Problem;
use crate::sites::ignored::Ignored;
use crate::sites::json::{Lenient, members};
use crate::sites::tracking::body::Message;
use crate::sites::tracking::messages::Sender;
use crate::sites::visit::{Person, Visit};

/// Returns the fields `value`, `orderId` and `refundId` of the body of `POST /events`, for any event.
/// `day_of_page` is the day of the message, if a page has sent it.
///
/// # Errors
/// An amount is no number, or a refund lacks its order or its amount.
pub(super) fn order_fields(
    event: Option<ShopEvent>,
    properties: &Value,
    message_id: &Arc<str>,
    day_of_page: Option<Day>,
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
            return Err(Problem::invalid("/properties/total", "must not be 0 in a refund; send the refunded amount"));
        }

        value = value.map(|amount| -amount.abs());
        let refund_id = properties.at("refund_id").as_id().unwrap_or_else(|| Arc::clone(message_id));
        members.push(("refundId", Value::Text(refund_id)));
    }

    if matches!(event, Some(ShopEvent::Completed | ShopEvent::Refunded | ShopEvent::Canceled)) {
        // Without an id, each offer of the order would get all of its revenue.
        // A reloaded page sends a new message, so only the total tells its orders of one day apart.
        let of_page = day_of_page.map(|day| Arc::from(format!("{} {}", day.date(), value.unwrap_or_default())));
        members.push(("orderId", Value::Text(order_id.or(of_page).unwrap_or_else(|| Arc::clone(message_id)))));
    }
    members.extend(value.map(|value| ("value", Value::Number(value))));
    Ok(members)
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

        offers.retain(|offer| promoted != Some(*offer) && self.may_claim(*offer));
        for offer in promoted.into_iter().chain(offers) {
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

            match self.record_outcome((message, event), &Value::map(body), promoted == Some(offer), person).await {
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

    /// Returns the offer that an order names, or else the first that it lists.
    fn main_offer(self, properties: &Value) -> Option<OfferKey> {
        let listed =
            || offers_of_order(&self.ctx.view.catalog, properties).into_iter().find(|offer| self.may_claim(*offer));
        self.promoted_offer(properties).or_else(listed)
    }

    /// Returns the offers that an order lists, and that a decision can propose without leaving a trace in the profile.
    pub(super) fn unkept_offers(self, message: &Message) -> BTreeSet<OfferKey> {
        let view = &self.ctx.view;
        if view.keeps_propositions || ShopEvent::of(message.name()) != Some(ShopEvent::Completed) {
            return BTreeSet::new();
        }

        let reserves = |cap: &CapDefinition| {
            cap.enforcement == Enforcement::Strict && cap.placement.is_none() && !cap.count_on.is_redemption()
        };
        let mut offers = offers_of_order(&view.catalog, message.json.at("properties"));
        offers.retain(|offer| !view.catalog.caps(*offer).iter().any(reserves));
        offers
    }

    /// Returns a warning if such an offer has not converted, because the profile knows of no contact with it. Reports
    /// then show the order as unproven.
    pub(super) async fn unproven_mention(self, message: &Message, person: &Person, order_id: &str) -> Option<Problem> {
        let ctx = self.ctx;
        let found = Box::pin(ctx.handle().find_profile(ctx.tenant(), &person.customer, ctx.deadline)).await.ok()?;
        let order = found.profile?.interactions?.orders.get(Order::hash_of(order_id, None))?;

        let mut offers = self.unkept_offers(message);
        offers.retain(|offer| order.candidates.iter().any(|candidate| candidate.claim.shown.offer == *offer));
        offers.iter().for_each(|offer| self.log_unproven(*offer, (&found.customer.0, order_id)));

        let offer = ctx.view.catalog.offers().id_of(*offers.first()?)?;
        let warning = format!(
            "are stored, but give the offer {:?} no conversion, because the customer has no impression of it and its \
             decisions are not kept; report Promotion Viewed, or set keepPropositions",
            abbreviate(offer, 48)
        );
        Some(Problem::invalid("/properties", warning))
    }

    /// Logs the conversion that an order may have lost. A node does so once for the retries of one `order`.
    fn log_unproven(self, offer: OfferKey, order: (&str, &str)) {
        let ctx = self.ctx;
        let once = Rate::new(1, IGNORED_VALUE_MEMORY);
        if ctx.app.ignored_values.take((ctx.view.number, offer, order), once, false).is_none() {
            return;
        }

        let at = ctx.handle().time().unwrap_or_else(|_| ctx.now());
        let origin = Origin { source: Trust::Key, day: ctx.view.snapshot.calendar().day_at(at) };
        let outcome = LoggedOutcome::new(origin, OutcomeKind::Reported(CONVERSION), self.unplaced(offer), None);
        let body = RecordBody::Outcome(Box::new(LoggedOutcome { uncounted: Some(Uncounted::Unproven), ..outcome }));
        ctx.handle().log(&LogRecord { tenant: ctx.tenant().clone(), customer: None, at, body });
    }

    /// Returns the dimensions of an outcome that has joined no proposition.
    fn unplaced(self, offer: OfferKey) -> Dimensions {
        Dimensions {
            offer,
            category: self.ctx.view.snapshot.category_of(offer),
            creative: CreativeKey::NONE,
            channel: ChannelKey::NONE,
            placement: PlacementKey::NONE,
        }
    }

    /// Logs a page's order that `limit` has rejected, under the offer that would have got its revenue, if any.
    pub(super) fn log_rejected_order(
        self,
        limit: ValueLimit,
        message: &Message,
        event: &EventRequest,
        person: &Person,
    ) {
        let Some(page) = self.page else { return };
        let offer = self.main_offer(message.json.at("properties")).unwrap_or(OfferKey::NONE);

        let ignored = Ignored {
            source: page.trust(person),
            kind: OutcomeKind::Reported(CONVERSION),
            shown: self.unplaced(offer),
            proposition: None,
            uncounted: Some(Uncounted::Ignored),
            value: event.value,
            limit: Some(limit),
        };
        page.log_ignored(ignored, (&person.customer.0, event.order.as_ref().map(|order| &order.id)));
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

        let mut request = respond::read(ctx, &typed(body)?, &message.id).await?;
        request.client_time = event.at;
        if request.outcome == CONVERSION {
            request.value = event.value;
            request.order = event.order.clone().map(|order| OrderReport { is_mention: !is_promoted, ..order });
        }

        let channel = message.json.at("properties").at("channel").as_text();
        if let Some(channel) = channel.filter(|_| request.proposition.is_none() && request.channel == ChannelKey::NONE)
        {
            request.channel = key_named(catalog.channels(), channel).unwrap_or(ChannelKey::NONE);
        }

        // A page can repeat an outcome at will, so its clicks count once for each offer and day.
        let id = match &request.order {
            _ if self.page.is_none() || request.outcome == IMPRESSION => message.id.to_string(),
            Some(order) => format!("order {}", order.id),
            None => format!("day {}", Day::of(ctx.now()).0),
        };
        let (call, key) = self.call(&id, &format!("{} {}", request.outcome, request.offer.0), person);
        let record_key = RecordKey::of_outcome(&message.id, catalog, request.outcome, request.offer);
        let call = Call { record_key: Some(record_key), ..call };

        let Some(page) = self.page else { return Ok(ctx.handle().respond(request, call).await.map(drop)?) };
        let reach = page.reach(request.offer);
        let device = message.json.at("anonymousId").as_person_id().map(|id| page.visitor(&id).customer);
        let found = Box::pin(ctx.handle().find_profile(ctx.tenant(), &person.customer, ctx.deadline)).await?;
        let history = found.profile.and_then(|profile| profile.interactions).unwrap_or_default();
        let mut proposed = reach.latest_channel(&history.offers.proposed_channels(request.offer));

        if let Some(order) = request.order.as_mut().filter(|_| proposed.is_none() && !history.has_ghost(request.offer))
        {
            let is_merged =
                |id: &CustomerId| *id == person.customer || history.merges.joined().any(|known| known.from == *id);

            // An order can overtake the sign-in of its device, which may have the decision. The claim waits for that merge.
            if device.as_ref().is_some_and(|id| !is_merged(id)) {
                order.is_mention = true;
            } else if order.is_mention {
                // A mention without a decision would only use up its sender's share, and the order's key.
                return Ok(());
            }
        }

        if let Some(device) = device.filter(|_| proposed.is_none() && reach.has_several_channels()) {
            // A merge can move the device's propositions to the person at any time, so the person is read again afterward.
            for id in [&device, &found.customer] {
                let read = Box::pin(ctx.handle().find_profile(ctx.tenant(), id, ctx.deadline)).await?;
                // The device may lead to another customer, whose propositions say nothing about this person.
                let own = read.profile.and_then(|profile| profile.interactions).filter(|_| read.customer == *id);
                let channels = own.map(|history| history.offers.proposed_channels(request.offer)).unwrap_or_default();
                proposed = proposed.or(reach.latest_channel(&channels));
            }
        }
        reach.bind(&mut request, proposed);

        // The units that a proposition has reserved were counted against the share with its decision.
        let is_reserved = |held: &Reservation| {
            held.offer == request.offer && held.count_on == CountEvent::Impression && ctx.now() < held.expires_at
        };
        let is_counted = request.outcome == IMPRESSION && history.reservations.iter().any(is_reserved);
        if !is_counted && !page.is_within_shares(&request, key, call.trust) {
            log_beyond_share(page, &request, person);
            return Err(Problem::Forbidden(
                "the outcome is not counted, because the sender has used up its share of the offer's global cap; to \
                 count more, raise the site's capPercentPerAddress, and its capPercentAnonymous if that is below 100"
                    .into(),
            ));
        }

        ctx.handle().respond(request, Call { is_excess: page.is_excess(person), ..call }).await?;
        Ok(())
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
