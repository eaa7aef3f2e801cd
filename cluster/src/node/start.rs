//! Starting a node: identity, log, recovery, actors, and its place among the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use proffer_engine::keys::ShardId;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::actors::root::{self, RootStart, Supervisor};
use crate::actors::shard::ShardContext;
use crate::catalog::roster::NodeInfo;
use crate::catalog::roster::change::too_old;
use crate::catalog::view::Views;
use crate::client::decision_log::upkeep::keep_up_log;
use crate::client::erasure;
use crate::client::handle::{Handle, Inner};
use crate::decision_log::DecisionLog;
use crate::delivery::Delivery;
use crate::inbox::background::Background;
use crate::inbox::meta::MetaInbox;
use crate::inbox::shard::ShardInbox;
use crate::learning::Learning;
use crate::lease::LeaseHolder;
use crate::membership::autoscale::autoscale;
use crate::membership::hosting::Hosting;
use crate::membership::joining::{self, Admission, Newcomer};
use crate::membership::peer_admission::RosterAdmission;
use crate::membership::reconcile::{OwnStart, Reconcile};
use crate::membership::replica_repair;
use crate::membership::scaling::drive_handovers;
use crate::membership::stale_disk_check::{StaleDiskCheck, exchange_progress};
use crate::membership::step_down::StepDown;
use crate::meta::failure_detector::Heartbeats;
use crate::meta::leader::Context as MetaContext;
use crate::meta::membership_coordinator::Whereabouts;
use crate::node::peer_service::PeerService;
use crate::ports::Ports;
use crate::ports::disk::DiskError;
use crate::ports::offload::{self, Pool};
use crate::raft::groups::{Groups, RaftGroups};
use crate::raft::{self, ReplicaPorts};
use crate::routing::consistent_snapshot::ConsistentSnapshots;
use crate::routing::directory::Directory;
use crate::routing::{self, LeaderClient, Local, NearestGrantor, PeerCarrier, PeerLinks};
use crate::shard::leader::Context as LeaderContext;
use crate::storage::identity::{self, Belonging, FOUNDER, IdentityError, Reach};
use crate::storage::identity_store::NodeIdentityStore;
use crate::storage::log::LogOptions;
use crate::transport::{Peers, PeersConfig};
use crate::types::config::{Begin, Config, Durability};
use crate::types::error::StartError;
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::founding::Founding;
use crate::types::group::Group;
use crate::types::invariants::Violations;
use crate::types::limits::{DEGRADED_START_MS, SHARDS_MAX, START_UNLED_MS_MAX};
use crate::types::memory::Memory;
use crate::types::sharding::ShardMap;
use crate::types::task;

/// Starts a node like [`launch`], then waits for the groups to have leaders.
///
/// # Errors
/// See [`StartError`]; nothing is running then.
pub async fn start(config: Config, ports: Ports) -> Result<Handle, StartError> {
    let handle = launch(config, ports).await?;
    handle.wait_until_started().await;
    Ok(handle)
}

/// Recovers the node from its disk and starts it. With an empty disk, creates or joins a cluster as configured. Returns
/// once all local replicas are recovered, without waiting for leaders.
///
/// # Errors
/// See [`StartError`]; nothing is running then.
pub async fn launch(config: Config, ports: Ports) -> Result<Handle, StartError> {
    config.check()?;
    let identity_failed = |error: IdentityError| StartError::recovery("the data directory's identity", error);
    let disk = Arc::clone(&ports.disk);
    let entropy = Arc::clone(&ports.entropy);
    let identity = match offload::call(&*ports.offload, Pool::Bulk, move || identity::start(&*disk, &*entropy)).await {
        Ok(Err(IdentityError::Disk(DiskError::Full { .. }))) => return Err(StartError::DiskFull),
        Ok(identity) => identity.map_err(identity_failed)?,
        Err(lost) => return Err(StartError::recovery("the data directory's identity", lost)),
    };
    if identity.notes.level > config.level {
        return Err(StartError::Config(too_old("this node", config.level, identity.notes.level)));
    }
    let info = NodeInfo {
        disk: identity.disk_id,
        boots: identity.boots,
        peer_address: config.peer_address.clone(),
        http_address: config.http_address.clone(),
        zone: config.zone.clone(),
    };
    let (belonging, seen) = match identity.cluster.clone() {
        Some(belonging) => (belonging, identity.notes.seen.clone()),
        None => begin(&config, &info, &ports).await?,
    };
    let decision_log = DecisionLog::open(&ports, belonging.founding.slot_key(), config.decision_log).await?;
    let ports = Ports { disk: decision_log.yielding_disk(), ..ports };
    let identity_store =
        Arc::new(NodeIdentityStore::new(identity.clone(), Arc::clone(&ports.disk), Arc::clone(&ports.offload)));
    let options = LogOptions { durability: config.durability, sizes: config.log, ..LogOptions::default() };
    let (log, recovery, mut given_up) = replica_repair::open_log(&identity_store, options, (&ports).into()).await?;
    let noted = seen.clone();
    let settled = identity_store.change(|identity| {
        identity.log = Some(log.id());
        if identity.cluster.is_none() {
            let is_founder = belonging.node == FOUNDER;
            identity.notes.alone = belonging.assigned.keys().copied().filter(|_| is_founder).collect();
            identity.notes.seen = noted;
            identity.cluster = Some(belonging);
        }
    });
    settled.await.map_err(identity_failed)?;
    if let Some(dropped) = recovery.dropped.filter(|dropped| !dropped.is_padding) {
        tracing::warn!(
            ?dropped,
            "dropped an incomplete write at the end of the write-ahead log; \
             this is normal after a crash, and the write was never acknowledged, so no action is needed"
        );
    }
    let peer_links = PeerLinks::default();
    let carrier = Arc::new(PeerCarrier(Arc::clone(&peer_links)));
    let replica_ports = ReplicaPorts::open(&ports, log, carrier, config.timing, identity.notes.unsynced).await;
    let replica_ports = replica_ports.map_err(|reason| StartError::recovery("the snapshots", reason))?;
    given_up.extend(replica_repair::give_up_unsynced(&identity_store, &replica_ports).await?);
    // Whoever starts next has to know before anything is acknowledged.
    let is_unsynced = config.durability == Durability::Memory;
    let noted = identity_store.change(|identity| identity.notes.unsynced = is_unsynced);
    noted.await.map_err(identity_failed)?;
    let belonging = identity_store.identity().await.cluster.expect("settled above");
    let stale_disk_check = Arc::new(StaleDiskCheck::new(seen));
    let mut reaches = BTreeMap::new();
    for replica in belonging.assigned.values() {
        // What cannot be read shows when it is recovered.
        reaches.extend(raft::reach(*replica, &replica_ports).await.ok().map(|reach| (*replica, reach)));
    }
    let groups = RaftGroups::new(belonging.node, belonging.founding, belonging.assigned.clone(), replica_ports);
    let groups = Arc::new(groups.renewed_by(Arc::clone(&identity_store), given_up).begun_at(reaches));
    let whereabouts = Whereabouts::of(info.clone());
    let heartbeats = Arc::clone(&whereabouts.heartbeats);
    let place = NodePosition { founding: belonging.founding, node: belonging.node, whereabouts, peer_links };
    let mut node = build(&config, &ports, Arc::clone(&groups) as _, place, decision_log).await?;
    task::spawn_in(
        &mut node.inner.tasks.lock().expect("no holder panics"),
        erasure::scrub(Arc::clone(&groups), config.erase_within),
    );
    meet(
        &mut node,
        &config,
        &ports,
        Standing { groups, identity_store, belonging, info, heartbeats, stale_disk_check },
    );
    Ok(Handle::new(node.inner))
}

/// Bootstraps or joins a cluster with an empty disk. Returns the disk's membership, and the reported progress of remote replicas.
async fn begin(
    config: &Config,
    info: &NodeInfo,
    ports: &Ports,
) -> Result<(Belonging, BTreeMap<u64, Reach>), StartError> {
    match &config.begin {
        Begin::Bootstrap { shards } => {
            let mut secret = [0; 16];
            ports.entropy.fill(&mut secret);
            Ok((Belonging::founder(Founding::new(secret, *shards)), BTreeMap::new()))
        }
        Begin::Join(addresses) => {
            let newcomer =
                Newcomer { info: info.clone(), can: config.level, timing: config.timing, is_open: config.is_open };
            joining::join(addresses, newcomer, Arc::clone(&ports.network), Arc::clone(&ports.entropy)).await
        }
        Begin::Neither => Err(StartError::Config(
            "the data directory belongs to no cluster, for example because its first start or join did not finish; \
             check --data, then use --bootstrap to create a cluster, or --join to join one"
                .to_owned(),
        )),
    }
}

/// A node's identity and links in its cluster.
pub(crate) struct NodePosition {
    pub(crate) founding: Founding,
    pub(crate) node: u64,
    pub(crate) whereabouts: Whereabouts,
    pub(crate) peer_links: PeerLinks,
}

/// A node whose actors are running. Its groups may not have leaders yet.
struct Built {
    inner: Inner,
    supervisor: Supervisor,
}

/// Starts a node on top of the given groups, without connecting to peers.
#[cfg(test)]
pub(crate) async fn assemble(
    config: Config,
    ports: Ports,
    groups: Arc<dyn Groups>,
    founding: Founding,
    whereabouts: Whereabouts,
) -> Result<Handle, StartError> {
    let place = NodePosition { founding, node: FOUNDER, whereabouts, peer_links: PeerLinks::default() };
    let log = DecisionLog::open(&ports, founding.slot_key(), config.decision_log).await?;
    let handle = Handle::new(build(&config, &ports, groups, place, log).await?.inner);
    handle.wait_until_started().await;
    Ok(handle)
}

async fn build(
    config: &Config,
    ports: &Ports,
    groups: Arc<dyn Groups>,
    place: NodePosition,
    log: Arc<DecisionLog>,
) -> Result<Built, StartError> {
    let NodePosition { founding, node, whereabouts, peer_links } = place;
    log.begin().await?;

    let views = Arc::new(Views::default());
    let meta = Arc::new(MetaInbox::default());
    let lease_holder = Arc::new(LeaseHolder::new(Arc::clone(&ports.clock), Arc::clone(&views)));
    let learning = Arc::new(Learning::new(SHARDS_MAX));
    let memory = Arc::<Memory>::default();
    let violations = Arc::<Violations>::default();
    let background = Arc::new(Background::new(Arc::clone(&ports.offload)));
    let inboxes: Vec<_> = (0..SHARDS_MAX).map(|_| Arc::new(ShardInbox::new())).collect();
    let context = inboxes.iter().zip((0..).map(ShardId)).map(|(inbox, shard)| ShardContext {
        leader: LeaderContext {
            shard,
            memory: Arc::clone(&memory),
            views: Arc::clone(&views),
            learning: Arc::clone(&learning),
            timing: config.timing,
            escrow_wait: config.escrow_wait,
        },
        violations: Arc::clone(&violations),
        log: Arc::clone(&log),
        background: Arc::clone(&background),
        inbox: Arc::clone(inbox),
        meta: Arc::clone(&meta),
        clock: if is(InjectedFault::TimeFromLocalClock) {
            Arc::clone(&ports.clock)
        } else {
            Arc::clone(lease_holder.clock()) as _
        },
        entropy: Arc::clone(&ports.entropy),
        reads: config.reads,
        can: config.level,
    });
    let context: Vec<_> = context.collect();
    let mut recovered = Vec::new();
    for group in std::iter::once(Group::Meta).chain((0..SHARDS_MAX).map(ShardId).map(Group::Shard)) {
        if !groups.holds(group) {
            continue;
        }
        match root::recover(group, &*groups, &context).await {
            Ok(state) => recovered.push(state),
            Err(error) if groups.give_up(group, &error).await => {}
            Err(error) => return Err(error),
        }
    }
    let (drained_sender, drained) = watch::channel(false);
    let clock = Arc::clone(lease_holder.clock());
    spawn_until_drained(drained.clone(), Arc::clone(&log).keep_writing(move || clock.known()));
    let disk = Arc::clone(&ports.disk);
    let clock = Arc::clone(&ports.clock);
    let delivery = offload::call(&*ports.offload, Pool::Bulk, move || Arc::new(Delivery::load(&*disk, clock))).await;
    let delivery = delivery.map_err(|lost| StartError::recovery("the delivery statistics", lost))?;
    let saving = Arc::clone(&delivery).keep_saving(Arc::clone(&ports.disk), Arc::clone(&ports.offload));
    spawn_until_drained(drained.clone(), saving);
    let roster = whereabouts.roster.subscribe();
    let boots = whereabouts.info.boots;
    let start = RootStart {
        node: config.node.clone(),
        groups: Arc::clone(&groups),
        offload: Arc::clone(&ports.offload),
        fatal: Arc::clone(&ports.fatal),
        meta: MetaContext {
            inbox: Arc::clone(&meta),
            shards: inboxes.clone(),
            views: Arc::clone(&views),
            violations: Arc::clone(&violations),
            background: Arc::clone(&background),
            clock: Arc::clone(&ports.clock),
            lease_holder: Arc::clone(&lease_holder),
            founding,
            whereabouts,
            can: config.level,
        },
        shards: context,
        drained: drained_sender,
    };
    let supervisor = root::spawn(start, recovered).await?;
    let (drain, mut draining) = watch::channel(false);
    let drained_by = supervisor.clone();
    task::spawn(async move {
        // An error means that every handle is gone: then nobody can ask for anything any more.
        let _ = draining.wait_for(|draining| *draining).await;
        drained_by.drain();
    });
    let local = Local {
        notice: Default::default(),
        shards: inboxes,
        slot_key: founding.slot_key(),
        first_map: Arc::new(ShardMap::even(founding.shards)),
        meta,
        offload: Arc::clone(&ports.offload),
        groups,
        roster,
        snapshots: ConsistentSnapshots::default(),
        disk: Arc::clone(&ports.disk),
        lease_holder: Arc::clone(&lease_holder),
        memory,
        violations,
        views,
        background,
        entropy: Arc::clone(&ports.entropy),
        log,
        delivery,
        console_url: config.console_url.clone(),
        large_answers: Default::default(),
        spans: Default::default(),
    };
    let directory = Arc::new(Directory::new(node));
    let leader_client = LeaderClient { local: Arc::new(local), directory, peers: peer_links };
    let grantor = Arc::new(NearestGrantor::new(leader_client.clone()));
    spawn_until_drained(drained.clone(), async move { lease_holder.keep(node, boots, grantor).await });
    let merging = Arc::clone(&learning);
    let offload = Arc::clone(&ports.offload);
    spawn_until_drained(drained.clone(), async move { merging.run(offload).await });
    spawn_until_drained(drained.clone(), keep_up_log(leader_client.clone(), config.erase_within));
    let closing = AtomicBool::new(false);
    let tasks = Mutex::new(JoinSet::new());
    let inner = Inner {
        learning,
        leader_client,
        founding,
        step_down: None,
        tasks,
        checkouts: Default::default(),
        startup: Default::default(),
        closing,
        drain,
        drained,
    };
    Ok(Built { inner, supervisor })
}

/// Runs `work` as a task until the node has drained.
fn spawn_until_drained(mut drained: watch::Receiver<bool>, work: impl Future<Output = ()> + Send + 'static) {
    task::spawn(async move {
        tokio::select! {
            biased;
            // An error means that the supervisor is gone, and so is the node.
            _ = drained.wait_for(|drained| *drained) => {}
            () = work => {}
        }
    });
}

/// The state that a node needs to connect to its peers.
struct Standing {
    groups: Arc<RaftGroups>,
    identity_store: Arc<NodeIdentityStore>,
    belonging: Belonging,
    info: NodeInfo,
    heartbeats: Arc<Heartbeats>,
    stale_disk_check: Arc<StaleDiskCheck>,
}

/// Connects the node to its peers.
fn meet(node: &mut Built, config: &Config, ports: &Ports, standing: Standing) {
    let Standing { groups, identity_store, belonging, info, heartbeats, stale_disk_check } = standing;
    let own = belonging.node;
    let can = config.level;
    let timing = config.timing;
    let leader_client = &node.inner.leader_client;
    let cluster = belonging.founding.cluster_id();
    let config = PeersConfig::new(Some(cluster), own, info.disk, info.boots, &info.peer_address).with(timing);
    let roster = leader_client.local.roster.clone();

    let peer_admission = Arc::new(RosterAdmission {
        node: own,
        lease_holder: Arc::clone(&leader_client.local.lease_holder),
        roster: roster.clone(),
        groups: Arc::clone(&groups),
        stale_disk_check: Arc::clone(&stale_disk_check),
        can,
        timing,
        ports: ports.clone(),
        is_stale: false.into(),
    });

    let admission = Arc::new(Admission {
        leader_client: leader_client.clone(),
        views: Arc::clone(&leader_client.local.views),
        founding: belonging.founding,
        roster: roster.clone(),
        timing,
        groups: Arc::clone(&groups),
        stale_disk_check: Arc::clone(&stale_disk_check),
    });

    let service = Arc::new(PeerService {
        leader_client: leader_client.clone(),
        groups: Arc::clone(&groups),
        admission,
        heartbeats,
        stale_disk_check: Arc::clone(&stale_disk_check),
        learning: Arc::clone(&node.inner.learning),
    });

    let peers = Peers::start(config, Arc::clone(&ports.network), Arc::clone(&ports.entropy), peer_admission, service);
    for (node, address) in &belonging.peers {
        peers.set_route(*node, address);
    }
    let peers = Arc::new(peers);
    leader_client.peers.store(Some(Arc::clone(&peers)));

    let hosting = Hosting {
        node: own,
        identity_store: Arc::clone(&identity_store),
        groups: Arc::clone(&groups),
        supervisor: node.supervisor.clone(),
        peers,
        leader_client: leader_client.clone(),
        unstarted: BTreeSet::new(),
        can,
    };

    let step_down = StepDown {
        lease_holder: Arc::clone(&leader_client.local.lease_holder),
        directory: Arc::clone(&leader_client.directory),
        groups: Arc::clone(&groups),
        supervisor: node.supervisor.clone(),
    };
    let leader_client = leader_client.clone();
    node.inner.step_down = Some(step_down.clone());

    let mut tasks = node.inner.tasks.lock().expect("no holder panics");
    let reconcile = Reconcile {
        own: OwnStart { disk: info.disk, boots: info.boots },
        groups: Arc::clone(&groups),
        roster: roster.clone(),
        leader_client: leader_client.clone(),
        supervisor: node.supervisor.clone(),
    };

    task::spawn_in(&mut tasks, reconcile.run());
    task::spawn_in(&mut tasks, step_down.run());
    task::spawn_in(
        &mut tasks,
        exchange_progress(leader_client.clone(), Arc::clone(&groups), stale_disk_check, identity_store, roster.clone()),
    );
    task::spawn_in(&mut tasks, hosting.run(roster));
    task::spawn_in(&mut tasks, routing::forward_undelivered(leader_client.clone()));
    task::spawn_in(&mut tasks, routing::learn_from_others(leader_client.clone(), Arc::clone(&node.inner.learning)));
    task::spawn_in(&mut tasks, routing::gossip_leadership(leader_client.clone(), groups, info.boots));
    task::spawn_in(&mut tasks, node.inner.merging().run());
    task::spawn_in(&mut tasks, drive_handovers(leader_client.clone()));
    task::spawn_in(&mut tasks, autoscale(leader_client.clone(), Arc::clone(&ports.clock)));
    task::spawn_in(&mut tasks, joining::enroll(leader_client.clone(), info));
}

impl Handle {
    /// Waits until this node's catalog is current and every group has a leader, then lets the node accept leaderships.
    /// Stops waiting for leaders after a timeout, or if the disk stays full.
    pub async fn wait_until_started(&self) {
        let inner = &self.inner;
        let local = self.local();
        let all_led = async {
            local.views.wait_until_in_force().await;
            // What cannot be led while others are away must not keep this node from answering for what can.
            let until = Instant::now() + Duration::from_millis(START_UNLED_MS_MAX);
            while !inner.unled().is_empty() && Instant::now() < until {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };

        let stays_degraded = async {
            let mut patience = DEGRADED_START_MS;
            while patience > 0 {
                tokio::time::sleep(Duration::from_millis(10)).await;
                patience =
                    if local.groups.trouble().is_some() { patience.saturating_sub(10) } else { DEGRADED_START_MS };
            }
        };

        tokio::select! {
            biased;
            () = all_led => {}
            () = stays_degraded => tracing::error!(
                reason = local.groups.trouble().unwrap_or_default(),
                "the node started, but cannot write to its disk, and some shards or the catalog have no leader"
            ),
        }

        inner.leader_client.directory.take_leads(true);
        self.finish_startup();
    }
}
