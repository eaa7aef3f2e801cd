//! Finds paced budgets that flows of very different scores draw on. A budget has one worth, so the flow with the low scores never gets the offer.

use std::collections::BTreeMap;

use proffer_engine::collections::SortDyn;
use proffer_engine::keys::{FlowKey, OfferKey};
use proffer_engine::model::offer::Pacing;
use tokio::time::Instant;

use crate::catalog::view::TenantView;
use crate::client::handle::Handle;
use crate::delivery::Day;

/// The ratio between two flows' mean scores for one offer from which a health check warns.
const UNLIKE_FACTOR: f64 = 10.0;
/// Minimum number of scores that a flow needs for its mean to be compared.
const SCORES_MIN: u64 = 10;

impl Handle {
    /// Returns a warning for each paced offer whose scores differed widely between flows on the last active day.
    pub(super) async fn unlike_flows(&self, deadline: Instant) -> Vec<String> {
        let paced = |view: &&std::sync::Arc<TenantView>| view.snapshot.has_paced_caps();
        let views: Vec<_> = self.local().views.load().tenants.values().filter(paced).cloned().collect();
        let mut findings = Vec::new();
        for view in views {
            let gathered = self.days(&view.tenant, deadline).await;
            let days = gathered.answers.iter().flat_map(|(_, report)| &report.days);
            let Some(last) = days.map(|day| day.span).max() else { continue };
            findings.extend(describe(&view, &Day::sum(last, &gathered.answers)));
        }
        findings
    }
}

fn describe(view: &TenantView, day: &Day) -> Vec<String> {
    let mut by_offer = BTreeMap::<OfferKey, Vec<(f64, Option<FlowKey>)>>::new();
    for ((offer, flow), (count, sum)) in day.paced_scores.iter().filter(|(_, (count, _))| *count >= SCORES_MIN) {
        by_offer.entry(*offer).or_default().push((sum / *count as f64, *flow));
    }

    let catalog = &view.catalog;
    let name = |flow: Option<FlowKey>| match flow {
        Some(flow) => catalog.flows().get(flow).map(|flow| format!("the flow {:?}", flow.body.key)),
        None => Some("the base flow".to_owned()),
    };

    let finding = |(offer, mut means): (OfferKey, Vec<(f64, Option<FlowKey>)>)| {
        means.sort_dyn_by(|left, right| left.0.total_cmp(&right.0));
        let (low, lowest) = *means.first()?;
        let (high, highest) = *means.last()?;
        let is_paced = catalog.caps(offer).iter().any(|cap| cap.pacing != Pacing::Asap);
        (is_paced && means.len() > 1 && high >= UNLIKE_FACTOR * low).then_some(())?;
        Some(format!(
            "tenant {}: the paced offer {:?} scores {high:.3} in {} but {low:.3} in {}, which will rarely show it; \
             use the same score scale in both flows, or give each flow its own offer",
            view.tenant,
            catalog.offers().get(offer)?.body.name,
            name(highest)?,
            name(lowest)?,
        ))
    };

    by_offer.into_iter().filter_map(finding).collect()
}
