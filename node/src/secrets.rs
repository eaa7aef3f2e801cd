//! Files and directories that only their owner should read.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::Context;

/// Warns if every local user has access to `path`. Group access is allowed, because containers mount secrets that way.
pub(crate) fn warn_if_public(path: &Path) {
    if path.metadata().is_ok_and(|metadata| metadata.permissions().mode() & 0o007 != 0) {
        tracing::warn!("every local user has access to {0}: run `chmod go= {0}`", path.display());
    }
}

/// Reads an API key from a file.
pub(crate) fn read_key(file: &Path) -> anyhow::Result<String> {
    warn_if_public(file);
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    Ok(text.trim().to_owned())
}
