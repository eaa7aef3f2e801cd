//! The limits and timeouts of the process and the command line.

use std::time::Duration;

/// Timeout for each step of a client: the TLS handshake, sending the head of a request, and reading from a response. It
/// is also the idle timeout of a connection.
pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between checks for changed certificates or identity provider keys.
pub const CERTIFICATES_POLL: Duration = Duration::from_secs(10);
/// Number of certificate checks between two expiry warnings. 8,640 checks take one day.
pub const CERTIFICATES_REMIND: u32 = 8_640;
/// Remaining validity, in days, below which a certificate causes a warning.
pub const CERTIFICATE_DAYS_MIN: i64 = 21;
/// Timeout for the TLS handshake of an incoming connection from another node.
pub const PEER_HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of concurrent peer handshakes. Further connections are closed. No IP address may use all slots.
pub const PEER_HANDSHAKES_MAX: usize = 256;
/// Maximum number of client connections. Further connections are closed.
pub const CONNECTIONS_MAX: usize = 10_000;
/// Maximum number of connections to the operators' address, if it is separate.
pub const OPERATOR_CONNECTIONS_MAX: usize = 128;
/// Number of file descriptors reserved for the log, other nodes and operators.
pub const FILES_KEPT: usize = 512;
/// Lowest limit on open files with which a node starts.
pub const FILES_MIN: usize = 1_024;
/// Minimum interval between log messages about refused connections.
pub const REFUSED_REMIND: Duration = Duration::from_secs(60);
/// Pause after `accept` fails for lack of file descriptors or memory.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum wait for calls in progress when the node stops.
pub const DRAIN_MAX: Duration = Duration::from_secs(10);
/// Timeout for each question of an empty node to another node of `--nodes`.
pub const DISCOVERY_ANSWER_MAX: Duration = Duration::from_secs(2);
/// Maximum size of an empty node's answer, in bytes.
pub const DISCOVERY_ANSWER_BYTES_MAX: u64 = 1024 * 1024;
/// Pause between an empty node's rounds of questions.
pub const DISCOVERY_PAUSE: Duration = Duration::from_millis(250);
/// Interval between log messages about the nodes for which an empty node waits.
pub const DISCOVERY_REMIND: Duration = Duration::from_secs(30);
/// Maximum wait at startup for every Raft group to have a leader. The node then serves the groups that have a leader.
pub const SETTLE_MAX: Duration = Duration::from_secs(15);
/// Maximum wait at startup for the first tenant and API key to be written.
pub const ADMIT_MAX: Duration = Duration::from_secs(10);
/// Pause between attempts to write the first tenant and key.
pub const ADMIT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of attempts to take a consistent backup.
pub const BACKUP_TRIES: usize = 5;
/// Maximum number of attempts to read a consistent catalog for an export.
pub const EXPORT_TRIES: usize = 5;
/// Pause between attempts to take a backup.
pub const BACKUP_PAUSE: Duration = Duration::from_secs(2);
/// The command line's timeout for a response. It is longer than a node's own timeout of one minute.
pub const ANSWER_MAX: Duration = Duration::from_secs(65);
/// The command line's timeout for an import, which a node may throttle for ten minutes.
pub const IMPORT_ANSWER_MAX: Duration = Duration::from_secs(605);
/// Maximum number of nodes in a local demo cluster.
pub const CLUSTER_NODES_MAX: u16 = 9;
/// Maximum time for a local node to start, and for a local cluster to become healthy.
pub const CLUSTER_READY_MAX: Duration = Duration::from_secs(60);
/// Maximum time for a local node to stop before it is killed.
pub const CLUSTER_STOP_MAX: Duration = Duration::from_secs(15);
/// Interval between status checks of a local cluster.
pub const CLUSTER_POLL: Duration = Duration::from_millis(100);
/// Maximum time for which the loading of sample data retries a call.
pub const LOAD_PATIENCE: Duration = Duration::from_secs(60);
/// Pause between retries while sample data is loaded.
pub const LOAD_PAUSE: Duration = Duration::from_millis(100);
/// Maximum rate of `proffer bench`, in requests per second.
pub const BENCH_RATE_MAX: u64 = 1_000_000;
/// Maximum number of offers in a node that `proffer bench` starts.
pub const BENCH_OFFERS_MAX: u64 = 1_000_000;
/// Maximum duration of one run of `proffer bench`, in seconds.
pub const BENCH_SECONDS_MAX: u64 = 3_600;
/// Maximum number of clients of `proffer bench` at full load. Half load uses four times as many.
pub const BENCH_CLIENTS_MAX: u64 = 1_000;
/// Maximum number of customers whose leader `proffer bench` remembers.
pub const BENCH_LEADERS_MAX: u64 = 1_000_000;
/// Maximum number of spans that wait for export. Further spans are dropped.
pub const SPANS_WAITING_MAX: usize = 4_096;
/// Pause between two batches of exported spans.
pub const SPANS_PAUSE: Duration = Duration::from_millis(500);
/// Timeout for exporting a batch of spans, including retries.
pub const SPANS_SEND_MAX: Duration = Duration::from_secs(10);
/// Timeout for exporting the remaining spans when the node stops.
pub const SPANS_FLUSH_MAX: Duration = Duration::from_secs(3);
/// Minimum interval between log messages about dropped spans.
pub const SPANS_LOST_REMIND: Duration = Duration::from_secs(60);
/// Maximum size of a collector's response, in bytes.
pub const SPANS_ANSWER_BYTES_MAX: usize = 64 * 1024;
/// Interval between two measurements of the process's memory use.
pub const MEMORY_POLL: Duration = Duration::from_millis(250);
/// The nice value of background threads. A background thread gets a tenth of a processor that is otherwise busy.
pub const BACKGROUND_NICENESS: i32 = 10;
/// Maximum size of a request's head, in bytes. It limits the buffer of an unauthenticated connection.
pub const HEAD_BYTES_MAX: usize = 32 * 1024;
/// Number of zero bytes that are written ahead of the log's end at a time.
pub const PADDING_BYTES: usize = 256 * 1024;
/// Number of distinct visitors in a demo. Later visits reuse the same visitors.
pub const DEMO_VISITORS: usize = 20_000;
/// Number of past days that the demo fills with visits. With today, they make the two weeks that the dashboard compares.
pub const DEMO_DAYS: i64 = 13;
/// Typical number of visits on each of those days.
pub const DEMO_DAILY_VISITS: usize = 80;
/// Number of those visits that run at the same time.
pub const DEMO_VISITS_AT_ONCE: usize = 16;
/// Number of visits that the demo of a cluster makes without a pause, to fill the Studio's screens.
pub const DEMO_FIRST_VISITS: usize = 1_000;
/// Pause between a demo cluster's visits after the initial burst.
pub const DEMO_VISIT_PAUSE: Duration = Duration::from_secs(2);

/// Returns the factor by which a test extends the time limits of a request, from `PROFFER_TEST_SLOWDOWN` (docs/testing.md).
/// Builds without debug assertions ignore the variable.
pub(crate) fn test_slowdown() -> Option<u32> {
    if !cfg!(debug_assertions) {
        return None;
    }
    std::env::var("PROFFER_TEST_SLOWDOWN").ok()?.parse().ok()
}
