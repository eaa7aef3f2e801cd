//! The limits and timeouts of the process and the command line.

use std::time::Duration;

/// Timeout for each step of a client: the TLS handshake, sending the head of a request, and reading from a response. It
/// is also the idle timeout of a connection.
pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between checks for changed certificates or identity provider keys.
pub const CERTIFICATES_POLL: Duration = Duration::from_secs(10);
/// Number of certificate checks between two expiry warnings, which comes to one day.
pub const CERTIFICATES_REMIND: u32 = 8_640;
/// A certificate that expires in fewer days than this causes a warning.
pub const CERTIFICATE_DAYS_MIN: i64 = 21;
/// Timeout for the TLS handshake of an incoming peer. The dialing side waits no longer than this to connect.
pub const PEER_HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of concurrent peer handshakes. Further connections are closed, and no single address may take all.
pub const PEER_HANDSHAKES_MAX: usize = 256;
/// Maximum number of client connections. Further ones are closed.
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
/// Longest wait for calls under way when the node stops.
pub const DRAIN_MAX: Duration = Duration::from_secs(10);
/// Maximum wait at startup for every Raft group to have a leader. After it, the node serves the groups that have one.
pub const SETTLE_MAX: Duration = Duration::from_secs(15);
/// Longest wait for the first tenant and key to be written.
pub const ADMIT_MAX: Duration = Duration::from_secs(10);
/// Pause between attempts to write the first tenant and key.
pub const ADMIT_PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of attempts to take a consistent backup.
pub const BACKUP_TRIES: usize = 5;
/// Pause between attempts to take a backup.
pub const BACKUP_PAUSE: Duration = Duration::from_secs(2);
/// The command line's timeout for an answer. It exceeds the minute after which a node reports a timeout itself.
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
pub const LOAD_PATIENCE: Duration = Duration::from_secs(15);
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
/// Time between two measurements of memory.
pub const MEMORY_POLL: Duration = Duration::from_millis(250);
/// The nice value of background threads. Beside a busy ordinary thread, one gets a tenth of a processor.
pub const BACKGROUND_NICENESS: i32 = 10;
/// Maximum size of a request's head, in bytes. A connection buffers no more before its caller is authenticated.
pub const HEAD_BYTES_MAX: usize = 32 * 1024;
/// Number of zero bytes that are written ahead of the log's end at a time.
pub const PADDING_BYTES: usize = 256 * 1024;
/// Number of distinct visitors in a demo. After that, the same visitors return.
pub const DEMO_VISITORS: usize = 20_000;
/// Number of visits that a demo makes without a pause, to fill the console's screens.
pub const DEMO_FIRST_VISITS: usize = 1_000;
/// Pause between a demo's visits after the initial burst.
pub const DEMO_VISIT_PAUSE: Duration = Duration::from_millis(500);
