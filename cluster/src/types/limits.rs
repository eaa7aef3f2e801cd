//! The limits, intervals and timeouts of this crate. Values are bytes or counts unless the name gives another unit.

use std::time::Duration;

/// Largest payload of one log record. Only an entry that carries a merged profile exceeds 256 KiB.
pub const LOG_RECORD_BYTES_MAX: usize = proffer_engine::limits::PROFILE_TRANSFER_BYTES + ENTRY_BYTES_MAX;
/// Maximum number of bytes in one batch of log writes, which shares a sync.
pub const LOG_BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of requests in one batch of log writes, which shares a sync.
pub const LOG_BATCH_REQUESTS_MAX: usize = 4_096;
/// Requests that may wait for the log's writer; further callers wait for room.
pub const LOG_QUEUE_REQUESTS_MAX: usize = 4_096;
/// Payload bytes that may wait for the log's writer; further callers wait for room.
pub const LOG_QUEUE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Target size of a log segment. A batch that would exceed this size starts a new segment.
pub const LOG_SEGMENT_BYTES: u64 = 64 * 1024 * 1024;
/// Maximum size of a log segment. A larger file is not read.
pub const LOG_SEGMENT_BYTES_MAX: u64 = 2 * LOG_SEGMENT_BYTES;
/// Maximum bytes that one log read returns, so that they fit in a message. A read returns at least one entry.
pub const LOG_READ_BYTES_MAX: usize = APPEND_BYTES_MAX;
/// Idle time before the log's writer records its synced length on disk, in milliseconds. The guarantee is 10 ms.
pub const LOG_IDLE_MARK_MS: u64 = 5;
/// Interval between checks of a full disk for free space, in milliseconds.
pub const LOG_FULL_PROBE_MS: u64 = 1_000;
/// Free space that the check of a full disk requires, in bytes.
pub const LOG_PROBE_BYTES: usize = ENTRY_BYTES_MAX;
/// Maximum size of a group's state record, such as its Raft vote. Each segment starts with every group's record.
pub const LOG_STATE_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of groups in a node's log: 256 shards and the meta group, plus groups that are being destroyed.
pub const LOG_GROUPS_MAX: usize = 1_024;
/// Ratio of new log bytes to the last snapshot's size at which a snapshot is due (Ongaro's thesis, section 5.1.2).
pub const LOG_BYTES_PER_SNAPSHOT_BYTE: u64 = 2;

/// Time that a node's groups may together need to replay their logs before snapshots are due. Few bytes can take long, such
/// as many small writes to one large profile.
pub const REPLAY_TIME_MAX: Duration = Duration::from_secs(2);
/// Replay time that a large group tolerates for each byte of its snapshot, in nanoseconds. Writing that byte takes a fraction of it.
pub const REPLAY_NS_PER_SNAPSHOT_BYTE: u64 = 40;
/// The same for a quiet group, which has time for a snapshot.
pub const QUIET_REPLAY_NS_PER_SNAPSHOT_BYTE: u64 = 10;
/// A group is quiet if its commands took less than this between two checks for due snapshots.
pub const QUIET_BELOW: Duration = Duration::from_millis(SNAPSHOT_ROUND_MS / 100);
/// Bytes of obsolete (purged) log entries that a node leaves on disk for each byte of the snapshot that it would have
/// to write to free them.
pub const PURGED_BYTES_PER_SNAPSHOT_BYTE: u64 = 8;
/// Log bytes that a node's groups write together before small snapshots are due.
pub const LOG_BYTES_BEFORE_SNAPSHOT: u64 = 64 * 1024 * 1024;
/// Log bytes of the whole node above which the group that holds the oldest segment is due for a snapshot too.
pub const LOG_BYTES_BEFORE_UNPINNING: u64 = 2 * 1024 * 1024 * 1024;

/// Largest chunk of a snapshot file.
pub const SNAPSHOT_CHUNK_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Bytes of a snapshot file after which the file is synced. The log's syncs wait behind a large sync on the same disk.
pub const SNAPSHOT_SYNC_BYTES: usize = 2 * 1024 * 1024;
/// Maximum size of the caller's metadata in a snapshot's header.
pub const SNAPSHOT_META_BYTES_MAX: usize = 64 * 1024;
/// Number of snapshots kept for each group: the newest, and one older as a fallback.
pub const SNAPSHOTS_KEPT: usize = 2;

/// Longest name of a file on a [`Disk`](crate::ports::disk::Disk).
pub const FILE_NAME_BYTES_MAX: usize = 100;

/// Most calls that may wait for one shard.
pub const SHARD_WAITING_MAX: usize = 1_024;
/// Maximum number of admitted and unanswered calls on one shard.
pub const SHARD_OPEN_MAX: usize = 4_096;
/// Interval between sweeps that drop abandoned calls, in milliseconds.
pub const WAITERS_SWEEP_MS: u64 = 1_000;
/// Minimum interval between log entries that hold only a shard's tick, which expires reservations. After half of this
/// interval, a tick may share a decision's entry.
pub const TICK_INTERVAL: Duration = Duration::from_millis(50);
/// Delay before a leader proposes its internal commands again after the log rejected one, in milliseconds.
pub const OWN_RETRY_MS: u64 = 1_000;
/// Most estimated work that may wait for one shard, in nanoseconds: 20 ms. One shard may get all calls of a cluster.
pub const SHARD_WORK_NS_MAX: u64 = 20_000_000;
/// Initial estimate of the work for one command, in nanoseconds.
pub const WORK_NS_START: u64 = 20_000;
/// Bulk writes may use a shard's queue capacity divided by this number.
pub const BULK_SHARE_DIVISOR: usize = 16;
/// Time that a call waits before it looks up its shard's leader again, if it gets no update, in milliseconds.
pub const LEADER_POLL_MS: u64 = 20;
/// The pause before a call is routed again, after a shard has refused it because its slot is moving.
pub const REROUTE_MS: u64 = 5;
/// The pause before a failed step of a handover is tried again.
pub const HANDOVER_RETRY_MS: u64 = 20;
/// The number of shards up to which a cluster scales by itself, unless an operator sets another.
pub const AUTOSCALE_SHARDS_MAX: u16 = 64;
/// The interval at which a node checks whether a shard that it leads is too large or too busy.
pub const AUTOSCALE_ROUND: Duration = Duration::from_secs(10);
/// The number of consecutive rounds for which a shard must be too busy: three minutes.
pub const AUTOSCALE_BUSY_ROUNDS: u32 = 18;
/// The size of a shard's profiles and keys, in bytes, at which the cluster adds shards.
pub const AUTOSCALE_BYTES: u64 = 1 << 30;
/// A large shard that has grown by this many bytes in one round would be large again within minutes of a doubling.
pub const AUTOSCALE_FAST_GROWTH_BYTES: u64 = AUTOSCALE_BYTES / 32;
/// The cores of the first node for each shard of a new cluster. A shard's actor does about a quarter of a call's work.
pub const CORES_PER_SHARD: u16 = 4;
/// The `Retry-After` value for a caller that was not admitted, in milliseconds.
pub const RETRY_AFTER_BUSY_MS: u64 = 50;
/// The `Retry-After` value while a component is starting, in milliseconds.
pub const RETRY_AFTER_START_MS: u64 = 1_000;
/// Time that a bulk write waits before it retries a busy shard, in milliseconds.
pub const BULK_WAIT_MS: u64 = 2;
/// Time after which a shard interrupts a bulk write to serve other calls. A few bytes can take long, if their profiles are large.
pub const BULK_TURN: Duration = Duration::from_millis(20);
/// Maximum number of calls that a shard handles in one batch, before it checks its mailbox again.
pub const BATCH_REQUESTS_MAX: usize = 16;
/// Number of times that a shard's actor lets ready tasks run before it closes a log entry.
pub const GATHER_ROUNDS: usize = 8;
/// Maximum size of a log entry that a leader builds from waiting commands, before it is compressed.
pub const ENTRY_BYTES_MAX: usize = 256 * 1024;
/// Maximum number of commands in one log entry.
pub const ENTRY_COMMANDS_MAX: usize = 4_096;
/// Estimated overhead of each command in a log entry, in bytes.
pub const ENTRY_OVERHEAD_BYTES: usize = 64;
/// Maximum number of times a decision is retried because `apply` refused the units that it takes.
pub const CONTENTION_TRIES: u8 = 3;
/// Maximum number of times a call is proposed again because the leader changed or the log refused it.
pub const PROPOSE_TRIES: u8 = 8;
/// Raft terms reserved for each generation of a group (forced recovery starts a generation). No group uses them up.
pub const TERMS_PER_GENERATION: u64 = 1 << 32;
/// Time after a forced recovery in which a node may still decide for the lost replicas, in milliseconds. It covers the
/// rest of a catalog lease, plus clock skew.
pub const GENERATION_GRACE_MS: i64 = 5_000;
/// Timeout for asking a node about its surviving replica of a group, in milliseconds.
pub const SURVEY_MS: u64 = 1_000;
/// Maximum length, in bytes, of the caller's name that is recorded with a forced recovery.
pub const RECOVERED_BY_BYTES_MAX: usize = 1_024;
/// Default for the time that a decision waits for budget units from the ledger, in milliseconds.
pub const ESCROW_WAIT_MS: u64 = 20;
/// Maximum time that an outcome, an import or a merge waits for a unit of a global cap, in milliseconds.
pub(crate) const OUTCOME_WAIT_MS: u64 = 500;
/// Maximum time that a shard waits for the next grant of personal codes, or for a unit to hold or redeem, in milliseconds.
pub(crate) const CODE_WAIT_MS: u64 = 250;
/// Number of wrong codes after which a customer or a cart is blocked.
pub const FAILED_TRIES_MAX: u32 = 10;
/// Time from the first wrong code of a customer or a cart until its count and its block end, in milliseconds.
pub const FAILED_TRIES_MS: i64 = 10 * 60 * 1_000;
/// Maximum number of customers whose wrong codes a shard counts, and of carts whose wrong codes a node counts.
pub(crate) const FAILED_TRIES_KEPT: usize = 50_000;
/// Maximum number of caps that one decision records as being out of units.
pub const MISSES_MAX: usize = 4_096;
/// A restore also applies erasures listed this many milliseconds before the backup, which may not have run yet.
pub const ERASURE_SLACK_MS: i64 = 5_000;
/// Maximum work steps of a decision in a shard's batch. A longer decision runs on a background thread.
pub const BATCH_STEPS_MAX: u32 = 20_000;
/// Maximum number of a tenant's rules that the over-budget metric names. Further rules count as `other`.
pub const OVER_BUDGET_RULES_MAX: usize = 20;
/// Minimum interval between a shard's commands that drop learning evidence, so that the previous one can commit.
pub const EVIDENCE_TRIM_PAUSE: Duration = Duration::from_secs(1);
/// Delay before a shard's leader reviews its learning evidence after a catalog change. One review covers a burst.
pub const EVIDENCE_REVIEW_DELAY: Duration = Duration::from_millis(100);
/// Interval at which a shard's leader checks whether its learning evidence has aged by a day.
pub const EVIDENCE_REVIEW_INTERVAL: Duration = Duration::from_secs(60);
/// Seconds for which a tenant counts as active after a call.
pub const ACTIVE_S: u64 = 2;
/// Maximum throttling pause after costly work, for each call that another tenant made during the work.
pub const PAUSE_PER_FOREIGN_CALL: Duration = Duration::from_millis(20);
/// Maximum throttling pause before a call. The pause fits into the call's deadline.
pub const CALL_PAUSE_MAX: Duration = Duration::from_millis(500);
/// Maximum throttling pause between catalog changes. The pause fits into an edit's deadline.
pub const EDIT_PAUSE_MAX: Duration = Duration::from_millis(2_500);
/// Maximum number of tenant catalogs that a node compiles concurrently.
pub const COMPILES_MAX: usize = 16;
/// Processor time that the meta leader spends validating changes for one log entry. The rest wait for the next.
pub const ENTRY_CHECK_TIME: Duration = Duration::from_millis(10);
/// Maximum throttling pause between bulk calls.
pub const BULK_PAUSE_MAX: Duration = Duration::from_secs(5);
/// Average processor time that a tenant's customer call may use before the tenant is throttled.
pub const CALL_TIME_FREE: Duration = Duration::from_micros(100);
/// Throttling pause as a multiple of processor time beyond `CALL_TIME_FREE`. It is divided by the processor count.
pub const CALL_PAUSE_FACTOR: u32 = 120;
/// Throttling pause as a multiple of the processor time of a long computation, such as checking an import.
pub const COMPUTATION_PAUSE_FACTOR: u32 = 12;
/// Other tenants' calls per second and processor at which pauses for processor time reach their full length. At lower
/// rates, the pauses shrink in proportion.
pub const BUSY_CALLS_PER_PROCESSOR: f64 = 2_000.0;
/// Interval over which the call rate of other tenants is measured.
pub const LOAD_SAMPLE_TIME: Duration = Duration::from_millis(100);
/// Throttling pause that a tenant may accumulate before its calls wait, so that one costly call delays no others.
pub const CALL_PAUSE_CREDIT: Duration = Duration::from_millis(250);
/// Timeout for one part of a bulk write, not counting its throttling pause.
pub const PART_TIMEOUT: Duration = Duration::from_secs(60);
/// Bytes of a bulk write that are sent at a time while its tenant is throttled.
pub const THROTTLED_PART_BYTES: usize = 16 * 1024;
/// Number of opt-outs after which a page of an export ends.
pub const OPT_OUTS_PAGE: usize = 2_048;
/// Number of aliases whose persons an export of opt-outs reads at the same time.
pub const ALIASES_READ_AT_ONCE: usize = 32;
/// Maximum number of erasure records in one message between nodes.
pub const ERASURES_PAGE: usize = 4_096;
/// Default for the maximum time that erased data stays in logs and snapshots, in seconds.
pub const ERASE_WITHIN_S: u64 = 86_400;
/// Maximum time from startup until the node first removes erased data from its disk, in seconds.
pub const FIRST_SCRUB_S: u64 = 600;
/// Memory use at which a node stops accepting new data, in percent of its limit.
pub const MEMORY_LOW_PERCENT: u64 = 90;
/// Memory use at which a node stores only opt-outs for calls without an API key, in percent of its limit.
pub const MEMORY_SCARCE_PERCENT: u64 = 85;
/// Memory use at which each new anonymous visitor evicts another, in percent of the node's limit.
pub const MEMORY_TIGHT_PERCENT: u64 = 75;
/// Maximum number of admitted and unanswered calls to the catalog.
pub const META_OPEN_MAX: usize = 4_096;
/// Maximum total size of the catalog calls that are admitted and not answered yet.
pub const META_OPEN_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Interval at which the ledger opens periods and resends unconfirmed messages, in milliseconds.
pub const LEDGER_ROUND_MS: u64 = 1_000;
/// Number of calendar days for which a node keeps a tenant's delivery counts, including today.
pub const DAYS_KEPT: usize = 3;
/// Maximum number of sampled decisions on a node that wait to be ranked again for the pacing certificate.
pub const CERTIFICATE_SAMPLES_WAITING: usize = 64;
/// Time for which the ledger's totals over all global accounts are cached for monitoring, in milliseconds.
pub const HOLDINGS_KEPT_MS: u64 = 5_000;
/// Maximum time that monitoring waits for the ledger's totals, in milliseconds.
pub const HOLDINGS_WAIT_MS: u64 = 200;
/// Maximum number of escrow totals in one log entry or message.
pub const ESCROW_MESSAGES_MAX: usize = 4_096;
/// Number of crashes of one actor within [`ACTOR_DEATHS_WITHIN_MS`] that ends the process.
pub const ACTOR_DEATHS_MAX: usize = 3;
/// Time window in which an actor's crashes count toward [`ACTOR_DEATHS_MAX`], in milliseconds.
pub const ACTOR_DEATHS_WITHIN_MS: u64 = 60_000;
/// Delay before an actor's first restart, in milliseconds. It doubles with each further restart.
pub const ACTOR_BACK_OFF_MS: u64 = 50;
/// Maximum time that a shutdown waits for calls in progress, in milliseconds.
pub const DRAIN_MS_MAX: u64 = 10_000;
/// Maximum number of nodes in a cluster.
pub const NODES_MAX: usize = 256;
/// Maximum number of removed nodes whose disk ids are remembered, so that they cannot rejoin.
pub const REMOVED_NODES_MAX: usize = 1_024;
/// Maximum number of shards whose replicas are moved at the same time.
pub const SHARDS_MOVING_MAX: usize = 2;
/// Maximum number of shard leaderships that the planner moves in one round.
pub const LEADERS_MOVED_PER_ROUND: usize = 16;
/// Interval at which the planner checks the placement of replicas, in milliseconds.
pub const PLANNER_ROUND_MS: u64 = 200;
/// Time without a heartbeat after which a node counts as unreachable, in milliseconds.
pub const NODE_GONE_MS: u64 = 2_000;
/// Time of silence after which a node's replicas are replaced, provided there is a quorum, in milliseconds.
pub const REPLACE_AFTER_MS: u64 = 600_000;
/// Maximum time that one check adds to a peer's silence, in milliseconds, so that local stalls do not count.
pub const SILENCE_STEP_MS_MAX: u64 = 1_000;
/// Interval between a group leader's membership checks while nothing changes, in milliseconds.
pub const RECONCILE_IDLE_MS: u64 = 1_000;
/// Delay before a group's leader resends a report that the meta group has not recorded, in milliseconds.
pub const REPORT_AGAIN_MS: u64 = 500;
/// Maximum time that new replicas of one group may keep new replicas of other groups waiting, in milliseconds.
pub const CATCH_UP_MS_MAX: u64 = 60_000;
/// Maximum number of groups on a node that bring new replicas up to date at the same time.
pub const FILLING_MAX: usize = 2;
/// Number of attempts at a leadership transfer before the leader pauses.
pub const HAND_OVER_TRIES: usize = 2;
/// Delay between attempts at a leadership transfer, in milliseconds.
pub const HAND_OVER_RETRY_MS: u64 = 20;
/// Longest name of a zone.
pub const ZONE_BYTES_MAX: usize = 64;
/// Maximum number of shards in a cluster.
pub const SHARDS_MAX: u16 = 256;
/// Maximum number of attempts to read a budget while the ledger's and the shards' totals disagree.
pub const BUDGET_READS_MAX: usize = 16;
/// A shard reports to the ledger at once when its unreported use of a soft cap reaches the cap's remainder divided by
/// this number.
pub const SOFT_SHARES: u64 = 64;
/// Maximum number of times a change that lowered a limit checks whether the shards have returned enough units.
pub const OVER_READS_MAX: usize = 10;
/// Delay between checks whether the shards have returned enough units for a lowered limit, in milliseconds.
pub const OVER_READ_MS: u64 = 5;
/// Maximum time that the response to a catalog change waits for the shards to receive their totals, in milliseconds.
pub const SHARD_NOTICE_WAIT_MS: u64 = 300;
/// Delay before a message that a shard did not confirm is resent, in milliseconds.
pub const TELL_SHARDS_AGAIN_MS: u64 = 50;
/// Interval between checks for due snapshots, in milliseconds.
pub const SNAPSHOT_ROUND_MS: u64 = 1_000;
/// Interval at which a draining node checks whether it is idle, in milliseconds.
pub const DRAIN_POLL_MS: u64 = 5;
/// Maximum number of due profiles and accounts that one log entry processes.
pub const TICK_DUE_MAX: usize = 2_048;
/// Maximum number of times a decision is retried because one of its offers was excluded before the response left the node.
pub const EXCLUDED_TRIES: u8 = 3;
/// Maximum number of profile merges that one call follows to reach the customer's data.
pub const MOVES_MAX: u8 = 3;
/// Maximum time that a call waits for its tenant's turn before the call is refused.
pub const TURN_WAIT: Duration = Duration::from_secs(1);
/// Time that a shard's leader waits for the catalog revision of a call. Then the asking node looks for the leader again.
pub const REVISION_WAIT: Duration = Duration::from_millis(100);
/// Maximum total size of answers that are too large for the control lane and wait to be fetched.
pub const KEPT_ANSWERS_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Maximum size of a trace in a response (128 KiB as signed text). A larger trace stays on the node that decided.
pub const TRACE_BYTES_ANSWERED: usize = 96 * 1024 - 64;
/// The size at which a read of a node's newest traces ends, in bytes.
pub const TRACE_BYTES_READ: usize = 12 * 1024 * 1024;
/// Maximum number of erasures in one answer about the head of a shard's stream.
pub const LOG_HEAD_ERASURES: usize = 8_192;
/// The age of a shard's log time at which a reader of the decision log makes the shard advance it, in milliseconds.
pub const LOG_HEAD_TICK_MS: i64 = 2_000;
/// Maximum number of rows in a report.
pub const REPORT_ROWS_MAX: usize = 500_000;
/// Number of tree models, and of one model's missing features, at which a shard's counts of them start again.
pub const COUNTED_MODELS_MAX: usize = 1_000;
/// Maximum number of traces in a list of recent decisions.
pub const LISTED_TRACES_MAX: usize = 100;
/// The time for which each sampled decision lowers the sampling probability, as a multiple of the sample's processor
/// time. Sampling thus uses 0.5 % of a processor.
pub const SAMPLE_PAYOFF_PER_COST: u32 = 200;
/// Minimum time for which each sampled decision lowers the sampling probability. It accounts for the shard's copying of
/// the decision, which is not timed.
pub const SAMPLE_PAYOFF_MIN: Duration = Duration::from_millis(100);
/// The sampling probability halves for each this many sampled decisions that still weigh on it; see
/// `SAMPLE_PAYOFF_PER_COST`.
pub const SAMPLES_PER_HALVING: u32 = 4;
/// Counters per offer in a time bucket of delivery samples. A full bucket counts further reasons as `other`.
pub const DELIVERY_COUNTS_PER_OFFER: usize = 3;
/// Additional counters in a time bucket of delivery samples, so that a small catalog keeps all its reasons.
pub const DELIVERY_COUNTS_SPARE: usize = 1_024;
/// Timeout for each node to answer a query to all nodes. The result omits nodes that are late.
pub const GATHER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of traces in a profile's export.
pub const EXPORTED_TRACES_MAX: usize = 100;
/// Maximum total size of the traces in a profile's export (4 MiB as text). Older traces are listed without a record.
pub const EXPORTED_TRACE_BYTES_MAX: usize = 3 * 1024 * 1024;
/// Maximum bytes of commands that are queued and not yet proposed. Further calls wait in the inbox.
pub const QUEUED_BYTES_MAX: usize = 2 * ENTRY_BYTES_MAX;
/// Delay before a call that needs a newer catalog checks again, in milliseconds.
pub const BEHIND_MS: u64 = 5;
/// Size of a replica's cache of log entries, as they are stored. Entries that are not durable yet stay cached beyond this size.
pub const RECENT_BYTES_MAX: usize = 1024 * 1024;
/// Maximum bytes of log entries in one message to a follower, as they are stored. A single larger entry is still sent.
pub const APPEND_BYTES_MAX: usize = 1024 * 1024;
/// Maximum number of log entries in one message to a follower.
pub const APPEND_ENTRIES_MAX: usize = 300;

/// Time that a shard's follower may go without news of commits, in milliseconds. Followers serve no reads, and heartbeats carry the news too.
pub const COMMIT_NEWS_MS: u64 = 20;
/// Time that a follower waits for further entries when the commit did not need its last answer, in milliseconds. If a faster follower
/// stalls, commits wait for up to two such pauses.
pub const SPARE_FOLLOWER_PAUSE_MS: u64 = 10;
/// Maximum number of writes that wait in one replica's queue.
pub const APPENDS_WAITING_MAX: usize = 256;
/// Maximum bytes of snapshot data in one message.
pub const SNAPSHOT_PART_BYTES_MAX: usize = 256 * 1024;
/// Page size for listing a shard's customers. A page may be larger, because it ends at a partition boundary.
pub const CUSTOMERS_PAGE: usize = 1_000;
/// Maximum combined rate at which a node sends snapshots: half the bandwidth of a gigabit link.
pub const SNAPSHOT_SEND_BYTES_PER_S: usize = 64 * 1024 * 1024;
/// Timeout for acknowledging one part of a snapshot, in milliseconds. The last part includes the installation.
pub const SNAPSHOT_INSTALL_MS: u64 = 10_000;
/// Minimum log bytes since a group's last snapshot for which a new one is written. Less is quick to replay.
pub const SNAPSHOT_WORTH_BYTES: u64 = 512;
/// Delay before a leader whose lease has expired checks for a new one, in milliseconds.
pub const LEASE_RETRY_MS: u64 = 10;

/// Largest frame on the control lane between two nodes. Larger frames use the bulk lane, so that heartbeats are not
/// delayed.
pub const PEER_CONTROL_FRAME_BYTES_MAX: usize = 256 * 1024;
/// Largest frame on the bulk lane.
pub const PEER_BULK_FRAME_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Bytes reserved in a frame for everything but the body.
pub const PEER_FRAME_OVERHEAD_BYTES: usize = 256;
/// Largest frame during the handshake of two nodes.
pub const PEER_HELLO_BYTES_MAX: usize = PEER_ABOUT_BYTES_MAX + 1_024;
/// Maximum size of the description that a node sends of itself in the handshake.
pub const PEER_ABOUT_BYTES_MAX: usize = 16 * 1024;
/// Longest address of a node.
pub const PEER_ADDRESS_BYTES_MAX: usize = 256;
/// Maximum length of the reason for a refused connection, when it is sent or logged.
pub const PEER_REASON_BYTES_MAX: usize = 500;
/// Step size for growing a frame's buffer and for writing the frame.
pub const PEER_STEP_BYTES: usize = 64 * 1024;
/// Maximum total size of small frames that are combined into one write.
pub const PEER_TOGETHER_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of open Raft requests on one lane of a link: a few for each of a node's groups.
pub const PEER_RAFT_OPEN_MAX: usize = 4_096;
/// Maximum total size of the open Raft requests on one lane of a link.
pub const PEER_RAFT_OPEN_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of open cluster-internal requests on one lane of a link.
pub const PEER_OWN_OPEN_MAX: usize = 256;
/// Maximum total size of the open cluster-internal requests on one lane of a link.
pub const PEER_OWN_OPEN_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of open client calls on one lane of a link.
pub const PEER_CALLS_OPEN_MAX: usize = 512;
/// Maximum total size of the open client calls on one lane of a link.
pub const PEER_CALLS_OPEN_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum number of refusals that wait to be written. A peer that does not read its refusals is disconnected.
pub const PEER_REFUSALS_WAITING_MAX: usize = 1_024;
/// Maximum number of open inbound connections, from other nodes or from anything else that finds the port.
pub const PEER_CONNECTIONS_MAX: usize = 1_024;
/// Maximum number of inbound connections that have not identified themselves yet.
pub const PEER_STRANGERS_MAX: usize = 128;
/// Maximum number of peers whose disk id and boot count the transport remembers.
pub const PEER_NODES_SEEN_MAX: usize = 1_024;
/// Maximum number of bytes read from a rejected peer before the connection is closed. Reading them lets the peer receive the reason.
pub const PEER_STRANGER_BYTES_MAX: usize = 64 * 1024;
/// Maximum time spent reading from a rejected peer, in milliseconds.
pub const PEER_STRANGER_MS: u64 = 500;
/// Time between two warnings about refused connections, in milliseconds.
pub const PEER_WARNING_MS: u64 = 60_000;
/// Pause after a failure to accept a connection, in milliseconds.
pub const PEER_ACCEPT_PAUSE_MS: u64 = 20;
/// Maximum time that startup waits for group leaders while nothing can be written, in milliseconds. The node then reports what is missing.
pub const DEGRADED_START_MS: u64 = 10_000;
/// Duration of a catalog lease, in milliseconds (docs/adr/0013).
pub const LEASE_MS: u32 = 2_000;
/// Interval at which a node renews its catalog lease, in milliseconds.
pub const LEASE_RENEW_MS: u64 = 300;
/// Delay before a node that was granted no lease asks again, in milliseconds.
pub const LEASE_ASK_AGAIN_MS: u64 = 20;
/// Maximum time that a call waits when the node's lease has expired, in milliseconds. A renewal is requested at once.
pub const LEASE_WAIT_MS: u64 = 250;
/// Maximum number of distinct fences (minimum catalog revisions) tracked for the leases granted to one node.
pub const LEASE_FENCES_MAX: usize = 16;
/// Offset from the other nodes' clocks beyond which the meta leader gives up its leadership, in milliseconds.
pub const CLOCK_OFF_MS: i64 = 1_000;
/// Maximum number of lease renewals and reports queued for the meta leader. Senders repeat dropped requests.
pub const LEASE_REQUESTS_MAX: usize = 4_096;
/// Timeout for a lease renewal, in milliseconds. The node then sends a new request.
pub const LEASE_ANSWER_MS: u64 = 600;
/// Interval between checks whether a revision is in force on all nodes, in milliseconds. The check also runs when a node reports.
pub const LEASE_POLL_MS: u64 = 100;
/// Minimum interval between warnings that the leader's clock is wrong, in milliseconds.
pub const CLOCK_WARNING_MS: u64 = 60_000;

/// Maximum time that the response to a change waits for the change to be in force on the node that received the request, in milliseconds. That node
/// may be cut off from the catalog's leader.
pub const CHANGED_HERE_MS: u64 = 500;
/// Maximum time that a stopping node spends transferring its leaderships, in milliseconds.
pub const STEP_DOWN_MS_MAX: u64 = 2_000;
/// Maximum number of entries that a replica may lag when a leadership transfer to it starts.
pub const HAND_OVER_ENTRIES_MAX: u64 = 256;
/// Pause before a catalog command is sent again, after it has met another transaction or a change of leader.
pub const CHANGE_RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Maximum time that a call waits for the compile that puts its tenant's emergency exclusion in force.
pub const COMPILE_WAIT: Duration = Duration::from_secs(5);
/// Time for which a node keeps the view that a large change set has replaced, to render decisions that are under way.
pub const REPLACED_VIEW_KEPT: Duration = Duration::from_secs(5);
/// Maximum number of entities that one search for histories lists.
pub const HISTORIES_LISTED_MAX: usize = 1_000;
/// Interval at which a node checks that it hosts the replicas it should, unless it is notified of a change, in milliseconds.
pub const HOSTING_ROUND_MS: u64 = 60_000;
/// Delay before a node retries a failed check of its hosted replicas, in milliseconds.
pub const HOSTING_RETRY_MS: u64 = 1_000;
/// Interval at which a group's leader checks that the group has the intended members, in milliseconds.
pub const RECONCILE_MS: u64 = 50;
/// Uninterrupted uptime that a node needs before it receives an optional leadership transfer, in milliseconds.
pub const SETTLED_MS: u64 = 2_000;
/// Maximum number of entries that a replica may lag when it is promoted to voter.
pub const CAUGHT_UP_ENTRIES: u64 = 64;
/// Time that entries in flight get to reach a replica before they count as its lag, in milliseconds.
pub const LAG_WAIT_MS: u64 = 200;
/// Interval between checks of the replicas' lag within [`LAG_WAIT_MS`], in milliseconds.
pub const LAG_POLL_MS: u64 = 10;
/// Timeout for asking a group's leader for the lag of its replicas, in milliseconds.
pub const PROGRESS_MS: u64 = 600;
/// Maximum time that a starting node waits for every shard to have a leader, in milliseconds.
pub const START_UNLED_MS_MAX: u64 = 10_000;
/// Interval at which a node checks whether the set of groups it leads has changed, in milliseconds.
pub const GOSSIP_POLL_MS: u64 = 10;
/// Interval at which a node announces the groups it leads while nothing changes, in milliseconds.
pub const GOSSIP_INTERVAL_MS: u64 = 250;
/// Time of silence after which a node's announced leaderships are disregarded, in milliseconds.
pub const GOSSIP_SILENT_MS: u64 = 1_000;
/// Time of silence after which a disconnected node is assumed to lead no group, in milliseconds.
pub const GOSSIP_UNLINKED_MS: u64 = 300;
/// Replaces `GOSSIP_UNLINKED_MS` for a node whose announcements are relayed by others, which takes two rounds.
pub const RUMORS_UNLINKED_MS: u64 = 2 * GOSSIP_INTERVAL_MS + 100;
/// Interval at which a replica publishes its learning tallies to its node, in milliseconds.
pub const EVIDENCE_PUBLISH_MS: u64 = 200;
/// Minimum interval at which a node merges the shards' learning tallies, in milliseconds.
pub const LEARN_MERGE_MS: u64 = 50;
/// Interval at which a node fetches the other nodes' learning tallies, in milliseconds. A new count reaches every node
/// within a second.
pub const LEARN_ASK_MS: u64 = 250;
/// Maximum bytes of tallies in an answer on the control lane, which also carries heartbeats.
pub const LEARN_CONTROL_BYTES_MAX: usize = 64 * 1024;
/// Maximum bytes of tallies in an answer on the bulk lane. A larger shard omits the tallies of customer groups, tenant
/// by tenant; seven full tenants fit. If its offers alone exceed the limit (350,000 offers), other nodes learn nothing
/// from the shard.
pub const LEARN_BULK_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Interval at which a node looks for unfinished profile merges, in milliseconds.
pub const MERGES_ROUND_MS: u64 = 250;
/// Maximum number of unfinished profile merges that a node resumes concurrently.
pub const MERGES_AT_ONCE: usize = 64;
/// Timeout of one cluster-internal request, in milliseconds. The request is then retried.
pub const DELIVERY_MS: u64 = 2_000;
/// Interval between the requests of a node that wants to join, in milliseconds.
pub const JOIN_RETRY_MS: u64 = 500;
/// Time after which a node gives up trying to join, in milliseconds.
pub const JOIN_MS_MAX: u64 = 60_000;
/// Time after startup in which an unreachable peer causes no warning, in milliseconds. The peer may still be starting.
pub const PEER_START_GRACE_MS: u64 = 10_000;
/// Time without a catalog lease after which a node hands over its leaderships, in milliseconds.
pub const STEP_DOWN_AFTER_MS: u64 = 500;
/// Time that a node may lack a catalog revision with an emergency exclusion (a fence) before it transfers its
/// leaderships, in milliseconds.
pub const FENCE_LACKING_MS: u64 = 500;
/// Replaces `FENCE_LACKING_MS` for ordinary catalog revisions. It is longer, because compile times vary by node.
pub const REVISION_LACKING_MS: u64 = 3_000;
/// Interval at which a node checks whether it must step down, in milliseconds.
pub const STEP_DOWN_POLL_MS: u64 = 100;

/// Number of log entries read at a time when searching backward for a group's configuration.
pub const SURVEY_ENTRIES: u64 = 1_024;

/// Interval at which a node reports the progress of its replicas to the other nodes, and stores theirs, in milliseconds.
pub const REACH_TELL_MS: u64 = 1_000;
/// Maximum number of remote replicas whose reported progress is remembered.
pub const REACHES_MAX: usize = 16_384;

/// Timeout for confirming a replica's leadership with a quorum, in milliseconds. The check is then retried.
pub const CONFIRM_MS_MAX: u64 = 1_000;
/// Time for which a replica keeps a copy of its state for a comparison between replicas, in milliseconds.
pub const MARK_KEPT_MS: u64 = 30_000;
/// Timeout for all replicas of a group to report their state's hash at the same log entry, in milliseconds.
pub const COMPARE_MS: u64 = 10_000;
/// Timeout for each node to answer a query about its own condition.
pub const CONDITION_MS: u64 = 2_000;
/// Number of groups whose replicas a health check compares concurrently. Each comparison encodes a whole state.
pub const COMPARED_AT_ONCE: usize = 4;
/// Free disk space below which a disk counts as low. New snapshots need room beside the older ones.
pub const DISK_LOW_BYTES: u64 = 1 << 30;
/// Time in flight between the ledger and a shard after which units count as stranded, in milliseconds.
pub const STRANDED_MS: u64 = 2_000;
/// Maximum number of unacknowledged budget grants that a health check examines.
pub const UNSEEN_GRANTS_MAX: usize = 1_000;
/// Time in which the shards must list their recent erasures before a backup, in milliseconds.
pub const BACKUP_ERASURES_MS: u64 = 5_000;
/// Longest time that the ledger defers returned units for a backup, in milliseconds. All snapshots are taken within it.
pub const BACKUP_HOLD_MS: u64 = 2_000;
/// Time for which a node keeps its snapshots for a backup that fetches nothing from it, in milliseconds.
pub const BACKUP_KEPT_MS: u64 = 600_000;
/// Number of bytes of a backup fetched in one batch. A single piece may be larger.
pub const BACKUP_BATCH_BYTES: usize = 4 * 1024 * 1024;
/// Timeout for fetching one batch of a backup.
pub const BACKUP_BATCH_MS: u64 = 30_000;
/// Period before a backup in which profile merges are checked for consistency across shards, in milliseconds. It allows
/// for clock skew.
pub const BACKUP_MERGES_MS: i64 = 10_000;
/// Number of log indexes that a restored catalog skips, so that revisions lost since the backup are never reused.
pub const REVISIONS_LOST_MAX: u64 = 1 << 32;

/// Maximum number of removed offers for which an explanation lists the compared values.
pub const COMPARED_OFFERS_MAX: usize = 100;
/// Maximum number of attribute names in one message between nodes.
pub const ATTRIBUTES_PAGE: usize = 500;

/// Work budget of the profile scan behind a catalog write's warnings, over all shards. A step reads about one value.
pub const SURVEY_STEPS: u32 = 1_000_000;
/// Time for which operators see a notice that a node's HTTP interface has raised.
pub(crate) const NOTICE_LIFE: Duration = Duration::from_secs(600);
