//! Analyses that run the decision pipeline without serving a customer.

pub mod audience;
pub mod certificate;
pub mod counterfactual;
pub mod forecast;
pub(super) mod situation;
pub mod what_if;
