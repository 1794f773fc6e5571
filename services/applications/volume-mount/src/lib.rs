//! volume-mount: mounts one volume for `app-spawner`, and unmounts it when it is stopped.
//!
//! Given: `fuse`, the mount of a volume service, and `spawner`, a channel on which it sends the
//! mount and then the result of each resize (the new size, or 0 after a failure). The FUSE mount
//! and the ext4 mount are both detached, and the loop device between them clears itself. So nothing
//! but the [`queue`] settings is left behind when the processes are killed.

#![deny(unsafe_code)]

mod ext4;
mod queue;
mod sys;

pub use sys::attach_loop_device;

use protocol::Channel;
use protocol::applications::{VOLUME_FILE, VolumeSettings};
use protocol::channel::ReceiveBuffer;
use protocol::start::SupervisorMessage;
use runtime::{Given, Heartbeats, Supervisor};
use rustix::fs::{Mode, OFlags, openat, syncfs};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_flag,
    fsconfig_set_string, fsmount, fsopen,
};
use rustix::net::SendFlags;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

/// The process's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// A mounted file system grows in steps of this size, so that no heartbeat is missed.
const GROWTH_STEP_BYTES: u64 = 1 << 30;

/// Why the process exits.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A grant is missing, or the supervisor has exited.
    #[error(transparent)]
    Runtime(#[from] runtime::Error),
    /// A step has failed.
    #[error("cannot {0}: {1}")]
    Step(&'static str, io::Error),
}

fn step<E: Into<io::Error>>(what: &'static str) -> impl FnOnce(E) -> Error {
    move |error| Error::Step(what, error.into())
}

/// Mounts the volume, and holds the mount until the supervisor stops the process.
///
/// # Errors
/// See [`Error`].
pub fn run(mut given: Given) -> Result<(), Error> {
    let settings: VolumeSettings =
        given.parsed_with("volume", |text| serde_json::from_str(text))?;
    let (fuse, spawner) = (given.descriptor("fuse")?, given.channel("spawner")?);
    let supervisor = given.finish()?;
    let (root, _queue) =
        prepare(&fuse, &settings, &spawner).inspect_err(|error| drop(supervisor.failed(error)))?;
    supervisor.ready("")?;
    serve(&supervisor, &spawner, &root, settings.bytes)?;
    // Closing `root` unmounts, unless another process still has a file open.
    syncfs(&root).map_err(step("write the file system back"))
}

/// Sends the mount to `spawner`, and returns its root directory.
fn prepare(
    fuse: &OwnedFd,
    settings: &VolumeSettings,
    spawner: &Channel,
) -> Result<(OwnedFd, Vec<queue::Setting>), Error> {
    let file = openat(
        fuse,
        VOLUME_FILE,
        OFlags::RDWR | OFlags::CLOEXEC,
        Mode::empty(),
    );
    let file = File::from(file.map_err(step("open the volume"))?);
    let read = || ext4::Superblock::read(&file).map_err(step("read the superblock"));
    match read()? {
        None => ext4::format(&file, settings.bytes, settings.owner)
            .map_err(step("create the file system"))?,
        Some(found) if found.bytes() < settings.bytes => {
            if found.needs_recovery() {
                // Otherwise the journal would overwrite the new size.
                drop(mount(&file)?);
            }
            read()?
                .unwrap_or(found)
                .grow(&file, settings.bytes)
                .map_err(step("grow the file system"))?;
        }
        Some(_) => {}
    }
    let (mount, device) = mount(&file)?;
    let queue = queue::shorten(&device);
    let root = openat(
        &mount,
        ".",
        OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    );
    let root = root.map_err(step("open the file system"))?;
    spawner
        .send(b"mount", &[mount.as_fd()], SendFlags::empty())
        .map_err(step("send the mount"))?;
    Ok((root, queue))
}

/// Also returns the path of the loop device.
fn mount(file: &File) -> Result<(OwnedFd, String), Error> {
    let (_device, path) = sys::attach_loop_device(file).map_err(step("attach a loop device"))?;
    let mount = || {
        let context = fsopen("ext4", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_set_string(&context, "source", &path)?;
        // Deleted files free their space in the store.
        fsconfig_set_flag(&context, "discard")?;
        // The prefetch would read a chunk of each used block group. Old kernels do not prefetch.
        let _ = fsconfig_set_flag(&context, "no_prefetch_block_bitmaps");
        fsconfig_create(&context)?;
        let flags = MountAttrFlags::MOUNT_ATTR_NOSUID
            | MountAttrFlags::MOUNT_ATTR_NODEV
            | MountAttrFlags::MOUNT_ATTR_NOATIME;
        fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, flags)
    };
    Ok((mount().map_err(step("mount the file system"))?, path))
}

/// Grows the mounted file system from `bytes` whenever the supervisor sends a new size, and
/// answers `Flush` with `flushed`. Returns when the supervisor sends `Stop`.
fn serve(
    supervisor: &Supervisor,
    spawner: &Channel,
    root: &OwnedFd,
    mut bytes: u64,
) -> Result<(), Error> {
    let (mut buffer, mut wanted) = (ReceiveBuffer::new(), bytes);
    let mut heartbeats = Heartbeats::default();
    loop {
        match supervisor.order(&mut buffer)? {
            Some((SupervisorMessage::Stop, _)) => return Ok(()),
            Some((SupervisorMessage::Packed(update), descriptors)) => {
                wanted = supervisor.update(update, descriptors)?.parsed("bytes")?;
            }
            Some((SupervisorMessage::Flush, _)) => {
                if let Err(error) = syncfs(root) {
                    runtime::warn!("cannot write the file system back: {error}");
                }
                spawner
                    .send(b"flushed", &[], SendFlags::empty())
                    .map_err(step("report the flush"))?;
            }
            _ => {}
        }
        let heartbeat = heartbeats.send_if_due(supervisor)?;
        if bytes >= wanted {
            runtime::wait([supervisor.as_fd()], heartbeat).map_err(step("wait"))?;
            continue;
        }
        let next = wanted.min(bytes + GROWTH_STEP_BYTES);
        match sys::resize(root, next) {
            Ok(()) => bytes = next,
            Err(error) => {
                runtime::warn!("cannot grow the mounted file system: {error}");
                wanted = 0;
            }
        }
        if bytes >= wanted {
            let result = wanted.to_le_bytes();
            spawner
                .send(&result, &[], SendFlags::empty())
                .map_err(step("report the size"))?;
        }
    }
}
