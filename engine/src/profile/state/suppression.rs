//! A suppression: the opt-outs of an erased id (docs/adr/0079).
//!
//! It is a profile that the shard stores under the id's keyed hash, so decisions, merges and opt-ins find it like any other.

use crate::keys::OptOut;
use crate::profile::state::merges::Merges;
use crate::profile::state::{InteractionHistory, Profile};

const HASHED_PREFIX: &str = "erased:";

/// Returns the text that replaces an erased id in a shard, and in an export of opt-outs.
pub(crate) fn hashed_id(digest: u64) -> String {
    format!("{HASHED_PREFIX}{digest:016x}")
}

/// Returns the keyed hash in the text that replaces an erased id; `None` for any other text.
pub fn parse_hashed_id(id: &str) -> Option<u64> {
    let hex = id.strip_prefix(HASHED_PREFIX).filter(|hex| hex.len() == 16)?;
    u64::from_str_radix(hex, 16).ok()
}

impl Profile {
    /// Returns a suppression, or an empty profile if there are no opt-outs.
    pub(crate) fn suppression(opt_outs: &[OptOut]) -> Profile {
        if opt_outs.is_empty() {
            return Profile::default();
        }

        let mut history = InteractionHistory::default();
        opt_outs.iter().for_each(|opt_out| history.bar(*opt_out));
        history.merges.change(|known| known.is_erased = true);
        Profile { interactions: Some(Box::new(history)), ..Profile::default() }
    }

    pub(crate) fn is_suppression(&self) -> bool {
        self.merges().is_some_and(Merges::is_erased)
    }

    /// Makes a suppression an ordinary profile once it has other data, or no opt-out.
    pub(super) fn tidy_suppression(&mut self) {
        if self.is_suppression() && *self != Profile::suppression(self.opt_outs()) {
            self.interactions.get_or_insert_default().merges.change(|known| known.is_erased = false);
        }
    }
}
