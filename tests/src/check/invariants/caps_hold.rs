//! The total that all shards have spent from an account never exceeds the largest limit it ever had (promise 1). Spent units stay spent while their
//! account is open, so the latest observations of the shards can be added up, whenever each was made. Limits are only sampled. The check reports
//! nothing if a limit came and went between two samples, or if a shard knows a newer one. Refunds lower what is spent, so `check_orders`
//! checks the refunded cap instead. A handover moves spent units between shards, so observations count only while their slots fit together.

use std::collections::BTreeMap;

use proffer_cluster::types::group::Group;
use proffer_engine::budget::message::AccountId;
use proffer_engine::model::offer::CountOn;
use proffer_engine::profile::slots::Slots;
use proffer_engine::profile::store::access::StateReader;

use crate::check::{Invariant, Seen, State};

#[derive(Default)]
struct Account {
    limit: Option<u64>,
    /// Edits of its terms that the ledger has shown, …
    version: u32,
    /// … and that a shard has.
    reported: u32,
    /// There was a limit that was not seen.
    is_unsure: bool,
    is_soft: bool,
    is_refunded: bool,
    /// By shard: at which entry, and how much.
    spent: BTreeMap<Group, (u64, i128)>,
    /// By shard: the slots that it held at that entry.
    slots: BTreeMap<Group, Slots>,
}

impl Account {
    /// Returns true if the observed shards hold each slot exactly once.
    fn slots_fit(&self) -> bool {
        let held = self.slots.values().fold(Slots::none(), |all, slots| all.union(slots));
        held == Slots::all() && self.slots.values().map(Slots::len).sum::<u16>() == held.len()
    }
}

/// The invariant that total spending never exceeds an account's largest limit.
#[derive(Default)]
pub struct CapsHold {
    accounts: BTreeMap<AccountId, Account>,
}

impl Invariant for CapsHold {
    fn sentence(&self) -> &'static str {
        "no account is overspent"
    }

    fn check(&mut self, seen: &Seen) -> Result<(), String> {
        match &*seen.state {
            State::Meta(state) => {
                let tenants = state.catalog().tenants().map(|(_, tenant)| tenant);
                let caps = tenants.flat_map(|tenant| tenant.offers().iter().flat_map(|offer| tenant.caps(offer.key)));
                let refunded: Vec<_> =
                    caps.filter(|cap| matches!(cap.count_on, CountOn::Outcome(_))).map(|cap| cap.cap).collect();
                for (id, known) in state.ledger().accounts() {
                    let account = self.accounts.entry(id).or_default();
                    account.is_unsure |= known.version() > account.version + 1;
                    account.version = account.version.max(known.version());
                    account.limit = account.limit.max(Some(known.limit()));
                    account.is_soft |= known.is_soft();
                    account.is_refunded |= refunded.contains(&id.cap);
                }
                Ok(())
            }
            State::Shard(state) => {
                for (id, held) in state.accounts() {
                    let account = self.accounts.entry(id).or_default();
                    account.reported = account.reported.max(held.report(id, state.log_time()).version);
                    let newest = account.spent.entry(seen.group).or_default();
                    *newest = (*newest).max((seen.position.index, held.spent()));
                    if newest.0 == seen.position.index {
                        account.slots.insert(seen.group, state.share().slots.clone());
                    }
                    let spent: i128 = account.spent.values().map(|(_, spent)| spent).sum();
                    if let Some(limit) = account.limit
                        && spent > limit.into()
                        && account.slots_fit()
                        && !account.is_refunded
                        && !account.is_soft
                        && !account.is_unsure
                        && account.reported <= account.version
                    {
                        return Err(format!("{spent} of {limit} units of {id:?} are spent: {:?}", account.spent));
                    }
                }
                Ok(())
            }
        }
    }
}
