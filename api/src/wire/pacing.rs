//! The effect of pacing on a score, as an explanation shows it.

use proffer_engine::budget::worth::Worth;
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::keys::OfferKey;
use proffer_engine::profile::command::decision::PacedScore;

use crate::wire::value::{Number, about, round_score};

/// Maximum number of decimals shown for the worth of a budget unit.
const DECIMALS_MAX: usize = 10;

/// The effect of pacing on an offer's score. The offer is ranked by `before − unitWorth`.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PacingEntry<'a> {
    /// The key of the paced cap. If the offer has several, this is the cap whose unit is worth most.
    cap: &'a str,
    /// The score before pacing.
    before: Number,
    /// The amount that pacing subtracts from the score. Null while spending is too far ahead of the budget's plan.
    pub unit_worth: Option<Number>,
    /// The effect of pacing in one sentence.
    pub summary: String,
}

impl<'a> PacingEntry<'a> {
    /// Describes the effect of pacing on one offer.
    pub fn new(catalog: &'a TenantCatalog, offer: OfferKey, paced: PacedScore) -> Self {
        let before = paced.before;
        let worth = (paced.unit_worth != Worth::HELD).then(|| paced.unit_worth.score());
        PacingEntry {
            cap: catalog.caps(offer).iter().find(|cap| cap.cap == paced.cap).map_or("a cap", |cap| &cap.key),
            before: Number(round_score(before)),
            unit_worth: worth.map(|worth| Number(round_score(worth))),
            summary: match worth {
                Some(worth) => subtraction(before, worth),
                None => format!("It scored {}, but its budget is too far ahead of its plan and waits.", about(before)),
            },
        }
    }
}

/// Formats the three numbers of a subtraction with enough decimals that the printed result is correct.
fn subtraction(before: f64, worth: f64) -> String {
    let least = if before.max(worth) < 10.0 { 2 } else { 0 };
    let shown = |number: f64, decimals: usize| format!("{number:.decimals$}").parse().unwrap_or(number);
    let left = |decimals| shown(before, decimals) - shown(worth, decimals);
    let is_readable = |decimals: &usize| shown(worth, *decimals) > 0.0 && (before <= worth || left(*decimals) > 0.0);
    let largest = about(before.max(worth)).split_once('.').map_or(0, |(_, decimals)| decimals.len());
    let decimals = (largest.max(least)..DECIMALS_MAX).find(is_readable).unwrap_or(DECIMALS_MAX);
    let counted = if before <= worth { "nothing".to_owned() } else { format!("{:.decimals$}", left(decimals)) };
    format!("It scored {before:.decimals$}, a unit is worth {worth:.decimals$} now, so {counted} counted.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_numbers_of_the_sentence_subtract_as_they_are_shown() {
        for (before, worth, [shown, unit, counted]) in [
            (0.624, 0.346, ["0.62", "0.35", "0.27"]),
            (0.4831, 0.4793, ["0.483", "0.479", "0.004"]),
            (0.0041, 0.0052, ["0.0041", "0.0052", "nothing"]),
            (1_250.4, 310.2, ["1250", "310", "940"]),
        ] {
            assert_eq!(
                subtraction(before, worth),
                format!("It scored {shown}, a unit is worth {unit} now, so {counted} counted.")
            );
        }
    }
}
