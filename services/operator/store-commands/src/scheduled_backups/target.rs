//! `backups`: lists the backups in the target of `[backup]`, and restores a bucket from one.

use super::{RESULT_TIMEOUT, is_configured, not_configured, writer};
use command_syntax::{admin, admin_unaudited};
use console::Console;
use console::report::{Answer, CommandError, Report, done};
use protocol::backup_writer::{BackupAnswer, BackupCall, SERVICE, StageApplication};
use protocol::message;
use protocol::message::Message;
use serde_json::json;
use std::rc::Rc;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

const LIST_TIMEOUT: Duration = Duration::from_secs(60);

/// The last restore of this process.
static RESTORE: LazyLock<watch::Sender<Restore>> = LazyLock::new(watch::Sender::default);

#[derive(Clone, Default)]
enum Restore {
    #[default]
    None,
    Running(BackupCall),
    Ended(Result<Vec<String>, Message>),
}

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// List the newest backups in the target of `[backup]`, oldest first.
    #[command(add = admin_unaudited("backup list"))]
    List,
    /// Restore the missing objects of one bucket from the target of `[backup]`. Nothing is
    /// replaced.
    ///
    /// A deleted bucket comes back with its owner, shares, domains and settings. The command waits
    /// 20 seconds. A longer restore continues in the background. See
    /// docs/operations/backup.md#scheduled-backups.
    #[command(add = admin("bucket restore photos --as photos-copy"))]
    Restore {
        /// The bucket's name in the backup.
        bucket: String,
        /// Use the newest backup whose name has this prefix. The default is the newest.
        #[arg(long, value_name = "NAME")]
        backup: Option<String>,
        /// Restore into the bucket with this name.
        #[arg(long = "as", value_name = "BUCKET")]
        destination: Option<String>,
    },
    /// The part of `app restore` that reads the target.
    #[command(hide = true, add = admin(""))]
    Stage {
        #[arg(value_parser = |json: &str| serde_json::from_str::<StageApplication>(json))]
        application: StageApplication,
    },
    /// Show the result of the last `bucket restore`.
    #[command(add = admin_unaudited("backup result"))]
    Result,
}

impl Command {
    pub(crate) async fn run(self, console: &Console) -> Answer {
        let is_busy = writer::is_busy() || matches!(*RESTORE.borrow(), Restore::Running(_));
        match self {
            Self::Result => result(),
            _ if !is_configured() => Err(CommandError::Coded(not_configured())),
            _ if is_busy => Err(CommandError::Coded(message!(
                "backup-busy",
                "a backup or a restore is running; try again later"
            ))),
            Self::Stage { application } => start(BackupCall::Stage(application)).await,
            Self::List => list(console).await,
            Self::Restore {
                bucket,
                backup,
                destination,
            } => {
                if let Some(name) = &destination {
                    crate::buckets::check_name(name)?;
                }
                start(BackupCall::Restore {
                    bucket,
                    backup,
                    destination,
                })
                .await
            }
        }
    }
}

async fn start(call: BackupCall) -> Answer {
    RESTORE.send_replace(Restore::Running(call));
    let mut changes = RESTORE.subscribe();
    let ended = changes.wait_for(|state| matches!(state, Restore::Ended(_)));
    let _ = timeout(RESULT_TIMEOUT, ended).await;
    result()
}

async fn list(console: &Console) -> Answer {
    let answer = timeout(LIST_TIMEOUT, writer::call(console, BackupCall::List)).await;
    let answer = answer.map_err(|_| {
        CommandError::Coded(message!(
            "backup-target-silent",
            "the backup target does not respond"
        ))
    })?;
    let BackupAnswer::Listed(json) = answer.map_err(CommandError::Coded)? else {
        return Err(CommandError::Mismatch(SERVICE));
    };
    let rows = serde_json::from_str(&json).map_err(|_| CommandError::Mismatch(SERVICE))?;
    let columns = &["backup", "versions", "bytes", "unsaved", "buckets"];
    Ok(Report::Table(columns, rows))
}

fn result() -> Answer {
    let state = RESTORE.borrow().clone();
    match state {
        Restore::None => Err(CommandError::Failed(
            "no restore has run since this node started".into(),
        )),
        Restore::Running(_) => done(
            "The restore is still running. `trousseau backup result` shows its result.",
            json!({"running": true}),
        ),
        Restore::Ended(Ok(lines)) => {
            done(lines.join("\n"), json!({"running": false, "output": lines}))
        }
        Restore::Ended(Err(why)) => Err(CommandError::Coded(why)),
    }
}

/// Runs each restore that `backups restore` requests.
pub(crate) async fn follow(console: Rc<Console>) {
    let mut changes = RESTORE.subscribe();
    while changes.changed().await.is_ok() {
        let Restore::Running(call) = changes.borrow_and_update().clone() else {
            continue;
        };
        RESTORE.send_replace(Restore::Ended(match writer::call(&console, call).await {
            Ok(BackupAnswer::Restored(lines)) => Ok(lines),
            Ok(_) => Err(CommandError::Mismatch(SERVICE).message()),
            Err(why) => Err(why),
        }));
    }
}
