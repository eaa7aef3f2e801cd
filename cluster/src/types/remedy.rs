//! Remedies for messages that pass through several layers, so that the joined text has one remedy that fits.

use std::fmt::Display;

/// The remedy for damaged files, for code that does not know whether other nodes have the data.
pub(crate) const REPLACE_OR_RESTORE: &str = "if other nodes have the data, start this node on an empty data directory \
    with --join or --nodes, and otherwise restore a backup with `proffer backup restore`";

/// The remedy for damaged files whose data other nodes have.
pub(crate) const REPLACE: &str =
    "other nodes have the data, so start this node on an empty data directory with --join or --nodes";

/// The remedy for damaged files of a group's only voter.
pub(crate) const RESTORE: &str =
    "no other node can rebuild the data, so restore a backup into an empty directory with `proffer backup restore`";

/// The remedy for damaged files that the node replaces by itself.
pub(crate) const CHECK_DISK: &str = "check this node's disk for errors";

/// The remedy for a failure without a known cause.
pub(crate) const REPORT_IF_REPEATED: &str = "if this repeats, report it as a bug with the node's log";

/// Appends `remedy` to a message that has none. By convention, a remedy follows a semicolon.
pub(crate) fn or_default(message: &dyn Display, remedy: &str) -> String {
    let message = message.to_string();
    if message.contains("; ") { message } else { format!("{message}; {remedy}") }
}

/// Like [`or_default`], but `remedy` also replaces [`REPLACE_OR_RESTORE`]. Other remedies stay, such as a full disk's.
pub(crate) fn for_damage(message: &dyn Display, remedy: &str) -> String {
    or_default(message, remedy).replace(REPLACE_OR_RESTORE, remedy)
}

/// Returns a message without its remedy, for a caller that retries by itself or has a better remedy.
pub(crate) fn cause_of(message: &dyn Display) -> String {
    message.to_string().split("; ").next().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_keeps_its_most_specific_remedy() {
        assert_eq!(for_damage(&"corrupt", "wait"), "corrupt; wait");
        assert_eq!(for_damage(&format!("corrupt; {REPLACE_OR_RESTORE}"), "wait"), "corrupt; wait");
        assert_eq!(for_damage(&"full; free space", "wait"), "full; free space");
        assert_eq!(cause_of(&"full; free space"), "full");
    }
}
