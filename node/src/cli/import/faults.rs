//! Collects and prints the errors in the imported lines.

use std::fmt;
use std::io::IsTerminal;

use proffer_engine::collections::SortDyn;

use crate::cli::import::source::input::FilePart;

/// Maximum number of errors printed for one part of an import. So refused profiles do not hide refused opt-outs.
const PRINTED_MAX: usize = 50;

pub(super) struct Faults {
    /// True for each invalid line, indexed by part and then by line number.
    is_bad: Vec<Vec<bool>>,
    /// The part index, line number and message of each error that is not printed yet.
    pending: Vec<(usize, usize, String)>,
    /// The number of errors that are no longer pending, for each part.
    counts: Vec<usize>,
    /// True if every bad line must be found and printed.
    pub is_exhaustive: bool,
    /// True if the node found more bad lines than it listed.
    pub has_more: bool,
}

impl Faults {
    pub fn new(parts: usize, is_exhaustive: bool) -> Faults {
        let counts = vec![0; parts];
        Faults { is_bad: vec![Vec::new(); parts], pending: Vec::new(), counts, is_exhaustive, has_more: false }
    }

    pub fn add(&mut self, part: usize, line: usize, message: String) {
        let flags = &mut self.is_bad[part];
        flags.resize(flags.len().max(line + 1), false);
        flags[line] = true;
        self.pending.push((part, line, message));
    }

    pub fn is_bad(&self, part: usize, line: usize) -> bool {
        self.is_bad[part].get(line) == Some(&true)
    }

    pub fn has_any(&self, part: usize) -> bool {
        !self.is_bad[part].is_empty()
    }

    /// Counts the bad lines.
    pub fn lines(&self) -> usize {
        self.is_bad.iter().flatten().filter(|is_bad| **is_bad).count()
    }

    /// Prints the new errors in the order of the file.
    pub fn print(&mut self, parts: &[FilePart]) {
        self.pending.sort_dyn_by_key(|(part, line, _)| (*part, *line));
        let erase_bar = if std::io::stderr().is_terminal() { "\r\x1b[K" } else { "" };
        for (part, line, message) in self.pending.drain(..) {
            self.counts[part] += 1;
            if self.is_exhaustive || self.counts[part] <= PRINTED_MAX {
                let FilePart { source, kind, .. } = &parts[part];
                let has_kinds = parts.iter().filter(|other| std::ptr::eq(other.source, *source)).count() > 1;
                let kind = if has_kinds { format!("{kind}/") } else { String::new() };
                eprintln!("{erase_bar}{source}:{kind}{line}: {message}");
            }
        }
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at_least = if self.has_more { "at least " } else { "" };
        let count: usize = self.counts.iter().sum();
        write!(out, "{at_least}{count} {}", if count == 1 { "error" } else { "errors" })?;

        let shown: usize = self.counts.iter().map(|count| PRINTED_MAX.min(*count)).sum();
        if shown < count {
            write!(out, ", of which {shown} are shown")?;
        }
        Ok(())
    }
}
