//! Unrolls a flow into a list of nodes: calls are inlined, and one branch of each conditional is chosen.
//!
//! A call stands for the called flow's nodes of the phase it stands in and of later ones. The latter come before what
//! the caller says in those phases, which is therefore what counts where a node replaces another.

use crate::catalog::TenantCatalog;
use crate::collections::SortDyn;
use crate::keys::FlowKey;
use crate::limits;
use crate::model::flow::branch::Conditional;
use crate::model::flow::{FlowConfig, FlowNode, Node};

/// The current versions of a tenant's flows, optionally with one version that is about to be published.
#[derive(Clone, Copy)]
pub(crate) struct InForce<'a> {
    tenant: &'a TenantCatalog,
    /// The flow that is about to be published, with its new configuration.
    next: Option<(FlowKey, &'a FlowConfig)>,
}

/// A node of an unrolled flow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Step<'a> {
    /// The flow that contains the node.
    pub(crate) flow: FlowKey,
    /// The node's id within its flow.
    pub(crate) id: &'a str,
    /// The node that the step executes.
    pub(crate) node: &'a Node,
}

/// The result of unrolling a flow.
#[derive(Debug, Default)]
pub(crate) struct Unrolled<'a> {
    /// The nodes in execution order.
    pub(crate) steps: Vec<Step<'a>>,
    /// The flows that were inlined.
    pub(crate) called: Vec<FlowKey>,
    /// The first conditional for which no branch was chosen.
    pub(crate) open: Option<&'a Conditional>,
}

/// The reason why a flow cannot be unrolled.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum UnrollError {
    /// A cycle of calls, as flow keys. The first key is repeated at the end.
    Cycle(Vec<String>),
    /// A chain of calls that exceeds the depth limit.
    Deep(Vec<String>),
    /// The flow calls a flow that was never published.
    Unknown(String),
    /// A path through the flow has too many nodes.
    Long,
    /// The flow's conditionals create too many paths.
    Wide,
}

impl<'a> InForce<'a> {
    /// Returns the flows as they are currently published.
    pub(crate) fn now(tenant: &'a TenantCatalog) -> Self {
        InForce { tenant, next: None }
    }

    /// Returns the flows as they will be once `flow` is published with `config`.
    pub(crate) fn with(tenant: &'a TenantCatalog, flow: FlowKey, config: &'a FlowConfig) -> Self {
        InForce { tenant, next: Some((flow, config)) }
    }

    /// Returns the flow's published configuration, or its new configuration if it is about to be published.
    pub(crate) fn config(&self, flow: FlowKey) -> Option<&'a FlowConfig> {
        match self.next {
            Some((next, config)) if next == flow => Some(config),
            Some(_) | None => self.tenant.current_version(flow).map(|version| &version.config),
        }
    }

    fn called(&self, key: &str) -> Option<FlowKey> {
        self.tenant.flow_by_key(key).map(|row| row.key)
    }

    fn key_of(&self, flow: FlowKey) -> String {
        self.tenant.flows().get(flow).map(|row| row.body.key.clone()).unwrap_or_default()
    }

    /// Checks the calls of `flows` for cycles and excessive depth. The error names the first failing flow. O(calls).
    pub(crate) fn check_calls(&self, flows: &[FlowKey]) -> Result<(), (FlowKey, UnrollError)> {
        let mut checked_depths = std::collections::BTreeMap::new();
        flows.iter().try_for_each(|flow| {
            self.check_below(&mut vec![*flow], &mut checked_depths).map_err(|error| (*flow, error))
        })
    }

    /// Checks the calls of the last flow in `path`. `checked_depths` has the depth at which each flow passed.
    fn check_below(
        &self,
        path: &mut Vec<FlowKey>,
        checked_depths: &mut std::collections::BTreeMap<FlowKey, usize>,
    ) -> Result<(), UnrollError> {
        let Some(flow) = path.last().copied() else { return Ok(()) };
        let Some(config) = self.config(flow) else { return Err(UnrollError::Unknown(self.key_of(flow))) };

        for key in config.calls() {
            let Some(called) = self.called(key) else { return Err(UnrollError::Unknown(key.to_owned())) };
            let named = |flows: &[FlowKey]| -> Vec<String> {
                flows.iter().chain([&called]).map(|flow| self.key_of(*flow)).collect()
            };

            if let Some(begin) = path.iter().position(|known| *known == called) {
                return Err(UnrollError::Cycle(named(&path[begin..])));
            }
            if path.len() > limits::FLOW_CALLS_DEPTH_MAX {
                return Err(UnrollError::Deep(named(path)));
            }
            if checked_depths.get(&called).is_some_and(|depth| *depth >= path.len()) {
                continue;
            }

            path.push(called);
            self.check_below(path, checked_depths)?;
            path.pop();
            checked_depths.insert(called, path.len());
        }

        Ok(())
    }

    /// Unrolls `flow` with one choice for each conditional, in the order met. Conditionals without a choice add no
    /// nodes. The flow's calls must have been checked.
    pub(crate) fn unroll(&self, flow: FlowKey, choices: &[usize]) -> Result<Unrolled<'a>, UnrollError> {
        let mut unrolling = Unrolling {
            flows: *self,
            choices: choices.iter(),
            phases: Default::default(),
            called: Vec::new(),
            open: None,
            depth: 0,
        };
        unrolling.enter(flow, 1)?;
        let Unrolling { phases, called, open, .. } = unrolling;
        Ok(Unrolled { steps: phases.into_iter().flatten().collect(), called, open })
    }

    /// Visits every path through `flow`, and every point where paths branch. The flow's calls must have been checked.
    /// Fails if a path is too long, or if there are too many paths.
    pub(crate) fn visit_unrollings(
        &self,
        flow: FlowKey,
        mut visit: impl FnMut(&Unrolled<'a>),
    ) -> Result<(), UnrollError> {
        let mut open = vec![Vec::new()];
        let mut ways = 0;
        while let Some(choices) = open.pop() {
            let unrolled = self.unroll(flow, &choices)?;
            visit(&unrolled);
            let Some(conditional) = unrolled.open else {
                ways += 1;
                continue;
            };
            open.extend((0..=conditional.branches.len()).map(|choice| [&choices[..], &[choice]].concat()));
            if open.len() + ways > limits::FLOW_WAYS_MAX {
                return Err(UnrollError::Wide);
            }
        }
        Ok(())
    }
}

struct Unrolling<'a, 'c> {
    flows: InForce<'a>,
    choices: std::slice::Iter<'c, usize>,
    phases: [Vec<Step<'a>>; 3],
    called: Vec<FlowKey>,
    open: Option<&'a Conditional>,
    depth: usize,
}

impl<'a> Unrolling<'a, '_> {
    /// Adds a flow's nodes of `phase` and of later phases.
    fn enter(&mut self, flow: FlowKey, phase: u8) -> Result<(), UnrollError> {
        let Some(config) = self.flows.config(flow) else { return Err(UnrollError::Unknown(self.flows.key_of(flow))) };
        if self.depth > limits::FLOW_CALLS_DEPTH_MAX {
            return Err(UnrollError::Deep(vec![self.flows.key_of(flow)]));
        }
        self.depth += 1;
        self.take(flow, &config.nodes, phase)?;
        self.depth -= 1;
        Ok(())
    }

    fn take(&mut self, flow: FlowKey, nodes: &'a [FlowNode], phase: u8) -> Result<(), UnrollError> {
        let mut nodes: Vec<&FlowNode> = nodes.iter().filter(|node| node.phase >= phase).collect();
        nodes.sort_dyn_by_key(|node| (node.phase, node.position));

        for node in nodes {
            match &node.node {
                Node::Conditional(conditional) => match self.choices.next() {
                    Some(choice) => self.take(flow, conditional.nodes_of(*choice), phase)?,
                    None => self.open = self.open.or(Some(conditional)),
                },
                Node::CallFlow(call) => {
                    let called = self.flows.called(&call.flow_key);
                    let called = called.ok_or_else(|| UnrollError::Unknown(call.flow_key.clone()))?;
                    self.called.push(called);
                    if self.called.len() > limits::FLOW_STEPS_MAX {
                        return Err(UnrollError::Long);
                    }
                    self.enter(called, node.phase)?;
                }
                _ => {
                    let step = Step { flow, id: &node.id, node: &node.node };
                    self.phases[usize::from(node.phase.clamp(1, 3)) - 1].push(step);
                    if self.phases.iter().map(Vec::len).sum::<usize>() > limits::FLOW_STEPS_MAX {
                        return Err(UnrollError::Long);
                    }
                }
            }
        }

        Ok(())
    }
}
