//! `certificate`: the certificates of hosts, and the root of the local authority.

use crate::publish::advice;
use crate::safety::{Finding, Level};
use crate::vault;
use console::Console;
use console::report::{Answer, CommandError, Report, format_duration};
use protocol::metadata::{Change, VaultEntry, VaultSecret};
use s3_wire::dates::{self, LogDate};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use stored_certificates::{
    LOCAL_AUTHORITY, PREFIX, Source, StoredCertificate, entry_name, entry_names, to_pem,
};
use tokio::time::{sleep, timeout};

const USAGE: &str = "usage: certificate list | certificate add --file CHAIN.pem --file KEY.pem | certificate order HOST | \
                     certificate remove HOST | certificate authority";
const DAY_MS: u64 = 24 * 3_600_000;
/// From this time before its end on, `status` tells of a certificate that nobody has replaced.
const LATE_MS: u64 = 10 * DAY_MS;
/// The time between two looks at a certificate that is ordered.
const POLL_EVERY: Duration = Duration::from_millis(300);
/// `status` waits for the certificates no longer than this.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// All commands that begin with `certificate`. `input`: the files after `--file`.
pub(crate) async fn certificate(console: &Console, words: &[&str], input: Option<&str>) -> Answer {
    match (words, input) {
        (["list"], _) => {
            let all = all(console).await?;
            let columns = &["host", "source", "valid_until", "next_order", "problem"];
            Ok(Report::Table(columns, all.iter().map(facts).collect()))
        }
        (["add", ..], Some(input)) => add(console, input).await,
        (["order", host], _) => order(console, &host.to_ascii_lowercase()).await,
        (["remove", host], _) => remove(console, &host.to_ascii_lowercase()).await,
        (["authority"], _) => {
            let found = vault::get(console, LOCAL_AUTHORITY.into()).await?;
            let found = found.ok_or_else(|| {
                CommandError::Failed(
                    "there is no local authority yet: it is made when a node starts with --https"
                        .into(),
                )
            })?;
            let pem = to_pem(&found.value);
            let facts = json!({"certificate": pem});
            Ok(Report::Done(pem.trim_end().into(), facts))
        }
        _ => Err(CommandError::Usage(USAGE.into())),
    }
}

/// What became of a wish for a certificate.
pub(crate) enum Wanted {
    /// An authority has made it, so it has reached this cluster from outside.
    Ordered,
    /// The operator has added it.
    Own,
    /// The authority's reason.
    Failed(String),
    /// Nothing yet.
    Late,
}

/// Orders a certificate for a host, unless it has one, and waits for it.
pub(crate) async fn wait_for(
    console: &Console,
    host: &str,
    within: Duration,
) -> Result<Wanted, CommandError> {
    let until = Instant::now() + within;
    // A failure from before does not count.
    let begun_ms = runtime::unix_ms();
    let mut is_ordered = false;
    while Instant::now() < until {
        let mut found = None;
        for name in entry_names(host) {
            let entry = vault::get(console, name).await?;
            found = found.or(entry.as_ref().and_then(StoredCertificate::of_entry));
        }
        match found {
            Some(stored) if !stored.chain.is_empty() && stored.until_ms > begun_ms => {
                return Ok(match stored.source {
                    Source::Authority => Wanted::Ordered,
                    Source::Operator => Wanted::Own,
                });
            }
            Some(StoredCertificate {
                failure: Some(failure),
                ..
            }) if failure.at_ms >= begun_ms => return Ok(Wanted::Failed(failure.why)),
            _ if !is_ordered => {
                order(console, host).await?;
                is_ordered = true;
            }
            _ => {}
        }
        sleep(POLL_EVERY).await;
    }
    Ok(Wanted::Late)
}

/// All certificates, each with its entry.
async fn all(console: &Console) -> Result<Vec<(VaultEntry, StoredCertificate)>, CommandError> {
    let entries = vault::list(console, PREFIX).await?.into_iter();
    let read = entries.filter_map(|entry| {
        let stored = StoredCertificate::of_entry(&entry)?;
        Some((entry, stored))
    });
    Ok(read.collect())
}

fn host_of(entry: &VaultEntry) -> &str {
    entry.name.strip_prefix(PREFIX).unwrap_or_default()
}

fn day(ms: u64) -> String {
    LogDate::of(ms / 1000).day("-")
}

fn facts((entry, stored): &(VaultEntry, StoredCertificate)) -> Value {
    let problem = stored.failure.as_ref().map(|failure| failure.why.as_str());
    let next_order = entry.due_ms.filter(|_| stored.source == Source::Authority);
    json!({
        "host": host_of(entry),
        "source": match stored.source {
            Source::Operator => "operator",
            Source::Authority => "authority",
        },
        "valid_until": (!stored.chain.is_empty()).then(|| day(stored.until_ms)),
        "until_ms": stored.until_ms,
        "next_order": next_order.map(|due_ms| dates::iso8601(due_ms.max(1))),
        "problem": problem,
        "names": stored.names,
    })
}

async fn add(console: &Console, input: &str) -> Answer {
    let read = stored_certificates::read(input).map_err(CommandError::Failed)?;
    let now_ms = runtime::unix_ms();
    if let Some((late, _)) = read.iter().find(|(stored, _)| stored.until_ms <= now_ms) {
        return Err(CommandError::Failed(format!(
            "the certificate of {} has ended on {}",
            late.names.join(", "),
            day(late.until_ms)
        )));
    }
    let mut sentences = Vec::new();
    for (stored, key) in &read {
        for host in &stored.names {
            let known = vault::get(console, entry_name(host)).await?;
            let revision = known.as_ref().map_or(0, |entry| entry.revision);
            let new = stored.to_entry(entry_name(host), revision, None, key.clone());
            let new = new.map_err(CommandError::Failed)?;
            // A repetition changes nothing.
            if known.is_none_or(|known| known.value != new.value) {
                console.change(Change::PutVaultEntry(new)).await?;
            }
        }
        let (names, until) = (stored.names.join(", "), day(stored.until_ms));
        sentences.push(format!(
            "The certificate of {names} is valid until {until}."
        ));
    }
    let names = read.iter().map(|(stored, _)| &stored.names);
    let facts = json!({"added": names.collect::<Vec<_>>()});
    Ok(Report::Done(sentences.join("\n"), facts))
}

async fn order(console: &Console, host: &str) -> Answer {
    let known = vault::get(console, entry_name(host)).await?;
    let revision = known.as_ref().map_or(0, |entry| entry.revision);
    let stored = known.as_ref().and_then(StoredCertificate::of_entry);
    let secret = known.map(|entry| entry.secret);
    let (stored, key) = match (stored, secret) {
        (Some(stored), Some(VaultSecret::Plain(key))) if stored.source == Source::Authority => {
            (stored, key)
        }
        (Some(_), _) => {
            return Err(CommandError::Failed(format!(
                "the certificate of {host} is your own: add another one, or remove it first"
            )));
        }
        _ => (StoredCertificate::wish(host), Vec::new()),
    };
    let wanted = StoredCertificate {
        is_wanted_now: true,
        ..stored
    };
    let wanted = wanted.to_entry(entry_name(host), revision, Some(0), key);
    let wanted = wanted.map_err(CommandError::Failed)?;
    console.change(Change::PutVaultEntry(wanted)).await?;
    let sentence = format!(
        "a certificate for {host} is ordered within a minute; `trousseau certificate list` shows it"
    );
    Ok(Report::Done(sentence, json!({"ordered": host})))
}

/// Removes a certificate from all hosts that it names.
async fn remove(console: &Console, host: &str) -> Answer {
    let found = vault::get(console, entry_name(host)).await?;
    let stored = found.as_ref().and_then(StoredCertificate::of_entry);
    let stored = stored.ok_or_else(|| {
        CommandError::Failed(format!(
            "{host} has no certificate; see `trousseau certificate list`"
        ))
    })?;
    for name in &stored.names {
        let Some(entry) = vault::get(console, entry_name(name)).await? else {
            continue;
        };
        if StoredCertificate::of_entry(&entry).is_some_and(|other| other.chain == stored.chain) {
            let (name, revision) = (entry.name, entry.revision);
            console
                .change(Change::DeleteVaultEntry { name, revision })
                .await?;
        }
    }
    let names = stored.names.join(", ");
    let sentence = format!("the certificate of {names} is removed");
    Ok(Report::Done(sentence, json!({"removed": stored.names})))
}

/// What `status` has to tell of certificates. Nothing if metadata does not answer in time.
pub(crate) async fn findings(console: &Console) -> Vec<Finding> {
    let all = timeout(ANSWER_WITHIN, all(console)).await;
    let Ok(Ok(all)) = all else {
        return Vec::new();
    };
    let now_ms = runtime::unix_ms();
    all.iter().filter_map(|one| finding(one, now_ms)).collect()
}

fn finding((entry, stored): &(VaultEntry, StoredCertificate), now_ms: u64) -> Option<Finding> {
    let host = host_of(entry);
    // A certificate of several hosts is told once.
    if stored.names.first().is_some_and(|first| first != host) {
        return None;
    }
    let left_ms = stored.until_ms.saturating_sub(now_ms);
    let end = match (stored.chain.is_empty(), left_ms) {
        (true, _) => format!("{host} has no certificate"),
        (false, 0) => format!("The certificate of {host} has ended"),
        (false, left_ms) => {
            format!(
                "The certificate of {host} ends in {}",
                format_duration(left_ms)
            )
        }
    };
    let (what, todo) = match (&stored.failure, stored.source) {
        (Some(failure), _) if left_ms < LATE_MS => {
            let again = entry.due_ms.unwrap_or(now_ms).saturating_sub(now_ms);
            (
                format!("{end}: {}.", failure.why.trim_end_matches('.')),
                format!(
                    "{} It is ordered again in {}; after a repair, `trousseau certificate order {host}` does so at once.",
                    advice(&failure.why),
                    format_duration(again)
                ),
            )
        }
        (None, Source::Operator) if left_ms < LATE_MS => (
            format!("{end}."),
            "Add its successor: `trousseau certificate add --file CHAIN.pem --file KEY.pem`."
                .into(),
        ),
        _ => return None,
    };
    Some(Finding {
        level: Level::Note,
        subject: format!("certificate {host}"),
        what,
        todo,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use stored_certificates::Failure;

    #[test]
    fn status_tells_of_certificates_that_end() {
        let check = |source, days: Option<u64>, failure: Option<&str>, expected: &str| {
            let now_ms = 1_000 * DAY_MS;
            let stored = StoredCertificate {
                source,
                chain: days.iter().map(|_| vec![1]).collect(),
                until_ms: days.map_or(0, |days| now_ms + days * DAY_MS),
                failure: failure.map(|why| Failure {
                    attempts: 1,
                    at_ms: now_ms,
                    why: why.into(),
                }),
                ..StoredCertificate::wish("a.org")
            };
            let entry = stored.to_entry(entry_name("a.org"), 1, Some(now_ms + 3_600_000), vec![]);
            let found = finding(&(entry.unwrap(), stored), now_ms);
            let found = found.map_or(String::new(), |found| found.what);
            assert_eq!(found, expected);
        };
        check(Source::Authority, Some(30), None, "");
        check(Source::Authority, Some(30), Some("port 80 is closed"), "");
        let late = "The certificate of a.org ends in 5 d: port 80 is closed.";
        check(Source::Authority, Some(5), Some("port 80 is closed"), late);
        let none = "a.org has no certificate: port 80 is closed.";
        check(Source::Authority, None, Some("port 80 is closed"), none);
        check(Source::Authority, None, None, "");
        check(Source::Operator, Some(30), None, "");
        check(
            Source::Operator,
            Some(0),
            None,
            "The certificate of a.org has ended.",
        );
    }
}
