//! Tests of the catalog lease.

mod schedules;

use proffer_engine::codec;

use super::*;

#[test]
fn messages_keep_their_bytes() {
    let report =
        Report { node: 3, boots: 2, in_force: Revision(7), compiled: Revision(6), lagging: TenantSet::of([2]) };
    assert_eq!(codec::encode(&report), [3, 2, 7, 6, 4]);
    let renew = Renew { report, wall: Timestamp(5), known: Some(Timestamp(3)) };
    assert_eq!(codec::encode(&renew), [3, 2, 7, 6, 4, 10, 1, 6]);
    assert_eq!(codec::decode::<Renew>("renewal", &[3, 2, 7, 6, 4, 10, 1, 6]).unwrap(), renew);
    let grant = Grant { fence: Revision(1), revision: Revision(2), wall: Timestamp(-1), lease_ms: 250 };
    assert_eq!(codec::encode(&grant), [1, 2, 1, 250]);
    assert_eq!(codec::decode::<Grant>("grant", &[1, 2, 1, 250]).unwrap(), grant);
}
