//! Makes decisions for web pages. A call that is refused or fails gets the fallback offers or none, but no error.

use std::sync::Arc;

use proffer_cluster::Error;
use proffer_cluster::catalog::view::TenantView;
use proffer_cluster::requests::{Call, CallKey, Decided};
use proffer_engine::decide::request::{EarlierChoice, Explain, Readable, Request, SlotRequest, SlotTarget};
use proffer_engine::keys::{ActivityKey, CreativeKey, OfferKey, OptOut};
use proffer_engine::model::activity::Activity;
use proffer_engine::model::creative::Creative;
use proffer_engine::model::creative::template::Escape;
use proffer_engine::model::offer::Offer;
use proffer_engine::model::site::SiteSlot;
use proffer_engine::model::{Entity, Status};
use proffer_engine::profile::command::decision::{Proposition, PropositionKind};
use proffer_engine::profile::records::{
    DecisionFacts, LogRecord, LoggedDecision, LoggedProposition, LoggedSelection, RecordBody,
};
use proffer_engine::time::Day;
use proffer_engine::value::Value;
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

use crate::admission::sites::Degraded;
use crate::limits::{IDS_PER_CALL, LAST_WORD, PROPOSITIONS_MAX};
use crate::problem::for_operator;
use crate::sites::visit::{Limited, Person, Proof, Visit};
use crate::tokens::site::{EventToken, TokenDecision};
use crate::wire::answer::{Content, Words};
use crate::wire::resolve::{channel_of_activity, for_activities};

/// The activity of a slot, as the catalog holds it.
pub(super) type ActivityRow = Entity<ActivityKey, Activity>;

/// A page's request for offers, with its names resolved.
pub(super) struct Question<'a> {
    pub(super) person: &'a Person,
    /// True if the person is a visitor whose id this call has drawn.
    pub(super) is_new: bool,
    /// The people that the call's other ids name, such as the browser's visitor. Their opt-outs apply too.
    pub(super) shown: Vec<Person>,
    /// The requested activities, each with its maximum number of offers.
    pub(super) slots: Vec<(ActivityKey, u32)>,
    pub(super) context: Vec<(Arc<str>, Value)>,
    /// The SDK's request id, which stays the same across retries and serves as the idempotency key.
    pub(super) request_id: Option<&'a str>,
    /// The number of earlier decision requests in the same call.
    pub(super) place: usize,
    /// Earlier results for the same page. Their offers are not repeated, and count toward contact policies.
    pub(super) beside: &'a [Offers],
    pub(super) explain: Explain,
    /// Creatives that the page does not want.
    pub(super) blocked: Vec<CreativeKey>,
    /// False if the person refuses personal offers in this call. The call gets fallback offers, and stores nothing.
    pub(super) has_consent: bool,
}

impl<'a> Question<'a> {
    /// Creates a request for `slots`, with defaults for all other fields.
    pub(super) fn new(person: &'a Person, slots: Vec<(ActivityKey, u32)>) -> Self {
        let (context, blocked) = Default::default();
        Question {
            person,
            is_new: false,
            shown: Vec::new(),
            slots,
            context,
            request_id: None,
            place: 0,
            beside: &[],
            explain: Explain::Off,
            blocked,
            has_consent: true,
        }
    }
}

/// The offers that answer a page's [`Question`].
pub(super) struct Offers {
    view: Arc<TenantView>,
    /// The shard's decision; `None` if no decision was made.
    pub(super) decided: Option<Decided>,
    /// The fallback offers that are returned when there is no decision.
    fallbacks: Vec<Proposition>,
    /// The site's setting `allowActiveHtml`: whether it serves creatives with active HTML.
    allows_active_html: bool,
    decision: Option<TokenDecision>,
}

/// One offer with its content.
pub(super) struct Item<'a> {
    pub(super) offer: &'a Entity<OfferKey, Offer>,
    pub(super) creative: &'a Entity<CreativeKey, Creative>,
    pub(super) content: Content<'a>,
    pub(super) proposition: &'a Proposition,
    rank: u16,
}

impl Visit {
    /// Returns the site's slots, each with its activity.
    pub(super) fn slots(&self) -> impl Iterator<Item = (&SiteSlot, &ActivityRow)> {
        let activities = self.ctx.view.catalog.activities();
        self.site.body.slots.iter().filter_map(|slot| Some((slot, &**activities.by_id(&slot.activity_id.0)?)))
    }

    /// Finds the site's slot whose scope is `name`, or else whose activity has `name` as its key or id.
    pub(super) fn slot_named(&self, name: &str) -> Option<(&SiteSlot, &ActivityRow)> {
        let is_of_activity = |activity: &ActivityRow| activity.body.key.as_deref() == Some(name) || activity.id == name;
        let by_scope = self.slots().find(|(slot, _)| slot.scope.as_deref() == Some(name));
        by_scope.or_else(|| self.slots().find(|(_, activity)| is_of_activity(activity)))
    }

    /// Truncates `slots` to the tenant's `maxSlots`, and to the maximum number of offers in a response.
    pub(super) fn fit(&self, slots: &mut Vec<(ActivityKey, u32)>) {
        let mut room = PROPOSITIONS_MAX;
        slots.truncate(self.ctx.view.catalog.settings().max_slots as usize);
        slots.retain_mut(|(_, limit)| {
            *limit = room.min(*limit);
            room -= *limit;
            *limit > 0
        });
    }

    /// Decides for a page's request. Slots that do not [fit](Visit::fit) stay empty.
    pub(super) async fn decide(&self, mut question: Question<'_>) -> Offers {
        self.fit(&mut question.slots);
        if question.slots.is_empty() || self.site.body.status != Status::Active {
            return self.no_offers();
        }

        if !self.site.body.allow_active_html {
            let view = &self.ctx.view;
            let channels: Vec<_> = question
                .slots
                .iter()
                .filter_map(|(activity, _)| channel_of_activity(&view.catalog, *activity))
                .collect();
            question.blocked.extend(view.snapshot.active_html(&channels));
        }

        if !question.has_consent || self.has_gpc() {
            return Box::pin(self.fall_back(&question, self.admitted.is_ok())).await;
        }
        let (offers, degraded) = match self.ask_shard(&mut question).await {
            Ok(answer) => answer,
            Err(reason) => (Box::pin(self.degrade(&question, reason)).await, Some(reason)),
        };

        let meters = &self.ctx.app.site_meters;
        degraded.map_or(&meters.decided, |reason| &meters.degraded[reason as usize]).add(1);
        if let Some(reason) = degraded {
            _ = self.degraded.set(reason);
        }
        if let Some(reason) = degraded.filter(|reason| !matches!(reason, Degraded::Bot | Degraded::SiteShare)) {
            self.warn(
                reason.as_str(),
                format_args!("a decision is degraded: {} ({})", reason.as_str(), reason.advice()),
            );
        }
        offers
    }

    fn no_offers(&self) -> Offers {
        Offers {
            view: Arc::clone(&self.ctx.view),
            decided: None,
            fallbacks: Vec::new(),
            allows_active_html: false,
            decision: None,
        }
    }

    async fn ask_shard(&self, question: &mut Question<'_>) -> Result<(Offers, Option<Degraded>), Degraded> {
        // The gate has counted a call's first decision. Each id costs a read, so a call with many counts several times.
        let further_calls = usize::from(question.place > 0) + question.shown.len() / IDS_PER_CALL;
        let is_within_rates =
            || self.take(Limited::Calls).is_some() && self.ctx.app.fairness.count_further_call(&self.ctx).is_ok();
        if self.admitted.is_err() || !(0..further_calls).all(|_| is_within_rates()) {
            return Err(Degraded::Rate);
        }

        let recipient = self.recipient(question.person, &question.shown).await.map_err(|_| Degraded::Failure)?;
        let Some((ref person, opt_outs)) = recipient else { return Ok((self.no_offers(), None)) };
        let Person { customer, proof, .. } = person;
        let is_anonymous = proof.is_anonymous();

        let beside = question.beside.iter().filter_map(|offers| offers.decided.as_ref());
        let earlier: Vec<_> = beside.clone().flat_map(choices).collect();
        let withheld = beside.flat_map(|decided| &decided.decision.ghosts).map(|ghost| ghost.offer);
        let slot = |&(activity, limit)| SlotRequest { target: SlotTarget::Activity(activity), limit };
        let request = Request {
            context: std::mem::take(&mut question.context),
            explain: question.explain,
            exclude_offers: earlier.iter().map(|choice| choice.offer).chain(withheld).collect(),
            exclude_creatives: question.blocked.clone(),
            opt_outs,
            earlier,
            counters: false,
            hides_profile: is_anonymous,
            readable: (*proof == Proof::Claimed).then(|| {
                let site = &self.site.body;
                Box::new(Readable {
                    attributes: site.claimed_attributes.clone(),
                    segments: site.claimed_segments.clone(),
                })
            }),
            ..for_activities(&self.ctx.view, customer.clone(), question.slots.iter().map(slot).collect())
        };

        let call = Call {
            idempotency: self.call_key(question).filter(|_| !self.is_bot),
            dry_run: self.is_bot,
            trust: self.trust(person),
            is_excess: self.is_excess(person),
            spares_budgets: self.is_bot,
            ends_alias: person.is_visitor(),
            ..Call::until(self.ctx.deadline)
        };

        match self.decide_within_shares(request, call).await {
            Ok((decided, reason)) => {
                Ok((self.offers_of(decided, person, &call), reason.or(self.is_bot.then_some(Degraded::Bot))))
            }
            Err(Error::QuotaExceeded(_) | Error::ProfileFull) => Err(Degraded::Room),
            Err(error) => {
                let error = for_operator(&error);
                self.warn(
                    "error",
                    format_args!("a decision failed, so the page gets fallback offers or none: {error}"),
                );
                Err(Degraded::Failure)
            }
        }
    }

    /// Returns the decision's idempotency key. It differs for anonymous callers, who must not get a customer's result.
    fn call_key(&self, question: &Question<'_>) -> Option<CallKey> {
        let request_id = question.request_id?;
        let mut hash = Xxh3::new();
        let proof = [u8::from(question.person.proof.is_anonymous()), question.place as u8];
        [self.site.id.as_bytes(), &[0], &proof, request_id.as_bytes()].iter().for_each(|part| hash.update(part));
        let key = hash.digest128();
        for (activity, limit) in &question.slots {
            hash.update(&(u64::from(activity.0) << 32 | u64::from(*limit)).to_le_bytes());
        }
        Some(CallKey { key, body: hash.digest() })
    }

    fn offers_of(&self, decided: Decided, person: &Person, call: &Call) -> Offers {
        let catalog = &decided.view.catalog;
        // A token that outlived the idempotency keys of its outcomes could count twice.
        let life_ms = catalog.outcome_window_ms().min(catalog.quotas().outcome_key_ms());
        let decision = TokenDecision {
            customer: person.customer.clone(),
            trust: call.trust,
            is_excess: call.is_excess,
            is_claimed: person.proof == Proof::Claimed,
            id: decided.id,
            at: decided.at,
            expires_at: decided.at.plus_ms(life_ms),
            revision: decided.decision.revision,
            is_control: decided.decision.arm.as_ref().is_some_and(|arm| arm.control),
            feature_bins: decided.decision.feature_bins.clone(),
        };
        Offers {
            view: Arc::clone(&decided.view),
            decided: Some(decided),
            fallbacks: Vec::new(),
            allows_active_html: self.site.body.allow_active_html,
            // The tokens of a dry run count nothing, whoever sends them back.
            decision: (!self.is_bot).then_some(decision),
        }
    }

    /// Answers a call that got no decision. It gets the fallback offers only if none of its ids can have opted out of them.
    async fn degrade(&self, question: &Question<'_>, reason: Degraded) -> Offers {
        let is_within_rates = reason != Degraded::Rate;
        let mut people = self.others(question.person, &question.shown);
        people.extend((!question.is_new).then(|| question.person.clone()));

        let mut checks = people.chunks(IDS_PER_CALL);
        if !is_within_rates && !checks.all(|_| self.take(Limited::OptOutChecks).is_some()) {
            return self.no_offers();
        }

        let channels = self.opt_outs();
        let may_apply = |opt_out: &OptOut| !matches!(opt_out, OptOut::Channel(_)) || channels.contains(opt_out);
        for person in people {
            let found = self.ctx.handle().find_profile(self.ctx.tenant(), &person.customer, self.ctx.deadline).await;
            if !found.is_ok_and(|found| !found.opt_outs().iter().any(may_apply)) {
                return self.no_offers();
            }
        }
        self.fall_back(question, is_within_rates).await
    }

    /// Returns the fallback offers without a decision. A node without a lease returns none: it may miss an exclusion.
    async fn fall_back(&self, Question { person, slots, blocked, .. }: &Question<'_>, is_within_rates: bool) -> Offers {
        let handle = self.ctx.handle();
        let tenant = self.ctx.tenant();
        let is_leased = handle.leased_for(tenant, Instant::now() + LAST_WORD).await.is_ok();
        let view = handle.tenant(tenant).unwrap_or_else(|| Arc::clone(&self.ctx.view));

        let slots = slots.iter().zip(0..).filter(|_| is_leased);
        let fallbacks: Vec<_> =
            slots.filter_map(|((activity, _), slot)| fallback(&view, *activity, slot, blocked)).collect();

        // Calls beyond the rate limits must not be able to fill the log.
        if is_within_rates && !self.is_bot {
            let logged = |chosen| LoggedProposition::new(&view.snapshot, chosen, LoggedSelection::CERTAIN);
            let decision = Box::new(LoggedDecision {
                facts: DecisionFacts { revision: view.snapshot.revision(), ..DecisionFacts::default() },
                propositions: fallbacks.iter().map(logged).collect(),
                ..LoggedDecision::default()
            });
            self.log(|day| RecordBody::Decision { day, source: self.trust(person), decision, spend: Vec::new() });
        }

        Offers { view, decided: None, fallbacks, allows_active_html: self.site.body.allow_active_html, decision: None }
    }

    /// Logs a record that no shard has seen. It names no customer, who may have refused consent or been erased.
    pub(super) fn log(&self, body: impl FnOnce(Day) -> RecordBody) {
        let at = self.ctx.handle().time().unwrap_or_else(|_| self.ctx.now());
        let body = body(self.ctx.view.snapshot.calendar().day_at(at));
        self.ctx.handle().log(&LogRecord { tenant: self.ctx.tenant().clone(), customer: None, at, body });
    }

    /// Returns the encrypted token with which a page reports the outcomes of `items`.
    pub(super) fn seal(&self, offers: &Offers, items: &[Item<'_>], target: Option<String>) -> String {
        let shown = items.iter().map(|item| (item.rank, item.proposition.into())).collect();
        let mut decision = offers.decision.clone();
        if let Some(decision) = &mut decision {
            decision.feature_bins.retain(|bins| items.iter().any(|item| bins.is_about(item.proposition.offer)));
        }
        let token = EventToken { decision, offers: shown, target };
        self.cipher().seal(&token, &*self.ctx.app.config.entropy)
    }
}

/// Returns the offers that a decision chose, except fallback offers, which may fill several slots.
fn choices(decided: &Decided) -> impl Iterator<Item = EarlierChoice> {
    let chosen = decided.decision.propositions.iter().filter(|chosen| chosen.kind != PropositionKind::Fallback);
    chosen.map(|&Proposition { offer, creative, channel, placement, kind, .. }| {
        let mandatory = kind == PropositionKind::Mandatory;
        EarlierChoice { decision: decided.id, at: decided.at, offer, creative, channel, placement, mandatory }
    })
}

/// Returns an activity's fallback offer, with a creative for its placement, or else one for the whole channel.
fn fallback(view: &TenantView, activity: ActivityKey, slot: u16, blocked: &[CreativeKey]) -> Option<Proposition> {
    let catalog = &view.catalog;
    let body = &catalog.activities().get(activity)?.body;
    let placement = catalog.placements().by_id(&body.placement_id.0)?;
    let offer = catalog.offers().by_id(&body.fallback_offer_id.0)?;
    let channel = catalog.channels().by_id(&placement.body.channel_id.0)?;

    let statuses = [body.status, placement.body.status, channel.body.status, offer.body.status];
    let lacks_code = catalog.creative_without_code(offer.key).is_some();
    if statuses != [Status::Active; 4] || view.snapshot.is_excluded(offer.key) || lacks_code {
        return None;
    }

    let fits = |creative: &Creative| {
        let types = &placement.body.content_types;
        creative.status == Status::Active
            && creative.channel_id.0 == channel.id
            && creative.placement_id.as_ref().is_none_or(|own| own.0 == placement.id)
            && (types.is_empty() || types.contains(&creative.content_type))
    };
    let creatives =
        catalog.creatives_of(offer.key).filter(|creative| fits(&creative.body) && !blocked.contains(&creative.key));
    let creative =
        creatives.min_by_key(|&row| (row.body.placement_id.is_none(), row.body.split == 0.0, row.id.as_str()))?;

    Some(Proposition {
        offer: offer.key,
        creative: creative.key,
        channel: channel.key,
        placement: placement.key,
        activity: Some(activity),
        slot: Some(slot),
        score: 0.0,
        kind: PropositionKind::Fallback,
        takes: Default::default(),
        computed: Vec::new(),
    })
}

impl Item<'_> {
    /// Returns the image's URL if the creative is an image.
    pub(super) fn image_url(&self) -> Option<&str> {
        self.content.value().as_text().filter(|_| self.creative.body.content_type.starts_with("image"))
    }

    /// Returns the content as HTML; `None` if it is JSON. Plain text is escaped, because it may contain visitor input.
    pub(super) fn html(&self) -> Option<String> {
        if let Some(url) = self.image_url() {
            return Some(format!(r#"<img src="{}" alt="">"#, Escape::Html.apply(url)));
        }
        let text = self.content.value().as_text()?;
        match Escape::of(&self.creative.body.content_type) {
            Escape::Html => Some(text.to_owned()),
            Escape::None => Some(Escape::Html.apply(text)),
            Escape::Json => None,
        }
    }
}

impl Offers {
    /// Returns the offers of the question's slot number `slot`, best first.
    pub(super) fn items(&self, slot: usize) -> Vec<Item<'_>> {
        let words = Words { catalog: &self.view.catalog, compact: false };
        let all = self.decided.as_ref().map_or(&self.fallbacks, |decided| &decided.decision.propositions);
        let is_shown = |rank: &u16| self.decided.as_ref().is_none_or(|decided| !decided.excluded.contains_key(rank));
        let own =
            all.iter().zip(1..).filter(|(chosen, rank)| chosen.slot.map(usize::from) == Some(slot) && is_shown(rank));
        own.filter_map(|(proposition, rank)| {
            let offer = words.catalog.offers().get(proposition.offer)?;
            let creative = words.catalog.creatives().get(proposition.creative)?;
            // The decision left out active HTML, but a creative may have changed since the call began.
            if !self.allows_active_html
                && self.view.snapshot.active_html(&[proposition.channel]).any(|active| active == creative.key)
            {
                return None;
            }
            let content = words.content(proposition, &offer.body, &creative.body);
            Some(Item { offer, creative, content, proposition, rank })
        })
        .collect()
    }
}
