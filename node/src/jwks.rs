//! The keys of an identity provider, in a file: read when the node starts, and again whenever it changes (docs/adr/0036).

use std::path::PathBuf;

use anyhow::{Context, anyhow};
use proffer_api::auth::jwt::Issuer;

/// An identity provider whose tokens are accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Jwks {
    /// File with the provider's keys, as a JSON Web Key Set.
    pub file: PathBuf,
    /// The provider's issuer name.
    pub issuer: String,
    /// The audience that tokens must name.
    pub audience: String,
}

impl Jwks {
    /// Reads the provider's keys.
    ///
    /// # Errors
    /// When the file has no key that can verify a token.
    pub fn read(&self) -> anyhow::Result<Issuer> {
        let file = self.file.display();
        let keys = std::fs::read(&self.file).with_context(|| format!("cannot read {file}"))?;
        Issuer::read(&keys, &self.issuer, &self.audience).map_err(|why| anyhow!("{file} has {why}"))
    }
}
