//! The invariants that a running node checks, and its record of their violations (docs/invariants.md).
//!
//! The code that finds a violation stops what would make it worse, and calls [`Violations::record`]. The log, `/metrics` and the doctor then show it.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard};

use crate::types::group::Group;

/// An invariant that is checked at run time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// A shard holds only the budget units and terms that the ledger has granted to it.
    Ledger,
    /// A shard's escrow totals add up.
    Escrow,
    /// The catalog revision in force on a node only grows.
    Revision,
    /// A shard's applied position and fence only grow, and its log returns one outcome for each command.
    Log,
}

impl Invariant {
    /// All invariants.
    pub const ALL: [Invariant; 4] = [Invariant::Ledger, Invariant::Escrow, Invariant::Revision, Invariant::Log];

    /// Returns the name that logs and metrics use.
    pub fn name(self) -> &'static str {
        match self {
            Invariant::Ledger => "ledger",
            Invariant::Escrow => "escrow",
            Invariant::Revision => "revision",
            Invariant::Log => "log",
        }
    }
}

/// One violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant that does not hold.
    pub invariant: Invariant,
    /// The group whose state violates the invariant.
    pub group: Group,
    /// A description with the numbers involved. It never names a customer.
    pub details: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let advice = match self.invariant {
            Invariant::Ledger => "check whether the offer's cap was exceeded",
            Invariant::Escrow => "replace any node that `proffer cluster doctor` says differs",
            Invariant::Revision => "restart the node",
            Invariant::Log => "replace the node if this repeats",
        };
        write!(
            f,
            "the {} invariant is violated in {}: {}; {advice}, and report this bug",
            self.invariant.name(),
            self.group.in_words(),
            self.details
        )
    }
}

/// The first violation of each invariant in each group, with the total number of such violations.
type Recorded = BTreeMap<(Invariant, Group), (Violation, u64)>;

/// The violations that a node has found since it started.
#[derive(Debug, Default)]
pub struct Violations(Mutex<Recorded>);

impl Violations {
    /// Counts a violation. Logs it if it is the first of its invariant in its group.
    pub fn record(&self, violation: Violation) {
        let mut recorded = self.lock();
        let (_, count) = recorded.entry((violation.invariant, violation.group)).or_insert_with(|| {
            tracing::error!(invariant = violation.invariant.name(), "{violation}");
            (violation, 0)
        });
        *count += 1;
    }

    /// Returns the number of violations of an invariant.
    pub fn count(&self, invariant: Invariant) -> u64 {
        self.lock().values().filter(|(first, _)| first.invariant == invariant).map(|(_, count)| count).sum()
    }

    /// Describes the first violation of each invariant in each group.
    pub fn findings(&self) -> Vec<String> {
        self.lock().values().map(|(first, _)| first.to_string()).collect()
    }

    fn lock(&self) -> MutexGuard<'_, Recorded> {
        self.0.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proffer_engine::keys::ShardId;
    use tracing::span::{Attributes, Id, Record};
    use tracing::{Event, Level, Metadata, Subscriber};

    use super::*;
    use crate::types::metrics::Counter;

    /// Counts the errors that are logged.
    #[derive(Default)]
    struct Errors(Counter);

    impl Subscriber for Errors {
        fn enabled(&self, _: &Metadata<'_>) -> bool {
            true
        }
        fn event(&self, event: &Event<'_>) {
            self.0.add(u64::from(*event.metadata().level() == Level::ERROR));
        }
        fn new_span(&self, _: &Attributes<'_>) -> Id {
            Id::from_u64(1)
        }
        fn record(&self, _: &Id, _: &Record<'_>) {}
        fn record_follows_from(&self, _: &Id, _: &Id) {}
        fn enter(&self, _: &Id) {}
        fn exit(&self, _: &Id) {}
    }

    #[test]
    fn every_violation_is_counted_and_the_first_in_a_group_is_logged() {
        let violations = Violations::default();
        let errors = Arc::new(Errors::default());
        tracing::subscriber::with_default(Arc::clone(&errors), || {
            for (shard, details) in [(1, "first"), (1, "second"), (2, "third")] {
                let group = Group::Shard(ShardId(shard));
                violations.record(Violation { invariant: Invariant::Escrow, group, details: details.to_owned() });
            }
        });
        assert_eq!(errors.0.get(), 2);
        assert_eq!(Invariant::ALL.map(|invariant| violations.count(invariant)), [0, 3, 0, 0]);
        assert_eq!(
            violations.findings(),
            [
                "the escrow invariant is violated in shard 1: first; replace any node that `proffer cluster doctor` \
                 says differs, and report this bug",
                "the escrow invariant is violated in shard 2: third; replace any node that `proffer cluster doctor` \
                 says differs, and report this bug"
            ]
        );
    }
}
