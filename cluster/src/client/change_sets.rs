//! The steps of change sets that need the shards or the clock (docs/adr/0065).

use std::sync::{Arc, Weak};
use std::time::Duration;

use proffer_engine::catalog::change_sets::{ChangeSet, SetAction, Subject, When};
use proffer_engine::catalog::{Actor, Command, EntityKind, Op};
use proffer_engine::profile::command::OptOut;
use tokio::time::{Instant, sleep};

use crate::catalog::view::TenantView;
use crate::client::handle::{Handle, Inner};
use crate::routing::soon;
use crate::types::error::Error;

/// The interval between searches for change sets that are due.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(1);

impl Handle {
    /// Returns true if profiles hold a history that should stop an entity's deletion: an opt-out or, without `force`,
    /// an impression or outcome.
    ///
    /// # Errors
    /// A shard did not answer.
    pub async fn has_history_of(
        &self,
        view: &TenantView,
        subject: &Subject,
        force: bool,
        deadline: Instant,
    ) -> Result<bool, Error> {
        let scope = match subject {
            Subject::Entity(EntityKind::Offer, id) => view.catalog.offers().key_of(id).map(OptOut::Offer),
            Subject::Entity(EntityKind::Category, id) => view.catalog.categories().key_of(id).map(OptOut::Category),
            Subject::Entity(EntityKind::Channel, id) => view.catalog.channels().key_of(id).map(OptOut::Channel),
            Subject::Entity(..) | Subject::Settings => None,
        };
        match scope {
            Some(scope) => self.has_history(&view.tenant, scope, !force, deadline).await,
            None => Ok(false),
        }
    }

    /// Returns the action that publishes `set` as it is now.
    ///
    /// # Errors
    /// A shard did not say whether a deleted entity has a history.
    pub async fn publication(
        &self,
        view: &TenantView,
        set: &ChangeSet,
        when: When,
        deadline: Instant,
    ) -> Result<SetAction, Error> {
        let mut with_history = Vec::new();
        for change in set.changes.iter().filter(|change| change.delete) {
            let Some((kind, id)) = EntityKind::parse(&change.kind).zip(change.id.clone()) else { continue };
            let subject = Subject::Entity(kind, id);
            if self.has_history_of(view, &subject, change.force, deadline).await? {
                with_history.push(subject);
            }
        }
        Ok(SetAction::Publish { hash: set.hash.clone(), when, with_history })
    }

    /// Returns the action that reverts `set` by a new set with the id `id`. An entity counts as having a history if the
    /// shards do not deny it within half of the time left. The revert then pauses the entities, which is always safe.
    pub async fn reversal(&self, view: &TenantView, set: &ChangeSet, id: String, deadline: Instant) -> SetAction {
        let patience = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
        for write in set.writes.iter().filter(|write| write.before.is_null()) {
            if self.has_history_of(view, &write.subject, false, patience).await != Ok(false) {
                return SetAction::Revert { id, has_history: true };
            }
        }
        SetAction::Revert { id, has_history: false }
    }

    /// Publishes a tenant's due change sets, earliest first. After a failure, the next search tries that set again.
    async fn publish_due(&self, view: &TenantView) {
        let Ok(now) = self.time() else { return };
        for scheduled in view.catalog.scheduled_sets() {
            if scheduled.publish_at() > Some(now) {
                return;
            }
            // The shards must be asked about the catalog that the earlier sets have left.
            let Some(view) = self.tenant(&view.tenant) else { return };
            let Some(set) = view.catalog.change_set(&scheduled.id).filter(|set| view.catalog.is_due(set, now)) else {
                continue;
            };

            let publish = async {
                let op = Op::ChangeSet {
                    id: set.id.clone(),
                    action: self.publication(&view, set, When::Due, soon()).await?,
                };
                // The changes get the rights of the set's authors, not those of this actor.
                let command = Command { tenant: view.tenant.clone(), actor: Actor::system("schedule"), at: now, op };
                self.change(command, soon()).await
            };
            if let Err(error) = publish.await {
                tracing::warn!(
                    tenant = %view.tenant,
                    change_set = set.id,
                    %error,
                    "could not publish a scheduled change set; \
                     the node retries automatically, so act only if this persists: check `proffer cluster status`"
                );
            }
        }
    }
}

/// Publishes scheduled change sets while this node leads the catalog, until the node is gone.
pub(crate) async fn keep_schedules(node: Weak<Inner>) {
    loop {
        sleep(SCHEDULE_INTERVAL).await;
        let Some(handle) = node.upgrade().map(|inner| Handle { inner }) else { return };
        if !handle.local().meta.is_up() {
            continue;
        }
        let views: Vec<Arc<TenantView>> = handle.local().views.load().tenants.values().cloned().collect();
        for view in views {
            handle.publish_due(&view).await;
        }
    }
}
