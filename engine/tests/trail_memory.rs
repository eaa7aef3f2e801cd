//! The memory of the audit trail. The test counts every allocation of its process, so it has a binary of its own.

use proffer_engine::catalog::{Actor, Catalog, Command, EntityKind, Op, Trail};
use proffer_engine::codec;
use proffer_engine::keys::{Revision, TenantId};
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use stats_alloc::{INSTRUMENTED_SYSTEM, Region, StatsAlloc};

#[global_allocator]
static COUNTED: &StatsAlloc<std::alloc::System> = &INSTRUMENTED_SYSTEM;

/// Returns the trail of a tenant that created 500 offers.
fn trail() -> Trail {
    let mut catalog = Catalog::new();
    let tenant = TenantId::new("acme");
    let offers = (0..500).map(|number| {
        let id = format!("offer_{number}");
        Op::Create { kind: EntityKind::Offer, body: Value::map([("name", Value::text(&id))]), id }
    });
    for (op, revision) in [Op::CreateTenant].into_iter().chain(offers).zip(1..) {
        let command = Command { tenant: tenant.clone(), actor: Actor::system("test"), at: Timestamp(1), op };
        catalog.apply(Revision(revision), &command).expect("the command is valid");
    }
    catalog.tenant(&tenant).expect("it was created").trail().clone()
}

/// Returns a value and the heap bytes that it holds.
fn weigh<T>(make: impl FnOnce() -> T) -> (T, usize) {
    let region = Region::new(COUNTED);
    let made = make();
    let change = region.change();
    (made, change.bytes_allocated - change.bytes_deallocated)
}

#[test]
fn a_trail_takes_little_more_memory_than_its_limit_counts() {
    // The first run fills whatever is built once.
    drop(trail());
    let (trail, held) = weigh(trail);
    let (entries, decoded) = weigh(|| trail.after(0).collect::<Vec<_>>());
    let counted: usize = entries.iter().map(|entry| codec::encode(&**entry).len()).sum();
    assert!(held < 2 * counted, "{held} bytes are held for {counted} counted");
    assert!(decoded > 2 * counted, "decoded entries would pass too: {decoded} bytes for {counted} counted");
}
