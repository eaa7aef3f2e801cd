//! Lookup sets shared by the checks of one command. Each is built on first use, in O(n log n).

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::condition;
use crate::catalog::value_kind::Kind;
use crate::expr::{Name, Namespace};
use crate::keys::SchemaKey;
use crate::model::category::CustomFieldType;

/// A tenant's catalog with lazily built lookup sets. After the first use, each lookup costs O(log n).
pub(crate) struct Lookups<'a> {
    pub(crate) tenant: &'a TenantCatalog,
    computed_fields: OnceCell<BTreeSet<&'a str>>,
    columns: OnceCell<BTreeSet<(SchemaKey, &'a str)>>,
    column_kinds: OnceCell<BTreeMap<&'a str, Kind>>,
    prefixes: OnceCell<BTreeSet<&'a str>>,
}

impl<'a> Lookups<'a> {
    pub(crate) fn new(tenant: &'a TenantCatalog) -> Self {
        Lookups {
            tenant,
            computed_fields: OnceCell::new(),
            columns: OnceCell::new(),
            column_kinds: OnceCell::new(),
            prefixes: OnceCell::new(),
        }
    }

    /// Returns true if any category has a computed field of this name.
    pub(crate) fn is_computed(&self, name: &str) -> bool {
        let names = self.computed_fields.get_or_init(|| {
            let fields = self.tenant.categories().iter().flat_map(|category| &category.body.custom_fields);
            fields
                .filter(|field| field.field_type == CustomFieldType::Computed)
                .map(|field| field.name.as_str())
                .collect()
        });
        names.contains(name)
    }

    /// Returns true if the schema has a field of this name.
    pub(crate) fn has_column(&self, schema: SchemaKey, name: &str) -> bool {
        let columns = self.columns.get_or_init(|| {
            let schemas = self.tenant.schemas().iter();
            schemas.flat_map(|row| row.body.fields.iter().map(move |field| (row.key, field.name.as_str()))).collect()
        });
        columns.contains(&(schema, name))
    }

    /// Returns the type that the tenant's customer schemas declare for an attribute such as `age` or `customer.age`.
    /// Returns `Kind::Any` if columns of that name differ in type, or if a reference schema has such a column,
    /// because a reference schema may be loaded under any prefix.
    pub(crate) fn kind_of_attribute(&self, attribute: &str) -> Kind {
        let Name { namespace: Namespace::Bare | Namespace::Customer, path: column } = Name::from(attribute) else {
            return Kind::Any;
        };
        let kinds = self.column_kinds.get_or_init(|| {
            let mut kinds = BTreeMap::new();
            for (name, kind) in condition::columns(self.tenant) {
                kinds.entry(name).and_modify(|known: &mut Kind| *known = known.join(kind)).or_insert(kind);
            }
            kinds
        });
        kinds.get(column.as_str()).copied().unwrap_or(Kind::Any)
    }

    /// Returns true if a published flow loads rows under `prefix`.
    pub(crate) fn is_loaded(&self, prefix: &str) -> bool {
        let prefixes = self.prefixes.get_or_init(|| {
            let tenant = self.tenant;
            let versions = tenant.flows().iter().filter_map(|flow| tenant.current_version(flow.key));
            versions.flat_map(|version| version.config.enrich_sources()).map(|source| source.prefix.as_str()).collect()
        });
        prefixes.contains(prefix)
    }
}
