//! A shard as bytes: a header, then pieces of bounded size. The same state always gives the same pieces.

use std::collections::BTreeMap;
use std::sync::Arc;

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::EncodeError;
use bincode::{Decode, Encode};
use xxhash_rust::xxh3::Xxh3;

use crate::budget::escrow::EscrowAccount;
use crate::budget::message::AccountId;
use crate::codec::{DecodeError, decode, encode_stored};
use crate::keys::{CapKey, Revision, TenantId};
use crate::level::Level;
use crate::limits::PIECE_BYTES;
use crate::profile::apply::merging::{Known, Merges};
use crate::profile::state::Profile;
use crate::profile::state::metrics::{Metrics, Series};
use crate::profile::store::key_table::{KeyKind, StoredKeys};
use crate::profile::store::shard::{CHUNKS, Entry, ShardState, Tenant};
use crate::profile::tallies::counts::Counts;
use crate::profile::tallies::departed::Cell;
use crate::profile::tallies::evidence::{Evidence, Head, Period};
use crate::profile::tallies::experiment_tally::PhaseTally;
use crate::profile::tallies::experiments::{Experiments, Participation};
use crate::time::Timestamp;

/// One piece of an encoded shard.
#[derive(Debug, Encode, Decode)]
enum StoredPiece {
    /// First version of the format.
    V1(PieceV1),
}

/// Pieces in the order they are written.
#[derive(Debug, Encode, Decode)]
enum PieceV1 {
    Header {
        log_time: Timestamp,
        fence: Revision,
    },
    /// With the head of its evidence. What follows names it by its number: tenants are numbered as they come.
    Tenant {
        id: TenantId,
        evidence: Head,
    },
    /// More of its names, in symbol order.
    Names {
        tenant: u32,
        names: Vec<Arc<str>>,
    },
    /// A part of the evidence of one period.
    Evidence {
        tenant: u32,
        period: Period,
        part: Counts,
    },
    Accounts(Vec<(AccountId, EscrowAccount)>),
    Closed(Vec<((u32, CapKey), u32)>),
    /// Tenant's number, customer, profile.
    Profiles(Vec<(u32, Box<str>, Profile)>),
    /// Without it the bytes were cut short.
    End {
        profiles: u64,
    },
    /// Number of times the shard was restarted in a new generation. Follows the header; absent if 0.
    Generation(u64),
    /// Right after the header, where it is not the first.
    Level(Level),
    /// The metric counts of profiles that follow this piece: tenant's number, customer, series. Present only if there are any.
    Metrics(Vec<(u32, Box<str>, Vec<Series>)>),
    /// The same of experiments.
    Experiments(Vec<(u32, Box<str>, Vec<Participation>)>),
    /// The same of merges.
    Merges(Vec<(u32, Box<str>, Known)>),
    /// More of a key table.
    Keys {
        tenant: u32,
        kind: KeyKind,
        parts: Vec<StoredKeys>,
    },
    /// The experiment results of dropped visitors.
    Departed {
        tenant: u32,
        sums: Vec<(Cell, PhaseTally)>,
    },
}

/// The reason why pieces cannot be restored to a shard.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// A piece could not be read.
    #[error(transparent)]
    Piece(#[from] DecodeError),
    /// Pieces are missing, doubled or contradict each other.
    #[error("stored shard is not whole: {0}")]
    Broken(&'static str),
}

impl ShardState {
    /// The state in pieces of about [`PIECE_BYTES`], to be written and read in order. Works on a clone while the state
    /// moves on; one chunk is in memory at a time.
    pub fn encode_chunks(&self) -> impl Iterator<Item = Vec<u8>> + '_ {
        let header = PieceV1::Header { log_time: self.log_time, fence: self.fence };
        let tenants = self.tenants.iter().zip(0..).flat_map(|(tenant, number)| pieces_of(tenant, number));
        let accounts: Vec<(AccountId, EscrowAccount)> =
            self.accounts().map(|(id, account)| (id, account.clone())).collect();
        let accounts = accounts.chunks(ITEMS_PER_PIECE).map(<[_]>::to_vec).map(PieceV1::Accounts).collect::<Vec<_>>();
        let closed: Vec<((u32, CapKey), u32)> =
            self.escrow.closed_below.iter().map(|(cap, ordinal)| (*cap, *ordinal)).collect();
        let closed = closed.chunks(ITEMS_PER_PIECE).map(<[_]>::to_vec).map(PieceV1::Closed).collect::<Vec<_>>();
        let generation = (self.generation > 0).then_some(PieceV1::Generation(self.generation));
        let level = (self.level > Level::FIRST).then_some(PieceV1::Level(self.level));
        let head = std::iter::once(header).chain(generation).chain(level).chain(tenants).chain(accounts).chain(closed);
        let profiles = (0..CHUNKS).flat_map(|chunk| self.encode_profiles(chunk));
        let end = std::iter::once(PieceV1::End { profiles: self.profile_count() });
        head.map(write).chain(profiles).chain(end.map(write))
    }

    /// The state that was encoded into these pieces.
    ///
    /// # Errors
    /// If a piece cannot be read, is of an unknown version, or one is missing. Never panics on corrupt bytes.
    pub fn decode_chunks<B: AsRef<[u8]>>(pieces: impl IntoIterator<Item = B>) -> Result<Self, RestoreError> {
        let mut state = ShardState::new();
        let mut pieces = pieces.into_iter();
        let first = pieces.next().ok_or(RestoreError::Broken("no header"))?;
        let PieceV1::Header { log_time, fence } = read(first.as_ref())? else {
            return Err(RestoreError::Broken("does not start with a header"));
        };
        (state.log_time, state.fence) = (log_time, fence);
        let mut ended = false;
        let mut measured = BTreeMap::new();
        let mut tried = BTreeMap::new();
        let mut merged = BTreeMap::new();
        for piece in pieces {
            if ended {
                return Err(RestoreError::Broken("goes on after its end"));
            }
            match read(piece.as_ref())? {
                PieceV1::Header { .. } => return Err(RestoreError::Broken("two headers")),
                PieceV1::Generation(generation) => {
                    if state.generation > 0 || generation == 0 || !state.tenants.is_empty() {
                        return Err(RestoreError::Broken("its generation stands where none does"));
                    }
                    state.generation = generation;
                }
                PieceV1::Level(level) => state.level = level,
                PieceV1::Tenant { id, evidence } => {
                    let before = state.tenants.len();
                    let number = state.number_of(&id) as usize;
                    if number != before {
                        return Err(RestoreError::Broken("a tenant twice"));
                    }
                    state.tenants[number].evidence = Arc::new(Evidence::of_head(evidence));
                }
                PieceV1::Names { tenant, names } => {
                    let symbols = Arc::make_mut(&mut state.restored(tenant)?.symbols);
                    for name in names {
                        if symbols.find(&name).is_some() {
                            return Err(RestoreError::Broken("a name twice"));
                        }
                        symbols.push(name);
                    }
                }
                PieceV1::Keys { tenant, kind, parts } => {
                    let table = Arc::make_mut(&mut state.restored(tenant)?.keys[kind as usize]);
                    if !parts.into_iter().all(|part| table.restore(part)) {
                        return Err(RestoreError::Broken("keys out of order"));
                    }
                }
                PieceV1::Evidence { tenant, period, part } => {
                    Arc::make_mut(&mut state.restored(tenant)?.evidence).restore(period, &part);
                }
                PieceV1::Departed { tenant, sums } => {
                    let departed = &mut state.restored(tenant)?.departed.0;
                    sums.into_iter().for_each(|(cell, tally)| _ = departed.insert_cow(cell, tally));
                }
                PieceV1::Accounts(accounts) => {
                    for (id, account) in accounts {
                        if !account.is_sound() {
                            return Err(RestoreError::Broken("an account spent more than it was granted"));
                        }
                        Arc::make_mut(&mut state.escrow).put(id, account);
                    }
                }
                PieceV1::Closed(closed) => Arc::make_mut(&mut state.escrow).closed_below.extend(closed),
                PieceV1::Profiles(profiles) => {
                    for (tenant, customer, mut profile) in profiles {
                        let known = state.tenants.get(tenant as usize).map(|tenant| tenant.symbols.names());
                        let names = known.ok_or(RestoreError::Broken("a profile of an unknown tenant"))?;
                        if profile.is_empty()
                            || profile
                                .symbols()
                                .any(|symbol| names.get(symbol.0 as usize).is_none_or(|name| name.is_empty()))
                        {
                            return Err(RestoreError::Broken("a profile names what has no name"));
                        }
                        if let Some(metrics) = measured.remove(&(tenant, customer.clone())) {
                            profile.interactions.get_or_insert_default().metrics = metrics;
                        }
                        if let Some(experiments) = tried.remove(&(tenant, customer.clone())) {
                            profile.interactions.get_or_insert_default().experiments = experiments;
                        }
                        if let Some(merges) = merged.remove(&(tenant, customer.clone())) {
                            profile.interactions.get_or_insert_default().merges = merges;
                        }
                        profile.tidy();
                        state.put_entry(tenant, &customer, profile);
                    }
                }
                PieceV1::Metrics(of) => {
                    for (tenant, customer, series) in of {
                        let metrics = Metrics::restored(series);
                        let metrics = metrics.ok_or(RestoreError::Broken("series that no metric counted"))?;
                        if measured.insert((tenant, customer), metrics).is_some() {
                            return Err(RestoreError::Broken("a profile's metrics twice"));
                        }
                    }
                }
                PieceV1::Experiments(of) => {
                    for (tenant, customer, participations) in of {
                        let experiments = Experiments::restored(participations);
                        let experiments =
                            experiments.ok_or(RestoreError::Broken("a part in an experiment that none can have"))?;
                        if tried.insert((tenant, customer), experiments).is_some() {
                            return Err(RestoreError::Broken("a profile's experiments twice"));
                        }
                    }
                }
                PieceV1::Merges(of) => {
                    for (tenant, customer, known) in of {
                        let merges = Merges::restored(known);
                        let merges = merges.ok_or(RestoreError::Broken("merges that contradict each other"))?;
                        if merged.insert((tenant, customer), merges).is_some() {
                            return Err(RestoreError::Broken("a profile's merges twice"));
                        }
                    }
                }
                PieceV1::End { profiles } => {
                    if !merged.is_empty() {
                        return Err(RestoreError::Broken("merges of a profile that is missing"));
                    }
                    if !tried.is_empty() {
                        return Err(RestoreError::Broken("experiments of a profile that is missing"));
                    }
                    if !measured.is_empty() {
                        return Err(RestoreError::Broken("metrics of a profile that is missing"));
                    }
                    if profiles != state.profile_count() {
                        return Err(RestoreError::Broken("profiles are missing"));
                    }
                    ended = true;
                }
            }
        }
        if !ended {
            return Err(RestoreError::Broken("ends early"));
        }
        state.shrink();
        state.find_keys_due();
        Ok(state)
    }

    /// Hash of the encoded state: replicas at the same position agree on it.
    pub fn hash(&self) -> u64 {
        let mut hasher = Xxh3::new();
        for piece in self.encode_chunks() {
            hasher.update(&piece);
        }
        hasher.digest()
    }

    fn restored(&mut self, tenant: u32) -> Result<&mut Tenant, RestoreError> {
        self.tenants.get_mut(tenant as usize).ok_or(RestoreError::Broken("a piece of an unknown tenant"))
    }

    fn encode_profiles(&self, chunk: usize) -> Vec<Vec<u8>> {
        let entries = self.sorted_chunk(chunk);
        let mut pieces = encode_metrics(&entries);
        pieces.extend(encode_experiments(&entries));
        pieces.extend(encode_merges(&entries));
        let mut open = Vec::new();
        let mut bytes = 0;
        for entry in entries {
            let size = size_of::<(u32, Box<str>, Profile)>() + entry.customer.len() + entry.profile.weight();
            if bytes + size > PIECE_BYTES && !open.is_empty() {
                pieces.push(write(PieceV1::Profiles(std::mem::take(&mut open))));
                bytes = 0;
            }
            bytes += size;
            open.push((entry.tenant, entry.customer.clone(), entry.profile.clone()));
        }
        if !open.is_empty() {
            pieces.push(write(PieceV1::Profiles(open)));
        }
        pieces
    }
}

/// Encodes the metric counts of these profiles.
fn encode_metrics(entries: &[&Entry]) -> Vec<Vec<u8>> {
    let mut pieces = Vec::new();
    let mut open = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        let Some(metrics) = entry.profile.metrics().filter(|metrics| !metrics.series().is_empty()) else { continue };
        let size = size_of::<(u32, Box<str>, Vec<Series>)>() + entry.customer.len() + metrics.weight();
        if bytes + size > PIECE_BYTES && !open.is_empty() {
            pieces.push(write(PieceV1::Metrics(std::mem::take(&mut open))));
            bytes = 0;
        }
        bytes += size;
        open.push((entry.tenant, entry.customer.clone(), metrics.series().to_vec()));
    }
    if !open.is_empty() {
        pieces.push(write(PieceV1::Metrics(open)));
    }
    pieces
}

/// Encodes these customers' enrollments and outcomes in experiments.
fn encode_experiments(entries: &[&Entry]) -> Vec<Vec<u8>> {
    let mut pieces = Vec::new();
    let mut open = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        let Some(experiments) = entry.profile.experiments().filter(|of| !of.participations().is_empty()) else {
            continue;
        };
        let size = size_of::<(u32, Box<str>, Vec<Participation>)>() + entry.customer.len() + experiments.weight();
        if bytes + size > PIECE_BYTES && !open.is_empty() {
            pieces.push(write(PieceV1::Experiments(std::mem::take(&mut open))));
            bytes = 0;
        }
        bytes += size;
        open.push((entry.tenant, entry.customer.clone(), experiments.participations().to_vec()));
    }
    if !open.is_empty() {
        pieces.push(write(PieceV1::Experiments(open)));
    }
    pieces
}

/// Encodes the merge state of these profiles.
fn encode_merges(entries: &[&Entry]) -> Vec<Vec<u8>> {
    let mut pieces = Vec::new();
    let mut open = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        let Some((merges, known)) = entry.profile.merges().and_then(|merges| Some((merges, merges.known()?))) else {
            continue;
        };
        let size = size_of::<(u32, Box<str>, Known)>() + entry.customer.len() + merges.weight();
        if bytes + size > PIECE_BYTES && !open.is_empty() {
            pieces.push(write(PieceV1::Merges(std::mem::take(&mut open))));
            bytes = 0;
        }
        bytes += size;
        open.push((entry.tenant, entry.customer.clone(), known.clone()));
    }
    if !open.is_empty() {
        pieces.push(write(PieceV1::Merges(open)));
    }
    pieces
}

/// Accounts, counters and the like.
const ITEMS_PER_PIECE: usize = 4_096;

fn pieces_of(tenant: &Tenant, number: u32) -> impl Iterator<Item = PieceV1> {
    let (evidence, parts) = tenant.evidence.stored(ITEMS_PER_PIECE);
    let mut pieces = vec![PieceV1::Tenant { id: tenant.id.clone(), evidence }];
    let mut names = Vec::new();
    let mut bytes = 0;
    for name in tenant.symbols.names() {
        let size = size_of_val(name) + name.len();
        if bytes + size > PIECE_BYTES {
            pieces.push(PieceV1::Names { tenant: number, names: std::mem::take(&mut names) });
            bytes = 0;
        }
        bytes += size;
        names.push(Arc::clone(name));
    }
    if !names.is_empty() {
        pieces.push(PieceV1::Names { tenant: number, names });
    }
    let parts = parts.map(move |(period, part)| PieceV1::Evidence { tenant: number, period, part });
    let departed: Vec<_> = tenant.departed.0.into_iter().map(|(cell, tally)| (*cell, *tally)).collect();
    pieces
        .extend(departed.chunks(ITEMS_PER_PIECE).map(|sums| PieceV1::Departed { tenant: number, sums: sums.to_vec() }));
    let keys = KeyKind::ALL.into_iter().flat_map(move |kind| {
        tenant.keys[kind as usize].stored().map(move |parts| PieceV1::Keys { tenant: number, kind, parts })
    });
    pieces.into_iter().chain(parts).chain(keys)
}

const WHAT: &str = "a piece of a shard";

fn write(piece: PieceV1) -> Vec<u8> {
    encode_stored(WHAT, &StoredPiece::V1(piece))
}

fn read(bytes: &[u8]) -> Result<PieceV1, DecodeError> {
    let StoredPiece::V1(piece) = decode(WHAT, bytes)?;
    Ok(piece)
}

// Merges are kept out of the bytes of interactions, as metrics are.
impl Encode for Merges {
    fn encode<E: Encoder>(&self, _: &mut E) -> Result<(), EncodeError> {
        Ok(())
    }
}

impl<C> Decode<C> for Merges {
    fn decode<D: Decoder<Context = C>>(_: &mut D) -> Result<Self, bincode::error::DecodeError> {
        Ok(Merges::default())
    }
}
bincode::impl_borrow_decode!(Merges);
