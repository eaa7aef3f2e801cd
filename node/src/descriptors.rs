//! The system's limit on the open files and connections of this process. A process that runs out of them cannot continue its log, and exits.

use anyhow::bail;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::limits::{CONNECTIONS_MAX, FILES_KEPT, FILES_MIN};

/// Has as many as this process may have, and returns how many connections of clients there is room for beside the log and the other nodes.
///
/// # Errors
/// When a node cannot do with what it may have.
pub(crate) fn room_for_clients() -> anyhow::Result<usize> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    // Where the system does not let it, what it has is what counts.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let files = getrlimit(Resource::Nofile).current.map_or(usize::MAX, |files| files as usize);
    if files < FILES_MIN {
        bail!("this process may have {files} files open, and a node takes {FILES_MIN}: raise the limit (`ulimit -n`)");
    }
    Ok((files - FILES_KEPT).min(CONNECTIONS_MAX))
}
