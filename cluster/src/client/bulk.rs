//! Bulk writes of profiles. A write is split by shard, and each shard's share goes through that shard's inbox chunk by chunk, waiting its turn.
//! This module also lists customers.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::ops::Range;
use std::sync::Arc;

use bincode::Encode;
use futures_util::FutureExt;
use proffer_engine::codec;
use proffer_engine::collections::SortDyn;
use proffer_engine::keys::{CustomerId, ShardId, TenantId};
use proffer_engine::limits::TABLE_ROWS_MAX;
use proffer_engine::profile::apply::visitors::Visitors;
use proffer_engine::profile::command::past::PastRecords;
use proffer_engine::profile::command::patch::ProfilePatch;
use proffer_engine::profile::command::redemption::CodeUpdate;
use proffer_engine::profile::command::table::{ProfileTable, TableRow};
use proffer_engine::profile::command::{LeftBehind, PutRow, ShardOp};
use proffer_engine::profile::slots::Slot;
use proffer_engine::profile::state::codes::PersonalCode;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::client::handle::Handle;
use crate::client::merging::in_batches;
use crate::inbox::shard_request::{Scan, ShardAnswer, ShardRequest, TrafficClass};
use crate::requests::Listing;
use crate::routing::pause_before_rerouting;
use crate::types::error::{Error, Outcome};
use crate::types::limits::{ENTRY_BYTES_MAX, PART_TIMEOUT, THROTTLED_PART_BYTES};
use crate::types::task;
use crate::types::throttle::{Permit, Work};

/// The maximum size of one shard batch of a bulk write, in bytes.
const PART_BYTES: usize = ENTRY_BYTES_MAX / 4;

impl Handle {
    /// Patches many profiles of one tenant, and returns the number applied. A customer's patches apply in order.
    ///
    /// # Errors
    /// [`Error::Partial`] says how many were applied and which were refused.
    pub async fn patch_profiles(
        &self,
        tenant: &TenantId,
        patches: Vec<(CustomerId, ProfilePatch)>,
        deadline: Instant,
    ) -> Result<usize, Error> {
        let ops = patches.into_iter().map(|(customer, patch)| {
            (customer.clone(), ShardOp::PatchProfile { tenant: tenant.clone(), customer, patch: Box::new(patch) })
        });
        self.write_bulk(tenant, ops.collect(), deadline).await
    }

    /// Like [`Handle::patch_profiles`], for the rows of a table. A shard applies many rows as one command, unless one of
    /// them needs a command of its own, such as that of a merged id. It then gets its remaining rows as single patches.
    ///
    /// # Errors
    /// [`Error::Partial`] says how many were applied and which were refused.
    pub async fn patch_table(&self, table: ProfileTable, deadline: Instant) -> Result<usize, Error> {
        self.known(&table.tenant)?;
        let table = Arc::new(table);
        let asked = table.rows.len();

        let map = self.local().shard_map();
        let slots = Vec::from_iter(table.rows.iter().map(|row| self.local().slot(&table.tenant, &row.customer)));
        let mut by_shard = BTreeMap::<ShardId, Vec<usize>>::new();
        slots.iter().enumerate().for_each(|(index, slot)| by_shard.entry(map.owner(*slot)).or_default().push(index));

        let mut writers = JoinSet::new();
        for (shard, indexes) in by_shard {
            task::spawn_in(&mut writers, write_tables(self.clone(), shard, Arc::clone(&table), indexes, deadline));
        }

        let mut whole = Written::default();
        let mut is_written = vec![false; asked];
        while let Some(part) = writers.join_next().await {
            let (written, stopped) = part.unwrap_or((Vec::new(), Some(Error::Unknown)));
            whole.applied += written.len();
            whole.changed += written.len();
            written.into_iter().for_each(|index| is_written[index] = true);
            stopped.into_iter().for_each(|error| whole.stop(error));
        }
        if whole.applied == asked || whole.stopped.is_some() {
            return whole.into_result(asked);
        }

        let mut left = Vec::new();
        for (index, row) in table.rows.iter().enumerate() {
            let patch = Box::new(table.patch(row));
            let op = ShardOp::PatchProfile { tenant: table.tenant.clone(), customer: row.customer.clone(), patch };
            let items = if is_written[index] { &mut whole.sent } else { &mut left };
            items.push((index..index + 1, slots[index], op));
        }
        self.write_rest(&table.tenant, whole, left, deadline).await.into_result(asked)
    }

    /// Upserts rows of a customer schema, which the caller has validated. Returns the number applied.
    ///
    /// # Errors
    /// [`Error::Partial`] says how many were applied and which were refused.
    pub async fn put_rows(&self, tenant: &TenantId, rows: Vec<PutRow>, deadline: Instant) -> Result<usize, Error> {
        let ops = rows.into_iter().map(|row| (row.customer.clone(), ShardOp::PutRow(row)));
        self.write_bulk(tenant, ops.collect(), deadline).await
    }

    /// Adds records of another system's history to their profiles, each at most once. Returns the number of new records.
    ///
    /// # Errors
    /// [`Error::Partial`] says how many records were applied and which were refused, numbered across all commands.
    pub async fn import_history(
        &self,
        tenant: &TenantId,
        commands: Vec<PastRecords>,
        deadline: Instant,
    ) -> Result<usize, Error> {
        let ops = commands.into_iter().map(|past| (past.customer.clone(), ShardOp::Past(Box::new(past))));
        self.write_bulk(tenant, ops.collect(), deadline).await
    }

    /// Gives the codes of a staged upload to their owners. A code works only once its upload is added to the pool.
    /// If `is_withdrawn`, takes them back instead, and so removes the profiles that have nothing else.
    ///
    /// # Errors
    /// [`Error::Partial`] says how many were applied and which were refused.
    pub async fn grant_codes(
        &self,
        tenant: &TenantId,
        grants: Vec<(CustomerId, PersonalCode)>,
        is_withdrawn: bool,
        deadline: Instant,
    ) -> Result<usize, Error> {
        let ops = grants.into_iter().map(|(customer, code)| {
            let update = CodeUpdate {
                tenant: tenant.clone(),
                customer: customer.clone(),
                added: (!is_withdrawn).then_some(code),
                removed: Vec::from_iter(is_withdrawn.then_some(code)),
                skipped: Vec::new(),
            };
            (customer, ShardOp::Codes(Box::new(update)))
        });
        self.write_bulk(tenant, ops.collect(), deadline).await
    }

    /// Returns a page of a tenant's customers, optionally of one segment, and the rest of the listing.
    /// A customer who exists when their slot is read is listed exactly once.
    ///
    /// # Errors
    /// See [`Error`]: if the shard cannot answer in time.
    pub async fn customers(
        &self,
        tenant: &TenantId,
        segment: Option<&str>,
        visitors: Visitors,
        at: Listing,
        deadline: Instant,
    ) -> Result<(Vec<CustomerId>, Option<Listing>), Error> {
        self.known(tenant)?;
        let scan = Scan::Customers { tenant: tenant.clone(), segment: segment.map(str::to_owned), visitors };
        let read = |answer| if let ShardAnswer::Customers(page, next) = answer { Some((page, next)) } else { None };
        self.scan_page(scan, at, read, deadline).await
    }

    /// Writes operations in chunks. Shards work in parallel, and each applies its chunks in order.
    async fn write_bulk(
        &self,
        tenant: &TenantId,
        ops: Vec<(CustomerId, ShardOp)>,
        deadline: Instant,
    ) -> Result<usize, Error> {
        self.known(tenant)?;

        let mut asked = 0;
        let slotted = |(customer, op): (CustomerId, ShardOp)| {
            let first = asked;
            asked += if let ShardOp::Past(past) = &op { past.records.len() } else { 1 };
            (first..asked, self.local().slot(tenant, &customer), op)
        };
        let ops: Vec<Item> = ops.into_iter().map(slotted).collect();
        self.write_rest(tenant, Written::default(), ops, deadline).await.into_result(asked)
    }

    /// Writes the operations of a bulk write that are not `written` yet, and returns the result of the whole write.
    ///
    /// An operation about a merged id goes to the merged profile in a later round.
    /// If that changes the order of a person's operations, they are all written again in the right order.
    async fn write_rest(&self, tenant: &TenantId, written: Written, ops: Vec<Item>, deadline: Instant) -> Written {
        let mut whole = self.write_rounds(tenant, written, ops, deadline).await;

        if whole.stopped.is_none() && !whole.merge_targets.is_empty() {
            let repeated = self.write_rounds(tenant, Written::default(), whole.take_reordered(), deadline).await;
            whole.applied -= repeated.refused.len();
            whole.refused.extend(repeated.refused);
            whole.stopped = repeated.stopped.map(Error::in_doubt);
        }
        whole
    }

    /// Routes operations until each is applied or refused, or until an error stops the write. Adds the results to `whole`.
    async fn write_rounds(
        &self,
        tenant: &TenantId,
        mut whole: Written,
        mut ops: Vec<Item>,
        deadline: Instant,
    ) -> Written {
        while !ops.is_empty() {
            let map = self.local().shard_map();
            let mut by_shard = BTreeMap::<ShardId, Vec<Item>>::new();
            ops.drain(..).for_each(|item| by_shard.entry(map.owner(item.1)).or_default().push(item));

            // The writers end with this call. Otherwise a client could leave any number of them behind.
            let mut writers = JoinSet::new();
            for (shard, ops) in by_shard {
                task::spawn_in(&mut writers, write_chunks(self.clone(), shard, tenant.clone(), ops, deadline));
            }

            while let Some(part) = writers.join_next().await {
                let (part, postponed) =
                    part.unwrap_or((Written { stopped: Some(Error::Unknown), ..Written::default() }, Vec::new()));
                whole.applied += part.applied;
                whole.changed += part.changed;
                whole.refused.extend(part.refused);
                whole.sent.extend(part.sent);
                whole.merge_targets.extend(part.merge_targets);
                if let Some(error) = part.stopped {
                    whole.stop(error);
                }
                ops.extend(postponed);
            }

            if whole.stopped.is_none() && !ops.is_empty() {
                whole.stopped = pause_before_rerouting(Error::Expired, deadline).await.err();
            }
            if whole.stopped.is_some() {
                break;
            }
        }

        whole
    }
}

/// An operation of a bulk write, with the indexes of its records in the whole write, and its customer's slot.
type Item = (Range<usize>, Slot, ShardOp);

/// The result of a bulk write, or of one shard's share of it.
#[derive(Default)]
struct Written {
    /// The number of records that the shards have accepted.
    applied: usize,
    /// The number of accepted records, without the past records that added nothing.
    changed: usize,
    /// The refused records, by their index in the whole write.
    refused: Vec<(usize, Error)>,
    /// The retryable error that stopped the write. Later operations were not tried, or have an unknown outcome.
    stopped: Option<Error>,
    /// The operations that were applied or refused, in the order in which their profiles got them.
    sent: Vec<Item>,
    /// The profiles to which merged ids have led.
    merge_targets: BTreeSet<CustomerId>,
}

impl Written {
    /// Returns, in the caller's order, the patches and rows of each profile that has applied them in another order.
    /// Past records have their own times.
    fn take_reordered(&mut self) -> Vec<Item> {
        let refused: BTreeSet<usize> = self.refused.iter().map(|(index, _)| *index).collect();
        let mut by_profile = BTreeMap::<CustomerId, Vec<Item>>::new();
        for item in std::mem::take(&mut self.sent) {
            let (ShardOp::PatchProfile { customer, .. } | ShardOp::PutRow(PutRow { customer, .. })) = &item.2 else {
                continue;
            };
            if self.merge_targets.contains(customer) && !refused.contains(&item.0.start) {
                by_profile.entry(customer.clone()).or_default().push(item);
            }
        }

        by_profile.retain(|_, items| !items.is_sorted_by_key(|item| item.0.start));
        let mut reordered: Vec<Item> = by_profile.into_values().flatten().collect();
        reordered.sort_dyn_by_key(|item| item.0.start);
        reordered
    }

    /// Records the result of a chunk, whose operations have the records at `places`. Returns the positions of the
    /// operations that must be sent again, each with its new customer id if the profile was merged.
    fn count(
        &mut self,
        places: &[(Range<usize>, Slot)],
        result: Result<usize, Error>,
    ) -> Vec<(usize, Option<CustomerId>)> {
        let (changed, refused) = match result {
            Ok(changed) => (changed, Vec::new()),
            Err(Error::WrongShard { .. }) => return (0..places.len()).map(|at| (at, None)).collect(),
            Err(Error::Moved { into }) if places.len() == 1 => return vec![(0, Some(into))],
            Err(Error::Partial { applied, refused, cause, .. }) => {
                if *cause == Error::Unknown {
                    self.stop(*cause);
                }
                (applied, refused)
            }
            Err(error) if places.len() == 1 => {
                self.refuse(places[0].0.clone(), &error);
                return Vec::new();
            }
            Err(error) => {
                self.stop(error);
                return Vec::new();
            }
        };

        self.applied += places.iter().map(|(records, _)| records.len()).sum::<usize>();
        self.changed += changed;

        let mut postponed = Vec::new();
        for (at, error) in refused {
            self.applied -= places[at].0.len();
            if matches!(error, Error::WrongShard { .. } | Error::Overloaded { .. }) {
                postponed.push((at, None));
            } else if let Error::Moved { into } = error {
                postponed.push((at, Some(into)));
            } else {
                self.refuse(places[at].0.clone(), &error);
            }
        }
        postponed
    }

    /// Keeps the first error. But an unknown outcome wins, so that the caller is never told that nothing was applied.
    fn stop(&mut self, error: Error) {
        if self.stopped.is_none() || error == Error::Unknown {
            self.stopped = Some(error);
        }
    }

    fn refuse(&mut self, records: Range<usize>, error: &Error) {
        if error.retryable() {
            self.stop(error.clone());
        } else {
            self.refused.extend(records.map(|index| (index, error.clone())));
        }
    }

    /// Returns the number of changes, or [`Error::Partial`] unless all `asked` were applied.
    fn into_result(self, asked: usize) -> Result<usize, Error> {
        let Written { applied, changed, mut refused, stopped, .. } = self;
        refused.sort_dyn_by_key(|(index, _)| *index);
        match stopped.or_else(|| refused.first().map(|(_, error)| error.clone())) {
            None => Ok(changed),
            Some(cause) => Err(Error::Partial { applied, asked, refused, cause: Box::new(cause) }),
        }
    }
}

/// Changes the customer of an operation of a bulk write.
fn readdress(op: &mut ShardOp, to: CustomerId) {
    if let ShardOp::PatchProfile { customer, .. } | ShardOp::PutRow(PutRow { customer, .. }) = op {
        *customer = to;
    } else if let ShardOp::Past(past) = op {
        past.customer = to;
    } else if let ShardOp::Codes(update) = op {
        update.customer = to;
    }
}

/// Takes the next items whose encodings fit into `bytes_max` together. Always takes at least one item.
fn next_part<T: Encode>(items: &mut Peekable<impl Iterator<Item = T>>, bytes_max: usize) -> Vec<T> {
    let mut bytes = 0;
    let next = || {
        items.next_if(|item| {
            let size = codec::encoded_len(item);
            let fits = bytes == 0 || bytes + size <= bytes_max;
            bytes += if fits { size } else { 0 };
            fits
        })
    };
    std::iter::from_fn(next).collect()
}

/// Waits until the tenant may send a part of a bulk write. Returns the part's size in bytes, and a permit to hold meanwhile.
///
/// Beside another tenant, parts are small, go one at a time, and have pauses between them.
async fn await_turn(handle: &Handle, tenant: &TenantId, deadline: Instant) -> Result<(usize, Option<Permit>), Error> {
    match handle.throttle_in_force(tenant) {
        None => Ok((PART_BYTES, None)),
        Some(throttle) => Ok((THROTTLED_PART_BYTES, Some(throttle.acquire_within(Work::Part, deadline).await?))),
    }
}

/// Sends the rows at `indexes` to their shard, as one table after another, until the shard refuses one.
/// Returns the indexes of the applied rows, and the error of a table whose outcome is unknown.
async fn write_tables(
    handle: Handle,
    shard: ShardId,
    table: Arc<ProfileTable>,
    mut indexes: Vec<usize>,
    deadline: Instant,
) -> (Vec<usize>, Option<Error>) {
    let mut written = 0;
    let mut result = Ok(());
    while written < indexes.len() && result.is_ok() {
        let rows = indexes[written..].iter().map(|index| &table.rows[*index]);
        result = write_table(&handle, shard, &table, rows, deadline).await.map(|count| written += count);
    }

    indexes.truncate(written);
    (indexes, result.err().filter(|error| error.outcome() != Outcome::NotApplied))
}

/// Sends the first of `rows` as one command, and returns their number.
async fn write_table(
    handle: &Handle,
    shard: ShardId,
    table: &ProfileTable,
    rows: impl Iterator<Item = &TableRow>,
    deadline: Instant,
) -> Result<usize, Error> {
    let (bytes_max, _permit) = await_turn(handle, &table.tenant, deadline).await?;

    let mut bytes = 0;
    let fits = |row: &&TableRow| {
        let is_first = bytes == 0;
        bytes += row.bytes();
        is_first || bytes <= bytes_max
    };
    let part = table.with_rows(rows.take(TABLE_ROWS_MAX).take_while(fits).cloned().collect());
    let count = part.rows.len();

    let class = TrafficClass::Bulk(table.tenant.clone());
    let request = ShardRequest::Write { class, ops: vec![ShardOp::PatchProfiles(Arc::new(part))] };
    let deadline = deadline.min(Instant::now() + PART_TIMEOUT);
    handle.inner.leader_client.call(shard, &request, deadline).await.map(|_| count)
}

/// Sends one shard's share of a bulk write, waiting its turn while the shard is busy.
///
/// Stops at the first chunk with a slot that the shard does not hold, or that the shard has interrupted. The operations
/// that are then left are returned in their order, to be routed again.
async fn write_chunks(
    handle: Handle,
    shard: ShardId,
    tenant: TenantId,
    ops: Vec<Item>,
    deadline: Instant,
) -> (Written, Vec<Item>) {
    let mut written = Written::default();
    let mut ops = ops.into_iter().peekable();
    while ops.peek().is_some() {
        let (bytes, _permit) = match await_turn(&handle, &tenant, deadline).await {
            Ok(turn) => turn,
            Err(error) => return (Written { stopped: Some(error), ..written }, Vec::new()),
        };

        let deadline = deadline.min(Instant::now() + PART_TIMEOUT);
        let (places, chunk): (Vec<(Range<usize>, Slot)>, Vec<ShardOp>) =
            next_part(&mut ops, bytes).into_iter().map(|(records, slot, op)| ((records, slot), op)).unzip();
        let request = ShardRequest::Write { class: TrafficClass::Bulk(tenant.clone()), ops: chunk };
        let result = handle.inner.leader_client.call(shard, &request, deadline).await.and_then(|answer| {
            if let ShardAnswer::Applied(changed) = answer { Ok(changed) } else { Err(Error::Unknown) }
        });

        let postponed = written.count(&places, result);
        if written.stopped.is_some() {
            break;
        }

        let ShardRequest::Write { ops: chunk, .. } = request else { unreachable!("the request was built above") };
        let mut postponed: BTreeMap<_, _> = postponed.into_iter().collect();
        let moved = postponed.iter().filter_map(|(at, target)| Some((*at, &chunk[*at], target.clone()?)));
        for (at, remembered) in remember_all(&handle, moved.collect(), deadline).await {
            match remembered {
                Ok(target) => _ = postponed.insert(at, Some(target)),
                Err(error) => {
                    postponed.remove(&at);
                    written.refuse(places[at].0.clone(), &error);
                }
            }
        }

        let mut again = Vec::new();
        for (at, ((records, slot), mut op)) in places.into_iter().zip(chunk).enumerate() {
            match postponed.remove(&at) {
                None => written.sent.push((records, slot, op)),
                Some(None) => again.push((records, slot, op)),
                Some(Some(target)) => {
                    readdress(&mut op, target.clone());
                    again.push((records, handle.local().slot(&tenant, &target), op));
                    written.merge_targets.insert(target);
                }
            }
        }
        if !again.is_empty() {
            again.extend(ops);
            return (written, again);
        }
    }
    (written, Vec::new())
}

/// Has the merged ids of operations remember their opt-outs and orders. Each comes with its place and its target.
/// Returns the places of those that had any, each with its current target.
async fn remember_all(
    handle: &Handle,
    ops: Vec<(usize, &ShardOp, CustomerId)>,
    deadline: Instant,
) -> Vec<(usize, Result<CustomerId, Error>)> {
    let calls = ops.into_iter().filter_map(|(at, op, into)| {
        let (tenant, customer) = op.customer()?;
        let left = Some(LeftBehind::of(op)).filter(|left| left != LeftBehind::NOTHING)?;
        let call = async move { handle.remember(tenant, customer, &into, &left, deadline).await };
        Some(call.map(move |result| Ok((at, result))).boxed())
    });
    in_batches(calls.collect()).await.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_refusal_does_not_hide_an_unknown_outcome() {
        for second in [Error::Unknown, Error::Expired] {
            let mut written = Written::default();
            let refused = vec![(0, Error::Expired), (1, second)];
            let partial = Error::Partial { applied: 0, asked: 2, refused, cause: Box::new(Error::Unknown) };
            written.count(&[(0..1, Slot::of(0)), (1..2, Slot::of(0))], Err(partial));
            assert_eq!(written.into_result(2).unwrap_err().outcome(), Outcome::Unknown);
        }
    }
}
