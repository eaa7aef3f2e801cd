//! Opens accounts, keeps them in line with the catalog, and tells the shards.

use std::ops::Range;

use proffer_engine::budget::ledger::{Account, AccountState, Terms};
use proffer_engine::budget::message::{AccountId, EscrowMessage, UnitKind};
use proffer_engine::catalog::CapDefinition;
use proffer_engine::catalog::periods::terms_of;
use proffer_engine::keys::{CapKey, OfferKey, ShardId, TenantId};
use proffer_engine::model::offer::Pacing;
use proffer_engine::time::{DAY_MS, Span};

use super::{MetaState, global_caps};
use crate::catalog::command::Opened;
use crate::types::group::Group;

impl MetaState {
    /// Updates an offer's budget accounts to the catalog's limits and prices, and closes the accounts of removed caps.
    pub(super) fn follow_caps(
        &mut self,
        tenant: &TenantId,
        number: u32,
        offer: OfferKey,
        notices: &mut Vec<(ShardId, EscrowMessage)>,
        over: &mut Vec<AccountId>,
    ) {
        let now = self.log_time;
        let describe = |cap: &CapDefinition| (cap.cap, terms_of(cap, Span::ALWAYS), cap.pacing);
        let all = |catalog| global_caps(catalog, offer).map(describe).collect();
        let caps: Vec<(CapKey, Terms, Pacing)> = self.catalog.tenant(tenant).map_or(Vec::new(), all);

        let before = self.global.remove(&(number, offer)).unwrap_or_default();
        for gone in before.iter().filter(|cap| !caps.iter().any(|(kept, ..)| kept == *cap)) {
            for id in self.open_accounts(number, *gone) {
                self.ledger.close(id, now).expect("listed above");
                self.tell_holders(id, notices);
            }
        }

        let shards = self.shards();
        for (cap, terms, pacing) in &caps {
            for id in self.open_accounts(number, *cap) {
                // The limit of a new period takes effect together with that period, in `open`.
                if self.ledger.account(id).is_some_and(|account| account.edition() < terms.edition) {
                    continue;
                }

                if *pacing == Pacing::Asap && self.ledger.stop_pacing(id) {
                    self.tell_holders(id, notices);
                }

                let in_force = |held: &Account| (held.limit(), held.unit(), held.is_soft());
                let Some(old) = self.ledger.account(id).map(in_force) else { continue };
                if old == (terms.limit, terms.unit, terms.soft) {
                    continue;
                }

                let (_, old_unit, was_soft) = old;
                self.ledger.set_terms(id, *terms, shards).expect("listed above");
                let is_over = self.ledger.account(id).is_some_and(|account| account.over_by() > 0);
                if is_over {
                    over.push(id);
                } else {
                    self.feed(id, notices);
                }

                // After a new price, each holder's rest may no longer pay for one action; a soft cap's limit is seen to by each.
                if is_over || old_unit != terms.unit || was_soft || terms.soft || terms.kind != UnitKind::Plain {
                    self.tell_holders(id, notices);
                }
            }
        }

        if !caps.is_empty() {
            self.global.insert((number, offer), caps.iter().map(|(cap, ..)| *cap).collect());
        }
    }

    fn open_accounts(&self, tenant: u32, cap: CapKey) -> Vec<AccountId> {
        let accounts = self.ledger.accounts_of(tenant, cap);
        accounts.filter(|(_, account)| account.state() == AccountState::Open).map(|(id, _)| id).collect()
    }

    /// Opens budget accounts or changes their periods, and tells the shards.
    pub(super) fn open(&mut self, accounts: &[Opened]) -> Vec<(ShardId, EscrowMessage)> {
        let shards = self.shards();
        let mut notices = Vec::new();
        for (id, terms, timetable) in accounts {
            // Opened twice, the first terms hold.
            let is_new = self.ledger.open(*id, *terms, shards).is_ok();
            let has_moved = self.ledger.change_period(*id, *terms, shards);
            let is_news = timetable.as_ref().is_some_and(|timetable| self.ledger.pace(*id, timetable, self.log_time));
            if !is_new {
                if is_news || has_moved {
                    self.tell_holders(*id, &mut notices);
                }
                continue;
            }
            self.give_first_shares(*id, 0..shards, &mut notices);
            self.forget_closed_before(*id);
        }
        notices
    }

    /// Tells new shards of every open account.
    pub(super) fn welcome(&mut self, shards: Range<u16>) -> Vec<(ShardId, EscrowMessage)> {
        self.ledger.add_shards(shards.clone());
        let open = self.ledger.accounts().filter(|(_, account)| account.state() == AccountState::Open);
        let mut notices = Vec::new();
        for id in open.map(|(id, _)| id).collect::<Vec<_>>() {
            self.give_first_shares(id, shards.clone(), &mut notices);
        }
        notices
    }

    /// Tells shards of an account that is new to them. A large pool grants each a first share at once; a small one
    /// grants on request.
    fn give_first_shares(&mut self, id: AccountId, shards: Range<u16>, notices: &mut Vec<(ShardId, EscrowMessage)>) {
        let Some(account) = self.ledger.account(id) else { return };
        let for_all =
            !account.is_soft() && account.pool() / i128::from(account.unit()) >= 4 * i128::from(self.shards());
        let from = self.log_time.max(account.span().from);
        let active = self.active_shards();
        for shard in shards.map(ShardId) {
            let message = if for_all && !self.roster.is_unborn(Group::Shard(shard)) {
                self.ledger.grant(id, shard, 0, active, from).ok()
            } else {
                self.message(id, shard)
            };
            notices.extend(message.map(|message| (shard, message)));
        }
    }

    /// Grants an account's remaining units to the shards that have run out.
    pub(super) fn feed(&mut self, id: AccountId, notices: &mut Vec<(ShardId, EscrowMessage)>) {
        let now = self.log_time;
        let active = self.active_shards();
        let starving: Vec<ShardId> = self.ledger.starving(id, now).collect();
        for hungry in starving {
            let Some(account) = self.ledger.account(id) else { return };
            if account.grant_size(active, now) == 0 {
                return;
            }
            let seen =
                account.reports().find(|(shard, _)| *shard == hungry).map_or(0, |(_, report)| report.granted_seen);
            let before = self.message(id, hungry).map(|message| message.granted);
            if let Ok(message) = self.ledger.grant(id, hungry, seen, active, now)
                && Some(message.granted) != before
            {
                notices.push((hungry, message));
            }
        }
    }

    pub(super) fn tell_holders(&self, id: AccountId, notices: &mut Vec<(ShardId, EscrowMessage)>) {
        notices.extend((0..self.shards()).map(ShardId).filter_map(|shard| Some((shard, self.message(id, shard)?))));
    }

    /// Deletes a cap's closed accounts before `id`. A paced account stays one more day, for the pacing certificate.
    fn forget_closed_before(&mut self, id: AccountId) {
        let is_read =
            |account: &Account| account.pacer().is_some() && self.log_time.since_ms(account.span().until) < DAY_MS;
        let closed: Vec<AccountId> = self
            .ledger
            .accounts_of(id.tenant, id.cap)
            .filter(|(old, account)| *old < id && account.state() == AccountState::Closed && !is_read(account))
            .map(|(old, _)| old)
            .collect();
        for old in closed {
            self.ledger.forget_closed(old);
        }
    }
}
