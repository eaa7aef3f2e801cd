//! The uplift of offers, worked out by hand, and agreed on by both evaluations. So many customers are counted that smoothing moves no
//! number that is looked at.

use proffer_engine::catalog::{EntityKind, Op};
use proffer_engine::keys::{ModelKey, OutcomeKey};
use proffer_engine::profile::command::decision::{Arm, RemovalReason};
use proffer_engine::profile::tallies::strata::{Cohort, Cohorts, Stratum, StratumKey};
use proffer_engine::value::Value;

use super::scene::{Members, Scene, number, text};

fn map(members: Members<'_>) -> Value {
    Value::map(members.to_vec())
}

/// Of a million customers in each arm half come to it without the offer, and so much more of one with it.
fn changes(tau: f64) -> Cohorts {
    let cohort = |rate: f64| Cohort::new(1_000_000, (rate * 1e6).round() as u64, 1);
    Cohorts { treated: cohort(0.5 + tau), control: cohort(0.5) }
}

impl Scene {
    fn counted(&mut self, model: Option<ModelKey>, offer: &str, stratum: u8, cohorts: Cohorts) -> &mut Self {
        let place = StratumKey { model, offer: self.key(offer), stratum };
        self.tallies.strata.push((place, cohorts));
        self.tallies.strata.sort_by_key(|(place, _)| *place);
        self
    }

    /// A flow that ranks by emphasis and uplift.
    fn ranks_by_uplift(&mut self, model: Option<&str>) -> &mut Self {
        let weights = map(&[("emphasisWeight", number(1.0)), ("upliftWeight", number(0.5))]);
        let mut score = vec![("method", text("formula")), ("formula", weights)];
        score.extend(model.map(|model| ("upliftModelKey", text(model))));
        self.flow(map(&[]), &[("score", 2.0, map(&score))])
    }

    fn uplift_model(&mut self, key: &str, config: Members<'_>) -> ModelKey {
        let members = [("name", text(key)), ("modelType", text("uplift")), ("config", map(config))];
        self.create(EntityKind::Model, key, &members);
        self.catalog().model_by_key(key).expect("it was created").key
    }

    /// Proposed offers with their scores.
    fn scored(&self) -> Vec<(String, f64)> {
        let scores = self.decide(&self.request()).propositions.iter().map(|one| one.score).collect::<Vec<_>>();
        self.proposed(&self.request()).into_iter().zip(scores).collect()
    }
}

fn assert_scored(scene: &Scene, expected: &[(&str, f64)]) {
    let found = scene.scored();
    let is_close = |((id, score), (other, expected)): (&(String, f64), &(&str, f64))| {
        id == other && (score - expected).abs() < 1e-4
    };
    assert!(
        found.len() == expected.len() && found.iter().zip(expected).all(is_close),
        "{found:?}, expected {expected:?}"
    );
}

#[test]
fn without_a_model_an_offer_changes_the_same_for_everybody() {
    let mut scene = Scene::new();
    scene
        .offer("a", &[("priority", number(60.0))])
        .offer("b", &[])
        .offer("c", &[("split", number(1e-9))])
        .offer("d", &[("split", number(0.0))])
        .ranks_by_uplift(None);
    assert_scored(&scene, &[("a", 0.6), ("b", 0.5), ("c", 0.5), ("d", 0.5)]);
    scene.counted(None, "b", 0, changes(0.05)).counted(None, "a", 0, changes(-0.05)).counted(
        None,
        "d",
        0,
        changes(-0.1001),
    );
    // 0.5 · √1.5, 0.5, 0.6 · √0.5; of d nothing is left.
    assert_scored(&scene, &[("b", 0.612_372), ("c", 0.5), ("a", 0.424_264)]);
    assert_eq!(scene.why(&scene.request(), "d"), Some(RemovalReason::ZeroFactor));
    let explained = scene.decide(&scene.request()).explanation.unwrap().factors;
    let explained_factors: Vec<_> =
        explained.iter().map(|one| ((one.tau * 1e4).round(), (one.uplift * 1e3).round())).collect();
    assert_eq!(explained_factors, [(500.0, 1_500.0), (0.0, 1_000.0), (-500.0, 500.0)]);
    // Fewer than 100 customers without an offer are no estimate of what it changes.
    scene.tallies.strata.iter_mut().for_each(|(_, cohorts)| cohorts.control = Cohort::new(99, 0, 1));
    assert_scored(&scene, &[("a", 0.6), ("b", 0.5), ("c", 0.5), ("d", 0.5)]);
}

#[test]
fn a_model_parts_customers_and_offers_are_ranked_by_what_they_change_for_each_part() {
    for learner in ["t", "x"] {
        let mut scene = Scene::new();
        let bin = |values: &[&str]| map(&[("values", Value::list(values.iter().map(|value| text(value))))]);
        let tier = map(&[("expression", text("customer.tier")), ("bins", Value::list([bin(&["gold", "silver"])]))]);
        let young = map(&[("to", number(30.0))]);
        let age = map(&[("expression", text("customer.age")), ("bins", Value::list([young]))]);
        let model = scene.uplift_model("who", &[("learner", text(learner)), ("features", Value::list([tier, age]))]);
        scene.offer("a", &[]).offer("b", &[]).ranks_by_uplift(Some("who"));
        // 0: gold or silver and young. 1: young. 2: gold or silver. 3: the others.
        for (stratum, of_a) in [(0, 0.05), (1, -0.05), (2, -0.05)] {
            scene.counted(Some(model), "a", stratum, changes(of_a)).counted(Some(model), "b", stratum, changes(-of_a));
        }
        // What flows without a model learned says nothing here.
        scene.counted(None, "a", 0, changes(0.3));
        let better = 0.612_372;
        let worse = 0.353_553;
        scene.has("tier", text("gold")).has("age", number(29.0));
        assert_scored(&scene, &[("a", better), ("b", worse)]);
        scene.profile.attributes = Default::default();
        scene.has("tier", text("silver")).has("age", number(30.0));
        assert_scored(&scene, &[("b", better), ("a", worse)]);
        scene.profile.attributes = Default::default();
        scene.has("age", number(3.0));
        assert_scored(&scene, &[("b", better), ("a", worse)]);
        // Of others nobody was asked yet: the mean of all, a third of 0.05 either way.
        scene.profile.attributes = Default::default();
        assert_scored(&scene, &[("b", 0.5 * (1.0 + 1.0 / 6.0_f64).sqrt()), ("a", 0.5 * (1.0 - 1.0 / 6.0_f64).sqrt())]);
        let patch = map(&[("status", text("paused"))]);
        scene.made.apply(Op::Update { kind: EntityKind::Model, id: "who".to_owned(), patch, expected: None });
        assert_scored(&scene, &[("a", 0.5), ("b", 0.5)]);
    }
}

#[test]
fn a_formula_reads_what_an_offer_changes() {
    let mut scene = Scene::new();
    let score = map(&[("method", text("expression")), ("formula", text("E + tau"))]);
    scene.offer("a", &[]).offer("b", &[]).flow(map(&[]), &[("score", 2.0, score)]);
    scene.counted(None, "b", 0, changes(0.2));
    assert_scored(&scene, &[("b", 0.7), ("a", 0.5)]);
}

#[test]
fn an_arm_says_where_its_customer_counts_unless_the_holdout_is_proposed_offers_too() {
    let stratum = |action: &str, named: bool| {
        let mut scene = Scene::new();
        let bins = Value::list([map(&[("from", number(1.0))])]);
        let feature = map(&[("expression", text("attributes.age")), ("bins", bins)]);
        let config = [("features", Value::list([feature])), ("outcome", text("click"))];
        let model = scene.uplift_model("who", &config);
        let experiment =
            [("enabled", Value::Bool(true)), ("controlGroupAction", text(action)), ("holdoutPercent", number(10.0))];
        let score = if named { map(&[("upliftModelKey", text("who"))]) } else { map(&[]) };
        scene.offer("a", &[]).flow(map(&[("experiment", map(&experiment))]), &[("score", 2.0, score)]);
        let arm = scene.decide(&scene.request()).arm;
        (arm.and_then(|Arm { stratum, .. }| stratum), model)
    };
    let everybody = Stratum { model: None, number: 0, outcome: OutcomeKey(2) };
    assert_eq!(stratum("no_offers", false).0, Some(everybody));
    let (found, model) = stratum("no_offers", true);
    assert_eq!(found, Some(Stratum { model: Some(model), number: 1, outcome: OutcomeKey(1) }));
    assert_eq!((stratum("priority_only", false).0, stratum("priority_only", true).0), (None, None));
}
