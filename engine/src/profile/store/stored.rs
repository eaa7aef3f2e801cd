//! A shard as bytes: a header, then pieces of bounded size. The same state always gives the same pieces.

use std::sync::Arc;

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::Xxh3;

use crate::budget::escrow::EscrowAccount;
use crate::budget::message::AccountId;
use crate::codec::{DecodeError, decode, decode_next, encode, encode_stored};
use crate::keys::{CapKey, Revision, TenantId};
use crate::level::Level;
use crate::limits::PIECE_BYTES;
use crate::profile::command::handover::ParcelPart;
use crate::profile::packed::values::Values;
use crate::profile::records::report::ReportPart;
use crate::profile::records::state::LogPart;
use crate::profile::slots::{Share, Slot};
use crate::profile::store::entry::Entry;
use crate::profile::store::key_table::{KeyKind, StoredKeys};
use crate::profile::store::parcel::Parcel;
use crate::profile::store::shard::{ShardState, Tenant};
use crate::profile::store::symbols::TextTable;
use crate::profile::tallies::counts::Counts;
use crate::profile::tallies::departed::Cell;
use crate::profile::tallies::evidence::{Evidence, Head, Period};
use crate::profile::tallies::experiment_tally::PhaseTally;
use crate::time::Timestamp;

/// One piece of an encoded shard.
#[derive(Debug, Encode, Decode)]
enum Piece {
    Header {
        log_time: Timestamp,
        fence: Revision,
        generation: u64,
        level: Level,
        share: Share,
        forfeited_through: u64,
    },
    /// A tenant and its evidence metadata. Later pieces refer to a tenant by its index among the `Tenant` pieces.
    Tenant {
        id: TenantId,
        evidence: Head,
    },
    /// A batch of a tenant's names, in symbol order.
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
    /// A batch of entries of one key table.
    Keys {
        tenant: u32,
        kind: KeyKind,
        parts: Vec<StoredKeys>,
    },
    /// The experiment results of visitors whose histories have expired.
    Departed {
        tenant: u32,
        sums: Vec<(Cell, PhaseTally)>,
    },
    Accounts(Vec<(AccountId, EscrowAccount)>),
    Closed(Vec<((u32, CapKey), u32)>),
    /// Some profiles of one slot: their number, and the encoding of each [`Entry`].
    Profiles {
        count: usize,
        bytes: Vec<u8>,
    },
    /// A part of the parcel that the shard is handing over.
    Outgoing(ParcelPart),
    /// A part of the parcel that the shard is receiving.
    Incoming(ParcelPart),
    /// The last piece. A stored shard that lacks this piece is truncated.
    End {
        profiles: u64,
    },
    /// A part of a tenant's report rows.
    Report {
        tenant: u32,
        part: ReportPart,
    },
    Log(LogPart),
    /// A tenant's dictionary, in symbol order.
    Words {
        tenant: u32,
        words: Vec<Arc<str>>,
    },
}

/// The reason why pieces cannot be restored to a shard.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// A piece could not be decoded.
    #[error(transparent)]
    Piece(#[from] DecodeError),
    /// Pieces are missing, doubled or contradict each other.
    #[error("the stored shard is corrupt: {0}")]
    Broken(&'static str),
}

impl ShardState {
    /// Encodes the state as pieces of about [`PIECE_BYTES`], which must be read in the same order. Call it on a clone
    /// to let the shard keep running. It copies the bytes of packed profiles.
    pub fn encode_chunks(&self) -> impl Iterator<Item = Vec<u8>> + '_ {
        let header = Piece::Header {
            log_time: self.log_time,
            fence: self.fence,
            generation: self.generation,
            level: self.level,
            share: self.share.clone(),
            forfeited_through: self.parcels.forfeited_through,
        };
        let tenants = self.tenants.iter().zip(0..).flat_map(|(tenant, number)| pieces_of(tenant, number));
        let accounts: Vec<(AccountId, EscrowAccount)> =
            self.accounts().map(|(id, account)| (id, account.clone())).collect();
        let accounts = accounts.chunks(ITEMS_PER_PIECE).map(<[_]>::to_vec).map(Piece::Accounts).collect::<Vec<_>>();
        let closed: Vec<((u32, CapKey), u32)> =
            self.escrow.closed_below.iter().map(|(cap, ordinal)| (*cap, *ordinal)).collect();
        let closed = closed.chunks(ITEMS_PER_PIECE).map(<[_]>::to_vec).map(Piece::Closed).collect::<Vec<_>>();
        let outgoing = self.parcels.outgoing.iter().flat_map(Parcel::parts).map(Piece::Outgoing);
        let incoming = self.parcels.incoming.iter().flat_map(Parcel::parts).map(Piece::Incoming);
        let head = std::iter::once(header).chain(tenants).chain(accounts).chain(closed).chain(outgoing).chain(incoming);
        let head = head.chain(self.log.stored(ITEMS_PER_PIECE).into_iter().map(Piece::Log));
        let profiles = self.used_slots().flat_map(|slot| self.encode_profiles(slot));
        let end = std::iter::once(Piece::End { profiles: self.profile_count() });
        head.map(write).chain(profiles).chain(end.map(write))
    }

    /// Restores a shard from its encoded pieces.
    ///
    /// # Errors
    /// A piece is damaged, missing or duplicated. Corrupt bytes never cause a panic.
    pub fn decode_chunks<B: AsRef<[u8]>>(pieces: impl IntoIterator<Item = B>) -> Result<Self, RestoreError> {
        let mut state = ShardState::new();
        let mut pieces = pieces.into_iter();
        let first = pieces.next().ok_or(RestoreError::Broken("the header is missing"))?;
        let Piece::Header { log_time, fence, generation, level, share, forfeited_through } = read(first.as_ref())?
        else {
            return Err(RestoreError::Broken("the data does not start with a header"));
        };
        (state.log_time, state.fence, state.generation, state.level) = (log_time, fence, generation, level);
        (state.share, state.parcels.forfeited_through) = (share, forfeited_through);
        let mut ended = false;
        for piece in pieces {
            if ended {
                return Err(RestoreError::Broken("data follows the end marker"));
            }
            match read(piece.as_ref())? {
                Piece::Header { .. } => return Err(RestoreError::Broken("the header appears twice")),
                Piece::Tenant { id, evidence } => {
                    let before = state.tenants.len();
                    let number = state.number_of(&id) as usize;
                    if number != before {
                        return Err(RestoreError::Broken("a tenant appears twice"));
                    }
                    state.tenants[number].evidence = Arc::new(Evidence::of_head(evidence));
                }
                Piece::Names { tenant, names } => {
                    restore_texts(&mut Arc::make_mut(&mut state.restored(tenant)?.symbols).names, names)?;
                }
                Piece::Words { tenant, words } => {
                    restore_texts(&mut Arc::make_mut(&mut state.restored(tenant)?.symbols).words, words)?;
                }
                Piece::Keys { tenant, kind, parts } => {
                    let table = Arc::make_mut(&mut state.restored(tenant)?.keys[kind as usize]);
                    if !parts.into_iter().all(|part| table.restore(part)) {
                        return Err(RestoreError::Broken("the idempotency keys are out of order"));
                    }
                }
                Piece::Evidence { tenant, period, part } => {
                    Arc::make_mut(&mut state.restored(tenant)?.evidence).restore(period, &part);
                }
                Piece::Departed { tenant, sums } => {
                    let departed = &mut state.restored(tenant)?.departed.0;
                    sums.into_iter().for_each(|(cell, tally)| _ = departed.insert_cow(cell, tally));
                }
                Piece::Report { tenant, part } => state.restored(tenant)?.report.restore(part),
                Piece::Log(part) => state.log.restore(part),
                Piece::Accounts(accounts) => {
                    for (id, account) in accounts {
                        if !account.is_sound() {
                            return Err(RestoreError::Broken("a budget account spent more than it was granted"));
                        }
                        Arc::make_mut(&mut state.escrow).put(id, account);
                    }
                }
                Piece::Closed(closed) => Arc::make_mut(&mut state.escrow).closed_below.extend(closed),
                Piece::Profiles { count, bytes } => state.restore_profiles(count, &bytes)?,
                Piece::Outgoing(part) => Parcel::collect(&mut state.parcels.outgoing, &part),
                Piece::Incoming(part) => Parcel::collect(&mut state.parcels.incoming, &part),
                Piece::End { profiles } => {
                    if profiles != state.profile_count() {
                        return Err(RestoreError::Broken("profiles are missing"));
                    }
                    ended = true;
                }
            }
        }
        if !ended {
            return Err(RestoreError::Broken("the data is truncated"));
        }
        state.shrink();
        state.find_keys_due();
        Ok(state)
    }

    /// Returns a hash of the encoded state. Replicas at the same log position have the same hash.
    pub fn hash(&self) -> u64 {
        let mut hasher = Xxh3::new();
        for piece in self.encode_chunks() {
            hasher.update(&piece);
        }
        hasher.digest()
    }

    fn restored(&mut self, tenant: u32) -> Result<&mut Tenant, RestoreError> {
        self.tenants.get_mut(tenant as usize).ok_or(RestoreError::Broken("a record belongs to an unknown tenant"))
    }

    fn restore_profiles(&mut self, count: usize, mut bytes: &[u8]) -> Result<(), RestoreError> {
        for number in 0..count {
            let mut entry: Entry = decode_next(&mut bytes).ok_or(RestoreError::Broken("a profile is damaged"))?;
            if entry.profile.is_empty() || !self.restored(entry.tenant)?.symbols.covers(&entry.profile) {
                return Err(RestoreError::Broken("a profile is empty or refers to an unknown name or text"));
            }
            if !entry.profile.all_values().all(Values::is_sound) {
                return Err(RestoreError::Broken("the values of a profile are damaged"));
            }

            entry.profile.tidy();
            let digest = self.digest_of(&entry);
            if number == 0 {
                self.reserve(Slot::of(digest), count.min(bytes.len()));
            }
            self.put_entry(entry.tenant, digest, &entry.customer, entry.profile);
        }

        if bytes.is_empty() { Ok(()) } else { Err(RestoreError::Broken("unexpected bytes follow the last profile")) }
    }

    /// Returns the pieces with the profiles of one slot. A profile that is larger than a piece has one of its own.
    fn encode_profiles(&self, slot: Slot) -> Vec<Vec<u8>> {
        let mut pieces = Vec::new();
        let mut bytes = Vec::new();
        let mut count = 0;
        for entry in self.sorted_chunk(slot) {
            let start = bytes.len();
            entry.encode_onto(&mut bytes);
            if count > 0 && bytes.len() > PIECE_BYTES {
                let last = bytes.split_off(start);
                pieces.push(encode(&Piece::Profiles { count, bytes }));
                bytes = last;
                count = 0;
            }
            count += 1;
        }

        pieces.extend((count > 0).then(|| encode(&Piece::Profiles { count, bytes })));
        pieces
    }
}

fn restore_texts(table: &mut TextTable, texts: Vec<Arc<str>>) -> Result<(), RestoreError> {
    for text in texts {
        if table.find(&text).is_some() {
            return Err(RestoreError::Broken("a text appears twice in a tenant's names or dictionary"));
        }
        table.push(text);
    }
    Ok(())
}

/// Splits `items` into batches that weigh at most [`PIECE_BYTES`]. A heavier item is a batch of its own.
fn batches<T>(items: impl IntoIterator<Item = T>, weight: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut batches: Vec<Vec<T>> = Vec::new();
    let mut bytes = 0;
    for item in items {
        let size = weight(&item);
        match batches.last_mut() {
            Some(open) if bytes + size <= PIECE_BYTES => {
                open.push(item);
                bytes += size;
            }
            Some(_) | None => {
                batches.push(vec![item]);
                bytes = size;
            }
        }
    }
    batches
}

/// The largest number of accounts or counters in one piece.
const ITEMS_PER_PIECE: usize = 4_096;

fn pieces_of(tenant: &Tenant, number: u32) -> impl Iterator<Item = Piece> {
    let (evidence, parts) = tenant.evidence.stored(ITEMS_PER_PIECE);
    let mut pieces = vec![Piece::Tenant { id: tenant.id.clone(), evidence }];
    let names = batches(tenant.symbols.names().iter().cloned(), |name| size_of::<Arc<str>>() + name.len());
    pieces.extend(names.into_iter().map(|names| Piece::Names { tenant: number, names }));
    let words = tenant.symbols.words.all();
    pieces.extend((!words.is_empty()).then(|| Piece::Words { tenant: number, words: words.to_vec() }));
    let parts = parts.map(move |(period, part)| Piece::Evidence { tenant: number, period, part });
    let departed: Vec<_> = tenant.departed.0.into_iter().map(|(cell, tally)| (*cell, *tally)).collect();
    pieces.extend(departed.chunks(ITEMS_PER_PIECE).map(|sums| Piece::Departed { tenant: number, sums: sums.to_vec() }));
    let keys = KeyKind::ALL.into_iter().flat_map(move |kind| {
        tenant.keys[kind as usize].stored().map(move |parts| Piece::Keys { tenant: number, kind, parts })
    });
    let report = tenant.report.stored().map(move |part| Piece::Report { tenant: number, part });
    pieces.into_iter().chain(parts).chain(keys).chain(report)
}

const WHAT: &str = "a piece of a shard";

fn write(piece: Piece) -> Vec<u8> {
    encode_stored(WHAT, &piece)
}

fn read(bytes: &[u8]) -> Result<Piece, DecodeError> {
    decode(WHAT, bytes)
}
