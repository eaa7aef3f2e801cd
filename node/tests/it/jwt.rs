//! Tokens of an identity provider at a real node, while the provider changes its keys.

use std::path::Path;
use std::time::Duration;

use jsonwebtoken::jwk::{Jwk, JwkSet};
use jsonwebtoken::{Algorithm, EncodingKey, Header, encode};
use proffer_cluster::ports::clock::Clock;
use proffer_launcher::single_node;
use proffer_node::adapters::clock::SystemClock;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::process::{BINARY, Node};

/// Publishes a new key in `file` and nothing else; a token that it signed.
fn publish(file: &Path, id: &str) -> String {
    let pair = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key can be drawn");
    let key = EncodingKey::from_ec_der(&pair.serialize_der());
    let mut shown = Jwk::from_encoding_key(&key, Algorithm::ES256).expect("it has a public part");
    shown.common.key_id = Some(id.to_owned());
    let set = serde_json::to_vec(&JwkSet { keys: vec![shown] }).expect("it can be written");
    std::fs::write(file, set).expect("written");
    let now = SystemClock.wall().0 / 1_000;
    let claims = json!({"iss": "https://login.example.com", "aud": "proffer", "sub": "ann", "iat": now, "exp": now + 600,
        "proffer_tenant": "default", "proffer_roles": ["viewer"]});
    encode(&Header { kid: Some(id.to_owned()), ..Header::new(Algorithm::ES256) }, &claims, &key).expect("it signs")
}

async fn lets_in(node: &Node, token: &str) -> bool {
    let asked = reqwest::Client::new().get(format!("{}/api/v1/offers", node.url)).bearer_auth(token).send();
    let status = asked.await.expect("the node answers").status().as_u16();
    assert!([200, 401].contains(&status), "{status}");
    status == 200
}

#[tokio::test]
#[ignore = "slow: ops/test-long runs it"]
async fn a_provider_changes_its_keys_while_the_node_runs() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let file = directory.path().join("jwks.json");
    let serve = || {
        let mut command = single_node(BINARY, None);
        command.args(["--jwt-audience", "proffer"]);
        command.args(["--jwt-issuer", "https://login.example.com", "--jwks"]).arg(&file);
        command
    };
    let refused = serve().output().expect("the binary runs");
    let output = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && output.contains("jwks.json"), "{output}");

    let first = publish(&file, "first");
    let node = Node::spawn(serve());
    assert!(lets_in(&node, &first).await);
    let second = publish(&file, "second");
    let begin = Instant::now();
    while !lets_in(&node, &second).await {
        assert!(begin.elapsed() < Duration::from_secs(30), "the new key is not in use");
        sleep(Duration::from_millis(100)).await;
    }
    assert!(!lets_in(&node, &first).await, "a key that is published no more signs nobody in");
}
