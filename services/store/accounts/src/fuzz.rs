//! Entry points for the fuzzer: ID tokens, the keys of a provider, and passkeys.
#![allow(clippy::unwrap_used, reason = "only tests call it")]

use crate::encoding::{encode, sha256};
use crate::id_token::{IdToken, KeySet};
use crate::public_key::testing::{der, key_pair};
use crate::webauthn::{Assertion, Credential, Registration};
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::LazyLock;

const ORIGIN: &str = "https://a.org";
const HEADER: &[u8] = br#"{"alg":"EdDSA","kid":"k","typ":"JWT"}"#;
const CLAIMS: &[u8] = br#"{"iss":"https://a.org","sub":"s","aud":["store"],"iat":9,"exp":1001}"#;
const NOW_S: u64 = 1_000;
const CREATE: &[u8] = br#"{"type":"webauthn.create","challenge":"c","origin":"https://a.org"}"#;
const GET: &[u8] = br#"{"type":"webauthn.get","challenge":"c","origin":"https://a.org"}"#;

static KEY: LazyLock<Ed25519KeyPair> = LazyLock::new(|| key_pair(1));
static TOKEN: LazyLock<String> = LazyLock::new(|| token(HEADER, CLAIMS));

/// The first byte selects the part of a valid login that the other bytes replace. Signed parts are
/// signed again, so that the checks after the signature run. Returns whether the login is accepted.
pub fn log_in(bytes: &[u8]) -> bool {
    match bytes {
        [0, text @ ..] => {
            let text = String::from_utf8_lossy(text);
            let is_valid = is_valid_token(&text, keys());
            assert!(!is_valid || text.trim_end_matches('=') == *TOKEN, "forged");
            is_valid
        }
        [1, header @ ..] => is_valid_token(&token(header, CLAIMS), keys()),
        [2, claims @ ..] => is_valid_token(&token(HEADER, claims), keys()),
        [3, keys @ ..] => {
            serde_json::from_slice(keys).is_ok_and(|keys| is_valid_token(&TOKEN, keys))
        }
        [4, client @ ..] => register(client, &authenticator(1), &der(&KEY)).is_some(),
        [5, data @ ..] => register(CREATE, data, &der(&KEY)).is_some(),
        [6, key @ ..] => register(CREATE, &authenticator(1), key).is_some(),
        [7, data @ ..] => is_valid_assertion(data),
        _ => false,
    }
}

/// The valid value of each part.
pub fn seeds() -> Vec<Vec<u8>> {
    let keys = serde_json::to_vec(&keys()).unwrap();
    let parts = [
        TOKEN.as_bytes(),
        HEADER,
        CLAIMS,
        &keys,
        CREATE,
        &authenticator(1),
        &der(&KEY),
        &authenticator(2),
    ];
    Vec::from_iter(
        (0..)
            .zip(parts)
            .map(|(kind, part)| [&[kind], part].concat()),
    )
}

fn keys() -> Vec<Value> {
    vec![
        json!({"kty": "OKP", "crv": "Ed25519", "kid": "k", "x": encode(KEY.public_key())}),
        json!({"kty": "EC", "crv": "P-256", "x": "AQ", "y": "AQ"}),
        json!({"kty": "RSA", "use": "sig", "n": "AQ", "e": "AQAB"}),
    ]
}

fn token(header: &[u8], claims: &[u8]) -> String {
    let signed = [header, claims].map(encode).join(".");
    format!("{signed}.{}", encode(KEY.sign(signed.as_bytes())))
}

fn is_valid_token(text: &str, keys: Vec<Value>) -> bool {
    let verify = |token: IdToken<'_>| token.verify(&KeySet::new(keys), (ORIGIN, "store"), NOW_S);
    let Ok(claims) = IdToken::parse(text).and_then(verify) else {
        return false;
    };
    assert_eq!(claims.text("iss"), Some(ORIGIN));
    assert!(claims.time_s("exp") > Some(NOW_S) && !claims.subject.is_empty());
    true
}

/// Authenticator data: the domain, flags, the counter, the model and an id.
fn authenticator(counter: u8) -> Vec<u8> {
    [
        &sha256("a.org")[..],
        &[0x45, 0, 0, 0, counter],
        &[0; 16],
        &[0, 2, 8, 9],
    ]
    .concat()
}

fn register(client: &[u8], data: &[u8], key: &[u8]) -> Option<Credential> {
    let [client, data, key] = [client, data, key].map(encode);
    let fields = json!({"client_data": client, "authenticator_data": data, "public_key": key});
    let registration = Registration::deserialize(fields).unwrap();
    let (credential, _) = registration.verify(ORIGIN).ok()?;
    assert_eq!(
        Credential::deserialize(json!(credential)).unwrap(),
        credential
    );
    Some(credential)
}

fn is_valid_assertion(data: &[u8]) -> bool {
    let credential = register(CREATE, &authenticator(1), &der(&KEY)).unwrap();
    let fields = json!({
        "id": "", "user_handle": "", "client_data": encode(GET), "authenticator_data": encode(data),
        "signature": encode(KEY.sign(&[data, &sha256(GET)].concat())),
    });
    let Ok((counter, _)) = Assertion::deserialize(fields).unwrap().verify(&credential) else {
        return false;
    };
    assert!(counter > credential.counter && data.starts_with(&sha256("a.org")));
    true
}
