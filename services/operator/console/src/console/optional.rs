//! Queries without which a report is still useful, and whether any of them has timed out.

use crate::report::CommandError;
use std::cell::Cell;
use std::time::Duration;

tokio::task_local! {
    static HAS_TIMED_OUT: Cell<bool>;
}

/// The result of an optional query; `None` if it fails or takes longer than `limit`.
pub async fn optional_with_timeout<T>(
    limit: Duration,
    query: impl Future<Output = Result<T, CommandError>>,
) -> Option<T> {
    let Ok(result) = tokio::time::timeout(limit, query).await else {
        let _ = HAS_TIMED_OUT.try_with(|flag| flag.set(true));
        return None;
    };
    result.ok()
}

/// Runs `work`, and also returns whether one of its optional queries has timed out.
pub async fn track_timeouts<T>(work: impl Future<Output = T>) -> (T, bool) {
    let tracked = async { (work.await, HAS_TIMED_OUT.with(Cell::get)) };
    HAS_TIMED_OUT.scope(Cell::new(false), tracked).await
}
