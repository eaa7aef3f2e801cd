//! The meta group's state as bytes: a head, the roster and the ledger's accounts in pieces of bounded size, then the catalog's records.

use std::collections::BTreeMap;

use bincode::{Decode, Encode};
use proffer_engine::budget::ledger::{Account, Ledger};
use proffer_engine::budget::message::AccountId;
use proffer_engine::catalog::Catalog;
use proffer_engine::codec::{self, DecodeError};
use proffer_engine::collections::CollectByInsert;
use proffer_engine::keys::{Revision, TenantId};
use proffer_engine::limits::PIECE_BYTES;
use proffer_engine::time::Timestamp;

use crate::catalog::roster::Roster;
use crate::catalog::state::MetaState;
use crate::types::founding::Founding;

/// The first piece of the stored state: its small fields, and the number of rows that follow.
#[derive(Debug, PartialEq, Encode, Decode)]
struct StoredHead {
    founding: Option<Founding>,
    log_time: Timestamp,
    revision: Revision,
    fence: Revision,
    numbers: BTreeMap<TenantId, u32>,
    accounts: u64,
    /// The highest replica id that the roster has assigned.
    last_id: u64,
    /// The number of rows in the roster.
    parts: u64,
}

impl MetaState {
    /// Encodes the state as pieces of bounded size, which must be decoded in order. Equal states give equal pieces.
    pub fn encode_chunks(&self) -> impl Iterator<Item = Vec<u8>> + '_ {
        let numbers = self.numbers().map(|(tenant, number)| (tenant.clone(), number)).collect_by_insert();
        let head = StoredHead {
            founding: self.founding(),
            log_time: self.log_time(),
            revision: self.revision(),
            fence: self.fence(),
            numbers,
            accounts: self.ledger().accounts().len() as u64,
            last_id: self.roster().last_id(),
            parts: self.roster().len(),
        };
        let accounts = self.ledger().accounts().map(|(id, account)| (id, account.clone()));
        std::iter::once(codec::encode_stored("meta state", &head))
            .chain(self.roster().encode_pieces())
            .chain(encode_rows("ledger", accounts, |(_, account)| codec::decoded_size(account)))
            .chain(self.catalog().records())
    }

    /// Decodes the state from the pieces of [`MetaState::encode_chunks`].
    ///
    /// # Errors
    /// If the pieces are malformed, incomplete or out of order.
    pub fn decode_chunks(mut pieces: impl Iterator<Item = Vec<u8>>) -> Result<Self, DecodeError> {
        let head = pieces.next().unwrap_or_default();
        let StoredHead { founding, log_time, revision, fence, numbers, accounts, last_id, parts } =
            codec::decode("meta state", &head)?;
        let roster = Roster::decode_pieces(parts, last_id, &mut pieces)?;
        let mut ledger = Ledger::default();
        while (ledger.accounts().len() as u64) < accounts {
            for (id, account) in decode_rows::<(AccountId, Account)>("ledger", pieces.next())? {
                let restored = ledger.restore(id, account);
                restored.map_err(|error| DecodeError::new("ledger", error.to_string()))?;
            }
        }
        let catalog = Catalog::from_records(pieces)?;
        Ok(MetaState::restored(founding, log_time, (revision, fence), numbers, ledger, roster, catalog))
    }
}

/// Encodes rows in pieces. A piece ends once the `size` of its rows reaches [`PIECE_BYTES`].
pub(super) fn encode_rows<T: Encode + Decode<()>>(
    what: &'static str,
    mut rows: impl Iterator<Item = T>,
    size: fn(&T) -> usize,
) -> impl Iterator<Item = Vec<u8>> {
    std::iter::from_fn(move || {
        let mut piece = Vec::new();
        let mut bytes = 0;
        while bytes < PIECE_BYTES
            && let Some(row) = rows.next()
        {
            bytes += size(&row);
            piece.push(row);
        }
        (!piece.is_empty()).then(|| codec::encode_stored(what, &piece))
    })
}

/// Decodes the rows of one piece from [`encode_rows`]. A missing or empty piece is an error.
pub(super) fn decode_rows<T: Decode<()>>(what: &'static str, piece: Option<Vec<u8>>) -> Result<Vec<T>, DecodeError> {
    let rows: Vec<T> = codec::decode(what, &piece.unwrap_or_default())?;
    if rows.is_empty() {
        Err(DecodeError::new(what, "a chunk of the snapshot is empty; report this as a bug".to_owned()))
    } else {
        Ok(rows)
    }
}

#[cfg(test)]
mod tests {
    use proffer_engine::budget::escrow::EscrowReport;
    use proffer_engine::budget::ledger::Terms;
    use proffer_engine::keys::{CapKey, ShardId};
    use proffer_engine::time::Span;

    use super::*;

    /// A cluster with so many accounts, of the first of which every shard holds units.
    fn spread_out(shards: u16, accounts: u32) -> MetaState {
        let now = Timestamp(5);
        let account = |cap| AccountId { tenant: 0, cap: CapKey(cap), ordinal: 0 };
        let mut ledger = Ledger::default();
        for cap in 0..accounts {
            let terms = Terms {
                limit: 1_000_000,
                span: Span::ALWAYS,
                unit: 1,
                cooling_ms: 0,
                soft: false,
                kind: Default::default(),
                edition: 0,
            };
            // A strict account starts without shards, whatever their number.
            ledger.open(account(cap), terms, 1).unwrap();
        }
        for shard in (0..shards).map(ShardId) {
            let granted = ledger.grant(account(0), shard, 0, u64::from(shards), now).unwrap().granted;
            let account = account(0);
            let granted_seen = granted;
            let report = EscrowReport {
                account,
                granted_seen,
                returned: 0,
                free: granted - 1,
                reserved: 0,
                spent: 1,
                wish: 0,
                minted: 0,
                version: 0,
                soft: None,
                as_of: now,
                pacing: None,
                net_loans: 0,
            };
            ledger.see(shard, report, now).unwrap();
        }
        let founding = Some(Founding::new([1; 16], shards));
        MetaState::restored(
            founding,
            now,
            (Revision(9), Revision(0)),
            BTreeMap::new(),
            ledger,
            Roster::default(),
            Catalog::new(),
        )
    }

    #[test]
    #[ignore = "slow: ops/test-long runs it"]
    fn a_ledger_larger_than_anything_that_is_read_at_once_is_stored_in_pieces() {
        let state = spread_out(256, 240_000);
        let whole: Vec<_> = state.ledger().accounts().map(|(id, account)| (id, account.clone())).collect();
        assert!(codec::decoded_size(&whole) > codec::MAX_ENCODED_BYTES);
        let pieces: Vec<Vec<u8>> = state.encode_chunks().collect();
        assert!(pieces.len() > 10 && pieces.iter().all(|piece| piece.len() <= PIECE_BYTES));
        let restored = MetaState::decode_chunks(pieces.into_iter()).unwrap();
        assert!(restored.ledger() == state.ledger());
    }

    #[test]
    fn pieces_that_are_cut_short_doubled_or_swapped_are_no_state() {
        let pieces: Vec<Vec<u8>> = spread_out(4, 40_000).encode_chunks().collect();
        assert!(pieces.len() > 3);
        let decode = |pieces: Vec<Vec<u8>>| MetaState::decode_chunks(pieces.into_iter());
        assert!(decode(pieces.clone()).is_ok());
        assert!(decode(pieces[1..].to_vec()).is_err(), "no head");
        assert!(decode(pieces[..2].to_vec()).is_err(), "accounts are missing");
        assert!(decode([&pieces[..2], &pieces[1..]].concat()).is_err(), "accounts come twice");
    }

    #[test]
    fn an_account_whose_actions_take_nothing_is_not_read() {
        let mut pieces: Vec<Vec<u8>> = spread_out(1, 1).encode_chunks().collect();
        let span_ends = pieces[1].windows(2).rposition(|pair| pair == [0xff, 0xff]).expect("a span without an end");
        let unit = &mut pieces[1][span_ends + 2..][..1];
        assert_eq!(unit, [1], "after the span");
        unit[0] = 0;
        assert!(MetaState::decode_chunks(pieces.into_iter()).is_err());
    }

    #[test]
    fn golden_bytes_of_the_head() {
        let head = StoredHead {
            founding: Some(Founding::new([7; 16], 300)),
            log_time: Timestamp(5),
            revision: Revision(9),
            fence: Revision(8),
            numbers: BTreeMap::from([(TenantId::new("t"), 1)]),
            accounts: 2,
            last_id: 4,
            parts: 3,
        };
        let mut bytes = vec![1];
        bytes.extend([7; 16]);
        bytes.extend([251, 44, 1, 0, 10, 9, 8, 1, 1, b't', 1, 2, 4, 3]);
        assert_eq!(codec::encode(&head), bytes);
        assert_eq!(codec::decode::<StoredHead>("meta state", &bytes).unwrap(), head);
    }

    #[test]
    fn golden_bytes_of_an_account() {
        let pieces: Vec<Vec<u8>> = spread_out(1, 1).encode_chunks().collect();
        let found: String = pieces[1].iter().map(|byte| format!("{byte:02x}")).collect();
        let keys = "01000000";
        let terms = "fc40420f00fdfffffffffffffffffdfeffffffffffffff010000";
        let shard = "0100fc90d0030000000000";
        let report = "01000000fc90d0030000fc8fd003000002";
        let wish_minted_version_soft = "00000000";
        let as_of_pacing_loans = "0a0000";
        let is_loose = "00";
        let starving = "00";
        let is_soft = "00";
        let version = "00";
        let pacer = "00";
        let numbers = "0000";
        let kind_returned_sold_out = "000000";
        let edition = "00000100";
        let rest = format!("{is_loose}{numbers}{starving}{is_soft}{version}{pacer}{kind_returned_sold_out}{edition}");
        assert_eq!(found, format!("{keys}{terms}{shard}{report}{wish_minted_version_soft}{as_of_pacing_loans}{rest}"));
    }
}
