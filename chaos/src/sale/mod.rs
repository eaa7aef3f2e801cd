//! A flash sale: 10,000 carts compete for 1,000 units of a shared code, and a third of the carts are abandoned.
//! Every eighth shopper also asks for one of 1,000 personal codes. Some shoppers sign in while they hold a unit.
//!
//! [`Sale`] does no I/O. The simulator drives it on its own clock, and [`live`] against real processes.

pub mod live;

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use serde_json::{Value, json};

const CARTS: usize = 10_000;
const UNITS: usize = 1_000;
/// The number of carts that arrive in the first 40 % of the sale. The rest then compete for the last units.
const EARLY_CARTS: usize = 1_200;
const HOLD_MS: u64 = 2_000;
/// The most by which a node's idea of cluster time may lag.
const CLOCK_LAG_MS: u64 = 250;
/// The time for which a call without an answer can still take effect.
const DOUBT_MS: u64 = 5_000;
const RETRY_MS: u64 = 50;
/// The maximum number of calls under way.
const CALLS_MAX: usize = 64;
/// The path, below `/api/v1`, that takes [`gift_codes`].
pub const GIFT_CODES_PATH: &str = "/code-pools/Gifts/codes?wait=all";

/// Returns the body of the import that sets up the sale.
pub fn catalog() -> Value {
    let cap = |scope, limit, per| json!({"scope": scope, "limit": limit, "per": per, "countOn": "redemption", "reservationSeconds": HOLD_MS / 1_000});
    let caps = [cap("global", UNITS, "lifetime"), cap("global", 2 * UNITS, "day"), cap("profile", 1, "lifetime")];
    json!({
        "channels": [{"name": "web"}],
        "offers": [{"name": "Sale", "status": "active", "caps": caps}, {"name": "Gift", "status": "active"}],
        "code-pools": [
            {"name": "Sale", "offerId": "Sale", "kind": "shared", "code": "SALE", "terms": {"percent": 20}},
            {"name": "Gifts", "offerId": "Gift", "kind": "imported"},
        ],
    })
}

/// Returns the personal codes, one on each line.
pub fn gift_codes() -> String {
    (0..UNITS).map(|number| format!("GIFT-{number}\n")).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Recommend,
    Hold,
    Redeem,
    Release,
    SignIn,
}

/// A call that the driver must make, and then pass to [`Sale::answer`].
#[derive(Debug)]
pub struct Ask {
    /// The path below `/api/v1`.
    pub path: String,
    /// The body of the `POST`.
    pub body: Value,
    shopper: usize,
    sent_ms: u64,
}

#[derive(Debug, Default)]
struct Shopper {
    /// The calls to make, last first.
    steps: Vec<Step>,
    /// The time in which the cart may have held or redeemed a unit.
    had_unit: Option<(u64, u64)>,
    /// True if a call may have taken effect without an answer.
    is_in_doubt: bool,
    gift: Option<String>,
}

/// The shoppers of a sale, and what they saw. Times are milliseconds from any fixed instant.
#[derive(Debug, Default)]
pub struct Sale {
    shoppers: Vec<Shopper>,
    /// The shoppers who wait to make a call, by its time.
    due: BTreeSet<(u64, usize)>,
    under_way: usize,
    /// The beginning and the end of each call that was refused as sold out.
    refusals: Vec<(u64, u64)>,
    /// The orders that were redeemed, and the calls that had to be repeated.
    redeemed: usize,
    repeated: usize,
    /// The shopper who got each personal code.
    gifts: BTreeMap<String, usize>,
    /// The calls that latecomers make one by one after the sale, each until it is refused; last first.
    leftovers: Vec<Step>,
    violations: Vec<String>,
}

impl Sale {
    /// Draws the shoppers, who arrive from `start_ms` on, within `length_ms`.
    pub fn new(seed: u64, start_ms: u64, length_ms: u64) -> Self {
        let mut draws = Rng::with_seed(seed);
        let mut sale = Sale { leftovers: vec![Step::Recommend, Step::Redeem], ..Sale::default() };
        for cart in 0..CARTS {
            let mut steps = match draws.u8(..12) {
                0 => vec![Step::Hold],
                1 => vec![Step::SignIn, Step::Hold],
                2 | 3 => vec![Step::Release, Step::Hold],
                4 | 5 => vec![Step::Redeem, Step::Hold, Step::Hold],
                6 => vec![Step::Redeem, Step::SignIn, Step::Hold],
                _ => vec![Step::Redeem, Step::Hold],
            };
            steps.extend([Step::Recommend; 2].into_iter().filter(|_| cart.is_multiple_of(8)));
            let share = match cart.checked_sub(EARLY_CARTS) {
                None => 0.4 * cart as f64 / EARLY_CARTS as f64,
                Some(late) => 0.4 + 0.6 * late as f64 / (CARTS - EARLY_CARTS) as f64,
            };
            sale.add(steps, start_ms + (share * length_ms as f64) as u64);
        }
        sale
    }

    fn add(&mut self, steps: Vec<Step>, at_ms: u64) {
        self.due.insert((at_ms, self.shoppers.len()));
        self.shoppers.push(Shopper { steps, ..Shopper::default() });
    }

    /// Returns true once the latecomers have been refused too.
    pub fn is_over(&self) -> bool {
        self.leftovers.is_empty()
    }

    /// Returns the next call that is due. Latecomers come only while `is_calm`.
    pub fn next_call(&mut self, now_ms: u64, is_calm: bool) -> Option<Ask> {
        if let Some(step) = self.leftovers.last().filter(|_| is_calm && self.due.is_empty() && self.under_way == 0) {
            let pause_ms = if self.shoppers.len() == CARTS { DOUBT_MS + HOLD_MS + 2 * CLOCK_LAG_MS } else { 0 };
            self.add(vec![*step], now_ms + pause_ms);
        }

        let (_, shopper) =
            self.due.first().copied().filter(|(at_ms, _)| *at_ms <= now_ms && self.under_way < CALLS_MAX)?;
        self.due.pop_first();
        self.under_way += 1;

        let id = format!("shopper-{shopper}");
        let code = json!({"customerId": id, "code": "sale", "cartId": id, "orderId": id});
        let merge = format!("/profiles/member-{shopper}/merge");
        let (path, body) = match self.shoppers[shopper].steps.last()? {
            Step::Recommend => ("/recommend", json!({"customerId": id, "channel": "web"})),
            Step::Hold => ("/redemptions/hold", code),
            Step::Redeem => ("/redemptions/redeem", code),
            Step::Release => ("/redemptions/release", code),
            Step::SignIn => (&*merge, json!({"from": id})),
        };
        Some(Ask { path: path.to_owned(), body, shopper, sent_ms: now_ms })
    }

    /// Takes the status and the body of a call's answer; `None` if no answer came.
    pub fn answer(&mut self, Ask { shopper: number, sent_ms, .. }: Ask, now_ms: u64, reply: Option<(u16, Value)>) {
        self.under_way -= 1;
        let shopper = &mut self.shoppers[number];
        let step = *shopper.steps.last().expect("a call was made for it");
        let mut may_have_unit = |until_ms: u64| {
            let (from_ms, known_ms) = shopper.had_unit.unwrap_or((sent_ms, 0));
            shopper.had_unit = Some((from_ms, until_ms.max(known_ms)));
        };

        let body = match reply {
            Some((200, body)) => body,
            None | Some((429 | 503, _)) => {
                if reply.is_none_or(|(_, problem)| problem["outcome"] == "unknown") && step != Step::Recommend {
                    may_have_unit(now_ms + DOUBT_MS + HOLD_MS);
                    shopper.is_in_doubt = true;
                }
                self.repeated += 1;
                self.due.insert((now_ms + RETRY_MS, number));
                return;
            }
            Some((status, body)) => {
                self.leftovers.clear();
                return self.violations.push(format!("shopper {number}: {step:?} was answered with {status} {body}"));
            }
        };

        let is_served = match step {
            Step::Recommend => self.note_gift(number, &body),
            // A unit cannot expire while its profile is being merged.
            Step::SignIn => {
                may_have_unit(now_ms);
                true
            }
            _ if body["message"].as_str().is_some_and(|text| text.starts_with("This promotion is sold out.")) => {
                self.refusals.push((sent_ms, now_ms));
                shopper.steps.clear();
                false
            }
            _ if body["valid"] != true => {
                self.violations.push(format!("shopper {number}: {step:?} was refused: {body}"));
                false
            }
            Step::Hold => {
                may_have_unit(now_ms + HOLD_MS + CLOCK_LAG_MS);
                true
            }
            Step::Redeem => {
                may_have_unit(u64::MAX);
                self.redeemed += 1;
                true
            }
            Step::Release => {
                shopper.had_unit = shopper
                    .had_unit
                    .map(|(from_ms, until_ms)| (from_ms, if shopper.is_in_doubt { until_ms } else { now_ms }));
                true
            }
        };

        let steps = &mut self.shoppers[number].steps;
        steps.pop();
        if !steps.is_empty() {
            self.due.insert((now_ms, number));
        } else if number >= CARTS && (!is_served || self.redeemed > UNITS || !self.violations.is_empty()) {
            self.leftovers.pop();
        }
    }

    /// Checks the personal code in an answer. Returns true if there is one.
    fn note_gift(&mut self, shopper: usize, answer: &Value) -> bool {
        let gift = answer["decisions"].as_array().into_iter().flatten().find(|entry| entry["offerName"] == "Gift");
        let code = gift.map(|gift| gift["promotion"]["code"].as_str().unwrap_or("no code").to_owned());
        let earlier = std::mem::replace(&mut self.shoppers[shopper].gift, code.clone());
        if earlier.is_some() && earlier != code {
            self.violations.push(format!("shopper {shopper} got {earlier:?}, and then {code:?}"));
        }
        let Some(code) = code else { return false };
        let owner = *self.gifts.entry(code.clone()).or_insert(shopper);
        if owner != shopper || !code.starts_with("GIFT-") {
            self.violations.push(format!("shopper {shopper} got {code}, which belongs to shopper {owner}"));
        }
        true
    }

    /// Returns the sale's figures as a sentence.
    pub fn summary(&self) -> String {
        let redeemed = self.redeemed;
        let refused = self.refusals.len();
        let repeated = self.repeated;
        let gifts = self.gifts.len();
        format!(
            "{CARTS} carts: {redeemed} redeemed, {refused} refused as sold out, {repeated} calls repeated; {gifts} personal codes given"
        )
    }

    /// Returns the promises that the sale has broken.
    pub fn violations(&self) -> Vec<String> {
        let mut violations = self.violations.clone();
        if !self.is_over() || [self.redeemed, self.gifts.len()] != [UNITS; 2] {
            violations.push(format!("the sale must end with exactly {UNITS} of each: {}", self.summary()));
        }

        let (mut begins, mut ends): (Vec<u64>, Vec<u64>) =
            self.shoppers.iter().filter_map(|shopper| shopper.had_unit).unzip();
        begins.sort_unstable();
        ends.sort_unstable();
        for (sent_ms, answered_ms) in &self.refusals {
            let taken = begins.partition_point(|at| at <= answered_ms) - ends.partition_point(|at| at < sent_ms);
            if taken < UNITS {
                violations.push(format!(
                    "a cart was refused between {sent_ms} and {answered_ms} ms, when at most {taken} units were taken"
                ));
            }
        }

        violations.truncate(crate::limits::VIOLATIONS_LISTED_MAX);
        violations
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a sale against a shop with one counter. The shop refuses at `limit`, and sees a hold as taken for `hold_ms`.
    fn violations_of(limit: usize, hold_ms: u64) -> String {
        let mut sale = Sale::new(1, 0, 10_000);
        let mut taken = BTreeMap::new();
        let mut gifts = BTreeMap::new();
        for now_ms in (0..60_000).step_by(100) {
            taken.retain(|_, until_ms| now_ms < *until_ms);
            while let Some(ask) = sale.next_call(now_ms, true) {
                let count = gifts.len();
                let shopper = ask.shopper;
                let had_unit = ask.path.starts_with("/redemptions") && taken.remove(&shopper).is_some();
                let body = match &*ask.path {
                    "/recommend" if count == UNITS && !gifts.contains_key(&shopper) => json!({}),
                    "/recommend" => {
                        let code = format!("GIFT-{}", gifts.entry(shopper).or_insert(count));
                        json!({"decisions": [{"offerName": "Gift", "promotion": {"code": code}}]})
                    }
                    path if path.ends_with("merge") => json!({}),
                    "/redemptions/release" => json!({"valid": true}),
                    _ if !had_unit && taken.len() >= limit => json!({"message": "This promotion is sold out."}),
                    path => {
                        taken.insert(shopper, if path.ends_with("hold") { now_ms + hold_ms } else { u64::MAX });
                        json!({"valid": true})
                    }
                };
                sale.answer(ask, now_ms, Some((200, body)));
            }
        }
        sale.violations().join("\n")
    }

    #[test]
    fn overselling_and_false_refusals_are_found() {
        assert_eq!(violations_of(UNITS, HOLD_MS), "");
        assert!(violations_of(UNITS + 1, HOLD_MS).contains("1001 redeemed"));
        assert!(violations_of(UNITS, 2 * HOLD_MS).contains("a cart was refused"));
    }
}
