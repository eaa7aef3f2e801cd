//! Reference rows as decisions read them: the tables of the catalog, and which of their columns become which facts.

use super::interner::Interner;
use super::slots::Names;
use crate::catalog::{ReferenceRow, ReferenceTable, TenantCatalog};
use crate::keys::{SchemaKey, Slot};

/// The data that flows load from a reference schema under one prefix.
#[derive(Clone, Debug, PartialEq)]
pub struct ReferenceSource {
    /// The key of the schema.
    pub schema: SchemaKey,
    /// Number of the namespace.
    pub namespace: u16,
    /// Columns; empty = all.
    pub fields: Vec<String>,
}

/// The reference tables that a snapshot reads.
/// By number of the source.
#[derive(Clone, Debug, Default)]
pub(crate) struct References(Box<[Reference]>);

#[derive(Clone, Debug)]
pub(crate) struct Reference {
    pub(crate) schema: SchemaKey,
    rows: ReferenceTable,
    /// Columns that anything compiled reads.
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

    /// Returns true if no flow loads any.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The row of a source that has this name.
    pub(crate) fn row(&self, source: usize, name: &str) -> Option<(&Reference, &ReferenceRow)> {
        let reference = &self.0[source];
        Some((reference, reference.rows.get(name)?))
    }

    /// The same with no other rows than these.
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
