//! A bounded search of a shard's profiles for attributes, values and segments. Its result becomes the warnings of a
//! write.

use std::collections::{BTreeMap, BTreeSet};

use bincode::{Decode, Encode};

use crate::calendar::UTC;
use crate::catalog::write::probes::Probe;
use crate::collections::CollectByInsert;
use crate::expr::Condition;
use crate::expr::compare::fold_case;
use crate::keys::{Symbol, TenantId};
use crate::profile::packed::values::Values;
use crate::profile::store::access::StateReader;
use crate::profile::store::attributes::AttributeType;
use crate::profile::store::shard::ShardState;
use crate::value::Value;

/// The result of searching the profiles of one or more shards for attributes, values and segments.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Survey {
    /// The number of the tenant's profiles that were read.
    pub profiles: u64,
    /// One result for each probe, in the order of the probes.
    pub results: Vec<ProbeResult>,
}

/// The result of searching for one attribute, value or segment. The default means that no profile was read.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct ProbeResult {
    /// True if a profile has the attribute, value or segment.
    pub is_found: bool,
    /// True if no profile has the attribute, value or segment. After a partial search, both flags may be false.
    pub is_absent: bool,
    /// The types that an attribute was seen with.
    pub types: BTreeSet<StoredType>,
}

/// The type of a stored value. A list has the type of its first member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct StoredType {
    /// The type of the value, or of the list's member.
    pub item: AttributeType,
    /// True for a list.
    pub is_list: bool,
}

impl StoredType {
    fn of(value: &Value) -> Option<Self> {
        let item = value.as_list().map_or(Some(value), <[Value]>::first)?;
        Some(StoredType { item: AttributeType::of(item)?, is_list: value.as_list().is_some() })
    }

    /// Returns true if `condition` can be evaluated for a value of this type. For other types, the condition is unknown
    /// and never passes.
    pub fn suits(self, condition: &Condition) -> bool {
        let item = match self.item {
            AttributeType::Text => Value::text("a"),
            AttributeType::Date => Value::text("2000-01-01"),
            AttributeType::Number => Value::Number(0.0),
            AttributeType::Boolean => Value::Bool(true),
            AttributeType::List => Value::list([Value::Null]),
            AttributeType::Object => Value::map([("a", Value::Null)]),
        };
        condition.test(&if self.is_list { Value::list([item]) } else { item }, &UTC).is_some()
    }
}

impl Survey {
    /// Returns the result of a shard that did not answer.
    pub fn unanswered(probes: usize) -> Self {
        Survey { profiles: 0, results: vec![ProbeResult::default(); probes] }
    }

    /// Adds the result of another shard for the same probes.
    #[must_use]
    pub fn merged(mut self, other: Survey) -> Self {
        self.profiles += other.profiles;
        for (own, other) in self.results.iter_mut().zip(other.results) {
            own.is_found |= other.is_found;
            own.is_absent &= other.is_absent;
            own.types.extend(other.types);
        }
        self
    }
}

impl ShardState {
    /// Looks for `probes` in a tenant's profiles until `steps` are used. O(steps + names of the tenant).
    ///
    /// A step is one profile, one of its values or segments, or the comparison of 64 bytes.
    pub fn survey(&self, tenant: &TenantId, probes: &[Probe], mut steps: usize) -> Survey {
        let absent = ProbeResult { is_absent: true, ..ProbeResult::default() };
        let mut survey = Survey { profiles: 0, results: vec![absent; probes.len()] };
        let (Some(number), Some(symbols)) = (self.numbers.get(tenant), self.symbols(tenant)) else { return survey };
        let mut of_values = BTreeMap::<Symbol, Vec<(usize, Option<Condition>)>>::new();
        let mut by_segment = BTreeMap::<_, Vec<usize>>::new();
        for (index, probe) in probes.iter().enumerate() {
            let (name, condition) = match probe {
                Probe::Attribute(name) => (name, None),
                Probe::Value { attribute, operator, value, ignore_case } => {
                    (attribute, Some(Condition { ignore_case: *ignore_case, ..Condition::new(*operator, value) }))
                }
                Probe::Segment(name) => {
                    by_segment.entry(fold_case(name)).or_default().push(index);
                    continue;
                }
            };
            if let Some(symbol) = symbols.find(name) {
                of_values.entry(symbol).or_default().push((index, condition));
            }
        }
        let named = symbols.names().iter().zip(0..).take_while(|_| !by_segment.is_empty());
        let of_segments: BTreeMap<Symbol, &Vec<usize>> = named
            .filter_map(|(name, symbol)| Some((Symbol(symbol), by_segment.get(&*fold_case(name))?)))
            .collect_by_insert();
        // A name without a symbol is absent, however many profiles there are.
        let sought = of_values.values().flatten().map(|(index, _)| *index);
        let sought: Vec<usize> = sought.chain(of_segments.values().copied().flatten().copied()).collect();
        let mut is_complete = true;
        for entry in self.unsorted().take_while(|_| !sought.is_empty()) {
            if steps == 0 {
                is_complete = false;
                break;
            }
            steps -= 1;
            if entry.tenant != *number {
                continue;
            }
            survey.profiles += 1;
            let profile = &entry.profile;
            let mut used = profile.segments.len();
            for index in profile.segments.iter().filter_map(|segment| of_segments.get(segment).copied()).flatten() {
                survey.results[*index].is_found = true;
            }
            for (symbol, value) in profile.all_values().flat_map(Values::iter) {
                used += 1;
                let Some(probes) = of_values.get(&symbol) else { continue };
                let value = &value.unpack(&symbols.words);
                for (index, condition) in probes {
                    let result = &mut survey.results[*index];
                    match condition {
                        None => {
                            result.is_found = true;
                            result.types.extend(StoredType::of(value));
                        }
                        Some(_) if result.is_found => {}
                        Some(condition) => {
                            used += steps_to_compare(value);
                            result.is_found = condition.holds(value, &UTC);
                        }
                    }
                }
            }
            steps = steps.saturating_sub(used);
        }
        for index in sought {
            survey.results[index].is_absent = is_complete && !survey.results[index].is_found;
        }
        survey
    }
}

fn steps_to_compare(value: &Value) -> usize {
    let members = value.as_list().unwrap_or_default().iter().map(steps_to_compare);
    1 + value.as_text().map_or(0, str::len) / 64 + members.sum::<usize>()
}
