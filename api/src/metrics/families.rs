//! Every metric by name, with its labels. No label names a customer, and each has a bounded number of values.

use std::fmt::Error;
use std::sync::atomic::Ordering;

use proffer_cluster::client::gauges::Gauges;
use proffer_cluster::inbox::meter::{EMPTY_REASONS, ShardMeter};
use proffer_cluster::inbox::shard::ShardGauges;
use proffer_cluster::raft::gauges::ReplicaGauges;
use proffer_cluster::types::group::Group;
use proffer_cluster::types::invariants::Invariant;
use proffer_cluster::types::metrics::{Counter, Spread, Stage};
use proffer_engine::budget::holdings::Holdings;
use proffer_engine::forest::Absence;
use proffer_engine::model::settings::quotas::TableUse;

use super::MetricsEncoder;
use crate::admission::sites::{Degraded, Fault, SiteMeters};
use crate::context::app::App;
use crate::context::request_meters::Meters;
use crate::handlers::admin::cluster::{META, spare_nodes};
use crate::wire::answer::empty_reason;
use crate::wire::node::NodeName;

/// Writes all metrics of the node.
pub fn write(encoder: &mut MetricsEncoder<'_>, app: &App, gauges: &Gauges) -> Result<(), Error> {
    node(encoder, app, gauges)?;
    maintenance(encoder, app, gauges)?;
    requests(encoder, &app.meters)?;
    decisions(encoder, &app.handle.meters().collect::<Vec<_>>())?;
    models(encoder, app)?;
    change_sets(encoder, app)?;
    queues(encoder, app, gauges)?;
    tables(encoder, app, gauges)?;
    replicas(encoder, &gauges.replicas)?;
    entries(encoder, app)?;
    log(encoder, gauges)?;
    escrow(encoder, gauges.holdings.as_ref())
}

fn models(encoder: &mut MetricsEncoder<'_>, app: &App) -> Result<(), Error> {
    let mut models = Default::default();
    app.handle.meters().for_each(|meter| meter.add_model_counts(&mut models));

    let rows = models.iter().map(|((tenant, model), count)| ([("tenant", &*tenant.0), ("model", model)], count.scored));
    encoder.counters("proffer_model_propositions", "Propositions that a tree model has scored.", rows)?;

    for (absence, name, help) in [
        (Absence::Missing, "proffer_model_missing_features", "Scored propositions in which a feature had no value."),
        (
            Absence::Unseen,
            "proffer_model_unseen_categories",
            "Scored propositions with a category that training lacked.",
        ),
        (
            Absence::WrongType,
            "proffer_model_invalid_features",
            "Scored propositions in which a feature had the wrong type.",
        ),
    ] {
        let rows = models.iter().flat_map(|((tenant, model), count)| {
            let absent = count.absent.iter().filter(move |((_, reason), _)| *reason == absence);
            absent
                .map(|((feature, _), count)| ([("tenant", &*tenant.0), ("model", model), ("feature", feature)], *count))
        });
        encoder.counters(name, help, rows)?;
    }
    Ok(())
}

fn change_sets(encoder: &mut MetricsEncoder<'_>, app: &App) -> Result<(), Error> {
    let now = app.handle.time().ok();
    let tenants = app.handle.tenants();
    let mut rows = Vec::new();
    for tenant in &tenants {
        let Some(view) = app.handle.tenant(tenant) else { continue };
        let suspended = view.catalog.change_sets().filter(|set| set.suspension.is_some()).count();
        let overdue = view.catalog.change_sets().filter(|set| now.is_some_and(|now| set.is_overdue(now))).count();
        for (state, count) in [("suspended", suspended), ("overdue", overdue)] {
            rows.push(([("tenant", &*tenant.0), ("state", state)], count as u64));
        }
    }
    encoder.gauges("proffer_change_sets", "Change sets that are suspended or overdue.", rows)
}

fn node(encoder: &mut MetricsEncoder<'_>, app: &App, gauges: &Gauges) -> Result<(), Error> {
    let report = app.handle.report();
    let version = [([("version", env!("CARGO_PKG_VERSION"))], 1)];
    encoder.gauges("proffer_build_info", "Always 1; the label says which release runs.", version)?;

    let is_ready = u64::from(gauges.status.ready);
    encoder.gauge("proffer_ready", "1 if the node is ready to serve all decisions.", is_ready)?;
    let is_leased = u64::from(gauges.is_leased);
    encoder.gauge("proffer_catalog_lease", "1 while the node holds a catalog lease.", is_leased)?;

    let revision = gauges.status.revision.0;
    encoder.gauge("proffer_catalog_revision", "Newest catalog revision in force on the node.", revision)?;
    let help = "Tenants whose newest catalog does not compile; an older revision stays in force.";
    encoder.gauge("proffer_catalog_broken_tenants", help, gauges.broken as u64)?;

    let rows = Invariant::ALL.map(|of| ([("invariant", of.name())], app.handle.violations().count(of)));
    encoder.counters("proffer_invariant_violations", "Violations of invariants that the node has found.", rows)?;

    let help = "Raft groups without a leader, as far as the node knows.";
    encoder.gauge("proffer_groups_leaderless", help, gauges.unled as u64)?;
    let help = "Hash slots that have yet to move to new shards.";
    encoder.gauge("proffer_scaling_slots_left", help, u64::from(gauges.slots_to_move))?;

    let help = "Number of arbitrary nodes that the cluster can lose now and stay available.";
    encoder.gauge("proffer_spare_nodes", help, spare_nodes(&report) as u64)?;
    encoder.gauge("proffer_members", "Nodes in the cluster, up or down.", report.nodes.len() as u64)?;

    let help = "Processor time of the process, in user and kernel mode.";
    encoder.seconds("process_cpu_seconds", help, app.config.clock.process_time())?;

    encoder.counter("proffer_peer_frames_received", "Frames received from other nodes.", gauges.frames_received)?;
    let others = report.nodes.iter().filter(|node| node.node != report.node);
    let rows = others.map(|node| ([("node", NodeName(node.node).to_string())], u64::from(node.is_up)));
    encoder.gauges("proffer_peer_up", "1 while the node has a connection to that other node.", rows)
}

fn maintenance(encoder: &mut MetricsEncoder<'_>, app: &App, gauges: &Gauges) -> Result<(), Error> {
    encoder.offset("proffer_clock_offset_seconds", "The node's clock minus cluster time.", gauges.clock_ahead_ms)?;
    let expiries = &app.config.certificate_expiries;
    let rows = [("clients", &expiries.clients), ("peers", &expiries.peers)].into_iter();
    let rows = rows.map(|(listener, expiry)| ([("listener", listener)], expiry.load(Ordering::Relaxed)));
    let help = "Unix time at which a certificate in use expires.";
    encoder.gauges("proffer_certificate_expiry_timestamp_seconds", help, rows.filter(|(_, expiry)| *expiry > 0))?;
    let help = "Unix time at which this node last sent a complete backup. 0 if it has sent none since it started.";
    encoder.gauge("proffer_backup_timestamp_seconds", help, app.meters.backup_time.load(Ordering::Relaxed))
}

fn requests(encoder: &mut MetricsEncoder<'_>, meters: &Meters) -> Result<(), Error> {
    let took = meters.requests.took();
    let rows = took.map(|(route, took)| ([("method", route.method), ("route", route.path)], took));
    encoder.durations(
        "proffer_http_request_seconds",
        "Time from a client's request headers to the response headers.",
        rows,
    )?;

    let answered = meters.requests.answered();
    let rows = answered.map(|(route, code, count)| {
        let labels = [("method", route.method), ("route", route.path), ("code", code)];
        (labels, count)
    });
    encoder.counters("proffer_http_responses", "Responses to clients by status.", rows)?;

    encoder.counter("proffer_http_panics", "Requests that caused a panic.", meters.panics.get())
}

fn decisions(encoder: &mut MetricsEncoder<'_>, shards: &[&ShardMeter]) -> Result<(), Error> {
    let sum = |of: fn(&ShardMeter) -> &Counter| shards.iter().map(|shard| of(shard).get()).sum::<u64>();
    let stages = Stage::ALL.iter().enumerate().map(|(place, stage)| {
        let spreads = shards.iter().map(|shard| shard.stages[place].spread());
        ([("stage", stage.name())], spreads.fold(Spread::default(), Spread::and))
    });
    encoder.durations("proffer_decision_stage_seconds", "Duration of each stage of answered decisions.", stages)?;

    let rows = [
        ([("kind", "decided")], sum(|shard| &shard.decided)),
        ([("kind", "repeated")], sum(|shard| &shard.repeated)),
        ([("kind", "dry_run")], sum(|shard| &shard.tried)),
    ];
    encoder.counters("proffer_decisions", "Decisions answered.", rows)?;

    let rows = [
        ([("step", "candidates")], sum(|shard| &shard.candidates)),
        ([("step", "qualified")], sum(|shard| &shard.qualified)),
        ([("step", "unsuppressed")], sum(|shard| &shard.unsuppressed)),
        ([("step", "contactable")], sum(|shard| &shard.contactable)),
    ];
    encoder.counters("proffer_funnel_offers", "Offers that remained after each stage of decisions.", rows)?;

    let rows = [
        ([("kind", "regular")], sum(|shard| &shard.regular)),
        ([("kind", "mandatory")], sum(|shard| &shard.mandatory)),
        ([("kind", "fallback")], sum(|shard| &shard.fallback)),
        ([("kind", "withheld")], sum(|shard| &shard.withheld)),
    ];
    encoder.counters("proffer_propositions", "Offers proposed, or withheld from held-out customers.", rows)?;

    let rows = EMPTY_REASONS.iter().enumerate().map(|(place, reason)| {
        let count = shards.iter().map(|shard| shard.empty[place].get()).sum();
        ([("reason", empty_reason(*reason))], count)
    });
    encoder.counters("proffer_slots_empty", "Slots for which there was no offer.", rows)?;

    let rows = [
        ([("reason", "no_unit")], sum(|shard| &shard.without_unit)),
        ([("reason", "cap_outrun")], sum(|shard| &shard.outrun_for_cap)),
        ([("reason", "policy_outrun")], sum(|shard| &shard.outrun_for_policy)),
    ];
    encoder.counters("proffer_caps_refused", "Decisions that were refused the units of a cap.", rows)?;

    let rows = [
        ([("result", "counted")], sum(|shard| &shard.outcomes)),
        ([("result", "duplicate")], sum(|shard| &shard.outcomes_duplicate)),
        ([("result", "repeat")], sum(|shard| &shard.outcomes_repeat)),
        ([("result", "over_cap")], sum(|shard| &shard.outcomes_over_cap)),
        ([("result", "late")], sum(|shard| &shard.outcomes_late)),
    ];
    encoder.counters("proffer_outcomes", "Outcomes recorded.", rows)
}

fn queues(encoder: &mut MetricsEncoder<'_>, app: &App, gauges: &Gauges) -> Result<(), Error> {
    let by_shard =
        |of: fn(&ShardGauges) -> u64| gauges.shards.iter().map(move |shard| ([("shard", shard.shard.0)], of(shard)));
    let rows = by_shard(|shard| shard.waiting as u64);
    encoder.gauges("proffer_shard_waiting_calls", "Calls in the inbox of a shard that this node leads.", rows)?;
    let rows = by_shard(|shard| shard.open as u64);
    encoder.gauges("proffer_shard_open_calls", "Unanswered calls to a shard that this node leads.", rows)?;
    let rows = by_shard(|shard| shard.profiles);
    encoder.gauges("proffer_shard_profiles", "Profiles in a shard that this node leads.", rows)?;

    let bulk = app.fairness.bulk.used();
    let batches = app.fairness.batches.used();
    let rows = [
        ([("queue", "catalog")], gauges.catalog_open as u64),
        ([("queue", "bulk")], bulk as u64),
        ([("queue", "batches")], batches as u64),
    ];
    encoder.gauges("proffer_open_calls", "Calls in progress that count against a concurrency limit.", rows)?;

    let shards = app.handle.meters().map(|shard| shard.shed.get()).sum();
    let rows = [
        ([("queue", "shards")], shards),
        ([("queue", "catalog")], gauges.catalog_shed),
        ([("queue", "bulk")], app.fairness.bulk_shed.get()),
        ([("queue", "batches")], app.fairness.batches_shed.get()),
        ([("queue", "calls")], app.load.shed.get()),
        ([("queue", "tenants")], app.fairness.tenant_shed.get()),
    ];
    encoder.counters("proffer_shed", "Calls refused because a queue was full.", rows)?;

    let connections = &app.config.connections;
    encoder.gauge("proffer_http_connections", "Open client connections.", connections.count() as u64)?;
    encoder.gauge(
        "proffer_http_connections_limit",
        "Maximum number of client connections.",
        connections.limit() as u64,
    )?;
    let refused = connections.refused.get();
    encoder.counter("proffer_http_connections_refused", "Connections refused at the connection limit.", refused)?;

    let rows = app.throttle.refused().map(|(by, count)| ([("by", by)], count));
    encoder.counters("proffer_http_throttled", "Calls refused by a client's rate limit.", rows)?;

    let rows = [("accepted", &app.meters.accepted_events), ("rejected", &app.meters.rejected_events)];
    let rows = rows.into_iter().map(|(result, counter)| ([("result", result)], counter.get()));
    encoder.counters("proffer_tracking_events", "Messages from Segment's and RudderStack's SDKs.", rows)?;
    sites(encoder, &app.site_meters)
}

fn sites(encoder: &mut MetricsEncoder<'_>, meters: &SiteMeters) -> Result<(), Error> {
    let degraded = Degraded::ALL.iter().map(|&reason| (reason.as_str(), &meters.degraded[reason as usize]));
    let rows = [("none", &meters.decided)].into_iter().chain(degraded);
    let rows = rows.map(|(reason, counter)| ([("degraded", reason)], counter.get()));
    encoder.counters("proffer_site_decisions", "Decisions that the pages of sites asked for.", rows)?;

    let help = "Decisions that are excluded from learning because of evidenceVisitorsPerAddress.";
    encoder.counter("proffer_site_evidence_skipped", help, meters.excess.get())?;

    let rows = [("recorded", &meters.recorded), ("ignored", &meters.ignored), ("lost", &meters.lost)];
    let rows = rows.into_iter().map(|(result, counter)| ([("result", result)], counter.get()));
    encoder.counters("proffer_site_outcomes", "Outcomes that the pages of sites reported.", rows)?;

    let rows =
        [("stored", &meters.opt_outs_stored), ("retried", &meters.opt_outs_retried), ("lost", &meters.opt_outs_lost)];
    let rows = rows.into_iter().map(|(result, counter)| ([("result", result)], counter.get()));
    encoder.counters("proffer_site_opt_outs", "Opt-outs that the pages of sites sent.", rows)?;

    let rows = Fault::ALL.iter().map(|&fault| ([("kind", fault.as_str())], meters.faults[fault as usize].get()));
    encoder.counters("proffer_site_faults", "Signs that a page, a site or a proxy is set up wrongly.", rows)
}

fn tables(encoder: &mut MetricsEncoder<'_>, app: &App, gauges: &Gauges) -> Result<(), Error> {
    let rows = |of: fn(&TableUse) -> u64| {
        gauges.usage.iter().flat_map(move |(tenant, tables)| {
            tables.iter().map(move |table| ([("tenant", &*tenant.0), ("table", table.table)], of(table)))
        })
    };
    encoder.gauges("proffer_table_used", "Entries or bytes that a tenant has in a table.", rows(|table| table.used))?;
    encoder.gauges("proffer_table_limit", "A tenant's limit in a table.", rows(|table| table.limit))?;

    let evicted = app.handle.meters().map(|shard| shard.evicted.get()).sum();
    encoder.counter("proffer_visitors_evicted", "Visitors who were evicted to make room for others.", evicted)?;

    let rows =
        gauges.over_budget.iter().map(|(tenant, rule, count)| ([("tenant", &*tenant.0), ("rule", &**rule)], *count));
    encoder.counters(
        "proffer_work_budget_exceeded",
        "Calls that exceeded the work budget, by the rule that spent most.",
        rows,
    )?;

    let (used, limit) = app.handle.memory().get();
    encoder.gauge("proffer_memory_bytes", "Resident memory of the process.", used)?;
    encoder.gauge(
        "proffer_memory_limit_bytes",
        "Memory limit of the process. Above 90 % of it, the node accepts no new data.",
        limit,
    )
}

fn replicas(encoder: &mut MetricsEncoder<'_>, replicas: &[ReplicaGauges]) -> Result<(), Error> {
    let by_group = |of: fn(&ReplicaGauges) -> u64| {
        replicas.iter().map(move |replica| ([("shard", group_name(replica.group))], of(replica)))
    };

    encoder.gauges(
        "proffer_raft_leads",
        "1 if this node's replica is the leader.",
        by_group(|replica| u64::from(replica.leads)),
    )?;
    encoder.gauges("proffer_raft_term", "Current Raft term of the replica.", by_group(|replica| replica.term))?;

    let rows = by_group(|replica| replica.last);
    encoder.gauges("proffer_raft_last_index", "Index of the last entry in the replica's log.", rows)?;
    let rows = by_group(|replica| replica.applied);
    encoder.gauges("proffer_raft_applied_index", "Index of the last entry that the replica has applied.", rows)?;
    let rows = by_group(|replica| replica.snapshot);
    encoder.gauges("proffer_raft_snapshot_index", "Index of the last entry in the replica's newest snapshot.", rows)
}

/// Returns a Raft group's label, which is its name in `/cluster/shards`.
fn group_name(group: Group) -> String {
    match group {
        Group::Meta => META.to_owned(),
        Group::Shard(shard) => shard.0.to_string(),
    }
}

fn entries(encoder: &mut MetricsEncoder<'_>, app: &App) -> Result<(), Error> {
    let entries = app.handle.meters().map(|shard| shard.entries.get()).sum();
    encoder.counter(
        "proffer_shard_entries",
        "Log entries that this node has proposed as the leader of a shard.",
        entries,
    )?;
    let commands = app.handle.meters().map(|shard| shard.commands.get()).sum();
    encoder.counter("proffer_shard_commands", "Commands in the entries that this node has proposed.", commands)
}

fn log(encoder: &mut MetricsEncoder<'_>, gauges: &Gauges) -> Result<(), Error> {
    let name = "proffer_disk_free_bytes";
    let help = "Free space on the disk of the data directory.";
    match gauges.disk_free_bytes {
        Some(free) => encoder.gauge(name, help, free)?,
        None => encoder.gauges::<[(&str, &str); 0]>(name, help, [])?,
    }

    encoder.gauge("proffer_decision_log_bytes", "Size of the decision log on this node.", gauges.decision_log_bytes)?;
    let help = "Records that this node dropped from the decision log because its disk was too slow or failing.";
    encoder.counter("proffer_decision_log_dropped", help, gauges.decision_log_dropped)?;

    let Some(log) = &gauges.log else { return Ok(()) };
    encoder.duration("proffer_log_sync_seconds", "Time to write and sync a batch of the log.", log.syncs)?;
    encoder.counter("proffer_log_written_bytes", "Bytes written to the log.", log.written_bytes)?;
    encoder.gauge("proffer_log_waiting_bytes", "Bytes that wait to be written.", log.waiting_bytes as u64)?;
    encoder.gauge("proffer_log_bytes", "Size of the log on the disk.", log.status.bytes)?;
    encoder.gauge("proffer_log_disk_full", "1 if the last write found the disk full.", u64::from(log.status.disk_full))
}

fn escrow(encoder: &mut MetricsEncoder<'_>, holdings: Option<&Holdings>) -> Result<(), Error> {
    let rows = holdings
        .into_iter()
        .flat_map(|of| [([("state", "open")], of.accounts - of.exhausted), ([("state", "exhausted")], of.exhausted)]);
    encoder.gauges(
        "proffer_escrow_accounts",
        "Accounts of global caps and budgets, reported by the meta leader.",
        rows,
    )?;

    let rows = holdings.into_iter().flat_map(|of| {
        [
            ([("state", "on_plan")], of.on_plan),
            ([("state", "ends_early")], of.ending_early),
            ([("state", "stays_unused")], of.staying_unused),
        ]
    });
    encoder.gauges("proffer_paced_budgets", "Paced budgets of running offers, reported by the meta leader.", rows)?;

    let rows = holdings.into_iter().flat_map(|of| {
        [
            ([("place", "pool")], of.pool),
            ([("place", "in_flight")], of.in_flight),
            ([("place", "free")], of.free),
            ([("place", "reserved")], of.reserved),
            ([("place", "spent")], of.spent),
        ]
    });
    encoder.gauges("proffer_escrow_actions", "Actions in escrow accounts, by location.", rows)
}
