//! Validates categories and sub-categories.

use std::collections::BTreeSet;

use crate::catalog::entity::{Authored, Context, Findings, entity_ref_of, resolve};
use crate::catalog::kinds::EntityKind;
use crate::catalog::refusal::{Touched, shown};
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tables::table::TableKey;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::common::{formula, text};
use crate::catalog::validate::offer::custom_fields;
use crate::catalog::value_kind::Kind;
use crate::catalog::write::delete::id_of;
use crate::collections::SortDyn;
use crate::keys::{CategoryKey, SubCategoryKey};
use crate::model::Entity;
use crate::model::category::{Category, CustomFieldType, SubCategory};
use crate::value::Value;

/// Maximum number of categories in a tenant.
pub(crate) const CATEGORIES_MAX: usize = 10_000;

impl Authored for Category {
    const ROWS_MAX: usize = CATEGORIES_MAX;
    const UNIQUE_NAME: bool = true;
    const READ_ONLY: &'static [&'static str] = &["subCategories"];
    // Formulas read the other fields.
    const DEPENDENT: &'static [(&'static str, &'static str)] = &[("customFields", "customFields")];

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        let faults = &mut findings.faults;
        text::check_name("name", &self.name, faults);
        text::check_description(&self.description, faults);
        text::check_length("icon", &self.icon, crate::limits::WORD_CHARS_MAX, faults);
        text::check_length("color", &self.color, crate::limits::WORD_CHARS_MAX, faults);
        custom_fields::check_schema(context.tenant, &self.custom_fields, faults);
        faults.within("customFields", |faults| formula::check_reads(context.tenant, &names_read(self), faults));
    }

    fn reindex(tenant: &mut TenantCatalog, _key: CategoryKey, before: Option<&Self>, after: Option<&Self>) {
        if before.map(|body| &body.custom_fields) == after.map(|body| &body.custom_fields) {
            return;
        }
        let reads = |body: Option<&Self>| body.map(names_read).unwrap_or_default();
        tenant.index.reread(&reads(before), reads(after));
        let fields = |body: Option<&Self>| -> BTreeSet<(String, Kind)> {
            let fields = body.into_iter().flat_map(|body| &body.custom_fields);
            fields.map(|field| (field.name.clone(), Kind::of_field(field))).collect()
        };
        tenant.index.reschema(&fields(before), fields(after));
    }

    fn touched(_: &TenantCatalog, _: CategoryKey, before: Option<&Self>, after: Option<&Self>) -> Vec<Touched> {
        let read = |body: &Self| (body.name.clone(), body.status, body.custom_fields.clone());
        if before.map(read) == after.map(read) { Vec::new() } else { vec![Touched::Shared] }
    }

    fn computed_members(row: &Entity<CategoryKey, Self>, tenant: &TenantCatalog) -> Vec<(&'static str, Value)> {
        let users = tenant.index.users_of_kind(EntityRef::new(EntityKind::Category, row.key), EntityKind::SubCategory);
        let mut rows: Vec<_> = users.filter_map(|user| tenant.sub_categories.get(user.key())).collect();
        rows.sort_dyn_by_key(|row| (row.body.ordinal, row.key));
        vec![("subCategories", Value::list(rows.into_iter().map(|row| tenant.show(row))))]
    }
}

impl Authored for SubCategory {
    const ROWS_MAX: usize = 100_000;
    const UNIQUE_NAME: bool = false;

    fn stand_in() -> Value {
        Value::map([("name", Value::text("-")), ("categoryId", Value::text("-"))])
    }

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        let tenant = context.tenant;
        text::check_name("name", &self.name, &mut findings.faults);
        text::check_description(&self.description, &mut findings.faults);

        let category = resolve::<Category>(tenant, "categoryId", &mut self.category_id, &mut findings.faults);
        let Some(category) = category else { return };
        if tenant.index.sub_category_names.other(&(category.index(), self.name.clone()), context.key()).is_some() {
            let message = format!(
                "another sub-category of the category is named {:?}; choose a different name",
                shown(&self.name)
            );
            findings.dependent.add_at("name", message);
        }

        let Some(before) = context.before else { return };
        let has_moved = before.body.category_id != self.category_id;
        let stays_behind = |user: &EntityRef| match user.kind {
            EntityKind::Offer => !tenant.index.is_user(EntityRef::new(EntityKind::Category, category), *user),
            _ => has_moved,
        };
        if (has_moved || context.is_stored(self))
            && let Some(user) =
                tenant.index.users(EntityRef::new(EntityKind::SubCategory, before.key)).find(stays_behind)
        {
            findings.dependent.add_at(
                "categoryId",
                format!(
                    "the sub-category cannot move to another category while the {} {} uses it; remove that reference \
                     first, or create a new sub-category",
                    user.kind.noun(),
                    id_of(tenant, user)
                ),
            );
        }
    }

    fn references(&self, tenant: &TenantCatalog) -> Vec<EntityRef> {
        entity_ref_of::<Category>(tenant, &self.category_id).into_iter().collect()
    }

    fn reindex(tenant: &mut TenantCatalog, key: SubCategoryKey, before: Option<&Self>, after: Option<&Self>) {
        let place = |body: &Self| Some((tenant.categories.key_of(&body.category_id.0)?.index(), body.name.clone()));
        tenant.index.sub_category_names.rename(key, [before, after].map(|body| body.and_then(place)));
    }

    fn touched(_: &TenantCatalog, _: SubCategoryKey, before: Option<&Self>, after: Option<&Self>) -> Vec<Touched> {
        let read = |body: &Self| (body.name.clone(), body.status);
        if before.map(read) == after.map(read) { Vec::new() } else { vec![Touched::Shared] }
    }
}

/// Returns the names that a category's formulas read.
pub(crate) fn names_read(category: &Category) -> BTreeSet<String> {
    let formulas = category.custom_fields.iter().filter(|field| field.field_type == CustomFieldType::Computed);
    formulas.filter_map(|field| field.formula.as_deref()).flat_map(formula::names_read).collect()
}
