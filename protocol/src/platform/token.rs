//! The invitation with which a new node joins the cluster: a single string, which the operator
//! copies from a member to the new node.
//!
//! The text is base64url (RFC 4648, 5) without padding. It encodes the version (1), the cluster,
//! the secret, the key of the inviting node, its mesh address as text, and the first four bytes of
//! the BLAKE3 hash of all that. The hash detects a token that was truncated or mistyped.
//!
//! A token with additional contacts has version 2, which nodes before release 0.3 cannot read. It
//! encodes the version, the [`Token`] in postcard, and the hash.

use crate::cluster::{ClusterId, NodeKey, address_of};
use crate::paths::Contact;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

/// The versions of the encoding.
const ONE_CONTACT: u8 = 1;
const SEVERAL_CONTACTS: u8 = 2;
/// The maximum length of [`Token::others`].
pub const OTHER_CONTACTS_MAX: usize = 4;
/// The length of the checksum at the end.
const CHECKSUM_BYTES: usize = 4;
/// The longest token, in bytes.
pub const TOKEN_BYTES_MAX: usize = 512;

/// An invitation.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The cluster.
    pub cluster: ClusterId,
    /// The secret. The cluster stores only its hash. The first node to present it may join.
    pub secret: [u8; 32],
    /// The key of the inviting node, which the new node contacts.
    pub key: NodeKey,
    /// The address at which that node's bus accepts connections.
    pub mesh: SocketAddr,
    /// Additional addresses of that node or of other members. Any member can admit the new node.
    pub others: Vec<Contact>,
}

/// Why a string is not a valid token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// Truncated or mistyped.
    #[error("invalid token; copy the complete token that `trousseau node invite` printed")]
    Damaged,
    /// The token was created by a different version of the program.
    #[error(
        "token has format {0}, which this release cannot read; run the same release on both nodes"
    )]
    Version(u8),
}

impl fmt::Debug for Token {
    // Secrets must not appear in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "Token({} by {} at {})",
            self.cluster, self.key, self.mesh
        )
    }
}

impl Token {
    /// The hash of the secret, which the cluster stores.
    pub fn secret_hash(secret: &[u8; 32]) -> [u8; 32] {
        *blake3::hash(secret).as_bytes()
    }

    /// All nodes and addresses at which the new node may ask for admission.
    pub fn contacts(&self) -> Vec<Contact> {
        [&[(self.key, self.mesh)], &self.others[..]].concat()
    }

    /// The text form.
    pub fn to_text(&self) -> String {
        let mut bytes = if self.others.is_empty() {
            let mesh = self.mesh.to_string();
            let parts: [&[u8]; 5] = [
                &[ONE_CONTACT],
                &self.cluster.0,
                &self.secret,
                &self.key.0,
                mesh.as_bytes(),
            ];
            parts.concat()
        } else {
            // Encoding into a vector cannot fail.
            postcard::to_vec(&(SEVERAL_CONTACTS, self)).unwrap_or_default()
        };
        bytes.extend_from_slice(&checksum(&bytes));
        URL_SAFE_NO_PAD.encode(bytes)
    }
}

impl FromStr for Token {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        if text.len() > TOKEN_BYTES_MAX {
            return Err(TokenError::Damaged);
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).ok();
        let bytes = bytes.ok_or(TokenError::Damaged)?;
        let split = bytes.split_last_chunk::<CHECKSUM_BYTES>();
        let (body, found) = split.ok_or(TokenError::Damaged)?;
        if checksum(body) != *found {
            return Err(TokenError::Damaged);
        }
        let (version, rest) = body.split_first().ok_or(TokenError::Damaged)?;
        let token = match *version {
            ONE_CONTACT => decode_one_contact(rest),
            SEVERAL_CONTACTS => postcard::from_bytes(rest).ok(),
            other => return Err(TokenError::Version(other)),
        };
        // Accepts only the canonical text, so that each token has exactly one form.
        let is_valid =
            |token: &Self| token.others.len() <= OTHER_CONTACTS_MAX && token.to_text() == text;
        token.filter(is_valid).ok_or(TokenError::Damaged)
    }
}

fn decode_one_contact(bytes: &[u8]) -> Option<Token> {
    let (cluster, rest) = bytes.split_first_chunk()?;
    let (secret, rest) = rest.split_first_chunk()?;
    let (key, mesh) = rest.split_first_chunk()?;
    Some(Token {
        cluster: ClusterId(*cluster),
        secret: *secret,
        key: NodeKey(*key),
        mesh: address_of(std::str::from_utf8(mesh).ok()?)?,
        others: Vec::new(),
    })
}

fn checksum(bytes: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let hash = blake3::hash(bytes);
    let first = hash.as_bytes().first_chunk();
    first.copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a panic is how a test fails"
    )]
    use super::*;
    use proptest::prelude::*;

    fn token() -> Token {
        Token {
            cluster: ClusterId([1; 16]),
            secret: [2; 32],
            key: NodeKey([3; 32]),
            mesh: "192.168.1.20:3901".parse().unwrap(),
            others: Vec::new(),
        }
    }

    #[test]
    fn token_text_is_one_word_and_parses_to_the_same_token() {
        for mesh in ["192.168.1.20:3901", "[2001:db8::1]:65535"] {
            let token = Token {
                mesh: mesh.parse().unwrap(),
                ..token()
            };
            let text = token.to_text();
            assert!(
                text.len() <= TOKEN_BYTES_MAX && !text.starts_with('-'),
                "{text}"
            );
            assert!(
                text.bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
            );
            assert_eq!(text.parse(), Ok(token));
        }
    }

    #[test]
    fn token_holds_a_limited_number_of_further_contacts() {
        let contact = (NodeKey([4; 32]), ([0xffff; 8], u16::MAX).into());
        let with = |count| Token {
            mesh: contact.1,
            others: vec![contact; count],
            ..token()
        };
        let longest = with(OTHER_CONTACTS_MAX);
        assert_eq!(longest.to_text().parse(), Ok(longest));
        let too_long = with(OTHER_CONTACTS_MAX + 1).to_text();
        assert_eq!(too_long.parse::<Token>(), Err(TokenError::Damaged));
    }

    #[test]
    fn other_token_format_and_damage_are_different_errors() {
        let mut bytes = URL_SAFE_NO_PAD.decode(token().to_text()).unwrap();
        bytes.truncate(bytes.len() - CHECKSUM_BYTES);
        *bytes.first_mut().unwrap() = 9;
        bytes.extend_from_slice(&checksum(&bytes));
        let text = URL_SAFE_NO_PAD.encode(bytes);
        assert_eq!(text.parse::<Token>(), Err(TokenError::Version(9)));
        assert_eq!("".parse::<Token>(), Err(TokenError::Damaged));
    }

    #[test]
    fn debug_form_hides_the_secret() {
        let text = format!("{:?}", token());
        assert!(!text.contains("0202") && !text.contains("2, 2"), "{text}");
    }

    proptest! {
        #[test]
        fn mistyped_or_truncated_token_is_refused(at: prop::sample::Index, letter in "[A-Za-z0-9_-]") {
            let text = token().to_text();
            let at = at.index(text.len());
            let mut typo = text.clone();
            typo.replace_range(at..=at, &letter);
            if typo != text {
                prop_assert_eq!(typo.parse::<Token>(), Err(TokenError::Damaged));
            }
            prop_assert_eq!(text[..at].parse::<Token>(), Err(TokenError::Damaged));
        }

        #[test]
        fn each_valid_token_has_one_text_form(text in "\\PC{0,300}") {
            if let Ok(token) = text.parse::<Token>() {
                prop_assert_eq!(token.to_text(), text);
            }
        }
    }
}
