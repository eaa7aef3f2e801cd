//! Tokens of an identity provider (docs/adr/0036). A caller that presents a token signed by the provider is authenticated as the token's subject.

use std::collections::BTreeMap;

use axum::http::{HeaderMap, header};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, JwkSet, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode, decode_header};
use proffer_cluster::catalog::keyring::Identity;
use proffer_engine::catalog::{Actor, Role};
use proffer_engine::keys::TenantId;
use proffer_engine::time::{SECOND_MS, Timestamp};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::limits::{JWT_LEEWAY_SECONDS, JWT_SECONDS_MAX, NAME_BYTES_MAX};
use crate::problem::Problem;

/// An identity provider whose JWTs the node accepts, with its public keys and the expected audience.
#[derive(Debug)]
pub struct Issuer {
    /// The issuer's public keys by id, each with its validation rules. The key sets the algorithm, never the token.
    keys: BTreeMap<String, (DecodingKey, Validation)>,
    mapping: ClaimMapping,
}

/// The claim that has a caller's roles by default.
pub const ROLES_CLAIM: &str = "proffer_roles";

/// The way in which a token's claims become a name, a tenant and roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimMapping {
    /// The claim with a name for people to read. It only labels the subject, who stays the caller's identity.
    pub name_claim: Option<String>,
    /// The claim that has the caller's roles or groups. A dot reaches into an object, as in `realm_access.roles`.
    pub roles_claim: String,
    /// The role that each value of that claim grants. If this is empty, the values must be Proffer's roles.
    pub roles: Vec<(String, Role)>,
    /// The tenant of all callers. `None` reads it from the claim `proffer_tenant`.
    pub tenant: Option<String>,
    /// If the tokens are ID tokens, the client that they must have been issued to (OpenID Connect Core, 3.1.3.7).
    pub client: Option<String>,
}

impl Default for ClaimMapping {
    fn default() -> Self {
        ClaimMapping {
            name_claim: None,
            roles_claim: ROLES_CLAIM.to_owned(),
            roles: Vec::new(),
            tenant: None,
            client: None,
        }
    }
}

/// The JWT claims that Proffer reads.
#[derive(Debug, Deserialize)]
struct Claims {
    sub: String,
    exp: f64,
    iat: f64,
    nbf: Option<f64>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

impl Issuer {
    /// Creates an issuer from its name (`iss`) and its JSON Web Key Set. It accepts only tokens for `audience`.
    ///
    /// # Errors
    /// A message if the key set cannot verify any token.
    pub fn read(keys: &[u8], name: &str, audience: &str, mapping: ClaimMapping) -> Result<Self, String> {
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
        Ok(Issuer { keys: known, mapping })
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
            Ok(read) => read.claims.identity(&self.mapping, now),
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
    fn identity(&self, mapping: &ClaimMapping, now: Timestamp) -> Result<Identity, Problem> {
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
        if mapping.client.as_ref().zip(self.get("azp")).is_some_and(|(client, party)| party != client) {
            return refused("the token was issued to another client (azp)");
        }
        let tenant = match (mapping.tenant.as_deref(), self.get("proffer_tenant").and_then(Value::as_str)) {
            (Some(fixed), Some(claimed)) if fixed != claimed => {
                return refused("the token names another tenant than --jwt-tenant");
            }
            (Some(tenant), _) | (None, Some(tenant)) => tenant,
            (None, None) => return refused("the token names no tenant (proffer_tenant)"),
        };
        let label = mapping.name_claim.as_ref().and_then(|claim| self.get(claim)?.as_str());
        let name = Actor::name_of_token(&self.sub, label);
        let roles = self.roles(mapping).map_err(Problem::Unauthenticated)?;
        let until = Timestamp((until * SECOND_MS as f64) as i64);
        Ok(Identity { tenant: TenantId::new(tenant), key: None, name, roles, until })
    }

    /// Returns the claim with this name, or else the member that its dots lead to. Namespaced claims are URLs, with dots.
    fn get(&self, name: &str) -> Option<&Value> {
        self.others.get(name).or_else(|| {
            let mut parts = name.split('.');
            let outer = self.others.get(parts.next()?)?;
            parts.try_fold(outer, |value, part| value.get(part))
        })
    }

    /// Returns the caller's roles, or the reason why the caller has none.
    fn roles(&self, mapping: &ClaimMapping) -> Result<Vec<Role>, &'static str> {
        let values = match self.get(&mapping.roles_claim) {
            Some(Value::Array(values)) => values.as_slice(),
            Some(value) => std::slice::from_ref(value),
            // Microsoft Entra ID leaves the groups out beyond 200, and names a place to fetch them instead.
            None if self.others.contains_key("_claim_names") => {
                return Err("the token has too many groups to list them: map app roles instead");
            }
            None => &[],
        };
        let (mut roles, none): (Vec<Role>, _) = if mapping.roles.is_empty() {
            let parsed: Option<_> = values.iter().map(|value| Role::parse(value.as_str()?)).collect();
            (
                parsed.ok_or("the token names a role (proffer_roles) that is none")?,
                "the token names no role (proffer_roles)",
            )
        } else {
            let granted = mapping.roles.iter().filter(|(group, _)| values.iter().any(|value| value == group));
            (
                granted.map(|(_, role)| *role).collect(),
                "the token has no group or app role that --jwt-role maps to a role",
            )
        };
        roles.sort_by_key(|role| role.as_str());
        roles.dedup();
        if roles.is_empty() { Err(none) } else { Ok(roles) }
    }
}

/// Returns the bearer token of the `Authorization` header.
pub fn shown(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}
