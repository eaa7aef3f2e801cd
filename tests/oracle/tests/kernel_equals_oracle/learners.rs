//! Online learning from similar customers, agreed on by both evaluations. So many propositions are counted that what holds weights back moves
//! no number that is looked at.

use proffer_engine::catalog::{EntityKind, Op};
use proffer_engine::keys::ModelKey;
use proffer_engine::limits::LEARNERS_PER_FLOW;
use proffer_engine::profile::command::decision::{PropensitySource, RemovalReason};
use proffer_engine::profile::tallies::evidence::Tally;
use proffer_engine::profile::tallies::receptions::{FeatureBins, Groups, Reception};
use proffer_engine::value::Value;

use super::scene::{Members, Scene, number, text};

fn map(members: Members<'_>) -> Value {
    Value::map(members.to_vec())
}

/// Of a million propositions so large a share came to something.
fn came(share: f64) -> Tally {
    Tally { shown: 1_000_000, positive: (share * 1e6).round() as u64 }
}

impl Scene {
    /// A learner that tells gold customers from others, and who is under 30.
    fn learner(&mut self, key: &str) -> ModelKey {
        let gold = map(&[("values", Value::list([text("gold")]))]);
        let features = [("customer.tier", gold), ("customer.age", map(&[("to", number(30.0))]))];
        let features =
            features.map(|(expression, bin)| map(&[("expression", text(expression)), ("bins", Value::list([bin]))]));
        let config = map(&[("features", Value::list(features))]);
        let members = [("name", text(key)), ("modelType", text("online_learner")), ("config", config)];
        self.create(EntityKind::Model, key, &members);
        self.catalog().model_by_key(key).expect("it was created").key
    }

    fn ranks_by(&mut self, model: &str) -> &mut Self {
        let score = map(&[("method", text("propensity")), ("modelKey", text(model))]);
        self.flow(map(&[]), &[("qualify", 1.0, map(&[])), ("score", 2.0, score)])
    }

    fn received(&mut self, model: ModelKey, offer: &str, groups: [u8; 2], tally: Tally) -> &mut Self {
        let reception = Reception { model, offer: self.key(offer), groups: Groups::of(groups) };
        self.tallies.receptions.push((reception, tally));
        self.tallies.receptions.sort_by_key(|(place, _)| *place);
        self
    }

    /// P of each offer, best first, and whether a model said it.
    fn likely(&self) -> Vec<(String, f64, bool)> {
        let factors = self.decide(&self.request()).explanation.expect("it was asked for").factors;
        let explained_factors = self.proposed(&self.request()).into_iter().zip(factors);
        explained_factors
            .map(|(id, one)| (id, (one.propensity * 1e3).round() / 1e3, one.source == PropensitySource::Model))
            .collect()
    }
}

#[test]
fn each_offer_is_as_likely_as_it_was_among_customers_like_this_one() {
    let mut scene = Scene::new();
    let model = scene.learner("who");
    scene
        .offer("a", &[("priority", number(60.0))])
        .offer("b", &[])
        .offer("c", &[("split", number(0.0))])
        .ranks_by("who");
    let mut expected = vec![("a".to_owned(), 0.5, false), ("b".to_owned(), 0.5, false), ("c".to_owned(), 0.5, false)];
    assert_eq!(scene.likely(), expected, "nothing is known");
    // Whether somebody is young makes no difference; of young gold customers nobody was asked.
    for (groups, of_a, of_b) in [([0, 1], 0.4, 0.1), ([1, 0], 0.1, 0.3), ([1, 1], 0.1, 0.3)] {
        scene.received(model, "a", groups, came(of_a)).received(model, "b", groups, came(of_b));
    }
    expected = vec![("c".to_owned(), 0.5, false), ("b".to_owned(), 0.3, true), ("a".to_owned(), 0.1, true)];
    assert_eq!(scene.likely(), expected);
    scene.has("tier", text("gold"));
    expected = vec![("c".to_owned(), 0.5, false), ("a".to_owned(), 0.4, true), ("b".to_owned(), 0.1, true)];
    assert_eq!(scene.likely(), expected);
    scene.has("age", number(20.0));
    assert_eq!(scene.likely(), expected, "what is known of gold and of young customers holds for who is both");
    let feature_bins = scene.decide(&scene.request()).feature_bins;
    assert_eq!(feature_bins, [FeatureBins { model, offer: None, groups: Groups::of([0, 0]) }]);

    let patch = map(&[("status", text("paused"))]);
    scene.made.apply(Op::Update { kind: EntityKind::Model, id: "who".to_owned(), patch, expected: None });
    let decision = scene.decide(&scene.request());
    assert!(decision.remarks.degraded && decision.feature_bins.is_empty(), "it neither says nor learns anything");
    assert!(scene.likely().iter().all(|(_, p, by_model)| *p == 0.5 && !by_model));
}

#[test]
fn a_threshold_compares_with_what_is_learned_of_customers_like_this_one() {
    let mut scene = Scene::new();
    let model = scene.learner("who");
    let eligibility = [("propensityThreshold", number(0.3)), ("modelReference", text("who"))];
    scene.offer("a", &[("eligibility", map(&eligibility))]).offer("b", &[]);
    scene.received(model, "a", [0, 1], came(0.4)).received(model, "a", [1, 1], came(0.2));
    assert_eq!(scene.proposed(&scene.request()), ["b"]);
    assert_eq!(scene.why(&scene.request(), "a"), Some(RemovalReason::Eligibility));
    scene.has("tier", text("gold"));
    assert_eq!(scene.proposed(&scene.request()), ["a", "b"]);
    assert!(scene.decide(&scene.request()).feature_bins.is_empty(), "a flow teaches what it scores by");
}

#[test]
fn a_flow_teaches_the_learners_that_it_scores_by_or_leaves_it_to_but_not_of_who_is_held_out() {
    let mut scene = Scene::new();
    scene.offer("a", &[]);
    let mut learners: Vec<ModelKey> = (0..5).map(|number| scene.learner(&format!("l{number}"))).collect();
    let config = map(&[("champion", text("l4")), ("challenger", text("l0"))]);
    let members = [("name", text("both")), ("modelType", text("champion_challenger")), ("config", config)];
    scene.create(EntityKind::Model, "both", &members);
    let swap = |model: &str| map(&[("productType", text("none")), ("modelKey", text(model))]);
    let score = |overrides: &[&str]| {
        let overrides = Value::list(overrides.iter().map(|model| swap(model)));
        map(&[("modelKey", text("both")), ("overrides", overrides)])
    };
    let taught = |scene: &Scene| -> Vec<ModelKey> {
        scene.decide(&scene.request()).feature_bins.iter().map(|feature_bins| feature_bins.model).collect()
    };
    scene.flow(map(&[]), &[("score", 2.0, score(&["l2"]))]);
    assert_eq!(taught(&scene), [learners[0], learners[2], learners[4]]);
    let draft = |percent: f64| {
        let experiment = map(&[("enabled", Value::Bool(true)), ("holdoutPercent", number(percent))]);
        let node = |id: &str, kind: &str, phase: f64, config: Value| {
            let place = [("phase", number(phase)), ("position", number(phase))];
            Value::map([("id", text(id)), ("type", text(kind)), ("config", config)].into_iter().chain(place))
        };
        let nodes = [node("i", "inventory", 1.0, map(&[])), node("s", "score", 2.0, score(&["l1", "l2", "l3"]))];
        let settings = map(&[("experiment", experiment)]);
        let draft = map(&[("version", number(2.0)), ("flowConfig", settings), ("nodes", Value::list(nodes))]);
        map(&[("draftConfig", draft)])
    };
    for (percent, is_taught) in [(0.0, true), (100.0, false)] {
        let id = "main".to_owned();
        let patch = draft(percent);
        scene.made.apply(Op::Update { kind: EntityKind::Flow, id: id.clone(), patch, expected: None });
        scene.made.apply(Op::PublishFlow { id });
        assert!(scene.made.refused.is_empty(), "{:?}", scene.made.refused);
        learners.truncate(if is_taught { LEARNERS_PER_FLOW } else { 0 });
        assert_eq!(taught(&scene), learners, "{percent}");
    }
}
