//! A replicated volume on this node: its two helper processes, from the mount to the unmount.
//!
//! The shutdown order is: application, mount, volume service. This process keeps the FUSE
//! connection open, so when the volume service dies, the application's I/O blocks instead of
//! failing. Closing the connection then releases the processes that cannot exit because they are
//! blocked in I/O.

use crate::handover::Handover;
use crate::poll_result::PollResult;
use manifests::{Manifest, Policy, VOLUME_MOUNT};
use protocol::Channel;
use protocol::applications::{
    HANDOVER_FLUSH_MS_MAX, VOLUME_STEP_BYTES, VolumeReport, VolumeSettings,
};
use protocol::channel::ReceiveBuffer;
use protocol::start::SupervisorMessage;
use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount,
    fsopen,
};
use rustix::net::RecvFlags;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};
use supervision::{Event, Isolation, Reason, Spawner, StartOptions, SupervisedProcess};

/// The timeout for writing the page cache back, which takes as long as the uplink needs.
const UNMOUNT_TIMEOUT: Duration = Duration::from_millis(HANDOVER_FLUSH_MS_MAX);

/// The timeout for replicating the last writes after the unmount.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a killed application may take to exit before its I/O is aborted. By then, each of its
/// processes has a pending SIGKILL, so none can see the error.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct AttachedVolume {
    pub(crate) service: SupervisedProcess,
    mounter: SupervisedProcess,
    fuse: Option<OwnedFd>,
    /// The mounter sends the mount here, and then the result of each resize and flush.
    mounts: Channel,
    /// The size of the mounted file system, and the last size that the mounter was given.
    bytes: u64,
    wanted_bytes: u64,
    /// Whether the mounter has yet to answer a request to flush.
    is_flushing: bool,
    handover: Option<Handover>,
    pub(crate) stage: Stage,
    pub(crate) report: VolumeReport,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Mounting,
    /// The application has the mount.
    InUse,
    Unmounting,
    /// The volume is abandoned without a flush, as in a power cut, no later than this time.
    Aborting(Instant),
}

impl AttachedVolume {
    /// Starts the helpers of `server`. `granted` are the bus's grants for its volume service.
    pub(crate) fn start(
        server: &Manifest,
        policy: &Policy,
        spawner: &Spawner,
        granted: &[(String, OwnedFd)],
    ) -> Result<Self, String> {
        let helper = |name: &str| {
            policy
                .get(name)
                .filter(|one| one.helper)
                .ok_or(format!("one of your services has the name {name}"))
        };
        let (service, mounter) = (
            helper(&server.volume_service().unwrap_or_default())?,
            helper(VOLUME_MOUNT)?,
        );
        let (fuse, directory) =
            mount_fuse().map_err(|errno| format!("cannot use /dev/fuse: {errno}"))?;
        let (mounts, theirs) = Channel::pair().map_err(|errno| errno.to_string())?;
        let settings = VolumeSettings {
            spec: server.volume.unwrap_or_default(),
            is_trial: server
                .settings
                .get("trial")
                .is_some_and(|value| value == "true"),
            bytes: size_of_volume(server),
            owner: spawner
                .ids
                .of(server)
                .map_err(|error| error.to_string())?
                .unwrap_or(0),
        };
        let settings = vec![(
            "volume".to_owned(),
            serde_json::to_string(&settings).unwrap_or_default(),
        )];
        let start = |manifest: &Manifest, isolation, grants: Vec<(&str, BorrowedFd<'_>)>| {
            let mut process = SupervisedProcess::new(&manifest.name);
            let grants = grants
                .into_iter()
                .map(|(name, one)| (name.to_owned(), one))
                .collect();
            let options = StartOptions {
                manifest,
                isolation,
                program: None,
                root: None,
                tree: None,
                folder: None,
                volume: None,
                grants,
                settings: settings.clone(),
            };
            // `turn` reports a process that is not running.
            if let Err(error) = process.start(spawner, options) {
                runtime::error!("{} {error}", manifest.name);
            }
            process
        };
        let granted = granted
            .iter()
            .map(|(name, one)| (name.as_str(), one.as_fd()));
        Ok(Self {
            service: start(
                service,
                Isolation::Full,
                granted.chain([("fuse", fuse.as_fd())]).collect(),
            ),
            mounter: start(
                mounter,
                Isolation::ProfileOnly,
                vec![("fuse", directory.as_fd()), ("spawner", theirs.as_fd())],
            ),
            fuse: Some(fuse),
            mounts,
            bytes: size_of_volume(server),
            wanted_bytes: size_of_volume(server),
            is_flushing: false,
            handover: None,
            stage: Stage::Mounting,
            report: VolumeReport::default(),
        })
    }

    /// Whether [`AttachedVolume::take_mount`] can be called.
    pub(crate) fn is_mounted(&self) -> bool {
        self.stage == Stage::Mounting && self.mounter.is_ready()
    }

    /// The mount, for one start of the application.
    pub(crate) fn take_mount(&mut self) -> Option<OwnedFd> {
        self.stage = Stage::InUse;
        let mut buffer = ReceiveBuffer::new();
        self.mounts
            .receive_into(&mut buffer, RecvFlags::DONTWAIT)
            .ok()??
            .1
            .pop()
    }

    /// Grows the file system if `server`'s manifest now specifies a larger volume.
    pub(crate) fn grow(&mut self, server: &Manifest) {
        let bytes = size_of_volume(server);
        if bytes > self.wanted_bytes {
            self.wanted_bytes = bytes;
            self.mounter
                .update(vec![("bytes".into(), bytes.to_string())], Vec::new());
        }
    }

    pub(crate) fn is_growing(&self) -> bool {
        self.bytes < self.wanted_bytes
    }

    /// Keeps flushing the file system while the application `is_leaving` this node.
    pub(crate) fn prepare_handover(&mut self, is_leaving: bool) {
        if !is_leaving {
            self.handover = None;
            return;
        }
        self.handover
            .get_or_insert_with(|| Handover::new(Instant::now()));
        if self.delays_handover() && !self.is_flushing {
            self.is_flushing = true;
            self.mounter.send(&SupervisorMessage::Flush, &[]);
        }
    }

    /// Whether the application should keep running, although it is leaving this node.
    pub(crate) fn delays_handover(&self) -> bool {
        let handover = self.handover.as_ref();
        self.stage == Stage::InUse && handover.is_some_and(|one| !one.must_stop(Instant::now()))
    }

    /// Reads a result of the mounter. Returns true if a resize has failed and needs an unmount.
    pub(crate) fn has_failed_to_grow(&mut self, buffer: &mut ReceiveBuffer) -> bool {
        let Some(Ok(Some((result, _)))) = self
            .results()
            .map(|results| results.receive_into(buffer, RecvFlags::DONTWAIT))
        else {
            return false;
        };
        if result == b"flushed" {
            self.is_flushing = false;
            if let Some(handover) = &mut self.handover {
                handover.end_flush(Instant::now());
            }
            return false;
        }
        self.bytes = result.try_into().map_or(0, u64::from_le_bytes);
        self.bytes == 0
    }

    /// The channel, while a result is expected on it.
    fn results(&self) -> Option<&Channel> {
        let is_expected = self.stage == Stage::InUse && (self.is_growing() || self.is_flushing);
        is_expected.then_some(&self.mounts)
    }

    /// Abandons the volume without a flush. The caller must already have killed the application.
    pub(crate) fn abort(&mut self) {
        if !matches!(self.stage, Stage::Aborting(_)) {
            self.stage = Stage::Aborting(Instant::now() + KILL_TIMEOUT);
        }
    }

    /// Handles the helpers' events, and logs them for the application `name`. Returns the reason if
    /// one of them has exited unexpectedly.
    pub(crate) fn turn(
        &mut self,
        name: &str,
        polled: &PollResult,
        buffer: &mut ReceiveBuffer,
    ) -> Option<String> {
        if self.is_flushing || self.stage == Stage::Unmounting {
            // It is blocked in syncfs(2). The volume service has its own timeouts.
            self.mounter.waive_heartbeat();
        }
        let mut failure = None;
        for helper in [&mut self.service, &mut self.mounter] {
            let mut why = "cannot start".to_owned();
            for event in polled.turn(helper, buffer) {
                match event {
                    Event::Line(line) => {
                        runtime::log::line(name, format_args!("{line} ({})", helper.name()))
                    }
                    Event::Ended(reason) => why = reason.to_string(),
                    Event::Volume(report) => self.report = report,
                    Event::Ready(_) | Event::Renew(_) | Event::Share(_) => {}
                }
            }
            if !helper.is_running() && !helper.is_stopped() {
                helper.stop(Duration::ZERO);
                failure.get_or_insert(format!("{}: {why}", helper.name()));
            }
        }
        failure
    }

    /// Takes the next shutdown step. Returns whether the shutdown is complete.
    pub(crate) fn advance(&mut self, is_in_use: bool) -> bool {
        match self.stage {
            Stage::InUse if !is_in_use => {
                self.stage = Stage::Unmounting;
                self.mounter.stop(UNMOUNT_TIMEOUT);
            }
            Stage::Unmounting if !self.mounter.is_running() && !self.service.is_stopped() => {
                self.service.stop(FLUSH_TIMEOUT)
            }
            Stage::Aborting(at) if self.fuse.is_some() && (!is_in_use || at <= Instant::now()) => {
                self.fuse = None;
                for helper in [&mut self.service, &mut self.mounter] {
                    helper.stop(FLUSH_TIMEOUT);
                    helper.kill(Reason::Stopped);
                }
            }
            _ => {}
        }
        !is_in_use && !self.service.is_running() && !self.mounter.is_running()
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.service
            .descriptors()
            .chain(self.mounter.descriptors())
            .chain(self.results().map(AsFd::as_fd))
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let abort = match self.stage {
            Stage::Aborting(at) if self.fuse.is_some() => Some(at),
            _ => None,
        };
        [self.service.deadline(), self.mounter.deadline(), abort]
            .into_iter()
            .flatten()
            .min()
    }
}

fn size_of_volume(server: &Manifest) -> u64 {
    let mb = server.limits.disk_mb.map_or(1, |mb| u64::from(mb.get()));
    (mb << 20).next_multiple_of(VOLUME_STEP_BYTES)
}

/// Returns a new FUSE connection and its detached mount. Neither step waits for the volume service.
pub fn mount_fuse() -> Result<(OwnedFd, OwnedFd), Errno> {
    let fuse = openat(
        CWD,
        "/dev/fuse",
        OFlags::RDWR | OFlags::CLOEXEC | OFlags::NONBLOCK,
        Mode::empty(),
    )?;
    let context = fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC)?;
    let number = fuse.as_raw_fd().to_string();
    for (option, value) in [
        ("fd", number.as_str()),
        ("rootmode", "40700"),
        ("user_id", "0"),
        ("group_id", "0"),
    ] {
        fsconfig_set_string(&context, option, value)?;
    }
    fsconfig_create(&context)?;
    Ok((
        fuse,
        fsmount(
            &context,
            FsMountFlags::FSMOUNT_CLOEXEC,
            MountAttrFlags::empty(),
        )?,
    ))
}
