//! Keeps editors from changing what a mandatory offer shows, or where it is shown (docs/security.md).

use std::collections::{BTreeMap, BTreeSet};

use crate::calendar::Calendar;
use crate::catalog::command::{Op, Stamp};
use crate::catalog::entity::Authored;
use crate::catalog::kinds::EntityKind;
use crate::catalog::refusal::Refusal;
use crate::catalog::tenant::TenantCatalog;
use crate::collections::CollectByInsert;
use crate::fields::fault::Faults;
use crate::fields::record::Field;
use crate::keys::OfferKey;
use crate::model::activity::Activity;
use crate::model::channel::Channel;
use crate::model::code_pool::CodePool;
use crate::model::collection::Collection;
use crate::model::creative::Creative;
use crate::model::flow::{DecisionFlow, Node};
use crate::model::offer::Offer;
use crate::model::placement::Placement;
use crate::model::policy::{ContactPolicy, PolicyType};
use crate::model::rule::{Scope, ScopeKind};
use crate::model::{Entity, Ref, Status};
use crate::value::Value;

/// Entity kinds that affect no mandatory offer, apart from the cases in `Reach::add_write`. A kind listed in neither
/// place is assumed to affect every mandatory offer, so a new kind needs an admin until it is classified.
const HARMLESS_KINDS: [EntityKind; 7] = [
    EntityKind::Schema,
    EntityKind::Metric,
    EntityKind::Offer,
    EntityKind::Rule,
    EntityKind::Guardrail,
    EntityKind::Site,
    EntityKind::Model,
];

/// The fields of an entity that no decision reads, so that changing them affects no mandatory offer.
const COSMETIC: [&str; 5] = ["description", "icon", "color", "ordinal", "draftConfig"];

/// A mandatory offer that is neither expired nor archived. Drafts count, so editors cannot add creatives to them.
type Protected = Entity<OfferKey, Offer>;

/// Refuses an editor's write that affects a mandatory offer. `before` is `None` on creation, and `after` on deletion.
/// O(bodies + catalog), but see [`Reach::add_activities`].
pub(crate) fn check_write<T: Authored>(
    tenant: &TenantCatalog,
    stamp: &Stamp<'_>,
    id: &str,
    before: Option<&T>,
    after: Option<&T>,
) -> Result<(), Refusal> {
    // An offer checks its own authority. Mandatory offers skip the other three.
    if matches!(T::KIND, EntityKind::Offer | EntityKind::Rule | EntityKind::Guardrail | EntityKind::Model) {
        return Ok(());
    }
    let Some(mut reach) = Reach::new(tenant, stamp) else { return Ok(()) };
    let bodies = [before.map(T::write), after.map(T::write)];
    if is_cosmetic(&bodies) {
        return Ok(());
    }
    reach.add_write(T::KIND, id, &bodies);
    reach.refuse(T::KIND)
}

/// Returns true if the bodies before and after a write differ at most in [`COSMETIC`] fields.
fn is_cosmetic(bodies: &[Option<Value>; 2]) -> bool {
    let cosmetic = Value::map(COSMETIC.map(|member| (member, Value::Null)));
    let [old, new] = bodies.each_ref().map(|body| body.as_ref().map(|body| body.merge_patch(&cosmetic)));
    old == new
}

/// Refuses an editor's change of flow versions or reference rows if it can change the placeholders or computed fields
/// of a mandatory offer. O(catalog).
pub(crate) fn check_inputs(tenant: &TenantCatalog, stamp: &Stamp<'_>, op: &Op) -> Result<(), Refusal> {
    let is_flow = op.publishes_flow();
    if !is_flow && !op.writes_rows() {
        return Ok(());
    }
    let Some(mut reach) = Reach::new(tenant, stamp) else { return Ok(()) };
    reach.add_personalized();
    reach.refuse(if is_flow { EntityKind::Flow } else { EntityKind::Schema })
}

/// Returns the id, key and name that the entity has after a write, in lower case. Returns an empty list if the write
/// changes none of them. `bodies` holds the entity before and after the write.
fn aliases_taken(id: &str, bodies: &[Option<Value>; 2]) -> Vec<String> {
    let [old, new] = bodies.each_ref().map(|body| body.as_ref().map(|body| aliases(id, body)).unwrap_or_default());
    if old == new { Vec::new() } else { new }
}

/// Returns the other entities whose id, key or name the write gives to the written entity. They count as deleted,
/// because requests that name them would reach the written entity. O(entities of the kind), and only if the write
/// changes a key or name.
fn shadowed<'a, T: Authored>(
    tenant: &'a TenantCatalog,
    id: &str,
    bodies: &[Option<Value>; 2],
    key: fn(&T) -> Option<&str>,
) -> Vec<&'a Entity<T::Key, T>> {
    let taken = aliases_taken(id, bodies);
    if taken.is_empty() {
        return Vec::new();
    }
    let is_taken = |word: &str| taken.contains(&word.to_lowercase());
    let others = T::table(tenant).iter().map(|row| &**row).filter(|row| row.id != id);
    others
        .filter(|row| is_taken(&row.id) || is_taken(row.body.name()) || key(&row.body).is_some_and(is_taken))
        .collect()
}

/// Returns the id, key and name by which a request can name an entity, in lower case.
fn aliases(id: &str, body: &Value) -> Vec<String> {
    ["key", "name"]
        .into_iter()
        .filter_map(|member| body.as_map()?.get(member)?.as_text())
        .chain([id])
        .map(str::to_lowercase)
        .collect()
}

fn read<T: Field>(bodies: &[Option<Value>; 2]) -> [Option<T>; 2] {
    bodies.each_ref().map(|body| T::read(body.as_ref()?, &mut Faults::new()))
}

/// The ids of the entities that a command affects. An offer is affected if it belongs to any of these entities.
struct Reach<'a> {
    tenant: &'a TenantCatalog,
    /// The mandatory offers that editors must not affect, sorted by key. A refusal names the first one that is
    /// affected.
    protected: Vec<&'a Protected>,
    is_total: bool,
    /// True if the command affects offers whose creatives have placeholders that read data.
    has_placeholders: bool,
    offers: BTreeSet<String>,
    creatives: BTreeSet<String>,
    categories: BTreeSet<String>,
    sub_categories: BTreeSet<String>,
    channels: BTreeSet<String>,
}

impl<'a> Reach<'a> {
    /// Creates an empty set of affected entities. Returns `None` if no check is needed: the author is an admin, or the
    /// tenant has no unexpired mandatory offer. O(mandatory offers).
    fn new(tenant: &'a TenantCatalog, stamp: &Stamp<'_>) -> Option<Self> {
        if stamp.actor.admin || tenant.index.mandatory.is_empty() {
            return None;
        }
        let calendar = Calendar::of(tenant.settings());
        let offers = tenant.index.mandatory.iter().filter_map(|key| tenant.offers.get(*key)).map(|row| &**row);
        let protected: Vec<&Protected> = offers
            .filter(|row| row.body.mandatory_expires_at.as_ref().is_none_or(|end| stamp.at < calendar.resolve_end(end)))
            .collect();
        (!protected.is_empty()).then(|| Reach {
            tenant,
            protected,
            is_total: false,
            has_placeholders: false,
            offers: BTreeSet::new(),
            creatives: BTreeSet::new(),
            categories: BTreeSet::new(),
            sub_categories: BTreeSet::new(),
            channels: BTreeSet::new(),
        })
    }

    fn add_write(&mut self, kind: EntityKind, id: &str, bodies: &[Option<Value>; 2]) {
        let tenant = self.tenant;
        let exists = bodies[0].is_some();

        #[expect(clippy::wildcard_enum_match_arm, reason = "the last arm protects every offer from an unlisted kind")]
        match kind {
            EntityKind::Creative => {
                self.offers.extend(read::<Creative>(bodies).into_iter().flatten().map(|creative| creative.offer_id.0));
            }
            EntityKind::CodePool => {
                self.offers.extend(read::<CodePool>(bodies).into_iter().flatten().map(|pool| pool.offer_id.0));
            }
            EntityKind::Category => _ = self.categories.insert(id.to_owned()),
            EntityKind::SubCategory => _ = self.sub_categories.insert(id.to_owned()),
            EntityKind::Channel => {
                let others = shadowed::<Channel>(tenant, id, bodies, |_| None);
                self.channels.extend(others.iter().map(|row| row.id.clone()).chain(exists.then(|| id.to_owned())));
            }
            EntityKind::Placement => {
                let others = shadowed::<Placement>(tenant, id, bodies, |body| body.key.as_deref());
                self.channels.extend(others.iter().map(|row| row.body.channel_id.0.clone()));
                self.add_placement(id);
            }
            EntityKind::Collection => self.add_dropped(&read(bodies)),
            EntityKind::Activity => {
                let others = shadowed::<Activity>(tenant, id, bodies, |body| body.key.as_deref());
                let [before, _] = read::<Activity>(bodies);
                self.add_activities(others.iter().map(|row| &row.body).chain(&before));
            }
            EntityKind::Policy => {
                read::<ContactPolicy>(bodies).iter().flatten().for_each(|policy| self.add_policy(policy));
            }
            EntityKind::Flow => {
                let others = shadowed::<DecisionFlow>(tenant, id, bodies, |body| Some(body.key.as_str()));
                let mut flows = others.into_iter().chain(tenant.flows.by_id(id).map(|row| &**row));
                self.is_total |= flows.any(|flow| flow.body.status == Status::Active);
            }
            EntityKind::Schema if exists => self.add_personalized(),
            EntityKind::Metric if exists => {
                self.add_personalized();
                for row in tenant.policies.iter().filter(|row| row.body.rule_type == PolicyType::MetricCondition) {
                    self.add_policy(&row.body);
                }
            }
            _ => self.is_total |= !HARMLESS_KINDS.contains(&kind),
        }
    }

    fn add_placement(&mut self, id: &str) {
        self.channels.extend(self.tenant.placements.by_id(id).map(|placement| placement.body.channel_id.0.clone()));
    }

    /// Marks as affected the mandatory offers that a write removes from a collection. O(bodies + tags of the mandatory
    /// offers).
    fn add_dropped(&mut self, bodies: &[Option<Collection>; 2]) {
        let tags = self.tags();
        let [old, new] =
            bodies.each_ref().map(|body| body.as_ref().map(|body| members(body, &tags)).unwrap_or_default());
        self.offers.extend(old.difference(&new).map(|id| (*id).to_owned()));
    }

    /// Marks as affected the mandatory offers that `activities` can show. Each distinct collection is read once; one
    /// that selects by tags costs O(mandatory offers).
    fn add_activities<'b>(&mut self, activities: impl Iterator<Item = &'b Activity>) {
        let tenant = self.tenant;
        let mut collections: BTreeMap<&Ref, BTreeSet<&Ref>> = BTreeMap::new();
        for activity in activities {
            if let Some(placement) = tenant.placements.by_id(&activity.placement_id.0) {
                collections.entry(&activity.collection_id).or_default().insert(&placement.body.channel_id);
            }
        }
        if collections.is_empty() {
            return;
        }

        let channels_of = |key| tenant.creatives_of(key).map(|row| &row.body.channel_id).collect();
        let mut open: BTreeMap<&str, BTreeSet<&Ref>> =
            self.protected.iter().map(|offer| (offer.id.as_str(), channels_of(offer.key))).collect_by_insert();
        let tags = self.tags();

        for (collection, channels) in collections {
            let Some(collection) = tenant.collections.by_id(&collection.0) else { continue };
            for id in members(&collection.body, &tags) {
                if open.get(id).is_some_and(|own| own.is_empty() || !own.is_disjoint(&channels)) {
                    open.remove(id);
                    self.offers.insert(id.to_owned());
                }
            }
        }
    }

    /// Marks as affected the offers in a policy's scopes, unless mandatory offers bypass the policy. O(scopes).
    fn add_policy(&mut self, policy: &ContactPolicy) {
        if policy.is_bypassable() && policy.rule_type != PolicyType::AllowOverride {
            return;
        }
        for Scope { scope, scope_id } in policy.all_scopes() {
            let id = scope_id.map(|id| id.0).unwrap_or_default();
            match scope {
                ScopeKind::Global | ScopeKind::Segment => self.is_total = true,
                ScopeKind::Channel => _ = self.channels.insert(id),
                ScopeKind::Placement => self.add_placement(&id),
                ScopeKind::Category => _ = self.categories.insert(id),
                ScopeKind::Subcategory => _ = self.sub_categories.insert(id),
                ScopeKind::Offer => _ = self.offers.insert(id),
                ScopeKind::Creative => _ = self.creatives.insert(id),
            }
        }
    }

    /// Marks as affected the offers whose responses contain values from placeholders, computed fields or a flow's
    /// properties. O(fields + nodes of flows).
    fn add_personalized(&mut self) {
        let tenant = self.tenant;
        self.has_placeholders = true;
        let used: BTreeSet<&Ref> =
            self.protected.iter().filter_map(|offer| offer.body.category_id.as_ref()).collect_by_insert();
        let categories = used.into_iter().filter_map(|id| tenant.categories.by_id(&id.0));
        let computing = categories.filter(|row| row.body.custom_fields.iter().any(|field| field.formula.is_some()));
        self.categories.extend(computing.map(|row| row.id.clone()));
        let versions = tenant.flows.iter().filter_map(|flow| tenant.current_version(flow.key));
        let mut nodes = versions.flat_map(|version| version.config.all_nodes());
        self.is_total |= nodes.any(|node| matches!(node.node, Node::SetProperties(_)));
    }

    fn tags(&self) -> Tags<'a> {
        self.protected
            .iter()
            .copied()
            .map(|offer| (offer.id.as_str(), offer.body.tags.iter().collect()))
            .collect_by_insert()
    }

    /// Returns true if the command affects `offer`. At most O(the offer's creatives).
    fn includes(&self, offer: &Protected) -> bool {
        let names = |ids: &BTreeSet<String>, id: Option<&Ref>| id.is_some_and(|id| ids.contains(&id.0));
        let creatives = || self.tenant.creatives_of(offer.key);
        // An offer without creatives is shown on every channel.
        let is_on_channel =
            || creatives().next().is_none() || creatives().any(|row| self.channels.contains(&row.body.channel_id.0));
        self.is_total
            || self.offers.contains(&offer.id)
            || names(&self.categories, offer.body.category_id.as_ref())
            || names(&self.sub_categories, offer.body.sub_category_id.as_ref())
            || (!self.channels.is_empty() && is_on_channel())
            || (!self.creatives.is_empty() && creatives().any(|row| self.creatives.contains(&row.id)))
            || (self.has_placeholders && creatives().any(|row| !row.body.names_read().is_empty()))
    }

    fn refuse(&self, kind: EntityKind) -> Result<(), Refusal> {
        let Some(offer) = self.protected.iter().find(|offer| self.includes(offer)) else { return Ok(()) };
        let hint = if kind == EntityKind::Policy {
            "; ask an admin, or use a limit with \"bypassable\": true, which does not apply to mandatory offers"
        } else {
            ""
        };
        Err(Refusal::Forbidden(format!(
            "only an admin may create, change or delete this {}, because it affects the mandatory offer {:?}{hint}",
            kind.noun(),
            offer.body.name
        )))
    }
}

/// The tags of each protected offer, by its id.
type Tags<'a> = BTreeMap<&'a str, BTreeSet<&'a String>>;

/// Returns the ids of the `offers` that are in a collection. O(collection), plus O(tags of the offers) if it selects
/// by tags.
fn members<'a>(collection: &Collection, offers: &Tags<'a>) -> BTreeSet<&'a str> {
    if collection.status != Status::Active {
        return BTreeSet::new();
    }
    if !collection.offer_ids.is_empty() {
        return collection.offer_ids.iter().filter_map(|id| Some(*offers.get_key_value(id.0.as_str())?.0)).collect();
    }
    let [all_of, any_of] =
        [&collection.all_of, &collection.any_of].map(|tags| tags.iter().collect_by_insert::<BTreeSet<&String>>());
    let held =
        offers.iter().filter(|(_, tags)| all_of.is_subset(tags) && (any_of.is_empty() || !any_of.is_disjoint(tags)));
    held.map(|(id, _)| *id).collect()
}
