//! The most that a period's budgets could earn if all its visits were known in advance.

use std::collections::BTreeMap;

use microlp::{ComparisonOp, LinearExpr, OptimizationDirection, Problem};

use super::market::{Market, Visits};

/// Passes of the search for the lowest bound.
const PASSES: usize = 120;

/// Serves all visits at fixed worths and without budgets. Returns each offer's units, and the sum of values less worths.
pub(super) fn replay(visits: &Visits, worths: &[f64], slots: usize) -> (Vec<u64>, f64) {
    let mut used = vec![0; worths.len()];
    let mut surplus = 0.0;
    let mut best = Vec::new();
    for values in &visits.values {
        best.clear();
        let mut least = 0.0;
        for (offer, (value, worth)) in values.iter().zip(worths).enumerate() {
            if value - worth > least {
                best.insert(best.partition_point(|(other, _)| *other >= value - worth), (value - worth, offer));
                best.truncate(slots);
                least = best.get(slots - 1).map_or(0.0, |(last, _)| *last);
            }
        }
        for (left, offer) in &best {
            (used[*offer], surplus) = (used[*offer] + 1, surplus + left);
        }
    }
    (used, surplus)
}

/// Returns an upper bound of the earnings. It leaves caps per customer out.
///
/// Any worths give a bound (weak duality), so a poor search can only make the product look worse.
/// The search follows the signs of the gradient with growing and shrinking steps (Riedmiller and Braun, 1993).
pub fn dual_bound(market: &Market, visits: &Visits) -> f64 {
    let offers = market.budgets.len();
    let mean = visits.values.iter().flatten().sum::<f64>() / (visits.values.len() * offers) as f64;
    let mut worths = vec![0.0; offers];
    let mut steps = vec![mean / 8.0; offers];
    let mut lowest = f64::INFINITY;
    for _ in 0..PASSES {
        let (used, mut bound) = replay(visits, &worths, market.slots);
        for (offer, budget) in market.budgets.iter().enumerate().filter_map(|(offer, budget)| Some((offer, (*budget)?)))
        {
            bound += worths[offer] * budget as f64;
            let direction = if used[offer] > budget { 1.0 } else { -1.0 };
            let factor = if direction * steps[offer] > 0.0 { 1.2 } else { 0.6 };
            steps[offer] = direction * (steps[offer].abs() * factor).min(mean / 4.0);
            worths[offer] = (worths[offer] + steps[offer]).max(0.0);
        }
        lowest = lowest.min(bound);
    }
    lowest
}

/// Solves the linear program of a small period, with its caps per customer. No whole-numbered plan earns more.
///
/// # Panics
/// If the solver fails.
pub fn optimum(market: &Market, visits: &Visits) -> f64 {
    let mut problem = Problem::new(OptimizationDirection::Maximize);
    let mut by_offer = vec![LinearExpr::empty(); market.budgets.len()];
    let mut by_customer = BTreeMap::new();
    for (values, customer) in visits.values.iter().zip(&visits.customers) {
        let mut shown = LinearExpr::empty();
        for (offer, value) in values.iter().enumerate() {
            let variable = problem.add_var(*value, (0.0, 1.0));
            shown.add(variable, 1.0);
            by_offer[offer].add(variable, 1.0);
            by_customer.entry((*customer, offer)).or_insert_with(Vec::new).push((variable, 1.0));
        }
        problem.add_constraint(shown, ComparisonOp::Le, market.slots as f64);
    }
    for (units, budget) in
        by_offer.into_iter().zip(&market.budgets).filter_map(|(units, budget)| Some((units, (*budget)?)))
    {
        problem.add_constraint(units, ComparisonOp::Le, budget as f64);
    }
    for (units, most) in by_customer.into_values().filter_map(|units| Some((units, market.per_customer?))) {
        if units.len() as u64 > most {
            problem.add_constraint(units, ComparisonOp::Le, most as f64);
        }
    }
    let outcome = problem.solve().expect("showing nothing is feasible, and all is bounded");
    outcome.into_solution().expect("there is no time limit").objective()
}
