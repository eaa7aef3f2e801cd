//! Laws that hold for the help of every command.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Command, FromArgMatches};

use super::{EXAMPLES, GROUPS, OFFLINE, command};
use crate::cli::{Cli, config};

/// With its command's name, a summary of this length fits 100 columns.
const SUMMARY_CHARS_MAX: usize = 80;
const CONNECTION: &[&str] = &["--url", "--key", "--key-file", "--tenant", "--ca"];

/// Returns the full name and the definition of every visible command below `proffer`.
fn all_commands() -> Vec<(String, Command)> {
    let mut found = Vec::new();
    add_subcommands(&command(), "proffer", &mut found);
    found
}

fn add_subcommands(parent: &Command, path: &str, found: &mut Vec<(String, Command)>) {
    for child in parent.get_subcommands().filter(|child| !child.is_hide_set()) {
        let path = format!("{path} {}", child.get_name());
        add_subcommands(child, &path, found);
        found.push((path, child.clone()));
    }
}

/// Returns the help that the binary prints for a command line.
fn help(line: &str) -> String {
    let error = config::parse(line.split(' ').map(OsString::from).collect()).expect_err(line);
    assert_eq!(error.kind(), ErrorKind::DisplayHelp, "{line}: {error}");
    error.to_string()
}

/// Returns the example in the help of a command.
fn shown_example(path: &str) -> String {
    let text = help(&format!("{path} -h"));
    let example = text.lines().skip_while(|line| *line != "Example:").nth(1);
    example.unwrap_or_else(|| panic!("add `{path}` to EXAMPLES")).trim().to_owned()
}

fn assert_parses(line: &str) {
    let words = line.split(' ').take_while(|word| *word != ">");
    let matches = command().try_get_matches_from(words).unwrap_or_else(|error| panic!("{line}: {error}"));
    Cli::from_arg_matches(&matches).expect(line);
}

/// Returns the long options that a part of the help lists.
fn options_in(text: &str) -> Vec<&str> {
    text.lines().filter(|line| line.starts_with("      --")).filter_map(|line| line.split_whitespace().next()).collect()
}

#[test]
fn the_command_line_is_consistent() {
    command().debug_assert();
}

#[test]
fn the_help_command_prints_the_same_as_the_help_option() {
    assert_eq!(help("proffer help"), help("proffer --help"));
    for (path, _) in all_commands() {
        let line = path.replacen("proffer", "proffer help", 1);
        assert_eq!(help(&line), help(&format!("{path} --help")));
    }
}

#[test]
fn the_help_command_suggests_a_command_for_a_misspelled_name() {
    for (line, expected) in [
        ("proffer help imprt", "'import'"),
        ("proffer help cluster stats", "'status'"),
        ("proffer cluster help stats", "'status'"),
        // Without `help`, this line is a valid command, which must not run.
        ("proffer help import offers.csv", "'offers.csv'"),
    ] {
        let error = config::parse(line.split(' ').map(OsString::from).collect()).expect_err(line);
        assert_eq!(error.kind(), ErrorKind::InvalidSubcommand, "{line}: {error}");
        assert!(error.to_string().contains(expected), "{line}: {error}");
    }
}

#[test]
fn every_command_is_listed_in_one_group_with_demo_and_serve_first() {
    let text = help("proffer help");
    let mut listed = Vec::new();
    for section in text.split("\n\n") {
        if GROUPS.iter().any(|(heading, _)| section.starts_with(&format!("{heading}:\n"))) {
            listed.extend(section.lines().skip(1).filter_map(|line| line.split_whitespace().next()));
        }
    }
    assert!(listed.starts_with(&["demo", "serve"]), "{text}");

    let root = command();
    for child in root.get_subcommands() {
        let name = child.get_name();
        let count = listed.iter().filter(|other| **other == name).count();
        assert_eq!(count, usize::from(!child.is_hide_set()), "`{name}` in GROUPS");
    }
}

#[test]
fn every_summary_is_one_short_sentence() {
    for (path, definition) in all_commands() {
        let summary = definition.get_about().unwrap_or_default().to_string();
        assert!(summary.starts_with(char::is_uppercase), "{path}: {summary}");
        assert!(summary.chars().count() <= SUMMARY_CHARS_MAX, "{path}: {summary}");
        // A brace would begin a tag in the template.
        assert!(!summary.contains(". ") && !summary.contains(['\n', '{']), "{path}: {summary}");
    }
}

#[test]
fn every_command_shows_an_example_of_itself_that_parses() {
    let mut unused = EXAMPLES.to_vec();
    for (path, _) in all_commands() {
        let example = shown_example(&path);
        assert!(format!("{example} ").starts_with(&format!("{path} ")), "{path}: {example}");
        assert_parses(&example);
        unused.retain(|other| *other != example.as_str());
    }
    assert!(unused.is_empty(), "no command shows {unused:?}");
}

#[test]
fn connection_options_have_their_own_heading_and_appear_only_where_they_apply() {
    for (path, _) in all_commands() {
        let words: Vec<&str> = path.split(' ').skip(1).collect();
        let expected: &[&str] = match words[..] {
            ["demo" | "serve" | "demo-cluster" | "recover-meta" | "completions" | "man"] => &[],
            ["config" | "certs", ..] | ["bench", _] => &[],
            ["audit", "verify"] | ["backup", "verify" | "restore"] | ["keys", "draw"] => &[],
            ["ready"] => &["--url", "--ca"],
            _ => CONNECTION,
        };

        let text = help(&format!("{path} --help"));
        let (own, connection) = text.split_once("\nConnection options:\n").unwrap_or((text.as_str(), ""));
        assert_eq!(options_in(connection), expected, "{path}");
        assert!(options_in(own).iter().all(|option| !CONNECTION.contains(option)), "{text}");
    }
}

#[test]
fn hidden_connection_options_are_accepted() {
    for path in OFFLINE {
        assert_parses(&format!("{} --url http://node:7070 --key secret", shown_example(path)));
    }
    assert_parses("proffer backup --url http://node:7070 verify last.backup");
    assert_parses("proffer ready --key secret");
}
