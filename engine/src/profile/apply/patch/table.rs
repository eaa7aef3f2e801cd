//! Applies a [`ProfileTable`], and fills the dictionary with the texts that it repeats.

use hashbrown::{HashMap, HashSet};

use super::damaged;
use crate::limits::{TABLE_PROFILE_BYTES_MAX, TABLE_ROWS_MAX, WORD_BYTES, WORD_REPEATS_MIN};
use crate::profile::apply::draft::Draft;
use crate::profile::apply::{Names, Refusal};
use crate::profile::command::table::{ProfileTable, TableRow};
use crate::profile::packed::values::{PackedValue, Values};
use crate::profile::store::access::{ProfileId, StateReader};

impl<L: StateReader> Draft<'_, L> {
    /// Applies all rows, or none.
    ///
    /// # Errors
    /// [`Refusal::NeedsSingleRows`] if the table has too many rows or too heavy profiles, or if a row needs a command of its own:
    /// that of a visitor, of an id in a merge, or a customer's second row. So no check for visits or facts applies to a table.
    pub(crate) fn patch_all(&mut self, table: &ProfileTable) -> Result<(), Refusal> {
        let share = self.reader().share();
        let mut customers = HashSet::with_capacity(table.rows.len());
        for TableRow { customer, .. } in &table.rows {
            if !share.slots.contains(share.key.slot(&table.tenant, &customer.0)) {
                return Err(Refusal::WrongShard { epoch: share.epoch });
            }
            if customer.is_visitor() || !customers.insert(customer) || customers.len() > TABLE_ROWS_MAX {
                return Err(Refusal::NeedsSingleRows);
            }
        }

        self.reader().prefetch(table);
        self.writes.profiles.reserve_exact(table.rows.len());

        let mut names = Names::of(self.reader(), &table.tenant);
        let mut repeats = Repeats(HashMap::with_capacity(table.rows.len()));
        let mut bytes = 0;
        for row in &table.rows {
            let id = ProfileId { tenant: table.tenant.clone(), customer: row.customer.clone() };
            let mut profile = self.open_active(&id).map_err(|_| Refusal::NeedsSingleRows)?;
            bytes += profile.weight();
            if profile.visitor.is_some() || bytes > TABLE_PROFILE_BYTES_MAX {
                return Err(Refusal::NeedsSingleRows);
            }

            let mut values =
                Vec::with_capacity(row.attributes.as_ref().map_or(0, Values::len).min(table.columns.len()));
            for (column, value) in row.attributes.iter().flat_map(Values::iter) {
                let name = table.columns.get(column.0 as usize).ok_or_else(damaged)?;
                values.push((name.as_str(), repeats.stored_form(value, &mut names).ok_or_else(damaged)?));
            }

            self.patch_profile(&mut profile, &table.patch_without_values(row), values, &mut names)?;
            self.store_profile(id, profile);
        }

        self.writes.texts = names.fresh();
        Ok(())
    }
}

/// The number of times that a table has had each text that is not in the dictionary.
struct Repeats<'a>(HashMap<&'a str, u32>);

impl<'a> Repeats<'a> {
    /// Returns `value`, as a word if the dictionary has it or takes it now. Returns `None` if the value is damaged.
    fn stored_form(&mut self, value: PackedValue<'a>, names: &mut Names<'_>) -> Option<PackedValue<'a>> {
        let PackedValue::Text(bytes) = value else {
            return (value.word().is_none() && value.is_sound()).then_some(value);
        };

        let text = str::from_utf8(bytes).ok().filter(|text| PackedValue::of_text(text) == value)?;
        if !WORD_BYTES.contains(&text.len()) {
            return Some(value);
        }
        if let Some(word) = names.words().find(text) {
            return Some(PackedValue::Word(word));
        }

        let count = self.0.entry(text).or_default();
        *count += 1;
        let is_admitted = *count >= WORD_REPEATS_MIN && !names.words().is_full_dictionary();
        Some(if is_admitted { PackedValue::Word(names.add_word(text)) } else { value })
    }
}
