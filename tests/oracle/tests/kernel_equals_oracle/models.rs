//! The estimates and draws of models, worked out by hand, and agreed on by both evaluations.

use std::collections::BTreeSet;

use proffer_engine::catalog::{EntityKind, Op};
use proffer_engine::keys::CategoryKey;
use proffer_engine::learn::Tallies;
use proffer_engine::profile::command::decision::{Factors, PropensitySource, RemovalReason};
use proffer_engine::profile::tallies::evidence::Tally;
use proffer_engine::profile::tallies::receptions::{Groups, Level, Reception};
use proffer_engine::time::HOUR_MS;
use proffer_engine::value::Value;

use super::catalog::Made;
use super::scene::{Members, Scene, close, number, text};
use super::*;

fn map(members: Members<'_>) -> Value {
    Value::map(members.to_vec())
}

impl Scene {
    fn model(&mut self, key: &str, kind: &str, config: Members<'_>) -> &mut Self {
        let config = map(config);
        self.create(EntityKind::Model, key, &[("name", text(key)), ("modelType", text(kind)), ("config", config)]);
        self
    }

    /// A flow that qualifies and scores by P of this model.
    fn scores_by(&mut self, key: &str) -> &mut Self {
        let score = map(&[("method", text("propensity")), ("modelKey", text(key))]);
        self.flow(map(&[]), &[("qualify", 1.0, map(&[])), ("score", 2.0, score)])
    }

    /// Returns the explained factors of the proposed offers, by id.
    fn explained_factors(&self) -> Vec<(String, Factors)> {
        let decision = self.decide(&self.request());
        let factors = decision.explanation.expect("it was asked for").factors;
        self.proposed(&self.request()).into_iter().zip(factors).collect()
    }

    fn p(&self, offer: &str) -> f64 {
        self.explained_factors().into_iter().find(|(id, _)| id == offer).expect("it is proposed").1.propensity
    }
}

fn logistic(z: f64) -> f64 {
    1.0 / (1.0 + (-z).exp())
}

fn feature(expression: &str, coefficient: f64, more: Members<'_>) -> Value {
    let mut all = vec![("expression", text(expression)), ("coefficient", number(coefficient))];
    all.extend_from_slice(more);
    Value::map(all)
}

/// `0.5 · age / 10 − 0.02 · priority`, 20 where there is no age.
fn by_age_and_priority() -> [(&'static str, Value); 1] {
    let age = feature("customer.age", 0.5, &[("mean", number(30.0)), ("scale", number(10.0))]);
    [("features", Value::list([age, feature("offer.priority", -0.02, &[])]))]
}

#[test]
fn a_regression_adds_up_what_customer_and_offer_are() {
    let mut scene = Scene::new();
    scene.model("age", "logistic_regression", &by_age_and_priority()).scores_by("age");
    scene.offer("a", &[("priority", number(50.0))]).offer("b", &[("priority", number(10.0))]);
    scene.has("age", number(40.0));
    let explained_factors = scene.explained_factors();
    assert_eq!(
        explained_factors.iter().map(|(id, _)| id.as_str()).collect::<Vec<_>>(),
        ["b", "a"],
        "the less priority the likelier"
    );
    assert!(
        close(explained_factors[0].1.propensity, logistic(0.5 - 0.2))
            && close(explained_factors[1].1.propensity, logistic(0.5 - 1.0))
    );
    assert!(explained_factors.iter().all(|(_, factors)| factors.source == PropensitySource::Model));
    assert!(!scene.decide(&scene.request()).remarks.degraded);
}

#[test]
fn a_model_that_misses_a_value_leaves_one_half_and_the_decision_says_so() {
    let mut scene = Scene::new();
    scene.model("age", "logistic_regression", &by_age_and_priority()).scores_by("age");
    scene.offer("a", &[]);
    let degraded = |scene: &Scene| scene.decide(&scene.request()).remarks.degraded;
    assert_eq!((scene.p("a"), scene.explained_factors()[0].1.source), (0.5, PropensitySource::Default));
    assert!(degraded(&scene), "nobody knows the age");
    scene.has("age", text("old"));
    assert!(degraded(&scene), "that is no number");
    scene.has("age", number(30.0));
    assert!(!degraded(&scene) && close(scene.p("a"), logistic(-0.02 * 50.0)));
    let pause = Op::Update {
        kind: EntityKind::Model,
        id: "age".to_owned(),
        patch: map(&[("status", text("paused"))]),
        expected: None,
    };
    scene.made.apply(pause);
    assert!(degraded(&scene) && scene.p("a") == 0.5, "it is not in force");

    let mut scene = Scene::new();
    let with = feature("customer.age", 0.5, &[("mean", number(30.0)), ("missing", number(40.0))]);
    scene.model("age", "logistic_regression", &[("features", Value::list([with]))]).scores_by("age").offer("a", &[]);
    assert!(!degraded(&scene) && close(scene.p("a"), logistic(5.0)), "40 stands for an age that is not known");
    // An answer without what a model scored has nothing to say of it.
    scene.made.apply(Op::Delete { kind: EntityKind::Offer, id: "a".to_owned(), force: true, has_history: false });
    assert!(!degraded(&scene));
}

#[test]
fn a_decision_that_no_model_had_a_say_in_is_not_degraded() {
    let degraded = |nodes: &[(&str, f64, Value)]| {
        let mut scene = Scene::new();
        scene.model("age", "logistic_regression", &by_age_and_priority()).offer("a", &[]).flow(map(&[]), nodes);
        let decision = scene.decide(&scene.request());
        assert_eq!(decision.propositions.len(), 1);
        decision.remarks.degraded
    };
    let by = |members: Members<'_>| {
        let mut all = vec![("modelKey", text("age"))];
        all.extend_from_slice(members);
        ("score", 2.0, Value::map(all))
    };
    let weights = |p: f64| {
        let weights = [("propensityWeight", number(p)), ("emphasisWeight", number(1.0 - p))];
        by(&[("method", text("formula")), ("formula", map(&weights))])
    };
    let formula = |formula: &str| by(&[("method", text("expression")), ("formula", text(formula))]);
    let aims = |aims: Members<'_>| ("optimize", 2.0, map(&[("objectives", map(aims))]));
    let by_priority = by(&[("method", text("priority_weighted"))]);
    let by_propensity = by(&[("method", text("propensity"))]);
    assert!(!degraded(std::slice::from_ref(&by_priority)) && degraded(std::slice::from_ref(&by_propensity)));
    assert!(!degraded(&[weights(0.0)]) && degraded(&[weights(0.5)]));
    assert!(!degraded(&[formula("E + 1")]) && degraded(&[formula("P + E")]));
    assert!(!degraded(&[by_propensity, aims(&[("priority", number(1.0))])]));
    assert!(degraded(&[by_priority, aims(&[("priority", number(0.5)), ("propensity", number(0.5))])]));
}

#[test]
fn a_threshold_that_a_model_could_not_judge_is_told_of_also_where_it_leaves_nothing() {
    let mut scene = Scene::new();
    let status = |scene: &mut Scene, status: &str| {
        let patch = map(&[("status", text(status))]);
        scene.made.apply(Op::Update { kind: EntityKind::Model, id: "age".to_owned(), patch, expected: None });
    };
    let explained_factors =
        |scene: &Scene| (scene.proposed(&scene.request()).len(), scene.decide(&scene.request()).remarks.degraded);
    let score = map(&[("method", text("priority_weighted")), ("modelKey", text("age"))]);
    scene.model("age", "logistic_regression", &by_age_and_priority());
    scene.flow(map(&[]), &[("qualify", 1.0, map(&[])), ("score", 2.0, score)]);
    scene.offer("a", &[("priority", number(0.0))]).has("age", number(50.0));
    let threshold = |least: f64| {
        let config = map(&[("minPropensity", number(least))]);
        [("ruleType", text("propensity_threshold")), ("stage", text("eligibility")), ("config", config)]
    };
    scene.rule("likely", ("global", ""), &threshold(0.6));
    assert_eq!(explained_factors(&scene), (1, false), "P is 0.73");
    status(&mut scene, "paused");
    assert_eq!(explained_factors(&scene), (0, true), "0.5 stands in its place");
    status(&mut scene, "active");
    scene.has("age", number(20.0));
    assert_eq!(explained_factors(&scene), (0, false), "P is 0.38: that was judged");
    scene.has("age", text("unknown"));
    assert_eq!(explained_factors(&scene), (0, true));
    scene.rule(
        "never",
        ("global", ""),
        &[
            ("ruleType", text("segment_required")),
            ("priority", number(100.0)),
            ("config", map(&[("requiredSegments", Value::list([text("nobody")]))])),
        ],
    );
    assert_eq!(explained_factors(&scene), (0, false), "something else removes the offer first");

    let mut scene = Scene::new();
    scene.model("age", "logistic_regression", &by_age_and_priority());
    let gated = map(&[("propensityThreshold", number(0.6)), ("modelReference", text("age"))]);
    scene.offer("a", &[("eligibility", gated)]);
    assert_eq!(explained_factors(&scene), (0, true), "its own threshold");
    scene.offer("b", &[]);
    assert_eq!(explained_factors(&scene), (1, false), "what is proposed went by no model");
}

#[test]
fn a_sum_beyond_numbers_cannot_score_and_a_large_one_is_no_certainty() {
    let mut scene = Scene::new();
    let large = feature("1e300", 1e300, &[]);
    scene.model("far", "logistic_regression", &[("features", Value::list([large]))]).scores_by("far").offer("a", &[]);
    assert!(scene.decide(&scene.request()).remarks.degraded && scene.p("a") == 0.5);
    let mut scene = Scene::new();
    let never = feature("1", -1e6, &[]);
    scene.model("far", "logistic_regression", &[("features", Value::list([never]))]).scores_by("far").offer("a", &[]);
    assert_eq!(scene.p("a"), 1e-9, "an offer of P 0 would be removed");
}

#[test]
fn a_scorecard_gives_points_by_bins_that_double_the_odds() {
    let mut scene = Scene::new();
    let points = |bin: Members<'_>, points: f64| {
        let mut all = bin.to_vec();
        all.push(("points", number(points)));
        Value::map(all)
    };
    let age = [points(&[("to", number(30.0))], 10.0), points(&[("from", number(30.0)), ("to", number(60.0))], 30.0)];
    let tier = [points(&[("values", Value::list([text("gold"), text("silver")]))], 25.0)];
    let characteristic = |expression: &str, bins: &[Value], more: Members<'_>| {
        let mut all = vec![("expression", text(expression)), ("bins", Value::list(bins.to_vec()))];
        all.extend_from_slice(more);
        Value::map(all)
    };
    let characteristics = [
        characteristic("customer.age", &age, &[("otherwise", number(-10.0))]),
        characteristic("customer.tier", &tier, &[("missing", number(5.0))]),
    ];
    let config = [
        ("basePoints", number(500.0)),
        ("targetPoints", number(530.0)),
        ("targetOdds", number(2.0)),
        ("pointsToDoubleOdds", number(20.0)),
        ("characteristics", Value::list(characteristics)),
    ];
    scene.model("card", "scorecard", &config).scores_by("card").offer("a", &[]);
    let odds = |points: f64| 2.0 * ((points - 530.0) / 20.0).exp2();
    let p = |points: f64| odds(points) / (1.0 + odds(points));
    // 30 is in the second bin; without a tier there are 5.
    scene.has("age", number(30.0));
    assert!(close(scene.p("a"), p(535.0)));
    scene.has("tier", text("silver"));
    assert!(close(scene.p("a"), p(555.0)));
    scene.has("tier", text("bronze")).has("age", number(60.0));
    assert!(close(scene.p("a"), p(490.0)), "neither is in a bin");
}

#[test]
fn naive_bayes_multiplies_odds_by_how_much_likelier_each_value_is() {
    let mut scene = Scene::new();
    let likely = |values: &[Value], positive: f64, negative: f64| {
        map(&[("values", Value::list(values.to_vec())), ("positive", number(positive)), ("negative", number(negative))])
    };
    let normal = |mean: f64, deviation: f64| map(&[("mean", number(mean)), ("deviation", number(deviation))]);
    let gaussian = map(&[("positive", normal(40.0, 10.0)), ("negative", normal(30.0, 5.0))]);
    let predictors = [
        map(&[
            ("expression", text("customer.tier")),
            ("bins", Value::list([likely(&[text("gold")], 0.6, 0.2)])),
            ("otherwise", map(&[("positive", number(0.4)), ("negative", number(0.8))])),
        ]),
        map(&[("expression", text("customer.age")), ("gaussian", gaussian)]),
    ];
    let config = [("prior", number(0.2)), ("predictors", Value::list(predictors))];
    scene.model("bayes", "bayesian", &config).scores_by("bayes").offer("a", &[]);
    let p = |odds: f64| odds / (1.0 + odds);
    assert!(close(scene.p("a"), 0.2), "of somebody unknown nothing follows");
    scene.has("tier", text("gold"));
    assert!(close(scene.p("a"), p(0.25 * 3.0)));
    scene.has("tier", text("bronze"));
    assert!(close(scene.p("a"), p(0.25 * 0.5)));
    let density = |x: f64, mean: f64, deviation: f64| (-0.5 * ((x - mean) / deviation).powi(2)).exp() / deviation;
    scene.has("age", number(37.0));
    let likelier = density(37.0, 40.0, 10.0) / density(37.0, 30.0, 5.0);
    assert!(close(scene.p("a"), p(0.25 * 0.5 * likelier)));
}

#[test]
fn outcomes_leave_a_model_its_value() {
    let mut scene = Scene::new();
    scene.model("age", "logistic_regression", &by_age_and_priority()).scores_by("age");
    scene.offer("a", &[("priority", number(0.0))]).has("age", number(50.0));
    let tally = Tally { shown: 200, positive: 20 };
    scene.tallies = Tallies { all: tally, offers: vec![(scene.key("a"), tally)], ..Tallies::default() };
    assert!(close(scene.p("a"), logistic(1.0)));
    assert_eq!(scene.explained_factors()[0].1.source, PropensitySource::Model);
}

#[test]
fn calibration_shifts_what_ranks_and_what_thresholds_compare() {
    let mut scene = Scene::new();
    let config = [by_age_and_priority().as_slice(), &[("calibrate", Value::Bool(true))]].concat();
    scene.model("age", "logistic_regression", &config).scores_by("age").has("age", number(50.0));
    let gate = map(&[("propensityThreshold", number(0.5)), ("modelReference", text("age"))]);
    scene.offer("a", &[("priority", number(0.0))]).offer("gated", &[("priority", number(0.0)), ("eligibility", gate)]);
    assert_eq!(scene.proposed(&scene.request()).len(), 2);
    let model = scene.catalog().model_by_key("age").expect("it was created");
    let groups = Groups::of_level(Level { version: model.body.calibrated_version().expect("it is"), step: 4 });
    let counted =
        |offer| (Reception { model: model.key, offer, groups }, Tally { shown: 1_000_000, positive: 100_000 });
    scene.tallies.receptions = vec![counted(scene.key("a")), counted(scene.key("gated"))];
    assert!((scene.p("a") - 0.1).abs() < 1e-4);
    assert_eq!(scene.why(&scene.request(), "gated"), Some(RemovalReason::Eligibility));
}

#[test]
fn overrides_swap_the_model_and_thresholds_look_at_the_flows() {
    let mut scene = Scene::new();
    let says = |z: f64| [("intercept", number(z)), ("features", Value::list([feature("1", 0.0, &[])]))];
    scene.model("low", "logistic_regression", &says(-2.0)).model("high", "logistic_regression", &says(2.0));
    let swap = |member: &str, value: &str| map(&[(member, text(value)), ("modelKey", text("high"))]);
    let overrides = Value::list([swap("channel", "web"), swap("productType", "card")]);
    let score = map(&[("method", text("propensity")), ("modelKey", text("low")), ("overrides", overrides)]);
    scene.flow(map(&[]), &[("qualify", 1.0, map(&[])), ("score", 2.0, score)]);
    scene.offer("a", &[]).offer("b", &[("productType", text("card"))]);
    assert!(close(scene.p("a"), logistic(2.0)), "on the web");
    let elsewhere = Request { channel: None, ..scene.request() };
    let scores: Vec<f64> = scene.decide(&elsewhere).propositions.iter().map(|one| one.score).collect();
    assert!(close(scores[0], logistic(2.0)) && close(scores[1], logistic(-2.0)), "{scores:?}");
    // Whatever the channel, a rule looks at P by the flow's own model, or the one for such offers.
    let config = map(&[("minPropensity", number(0.5))]);
    let rule = [("ruleType", text("propensity_threshold")), ("stage", text("eligibility")), ("config", config)];
    scene.rule("r", ("global", ""), &rule);
    assert_eq!(scene.proposed(&scene.request()), ["b"]);
}

#[test]
fn an_offers_own_model_gates_by_what_it_says_of_the_customer() {
    let mut scene = Scene::new();
    scene.model("age", "logistic_regression", &by_age_and_priority()).scores_by("age");
    scene.model("bandit", "thompson_bandit", &[]);
    let gated = |model: &str, least: f64| {
        [("eligibility", map(&[("propensityThreshold", number(least)), ("modelReference", text(model))]))]
    };
    scene.offer("a", &gated("age", 0.4)).offer("b", &gated("bandit", 0.5)).offer("c", &gated("bandit", 0.51));
    scene.has("age", number(50.0));
    assert_eq!(scene.proposed(&scene.request()), ["a", "b"], "what is drawn admits nothing and bars nothing");
    assert_eq!(scene.why(&scene.request(), "c"), Some(RemovalReason::Eligibility));
    let tally = |shown, positive| Tally { shown, positive };
    scene.tallies = Tallies { all: tally(500, 0), offers: vec![(scene.key("a"), tally(500, 0))], ..Tallies::default() };
    assert_eq!(scene.proposed(&scene.request()), ["a"], "it says 0.5 of the customer, whatever came of others");
    scene.has("age", number(20.0));
    assert_eq!(scene.proposed(&scene.request()), [""; 0]);

    // Of a customer of no age it says nothing: 0.5.
    let mut scene = Scene::new();
    scene.model("age", "logistic_regression", &by_age_and_priority());
    scene.offer("a", &gated("age", 0.5)).offer("b", &gated("age", 0.51));
    assert_eq!(scene.proposed(&scene.request()), ["a"]);
    assert!(scene.decide(&scene.request()).remarks.degraded);
}

#[test]
fn thompson_draws_anew_for_each_decision_around_what_outcomes_say() {
    let mut scene = Scene::new();
    scene.model("bandit", "thompson_bandit", &[]).scores_by("bandit");
    for id in ["a", "b", "c"] {
        scene.offer(id, &[]);
    }
    let tally = |shown, positive| Tally { shown, positive };
    let offers = vec![(scene.key("a"), tally(2_000, 400)), (scene.key("b"), tally(2_000, 200))];
    scene.tallies = Tallies {
        all: tally(4_000, 600),
        offers,
        categories: vec![(CategoryKey(9), tally(30, 3))],
        ..Tallies::default()
    };
    let mut sums = std::collections::BTreeMap::new();
    let mut first = std::collections::BTreeMap::new();
    for _ in 0..400 {
        scene.now = scene.now.plus_ms(1);
        let explained_factors = scene.explained_factors();
        *first.entry(explained_factors[0].0.clone()).or_insert(0) += 1;
        for (id, factors) in explained_factors {
            assert_eq!(factors.source, PropensitySource::Model);
            *sums.entry(id).or_insert(0.0) += factors.propensity / 400.0;
        }
    }
    // Means of 400 draws: a and b are known well, c is the prior of 0.15 with the weight of ten.
    assert!((sums["a"] - 0.2).abs() < 0.002 && (sums["b"] - 0.1).abs() < 0.002, "{sums:?}");
    assert!((sums["c"] - 0.15).abs() < 0.03, "{sums:?}");
    assert!(!first.contains_key("b") && first["a"] > 200 && first["c"] > 40, "what is unknown is tried: {first:?}");
}

#[test]
fn epsilon_greedy_explores_in_its_share_of_decisions() {
    let mut scene = Scene::new();
    scene.model("bandit", "epsilon_greedy", &[("epsilon", number(0.25))]).scores_by("bandit");
    scene.offer("a", &[]).offer("b", &[]);
    let tally = Tally { shown: 100, positive: 50 };
    scene.tallies = Tallies { all: tally, offers: vec![(scene.key("b"), tally)], ..Tallies::default() };
    let mut explored = 0;
    let mut least = 1.0f64;
    for _ in 0..1_000 {
        scene.now = scene.now.plus_ms(1);
        let explained_factors = scene.explained_factors();
        let drawn: Vec<bool> =
            explained_factors.iter().map(|(_, factors)| factors.source == PropensitySource::Model).collect();
        assert!(drawn.iter().all(|one| *one == drawn[0]), "a decision explores or does not");
        explored += usize::from(drawn[0]);
        if drawn[0] {
            least = explained_factors.iter().fold(least, |least, (_, factors)| least.min(factors.propensity));
        }
    }
    assert!((200..300).contains(&explored), "{explored} of 1000");
    assert!(least < 0.05, "everything is possible there: {least}");
}

/// So many offers that scoring could stop early, were it not for what models say.
#[test]
fn the_best_of_many_is_found_whatever_models_say_and_draw() {
    let upside_down = Value::list([feature("offer.priority", -0.1, &[])]);
    let upside_down = [("intercept", number(6.0)), ("features", upside_down)];
    for (kind, config) in [("thompson_bandit", &[][..]), ("logistic_regression", &upside_down[..])] {
        let mut scene = Scene::new();
        scene.model("m", kind, config);
        let weights = [("propensityWeight", number(0.9)), ("emphasisWeight", number(0.1))];
        let score = [("method", text("formula")), ("formula", map(&weights)), ("modelKey", text("m"))];
        scene.flow(map(&[]), &[("score", 2.0, map(&score))]);
        for id in 0..1_300 {
            scene.offer(&format!("o{id}"), &[("priority", number(f64::from(id % 90) + 10.0))]);
        }
        let request = Request { explain: Explain::Off, limit: Some(3), ..scene.request() };
        assert_eq!(scene.decide(&request).propositions.len(), 3);
    }
}

#[test]
fn what_a_feature_reads_of_an_edited_category_reaches_the_updated_snapshot() {
    let mut scene = Scene::new();
    let field = |kind: &str, formula: Option<&str>| {
        let mut field = vec![("name", text("price")), ("type", text(kind))];
        field.extend(formula.map(|formula| ("formula", text(formula))));
        field.extend(formula.map(|_| ("outputType", text("number"))));
        Value::list([Value::map(field)])
    };
    scene.create(EntityKind::Category, "", &[("name", text("Cards")), ("customFields", field("number", None))]);
    let priced = [("categoryId", text("cat_cards")), ("customFields", map(&[("price", number(2.0))]))];
    scene.offer("a", &priced).model(
        "m",
        "logistic_regression",
        &[("features", Value::list([feature("price", 1.0, &[])]))],
    );
    scene.scores_by("m");
    assert!(close(scene.p("a"), logistic(2.0)));
    let snapshot = Snapshot::compile(&scene.made.tenant, scene.catalog(), scene.made.revision());
    let patch = map(&[("customFields", field("computed", Some("offer.priority / 10")))]);
    let edit = Op::Update { kind: EntityKind::Category, id: "cat_cards".to_owned(), patch, expected: None };
    let touched = scene.made.apply(edit);
    let snapshot = snapshot.update(scene.catalog(), &touched, scene.made.revision());
    let score = |made: &Made, snapshot: &Snapshot| {
        let decision = Kernel::default().decide(snapshot, &scene.inputs(), &scene.request());
        assert_eq!(decision, naive(scene.catalog(), &scene.inputs(), &scene.request()), "{:?}", made.revision());
        decision.propositions[0].score
    };
    assert!(close(score(&scene.made, &snapshot), logistic(5.0)));
}

#[test]
fn a_challenger_scores_its_share_of_customers_and_tells_of_the_rest() {
    let mut scene = Scene::new();
    let says = |z: f64| [("intercept", number(z)), ("features", Value::list([feature("1", 0.0, &[])]))];
    scene.model("old", "logistic_regression", &says(-1.0)).model("new", "logistic_regression", &says(1.0));
    let both = |percent: f64| [("champion", text("old")), ("challenger", text("new")), ("percent", number(percent))];
    scene.model("both", "champion_challenger", &both(0.0)).scores_by("both").offer("a", &[]);
    let edit = |scene: &mut Scene, patch: Members<'_>| {
        let patch = map(patch);
        scene.made.apply(Op::Update { kind: EntityKind::Model, id: "both".to_owned(), patch, expected: None });
        assert!(scene.made.refused.is_empty(), "{:?}", scene.made.refused);
    };
    let key = |scene: &Scene, key: &str| scene.catalog().model_by_key(key).map(|row| row.key);
    let explained_factors = |scene: &Scene| scene.explained_factors()[0].1.clone();
    // 0 %: it only tells what it would say.
    let old = key(&scene, "old");
    let new = key(&scene, "new");
    let shadow = explained_factors(&scene).shadow.expect("there is one that does not score");
    assert!(close(explained_factors(&scene).propensity, logistic(-1.0)) && explained_factors(&scene).model == old);
    assert!(Some(shadow.0) == new && close(shadow.1, logistic(1.0)));
    edit(&mut scene, &[("config", map(&both(100.0)))]);
    assert!(close(explained_factors(&scene).propensity, logistic(1.0)) && explained_factors(&scene).model == new);
    assert!(explained_factors(&scene).shadow.is_some_and(|(model, p)| Some(model) == old && close(p, logistic(-1.0))));

    let challenged = |scene: &Scene| -> BTreeSet<u32> {
        let snapshot = Snapshot::compile(&scene.made.tenant, scene.catalog(), scene.made.revision());
        let inputs = scene.inputs();
        let mut kernel = Kernel::default();
        let is_challenged = |number: &u32| {
            let customer = proffer_engine::keys::CustomerId::new(format!("c{number}"));
            let decision = kernel.decide(&snapshot, &inputs, &Request { customer, ..scene.request() });
            decision.explanation.expect("it was asked for").factors[0].model == new
        };
        (0..1_000).filter(is_challenged).collect()
    };
    edit(&mut scene, &[("config", map(&both(30.0)))]);
    let some = challenged(&scene);
    assert!((250..350).contains(&some.len()), "{} of 1000", some.len());
    scene.now = scene.now.plus_ms(90 * HOUR_MS);
    assert_eq!(
        challenged(&scene),
        some,
        "later decisions, whose seeds are others, leave each customer where they were"
    );
    edit(&mut scene, &[("config", map(&both(60.0)))]);
    let more = challenged(&scene);
    assert!(
        more.is_superset(&some) && (550..650).contains(&more.len()),
        "a larger share only adds some: {}",
        more.len()
    );

    // What is not in force scores nobody, and there is nothing beside it.
    edit(&mut scene, &[("status", text("paused"))]);
    assert!(explained_factors(&scene).propensity == 0.5 && explained_factors(&scene).shadow.is_none());
    assert!(scene.decide(&scene.request()).remarks.degraded);
}
