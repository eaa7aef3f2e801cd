//! Account ids, and the messages between the ledger and a shard's escrow.

use bincode::{Decode, Encode};

use crate::budget::worth::Quote;
use crate::keys::CapKey;
use crate::time::Span;

/// A message from the ledger to a shard about one account.
/// It holds only totals, so it may be lost, duplicated or reordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct EscrowMessage {
    /// The account that the message is about.
    pub account: AccountId,
    /// Total units granted to this shard.
    pub granted: u64,
    /// Period of the account.
    pub span: Span,
    /// The amount that one action takes: 1, or `costPerAction` in micro-units. A shard returns any smaller remainder.
    pub unit: u64,
    /// Length of the rolling window after which a spent unit is free again, in milliseconds; 0 for no window.
    pub cooling_ms: i64,
    /// The units that the ledger recalls.
    pub recall: Recall,
    /// True if the account is settled, so that the shard may delete it.
    pub closed: bool,
    /// Version of the terms (unit, limit, enforcement and pacing). Of two messages, the higher version wins.
    pub version: u32,
    /// Present if the cap is soft: the shard then counts actions without a grant until the limit is reached.
    pub soft: Option<SoftTerms>,
    /// The pacing price of a unit, if the account is paced. Within one version, the quote with the higher number wins.
    pub quote: Option<Quote>,
    /// The kind of the account's units. A number is that of the first unit in the latest grant.
    pub kind: UnitKind,
    /// True if the ledger knows of no free unit anywhere. Always false for [`UnitKind::Plain`].
    pub is_sold_out: bool,
    /// The edition of the cap that `span` belongs to.
    pub edition: Edition,
}

/// An account's place among the changes of its cap's period (docs/adr/0079).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Edition {
    /// The number of times that the period has changed. Of two spans, that with the higher number wins.
    pub number: u32,
    /// True if the account got its span from such a change, so that each shard must count its past.
    pub has_past: bool,
    /// True until the cap is removed. A closed account must then pass its daily totals to a later one.
    pub continues: bool,
    /// True if a request for units stays open: the ledger awaits a shard's count, or a past has left units. Set only in messages.
    pub may_grant: bool,
}

/// The kind of an account's units (docs/adr/0068).
///
/// A caller waits for a unit that is not plain, as long as one exists. So a shard asks for such units only once it has none,
/// and returns all of them on a recall.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum UnitKind {
    /// Decisions and outcomes take the units.
    #[default]
    Plain,
    /// Only holds and redemptions take the units.
    Redemption,
    /// Each unit is a personal code. The value is the number of the next unit to give out.
    Numbered(u64),
}

impl EscrowMessage {
    /// Returns the version of the account's terms and the number of its quote. The pair never decreases over time.
    pub fn terms(&self) -> (u32, Option<u32>) {
        (self.version, self.quote.map(|quote| quote.number))
    }
}

/// The figures that a shard needs to detect that a soft account is exhausted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct SoftTerms {
    /// The cap's current limit, in units or micro-units of money.
    pub limit: u64,
    /// Total units that other shards have taken, according to their reports.
    pub taken_elsewhere: u64,
    /// Total units that other shards have returned.
    pub returned_elsewhere: u64,
}

/// The part of a shard's free units that the ledger recalls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub enum Recall {
    /// The shard keeps all its units.
    #[default]
    Nothing,
    /// The shard keeps as many units as it used in the last second, and returns the rest.
    /// Sent when other shards wait for units, or when this shard holds too much of a paced account.
    Spare,
    /// The shard returns all free units, because the limit was lowered or the account has ended.
    All,
}

/// The id of a global account, which stands for one cap of one tenant in one period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct AccountId {
    /// The tenant's number in the catalog, which is never reused.
    pub tenant: u32,
    /// The cap that the account belongs to.
    pub cap: CapKey,
    /// Number of the period, counted from 0. It only increases and is never reused.
    pub ordinal: u32,
}

impl AccountId {
    /// Returns the range of all account ids of one cap.
    pub(crate) fn range_of(tenant: u32, cap: CapKey) -> std::ops::RangeInclusive<AccountId> {
        AccountId { tenant, cap, ordinal: 0 }..=AccountId { tenant, cap, ordinal: u32::MAX }
    }

    /// Returns a placeholder id for a cap that has no account on this shard. No units can be taken from it.
    pub fn nowhere(cap: CapKey) -> Self {
        AccountId { tenant: u32::MAX, cap, ordinal: u32::MAX }
    }
}
