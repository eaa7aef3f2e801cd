//! Binds opt-outs to the id of their entity, although profiles store keys (docs/adr/0078).
//!
//! An id has several keys if its entity has returned after a deletion, or if a key was reserved for it.

use crate::catalog::Catalog;
use crate::catalog::kinds::{EntityKind, for_kind};
use crate::catalog::refusal::{Changed, Refusal};
use crate::catalog::tables::table::{SharedMap, TableKey};
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::catalog::validate::common::text;
use crate::keys::{ChannelKey, OptOut, TenantId};

/// The latest key of each offer, category and channel, by its earlier keys.
#[derive(Clone, Debug)]
pub struct Successors {
    offers: SharedMap<u32, u32>,
    categories: SharedMap<u32, u32>,
    channels: SharedMap<u32, u32>,
}

impl Successors {
    /// Returns a stored opt-out with the latest key of its entity. O(log n).
    pub fn current(&self, stored: OptOut) -> OptOut {
        match stored {
            OptOut::Offer(key) => OptOut::Offer(follow(&self.offers, key)),
            OptOut::Category(key) => OptOut::Category(follow(&self.categories, key)),
            OptOut::Channel(key) => OptOut::Channel(follow(&self.channels, key)),
            OptOut::All => OptOut::All,
        }
    }
}

fn follow<K: TableKey>(successors: &SharedMap<u32, u32>, key: K) -> K {
    successors.get(&key.index()).copied().and_then(K::from_index).unwrap_or(key)
}

impl Catalog {
    /// Reserves a key for `id` in a backup that is being restored. Returns false if it has one, or cannot get one.
    pub fn reserve_for_restore(&mut self, tenant: &TenantId, kind: EntityKind, id: &str) -> bool {
        let Ok(tenant) = self.tenant_mut(tenant) else { return false };
        if !tenant.scopes_of(kind, id).is_empty() {
            return false;
        }

        tenant.reserve_keys(kind, &[id.to_owned()]).is_ok()
    }
}

impl TenantCatalog {
    /// Returns the map that gives stored opt-outs their meaning in this catalog. O(1).
    pub fn successors(&self) -> Successors {
        Successors {
            offers: self.offers.successors().clone(),
            categories: self.categories.successors().clone(),
            channels: self.channels.successors().clone(),
        }
    }

    /// Returns the kind and id of the entity that has the key of `scope` now.
    pub fn target_of(&self, scope: OptOut) -> Option<(EntityKind, &str)> {
        match scope {
            OptOut::Offer(key) => Some((EntityKind::Offer, self.offers.id_of(key)?)),
            OptOut::Category(key) => Some((EntityKind::Category, self.categories.id_of(key)?)),
            OptOut::Channel(key) => Some((EntityKind::Channel, self.channels.id_of(key)?)),
            OptOut::All => None,
        }
    }

    /// Returns the id that a stored opt-out belongs to, even if no entity has that id now.
    pub fn id_of_scope(&self, scope: OptOut) -> Option<&str> {
        match scope {
            OptOut::Offer(key) => self.offers.owner_of(key),
            OptOut::Category(key) => self.categories.owner_of(key),
            OptOut::Channel(key) => self.channels.owner_of(key),
            OptOut::All => None,
        }
    }

    /// Returns true if `id` is well formed, so that a key can be reserved for it.
    pub fn is_reservable(id: &str) -> bool {
        text::check_id(id).is_ok()
    }

    /// Returns every form in which a profile can store an opt-out of `id`. The current key, if any, comes first.
    pub fn scopes_of(&self, kind: EntityKind, id: &str) -> Vec<OptOut> {
        match kind {
            EntityKind::Offer => self.offers.keys_of(id).map(OptOut::Offer).collect(),
            EntityKind::Category => self.categories.keys_of(id).map(OptOut::Category).collect(),
            EntityKind::Channel => self.channels.keys_of(id).map(OptOut::Channel).collect(),
            _ => Vec::new(),
        }
    }

    /// Returns the stored opt-outs that an opt-in to `scopes` must remove.
    pub fn with_earlier_scopes(&self, scopes: &[OptOut]) -> Vec<OptOut> {
        let mut all = Vec::new();
        for scope in scopes {
            match self.target_of(*scope) {
                Some((kind, id)) => all.extend(self.scopes_of(kind, id)),
                None => all.push(*scope),
            }
        }
        all
    }

    /// Gives a key to each of `ids` that never had one. These keys count down, so that they use up no numeric id.
    pub(crate) fn reserve_keys(&mut self, kind: EntityKind, ids: &[String]) -> Result<Changed, Refusal> {
        self.check_room()?;
        ids.iter().try_for_each(|id| text::check_id(id))?;

        let end = if kind == EntityKind::Channel { u32::from(ChannelKey::NONE.0) } else { u32::MAX };
        let (next, used) = for_kind!(kind, Body => (Body::table(self).memory().0, Body::table(self).reserved().len()));
        // Drafts reserve keys without approval, so half of the keys are kept for entities.
        if used + ids.len() > end.saturating_sub(next.max(end / 2)) as usize {
            return Err(Refusal::conflict(format!(
                "the tenant has used up the internal ids for opt-outs of new {}; \
                 create the entities as drafts first, then import their opt-outs",
                kind.as_str()
            )));
        }

        let mut number = end - used as u32;
        for id in ids {
            if self.scopes_of(kind, id).is_empty() {
                number -= 1;
                for_kind!(kind, Body => Body::table_mut(self).reserve(number, id));
            }
        }
        Ok(Changed::plain("", Vec::new()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Op;
    use crate::catalog::tests::{Fixture, json};

    #[test]
    fn every_key_of_an_id_leads_to_its_entity_after_a_restart_and_in_a_replay() {
        let kind = EntityKind::Channel;
        let mut fixture = Fixture::empty();
        for _ in 0..2 {
            fixture.apply(Op::ReserveKeys { kind, ids: vec!["c".to_owned()] }).unwrap();
        }
        fixture.create(kind, "c", json(r#"{"name": "sms"}"#)).unwrap();
        let first = fixture.tenant().revision();
        let exported = fixture.tenant().get(kind, "c").unwrap();
        fixture.delete(kind, "c", false).unwrap();
        fixture.create(kind, "c", exported).unwrap();

        let restarted = Catalog::from_records(fixture.catalog.records()).unwrap();
        let restarted = restarted.tenant(&TenantId::new("t")).unwrap();
        let past = restarted.at(first).unwrap();
        for (catalog, key, count) in [(fixture.tenant(), 1, 3), (restarted, 1, 3), (&past, 0, 2)] {
            let current = catalog.scopes_of(kind, "c").into_iter().map(|scope| catalog.successors().current(scope));
            assert_eq!(current.collect::<Vec<_>>(), vec![OptOut::Channel(ChannelKey(key)); count]);
        }
    }
}
