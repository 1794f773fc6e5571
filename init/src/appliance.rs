//! An appliance's devices (power button, watchdog, screen and serial line), and the sockets of its
//! daemons.

use crate::peer_upload::PeerUpload;
use crate::{Setup, Summary};
use machine::{Buttons, Console, EncryptedData, Systems, Watchdog};
use rustix::io::Errno;
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

/// If any daemon is unready for this long, init stops pinging the watchdog, which then resets the
/// machine.
const UNHEALTHY_TIMEOUT: Duration = Duration::from_secs(180);
/// The interval at which init flushes output to a slow screen or serial line.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// The opened devices of an appliance.
pub struct Devices {
    /// The screen and the serial line.
    pub console: Console,
    /// The power buttons. Pressing one powers the appliance off.
    pub buttons: Buttons,
    /// Resets the machine when init no longer pings it.
    pub watchdog: Option<Watchdog>,
    /// The kernel's boot time, up to the start of PID 1.
    pub kernel_boot_time: Duration,
    /// The systems on the EFI partition.
    pub systems: Systems,
    /// The data partition, if it is encrypted.
    pub encrypted: Option<EncryptedData>,
    /// The page on the screen.
    pub summary: Summary,
    /// The setup that has just installed the node, until its owner has seen the result.
    pub setup: Option<Setup>,
}

/// The appliance state of a running node.
pub(crate) struct Appliance {
    buttons: Buttons,
    pub(crate) watchdog: Option<Watchdog>,
    last_healthy: Instant,
    pub(crate) systems: Systems,
    pub(crate) peer_upload: PeerUpload,
    pub(crate) started: Instant,
    pub(crate) summary: Summary,
    pub(crate) setup: Option<Setup>,
    /// The kernel's boot time, up to the start of PID 1.
    pub(crate) kernel_boot_time: Duration,
}

impl Appliance {
    pub(crate) fn new(devices: Devices) -> (Self, Console) {
        let machine = Self {
            buttons: devices.buttons,
            watchdog: devices.watchdog,
            last_healthy: Instant::now(),
            systems: devices.systems,
            peer_upload: PeerUpload::default(),
            started: Instant::now(),
            summary: devices.summary,
            setup: devices.setup,
            kernel_boot_time: devices.kernel_boot_time,
        };
        (machine, devices.console)
    }

    /// Returns the devices for reuse when the node restarts.
    pub(crate) fn into_devices(self, encrypted: Option<EncryptedData>) -> Devices {
        Devices {
            console: Console::open(),
            buttons: self.buttons,
            watchdog: self.watchdog,
            kernel_boot_time: self.kernel_boot_time,
            systems: self.systems,
            encrypted,
            summary: self.summary,
            setup: self.setup,
        }
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let setup = self.setup.iter().flat_map(Setup::descriptors);
        self.buttons.descriptors().chain(setup)
    }

    pub(crate) fn deadline(&self) -> Instant {
        let flush = Instant::now() + FLUSH_INTERVAL;
        let watchdog = self.watchdog.as_ref().map(Watchdog::deadline);
        watchdog.map_or(flush, |at| at.min(flush))
    }

    pub(crate) fn pressed(&mut self) -> bool {
        self.buttons.pressed()
    }

    /// Pings the watchdog, unless the node has been unhealthy for [`UNHEALTHY_TIMEOUT`].
    pub(crate) fn ping_watchdog(&mut self, now: Instant, is_healthy: bool) {
        if is_healthy {
            self.last_healthy = now;
        }
        if now - self.last_healthy < UNHEALTHY_TIMEOUT
            && let Some(watchdog) = &mut self.watchdog
        {
            watchdog.ping(now);
        }
    }
}

/// The sockets passed to an appliance daemon at startup, by name. Init creates them, because the
/// bus lacks the privilege and starts later.
pub(crate) fn daemon_sockets(daemon: &str) -> Result<Vec<(&'static str, OwnedFd)>, Errno> {
    Ok(match daemon {
        "network" => vec![
            ("routes", route_socket(LINK_GROUP)?),
            ("dhcp", dhcp_socket()?),
        ],
        "clock" => vec![("ntp", ntp_socket()?)],
        "netfilter" => vec![("tables", netlink_socket(Some(NETFILTER))?)],
        _ => Vec::new(),
    })
}

pub(crate) const FLAGS: SocketFlags = SocketFlags::CLOEXEC.union(SocketFlags::NONBLOCK);

/// The multicast group for link changes (RTMGRP_LINK of rtnetlink(7)).
const LINK_GROUP: u32 = 1;

fn netlink_socket(protocol: Option<rustix::net::Protocol>) -> Result<OwnedFd, Errno> {
    socket_with(AddressFamily::NETLINK, SocketType::RAW, FLAGS, protocol)
}

/// An rtnetlink socket subscribed to these multicast groups.
pub(crate) fn route_socket(groups: u32) -> Result<OwnedFd, Errno> {
    let socket = netlink_socket(None)?; // NETLINK_ROUTE is 0, which rustix spells `None`
    bind(&socket, &SocketAddrNetlink::new(0, groups))?;
    Ok(socket)
}

/// Sends and receives on all interfaces, and reports the interface of each datagram.
fn dhcp_socket() -> Result<OwnedFd, Errno> {
    const CLIENT_PORT: u16 = 68;
    let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, FLAGS, None)?;
    sockopt::set_socket_broadcast(&socket, true)?;
    nix::sys::socket::setsockopt(&socket, nix::sys::socket::sockopt::Ipv4PacketInfo, &true)
        .map_err(|errno| Errno::from_raw_os_error(errno as i32))?;
    let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, CLIENT_PORT));
    bind(&socket, &address)?;
    Ok(socket)
}

/// A dual-stack socket: IPv4 uses mapped addresses.
fn ntp_socket() -> Result<OwnedFd, Errno> {
    let socket = socket_with(AddressFamily::INET6, SocketType::DGRAM, FLAGS, None)?;
    sockopt::set_ipv6_v6only(&socket, false)?;
    bind(&socket, &SocketAddr::new(Ipv6Addr::UNSPECIFIED.into(), 0))?;
    Ok(socket)
}
