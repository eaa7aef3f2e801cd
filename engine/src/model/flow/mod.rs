//! Decision flows: versioned pipelines of nodes.

pub mod branch;
pub mod objective;
pub mod scoring;

use bincode::de::Decoder;
use bincode::error::DecodeError;
use bincode::{Decode, Encode};

use crate::codec::Nesting;
use crate::expr::{Name, Namespace};
use crate::fields::fault::{Faults, QUOTED_BYTES_MAX, abbreviate};
use crate::fields::record::{Field, Record, choice, record};
use crate::fields::shape::Limit::{Items, Key, Range};
use crate::fields::shape::{Declaration, Payload, Shape};
use crate::fields::tagged::tagged;
use crate::limits::{FLOW_NODES_MAX, RANK_CANDIDATES_MAX, SCOPES_MAX};
use crate::model::filter::FilterGroup;
use crate::model::flow::branch::{CallFlow, Conditional};
use crate::model::flow::objective::Optimize;
use crate::model::flow::scoring::{ExpressionMethod, ExpressionScore, Score};
use crate::model::property::SetProperties;
use crate::model::{Ref, Status};
use crate::value::Value;

record! {
    /// A decision flow: the pipeline that selects, scores and ranks offers. It has a draft and published versions.
    pub struct DecisionFlow {
        /// The unique key by which requests refer to the flow.
        pub key: String => "key"; Key,
        /// Display name.
        pub name: String => "name",
        /// Notes for your team. Decisions do not use them.
        pub description: String => "description" = String::new(),
        /// The status of the flow. Publishing makes the flow active.
        pub status: Status => "status" = Status::Draft,
        /// The draft that the next publish releases. Any object can be saved. To be published, it must be a valid
        /// `FlowConfig`.
        pub draft_config: Value as FlowConfig => "draftConfig" = Value::Null,
    }
}

/// A published, immutable version of a flow.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct FlowVersion {
    /// The version number. The first published version is 1.
    pub number: u32,
    /// Time of publication.
    pub published_at: crate::time::Timestamp,
    /// The published configuration.
    pub config: FlowConfig,
    /// The draft that was published, as written except that names are replaced by ids.
    pub source: Value,
}

record! {
    /// The configuration of a decision flow, as written in `draftConfig`.
    pub struct FlowConfig {
        /// The version of the configuration format. It must be 2.
        pub version: u32 => "version"; Range(2.0, 2.0),
        /// Settings of the flow as a whole.
        pub flow_config: FlowSettings => "flowConfig" = FlowSettings::default(),
        /// The steps of the flow. They run in order of `position`.
        pub nodes: Vec<FlowNode> => "nodes"; Items(1, FLOW_NODES_MAX),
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
        /// An experiment that measures the flow's effect against a holdout group.
        pub experiment: Option<Experiment> => "experiment" = None,
    }
}

record! {
    /// An experiment that holds out a fixed share of customers as a control group.
    pub struct Experiment {
        /// Turns the experiment on. While it is off, no customer is held out.
        pub enabled: bool => "enabled" = false,
        /// The key under which results are reported. Default: the flow's key.
        pub key: Option<String> => "key" = None; Key,
        /// The percentage of customers who are held out, from 0 to 100.
        pub holdout_percent: f64 => "holdoutPercent" = 0.0; Range(0.0, 100.0),
        /// The treatment of held-out customers: no general offers (`no_offers`), or offers ranked by priority alone
        /// (`priority_only`).
        pub control_group_action: ControlGroupAction => "controlGroupAction" = ControlGroupAction::NoOffers,
        /// The number of days in which outcomes count after an offer was first proposed or withheld.
        pub window_days: u32 => "windowDays" = 30; Range(1.0, 365.0),
    }
}

choice! {
    /// The treatment of held-out customers.
    pub enum ControlGroupAction {
        /// Held-out customers get no general offers.
        NoOffers => "no_offers",
        /// Held-out customers get the offers that pass the same filters, ranked by priority only.
        PriorityOnly => "priority_only",
    }
}

/// A step of a decision flow, with its typed config.
#[derive(Clone, Debug, PartialEq, Encode)]
pub struct FlowNode {
    /// The node's id, unique in the flow.
    pub id: String,
    /// The phase in which this step of the flow runs: 1 narrows the candidates, 2 scores and ranks them, 3 builds the response.
    pub phase: u8,
    /// The node's place in the order of execution.
    pub position: u32,
    /// The node's type and config.
    pub node: Node,
}

/// Decodes like the derived implementation, but limits the nesting so that a peer cannot overflow the stack.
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
}

impl NodeType {
    /// Returns the phase that the type belongs to, or `None` for `call_flow`, which fits any phase.
    pub fn phase(self) -> Option<u8> {
        use NodeType as T;
        match self {
            T::Inventory | T::MatchCreatives | T::Enrich => Some(1),
            T::Qualify | T::ContactPolicy | T::Filter | T::Conditional => Some(1),
            T::Score | T::Optimize | T::Rank | T::Group => Some(2),
            T::Compute | T::SetProperties | T::Response => Some(3),
            T::CallFlow => None,
        }
    }
}

record! {
    /// A step of a decision flow. Its `type` determines the fields of `config`.
    pub struct RawNode {
        /// A name of your choice for the node, unique in the flow.
        pub id: String => "id"; Key,
        /// The type of node.
        pub node_type: String => "type",
        /// The phase in which the node runs: 1 narrows the candidates, 2 scores and ranks them, 3 builds the response.
        /// Each type but `call_flow` belongs to one phase.
        pub phase: u8 => "phase"; Range(1.0, 3.0),
        /// The node's place in the flow, or in its branch. Lower positions run first. Positions must be unique and do not
        /// restart in each phase: the `inventory` node has the lowest, and a later phase has higher ones.
        pub position: u32 => "position",
        /// The settings of the node.
        pub config: Value as Node => "config" = Value::map::<&str>([]),
    }
}

impl Field for FlowNode {
    fn read(value: &Value, faults: &mut Faults) -> Option<Self> {
        let raw = RawNode::read(value, faults)?;
        let Some(kind) = NodeType::parse(&raw.node_type) else {
            let message = match raw.node_type.as_str() {
                "extension_point" => {
                    "extension_point is not supported, because flows do not run external code; remove the node"
                        .to_owned()
                }
                other => {
                    let types: Vec<&str> = NodeType::ALL.iter().map(|kind| kind.as_str()).collect();
                    let name = abbreviate(other, QUOTED_BYTES_MAX);
                    format!("node type {name:?} is not supported; use one of {}", types.join(", "))
                }
            };
            faults.add_at("type", message);
            return None;
        };
        let node = faults.within("config", |faults| Node::read(kind, &raw.config, faults))?;
        Some(FlowNode { id: raw.id, phase: raw.phase, position: raw.position, node })
    }

    fn write(&self) -> Value {
        let id = self.id.clone();
        let node_type = self.node.type_name().to_owned();
        RawNode { id, node_type, phase: self.phase, position: self.position, config: self.node.write() }.write()
    }

    fn shape() -> Shape {
        let members = || {
            let mut members = (RawNode::declaration().members)();
            for member in &mut members {
                let Some(Payload::Tagged { variants, .. }) = &mut member.payload else { continue };
                for (variant, kind) in variants.iter_mut().zip(NodeType::ALL) {
                    variant.narrows = kind.phase().map(|phase| ("phase", Range(phase.into(), phase.into())));
                }
            }
            members
        };
        Shape::Object(Declaration { path: concat!(module_path!(), "::FlowNode"), members, ..RawNode::declaration() })
    }
}

fn is_by_expression(config: &Value) -> bool {
    let method = config.as_map().and_then(|members| members.get("method")).and_then(Value::as_text);
    method == Some(ExpressionMethod::Expression.as_str())
}

record! {
    /// The settings of an `inventory` node.
    pub struct Inventory {
        /// The candidate offers: `all` offers, those of certain categories (`category`), or a fixed list
        /// (`manual`).
        pub scope: InventoryScope => "scope" = InventoryScope::All,
        /// With the scope `category`, the categories whose offers are candidates, by id or name.
        pub category_ids: Vec<Ref> => "categoryIds" = Vec::new(),
        /// With the scope `category`, the sub-categories whose offers are candidates, by id or name.
        pub sub_category_ids: Vec<Ref> => "subCategoryIds" = Vec::new(),
        /// With the scope `manual`, the candidate offers, by id or name.
        pub offer_ids: Vec<Ref> => "offerIds" = Vec::new(),
        /// The statuses of the candidate offers. It must be `["active"]`.
        pub include_statuses: Vec<Status> => "includeStatuses" = vec![Status::Active]; Items(1, 1),
    }
}

choice! {
    /// The way an inventory selects offers.
    pub enum InventoryScope {
        /// Every general offer.
        All => "all",
        /// Offers in the given categories or sub-categories.
        Category => "category",
        /// The offers listed in `offerIds`.
        Manual => "manual",
    }
}

record! {
    /// The settings of a `match_creatives` node.
    pub struct MatchCreatives {
        /// Removes offers that have no matching creative.
        pub require_creative: bool => "requireCreative" = true,
        /// The creatives that match a placement. `exact` takes only those made for it. `any` falls back to those made for
        /// no placement. `none` takes all on the channel.
        pub placement_match_mode: PlacementMatchMode => "placementMatchMode" = PlacementMatchMode::Any,
    }
}

choice! {
    /// The rule for matching a creative's placement with the slot's.
    pub enum PlacementMatchMode {
        /// Only creatives for the slot's placement match.
        Exact => "exact",
        /// Creatives for the slot's placement match. If there are none, creatives without a placement match.
        Any => "any",
        /// All creatives on the channel match.
        None => "none",
    }
}

record! {
    /// The settings of an `enrich` node.
    pub struct Enrich {
        /// The schemas to load a row from, in order.
        pub sources: Vec<EnrichSource> => "sources"; Items(1, SCOPES_MAX),
    }
}

record! {
    /// A schema that an `enrich` node loads a row from.
    pub struct EnrichSource {
        /// The schema, by id or name.
        pub schema_id: Ref => "schemaId",
        /// For a customer schema, its unique column. For a reference schema, the attribute whose value identifies the
        /// row, such as `customer.store`.
        pub lookup_key: String => "lookupKey",
        /// The columns to load. Leave it empty to load all columns.
        pub fields: Vec<String> => "fields" = Vec::new(),
        /// The prefix under which expressions read the columns. With `store`, the column `region` is `store.region`.
        pub prefix: String => "prefix" = "customer".to_owned(),
    }
}

impl EnrichSource {
    /// Returns the attribute whose value identifies the row of a reference schema. A name without a prefix is a
    /// customer attribute, as in rule conditions.
    pub fn key_name(&self) -> Name {
        Name::from(self.lookup_key.as_str()).or_in(Namespace::Customer)
    }
}

record! {
    /// The settings of a `qualify` or `contact_policy` node.
    pub struct Selection {
        /// The rules or policies to apply: `all` active ones, or only the `selected` ones.
        pub mode: SelectionMode => "mode" = SelectionMode::All,
        /// With the mode `selected`, the rules or policies to apply, by id or name.
        pub ids: Vec<Ref> => "ids" = Vec::new(),
    }
}

choice! {
    /// The choice of rules or policies that a node applies.
    pub enum SelectionMode {
        /// All active rules or policies.
        All => "all",
        /// Only the rules or policies listed in `ids`.
        Selected => "selected",
    }
}

record! {
    /// The settings of a `rank` node.
    pub struct Rank {
        /// The ranking method. The only one is `topN`, which keeps the offers with the highest scores.
        pub method: RankMethod => "method" = RankMethod::TopN,
        /// The maximum number of offers to keep, from 1 to 1,000. A smaller `limit` in the request takes precedence.
        pub max_candidates: u32 => "maxCandidates" = 50; Range(1.0, RANK_CANDIDATES_MAX.into()),
    }
}

choice! {
    /// Ranking methods.
    pub enum RankMethod {
        /// Keeps the offers with the highest scores.
        TopN => "topN",
    }
}

record! {
    /// The settings of a `group` node.
    pub struct Group {
        /// `greedy` gives each slot in turn the best remaining offer. `optimal` maximizes the total score of all slots.
        pub arbitration: Arbitration => "arbitration" = Arbitration::Greedy,
    }
}

choice! {
    /// The method that assigns offers to slots.
    pub enum Arbitration {
        /// Gives each slot in turn the best remaining offer.
        Greedy => "greedy",
        /// Maximizes the total score of all slots.
        Optimal => "optimal",
    }
}

record! {
    /// The settings of a `compute` node.
    pub struct Compute {
        /// The computed fields to evaluate. Leave it empty for all computed fields of each offer's category.
        pub fields: Vec<String> => "fields" = Vec::new(),
    }
}

record! {
    /// The settings of a `response` node.
    pub struct Response {
        /// `standard` returns all details of each offer. `compact` returns only ids, scores and ranks.
        pub response_format: ResponseFormat => "responseFormat" = ResponseFormat::Standard,
    }
}

choice! {
    /// The level of detail of a response.
    pub enum ResponseFormat {
        /// All details of each offer.
        Standard => "standard",
        /// Only ids, scores and ranks.
        Compact => "compact",
    }
}
