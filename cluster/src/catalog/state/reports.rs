//! Books the shards' escrow reports, and checks them against the ledger.

use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::budget::ledger::{AccountState, Discrepancy, LedgerError};
use proffer_engine::budget::message::EscrowMessage;
use proffer_engine::budget::pacing::Pacer;
use proffer_engine::keys::ShardId;

use super::MetaState;
use crate::types::group::Group;
use crate::types::invariants::{Invariant, Violation};

impl MetaState {
    /// Records a shard's budget reports in the ledger. Returns the totals to send to shards.
    pub(super) fn book_reports(
        &mut self,
        (shard, generation): (ShardId, u64),
        reports: &[EscrowReport],
        violations: &mut Vec<Violation>,
    ) -> Vec<(ShardId, EscrowMessage)> {
        let mut notices = Vec::new();
        // A lost generation may still report. That is harmless: all its units already count as spent.
        if generation != self.roster.generation(Group::Shard(shard)) {
            return notices;
        }
        for report in reports {
            let Err(error) = self.book_report(shard, report, &mut notices) else { continue };
            violations.extend(self.violation(shard, report, error));
            if self.ledger.audit(shard, report, self.shards()) {
                self.tell_holders(report.account, &mut notices);
            }
        }
        notices
    }

    /// Returns the invariant violation that a refused report reveals; `None` if the refusal is harmless.
    fn violation(&self, shard: ShardId, report: &EscrowReport, error: LedgerError) -> Option<Violation> {
        let id = report.account;
        let group = Group::Shard(shard);
        let has_later_period =
            self.ledger.accounts_of(id.tenant, id.cap).next_back().is_some_and(|(last, _)| last > id);
        let invariant = match error {
            // A late report of a period that was settled and forgotten.
            LedgerError::Unknown if has_later_period => return None,
            // A recovered shard keeps the soft counts of its survivor, also those that were never committed. The audit books them.
            LedgerError::Discrepancy(Discrepancy::Minted) if self.roster.generation(group) > 0 => return None,
            LedgerError::Discrepancy(Discrepancy::Unbalanced) => Invariant::Escrow,
            LedgerError::Discrepancy(_)
            | LedgerError::Unknown
            | LedgerError::AlreadyOpen
            | LedgerError::OutOfOrder
            | LedgerError::BrokenPlan => Invariant::Ledger,
        };
        let booked = self.ledger.given(id, shard).unwrap_or_default();
        Some(Violation {
            invariant,
            group,
            details: format!("{error} (the shard reported {report:?}, and the ledger has {booked:?})"),
        })
    }

    fn book_report(
        &mut self,
        shard: ShardId,
        report: &EscrowReport,
        notices: &mut Vec<(ShardId, EscrowMessage)>,
    ) -> Result<(), LedgerError> {
        let id = report.account;
        let now = self.log_time;
        let active = self.active_shards();

        let is_closed = |state: &Self| state.ledger.account(id).is_some_and(|of| of.state() == AccountState::Closed);
        let was_closed = is_closed(self);
        let is_used_up = |state: &Self| state.ledger.account(id).is_some_and(|of| of.is_soft() && of.is_used_up());
        let was_used_up = is_used_up(self);
        let quote = |state: &Self| state.ledger.account(id).map(|of| (of.version(), of.pacer().map(Pacer::quote)));
        let was_quoted = quote(self);
        let has_unit = |state: &Self| state.ledger.account(id).is_some_and(|of| of.has_free_unit(None));
        let had_unit = has_unit(self);

        self.ledger.see(shard, *report, now)?;
        if quote(self) != was_quoted {
            // The account has sold out or has a unit again, or a paced account has reached its lead or left it. That cannot wait for the next round.
            self.tell_holders(id, notices);
        }
        if is_closed(self) && !was_closed {
            // The last unit is settled: every shard may forget the account.
            self.tell_holders(id, notices);
            return Ok(());
        }
        if is_used_up(self) != was_used_up {
            // A soft cap: it is for every shard to stop, or to go on.
            self.tell_holders(id, notices);
            return Ok(());
        }

        if report.wish > 0 || self.ledger.account(id).is_some_and(|account| account.must_refill(report)) {
            // A refusal leaves the answer below: the totals as they are.
            let _ = self.ledger.grant(id, shard, report.granted_seen, active, now);
        }
        notices.extend(self.message(id, shard).map(|message| (shard, message)));
        self.feed(id, notices);

        // Facts may be waiting for a unit that no shard has any longer.
        if had_unit && !has_unit(self) {
            let waiting = self.ledger.starving(id, now).filter(|other| *other != shard);
            notices.extend(waiting.filter_map(|other| Some((other, self.message(id, other)?))));
        }

        // Still somebody without: the others are asked.
        for holder in self.ledger.recall_plan(id, now) {
            if holder != shard {
                notices.extend(self.message(id, holder).map(|message| (holder, message)));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::budget::escrow::EscrowAccount;
    use proffer_engine::budget::ledger::Terms;
    use proffer_engine::budget::message::AccountId;
    use proffer_engine::keys::CapKey;
    use proffer_engine::profile::command::{Leader, Position};
    use proffer_engine::time::{Span, Timestamp};

    use super::*;
    use crate::catalog::command::{MetaCommand, MetaOp};
    use crate::catalog::roster::{NodeInfo, Recover};
    use crate::storage::identity::FOUNDER;
    use crate::types::founding::Founding;

    const SHARD: ShardId = ShardId(1);
    const AT: Position = Position { leader: Leader { term: 1, replica: 1 }, index: 1 };
    const ID: AccountId = AccountId { tenant: 0, cap: CapKey(0), ordinal: 1 };

    /// Applies an operation, and returns the invariants that it found violated.
    fn apply(state: &mut MetaState, op: MetaOp) -> Vec<Invariant> {
        let command = MetaCommand { now: Timestamp(5), leader: AT.leader, op };
        let mut violations = Vec::new();
        state.apply_checked(AT, &command, &mut violations);
        violations.iter().map(|violation| violation.invariant).collect()
    }

    fn book(state: &mut MetaState, generation: u64, report: EscrowReport) -> Vec<Invariant> {
        apply(state, MetaOp::Settle { generation, shard: SHARD, reports: vec![report] })
    }

    /// Returns a cluster of two shards with one account, and a sound report of it.
    fn opened() -> (MetaState, EscrowReport) {
        let mut state = MetaState::new();
        let text = || "n:1".to_owned();
        let info = NodeInfo { disk: 1, boots: 1, peer_address: text(), http_address: text(), zone: String::new() };
        let terms = Terms {
            limit: 800,
            span: Span::ALWAYS,
            unit: 1,
            cooling_ms: 0,
            soft: false,
            kind: Default::default(),
            edition: 0,
        };
        for op in
            [MetaOp::Found(Founding::new([1; 16], 2)), MetaOp::Enroll(info), MetaOp::Open(vec![(ID, terms, None)])]
        {
            apply(&mut state, op);
        }
        let report = EscrowAccount::open(&state.message(ID, SHARD).unwrap(), Timestamp(5)).report(ID, Timestamp(5));
        (state, report)
    }

    #[test]
    fn report_that_contradicts_the_ledger_is_a_violation_and_stops_grants() {
        let (before, sound) = opened();
        let grants = |state: &MetaState| state.ledger().account(ID).unwrap().grant_size(2, Timestamp(0)) > 0;
        for (report, invariant) in [
            (EscrowReport { granted_seen: sound.granted_seen + 1, spent: 1, ..sound }, Invariant::Ledger),
            (EscrowReport { minted: 1, spent: 1, ..sound }, Invariant::Ledger),
            (EscrowReport { returned: 1, ..sound }, Invariant::Escrow),
        ] {
            let mut state = before.clone();
            assert_eq!((book(&mut state, 0, sound), grants(&state)), (vec![], true));
            assert_eq!((book(&mut state, 0, report), grants(&state)), (vec![invariant], false));
            assert!(!grants(&MetaState::decode_chunks(state.encode_chunks()).unwrap()), "a snapshot keeps the stop");
        }
        let never_opened = EscrowReport { account: AccountId { ordinal: 2, ..ID }, ..sound };
        assert_eq!(book(&mut before.clone(), 0, never_opened), [Invariant::Ledger]);
    }

    #[test]
    fn forgotten_periods_and_recovered_shards_cause_no_violation() {
        let (mut state, sound) = opened();
        assert_eq!(book(&mut state, 0, EscrowReport { account: AccountId { ordinal: 0, ..ID }, ..sound }), []);

        let group = Group::Shard(SHARD);
        let survivor = state.roster().replica_on(group, FOUNDER).unwrap();
        apply(&mut state, MetaOp::Recover(Recover { group, generation: 1, survivor, last: AT, by: "test".to_owned() }));
        let before = state.ledger().clone();
        assert_eq!(book(&mut state, 0, EscrowReport { returned: 1, ..sound }), []);
        assert_eq!(*state.ledger(), before, "the lost generation changes nothing");

        let inherited = EscrowReport { minted: 3, spent: 3, ..sound };
        assert_eq!([book(&mut state, 1, inherited), book(&mut state, 1, inherited)], [[]; 2]);
        assert_eq!(state.ledger().given(ID, SHARD).unwrap().minted, 3);
    }
}
