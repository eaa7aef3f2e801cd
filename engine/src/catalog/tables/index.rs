//! The index of references. It is derived from the tables, kept beside them and never stored.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::kinds::EntityKind;
use crate::catalog::tables::table::{SharedMap, SharedSet, TableKey};
use crate::catalog::value_kind::Kind;
use crate::expr::{Name, Namespace};
use crate::keys::{CreativeKey, FlowKey, ModelKey, OfferKey, PoolKey, RuleKey};
use crate::primitives::score::LargestValues;

/// Identifies an entity of any kind within a tenant, by its kind and key number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EntityRef {
    pub(crate) kind: EntityKind,
    pub(crate) index: u32,
}

impl EntityRef {
    pub(crate) fn new<K: TableKey>(kind: EntityKind, key: K) -> Self {
        EntityRef { kind, index: key.index() }
    }

    /// Returns the entity's key. `K` must be the key type of its kind.
    pub(crate) fn key<K: TableKey>(self) -> K {
        K::from_index(self.index).expect("a thing was made from a key of its kind")
    }
}

/// The number of index entries that can be scanned for about the cost of one lookup.
const WALK_FACTOR: usize = 16;

/// Returns the range of index entries that holds all references to the entities from `first` to `last`.
fn references_to(first: EntityRef, last: EntityRef) -> std::ops::RangeInclusive<(EntityRef, EntityRef)> {
    let lowest = EntityRef { kind: EntityKind::ALL[0], index: 0 };
    let highest = EntityRef { kind: EntityKind::ALL[EntityKind::ALL.len() - 1], index: u32::MAX };
    (first, lowest)..=(last, highest)
}

/// The margins and revenue values of active general offers, sorted so that the largest is found quickly.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OfferValues {
    margins: Counted,
    revenues: Counted,
}

/// A map from each item to its count. With `u32`, counts of texts share their compiled code with the ids of a table.
type Counts<T> = SharedMap<T, u32>;

/// A multiset of positive numbers, keyed by their bits, which sort as the numbers do.
type Counted = Counts<u64>;

impl OfferValues {
    /// Adds an offer's margin and revenue value.
    pub(crate) fn add(&mut self, margin: f64, revenue: f64) {
        add(&mut self.margins, (margin > 0.0).then_some(margin.to_bits()));
        add(&mut self.revenues, (revenue > 0.0).then_some(revenue.to_bits()));
    }

    /// Removes an offer's margin and revenue value.
    pub(crate) fn remove(&mut self, margin: f64, revenue: f64) {
        remove(&mut self.margins, [&margin.to_bits()]);
        remove(&mut self.revenues, [&revenue.to_bits()]);
    }

    /// Returns the largest margin and revenue value, each at least 0.
    pub(crate) fn largest(&self) -> LargestValues {
        let largest = |all: &Counted| all.into_iter().next_back().map_or(0.0, |(bits, _)| f64::from_bits(*bits));
        LargestValues { margin: largest(&self.margins), revenue_value: largest(&self.revenues) }
    }
}

/// The key numbers of the entities that hold each unique name. A name has several holders only within a change set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holders<N: Ord + Clone>(SharedMap<N, BTreeSet<u32>>);

impl<N: Ord + Clone> Holders<N> {
    /// Returns the holder of `name`, if there is exactly one.
    pub(crate) fn get<K: TableKey, Q: Ord + ?Sized>(&self, name: &Q) -> Option<K>
    where
        N: Borrow<Q>,
    {
        K::from_index(*self.0.get(name).filter(|holders| holders.len() == 1)?.first()?)
    }

    /// Returns a holder of `name` other than `own`.
    pub(crate) fn other<K: TableKey>(&self, name: &N, own: Option<K>) -> Option<K> {
        self.0.get(name)?.iter().copied().filter_map(K::from_index).find(|holder| Some(*holder) != own)
    }

    /// Moves the entity `key` from its old name to its new name. `None` stands for no entry.
    pub(crate) fn rename(&mut self, key: impl TableKey, [before, after]: [Option<N>; 2]) {
        if let Some(name) = before {
            let holders = self.0.get_or_default_cow(name.clone());
            holders.remove(&key.index());
            if holders.is_empty() {
                self.0.remove_cow(&name);
            }
        }
        if let Some(name) = after {
            self.0.get_or_default_cow(name).insert(key.index());
        }
    }
}

/// The cost of compiling all published flows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FlowCost {
    /// The bytes that count toward the quota `flowBytes`.
    pub(crate) bytes: u64,
    /// Number of columns: fields that flows read, conditions on offers, and distinct inventories and scorings.
    pub(crate) columns: u64,
    /// Number of distinct rule selections. Each has a column over offers and creatives, and a predicate index.
    pub(crate) selections: u64,
}

/// Returns true if the value that an expression reads under `name` can differ between offers.
pub(crate) fn is_offer_name(name: &str) -> bool {
    matches!(Name::from(name).namespace, Namespace::Bare | Namespace::Offer | Namespace::Metric)
}

/// The lookup tables of one tenant's catalog: the entities that reference each entity, and the tags, keys and names in
/// use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Index {
    /// Every stored reference, as a pair of its target and the entity that holds it.
    uses: SharedSet<(EntityRef, EntityRef)>,
    pub(crate) tags: Counts<String>,
    /// Rules with a scope other than an offer or a creative.
    pub(crate) wide_rules: BTreeSet<RuleKey>,
    /// The rules in `wide_rules` that read a field of the offer.
    pub(crate) offer_rules: BTreeSet<RuleKey>,
    pub(crate) flows: FlowCost,
    pub(crate) worths: OfferValues,
    /// Mandatory offers that are not archived.
    pub(crate) mandatory: BTreeSet<OfferKey>,
    /// The spelling of each former name of an excluded offer, with the offer's key number.
    pub(crate) former_names: SharedSet<(u64, u32)>,
    /// Stored bytes of all bodies and flow versions.
    pub(crate) bytes: usize,
    /// The total number of predicate index entries that all entities add. See `Authored::bindings`.
    pub(crate) bindings: usize,
    /// The placements, by the key number of their channel and their authored key.
    pub(crate) placement_keys: Holders<(u32, String)>,
    pub(crate) activity_keys: Holders<String>,
    pub(crate) flow_keys: BTreeMap<String, FlowKey>,
    pub(crate) model_keys: BTreeMap<String, ModelKey>,
    pub(crate) pools: SharedMap<OfferKey, PoolKey>,
    /// The pool of each shared code, by the code in capitals.
    pub(crate) shared_codes: Holders<String>,
    /// The sub-categories, by the key number of their category and their name.
    pub(crate) sub_category_names: Holders<(u32, String)>,
    /// For each name and value type of a custom field, the number of categories that have such a field.
    field_kinds: Counts<(String, Kind)>,
    /// For each name that rules and formulas read, the number of entities that read it.
    reads: Counts<String>,
    /// For each name that rules and formulas read and whose value can differ between offers, the number of entities
    /// that read it.
    fields_read: Counts<String>,
}

impl Index {
    /// Changes the entities that `user` references from `before` to `after`.
    pub(crate) fn repoint(&mut self, user: EntityRef, before: &[EntityRef], after: &[EntityRef]) {
        for target in before {
            self.uses.remove_cow(&(*target, user));
        }
        for target in after {
            self.uses.insert_cow((*target, user));
        }
    }

    /// Returns the entities that reference `target`, sorted by kind and key. O(log n + result).
    pub(crate) fn users(&self, target: EntityRef) -> impl Iterator<Item = EntityRef> {
        self.uses.range(references_to(target, target)).map(|(_, user)| *user)
    }

    /// Returns true if `user` references `target`. O(log n).
    pub(crate) fn is_user(&self, target: EntityRef, user: EntityRef) -> bool {
        self.uses.contains(&(target, user))
    }

    /// Returns the entities of one kind that reference `target`.
    pub(crate) fn users_of_kind(&self, target: EntityRef, kind: EntityKind) -> impl Iterator<Item = EntityRef> {
        let first = EntityRef { kind, index: 0 };
        let last = EntityRef { kind, index: u32::MAX };
        self.uses.range((target, first)..=(target, last)).map(|(_, user)| *user)
    }

    /// Calls `visit` with the target's index and the referring entity for each reference to the sorted `targets`.
    pub(crate) fn visit_users<K: TableKey>(
        &self,
        kind: EntityKind,
        targets: &[K],
        mut visit: impl FnMut(usize, EntityRef),
    ) {
        let (Some(first), Some(last)) = (targets.first(), targets.last()) else { return };
        // Walking over what lies between costs less than looking up, unless most of it is not wanted.
        if ((last.index() - first.index()) as usize) < targets.len() * WALK_FACTOR {
            let mut wanted = targets.iter().enumerate().peekable();
            for (target, user) in
                self.uses.range(references_to(EntityRef::new(kind, *first), EntityRef::new(kind, *last)))
            {
                while wanted.next_if(|(_, wanted)| wanted.index() < target.index).is_some() {}
                if let Some((place, _)) = wanted.peek().filter(|(_, wanted)| wanted.index() == target.index) {
                    visit(*place, *user);
                }
            }
        } else {
            for (place, target) in targets.iter().enumerate() {
                self.users(EntityRef::new(kind, *target)).for_each(|user| visit(place, user));
            }
        }
    }

    pub(crate) fn creatives_of(&self, offer: OfferKey) -> impl Iterator<Item = CreativeKey> {
        self.users_of_kind(EntityRef::new(EntityKind::Offer, offer), EntityKind::Creative).map(EntityRef::key)
    }

    /// Replaces the tags of one offer.
    pub(crate) fn retag(&mut self, before: &[String], after: &[String]) {
        if before != after {
            remove(&mut self.tags, before);
            add(&mut self.tags, after.iter().cloned());
        }
    }

    /// Updates the index after the names that one rule or category reads in its expressions have changed from `before`
    /// to `after`.
    pub(crate) fn reread(&mut self, before: &BTreeSet<String>, after: BTreeSet<String>) {
        remove(&mut self.fields_read, before);
        add(&mut self.fields_read, after.iter().filter(|name| is_offer_name(name)).cloned());
        remove(&mut self.reads, before);
        add(&mut self.reads, after);
    }

    /// Returns true if any rule or formula reads a name for which `wanted` is true. O(names).
    pub(crate) fn is_any_read(&self, wanted: impl Fn(&str) -> bool) -> bool {
        self.reads.into_iter().any(|(name, _)| wanted(name))
    }

    /// Returns the number of distinct names that the tenant's rules and formulas would read if they also read `names`.
    pub(crate) fn reads_with(&self, names: &BTreeSet<String>) -> usize {
        self.reads.len() + names.iter().filter(|name| self.reads.get(*name).is_none()).count()
    }

    /// Returns the number of offer fields that rules and formulas read.
    pub(crate) fn field_count(&self) -> usize {
        self.fields_read.len()
    }

    /// Returns the number of offer fields among `names` that nothing reads yet.
    pub(crate) fn new_fields(&self, names: &BTreeSet<String>) -> usize {
        names.iter().filter(|name| is_offer_name(name) && self.fields_read.get(*name).is_none()).count()
    }

    /// Replaces the custom fields of one category.
    pub(crate) fn reschema(&mut self, before: &BTreeSet<(String, Kind)>, after: BTreeSet<(String, Kind)>) {
        remove(&mut self.field_kinds, before);
        add(&mut self.field_kinds, after);
    }

    /// Returns the kinds of value that custom fields of this name have. O(log n + result).
    pub(crate) fn kinds_of_field<'a>(&'a self, name: &'a str) -> impl Iterator<Item = Kind> + 'a {
        let first = (name.to_owned(), Kind::FIRST);
        self.field_kinds
            .range(first..)
            .map(|((of, kind), _)| (of, *kind))
            .take_while(move |(of, _)| *of == name)
            .map(|(_, kind)| kind)
    }
}

/// Moves the entity `key` in an index from its old name to its new name. `None` stands for no entry.
pub(crate) fn rekey<N: Ord, K>(index: &mut BTreeMap<N, K>, key: K, [before, after]: [Option<N>; 2]) {
    if let Some(before) = before {
        index.remove(&before);
    }
    index.extend(after.map(|after| (after, key)));
}

fn add<T: Ord + Clone>(counts: &mut Counts<T>, items: impl IntoIterator<Item = T>) {
    for item in items {
        *counts.get_or_default_cow(item) += 1;
    }
}

fn remove<'a, T: Ord + Clone + 'a>(counts: &mut Counts<T>, items: impl IntoIterator<Item = &'a T>) {
    for item in items {
        match counts.get(item).copied() {
            Some(1) => _ = counts.remove_cow(item),
            Some(count) => _ = counts.insert_cow(item.clone(), count - 1),
            None => {}
        }
    }
}
