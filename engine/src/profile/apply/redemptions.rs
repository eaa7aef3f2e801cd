//! Applies holds and redemptions of promotion codes, and gives out personal codes and finds their owners (docs/adr/0068).

use std::ops::RangeInclusive;

use bincode::{Decode, Encode};

use crate::budget::escrow::EscrowAccount;
use crate::budget::message::{AccountId, UnitKind};
use crate::catalog::outcomes::REDEMPTION;
use crate::catalog::{CodeId, TenantCatalog};
use crate::keys::{CapKey, CustomerId, OfferKey, PlacementKey, TenantId};
use crate::limits::{CODE_HOLDS_PER_PROFILE, CODES_PER_PROFILE};
use crate::model::code_pool::CodeState;
use crate::model::offer::{CapPer, CapScope};
use crate::primitives::counting::Window;
use crate::profile::apply::draft::Draft;
use crate::profile::apply::{Outcome, Refusal};
use crate::profile::command::redemption::{CodeUpdate, Hold};
use crate::profile::command::{CapTake, CountEvent, DecisionId, Respond, Take, TakeAccount};
use crate::profile::ledger::facts::Order;
use crate::profile::state::backfill::Backfill;
use crate::profile::state::codes::PersonalCode;
use crate::profile::state::{Profile, Reservation};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::shard::ShardState;
use crate::time::Timestamp;

impl<L: StateReader> Draft<'_, L> {
    pub(crate) fn hold(
        &mut self,
        Hold { tenant, customer, offer, cart, units, promise }: &Hold,
    ) -> Result<(), Refusal> {
        let id = ProfileId { tenant: tenant.clone(), customer: customer.clone() };
        let mut profile = self.open_active(&id)?;
        // After a merge, a profile can have the holds of two carts. A release ends only its own.
        self.end_hold(&mut profile, *offer, promise.is_none().then_some(*cart));

        if let Some(hold) = promise.clone() {
            let holds = &mut profile.interactions.get_or_insert_default().code_holds;
            if holds.len() >= CODE_HOLDS_PER_PROFILE {
                return Err(Refusal::ProfileTooLarge);
            }
            holds.push(hold);
        }

        for &CapTake { cap, account, count_on, expires_at } in units {
            let decision = *cart;
            let offer = *offer;
            let placement = PlacementKey::NONE;
            let unit = Reservation { decision, rank: 0, cap, offer, placement, account, count_on, expires_at };
            if !self.reserve_unit(&mut profile, unit) {
                return Err(Refusal::CapRefused { offers: vec![offer], caps: vec![cap] });
            }
        }
        self.store_profile(id, profile);
        Ok(())
    }

    /// Records a redemption or its refund. The order makes it count once, so it needs no idempotency key.
    pub(crate) fn redeem(&mut self, respond: &Respond) -> Result<Outcome, Refusal> {
        let order = respond
            .order
            .as_deref()
            .ok_or_else(|| Refusal::Malformed("a redemption needs an order; send its orderId".to_owned()))?;
        let id = ProfileId { tenant: respond.tenant.clone(), customer: respond.customer.clone() };
        let mut profile = self.open_active(&id)?;
        let is_repeat = profile.order(order.hash).is_some_and(|known| known.has_only_unreported_redemptions());
        if !order.is_refund() && !is_repeat {
            self.end_hold(&mut profile, respond.offer, None);
        }

        let responded = self.record_order(&id, &mut profile, respond, order)?;
        if responded.over_cap {
            return Err(Refusal::CapRefused { offers: vec![respond.offer], caps: Vec::new() });
        }

        if let Some(conversion) = &order.conversion {
            let purchase = Order::hash_of(&order.id, None);
            self.record_candidate(&id, &mut profile, (order, purchase), (**conversion).clone());
        }
        self.store_profile(id, profile);
        Ok(Outcome::Responded(responded))
    }

    /// Ends the customer's hold on the offer in `cart`, or else in any cart, and frees its units.
    fn end_hold(&mut self, profile: &mut Profile, offer: OfferKey, cart: Option<DecisionId>) {
        if let Some(history) = &mut profile.interactions {
            history.code_holds.retain(|hold| hold.promise.offer != offer || cart.is_some_and(|cart| hold.cart != cart));
            history.give_back(self, |held| {
                held.offer == offer && held.is_hold() && cart.is_none_or(|cart| held.decision == cart)
            });
        }
    }

    pub(super) fn is_numbered(&self, account: AccountId) -> bool {
        self.reader().account(account).is_some_and(|held| matches!(held.kind(), UnitKind::Numbered(_)))
    }

    /// Gives the customer a code from `account`, unless a decision has given one.
    /// Returns false if the shard has no number left, or the profile has no room.
    pub(super) fn give_code(&mut self, profile: &mut Profile, offer: OfferKey, account: AccountId) -> bool {
        if profile.code_of(account.cap).is_some() {
            return true;
        }
        if profile.codes().len() >= CODES_PER_PROFILE {
            return false;
        }

        let now = self.now();
        let number = self.account(account).and_then(|held| held.spend_numbered(now)?.try_into().ok());
        let Some(number) = number else { return false };
        let code = PersonalCode { offer, cap: account.cap, id: CodeId::of_unit(number) };
        profile.interactions.get_or_insert_default().codes.push(code);
        true
    }

    pub(crate) fn update_codes(&mut self, update: &CodeUpdate) -> Result<(), Refusal> {
        let now = self.now();
        for (account, numbers) in &update.skipped {
            if let Some(held) = self.account(*account) {
                held.skip_numbers(numbers, now);
            }
        }
        if update.added.is_none() && update.removed.is_empty() {
            return Ok(());
        }

        let id = ProfileId { tenant: update.tenant.clone(), customer: update.customer.clone() };
        let mut profile = self.open_active(&id)?;
        let codes = &mut profile.interactions.get_or_insert_default().codes;
        codes.retain(|code| !update.removed.contains(code));
        if let Some(code) = update.added.filter(|code| !codes.contains(code)) {
            if codes.len() >= CODES_PER_PROFILE {
                return Err(Refusal::TooManyCodes);
            }
            codes.push(code);
        }

        self.store_profile(id, profile);
        Ok(())
    }
}

impl CodeUpdate {
    /// Returns the update that must come right before `take`, if the take gives out a code. `apply` has no catalog, and so
    /// would give out a revoked code, or would mistake one for the customer's own.
    pub fn before(take: &Take, reader: &impl StateReader, catalog: &TenantCatalog) -> Option<Self> {
        let mut gives_code = false;
        let mut skipped = Vec::new();
        for proposition in &take.propositions {
            for unit in &proposition.takes {
                let TakeAccount::Global { account, .. } = unit.account else { continue };
                let Some(free) = reader.account(account).and_then(EscrowAccount::free_numbers) else { continue };
                gives_code = true;

                let is_revoked = |number: &u64| {
                    let id = CodeId::of_unit(u32::try_from(*number).unwrap_or(u32::MAX));
                    let code = PersonalCode { offer: proposition.offer, cap: account.cap, id };
                    code.state(catalog) == Some(CodeState::Revoked)
                };
                if let Some(last) = free.clone().take_while(is_revoked).last() {
                    skipped.push((account, free.start..last + 1));
                }
            }
        }
        if !gives_code {
            return None;
        }

        let id = ProfileId { tenant: take.tenant.clone(), customer: take.customer.clone() };
        let removed = reader.profile(&id).map(|profile| profile.ended_codes(catalog)).unwrap_or_default();
        let is_needed = !removed.is_empty() || !skipped.is_empty();
        is_needed.then_some(CodeUpdate { tenant: id.tenant, customer: id.customer, added: None, removed, skipped })
    }
}

/// A search for the owners of some codes of one pool.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct OwnerSearch {
    offer: OfferKey,
    cap: CapKey,
    ids: RangeInclusive<CodeId>,
    /// The offer's lifetime profile caps on redemptions: key, limit, and whether a refund returns the unit.
    limits: Vec<(CapKey, u64, bool)>,
}

/// The customer who has a code.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct CodeOwner {
    /// The code's id in its pool.
    pub id: CodeId,
    /// The id of the customer.
    pub customer: CustomerId,
    /// True if the customer has reached a lifetime cap on the offer's redemptions.
    pub is_used_up: bool,
}

impl OwnerSearch {
    /// Returns the search for the codes with these `ids`, in the pool that the offer's `cap` counts.
    pub fn new(catalog: &TenantCatalog, offer: OfferKey, cap: CapKey, ids: RangeInclusive<CodeId>) -> Self {
        let caps = catalog.caps(offer).iter().filter(|cap| cap.count_on.is_redemption());
        let lifetime = caps.filter(|cap| cap.scope == CapScope::Profile && cap.per == CapPer::Lifetime);
        let limits = lifetime.map(|cap| (cap.cap, cap.limit, cap.return_on_refund)).collect();
        OwnerSearch { offer, cap, ids, limits }
    }

    /// Returns the owners among the tenant's profiles in `state`. O(profiles).
    pub fn run(&self, state: &ShardState, tenant: &TenantId) -> Vec<CodeOwner> {
        let mut owners = Vec::new();
        for entry in state.used_slots().flat_map(|slot| state.entries_in(tenant, slot)) {
            for code in entry.profile.codes().iter().filter(|code| code.cap == self.cap && self.ids.contains(&code.id))
            {
                let customer = CustomerId::new(&entry.customer);
                owners.push(CodeOwner {
                    id: code.id,
                    customer,
                    is_used_up: self.is_used_up(&entry.profile, state.log_time()),
                });
            }
        }
        owners
    }

    fn is_used_up(&self, profile: &Profile, now: Timestamp) -> bool {
        self.limits.iter().any(|&(cap, limit, return_on_refund)| {
            let count_on = CountEvent::Outcome(REDEMPTION);
            let earlier = Backfill {
                cap,
                offer: self.offer,
                placement: None,
                count_on,
                return_on_refund,
                follows_zone: false,
                is_added: true,
            };
            let uses = profile.cap_confirmed(cap, Window::Lifetime, now) + earlier.uses(profile, Window::Lifetime, now);
            uses >= limit.max(1)
        })
    }
}
