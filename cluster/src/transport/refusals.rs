//! Logs refused connections to the peer port, so that strangers cannot fill the log.

use std::fmt::Display;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use crate::types::limits::PEER_WARNING_MS;

/// Writes one warning a minute at most. The other refusals are logged at the level debug.
#[derive(Debug, Default)]
pub struct RefusalLog(Mutex<Option<Instant>>);

impl RefusalLog {
    /// Logs a refusal.
    pub fn note(&self, from: impl Display, reason: impl Display) {
        let mut warned = self.0.lock().expect("no holder panics");
        if warned.is_none_or(|at| at.elapsed() >= Duration::from_millis(PEER_WARNING_MS)) {
            *warned = Some(Instant::now());
            tracing::warn!(
                %from,
                %reason,
                "a connection to the peer port was refused (further refusals are not logged for a minute)"
            );
        } else {
            tracing::debug!(%from, %reason, "a connection to the peer port was refused");
        }
    }
}
