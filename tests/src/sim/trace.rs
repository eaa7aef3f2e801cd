//! The trace of a run. All observable events are hashed into one number as they happen, and optionally recorded as readable text.

use std::fmt::Write as _;
use std::sync::{Arc, Mutex};

use xxhash_rust::xxh3::Xxh3;

/// Maximum number of trace lines kept for a run. Beyond that, the oldest lines are dropped.
const LINES_MAX: usize = 400_000;

/// Bytes of a piece that are shown.
const BYTES_SHOWN_MAX: usize = 1_000;

#[derive(Default)]
struct Recording {
    hash: Xxh3,
    now_ms: u64,
    events: u64,
    lines: Option<Vec<String>>,
    with_bytes: bool,
}

/// The level of detail that a trace keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// Its hash.
    Hash,
    /// The readable trace messages.
    Story,
    /// Also each piece that crossed the network.
    Bytes,
}

/// A run's trace. Clones share it.
#[derive(Clone, Default)]
pub struct Trace(Arc<Mutex<Recording>>);

impl Trace {
    /// Creates an empty trace.
    pub fn new(keep: Keep) -> Self {
        let lines = (keep != Keep::Hash).then(Vec::new);
        Trace(Arc::new(Mutex::new(Recording { lines, with_bytes: keep == Keep::Bytes, ..Recording::default() })))
    }

    /// Sets the time for the events that follow.
    pub fn set_now(&self, now_ms: u64) {
        self.lock().now_ms = now_ms;
    }

    /// Bytes that somebody saw.
    pub fn saw(&self, from: usize, to: usize, bytes: &[u8]) {
        let mut recording = self.lock();
        let now = recording.now_ms;
        recording.hash.update(&now.to_le_bytes());
        recording.hash.update(&[from.to_le_bytes()[0], to.to_le_bytes()[0]]);
        recording.hash.update(bytes);
        recording.events += 1;
        if recording.with_bytes {
            let mut line = format!("{now} h{from} -> h{to}: {} bytes ", bytes.len());
            for byte in bytes.iter().take(BYTES_SHOWN_MAX) {
                let _ = write!(line, "{byte:02x}");
            }
            recording.lines.get_or_insert_default().push(line);
        }
    }

    /// A line of the story.
    pub fn tell(&self, line: std::fmt::Arguments<'_>) {
        let mut recording = self.lock();
        let mut text = String::new();
        let _ = write!(text, "{:>7.3} {line}", recording.now_ms as f64 / 1e3);
        recording.hash.update(text.as_bytes());
        recording.events += 1;
        if let Some(lines) = &mut recording.lines {
            if lines.len() >= LINES_MAX {
                lines.drain(..LINES_MAX / 2);
            }
            lines.push(text);
        }
    }

    /// The number that two runs of one seed share.
    pub fn hash(&self) -> u64 {
        self.lock().hash.digest()
    }

    /// Returns the number of observed events.
    pub fn events(&self) -> u64 {
        self.lock().events
    }

    /// The story, line by line.
    pub fn lines(&self) -> Vec<String> {
        self.lock().lines.clone().unwrap_or_default()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Recording> {
        self.0.lock().expect("no holder panics")
    }
}
