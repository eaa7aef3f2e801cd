//! The inputs of checks and programs at decision time: facts by slot, segments, and the current offer.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;

use smallvec::SmallVec;

use super::metrics::Measures;
use crate::calendar::Calendar;
use crate::expr::{Environment, Meter, Program, Source};
use crate::keys::{CategoryKey, ModelKey, OfferKey, Slot};
use crate::learn::{Learned, NOTHING, Uplift};
use crate::limits::CELL_STEPS_MAX;
use crate::model::category::OutputType;
use crate::snapshot::flows::Plan;
use crate::snapshot::models::Models;
use crate::snapshot::offers::block::{Cell, OfferBlock};
use crate::snapshot::shared::{ComputedField, Shared};
use crate::time::Timestamp;
use crate::value::Value;

/// The null value returned for every missing fact.
pub static NULL: Value = Value::Null;

/// The parts of a profile that a decision for a claimed id cannot read. They are the same for every customer, so a
/// result that follows from them reveals nothing.
#[derive(Debug)]
pub(crate) struct Hidden {
    /// True for each hidden fact, indexed by slot.
    pub(crate) facts: Vec<bool>,
    /// Numbers of the only segments that are not hidden.
    pub(crate) listed_segments: Vec<u32>,
    /// A value that is not missing, and that fails every comparison of a predicate index.
    pub(crate) incomparable: Value,
}

/// The facts of one request under one flow.
#[derive(Debug)]
pub struct RequestFacts<'a> {
    /// The values of the facts, indexed by slot.
    pub(crate) facts: SmallVec<&'a Value, 32>,
    /// Numbers of the segments the customer is in, ascending.
    pub(crate) segments: Vec<u32>,
    /// The hidden parts of the profile; `None` unless the id is claimed.
    pub(crate) hidden: Option<Box<Hidden>>,
    /// The time of the decision.
    pub(crate) now: Timestamp,
    /// The tenant's calendar.
    pub(crate) calendar: &'a Calendar,
    /// The values of the customer's metrics.
    pub(crate) measures: Measures<'a>,
    /// Learned statistics about responses to offers.
    pub(crate) learned: &'a Learned,
    /// The tenant's scoring models, with their cached values for this decision.
    pub(crate) models: Models<'a>,
    /// The flow's default scoring plan. Rules read the propensity (P) from this plan's model.
    pub(crate) plan: Option<&'a Plan>,
    /// The uplift of offers for the customer.
    pub(crate) uplift: OnceCell<Uplift<'a>>,
    /// The work budget.
    pub(crate) meter: Meter,
}

impl<'a> RequestFacts<'a> {
    /// Returns facts with no customer and no request, for evaluating conditions that read only the offer.
    pub(crate) fn of_nothing(calendar: &'a Calendar) -> Self {
        RequestFacts {
            facts: SmallVec::new(),
            segments: Vec::new(),
            hidden: None,
            now: Timestamp(0),
            calendar,
            measures: Measures::default(),
            learned: &NOTHING,
            models: Models::default(),
            plan: None,
            uplift: OnceCell::new(),
            meter: Meter::new(u32::MAX),
        }
    }

    /// Returns empty facts with a work budget for compiling one column. Offers over the budget are left to decisions.
    pub(crate) fn of_column(shared: &'a Shared, block: &OfferBlock) -> Self {
        let steps = shared.cell_steps.saturating_mul(block.len as u32).saturating_add(CELL_STEPS_MAX);
        RequestFacts { meter: Meter::new(steps), ..RequestFacts::of_nothing(&shared.calendar) }
    }

    /// Returns the value of the fact in `slot`.
    #[inline]
    pub fn value(&self, slot: Slot) -> &Value {
        self.facts[usize::from(slot.0)]
    }

    /// Returns the numbers of the customer's segments, in ascending order.
    #[inline]
    pub fn segments(&self) -> &[u32] {
        &self.segments
    }

    /// Returns true if the customer is in `segment`.
    #[inline]
    pub fn is_in(&self, segment: u32) -> bool {
        self.segments.binary_search(&segment).is_ok()
    }

    /// Returns true if the customer is in `segment`, or the segment is hidden.
    pub(crate) fn may_be_in(&self, segment: u32) -> bool {
        self.is_in(segment) || self.hidden.as_ref().is_some_and(|hidden| !hidden.listed_segments.contains(&segment))
    }

    /// Returns true if the fact in `slot` is hidden.
    pub(crate) fn hides(&self, slot: Slot) -> bool {
        self.hidden.as_ref().is_some_and(|hidden| hidden.facts[usize::from(slot.0)])
    }

    /// Returns the value to look up in a predicate index. A hidden fact must not pass as a missing one.
    #[inline]
    pub(crate) fn indexed_value(&self, slot: Slot) -> &Value {
        match &self.hidden {
            Some(hidden) if self.hides(slot) => &hidden.incomparable,
            Some(_) | None => self.value(slot),
        }
    }
}

impl Environment for RequestFacts<'_> {
    fn fact(&self, slot: Slot) -> &Value {
        self.value(slot)
    }

    fn offer(&self, _: u16) -> Value {
        Value::Null
    }

    fn now(&self) -> Timestamp {
        self.now
    }

    fn calendar(&self) -> &Calendar {
        self.calendar
    }

    fn meter(&self) -> Option<&Meter> {
        Some(&self.meter)
    }
}

/// A request's facts together with one offer's fields.
#[derive(Debug)]
pub struct OfferFacts<'a, 'b> {
    pub(crate) facts: &'b RequestFacts<'a>,
    pub(crate) shared: &'b Shared,
    pub(crate) block: &'b OfferBlock,
    pub(crate) position: u32,
    /// Cached values of the computed fields that other fields read, by field number. Without the cache, a chain of
    /// fields that each read the previous one twice would take exponential time.
    known: RefCell<Vec<(u32, Value)>>,
}

impl<'a, 'b> OfferFacts<'a, 'b> {
    /// Creates the facts of the offer at `position` in `block`. Does not allocate.
    pub(crate) fn new(facts: &'b RequestFacts<'a>, shared: &'b Shared, block: &'b OfferBlock, position: u32) -> Self {
        OfferFacts { facts, shared, block, position, known: RefCell::default() }
    }

    /// Evaluates computed field number `index` for the offer. Returns null if the result is not of the declared type.
    /// A field that other fields read is evaluated only once.
    pub(crate) fn computed(&self, index: u32) -> Value {
        let field = &self.shared.computed[index as usize];
        if !field.is_built_on {
            return self.evaluate(field);
        }
        if let Some(known) = self.recall(index) {
            return known;
        }
        let value = self.evaluate(field);
        let mut known = self.known.borrow_mut();
        if let Err(place) = known.binary_search_by_key(&index, |(number, _)| *number) {
            known.insert(place, (index, value.clone()));
        }
        value
    }

    /// Returns true if the value of `program` depends on a hidden fact. `seen` caches the answers for computed fields.
    pub(crate) fn hides_result(&self, program: &Program, seen: &RefCell<BTreeMap<u32, bool>>) -> bool {
        program.depends_on(self, &|source| match source {
            Source::Fact(slot) => self.facts.hides(slot),
            Source::Offer(field) => self.hides_field(field, seen),
            Source::Constant(_) => false,
        })
    }

    /// Like [`Self::hides_result`], for a field of the offer.
    pub(crate) fn hides_field(&self, field: u16, seen: &RefCell<BTreeMap<u32, bool>>) -> bool {
        match &self.block.fields[usize::from(field)].cells[self.position as usize] {
            Cell::Stored(_) => false,
            Cell::Metric(reading) => self.facts.measures.hides(reading.metric),
            Cell::Computed(index) => {
                let program = &self.shared.computed[*index as usize].program;
                let cached = seen.borrow().get(index).copied();
                let is_hidden = cached.unwrap_or_else(|| self.hides_result(program, seen));
                seen.borrow_mut().insert(*index, is_hidden);
                is_hidden
            }
        }
    }

    /// Returns the keys of the offer and its category.
    pub(crate) fn who(&self) -> (OfferKey, Option<CategoryKey>) {
        let position = self.position as usize;
        (self.block.keys[position], self.block.categories[position])
    }

    /// Returns the model from which rules read the offer's propensity.
    pub(crate) fn rules_model(&self) -> Option<ModelKey> {
        let position = self.position as usize;
        let plan = self.facts.plan?;
        plan.weights(&self.block.offers[position].body, self.block.categories[position]).model
    }

    fn recall(&self, index: u32) -> Option<Value> {
        let known = self.known.borrow();
        let place = known.binary_search_by_key(&index, |(number, _)| *number).ok()?;
        Some(known[place].1.clone())
    }

    fn evaluate(&self, field: &ComputedField) -> Value {
        let value = field.program.eval(self);
        match (&value, field.output) {
            (_, None) | (Value::Number(_), Some(OutputType::Number)) | (Value::Text(_), Some(OutputType::Text)) => {
                value
            }
            (_, Some(_)) => Value::Null,
        }
    }
}

impl Environment for OfferFacts<'_, '_> {
    fn fact(&self, slot: Slot) -> &Value {
        self.facts.value(slot)
    }

    fn offer(&self, field: u16) -> Value {
        match &self.block.fields[usize::from(field)].cells[self.position as usize] {
            Cell::Stored(value) => value.clone(),
            Cell::Computed(index) => self.computed(*index),
            Cell::Metric(reading) => self.facts.measures.value(reading, Some(self.who())),
        }
    }

    fn now(&self) -> Timestamp {
        self.facts.now
    }

    fn calendar(&self) -> &Calendar {
        self.facts.calendar
    }

    fn meter(&self) -> Option<&Meter> {
        self.facts.meter()
    }
}
