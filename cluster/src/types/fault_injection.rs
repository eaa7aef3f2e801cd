//! Deliberate faults, which prove that the simulator detects them (docs/testing.md). Each takes one line at its site,
//! and compiles to nothing without the feature `planted`.

use proffer_engine::profile::store::access::StateReader;
use proffer_engine::profile::store::shard::ShardState;

/// A deliberate bug that a test can switch on, to prove that the simulator detects it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum InjectedFault {
    /// A shard accepts commands that were decided under an outdated catalog revision.
    FenceSkipped = 1,
    /// A shard acknowledges a command when it is proposed, before it is committed.
    AcknowledgedBeforeCommit,
    /// A decision that read uncommitted state is answered without waiting for the commit.
    AnsweredFromOverlay,
    /// A shard's new leader forgets the previous leader's idempotency keys.
    KeysForgottenOnFailover,
    /// A failed sync is tried again.
    SyncRetried,
    /// A sync is skipped but reported as done.
    SyncSkipped,
    /// A vote is cast before it is durable.
    VoteNotKept,
    /// A catalog lease is timed from its receipt instead of from its request.
    LeaseFromReceipt,
    /// An emergency exclusion is acknowledged before every node has received it or lost its lease.
    ExclusionNotAwaited,
    /// A replica votes and campaigns at once after a start.
    VotesAfterRestart,
    /// A shard takes the time from its own node's clock.
    TimeFromLocalClock,
    /// A leader keeps serving reads after its read lease has expired.
    ReadsWithoutLease,
    /// A replica with a corrupt log starts over under its old id, and its earlier progress is not checked. (Injected in three places, because each
    /// compensates for the others.)
    ReplicaIdReused,
    /// A shard's escrow is kept only on its leader's node, instead of being replicated.
    EscrowPerNode,
    /// Shards receive budget units before the ledger has committed the grant.
    AddBeforeSubtract,
    /// Messages between shards and ledger are sent once and never repeated.
    SaidOnce,
    /// A shard adds a budget unit's pacing price to an offer's score, instead of subtracting it.
    WorthAdded,
    /// A shard answers for a customer whose slot it does not hold.
    StaleRouteAccepted,
    /// The donor of a handover frees the reserved units that it has given to the recipient.
    EscrowCountedTwice,
    /// A handover loses the idempotency keys of its customers.
    KeysLostInHandover,
}

impl InjectedFault {
    /// All faults.
    pub const ALL: [InjectedFault; 20] = [
        InjectedFault::FenceSkipped,
        InjectedFault::AcknowledgedBeforeCommit,
        InjectedFault::AnsweredFromOverlay,
        InjectedFault::KeysForgottenOnFailover,
        InjectedFault::SyncRetried,
        InjectedFault::SyncSkipped,
        InjectedFault::VoteNotKept,
        InjectedFault::LeaseFromReceipt,
        InjectedFault::ExclusionNotAwaited,
        InjectedFault::VotesAfterRestart,
        InjectedFault::TimeFromLocalClock,
        InjectedFault::ReadsWithoutLease,
        InjectedFault::ReplicaIdReused,
        InjectedFault::EscrowPerNode,
        InjectedFault::AddBeforeSubtract,
        InjectedFault::SaidOnce,
        InjectedFault::WorthAdded,
        InjectedFault::StaleRouteAccepted,
        InjectedFault::EscrowCountedTwice,
        InjectedFault::KeysLostInHandover,
    ];
}

/// The active injected fault, or 0 for none. Set it with `PROFFER_PLANTED=SyncSkipped` (see `tests/scripts/planted-faults`).
#[cfg(feature = "planted")]
static PLANTED: std::sync::LazyLock<std::sync::atomic::AtomicU8> = std::sync::LazyLock::new(|| {
    let named = |name| {
        InjectedFault::ALL
            .into_iter()
            .find(|fault| format!("{fault:?}") == name)
            .expect("PROFFER_PLANTED names a fault")
    };
    std::env::var("PROFFER_PLANTED").map_or(0, |name: String| named(name) as u8).into()
});

/// True if this build supports fault injection.
pub const CAN_INJECT: bool = cfg!(feature = "planted");

/// Activates `fault` for this process. Does nothing without the feature `planted`.
pub fn inject(fault: InjectedFault) {
    #[cfg(feature = "planted")]
    PLANTED.store(fault as u8, std::sync::atomic::Ordering::SeqCst);
    #[cfg(not(feature = "planted"))]
    let _ = fault;
}

/// Returns true if `fault` is active in this process.
#[cfg(feature = "planted")]
pub(crate) fn is(fault: InjectedFault) -> bool {
    PLANTED.load(std::sync::atomic::Ordering::SeqCst) == fault as u8
}

/// Plants [`InjectedFault::EscrowCountedTwice`]: frees the units that `state` has lent since it was `before`.
pub(crate) fn free_lent_units(before: &ShardState, state: &mut ShardState) {
    for (id, account) in before.accounts() {
        let lent = state.account(id).map_or(0, |after| account.reserved().saturating_sub(after.reserved()));
        if lent > 0 {
            let mut account = account.clone();
            account.release(lent, state.log_time());
            state.put_account(id, account);
        }
    }
}

/// Returns false: faults are disabled in this build.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub(crate) const fn is(_: InjectedFault) -> bool {
    false
}
