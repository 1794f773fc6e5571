//! What runs in `monitor`: the assessment of `status`, as findings and as metrics.

use crate::applications::sync_problem;
use crate::{PublicAddress, alerts, certificate_survey, prometheus, publish, scheduled_backups};
use console::Console;
use console::report::CommandError;
use protocol::monitor::Findings;
use std::pin::Pin;
use std::rc::Rc;

/// A report in progress. The calling crate would compile its own copy of an `async fn`, and of all
/// that it awaits. For the same reason, the functions here are never inlined.
pub type PendingReport<'a, T> = Pin<Box<dyn Future<Output = Result<T, CommandError>> + 'a>>;

/// Applies the node's configuration, and starts the survey of certificates.
#[inline(never)]
pub fn start(console: &Rc<Console>, address: PublicAddress) {
    let has_https = address.https_port.is_some();
    configure(address);
    tokio::task::spawn_local(certificate_survey::repeat(console.clone(), has_https));
}

/// Applies a change of the configuration.
pub fn configure(address: PublicAddress) {
    publish::set_address(address);
}

/// The findings that trigger alerts.
#[inline(never)]
pub fn findings(console: &Console) -> PendingReport<'_, Findings> {
    Box::pin(async {
        load_console_state(console).await;
        alerts::findings(console).await
    })
}

/// The lines for Prometheus.
#[inline(never)]
pub fn metrics(console: &Console, has_quorum: bool) -> PendingReport<'_, Vec<String>> {
    let report: PendingReport<'_, _> = Box::pin(async {
        load_console_state(console).await;
        prometheus::metrics(console).await
    });
    match has_quorum {
        true => report,
        false => Box::pin(Console::with_last_copy(report)),
    }
}

/// Reads from the vault what `status` finds in the memory of `console`. While the vault is
/// unavailable, the last values stay, so that no alert is resolved by mistake.
async fn load_console_state(console: &Console) {
    let load = async {
        tokio::join!(
            scheduled_backups::load(console),
            sync_problem::load(console)
        )
    };
    let _ = tokio::time::timeout(crate::QUERY_TIMEOUT, load).await;
}
