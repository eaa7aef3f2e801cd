//! The one number that versions the data directory, backups and the peer protocol.

/// The format that this build stores and sends. Raise it when bytes change, or when a log entry gets another meaning.
pub(crate) const FORMAT: u8 = 16;

/// The remedy for data, a backup or a peer of another format.
pub(crate) const MIGRATION: &str = "run `proffer catalog export` with the older build. Start the newer one empty, run \
    `proffer catalog apply --publish`, and `proffer import` your own files of profiles, rows and opt-outs. \
    Tenants, keys, settings, opt-outs from /respond, histories and counts do not move";
