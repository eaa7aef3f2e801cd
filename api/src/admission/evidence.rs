//! Limits how many visitors of one IP address count as learning evidence each day (docs/adr/0056). The table holds only
//! hashes, in this node's memory.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::{Mutex, PoisonError};

use proffer_engine::time::Day;

use crate::limits::EVIDENCE_VISITORS_MAX;

/// The daily quota of visitors per IP address whose decisions count as learning evidence.
#[derive(Debug, Default)]
pub struct EvidenceQuota {
    /// The current day, and the visitors admitted on that day, by tenant number.
    today: Mutex<(Day, HashMap<u32, Admitted>)>,
    /// Hashes addresses and visitors. Its random seed keeps callers from forcing collisions with other entries.
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct Admitted {
    /// Hashes of the admitted pairs of address and visitor.
    visitors: HashSet<u64>,
    /// The number of admitted visitors for each hashed IP address.
    addresses: HashMap<u64, u32>,
}

impl EvidenceQuota {
    /// Returns true if `visitor` is among the tenant's first `max_visitors` visitors from `address` on `day`. 0 means no limit.
    ///
    /// Once a tenant's table is full, no new visitor is admitted until the next day. O(1).
    pub fn admits(&self, tenant: u32, address: impl Hash, visitor: &str, max_visitors: u32, day: Day) -> bool {
        if max_visitors == 0 {
            return true;
        }

        let address = self.hasher.hash_one(address);
        let visitor = self.hasher.hash_one((address, visitor));

        let mut today = self.today.lock().unwrap_or_else(PoisonError::into_inner);
        if today.0 < day {
            *today = (day, HashMap::new());
        }

        let Admitted { visitors, addresses } = today.1.entry(tenant).or_default();
        let has_room =
            visitors.len() < EVIDENCE_VISITORS_MAX && addresses.get(&address).is_none_or(|count| *count < max_visitors);
        if has_room && visitors.insert(visitor) {
            *addresses.entry(address).or_default() += 1;
        }
        has_room || visitors.contains(&visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_keeps_its_first_visitors_until_the_next_day() {
        let quota = EvidenceQuota::default();
        let admitted = |address, day| ["a", "a", "b", "c", "a"].map(|id| quota.admits(1, address, id, 2, Day(day)));
        assert_eq!([admitted(1, 7), admitted(2, 7), admitted(1, 7)], [[true, true, true, false, true]; 3]);
        assert!(quota.admits(2, 1, "c", 2, Day(7)), "another tenant");
        assert!(quota.admits(1, 1, "c", 2, Day(8)) && quota.admits(1, 1, "d", 2, Day(8)));
        assert!(!quota.admits(1, 1, "a", 2, Day(7)), "a clock that steps back opens no new day");
    }

    #[test]
    fn a_full_table_admits_nobody_new_and_harms_no_other_tenant() {
        let quota = EvidenceQuota::default();
        let admits = |tenant, address| quota.admits(tenant, address, "a", 1, Day(7));
        assert_eq!((0..=EVIDENCE_VISITORS_MAX).filter(|address| admits(1, *address)).count(), EVIDENCE_VISITORS_MAX);
        assert!(admits(1, 0) && admits(2, EVIDENCE_VISITORS_MAX));
    }
}
