//! Finds the channels that each name of a placement, an activity or a site leads to, and remembers them.
//!
//! A request can ask for offers without naming a channel. The catalog then decides whose opt-outs apply, so a write
//! that gives a name another channel lets those opt-outs lapse, even if the name was unused in between.

use std::collections::{BTreeMap, BTreeSet};

use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::kinds::{AnyEntity, EntityKind};
use crate::catalog::tables::history::Replaced;
use crate::catalog::tables::table::SharedMap;
use crate::catalog::tenant::TenantCatalog;
use crate::codec;
use crate::keys::ChannelKey;
use crate::model::activity::Activity;
use crate::model::placement::Placement;
use crate::model::site::Site;

/// The ids of the channels that each address had when it last had any, by the hash of the address.
pub(crate) type LastChannels = SharedMap<u64, Vec<String>>;

impl EntityKind {
    /// The kinds that a request can name in place of a channel.
    pub(crate) const WITH_ADDRESSES: [EntityKind; 3] = [EntityKind::Placement, EntityKind::Activity, EntityKind::Site];
}

/// The fields of a placement, an activity or a site that lead a request to a channel.
#[derive(Clone)]
struct Entry<'a> {
    name: &'a str,
    /// The `key`, or a site's `siteKey`.
    key: Option<&'a str>,
    /// The ids of a placement's channel, an activity's placement, or the activities in a site's slots.
    targets: Vec<&'a str>,
    /// A site's `visitorKey`.
    visitor_key: Option<&'a str>,
}

/// A name by which a request can ask for offers, and the channels whose opt-outs then apply.
pub(crate) struct Address<'a> {
    pub(crate) kind: EntityKind,
    pub(crate) hash: u64,
    /// The id and the name of the entity that answers such a request.
    pub(crate) holder: (&'a str, &'a str),
    /// The sorted ids of the channels. Only a site can have more than one.
    channels: Vec<&'a str>,
    /// The channels that all holders have. Only a `visitorKey` can have several holders, each with its own `Address`.
    common_channels: Vec<&'a str>,
}

impl Address<'_> {
    /// Returns the ids of the channels that the address has lost since `last`.
    pub(crate) fn lost_channels<'l>(&self, last: &'l LastChannels) -> impl Iterator<Item = &'l str> {
        let known = last.get(&self.hash).into_iter().flatten().map(String::as_str);
        known.filter(|channel| !self.channels.contains(channel))
    }

    /// Stores the address in `last`. Returns the channels that it replaces, or `None` if they are the same.
    fn store(&self, last: &mut LastChannels) -> Option<Vec<String>> {
        if last.get(&self.hash).is_some_and(|known| *known == self.common_channels) {
            return None;
        }

        let channels = self.common_channels.iter().map(|channel| (*channel).to_owned()).collect();
        Some(last.insert_cow(self.hash, channels).unwrap_or_default())
    }
}

/// The placements, activities and sites of a catalog, by kind and id.
#[derive(Clone)]
pub(crate) struct Directory<'a>(BTreeMap<(EntityKind, &'a str), Entry<'a>>);

impl<'a> Directory<'a> {
    /// Reads the directory of a catalog. O(n log n) for n placements, activities and slots.
    pub(crate) fn of(tenant: &'a TenantCatalog) -> Self {
        let placements = tenant.placements().iter().map(|row| placement_entry(&row.id, &row.body));
        let activities = tenant.activities().iter().map(|row| activity_entry(&row.id, &row.body));
        let sites = tenant.sites().iter().map(|row| site_entry(&row.id, &row.body));
        Directory(placements.chain(activities).chain(sites).collect())
    }

    /// Removes an entity.
    pub(crate) fn remove(&mut self, kind: EntityKind, id: &'a str) {
        self.0.remove(&(kind, id));
    }

    /// Adds an entity. If it exists, only the fields for which `is_assigned` is true change.
    pub(crate) fn assign(&mut self, entity: &'a AnyEntity, is_assigned: &dyn Fn(&str) -> bool) {
        let (place, new) = if let AnyEntity::Placement(row) = entity {
            placement_entry(&row.id, &row.body)
        } else if let AnyEntity::Activity(row) = entity {
            activity_entry(&row.id, &row.body)
        } else if let AnyEntity::Site(row) = entity {
            site_entry(&row.id, &row.body)
        } else {
            return;
        };

        let entry = self.0.entry(place).or_insert_with(|| new.clone());
        if is_assigned("name") {
            entry.name = new.name;
        }
        if ["key", "siteKey"].into_iter().any(is_assigned) {
            entry.key = new.key;
        }
        if ["channelId", "placementId", "slots"].into_iter().any(is_assigned) {
            entry.targets = new.targets;
        }
    }

    /// Returns every address that leads to a channel. Statuses are ignored, because a draft can go live at any time.
    pub(crate) fn addresses(&self) -> Vec<Address<'a>> {
        let mut candidates: BTreeMap<(EntityKind, &str), Vec<(Role, &str)>> = BTreeMap::new();
        for (&(kind, id), entry) in &self.0 {
            let names = [(Role::Key, entry.key), (Role::Id, Some(id)), (Role::Name, Some(entry.name))];
            for (role, name) in names.into_iter().filter(|(role, _)| kind != EntityKind::Site || *role == Role::Key) {
                name.into_iter().for_each(|name| candidates.entry((kind, name)).or_default().push((role, id)));
            }
        }

        let addresses = candidates.into_iter().filter_map(|((kind, name), candidates)| {
            let id = self.choose(kind, &candidates)?;
            let channels = Vec::from_iter(self.channels(kind, id));
            let hash = hash_of(kind, name);
            let holder = (id, self.0[&(kind, id)].name);
            (!channels.is_empty()).then(|| Address { kind, hash, holder, common_channels: channels.clone(), channels })
        });
        addresses.chain(self.page_addresses()).collect()
    }

    /// Returns the id and the `visitorKey` of each site with slots. They follow its pages to another key or site.
    fn page_addresses(&self) -> Vec<Address<'a>> {
        let mut addresses = Vec::new();
        for (&(kind, id), entry) in &self.0 {
            let Some(visitor_key) = entry.visitor_key.filter(|_| !entry.targets.is_empty()) else { continue };
            for hash in [hash_of_site("id", id), hash_of_site("visitorKey", visitor_key)] {
                let holder = (id, entry.name);
                let channels = Vec::from_iter(self.channels(kind, id));
                addresses.push(Address { kind, hash, holder, channels, common_channels: Vec::new() });
            }
        }

        for place in 0..addresses.len() {
            let own = &addresses[place];
            let holders = || addresses.iter().filter(|other| other.hash == own.hash);
            let mut common = own.channels.clone();
            common.retain(|channel| holders().all(|holder| holder.channels.contains(channel)));
            addresses[place].common_channels = common;
        }
        addresses
    }

    /// Stores the channels of every address in `last`.
    pub(crate) fn store(&self, last: &mut LastChannels) {
        self.addresses().iter().for_each(|address| _ = address.store(last));
    }

    /// Returns the id of the entity that a request gets among those with one name, or `None` if it is refused as ambiguous.
    fn choose(&self, kind: EntityKind, candidates: &[(Role, &'a str)]) -> Option<&'a str> {
        let &(role, id) = candidates.iter().min()?;
        let is_rival = |&(other_role, other): &(Role, &'a str)| {
            let is_elsewhere =
                || kind == EntityKind::Placement && self.channels(kind, other) != self.channels(kind, id);
            other != id && (other_role == role || is_elsewhere())
        };
        (!candidates.iter().any(is_rival)).then_some(id)
    }

    fn channels(&self, kind: EntityKind, id: &'a str) -> BTreeSet<&'a str> {
        let targets = self.0.get(&(kind, id)).into_iter().flat_map(|entry| entry.targets.iter().copied());
        if kind == EntityKind::Placement {
            return targets.collect();
        }

        let next = if kind == EntityKind::Site { EntityKind::Activity } else { EntityKind::Placement };
        targets.flat_map(|target| self.channels(next, target)).collect()
    }
}

fn hash_of(kind: EntityKind, name: &str) -> u64 {
    xxh3_64(&codec::encode(&(kind, name)))
}

fn hash_of_site(field: &str, value: &str) -> u64 {
    xxh3_64(&codec::encode(&(EntityKind::Site, (field, value))))
}

/// The field that a name matches, in the order in which requests try them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Key,
    Id,
    Name,
}

type Placed<'a> = ((EntityKind, &'a str), Entry<'a>);

fn placement_entry<'a>(id: &'a str, body: &'a Placement) -> Placed<'a> {
    let entry =
        Entry { name: &body.name, key: body.key.as_deref(), targets: vec![&body.channel_id.0], visitor_key: None };
    ((EntityKind::Placement, id), entry)
}

fn activity_entry<'a>(id: &'a str, body: &'a Activity) -> Placed<'a> {
    let entry =
        Entry { name: &body.name, key: body.key.as_deref(), targets: vec![&body.placement_id.0], visitor_key: None };
    ((EntityKind::Activity, id), entry)
}

fn site_entry<'a>(id: &'a str, body: &'a Site) -> Placed<'a> {
    let targets = body.slots.iter().map(|slot| slot.activity_id.0.as_str()).collect();
    let entry = Entry { name: &body.name, key: Some(&body.site_key), targets, visitor_key: Some(body.visitor_key()) };
    ((EntityKind::Site, id), entry)
}

impl TenantCatalog {
    /// Returns the channels that the site with this id had when it last had slots, unless they are deleted.
    pub fn last_channels_of_site(&self, id: &str) -> Vec<ChannelKey> {
        let ids = self.last_channels.get(&hash_of_site("id", id)).into_iter().flatten();
        ids.filter_map(|id| self.channels().key_of(id)).collect()
    }

    /// Returns true if a site with slots has ever had this `siteKey`.
    pub(crate) fn has_served(&self, site_key: &str) -> bool {
        self.last_channels.get(&hash_of(EntityKind::Site, site_key)).is_some()
    }

    /// Returns the ids of the channels that the slots of the site with this id are on.
    pub fn channels_of_site<'a>(&'a self, id: &'a str) -> BTreeSet<&'a str> {
        Directory::of(self).channels(EntityKind::Site, id)
    }

    /// Remembers the channels of all addresses. Call it once for a revision that writes a placement, an activity or a
    /// site, because no request sees the states within a change set.
    pub(crate) fn remember_addresses(&mut self) {
        let mut last = self.last_channels.clone();
        let addresses = Directory::of(self).addresses();
        let replaced = addresses.iter().filter_map(|address| Some((address.hash, address.store(&mut last)?)));
        let replaced: Vec<_> = replaced.collect();

        self.last_channels = last;
        for (hash, channels) in replaced {
            self.history.replace(Replaced::LastChannels(hash, channels));
        }
    }
}
