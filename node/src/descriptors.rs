//! The system's limit on the open files and connections of this process. A process that runs out of them cannot continue its log, and exits.

use anyhow::bail;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::limits::{CONNECTIONS_MAX, FILES_KEPT, FILES_MIN};

/// Raises the limit on open files to its maximum, and returns the number of client connections that fit beside the log
/// and the peers.
///
/// # Errors
/// When the limit is too low to run a node.
pub(crate) fn room_for_clients() -> anyhow::Result<usize> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // Where the system does not let it, what it has is what counts.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let files = getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files as usize);
    if files < FILES_MIN {
        bail!(
            "the limit on open files is {files}, but a node needs at least {FILES_MIN}; raise the hard limit with \
             `ulimit -n` as root, LimitNOFILE in systemd, or --ulimit nofile in Docker"
        );
    }
    Ok((files - FILES_KEPT).min(CONNECTIONS_MAX))
}
