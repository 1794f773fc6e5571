//! What runs in `monitor`: the assessment of `status`, as findings and as metrics.

use crate::applications::sync_problem;
use crate::certificate_status::SUBJECT_PREFIX;
use crate::safety::Level;
use crate::status::level_name;
use crate::{PublicAddress, alerts, certificate_survey, prometheus, publish, scheduled_backups};
use console::ReadOnlyConsole;
use console::report::CommandError;
use protocol::monitor::{Finding, Findings};
use std::pin::Pin;
use std::rc::Rc;

/// A report in progress. The calling crate would compile its own copy of an `async fn`, and of all
/// that it awaits. For the same reason, the functions here are never inlined.
pub type PendingReport<'a, T> = Pin<Box<dyn Future<Output = Result<T, CommandError>> + 'a>>;

/// Applies the node's configuration, and starts the survey of certificates.
#[inline(never)]
pub fn start(console: &Rc<ReadOnlyConsole>, address: PublicAddress) {
    let has_https = address.https_port.is_some();
    configure(address);
    let console = console.clone();
    tokio::task::spawn_local(async move {
        // Unlike a report, this waits for a survey of any length.
        while !certificate_survey::is_complete() {
            load_state(&console).await;
            tokio::time::sleep(certificate_survey::SURVEY_DELAY).await;
        }
        certificate_survey::repeat(&console, has_https).await;
    });
}

/// Applies a change of the configuration.
pub fn configure(address: PublicAddress) {
    publish::set_address(address);
}

/// Whether a new process would have to read much before its first report.
pub fn has_costly_caches() -> bool {
    certificate_survey::is_costly()
}

/// The findings that trigger alerts.
#[inline(never)]
pub fn findings(console: &ReadOnlyConsole) -> PendingReport<'_, Findings> {
    Box::pin(async {
        let _ = tokio::time::timeout(crate::QUERY_TIMEOUT, load_state(console)).await;
        let unchecked = (!certificate_survey::is_complete()).then(|| Finding {
            level: level_name(Level::Note).into(),
            what: "The certificates have not been checked yet.".into(),
            todo: "If this lasts, see `trousseau logs metadata`.".into(),
            subject: format!("{}{SUBJECT_PREFIX}", events::UNCHECKED),
        });
        let mut report = alerts::findings(console).await?;
        report.findings.extend(unchecked);
        Ok(report)
    })
}

/// The lines for Prometheus.
#[inline(never)]
pub fn metrics(console: &ReadOnlyConsole, has_quorum: bool) -> PendingReport<'_, Vec<String>> {
    let report: PendingReport<'_, _> = Box::pin(async {
        let _ = tokio::time::timeout(crate::QUERY_TIMEOUT, load_state(console)).await;
        prometheus::metrics(console).await
    });
    match has_quorum {
        true => report,
        false => Box::pin(ReadOnlyConsole::with_last_copy(report)),
    }
}

/// Reads from the vault what `status` finds in the memory of `console`. Without a quorum, the last
/// values stay, and a new process reads the node's last copy, so no alert is resolved by mistake.
async fn load_state(console: &ReadOnlyConsole) {
    let is_first = !certificate_survey::is_complete();
    let load = Box::pin(async {
        tokio::join!(
            scheduled_backups::load(console),
            sync_problem::load(console),
            certificate_survey::complete_first(console)
        );
    });
    match is_first {
        true => ReadOnlyConsole::with_last_copy(load).await,
        false => load.await,
    }
}
