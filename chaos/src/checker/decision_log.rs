//! The decision log agrees with the reports, the budgets and the clients.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde_json::Value;

use super::Verdict;
use crate::history::{Call, CallResult, Operation};

/// The sums of one offer in an export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sums {
    proposed: u64,
    impressions: u64,
    /// The counted impressions that a client reported, without the implied ones.
    reported: u64,
    spend_micros: i64,
}

/// The records that a reader of the log has received.
#[derive(Debug, Default)]
pub struct Export {
    /// A hash of each record, by id.
    records: BTreeMap<String, u64>,
    offers: BTreeMap<String, Sums>,
    /// The time of the newest watermark. The times of records sort as text.
    watermark: String,
    /// The ids of the gaps.
    gaps: Vec<String>,
    /// The number of deliveries of records that had been delivered before.
    pub repeats: usize,
    faults: Vec<String>,
}

fn micros(amount: &Value) -> i64 {
    (amount.as_f64().unwrap_or(0.0) * 1e6).round() as i64
}

impl Export {
    /// Adds one delivery of a record.
    pub fn add(&mut self, record: &Value) {
        let [id, kind, time, offer] =
            ["id", "type", "time", "offerId"].map(|name| record[name].as_str().unwrap_or_default());
        let mut hasher = DefaultHasher::new();
        // Two deliveries of a gap may know different ends.
        (kind != "gap").then_some(record).hash(&mut hasher);
        match self.records.entry(id.to_owned()) {
            Entry::Occupied(earlier) => {
                self.repeats += 1;
                return self
                    .faults
                    .extend((*earlier.get() != hasher.finish()).then(|| format!("an id has two contents: {record}")));
            }
            Entry::Vacant(place) => place.insert(hasher.finish()),
        };

        match kind {
            "watermark" => self.watermark = time.max(&self.watermark).to_owned(),
            "gap" => self.gaps.push(id.to_owned()),
            _ if time < self.watermark.as_str() => {
                self.faults.push(format!("after the watermark {}: {record}", self.watermark))
            }
            _ => {}
        }

        if !offer.is_empty() && kind != "alert" {
            let sums = self.offers.entry(offer.to_owned()).or_default();
            let is_impression = record["outcome"] == "impression" && record["counted"] == true;
            sums.proposed += u64::from(kind == "proposition");
            sums.impressions += u64::from(is_impression);
            sums.reported += u64::from(is_impression && record["implied"] == false);
            sums.spend_micros += micros(&record["spend"]);
        }
    }

    /// Returns true if the export has any gap.
    pub fn has_gap(&self) -> bool {
        !self.gaps.is_empty()
    }

    /// Returns the id of a gap in a shard's stream, which means that committed records are lost.
    pub fn committed_gap(&self) -> Option<&String> {
        self.gaps.iter().find(|id| id.contains("-gap-s"))
    }

    /// Compares a complete export with the rows of a report by offer, and with the settled budgets and the
    /// acknowledged impressions in `history`. Without `has_propositions`, the export has only outcomes.
    pub fn check(
        &self,
        invariant: &'static str,
        history: &[Operation],
        report: &Value,
        has_propositions: bool,
    ) -> Verdict {
        let mut verdict = Verdict::new(invariant);
        self.faults.iter().for_each(|fault| verdict.violated(fault.clone(), []));

        let rows = report["items"].as_array().into_iter().flatten();
        let rows: BTreeMap<_, _> = rows.filter_map(|row| Some((row["offerId"].as_str()?, row))).collect();
        let count = |offer: &str, column: &str| rows.get(offer).and_then(|row| row[column].as_u64()).unwrap_or(0);
        let exported = |offer: &str| self.offers.get(offer).copied().unwrap_or_default();
        let is_whole = self.committed_gap().is_none();

        for offer in rows.keys().copied().chain(self.offers.keys().map(String::as_str)) {
            let sums = exported(offer);
            let spend = rows.get(offer).map_or(0, |row| micros(&row["spend"]));
            if is_whole
                && (sums.impressions != count(offer, "impressions") || has_propositions && sums.spend_micros != spend)
                || has_propositions && !self.has_gap() && sums.proposed != count(offer, "proposed")
            {
                verdict.violated(format!("{offer}: the export has {sums:?}, and the report {:?}", rows.get(offer)), []);
            }
        }

        for operation in history {
            let (Call::ReadBudget { offer, settled: true, .. }, Some((_, CallResult::Budget(budget)))) =
                (&operation.call, operation.answered())
            else {
                continue;
            };
            let (acknowledged, unknown) = impressions_of(history, offer);
            let in_report = count(offer, "impressions");
            let reported = exported(offer).reported;
            verdict.examined += in_report as usize;

            if budget.spent != in_report as i64 {
                verdict.violated(
                    format!("{offer}: {} units are spent, and the report has {in_report}", budget.spent),
                    [operation.id],
                );
            }
            if is_whole && !(acknowledged..=acknowledged + unknown).contains(&reported) {
                let what = format!(
                    "{offer}: {acknowledged} impressions were acknowledged and {unknown} unknown; {reported} are exported"
                );
                verdict.violated(what, []);
            }
        }

        verdict
    }
}

/// Returns the number of an offer's impressions that were acknowledged as counted, and of those with an unknown outcome.
fn impressions_of(history: &[Operation], wanted: &str) -> (u64, u64) {
    let calls =
        || history.iter().filter(|operation| matches!(&operation.call, Call::Respond { offer, .. } if offer == wanted));
    let counted =
        calls().filter(|call| matches!(call.answered(), Some((_, CallResult::Responded(flags))) if flags.counts()));
    (counted.count() as u64, calls().filter(|call| call.is_unknown()).count() as u64)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::history::{Budget, Outcome, Responded};

    fn answered(call: Call, answer: CallResult) -> Operation {
        Operation { id: 0, client: 0, invoked_us: 0, call, outcome: Outcome::Ok { sent_us: 0, returned_us: 1, answer } }
    }

    fn impression(id: &str, time: &str) -> Value {
        json!({"id": id, "type": "outcome", "time": time, "offerId": "o", "outcome": "impression", "counted": true, "implied": false})
    }

    fn violations(records: &[Value], [in_report, spent, acknowledged]: [i64; 3]) -> usize {
        let respond = Call::Respond { customer: "c".into(), offer: "o".into(), key: "k".into() };
        let seen = answered(respond, CallResult::Responded(Responded { recorded: true, ..Responded::default() }));
        let mut history = vec![seen; acknowledged as usize];
        let read = Call::ReadBudget { offer: "o".into(), linearizable: true, settled: true };
        history.push(answered(read, CallResult::Budget(Budget { spent, ..Budget::default() })));
        let mut export = Export::default();
        records.iter().for_each(|record| export.add(record));
        export.check("", &history, &json!({"items": [{"offerId": "o", "impressions": in_report}]}), true).violations
    }

    #[test]
    fn any_of_the_four_counts_that_differs_is_seen() {
        let records = [impression("a", "1"), impression("b", "2"), impression("a", "1")];
        assert_eq!(violations(&records, [2, 2, 2]), 0);
        assert!(violations(&records[..1], [2, 2, 2]) > 0);
        for counts in [[3, 2, 2], [2, 1, 2], [2, 2, 1], [2, 2, 3]] {
            assert!(violations(&records, counts) > 0, "{counts:?}");
        }
    }

    #[test]
    fn a_changed_record_and_one_behind_a_watermark_are_seen() {
        assert_eq!(violations(&[impression("a", "1"), impression("a", "2")], [1, 1, 1]), 1);
        let watermark = json!({"id": "w", "type": "watermark", "time": "2"});
        assert_eq!(violations(&[watermark, impression("a", "1")], [1, 1, 1]), 1);
    }
}
