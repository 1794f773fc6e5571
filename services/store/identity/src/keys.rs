//! The cluster's keys for tokens, and their rotation.

use crate::sealing::{SealingKey, fingerprint};
use crate::{MINUTE_MS, Service, unavailable};
use members::Registry;
use members::base64url;
use protocol::accounts::AccountsError;
use protocol::metadata::scope::members::IDENTITY_KEYS;
use protocol::metadata::{MetadataError, VaultEntry, VaultSecret, request};
use ring::rand::SystemRandom;
use ring::rsa::{KeyPair, PublicKeyComponents};
use ring::signature::RSA_PKCS1_SHA256;
use rsa::pkcs8::EncodePrivateKey;
use rsa::rand_core::{TryCryptoRng, TryRng};
use runtime::{since_boot_ms, unix_ms};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::rc::Rc;
use tokio::sync::Mutex;

const KEY_BITS: usize = 2048;
/// A new signing key is published this long before its use, because clients cache the keys.
const NOTICE_MS: u64 = 24 * 60 * MINUTE_MS;
const ROTATION_MS: u64 = 90 * NOTICE_MS;
/// How long the keys are used without asking whether they were replaced.
const CACHE_MS: u64 = 2_000;

/// The keys, and when they were read.
pub(crate) type KeyCache = Mutex<Option<(Rc<Keys>, u64)>>;

/// The secret of the vault entry.
#[derive(Serialize, Deserialize)]
pub(crate) struct Keys {
    sealing: [u8; 32],
    /// In PKCS #8.
    newest: Vec<u8>,
    created_ms: u64,
    previous: Option<Vec<u8>>,
}

impl Keys {
    pub(crate) fn sealing(&self) -> SealingKey {
        SealingKey::new(self.sealing)
    }

    /// A JSON Web Key Set (RFC 7517).
    pub(crate) fn public_keys(&self, now_ms: u64) -> Result<Value, AccountsError> {
        let mut keys = Vec::new();
        let previous = self.previous_for(2 * NOTICE_MS, now_ms);
        for der in previous.into_iter().chain([&self.newest]) {
            let pair = KeyPair::from_pkcs8(der).map_err(damaged)?;
            let public = PublicKeyComponents::<Vec<u8>>::from(pair.public());
            keys.push(json!({
                "kty": "RSA", "use": "sig", "alg": "RS256", "kid": fingerprint(pair.public()),
                "n": base64url::encode(public.n), "e": base64url::encode(public.e),
            }));
        }
        Ok(json!({"keys": keys}))
    }

    /// A JSON Web Token (RFC 7519).
    pub(crate) fn sign(&self, claims: &Value, now_ms: u64) -> Result<String, AccountsError> {
        let der = self.previous_for(NOTICE_MS, now_ms).unwrap_or(&self.newest);
        let pair = KeyPair::from_pkcs8(der).map_err(damaged)?;
        let header = json!({"alg": "RS256", "typ": "JWT", "kid": fingerprint(pair.public())});
        let parts = [&header, claims].map(|part| base64url::encode(part.to_string()));
        let (text, random) = (parts.join("."), SystemRandom::new());
        let mut signature = vec![0; pair.public().modulus_len()];
        pair.sign(&RSA_PKCS1_SHA256, &random, text.as_bytes(), &mut signature)
            .map_err(damaged)?;
        Ok(format!("{text}.{}", base64url::encode(signature)))
    }

    /// The previous key, for this long after a rotation.
    fn previous_for(&self, duration_ms: u64, now_ms: u64) -> Option<&Vec<u8>> {
        let is_recent = now_ms < self.created_ms + duration_ms;
        self.previous.as_ref().filter(|_| is_recent)
    }

    /// A date far in the future comes from a wrong clock.
    fn is_due(&self, now_ms: u64) -> bool {
        now_ms.abs_diff(self.created_ms) >= ROTATION_MS
    }

    fn rotate(old: Option<Self>, now_ms: u64) -> Result<Self, AccountsError> {
        let key = rsa::PrivateKey::new(&mut KernelRandom, KEY_BITS).map_err(damaged)?;
        Ok(Self {
            sealing: old.as_ref().map_or_else(runtime::random, |old| old.sealing),
            newest: key.to_pkcs8_der().map_err(damaged)?.as_bytes().into(),
            created_ms: now_ms,
            previous: old.map(|old| old.newest),
        })
    }
}

impl Service {
    /// Creates or rotates the keys if that is due.
    pub(crate) async fn keys(&self) -> Result<Rc<Keys>, AccountsError> {
        let asked_ms = since_boot_ms();
        let mut cache = self.keys.lock().await;
        if let Some((keys, _)) = cache.as_ref().filter(|(_, ms)| asked_ms < ms + CACHE_MS) {
            return Ok(keys.clone());
        }
        let (mut keys, revision) = self.read_keys().await?;
        if keys.as_ref().is_none_or(|keys| keys.is_due(unix_ms())) {
            let secret = postcard::to_vec(&Keys::rotate(keys, unix_ms())?).map_err(damaged)?;
            let entry = VaultEntry {
                name: IDENTITY_KEYS.into(),
                revision,
                value: Vec::new(),
                due_ms: None,
                secret: VaultSecret::Plain(secret),
            };
            match self.registry.ask(request::PutVaultEntry(entry)).await {
                Ok(()) => runtime::info!("created a key for ID tokens"),
                Err(MetadataError::PreconditionFailed) => {} // Another node was first.
                Err(error) => return Err(unavailable(error)),
            }
            keys = self.read_keys().await?.0;
        }
        let keys = Rc::new(keys.ok_or_else(|| unavailable(MetadataError::Stale))?);
        *cache = Some((keys.clone(), since_boot_ms()));
        Ok(keys)
    }

    async fn read_keys(&self) -> Result<(Option<Keys>, u64), AccountsError> {
        let name = IDENTITY_KEYS.into();
        let entry = self.registry.ask(request::VaultEntry { name }).await;
        let Some(entry) = entry.map_err(unavailable)? else {
            return Ok((None, 0));
        };
        let VaultSecret::Plain(secret) = &entry.secret else {
            return Err(damaged("it is encrypted"));
        };
        let keys = postcard::from_bytes(secret).map_err(|_| damaged("it is malformed"))?;
        Ok((Some(keys), entry.revision))
    }
}

fn damaged(why: impl std::fmt::Display) -> AccountsError {
    let remedy = "run `trousseau user session rotate-keys`";
    AccountsError::Unavailable(format!("the key for tokens is unusable ({why}); {remedy}").into())
}

struct KernelRandom;

impl TryCryptoRng for KernelRandom {}

impl TryRng for KernelRandom {
    type Error = !;

    fn try_next_u32(&mut self) -> Result<u32, !> {
        Ok(u32::from_le_bytes(runtime::random()))
    }

    fn try_next_u64(&mut self) -> Result<u64, !> {
        Ok(runtime::random_u64())
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), !> {
        let random = std::iter::repeat_with(runtime::random::<128>).flatten();
        bytes
            .iter_mut()
            .zip(random)
            .for_each(|(to, from)| *to = from);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_published_before_and_after_its_use() {
        let sign = |keys: &Keys, now_ms| keys.sign(&json!({}), now_ms).unwrap();
        let published = |keys: &Keys, now_ms| -> Vec<Value> {
            let set = keys.public_keys(now_ms).unwrap();
            set.get("keys").unwrap().as_array().unwrap().clone()
        };
        let old = Keys::rotate(None, 0).unwrap();
        assert!(!old.is_due(ROTATION_MS - 1) && old.is_due(ROTATION_MS));
        let (old_token, old_set, sealing) = (sign(&old, 0), published(&old, 0), old.sealing);
        let new = Keys::rotate(Some(old), ROTATION_MS).unwrap();
        let switch_ms = ROTATION_MS + NOTICE_MS;
        assert_eq!(new.sealing, sealing);
        assert_eq!(sign(&new, switch_ms - 1), old_token);
        assert_ne!(sign(&new, switch_ms), old_token);
        let both = [old_set, published(&new, switch_ms + NOTICE_MS)].concat();
        assert_eq!(published(&new, ROTATION_MS), both);
        assert_eq!(published(&new, switch_ms + NOTICE_MS - 1), both);
    }
}
