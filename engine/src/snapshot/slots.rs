//! Maps names to numbers at compile time (facts to slots, offer fields to columns), so decisions hash no stored name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hashbrown::HashMap;

use crate::catalog::TenantCatalog;
use crate::collections::CollectByInsert;
use crate::expr::compare::fold_case;
use crate::expr::{Name, Namespace, Resolver, Source};
use crate::keys::{MetricKey, Slot};
use crate::snapshot::logic::metrics::Reading;
use crate::value::Value;

/// Maximum number of fact slots. It exceeds [`NAMES_READ_MAX`](crate::limits::NAMES_READ_MAX), the limit on writes, to
/// leave room for names from earlier updates of a snapshot. Names beyond the maximum read as null.
pub const FACTS_MAX: usize = u16::MAX as usize;
/// Maximum number of offer fields that compiled expressions can read.
pub const FIELDS_MAX: usize = FACTORS_FROM as usize;
/// The first field number reserved for the score factors that a scoring formula reads.
pub(crate) const FACTORS_FROM: u16 = u16::MAX - 15;

/// The first field number reserved for the models that a scoring formula reads. The five factors come before it.
pub(crate) const MODELS_FROM: u16 = FACTORS_FROM + 5;

/// The slot or segment number of a name that no compiled expression reads.
pub const UNREAD: u32 = u32::MAX;

/// A field of the offer that an expression or rule reads.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Field {
    /// True for `offer.x`, which prefers a built-in field to a custom field. False for a bare `x`, a custom field.
    pub built_in: bool,
    /// The field's name in the API.
    pub name: String,
    /// The per-offer metric to read instead of a field, if any.
    pub metric: Option<Reading>,
}

impl Field {
    /// Creates the field for `offer.name` if `built_in` is true, or else for a bare name.
    pub(crate) fn of_offer(name: &str, built_in: bool) -> Self {
        Field { built_in, name: name.to_owned(), metric: None }
    }
}

/// Number of the namespace `customer`.
pub const CUSTOMER: u16 = 0;
/// Number of the namespace `attributes`.
pub const ATTRIBUTES: u16 = 1;
/// Number of the namespace `context`.
pub const CONTEXT: u16 = 2;

/// All names that a tenant's compiled rules, flows and formulas read. Numbers are never reused, so compiled parts
/// stay valid when an update adds names. Clones are copy-on-write.
#[derive(Clone, Debug)]
pub struct Names(Arc<Known>);

#[derive(Clone, Debug, Default)]
struct Known {
    /// Each namespace's prefix and the slots of its facts, indexed by namespace number.
    namespaces: Vec<(String, HashMap<Box<str>, Slot>)>,
    fact_count: usize,
    segments: HashMap<Box<str>, u32>,
    fields: Vec<Field>,
    field_numbers: HashMap<Field, u16>,
    /// The tenant's metrics by name, each with its key and true if its value depends on the offer.
    metrics: BTreeMap<Box<str>, (MetricKey, bool)>,
    /// Slots of metrics that are the same for all offers.
    measured: Vec<(Slot, Reading)>,
    /// The keys of the models that the thresholds of offers name.
    gating: BTreeSet<Box<str>>,
}

impl Default for Names {
    fn default() -> Self {
        Names::new()
    }
}

impl Names {
    /// Creates a table with only the built-in customer and request namespaces.
    pub fn new() -> Self {
        Names(Arc::new(Known {
            namespaces: ["customer", "attributes", "context"].map(|name| (name.to_owned(), HashMap::new())).into(),
            ..Known::default()
        }))
    }

    /// Updates the mapping from names to metrics. Call this before compiling anything that reads metrics.
    pub(crate) fn know_metrics(&mut self, catalog: &TenantCatalog) {
        let metrics = catalog.metrics().iter();
        let metrics = metrics
            .map(|row| (row.body.name.as_str().into(), (row.key, row.body.is_by_candidate())))
            .collect_by_insert();
        if self.0.metrics != metrics {
            Arc::make_mut(&mut self.0).metrics = metrics;
        }
    }

    /// Returns true if `self` and `other` map metric names to the same metrics.
    pub(crate) fn agree_on_metrics(&self, other: &Names) -> bool {
        self.0.metrics == other.0.metrics
    }

    /// Resolves a metric path to a fact or offer field; `None` if the metric is unknown or no number is left.
    pub(crate) fn metric(&mut self, path: &str) -> Option<Source> {
        let (name, property) = path.split_once('.').map_or((path, None), |(name, group)| (name, Some(group)));
        let (metric, by_candidate) = *self.0.metrics.get(name)?;
        let reading = Reading { metric, property: property.map(Arc::from) };
        if by_candidate {
            let field = Field { built_in: false, name: path.to_owned(), metric: Some(reading) };
            return self.field(field).map(Source::Offer);
        }
        let known = self.0.measured.iter().find(|(_, known)| *known == reading).map(|(slot, _)| *slot);
        known.or_else(|| self.measure(reading)).map(Source::Fact)
    }

    fn measure(&mut self, reading: Reading) -> Option<Slot> {
        let slot = self.next_slot()?;
        let known = Arc::make_mut(&mut self.0);
        known.measured.push((slot, reading));
        known.fact_count += 1;
        Some(slot)
    }

    fn next_slot(&self) -> Option<Slot> {
        let count = self.fact_count();
        u16::try_from(count).ok().filter(|_| count < FACTS_MAX).map(Slot)
    }

    /// Returns the offer-independent metrics that compiled expressions read, each with its fact slot.
    pub(crate) fn measured(&self) -> &[(Slot, Reading)] {
        &self.0.measured
    }

    /// Returns the slot of a fact, assigning one if needed; `None` if `name` is not a fact or no slot is left.
    pub fn fact(&mut self, name: &Name) -> Option<Slot> {
        let namespace = match &name.namespace {
            Namespace::Customer => CUSTOMER,
            Namespace::Attributes => ATTRIBUTES,
            Namespace::Context => CONTEXT,
            // Flows are compiled first: rows are loaded under no other prefix, so a name with one is null everywhere.
            Namespace::Other(prefix) => self.find_namespace(prefix)?,
            Namespace::Bare | Namespace::Offer | Namespace::Metric => return None,
        };
        if let Some(slot) = self.find_fact(namespace, &name.path) {
            return Some(slot);
        }

        let slot = self.next_slot()?;
        let known = Arc::make_mut(&mut self.0);
        known.namespaces[usize::from(namespace)].1.insert(name.path.as_str().into(), slot);
        known.fact_count += 1;
        Some(slot)
    }

    /// Returns the number of a segment, assigning one if needed.
    pub fn segment(&mut self, name: &str) -> u32 {
        if let Some(number) = self.find_segment(name) {
            return number;
        }
        let known = Arc::make_mut(&mut self.0);
        let number = known.segments.len() as u32;
        known.segments.insert(fold_case(name).into(), number);
        number
    }

    /// Returns the numbers of these segments, sorted and without duplicates.
    pub fn segments(&mut self, names: &[String]) -> Vec<u32> {
        let mut numbers: Vec<u32> = names.iter().map(|name| self.segment(name)).collect();
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    }

    /// Returns the number of an offer field, assigning one if needed; `None` if no number is left.
    pub fn field(&mut self, field: Field) -> Option<u16> {
        if let Some(number) = self.0.field_numbers.get(&field) {
            return Some(*number);
        }
        let number = u16::try_from(self.fields().len()).ok().filter(|number| usize::from(*number) < FIELDS_MAX)?;
        let known = Arc::make_mut(&mut self.0);
        known.fields.push(field.clone());
        known.field_numbers.insert(field, number);
        Some(number)
    }

    /// Returns the number of the namespace `prefix`, assigning one if needed; `None` if no number is left.
    pub fn namespace(&mut self, prefix: &str) -> Option<u16> {
        if let Some(number) = self.find_namespace(prefix) {
            return Some(number);
        }
        let number = u16::try_from(self.namespace_count()).ok()?;
        Arc::make_mut(&mut self.0).namespaces.push((prefix.to_owned(), HashMap::new()));
        Some(number)
    }

    /// Returns the number of namespaces: the three built-in ones, plus one for each prefix of an enrich node.
    pub(crate) fn namespace_count(&self) -> usize {
        self.0.namespaces.len()
    }

    fn find_namespace(&self, prefix: &str) -> Option<u16> {
        let found = self.0.namespaces.iter().position(|(known, _)| known == prefix)?;
        u16::try_from(found).ok()
    }

    /// Returns the slot of `path` in a namespace, if a compiled expression reads it.
    pub fn find_fact(&self, namespace: u16, path: &str) -> Option<Slot> {
        self.0.namespaces[usize::from(namespace)].1.get(path).copied()
    }

    /// Returns the paths and slots of the facts in a namespace, in no particular order.
    pub(crate) fn facts_in(&self, namespace: u16) -> impl Iterator<Item = (&str, Slot)> {
        self.0.namespaces[usize::from(namespace)].1.iter().map(|(path, slot)| (&**path, *slot))
    }

    /// Returns the number of a segment, if a compiled condition tests it. Names are case-insensitive.
    pub fn find_segment(&self, name: &str) -> Option<u32> {
        self.0.segments.get(&*fold_case(name)).copied()
    }

    /// Returns the number of fact slots in use.
    pub fn fact_count(&self) -> usize {
        self.0.fact_count
    }

    /// Returns the total number of facts, segments, fields, namespaces and models, which grows with every new name.
    pub(crate) fn count(&self) -> usize {
        self.0.fact_count + self.0.segments.len() + self.0.fields.len() + self.0.namespaces.len() + self.0.gating.len()
    }

    /// Notes that the threshold of an offer names the model with this key.
    pub(crate) fn gate_by(&mut self, model: &str) {
        if !self.is_gating(model) {
            Arc::make_mut(&mut self.0).gating.insert(model.into());
        }
    }

    /// Returns true if the threshold of a compiled offer names the model with this key.
    pub(crate) fn is_gating(&self, model: &str) -> bool {
        self.0.gating.contains(model)
    }

    /// Returns true if anything compiled reads one of these built-in fields of offers. O(fields read).
    pub(crate) fn reads_built_in(&self, names: &[&str]) -> bool {
        self.0.fields.iter().any(|field| field.built_in && names.contains(&field.name.as_str()))
    }

    /// Returns the offer fields that compiled expressions read, indexed by field number.
    pub fn fields(&self) -> &[Field] {
        &self.0.fields
    }
}

impl Resolver for Names {
    fn resolve(&mut self, name: &Name) -> Source {
        let found = match &name.namespace {
            Namespace::Bare => self.field(Field::of_offer(&name.path, false)).map(Source::Offer),
            Namespace::Offer => self.field(Field::of_offer(&name.path, true)).map(Source::Offer),
            Namespace::Customer | Namespace::Attributes | Namespace::Context | Namespace::Other(_) => {
                self.fact(name).map(Source::Fact)
            }
            Namespace::Metric => self.metric(&name.path),
        };
        found.unwrap_or(Source::Constant(Value::Null))
    }
}
