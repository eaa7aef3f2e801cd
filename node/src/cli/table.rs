//! Renders answers as tables for people.

use std::fmt::{Display, Write};

use comfy_table::{ColumnConstraint, ContentArrangement, Table, presets};
use proffer_api::answers::{Entry, Number, RecommendAnswer};

/// Returns an empty table with this header.
pub fn new_table(header: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_BORDERS_ONLY).set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header(header.iter().copied());
    table
}

/// Maximum width of a decision's tables, in characters.
const WIDTH_MAX: u16 = 100;

/// Wraps a table to the terminal, and to [`WIDTH_MAX`] columns at most. Columns without any value are hidden.
pub(super) fn fitted(mut table: Table) -> Table {
    table.set_width(table.width().map_or(WIDTH_MAX, |terminal| terminal.min(WIDTH_MAX)));
    let is_blank = |index| table.column_cells_iter(index).flatten().all(|cell| cell.content().is_empty());
    let blank: Vec<bool> = (0..table.column_iter().count()).map(|index| !table.is_empty() && is_blank(index)).collect();
    for (column, is_blank) in table.column_iter_mut().zip(blank) {
        column.set_padding((u16::from(column.index == 0), 1));
        if is_blank {
            column.set_constraint(ColumnConstraint::Hidden);
        }
    }
    table
}

/// Formats an optional value as a table cell. Returns an empty string for `None`.
pub(super) fn cell(value: Option<impl Display>) -> String {
    value.map_or_else(String::new, |value| value.to_string())
}

fn number(Number(number): Number) -> String {
    format!("{number:.3}")
}

/// Formats a score multiplier. Returns an empty string for 1, which does not change the score.
fn modifier(factor: Number) -> String {
    if factor == Number(1.0) { String::new() } else { number(factor) }
}

/// Returns the table cells for one proposed offer.
fn row(entry: &Entry<'_>) -> Vec<String> {
    let (rank, offer, placement, score, explanation, how) = match entry {
        Entry::Compact(entry) => (entry.rank, "", None, entry.score, None, "ranked"),
        Entry::Standard(entry) => {
            let how = match (entry.mandatory, entry.fallback) {
                (true, _) => "mandatory",
                (_, true) => "fallback",
                _ if entry.explanation.as_ref().is_some_and(|explanation| explanation.ranking_scores.explored) => {
                    "explored"
                }
                _ => "ranked",
            };
            (entry.rank, entry.offer_name, entry.placement, entry.score, entry.explanation.as_deref(), how)
        }
    };

    let factors = explanation.map(|explanation| &explanation.ranking_scores).map(|factors| {
        let worth = factors.pacing.as_ref().and_then(|pacing| pacing.unit_worth);
        [
            number(factors.propensity),
            number(factors.relevance),
            number(factors.impact),
            number(factors.emphasis),
            modifier(factors.matching),
            modifier(factors.fatigue),
            modifier(factors.boost),
            cell(worth.map(|Number(worth)| number(Number(-worth)))),
        ]
    });

    let mut cells = vec![rank.to_string(), offer.to_owned(), cell(placement), number(score)];
    cells.extend(factors.unwrap_or_default());
    cells.push(how.to_owned());
    cells
}

/// Renders a decision with its explanation: the funnel, one row per proposition, and why other offers are absent.
pub fn decision(answer: &RecommendAnswer<'_>) -> String {
    let mut out = String::new();
    let mut table = new_table(&[
        "#",
        "offer",
        "placement",
        "score",
        "P",
        "R",
        "I",
        "E",
        "match",
        "fatigue",
        "boost",
        "paced",
        "how",
    ]);
    table.add_rows(answer.decisions.iter().map(row));

    let funnel = answer.meta.funnel;
    // Writing to a String cannot fail.
    let _ = writeln!(
        out,
        "{} · flow {} v{}\n{} candidates → {} qualified → {} not suppressed → {} within contact policy → {} proposed",
        answer.customer_id,
        answer.decision_flow_key.unwrap_or("base"),
        answer.decision_flow_version,
        funnel.total_candidates,
        funnel.after_qualification,
        funnel.after_suppression,
        funnel.after_contact_policy,
        answer.count,
    );
    let _ = writeln!(out, "{}", fitted(table));
    let _ = writeln!(out, "P propensity · R relevance · I impact (business value) · E emphasis (priority)");

    for entry in &answer.decisions {
        let Entry::Standard(entry) = entry else { continue };
        let features = entry.explanation.iter().flat_map(|explanation| &explanation.ranking_scores.features);
        let effects: Vec<_> = features.map(|one| format!("{} {:+.2}", one.feature, one.effect.0)).collect();
        if !effects.is_empty() {
            let _ = writeln!(out, "#{} moved most by {}", entry.rank, effects.join(" · "));
        }
    }

    if let Some(explanation) = answer.explanation.as_ref().filter(|explanation| !explanation.removed.is_empty()) {
        let mut table = new_table(&["not proposed", "removed at", "why"]);
        for entry in &explanation.removed {
            let name = if entry.offer_name.is_empty() { entry.offer_id } else { entry.offer_name };
            let paced = cell(entry.pacing.as_ref().map(|pacing| format!(": {}", pacing.summary)));
            table.add_row([name, entry.stage, &format!("{}{paced}", entry.detail)]);
        }
        let _ = writeln!(out, "{}", fitted(table));
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::client::typed;

    fn answer(decisions: Value, removed: Value) -> Value {
        let meta = json!({"totalCandidates": 2, "afterQualification": 1, "afterSuppression": 1, "afterContactPolicy": 1,
            "degradedScoring": false});
        json!({"customerId": "ann", "decisionFlowVersion": 0, "count": 0, "decisions": decisions, "meta": meta,
            "explanation": {"removed": removed}})
    }

    #[test]
    fn a_standard_entry_is_not_read_as_a_compact_one() {
        let entries = json!([{"offerId": "offer_1", "score": 1, "rank": 1},
            {"offerId": "offer_2", "offerName": "\"Tea\"", "score": 0.5, "rank": 2, "priority": 50, "personalization": {"a": 1},
                "shortDesc": "", "mandatory": false, "fallback": true}]);
        let answer = answer(entries, json!([]));
        let rows: Vec<_> =
            typed::<RecommendAnswer<'_>>(&answer).unwrap().decisions.iter().map(|entry| row(entry).join("|")).collect();
        assert_eq!(rows, ["1|||1.000|||||||||ranked", "2|\"Tea\"||0.500|||||||||fallback"]);
    }

    #[test]
    fn removed_offers_are_named_where_a_name_is_known_and_by_id_otherwise() {
        let removed = json!([
            {"offerId": "offer_1", "offerName": "Free delivery", "stage": "qualification", "ruleId": "rule_1", "detail": "adults"},
            {"offerId": "offer_2", "offerName": "", "stage": "rank", "detail": "lost a tie"}]);
        let output = decision(&typed(&answer(json!([]), removed)).unwrap());
        assert!(
            output.contains("Free delivery") && output.contains("adults") && output.contains("offer_2"),
            "{output}"
        );
        assert!(!output.contains("offer_1"), "{output}");
    }
}
