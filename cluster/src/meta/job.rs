//! The work in progress of the catalog's leader: calls that change the catalog, and the space left in an entry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_engine::budget::escrow::EscrowReport;
use proffer_engine::budget::message::{AccountId, EscrowMessage};
use proffer_engine::catalog::{self, Op};
use proffer_engine::keys::{Revision, ShardId, TenantId};
use tokio::sync::oneshot;

use crate::catalog::command::MetaOutcome;
use crate::inbox::meta::MetaReply;
use crate::meta::membership_coordinator::PendingMembershipChange;
use crate::requests::Changed;
use crate::types::error::Error;
use crate::types::limits::ENTRY_CHECK_TIME;

/// The remaining capacity of the log entry that the meta leader is building.
pub(super) struct Space {
    pub(super) bytes: usize,
    pub(super) commands: usize,
    /// The processor time left for checking changes.
    pub(super) time: Duration,
    /// The entities and settings that this log entry updates.
    written: BTreeSet<(TenantId, String)>,
    /// The tenants that have a command in this log entry, each with true if that command acts on a change set or transaction.
    tenants: BTreeMap<TenantId, bool>,
}

impl Space {
    pub(super) fn new(bytes: usize, commands: usize) -> Self {
        Space { bytes, commands, time: ENTRY_CHECK_TIME, written: BTreeSet::new(), tenants: BTreeMap::new() }
    }

    /// Returns true if a job may add this command to the entry. An entry is one revision, so two jobs must not write
    /// the same entity in it: the first caller could not detect the second write. A change set, which may read and write
    /// any entity, shares its entry with no other command of its tenant.
    pub(super) fn admits(&mut self, command: &catalog::Command) -> bool {
        let catalog::Command { tenant, op, .. } = command;
        let is_change_set = matches!(op, Op::ChangeSet { .. } | Op::Transaction { .. });
        if self.tenants.get(tenant).is_some_and(|has_change_set| *has_change_set || is_change_set) {
            return false;
        }
        self.tenants.insert(tenant.clone(), is_change_set);

        let written = match op {
            Op::Update { kind, id, .. } => format!("{kind:?} {id}"),
            Op::UpdateSettings { .. } | Op::UpdateQuotas { .. } => "settings".to_owned(),
            Op::CreateTenant
            | Op::Create { .. }
            | Op::Delete { .. }
            | Op::PublishFlow { .. }
            | Op::RestoreFlow { .. }
            | Op::RollbackFlow { .. }
            | Op::PutRows { .. }
            | Op::PutModelFile { .. }
            | Op::PutRow { .. }
            | Op::AddCodes { .. }
            | Op::PutCodes { .. }
            | Op::ReserveKeys { .. }
            | Op::AuditSuppressionRemoval
            | Op::DeleteRows { .. }
            | Op::CreateApiKey(_)
            | Op::RotateApiKey { .. }
            | Op::RevokeApiKey { .. }
            | Op::RevokeAdminKeys
            | Op::ChangeSet { .. }
            | Op::Transaction { .. } => return true,
        };

        self.written.insert((tenant.clone(), written))
    }

    pub(super) fn is_left(&self) -> bool {
        self.bytes > 0 && self.commands > 0 && !self.time.is_zero()
    }

    pub(super) fn take(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.commands = self.commands.saturating_sub(1);
    }
}

/// Records who asked for a command of the log entry in flight, such as a catalog call or a shard, so that the meta
/// leader can pass on the command's result.
pub(super) enum CommandOrigin {
    Change {
        job: u64,
    },
    Open {
        job: Option<u64>,
    },
    /// A shard's escrow reports.
    Settle(ShardId, Vec<EscrowReport>),
    Roster(PendingMembershipChange),
    /// The command that records in the roster that this node has started again.
    OwnStart,
    Own,
}

/// One call that changes the catalog.
pub(super) struct Job {
    /// The command, while it waits to be proposed.
    pub(super) todo: Option<catalog::Command>,
    pub(super) result: Option<Result<Changed, Error>>,
    pub(super) reply: MetaReply,
    pub(super) tries: u8,
    pub(super) duties: Duties,
    pub(super) urgent: bool,
}

/// The work that must be done before a call is acknowledged.
#[derive(Default)]
pub(crate) struct Duties {
    /// The revision of the call's change.
    pub(crate) revision: Revision,
    /// The tenant whose catalog must be compiled.
    pub(super) tenant: Option<TenantId>,
    /// The escrow totals that shards must receive before the call is acknowledged.
    pub(crate) notices: Vec<(ShardId, EscrowMessage)>,
    /// True if every shard must first refuse decisions made under an older revision.
    pub(crate) fence: bool,
    /// Accounts whose limit may be exceeded.
    pub(crate) over: Vec<AccountId>,
}

/// A call whose changes are in force, and the remaining work before it is acknowledged.
pub(crate) struct Acknowledgment {
    pub(crate) result: Result<Changed, Error>,
    pub(crate) reply: MetaReply,
    pub(crate) duties: Duties,
    /// The generation of each shard that must be notified.
    pub(crate) generations: BTreeMap<ShardId, u64>,
    /// For an emergency exclusion: the minimum catalog revision that every shard must enforce.
    pub(crate) fence: Option<Revision>,
    /// For an emergency exclusion: resolves when no node can decide without the exclusion any more.
    pub(crate) fenced: Option<oneshot::Receiver<()>>,
}

/// Returns the escrow totals that an applied command sends to shards.
pub(super) fn notices_of(outcome: &MetaOutcome) -> &[(ShardId, EscrowMessage)] {
    match outcome {
        MetaOutcome::Changed(change) => &change.notices,
        MetaOutcome::Notices(notices) => notices,
        MetaOutcome::Refused(_) | MetaOutcome::WrongLeader | MetaOutcome::Enrolled { .. } | MetaOutcome::Barred(_) => {
            &[]
        }
    }
}
