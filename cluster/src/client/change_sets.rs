//! The steps of change sets that need the shards or the clock (docs/adr/0065).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::Duration;

use futures_util::FutureExt;
use proffer_engine::catalog::change_sets::{ChangeSet, Piece, SetAction, Subject, When};
use proffer_engine::catalog::{Actor, Command, EntityKind, Op, TenantCatalog};
use proffer_engine::keys::TenantId;
use proffer_engine::model::schema::SchemaEntity;
use tokio::task::{AbortHandle, JoinSet, yield_now};
use tokio::time::{Instant, sleep};

use crate::catalog::view::TenantView;
use crate::client::handle::{Handle, Inner};
use crate::inbox::shard_request::{HistoryScope, Scan, ShardAnswer};
use crate::routing::soon;
use crate::types::error::Error;
use crate::types::limits::{HISTORIES_LISTED_MAX, PART_TIMEOUT};

/// The interval between searches for change sets that are due.
const SCHEDULE_INTERVAL: Duration = Duration::from_secs(1);
/// The time that the publication of a due set may take, including its wait for another transaction.
const PUBLICATION_TIMEOUT: Duration = Duration::from_secs(600);
/// The interval between the searches of a [`DeletionWatch`].
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// The number of entities that a search looks up before other tasks get a turn.
const LOOKUPS_PER_TURN: usize = 1_024;

impl Handle {
    /// Returns true if profiles hold a history that should stop a direct deletion: an opt-out or, without `force`,
    /// an impression, an outcome, a schema's row or a metric's count.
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
        let Subject::Entity(kind, id) = subject else { return Ok(false) };
        let found = match collected_by(&view.catalog, *kind, id).filter(|_| !force) {
            Some(scope) => self.search_histories(view, &[subject], vec![scope], deadline).await?,
            None => self.with_history(view, &[(subject.clone(), force)], deadline).await?,
        };
        Ok(!found.is_empty())
    }

    /// Returns the `deleted` subjects, each given with its `force`, that have an opt-out or, without `force`, were seen. Scans
    /// each shard once. Lists at most [`HISTORIES_LISTED_MAX`], and those without `force` first: any of them stops a set.
    ///
    /// # Errors
    /// A shard did not answer.
    pub async fn with_history(
        &self,
        view: &TenantView,
        deleted: &[(Subject, bool)],
        deadline: Instant,
    ) -> Result<Vec<Subject>, Error> {
        let mut subjects = Vec::new();
        let mut scopes = Vec::new();
        for is_forced in [false, true] {
            for (subject, force) in deleted {
                let Subject::Entity(kind, id) = subject else { continue };
                if *force != is_forced || !view.catalog.has_id(*kind, id) {
                    continue;
                }

                for scope in history_scopes(&view.catalog, *kind, id, is_forced) {
                    subjects.push(subject);
                    scopes.push(scope);
                    if scopes.len().is_multiple_of(LOOKUPS_PER_TURN) {
                        yield_now().await;
                    }
                }
            }
        }

        self.search_histories(view, &subjects, scopes, deadline).await
    }

    /// Returns the `subjects` in whose scope a profile has data. `scopes` has one item for each subject.
    async fn search_histories(
        &self,
        view: &TenantView,
        subjects: &[&Subject],
        scopes: Vec<HistoryScope>,
        deadline: Instant,
    ) -> Result<Vec<Subject>, Error> {
        if scopes.is_empty() {
            return Ok(Vec::new());
        }

        self.open()?;
        let mut places = BTreeSet::<u32>::new();
        let mut failure = None;
        for (_, answer) in self.scan_all(Scan::History { tenant: view.tenant.clone(), scopes }, deadline).await {
            match answer {
                Ok(ShardAnswer::History(found)) => places.extend(found),
                other => failure = Some(other.err().unwrap_or(Error::Unknown)),
            }
        }
        if let Some(error) = failure.filter(|_| places.len() < subjects.len()) {
            return Err(error);
        }

        let found = places.into_iter().filter_map(|place| subjects.get(place as usize).copied());
        let mut found: Vec<Subject> = found.take(HISTORIES_LISTED_MAX).cloned().collect();
        found.dedup();
        Ok(found)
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
        let with_history = self.with_history(view, &deletions(set), deadline).await?;
        Ok(SetAction::Publish { hash: set.hash.clone(), when, with_history })
    }

    /// Returns the action that reverts `set` by a new set with the id `id`. An entity counts as having a history if the
    /// shards do not deny it within half of the time left. The revert then pauses the entities.
    pub async fn reversal(
        &self,
        view: &TenantView,
        set: &ChangeSet,
        id: String,
        restart: bool,
        deadline: Instant,
    ) -> SetAction {
        let patience = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
        let is_unused =
            self.with_history(view, &creations(&view.catalog, set), patience).await.is_ok_and(|found| found.is_empty());
        SetAction::Revert { id, has_history: !is_unused, restart }
    }

    /// Publishes a tenant's due change sets, earliest first. After a failure, the next search tries that set again.
    async fn publish_due(self, tenant: TenantId, only_revocations: bool) {
        let Ok(now) = self.time() else { return };
        let sets = self.tenant(&tenant).map(|view| view.catalog.scheduled_sets()).unwrap_or_default();
        for scheduled in sets {
            if scheduled.publish_at() > Some(now) {
                return;
            }
            if only_revocations && !scheduled.only_revokes() {
                continue;
            }

            // The shards must be asked about the catalog that the earlier sets have left.
            let Some(view) = self.tenant(&tenant) else { return };
            let Some(set) = view.catalog.change_set(&scheduled.id).filter(|set| view.catalog.is_due(set, now)) else {
                continue;
            };

            let publish = async {
                let scanned_by = if set.is_large() { Instant::now() + PART_TIMEOUT } else { soon() };
                let op = Op::ChangeSet {
                    id: set.id.clone(),
                    action: self.publication(&view, set, When::Due, scanned_by).await?,
                };
                // The changes get the rights of the set's authors, not those of this actor.
                let command = Command { tenant: view.tenant.clone(), actor: Actor::system("schedule"), at: now, op };
                self.change(command, Instant::now() + PUBLICATION_TIMEOUT).await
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

/// Returns the scopes in which an opt-out or, without `force`, an outcome stops the deletion of an entity.
fn history_scopes(catalog: &TenantCatalog, kind: EntityKind, id: &str, force: bool) -> Vec<HistoryScope> {
    if let Some(site) = catalog.sites().by_id(id).filter(|_| kind == EntityKind::Site) {
        let channels = catalog.channels_of_site(id).into_iter();
        let erased = channels.flat_map(|id| catalog.scopes_of(EntityKind::Channel, id)).map(HistoryScope::Erased);
        return erased.chain([HistoryScope::of_visitors(site.body.visitor_key())]).collect();
    }

    // Of an entity's earlier keys, only the opt-outs count.
    let scopes = catalog.scopes_of(kind, id).into_iter().enumerate();
    scopes.map(|(place, scope)| HistoryScope::OptOut(scope, !force && place == 0)).collect()
}

/// Returns the scope of the data that the shards collect for a customer schema, a metric or a model that learns.
fn collected_by(catalog: &TenantCatalog, kind: EntityKind, id: &str) -> Option<HistoryScope> {
    if kind == EntityKind::Schema {
        let schema = catalog.schemas().by_id(id)?;
        (schema.body.entity_type == SchemaEntity::Customer).then_some(HistoryScope::Rows(schema.key))
    } else if kind == EntityKind::Metric {
        catalog.metrics().key_of(id).map(HistoryScope::Counts)
    } else if kind == EntityKind::Model {
        catalog.models().by_id(id)?.body.keeps_learned_data().then_some(HistoryScope::AnyOffer)
    } else {
        None
    }
}

/// Returns the subjects that the changes of a set delete, each with its `force`.
fn deletions(set: &ChangeSet) -> Vec<(Subject, bool)> {
    let mut deleted = Vec::new();
    for write in set.content.writes().filter(|write| write.is_deletion()) {
        let deletion = write.changes.iter().filter_map(|place| set.content.change(*place)).find(|change| change.delete);
        deleted.extend(deletion.map(|change| (write.subject.clone(), change.force)));
    }
    deleted
}

/// Returns the subjects that a set has created, as the deletions of its revert. Leaves out those that can lose no history.
fn creations(catalog: &TenantCatalog, set: &ChangeSet) -> Vec<(Subject, bool)> {
    let created = set.content.writes().filter(|write| write.is_creation());
    let created = created.filter(|write| !set.content.passes_visitors_on(write, catalog));
    created.map(|write| (write.subject.clone(), false)).collect()
}

/// Repeats the search for histories while a publication takes long, because customers can opt out meanwhile.
pub(super) struct DeletionWatch {
    next: Instant,
    /// The deletions that a new history would stop; `None` before the first search.
    deleted: Option<Vec<(Subject, bool)>>,
}

impl DeletionWatch {
    pub(super) fn new() -> Self {
        DeletionWatch { next: Instant::now() + WATCH_INTERVAL, deleted: None }
    }

    /// Fails if a search is due, and finds a history that the `first` command does not list. Unanswered, the earlier
    /// search stands.
    pub(super) async fn check(
        &mut self,
        handle: &Handle,
        first: &Command,
        pieces: &[Piece],
        deadline: Instant,
    ) -> Result<(), Error> {
        let Some(view) = handle.tenant(&first.tenant).filter(|_| Instant::now() >= self.next) else { return Ok(()) };
        let deleted = self.deleted.get_or_insert_with(|| watched(&view.catalog, first, pieces));
        let found = handle.with_history(&view, deleted, deadline.min(soon())).await.unwrap_or_default();
        self.next = Instant::now() + WATCH_INTERVAL;

        let Some(Subject::Entity(_, id)) = found.first() else { return Ok(()) };
        Err(Error::unavailable(format!(
            "nothing was changed, because a customer saw or opted out of {id:?} while it was being deleted; \
             repeat the call, or archive it instead"
        )))
    }
}

/// Returns the deletions of a publication that a new history would stop.
fn watched(catalog: &TenantCatalog, first: &Command, pieces: &[Piece]) -> Vec<(Subject, bool)> {
    let Op::ChangeSet { id, action } = &first.op else { return Vec::new() };
    let (mut deleted, known): (Vec<(Subject, bool)>, _) = match action {
        SetAction::Apply { changes, with_history, .. } => {
            (pieces.iter().chain([changes]).flat_map(Piece::deletions).collect(), with_history)
        }
        SetAction::Publish { with_history, .. } => {
            (catalog.change_set(id).map(|set| deletions(set)).unwrap_or_default(), with_history)
        }
        SetAction::Revert { has_history: false, .. } if !catalog.settings().require_approval => {
            return catalog.change_set(id).map(|set| creations(catalog, set)).unwrap_or_default();
        }
        _ => return Vec::new(),
    };

    // With a known history, the set either fails anyway, or has the right to force all its deletions.
    let may_force = first.actor.admin || !known.is_empty();
    deleted.retain(|(_, force)| !(*force && may_force));

    if deleted.iter().any(|(subject, _)| known.first() == Some(subject)) { Vec::new() } else { deleted }
}

/// Publishes scheduled change sets while this node leads the catalog, until the node is gone.
/// On every node, also frees the views that large sets have replaced.
pub(crate) async fn keep_schedules(node: Weak<Inner>) {
    let mut tasks = JoinSet::new();
    let mut running = BTreeMap::<(TenantId, bool), AbortHandle>::new();
    loop {
        sleep(SCHEDULE_INTERVAL).await;
        let Some(handle) = node.upgrade().map(|inner| Handle { inner }) else { return };
        handle.local().views.forget_replaced();
        if !handle.local().meta.is_up() {
            continue;
        }

        while tasks.try_join_next().is_some() {}
        running.retain(|_, task| !task.is_finished());

        let views = handle.local().views.load();
        for (tenant, _) in views.tenants.iter().filter(|(_, view)| view.catalog.has_schedule()) {
            // While a tenant's earlier task is still busy, a second task publishes its exclusions and revocations.
            let only_revocations = running.contains_key(&(tenant.clone(), false));
            running
                .entry((tenant.clone(), only_revocations))
                .or_insert_with(|| tasks.spawn(handle.clone().publish_due(tenant.clone(), only_revocations).boxed()));
        }
    }
}
