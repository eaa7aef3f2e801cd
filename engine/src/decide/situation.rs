//! The inputs of a decision, for questions about single offers.

use crate::decide::context::{DecisionContext, History, Unpacked, measured};
use crate::decide::qualify::{self, FlowEvaluation};
use crate::decide::request::Request;
use crate::decide::slots;
use crate::learn::Learned;
use crate::profile::state::view::{EscrowView, Instant, Subject};
use crate::snapshot::{Binding, Snapshot};

/// The inputs of one decision: a customer's request, the catalog and the shard's state at one instant.
#[derive(Clone, Copy)]
pub struct Situation<'a> {
    /// The compiled catalog.
    pub snapshot: &'a Snapshot,
    /// The customer's profile, with the names of its symbols.
    pub subject: Subject<'a>,
    /// The units of global caps that the shard may spend.
    pub escrow: &'a dyn EscrowView,
    /// The learned statistics from which propensities are computed.
    pub learned: &'a Learned,
    /// The request to decide.
    pub request: &'a Request,
    /// The time of the decision, on the tenant's calendar.
    pub at: &'a Instant,
}

impl Situation<'_> {
    /// Loads the facts of the request's flow, as a decision does, and hands them to `evaluate`.
    pub(crate) fn examine<T>(
        &self,
        binding: &mut Binding,
        steps: Option<u32>,
        evaluate: impl for<'c> FnOnce(&DecisionContext<'c>, FlowEvaluation<'c>, &Binding) -> T,
    ) -> T {
        let Situation { snapshot, subject, escrow, learned, request, at } = *self;
        binding.follow(&snapshot.names, subject.symbols);
        binding.open.follow(snapshot.parts.iter().map(|part| &part.block.schedules), at);

        let shared = &*snapshot.shared;
        let profile = subject.profile;
        let measured = measured(snapshot, profile, request, at);
        let local = snapshot.customer_instant(subject, at.now);
        let ctx = DecisionContext {
            snapshot,
            shared,
            profile,
            escrow,
            request,
            at: local.as_ref().unwrap_or(at),
            tenant_frame: &at.frame,
            learned,
            seed: 0,
            steps: steps.unwrap_or(shared.decision_steps),
            history: History::of(profile),
            measured: &measured,
            unpacked: &Unpacked::default(),
        };

        let flow = slots::choose_flow(shared, request).unwrap_or(&shared.flows[shared.base_flow]);
        let (flow, facts) = qualify::lead(&ctx, flow, subject, binding, &mut Vec::new());
        evaluate(&ctx, FlowEvaluation::bare(flow, facts), binding)
    }
}
