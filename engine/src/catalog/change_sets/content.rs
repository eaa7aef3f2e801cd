//! The parts of a change set that grow with its size: its changes, and its writes (docs/adr/0078).

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use bincode::{Decode, Encode};

use super::{Change, Subject, revokes};
use crate::catalog::kinds::{AnyEntity, EntityKind, for_kind};
use crate::catalog::refusal::Refusal;
use crate::catalog::tables::by_key::ByKey;
use crate::catalog::tables::code_list::CodeCounts;
use crate::catalog::tables::table::SharedMap;
use crate::catalog::tenant::{Stored, TenantCatalog};
use crate::catalog::write::audit::differing;
use crate::codec;
use crate::codec::skipped_encoding;
use crate::fields::record::Field;
use crate::keys::Revision;
use crate::limits::CHANGE_PIECE_BYTES;
use crate::model::flow::FlowVersion;
use crate::model::settings::Settings;
use crate::value::Value;

/// The fields that a [`Version`] adds to a flow: the number of its newest published version, and that version's content.
pub(super) const FLOW_VERSION: [&str; 2] = ["publishedVersion", "publishedConfig"];

/// A size that no valid change reaches. A larger one loses its bytes, because no replica might be able to read its log entry.
const CHANGE_BYTES_MAX: usize = 4 << 20;

/// A [`Change`] as bytes, which take about a tenth of its memory.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct EncodedChange(pub(super) Arc<[u8]>);

impl From<&Change> for EncodedChange {
    fn from(change: &Change) -> Self {
        let bytes = codec::encode_in_one_pass(change);
        EncodedChange(if bytes.len() <= CHANGE_BYTES_MAX { bytes } else { Vec::new() }.into())
    }
}

impl EncodedChange {
    /// Returns the change; `None` if it is too large, or exceeds the limits of the codec.
    pub fn decoded(&self) -> Option<Change> {
        codec::decode("a change", &self.0).ok()
    }
}

/// Consecutive changes of a set, as one command carries them.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub struct Piece {
    /// The place of the first change in the set.
    pub(super) offset: u32,
    /// The number of changes in the whole set.
    pub(super) total: u32,
    pub(super) changes: Vec<EncodedChange>,
    basis: Option<Arc<Basis>>,
}

/// The state of the catalog that an import has matched its lines to.
#[derive(Debug, PartialEq, Encode, Decode)]
struct Basis {
    revision: Revision,
    /// The number of the next key of each kind, in the order of [`EntityKind::ALL`].
    next: Vec<u32>,
}

impl From<Vec<EncodedChange>> for Piece {
    fn from(changes: Vec<EncodedChange>) -> Self {
        Piece { offset: 0, total: changes.len() as u32, changes, basis: None }
    }
}

impl From<Vec<Change>> for Piece {
    fn from(changes: Vec<Change>) -> Self {
        changes.iter().map(EncodedChange::from).collect::<Vec<_>>().into()
    }
}

impl Piece {
    /// Records that the changes were computed from `catalog`, so that they are refused if they repeat a later write.
    #[must_use]
    pub fn based_on(self, catalog: &TenantCatalog) -> Self {
        let basis = Basis { revision: catalog.revision(), next: catalog.counters().next };
        Piece { basis: Some(Arc::new(basis)), ..self }
    }

    /// Returns true if the changes were computed from a catalog that lacked `revision`.
    pub(super) fn predates(&self, revision: Revision) -> bool {
        self.basis.as_ref().is_some_and(|basis| basis.revision < revision)
    }

    /// Refuses the changes if a write after their basis has made one of their creations, by name, or deletions.
    pub(super) fn check_basis(&self, live: &TenantCatalog) -> Result<(), Refusal> {
        let Some(basis) = self.basis.as_ref().filter(|_| self.predates(live.revision())) else { return Ok(()) };
        let is_repeated = |change: &EncodedChange| {
            let change = change.decoded()?;
            let kind = EntityKind::parse(&change.kind)?;
            if change.delete {
                let id = change.id?;
                return Some(!live.has_id(kind, &id) && live.is_id_used(kind, &id));
            }

            let name = change.set.as_map()?.get("name")?.as_text()?;
            let first = *basis.next.get(EntityKind::ALL.iter().position(|other| *other == kind)?)?;
            Some(change.create && for_kind!(kind, Body => Body::table(live).is_name_taken_since(name, first)))
        };
        if self.changes.iter().any(|change| is_repeated(change) == Some(true)) { Err(Refusal::Stale) } else { Ok(()) }
    }

    /// Returns the entities that the changes delete by id, each with its `force`.
    pub fn deletions(&self) -> impl Iterator<Item = (Subject, bool)> {
        /// A longer change has a body, so it need not be decoded.
        const DELETION_BYTES_MAX: usize = 192;

        let short = self.changes.iter().filter(|change| change.0.len() <= DELETION_BYTES_MAX);
        let deletions = short.filter_map(EncodedChange::decoded).filter(|change| change.delete);
        deletions
            .filter_map(|change| Some((Subject::Entity(EntityKind::parse(&change.kind)?, change.id?), change.force)))
    }

    /// Returns true if each change only excludes an offer, or revokes a site's tokens or trust.
    pub(super) fn only_revokes(&self) -> bool {
        self.changes.iter().all(|change| {
            let Some(Change { kind, set: Value::Map(patch), .. }) = change.decoded() else { return false };
            !patch.is_empty() && patch.iter().all(|(name, value)| revokes(EntityKind::parse(&kind), name, value))
        })
    }

    /// Keeps the changes that fit into one command, and returns the others as pieces of that size, in order.
    pub fn split(&mut self) -> Vec<Piece> {
        let mut later: Vec<Piece> = Vec::new();
        let mut bytes = 0;
        for (change, offset) in std::mem::take(&mut self.changes).into_iter().zip(self.offset..) {
            if bytes >= CHANGE_PIECE_BYTES {
                later.push(Piece { offset, total: self.total, changes: Vec::new(), basis: self.basis.clone() });
                bytes = 0;
            }
            bytes += change.0.len();
            later.last_mut().unwrap_or(self).changes.push(change);
        }
        later
    }
}

/// A subject at one revision. It shares its memory with the catalog.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(crate) enum Version {
    #[default]
    Absent,
    /// An entity and, for a flow, its newest published version.
    Entity(AnyEntity, Option<Arc<FlowVersion>>),
    Settings(Arc<Settings>, Revision),
    /// A reference row, as an encoded object. It is a copy, because the catalog stores rows without their column names.
    Row(Arc<[u8]>),
}

impl Version {
    pub(super) fn of(tenant: &TenantCatalog, subject: &Subject) -> Self {
        match subject {
            Subject::Settings => Version::Settings(Arc::new(tenant.settings().clone()), tenant.state.settings_revision),
            Subject::Row(schema, key) => {
                let row = tenant.reference_row(schema, key);
                row.map_or(Version::Absent, |row| Version::Row(codec::encode(&row).into()))
            }
            Subject::Entity(kind, id) => {
                let Some(entity) = for_kind!(*kind, Body => Body::table(tenant).by_id(id).map(Body::to_any)) else {
                    return Version::Absent;
                };
                let published =
                    if let AnyEntity::Flow(flow) = &entity { tenant.current_version(flow.key) } else { None };
                Version::Entity(entity, published.cloned())
            }
        }
    }

    pub(super) fn exists(&self) -> bool {
        !matches!(self, Version::Absent)
    }

    pub(super) fn name(&self) -> &str {
        if let Version::Entity(entity, _) = self { entity.name() } else { "" }
    }

    pub(super) fn revision(&self) -> Option<Revision> {
        match self {
            Version::Absent | Version::Row(_) => None,
            Version::Entity(entity, _) => Some(entity.revision()),
            Version::Settings(_, revision) => Some(*revision),
        }
    }

    /// Returns the authored fields as an object; null if the subject does not exist.
    pub(crate) fn fields(&self) -> Value {
        match self {
            Version::Absent => Value::Null,
            Version::Row(bytes) => codec::decode("a row", bytes).unwrap_or_default(),
            Version::Settings(settings, _) => Settings::write(settings),
            Version::Entity(entity, None) => entity.fields(),
            Version::Entity(flow, Some(version)) => {
                let published = [Value::Number(version.number.into()), version.source.clone()];
                flow.fields().merge_patch(&Value::map(FLOW_VERSION.into_iter().zip(published)))
            }
        }
    }

    /// Returns true if both versions have the same [fields](Version::fields).
    pub(super) fn has_same_fields(&self, other: &Version) -> bool {
        match (self, other) {
            (Version::Entity(one, None), Version::Entity(other, None)) => one.has_same_body(other),
            _ => self.exists() == other.exists() && self.fields() == other.fields(),
        }
    }
}

/// The effect of a change set on one subject.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Write {
    /// The written entity or row, or the settings.
    pub subject: Subject,
    /// The places of the changes that name the subject. Empty for a side effect, such as a deletion's dependent.
    pub changes: Vec<u32>,
    pub(crate) old: Version,
    pub(crate) new: Version,
    /// The numbers of a pool's imported and revoked codes, before and after the write.
    pub(super) codes: [CodeCounts; 2],
    /// Until publication, the ids of the active rules that a changed offer must end up with.
    pub(super) rules: BTreeSet<String>,
    /// A warning for each of the subject's counts that restarts or, until publication, may restart.
    pub restarts: Vec<String>,
}

impl Write {
    /// Returns true if the subject exists only after the set.
    pub fn is_creation(&self) -> bool {
        !self.old.exists() && self.new.exists()
    }

    /// Returns true if the subject exists only before the set.
    pub fn is_deletion(&self) -> bool {
        self.old.exists() && !self.new.exists()
    }

    /// Returns false if the set leaves every field as it is.
    pub fn is_change(&self) -> bool {
        self.changes_codes() || !self.old.has_same_fields(&self.new)
    }

    /// Returns the row's key, or the entity's name; after the change, unless it is deleted.
    pub fn name(&self) -> &str {
        let version = if self.new.exists() { &self.new } else { &self.old };
        self.subject.row().unwrap_or(version.name())
    }

    /// Returns the old and the new values of the fields that change. A side is null where the subject does not exist.
    pub fn difference(&self) -> (Value, Value) {
        let [old, new] = self.codes;
        differing(self.with_code_counts(self.old.fields(), old), self.with_code_counts(self.new.fields(), new))
    }

    /// Returns the kind and name of the subject, for a message.
    pub fn describe(&self) -> String {
        self.subject.describe(self.name())
    }
}

/// The changes and writes of a set. Clones share nearly all memory.
#[derive(Clone, Debug, Default)]
pub struct Content {
    pub(crate) changes: ByKey<u32, EncodedChange>,
    pub(crate) writes: ByKey<u32, Arc<Write>>,
    /// The place of each subject in `writes`.
    places: SharedMap<Subject, u32>,
    /// The total size of `changes`.
    pub(super) change_bytes: u64,
}

impl PartialEq for Content {
    fn eq(&self, other: &Self) -> bool {
        self.changes.values().eq(other.changes.values()) && self.writes().eq(other.writes())
    }
}

impl Content {
    /// Returns the number of changes.
    pub fn change_count(&self) -> u32 {
        self.changes.len() as u32
    }

    /// Returns the change at `place`, with the id of its entity. A change of an existing entity has that entity's revision.
    pub fn change(&self, place: u32) -> Option<Change> {
        self.changes.get(place)?.decoded()
    }

    /// Returns the number of writes.
    pub fn write_count(&self) -> u32 {
        self.writes.len() as u32
    }

    /// Returns one write for each affected subject, in the order in which the changes first reached them.
    pub fn writes(&self) -> impl DoubleEndedIterator<Item = &Write> {
        self.writes.values().map(|write| &**write)
    }

    /// Returns the write of `subject`. O(log writes).
    pub fn write(&self, subject: &Subject) -> Option<&Write> {
        self.writes.get(*self.places.get(subject)?).map(|write| &**write)
    }

    /// Returns the writes of one entity kind. O(log writes + result).
    pub fn writes_of(&self, kind: EntityKind) -> impl Iterator<Item = &Write> {
        let following = self.places.range(Subject::Entity(kind, String::new())..);
        let of_kind = following.take_while(move |(subject, _)| subject.kind() == Some(kind));
        of_kind.filter_map(|(_, place)| self.writes.get(*place).map(|write| &**write))
    }

    /// Returns the writes of this set and of `other`, for each subject that both write. O(smaller set · log larger set).
    pub(super) fn overlap<'a>(&'a self, other: &'a Content) -> impl Iterator<Item = (&'a Write, &'a Write)> {
        let smaller = if self.writes.len() < other.writes.len() { self } else { other };
        smaller.writes().filter_map(|write| Some((self.write(&write.subject)?, other.write(&write.subject)?)))
    }

    pub(crate) fn push_change(&mut self, change: EncodedChange) {
        self.put_change(self.change_count(), change);
    }

    /// Adds or replaces the change at `place`.
    pub(super) fn put_change(&mut self, place: u32, change: EncodedChange) {
        self.change_bytes += change.0.len() as u64;
        if let Some(replaced) = self.changes.insert(place, change) {
            self.change_bytes -= replaced.0.len() as u64;
        }
    }

    /// Adds a write, or replaces the write of the same subject.
    pub(crate) fn put_write(&mut self, write: Arc<Write>) {
        let next = self.write_count();
        let place = *self.places.get_or_insert_cow(write.subject.clone(), || next);
        self.writes.insert(place, write);
    }
}

/// A part of a value that is too large for the value's record. Encoding skips it, and `stored` writes it as separate records.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Separate<T>(pub(crate) T);

impl<T> Deref for Separate<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

impl<T> DerefMut for Separate<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.0
    }
}

skipped_encoding!(Separate);
