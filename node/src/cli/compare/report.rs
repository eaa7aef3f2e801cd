//! The sums and examples of a comparison. Their size depends on the catalog, and not on the number of lines.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use proffer_engine::collections::SortDyn;
use serde::{Serialize, Serializer};

use super::line::{Compared, Kind, Reason};

/// Maximum number of invalid lines, of warnings, and of one group's offers that a report names.
const NAMED_MAX: usize = 100;
/// Number of a group's offers that the text names.
const OFFERS_PRINTED: usize = 3;
/// Warnings about causes that a dry run cannot tell apart, each with the reasons that they can hide behind.
const HIDDEN_CAUSES: [(&[&str], &str); 3] = [
    (
        &["global_cap"],
        "in a dry run, a new or small budget can show as global_cap although it is not exhausted; \
         `proffer budgets` lists the exhausted ones",
    ),
    (
        &["profile_cap", "contact_policy"],
        "caps and policies count all imported impressions, even those that followed these requests: compare requests \
         that are newer than the history",
    ),
    (
        &["order", "rank"],
        "fatigue lowers the scores of offers that a customer has seen: if the old system has none, set fatigueStrength to 0",
    ),
];

/// The result of `proffer compare`. Serializing it gives the output of `--json`.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Report {
    /// Number of valid lines: the sum of the next three.
    pub compared: u64,
    same: u64,
    other_order: u64,
    other_offers: u64,
    pub invalid: u64,
    /// The line at which an error ended the run.
    pub stopped_at_line: Option<u64>,
    #[serde(serialize_with = "write_groups")]
    groups: BTreeMap<Reason, ReasonGroup>,
    invalid_lines: Vec<InvalidLine>,
    warnings: BTreeSet<String>,
    #[serde(skip)]
    examples_max: usize,
}

/// The differences that have one reason.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct ReasonGroup {
    /// Number of lines with such a difference.
    requests: u64,
    /// Number of differences for each of the first [`NAMED_MAX`] offers.
    offers: BTreeMap<String, u64>,
    /// Number of differences for all further offers.
    unlisted: u64,
    examples: Vec<Example>,
    #[serde(skip)]
    last_line: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Example {
    line: u64,
    customer_id: String,
    offer: String,
    old: Vec<String>,
    proffer: Vec<String>,
    explanation: Vec<String>,
}

#[derive(Serialize)]
struct InvalidLine {
    line: u64,
    error: String,
}

impl Report {
    pub fn new(examples_max: usize) -> Self {
        Report { examples_max, ..Report::default() }
    }

    pub fn add(&mut self, line: u64, compared: &Compared) {
        self.compared += 1;
        match &compared.differences[..] {
            [] => self.same += 1,
            [only] if only.reason.kind == Kind::Order => self.other_order += 1,
            _ => self.other_offers += 1,
        }

        self.warnings.extend(compared.warnings.iter().take(NAMED_MAX.saturating_sub(self.warnings.len())).cloned());
        for difference in &compared.differences {
            let causes = HIDDEN_CAUSES.iter().filter(|(reasons, _)| reasons.contains(&&*difference.reason.reason));
            self.warnings.extend(causes.map(|(_, warning)| (*warning).to_owned()));

            let group = self.groups.entry(difference.reason.clone()).or_default();
            if group.offers.len() < NAMED_MAX || group.offers.contains_key(&difference.offer) {
                *group.offers.entry(difference.offer.clone()).or_default() += 1;
            } else {
                group.unlisted += 1;
            }

            if std::mem::replace(&mut group.last_line, line) == line {
                continue;
            }
            group.requests += 1;
            if group.examples.len() < self.examples_max {
                group.examples.push(Example {
                    line,
                    customer_id: compared.customer_id.clone(),
                    offer: difference.offer.clone(),
                    old: compared.old.clone(),
                    proffer: compared.proffer.clone(),
                    explanation: difference.explanation.clone(),
                });
            }
        }
    }

    pub fn add_invalid(&mut self, line: u64, error: String) {
        self.invalid += 1;
        if self.invalid_lines.len() < NAMED_MAX {
            self.invalid_lines.push(InvalidLine { line, error });
        }
    }

    /// Formats a number of lines with its share of the compared lines.
    fn share(&self, count: u64) -> String {
        // Only all lines are 100 %, and only none are 0 %.
        let percent = match 100.0 * count as f64 / self.compared.max(1) as f64 {
            percent if count == 0 || count == self.compared => percent,
            percent => percent.clamp(0.1, 99.9),
        };
        format!("{count} ({percent:.1} %)")
    }
}

#[derive(Serialize)]
struct NamedGroup<'a> {
    #[serde(flatten)]
    reason: &'a Reason,
    #[serde(flatten)]
    group: &'a ReasonGroup,
}

/// Returns the groups by kind, and the largest of a kind first.
fn sorted(groups: &BTreeMap<Reason, ReasonGroup>) -> Vec<NamedGroup<'_>> {
    let mut sorted: Vec<_> = groups.iter().map(|(reason, group)| NamedGroup { reason, group }).collect();
    sorted.sort_dyn_by_key(|named| (named.reason.kind, Reverse(named.group.requests)));
    sorted
}

fn write_groups<S: Serializer>(groups: &BTreeMap<Reason, ReasonGroup>, serializer: S) -> Result<S::Ok, S::Error> {
    sorted(groups).serialize(serializer)
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "Requests compared: {}", self.compared)?;
        writeln!(out, "  Same answer:   {}", self.share(self.same))?;
        writeln!(out, "  Another order: {}", self.share(self.other_order))?;
        writeln!(out, "  Other offers:  {}", self.share(self.other_offers))?;
        if self.invalid > 0 {
            writeln!(out, "Invalid lines: {}", self.invalid)?;
        }

        let mut kind = None;
        for NamedGroup { reason, group } in sorted(&self.groups) {
            if kind.replace(reason.kind) != Some(reason.kind) {
                let title = match reason.kind {
                    Kind::Missing => "Offers that only the old system proposed",
                    Kind::Added => "Offers that only Proffer proposes",
                    Kind::Order => "Offers in another order",
                };
                writeln!(out, "\n{title}")?;
            }
            writeln!(out, "  {} {}: {}", self.share(group.requests), reason.reason, reason.detail)?;
            write!(out, "{group}")?;
        }

        self.warnings.iter().try_for_each(|warning| write!(out, "\nWarning: {warning}."))
    }
}

impl fmt::Display for ReasonGroup {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut offers: Vec<_> = self.offers.iter().collect();
        offers.sort_dyn_by_key(|(_, count)| Reverse(**count));
        let others = if offers.len() > OFFERS_PRINTED { " and others" } else { "" };
        let named: Vec<_> =
            offers.iter().take(OFFERS_PRINTED).map(|(name, count)| format!("{name:?} ({count})")).collect();
        writeln!(out, "    Offers: {}{others}", named.join(", "))?;
        for Example { line, customer_id, old, proffer, explanation, .. } in &self.examples {
            writeln!(out, "    Line {line}, customer {customer_id:?}: old {old:?}, Proffer {proffer:?}")?;
            explanation.iter().try_for_each(|sentence| writeln!(out, "      {sentence}"))?;
        }
        Ok(())
    }
}
