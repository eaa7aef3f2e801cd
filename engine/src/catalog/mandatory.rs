//! Keeps editors from changing what a mandatory offer shows, or where it is shown (docs/security.md).

use crate::calendar::Calendar;
use crate::catalog::apply::Stamp;
use crate::catalog::command::{EntityKind, Op};
use crate::catalog::entity::Authored;
use crate::catalog::refusal::Refusal;
use crate::catalog::tenant::TenantCatalog;
use crate::fields::fault::Faults;
use crate::fields::record::Field;
use crate::keys::OfferKey;
use crate::model::activity::Activity;
use crate::model::collection::Collection;
use crate::model::creative::Creative;
use crate::model::flow::Node;
use crate::model::offer::Offer;
use crate::model::policy::{ContactPolicy, PolicyType};
use crate::model::rule::{Scope, ScopeKind};
use crate::model::{Entity, Ref, Status};
use crate::value::Value;

/// Members that no decision reads.
const COSMETIC: [&str; 5] = ["description", "icon", "color", "ordinal", "draftConfig"];

/// A mandatory offer that has not expired and is not archived. Drafts count: nobody may plant content in one.
#[derive(Clone, Copy)]
struct Protected<'a> {
    tenant: &'a TenantCatalog,
    offer: &'a Entity<OfferKey, Offer>,
}

/// Refuses a write by an editor that reaches a mandatory offer. `None` stands for no entity. O(mandatory offers).
pub(super) fn check_write<T: Authored>(
    tenant: &TenantCatalog,
    stamp: &Stamp<'_>,
    id: &str,
    before: Option<&T>,
    after: Option<&T>,
) -> Result<(), Refusal> {
    if protected(tenant, stamp).next().is_none() {
        return Ok(());
    }
    let bodies = [before, after].map(|body| body.map(T::write));
    let cosmetic = Value::map(COSMETIC.map(|member| (member, Value::Null)));
    let [old, new] = bodies.each_ref().map(|body| body.as_ref().map(|body| body.merge_patch(&cosmetic)));
    let shadowed = shadowed::<T>(tenant, id, &bodies);
    let reaches = |offer: &Protected<'_>| {
        offer.depends_on(T::KIND, id, &bodies)
            || shadowed.iter().any(|(id, bodies)| offer.depends_on(T::KIND, id, bodies))
    };
    refuse(protected(tenant, stamp).find(|offer| old != new && reaches(offer)), T::KIND)
}

/// Returns the entities whose id, key or name a write takes, as if it deleted them: requests for them would reach the written one.
fn shadowed<'a, T: Authored + 'a>(
    tenant: &'a TenantCatalog,
    id: &str,
    bodies: &[Option<Value>; 2],
) -> Vec<(&'a str, [Option<Value>; 2])> {
    let [old, new] = bodies.each_ref().map(|body| body.as_ref().map(|body| aliases(id, body)).unwrap_or_default());
    if old == new
        || !matches!(T::KIND, EntityKind::Channel | EntityKind::Placement | EntityKind::Activity | EntityKind::Flow)
    {
        return Vec::new();
    }
    let others = T::table(tenant).iter().filter(|row| row.id != id).map(|row| (&*row.id, row.body.write()));
    others
        .filter(|(id, body)| aliases(id, body).iter().any(|alias| new.contains(alias)))
        .map(|(id, body)| (id, [Some(body), None]))
        .collect()
}

/// Returns the words by which a request can name an entity.
fn aliases(id: &str, body: &Value) -> Vec<String> {
    ["key", "name"]
        .into_iter()
        .filter_map(|member| body.as_map()?.get(member)?.as_text())
        .chain([id])
        .map(str::to_lowercase)
        .collect()
}

/// The same for flow versions and shared rows, which bring the values of placeholders and computed fields.
pub(super) fn check_inputs(tenant: &TenantCatalog, stamp: &Stamp<'_>, op: &Op) -> Result<(), Refusal> {
    let is_flow = matches!(op, Op::PublishFlow { .. } | Op::RollbackFlow { .. });
    if !is_flow && !matches!(op, Op::PutRows { .. } | Op::DeleteRows { .. }) {
        return Ok(());
    }
    refuse(
        protected(tenant, stamp).find(|offer| offer.is_personalised()),
        if is_flow { EntityKind::Flow } else { EntityKind::Schema },
    )
}

fn protected<'a>(tenant: &'a TenantCatalog, stamp: &Stamp<'_>) -> impl Iterator<Item = Protected<'a>> {
    let keys = tenant.index.mandatory.iter().take_while(|_| !stamp.actor.admin);
    let offers = keys.filter_map(|key| tenant.offers.get(*key)).map(move |offer| Protected { tenant, offer });
    offers.filter(|of| {
        of.offer
            .body
            .mandatory_expires_at
            .as_ref()
            .is_none_or(|end| stamp.at < Calendar::of(tenant.settings()).resolve_end(end))
    })
}

fn refuse(reached: Option<Protected<'_>>, kind: EntityKind) -> Result<(), Refusal> {
    let Some(Protected { offer, .. }) = reached else { return Ok(()) };
    let hint = if kind == EntityKind::Policy { "; a limit with \"bypassable\": true leaves it alone" } else { "" };
    Err(Refusal::Forbidden(format!(
        "only an admin may write this {}: the mandatory offer {:?} depends on it{hint}",
        kind.noun(),
        offer.body.name
    )))
}

fn read<T: Field>(bodies: &[Option<Value>; 2]) -> [Option<T>; 2] {
    bodies.each_ref().map(|body| T::read(body.as_ref()?, &mut Faults::new()))
}

fn names(reference: &Option<Ref>, id: &str) -> bool {
    reference.as_ref().is_some_and(|reference| reference.0 == id)
}

impl<'a> Protected<'a> {
    fn depends_on(self, kind: EntityKind, id: &str, bodies: &[Option<Value>; 2]) -> bool {
        let (offer, exists) = (&self.offer.body, bodies[0].is_some());
        match kind {
            EntityKind::Creative => {
                read::<Creative>(bodies).iter().flatten().any(|creative| creative.offer_id.0 == self.offer.id)
            }
            EntityKind::Category => names(&offer.category_id, id),
            EntityKind::SubCategory => names(&offer.sub_category_id, id),
            EntityKind::Channel => exists && self.is_on_channel(id),
            EntityKind::Placement => self.is_in_placement(id),
            EntityKind::Collection => {
                matches!(read(bodies).map(|body| body.is_some_and(|body| self.is_in(&body))), [true, false])
            }
            EntityKind::Activity => read::<Activity>(bodies)[0].as_ref().is_some_and(|activity| {
                let collection = self.tenant.collections.by_id(&activity.collection_id.0);
                self.is_in_placement(&activity.placement_id.0) && collection.is_some_and(|row| self.is_in(&row.body))
            }),
            EntityKind::Policy => read::<ContactPolicy>(bodies).iter().flatten().any(|policy| self.obeys(policy)),
            EntityKind::Flow => self.tenant.flows.by_id(id).is_some_and(|flow| flow.body.status == Status::Active),
            EntityKind::Schema => exists && self.is_personalised(),
            EntityKind::Metric => exists && (self.is_personalised() || self.obeys_a_metric()),
            // An offer checks its own authority. Mandatory offers skip the other three.
            EntityKind::Offer | EntityKind::Rule | EntityKind::Guardrail | EntityKind::Model => false,
        }
    }

    fn creatives(self) -> impl Iterator<Item = &'a Creative> {
        self.tenant.creatives_of(self.offer.key).map(|row| &row.body)
    }

    /// An offer without creatives is shown on every channel.
    fn is_on_channel(self, id: &str) -> bool {
        self.creatives().next().is_none() || self.creatives().any(|creative| creative.channel_id.0 == id)
    }

    fn is_in_placement(self, id: &str) -> bool {
        self.tenant.placements.by_id(id).is_some_and(|placement| self.is_on_channel(&placement.body.channel_id.0))
    }

    fn is_in(self, collection: &Collection) -> bool {
        let has = |tag| self.offer.body.tags.contains(tag);
        let by_tags =
            collection.all_of.iter().all(has) && (collection.any_of.is_empty() || collection.any_of.iter().any(has));
        let is_listed = collection.offer_ids.iter().any(|id| id.0 == self.offer.id);
        collection.status == Status::Active && if collection.offer_ids.is_empty() { by_tags } else { is_listed }
    }

    fn obeys(self, policy: &ContactPolicy) -> bool {
        let binds = |Scope { scope, scope_id }: &Scope| {
            let id = scope_id.as_ref().map_or("", |id| &id.0);
            match scope {
                ScopeKind::Global | ScopeKind::Segment => true,
                ScopeKind::Channel => self.is_on_channel(id),
                ScopeKind::Placement => self.is_in_placement(id),
                ScopeKind::Category => names(&self.offer.body.category_id, id),
                ScopeKind::Subcategory => names(&self.offer.body.sub_category_id, id),
                ScopeKind::Offer => self.offer.id == id,
                ScopeKind::Creative => self.tenant.creatives_of(self.offer.key).any(|row| row.id == id),
            }
        };
        (!policy.is_bypassable() || policy.rule_type == PolicyType::AllowOverride)
            && policy.all_scopes().iter().any(binds)
    }

    fn obeys_a_metric(self) -> bool {
        self.tenant
            .policies
            .iter()
            .any(|row| row.body.rule_type == PolicyType::MetricCondition && self.obeys(&row.body))
    }

    /// Returns true if placeholders, computed fields or a flow's properties bring values into its answer.
    fn is_personalised(self) -> bool {
        let category = self.offer.body.category_id.as_ref().and_then(|id| self.tenant.categories.by_id(&id.0));
        self.creatives().any(|creative| !creative.names_read().is_empty())
            || category.is_some_and(|row| row.body.custom_fields.iter().any(|field| field.formula.is_some()))
            || self.tenant.flows.iter().filter_map(|flow| self.tenant.current_version(flow.key)).any(|version| {
                version.config.all_nodes().iter().any(|node| matches!(node.node, Node::SetProperties(_)))
            })
    }
}
