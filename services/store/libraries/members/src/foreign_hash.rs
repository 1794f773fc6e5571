//! The password hashes of LDAP servers, as in `userPassword`. `user import` stores only those that
//! parse, and `accounts` verifies them.

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use std::ops::RangeInclusive;

const TEXT_BYTES_MAX: usize = 512;
const DIGEST_BYTES_MIN: usize = 16;
// Anyone can make `accounts` compute a hash, so each limit allows about a second of work.
const BCRYPT_COSTS: RangeInclusive<u32> = 4..=13;
const CRYPT_ROUNDS: RangeInclusive<u32> = 1_000..=700_000;
const PBKDF2_ITERATIONS: RangeInclusive<u32> = 1..=1_000_000;
const ARGON2_MEMORY_KIB_MAX: u32 = 64 * 1024;
const ARGON2_PASSES: RangeInclusive<u32> = 1..=10;
const ARGON2_LANES: RangeInclusive<u32> = 1..=16;

/// A hash whose cost is within the limits.
pub struct ForeignHash<'a> {
    /// How to compute it.
    pub scheme: Scheme<'a>,
    /// Empty if the scheme has the whole text.
    pub salt: Vec<u8>,
    /// The expected result; empty if the scheme has the whole text.
    pub digest: Vec<u8>,
}

/// An algorithm with its parameters.
pub enum Scheme<'a> {
    /// One hash of the password, followed by the salt.
    Sha(Sha),
    /// With the number of iterations.
    Pbkdf2(Sha, u32),
    /// `$5$…` or `$6$…`.
    ShaCrypt(&'a str),
    /// `$2b$…`.
    Bcrypt(&'a str),
    /// Version 19.
    Argon2 {
        /// `argon2i`, `argon2d` or `argon2id`.
        variant: &'a str,
        /// The parameter `m`.
        memory_kib: u32,
        /// The parameter `t`.
        passes: u32,
        /// The parameter `p`.
        lanes: u32,
    },
}

/// A hash function. Its value is the size of its digest in bytes.
#[derive(Clone, Copy)]
pub enum Sha {
    /// SHA-1.
    Sha1 = 20,
    /// SHA-256.
    Sha256 = 32,
    /// SHA-512.
    Sha512 = 64,
}

impl<'a> ForeignHash<'a> {
    /// Reads `{SCHEME}TEXT`. `None` if it is unsupported, malformed or too expensive.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (name, rest) = text.strip_prefix('{')?.split_once('}')?;
        match name.to_ascii_uppercase().as_str() {
            _ if text.len() > TEXT_BYTES_MAX => None,
            "SHA" | "SSHA" => Self::sha(Sha::Sha1, rest),
            "SHA256" | "SSHA256" => Self::sha(Sha::Sha256, rest),
            "SHA512" | "SSHA512" => Self::sha(Sha::Sha512, rest),
            "PBKDF2" | "PBKDF2-SHA1" => Self::pbkdf2(Sha::Sha1, rest),
            "PBKDF2-SHA256" => Self::pbkdf2(Sha::Sha256, rest),
            "PBKDF2-SHA512" => Self::pbkdf2(Sha::Sha512, rest),
            "PBKDF2_SHA256" => Self::binary_pbkdf2(rest),
            "CRYPT" => Self::crypt(rest),
            "ARGON2" => Self::argon2(rest),
            _ => None,
        }
    }

    fn new(scheme: Scheme<'a>, salt: &[u8], digest: &[u8]) -> Self {
        let (salt, digest) = (salt.into(), digest.into());
        Self {
            scheme,
            salt,
            digest,
        }
    }

    fn sha(sha: Sha, text: &str) -> Option<Self> {
        let bytes = decode(text)?;
        let (digest, salt) = bytes.split_at_checked(sha as usize)?;
        Some(Self::new(Scheme::Sha(sha), salt, digest))
    }

    /// Blocks after the first would only multiply the cost.
    fn pbkdf2(sha: Sha, text: &str) -> Option<Self> {
        let [iterations, salt, digest] = split(text, '$')?;
        let scheme = Scheme::Pbkdf2(sha, number(iterations, "", PBKDF2_ITERATIONS)?);
        Some(Self::new(
            scheme,
            &decode(salt)?,
            decode(digest)?.get(..sha as usize)?,
        ))
    }

    /// The form of 389 Directory Server: iterations, 64 bytes of salt, and the key.
    fn binary_pbkdf2(text: &str) -> Option<Self> {
        let bytes = decode(text)?;
        let (iterations, rest) = bytes.split_first_chunk()?;
        let (iterations, (salt, key)) =
            (u32::from_be_bytes(*iterations), rest.split_at_checked(64)?);
        let hash = Self::new(
            Scheme::Pbkdf2(Sha::Sha256, iterations),
            salt,
            key.get(..Sha::Sha256 as usize)?,
        );
        PBKDF2_ITERATIONS.contains(&iterations).then_some(hash)
    }

    fn crypt(text: &'a str) -> Option<Self> {
        let is_encoded = |field: &str, lengths: RangeInclusive<usize>| {
            lengths.contains(&field.len())
                && field
                    .chars()
                    .all(|one| one.is_ascii_alphanumeric() || "./".contains(one))
        };
        let (scheme, digest, length) = match Vec::from_iter(text.split('$'))[..] {
            ["", "2a" | "2b" | "2x" | "2y", cost, digest] if cost.len() == 2 => {
                number(cost, "", BCRYPT_COSTS)?;
                (Scheme::Bcrypt(text), digest, 53)
            }
            ["", id @ ("5" | "6"), ref rounds @ .., salt, digest] if is_encoded(salt, 1..=16) => {
                if !rounds.is_empty() {
                    number(&rounds.join("$"), "rounds=", CRYPT_ROUNDS)?;
                }
                (
                    Scheme::ShaCrypt(text),
                    digest,
                    if id == "5" { 43 } else { 86 },
                )
            }
            _ => return None,
        };
        is_encoded(digest, length..=length).then(|| Self::new(scheme, &[], &[]))
    }

    fn argon2(text: &'a str) -> Option<Self> {
        let ["", variant, "v=19", costs, salt, digest] = split(text, '$')? else {
            return None;
        };
        let [memory, passes, lanes] = split(costs, ',')?;
        let lanes = number(lanes, "p=", ARGON2_LANES)?;
        let scheme = Scheme::Argon2 {
            variant,
            memory_kib: number(memory, "m=", 8 * lanes..=ARGON2_MEMORY_KIB_MAX)?,
            passes: number(passes, "t=", ARGON2_PASSES)?,
            lanes,
        };
        let hash = Self::new(scheme, &decode(salt)?, &decode(digest)?);
        let is_known = ["argon2i", "argon2d", "argon2id"].contains(&variant);
        (is_known && hash.salt.len() >= 8 && hash.digest.len() >= DIGEST_BYTES_MIN).then_some(hash)
    }
}

fn split<const N: usize>(text: &str, separator: char) -> Option<[&str; N]> {
    Vec::from_iter(text.split(separator)).try_into().ok()
}

fn number(text: &str, prefix: &str, range: RangeInclusive<u32>) -> Option<u32> {
    let number = text.strip_prefix(prefix)?.parse().ok()?;
    range.contains(&number).then_some(number)
}

/// OpenLDAP's PBKDF2 writes `.` for `+`.
fn decode(text: &str) -> Option<Vec<u8>> {
    let text = text.trim_end_matches('=').replace('.', "+");
    BASE64_STANDARD_NO_PAD.decode(text).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn costs_are_bounded() {
        for (pattern, digits, max) in [
            ("{CRYPT}$2b$#$", 53, 13),
            ("{crypt}$6$rounds=#$salt$", 86, 700_000),
            ("{PBKDF2-SHA256}#$AAAA$", 43, 1_000_000),
            (
                "{ARGON2}$argon2id$v=19$m=#,t=2,p=1$AAAAAAAAAAAA$",
                43,
                65_536,
            ),
            ("{ARGON2}$argon2i$v=19$m=4096,t=#,p=1$AAAAAAAAAAAA$", 43, 10),
        ] {
            let parses = |cost: u32, digits| {
                let text = pattern.replace('#', &cost.to_string()) + &"A".repeat(digits);
                ForeignHash::parse(&text).is_some()
            };
            assert!(parses(max, digits), "{pattern}");
            assert!(
                !parses(max + 1, digits) && !parses(0, digits) && !parses(max, 0),
                "{pattern}"
            );
        }
    }

    proptest::proptest! {
        #[test]
        fn no_hash_has_a_short_digest(text in r"\{(SSHA|CRYPT|ARGON2|PBKDF2|PBKDF2_SHA256)\}(\$|[1-6]|A{1,40}|\PC){0,8}") {
            if let Some(hash) = ForeignHash::parse(&text) {
                assert!(hash.digest.len() >= DIGEST_BYTES_MIN || text.starts_with("{CRYPT}"));
            }
        }
    }
}
