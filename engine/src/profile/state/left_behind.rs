//! What a merged id remembers of its calls, so that they still hold after its link has ended (docs/adr/0079).
//!
//! The id keeps its own copy of an opt-out. Of an order, it keeps a hash and the person who has the order.

use crate::keys::{CustomerId, OptOut, TenantId};
use crate::limits::INTERACTIONS_PER_PROFILE;
use crate::profile::apply::Refusal;
use crate::profile::apply::draft::Draft;
use crate::profile::command::LeftBehind;
use crate::profile::command::trust::Trust;
use crate::profile::ledger::contribution::OrderError;
use crate::profile::ledger::facts::Order;
use crate::profile::slots::SlotKey;
use crate::profile::state::Profile;
use crate::profile::state::merges::{Merges, MovedOrder};
use crate::profile::store::access::{ProfileId, StateReader};

/// Takes the place of an erased person's keyed hash in a moved order.
const ERASED_PERSON: u64 = 0;

impl Profile {
    /// Checks that the order with this id has not gone to another profile while this id was linked to it.
    ///
    /// # Errors
    /// [`Refusal::Moved`] if the id's last link still names that profile, and `may_follow` is true.
    /// Otherwise [`OrderError::Moved`].
    pub fn check_order_is_own(
        &self,
        order_id: &str,
        (tenant, secret): (&TenantId, &SlotKey),
        may_follow: bool,
    ) -> Result<(), Refusal> {
        let moved = self.merges().and_then(|merges| merges.moved_order(order_id));
        self.refuse_moved(moved, (tenant, secret), may_follow)
    }

    fn refuse_moved(
        &self,
        moved: Option<&MovedOrder>,
        (tenant, secret): (&TenantId, &SlotKey),
        may_follow: bool,
    ) -> Result<(), Refusal> {
        let Some(moved) = moved else { return Ok(()) };

        let last_person = self.away().map(|away| &away.into);
        match last_person.filter(|person| may_follow && secret.digest(tenant, &person.0) == moved.person) {
            Some(into) => Err(Refusal::Moved { into: into.clone() }),
            None => Err(OrderError::Moved.into()),
        }
    }
}

impl<L: StateReader> Draft<'_, L> {
    pub(crate) fn digest_of_person(&self, tenant: &TenantId, person: &CustomerId) -> u64 {
        self.reader().share().key.digest(tenant, &person.0)
    }

    /// Like [`Profile::check_order_is_own`], for a live call. Only a server may reach the id's earlier user.
    pub(crate) fn check_order_is_own(&self, id: &ProfileId, profile: &Profile, order: &Order) -> Result<(), Refusal> {
        let find = |merges| Merges::moved_order(merges, &order.id).or_else(|| merges.moved_by_hash(order.hash));
        let moved = profile.merges().and_then(find);
        profile.refuse_moved(moved, (&id.tenant, &self.reader().share().key), self.trust == Trust::Key)
    }

    /// Forgets that the id's person has its moved orders, because that person is erased.
    ///
    /// An alias drops them, because it inherits all erased orders. A device inherits only some, until its next sign-in,
    /// so it keeps the hashes without the person.
    pub(crate) fn forget_moved_orders(&self, id: &ProfileId, profile: &mut Profile) {
        let Some(person) = profile.away().map(|away| self.digest_of_person(&id.tenant, &away.into)) else { return };
        let merges = &mut profile.interactions.get_or_insert_default().merges;
        merges.change(|known| {
            if id.customer.is_visitor() {
                let of_person = known.moved_orders.iter_mut().filter(|order| order.person == person);
                of_person.for_each(|order| order.person = ERASED_PERSON);
            } else {
                known.moved_orders.retain(|order| order.person != person);
            }
        });
    }

    /// Notes what a call under a linked id is about to store in the person's profile.
    ///
    /// # Errors
    /// An earlier user of the id has one of the orders, or the id would have too many opt-outs.
    pub(crate) fn remember(&self, id: &ProfileId, profile: &mut Profile, left: &LeftBehind) -> Result<(), Refusal> {
        if profile.is_merging() && profile.away().is_some() {
            return Err(Refusal::Moving);
        }

        if let Some(person) = profile.away().map(|away| self.digest_of_person(&id.tenant, &away.into)) {
            let merges = &mut profile.interactions.get_or_insert_default().merges;
            let is_of_another = |hash| merges.moved_by_hash(hash).is_some_and(|known| known.person != person);
            if left.orders.iter().any(|(hash, _)| is_of_another(*hash)) {
                return Err(OrderError::Moved.into());
            }
            merges.add_moved_orders(left.orders.iter().map(|&(hash, until)| MovedOrder { hash, until, person }));
        }

        left.opt_outs.iter().for_each(|opt_out| profile.add_own_opt_out(*opt_out));
        if profile.own_opt_outs().len() > INTERACTIONS_PER_PROFILE {
            return Err(Refusal::ProfileTooLarge);
        }
        Ok(())
    }
}

impl Profile {
    /// Adds an opt-out to this id itself, even if the id is linked to another profile.
    pub(crate) fn add_own_opt_out(&mut self, opt_out: OptOut) {
        let history = self.interactions.get_or_insert_default();
        if !history.merges.keep_in_alias(opt_out) {
            history.bar(opt_out);
        }
    }
}

impl Merges {
    /// Returns the record of an order that went to another profile. O(log orders).
    pub fn moved_order(&self, order_id: &str) -> Option<&MovedOrder> {
        // Imported records without an order share the empty id.
        if self.moved_orders().is_empty() || order_id.is_empty() {
            return None;
        }
        self.moved_by_hash(Order::hash_of(order_id, None))
    }

    fn moved_by_hash(&self, hash: u64) -> Option<&MovedOrder> {
        let orders = self.moved_orders();
        orders.binary_search_by_key(&hash, |order| order.hash).ok().map(|place| &orders[place])
    }
}
