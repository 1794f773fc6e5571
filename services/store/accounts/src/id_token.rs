//! Verifies ID tokens (OpenID Connect Core 1.0, 3.1.3.7) with a provider's keys (RFC 7517).

use crate::encoding::{Bytes, decode};
use crate::public_key::{Format, PublicKey};
use protocol::accounts::{AccountsError, ID_TOKEN_BYTES_MAX};
use serde::Deserialize;
use serde_json::Value;

/// The tolerated difference between the clocks of the provider and of this node.
const CLOCK_SKEW_S: u64 = 60;
const KEYS_MAX: usize = 32;
/// OpenID Connect Core 1.0, 2.
const SUBJECT_BYTES_MAX: usize = 255;

/// The provider's signing keys, with their ids.
#[derive(Default)]
pub(crate) struct KeySet(Vec<(Option<String>, PublicKey)>);

#[derive(Deserialize)]
struct Jwk {
    kty: String,
    kid: Option<String>,
    #[serde(rename = "use")]
    purpose: Option<String>,
    crv: Option<String>,
    n: Option<Bytes>,
    e: Option<Bytes>,
    x: Option<Bytes>,
    y: Option<Bytes>,
}

impl KeySet {
    /// Skips the keys that are not for signatures, or have another algorithm.
    pub(crate) fn new(keys: Vec<Value>) -> Self {
        let usable = |key: Value| {
            let key = Jwk::deserialize(key).ok()?;
            if key.purpose.is_some_and(|purpose| purpose != "sig") {
                return None;
            }
            let public = match (key.kty.as_str(), key.crv.as_deref()) {
                ("RSA", _) => PublicKey::rsa(&key.n?.0, &key.e?.0)?,
                ("EC", Some("P-256")) => PublicKey::P256([vec![4], key.x?.0, key.y?.0].concat()),
                ("OKP", Some("Ed25519")) => PublicKey::Ed25519(key.x?.0),
                _ => return None,
            };
            Some((key.kid, public))
        };
        Self(keys.into_iter().filter_map(usable).take(KEYS_MAX).collect())
    }
}

/// A token whose signature has not been verified.
pub(crate) struct IdToken<'a> {
    header: Header,
    claims: Value,
    signed: &'a str,
    signature: Vec<u8>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
    kid: Option<String>,
    typ: Option<String>,
    /// Extensions that the recipient must understand.
    crit: Option<Value>,
}

/// The content of a valid token.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Claims {
    pub(crate) subject: String,
    all: Value,
}

impl<'a> IdToken<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, AccountsError> {
        let parse = || {
            let (signed, signature) = text.rsplit_once('.')?;
            let (header, claims) = signed.split_once('.')?;
            Some(Self {
                header: serde_json::from_slice(&decode(header)?).ok()?,
                claims: serde_json::from_slice(&decode(claims)?).ok()?,
                signed,
                signature: decode(signature)?,
            })
        };
        let token = (text.len() <= ID_TOKEN_BYTES_MAX).then(parse).flatten();
        let token = token.ok_or_else(|| invalid("is not a JSON Web Token"))?;
        let Header { alg, typ, crit, .. } = &token.header;
        if !["RS256", "ES256", "EdDSA", "Ed25519"].contains(&alg.as_str()) {
            return Err(invalid("is not signed with RS256, ES256 or EdDSA"));
        }
        // The provider signs access and logout tokens with the same keys.
        if crit.is_some() || typ.iter().any(|typ| !typ.eq_ignore_ascii_case("jwt")) {
            return Err(invalid("is not an ID token"));
        }
        Ok(token)
    }

    pub(crate) fn is_signed_by(&self, KeySet(keys): &KeySet) -> bool {
        let Header { alg, kid, .. } = &self.header;
        keys.iter().any(|(id, key)| {
            (kid.is_none() || id.is_none() || id == kid)
                && key.has_algorithm(alg)
                && key.verifies(self.signed.as_bytes(), &self.signature, Format::Fixed)
        })
    }

    /// Checks the signature, the issuer, the audience and the times.
    pub(crate) fn verify(
        self,
        keys: &KeySet,
        (issuer, client_id): (&str, &str),
        now_s: u64,
    ) -> Result<Claims, AccountsError> {
        if !self.is_signed_by(keys) {
            return Err(invalid("is not signed by the provider"));
        }
        let subject = self.claims.get("sub").and_then(Value::as_str);
        let subject = subject.filter(|text| (1..=SUBJECT_BYTES_MAX).contains(&text.len()));
        let claims = Claims {
            subject: subject.ok_or_else(|| invalid("has no subject"))?.into(),
            all: self.claims,
        };
        if claims.text("iss") != Some(issuer) {
            return Err(invalid("is from another issuer"));
        }
        let is_audience = match claims.all.get("aud") {
            Some(Value::Array(all)) => all.iter().any(|one| one.as_str() == Some(client_id)),
            _ => claims.text("aud") == Some(client_id),
        };
        if !is_audience || claims.text("azp").is_some_and(|party| party != client_id) {
            return Err(invalid("is for another client"));
        }
        if claims.all.get("events").is_some() {
            return Err(invalid("is not an ID token"));
        }
        if claims.time_s("nbf").max(claims.time_s("iat")) > Some(now_s + CLOCK_SKEW_S) {
            return Err(invalid("is not valid yet; check the clocks"));
        }
        match claims.time_s("exp") {
            None => Err(invalid("has no expiry")),
            Some(end_s) if end_s <= now_s => Err(AccountsError::Expired),
            Some(_) => Ok(claims),
        }
    }
}

impl Claims {
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.all.get(name)?.as_str()
    }

    /// A time in seconds since 1970.
    pub(crate) fn time_s(&self, name: &str) -> Option<u64> {
        Some(self.all.get(name)?.as_f64()? as u64)
    }
}

fn invalid(why: &str) -> AccountsError {
    AccountsError::Invalid(format!("the token {why}").into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::encoding::encode;
    use crate::public_key::testing::key_pair;
    use ring::signature::KeyPair;
    use serde_json::json;

    fn token(seed: u8, header: &Value, changes: &Value) -> String {
        let mut claims = json!({"iss": "https://a.org", "sub": "s", "aud": "store", "exp": 1001});
        for (name, value) in changes.as_object().unwrap() {
            claims[name] = value.clone();
        }
        let signed = [header, &claims].map(|part| encode(part.to_string()));
        let signed = signed.join(".");
        let signature = key_pair(seed).sign(signed.as_bytes());
        format!("{signed}.{}", encode(signature))
    }

    fn check(text: &str) -> Result<String, String> {
        let key = |seed: u8, purpose: &str| {
            let x = encode(key_pair(seed).public_key());
            json!({"kty": "OKP", "crv": "Ed25519", "kid": "k", "use": purpose, "x": x})
        };
        let keys = KeySet::new(vec![json!(7), key(1, "sig"), key(2, "enc")]);
        let claims = IdToken::parse(text)
            .and_then(|token| token.verify(&keys, ("https://a.org", "store"), 1000));
        claims.map(|one| one.subject).map_err(|why| why.to_string())
    }

    #[test]
    fn every_claim_is_checked() {
        let header = json!({"alg": "EdDSA", "kid": "k"});
        for changes in [json!({}), json!({"aud": ["b", "store"], "iat": 1060.5})] {
            assert_eq!(check(&token(1, &header, &changes)), Ok("s".into()));
        }
        for (changes, expected) in [
            (json!({"iss": "https://a.org/"}), "another issuer"),
            (json!({"aud": "other"}), "another client"),
            (json!({"aud": ["store", "b"], "azp": "b"}), "another client"),
            (json!({"sub": ""}), "no subject"),
            (json!({"exp": 1000}), "expired"),
            (json!({"exp": "never"}), "no expiry"),
            (json!({"nbf": 1061}), "not valid yet"),
            (json!({"events": {}}), "not an ID token"),
        ] {
            let why = check(&token(1, &header, &changes)).unwrap_err();
            assert!(why.contains(expected), "{changes}: {why}");
        }
    }

    #[test]
    fn header_cannot_choose_a_weaker_check() {
        for (seed, header) in [
            (1, json!({"alg": "none"})),
            (1, json!({"alg": "HS256"})),
            (1, json!({"alg": "RS256"})),
            (1, json!({"alg": "EdDSA", "kid": "other"})),
            (1, json!({"alg": "EdDSA", "typ": "at+jwt"})),
            (1, json!({"alg": "EdDSA", "crit": ["b64"]})),
            (2, json!({"alg": "EdDSA"})),
            (3, json!({"alg": "EdDSA"})),
        ] {
            assert!(
                check(&token(seed, &header, &json!({}))).is_err(),
                "{header}"
            );
        }
    }

    proptest::proptest! {
        #[test]
        fn changed_token_is_refused(at: usize, replacement in "[A-Za-z0-9._é-]{0,3}") {
            let valid = token(1, &json!({"alg": "EdDSA"}), &json!({}));
            let (mut changed, at) = (valid.clone(), at % valid.len());
            changed.replace_range(at..=at, &replacement);
            assert_eq!(check(&changed).is_ok(), changed == valid);
        }

        #[test]
        fn any_header_and_claims_are_refused(header: Vec<u8>, claims: Vec<u8>) {
            assert!(check(&[encode(header), encode(claims), encode([0_u8; 64])].join(".")).is_err());
        }
    }
}
