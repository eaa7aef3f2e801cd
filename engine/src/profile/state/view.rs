//! The state that a decision reads in addition to the snapshot and the request.

use bincode::{Decode, Encode};

use crate::budget::message::AccountId;
use crate::budget::worth::Worth;
use crate::keys::CapKey;
use crate::profile::state::Profile;
use crate::profile::store::symbols::Symbols;
use crate::time::{CalendarFrame, Timestamp};

/// The shard's escrow as a decision sees it.
pub trait EscrowView {
    /// Account of global cap `cap` whose period contains `now`, with what may be taken here; `None` if there is none
    /// (of a strict cap nothing may be taken then).
    fn free(&self, cap: CapKey, now: Timestamp) -> Option<Free>;

    /// Returns a hash of all that lets a decision take one unit: the accounts, their periods and worths, and which of them have a unit.
    /// While it stays the same, a decision may skip lookups. With `None` it makes them all.
    fn stamp(&self) -> Option<u64> {
        None
    }
}

/// The amount of a global cap that a shard may still spend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Free {
    /// The id of the account. A take refers to it.
    pub account: AccountId,
    /// Units in hand, or micro-units of money: what a strict cap may take.
    pub amount: u64,
    /// The amount of one action, as the shard knows it.
    pub unit: u64,
    /// The known remainder of a soft cap, which needs no units on the shard; `None` if the account belongs to a strict cap.
    pub left: Option<u64>,
    /// The end of the account's period.
    pub until: Timestamp,
    /// The next period's account and its units in hand, once it is open.
    pub next: Option<(AccountId, u64)>,
    /// The worth of a unit; 0 if the account is not paced.
    pub worth: Worth,
    /// The same at the start of the day.
    pub morning: Worth,
}

impl Free {
    /// A cap that has as many units as anybody wants, for questions about what would be.
    pub fn unlimited(cap: CapKey) -> Self {
        let (account, until) = (AccountId::nowhere(cap), Timestamp::FOREVER);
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

    /// Returns true if `amount` more may be taken, of a cap that is strict or not. A soft cap bars only what it knows to be used up.
    pub fn allows(&self, amount: u64, strict: bool) -> bool {
        if strict { amount <= self.amount } else { self.left.is_none_or(|left| amount <= left) }
    }
}

/// The person a decision is for.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// Stored state; `None` for a customer never seen.
    pub profile: Option<&'a Profile>,
    /// Names of the profile's symbols.
    pub symbols: &'a Symbols,
}

/// The instant of a decision.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Instant {
    /// Log time.
    pub now: Timestamp,
    /// The tenant's calendar around it.
    pub frame: CalendarFrame,
}
