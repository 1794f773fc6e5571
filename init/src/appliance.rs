//! An appliance's devices (power button, watchdog, screen and serial line), and the sockets of its
//! daemons.

use crate::{Descriptors, Init, Next, handover};
use devices::{Buttons, Watchdog};
use protocol::inspect::Power;
use rustix::io::Errno;
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};
use system_service::SystemService;

/// If any daemon is unready for this long, init stops pinging the watchdog, which then resets the
/// machine.
const UNHEALTHY_TIMEOUT: Duration = Duration::from_secs(180);
/// The interval at which init flushes output to a slow screen or serial line.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

/// If a new system is not ready within this time, the machine restarts. After several attempts, the
/// previous system boots.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(600);

/// The devices of a running appliance.
pub(crate) struct Appliance {
    buttons: Buttons,
    watchdog: Option<Watchdog>,
    last_healthy: Instant,
}

impl Init<'_> {
    /// Reads the power button, pings the watchdog, and flushes output to the screen and the serial
    /// line.
    pub(crate) fn serve_devices(&mut self) {
        let Some(appliance) = &mut self.appliance else {
            return;
        };
        let is_mounting = self.board.disks.is_none() && self.started.elapsed() < UNHEALTHY_TIMEOUT;
        // `config` may wait for the EFI partition while a job writes a system, which has a time limit.
        let is_healthy = self.daemons.all_ready()
            && (self.system_services.is_config_healthy()
                || self.jobs.has_one_for(SystemService::Updater));
        appliance.ping_watchdog(Instant::now(), is_healthy || is_mounting);
        if appliance.buttons.pressed() {
            self.log.info("the power button was pressed");
            self.stop(Next::Power(Power::Off));
        }
        // A new system may be the reason why the disk stays locked. Waiting for a person has no
        // limit.
        let board = &self.board;
        let is_starting = !board.is_ready
            || board
                .disks
                .as_ref()
                .is_some_and(|disks| disks.should_unlock);
        let has_timed_out =
            board.systems.is_unconfirmed && self.started.elapsed() > CONFIRM_TIMEOUT;
        if is_starting && has_timed_out && self.stopping.is_none() {
            self.log.error("new system did not become ready; rebooting");
            self.stop(Next::Power(Power::Reboot));
        }
        self.log.flush();
    }
}

impl Appliance {
    pub(crate) fn open(descriptors: &Descriptors) -> Self {
        Self {
            buttons: Buttons::open(),
            watchdog: descriptors
                .duplicate(handover::WATCHDOG)
                .ok()
                .map(Watchdog::from),
            last_healthy: Instant::now(),
        }
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.buttons.descriptors()
    }

    pub(crate) fn deadline(&self) -> Instant {
        let flush = Instant::now() + FLUSH_INTERVAL;
        let watchdog = self.watchdog.as_ref().map(Watchdog::deadline);
        watchdog.map_or(flush, |at| at.min(flush))
    }

    /// Pings the watchdog, unless the node has been unhealthy for [`UNHEALTHY_TIMEOUT`].
    fn ping_watchdog(&mut self, now: Instant, is_healthy: bool) {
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
pub fn daemon_sockets(daemon: &str) -> Result<Vec<(&'static str, OwnedFd)>, Errno> {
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

/// The flags of every socket.
pub const FLAGS: SocketFlags = SocketFlags::CLOEXEC.union(SocketFlags::NONBLOCK);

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
