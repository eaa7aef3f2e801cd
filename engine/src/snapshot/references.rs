//! Reference data for decisions: the catalog's reference tables, and the mapping from their columns to facts.

use super::interner::Interner;
use super::slots::Names;
use crate::catalog::{ReferenceRow, ReferenceTable, TenantCatalog};
use crate::keys::{SchemaKey, Slot};

/// The data that flows load from a reference schema under one prefix.
#[derive(Clone, Debug, PartialEq)]
pub struct ReferenceSource {
    /// The key of the schema.
    pub schema: SchemaKey,
    /// Index of the namespace that the columns are loaded into.
    pub namespace: u16,
    /// The columns to load. An empty list loads all columns.
    pub fields: Vec<String>,
}

/// The reference tables that a snapshot reads, indexed by source number.
#[derive(Clone, Debug, Default)]
pub(crate) struct References(Box<[Reference]>);

#[derive(Clone, Debug)]
pub(crate) struct Reference {
    pub(crate) schema: SchemaKey,
    rows: ReferenceTable,
    /// The columns that compiled expressions read, each with its fact slot.
    pub(crate) columns: Box<[(usize, Slot)]>,
}

impl References {
    /// Binds the columns of `sources` to the facts that `names` knows. O(columns): rows are shared with the catalog.
    pub(crate) fn new(catalog: &TenantCatalog, names: &Names, sources: &Interner<ReferenceSource>) -> Self {
        let bind = |source: &ReferenceSource| {
            let fields = catalog.schemas().get(source.schema).map_or(&[][..], |schema| &schema.body.fields);
            let loaded = fields
                .iter()
                .enumerate()
                .filter(|(_, field)| source.fields.is_empty() || source.fields.contains(&field.name));
            let columns =
                loaded.filter_map(|(place, field)| Some((place, names.find_fact(source.namespace, &field.name)?)));
            Reference {
                schema: source.schema,
                rows: catalog.reference_rows(source.schema).cloned().unwrap_or_else(|| {
                    ReferenceTable::new(fields.iter().position(|field| field.is_unique).unwrap_or_default())
                }),
                columns: columns.collect(),
            }
        };
        References(sources.values().iter().map(bind).collect())
    }

    /// Returns true if no flow loads reference rows.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the columns of `source` that compiled expressions read, each with its fact slot.
    pub(crate) fn columns(&self, source: usize) -> &[(usize, Slot)] {
        &self.0[source].columns
    }

    /// Returns the table of `source` and its row named `name`.
    pub(crate) fn row(&self, source: usize, name: &str) -> Option<(&Reference, &ReferenceRow)> {
        let reference = &self.0[source];
        Some((reference, reference.rows.get(name)?))
    }

    /// Returns a copy whose tables contain only `rows`.
    pub(crate) fn of(&self, rows: &[(SchemaKey, ReferenceRow)]) -> Self {
        let mut references = self.clone();
        for reference in &mut references.0 {
            let mut table = ReferenceTable::new(reference.rows.key());
            let own = rows.iter().filter(|(schema, _)| *schema == reference.schema);
            own.for_each(|(_, row)| table.put(ReferenceRow::clone(row)));
            reference.rows = table;
        }
        references
    }
}
