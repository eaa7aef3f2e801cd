//! Backups of a whole cluster (docs/adr/0034): one consistent snapshot of all its groups, in one file, from which another cluster can start.
//!
//! `taking` runs on the node that was asked for the backup, `archive` is the file, `checking` verifies that its parts fit together, and
//! `restoring` makes a data directory of it. Each node's part is in `routing::consistent_snapshot`.

mod archive;
mod checking;
mod restoring;
mod taking;

pub use archive::ArchiveError;
pub use checking::{Contents, check};
pub use restoring::{Replayed, restore};
pub use taking::Backup;
