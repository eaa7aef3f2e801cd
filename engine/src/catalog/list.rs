//! Results of reads: whole objects and pages of them.

use std::sync::Arc;

use crate::calendar::iso;
use crate::catalog::entity::Authored;
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tables::table::{Resolved, Table, TableKey};
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::catalog::write::delete::id_of;
use crate::catalog::write::numeric_ids::{LAST_NUMERIC_IDS, NUMERIC_ID};
use crate::fields::record::Field;
use crate::fields::shape::Shape;
use crate::limits;
use crate::model::{Entity, Ref, Status};
use crate::value::Value;

/// Selects the entities that a list shows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// Lists only entities with this status.
    pub status: Option<Status>,
    /// Lists only offers or sub-categories of this category, given by id or exact name.
    pub category_id: Option<String>,
    /// Lists only entities that refer to this offer, given by id or exact name, such as its creatives and rules.
    pub offer_id: Option<String>,
    /// Lists only entities with this id, or with this text in their name. Case is ignored in names.
    pub text: Option<String>,
    /// Lists only rules that have a scope other than an offer or a creative. Other kinds ignore it.
    pub is_shared: bool,
    /// Lists only offers with any of these tags. An empty list does not filter.
    pub tags: Vec<String>,
    /// Maximum number of items on the page, 1–1,000. The default is 100.
    pub limit: Option<usize>,
    /// The [`Page::next_cursor`] of the previous page.
    pub cursor: Option<String>,
}

/// One page of a list of entities.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Page {
    /// The entities on this page, oldest first.
    pub items: Vec<Value>,
    /// Cursor of the next page; `None` on the last page.
    pub next_cursor: Option<String>,
}

/// The error for a malformed page cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the cursor is not valid; send the cursor from the previous page unchanged, or omit it to start over")]
pub struct BadCursor;

impl EntityKind {
    /// Returns the shape of a body of this kind.
    pub fn shape(self) -> Shape {
        for_kind!(self, Body => Body::shape())
    }

    /// Returns the object fields that an update merges with the stored value, as a JSON Merge Patch (RFC 7396) does.
    pub fn merged_members(self) -> &'static [&'static str] {
        for_kind!(self, Body => Body::MERGED)
    }

    /// Returns the names of the writable fields of this kind.
    pub fn authored_members(self) -> Vec<&'static str> {
        let read_only = for_kind!(self, Body => Body::READ_ONLY);
        let Shape::Object(declaration) = self.shape() else { unreachable!("entities are objects") };
        let names = (declaration.members)().into_iter().map(|member| member.name);
        names.filter(|name| !read_only.contains(name)).collect()
    }
}

impl TenantCatalog {
    /// Returns an entity as the API shows it: body, `id`, `createdAt`, `updatedAt` and `revision`. O(log n + size).
    pub fn get(&self, kind: EntityKind, id: &str) -> Option<Value> {
        for_kind!(kind, Body => Some(self.show(Body::table(self).by_id(id)?)))
    }

    /// Returns the id of the only entity of `kind` with this id, key or exact name.
    pub fn find(&self, kind: EntityKind, reference: &str) -> Option<String> {
        for_kind!(kind, Body => {
            let table = Body::table(self);
            let found = table.by_id(reference).or_else(|| Body::find_by_key(self, reference));
            found.or_else(|| table.by_name(reference)).map(|row| row.id.clone())
        })
    }

    /// Resolves an id or an exact name to the id of an entity of `kind`.
    pub fn resolve(&self, kind: EntityKind, reference: &Ref) -> Resolved<&str> {
        for_kind!(kind, Body => resolve_id(Body::table(self), reference))
    }

    /// Returns true if an entity of the kind has this id.
    pub fn has_id(&self, kind: EntityKind, id: &str) -> bool {
        for_kind!(kind, Body => Body::table(self).key_of(id).is_some())
    }

    /// Returns true if any entity of the kind has this name.
    pub fn has_name(&self, kind: EntityKind, name: &str) -> bool {
        for_kind!(kind, Body => Body::table(self).is_name_taken(name, None))
    }

    /// Returns a page of the entities that pass `filter`, oldest first. A filter may scan the whole table.
    ///
    /// # Errors
    /// Fails if the page cursor is malformed.
    pub fn list(&self, kind: EntityKind, filter: &Filter) -> Result<Page, BadCursor> {
        for_kind!(kind, Body => self.list_of::<Body>(filter))
    }

    /// Returns the kind and id of each entity that refers to the offer with this id.
    pub fn users_of_offer(&self, id: &str) -> impl Iterator<Item = (EntityKind, String)> {
        let offer = self.offers.key_of(id).map(|key| EntityRef::new(EntityKind::Offer, key));
        offer.into_iter().flat_map(|offer| self.index.users(offer)).map(|user| (user.kind, id_of(self, user)))
    }

    /// Returns the number of entities of a kind.
    pub fn count(&self, kind: EntityKind) -> usize {
        for_kind!(kind, Body => Body::table(self).len())
    }

    /// Returns the tenant's settings as an object with `revision` and `updatedAt`.
    pub fn settings_value(&self) -> Value {
        let Value::Map(members) = self.state.settings.write() else { unreachable!("records write maps") };
        let mut members = Arc::unwrap_or_clone(members);
        members.insert(Arc::from("revision"), Value::Number(self.state.settings_revision.0 as f64));
        members.insert(Arc::from("updatedAt"), Value::text(iso(self.state.settings_updated_at)));
        if let Some(numbers) = self.last_numeric_ids() {
            members.insert(Arc::from(LAST_NUMERIC_IDS), numbers);
        }
        Value::Map(Arc::new(members))
    }

    /// Returns the published versions of a flow, oldest first: `{version, publishedAt, draftConfig}`.
    pub fn versions_value(&self, flow_id: &str) -> Option<Value> {
        let key = self.flows.key_of(flow_id)?;
        let shown = self.flow_versions(key).iter().map(|version| {
            Value::map([
                ("version", Value::Number(f64::from(version.number))),
                ("publishedAt", Value::text(iso(version.published_at))),
                ("draftConfig", version.source.clone()),
            ])
        });
        Some(Value::list(shown))
    }

    fn list_of<T: Authored>(&self, filter: &Filter) -> Result<Page, BadCursor> {
        let after = match &filter.cursor {
            None => None,
            Some(cursor) => Some(cursor.parse().ok().and_then(T::Key::from_index).ok_or(BadCursor)?),
        };
        let limit = filter.limit.unwrap_or(limits::PAGE_ITEMS_DEFAULT).clamp(1, limits::PAGE_ITEMS_MAX);
        let matcher = Matcher::new(self, filter);

        let mut page = Page::default();
        let mut last = None;
        for row in T::table(self).iter_after(after) {
            let own = EntityRef::new(T::KIND, row.key);
            if !matcher.accepts(own, &row.id, row.body.name(), row.body.status()) {
                continue;
            }
            if page.items.len() == limit {
                page.next_cursor = last.map(|key: T::Key| key.index().to_string());
                break;
            }

            page.items.push(self.show(row));
            last = Some(row.key);
        }

        Ok(page)
    }

    /// Returns an entity as the API shows it, with system fields and computed fields.
    pub(crate) fn show<T: Authored>(&self, row: &Entity<T::Key, T>) -> Value {
        let Value::Map(members) = row.body.write() else { unreachable!("records write maps") };
        let mut members = Arc::unwrap_or_clone(members);
        let mut add = |name: &str, value: Value| drop(members.insert(Arc::from(name), value));
        add("id", Value::text(&row.id));
        add("createdAt", Value::text(iso(row.created_at)));
        add("updatedAt", Value::text(iso(row.updated_at)));
        add("revision", Value::Number(row.revision.0 as f64));
        if T::KIND.has_numeric_id() {
            add(NUMERIC_ID, Value::Number(f64::from(row.key.index()) + 1.0));
        }
        T::computed_members(row, self).into_iter().for_each(|(name, value)| add(name, value));
        Value::Map(Arc::new(members))
    }
}

/// A [`Filter`] that is prepared for the entities of one tenant.
struct Matcher<'a> {
    tenant: &'a TenantCatalog,
    filter: &'a Filter,
    /// The entities that a listed one must refer to. `None` stands for one that does not exist.
    targets: Vec<Option<EntityRef>>,
    /// The filter's text in lower case.
    lower: String,
}

impl<'a> Matcher<'a> {
    fn new(tenant: &'a TenantCatalog, filter: &'a Filter) -> Self {
        let target = |kind, reference: &String| {
            let id = tenant.find(kind, reference)?;
            for_kind!(kind, Body => Body::table(tenant).key_of(&id).map(|key| EntityRef::new(kind, key)))
        };
        let named = [(EntityKind::Category, &filter.category_id), (EntityKind::Offer, &filter.offer_id)];
        let targets: Vec<_> =
            named.into_iter().filter_map(|(kind, reference)| Some(target(kind, reference.as_ref()?))).collect();
        let lower = filter.text.as_deref().unwrap_or_default().to_lowercase();
        Matcher { tenant, filter, targets, lower }
    }

    /// Returns true if the entity passes the filter.
    fn accepts(&self, entity: EntityRef, id: &str, name: &str, status: Status) -> bool {
        let filter = self.filter;
        let index = &self.tenant.index;
        let refers_to = |target: &Option<EntityRef>| target.is_some_and(|target| index.is_user(target, entity));
        filter.status.is_none_or(|wanted| status == wanted)
            && self.targets.iter().all(refers_to)
            && (!filter.is_shared || entity.kind != EntityKind::Rule || index.wide_rules.contains(&entity.key()))
            && filter.text.as_deref().is_none_or(|text| id == text || name.to_lowercase().contains(&self.lower))
            && self.has_any_tag(entity.kind, id)
    }

    fn has_any_tag(&self, kind: EntityKind, id: &str) -> bool {
        let tags = &self.filter.tags;
        let carried = || self.tenant.offers.by_id(id).map_or(&[] as &[String], |offer| &offer.body.tags);
        tags.is_empty() || (kind == EntityKind::Offer && carried().iter().any(|tag| tags.contains(tag)))
    }
}

fn resolve_id<'t, K: TableKey, T>(table: &'t Table<K, T>, reference: &Ref) -> Resolved<&'t str> {
    match table.resolve(reference) {
        Resolved::Found(key) => table.get(key).map_or(Resolved::Unknown, |row| Resolved::Found(row.id.as_str())),
        Resolved::Unknown => Resolved::Unknown,
        Resolved::Ambiguous => Resolved::Ambiguous,
    }
}
