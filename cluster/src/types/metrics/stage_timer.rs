//! Timing of the stages of a decision.

use std::time::Duration;

use tokio::time::Instant;
use tracing::{Level, Span, debug_span, span_enabled};

/// A stage of a decision: a processing step or a wait. A retried decision passes through some stages twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It waits in its shard's inbox.
    Queue,
    /// It is made.
    Decide,
    /// It waits for units of global caps.
    Units,
    /// It waits for the log: what it takes, or what it has read, is not committed yet.
    Commit,
    /// It is explained.
    Explain,
}

impl Stage {
    /// All of them, in the order of declaration.
    pub const ALL: [Stage; 5] = [Stage::Queue, Stage::Decide, Stage::Units, Stage::Commit, Stage::Explain];

    /// Returns the name of the stage in metrics and spans.
    pub fn name(self) -> &'static str {
        match self {
            Stage::Queue => "queue",
            Stage::Decide => "decide",
            Stage::Units => "units",
            Stage::Commit => "commit",
            Stage::Explain => "explain",
        }
    }

    /// A span of it below that of `call`. Where nobody wants spans of this level, as by default, it costs a relaxed load.
    fn span(self, call: &Span) -> Span {
        call.in_scope(|| debug_span!("stage", otel.name = self.name()))
    }
}

/// The duration of each stage; `None`: the decision did not pass through it.
pub(crate) type Times = [Option<Duration>; Stage::ALL.len()];

/// A decision under way.
#[derive(Debug)]
pub(crate) struct StageTimer {
    stage: Stage,
    since: Instant,
    took: Times,
    /// The span of the stage.
    span: Span,
    /// The span in which the decision was asked for: a shard's batch is in none.
    call: Span,
}

impl StageTimer {
    /// It is admitted now.
    pub(crate) fn begin() -> Self {
        let call = if span_enabled!(Level::DEBUG) { Span::current() } else { Span::none() };
        let (stage, since) = (Stage::Queue, Instant::now());
        StageTimer { stage, since, took: Times::default(), span: stage.span(&call), call }
    }

    /// The stage that it was in is over, and `next` begins.
    pub(crate) fn enter(&mut self, next: Stage, now: Instant) {
        self.book(now);
        (self.stage, self.since, self.span) = (next, now, next.span(&self.call));
    }

    fn book(&mut self, now: Instant) {
        *self.took[self.stage as usize].get_or_insert_default() += now.saturating_duration_since(self.since);
    }

    /// It is answered now.
    pub(crate) fn end(mut self) -> Times {
        self.book(Instant::now());
        self.took
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn all_time_of_a_decision_is_some_stages() {
        let pass = async |ms| tokio::time::advance(Duration::from_millis(ms)).await;
        let mut stage_timer = StageTimer::begin();
        pass(1).await;
        stage_timer.enter(Stage::Decide, Instant::now());
        pass(10).await;
        stage_timer.enter(Stage::Commit, Instant::now());
        pass(100).await;
        stage_timer.enter(Stage::Decide, Instant::now());
        pass(1_000).await;
        let took = stage_timer.end().map(|took| took.map(|took| took.as_millis()));
        assert_eq!(took, [Some(1), Some(1_010), None, Some(100), None]);
    }

    #[test]
    fn stages_are_listed_in_their_order() {
        assert!(Stage::ALL.iter().zip(0..).all(|(stage, place)| *stage as usize == place));
    }
}
