//! Encodes and decodes the catalog as a stream of small records.

use std::collections::BTreeMap;
use std::iter::once;
use std::sync::Arc;

use bincode::{Decode, Encode};

use crate::catalog::Catalog;
use crate::catalog::caps::CapDefinition;
use crate::catalog::change_sets::{ChangeSet, Content, EncodedChange, Run, Transaction, Write};
use crate::catalog::derived::derive;
use crate::catalog::kinds::{AnyEntity, EntityKind, for_kind};
use crate::catalog::tables::code_list::CodeRun;
use crate::catalog::tables::history::{Before, Replaced};
use crate::catalog::tables::reference::{ReferenceRow, ReferenceTable};
use crate::catalog::tables::table::Table;
use crate::catalog::tables::trail::{Trail, TrailEntry};
use crate::catalog::tenant::{Stored, TenantCatalog, TenantState};
use crate::catalog::write::codes::StagedCodes;
use crate::catalog::write::model_files::{FilePiece, restore};
use crate::catalog::write::restarts::DroppedCount;
use crate::codec::{self, DecodeError};
use crate::keys::{FlowKey, OfferKey, PoolKey, SchemaKey, TenantId};
use crate::limits::{IDS_PER_RECORD, PIECE_BYTES};
use crate::model::flow::FlowVersion;
use crate::time::Timestamp;

/// One record of a stored catalog. Each tenant starts with `Tenant`; the other records follow in the order below.
#[derive(Debug, Encode, Decode)]
enum Record {
    Tenant(TenantId, Box<TenantState>),
    /// A batch of the counters that keep category ids unique, by slug.
    Slugs(Vec<(String, u32)>),
    /// Starts the table of one entity kind, and holds its next key.
    Table(EntityKind, u32),
    /// A batch of keys and ids of deleted entities.
    Retired(EntityKind, Vec<(u32, String)>),
    Entity(AnyEntity),
    /// The caps of an offer that has caps.
    Caps(OfferKey, Arc<[CapDefinition]>),
    /// A published version of a flow. Versions come oldest first.
    Version(FlowKey, Arc<FlowVersion>),
    /// A batch of rows of a reference schema, sorted by key.
    Rows(SchemaKey, Vec<ReferenceRow>),
    /// A change set, after its changes and writes.
    ChangeSet(Arc<ChangeSet>),
    /// A piece of a model file, after the file's hash and the time of its last use.
    ModelFile(String, Timestamp, FilePiece),
    /// A run of a pool's imported codes or revocations.
    Codes(PoolKey, CodeRun),
    /// The number of audit entries ever written, and the hash of the last one.
    Trail(u64, [u8; 32]),
    /// A retained audit entry. Entries come oldest first.
    TrailEntry(Arc<TrailEntry>),
    /// Starts a step of the history.
    Step(Before),
    /// A value that the preceding step replaced.
    Replaced(Replaced),
    /// The id and kind number of a deleted entity that cannot return.
    FinalId(String, u32),
    /// A change of the next change set or run.
    Change(EncodedChange),
    /// A write of the next change set or run.
    Write(Arc<Write>),
    /// Marks the preceding tenant as a copy that belongs to the next run.
    Copy,
    /// A run of the next transaction, after its two copies, its changes and its writes.
    Run(Box<Run>),
    /// An open transaction, after its tenant and its runs.
    Transaction(TenantId, Arc<Transaction>),
    /// A run of staged codes, after the hash and the state of their list. These records follow `Codes`.
    StagedCodes(String, StagedCodes, CodeRun),
    /// A reserved key and its id. These records follow `Retired`.
    Reserved(EntityKind, u32, String),
    /// An id, and the hashes of its former names. These records follow `FinalId`.
    Renames(EntityKind, String, Vec<u64>),
    /// The subject of a removed cap or metric. These records follow `Renames`.
    DroppedCount(DroppedCount),
    /// The hash of an address, and the ids of its last channels.
    LastChannels(u64, Vec<String>),
}

impl Catalog {
    /// Encodes the catalog as records, each far below [`codec::MAX_ENCODED_BYTES`]. Equal catalogs give equal records.
    pub fn records(&self) -> impl Iterator<Item = Vec<u8>> {
        self.tenants
            .iter()
            .flat_map(|(id, tenant)| records_of(id, tenant).chain(transaction_records(id, tenant)))
            .map(|record| codec::encode_stored("catalog record", &record))
    }

    /// Decodes a catalog from the output of [`Catalog::records`].
    ///
    /// # Errors
    /// Fails if a record is corrupt, missing or out of order. Never panics on corrupt bytes.
    pub fn from_records<B: AsRef<[u8]>>(records: impl IntoIterator<Item = B>) -> Result<Self, DecodeError> {
        let mut builder = Builder::default();
        for bytes in records {
            let record = codec::decode("catalog record", bytes.as_ref())?;
            builder.add(record).map_err(broken)?;
        }
        builder.finish().map_err(broken)
    }

    /// Returns a hash of the whole catalog. Replicas at the same revision have the same hash. O(size).
    pub fn hash(&self) -> u64 {
        let mut hash = xxhash_rust::xxh3::Xxh3::new();
        for record in self.records() {
            hash.update(&(record.len() as u64).to_le_bytes());
            hash.update(&record);
        }
        hash.digest()
    }
}

fn broken(reason: String) -> DecodeError {
    DecodeError::new("catalog", reason)
}

fn records_of<'a>(id: &TenantId, tenant: &'a TenantCatalog) -> Records<'a> {
    // Slugs accumulate without bound, so they are stored in batches and not in the tenant's record.
    let mut state = tenant.state.clone();
    let slugs: Vec<(String, u32)> = std::mem::take(&mut state.category_slugs).into_iter().collect();
    let slugs: Vec<Record> = slugs.chunks(IDS_PER_RECORD).map(|slugs| Record::Slugs(slugs.to_vec())).collect();

    let renames =
        tenant.renames.by_id.into_iter().map(|((kind, id), hashes)| Record::Renames(*kind, id.clone(), hashes.clone()));
    let caps =
        tenant.offers.iter().filter_map(|row| Some(Record::Caps(row.key, Arc::clone(tenant.caps.get(row.key)?))));
    let versions = tenant
        .flow_versions
        .iter()
        .flat_map(|(key, versions)| versions.iter().map(|version| Record::Version(*key, Arc::clone(version))));
    let files = tenant
        .model_files
        .iter()
        .flat_map(|(hash, file)| file.pieces().map(move |piece| Record::ModelFile(hash.clone(), file.used_at, piece)));
    let lists = tenant.code_lists.iter();
    let codes = lists.flat_map(|(pool, list)| list.runs().into_iter().map(|run| Record::Codes(*pool, run)));
    let staged = tenant.staged_codes.iter().flat_map(|(hash, staged)| {
        staged.list.runs().into_iter().map(move |run| Record::StagedCodes(hash.clone(), staged.clone(), run))
    });
    let history = tenant.history.steps().flat_map(|step| {
        once(Record::Step(step.before.clone())).chain(step.replaced.iter().cloned().map(Record::Replaced))
    });

    let records = once(Record::Tenant(id.clone(), Box::new(state)))
        .chain(slugs)
        .chain(EntityKind::ALL.iter().flat_map(|kind| table_records(tenant, *kind)))
        .chain(tenant.final_ids.into_iter().map(|(id, kind)| Record::FinalId(id.clone(), *kind)))
        .chain(renames)
        .chain(tenant.dropped_counts.into_iter().cloned().map(Record::DroppedCount))
        .chain(tenant.last_channels.into_iter().map(|(hash, channels)| Record::LastChannels(*hash, channels.clone())))
        .chain(caps)
        .chain(versions)
        .chain(tenant.reference.iter().flat_map(|(schema, table)| rows_of(*schema, table)))
        .chain(tenant.change_sets().flat_map(|set| content_records(&set.content, Record::ChangeSet(Arc::clone(set)))))
        .chain(files)
        .chain(codes)
        .chain(staged)
        .chain(once(Record::Trail(tenant.trail.count, tenant.trail.head)))
        .chain(tenant.trail.after(0).map(Record::TrailEntry))
        .chain(history);
    Box::new(records)
}

/// Returns the records of a set's or a run's content, followed by its `owner`.
fn content_records(content: &Content, owner: Record) -> Records<'_> {
    let changes = content.changes.values().cloned().map(Record::Change);
    let writes = content.writes.values().cloned().map(Record::Write);
    Box::new(changes.chain(writes).chain(once(owner)))
}

fn transaction_records<'a>(id: &TenantId, tenant: &'a TenantCatalog) -> Records<'a> {
    let mut parts: Vec<Records<'a>> = Vec::new();
    for transaction in &tenant.transactions {
        for run in transaction.runs.iter() {
            for copy in [&**run.base, &*run.copy] {
                parts.push(records_of(id, copy));
                parts.push(Box::new(once(Record::Copy)));
            }
            parts.push(content_records(&run.content, Record::Run(Box::new(run.clone()))));
        }
        parts.push(Box::new(once(Record::Transaction(id.clone(), Arc::clone(transaction)))));
    }
    Box::new(parts.into_iter().flatten())
}

/// A stream of records whose type is the same for all entity kinds.
type Records<'a> = Box<dyn Iterator<Item = Record> + Send + 'a>;

/// Returns the records of the table of one entity kind.
fn table_records(tenant: &TenantCatalog, kind: EntityKind) -> Records<'_> {
    let (next, retired) = for_kind!(kind, Body => Body::table(tenant).memory());
    let retired: Vec<_> = retired.into_iter().map(|(key, id)| (*key, id.clone())).collect();
    let retired: Vec<_> = retired.chunks(IDS_PER_RECORD).map(|ids| Record::Retired(kind, ids.to_vec())).collect();
    let reserved = for_kind!(kind, Body => Body::table(tenant).reserved());
    let reserved: Vec<_> = reserved.into_iter().map(|(key, id)| Record::Reserved(kind, *key, id.clone())).collect();
    let entities = for_kind!(kind, Body => entity_records::<Body>(tenant));
    Box::new(once(Record::Table(kind, next)).chain(retired).chain(reserved).chain(entities))
}

fn entity_records<T: Stored>(tenant: &TenantCatalog) -> Records<'_> {
    Box::new(T::table(tenant).iter().map(|row| Record::Entity(T::to_any(row))))
}

/// Splits the rows of a reference schema into records of about `PIECE_BYTES` each.
fn rows_of(schema: SchemaKey, table: &ReferenceTable) -> impl Iterator<Item = Record> + '_ {
    let mut rows = table.iter().peekable();
    std::iter::from_fn(move || {
        let mut piece = Vec::new();
        let mut bytes = 0;
        while bytes < PIECE_BYTES
            && let Some(row) = rows.next()
        {
            bytes += codec::decoded_size(row);
            piece.push(ReferenceRow::clone(row));
        }
        (!piece.is_empty()).then_some(Record::Rows(schema, piece))
    })
}

/// A tenant whose records are still being read.
#[derive(Default)]
struct Pending {
    tenant: TenantCatalog,
    tables: BTreeMap<EntityKind, PendingTable>,
    reference: BTreeMap<SchemaKey, Vec<ReferenceRow>>,
}

/// The records of one entity kind that were read so far.
#[derive(Default)]
struct PendingTable {
    next: u32,
    retired: BTreeMap<u32, String>,
    reserved: Vec<(u32, String)>,
    entities: Vec<AnyEntity>,
}

#[derive(Default)]
struct Builder {
    catalog: Catalog,
    current: Option<(TenantId, Pending)>,
    /// The parts whose owner's record is still to come.
    content: Content,
    copies: Vec<TenantCatalog>,
    runs: Vec<Run>,
}

impl Builder {
    fn add(&mut self, record: Record) -> Result<(), String> {
        let is_in_history = self.tenant().is_ok_and(|tenant| tenant.history.steps().next().is_some());
        if is_in_history && !matches!(record, Record::Tenant(..) | Record::Copy | Record::Step(_) | Record::Replaced(_))
        {
            return Err("a record comes after its tenant's history".to_owned());
        }

        match record {
            Record::Tenant(id, state) => {
                self.close()?;
                let tenant = TenantCatalog { state: *state, ..TenantCatalog::default() };
                self.current = Some((id, Pending { tenant, ..Pending::default() }));
            }
            Record::Slugs(slugs) => self.tenant()?.state.category_slugs.extend(slugs),
            Record::Table(kind, next) => {
                if self.pending()?.tables.insert(kind, PendingTable { next, ..PendingTable::default() }).is_some() {
                    return Err("a table is stored twice".to_owned());
                }
            }
            Record::Retired(kind, ids) => self.table(kind)?.retired.extend(ids),
            Record::Reserved(kind, key, id) => self.table(kind)?.reserved.push((key, id)),
            Record::Entity(entity) => self.table(entity.kind())?.entities.push(entity),
            Record::Caps(offer, caps) => drop(self.tenant()?.caps.insert(offer, caps)),
            Record::Version(flow, version) => self.tenant()?.flow_versions.entry(flow).or_default().push(version),
            Record::Rows(schema, rows) => self.pending()?.reference.entry(schema).or_default().extend(rows),
            Record::FinalId(id, kind) => _ = self.tenant()?.final_ids.insert_cow((id, kind)),
            Record::Renames(kind, id, hashes) => self.tenant()?.renames.set(kind, &id, hashes),
            Record::DroppedCount(count) => _ = self.tenant()?.dropped_counts.insert_cow(count),
            Record::LastChannels(hash, channels) => _ = self.tenant()?.last_channels.insert_cow(hash, channels),
            Record::Change(change) => self.content.push_change(change),
            Record::Write(write) => self.content.put_write(write),
            Record::ChangeSet(mut set) => {
                *Arc::make_mut(&mut set).content = std::mem::take(&mut self.content);
                self.tenant()?.insert_change_set(set);
            }
            Record::Copy => {
                let (_, pending) = self.current.take().ok_or("a copy has no tenant")?;
                self.copies.push(pending.build()?);
            }
            Record::Run(mut run) => {
                let (copy, base) = self.copies.pop().zip(self.copies.pop()).ok_or("a run lacks its copies")?;
                *run.base = Arc::new(base);
                *run.copy = copy;
                *run.content = std::mem::take(&mut self.content);
                self.runs.push(*run);
            }
            Record::Transaction(id, mut transaction) => {
                let tenant = self.catalog.tenants.get_mut(&id).filter(|_| !self.runs.is_empty());
                *Arc::make_mut(&mut transaction).runs = std::mem::take(&mut self.runs);
                tenant.ok_or("a transaction lacks its tenant or its run")?.transactions.push(transaction);
            }
            Record::ModelFile(hash, at, piece) => restore(&mut self.tenant()?.model_files, &hash, &piece, at)?,
            Record::Codes(pool, run) => {
                Arc::make_mut(self.tenant()?.code_lists.entry(pool).or_default()).push(run);
            }
            Record::StagedCodes(hash, staged, run) => {
                Arc::make_mut(&mut self.tenant()?.staged_codes.entry(hash).or_insert(staged).list.0).push(run);
            }
            Record::Trail(count, head) => self.tenant()?.trail = Trail::resumed(count, head),
            Record::TrailEntry(entry) => self.tenant()?.trail.restore(&entry),
            Record::Step(before) => self.tenant()?.history.begin(before),
            Record::Replaced(value) => {
                self.tenant()?.history.add(value).ok_or("a history value comes before its history entry")?
            }
        }

        Ok(())
    }

    fn pending(&mut self) -> Result<&mut Pending, &'static str> {
        self.current.as_mut().map(|(_, pending)| pending).ok_or("a record comes before its tenant")
    }

    fn tenant(&mut self) -> Result<&mut TenantCatalog, &'static str> {
        Ok(&mut self.pending()?.tenant)
    }

    fn table(&mut self, kind: EntityKind) -> Result<&mut PendingTable, &'static str> {
        self.pending()?.tables.get_mut(&kind).ok_or("a record comes before its table")
    }

    fn close(&mut self) -> Result<(), String> {
        let Some((id, pending)) = self.current.take() else { return Ok(()) };
        let tenant = pending.build()?;
        match self.catalog.tenants.insert(id, tenant) {
            None => Ok(()),
            Some(_) => Err("a tenant is stored twice".to_owned()),
        }
    }

    fn finish(mut self) -> Result<Catalog, String> {
        self.close()?;
        if !self.copies.is_empty() || !self.runs.is_empty() || self.content != Content::default() {
            return Err("the last change set or transaction is incomplete".to_owned());
        }
        Ok(self.catalog)
    }
}

impl Pending {
    fn build(mut self) -> Result<TenantCatalog, String> {
        let mut tenant = self.tenant;
        for kind in EntityKind::ALL {
            let table = self.tables.remove(kind).ok_or_else(|| format!("the table of {} is missing", kind.as_str()))?;
            for_kind!(*kind, Body => *Body::table_mut(&mut tenant) = table.build::<Body>()?);
        }
        for (schema, rows) in self.reference {
            let body = tenant.schemas.get(schema).map(|schema| &schema.body);
            let key = body.and_then(|schema| schema.fields.iter().position(|field| field.is_unique));
            let mut table = ReferenceTable::new(key.ok_or("reference rows belong to an unknown schema")?);
            let count = rows.len();
            rows.into_iter().for_each(|row| table.put(row));
            if table.len() != count {
                return Err("a reference row has a missing or duplicate key".to_owned());
            }
            tenant.reference.insert(schema, table);
        }
        derive(&mut tenant)?;
        Ok(tenant)
    }
}

impl PendingTable {
    fn build<T: Stored>(self) -> Result<Table<T::Key, T>, String> {
        let mut rows = Vec::with_capacity(self.entities.len());
        for entity in &self.entities {
            if let Some(row) = T::from_any(entity) {
                rows.push(row);
            }
        }

        let mut table = Table::rebuild(rows, self.next, self.retired, T::name)?;
        for (number, id) in &self.reserved {
            table.reserve(*number, id);
        }
        Ok(table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::offer::Offer;

    #[test]
    #[ignore = "slow: ops/test-long runs it"]
    fn every_id_that_ever_was_fits_records() {
        let mut catalog = Catalog::new();
        let mut tenant = TenantCatalog::default();
        let ids = (0..200_000).map(|number| (number, format!("offer_{number:0>122}"))).collect();
        tenant.offers = Table::rebuild(Vec::new(), 200_000, ids, Offer::name).unwrap();
        tenant.state.category_slugs = (0..100_000).map(|number| (format!("{number:0>255}"), 7)).collect();
        catalog.tenants.insert(TenantId::new("acme"), tenant);

        let records: Vec<Vec<u8>> = catalog.records().collect();
        let restored = Catalog::from_records(&records).unwrap();
        assert!(restored.records().eq(records));
        let restored = restored.tenant(&TenantId::new("acme")).unwrap();
        assert_eq!(restored.offers.memory(), catalog.tenants[&TenantId::new("acme")].offers.memory());
        assert_eq!(restored.state.category_slugs.len(), 100_000);
    }
}
