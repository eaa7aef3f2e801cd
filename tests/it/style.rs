//! The form of the sources: retired names stay retired, files and folders stay small, prose fits a screen, and
//! user pages state the present.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::Path;

const ARCHITECTURE: &str = include_str!("../../ARCHITECTURE.md");
const RECIPES: &str = include_str!("../../docs/recipes.md");
const GLOSSARY: &str = include_str!("../../docs/glossary.md");
const RECORD_INDEX: &str = include_str!("../../docs/adr/README.md");
const FILE_LINES_MAX: usize = 800;
const FOLDER_FILES_MAX: usize = 20;
const PROSE_CHARS_MAX: usize = 160;

/// Private words that once named items. docs/glossary.md has the terms to use.
const RETIRED_WORDS: &str = "assortment bell bequeath courier dealings deed deeds door doors errand facade foresee
    gatekeeper hush keeper knot leaning leasing luggage porter remnant salvage seat seats shelf silences spot
    surrender surroundings taker telling tenure told witness world";

/// Stems that only British spellings contain.
const BRITISH_STEMS: &str = "acknowledgement behaviour catalogue colour defence enrolment favour honour initialise
    judgement licence modelled neighbour normalise optimise organisation recognise serialise summarise travelled";

/// Returns the path and the text of each file with this extension, outside hidden folders and build output.
fn files(extension: &str) -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace holds this crate");
    let mut found = Vec::new();
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).expect("the folder is readable") {
            let path = entry.expect("the entry is readable").path();
            let name = path.file_name().expect("an entry has a name").to_string_lossy();
            if name.starts_with('.') || name == "target" || name == "node_modules" {
                continue;
            }
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|own| own == extension) {
                let text = std::fs::read_to_string(&path).expect("sources are text");
                found.push((path.strip_prefix(root).expect("below the root").display().to_string(), text));
            }
        }
    }
    assert!(!found.is_empty(), "no .{extension} file was found");
    found
}

/// Returns the name of the type, function or module that a line declares.
fn declared_name(line: &str) -> Option<&str> {
    let is_modifier = |word: &&str| word.starts_with("pub") || word.ends_with(')') || ["async", "const"].contains(word);
    let mut words = line.split_whitespace().skip_while(is_modifier);
    words.next().filter(|keyword| ["struct", "enum", "trait", "type", "fn", "mod"].contains(keyword))?;
    words.next()?.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next()
}

/// Splits a name in snake case or camel case into its words, in lower case.
fn words_of(name: &str) -> Vec<String> {
    let snake: String =
        name.chars().flat_map(|letter| letter.is_uppercase().then_some('_').into_iter().chain([letter])).collect();
    snake.split('_').filter(|word| !word.is_empty()).map(str::to_lowercase).collect()
}

#[test]
fn no_item_is_named_with_a_retired_word() {
    let retired: Vec<&str> = RETIRED_WORDS.split_whitespace().collect();
    let mut faults = Vec::new();
    for (path, text) in files("rs") {
        let mut is_test = false;
        for line in text.lines() {
            is_test |= line.contains("#[test]") || line.contains("#[tokio::test");
            let Some(name) = declared_name(line) else { continue };
            // A test's name is a sentence, in which these words have their plain meaning.
            if !std::mem::take(&mut is_test) && words_of(name).iter().any(|word| retired.contains(&word.as_str())) {
                faults.push(format!("{path}: {name}"));
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn no_source_file_has_more_than_800_lines() {
    let lengths = files("rs").into_iter().map(|(path, text)| (path, text.lines().count()));
    let long: Vec<_> = lengths.filter(|(_, lines)| *lines > FILE_LINES_MAX).collect();
    assert!(long.is_empty(), "{long:?}");
}

/// Returns whether the text after `let (` binds a tuple of names to a tuple of values. A `let`-`else` that checks several values is fine.
fn is_packed_binding(text: &str) -> bool {
    let Some((_, value)) = text.split_once(" =") else { return false };
    let Some(value) = value.trim_start().strip_prefix('(') else { return false };

    let mut depth = 0;
    for (at, letter) in value.char_indices() {
        match letter {
            '(' => depth += 1,
            ')' if depth == 0 => return value[at..].starts_with(");"),
            ')' => depth -= 1,
            _ => {}
        }
    }
    false
}

#[test]
fn no_statement_packs_several_bindings_into_a_tuple() {
    assert!(is_packed_binding("a, b) = (first(), second());"));
    assert!(!is_packed_binding("a, b) = (0..2).partition(is_even);"));

    let mut faults = Vec::new();
    for (path, text) in files("rs") {
        let packed = text.split(" let (").skip(1).filter(|rest| is_packed_binding(rest));
        faults.extend(packed.map(|rest| format!("{path}: ({}", rest.lines().next().unwrap_or_default())));
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn no_line_of_prose_has_more_than_160_characters() {
    let mut long = Vec::new();
    let mut check = |path: &str, number: usize, line: &str| {
        if line.chars().count() > PROSE_CHARS_MAX {
            long.push(format!("{path}:{number}"));
        }
    };
    for (path, text) in files("rs") {
        let comments = text.lines().zip(1..).filter(|(line, _)| line.trim_start().starts_with("//"));
        comments.for_each(|(line, number)| check(&path, number, line));
    }
    // A chaos run writes its own report. Table rows and commands cannot be wrapped.
    for (path, text) in files("md").into_iter().filter(|(path, _)| !path.starts_with("docs/chaos-run")) {
        let mut is_code = false;
        for (line, number) in text.lines().zip(1..) {
            is_code ^= line.trim_start().starts_with("```");
            if !is_code && !line.trim_start().starts_with('|') {
                check(&path, number, line);
            }
        }
    }
    assert!(long.is_empty(), "{long:#?}");
}

/// Returns the spans of inline code in a Markdown text without its fenced blocks.
fn inline_code(text: &str) -> impl Iterator<Item = &str> {
    text.split("```").step_by(2).flat_map(|prose| prose.split('`').skip(1).step_by(2))
}

#[test]
fn every_item_that_the_architecture_recipes_and_glossary_name_is_in_the_code() {
    let is_in_name = |letter: char| letter.is_alphanumeric() || letter == '_';
    let sources = files("rs");
    let code = sources.iter().flat_map(|(_, text)| text.lines()).filter(|line| !line.trim_start().starts_with("//"));
    // Every second part of a line is inside a string.
    let code = code.flat_map(|line| line.split('"').step_by(2));
    let words = code.flat_map(|part| part.trim().split(|letter| !is_in_name(letter)));
    let mut known: HashSet<&str> = words.filter(|word| !word.is_empty()).collect();
    known.extend(sources.iter().flat_map(|(path, _)| path.split('/')));
    known.extend(["recommendationId", "callsPerSecond", "_total"]);
    let spans = [ARCHITECTURE, RECIPES, GLOSSARY].into_iter().flat_map(inline_code);
    let items = spans.filter(|span| span.chars().all(|letter| is_in_name(letter) || letter == ':'));
    let unknown: Vec<_> = items.flat_map(|item| item.split("::")).filter(|name| !known.contains(name)).collect();
    assert!(unknown.is_empty(), "{unknown:?}");
}

#[test]
fn the_path_of_a_recommend_names_at_most_25_files() {
    let steps = ARCHITECTURE.split_once("1. **Listener**").and_then(|(_, rest)| rest.split_once("These steps name"));
    let named: BTreeSet<_> =
        inline_code(steps.expect("the section exists").0).filter(|span| span.ends_with(".rs")).collect();
    let sources = files("rs");
    assert!(named.iter().all(|file| sources.iter().any(|(path, _)| path == file)), "{named:?}");
    assert!(named.len() <= 25 && ARCHITECTURE.contains(&format!("These steps name {} files", named.len())));
}

#[test]
fn no_source_folder_of_the_product_has_more_than_20_files() {
    let sources = files("rs");
    let is_product =
        |path: &str| ["engine/src/", "cluster/src/", "api/src/", "node/src/"].iter().any(|root| path.starts_with(root));
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for (path, _) in sources.iter().filter(|(path, _)| is_product(path)) {
        let (folder, _) = path.rsplit_once('/').expect("a source file is in a folder");
        *counts.entry(folder).or_default() += 1;
    }
    counts.retain(|_, count| *count > FOLDER_FILES_MAX);
    assert!(counts.is_empty(), "{counts:?}");
}

#[test]
fn code_and_documents_use_american_spelling() {
    let mut faults = Vec::new();
    for (path, text) in files("rs").into_iter().chain(files("md")).filter(|(path, _)| path != "tests/it/style.rs") {
        let text = text.to_ascii_lowercase();
        let found = BRITISH_STEMS.split_whitespace().filter(|stem| text.contains(stem));
        faults.extend(found.map(|stem| format!("{path}: {stem}")));
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

/// Returns the path and the text of each decision record.
fn decision_records() -> Vec<(String, String)> {
    files("md").into_iter().filter(|(path, _)| path.starts_with("docs/adr/") && !path.ends_with("README.md")).collect()
}

/// Returns the row that the index must have for a decision record.
fn index_row(path: &str, text: &str) -> Option<String> {
    let file = path.strip_prefix("docs/adr/")?;
    let (number, title) = text.lines().next()?.strip_prefix("# ")?.split_once(' ')?;
    let (_, sentences) = text.lines().nth(2)?.split_once("Status: ")?;
    let status = sentences.split(". ").next()?.trim_end_matches('.');
    Some(format!("| [{number}]({file}) | {title} | {status} |"))
}

#[test]
fn the_index_lists_every_decision_record_once_with_its_title_and_status() {
    let rows: Vec<&str> = RECORD_INDEX.lines().filter(|line| line.starts_with("| [")).collect();
    let records = decision_records();
    for (path, text) in &records {
        let row = index_row(path, text).unwrap_or_else(|| panic!("{path} has no title or no status"));
        assert!(rows.contains(&row.as_str()), "docs/adr/README.md lacks this row:\n{row}");
    }
    assert_eq!(rows.len(), records.len(), "the index repeats a record, or lists one that does not exist");
}

#[test]
fn every_decision_record_has_a_date_and_a_status_below_its_title() {
    let mut faults = Vec::new();
    for (path, text) in decision_records() {
        let line = text.lines().nth(2).unwrap_or_default().replace(|letter: char| letter.is_ascii_digit(), "0");
        let status = line.strip_prefix("Date: 0000-00-00. Status: ").unwrap_or_default();
        if !status.starts_with("accepted") && !status.starts_with("superseded by") {
            faults.push(path);
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

/// Returns whether a word has 7 to 40 hexadecimal digits, with both letters and numerals among them.
fn is_commit_hash(word: &str) -> bool {
    (7..=40).contains(&word.len())
        && word.chars().all(|letter| letter.is_ascii_hexdigit())
        && word.contains(|letter: char| letter.is_ascii_digit())
        && word.contains(|letter: char| letter.is_ascii_lowercase())
}

#[test]
fn only_decision_records_name_commits() {
    let mut faults = Vec::new();
    for (path, text) in files("md").into_iter().filter(|(path, _)| !path.starts_with("docs/adr/")) {
        // Fenced blocks may show hexadecimal ids.
        let prose = text.split("```").step_by(2);
        let words = prose.flat_map(|part| part.split(|letter: char| !letter.is_alphanumeric()));
        faults.extend(words.filter(|word| is_commit_hash(word)).map(|hash| format!("{path}: {hash}")));
    }
    assert!(faults.is_empty(), "{faults:#?}");
}
