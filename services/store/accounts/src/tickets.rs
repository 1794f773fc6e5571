//! Tickets: short-lived values that only this service can issue, on any node. They serve as the challenges of
//! passkeys, as the secret of a login at the provider, and as confirmations.
//!
//! A ticket carries its own expiry and MAC, so issuing one stores nothing, and a flood of requests
//! cannot displace the ticket of a user.

use crate::encoding::{decode, encode};
use crate::registry::{Registry, to_error};
use members::Registry as _;
use protocol::accounts::{AccountsError, TICKET_KEY};
use protocol::metadata::{MetadataError, VaultEntry, VaultSecret, request};
use ring::hmac::{self, HMAC_SHA256, Key};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// How long a ticket is valid.
pub(crate) const TICKET_MS: u64 = 10 * 60_000;
/// The same for a link in a mail, whose delivery can be delayed.
pub(crate) const MAIL_TICKET_MS: u64 = 60 * 60_000;
/// How far the clock of the issuing node may be ahead.
const CLOCK_SKEW_MS_MAX: u64 = 10 * 60_000;
/// The maximum number of used tickets that an account remembers.
const USED_MAX: usize = 8;
/// The expiry and 16 random bytes.
const CONTENT_BYTES: usize = 24;

pub(crate) struct Tickets {
    key: Key,
}

/// The expiry times of the latest tickets that an account has used. They are stored with the
/// account, so that no other node accepts such a ticket again.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct UsedTickets(BTreeSet<u64>);

impl Tickets {
    fn new(secret: &[u8]) -> Self {
        Self {
            key: Key::new(HMAC_SHA256, secret),
        }
    }

    /// Reads the cluster's key, and creates it if there is none.
    pub(crate) async fn load(registry: &Registry) -> Result<Self, AccountsError> {
        let read = || {
            registry.ask(request::VaultEntry {
                name: TICKET_KEY.into(),
            })
        };
        let mut entry = read().await.map_err(to_error)?;
        if entry.is_none() {
            let create = request::PutVaultEntry(VaultEntry {
                name: TICKET_KEY.into(),
                revision: 0,
                value: Vec::new(),
                due_ms: None,
                secret: VaultSecret::Plain(runtime::random::<32>().into()),
            });
            entry = match registry.ask(create).await {
                Ok(()) | Err(MetadataError::PreconditionFailed) => {
                    read().await.map_err(to_error)?
                }
                Err(error) => return Err(to_error(error)),
            };
        }
        match entry.map(|entry| entry.secret) {
            Some(VaultSecret::Plain(secret)) => Ok(Self::new(&secret)),
            _ => Err(AccountsError::Unavailable(
                "cannot read the key for logins; try again".into(),
            )),
        }
    }

    /// A new ticket that is valid only for `purpose`.
    pub(crate) fn issue(&self, purpose: &str, lifetime_ms: u64, now_ms: u64) -> String {
        let expiry = (now_ms + lifetime_ms).to_be_bytes();
        let content = [&expiry[..], &runtime::random::<16>()].concat();
        let tag = hmac::sign(&self.key, &[&content, purpose.as_bytes()].concat());
        encode([&content, tag.as_ref()].concat())
    }

    /// The expiry of a ticket that is authentic and has not expired.
    pub(crate) fn verify(
        &self,
        ticket: &str,
        purpose: &str,
        lifetime_ms: u64,
        now_ms: u64,
    ) -> Option<u64> {
        let bytes = decode(ticket)?;
        let (content, tag) = bytes.split_at_checked(CONTENT_BYTES)?;
        hmac::verify(&self.key, &[content, purpose.as_bytes()].concat(), tag).ok()?;
        let expiry_ms = u64::from_be_bytes(*content.first_chunk()?);
        (now_ms < expiry_ms && is_credible(expiry_ms, lifetime_ms, now_ms)).then_some(expiry_ms)
    }
}

impl UsedTickets {
    /// Marks a ticket as used. False if it was used before, or is too old to tell.
    pub(crate) fn redeem(&mut self, expiry_ms: u64, now_ms: u64) -> bool {
        self.0
            .retain(|used_ms| is_credible(*used_ms, TICKET_MS, now_ms));
        self.0.insert(expiry_ms)
            && (self.0.len() <= USED_MAX || self.0.pop_first() != Some(expiry_ms))
    }
}

/// False for an expiry that only a wrong clock can have produced.
fn is_credible(expiry_ms: u64, lifetime_ms: u64, now_ms: u64) -> bool {
    expiry_ms <= now_ms + lifetime_ms + CLOCK_SKEW_MS_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 100 * TICKET_MS;

    #[test]
    fn ticket_is_valid_for_its_key_and_purpose_until_it_expires() {
        let ticket = Tickets::new(b"key").issue("passkey", TICKET_MS, NOW_MS);
        let (tickets, end_ms) = (Tickets::new(b"key"), NOW_MS + TICKET_MS);
        assert_eq!(
            tickets.verify(&ticket, "passkey", TICKET_MS, end_ms - 1),
            Some(end_ms)
        );
        assert_eq!(
            Tickets::new(b"other").verify(&ticket, "passkey", TICKET_MS, NOW_MS),
            None
        );
        // Another encoding has the same expiry, so it counts as the same ticket.
        let padded = format!("{ticket}=");
        assert_eq!(
            tickets.verify(&padded, "passkey", TICKET_MS, NOW_MS),
            Some(end_ms)
        );
        for (ticket, purpose, now_ms) in [
            (ticket.as_str(), "provider", NOW_MS),
            (&ticket, "passkey", end_ms),
            (&ticket, "passkey", 0),
            ("", "passkey", NOW_MS),
        ] {
            assert_eq!(tickets.verify(ticket, purpose, TICKET_MS, now_ms), None);
        }
    }

    #[test]
    fn link_in_a_mail_is_valid_for_an_hour() {
        let tickets = Tickets::new(b"key");
        let ticket = tickets.issue("recovery", MAIL_TICKET_MS, NOW_MS);
        let times = [0, NOW_MS, NOW_MS + 3_599_999, NOW_MS + 3_600_000];
        let valid = times.map(|now_ms| {
            tickets
                .verify(&ticket, "recovery", MAIL_TICKET_MS, now_ms)
                .is_some()
        });
        assert_eq!(valid, [false, true, true, false]);
    }

    #[test]
    fn logins_with_a_wrong_clock_lock_nobody_out() {
        let mut used = UsedTickets::default();
        assert!((1..20).all(|number| used.redeem(2 * NOW_MS + number, 2 * NOW_MS)));
        assert!(used.redeem(NOW_MS + 1, NOW_MS));
    }

    proptest::proptest! {
        #[test]
        fn no_ticket_is_redeemed_twice(expiries: Vec<u8>) {
            let (mut used, mut accepted) = (UsedTickets::default(), BTreeSet::new());
            for expiry in expiries {
                match used.redeem(expiry.into(), 0) {
                    true => assert!(accepted.insert(expiry)),
                    false => assert!(accepted.last() >= Some(&expiry)),
                }
                assert!(used.0.len() <= USED_MAX);
            }
        }
    }
}
