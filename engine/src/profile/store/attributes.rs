//! The attributes that a tenant's profiles have, and their types.

use std::collections::BTreeMap;

use crate::calendar::IsoDate;
use crate::fields::record::choice;
use crate::keys::TenantId;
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

impl ShardState {
    /// Counts profiles by attribute, for the first `limit` names that sort after `after`. O(all attributes).
    pub fn count_attributes(&self, tenant: &TenantId, after: &str, limit: usize) -> AttributeCounts {
        let (Some(number), Some(symbols)) = (self.numbers.get(tenant), self.symbols(tenant)) else {
            return AttributeCounts::new();
        };
        let mut counts = vec![BTreeMap::new(); symbols.len()];
        for (symbol, value) in
            self.unsorted().filter(|entry| entry.tenant == *number).flat_map(|entry| &entry.profile.attributes)
        {
            if let Some(of_type) = AttributeType::of(value) {
                *counts[symbol.0 as usize].entry(of_type).or_insert(0) += 1;
            }
        }
        let named = symbols.names().iter().map(ToString::to_string).zip(counts);
        let all: AttributeCounts = named.filter(|(name, types)| name.as_str() > after && !types.is_empty()).collect();
        all.into_iter().take(limit).collect()
    }
}
