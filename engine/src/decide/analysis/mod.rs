//! Analyses that run the decision pipeline without serving a customer.

pub mod audience;
pub mod certificate;
pub mod comparisons;
pub mod counterfactual;
pub mod forecast;
pub mod reach;
pub mod what_if;
