//! Terminates a node when continuing could lose acknowledged data.

/// Terminates the node after an unrecoverable fault.
///
/// Contract: the real adapter logs the reason and aborts the process: it does not return. A simulated one marks the host as
/// crashed and returns; callers must therefore stay safe afterward (the log refuses everything from then on).
pub trait Fatal: Send + Sync + 'static {
    /// Stops the node after an unrecoverable fault, such as an fsync error. `reason` includes the remedy.
    fn stop(&self, reason: &str);
}
