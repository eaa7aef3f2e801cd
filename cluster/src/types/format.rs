//! The one number that versions the data directory, backups and the peer protocol.

/// The format that this build stores and sends. Raise it when bytes change, or when a log entry gets another meaning.
pub(crate) const FORMAT: u8 = 20;

/// The remedy for data, a backup or a peer of another format.
pub(crate) const MIGRATION: &str = "run `proffer catalog export` and `proffer export opt-outs` with the older build. \
    Start the newer one empty, run `proffer catalog apply --publish`, and `proffer import` the opt-outs and your own files of profiles and rows. \
    Tenants, keys, settings, histories and counts do not move";
