//! The certificate: a day's earnings as a share of the most that the paced budgets could have earned.
//!
//! For any worths of at least 0, `earned + missed + left over × worth` is at least the optimum. docs/reference/pacing.md has the proof.

use bincode::{Decode, Encode};

use crate::budget::worth::Worth;
use crate::decide::context::Scratch;
use crate::decide::kernel::decide;
use crate::decide::rank::pacing::{score_before, worth_of};
use crate::decide::request::{Explain, Request};
use crate::decide::situation::Situation;
use crate::keys::CapKey;
use crate::limits::EXPLANATION_BUDGETS;
use crate::model::flow::Arbitration;
use crate::profile::command::decision::{Decision, Proposition, PropositionKind};
use crate::profile::state::Profile;
use crate::profile::state::view::{EscrowView, Free, Subject};
use crate::snapshot::{Binding, Snapshot};
use crate::time::Timestamp;

/// The share of decisions that are sampled for the pacing certificate and ranked a second time.
pub const SAMPLED_SHARE: f64 = 0.01;

/// The score that one decision missed, compared with the best answer at the morning's unit worths (prices).
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Missed {
    /// The best answer's total score minus the decision's total score. Never negative.
    pub score: f64,
    /// True if a limit without a price raised `score`: the customer's history, an unpaced cap or an atomic channel.
    pub is_loose: bool,
}

/// An escrow view that prices units as at the day's start. Paced caps are unlimited; all are if `is_unlimited`.
struct Morning<'a> {
    escrow: &'a dyn EscrowView,
    is_unlimited: bool,
}

impl EscrowView for Morning<'_> {
    fn free(&self, cap: CapKey, now: Timestamp) -> Option<Free> {
        let free = self.escrow.free(cap, now);
        let morning = free.map_or(Worth::ZERO, |free| free.morning);
        let is_paced = free.is_some_and(|free| free.worth.max(morning) > Worth::ZERO);
        if self.is_unlimited || is_paced { Some(Free { worth: morning, ..Free::unlimited(cap) }) } else { free }
    }
}

fn regular(decision: &Decision) -> impl Iterator<Item = &Proposition> {
    decision.propositions.iter().filter(|proposition| proposition.kind == PropositionKind::Regular)
}

/// Returns the sum of a decision's scores before pacing. `None` for a control group, which the certificate leaves out.
/// `escrow` must be the escrow that the decision used. O(propositions).
pub fn earned(snapshot: &Snapshot, escrow: &dyn EscrowView, decision: &Decision, now: Timestamp) -> Option<f64> {
    let is_control = decision.arm.as_ref().is_some_and(|arm| arm.control);
    (!is_control).then(|| regular(decision).map(|chosen| score_before(snapshot, escrow, chosen, now)).sum())
}

impl Situation<'_> {
    /// Returns the score that `decision`, made with `seed`, missed against a ranking at the morning's worths.
    /// Returns `None` for a control group, or if the work budget is exceeded. O(two decisions).
    pub fn missed(&self, decision: &Decision, seed: u64) -> Option<Missed> {
        let Situation { snapshot, subject, escrow, learned, request, at } = *self;
        let cost: f64 = regular(decision)
            .map(|chosen| worth_of(snapshot, escrow, chosen, at.now, |free| free.morning).score())
            .sum();
        let had = earned(snapshot, escrow, decision, at.now)? - cost;

        let mut request = Request { explain: Explain::Off, arbitration: Some(Arbitration::Optimal), ..request.clone() };
        // Without limits, a mandatory offer that the answer did not have would take a place and earn nothing.
        let mandatory = snapshot.parts.iter().flat_map(|part| {
            let running =
                part.block.mandatory.iter().filter(|(position, until)| at.now < *until && part.present.has(*position));
            running.map(|(position, _)| part.block.keys[*position as usize])
        });
        request
            .exclude_offers
            .extend(mandatory.filter(|offer| decision.propositions.iter().all(|chosen| chosen.offer != *offer)));

        let mut scratch = Scratch::new();
        scratch.steps = Some(snapshot.shared.decision_steps.saturating_mul(EXPLANATION_BUDGETS));
        let binding = &mut Binding::new();
        let scratch = &mut scratch;
        let mut best = |subject, is_unlimited| {
            scratch.ignores_coupling = is_unlimited;
            let escrow = Morning { escrow, is_unlimited };
            let best = decide(snapshot, subject, binding, &escrow, learned, &request, at, seed, scratch);
            best.remarks.over_budget.is_none().then(|| regular(&best).map(|chosen| chosen.score).sum::<f64>())
        };

        let fresh = subject.profile.map(Profile::without_contacts);
        let free = best(Subject { profile: fresh.as_ref(), ..subject }, true)?;
        let limited = best(subject, false)?;
        Some(Missed { score: (free.max(limited) - had).max(0.0), is_loose: free > limited })
    }
}

/// The totals of one day's decisions. Totals from several nodes can be added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Encode, Decode)]
pub struct Earnings {
    decisions: u64,
    /// The sum of the decisions' scores before pacing.
    earned: f64,
    /// The number of sampled decisions (`samples`), and the number of samples with a loose bound (`loose`).
    samples: u64,
    loose: u64,
    /// Statistics of the samples' missed scores: their sum, their sum of squares and their maximum.
    missed: f64,
    squares: f64,
    largest: f64,
}

/// An upper bound on the total score that a day's decisions could have earned with the paced budgets.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Certificate {
    /// The number of decisions that the certificate covers.
    pub decisions: u64,
    /// The number of decisions that were sampled and ranked again.
    pub samples: u64,
    /// The sum of all covered decisions' scores before pacing.
    pub earned: f64,
    /// The estimated upper bound of the day's earnings.
    pub at_most: f64,
    /// Half the width of the 95 % confidence interval around `at_most`; 0 if every decision was sampled.
    pub plus_minus: f64,
    /// True if limits that pacing does not price raised the bound in more than 1 % of the samples.
    pub is_loose: bool,
}

impl Earnings {
    /// Adds one decision, and its score as returned by [`earned`], to the totals.
    pub fn count(&mut self, earned: f64) {
        self.decisions += 1;
        self.earned += earned;
    }

    /// Adds a sampled decision's missed score. Call [`Earnings::count`] for the same decision too.
    pub fn sample(&mut self, Missed { score, is_loose }: Missed) {
        let loose = is_loose.into();
        self.add(&Earnings {
            samples: 1,
            loose,
            missed: score,
            squares: score * score,
            largest: score,
            ..Self::default()
        });
    }

    /// Adds the totals in `other` to these totals.
    pub fn add(&mut self, other: &Earnings) {
        *self = Earnings {
            decisions: self.decisions.saturating_add(other.decisions),
            earned: self.earned + other.earned,
            samples: self.samples.saturating_add(other.samples),
            loose: self.loose.saturating_add(other.loose),
            missed: self.missed + other.missed,
            squares: self.squares + other.squares,
            largest: self.largest.max(other.largest),
        };
    }

    /// Returns the certificate; `None` without samples or earnings. `left_over` is the morning worth of unused units.
    ///
    /// Most decisions miss nothing, so a normal interval is too narrow. The rule of three allows for rare unsampled
    /// gaps (Hanley and Lippman-Hand, 1983), each as large as the largest sampled gap or a decision's mean earnings.
    pub fn certificate(&self, left_over: f64) -> Option<Certificate> {
        let Earnings { decisions, earned, samples, .. } = *self;
        if samples == 0 || earned <= 0.0 {
            return None;
        }

        let all = decisions.max(samples) as f64;
        let sampled = samples as f64;
        let mean = self.missed / sampled;
        let variance = (self.squares - self.missed * mean).max(0.0) / (sampled - 1.0).max(1.0);
        let error = 1.96 * libm::sqrt(variance / sampled) + 3.0 * self.largest.max(earned / all) / sampled;

        Some(Certificate {
            decisions,
            samples,
            earned,
            at_most: earned + mean * all + left_over,
            plus_minus: error * all * libm::sqrt(1.0 - sampled / all),
            is_loose: self.loose.saturating_mul(100) > samples,
        })
    }
}
