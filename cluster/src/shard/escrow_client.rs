//! The shard's side of escrow transfers: it reports totals, asks for more units and returns them.
//!
//! Messages carry only totals, so they may be lost, duplicated or reordered. The giver commits before the receiver. The
//! ledger's side is part of the meta group's state machine ([`crate::catalog::state`]).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_engine::budget::escrow::{EscrowAccount, EscrowReport};
use proffer_engine::budget::message::{AccountId, EscrowMessage, Recall, UnitKind};
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::keys::{CustomerId, OfferKey, TenantId};
use proffer_engine::profile::command::{CountEvent, MergeStep, Respond, ShardCommand, ShardOp, Take, TakeAccount};
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::time::Timestamp;
use tokio::time::Instant;

use crate::inbox::shard_request::Notice;
use crate::types::fault_injection::{InjectedFault, is};
use crate::types::limits::{ESCROW_MESSAGES_MAX, LEDGER_ROUND_MS, SOFT_SHARES};

/// Exchanges one shard's budget units with the ledger. Public for the pacing study, which runs it without Raft.
#[derive(Debug)]
pub struct EscrowClient {
    /// The budget accounts that changed since the last report to the ledger.
    touched: BTreeSet<AccountId>,
    /// The budget accounts that had units taken since the last report. Only these accounts request more in advance;
    /// otherwise a shard would keep requesting the units that it just returned.
    used: BTreeSet<AccountId>,
    /// The budget accounts in which reserved units may have become free.
    freed: BTreeSet<AccountId>,
    /// The accounts that are reported at once, for example because a refund has returned units.
    urgent: BTreeSet<AccountId>,
    /// The changed accounts whose reports the ledger has not confirmed.
    unbooked: BTreeSet<AccountId>,
    /// The budget accounts in which a decision found no free unit.
    wanted: BTreeSet<AccountId>,
    /// The accounts with a request in flight, until its grant is committed. The ledger adds nothing while a grant is in
    /// transit, so a second request would make its pool seem empty.
    requested: BTreeSet<AccountId>,
    /// The budget accounts whose ledger pool was empty. They are not requested until a refill or the next report round.
    /// Each has the total of returned units that the ledger knew of, because a unit that is returned later can come back.
    empty: BTreeMap<AccountId, u64>,
    /// The accounts with a free unit elsewhere, by the ledger's last notice. A fact waits for it even if the account is `empty`.
    available: BTreeSet<AccountId>,
    /// For each soft cap's account, the shard's total count in its last report to the ledger.
    reported: BTreeMap<AccountId, u64>,
    /// The accounts whose free units must be returned, because other shards have run out or the limit was lowered.
    recalled: BTreeMap<AccountId, EscrowMessage>,
    /// For each account whose units are not plain, true if the shard had a free unit at its last urgent report.
    had_units: BTreeMap<AccountId, bool>,
    /// For each account of personal codes, the time of its last grant.
    codes_granted_at: BTreeMap<AccountId, Instant>,
    last_round: Instant,
}

impl EscrowClient {
    /// Creates a client with nothing to report.
    pub fn new(now: Instant) -> Self {
        EscrowClient {
            touched: BTreeSet::new(),
            used: BTreeSet::new(),
            freed: BTreeSet::new(),
            urgent: BTreeSet::new(),
            unbooked: BTreeSet::new(),
            wanted: BTreeSet::new(),
            requested: BTreeSet::new(),
            empty: BTreeMap::new(),
            available: BTreeSet::new(),
            reported: BTreeMap::new(),
            recalled: BTreeMap::new(),
            had_units: BTreeMap::new(),
            codes_granted_at: BTreeMap::new(),
            last_round: now,
        }
    }

    /// Marks all accounts for reporting. A new leader calls this.
    pub(crate) fn report_all(&mut self, state: &ShardState) {
        self.unbooked.extend(state.accounts().map(|(id, _)| id));
    }

    /// Records the accounts that `command` may change. Call it before the command is applied.
    pub fn note(&mut self, state: &ShardState, command: &ShardCommand) {
        let ShardCommand { op, now, caller, .. } = command;
        if let Some(evictions) = &caller.evictions
            && let Some((tenant, _)) = op.growth()
        {
            evictions.visitors.iter().for_each(|visitor| self.note_held(state, tenant, visitor));
        }
        match op {
            ShardOp::Take(take) => self.note_take(state, take),
            ShardOp::Respond(respond) => self.note_respond(state, respond),
            ShardOp::Event(event) => self.note_held(state, &event.tenant, &event.customer),
            ShardOp::Hold(hold) => {
                self.note_held(state, &hold.tenant, &hold.customer);
                self.used.extend(hold.units.iter().filter_map(|unit| global(&unit.account)));
            }
            ShardOp::Release(release) => self.note_held(state, &release.tenant, &release.customer),
            ShardOp::PutProfile(put) => self.note_held(state, &put.tenant, &put.customer),
            ShardOp::Past(past) => self.note_held(state, &past.tenant, &past.customer),
            ShardOp::Codes(update) => {
                self.note_held(state, &update.tenant, &update.customer);
                self.used.extend(update.skipped.iter().map(|(account, _)| *account));
            }
            ShardOp::PutRow(put) => self.note_held(state, &put.tenant, &put.customer),
            ShardOp::DeleteProfile { tenant, customer, .. }
            | ShardOp::TrimHistory { tenant, customer, .. }
            | ShardOp::PatchProfile { tenant, customer, .. } => {
                self.note_held(state, tenant, customer);
            }
            ShardOp::PatchProfiles(table) => {
                table.rows.iter().for_each(|row| self.note_held(state, &table.tenant, &row.customer));
            }
            ShardOp::Tick => self.note_due(state, (*now).max(state.log_time())),
            ShardOp::Lapse(through) => self.note_due(state, (*now).max(state.log_time()).min(*through)),
            ShardOp::Escrow { messages, .. } => messages.iter().for_each(|message| self.note_totals(state, message)),
            ShardOp::Merge(merge) => {
                self.note_held(state, &merge.tenant, &merge.customer);
                let held = match &merge.step {
                    MergeStep::Receive(transfer) => transfer.units.held.clone(),
                    MergeStep::Reopen => state.sealed(&merge.tenant, &merge.customer),
                    MergeStep::Expect { .. }
                    | MergeStep::Seal { .. }
                    | MergeStep::Leave
                    | MergeStep::Settle
                    | MergeStep::Abandon
                    | MergeStep::Forget
                    | MergeStep::Suppress { .. }
                    | MergeStep::Redirect { .. }
                    | MergeStep::Remember { .. }
                    | MergeStep::NoteGiven { .. }
                    | MergeStep::NoteParent(_)
                    | MergeStep::NoteReturn(_)
                    | MergeStep::Import { .. }
                    | MergeStep::OptIn { .. }
                    | MergeStep::ForfeitLoans(_)
                    | MergeStep::Unlink => Vec::new(),
                };
                self.used.extend(held.iter().filter_map(|unit| global(&unit.account)));

                let id = ProfileId { tenant: merge.tenant.clone(), customer: merge.customer.clone() };
                let profile = state.profile(&id);
                let own = profile.as_ref().and_then(|profile| profile.interactions.as_ref());
                // The units of orders and outcomes are lent, or come back.
                if matches!(merge.step, MergeStep::Seal { .. } | MergeStep::Reopen) {
                    let units = own.iter().flat_map(|history| history.returnable_units());
                    self.touched.extend(units.filter_map(|(unit, _)| global(&unit)));
                }
            }
            ShardOp::Fence(_)
            | ShardOp::Level(_)
            | ShardOp::Forward(..)
            | ShardOp::ListErasure { .. }
            | ShardOp::KeepUpEvidence { .. }
            | ShardOp::Log(_)
            | ShardOp::Handover(_) => {}
        }
    }

    fn note_totals(&mut self, state: &ShardState, message: &EscrowMessage) {
        let id = message.account;
        let held = state.account(id);
        self.touched.insert(id);
        self.note_recall(message);

        let grows = held.is_none_or(|held| message.granted > held.granted_seen());
        let is_answered = (grows || !message.edition.may_grant) && self.requested.remove(&id);

        // The ledger awaits the past of a new period. Counting it also returns a grant that has just arrived.
        if held.map_or(message.edition.has_past, |held| held.must_recount(message)) {
            self.note_urgent([id].into_iter());
            self.wanted.extend(is_answered.then_some(id));
        }
    }

    fn note_take(&mut self, state: &ShardState, take: &Take) {
        self.note_held(state, &take.tenant, &take.customer);
        let takes = take.propositions.iter().flat_map(|proposition| &proposition.takes);
        self.used
            .extend(takes.chain(take.counts.iter().map(|(_, unit)| unit)).filter_map(|take| global(&take.account)));
    }

    fn note_respond(&mut self, state: &ShardState, respond: &Respond) {
        self.note_held(state, &respond.tenant, &respond.customer);
        for take in &respond.counts {
            // Only an impression makes the shard ask ahead. Other outcomes wait for their unit, which must not lie idle on another shard.
            let accounts = if take.count_on == CountEvent::Impression { &mut self.used } else { &mut self.touched };
            accounts.extend(global(&take.account));
        }
    }

    /// Records that these accounts have news for which other shards may wait.
    pub(crate) fn note_urgent(&mut self, accounts: impl Iterator<Item = AccountId>) {
        for account in accounts {
            self.touched.insert(account);
            self.urgent.insert(account);
            self.empty.remove(&account);
        }
    }

    /// Records that decisions found no free unit in these accounts.
    pub fn want(&mut self, missed: &[AccountId]) {
        self.wanted.extend(missed);
    }

    /// Returns true if the ledger may still have units for at least one of the given accounts.
    pub fn may_have(&self, accounts: &[AccountId]) -> bool {
        accounts.iter().any(|account| !self.empty.contains_key(account))
    }

    /// Asks for the units that a command's facts are `lacking`. Returns false if the ledger has said that none is free.
    pub(crate) fn expects_units(
        &mut self,
        lacking: &[(OfferKey, AccountId)],
        reader: &impl StateReader,
        catalog: &TenantCatalog,
        now: Timestamp,
    ) -> bool {
        let mut is_expected = false;
        for &(offer, id) in lacking {
            // A stored plan may name a cap that has been removed since.
            if catalog.caps(offer).iter().all(|cap| cap.cap != id.cap) {
                continue;
            }

            match reader.account(id).filter(|account| account.span().contains(now)) {
                // The ledger announces each new account until the shard has confirmed it.
                None => is_expected = true,
                Some(account) if account.left().is_some() => {}
                Some(account) => is_expected |= self.expects_unit(id, account),
            }
        }
        is_expected
    }

    /// Asks for a unit of a strict account. Returns false if the ledger has said that none is free, and none was returned since.
    fn expects_unit(&mut self, id: AccountId, account: &EscrowAccount) -> bool {
        if self.empty.get(&id).is_some_and(|returned| *returned < account.returned()) {
            self.empty.remove(&id);
        }
        self.want(&[id]);
        self.may_have(&[id]) || self.available.contains(&id)
    }

    /// Returns true if the ledger has answered every request.
    pub(crate) fn is_idle(&self) -> bool {
        self.requested.is_empty()
    }

    /// Returns the urgent reports for the ledger, which return units or request more.
    pub fn reports(&mut self, state: &ShardState) -> Vec<EscrowReport> {
        // After a change of period, the current account takes back the units of earlier ones.
        let current = self.urgent.iter().filter_map(|id| state.current_account(id.tenant, id.cap, state.log_time()));
        let current: Vec<_> = current.map(|(id, _)| id).filter(|id| !self.urgent.contains(id)).collect();
        self.note_urgent(current.into_iter());

        let used = std::mem::take(&mut self.used);
        let urgent = std::mem::take(&mut self.urgent);
        let mut touched = std::mem::take(&mut self.touched);
        touched.extend(&used);

        let mut reports = Vec::new();
        for id in touched.union(&self.wanted) {
            let Some(account) = state.account(*id) else { continue };
            let mut report = account.report(*id, state.log_time());
            let is_open = !self.requested.contains(id) && !self.empty.contains_key(id) && account.may_ask();
            report.wish = match (is_open, self.wanted.contains(id)) {
                (true, true) => report.wish.max(1),
                (true, false) if used.contains(id) && !self.recalled.contains_key(id) => report.wish,
                (_, _) => 0,
            };

            // The ledger marks such an account as sold out, or finds a unit for a waiting shard.
            let has_turned = account.kind() != UnitKind::Plain
                && self.had_units.insert(*id, report.free > 0) != Some(report.free > 0);
            let returns =
                urgent.contains(id) || self.recalled.contains_key(id) || account.span().until <= state.log_time();
            if touched.contains(id) {
                self.unbooked.insert(*id);
            }

            if report.wish > 0 || is_open && self.is_news(*id, account) {
                self.requested.insert(*id);
                self.reported.insert(*id, account.minted());
                reports.push(report);
            } else if has_turned || returns && touched.contains(id) {
                reports.push(report);
            }
        }
        reports
    }

    /// Returns true if a soft cap's unreported count is large enough to report at once. The threshold is a fixed
    /// fraction of the cap's remaining units. Units that are all past the limit wait for the next round.
    fn is_news(&self, id: AccountId, account: &EscrowAccount) -> bool {
        let Some(left) = account.left() else { return false };
        let unreported = account.minted().saturating_sub(self.reported.get(&id).copied().unwrap_or(0));
        unreported > account.excess() && unreported >= left / SOFT_SHARES
    }

    /// Returns the periodic reports, if they are due. They repeat unconfirmed totals and unmet requests for units.
    pub fn round(&mut self, state: &ShardState, now: Instant) -> Option<Vec<EscrowReport>> {
        if now < self.last_round + Duration::from_millis(LEDGER_ROUND_MS) {
            return None;
        }
        self.last_round = now;
        if is(InjectedFault::SaidOnce) {
            return None;
        }

        self.requested.clear();
        self.empty.clear();
        self.available.clear();
        self.freed.extend(self.recalled.keys());
        self.touched.clear();
        self.unbooked.extend(&self.wanted);

        let mut reports = Vec::new();
        for id in &self.unbooked {
            let Some(account) = state.account(*id) else { continue };
            let mut report = account.report(*id, state.log_time());
            if account.left().is_some() {
                self.reported.insert(*id, account.minted());
            }
            if self.wanted.contains(id) && account.may_ask() {
                report.wish = report.wish.max(1);
                self.requested.insert(*id);
            } else {
                report.wish = 0;
            }
            reports.push(report);
        }

        self.unbooked.retain(|id| state.account(*id).is_some());
        self.reported.retain(|id, _| state.account(*id).is_some());
        self.had_units.retain(|id, _| state.account(*id).is_some());
        self.codes_granted_at.retain(|id, _| state.account(*id).is_some());
        self.wanted.clear();
        Some(reports)
    }

    /// Returns the time when the next periodic reports are due; `None` while there is nothing to report.
    pub fn next_timer(&self) -> Option<Instant> {
        let idle = self.unbooked.is_empty()
            && self.wanted.is_empty()
            && self.requested.is_empty()
            && self.empty.is_empty()
            && self.recalled.is_empty();
        (!idle).then(|| self.last_round + Duration::from_millis(LEDGER_ROUND_MS))
    }

    /// Handles a notice from the ledger. Returns the messages that the shard has to commit.
    pub fn receive(&mut self, reader: &impl StateReader, notice: Notice) -> Vec<EscrowMessage> {
        let mut to_commit = Vec::new();
        for message in notice.messages {
            let id = message.account;
            let account = reader.account(id);
            // What has changed since that report was made is not booked, and the report that said so may be lost.
            let is_all = |report: &EscrowReport| {
                account.is_none_or(|account| account.report(id, report.as_of).has_nothing_beyond(report))
            };
            if notice.booked.iter().any(|report| report.account == id && is_all(report)) {
                self.unbooked.remove(&id);
            }

            let grows = account.is_none_or(|account| message.granted > account.granted_seen());
            if grows {
                self.empty.remove(&id);
                self.wanted.remove(&id);
            } else if message.edition.may_grant {
                self.empty.remove(&id);
            } else if self.requested.remove(&id) && message.soft.is_none() {
                let answered = notice.booked.iter().find(|report| report.account == id).map(|report| report.returned);
                self.empty.insert(id, answered.unwrap_or(0));
            }

            if notice.available.contains(&id) {
                self.available.insert(id);
            } else {
                self.available.remove(&id);
            }

            // A recall is committed when it is first heard; from then on, when something has become free. Otherwise what a shard
            // may keep would be asked for and reported for ever.
            let known = self.note_recall(&message);
            let is_new = message.recall != Recall::Nothing && known.is_none_or(|known| known.recall != message.recall);
            let news = match account {
                None => !message.closed,
                Some(account) => {
                    grows
                        || message.closed && !awaits_heir(reader, &message)
                        || message.span.until < account.span().until
                        || account.learns_from(&message)
                        || (is_new && account.free() > 0)
                }
            };
            if news {
                to_commit.push(message);
            } else if message.recall != Recall::Nothing
                && account.is_some_and(|account| account.free() == 0)
                && notice.booked.iter().all(|report| report.account != id)
            {
                // The ledger may be waiting for units that have been used since the last report.
                self.touched.insert(id);
            }
        }
        to_commit
    }

    /// Records which of the `messages` from [`EscrowClient::receive`] grant personal codes.
    pub(crate) fn note_codes(&mut self, reader: &impl StateReader, messages: &[EscrowMessage], now: Instant) {
        for message in messages.iter().filter(|message| matches!(message.kind, UnitKind::Numbered(_))) {
            if reader.account(message.account).is_none_or(|account| message.granted > account.granted_seen()) {
                self.codes_granted_at.insert(message.account, now);
            }
        }
    }

    /// Returns the time of the last grant of personal codes to one of the `accounts`.
    pub(crate) fn last_codes(&self, accounts: &[AccountId]) -> Option<Instant> {
        accounts.iter().filter_map(|id| self.codes_granted_at.get(id).copied()).max()
    }

    /// Returns a command that gives newly freed units back to the ledger, for accounts that the ledger has recalled.
    pub fn give_back_again(&mut self, state: &ShardState) -> Option<ShardOp> {
        let freed = std::mem::take(&mut self.freed);
        let has_free = |message: &&EscrowMessage| {
            freed.contains(&message.account) && state.account(message.account).is_some_and(|held| held.free() > 0)
        };
        let again: Vec<_> = self.recalled.values().filter(has_free).take(ESCROW_MESSAGES_MAX).copied().collect();
        (!again.is_empty()).then(|| ShardOp::Escrow { generation: state.generation(), messages: again })
    }

    /// Stores `message` if it asks the shard to give units of an open account back to the ledger (a recall), and
    /// otherwise forgets the account's recall. Returns the recall that was stored before.
    fn note_recall(&mut self, message: &EscrowMessage) -> Option<EscrowMessage> {
        if message.closed || message.recall == Recall::Nothing {
            self.recalled.remove(&message.account)
        } else {
            self.recalled.insert(message.account, *message)
        }
    }

    /// Marks for reporting the accounts of all reservations that expire by `through`.
    fn note_due(&mut self, state: &ShardState, through: Timestamp) {
        let due = state.due(through);
        self.touched.extend(&due.accounts);
        self.freed.extend(due.accounts);
        for id in due.profiles {
            self.note_held(state, &id.tenant, &id.customer);
        }
    }

    /// Marks the global accounts of a profile's reservations as touched and possibly freed. Every operation on a profile first removes its expired
    /// reservations.
    fn note_held(&mut self, state: &ShardState, tenant: &TenantId, customer: &CustomerId) {
        if state.accounts().next().is_none() {
            return;
        }
        let id = ProfileId { tenant: tenant.clone(), customer: customer.clone() };
        let profile = state.profile(&id);
        let Some(interactions) = profile.as_ref().and_then(|profile| profile.interactions.as_ref()) else { return };
        for account in interactions.reservations.iter().filter_map(|held| global(&held.account)) {
            self.touched.insert(account);
            self.freed.insert(account);
        }
    }
}

fn global(account: &TakeAccount) -> Option<AccountId> {
    match account {
        TakeAccount::Global { account, .. } => Some(*account),
        TakeAccount::Profile { .. } => None,
    }
}

/// Returns true if the shard must keep a closed account, because no later one can take over its daily totals yet.
fn awaits_heir(reader: &impl StateReader, message: &EscrowMessage) -> bool {
    let id = message.account;
    message.edition.continues && reader.accounts_of(id.tenant, id.cap).iter().all(|other| *other <= id)
}

#[cfg(test)]
mod tests {
    use proffer_engine::keys::CapKey;
    use proffer_engine::profile::apply::apply;
    use proffer_engine::profile::command::{Leader, Position};
    use proffer_engine::time::Span;

    use super::*;

    const ACCOUNT: AccountId = AccountId { tenant: 1, cap: CapKey(1), ordinal: 0 };

    fn granted(total: u64) -> EscrowMessage {
        EscrowMessage {
            account: ACCOUNT,
            granted: total,
            span: Span::ALWAYS,
            unit: 1,
            cooling_ms: 0,
            recall: Recall::Nothing,
            closed: false,
            version: 0,
            soft: None,
            quote: None,
            kind: Default::default(),
            is_sold_out: false,
            edition: Default::default(),
        }
    }

    fn commit(escrow_client: &mut EscrowClient, state: &mut ShardState, message: EscrowMessage) {
        let leader = Leader { term: 1, replica: 1 };
        let op = ShardOp::Escrow { generation: 0, messages: vec![message] };
        let command =
            ShardCommand { op, now: Timestamp(1), revision: Default::default(), leader, caller: Default::default() };
        escrow_client.note(state, &command);
        apply(state, Position { leader, index: 1 }, &command);
    }

    #[test]
    fn the_ledger_is_not_asked_again_before_its_answer_is_committed() {
        let mut escrow_client = EscrowClient::new(Instant::now());
        let mut state = ShardState::new();
        commit(&mut escrow_client, &mut state, granted(1));
        escrow_client.want(&[ACCOUNT]);
        escrow_client.reports(&state);
        assert!(!escrow_client.is_idle());
        let to_commit = escrow_client.receive(&state, Notice { messages: vec![granted(2)], ..Notice::default() });
        assert_eq!(to_commit, [granted(2)]);
        escrow_client.want(&[ACCOUNT]);
        escrow_client.reports(&state);
        // An answer to what was said before the grant: it brings nothing, and says nothing of the pool.
        commit(&mut escrow_client, &mut state, granted(2));
        assert!(escrow_client.receive(&state, Notice { messages: vec![granted(2)], ..Notice::default() }).is_empty());
        assert!(escrow_client.may_have(&[ACCOUNT]), "the pool is not taken for empty");
    }

    #[test]
    fn what_changed_after_a_report_is_not_booked_by_its_answer() {
        let mut escrow_client = EscrowClient::new(Instant::now());
        let mut state = ShardState::new();
        commit(&mut escrow_client, &mut state, granted(3));
        escrow_client.reports(&state);
        let report = |state: &ShardState| state.account(ACCOUNT).unwrap().report(ACCOUNT, state.log_time());
        let before = report(&state);
        // All goes back, and the report that says so is lost; the answer to the one before is not.
        commit(&mut escrow_client, &mut state, EscrowMessage { recall: Recall::All, ..granted(3) });
        escrow_client.reports(&state);
        assert_eq!(report(&state).returned, 3);
        let answers = |booked| Notice { messages: vec![granted(3)], booked: vec![booked], ..Notice::default() };
        escrow_client.receive(&state, answers(before));
        assert!(escrow_client.unbooked.contains(&ACCOUNT), "it is reported again");
        escrow_client.receive(&state, answers(report(&state)));
        assert!(!escrow_client.unbooked.contains(&ACCOUNT), "once is enough");
    }

    /// Returns a shard with one unit, whose request for more the ledger has answered with none.
    fn after_empty_answer() -> (EscrowClient, ShardState) {
        let mut escrow_client = EscrowClient::new(Instant::now());
        let mut state = ShardState::new();
        commit(&mut escrow_client, &mut state, granted(1));
        escrow_client.want(&[ACCOUNT]);
        escrow_client.reports(&state);
        escrow_client.receive(&state, Notice { messages: vec![granted(1)], ..Notice::default() });
        (escrow_client, state)
    }

    #[test]
    fn an_outcome_waits_for_the_last_unit_if_its_shard_has_returned_it() {
        let (mut escrow_client, mut state) = after_empty_answer();
        assert!(!escrow_client.expects_unit(ACCOUNT, state.account(ACCOUNT).unwrap()));

        commit(&mut escrow_client, &mut state, EscrowMessage { recall: Recall::All, ..granted(1) });
        assert!(escrow_client.expects_unit(ACCOUNT, state.account(ACCOUNT).unwrap()));
    }

    #[test]
    fn a_pool_that_answers_with_nothing_is_left_alone() {
        let (mut escrow_client, state) = after_empty_answer();
        assert!(!escrow_client.may_have(&[ACCOUNT]));
        escrow_client.receive(&state, Notice { messages: vec![granted(2)], ..Notice::default() });
        assert!(escrow_client.may_have(&[ACCOUNT]), "until units are announced");
    }
}
