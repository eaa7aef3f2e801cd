//! Tied offers share the customers in proportion to their splits.

use proffer_engine::catalog::{EntityKind, Op};
use proffer_engine::keys::{CustomerId, OfferKey};
use proffer_engine::model::flow::Arbitration;
use proffer_engine::profile::command::decision::RemovalReason;
use proffer_engine::value::Value;

use super::dice::Dice;
use super::scene::{Scene, number, text};
use super::*;

impl Scene {
    /// Offers `o0`, `o1` and so on, which differ only in their splits.
    fn tied(splits: impl IntoIterator<Item = f64>) -> Self {
        let mut scene = Scene::new();
        for (index, split) in splits.into_iter().enumerate() {
            scene.offer(&format!("o{index}"), &[("split", number(split))]);
        }
        scene
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot::compile(&self.made.tenant, self.catalog(), self.made.revision())
    }

    /// Returns the first offer of each of so many customers.
    fn winners(&self, request: &Request, customers: usize) -> Vec<OfferKey> {
        let snapshot = self.snapshot();
        let inputs = self.inputs();
        let mut kernel = Kernel::default();
        let winner = |customer| {
            let customer = CustomerId::new(format!("c{customer}"));
            let request = Request { customer, explain: Explain::Off, ..request.clone() };
            kernel.decide(&snapshot, &inputs, &request).propositions[0].offer
        };
        (0..customers).map(winner).collect()
    }

    fn one(&self) -> Request {
        Request { limit: Some(1), ..self.request() }
    }
}

/// Checks a share to within four standard deviations.
#[track_caller]
fn assert_share(winners: &[OfferKey], counts: impl Fn(OfferKey) -> bool, share: f64) {
    let found = winners.iter().filter(|offer| counts(**offer)).count() as f64;
    let all = winners.len() as f64;
    assert!((found - all * share).abs() <= 4.0 * (all * share * (1.0 - share)).sqrt(), "{found} of {all}, not {share}");
}

#[test]
fn shares_stay_proportional_among_the_offers_that_are_left() {
    let scene = Scene::tied([1.0, 4.0, 2.0, 0.0, 1.0]);
    let key = |index: usize| scene.key(&format!("o{index}"));
    let all = scene.winners(&scene.one(), 4_000);
    let left = scene.winners(&Request { exclude_offers: vec![key(1)], ..scene.one() }, 4_000);
    for (index, (of_all, of_left)) in [(0.125, 0.25), (0.5, 0.0), (0.25, 0.5), (0.0, 0.0)].into_iter().enumerate() {
        assert_share(&all, |offer| offer == key(index), of_all);
        assert_share(&left, |offer| offer == key(index), of_left);
    }
}

#[test]
fn a_new_offer_moves_only_the_customers_that_it_wins() {
    let mut scene = Scene::tied([1.0; 9]);
    let before = scene.winners(&scene.one(), 2_000);
    scene.offer("new", &[]);
    let after = scene.winners(&scene.one(), 2_000);
    let new = scene.key("new");
    assert!(before.iter().zip(&after).all(|(before, after)| after == before || *after == new));
    assert_share(&after, |offer| offer == new, 0.1);
}

#[test]
fn a_large_tie_is_shared_in_proportion_with_heavy_offers_in_it() {
    // 1,200 of split 1, 100 of split 6 and one of split 600.
    let scene = Scene::tied([[1.0; 1_200].as_slice(), &[6.0; 100], &[600.0]].concat());
    let winners = scene.winners(&scene.one(), 3_000);
    let sixes = scene.key("o1200");
    let heavy = scene.key("o1300");
    assert_share(&winners, |offer| offer == heavy, 0.25);
    assert_share(&winners, |offer| (sixes..heavy).contains(&offer), 0.25);
    assert_share(&winners, |offer| offer < scene.key("o600"), 0.25);
}

#[test]
fn a_large_tie_ranks_as_the_naive_evaluation_across_base_and_delta() {
    let mut dice = Dice(1);
    for splits in [&[1.0][..], &[0.0], &[0.0, 0.5, 1.0, 1.0, 3.0]] {
        let mut scene = Scene::tied((0..1_100).map(|_| dice.pick(splits)));
        for index in (0..1_100).step_by(2) {
            scene.creative(&format!("c{index}"), &format!("o{index}"), None);
        }
        let mut snapshot = scene.snapshot();
        for index in (0..1_100).step_by(20) {
            let patch = Value::map([("split", number(dice.pick(splits))), ("shortDesc", text("edited"))]);
            let touched = scene.made.apply(Op::Update {
                kind: EntityKind::Offer,
                id: format!("o{index}"),
                patch,
                expected: None,
            });
            snapshot = snapshot.update(scene.catalog(), &touched, scene.made.revision());
        }
        for index in 0..20 {
            scene.saw(&format!("o{}", index * 7), 1);
        }
        let inputs = scene.inputs();
        let keys = scene.catalog().offers().iter().map(|offer| offer.key).collect::<Vec<_>>();
        for customer in 0..proffer_fuzz::soak_or(24, 4) as usize {
            let request = Request {
                customer: CustomerId::new(format!("c{customer}")),
                limit: Some(dice.pick(&[1, 3, 5])),
                // Several slots share the arrivals that the first has listed.
                slots: if customer % 3 == 0 { scene.placed(&[0, 1, 0]).slots } else { Vec::new() },
                exclude_offers: dice.some_of([0, 50, 95, 99][customer % 4], &keys),
                explain: Explain::Off,
                ..scene.request()
            };
            let found = Kernel::default().decide(&snapshot, &inputs, &request);
            assert_eq!(found, naive(scene.catalog(), &inputs, &request), "customer {customer}, splits {splits:?}");
        }
    }
}

#[test]
fn the_first_slot_is_shared_under_either_arbitration() {
    let mut scene = Scene::tied([3.0, 1.0]);
    scene.creative("c0", "o0", None).creative("c1", "o1", None);
    let [greedy, optimal] = [None, Some(Arbitration::Optimal)]
        .map(|arbitration| scene.winners(&Request { arbitration, ..scene.placed(&[0, 1]) }, 1_000));
    assert_share(&greedy, |offer| offer == scene.key("o0"), 0.75);
    assert_eq!(optimal, greedy);
}

#[test]
fn only_an_equal_of_a_chosen_offer_has_lost_a_tie() {
    let mut scene = Scene::tied([1.0, 0.0]);
    scene.offer("cheaper", &[("businessValue", number(49.0)), ("split", number(1e6))]);
    assert_eq!(scene.proposed(&scene.one()), ["o0"]);
    assert_eq!(scene.why(&scene.one(), "o1"), Some(RemovalReason::LostTie));
    assert_eq!(scene.why(&scene.one(), "cheaper"), Some(RemovalReason::Outscored));
}

#[test]
fn mandatory_offers_keep_their_order_whatever_their_splits() {
    let mut scene = Scene::new();
    for (id, split) in [("b", 1e6), ("a", 0.0)] {
        let members = [
            ("split", number(split)),
            ("mandatory", Value::Bool(true)),
            ("mandatoryReason", text("law")),
            ("mandatoryApprovedBy", text("legal")),
            ("mandatoryExpiresAt", text("2099-01-01T00:00:00Z")),
        ];
        scene.offer(id, &members);
    }
    assert_eq!(scene.proposed(&scene.request()), ["a", "b"]);
}
