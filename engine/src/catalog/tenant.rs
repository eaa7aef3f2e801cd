//! One tenant's catalog: its entity tables, and lookups in them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bincode::{Decode, Encode};
use immutable_chunkmap::map::Map;

use crate::catalog::api_key::{ApiKey, ApiKeys};
use crate::catalog::caps::CapDefinition;
use crate::catalog::change_sets::{ChangeSet, Transaction};
use crate::catalog::kinds::{AnyEntity, EntityKind, with_tables};
use crate::catalog::outcomes::Outcomes;
use crate::catalog::tables::addresses::LastChannels;
use crate::catalog::tables::by_key::ByKey;
use crate::catalog::tables::code_list::CodeList;
use crate::catalog::tables::history::History;
use crate::catalog::tables::index::Index;
use crate::catalog::tables::reference::ReferenceTable;
use crate::catalog::tables::renames::Renames;
use crate::catalog::tables::table::{SharedSet, Table, TableKey};
use crate::catalog::tables::trail::Trail;
use crate::catalog::write::codes::StagedCodes;
use crate::catalog::write::model_files::ModelFiles;
use crate::catalog::write::restarts::DroppedCount;
use crate::keys::{
    ActivityKey, CategoryKey, ChannelKey, CreativeKey, FlowKey, ModelKey, OfferKey, PlacementKey, PolicyKey, PoolKey,
    Revision, RuleKey, SchemaKey, SiteRowKey,
};
use crate::model::activity::Activity;
use crate::model::algorithm::AlgorithmModel;
use crate::model::creative::Creative;
use crate::model::flow::{DecisionFlow, FlowVersion};
use crate::model::placement::Placement;
use crate::model::policy::PolicyConfig;
use crate::model::rule::{QualificationRule, RuleConfig};
use crate::model::settings::Settings;
use crate::model::settings::quotas::Quotas;
use crate::model::site::Site;
use crate::model::{Entity, Status};
use crate::primitives::score::LargestValues;
use crate::time::Timestamp;

/// An entity that refers to an offer and is compiled with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OfferUser {
    /// A creative of the offer.
    Creative(CreativeKey),
    /// A rule that is scoped to the offer.
    Rule(RuleKey),
}

/// Connects the authored fields (the body) of an entity kind to the tenant's table of that kind. The macro
/// `tenant_catalog!` generates every implementation.
pub(crate) trait Stored: Sized + Send + Sync + 'static {
    /// The key type of this kind.
    type Key: TableKey + Send + Sync;
    /// The kind that has this body.
    const KIND: EntityKind;

    /// Returns the tenant's table of this kind.
    fn table(tenant: &TenantCatalog) -> &Table<Self::Key, Self>;

    /// Returns the tenant's table of this kind, for writing.
    fn table_mut(tenant: &mut TenantCatalog) -> &mut Table<Self::Key, Self>;

    /// Wraps an entity of this kind as an [`AnyEntity`].
    fn to_any(row: &Arc<Entity<Self::Key, Self>>) -> AnyEntity;

    /// Returns the wrapped entity, if it is of this kind.
    fn from_any(any: &AnyEntity) -> Option<Arc<Entity<Self::Key, Self>>>;

    /// Returns the name by which the entity can be referenced, besides its id.
    fn name(&self) -> &str;

    /// Returns the entity's lifecycle status.
    fn status(&self) -> Status;
}

/// Declares [`TenantCatalog`] with one table, accessor and implementation of [`Stored`] for each entity kind.
macro_rules! tenant_catalog {
    ($($variant:ident in $table:ident: $key:ty => $body:ty;)+) => {
        /// Everything one tenant has authored. A clone shares the bodies, and all tables that grow with the offers.
        #[derive(Clone, Debug, Default)]
        pub struct TenantCatalog {
            $(pub(crate) $table: Table<$key, $body>,)+
            pub(crate) rule_configs: ByKey<RuleKey, Arc<RuleConfig>>,
            pub(crate) policy_configs: BTreeMap<PolicyKey, Arc<PolicyConfig>>,
            pub(crate) flow_versions: BTreeMap<FlowKey, Vec<Arc<FlowVersion>>>,
            pub(crate) caps: ByKey<OfferKey, Arc<[CapDefinition]>>,
            /// The rows of each reference schema that has rows.
            pub(crate) reference: BTreeMap<SchemaKey, ReferenceTable>,
            pub(crate) model_files: ModelFiles,
            pub(crate) code_lists: BTreeMap<PoolKey, Arc<CodeList>>,
            /// The uploaded lists of codes that are not in their pools yet, by hash.
            pub(crate) staged_codes: BTreeMap<String, StagedCodes>,
            pub(crate) state: TenantState,
            pub(crate) index: Index,
            pub(crate) history: History,
            pub(crate) trail: Trail,
            pub(crate) change_sets: Map<String, Arc<ChangeSet>, 32>,
            /// The time and id of each scheduled change set. Derived from `change_sets`.
            pub(crate) schedule: BTreeSet<(Timestamp, String)>,
            /// The id and kind number of each entity whose deletion has discarded counts, consent or an exclusion.
            /// An older export cannot bring it back.
            pub(crate) final_ids: SharedSet<(String, u32)>,
            pub(crate) renames: Renames,
            pub(crate) last_channels: LastChannels,
            /// The subjects of all removed caps and metrics.
            pub(crate) dropped_counts: SharedSet<DroppedCount>,
            /// The open transactions: at most one in each of four lanes.
            pub(crate) transactions: Vec<Arc<Transaction>>,
        }

        impl TenantCatalog {$(
            #[doc = concat!("Returns the table of all [`EntityKind::", stringify!($variant), "`] entities.")]
            pub fn $table(&self) -> &Table<$key, $body> {
                &self.$table
            }
        )+}

        $(impl Stored for $body {
            type Key = $key;
            const KIND: EntityKind = EntityKind::$variant;

            fn table(tenant: &TenantCatalog) -> &Table<$key, Self> {
                &tenant.$table
            }

            fn table_mut(tenant: &mut TenantCatalog) -> &mut Table<$key, Self> {
                &mut tenant.$table
            }

            fn to_any(row: &Arc<Entity<$key, Self>>) -> AnyEntity {
                AnyEntity::$variant(Arc::clone(row))
            }

            fn from_any(any: &AnyEntity) -> Option<Arc<Entity<$key, Self>>> {
                if let AnyEntity::$variant(row) = any { Some(Arc::clone(row)) } else { None }
            }

            fn name(&self) -> &str {
                &self.name
            }

            fn status(&self) -> Status {
                self.status
            }
        })+
    };
}
with_tables!(tenant_catalog);

/// A tenant's state outside its tables.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(crate) struct TenantState {
    pub(crate) created_at: Timestamp,
    pub(crate) revision: Revision,
    /// The revision of the last change that did more than upload a model file, or draft, approve or schedule a change set.
    pub(crate) content_revision: Revision,
    /// The revision of the last publication that took several commands.
    pub(crate) stepped_revision: Revision,
    pub(crate) next_cap: u32,
    /// A counter that rises whenever codes are drafted or added to a pool. An older check for duplicates is then void.
    pub(crate) code_generation: u64,
    pub(crate) settings: Settings,
    pub(crate) quotas: Quotas,
    /// Profiles may have dropped their history before this time, under a lower `historySeconds`.
    pub(crate) history_from: Timestamp,
    /// True if the time zone, the customers' zones or the start of the week have changed while the tenant had offers.
    pub(crate) has_shifted_periods: bool,
    pub(crate) settings_revision: Revision,
    pub(crate) settings_updated_at: Timestamp,
    pub(crate) outcomes: Outcomes,
    pub(crate) api_keys: ApiKeys,
    /// For each slug (a category's name in the form used in ids), the number of category ids derived from it.
    pub(crate) category_slugs: BTreeMap<String, u32>,
}

impl TenantCatalog {
    /// Returns true if a customer's calendar periods can have shifted, so that the counter of a cap may lack some uses.
    pub fn may_shift_periods(&self) -> bool {
        self.state.has_shifted_periods || self.settings().customer_time_zone_attribute.is_some()
    }

    /// Returns the revision of the tenant's last change.
    pub fn revision(&self) -> Revision {
        self.state.revision
    }

    /// Returns the revision of the last publication that took several commands. Its entities have lower revisions, so
    /// an entity's revision does not show whether an older catalog has that version.
    pub fn stepped_revision(&self) -> Revision {
        self.state.stepped_revision
    }

    /// Returns the time when the tenant was created.
    pub fn created_at(&self) -> Timestamp {
        self.state.created_at
    }

    /// Returns the tenant's settings.
    pub fn settings(&self) -> &Settings {
        &self.state.settings
    }

    /// Returns the built-in and custom outcome types.
    pub fn outcomes(&self) -> &Outcomes {
        &self.state.outcomes
    }

    /// Returns the tenant's API keys, sorted by id.
    pub fn api_keys(&self) -> impl Iterator<Item = &ApiKey> {
        self.state.api_keys.iter()
    }

    /// Returns the API key with this id.
    pub fn api_key(&self, id: &str) -> Option<&ApiKey> {
        self.state.api_keys.get(id)
    }

    /// Returns the typed config of a rule; every stored rule has one.
    pub fn rule_config(&self, key: RuleKey) -> Option<&Arc<RuleConfig>> {
        self.rule_configs.get(key)
    }

    /// Returns the typed config of a policy; every stored policy has one.
    pub fn policy_config(&self, key: PolicyKey) -> Option<&Arc<PolicyConfig>> {
        self.policy_configs.get(&key)
    }

    /// Returns all caps of an offer in one common form: first the entries of `caps` in order, then the budget, the
    /// frequency caps and the cap of its personal codes.
    pub fn caps(&self, offer: OfferKey) -> &[CapDefinition] {
        self.caps.get(offer).map_or(&[], |caps| caps)
    }

    /// Returns the category of an offer; `None` if it has none, or does not exist.
    pub fn category_of(&self, offer: OfferKey) -> Option<CategoryKey> {
        self.categories().key_of(&self.offers().get(offer)?.body.category_id.as_ref()?.0)
    }

    /// Returns the published versions of a flow, oldest first.
    pub fn flow_versions(&self, flow: FlowKey) -> &[Arc<FlowVersion>] {
        self.flow_versions.get(&flow).map_or(&[], Vec::as_slice)
    }

    /// Returns the newest published version of a flow, which decisions use.
    pub fn current_version(&self, flow: FlowKey) -> Option<&Arc<FlowVersion>> {
        self.flow_versions(flow).last()
    }

    /// Returns the flow whose authored `key` field is `key`.
    pub fn flow_by_key(&self, key: &str) -> Option<&Arc<Entity<FlowKey, DecisionFlow>>> {
        self.flows.get(*self.index.flow_keys.get(key)?)
    }

    /// Returns the model whose authored `key` field is `key`.
    pub fn model_by_key(&self, key: &str) -> Option<&Arc<Entity<ModelKey, AlgorithmModel>>> {
        self.models.get(*self.index.model_keys.get(key)?)
    }

    /// Returns the activity whose authored `key`, id or name is `reference`.
    pub fn activity(&self, reference: &str) -> Option<&Arc<Entity<ActivityKey, Activity>>> {
        let key = self.index.activity_keys.get(reference).or_else(|| self.activities.key_of(reference));
        key.map_or_else(|| self.activities.by_name(reference), |key| self.activities.get(key))
    }

    /// Returns the site that pages name by `site_key`. O(sites).
    pub fn site(&self, site_key: &str) -> Option<&Arc<Entity<SiteRowKey, Site>>> {
        self.sites.iter().find(|site| site.body.site_key == site_key)
    }

    /// Returns the sites whose visitors are stored under `visitor_key`. O(sites).
    pub fn sites_of_visitors(&self, visitor_key: &str) -> impl Iterator<Item = &Arc<Entity<SiteRowKey, Site>>> {
        self.sites.iter().filter(move |site| site.body.visitor_key() == visitor_key)
    }

    /// Returns the placement in `channel` whose authored `key`, id or name is `reference`.
    pub fn placement(&self, channel: ChannelKey, reference: &str) -> Option<&Arc<Entity<PlacementKey, Placement>>> {
        if let Some(key) = self.index.placement_keys.get(&(channel.index(), reference.to_owned())) {
            return self.placements.get(key);
        }
        let found = self.placements.by_id(reference).or_else(|| self.placements.by_name(reference))?;
        (self.channels.key_of(&found.body.channel_id.0) == Some(channel)).then_some(found)
    }

    /// Returns the channel of a placement.
    pub fn channel_of(&self, placement: PlacementKey) -> Option<ChannelKey> {
        self.channels.key_of(&self.placements.get(placement)?.body.channel_id.0)
    }

    /// Returns the creatives of an offer, sorted by key. O(the offer's creatives + log of all creatives).
    pub fn creatives_of(&self, offer: OfferKey) -> impl Iterator<Item = &Arc<Entity<CreativeKey, Creative>>> {
        self.index.creatives_of(offer).filter_map(|key| self.creatives.get(key))
    }

    /// Visits the creatives and rules that reference each of `offers`, which must be sorted. `visit` gets the offer's
    /// index in `offers`. O(offers · log n + result), or O(catalog) if that is less.
    pub(crate) fn visit_users(&self, offers: &[OfferKey], mut visit: impl FnMut(usize, OfferUser)) {
        self.index.visit_users(EntityKind::Offer, offers, |place, user| match user.kind {
            EntityKind::Creative => visit(place, OfferUser::Creative(user.key())),
            EntityKind::Rule => visit(place, OfferUser::Rule(user.key())),
            _ => {}
        });
    }

    /// Visits the rules that reference each of `creatives`, which must be sorted. `visit` gets the creative's index.
    pub(crate) fn visit_rules_of_creatives(&self, creatives: &[CreativeKey], mut visit: impl FnMut(usize, RuleKey)) {
        self.index.visit_users(EntityKind::Creative, creatives, |place, user| {
            if user.kind == EntityKind::Rule {
                visit(place, user.key());
            }
        });
    }

    /// Returns the rules that have a scope other than an offer or a creative, sorted by key.
    pub(crate) fn wide_rules(&self) -> impl Iterator<Item = &Arc<Entity<RuleKey, QualificationRule>>> {
        self.index.wide_rules.iter().filter_map(|key| self.rules.get(*key))
    }

    /// Returns the largest margin and revenue value among active general offers. O(1).
    pub(crate) fn largest_values(&self) -> LargestValues {
        self.index.worths.largest()
    }

    /// Returns each tag in use, with the number of offers that have it.
    pub fn tags(&self) -> impl Iterator<Item = (&str, usize)> {
        self.index.tags.into_iter().map(|(tag, count)| (tag.as_str(), *count as usize))
    }
}
