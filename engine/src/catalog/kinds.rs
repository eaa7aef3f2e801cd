//! The table of entity kinds. One row declares a kind everywhere: its variant of [`EntityKind`], its words, its table
//! in a tenant's catalog, its stored record and its arm in `for_kind!`. docs/recipes.md explains how to add a row.

use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::catalog::tables::table::TableKey;
use crate::fields::record::{Field, choice};
use crate::keys;
use crate::model::{self, Entity};
use crate::value::Value;

/// Declares the entity kinds. A row has this form:
///
/// ```text
/// Variant(module::Body, KeyType) in table: "path-segment", "noun", "id_prefix";
/// ```
macro_rules! entity_kinds {
    ($(
        $(#[$doc:meta])*
        $variant:ident($module:ident::$body:ident, $key:ident) in $table:ident: $path:literal, $noun:literal, $prefix:literal;
    )+) => {
        choice! {
            /// Kinds of authored entities, by the path segment of their collection.
            pub enum EntityKind { $($(#[$doc])* $variant => $path,)+ }
        }

        impl EntityKind {
            /// Returns the noun for one entity of this kind, for use in a sentence.
            pub fn noun(self) -> &'static str {
                match self { $(EntityKind::$variant => $noun,)+ }
            }

            /// Returns the prefix of generated ids of this kind.
            pub fn id_prefix(self) -> &'static str {
                match self { $(EntityKind::$variant => $prefix,)+ }
            }
        }

        /// An entity of any kind, as snapshots and the history store it.
        #[derive(Clone, Debug, PartialEq, Encode, Decode)]
        pub(crate) enum AnyEntity {
            $($variant(Arc<Entity<keys::$key, model::$module::$body>>),)+
        }

        impl AnyEntity {
            pub(crate) fn kind(&self) -> EntityKind {
                match self { $(AnyEntity::$variant(_) => EntityKind::$variant,)+ }
            }

            pub(crate) fn name(&self) -> &str {
                match self { $(AnyEntity::$variant(row) => &row.body.name,)+ }
            }

            pub(crate) fn status(&self) -> crate::model::Status {
                match self { $(AnyEntity::$variant(row) => crate::catalog::tenant::Stored::status(&row.body),)+ }
            }

            pub(crate) fn revision(&self) -> keys::Revision {
                match self { $(AnyEntity::$variant(row) => row.revision,)+ }
            }

            /// Returns the authored fields as an object.
            pub(crate) fn fields(&self) -> Value {
                match self { $(AnyEntity::$variant(row) => row.body.write(),)+ }
            }

            pub(crate) fn has_same_body(&self, other: &AnyEntity) -> bool {
                match (self, other) {
                    $((AnyEntity::$variant(one), AnyEntity::$variant(other)) => one.body == other.body,)+
                    _ => false,
                }
            }
        }

        $(impl TableKey for keys::$key {
            fn from_index(index: u32) -> Option<Self> {
                // The largest number is kept free: it stands for "none" in several kinds.
                index.try_into().ok().map(Self).filter(|key| *key != Self(!0))
            }

            fn index(self) -> u32 {
                u32::from(self.0)
            }
        })+

        /// Evaluates an expression with a type name bound to the body type of a kind:
        /// `for_kind!(kind, Body => Body::table(tenant).len())`.
        macro_rules! for_kind {
            ($kind:expr, $alias:ident => $expression:expr) => {
                match $kind {
                    $(crate::catalog::kinds::EntityKind::$variant => {
                        type $alias = crate::model::$module::$body;
                        $expression
                    })+
                }
            };
        }

        /// Calls the macro `$declare` with one `Variant in table: KeyType => Body;` for each kind.
        macro_rules! with_tables {
            ($declare:ident) => {
                $declare! { $($variant in $table: crate::keys::$key => crate::model::$module::$body;)+ }
            };
        }
    };
}

// Add new kinds at the end: a kind is stored as its position, and a deletion removes dependents in reverse order.
entity_kinds! {
    /// A category.
    Category(category::Category, CategoryKey) in categories: "categories", "category", "cat_";
    /// A sub-category.
    SubCategory(category::SubCategory, SubCategoryKey) in sub_categories: "sub-categories", "sub-category", "sub_";
    /// An offer.
    Offer(offer::Offer, OfferKey) in offers: "offers", "offer", "offer_";
    /// A creative.
    Creative(creative::Creative, CreativeKey) in creatives: "creatives", "creative", "crt_";
    /// A channel.
    Channel(channel::Channel, ChannelKey) in channels: "channels", "channel", "chn_";
    /// A placement.
    Placement(placement::Placement, PlacementKey) in placements: "placements", "placement", "plc_";
    /// A collection.
    Collection(collection::Collection, CollectionKey) in collections: "collections", "collection", "col_";
    /// An activity.
    Activity(activity::Activity, ActivityKey) in activities: "activities", "activity", "act_";
    /// A qualification rule.
    Rule(rule::QualificationRule, RuleKey) in rules: "qualification-rules", "qualification rule", "rule_";
    /// A contact policy.
    Policy(policy::ContactPolicy, PolicyKey) in policies: "contact-policies", "contact policy", "pol_";
    /// A schema.
    Schema(schema::Schema, SchemaKey) in schemas: "schemas", "schema", "sch_";
    /// A decision flow.
    Flow(flow::DecisionFlow, FlowKey) in flows: "decision-flows", "decision flow", "flow_";
    /// A guardrail.
    Guardrail(guardrail::Guardrail, GuardrailKey) in guardrails: "guardrails", "guardrail", "grd_";
    /// A behavioral metric.
    Metric(metric::BehavioralMetric, MetricKey) in metrics: "behavioral-metrics", "behavioral metric", "met_";
    /// A model that estimates propensity or uplift.
    Model(algorithm::AlgorithmModel, ModelKey) in models: "algorithm-models", "algorithm model", "mdl_";
    /// A website that calls without an API key.
    Site(site::Site, SiteRowKey) in sites: "sites", "site", "site_";
    /// The promotion codes of an offer.
    CodePool(code_pool::CodePool, PoolKey) in code_pools: "code-pools", "code pool", "pool_";
}
pub(crate) use {for_kind, with_tables};

impl EntityKind {
    /// The order of an import: every kind comes after the kinds that it may reference.
    pub const REFERRED_FIRST: [EntityKind; EntityKind::ALL.len()] = [
        EntityKind::Channel,
        EntityKind::Placement,
        EntityKind::Metric,
        EntityKind::Category,
        EntityKind::SubCategory,
        EntityKind::Model,
        EntityKind::Schema,
        EntityKind::Offer,
        EntityKind::CodePool,
        EntityKind::Creative,
        EntityKind::Collection,
        EntityKind::Rule,
        EntityKind::Policy,
        EntityKind::Guardrail,
        EntityKind::Flow,
        EntityKind::Activity,
        EntityKind::Site,
    ];

    /// Returns the position of this kind in [`EntityKind::REFERRED_FIRST`].
    pub fn place(self) -> usize {
        let place = EntityKind::REFERRED_FIRST.iter().position(|kind| *kind == self);
        place.expect("every kind has its place")
    }
}
