//! Checks a command's writes against its tenant's quotas (docs/reference/limits.md).

use crate::catalog::TenantCatalog;
use crate::keys::TenantId;
use crate::limits::{
    ATTRIBUTE_BYTES, ATTRIBUTES_PER_PROFILE, EVICTIONS_PER_COMMAND, INTERACTIONS_PER_PROFILE, KEYED_BYTES_PER_PROFILE,
    MERGES_PER_PROFILE, ROLLING_TIMES_PER_PROFILE, SEGMENTS_PER_PROFILE, VALUE_BYTES_PER_PROFILE, VISITOR_BYTES_FLOOR,
    VISITOR_BYTES_STEP,
};
use crate::model::settings::quotas::{Quotas, ShardTable};
use crate::profile::apply::draft::{Draft, Writes};
use crate::profile::apply::fact_quota::Write;
use crate::profile::apply::{Names, Refusal};
use crate::profile::command::trust::{Evictions, NameHash, Trust};
use crate::profile::command::{MergeStep, ShardOp};
use crate::profile::ledger::facts::Order;
use crate::profile::slots::SLOTS;
use crate::profile::state::Profile;
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::overlay::View;
use crate::profile::store::usage::Usage;
use crate::time::{SECOND_MS, Timestamp};

/// The bytes that a decision without an API key needs for its outcomes. A new profile with three impressions takes
/// about half as much.
const IMPRESSION_BYTES: u64 = 2_048;

/// Returns the length and the limit of each part of a profile that refuses calls when it is full.
fn lengths(profile: &Profile, priority: Priority, names: &Names<'_>) -> [(usize, usize); 12] {
    let history = profile.interactions.as_deref();
    let held = history.map_or(0, |of| of.reservations.len());
    let has_values = matches!(priority, Priority::Data | Priority::Transfer);
    let [attribute_bytes, segment_bytes] = if has_values { names.bytes(profile) } else { [0, 0] };
    [
        (history.map_or(0, |of| of.keyed.len()), INTERACTIONS_PER_PROFILE),
        (profile.keyed_bytes() as usize, KEYED_BYTES_PER_PROFILE as usize),
        (held + history.map_or(0, |of| of.cap_uses.len()), INTERACTIONS_PER_PROFILE),
        (held + history.map_or(0, |of| of.rolling_times()), ROLLING_TIMES_PER_PROFILE),
        (history.map_or(0, |of| of.policy_holds.len()), INTERACTIONS_PER_PROFILE),
        (history.map_or(0, |of| of.merges.temporary_links()), MERGES_PER_PROFILE),
        (history.map_or(0, |of| of.merges.former_ids().len()), MERGES_PER_PROFILE),
        (profile.attributes.len(), ATTRIBUTES_PER_PROFILE),
        (profile.segments.len(), SEGMENTS_PER_PROFILE),
        (attribute_bytes, ATTRIBUTE_BYTES),
        (segment_bytes, ATTRIBUTE_BYTES),
        (if has_values { profile.value_weight(names.words()) } else { 0 }, VALUE_BYTES_PER_PROFILE),
    ]
}

/// The priority of a write when quotas or memory run short, lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// A write of attributes, segments, rows or history, or the start of a merge.
    Data,
    /// A decision, an outcome or an event.
    Traffic,
    /// A write that adds an opt-out, or a server's refund.
    OptOut,
    /// The step of a merge that moves the data. It is never refused if a call with an API key began the merge.
    Transfer,
}

impl Priority {
    /// Returns the refusal for a write that exceeds a quota. A merge's transfer gets a refusal that is not retried, so
    /// that the source profile does not stay sealed.
    pub(crate) fn refusal(self, cause: Refusal) -> Refusal {
        if self == Priority::Transfer { Refusal::ProfileTooLarge } else { cause }
    }
}

/// The shortage of memory on the leader's node, mildest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// Only quotas apply.
    #[default]
    None,
    /// The table `visitorBytes` may not grow: each new visitor evicts another. Pages get no offers for visitors,
    /// unless the tenant has hardly any.
    Tight,
    /// Calls without an API key get no offers. They store only opt-outs, visitors, and the outcomes of visitors' decisions.
    Scarce,
    /// Calls with an API key store no new customers, attributes, segments or rows either, except opt-outs.
    /// Calls without an API key cannot store the opt-outs of new visitors.
    Low,
}

impl ShardOp {
    /// Returns true if only the idempotency key tells a page's retry of this operation from a new one. That holds for
    /// tracking messages: all of a page's events, and those of its outcomes and patches that carry their own time.
    fn needs_site_key(&self) -> bool {
        matches!(self, ShardOp::Event(_))
            || matches!(self, ShardOp::Respond(respond) if respond.client_time.is_some())
            || matches!(self, ShardOp::PatchProfile { patch, .. } if patch.as_of.is_some())
    }

    /// Returns true for an outcome that names its decision.
    fn names_decision(&self) -> bool {
        matches!(self, ShardOp::Respond(respond) if respond.proposition.is_some())
    }

    /// Returns the order that an outcome or an event reports or refunds.
    pub(super) fn order(&self) -> Option<&Order> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "only outcomes and events report live orders")]
        match self {
            ShardOp::Event(event) => event.order.as_deref(),
            ShardOp::Respond(respond) => respond.order.as_deref(),
            _ => None,
        }
    }

    /// Returns the tenant whose tables the operation may fill, and the priority of the write.
    pub fn growth(&self) -> Option<(&TenantId, Priority)> {
        let or_opt_out = |other, is_opt_out| if is_opt_out { Priority::OptOut } else { other };
        // No wildcard: a new operation must state whether quotas apply to it.
        match self {
            ShardOp::PutProfile(put) => Some((&put.tenant, Priority::Data)),
            ShardOp::PutRow(put) => Some((&put.tenant, Priority::Data)),
            ShardOp::PatchProfiles(table) => Some((&table.tenant, Priority::Data)),
            ShardOp::Past(past) => Some((&past.tenant, Priority::Data)),
            ShardOp::Codes(update) => update.added.map(|_| (&update.tenant, Priority::Data)),
            ShardOp::PatchProfile { tenant, patch, .. } => {
                Some((tenant, or_opt_out(Priority::Data, !patch.opt_outs.add.is_empty())))
            }
            ShardOp::Merge(merge) => match &merge.step {
                // A full table must not keep the opt-out from the person's own profile.
                MergeStep::Remember { left, .. } => {
                    left.opt_outs.is_empty().then_some((&merge.tenant, Priority::OptOut))
                }
                MergeStep::Import { left, .. } => {
                    Some((&merge.tenant, or_opt_out(Priority::Data, !left.opt_outs.is_empty())))
                }
                MergeStep::Expect { .. } | MergeStep::Seal { .. } => Some((&merge.tenant, Priority::Data)),
                MergeStep::Receive(_) => Some((&merge.tenant, Priority::Transfer)),
                MergeStep::Leave
                | MergeStep::Settle
                | MergeStep::Abandon
                | MergeStep::Reopen
                | MergeStep::Forget
                | MergeStep::Suppress { .. }
                | MergeStep::Redirect { .. }
                | MergeStep::NoteGiven { .. }
                | MergeStep::NoteParent(_)
                | MergeStep::NoteReturn(_)
                | MergeStep::OptIn { .. }
                | MergeStep::ForfeitLoans(_)
                | MergeStep::Unlink => None,
            },
            ShardOp::ListErasure { tenant, .. } => Some((tenant, Priority::Traffic)),
            ShardOp::Forward(call, _) => Some((&call.tenant, or_opt_out(Priority::Traffic, call.is_urgent))),
            ShardOp::Take(take) => Some((&take.tenant, Priority::Traffic)),
            ShardOp::Respond(respond) => {
                Some((&respond.tenant, or_opt_out(Priority::Traffic, respond.opt_out.is_some())))
            }
            ShardOp::Event(event) => Some((&event.tenant, Priority::Traffic)),
            ShardOp::Hold(hold) => hold.promise.is_some().then_some((&hold.tenant, Priority::Traffic)),
            ShardOp::DeleteProfile { .. }
            | ShardOp::TrimHistory { .. }
            | ShardOp::KeepUpEvidence { .. }
            | ShardOp::Release(_)
            | ShardOp::Tick
            | ShardOp::Fence(_)
            | ShardOp::Escrow { .. }
            | ShardOp::Lapse(_)
            | ShardOp::Handover(_)
            | ShardOp::Log(_)
            | ShardOp::Level(_) => None,
        }
    }
}

/// The storage limits that a shard's leader applies to one command.
#[derive(Clone, Copy, Debug)]
pub struct Allowance<'a> {
    /// The quotas of the command's tenant.
    pub quotas: &'a Quotas,
    /// The number of hash slots that the shard holds, which determines its part of each quota.
    pub slots: u16,
    /// The shortage of memory on this node.
    pub pressure: Pressure,
    /// The tenant's outcome window in seconds.
    pub outcome_seconds: u32,
    /// The longest window of the tenant's profile caps, strict contact policies and experiments, in seconds.
    pub window_seconds: u32,
    /// The tenant's `customerTimeZoneAttribute`.
    pub zone_attribute: Option<NameHash>,
}

impl<'a> Allowance<'a> {
    /// Returns the limits of a tenant in a shard that holds this many `slots`.
    pub fn new(
        catalog: &'a TenantCatalog,
        zone_attribute: Option<&str>,
        longest_window_ms: i64,
        slots: u16,
        pressure: Pressure,
    ) -> Self {
        let seconds = |ms: i64| u32::try_from(ms / SECOND_MS).unwrap_or(u32::MAX);
        Allowance {
            quotas: catalog.quotas(),
            slots,
            pressure,
            outcome_seconds: seconds(catalog.outcome_window_ms()),
            window_seconds: seconds(longest_window_ms),
            zone_attribute: zone_attribute.map(NameHash::of),
        }
    }

    /// Returns how long `op` keeps the history of a visitor in an experiment, in seconds. A conversion keeps it as long
    /// as an order does, because only treated buyers have the order of a redemption.
    pub(crate) fn enrollment_seconds(&self, op: &ShardOp) -> u32 {
        let of_order = if op.is_conversion() { self.quotas.history_seconds } else { 0 };
        self.window_seconds.max(of_order)
    }

    /// Refuses writes that add to a full table, and returns the visitors and keys to evict, if any. With an API key,
    /// the write that fills a table succeeds, unless it adds names. O(1) for a call with an API key about a customer,
    /// while no table is full.
    pub(crate) fn check(
        &self,
        op: &ShardOp,
        tenant: &TenantId,
        priority: Priority,
        draft: &Draft<'_, View<'_>>,
    ) -> Result<Option<Evictions>, Refusal> {
        use ShardTable::{
            Names, ProfileBytes, Profiles, SiteOutcomeKeys, VisitorBytes, VisitorHistoryBytes, VisitorOptOuts, Visitors,
        };
        let reader = *draft.reader();
        let has_key = draft.trust == Trust::Key;
        if has_key && priority == Priority::Transfer {
            return Ok(None);
        }
        let writes = &draft.writes;
        // Refunds for unknown customers must not use up the room for opt-outs.
        let is_known = || writes.profiles.iter().all(|(id, _)| reader.profile(id).is_some());
        let is_refund = op.order().is_some_and(Order::is_refund);
        let priority = if has_key && is_refund && is_known() { Priority::OptOut } else { priority };
        let before = reader.usage(tenant);
        // Decisions for visitors stop before outcomes do, so that the offers that were shown still count.
        let is_outcome = matches!(op, ShardOp::Respond(_) | ShardOp::Event(_));
        // A visitor's pixel is anonymous unless a server has made its decision.
        let is_of_server = has_key || op.names_decision() && !draft.trust.is_anonymous();
        let limit = |table| match table == VisitorHistoryBytes && is_outcome {
            true => self.limit(table, Priority::OptOut, is_of_server),
            false => self.limit(table, priority, has_key),
        };
        let names = writes.texts.as_deref().map(|(_, fresh)| fresh.names.len() as u64).filter(|count| *count > 0);
        let names = names.map(|count| before[Names] + count);
        if names.is_some_and(|names| names > self.limit(Names, Priority::Data, has_key)) {
            return Err(Refusal::QuotaExceeded(Names));
        }
        if matches!(op, ShardOp::PatchProfiles(_)) {
            return self.check_table(before, writes).map(|()| None);
        }

        let refusing = || ShardTable::ALL.iter().copied().filter(|table| !table.evicts());
        let is_plain = has_key && writes.profiles.iter().all(|(_, profile)| profile.visitor.is_none());
        if is_plain && self.pressure < Pressure::Low && refusing().all(|table| before[table] < limit(table)) {
            return Ok(None);
        }

        let mut after = before;
        writes.keys.iter().for_each(|(_, kind, _)| after[kind.table()] += 1);
        // A page's write counts even if its key has no room, unless its retry would then count again.
        let drops_keys = !self.has_room_for_site_keys(reader, tenant);
        let drops_key = drops_keys && after[SiteOutcomeKeys] > before[SiteOutcomeKeys];
        if drops_key && op.needs_site_key() {
            return Err(Refusal::QuotaExceeded(SiteOutcomeKeys));
        }
        after[SiteOutcomeKeys] = before[SiteOutcomeKeys];
        for (id, profile) in &writes.profiles {
            after.replace(&id.customer.0, reader.profile(id).as_deref(), profile);
            if !has_key {
                check_half_of_profile(draft, id, profile, priority)?;
            }
        }
        if !needs_room_in_history(op, priority, has_key) {
            after[VisitorHistoryBytes] = before[VisitorHistoryBytes];
        }

        let grows = |table| after[table] > before[table];
        let is_full = |table| if has_key { before[table] >= limit(table) } else { after[table] > limit(table) };
        if let Some(table) = refusing().find(|table| grows(*table) && is_full(*table)) {
            return Err(Refusal::QuotaExceeded(table));
        }

        let is_new = || writes.profiles.iter().any(|(id, _)| reader.profile(id).is_none());
        let is_awaited = op.names_decision() && self.pressure < Pressure::Low;
        let needs_memory = match (priority, has_key) {
            (Priority::OptOut, true) => false,
            (Priority::OptOut, false) => grows(Profiles),
            (Priority::Traffic, true) => grows(Profiles) || grows(VisitorHistoryBytes) && is_new(),
            (_, true) => grows(ProfileBytes) || grows(VisitorHistoryBytes),
            (_, false) => refusing().any(|table| grows(table) && !(table == VisitorHistoryBytes && is_awaited)),
        };
        if !has_key && self.pressure == Pressure::Low && grows(VisitorOptOuts) && is_new() {
            return Err(Refusal::QuotaExceeded(VisitorOptOuts));
        }
        if needs_memory && self.pressure >= if has_key { Pressure::Low } else { Pressure::Scarce } {
            return Err(if has_key { Refusal::MemoryLow } else { Refusal::QuotaExceeded(ProfileBytes) });
        }

        // A table that is over its quota stays level. So a lower quota costs no call more evictions than its own size.
        let room = |table| match self.share(table).max(before[table]) {
            room if table == VisitorBytes && self.pressure >= Pressure::Tight => {
                let level = match grows(VisitorOptOuts) {
                    true => before[table].saturating_sub(1),
                    false => before[table].next_multiple_of(VISITOR_BYTES_STEP),
                };
                room.min(level.max(VISITOR_BYTES_FLOOR))
            }
            room => room,
        };
        let is_other = |id: &_| writes.profiles.iter().all(|(written, _)| written != id);
        let idlest = std::iter::once_with(|| reader.idlest(tenant)).flatten();
        let mut idlest = idlest.filter(|(id, of)| is_other(id) && of.is_evictable()).take(EVICTIONS_PER_COMMAND);
        let mut left = after;
        let mut visitors = Vec::new();
        while let Some(table) = [Visitors, VisitorBytes].into_iter().find(|table| left[*table] > room(*table)) {
            match idlest.next() {
                Some((id, profile)) => {
                    left.replace(&id.customer.0, Some(&profile), &Profile::default());
                    visitors.push(id.customer);
                }
                // An opt-out must not wait for another visitor's merge. Only a server can add other data with one.
                None if priority == Priority::OptOut && (!has_key || is_known()) => break,
                // The visitors who cannot be evicted may all have come without a key.
                None if has_key && before[table] < self.limit(table, Priority::OptOut, true) => {
                    if self.pressure == Pressure::Low && priority != Priority::OptOut {
                        return Err(Refusal::MemoryLow);
                    }
                    break;
                }
                None => return Err(Refusal::QuotaExceeded(table)),
            }
        }

        Ok((drops_key || !visitors.is_empty()).then_some(Evictions { visitors, drops_keys }))
    }

    /// Refuses a table of profiles that comes near a quota, where each row must be judged by itself.
    /// It counts every row as a new profile, which is an upper bound.
    fn check_table(&self, mut usage: Usage, writes: &Writes) -> Result<(), Refusal> {
        writes.profiles.iter().for_each(|(id, profile)| usage.replace(&id.customer.0, None, profile));

        let tables = [ShardTable::Profiles, ShardTable::ProfileBytes];
        let has_room = self.pressure < Pressure::Low && tables.iter().all(|table| usage[*table] < self.share(*table));
        if has_room { Ok(()) } else { Err(Refusal::NeedsSingleRows) }
    }

    /// Returns true if there is room in `siteOutcomeKeys`. Without it, most writes of pages count without their key.
    pub fn has_room_for_site_keys(&self, reader: View<'_>, tenant: &TenantId) -> bool {
        let table = ShardTable::SiteOutcomeKeys;
        reader.usage(tenant)[table] < self.share(table) && self.pressure < Pressure::Scarce
    }

    /// Checks that there is room for the impressions of a decision that writes nothing. Otherwise the decision's offers
    /// could be shown beyond their soft caps.
    ///
    /// # Errors
    /// [`Refusal::ProfileFull`] if the profile has too many facts. [`Refusal::QuotaExceeded`] if a web page asks, and
    /// pages have used up their share of the tenant's quota or of the memory.
    pub fn check_room_for_impression(
        &self,
        reader: View<'_>,
        id: &ProfileId,
        trust: Trust,
        now: Timestamp,
    ) -> Result<(), Refusal> {
        let stored = reader.profile(id);
        let profile = stored.as_deref();
        let is_full =
            |profile: &Profile| profile.fact_weight() > Write::Decision.limit(self.quotas.fact_bytes, trust, profile);

        // The next write drops the facts that have expired, and the receipts of exports.
        if profile.is_some_and(is_full) {
            let mut current = Draft::new(&reader, now).open_profile(id);
            current.forget_exports();
            if is_full(&current) {
                return Err(Refusal::ProfileFull);
            }
        }

        if trust == Trust::Key {
            return Ok(());
        }
        if self.pressure >= Pressure::Scarce {
            return Err(Refusal::QuotaExceeded(ShardTable::ProfileBytes));
        }

        let used = reader.usage(&id.tenant);
        let is_full = |table, more| used[table] + more > self.limit(table, Priority::Traffic, false);
        if profile.map_or(id.customer.is_visitor() || trust.is_anonymous(), |of| of.visitor.is_some()) {
            let table = ShardTable::VisitorHistoryBytes;
            return if is_full(table, IMPRESSION_BYTES) { Err(Refusal::QuotaExceeded(table)) } else { Ok(()) };
        }

        if is_full(ShardTable::ProfileBytes, IMPRESSION_BYTES) {
            return Err(Refusal::QuotaExceeded(ShardTable::ProfileBytes));
        }
        if profile.is_none() && is_full(ShardTable::Profiles, 1) {
            return Err(Refusal::QuotaExceeded(ShardTable::Profiles));
        }
        Ok(())
    }

    /// Returns this shard's part of a quota.
    fn share(&self, table: ShardTable) -> u64 {
        let quota = self.quotas.of(table);
        let slots = if table.is_divided() { self.slots } else { SLOTS };
        (u128::from(quota) * u128::from(slots)).div_ceil(SLOTS.into()) as u64
    }

    fn limit(&self, table: ShardTable, priority: Priority, has_key: bool) -> u64 {
        let share = self.share(table);
        match (priority, has_key) {
            (_, false) if table.is_for_sites() => share,
            (Priority::OptOut, false) => share - share.div_ceil(8),
            // A history cannot be evicted, so visitors must not take the memory that the pages of customers need.
            (_, false) if table == ShardTable::VisitorHistoryBytes && self.pressure >= Pressure::Tight => {
                VISITOR_BYTES_FLOOR.min(share - share.div_ceil(4))
            }
            (_, false) => share - share.div_ceil(4),
            (Priority::OptOut, true) => share.saturating_add(share.div_ceil(2)),
            (Priority::Traffic, true) if table == ShardTable::ProfileBytes => share.saturating_add(share.div_ceil(4)),
            (_, true) => share,
        }
    }
}

/// Returns true if a full `visitorHistoryBytes` refuses the write. An opt-out, a server's refund and a sign-in pass.
fn needs_room_in_history(op: &ShardOp, priority: Priority, has_key: bool) -> bool {
    use ShardOp::{Codes, Event, Hold, Past, Respond, Take};
    let is_urgent = priority == Priority::OptOut || has_key && op.order().is_some_and(Order::is_refund);
    !is_urgent && matches!(op, Take(_) | Respond(_) | Event(_) | Past(_) | Hold(_) | Codes(_))
}

/// Refuses a write without an API key that grows a part of a profile beyond half of its limit.
fn check_half_of_profile(
    draft: &Draft<'_, View<'_>>,
    id: &ProfileId,
    new: &Profile,
    priority: Priority,
) -> Result<(), Refusal> {
    let stored = draft.reader().profile(id);
    let old = stored.as_deref();
    let mut names = Names::of(draft.reader(), &id.tenant);
    for fresh in draft.writes.texts.iter().flat_map(|texts| &texts.1.names) {
        names.symbol(fresh)?;
    }
    let before = |part: usize| old.map_or(0, |old| lengths(old, priority, &names)[part].0);
    let mut parts = lengths(new, priority, &names).into_iter().enumerate();
    match parts.any(|(part, (length, limit))| length > limit / 2 && length > before(part)) {
        true if priority == Priority::Traffic => Err(Refusal::QuotaExceeded(ShardTable::ProfileBytes)),
        true => Err(Refusal::ProfileTooLarge),
        false => Ok(()),
    }
}
