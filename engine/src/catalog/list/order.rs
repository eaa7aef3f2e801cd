//! The orders of a list, and its cursors.
//!
//! A cursor has the sort value and the key of a page's last entity, and the next page starts after that pair. Keys are
//! unique and never reused, so no write can move an unchanged entity to the other side of a cursor.

use std::cmp::Ordering;

use crate::calendar::Calendar;
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::list::filter::folded;
use crate::catalog::list::{BadParameter, Filter, Summary};
use crate::catalog::tables::table::TableKey;
use crate::catalog::tenant::{Stored, TenantCatalog};

/// A field that a list can be sorted by.
#[derive(Clone, Copy)]
enum SortField {
    Name,
    Status,
    CreatedAt,
    UpdatedAt,
    Priority,
    StartDate,
    EndDate,
}

/// Returns the fields that a list of `kind` can be sorted by, with their names.
fn sort_fields(kind: EntityKind) -> Vec<(&'static str, SortField)> {
    let mut fields = vec![
        ("name", SortField::Name),
        ("status", SortField::Status),
        ("createdAt", SortField::CreatedAt),
        ("updatedAt", SortField::UpdatedAt),
    ];
    if matches!(kind, EntityKind::Offer | EntityKind::Rule | EntityKind::Policy | EntityKind::Guardrail) {
        fields.push(("priority", SortField::Priority));
    }
    if kind == EntityKind::Offer {
        fields.push(("startDate", SortField::StartDate));
        fields.push(("endDate", SortField::EndDate));
    }
    fields
}

impl EntityKind {
    /// Returns the valid values of [`Filter::sort`] for this kind.
    pub fn sorts(self) -> Vec<String> {
        let mut sorts = Vec::new();
        for (name, _) in sort_fields(self) {
            sorts.push(name.to_owned());
            sorts.push(format!("-{name}"));
        }
        sorts
    }
}

/// The position of an entity in ascending order. A sort field sets either `number` or `text`, and `key` breaks ties.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    number: i64,
    text: String,
    key: u32,
}

/// The order of a list, and the start of the requested page.
pub(super) struct Order<'a> {
    /// The requested sort; empty for the order of keys.
    sort: &'a str,
    field: Option<SortField>,
    is_descending: bool,
    /// True if first keys stand in for keys, so that restored entities keep their positions. Exports record this order.
    uses_first_keys: bool,
    /// The position of the previous page's last entity.
    after: Option<Position>,
    /// The time zone of dates. A sorted list keeps the zone of its first page, because another would move schedules.
    zone: String,
    /// The calendar of `zone`.
    pub(super) calendar: Calendar,
}

impl<'a> Order<'a> {
    /// Reads the sort and the cursor of `filter`.
    pub(super) fn new(tenant: &TenantCatalog, kind: EntityKind, filter: &'a Filter) -> Result<Self, BadParameter> {
        let sort = filter.sort.as_deref().unwrap_or_default();
        let field_name = sort.strip_prefix('-').unwrap_or(sort);
        let field = sort_fields(kind).iter().find(|(name, _)| *name == field_name).map(|(_, field)| *field);
        if filter.sort.is_some() && field.is_none() {
            return Err(BadParameter { name: "sort", message: format!("must be one of {}", kind.sorts().join(", ")) });
        }

        let settings = tenant.settings();
        let mut zone = settings.time_zone.clone();
        let after = match &filter.cursor {
            None => None,
            Some(cursor) if field.is_none() => Some(read_key_cursor(cursor, kind).ok_or_else(bad_cursor)?),
            Some(cursor) => {
                let (position, first_zone) = read_sorted_cursor(cursor, sort).ok_or_else(bad_cursor)?;
                zone = first_zone;
                Some(position)
            }
        };

        // The zone of the settings is always valid.
        let calendar = Calendar::new(&zone, settings.week_start).map_err(|_| bad_cursor())?;

        let keeps_order =
            matches!(kind, EntityKind::Placement | EntityKind::Rule | EntityKind::Policy | EntityKind::Guardrail);
        let uses_first_keys = keeps_order && for_kind!(kind, Body => Body::table(tenant).has_successors());
        Ok(Order { sort, field, is_descending: sort.starts_with('-'), uses_first_keys, after, zone, calendar })
    }

    /// Returns true if the list is in the order of its table, so that a scan can stop when the page is full.
    pub(super) fn is_by_key(&self) -> bool {
        self.field.is_none() && !self.uses_first_keys
    }

    /// Returns the key after which the scan of the table starts; `None` to start at the first row.
    pub(super) fn scan_after(&self) -> Option<u32> {
        self.after.as_ref().filter(|_| self.is_by_key()).map(|after| after.key)
    }

    /// Returns the entity's position, or `None` if the entity belongs to an earlier page.
    pub(super) fn position(&self, tenant: &TenantCatalog, row: &Summary<'_>) -> Option<Position> {
        let mut position = Position { key: row.entity.index, ..Position::default() };
        if self.uses_first_keys {
            position.key = for_kind!(row.entity.kind, Body => Body::table(tenant).first_key(row.entity.key()).index());
        }

        match self.field {
            None => {}
            Some(SortField::Name) => position.text = folded(row.name),
            Some(SortField::Status) => position.number = row.status as i64,
            Some(SortField::CreatedAt) => position.number = row.created_at.0,
            Some(SortField::UpdatedAt) => position.number = row.updated_at.0,
            Some(SortField::Priority) => position.number = row.priority(tenant).map_or(0, i64::from),
            Some(SortField::StartDate) => position.number = row.schedule(tenant, &self.calendar).from.0,
            Some(SortField::EndDate) => position.number = row.schedule(tenant, &self.calendar).until.0,
        }

        let is_ahead = self.after.as_ref().is_none_or(|after| self.compare(after, &position).is_lt());
        is_ahead.then_some(position)
    }

    /// Compares two positions in the direction of the list.
    pub(super) fn compare(&self, left: &Position, right: &Position) -> Ordering {
        if self.is_descending { right.cmp(left) } else { left.cmp(right) }
    }

    /// Returns the cursor of the page that starts after `last`. A cursor needs no escaping in a URL.
    pub(super) fn cursor_after(&self, last: &Position) -> String {
        if self.field.is_none() {
            return last.key.to_string();
        }
        format!("{}.{}.{}.{}.{}", self.sort, last.number, to_hex(&last.text), last.key, to_hex(&self.zone))
    }
}

fn bad_cursor() -> BadParameter {
    let message = "the cursor is not valid; send the cursor from the previous page unchanged and with the same sort, \
                   or omit it to start over";
    BadParameter { name: "cursor", message: message.to_owned() }
}

/// Reads the cursor of a list in the order of keys.
fn read_key_cursor(cursor: &str, kind: EntityKind) -> Option<Position> {
    let key: u32 = cursor.parse().ok()?;
    let is_key = for_kind!(kind, Body => <Body as Stored>::Key::from_index(key).is_some());
    is_key.then_some(Position { number: 0, text: String::new(), key })
}

/// Reads the position and the time zone from the cursor of a list that is sorted by `sort`.
fn read_sorted_cursor(cursor: &str, sort: &str) -> Option<(Position, String)> {
    let mut parts = cursor.strip_prefix(sort)?.strip_prefix('.')?.splitn(4, '.');
    let number = parts.next()?.parse().ok()?;
    let text = from_hex(parts.next()?)?;
    let key = parts.next()?.parse().ok()?;
    let zone = from_hex(parts.next()?)?;
    Some((Position { number, text, key }, zone))
}

fn to_hex(text: &str) -> String {
    let mut hex = String::new();
    for byte in text.bytes() {
        hex += &format!("{byte:02x}");
    }
    hex
}

fn from_hex(hex: &str) -> Option<String> {
    let mut bytes = Vec::new();
    for start in (0..hex.len()).step_by(2) {
        bytes.push(u8::from_str_radix(hex.get(start..start + 2)?, 16).ok()?);
    }
    String::from_utf8(bytes).ok()
}
