//! Determines which accounts must be opened. Only the leader computes this, because it needs calendars. The result is committed as instants.

use std::collections::{BTreeMap, BTreeSet};

use proffer_engine::budget::ledger::{Account, AccountState, Ledger};
use proffer_engine::budget::message::AccountId;
use proffer_engine::calendar::Calendar;
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::catalog::periods::{Opening, next_opening, period_of, terms_of, timetable_of};
use proffer_engine::keys::{OfferKey, TenantId};
use proffer_engine::limits::OPEN_AHEAD_MS;
use proffer_engine::model::offer::Pacing;
use proffer_engine::time::Timestamp;

use crate::catalog::command::Opened;
use crate::catalog::state::{MetaState, global_caps};

/// The schedule for opening the next period of each global cap. It is derived state that every leader rebuilds.
#[derive(Debug, Default)]
pub(crate) struct PeriodOpenings {
    due: BTreeSet<(Timestamp, TenantId, OfferKey)>,
    by_offer: BTreeMap<(TenantId, OfferKey), Timestamp>,
}

impl PeriodOpenings {
    /// Builds the schedule for every offer with a global cap.
    pub(crate) fn of(state: &MetaState) -> Self {
        let mut period_openings = PeriodOpenings::default();
        for (tenant, number) in state.numbers() {
            let Some(catalog) = state.catalog().tenant(tenant) else { continue };
            for offer in catalog.offers().iter() {
                period_openings.follow(tenant, number, catalog, offer.key, state.ledger());
            }
        }
        period_openings
    }

    /// Updates an offer's schedule after its caps or accounts have changed.
    pub(crate) fn follow(
        &mut self,
        tenant: &TenantId,
        number: u32,
        catalog: &TenantCatalog,
        offer: OfferKey,
        ledger: &Ledger,
    ) {
        if let Some(at) = self.by_offer.remove(&(tenant.clone(), offer)) {
            self.due.remove(&(at, tenant.clone(), offer));
        }
        let next = global_caps(catalog, offer).filter_map(|cap| {
            let last = ledger.accounts_of(number, cap.cap).next_back();
            match (last, period_of(cap)) {
                (None, _) => Some(Timestamp(i64::MIN)),
                (Some(_), None) => None,
                (Some((_, account)), Some(_)) => Some(account.span().until.plus_ms(-OPEN_AHEAD_MS)),
            }
        });
        if let Some(at) = next.min() {
            self.by_offer.insert((tenant.clone(), offer), at);
            self.due.insert((at, tenant.clone(), offer));
        }
    }

    /// Returns a tenant's offers that are on the schedule.
    pub(crate) fn offers_of(&self, tenant: &TenantId) -> impl Iterator<Item = OfferKey> {
        let all = (tenant.clone(), OfferKey(0))..=(tenant.clone(), OfferKey(u32::MAX));
        self.by_offer.range(all).map(|((_, offer), _)| *offer)
    }

    /// Returns the next time when a budget account must be opened.
    pub(crate) fn next(&self) -> Option<Timestamp> {
        self.due.first().map(|(at, ..)| *at)
    }

    /// Returns the offers that need a new budget account by `now`.
    pub(crate) fn due(&self, now: Timestamp) -> Vec<(TenantId, OfferKey)> {
        let due = self.due.iter().take_while(|(at, ..)| *at <= now);
        due.map(|(_, tenant, offer)| (tenant.clone(), *offer)).collect()
    }
}

/// Returns the budget accounts to open for an offer, plus its open paced accounts, whose timetables may have changed.
pub fn to_open(
    catalog: &TenantCatalog,
    calendar: &Calendar,
    tenant: u32,
    offer: OfferKey,
    ledger: &Ledger,
    now: Timestamp,
) -> Vec<Opened> {
    let mut open = Vec::new();
    for cap in global_caps(catalog, offer) {
        let opened = |id, span| {
            let pacer = ledger.account(id).and_then(Account::pacer);
            let timetable =
                catalog.offers().get(offer).and_then(|offer| timetable_of(calendar, offer, cap, span, pacer, now));
            (id, terms_of(cap, span), timetable)
        };
        let running = ledger.accounts_of(tenant, cap.cap).filter(|(_, account)| account.state() == AccountState::Open);
        open.extend(running.filter(|_| cap.pacing != Pacing::Asap).map(|(id, account)| opened(id, account.span())));
        let mut last = ledger
            .accounts_of(tenant, cap.cap)
            .next_back()
            .map(|(id, account)| Opening { ordinal: id.ordinal, span: account.span() });
        // The period of now, and the next one if it is close.
        for _ in 0..2 {
            let Some(next) = next_opening(|at| calendar.frame(at), period_of(cap), last, now) else { break };
            let id = AccountId { tenant, cap: cap.cap, ordinal: next.ordinal };
            open.push(opened(id, next.span));
            last = Some(next);
        }
    }
    open
}
