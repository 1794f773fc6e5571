//! The public keys of passkeys and of the OpenID Connect provider.

use ring::signature::{
    ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_FIXED, ED25519, RSA_PKCS1_2048_8192_SHA256,
    RsaPublicKeyComponents, UnparsedPublicKey,
};
use std::ops::RangeInclusive;
use x509_parser::oid_registry::OID_SIG_ED25519;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::public_key::PublicKey as Parsed;

/// The length of an uncompressed point of P-256.
const POINT_BYTES: usize = 65;
/// 2,048 to 4,096 bits.
const MODULUS_BYTES: RangeInclusive<usize> = 256..=512;

/// A key. Its type determines the algorithm, so a signer cannot choose a weaker one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PublicKey {
    /// ES256: an uncompressed point.
    P256(Vec<u8>),
    /// EdDSA.
    Ed25519(Vec<u8>),
    /// RS256: modulus and exponent, without leading zeros.
    Rsa(Vec<u8>, Vec<u8>),
}

/// How an ECDSA signature is written.
#[derive(Clone, Copy)]
pub(crate) enum Format {
    /// ASN.1, as in WebAuthn.
    Der,
    /// Two numbers of fixed length, as in a JSON Web Signature.
    Fixed,
}

impl PublicKey {
    /// Parses a SubjectPublicKeyInfo. `None` if it is malformed or has another algorithm.
    pub(crate) fn from_der(der: &[u8]) -> Option<Self> {
        let ([], info) = SubjectPublicKeyInfo::from_der(der).ok()? else {
            return None;
        };
        let bytes = info.subject_public_key.data.to_vec();
        if info.algorithm.algorithm == OID_SIG_ED25519 {
            return (bytes.len() == 32).then_some(Self::Ed25519(bytes));
        }
        match info.parsed() {
            Ok(Parsed::RSA(key)) => Self::rsa(key.modulus, key.exponent),
            Ok(Parsed::EC(_)) if bytes.len() == POINT_BYTES => Some(Self::P256(bytes)),
            _ => None,
        }
    }

    /// `None` if the key is too small or too large.
    pub(crate) fn rsa(modulus: &[u8], exponent: &[u8]) -> Option<Self> {
        let trimmed = |bytes: &[u8]| Vec::from_iter(bytes.iter().copied().skip_while(|b| *b == 0));
        let (modulus, exponent) = (trimmed(modulus), trimmed(exponent));
        (MODULUS_BYTES.contains(&modulus.len()) && exponent.len() <= 4)
            .then_some(Self::Rsa(modulus, exponent))
    }

    /// Whether this is the key's algorithm, by its name in a JSON Web Signature.
    pub(crate) fn has_algorithm(&self, name: &str) -> bool {
        matches!(
            (self, name),
            (Self::P256(_), "ES256")
                | (Self::Ed25519(_), "EdDSA" | "Ed25519")
                | (Self::Rsa(..), "RS256")
        )
    }

    pub(crate) fn verifies(&self, message: &[u8], signature: &[u8], format: Format) -> bool {
        let verified = match (self, format) {
            (Self::P256(point), Format::Der) => {
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, point).verify(message, signature)
            }
            (Self::P256(point), Format::Fixed) => {
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(message, signature)
            }
            (Self::Ed25519(key), _) => {
                UnparsedPublicKey::new(&ED25519, key).verify(message, signature)
            }
            (Self::Rsa(n, e), _) => {
                let key = RsaPublicKeyComponents { n, e };
                key.verify(&RSA_PKCS1_2048_8192_SHA256, message, signature)
            }
        };
        verified.is_ok()
    }
}

#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod testing {
    #![allow(clippy::unwrap_used, reason = "only tests call it")]
    use ring::signature::{Ed25519KeyPair, KeyPair};

    pub(crate) fn key_pair(seed: u8) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
    }

    /// RFC 8410, 4.
    pub(crate) fn der(pair: &Ed25519KeyPair) -> Vec<u8> {
        let prefix = [0x30_u8, 42, 0x30, 5, 6, 3, 43, 101, 112, 3, 33, 0];
        [&prefix[..], pair.public_key().as_ref()].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::testing::{der, key_pair};
    use super::*;

    #[test]
    fn short_rsa_keys_are_refused() {
        assert_eq!(PublicKey::rsa(&[1; 128], &[1, 0, 1]), None);
        let padded = [&[0_u8][..], &[200; 256]].concat();
        let expected = PublicKey::Rsa(vec![200; 256], vec![1, 0, 1]);
        assert_eq!(PublicKey::rsa(&padded, &[1, 0, 1]), Some(expected));
    }

    proptest::proptest! {
        #[test]
        fn damaged_key_never_panics(at in 0..44_usize, byte: u8, length in 0..=44_usize) {
            let mut bytes = der(&key_pair(1));
            bytes[at] = byte;
            let parsed = PublicKey::from_der(&bytes[..length]);
            assert!(parsed.is_none() || length == 44);
        }
    }
}
