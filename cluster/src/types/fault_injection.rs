//! Deliberate faults, which prove that the simulator detects them (docs/testing.md). Each takes one line at its site,
//! and compiles to nothing without the feature `planted`.

/// A fault that can be planted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum InjectedFault {
    /// Nothing in a shard's log is refused for having been decided under an older catalog.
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
    /// An exclusion is acknowledged before every node has either received it or lost its lease.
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
    /// Only the node that leads a shard keeps what the ledger gave it.
    EscrowPerNode,
    /// Shards are told of units before the ledger has given them away.
    AddBeforeSubtract,
    /// Messages between shards and ledger are sent once and never repeated.
    SaidOnce,
    /// A shard adds the worth of a unit to the score.
    WorthAdded,
}

impl InjectedFault {
    /// All faults.
    pub const ALL: [InjectedFault; 17] = [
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
    ];
}

/// The fault of this process, or 0. `PROFFER_PLANTED=SyncSkipped` sets it for any test (`ops/planted-faults`).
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

/// True if this program can be given a fault.
pub const CAN_INJECT: bool = cfg!(feature = "planted");

/// Activates `fault` for this process. Does nothing without the feature `planted`.
pub fn inject(fault: InjectedFault) {
    #[cfg(feature = "planted")]
    PLANTED.store(fault as u8, std::sync::atomic::Ordering::SeqCst);
    #[cfg(not(feature = "planted"))]
    let _ = fault;
}

/// Returns true if this process has this fault.
#[cfg(feature = "planted")]
pub(crate) fn is(fault: InjectedFault) -> bool {
    PLANTED.load(std::sync::atomic::Ordering::SeqCst) == fault as u8
}

/// Returns false: faults are disabled in this build.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub(crate) const fn is(_: InjectedFault) -> bool {
    false
}
