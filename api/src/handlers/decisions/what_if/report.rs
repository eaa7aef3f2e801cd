//! The report on how decisions would change.

use std::collections::{BTreeMap, BTreeSet};

use proffer_engine::catalog::{CapOrigin, TenantCatalog};
use proffer_engine::collections::{CollectByInsert, SortDyn};
use proffer_engine::decide::analysis::what_if::{Comparison, Totals};
use proffer_engine::keys::OfferKey;

use crate::limits::WHAT_IF_OFFERS_MAX;
use crate::wire::value::{Number, round_score, round_significant};

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub(in crate::handlers::decisions) struct Report {
    decisions: u64,
    changed: u64,
    before: Sums,
    after: Sums,
    offers: Vec<Moved>,
    caps: Vec<CapMoved>,
}

#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Sums {
    filled: u64,
    propositions: u64,
    fallbacks: u64,
    mean_score: Number,
    revenue: Number,
    budget_limited: u64,
    total_candidates: u64,
    after_qualification: u64,
    after_suppression: u64,
    after_contact_policy: u64,
}

impl From<&Totals> for Sums {
    fn from(totals: &Totals) -> Self {
        let mean = if totals.propositions > 0 { totals.score / totals.propositions as f64 } else { 0.0 };
        let [total_candidates, after_qualification, after_suppression, after_contact_policy] = totals.funnel;
        Sums {
            filled: totals.filled,
            propositions: totals.propositions,
            fallbacks: totals.fallbacks,
            mean_score: Number(round_score(mean)),
            revenue: Number(round_significant(totals.revenue)),
            budget_limited: totals.budget_limited,
            total_candidates,
            after_qualification,
            after_suppression,
            after_contact_policy,
        }
    }
}

/// The number of times that an offer is proposed, before and after the changes.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct Moved {
    offer_id: String,
    offer_name: String,
    before: u64,
    after: u64,
}

/// The usage of a global cap before and after the changes. `key` is the same as in `GET /offers/{id}/budget`.
#[derive(schemars::JsonSchema, serde::Serialize)]
#[serde(rename_all = "camelCase")]
struct CapMoved {
    offer_id: String,
    key: String,
    unit: &'static str,
    before: Number,
    after: Number,
}

impl Report {
    /// Builds the report of a comparison, with ids from the catalogs before and after the changes. O(proposed offers).
    pub(super) fn new(found: &Comparison, before: &TenantCatalog, after: &TenantCatalog) -> Self {
        let keys: BTreeSet<OfferKey> =
            found.before.offers.keys().chain(found.after.offers.keys()).copied().collect_by_insert();
        let times = |totals: &Totals, key: OfferKey| totals.offers.get(&key).copied().unwrap_or(0);

        let mut offers = Vec::new();
        let mut caps = Vec::new();
        for key in keys {
            let Some(offer) = after.offers().get(key).or_else(|| before.offers().get(key)) else { continue };
            let was = times(&found.before, key);
            let would_be = times(&found.after, key);
            offers.push(Moved {
                offer_id: offer.id.clone(),
                offer_name: offer.body.name.clone(),
                before: was,
                after: would_be,
            });
            caps.extend(caps_of(key, &offer.id, [(before, &found.before), (after, &found.after)]));
        }

        offers.sort_dyn_by_key(|moved| std::cmp::Reverse(moved.before.abs_diff(moved.after)));
        offers.truncate(WHAT_IF_OFFERS_MAX);
        caps.sort_dyn_by(|one: &CapMoved, other| other.by().total_cmp(&one.by()));
        caps.truncate(WHAT_IF_OFFERS_MAX);

        Report {
            decisions: found.decisions,
            changed: found.changed,
            before: (&found.before).into(),
            after: (&found.after).into(),
            offers,
            caps,
        }
    }
}

impl CapMoved {
    fn by(&self) -> f64 {
        (self.after.0 - self.before.0).abs()
    }
}

/// Returns the usage of each of the offer's global caps before and after the changes, matched by cap key.
fn caps_of(offer: OfferKey, id: &str, sides: [(&TenantCatalog, &Totals); 2]) -> Vec<CapMoved> {
    let mut taken: BTreeMap<&str, (&'static str, [f64; 2])> = BTreeMap::new();
    for (side, (catalog, totals)) in sides.into_iter().enumerate() {
        for cap in catalog.caps(offer) {
            let Some(units) = totals.units.get(&cap.cap) else { continue };
            let is_money = cap.origin == CapOrigin::BudgetDaily;
            let (unit, amount) = if is_money { ("money", *units as f64 / 1e6) } else { ("count", *units as f64) };
            taken.entry(&cap.key).or_insert((unit, [0.0; 2])).1[side] = amount;
        }
    }

    let moved = taken.into_iter().map(|(key, (unit, [before, after]))| CapMoved {
        offer_id: id.to_owned(),
        key: key.to_owned(),
        unit,
        before: Number(before),
        after: Number(after),
    });
    moved.collect()
}
