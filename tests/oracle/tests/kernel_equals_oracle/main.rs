//! The kernel gives the same decision as the naive evaluation, over random catalogs, profiles and requests.
//!
//! A case is one request; each catalog is asked many, so that [`CATALOGS`] × [`REQUESTS`] cases cost seconds.
//! What fails is shrunk to few commands and kept in `proptest-regressions/`.

mod catalog;
mod dice;
mod inputs;
mod learners;
mod metrics;
mod models;
mod pacing;
mod policies;
mod policy_limits;
mod references;
mod regressions;
mod requests;
mod scenarios;
mod scene;
mod slots;
mod ties;
mod uplift;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use proffer_engine::catalog::TenantCatalog;
use proffer_engine::codec::encode;
use proffer_engine::decide::request::{Duplicates, Explain, Request, SlotTarget};
use proffer_engine::decide::trace::{Contention, Noting, Read, Trace};
use proffer_engine::decide::{Scratch, Situation, Taking, decide, enrollments_of, take_of};
use proffer_engine::keys::PlacementKey;
use proffer_engine::model::settings::GLOBAL_HOLDOUT;
use proffer_engine::profile::command::decision::{Arm, Decision, Proposition, PropositionKind};
use proffer_engine::profile::command::{DecisionId, Idempotency, Take};
use proffer_engine::profile::state::view::Subject;
use proffer_engine::profile::store::symbols::Symbols;
use proffer_engine::profile::tallies::experiments::{Enrollment, ExperimentId};
use proffer_engine::profile::tallies::phases::Phase;
use proffer_engine::snapshot::{Binding, Snapshot};
use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use catalog::{Made, Plan};
use inputs::Inputs;

/// Random catalogs, each with a profile.
const CATALOGS: u32 = 43;
/// Requests asked of each catalog and profile, on average.
const REQUESTS: usize = 32;

/// Small ones, in which everything meets everything.
fn plans() -> impl Strategy<Value = Plan> {
    plans_of(14, 1..=14, 24)
}

/// Ones with several chunks of offers, so that scoring can stop early.
fn large_plans() -> impl Strategy<Value = Plan> {
    plans_of(1 << 40, 600..=1_500, 400)
}

fn plans_of(offer_ids: u64, offers: RangeInclusive<usize>, creatives: usize) -> impl Strategy<Value = Plan> {
    let seed = || any::<u64>().no_shrink();
    let some = |most: usize| prop::collection::vec(seed(), 0..=most);
    (
        (seed(), some(2), prop::collection::vec(seed(), offers), some(creatives), some(10)),
        (some(9), some(8), some(3), prop::option::of(seed())),
    )
        .prop_map(move |((settings, frame, offers, creatives, slots), (rules, policies, flows, routing))| Plan {
            offer_ids,
            settings,
            frame,
            offers,
            creatives,
            slots,
            rules,
            policies,
            flows,
            routing,
        })
}

fn histories() -> impl Strategy<Value = (u64, Vec<u64>)> {
    (any::<u64>().no_shrink(), prop::collection::vec(any::<u64>().no_shrink(), 0..16))
}

fn requests() -> impl Strategy<Value = Vec<u64>> {
    prop::collection::vec(any::<u64>().no_shrink(), 1..=2 * REQUESTS)
}

fn subject(inputs: &Inputs) -> Subject<'_> {
    Subject { profile: inputs.profile.as_ref(), symbols: &inputs.symbols }
}

fn naive(catalog: &TenantCatalog, inputs: &Inputs, request: &Request) -> Decision {
    proffer_oracle::decide(
        catalog,
        subject(inputs),
        &inputs.escrow,
        inputs.learned.tallies(),
        request,
        &inputs.at,
        seed(inputs),
    )
}

/// Returns the seed of the decisions under these inputs. It differs between most inputs.
fn seed(inputs: &Inputs) -> u64 {
    inputs.at.now.0 as u64
}

/// A deciding thread: its buffers live from one decision to the next, and from one snapshot to the next.
#[derive(Default)]
struct Kernel {
    binding: Binding,
    scratch: Scratch,
}

impl Kernel {
    fn decide(&mut self, snapshot: &Snapshot, inputs: &Inputs, request: &Request) -> Decision {
        let Kernel { binding, scratch } = self;
        decide(
            snapshot,
            subject(inputs),
            binding,
            &inputs.escrow,
            &inputs.learned,
            request,
            &inputs.at,
            seed(inputs),
            scratch,
        )
    }
}

impl Kernel {
    /// Builds the take of `decision`, if it has one.
    fn take(&mut self, snapshot: &Snapshot, inputs: &Inputs, request: &Request, decision: &Decision) -> Option<Take> {
        self.take_as(snapshot, inputs, request, decision, (None, false))
    }

    /// Builds the take under a key, also if it is written for a place in an experiment anyway.
    fn take_as(
        &mut self,
        snapshot: &Snapshot,
        inputs: &Inputs,
        request: &Request,
        decision: &Decision,
        (idempotency, must_record): (Option<Idempotency>, bool),
    ) -> Option<Take> {
        let earlier = inputs
            .profile
            .iter()
            .flat_map(|profile| &profile.interactions)
            .map(|interactions| interactions.offers.propositions().len());
        let decision_id = DecisionId(0xda7e + earlier.sum::<usize>() as u64);
        let taking = Taking {
            decision: decision_id,
            idempotency,
            supersedes: None,
            contended: false,
            must_record,
            page: None,
            provenance: Default::default(),
        };
        let binding = &mut self.binding;
        take_of(snapshot, subject(inputs), binding, &inputs.escrow, request, decision, &inputs.at, taking)
    }
}

/// A decision that is written for an experiment alone keeps neither key nor answer; one that takes something keeps both.
fn check_enrolling(
    kernel: &mut Kernel,
    snapshot: &Snapshot,
    inputs: &Inputs,
    request: &Request,
    decision: &Decision,
) -> Result<(), TestCaseError> {
    let takes = kernel.take(snapshot, inputs, request, decision).is_some();
    let key = Idempotency { key: 1, body: 2, until: inputs.at.now };
    let take = kernel.take_as(snapshot, inputs, request, decision, (Some(key), true));
    let kept = take.map(|take| (take.idempotency, take.answer.is_some()));
    prop_assert_eq!(kept, Some((takes.then_some(key), takes)), "for {:?}", request);
    prop_assert_eq!(kernel.take_as(snapshot, inputs, request, decision, (Some(key), false)).is_some(), takes);
    Ok(())
}

/// Checks that a decision can be taken from the state that it was decided on, and both evaluations agree on what comes next.
fn check_taken(
    kernel: &mut Kernel,
    snapshot: &Snapshot,
    catalog: &TenantCatalog,
    inputs: &Inputs,
    request: &Request,
) -> Result<(), TestCaseError> {
    let decision = kernel.decide(snapshot, inputs, request);
    check_enrolling(kernel, snapshot, inputs, request, &decision)?;
    let Some(take) = kernel.take(snapshot, inputs, request, &decision) else { return Ok(()) };
    let next = match inputs.after(take.clone()) {
        Ok(next) => next,
        Err(refusal) => return Err(TestCaseError::fail(format!("{refusal:?} of {take:?} for {request:?}"))),
    };
    // Nothing has happened but the decision itself, so its retry loses nothing.
    let key = Idempotency { key: 1, body: 2, until: inputs.at.now };
    let first = kernel
        .take_as(snapshot, inputs, request, &decision, (Some(key), false))
        .and_then(|take| take.answer)
        .expect("it takes something");
    let retry = Situation {
        snapshot,
        subject: subject(&next),
        escrow: &next.escrow,
        learned: &next.learned,
        request,
        at: &next.at,
    };
    let withdrawn = retry
        .withdrawn((take.decision, inputs.at.now), &first, &mut kernel.binding, &mut kernel.scratch)
        .expect("it is within its budget");
    prop_assert_eq!(withdrawn, [], "of {:?} for {:?}", decision, request);
    check_equal(kernel, snapshot, catalog, &next, request)
}

/// Returns the placement of a slot.
fn placement_of(catalog: &TenantCatalog, slot: SlotTarget) -> Option<PlacementKey> {
    match slot {
        SlotTarget::Placement(placement) => Some(placement),
        SlotTarget::Activity(activity) => {
            let activity = catalog.activities().get(activity)?;
            catalog.placements().key_of(&activity.body.placement_id.0)
        }
    }
}

/// Checks the properties of every decision, from either evaluation.
fn check_shape(catalog: &TenantCatalog, request: &Request, decision: &Decision) -> Result<(), TestCaseError> {
    let mut per_slot = BTreeMap::new();
    let mut seen = BTreeMap::new();
    for proposition in &decision.propositions {
        *per_slot.entry(proposition.slot).or_insert(0u32) += 1;
        if proposition.kind != PropositionKind::Fallback {
            let slot = proposition.slot.map(|slot| request.slots[usize::from(slot)].target);
            seen.entry(proposition.offer)
                .or_insert_with(Vec::new)
                .push(slot.and_then(|slot| placement_of(catalog, slot)));
        }
        prop_assert!(proposition.score.is_finite() && proposition.score >= 0.0);
        prop_assert!(!request.exclude_offers.contains(&proposition.offer));
        prop_assert!(!request.exclude_creatives.contains(&proposition.creative));
        prop_assert!(proposition.kind != PropositionKind::Fallback || proposition.takes.is_empty());
    }
    match request.duplicates {
        Duplicates::Never => prop_assert!(seen.values().all(|places| places.len() == 1), "an offer twice: {seen:?}"),
        Duplicates::WithinPlacement => {
            let is_one = |places: &Vec<_>| places.iter().all(|place| *place == places[0]);
            prop_assert!(seen.values().all(is_one), "an offer in two placements: {seen:?}");
        }
        Duplicates::Anywhere => {}
    }
    if let Some(limit) = request.limit {
        prop_assert!(decision.propositions.len() <= limit as usize);
    }
    prop_assert_eq!(decision.slots.len(), request.slots.len());
    for ((number, slot), outcome) in (0u16..).zip(&request.slots).zip(&decision.slots) {
        let count = per_slot.get(&Some(number)).copied().unwrap_or(0);
        prop_assert_eq!(count, outcome.count);
        prop_assert!(count <= slot.limit);
        prop_assert_eq!(outcome.empty.is_some(), count == 0);
    }
    let funnel = decision.funnel;
    let steps =
        [funnel.total_candidates, funnel.after_qualification, funnel.after_suppression, funnel.after_contact_policy];
    prop_assert!(steps.is_sorted_by(|left, right| left >= right), "{funnel:?}");
    if let Some(explanation) = &decision.explanation {
        prop_assert_eq!(explanation.factors.len(), decision.propositions.len());
    }
    Ok(())
}

/// Kernel and naive evaluation agree on `request`, however much explanation and counting it asks for.
fn check_equal(
    kernel: &mut Kernel,
    snapshot: &Snapshot,
    catalog: &TenantCatalog,
    inputs: &Inputs,
    request: &Request,
) -> Result<(), TestCaseError> {
    let expected = naive(catalog, inputs, request);
    let found = kernel.decide(snapshot, inputs, request);
    prop_assert_eq!(&found, &expected, "kernel left, naive right, for {:?}", request);
    check_shape(catalog, request, &found)?;
    let mut place = enrollments_of(snapshot, None, request, &found, &inputs.at);
    // The API's tests check the sides of models.
    place.iter_mut().for_each(|enrollment| enrollment.sides.clear());
    prop_assert_eq!(place, enrollments(catalog, &expected), "compiled left, authored right, for {:?}", request);
    let silent = Request { explain: Explain::Off, ..request.clone() };
    let unexplained = Decision { explanation: None, ..found };
    prop_assert_eq!(&kernel.decide(snapshot, inputs, &silent), &unexplained, "explaining changes {:?}", request);
    check_replayed(kernel, snapshot, catalog, inputs, &silent)?;
    let uncounted = kernel.decide(snapshot, inputs, &Request { counters: false, ..silent });
    let funnel = uncounted.funnel;
    prop_assert_eq!(uncounted, Decision { funnel, ..unexplained }, "counting changes {:?}", request);
    Ok(())
}

/// The place in an experiment that a decision gives somebody new, by the flow as it is authored.
fn enrollments(catalog: &TenantCatalog, decision: &Decision) -> Vec<Enrollment> {
    let Some(arm) = &decision.arm else { return Vec::new() };
    let treated = Arm { experiment: GLOBAL_HOLDOUT.to_owned(), control: false, stratum: None };
    let is_global = arm.experiment == GLOBAL_HOLDOUT;
    let global = catalog
        .settings()
        .global_holdout
        .as_ref()
        .map(|holdout| (if is_global { arm } else { &treated }, holdout.percent, holdout.window_days));
    let flow = decision.flow.key.and_then(|flow| catalog.current_version(flow)).filter(|_| !(is_global && arm.control));
    let authored =
        flow.and_then(|flow| flow.config.flow_config.experiment.as_ref()).filter(|experiment| experiment.enabled);
    let places =
        global.into_iter().chain(authored.map(|experiment| (arm, experiment.holdout_percent, experiment.window_days)));
    places.filter_map(|(arm, percent, days)| enrollment(decision, arm, percent, days)).collect()
}

fn enrollment(decision: &Decision, arm: &Arm, percent: f64, window_days: u32) -> Option<Enrollment> {
    let regular = |proposed: &&Proposition| proposed.kind == PropositionKind::Regular;
    let proposed = decision.propositions.iter().filter(regular).map(|proposed| proposed.offer);
    let offers: BTreeSet<_> = proposed.chain(decision.ghosts.iter().map(|ghost| ghost.offer)).collect();
    (!offers.is_empty()).then(|| Enrollment {
        experiment: ExperimentId::of(&arm.experiment),
        control: arm.control,
        phase: Phase::of(percent),
        sides: Vec::new(),
        window_days: window_days as u16,
        offers: offers.into_iter().collect(),
        stratum: arm.stratum,
    })
}

/// A trace of the decision, stored and read again, comes to the same bytes: under the snapshot it was made under, and under one
/// that is compiled from nothing but the catalog.
fn check_replayed(
    kernel: &mut Kernel,
    snapshot: &Snapshot,
    catalog: &TenantCatalog,
    inputs: &Inputs,
    request: &Request,
) -> Result<(), TestCaseError> {
    let noting = Noting::new(&inputs.escrow);
    let Kernel { binding, scratch } = kernel;
    let mut decision = decide(
        snapshot,
        subject(inputs),
        binding,
        &noting,
        &inputs.learned,
        request,
        &inputs.at,
        seed(inputs),
        scratch,
    );
    // By the customer's first letter: their names are of one length.
    let letter = usize::from(request.customer.0.as_bytes()[0]);
    let contention = [Contention::None, Contention::Units, Contention::Everything][letter % 3];
    contention.withhold(&mut decision);
    let read = Read {
        at: inputs.at,
        seed: seed(inputs),
        escrow: noting.into_seen(),
        refused: Vec::new(),
        contention,
        learned: Arc::clone(&inputs.learned),
        rows: scratch.take_rows(),
        strata: scratch.strata(),
    };
    let trace = Trace::new(subject(inputs), request, read, &decision);
    let stored = Trace::decode(&trace.encode()).expect("it was written just now");
    // What compiles a thousand offers for each request tests little more.
    let compiled = (catalog.offers().len() < 30 && request.segments.len() == 2)
        .then(|| Snapshot::compile(&request.tenant, catalog, snapshot.revision()));
    for snapshot in [Some(snapshot), compiled.as_ref()].into_iter().flatten() {
        let again = stored.replay(snapshot);
        prop_assert_eq!(trace.difference(&again), None, "{:?}", request);
        prop_assert_eq!(encode(&again), encode(&decision));
    }
    Ok(())
}

/// Runs `catalogs` times `SOAK` cases, or a third of `catalogs` if that is not set.
fn config(catalogs: u32) -> ProptestConfig {
    let cases = proffer_fuzz::soak_or(catalogs, catalogs.div_ceil(3));
    ProptestConfig { cases, max_shrink_iters: 3_000, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(config(CATALOGS))]

    #[test]
    fn kernel_decides_as_the_naive_evaluation(
        plan in plans(), (profile, history) in histories(), requests in requests(),
    ) {
        let made = Made::build(&plan);
        let catalog = made.catalog.tenant(&made.tenant).expect("the plan makes the tenant");
        let snapshot = Snapshot::compile(&made.tenant, catalog, made.revision());
        let inputs = Inputs::build(catalog, profile, &history, Symbols::default());
        let mut kernel = Kernel::default();
        for seed in requests {
            let request = requests::request(catalog, &made.tenant, seed);
            check_equal(&mut kernel, &snapshot, catalog, &inputs, &request)?;
            check_taken(&mut kernel, &snapshot, catalog, &inputs, &request)?;
        }
    }
}

proptest! {
    #![proptest_config(config(2))]

    #[test]
    fn kernel_decides_as_the_naive_evaluation_over_many_offers(
        plan in large_plans(), (profile, history) in histories(), requests in prop::collection::vec(any::<u64>(), 8),
    ) {
        let made = Made::build(&plan);
        let catalog = made.catalog.tenant(&made.tenant).expect("the plan makes the tenant");
        let snapshot = Snapshot::compile(&made.tenant, catalog, made.revision());
        let inputs = Inputs::build(catalog, profile, &history, Symbols::default());
        let mut kernel = Kernel::default();
        for seed in requests {
            let request = requests::request(catalog, &made.tenant, seed);
            check_equal(&mut kernel, &snapshot, catalog, &inputs, &request)?;
        }
    }
}

proptest! {
    #![proptest_config(config(13))]

    #[test]
    fn repeated_decisions_keep_no_more_memory(plan in plans(), (profile, history) in histories(), seeds: [u64; 4]) {
        let made = Made::build(&plan);
        let catalog = made.catalog.tenant(&made.tenant).expect("the plan makes the tenant");
        let snapshot = Snapshot::compile(&made.tenant, catalog, made.revision());
        let inputs = Inputs::build(catalog, profile, &history, Symbols::default());
        let requests = seeds.map(|seed| requests::request(catalog, &made.tenant, seed));
        let mut kernel = Kernel::default();
        let [warm, later] = [30, 3].map(|rounds| {
            for request in std::iter::repeat_n(&requests, rounds).flatten() {
                kernel.decide(&snapshot, &inputs, request);
            }
            kernel.scratch.buffers()
        });
        prop_assert!(later <= warm, "{warm} buffers grew to {later}");
    }

    #[test]
    fn an_updated_snapshot_decides_as_a_compiled_one(
        plan in plans(),
        (profile, history) in histories(),
        changes in prop::collection::vec((any::<u64>().no_shrink(), any::<u64>().no_shrink()), 1..30),
    ) {
        let mut made = Made::build(&plan);
        let compile = |made: &Made| {
            let catalog = made.catalog.tenant(&made.tenant).expect("the plan makes the tenant");
            Snapshot::compile(&made.tenant, catalog, made.revision())
        };
        let mut snapshot = compile(&made);
        let mut kernel = Kernel::default();
        let mut symbols = Symbols::default();
        for (change, seed) in changes {
            let touched = made.change(change);
            let catalog = made.catalog.tenant(&made.tenant).expect("a tenant is never removed");
            snapshot = snapshot.update(catalog, &touched, made.revision());
            let inputs = Inputs::build(catalog, profile ^ (seed % 3), &history, symbols);
            let compiled = compile(&made);
            for seed in [seed, seed ^ 1, seed ^ 2] {
                let request = requests::request(catalog, &made.tenant, seed);
                let expected = Kernel::default().decide(&compiled, &inputs, &request);
                let found = kernel.decide(&snapshot, &inputs, &request);
                prop_assert_eq!(&found, &expected, "updated left, compiled right, for {:?}", request);
                check_equal(&mut kernel, &snapshot, catalog, &inputs, &request)?;
            }
            symbols = inputs.symbols;
        }
    }
}

/// Another model's P is told.
#[derive(Debug)]
struct Shadowed;

/// A calibrated model scored a proposition.
#[derive(Debug)]
struct Calibrated;

/// Some model could not score.
#[derive(Debug)]
struct Degraded;

/// Counts of the cases that random decisions showed, by name: a generator that never shows something tests nothing of it.
#[derive(Default)]
struct Seen(BTreeMap<String, usize>);

impl Seen {
    fn note(&mut self, what: impl std::fmt::Debug) {
        // Keys and numbers do not matter, only which variant it was.
        let name: String = format!("{what:?}").chars().take_while(|letter| letter.is_alphanumeric()).collect();
        *self.0.entry(name).or_insert(0) += 1;
    }

    fn record(&mut self, decision: &Decision) {
        decision.propositions.iter().for_each(|proposition| {
            self.note(proposition.kind);
            proposition.takes.iter().for_each(|take| self.note(take.account));
        });
        decision.slots.iter().filter_map(|slot| slot.empty).for_each(|reason| self.note(reason));
        decision.ghosts.iter().for_each(|ghost| self.note(ghost));
        let explained = || decision.explanation.iter();
        explained().flat_map(|explained| &explained.factors).for_each(|factors| self.note(factors.source));
        for _ in explained().flat_map(|explained| &explained.factors).filter(|factors| factors.shadow.is_some()) {
            self.note(Shadowed);
        }
        decision.feature_bins.iter().filter(|bins| bins.offer.is_some()).for_each(|_| self.note(Calibrated));
        if decision.remarks.degraded {
            self.note(Degraded);
        }
        let removed = explained().flat_map(|explanation| &explanation.removed);
        removed.for_each(|removed| self.note(removed.reason));
    }
}

#[test]
#[ignore = "slow: ops/test-long runs it"]
fn random_catalogs_are_rich() {
    let mut runner = TestRunner::deterministic();
    let mut accepted = 0;
    let mut refused = 0;
    let mut seen = Seen::default();
    for _ in 0..1_000 {
        let plan = plans().new_tree(&mut runner).expect("plans can always be made").current();
        let (profile, history) = histories().new_tree(&mut runner).expect("histories can always be made").current();
        let made = Made::build(&plan);
        accepted += made.accepted;
        refused += made.refused.len();
        let catalog = made.catalog.tenant(&made.tenant).expect("the plan makes the tenant");
        let inputs = Inputs::build(catalog, profile, &history, Symbols::default());
        for seed in 0..40 {
            seen.record(&naive(catalog, &inputs, &requests::request(catalog, &made.tenant, seed)));
        }
    }
    assert!(accepted > 5 * refused, "{accepted} accepted, {refused} refused");
    let wanted = [
        "Regular",
        "Mandatory",
        "Fallback",
        "Ghost",
        "Profile",
        "Global",
        "NoCandidate",
        "Inactive",
        "FallbackUnavailable",
        "Coupling",
        "Limit",
        "Holdout",
        "Status",
        "Schedule",
        "EmergencyExcluded",
        "Inventory",
        "Creative",
        "Rule",
        "Eligibility",
        "OptOut",
        "Excluded",
        "ProfileCap",
        "GlobalCap",
        "MandatoryPerDay",
        "Policy",
        "ZeroFactor",
        "Outscored",
        "LostTie",
        "Paced",
        "Coupled",
        "Filter",
        "Guardrail",
        "Default",
        "Model",
        "Degraded",
        "Shadowed",
        "Calibrated",
    ];
    for name in wanted {
        let times = seen.0.get(name).copied().unwrap_or(0);
        assert!(times >= 5, "{name} was seen {times} times: {:?}", seen.0);
    }
}
