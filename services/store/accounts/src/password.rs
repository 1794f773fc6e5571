//! Password hashes: Argon2id (RFC 9106) of the normalized text.

use crate::encoding::Bytes;
use argon2::{Algorithm, Argon2, Block, Params, Version};
use protocol::accounts::AccountsError;
use protocol::message;
use protocol::message::Message;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;
use unicode_normalization::UnicodeNormalization;

const CHARACTERS_MIN: usize = 10;
const CHARACTERS_MAX: usize = 256;
/// The cost that OWASP recommends as a minimum. More memory would not fit the smallest nodes.
const MEMORY_KIB: u32 = 19 * 1024;
const PASSES: u32 = 2;
/// glibc always returns an allocation above 32 MiB to the kernel. It keeps smaller ones, and a few
/// of them exceed the service's memory limit. The part that a hash does not touch costs nothing.
const ALLOCATION_KIB: usize = 33 * 1024;

/// A hash with its parameters, so that a later release can raise them.
#[derive(Clone, Serialize, Deserialize)]
#[serde(default = "PasswordHash::unmatchable")]
pub(crate) struct PasswordHash {
    /// A hash of another directory. `user import` writes only this field.
    #[serde(skip_serializing_if = "Option::is_none")]
    imported: Option<String>,
    memory_kib: u32,
    passes: u32,
    salt: Bytes,
    hash: Bytes,
}

impl PasswordHash {
    /// Hashes a new password of `user`, if it is acceptable.
    pub(crate) fn new(user: &str, password: &str) -> Result<Self, AccountsError> {
        check_strength(user, &normalize(password)).map_err(AccountsError::Invalid)?;
        Self::of(password)
    }

    /// Hashes a password of any strength.
    pub(crate) fn of(password: &str) -> Result<Self, AccountsError> {
        let mut new = Self {
            salt: Bytes(runtime::random::<16>().into()),
            ..Self::unmatchable()
        };
        new.hash = Bytes(new.compute(password)?.into());
        Ok(new)
    }

    /// Matches no password, and takes as long to check as a real hash.
    pub(crate) fn unmatchable() -> Self {
        Self {
            imported: None,
            memory_kib: MEMORY_KIB,
            passes: PASSES,
            salt: Bytes(vec![0; 16]),
            hash: Bytes::default(),
        }
    }

    pub(crate) fn is_imported(&self) -> bool {
        self.imported.is_some()
    }

    /// Always computes Argon2id, so that a fast imported hash does not reveal its user.
    pub(crate) fn matches(&self, password: &str) -> Result<bool, AccountsError> {
        let hash = self.compute(password)?;
        Ok(match &self.imported {
            Some(imported) => crate::imported_password::matches(imported, password),
            None => hash.as_slice().ct_eq(&self.hash.0).into(),
        })
    }

    fn compute(&self, password: &str) -> Result<[u8; 32], AccountsError> {
        let failed =
            |error: argon2::Error| AccountsError::Unavailable(format!("argon2: {error}").into());
        let params = Params::new(self.memory_kib, self.passes, 1, None).map_err(failed)?;
        let memory = allocate(&params);
        let (password, mut hash) = (normalize(password), [0; 32]);
        Argon2::new(Algorithm::Argon2id, Version::V0x13, params)
            .hash_password_into_with_memory(password.as_bytes(), &self.salt.0, &mut hash, memory)
            .map_err(failed)?;
        Ok(hash)
    }
}

/// The memory of one hash.
pub(crate) fn allocate(params: &Params) -> Vec<Block> {
    let mut memory = Vec::with_capacity(ALLOCATION_KIB.max(params.block_count()));
    memory.resize(params.block_count(), Block::default());
    memory
}

/// NFKC, because keyboards encode an accented letter in different ways.
fn normalize(password: &str) -> String {
    password.nfkc().collect()
}

fn check_strength(user: &str, password: &str) -> Result<(), Message> {
    if !(CHARACTERS_MIN..=CHARACTERS_MAX).contains(&password.chars().count()) {
        return Err(message!(
            "password-length",
            "a password needs {min} to {max} characters",
            min = CHARACTERS_MIN,
            max = CHARACTERS_MAX
        ));
    }
    let lowercase = password.to_lowercase();
    let distinct = std::collections::BTreeSet::from_iter(lowercase.chars());
    match lowercase == user || distinct.len() < 4 {
        true => Err(message!(
            "password-weak",
            "this password is too easy to guess"
        )),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_matches_in_any_unicode_form() {
        let hash = PasswordHash::new("ana", "cr\u{e8}me br\u{fb}l\u{e9}e").unwrap();
        assert_eq!(hash.matches("cre\u{300}me bru\u{302}le\u{301}e"), Ok(true));
        assert_eq!(hash.matches("creme brulee"), Ok(false));
        assert_eq!(PasswordHash::unmatchable().matches(""), Ok(false));
    }

    #[test]
    fn weak_passwords_are_refused() {
        let long = "abcd".repeat(65);
        for weak in [
            "",
            "123456789",
            "éèàùéèàù",
            "abababababab",
            "Ana.Garcia",
            &long,
        ] {
            assert!(check_strength("ana.garcia", weak).is_err(), "{weak}");
        }
        assert_eq!(check_strength("ana", "春はあけぼの夏は夜。"), Ok(()));
    }
}
