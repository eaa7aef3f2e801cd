//! Every operator against every kind of attribute, with drawn values.

use proffer_engine::calendar::UTC;
use proffer_engine::expr::Condition;
use proffer_engine::expr::operator::{OnMissing, Operator};
use proffer_engine::value::Value as Attribute;
use proptest::prelude::*;
use serde_json::{Value, json};

use super::{check_table, row};
use crate::node::PausedRuntime;
use crate::real_cases::{Shop, names};

/// The attribute `x`. `A` and `B` are of one type, and `A < B`. `W` is of another.
const COLUMNS: [&str; 11] = ["missing", "null", r#""""#, "[]", "A", "B", "W", "[A, B]", "[B]", "[B, W]", r#"{"k": A}"#];

/// Operator, value, the types that it takes (text, number, date, boolean), and a mark for each column that admits.
#[rustfmt::skip]
const CONDITIONS: [(&str, &str, &str, &str); 17] = [
    ("eq",           "A",      "tndb", "....+..+..."),
    ("neq",          "A",      "tndb", "...+.+..+.."),
    ("in",           "[A]",    "tndb", "....+..+..."),
    ("not_in",       "[A]",    "tndb", "...+.+..+.."),
    ("any_of",       "[A, B]", "tndb", "....++.+++."),
    ("all_of",       "[A, B]", "tndb", ".......+..."),
    ("contains",     "A",      "t",    "....+..+..."),
    ("not_contains", "A",      "t",    "...+.+..+.."),
    ("starts_with",  "A",      "t",    "....+..+..."),
    ("ends_with",    "A",      "t",    "....+..+..."),
    ("gt",           "A",      "nd",   ".....+....."),
    ("lte",          "A",      "nd",   "....+......"),
    ("lt",           "B",      "nd",   "....+......"),
    ("gte",          "B",      "nd",   ".....+....."),
    ("between",      "[A, B]", "nd",   "....++....."),
    ("exists",       "",       "tndb", "...++++++++"),
    ("not_exists",   "",       "tndb", "+++........"),
];

/// The same for expressions. The mark `t` admits where `A` is a text.
#[rustfmt::skip]
const EXPRESSIONS: [(&str, &str, &str); 9] = [
    ("x == A",          "tndb", "....+......"),
    ("x != A",          "tndb", "..t..+....."),
    ("!(x == A)",       "tndb", "..t..+....."),
    ("x in [A]",        "tndb", "....+..+..."),
    ("!(x in [A])",     "tndb", "..t+.+..+.."),
    ("contains(x, A)",  "t",    "....+..+..."),
    ("!contains(x, A)", "t",    "..++.+..+.."),
    ("x > A",           "nd",   ".....+....."),
    ("!(x > A)",        "nd",   "....+......"),
];

#[test]
fn the_reference_lists_every_operator() {
    assert!(Operator::ALL.iter().all(|operator| CONDITIONS.iter().any(|case| case.0 == operator.as_str())));
    let conditions = CONDITIONS.map(|(operator, value, _, marks)| (format!("{operator} {value}"), marks));
    let expressions = EXPRESSIONS.map(|(source, _, marks)| (source.to_owned(), marks));
    let mut rows = vec![[row(&["`x` is"]), COLUMNS.map(|column| format!("`{column}`")).into()].concat()];
    for (test, marks) in conditions.into_iter().chain(expressions) {
        let cells = marks.chars().map(|mark| match mark {
            '+' => "**yes**",
            't' => "if `A` is text",
            _ => "no",
        });
        rows.push([format!("`{}`", test.trim())].into_iter().chain(cells.map(str::to_owned)).collect());
    }
    check_table("operators", &rows);
}

/// Values for the letters of the table.
struct Draw {
    of_type: char,
    a: Value,
    b: Value,
    wrong: Value,
}

impl Draw {
    fn fill(&self, pattern: &str) -> String {
        let fill = |letter| match letter {
            'A' => self.a.to_string(),
            'B' => self.b.to_string(),
            'W' => self.wrong.to_string(),
            'x' => "customer.x".to_owned(),
            other => other.to_string(),
        };
        pattern.chars().map(fill).collect()
    }

    fn json(&self, pattern: &str) -> Value {
        if pattern.is_empty() { Value::Null } else { self.fill(pattern).parse().unwrap() }
    }

    /// Returns type, config and marks of each rule that takes values of this type.
    fn rules(&self) -> Vec<(&'static str, Value, String)> {
        let mut rules = Vec::new();
        for (operator, value, _, marks) in CONDITIONS.into_iter().filter(|case| case.2.contains(self.of_type)) {
            let lenient = if value.is_empty() { marks.to_owned() } else { format!("+++{}", &marks[3..]) };
            for (on_missing, marks) in [("fail", marks.to_owned()), ("pass", lenient)] {
                let config =
                    json!({"attribute": "x", "operator": operator, "value": self.json(value), "onMissing": on_missing});
                rules.push(("attribute_condition", config, marks));
            }
        }
        for (source, _, marks) in EXPRESSIONS.into_iter().filter(|case| case.1.contains(self.of_type)) {
            let marks = marks.replace('t', if self.a.is_string() { "+" } else { "." });
            rules.push(("expression", json!({"expression": self.fill(source)}), marks));
        }
        rules
    }

    /// Gives each rule an offer, and asks a node once for each column.
    async fn check(&self) {
        let shop = Shop::open().await;
        let cases = self.rules();
        let entities = cases.iter().map(|(rule_type, config, _)| {
            let name = config.to_string();
            let rule =
                json!({"name": name, "scope": "offer", "scopeId": name, "ruleType": rule_type, "config": config});
            (json!({"name": name, "status": "active"}), rule)
        });
        let (offers, rules): (Vec<Value>, Vec<Value>) = entities.unzip();
        shop.import(json!({"offers": offers, "qualification-rules": rules})).await;
        for (place, column) in COLUMNS.into_iter().enumerate() {
            let attributes = if column == "missing" { json!({}) } else { json!({"x": self.json(column)}) };
            let admitted = shop.offers_for(attributes.clone()).await;
            for (_, config, marks) in &cases {
                assert_eq!(
                    admitted.contains(&config.to_string()),
                    marks.as_bytes()[place] == b'+',
                    "{config} of {attributes}"
                );
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: proffer_fuzz::soak(1), max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    fn drawn_attributes_are_admitted_as_the_table_says(number in -900..900_i32, word in "[a-zäß ]{0,6}", day in 10..28_u32) {
        let price = f64::from(number) / 4.0;
        let date = |day: u32| json!(format!("2026-02-{day}"));
        let postcode = 11_000 + number;
        let runtime = PausedRuntime::new();
        for (of_type, a, b, wrong) in [
            ('n', json!(price), json!(price + 0.25), json!(price.to_string())),
            ('t', json!(postcode.to_string()), json!((postcode + 1).to_string()), json!(postcode)),
            ('t', json!(format!("X{word}")), json!(format!("x{word}")), json!(true)),
            ('d', date(day), date(day + 1), json!(20_260_200 + day)),
            ('b', json!(false), json!(true), if number < 0 { json!("FALSE") } else { json!(0) }),
        ] {
            runtime.block_on(Draw { of_type, a, b, wrong }.check());
        }
    }
}

fn attribute() -> impl Strategy<Value = Attribute> {
    let texts = ["", " ", "a", "A", "1", "true", "2026-01-31", "2026-01-31T09:00Z", "31.01.2026"];
    let one = prop_oneof![
        Just(Attribute::Null),
        any::<bool>().prop_map(Attribute::Bool),
        (0..3_u8).prop_map(|number| Attribute::Number(number.into())),
        prop::sample::select(texts.to_vec()).prop_map(Attribute::text),
    ];
    one.prop_recursive(2, 6, 3, |inner| prop::collection::vec(inner, 0..3).prop_map(Attribute::list))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(proffer_fuzz::soak_or(1_000, 250)))]

    #[test]
    fn a_condition_and_its_negation_never_both_admit(actual in attribute(), expected in attribute(), ignore_case: bool) {
        use Operator::{AnyOf, Contains, Eq, Exists, Gt, Gte, In, Lt, Lte, Neq, NotContains, NotExists, NotIn};
        let pairs = [(Eq, Neq), (In, NotIn), (AnyOf, NotIn), (Contains, NotContains), (Gt, Lte), (Lt, Gte)];
        for (operator, negation) in pairs.into_iter().chain([(Exists, NotExists)]) {
            for &on_missing in OnMissing::ALL {
                let condition = |operator| Condition { operator, expected: expected.clone(), on_missing, ignore_case };
                let both = condition(operator).holds(&actual, &UTC) && condition(negation).holds(&actual, &UTC);
                prop_assert_eq!(both, on_missing == OnMissing::Pass && actual.is_missing() && operator != Exists);
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_value_of_the_wrong_shape_is_refused_when_the_rule_is_written() {
    let shop = Shop::open().await;
    for (operator, value, ..) in CONDITIONS.into_iter().filter(|case| !case.1.is_empty()) {
        for wrong in [if value.starts_with('[') { json!(1) } else { json!([1]) }, json!([]), Value::Null] {
            let config = json!({"attribute": "x", "operator": operator, "value": wrong});
            let rule = json!({"name": "Rule", "ruleType": "attribute_condition", "config": config});
            assert!(shop.refused("POST", "qualification-rules", rule).await.contains("/config/value"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn filters_of_metrics_read_lists_and_ignore_case_as_rules_do() {
    let shop = Shop::open().await;
    let condition =
        json!({"field": "properties.Shop Tags", "operator": "in", "value": ["STRASSE"], "ignoreCase": true});
    shop.post(
        "behavioral-metrics",
        json!({"name": "visits", "events": ["visit"], "filters": {"conditions": [condition]}}),
    )
    .await;
    shop.rule(json!({"expression": "metric.visits == 1"})).await;
    for tags in [json!(["Weg"]), json!(["Weg", "Straße"]), json!(7)] {
        shop.report("events", json!({"customerId": "ann", "type": "visit", "properties": {"Shop Tags": tags}})).await;
    }
    assert_eq!(names(&shop.simulate("ann").await), ["A"]);
}
