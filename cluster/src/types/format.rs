//! The one number that versions the data directory, backups and the peer protocol.

/// The version number of the binary format that this build stores and sends. Raise it when the encoding changes, or
/// when a log entry changes its meaning.
pub(crate) const FORMAT: u8 = 34;

/// The migration instructions that an error message gives when a data directory, a backup or a peer has a different
/// [`FORMAT`] number than this build.
pub(crate) const MIGRATION: &str = "run `proffer catalog export` and `proffer export opt-outs` with the older build. \
    Start the newer one empty, run `proffer catalog apply --publish`, and `proffer import` the opt-outs and your own files of profiles and rows. \
    Tenants, keys, settings, histories and counts do not move";
