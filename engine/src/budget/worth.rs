//! The worth of a unit, as ledger and shards exchange it.

use bincode::{Decode, Encode};

/// A pacing price or score in fixed point (2⁻³²), so that all replicas compute the same. Saturates near 2 billion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Worth(pub i64);

impl Worth {
    /// A pacing price of zero, which leaves scores unchanged.
    pub const ZERO: Worth = Worth(0);
    /// The price of an account that is too far ahead of its plan. No offer's score can pay it.
    pub const HELD: Worth = Worth(i64::MAX);
    const ONE: f64 = (1u64 << 32) as f64;

    /// Converts a score to a worth, rounding down. A negative score gives 0.
    pub fn of(score: f64) -> Self {
        Worth((score * Self::ONE).max(0.0) as i64)
    }

    /// Converts the worth to a score.
    pub fn score(self) -> f64 {
        self.0 as f64 / Self::ONE
    }

    /// Returns the saturating sum of two worths.
    #[must_use]
    pub fn plus(self, other: Worth) -> Self {
        Worth(self.0.saturating_add(other.0))
    }
}

/// The pacing price of one unit of an account, as sent to the shards. A unit is one action, even in a money budget.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Quote {
    /// A sequence number that rises with each change, so that the newer of two quotes wins.
    pub number: u32,
    /// The amount that decisions subtract from the score.
    pub worth: Worth,
    /// The pacing price at the start of the day, which the pacing certificate uses.
    pub morning: Worth,
}

/// Running totals of the paced units that a shard's decisions have taken, and of those decisions' scores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Scored {
    /// The number of units taken.
    pub units: u64,
    /// The sum of the units' scores before pacing, in the fixed-point scale of [`Worth`].
    pub sum: i128,
}

/// A shard's report about the pacing of an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct PacingReport {
    /// The number of the newest [`Quote`] that the shard has received.
    pub quote: u32,
    /// The number and the scores of the units that the shard has taken so far.
    pub scored: Scored,
}
