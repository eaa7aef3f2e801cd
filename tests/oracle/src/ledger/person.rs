//! One person's facts, and the attribution of outcomes to propositions.

use super::facts::{Action, Arm, Claim, Entry, Fact, Key, Offer, Source};

/// A place in a person's list of facts.
pub(super) type Time = usize;

/// The distinct facts of one person, oldest first.
pub(super) struct Person {
    entries: Vec<Entry>,
    /// The offers with an imported impression or click.
    seen_before: Vec<Offer>,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) struct Proposition {
    pub(super) time: Time,
    pub(super) decision: Key,
    pub(super) offer: Offer,
    pub(super) arm: Arm,
    pub(super) is_foreign: bool,
}

/// An impression, a click or a conversion, with the proposition that it has joined.
#[derive(Clone, Copy)]
pub(super) struct Outcome {
    pub(super) time: Time,
    pub(super) source: Source,
    pub(super) proposition: Option<Proposition>,
}

impl Outcome {
    pub(super) fn is_withheld(&self) -> bool {
        self.proposition.is_some_and(|proposition| proposition.arm == Arm::Control)
    }
}

pub(super) fn any_joins(outcomes: &[Outcome], proposition: Proposition) -> bool {
    outcomes.iter().any(|outcome| outcome.proposition == Some(proposition))
}

impl Person {
    /// Keeps the first report of each live fact, and the last of each imported one.
    pub(super) fn new(reports: impl Iterator<Item = Entry>) -> Person {
        let mut entries: Vec<Entry> = Vec::new();
        for report in reports {
            match entries.iter_mut().find(|known| known.is_same_fact(&report)) {
                Some(known) if known.source == Source::Imported => *known = report,
                Some(_) => {}
                None => entries.push(report),
            }
        }

        entries.sort_by_key(|entry| entry.source != Source::Imported);
        let imported = entries.iter().filter(|entry| entry.source == Source::Imported);
        let seen_before = imported.filter_map(|entry| match entry.fact {
            Fact::Outcome { offer, .. } => Some(offer),
            _ => None,
        });
        Person { seen_before: seen_before.collect(), entries }
    }

    /// Leaves out the imported facts. They count in no total, but still show that the person knew an offer.
    pub(super) fn live(mut self) -> Person {
        self.entries.retain(|entry| entry.source != Source::Imported);
        self
    }

    /// A page's clicks count once for each offer and day. So do its views that find no proposition.
    pub(super) fn exceeds_daily_limit(&self, entry: Entry) -> bool {
        let (Source::Page, Fact::Outcome { action, offer, .. }) = (entry.source, entry.fact) else { return false };
        if action == Action::Click {
            return self.clicks(offer).iter().any(|click| click.source == Source::Page);
        }

        let views = self.reported_impressions(offer);
        self.propositions_before(offer, Time::MAX).all(|proposition| any_joins(&views, proposition))
            && views.iter().any(|view| view.source != Source::Imported && view.proposition.is_none())
    }

    pub(super) fn timeline(&self) -> impl Iterator<Item = (Time, Entry)> {
        self.entries.iter().copied().enumerate()
    }

    pub(super) fn facts(&self) -> impl Iterator<Item = Fact> {
        self.entries.iter().map(|entry| entry.fact)
    }

    pub(super) fn propositions(&self) -> impl Iterator<Item = Proposition> {
        self.timeline().filter_map(|(time, entry)| match entry.fact {
            Fact::Proposition { offer, arm, is_foreign } => {
                Some(Proposition { time, decision: entry.key, offer, arm, is_foreign })
            }
            _ => None,
        })
    }

    pub(super) fn proposition(&self, decision: Option<Key>) -> Option<Proposition> {
        self.propositions().find(|proposition| Some(proposition.decision) == decision)
    }

    fn propositions_before(&self, offer: Offer, time: Time) -> impl Iterator<Item = Proposition> {
        self.propositions().filter(move |proposition| proposition.offer == offer && proposition.time < time)
    }

    /// Returns true if the offer was proposed, shown or clicked before `time`.
    pub(super) fn knows(&self, offer: Offer, time: Time) -> bool {
        let outcomes = [self.reported(Action::Impression, offer), self.reported(Action::Click, offer)].concat();
        self.seen_before.contains(&offer)
            || outcomes.iter().any(|outcome| outcome.source != Source::Imported && outcome.time < time)
            || self.propositions_before(offer, time).next().is_some()
    }

    /// Returns outcomes as they were reported: each joins only a proposition that it names.
    fn reported(&self, wanted_action: Action, wanted_offer: Offer) -> Vec<Outcome> {
        let outcomes = self.timeline().filter_map(|(time, entry)| match entry.fact {
            Fact::Outcome { action, offer, decision } if action == wanted_action && offer == wanted_offer => {
                Some(Outcome { time, source: entry.source, proposition: self.proposition(decision) })
            }
            _ => None,
        });
        outcomes.collect()
    }

    /// Returns the servers' reports of orders that name the offer, each with the proposition that it names.
    fn purchases(&self, offer: Offer) -> Vec<Outcome> {
        let purchases = self.timeline().filter_map(|(time, entry)| match entry.fact {
            Fact::Order { claim: Some(Claim::Named(named, decision)), .. }
                if named == offer && entry.source == Source::Live =>
            {
                Some(Outcome { time, source: entry.source, proposition: self.proposition(decision) })
            }
            _ => None,
        });
        purchases.collect()
    }

    /// Returns the reported impressions. One that names no proposition joins the oldest that has no reported impression.
    fn reported_impressions(&self, offer: Offer) -> Vec<Outcome> {
        let reported = self.reported(Action::Impression, offer).into_iter();
        let (mut joined, unnamed): (Vec<_>, Vec<_>) = reported.partition(|outcome| outcome.proposition.is_some());

        for impression in unnamed {
            let proposition = self.propositions_before(offer, impression.time).find(|one| !any_joins(&joined, *one));
            joined.push(Outcome { proposition, ..impression });
        }
        joined
    }

    /// Joins a click or a conversion that names no proposition to the latest shown one, or else to the latest one.
    /// A click or an order that names a proposition proves that it was shown.
    pub(super) fn attribute(&self, offer: Offer, outcome: Outcome) -> Outcome {
        let proofs =
            [self.reported_impressions(offer), self.reported(Action::Click, offer), self.purchases(offer)].concat();
        let earlier = self.propositions_before(offer, outcome.time);
        let best = earlier.max_by_key(|proposition| (any_joins(&proofs, *proposition), proposition.time));
        Outcome { proposition: outcome.proposition.or(best), ..outcome }
    }

    pub(super) fn clicks(&self, offer: Offer) -> Vec<Outcome> {
        self.reported(Action::Click, offer).into_iter().map(|click| self.attribute(offer, click)).collect()
    }

    pub(super) fn conversions(&self, offer: Offer) -> Vec<Outcome> {
        self.orders().iter().filter_map(|order| order.conversion(offer)).collect()
    }

    /// Returns all impressions. A live outcome implies one while its proposition has none. Outcomes without a proposition
    /// imply one together, while no impression without a proposition was reported.
    pub(super) fn impressions(&self, offer: Offer) -> Vec<Outcome> {
        let orders = self.orders();
        let claiming = orders.iter().filter(|order| order.implies_impression(offer));
        let mut reactions = self.clicks(offer);
        reactions.extend(claiming.filter_map(|order| order.conversion(offer)));
        reactions.retain(|reaction| reaction.source != Source::Imported);

        let mut impressions = self.reported_impressions(offer);
        for reaction in reactions {
            if impressions.iter().all(|impression| impression.proposition != reaction.proposition) {
                impressions.push(reaction);
            }
        }

        impressions.retain(|impression| !impression.is_withheld());
        impressions
    }

    /// Counts the redemptions of an offer's code that were not refunded.
    pub(super) fn redemptions(&self, wanted: Offer) -> usize {
        let stands = |entry: &&Entry| match entry.fact {
            Fact::Redemption { order, offer } if offer == wanted => {
                let refund = Fact::CodeRefund { order, offer };
                !self.entries.iter().any(|other| other.fact == refund && other.customer == entry.customer)
            }
            _ => false,
        };
        self.entries.iter().filter(stands).count()
    }
}
