//! The share of a cluster that one tenant may use (docs/reference/limits.md).

use crate::fields::fault::Faults;
use crate::fields::record::{choice, default_is_empty, record};
use crate::limits::{DECISION_STEPS_MAX, FACT_BYTES_MAX, NAMES_PER_TENANT, RETENTION_MS};
use crate::time::{DAY_MS, SECOND_MS};

record! {
    /// The quotas of a tenant. Operators set them.
    pub struct Quotas {
        /// The maximum number of customer profiles.
        pub profiles: u64 => "profiles" = 10_000_000,
        /// The maximum bytes of attributes, segments, rows, history and metrics in memory.
        pub profile_bytes: u64 => "profileBytes" = 8 << 30,
        /// The maximum number of different attribute, column and segment names in one shard.
        pub names: u64 => "names" = 10_000,
        /// The maximum bytes of responses that are kept for retries of decisions.
        pub decision_key_bytes: u64 => "decisionKeyBytes" = 2 << 30,
        /// The maximum number of idempotency keys of outcomes.
        pub outcome_keys: u64 => "outcomeKeys" = 250_000_000,
        /// The maximum number of idempotency keys of events and profile patches.
        pub event_keys: u64 => "eventKeys" = 100_000_000,
        /// The maximum number of erased customers who are listed so that a restore can erase them again.
        pub erasures: u64 => "erasures" = 10_000_000,
        /// The maximum number of site visitors. Beyond it, the visitors who have been idle longest are evicted.
        pub visitors: u64 => "visitors" = 10_000_000,
        /// The maximum bytes of the data that visitors lose when they are dropped: attributes, segments, rows and events.
        /// Beyond it, the visitors who have been idle longest are evicted.
        pub visitor_bytes: u64 => "visitorBytes" = 8 << 30,
        /// The maximum bytes of the propositions, outcomes, orders, counters and links of visitors. They stay for at least
        /// the outcome window, also if their visitor expires or is evicted.
        pub visitor_history_bytes: u64 => "visitorHistoryBytes" = 16 << 30,
        /// The maximum number of visitors with opt-outs.
        pub visitor_opt_outs: u64 => "visitorOptOuts" = 25_000_000,
        /// The maximum number of erased visitors who are listed so that a restore can erase them again.
        pub visitor_erasures: u64 => "visitorErasures" = 10_000_000,
        /// The maximum number of idempotency keys of outcomes that pages report without an API key.
        pub site_outcome_keys: u64 => "siteOutcomeKeys" = 250_000_000,
        /// The maximum bytes of report rows in one shard. Beyond it, the oldest days are dropped.
        pub report_bytes: u64 => "reportBytes" = 256 << 20,
        /// The maximum stored bytes of all entities and flow versions.
        pub catalog_bytes: u64 => "catalogBytes" = 1 << 30,
        /// The maximum stored bytes of change sets. Half is for unpublished sets. Of published sets, the oldest are dropped.
        pub change_set_bytes: u64 => "changeSetBytes" = 32 << 20,
        /// The maximum bytes of the trees of imported models, including replaced ones that replays still need.
        pub model_bytes: u64 => "modelBytes" = 512 << 20,
        /// The maximum bytes of the published flows, with all branches and calls expanded.
        pub flow_bytes: u64 => "flowBytes" = 4 << 20,
        /// The maximum size of the compiled catalog: the number of offers times the number of offer tests and of the
        /// fields that they read.
        pub compiled_cells: u64 => "compiledCells" = 100_000_000,
        /// The maximum number of different offer tags.
        pub tags: u64 => "tags" = 100_000,
        /// The maximum number of evaluation steps in one decision.
        pub decision_steps: u32 => "decisionSteps" = 2_000_000,
        /// Seconds for which a retry of a decision is recognized.
        pub decision_key_seconds: u32 => "decisionKeySeconds" = 900,
        /// Seconds for which a retry of an outcome, event or patch is recognized.
        pub outcome_key_seconds: u32 => "outcomeKeySeconds" = 86_400,
        /// Seconds for which a profile keeps single impressions and outcomes. It also limits `outcomeWindowDays`.
        pub history_seconds: u32 => "historySeconds" = (RETENTION_MS / SECOND_MS) as u32,
        /// The maximum bytes of one profile's impressions, outcomes, events, orders and metrics.
        pub fact_bytes: u32 => "factBytes" = FACT_BYTES_MAX,
        /// Seconds after the last visit at which a visitor is dropped. Its history stays for at least the outcome window.
        pub visitor_idle_seconds: u32 => "visitorIdleSeconds" = 2_592_000,
        /// The maximum number of customer calls per second on one node, over all keys and tokens. 0 is no limit.
        pub calls_per_second: u32 => "callsPerSecond" = 0,
        /// Pauses the tenant's costly work while other tenants are busy.
        pub throttled: bool => "throttled" = true,
        /// Lets the tenant's sites list `hosts`. Other tenants' sites cannot answer on those hosts.
        pub may_claim_hosts: bool => "mayClaimHosts" = false,
    }
}

choice! {
    /// A table that each shard keeps for each tenant, named after the quota that limits it.
    pub enum ShardTable {
        /// Customer profiles.
        Profiles => "profiles",
        /// Bytes of customer profiles.
        ProfileBytes => "profileBytes",
        /// Names of attributes, columns and segments.
        Names => "names",
        /// Bytes of responses that are kept for retries of decisions.
        DecisionKeyBytes => "decisionKeyBytes",
        /// Idempotency keys of outcomes.
        OutcomeKeys => "outcomeKeys",
        /// Idempotency keys of events and patches.
        EventKeys => "eventKeys",
        /// Records of erased customers, kept so that a restored backup can erase them again.
        Erasures => "erasures",
        /// Profiles of site visitors.
        Visitors => "visitors",
        /// Bytes that site visitors lose in an expiry or an eviction.
        VisitorBytes => "visitorBytes",
        /// Bytes of the histories of site visitors, which stay after an expiry or an eviction.
        VisitorHistoryBytes => "visitorHistoryBytes",
        /// Visitors with opt-outs.
        VisitorOptOuts => "visitorOptOuts",
        /// Records of erased site visitors, kept so that a restored backup can erase them again.
        VisitorErasures => "visitorErasures",
        /// Idempotency keys of outcomes that were reported without an API key.
        SiteOutcomeKeys => "siteOutcomeKeys",
        /// Bytes of report rows.
        ReportBytes => "reportBytes",
    }
}

impl ShardTable {
    /// Returns true if the table's entries expire, so soon that a caller can wait for room in a full table.
    pub fn expires(self) -> bool {
        use ShardTable::{Names, ProfileBytes, Profiles, VisitorHistoryBytes, VisitorOptOuts};
        !self.evicts() && !matches!(self, Profiles | ProfileBytes | Names | VisitorHistoryBytes | VisitorOptOuts)
    }

    /// Returns true if the table makes room by evicting visitors, or by dropping the oldest days.
    pub fn evicts(self) -> bool {
        matches!(self, ShardTable::Visitors | ShardTable::VisitorBytes | ShardTable::ReportBytes)
    }

    /// Returns true if calls without an API key may fill the whole table.
    pub fn is_for_sites(self) -> bool {
        self.evicts() || matches!(self, ShardTable::VisitorOptOuts | ShardTable::SiteOutcomeKeys)
    }

    /// Returns true if the table's quota is divided among the shards by their shares of the customers. The quotas of
    /// names and reports are not divided, because every shard needs the same names and rows.
    pub fn is_divided(self) -> bool {
        !matches!(self, ShardTable::Names | ShardTable::ReportBytes)
    }
}

/// A tenant's current usage of one table, and the table's limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableUse {
    /// The table's name in docs/reference/limits.md.
    pub table: &'static str,
    /// The amount in use, in entries or bytes.
    pub used: u64,
    /// The table's limit, in the same unit as `used`.
    pub limit: u64,
}

default_is_empty!(Quotas);

impl Quotas {
    /// Returns the quota of a table, for all shards together.
    pub fn of(&self, table: ShardTable) -> u64 {
        match table {
            ShardTable::Profiles => self.profiles,
            ShardTable::ProfileBytes => self.profile_bytes,
            ShardTable::Names => self.names,
            ShardTable::DecisionKeyBytes => self.decision_key_bytes,
            ShardTable::OutcomeKeys => self.outcome_keys,
            ShardTable::EventKeys => self.event_keys,
            ShardTable::Erasures => self.erasures,
            ShardTable::Visitors => self.visitors,
            ShardTable::VisitorBytes => self.visitor_bytes,
            ShardTable::VisitorHistoryBytes => self.visitor_history_bytes,
            ShardTable::VisitorOptOuts => self.visitor_opt_outs,
            ShardTable::VisitorErasures => self.visitor_erasures,
            ShardTable::SiteOutcomeKeys => self.site_outcome_keys,
            ShardTable::ReportBytes => self.report_bytes,
        }
    }

    /// Returns `decisionKeySeconds` in milliseconds.
    pub fn decision_key_ms(&self) -> i64 {
        i64::from(self.decision_key_seconds) * SECOND_MS
    }

    /// Returns `outcomeKeySeconds` in milliseconds.
    pub fn outcome_key_ms(&self) -> i64 {
        i64::from(self.outcome_key_seconds) * SECOND_MS
    }

    /// Returns `historySeconds` in milliseconds.
    pub fn history_ms(&self) -> i64 {
        i64::from(self.history_seconds) * SECOND_MS
    }

    pub(crate) fn check(&self, faults: &mut Faults) {
        let seconds = |ms: i64| (ms / SECOND_MS).unsigned_abs();
        for (member, value, max) in [
            ("names", self.names, NAMES_PER_TENANT as u64),
            ("decisionSteps", self.decision_steps.into(), DECISION_STEPS_MAX.into()),
            ("decisionKeySeconds", self.decision_key_seconds.into(), seconds(DAY_MS)),
            ("outcomeKeySeconds", self.outcome_key_seconds.into(), seconds(30 * DAY_MS)),
            ("historySeconds", self.history_seconds.into(), seconds(RETENTION_MS)),
            ("factBytes", self.fact_bytes.into(), FACT_BYTES_MAX.into()),
            ("visitorIdleSeconds", self.visitor_idle_seconds.into(), seconds(RETENTION_MS)),
        ] {
            if !(1..=max).contains(&value) {
                faults.add_at(member, format!("must be from 1 to {max}"));
            }
        }
    }
}
