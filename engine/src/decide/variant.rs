//! Selects which of an offer's creatives a customer sees.

use crate::keys::{CustomerId, TenantId};
use crate::primitives::stable_hash::draw;

/// Picks the customer's variant from `(creative id, split)` pairs. Returns its index. Ties go to the lowest id.
///
/// Uses weighted rendezvous hashing (Schindelhauer and Schomaker, 2005): the smallest `-ln(draw) / split` wins.
/// Changing a variant moves customers only to or from that variant. Returns `None` for an empty list. O(variants).
pub fn choose<'a>(
    tenant: &TenantId,
    customer: &CustomerId,
    variants: impl Iterator<Item = (&'a str, f64)>,
) -> Option<usize> {
    let distances = variants.map(|(id, split)| {
        let distance =
            if split > 0.0 { -libm::log(draw(tenant, "creative", id, customer)) / split } else { f64::INFINITY };
        (distance, id)
    });
    let nearest = distances
        .enumerate()
        .min_by(|(_, left), (_, right)| left.0.total_cmp(&right.0).then_with(|| left.1.cmp(right.1)));
    nearest.map(|(index, _)| index)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(splits: &[f64]) -> Vec<usize> {
        let tenant = TenantId::new("t");
        let mut counts = vec![0; splits.len()];
        for n in 0..8_000 {
            let customer = CustomerId::new(n.to_string());
            counts[choose(&tenant, &customer, ["a", "b", "c"].into_iter().zip(splits.iter().copied())).unwrap()] += 1;
        }
        counts
    }

    #[test]
    fn variants_get_their_share_of_customers() {
        let counts = shares(&[1.0, 3.0]);
        assert!((1_800..2_200).contains(&counts[0]), "{counts:?}");
    }

    #[test]
    fn a_split_of_0_is_never_shown_beside_others() {
        assert_eq!(shares(&[0.0, 1.0, 0.0]), [0, 8_000, 0]);
    }

    #[test]
    fn all_splits_0_show_the_lowest_id() {
        let variants = [("b", 0.0), ("a", 0.0)].into_iter();
        assert_eq!(choose(&TenantId::new("t"), &CustomerId::new("c"), variants), Some(1));
        assert_eq!(shares(&[0.0, 0.0]), [8_000, 0]);
    }

    #[test]
    fn without_creatives_there_is_no_variant() {
        assert_eq!(choose(&TenantId::new("t"), &CustomerId::new("c"), [].into_iter()), None);
        assert_eq!(choose(&TenantId::new("t"), &CustomerId::new("c"), [("a", 0.0)].into_iter()), Some(0));
    }
}
