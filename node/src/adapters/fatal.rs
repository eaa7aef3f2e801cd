//! Ends the process after a fatal error.

use proffer_cluster::ports::fatal::Fatal;

/// Handles a fatal error by logging the reason and aborting the process. No destructor runs and nothing is flushed.
#[derive(Clone, Copy, Debug, Default)]
pub struct AbortProcess;

impl Fatal for AbortProcess {
    fn stop(&self, reason: &str) {
        tracing::error!(
            reason,
            "aborting: this node cannot continue without risking acknowledged data; follow the advice in `reason`, \
             then start the node again"
        );
        std::process::abort();
    }
}
