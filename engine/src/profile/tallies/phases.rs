//! Phases of an experiment (docs/adr/0053): the shares under which a customer was enrolled.

use bincode::{Decode, Encode};

use crate::keys::ModelKey;

/// 100 %, in hundredths of a percent.
const WHOLE: u16 = 10_000;

/// A phase of an experiment, identified by the share of the holdout or challenger, in hundredths of a percent (0 to
/// 10,000).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Phase(pub u16);

impl Phase {
    /// Returns the phase of a share from 0 to 100, rounded to the nearest 0.01. Only 0 and 100 themselves give the
    /// phases with an empty arm.
    pub fn of(percent: f64) -> Self {
        let rounded = (percent * 100.0 + 0.5) as u16;
        Phase(rounded.clamp(u16::from(percent > 0.0), WHOLE - u16::from(percent < 100.0)))
    }

    /// Returns the share, from 0 to 100.
    pub fn percent(self) -> f64 {
        f64::from(self.0) / 100.0
    }

    /// Returns a customer's overlap weight under this holdout: the chance of the other arm, in hundredths of a percent
    /// (F. Li, K. L. Morgan and A. M. Zaslavsky, *Balancing covariates via propensity score weighting*, JASA 113,
    /// 2018).
    pub fn weight(self, control: bool) -> u16 {
        if control { WHOLE.saturating_sub(self.0) } else { self.0 }
    }
}

/// A `champion_challenger` model and the two models that it compares. Replacing either starts a new comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Contest {
    /// The `champion_challenger` model.
    pub model: ModelKey,
    /// The champion model.
    pub champion: ModelKey,
    /// The challenger model.
    pub challenger: ModelKey,
}

/// A customer's side of a `champion_challenger` model, as of the enrollment in an experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Side {
    /// The models that are compared.
    pub contest: Contest,
    /// The challenger's share.
    pub phase: Phase,
    /// True if the challenger scored the customer.
    pub challenged: bool,
    /// True if a later decision assigned the customer to the other model.
    pub moved: bool,
}

impl Side {
    /// Returns true if `later` shows that the customer has changed sides, and `moved` does not say so yet.
    pub(crate) fn is_left_in(&self, later: &[Side]) -> bool {
        let differs = |side: &Side| side.contest == self.contest && (side.moved || side.challenged != self.challenged);
        !self.moved && later.iter().any(differs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_never_turns_a_share_into_0_or_100() {
        let phases = [0.0, 0.001, 0.29, 33.333, 99.999, 100.0].map(|percent| Phase::of(percent).0);
        assert_eq!(phases, [0, 1, 29, 3_333, 9_999, 10_000]);
    }
}
