//! Refuses a write whose caps or metric would miss earlier events, unless it asks for a restart (docs/adr/0079).

use bincode::{Decode, Encode};

use crate::catalog::caps::{CapDefinition, CapOrigin, predecessors};
use crate::catalog::entity::Authored;
use crate::catalog::kinds::EntityKind;
use crate::catalog::refusal::Refusal;
use crate::catalog::tables::history::Replaced;
use crate::catalog::tenant::TenantCatalog;
use crate::keys::OfferKey;
use crate::model::Status;
use crate::model::metric::BehavioralMetric;
use crate::model::offer::{CapScope, CountOn, Offer};
use crate::time::Timestamp;
use crate::value::{Members, Value};

/// The field by which the write of an offer or a metric accepts that counts start again. It is not stored.
pub const RESTART: &str = "restart";

/// What a refusal says about a count that starts again.
const WOULD_RESTART: &str = "would restart, and not count all earlier events";
/// What a warning says about a count that ends.
const STOPS_COUNTING: &str = "stops counting, and can return only with a restart";

/// The subject of a removed cap or metric. A later definition with the same subject is a change, and not a first one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) enum DroppedCount {
    /// A cap with this scope and event, of the offer with this id.
    Cap(String, CapScope, CountOn),
    /// The metric with this name.
    Metric(String),
}

impl DroppedCount {
    fn of_cap(offer_id: &str, cap: &CapDefinition) -> Self {
        DroppedCount::Cap(offer_id.to_owned(), cap.scope, cap.count_on.clone())
    }
}

impl EntityKind {
    /// Returns true if writes of this kind take the field [`RESTART`].
    pub fn has_counts(self) -> bool {
        matches!(self, EntityKind::Offer | EntityKind::Metric)
    }
}

/// Removes [`RESTART`] from the fields of a write, and returns its value.
pub(super) fn take_flag(kind: EntityKind, fields: &mut Members) -> Result<bool, Refusal> {
    if !kind.has_counts() {
        return Ok(false);
    }

    match fields.remove(RESTART) {
        None | Some(Value::Null) => Ok(false),
        Some(Value::Bool(restart)) => Ok(restart),
        Some(other) => Err(Refusal::invalid("/restart", format!("must be true or false, not {}", other.kind()))),
    }
}

/// Refuses to store `body` under `id` if a count would lose earlier events, unless `restart` is true.
pub(super) fn check<T: Authored>(
    tenant: &TenantCatalog,
    id: &str,
    body: &T,
    restart: bool,
    now: Timestamp,
) -> Result<(), Refusal> {
    let Some(loss) = body.count_loss(tenant, id, now).filter(|_| !restart) else { return Ok(()) };
    let message = format!(
        "{loss}; to accept that, send \"restart\": true, \
         or use ?restart=true for an import or a revert, or --restart for `proffer catalog`"
    );
    Err(Refusal::conflict_at("/restart", message))
}

impl TenantCatalog {
    /// Describes the changed caps of `offer` whose past is unknown.
    /// The first cap of a scope and event is no change, unless it takes over the name of a present cap.
    pub(crate) fn cap_loss(&self, id: &str, offer: &Offer, now: Timestamp) -> Option<String> {
        let stored = self.offers.by_id(id);
        let old = stored.map_or(&[][..], |row| self.caps(row.key));
        let has_been_live = stored.is_some_and(|row| row.body.status != Status::Draft);
        let was_counted = |cap: &CapDefinition| {
            let subject = DroppedCount::of_cap(id, cap);
            let mut limits = old.iter().filter(|old| old.origin != CapOrigin::Codes);
            self.dropped_counts.contains(&subject)
                || has_been_live && limits.any(|old| old.key == cap.key || DroppedCount::of_cap(id, old) == subject)
        };

        let new = self.normalized_caps(offer);
        let mut restarted = Vec::new();
        for (cap, predecessor) in new.iter().zip(predecessors(&new, old)) {
            if predecessor.is_none() && !cap.is_covered_by_history(self.known_history_ms(now)) && was_counted(cap) {
                restarted.push(format!("the cap {}", cap.key));
            }
        }
        (!restarted.is_empty()).then(|| format!("{} {WOULD_RESTART}", restarted.join(" and ")))
    }

    /// Describes the events that a validated `metric` would lose, of those that its stored version has counted.
    pub(crate) fn metric_loss(&self, id: &str, metric: &BehavioralMetric) -> Option<String> {
        let name = &metric.name;
        if self.restarts_metric(id, metric) {
            return Some(format!("the metric {name} {WOULD_RESTART}"));
        }

        let (old, new) = self.lowered_kept_hours(id, metric)?;
        Some(format!("the metric {name} would discard its events after {new} hours, unless keptHours stays {old}"))
    }

    /// Returns true if a validated `metric` counts differently than its stored version, or follows a deleted one.
    fn restarts_metric(&self, id: &str, metric: &BehavioralMetric) -> bool {
        match self.metrics.by_id(id) {
            Some(stored) => stored.body.generation != metric.generation,
            None => self.dropped_counts.contains(&DroppedCount::Metric(metric.name.clone())),
        }
    }

    /// Returns the old and the new `keptHours` if a validated `metric` keeps fewer events than its stored version.
    fn lowered_kept_hours(&self, id: &str, metric: &BehavioralMetric) -> Option<(u32, u32)> {
        let stored = self.metrics.by_id(id).filter(|stored| stored.body.is_counting())?;
        let old = stored.body.kept_hours?.0;
        let new = metric.kept_hours?.0;
        (new < old).then_some((old, new))
    }

    /// Returns a warning if a validated `metric` discards events that its stored version has counted.
    fn metric_warning(&self, id: &str, metric: &BehavioralMetric) -> Option<String> {
        if self.restarts_metric(id, metric) {
            return Some("starts counting at 0".to_owned());
        }

        if self.metrics.by_id(id)?.body.is_counting() && !metric.is_counting() {
            return Some(STOPS_COUNTING.to_owned());
        }

        let (old, new) = self.lowered_kept_hours(id, metric)?;
        Some(format!("lowers keptHours from {old} to {new}, so older events are discarded for good"))
    }

    /// Remembers those of an offer's `old` caps that it no longer has.
    pub(crate) fn note_dropped_caps(&mut self, offer: OfferKey, old: &[CapDefinition]) {
        for cap in old.iter().filter(|cap| cap.origin != CapOrigin::Codes) {
            if self.caps(offer).iter().all(|kept| kept.cap != cap.cap) {
                let dropped = DroppedCount::of_cap(self.offers.id_of(offer).unwrap_or_default(), cap);
                self.note_dropped(dropped);
            }
        }
    }

    pub(crate) fn note_dropped(&mut self, count: DroppedCount) {
        if !self.dropped_counts.contains(&count) {
            self.dropped_counts.insert_cow(count.clone());
            self.history.replace(Replaced::DroppedCount(count));
        }
    }

    /// Returns a warning for each count of an entity that has begun since `before` and lacks its past, and for each
    /// count that has ended and cannot be rebuilt.
    pub fn restart_warnings(&self, before: &TenantCatalog, kind: EntityKind, id: &str) -> Vec<String> {
        if kind == EntityKind::Metric {
            return Vec::from_iter(self.metrics.by_id(id).and_then(|row| before.metric_warning(id, &row.body)));
        }

        let has_past =
            kind == EntityKind::Offer && before.offers.is_id_used(id) && before.status(kind, id) != Some(Status::Draft);
        // A deleted offer has no caps left.
        let Some(offer) = self.offers.by_id(id).or(before.offers.by_id(id)).filter(|_| has_past) else {
            return Vec::new();
        };

        let known_ms = self.known_history_ms(offer.updated_at);
        let lacks_past = |cap: &&CapDefinition| cap.origin != CapOrigin::Codes && !cap.is_covered_by_history(known_ms);
        let caps = self.caps(offer.key);

        let begun: Vec<_> = caps.iter().filter(|cap| cap.cap.0 >= before.state.next_cap).filter(lacks_past).collect();
        let restarted = begun.iter().map(|cap| format!("its cap {} does not count all earlier events", cap.key));

        let is_kept = |old: &CapDefinition| caps.iter().any(|cap| cap.cap == old.cap);
        let is_restarted = |old: &CapDefinition| begun.iter().any(|cap| cap.key == old.key);
        let ended = before.caps(offer.key).iter().filter(|old| !is_kept(old) && !is_restarted(old));
        let stopped = ended.filter(lacks_past).map(|cap| format!("its cap {} {STOPS_COUNTING}", cap.key));

        restarted.chain(stopped).collect()
    }
}
