//! Random profiles with histories, escrow views, requests and instants over a catalog.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_engine::budget::escrow::EscrowAccount;
use proffer_engine::budget::message::{AccountId, EscrowMessage, Recall, SoftTerms};
use proffer_engine::budget::worth::{Quote, Worth};
use proffer_engine::calendar::Calendar;
use proffer_engine::catalog::TenantCatalog;
use proffer_engine::keys::{
    CapKey, CategoryKey, ChannelKey, CreativeKey, CustomerId, ModelKey, OfferKey, OptOut, OutcomeKey, PlacementKey,
    Revision, Symbol, TenantId,
};
use proffer_engine::learn::{Learned, Tallies};
use proffer_engine::model::Entity;
use proffer_engine::model::algorithm::{AlgorithmModel, ModelConfig, ModelType};
use proffer_engine::model::offer::{CapPer, CapScope, CapWindow, Enforcement};
use proffer_engine::primitives::counting::Window;
use proffer_engine::profile::apply::{Outcome, Refusal, apply};
use proffer_engine::profile::command::measuring::{EventRequest, measure_event};
use proffer_engine::profile::command::{
    CountEvent, Counted, DecisionId, Idempotency, Leader, Position, ShardCommand, ShardOp, Take, TakeAccount,
};
use proffer_engine::profile::packed::values::Values;
use proffer_engine::profile::state::metrics::Metrics;
use proffer_engine::profile::state::view::{EscrowView, Free, Instant};
use proffer_engine::profile::state::{
    BucketingId, CapUse, Exposure, InteractionHistory, OutcomeRecord, PolicyHold, Profile, Reservation, Used,
};
use proffer_engine::profile::store::access::{ProfileId, StateReader};
use proffer_engine::profile::store::shard::ShardState;
use proffer_engine::profile::store::symbols::Symbols;
use proffer_engine::profile::tallies::evidence::Tally;
use proffer_engine::profile::tallies::receptions::{Groups, Level, OTHER_OFFERS, Reception};
use proffer_engine::profile::tallies::strata::{Cohort, Cohorts, StratumKey};
use proffer_engine::time::{DAY_MS, HOUR_MS, Period, Span, Timestamp};
use proffer_engine::value::Value;

use super::catalog::{SEGMENTS, START};
use super::dice::Dice;

/// The units that a shard may spend, by cap.
#[derive(Default)]
pub struct Escrow(pub BTreeMap<CapKey, Free>);

impl EscrowView for Escrow {
    fn free(&self, cap: CapKey, _: Timestamp) -> Option<Free> {
        self.0.get(&cap).copied()
    }

    /// The kernel may use its cache wherever a shard would let it.
    fn stamp(&self) -> Option<u64> {
        let standing = |free: &Free| {
            let next = free.next.map(|(account, amount)| (account, amount >= free.unit));
            (free.account, free.until, free.unit, free.amount >= free.unit, free.worth, next)
        };
        Some(xxhash_rust::xxh3::xxh3_64(&proffer_engine::codec::encode(
            &self.0.values().map(standing).collect::<Vec<_>>(),
        )))
    }
}

impl Escrow {
    /// A shard of one customer, with these accounts.
    fn open(&self, state: &mut ShardState, now: Timestamp) {
        for free in self.0.values() {
            let message = EscrowMessage {
                account: free.account,
                granted: free.amount,
                span: Span { until: free.until, ..Span::ALWAYS },
                unit: free.unit,
                cooling_ms: 0,
                recall: Recall::Nothing,
                closed: false,
                version: 0,
                quote: Some(Quote { number: 0, worth: free.worth, morning: free.morning }),
                soft: free.left.map(|limit| SoftTerms { limit, taken_elsewhere: 0, returned_elsewhere: 0 }),
                kind: Default::default(),
                is_sold_out: false,
                edition: Default::default(),
            };
            state.put_account(free.account, EscrowAccount::open(&message, now));
            if let Some((account, granted)) = free.next {
                let span = Span { from: free.until, ..Span::ALWAYS };
                state.put_account(
                    account,
                    EscrowAccount::open(&EscrowMessage { account, granted, span, ..message }, now),
                );
            }
        }
    }

    /// Returns the units that such a shard has left.
    fn left(state: &ShardState) -> Self {
        let free = |cap| Some((cap, state.escrow(0).free(cap, state.log_time())?));
        Escrow(state.accounts().filter_map(|(account, _)| free(account.cap)).collect())
    }
}

/// Everything beside the catalog that a decision reads, but the request.
pub struct Inputs {
    pub profile: Option<Profile>,
    pub symbols: Symbols,
    pub escrow: Escrow,
    pub at: Instant,
    pub learned: Arc<Learned>,
}

impl Inputs {
    /// Inputs whose shard knows the names in `symbols` already, and maybe learns more.
    pub fn build(catalog: &TenantCatalog, seed: u64, history: &[u64], mut symbols: Symbols) -> Self {
        let mut dice = Dice(seed);
        let hours = dice.pick(&[0, 0, 1, 5, 24, 30, 24 * 8, 24 * 31]);
        let now = START.plus_ms(hours * HOUR_MS + dice.pick(&[0, 0, 1, 59_999]));
        let at = Instant { now, frame: Calendar::of(catalog.settings()).frame(now) };
        let escrow = escrow(catalog, at.now, &mut dice);
        let profile = (!dice.chance(8)).then(|| profile(catalog, &mut symbols, &at, &mut dice, history));
        let learned = Arc::new(Learned::new(tallies(catalog, &mut dice)));
        Inputs { profile, symbols, escrow, at, learned }
    }

    /// The inputs after `take` was applied to them, or why that was refused.
    pub fn after(&self, take: Take) -> Result<Inputs, Refusal> {
        let id = ProfileId { tenant: take.tenant.clone(), customer: take.customer.clone() };
        let mut state = ShardState::new();
        state.intern(&id.tenant, self.symbols.names());
        if let Some(profile) = &self.profile {
            state.put_profile(&id, profile.clone());
        }
        self.escrow.open(&mut state, self.at.now);
        let leader = Leader { term: 1, replica: 1 };
        let op = ShardOp::Take(Box::new(take));
        let command = ShardCommand { now: self.at.now, leader, revision: Revision(1), op, caller: Default::default() };
        match apply(&mut state, Position { leader, index: 1 }, &command) {
            Outcome::Refused(refusal) => Err(refusal),
            Outcome::Took(_)
            | Outcome::Responded(_)
            | Outcome::Released { .. }
            | Outcome::Imported { .. }
            | Outcome::Done => Ok(Inputs {
                profile: state.profile(&id).as_deref().cloned(),
                symbols: self.symbols.clone(),
                escrow: Escrow::left(&state),
                at: self.at,
                learned: Arc::clone(&self.learned),
            }),
        }
    }
}

pub fn keys<K: Copy>(keys: impl Iterator<Item = K>) -> Vec<K> {
    keys.collect()
}

pub fn offers(catalog: &TenantCatalog) -> Vec<OfferKey> {
    keys(catalog.offers().iter().map(|offer| offer.key))
}

/// Nothing, too little for most, or enough for priors of all kinds; of offers that are gone, too.
fn tallies(catalog: &TenantCatalog, dice: &mut Dice) -> Tallies {
    let most = dice.pick(&[0, 0, 1, 30, 400]);
    let mut tally = || {
        let shown = if most == 0 { 0 } else { dice.pick(&[0, 1, 9, 10, 19, 20, 400]).min(most) };
        let share = dice.pick(&[0, 0, 1, 5, 50, 100]);
        Tally { shown, positive: shown * share / 100 }
    };
    let offers = offers(catalog).into_iter().chain([OfferKey(u32::MAX)]).map(|offer| (offer, tally())).collect();
    let categories = catalog.categories().iter().map(|category| (category.key, tally())).collect();
    let all = tally();
    Tallies { all, offers, categories, strata: strata(catalog, dice), receptions: receptions(catalog, dice) }
}

/// Draws results of experiments, or none: of everybody and of strata, of few customers and of many, of offers that help and that do harm.
fn strata(catalog: &TenantCatalog, dice: &mut Dice) -> Vec<(StratumKey, Cohorts)> {
    if dice.chance(40) {
        return Vec::new();
    }
    let uplift = |row: &&Arc<Entity<ModelKey, AlgorithmModel>>| row.body.model_type == ModelType::Uplift;
    let mut models = vec![None];
    models.extend(catalog.models().iter().filter(uplift).map(|row| Some(row.key)));
    let mut counted = Vec::new();
    for model in models {
        let strata = if model.is_none() { vec![0] } else { dice.some_of(20, &(0..64).collect::<Vec<u8>>()) };
        for offer in offers(catalog) {
            for stratum in &strata {
                if dice.chance(30) {
                    continue;
                }
                let mut cohort = || {
                    let customers = dice.pick(&[0, 1, 30, 200, 900]);
                    Cohort::new(customers, customers * dice.pick(&[0, 5, 10, 20, 90]) / 100, 1)
                };
                let cohorts = Cohorts { treated: cohort(), control: cohort() };
                counted.push((StratumKey { model, offer, stratum: *stratum }, cohorts));
            }
        }
    }
    counted
}

/// Draws outcomes of some offers in the groups of online learners and calibrated models, or none.
fn receptions(catalog: &TenantCatalog, dice: &mut Dice) -> Vec<(Reception, Tally)> {
    let mut counted = BTreeMap::new();
    for row in catalog.models().iter() {
        let groups = |dice: &mut Dice| match (row.body.calibrated_version(), row.body.typed()) {
            // Some counts are of an earlier version.
            (Some(now), _) => {
                let level = Level { version: now ^ u16::from(dice.chance(20)), step: dice.pick(&[-83, -9, 0, 1, 30]) };
                Some(Groups::of_level(level))
            }
            (None, Some(ModelConfig::OnlineLearner(config))) => {
                Some(Groups::of(config.features.iter().map(|feature| dice.below(feature.bins.len() + 1) as u8)))
            }
            (None, _) => None,
        };
        let others = row.body.calibrated_version().map(|_| OTHER_OFFERS);
        if dice.chance(30) {
            continue;
        }
        for offer in offers(catalog).into_iter().chain(others) {
            for _ in 0..dice.pick(&[0, 0, 1, 2, 5]) {
                let Some(groups) = groups(dice) else { break };
                let shown = dice.pick(&[1, 3, 40, 900]);
                let tally = Tally { shown, positive: shown * dice.pick(&[0, 0, 4, 30, 100]) / 100 };
                counted.insert(Reception { model: row.key, offer, groups }, tally);
            }
        }
    }
    counted.into_iter().collect()
}

fn escrow(catalog: &TenantCatalog, now: Timestamp, dice: &mut Dice) -> Escrow {
    let mut escrow = Escrow::default();
    for offer in catalog.offers().iter() {
        for cap in catalog.caps(offer.key).iter().filter(|cap| cap.scope == CapScope::Global) {
            if dice.chance(12) {
                continue;
            }
            let account = AccountId { tenant: 0, cap: cap.cap, ordinal: 3 };
            let amount = dice.pick(&[0, 1, 1, 2, 100]) * cap.cost + dice.pick(&[0, 0, cap.cost - 1]);
            let until = dice.pick(&[Timestamp::FOREVER, now.plus_ms(400_000)]);
            let next = (until < Timestamp::FOREVER && dice.chance(80))
                .then(|| (AccountId { ordinal: 4, ..account }, dice.pick(&[0, 1, 100]) * cap.cost));
            // An account may still have a worth after its cap has ceased to be paced.
            let [worth, morning] = [(); 2].map(|()| Worth::of(dice.pick(&[0.0, 0.001, 0.05, 0.125, 0.25, 0.5, 3.0])));
            let unit = cap.cost;
            let free = match cap.enforcement {
                Enforcement::Strict => Free { account, amount, unit, left: None, until, next, worth, morning },
                Enforcement::Soft => {
                    Free { account, amount: 0, unit, left: Some(amount), until, next: None, worth, morning }
                }
            };
            escrow.0.insert(cap.cap, free);
        }
    }
    escrow
}

fn sorted(mut named: Vec<(Symbol, Value)>) -> Values {
    named.sort_by_key(|(symbol, _)| *symbol);
    named.dedup_by_key(|(symbol, _)| *symbol);
    named.into_iter().collect()
}

pub fn number_value(dice: &mut Dice) -> Value {
    dice.pick(&[Value::Number(20.0), Value::Number(30.0), Value::Number(45.5), Value::Null, Value::text("old")])
}

pub fn word_value(dice: &mut Dice) -> Value {
    if dice.chance(15) {
        return dice.pick(&["".into(), "GOLD".into(), Value::list([]), Value::list(["red".into(), "gold".into()])]);
    }
    dice.pick(&[Value::text("gold"), Value::text("silver"), Value::text("go"), Value::Null, Value::Bool(true)])
}

fn profile(catalog: &TenantCatalog, symbols: &mut Symbols, at: &Instant, dice: &mut Dice, history: &[u64]) -> Profile {
    let mut attributes = Vec::new();
    if dice.chance(80) {
        attributes.push((symbols.intern("age"), number_value(dice)));
    }
    if dice.chance(70) {
        attributes.push((symbols.intern("tier"), word_value(dice)));
    }
    attributes.push((symbols.intern("zone"), Value::text(dice.pick(&["Asia/Tokyo", "America/Lima", "nowhere"]))));
    if dice.chance(40) {
        let since = dice.pick(&[Value::text("2026-01-01"), Value::text("never"), Value::Number(1.0)]);
        attributes.push((symbols.intern("since"), since));
    }
    let mut segments: Vec<Symbol> =
        dice.some_of(45, &SEGMENTS).into_iter().map(|segment| symbols.intern(segment)).collect();
    segments.sort_unstable();
    let mut rows = Vec::new();
    for schema in catalog.schemas().iter() {
        if dice.chance(50) {
            let row = vec![
                (symbols.intern("customer"), Value::text("c")),
                (symbols.intern("age"), number_value(dice)),
                (symbols.intern("tier"), word_value(dice)),
            ];
            rows.push((schema.key, sorted(row)));
        }
    }
    let mut profile = Profile { attributes: sorted(attributes), segments: segments.into(), rows, ..Profile::default() };
    let mut interactions = InteractionHistory::default();
    for seed in history {
        happen(catalog, at, &mut profile, &mut interactions, &mut Dice(*seed));
    }

    interactions.outcomes.sort_by_key(|record| record.at);
    interactions.opt_outs.sort_unstable();
    interactions.opt_outs.dedup();
    interactions.answered.sort_unstable();
    interactions.answered.reverse();
    interactions.answered.sort_by_key(|(offer, _)| *offer);
    interactions.answered.dedup_by_key(|(offer, _)| *offer);
    // An offer's impressions all count for its latest category.
    let latest: BTreeMap<OfferKey, Option<CategoryKey>> =
        profile.exposures.iter().map(|seen| (seen.offer, seen.category())).collect();
    profile.exposures = profile.exposures.iter().map(|seen| seen.in_category(latest[&seen.offer])).collect();
    if dice.chance(20) {
        interactions.bucketing_ids.push(BucketingId {
            experiment: None,
            id: CustomerId::new("visitor"),
            unenrolled_at: None,
        });
    }
    interactions.metrics = measured(catalog, at, dice);
    if interactions != InteractionHistory::default() {
        profile.interactions = Some(Box::new(interactions));
    }
    profile
}

/// Draws a customer's events, and returns the catalog's metrics of them.
fn measured(catalog: &TenantCatalog, at: &Instant, dice: &mut Dice) -> Metrics {
    let mut times: Vec<Timestamp> = (0..dice.below(12)).map(|_| ago(at, dice)).collect();
    times.sort_unstable();
    let tenant = TenantId::new("acme");
    let customer = CustomerId::new("ada");
    let id = ProfileId { tenant: tenant.clone(), customer: customer.clone() };
    let mut state = ShardState::new();
    let calendar = Calendar::of(catalog.settings());
    for (key, now) in (0..).zip(times) {
        let offer = dice.pick(&offers(catalog));
        let brand = dice.pick(&["acme", "other brand", ""]);
        let request = EventRequest {
            tenant: tenant.clone(),
            customer: customer.clone(),
            event_type: dice.pick(&["click", "buy", "view", "view"]).to_owned(),
            value: dice
                .pick(&[None, Some(1.5), Some(20.0), Some(-3.25)])
                .and_then(proffer_engine::profile::command::measuring::micros)
                .map(Into::into),
            offer: dice.chance(85).then_some(offer),
            channel: dice.pick(&[Some(ChannelKey(0)), Some(ChannelKey(1)), None]),
            properties: [("brand".into(), Value::text(brand))].into(),
            order: None,
            at: None,
        };
        let idempotency = Idempotency { key, body: 1, until: now.plus_ms(DAY_MS) };
        let moment = Instant { now, frame: calendar.frame(now) };
        let op = ShardOp::Event(measure_event(catalog, state.profile(&id).as_deref(), &request, idempotency, &moment));
        let leader = Leader { term: 1, replica: 1 };
        let command = ShardCommand { now, leader, revision: Revision(1), op, caller: Default::default() };
        let outcome = apply(&mut state, Position { leader, index: 1 }, &command);
        assert!(matches!(outcome, Outcome::Responded(_)), "{outcome:?}");
    }
    state.profile(&id).as_deref().and_then(Profile::metrics).cloned().unwrap_or_default()
}

fn ago(at: &Instant, dice: &mut Dice) -> Timestamp {
    let ms = dice.pick(&[
        0,
        HOUR_MS / 2,
        HOUR_MS,
        5 * HOUR_MS,
        DAY_MS,
        DAY_MS - 1,
        2 * DAY_MS,
        7 * DAY_MS,
        12 * DAY_MS,
        29 * DAY_MS,
        40 * DAY_MS,
    ]);
    at.now.plus_ms(-ms)
}

/// Adds one event to a profile's past.
fn happen(
    catalog: &TenantCatalog,
    at: &Instant,
    profile: &mut Profile,
    interactions: &mut InteractionHistory,
    dice: &mut Dice,
) {
    let all = offers(catalog);
    let offer = dice.pick(&all);
    let category_now = |offer: OfferKey| {
        let row = catalog.offers().get(offer)?;
        catalog.categories().key_of(&row.body.category_id.as_ref()?.0)
    };
    let category = if dice.chance(75) { category_now(offer) } else { dice.pick(&[None, Some(CategoryKey(1))]) };
    let channel = dice.pick(&[ChannelKey(0), ChannelKey(1), ChannelKey(2), ChannelKey::NONE]);
    match dice.below(20) {
        0..=9 => {
            let creatives = keys(catalog.creatives_of(offer).map(|creative| creative.key));
            let creative =
                if creatives.is_empty() || dice.chance(30) { CreativeKey::NONE } else { dice.pick(&creatives) };
            let placement = dice.pick(&[PlacementKey(0), PlacementKey(1), PlacementKey(2), PlacementKey::NONE]);
            // Some histories are long enough for sealed chunks.
            let times = if dice.chance(4) { 20 + dice.below(150) } else { 1 };
            for _ in 0..times {
                let seen = Exposure::new(ago(at, dice), offer, creative, channel, placement);
                profile.exposures.insert(seen.in_category(category));
            }
        }
        10 | 11 => interactions.outcomes.push(OutcomeRecord {
            at: ago(at, dice),
            offer,
            category,
            channel: ChannelKey::NONE,
            placement: PlacementKey::NONE,
            outcome: OutcomeKey(dice.pick(&[1, 2, 6, 10])),
            value: None,
            client_lag_ms: 0,
            over_cap: dice.chance(10),
            refunded: dice.chance(10),
            has_order: dice.chance(10),
            withheld: false,
            repeat: false,
            times: 1,
        }),
        12..=14 => use_cap(catalog, at, interactions, offer, dice),
        15 => interactions.policy_holds.push(PolicyHold {
            is_suspended: false,
            decision: DecisionId(1),
            rank: 1,
            counted: dice.pick(&[
                Counted::All,
                Counted::Offer(offer),
                Counted::Channel(ChannelKey(0)),
                Counted::Category(CategoryKey(0)),
            ]),
            expires_at: at.now.plus_ms(dice.pick(&[0, 1, HOUR_MS])),
        }),
        16 => interactions.opt_outs.push(match dice.below(8) {
            0 => OptOut::All,
            1 => OptOut::Channel(ChannelKey(dice.below(3) as u16)),
            2 | 3 => OptOut::Category(CategoryKey(dice.below(3) as u32)),
            _ => OptOut::Offer(offer),
        }),
        17 => {
            let today = interactions.mandatory.get_or_insert_with(|| {
                let now = if dice.chance(80) { at.frame.day } else { at.frame.week };
                (now, Vec::new())
            });
            if !today.1.contains(&offer) {
                today.1.push(offer);
            }
        }
        18 => interactions.answered.push((offer, ago(at, dice))),
        _ => {
            let counted = dice.pick(&[Counted::All, Counted::Offer(offer), Counted::Channel(ChannelKey(0))]);
            if !interactions.older.iter().any(|(known, _)| *known == counted) {
                interactions.older.push((counted, dice.pick(&[1, 2])));
            }
        }
    }
}

fn use_cap(
    catalog: &TenantCatalog,
    at: &Instant,
    interactions: &mut InteractionHistory,
    offer: OfferKey,
    dice: &mut Dice,
) {
    let caps: Vec<_> = catalog
        .offers()
        .iter()
        .flat_map(|row| catalog.caps(row.key))
        .filter(|cap| cap.scope == CapScope::Profile)
        .cloned()
        .collect();
    if caps.is_empty() {
        return;
    }
    let own = catalog.caps(offer).iter().find(|cap| cap.scope == CapScope::Profile).cloned();
    let cap = own.unwrap_or_else(|| dice.pick(&caps));
    let period = match cap.per {
        CapPer::Day => Some(Period::Day),
        CapPer::Week => Some(Period::Week),
        CapPer::Month => Some(Period::Month),
        CapPer::Lifetime | CapPer::Hours(_) => None,
    };
    if dice.chance(60) && interactions.cap_uses.of(cap.cap).is_empty() {
        let count = 1 + dice.below(2) as u64;
        let used = match (cap.per, cap.window, period) {
            (CapPer::Lifetime, _, _) => Used::Lifetime(count),
            (_, CapWindow::Calendar, Some(period)) => {
                let frame = Calendar::of(catalog.settings()).frame(ago(at, dice));
                Used::Calendar(frame.span(period), count)
            }
            (_, _, _) => {
                let mut times: Vec<Timestamp> = (0..count).map(|_| ago(at, dice)).collect();
                times.sort_unstable();
                Used::Rolling(times)
            }
        };
        interactions.cap_uses.insert(CapUse { cap: cap.cap, used });
        return;
    }
    let window = match (cap.window, period) {
        (CapWindow::Calendar, Some(period)) => Window::Calendar(at.frame.span(period)),
        (CapWindow::Calendar, None) => Window::Lifetime,
        (CapWindow::Rolling, _) => Window::Rolling { ms: DAY_MS },
    };
    interactions.reservations.insert(Reservation {
        placement: cap.placement.unwrap_or(PlacementKey::NONE),
        decision: DecisionId(1),
        rank: 1,
        cap: cap.cap,
        account: TakeAccount::Profile { limit: cap.limit, window },
        count_on: CountEvent::Impression,
        expires_at: at.now.plus_ms(dice.pick(&[0, 1, HOUR_MS])),
        offer,
    });
}
