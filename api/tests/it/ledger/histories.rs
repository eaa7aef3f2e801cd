//! Random histories. Without features, a history has decisions, and outcomes and orders that name them in `POST /respond`.

use std::fmt;

use proffer_fuzz::Choices;
use proffer_oracle::ledger::{Action, Arm, Claim, Customer, Entry, Fact, KIT, Key, OFFERS, Offer, Source};
use xxhash_rust::xxh3::xxh3_64;

use super::catalog::{Edit, METRICS};
use super::pages::{PROTOCOLS, Protocol};
use Feature::*;

const ANN: Customer = "ann";
/// Another id of Ann.
const LEAD: Customer = "lead";
/// A third id of Ann, which is merged into the second.
const OLD: Customer = "old";
/// The only customer in the control arm.
const CEM: Customer = "cem";
/// Another id of Cem, which gets no decisions.
const GUEST: Customer = "guest";

/// Something that a history may contain.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Feature {
    /// Messages of Segment's SDKs, from a server.
    Tracking,
    /// Events that are no orders.
    Events,
    /// The same message again.
    Retries,
    /// The same fact under a new key, on any of its routes.
    Repeats,
    /// A further report of an order, which names no offer.
    OrdersAsEvents,
    PartialRefunds,
    /// The refunds of one order take different routes.
    RefundsOverRoutes,
    /// Redemptions of a shared code, and their refunds.
    Redemptions,
    Merges,
    Holdout,
    /// The held-out customer also orders under another id, which is merged.
    HeldOutGuests,
    /// The held-out customer clicks under either id, and names no decision.
    HeldOutClicks,
    /// History lines with impressions, clicks and events.
    Imports,
    /// Any order of arrival in which each step follows the one that it needs.
    Shuffles,
    FullRefunds,
    RefundsBeforeOrders,
    /// Outcomes and orders that name an offer, but no decision.
    UnnamedDecisions,
    /// Two orders from one proposition.
    SecondOrders,
    /// Orders that name no offer.
    UnclaimedOrders,
    Coupons,
    /// An order redeems the code of any offer, not only of the proposed one.
    OtherCodes,
    /// A further report of an order has another total.
    DifferingAmounts,
    /// Both of Ann's ids report one order, with their own refunds and redemptions.
    OrdersUnderTwoIds,
    /// An order is in the history file, and also arrives live.
    ImportedOrders,
    /// A history line comes again with another value.
    CorrectedImports,
    /// A history line comes again with `deleted`.
    RemovedImports,
    /// The profiles move to another cluster at the end.
    ExportAndImport,
    /// Ann has a third id.
    Chains,
    /// Opt-outs of one offer or of all, and opt-ins, under any id.
    OptOuts,
    /// Ann is erased under any id, and a job may report her orders again.
    Erasures,
    /// An edit of the catalog, and later its inverse.
    Edits,
    /// A page with a customer token asks for a decision, and reports outcomes with its event token.
    Pages,
    /// Such a page sends views, clicks, events and orders with Segment's SDK.
    PageTracking,
    /// A server's decision names another currency than the reporting one.
    Currencies,
}

/// All features. The law holds for any mix of them.
pub const FEATURES: &[Feature] = &[
    Tracking,
    Events,
    Retries,
    Repeats,
    OrdersAsEvents,
    PartialRefunds,
    RefundsOverRoutes,
    Redemptions,
    Merges,
    Holdout,
    HeldOutGuests,
    HeldOutClicks,
    Imports,
    Shuffles,
    FullRefunds,
    RefundsBeforeOrders,
    SecondOrders,
    DifferingAmounts,
    ImportedOrders,
    UnnamedDecisions,
    UnclaimedOrders,
    Coupons,
    OtherCodes,
    OrdersUnderTwoIds,
    CorrectedImports,
    RemovedImports,
    ExportAndImport,
    Chains,
    OptOuts,
    Erasures,
    Edits,
    Pages,
    PageTracking,
    Currencies,
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Route {
    /// The fact's own route below `/api/v1`.
    Api,
    /// A refund that goes to `POST /respond` with this offer, and not to `POST /events`.
    Respond(Offer),
    Page(Protocol),
    PageTracking,
    /// Makes the edit, or undoes it if it is in force.
    Edit(Edit),
    Tracking,
    History,
    /// A history line with `deleted`.
    Removal,
}

/// One call.
#[derive(Clone, Copy)]
pub struct Step {
    pub route: Route,
    pub entry: Entry,
    /// The key of a step that must come first. Otherwise shuffling and shrinking would add features to a history.
    needs: Option<Key>,
}

impl Step {
    pub fn can_follow(&self, earlier: &[Step]) -> bool {
        self.needs.is_none_or(|key| earlier.iter().any(|step| step.entry.key == key))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Entry { key, customer, fact, .. } = self.entry;
        write!(formatter, "{key:>4}: {customer}, {:?}, {fact:?}", self.route)
    }
}

pub fn arm_of(customer: Customer) -> Arm {
    if customer == CEM { Arm::Control } else { Arm::Treatment }
}

/// Returns a history without one step; `None` if another step needs it.
pub fn without(history: &[Step], index: usize) -> Option<Vec<Step>> {
    let mut shorter = history.to_vec();
    shorter.remove(index);

    let is_valid = shorter.iter().enumerate().all(|(place, step)| step.can_follow(&shorter[..place]));
    is_valid.then_some(shorter)
}

pub fn generate(seed: u32, features: &[Feature]) -> Vec<Step> {
    let bytes: Vec<u8> =
        (0..256).flat_map(|index| xxh3_64(format!("{seed} {index}").as_bytes()).to_le_bytes()).collect();
    let mut generator = Generator { features, choices: Choices::new(&bytes), steps: Vec::new(), last_key: 0 };

    for _ in 0..2 + generator.choices.below(3) {
        generator.visit();
    }
    if generator.steps.iter().any(|step| step.entry.customer == OLD) || generator.rarely_draws(Chains) {
        generator.send(LEAD, Route::Api, None, Fact::Merge { from: OLD });
    }
    if generator.draws(Merges) {
        generator.send(ANN, Route::Api, None, Fact::Merge { from: LEAD });
    }
    generator.remove_imports();
    if generator.draws(Shuffles) {
        generator.shuffle();
    }

    generator.scatter_erasures();
    generator.scatter_consent();
    generator.scatter_edit();
    generator.steps
}

struct Generator<'a> {
    features: &'a [Feature],
    choices: Choices<'a>,
    steps: Vec<Step>,
    last_key: Key,
}

impl Generator<'_> {
    /// Returns true half of the time, if the feature is selected.
    fn draws(&mut self, feature: Feature) -> bool {
        self.choices.flag() && self.features.contains(&feature)
    }

    fn rarely_draws(&mut self, feature: Feature) -> bool {
        self.choices.flag() && self.draws(feature)
    }

    fn key(&mut self) -> Key {
        self.last_key += 1;
        self.last_key
    }

    /// Returns an amount from `least` up to twice as much.
    fn amount(&mut self, least: usize) -> i64 {
        (least + self.choices.below(least)) as i64
    }

    fn route(&mut self) -> Route {
        if self.draws(Tracking) { Route::Tracking } else { Route::Api }
    }

    /// Adds a step, and perhaps its retry. Returns its key.
    fn send(&mut self, customer: Customer, route: Route, needs: Option<Key>, fact: Fact) -> Key {
        let key = self.key();
        let source = match route {
            Route::History => Source::Imported,
            Route::PageTracking => Source::Page,
            _ => Source::Live,
        };
        let step = Step { route, entry: Entry { key, customer, source, fact }, needs };
        self.steps.push(step);

        if !matches!(fact, Fact::Proposition { .. }) && self.rarely_draws(Retries) {
            self.steps.push(step);
        }
        key
    }

    /// Sends a fact on any route, and perhaps again under a new key. Returns the first key.
    fn report(&mut self, customer: Customer, needs: Option<Key>, fact: Fact) -> Key {
        let route = self.route();
        let key = self.send(customer, route, needs, fact);

        if self.rarely_draws(Repeats) {
            let route = self.route();
            self.send(customer, route, needs, fact);
        }
        key
    }

    fn id_of_ann(&mut self) -> Customer {
        if self.rarely_draws(Chains) { OLD } else { self.choices.pick::<Customer>(&[ANN, LEAD]) }
    }

    /// Inserts a step at a random place. Late places are more likely, because more has happened by then.
    fn scatter(&mut self, customer: Customer, route: Route, fact: Fact) {
        let places = self.steps.len() + 1;
        let place = (self.choices.below(places) + self.choices.below(places)).min(places - 1);

        let entry = Entry { key: self.key(), customer, source: Source::Live, fact };
        self.steps.insert(place, Step { route, entry, needs: None });
    }

    fn scatter_consent(&mut self) {
        if !self.draws(OptOuts) {
            return;
        }

        let scopes = [None, Some(*self.choices.pick(&OFFERS))];
        for _ in 0..=self.choices.below(3) {
            let offer = *self.choices.pick(&scopes);
            let customer = self.choices.pick(&self.steps).entry.customer;
            self.scatter(customer, Route::Api, Fact::OptOut { offer });

            if self.choices.flag() {
                let customer = self.id_of_ann();
                self.scatter(customer, Route::Api, Fact::OptIn { offer });
            }
        }
    }

    fn scatter_erasures(&mut self) {
        while self.rarely_draws(Erasures) {
            let customer = self.id_of_ann();
            self.scatter(customer, Route::Api, Fact::Erasure);

            for Step { route, entry, needs } in self.steps.clone() {
                let is_repeatable =
                    matches!(entry.fact, Fact::Order { .. } | Fact::Redemption { .. } | Fact::Merge { .. });
                if is_repeatable && entry.source == Source::Live && self.choices.flag() {
                    self.send(entry.customer, route, needs, entry.fact);
                }
            }
        }
    }

    /// Edits are rare, because each one rebuilds the catalog.
    fn scatter_edit(&mut self) {
        if !self.rarely_draws(Edits) {
            return;
        }

        let offer = *self.choices.pick(&OFFERS);
        let metric = *self.choices.pick(&METRICS);
        let edits = [
            Edit::RenameOffer(offer),
            Edit::RenameCaps(offer),
            Edit::RaiseCaps(offer),
            Edit::RaiseBudget(offer),
            Edit::PauseOffer(offer),
            Edit::TakeMaximum(self.choices.pick::<&str>(&["spent", "donated"])),
            Edit::PauseMetric(metric),
            Edit::MakeMetricWeekly(metric),
        ];

        let edit = *self.choices.pick(&edits);
        for _ in 0..2 {
            self.scatter(ANN, Route::Edit(edit), Fact::Edit);
        }
    }

    /// Adds a decision, and what follows from it.
    fn visit(&mut self) {
        let customer = if self.rarely_draws(Holdout) { CEM } else { self.id_of_ann() };
        let offer = *self.choices.pick(&OFFERS);
        let arm = arm_of(customer);
        let route = if self.rarely_draws(Pages) { Route::Page(*self.choices.pick(&PROTOCOLS)) } else { Route::Api };

        // A draw would change the histories of the seeds that once failed.
        let is_foreign = self.features.contains(&Currencies) && route == Route::Api && self.last_key.is_multiple_of(2);
        let proposition = self.send(customer, route, None, Fact::Proposition { offer, arm, is_foreign });

        for action in [Action::Impression, Action::Click] {
            if arm == Arm::Treatment && route != Route::Api && self.draws(Pages) {
                let decision = Some(proposition);
                self.send(customer, route, decision, Fact::Outcome { action, offer, decision });
            }

            // The other offer pays for impressions, so a page can report only those that are reserved.
            if arm == Arm::Treatment && offer == KIT && self.draws(PageTracking) {
                self.send(customer, Route::PageTracking, None, Fact::Outcome { action, offer, decision: None });
            } else if arm == Arm::Treatment && self.choices.flag() {
                let decision = (!self.draws(UnnamedDecisions)).then_some(proposition);
                self.report(customer, decision, Fact::Outcome { action, offer, decision });
            }
        }

        // A click that comes before the decision shows a contact, and so is no case of a holdout.
        if arm == Arm::Control && self.draws(HeldOutClicks) {
            let clicker = *self.choices.pick(&[CEM, GUEST]);
            self.report(clicker, Some(proposition), Fact::Outcome { action: Action::Click, offer, decision: None });
            self.send(CEM, Route::Api, None, Fact::Merge { from: GUEST });
        }

        if self.choices.below(4) > 0 {
            self.purchase(customer, offer, proposition);
        }
        if self.rarely_draws(SecondOrders) {
            self.purchase(customer, offer, proposition);
        }
        if self.rarely_draws(Events) {
            let amount = self.amount(5);
            self.report(customer, None, Fact::Donation { amount });
            if self.draws(PageTracking) {
                self.send(customer, Route::PageTracking, None, Fact::Donation { amount });
            }
        }
        if self.rarely_draws(Imports) {
            self.import(offer);
        }
    }

    fn purchase(&mut self, customer: Customer, offer: Offer, proposition: Key) {
        let order = self.key();
        let amount = self.amount(50);
        let claiming = |claim| Fact::Order { order, amount, claim };
        let without_decision = claiming(Some(Claim::Named(offer, None)));

        let needs = Some(proposition);
        let report = if self.rarely_draws(Coupons) {
            self.send(customer, Route::Tracking, needs, claiming(Some(Claim::Coupon(offer))))
        } else if self.rarely_draws(UnclaimedOrders) {
            self.report(customer, None, claiming(None))
        } else if self.rarely_draws(UnnamedDecisions) {
            self.report(customer, None, without_decision)
        } else {
            self.report(customer, needs, claiming(Some(Claim::Named(offer, Some(proposition)))))
        };
        self.refund(customer, offer, order, report);
        self.redeem(customer, offer, order);

        if customer != CEM && self.rarely_draws(Coupons) {
            let buyer = *self.choices.pick(&[ANN, LEAD]);
            let claim = Some(Claim::Coupon(self.choices.pick::<Offer>(&OFFERS)));
            let order = self.key();
            self.send(buyer, Route::Tracking, None, Fact::Order { order, amount, claim });
        }
        if customer == CEM && self.draws(HeldOutGuests) {
            let order = self.key();
            let report =
                self.report(GUEST, None, Fact::Order { order, amount, claim: Some(Claim::Named(offer, None)) });
            self.refund(GUEST, offer, order, report);
            self.send(CEM, Route::Api, None, Fact::Merge { from: GUEST });
        }
        if self.rarely_draws(OrdersAsEvents) {
            self.report(customer, Some(report), claiming(None));
        }
        if self.rarely_draws(DifferingAmounts) {
            let amount = self.amount(50);
            self.report(customer, Some(report), Fact::Order { order, amount, claim: None });
        }
        if self.rarely_draws(PageTracking) {
            let amount = self.amount(50);
            let order = if self.choices.flag() { order } else { self.key() };
            self.send(customer, Route::PageTracking, None, Fact::Order { order, amount, claim: None });
        }
        if customer == ANN && self.draws(ImportedOrders) {
            self.send(ANN, Route::History, None, without_decision);
        }
        if customer == ANN && self.draws(OrdersUnderTwoIds) {
            let report = self.report(LEAD, Some(report), without_decision);
            self.refund(LEAD, offer, order, report);
            self.redeem(LEAD, offer, order);
        }
    }

    /// Adds up to three refunds of an order. The partial ones never add up to its total.
    fn refund(&mut self, customer: Customer, offer: Offer, order: Key, report: Key) {
        let routes = [self.route(), self.route(), Route::Respond(offer)];
        let mut route = *self.choices.pick(&routes);

        for feature in [PartialRefunds, PartialRefunds, FullRefunds] {
            if !self.draws(feature) {
                continue;
            }

            let amount = if feature == FullRefunds { self.choices.flag().then_some(500) } else { Some(self.amount(5)) };
            let fact = Fact::Refund { order, refund: self.key(), amount };
            let needs = (!self.draws(RefundsBeforeOrders)).then_some(report);
            for _ in 0..=u8::from(self.rarely_draws(Repeats)) {
                if self.draws(RefundsOverRoutes) {
                    route = *self.choices.pick(&routes);
                }
                self.send(customer, route, needs, fact);
            }
        }
    }

    fn redeem(&mut self, customer: Customer, proposed: Offer, order: Key) {
        if !self.draws(Redemptions) {
            return;
        }

        let offer = if self.draws(OtherCodes) { *self.choices.pick(&OFFERS) } else { proposed };
        self.send(customer, Route::Api, None, Fact::Redemption { order, offer });
        if self.choices.flag() {
            self.send(customer, Route::Api, None, Fact::CodeRefund { order, offer });
        }
    }

    fn import(&mut self, offer: Offer) {
        let action = *self.choices.pick(&[Action::Impression, Action::Click]);
        self.send(ANN, Route::History, None, Fact::Outcome { action, offer, decision: None });

        let amount = self.amount(50);
        self.send(ANN, Route::History, None, Fact::Donation { amount });
        if self.draws(CorrectedImports) {
            let mut correction = *self.steps.last().unwrap();
            correction.entry.fact = Fact::Donation { amount: self.amount(5) };
            self.steps.push(correction);
        }
    }

    fn remove_imports(&mut self) {
        for step in self.steps.clone().into_iter().filter(|step| step.route == Route::History) {
            if self.draws(RemovedImports) {
                self.steps.push(Step { route: Route::Removal, ..step });
            }
        }
    }

    fn shuffle(&mut self) {
        let mut waiting = std::mem::take(&mut self.steps);
        while !waiting.is_empty() {
            let ready: Vec<_> = (0..waiting.len()).filter(|index| waiting[*index].can_follow(&self.steps)).collect();
            let next = *self.choices.pick(&ready);
            self.steps.push(waiting.remove(next));
        }
    }
}
