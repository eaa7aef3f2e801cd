//! The pacing study at a size that runs in seconds.

use proffer_engine::model::offer::Pacing;
use proffer_studies::pacing::{Shop, dual_bound, optimum, small_market};

#[test]
fn the_certificate_and_the_dual_bound_lie_above_the_optimum_and_the_earnings_below() {
    // Caps per customer with two slots, and one slot without them.
    for seed in [3, 4] {
        let (market, [before, visits]) = small_market(seed, 300);
        let mut shop = Shop::open(&market, Pacing::Value);
        shop.use_minute_rounds();
        shop.serve(&before);
        shop.certifies = true;
        let served = shop.serve(&visits);
        let optimum = optimum(&market, &visits);
        let certificate = served.certificates[0].unwrap();
        assert!((certificate.earned - served.earned).abs() < 1e-6 && served.over == 0, "{certificate:?}");
        assert!(served.earned <= optimum && optimum <= certificate.at_most.min(dual_bound(&market, &visits)) + 1e-6);
        assert_eq!((certificate.is_loose, certificate.plus_minus), (market.per_customer.is_some(), 0.0));
        assert!(certificate.is_loose || certificate.at_most < 1.1 * optimum, "{certificate:?} against {optimum}");
    }
}
