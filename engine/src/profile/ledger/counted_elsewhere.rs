//! Recognizes the repeats of an order that another system's reports have counted (docs/adr/0083).
//!
//! Law "Once across a move": sending an exported order or refund to the importer again changes no number there.

use crate::keys::OfferKey;
use crate::profile::ledger::facts::{Claim, Fact, OrderFacts, Source};
use crate::time::Timestamp;

impl Fact {
    /// Returns the source for which any reports have counted this report; `None` for other imported history.
    fn counted_source(&self) -> Option<Source> {
        if self.is_live() { Some(self.source) } else { self.message.reported_by }
    }

    /// Returns the source by which the report ranks among those of its order.
    pub(super) fn rank(&self) -> Source {
        if self.message.follows_export { self.source.min(Source::Import) } else { self.source }
    }

    /// Returns true if reports that have counted `self` would count nothing more for `other`.
    fn covers(&self, other: &Fact) -> bool {
        match other.claim {
            Some(claim) => self.covers_claim(&claim),
            None if other.is_outcome() => self.is_outcome(),
            None => self.way() == other.way(),
        }
    }

    fn covers_claim(&self, other: &Claim) -> bool {
        self.claim.is_some_and(|own| own.subject() == other.subject() && (other.is_withheld() || !own.is_withheld()))
    }

    /// Returns true if the two would be one fact, had they come from one source.
    fn is_same_report(&self, other: &Fact) -> bool {
        let is_withheld = |of: &Fact| of.claim.map(|claim| claim.is_withheld());
        let details = |of: &Fact| (of.message.offer, of.message.channel, of.message.properties.clone());
        self.way() == other.way()
            && is_withheld(self) == is_withheld(other)
            && (self.claim.is_some() || details(self) == details(other))
    }
}

impl OrderFacts {
    /// Returns the most trusted source for which `report` has counted, here or in the system that it was imported from.
    pub(super) fn reporter_of(&self, report: &Fact) -> Option<Source> {
        let is_purchase = report.refund_id().is_none() && !self.is_redemption();
        self.reports().filter(|known| is_purchase && known.covers(report)).filter_map(Fact::counted_source).max()
    }

    /// Returns the earliest purchase that another system has counted for a server.
    pub(crate) fn exported_purchase(&self) -> Option<&Fact> {
        self.reports().find(|report| report.is_outcome() && report.message.reported_by == Some(Source::Server))
    }

    /// Forgets that the order has arrived, if that was only as a repeat of an exported purchase that is gone.
    pub(crate) fn forget_lost_export(&mut self) {
        if self.is_exported && self.exported_purchase().is_none() && self.leading_report().is_none() {
            self.is_exported = false;
            self.received_at = None;
        }
    }

    /// Returns the time of each report for `offer` that another system has counted.
    pub(crate) fn times_of_exported_claims(&self, offer: OfferKey) -> Vec<Timestamp> {
        let exported = self.reports().filter(|report| report.message.reported_by.is_some());
        let of_offer = exported.filter(|report| report.claim.is_some_and(|claim| claim.shown.offer == offer));
        of_offer.map(|report| report.at).collect()
    }

    /// Returns true if some of the `selected` reports have counted for `source` or a better one, and none has made the
    /// order count here. A further offer of an exported order does not.
    fn is_counted_elsewhere(&self, source: Source, selected: impl Fn(&Fact) -> bool) -> bool {
        let reports = || self.reports().filter(|report| selected(report));
        let counts_here = reports().any(|report| report.is_live() && !report.message.follows_export);
        !counts_here && reports().any(|report| report.message.reported_by >= Some(source))
    }

    /// Returns true if a live `claim` only repeats one that another system's reports have counted.
    pub(crate) fn has_exported_claim(&self, claim: &Claim, source: Source) -> bool {
        self.is_counted_elsewhere(source, |report| report.covers_claim(claim))
    }

    /// Returns true if `fact` is live, and only repeats a report or a refund that another system has counted.
    pub(crate) fn has_exported(&self, fact: &Fact) -> bool {
        if !fact.is_live() {
            return false;
        }
        let Some(id) = fact.refund_id() else {
            return self.is_counted_elsewhere(fact.source, |report| report.covers(fact));
        };

        // A live purchase needs its live refunds. A live event, such as one about shipping, does not.
        let is_imported = self.facts.iter().any(|known| !known.is_live() && known.refund_id() == Some(id));
        is_imported && self.is_counted_elsewhere(fact.source, |report| !report.is_live() || report.is_outcome())
    }

    /// Keeps what a server's repeat of an exported report adds to it, such as a larger amount. That is stored as a further
    /// imported fact, which only the profile counts. A page's repeat adds nothing, because every import outranks it.
    pub(crate) fn add_repeat(&mut self, mut repeat: Fact) {
        if repeat.source.is_page() || repeat.refund_id().is_some() {
            return;
        }

        // An earlier repeat already includes the imported report.
        let variant = repeat.message.variant;
        let same = self.reports().filter(|known| !known.is_live() && known.is_same_report(&repeat));
        if let Some(known) = same.max_by_key(|known| known.message.variant == variant) {
            // The export has decided which metrics count the report.
            repeat.feeds.retain(|feed| known.feeds.iter().any(|own| own.series() == feed.series()));

            let mut united = known.clone();
            united.absorb(repeat);
            if united == *known {
                return;
            }
            repeat = united;
        } else if let Some(purchase) = self.exported_purchase().filter(|_| repeat.is_outcome()) {
            repeat.at = purchase.at;
        }

        repeat.source = Source::Import;
        repeat.message.variant = variant;
        repeat.message.reported_by = Some(Source::Server);
        self.add(repeat);
    }
}
