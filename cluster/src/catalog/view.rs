//! The catalog as deciding threads see it: one immutable view per tenant, replaced as a whole.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use bincode::{Decode, Encode};
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::expr::Spender;
use proffer_engine::keys::{Revision, TenantId};
use proffer_engine::snapshot::Snapshot;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::catalog::keyring::{Identity, Keyring};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::invariants::{Invariant, Violation};
use crate::types::limits::REPLACED_VIEW_KEPT;

/// One tenant's catalog and its compiled snapshot, both of the same revision.
#[derive(Debug)]
pub struct TenantView {
    /// The tenant that owns this view.
    pub tenant: TenantId,
    /// The tenant's numeric id, which is never reused. Budget accounts and generated ids contain it.
    pub number: u32,
    /// The revision of both the catalog and the snapshot.
    pub revision: Revision,
    /// The authored catalog.
    pub catalog: Arc<TenantCatalog>,
    /// The catalog, compiled for deciding.
    pub snapshot: Arc<Snapshot>,
    /// True if the settings ask for it, or if a site lists shop events, which name no decision.
    pub keeps_propositions: bool,
}

impl TenantView {
    /// Returns the view of a catalog and its snapshot at `revision`. O(tracked events of all sites).
    pub(crate) fn new(
        tenant: TenantId,
        number: u32,
        revision: Revision,
        catalog: Arc<TenantCatalog>,
        snapshot: Arc<Snapshot>,
    ) -> Self {
        let settings = catalog.settings();
        let keeps_propositions =
            settings.keep_propositions || catalog.sites().iter().any(|site| site.body.tracks_shop_events(settings));
        TenantView { tenant, number, revision, catalog, snapshot, keeps_propositions }
    }

    /// Returns the error of a decision that has exceeded its work budget, mostly for `spender`.
    pub fn over_budget(&self, spender: Spender) -> Error {
        Error::over_budget(&self.catalog, spender, self.catalog.quotas().decision_steps)
    }
}

/// A handle to one tenant's catalog at the current revision or an earlier one.
#[derive(Clone, Debug)]
pub struct CatalogAt {
    view: Arc<TenantView>,
    revision: Revision,
}

impl CatalogAt {
    /// Returns the catalog of `view` at `revision`; `None` if that revision cannot be reconstructed.
    pub(crate) fn of(view: Arc<TenantView>, revision: Revision) -> Option<Self> {
        view.catalog.knows(revision).then_some(CatalogAt { view, revision })
    }

    /// Returns the authored catalog and its compiled form for deciding. O(catalog) for a past revision; `None` if that cannot be rebuilt.
    pub fn open(&self) -> Option<(Arc<TenantCatalog>, Arc<Snapshot>)> {
        let TenantView { tenant, revision, catalog, snapshot, .. } = &*self.view;
        if *revision == self.revision {
            return Some((Arc::clone(catalog), Arc::clone(snapshot)));
        }
        let past = catalog.at(self.revision)?;
        let snapshot = Snapshot::compile(tenant, &past, self.revision);
        Some((Arc::new(past), Arc::new(snapshot)))
    }
}

/// The views and API keys of all tenants that are in force on this node.
#[derive(Debug, Default)]
pub(crate) struct InForce {
    /// The meta group's last applied revision. All exclusions and key changes up to it are enforced.
    pub(crate) revision: Revision,
    /// The newest revision that is compiled for all tenants.
    pub(crate) compiled: Revision,
    pub(crate) tenants: BTreeMap<TenantId, Arc<TenantView>>,
    /// Tenants whose newest changes are still being compiled, each with the revision that its view has reached.
    pub(crate) lagging: BTreeMap<TenantId, Revision>,
    /// The tenants in `lagging`, in the compact form that is reported to other nodes.
    pub(crate) lagging_set: TenantSet,
    /// Tenants whose calls wait: their view lacks an emergency exclusion, or their first compile has not ended.
    pub(crate) held: BTreeSet<TenantId>,
    pub(crate) keys: Arc<Keyring>,
    /// The tenant of each `siteKey` and of each host in the views, by [`SiteName`].
    pub(crate) sites: Arc<[BTreeMap<String, TenantId>; 2]>,
    /// The tenants whose newest catalog cannot be compiled. They decide with an older view, if they have one.
    pub(crate) broken: BTreeMap<TenantId, Arc<TenantCatalog>>,
}

/// A kind of name that identifies a site. Each such name belongs to only one tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SiteName {
    /// A `siteKey`.
    Key,
    /// One of a site's `hosts`.
    Host,
}

/// A set of tenants in 64 bits. Tenants whose numbers differ by a multiple of 64 share a bit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct TenantSet(u64);

impl TenantSet {
    pub(crate) const NONE: TenantSet = TenantSet(0);
    pub(crate) const ALL: TenantSet = TenantSet(u64::MAX);

    /// Returns the set of the tenants with the given numeric ids.
    pub(crate) fn of(numbers: impl IntoIterator<Item = u32>) -> Self {
        TenantSet(numbers.into_iter().fold(0, |set, number| set | 1 << (number % u64::BITS)))
    }

    pub(crate) fn intersection(self, other: TenantSet) -> Self {
        TenantSet(self.0 & other.0)
    }
}

impl InForce {
    /// Returns the newest revision whose changes are all included in a tenant's view.
    pub(crate) fn revision_of(&self, tenant: &TenantId) -> Revision {
        self.lagging.get(tenant).copied().unwrap_or(self.revision)
    }

    /// Returns true if a tenant's calls must wait until its catalog is compiled.
    pub(crate) fn is_held(&self, tenant: &TenantId) -> bool {
        self.held.contains(tenant)
    }

    /// Returns the latest authored catalog of each tenant, even if decisions use an older one.
    pub(crate) fn newest(&self) -> impl Iterator<Item = (&TenantId, &Arc<TenantCatalog>)> {
        let sound = self.tenants.iter().filter(|(tenant, _)| !self.broken.contains_key(tenant));
        sound.map(|(tenant, view)| (tenant, &view.catalog)).chain(&self.broken)
    }
}

/// The compiled catalogs of all tenants on a node. Requests read them, and the meta group's actor replaces them.
#[derive(Debug, Default)]
pub(crate) struct Views {
    in_force: ArcSwap<InForce>,
    /// The revision that was committed when this node was first granted a lease.
    expected: watch::Sender<Option<Revision>>,
    // Waiters for a revision need a wake-up, which an atomic pointer does not give.
    revision: watch::Sender<Revision>,
    /// The views that large change sets have replaced, and the times. The catalog's history is too short to rebuild them.
    replaced: Mutex<BTreeMap<TenantId, (Arc<TenantView>, Instant)>>,
}

impl Views {
    /// Returns a tenant's view; `None` for an unknown tenant.
    pub(crate) fn tenant(&self, tenant: &TenantId) -> Option<Arc<TenantView>> {
        self.in_force.load().tenants.get(tenant).cloned()
    }

    /// Returns a tenant's latest authored catalog, whether or not decisions can use it.
    pub(crate) fn newest(&self, tenant: &TenantId) -> Option<Arc<TenantCatalog>> {
        let in_force = self.in_force.load();
        in_force.newest().find(|(known, _)| *known == tenant).map(|(_, catalog)| Arc::clone(catalog))
    }

    /// Returns the tenants that have a view in force.
    pub(crate) fn tenants(&self) -> Vec<TenantId> {
        self.in_force.load().tenants.keys().cloned().collect()
    }

    /// Returns the holder of the API key whose secret has this MAC.
    pub(crate) fn identity(&self, mac: &[u8; 32]) -> Option<Arc<Identity>> {
        self.in_force.load().keys.holder(mac).cloned()
    }

    /// Returns the view of the tenant that has a site with this name.
    pub(crate) fn of_site(&self, kind: SiteName, name: &str) -> Option<Arc<TenantView>> {
        let in_force = self.in_force.load();
        in_force.tenants.get(in_force.sites[kind as usize].get(name)?).cloned()
    }

    /// Returns the newest catalog revision that is in force on this node.
    pub(crate) fn revision(&self) -> Revision {
        self.in_force.load().revision
    }

    /// Records the revision that the catalog must reach at startup. Only the first call has an effect.
    pub(crate) fn expect(&self, revision: Revision) {
        self.expected.send_if_modified(|expected| {
            let is_first = expected.is_none();
            expected.get_or_insert(revision);
            is_first
        });
    }

    /// Waits until [`Views::expect`] has been called, and returns its revision.
    pub(crate) async fn known(&self) -> Revision {
        let mut expected = self.expected.subscribe();
        // The sender lives as long as `self`.
        expected.wait_for(Option::is_some).await.map_or(Revision(0), |known| known.unwrap_or_default())
    }

    /// Waits until this node has caught up after startup: it has compiled the catalog revision that its first lease
    /// named, for all tenants.
    pub(crate) async fn wait_until_in_force(&self) {
        let revision = self.known().await;
        self.wait_until(|in_force| in_force.compiled >= revision).await;
    }

    /// Returns once the views in force meet a condition.
    pub(crate) async fn wait_until(&self, condition: impl Fn(&InForce) -> bool) {
        // The sender lives as long as `self`.
        let _ = self.watch().wait_for(|_| condition(&self.in_force.load())).await;
    }

    /// Calls `read` with the views in force. Cheaper than [`Views::load`], which increments a reference count.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&InForce) -> T) -> T {
        read(&self.in_force.load())
    }

    /// Returns true if the catalog at `revision` should be compiled. It should not while the node is still replaying
    /// its log at startup, or if the views in force are newer.
    pub(crate) fn wants(&self, revision: Revision) -> bool {
        self.expected.borrow().is_some_and(|expected| revision >= expected) && revision >= self.revision()
    }

    /// Returns a receiver that wakes whenever the views are replaced.
    pub(crate) fn watch(&self) -> watch::Receiver<Revision> {
        self.revision.subscribe()
    }

    /// Replaces the views in force with `next`. Only one task may call this method.
    ///
    /// # Errors
    /// If `next` is older than the views in force, because it could undo an exclusion or the revocation of an API key.
    pub(crate) fn swap(&self, next: InForce) -> Result<(), Violation> {
        let revision = next.revision;
        let before = self.revision();
        if revision < before {
            let details = format!("revision {revision} was compiled after revision {before}");
            return Err(Violation { invariant: Invariant::Revision, group: Group::Meta, details });
        }

        for (tenant, old) in &self.load().tenants {
            if next.tenants.get(tenant).is_some_and(|new| new.catalog.stepped_revision() > old.revision) {
                let kept = (Arc::clone(old), Instant::now());
                self.replaced.lock().expect("no holder panics").insert(tenant.clone(), kept);
            }
        }

        self.in_force.store(Arc::new(next));
        self.revision.send_replace(revision);
        Ok(())
    }

    /// Returns a tenant's catalog at `revision`; `None` if that revision cannot be reconstructed.
    pub(crate) fn at(&self, tenant: &TenantId, revision: Revision) -> Option<CatalogAt> {
        CatalogAt::of(self.tenant(tenant)?, revision)
    }

    /// Returns the view that a tenant's large change set has just replaced.
    pub(crate) fn replaced(&self, tenant: &TenantId) -> Option<Arc<TenantView>> {
        self.replaced.lock().expect("no holder panics").get(tenant).map(|(view, _)| Arc::clone(view))
    }

    /// Frees the replaced views that no call can still need.
    pub(crate) fn forget_replaced(&self) {
        self.replaced.lock().expect("no holder panics").retain(|_, (_, at)| at.elapsed() < REPLACED_VIEW_KEPT);
    }

    pub(crate) fn load(&self) -> Arc<InForce> {
        self.in_force.load_full()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_revision_is_a_violation_and_does_not_come_into_force() {
        let views = Views::default();
        let swap = |revision| views.swap(InForce { revision: Revision(revision), ..InForce::default() });
        assert_eq!((swap(7), swap(7)), (Ok(()), Ok(())));
        assert_eq!(swap(6).unwrap_err().invariant, Invariant::Revision);
        assert_eq!((views.revision(), *views.watch().borrow()), (Revision(7), Revision(7)));
    }
}
