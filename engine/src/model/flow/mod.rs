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
use crate::fields::record::{Field, choice, record};
use crate::fields::shape::{Declaration, Member, Shape};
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
        pub draft_config: Value => "draftConfig" = Value::Null,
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

/// The type of a node, with its typed config.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Node {
    /// Selects the candidate offers.
    Inventory(Inventory),
    /// Matches the candidates with creatives.
    MatchCreatives(MatchCreatives),
    /// Loads rows into `customer.*` (or another prefix).
    Enrich(Enrich),
    /// Qualification rules.
    Qualify(Selection),
    /// Contact policies.
    ContactPolicy(Selection),
    /// Scores.
    Score(Box<Score>),
    /// Best first.
    Rank(Rank),
    /// Computed fields.
    Compute(Compute),
    /// Shape of the answer.
    Response(Response),
    /// Conditions that offers must meet.
    Filter(FilterGroup),
    /// Allocates offers to the slots of a request.
    Group(Group),
    /// Some nodes or others.
    Conditional(Conditional),
    /// The nodes of another flow.
    CallFlow(CallFlow),
    /// Values beside each proposition.
    SetProperties(SetProperties),
    /// Aims weighed against each other.
    Optimize(Optimize),
    /// Scores by an expression; a `score` node too.
    ScoreByExpression(Box<ExpressionScore>),
}

/// `{type}` words, for reading and messages.
const NODE_TYPES: &[(&str, Option<u8>)] = &[
    ("inventory", Some(1)),
    ("match_creatives", Some(1)),
    ("enrich", Some(1)),
    ("qualify", Some(1)),
    ("contact_policy", Some(1)),
    ("filter", Some(1)),
    ("conditional", Some(1)),
    ("call_flow", None),
    ("score", Some(2)),
    ("optimize", Some(2)),
    ("rank", Some(2)),
    ("group", Some(2)),
    ("compute", Some(3)),
    ("set_properties", Some(3)),
    ("response", Some(3)),
];

impl Node {
    /// The word on the wire.
    pub fn type_name(&self) -> &'static str {
        match self {
            Node::Inventory(_) => "inventory",
            Node::MatchCreatives(_) => "match_creatives",
            Node::Enrich(_) => "enrich",
            Node::Qualify(_) => "qualify",
            Node::ContactPolicy(_) => "contact_policy",
            Node::Score(_) | Node::ScoreByExpression(_) => "score",
            Node::Rank(_) => "rank",
            Node::Compute(_) => "compute",
            Node::Response(_) => "response",
            Node::Filter(_) => "filter",
            Node::Group(_) => "group",
            Node::Conditional(_) => "conditional",
            Node::CallFlow(_) => "call_flow",
            Node::SetProperties(_) => "set_properties",
            Node::Optimize(_) => "optimize",
        }
    }

    /// The phase its type belongs to; `None` for calls, which belong to any.
    pub fn phase(&self) -> Option<u8> {
        NODE_TYPES.iter().find(|(name, _)| *name == self.type_name()).and_then(|(_, phase)| *phase)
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
        pub config: Value => "config" = Value::map::<&str>([]),
    }
}

impl Field for FlowNode {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let raw = RawNode::read(value, faults)?;
        let node = faults.within("config", |faults| {
            Some(match raw.node_type.as_str() {
                "inventory" => Node::Inventory(Field::read(&raw.config, faults)?),
                "match_creatives" => Node::MatchCreatives(Field::read(&raw.config, faults)?),
                "enrich" => Node::Enrich(Field::read(&raw.config, faults)?),
                "qualify" => Node::Qualify(Field::read(&raw.config, faults)?),
                "contact_policy" => Node::ContactPolicy(Field::read(&raw.config, faults)?),
                "score" if is_by_expression(&raw.config) => {
                    Node::ScoreByExpression(Box::new(Field::read(&raw.config, faults)?))
                }
                "score" => Node::Score(Box::new(Field::read(&raw.config, faults)?)),
                "rank" => Node::Rank(Field::read(&raw.config, faults)?),
                "compute" => Node::Compute(Field::read(&raw.config, faults)?),
                "response" => Node::Response(Field::read(&raw.config, faults)?),
                "filter" => Node::Filter(Field::read(&raw.config, faults)?),
                "group" => Node::Group(Field::read(&raw.config, faults)?),
                "conditional" => Node::Conditional(Field::read(&raw.config, faults)?),
                "call_flow" => Node::CallFlow(Field::read(&raw.config, faults)?),
                "set_properties" => Node::SetProperties(Field::read(&raw.config, faults)?),
                "optimize" => Node::Optimize(Field::read(&raw.config, faults)?),
                _ => return None,
            })
        });
        if !NODE_TYPES.iter().any(|(name, _)| *name == raw.node_type) {
            faults.add_at(
                "type",
                match raw.node_type.as_str() {
                    "extension_point" => "extension_point is refused: flows run no code from outside".to_owned(),
                    other => format!("node type {other:?} is not supported"),
                },
            );
        }
        Some(FlowNode { id: raw.id, phase: raw.phase, position: raw.position, node: node? })
    }

    fn write(&self) -> Value {
        let config = match &self.node {
            Node::Inventory(config) => config.write(),
            Node::MatchCreatives(config) => config.write(),
            Node::Enrich(config) => config.write(),
            Node::Qualify(config) | Node::ContactPolicy(config) => config.write(),
            Node::Score(config) => config.write(),
            Node::Rank(config) => config.write(),
            Node::Compute(config) => config.write(),
            Node::Response(config) => config.write(),
            Node::Filter(config) => config.write(),
            Node::Group(config) => config.write(),
            Node::Conditional(config) => config.write(),
            Node::CallFlow(config) => config.write(),
            Node::SetProperties(config) => config.write(),
            Node::Optimize(config) => config.write(),
            Node::ScoreByExpression(config) => config.write(),
        };
        Value::map([
            ("id", Value::text(&self.id)),
            ("type", Value::text(self.node.type_name())),
            ("phase", Value::Number(f64::from(self.phase))),
            ("position", Value::Number(f64::from(self.position))),
            ("config", config),
        ])
    }

    fn shape() -> Shape {
        fn configs() -> Vec<Shape> {
            vec![
                Inventory::shape(),
                MatchCreatives::shape(),
                Enrich::shape(),
                Selection::shape(),
                Score::shape(),
                ExpressionScore::shape(),
                Rank::shape(),
                Compute::shape(),
                Response::shape(),
                FilterGroup::shape(),
                Group::shape(),
                Conditional::shape(),
                CallFlow::shape(),
                SetProperties::shape(),
                Optimize::shape(),
            ]
        }
        let members = || {
            let types = NODE_TYPES.iter().map(|(name, _)| *name).collect();
            vec![
                Member::required("id", String::shape()),
                Member::required("type", Shape::Words(types)),
                Member::required("phase", Shape::whole(1.0, 3.0)),
                Member::required("position", u32::shape()),
                Member {
                    default: Some(Value::map::<&str>([])),
                    ..Member::required("config", Shape::Either(configs()))
                },
            ]
        };
        let docs = "doc = \" A node of a flow; its type says what its config is.\"";
        Shape::Object(Declaration { path: concat!(module_path!(), "::FlowNode"), docs, members })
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
