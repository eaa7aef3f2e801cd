//! All development commands share one build of each package, and a shipped binary has no features for tests.

use std::collections::BTreeSet;
use std::process::Command;

use crate::coverage::root;

/// Runs cargo in the workspace, and returns its standard output.
pub fn cargo(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO"));
    command.args(arguments).args(["--locked", "--color=never"]).current_dir(root());
    let output = command.output().expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("cargo prints text")
}

/// Returns each package that `selection` compiles with its features, such as `bytes v1.12.2 default,std`.
fn variants(selection: &[&str]) -> BTreeSet<String> {
    let tree = cargo(&[&["tree", "--prefix=none", "--format={p} {f}"], selection].concat());
    let lines = tree.lines().filter(|line| !line.is_empty());
    lines.map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

fn name_of(variant: &str) -> &str {
    variant.split(' ').next().expect("a line starts with a name")
}

#[test]
fn the_demo_and_the_tests_of_each_crate_share_the_build_of_the_workspace() {
    let shared = variants(&["--workspace"]);
    let members = variants(&["--workspace", "--depth=0"]);
    let mut selections: Vec<String> = members.iter().map(|member| format!("--package={}", name_of(member))).collect();
    // `cargo run` selects the default members, without their dev-dependencies.
    selections.push("--edges=no-dev".to_owned());

    let mut faults = Vec::new();
    for selection in &selections {
        for variant in variants(&[selection]).difference(&shared) {
            let expected: Vec<_> = shared.iter().filter(|other| name_of(other) == name_of(variant)).collect();
            faults.push(format!("{selection} builds {variant}, but --workspace builds {expected:?}"));
        }
    }
    assert!(faults.is_empty(), "Add the missing features to tests/features/Cargo.toml:\n{}", faults.join("\n"));
}

#[test]
fn a_shipped_binary_can_neither_plant_faults_nor_pause_time() {
    let shipped = variants(&["--package=proffer-node", "--all-features", "--edges=no-dev"]);
    for (package, feature) in [("proffer-cluster", "planted"), ("tokio", "test-util")] {
        let variant = shipped.iter().find(|variant| name_of(variant) == package).expect("the node uses it");
        assert!(!variant.split([' ', ',']).any(|word| word == feature), "{variant}");
    }
}
