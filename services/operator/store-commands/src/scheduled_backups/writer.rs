//! Calls `backup-writer`. Each of its processes answers one call, so calls take turns.

use console::Console;
use protocol::backup_writer::{BackupAnswer, BackupCall, BackupWriter, SERVICE};
use protocol::message::Message;
use protocol::wire::Conversation;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

/// How long a call waits for the process of the previous one to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

static TURN: Mutex<()> = Mutex::const_new(());

/// Whether a call is in progress.
pub(super) fn is_busy() -> bool {
    TURN.try_lock().is_err()
}

/// Never retried: after a crash, a repeated call could create another backup at once.
pub(super) async fn call(console: &Console, call: BackupCall) -> Result<BackupAnswer, Message> {
    let _turn = TURN.lock().await;
    let exited = async {
        while console::node::is_running(console, SERVICE).await {
            sleep(POLL_INTERVAL).await;
        }
    };
    let _ = timeout(EXIT_TIMEOUT, exited).await;
    let result = console.call_without_retry::<BackupWriter>(SERVICE, BackupWriter::NAME, &call);
    let no_answer = |_| format!("{SERVICE} has crashed or does not start; see `trousseau logs`");
    match result.await.map_err(no_answer).flatten() {
        Ok(BackupAnswer::Refused(why)) => Err(why),
        Ok(answer) => Ok(answer),
        Err(why) => Err(why.trim_end_matches('.').into()),
    }
}
