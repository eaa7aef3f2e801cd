//! Lists all opt-outs of a shard, and adds exported ones to a restored shard (docs/adr/0058).

use bincode::{Decode, Encode};

use crate::keys::{CustomerId, OptOut, TenantId};
use crate::model::settings::quotas::Quotas;
use crate::profile::apply::draft::Draft;
use crate::profile::command::trust::Caller;
use crate::profile::command::{ShardOp, Sharing};
use crate::profile::slots::Slot;
use crate::profile::state::Profile;
use crate::profile::state::merges::{Away, Leaving, Merges, unlink};
use crate::profile::state::suppression::{ErasedOrder, hashed_id};
use crate::profile::store::access::ProfileId;
use crate::profile::store::read_page;
use crate::profile::store::shard::ShardState;
use crate::time::Timestamp;

/// An opt-out, and an id under which a shard stores it.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StoredOptOut {
    /// The id of the customer, visitor or alias.
    pub customer: CustomerId,
    /// The scope of the opt-out.
    pub opt_out: OptOut,
    /// The keyed hashes of the customers with whom the id shares the opt-out.
    pub sharing: Sharing<u64>,
}

impl Profile {
    /// Returns the profile's opt-outs. For an alias of a merged profile, returns the opt-outs to restore when it ends.
    pub(crate) fn own_opt_outs(&self) -> &[OptOut] {
        match self.away() {
            Some(Away { leaving: Leaving::Gone(_, kept), .. }) => kept,
            Some(_) | None => self.opt_outs(),
        }
    }

    /// Returns the customer ids that lead to the profile.
    pub(super) fn aliases(&self) -> impl Iterator<Item = &CustomerId> {
        self.merges().into_iter().flat_map(Merges::aliases)
    }
}

impl ShardState {
    /// Returns a tenant's opt-outs in one slot. Every table that holds opt-outs must be listed here.
    fn opt_outs_in(&self, tenant: &TenantId, slot: Slot) -> impl Iterator<Item = StoredOptOut> {
        self.entries_in(tenant, slot).flat_map(|entry| {
            let customer = CustomerId::new(&*entry.customer);
            let merges = entry.profile.merges();
            let linked = entry.profile.away().filter(|away| matches!(away.leaving, Leaving::Gone(..)));
            let person = linked.map(|away| self.share.key.digest(tenant, &away.into.0));

            let mut stored = Vec::new();
            for &opt_out in entry.profile.own_opt_outs() {
                let mut sharing = merges.map(|merges| merges.sharing_of(opt_out)).unwrap_or_default();
                sharing.given_to.extend(person.filter(|person| !sharing.given_to.contains(person)));
                stored.push(StoredOptOut { customer: customer.clone(), opt_out, sharing });
            }

            // A backup from before a merge still has the merged id as a customer, who must get the later opt-outs too.
            for alias in entry.profile.aliases() {
                let inherited_from = Some(self.share.key.digest(tenant, &customer.0));
                let sharing = Sharing { given_to: Vec::new(), inherited_from };
                let of_alias = |&opt_out| StoredOptOut { customer: alias.clone(), opt_out, sharing: sharing.clone() };
                stored.extend(entry.profile.own_opt_outs().iter().map(of_alias));
            }
            stored
        })
    }

    /// Returns the id with the keyed hash `digest`; `None` if the shard has no profile of it, or only a suppression.
    pub fn customer_by_digest(&self, tenant: &TenantId, digest: u64) -> Option<CustomerId> {
        let entry = self.entry_by_digest(*self.numbers.get(tenant)?, digest)?;
        (!entry.profile.is_suppression()).then(|| CustomerId::new(&*entry.customer))
    }

    /// Returns about `enough` opt-outs of a tenant, and the first slot that was not read.
    pub fn opt_outs_of(&self, tenant: &TenantId, enough: usize) -> (Vec<StoredOptOut>, Option<Slot>) {
        read_page(self.used_slots(), enough, |slot| self.opt_outs_in(tenant, slot))
    }

    /// Returns all opt-outs of a tenant. An erased id appears as its hash. O(profiles).
    pub fn all_opt_outs(&self, tenant: &TenantId) -> impl Iterator<Item = StoredOptOut> {
        self.used_slots().flat_map(|slot| self.opt_outs_in(tenant, slot))
    }

    /// Returns each alias that ends because it or its person `is_erased`, with the person's opt-outs and orders.
    /// O(profiles).
    pub fn erased_aliases(
        &self,
        is_erased: impl Fn(&ProfileId) -> bool,
    ) -> Vec<(ProfileId, Vec<OptOut>, Vec<ErasedOrder>)> {
        let mut found = Vec::new();
        for entry in self.unsorted() {
            let Some(history) = &entry.profile.interactions else { continue };
            for alias in entry.profile.aliases() {
                let alias = self.id_of(entry.tenant, &alias.0);
                let person = self.id_of(entry.tenant, &entry.customer);
                if is_erased(&alias) || is_erased(&person) {
                    found.push((alias, history.opt_outs.clone(), history.orders_after_erasure(&person.customer)));
                }
            }
        }
        found
    }

    /// Adds opt-outs and orders to the suppression of the id with the keyed hash `digest`. `given_to` has the receivers of
    /// the opt-outs. Call this only before replicas start. If the id has a profile instead, changes nothing and returns that id.
    pub fn replay_suppression(
        &mut self,
        tenant: &TenantId,
        digest: u64,
        (opt_outs, given_to): (&[OptOut], &[CustomerId]),
        orders: &[ErasedOrder],
    ) -> Option<ProfileId> {
        let number = self.number_of(tenant);
        let mut suppression = match self.entry_by_digest(number, digest) {
            Some(entry) if entry.profile.is_suppression() => Profile::clone(&entry.profile),
            Some(entry) => return Some(self.id_of(number, &entry.customer)),
            None => Profile::suppression(opt_outs, orders),
        };

        let receivers = Vec::from_iter(given_to.iter().map(|person| self.share.key.digest(tenant, &person.0)));
        if let Some(history) = &mut suppression.interactions {
            history.add_erased_orders(orders);
            for &opt_out in opt_outs {
                if history.opt_outs.contains(&opt_out) {
                    history.narrow_receivers(opt_out, &receivers);
                } else {
                    history.bar(opt_out);
                }
            }
        }

        suppression.make_room();
        suppression.tidy();
        self.put_entry(number, digest, &hashed_id(digest), suppression);
        None
    }

    /// Creates a customer who has received an exported opt-out, so that the next export can name them too.
    /// Call this only before replicas start.
    pub fn replay_receiver(&mut self, id: ProfileId) {
        let mut draft = Draft::new(&*self, self.log_time);
        let Ok(mut profile) = draft.open_active(&id) else { return };
        profile.note_creation(draft.now());
        draft.store_profile(id, profile);
        draft.finish().commit(self, &mut Vec::new());
    }

    /// Adds an opt-out to `id`, without following aliases or checking quotas. Call this only before replicas start.
    /// Returns the profile that `id` is an alias of or is being merged into, which needs the opt-out too, unless it has
    /// received the opt-out from `id`. An alias passes an inherited opt-out on, and does not keep it.
    ///
    /// `exported_at` is recorded as a visit, because an export file does not have the time of the last visit.
    pub fn replay_opt_out(
        &mut self,
        id: ProfileId,
        (opt_out, sharing): (OptOut, &Sharing),
        exported_at: Timestamp,
        quotas: &Quotas,
    ) -> Option<ProfileId> {
        let now = self.log_time;
        let mut draft = Draft::new(&*self, now);
        let mut profile = draft.open_profile(&id);
        // The first tick would drop an alias that has ended since the backup, together with its opt-outs.
        if profile.check_active(exported_at).is_ok() {
            unlink(&mut profile, now);
        }
        let away = profile.away().filter(|away| !matches!(away.leaving, Leaving::Unlinked { .. }));
        let away = away.filter(|away| !sharing.given_to.contains(&away.into));
        let passes_on = away.is_some_and(|away| matches!(away.leaving, Leaving::Gone(..)));
        let target = away.map(|away| ProfileId { tenant: id.tenant.clone(), customer: away.into.clone() });

        let is_own = sharing.inherited_from.is_none();
        let is_known = profile.own_opt_outs().contains(&opt_out);
        let is_inherited = profile.merges().is_some_and(|merges| merges.is_inherited(opt_out));
        let sharing = draft.digests_of_sharing(&id, sharing);
        let history = profile.interactions.get_or_insert_default();
        if is_own && is_known && !is_inherited && exported_at <= now {
            // The id may have opted out again between the export and the backup.
            history.narrow_receivers(opt_out, &sharing.given_to);
        } else if is_own || !passes_on && !is_known {
            history.bar_shared(opt_out, &sharing);
        }
        draft.store_profile(id, profile);
        let caller = Caller { idle_seconds: quotas.visitor_idle_seconds, ..Caller::default() };
        draft.note_visit(&ShardOp::Tick, &caller, exported_at.max(now));
        draft.finish().commit(self, &mut Vec::new());
        target
    }
}
