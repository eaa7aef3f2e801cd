//! Results of reads: whole objects and pages of them.

mod filter;
mod order;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use filter::{DateRange, Search};

use crate::calendar::{Calendar, iso};
use crate::catalog::entity::Authored;
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::list::filter::Matcher;
use crate::catalog::list::order::{Order, Position};
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tables::table::{Resolved, Table, TableKey};
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::catalog::write::delete::id_of;
use crate::catalog::write::numeric_ids::{LAST_NUMERIC_IDS, NUMERIC_ID};
use crate::collections::SortDyn;
use crate::fields::record::Field;
use crate::fields::shape::Shape;
use crate::limits;
use crate::model::offer::Offer;
use crate::model::{Entity, Ref, Status};
use crate::primitives::schedule::OpenHours;
use crate::time::{Span, Timestamp};
use crate::value::Value;

/// Selects the entities that a list shows, and their order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// Lists only entities with this status.
    pub status: Option<Status>,
    /// Lists only offers or sub-categories of this category, given by id or exact name.
    pub category_id: Option<String>,
    /// Lists only entities that refer to this offer, given by id or exact name, such as its creatives and rules.
    pub offer_id: Option<String>,
    /// Lists only entities on this channel, given by id or exact name. An offer is on the channels of its creatives.
    pub channel_id: Option<String>,
    /// Lists only entities that a [`Search`] for this text finds.
    pub search: Option<String>,
    /// Lists only entities with this id, or with this text in their name. Case is ignored in names.
    pub text: Option<String>,
    /// Lists only rules that have a scope other than an offer or a creative. Other kinds ignore it.
    pub is_shared: bool,
    /// Lists only offers with any of these tags. An empty list does not filter.
    pub tags: Vec<String>,
    /// Lists only entities that were created in this range.
    pub created: DateRange,
    /// Lists only entities that were last changed in this range.
    pub updated: DateRange,
    /// Lists only offers whose time from start date to end date overlaps this range. Other kinds ignore it.
    pub scheduled: DateRange,
    /// One of [`EntityKind::sorts`]: a field, with `-` before it for descending order. The default is oldest first.
    pub sort: Option<String>,
    /// Maximum number of items on the page, 1–1,000. The default is 100.
    pub limit: Option<usize>,
    /// The [`Page::next_cursor`] of the previous page.
    pub cursor: Option<String>,
}

/// One page of a list of entities.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Page {
    /// The entities on this page, in the requested order.
    pub items: Vec<Value>,
    /// Cursor of the next page; `None` on the last page.
    pub next_cursor: Option<String>,
}

/// The error for an invalid value in a [`Filter`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadParameter {
    /// The name of the query parameter, such as `createdFrom`.
    pub name: &'static str,
    /// The description of the error.
    pub message: String,
}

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

    /// Returns true if an entity of the kind has or ever had this id.
    pub fn is_id_used(&self, kind: EntityKind, id: &str) -> bool {
        for_kind!(kind, Body => Body::table(self).is_id_used(id))
    }

    /// Returns true if any entity of the kind has this name.
    pub fn has_name(&self, kind: EntityKind, name: &str) -> bool {
        for_kind!(kind, Body => Body::table(self).is_name_taken(name, None))
    }

    /// Returns a page of the entities that pass `filter`. A sort scans the whole table, and a filter may.
    /// O(n log limit) time and O(limit) memory, besides index lookups.
    ///
    /// # Errors
    /// Fails if the sort, the cursor, the search, the channel or a date is invalid.
    pub fn list(&self, kind: EntityKind, filter: &Filter) -> Result<Page, BadParameter> {
        let order = Order::new(self, kind, filter)?;
        let matcher = Matcher::new(self, filter, &order.calendar)?;
        let limit = filter.limit.unwrap_or(limits::PAGE_ITEMS_DEFAULT).clamp(1, limits::PAGE_ITEMS_MAX);

        // One more match than the page needs shows that another page follows.
        let mut found = self.first_matches(kind, &matcher, &order, limit + 1);
        let next_cursor = (found.len() > limit).then(|| order.cursor_after(&found[limit - 1].0));
        found.truncate(limit);

        let items = found.iter().filter_map(|(_, id)| self.get(kind, id)).collect();
        Ok(Page { items, next_cursor })
    }

    /// Returns the kind and id of each entity that refers to the offer with this id.
    pub fn users_of_offer(&self, id: &str) -> impl Iterator<Item = (EntityKind, String)> {
        let offer = self.offers.key_of(id).map(|key| EntityRef::new(EntityKind::Offer, key));
        offer.into_iter().flat_map(|offer| self.index.users(offer)).map(|user| (user.kind, id_of(self, user)))
    }

    /// Returns the ids of all entities of a kind, oldest first.
    pub fn ids(&self, kind: EntityKind) -> Vec<&str> {
        let first = self.summary_after(kind, None);
        let rows = std::iter::successors(first, |row| self.summary_after(kind, Some(row.entity.index)));
        rows.map(|row| row.id).collect()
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

    /// Returns the positions and ids of the first `count` matches after the cursor, in order.
    fn first_matches(
        &self,
        kind: EntityKind,
        matcher: &Matcher<'_>,
        order: &Order<'_>,
        count: usize,
    ) -> Vec<(Position, &str)> {
        let mut found = Vec::new();
        let mut after = order.scan_after();
        while let Some(row) = self.summary_after(kind, after) {
            after = Some(row.entity.index);
            if matcher.accepts(&row)
                && let Some(position) = order.position(self, &row)
            {
                found.push((position, row.id));
            }

            if order.is_by_key() && found.len() == count {
                break;
            }
            if found.len() == 2 * count {
                keep_first(&mut found, order, count);
            }
        }

        keep_first(&mut found, order, count);
        found
    }

    /// Returns the first entity of `kind` whose key number is greater than `after`.
    fn summary_after(&self, kind: EntityKind, after: Option<u32>) -> Option<Summary<'_>> {
        for_kind!(kind, Body => {
            let after = after.and_then(<Body as Stored>::Key::from_index);
            let row = Body::table(self).iter_after(after).next()?;
            Some(Summary {
                entity: EntityRef::new(kind, row.key),
                id: &row.id,
                name: Stored::name(&row.body),
                status: Stored::status(&row.body),
                created_at: row.created_at,
                updated_at: row.updated_at,
            })
        })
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

/// The fields that entities of all kinds have. Filters and sorts read these, so they are compiled once for all kinds.
struct Summary<'a> {
    entity: EntityRef,
    id: &'a str,
    name: &'a str,
    status: Status,
    created_at: Timestamp,
    updated_at: Timestamp,
}

impl Summary<'_> {
    fn offer<'t>(&self, tenant: &'t TenantCatalog) -> Option<&'t Offer> {
        if self.entity.kind != EntityKind::Offer {
            return None;
        }
        Some(&tenant.offers.get(self.entity.key())?.body)
    }

    /// Returns an offer's tags. Other kinds have none.
    fn tags<'t>(&self, tenant: &'t TenantCatalog) -> &'t [String] {
        let Some(offer) = self.offer(tenant) else { return &[] };
        &offer.tags
    }

    /// Returns the time from an offer's start date to its end date, and all time for other kinds.
    fn schedule(&self, tenant: &TenantCatalog, calendar: &Calendar) -> Span {
        let Some(offer) = self.offer(tenant) else { return Span::ALWAYS };
        let hours = OpenHours::of(&offer.schedule, calendar);
        Span { from: hours.from, until: hours.until }
    }

    /// Returns the entity's priority, if its kind has one.
    fn priority(&self, tenant: &TenantCatalog) -> Option<u8> {
        let entity = self.entity;
        match entity.kind {
            EntityKind::Offer => Some(self.offer(tenant)?.priority.0),
            EntityKind::Rule => Some(tenant.rules.get(entity.key())?.body.priority.0),
            EntityKind::Policy => Some(tenant.policies.get(entity.key())?.body.priority.0),
            EntityKind::Guardrail => Some(tenant.guardrails.get(entity.key())?.body.priority.0),
            _ => None,
        }
    }
}

/// Sorts the matches, and drops all but the first `count`.
fn keep_first(found: &mut Vec<(Position, &str)>, order: &Order<'_>, count: usize) {
    found.sort_dyn_by(|left, right| order.compare(&left.0, &right.0));
    found.truncate(count);
}

fn resolve_id<'t, K: TableKey, T>(table: &'t Table<K, T>, reference: &Ref) -> Resolved<&'t str> {
    match table.resolve(reference) {
        Resolved::Found(key) => table.get(key).map_or(Resolved::Unknown, |row| Resolved::Found(row.id.as_str())),
        Resolved::Unknown => Resolved::Unknown,
        Resolved::Ambiguous => Resolved::Ambiguous,
    }
}
