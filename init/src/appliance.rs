//! An appliance's devices (power button, watchdog, screen and serial line), its installed systems,
//! and the sockets of its daemons.

use crate::peer_upload::{PeerUpload, Received};
use crate::{Setup, Summary};
use machine::Systems;
use machine::{Buttons, Console, EncryptedData, Watchdog};
use node_config::NodeConfig;
use protocol::inspect::Upgrade;
use protocol::systems::{Piece, Progress, SigningKey};
use protocol::text::os_error;
use rustix::io::Errno;
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};
use std::fs::File;
use std::io::{self, Read};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};
use system_files::slots as systems;
use system_files::system_file::{self, SYSTEM_BYTES_MAX};

/// If any daemon is unready for this long, init stops pinging the watchdog, which then resets the
/// machine.
const UNHEALTHY_TIMEOUT: Duration = Duration::from_secs(180);
/// If a new system is not ready within this time, the machine restarts. After several attempts, the
/// previous system boots.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(600);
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
    watchdog: Option<Watchdog>,
    last_healthy: Instant,
    pub(crate) systems: Systems,
    peer_upload: PeerUpload,
    started: Instant,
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

/// System upgrades: the new system is uploaded to the data partition, and installed once it is
/// complete.
impl Appliance {
    /// The state of the most recently installed system.
    pub(crate) fn upgrade(&self) -> Option<Upgrade> {
        match self.systems.upgrade? {
            systems::Upgrade::Pending => Some(Upgrade::Waits),
            systems::Upgrade::Unconfirmed => None,
            systems::Upgrade::Failed => Some(Upgrade::Failed(NEVER_READY.into())),
        }
    }

    /// Whether a new system has failed to become ready in time.
    pub(crate) fn has_timed_out(&self, now: Instant) -> bool {
        self.systems.upgrade == Some(systems::Upgrade::Unconfirmed)
            && now - self.started > CONFIRM_TIMEOUT
    }

    /// Confirms a new system once the node is ready. Returns whether it was unconfirmed.
    pub(crate) fn confirm(&mut self) -> io::Result<bool> {
        self.systems.confirm()
    }

    /// Installs the received system, so that the next start uses it. After an error, the last
    /// confirmed system is still there.
    pub(crate) fn install(&mut self, file: &Path, node: &NodeConfig) -> io::Result<()> {
        let mut bytes = Vec::new();
        File::open(file)?
            .take(SYSTEM_BYTES_MAX + 1)
            .read_to_end(&mut bytes)?;
        let trusted = self.trusted_keys(node);
        self.write_system(&bytes, &trusted)
            .map_err(io::Error::other)
    }

    /// Verifies and writes a system. This blocks init's loop, so it pings the watchdog itself.
    fn write_system(&mut self, file: &[u8], trusted: &[SigningKey]) -> Result<(), String> {
        let watchdog = &mut self.watchdog;
        self.systems.install(file, trusted, &mut || {
            if let Some(watchdog) = watchdog.as_mut() {
                watchdog.ping(Instant::now());
            }
        })
    }

    /// The keys whose systems the appliance installs.
    pub(crate) fn trusted_keys(&self, node: &NodeConfig) -> Vec<SigningKey> {
        self.systems
            .trusted_keys(node.upgrade.keys.iter().map(|key| key.0))
    }

    /// Stores a piece from another node in the directory `data`, and installs the system after the
    /// last one. An error is a message for the operator.
    pub(crate) fn receive(
        &mut self,
        piece: &Piece,
        data: BorrowedFd<'_>,
        node: &NodeConfig,
    ) -> Result<Progress, String> {
        if self.systems.boots_next(&piece.system) {
            return Ok(Progress::Installed);
        }
        // An installation would overwrite the running system, and stop the timer of its rollback.
        if self.systems.upgrade == Some(systems::Upgrade::Unconfirmed) {
            return Err("the node is still trying another new system; wait until it is ready or has rolled back".into());
        }
        let trusted = self.trusted_keys(node);
        systems::check_offer(&piece.system, &trusted)?;
        let received = self.peer_upload.receive(data, piece);
        match received.map_err(|error| format!("cannot store it: {}", os_error(&error)))? {
            Received::Part(length) => Ok(Progress::Needs(length)),
            Received::All(file) if system_file::describe(&file).as_ref() != Some(&piece.system) => {
                Err("the file differs from the offer".into())
            }
            Received::All(file) => self
                .write_system(&file, &trusted)
                .map(|()| Progress::Installed),
        }
    }
}

/// Why the appliance rolled back.
const NEVER_READY: &str = "the new system did not become ready after several boots";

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
