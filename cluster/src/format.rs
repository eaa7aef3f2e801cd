//! The one number that versions the data directory and the peer protocol.

/// The format that this build stores and sends. Raise it when bytes change, or when a log entry gets another meaning.
pub(crate) const FORMAT: u8 = 5;

/// The remedy for data or a peer of another format. Reword it when a new format cannot read older backups.
pub(crate) const MIGRATION: &str = "run `proffer backup create` with the older build and `proffer backup restore` \
    with the newer one. Or start empty, with only the catalogue (`proffer catalog export`, then `apply`) and your own \
    files of profiles (`proffer import`)";
