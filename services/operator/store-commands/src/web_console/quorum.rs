//! Lets operators see what is wrong on a node that cannot reach a majority of its cluster.

use crate::signed::is_operators_read;
use console::{Console, optional_with_timeout};
use protocol::message;
use protocol::message::Message;
use protocol::metadata::request;
use protocol::signed::SignedCommand;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

/// How long a command waits for the leader: briefly if it can do without, and otherwise long enough
/// for an election.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// After a timeout, reads do not wait again for this long.
const RETRY_DELAY: Duration = Duration::from_secs(5);

thread_local! {
    static LAST_TIMEOUT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Whether the signed command in `text` runs as usual. Otherwise it may only read, from the
/// node's last copy of the registry.
pub(super) async fn check(console: &Console, text: &str, signature: &str) -> bool {
    let Ok(command) = serde_json::from_str::<SignedCommand>(text) else {
        return true;
    };
    if !console.lacks_registry_lease().await {
        return true;
    }
    let only_reads =
        command.words == ["whoami"] || is_operators_read(console, &command, text, signature).await;
    if only_reads
        && LAST_TIMEOUT
            .get()
            .is_some_and(|at| at.elapsed() < RETRY_DELAY)
    {
        return false;
    }
    let limit = if only_reads {
        READ_TIMEOUT
    } else {
        WRITE_TIMEOUT
    };
    if optional_with_timeout(limit, console.read(request::Roster))
        .await
        .is_some()
    {
        return true;
    }
    LAST_TIMEOUT.set(Some(Instant::now()));
    false
}

/// The error of a command that needs a quorum.
pub(crate) fn no_quorum() -> Message {
    message!(
        "read-only-without-quorum",
        "This node cannot reach a majority of its cluster. Until it can, operators can only look, and other users cannot log in."
    )
}
