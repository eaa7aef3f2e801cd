//! Selects the customers that a challenger scores instead of the champion (docs/adr/0021).

use crate::keys::{CustomerId, TenantId};
use crate::primitives::stable_hash::draw;

/// Returns true if `customer` is among those that the challenger of `model` scores: the same for ever, and a larger share only adds customers.
pub fn is_challenged(tenant: &TenantId, model: &str, customer: &CustomerId, percent: f64) -> bool {
    percent >= 100.0 || draw(tenant, "challenger", model, customer) * 100.0 < percent
}
