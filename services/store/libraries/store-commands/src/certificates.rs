//! `certificate`: the certificates of hosts, and the root certificate of the local CA.

use crate::vault;
use console::Console;
use console::report::{Answer, CommandError, Report, format_duration};
use protocol::metadata::{Change, VaultEntry, VaultSecret};
use s3_wire::dates::{self, LogDate};
use serde_json::{Value, json};
use std::time::Duration;
use stored_certificates::{
    LOCAL_AUTHORITY, PREFIX, Source, StoredCertificate, WANTED, entry_name, entry_names, to_pem,
};
use tokio::time::sleep;

const USAGE: &str = "usage: certificate list [BEGINNING] | certificate show HOST | certificate add --file CHAIN.pem --file KEY.pem | certificate renew HOST | \
                     certificate remove HOST | certificate authority";
/// The polling interval while a certificate is being ordered.
const POLL_EVERY: Duration = Duration::from_millis(300);
/// The maximum number of rows in a list.
const LISTED_MAX: usize = 5_000;

/// All commands that begin with `certificate`. `input`: the files after `--file`.
pub(crate) async fn certificate(console: &Console, words: &[&str], input: Option<&str>) -> Answer {
    match (words, input) {
        (["list"], _) => list(console, "").await,
        (["list", beginning], _) => list(console, &beginning.to_ascii_lowercase()).await,
        (["show", host], _) => {
            let found = of_host(console, &host.to_ascii_lowercase()).await?;
            Ok(Report::Facts(facts(&found.ok_or_else(|| has_none(host))?)))
        }
        (["add", ..], Some(input)) => add(console, input).await,
        (["renew", host], _) => order(console, &host.to_ascii_lowercase()).await,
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

/// The outcome of a certificate request.
pub(crate) enum Wanted {
    /// A CA has just issued it, which proves that this cluster is reachable from outside.
    Ordered,
    /// The certificate already existed, or is a wildcard.
    Present,
    /// The order failed, with the CA's reason.
    Failed(String),
}

/// Orders a certificate for a host, unless it has one, and waits for the result without a timeout.
pub(crate) async fn wait_for(console: &Console, host: &str) -> Result<Wanted, CommandError> {
    let (begun_ms, mut has_waited) = (runtime::unix_ms(), false);
    loop {
        let found = of_host(console, host).await?;
        let is_under_way = match found {
            Some((entry, stored)) if stored.until_ms > begun_ms => {
                let is_new = has_waited && host_of(&entry) == host;
                return Ok(if is_new {
                    Wanted::Ordered
                } else {
                    Wanted::Present
                });
            }
            Some((_, stored)) => match stored.failure {
                Some(failure) if failure.at_ms.max(failure.not_before_ms) >= begun_ms => {
                    return Ok(Wanted::Failed(failure.why));
                }
                failure => failure.is_none() && stored.chain.is_empty(),
            },
            None => false,
        };
        if !has_waited && !is_under_way {
            order(console, host).await?;
        }
        has_waited = true;
        sleep(POLL_EVERY).await;
    }
}

/// A certificate with its entry.
pub(crate) type Listed = (VaultEntry, StoredCertificate);

pub(crate) fn read(entry: VaultEntry) -> Option<Listed> {
    StoredCertificate::of_entry(&entry).map(|stored| (entry, stored))
}

/// The certificate that is served for a host or, if none is valid, the one that was requested.
async fn of_host(console: &Console, host: &str) -> Result<Option<Listed>, CommandError> {
    let mut found = Vec::new();
    for name in entry_names(host) {
        found.extend(vault::get(console, name).await?.and_then(read));
    }
    Ok(found
        .into_iter()
        .min_by_key(|(_, stored)| stored.until_ms <= runtime::unix_ms()))
}

async fn list(console: &Console, beginning: &str) -> Answer {
    let (mut rows, mut count) = (Vec::new(), 0);
    vault::each(console, &entry_name(beginning), |entry| {
        count += 1;
        rows.extend(
            read(entry)
                .filter(|_| count <= LISTED_MAX)
                .as_ref()
                .map(facts),
        );
    })
    .await?;
    match count <= LISTED_MAX {
        true => Ok(Report::Table(
            &["host", "source", "valid_until", "next_order", "problem"],
            rows,
        )),
        false => Err(CommandError::Failed(format!(
            "{count} certificates are too many for one list: add the beginning of their hosts"
        ))),
    }
}

fn has_none(host: &str) -> CommandError {
    CommandError::Failed(format!(
        "{host} has no certificate; see `trousseau certificate list`"
    ))
}

pub(crate) fn host_of(entry: &VaultEntry) -> &str {
    entry.name.strip_prefix(PREFIX).unwrap_or_default()
}

fn day(ms: u64) -> String {
    LogDate::of(ms / 1000).day("-")
}

fn facts((entry, stored): &Listed) -> Value {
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
            // Repeating the command changes nothing.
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
        _ => (StoredCertificate::requested(host), Vec::new()),
    };
    let now_ms = runtime::unix_ms();
    if let Some(failure) = stored
        .failure
        .as_ref()
        .filter(|one| one.not_before_ms > now_ms)
    {
        let wait = format_duration(failure.not_before_ms - now_ms);
        return Err(CommandError::Failed(format!(
            "{}. It accepts the next order in {wait}, and the node sends it then",
            failure.why
        )));
    }
    let wanted = StoredCertificate {
        is_wanted_now: true,
        ..stored
    };
    let wanted = wanted.to_entry(entry_name(host), revision, Some(now_ms), key);
    let wanted = wanted.map_err(CommandError::Failed)?;
    console.change(Change::PutVaultEntry(wanted)).await?;
    let name = format!("{WANTED}{host}");
    if vault::get(console, name.clone()).await?.is_none() {
        let request = VaultEntry {
            name,
            revision: 0,
            value: Vec::new(),
            due_ms: Some(now_ms),
            secret: VaultSecret::Plain(Vec::new()),
        };
        console.change(Change::PutVaultEntry(request)).await?;
    }
    let sentence = format!(
        "a certificate for {host} is ordered now if a node answers this host; `trousseau certificate show {host}` tells the result"
    );
    Ok(Report::Done(sentence, json!({"ordered": host})))
}

/// Removes a certificate from all hosts that it names.
async fn remove(console: &Console, host: &str) -> Answer {
    let found = vault::get(console, entry_name(host)).await?;
    let stored = found.as_ref().and_then(StoredCertificate::of_entry);
    let stored = stored.ok_or_else(|| has_none(host))?;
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
