//! Makes a data directory out of a backup: that of the first node of another cluster, whose groups begin with the states that were cut.

use std::collections::BTreeSet;
use std::io::Read;
use std::sync::Arc;

use proffer_engine::time::Span;

use super::archive::{ArchiveError, Manifest, Reader};
use super::checking::{Checker, Contents, State};
use crate::client::erasure::ErasureList;
use crate::maintenance::offline::{replicas_of, unread};
use crate::ports::Ports;
use crate::ports::offload::{self, Pool};
use crate::ports::propose::Pieces;
use crate::raft::{ReplicaNode, transplant};
use crate::storage::identity::{self, Belonging, DiskIdentity, FOUNDER, Notes, first_replicas};
use crate::types::error::StartError;
use crate::types::founding::{Founding, Restored};
use crate::types::group::Group;
use crate::types::limits::{ERASURE_SLACK_MS, REVISIONS_LOST_MAX};
use crate::types::sharding::Router;

/// Writes a backup into an empty directory, and says what it holds. Until the last write, of who the directory is, no node begins with it.
/// It leaves out the customers in `erased`, and returns their number too.
///
/// # Errors
/// [`StartError::Config`] with words if there is something in the directory, or the backup is not sound; [`StartError::Recovery`] if the
/// disk failed.
pub async fn restore(
    ports: Ports,
    from: impl Read + Send + 'static,
    erased: Option<ErasureList>,
) -> Result<(Contents, usize), StartError> {
    let disk = Arc::clone(&ports.disk);
    let there = offload::call(&*ports.offload, Pool::Bulk, move || disk.list()).await.map_err(unread)?;
    if let Some(name) = there.map_err(unread)?.first() {
        return Err(StartError::Config(format!(
            "the directory is not empty (it holds {name:?}): give a new or empty directory"
        )));
    }
    let unsound = |error: ArchiveError| StartError::Config(error.to_string());
    let opened = offload::call(&*ports.offload, Pool::Bulk, move || Reader::open(from)).await;
    let mut reader = opened.map_err(unread)?.map_err(unsound)?;
    let Manifest::V1 { founding, taken_at } = reader.manifest;
    let (router, mut left_out) = (Router::new(founding.secret, founding.shards), 0);
    if erased.as_ref().is_some_and(|list| list.key_id != router.key_id()) {
        return Err(StartError::Config("the list of erasures is of another cluster than the backup".to_owned()));
    }
    let since = erased
        .into_iter()
        .flat_map(|list| list.erasures)
        .filter(|erasure| erasure.at.plus_ms(ERASURE_SLACK_MS) >= taken_at);
    let digests: BTreeSet<u64> = since.map(|erasure| erasure.digest).collect();
    let lost = Span { from: taken_at, until: ports.clock.wall().max(taken_at) };
    let founding = Founding { restored: Some(Restored { number: ports.entropy.u64(), lost }), ..founding };
    let mut checker = Checker::new(reader.manifest);
    let replicas = replicas_of(&ports, None, false).await?;
    let assigned: Vec<(Group, u64)> = first_replicas(founding.shards).collect();
    for (group, replica) in assigned {
        let next = move || {
            let taken =
                reader.next().and_then(|part| part.map(|part| Ok((part.position, checker.take(part)?))).transpose());
            (reader, checker, taken)
        };
        let (read, checked, taken) = offload::call(&*ports.offload, Pool::Bulk, next).await.map_err(unread)?;
        (reader, checker) = (read, checked);
        let Some((position, state)) = taken.map_err(unsound)? else {
            // Groups are missing: the checker says so.
            return checker.finish().map(|contents| (contents, left_out)).map_err(unsound);
        };
        let (index, pieces): (u64, Pieces) = match state {
            State::Catalogue(state) => {
                let state = state.in_another_cluster(founding);
                (position.index + REVISIONS_LOST_MAX, Box::new(move || state.encode_chunks().collect()))
            }
            State::Shard(mut state) => {
                state.forget_generations();
                left_out += state.erase_where(|id| digests.get(&router.digest(&id.tenant, &id.customer)).copied());
                (position.index, Box::new(move || state.encode_chunks().collect()))
            }
        };
        let begun = transplant((replica, ReplicaNode { node: FOUNDER }), index, pieces, &replicas).await;
        begun.map_err(|reason| unread(format!("{group}: {reason}")))?;
    }
    let end = offload::call(&*ports.offload, Pool::Bulk, move || reader.next().map(|more| more.is_none())).await;
    if !end.map_err(unread)?.map_err(unsound)? {
        return Err(StartError::Config("the backup has more groups than its cluster".to_owned()));
    }
    let contents = checker.finish().map_err(unsound)?;
    let log = replicas.log.id();
    replicas.log.close().await.map_err(unread)?;
    let disk_id = u128::from(ports.entropy.u64()) << 64 | u128::from(ports.entropy.u64());
    let belonging = Belonging::founder(founding);
    // What lies here lies nowhere else.
    let notes = Notes { alone: belonging.assigned.keys().copied().collect(), ..Notes::default() };
    let identity = DiskIdentity { disk_id, boots: 0, log: Some(log), cluster: Some(belonging), notes };
    let disk = Arc::clone(&ports.disk);
    let written = offload::call(&*ports.offload, Pool::Bulk, move || identity::remember(&*disk, &identity)).await;
    written.map_err(unread)?.map_err(unread)?;
    Ok((contents, left_out))
}
