//! Warns about entities that leave a category, an offer or a channel, whose opt-outs then no longer cover them.
//!
//! Offers and creatives name their scopes. Placements, activities and sites follow one law: a write warns exactly if
//! it leaves an [`Address`] without a channel that the address had when it last had any.
//!
//! The warnings ignore statuses, because a draft can go live at any time.

use std::collections::{BTreeMap, BTreeSet};

use super::consent::Edit;
use super::content::Version;
use super::{ChangeSet, Content, Subject, Write};
use crate::catalog::kinds::{AnyEntity, EntityKind};
use crate::catalog::tables::addresses::{Address, Directory, LastChannels};
use crate::catalog::tenant::TenantCatalog;
use crate::model::Ref;

/// Maximum number of categories, of offers and of channels that get a warning of their own.
const SCOPES_LISTED_MAX: usize = 100;

const AFTER_SCHEDULED_SETS: &str = " after the earlier scheduled sets";

/// A category, offer or channel whose opt-outs cover another entity.
#[derive(Clone, Copy, PartialEq)]
struct Scope<'a> {
    kind: EntityKind,
    id: &'a str,
    /// The field of the covered entity that leads to the scope.
    field: &'static str,
}

impl Scope<'_> {
    fn subject(&self) -> Subject {
        Subject::Entity(self.kind, self.id.to_owned())
    }
}

/// The entities of one kind that leave one scope.
struct Leavers<'a> {
    count: usize,
    first: &'a str,
}

/// The entities that leave, by the kind of the scope, then by its id, then by their own kind.
#[derive(Default)]
struct Moves<'a>(BTreeMap<EntityKind, BTreeMap<&'a str, BTreeMap<EntityKind, Leavers<'a>>>>);

impl<'a> Moves<'a> {
    fn add(&mut self, scope: Scope<'a>, leaver: &'a Version) {
        let Version::Entity(entity, _) = leaver else { return };
        self.count((scope.kind, scope.id), entity.kind(), entity.name());
    }

    /// Adds the holders of the `addresses` that have lost a channel since `last`, if `is_wanted` is true for its id.
    fn add_addresses(&mut self, addresses: &[Address<'a>], last: &'a LastChannels, is_wanted: &dyn Fn(&str) -> bool) {
        let mut leavers = BTreeSet::new();
        for address in addresses {
            let lost = address.lost_channels(last).filter(|channel| is_wanted(channel));
            leavers.extend(lost.map(|channel| (channel, address.kind, address.holder)));
        }

        for (channel, kind, (_, name)) in leavers {
            self.count((EntityKind::Channel, channel), kind, name);
        }
    }

    fn count(&mut self, (scope_kind, scope): (EntityKind, &'a str), kind: EntityKind, name: &'a str) {
        let by_kind = self.0.entry(scope_kind).or_default().entry(scope).or_default();
        by_kind.entry(kind).or_insert(Leavers { count: 0, first: name }).count += 1;
    }

    /// Returns one warning for each scope. `tenant` has the names of the scopes, and `condition` follows the cause.
    fn warnings(&self, tenant: &TenantCatalog, condition: &str) -> Vec<String> {
        let mut warnings = Vec::new();
        for (kind, scopes) in &self.0 {
            for (id, leavers) in scopes.iter().take(SCOPES_LISTED_MAX) {
                let lost: Vec<_> = leavers.iter().map(|(kind, leavers)| leavers.describe(*kind)).collect();
                warnings.push(format!(
                    "{}, because it loses {}{condition}; undo the move, or import opt-outs that still apply after it",
                    opening(tenant, *kind, id),
                    lost.join(" and ")
                ));
            }

            if scopes.len() > SCOPES_LISTED_MAX {
                let more = scopes.len() - SCOPES_LISTED_MAX;
                warnings.push(format!(
                    "customers who opted out of other {} ({more} more) CAN BE CONTACTED AGAIN for the same reason; \
                     check the effects of the change set",
                    kind.as_str()
                ));
            }
        }
        warnings
    }
}

impl Leavers<'_> {
    fn describe(&self, kind: EntityKind) -> String {
        let first = self.first;
        match self.count {
            1 => format!("1 {} ({first:?})", kind.noun()),
            count => format!("{count} {} (such as {first:?})", kind.as_str()),
        }
    }
}

/// Returns the start of the warning about a scope.
fn opening(tenant: &TenantCatalog, kind: EntityKind, id: &str) -> String {
    let scope = Version::of(tenant, &Subject::Entity(kind, id.to_owned()));
    let name = if scope.exists() { scope.name() } else { id };
    format!("customers who opted out of the {} {name:?} CAN BE CONTACTED AGAIN", kind.noun())
}

/// Returns the scopes that cover a version of an offer or a creative.
fn scopes_of(version: &Version) -> Vec<Scope<'_>> {
    fn scope<'a>(kind: EntityKind, id: &'a Ref, field: &'static str) -> Scope<'a> {
        Scope { kind, id: &id.0, field }
    }

    if let Version::Entity(AnyEntity::Offer(row), _) = version {
        Vec::from_iter(row.body.category_id.as_ref().map(|id| scope(EntityKind::Category, id, "categoryId")))
    } else if let Version::Entity(AnyEntity::Creative(row), _) = version {
        let offer = scope(EntityKind::Offer, &row.body.offer_id, "offerId");
        vec![offer, scope(EntityKind::Channel, &row.body.channel_id, "channelId")]
    } else {
        Vec::new()
    }
}

/// Returns the category in which a returning offer was deleted, unless it returns to that category.
fn former_category<'a>(after: &'a TenantCatalog, old: &Version, new: &Version) -> Option<Scope<'a>> {
    let (Version::Absent, Version::Entity(AnyEntity::Offer(row), _)) = (old, new) else { return None };
    let current = row.body.category_id.as_ref().map(|id| id.0.as_str());
    let id = after.former_category(&row.id).filter(|former| Some(*former) != current)?;
    Some(Scope { kind: EntityKind::Category, id, field: "categoryId" })
}

/// Returns the warnings about the scopes that `edits` leave. The deletion of a scope has its own check for opt-outs.
pub(super) fn warnings_of(before: &TenantCatalog, after: &TenantCatalog, edits: &[Edit<'_>]) -> Vec<String> {
    let mut moves = Moves::default();
    for &(_, old, new) in edits.iter().filter(|(_, _, new)| new.exists()) {
        let current = scopes_of(new);
        let mut left = scopes_of(old);
        left.retain(|scope| !current.contains(scope) && after.has_id(scope.kind, scope.id));
        left.into_iter().for_each(|scope| moves.add(scope, old));
        former_category(after, old, new).into_iter().for_each(|scope| moves.add(scope, new));
    }

    // An import asks for the warnings of each kind separately.
    let kinds: BTreeSet<_> = edits.iter().filter_map(|(subject, _, _)| subject.kind()).collect();
    if !EntityKind::WITH_ADDRESSES.iter().any(|kind| kinds.contains(kind)) {
        return moves.warnings(after, "");
    }

    let mut addresses = Directory::of(after).addresses();
    addresses.retain(|address| kinds.contains(&address.kind));
    moves.add_addresses(&addresses, &before.last_channels, &|id| after.has_id(EntityKind::Channel, id));

    let mut warnings = moves.warnings(after, "");
    warnings.extend(after.scheduled_loss_warnings(before, None));
    warnings
}

/// The channels that sets take from addresses. Each item has the set's id, the channel's id and the address's hash.
type Losses<'a> = BTreeSet<(&'a str, String, u64)>;

impl Content {
    /// Returns true if there is a write of a placement, an activity or a site.
    pub(super) fn writes_addresses(&self) -> bool {
        EntityKind::WITH_ADDRESSES.into_iter().any(|kind| self.writes_of(kind).next().is_some())
    }

    /// Changes `directory` as a publication of the writes would, without validating them.
    fn apply_to<'a>(&'a self, directory: &mut Directory<'a>) {
        for write in EntityKind::WITH_ADDRESSES.into_iter().flat_map(|kind| self.writes_of(kind)) {
            if let Version::Entity(entity, _) = &write.new {
                let claims = self.claims(write);
                directory.assign(entity, &|field| claims.contains_key(field));
            } else if let Subject::Entity(kind, id) = &write.subject {
                directory.remove(*kind, id);
            }
        }
    }
}

impl TenantCatalog {
    /// Returns the name of a channel that an address would lose, now or in a scheduled set, if an entity were deleted.
    pub(crate) fn channel_lost_without(&self, kind: EntityKind, id: &str) -> Option<&str> {
        if !EntityKind::WITH_ADDRESSES.contains(&kind) {
            return None;
        }

        let mut directory = Directory::of(self);
        let scheduled = self.scheduled_address_writers();
        let known = self.losses_of(directory.clone(), &scheduled);
        directory.remove(kind, id);

        // The addresses of other kinds change only if they use the entity, which blocks its deletion anyway.
        let addresses = directory.addresses();
        let losses = self.losses_of(directory, &scheduled);
        let own = addresses.iter().filter(|address| address.kind == kind);
        let now = own.flat_map(|address| address.lost_channels(&self.last_channels));
        let later = losses.difference(&known).map(|(_, channel, _)| channel.as_str());
        let channel = now.chain(later).find_map(|channel| self.channels().by_id(channel))?;
        Some(&channel.body.name)
    }

    /// Returns a warning for each channel that a scheduled set will take from an address, and would not have taken
    /// `before` a write or an action on the set `own`. That set has its own warnings.
    pub fn scheduled_loss_warnings(&self, before: &TenantCatalog, own: Option<&str>) -> Vec<String> {
        let scheduled = self.scheduled_address_writers();
        if scheduled.is_empty() {
            return Vec::new();
        }

        let without = before.losses_of(Directory::of(before), &before.scheduled_address_writers());
        let mut with = self.losses_of(Directory::of(self), &scheduled);
        with.retain(|(id, ..)| Some(*id) != own);
        self.caused_warnings(&without, &with)
    }

    /// Returns the scheduled sets that write a placement, an activity or a site, in the order of their publication.
    fn scheduled_address_writers(&self) -> Vec<&ChangeSet> {
        let scheduled = self.schedule.iter().filter_map(|(_, id)| self.change_set(id));
        scheduled.map(|set| &**set).filter(|set| set.content.writes_addresses()).collect()
    }

    /// Publishes `sets` in turn on a `directory` that follows this catalog, and returns the channels that addresses lose.
    fn losses_of<'a>(&self, mut directory: Directory<'a>, sets: &[&'a ChangeSet]) -> Losses<'a> {
        let mut last = self.last_channels.clone();
        let mut losses = Losses::new();
        for set in sets {
            directory.store(&mut last);
            set.content.apply_to(&mut directory);

            for address in directory.addresses() {
                let lost = address.lost_channels(&last);
                losses.extend(lost.map(|channel| (set.id.as_str(), channel.to_owned(), address.hash)));
            }
        }
        losses
    }

    /// Returns a warning for each loss that a scheduled set has only `with` a write, and not `without` it.
    fn caused_warnings(&self, without: &Losses<'_>, with: &Losses<'_>) -> Vec<String> {
        let mut caused: BTreeSet<_> = with.difference(without).map(|(set, channel, _)| (*set, channel)).collect();
        caused.retain(|(_, channel)| self.has_id(EntityKind::Channel, channel));

        let warnings = caused.into_iter().filter_map(|(set, channel)| {
            Some(format!(
                "{} from the time when {} is published, because this write lets that set give a key or a name to another \
                 channel; change or cancel that set",
                opening(self, EntityKind::Channel, channel),
                self.change_set(set)?.describe()
            ))
        });
        warnings.take(SCOPES_LISTED_MAX).collect()
    }

    /// Returns the warnings about the scheduled sets that would come after an unpublished `set`.
    fn later_set_warnings(&self, set: &ChangeSet) -> Vec<String> {
        let mut sets = self.scheduled_address_writers();
        if set.publish_at().is_none() {
            sets.insert(0, set);
        }
        let mut with = self.losses_of(Directory::of(self), &sets);
        with.retain(|(id, ..)| *id != set.id);

        sets.retain(|other| other.id != set.id);
        self.caused_warnings(&self.losses_of(Directory::of(self), &sets), &with)
    }

    /// Returns the warnings that an unpublished `set` did not get when it was saved, because they follow from later
    /// writes or from scheduled sets.
    pub(super) fn late_move_warnings(&self, set: &ChangeSet) -> Vec<String> {
        let ids = self.schedule.iter().map(|(_, id)| id).take_while(|id| **id != set.id);
        let scheduled: Vec<&ChangeSet> = ids.filter_map(|id| self.change_set(id)).map(|earlier| &**earlier).collect();

        let mut warnings = self.inherited_move_warnings(set, &scheduled);
        if set.content.writes_addresses() {
            // A draft may be published before the scheduled sets, or after them.
            if set.publish_at().is_none() || scheduled.is_empty() {
                warnings.extend(self.address_warnings(set, &[], &warnings));
            }
            if !scheduled.is_empty() {
                warnings.extend(self.address_warnings(set, &scheduled, &warnings));
            }
            warnings.extend(self.later_set_warnings(set));
        }
        warnings
    }

    /// Returns the warnings about the scopes that the offers and creatives of `set` leave, because an earlier scheduled
    /// set puts them there first. O(writes of `set` · those sets · log writes).
    fn inherited_move_warnings(&self, set: &ChangeSet, scheduled: &[&ChangeSet]) -> Vec<String> {
        let published = set.inherits.iter().filter_map(|id| self.change_set(id)).map(|earlier| &**earlier);
        let earlier: Vec<_> = published.chain(scheduled.iter().copied()).collect();
        if earlier.is_empty() {
            return Vec::new();
        }

        let assigns = |set: &ChangeSet, write: &Write, field: &str| set.content.claims(write).contains_key(field);
        let writes = [EntityKind::Offer, EntityKind::Creative].into_iter().flat_map(|kind| set.content.writes_of(kind));
        let mut moves = Moves::default();

        for ours in writes.filter(|write| write.new.exists()) {
            // The set was saved with warnings about the scopes of its old version.
            let mut known = [&ours.old, &ours.new].map(scopes_of).concat();
            for other in &earlier {
                let Some(theirs) = other.content.write(&ours.subject) else { continue };
                for scope in scopes_of(&theirs.new) {
                    let is_deleted = || set.content.write(&scope.subject()).is_some_and(Write::is_deletion);
                    let is_shared = || assigns(set, ours, scope.field) && assigns(other, theirs, scope.field);
                    if !known.contains(&scope) && is_shared() && !is_deleted() {
                        known.push(scope);
                        moves.add(scope, &ours.new);
                    }
                }
            }
        }
        moves.warnings(self, AFTER_SCHEDULED_SETS)
    }

    /// Returns the warnings about the channels that addresses lose if `set` is published after the `scheduled` sets.
    /// Leaves out the channels that `set` was saved with, and those in the `known` warnings.
    fn address_warnings(&self, set: &ChangeSet, scheduled: &[&ChangeSet], known: &[String]) -> Vec<String> {
        let predecessor = self.predecessor(set).map(|earlier| &**earlier);
        let predecessor = predecessor.filter(|own| scheduled.iter().all(|other| other.id != own.id));
        let earlier: Vec<_> = scheduled.iter().copied().chain(predecessor).collect();

        let mut directory = Directory::of(self);
        let mut last = self.last_channels.clone();
        for earlier in earlier.iter().filter(|set| set.content.writes_addresses()) {
            earlier.content.apply_to(&mut directory);
            directory.store(&mut last);
        }
        set.content.apply_to(&mut directory);

        let exists = |id: &str| {
            let subject = Subject::Entity(EntityKind::Channel, id.to_owned());
            let latest = earlier.iter().chain([&set]).rev().find_map(|set| set.content.write(&subject));
            latest.map_or_else(|| self.has_id(EntityKind::Channel, id), |write| write.new.exists())
        };
        let is_wanted = |id: &str| {
            let opening = opening(self, EntityKind::Channel, id);
            let is_known = set.losses.iter().chain(known).any(|warning| warning.starts_with(&opening));
            !is_known && exists(id)
        };
        let mut moves = Moves::default();
        moves.add_addresses(&directory.addresses(), &last, &is_wanted);
        moves.warnings(self, if scheduled.is_empty() { "" } else { AFTER_SCHEDULED_SETS })
    }
}
