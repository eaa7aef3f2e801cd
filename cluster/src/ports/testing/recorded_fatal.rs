//! Records fatal faults, for tests and simulation.

use std::sync::Mutex;

use crate::ports::fatal::Fatal;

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
