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
        let set: JwkSet = serde_json::from_slice(keys).map_err(|error| {
            format!("the file is not a valid JSON Web Key Set: {error}; download the set from your identity provider")
        })?;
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
            let read = DecodingKey::from_jwk(&key).map_err(|error| {
                format!("the key {id:?} is invalid: {error}; download the key set from your identity provider again")
            })?;
            if known.insert(id.clone(), (read, validation)).is_some() {
                return Err(format!("two keys have the id {id:?}; remove one of them"));
            }
        }
        if known.is_empty() {
            return Err("no key has an id (kid) and signs with RS256, ES256 or EdDSA; add such a key from your \
                identity provider"
                .to_owned());
        }
        Ok(Issuer { keys: known, mapping })
    }

    /// Returns the identity that `token` names, if the token is valid at `now` in cluster time. Does not check that the
    /// tenant exists.
    ///
    /// # Errors
    /// The reason why the token is not valid.
    pub fn identity(&self, token: &str, now: Timestamp) -> Result<Identity, Problem> {
        let unreadable = "the bearer token must be a JWT that is signed with RS256, ES256 or EdDSA";
        let header = decode_header(token).map_err(|_| Problem::Unauthenticated(unreadable))?;
        let id = header.kid.ok_or(Problem::Unauthenticated(
            "the token has no key id (kid); configure your identity provider to send one",
        ))?;
        let (key, validation) = self.keys.get(&id).ok_or(Problem::Unauthenticated(
            "the token's key id (kid) is unknown; get a new token, and if that fails too, ask an operator to update \
             the node's --jwks file from the identity provider",
        ))?;
        match decode::<Claims>(token, key, validation) {
            Ok(read) => read.claims.identity(&self.mapping, now),
            Err(error) => Err(Problem::Unauthenticated(rejection_reason(error.kind()))),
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
    let algorithm_matches = key.common.key_algorithm.is_none_or(|named| named == algorithm.into());
    (signs && algorithm_matches).then_some(algorithm)
}

fn rejection_reason(error: &ErrorKind) -> &'static str {
    match error {
        ErrorKind::InvalidAlgorithm => {
            "the token's algorithm (alg) does not match its signing key; get a new token from your identity provider"
        }
        ErrorKind::InvalidSignature => "the token's signature is invalid; get a new token from your identity provider",
        ErrorKind::InvalidIssuer => {
            "the token's issuer (iss) does not match the node's --jwt-issuer; get a token from that issuer"
        }
        ErrorKind::InvalidAudience => {
            "the token's audience (aud) does not match the node's --jwt-audience; get a token for that audience"
        }
        _ => "the token is malformed or lacks a claim; it must have iss, aud, sub, iat and exp (RFC 7519)",
    }
}

impl Claims {
    fn identity(&self, mapping: &ClaimMapping, now: Timestamp) -> Result<Identity, Problem> {
        let refused = |why| Err(Problem::Unauthenticated(why));

        let now = now.0 as f64 / SECOND_MS as f64;
        let until = self.exp + JWT_LEEWAY_SECONDS;
        if now >= until {
            return refused("the token has expired; sign in again, or get a new token");
        }
        if now < self.nbf.unwrap_or(self.iat).max(self.iat) - JWT_LEEWAY_SECONDS {
            return refused(
                "the token is not valid yet: its nbf or iat is in the future; check the clocks of the identity \
                 provider and the nodes",
            );
        }
        if self.exp - self.iat > JWT_SECONDS_MAX {
            return refused(
                "the token is valid for more than 24 hours; shorten the token lifetime at your identity provider",
            );
        }

        if self.sub.is_empty() || self.sub.len() > NAME_BYTES_MAX {
            return refused(
                "the token's subject (sub) must be 1 to 256 bytes long; \
                 configure your identity provider to send such a subject",
            );
        }
        if mapping.client.as_ref().zip(self.get("azp")).is_some_and(|(client, party)| party != client) {
            return refused("the token was issued to a different client (azp); get a token for Proffer's client id");
        }

        let tenant = match (mapping.tenant.as_deref(), self.get("proffer_tenant").and_then(Value::as_str)) {
            (Some(fixed), Some(claimed)) if fixed != claimed => {
                return refused(
                    "the token's claim proffer_tenant does not match the node's --jwt-tenant; correct or remove the \
                     claim",
                );
            }
            (Some(tenant), _) | (None, Some(tenant)) => tenant,
            (None, None) => {
                return refused(
                    "the token has no tenant; add the claim proffer_tenant, or start the node with --jwt-tenant",
                );
            }
        };

        let label = mapping.name_claim.as_ref().and_then(|claim| self.get(claim)?.as_str());
        let name = Actor::name_of_token(&self.sub, label);
        let roles = self.roles(mapping).map_err(Problem::Unauthenticated)?;
        let until = Timestamp((until * SECOND_MS as f64) as i64);
        Ok(Identity { tenant: TenantId::new(tenant), key: None, name, roles, until })
    }

    /// Returns the claim with this name, or else the field that its dots lead to. Namespaced claims are URLs, with dots.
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
                return Err(
                    "the token omits the user's groups, because there are too many groups; map app roles with \
                     --jwt-role instead",
                );
            }
            None => &[],
        };

        let (mut roles, empty_message): (Vec<Role>, _) = if mapping.roles.is_empty() {
            let parsed: Option<_> = values.iter().map(|value| Role::parse(value.as_str()?)).collect();
            (
                parsed.ok_or(
                    "the token has an unknown role in its roles claim (proffer_roles by default); valid roles are \
                     channel, viewer, editor, admin, operator, monitor, customer-reader, drafter and approver",
                )?,
                "the token has no role in its roles claim (proffer_roles by default); assign the user a role at your \
                 identity provider",
            )
        } else {
            let granted = mapping.roles.iter().filter(|(group, _)| values.iter().any(|value| value == group));
            (
                granted.map(|(_, role)| *role).collect(),
                "the token has no group or app role that --jwt-role maps to a role; ask an administrator to add the \
                 user to a mapped group, and then sign in again or request a new token",
            )
        };

        roles.sort_by_key(|role| role.as_str());
        roles.dedup();
        if roles.is_empty() { Err(empty_message) } else { Ok(roles) }
    }
}

/// Returns the bearer token of the `Authorization` header.
pub fn shown(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}
