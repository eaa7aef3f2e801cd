//! Applies holds and redemptions of promotion codes, and gives out personal codes (docs/adr/0068).

use crate::budget::message::{AccountId, UnitKind};
use crate::keys::{OfferKey, PlacementKey};
use crate::limits::CODE_HOLDS_PER_PROFILE;
use crate::profile::apply::draft::Draft;
use crate::profile::apply::{Outcome, Refusal};
use crate::profile::command::redemption::Hold;
use crate::profile::command::{CapTake, DecisionId, Respond};
use crate::profile::state::codes::PersonalCode;
use crate::profile::state::{Profile, Reservation};
use crate::profile::store::access::{ProfileId, StateReader};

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
        if !order.is_refund() {
            self.end_hold(&mut profile, respond.offer, None);
        }

        let responded = self.record_order(&id, &mut profile, respond, order)?;
        if responded.over_cap {
            return Err(Refusal::CapRefused { offers: vec![respond.offer], caps: Vec::new() });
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

    /// Gives the customer a code from `account`, unless the customer has one. Returns false if the shard has no number left.
    pub(super) fn give_code(&mut self, profile: &mut Profile, offer: OfferKey, account: AccountId) -> bool {
        if profile.code_of(account.cap).is_some() {
            return true;
        }
        let now = self.now();
        let number = self.account(account).and_then(|held| held.spend_numbered(now)?.try_into().ok());
        let Some(number) = number else { return false };
        let codes = &mut profile.interactions.get_or_insert_default().codes;
        // Those belong to a deleted pool.
        codes.retain(|code| code.offer != offer);
        codes.push(PersonalCode { offer, cap: account.cap, number });
        true
    }
}
