//! Body of `POST /batch-decisions`, and the lines that are streamed in answer.

use proffer_engine::record;
use proffer_engine::value::Value;
use serde::Serialize;

use crate::wire::field::Name;

record! {
    /// A request to decide for many customers.
    pub struct BatchDecisions {
        /// Selects the customers in this segment. If omitted, all customers.
        pub segment: Option<Name> => "segment" = None,
        /// True to also decide for the anonymous visitors of sites.
        pub include_visitors: bool => "includeVisitors" = false,
        /// The request to make for each customer: the body of `recommend` or `decisions` without `customerId`.
        pub request: Value => "request",
        /// Simulates the decisions: nothing is reserved or recorded.
        pub dry_run: bool => "dryRun" = false,
    }
}

/// A status line in the response stream of a batch.
#[derive(Clone, Copy, Debug, PartialEq, schemars::JsonSchema, Serialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Word<'a> {
    /// The first line of a batch.
    Begin {
        /// The batch's id. Send it as `Idempotency-Key` to repeat the batch without reserving anything twice.
        batch_id: &'a str,
    },
    /// A periodic progress report.
    Progress {
        /// Number of customers processed.
        profiles: u64,
        /// Number of customers who got a decision so far.
        decided: u64,
        /// Number of customers whose decision failed so far.
        failed: u64,
        /// Fraction of all shards processed, from 0 to 1.
        share: f64,
    },
    /// The last line of a complete batch.
    Done {
        /// Total number of customers processed.
        profiles: u64,
        /// Total number of customers who got a decision.
        decided: u64,
        /// Total number of customers whose decision failed.
        failed: u64,
        /// Elapsed time in seconds.
        seconds: f64,
        /// Average number of customers processed per second.
        profiles_per_second: f64,
    },
}
