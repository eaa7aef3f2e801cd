//! The tests that pages of `docs/` name are there.

use std::path::Path;

pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace holds this crate")
}

/// Returns the tests that a page names as `path.rs::test`, in code marks.
fn named(page: &str) -> Vec<(&str, &str)> {
    let codes = page.split('`').skip(1).step_by(2);
    codes.filter_map(|code| code.split_once("::").filter(|(path, _)| path.ends_with(".rs"))).collect()
}

/// Returns true if `source` has a test of this name: a function under `#[test]` or `#[tokio::test]`.
fn has_test(source: &str, name: &str) -> bool {
    let mut is_test = false;
    for line in source.lines().map(str::trim) {
        if let Some((before, after)) = line.split_once("fn ")
            && matches!(before, "" | "async ")
        {
            if is_test && after.split('(').next() == Some(name) {
                return true;
            }
            is_test = false;
        }
        is_test |= line == "#[test]" || line.starts_with("#[tokio::test");
    }
    false
}

#[test]
fn every_test_that_a_page_names_exists() {
    for (page, least) in [("docs/coverage.md", 80), ("docs/security.md", 20)] {
        check(page, least);
    }
}

fn check(page: &str, least: usize) {
    let text = std::fs::read_to_string(root().join(page)).expect("the page is there");
    let named = named(&text);
    assert!(named.len() > least, "{page} names {} tests only", named.len());
    let missing: Vec<String> = named
        .into_iter()
        .filter(|(path, name)| !std::fs::read_to_string(root().join(path)).is_ok_and(|source| has_test(&source, name)))
        .map(|(path, name)| format!("{path}::{name}"))
        .collect();
    assert!(missing.is_empty(), "{page} names tests that are not there: {missing:#?}");
}

#[test]
fn a_function_that_is_no_test_does_not_count() {
    let source = "fn helper() {}\n#[test]\nfn one() {\n}\n\nasync fn two() {}\n    #[tokio::test(flavor = \"x\")]\n    async fn three() {}";
    let found = ["helper", "one", "two", "three", "four"].map(|name| has_test(source, name));
    assert_eq!(found, [false, true, false, true, false]);
    let page = "see `a/b.rs::one`, `a::b` and `c.rs::two`";
    assert_eq!(named(page), [("a/b.rs", "one"), ("c.rs", "two")]);
}
