//! Judges a call about a promotion code, and plans its command (docs/adr/0068).

use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::TenantCatalog;
use crate::catalog::outcomes::REDEMPTION;
use crate::codec::encode;
use crate::decide::context::SlotScope;
use crate::decide::situation::Situation;
use crate::decide::suppress::expiry;
use crate::expr::Spender;
use crate::keys::{ChannelKey, CreativeKey, OfferKey, PlacementKey, PoolKey};
use crate::model::code_pool::{CodePool, CodeState};
use crate::model::settings::Sentiment;
use crate::model::{Entity, Status};
use crate::profile::command::measuring::measure_respond;
use crate::profile::command::planning::{RespondRequest, plan_conversion, plan_respond};
use crate::profile::command::redemption::{Accepted, CodeCall, CodeStep, Hold, Rejection, Shortage};
use crate::profile::command::{CapTake, CountEvent, DecisionId, Idempotency, Respond, ShardOp, TakeAccount};
use crate::profile::ledger::facts::{Order, OrderFacts, OrderReport, RefundId};
use crate::profile::slots::SlotKey;
use crate::profile::state::codes::{CodeHold, PersonalCode, Promise};
use crate::profile::state::view::Instant;
use crate::profile::state::{Profile, Reservation};
use crate::profile::store::access::ProfileId;
use crate::snapshot::Binding;
use crate::snapshot::logic::predicate::Predicate;
use crate::snapshot::logic::rules::Effect;
use crate::time::Timestamp;

type PoolRow = Entity<PoolKey, CodePool>;

/// The reason why a call about a code has no command.
#[derive(Clone, Debug, PartialEq)]
pub enum Obstacle {
    /// The code is refused.
    Rejected(Rejection),
    /// The shard lacks units of a global cap.
    Short(Box<Shortage>),
    /// The catalog is older than one of the customer's codes.
    CatalogBehind,
    /// The offer's rules exceed the work budget, mostly for this spender.
    OverBudget(Spender),
}

impl From<Rejection> for Obstacle {
    fn from(rejection: Rejection) -> Self {
        Obstacle::Rejected(rejection)
    }
}

impl Situation<'_> {
    /// Returns the answer to a call about a code, and the command that must commit before it. `catalog` is the source of the
    /// snapshot, and `secret` the cluster's. O(the customer's codes and history + the offer's rules).
    ///
    /// # Errors
    /// See [`Obstacle`].
    pub fn plan_code(
        &self,
        call: &CodeCall,
        (catalog, secret): (&TenantCatalog, &SlotKey),
        binding: &mut Binding,
    ) -> Result<(Accepted, Option<ShardOp>), Obstacle> {
        let blocked = call.blocked_until.map(Rejection::TooManyTries);
        let cart = DecisionId(xxh3_64(call.cart.as_bytes()));
        let code = secret.digest(&self.request.tenant, &call.code.to_ascii_uppercase());
        let own = self.own_code(&call.code, catalog, secret);

        // A renewal is judged again, or else a hold could last forever.
        let held = self.hold_of(catalog, cart, code).filter(|_| call.step != CodeStep::Hold);
        let promise = match self.redeemed_promise(&call.step, code).or_else(|| held.map(|hold| hold.promise.clone())) {
            Some(promise) => promise,
            None => {
                let found = self.find_pool(own, &call.code, catalog)?;
                let (offer, pool) = found.ok_or(blocked.unwrap_or(Rejection::UnknownCode))?;
                Promise { offer, pool: pool.key, code, terms: pool.body.terms.clone() }
            }
        };
        let offer = promise.offer;

        let at = self.snapshot.customer_instant(self.subject, self.at.now).unwrap_or(*self.at);
        let mut respond = self.redemption(catalog, &promise, &call.step, &at);
        if let Some(order) = &mut respond.order {
            order.message.redeemer = call.redeemer;
        }
        let order = self.known_order(&respond);
        let holds = || self.code_holds().iter().filter(|hold| hold.promise.offer == offer);
        if let Some(blocked) = blocked.filter(|_| order.is_none() && holds().next().is_none()) {
            return Err(blocked.into());
        }

        let mut accepted = Accepted {
            offer_id: catalog.offers().id_ever(offer).unwrap_or_default().to_owned(),
            terms: order.as_ref().and_then(|order| order.promise.as_deref()).unwrap_or(&promise).terms.clone(),
            expires_at: None,
            is_repeat: false,
        };
        let hold = |units, promise| {
            let tenant = self.request.tenant.clone();
            let customer = self.request.customer.clone();
            Some(ShardOp::Hold(Box::new(Hold { tenant, customer, offer, cart, units, promise })))
        };
        let record = |respond| Some(measure_respond(catalog, self.subject.profile, respond));

        let is_undone = order.as_ref().map(OrderFacts::is_undone);
        match (&call.step, is_undone.or_else(|| self.was_erased_undone(&respond))) {
            (CodeStep::Redeem(_), Some(true)) => return Err(Rejection::Refunded.into()),
            (CodeStep::Refund(_), _) if order.as_ref().is_some_and(OrderFacts::has_live_redemption) => {
                return Ok((accepted, record(respond)));
            }
            // The first repeat of an imported line is stored, because the line can be removed.
            (CodeStep::Redeem(_), Some(false)) => {
                let is_first = order.as_ref().is_some_and(OrderFacts::lacks_live_redeem);
                let op = is_first.then(|| record(self.with_conversion(catalog, respond, &at)));
                return Ok((Accepted { is_repeat: true, ..accepted }, op.flatten()));
            }
            (CodeStep::Refund(_), Some(true)) => {
                let is_first = order.as_ref().is_some_and(OrderFacts::lacks_live_refund);
                return Ok((Accepted { is_repeat: true, ..accepted }, is_first.then(|| record(respond)).flatten()));
            }
            (CodeStep::Refund(_), Some(false)) if order.is_none() => return Err(Rejection::ErasedOrder.into()),
            (CodeStep::Refund(_), Some(false)) => return Ok((accepted, record(respond))),
            (CodeStep::Release, _) if holds().any(|hold| hold.cart == cart) => {
                return Ok((accepted, hold(Vec::new(), None)));
            }
            (CodeStep::Check | CodeStep::Hold | CodeStep::Release, _)
            | (CodeStep::Redeem(_) | CodeStep::Refund(_), None) => {}
        }

        // No step may reveal a code before its promotion begins.
        let availability = self.availability(catalog, &promise, held.is_some());
        match (&call.step, availability) {
            (_, Err(Rejection::UnknownCode)) => return Err(Rejection::UnknownCode.into()),
            (CodeStep::Release, _) => return Ok((accepted, None)),
            (CodeStep::Refund(_), _) => return Err(Rejection::UnknownOrder.into()),
            (CodeStep::Check | CodeStep::Hold | CodeStep::Redeem(_), availability) => availability?,
        }

        // A hold does not outlast the revocation of its code.
        if catalog.cap_of_pool(promise.pool).is_some() {
            let (_, state) = own.ok_or(Rejection::UnknownCode)?;
            if state == CodeState::Redeemed {
                return Err(Rejection::CustomerLimit.into());
            }
        }

        // A buyer must not hold with a qualifying cart, and then swap its items or place another "first" order.
        let inputs = self.hash_of_inputs(secret, None);
        let own_order = respond.order.as_ref().map(|order| &*order.id);
        if held.is_none_or(|hold| hold.inputs != inputs && hold.inputs != self.hash_of_inputs(secret, own_order)) {
            self.check_rules(offer, binding)?;
        }
        if call.subtotal.zip(promise.terms.minimum).is_some_and(|(subtotal, minimum)| subtotal < minimum.0) {
            return Err(Rejection::BelowMinimum.into());
        }
        self.check_units(offer, &respond.counts, &accepted)?;

        let op = match call.step {
            CodeStep::Redeem(_) => record(self.with_conversion(catalog, respond, &at)),
            CodeStep::Hold => {
                let expires_at = self.end_of_hold(catalog, offer, &respond.counts);
                let units = respond.counts.into_iter().map(|unit| CapTake { expires_at, ..unit }).collect();
                accepted.expires_at = Some(expires_at);
                hold(units, Some(CodeHold { cart, expires_at, inputs, promise }))
            }
            CodeStep::Check | CodeStep::Release | CodeStep::Refund(_) => None,
        };
        Ok((accepted, op))
    }

    fn code_holds(&self) -> &[CodeHold] {
        let history = self.subject.profile.and_then(|profile| profile.interactions.as_ref());
        history.map_or(&[], |history| &history.code_holds)
    }

    /// Returns the cart's hold on the code with this hash. Deleting the pool revokes it.
    fn hold_of(&self, catalog: &TenantCatalog, cart: DecisionId, code: u64) -> Option<&CodeHold> {
        let mut holds = self.code_holds().iter().filter(|hold| hold.cart == cart && self.at.now < hold.expires_at);
        holds.find(|hold| hold.promise.code == code && catalog.code_pools().get(hold.promise.pool).is_some())
    }

    /// Returns the keyed hash of the parts of the request that rules read, and of the customer's orders and redemptions.
    fn hash_of_inputs(&self, secret: &SlotKey, except_order: Option<&str>) -> u64 {
        let history = self.subject.profile.and_then(|profile| profile.interactions.as_ref());
        let all = history.into_iter().flat_map(|history| history.orders.iter());
        let others = all.filter(|order| Some(order.id.as_str()) != except_order);
        let orders: Vec<(u64, usize)> = others.map(|order| (order.hash, order.facts.len())).collect();

        let request = &self.request;
        let bytes = encode(&(request.channel, &request.attributes, &request.context, &request.segments, orders));
        secret.digest(&request.tenant, &bytes.escape_ascii().to_string())
    }

    /// Returns the promise with which the step's order has redeemed the code with this hash.
    fn redeemed_promise(&self, step: &CodeStep, code: u64) -> Option<Promise> {
        let (CodeStep::Redeem(id) | CodeStep::Refund(id)) = step else { return None };
        let orders = &self.subject.profile?.interactions.as_ref()?.orders;
        let own = orders.iter().filter(|order| order.id == *id && self.at.now < order.until);
        own.filter_map(|order| order.promise).find(|promise| promise.code == code).map(|promise| *promise)
    }

    fn personal_codes(&self) -> &[PersonalCode] {
        self.subject.profile.map_or(&[][..], Profile::codes)
    }

    /// Returns the offer and the state of the customer's personal code with this text, unless the code is revoked.
    fn own_code(&self, code: &str, catalog: &TenantCatalog, secret: &SlotKey) -> Option<(OfferKey, CodeState)> {
        let own = self.personal_codes().iter().find(|own| {
            own.text(catalog, &self.request.tenant, secret).is_some_and(|text| text.eq_ignore_ascii_case(code))
        })?;
        own.state(catalog).filter(|state| *state != CodeState::Revoked).map(|state| (own.offer, state))
    }

    /// Returns the offer and the pool of a code: the customer's `own`, or else a shared one.
    fn find_pool<'c>(
        &self,
        own: Option<(OfferKey, CodeState)>,
        code: &str,
        catalog: &'c TenantCatalog,
    ) -> Result<Option<(OfferKey, &'c PoolRow)>, Obstacle> {
        let pool = own.map_or_else(|| catalog.shared_pool(code), |(offer, _)| catalog.pool_of(offer));
        if pool.is_none() && self.personal_codes().iter().any(|own| own.is_newer_than(catalog)) {
            return Err(Obstacle::CatalogBehind);
        }
        Ok(pool.and_then(|pool| Some((catalog.offers().key_of(&pool.body.offer_id.0)?, &**pool))))
    }

    /// Returns the outcome that would redeem or refund the offer's code, with one unit of each cap on redemptions.
    fn redemption(&self, catalog: &TenantCatalog, promise: &Promise, step: &CodeStep, at: &Instant) -> Respond {
        let order = match step {
            CodeStep::Redeem(id) => {
                Some(OrderReport { id: id.clone(), refund: None, is_mention: false, lacks_currency: false })
            }
            CodeStep::Refund(id) => Some(OrderReport {
                id: id.clone(),
                refund: Some(RefundId::Given(id.clone())),
                is_mention: false,
                lacks_currency: false,
            }),
            CodeStep::Check | CodeStep::Hold | CodeStep::Release => None,
        };

        let request = RespondRequest {
            tenant: self.request.tenant.clone(),
            customer: self.request.customer.clone(),
            idempotency: Idempotency { key: 0, body: 0, until: at.now },
            proposition: None,
            provenance: Default::default(),
            feature_bins: Vec::new(),
            offer: promise.offer,
            creative: CreativeKey::NONE,
            channel: self.request.channel.unwrap_or(ChannelKey::NONE),
            placement: PlacementKey::NONE,
            outcome: REDEMPTION,
            sentiment: Sentiment::Positive,
            value: None,
            order,
            client_time: None,
            opt_out: None,
            withheld: false,
        };

        let mut respond = plan_respond(catalog, self.subject.profile, self.escrow, request, at);
        respond.counts.retain(|unit| unit.count_on == CountEvent::Outcome(REDEMPTION));
        if let Some(order) = &mut respond.order {
            order.promise = Some(Box::new(promise.clone()));
        }

        // A held-out customer who has the code uses a unit like anybody else.
        Respond { withheld: false, ..respond }
    }

    /// Adds the conversion that a redemption gives its offer, as soon as a server reports the order.
    fn with_conversion(&self, catalog: &TenantCatalog, mut respond: Respond, at: &Instant) -> Respond {
        let id = ProfileId { tenant: respond.tenant.clone(), customer: respond.customer.clone() };
        let shown = respond.dimensions();
        let profile = self.subject.profile;
        if let Some(order) = &mut respond.order {
            let purchase = profile.and_then(|profile| profile.order(Order::hash_of(&order.id, None)));
            let amount = purchase.and_then(|purchase| purchase.balance().amount);
            let conversion = plan_conversion(catalog, (profile, self.escrow), (&id, order), (shown, amount), at);
            order.conversion = conversion.map(Box::new);
        }
        respond
    }

    fn known_order(&self, respond: &Respond) -> Option<OrderFacts> {
        let orders = &self.subject.profile?.interactions.as_ref()?.orders;
        orders.get(respond.order.as_ref()?.hash).filter(|order| self.at.now < order.until)
    }

    /// Returns whether the order's redemption was refunded before the customer's erasure; `None` if none was erased.
    fn was_erased_undone(&self, respond: &Respond) -> Option<bool> {
        let history = self.subject.profile?.interactions.as_ref()?;
        history.was_erased_undone(respond.order.as_ref()?.hash, self.at.now)
    }

    /// Returns the units that the customer holds for the offer. The next command frees those that have expired.
    fn held(&self, offer: OfferKey) -> impl Iterator<Item = &Reservation> {
        let history = self.subject.profile.and_then(|profile| profile.interactions.as_ref());
        let all = history.into_iter().flat_map(|history| history.reservations.iter());
        all.filter(move |held| held.offer == offer && held.is_hold())
    }

    /// Checks the status of offer and pool, the schedule and the emergency exclusion. Only an exclusion stops a held code.
    fn availability(&self, catalog: &TenantCatalog, promise: &Promise, is_held: bool) -> Result<(), Rejection> {
        let offer = &catalog.offers().get(promise.offer).ok_or(Rejection::UnknownCode)?.body;
        let pool = &catalog.code_pools().get(promise.pool).ok_or(Rejection::UnknownCode)?.body;
        if is_held {
            return if offer.emergency_excluded { Err(Rejection::Unavailable) } else { Ok(()) };
        }

        if offer.status == Status::Draft || pool.status == Status::Draft {
            return Err(Rejection::UnknownCode);
        }
        let place = self.snapshot.place(promise.offer).ok_or(Rejection::Unavailable)?;
        let part = &self.snapshot.parts[place.part];
        let position = place.position;
        let hours = &part.block.hours[position as usize];
        if self.at.now < hours.from {
            return Err(Rejection::UnknownCode);
        }
        let is_live = pool.status == Status::Active && part.live.has(position) && !part.excluded.has(position);
        if is_live && hours.are_open(self.at.now, &self.at.frame) { Ok(()) } else { Err(Rejection::Unavailable) }
    }

    /// Checks the offer's `eligibility` and hard rules, except those that only say when to show it.
    fn check_rules(&self, offer: OfferKey, binding: &mut Binding) -> Result<(), Obstacle> {
        let offer_index = self.snapshot.offer_index(offer).ok_or(Rejection::Unavailable)?;
        let scope =
            SlotScope { channel: self.request.channel.unwrap_or(ChannelKey::NONE), placement: PlacementKey::NONE };
        let applies: fn(&Predicate) -> bool =
            |predicate| !matches!(predicate, Predicate::Recency { .. } | Predicate::Propensity { .. });
        self.examine(binding, None, |ctx, evaluation, _| {
            let (part, position) = ctx.locate(offer_index);
            let wide =
                ctx.shared.wide_rules.iter().filter(|(_, scopes)| evaluation.binds(ctx, scopes, offer_index, scope));
            let rules = part.block.own_rules(position).chain(wide.map(|(rule, _)| rule));
            let mut rules = rules.filter(|rule| {
                rule.effect == Effect::Hard && applies(&rule.predicate) && evaluation.selects(ctx, rule.key)
            });
            let is_eligible = evaluation.is_eligible(ctx, offer_index, applies)
                && rules.all(|rule| evaluation.passes(ctx, rule, offer_index));
            match evaluation.over_budget() {
                Some(spender) => Err(Obstacle::OverBudget(spender)),
                None if is_eligible => Ok(()),
                None => Err(Rejection::Ineligible.into()),
            }
        })
    }

    /// Checks that each cap has a unit for the customer. The customer's own hold counts as free.
    fn check_units(&self, offer: OfferKey, units: &[CapTake], accepted: &Accepted) -> Result<(), Obstacle> {
        let now = self.at.now;
        let stranger = Profile::default();
        let mut accounts = Vec::new();
        for unit in units {
            match unit.account {
                TakeAccount::Profile { limit, window } => {
                    if !self.subject.profile.unwrap_or(&stranger).has_unit(unit.cap, limit, window, now) {
                        return Err(Rejection::CustomerLimit.into());
                    }
                }
                TakeAccount::Global { account, amount } => {
                    let own = self.held(offer).map(|held| match held.account {
                        TakeAccount::Global { account: of, amount } if of == account => amount,
                        TakeAccount::Global { .. } | TakeAccount::Profile { .. } => 0,
                    });
                    if self.escrow.free(unit.cap, now).map_or(0, |free| free.amount) + own.sum::<u64>() < amount {
                        accounts.push((account, amount));
                    }
                }
            }
        }

        if accounts.is_empty() {
            return Ok(());
        }
        Err(Obstacle::Short(Box::new(Shortage { offer, accounts, accepted: accepted.clone() })))
    }

    /// Returns the end of a hold: after the shortest `reservationSeconds` of the caps, or when a global cap's period ends.
    fn end_of_hold(&self, catalog: &TenantCatalog, offer: OfferKey, units: &[CapTake]) -> Timestamp {
        let caps = catalog.caps(offer).iter().filter(|cap| cap.count_on.is_redemption());
        let seconds = caps.filter_map(|cap| cap.reservation_seconds).min();
        let seconds = seconds
            .unwrap_or_else(|| self.snapshot.reservation_seconds(self.request.channel.unwrap_or(ChannelKey::NONE)));
        let period_ends = units.iter().filter_map(|unit| Some(self.escrow.free(unit.cap, self.at.now)?.until));
        period_ends.fold(expiry(self.at.now, seconds), Ord::min)
    }
}
