//! The cost of compiling a catalog, counted before a write is accepted (docs/adr/0045).
//!
//! A small catalog can compile to a huge snapshot in two ways, and each has a quota:
//!
//! * `flowBytes`: every way through a flow is compiled, with all the flows that it calls.
//! * `compiledCells`: every test of offers, and every field that a test reads, is a column with one cell for each offer.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::tables::index::{FlowCost, is_offer_name};
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::unroll::{InForce, UnrollError, Unrolled};
use crate::catalog::validate::flow::names_read;
use crate::codec::{decoded_size, encode};
use crate::keys::FlowKey;
use crate::model::filter::FilterOperator;
use crate::model::flow::{FlowConfig, Node};

/// Bytes charged to the quota `flowBytes` for each path through a flow, and for each call of another flow on the path.
const WAY_BYTES: u64 = 256;
/// Bytes charged to the quota `flowBytes` for each flow node and filter condition, in addition to its stored size.
const NODE_BYTES: u64 = 64;
/// Bytes charged to the quota `flowBytes` for each distinct regular expression, however many paths use it.
const PATTERN_BYTES: u64 = 32 * 1_024;
/// Number of collections that count as one column toward the quota `compiledCells`. A collection is cheaper than other
/// columns, because it needs only one bit per offer.
const COLLECTIONS_PER_COLUMN: u64 = 16;

/// The reason why the cost of flows cannot be computed.
#[derive(Debug)]
pub(crate) enum CostError {
    /// This flow cannot be expanded into its paths, with the flows that it calls inlined.
    Unroll(FlowKey, UnrollError),
    /// The flows exceed the byte limit, so counting stopped early.
    TooLarge,
}

/// Accumulates the [`FlowCost`] of a tenant's flows.
#[derive(Default)]
struct Counter {
    cost: FlowCost,
    /// Assigns a number to each distinct node, keyed by the node's encoded bytes.
    numbers: BTreeMap<Vec<u8>, usize>,
    /// Caches each node's number and size in bytes, keyed by the node's memory address.
    nodes: BTreeMap<*const Node, (usize, u64)>,
    fields: BTreeSet<String>,
    patterns: BTreeSet<String>,
    /// The distinct sequences of inventory nodes and of scoring nodes, as node numbers.
    variants: BTreeSet<Vec<usize>>,
    selections: BTreeSet<Vec<usize>>,
}

impl FlowCost {
    /// Computes the cost of `flows`. Fails soon after the cost exceeds `bytes_max`. O(`bytes_max` + one flow).
    pub(crate) fn of(tenant: &TenantCatalog, flows: InForce<'_>, bytes_max: u64) -> Result<Self, CostError> {
        let mut counter = Counter::default();
        for (flow, config) in tenant.flows.iter().filter_map(|row| Some((row.key, flows.config(row.key)?))) {
            counter.add_flow(config);
            let unrolled = flows.visit_unrollings(flow, |unrolled| counter.add_unrolling(unrolled));
            unrolled.map_err(|error| CostError::Unroll(flow, error))?;
            if counter.cost.bytes > bytes_max {
                return Err(CostError::TooLarge);
            }
        }
        let Counter { cost, fields, variants, selections, .. } = counter;
        let columns = cost.columns + (fields.len() + variants.len()) as u64;
        Ok(FlowCost { columns, selections: selections.len() as u64, ..cost })
    }
}

impl Counter {
    fn add_flow(&mut self, config: &FlowConfig) {
        self.cost.bytes += decoded_size(config) as u64;
        self.fields.extend(names_read(config).into_iter().filter(|name| is_offer_name(name)));
    }

    fn add_unrolling(&mut self, unrolled: &Unrolled<'_>) {
        self.cost.bytes += WAY_BYTES * (1 + unrolled.called.len() as u64);
        if let Some(conditional) = unrolled.open {
            self.cost.bytes += conditional.branches.iter().map(|branch| branch.when.len() as u64).sum::<u64>();
            return;
        }

        let mut inventory = Vec::new();
        let mut scoring = Vec::new();
        let mut selection = Vec::new();
        for step in &unrolled.steps {
            let (number, bytes) = self.measure(step.node);
            self.cost.bytes += bytes;
            if let Node::Inventory(_) = step.node {
                inventory.push(number);
            } else if let Node::Score(_) | Node::ScoreByExpression(_) | Node::Optimize(_) = step.node {
                scoring.push(number);
            } else if let Node::Qualify(_) = step.node {
                selection.push(number);
            }
        }

        self.variants.extend([inventory, scoring].into_iter().filter(|nodes| !nodes.is_empty()));
        self.selections.extend(Some(selection).filter(|nodes| !nodes.is_empty()));
    }

    /// Returns a number that all equal flow nodes share, and the bytes charged for `node`. The first of several equal
    /// nodes also adds its columns and regular expressions to the cost.
    fn measure(&mut self, node: &Node) -> (usize, u64) {
        if let Some(known) = self.nodes.get(&std::ptr::from_ref(node)) {
            return *known;
        }
        let next = self.numbers.len();
        let number = *self.numbers.entry(encode(node)).or_insert(next);

        let conditions = if let Node::Filter(filter) = node { filter.conditions() } else { Vec::new() };
        for condition in conditions.iter().filter(|_| number == next) {
            self.cost.columns += u64::from(is_offer_name(&condition.field));
            if condition.operator == FilterOperator::Regex && self.patterns.insert(condition.pattern_text()) {
                self.cost.bytes += PATTERN_BYTES;
            }
        }
        if let Node::Score(score) = node
            && number == next
        {
            self.cost.columns += score.overridden_channels() as u64;
        }

        let bytes = decoded_size(node) as u64 + NODE_BYTES * (1 + conditions.len() as u64);
        self.nodes.insert(node, (number, bytes));
        (number, bytes)
    }
}

impl TenantCatalog {
    /// Returns the tenant's usage of the quota `compiledCells`. O(1).
    pub(crate) fn compiled_cells(&self) -> u64 {
        self.cells_with(&self.index.flows, 0)
    }

    /// Returns the usage of the quota `compiledCells` if the flows cost `flows` and `more_columns` were added.
    pub(crate) fn cells_with(&self, flows: &FlowCost, more_columns: usize) -> u64 {
        let columns = self.index.field_count()
            + self.index.offer_rules.len()
            + self.guardrails.len()
            + self.models.len()
            + more_columns;
        let columns = columns as u64 + flows.columns + self.collections.len() as u64 / COLLECTIONS_PER_COLUMN;
        let rule_targets = (self.offers.len() + self.creatives.len() + self.index.bindings) as u64;
        // The base flow selects all rules.
        self.offers.len() as u64 * columns + rule_targets * flows.selections + self.index.bindings as u64
    }

    /// Recomputes the cost of the published flows. Call this after a flow is published or deleted.
    pub(crate) fn recount_flows(&mut self) {
        // All flows in force can be unrolled: that was checked when they were published.
        self.index.flows = FlowCost::of(self, InForce::now(self), u64::MAX).unwrap_or_default();
    }
}
