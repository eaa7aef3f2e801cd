//! Compiles each tenant's changes off the deciding threads, so that no tenant waits for another's (docs/adr/0045).
//!
//! A node puts every revision in force as soon as it is applied. A tenant whose compile has not ended *lags*: its older view decides.
//! If that view lacks an emergency exclusion, the tenant is *held*: its calls wait. Keys need no compile.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use proffer_engine::catalog::{TenantCatalog, Touched};
use proffer_engine::collections::SortDyn;
use proffer_engine::keys::{Revision, TenantId};
use proffer_engine::snapshot::Snapshot;

use crate::catalog::keyring::Keyring;
use crate::catalog::state::MetaState;
use crate::catalog::view::{InForce, SiteName, TenantSet, TenantView};
use crate::types::limits::COMPILES_MAX;

/// Schedules the compiles of tenants' catalogs on a node, at most one for each tenant at a time.
#[derive(Default)]
pub(crate) struct Compiler {
    lagging: BTreeMap<TenantId, Backlog>,
    /// The tenants with uncompiled changes that wait for a compile to start.
    queue: VecDeque<TenantId>,
    running: usize,
    finished: Vec<Compiled>,
}

/// The catalog changes that a tenant's compiled view does not include yet.
#[derive(Default)]
struct Backlog {
    /// The changes since the last compile began; `None` if there are none.
    touched: Option<Vec<Touched>>,
    /// The revision of the tenant's newest emergency exclusion.
    exclusion: Revision,
}

/// A job that compiles one tenant's catalog. It owns its inputs, so it can run on any thread.
pub(crate) struct Compile {
    tenant: TenantId,
    number: u32,
    /// The meta group's revision when the compile began.
    revision: Revision,
    catalog: Arc<TenantCatalog>,
    touched: Vec<Touched>,
    before: Option<Arc<Snapshot>>,
}

/// The result of one tenant's compile.
pub(crate) struct Compiled {
    compile: Compile,
    /// The compiled catalog; `None` if this release cannot compile it.
    snapshot: Option<Arc<Snapshot>>,
}

impl Compiled {
    /// Returns the compiled catalog if it has tree models with leaf masks.
    pub(crate) fn with_masks(&self) -> Option<Arc<Snapshot>> {
        self.snapshot.clone().filter(|snapshot| snapshot.mask_cells() > 0)
    }
}

impl Compiler {
    /// Records a change of a tenant's catalog. `exclusion` is its revision if it may be an emergency exclusion.
    pub(crate) fn note(&mut self, tenant: &TenantId, touched: &[Touched], exclusion: Option<Revision>) {
        let backlog = self.lagging.entry(tenant.clone()).or_insert_with(|| {
            self.queue.push_back(tenant.clone());
            Backlog::default()
        });
        backlog.touched.get_or_insert_default().extend(touched);
        backlog.exclusion = backlog.exclusion.max(exclusion.unwrap_or_default());
    }

    /// Marks all tenants for a full compile, because `state` has replaced the previous state.
    pub(crate) fn note_all(&mut self, state: &MetaState) {
        state.numbers().for_each(|(tenant, _)| self.note(tenant, &[Touched::Everything], Some(state.fence())));
    }

    /// Returns the next compile job; `None` if no tenant waits or too many compiles are running.
    pub(crate) fn next(&mut self, state: &MetaState, in_force: &InForce) -> Option<Compile> {
        if self.running >= COMPILES_MAX {
            return None;
        }
        let tenant = self.queue.pop_front()?;
        let catalog = Arc::new(state.catalog().tenant(&tenant).expect("tenants are never deleted").clone());
        let number = state.number(&tenant).expect("every tenant has a number");
        let touched = self.lagging.get_mut(&tenant).and_then(|backlog| backlog.touched.take()).unwrap_or_default();
        // The view of a broken tenant lacks more than the last changes.
        let view = in_force.tenants.get(&tenant).filter(|_| !in_force.broken.contains_key(&tenant));
        let before = view.map(|view| Arc::clone(&view.snapshot));
        self.running += 1;
        Some(Compile { tenant, number, revision: state.revision(), catalog, touched, before })
    }

    /// Records the result of a compile, for the next call of [`Compiler::publish`].
    pub(crate) fn finish(&mut self, compiled: Compiled) {
        self.running -= 1;
        self.finished.push(compiled);
    }

    /// Returns the views to put in force next, if they differ from `before`. O(tenants).
    pub(crate) fn publish(&mut self, state: &MetaState, before: &InForce) -> Option<InForce> {
        // A node that starts compiles all its tenants. Waiting for half of them each time keeps that from taking O(tenants²).
        if state.revision() == before.revision && self.finished.len() < self.queue.len().max(1) {
            return None;
        }

        let mut tenants = before.tenants.clone();
        let mut broken = before.broken.clone();
        let mut reached = BTreeMap::new();
        let mut held = before.held.clone();
        let mut have_sites_changed = false;

        for Compiled { compile, snapshot } in self.finished.drain(..) {
            let Compile { tenant, number, revision, catalog, .. } = compile;
            let Backlog { touched, exclusion } = &self.lagging[&tenant];
            let lacked_exclusion = held.remove(&tenant) || *exclusion > before.revision_of(&tenant);
            if touched.is_some() {
                self.queue.push_back(tenant.clone());
                reached.insert(tenant.clone(), revision);
            } else {
                self.lagging.remove(&tenant);
            }

            let Some(snapshot) = snapshot else {
                held.extend((lacked_exclusion && tenants.contains_key(&tenant)).then(|| tenant.clone()));
                broken.insert(tenant, catalog);
                continue;
            };

            broken.remove(&tenant);
            let view = TenantView::new(tenant.clone(), number, catalog.revision(), catalog, snapshot);
            let older = tenants.get(&tenant).into_iter().flat_map(|older| site_names(older));
            have_sites_changed |= !older.eq(site_names(&view));
            tenants.insert(tenant, Arc::new(view));
        }

        let mut lagging = BTreeMap::new();
        for (tenant, backlog) in &self.lagging {
            let revision = reached.get(tenant).copied().unwrap_or_else(|| before.revision_of(tenant));
            lagging.insert(tenant.clone(), revision);
            held.extend((backlog.exclusion > revision || !tenants.contains_key(tenant)).then(|| tenant.clone()));
        }

        // Every change of a key raises the fence.
        let keys = if state.fence() > before.revision {
            Arc::new(Keyring::of(state.catalog()))
        } else {
            Arc::clone(&before.keys)
        };
        let sites = if have_sites_changed { Arc::new(index_sites(&tenants)) } else { Arc::clone(&before.sites) };

        let compiled = lagging.values().copied().min().unwrap_or(state.revision());
        let lagging_set = TenantSet::of(lagging.keys().filter_map(|tenant| state.number(tenant)));
        Some(InForce { revision: state.revision(), compiled, tenants, lagging, lagging_set, held, keys, sites, broken })
    }
}

fn site_names(view: &TenantView) -> impl Iterator<Item = (SiteName, &String)> {
    view.catalog.sites().iter().flat_map(|site| {
        site.body.hosts.iter().map(|host| (SiteName::Host, host)).chain([(SiteName::Key, &site.body.site_key)])
    })
}

/// Maps each `siteKey` and host to its tenant. If a name has moved between tenants, the newest view wins. O(sites).
fn index_sites(tenants: &BTreeMap<TenantId, Arc<TenantView>>) -> [BTreeMap<String, TenantId>; 2] {
    let mut views: Vec<_> = tenants.values().filter(|view| !view.catalog.sites().is_empty()).collect();
    views.sort_dyn_by_key(|view| view.revision);
    let mut index = [BTreeMap::new(), BTreeMap::new()];
    for view in views {
        site_names(view).for_each(|(kind, name)| _ = index[kind as usize].insert(name.clone(), view.tenant.clone()));
    }
    index
}

impl Compile {
    /// Returns the tenant whose catalog is compiled.
    pub(crate) fn tenant(&self) -> &TenantId {
        &self.tenant
    }

    /// Compiles the catalog. O(changes), or O(catalog) for a rebuild. On a panic, the tenant keeps its older view.
    pub(crate) fn run(self) -> Compiled {
        self.run_with(Compile::snapshot)
    }

    pub(crate) fn run_with(self, compile: impl Fn(&Compile) -> Snapshot) -> Compiled {
        let snapshot = catch_unwind(AssertUnwindSafe(|| Arc::new(compile(&self)))).ok();
        if snapshot.is_none() {
            let revision = self.catalog.revision();
            tracing::error!(
                tenant = %self.tenant,
                %revision,
                "compiling the catalog panicked, so the previous revision stays in use; \
                 undo the tenant's last change, and report this bug"
            );
        }
        Compiled { compile: self, snapshot }
    }

    fn snapshot(&self) -> Snapshot {
        let revision = self.catalog.revision();
        let whole = self.touched.contains(&Touched::Everything);
        match &self.before {
            Some(before) if !whole && !before.wants_rebuild() => before.update(&self.catalog, &self.touched, revision),
            Some(before) => before.rebuild(&self.catalog, revision),
            None => Snapshot::compile(&self.tenant, &self.catalog, revision),
        }
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::catalog::{self, Actor, EntityKind, NewApiKey, Op, Role};
    use proffer_engine::profile::command::{Leader, Position};
    use proffer_engine::time::Timestamp;
    use proffer_engine::value::Value;

    use super::*;
    use crate::catalog::command::{MetaCommand, MetaOp, MetaOutcome};
    use crate::types::founding::Founding;

    struct Group(MetaState, u64);

    impl Group {
        fn apply(&mut self, op: MetaOp) {
            self.1 += 1;
            let leader = Leader { term: 1, replica: 1 };
            let command = MetaCommand { now: Timestamp(5), leader, op };
            let outcome = self.0.apply(Position { leader, index: self.1 }, &command);
            assert!(!matches!(outcome, MetaOutcome::Refused(_)), "{outcome:?}");
        }

        fn change(&mut self, tenant: &str, op: Op) {
            let actor = Actor::system("test");
            let command = catalog::Command { tenant: TenantId::new(tenant), actor, at: Timestamp(5), op };
            self.apply(MetaOp::Change(command));
        }

        fn offer(&mut self, tenant: &str, id: &str) {
            let body = Value::map([("name", Value::text(id))]);
            self.change(tenant, Op::Create { kind: EntityKind::Offer, id: id.to_owned(), body });
        }
    }

    /// Compiles both tenants after this change, and returns the views in force then.
    fn compile_all(
        state: &MetaState,
        before: &InForce,
        touched: Touched,
        compile: fn(&Compile) -> Snapshot,
    ) -> InForce {
        let mut compiler = Compiler::default();
        ["sound", "sick"].into_iter().for_each(|tenant| compiler.note(&TenantId::new(tenant), &[touched], None));
        while let Some(next) = compiler.next(state, before) {
            compiler.finish(next.run_with(compile));
        }
        compiler.publish(state, before).unwrap()
    }

    #[test]
    fn a_catalog_that_cannot_be_compiled_leaves_the_old_one_and_the_other_tenants_alone() {
        let mut group = Group(MetaState::new(), 0);
        group.apply(MetaOp::Found(Founding::new([1; 16], 4)));
        for tenant in ["sound", "sick"] {
            group.change(tenant, Op::CreateTenant);
            group.offer(tenant, "one");
        }
        let id = "key".to_owned();
        let name = "key".to_owned();
        let mac = [7; 32];
        let key =
            NewApiKey { id, name, mac, roles: vec![Role::Editor], expires_at: Timestamp::FOREVER, is_from_file: false };
        group.change("sick", Op::CreateApiKey(key));
        let before = compile_all(&group.0, &InForce::default(), Touched::Everything, Compile::snapshot);
        assert!(before.keys.holder(&[7; 32]).is_some());
        for tenant in ["sound", "sick"] {
            group.offer(tenant, "two");
        }
        group.change("sick", Op::RevokeApiKey { id: "key".to_owned() });
        let offers =
            |in_force: &InForce, tenant: &str| in_force.tenants[&TenantId::new(tenant)].catalog.offers().iter().count();
        let panicking = |compile: &Compile| {
            assert_ne!(compile.tenant, TenantId::new("sick"), "a fault of the test's making");
            compile.snapshot()
        };
        let next = compile_all(&group.0, &before, Touched::Shared, panicking);
        assert_eq!((offers(&next, "sound"), offers(&next, "sick")), (2, 1));
        assert_eq!(next.compiled, group.0.revision(), "those that wait are answered");
        assert_eq!(next.broken.keys().collect::<Vec<_>>(), [&TenantId::new("sick")]);
        assert!(next.keys.holder(&[7; 32]).is_none(), "a revoked key lets nobody in");
        assert!(next.held.is_empty());
        // The older view must not show an offer that was excluded since.
        group.offer("sick", "three");
        let mut compiler = Compiler::default();
        compiler.note(&TenantId::new("sick"), &[], Some(group.0.revision()));
        let failed = compiler.next(&group.0, &next).unwrap().run_with(panicking);
        compiler.finish(failed);
        let next = compiler.publish(&group.0, &next).unwrap();
        assert!(next.is_held(&TenantId::new("sick")));
        // Whatever is touched next, all that was missed is compiled.
        let mended = compile_all(&group.0, &next, Touched::Shared, Compile::snapshot);
        assert_eq!(offers(&mended, "sick"), 3);
        assert!(mended.broken.is_empty() && mended.held.is_empty());
    }
}
