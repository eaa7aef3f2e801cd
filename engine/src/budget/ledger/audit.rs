//! Checks a shard's report against the ledger, and stops an account's grants when the two disagree.

use super::{Account, Ledger};
use crate::budget::escrow::EscrowReport;
use crate::keys::ShardId;

/// A contradiction between a shard's report and the ledger. Lost, duplicated or reordered messages never cause one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Discrepancy {
    /// `returned + free + reserved + spent` differs from `granted_seen + minted`.
    #[error("the shard's budget totals do not add up; report this as a bug")]
    Unbalanced,
    /// The shard has received more than the ledger has granted.
    #[error("the shard has budget units that the ledger never granted; report this as a bug")]
    NeverGranted,
    /// The shard has a newer version of the terms than the ledger.
    #[error("the shard has a newer version of the budget than the ledger; report this as a bug")]
    NewerTerms,
    /// The shard has counted units without a grant, although the account is strict.
    #[error("the shard spent units of a strict cap without a grant from the ledger; report this as a bug")]
    Minted,
}

impl Account {
    /// Checks a report against this account. O(log shards).
    pub(super) fn check(&self, shard: ShardId, report: &EscrowReport) -> Result<(), Discrepancy> {
        let given = self.shards.get(&shard).copied().unwrap_or_default();
        let sum = |parts: &[u64]| parts.iter().copied().map(i128::from).sum::<i128>();
        let EscrowReport { granted_seen, minted, returned, free, reserved, spent, version, .. } = *report;
        if spent != sum(&[granted_seen, minted]) - sum(&[returned, free, reserved]) {
            Err(Discrepancy::Unbalanced)
        } else if granted_seen > given.granted {
            Err(Discrepancy::NeverGranted)
        } else if version > self.version {
            Err(Discrepancy::NewerTerms)
        } else if minted > given.minted_seen && !given.loose {
            Err(Discrepancy::Minted)
        } else {
            Ok(())
        }
    }
}

impl Ledger {
    /// Starts an audit after [`Ledger::see`] has refused a report. The account grants nothing until all `shards` send a
    /// valid report under a new version of the terms. Returns true if the shards must be sent that version.
    ///
    /// The shard's units leave the pool, so that they are not granted twice. An unbalanced report changes no total.
    pub fn audit(&mut self, shard: ShardId, report: &EscrowReport, shards: u16) -> bool {
        let Some(account) = self.accounts.get_mut(&report.account) else { return false };
        let is_balanced = account.check(shard, report) != Err(Discrepancy::Unbalanced);
        let given = account.shards.entry(shard).or_default();
        let is_under_way = given.loose;
        let mut version = account.version;
        if is_balanced {
            given.granted = given.granted.max(report.granted_seen);
            version = version.max(report.version);
        }

        if is_under_way && version == account.version {
            return false;
        }

        account.version = version.saturating_add(1);
        for shard in (0..shards).map(ShardId) {
            account.shards.entry(shard).or_default().loose = true;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::escrow::EscrowAccount;
    use crate::budget::ledger::{LedgerError, Terms};
    use crate::budget::message::AccountId;
    use crate::keys::CapKey;
    use crate::time::{Span, Timestamp};

    const ID: AccountId = AccountId { tenant: 0, cap: CapKey(0), ordinal: 0 };
    const NOW: Timestamp = Timestamp(0);
    const SHARDS: [ShardId; 2] = [ShardId(0), ShardId(1)];

    /// Returns a ledger with 80 units, and the report of shard 0, which holds 10 of them.
    fn granted() -> (Ledger, EscrowReport) {
        let mut ledger = Ledger::default();
        ledger
            .open(
                ID,
                Terms {
                    limit: 80,
                    span: Span::ALWAYS,
                    unit: 1,
                    cooling_ms: 0,
                    soft: false,
                    kind: Default::default(),
                    edition: 0,
                },
                2,
            )
            .unwrap();
        let message = ledger.grant(ID, SHARDS[0], 0, 2, NOW).unwrap();
        (ledger, EscrowAccount::open(&message, NOW).report(ID, NOW))
    }

    /// Books the report of a shard that knows all that the ledger knows.
    fn confirm(ledger: &mut Ledger, shard: ShardId) {
        let report = EscrowAccount::open(&ledger.message(ID, shard, NOW).unwrap(), NOW).report(ID, NOW);
        ledger.see(shard, report, NOW).unwrap();
    }

    fn grants(ledger: &Ledger) -> bool {
        ledger.account(ID).unwrap().grant_size(2, Timestamp(0)) > 0
    }

    #[test]
    fn each_discrepancy_stops_grants_until_all_shards_have_reported() {
        let (before, sound) = granted();
        for (report, discrepancy, pool) in [
            (EscrowReport { returned: 11, ..sound }, Discrepancy::Unbalanced, 70),
            (EscrowReport { granted_seen: 50, version: 9, ..sound }, Discrepancy::Unbalanced, 70),
            (EscrowReport { granted_seen: 50, spent: 40, ..sound }, Discrepancy::NeverGranted, 30),
            (EscrowReport { version: 9, ..sound }, Discrepancy::NewerTerms, 70),
            (EscrowReport { minted: 5, spent: 5, ..sound }, Discrepancy::Minted, 65),
        ] {
            let mut ledger = before.clone();
            assert_eq!(ledger.see(SHARDS[0], report, NOW), Err(LedgerError::Discrepancy(discrepancy)));
            assert_eq!(ledger, before, "a refused report changes nothing");
            assert!(ledger.audit(SHARDS[0], &report, 2));
            assert!(!ledger.audit(SHARDS[0], &report, 2), "the audit is under way");
            assert_eq!(ledger.see(SHARDS[0], report, NOW).is_ok(), discrepancy != Discrepancy::Unbalanced);
            assert_eq!(ledger.account(ID).unwrap().pool(), pool, "{discrepancy:?}");

            confirm(&mut ledger, SHARDS[1]);
            ledger.see(SHARDS[0], sound, NOW).unwrap();
            assert!(!grants(&ledger), "{discrepancy:?}: a report from before the audit does not end it");
            confirm(&mut ledger, SHARDS[0]);
            assert!(grants(&ledger), "{discrepancy:?}");
        }
    }
}
