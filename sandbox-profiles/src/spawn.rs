//! Starts a program in its sandbox: the request, and the parent's steps.

use crate::child::{self, Plan};
use crate::error::{Error, Missing, MissingSet};
use crate::landlock_ruleset;
use crate::profile::{DefaultAction, Profile};
use crate::program::is_sealed;
use crate::report::{self, Report};
use crate::server;
use crate::sys::clone::{self, CloneOptions};
use crate::watch::Watch;
use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socketpair};
use rustix::process::{
    ForeignRawFd, Pid, PidfdGetfdFlags, Signal, WaitId, WaitIdOptions, pidfd_getfd,
    pidfd_send_signal, waitid,
};
use rustix::thread::{CapabilitySet, capabilities};
use std::ffi::CString;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// The directory that a process sees as `/`.
#[derive(Clone, Copy, Debug)]
pub enum Root<'a> {
    /// The supervisor's own root.
    Inherit,
    /// An empty directory, read-only.
    Empty(BorrowedFd<'a>),
    /// This directory and nothing else: read-write, without set-user-ID, devices or execution.
    ///
    /// The process's user must own it, and the supervisor must be able to search it.
    Directory(BorrowedFd<'a>),
    /// Like `Directory`. The process may also use these mounts of [`detached_directory`], whose
    /// descriptors the supervisor sends to it.
    Directories(BorrowedFd<'a>, &'a [BorrowedFd<'a>]),
    /// The file system of an unmodified program, which also gets its own network namespace with
    /// only loopback. Needs a user namespace. If the profile has capabilities, the process is root
    /// in that namespace, with [`crate::IDS_PER_RANGE`] ids starting at [`Spawn::user`].
    Server {
        /// The root file system, read-only and executable. It contains the mount points
        /// [`crate::SERVER_DIRECTORIES`] and [`crate::SERVER_DEVICES`].
        tree: BorrowedFd<'a>,
        /// Mounted at `/data`, writable and executable.
        data: BorrowedFd<'a>,
        /// Mounts `data` read-only, because it is a shared empty directory.
        is_data_read_only: bool,
        /// Mounted read-only at [`crate::SERVER_FOLDER`].
        folder: Option<BorrowedFd<'a>>,
        /// A detached mount, which the process attaches: at [`crate::SERVER_VOLUME`] if it has a
        /// range of ids, otherwise in place of `data`.
        volume: Option<BorrowedFd<'a>>,
    },
    /// For a caller that has no empty directory and network to share, and perhaps no privileges.
    /// The process creates its own empty network, and never has a capability on the host.
    ///
    /// If the host denies namespaces to an unprivileged caller, a process without a `directory`
    /// has only its filter and Landlock. So its profile must allow neither paths nor new sockets.
    Standalone {
        /// Like `Directory`, and the process may create symbolic links. `None`: like `Empty`.
        directory: Option<BorrowedFd<'a>>,
        /// The process has the capabilities of its profile over [`crate::IDS_PER_RANGE`] ids,
        /// starting at [`Spawn::user`].
        has_id_range: bool,
    },
}

impl Root<'_> {
    pub(crate) fn has_id_range(&self, profile: &Profile) -> bool {
        match self {
            Self::Server { .. } => !profile.capabilities.is_empty(),
            Self::Standalone { has_id_range, .. } => *has_id_range,
            _ => false,
        }
    }

    pub(crate) fn is_standalone(&self) -> bool {
        matches!(self, Self::Standalone { .. })
    }
}

/// Resource limits of one process. Core dumps are always disabled.
///
/// A limit above the supervisor's own hard limit is clamped to it.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Descriptors (RLIMIT_NOFILE).
    pub open_files: u64,
    /// Heap and private mappings (RLIMIT_DATA).
    pub data_bytes: Option<u64>,
    /// All mappings (RLIMIT_AS).
    pub address_bytes: Option<u64>,
    /// Threads per user and user namespace (RLIMIT_NPROC). With neither a dedicated user nor a user
    /// namespace, the user's other processes count too.
    pub threads: Option<u64>,
}

/// A process to start. It inherits nothing else from the supervisor: its environment is empty, and
/// it has exactly the descriptors 0 to 3.
#[derive(Debug)]
pub struct Spawn<'a> {
    /// `argv[0]`, the only argument. The kernel names the process after its memfd, so the program
    /// renames itself with PR_SET_NAME, which every profile allows at startup.
    pub name: &'a str,
    /// Its seccomp profile.
    pub profile: &'static Profile,
    /// Calls of that profile which fail with EPERM: see [`Profile::deniable`].
    pub denied_calls: &'a [String],
    /// A static executable in a sealed memory file ([`crate::program`]).
    pub program: BorrowedFd<'a>,
    /// Its root directory.
    pub root: Root<'a>,
    /// The network namespace to join, usually [`crate::empty_network`]; None keeps the
    /// supervisor's.
    pub network: Option<BorrowedFd<'a>>,
    /// Whether it gets its own user, mount, PID, IPC, UTS and cgroup namespaces.
    pub separate: bool,
    /// A dedicated host user and group; needs CAP_SETUID and CAP_SETGID. None keeps the caller's.
    pub user: Option<u32>,
    /// A cgroup directory of the unified hierarchy, entered by clone3.
    pub cgroup: Option<BorrowedFd<'a>>,
    /// Cgroup v1 directories, entered before anything else.
    pub cgroups_v1: &'a [BorrowedFd<'a>],
    /// Resource limits.
    pub limits: Limits,
    /// Its standard error.
    pub stderr: BorrowedFd<'a>,
    /// Its end of the start channel, which becomes descriptor 3.
    pub start: OwnedFd,
}

/// A child that has executed its program.
#[derive(Debug)]
pub struct Child {
    /// Its pid in the caller's PID namespace; valid until it is waited for.
    pub pid: Pid,
    /// Becomes readable when the process exits. Signals sent through it cannot reach another
    /// process.
    pub pidfd: OwnedFd,
    /// The listener for its trapped calls. None for a profile with
    /// [`DefaultAction::Refuse`](crate::DefaultAction::Refuse).
    pub watch: Option<Watch>,
    /// The isolation that this host does not support.
    pub missing: Vec<Missing>,
}

/// Starts a process and returns when it executes its program.
///
/// Blocks while the child makes a few dozen system calls. The child dies with the calling thread.
/// Safe to call in a multithreaded process.
///
/// Errors: one variant per step. A failed child has been reaped, so it is safe to retry.
pub fn spawn(request: Spawn<'_>) -> Result<Child, Error> {
    let needs_no_files = matches!(
        request.root,
        Root::Standalone {
            directory: None,
            ..
        }
    );
    match attempt(&request) {
        Err(Error::Clone(_) | Error::Child(..)) if needs_no_files && !is_privileged() => {
            attempt(&Spawn {
                separate: false,
                ..request
            })
        }
        result => result,
    }
}

/// Whether this thread can create namespaces without entering a user namespace first.
pub fn is_privileged() -> bool {
    capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_ADMIN))
}

fn attempt(request: &Spawn<'_>) -> Result<Child, Error> {
    let name = CString::new(request.name).map_err(|_| Error::Name)?;
    if name.is_empty() {
        return Err(Error::Name);
    }
    if !is_sealed(request.program) {
        return Err(Error::Unsealed);
    }
    let mut missing = MissingSet::default();
    let is_standalone = request.root.is_standalone();
    if is_standalone && !request.separate {
        missing.insert(Missing::UserNamespace);
    }
    let has_no_network = request.network.is_some() || is_standalone;
    let ruleset = match (request.root.has_id_range(request.profile), request.user) {
        (true, None) => return Err(Error::NeedsRoot),
        // Landlock would refuse the mounts of its containers.
        (true, Some(_)) if !is_standalone => None,
        _ => landlock_ruleset::create(&request.root, has_no_network, &mut missing)?,
    };
    let null = openat(
        CWD,
        c"/dev/null",
        OFlags::RDWR | OFlags::CLOEXEC,
        Mode::empty(),
    )
    .map_err(Error::Null)?;
    let (parent_end, child_end) = report_channel()?;
    let denials = request.profile.denials(request.denied_calls);
    let mut plan = Plan {
        name: &name,
        profile: request.profile,
        denials: &denials,
        program: request.program,
        root: request.root,
        network: request.network,
        separate: request.separate,
        user: request.user,
        unprivileged_ids: (is_standalone && request.separate && !is_privileged())
            .then(child::own_ids),
        cgroups: request.cgroups_v1,
        limits: request.limits,
        ruleset: ruleset.as_ref().map(AsFd::as_fd),
        null: null.as_fd(),
        stderr: request.stderr,
        start: request.start.as_fd(),
        report: child_end.as_fd(),
        spawner_end: parent_end.as_fd(),
        missing,
    };
    let (pid, pidfd) = start_child(&mut plan, request.cgroup)?;
    // With our copy closed, the channel reports EOF once the child closes its end.
    drop(child_end);
    match await_exec(
        parent_end.as_fd(),
        request.profile,
        request.user,
        pid,
        pidfd.as_fd(),
    ) {
        Ok((watch, missing)) => Ok(Child {
            pid,
            pidfd,
            watch,
            missing: missing.list(),
        }),
        Err(error) => {
            reap(pidfd.as_fd())?;
            Err(error)
        }
    }
}

/// A mount of `directory` that is attached nowhere, with the restrictions of [`Root::Directory`].
/// Its descriptor can be given to a confined process, because `..` cannot leave it.
pub fn detached_directory(directory: BorrowedFd<'_>) -> Result<OwnedFd, Error> {
    child::copy_mount(directory, libc::MOUNT_ATTR_NOEXEC)
        .map_err(|(step, error)| Error::Child(step, error))
}

fn report_channel() -> Result<(OwnedFd, OwnedFd), Error> {
    let flags = SocketFlags::CLOEXEC;
    socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None).map_err(Error::Report)
}

/// Calls clone3; retries without a PID namespace if the host refuses one.
fn start_child(
    plan: &mut Plan<'_>,
    cgroup: Option<BorrowedFd<'_>>,
) -> Result<(Pid, OwnedFd), Error> {
    let options = CloneOptions {
        new_pid_namespace: plan.separate,
        new_user_namespace: plan.unprivileged_ids.is_some(),
        cgroup,
    };
    match clone::process(options, || child::run(plan)) {
        Err(Errno::PERM | Errno::INVAL | Errno::NOSPC | Errno::USERS) if plan.separate => {
            plan.missing.insert(Missing::PidNamespace);
            let options = CloneOptions {
                new_pid_namespace: false,
                ..options
            };
            clone::process(options, || child::run(plan)).map_err(Error::Clone)
        }
        other => other.map_err(Error::Clone),
    }
}

/// Reads the child's reports until exec closes the channel.
fn await_exec(
    report: BorrowedFd<'_>,
    profile: &'static Profile,
    user: Option<u32>,
    pid: Pid,
    pidfd: BorrowedFd<'_>,
) -> Result<(Option<Watch>, MissingSet), Error> {
    let resume = || report::send(report, Report::Continue).map_err(Error::Report);
    let (missing, listener) = loop {
        match (report::receive(report).map_err(Error::Report)?, user) {
            (Some(Report::MapIds(entry)), Some(first)) => {
                server::map_ids(&fetch(pidfd, entry)?, first).map_err(Error::IdMaps)?;
                resume()?;
            }
            (Some(Report::Confined(missing, listener)), _) => break (missing, listener),
            (Some(Report::Failed(step, error)), _) => return Err(Error::Child(step, error)),
            (Some(_), _) => return Err(Error::Report(Errno::BADMSG)),
            (None, _) => return Err(Error::ChildDied),
        }
    };
    let mut watch = None;
    if profile.has_listener() {
        // The child waits before its exec, so the listener is still open.
        let listener = fetch(pidfd, listener.ok_or(Error::NoListener)?)?;
        let watch = watch.insert(Watch::new(listener, profile, pid));
        match profile.default_action {
            DefaultAction::Report => resume()?,
            _ => watch.allow_exec()?,
        }
    }
    match report::receive(report).map_err(Error::Report)? {
        None => Ok((watch, missing)),
        Some(Report::Failed(step, error)) => Err(Error::Child(step, error)),
        Some(_) => Err(Error::Report(Errno::BADMSG)),
    }
}

/// Duplicates one of the child's descriptors, with close-on-exec set.
fn fetch(pidfd: BorrowedFd<'_>, number: ForeignRawFd) -> Result<OwnedFd, Error> {
    pidfd_getfd(pidfd, number, PidfdGetfdFlags::empty()).map_err(Error::Fetch)
}

/// Kills and reaps a child that failed before exec.
fn reap(pidfd: BorrowedFd<'_>) -> Result<(), Error> {
    // It has usually exited already; a signal to a zombie does nothing.
    pidfd_send_signal(pidfd, Signal::KILL).map_err(Error::Wait)?;
    loop {
        match waitid(WaitId::PidFd(pidfd), WaitIdOptions::EXITED) {
            Err(Errno::INTR) => {}
            other => return other.map(|_| ()).map_err(Error::Wait),
        }
    }
}

/// Creates an empty network namespace: none of its interfaces is up, so that no address can be
/// reached.
///
/// All services share one, because creating one takes a millisecond. A helper process creates it
/// and exits; the descriptor keeps it alive.
///
/// Needs CAP_SYS_ADMIN and `/proc`. Errors: the host has no network namespaces, or refuses one.
pub fn empty_network() -> Result<OwnedFd, Error> {
    let (parent_end, child_end) = report_channel()?;
    let options = CloneOptions {
        new_pid_namespace: false,
        new_user_namespace: false,
        cgroup: None,
    };
    let create = || child::create_network(child_end.as_fd(), parent_end.as_fd());
    let (_, pidfd) = clone::process(options, create).map_err(Error::Clone)?;
    drop(child_end);
    let network = match report::receive(parent_end.as_fd()) {
        Ok(Some(Report::Confined(_, Some(number)))) => fetch(pidfd.as_fd(), number),
        Ok(Some(Report::Failed(_, error))) => Err(Error::Network(error)),
        Ok(_) => Err(Error::ChildDied),
        Err(error) => Err(Error::Report(error)),
    };
    reap(pidfd.as_fd())?;
    network
}
