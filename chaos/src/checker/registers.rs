//! Profiles as registers.

use std::collections::{BTreeMap, BTreeSet};

use super::Verdict;
use super::linearizable::{Found, Register, RegisterOp, Timed, search};
use crate::history::{Call, CallResult, Operation};
use crate::limits::SEARCH_STEPS_MAX;

/// Each profile reads as if its reads and writes happened one after the other: no read at a leader of yesterday, no acknowledged write lost.
pub fn check(history: &[Operation]) -> Verdict {
    let mut verdict = Verdict::new("profiles are linearizable");
    let mut customers: BTreeMap<&str, Vec<Timed<RegisterOp>>> = BTreeMap::new();
    for operation in history {
        let (customer, op, returned_us) = match (&operation.call, operation.answered()) {
            (Call::WriteProfile { customer, value }, Some((returned_us, CallResult::Done))) => {
                (customer, RegisterOp::Write(*value), Some(returned_us))
            }
            (Call::WriteProfile { customer, value }, None) if operation.is_unknown() => {
                (customer, RegisterOp::Write(*value), None)
            }
            (Call::ReadProfile { customer }, Some((returned_us, CallResult::Profile { value }))) => {
                verdict.examined += 1;
                (customer, RegisterOp::Read(*value), Some(returned_us))
            }
            (_, _) => continue,
        };
        let timed = Timed { id: operation.id, invoked_us: operation.invoked_us, returned_us, op };
        customers.entry(customer).or_default().push(timed);
    }

    for (customer, mut calls) in customers {
        drop_unseen_writes(&mut calls);
        match search(&Register, &calls, SEARCH_STEPS_MAX) {
            Found::Order => {}
            Found::None { stuck } => verdict.violated(format!("{customer}: no order explains these"), stuck),
            Found::GivenUp { steps } => verdict.undecided = Some(format!("{customer}: not decided in {steps} steps")),
        }
    }

    verdict
}

/// Removes the unanswered writes whose value no read has returned. If an order has such a write, the order also holds without it.
/// Each one stays open until the end of the history, so it would double the orders that the search has to rule out.
fn drop_unseen_writes(calls: &mut Vec<Timed<RegisterOp>>) {
    let value_read = |call: &Timed<RegisterOp>| if let RegisterOp::Read(value) = call.op { value } else { None };
    let seen: BTreeSet<u64> = calls.iter().filter_map(value_read).collect();
    calls.retain(|call| {
        call.returned_us.is_some() || matches!(call.op, RegisterOp::Write(value) if seen.contains(&value))
    });
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{fail, ok, unknown};
    use super::*;

    fn write(value: u64) -> Call {
        Call::WriteProfile { customer: "a".to_owned(), value }
    }

    fn read(at: u64, value: Option<u64>) -> Operation {
        ok(at, Call::ReadProfile { customer: "a".to_owned() }, CallResult::Profile { value })
    }

    #[test]
    fn many_unanswered_writes_hide_no_stale_read() {
        let mut history: Vec<_> = (1..=40).map(|value| unknown(20 * value, write(value))).collect();
        history.extend([
            ok(1_000, write(50), CallResult::Done),
            ok(1_020, write(51), CallResult::Done),
            read(1_040, Some(50)),
        ]);
        let verdict = check(&history);
        assert_eq!((verdict.violations, verdict.undecided), (1, None));
    }

    #[test]
    fn a_stale_read_and_a_lost_write_are_seen() {
        let history = |value| {
            let written = |at, value| ok(at, write(value), CallResult::Done);
            vec![written(20, 1), written(40, 2), unknown(60, write(3)), fail(80, write(4)), read(100, value)]
        };
        assert!(check(&history(Some(2))).holds() && check(&history(Some(3))).holds());
        for wrong in [None, Some(1), Some(4), Some(5)] {
            assert_eq!(check(&history(wrong)).violations, 1, "{wrong:?}");
        }
    }
}
