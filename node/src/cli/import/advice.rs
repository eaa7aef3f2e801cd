//! Errors about ambiguous tables, which suggest the command line that would work.

use std::fmt;

/// Maximum number of questions printed for one file. The suggested command answers all of them.
const PRINTED_MAX: usize = 8;

/// An option with its value, if it takes one. It prints so that it can be pasted into a shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Flag(pub &'static str, pub Option<String>);

/// Returns an option for one column.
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
    /// The options for the first choice that the message names. Empty if the user must correct something.
    pub answer: Vec<Flag>,
}

/// The questions about one table.
#[derive(Debug, Default)]
pub(super) struct Unclear(pub Vec<Question>);

impl Unclear {
    /// Returns the options that answer all questions, if there are any. Each comes once, also if several files need it.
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

/// Returns the command line of this process with more options. A key is left out, because errors end up in logs.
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
