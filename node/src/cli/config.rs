//! The sources of a node's options, in order of precedence: command line, environment, file and defaults.
//!
//! [`ServeArgs`] defines each option once. Its environment variable is `PROFFER_` and its name, and its key in the file
//! is its name (docs/adr/0030).

use std::ffi::OsString;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, CommandFactory, FromArgMatches, Subcommand};
use toml::{Table, Value};

use crate::cli::serve::ServeArgs;
use crate::cli::table::new_table;
use crate::cli::{Cli, help};

/// Prefix of the environment variables that set a node's options.
const PREFIX: &str = "PROFFER_";
/// Name of the option that holds the path of the configuration file.
const FILE: &str = "config";

/// Pairs of options that contradict each other.
const CONFLICTS: [(&str, &str); 6] = [
    ("data", "ephemeral"),
    ("join", "bootstrap"),
    ("join", "shards"),
    ("nodes", "bootstrap"),
    ("nodes", "join"),
    ("dev", "admin-key-file"),
];

/// Subcommands of `proffer config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Validate the options of a node without starting it.
    Check(ServeArgs),
    /// Show the value and the source of each option of a node.
    Show(ServeArgs),
}

/// Runs `proffer config`.
///
/// # Errors
/// When `check` finds that a node would not start with these options.
pub fn run(command: ConfigCommand, matches: &ArgMatches) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    match command {
        ConfigCommand::Check(args) => {
            args.check()?;
            writeln!(out, "the configuration is valid")?;
        }
        ConfigCommand::Show(args) => {
            let mut shown = new_table(&["option", "value", "from"]);
            shown.add_rows(options(innermost(matches), args.config.as_deref()));
            writeln!(out, "{shown}")?;
        }
    }
    Ok(())
}

/// Returns the definitions of a node's options.
fn arguments() -> Vec<Arg> {
    Cli::command().find_subcommand("serve").expect("it is a command").get_arguments().cloned().collect()
}

/// Returns the name, value and source of each option.
fn options(matches: &ArgMatches, file: Option<&Path>) -> Vec<[String; 3]> {
    let in_file = file.map(|file| read(file).unwrap_or_default()).unwrap_or_default();
    let option = |arg: &Arg| {
        let name = arg.get_long()?;
        let id = arg.get_id().as_str();
        let values = matches.get_raw(id).into_iter().flatten().map(|value| value.to_string_lossy().into_owned());
        let from = match matches.value_source(id) {
            Some(ValueSource::CommandLine) => "command line".to_owned(),
            Some(ValueSource::EnvVariable) => variable(name),
            Some(_) if in_file.contains_key(name) => file.map(|file| file.display().to_string()).unwrap_or_default(),
            _ => "default".to_owned(),
        };
        Some([name.to_owned(), values.collect::<Vec<_>>().join(","), from])
    };
    arguments().iter().filter_map(option).collect()
}

/// Parses the command line. A node's options fall back to the environment, then to the configuration file.
///
/// # Errors
/// A usage error to show to the user, or a request for help.
pub fn parse(arguments: Vec<OsString>) -> Result<(Cli, ArgMatches), clap::Error> {
    let read_with = |file: &Table| with_layers(help::command(), file).try_get_matches_from(&arguments);
    let mut matches = read_with(&Table::new()).map_err(|error| help::with_suggestions(error, &arguments))?;
    let file = innermost(&matches).try_get_one::<PathBuf>(FILE).ok().flatten().cloned();
    if let Some(file) = file {
        let refused = |why: String| Cli::command().error(ErrorKind::ValueValidation, why);
        let mut options = read(&file).map_err(refused)?;
        let is_given = |option: &str| {
            let matches = innermost(&matches);
            let id = option.replace('-', "_");
            let is_off = matches.try_get_one::<bool>(&id).ok().flatten() == Some(&false);
            matches.value_source(&id).is_some_and(|source| source != ValueSource::DefaultValue) && !is_off
        };
        for (one, other) in CONFLICTS {
            // What was typed goes before the file, also where it says the contrary in other words.
            if is_given(one) {
                options.remove(other);
            }
            if is_given(other) {
                options.remove(one);
            }
        }
        matches = read_with(&options)?;
    }
    Ok((Cli::from_arg_matches(&matches)?, matches))
}

fn innermost(matches: &ArgMatches) -> &ArgMatches {
    matches.subcommand().map_or(matches, |(_, inner)| innermost(inner))
}

/// Reads a configuration file. Fails on an unknown option, or on a value that no command line could express.
fn read(file: &Path) -> Result<Table, String> {
    let at = |why: &dyn std::fmt::Display| format!("{}: {why}", file.display());
    let text =
        std::fs::read_to_string(file).map_err(|error| format!("cannot read the --config file {}", at(&error)))?;
    let table: Table = text.parse().map_err(|error: toml::de::Error| at(&error))?;

    let known = arguments();
    let mut options = Table::new();
    for (name, value) in table {
        let name = name.replace('_', "-");
        if name == FILE || known.iter().all(|arg| arg.get_long() != Some(&name)) {
            return Err(at(&format!(
                "{name} is not a valid option in this file; `proffer help serve` lists the options"
            )));
        }
        to_argument(&value)
            .ok_or_else(|| at(&format!("{name} must be text, a number, true or false, or a list of these")))?;
        options.insert(name, value);
    }

    let is_set = |name: &str| options.get(name).is_some_and(|value| *value != Value::Boolean(false));
    match CONFLICTS.iter().find(|(one, other)| is_set(one) && is_set(other)) {
        Some((one, other)) => Err(at(&format!("the options {one} and {other} cannot be used together; remove one"))),
        None => Ok(options),
    }
}

/// Formats a TOML value as on the command line. Returns `None` for a date or a table.
pub(super) fn to_argument(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Integer(number) => Some(number.to_string()),
        Value::Float(number) => Some(number.to_string()),
        Value::Boolean(flag) => Some(flag.to_string()),
        Value::Array(values) => Some(values.iter().map(to_argument).collect::<Option<Vec<_>>>()?.join(",")),
        Value::Datetime(_) | Value::Table(_) => None,
    }
}

/// Adds the environment and the file as fallbacks to the commands that take a node's options.
fn with_layers(command: Command, file: &Table) -> Command {
    let layer = |arg: Arg| match arg.get_long().map(str::to_owned) {
        Some(name) if name != "help" => {
            let arg = if arg.get_env().is_none() { arg.env(variable(&name)) } else { arg };
            match file.get(&name).and_then(to_argument) {
                Some(value) => arg.default_value(value),
                None => arg,
            }
        }
        _ => arg,
    };
    let node = |command: Command| command.mut_args(layer);
    let config = |command: Command| command.mut_subcommand("check", node).mut_subcommand("show", node);
    command.mut_subcommand("serve", node).mut_subcommand("config", config)
}

fn variable(option: &str) -> String {
    format!("{PREFIX}{}", option.replace('-', "_").to_uppercase())
}

/// Returns the names of the environment variables that set a node's options.
pub fn variables() -> Vec<String> {
    arguments().iter().filter_map(Arg::get_long).map(variable).collect()
}

/// Removes the variables that set options from the environment of `command`, so that only its arguments count.
pub fn without_variables(command: &mut std::process::Command) {
    for variable in variables() {
        command.env_remove(variable);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli;

    fn parse_with(file: &str, line: &str) -> Result<(ServeArgs, Vec<[String; 3]>), String> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node.toml");
        std::fs::write(&path, file).unwrap();
        let line = format!("proffer serve --config {} {line}", path.display());
        let (cli, matches) =
            parse(line.split_whitespace().map(OsString::from).collect()).map_err(|error| error.to_string())?;
        let shown = options(innermost(&matches), Some(&path));
        let cli::Command::Serve(args) = cli.command else { panic!("another command") };
        Ok((args, shown))
    }

    fn from(shown: &[[String; 3]], option: &str) -> [String; 2] {
        let [_, value, from] = shown.iter().find(|[name, ..]| name == option).unwrap();
        [value.clone(), from.rsplit('/').next().unwrap().to_owned()]
    }

    #[test]
    fn the_command_line_goes_before_the_file_and_that_before_what_is_usual() {
        let file =
            "listen = \"127.0.0.1:1\"\nzone = \"west\"\ntls_cert = \"c\"\ntls-key = \"k\"\njoin = [\"a:1\", \"b:2\"]\n";
        let (args, shown) = parse_with(file, "--zone east").unwrap();
        assert_eq!((args.listen.port(), args.zone.as_str()), (1, "east"));
        assert_eq!(args.join, ["a:1", "b:2"]);
        assert!(args.tls_cert.is_some() && args.tls_key.is_some());
        assert_eq!(from(&shown, "listen"), ["127.0.0.1:1", "node.toml"]);
        assert_eq!(from(&shown, "zone"), ["east", "command line"]);
        assert_eq!(from(&shown, "durability"), ["fsync", "default"]);
        assert_eq!(from(&shown, "join"), ["a:1,b:2", "node.toml"]);
    }

    #[test]
    fn what_is_typed_silences_the_contrary_in_a_file() {
        let file = "ephemeral = true\nbootstrap = true\nadmin_key_file = \"a\"";
        let (args, _) = parse_with(file, "--data d --join a:1 --dev").unwrap();
        assert!(!args.ephemeral && !args.bootstrap && args.admin_key_file.is_none());
        let (args, _) = parse_with("join = \"a:1\"", "--bootstrap").unwrap();
        assert!(args.join.is_empty() && args.bootstrap);
    }

    #[test]
    fn flags_can_be_set_in_a_file() {
        let (args, _) = parse_with("data = \"d\"\nephemeral = false", "").unwrap();
        assert_eq!(args.data, PathBuf::from("d"), "a flag that is off contradicts nothing");
        assert!(parse_with("dev = true\nephemeral = true", "").unwrap().0.dev);
        assert!(!parse_with("dev = false", "").unwrap().0.dev);
    }

    #[test]
    fn what_is_wrong_in_a_file_is_told_with_its_name() {
        for (file, expected) in [
            ("lisen = \"127.0.0.1:1\"", "lisen is not a valid option"),
            ("config = \"other\"", "config is not a valid option"),
            ("listen = 2026-01-01", "listen must be text"),
            ("listen = \"here\"", "here"),
            ("listen = ", "node.toml"),
            ("data = \"d\"\nephemeral = true", "cannot be used together"),
        ] {
            let error = parse_with(file, "").unwrap_err();
            assert!(error.contains(expected), "{file}: {error}");
        }
        let missing = parse(["proffer", "serve", "--config", "/none.toml"].map(OsString::from).to_vec()).unwrap_err();
        assert!(missing.to_string().contains("/none.toml"), "{missing}");
    }

    #[test]
    fn every_option_has_a_variable_of_its_own() {
        let names = variables();
        for name in ["PROFFER_LISTEN", "PROFFER_ADMIN_KEY_FILE", "PROFFER_PEER_CA", "PROFFER_CONFIG"] {
            assert!(names.iter().any(|known| known == name), "{name} of {names:?}");
        }
    }
}
