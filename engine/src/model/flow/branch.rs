//! Nodes that run other nodes: conditionals and calls of flows.

use crate::fields::record::record;
use crate::fields::shape::Limit::Items;
use crate::model::flow::{EnrichSource, FlowConfig, FlowNode, Node};

record! {
    /// The settings of a `conditional` node.
    pub struct Conditional {
        /// The branches, in order. Only the first branch whose condition is true runs.
        pub branches: Vec<Branch> => "branches"; Items(1, usize::MAX),
        /// The nodes that run if no branch's condition is true.
        pub otherwise: Vec<FlowNode> => "else" = Vec::new(),
    }
}

record! {
    /// A condition, and the nodes that run if it is true.
    pub struct Branch {
        /// The condition: an expression over the customer and the request. It cannot read the offer.
        pub when: String => "when",
        /// The nodes that run when the branch is taken.
        pub nodes: Vec<FlowNode> => "nodes",
    }
}

record! {
    /// The settings of a `call_flow` node.
    pub struct CallFlow {
        /// The key of the flow whose nodes run at this point.
        pub flow_key: String => "flowKey",
    }
}

impl Conditional {
    /// Returns the nodes of branch `number`, or the `else` nodes if `number` is past the last branch.
    pub fn nodes_of(&self, number: usize) -> &[FlowNode] {
        self.branches.get(number).map_or(&self.otherwise, |branch| &branch.nodes)
    }
}

impl FlowConfig {
    /// Returns all nodes in the order written. The nodes of branches follow their conditional.
    pub fn all_nodes(&self) -> Vec<&FlowNode> {
        let mut found = Vec::new();
        let mut open: Vec<&FlowNode> = self.nodes.iter().rev().collect();
        while let Some(node) = open.pop() {
            found.push(node);
            if let Node::Conditional(conditional) = &node.node {
                for number in (0..=conditional.branches.len()).rev() {
                    open.extend(conditional.nodes_of(number).iter().rev());
                }
            }
        }
        found
    }

    /// Returns the index of the node `id` in [`Self::all_nodes`], or `u16::MAX` if there is no such node.
    pub fn place_of(&self, id: &str) -> u16 {
        self.all_nodes().iter().zip(0..).find(|(node, _)| node.id == id).map_or(u16::MAX, |(_, place)| place)
    }

    /// Returns the sources of all `enrich` nodes.
    pub(crate) fn enrich_sources(&self) -> impl Iterator<Item = &EnrichSource> {
        self.all_nodes().into_iter().flat_map(|node| match &node.node {
            Node::Enrich(enrich) => enrich.sources.as_slice(),
            _ => &[],
        })
    }

    /// Returns the keys of the flows that this flow calls directly.
    pub fn calls(&self) -> std::collections::BTreeSet<&str> {
        let called = self.all_nodes().into_iter().filter_map(|node| {
            let Node::CallFlow(call) = &node.node else { return None };
            Some(call.flow_key.as_str())
        });
        called.collect()
    }
}
