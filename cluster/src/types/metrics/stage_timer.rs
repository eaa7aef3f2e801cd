//! Timing of the stages of a decision.

use std::time::Duration;

use tokio::time::Instant;
use tracing::{Level, Span, debug_span, span_enabled};

/// A stage of a decision: a processing step or a wait. A retried decision passes through some stages twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Waiting in the shard's inbox.
    Queue,
    /// Computing the decision.
    Decide,
    /// Waiting for units of global caps.
    Units,
    /// Waiting for the log to commit what the decision takes or has read.
    Commit,
    /// Building the decision's explanation.
    Explain,
}

impl Stage {
    /// All stages, in the order of declaration.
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

    /// Creates the stage's span as a child of `call`. With debug spans disabled (the default), this costs a relaxed
    /// load.
    fn span(self, call: &Span) -> Span {
        call.in_scope(|| debug_span!("stage", otel.name = self.name()))
    }
}

/// The duration of each stage; `None`: the decision did not pass through it.
pub(crate) type Times = [Option<Duration>; Stage::ALL.len()];

/// Measures the time that one decision spends in each stage.
#[derive(Debug)]
pub(crate) struct StageTimer {
    stage: Stage,
    since: Instant,
    took: Times,
    /// The tracing span of the current stage.
    span: Span,
    /// The span of the call that requested the decision. A shard's batch has no span of its own.
    call: Span,
}

impl StageTimer {
    /// Starts timing a decision that was just admitted.
    pub(crate) fn begin() -> Self {
        let call = if span_enabled!(Level::DEBUG) { Span::current() } else { Span::none() };
        let stage = Stage::Queue;
        let since = Instant::now();
        StageTimer { stage, since, took: Times::default(), span: stage.span(&call), call }
    }

    /// Ends the current stage and begins `next`.
    pub(crate) fn enter(&mut self, next: Stage, now: Instant) {
        self.book(now);
        (self.stage, self.since, self.span) = (next, now, next.span(&self.call));
    }

    fn book(&mut self, now: Instant) {
        *self.took[self.stage as usize].get_or_insert_default() += now.saturating_duration_since(self.since);
    }

    /// Ends the last stage and returns the duration of each stage.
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
