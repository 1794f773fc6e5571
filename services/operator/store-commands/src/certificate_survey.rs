//! Keeps track of the certificates for `status`, without reading all of them each time.
//!
//! A full survey is rare if there are many. In between, updates read the entries that are due soon,
//! which include failed orders, and `status` rereads the few that it reports.

use crate::certificate_status::{
    EXPIRY_WARNING_MS, FINDINGS_MAX, Summary, earlier_expiry, finding,
};
use crate::certificates::{Certificate, host_of, read};
use crate::status::Freshness;
use crate::{QUERY_TIMEOUT, vault};
use console::report::CommandError;
use console::{ReadOnlyConsole, optional_with_timeout};
use futures_util::future::join_all;
use protocol::metadata::VaultSecret;
use runtime::unix_ms;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use stored_certificates::{PREFIX, Source, entry_names};
use tokio::sync::Mutex;
use tokio::time::sleep;

/// Up to this many certificates, `status` runs a full survey.
const INLINE_SURVEY_MAX: usize = 1_000;
/// The same for alerts and metrics.
const PERIODIC_SURVEY_MAX: usize = 20;
/// The delay before the first survey, and after a failed one.
pub(crate) const SURVEY_DELAY: Duration = Duration::from_secs(5);
const UPDATE_INTERVAL: Duration = Duration::from_secs(600);
/// One update runs between two full surveys for this many certificates: 1.5 s for each.
const CERTIFICATES_PER_UPDATE: usize = 400;
/// An update reads the entries that are due within this time. It exceeds the delay before the first
/// retry of an order, and [`UPDATE_INTERVAL`], so that no retry falls between two updates.
const HORIZON_MS: u64 = 20 * 60_000;

thread_local! {
static LAST: RefCell<Survey> = RefCell::default();
/// Held during the first survey.
static FIRST: Rc<Mutex<()>> = Rc::default();
}

#[derive(Default)]
struct Survey {
    /// False until all certificates have been read once.
    is_complete: bool,
    count: usize,
    /// The earliest expiry among the certificates that are not watched.
    earliest_expiry_ms: Option<u64>,
    /// The certificates that have failed, or may get a finding before the next survey, by entry.
    watched: BTreeMap<String, Certificate>,
    /// The entries of the valid wildcard certificates.
    wildcards: BTreeSet<String>,
}

impl Survey {
    fn record(&mut self, (mut entry, mut stored): Certificate, now_ms: u64) {
        if host_of(&entry).starts_with("*.") && stored.until_ms > now_ms {
            self.wildcards.insert(entry.name.clone());
        }
        let expires_soon = stored.until_ms < now_ms + 2 * EXPIRY_WARNING_MS;
        if stored.failure.is_some() || stored.source == Source::Operator && expires_soon {
            // All certificates may fail at once, so keep only what a finding needs.
            entry.value = Vec::new();
            entry.secret = VaultSecret::Hidden;
            stored.chain.fill_with(Vec::new);
            stored.names.truncate(1);
            self.watched.insert(entry.name.clone(), (entry, stored));
            return;
        }
        self.watched.remove(&entry.name);
        self.earliest_expiry_ms = earlier_expiry(self.earliest_expiry_ms, &stored);
    }

    /// Whether a wildcard has made this first order unnecessary.
    fn is_superseded(&self, (entry, stored): &Certificate) -> bool {
        let mut names = entry_names(host_of(entry));
        stored.chain.is_empty() && names.any(|name| self.wildcards.contains(&name))
    }

    /// The entries that `status` rereads. Those with findings come first.
    fn reported(&self, now_ms: u64) -> Vec<String> {
        let select = |has_finding| {
            let watched = self.watched.iter();
            watched.filter(move |(_, one)| finding(one, now_ms).is_some() == has_finding)
        };
        let first = select(true).chain(select(false)).take(FINDINGS_MAX);
        first.map(|(name, _)| name.clone()).collect()
    }
}

/// The state of the certificates, or the last known one if metadata does not respond. It is
/// empty until a survey is complete.
pub(crate) async fn summary(console: &ReadOnlyConsole, freshness: Freshness) -> Summary {
    if is_small(freshness) {
        optional_with_timeout(QUERY_TIMEOUT, survey(console)).await;
    } else {
        let names = LAST.with_borrow(|last| last.reported(unix_ms()));
        let reads = names.into_iter().map(|name| reread(console, name));
        optional_with_timeout(QUERY_TIMEOUT, async { Ok(join_all(reads).await) }).await;
    }
    LAST.with_borrow(|last| {
        let watched = last.watched.values().filter(|one| !last.is_superseded(one));
        match last.is_complete {
            true => Summary::new(last.count, last.earliest_expiry_ms, watched, unix_ms()),
            false => Summary::default(),
        }
    })
}

/// Keeps the survey current. A node without HTTPS starts when `status` has found many certificates.
pub(crate) async fn repeat(console: &ReadOnlyConsole, has_https: bool) {
    while !has_https && is_small(Freshness::Periodic) {
        sleep(UPDATE_INTERVAL).await;
    }
    let mut surveyed = LAST.with_borrow(|last| last.is_complete.then_some(last.count));
    loop {
        let Some(count) = surveyed.take() else {
            sleep(SURVEY_DELAY).await;
            surveyed = survey(console).await.ok();
            continue;
        };
        for _ in 0..count / CERTIFICATES_PER_UPDATE {
            sleep(UPDATE_INTERVAL).await;
            let _ = update(console).await;
        }
        sleep(UPDATE_INTERVAL).await;
    }
}

/// Runs a survey, unless one is complete. Concurrent callers share it.
pub(crate) async fn complete_first(console: &ReadOnlyConsole) {
    let turn = FIRST.with(Rc::clone);
    let _turn = turn.lock().await;
    if !is_complete() {
        let _ = survey(console).await;
    }
}

/// Whether there are too many certificates to read them for each report.
pub(crate) fn is_costly() -> bool {
    !is_small(Freshness::Current)
}

pub(crate) fn is_complete() -> bool {
    LAST.with_borrow(|last| last.is_complete)
}

fn is_small(freshness: Freshness) -> bool {
    let count_max = match freshness {
        Freshness::Current => INLINE_SURVEY_MAX,
        Freshness::Periodic => PERIODIC_SURVEY_MAX,
    };
    LAST.with_borrow(|last| last.count <= count_max)
}

/// Reads all certificates, and returns their number.
pub(crate) async fn survey(console: &ReadOnlyConsole) -> Result<usize, CommandError> {
    let (mut survey, now_ms) = (Survey::default(), unix_ms());
    vault::each(console, PREFIX, |entry| {
        if let Some(one) = read(entry) {
            survey.count += 1;
            survey.record(one, now_ms);
            // If this survey times out, the next `status` must know that there are many.
            LAST.with_borrow_mut(|last| last.count = last.count.max(survey.count));
        }
    })
    .await?;
    let count = survey.count;
    survey.is_complete = true;
    LAST.set(survey);
    Ok(count)
}

/// Reads the certificates that are due soon, and the watched ones that have left this group.
pub(crate) async fn update(console: &ReadOnlyConsole) -> Result<(), CommandError> {
    let now_ms = unix_ms();
    let horizon_ms = now_ms + HORIZON_MS;
    let is_due = |(entry, _): &Certificate| entry.due_ms.is_some_and(|at_ms| at_ms < horizon_ms);
    let mut changed: BTreeSet<String> = LAST.with_borrow(|last| {
        let due = last.watched.iter().filter(|(_, one)| is_due(one));
        due.map(|(name, _)| name.clone()).collect()
    });
    vault::each_due(console, PREFIX, Some(horizon_ms), |entry| {
        changed.remove(&entry.name);
        if let Some(one) = read(entry) {
            LAST.with_borrow_mut(|last| last.record(one, now_ms));
        }
    })
    .await?;
    let changed = Vec::from_iter(changed);
    for names in changed.chunks(FINDINGS_MAX) {
        let reads = names.iter().map(|name| reread(console, name.clone()));
        join_all(reads)
            .await
            .into_iter()
            .try_for_each(|read| read)?;
    }
    Ok(())
}

async fn reread(console: &ReadOnlyConsole, name: String) -> Result<(), CommandError> {
    let found = vault::get(console, name.clone()).await?.and_then(read);
    LAST.with_borrow_mut(|last| match found {
        Some(one) => last.record(one, unix_ms()),
        None => drop(last.watched.remove(&name)),
    });
    Ok(())
}
