//! The number that marks the data directory, backups and the peer protocol as readable by a build.

/// The number of the binary format. A build refuses data and peers that have another number.
///
/// Until 0.2.0 is released, raise it with every change of a stored or sent format (CONTRIBUTING.md). After that it stays:
/// a release reads the old encodings, and raises the [feature level](proffer_engine::level::Level) instead (docs/adr/0073).
pub const FORMAT: u8 = 83;

/// The instructions that an error gives for a data directory, a backup or a peer that has an older format.
pub(crate) const MIGRATION: &str = "The catalog, profiles and opt-outs move by export and import. \
    History, spent budgets, issued codes, tenants and API keys do not. \
    Run `proffer catalog export` and `proffer export profiles --history` with the older build. \
    Start the newer build on an empty directory, then run `proffer catalog apply --publish` and `proffer import`. \
    See docs/operations/install.md";
