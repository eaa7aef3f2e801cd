//! The number that marks the data directory, backups and the peer protocol as readable by a release.

/// The number of the binary format. All releases have the same one: a release that changes an encoding still reads
/// the old one, and raises the [feature level](proffer_engine::level::Level) instead (docs/adr/0073).
pub(crate) const FORMAT: u8 = 39;

/// The instructions that an error gives for a data directory, a backup or a peer of a build from before 0.1.0.
pub(crate) const MIGRATION: &str = "run `proffer catalog export` and `proffer export profiles` with the older build. \
    Start the newer one empty, and run `proffer catalog apply --publish` and `proffer import`. Tenants, keys and counts do not move";
