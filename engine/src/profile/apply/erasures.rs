//! Erases customers, and lists them so that a restored backup can forget them too.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};

use crate::keys::{CustomerId, TenantId};
use crate::limits::ERASURE_LISTED_MS;
use crate::profile::apply::draft::Draft;
use crate::profile::command::{Merge, MergeStep};
use crate::profile::records::{LogRecord, RecordBody};
use crate::profile::slots::Slot;
use crate::profile::state::Profile;
use crate::profile::state::merges::{Away, Leaving, LoggedId, MergeId, Merges};
use crate::profile::store::access::{ProfileId, StateReader};
use crate::profile::store::key_table::{KeyEntry, KeyKind};
use crate::profile::store::read_page;
use crate::profile::store::shard::ShardState;
use crate::time::{DAY_MS, Span, Timestamp};

/// The resolution of erasure times, in milliseconds. The erasure list has a bucket for each day, and stores the time of
/// day in this unit, rounded up.
pub const ERASURE_TICK_MS: i64 = 2_000;
/// The lists of erased customers and of erased visitors.
const LISTS: [KeyKind; 2] = [KeyKind::Erasure, KeyKind::VisitorErasure];

/// A record that a customer was erased.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Erasure {
    /// A hash of tenant and customer, keyed with the cluster's secret.
    pub digest: u64,
    /// The time of the erasure, up to two seconds late.
    pub at: Timestamp,
    /// The customer's tenant.
    pub tenant: TenantId,
    /// True if the erasure is in the list of visitors.
    pub is_visitor: bool,
}

/// Returns the digest that lists an id as a former alias of an erased customer. It is in the same slot as `digest`.
///
/// Such an entry has the time when the alias ended. It covers the id's data up to then, but not its opt-outs.
pub fn former_alias_digest(digest: u64) -> u64 {
    digest ^ 1
}

/// Returns true if the shard has recorded that the customer with the hash `digest` was erased at or after `since`.
/// Times are rounded, so an erasure up to two seconds before `since` may also count.
pub fn was_erased_since(reader: &impl StateReader, tenant: &TenantId, digest: u64, since: Timestamp) -> bool {
    let digests = [digest, former_alias_digest(digest)];
    LISTS.into_iter().any(|kind| digests.into_iter().any(|digest| is_listed_since(reader, tenant, kind, digest, since)))
}

fn is_listed_since(reader: &impl StateReader, tenant: &TenantId, kind: KeyKind, digest: u64, since: Timestamp) -> bool {
    let time_of_day = since.0.rem_euclid(DAY_MS);
    // The entries of that day expire at this time, and those of later days outlast it.
    let expiry = since.plus_ms(ERASURE_LISTED_MS - time_of_day);
    let listed_at = |time| reader.key(tenant, kind, digest, time);
    listed_at(expiry.plus_ms(-1))
        .is_some_and(|tag| i64::from(tag) * ERASURE_TICK_MS > time_of_day || listed_at(expiry).is_some())
}

impl<L: StateReader> Draft<'_, L> {
    /// Lists an erasure at the time `at`, unless a later one is listed already.
    pub(crate) fn list_erasure(&mut self, tenant: &TenantId, digest: u64, is_visitor: bool, at: Timestamp) {
        let kind = if is_visitor { KeyKind::VisitorErasure } else { KeyKind::Erasure };
        if is_listed_since(self.reader(), tenant, kind, digest, at.plus_ms(ERASURE_TICK_MS)) {
            return;
        }

        let time_of_day = at.0.rem_euclid(DAY_MS);
        let tag = (time_of_day / ERASURE_TICK_MS + 1) as u16;
        let until = at.plus_ms(ERASURE_LISTED_MS - time_of_day);
        self.writes.keys.push((tenant.clone(), kind, KeyEntry { digest, tag, until }));
    }

    /// Lists an id as a former alias of an erased customer, up to the latest time at which the alias can have ended.
    pub(crate) fn list_former_alias(&mut self, tenant: &TenantId, digest: u64, is_visitor: bool, end: Span) {
        // If the id itself was erased meanwhile, that erasure covers the rest of its time as an alias.
        let is_covered = was_erased_since(self.reader(), tenant, digest, end.from);
        let at = if is_covered { end.from } else { end.until.min(self.now()) };
        self.list_erasure(tenant, former_alias_digest(digest), is_visitor, at);
    }

    /// Logs the erasure of a customer, and of each id that was merged into the profile. An id that is not the
    /// customer's own, or one of its aliases, is erased only for the time in which it stood for this person.
    pub(crate) fn log_erasure(&mut self, id: &ProfileId) {
        let reader = self.reader();
        let stored = reader.profile(id);
        let profile = stored.as_deref();
        let through = self.now();
        let since = |customer: &CustomerId, after| {
            let hash = reader.share().key.digest(&id.tenant, &customer.0);
            (hash, LoggedId { hash, after, through })
        };

        // A device's records from before its last sign-in belong to the person who signed in.
        let sign_in = profile.and_then(Profile::merges).filter(|_| id.customer.is_visitor());
        let own = since(&id.customer, sign_in.map_or(Timestamp(0), Merges::merged_before));
        let aliases = profile.into_iter().flat_map(Profile::aliases).map(|alias| since(alias, Timestamp(0)));
        let current: BTreeMap<u64, LoggedId> = aliases.chain([own]).collect();

        let former = profile.and_then(Profile::merges).into_iter().flat_map(Merges::former_ids);
        for erased in former.filter(|former| !current.contains_key(&former.hash)).chain(current.values()) {
            self.log_erased_id(&id.tenant, *erased);
        }
    }

    /// Logs the erasure of a merged id for the time in which it was linked. Only the id's own shard knows that time.
    pub(crate) fn log_erased_link(&mut self, id: &ProfileId, link: &Away) {
        let through = match link.leaving {
            Leaving::Sealed(_) => return,
            Leaving::Gone(..) => self.now(),
            Leaving::Unlinked { at, .. } => at,
        };
        let hash = self.reader().share().key.digest(&id.tenant, &id.customer.0);
        self.log_erased_id(&id.tenant, LoggedId { hash, after: link.merged_before, through });
    }

    /// Like [`Draft::log_erased_link`], for a link of which only the time is left.
    pub(crate) fn log_erased_earlier_link(&mut self, id: &ProfileId, profile: &Profile, merge: MergeId) {
        let mut links = profile.merges().into_iter().flat_map(Merges::ended_links);
        let Some(span) = links.find(|link| link.merge == merge).map(|link| link.span) else { return };

        let hash = self.reader().share().key.digest(&id.tenant, &id.customer.0);
        self.log_erased_id(&id.tenant, LoggedId { hash, after: span.from, through: span.until });
    }

    fn log_erased_id(&mut self, tenant: &TenantId, id: LoggedId) {
        let record =
            LogRecord { tenant: tenant.clone(), customer: None, at: self.now(), body: RecordBody::Erasure(id) };
        self.writes.records.push(record);
    }

    /// Replaces a profile with a suppression of its opt-outs and orders, and gives back the units that it holds.
    pub(crate) fn erase(&mut self, id: ProfileId) {
        let profile = self.open_profile(&id);
        let history = profile.interactions.as_ref();
        let orders = history.map(|history| history.orders_after_erasure(&id.customer)).unwrap_or_default();
        let suppression = profile.to_suppression(&orders);
        if let Some(mut interactions) = profile.interactions {
            interactions.give_back(self, |_| true);
        }
        self.store_profile(id, suppression);
    }
}

impl ShardState {
    /// Returns about `enough` erasures of all tenants at or after `since`, and the first slot that was not read.
    pub fn erasures(&self, since: Timestamp, enough: usize) -> (Vec<Erasure>, Option<Slot>) {
        read_page(self.share.slots.iter(), enough, |slot| {
            let lists = self.tenants.iter().flat_map(|tenant| LISTS.map(|kind| (tenant, kind)));
            let erasures = lists.flat_map(move |(tenant, kind)| {
                tenant.keys[kind as usize].in_slot(slot).map(move |KeyEntry { digest, tag, until }| Erasure {
                    digest,
                    at: until.plus_ms(i64::from(tag) * ERASURE_TICK_MS - ERASURE_LISTED_MS),
                    tenant: tenant.id.clone(),
                    is_visitor: kind == KeyKind::VisitorErasure,
                })
            });
            erasures.filter(move |erasure| erasure.at >= since)
        })
    }

    /// Adds another cluster's erasure to the list, with its original time. Call this only before replicas start.
    pub fn relist_erasure(&mut self, erasure: &Erasure) {
        let mut draft = Draft::new(&*self, self.log_time);
        // Listing rounds the time up, and `at` is rounded already.
        draft.list_erasure(&erasure.tenant, erasure.digest, erasure.is_visitor, erasure.at.plus_ms(-1));
        draft.finish().commit(self, &mut Vec::new());
    }

    /// Returns each id whose alias has ended early, with the time of its last such end. O(profiles).
    pub fn ended_aliases(&self) -> impl Iterator<Item = (ProfileId, Timestamp)> {
        self.unsorted().filter_map(|entry| {
            let merges = entry.profile.merges()?;
            let at = match merges.away().map(|away| &away.leaving) {
                Some(Leaving::Unlinked { at, .. }) => *at,
                Some(Leaving::Sealed(_) | Leaving::Gone(..)) | None => merges.ended_links().last()?.span.until,
            };
            Some((self.id_of(entry.tenant, &entry.customer), at))
        })
    }

    /// Erases each customer that `erased` selects, and all links to them. Returns their number.
    /// Call this only before replicas start. O(profiles).
    pub fn erase_where(&mut self, erased: impl Fn(&ProfileId) -> bool) -> usize {
        let mut found = Vec::new();
        let mut mentions = Vec::new();
        for entry in self.unsorted() {
            let id = self.id_of(entry.tenant, &entry.customer);
            let is_erased = |from: &CustomerId| erased(&ProfileId { customer: from.clone(), ..id.clone() });
            let arrivals = entry.profile.merges().into_iter().flat_map(Merges::arrivals);
            for arrival in arrivals.filter(|arrival| is_erased(&arrival.from)) {
                mentions.push((id.clone(), arrival.merge, MergeStep::Forget));
            }
            if let Some(away) = entry.profile.away().filter(|away| is_erased(&away.into)) {
                mentions.extend([MergeStep::Unlink, MergeStep::Forget].map(|step| (id.clone(), away.merge, step)));
            }
            found.extend(erased(&id).then_some(id));
        }
        let count = found.len();
        let now = self.log_time;
        // A customer must not name an erased id, or an export of opt-outs would bring the id back.
        for (ProfileId { tenant, customer }, merge, step) in mentions {
            let mut draft = Draft::new(&*self, now);
            if draft.merge(&Merge { tenant, customer, merge, step }).is_ok() {
                draft.finish().commit(self, &mut Vec::new());
            }
        }
        let mut draft = Draft::new(&*self, now);
        for id in found {
            draft.erase(id);
        }
        draft.finish().commit(self, &mut Vec::new());
        count
    }
}
