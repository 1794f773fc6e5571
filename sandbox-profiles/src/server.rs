//! The additional steps of a child with [`crate::Root::Server`]: its mounts and its network. Like
//! all steps of a child, they allocate nothing.

use crate::host_files::HostFiles;
use crate::sys;
use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, OpenTreeFlags, fsconfig_create,
    fsconfig_set_string, fsmount, fsopen, move_mount, open_tree,
};
use rustix::net::{AddressFamily, SocketType, socket};
use rustix::thread::UnshareFlags;
use std::ffi::CStr;
use std::io::IoSlice;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// The mount points in a server's root file system: its data, procfs, and three tmpfs mounts, which
/// count towards its memory limit.
pub const SERVER_DIRECTORIES: [&CStr; 5] = [c"/data", c"/proc", c"/tmp", c"/run", c"/dev/shm"];
/// The empty files in a server's root file system over which host devices are bind-mounted.
pub const SERVER_DEVICES: [&CStr; 4] =
    [c"/dev/null", c"/dev/zero", c"/dev/random", c"/dev/urandom"];

/// The mount point of a server's read-only host directory.
pub const SERVER_FOLDER: &CStr = c"/folder";

/// The mount point of the replicated volume of an application with containers.
pub const SERVER_VOLUME: &CStr = c"/volume";

/// The size of a containerized application's uid and gid range.
pub const IDS_PER_RANGE: u32 = 1 << 16;

/// The address of a server's interface. If 127.0.0.1 is the only address, getaddrinfo(3) finds no
/// IPv4 address for callers that pass `AI_ADDRCONFIG`.
const OWN_ADDRESS: [u8; 4] = [10, 88, 0, 1];
const LOOPBACK_INDEX: u32 = 1;

/// Detached mounts for [`SERVER_DIRECTORIES`] and [`SERVER_DEVICES`], in that order, and the
/// optional ones for [`SERVER_FOLDER`] and [`SERVER_VOLUME`].
pub(crate) struct Mounts([OwnedFd; 9], [Option<OwnedFd>; 2], HostFiles);

impl Mounts {
    /// Creates the mounts. Must run before the root changes: the kernel mounts a new /proc only for
    /// a process that can see one. For the same reason, a containerized application's init gets all
    /// of /proc.
    pub(crate) fn make(
        data: OwnedFd,
        optional: [Option<OwnedFd>; 2],
        has_containers: bool,
    ) -> Result<Self, Errno> {
        let memory = || new_mount(c"tmpfs", c"mode", c"1777");
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        let [null, zero, random, urandom] = SERVER_DEVICES.map(|path| open_tree(CWD, path, flags));
        let processes = match has_containers {
            true => new_mount(c"proc", c"hidepid", c"off")?,
            false => new_mount(c"proc", c"subset", c"pid")?,
        };
        Ok(Self(
            [
                data,
                processes,
                memory()?,
                memory()?,
                memory()?,
                null?,
                zero?,
                random?,
                urandom?,
            ],
            optional,
            has_containers.then(HostFiles::open).unwrap_or_default(),
        ))
    }

    /// Attaches the mounts. Must run after the root changes, so that no symbolic link can escape
    /// the new root.
    pub(crate) fn attach(self) -> Result<(), Errno> {
        let required = self
            .0
            .iter()
            .zip(SERVER_DIRECTORIES.into_iter().chain(SERVER_DEVICES));
        let optional = self.1.iter().zip([SERVER_FOLDER, SERVER_VOLUME]);
        let optional = optional.filter_map(|(mount, at)| Some((mount.as_ref()?, at)));
        for (mount, mount_point) in required.chain(optional) {
            move_mount(
                mount,
                c"",
                CWD,
                mount_point,
                MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
            )?;
        }
        self.2.attach()
    }
}

pub(crate) fn new_mount(kind: &CStr, option: &CStr, value: &CStr) -> Result<OwnedFd, Errno> {
    let context = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_set_string(&context, option, value)?;
    fsconfig_create(&context)?;
    let flags = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
    fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, flags)
}

/// Runs in the spawner: maps [`IDS_PER_RANGE`] uids and gids, starting at `first`, into the user
/// namespace of the process whose /proc directory is `entry`.
pub(crate) fn map_ids(entry: &OwnedFd, first: u32) -> Result<(), Errno> {
    let line = format!("0 {first} {IDS_PER_RANGE}");
    [c"uid_map", c"gid_map"].into_iter().try_for_each(|name| {
        let file = openat(entry, name, OFlags::WRONLY | OFlags::CLOEXEC, Mode::empty())?;
        rustix::io::write(file, line.as_bytes()).map(drop)
    })
}

/// Enters a new network namespace in which any process may bind to any port and any address, so
/// that the server's init can connect to the program from the address of a client. No packet leaves
/// it.
///
/// The caller has just created its user namespace, so it can configure only this network namespace.
/// `own_proc` is its directory in the host's /proc.
pub(crate) fn enter_network(own_proc: BorrowedFd<'_>, has_containers: bool) -> Result<(), Errno> {
    let set = |path: &CStr, value: &[u8]| {
        let file = openat(own_proc, path, OFlags::WRONLY, Mode::empty())?;
        rustix::io::write(file, value).map(drop)
    };
    sys::namespaces::unshare(UnshareFlags::NEWNET)?;
    enable("lo")?;
    set(c"../sys/net/ipv4/ip_unprivileged_port_start", b"0")?;
    // The init of containers configures their interfaces itself.
    if !has_containers {
        add_own_address()?;
    }
    add_local_default_route(libc::AF_INET as u8)?;
    // IPv6 comes last, because the host may lack it. The server's init then uses IPv4 for all
    // clients.
    let _ = set(c"../sys/net/ipv6/ip_nonlocal_bind", b"1")
        .and_then(|()| add_local_default_route(libc::AF_INET6 as u8));
    Ok(())
}

fn enable(interface: &str) -> Result<(), Errno> {
    let socket = socket(AddressFamily::INET, SocketType::DGRAM, None)?;
    sys::namespaces::enable_interface(socket.as_fd(), interface)
}

/// Like `ip address add OWN_ADDRESS/32 dev lo`.
fn add_own_address() -> Result<(), Errno> {
    // ifaddrmsg: the prefix length, no flags, the global scope, and the interface.
    let [a, b, c, d] = LOOPBACK_INDEX.to_ne_bytes();
    let address = [
        libc::AF_INET as u8,
        32,
        0,
        libc::RT_SCOPE_UNIVERSE,
        a,
        b,
        c,
        d,
    ];
    create(libc::RTM_NEWADDR, &address, libc::IFA_LOCAL, &OWN_ADDRESS)
}

/// Like `ip route add local default dev lo`.
fn add_local_default_route(family: u8) -> Result<(), Errno> {
    // rtmsg, with a prefix of length 0 and without flags.
    let (table, protocol) = (libc::RT_TABLE_LOCAL, libc::RTPROT_BOOT);
    let (scope, kind) = (libc::RT_SCOPE_HOST, libc::RTN_LOCAL);
    let route = [family, 0, 0, 0, table, protocol, scope, kind, 0, 0, 0, 0];
    create(
        libc::RTM_NEWROUTE,
        &route,
        libc::RTA_OIF,
        &LOOPBACK_INDEX.to_ne_bytes(),
    )
}

/// Sends a request with one attribute, whose size is a multiple of 4. Written by hand, because the
/// netlink crates allocate.
///
/// Source: netlink(7), rtnetlink(7).
fn create(kind: u16, body: &[u8], attribute: u16, value: &[u8]) -> Result<(), Errno> {
    const HEADER_BYTES: u32 = 16;
    let attribute_bytes = 4 + value.len() as u16;
    let bytes = HEADER_BYTES + body.len() as u32 + u32::from(attribute_bytes);
    let flags = (libc::NLM_F_REQUEST | libc::NLM_F_ACK | libc::NLM_F_CREATE) as u16;
    let request: [&[u8]; 8] = [
        // nlmsghdr, without sequence number and port.
        &bytes.to_ne_bytes(),
        &kind.to_ne_bytes(),
        &flags.to_ne_bytes(),
        &[0; 8],
        body,
        &attribute_bytes.to_ne_bytes(),
        &attribute.to_ne_bytes(),
        value,
    ];
    let routes = socket(AddressFamily::NETLINK, SocketType::RAW, None)?;
    rustix::io::writev(&routes, &request.map(IoSlice::new))?;
    // nlmsghdr, and the negative error number of nlmsgerr.
    let mut reply = [0; 20];
    rustix::io::read(&routes, &mut reply)?;
    let [.., a, b, c, d] = reply;
    match i32::from_ne_bytes([a, b, c, d]) {
        0 => Ok(()),
        error => Err(Errno::from_raw_os_error(-error)),
    }
}
