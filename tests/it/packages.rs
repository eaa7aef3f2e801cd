//! The files in `ops/` that package, install and start a node.

use std::process::Command;

use proffer_node::cli::config::variables;

use crate::coverage::root;

#[test]
fn packages_set_variables_that_a_node_reads() {
    let others = ["PROFFER_LOG_FORMAT", "PROFFER_URL", "PROFFER_CA"].map(str::to_owned);
    let known: Vec<String> = variables().into_iter().chain(others).collect();
    for file in ["Dockerfile", "compose.yaml", "helm/proffer/templates/nodes.yaml", "proffer.service"] {
        let text = std::fs::read_to_string(root().join("ops").join(file)).expect("the file is there");
        let words = text.split(|c: char| !c.is_ascii_uppercase() && c != '_');
        let named: Vec<&str> = words.filter(|word| word.starts_with("PROFFER_") && *word != "PROFFER_").collect();
        assert!(!named.is_empty(), "{file}");
        let unknown: Vec<&&str> = named.iter().filter(|name| !known.iter().any(|known| known == *name)).collect();
        assert!(unknown.is_empty(), "{file} sets {unknown:?}");
    }
}

#[test]
fn the_chart_and_the_image_have_the_version_of_the_binary() {
    let chart = "helm/proffer/Chart.yaml";
    for (file, label) in [(chart, "\nversion: "), (chart, "\nappVersion: "), ("Dockerfile", "image.version=")] {
        let text = std::fs::read_to_string(root().join("ops").join(file)).expect("the file is there");
        let version = text.split_once(label).and_then(|(_, rest)| rest.split_whitespace().next());
        assert_eq!(version, Some(env!("CARGO_PKG_VERSION")), "{file}");
    }
}

#[test]
fn the_clients_have_the_version_of_the_binary() {
    let version = env!("CARGO_PKG_VERSION");
    // PEP 440 has its own spelling for a development version.
    let python_version = version.replace("-dev", ".dev0");
    for (file, label, expected) in [
        ("python/pyproject.toml", "\nversion = ", python_version.as_str()),
        ("typescript/package.json", "\"version\": ", version),
        ("typescript/package-lock.json", "\"version\": ", version),
    ] {
        let text = std::fs::read_to_string(root().join("clients").join(file)).expect("the file is there");
        let found = text.split_once(label).and_then(|(_, rest)| rest.split('"').nth(1));
        assert_eq!(found, Some(expected), "{file}");
    }
}

#[test]
fn only_a_package_with_the_right_checksum_is_installed() {
    let script = root().join("tests/scripts/install.sh");
    let output = Command::new("bash").arg(script).arg(root().join("ops/install")).output().expect("there is a bash");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn the_long_tests_are_selected_by_changed_paths_that_exist() {
    let script = root().join("tests/scripts/test-long.sh");
    let output = Command::new("bash").arg(script).output().expect("there is a bash");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
