//! Account ids, and the messages between the ledger and a shard's escrow.

use bincode::{Decode, Encode};

use crate::budget::worth::Quote;
use crate::keys::CapKey;
use crate::time::Span;

/// One account's totals from the ledger to a shard (cumulative, so loss, doubling and reordering need
/// nothing more).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EscrowMessage {
    /// The account that the message is about.
    pub account: AccountId,
    /// Total ever granted to this shard.
    pub granted: u64,
    /// Period of the account.
    pub span: Span,
    /// Units of one action (1, or costPerAction in micro-units): smaller rests are returned.
    pub unit: u64,
    /// Rolling window after which a spent unit is free again; 0 = never.
    pub cooling_ms: i64,
    /// The units that the ledger recalls.
    pub recall: Recall,
    /// The ledger has seen everything settled: the shard may forget the account.
    pub closed: bool,
    /// Counts the edits of unit, limit, enforcement and pacing: of two messages the one with the higher number holds.
    pub version: u32,
    /// The cap is soft: the shard counts without units in hand, while it knows of something left.
    pub soft: Option<SoftTerms>,
    /// The worth of a unit, if the account is paced. Within one version, the quote with the higher number holds.
    pub quote: Option<Quote>,
}

impl EscrowMessage {
    /// Returns the version of the terms and the number of the quote. Later messages have higher ones.
    pub fn terms(&self) -> (u32, Option<u32>) {
        (self.version, self.quote.map(|quote| quote.number))
    }
}

/// The figures that a shard needs to detect that a soft account is exhausted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SoftTerms {
    /// Limit in force, in units or micro-units of money.
    pub limit: u64,
    /// Total that other shards ever took, as far as they have reported.
    pub taken_elsewhere: u64,
    /// Total that they ever gave back.
    pub returned_elsewhere: u64,
}

/// The part of a shard's free units that the ledger recalls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Recall {
    /// Nothing.
    #[default]
    Nothing,
    /// Other shards starve, or a paced account finds too many here: all but what was used in the last second.
    Spare,
    /// The limit was lowered: all.
    All,
}

/// A global account: one cap in one period. Accounts are per tenant; the tenant's number makes them unique in a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct AccountId {
    /// Tenant's number in the catalog (never reused).
    pub tenant: u32,
    /// Cap.
    pub cap: CapKey,
    /// Number of the period, counted from 0. It only increases and is never reused.
    pub ordinal: u32,
}
