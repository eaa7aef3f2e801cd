//! The layout of the help: groups of commands, examples, and the commands that list no connection options.
//!
//! A command's summary is the first paragraph of its doc comment.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, CommandFactory};

use crate::cli::Cli;
use crate::client::CONNECTION_HEADING;

#[cfg(test)]
mod tests;

/// The headings of `proffer help`, each with its commands.
const GROUPS: &[(&str, &[&str])] = &[
    ("Get started", &["demo", "serve", "demo-cluster"]),
    ("Data", &["import", "export", "catalog", "codes", "model"]),
    ("Decisions and results", &["decide", "report", "budgets", "replay", "compare", "evaluate"]),
    ("Operations", &["cluster", "config", "ready", "backup", "recover-meta"]),
    ("Security", &["keys", "certs", "audit"]),
    ("Tools", &["bench", "completions", "man"]),
];

/// Each command shows the first example that begins with its full name.
const EXAMPLES: &[&str] = &[
    "proffer demo",
    "proffer serve --dev",
    "proffer demo-cluster --nodes 3",
    "proffer import offers.csv profiles.csv",
    "proffer export log --to lake --follow",
    "proffer export training --feature customer.age --outcome click --to rows.csv",
    "proffer export profiles customers",
    "proffer export opt-outs opt-outs.ndjson",
    "proffer catalog export > catalog.json",
    "proffer catalog diff catalog.json",
    "proffer catalog apply catalog.json --publish",
    "proffer codes import Cinema codes.csv",
    "proffer codes export Cinema codes.csv",
    "proffer codes lookup FILM-7Q2K",
    "proffer codes revoke Cinema FILM-7Q2K",
    "proffer model import clicks.txt --name Clicks --check rows.csv",
    "proffer decide --customer member-1 --channel web",
    "proffer report --group-by day,offer --csv",
    "proffer budgets --limit 10",
    "proffer replay trace.json",
    "proffer compare old.ndjson",
    "proffer evaluate --model Clicks --outcome click",
    "proffer cluster status",
    "proffer cluster shards --output json",
    "proffer cluster wait --nodes 3",
    "proffer cluster doctor",
    "proffer cluster locate member-1",
    "proffer cluster drain n3",
    "proffer cluster undrain n3",
    "proffer cluster remove n3",
    "proffer cluster transfer 0 n2",
    "proffer cluster recover --shard 2",
    "proffer cluster rebalance",
    "proffer cluster scale --shards 32",
    "proffer cluster autoscale --max-shards 64",
    "proffer cluster tenants",
    "proffer cluster add-tenant acme",
    "proffer config check --config node.toml",
    "proffer config show --config node.toml",
    "proffer ready --url http://127.0.0.1:7070",
    "proffer backup create last.backup",
    "proffer backup verify last.backup",
    "proffer backup restore last.backup --data new --erasures erased.json --opt-outs opt-outs.ndjson",
    "proffer backup erasures erased.json",
    "proffer recover-meta --data /var/lib/proffer",
    "proffer keys create web-shop --role channel",
    "proffer keys draw",
    "proffer keys list",
    "proffer keys rotate $KEY_ID --overlap-seconds 3600",
    "proffer keys revoke $KEY_ID",
    "proffer keys revoke-admins --of acme",
    "proffer certs init node-1.internal,10.0.0.1 node-2.internal,10.0.0.2",
    "proffer audit export > audit.jsonl",
    "proffer audit head > head.json",
    "proffer audit verify audit.jsonl --head head.json",
    "proffer bench --offers 10000",
    "proffer bench cluster --seconds 10",
    "proffer bench overload --seconds 10",
    "proffer completions bash > proffer.bash",
    "proffer man man1",
];

/// Subcommands that inherit the connection options, but do not use them.
const OFFLINE: &[&str] = &[
    "proffer audit verify",
    "proffer backup restore",
    "proffer backup verify",
    "proffer bench cluster",
    "proffer bench overload",
    "proffer keys draw",
];

/// Returns the definition of the command line, with its complete help.
pub fn command() -> Command {
    let mut root = Cli::command().mut_subcommand("ready", |ready| ready.mut_args(hide_credential));
    describe(&mut root, "proffer", &[]);
    with_groups(root)
}

/// Makes `proffer help imprt` fail like `proffer imprt`, because clap suggests similar commands only without `help`.
/// Also suggests `serve` for `proffer start`.
pub(super) fn with_suggestions(mut error: clap::Error, arguments: &[OsString]) -> clap::Error {
    if error.kind() != ErrorKind::InvalidSubcommand {
        return error;
    }

    if arguments.get(1).is_some_and(|argument| argument.to_str() == Some("start")) {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::String("serve".to_owned()));
        return error;
    }

    let without_help = arguments.iter().filter(|argument| argument.to_str() != Some("help"));
    match command().try_get_matches_from(without_help) {
        Err(direct) if direct.kind() == ErrorKind::InvalidSubcommand => direct,
        _ => error,
    }
}

/// Hides `option` if it belongs to the API key.
fn hide_credential(option: Arg) -> Arg {
    match option.get_long() {
        Some("key" | "key-file" | "tenant") => option.hide(true),
        _ => option,
    }
}

/// Adds examples to the command at `path` and its subcommands, and hides the connection options that they do not use.
fn describe(command: &mut Command, path: &str, inherited: &[Arg]) {
    if let Some(example) = example_of(path) {
        let header = *command.get_styles().get_header();
        *command = std::mem::take(command).after_help(format!("{header}Example:{header:#}\n  {example}"));
    }

    if OFFLINE.contains(&path) {
        // A hidden copy takes the place of the global option. Scripts that pass --url to every command still work.
        for option in inherited {
            *command = std::mem::take(command).arg(option.clone().hide(true));
        }
    }

    let is_connection = |option: &&Arg| option.get_help_heading() == Some(CONNECTION_HEADING);
    let connection: Vec<Arg> = command.get_arguments().filter(is_connection).cloned().collect();
    for subcommand in command.get_subcommands_mut() {
        let path = format!("{path} {}", subcommand.get_name());
        describe(subcommand, &path, &connection);
    }
}

fn example_of(path: &str) -> Option<&'static str> {
    let prefix = format!("{path} ");
    EXAMPLES.iter().copied().find(|example| *example == path || example.starts_with(&prefix))
}

/// Lists the top-level commands in groups. This takes a template, because clap has only one heading for all commands.
fn with_groups(mut root: Command) -> Command {
    let header = *root.get_styles().get_header();
    let literal = *root.get_styles().get_literal();
    let mut template = String::from("{about}\n\n{usage-heading} {usage}\n");
    let mut position: usize = 0;

    for &(heading, names) in GROUPS {
        template.push_str(&format!("\n{header}{heading}:{header:#}\n"));
        for &name in names {
            let summary = root.find_subcommand(name).and_then(Command::get_about).unwrap_or_default();
            template.push_str(&format!("  {literal}{name:<12}{literal:#}  {summary}\n"));

            // The man page ignores the template, and sorts by position.
            root = root.mut_subcommand(name, |command| command.display_order(position));
            position += 1;
        }
    }

    template.push_str(&format!("\n{header}Options:{header:#}\n"));
    template.push_str("{options}{after-help}\n\nRun `proffer help COMMAND` for a command's options and an example.");
    root.help_template(template)
}
