//! The child's sandbox setup between clone3 and exec. The order of the steps matters.
//!
//! The child runs in a copy of the supervisor: it allocates nothing, takes no lock, and leaves only
//! by exec or `_exit`. It drops each privilege after the last step that needs it. The filter comes
//! last, because it forbids most of the steps before it.

use crate::error::{Missing, MissingSet, Step};
use crate::profile::{DefaultAction, Profile};
use crate::report::{self, Report};
use crate::server::{self, Mounts};
use crate::spawn::{Limits, Root};
use crate::sys::{self, descriptors::Slot};
use libc::{MOUNT_ATTR_NOEXEC, MOUNT_ATTR_RDONLY};
use nix::sys::signal::{SigSet, SigmaskHow, sigprocmask};
use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::io::Errno;
use rustix::mount::{
    MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags, mount_change, move_mount,
    open_tree, unmount,
};
use rustix::process::{
    DumpableBehavior, Resource, Rlimit, Signal, chdir, fchdir, getegid, geteuid, getrlimit,
    pivot_root, set_dumpable_behavior, set_parent_process_death_signal, setrlimit, setsid, umask,
};
use rustix::thread::{
    CapabilitySet, CapabilitySets, Gid, LinkNameSpaceType, Uid, UnshareFlags, capabilities,
    configure_capability_in_ambient_set, move_into_link_name_space,
    remove_capability_from_bounding_set, set_capabilities, set_keep_capabilities, set_no_new_privs,
    set_thread_groups, set_thread_res_gid, set_thread_res_uid,
};
use std::ffi::CStr;
use std::io::Write;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

/// The user and group id of a service inside its user namespace. Not 0, because exec would give it
/// capabilities, and not the overflow id, which means "unknown".
const NAMESPACE_ID: u32 = 1;

const CONTAINER_PROFILE: &str = "container";

/// Descriptors are first duplicated to this number or above, and then moved to their slots.
const TEMPORARY_FD_MIN: i32 = 16;

/// Everything that the child needs; prepared by the parent.
pub(crate) struct Plan<'a> {
    pub(crate) name: &'a CStr,
    pub(crate) profile: &'static Profile,
    pub(crate) denials: &'a [libc::sock_filter],
    pub(crate) program: BorrowedFd<'a>,
    pub(crate) root: Root<'a>,
    pub(crate) network: Option<BorrowedFd<'a>>,
    pub(crate) separate: bool,
    pub(crate) user: Option<u32>,
    /// The user and group of an unprivileged caller, whose child begins in a new user namespace.
    pub(crate) unprivileged_ids: Option<(u32, u32)>,
    pub(crate) cgroups: &'a [BorrowedFd<'a>],
    pub(crate) limits: Limits,
    pub(crate) ruleset: Option<BorrowedFd<'a>>,
    pub(crate) null: BorrowedFd<'a>,
    pub(crate) stderr: BorrowedFd<'a>,
    pub(crate) start: BorrowedFd<'a>,
    pub(crate) report: BorrowedFd<'a>,
    /// The spawner's end of `report`.
    pub(crate) spawner_end: BorrowedFd<'a>,
    pub(crate) missing: MissingSet,
}

impl Plan<'_> {
    /// Whether the process is root of a user namespace with a range of ids, and has the profile's
    /// capabilities there.
    pub(crate) fn has_id_range(&self) -> bool {
        self.root.has_id_range(self.profile)
    }

    /// Whether the process runs without no_new_privs. Containers need that for their set-user-ID
    /// programs, and would inherit the flag from their spawner. Without the flag, installing a
    /// filter needs CAP_SYS_ADMIN.
    fn allows_new_privileges(&self) -> bool {
        let Profile { name, children, .. } = self.profile;
        let is_admin = |sets: CapabilitySets| {
            (sets.permitted & self.capabilities()).contains(CapabilitySet::SYS_ADMIN)
        };
        (*name == CONTAINER_PROFILE || children.contains(&CONTAINER_PROFILE))
            && self.ruleset.is_none()
            && capabilities(None).is_ok_and(is_admin)
    }

    /// The capabilities that the process keeps.
    fn capabilities(&self) -> CapabilitySet {
        let listed = self.profile.capabilities.iter();
        match self.root.is_standalone() && !self.has_id_range() {
            true => CapabilitySet::empty(),
            false => listed.map(|one| one.set).collect(),
        }
    }
}

type StepResult<T = ()> = Result<T, (Step, Errno)>;

/// Names the step in an error.
trait AtStep<T> {
    fn at(self, step: Step) -> StepResult<T>;
}

impl<T> AtStep<T> for Result<T, Errno> {
    fn at(self, step: Step) -> StepResult<T> {
        self.map_err(|error| (step, error))
    }
}

/// Executes the program, or reports the step that failed. Returns the child's exit status.
pub(crate) fn run(plan: &Plan<'_>) -> i32 {
    let Err((step, error)) = confine_and_exec(plan);
    // After `Step::Descriptors`, the report channel is in its slot.
    let channel = if step as u8 > Step::Descriptors as u8 {
        report_channel()
    } else {
        plan.report
    };
    // If sending fails, the spawner sees EOF on the channel.
    let _ = report::send(channel, Report::Failed(step, error));
    127
}

/// Creates an empty network namespace, reports its descriptor, and waits until it is killed.
/// Returns an exit status only after an error.
pub(crate) fn create_network(channel: BorrowedFd<'_>, spawner_end: BorrowedFd<'_>) -> i32 {
    sys::descriptors::close(spawner_end);
    let created = sys::namespaces::unshare(UnshareFlags::NEWNET).and_then(|()| {
        openat(
            CWD,
            c"/proc/self/ns/net",
            OFlags::RDONLY | OFlags::CLOEXEC,
            Mode::empty(),
        )
    });
    let report = match &created {
        Ok(network) => Report::Confined(MissingSet::default(), Some(network.as_raw_fd())),
        Err(error) => Report::Failed(Step::Network, *error),
    };
    if report::send(channel, report).is_ok() && created.is_ok() {
        // Blocks until the spawner has fetched the descriptor and kills this process.
        let _ = report::receive(channel);
    }
    1
}

fn confine_and_exec(plan: &Plan<'_>) -> StepResult<!> {
    let mut missing = plan.missing;
    // With this copy closed, the report channel shows when the spawner has died.
    sys::descriptors::close(plan.spawner_end);
    detach_from_supervisor()?;
    join_cgroups(plan.cgroups)?;
    if let Some(ids) = plan.unprivileged_ids {
        map_own_ids(&open_own_proc()?, ids)?;
    }
    if let Some(network) = plan.network {
        // While still privileged: joining needs CAP_SYS_ADMIN over that namespace's owner.
        move_into_link_name_space(network, Some(LinkNameSpaceType::Network)).at(Step::Network)?;
    }
    // Opened now, because the new root has no /proc; written when there is a user namespace. A
    // process that keeps capabilities over the host gets no user namespace, which would remove
    // them.
    let keeps_capabilities = !plan.capabilities().is_empty() && !plan.has_id_range();
    let own_proc = if plan.separate && !keeps_capabilities {
        Some(open_own_proc()?)
    } else {
        None
    };
    if plan.separate {
        unshare_optional_namespaces(&mut missing);
    }
    change_root(plan)?;

    let kept = plan.capabilities();
    // Before changing the user, which drops the capability that this step needs. A standalone
    // process without namespaces has never had it.
    if plan.separate || !plan.root.is_standalone() {
        limit_bounding_set(match keeps_capabilities {
            true => kept,
            false => CapabilitySet::empty(),
        })?;
    }
    change_user(plan.user, keeps_capabilities || own_proc.is_some())?;
    if let Some(own_proc) = own_proc {
        let has_user_namespace = match plan.has_id_range() {
            true => enter_id_range(&own_proc, plan.report).map(|()| true)?,
            false => enter_user_namespace(&own_proc, plan.user.is_some())?,
        };
        if let Root::Server { .. } = plan.root {
            server::enter_network(own_proc.as_fd(), plan.has_id_range()).at(Step::Network)?;
        }
        if has_user_namespace {
            // A new user namespace begins with a full bounding set.
            limit_bounding_set(kept)?;
        } else {
            missing.insert(Missing::UserNamespace);
        }
    }
    if !plan.allows_new_privileges() {
        set_no_new_privs(true).at(Step::NoNewPrivileges)?;
    }
    if let Some(ruleset) = plan.ruleset {
        // After the mounts, which Landlock would refuse.
        sys::landlock::restrict_self(ruleset).at(Step::Landlock)?;
    }
    drop_capabilities(kept, plan.user.is_some() && keeps_capabilities)?;
    // Set this last, because every credential change clears it.
    set_parent_process_death_signal(Some(Signal::KILL)).at(Step::DeathSignal)?;
    // No signal arrives if the spawner is dead already.
    report::require_open(plan.report).at(Step::DeathSignal)?;
    place_descriptors(plan)?;
    // After the descriptors, which are first copied to numbers above the limit.
    set_limits(plan.limits, &mut missing)?;
    if !plan.denials.is_empty() {
        sys::seccomp::install(plan.denials).at(Step::Tolerate)?;
    }
    install_filters(plan.profile, missing)?;
    Err((
        Step::Exec,
        sys::exec::program(sys::descriptors::at(Slot::Program), plan.name),
    ))
}

/// Unblocks all signals, leaves the supervisor's session and terminal, and makes new files private.
fn detach_from_supervisor() -> StepResult {
    // The supervisor may block signals to read them from a descriptor, and exec keeps the mask.
    // Avoid pthread_sigmask: it returns the error number instead of -1, so nix would miss errors.
    sigprocmask(SigmaskHow::SIG_SETMASK, Some(&SigSet::empty()), None)
        .map_err(|error| (Step::Signals, Errno::from_raw_os_error(error as i32)))?;
    setsid().at(Step::Session)?;
    umask(Mode::RWXG | Mode::RWXO);
    Ok(())
}

/// Joins the v1 cgroups; clone3 has already joined the v2 cgroup. Writing to `tasks` is enough,
/// because the child has one thread; `cgroup.procs` would wait a few milliseconds for a system-wide
/// lock.
fn join_cgroups(cgroups: &[BorrowedFd<'_>]) -> StepResult {
    for cgroup in cgroups {
        let file = openat(
            cgroup,
            c"tasks",
            OFlags::WRONLY | OFlags::CLOEXEC,
            Mode::empty(),
        )
        .at(Step::Cgroup)?;
        // 0 means the writing thread, whatever its pid in this namespace.
        rustix::io::write(&file, b"0").at(Step::Cgroup)?;
    }
    Ok(())
}

fn open_own_proc() -> StepResult<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    openat(CWD, c"/proc/self", flags, Mode::empty()).at(Step::Proc)
}

/// Enters a mount namespace with the plan's root.
fn change_root(plan: &Plan<'_>) -> StepResult {
    let unshare = || sys::namespaces::unshare(UnshareFlags::NEWNS).at(Step::MountNamespace);
    // Clone the mounts before unsharing: a process can only clone mounts from its own namespace.
    let (tree, inner) = match plan.root {
        Root::Inherit if plan.separate => return unshare(),
        Root::Inherit => return Ok(()),
        Root::Standalone { .. } if !plan.separate => return Ok(()),
        Root::Standalone { directory, .. } => return enter_standalone(directory),
        Root::Empty(empty) => (
            copy_mount(empty, MOUNT_ATTR_NOEXEC | MOUNT_ATTR_RDONLY)?,
            None,
        ),
        Root::Directory(data) | Root::Directories(data, _) => {
            (copy_mount(data, MOUNT_ATTR_NOEXEC)?, None)
        }
        Root::Server {
            tree,
            data,
            is_data_read_only,
            folder,
            volume,
        } => {
            let folder = folder
                .map(|one| copy_mount(one, MOUNT_ATTR_NOEXEC | MOUNT_ATTR_RDONLY))
                .transpose()?;
            let volume = volume
                .map(|one| rustix::io::fcntl_dupfd_cloexec(one, 0))
                .transpose();
            let mut volume = volume.at(Step::RootTree)?;
            let data = match volume.take_if(|_| !plan.has_id_range()) {
                Some(volume) => volume,
                None => copy_mount(
                    data,
                    if is_data_read_only {
                        MOUNT_ATTR_RDONLY
                    } else {
                        0
                    },
                )?,
            };
            let inner = Mounts::make(data, [folder, volume], plan.has_id_range());
            let inner = inner.at(Step::RootTree)?;
            (copy_mount(tree, MOUNT_ATTR_RDONLY)?, Some(inner))
        }
    };
    unshare()?;
    enter_root(tree)?;
    inner.map_or(Ok(()), Mounts::attach).at(Step::RootAttach)
}

/// Enters an empty network, and a mount namespace with `directory` or an empty tmpfs as its root.
fn enter_standalone(directory: Option<BorrowedFd<'_>>) -> StepResult {
    sys::namespaces::unshare(UnshareFlags::NEWNET).at(Step::Network)?;
    // An unprivileged process can clone mounts only in its new namespace. The working directory
    // moves there with it, and a descriptor does not.
    directory.map_or(Ok(()), fchdir).at(Step::RootEnter)?;
    sys::namespaces::unshare(UnshareFlags::NEWNS).at(Step::MountNamespace)?;
    if directory.is_some() {
        return enter_root(copy_mount(CWD, MOUNT_ATTR_NOEXEC)?);
    }
    let empty = server::new_mount(c"tmpfs", c"mode", c"555").at(Step::RootTree)?;
    sys::mount::restrict(empty.as_fd(), MOUNT_ATTR_NOEXEC | MOUNT_ATTR_RDONLY)
        .at(Step::RootFlags)?;
    enter_root(empty)
}

/// Replaces the root of the caller's own mount namespace with an empty, writable tmpfs.
///
/// # Errors
/// The caller lacks `CAP_SYS_ADMIN`.
pub fn enter_empty_root() -> Result<(), Errno> {
    let empty = server::new_mount(c"tmpfs", c"mode", c"755")?;
    sys::mount::restrict(empty.as_fd(), MOUNT_ATTR_NOEXEC)?;
    enter_root(empty).map_err(|(_, errno)| errno)
}

/// A detached copy of a directory's mount, with nosuid, nodev and these flags.
pub(crate) fn copy_mount(directory: BorrowedFd<'_>, attributes: u64) -> StepResult<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH;
    let tree = open_tree(directory, c"", flags).at(Step::RootTree)?;
    sys::mount::restrict(tree.as_fd(), attributes).at(Step::RootFlags)?;
    Ok(tree)
}

/// Enters the namespaces that are optional: if the host refuses one, the others still apply.
fn unshare_optional_namespaces(missing: &mut MissingSet) {
    for (kind, isolation) in [
        (UnshareFlags::NEWIPC, Missing::IpcNamespace),
        (UnshareFlags::NEWUTS, Missing::UtsNamespace),
        // After the cgroups were joined, because they become the root of this namespace.
        (UnshareFlags::NEWCGROUP, Missing::CgroupNamespace),
    ] {
        if sys::namespaces::unshare(kind).is_err() {
            missing.insert(isolation);
        }
    }
}

/// Makes `tree` the root and the only mount of this mount namespace.
///
/// Source: pivot_root(2), "pivot_root(".", ".")".
fn enter_root(tree: OwnedFd) -> StepResult {
    // pivot_root refuses shared mounts, and the following steps must not change the host's mounts.
    let private = MountPropagationFlags::PRIVATE | MountPropagationFlags::REC;
    mount_change(c"/", private).at(Step::Private)?;
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    move_mount(tree.as_fd(), c"", CWD, c"/", flags).at(Step::RootAttach)?;
    fchdir(&tree).at(Step::RootEnter)?;
    pivot_root(c".", c".").at(Step::Pivot)?;
    // The old root now lies on top of the new one, at the working directory.
    unmount(c".", UnmountFlags::DETACH).at(Step::Detach)?;
    chdir(c"/").at(Step::Detach)
}

/// Removes all other capabilities from the bounding set, so that no exec can restore them.
fn limit_bounding_set(kept: CapabilitySet) -> StepResult {
    for number in 0..u64::BITS {
        let one = CapabilitySet::from_bits_retain(1 << number);
        if kept.contains(one) {
            continue;
        }
        match remove_capability_from_bounding_set(one) {
            // Past the last capability of this kernel.
            Err(Errno::INVAL) => break,
            other => other.at(Step::Bounding)?,
        }
    }
    Ok(())
}

fn change_user(user: Option<u32>, keeps_capabilities: bool) -> StepResult {
    if let Some(id) = user {
        if keeps_capabilities {
            // Otherwise a change from uid 0 drops all capabilities. Unneeded ones are
            // dropped later.
            set_keep_capabilities(true).at(Step::User)?;
        }
        let (user, group) = (Uid::from_raw(id), Gid::from_raw(id));
        set_thread_groups(&[]).at(Step::Groups)?;
        set_thread_res_gid(group, group, group).at(Step::Group)?;
        set_thread_res_uid(user, user, user).at(Step::User)?;
    }
    // A change of user makes a process undumpable, so that root owns the files of its /proc entry.
    set_dumpable_behavior(DumpableBehavior::Dumpable).at(Step::Dumpable)
}

/// Enters a user namespace with one user and one group. It gives no rights over the process's other
/// namespaces: those are older, and belong to the supervisor's user namespace. False if the host
/// refuses.
///
/// A process that has changed its user creates the namespace with CAP_SYS_ADMIN. Otherwise AppArmor
/// on Ubuntu moves it into the profile `unprivileged_userns`, which denies the capabilities that
/// all later steps need. The process loses CAP_SYS_ADMIN over the host by entering the namespace.
///
/// Source: user_namespaces(7).
fn enter_user_namespace(own_proc: &OwnedFd, has_changed_user: bool) -> StepResult<bool> {
    let ids = own_ids();
    if has_changed_user {
        drop_capabilities(CapabilitySet::SYS_ADMIN, false)?;
    }
    if sys::namespaces::unshare(UnshareFlags::NEWUSER).is_err() {
        if has_changed_user {
            drop_capabilities(CapabilitySet::empty(), false)?;
        }
        return Ok(false);
    }
    map_own_ids(own_proc, ids).map(|()| true)
}

pub(crate) fn own_ids() -> (u32, u32) {
    (geteuid().as_raw(), getegid().as_raw())
}

/// Maps the ids that the process had before it entered its user namespace.
fn map_own_ids(own_proc: &OwnedFd, (user, group): (u32, u32)) -> StepResult {
    // Without this an unprivileged process may not write a group map.
    write_file(own_proc, c"setgroups", b"deny").at(Step::DenyGroups)?;
    write_map(own_proc, c"gid_map", group).at(Step::GroupMap)?;
    write_map(own_proc, c"uid_map", user).at(Step::UserMap)
}

/// Enters a user namespace whose root is the current user. Only the spawner has the privilege to
/// map the rest of the id range.
fn enter_id_range(own_proc: &OwnedFd, channel: BorrowedFd<'_>) -> StepResult {
    drop_capabilities(CapabilitySet::SYS_ADMIN, false)?;
    sys::namespaces::unshare(UnshareFlags::NEWUSER).at(Step::UserMap)?;
    // The id map files of a non-dumpable process belong to the host's root, so that the spawner can
    // open them.
    set_dumpable_behavior(DumpableBehavior::NotDumpable).at(Step::Dumpable)?;
    report::send_and_wait(channel, Report::MapIds(own_proc.as_raw_fd())).at(Step::UserMap)
}

fn write_map(own_proc: &OwnedFd, file: &CStr, host_id: u32) -> Result<(), Errno> {
    let mut line = [0_u8; 32];
    let mut rest = line.as_mut_slice();
    write!(rest, "{NAMESPACE_ID} {host_id} 1").map_err(|_| Errno::NOSPC)?;
    let unused = rest.len();
    let used = line.len() - unused;
    write_file(own_proc, file, line.get(..used).unwrap_or_default())
}

fn write_file(own_proc: &OwnedFd, file: &CStr, content: &[u8]) -> Result<(), Errno> {
    let file = openat(
        own_proc,
        file,
        OFlags::WRONLY | OFlags::CLOEXEC,
        Mode::empty(),
    )?;
    rustix::io::write(&file, content).map(|_| ())
}

/// Drops all capabilities except these, which become effective. Set `through_exec` if the process
/// is not uid 0: exec then keeps only inheritable and ambient capabilities (capabilities(7)).
fn drop_capabilities(kept: CapabilitySet, through_exec: bool) -> StepResult {
    let permitted = capabilities(None).at(Step::Capabilities)?.permitted & kept;
    let sets = CapabilitySets {
        effective: permitted,
        permitted,
        inheritable: if through_exec {
            permitted
        } else {
            CapabilitySet::empty()
        },
    };
    set_capabilities(None, sets).at(Step::Capabilities)?;
    for number in 0..u64::BITS {
        let one = CapabilitySet::from_bits_retain(1 << number);
        if through_exec && permitted.contains(one) {
            configure_capability_in_ambient_set(one, true).at(Step::Capabilities)?;
        }
    }
    Ok(())
}

/// Moves the descriptors to their fixed slots, and closes all higher ones.
fn place_descriptors(plan: &Plan<'_>) -> StepResult {
    let assignments = [
        (plan.null, Slot::Input),
        (plan.null, Slot::Output),
        (plan.stderr, Slot::Error),
        (plan.start, Slot::Start),
        (plan.program, Slot::Program),
        (plan.report, Slot::Report),
    ];
    // Duplicate to unused numbers first, because a descriptor may occupy another one's slot.
    let mut copies = [const { None }; 6];
    for (copy, (descriptor, _)) in copies.iter_mut().zip(assignments) {
        let raised = rustix::io::fcntl_dupfd_cloexec(descriptor, TEMPORARY_FD_MIN);
        *copy = Some(raised.at(Step::Descriptors)?);
    }
    for (copy, (_, slot)) in copies.iter().flatten().zip(assignments) {
        sys::descriptors::place(copy.as_fd(), slot).at(Step::Descriptors)?;
    }
    // Drop these first, or `close_from` would close descriptors that are still owned.
    drop(copies);
    sys::descriptors::close_from(Slot::END).at(Step::Descriptors)?;
    #[cfg(feature = "learn")]
    sys::descriptors::place_high(
        sys::descriptors::at(Slot::Report),
        crate::profile::generated::LEARNING_REPORT_FD,
    )
    .at(Step::Descriptors)?;
    Ok(())
}

fn set_limits(limits: Limits, missing: &mut MissingSet) -> StepResult {
    let wanted = [
        (Resource::Core, Some(0)),
        (Resource::Nofile, Some(limits.open_files)),
        (Resource::Data, limits.data_bytes),
        (Resource::As, limits.address_bytes),
        (Resource::Nproc, limits.threads),
    ];
    for (resource, wanted) in wanted {
        let Some(wanted) = wanted else { continue };
        // An unprivileged process cannot raise a hard limit.
        let value = getrlimit(resource)
            .maximum
            .map_or(wanted, |maximum| maximum.min(wanted));
        let limit = Rlimit {
            current: Some(value),
            maximum: Some(value),
        };
        setrlimit(resource, limit).at(Step::Limits)?;
        if value < wanted && resource == Resource::Nofile {
            missing.insert(Missing::OpenFiles);
        }
    }
    Ok(())
}

/// Installs the profile's filters. After this function returns, only the profile's calls work.
#[cfg(not(feature = "learn"))]
fn install_filters(profile: &Profile, missing: MissingSet) -> StepResult {
    let Some((last, tolerated)) = profile.filters.split_last() else {
        return Err((Step::Filter, Errno::NOENT));
    };
    for filter in tolerated {
        sys::seccomp::install(filter).at(Step::Tolerate)?;
    }
    let listener = match profile.has_listener() {
        true => sys::seccomp::install_with_listener(last).map(Some),
        false => sys::seccomp::install(last).map(|()| None),
    };
    send_confined(profile, missing, listener.at(Step::Filter)?)
}

/// Learning mode: calls are trapped; a profile without a listener stays unfiltered.
#[cfg(feature = "learn")]
fn install_filters(profile: &Profile, missing: MissingSet) -> StepResult {
    let install =
        || sys::seccomp::install_with_listener(crate::profile::generated::LEARNING_FILTER);
    let listener = profile.has_listener().then(install).transpose();
    send_confined(profile, missing, listener.at(Step::Filter)?)
}

fn send_confined(profile: &Profile, missing: MissingSet, listener: Option<OwnedFd>) -> StepResult {
    let number = listener.as_ref().map(AsRawFd::as_raw_fd);
    let confined = Report::Confined(missing, number);
    // The spawner must fetch the listener before exec. With `Notify`, exec itself waits for it.
    let sent = match number.is_some() && profile.default_action == DefaultAction::Report {
        true => report::send_and_wait(report_channel(), confined),
        false => report::send(report_channel(), confined),
    };
    // Exec closes the listener; the profile may not allow close(2).
    std::mem::forget(listener);
    sent.at(Step::Filter)
}

fn report_channel() -> BorrowedFd<'static> {
    #[cfg(feature = "learn")]
    return sys::descriptors::at_high(crate::profile::generated::LEARNING_REPORT_FD);
    #[cfg(not(feature = "learn"))]
    sys::descriptors::at(Slot::Report)
}
