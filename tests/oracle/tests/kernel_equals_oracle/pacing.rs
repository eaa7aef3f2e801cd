//! The shard's sorted lists of paced offers only save work: they change neither an answer nor the steps that it takes.

use proffer_engine::budget::worth::Worth;
use proffer_engine::catalog::EntityKind;
use proffer_engine::profile::state::view::Free;
use proffer_engine::profile::tallies::evidence::Tally;
use proffer_engine::value::Value;

use super::dice::Dice;
use super::scene::{Scene, number, text};
use super::*;

const OFFERS: usize = 80;

/// Three of four offers are paced. P counts, and a rule costs steps for each offer that is scored.
fn scene() -> Scene {
    let mut scene = Scene::new();
    let words = [("scope", "global"), ("per", "day"), ("pacing", "value")].map(|(member, word)| (member, text(word)));
    let cap = Value::map(words.into_iter().chain([("limit", number(100.0))]));
    for offer in 0..OFFERS {
        let caps = Value::list((offer % 4 != 0).then(|| cap.clone()));
        scene.offer(&format!("o{offer}"), &[("priority", number((40 + offer * 7 % 30 * 2) as f64)), ("caps", caps)]);
    }
    let older = Value::map([("attribute", text("age")), ("operator", text("gt")), ("value", number(30.0))]);
    let rule = [("name", text("older")), ("scope", text("global")), ("stage", text("match"))];
    let condition = [("ruleType", text("attribute_condition")), ("config", older)];
    scene.create(EntityKind::Rule, "older", &[&rule[..], &condition].concat());
    let weights = Value::map([("propensityWeight", number(0.5)), ("emphasisWeight", number(0.5))]);
    let score = Value::map([("method", text("formula")), ("formula", weights)]);
    let qualify = Value::map([("mode", text("all"))]);
    scene.flow(Value::map::<&str>([]), &[("qualify", 1.0, qualify), ("score", 2.0, score)]);
    scene
}

/// Gives each paced offer a worth. Some accounts have less than an action of their cap, so the cache leaves them out.
fn quoted(scene: &Scene, seed: u64) -> Inputs {
    let mut inputs = scene.inputs();
    let mut dice = Dice(seed);
    for cap in scene.catalog().offers().iter().flat_map(|offer| scene.catalog().caps(offer.key)) {
        let worth = Worth::of(dice.pick(&[0.0, 0.001, 0.01, 0.02, 0.05, 3.0]));
        let free = Free { worth, amount: 5, unit: dice.pick(&[1, 1, 1, 9]), ..Free::unlimited(cap.cap) };
        inputs.escrow.0.insert(cap.cap, free);
    }
    inputs
}

#[test]
fn sorted_lists_follow_new_survivors_quotes_and_evidence() {
    let mut scene = scene();
    let mut dice = Dice(1);
    let mut kernel = Kernel::default();
    let snapshot = Snapshot::compile(&scene.made.tenant, scene.catalog(), scene.made.revision());
    let mut within = 0;
    let mut beyond = 0;
    for round in 0..36 {
        // Each tally gives another lift, and there are more of them than the cache keeps orders.
        scene.tallies.all = Tally { shown: 10_000, positive: 1_000 + round % 6 * 1_500 };
        let inputs = quoted(&scene, round / 18);
        let excluded = (0..OFFERS).filter(|_| dice.chance(70)).map(|offer| scene.key(&format!("o{offer}")));
        let request =
            Request { exclude_offers: excluded.collect(), limit: Some(3), explain: Explain::Off, ..scene.request() };
        assert_eq!(kernel.decide(&snapshot, &inputs, &request), naive(scene.catalog(), &inputs, &request));
        for steps in 1..100 {
            kernel.scratch.steps = Some(steps);
            let cached = kernel.decide(&snapshot, &inputs, &request);
            let Kernel { binding, scratch } = &mut kernel;
            let traced = Noting::new(&inputs.escrow);
            let learned = &inputs.learned;
            let at = &inputs.at;
            let plain =
                decide(&snapshot, subject(&inputs), binding, &traced, learned, &request, at, seed(&inputs), scratch);
            assert_eq!(cached, plain, "round {round}, {steps} steps");
            *if cached.remarks.over_budget.is_some() { &mut beyond } else { &mut within } += 1;
        }
        kernel.scratch.steps = None;
    }
    assert!(within > 0 && beyond > 0, "{within} decisions kept to their steps, {beyond} did not");
}
