//! volume: the block device of one replicated application, stored as objects in one bucket.
//!
//! Given: `fuse`, a FUSE connection, and `bus`. Serves: the kernel, with one file. Calls: metadata,
//! for its own bucket only, and the block-store.
//!
//! Modules: [`fuse`] receives the kernel's requests, [`disk`] turns them into a log and chunks,
//! [`bucket`] encrypts and fences each object, and [`snapshots`] takes and restores snapshots. It
//! never parses the file system, and stores nothing on the node. Only a read of damaged data gets an
//! I/O error. After any other failure it exits, and `app-spawner` kills the application.

#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod blocks;
mod bucket;
mod compaction;
mod delta;
mod disk;
mod frames;
mod fuse;
mod index;
mod limits;
mod objects;
mod patch;
mod report;
mod retry;
mod snapshot_device;
mod snapshots;
mod window;

pub use limits::Limits;
pub use snapshot_device::{SnapshotDevice, SnapshotStore};
pub use snapshots::expired_undo_snapshots;

use bucket::Bucket;
use disk::Disk;
use protocol::applications::{VolumeReport, VolumeSettings};
use report::Reporter;
use runtime::{AsyncChannel, Bus, Given, Supervisor};
use std::rc::Rc;
use std::time::Duration;

/// The service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// Why the service exits.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A grant is missing, or the supervisor has exited.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// Another process has opened the volume.
    #[error("another node has taken over the volume")]
    Fenced,
    /// The cluster has a newer definition of the application.
    #[error("this node does not have the current definition of the application yet")]
    Outdated,
    /// The store has refused a call, or has been unavailable for too long.
    #[error("{0}")]
    Store(String),
    /// An object is missing or malformed.
    #[error("the volume is damaged at {0}; restore a snapshot or a backup")]
    Damaged(String),
    /// A restore was interrupted, or its backup was damaged.
    #[error("the volume was restored incompletely; use `trousseau app restore`")]
    Incomplete,
    /// The FUSE connection has failed.
    #[error("FUSE: {0}")]
    Fuse(std::io::Error),
}

/// Opens the volume, and serves it until the supervisor stops the process.
///
/// # Errors
/// See [`Error`].
pub fn run(mut given: Given) -> Result<(), Error> {
    let _ = rustix::thread::set_name(&std::ffi::CString::new(given.service()).unwrap_or_default());
    let settings: VolumeSettings =
        given.parsed_with("volume", |text| serde_json::from_str(text))?;
    let (bus, fuse) = (given.channel("bus")?, given.channel("fuse")?);
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let fuse = AsyncChannel::new(fuse).map_err(Error::Fuse)?;
        let result = serve(bus, fuse, settings, Limits::default(), &supervisor).await;
        if let Err(Error::Damaged(key)) = &result {
            let _ = supervisor.report_volume(VolumeReport {
                damaged_object: Some(key.clone()),
                has_failed: true,
                ..VolumeReport::default()
            });
        }
        if let Err(error) = &result {
            supervisor.failed(error)?;
        }
        result
    })
}

/// Like [`run`], on the caller's event loop.
///
/// # Errors
/// See [`Error`].
pub async fn serve(
    bus: Bus,
    fuse: AsyncChannel,
    settings: VolumeSettings,
    limits: Limits,
    supervisor: &Supervisor,
) -> Result<(), Error> {
    let mut stopped = std::pin::pin!(runtime::supervise(supervisor, || true));
    let disk = tokio::select! {
        opened = open(bus, &settings) => Rc::new(opened?),
        stopped = &mut stopped => return Ok(stopped?),
    };
    disk.set_limits(limits);
    supervisor.ready(format!("in epoch {}", disk.objects.epoch()))?;
    let stop = async {
        stopped.await?;
        // With a write lag, the last flush has returned before its data was replicated.
        disk.drain().await;
        Ok(())
    };

    let reporter = Reporter::default();
    let failure: Result<!, Error> = tokio::select! {
        result = stop => return result,
        failure = fuse::serve(fuse, disk.clone(), &reporter) => failure,
        never = reporter.run(|report| supervisor.report_volume(report).is_ok()) => Ok(never),
        never = reporter.recheck_reads(&disk) => Ok(never),
        failure = disk.run() => failure,
        never = snapshots::take_on_schedule(&disk.objects, &settings) => Ok(never),
    };
    match failure? {}
}

async fn open(bus: Bus, settings: &VolumeSettings) -> Result<Disk<Bucket>, Error> {
    let (bucket, committed) = Bucket::acquire(bus, settings).await?;
    snapshots::deploy(&bucket, &settings.spec, committed).await?;
    let lag = settings
        .spec
        .lag_ms
        .map(|ms| Duration::from_millis(ms.into()));
    Disk::open(bucket, lag).await
}
