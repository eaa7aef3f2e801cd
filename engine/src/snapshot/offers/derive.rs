//! The columns of a block that depend on shared tenant data as well as on its offers. A column is rebuilt only when
//! the shared data that it depends on changes.

use std::sync::Arc;

use super::block::{Cell, Column, OfferBlock};
use super::columns::PlanColumns;
use super::rule_columns::{rule_columns, test_columns, wide_columns};
use super::schedule::Schedules;
use crate::catalog::TenantCatalog;
use crate::fields::record::Record as _;
use crate::keys::CategoryKey;
use crate::model::Status;
use crate::model::collection::Collection;
use crate::primitives::schedule::OpenHours;
use crate::snapshot::bitset::{Bits, Members, and, put};
use crate::snapshot::flows::CompiledInventory;
use crate::snapshot::models::tails;
use crate::snapshot::shared::Shared;
use crate::snapshot::slots::{Field, Names};
use crate::time::HOUR_MS;
use crate::value::Value;

impl OfferBlock {
    /// Builds the columns that depend on the tenant data `shared`. Reuses each column built for the previous data `was`
    /// if the column's inputs are unchanged. O(shared + stale columns).
    pub(crate) fn derive(&mut self, catalog: &TenantCatalog, names: &Names, shared: &Shared, was: Option<&Shared>) {
        if was.is_none() {
            self.follow_calendar(shared);
        }
        if was.is_none_or(|was| was.fatigue != shared.fatigue) {
            self.follow_fatigue(shared);
        }

        self.collections = (0..shared.collections.len())
            .map(|number| match was.and_then(|was| was.same_collection(shared, number)) {
                Some(known) => Arc::clone(&self.collections[known]),
                None => Arc::new(self.collect(catalog, &shared.collections[number].body)),
            })
            .collect();

        let inventories = shared.parts.inventories.values().iter().map(|inventory| {
            let known = was.and_then(|was| was.parts.inventories.values().iter().position(|known| known == inventory));
            known.map_or_else(|| self.take_inventory(inventory), |known| Arc::clone(&self.inventories[known]))
        });
        self.inventories = inventories.collect();

        let plans = shared.parts.plans.values().iter().map(|plan| {
            let was = was.filter(|was| !plan.is_relative() || was.largest == shared.largest);
            match was.and_then(|was| was.parts.plans.values().iter().position(|known| known == plan)) {
                Some(known) => Arc::clone(&self.plans[known]),
                None => Arc::new(PlanColumns::new(plan, self, &shared.largest)),
            }
        });
        self.plans = plans.collect();

        let changed = self.follow_fields(names, shared, was);
        let wide = wide_columns(self, shared, was, &changed);
        self.rule_columns = rule_columns(self, shared, &wide, was, &changed);
        self.wide = wide;
        self.tests = test_columns(self, shared, was, &changed);
        self.tails = tails(self, shared, was, &changed);
    }

    fn follow_calendar(&mut self, shared: &Shared) {
        let mut hours = vec![OpenHours::ALWAYS; self.len];
        let mut mandatory = Vec::new();
        for (position, offer) in self.by_key() {
            hours[position as usize] = OpenHours::of(&offer.body.schedule, &shared.calendar);
            if let Some(expires) = offer.body.mandatory_expires_at.as_ref().filter(|_| offer.body.mandatory) {
                mandatory.push((position, shared.calendar.resolve_end(expires)));
            }
        }
        mandatory.sort_unstable();
        self.schedules = Arc::new(Schedules::new(&hours));
        self.hours = hours.into();
        self.mandatory = mandatory.into();
    }

    fn follow_fatigue(&mut self, shared: &Shared) {
        let (half_life, strength) = shared.fatigue;
        let mut fatigue = vec![(0.0, 0.0); self.len];
        for (position, offer) in self.by_key() {
            let own = &offer.body.fatigue;
            let half_life = own.half_life_hours.unwrap_or(half_life) * HOUR_MS as f64;
            fatigue[position as usize] = (half_life, own.strength.unwrap_or(strength));
        }
        self.fatigue = fatigue.into();
    }

    /// Returns the general offers that belong to a collection.
    fn collect(&self, catalog: &TenantCatalog, collection: &Collection) -> Bits {
        if collection.status != Status::Active {
            return Bits::none(self.len);
        }
        if !collection.offer_ids.is_empty() {
            let listed = collection.offer_ids.iter().filter_map(|id| catalog.offers().key_of(&id.0));
            let mut listed = Bits::of(self.len, listed.filter_map(|key| self.position(key)));
            and(&mut listed.0, &self.general.0);
            return listed;
        }
        let mut all = Bits::clone(&self.general);
        for tag in &collection.all_of {
            match self.tagged.get(tag.as_str()) {
                Some(Members::Many(bits)) => and(&mut all.0, &bits.0),
                Some(Members::Few(few)) => and(&mut all.0, &Bits::of(self.len, few.iter().copied()).0),
                None => return Bits::none(self.len),
            }
        }
        if !collection.any_of.is_empty() {
            let mut any = Bits::none(self.len);
            let tagged = collection.any_of.iter().filter_map(|tag| self.tagged.get(tag.as_str()));
            tagged.for_each(|members| members.or_into(&mut any.0));
            and(&mut all.0, &any.0);
        }
        all
    }

    fn take_inventory(&self, inventory: &CompiledInventory) -> Arc<Bits> {
        let mut bits = Bits::none(self.len);
        match inventory {
            CompiledInventory::All => return Arc::clone(&self.general),
            CompiledInventory::Categories(categories, sub_categories) => {
                let members = categories.iter().filter_map(|key| self.by_category.get(key));
                let more = sub_categories.iter().filter_map(|key| self.by_sub_category.get(key));
                members.chain(more).for_each(|members| members.or_into(&mut bits.0));
            }
            CompiledInventory::Named(offers) => {
                let positions = offers.iter().filter_map(|key| self.position(*key));
                positions.for_each(|position| put(&mut bits.0, position, true));
            }
            CompiledInventory::Common(inventories) => {
                bits = Bits::clone(&self.general);
                inventories.iter().for_each(|inventory| and(&mut bits.0, &self.take_inventory(inventory).0));
            }
        }
        and(&mut bits.0, &self.general.0);
        Arc::new(bits)
    }

    /// Builds the columns of fields that are read for the first time or whose computation changed.
    /// Returns the numbers of the changed fields.
    fn follow_fields(&mut self, names: &Names, shared: &Shared, was: Option<&Shared>) -> Vec<u16> {
        let renumbered = was.map(|was| shared.renumbered_fields(was)).unwrap_or_default();
        let renamed = was.is_some_and(|was| !category_names(was).eq(category_names(shared)));
        let is_stale = |field: &Field| {
            was.is_none()
                || renumbered.contains(field.name.as_str())
                || renamed && field.built_in && field.name == CATEGORY
        };
        let numbered = || names.fields().iter().enumerate();
        let stale: Vec<(usize, &Field)> =
            numbered().filter(|(number, field)| *number >= self.fields.len() || is_stale(field)).collect();
        if stale.is_empty() {
            return Vec::new();
        }

        let mut columns = vec![vec![Cell::Stored(Value::Null); self.len]; stale.len()];
        let readings: Vec<_> = stale.iter().map(|(_, field)| field.metric.clone().map(Arc::new)).collect();
        for (position, offer) in self.by_key() {
            let category = self.categories[position as usize];
            let computed = category.and_then(|category| shared.computed_of.get(&category));
            let computed = computed.map_or(&[][..], Vec::as_slice);
            for (((_, field), reading), column) in stale.iter().zip(&readings).zip(&mut columns) {
                if let Some(reading) = reading {
                    column[position as usize] = Cell::Metric(Arc::clone(reading));
                    continue;
                }

                let stored = match field.name.as_str() {
                    _ if !field.built_in => None,
                    "id" => Some(Value::text(&offer.id)),
                    // Taken by writes in place of the id, and not stored: a category may be renamed.
                    CATEGORY => Some(category_name(shared, category)),
                    name => offer.body.write_member(name),
                };
                let custom =
                    || match computed.iter().find(|number| shared.computed[**number as usize].name == field.name) {
                        Some(number) => Cell::Computed(*number),
                        None => Cell::Stored(offer.body.custom_fields.get(&field.name).cloned().unwrap_or_default()),
                    };
                column[position as usize] = stored.map_or_else(custom, Cell::Stored);
            }
        }

        let mut fields = std::mem::take(&mut self.fields).into_vec();
        let mut changed = Vec::new();
        for ((number, _), cells) in stale.iter().zip(columns) {
            let column = Arc::new(Column { cells: cells.into() });
            match fields.get_mut(*number) {
                Some(known) => {
                    *known = column;
                    changed.push(*number as u16);
                }
                None => fields.push(column),
            }
        }
        self.fields = fields.into();
        changed
    }
}

/// The offer field that holds the name of the offer's category.
const CATEGORY: &str = "category";

fn category_names(shared: &Shared) -> impl Iterator<Item = (&CategoryKey, &str)> {
    shared.categories.iter().map(|(key, category)| (key, category.body.name.as_str()))
}

fn category_name(shared: &Shared, category: Option<CategoryKey>) -> Value {
    let found = category.and_then(|category| shared.categories.get(&category));
    found.map_or(Value::Null, |category| Value::text(&category.body.name))
}
