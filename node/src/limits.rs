//! Every limit of the process around a node.

use std::time::Duration;

/// Time that a client may take for its TLS handshake, then to send the head of a request, from the moment the connection is open or the answer before it is
/// written, and to read any of an answer: so long may a connection be idle.
pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between two looks at whether certificates, or the keys of an identity provider, have changed.
pub const CERTIFICATES_POLL: Duration = Duration::from_secs(10);
/// Such looks until what is about to expire is said again: a day's.
pub const CERTIFICATES_REMIND: u32 = 8_640;
/// Days that a certificate has to last for nothing to be said.
pub const CERTIFICATE_DAYS_MIN: i64 = 21;
/// Time that a node that connects may take to show its certificate: who dials waits no longer for the whole connection.
pub const PEER_HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(500);
/// Such nodes at a time; further ones are closed. No address gets them all.
pub const PEER_HANDSHAKES_MAX: usize = 256;
/// Connections of clients at a time; further ones are closed.
pub const CONNECTIONS_MAX: usize = 10_000;
/// The same at the address for operators, if that is another.
pub const OPERATOR_CONNECTIONS_MAX: usize = 128;
/// Open files and connections that are left to the log, to other nodes and to operators.
pub const FILES_KEPT: usize = 512;
/// The least that a process must be allowed to have.
pub const FILES_MIN: usize = 1_024;
/// Pause before the log says again that connections are refused.
pub const REFUSED_REMIND: Duration = Duration::from_secs(60);
/// Pause after the system would not accept a connection: it has no more descriptors, or no memory.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Longest wait for calls under way when the node stops.
pub const DRAIN_MAX: Duration = Duration::from_secs(10);
/// Longest wait of a node that starts for everything in its cluster to be led: then it serves what is.
pub const SETTLE_MAX: Duration = Duration::from_secs(15);
/// Longest wait for the first tenant and key to be written.
pub const ADMIT_MAX: Duration = Duration::from_secs(10);
/// Pause before that is tried again.
pub const ADMIT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of attempts to take a backup whose parts turn out inconsistent, and the pause between attempts.
pub const BACKUP_TRIES: usize = 5;
/// See [`BACKUP_TRIES`].
pub const BACKUP_PAUSE: Duration = Duration::from_secs(2);
/// Longest wait of the command line for an answer: a node takes a minute at most, and then says what became of the call.
pub const ANSWER_MAX: Duration = Duration::from_secs(65);
/// The same for an import, which a node may throttle for ten minutes.
pub const IMPORT_ANSWER_MAX: Duration = Duration::from_secs(605);
/// Nodes of a cluster on one machine.
pub const CLUSTER_NODES_MAX: u16 = 9;
/// Longest time for such a node to start, and for all of them to be whole.
pub const CLUSTER_READY_MAX: Duration = Duration::from_secs(60);
/// Longest time for such a node to stop when asked to.
pub const CLUSTER_STOP_MAX: Duration = Duration::from_secs(15);
/// Pause between two looks at how it stands.
pub const CLUSTER_POLL: Duration = Duration::from_millis(100);
/// Longest that sample data waits for a cluster that asks for patience.
pub const LOAD_PATIENCE: Duration = Duration::from_secs(15);
/// Pause before it asks again.
pub const LOAD_PAUSE: Duration = Duration::from_millis(100);
/// Requests a second that `bench` can be asked for.
pub const BENCH_RATE_MAX: u64 = 1_000_000;
/// Offers of a node that it starts.
pub const BENCH_OFFERS_MAX: u64 = 1_000_000;
/// Seconds of each of its runs.
pub const BENCH_SECONDS_MAX: u64 = 3_600;
/// Its connections at full load; there are four times as many at half load.
pub const BENCH_CLIENTS_MAX: u64 = 1_000;
/// Customers whose leader a bench remembers.
pub const BENCH_LEADERS_MAX: u64 = 1_000_000;
/// Spans that wait to be sent to a collector; more are lost.
pub const SPANS_WAITING_MAX: usize = 4_096;
/// Pause between two batches of them.
pub const SPANS_PAUSE: Duration = Duration::from_millis(500);
/// Longest time to send a batch, tries again included.
pub const SPANS_SEND_MAX: Duration = Duration::from_secs(10);
/// Longest time to send the last when the node ends.
pub const SPANS_FLUSH_MAX: Duration = Duration::from_secs(3);
/// Pause before the log says again how many were lost.
pub const SPANS_LOST_REMIND: Duration = Duration::from_secs(60);
/// Largest answer of a collector that is read.
pub const SPANS_ANSWER_BYTES_MAX: usize = 64 * 1024;
/// Time between two measurements of memory.
pub const MEMORY_POLL: Duration = Duration::from_millis(250);
/// The nice value of background threads. Beside a busy ordinary thread, one gets a tenth of a processor.
pub const BACKGROUND_NICENESS: i32 = 10;
/// Bytes of the head of a request. A connection buffers no more before its caller is known.
pub const HEAD_BYTES_MAX: usize = 32 * 1024;
/// Zeros that are written ahead of the log's end at a time, in bytes.
pub const PADDING_BYTES: usize = 256 * 1024;
/// Different visitors of a demo. After so many, they come again.
pub const DEMO_VISITORS: usize = 20_000;
/// Visits that a demo makes without a pause, to fill the console's screens.
pub const DEMO_FIRST_VISITS: usize = 1_000;
/// Pause between the later visits.
pub const DEMO_VISIT_PAUSE: Duration = Duration::from_millis(500);
