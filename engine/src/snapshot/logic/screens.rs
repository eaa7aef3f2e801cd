//! Screens: the predicates of a flow's filters and of hard guardrails, each with its removal reason.

use crate::expr::Spender;
use crate::profile::command::decision::RemovalReason;

/// A test that offers must pass: one condition of a filter, or a hard guardrail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Screen {
    /// Index of the test among the snapshot's shared tests.
    pub test: usize,
    /// The removal reason reported for an offer that fails the test.
    pub reason: RemovalReason,
}

impl Screen {
    pub(crate) fn spender(&self) -> Spender {
        if let RemovalReason::Guardrail(guardrail) = self.reason {
            return Spender::Guardrail(guardrail);
        }
        Spender::Flow(if let RemovalReason::Filter { flow, .. } = self.reason { Some(flow) } else { None })
    }
}
