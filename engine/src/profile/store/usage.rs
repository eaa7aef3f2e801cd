//! A tenant's use of each of a shard's tables.

use std::ops::{Index, IndexMut};

use bincode::{Decode, Encode};

use crate::limits::OPT_OUTS_PER_ENTRY;
use crate::model::settings::quotas::ShardTable;
use crate::profile::state::Profile;
use crate::profile::store::key_table::{KEY_BYTES, KeyKind};
use crate::profile::store::symbols::Symbols;

/// The bytes of `visitorHistoryBytes` that a proposition reserves for its impression. So a visitor's offer can be counted
/// even if other visitors fill the table before it is shown.
const UNANSWERED_BYTES: u64 = 128;

/// The number of entries or bytes that a tenant uses in each [`ShardTable`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Usage([u64; ShardTable::ALL.len()]);

impl Index<ShardTable> for Usage {
    type Output = u64;

    fn index(&self, table: ShardTable) -> &u64 {
        &self.0[table as usize]
    }
}

impl IndexMut<ShardTable> for Usage {
    fn index_mut(&mut self, table: ShardTable) -> &mut u64 {
        &mut self.0[table as usize]
    }
}

impl Usage {
    /// Returns about how much memory the profiles and keys take, in bytes. Includes the room that visitors have reserved.
    pub fn bytes(&self) -> u64 {
        let keys: u64 = KeyKind::ALL.into_iter().map(|kind| self[kind.table()]).sum();
        let profiles = [
            ShardTable::ProfileBytes,
            ShardTable::DecisionKeyBytes,
            ShardTable::VisitorBytes,
            ShardTable::VisitorHistoryBytes,
        ];
        keys * KEY_BYTES + profiles.into_iter().map(|table| self[table]).sum::<u64>()
    }

    /// Adds a tenant's names and dictionary to the usage of its profiles.
    pub(super) fn add_texts(&mut self, symbols: &Symbols) {
        self[ShardTable::Names] = symbols.names.in_use() as u64;
        self[ShardTable::ProfileBytes] += symbols.words.bytes() as u64;
    }

    /// Updates the usage when profile `old` is replaced by `new`. O(values of both profiles), plus O(propositions) for a visitor.
    pub(crate) fn replace(&mut self, customer: &str, old: Option<&Profile>, new: &Profile) {
        old.into_iter().flat_map(|old| sizes(customer, old)).for_each(|(table, size)| self[table] -= size);
        sizes(customer, new).into_iter().for_each(|(table, size)| self[table] += size);
    }
}

/// Returns the amounts that a profile counts toward its tenant's storage quotas, such as the number of profiles and
/// their bytes. A visitor's profile counts toward the quotas for visitors.
fn sizes(customer: &str, profile: &Profile) -> [(ShardTable, u64); 4] {
    use ShardTable::{
        DecisionKeyBytes, ProfileBytes, Profiles, VisitorBytes, VisitorHistoryBytes, VisitorOptOuts, Visitors,
    };
    const NOTHING: (ShardTable, u64) = (Profiles, 0);
    if profile.is_suppression() {
        return [(ProfileBytes, profile.weight() as u64), NOTHING, NOTHING, NOTHING];
    }

    let count = u64::from(profile.has_data());
    let bytes = count * profile.resident_bytes(customer) as u64;
    if profile.visitor.is_none() {
        let keyed = profile.keyed_bytes();
        return [(Profiles, count), (ProfileBytes, bytes - keyed), (DecisionKeyBytes, keyed), NOTHING];
    }

    let has_counts = profile.has_counts();
    // Each sign-in leaves a link, and only customers sign in. So a link alone takes the customers' room.
    let lasting = if profile.has_links() && !has_counts { ProfileBytes } else { VisitorHistoryBytes };

    // What stays after a drop counts from the start, so that an eviction needs no room.
    let droppable = match (profile.is_dropped(), has_counts || profile.has_links()) {
        (true, _) => 0,
        (false, true) => (profile.droppable_weight() + profile.visit_bytes(customer)) as u64,
        (false, false) => bytes,
    };
    let unanswered = profile.offer_facts().propositions().iter().filter(|known| !known.is_joined).count();
    let staying = bytes - droppable + unanswered as u64 * UNANSWERED_BYTES;

    let visitors = u64::from(profile.idle_since().is_some());
    let opt_outs = profile.own_opt_outs().len().div_ceil(OPT_OUTS_PER_ENTRY) as u64;
    [(Visitors, visitors), (VisitorBytes, droppable), (lasting, staying), (VisitorOptOuts, opt_outs)]
}
