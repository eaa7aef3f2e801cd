//! Sends escrow totals to shards, and repeats them until they are confirmed.

use std::collections::BTreeMap;

use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::budget::ledger::AccountState;
use proffer_engine::budget::message::{EscrowMessage, SoftTerms};
use proffer_engine::keys::ShardId;
use proffer_engine::profile::command::{Leader, Position};

use super::MetaLeader;
use crate::catalog::command::MetaOutcome;
use crate::inbox::shard_request::{Notice, ShardRequest};
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::group::Group;
use crate::types::limits::ESCROW_MESSAGES_MAX;

impl MetaLeader {
    /// Sends escrow totals to shards. `booked` acknowledges one shard's reports. Shards request lost messages again in
    /// each round.
    pub(super) fn tell(&self, notices: Vec<(ShardId, EscrowMessage)>, booked: Option<(ShardId, Vec<EscrowReport>)>) {
        let mut by_shard: BTreeMap<ShardId, Vec<EscrowMessage>> = BTreeMap::new();
        for (shard, message) in notices {
            by_shard.entry(shard).or_default().push(message);
        }
        for (shard, messages) in by_shard {
            let Some(inbox) = self.context.shards.get(usize::from(shard.0)) else { continue };
            for messages in messages.chunks(ESCROW_MESSAGES_MAX) {
                let generation = self.state.roster().generation(Group::Shard(shard));
                let is_answered =
                    |report: &&EscrowReport| messages.iter().any(|message| message.account == report.account);
                let booked = match &booked {
                    Some((of, reports)) if *of == shard => reports.iter().filter(is_answered).copied().collect(),
                    Some(_) | None => Vec::new(),
                };
                let has_unit = |message: &&EscrowMessage| self.has_unit_for(shard, message);
                let available = messages.iter().filter(has_unit).map(|message| message.account).collect();
                let notice = Notice { generation, messages: messages.to_vec(), booked, available };
                inbox.submit_internal(ShardRequest::Notice(notice));
            }
        }
    }

    /// Returns true if a shard can still get a unit that `message` does not grant. A later command of the same log entry
    /// may have granted it already.
    fn has_unit_for(&self, shard: ShardId, message: &EscrowMessage) -> bool {
        let account = self.state.ledger().account(message.account);
        let latest = self.state.message(message.account, shard);
        account.is_some_and(|account| account.has_free_unit(Some(shard)))
            || latest.is_some_and(|latest| latest.granted > message.granted)
    }

    /// Sends shards the totals that the entry in flight will grant them.
    pub(super) fn tell_in_flight(&self, leader: Leader) {
        let mut state = self.state.clone();
        let index = self.applied.index + 1;
        for (command, _) in &self.in_flight {
            if let MetaOutcome::Notices(notices) = state.apply(Position { leader, index }, command) {
                self.tell(notices, None);
            }
        }
    }

    /// Resends the totals that shards have not confirmed, because messages and the log's answers can be lost.
    pub(super) fn tell_again(&mut self) {
        if is(InjectedFault::SaidOnce) {
            return;
        }
        let mut again = Vec::new();
        let mut unheard = std::mem::take(&mut self.unheard);
        unheard.retain(|id| {
            let before = again.len();
            let Some(account) = self.state.ledger().account(*id) else { return false };
            for shard in (0..self.state.shards()).map(ShardId) {
                let Some(message) = self.state.message(*id, shard) else { continue };
                let report = account.reports().find(|(of, _)| *of == shard).map(|(_, report)| report);
                if report.is_none_or(|report| !has_heard(report, &message)) {
                    again.push((shard, message));
                }
            }
            again.len() > before && account.state() != AccountState::Closed
        });
        self.unheard.append(&mut unheard);
        self.tell(again, None);
    }
}

/// Returns true if `report` shows that the shard has received everything it needs from `message`.
fn has_heard(report: &EscrowReport, message: &EscrowMessage) -> bool {
    // Once a soft cap is used up, everybody has to know; before, who counts is told in answer to that.
    let counts = |soft: &SoftTerms| soft.taken_elsewhere.saturating_sub(soft.returned_elsewhere) < soft.limit;
    let knows_others = match (report.soft, message.soft) {
        (Some(heard), Some(soft)) => counts(&soft) || heard >= soft.taken_elsewhere,
        (None, _) | (_, None) => true,
    };
    report.granted_seen == message.granted
        && report.version == message.version
        && report.terms() >= message.terms()
        && knows_others
}
