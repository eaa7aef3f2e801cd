//! The attributes that a tenant's profiles have, and their types and values.

use std::collections::BTreeMap;

use crate::calendar::IsoDate;
use crate::collections::{CollectByInsert, SortDyn};
use crate::fields::record::choice;
use crate::keys::TenantId;
use crate::limits::{HINT_PROFILES_MAX, HINT_VALUES_MAX, HINT_VALUES_READ_MAX, WORD_CHARS_MAX};
use crate::profile::apply::visitors::Visitors;
use crate::profile::store::access::StateReader;
use crate::profile::store::shard::ShardState;
use crate::value::Value;

choice! {
    /// The type of a value, as imports and explanations name it.
    pub enum AttributeType {
        /// A text that is not a date.
        Text => "text",
        /// An ISO 8601 date or time.
        Date => "date",
        /// A number.
        Number => "number",
        /// True or false.
        Boolean => "boolean",
        /// A list.
        List => "list",
        /// An object.
        Object => "object",
    }
}

impl AttributeType {
    /// Returns the type of `value`; `None` if it is missing.
    pub fn of(value: &Value) -> Option<Self> {
        match value {
            Value::Null => None,
            Value::Text(text) if text.is_empty() => None,
            Value::Text(text) if IsoDate::parse(text).is_some() => Some(AttributeType::Date),
            Value::Text(_) => Some(AttributeType::Text),
            Value::Number(_) => Some(AttributeType::Number),
            Value::Bool(_) => Some(AttributeType::Boolean),
            Value::List(_) => Some(AttributeType::List),
            Value::Map(_) => Some(AttributeType::Object),
        }
    }
}

/// The number of profiles that have each attribute, by attribute name and value type.
pub type AttributeCounts = BTreeMap<String, BTreeMap<AttributeType, u64>>;

/// The number of sampled profiles that have each text value.
pub type ValueCounts = BTreeMap<String, u64>;

/// Returns the `limit` most frequent values, most frequent first.
pub fn most_frequent(counts: ValueCounts, limit: usize) -> Vec<(String, u64)> {
    let mut sorted: Vec<_> = counts.into_iter().collect();
    sorted.sort_dyn_by_key(|(_, count)| std::cmp::Reverse(*count));
    sorted.truncate(limit);
    sorted
}

impl ShardState {
    /// Counts the short text values of an attribute or column, or without `attribute` the segments, in a bounded sample of
    /// a tenant's customers. The members of a list count one by one. Returns only the most frequent values.
    pub fn count_values(&self, tenant: &TenantId, attribute: Option<&str>) -> ValueCounts {
        let Some(symbols) = self.symbols(tenant) else { return ValueCounts::new() };
        let wanted = attribute.and_then(|name| symbols.find(name));
        let texts = self.listed_profiles(tenant, Visitors::None).take(HINT_PROFILES_MAX).flat_map(|profile| {
            let segments = profile.segments.iter().filter(|_| attribute.is_none());
            let mut texts = Vec::from_iter(segments.map(|segment| symbols.name(*segment).to_string()));
            for value in profile.all_values().filter_map(|values| values.get(wanted?, &symbols.words)) {
                let members = value.as_list().unwrap_or(std::slice::from_ref(&value));
                texts.extend(members.iter().filter_map(Value::as_text).map(str::to_owned));
            }
            texts
        });

        let mut counts = ValueCounts::new();
        for text in texts.take(HINT_VALUES_READ_MAX).filter(|text| (1..=WORD_CHARS_MAX).contains(&text.len())) {
            *counts.entry(text).or_default() += 1;
        }
        most_frequent(counts, HINT_VALUES_MAX).into_iter().collect_by_insert()
    }

    /// Counts profiles by attribute, for the first `limit` names that sort after `after`. O(all attributes).
    pub fn count_attributes(&self, tenant: &TenantId, after: &str, limit: usize) -> AttributeCounts {
        let Some(symbols) = self.symbols(tenant) else { return AttributeCounts::new() };
        let mut counts = vec![BTreeMap::new(); symbols.len()];
        for profile in self.unsorted_of(tenant) {
            for (symbol, value) in profile.attributes.unpacked(&symbols.words) {
                if let Some(of_type) = AttributeType::of(&value) {
                    *counts[symbol.0 as usize].entry(of_type).or_insert(0) += 1;
                }
            }
        }
        let named = symbols.names().iter().map(ToString::to_string).zip(counts);
        let all: AttributeCounts =
            named.filter(|(name, types)| name.as_str() > after && !types.is_empty()).collect_by_insert();
        all.into_iter().take(limit).collect_by_insert()
    }
}
