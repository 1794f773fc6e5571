//! The job's view of the file system and its capabilities, which it narrows before it does any work.
//!
//! A request that starts jobs or opens a mounted volume keeps /proc and the capabilities for that.
//! They lead back to the host, so for such a request the view only guards against a wrong path.

use app_commands::{
    AppCommand, ApplicationCommand, ClusterServiceCommand, Command, ServiceCommand, VolumeCommand,
};
use nix::sched::{CloneFlags, unshare};
use rustix::fs::{CWD, FileType, fstat};
use rustix::mount::{
    MountPropagationFlags, MoveMountFlags, OpenTreeFlags, mount_change, move_mount, open_tree,
};
use rustix::thread::{CapabilitySet, capabilities, set_capabilities};
use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

/// The entries of the data directory that stay visible.
const OWN_NAMES: [&str; 12] = [
    "empty",
    "import.lock",
    "old-stores",
    "old-stores.new",
    "run",
    "servers.d",
    "services.d",
    "trusted.nodes",
    "vouched.new",
    "vouched.nodes",
    "web.address",
    "web.new",
];
/// The same, for the data of applications, and for uploads.
const OWN_PREFIXES: [&str; 3] = ["server:", "scratch:", "server."];

const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The files with which libc resolves the name of a registry. The job gets copies.
const NAME_FILES: [&str; 4] = [RESOLV_CONF, "/etc/hosts", "/etc/host.conf", "/etc/gai.conf"];
/// It is part of the name of a backup's lock, so that the lock of a crashed command is recognised.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
/// The installer only checks that these exist, so the job gets empty files.
pub(crate) const VOLUME_DEVICES: [&str; 2] = ["/dev/fuse", "/dev/loop-control"];

const NULL: &str = "/dev/null";
/// An empty directory, which covers each hidden one.
const COVER: &str = "/dev/empty";

const FILE_CAPABILITIES: CapabilitySet = CapabilitySet::CHOWN
    .union(CapabilitySet::DAC_OVERRIDE)
    .union(CapabilitySet::FOWNER)
    .union(CapabilitySet::FSETID)
    .union(CapabilitySet::SYS_RESOURCE)
    .union(CapabilitySet::NET_BIND_SERVICE);

/// Whether a command starts jobs, or opens a volume through the process that has mounted it.
pub(crate) fn needs_privileges(command: &Command) -> bool {
    use ApplicationCommand::{Install, Update, Volume};
    use VolumeCommand::{Export, Files, Import, Replicate};
    if let Command::Application(ApplicationCommand::App(command)) = command {
        return matches!(**command, AppCommand::Set(_));
    }
    matches!(
        command,
        Command::Application(
            Install(_)
                | Update(_)
                | Volume(Replicate { .. } | Import { .. } | Export { .. } | Files { .. })
        ) | Command::Service(
            ServiceCommand::Run { .. }
                | ServiceCommand::Service(ClusterServiceCommand::Install { .. })
        ) | Command::Backup(_)
            | Command::Flush(_)
    )
}

/// Leaves the host's file system. `data` keeps its path, because records and messages contain it.
/// `nameservers` replace the host's. The process must have only one thread.
pub(crate) fn enter(
    data: &Path,
    nameservers: Option<&[IpAddr]>,
    is_privileged: bool,
) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    mount_change(
        "/",
        MountPropagationFlags::PRIVATE | MountPropagationFlags::REC,
    )?;
    let processes = if is_privileged { "/proc" } else { "/proc/self" };
    let (mut shown, mut hidden) = (
        vec![data.into(), NULL.into(), PathBuf::from(processes)],
        Vec::new(),
    );
    for entry in data.read_dir()? {
        let entry = entry?;
        match (is_own(&entry.file_name().to_string_lossy()), entry.path()) {
            // An entry can be a link to another disk.
            (true, link) if link.is_symlink() && link.exists() => {
                shown.push(data.join(link.read_link()?))
            }
            // The type comes from the listing, because stat(2) fails for the mount of a broken disk.
            (false, path) => match entry.file_type() {
                Ok(kind) if kind.is_dir() => hidden.push((path, COVER)),
                Ok(kind) if !kind.is_symlink() => hidden.push((path, NULL)),
                _ => {}
            },
            _ => {}
        }
    }
    hidden.retain(|(path, _)| !shown.iter().any(|target| target.starts_with(path)));
    let mounts: io::Result<Vec<_>> = shown.iter().map(|path| copy_mounts(path)).collect();
    let (mounts, files) = (mounts?, small_files(nameservers));
    sandbox_profiles::enter_empty_root()?;
    fs::create_dir_all(COVER)?;
    for (path, content) in files {
        Path::new(path)
            .parent()
            .map_or(Ok(()), fs::create_dir_all)?;
        fs::write(path, content)?;
    }
    for (mount, path) in mounts.iter().zip(&shown) {
        fs::create_dir_all(path.parent().unwrap_or(path))?;
        match FileType::from_raw_mode(fstat(mount)?.st_mode) {
            _ if path.exists() => {}
            FileType::Directory => fs::create_dir(path)?,
            _ => drop(File::create_new(path)?),
        }
        attach(mount, path)?;
    }
    hidden
        .iter()
        .try_for_each(|(path, cover)| hide(path, cover))?;
    if !is_privileged {
        let mut sets = capabilities(None)?;
        sets.permitted &= FILE_CAPABILITIES;
        sets.effective = sets.permitted;
        set_capabilities(None, sets)?;
    }
    Ok(())
}

fn is_own(name: &str) -> bool {
    OWN_NAMES.contains(&name) || OWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// The paths and contents of the files in the new root.
fn small_files(nameservers: Option<&[IpAddr]>) -> Vec<(&'static str, Vec<u8>)> {
    let copies = NAME_FILES
        .into_iter()
        .chain([BOOT_ID])
        .filter_map(|path| Some((path, fs::read(path).ok()?)));
    let devices = VOLUME_DEVICES
        .into_iter()
        .filter(|path| Path::new(path).exists());
    let resolv_conf = nameservers.map(|all| {
        let lines = all.iter().map(|address| format!("nameserver {address}\n"));
        (RESOLV_CONF, String::from_iter(lines).into_bytes())
    });
    copies
        .chain(devices.map(|path| (path, Vec::new())))
        .chain(resolv_conf)
        .collect()
}

fn hide(path: &Path, cover: &str) -> io::Result<()> {
    match attach(&copy_mounts(cover.as_ref())?, path) {
        // A system service has renamed a temporary file meanwhile.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn copy_mounts(path: &Path) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_RECURSIVE;
    Ok(open_tree(CWD, path, flags)?)
}

fn attach(mount: &OwnedFd, path: &Path) -> io::Result<()> {
    Ok(move_mount(
        mount,
        "",
        CWD,
        path,
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
    )?)
}
