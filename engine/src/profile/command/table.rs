//! [`ProfileTable`]: patches of many customers that name their attributes once.
//!
//! Law: a table has the effect of its rows as single patches, or is refused as a whole and changes nothing.

use std::sync::Arc;

use bincode::{Decode, Encode};
use hashbrown::HashMap;

use crate::keys::{CustomerId, Symbol, TenantId};
use crate::limits::TABLE_NAME_BYTES_MAX;
use crate::profile::command::patch::{PackedValues, ProfilePatch, SetPatch};
use crate::profile::packed::values::{PackedValue, Values};
use crate::profile::store::symbols::TextTable;
use crate::value::Scalar;

/// The attributes and segments of many customers. Each row creates its customer.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct ProfileTable {
    /// The id of the tenant.
    pub tenant: TenantId,
    /// The attribute name of each column.
    pub(crate) columns: Arc<[String]>,
    /// True if the parts that a row has replace those of the profile. Otherwise they are added.
    pub(crate) replaces: bool,
    /// The rows, in the order in which they apply.
    pub rows: Vec<TableRow>,
}

/// One customer in a [`ProfileTable`].
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct TableRow {
    /// The id of the customer.
    pub customer: CustomerId,
    /// The values by the numbers of their columns. A null value removes the attribute.
    pub(crate) attributes: Option<Values>,
    segments: Option<Vec<String>>,
}

impl TableRow {
    /// Returns about the size of the row's encoding, in bytes.
    pub fn bytes(&self) -> usize {
        let of_segments: usize = self.segments.iter().flatten().map(|name| name.len() + 1).sum();
        self.customer.0.len() + self.attributes.as_ref().map_or(0, Values::weight) + of_segments
    }
}

impl ProfileTable {
    /// Returns a table with the same columns and other rows.
    #[must_use]
    pub fn with_rows(&self, rows: Vec<TableRow>) -> Self {
        ProfileTable { tenant: self.tenant.clone(), columns: Arc::clone(&self.columns), replaces: self.replaces, rows }
    }

    /// Returns the patch that a row of a table from [`TableBuilder`] stands for.
    pub fn patch(&self, row: &TableRow) -> ProfilePatch {
        let no_words = TextTable::default();
        let values = row.attributes.iter().flat_map(|values| values.unpacked(&no_words));
        let named = Vec::from_iter(values.map(|(column, value)| (self.columns[column.0 as usize].as_str(), value)));
        ProfilePatch { attributes: PackedValues::of(&named), ..self.patch_without_values(row) }
    }

    pub(crate) fn patch_without_values(&self, row: &TableRow) -> ProfilePatch {
        let clear = self.replaces && row.segments.is_some();
        ProfilePatch {
            clear_attributes: self.replaces && row.attributes.is_some(),
            segments: SetPatch { clear, remove: Vec::new(), add: row.segments.clone().unwrap_or_default() },
            creates: true,
            ..ProfilePatch::default()
        }
    }
}

/// Collects the rows of a [`ProfileTable`].
#[derive(Debug, Default)]
pub struct TableBuilder {
    columns: Vec<String>,
    numbers: HashMap<String, Symbol>,
    /// The total length of the columns' names, in bytes.
    name_bytes: usize,
    rows: Vec<TableRow>,
}

impl TableBuilder {
    /// Adds a row. Returns false, and adds no row, if the table has no room for the names of its attributes.
    pub fn add(
        &mut self,
        customer: &str,
        attributes: Option<&[(&str, Scalar<'_>)]>,
        segments: Option<&[String]>,
    ) -> bool {
        let mut values = Vec::with_capacity(attributes.map_or(0, <[_]>::len));
        for (name, value) in attributes.unwrap_or_default() {
            let previous = values.last().map(|(column, _)| *column);
            let Some(column) = self.column_after(previous, name) else { return false };
            values.push((column, PackedValue::from(value)));
        }

        let attributes = attributes.map(|_| Values::of_packed(values));
        self.rows.push(TableRow {
            customer: CustomerId::new(customer),
            attributes,
            segments: segments.map(<[_]>::to_vec),
        });
        true
    }

    /// Returns the column of `name`, which usually follows the column of the `previous` value.
    fn column_after(&mut self, previous: Option<Symbol>, name: &str) -> Option<Symbol> {
        let guess = previous.map_or(0, |previous| previous.0 + 1);
        if self.columns.get(guess as usize).is_some_and(|known| known == name) {
            return Some(Symbol(guess));
        }
        if let Some(column) = self.numbers.get(name) {
            return Some(*column);
        }

        self.name_bytes = Some(self.name_bytes + name.len()).filter(|bytes| *bytes <= TABLE_NAME_BYTES_MAX)?;
        let column = Symbol(self.columns.len() as u32);
        self.columns.push(name.to_owned());
        self.numbers.insert(name.to_owned(), column);
        Some(column)
    }

    /// Returns the table. With `replaces`, the parts that a row has replace those of the profile.
    pub fn finish(self, tenant: &TenantId, replaces: bool) -> ProfileTable {
        ProfileTable { tenant: tenant.clone(), columns: self.columns.into(), replaces, rows: self.rows }
    }
}
