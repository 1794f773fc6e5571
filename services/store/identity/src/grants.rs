//! The redeemed codes of one user. A conditional write makes each code work once in the cluster.

use crate::{MINUTE_MS, Service, unavailable};
use members::vault;
use protocol::accounts::AccountsError;
use protocol::metadata::MetadataError;
use protocol::metadata::scope::members::GRANTS_PREFIX;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// How long a code is valid. It covers an election after the loss of a home.
pub(crate) const CODE_MS: u64 = 2 * MINUTE_MS;
/// How long a redeemed code is remembered. The rest allows for the nodes' clocks.
const REMEMBERED_MS: u64 = CODE_MS + 5 * MINUTE_MS;
const GRANTS_MAX: usize = 100;
/// The maximum number of remembered codes of one client, so that a redirect loop harms no other.
const RECENT_MAX: usize = 30;
/// Concurrent logins of one user conflict, such as those of a browser that restores its tabs.
const ATTEMPTS_MAX: usize = 32;

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Grant {
    /// Identifies the code, and all tokens that come from it.
    pub(crate) id: u64,
    /// The application. All sites share the empty name, because members can create them.
    pub(crate) client: String,
    /// Random for each redemption and rotation. It identifies the current refresh token, and tells a
    /// repeated write from a repeated code.
    pub(crate) serial: u64,
    pub(crate) redeemed_ms: u64,
    /// When its tokens expire; 0 if there are none, or they are revoked.
    pub(crate) expires_ms: u64,
}

/// Ordered by age.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Grants(Vec<Grant>);

impl Grants {
    /// False for a used code, whose tokens this revokes (RFC 6749, 4.1.2).
    pub(crate) fn redeem(&mut self, new: &Grant) -> Result<bool, AccountsError> {
        let now_ms = new.redeemed_ms;
        if self.0.iter().any(|old| old.id == new.id) {
            return Ok(self.rotate(new.id, new.serial, new.serial));
        }
        let is_recent = |old: &Grant| now_ms.abs_diff(old.redeemed_ms) < REMEMBERED_MS;
        self.0
            .retain(|old| is_recent(old) || now_ms < old.expires_ms);
        let own = self.0.iter().filter(|old| old.client == new.client);
        if own.filter(|old| is_recent(old)).count() >= RECENT_MAX {
            return Err(AccountsError::throttled(MINUTE_MS));
        }
        if self.0.len() >= GRANTS_MAX {
            // An application with frequent logins must not displace the tokens of another.
            let count = |client| self.0.iter().filter(|old| old.client == client).count();
            let candidates = self.0.iter().enumerate().filter(|(_, old)| !is_recent(old));
            let oldest = candidates.min_by_key(|&(_, old)| Reverse(count(old.client.as_str())));
            let (index, _) = oldest.ok_or_else(|| AccountsError::throttled(MINUTE_MS))?;
            self.0.remove(index);
        }
        self.0.push(new.clone());
        Ok(true)
    }

    /// Replaces a serial. If it is outdated, a token was copied: this revokes the grant, and fails.
    pub(crate) fn rotate(&mut self, id: u64, old: u64, new: u64) -> bool {
        match self.0.iter_mut().find(|grant| grant.id == id) {
            Some(grant) if [old, new].contains(&grant.serial) => {
                grant.serial = new;
                true
            }
            _ => {
                self.revoke(id);
                false
            }
        }
    }

    pub(crate) fn revoke(&mut self, id: u64) {
        let matching = self.0.iter_mut().filter(|grant| grant.id == id);
        matching.for_each(|grant| grant.expires_ms = 0);
    }

    pub(crate) fn is_valid(&self, id: u64, now_ms: u64) -> bool {
        let mut grants = self.0.iter();
        grants.any(|grant| grant.id == id && now_ms < grant.expires_ms)
    }
}

impl Service {
    /// Runs `step` on a user's current grants, and stores them if it has changed them.
    pub(crate) async fn with_grants(
        &self,
        user_id: &str,
        step: &dyn Fn(&mut Grants) -> Result<bool, AccountsError>,
    ) -> Result<bool, AccountsError> {
        let name = format!("{GRANTS_PREFIX}{user_id}");
        for attempt in 0..ATTEMPTS_MAX {
            let stored = vault::read::<Grants>(&self.registry, &name).await;
            let (stored, revision) = stored.map_err(unavailable)?;
            let before = stored.unwrap_or_default();
            let mut grants = before.clone();
            let result = step(&mut grants)?;
            if grants == before {
                return Ok(result);
            }
            match vault::write(&self.registry, &name, revision, &grants).await {
                Err(MetadataError::PreconditionFailed) => {}
                // The leader may just have been lost, and applications do not repeat a request.
                Err(MetadataError::Unavailable(_)) if attempt == 0 => {}
                written => return written.map(|()| result).map_err(unavailable),
            }
        }
        Err(AccountsError::Throttled(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(id: u64, client: &str, serial: u64, redeemed_ms: u64) -> Grant {
        Grant {
            id,
            client: client.into(),
            serial,
            redeemed_ms,
            expires_ms: u64::MAX,
        }
    }

    #[test]
    fn repeated_code_revokes_but_a_repeated_write_does_not() {
        let mut grants = Grants::default();
        for (serial, is_accepted) in [(1, true), (1, true), (2, false)] {
            assert_eq!(grants.redeem(&grant(7, "git", serial, 0)), Ok(is_accepted));
            assert_eq!(grants.is_valid(7, 0), is_accepted);
        }
    }

    #[test]
    fn frequent_logins_displace_only_their_own_tokens() {
        let mut grants = Grants::default();
        for id in 0..150 {
            let client = if id == 0 { "chat" } else { "wiki" };
            let new = grant(id, client, 0, id * MINUTE_MS);
            assert_eq!(grants.redeem(&new), Ok(true));
        }
        let valid = [0, 50, 51].map(|id| grants.is_valid(id, 0));
        assert_eq!(valid, [true, false, true]);
    }

    #[test]
    fn redirect_loop_harms_no_other_application() {
        let (mut grants, now_ms) = (Grants::default(), 60 * MINUTE_MS);
        assert_eq!(grants.redeem(&grant(0, "chat", 0, 0)), Ok(true));
        let accepted = (1..200).filter(|id| grants.redeem(&grant(*id, "", 0, now_ms)).is_ok());
        assert_eq!(accepted.count(), RECENT_MAX);
        assert_eq!(grants.redeem(&grant(200, "git", 0, now_ms)), Ok(true));
        assert!(grants.is_valid(0, now_ms));
    }

    proptest::proptest! {
        #[test]
        fn no_code_works_twice(ids in proptest::collection::vec(0..150_u64, 0..300)) {
            let (mut grants, mut accepted) = (Grants::default(), std::collections::BTreeSet::new());
            for (serial, id) in (0..).zip(ids) {
                if grants.redeem(&grant(id, &id.to_string(), serial, serial * CODE_MS / 300)) == Ok(true) {
                    assert!(accepted.insert(id));
                }
                assert!(grants.0.len() <= GRANTS_MAX);
            }
        }
    }
}
