//! The commands that a newcomer types first.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

use crate::pages::run_examples;
use crate::process::{BINARY, PATIENT};

fn run(line: &str) -> Output {
    Command::new(BINARY).args(line.split_whitespace()).output().expect("the binary runs")
}

#[test]
fn no_arguments_show_the_product_and_three_commands() {
    let [welcome, help] = ["", "help"].map(|line| String::from_utf8(run(line).stdout).unwrap());
    assert!(help.starts_with("Proffer is an offer decisioning server"), "{help}");
    assert_eq!(welcome.lines().next(), help.lines().next());
    let commands = welcome.lines().filter_map(|line| line.strip_prefix("  proffer ")?.split("  ").next());
    assert_eq!(commands.filter(|command| run(&format!("{command} --help")).status.success()).count(), 3, "{welcome}");
}

#[test]
fn common_mistakes_get_a_remedy() {
    for (line, remedy) in [
        ("start", "'serve'"),
        ("serve --listen 7080", "127.0.0.1:7080"),
        ("import offers o.csv", "--kind offers"),
        ("ready --url http://127.0.0.1:1/api/v1/", "must not end in /api/v1"),
    ] {
        let output = String::from_utf8(run(line).stderr).unwrap();
        assert!(output.contains(remedy), "{line}: {output}");
    }
}

#[test]
fn an_error_names_a_query_parameter_without_its_pointer() {
    for prefix in ["", "2 errors; the first: "] {
        let problem = serde_json::json!({"detail": format!("{prefix}/query/offerId: is required")});
        let error = proffer_node::client::Problem { status: hyper::StatusCode::BAD_REQUEST, problem };
        assert_eq!(error.to_string(), format!("400 Bad Request: {prefix}offerId: is required"));
    }
}

#[test]
fn a_port_in_use_is_told_with_the_option_that_changes_it() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap();
    for (command, option, value) in [
        ("demo", "--listen", taken.to_string()),
        ("demo-cluster", "--port", taken.port().to_string()),
        ("serve --dev --ephemeral", "--listen", taken.to_string()),
        ("serve --dev --ephemeral --listen 127.0.0.1:0", "--admin", taken.to_string()),
        ("serve --dev --ephemeral --listen 127.0.0.1:0", "--peer", taken.to_string()),
    ] {
        let output = String::from_utf8(run(&format!("{command} {option} {value}")).stderr).unwrap();
        assert!(
            output.contains(&format!("{taken}:")) && output.contains(&format!("another port with {option}")),
            "{output}"
        );
    }
}

#[test]
fn the_demo_fits_one_screen_logs_no_warning_and_keeps_serving() {
    let mut command = Command::new(BINARY);
    command.args(["demo", "--listen", "127.0.0.1:0"]).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut demo = command.envs([PATIENT]).spawn().expect("the binary runs");
    let mut lines = BufReader::new(demo.stdout.take().unwrap()).lines().map_while(Result::ok);
    let shown: Vec<_> = lines.by_ref().take_while(|line| !line.ends_with("/console#/demo")).collect();
    let url = shown.iter().find_map(|line| line.strip_prefix("listening on ")).unwrap_or_default();
    let decided = run(&format!("decide --customer newcomer --channel web --flow rewards --json --url {url}"));
    let [report, table, budgets] = ["report --json", "report", "budgets"]
        .map(|command| String::from_utf8(run(&format!("{command} --url {url}")).stdout).unwrap());
    demo.kill().unwrap();
    let log = String::from_utf8(demo.wait_with_output().unwrap().stderr).unwrap();

    // tests/bench/build-times waits for this line.
    assert_eq!(shown.iter().filter(|line| line.ends_with(" proposed")).count(), 1, "{shown:#?}");
    for start in ["  1. Weekend brunch", "  Ruled out: Double espresso", "Simulating", "Open the Studio"] {
        assert!(shown.iter().any(|line| line.starts_with(start)), "{start}: {shown:#?}");
    }
    // The Studio's address and the notice about development mode make it 24 lines.
    assert!(shown.len() <= 22, "{shown:#?}");
    assert!(shown.iter().all(|line| line.chars().count() <= 80), "{shown:#?}");
    assert!(!log.contains("WARN") && !log.contains("ERROR"), "{log}");
    let answer: Value = serde_json::from_slice(&decided.stdout).unwrap_or_default();
    assert_eq!(answer["count"], 3, "{decided:?}");

    let report: Value = serde_json::from_str(&report).unwrap();
    let offers = report["items"].as_array().unwrap();
    for offer in offers {
        let [impressions, clicks, conversions] =
            ["impressions", "clicks", "conversions"].map(|sum| offer[sum].as_u64().unwrap());
        assert!((impressions / 25..=impressions / 10).contains(&clicks), "implausible click rate: {offer}");
        assert!(conversions <= clicks / 3, "implausible conversions: {offer}");
    }
    assert!(offers.iter().filter(|offer| offer["conversions"] != 0).count() > 1, "{table}");
    assert!(table.contains("Revenue and spend are in EUR.") && table.contains("Not counted: "), "{table}");
    assert!(budgets.lines().any(|line| line.contains("brunch") && line.contains("ends early")), "{budgets}");
}

#[test]
fn the_readmes_first_calls_print_what_it_shows() {
    let section =
        include_str!("../../../README.md").split("\n## ").find(|part| part.starts_with("First calls")).unwrap();
    assert!(section.contains("```sh\n") && section.contains("```output\n"), "{section}");
    run_examples(section).unwrap_or_else(|failure| panic!("README.md, First calls: {failure}"));
}
