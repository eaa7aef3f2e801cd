//! Decision flows: versioned pipelines of nodes.

pub mod branch;
pub mod objective;
pub mod scoring;

use bincode::de::Decoder;
use bincode::error::DecodeError;
use bincode::{Decode, Encode};

use crate::codec::Nesting;
use crate::expr::{Name, Namespace};
use crate::fields::fault::Faults;
use crate::fields::record::{Field, Record, choice, record};
use crate::fields::shape::{Declaration, Payload, Shape};
use crate::fields::tagged::tagged;
use crate::model::filter::FilterGroup;
use crate::model::flow::branch::{CallFlow, Conditional};
use crate::model::flow::objective::Optimize;
use crate::model::flow::scoring::{ExpressionMethod, ExpressionScore, Score};
use crate::model::property::SetProperties;
use crate::model::{Ref, Status};
use crate::value::Value;

record! {
    /// A flow: a draft, and the versions published from it.
    pub struct DecisionFlow {
        /// The key that requests use; unique in the tenant.
        pub key: String => "key",
        /// Display name.
        pub name: String => "name",
        /// Free text.
        pub description: String => "description" = String::new(),
        /// Publishing makes it active.
        pub status: Status => "status" = Status::Draft,
        /// The draft that the next publish releases. Its structure is checked at publish; on write, only its JSON shape is checked.
        pub draft_config: Value as FlowConfig => "draftConfig" = Value::Null,
    }
}

/// A published, immutable version of a flow.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct FlowVersion {
    /// Counts publishes from 1.
    pub number: u32,
    /// Time of publication.
    pub published_at: crate::time::Timestamp,
    /// The published configuration.
    pub config: FlowConfig,
    /// The draft it came from, as written, with ids for names.
    pub source: Value,
}

record! {
    /// The shape of `draftConfig`, format 2.
    pub struct FlowConfig {
        /// Format; 2.
        pub version: u32 => "version",
        /// Settings of the flow as a whole.
        pub flow_config: FlowSettings => "flowConfig" = FlowSettings::default(),
        /// The pipeline, by phase and position.
        pub nodes: Vec<FlowNode> => "nodes",
    }
}

impl FlowConfig {
    /// Describes `draftConfig`.
    fn payload() -> Payload {
        Payload::Draft(Self::shape())
    }
}

record! {
    /// Settings of a flow as a whole.
    #[derive(Default)]
    pub struct FlowSettings {
        /// Holdout.
        pub experiment: Option<Experiment> => "experiment" = None,
    }
}

record! {
    /// Withholds offers from a stable share of customers.
    pub struct Experiment {
        /// Off: everybody is treated.
        pub enabled: bool => "enabled" = false,
        /// Name of the experiment; default the flow's key.
        pub key: Option<String> => "key" = None,
        /// Share held out, 0–100.
        pub holdout_percent: f64 => "holdoutPercent" = 0.0,
        /// The treatment of held-out customers.
        pub control_group_action: ControlGroupAction => "controlGroupAction" = ControlGroupAction::NoOffers,
        /// Days in which outcomes count, > 0.
        pub window_days: u32 => "windowDays" = 30,
    }
}

choice! {
    /// The treatment of held-out customers.
    pub enum ControlGroupAction {
        /// No general offers.
        NoOffers => "no_offers",
        /// The same filters, ranked by priority only.
        PriorityOnly => "priority_only",
    }
}

/// A node of a pipeline: `{id, type, phase, position, config}` with the config its type calls for.
#[derive(Clone, Debug, PartialEq, Encode)]
pub struct FlowNode {
    /// Unique in the flow.
    pub id: String,
    /// 1 narrow, 2 rank, 3 answer.
    pub phase: u8,
    /// Order in the flow.
    pub position: u32,
    /// The node's type and config.
    pub node: Node,
}

/// As if derived, but for the levels counted: nodes hold nodes, and what a peer sends must not take the whole stack.
impl<Context> Decode<Context> for FlowNode {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let _level = Nesting::enter()?;
        Ok(FlowNode {
            id: Decode::decode(decoder)?,
            phase: Decode::decode(decoder)?,
            position: Decode::decode(decoder)?,
            node: Decode::decode(decoder)?,
        })
    }
}

bincode::impl_borrow_decode!(FlowNode);

tagged! {
    /// The type of a flow node.
    pub enum NodeType => "type";

    /// The typed `config` of a flow node.
    pub enum Node {
        /// Selects the candidate offers.
        Inventory(Inventory) => "inventory",
        /// Finds a creative for each candidate offer.
        MatchCreatives(MatchCreatives) => "match_creatives",
        /// Loads schema rows, so that rules and expressions can read their columns.
        Enrich(Enrich) => "enrich",
        /// Applies qualification rules.
        Qualify(Selection) => "qualify",
        /// Applies contact policies.
        ContactPolicy(Selection) => "contact_policy",
        /// Scores the candidate offers by a built-in method or by an expression.
        Score(Box<Score>) => "score" or ScoreByExpression(Box<ExpressionScore>) if is_by_expression,
        /// Sorts the offers by score and keeps the best.
        Rank(Rank) => "rank",
        /// Evaluates the computed fields of the returned offers.
        Compute(Compute) => "compute",
        /// Sets the level of detail of the response.
        Response(Response) => "response",
        /// Removes the offers that do not meet its conditions.
        Filter(FilterGroup) => "filter",
        /// Assigns offers to the slots of a request.
        Group(Group) => "group",
        /// Runs different nodes depending on the customer and the request.
        Conditional(Conditional) => "conditional",
        /// Runs the nodes of another flow.
        CallFlow(CallFlow) => "call_flow",
        /// Adds computed values to each returned offer.
        SetProperties(SetProperties) => "set_properties",
        /// Replaces the score with a weighted sum of several objectives.
        Optimize(Optimize) => "optimize",
    }
}

impl Node {
    /// Returns the node's type word, such as `match_creatives`.
    pub fn type_name(&self) -> &'static str {
        self.kind().as_str()
    }

    /// Returns the phase that the node's type belongs to, or `None` for `call_flow`, which fits any phase.
    pub fn phase(&self) -> Option<u8> {
        use NodeType as T;
        match self.kind() {
            T::Inventory | T::MatchCreatives | T::Enrich => Some(1),
            T::Qualify | T::ContactPolicy | T::Filter | T::Conditional => Some(1),
            T::Score | T::Optimize | T::Rank | T::Group => Some(2),
            T::Compute | T::SetProperties | T::Response => Some(3),
            T::CallFlow => None,
        }
    }
}

record! {
    /// The members of a node before its config is read by type.
    pub struct RawNode {
        /// Unique in the flow.
        pub id: String => "id",
        /// Type word.
        pub node_type: String => "type",
        /// 1, 2 or 3.
        pub phase: u8 => "phase",
        /// Order in the flow.
        pub position: u32 => "position",
        /// By type.
        pub config: Value as Node => "config" = Value::map::<&str>([]),
    }
}

impl Field for FlowNode {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let raw = RawNode::read(value, faults)?;
        let Some(kind) = NodeType::parse(&raw.node_type) else {
            let message = match raw.node_type.as_str() {
                "extension_point" => "extension_point is refused: flows run no code from outside".to_owned(),
                other => format!("node type {other:?} is not supported"),
            };
            faults.add_at("type", message);
            return None;
        };
        let node = faults.within("config", |faults| Node::read(kind, &raw.config, faults))?;
        Some(FlowNode { id: raw.id, phase: raw.phase, position: raw.position, node })
    }

    fn write(&self) -> Value {
        let (id, node_type) = (self.id.clone(), self.node.type_name().to_owned());
        RawNode { id, node_type, phase: self.phase, position: self.position, config: self.node.write() }.write()
    }

    fn shape() -> Shape {
        Shape::Object(Declaration { path: concat!(module_path!(), "::FlowNode"), ..RawNode::declaration() })
    }
}

fn is_by_expression(config: &Value) -> bool {
    let method = config.as_map().and_then(|members| members.get("method")).and_then(Value::as_text);
    method == Some(ExpressionMethod::Expression.as_str())
}

record! {
    /// Selects the candidate offers.
    pub struct Inventory {
        /// The way candidates are selected.
        pub scope: InventoryScope => "scope" = InventoryScope::All,
        /// For `category`.
        pub category_ids: Vec<Ref> => "categoryIds" = Vec::new(),
        /// For `category`.
        pub sub_category_ids: Vec<Ref> => "subCategoryIds" = Vec::new(),
        /// For `manual`.
        pub offer_ids: Vec<Ref> => "offerIds" = Vec::new(),
        /// Only active ones, outside simulate.
        pub include_statuses: Vec<Status> => "includeStatuses" = vec![Status::Active],
    }
}

choice! {
    /// The way an inventory selects offers.
    pub enum InventoryScope {
        /// Every general offer.
        All => "all",
        /// Offers in the given categories or sub-categories.
        Category => "category",
        /// Named ones.
        Manual => "manual",
    }
}

record! {
    /// Finds the offers that have content for the request.
    pub struct MatchCreatives {
        /// Drop offers that have none.
        pub require_creative: bool => "requireCreative" = true,
        /// The rule for matching placements.
        pub placement_match_mode: PlacementMatchMode => "placementMatchMode" = PlacementMatchMode::Any,
    }
}

choice! {
    /// The rule for matching a creative's placement with the slot's.
    pub enum PlacementMatchMode {
        /// The same placement.
        Exact => "exact",
        /// The same placement, else one for any placement of the channel.
        Any => "any",
        /// Placements are not looked at.
        None => "none",
    }
}

record! {
    /// Loads rows.
    pub struct Enrich {
        /// From where.
        pub sources: Vec<EnrichSource> => "sources",
    }
}

record! {
    /// One schema to load from.
    pub struct EnrichSource {
        /// The schema.
        pub schema_id: Ref => "schemaId",
        /// Its unique column (customer schemas), or the attribute whose value names the row (reference schemas).
        pub lookup_key: String => "lookupKey",
        /// Columns; empty = all.
        pub fields: Vec<String> => "fields" = Vec::new(),
        /// Namespace they appear under.
        pub prefix: String => "prefix" = "customer".to_owned(),
    }
}

impl EnrichSource {
    /// Returns the attribute whose value identifies the row of a reference schema. A bare name is a customer attribute, as in rule conditions.
    pub fn key_name(&self) -> Name {
        let name = Name::from(self.lookup_key.as_str());
        match name.namespace {
            Namespace::Bare => Name { namespace: Namespace::Customer, ..name },
            Namespace::Offer
            | Namespace::Customer
            | Namespace::Attributes
            | Namespace::Context
            | Namespace::Metric
            | Namespace::Other(_) => name,
        }
    }
}

record! {
    /// All rules (or policies), or some.
    pub struct Selection {
        /// Selects all, or only the listed ones.
        pub mode: SelectionMode => "mode" = SelectionMode::All,
        /// For `selected`.
        pub ids: Vec<Ref> => "ids" = Vec::new(),
    }
}

choice! {
    /// The rules that a node uses: all, or named ones.
    pub enum SelectionMode {
        /// All active ones.
        All => "all",
        /// Only those listed in `ids`.
        Selected => "selected",
    }
}

record! {
    /// Best first.
    pub struct Rank {
        /// The one method.
        pub method: RankMethod => "method" = RankMethod::TopN,
        /// Maximum number of candidates kept, 1–1,000; the smaller of this and `limit` applies.
        pub max_candidates: u32 => "maxCandidates" = 50,
    }
}

choice! {
    /// Ranking methods.
    pub enum RankMethod {
        /// The n best by score.
        TopN => "topN",
    }
}

record! {
    /// Allocates offers to the slots of a request.
    pub struct Group {
        /// The method that assigns offers to slots.
        pub arbitration: Arbitration => "arbitration" = Arbitration::Greedy,
    }
}

choice! {
    /// The method that assigns offers to slots.
    pub enum Arbitration {
        /// Slot by slot, each the best that is left.
        Greedy => "greedy",
        /// So that the scores of all slots together are highest.
        Optimal => "optimal",
    }
}

record! {
    /// Evaluates computed fields of returned offers.
    pub struct Compute {
        /// The fields to evaluate; empty = all computed fields of each offer's category.
        pub fields: Vec<String> => "fields" = Vec::new(),
    }
}

record! {
    /// Shape of the answer.
    pub struct Response {
        /// The level of detail.
        pub response_format: ResponseFormat => "responseFormat" = ResponseFormat::Standard,
    }
}

choice! {
    /// The level of detail of a response.
    pub enum ResponseFormat {
        /// Everything.
        Standard => "standard",
        /// Ids, scores and ranks only.
        Compact => "compact",
    }
}
