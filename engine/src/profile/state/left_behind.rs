//! What a merged id remembers of its calls, so that they still hold after its link has ended (docs/adr/0079).
//!
//! The id keeps its own copy of an opt-out. Of an order, it keeps a hash and the person who has the order.
//!
//! Law "Once per id": an order that was accepted under an id never counts under that id again. So before it expires,
//! a hash leaves the id only when the order comes back, with its facts or as an erased order.

use std::collections::BTreeSet;

use crate::keys::{CustomerId, OptOut, TenantId};
use crate::limits::{ERASED_ORDERS_PER_PROFILE, INTERACTIONS_PER_PROFILE, MERGED_MS, ORDERS_PER_PROFILE};
use crate::profile::apply::Refusal;
use crate::profile::apply::draft::Draft;
use crate::profile::command::trust::Trust;
use crate::profile::command::{DecisionId, LeftBehind, Sharing};
use crate::profile::ledger::contribution::OrderError;
use crate::profile::ledger::facts::Order;
use crate::profile::slots::SlotKey;
use crate::profile::state::merges::{Away, Leaving, Merges, MovedOrder};
use crate::profile::state::suppression::{ErasedOrder, Heirs};
use crate::profile::state::{InteractionHistory, Profile};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::time::Timestamp;

/// Takes the place of the person's keyed hash in a moved order, if that person is erased, or if two customers have the order.
const NO_PERSON: u64 = 0;

/// The profile that has a decision which was made under some id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecisionOwner {
    /// The profile that the id leads to now.
    Current,
    /// The customer that the id was linked to last.
    LastPerson(CustomerId),
    /// An earlier user of the id, whom no profile names.
    EarlierUser,
}

impl Profile {
    /// Returns the owner of a decision that was made under this profile's id at time `at`. A decision stays with the
    /// person when the link of its id ends.
    pub fn owner_of(&self, decision: DecisionId, at: Timestamp, now: Timestamp) -> DecisionOwner {
        let Some(merges) = self.merges() else { return DecisionOwner::Current };
        let is_linked = matches!(self.check_active(now), Err(Refusal::Moved { .. }));
        let is_earlier = |link: &Away| at < link.user_since;
        if is_linked {
            return if self.away().is_some_and(is_earlier) {
                DecisionOwner::EarlierUser
            } else {
                DecisionOwner::Current
            };
        }

        // The id's shard refuses the call while its profile is sealed.
        let is_sealed = merges.sealed().is_some();
        let is_after_link = merges.link_end(now).is_none_or(|end| end <= at);
        if is_sealed || is_after_link || self.offer_facts().has_decision(decision) {
            return DecisionOwner::Current;
        }
        let last = self.away().filter(|link| link.is_listed(now) && !is_earlier(link));
        last.map_or(DecisionOwner::EarlierUser, |link| DecisionOwner::LastPerson(link.into.clone()))
    }

    /// Checks that the order with this id has not gone to another profile while this id was linked to it.
    ///
    /// # Errors
    /// [`Refusal::Moved`] if the id's last link still knows that profile, and `may_follow` is true.
    /// Otherwise [`OrderError::Moved`].
    pub fn check_order_is_own(
        &self,
        order_id: &str,
        (tenant, secret): (&TenantId, &SlotKey),
        now: Timestamp,
        may_follow: bool,
    ) -> Result<(), Refusal> {
        let Some(moved) = self.merges().and_then(|merges| merges.moved_order(order_id)) else { return Ok(()) };

        let last_person = self.away().filter(|away| away.is_listed(now)).map(|away| &away.into);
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

    /// Returns the keyed hashes of the customers in `sharing`. An id inherits nothing from itself, nor does a visitor.
    pub(crate) fn digests_of_sharing(&self, id: &ProfileId, sharing: &Sharing) -> Sharing<u64> {
        let mut digests = sharing.filter_map(|person| Some(self.digest_of_person(&id.tenant, person)));
        if id.customer.is_visitor() || sharing.inherited_from.as_ref() == Some(&id.customer) {
            digests.inherited_from = None;
        }
        digests
    }

    /// Like [`Profile::check_order_is_own`], for a live call. Only a server may reach the id's earlier user.
    pub(crate) fn check_order_is_own(&self, id: &ProfileId, profile: &Profile, order: &Order) -> Result<(), Refusal> {
        // A merge may have brought another customer's copy of the order, which has counted too.
        if order.is_refund() && profile.order(order.hash).is_some_and(|own| own.reports().next().is_some()) {
            return Ok(());
        }

        let secret = &self.reader().share().key;
        profile.check_order_is_own(&order.id, (&id.tenant, secret), self.now(), self.trust == Trust::Key)
    }

    /// Returns the keyed hashes of a customer's id and aliases.
    pub(crate) fn digests_of_ids(&self, id: &ProfileId, merges: &Merges) -> Vec<u64> {
        merges.aliases().chain([&id.customer]).map(|known| self.digest_of_person(&id.tenant, known)).collect()
    }

    /// Removes the id's person from its moved orders and given opt-outs, because that person is erased.
    pub(crate) fn forget_person(&self, id: &ProfileId, profile: &mut Profile) {
        let Some(person) = profile.away().map(|away| self.digest_of_person(&id.tenant, &away.into)) else { return };
        let merges = &mut profile.interactions.get_or_insert_default().merges;
        merges.forget_person(|order| order.person == person);
        merges.forget_given(|given| given.person == person);
    }

    /// Notes what a call under a linked id is about to store in the profile `into`.
    ///
    /// # Errors
    /// The id leads to another profile by now, an earlier user of the id has one of the orders, or the id would have too
    /// many orders or opt-outs.
    pub(crate) fn remember(
        &self,
        id: &ProfileId,
        profile: &mut Profile,
        into: &CustomerId,
        left: &LeftBehind,
    ) -> Result<(), Refusal> {
        if profile.is_merging() && profile.away().is_some() {
            return Err(Refusal::Moving);
        }
        match profile.check_active(self.now()) {
            Err(Refusal::Moved { into: current }) if current == *into => {}
            state => state?,
        }

        let person = self.digest_of_person(&id.tenant, into);
        let history = profile.interactions.get_or_insert_default();
        left.opt_outs.iter().for_each(|opt_out| history.bar(*opt_out));
        history.merges.note_given(&left.opt_outs, person);

        let merges = &mut history.merges;
        let is_of_another = |hash| merges.moved_by_hash(hash).is_some_and(|known| known.person != person);
        if left.orders.iter().any(|(hash, _)| is_of_another(*hash)) {
            return Err(OrderError::Moved.into());
        }
        if !merges.has_room_for_orders(left.orders.iter().map(|(hash, _)| *hash), ORDERS_PER_PROFILE) {
            return Err(OrderError::TooManyMoved.into());
        }
        merges.add_moved_orders(left.orders.iter().map(|&order| MovedOrder::new(order, person)));

        if profile.own_opt_outs().len() > INTERACTIONS_PER_PROFILE {
            return Err(Refusal::ProfileTooLarge);
        }
        Ok(())
    }

    /// Adds the opt-outs and orders that the id has shared with other customers in another tenant, unless it has them.
    ///
    /// # Errors
    /// There are opt-outs and the id leads to a customer who has not received them, or the id would have too many orders
    /// or opt-outs.
    pub(crate) fn import_left_behind(
        &self,
        id: &ProfileId,
        profile: &mut Profile,
        sharing: &Sharing,
        left: &LeftBehind,
    ) -> Result<(), Refusal> {
        let is_own = sharing.inherited_from.is_none();
        let state = profile.check_active(self.now());
        let is_of_last_link = matches!(&state, Err(Refusal::Moved { into }) if sharing.given_to.contains(into));
        match state {
            Err(Refusal::Moved { .. }) if is_of_last_link || left.opt_outs.is_empty() => {}
            state => state?,
        }

        // An opt-out that the id has may be newer than the export, and then the person has not received it.
        let is_inherited = |opt_out| profile.merges().is_some_and(|merges| merges.is_inherited(opt_out));
        let is_new = |opt_out: &OptOut| !profile.own_opt_outs().contains(opt_out) || is_own && is_inherited(*opt_out);
        let (new, known): (Vec<_>, Vec<_>) = left.opt_outs.iter().copied().partition(is_new);

        let sharing = self.digests_of_sharing(id, sharing);
        let history = profile.interactions.get_or_insert_default();
        new.iter().for_each(|opt_out| history.bar_shared(*opt_out, &sharing));
        if is_own {
            known.iter().for_each(|opt_out| history.narrow_receivers(*opt_out, &sharing.given_to));
        }

        if !history.merges.has_room_for_orders(left.orders.iter().map(|(hash, _)| *hash), ERASED_ORDERS_PER_PROFILE) {
            return Err(OrderError::TooManyMoved.into());
        }
        let person = sharing.given_to.first().copied().unwrap_or(NO_PERSON);
        let orders = left.orders.iter().map(|&(hash, until)| MovedOrder { hash, until, person, is_of_last_link });
        history.merges.add_moved_orders(orders);

        if profile.own_opt_outs().len() > INTERACTIONS_PER_PROFILE {
            return Err(Refusal::ProfileTooLarge);
        }
        Ok(())
    }
}

impl Away {
    /// Returns true if the link has followed its target into a further merge, and has not ended.
    pub(crate) fn is_redirected(&self) -> bool {
        matches!(self.leaving, Leaving::Gone(..)) && self.at > self.merged_before
    }

    /// Returns true if the target still lists this link after its end, and so has told the id of each further merge.
    fn is_listed(&self, now: Timestamp) -> bool {
        now < self.merged_before.plus_ms(MERGED_MS)
    }
}

impl MovedOrder {
    /// Returns an order that goes to `person` through the id's last link.
    fn new((hash, until): (u64, Timestamp), person: u64) -> Self {
        MovedOrder { hash, until, person, is_of_last_link: true }
    }

    fn without_person(hash: u64, until: Timestamp) -> Self {
        MovedOrder { hash, until, person: NO_PERSON, is_of_last_link: false }
    }
}

impl InteractionHistory {
    /// Returns the hash and the expiry of each order that a merge takes from this history, including the erased ones.
    pub(crate) fn moving_orders(&self) -> impl Iterator<Item = (u64, Timestamp)> {
        let stored = self.orders.iter().filter(|order| !order.id.is_empty());
        let erased = self.merges.inheritable_orders();
        let of_stored = stored.map(|order| (Order::hash_of(&order.id, None), order.until));
        of_stored.chain(erased.map(|order| (order.id_hash, order.until)))
    }

    /// Returns true if the id can remember all of its orders after a merge. O(orders · log).
    pub(crate) fn can_remember_orders(&self) -> bool {
        let erased = self.merges.erased_orders().iter().map(|order| order.id_hash);
        let hashes = self.moving_orders().map(|(hash, _)| hash).chain(erased);
        self.merges.has_room_for_orders(hashes, ERASED_ORDERS_PER_PROFILE)
    }

    /// Returns the moved orders of the id after this history has gone to `person`, sorted by hash.
    pub(crate) fn moved_orders_after_leaving(&self, person: u64) -> Vec<MovedOrder> {
        let leaving: BTreeSet<u64> = self.moving_orders().map(|(hash, _)| hash).collect();
        let inherited = self.merges.erased_orders().iter().filter(|order| order.heirs == Heirs::Nobody);
        let of_erased_user: BTreeSet<u64> = inherited.clone().map(|order| order.id_hash).collect();
        let has_two_holders = |order: &MovedOrder| order.person != person && leaving.contains(&order.hash);

        let mut merges = Merges::default();
        merges.add_moved_orders(self.merges.moved_orders().iter().copied());
        merges.forget_person(|order| has_two_holders(order) || of_erased_user.contains(&order.hash));
        merges.add_moved_orders(inherited.map(|order| MovedOrder::without_person(order.id_hash, order.until)));
        merges.add_moved_orders(self.moving_orders().map(|order| MovedOrder::new(order, person)));
        merges.moved_orders().to_vec()
    }

    /// Returns the merge records that go to a merge's target: the erased orders, the given opt-outs, and the moved
    /// orders of which this history has only another customer's copy.
    pub(crate) fn merges_for_target(&self) -> Merges {
        let erased = self.merges.inheritable_orders();
        let copied = self.moving_orders().filter_map(|(hash, _)| self.merges.moved_by_hash(hash));

        let mut merges = Merges::default();
        merges.change(|known| {
            known.erased_orders = erased.copied().collect();
            known.given_opt_outs = self.merges.given_opt_outs().to_vec();
        });
        merges.add_moved_orders(copied.copied());
        merges
    }

    /// Forgets the moved orders that a merge brings back from `person`, whose history is `source`.
    pub(crate) fn take_back_orders(&mut self, source: &InteractionHistory, person: u64) {
        if self.merges.moved_orders().is_empty() {
            return;
        }

        let brought = source.moving_orders().map(|(hash, _)| hash);
        let returned: BTreeSet<u64> = brought.filter(|hash| source.merges.moved_by_hash(*hash).is_none()).collect();
        let has_returned = |order: &MovedOrder| order.person == person && returned.contains(&order.hash);
        self.merges.change(|known| known.moved_orders.retain(|order| !has_returned(order)));
    }
}

impl Merges {
    /// Returns the erased orders that a merge passes on to its target.
    fn inheritable_orders(&self) -> impl Iterator<Item = &ErasedOrder> {
        self.erased_orders().iter().filter(|order| order.heirs != Heirs::Nobody)
    }

    /// Returns true if all `hashes` are known, or if the moved orders stay within `limit` with them.
    fn has_room_for_orders(&self, hashes: impl Iterator<Item = u64>, limit: usize) -> bool {
        let new: BTreeSet<u64> = hashes.filter(|hash| self.moved_by_hash(*hash).is_none()).collect();
        new.is_empty() || self.moved_orders().len() + new.len() <= limit
    }

    /// Keeps only the hash and the expiry of the moved orders for which `is_meant` returns true.
    fn forget_person(&mut self, is_meant: impl Fn(&MovedOrder) -> bool) {
        self.change(|known| {
            for order in known.moved_orders.iter_mut().filter(|order| is_meant(order)) {
                *order = MovedOrder::without_person(order.hash, order.until);
            }
        });
    }

    /// Notes that the id begins a link to `into`. That link continues the last one only if both lead to one person.
    /// Returns its [`Away::user_since`].
    pub(crate) fn begin_link(&mut self, into: &CustomerId, now: Timestamp) -> Timestamp {
        if let Some(continued) = self.away().filter(|last| last.into == *into && last.is_listed(now)) {
            return continued.user_since;
        }

        self.change(|known| known.moved_orders.iter_mut().for_each(|order| order.is_of_last_link = false));
        self.link_end(now).unwrap_or_default()
    }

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
