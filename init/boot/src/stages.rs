//! Boots an appliance in two stages, and powers it off or restarts it at shutdown.
//!
//! The kernel starts `/init` on its rootfs. pivot_root(2), which every sandbox needs, cannot leave
//! the rootfs, and the kernel cannot free the rootfs while a program runs from it. Therefore the
//! first stage builds a small read-only root, copies the program into sealed memory, removes it
//! from the rootfs, and executes the copy: after that no file system contains an executable file.
//! The second stage is that copy.

use crate::disk::{self, Disk};
use crate::origin::{self, Origin};
use crate::services;
use crate::sys;
use devices::Buttons;
use devices::Console;
use disk_jobs::Runner;
use disk_jobs::crypt::RecoveryKey;
use disk_jobs::drives::{Mounts, data_disk};
use machine::EncryptedData;
use machine::Error;
use machine::NodeToml;
use machine::Systems;
use machine::firmware;
use machine::mounts::{DATA, RESTRICTED};
use nix::sys::reboot::{RebootMode, reboot, set_cad_enabled};
use protocol::inspect::Power;
use protocol::text::os_error;
use rustix::fs::{Mode, mkdir, unlink};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_move, mount_remount, unmount};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use rustix::process::{chdir, chroot};
use serde::{Deserialize, Serialize};
use std::ffi::{CStr, CString};
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};
use system_files::slots::{LOADER, Location};
use system_files::tag::{self, TAG_FILE, Tag};

/// The path that the kernel executes as PID 1 from an initramfs.
pub const FIRST_STAGE: &str = "/init";
/// The `argv[0]` of the second stage.
pub const SECOND_STAGE: &str = "boot";
const SECOND_STAGE_C: &CStr = c"boot";

/// An empty directory: the root of the processes that run before the data partition is mounted.
pub(crate) const EMPTY: &str = "/empty";

/// The first stage builds the new root here.
const NEW_ROOT: &str = "/root";
/// The data partition can stay busy briefly after the last process has exited. The attempts are 20
/// ms apart.
const UNMOUNT_ATTEMPTS: u32 = 50;
/// An error stays on the screen for this long before the machine restarts.
const RESTART_DELAY: Duration = Duration::from_secs(60);

/// The mounts of the new root: type, directory, flags, options.
const MOUNTS: [(&CStr, &str, MountFlags, Option<&CStr>); 5] = [
    (c"proc", "proc", RESTRICTED, None),
    (c"sysfs", "sys", RESTRICTED, None),
    (
        c"devtmpfs",
        "dev",
        MountFlags::NOSUID.union(MountFlags::NOEXEC),
        Some(c"mode=0755"),
    ),
    (c"cgroup2", "sys/fs/cgroup", RESTRICTED, None),
    // Holds only the mount points of extra disks.
    (c"tmpfs", "disks", RESTRICTED, Some(c"mode=0755,size=4k")),
];

/// Sysctls that are not set on the kernel command line: path under /proc/sys, and value.
const SYSCTLS: [(&str, &str); 4] = [
    // The bus binds port 22 for ssh without any capabilities. No other process can create sockets.
    ("net/ipv4/ip_unprivileged_port_start", "0"),
    // Connections to distant nodes stay open for a day and are idle between requests. Keep their
    // congestion window; otherwise each 256 KiB block would need three more round trips (tcp(7)).
    ("net/ipv4/tcp_slow_start_after_idle", "0"),
    ("kernel/dmesg_restrict", "1"),
    ("kernel/kptr_restrict", "2"),
];

/// The disk from which a machine runs.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct BootDisk {
    pub(crate) disk: Disk,
    /// The running system, or `None` if it is not on this disk.
    pub(crate) running: Option<Location>,
}

/// A machine that is ready to run a node on [`DATA`].
#[derive(Debug)]
pub(crate) struct Machine {
    /// The configuration file.
    pub(crate) node_toml: NodeToml,
    /// Set if the data partition is encrypted. Then [`EncryptedData::mount`] provides [`DATA`] and
    /// the configuration file.
    pub(crate) encrypted: Option<EncryptedData>,

    /// The systems on the EFI partition.
    pub(crate) systems: Systems,
}

/// Runs the first stage. Returns only after a failure. `seal` copies a program into sealed memory.
pub(crate) fn first_stage(seal: impl FnOnce(&File) -> std::io::Result<OwnedFd>) -> Error {
    let kernel_ms = runtime::since_boot_ms();
    match build_root().and_then(|()| become_second_stage(kernel_ms, seal)) {
        Ok(never) => match never {},
        Err(error) => error,
    }
}

fn build_root() -> Result<(), Error> {
    let options = c"mode=0755,size=4m,nr_inodes=256";
    let _ = mkdir(NEW_ROOT, Mode::from_raw_mode(0o755));
    mount(c"tmpfs", NEW_ROOT, c"tmpfs", RESTRICTED, options)
        .map_err(|errno| Error::Mount("the root file system".into(), errno))?;
    for directory in ["proc", "sys", "dev", "data", "disks", "efi", "empty"] {
        mkdir(
            format!("{NEW_ROOT}/{directory}"),
            Mode::from_raw_mode(0o755),
        )
        .map_err(Error::Root)?;
    }
    for (kind, directory, flags, options) in MOUNTS {
        mount(
            kind,
            format!("{NEW_ROOT}/{directory}"),
            kind,
            flags,
            options,
        )
        .map_err(|errno| Error::Mount(directory.into(), errno))?;
    }
    move_loader().map_err(|error| Error::Disk(LOADER.into(), error))?;
    firmware::copy_into(Path::new(NEW_ROOT))
        .map_err(|error| Error::Disk(firmware::REALTEK.into(), error))?;
    if let Some(tag) = Tag::read(Path::new(tag::IN_INITRAMFS)) {
        std::fs::write(Path::new(NEW_ROOT).join(TAG_FILE), tag.as_bytes())
            .map_err(|error| Error::Disk(TAG_FILE.into(), error))?;
    }
    services::bind_into(Path::new(NEW_ROOT))
}

/// Copies systemd-boot into the new root, where system upgrades need it.
fn move_loader() -> std::io::Result<()> {
    let loader = Path::new("/").join(LOADER);
    std::fs::copy(&loader, Path::new(NEW_ROOT).join(LOADER))?;
    std::fs::remove_file(loader)
}

fn become_second_stage(
    kernel_ms: u64,
    seal: impl FnOnce(&File) -> std::io::Result<OwnedFd>,
) -> Result<!, Error> {
    let file = File::open(FIRST_STAGE).map_err(|error| Error::Program(error.to_string()))?;
    let program = seal(&file).map_err(|error| Error::Program(error.to_string()))?;
    drop(file);
    // The kernel frees the file's memory when this process executes the copy.
    unlink(FIRST_STAGE).map_err(Error::Root)?;
    chdir(NEW_ROOT).map_err(Error::Root)?;
    mount_move(".", "/").map_err(Error::Root)?;
    chroot(".").map_err(Error::Root)?;
    chdir("/").map_err(Error::Root)?;
    mount_remount("/", RESTRICTED | MountFlags::RDONLY, c"").map_err(Error::Root)?;
    let exec_error = |error: nix::errno::Errno| Error::Program(error.to_string());
    let kernel_ms = CString::new(kernel_ms.to_string()).unwrap_or_default();
    let arguments = [SECOND_STAGE_C, &kernel_ms];
    nix::unistd::fexecve(program.as_fd(), &arguments, &[] as &[&CStr]).map_err(exec_error)
}

/// Runs the second stage until it has found the boot disk. Messages go to `console` immediately.
pub(crate) fn second_stage(console: &mut Console) -> Result<BootDisk, Error> {
    for (file, value) in SYSCTLS {
        if let Err(error) = std::fs::write(format!("/proc/sys/{file}"), value) {
            console.line(&format!(
                "trousseau: cannot set /proc/sys/{file}: {}",
                os_error(&error)
            ));
        }
    }
    if let Err(errno) = enable_loopback() {
        console.line(&format!(
            "trousseau: cannot enable the loopback interface: {}",
            os_error(&errno)
        ));
    }
    // Ctrl-Alt-Del then sends a signal to this process instead of resetting the machine.
    let _ = set_cad_enabled(false);
    let mut notes = Vec::new();
    let tag = Tag::read(&Path::new("/").join(TAG_FILE));
    let (boot_disk, running) = match origin::find(tag, &mut notes)? {
        Origin::Found(disk, running) => (disk, running),
        Origin::Retagged(disks) => {
            console.line(&format!(
                "trousseau: {disks} have copies of the same system; restarting once to identify the boot disk"
            ));
            end(console, Power::Reboot)
        }
    };
    notes
        .iter()
        .for_each(|note| console.line(&format!("trousseau: {note}")));
    Ok(BootDisk {
        disk: boot_disk,
        running,
    })
}

/// Mounts the data partition, which is created or grown first if necessary. `recovery_key` provides
/// the key before a new partition is encrypted; the owner must be able to see it by then.
pub(crate) fn open_disk(
    jobs: &Runner,
    console: &mut Console,
    boot: &BootDisk,
    recovery_key: impl FnOnce(&mut Console) -> std::io::Result<RecoveryKey>,
) -> Result<Machine, Error> {
    let node_toml = NodeToml::on_efi(&boot.disk.efi);
    let text = node_toml.read();
    let new_key = || recovery_key(console);
    let disk::Prepared { note, encrypted } = disk::prepare(jobs, &boot.disk, text, new_key)?;
    if let Some(note) = note {
        console.line(&format!("trousseau: {note}"));
    }
    Ok(Machine {
        node_toml,
        encrypted,

        systems: Systems::find(boot.disk.efi.clone(), boot.running),
    })
}

/// The bus binds to the loopback interface, even on a machine without a network.
fn enable_loopback() -> Result<(), Errno> {
    let flags = SocketFlags::CLOEXEC;
    let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, flags, None)?;
    sys::enable_loopback(socket)
}

/// Shows an error on the screen and the serial line for [`RESTART_DELAY`] and restarts the machine,
/// because a slow disk may appear in time at the next boot.
pub(crate) fn fail(console: &mut Console, error: &dyn std::fmt::Display) -> ! {
    devices::show_log();
    console.line(&format!("trousseau: {error}"));
    console.line(&format!(
        "trousseau: the machine restarts in {} seconds",
        RESTART_DELAY.as_secs()
    ));
    let deadline = Instant::now() + RESTART_DELAY;
    let mut buttons = Buttons::open();
    while Instant::now() < deadline {
        console.flush();
        if buttons.pressed() {
            end(console, Power::Off);
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    end(console, Power::Reboot)
}

/// Unmounts the disks, and powers off or restarts the machine. The node must have stopped.
pub(crate) fn end(console: &mut Console, how: Power) -> ! {
    devices::show_log();
    rustix::fs::sync();
    let extra = data_disk::mounted(&Mounts::read());
    let extra = extra.into_iter().map(|disk| disk.mount_point());
    for target in extra.chain([DATA.into()]) {
        if let Err(errno) = unmount_when_idle(&target) {
            let (path, why) = (target.display(), os_error(&errno));
            console.line(&format!("trousseau: cannot unmount {path}: {why}"));
            let _ = mount_remount(&target, RESTRICTED | MountFlags::RDONLY, c"");
        }
    }
    rustix::fs::sync();
    let (mode, what) = match how {
        Power::Off => (RebootMode::RB_POWER_OFF, "power off"),
        Power::Reboot => (RebootMode::RB_AUTOBOOT, "restart"),
    };
    console.line(&format!("trousseau: {what}"));
    console.drain(Duration::from_secs(1));
    loop {
        // Returns only on failure, which cannot happen for the machine's real PID 1.
        let _ = reboot(mode);
        std::thread::sleep(Duration::from_secs(1));
    }
}

/// Unmounts the data partition if it is mounted. The node must have stopped.
pub(crate) fn unmount_data() -> Result<(), Errno> {
    unmount_when_idle(Path::new(DATA))
}

fn unmount_when_idle(target: &Path) -> Result<(), Errno> {
    let mut attempts = 1..UNMOUNT_ATTEMPTS;
    loop {
        match unmount(target, UnmountFlags::empty()) {
            // EINVAL: not mounted.
            Ok(()) | Err(Errno::INVAL) => return Ok(()),
            Err(errno) if attempts.next().is_none() => return Err(errno),
            Err(_) => std::thread::sleep(Duration::from_millis(20)),
        }
    }
}
