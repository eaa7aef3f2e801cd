//! Keeps an import's offers from going live before their rules are written.
//!
//! A rule can only be written after the offer that it names, and each write takes effect by itself. So the first write of such an
//! offer leaves it inactive, and a second write activates it at the end. If the import fails in between, the offer stays inactive.

use std::collections::BTreeSet;

use proffer_engine::calendar::Calendar;
use proffer_engine::catalog::{Command, EntityKind, Op, TenantCatalog};
use proffer_engine::model::offer::{Offer, OfferKind};
use proffer_engine::model::{Ref, Status};
use proffer_engine::value::Value;

use crate::context::request::RequestContext;

/// Delays the activation of imported offers until their rules are written.
pub(super) struct Activation<'a> {
    ctx: &'a RequestContext,
    after: &'a TenantCatalog,
    /// The ids in the old and new scopes of the rules and policies that the import changes.
    rescoped: BTreeSet<String>,
}

impl<'a> Activation<'a> {
    /// Compares the current catalog with `after`, the catalog after the whole import. O(rules + policies).
    pub fn new(ctx: &'a RequestContext, after: &'a TenantCatalog) -> Self {
        let mut rescoped = BTreeSet::new();
        for (one, other) in [(&*ctx.view.catalog, after), (after, &*ctx.view.catalog)] {
            let rules = one.rules().iter().filter(|rule| {
                other.rules().get(rule.key).is_none_or(|counterpart| counterpart.revision != rule.revision)
            });
            let policies = one.policies().iter().filter(|policy| {
                other.policies().get(policy.key).is_none_or(|counterpart| counterpart.revision != policy.revision)
            });
            let scopes = rules
                .flat_map(|rule| rule.body.all_scopes())
                .chain(policies.flat_map(|policy| policy.body.all_scopes()));
            rescoped.extend(scopes.filter_map(|scope| Some(scope.scope_id?.0)));
        }
        Activation { ctx, after, rescoped }
    }

    /// If `command` would activate an entity too early, keeps the entity inactive and returns a later activation.
    pub fn hold(&self, command: &mut Command) -> Option<Command> {
        let op = &mut command.op;
        let (Op::Create { kind, id, body } | Op::Update { kind, id, patch: body, .. }) = op else { return None };
        let with_status = |status: &str| Value::map([("status", Value::text(status))]);
        *body = body.merge_patch(&with_status(&self.interim_status(*kind, id)?));
        let patch = with_status(Status::Active.as_str());
        Some(self.ctx.command(Op::Update { kind: *kind, id: id.clone(), patch, expected: None }))
    }

    /// Returns an entity's temporary status during the import, or `None` if its activation needs no delay.
    fn interim_status(&self, kind: EntityKind, id: &str) -> Option<String> {
        use EntityKind::{Category, Channel, Creative, Placement, SubCategory};
        let before = &*self.ctx.view.catalog;
        let active = Status::Active.as_str();
        let status_in =
            |catalog: &TenantCatalog| Some(catalog.get(kind, id)?.as_map()?.get("status")?.as_text()?.to_owned());

        // No rule binds a fallback offer, and an activity needs it and its creatives to be active.
        let competing = |id: &str| self.after.offers().by_id(id).filter(|offer| offer.body.kind == OfferKind::General);
        let is_rebound = if kind == EntityKind::Offer {
            let new = &competing(id)?.body;
            self.rescoped.contains(id) || before.offers().by_id(id).is_some_and(|old| self.widens(&old.body, new))
        } else if kind == Creative {
            let offer = competing(&self.after.creatives().by_id(id)?.body.offer_id.0)?;
            // The creatives of an offer that is not live yet wait with it.
            before.offers().by_id(&offer.id).filter(|old| old.body.status == Status::Active)?;
            self.rescoped.contains(id) || self.rescoped.contains(&offer.id)
        } else if matches!(kind, Category | SubCategory | Channel | Placement) && status_in(before).is_some() {
            false
        } else {
            return None;
        };

        status_in(self.after).filter(|status| status == active)?;
        let offer = competing(id).filter(|_| kind == EntityKind::Offer);
        match status_in(before) {
            // A draft cannot be activated without its required values, which an exported offer may lack.
            None if offer.is_some_and(|offer| self.after.custom_value_fault(&offer.body).is_some()) => {
                Some(Status::Paused.as_str().to_owned())
            }
            None => Some(Status::Draft.as_str().to_owned()),
            Some(stored) if stored == active => is_rebound.then(|| Status::Paused.as_str().to_owned()),
            inactive => inactive,
        }
    }

    /// Returns true if new dates make the offer run now, or if the offer moves to a category whose rules change.
    fn widens(&self, old: &Offer, new: &Offer) -> bool {
        let moves = |from: &Option<Ref>, to: &Option<Ref>| {
            from != to && to.as_ref().is_some_and(|to| self.rescoped.contains(&to.0))
        };
        moves(&old.category_id, &new.category_id)
            || moves(&old.sub_category_id, &new.sub_category_id)
            || old.schedule != new.schedule && self.is_open(new) && !self.is_open(old)
    }

    /// Returns true if the current time is between the offer's start and end dates.
    fn is_open(&self, offer: &Offer) -> bool {
        let calendar = Calendar::of(self.after.settings());
        let now = self.ctx.now();
        offer.schedule.start_date.as_ref().is_none_or(|start| calendar.resolve(start) <= now)
            && offer.schedule.end_date.as_ref().is_none_or(|end| now < calendar.resolve_end(end))
    }
}
