//! Determines which accounts must be opened. Only the leader computes this, because it needs calendars. The result is committed as instants.

use std::collections::{BTreeMap, BTreeSet};

use proffer_engine::budget::ledger::{Account, AccountState, Ledger};
use proffer_engine::budget::message::AccountId;
use proffer_engine::calendar::Calendar;
use proffer_engine::catalog::periods::{Opening, next_opening, period_of, terms_of, timetable_of};
use proffer_engine::catalog::{CapDefinition, TenantCatalog};
use proffer_engine::keys::{OfferKey, TenantId};
use proffer_engine::limits::OPEN_AHEAD_MS;
use proffer_engine::model::offer::Pacing;
use proffer_engine::time::{Span, Timestamp};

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
                (Some((_, account)), _) if account.edition() < cap.edition => Some(Timestamp(i64::MIN)),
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

/// Returns the period of `cap` that contains `at`. No period follows a lifetime.
fn span_at(calendar: &Calendar, cap: &CapDefinition, at: Timestamp) -> Span {
    match period_of(cap) {
        Some(period) => calendar.span_at(period, at),
        None if at == Timestamp::FOREVER => Span::NEVER,
        None => Span::ALWAYS,
    }
}

/// Returns the budget accounts to open for an offer, plus its open paced accounts, whose timetables may have changed.
/// After a change of a cap's period, its running accounts are listed with their new spans.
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
            let pacer = ledger.account(id).filter(|account| account.edition() == cap.edition).and_then(Account::pacer);
            let timetable = catalog
                .offers()
                .get(offer)
                .filter(|_| span != Span::NEVER)
                .and_then(|offer| timetable_of(calendar, offer, cap, span, pacer, now));
            (id, terms_of(cap, span), timetable)
        };

        let latest = ledger.accounts_of(tenant, cap.cap).next_back();
        let mut last = latest.map(|(id, account)| Opening { ordinal: id.ordinal, span: account.span() });
        let running = ledger.accounts_of(tenant, cap.cap).filter(|(_, account)| account.state() == AccountState::Open);

        if let Some((latest, _)) = latest.filter(|(_, account)| account.edition() < cap.edition) {
            let mut ids: Vec<_> = running.filter(|(_, account)| now < account.span().until).map(|(id, _)| id).collect();
            if ids.is_empty() {
                ids.push(AccountId { ordinal: latest.ordinal + 1, ..latest });
            }

            let mut start = now;
            for id in ids {
                let span = span_at(calendar, cap, start);
                open.push(opened(id, span));
                last = Some(Opening { ordinal: id.ordinal, span });
                start = span.until;
            }
        } else if cap.pacing != Pacing::Asap {
            open.extend(running.map(|(id, account)| opened(id, account.span())));
        }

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
