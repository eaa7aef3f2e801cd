//! A tenant's use of a shard's tables, and the check against its quotas (docs/reference/limits.md).

use std::ops::{Index, IndexMut};

use bincode::{Decode, Encode};

use crate::keys::TenantId;
use crate::model::quotas::{Quotas, ShardTable};
use crate::profile::access::StateReader;
use crate::profile::apply::Refusal;
use crate::profile::command::ShardOp;
use crate::profile::draft::Writes;
use crate::profile::measured::MeasuredOp;
use crate::profile::merging::MergeStep;
use crate::profile::state::Profile;

/// Entries or bytes in each [`ShardTable`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Usage([u64; ShardTable::ALL.len()]);

impl Index<ShardTable> for Usage {
    type Output = u64;

    fn index(&self, table: ShardTable) -> &u64 {
        &self.0[table as usize]
    }
}

impl IndexMut<ShardTable> for Usage {
    fn index_mut(&mut self, table: ShardTable) -> &mut u64 {
        &mut self.0[table as usize]
    }
}

impl Usage {
    /// Counts the profile `new` in place of `old`. O(their values).
    pub(super) fn replace(&mut self, customer: &str, old: Option<&Profile>, new: &Profile) {
        let sizes = |profile: Option<&Profile>| match profile.filter(|profile| !profile.is_empty()) {
            Some(profile) => {
                [1, (customer.len() + profile.bytes()) as u64 - profile.keyed_bytes(), profile.keyed_bytes()]
            }
            None => [0; 3],
        };
        let tables = [ShardTable::Profiles, ShardTable::ProfileBytes, ShardTable::DecisionKeyBytes];
        for ((table, old), new) in tables.into_iter().zip(sizes(old)).zip(sizes(Some(new))) {
            self[table] = self[table] - old + new;
        }
    }
}

/// The importance of a write when room is short, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// Attributes, segments, rows and merges.
    Data,
    /// Decisions, outcomes and events.
    Traffic,
    /// Opt-outs.
    OptOut,
}

impl ShardOp {
    /// Returns the tenant whose tables this may fill. Steps that finish a merge only move data, and are never refused for a quota.
    pub fn growth(&self) -> Option<(&TenantId, Priority)> {
        let or_opt_out = |other, is_opt_out| if is_opt_out { Priority::OptOut } else { other };
        let measured = match self {
            ShardOp::PutProfile(put) => return Some((&put.tenant, Priority::Data)),
            ShardOp::PutRow(put) => return Some((&put.tenant, Priority::Data)),
            ShardOp::PatchProfile { tenant, patch, .. } => {
                return Some((tenant, or_opt_out(Priority::Data, !patch.opt_outs.add.is_empty())));
            }
            ShardOp::Merge(merge) => {
                let begins = matches!(merge.step, MergeStep::Expect { .. } | MergeStep::Seal { .. });
                return begins.then_some((&merge.tenant, Priority::Data));
            }
            ShardOp::ListErasures { tenant, .. } => return Some((tenant, Priority::Traffic)),
            ShardOp::Take(take) => return Some((&take.tenant, Priority::Traffic)),
            ShardOp::Respond(respond) => {
                return Some((&respond.tenant, or_opt_out(Priority::Traffic, respond.opt_out.is_some())));
            }
            ShardOp::Measured(measured) => &measured.op,
            ShardOp::Enrolled(enrolled) => &enrolled.measured.op,
            ShardOp::DeleteProfile { .. }
            | ShardOp::TrimHistory { .. }
            | ShardOp::KeepUpEvidence { .. }
            | ShardOp::Release(_)
            | ShardOp::Tick
            | ShardOp::Fence(_)
            | ShardOp::Escrow(_)
            | ShardOp::Lapse(_)
            | ShardOp::EscrowOf { .. }
            | ShardOp::Level(_) => return None,
        };
        Some(match measured {
            MeasuredOp::Take(take) => (&take.tenant, Priority::Traffic),
            MeasuredOp::Respond(respond) => (&respond.tenant, or_opt_out(Priority::Traffic, respond.opt_out.is_some())),
            MeasuredOp::Event(event) => (&event.tenant, Priority::Traffic),
        })
    }
}

/// The room that a shard's leader gives one command.
#[derive(Clone, Copy, Debug)]
pub struct Allowance<'a> {
    /// The tenant of the command.
    pub tenant: &'a TenantId,
    /// The importance of the command.
    pub priority: Priority,
    /// The tenant's quotas.
    pub quotas: &'a Quotas,
    /// The number of shards that share them.
    pub shards: u16,
    /// The node is close to its memory limit.
    pub is_memory_low: bool,
}

impl Allowance<'_> {
    /// Refuses writes that add to a full table. The write that fills one passes, except for names. O(1) while there is room.
    pub(super) fn check(&self, reader: &impl StateReader, writes: &Writes) -> Result<(), Refusal> {
        let before = reader.usage(self.tenant);
        if writes
            .names
            .as_ref()
            .is_some_and(|(_, fresh)| before[ShardTable::Names] + fresh.len() as u64 > self.quotas.names)
        {
            return Err(Refusal::QuotaExceeded(ShardTable::Names));
        }
        let mut full = ShardTable::ALL.iter().copied().filter(|table| before[*table] >= self.limit(*table)).peekable();
        if full.peek().is_none() && !self.is_memory_low {
            return Ok(());
        }
        let mut after = before;
        writes.profiles.iter().for_each(|(id, profile)| after.replace(&id.customer.0, reader.profile(id), profile));
        writes.keys.iter().for_each(|(_, kind, _)| after[kind.table()] += 1);
        let grows = |table| after[table] > before[table];
        if let Some(table) = full.find(|table| grows(*table)) {
            return Err(Refusal::QuotaExceeded(table));
        }
        let needs_memory = match self.priority {
            Priority::Data => grows(ShardTable::ProfileBytes),
            Priority::Traffic => grows(ShardTable::Profiles),
            Priority::OptOut => false,
        };
        if self.is_memory_low && needs_memory { Err(Refusal::MemoryLow) } else { Ok(()) }
    }

    fn limit(&self, table: ShardTable) -> u64 {
        let share = self.quotas.of(table).div_ceil(table.parts(self.shards));
        let reserve = match self.priority {
            Priority::OptOut => share.div_ceil(2),
            Priority::Traffic if table == ShardTable::ProfileBytes => share.div_ceil(4),
            Priority::Traffic | Priority::Data => 0,
        };
        share.saturating_add(reserve)
    }
}
