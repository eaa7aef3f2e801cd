//! Every metric by name, with its labels. No label names a customer, and each has a bounded number of values.

use std::fmt::Error;

use proffer_cluster::client::gauges::Figures;
use proffer_cluster::inbox::meter::{EMPTY_REASONS, ShardMeter};
use proffer_cluster::inbox::shard::ShardFigures;
use proffer_cluster::raft::gauges::ReplicaFigures;
use proffer_cluster::types::group::Group;
use proffer_cluster::types::metrics::{Counter, Spread, Stage};
use proffer_engine::budget::holdings::Holdings;
use proffer_engine::model::quotas::TableUse;

use super::Pen;
use crate::context::app::App;
use crate::context::request_meters::Meters;
use crate::handlers::admin::cluster::{META, NodeName, spare_nodes};
use crate::wire::answer::empty_reason;

/// Writes all there are.
pub fn write(pen: &mut Pen<'_>, app: &App, figures: &Figures) -> Result<(), Error> {
    node(pen, app, figures)?;
    requests(pen, &app.meters)?;
    decisions(pen, &app.handle.meters().collect::<Vec<_>>())?;
    queues(pen, app, figures)?;
    tables(pen, app, figures)?;
    replicas(pen, &figures.replicas)?;
    log(pen, figures)?;
    escrow(pen, figures.holdings.as_ref())
}

fn node(pen: &mut Pen<'_>, app: &App, figures: &Figures) -> Result<(), Error> {
    let report = app.handle.report();
    let version = [([("version", env!("CARGO_PKG_VERSION"))], 1)];
    pen.gauges("proffer_build_info", "Always 1; the label says which release runs.", version)?;
    let is_ready = u64::from(figures.status.ready);
    pen.gauge("proffer_ready", "1 if the node decides everything that it is asked.", is_ready)?;
    let is_leased = u64::from(figures.is_leased);
    pen.gauge("proffer_catalog_lease", "1 while the node holds a catalogue lease.", is_leased)?;
    let revision = figures.status.revision.0;
    pen.gauge("proffer_catalog_revision", "Newest catalogue revision in force on the node.", revision)?;
    let help = "Tenants whose newest catalogue cannot be compiled: an older one decides.";
    pen.gauge("proffer_catalog_broken_tenants", help, figures.broken as u64)?;
    let help = "Groups (the catalogue, shards) that nobody leads, as far as the node knows.";
    pen.gauge("proffer_groups_unled", help, figures.unled as u64)?;
    let help = "How many nodes, whichever they are, the cluster can lose now and go on.";
    pen.gauge("proffer_spare_nodes", help, spare_nodes(&report) as u64)?;
    let others = report.nodes.iter().filter(|node| node.node != report.node);
    let rows = others.map(|node| ([("node", NodeName(node.node).to_string())], u64::from(node.is_up)));
    pen.gauges("proffer_peer_up", "1 while the node has a connection to that other node.", rows)
}

fn requests(pen: &mut Pen<'_>, meters: &Meters) -> Result<(), Error> {
    let took = meters.requests.took();
    let rows = took.map(|(route, took)| ([("method", route.method), ("route", route.path)], took));
    pen.durations(
        "proffer_http_request_seconds",
        "Time from the head of a client's request to that of its answer.",
        rows,
    )?;
    let answered = meters.requests.answered();
    let rows = answered.map(|(route, code, count)| {
        let labels = [("method", route.method), ("route", route.path), ("code", code)];
        (labels, count)
    });
    pen.counters("proffer_http_responses", "Answers to clients by status.", rows)?;
    pen.counter("proffer_http_panics", "Requests that made the program panic.", meters.panics.get())
}

fn decisions(pen: &mut Pen<'_>, shards: &[&ShardMeter]) -> Result<(), Error> {
    let sum = |of: fn(&ShardMeter) -> &Counter| shards.iter().map(|shard| of(shard).get()).sum::<u64>();
    let stages = Stage::ALL.iter().enumerate().map(|(place, stage)| {
        let spreads = shards.iter().map(|shard| shard.stages[place].spread());
        ([("stage", stage.name())], spreads.fold(Spread::default(), Spread::and))
    });
    pen.durations("proffer_decision_stage_seconds", "Where the time of answered decisions went.", stages)?;

    let rows = [
        ([("kind", "decided")], sum(|shard| &shard.decided)),
        ([("kind", "repeated")], sum(|shard| &shard.repeated)),
        ([("kind", "dry_run")], sum(|shard| &shard.tried)),
    ];
    pen.counters("proffer_decisions", "Decisions answered.", rows)?;
    let rows = [
        ([("step", "candidates")], sum(|shard| &shard.candidates)),
        ([("step", "qualified")], sum(|shard| &shard.qualified)),
        ([("step", "unsuppressed")], sum(|shard| &shard.unsuppressed)),
        ([("step", "contactable")], sum(|shard| &shard.contactable)),
    ];
    pen.counters("proffer_funnel_offers", "Offers that each step of decisions left.", rows)?;
    let rows = [
        ([("kind", "regular")], sum(|shard| &shard.regular)),
        ([("kind", "mandatory")], sum(|shard| &shard.mandatory)),
        ([("kind", "fallback")], sum(|shard| &shard.fallback)),
        ([("kind", "withheld")], sum(|shard| &shard.withheld)),
    ];
    pen.counters("proffer_propositions", "Offers proposed, or withheld from held-out customers.", rows)?;
    let rows = EMPTY_REASONS.iter().enumerate().map(|(place, reason)| {
        let count = shards.iter().map(|shard| shard.empty[place].get()).sum();
        ([("reason", empty_reason(*reason))], count)
    });
    pen.counters("proffer_slots_empty", "Places in answers for which there was no offer.", rows)?;
    let rows = [
        ([("reason", "no_unit")], sum(|shard| &shard.without_unit)),
        ([("reason", "cap_outrun")], sum(|shard| &shard.outrun_for_cap)),
        ([("reason", "policy_outrun")], sum(|shard| &shard.outrun_for_policy)),
    ];
    pen.counters("proffer_caps_refused", "Decisions that could not take what they would have.", rows)?;
    let rows = [
        ([("result", "counted")], sum(|shard| &shard.outcomes)),
        ([("result", "duplicate")], sum(|shard| &shard.outcomes_duplicate)),
        ([("result", "repeat")], sum(|shard| &shard.outcomes_repeat)),
        ([("result", "over_cap")], sum(|shard| &shard.outcomes_over_cap)),
        ([("result", "late")], sum(|shard| &shard.outcomes_late)),
    ];
    pen.counters("proffer_outcomes", "Outcomes recorded.", rows)
}

fn queues(pen: &mut Pen<'_>, app: &App, figures: &Figures) -> Result<(), Error> {
    let by_shard =
        |of: fn(&ShardFigures) -> u64| figures.shards.iter().map(move |shard| ([("shard", shard.shard.0)], of(shard)));
    let rows = by_shard(|shard| shard.waiting as u64);
    pen.gauges("proffer_shard_waiting_calls", "Calls that wait for the turn of a shard led here.", rows)?;
    let rows = by_shard(|shard| shard.open as u64);
    pen.gauges("proffer_shard_open_calls", "Calls to a shard led here that are not answered yet.", rows)?;
    let rows = by_shard(|shard| shard.profiles);
    pen.gauges("proffer_shard_profiles", "Profiles in a shard led here.", rows)?;

    let (bulk, batches) = (app.fairness.bulk.used(), app.fairness.batches.used());
    let rows = [
        ([("queue", "catalogue")], figures.catalogue_open as u64),
        ([("queue", "bulk")], bulk as u64),
        ([("queue", "batches")], batches as u64),
    ];
    pen.gauges("proffer_open_calls", "Calls under way of which only so many may be.", rows)?;
    let shards = app.handle.meters().map(|shard| shard.shed.get()).sum();
    let rows = [
        ([("queue", "shards")], shards),
        ([("queue", "catalogue")], figures.catalogue_shed),
        ([("queue", "bulk")], app.fairness.bulk_shed.get()),
        ([("queue", "batches")], app.fairness.batches_shed.get()),
        ([("queue", "calls")], app.load.shed.get()),
        ([("queue", "tenants")], app.fairness.tenant_shed.get()),
    ];
    pen.counters("proffer_shed", "Calls refused because too much was waiting.", rows)?;
    let connections = &app.config.connections;
    pen.gauge("proffer_http_connections", "Connections of clients.", connections.count() as u64)?;
    pen.gauge("proffer_http_connections_limit", "The most that there may be.", connections.limit() as u64)?;
    let refused = connections.refused.get();
    pen.counter("proffer_http_connections_refused", "Connections for which there was no place.", refused)?;
    let rows = app.throttle.refused().map(|(by, count)| ([("by", by)], count));
    pen.counters("proffer_http_throttled", "Calls refused because one client made too many.", rows)
}

fn tables(pen: &mut Pen<'_>, app: &App, figures: &Figures) -> Result<(), Error> {
    let rows = |of: fn(&TableUse) -> u64| {
        figures.usage.iter().flat_map(move |(tenant, tables)| {
            tables.iter().map(move |table| ([("tenant", &*tenant.0), ("table", table.table)], of(table)))
        })
    };
    pen.gauges("proffer_table_used", "Entries or bytes that a tenant has in a table.", rows(|table| table.used))?;
    pen.gauges("proffer_table_limit", "The most that a tenant may have there.", rows(|table| table.limit))?;
    let rows =
        figures.over_budget.iter().map(|(tenant, rule, count)| ([("tenant", &*tenant.0), ("rule", &**rule)], *count));
    pen.counters("proffer_work_budget_exceeded", "Calls refused for their work, by the rule that spent most.", rows)?;
    let (used, limit) = app.handle.memory().get();
    pen.gauge("proffer_memory_bytes", "Resident memory of the process.", used)?;
    pen.gauge("proffer_memory_limit_bytes", "Its limit. From 90 % on the node takes no more data.", limit)
}

fn replicas(pen: &mut Pen<'_>, replicas: &[ReplicaFigures]) -> Result<(), Error> {
    let by_group = |of: fn(&ReplicaFigures) -> u64| {
        replicas.iter().map(move |replica| ([("shard", group_name(replica.group))], of(replica)))
    };
    pen.gauges("proffer_raft_leads", "1 if the replica here leads.", by_group(|replica| u64::from(replica.leads)))?;
    pen.gauges("proffer_raft_term", "The term in which the replica is.", by_group(|replica| replica.term))?;
    let rows = by_group(|replica| replica.last);
    pen.gauges("proffer_raft_last_index", "Index of the last entry in the replica's log.", rows)?;
    let rows = by_group(|replica| replica.applied);
    pen.gauges("proffer_raft_applied_index", "Index of the last entry that the replica has applied.", rows)?;
    let rows = by_group(|replica| replica.snapshot);
    pen.gauges("proffer_raft_snapshot_index", "Index of the last entry in the replica's newest snapshot.", rows)
}

/// As `/cluster/shards` names it.
fn group_name(group: Group) -> String {
    match group {
        Group::Meta => META.to_owned(),
        Group::Shard(shard) => shard.0.to_string(),
    }
}

fn log(pen: &mut Pen<'_>, figures: &Figures) -> Result<(), Error> {
    let Some(log) = &figures.log else { return Ok(()) };
    pen.duration("proffer_log_sync_seconds", "Time to write and sync a batch of the log.", log.syncs)?;
    pen.counter("proffer_log_written_bytes", "Bytes written to the log.", log.written_bytes)?;
    pen.gauge("proffer_log_waiting_bytes", "Bytes that wait to be written.", log.waiting_bytes as u64)?;
    pen.gauge("proffer_log_bytes", "Size of the log on the disk.", log.status.bytes)?;
    pen.gauge("proffer_log_disk_full", "1 if the last write found the disk full.", u64::from(log.status.disk_full))
}

fn escrow(pen: &mut Pen<'_>, holdings: Option<&Holdings>) -> Result<(), Error> {
    let rows = holdings
        .into_iter()
        .flat_map(|of| [([("state", "open")], of.accounts - of.exhausted), ([("state", "exhausted")], of.exhausted)]);
    pen.gauges(
        "proffer_escrow_accounts",
        "Accounts of global caps and budgets, told by who leads the catalogue.",
        rows,
    )?;
    let rows = holdings.into_iter().flat_map(|of| {
        [
            ([("place", "pool")], of.pool),
            ([("place", "in_flight")], of.in_flight),
            ([("place", "free")], of.free),
            ([("place", "reserved")], of.reserved),
            ([("place", "spent")], of.spent),
        ]
    });
    pen.gauges("proffer_escrow_actions", "Where the actions are that these accounts are for.", rows)
}
