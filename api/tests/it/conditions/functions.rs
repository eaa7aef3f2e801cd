//! Every function against every kind of argument.

use proffer_engine::expr::Function;
use serde_json::{Value, json};

use super::{check_table, row};
use crate::real_cases::Shop;

const ARGUMENTS: [&str; 7] = ["null", r#""""#, r#"" a""#, "4", "true", r#"["a"]"#, r#""2026-05-30""#];

/// Calls with other arguments than `x` alone.
const CALLS: [&str; 10] = [
    "min(x, 1)",
    "max(x, 1)",
    "coalesce(x, 1)",
    "concat(x, 1)",
    "contains(x, 'a')",
    "startsWith(x, 'a')",
    "endsWith(x, 'a')",
    "pow(x, 2)",
    "formatNumber(x, 2, 'de')",
    "today()",
];

const OPERATIONS: [&str; 5] = ["x + 1", "x * 2", "!x", "x && true", "x ? 1 : 2"];

#[tokio::test(start_paused = true)]
async fn the_reference_shows_what_every_function_gives() {
    let shop = Shop::open().await;
    let calls = Function::ALL.iter().map(|function| {
        let start = format!("{}(", function.as_str());
        CALLS.iter().find(|call| call.starts_with(&start)).map_or(format!("{start}x)"), ToString::to_string)
    });
    let calls = [calls.collect(), row(&OPERATIONS)].concat();
    let set = calls.iter().enumerate().map(|(place, call)| {
        let (function, rest) = call.split_at(call.find('(').unwrap_or(0));
        (format!("p{place}"), format!("{function}{}", rest.replace('x', "customer.x")))
    });
    shop.flow(json!([{"id": "set", "type": "set_properties", "phase": 3, "position": 1, "config": {"set": set.collect::<Value>()}}]), json!({})).await;
    let mut rows: Vec<_> = ["x".to_owned()].iter().chain(&calls).map(|call| vec![format!("`{call}`")]).collect();
    for argument in ARGUMENTS {
        shop.put("profiles/ann", json!({"attributes": {"x": argument.parse::<Value>().unwrap()}})).await;
        let properties = shop.simulate("ann").await["decisions"][0]["properties"].clone();
        if argument == "null" {
            assert_eq!(properties, shop.simulate("stranger").await["decisions"][0]["properties"]);
        }
        rows[0].push(format!("`{argument}`"));
        for (place, row) in rows[1..].iter_mut().enumerate() {
            let value = properties.get(format!("p{place}")).unwrap();
            row.push(if value.is_null() { "null".to_owned() } else { format!("`{value}`") });
        }
    }
    check_table("functions", &rows);
}
