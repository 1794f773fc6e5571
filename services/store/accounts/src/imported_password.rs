//! Verifies the password hashes that `user import` has taken from another directory.

use crate::password::allocate;
use argon2::{Argon2, Params, Version};
use members::foreign_hash::{ForeignHash, Scheme, Sha};
use ring::{digest, pbkdf2};
use sha_crypt::{PasswordVerifier, ShaCrypt};
use subtle::ConstantTimeEq;

/// The cost of SHA-crypt grows with the length of the password.
const PASSWORD_BYTES_MAX: usize = 128;

/// The password is not normalized, because the other directory has hashed it as it was typed.
pub(crate) fn matches(hash: &str, password: &str) -> bool {
    (1..=PASSWORD_BYTES_MAX).contains(&password.len())
        && verify(hash, password.as_bytes()) == Some(true)
}

fn verify(hash: &str, password: &[u8]) -> Option<bool> {
    let ForeignHash {
        scheme,
        salt,
        digest,
    } = ForeignHash::parse(hash)?;
    Some(match scheme {
        Scheme::Sha(sha) => {
            let computed = digest::digest(algorithms(sha).0, &[password, &salt].concat());
            computed.as_ref().ct_eq(&digest).into()
        }
        Scheme::Pbkdf2(sha, iterations) => {
            let iterations = iterations.try_into().ok()?;
            pbkdf2::verify(algorithms(sha).1, iterations, &salt, password, &digest).is_ok()
        }
        Scheme::ShaCrypt(text) => ShaCrypt::default().verify_password(password, text).is_ok(),
        Scheme::Bcrypt(text) => bcrypt::verify(password, text).ok()?,
        Scheme::Argon2 {
            variant,
            memory_kib,
            passes,
            lanes,
        } => {
            let params = Params::new(memory_kib, passes, lanes, Some(digest.len())).ok()?;
            let (memory, mut computed) = (allocate(&params), vec![0; digest.len()]);
            Argon2::new(variant.parse().ok()?, Version::V0x13, params)
                .hash_password_into_with_memory(password, &salt, &mut computed, memory)
                .ok()?;
            computed.as_slice().ct_eq(&digest).into()
        }
    })
}

fn algorithms(sha: Sha) -> (&'static digest::Algorithm, pbkdf2::Algorithm) {
    match sha {
        Sha::Sha1 => (&digest::SHA1_FOR_LEGACY_USE_ONLY, pbkdf2::PBKDF2_HMAC_SHA1),
        Sha::Sha256 => (&digest::SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
        Sha::Sha512 => (&digest::SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
    }
}
