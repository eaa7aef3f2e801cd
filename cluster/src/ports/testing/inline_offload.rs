//! Runs offloaded work without threads, for tests.

use crate::ports::offload::{Offload, Pool, Running, Step};

/// Runs every job at once on the caller's thread, when its future is first polled. For tests, and for a simulator that
/// draws no delays.
#[derive(Clone, Copy, Debug, Default)]
pub struct InlineOffload;

impl Offload for InlineOffload {
    fn run(&self, _lane: Pool, steps: Vec<Step>) -> Running {
        Box::pin(async move {
            for step in steps {
                if step().is_break() {
                    break;
                }
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::ports::testing::offload_conformance::offload_conformance;

    #[tokio::test]
    async fn the_inline_adapter_keeps_the_contract() {
        offload_conformance(|| Arc::new(InlineOffload)).await;
    }
}
