//! Cases whose numbers were computed by hand.

use super::*;

const NAMED: Option<Claim> = Some(Claim::Named(KIT, None));
const PROPOSED: Fact = Fact::Proposition { offer: KIT, arm: Arm::Treatment, is_foreign: false };
const REDEEMED: Fact = Fact::Redemption { order: 1, offer: KIT };
const MERGED: Fact = Fact::Merge { from: "lead" };

fn order(amount: i64, claim: Option<Claim>) -> Fact {
    Fact::Order { order: 1, amount, claim }
}

fn refund(refund: Key, amount: Option<i64>) -> Fact {
    Fact::Refund { order: 1, refund, amount }
}

fn unnamed(action: Action, offer: Offer) -> Fact {
    Fact::Outcome { action, offer, decision: None }
}

impl Ledger {
    /// Records live facts. Their keys count from 0.
    fn report(&mut self, customer: Customer, facts: &[Fact]) {
        for &fact in facts {
            self.record(Entry { key: self.entries.len() as Key, customer, source: Source::Live, fact });
        }
    }

    #[track_caller]
    fn assert(&self, expected: &[(&str, i64)]) {
        for &(name, number) in expected {
            assert_eq!(self.profiles().get(name) + self.totals().get(name), number, "{name}");
        }
    }
}

#[test]
fn a_refund_waits_for_its_order_and_repeats_count_nothing() {
    let mut ledger = Ledger::default();
    ledger.report("ann", &[refund(1, Some(30))]);
    ledger.assert(&[("ann metric spent", 0), ("report kit refunds", 0)]);

    ledger.report("ann", &[order(80, NAMED), order(80, None), refund(1, Some(30))]);
    ledger.assert(&[("ann metric spent", 50), ("ann metric orders", 1), ("report kit revenue", 50)]);
}

#[test]
fn a_canceled_order_leaves_metrics_and_budgets_but_stays_in_the_report() {
    let mut ledger = Ledger::default();
    ledger.report("ann", &[order(80, NAMED), refund(1, None)]);
    ledger.assert(&[("ann metric orders", 0), ("ann cap kit conversion", 0), ("budget kit", 0)]);
    ledger.assert(&[("ann cap kit nonrefundable", 1), ("report kit conversions", 1), ("report kit refunds", 1)]);
}

#[test]
fn a_reported_impression_takes_over_the_one_that_a_click_implied() {
    let mut ledger = Ledger::default();
    for action in [Action::Click, Action::Impression] {
        ledger.report("ann", &[unnamed(action, BIKE)]);
        ledger.assert(&[("report bike impressions", 1), ("budget bike", 2)]);
    }
    ledger.assert(&[("ann may see bike", 0), ("ann may see kit", 1)]);
}

#[test]
fn a_merge_keeps_one_order_and_both_refunds() {
    let mut ledger = Ledger::default();
    ledger.report("lead", &[order(100, NAMED), refund(1, Some(30))]);
    ledger.report("ann", &[order(100, NAMED), refund(2, Some(20))]);
    ledger.assert(&[("report kit revenue", 150), ("report kit conversions", 2)]);

    ledger.report("ann", &[MERGED]);
    ledger.assert(&[("report kit revenue", 50), ("report kit conversions", 1)]);
}

#[test]
fn two_profiles_redeem_twice_for_one_order_and_one_refund_undoes_both() {
    let mut ledger = Ledger::default();
    ledger.report("lead", &[REDEEMED]);
    ledger.report("ann", &[REDEEMED, MERGED, REDEEMED]);
    ledger.assert(&[("ann cap kit redemption", 2), ("report kit impressions", 0)]);

    ledger.report("ann", &[Fact::CodeRefund { order: 1, offer: KIT }]);
    ledger.assert(&[("ann cap kit redemption", 0)]);
}

#[test]
fn an_import_can_be_corrected_and_yields_to_a_live_report() {
    let mut ledger = Ledger::default();
    for amount in [8_000, 80] {
        ledger.record(Entry { key: 0, customer: "ann", source: Source::Imported, fact: order(amount, NAMED) });
    }
    ledger.assert(&[("ann metric spent", 80), ("ann metric views", 0), ("report kit revenue", 0)]);

    ledger.report("ann", &[order(70, NAMED)]);
    ledger.assert(&[("ann metric spent", 70), ("ann cap kit conversion", 1), ("report kit revenue", 70)]);
}

#[test]
fn an_order_counts_in_both_arms_whatever_it_claims() {
    let mut ledger = Ledger::default();
    ledger.report("ann", &[PROPOSED, order(80, Some(Claim::Coupon(KIT)))]);
    ledger.report("cem", &[Fact::Proposition { offer: KIT, arm: Arm::Control, is_foreign: false }, order(100, None)]);
    ledger.assert(&[("treatment converted", 1), ("treatment revenue", 80), ("report kit revenue", 80)]);
    ledger.assert(&[("control converted", 1), ("control revenue", 100)]);
}

#[test]
fn the_redeemed_offer_gets_the_revenue_and_the_named_one_only_a_conversion() {
    let mut ledger = Ledger::default();
    ledger.report("ann", &[order(80, Some(Claim::Named(BIKE, None))), REDEEMED]);
    ledger.assert(&[("report kit redemptions", 1), ("report kit conversions", 1), ("report kit revenue", 80)]);
    ledger.assert(&[("report bike conversions", 1), ("report bike revenue", 0)]);
}

#[test]
fn a_view_labels_the_oldest_proposition_and_a_click_the_shown_one() {
    let mut ledger = Ledger::default();
    ledger.report("ann", &[PROPOSED, PROPOSED, unnamed(Action::Impression, KIT), unnamed(Action::Click, KIT)]);
    ledger.assert(&[("label 0 impression", 1), ("label 0 click", 1), ("label 1 impression", 0), ("label 1 click", 0)]);
}

#[test]
fn a_code_refund_from_before_a_merge_leaves_the_other_redemption() {
    let mut ledger = Ledger::default();
    ledger.report("lead", &[REDEEMED]);
    ledger.report("ann", &[REDEEMED, Fact::CodeRefund { order: 1, offer: KIT }, MERGED]);
    ledger.assert(&[("ann cap kit redemption", 1)]);
}

#[test]
fn an_erasure_keeps_totals_and_opt_outs_and_a_repeated_order_counts_nothing() {
    let mut ledger = Ledger::default();
    ledger.report("ann", &[PROPOSED, order(80, NAMED), Fact::OptOut { offer: Some(KIT) }, MERGED, Fact::Erasure]);
    ledger.report("lead", &[order(80, NAMED), refund(1, None), PROPOSED]);
    ledger.assert(&[("report kit proposed", 1), ("report kit revenue", 80), ("treatment customers", 0)]);

    ledger.report("ann", &[Fact::OptIn { offer: Some(KIT) }]);
    ledger.assert(&[("lead metric spent", 0), ("lead may see kit", 0), ("ann may see kit", 1)]);
}
