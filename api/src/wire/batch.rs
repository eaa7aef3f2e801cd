//! Body of `POST /batch-decisions`, and the lines that are streamed in answer.

use proffer_engine::record;
use proffer_engine::value::Value;
use serde::Serialize;

use crate::wire::field::Name;

record! {
    /// Decisions for many customers.
    pub struct BatchDecisions {
        /// Selects the customers in this segment. If omitted, all customers.
        pub segment: Option<Name> => "segment" = None,
        /// Also selects the visitors of sites.
        pub include_visitors: bool => "includeVisitors" = false,
        /// The request to make for each customer: the body of `recommend` or `decisions` without `customerId`.
        pub request: Value => "request",
        /// Take and record nothing.
        pub dry_run: bool => "dryRun" = false,
    }
}

/// Lines that are about the whole batch.
#[derive(Clone, Copy, Debug, PartialEq, schemars::JsonSchema, Serialize)]
#[serde(tag = "type", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Word<'a> {
    /// The first.
    Begin {
        /// As an `Idempotency-Key` it makes a repetition give the same answers and take nothing again.
        batch_id: &'a str,
    },
    /// One now and then.
    Progress {
        /// Number of customers processed.
        profiles: u64,
        /// For how many of them it was decided.
        decided: u64,
        /// For how many not.
        failed: u64,
        /// Fraction of all shards processed, from 0 to 1.
        share: f64,
    },
    /// The last one, when everybody was answered for.
    Done {
        /// See above.
        profiles: u64,
        /// See above.
        decided: u64,
        /// See above.
        failed: u64,
        /// Elapsed time in seconds.
        seconds: f64,
        /// Customers a second.
        profiles_per_second: f64,
    },
}
