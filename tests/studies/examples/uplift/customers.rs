//! Customers of the bank of the cross-sell tutorial, of whom it is known what each offer does to them.
//!
//! What a customer is to an offer follows for three of four from tier and tenure, and is drawn for the rest, so that nothing the bank knows tells
//! them apart for certain.

/// The offers of the tutorial, in its order.
pub const OFFERS: [Product; 4] = [
    Product {
        id: "savings",
        name: "High-yield savings",
        priority: 70.0,
        value: 40.0,
        revenue: 40.0,
        column: "hasSavings",
    },
    Product {
        id: "card",
        name: "Rewards credit card",
        priority: 80.0,
        value: 80.0,
        revenue: 90.0,
        column: "hasCreditCard",
    },
    Product {
        id: "wealth",
        name: "Wealth-management account",
        priority: 95.0,
        value: 95.0,
        revenue: 250.0,
        column: "hasBrokerage",
    },
    Product {
        id: "mortgage",
        name: "Mortgage pre-approval",
        priority: 90.0,
        value: 90.0,
        revenue: 500.0,
        column: "hasMortgage",
    },
];

/// Something that the bank sells.
pub struct Product {
    pub id: &'static str,
    pub name: &'static str,
    pub priority: f64,
    pub value: f64,
    pub revenue: f64,
    /// The column that says who has it.
    pub column: &'static str,
}

/// The effect of an offer on a customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Persuadable,
    SureThing,
    LostCause,
    SleepingDog,
}

use Kind::{LostCause, Persuadable, SleepingDog, SureThing};

const KINDS: [Kind; 4] = [Persuadable, SureThing, LostCause, SleepingDog];

/// By offer: what most customers are whose tier is standard, or above, each first with a short tenure, then with a long one.
const MOST: [[Kind; 4]; 4] = [
    [Persuadable, SureThing, SureThing, LostCause],
    [SureThing, Persuadable, SleepingDog, Persuadable],
    [LostCause, LostCause, Persuadable, SleepingDog],
    [LostCause, SleepingDog, SureThing, Persuadable],
];

/// Months from which a tenure is long.
const LONG: f64 = 48.0;
/// Of so many it is drawn what an offer does to them.
const DRAWN: f64 = 0.25;

impl Kind {
    /// Chances that a month ends with the product bought: without the offer, and with it.
    pub fn chances(self) -> (f64, f64) {
        match self {
            Persuadable => (0.03, 0.11),
            SureThing => (0.12, 0.12),
            LostCause => (0.01, 0.01),
            SleepingDog => (0.12, 0.05),
        }
    }

    /// The true effect.
    pub fn effect(self) -> f64 {
        let (without, with) = self.chances();
        with - without
    }
}

/// A customer: what the bank knows, and what it does not.
pub struct Customer {
    pub tier: &'static str,
    pub tenure_months: f64,
    pub has_checking: bool,
    /// By offer: whether they have it.
    pub has: [bool; 4],
    pub balance: f64,
    /// By offer: what it does to them.
    pub kinds: [Kind; 4],
}

/// SplitMix64 (Steele, Lea and Flood, 2014): the same numbers on every machine.
pub struct Dice(u64);

impl Dice {
    /// Those of a customer, for one purpose, under a seed.
    pub fn new(seed: u64, purpose: u64, customer: usize) -> Self {
        let mut dice = Dice(seed << 48 ^ purpose << 40 ^ customer as u64);
        dice.0 = dice.next();
        dice
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    /// From 0 to below 1.
    pub fn share(&mut self) -> f64 {
        (self.next() >> 11) as f64 / (1_u64 << 53) as f64
    }

    pub fn chance(&mut self, chance: f64) -> bool {
        self.share() < chance
    }
}

impl Customer {
    /// The customer of this number under a seed.
    pub fn draw(seed: u64, number: usize) -> Self {
        let mut dice = Dice::new(seed, 1, number);
        let tier = match dice.share() {
            0.0..0.6 => "standard",
            0.6..0.9 => "premium",
            _ => "private",
        };
        let tenure_months = (dice.share() * 120.0).floor();
        let has = [0.35, 0.45, 0.2, 0.3].map(|share| dice.chance(share));
        let typical = if tier == "standard" { 4_000.0 } else { 70_000.0 };
        let balance = (typical * (0.2 + 1.8 * dice.share())).round();
        let part = 2 * usize::from(tier != "standard") + usize::from(tenure_months >= LONG);
        let kinds = MOST.map(|most| {
            let drawn = dice.chance(DRAWN);
            let other = KINDS[(dice.share() * 4.0) as usize];
            if drawn { other } else { most[part] }
        });
        Customer { tier, tenure_months, has_checking: dice.chance(0.9), has, balance, kinds }
    }
}
