//! Selects the customers that a challenger scores instead of the champion (docs/adr/0021).

use bincode::{Decode, Encode};

use crate::keys::{CustomerId, TenantId};
use crate::primitives::stable_hash::draw;

/// A model's split of customers between two other models.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Versus {
    /// The model, by key.
    pub model: String,
    /// The share that the challenger scores, 0–100.
    pub percent: f64,
}

impl Versus {
    /// Returns true if the challenger scores this customer.
    pub fn is_challenged(&self, tenant: &TenantId, customer: &CustomerId) -> bool {
        is_challenged(tenant, &self.model, customer, self.percent)
    }
}

/// Returns true if `customer` is among those that the challenger of `model` scores: the same for ever, and a larger share only adds customers.
pub fn is_challenged(tenant: &TenantId, model: &str, customer: &CustomerId, percent: f64) -> bool {
    percent >= 100.0 || draw(tenant, "challenger", model, customer) * 100.0 < percent
}
