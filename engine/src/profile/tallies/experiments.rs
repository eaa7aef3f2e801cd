//! A customer's participation in experiments: the arm, the first proposition or ghost of each offer, and the outcomes
//! within the window that it opened.
//!
//! An [`Enrollment`] opens a window for each offer, and an outcome counts in the windows that are open. Results are
//! summed from the profiles on request, so there is no second counter that could disagree.

use std::borrow::Cow;
use std::num::NonZeroU64;

use bincode::de::Decoder;
use bincode::error::DecodeError;
use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::collections::SortDyn;
use crate::keys::{Micros, OfferKey, OutcomeKey};
use crate::limits::{EXPERIMENTS_PER_PROFILE, INTERACTIONS_PER_PROFILE, MODELS_MAX, RETENTION_MS};
use crate::model::settings::GLOBAL_HOLDOUT;
use crate::model::settings::currency::{Currencies, Currency};
use crate::profile::command::trust::Trust;
use crate::profile::records::Origin;
use crate::profile::tallies::evidence_rules::{Provenance, Source};
use crate::profile::tallies::phases::{Contest, Phase, Side};
use crate::profile::tallies::strata::{Change, Contribution, Stratum, StratumKey};
use crate::time::{DAY_MS, Day, Timestamp};

/// The offer of the reaction to an order, which counts for each offer that the customer was enrolled with.
pub(crate) const EVERY_OFFER: OfferKey = OfferKey(u32::MAX);
/// Identifies an experiment within its tenant: XXH3-64 of the experiment's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ExperimentId(pub u64);

impl ExperimentId {
    /// Returns the id for a key. Flows that share a key share the experiment.
    pub fn of(key: &str) -> Self {
        ExperimentId(xxh3_64(key.as_bytes()))
    }
}

/// A customer's enrollment in an experiment, as reported by a decision.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Enrollment {
    /// The id of the experiment.
    pub experiment: ExperimentId,
    /// True if the customer is held out (in the control arm).
    pub control: bool,
    /// The share of customers that the experiment holds out.
    pub phase: Phase,
    /// The customer's side (champion or challenger) in each `champion_challenger` model of the flow. For a customer who
    /// is already enrolled, lists only the models whose share has changed.
    pub sides: Vec<Side>,
    /// The number of days from now in which outcomes of the offers count.
    pub window_days: u16,
    /// The offers that were proposed or withheld, in ascending order. Excludes mandatory and fallback offers.
    pub offers: Vec<OfferKey>,
    /// The customer's uplift stratum; `None` if the customer is not counted for uplift.
    pub stratum: Option<Stratum>,
}

/// A customer's participation in one experiment.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Participation {
    /// The id of the experiment.
    pub experiment: ExperimentId,
    /// True if the first enrollment held the customer out. The arm never changes afterward.
    pub control: bool,
    /// The share that was held out at the first enrollment.
    pub phase: Phase,
    /// The customer's side (champion or challenger) in each `champion_challenger` model, at the first enrollment.
    pub sides: Box<[Side]>,
    /// True if a later decision put the customer in the other arm, because the holdout share changed or differs between
    /// flows.
    pub moved: bool,
    /// The customer's uplift stratum, also set by the first enrollment.
    pub stratum: Option<Stratum>,
    /// The callers whose decision first enrolled the customer: trusted callers, or the anonymous callers of one site.
    pub source: Source,
    /// The currencies that the customer's stored decisions have named since the enrollment.
    pub currencies: Currencies,
    /// The outcome window of each offer that was proposed or withheld, sorted by offer.
    pub windows: Vec<Opened>,
    /// The outcomes received in the windows, by offer and outcome.
    pub reactions: Vec<Reaction>,
    /// The reports of the outcome that the stratum measures.
    pub conversions: Box<[Conversion]>,
}

/// One report that lets a customer count as converted for uplift, unless its origin is dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Conversion {
    /// The offer, or `EVERY_OFFER` for an order.
    pub(crate) offer: OfferKey,
    /// The hash of the order, whose origin changes when a more trusted source reports it.
    pub(crate) order: Option<NonZeroU64>,
    pub(crate) origin: Origin,
}

/// The window in which the outcomes of one offer count for an experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Opened {
    /// The key of the offer.
    pub offer: OfferKey,
    /// The length of the window, in days.
    pub days: u16,
    /// True if the enrolling decision opened the window, so that the experiment cannot have influenced the choice of
    /// offer. Only such windows count for uplift.
    pub first: bool,
    /// Time when the offer was first proposed or withheld.
    pub at: Timestamp,
}

/// An outcome that is no order, as experiments count it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heard {
    pub(crate) offer: OfferKey,
    pub(crate) outcome: OutcomeKey,
    pub(crate) positive: bool,
    pub(crate) value: Micros,
    pub(crate) provenance: Provenance,
    pub(crate) origin: Origin,
    pub(crate) at: Timestamp,
}

/// A customer's outcomes of one type for one offer, within an experiment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Reaction {
    /// The offer, or `EVERY_OFFER` for orders.
    pub offer: OfferKey,
    /// The key of the outcome.
    pub outcome: OutcomeKey,
    /// The source and the day of these outcomes.
    pub origin: Origin,
    /// True if at least one of these outcomes was positive when it was recorded.
    pub positive: bool,
    /// Number of times the outcome occurred.
    pub times: u32,
    /// Total value of these outcomes.
    pub value: Micros,
}

/// The part of an experiment that a query covers. An empty slice covers the whole experiment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Slice {
    /// Limits the query to customers who were enrolled with this offer, and to its outcomes and all orders.
    pub offer: Option<OfferKey>,
    /// Counts this outcome type as the conversion, instead of any positive outcome.
    pub outcome: Option<OutcomeKey>,
    /// Limits the query to customers that this source enrolled.
    pub source: Option<Source>,
}

/// A profile's participations in experiments, sorted by experiment id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode)]
pub struct Experiments(Vec<Participation>);

impl Slice {
    /// Returns true if the query counts these outcomes.
    pub(crate) fn covers(self, reaction: &Reaction) -> bool {
        self.offer.is_none_or(|offer| [offer, EVERY_OFFER].contains(&reaction.offer))
            && self.outcome.is_none_or(|outcome| reaction.outcome == outcome)
    }
}

impl Conversion {
    fn is_for(&self, window: &Opened) -> bool {
        [window.offer, EVERY_OFFER].contains(&self.offer)
    }

    /// Returns true if `other` can never count without this report. No source outranks a server, so its orders keep their origin.
    fn stands_for(&self, other: &Conversion) -> bool {
        let is_alike = self.offer == other.offer && self.origin == other.origin;
        is_alike && (self.order == other.order || self.origin.source == Trust::Key)
    }
}

impl Opened {
    /// Returns the origins of the `conversions` that count for this window's offer, sorted.
    fn origins_in(&self, conversions: &[Conversion]) -> Box<[Origin]> {
        let mut origins: Vec<_> =
            conversions.iter().filter(|known| known.is_for(self)).map(|known| known.origin).collect();
        origins.sort_dyn_by_key(|origin| *origin);
        origins.dedup();
        origins.into()
    }

    /// Returns the time at which the window closes.
    pub(crate) fn end(&self) -> Timestamp {
        self.at.plus_ms(i64::from(self.days) * DAY_MS)
    }

    /// Returns true if the window is still open at `now`.
    fn is_open(&self, now: Timestamp) -> bool {
        now < self.end()
    }

    /// Returns true if the window had opened by `at`, and was still open.
    fn holds(&self, at: Timestamp) -> bool {
        self.at <= at && self.is_open(at)
    }

    /// Returns true if the window opened less than `RETENTION_MS` ago, so that the profile still keeps its record.
    fn is_kept(&self, now: Timestamp) -> bool {
        now.since_ms(self.at) < RETENTION_MS
    }
}

impl Participation {
    fn is_sound(&self) -> bool {
        !self.windows.is_empty()
            && self.sides.len() <= MODELS_MAX
            && self.windows.windows(2).all(|pair| pair[0].offer < pair[1].offer)
            && self.reactions.windows(2).all(|pair| key(&pair[0]) < key(&pair[1]))
    }

    /// Returns the customer's side of a `champion_challenger` model; `None` if it did not score them at enrollment.
    pub(crate) fn side(&self, contest: Contest) -> Option<&Side> {
        self.sides.iter().find(|side| side.contest == contest)
    }

    /// Returns the time of enrollment: the start of the oldest window that is kept.
    pub(crate) fn began(&self) -> Option<Timestamp> {
        self.windows.iter().map(|window| window.at).min()
    }

    /// Records that a later decision or a merged profile has the customer in the other arm, or on another side of a
    /// model.
    fn note_moves(&mut self, control: bool, sides: &[Side]) {
        self.moved |= self.control != control;
        self.sides.iter_mut().for_each(|side| side.moved |= side.is_left_in(sides));
    }

    /// Returns the window of an offer, unless it is past the retention period.
    fn window(&self, offer: OfferKey, now: Timestamp) -> Option<&Opened> {
        let place = self.windows.binary_search_by_key(&offer, |window| window.offer).ok()?;
        Some(&self.windows[place]).filter(|window| window.is_kept(now))
    }

    /// Returns true if a window holds an outcome of `offer` at time `at`.
    fn counts(&self, offer: OfferKey, at: Timestamp) -> bool {
        let own = self.windows.binary_search_by_key(&offer, |window| window.offer);
        if own.is_ok_and(|place| self.windows[place].holds(at)) {
            return true;
        }

        // A channel cannot know which offer was withheld, so the global holdout counts the outcomes of all.
        self.experiment == ExperimentId::of(GLOBAL_HOLDOUT)
            && self.windows.iter().any(|window| window.first && window.holds(at))
    }

    /// Returns true if the enrolling decision proposed or withheld `offer`, and that window is still retained.
    pub(crate) fn began_with(&self, offer: OfferKey, now: Timestamp) -> bool {
        self.window(offer, now).is_some_and(|window| window.first)
    }

    /// Returns what the customer's enrollment adds to the uplift counters of their stratum for the offer of `window`;
    /// `None` if the customer has no stratum.
    fn contribution(&self, window: &Opened) -> Option<Contribution> {
        let Stratum { model, number, .. } = self.stratum?;
        let place = StratumKey { model, offer: window.offer, stratum: number };
        let Participation { control, phase, source, .. } = *self;
        let day = Day::of(window.at);
        Some(Contribution { place, control, phase, source, day, change: Change::Enrollment })
    }

    /// Notes a report at time `at` if it `is_measured`, and gives earlier reports of its order its origin.
    /// Returns the changes of the uplift counters. O(windows · conversions).
    fn convert(&mut self, report: Conversion, is_measured: bool, at: Timestamp) -> Vec<Contribution> {
        let mut after = self.conversions.to_vec();
        for known in after.iter_mut().filter(|known| known.order.is_some() && known.order == report.order) {
            known.origin = report.origin;
        }

        let is_in_window = self.windows.iter().any(|window| window.first && window.holds(at) && report.is_for(window));
        if is_measured && is_in_window && !after.iter().any(|known| known.stands_for(&report)) {
            after.push(report);
        }
        self.replace_conversions(after)
    }

    /// Stores the conversions, and returns the changes of the uplift counters.
    fn replace_conversions(&mut self, after: Vec<Conversion>) -> Vec<Contribution> {
        if *after == *self.conversions {
            return Vec::new();
        }

        let before = std::mem::replace(&mut self.conversions, after.into());
        let change = |window: &Opened| {
            let former = window.origins_in(&before);
            let origins = window.origins_in(&self.conversions);
            let enrolled = self.contribution(window).filter(|_| origins != former)?;
            Some(Contribution { change: Change::Conversion { former, origins }, ..enrolled })
        };
        self.windows.iter().filter(|window| window.first).filter_map(change).collect()
    }

    /// Returns true if uplift counts this outcome as the customer's conversion.
    fn measures(&self, outcome: OutcomeKey) -> bool {
        self.stratum.is_some_and(|stratum| stratum.outcome == outcome)
    }

    /// Returns the participation without the outcomes whose origin `is_dropped`.
    pub(crate) fn without(&self, is_dropped: impl Fn(Origin) -> bool) -> Cow<'_, Self> {
        let stays = |reaction: &Reaction| !is_dropped(reaction.origin);
        let mut part = Cow::Borrowed(self);
        if !self.reactions.iter().all(stays) {
            part.to_mut().reactions.retain(stays);
        }
        part
    }

    fn find(&self, reaction: Reaction) -> Result<usize, usize> {
        self.reactions.binary_search_by_key(&key(&reaction), key)
    }

    fn hear(&mut self, heard: Reaction) {
        match self.find(heard) {
            Ok(place) => {
                let known = &mut self.reactions[place];
                known.positive |= heard.positive;
                known.times = known.times.saturating_add(heard.times);
                known.value = Micros(known.value.0.saturating_add(heard.value.0));
            }
            Err(place) => self.reactions.insert(place, heard),
        }
    }

    /// Returns the changes that take the customer's enrollment and conversions out of the uplift counters.
    fn withdrawals(&self) -> Vec<Contribution> {
        let mut changes = Vec::new();
        for window in self.windows.iter().filter(|window| window.first) {
            let Some(counted) = self.contribution(window) else { continue };
            let former = window.origins_in(&self.conversions);
            if !former.is_empty() {
                changes
                    .push(Contribution { change: Change::Conversion { former, origins: Box::default() }, ..counted });
            }
            changes.push(Contribution { change: Change::Withdrawal, ..counted });
        }
        changes
    }

    /// Lets the outcomes of a `later` participation of the same person convert in this one. Its orders follow with their facts.
    fn inherit_conversions(&mut self, later: &Participation) -> Vec<Contribution> {
        let mut changes = Vec::new();
        for &Reaction { offer, outcome, origin, .. } in
            later.reactions.iter().filter(|known| known.offer != EVERY_OFFER)
        {
            let own = later.windows.iter().find(|window| window.offer == offer).map(|window| window.at);
            if let Some(at) = own.or(later.began()).filter(|_| self.measures(outcome)) {
                changes.extend(self.convert(Conversion { offer, order: None, origin }, true, at));
            }
        }
        changes
    }

    /// Merges two participations of one person in the same experiment. The earlier one determines the arm, the phase
    /// and the offers that count as proposed at enrollment. Returns the changes of the uplift counters.
    fn take_in(&mut self, other: Participation) -> Vec<Contribution> {
        let mut later = other;
        if later.began() < self.began() {
            std::mem::swap(self, &mut later);
        }
        let mut changes = later.withdrawals();
        changes.extend(self.inherit_conversions(&later));

        self.moved |= later.moved;
        self.currencies = self.currencies.with(later.currencies);
        self.note_moves(later.control, &later.sides);
        for window in later.windows {
            if let Err(place) = self.windows.binary_search_by_key(&window.offer, |known| known.offer) {
                self.windows.insert(place, Opened { first: false, ..window });
            }
        }
        later.reactions.into_iter().for_each(|heard| self.hear(heard));
        changes
    }
}

fn key(reaction: &Reaction) -> (OfferKey, OutcomeKey, Origin) {
    (reaction.offer, reaction.outcome, reaction.origin)
}

impl<C> Decode<C> for Experiments {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let experiments = Experiments(Vec::decode(decoder)?);
        let parts = &experiments.0;
        let is_sound = experiments.is_within_limits()
            && parts.iter().all(Participation::is_sound)
            && parts.windows(2).all(|pair| pair[0].experiment < pair[1].experiment);
        if is_sound { Ok(experiments) } else { Err(DecodeError::Other("inconsistent experiment participations")) }
    }
}
bincode::impl_borrow_decode!(Experiments);

impl Experiments {
    /// Returns all participations, sorted by experiment id.
    pub fn participations(&self) -> &[Participation] {
        &self.0
    }

    /// Returns the customer's participation in an experiment, unless it has expired. O(log experiments + windows).
    pub fn participation(&self, experiment: ExperimentId, now: Timestamp) -> Option<&Participation> {
        let place = self.0.binary_search_by_key(&experiment, |of| of.experiment).ok()?;
        Some(&self.0[place]).filter(|of| of.windows.iter().any(|window| window.is_kept(now)))
    }

    /// Returns the part of an enrollment that the profile has not recorded yet; `None` if nothing is new. Data that has
    /// expired at `now` counts as absent. O(offers · log windows + windows), plus O(windows of all experiments) if an
    /// offer is new.
    pub fn news(&self, mut enrollment: Enrollment, now: Timestamp) -> Option<Enrollment> {
        let part = self.participation(enrollment.experiment, now);
        let is_known = |offer: OfferKey| part.is_some_and(|part| part.window(offer, now).is_some());
        enrollment.offers.retain(|offer| !is_known(*offer));
        if !enrollment.offers.is_empty() {
            enrollment.offers.truncate(self.room(part.is_some(), now));
        }
        let moves = part.is_some_and(|part| {
            (!part.moved && part.control != enrollment.control)
                || (!enrollment.sides.is_empty() && part.sides.iter().any(|side| side.is_left_in(&enrollment.sides)))
        });
        (moves || !enrollment.offers.is_empty()).then_some(enrollment)
    }

    /// Returns the number of outcome windows that the profile can still open in an experiment. `takes_part` is true if
    /// the customer is already enrolled in that experiment.
    fn room(&self, takes_part: bool, now: Timestamp) -> usize {
        let kept = self.0.iter().map(|part| part.windows.iter().filter(|window| window.is_kept(now)).count());
        let (experiments, windows) =
            kept.filter(|count| *count > 0).fold((0, 0), |(parts, windows), count| (parts + 1, windows + count));
        if !takes_part && experiments >= EXPERIMENTS_PER_PROFILE {
            return 0;
        }
        INTERACTIONS_PER_PROFILE.saturating_sub(windows)
    }

    /// Returns the earliest time at which the profile can forget one of its experiments: `RETENTION_MS` after the
    /// experiment's newest outcome window opened. `None` if there are no experiments. O(windows).
    pub(crate) fn due(&self) -> Option<Timestamp> {
        let last = |part: &Participation| part.windows.iter().map(|window| window.at).max();
        self.0.iter().filter_map(last).min().map(|last| last.plus_ms(RETENTION_MS))
    }

    /// Enrolls the customer: opens an outcome window for each offer of `enrollment` that has none, up to the profile's
    /// limits. Returns what the customer adds to the uplift counters. O(offers · (log windows + experiments)).
    pub(crate) fn enroll(&mut self, enrollment: &Enrollment, source: Source, now: Timestamp) -> Vec<Contribution> {
        let Enrollment { experiment, control, phase, ref sides, window_days: days, ref offers, stratum } = *enrollment;
        let mut room = INTERACTIONS_PER_PROFILE.saturating_sub(self.0.iter().map(|of| of.windows.len()).sum());
        let place = match self.0.binary_search_by_key(&experiment, |of| of.experiment) {
            Ok(place) => {
                self.0[place].note_moves(control, sides);
                place
            }
            Err(_) if self.0.len() >= EXPERIMENTS_PER_PROFILE || room == 0 || offers.is_empty() => return Vec::new(),
            Err(place) => {
                let windows = Vec::new();
                let reactions = Vec::new();
                let sides = sides.iter().copied().take(MODELS_MAX).collect();
                let new = Participation {
                    experiment,
                    control,
                    phase,
                    sides,
                    moved: false,
                    stratum,
                    source,
                    currencies: Currencies::None,
                    windows,
                    reactions,
                    conversions: Box::default(),
                };
                self.0.insert(place, new);
                place
            }
        };
        let part = &mut self.0[place];
        let first = part.windows.is_empty();
        let mut joined = Vec::new();
        for offer in offers {
            match part.windows.binary_search_by_key(offer, |window| window.offer) {
                Err(place) if room > 0 => {
                    part.windows.insert(place, Opened { offer: *offer, days, first, at: now });
                    joined.extend(part.contribution(&part.windows[place]).filter(|_| first));
                    room -= 1;
                }
                Ok(_) | Err(_) => {}
            }
        }
        joined
    }

    /// Notes the currency of a decision, so that the results can warn of mixed currencies.
    pub(crate) fn note_currency(&mut self, currency: Currency) {
        for part in &mut self.0 {
            part.currencies = part.currencies.with(Currencies::One(currency));
        }
    }

    /// Counts an outcome in every experiment with a window for it, unless the participations `before` a merge had one.
    /// Returns the conversions to count for uplift. O(experiments · log windows).
    pub(crate) fn hear(&mut self, heard: Heard, before: &Experiments) -> Vec<Contribution> {
        let Heard { offer, outcome, positive, value, provenance, origin, at } = heard;
        let has_counted = |experiment| before.0.iter().any(|of| of.experiment == experiment && of.counts(offer, at));

        let mut converted = Vec::new();
        for part in self.0.iter_mut().filter(|part| provenance.may_convert(part.source)) {
            if !part.counts(offer, at) || has_counted(part.experiment) {
                continue;
            }
            if part.measures(outcome) {
                converted.extend(part.convert(Conversion { offer, order: None, origin }, true, at));
            }
            part.hear(Reaction { offer, outcome, origin, positive, times: 1, value });
        }
        converted
    }

    /// Returns the experiments that count an order at time `at`. O(windows).
    pub(crate) fn open_at(&self, at: Timestamp, provenance: Provenance) -> Vec<ExperimentId> {
        let open = self.0.iter().filter(|part| part.windows.iter().any(|window| window.holds(at)));
        open.filter(|part| provenance.may_convert(part.source)).map(|part| part.experiment).collect()
    }

    /// Returns what the `report` of an order in these experiments changes for uplift.
    pub(crate) fn convert(
        &mut self,
        experiments: &[ExperimentId],
        report: Conversion,
        outcome: OutcomeKey,
        at: Timestamp,
    ) -> Vec<Contribution> {
        let convert = |part: &mut Participation| {
            let is_measured = part.measures(outcome) && experiments.contains(&part.experiment);
            part.convert(report, is_measured, at)
        };
        self.0.iter_mut().flat_map(convert).collect()
    }

    /// Removes the conversions of the order with this hash, and returns what that changes for uplift.
    pub(crate) fn withdraw_order(&mut self, order: Option<NonZeroU64>) -> Vec<Contribution> {
        let withdraw = |part: &mut Participation| {
            let others = part.conversions.iter().filter(|known| known.order != order);
            part.replace_conversions(others.copied().collect())
        };
        self.0.iter_mut().flat_map(withdraw).collect()
    }

    /// Returns true if an experiment has opened a window for `offer`.
    pub(crate) fn has_window(&self, offer: OfferKey) -> bool {
        self.0.iter().any(|part| part.windows.binary_search_by_key(&offer, |window| window.offer).is_ok())
    }

    /// Adds a reaction to an experiment, even after its windows have closed.
    pub(crate) fn count(&mut self, experiment: ExperimentId, reaction: Reaction) {
        if let Some(part) = self.0.iter_mut().find(|part| part.experiment == experiment) {
            part.hear(reaction);
        }
    }

    /// Undoes an [`Experiments::count`].
    pub(crate) fn retract(&mut self, experiment: ExperimentId, reaction: Reaction) {
        let Some(part) = self.0.iter_mut().find(|part| part.experiment == experiment) else { return };
        let Ok(place) = part.find(reaction) else { return };

        let known = &mut part.reactions[place];
        known.times = known.times.saturating_sub(reaction.times);
        known.value = Micros(known.value.0.saturating_sub(reaction.value.0));
        if known.times == 0 {
            part.reactions.remove(place);
        }
    }

    /// Adds the participations of another profile of the same person. Returns the changes of the uplift counters.
    /// The caller must check the limits afterward.
    pub(crate) fn take_in(&mut self, other: Experiments) -> Vec<Contribution> {
        let mut changes = Vec::new();
        for part in other.0 {
            match self.0.binary_search_by_key(&part.experiment, |of| of.experiment) {
                Ok(place) => changes.extend(self.0[place].take_in(part)),
                Err(place) => self.0.insert(place, part),
            }
        }
        changes
    }

    /// Returns true if one profile can hold these experiments and their windows.
    pub(crate) fn is_within_limits(&self) -> bool {
        let windows: usize = self.0.iter().map(|part| part.windows.len()).sum();
        self.0.len() <= EXPERIMENTS_PER_PROFILE && windows <= INTERACTIONS_PER_PROFILE
    }

    /// Drops the windows that are past the retention period, and the experiments that have none left.
    pub(crate) fn lapse(&mut self, now: Timestamp) {
        self.0.retain_mut(|part| {
            part.windows.retain(|window| window.is_kept(now));
            !part.windows.is_empty()
        });
    }

    pub(crate) fn shrink_to_fit(&mut self) {
        for part in &mut self.0 {
            part.windows.shrink_to_fit();
            part.reactions.shrink_to_fit();
        }
        self.0.shrink_to_fit();
    }

    /// Returns the size of the reactions and conversions, in bytes. They count against the quota `factBytes`.
    pub(crate) fn outcome_weight(&self) -> usize {
        self.0.iter().map(|part| size_of_val(&*part.reactions) + size_of_val(&*part.conversions)).sum()
    }

    /// Returns an upper bound on the decoded size of all participations without their outcomes, in bytes.
    pub(crate) fn weight(&self) -> usize {
        let lists = |part: &Participation| size_of_val(&*part.sides) + size_of_val(&*part.windows);
        size_of_val(&*self.0) + self.0.iter().map(lists).sum::<usize>()
    }
}
