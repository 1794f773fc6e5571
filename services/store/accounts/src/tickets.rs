//! Tickets: short-lived values that only this process can issue. They serve as the challenges of
//! passkeys, as the secret of a login at the provider, and as confirmations.
//!
//! A ticket carries its own expiry and MAC, so issuing one stores nothing, and a flood of requests
//! cannot displace the ticket of a user.

use crate::encoding::{decode, encode};
use ring::hmac::{self, HMAC_SHA256, Key};
use std::collections::BTreeMap;

/// How long a ticket is valid.
pub(crate) const TICKET_MS: u64 = 10 * 60_000;
/// The maximum number of used tickets that have not expired. Only a successful login uses one.
const USED_MAX: usize = 16_384;
/// The expiry and 16 random bytes.
const CONTENT_BYTES: usize = 24;

pub(crate) struct Tickets {
    key: Key,
    /// The content of each used ticket, with its expiry.
    used: BTreeMap<Vec<u8>, u64>,
}

impl Tickets {
    pub(crate) fn new() -> Self {
        Self {
            key: Key::new(HMAC_SHA256, &runtime::random::<32>()),
            used: BTreeMap::new(),
        }
    }

    /// A new ticket that is valid only for `purpose`.
    pub(crate) fn issue(&self, purpose: &str, now_ms: u64) -> String {
        let expiry = (now_ms + TICKET_MS).to_be_bytes();
        let content = [&expiry[..], &runtime::random::<16>()].concat();
        let tag = hmac::sign(&self.key, &[&content, purpose.as_bytes()].concat());
        encode([&content, tag.as_ref()].concat())
    }

    /// Whether the ticket is authentic, unused and not expired.
    pub(crate) fn is_valid(&self, ticket: &str, purpose: &str, now_ms: u64) -> bool {
        self.open(ticket, purpose, now_ms).is_some()
    }

    /// Like [`Tickets::is_valid`], and marks the ticket as used.
    pub(crate) fn redeem(&mut self, ticket: &str, purpose: &str, now_ms: u64) -> bool {
        self.used.retain(|_, expiry_ms| *expiry_ms > now_ms);
        match self.open(ticket, purpose, now_ms) {
            Some((content, expiry_ms)) if self.used.len() < USED_MAX => {
                self.used.insert(content, expiry_ms);
                true
            }
            _ => false,
        }
    }

    fn open(&self, ticket: &str, purpose: &str, now_ms: u64) -> Option<(Vec<u8>, u64)> {
        let bytes = decode(ticket)?;
        let (content, tag) = bytes.split_at_checked(CONTENT_BYTES)?;
        hmac::verify(&self.key, &[content, purpose.as_bytes()].concat(), tag).ok()?;
        let expiry_ms = u64::from_be_bytes(*content.first_chunk()?);
        (now_ms < expiry_ms && !self.used.contains_key(content))
            .then(|| (content.into(), expiry_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_is_valid_once_for_its_purpose_until_it_expires() {
        let mut tickets = Tickets::new();
        let ticket = tickets.issue("passkey", 0);
        assert!(!Tickets::new().is_valid(&ticket, "passkey", 0));
        assert!(!tickets.redeem(&ticket, "provider", 0));
        assert!(!tickets.redeem(&ticket, "passkey", TICKET_MS));
        assert!(tickets.redeem(&ticket, "passkey", TICKET_MS - 1));
        assert!(!tickets.redeem(&ticket, "passkey", TICKET_MS - 1));
        assert!(!tickets.redeem(&format!("{ticket}="), "passkey", 1));
        assert!(!tickets.redeem("", "passkey", TICKET_MS) && tickets.used.is_empty());
    }
}
