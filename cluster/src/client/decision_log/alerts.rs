//! Writes an alert when a budget is spent or at risk. The node that leads the catalog checks the ledger.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_engine::budget::pacing::Verdict;
use proffer_engine::catalog::caps::CapOrigin;
use proffer_engine::codec;
use proffer_engine::keys::OfferKey;
use proffer_engine::limits::REPORT_DAYS;
use proffer_engine::model::offer::CapWindow;
use proffer_engine::profile::records::state::LogUpdate;
use proffer_engine::profile::records::{AlertKind, BudgetAlert};
use proffer_engine::snapshot::offers::block::CapPlan;
use proffer_engine::time::{DAY_MS, Timestamp};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::view::TenantView;
use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::requests::Spending;
use crate::routing::{LeaderClient, soon};
use crate::types::error::Error;

/// The shortest interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The time by which each account lengthens the interval, so that checking takes a small share of a processor.
const INTERVAL_PER_ACCOUNT: Duration = Duration::from_micros(500);
/// Maximum number of alerts that one check writes for a tenant. The others follow at the next check.
const ALERTS_PER_CHECK: usize = 1_024;

impl LeaderClient {
    pub(super) async fn keep_alerting(&self) {
        // The shard ignores a repeated alert. This only saves the commands.
        let mut raised = BTreeMap::<u64, Timestamp>::new();
        loop {
            let mut accounts = 0;
            if let Some(now) = self.local.time().filter(|_| self.local.meta.is_up()) {
                raised.retain(|_, until| now < *until);
                let views: Vec<_> = self.local.views.load().tenants.values().cloned().collect();
                for view in views.iter().filter(|view| view.snapshot.global_caps().next().is_some()) {
                    accounts += self.alert(view, now, &mut raised).await.unwrap_or(0);
                }
            }
            sleep(CHECK_INTERVAL.max(INTERVAL_PER_ACCOUNT * accounts)).await;
        }
    }

    /// Writes a tenant's new alerts. Returns the number of its accounts.
    async fn alert(
        &self,
        view: &TenantView,
        now: Timestamp,
        raised: &mut BTreeMap<u64, Timestamp>,
    ) -> Result<u32, Error> {
        let answer = self.local.meta(MetaRequest::Spending(view.tenant.clone()), soon()).await?;
        let MetaAnswer::Spending(accounts) = answer else { return Err(Error::Unknown) };

        let alert = |(offer, cap): (OfferKey, &CapPlan)| {
            let of_cap = accounts[accounts.partition_point(|account| account.cap < cap.cap)..].iter();
            let account =
                of_cap.take_while(|account| account.cap == cap.cap).find(|account| account.span.contains(now))?;
            let Spending { span, limit, spent, .. } = *account;
            let kind = condition(account, cap.cost, now)?;
            let key = xxh3_64(&codec::encode(&(view.number, cap.cap, span, limit, kind)));
            let defined =
                view.catalog.caps(offer).iter().find(|defined| defined.cap == cap.cap && !raised.contains_key(&key))?;

            // A rolling cap has no periods, and recovers by itself.
            let days = if cap.window == CapWindow::Rolling { 1 } else { i64::from(REPORT_DAYS) };
            let until = span.until.min(now.plus_ms(days * DAY_MS));
            let is_money = defined.origin == CapOrigin::BudgetDaily;
            let alert = BudgetAlert { kind, offer, cap: defined.key.clone(), is_money, limit, spent };
            Some(((key, until), LogUpdate::Alert { tenant: view.tenant.clone(), key, until, alert }))
        };

        let (keys, updates): (Vec<_>, Vec<_>) =
            view.snapshot.global_caps().filter_map(alert).take(ALERTS_PER_CHECK).unzip();
        if !updates.is_empty() {
            self.update_log(updates).await?;
            raised.extend(keys);
        }
        Ok(accounts.len() as u32)
    }
}

/// Returns the worst condition of an account whose actions each take `cost` units; `None` if it is fine.
fn condition(account: &Spending, cost: u64, now: Timestamp) -> Option<AlertKind> {
    if account.spent > 0 && account.spent.saturating_add(cost) > account.limit {
        return Some(AlertKind::Spent);
    }
    // A paced budget is meant to get low toward its end.
    match account.pacer.as_ref().filter(|pacer| pacer.is_running(now)).map(|pacer| pacer.outlook(now).verdict) {
        Some(Verdict::EndsEarly) => Some(AlertKind::EndsEarly),
        Some(Verdict::StaysUnused) => Some(AlertKind::StaysUnused),
        Some(Verdict::OnPlan) => None,
        None => (account.spent > 0 && account.spent >= account.limit - account.limit / 10).then_some(AlertKind::Low),
    }
}
