//! Ends the process after a fatal error.

use proffer_cluster::ports::fatal::Fatal;

/// Logs the reason and aborts: no destructor runs, nothing is flushed that should not be.
#[derive(Clone, Copy, Debug, Default)]
pub struct AbortProcess;

impl Fatal for AbortProcess {
    fn stop(&self, reason: &str) {
        tracing::error!(reason, "aborting: this node cannot continue without risking acknowledged data");
        std::process::abort();
    }
}
