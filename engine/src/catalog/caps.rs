//! The caps of an offer, normalized: authored caps, budget and frequency caps as one list with stable keys.

use bincode::{Decode, Encode};

use crate::catalog::tables::table::Table;
use crate::catalog::tenant::TenantCatalog;
use crate::keys::{CapKey, OfferKey, PlacementKey};
use crate::model::offer::{Budget, Cap, CapPer, CapScope, CapWindow, CountOn, Enforcement, Offer, Pacing};
use crate::model::placement::Placement;
use crate::primitives::counting::longest_window_ms;

/// The place on the offer where a cap is defined.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum CapOrigin {
    /// The item at this index of the offer's `caps`.
    Caps(u16),
    /// The offer's `budget.maxImpressions`.
    BudgetImpressions,
    /// The offer's `budget.maxDailyBudget`.
    BudgetDaily,
    /// The offer's `frequencyCaps.perCustomer.daily`.
    FrequencyDaily,
    /// The offer's `frequencyCaps.perCustomer.weekly`.
    FrequencyWeekly,
    /// The offer's `frequencyCaps.perCustomer.monthly`.
    FrequencyMonthly,
    /// The offer's pool of personal codes. A customer's first proposition takes one numbered unit (docs/adr/0068).
    Codes,
}

/// One cap of one offer, with every default filled in.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CapDefinition {
    /// The cap's id. An edit keeps the id unless it changes what the cap counts.
    pub cap: CapKey,
    /// The number of times that a global cap has changed its period under this id.
    pub edition: u32,
    /// The place on the offer where the cap is defined.
    pub origin: CapOrigin,
    /// The cap's name; unique within the offer.
    pub key: String,
    /// The cap's scope: each profile separately, or all profiles together.
    pub scope: CapScope,
    /// The maximum number of units per period. For `budget.maxDailyBudget`, a unit is a millionth of the currency.
    pub limit: u64,
    /// The number of units that one counted event uses: 1, or `costPerAction` in millionths for `budget.maxDailyBudget`.
    pub cost: u64,
    /// The period that the limit applies to.
    pub per: CapPer,
    /// The way the time window moves. `Calendar` for lifetime caps, whose window does not move.
    pub window: CapWindow,
    /// The event that the cap counts.
    pub count_on: CountOn,
    /// If set, the cap counts only propositions in this placement.
    pub placement: Option<PlacementKey>,
    /// The cap's enforcement: a strict cap reserves units at the decision, and a soft cap only counts outcomes.
    pub enforcement: Enforcement,
    /// Time for which a proposition reserves its unit; `None`: the channel's or tenant's reservation time.
    pub reservation_seconds: Option<u32>,
    /// True for a profile cap that was added to an existing offer. The profile's earlier history counts toward it.
    pub is_backfilled: bool,
    /// True if a full refund returns the units that its order took.
    pub return_on_refund: bool,
    /// The method that spreads the cap's units over the period.
    pub pacing: Pacing,
}

impl CapDefinition {
    /// Returns true if a profile's history records every event that this cap counts. The history has no decisions, no
    /// placements of outcomes, and after `history_ms` only totals of impressions.
    pub(crate) fn is_covered_by_history(&self, history_ms: i64) -> bool {
        self.scope == CapScope::Profile
            && longest_window_ms(self.per, self.window) <= history_ms
            && match self.count_on {
                CountOn::Decision => false,
                CountOn::Impression => self.per != CapPer::Lifetime || self.placement.is_none(),
                CountOn::Outcome(_) => self.per != CapPer::Lifetime && self.placement.is_none(),
            }
    }

    /// Returns true if both caps count the same events in the same way, so that an edit can keep the `capId`.
    /// A global calendar cap can change its period, because the shards know what it has spent on each day.
    fn counts_like(&self, other: &CapDefinition) -> bool {
        (self.origin == CapOrigin::BudgetDaily) == (other.origin == CapOrigin::BudgetDaily)
            && (self.origin == CapOrigin::Codes) == (other.origin == CapOrigin::Codes)
            && self.scope == other.scope
            && (self.per == other.per || self.scope == CapScope::Global && self.window == CapWindow::Calendar)
            && self.window == other.window
            && self.count_on == other.count_on
            && self.placement == other.placement
            && (self.return_on_refund == other.return_on_refund || !matches!(self.count_on, CountOn::Outcome(_)))
    }
}

/// Returns a cap's window. Lifetime caps use `Calendar`, hourly caps use `Rolling`, and others default to `Calendar`.
pub fn effective_window(per: CapPer, authored: Option<CapWindow>) -> CapWindow {
    match per {
        CapPer::Lifetime => CapWindow::Calendar,
        CapPer::Hours(_) => CapWindow::Rolling,
        CapPer::Day | CapPer::Week | CapPer::Month => authored.unwrap_or(CapWindow::Calendar),
    }
}

/// Returns a cap's `key`, or the default `scope-per-countOn-placementId` if the cap has none.
pub fn effective_key(cap: &Cap) -> String {
    cap.key.clone().unwrap_or_else(|| {
        let scope = cap.scope.as_str();
        let per = match cap.per {
            CapPer::Lifetime => "lifetime".to_owned(),
            CapPer::Day => "day".to_owned(),
            CapPer::Week => "week".to_owned(),
            CapPer::Month => "month".to_owned(),
            CapPer::Hours(hours) => format!("{hours}h"),
        };
        let mut key = format!("{scope}-{per}-{}", cap.count_on.as_str());
        if let Some(placement) = &cap.placement_id {
            key.push('-');
            key.push_str(&placement.0);
        }
        key
    })
}

/// Returns, for each of the `new` caps, the `old` cap whose count it continues. No old cap is continued twice.
pub(crate) fn predecessors<'a>(new: &[CapDefinition], old: &'a [CapDefinition]) -> Vec<Option<&'a CapDefinition>> {
    let mut unmatched: Vec<_> = old.iter().collect();
    let mut found = vec![None; new.len()];

    // Periods and names only decide among caps that count alike.
    for (ignores_period, ignores_name) in [(false, false), (false, true), (true, false), (true, true)] {
        for (cap, predecessor) in new.iter().zip(&mut found).filter(|(_, known)| known.is_none()) {
            let place = unmatched.iter().position(|old| {
                cap.counts_like(old) && (ignores_period || cap.per == old.per) && (ignores_name || cap.key == old.key)
            });
            *predecessor = place.map(|place| unmatched.remove(place));
        }
    }
    found
}

impl TenantCatalog {
    /// Returns the caps that the fields of an offer define, without their ids.
    pub(crate) fn normalized_caps(&self, offer: &Offer) -> Vec<CapDefinition> {
        let mut caps = authored(&self.placements, offer);
        caps.extend(from_budget(offer));
        caps.extend(from_frequency(offer));
        caps
    }

    /// Normalizes the caps of a stored offer. A cap that matches a previous cap keeps that cap's id, and others get new ids.
    pub(crate) fn define_caps(&mut self, key: OfferKey, is_new_offer: bool) {
        let Some(offer) = self.offers.get(key).map(|row| &row.body) else { return };
        let mut defined = self.normalized_caps(offer);
        defined.extend(self.personal_codes(key).map(|count| CapDefinition {
            scope: CapScope::Global,
            count_on: CountOn::Decision,
            ..shorthand(CapOrigin::Codes, "codePool.codes", count, CapPer::Lifetime)
        }));

        let mut next = self.state.next_cap;
        let matched = predecessors(&defined, self.caps(key));
        for (cap, predecessor) in defined.iter_mut().zip(matched) {
            cap.edition = predecessor.map_or(0, |old| old.edition + u32::from(old.per != cap.per));
            (cap.cap, cap.is_backfilled) = match predecessor {
                Some(old) => (old.cap, old.is_backfilled),
                None => {
                    next += 1;
                    (CapKey(next - 1), !is_new_offer && cap.scope == CapScope::Profile)
                }
            };
        }
        self.state.next_cap = next;

        if defined.is_empty() {
            self.caps.remove(key);
        } else {
            self.caps.insert(key, defined.into());
        }
    }
}

fn authored(placements: &Table<PlacementKey, Placement>, offer: &Offer) -> Vec<CapDefinition> {
    let define = |(index, cap): (usize, &Cap)| CapDefinition {
        cap: CapKey(0),
        edition: 0,
        is_backfilled: false,
        origin: CapOrigin::Caps(index as u16),
        key: effective_key(cap),
        scope: cap.scope,
        limit: cap.limit,
        cost: 1,
        per: cap.per,
        window: effective_window(cap.per, cap.window),
        count_on: cap.count_on.clone(),
        placement: cap.placement_id.as_ref().and_then(|placement| placements.key_of(&placement.0)),
        enforcement: cap.enforcement.unwrap_or_else(|| cap.count_on.default_enforcement()),
        reservation_seconds: cap.reservation_seconds,
        return_on_refund: cap.return_on_refund,
        pacing: cap.pacing,
    };
    offer.caps.iter().enumerate().map(define).collect()
}

/// Returns a strict calendar cap on each profile's impressions, from which every shorthand for a cap starts.
fn shorthand(origin: CapOrigin, key: &str, limit: u64, per: CapPer) -> CapDefinition {
    CapDefinition {
        cap: CapKey(0),
        edition: 0,
        is_backfilled: false,
        origin,
        key: key.to_owned(),
        scope: CapScope::Profile,
        limit,
        cost: 1,
        per,
        window: CapWindow::Calendar,
        count_on: CountOn::Impression,
        placement: None,
        enforcement: Enforcement::Strict,
        reservation_seconds: None,
        return_on_refund: true,
        pacing: Pacing::Asap,
    }
}

fn from_budget(offer: &Offer) -> impl Iterator<Item = CapDefinition> {
    let Budget { max_impressions, max_daily_budget, cost_per_action, return_on_refund, pacing, .. } = offer.budget;
    let impressions = max_impressions
        .map(|limit| shorthand(CapOrigin::BudgetImpressions, "budget.maxImpressions", limit, CapPer::Lifetime));
    let daily = max_daily_budget.zip(cost_per_action).map(|(limit, cost)| CapDefinition {
        cost: cost.0.0.unsigned_abs(),
        count_on: offer.budget.count_on.clone(),
        enforcement: offer.budget.count_on.default_enforcement(),
        ..shorthand(CapOrigin::BudgetDaily, "budget.maxDailyBudget", limit.0.0.unsigned_abs(), CapPer::Day)
    });
    let caps = impressions.into_iter().chain(daily);
    caps.map(move |cap| CapDefinition { scope: CapScope::Global, return_on_refund, pacing, ..cap })
}

fn from_frequency(offer: &Offer) -> impl Iterator<Item = CapDefinition> {
    let limits = &offer.frequency_caps.per_customer;
    let caps = [
        (CapOrigin::FrequencyDaily, "frequencyCaps.daily", limits.daily, CapPer::Day),
        (CapOrigin::FrequencyWeekly, "frequencyCaps.weekly", limits.weekly, CapPer::Week),
        (CapOrigin::FrequencyMonthly, "frequencyCaps.monthly", limits.monthly, CapPer::Month),
    ];
    caps.into_iter().filter_map(|(origin, key, limit, per)| Some(shorthand(origin, key, limit?, per)))
}
