//! A token of the identity provider authenticates its subject, and no forgery does.

use std::num::NonZeroU32;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::{Jwk, JwkSet};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, encode};
use proffer_api::admission::rates::{Rates, Throttle};
use proffer_api::auth::access::Access;
use proffer_api::auth::jwt::{ClaimMapping, Issuer};
use proffer_api::server::routes::routes;
use proffer_cluster::catalog::keyring::Identity;
use proffer_cluster::ports::clock::Clock;
use proffer_cluster::ports::testing::ManualClock;
use proffer_engine::catalog::{Actor, Role};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, PKCS_RSA_SHA256, SignatureAlgorithm};
use serde_json::{Value, json};

use crate::node::{NOON, Node, Reply, key_of};

const NAME: &str = "https://login.example.com";
const AUDIENCE: &str = "proffer";
const HOUR: i64 = 3_600;

/// All providers share one RSA key, because it is slow to generate. Their other keys differ.
static RSA_KEY: LazyLock<KeyPair> = LazyLock::new(|| KeyPair::generate_for(&PKCS_RSA_SHA256).unwrap());

/// An identity provider with a key for each algorithm that is taken, called like it.
pub struct Provider(Vec<(Algorithm, EncodingKey, Jwk)>);

impl Provider {
    pub fn new() -> Provider {
        type Kind = (Algorithm, &'static SignatureAlgorithm, fn(&[u8]) -> EncodingKey, fn(&[u8]) -> DecodingKey);
        // An RSA key is wanted without the 26 bytes that PKCS #8 puts before it.
        let kinds: [Kind; 3] = [
            (
                Algorithm::RS256,
                &PKCS_RSA_SHA256,
                |der| EncodingKey::from_rsa_der(&der[26..]),
                DecodingKey::from_rsa_der,
            ),
            (Algorithm::ES256, &PKCS_ECDSA_P256_SHA256, EncodingKey::from_ec_der, DecodingKey::from_ec_der),
            (Algorithm::EdDSA, &PKCS_ED25519, EncodingKey::from_ed_der, DecodingKey::from_ed_der),
        ];
        let keys = kinds.into_iter().map(|(algorithm, kind, private, public)| {
            let pair = if algorithm == Algorithm::RS256 { &*RSA_KEY } else { &KeyPair::generate_for(kind).unwrap() };
            let mut shown = Jwk::from_decoding_key(&public(pair.public_key_raw()), Some(algorithm)).unwrap();
            shown.common.key_id = Some(format!("{algorithm:?}"));
            (algorithm, private(&pair.serialize_der()), shown)
        });
        Provider(keys.collect())
    }

    /// Its keys as it publishes them.
    fn set(&self) -> Value {
        let keys = self.0.iter().map(|(_, _, shown)| shown.clone()).collect();
        serde_json::to_value(JwkSet { keys }).unwrap()
    }

    pub fn issuer(&self) -> Arc<ArcSwap<Issuer>> {
        Arc::new(ArcSwap::from_pointee(
            Issuer::read(self.set().to_string().as_bytes(), NAME, AUDIENCE, ClaimMapping::default()).unwrap(),
        ))
    }

    /// Signs a token with this header, whichever key that names.
    fn sign(&self, with: Algorithm, header: &Header, claims: &Value) -> String {
        let (_, key, _) = self.0.iter().find(|(algorithm, ..)| *algorithm == with).unwrap();
        encode(header, claims, key).unwrap()
    }

    /// A good token, but for these claims.
    pub fn token(&self, but: &Value) -> String {
        self.sign(Algorithm::EdDSA, &header(Algorithm::EdDSA, "EdDSA"), &claims(but))
    }
}

fn header(algorithm: Algorithm, key: &str) -> Header {
    Header { kid: Some(key.to_owned()), ..Header::new(algorithm) }
}

/// Returns a token's claims with these members replaced; null removes one.
fn claims(but: &Value) -> Value {
    let now = NOON.0 / 1_000;
    let mut claims = json!({"iss": NAME, "aud": AUDIENCE, "sub": "ann", "iat": now, "exp": now + HOUR,
        "proffer_tenant": "default", "proffer_roles": ["editor"]});
    for (name, value) in but.as_object().unwrap() {
        claims[name] = value.clone();
    }
    claims.as_object_mut().unwrap().retain(|_, value| !value.is_null());
    claims
}

async fn call(node: &Node, headers: &[(&str, &str)], method: &str, path: &str, body: &str) -> Reply {
    let request = Request::builder().method(method).uri(path).header("Content-Type", "application/json");
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    node.send(request.body(Body::from(body.to_owned())).unwrap()).await
}

pub async fn call_with(node: &Node, token: &str, method: &str, path: &str, body: &str) -> Reply {
    call(node, &[("Authorization", &format!("Bearer {token}"))], method, path, body).await
}

#[tokio::test(start_paused = true)]
async fn a_token_is_checked_as_its_key_wants_and_refused_in_words() {
    let provider = Provider::new();
    let node = Node::start().await.taking(provider.issuer());
    let now = NOON.0 / 1_000;
    let good = claims(&json!({}));
    let asked = async |token: &str| {
        let reply = call_with(&node, token, "GET", "/api/v1/offers", "").await;
        (reply.status, reply.json()["detail"].to_string())
    };
    for algorithm in [Algorithm::RS256, Algorithm::ES256, Algorithm::EdDSA] {
        let token = provider.sign(algorithm, &header(algorithm, &format!("{algorithm:?}")), &good);
        assert_eq!(asked(&token).await.0, StatusCode::OK, "{algorithm:?}");
    }
    for fine in [json!({"exp": now - 29, "iat": now - HOUR}), json!({"nbf": now + 29}), json!({"aud": ["x", AUDIENCE]})]
    {
        assert_eq!(asked(&provider.token(&fine)).await.0, StatusCode::OK, "{fine}");
    }

    let part = |json: Value| URL_SAFE_NO_PAD.encode(json.to_string());
    let unsigned = format!("{}.{}.", part(json!({"alg": "none", "kid": "EdDSA"})), part(good.clone()));
    let public = URL_SAFE_NO_PAD.decode(provider.set()["keys"][2]["x"].as_str().unwrap()).unwrap();
    let public = EncodingKey::from_secret(&public).unwrap();
    let of_others = Provider::new().token(&json!({}));
    let whole = provider.token(&json!({}));
    for (token, why) in [
        (unsigned, "must be a JWT that is signed"),
        (encode(&header(Algorithm::HS256, "EdDSA"), &good, &public).unwrap(), "(alg) does not match"),
        (provider.sign(Algorithm::RS256, &header(Algorithm::PS256, "RS256"), &good), "(alg) does not match"),
        (provider.sign(Algorithm::RS256, &header(Algorithm::RS256, "ES256"), &good), "(alg) does not match"),
        (provider.sign(Algorithm::EdDSA, &header(Algorithm::EdDSA, "old"), &good), "(kid) is unknown"),
        (provider.sign(Algorithm::EdDSA, &Header::new(Algorithm::EdDSA), &good), "has no key id (kid)"),
        (of_others, "signature is invalid"),
        (whole[..whole.len() - 6].to_owned(), "signature is invalid"),
        ("word".to_owned(), "must be a JWT that is signed"),
        (provider.token(&json!({"exp": now - 30, "iat": now - HOUR})), "has expired"),
        (provider.token(&json!({"exp": null})), "must have"),
        (provider.token(&json!({"nbf": now + 31})), "not valid yet"),
        (provider.token(&json!({"iat": now + 31})), "not valid yet"),
        (provider.token(&json!({"exp": now + 24 * HOUR + 1})), "more than 24 hours"),
        (provider.token(&json!({"aud": "shop"})), "(aud) does not match"),
        (provider.token(&json!({"aud": null})), "must have"),
        (provider.token(&json!({"iss": "https://login.example.org"})), "(iss) does not match"),
        (provider.token(&json!({"sub": ""})), "(sub) must be"),
        (provider.token(&json!({"proffer_tenant": null})), "has no tenant"),
        (provider.token(&json!({"proffer_tenant": "nobodys"})), "tenant does not exist"),
        (provider.token(&json!({"proffer_roles": null})), "has no role"),
        (provider.token(&json!({"proffer_roles": ["editor", "king"]})), "unknown role"),
    ] {
        let (status, told) = asked(&token).await;
        assert!(status == StatusCode::UNAUTHORIZED && told.contains(why), "{why}: {status} {told}");
    }

    let (_, detail) = asked(&provider.token(&json!({"proffer_roles": ["king"]}))).await;
    assert!(Role::ALL.iter().all(|role| detail.contains(role.as_str())), "every valid role is listed: {detail}");
}

#[tokio::test(start_paused = true)]
async fn roles_of_a_token_may_what_those_of_a_key_may() {
    let provider = Provider::new();
    let node = Node::start().await.taking(provider.issuer());
    let tokens: Vec<_> =
        Role::ALL.iter().map(|role| provider.token(&json!({"proffer_roles": [role.as_str()]}))).collect();
    let mut let_in = 0;
    let mut refused = 0;
    for route in routes().iter().filter(|route| route.access != Access::Open) {
        let path = route.path.replace(['{', '}'], "");
        for (role, token) in Role::ALL.iter().zip(&tokens) {
            let by_token = call_with(&node, token, route.method, &path, "{}").await.status;
            let by_key = node.call_as(*role, route.method, &path, "{}").await.status;
            let [by_token, by_key] = [by_token, by_key].map(|status| status == StatusCode::FORBIDDEN);
            assert_eq!(by_token, by_key, "{role:?} {} {path}", route.method);
            *if by_token { &mut refused } else { &mut let_in } += 1;
        }
    }
    assert!(let_in > 100 && refused > 100, "{let_in} {refused}");
}

#[tokio::test(start_paused = true)]
async fn a_caller_shows_one_thing_and_stays_in_one_tenant() {
    let provider = Provider::new();
    let token = format!("bearer {}", provider.token(&json!({})));
    let key = key_of(Role::Editor);
    let by_token = ("Authorization", token.as_str());
    let by_key = ("X-API-Key", key.as_str());
    let without = Node::start().await;
    let ask = async |node: &Node, headers: &[(&str, &str)]| call(node, headers, "GET", "/api/v1/offers", "").await;
    assert_eq!(ask(&without, &[by_token]).await.status, StatusCode::UNAUTHORIZED, "nobody's tokens are taken");
    assert_eq!(ask(&without, &[by_token, by_key]).await.status, StatusCode::OK, "the header is not read");
    let node = without.taking(provider.issuer());
    assert_eq!(ask(&node, &[by_token]).await.status, StatusCode::OK);
    assert_eq!(ask(&node, &[by_key, ("Authorization", "Basic YTpi")]).await.status, StatusCode::OK);
    let both = ask(&node, &[by_token, by_key]).await;
    assert_eq!((both.status, both.pointers()), (StatusCode::BAD_REQUEST, vec!["/headers/Authorization".to_owned()]));
    assert_eq!(ask(&node, &[by_token, ("X-Tenant-Id", "default")]).await.status, StatusCode::OK);
    assert_eq!(ask(&node, &[by_token, ("X-Tenant-Id", "other")]).await.status, StatusCode::FORBIDDEN);
}

#[tokio::test(start_paused = true)]
async fn without_a_catalog_lease_no_token_lets_in() {
    let provider = Provider::new();
    let node = Node::start().await.taking(provider.issuer());
    node.stop().await;
    node.clock.advance(Duration::from_secs(10));
    let refused = call_with(&node, &provider.token(&json!({})), "GET", "/api/v1/offers", "").await;
    assert_eq!(refused.status, StatusCode::SERVICE_UNAVAILABLE, "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn the_audit_trail_names_who_showed_a_token() {
    let provider = Provider::new();
    let node = Node::start().await.taking(provider.issuer());
    let made = call_with(&node, &provider.token(&json!({})), "POST", "/api/v1/offers", r#"{"name": "Card"}"#).await;
    assert_eq!(made.status, StatusCode::CREATED, "{made:?}");
    let trail = node.ok("GET", "/api/v1/audit", "").await;
    let last = trail["items"].as_array().unwrap().last().unwrap();
    assert_eq!((&last["actor"], &last["keyId"], &last["id"]), (&json!("jwt:ann"), &Value::Null, &made.json()["id"]));
}

#[test]
fn calls_count_for_whom_a_token_names_however_often_it_is_renewed() {
    let provider = Provider::new();
    let clock: Arc<dyn Clock> = Arc::new(ManualClock::new(NOON));
    let rates = Rates { by_address: None, by_key: NonZeroU32::new(2) };
    let throttle = Throttle::new(rates, &clock, Some(provider.issuer()));
    let asked = |token: &str| {
        let request = Request::builder().uri("/api/v1/offers").header("Authorization", format!("Bearer {token}"));
        throttle.count(&request.body(Body::empty()).unwrap()).refused.is_none()
    };
    let now = NOON.0 / 1_000;
    for stale in [json!({"exp": now - HOUR, "iat": now - 2 * HOUR}), json!({"aud": "shop"})] {
        let stale = provider.token(&stale);
        assert!(asked(&stale) && asked(&stale) && !asked(&stale));
    }
    let [first, renewed, last] = [1, 2, 3].map(|more| provider.token(&json!({"exp": now + HOUR + more})));
    assert!(asked(&first) && asked(&renewed) && !asked(&last), "what lets nobody in has taken nothing of hers");
    assert!(asked(&provider.token(&json!({"sub": "bob"}))));
}

#[test]
fn a_set_of_keys_is_taken_for_those_that_sign() {
    let set = Provider::new().set();
    let read = |keys: Value| {
        Issuer::read(json!({"keys": keys}).to_string().as_bytes(), NAME, AUDIENCE, ClaimMapping::default()).map(drop)
    };
    let key = |number: usize, but: Value| {
        let mut key = set["keys"][number].clone();
        key.as_object_mut().unwrap().extend(but.as_object().unwrap().clone());
        key
    };
    let others = [
        key(0, json!({"alg": "RSA-OAEP"})),
        key(0, json!({"use": "enc"})),
        key(1, json!({"kid": null})),
        json!({"kty": "oct", "alg": "HS256", "kid": "secret", "k": "c2VjcmV0"}),
        json!({"kty": "of tomorrow", "kid": "new"}),
    ];
    assert!(read(json!(others)).unwrap_err().contains("no key has an id"));
    assert_eq!(read(json!([others.as_slice(), &[key(2, json!({"use": "sig", "alg": null}))]].concat())), Ok(()));
    assert!(read(json!([key(1, json!({})), key(2, json!({"kid": "ES256"}))])).unwrap_err().contains("two keys"));
    assert!(read(json!([key(0, json!({"n": "?"}))])).unwrap_err().contains("RS256"));
    assert!(read(json!({})).unwrap_err().contains("not a valid JSON Web Key Set"));
}

#[test]
fn a_map_grants_only_the_roles_of_its_groups_and_a_label_is_no_identity() {
    let provider = Provider::new();
    let mapping = ClaimMapping {
        name_claim: Some("name".to_owned()),
        roles_claim: "realm.groups".to_owned(),
        roles: vec![("marketing".to_owned(), Role::Editor), ("marketing".to_owned(), Role::CustomerReader)],
        tenant: Some("default".to_owned()),
        client: Some(AUDIENCE.to_owned()),
    };
    let issuer = Issuer::read(provider.set().to_string().as_bytes(), NAME, AUDIENCE, mapping).unwrap();
    let identity = |but: Value| issuer.identity(&provider.token(&but), NOON).map_err(|problem| format!("{problem:?}"));
    for groups in [json!(["admin", "marketing"]), json!("marketing")] {
        let found = identity(
            json!({"realm": {"groups": groups}, "proffer_roles": ["admin"], "proffer_tenant": null, "sub": "u1", "name": "jwt:u2"}),
        );
        let Identity { name, roles, .. } = found.unwrap();
        assert_eq!(
            (&*name, Actor::subject(&name), roles),
            ("jwt:u2, jwt:u1", "jwt:u1", vec![Role::CustomerReader, Role::Editor])
        );
    }
    for (but, words) in [
        (json!({"realm": {"groups": ["admin", "Marketing"]}}), "--jwt-role"),
        (json!({"_claim_names": {"groups": "src1"}}), "app roles"),
        (json!({"realm": {"groups": ["marketing"]}, "proffer_tenant": "other"}), "--jwt-tenant"),
        (json!({"realm": {"groups": ["marketing"]}, "azp": "other"}), "azp"),
    ] {
        assert!(identity(but).unwrap_err().contains(words), "{words}");
    }
}
