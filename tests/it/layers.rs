//! Layers point one way, and each outside library has one home: read from `cargo metadata` and the sources.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::builds::cargo;
use crate::imports;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace holds this crate").to_owned()
}

/// Normal dependencies of each of our crates.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let metadata = cargo(&["metadata", "--no-deps", "--format-version=1"]);
    let metadata: Value = serde_json::from_str(&metadata).expect("cargo prints JSON");
    let name = |item: &Value| item["name"].as_str().expect("a name").to_owned();
    let normal = |package: &Value| {
        let all = package["dependencies"].as_array().expect("a list");
        all.iter().filter(|dependency| dependency["kind"].is_null()).map(name).collect()
    };
    let packages = metadata["packages"].as_array().expect("a list");
    packages.iter().map(|package| (name(package), normal(package))).collect()
}

#[test]
fn arrows_point_from_node_through_api_and_cluster_to_engine() {
    let allowed = BTreeMap::from([
        ("proffer-engine", vec![]),
        ("proffer-cluster", vec!["proffer-engine"]),
        ("proffer-api", vec!["proffer-cluster", "proffer-engine"]),
        (
            "proffer-node",
            vec!["proffer-api", "proffer-cluster", "proffer-console", "proffer-engine", "proffer-launcher"],
        ),
        ("proffer-console", vec![]),
        ("proffer-launcher", vec![]),
        ("proffer-chaos", vec!["proffer-launcher"]),
        ("proffer-features", vec![]),
        ("proffer-fuzz", vec![]),
        ("proffer-model", vec!["proffer-cluster", "proffer-engine"]),
        ("proffer-oracle", vec!["proffer-engine"]),
        ("proffer-studies", vec!["proffer-cluster", "proffer-engine"]),
        ("proffer-tests", vec!["proffer-api", "proffer-chaos", "proffer-cluster", "proffer-engine", "proffer-node"]),
    ]);
    for (name, dependencies) in dependencies() {
        let ours: Vec<&String> = dependencies.iter().filter(|name| name.starts_with("proffer-")).collect();
        let allowed = allowed.get(name.as_str()).unwrap_or_else(|| panic!("{name} has no place in the layers"));
        assert!(ours.iter().all(|dependency| allowed.contains(&dependency.as_str())), "{name} depends on {ours:?}");
    }
}

#[test]
fn folders_of_the_cluster_import_only_earlier_ones() {
    assert_order(
        "cluster",
        "types ports storage catalog requests traces decision_log delivery learning raft transport lease inbox shard meta actors
         routing membership client maintenance node",
    );
}

#[test]
fn folders_of_the_api_import_only_earlier_ones() {
    assert_order(
        "api",
        "limits problem ids response spans wire tokens auth admission context gate handlers answers sites
         metrics openapi mcp server",
    );
}

#[test]
fn folders_of_the_engine_import_only_earlier_ones() {
    assert_order(
        "engine",
        "collections time keys limits level codec value fields forest calendar expr model primitives budget catalog profile
         learn snapshot decide",
    );
}

#[test]
fn stages_of_a_decision_import_only_earlier_ones() {
    assert_order(
        "engine/decide",
        "request context holdout slots qualify screen variant candidates suppress contact pools rank explain filling
         degraded compute effects logging kernel trace situation retry redemption analysis",
    );
    assert_order("engine/decide/contact", "check history choices");
    assert_order("engine/decide/pools", "funnel paced");
    assert_order("engine/decide/rank", "arrivals scorer ties scan pacing");
    assert_order("engine/decide/explain", "reasons factors");
    assert_order("engine/decide/filling", "mandatory state exploring picking assignment sharing probability");
    assert_order("engine/decide/analysis", "comparisons audience certificate counterfactual reach what_if forecast");
    assert_order("engine/decide/analysis/forecast", "visitor pools run");
}

#[test]
fn the_engine_is_pure() {
    let engine = &dependencies()["proffer-engine"];
    for impure in ["tokio", "ractor", "axum", "serde", "serde_json", "getrandom", "rand", "tracing", "arc-swap"] {
        assert!(!engine.contains(impure), "engine depends on {impure}");
    }
    for word in [
        "std::fs",
        "std::net",
        "std::env",
        "std::thread",
        "SystemTime",
        "std::time::Instant",
        "std::collections::HashMap",
    ] {
        assert_eq!(sources_naming("engine/src", word), BTreeSet::new(), "engine names {word}");
    }
}

#[test]
fn only_the_actors_name_ractor() {
    let homes = sources_naming("cluster/src", "ractor::");
    assert!(homes.iter().all(|file| file.starts_with("cluster/src/actors")), "{homes:?}");
    for layer in ["api/src", "node/src", "engine/src"] {
        assert_eq!(sources_naming(layer, "ractor::"), BTreeSet::new());
    }
}

#[test]
fn only_the_raft_module_names_openraft() {
    let homes = sources_naming("cluster/src", "openraft");
    assert!(homes.iter().all(|file| file.starts_with("cluster/src/raft")), "{homes:?}");
    for layer in ["api/src", "node/src", "engine/src"] {
        assert_eq!(sources_naming(layer, "openraft"), BTreeSet::new());
    }
}

#[test]
fn only_the_page_of_metrics_knows_its_format() {
    let homes = sources_naming("api/src", "prometheus_client");
    assert!(homes.iter().all(|file| file.starts_with("api/src/metrics")), "{homes:?}");
    for layer in ["cluster/src", "node/src", "engine/src"] {
        assert_eq!(sources_naming(layer, "prometheus"), BTreeSet::new());
    }
}

#[test]
fn the_cluster_opens_no_sockets_and_no_files() {
    for word in ["std::fs", "std::net", "tokio::net", "tokio::fs", "SystemTime::now", "std::time::Instant"] {
        assert_eq!(sources_naming("cluster/src", word), BTreeSet::new(), "cluster names {word}");
    }
}

/// Whatever a request says, the node calls nobody for it (docs/security.md).
#[test]
fn what_reads_requests_opens_no_connections() {
    for word in ["TcpStream", "TcpSocket", "UdpSocket", "UnixStream", "client::legacy", "client::conn", "reqwest"] {
        assert_eq!(sources_naming("api/src", word), BTreeSet::new(), "api names {word}");
    }
}

#[test]
fn the_binary_format_has_one_home() {
    let callers = ["bincode::encode", "bincode::decode_from", "bincode::config"];
    let homes: BTreeSet<String> = callers
        .iter()
        .flat_map(|word| ["engine/src", "cluster/src", "api/src", "node/src"].map(|layer| sources_naming(layer, word)))
        .flatten()
        .collect();
    assert_eq!(homes, BTreeSet::from(["engine/src/codec.rs".to_owned()]));
}

#[test]
fn serde_lives_at_the_edges() {
    for layer in ["engine/src", "cluster/src"] {
        assert_eq!(sources_naming(layer, "serde"), BTreeSet::new());
    }
}

/// Fails unless each module directly in `parent` imports only those before it in `order`. `parent` is a crate (`engine`), or a
/// crate and a folder below its `src` (`engine/decide`).
fn assert_order(parent: &str, order: &str) {
    let (name, folder) = parent.split_once('/').unwrap_or((parent, ""));
    let sources = root().join(name).join("src");
    let order: Vec<&str> = order.split_whitespace().collect();
    let faults = imports::faults(folder, &order, &|path| std::fs::read_to_string(sources.join(path)).ok());
    assert!(faults.is_empty(), "{parent}: {faults:#?}");
}

/// Source files under `folder` that contain `word` outside comments.
fn sources_naming(folder: &str, word: &str) -> BTreeSet<String> {
    let root = root();
    let mut found = BTreeSet::new();
    let mut folders = vec![root.join(folder)];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display())) {
            let path = entry.expect("readable").path();
            if path.is_dir() {
                // Tests beside the code may read their tables with whatever suits.
                if !path.ends_with("tests") {
                    folders.push(path);
                }
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = std::fs::read_to_string(&path).expect("sources are text");
                let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
                if code.into_iter().any(|line| line.contains(word)) {
                    found.insert(path.strip_prefix(&root).expect("below the root").display().to_string());
                }
            }
        }
    }
    found
}
