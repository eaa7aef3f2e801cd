//! The state that a decision reads in addition to the snapshot and the request.

use bincode::{Decode, Encode};

use crate::budget::message::AccountId;
use crate::budget::worth::Worth;
use crate::keys::CapKey;
use crate::profile::state::Profile;
use crate::profile::store::symbols::Symbols;
use crate::time::{CalendarFrame, Timestamp};

/// A decision's read-only view of the global cap units that its shard holds.
pub trait EscrowView {
    /// Returns the amount of a global cap that the shard may spend in the period of `now`. Returns `None` if the shard
    /// has no account for the cap; a strict cap then allows nothing.
    fn free(&self, cap: CapKey, now: Timestamp) -> Option<Free>;

    /// Returns the id that stands for the cap's account until the shard has one.
    fn placeholder(&self, cap: CapKey) -> AccountId {
        AccountId::nowhere(cap)
    }

    /// Returns a hash of the accounts, their periods and worths, and which of them have a free unit. A decision may
    /// reuse earlier lookups while the hash stays the same. `None` disables reuse.
    fn stamp(&self) -> Option<u64> {
        None
    }
}

/// The amount of a global cap that a shard may still spend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Free {
    /// The id of the cap's account for the current period.
    pub account: AccountId,
    /// The units, or micro-units of money, that the shard holds. A strict cap may take no more.
    pub amount: u64,
    /// The amount that one action takes: 1, or its cost in micro-units.
    pub unit: u64,
    /// The amount left of a soft cap, as far as the shard knows. The value is `None` for a strict cap, which spends
    /// only the units in `amount`. For a cap on redemptions, it is 0 once the cap is sold out, and unlimited before.
    pub left: Option<u64>,
    /// The end of the account's period.
    pub until: Timestamp,
    /// The id of the next period's account and its free units, once that account is open.
    pub next: Option<(AccountId, u64)>,
    /// The pacing price of one unit, which is subtracted from an offer's score; 0 if the account is not paced.
    pub worth: Worth,
    /// The pacing price of one unit at the start of the day.
    pub morning: Worth,
}

impl Free {
    /// Returns an account with unlimited units, for what-if analysis.
    pub fn unlimited(cap: CapKey) -> Self {
        let account = AccountId::nowhere(cap);
        let until = Timestamp::FOREVER;
        Free {
            account,
            amount: u64::MAX,
            unit: 1,
            left: None,
            until,
            next: None,
            worth: Worth::ZERO,
            morning: Worth::ZERO,
        }
    }

    /// Returns true if `amount` may be taken. A strict cap needs units on this shard; a soft cap blocks only when it is
    /// known to be used up.
    pub fn allows(&self, amount: u64, strict: bool) -> bool {
        if strict { amount <= self.amount } else { self.left.is_none_or(|left| amount <= left) }
    }
}

/// The customer that a decision is for.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// The customer's profile; `None` for an unknown customer.
    pub profile: Option<&'a Profile>,
    /// The table that maps the profile's symbols to attribute, column and segment names.
    pub symbols: &'a Symbols,
}

/// The time of a decision, with the tenant's calendar periods at that time.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Instant {
    /// The shard's log time.
    pub now: Timestamp,
    /// The tenant's current day, week and month at `now`.
    pub frame: CalendarFrame,
}
