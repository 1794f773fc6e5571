//! backup-writer: writes one backup to the target in `[backup]`, lists its backups or restores a
//! bucket from it, and exits.
//!
//! Given: `door`, `bus`, and as its root the target, if that is a directory. Serves:
//! [`BackupWriter`]. Calls: metadata, the block-store, and the target, if that is an S3 store. The
//! orchestrator starts it for each backup, so it always finds the disk that is mounted now. It opens
//! no socket, and keeps no state: the `console` service has the schedule.

#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

use backup_repository::{ScheduledBackup, ScheduledTarget};
use manifests::{HostDirectory, Outside};
use protocol::backup_writer::{
    BackupAnswer, BackupCall, BackupWriter, MESSAGE_BYTES_MAX, TargetLocation, WrittenBackup,
};
use protocol::block::scope::OBJECT_BLOCKS;
use protocol::bus::Accept;
use protocol::metadata::scope::BACKUP;
use runtime::{Bus, CallError, Conversations, Error, Given, Serve};
use s3_client::{Account, Bucket, Dial, Failure, with_context};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};

/// The service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The name under which the service dials the S3 store.
pub const STORE: &str = "store";

/// A process that was restarted after a crash exits if no call arrives within this time.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The name of the target, as in [`protocol::backup_writer::WriteBackup::target`].
    pub target: String,
    /// `None` if the target is a directory.
    pub bucket: Option<BucketSettings>,
    /// Encrypts the backups.
    pub passphrase: Option<String>,
    /// The number of backups to keep; `None`: all.
    pub keep: Option<usize>,
    /// The key of this node.
    pub node_key: String,
}

/// A target in an S3 store.
#[derive(Serialize, Deserialize)]
pub struct BucketSettings {
    /// `BUCKET[/PREFIX]`.
    pub path: String,
    /// The scheme and host.
    pub endpoint: String,
    /// The region for which requests are signed.
    pub region: String,
    /// The id of the access key.
    pub access_key: String,
    /// Its secret.
    pub secret_key: String,
}

/// Takes the descriptors and answers one call. Returns when the client has disconnected, even if
/// the backup still runs: the next one continues its work.
///
/// # Errors
/// A grant of the manifest is missing, or the supervisor has exited.
pub fn run(mut given: Given, settings: Settings) -> Result<(), Error> {
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let job = Job {
        settings,
        authorities: given.setting("authorities")?,
        directory: given.setting("backup-directory")?.into(),
        thread: spawn_thread(),
    };
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let writer = Rc::new(Writer {
            bus,
            job: Cell::new(Some(job)),
            disconnected: Notify::new(),
        });
        let conversations = Conversations::of::<BackupWriter, _>(writer.clone());
        let unused = async {
            tokio::time::sleep(CALL_TIMEOUT).await;
            writer.job.take()
        };
        supervisor.ready("")?;
        tokio::select! {
            ended = runtime::answer_door(door, conversations) => match ended? {},
            stopped = runtime::supervise(&supervisor, || true) => stopped,
            () = writer.disconnected.notified() => Ok(()),
            Some(_) = unused => Ok(()),
        }
    })
}

struct Writer {
    bus: Bus,
    /// The first call takes it.
    job: Cell<Option<Job>>,
    disconnected: Notify,
}

impl Serve<BackupWriter> for Writer {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        (): &(),
        call: BackupCall,
        _: Vec<OwnedFd>,
    ) -> (Result<BackupAnswer, String>, Vec<OwnedFd>) {
        let Some(job) = self.job.take() else {
            // This process is about to exit, which fails the call.
            return std::future::pending().await;
        };
        let answer = match job.run(&self.bus, call).await {
            Ok(BackupAnswer::Written(written)) => Ok(BackupAnswer::Written(WrittenBackup {
                problem: written.problem.map(shorten),
                ..written
            })),
            Ok(other) => Ok(other),
            Err(Failure(reason)) => Err(shorten(reason)),
        };
        (answer, Vec::new())
    }

    fn disconnected(&self, (): &()) {
        self.disconnected.notify_one();
    }
}

/// The backup that this process makes.
struct Job {
    settings: Settings,
    authorities: String,
    directory: HostDirectory,
    thread: SyncSender<Task>,
}

type Task = Box<dyn FnOnce() + Send>;

/// Starts the thread that runs one task. The profile allows the first thread only during startup.
fn spawn_thread() -> SyncSender<Task> {
    let (sender, task) = sync_channel::<Task>(1);
    std::thread::spawn(move || task.recv().map(|task| task()));
    sender
}

impl Job {
    /// Runs the backup in a thread, because it blocks, and this one must send heartbeats.
    async fn run(self, bus: &Bus, call: BackupCall) -> Result<BackupAnswer, Failure> {
        let settings = self.settings;
        if matches!(&call, BackupCall::Write(write) if write.target != settings.target) {
            return Err(Failure("the target in [backup] has changed".into()));
        }
        let target = match (settings.bucket, self.directory) {
            (Some(bucket), _) => {
                let account = Account {
                    endpoint: bucket.endpoint,
                    region: bucket.region,
                    access_key: bucket.access_key,
                    secret_key: bucket.secret_key,
                    session_token: None,
                };
                let dial = dial_store(bus.clone());
                let bucket = Bucket::dialled(&bucket.path, account, dial, &self.authorities)?;
                ScheduledTarget::Bucket(bucket.into())
            }
            (None, HostDirectory::Local) => ScheduledTarget::Root(TargetLocation::Local),
            (None, HostDirectory::External) => ScheduledTarget::Root(TargetLocation::External),
            (None, HostDirectory::Unavailable(reason)) if reason.is_empty() => {
                return Err(Failure(
                    "an appliance needs an s3:// target, or /disks/backup".into(),
                ));
            }
            (None, HostDirectory::Unavailable(reason)) => {
                return Err(Failure(format!(
                    "{reason}. Is its disk mounted? Otherwise create the directory"
                )));
            }
        };
        let connect = async |service: &str, scope: &str| {
            let connection = bus.connect(service, scope).await;
            connection.map_err(with_context(service))
        };
        let backup = ScheduledBackup {
            target,
            passphrase: settings.passphrase,
            keep: settings.keep,
            node_key: settings.node_key,
            connections: [
                connect("metadata", BACKUP).await?.into(),
                connect("block-store", OBJECT_BLOCKS).await?.into(),
            ],
        };
        let (sender, result) = oneshot::channel();
        let task = move || drop(sender.send(backup.run(call)));
        let _ = self.thread.send(Box::new(task));
        result.await.map_err(with_context("the backup's thread"))?
    }
}

/// Lets other threads dial the store through the bus client of this one.
fn dial_store(bus: Bus) -> Dial {
    // Each thread has at most one request. The reply uses a channel of std, because tokio's may not
    // block inside an event loop.
    let (sender, mut requests) = mpsc::unbounded_channel::<SyncSender<_>>();
    tokio::task::spawn_local(async move {
        while let Some(reply) = requests.recv().await {
            let _ = reply.send(bus.dial(Outside::BackupStore.as_str(), STORE).await);
        }
    });
    Arc::new(move || {
        let (reply, socket) = sync_channel(1);
        let _ = sender.send(reply);
        let socket = socket.recv().unwrap_or(Err(CallError::NotSent));
        socket.map_err(outside::dial_error)
    })
}

fn shorten(mut message: String) -> String {
    if message.len() > MESSAGE_BYTES_MAX {
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX - '…'.len_utf8()));
        message.push('…');
    }
    message
}
