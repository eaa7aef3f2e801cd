//! The law "Once per id" of docs/adr/0079: an order or a redemption that was accepted under an id never counts under that
//! id again, whichever merges, sign-outs and erasures follow.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_fuzz::{Choices, soak_or};
use serde_json::{Value, json};

use super::{is_refused_as_moved, merge, order, random_bytes, status, totals, try_order};
use crate::real_cases::Shop;

const IDS: [&str; 6] = ["a", "b", "c", "d", "visitor:web:v", "visitor:web:w"];
const STEPS: usize = 32;

/// Longer than a device link lasts.
const MONTH: Duration = Duration::from_secs(31 * 24 * 3600);

/// One call about the same order. The numbers are places in [`IDS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Order(usize),
    Redeem(usize),
    Refund(usize),
    Merge { from: usize, into: usize },
    Unlink(usize),
    Erase(usize),
    WaitForLinksToExpire,
}

fn draw(choices: &mut Choices<'_>) -> Step {
    let id = choices.below(IDS.len());
    match choices.below(100) {
        0..12 => Step::Order(id),
        12..18 => Step::Redeem(id),
        18..23 => Step::Refund(id),
        23..70 => Step::Merge { from: id, into: (id + 1 + choices.below(IDS.len() - 1)) % IDS.len() },
        70..87 => Step::Unlink(id),
        87..99 => Step::Erase(id),
        _ => Step::WaitForLinksToExpire,
    }
}

async fn open_shop() -> Shop {
    let shop = Shop::open().await;
    shop.post("code-pools", json!({"name": "P", "offerId": "A", "kind": "shared", "code": "SAVE"})).await;
    shop
}

/// Makes one call under ids that end with `suffix`. For an accepted order or redemption, returns whether it has counted.
async fn call(shop: &Shop, suffix: u32, step: Step) -> Option<bool> {
    let name = |id: usize| format!("{}{suffix}", IDS[id]);
    let delete = async |path: String| status(shop, "DELETE", &path, Value::Null).await;

    match step {
        Step::Order(id) => {
            let answer = try_order(shop, &name(id), "1", 100).await;
            return answer["repeat"].as_bool().map(|is_repeat| !is_repeat);
        }
        Step::Redeem(id) => {
            let body = json!({"customerId": name(id), "code": "SAVE", "cartId": "1", "orderId": "1"});
            let answer = shop.node.call("POST", "/api/v1/redemptions/redeem", &body.to_string()).await.json();
            return (answer["valid"] == true).then(|| answer["repeat"] != true);
        }
        Step::Refund(id) => _ = try_order(shop, &name(id), "1", -1).await,
        Step::Merge { from, into } => _ = merge(shop, &name(from), &name(into)).await,
        Step::Unlink(id) => _ = delete(format!("profiles/{}/alias", name(id))).await,
        Step::Erase(id) => _ = delete(format!("profiles/{}", name(id))).await,
        Step::WaitForLinksToExpire => shop.node.clock.advance(MONTH),
    }
    None
}

/// Makes the calls, and after each one repeats every order and redemption that was accepted so far.
/// Returns the calls up to the first repeat that counts, and that repeat; `None` if the law holds.
async fn first_violation(shop: &Shop, suffix: u32, steps: &[Step]) -> Option<Vec<Step>> {
    let mut accepted = BTreeSet::new();
    for (place, &step) in steps.iter().enumerate() {
        if call(shop, suffix, step).await.is_some() {
            accepted.insert(step);
        }

        for &repeat in &accepted {
            if call(shop, suffix, repeat).await == Some(true) {
                return Some([&steps[..=place], &[repeat]].concat());
            }
        }
    }
    None
}

#[tokio::test(start_paused = true)]
async fn no_id_counts_an_order_or_a_redemption_twice() {
    let shop = open_shop().await;
    for seed in 0..soak_or(60, 20) {
        let bytes = random_bytes(seed);
        let mut choices = Choices::new(&bytes);
        let steps = Vec::from_iter((0..STEPS).map(|_| draw(&mut choices)));
        let broken = first_violation(&shop, seed, &steps).await;
        assert!(broken.is_none(), "the last call has counted again: {broken:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn rare_histories_count_once() {
    use Step::{Erase, Merge, Order, Redeem, Refund, Unlink, WaitForLinksToExpire};
    let [a, b, c, d, device, tablet] = [0, 1, 2, 3, 4, 5];
    let link = |from, into| Merge { from, into };

    let passed_on = [Order(device), link(device, a), link(device, b), link(a, c), Unlink(a)];
    let returned = [link(a, b), Unlink(a), link(c, a)];

    let histories: [&[Step]; _] = [
        // A device repeats the order of its erased user, and then gets another user.
        &[Order(a), link(device, a), Erase(a), Order(device), link(device, b), Order(device)],
        &[Redeem(a), link(device, a), Erase(a), Redeem(device), link(device, b), Redeem(device)],
        // An erased id goes to one customer, and then to another.
        &[Redeem(a), Erase(a), link(a, b), Unlink(a), link(a, c), Redeem(a)],
        // A merge brings another customer's refund, redemption or report of the order that has moved.
        &[Order(b), link(b, a), Unlink(b), Refund(c), link(c, b), Order(b)],
        &[Order(b), link(b, a), Unlink(b), Redeem(c), link(c, b), Order(b)],
        &[Redeem(b), link(b, a), Unlink(b), Order(c), link(c, b), Redeem(b)],
        // An id passes on another customer's copy, and then gets its own order back.
        &[
            &[Redeem(a), link(a, c), Unlink(a), Order(device), link(device, a), link(device, c)][..],
            &returned,
            &[link(device, a)],
        ]
        .concat(),
        &[&[Redeem(a), link(a, c), Unlink(a), Order(b), Erase(b), link(b, a), Order(a), Unlink(b)][..], &returned]
            .concat(),
        // A device is merged into one that has the order of its erased user.
        &[Order(a), link(tablet, a), Erase(a), link(device, tablet), Order(device), link(tablet, b)],
        &[Order(a), link(tablet, a), Erase(a), Order(device), link(device, tablet), link(tablet, b)],
        // A device has the order from one user, and its hash from another one who was erased.
        &[Redeem(device), link(device, a), Order(b), link(device, b), Erase(b), Order(device), link(device, a)],
        // The target of an old alias forgets it as soon as it ends.
        &[Order(a), link(a, b), WaitForLinksToExpire, Unlink(a), link(b, c), Unlink(b), link(b, d)],
        // An id returns to a customer who has passed the order on in the meantime.
        &[&passed_on[..], &[link(device, a), link(a, b), Order(device)]].concat(),
        &[&passed_on[..], &[Redeem(tablet), link(tablet, a), link(device, a), Order(device)]].concat(),
        &[Order(b), link(b, a), Unlink(b), link(tablet, b), link(a, c), Unlink(a), link(b, a), Erase(a), Order(b)],
        &[
            Order(b),
            link(b, a),
            Unlink(b),
            link(tablet, b),
            link(a, c),
            Unlink(a),
            Redeem(device),
            link(device, a),
            link(a, b),
            Order(b),
        ],
    ];

    let shop = open_shop().await;
    let mut broken = Vec::new();
    for (steps, suffix) in histories.into_iter().zip(0..) {
        broken.extend(first_violation(&shop, suffix, steps).await);
    }
    assert!(broken.is_empty(), "the last call has counted again: {broken:?}");
}

#[tokio::test(start_paused = true)]
async fn an_order_that_comes_back_and_another_customers_copy_of_it_can_be_refunded() {
    for (source, conversions) in [("ann", 1), ("cy", 2)] {
        let shop = open_shop().await;
        let checkout = |id: &str| json!({"customerId": id, "code": "SAVE", "cartId": "1", "orderId": "1"});
        for id in ["lead", "cy"].into_iter().take(conversions) {
            shop.post("redemptions/redeem", checkout(id)).await;
            order(&shop, id, "1", 100).await;
        }

        assert_eq!(merge(&shop, "lead", "ann").await, 200);
        assert_eq!(status(&shop, "DELETE", "profiles/lead/alias", Value::Null).await, 204);
        assert_eq!(merge(&shop, source, "lead").await, 200);

        order(&shop, "lead", "1", -30).await;
        assert_eq!(totals(&shop).await, json!([conversions, 100 * conversions - 30, null]));
        assert_eq!(shop.post("redemptions/refund", checkout("lead")).await["valid"], true);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refund_follows_a_person_who_has_signed_in_twice_into_a_merge() {
    let shop = Shop::open().await;
    let device = "visitor:web:v";
    order(&shop, device, "1", 100).await;
    for _ in 0..2 {
        status(&shop, "DELETE", &format!("profiles/{device}/alias"), Value::Null).await;
        assert_eq!(merge(&shop, device, "lead").await, 200);
    }

    assert_eq!(merge(&shop, "lead", "ann").await, 200);
    order(&shop, device, "1", -30).await;
    assert_eq!(totals(&shop).await, json!([1, 70, null]));
}

#[tokio::test(start_paused = true)]
async fn an_id_remembers_an_order_for_as_long_as_it_lasts_although_its_refund_came_first() {
    let shop = Shop::open().await;
    assert_eq!(merge(&shop, "lead", "ann").await, 200);
    order(&shop, "lead", "1", -30).await;

    shop.travel_to("2027-05-01T12:00:00Z");
    order(&shop, "lead", "1", 100).await;
    assert_eq!(status(&shop, "DELETE", "profiles/lead/alias", Value::Null).await, 204);

    shop.travel_to("2027-09-01T12:00:00Z");
    assert!(is_refused_as_moved(&try_order(&shop, "lead", "1", 100).await));
}
