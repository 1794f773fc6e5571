//! `disk`: lists, adds, drains and removes this node's extra disks. `disks` owns their list, and
//! the block-store moves the blocks.

pub(crate) mod state;

use crate::drives;
use crate::drives::add::DriveOptions;
use crate::status::read_safety;
use clap::Subcommand;
use command_syntax::{admin, inspect};
use console::Console;
use console::report::{Answer, CommandError, Report, done, format_bytes, format_limit};
use protocol::damage::LISTED_OBJECTS_MAX;
use protocol::disks::{DiskCall, DiskId};
use protocol::text::count;
use serde_json::json;
use state::{Disk, Disks, State, call_init};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a command waits for the block-store to restart and to count a disk's blocks.
const APPLY_TIMEOUT: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

const COLUMNS: &[&str] = &[
    "disk",
    "path",
    "state",
    "capacity_bytes",
    "free_bytes",
    "blocks",
    "stored_bytes",
];

/// The commands that begin with `disk`.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// List the disks of this node: state, size, free space, blocks and health.
    #[command(add = inspect("disk list"))]
    List,
    /// Use an extra disk for large blocks.
    ///
    /// Large blocks move there from the data directory. Only the node's owner can add a directory,
    /// on its host. See docs/operations/disks.md. An appliance formats a drive instead: see
    /// docs/operations/disks.md#on-an-appliance.
    #[command(add = admin("disk add /mnt/disk1"))]
    Add {
        /// The mount point of the disk, or an empty directory on it. On an appliance: the name of a
        /// drive, such as sdb.
        directory: String,
        /// Accept a directory on the same file system as /, the data directory or another disk.
        #[arg(long, conflicts_with_all = ["erase", "backup"])]
        force: bool,
        #[command(flatten)]
        drive: DriveOptions,
    },
    /// Move all blocks of a disk to the other disks of this node, in the background.
    #[command(add = admin("disk drain /mnt/disk1"))]
    Drain {
        /// Its path, its id, or the name of its drive.
        disk: String,
        /// Stop moving blocks, and use the disk again.
        #[arg(long)]
        cancel: bool,
    },
    /// Stop using a disk that is drained, dead or missing. Its files are not deleted.
    #[command(add = admin("disk remove /mnt/disk1"))]
    Remove {
        /// Its path, its id, or the name of its drive.
        disk: String,
        /// Remove a dead or missing disk with its blocks. Without this option, the command shows
        /// what would be lost.
        #[arg(long)]
        accept_loss: bool,
    },
}

impl Command {
    pub(crate) async fn run(self, console: &Console) -> Answer {
        match self {
            Self::List => list(console).await,
            Self::Add {
                directory,
                force,
                drive,
            } => match drive.is_set() || drives::is_appliance(console).await {
                true => drives::add::add(console, &directory, drive).await,
                false => add(console, directory, force).await,
            },
            Self::Drain {
                disk,
                cancel: false,
            } => drain(console, &disk).await,
            Self::Drain { disk, cancel: true } => cancel_drain(console, &disk).await,
            Self::Remove { disk, accept_loss } => remove(console, &disk, accept_loss).await,
        }
    }
}

async fn list(console: &Console) -> Answer {
    let drives = drives::refreshed(console).await?;
    let disks = Disks::read(console).await?;
    let rows = disks.rows();
    let parts = vec![
        Report::Table(COLUMNS, rows.clone()),
        drives::describe(&drives),
        Report::Lines(crate::status::lines(&disks.findings())),
    ];
    Ok(Report::Page(parts, drives::join(rows, &drives).into()))
}

async fn add(console: &Console, path: String, force: bool) -> Answer {
    let added = call_init(console, DiskCall::Add { path, force })
        .await?
        .pop();
    report_added(console, added.ok_or(CommandError::Mismatch("init"))?.id).await
}

/// Waits until the block-store uses a new disk.
pub(crate) async fn report_added(console: &Console, id: DiskId) -> Answer {
    let disk = wait_for(console, id, |disk| disk.usage.is_some()).await?;
    let (path, size) = (&disk.entry.path, format_limit(disk.entry.capacity_bytes));
    if let Some(problem) = disk.problem() {
        let error = format!("disk {path} was added, but it does not work: {problem}");
        return Err(CommandError::Failed(error));
    }
    let mut message = format!(
        "Added disk {path} ({size}). New large blocks go to the extra disks, and those in the data directory move there."
    );
    if let Ok(node) = console::status::of_node(console).await
        && node.members.len() > 1
    {
        message += &format!(
            "\nTo give this node a larger share of the cluster's data, run `trousseau layout assign {}`.",
            node.name()
        );
    }
    done(message, disk.to_json())
}

async fn drain(console: &Console, name: &str) -> Answer {
    let disk = counted(console, name).await?;
    let (id, path) = (disk.entry.id, &disk.entry.path);
    if let (State::Missing, Some(problem)) = (disk.state(), disk.problem()) {
        let error =
            format!("disk {path} is missing: {problem}. Connect and mount it, or remove it");
        return Err(CommandError::Failed(error));
    }
    let (needed, available) = Disks::read(console).await?.space_for_drain(id);
    if needed > available {
        let [needed, available] = [needed, available].map(format_bytes);
        return Err(CommandError::Failed(format!(
            "{needed} would have to move, but the other disks have room for {available}. Add a disk, or delete objects"
        )));
    }
    let disk = set_draining(console, id, true).await?;
    let message = format!(
        "Draining disk {path} in the background. `trousseau disk list` shows the progress. When it is drained, run `trousseau disk remove {id}`."
    );
    done(message, disk.to_json())
}

async fn cancel_drain(console: &Console, name: &str) -> Answer {
    let id = id_of(console, name).await?;
    let disk = set_draining(console, id, false).await?;
    let message = format!("Disk {} is not draining.", disk.entry.path);
    done(message, disk.to_json())
}

async fn remove(console: &Console, name: &str, accepts_loss: bool) -> Answer {
    let mut disk = match counted(console, name).await {
        Ok(disk) => disk,
        // Only after the wait, because every disk is unknown while the block-store restarts.
        Err(error) => {
            let id = id_of(console, name).await?.to_string();
            let disk = Disks::read(console).await?.find(&id)?.clone();
            (disk.state() == State::Unknown)
                .then_some(disk)
                .ok_or(error)?
        }
    };
    let (id, path) = (disk.entry.id, disk.entry.path.clone());
    if disk.state() == State::Active && disk.blocks() == Some(0) {
        // Otherwise it could get a block before the block-store has restarted without it.
        set_draining(console, id, true).await?;
        disk = counted(console, name).await?;
    }
    let mut loss = String::new();
    match disk.state() {
        State::Drained => {}
        State::Missing | State::Failed | State::Unknown if accepts_loss => {
            loss = format!(" {}", describe_loss(console).await);
        }
        State::Missing | State::Failed | State::Unknown => {
            let rescue = match (disk.state(), disk.blocks()) {
                (State::Failed, Some(1..)) => format!(
                    " `trousseau disk drain {id}` copies the blocks that are still readable."
                ),
                _ => String::new(),
            };
            return Err(CommandError::Failed(format!(
                "this node would lose the blocks on disk {path}. {}{rescue} To remove the disk, repeat the command with --accept-loss",
                describe_loss(console).await
            )));
        }
        _ => {
            return Err(CommandError::Failed(format!(
                "disk {path} still has {}; run `trousseau disk drain {id}`, and wait until it is drained",
                count(disk.blocks().unwrap_or(0), "block")
            )));
        }
    }
    call_init(console, DiskCall::Remove { disk: id }).await?;
    poll(async || Disks::is_released(console, id).await.then_some(())).await?;
    let advice = drives::add::wait_for_release(console).await?;
    let message = format!("Removed disk {path}. {advice}{loss}");
    done(message, json!({"removed": id.to_string(), "path": path}))
}

/// What the loss of a disk's blocks means for the objects.
async fn describe_loss(console: &Console) -> String {
    let Ok(safety) = read_safety(console).await else {
        return "Which objects are affected is not known, because metadata does not answer.".into();
    };
    let copies = safety
        .health
        .layout
        .as_ref()
        .map_or(1, |layout| layout.placed.copies);
    let mut text = String::from(match copies {
        0 | 1 => "Its blocks have no other copy, so the objects that contain them are lost.",
        _ => "The other nodes send its blocks again; a block is lost only if no other node has it.",
    });
    let named = Vec::from_iter(safety.damage.named.iter().map(ToString::to_string));
    if !named.is_empty() {
        let total = safety.damage.versions.unwrap_or(0).max(named.len() as u64);
        text += &format!(
            " Unreadable so far: at least {}, including {}.",
            count(total, "object"),
            named.join(", ")
        );
    }
    text + &format!(
        " `trousseau status` names up to {LISTED_OBJECTS_MAX} unreadable objects; many more can be affected."
    )
}

async fn set_draining(
    console: &Console,
    id: DiskId,
    is_draining: bool,
) -> Result<Disk, CommandError> {
    call_init(
        console,
        DiskCall::Drain {
            disk: id,
            is_draining,
        },
    )
    .await?;
    wait_for(console, id, |disk| {
        disk.usage
            .as_ref()
            .is_some_and(|usage| usage.is_draining == is_draining)
    })
    .await
}

/// The disk with this path or id, or the only one on the drive with this name.
pub(crate) async fn id_of(console: &Console, name: &str) -> Result<DiskId, CommandError> {
    let path = drives::only_path_on(console, name).await;
    let disks = Disks::read(console).await?;
    Ok(disks.find(path.as_deref().unwrap_or(name))?.entry.id)
}

/// The disk with this name, once the block-store has counted its blocks or the disk has failed.
async fn counted(console: &Console, name: &str) -> Result<Disk, CommandError> {
    let id = id_of(console, name).await?;
    wait_for(console, id, |disk| {
        disk.blocks().is_some() || disk.state() == State::Failed
    })
    .await
}

/// Waits until the disk meets the condition, or init reports it as missing.
async fn wait_for(
    console: &Console,
    id: DiskId,
    condition: impl Fn(&Disk) -> bool,
) -> Result<Disk, CommandError> {
    poll(async || {
        let disks = Disks::read(console).await.ok()?;
        let disk = disks.extra.into_iter().find(|disk| disk.entry.id == id);
        disk.filter(|disk| disk.entry.problem.is_some() || condition(disk))
    })
    .await
}

async fn poll<T>(attempt: impl AsyncFn() -> Option<T>) -> Result<T, CommandError> {
    let deadline = Instant::now() + APPLY_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(result) = attempt().await {
            return Ok(result);
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(CommandError::Failed(
        "the block-store is not ready yet; see `trousseau disk list` and `trousseau logs`, and try again".into(),
    ))
}
