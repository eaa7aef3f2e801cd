//! Applies the messages of a batch: `identify` patches a profile, `track` records an event, and `alias` merges.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hash;
use std::sync::Arc;

use futures_util::future::join_all;
use proffer_cluster::Error;
use proffer_cluster::requests::{Call, CallKey};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::fields::fault::{Faults, abbreviate};
use proffer_engine::keys::CustomerId;
use proffer_engine::model::metric::PROPERTIES;
use proffer_engine::model::shop_event::ShopEvent;
use proffer_engine::profile::apply::merging::Unmergeable;
use proffer_engine::profile::command::Idempotency;
use proffer_engine::profile::command::measuring::EventRequest;
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::ledger::contribution::OrderError;
use proffer_engine::profile::ledger::record_keys::RecordKey;
use proffer_engine::profile::records::{LogRecord, RecordBody, RejectedEvent, ValueLimit};
use proffer_engine::time::{Day, Timestamp};
use proffer_engine::value::Value;
use serde::Serialize;
use xxhash_rust::xxh3::Xxh3;

use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::context::unfinished::{BatchId, Failure};
use crate::handlers::customers::profiles::{Replaces, read_patch};
use crate::handlers::decisions::{events, orders};
use crate::handlers::warnings;
use crate::limits::{CUSTOMER_ID_BYTES_MAX, NAME_BYTES_MAX, TRACKING_PERSONS_AT_ONCE};
use crate::problem::Problem;
use crate::response::json_ok;
use crate::sites::json::{Lenient, members};
use crate::sites::tracking::Action;
use crate::sites::tracking::body::{self, Message, shortened};
use crate::sites::tracking::shop::order_fields;
use crate::sites::visit::{Limited, Person, Proof, Visit, too_many_calls, visitor_profile};
use crate::tokens::idempotency::call_key;
use crate::wire::field::{fits, is_short};
use crate::wire::value::Number;

/// The sender of a batch: a server with an API key, or a page of a site.
#[derive(Clone, Copy)]
pub(super) struct Sender<'a> {
    pub(super) ctx: &'a RequestContext,
    pub(super) page: Option<&'a Visit>,
}

#[derive(Serialize)]
struct TrackingResponse {
    success: bool,
    rejected: Vec<Rejected>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    waiting: Vec<Rejected>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Rejected {
    message_id: String,
    reason: String,
}

/// A message with its index in the batch.
type Indexed<'m> = (usize, &'m Message);

/// Returns the place in a message of a field of the `POST /events` body that the message became.
fn in_message(pointer: &str) -> String {
    match pointer {
        "/value" => "/properties/total",
        "/orderId" => "/properties/order_id",
        "/refundId" => "/properties/refund_id",
        "/currency" => "/properties/currency",
        other => other,
    }
    .to_owned()
}

impl Sender<'_> {
    /// Applies the messages of the request. Answers 200 unless a retry can help one of them.
    pub(super) async fn receive(self, action: Action) -> HandlerResult {
        let messages = body::read(self.ctx, action, self.page.is_some())?;
        let is_ignored = self.page.is_some_and(|page| page.is_bot || page.has_gpc());
        let failures = if is_ignored { Vec::new() } else { self.attempt(&messages).await? };
        let meters = &self.ctx.app.meters;
        meters.accepted_events.add((messages.len() - failures.len()) as u64);
        meters.rejected_events.add(failures.len() as u64);
        let mut rejected = Vec::with_capacity(failures.len());
        for some in failures.chunks(TRACKING_PERSONS_AT_ONCE) {
            let logged = some.iter().map(|(index, problem)| self.reject(&messages[*index], problem));
            rejected.extend(join_all(logged).await);
        }

        let failed: BTreeSet<usize> = failures.iter().map(|(index, _)| *index).collect();
        let mut checks = Vec::new();
        for (index, message) in messages.iter().enumerate() {
            if self.page.is_none() && !failed.contains(&index) && self.may_wait(message) {
                checks.push(self.report_if_waiting(message));
            }
        }

        let mut waiting = Vec::new();
        while !checks.is_empty() {
            let next = checks.split_off(checks.len().saturating_sub(TRACKING_PERSONS_AT_ONCE));
            waiting.extend(join_all(next).await.into_iter().flatten());
        }
        Ok(json_ok(&TrackingResponse { success: true, rejected, waiting }))
    }

    /// Returns true for a refund, and for an order that lists an offer whose propositions are not kept.
    fn may_wait(self, message: &Message) -> bool {
        ShopEvent::of(message.name()).is_some_and(ShopEvent::is_refund) || !self.unkept_offers(message).is_empty()
    }

    /// Logs a message that is stored but does not count yet, because the SDKs show no answers.
    async fn report_if_waiting(self, message: &Message) -> Option<Rejected> {
        let person = self.subject(message).ok()?;
        let order = message.json.at("properties").at("order_id").as_id().unwrap_or_else(|| Arc::clone(&message.id));

        let problem = if ShopEvent::of(message.name())?.is_refund() {
            let is_waiting = orders::is_unknown_order(self.ctx, &person.customer, &order).await.ok()?;
            is_waiting.then(|| Problem::invalid("/orderId", orders::WAITING_REFUND))?
        } else {
            self.unproven_mention(message, &person, &order).await?
        };
        Some(self.reject(message, &problem).await)
    }

    /// Applies the messages that no earlier attempt at this node has settled. Returns all rejections of the batch.
    ///
    /// # Errors
    /// A retry can help one of the messages.
    async fn attempt(self, messages: &[Message]) -> Result<Vec<Failure>, Problem> {
        let first_retryable = |failures: &[Failure]| failures.iter().position(|(_, problem)| problem.retryable());
        let id = self.batch_id(messages);
        let unfinished = &self.ctx.app.unfinished_batches;
        let mut failures = unfinished.take(id).unwrap_or_default();
        let remaining: BTreeSet<usize> = match first_retryable(&failures) {
            // A later rejection is tried again too, because the message that is missing may have caused it.
            Some(place) => failures.drain(place..).map(|(index, _)| index).collect(),
            None => (0..messages.len()).collect(),
        };
        failures.extend(self.apply_batch(messages, &remaining).await);

        let Some(place) = first_retryable(&failures) else { return Ok(failures) };
        let problem = failures[place].1.clone();
        let has_progress = failures.len() - place < messages.len();
        if !has_progress {
            return Err(problem);
        }
        let applied = messages.len() - failures.len();
        unfinished.keep(id, failures);
        Err(Problem::Partial {
            cause: Box::new(problem),
            applied,
            asked: messages.len(),
            lines: Vec::new(),
            stored: Vec::new(),
        })
    }

    /// Identifies a batch by the fields that the SDKs leave unchanged in a retry.
    fn batch_id(self, messages: &[Message]) -> BatchId {
        let mut hasher = Xxh3::new();
        self.page.map(|page| &page.site.id).hash(&mut hasher);
        for message in messages {
            match message.json.at("messageId").as_id().filter(|id| !id.is_empty()) {
                Some(id) => (id, message.name(), message.person_id()).hash(&mut hasher),
                None => call_key("", "", &message.json).body.hash(&mut hasher),
            }
        }
        let sender = (self.ctx.view.number, self.page.is_some());
        BatchId { sender, messages: messages.len(), hash: hasher.digest128() }
    }

    /// Applies the messages whose index is in `remaining`, and those of different persons side by side.
    /// An `alias` concerns two persons, so it runs alone.
    async fn apply_batch(self, messages: &[Message], remaining: &BTreeSet<usize>) -> Vec<Failure> {
        let messages: Vec<Indexed<'_>> = messages.iter().enumerate().collect();
        let is_alias = |(_, message): &Indexed<'_>| &*message.kind == "alias";
        let runs: Vec<_> = messages.chunk_by(|earlier, later| !is_alias(earlier) && !is_alias(later)).collect();
        let mut failures = Vec::new();
        for run in runs {
            let mut by_person = BTreeMap::<_, Vec<Indexed<'_>>>::new();
            for &(index, message) in run.iter().filter(|(index, _)| remaining.contains(index)) {
                by_person.entry(message.person_id()).or_default().push((index, message));
            }
            let mut waiting: Vec<_> = by_person.into_values().map(|own| self.apply_in_order(own)).collect();
            while !waiting.is_empty() {
                let next = waiting.split_off(waiting.len().saturating_sub(TRACKING_PERSONS_AT_ONCE));
                failures.extend(join_all(next).await.into_iter().flatten());
            }
        }
        failures
    }

    /// Applies one person's messages in the order of their time.
    /// After a failure that a retry can help, the remaining messages fail with the same problem.
    async fn apply_in_order(self, mut messages: Vec<Indexed<'_>>) -> Vec<Failure> {
        messages.sort_by_cached_key(|&(_, message)| message.time.as_ref().ok());
        let mut failures: Vec<Failure> = Vec::new();
        for (index, message) in messages {
            let problem = match failures.last() {
                Some((_, earlier)) if earlier.retryable() => Some(earlier.clone()),
                _ => self.apply(message).await.err(),
            };
            failures.extend(problem.map(|problem| (index, problem)));
        }
        failures
    }

    /// Writes a rejected message to the decision log. A server's record names the customer and the order, so that the shop
    /// can find the message. The customer's erasure covers that record.
    async fn reject(self, message: &Message, problem: &Problem) -> Rejected {
        let ctx = self.ctx;
        let message_id = shortened(&message.id);
        let reason = abbreviate(&problem.clone().map_pointers(in_message).detail(), NAME_BYTES_MAX).into_owned();
        if self.page.is_none_or(|page| page.take(Limited::Calls).is_some()) {
            let event = Some(shortened(message.name())).filter(|name| !name.is_empty());
            let customer = if self.page.is_none() { self.profile_id(message).await } else { None };
            let order = customer.as_ref().and(message.json.at("properties").at("order_id").as_id());
            let order = order.map(|id| shortened(&id));
            let rejected = RejectedEvent { message_id: message_id.clone(), event, order, reason: reason.clone() };
            let at = ctx.handle().time().unwrap_or_else(|_| ctx.now());
            let body = RecordBody::Rejected(rejected.into());
            ctx.handle().log(&LogRecord { tenant: ctx.tenant().clone(), customer, at, body });
        }
        Rejected { message_id, reason }
    }

    /// Returns the id of the profile that a message is about, after merges; `None` if that is unknown or was erased since.
    async fn profile_id(self, message: &Message) -> Option<CustomerId> {
        let ctx = self.ctx;
        let person = self.subject(message).ok()?;
        self.check_not_erased(&person, message.time.clone().unwrap_or(Timestamp(0))).await.ok()?;
        Some(ctx.handle().find_profile(ctx.tenant(), &person.customer, ctx.deadline).await.ok()?.customer)
    }

    async fn apply(self, message: &Message) -> Result<(), Problem> {
        let at = message.time.clone()?;
        match &*message.kind {
            "identify" => self.identify(message, at).await,
            "track" | "page" | "screen" => self.track(message, at).await,
            "alias" => self.alias(message, at).await,
            "group" => Ok(()),
            _ => Err(Problem::invalid("/type", "must be identify, track, page, screen, group or alias")),
        }
    }

    /// Returns the person that a message is about. A server's `anonymousId` often comes from a cookie, so it names a visitor.
    fn subject(self, message: &Message) -> Result<Person, Problem> {
        let is_anonymous = self.page.is_none() && message.json.at("userId").as_person_id().is_none();
        self.person(
            "/userId",
            message.person_id().map(|id| if is_anonymous { self.servers_visitor(message, &id) } else { id }),
        )
    }

    /// Returns the `visitorKey` of the site that a server's message names, or else the one that all sites have.
    fn visitor_key(self, message: &Message) -> Option<String> {
        let catalog = &self.ctx.view.catalog;
        let named = message.json.at("context").at("siteKey").as_id().and_then(|key| catalog.site(&key));

        let mut sites = catalog.sites().iter();
        let only = sites.next().filter(|first| sites.all(|site| site.body.visitor_key() == first.body.visitor_key()));
        named.or(only).map(|site| site.body.visitor_key().to_owned())
    }

    /// Returns the profile id for an `anonymousId` that a server sends.
    fn servers_visitor(self, message: &Message, id: &str) -> Arc<str> {
        visitor_profile(&self.visitor_key(message).unwrap_or_default(), id).0
    }

    /// Returns the person that `id` names. In a page, only a customer token names a customer.
    fn person(self, member: &str, id: Option<Arc<str>>) -> Result<Person, Problem> {
        let id = id.ok_or_else(|| {
            Problem::invalid(member, "is missing, or is a placeholder such as undefined; send the person's real id")
        })?;
        match self.page {
            None if id.len() > CUSTOMER_ID_BYTES_MAX => {
                Err(Problem::invalid(member, format!("must be at most {CUSTOMER_ID_BYTES_MAX} bytes long")))
            }
            None => Ok(Person::new(CustomerId(id), Proof::Key)),
            Some(page) => match page.named(&id) {
                Some(person) if person.proof == Proof::Claimed => Ok(page.visitor(&id)),
                Some(person) => Ok(person),
                None => Err(Problem::invalid(
                    member,
                    "is a customer token that is invalid, revoked or expired; have your server get a new token from \
                     POST /api/v1/sites/SITE/customer-tokens",
                )),
            },
        }
    }

    /// Returns true if data about the person may be stored. A page's message counts against the site's rate limits, and
    /// ends a visitor's alias. The opt-out of its browser holds whoever is signed in.
    ///
    /// # Errors
    /// The message, or its customer token, is from before the person's erasure.
    async fn may_store(self, message: &Message, person: &Person, at: Timestamp) -> Result<bool, Problem> {
        let Some(page) = self.page else { return self.check_not_erased(person, at).await.map(|()| true) };
        page.take(Limited::Outcomes).ok_or_else(too_many_calls)?;
        page.check_token(person).await?;
        self.check_not_erased(person, at).await?;
        let browser = message.json.at("anonymousId").as_person_id().map(|id| page.visitor(&id));
        if let Some(browser) = browser.filter(|browser| browser != person) {
            let found = self.ctx.handle().find_profile(self.ctx.tenant(), &browser.customer, self.ctx.deadline).await?;
            if page.is_opted_out(&found) {
                return Ok(false);
            }
        }
        Ok(!page.is_opted_out(&page.own_profile(person).await?))
    }

    /// Refuses a message from before the person's erasure. The shard that writes checks only the profile's own id,
    /// which is another one after a merge.
    async fn check_not_erased(self, person: &Person, at: Timestamp) -> Result<(), Problem> {
        let call = self.page.map_or(Call::until(self.ctx.deadline), |page| page.call(person));
        match self.ctx.handle().predates_erasure(self.ctx.tenant(), &person.customer, at, call).await? {
            true => Err(Problem::NotFound(
                "the customer was erased after this message was created, so the message is ignored; do not resend it"
                    .to_owned(),
            )),
            false => Ok(()),
        }
    }

    /// Returns the parameters of one of a message's writes. `part` tells them apart. The first body with a key wins.
    pub(super) fn call(self, id: &str, part: &str, person: &Person) -> (Call, CallKey) {
        let key = self.ctx.table_key_of(&person.customer, call_key(&format!("tracking {part}"), id, &Value::Null));
        let trust = self.page.map_or(Trust::Key, |page| page.trust(person));
        (Call { idempotency: Some(key), trust, ..Call::until(self.ctx.deadline) }, key)
    }

    async fn identify(self, message: &Message, at: Timestamp) -> Result<(), Problem> {
        let ctx = self.ctx;
        let json = &message.json;
        let person = self.subject(message)?;

        if let (Some(page), Some(browser)) = (self.page, json.at("anonymousId").as_person_id())
            && page.site.body.merge_on_sign_in
            && !person.proof.is_anonymous()
        {
            self.check_not_erased(&person, at).await?;
            // The SDK repeats the message after an unknown outcome. A refused merge does not hold back the traits.
            if page.sign_in(&browser, &person).await == Some(Error::Unknown) {
                return Err(Error::Unknown.into());
            }
        }

        let site = self.page.filter(|_| person.proof != Proof::Signed { has_profile_access: true });
        let may_write = |name: &str| site.is_none_or(|page| page.site.body.traits.iter().any(|listed| listed == name));
        // RudderStack's SDKs put the traits into the context.
        let given = members(json.at("context").at("traits")).chain(members(json.at("traits")));
        let traits: BTreeMap<_, _> = given.filter(|(name, _)| may_write(name)).collect_by_insert();
        let creates_customer = self.page.is_none() && !person.customer.is_visitor();
        if traits.is_empty() && !creates_customer {
            return Ok(());
        }

        let traits = Value::map(traits.into_iter().map(|(name, of)| (name, of.clone())));
        let mut faults = Faults::new();
        let read = read_patch(ctx, &Value::map([("attributes", traits)]), Replaces::Nothing, &mut faults);
        Problem::check(faults)?;

        let mut patch = read.unwrap_or_default().1;
        let (call, CallKey { key, body }) = self.call(&message.id, "identify", &person);
        let until = ctx.now().plus_ms(ctx.view.catalog.quotas().outcome_key_ms());
        (patch.as_of, patch.idempotency) = (Some(at), Some(Idempotency { key, body, until }));

        if self.may_store(message, &person, at).await? {
            ctx.handle().patch_profile(ctx.tenant(), &person.customer, patch, call).await?;
        }
        Ok(())
    }

    async fn track(self, message: &Message, at: Timestamp) -> Result<(), Problem> {
        let ctx = self.ctx;
        let name = message.name();
        let properties = message.json.at("properties");
        if name.is_empty() {
            return Err(Problem::invalid("/event", "is required"));
        }

        let settings = ctx.view.catalog.settings();
        let shop = settings.shop_event(name);
        let order_id = ["order_id", "orderId"].into_iter().find_map(|name| properties.at(name).as_id());
        let purchase = order_id.filter(|_| settings.is_purchase(name));

        let is_counted = warnings::of_event(&ctx.view.catalog, name).is_none();
        if shop.is_none() && purchase.is_none() && !is_counted {
            return Ok(());
        }

        let person = self.subject(message)?;
        let kept = members(properties).filter(|(name, value)| fits(name) && is_short(value));
        let mut body = order_fields(shop, properties, &message.id, self.page.map(|_| Day::of(at)))?;
        let is_negative = body.iter().any(|(_, value)| value.as_number().is_some_and(|value| value < 0.0));
        if let Some(id) = purchase.filter(|_| !is_negative) {
            body.retain(|(name, _)| *name != "orderId");
            body.push(("orderId", Value::Text(id)));
        }
        body.extend([
            ("customerId", Value::Text(Arc::clone(&person.customer.0))),
            ("type", Value::text(name)),
            ("properties", Value::map(kept.map(|(name, value)| (name, value.clone())))),
        ]);

        let recommendation_id = properties.at("recommendationId").as_id().filter(|_| self.page.is_none());
        let event = events::read(ctx, typed(&Value::map(body))?, &message.id, recommendation_id.as_deref()).await?;
        let event = EventRequest { at: Some(at), ..event };

        self.check_listed(message, &event, shop, &person)?;
        if !self.may_store(message, &person, at).await? {
            return Ok(());
        }

        if is_counted || event.order.is_some() {
            let call = self.call(&message.id, "event", &person).0;
            let is_excess = event.order.is_some() && self.page.is_some_and(|page| page.is_excess(&person));
            let record_key = Some(RecordKey::of_event(&message.id, name));
            let recorded = ctx.handle().event(event.clone(), Call { is_excess, record_key, ..call }).await;
            if matches!(recorded, Err(Error::Order(OrderError::TooManyFromPages))) {
                self.log_rejected_order(ValueLimit::OrdersPerDay, message, &event, &person);
            }
            recorded?;
        }

        match shop {
            Some(shop) => self.record_outcomes(shop, message, &event, &person).await,
            None => Ok(()),
        }
    }

    /// Refuses a page's event unless its site lists the event and allows its value.
    fn check_listed(
        self,
        message: &Message,
        event: &EventRequest,
        shop: Option<ShopEvent>,
        person: &Person,
    ) -> Result<(), Problem> {
        let Some(page) = self.page else { return Ok(()) };
        let is_refund = event.order.as_ref().is_some_and(|order| order.refund.is_some());
        if is_refund && person.proof.is_anonymous() {
            return Err(Problem::Forbidden(
                "a refund needs an API key or a customer token; send it from a server with an API key as the write key"
                    .to_owned(),
            ));
        }

        let listed = page.site.body.tracked_events.iter().find(|listed| listed.event == event.event_type);
        let listed = listed.ok_or_else(|| {
            Problem::invalid(
                "/event",
                "is not among the site's trackedEvents; add it there, or send the event from a server with an API key",
            )
        })?;

        let is_named_refund = shop.is_some_and(ShopEvent::is_refund);
        let value = event.value.filter(|_| !is_named_refund).map(|amount| amount.value.0 as f64 / 1e6);
        let metrics = self.ctx.view.catalog.metrics().iter().filter(|row| row.body.events.contains(&event.event_type));
        let summed =
            metrics.filter_map(|row| event.properties.get(row.body.field.strip_prefix(PROPERTIES)?)?.as_number());
        let outside = summed.chain(value).find(|number| !(0.0..=listed.max_value).contains(number));
        if outside.is_none() && is_refund == is_named_refund {
            return Ok(());
        }

        let is_purchase = self.ctx.view.catalog.settings().is_purchase(&event.event_type);
        if is_purchase && event.order.is_some() && !is_refund && page.take(Limited::Outcomes).is_some() {
            self.log_rejected_order(ValueLimit::MaxValue, message, event, person);
        }

        let found =
            outside.map(|number| format!(", but has {}", serde_json::json!(Number(number)))).unwrap_or_default();
        Err(Problem::invalid(
            "/properties",
            format!(
                "must have values from 0 to the event's maxValue in the site's trackedEvents{found}; correct the \
                 value, or raise maxValue"
            ),
        ))
    }

    /// Returns the profile that a server's `previousId` names: the kind that the message states, or else the one that exists.
    async fn previous_profile(self, message: &Message, id: CustomerId) -> Result<CustomerId, Problem> {
        let ctx = self.ctx;
        let visitor = CustomerId(self.servers_visitor(message, &id.0));
        if id.is_visitor() || visitor.0.len() > CUSTOMER_ID_BYTES_MAX {
            return Ok(id);
        }

        let is_anonymous = message.json.at("anonymousId").as_id().as_ref() == Some(&id.0);
        if is_anonymous {
            return Ok(visitor);
        }
        if message.json.at("context").at("previousIdType").as_id().as_deref() == Some("userId") {
            return Ok(id);
        }

        let Some(named) = ctx.handle().find_profile(ctx.tenant(), &id, ctx.deadline).await?.profile else {
            return Ok(visitor);
        };
        // A page that claims an unknown id creates a profile, but no customer.
        let is_customer = named.last_visit.is_none();
        if ctx.handle().find_profile(ctx.tenant(), &visitor, ctx.deadline).await?.profile.is_none() {
            return Ok(id);
        }

        // Any page can create a site's visitor under a customer's id. A forged cookie looks the same,
        // and choosing the customer would merge them into the forger.
        if is_customer && self.visitor_key(message).is_some() {
            return Err(Problem::invalid(
                "/previousId",
                "names both a customer and a visitor; for the visitor, also send it as anonymousId, and for the \
                 customer, set context.previousIdType to userId",
            ));
        }
        Ok(visitor)
    }

    async fn alias(self, message: &Message, at: Timestamp) -> Result<(), Problem> {
        let [user, previous] = ["userId", "previousId"].map(|name| message.json.at(name).as_person_id());
        // Segment's browser SDK sends the current id twice once somebody is identified.
        if user.is_some() && user == previous {
            return Ok(());
        }

        let ctx = self.ctx;
        let target = self.person("/userId", user)?;
        if target.proof.is_anonymous() {
            return Err(Problem::Forbidden(
                "an alias needs an API key or a customer token; send it from a server with an API key as the write key"
                    .to_owned(),
            ));
        }

        let source = self.person("/previousId", previous.clone())?;
        if source.customer == target.customer {
            return Ok(());
        }

        self.check_not_erased(&target, at).await?;
        self.check_not_erased(&source, at).await?;

        let mut from = source.customer.clone();
        let merged = match self.page {
            None => {
                let source = Person::new(self.previous_profile(message, source.customer).await?, Proof::Key);
                from.clone_from(&source.customer);
                self.check_not_erased(&source, at).await?;
                ctx.handle()
                    .merge_profiles(ctx.tenant(), &target.customer, &source.customer, Call::until(ctx.deadline))
                    .await
                    .err()
            }
            Some(page) if page.site.body.merge_on_sign_in && source.is_visitor() => {
                page.merge_visitor(&previous.unwrap_or_default(), &target).await.err()
            }
            Some(_) => {
                let cause = match source.is_visitor() {
                    true => "a page cannot merge profiles while the site's mergeOnSignIn is off; turn it on, or",
                    false => "a page can merge only an anonymous visitor, but previousId is a known customer;",
                };
                return Err(Problem::Forbidden(format!("{cause} send the alias from a server with an API key")));
            }
        };

        match merged {
            // These two errors name customers.
            Some(Error::Moved { .. }) => {
                Err(Problem::invalid("/userId", "was merged into another customer; use that customer's id"))
            }
            Some(Error::Unmergeable(Unmergeable::AlreadyMerged { .. })) => Err(Problem::invalid(
                "/previousId",
                "cannot be merged: it was merged into another customer; do not resend the message, but call POST \
                 /api/v1/profiles/{customerId}/merge, whose error names that customer",
            )),
            // A message cannot say `distinct`, and its error is shortened.
            Some(Error::Unmergeable(Unmergeable::KeyExpired)) => Err(Problem::invalid(
                "/previousId",
                format!(
                    "may share a record with userId whose id has expired; if it does not, call POST \
                     /api/v1/profiles/{{customerId}}/merge with \"distinct\": true and \"from\": {:?}",
                    from.0
                ),
            )),
            Some(Error::Unmergeable(reason)) => {
                Err(Problem::invalid("/previousId", format!("cannot be merged: {reason}")))
            }
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
    }
}
