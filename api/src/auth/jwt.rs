//! Tokens of an identity provider (docs/adr/0036). A caller that presents a token signed by the provider is authenticated as the token's subject.

use std::collections::BTreeMap;

use axum::http::{HeaderMap, header};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, JwkSet, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode, decode_header};
use proffer_cluster::catalog::keyring::Identity;
use proffer_engine::catalog::Role;
use proffer_engine::keys::TenantId;
use proffer_engine::time::{SECOND_MS, Timestamp};
use serde::Deserialize;

use crate::limits::{JWT_LEEWAY_SECONDS, JWT_SECONDS_MAX, NAME_BYTES_MAX};
use crate::problem::Problem;

/// An identity provider whose JWTs the node accepts, with its public keys and the expected audience.
#[derive(Debug)]
pub struct Issuer {
    /// The issuer's public keys by id, each with its validation rules. The key sets the algorithm, never the token.
    keys: BTreeMap<String, (DecodingKey, Validation)>,
}

/// The JWT claims that Proffer reads.
#[derive(Debug, Deserialize)]
struct Claims {
    sub: String,
    exp: f64,
    iat: f64,
    nbf: Option<f64>,
    proffer_tenant: Option<String>,
    #[serde(default)]
    proffer_roles: Vec<String>,
}

impl Issuer {
    /// Creates an issuer from its name (`iss`) and its JSON Web Key Set. It accepts only tokens for `audience`.
    ///
    /// # Errors
    /// A message if the key set cannot verify any token.
    pub fn read(keys: &[u8], name: &str, audience: &str) -> Result<Self, String> {
        let set: JwkSet = serde_json::from_slice(keys).map_err(|error| format!("no JSON Web Key Set: {error}"))?;
        let mut known = BTreeMap::new();
        for key in set.keys {
            // A provider has other keys too: those that encrypt, and such as came up later.
            let (Some(id), Some(algorithm)) = (&key.common.key_id, algorithm(&key)) else { continue };
            let mut validation = Validation::new(algorithm);
            validation.set_issuer(&[name]);
            validation.set_audience(&[audience]);
            validation.set_required_spec_claims(&["iss", "aud"]);
            // `Claims::identity` does that, by the cluster's time.
            validation.validate_exp = false;
            let read = DecodingKey::from_jwk(&key).map_err(|error| format!("key {id:?}: {error}"))?;
            if known.insert(id.clone(), (read, validation)).is_some() {
                return Err(format!("two keys have the id {id:?}"));
            }
        }
        if known.is_empty() {
            return Err("no key that has an id (kid) and signs with RS256, ES256 or EdDSA".to_owned());
        }
        Ok(Issuer { keys: known })
    }

    /// Returns the identity that `token` names, if the token is valid at `now` in cluster time. Does not check that the
    /// tenant exists.
    ///
    /// # Errors
    /// The reason why the token is not valid.
    pub fn identity(&self, token: &str, now: Timestamp) -> Result<Identity, Problem> {
        let unreadable = "the token is none that is signed with RS256, ES256 or EdDSA";
        let header = decode_header(token).map_err(|_| Problem::Unauthenticated(unreadable))?;
        let key = header.kid.and_then(|id| self.keys.get(&id));
        let (key, validation) =
            key.ok_or(Problem::Unauthenticated("the token names no key (kid) that is known here"))?;
        match decode::<Claims>(token, key, validation) {
            Ok(read) => read.claims.identity(now),
            Err(error) => Err(Problem::Unauthenticated(why(error.kind()))),
        }
    }
}

/// Returns the signature algorithm of this key; `None` if the key is not used to verify tokens.
fn algorithm(key: &Jwk) -> Option<Algorithm> {
    let algorithm = match &key.algorithm {
        AlgorithmParameters::RSA(_) => Algorithm::RS256,
        AlgorithmParameters::EllipticCurve(of) if of.curve == EllipticCurve::P256 => Algorithm::ES256,
        AlgorithmParameters::OctetKeyPair(of) if of.curve == EllipticCurve::Ed25519 => Algorithm::EdDSA,
        _ => return None,
    };
    let signs = key.common.public_key_use.as_ref().is_none_or(|what| *what == PublicKeyUse::Signature);
    let is_so = key.common.key_algorithm.is_none_or(|named| named == algorithm.into());
    (signs && is_so).then_some(algorithm)
}

fn why(error: &ErrorKind) -> &'static str {
    match error {
        ErrorKind::InvalidAlgorithm => "the token is signed with another algorithm than its key is for",
        ErrorKind::InvalidSignature => "the token was not signed with the key that it names",
        ErrorKind::InvalidIssuer => "the token is of another issuer (iss)",
        ErrorKind::InvalidAudience => "the token is for another audience (aud)",
        _ => "the token must have iss, aud, sub, iat and exp, as RFC 7519 describes them",
    }
}

impl Claims {
    fn identity(self, now: Timestamp) -> Result<Identity, Problem> {
        let refused = |why| Err(Problem::Unauthenticated(why));
        let now = now.0 as f64 / SECOND_MS as f64;
        let until = self.exp + JWT_LEEWAY_SECONDS;
        if now >= until {
            return refused("the token has expired");
        }
        if now < self.nbf.unwrap_or(self.iat).max(self.iat) - JWT_LEEWAY_SECONDS {
            return refused("the token is not valid yet");
        }
        if self.exp - self.iat > JWT_SECONDS_MAX {
            return refused("the token lives for more than 24 hours, and could not be taken back for so long");
        }
        if self.sub.is_empty() || self.sub.len() > NAME_BYTES_MAX {
            return refused("the token names nobody (sub), or somebody by more than 256 bytes");
        }
        let Some(tenant) = self.proffer_tenant else { return refused("the token names no tenant (proffer_tenant)") };
        let roles: Option<Vec<Role>> = self.proffer_roles.iter().map(|role| Role::parse(role)).collect();
        let roles = match roles {
            None => return refused("the token names a role (proffer_roles) that is none"),
            Some(roles) if roles.is_empty() => return refused("the token names no role (proffer_roles)"),
            Some(roles) => roles,
        };
        let until = Timestamp((until * SECOND_MS as f64) as i64);
        Ok(Identity { tenant: TenantId::new(tenant), key: None, name: format!("jwt:{}", self.sub), roles, until })
    }
}

/// Returns the bearer token of the `Authorization` header.
pub fn shown(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}
