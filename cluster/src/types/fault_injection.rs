//! Faults that are put in on purpose, so that the simulator can show that it finds them (docs/testing.md): one line at each site, and
//! nothing at all without the feature `planted`.

/// A fault that can be planted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum InjectedFault {
    /// Nothing in a shard's log is refused for having been decided under an older catalog.
    FenceSkipped = 1,
    /// A shard answers when it proposes.
    AcknowledgedBeforeCommit,
    /// A decision that read what is still under way is answered at once.
    AnsweredFromOverlay,
    /// Another leader of a shard does not know the keys of the one before.
    KeysForgottenOnFailover,
    /// A failed sync is tried again.
    SyncRetried,
    /// A sync is taken for done that is not.
    SyncSkipped,
    /// A vote is cast before it is durable.
    VoteNotKept,
    /// A catalog lease counts from when it came.
    LeaseFromReceipt,
    /// An exclusion is acknowledged before all nodes know of it or have no lease any more.
    ExclusionNotAwaited,
    /// A replica votes and campaigns at once after a start.
    VotesAfterRestart,
    /// A shard takes the time from its own node's clock.
    TimeFromLocalClock,
    /// A leader that has not heard from the others for long goes on reading.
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
    /// Every one.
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

/// From now on this process has this fault, if it can have one.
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

/// No process has any fault.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub(crate) const fn is(_: InjectedFault) -> bool {
    false
}
