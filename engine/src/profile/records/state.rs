//! The replicated state that the decision log needs besides the report rows: recent erasures, raised alerts, and the
//! progress of the nodes' spools.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::{Decode, Encode};
use immutable_chunkmap::map::Map;
use immutable_chunkmap::set::Set;

use crate::keys::TenantId;
use crate::limits::{ERASED_KEPT_MS, REPORT_DAYS};
use crate::profile::records::report::{ReportKey, ReportSums, ReportTable};
use crate::profile::records::{BudgetAlert, LogOffset, LogRecord, RecordBody};
use crate::profile::state::merges::LoggedId;
use crate::profile::store::shard::ShardState;
use crate::time::{DAY_MS, Span, Timestamp};

/// Maximum number of separate spans in [`Spools::gaps`]. Beyond it, the two oldest become one.
const GAPS_MAX: usize = 1_024;

/// The recently erased ids, each with the time of its erasure. A clone is O(1).
#[derive(Clone, Debug, Default)]
pub struct ErasedSet {
    by_id: Set<(LoggedId, Timestamp), 64>,
    by_time: Set<(Timestamp, LoggedId), 64>,
}

impl ErasedSet {
    /// Notes an erasure, and forgets the erasures that no record can be older than. Returns false if the set already
    /// had this erasure, or a later one that includes it.
    pub fn insert(&mut self, at: Timestamp, id: LoggedId) -> bool {
        let includes = |(outer, later): (LoggedId, Timestamp), (inner, earlier): (LoggedId, Timestamp)| {
            outer.after <= inner.after && inner.through <= outer.through && earlier <= later
        };
        if self.of(id.hash).any(|known| includes(known, (id, at))) {
            return false;
        }

        let mut obsolete: Vec<_> = self.of(id.hash).filter(|known| includes((id, at), *known)).collect();
        let oldest_first = self.by_time.into_iter().map(|(erased, known)| (*known, *erased));
        obsolete.extend(oldest_first.take_while(|(_, erased)| at.since_ms(*erased) > ERASED_KEPT_MS));
        for (known, erased) in obsolete {
            self.by_id.remove_cow(&(known, erased));
            self.by_time.remove_cow(&(erased, known));
        }

        self.by_id.insert_cow((id, at));
        self.by_time.insert_cow((at, id));
        true
    }

    /// Returns the erased holders of the id with this hash, each with the time of the erasure.
    pub fn of(&self, hash: u64) -> impl Iterator<Item = (LoggedId, Timestamp)> {
        let earliest = Timestamp(i64::MIN);
        let first = (LoggedId { hash, after: earliest, through: earliest }, earliest);
        self.by_id.range(first..).copied().take_while(move |(id, _)| id.hash == hash)
    }

    /// Returns true if the person who had the id with this hash at the time `at` was erased.
    pub fn hides(&self, hash: u64, at: Timestamp) -> bool {
        self.of(hash).any(|(id, _)| id.covers(at))
    }

    /// Returns the erasures from `first` on, as time and id, in that order.
    pub fn since(&self, first: (Timestamp, LoggedId)) -> impl Iterator<Item = (Timestamp, LoggedId)> {
        self.by_time.range(first..).copied()
    }
}

/// The part of a node's spool that the reports include.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Folded {
    /// The position of the first record that is not counted yet.
    pub next: LogOffset,
    /// All records before this time are counted.
    pub through: Timestamp,
}

/// The state of the nodes' spools, which hold the decisions that took nothing. Only the first shard keeps it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Spools {
    /// The progress of each node's spool, by node id.
    pub folded: BTreeMap<u64, Folded>,
    /// The times from which a spool may have lost records before they were counted, oldest first.
    pub gaps: Vec<Span>,
}

impl Spools {
    fn add_gaps(&mut self, gaps: &[Span], now: Timestamp) {
        self.gaps.extend(gaps);
        self.gaps.retain(|gap| now.since_ms(gap.until) < i64::from(REPORT_DAYS) * DAY_MS);
        self.gaps.sort_unstable();
        while self.gaps.len() > GAPS_MAX {
            let oldest = self.gaps.remove(0);
            self.gaps[0] = Span { from: oldest.from, until: oldest.until.max(self.gaps[0].until) };
        }
    }
}

/// The sums of a range of a node's spool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct SpoolFold {
    /// The id of the node.
    pub node: u64,
    /// The start of the range. The fold counts only if the node's previous fold ended here.
    pub from: LogOffset,
    /// The end of the range.
    pub to: Folded,
    /// For each tenant, its quota `reportBytes` and its rows.
    pub rows: Vec<(TenantId, u64, Vec<(ReportKey, ReportSums)>)>,
    /// The gaps in the range.
    pub gaps: Vec<Span>,
}

/// A command for the decision log. A repetition changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub enum LogUpdate {
    /// Add a range of a spool to the reports.
    Fold(SpoolFold),
    /// Write an alert, unless one with the same key is still in force.
    Alert {
        /// The tenant that owns the budget.
        tenant: TenantId,
        /// A hash of the account, its limit and the kind of alert.
        key: u64,
        /// The time until which the alert is not repeated.
        until: Timestamp,
        /// The content of the record.
        alert: BudgetAlert,
    },
}

/// A shard's state for the decision log. A handover moves none of it. A clone is O(1).
#[derive(Clone, Debug, Default)]
pub struct LogState {
    /// The customers that this shard has erased recently.
    pub erased: ErasedSet,
    /// The state of the nodes' spools.
    pub spools: Arc<Spools>,
    /// The end of each alert that is in force, by key.
    alerts: Map<u64, Timestamp, 64>,
}

/// A stored part of a [`LogState`].
#[derive(Debug, Encode, Decode)]
pub(crate) enum LogPart {
    Erased(Vec<(Timestamp, LoggedId)>),
    Spools(Arc<Spools>),
    Alerts(Vec<(u64, Timestamp)>),
}

impl LogState {
    /// Returns the parts from which [`LogState::restore`] builds an equal state. Each has at most `items` items.
    pub(crate) fn stored(&self, items: usize) -> Vec<LogPart> {
        let erased: Vec<_> = self.erased.by_time.into_iter().copied().collect();
        let alerts: Vec<_> = self.alerts.into_iter().map(|(key, until)| (*key, *until)).collect();
        let spools = (*self.spools != Spools::default()).then(|| LogPart::Spools(Arc::clone(&self.spools)));
        let erased = erased.chunks(items).map(|part| LogPart::Erased(part.to_vec()));
        erased.chain(spools).chain(alerts.chunks(items).map(|part| LogPart::Alerts(part.to_vec()))).collect()
    }

    pub(crate) fn restore(&mut self, part: LogPart) {
        match part {
            LogPart::Erased(erased) => erased.into_iter().for_each(|(at, id)| _ = self.erased.insert(at, id)),
            LogPart::Spools(spools) => self.spools = spools,
            LogPart::Alerts(alerts) => {
                alerts.into_iter().for_each(|(key, until)| _ = self.alerts.insert_cow(key, until))
            }
        }
    }

    /// Forgets the nodes of the cluster that a backup came from. A restored cluster uses the same ids again.
    pub(crate) fn forget_nodes(&mut self) {
        Arc::make_mut(&mut self.spools).folded.clear();
    }
}

impl ShardState {
    /// Returns the shard's state for the decision log.
    pub fn log(&self) -> &LogState {
        &self.log
    }

    /// Returns a tenant's report rows.
    pub fn report(&self, tenant: &TenantId) -> Option<&ReportTable> {
        Some(&self.tenant(tenant)?.report)
    }

    /// Adds a committed record to the report rows, or to the erased customers.
    pub(crate) fn note_record(&mut self, record: &LogRecord, report_bytes: u64) {
        if let RecordBody::Erasure(id) = record.body {
            self.log.erased.insert(record.at, id);
        } else if let Some(number) = self.numbers.get(&record.tenant) {
            let report = &mut self.tenants[*number as usize].report;
            record.sum(|key, sums| report.add(key, sums, report_bytes));
        }
    }

    /// Applies a committed update. Returns the record of a new alert.
    pub(crate) fn update_log(&mut self, update: &LogUpdate) -> Option<LogRecord> {
        let now = self.log_time;
        match update {
            LogUpdate::Fold(SpoolFold { node, from, to, rows, gaps }) => {
                if self.log.spools.folded.get(node).copied().unwrap_or_default().next != *from {
                    return None;
                }
                let spools = Arc::make_mut(&mut self.log.spools);
                spools.folded.insert(*node, *to);
                spools.add_gaps(gaps, now);
                for (tenant, bytes_max, rows) in rows {
                    let number = self.number_of(tenant) as usize;
                    rows.iter().for_each(|(key, sums)| self.tenants[number].report.add(*key, *sums, *bytes_max));
                }
                None
            }
            LogUpdate::Alert { tenant, key, until, alert } => {
                let alerts = &mut self.log.alerts;
                if alerts.get(key).is_some_and(|until| now < *until) {
                    return None;
                }
                // Sweeping now and then keeps the cost of a burst of alerts linear.
                if alerts.len().is_power_of_two() {
                    *alerts = alerts
                        .into_iter()
                        .filter(|(_, until)| now < **until)
                        .map(|(key, until)| (*key, *until))
                        .collect();
                }
                alerts.insert_cow(*key, *until);
                let body = RecordBody::Alert(Box::new(alert.clone()));
                Some(LogRecord { tenant: tenant.clone(), customer: None, at: now, body })
            }
        }
    }
}
