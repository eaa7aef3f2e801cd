//! The worth of a unit, as ledger and shards exchange it.

use bincode::{Decode, Encode};

/// An amount of score in whole 2⁻³² parts, so that all replicas compute the same. It saturates at about 2 billion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Worth(pub i64);

impl Worth {
    /// No score.
    pub const ZERO: Worth = Worth(0);
    /// The quote of an account that is too far ahead of its plan: no score is worth a unit.
    pub const HELD: Worth = Worth(i64::MAX);
    const ONE: f64 = (1u64 << 32) as f64;

    /// Rounds a score down. A negative score is 0.
    pub fn of(score: f64) -> Self {
        Worth((score * Self::ONE).max(0.0) as i64)
    }

    /// Returns it as a score.
    pub fn score(self) -> f64 {
        self.0 as f64 / Self::ONE
    }

    /// Adds another (saturating).
    #[must_use]
    pub fn plus(self, other: Worth) -> Self {
        Worth(self.0.saturating_add(other.0))
    }
}

/// The worth of one unit of a paced account, as shards are told it. A unit is one counted action, also in a budget of money.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Quote {
    /// Rises with each change, so the newer of two quotes holds.
    pub number: u32,
    /// The amount that decisions subtract from the score.
    pub worth: Worth,
    /// The worth at the start of the day. The certificate measures by it.
    pub morning: Worth,
}

/// The units that a shard's decisions have chosen by score, in total.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Scored {
    /// Their number.
    pub units: u64,
    /// The sum of their scores before pacing, in the parts of [`Worth`].
    pub sum: i128,
}

/// A shard's report about the pacing of an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct PacingReport {
    /// The number of the newest [`Quote`] that it has.
    pub quote: u32,
    /// Its units so far.
    pub scored: Scored,
}
