//! The replicated state of the meta group: catalog and ledger, a pure state machine.

mod accounts;
mod reports;

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_engine::budget::ledger::{AccountState, Ledger};
use proffer_engine::budget::loans::LentTotals;
use proffer_engine::budget::message::{AccountId, EscrowMessage};
use proffer_engine::catalog::{self, CapDefinition, Catalog, TenantCatalog, Touched};
use proffer_engine::keys::{CapKey, OfferKey, Revision, ShardId, TenantId};
use proffer_engine::model::offer::CapScope;
use proffer_engine::profile::command::Position;
use proffer_engine::profile::store::access::StateReader;
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::time::Timestamp;

use crate::catalog::command::{Change, MetaCommand, MetaOp, MetaOutcome, is_exclusion};
use crate::catalog::roster::{Roster, SurvivingReplica};
use crate::types::founding::Founding;
use crate::types::group::Group;
use crate::types::invariants::Violation;
use crate::types::sharding::{MapStep, ShardMap};

/// The meta group's state: catalog, ledger and roster. States that applied the same entries encode to the same bytes.
#[derive(Clone, Debug, Default)]
pub struct MetaState {
    founding: Option<Founding>,
    log_time: Timestamp,
    /// Index of the last entry that changed the catalog.
    revision: Revision,
    /// Revision of the last emergency exclusion, API key change or group recovery.
    fence: Revision,
    catalog: Catalog,
    ledger: Ledger,
    /// The roster, shared with its readers. Each change replaces it with a new copy.
    roster: Arc<Roster>,
    /// Each tenant's number, assigned in order of creation.
    numbers: BTreeMap<TenantId, u32>,
    /// The global caps of each tenant and offer. Derived from the catalog, and kept to detect removed caps.
    global: BTreeMap<(u32, OfferKey), Vec<CapKey>>,
}

/// Returns an offer's global caps. Those of an archived offer keep counting, because a revert can bring it back.
pub(crate) fn global_caps(catalog: &TenantCatalog, offer: OfferKey) -> impl Iterator<Item = &CapDefinition> {
    catalog.caps(offer).iter().filter(|cap| cap.scope == CapScope::Global)
}

/// Returns the offers whose caps a change may have added or removed. `capped` has the offers that had global
/// caps before, which the change may have deleted.
pub(crate) fn touched_offers(
    catalog: &TenantCatalog,
    effect: &[Touched],
    capped: impl Iterator<Item = OfferKey>,
) -> Vec<OfferKey> {
    let mut offers = Vec::new();
    for touched in effect {
        match touched {
            Touched::Overlay(offer) | Touched::Offer(offer) => offers.push(*offer),
            Touched::Shared | Touched::Rows => {}
            Touched::Everything => {
                let all = catalog.offers().iter().map(|offer| offer.key);
                offers.extend(all.filter(|offer| global_caps(catalog, *offer).next().is_some()).chain(capped));
                offers.sort_unstable();
                offers.dedup();
                break;
            }
        }
    }
    offers
}

/// Converts the result of a roster change to a command's outcome.
fn applied_or_barred(done: Result<(), String>) -> MetaOutcome {
    done.map_or_else(MetaOutcome::Barred, |()| MetaOutcome::Notices(Vec::new()))
}

/// Converts the node id and replica id of an enrollment, or its refusal, to a command's outcome.
fn enrolled_or_barred(done: Result<(u64, u64), String>) -> MetaOutcome {
    done.map_or_else(MetaOutcome::Barred, |(node, replica)| MetaOutcome::Enrolled { node, replica })
}

impl MetaState {
    /// Creates the empty state of a cluster that has not been founded yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Takes back the personal codes that the shards of a backup have not given out.
    pub(crate) fn take_numbers_back(&mut self, shards: &mut [ShardState]) {
        shards.iter_mut().zip(0..).for_each(|(state, shard)| state.return_numbers(ShardId(shard), &mut self.ledger));
        self.ledger.reverse_numbers();
    }

    /// Balances the loans of `shards`, which are all about to be force-recovered.
    pub(crate) fn balance_loans(&mut self, shards: &[ShardState]) {
        self.ledger.balance_loans(self.shards(), |shard, id| shards.get(usize::from(shard.0))?.account(id));
    }

    /// Returns the catalog of a backup, which a restore changes outside the log.
    pub(crate) fn catalog_to_restore(&mut self) -> &mut Catalog {
        &mut self.catalog
    }

    /// Prepares this state for a restore into a new cluster: keeps catalog, ledger and feature level, and drops the
    /// nodes.
    pub(crate) fn in_another_cluster(mut self, founding: Founding, shards: &[ShardState]) -> Self {
        self.catalog.suspend_schedules();
        self.ledger.regroup(self.shards(), founding.shards);
        shards.iter().zip(0..).for_each(|(state, shard)| self.ledger.set_loans(ShardId(shard), state.accounts()));
        let roster = Arc::new(self.roster.without_nodes());
        MetaState { founding: Some(founding), roster, ..self }
    }

    /// Returns the parameters that the cluster was created with.
    pub fn founding(&self) -> Option<Founding> {
        self.founding
    }

    /// Returns log time: the latest `now` of any applied command.
    pub fn log_time(&self) -> Timestamp {
        self.log_time
    }

    /// Returns the index of the last entry that changed the catalog or recovered a group.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the revision of the last emergency exclusion, key change or group recovery, or 0 if there was none. No node decides under an older
    /// revision (docs/adr/0013).
    pub fn fence(&self) -> Revision {
        self.fence
    }

    /// Returns the authored catalog.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Returns the ledger, which holds the accounts of global caps.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Returns the roster of nodes and replicas.
    pub fn roster(&self) -> &Arc<Roster> {
        &self.roster
    }

    /// Returns a tenant's numeric id, which is never reused.
    pub fn number(&self, tenant: &TenantId) -> Option<u32> {
        self.numbers.get(tenant).copied()
    }

    /// Returns all tenants with their numeric ids.
    pub fn numbers(&self) -> impl Iterator<Item = (&TenantId, u32)> {
        self.numbers.iter().map(|(tenant, number)| (tenant, *number))
    }

    /// Applies the command at the log position `position`, and returns its outcome.
    pub fn apply(&mut self, position: Position, command: &MetaCommand) -> MetaOutcome {
        self.apply_checked(position, command, &mut Vec::new())
    }

    /// Applies a command like [`MetaState::apply`], and adds the violated invariants that it finds to `violations`.
    pub fn apply_checked(
        &mut self,
        position: Position,
        command: &MetaCommand,
        violations: &mut Vec<Violation>,
    ) -> MetaOutcome {
        let MetaCommand { now, leader, op } = command;
        if *leader != position.leader {
            return MetaOutcome::WrongLeader;
        }

        self.log_time = self.log_time.max(*now);
        match op {
            MetaOp::Found(founding) => {
                self.founding.get_or_insert(*founding);
                MetaOutcome::Notices(Vec::new())
            }
            MetaOp::Change(command) => self.change(Revision(position.index), command),
            MetaOp::Open(accounts) => MetaOutcome::Notices(self.open(accounts)),
            MetaOp::Settle { generation, shard, reports } => {
                MetaOutcome::Notices(self.book_reports((*shard, *generation), reports, violations))
            }
            MetaOp::Recover(recover) => {
                let now = self.log_time;
                let revision = Revision(position.index);
                let done = self.arrange(|roster| roster.recover(recover, now, revision));
                if let (Ok(()), Group::Shard(shard)) = (&done, recover.group) {
                    self.ledger.begin_generation(shard, now);
                    (self.revision, self.fence) = (revision, revision);
                }
                applied_or_barred(done)
            }
            MetaOp::EndPeriods => {
                let now = self.log_time;
                let ended: Vec<AccountId> = self
                    .ledger
                    .accounts()
                    .filter(|(_, account)| account.state() == AccountState::Open && account.span().until <= now)
                    .map(|(id, _)| id)
                    .collect();

                self.ledger.end_periods(now);
                let mut notices = Vec::new();
                for id in ended {
                    self.tell_holders(id, &mut notices);
                }
                MetaOutcome::Notices(notices)
            }
            MetaOp::Pace => {
                let mut notices = Vec::new();
                for id in self.ledger.step_pacers(self.log_time) {
                    self.tell_holders(id, &mut notices);
                }
                MetaOutcome::Notices(notices)
            }
            MetaOp::Enroll(info) => {
                let shards = self.shards();
                let index = position.index;
                enrolled_or_barred(self.arrange(|roster| roster.enroll(info, shards, index)))
            }
            MetaOp::Replace { disk, given_up } => {
                enrolled_or_barred(self.arrange(|roster| roster.replace(*disk, given_up, position.index)))
            }
            MetaOp::Able { disk, level } => applied_or_barred(self.arrange(|roster| roster.enable(*disk, *level))),
            MetaOp::Level(level) => applied_or_barred(self.arrange(|roster| roster.raise(*level))),
            MetaOp::Retarget { group, voters, learners, leader, pinned } => applied_or_barred(
                self.arrange(|roster| roster.retarget(*group, voters, learners, (*leader, *pinned), position.index)),
            ),
            MetaOp::Configured(report) => applied_or_barred(self.arrange(|roster| roster.configure(report))),
            MetaOp::SetStanding { node, standing } => {
                applied_or_barred(self.arrange(|roster| roster.set_standing(*node, *standing)))
            }
            MetaOp::Forget { node } => applied_or_barred(self.arrange(|roster| roster.forget(*node))),
            MetaOp::Scale { shards, placed } => {
                let before = self.shards();
                match self.arrange(|roster| roster.scale(*shards, placed, position.index)) {
                    Ok(()) => MetaOutcome::Notices(self.welcome(before..*shards)),
                    Err(reason) => MetaOutcome::Barred(reason),
                }
            }
            MetaOp::Autoscale(shards) => applied_or_barred(self.arrange(|roster| roster.set_autoscale(*shards))),
            MetaOp::Handover(epoch, step) => applied_or_barred(self.hand_over(*epoch, step)),
            MetaOp::Lend(shard, totals) => applied_or_barred(self.book_merge_loans(*shard, totals)),
        }
    }

    /// Records a shard's loans in merges. Refuses those of a lost generation, because its heir may free the same units.
    fn book_merge_loans(&mut self, shard: ShardId, totals: &LentTotals) -> Result<(), String> {
        if totals.generation != self.roster.generation(Group::Shard(shard)) {
            return Err(format!("shard {} was force-recovered during the call; retry in a moment", shard.0));
        }

        self.ledger.book_merge_loans(shard, &totals.accounts);
        Ok(())
    }

    /// Applies a step of a handover to the shard map, and records its loans in the ledger.
    fn hand_over(&mut self, epoch: u64, step: &MapStep) -> Result<(), String> {
        self.arrange(|roster| roster.hand_over(epoch, step))?;
        if let MapStep::Assign { loans, .. } = step
            && let Some(handover) = self.roster.scaled().and_then(|map| map.handover())
        {
            self.ledger.lend(loans, handover.donor, handover.recipient);
        }
        Ok(())
    }

    /// Applies `change` to the roster, completely or not at all. An unchanged roster keeps its `Arc`.
    fn arrange<T>(&mut self, change: impl FnOnce(&mut Roster) -> Result<T, String>) -> Result<T, String> {
        let mut roster = Roster::clone(&self.roster);
        let done = change(&mut roster)?;
        if roster != *self.roster {
            self.roster = Arc::new(roster);
        }
        Ok(done)
    }

    /// Starts a new generation of every group on the only surviving node of the cluster. This includes the meta group, whose log ends at `last`.
    /// Units that the ledger granted and does not know to be returned count as spent.
    ///
    /// # Errors
    /// The reason, if the node lacks a needed replica. Nothing is changed then.
    pub(crate) fn begin_alone(
        &mut self,
        surviving: &SurvivingReplica,
        now: Timestamp,
        last: Position,
    ) -> Result<(), String> {
        let at = self.log_time.max(now);
        let revision = Revision(last.index);
        self.arrange(|roster| roster.begin_alone(surviving, at, revision))?;
        self.log_time = at;
        self.ledger.reverse_numbers();
        for shard in (0..self.shards()).map(ShardId) {
            self.ledger.begin_generation(shard, at);
        }
        (self.revision, self.fence) = (revision, revision);
        Ok(())
    }

    /// Returns the message that brings `shard` up to date with the ledger's totals for a budget account.
    pub fn message(&self, account: AccountId, shard: ShardId) -> Option<EscrowMessage> {
        self.ledger.message(account, shard, self.log_time)
    }

    /// Builds the state from its stored parts, and recomputes the derived data.
    pub(super) fn restored(
        founding: Option<Founding>,
        log_time: Timestamp,
        (revision, fence): (Revision, Revision),
        numbers: BTreeMap<TenantId, u32>,
        ledger: Ledger,
        roster: Roster,
        catalog: Catalog,
    ) -> Self {
        let mut global = BTreeMap::new();
        for (tenant, number) in &numbers {
            let Some(catalog) = catalog.tenant(tenant) else { continue };
            for offer in catalog.offers().iter() {
                let caps: Vec<CapKey> = global_caps(catalog, offer.key).map(|cap| cap.cap).collect();
                if !caps.is_empty() {
                    global.insert((*number, offer.key), caps);
                }
            }
        }
        MetaState { founding, log_time, revision, fence, catalog, ledger, roster: Arc::new(roster), numbers, global }
    }

    fn change(&mut self, revision: Revision, command: &catalog::Command) -> MetaOutcome {
        let changed = match self.catalog.apply(revision, command) {
            Ok(changed) => changed,
            Err(refusal) => return MetaOutcome::Refused(refusal),
        };

        self.revision = revision;
        if is_exclusion(command) || changed.excludes {
            self.fence = revision;
        }

        let tenant = &command.tenant;
        let next = u32::try_from(self.numbers.len()).expect("fewer tenants than that");
        let number = *self.numbers.entry(tenant.clone()).or_insert(next);

        let mut notices = Vec::new();
        let mut over = Vec::new();
        let capped =
            self.global.range((number, OfferKey(0))..=(number, OfferKey(u32::MAX))).map(|((_, offer), _)| *offer);
        let offers = self.catalog.tenant(tenant).map(|catalog| touched_offers(catalog, &changed.effect, capped));
        for offer in offers.unwrap_or_default() {
            self.follow_caps(tenant, number, offer, &mut notices, &mut over);
        }
        MetaOutcome::Changed(Box::new(Change { changed, notices, over }))
    }

    /// Returns the number of shards that share a budget. A recovered shard does not count until it has a leader.
    fn active_shards(&self) -> u64 {
        let is_active = |shard: &u16| !self.roster.is_unborn(Group::Shard(ShardId(*shard)));
        (0..self.shards()).filter(is_active).count() as u64
    }

    /// Returns the number of shards.
    pub fn shards(&self) -> u16 {
        self.roster.scaled().map_or(self.founding.map_or(0, |founding| founding.shards), |map| map.shards())
    }

    /// Returns the shard map.
    pub fn shard_map(&self) -> Arc<ShardMap> {
        self.roster.scaled().cloned().unwrap_or_else(|| Arc::new(ShardMap::even(self.shards())))
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::budget::escrow::EscrowReport;
    use proffer_engine::budget::ledger::Terms;
    use proffer_engine::budget::message::Recall;
    use proffer_engine::catalog::{Actor, EntityKind, Op};
    use proffer_engine::profile::command::Leader;
    use proffer_engine::time::Span;
    use proffer_engine::value::Value;

    use super::*;

    const LEADER: Leader = Leader { term: 1, replica: 1 };
    const ACCOUNT: AccountId = AccountId { tenant: 0, cap: CapKey(0), ordinal: 0 };

    struct Group {
        state: MetaState,
        index: u64,
    }

    impl Group {
        /// A cluster of four shards with one offer whose cap has `limit`.
        fn founded(limit: u64) -> Self {
            let mut group = Group { state: MetaState::new(), index: 0 };
            group.apply(MetaOp::Found(Founding::new([1; 16], 4)));
            group.change(Op::CreateTenant);
            let body = Value::map([("name", Value::text("one")), ("caps", caps(limit))]);
            group.change(Op::Create { kind: EntityKind::Offer, id: "one".to_owned(), body });
            group.apply(MetaOp::Open(vec![(
                ACCOUNT,
                Terms {
                    limit,
                    span: Span::ALWAYS,
                    unit: 1,
                    cooling_ms: 0,
                    soft: false,
                    kind: Default::default(),
                    edition: 0,
                },
                None,
            )]));
            group
        }

        fn apply(&mut self, op: MetaOp) -> MetaOutcome {
            self.index += 1;
            let command = MetaCommand { now: Timestamp(5), leader: LEADER, op };
            self.state.apply(Position { leader: LEADER, index: self.index }, &command)
        }

        fn change(&mut self, op: Op) -> Change {
            let actor = Actor::system("test");
            let command = catalog::Command { tenant: TenantId::new("acme"), actor, at: Timestamp(5), op };
            let MetaOutcome::Changed(change) = self.apply(MetaOp::Change(command)) else { panic!("refused") };
            *change
        }

        fn relimit(&mut self, limit: u64) -> Change {
            let patch = Value::map([("caps", caps(limit))]);
            self.change(Op::Update { kind: EntityKind::Offer, id: "one".to_owned(), patch, expected: None })
        }

        /// A shard that has received and used everything granted, and wishes for more.
        fn ask(&mut self, shard: u16) -> Vec<(ShardId, EscrowMessage)> {
            let granted = self.state.message(ACCOUNT, ShardId(shard)).unwrap().granted;
            let report = EscrowReport {
                account: ACCOUNT,
                granted_seen: granted,
                returned: 0,
                free: 0,
                reserved: 0,
                spent: granted.into(),
                wish: 1,
                minted: 0,
                version: 0,
                soft: None,
                as_of: Timestamp(0),
                pacing: None,
                net_loans: 0,
            };
            let op = MetaOp::Settle { generation: 0, shard: ShardId(shard), reports: vec![report] };
            let MetaOutcome::Notices(notices) = self.apply(op) else { panic!("nothing was told") };
            notices
        }

        fn pool(&self) -> i128 {
            self.state.ledger().account(ACCOUNT).unwrap().pool()
        }
    }

    fn caps(limit: u64) -> Value {
        Value::list([Value::map([("scope", Value::text("global")), ("limit", Value::Number(limit as f64))])])
    }

    #[test]
    fn a_large_pool_is_shared_out_when_it_opens_and_a_small_one_to_who_asks() {
        let large = Group::founded(1_000);
        assert!((0..4).all(|shard| large.state.message(ACCOUNT, ShardId(shard)).unwrap().granted > 0));
        let mut small = Group::founded(2);
        assert_eq!(small.pool(), 2);
        assert_eq!(small.ask(3)[0].1.granted, 1);
        assert_eq!(small.ask(1)[0].1.granted, 1);
        assert_eq!(small.ask(0)[0].1.granted, 0, "the pool is empty");
        assert_eq!(small.pool(), 0);
    }

    #[test]
    fn raising_a_limit_feeds_who_starves_and_lowering_it_recalls() {
        let mut group = Group::founded(1);
        group.ask(0);
        group.ask(1);
        let fed = group.relimit(3);
        assert!(fed.notices.iter().any(|(shard, message)| *shard == ShardId(1) && message.granted == 1), "{fed:?}");
        let lowered = group.relimit(0);
        assert_eq!(lowered.over, [ACCOUNT]);
        assert!(lowered.notices.iter().all(|(_, message)| message.recall == Recall::All));
        assert_eq!(group.pool(), -2);
        assert_eq!(group.ask(2)[0].1.granted, 0, "nothing is granted from a pool below zero");
    }

    #[test]
    fn the_fence_is_the_revision_of_the_last_exclusion_and_of_nothing_else() {
        let mut group = Group::founded(7);
        assert_eq!(group.state.fence(), Revision(0));
        let patch = |excluded| Value::map([("emergencyExcluded", Value::Bool(excluded))]);
        let update = |patch| Op::Update { kind: EntityKind::Offer, id: "one".to_owned(), patch, expected: None };
        group.change(update(patch(true)));
        let fence = group.state.fence();
        assert_eq!(fence, Revision(group.index));
        group.change(update(patch(false)));
        group.relimit(3);
        assert_eq!(group.state.fence(), fence, "what is let in again needs no fence");
        let restored = MetaState::decode_chunks(group.state.encode_chunks()).unwrap();
        assert_eq!(restored.fence(), fence);
    }

    #[test]
    fn accounts_close_with_their_cap_and_outlast_archiving() {
        let mut group = Group::founded(1_000);
        let patch = Value::map([("status", Value::text("archived"))]);
        let change = group.change(Op::Update { kind: EntityKind::Offer, id: "one".to_owned(), patch, expected: None });
        assert!(change.notices.is_empty());

        let patch = Value::map([("caps", Value::list([]))]);
        let change = group.change(Op::Update { kind: EntityKind::Offer, id: "one".to_owned(), patch, expected: None });
        assert_eq!(change.notices.len(), 4);
        assert!(change.notices.iter().all(|(_, message)| message.recall == Recall::All));
    }

    #[test]
    fn a_stored_state_is_the_same_state_and_goes_on_alike() {
        let mut group = Group::founded(7);
        group.ask(2);
        let pieces: Vec<_> = group.state.encode_chunks().collect();
        let mut restored =
            Group { state: MetaState::decode_chunks(pieces.iter().cloned()).unwrap(), index: group.index };
        assert_eq!(restored.state.encode_chunks().collect::<Vec<_>>(), pieces);
        assert_eq!(group.relimit(1), restored.relimit(1), "derived lists are derived alike");
        assert!(MetaState::decode_chunks(pieces[1..].iter().cloned()).is_err());
    }

    #[test]
    fn another_leaders_entry_changes_nothing() {
        let mut group = Group::founded(7);
        let before: Vec<_> = group.state.encode_chunks().collect();
        let stranger = Leader { term: 2, replica: 1 };
        let command = MetaCommand { now: Timestamp(9), leader: stranger, op: MetaOp::EndPeriods };
        let outcome = group.state.apply(Position { leader: LEADER, index: 99 }, &command);
        assert_eq!(outcome, MetaOutcome::WrongLeader);
        assert_eq!(group.state.encode_chunks().collect::<Vec<_>>(), before);
    }
}
