//! Replay protection: a signed command includes a recent challenge from this process, and each
//! signature is accepted once. Client clocks are irrelevant.

use protocol::message;
use protocol::message::Message;
use protocol::metadata::{KeyUser, user_id};
use std::collections::{BTreeMap, BTreeSet};

/// A challenge is handed out for this long, and is accepted for twice as long.
const PERIOD_MS: u64 = 60_000;
/// The maximum number of commands per key and challenge.
pub(super) const COMMANDS_MAX: usize = 600;
/// The same for an administrator, who uploads files in pieces of 23 KB.
pub(super) const ADMIN_COMMANDS_MAX: usize = 20_000;

/// The name under which the commands of a key are counted. The access keys of a user share one,
/// because the user can create new ones at will.
pub(super) fn account_of(access_key: &str, user: Option<&KeyUser>) -> String {
    match user {
        Some(user) if !user.is_session => user_id(&user.name),
        _ => access_key.into(),
    }
}

/// The valid challenges, the oldest first.
#[derive(Default)]
pub(super) struct Challenges(Vec<Challenge>);

struct Challenge {
    text: String,
    created_ms: u64,
    /// Signatures by [`account_of`] their key.
    used_signatures: BTreeMap<String, BTreeSet<Vec<u8>>>,
}

impl Challenges {
    /// Expires old challenges, and returns the current one. Rotates to the random value `fresh`
    /// when a new challenge is due.
    pub(super) fn current(&mut self, now_ms: u64, fresh: String) -> String {
        self.0.retain(|one| now_ms < one.created_ms + 2 * PERIOD_MS);
        if let Some(last) = self.0.last()
            && now_ms < last.created_ms + PERIOD_MS
        {
            return last.text.clone();
        }
        self.0.push(Challenge {
            text: fresh.clone(),
            created_ms: now_ms,
            used_signatures: BTreeMap::new(),
        });
        fresh
    }

    pub(super) fn is_valid(&self, challenge: &str) -> bool {
        self.0.iter().any(|one| one.text == challenge)
    }

    /// Marks a verified signature as used.
    pub(super) fn mark_used(
        &mut self,
        challenge: &str,
        account: &str,
        signature: Vec<u8>,
        limit: usize,
    ) -> Result<(), Message> {
        let found = self.0.iter_mut().find(|one| one.text == challenge);
        let found = found
            .ok_or_else(|| message!("command-expired", "the command has expired; try again"))?;
        let used_signatures = found.used_signatures.entry(account.into()).or_default();
        if used_signatures.len() >= limit {
            return Err(message!(
                "too-many-commands",
                "this key has sent too many commands: wait for two minutes"
            ));
        }
        used_signatures
            .insert(signature)
            .ok_or_else(|| "this signature was used already".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_is_single_use_and_expires() {
        let mut all = Challenges::default();
        assert_eq!(all.current(0, "a".into()), "a");
        assert_eq!(all.mark_used("a", "key", vec![1], COMMANDS_MAX), Ok(()));
        assert_eq!(all.current(59_999, "b".into()), "a");
        assert_eq!(all.current(60_000, "c".into()), "c");
        assert!(all.mark_used("a", "key", vec![1], COMMANDS_MAX).is_err());
        assert_eq!(all.mark_used("a", "key", vec![2], COMMANDS_MAX), Ok(()));
        all.current(120_000, "d".into());
        assert!(all.mark_used("a", "key", vec![3], COMMANDS_MAX).is_err() && all.is_valid("c"));
    }

    #[test]
    fn keys_of_a_user_share_a_limit_that_spares_the_sessions() {
        let account = |access_key: &str, is_session: bool| {
            let user = KeyUser {
                name: "ana".into(),
                role: None,
                is_session,
                expires_ms: None,
                ceiling: None,
            };
            account_of(access_key, Some(&user))
        };
        assert_eq!(account("A", false), account("B", false));
        assert_ne!(account("A", false), account("C", true));
        assert_ne!(account_of("A", None), account_of("B", None));
    }

    #[test]
    fn rate_limit_is_per_key() {
        let mut all = Challenges::default();
        all.current(0, "a".into());
        let accepted = (0..1_000_u32).filter(|n| {
            all.mark_used("a", "flood", n.to_le_bytes().into(), COMMANDS_MAX)
                .is_ok()
        });
        assert_eq!(accepted.count(), COMMANDS_MAX);
        assert_eq!(all.mark_used("a", "other", vec![1], COMMANDS_MAX), Ok(()));
    }
}
