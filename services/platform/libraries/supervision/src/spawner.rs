//! Starts a process with its cgroup, its sandbox, its log pipe and its start message. The only
//! place that spawns the processes of a node.

use crate::cgroup::{Cgroup, Cgroups};
use crate::running::Running;
use manifests::{Isolation, Manifest};
use protocol::Channel;
use protocol::channel::MessageError;
use protocol::functions::Language;
use protocol::start::{HANG_TIMEOUT_MS, StartupGrants};
use rustix::fs::{AtFlags, statat};
use rustix::io::Errno;
use rustix::pipe::{PipeFlags, fcntl_setpipe_size, pipe_with};
use rustix::process::{Resource, getrlimit};
use sandbox_profiles::{Child, Limits, Root, Spawn};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

/// The hang timeout of a process with extra disks. Its system calls wait while hard disks spin up.
const DISKS_HANG_TIMEOUT: Duration = Duration::from_secs(120);
/// A job sends no heartbeats. The process that has started it can set a shorter limit.
pub(crate) const JOB_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Room for a burst of log lines while the supervisor is busy; a smaller pipe works as well.
const LOG_PIPE_BYTES: usize = 64 * 1024;

/// Each extra disk raises the process limit by its own thread and the ring's threads that it can hold.
const DISK_THREADS: u32 = 5;

/// Added to a script's memory limit where RLIMIT_DATA has to enforce it. Unlike a cgroup, that also
/// counts what an interpreter maps and never touches: 8 MiB for each thread, and room for JIT code.
const SCRIPT_RESERVED_MB: u64 = 256;
/// The same for JavaScript: Node.js 26 maps 512 MiB for JIT code.
const JAVASCRIPT_RESERVED_MB: u64 = SCRIPT_RESERVED_MB + 512;

/// The resources that all processes of a node share when they start. Opened once.
pub struct Spawner {
    /// The sealed static program.
    pub program: OwnedFd,
    /// An empty directory: the root of each process without data.
    pub empty: OwnedFd,
    /// An empty network namespace.
    pub network: OwnedFd,
    /// The node's cgroups.
    pub cgroups: Cgroups,
    /// The users of the processes.
    pub ids: manifests::HostIds,
}

/// The parameters for starting a process.
pub struct StartOptions<'a> {
    /// Its name, profile, rank and limits.
    pub manifest: &'a Manifest,
    /// How strongly it is isolated from the host.
    pub isolation: Isolation,
    /// Its own sealed program; `None`: the static program that all built-in services share.
    pub program: Option<BorrowedFd<'a>>,
    /// The directory that it sees as `/`; `None`: an empty one.
    pub root: Option<BorrowedFd<'a>>,
    /// The files of an installed server. They are its `/`, and `root` is its `/data`.
    pub tree: Option<BorrowedFd<'a>>,
    /// The host directory that an installed server may read.
    pub folder: Option<BorrowedFd<'a>>,
    /// The mounted replicated volume of an installed server.
    pub volume: Option<BorrowedFd<'a>>,
    /// The descriptors that it gets, by name. It gets no others.
    pub grants: Vec<(String, BorrowedFd<'a>)>,
    /// Its settings.
    pub settings: Vec<(String, String)>,
}

/// Why a start failed.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The process does not exist. The next start follows after the back-off.
    #[error("failed to start: {0}")]
    NotStarted(String),
    /// The process exists, but did not get its start message. It is killed once the readiness
    /// timeout expires.
    #[error("did not receive its grants: {0}")]
    GrantsNotSent(MessageError),
}

impl Spawner {
    /// Spawns the process in its sandbox, with nothing but its log pipe and its end of the start
    /// channel.
    pub(crate) fn spawn(&self, options: &StartOptions<'_>) -> Result<Running, String> {
        let describe = |errno: Errno| errno.to_string();
        let StartOptions { manifest, .. } = options;
        let (start, process_end) = Channel::pair().map_err(describe)?;
        let (log, stderr) = log_pipe().map_err(describe)?;
        let mut limits = manifest.limits;
        let disk_count = options.disks().len();
        for _ in 0..disk_count {
            limits.memory_mb += (protocol::disks::memory_bytes_per_disk(disk_count) >> 20) as u32;
            limits.processes += DISK_THREADS;
        }
        let (name, hang_timeout) = match (&manifest.job, disk_count) {
            // No guest can have a dot in its name.
            (Some(_), _) => (format!("job.{}", manifest.name), JOB_TIMEOUT),
            (None, 0) => (
                manifest.name.clone(),
                Duration::from_millis(HANG_TIMEOUT_MS),
            ),
            (None, _) => (manifest.name.clone(), DISKS_HANG_TIMEOUT),
        };
        let cgroup = self.cgroups.prepare(&name, &limits);
        let child = self.confine(options, &cgroup, process_end.into_socket(), stderr.as_fd())?;
        Ok(Running::new(child, start, log, cgroup, hang_timeout))
    }

    /// Spawns the process in its sandbox, with a given cgroup, start channel and log.
    pub(crate) fn confine(
        &self,
        options: &StartOptions<'_>,
        cgroup: &Cgroup,
        start: OwnedFd,
        stderr: BorrowedFd<'_>,
    ) -> Result<Child, String> {
        let StartOptions { manifest, .. } = options;
        let profile = sandbox_profiles::profile(&manifest.profile)
            .ok_or_else(|| format!("unknown sandbox profile {:?}", manifest.profile))?;
        // Third-party programs need limits even where the host has no cgroups for the node.
        let fallback = (manifest.on_demand && !cgroup.limits_memory()).then_some(manifest.limits);
        let reserved_mb = match options.tree {
            None => 0,
            Some(_) if manifest.name == Language::JavaScript.as_str() => JAVASCRIPT_RESERVED_MB,
            Some(_) => SCRIPT_RESERVED_MB,
        };
        let separate = options.isolation != Isolation::ProfileOnly;
        let disks = options.disks();
        sandbox_profiles::spawn(Spawn {
            name: match options.tree {
                None if manifest.helper => &manifest.profile,
                None => &manifest.name,
                Some(_) if manifest.on_demand => "script-init",
                Some(_) => "server-init",
            },
            profile,
            denied_calls: &manifest.denied_calls,
            program: options.program.unwrap_or(self.program.as_fd()),
            root: match (options.root, options.tree) {
                _ if !separate => Root::Inherit,
                (data, Some(tree)) => Root::Server {
                    tree,
                    data: data.unwrap_or(self.empty.as_fd()),
                    is_data_read_only: data.is_none(),
                    folder: options.folder,
                    volume: options.volume,
                },
                (Some(root), None) if disks.is_empty() => Root::Directory(root),
                (Some(root), None) => Root::Directories(root, &disks),
                (None, None) => Root::Empty(self.empty.as_fd()),
            },
            network: (options.isolation == Isolation::Full).then(|| self.network.as_fd()),
            separate,
            user: self.user_of(options)?.filter(|_| separate),
            cgroup: cgroup.unified(),
            cgroups_v1: &cgroup.controllers(),
            limits: Limits {
                open_files: open_files(&manifest.limits),
                data_bytes: fallback
                    .map(|limits| (u64::from(limits.memory_mb) + reserved_mb) << 20),
                address_bytes: None,
                threads: fallback.map(|limits| limits.processes.into()),
            },
            stderr,
            start,
        })
        .map_err(|error| error.to_string())
    }

    /// The user of a process; `None`: the supervisor's.
    fn user_of(&self, options: &StartOptions<'_>) -> Result<Option<u32>, String> {
        if !self.ids.separates_services() {
            return Ok(None);
        }
        let manifest = options.manifest;
        let Some(root) = options.root.filter(|_| manifest.host_root.is_some()) else {
            return self.ids.of(manifest).map_err(|error| error.to_string());
        };
        // The operator's own commands use the same files, and FAT and exFAT have only one owner.
        let root = statat(root, "", AtFlags::EMPTY_PATH).map_err(|errno| errno.to_string())?;
        Ok(Some(root.st_uid).filter(|owner| *owner != 0))
    }
}

/// The supervisor's end of a log, and the standard error of the process.
pub(crate) fn log_pipe() -> Result<(OwnedFd, OwnedFd), Errno> {
    let (log, stderr) = pipe_with(PipeFlags::CLOEXEC)?;
    rustix::io::ioctl_fionbio(&log, true)?;
    let _ = fcntl_setpipe_size(&log, LOG_PIPE_BYTES);
    Ok((log, stderr))
}

/// The open file limit: `open_files_max`, capped at our own hard limit, but at least `open_files`.
fn open_files(limits: &manifests::Limits) -> u64 {
    let available = |wanted_max: u32| {
        getrlimit(Resource::Nofile)
            .maximum
            .unwrap_or(u64::MAX)
            .min(wanted_max.into())
    };
    limits
        .open_files_max
        .map_or(0, available)
        .max(limits.open_files.into())
}

impl<'a> StartOptions<'a> {
    /// The built-in program in an empty root, without grants or settings.
    pub fn new(manifest: &'a Manifest, isolation: Isolation) -> Self {
        Self {
            manifest,
            isolation,
            program: None,
            root: None,
            tree: None,
            folder: None,
            volume: None,
            grants: Vec::new(),
            settings: Vec::new(),
        }
    }

    /// The grants that are extra disks.
    fn disks(&self) -> Vec<BorrowedFd<'a>> {
        let grants = self.grants.iter().filter(|_| self.manifest.disks);
        let disks = grants.filter(|(name, _)| name.starts_with(protocol::disks::GRANT_PREFIX));
        disks.map(|(_, descriptor)| *descriptor).collect()
    }

    /// The start message, and its descriptors in the order of their names.
    pub(crate) fn into_grants(self) -> (StartupGrants, Vec<BorrowedFd<'a>>) {
        let (grants, descriptors) = self.grants.into_iter().unzip();
        let message = StartupGrants {
            service: self.manifest.name.clone(),
            grants,
            settings: self.settings,
        };
        (message, descriptors)
    }
}
