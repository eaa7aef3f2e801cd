//! Terminates a node when continuing could lose acknowledged data.

use std::sync::Mutex;

/// Ends the node.
///
/// Contract: the real adapter logs the reason and aborts the process: it does not return. A simulated one marks the host as
/// crashed and returns; callers must therefore stay safe afterward (the log refuses everything from then on).
pub trait Fatal: Send + Sync + 'static {
    /// Stops the node after an unrecoverable fault, such as an fsync error.
    fn stop(&self, reason: &str);
}

/// A test adapter that records the reasons for stopping instead of ending the process.
#[derive(Debug, Default)]
pub struct RecordedFatal {
    reasons: Mutex<Vec<String>>,
}

impl RecordedFatal {
    /// Returns the reported reasons, in order.
    pub fn reasons(&self) -> Vec<String> {
        self.reasons.lock().expect("no holder panics").clone()
    }
}

impl Fatal for RecordedFatal {
    fn stop(&self, reason: &str) {
        self.reasons.lock().expect("no holder panics").push(reason.to_owned());
    }
}
