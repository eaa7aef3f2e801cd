//! An offer's own caps and budget: whether a unit is free, and what a proposition takes.

use super::case::{Case, OfferRow};
use super::choice::{Choice, Choices};
use super::slots::Slot;
use proffer_engine::budget::message::AccountId;
use proffer_engine::budget::worth::Worth;
use proffer_engine::catalog::{CapDefinition, CapOrigin};
use proffer_engine::keys::{CapKey, OfferKey, PlacementKey};
use proffer_engine::model::Status;
use proffer_engine::model::channel::ImpressionMode;
use proffer_engine::model::offer::{CapScope, CountOn, Enforcement, Pacing};
use proffer_engine::primitives::counting::cap_window;
use proffer_engine::profile::command::decision::RemovalReason;
use proffer_engine::profile::command::planning::counted_event;
use proffer_engine::profile::command::{CapTake, TakeAccount};
use proffer_engine::profile::state::backfill::Backfill;
use proffer_engine::time::{SECOND_MS, Timestamp};

impl Case<'_> {
    /// The first profile cap of the offer that has no unit left, else the first global one.
    pub(super) fn cap_reached(&self, offer: &OfferRow, slot: &Slot, chosen: &Choices) -> Option<RemovalReason> {
        let caps = || self.caps(offer).filter(|cap| counts_in(cap, slot.placement));
        let profile = caps().find(|cap| cap.scope == CapScope::Profile && self.is_used_up(cap, offer.key, chosen));
        let is_short_later = |cap| {
            self.next_period(cap, slot)
                .is_some_and(|(_, free)| free < (taken_by(cap, offer.key, chosen) + 1) * cap.cost)
        };
        let global = || {
            caps().find(|cap| {
                cap.scope == CapScope::Global && (self.is_exhausted(cap, offer.key, chosen) || is_short_later(cap))
            })
        };
        profile
            .map(|cap| RemovalReason::ProfileCap(cap.cap))
            .or_else(|| global().map(|cap| RemovalReason::GlobalCap(cap.cap)))
    }

    /// Returns the caps that limit this decision. Personal codes do not if their pool is off, or if the customer may see the one they have.
    fn caps(&self, offer: &OfferRow) -> impl Iterator<Item = &CapDefinition> {
        let is_active = self.catalog.pool_of(offer.key).is_some_and(|pool| pool.body.status == Status::Active);
        let needs_code = move |cap| is_active && (self.request.withholds_codes || self.profile.code_of(cap).is_none());
        self.catalog.caps(offer.key).iter().filter(move |cap| cap.origin != CapOrigin::Codes || needs_code(cap.cap))
    }

    /// Returns true if a profile cap has no unit left for one more proposition.
    fn is_used_up(&self, cap: &CapDefinition, offer: OfferKey, chosen: &Choices) -> bool {
        let window = cap_window(cap.per, cap.window, &self.at.frame);
        self.profile.cap_used(cap.cap, window, self.now()) + self.backfill(cap, offer) + taken_by(cap, offer, chosen)
            >= cap.limit
    }

    /// Returns true if the shard's account of a global cap cannot pay for one more proposition. A strict cap takes units in hand, and
    /// without an account can pay nothing; a soft one needs none in hand: it bars what is known to be used up, and without an
    /// account nothing.
    pub(super) fn is_exhausted(&self, cap: &CapDefinition, offer: OfferKey, chosen: &Choices) -> bool {
        let wanted = (taken_by(cap, offer, chosen) + 1).saturating_mul(cap.cost);
        match (self.escrow.free(cap.cap, self.now()), at_decision(cap)) {
            _ if self.request.spared_caps.contains(&cap.cap) => true,
            _ if cap.origin == CapOrigin::Codes && self.request.withholds_codes => true,
            (None, Enforcement::Strict) => true,
            (None, Enforcement::Soft) => false,
            (Some(free), Enforcement::Strict) => wanted > free.amount,
            (Some(free), Enforcement::Soft) => free.left.is_some_and(|left| wanted > left),
        }
    }

    /// Returns the first of the offer's dearest paced caps, and the worth of one unit of each; `None` if that is 0.
    pub(super) fn unit_worth(&self, offer: &OfferRow, slot: &Slot) -> Option<(CapKey, Worth)> {
        let caps = self.catalog.caps(offer.key).iter();
        let paced = caps.filter(|cap| cap.pacing != Pacing::Asap && counts_in(cap, slot.placement));
        let worths: Vec<_> =
            paced.filter_map(|cap| Some((cap.cap, self.escrow.free(cap.cap, self.now())?.worth))).collect();
        let (dearest, _) = worths.iter().rev().max_by_key(|(_, worth)| *worth)?;
        let sum: i64 = worths.iter().map(|(_, worth)| worth.0).sum();
        (sum > 0).then_some((*dearest, Worth(sum)))
    }

    /// Returns the units that a proposition of the offer in the slot takes: a unit of each strict cap.
    pub(super) fn takes(&self, offer: &OfferRow, slot: &Slot) -> Vec<CapTake> {
        let strict =
            self.caps(offer).filter(|cap| at_decision(cap) == Enforcement::Strict && counts_in(cap, slot.placement));
        strict.filter_map(|cap| self.take(cap, offer.key, slot)).flatten().collect()
    }

    fn take(&self, cap: &CapDefinition, offer: OfferKey, slot: &Slot) -> Option<Vec<CapTake>> {
        let count_on = counted_event(self.catalog, cap)?;
        let mut expires_at = self.expiry(cap, slot);
        let accounts = match cap.scope {
            CapScope::Profile => {
                let limit = cap.limit.saturating_sub(self.backfill(cap, offer));
                vec![TakeAccount::Profile { limit, window: cap_window(cap.per, cap.window, &self.at.frame) }]
            }
            CapScope::Global => {
                let free = self.escrow.free(cap.cap, self.now())?;
                let next = self.next_period(cap, slot);
                if next.is_none() {
                    expires_at = expires_at.min(free.until);
                }
                let accounts = [free.account].into_iter().chain(next.map(|(account, _)| account));
                accounts.map(|account| TakeAccount::Global { account, amount: cap.cost }).collect()
            }
        };
        Some(accounts.into_iter().map(|account| CapTake { cap: cap.cap, account, count_on, expires_at }).collect())
    }

    /// The uses and reservations that the cap's counter lacks.
    fn backfill(&self, cap: &CapDefinition, offer: OfferKey) -> u64 {
        let Some(backfill) = Backfill::of(self.catalog, offer, cap) else { return 0 };
        let window = cap_window(cap.per, cap.window, &self.at.frame);
        let reserved = if cap.is_backfilled { backfill.reservations(self.profile, self.now()) } else { 0 };
        backfill.uses(self.profile, window, self.now()) + reserved
    }

    /// The next account of a global cap, if a reservation would be open when its period begins.
    fn next_period(&self, cap: &CapDefinition, slot: &Slot) -> Option<(AccountId, u64)> {
        let free = self.escrow.free(cap.cap, self.now())?;
        let mode = self.catalog.channels().get(slot.channel).map(|channel| channel.body.impression_mode);
        let counts_at_once = cap.count_on == CountOn::Decision
            || cap.count_on == CountOn::Impression && mode == Some(ImpressionMode::Implicit);
        free.next.filter(|_| {
            at_decision(cap) == Enforcement::Strict && !counts_at_once && self.expiry(cap, slot) > free.until
        })
    }

    fn expiry(&self, cap: &CapDefinition, slot: &Slot) -> Timestamp {
        let channel = self.catalog.channels().get(slot.channel);
        let seconds = cap
            .reservation_seconds
            .or_else(|| channel.and_then(|channel| channel.body.reservation_seconds))
            .unwrap_or(self.catalog.settings().reservation_seconds);
        self.now().plus_ms(i64::from(seconds) * SECOND_MS)
    }
}

/// Returns the enforcement of a cap in a decision, which reserves nothing for a redemption.
fn at_decision(cap: &CapDefinition) -> Enforcement {
    if cap.count_on.is_redemption() { Enforcement::Soft } else { cap.enforcement }
}

/// Returns true if the cap counts propositions in this placement.
fn counts_in(cap: &CapDefinition, placement: PlacementKey) -> bool {
    cap.placement.is_none_or(|only| only == placement)
}

/// Units that earlier choices of the same answer use of a cap. A soft cap on outcomes is used by none: they may never come.
fn taken_by(cap: &CapDefinition, offer: OfferKey, chosen: &Choices) -> u64 {
    let counts = match (&cap.count_on, at_decision(cap)) {
        _ if cap.origin == CapOrigin::Codes => false,
        (CountOn::Outcome(_), Enforcement::Soft) => false,
        (CountOn::Decision | CountOn::Impression, _) | (CountOn::Outcome(_), Enforcement::Strict) => true,
    };
    chosen.count(|choice: &Choice| counts && choice.offer == offer && counts_in(cap, choice.placement))
}
