//! Errors about ambiguous tables, which suggest the command line that would work.

use std::fmt;

/// Maximum number of ambiguities printed for one file. The suggested command also settles the unprinted ones.
const PRINTED_MAX: usize = 8;

/// A command-line option with its optional value. `Display` quotes the value for a shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Flag(pub &'static str, pub Option<String>);

/// Returns the option `--NAME COLUMN=VALUE`.
pub(super) fn flag(name: &'static str, column: &str, value: impl fmt::Display) -> Flag {
    Flag(name, Some(format!("{column}={value}")))
}

impl fmt::Display for Flag {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "--{}", self.0)?;
        self.1.iter().try_for_each(|value| write!(out, " {}", quote(value)))
    }
}

/// An ambiguity in a table that the user must settle with options.
#[derive(Debug)]
pub(super) struct Question {
    pub message: String,
    /// The options that select the first choice in the message. Empty if no option can settle the ambiguity.
    pub answer: Vec<Flag>,
}

/// The ambiguities of one CSV table, as an error.
#[derive(Debug, Default)]
pub(super) struct Unclear(pub Vec<Question>);

impl Unclear {
    /// Returns the options that settle all ambiguities, without duplicates. Returns `None` if no set of options does.
    pub fn answers(&self) -> Option<Vec<Flag>> {
        let mut flags = Vec::new();
        for flag in self.0.iter().flat_map(|question| &question.answer) {
            if !flags.contains(flag) {
                flags.push(flag.clone());
            }
        }
        let is_answered = self.0.iter().all(|question| !question.answer.is_empty());
        (is_answered && flags.iter().filter(|flag| flag.0 == "group-by").count() <= 1).then_some(flags)
    }
}

impl fmt::Display for Unclear {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().take(PRINTED_MAX).try_for_each(|question| write!(out, "\n  {}", question.message))?;
        match self.0.len().saturating_sub(PRINTED_MAX) {
            0 => Ok(()),
            more => write!(out, "\n  and {more} more"),
        }
    }
}

impl std::error::Error for Unclear {}

/// Returns this process's command line with `flags` added. The API key is masked, because errors end up in logs.
pub(super) fn command_with(flags: &[Flag]) -> String {
    let mut arguments = std::env::args_os().map(|argument| argument.to_string_lossy().into_owned());
    let mut words = Vec::new();
    while let Some(argument) = arguments.next() {
        let is_key = argument.starts_with("--key=") || argument == "--key" && arguments.next().is_some();
        words.push(if is_key { "--key \"$PROFFER_KEY\"".to_owned() } else { quote(&argument) });
    }
    let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
    words.splice(end..end, flags.iter().map(Flag::to_string));
    words.join(" ")
}

/// Returns `text` as one word of a POSIX shell.
fn quote(text: &str) -> String {
    let is_safe = |letter: char| letter.is_alphanumeric() || "._-/:=,@+".contains(letter);
    if !text.is_empty() && !text.starts_with('=') && text.chars().all(is_safe) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
