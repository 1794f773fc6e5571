//! Builds the file system of one container. The caller has its own mount namespace.

use crate::volumes::source_of;
use crate::{Application, Installed, NAME_SERVER, SYSLOG, context};
use container_spec::Mount;
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, StatVfsMountFlags, openat2, statvfs};
use rustix::mount::{
    MountFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags, mount, mount_remount, move_mount,
    open_tree, unmount,
};
use sandbox_profiles::{CONTAINER_DEVICES, SERVER_DEVICES};
use std::ffi::{CStr, CString};
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

/// The mount point of the sandbox's old root, until the container has its /proc.
const OLD_ROOT: &str = "/.sandbox";
const BASE_FLAGS: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV);
const NOEXEC_FLAGS: MountFlags = BASE_FLAGS.union(MountFlags::NOEXEC);
const SHM_BYTES: u64 = 64 << 20;
/// The cgroup controllers without which a JVM ignores its memory limit.
const CONTROLLERS: [&str; 5] = ["memory", "cpu", "cpuacct", "cpuset", "pids"];
/// The visible parts of sysfs: what allocators and runtimes read, and the container's own network
/// interfaces. The rest would identify the host's hardware.
const SYSFS_PARTS: [&str; 5] = [
    "/sys/class/net",
    "/sys/devices/system/cpu",
    "/sys/devices/system/node",
    "/sys/devices/virtual/net",
    "/sys/kernel/mm",
];

/// Makes the container's file system the root of this process. Symlinks in the image are followed
/// only after it has become the root.
pub(crate) fn enter(
    application: &Application,
    name: &str,
    layer: &str,
    installed: &Installed,
) -> io::Result<()> {
    let hosts = crate::network::enter(name).map_err(context("cannot enter its network"))?;
    let mut mounts = Vec::new();
    for mount in &installed.container.mounts {
        let source = source_of(application, mount).map(|path| detached_copy(&path));
        mounts.push((mount, source.transpose()?));
    }
    mounts.sort_by_key(|(mount, _)| Path::new(&mount.target));
    let devices = open_devices()?;
    let authorities = crate::trust::Authorities::read();
    let root = crate::writable_layer::create(layer, &application.image_directory(installed))?;
    let old_root = format!("{root}{OLD_ROOT}");
    file_trees::remove(old_root.as_ref())?; // The image can have a symlink there.
    fs::create_dir(&old_root)?;
    rustix::process::pivot_root(&root, old_root)?;
    std::env::set_current_dir("/")?;
    // The kernel allows a new proc or sysfs mount only while an existing one is visible.
    new_mount("proc", "/proc", NOEXEC_FLAGS, "")?;
    let sysfs_parts = open_sysfs_parts()?;
    unmount(OLD_ROOT, UnmountFlags::DETACH)?;
    fs::remove_dir(OLD_ROOT)?;
    mount_devices(&devices, installed.container.shm_bytes.unwrap_or(SHM_BYTES))?;
    mount_sys(&sysfs_parts)?;
    write_files(
        hosts,
        installed.container.hostname.as_deref().unwrap_or(name),
    )?;
    if let Some(authorities) = authorities {
        authorities.add_to_container();
    }
    for (mount, source) in &mounts {
        attach(mount, source.as_ref())
            .map_err(context(format!("cannot mount {}", mount.target)))?;
    }
    if let Some(files) = &installed.special_files {
        crate::special_files::apply(files, installed.container.privileges.bounding_set());
    }
    // Runs after all mounts, because a nested mount may need a new mount point.
    for (mount, _) in mounts.iter().filter(|(mount, _)| mount.is_read_only) {
        make_read_only(&mount.target)?;
    }
    fs::create_dir_all(installed.container.directory.as_deref().unwrap_or("/"))?;
    match installed.container.is_read_only {
        true => make_read_only("/"),
        false => Ok(()),
    }
}

fn new_mount(kind: &str, target: &str, flags: MountFlags, options: &str) -> io::Result<()> {
    fs::create_dir_all(target).map_err(context(target))?;
    mount(kind, target, kind, flags, CString::new(options)?.as_c_str()).map_err(context(target))
}

/// Creates a detached bind mount of a path in the sandbox. Symlinks are not followed, because a
/// container that mounts a parent volume can replace a nested volume with a symlink at any time.
fn detached_copy(path: &Path) -> io::Result<File> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH;
    let found = openat2(
        CWD,
        path,
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
        ResolveFlags::NO_SYMLINKS,
    );
    let copy = found.and_then(|found| open_tree(found, "", flags));
    copy.map(File::from).map_err(context(path.display()))
}

fn bind(source: &File, target: &Path) -> io::Result<()> {
    if source.metadata()?.is_dir() {
        fs::create_dir_all(target)?;
    } else if !target.exists() {
        fs::create_dir_all(target.parent().unwrap_or(target))?;
        file_trees::remove(target)?; // a dangling symlink
        fs::write(target, "")?;
    }
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_SYMLINKS;
    Ok(move_mount(source, "", CWD, target, flags)?)
}

fn attach(mount: &Mount, source: Option<&File>) -> io::Result<()> {
    match (source, &mount.source) {
        (Some(source), _) => bind(source, mount.target.as_ref()),
        (None, container_spec::Source::Memory(Some(bytes))) => new_mount(
            "tmpfs",
            &mount.target,
            BASE_FLAGS,
            &format!("mode=1777,size={bytes}"),
        ),
        (None, _) => new_mount("tmpfs", &mount.target, BASE_FLAGS, "mode=1777"),
    }
}

fn make_read_only(target: &str) -> io::Result<()> {
    // The kernel locks the flags of mounts inherited from outside the user namespace.
    let (current, mut kept) = (statvfs(target)?.f_flag, MountFlags::NODEV);
    kept.set(
        MountFlags::NOEXEC,
        current.contains(StatVfsMountFlags::NOEXEC),
    );
    kept.set(
        MountFlags::NOSUID,
        current.contains(StatVfsMountFlags::NOSUID),
    );
    mount_remount(target, kept | MountFlags::BIND | MountFlags::RDONLY, "").map_err(context(target))
}

/// Returns detached mounts with their paths in the container.
fn open_devices() -> io::Result<Vec<(PathBuf, File)>> {
    let path = |name: &CStr| PathBuf::from(name.to_string_lossy().as_ref());
    let mut devices = vec![("/dev/log".into(), detached_copy(SYSLOG.as_ref())?)];
    let required = SERVER_DEVICES.map(|device| (device, device));
    let optional = CONTAINER_DEVICES
        .into_iter()
        .filter(|(_, source)| path(source).exists());
    for (target, source) in optional.chain(required) {
        devices.push((path(target), detached_copy(&path(source))?));
    }
    Ok(devices)
}

fn mount_devices(devices: &[(PathBuf, File)], shm_bytes: u64) -> io::Result<()> {
    new_mount("tmpfs", "/dev", BASE_FLAGS, "mode=755,size=1m")?;
    for (path, device) in devices {
        bind(device, path)?;
    }
    new_mount(
        "tmpfs",
        "/dev/shm",
        BASE_FLAGS,
        &format!("mode=1777,size={shm_bytes}"),
    )?;
    let flags = MountFlags::NOSUID | MountFlags::NOEXEC;
    new_mount(
        "devpts",
        "/dev/pts",
        flags,
        "newinstance,ptmxmode=666,mode=620,gid=5,max=64",
    )?;
    symlink("pts/ptmx", "/dev/ptmx")?;
    for (name, number) in [
        ("fd", ""),
        ("stdin", "/0"),
        ("stdout", "/1"),
        ("stderr", "/2"),
    ] {
        symlink(format!("/proc/self/fd{number}"), format!("/dev/{name}"))?;
    }
    Ok(())
}

/// Returns detached mounts of the [`SYSFS_PARTS`] that this host provides. They show the current
/// network namespace.
fn open_sysfs_parts() -> io::Result<Vec<(PathBuf, File)>> {
    if let Err(error) = new_mount("sysfs", "/sys", NOEXEC_FLAGS | MountFlags::RDONLY, "") {
        let _ = writeln!(io::stderr(), "running without {error}");
        return Ok(Vec::new());
    }
    let open = |part: &str| Some((part.into(), detached_copy(part.as_ref()).ok()?));
    let parts = SYSFS_PARTS.into_iter().filter_map(open).collect();
    unmount("/sys", UnmountFlags::DETACH)?;
    Ok(parts)
}

fn mount_sys(sysfs_parts: &[(PathBuf, File)]) -> io::Result<()> {
    new_mount("tmpfs", "/sys", NOEXEC_FLAGS, "mode=755,size=64k")?;
    for (path, part) in sysfs_parts {
        bind(part, path)?;
    }
    mount_cgroups()?;
    make_read_only("/sys")
}

/// Mounts the application's cgroups read-only, so that runtimes size their heaps to its limit.
fn mount_cgroups() -> io::Result<()> {
    let (own_cgroups, flags) = (
        fs::read_to_string("/proc/self/cgroup")?,
        NOEXEC_FLAGS | MountFlags::RDONLY,
    );
    let hierarchies = own_cgroups
        .lines()
        .filter_map(|line| line.split(':').nth(1));
    let is_wanted = |names: &&str| names.split(',').any(|name| CONTROLLERS.contains(&name));
    let version_1 = Vec::from_iter(hierarchies.filter(is_wanted));
    // Errors are ignored, because a container works without these mounts.
    if version_1.is_empty() {
        let _ = new_mount("cgroup2", "/sys/fs/cgroup", flags, "");
        let _ = complete_controller_list();
    }
    for names in version_1 {
        let _ = new_mount("cgroup", &format!("/sys/fs/cgroup/{names}"), flags, names);
    }
    Ok(())
}

/// Adds missing [`CONTROLLERS`] to the container's /proc/cgroups. Many JVMs before Java 25 require
/// them there even with cgroup v2, which has no cpuacct, but a kernel may list only those that it
/// supports in v1 (JDK-8349988).
fn complete_controller_list() -> io::Result<()> {
    const LIST: &str = "/proc/cgroups";
    const COPY: &str = "/sys/fs/.cgroups";
    let list = fs::read_to_string(LIST)?;
    let is_other = |line: &&str| !line.split('\t').any(|word| CONTROLLERS.contains(&word));
    let others = list.split_inclusive('\n').filter(is_other);
    // The hierarchy 0 means v2.
    let required = CONTROLLERS.map(|name| format!("{name}\t0\t1\t1\n"));
    fs::write(COPY, String::from_iter(others) + &required.concat())?;
    rustix::mount::mount_bind(COPY, LIST)?;
    make_read_only(LIST)
}

fn write_files(hosts: String, hostname: &str) -> io::Result<()> {
    rustix::system::sethostname(hostname.as_bytes())
        .map_err(context("cannot set its host name"))?;
    fs::create_dir_all("/etc")?;
    for (file, text) in [
        ("/etc/hosts", hosts),
        ("/etc/hostname", format!("{hostname}\n")),
        (
            "/etc/resolv.conf",
            format!("nameserver {NAME_SERVER}\nsearch .\n"),
        ),
    ] {
        let written = file_trees::remove(file.as_ref()).and_then(|()| fs::write(file, text));
        written.map_err(context(file))?;
    }
    if fs::create_dir("/tmp").is_ok() {
        fs::set_permissions("/tmp", Permissions::from_mode(0o1777))?;
    }
    let _ = fs::create_dir("/run"); // most images have it
    let _ = fs::remove_file("/etc/mtab");
    let _ = symlink("/proc/mounts", "/etc/mtab");
    // Programs test for this file to choose their defaults for a container.
    let _ = File::create_new("/.dockerenv");
    Ok(())
}
