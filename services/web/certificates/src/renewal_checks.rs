//! Asks the CA once a day whether a certificate needs an early renewal (ARI, RFC 9773).
//!
//! The nodes that use the same CA share a cursor in the vault. A node claims one page of
//! certificates by moving the cursor past it, with a compare-and-swap. That node wakes up when the
//! next page is due, so the others take over only if it stops. The rest of its page then waits for
//! the next round.

use crate::acme::Authority;
use crate::vault::{Vault, new_entry};
use protocol::metadata::reply::VaultEntries;
use protocol::metadata::{VaultEntry, VaultSecret};
use runtime::unix_ms;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use stored_certificates::{PREFIX, Source, StoredCertificate};
use tokio::time::sleep;

/// The cursor's entry is named by this prefix plus the CA's URL. Backups omit `backup/`.
const CURSOR: &str = "backup/renewal-check/";
/// The time between the starts of two rounds, unless a round takes longer.
const ROUND_MS: u64 = 24 * 3_600_000;
/// The pause after a page, for each of its certificates.
const CERTIFICATE_PAUSE_MS: u64 = 1_000;
/// How often a node looks whether a page is due.
const POLL_INTERVAL: Duration = Duration::from_secs(600);
/// A renewal moves only by more than this. It exceeds the duration of a claim, so a check never
/// ends the claim of a running order.
const MOVE_MS_MIN: u64 = 3_600_000;

/// The progress of a round.
#[derive(Default, Serialize, Deserialize)]
struct Cursor {
    /// The last entry that was claimed; `None` between rounds.
    after: Option<String>,
    round_start_ms: u64,
    /// When the next page is due.
    due_ms: u64,
}

impl Cursor {
    /// A time in the far future comes from a wrong clock, and must not stop the checks.
    fn is_due(&self, now_ms: u64) -> bool {
        self.due_ms <= now_ms || self.due_ms > now_ms + 2 * ROUND_MS
    }

    /// The cursor after a page with `count` entries, which continues at `next`.
    fn advance(&self, count: usize, next: Option<String>, now_ms: u64) -> Self {
        let round_start_ms = match self.after {
            Some(_) => self.round_start_ms.min(now_ms),
            None => now_ms,
        };
        let due_ms = match next {
            Some(_) => now_ms + count as u64 * CERTIFICATE_PAUSE_MS,
            None => round_start_ms + ROUND_MS,
        };
        Self {
            after: next,
            round_start_ms,
            due_ms,
        }
    }
}

/// Takes part in the checks until the process exits.
pub(crate) async fn repeat(authority: &Authority, vault: &Vault) {
    loop {
        let pause = match check_page(authority, vault).await {
            Ok(Some(due_ms)) => Duration::from_millis(due_ms.saturating_sub(unix_ms())),
            Ok(None) => POLL_INTERVAL,
            Err(why) => {
                runtime::warn!("cannot check for early renewals: {why}");
                POLL_INTERVAL
            }
        };
        // Timers and the wall clock drift apart. A node that wakes up too early loses its turn.
        sleep(pause.min(POLL_INTERVAL) + Duration::from_millis(100)).await;
    }
}

/// Checks the next page if it is due. Returns when the following one is due, or `None` if this node
/// has claimed no page.
async fn check_page(authority: &Authority, vault: &Vault) -> Result<Option<u64>, String> {
    let is_rate_limited = || authority.not_before_ms.get() > unix_ms();
    // A CA at which the cluster has no account has issued none of its certificates.
    if is_rate_limited() || !authority.has_account().await? {
        return Ok(None);
    }
    let name = format!("{CURSOR}{}", authority.directory());
    let entry = vault.get(&name).await?;
    let revision = entry.as_ref().map_or(0, |entry| entry.revision);
    let cursor = entry.and_then(|entry| serde_json::from_slice(&entry.value).ok());
    let cursor: Cursor = cursor.unwrap_or_default();
    if !cursor.is_due(unix_ms()) {
        return Ok(None);
    }
    let VaultEntries { entries, next } = vault.page(PREFIX, cursor.after.clone(), None).await?;
    let cursor = cursor.advance(entries.len(), next, unix_ms());
    let value = serde_json::to_vec(&cursor).map_err(|error| error.to_string())?;
    let claim = VaultEntry {
        revision,
        ..new_entry(&name, &value, Vec::new())
    };
    if !vault.put(claim).await? {
        return Ok(None);
    }
    for entry in entries.into_iter().take_while(|_| !is_rate_limited()) {
        check(authority, vault, entry).await?;
    }
    Ok(Some(cursor.due_ms))
}

/// Asks the CA about one certificate. Another CA's certificate gets no suggestion.
async fn check(authority: &Authority, vault: &Vault, listed: VaultEntry) -> Result<(), String> {
    let is_healthy =
        |stored: &StoredCertificate| stored.source == Source::Authority && stored.failure.is_none();
    let Some(mut stored) = StoredCertificate::from_entry(&listed).filter(is_healthy) else {
        return Ok(());
    };
    let suggested_ms = authority.suggested_renewal_ms(&stored).await;
    let Some(due_ms) = earlier_renewal_ms(listed.due_ms, suggested_ms, unix_ms()) else {
        return Ok(());
    };
    // The listing omits the key.
    let current = vault.get(&listed.name).await?;
    let current = current.filter(|entry| entry.value == listed.value);
    let Some(VaultSecret::Plain(key)) = current.map(|entry| entry.secret) else {
        return Ok(());
    };
    // The node that orders must not ask again: without a response, it would postpone the renewal.
    stored.is_renewal_forced = true;
    let moved = stored.to_entry(listed.name, listed.revision, Some(due_ms), key)?;
    vault.put(moved).await.map(drop)
}

/// The new time of a renewal, if the CA suggests a much earlier one. A later one needs no write,
/// because the CA is asked again when the entry is due.
fn earlier_renewal_ms(due_ms: Option<u64>, suggested_ms: Option<u64>, now_ms: u64) -> Option<u64> {
    // An entry that is long overdue would count as abandoned.
    let at_ms = suggested_ms?.max(now_ms);
    (at_ms < due_ms?.saturating_sub(MOVE_MS_MIN)).then_some(at_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = 1_000 * ROUND_MS;

    #[test]
    fn only_a_much_earlier_suggestion_is_written() {
        let check = |due_ms, suggested_ms, expected| {
            let moved = earlier_renewal_ms(Some(due_ms), suggested_ms, NOW_MS);
            assert_eq!(moved, expected, "{due_ms} {suggested_ms:?}");
        };
        let (tomorrow_ms, due_ms) = (NOW_MS + ROUND_MS, NOW_MS + 60 * ROUND_MS);
        check(due_ms, None, None);
        check(due_ms, Some(due_ms), None);
        check(due_ms, Some(due_ms - 60_000), None);
        check(due_ms, Some(due_ms + ROUND_MS), None);
        check(due_ms, Some(tomorrow_ms), Some(tomorrow_ms));
        check(due_ms, Some(0), Some(NOW_MS));
        check(NOW_MS + crate::orders::CLAIM_MS, Some(0), None);
    }

    #[test]
    fn round_is_paced_and_starts_once_a_day() {
        for (pages, last_page_ms) in [(1, 0), (1_250, 49_960_000)] {
            let (mut cursor, mut now_ms) = (Cursor::default(), NOW_MS);
            for _round in 0..2 {
                let start_ms = now_ms;
                for page in 1..=pages {
                    assert!(cursor.is_due(now_ms));
                    assert!(page < pages || now_ms == start_ms + last_page_ms);
                    cursor = cursor.advance(40, (page < pages).then(|| page.to_string()), now_ms);
                    assert!(!cursor.is_due(now_ms));
                    now_ms = cursor.due_ms;
                }
                assert_eq!((&cursor.after, now_ms), (&None, start_ms + ROUND_MS));
            }
        }
    }

    #[test]
    fn wrong_clock_does_not_stop_the_checks() {
        let cursor = Cursor::default().advance(1, None, NOW_MS + 365 * ROUND_MS);
        assert!(cursor.is_due(NOW_MS));
    }
}
