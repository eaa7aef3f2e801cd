//! Backups of a whole cluster (docs/adr/0034): one cut through all its groups, in one file, out of which another cluster can begin.
//!
//! Map: `taking` is the node that was asked for one, `cuts` what each node keeps for it; `archive` is the file, `checking` whether its parts fit
//! together; `restoring` makes a data directory of it.

mod archive;
mod checking;
mod cuts;
mod restoring;
mod taking;

pub use archive::ArchiveError;
pub use checking::{Contents, check};
pub(crate) use cuts::{Cuts, ToBackup};
pub use restoring::{ErasureList, restore};
pub use taking::Backup;
