//! Selects the customers that a challenger scores instead of the champion (docs/adr/0021).

use crate::keys::{CustomerId, TenantId};
use crate::primitives::stable_hash::draw;

/// Returns true if the challenger of `model` scores this customer.
/// The assignment is stable, and a larger `percent` only adds customers.
pub fn is_challenged(tenant: &TenantId, model: &str, customer: &CustomerId, percent: f64) -> bool {
    percent >= 100.0 || draw(tenant, "challenger", model, customer) * 100.0 < percent
}
