//! A decision that is planned but not proposed yet, and the escrow view that planning reads.

use std::cell::RefCell;

use proffer_engine::budget::escrow::EscrowAccount;
use proffer_engine::budget::message::AccountId;
use proffer_engine::keys::{CapKey, OfferKey, Revision};
use proffer_engine::profile::command::Take;
use proffer_engine::profile::state::Profile;
use proffer_engine::profile::state::view::{EscrowView, Free};
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::time::{SECOND_MS, Timestamp};

use crate::inbox::dry_run::Draft;
use crate::inbox::dry_run::Inputs;
use crate::requests::Call;
use crate::types::error::Error;
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::limits::MISSES_MAX;

/// A decision that is made, but whose reservations are not yet proposed to the log.
pub(crate) struct Plan {
    pub(crate) draft: Box<Draft>,
    pub(crate) take: Option<Box<Take>>,
    /// The budget accounts in which the decision found no free unit.
    pub(crate) missed: Vec<AccountId>,
}

/// A decision that was planned on a background thread.
pub(crate) struct Offloaded {
    pub(crate) plan: Result<Plan, Error>,
    /// The catalog revision that the plan used. The shard refuses the plan if a newer emergency exclusion exists.
    pub(crate) revision: Revision,
    pub(crate) profile: Option<Profile>,
    pub(crate) at: Timestamp,
}

impl Offloaded {
    /// Returns true if the plan read the current profile within the current minute. Cap periods and schedules change
    /// only on minute boundaries.
    pub(crate) fn is_fresh(&self, profile: Option<&Profile>, now: Timestamp) -> bool {
        let minute = |at: Timestamp| at.0.div_euclid(60 * SECOND_MS);
        self.profile.as_ref() == profile && minute(self.at) == minute(now)
    }
}

/// A view of the shard's budget units for one tenant. It records the accounts in which a decision found none.
pub(crate) struct Searched<'a, L: ?Sized> {
    reader: &'a L,
    tenant: u32,
    pub(crate) missed: RefCell<Vec<AccountId>>,
    /// True to treat all global caps as used up. This is the last resort after repeated conflicts with other decisions.
    hides_escrow: bool,
    /// The actual current time, in a dry run for a different time. Periods other than the current one count as having
    /// units.
    present: Option<Timestamp>,
    /// True in a dry run, which cannot wait for personal codes as a real decision does. They count as free until they are sold out.
    expects_codes: bool,
}

impl<'a, L: StateReader + ?Sized> Searched<'a, L> {
    pub(crate) fn new(reader: &'a L, tenant: u32, hides_escrow: bool) -> Self {
        Searched { reader, tenant, missed: RefCell::default(), hides_escrow, present: None, expects_codes: false }
    }

    /// Returns the view that a decision on `inputs` has.
    pub(crate) fn of(reader: &'a L, inputs: &Inputs) -> Self {
        let Inputs { view, hides_escrow, present, expects_codes, .. } = inputs;
        Searched { present: *present, expects_codes: *expects_codes, ..Self::new(reader, view.number, *hides_escrow) }
    }
}

impl<L: StateReader + ?Sized> EscrowView for Searched<'_, L> {
    /// Returns a version that lets the engine skip accounts known to have units; `None` if this view alters them.
    fn stamp(&self) -> Option<u64> {
        self.reader.escrow_stamp().filter(|_| !self.hides_escrow && self.present.is_none() && !self.expects_codes)
    }

    fn free(&self, cap: CapKey, now: Timestamp) -> Option<Free> {
        let escrow = self.reader.escrow(self.tenant);
        if let Some(present) = self.present {
            let account = |at| escrow.free(cap, at).map(|free| free.account);
            if account(present) != account(now) {
                return Some(Free::unlimited(cap));
            }
        }

        let mut free = escrow.free(cap, now)?;
        if self.expects_codes && self.reader.account(free.account).is_some_and(EscrowAccount::may_get_code) {
            free.amount = free.amount.max(free.unit);
        }
        if self.hides_escrow {
            (free.amount, free.left) = (0, free.left.map(|_| 0));
        }
        if is(InjectedFault::WorthAdded) {
            free.worth.0 = -free.worth.0;
        }

        let mut missed = self.missed.borrow_mut();
        // Of a soft cap nothing is to be had: what is left of it is left for all.
        if free.left.is_none() && missed.len() < MISSES_MAX {
            let accounts = [(free.account, free.amount)].into_iter().chain(free.next);
            missed.extend(accounts.filter(|(_, amount)| *amount == 0).map(|(account, _)| account));
        }
        Some(free)
    }
}

/// Returns the offers that earlier calls with the same page key were given.
pub(crate) fn offers_on_page(reader: &impl StateReader, id: &ProfileId, call: &Call, now: Timestamp) -> Vec<OfferKey> {
    call.page.and_then(|page| Some(reader.profile(id)?.offers_on(page, now).collect())).unwrap_or_default()
}
