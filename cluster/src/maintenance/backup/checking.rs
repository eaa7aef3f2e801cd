//! Checks that the parts of a backup fit together: no unit is in two places, no profile in two shards or in none.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;

use proffer_engine::budget::escrow::EscrowAccount;
use proffer_engine::budget::ledger::AccountState;
use proffer_engine::keys::{CustomerId, ShardId};
use proffer_engine::level::Level;
use proffer_engine::profile::slots::Slots;
use proffer_engine::profile::state::merges::{Arriving, MergeId, Merges};
use proffer_engine::profile::store::access::StateReader;
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::time::Timestamp;
use xxhash_rust::xxh3::Xxh3;

use super::archive::{ArchiveError, GroupSnapshot, Manifest, Reader};
use crate::catalog::state::MetaState;
use crate::types::group::Group;
use crate::types::limits::BACKUP_MERGES_MS;

/// The contents of a valid backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The id of the cluster that was backed up.
    pub cluster: u128,
    /// Cluster time when the backup was taken.
    pub taken_at: Timestamp,
    /// Number of profiles in all shards.
    pub profiles: u64,
    /// A summary of each group in the backup. The catalog comes first.
    pub groups: Vec<GroupContents>,
}

/// A summary of one group's state in a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupContents {
    /// The shard; `None` for the catalog with the ledger.
    pub shard: Option<ShardId>,
    /// Index of the last log entry that the state includes.
    pub entry: u64,
    /// XXH3-128 of the encoded state. States that applied the same entries have the same hash.
    pub hash: u128,
}

/// Verifies a backup and returns its contents. Holds the catalog and one shard in memory. O(bytes).
///
/// # Errors
/// The file is damaged, or its parts are inconsistent with each other.
pub fn check(from: impl Read) -> Result<Contents, ArchiveError> {
    let mut reader = Reader::open(from)?;
    let mut checker = Checker::new(reader.manifest);
    while let Some(part) = reader.next()? {
        checker.take(part)?;
    }
    checker.finish()
}

/// A group's decoded state from a backup.
pub(super) enum State {
    Catalog(Box<MetaState>),
    Shard(Box<ShardState>),
}

/// Checks that the parts of a backup are consistent, as they are read one by one.
pub(super) struct Checker {
    manifest: Manifest,
    catalog: Option<Box<MetaState>>,
    contents: Contents,
    /// Merges that recently left their source (`left`) or arrived at their target (`arrived`).
    left: BTreeSet<MergeId>,
    arrived: BTreeSet<MergeId>,
    /// All merges known to source profiles (`sources`) and to target profiles (`targets`).
    /// Each source has the id that it leads to.
    sources: BTreeMap<MergeId, CustomerId>,
    targets: BTreeMap<MergeId, Arriving>,
    /// The merges whose source has left, and has taken part in a later merge since.
    superseded: BTreeSet<MergeId>,
    /// Each merge with each target that knows it. There are two while the first target is being merged.
    holders: BTreeSet<(MergeId, CustomerId)>,
    /// Merges whose source may have been redirected recently.
    redirected: BTreeSet<MergeId>,
    /// The slots that the shards hold.
    held: Slots,
    /// The contents of outgoing parcels. They count unless their recipient has them too.
    packed: Vec<ShardState>,
}

fn torn(what: String) -> ArchiveError {
    ArchiveError::Torn(what)
}

impl Checker {
    pub(crate) fn new(manifest: Manifest) -> Self {
        let Manifest { founding, taken_at } = manifest;
        let contents = Contents { cluster: founding.cluster_id(), taken_at, profiles: 0, groups: Vec::new() };
        let (left, arrived, sources, targets) = Default::default();
        Checker {
            manifest,
            catalog: None,
            contents,
            left,
            arrived,
            sources,
            targets,
            superseded: BTreeSet::new(),
            holders: BTreeSet::new(),
            redirected: BTreeSet::new(),
            held: Slots::none(),
            packed: Vec::new(),
        }
    }

    /// Decodes the next part, and checks its consistency with the earlier parts.
    pub(super) fn take(&mut self, part: GroupSnapshot) -> Result<State, ArchiveError> {
        let GroupSnapshot { group, position, pieces } = part;
        let expected = match self.contents.groups.len() {
            0 => Group::Meta,
            number => Group::Shard(ShardId(u16::try_from(number - 1).unwrap_or(u16::MAX))),
        };
        if group != expected {
            return Err(torn(format!("expected {expected} next, but found {group}")));
        }

        let mut hash = Xxh3::new();
        pieces.iter().for_each(|piece| hash.update(piece));
        let shard = if let Group::Shard(shard) = group { Some(shard) } else { None };
        self.contents.groups.push(GroupContents { shard, entry: position.index, hash: hash.digest128() });

        let Some(shard) = shard else {
            let state = Box::new(MetaState::decode_chunks(pieces.into_iter())?);
            if state.founding() != Some(self.manifest.founding) {
                return Err(torn("the catalog belongs to a different cluster".to_owned()));
            }
            if state.roster().level() > Level::NEWEST {
                return Err(ArchiveError::Newer(state.roster().level()));
            }
            self.catalog = Some(state.clone());
            return Ok(State::Catalog(state));
        };

        let state = ShardState::decode_chunks(pieces).map_err(|error| ArchiveError::Corrupt(error.to_string()))?;
        let state = Box::new(state);
        self.compare(shard, &state)?;
        if !self.held.intersection(&state.share().slots).is_empty() {
            return Err(torn("a hash slot that was moving during the backup is in two shards".to_owned()));
        }

        self.held = self.held.union(&state.share().slots);
        self.note_profiles(&state);
        self.packed.extend(state.outgoing());
        Ok(State::Shard(state))
    }

    /// Checks that a shard's state is consistent with the ledger's. Grants that the shard has not received are fine,
    /// because they are resent. Returned units that the ledger has booked must be gone from the shard.
    fn compare(&self, shard: ShardId, state: &ShardState) -> Result<(), ArchiveError> {
        let catalog = self.catalog.as_ref().expect("it comes first");
        if state.generation() != catalog.roster().generation(Group::Shard(shard)) {
            return Err(torn(format!("shard {} was force-recovered during the backup", shard.0)));
        }
        if state.fence() > catalog.revision() {
            return Err(torn(format!("shard {} refers to a newer catalog than the one in the backup", shard.0)));
        }
        // A shard forgets what is closed.
        let open = catalog.ledger().accounts().filter(|(_, account)| account.state() != AccountState::Closed);
        for (id, account) in open {
            let Some((_, given)) = account.totals().find(|(of, _)| *of == shard) else { continue };
            let held = state.account(id);
            let of = |total: fn(&EscrowAccount) -> u64| held.map_or(0, total);
            let is_possible = of(EscrowAccount::granted_seen) <= given.granted
                && of(EscrowAccount::returned) >= given.returned
                && of(EscrowAccount::minted) >= given.minted;
            if !is_possible {
                return Err(torn(format!(
                    "units of the budget account {id:?} are counted both in shard {} and in the catalog",
                    shard.0
                )));
            }
        }
        Ok(())
    }

    fn note_profiles(&mut self, state: &ShardState) {
        self.contents.profiles += state.profile_count();
        for suppression in state.suppressions() {
            self.superseded.extend(suppression.merges().into_iter().flat_map(Merges::earlier_links));
        }

        let since = self.manifest.taken_at.plus_ms(-BACKUP_MERGES_MS);
        for tenant in state.tenants() {
            for (customer, profile) in state.profiles_of(tenant) {
                let Some(merges) = profile.merges() else { continue };
                if let Some(away) = merges.away() {
                    self.sources.insert(away.merge, away.into.clone());
                    if away.leaving.until().is_some() {
                        self.left.extend((away.merged_before >= since).then_some(away.merge));
                        self.redirected.extend((away.at >= since).then_some(away.merge));
                    }
                }
                self.superseded.extend(merges.earlier_links());
                for arrival in Merges::arrivals(merges) {
                    self.targets.insert(arrival.merge, arrival.arriving);
                    self.holders.insert((arrival.merge, customer.clone()));
                    if arrival.arriving != Arriving::Expected && arrival.at >= since {
                        self.arrived.insert(arrival.merge);
                        self.redirected.extend(merges.inherited(arrival.merge).iter().map(|earlier| earlier.merge));
                    }
                }
            }
        }
    }

    /// Returns the contents of the backup, once all its parts were read.
    pub(super) fn finish(mut self) -> Result<Contents, ArchiveError> {
        let expected =
            usize::from(self.catalog.as_ref().map_or(self.manifest.founding.shards, |catalog| catalog.shards())) + 1;
        if self.contents.groups.len() != expected {
            return Err(torn(format!(
                "the file has {} of {expected} parts (the catalog and each shard)",
                self.contents.groups.len()
            )));
        }

        for parcel in std::mem::take(&mut self.packed) {
            if !self.held.covers(&parcel.share().slots) {
                self.held = self.held.union(&parcel.share().slots);
                self.note_profiles(&parcel);
            }
        }
        if self.held != Slots::all() {
            return Err(torn("a hash slot that was moving during the backup is in no shard".to_owned()));
        }

        self.check_merges()?;
        Ok(self.contents)
    }

    /// Checks that the sources and targets of recent merges agree.
    fn check_merges(&self) -> Result<(), ArchiveError> {
        let has_come = |merge: &MergeId| self.targets.get(merge).is_some_and(|of| *of != Arriving::Expected);
        if !self.left.iter().all(has_come) {
            return Err(torn("a profile that was being merged is in no shard".to_owned()));
        }
        if !self.arrived.iter().all(|merge| self.sources.contains_key(merge) || self.superseded.contains(merge)) {
            return Err(torn("a profile that was being merged is in two shards".to_owned()));
        }

        for merge in self.redirected.iter().filter(|merge| self.targets.contains_key(*merge)) {
            if self.sources.get(merge).is_some_and(|into| !self.holders.contains(&(*merge, into.clone()))) {
                return Err(torn("an alias of a profile that was being merged leads to the wrong profile".to_owned()));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::keys::{Revision, TenantId};
    use proffer_engine::profile::apply::{Outcome, apply};
    use proffer_engine::profile::command::{Merge, MergeStep, Position, ShardCommand, ShardOp};
    use proffer_engine::profile::store::access::ProfileId;

    use super::*;
    use crate::types::founding::Founding;

    const NOW: Timestamp = Timestamp(1_780_000_000_000);

    fn id(name: &str) -> ProfileId {
        ProfileId { tenant: TenantId::new("t"), customer: CustomerId::new(name) }
    }

    fn step(state: &mut ShardState, at: &str, merge: u64, step: MergeStep) {
        let ProfileId { tenant, customer } = id(at);
        let op = ShardOp::Merge(Box::new(Merge { tenant, customer, merge: MergeId(merge), step }));
        let position = Position::default();
        let command =
            ShardCommand { now: NOW, leader: position.leader, revision: Revision(0), op, caller: Default::default() };
        assert_eq!(apply(state, position, &command), Outcome::Done);
    }

    fn merge_without_redirects(state: &mut ShardState, merge: u64, from: &str, into: &str) {
        step(state, into, merge, MergeStep::Expect { from: CustomerId::new(from), through: None, is_distinct: false });
        step(state, from, merge, MergeStep::Seal { into: CustomerId::new(into) });
        let transfer = state.transfer(&id(from), MergeId(merge)).unwrap();
        step(state, into, merge, MergeStep::Receive(Box::new(transfer)));
        step(state, from, merge, MergeStep::Leave);
        step(state, into, merge, MergeStep::Settle);
    }

    #[test]
    fn a_backup_is_whole_although_a_device_has_just_changed_its_user() {
        let mut state = ShardState::new();
        merge_without_redirects(&mut state, 1, "visitor:web:v", "a");
        step(&mut state, "visitor:web:v", 1, MergeStep::Unlink);
        merge_without_redirects(&mut state, 2, "visitor:web:v", "b");
        assert!(!is_torn(&state));

        step(&mut state, "visitor:web:v", 2, MergeStep::Forget);
        step(&mut state, "b", 2, MergeStep::Forget);
        assert_eq!(state.suppressions().count(), 1);
        assert!(!is_torn(&state), "the second user is erased");
    }

    fn is_torn(state: &ShardState) -> bool {
        let mut checker = Checker::new(Manifest { founding: Founding::new([9; 16], 1), taken_at: NOW });
        checker.note_profiles(state);
        checker.check_merges().is_err()
    }

    #[test]
    fn a_backup_is_torn_if_it_has_only_one_of_a_redirect_and_its_merge() {
        for (has_merge, has_redirect) in [(false, false), (false, true), (true, false), (true, true)] {
            let mut state = ShardState::new();
            merge_without_redirects(&mut state, 1, "a", "b");
            if has_merge {
                merge_without_redirects(&mut state, 2, "b", "c");
            }
            if has_redirect {
                step(
                    &mut state,
                    "a",
                    1,
                    MergeStep::Redirect { from: CustomerId::new("b"), into: CustomerId::new("c") },
                );
            }

            assert_eq!(is_torn(&state), has_merge != has_redirect);
        }
    }
}
