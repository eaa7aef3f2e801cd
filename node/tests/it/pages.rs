//! Runs the examples of Concepts, the guides, the reference and the pages for operators.
//!
//! All `sh` blocks of a page run in order in one `bash -euo pipefail`, in an empty folder, against a fresh node.
//! An `output` block checks the `sh` block before it: its lines must appear in that order, and `…` matches anything.
//! A `shell` block does not run.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};

use proffer_launcher::single_node;
use proffer_node::first_key::DEV_KEY;

use crate::process::{BINARY, Node};

/// The address that the pages give for a node.
const DOCUMENTED_URL: &str = "http://127.0.0.1:7070";
/// The line that the script prints after each block.
const END_OF_BLOCK: &str = "@@@@\n";
/// Commands that make what the reader of a page for operators already has.
const PREPARATIONS: [(&str, &str); 5] = [
    (
        "operations/backups.md",
        "proffer backup create last.backup; proffer backup erasures erased.json; proffer export opt-outs opt-outs.ndjson",
    ),
    ("operations/keys.md", "echo $PROFFER_KEY > admin.key; ID=$(proffer keys create old --role channel | cut -d_ -f2)"),
    ("operations/node.md", "echo 'dev = true' > node.toml"),
    ("operations/runbooks.md", "TENANT=default"),
    ("operations/tls.md", "proffer certs init node-1.internal"),
];

/// An `sh` block and the output that its page shows.
struct Example {
    line: usize,
    commands: String,
    expected: String,
}

fn parse_examples(page: &str) -> Vec<Example> {
    let mut examples: Vec<Example> = Vec::new();
    let mut lines = page.lines().zip(1..);
    while let Some((fence, line)) = lines.next() {
        let Some(language) = fence.strip_prefix("```") else { continue };
        let block: Vec<&str> = lines.by_ref().map(|(text, _)| text).take_while(|text| *text != "```").collect();
        match language {
            "sh" => examples.push(Example { line, commands: block.join("\n"), expected: String::new() }),
            "output" => examples.last_mut().expect("an sh block comes first").expected = block.join("\n"),
            _ => {}
        }
    }
    examples
}

/// Returns the first piece of `expected` that `printed` lacks, or has out of order.
fn first_missing<'a>(expected: &'a str, mut printed: &str) -> Option<&'a str> {
    for piece in expected.split(['\n', '…']).map(str::trim) {
        let Some((_, rest)) = printed.split_once(piece) else { return Some(piece) };
        printed = rest;
    }
    None
}

/// Runs the examples of `page`, a Markdown text. The error describes the first block that fails.
pub fn run_examples(page: &str) -> Result<(), String> {
    run_prepared(page, "")
}

/// Runs the commands of `preparation`, and then the examples of `page`.
fn run_prepared(page: &str, preparation: &str) -> Result<(), String> {
    let examples = parse_examples(page);
    if examples.is_empty() {
        return Ok(());
    }
    let mut serve = single_node(BINARY, None);
    serve.args(["--shards", "2"]);
    let node = Node::spawn(serve);

    let mut script = format!("exec 2>&1\nexport PROFFER_KEY={DEV_KEY}\n{preparation}\n");
    for example in &examples {
        script.push_str(&example.commands.replace(DOCUMENTED_URL, &node.url));
        script.push_str("\necho; echo ");
        script.push_str(END_OF_BLOCK);
    }
    let binaries = Path::new(BINARY).parent().expect("the binary is in a folder");
    let path = format!("{}:{}", binaries.display(), std::env::var("PATH").expect("PATH is set"));
    let directory = tempfile::tempdir().expect("a temporary folder can be made");
    let mut bash = Command::new("bash");
    bash.args(["-euo", "pipefail", "-c"]).arg(script).current_dir(directory.path()).stdin(Stdio::null());
    let output = bash.env("PATH", path).env("PROFFER_URL", &node.url).output().expect("bash runs");

    let stdout = String::from_utf8_lossy(&output.stdout);
    let mut outputs = stdout.split_inclusive(END_OF_BLOCK);
    for Example { line, commands, expected } in &examples {
        let printed = outputs.next().unwrap_or_default();
        let fault = if !printed.ends_with(END_OF_BLOCK) {
            format!("stopped with {}", output.status)
        } else if let Some(piece) = first_missing(expected, printed) {
            format!("did not print `{piece}`")
        } else {
            continue;
        };
        return Err(format!("the block at line {line} {fault}\n{commands}\n--- printed\n{printed}"));
    }
    Ok(())
}

fn list_pages(folder: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs").join(folder);
    let entries = std::fs::read_dir(&folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let paths = entries.map(|entry| entry.expect("the folder can be read").path());
    let pages: Vec<PathBuf> = paths.filter(|path| path.extension().is_some_and(|ending| ending == "md")).collect();
    assert!(!pages.is_empty(), "{} has no pages", folder.display());
    pages
}

#[test]
fn examples_in_the_docs_print_what_their_pages_show() {
    let concepts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/concepts.md");
    let pages = [vec![concepts], list_pages("guide"), list_pages("reference"), list_pages("operations")].concat();
    let next = AtomicUsize::new(0);
    let run_remaining = || {
        let mut failures: Vec<String> = Vec::new();
        while let Some(page) = pages.get(next.fetch_add(1, Ordering::Relaxed)) {
            let preparation =
                PREPARATIONS.iter().find(|(name, _)| page.ends_with(name)).map_or("", |(_, commands)| commands);
            if let Err(failure) = run_prepared(&std::fs::read_to_string(page).unwrap(), preparation) {
                failures.push(format!("{}: {failure}", page.display()));
            }
        }
        failures
    };
    // Two pages at a time: other tests share the cores.
    let failures = std::thread::scope(|scope| {
        let other = scope.spawn(run_remaining);
        [run_remaining(), other.join().unwrap()].concat()
    });
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_wrong_example_fails_and_names_its_block() {
    let page = |commands: &str| format!("```sh\ntrue\n```\n```sh\n{commands}\n```\n```output\none … three\n```\n");
    assert_eq!(run_examples(&page("echo one two three")), Ok(()));
    for (commands, fault) in [("echo three two one", "did not print `three`"), ("false | cat", "stopped")] {
        let failure = run_examples(&page(commands)).unwrap_err();
        assert!(failure.starts_with(&format!("the block at line 4 {fault}")), "{failure}");
    }
}
