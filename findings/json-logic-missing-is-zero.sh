#!/usr/bin/env bash
# One JsonLogic rule on the same data gives opposite answers in different libraries.
#
# Expected: JsonLogic is a format for sharing rules, so every library gives the same answer.
# Happens:  with orders missing or null, orders == 0 is false in json-logic-js 2.0.5.
#           It is true in json-logic-engine 5.0.7 and datalogic-rs 5.4.0. With "", datalogic-rs alone reports an error.
#           With ===, all three agree on every value tried.
#           For a number or a list, country != "DE" is true in json-logic-js and an error in the other two.
# Source:   our own run with default settings, on Node.js 20 and Rust 1.95. The output is in seen.txt, below. The code is on GitHub:
#           jwadhams/json-logic-js, TotalTechGeek/json-logic-engine, GoPlasmatic/datalogic-rs.
# Matters:  a first-order discount goes to everyone whose order count didn't load, while a preview built on another library hides it.
#
# Needs Node.js, npm and cargo.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"

cat > seen.txt <<'SEEN'
orders == 0               0           3           missing     null        ""          "0"
json-logic-js             true        false       false       false       true        true
json-logic-engine run     true        false       true        true        true        true
json-logic-engine build   true        false       true        true        true        true
datalogic-rs              true        false       true        true        error       true
orders === 0              0           3           missing     null        ""          "0"
json-logic-js             true        false       false       false       false       false
json-logic-engine run     true        false       false       false       false       false
json-logic-engine build   true        false       false       false       false       false
datalogic-rs              true        false       false       false       false       false
country != DE             "FR"        "DE"        missing     null        ""          49          ["DE","FR"] ["FR"]      "de"
json-logic-js             true        false       true        true        true        true        true        true        true
json-logic-engine run     true        false       true        true        true        error       error       error       true
json-logic-engine build   true        false       true        true        true        error       error       error       true
datalogic-rs              true        false       true        true        true        error       error       error       true
SEEN

packages=(json-logic-js@2.0.5 json-logic-engine@5.0.7)
echo "Running ${packages[*]}"
echo '{}' > package.json
npm install --ignore-scripts --no-audit --no-fund --loglevel=error "${packages[@]}" > /dev/null

echo "Building datalogic-rs 5.4.0"
mkdir src
cat > Cargo.toml <<'TOML'
[package]
name = "finding"
version = "0.0.0"
edition = "2021"
[dependencies]
datalogic-rs = "=5.4.0"
[profile.dev]
debug = false
[workspace]
TOML
cat > src/main.rs <<'RUST'
fn main() {
    let args: Vec<String> = std::env::args().collect();
    let answer = datalogic_rs::eval_str(args[1].as_str(), args[2].as_str());
    print!("{}", answer.as_deref().unwrap_or("error"));
}
RUST
cargo build --quiet --jobs 1 --target-dir target

cat > run.cjs <<'JS'
const { execFileSync } = require("node:child_process");
const original = require("json-logic-js");
const { LogicEngine } = require("json-logic-engine");

// json-logic-engine reports values that it can't compare by throwing NaN.
const reported = (evaluate) => (rule, data) => {
  try {
    return evaluate(rule, data);
  } catch (error) {
    if (Number.isNaN(error)) return "error";
    throw error;
  }
};
const tools = {
  "json-logic-js": (rule, data) => original.apply(rule, data),
  "json-logic-engine run": reported((rule, data) => new LogicEngine().run(rule, data)),
  "json-logic-engine build": reported((rule, data) => new LogicEngine().build(rule)(data)),
  "datalogic-rs": (rule, data) => execFileSync("./target/debug/finding", [JSON.stringify(rule), JSON.stringify(data)]),
};

const print = (label, cells) => console.log((label.padEnd(26) + cells.map((cell) => String(cell).padEnd(12)).join("")).trimEnd());
function table(attribute, operator, operand, values) {
  const rule = { [operator]: [{ var: attribute }, operand] };
  print(`${attribute} ${operator} ${operand}`, values.map((value) => JSON.stringify(value) ?? "missing"));
  for (const [name, evaluate] of Object.entries(tools)) {
    print(name, values.map((value) => evaluate(rule, value === undefined ? {} : { [attribute]: value })));
  }
}
table("orders", "==", 0, [0, 3, undefined, null, "", "0"]);
table("orders", "===", 0, [0, 3, undefined, null, "", "0"]);
table("country", "!=", "DE", ["FR", "DE", undefined, null, "", 49, ["DE", "FR"], ["FR"], "de"]);
JS

node run.cjs | tee now.txt
diff -u seen.txt now.txt || { echo "The behavior has changed." >&2; exit 1; }
echo "The finding holds."
