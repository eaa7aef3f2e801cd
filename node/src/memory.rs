//! Measures the memory of the process, so that shards refuse more data before the system kills it.

use std::fs::read_to_string;
use std::path::Path;

use proffer_cluster::Handle;

use crate::limits::MEMORY_POLL;

/// Keeps the node's memory gauge up to date. `limit` is in bytes, and defaults to the limit of the control group or
/// the machine. Returns at once if no limit is given and none is found.
pub(crate) async fn watch(handle: Handle, limit: Option<u64>) {
    let Some(limit) = limit.or_else(system_limit) else { return };
    loop {
        if let Some(used) = bytes_in("/proc/self/status", "VmRSS:") {
            handle.memory().set(used, limit);
        }
        tokio::time::sleep(MEMORY_POLL).await;
    }
}

fn system_limit() -> Option<u64> {
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    let own = Path::new(groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default());
    // Version 2 has a limit at each level. Version 1 shows a container its own at the root.
    let files = own.ancestors().map(|group| group.join("memory.max")).chain(["memory/memory.limit_in_bytes".into()]);
    let limits =
        files.filter_map(|file| read_to_string(Path::new("/sys/fs/cgroup").join(file)).ok()?.trim().parse().ok());
    limits.chain(bytes_in("/proc/meminfo", "MemTotal:")).min()
}

/// Returns the size, in bytes, on the line of `file` that starts with `label`, such as `VmRSS:  1024 kB`.
fn bytes_in(file: &str, label: &str) -> Option<u64> {
    let text = read_to_string(file).ok()?;
    let kibibytes: u64 =
        text.lines().find_map(|line| line.strip_prefix(label))?.split_whitespace().next()?.parse().ok()?;
    Some(kibibytes * 1_024)
}
