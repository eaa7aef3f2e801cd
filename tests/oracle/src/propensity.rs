//! P, written out: from the tallies as they were counted, without any table.

use super::case::{Case, OfferRow};
use proffer_engine::keys::OfferKey;
use proffer_engine::learn::Propensity;
use proffer_engine::profile::command::decision::PropensitySource;
use proffer_engine::profile::tallies::evidence::Tally;

impl Case<'_> {
    /// P of an offer, and what it rests on.
    pub(super) fn learned(&self, offer: &OfferRow) -> Propensity {
        let mut found = self.without_own(offer);
        let of_offer = self.tallies.offers.iter().find(|(key, _)| *key == offer.key);
        smooth(&mut found, of_offer.map(|(_, tally)| *tally), 1, PropensitySource::Offer);
        found
    }

    /// P of an offer as it would be without a category, or a model.
    pub(super) fn without_category(&self, offer: OfferKey) -> f64 {
        let mut found = Propensity { value: 0.5, source: PropensitySource::Default };
        smooth(&mut found, Some(self.tallies.all), 10, PropensitySource::Global);
        let of_offer = self.tallies.offers.iter().find(|(key, _)| *key == offer);
        smooth(&mut found, of_offer.map(|(_, tally)| *tally), 1, PropensitySource::Offer);
        found.value
    }

    /// The same without the offer's own outcomes.
    pub(super) fn without_own(&self, offer: &OfferRow) -> Propensity {
        let mut found = Propensity { value: 0.5, source: PropensitySource::Default };
        smooth(&mut found, Some(self.tallies.all), 10, PropensitySource::Global);
        let category = self.category_of(&offer.body);
        let of_category = self.tallies.categories.iter().find(|(key, _)| Some(*key) == category);
        smooth(&mut found, of_category.map(|(_, tally)| *tally), 20, PropensitySource::Category);
        found
    }
}

/// Smooths one level by the next, where enough was seen of it.
fn smooth(found: &mut Propensity, tally: Option<Tally>, least: u64, source: PropensitySource) {
    let Some(Tally { shown, positive }) = tally.filter(|tally| tally.shown >= least) else { return };
    let value = (positive.min(shown) as f64 + 10.0 * found.value) / (shown as f64 + 10.0);
    *found = Propensity { value, source };
}
