//! Commands that wrap others: what happened, with what each metric makes of it, and with the customer's place in an experiment.

use bincode::{Decode, Encode};

use crate::keys::{CustomerId, MetricKey, TenantId};
use crate::limits::PROPOSITIONS_PER_TAKE;
use crate::profile::apply::draft::Draft;
use crate::profile::apply::{Outcome, Refusal, Responded};
use crate::profile::command::{Idempotency, Respond, Take};
use crate::profile::state::metrics::{Feed, Trigger};
use crate::profile::state::orders::{Counter, Entry, Order};
use crate::profile::state::{InteractionHistory, Profile};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::key_table::KeyKind;
use crate::profile::tallies::experiments::Enrollment;

/// A command, and what metrics count if it is done.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Measured {
    /// The operation.
    pub op: MeasuredOp,
    /// The operation's inputs to metrics.
    pub feeds: Vec<Feed>,
    /// Metrics that the profile holds something of, and that are no more.
    pub gone: Vec<MetricKey>,
}

/// A command, and the place in an experiment that its customer takes if it is done.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Enrolled {
    /// The operation; it may feed no metric.
    pub measured: Measured,
    /// Its places: in the global holdout, and in the flow's experiment.
    pub enrollments: Vec<Enrollment>,
}

/// The commands that metrics look at.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum MeasuredOp {
    /// A decision that is shown at once.
    Take(Box<Take>),
    /// An outcome.
    Respond(Box<Respond>),
    /// An event.
    Event(Event),
}

/// Something that happened to a customer and is no outcome of a proposition. What it was is in the feeds: nothing else reads it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Event {
    /// The tenant.
    pub tenant: TenantId,
    /// The customer.
    pub customer: CustomerId,
    /// Counts once under this key.
    pub idempotency: Idempotency,
    /// The order or refund that it reports.
    pub order: Option<Box<Order>>,
}

impl Feed {
    /// Returns the place in which an order counts once.
    pub(crate) fn counter(&self) -> Counter {
        Counter::Metric {
            metric: self.metric,
            generation: self.generation,
            group: self.group.digest(),
            is_value: self.is_value,
        }
    }
}

impl<L: StateReader> Draft<'_, L> {
    pub(crate) fn measured(&mut self, measured: &Measured) -> Result<Outcome, Refusal> {
        self.feeds.clone_from(&measured.feeds);
        self.gone.clone_from(&measured.gone);
        match &measured.op {
            MeasuredOp::Take(take) => self.take(take),
            MeasuredOp::Respond(respond) => self.respond(respond),
            MeasuredOp::Event(event) => self.note_event(event),
        }
    }

    /// As [`Draft::measured`], with a place in an experiment.
    pub(crate) fn enrolled(&mut self, enrolled: &Enrolled) -> Result<Outcome, Refusal> {
        if enrolled.enrollments.iter().any(|enrollment| enrollment.offers.len() > PROPOSITIONS_PER_TAKE) {
            return Err(Refusal::Malformed("too many offers".to_owned()));
        }
        self.enrollments.clone_from(&enrolled.enrollments);
        self.measured(&enrolled.measured)
    }

    /// Counts what the command's metrics count when `trigger` comes. Each counts an `order` once.
    pub(crate) fn feed(&self, profile: &mut Profile, trigger: Trigger, order: Option<&Order>) {
        if self.feeds.is_empty() && self.gone.is_empty() {
            return;
        }
        let InteractionHistory { metrics, orders, .. } = &mut **profile.interactions.get_or_insert_default();
        metrics.forget(&self.gone);
        let now = self.now();
        let mut record = order.map(|order| orders.open(order, now));
        for feed in self.feeds.iter().filter(|feed| feed.trigger == trigger) {
            let Some(record) = &mut record else {
                metrics.feed(feed, now);
                continue;
            };
            if let Some(net) =
                record.count_once(Entry { counter: feed.counter(), source: None, at: now, value: feed.number })
            {
                metrics.feed(&Feed { number: net, ..feed.clone() }, now);
            }
        }
    }

    fn note_event(&mut self, event: &Event) -> Result<Outcome, Refusal> {
        let id = ProfileId { tenant: event.tenant.clone(), customer: event.customer.clone() };
        if let Some(first) = self.first_answer(KeyKind::Event, &id, &event.idempotency)? {
            return Ok(Outcome::Responded(first));
        }
        let mut profile = self.open_active(&id)?;
        let mut answer = Responded::default();
        match event.order.as_deref() {
            Some(order @ Order { refund: Some(refund), .. }) => {
                answer = self.refund(profile.interactions.get_or_insert_default(), order, refund)?.answer;
            }
            Some(order) => {
                profile.interactions.get_or_insert_default().orders.open(order, self.now());
                self.feed(&mut profile, Trigger::Itself, Some(order));
            }
            None => self.feed(&mut profile, Trigger::Itself, None),
        }
        self.keep_answer(KeyKind::Event, &id, &event.idempotency, answer);
        self.store_profile(id, profile);
        Ok(Outcome::Responded(answer))
    }
}
