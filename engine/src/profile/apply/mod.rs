//! Applies commands to a shard. A command has the same outcome on every replica and on the leader's pending view. A
//! refused command changes nothing.

mod booking;
mod candidates;
mod double_counts;
pub(super) mod draft;
pub mod erasures;
mod events;
mod fact_quota;
pub(super) mod generation;
mod linking;
pub mod merging;
pub mod opt_outs;
mod orders;
mod past;
mod patch;
pub mod redemptions;
mod removed_lines;
pub mod respond;
pub mod retries;
pub(super) mod take;
pub mod usage;
pub mod visitors;

use std::sync::Arc;

use bincode::{Decode, Encode};

use self::patch::names::Names;
use crate::budget::message::EscrowMessage;
use crate::catalog::outcomes::REDEMPTION;
use crate::codec::encoded_len;
use crate::keys::{CapKey, CustomerId, OfferKey, Revision};
use crate::limits::{
    ATTRIBUTE_BYTES, ATTRIBUTES_PER_PROFILE, ROWS_PER_PROFILE, SEGMENTS_PER_PROFILE, VALUE_BYTES_PER_PROFILE,
};
use crate::model::settings::quotas::ShardTable;
use crate::profile::apply::draft::Draft;
use crate::profile::apply::merging::Unmergeable;
use crate::profile::command::{DecisionId, FirstAnswer, Position, PutProfile, PutRow, ShardCommand, ShardOp};
use crate::profile::ledger::contribution::OrderError;
use crate::profile::records::LogRecord;
use crate::profile::slots::Slot;
use crate::profile::state::Profile;
use crate::profile::state::codes::PersonalCode;
use crate::profile::store::access::{ProfileId, StateReader, TallyUpdate};
use crate::profile::store::shard::ShardState;
use crate::time::Timestamp;
use crate::value::Value;

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Outcome {
    /// The result of recording a decision.
    Took(Took),
    /// The result of recording an outcome or event.
    Responded(Responded),
    /// The result of releasing a decision's reservations.
    Released {
        /// The number of reservations that were released.
        units: u32,
    },
    /// The result of importing past records.
    Imported {
        /// The number of records that changed the profile.
        records: u32,
    },
    /// The command succeeded, and has no result to report.
    Done,
    /// The command was refused, and changed nothing.
    Refused(Refusal),
}

/// The result of recording a decision, or of recognizing the call as a retry.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Took {
    /// The id of the decision that holds the units. For a retry, this is the original decision.
    pub decision: DecisionId,
    /// The time of the decision that holds the units.
    pub at: Timestamp,
    /// The answer to the original call if this is a retry; `None` if this command recorded a new decision.
    pub first_answer: Option<Arc<FirstAnswer>>,
    /// The customer's personal codes for the proposed offers. Empty for a retry.
    pub codes: Vec<PersonalCode>,
}

/// The result of recording an outcome or event. The API returns these flags under the same names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Responded {
    /// True if the idempotency key was used before. The other flags are then the first answer, and nothing was counted
    /// again.
    pub duplicate: bool,
    /// True if a reservation that the outcome would have used had expired or been released.
    pub late: bool,
    /// True if the proposition already had this outcome. The outcome is stored, but not counted.
    pub repeat: bool,
    /// True if a cap had no unit left. The outcome is stored, but does not count against that cap.
    pub over_cap: bool,
    /// True if the refund exceeded the rest of its order, so that only the rest was refunded.
    pub exceeds_order: bool,
}

/// The reason why a command changed nothing.
#[derive(Clone, Debug, PartialEq, Encode, Decode, thiserror::Error)]
pub enum Refusal {
    /// The command was decided by one leader and written to the log by another.
    #[error("the shard's leader changed during the decision; retry the request")]
    WrongLeader,
    /// The command was decided under a catalog revision older than the shard's fence. The caller must decide again.
    #[error("the catalog changed to revision {need} during the decision; retry the request")]
    Fenced {
        /// The oldest catalog revision that the shard accepts.
        need: Revision,
    },
    /// A cap or policy has no unit left. The caller must decide again without the affected offers.
    #[error("other requests used up a cap or contact policy for {} of the offers; retry the request", offers.len())]
    CapRefused {
        /// The offers to exclude from the next attempt.
        offers: Vec<OfferKey>,
        /// The caps that had no unit left. Excludes contact policies and the limit on mandatory offers.
        caps: Vec<CapKey>,
    },
    /// The idempotency key was used before with another request body.
    #[error("the idempotency key was already used with a different body; use a new key for each new request")]
    IdempotencyConflict,
    /// The decision is in the log already.
    #[error("the generated decision id is already recorded; retry the request to get a new id")]
    DecisionRepeated,
    /// The profile has reached its limit of idempotency keys for decisions.
    #[error("the profile has reached its limit of idempotency keys; retry after older keys expire")]
    KeyTableFull,
    /// The tenant has reached its quota for this table in the shard.
    #[error("the quota {} is used up; ask an operator to raise it", .0.as_str())]
    QuotaExceeded(ShardTable),
    /// The profile would have too many or too large attributes, segments, columns or rows.
    #[error(
        "the profile would exceed a limit: 1,000 attributes or segments, 64 KiB of either, or the size of its rows, \
         history or opt-outs (half of each limit for calls from web pages); send less data, or remove some from the \
         profile"
    )]
    ProfileTooLarge,
    /// The command contradicts itself.
    #[error("{0}")]
    Malformed(String),
    /// The profile is being merged. The caller should retry shortly.
    #[error("the profile is being merged; retry in a moment")]
    Moving,
    /// The profile was merged into another profile.
    #[error("the profile was merged into {:?}; use that customer id", into.0)]
    Moved {
        /// The customer that the profile was merged into.
        into: CustomerId,
    },
    /// The two profiles cannot be merged.
    #[error(transparent)]
    Unmergeable(Unmergeable),
    /// The leader is close to its memory limit.
    #[error(
        "the node is low on memory and accepts no new customers or data; \
         retry later, or ask an operator to add memory"
    )]
    MemoryLow,
    /// An order or refund does not fit the customer's earlier orders.
    #[error(transparent)]
    Order(#[from] OrderError),
    /// The shard does not hold the customer's slot. The caller must route the command again.
    #[error("the customer has moved to another shard (routing epoch {epoch}); retry the request")]
    WrongShard {
        /// The epoch of the shard's last handover.
        epoch: u64,
    },
    /// The profile has no room for further facts.
    #[error("the profile has no room for more history")]
    ProfileFull,
    /// The profile has no room for another personal code.
    #[error(
        "the customer would have more than 1,024 personal promotion codes; \
         revoke some of them, or delete pools that are no longer used"
    )]
    TooManyCodes,
    /// A web page has claimed an order for an offer that no decision has proposed.
    #[error("the offer was not proposed to this person; report the outcome from a server with an API key")]
    NotProposed,
    /// A web page has reported an impression for which no unit of a global cap is reserved.
    #[error(
        "the offer has a global cap, and was not proposed to this person or is no longer reserved for them; request \
         a decision before you report an outcome"
    )]
    NotReserved,
    /// A line corrects or removes an imported record whose details have expired.
    #[error(
        "a line for this customer changes a record that was imported more than historySeconds ago, and can no longer \
         be corrected or removed; leave that line out"
    )]
    ImportExpired,
    /// The call's key was sent to a profile that its id no longer leads to. The caller must look for the answer there.
    #[error("the customer id has led to another profile since an earlier attempt; retry the request")]
    Forwarded {
        /// The slot of that profile.
        slot: Slot,
    },
    /// A line may repeat, change or summarize an exported record whose receipt had no room.
    #[error(
        "this customer's history from an earlier export was too large under the quota factBytes to be replaced or \
         changed; import only the records that are newer than that export, with no summaries or empty lines, or import \
         everything into a new tenant"
    )]
    ExportForgotten,
    /// A line belongs to a later export than records that can no longer be replaced.
    #[error(
        "this customer's history from an earlier export can no longer be replaced, because it was imported more than \
         historySeconds ago, or one of its orders has expired here; import everything into a new tenant, or only the \
         records that the profile lacks (see \"Refused exports\" in the reference of history)"
    )]
    ExportExpired,
    /// An export's summaries may count the order with this id, which the profile counts too.
    #[error(
        "this tenant has had a live call or another file's line about the customer's order {0:?}, and the export's \
         summaries may count that too; leave out the customer's summaries and empty lines, and import only the records \
         that the profile lacks (see \"Refused exports\" in the reference of history)"
    )]
    OrderInSummary(String),
    /// An export's summaries may count an order that the profile has counted, and no longer has.
    #[error(
        "this tenant has counted an order of the customer that has expired since, and the export's summaries may count \
         it too; leave out the customer's summaries and empty lines, and import only the records that the profile lacks \
         (see \"Refused exports\" in the reference of history)"
    )]
    ExpiredOrderInSummary,
    /// A line may report the expired order with this id.
    #[error(
        "a line for this customer may count the order {0:?} again, which has expired here (historySeconds) or is in an \
         imported summary; leave out the lines of that order, and import the customer's other lines again"
    )]
    OrderExpired(String),
    /// A line may refund the expired order with this id.
    #[error(
        "a line for this customer refunds the order {0:?}, which may have expired here (historySeconds) or be in an \
         imported summary, so it would lower nothing; leave out the lines of that order, and import the customer's other lines \
         again; if the refund has not counted yet, see \"Expired orders\" in the reference of history"
    )]
    RefundOfExpiredOrder(String),
    /// A line names an order, and a copy of its record that outranks it names none or another one.
    #[error(
        "a line for this customer has an orderId, but the live call or the exported record with the same id has none or \
         another one; send the same orderId in both or in neither, or give the line \"distinct\": true if they are different \
         records"
    )]
    OrderOfOneCopy,
    /// A page's call has the id of a line that does not come from a page.
    #[error(
        "a line for this customer and a page's call have the same id, which a page may have guessed; import the line with \
         \"fromPage\": true if it is that call, or with \"distinct\": true if it is another record"
    )]
    CopyOfPage,
    /// A line names no order, and the conversion with the same id has had to wait for a contact.
    #[error(
        "a line for this customer has no orderId, but it has the id of a message whose coupon or product has had to wait \
         for a contact with the offer, so the conversion could count twice; import the line with the message's orderId"
    )]
    WaitingCopy,
    /// A live call may repeat an imported record whose key has aged.
    #[error(
        "the timestamp is in the period of this customer's imported records whose ids have expired (historySeconds), so \
         the call may repeat one of them; if it has not counted yet, import it as history with \"distinct\": true"
    )]
    BackdatedCall,
    /// A call has the key of a line that counts, and that can no longer be withdrawn.
    #[error(
        "the call's key is the id of an imported record, which has counted and can no longer be replaced (historySeconds \
         or factBytes); if the call is another record, send it with another key"
    )]
    RepeatsOldLine,
    /// A line with an id may repeat a record whose key has aged.
    #[error(
        "a line for this customer has an id and may repeat another record, but the ids of that time have expired \
         (historySeconds); leave out the lines that have counted already, and give the others \"distinct\": true"
    )]
    KeyExpired,
    /// An exported summary may count records that the profile has too.
    #[error(
        "a summary for this customer counts records from the period in its expiredIds, and this tenant has records with \
         an id from that period too; if they are other records, give the summaries \"distinct\": true; otherwise see \
         \"Refused exports\" in the reference of history"
    )]
    KeyInSummary,
    /// A table of profiles has a row that needs a command of its own. The caller must send each row as a patch.
    #[error("the rows of this table must be written one by one")]
    NeedsSingleRows,
}

/// Applies the command at log `position`. A refusal changes nothing, not even log time. The cost depends on the
/// profile's history and on what the command touches; that of a tick depends on what is due.
pub fn apply(state: &mut ShardState, position: Position, command: &ShardCommand) -> Outcome {
    apply_logged(state, position, command, &mut Vec::new())
}

/// Like [`apply`], and appends the command's records for the decision log to `records`.
pub fn apply_logged(
    state: &mut ShardState,
    position: Position,
    command: &ShardCommand,
    records: &mut Vec<LogRecord>,
) -> Outcome {
    if let Some((tenant, customer)) = command.op.customer() {
        state.open(tenant, customer);
    }

    match prepare(&*state, position, command) {
        Ok((draft, outcome)) => {
            draft.finish().commit(state, records);
            if let ShardOp::Handover(step) = &command.op {
                state.hand_over(step);
            }
            outcome
        }
        Err(refusal) => Outcome::Refused(refusal),
    }
}

/// Runs a command, and returns its changes without storing them.
pub(super) fn prepare<'a, L: StateReader>(
    reader: &'a L,
    position: Position,
    command: &ShardCommand,
) -> Result<(Draft<'a, L>, Outcome), Refusal> {
    let mut draft = Draft::new(reader, command.now.max(reader.log_time()));
    (draft.trust, draft.day) = (command.caller.trust, command.caller.day);
    draft.writes.report_bytes = command.caller.report_bytes;
    draft.fact_bytes = command.caller.fact_bytes.unwrap_or(draft.fact_bytes);
    draft.plans.extend(command.caller.plans.iter().map(|plan| (plan.occurrence, plan.clone())));
    let outcome = run(&mut draft, position, command)?;
    draft.check_room_for_facts(&command.op)?;
    draft.note_visit(&command.op, &command.caller, draft.now());
    if let Some(evictions) = &command.caller.evictions
        && let Some((tenant, _)) = command.op.growth()
    {
        draft.evict(tenant, evictions);
    }
    Ok((draft, outcome))
}

fn run<L: StateReader>(
    draft: &mut Draft<'_, L>,
    position: Position,
    command: &ShardCommand,
) -> Result<Outcome, Refusal> {
    if command.leader != position.leader {
        return Err(Refusal::WrongLeader);
    }
    let share = draft.reader().share();
    if command.op.slot(&share.key).is_some_and(|slot| !share.slots.contains(slot)) {
        return Err(Refusal::WrongShard { epoch: share.epoch });
    }
    let need = draft.reader().fence();
    if was_decided(&command.op) && command.revision < need {
        return Err(Refusal::Fenced { need });
    }
    match &command.op {
        ShardOp::PutProfile(put) => put_profile(draft, put)?,
        ShardOp::PutRow(put) => put_row(draft, put)?,
        ShardOp::DeleteProfile { tenant, customer, unlinked } => {
            let id = ProfileId { tenant: tenant.clone(), customer: customer.clone() };
            let is_linked = |profile: &Profile| {
                let mut arrivals = profile.interactions.iter().flat_map(|history| history.merges.arrivals());
                profile.is_merging()
                    || profile.check_active(draft.now()).is_err()
                    || arrivals.any(|arrival| !unlinked.contains(&arrival.merge))
            };
            if draft.reader().profile(&id).as_deref().is_some_and(is_linked) {
                return Err(Refusal::Moving);
            }
            draft.log_erasure(&id);
            draft.erase(id);
        }
        ShardOp::ListErasure { tenant, digest, is_visitor, alias_end } => match alias_end {
            Some(end) => draft.list_former_alias(tenant, *digest, *is_visitor, *end),
            None => draft.list_erasure(tenant, *digest, *is_visitor, draft.now()),
        },
        ShardOp::TrimHistory { tenant, customer, age_ms } => {
            let id = ProfileId { tenant: tenant.clone(), customer: customer.clone() };
            let mut profile = draft.open_profile(&id);
            profile.trim_history(draft.now(), *age_ms);
            draft.store_profile(id, profile);
        }
        ShardOp::KeepUpEvidence { tenant, upkeep } => draft.tally(tenant, [TallyUpdate::Upkeep(upkeep.clone())]),
        ShardOp::Take(take) => return draft.take(take),
        ShardOp::Respond(respond) if respond.outcome == REDEMPTION => return draft.redeem(respond),
        ShardOp::Respond(respond) => return draft.respond(respond),
        ShardOp::Hold(hold) => draft.hold(hold)?,
        ShardOp::Codes(update) => draft.update_codes(update)?,
        ShardOp::Forward(call, slot) => draft.forward(call, *slot),
        ShardOp::Past(past) => return draft.import_past(past),
        ShardOp::Event(event) => return draft.record_event(event),
        ShardOp::Release(release) => {
            let id = ProfileId { tenant: release.tenant.clone(), customer: release.customer.clone() };
            let mut profile = draft.open_active(&id)?;
            let units = profile
                .interactions
                .as_mut()
                .map_or(0, |interactions| draft.release(&id, interactions, release.decision, &release.ranks));
            draft.store_profile(id, profile);
            return Ok(Outcome::Released { units });
        }
        ShardOp::PatchProfile { tenant, customer, patch } => draft.patch(tenant, customer, patch)?,
        ShardOp::PatchProfiles(table) => draft.patch_all(table)?,
        ShardOp::Tick => lapse(draft, draft.now()),
        ShardOp::Lapse(through) => lapse(draft, draft.now().min(*through)),
        ShardOp::Fence(to) => draft.writes.fence = Some(*to),
        ShardOp::Level(to) => draft.writes.level = Some(*to),
        ShardOp::Escrow { generation, messages } => receive_all(draft, *generation, messages),
        ShardOp::Merge(merge) => draft.merge(merge)?,
        ShardOp::Log(update) => draft.writes.log_update = Some(update.clone()),
        // Only the committed state changes. The leader rebuilds its overlay afterward.
        ShardOp::Handover(_) => {}
    }
    Ok(Outcome::Done)
}

/// Returns true if the operation was planned from the catalog, so that the fence applies to it.
fn was_decided(op: &ShardOp) -> bool {
    match op {
        ShardOp::Tick
        | ShardOp::Lapse(_)
        | ShardOp::Fence(_)
        | ShardOp::Escrow { .. }
        | ShardOp::Level(_)
        | ShardOp::ListErasure { .. }
        | ShardOp::TrimHistory { .. }
        | ShardOp::Codes(_)
        | ShardOp::Forward(..)
        | ShardOp::KeepUpEvidence { .. }
        | ShardOp::Log(_)
        | ShardOp::Handover(_)
        | ShardOp::Merge(_) => false,
        ShardOp::PutProfile(_)
        | ShardOp::PutRow(_)
        | ShardOp::DeleteProfile { .. }
        | ShardOp::Take(_)
        | ShardOp::Respond(_)
        | ShardOp::Release(_)
        | ShardOp::PatchProfile { .. }
        | ShardOp::PatchProfiles(_)
        | ShardOp::Hold(_)
        | ShardOp::Past(_)
        | ShardOp::Event(_) => true,
    }
}

/// Applies the ledger's totals, unless they are for another generation of the shard.
fn receive_all<L: StateReader>(draft: &mut Draft<'_, L>, generation: u64, messages: &[EscrowMessage]) {
    if generation == draft.reader().generation() {
        for message in messages {
            draft.receive_totals(message);
        }
    }
}

/// Removes expired data from the profiles and accounts that were due by `through`.
fn lapse<L: StateReader>(draft: &mut Draft<'_, L>, through: Timestamp) {
    draft.writes.lapsed_through = Some(through);

    let due = draft.reader().due(through);
    for id in due.profiles {
        if draft.reader().profile(&id).as_deref().and_then(Profile::expiry).is_some_and(|expiry| expiry <= draft.now())
        {
            draft.drop_visitor(id);
        } else {
            let profile = draft.open_profile(&id);
            draft.store_profile(id, profile);
        }
    }
    for id in due.accounts {
        draft.account(id);
    }
}

/// Returns true if these attributes or columns are within the size limits of a profile or row. Callers use this to
/// validate input before they write.
pub fn are_values_storable(values: &[(impl Encode, Value)]) -> bool {
    values.len() <= ATTRIBUTES_PER_PROFILE && encoded_len(&values) <= ATTRIBUTE_BYTES
}

/// Returns true if a profile can hold these segments.
pub fn are_segments_storable(segments: &[String]) -> bool {
    segments.len() <= SEGMENTS_PER_PROFILE && encoded_len(&segments) <= ATTRIBUTE_BYTES
}

fn put_profile<L: StateReader>(draft: &mut Draft<'_, L>, put: &PutProfile) -> Result<(), Refusal> {
    let is_storable = put.attributes.as_deref().is_none_or(are_values_storable)
        && put.segments.as_deref().is_none_or(are_segments_storable);
    if !is_storable {
        return Err(Refusal::ProfileTooLarge);
    }
    let mut names = Names::of(draft.reader(), &put.tenant);
    let attributes = put.attributes.as_ref().map(|attributes| names.pack(attributes)).transpose()?;
    let segments = put.segments.as_ref().map(|segments| names.add_segments(Vec::new(), segments));
    let id = ProfileId { tenant: put.tenant.clone(), customer: put.customer.clone() };
    let mut profile = draft.open_active(&id)?;
    profile.note_creation(draft.now());
    if let Some(attributes) = attributes {
        profile.attributes = attributes;
        profile.note_replacement(draft.now());
    }
    if let Some(segments) = segments.transpose()? {
        profile.segments = segments;
    }
    if profile.value_weight(names.words()) > VALUE_BYTES_PER_PROFILE {
        return Err(Refusal::ProfileTooLarge);
    }
    draft.writes.texts = names.fresh();
    draft.store_profile(id, profile);
    Ok(())
}

fn put_row<L: StateReader>(draft: &mut Draft<'_, L>, put: &PutRow) -> Result<(), Refusal> {
    if !are_values_storable(&put.columns) {
        return Err(Refusal::ProfileTooLarge);
    }
    let mut names = Names::of(draft.reader(), &put.tenant);
    let columns = names.pack(&put.columns)?;
    let id = ProfileId { tenant: put.tenant.clone(), customer: put.customer.clone() };
    let mut profile = draft.open_active(&id)?;
    match profile.rows.binary_search_by_key(&put.schema, |(schema, _)| *schema) {
        Ok(index) if put.merge => profile.rows[index].1 = columns.or(&profile.rows[index].1),
        Ok(index) => profile.rows[index].1 = columns,
        Err(_) if profile.rows.len() >= ROWS_PER_PROFILE => return Err(Refusal::ProfileTooLarge),
        Err(index) => profile.rows.insert(index, (put.schema, columns)),
    }
    if profile.value_weight(names.words()) > VALUE_BYTES_PER_PROFILE {
        return Err(Refusal::ProfileTooLarge);
    }
    draft.writes.texts = names.fresh();
    draft.store_profile(id, profile);
    Ok(())
}
