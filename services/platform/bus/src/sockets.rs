//! The sockets of the node. Only this file uses network addresses.

use crate::datagrams::Access;
use crate::router::Router;
use crate::{Error, Settings};
use manifests::{
    Destination, Destinations, Endpoint, EndpointRange, Manifest, Outside, Policy,
    UNAVAILABLE_PREFIX, WEB_PORTS,
};
use protocol::addresses::is_public_address;
use protocol::bus::BusError;
use protocol::text::os_error;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::Mode;
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, SocketAddrUnix, SocketFlags, SocketType, acceptfrom_with, bind, connect,
    getsockname, listen, socket_with, sockopt,
};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

/// Reserved documentation addresses (RFC 5737, 3849), used to look up the route to the internet.
pub(crate) const INTERNET_V4: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 443);
pub(crate) const INTERNET_V6: SocketAddr = SocketAddr::new(
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
    443,
);
/// The listen(2) backlog.
const BACKLOG: i32 = 1_024;
/// The time within which a peer node must acknowledge data, in milliseconds. After that the
/// connection fails (tcp(7), TCP_USER_TIMEOUT).
const ACK_TIMEOUT_MS: u32 = 20_000;
/// The interval of keepalive probes on an idle connection, and of their retries.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(12);
const KEEPALIVE_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The timeout for a loopback connection. Connecting takes longer only if something is broken.
pub(crate) const LOOPBACK_TIMEOUT: Timespec = Timespec {
    tv_sec: 5,
    tv_nsec: 0,
};
/// How long [`open_when_free`] waits.
const REBIND_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval between bind attempts.
const REBIND_INTERVAL: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 20_000_000,
};

/// A socket that was connected for a service.
pub(crate) enum Dialled {
    /// The service gets this socket.
    Tcp(OwnedFd),
    /// The bus keeps this socket, unless the service is a guest.
    Udp(OwnedFd, Access),
}

/// The open sockets. The bus keeps the listeners as long as it runs. So clients that connect while
/// a service restarts wait in the listener's queue and are not refused.
pub(crate) struct Sockets {
    s3: OwnedFd,
    control: OwnedFd,
    backup: OwnedFd,
    gossip: OwnedFd,
    optional: BTreeMap<String, OwnedFd>,
    mesh: Option<OwnedFd>,
    pub(crate) outside: Destinations,
    /// Per-service listeners by address, or the reason why a listener could not be opened.
    service_listeners: BTreeMap<Endpoint, Result<OwnedFd, String>>,
    /// `None` if the operator has not enabled access to the router.
    pub(crate) router: Option<Router>,
}

impl Sockets {
    /// Opens all sockets, except the already open ones in `inherited`. The owner-only Unix sockets
    /// are created in `directory`. The error names the socket that failed.
    pub(crate) fn open(
        settings: Settings,
        directory: &str,
        mut inherited: BTreeMap<String, OwnedFd>,
    ) -> Result<Self, Error> {
        let mut inet = |name: &str, at: SocketAddr| {
            let endpoint = Endpoint::of_listener(name, at);
            let opened = match inherited.remove(name) {
                Some(listener) => Ok(listener),
                None if endpoint.is_udp => udp_socket(at),
                None => listener(at),
            };
            opened.map_err(|errno| Error::Socket(name.into(), bind_error(endpoint, errno)))
        };
        let unix = |name: &str| {
            let path = format!("{directory}/{name}.sock");
            unix_listener(&path)
                .map_err(|errno| Error::Socket(name.into(), bind_error(path, errno)))
        };
        let optional = settings.listeners.iter();
        let optional = optional.map(|(name, at)| Ok((name.clone(), inet(name, *at)?)));
        let gossip_error =
            |errno| Error::Socket("gossip".into(), bind_error(settings.gossip, errno));
        Ok(Self {
            optional: optional.collect::<Result<_, Error>>()?,
            mesh: settings
                .mesh
                .map(|at| inet("mesh", supported(at)))
                .transpose()?,
            s3: inet("s3", settings.s3)?,
            control: unix("control")?,
            backup: unix("backup")?,
            gossip: udp_socket(supported(settings.gossip)).map_err(gossip_error)?,
            outside: settings.destinations,
            service_listeners: BTreeMap::new(),
            router: None,
        })
    }

    /// Closes the listeners of guests that are no longer in `policy`. `unavailable` lists the
    /// addresses that init could not open; each prevents only one guest from starting.
    pub(crate) fn apply_policy(&mut self, policy: &Policy, unavailable: Vec<(String, String)>) {
        let services = policy.all().into_iter();
        let wanted: Vec<_> = services.flat_map(Manifest::own_addresses).collect();
        self.service_listeners
            .retain(|at, _| wanted.iter().any(|range| range.contains(*at)));
        for (name, why) in unavailable {
            if let Ok(endpoint) = name.trim_start_matches(UNAVAILABLE_PREFIX).parse() {
                self.service_listeners.insert(endpoint, Err(why));
            }
        }
    }

    /// Adds a listener that init has opened, by its name or its address.
    pub(crate) fn add_listener(&mut self, name: &str, listener: OwnedFd) {
        match name.parse() {
            Ok(endpoint) => drop(self.service_listeners.insert(endpoint, Ok(listener))),
            Err(_) => drop(self.optional.insert(name.into(), listener)),
        }
    }

    /// The external address that the operator has configured as `name`.
    pub(crate) fn outside(&self, kind: Outside, name: &str) -> Option<&Destination> {
        let found = self.outside.of(kind).find(|(one, _)| *one == name);
        found.map(|(_, at)| at)
    }

    /// The listener with this name, as used in manifests.
    pub(crate) fn listener(&self, name: &str) -> Option<BorrowedFd<'_>> {
        match name {
            "s3" => Some(self.s3.as_fd()),
            "control" => Some(self.control.as_fd()),
            "backup" => Some(self.backup.as_fd()),
            _ => self.optional.get(name).map(AsFd::as_fd),
        }
    }

    /// The per-service listener at `address`.
    pub(crate) fn service_listener(&self, address: Endpoint) -> Result<BorrowedFd<'_>, BusError> {
        match self.service_listeners.get(&address) {
            Some(Ok(listener)) => Ok(listener.as_fd()),
            Some(Err(why)) => Err(BusError::NoListener(why.clone())),
            None => Err(BusError::Unknown),
        }
    }

    /// The first listener of `range`, if all of them are open. A start message has no room for the
    /// others, so the service requests them.
    pub(crate) fn first_of_open_range(
        &self,
        range: EndpointRange,
    ) -> Result<BorrowedFd<'_>, BusError> {
        range
            .endpoints()
            .try_for_each(|at| self.service_listener(at).map(drop))?;
        self.service_listener(range.first)
    }

    /// The listener for the buses of other nodes. No service gets it.
    pub(crate) fn mesh(&self) -> Option<BorrowedFd<'_>> {
        self.mesh.as_ref().map(AsFd::as_fd)
    }

    /// The address of the mesh listener; empty if there is none.
    pub(crate) fn mesh_address(&self) -> String {
        self.mesh().map(address_of).unwrap_or_default()
    }

    pub(crate) fn gossip(&self) -> BorrowedFd<'_> {
        self.gossip.as_fd()
    }

    pub(crate) fn gossip_address(&self) -> String {
        address_of(self.gossip.as_fd())
    }

    pub(crate) fn s3_address(&self) -> String {
        address_of(self.s3.as_fd())
    }
}

/// Replaces the IPv6 wildcard address with the IPv4 one on a kernel without IPv6.
fn supported(address: SocketAddr) -> SocketAddr {
    let lacks_ipv6 = || inet_socket(&address, SocketType::DGRAM).err() == Some(Errno::AFNOSUPPORT);
    match address.ip() == Ipv6Addr::UNSPECIFIED && lacks_ipv6() {
        true => (Ipv4Addr::UNSPECIFIED, address.port()).into(),
        false => address,
    }
}

fn bind_error(address: impl std::fmt::Display, errno: Errno) -> String {
    match errno {
        Errno::ADDRINUSE => {
            format!("{address} is in use by another program: stop it, or choose another address")
        }
        errno => format!("cannot listen on {address}: {}", os_error(&errno)),
    }
}

fn address_of(socket: BorrowedFd<'_>) -> String {
    let address = rustix::net::getsockname(socket).ok();
    let address = address.and_then(|any| SocketAddr::try_from(any).ok());
    address.map_or_else(|| "?".into(), |address| address.to_string())
}

/// Starts a non-blocking TCP connection, which may still be connecting when this returns.
pub(crate) fn dial(address: SocketAddr) -> Result<OwnedFd, Errno> {
    let socket = inet_socket(&address, SocketType::STREAM)?;
    match connect(&socket, &address) {
        Ok(()) | Err(Errno::INPROGRESS) => Ok(socket),
        Err(errno) => Err(errno),
    }
}

/// A UDP socket that is connected to this address.
pub(crate) fn dial_datagram(address: SocketAddr) -> Result<OwnedFd, Errno> {
    let socket = inet_socket(&address, SocketType::DGRAM)?;
    connect(&socket, &address)?;
    Ok(socket)
}

/// A UDP socket whose source is this host's stable IPv6 address for internet traffic. By default the
/// kernel may choose a temporary address, which changes daily (RFC 8981).
pub(crate) fn stable_ipv6_source() -> Result<OwnedFd, Errno> {
    let socket = inet_socket(&INTERNET_V6, SocketType::DGRAM)?;
    runtime::prefer_stable_source(socket.as_fd())?;
    connect(&socket, &INTERNET_V6)?;
    Ok(socket)
}

/// Connects to `IP:PORT` of a web server on the internet. `source:4` and `source:6` are UDP sockets
/// that reach no peer and only reveal this host's source address for internet traffic.
pub(crate) fn dial_public_web(name: &str) -> Result<Dialled, Errno> {
    let is_allowed = |at: &SocketAddr| is_public_address(at.ip()) && WEB_PORTS.contains(&at.port());
    match name {
        "source:4" => Ok(Dialled::Udp(
            dial_datagram(INTERNET_V4)?,
            Access::ReceiveOnly,
        )),
        "source:6" => Ok(Dialled::Udp(stable_ipv6_source()?, Access::ReceiveOnly)),
        _ => dial(name.parse().ok().filter(is_allowed).ok_or(Errno::ACCESS)?).map(Dialled::Tcp),
    }
}

/// The local source address for reaching `address`, if there is a route. Sends nothing.
pub(crate) fn source_for(address: SocketAddr) -> Option<IpAddr> {
    local_address(dial_datagram(address))
}

/// This host's stable IPv6 address, if it has a route to the internet.
pub(crate) fn stable_ipv6_address() -> Option<IpAddr> {
    local_address(stable_ipv6_source())
}

fn local_address(socket: Result<OwnedFd, Errno>) -> Option<IpAddr> {
    let source = socket.and_then(getsockname);
    Some(source.and_then(SocketAddr::try_from).ok()?.ip())
}

/// The address of the other end; `None` if the connection has failed.
pub(crate) fn remote_address(socket: BorrowedFd<'_>) -> Option<IpAddr> {
    let remote = rustix::net::getpeername(socket).ok()??;
    Some(SocketAddr::try_from(remote).ok()?.ip().to_canonical())
}

/// Accepts a connection at the mesh listener. Returns the configured socket and the peer's address.
pub(crate) fn accept(listener: BorrowedFd<'_>) -> Result<(OwnedFd, IpAddr), Errno> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let (socket, from) = acceptfrom_with(listener, flags)?;
    let from = from.and_then(|any| SocketAddr::try_from(any).ok());
    let from = from.ok_or(Errno::CONNABORTED)?;
    tune_mesh_socket(socket.as_fd())?;
    Ok((socket, from.ip().to_canonical()))
}

/// Whether a connection attempt has succeeded, or its error. Configures the socket on success.
pub(crate) fn is_connected(socket: BorrowedFd<'_>) -> Result<bool, Errno> {
    let mut set = [PollFd::from_borrowed_fd(socket, PollFlags::OUT)];
    if poll(&mut set, Some(&Timespec::default()))? == 0 {
        return Ok(false);
    }
    sockopt::socket_error(socket)??;
    tune_mesh_socket(socket)?;
    Ok(true)
}

/// Configures a connection between nodes. Small messages are sent at once (tcp(7), TCP_NODELAY),
/// and the failure of a peer's power or network is detected.
fn tune_mesh_socket(socket: BorrowedFd<'_>) -> Result<(), Errno> {
    sockopt::set_tcp_nodelay(socket, true)?;
    sockopt::set_tcp_user_timeout(socket, ACK_TIMEOUT_MS)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(socket, KEEPALIVE_RETRY_INTERVAL)
}

/// A TCP connection over the loopback interface, to test the kernel with.
pub(crate) fn loopback_pair() -> Result<(OwnedFd, OwnedFd), Errno> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let listener = inet_socket(&address, SocketType::STREAM)?;
    bind(&listener, &address)?;
    listen(&listener, 1)?;
    let address = SocketAddr::try_from(getsockname(&listener)?)?;
    let one = dial(address)?;
    // On a busy machine, the kernel may need a moment to connect the two.
    for (end, event) in [
        (listener.as_fd(), PollFlags::IN),
        (one.as_fd(), PollFlags::OUT),
    ] {
        let mut set = [PollFd::from_borrowed_fd(end, event)];
        poll(&mut set, Some(&LOOPBACK_TIMEOUT))?;
    }
    let (other, _) = accept(listener.as_fd())?;
    match is_connected(one.as_fd())? {
        true => Ok((one, other)),
        false => Err(Errno::TIMEDOUT),
    }
}

fn inet_socket(address: &SocketAddr, kind: SocketType) -> Result<OwnedFd, Errno> {
    let family = if address.is_ipv4() {
        AddressFamily::INET
    } else {
        AddressFamily::INET6
    };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    socket_with(family, kind, flags, None)
}

/// A TCP listener or a UDP socket. Init calls this, because the bus has no privilege to bind ports
/// below 1024. The error is a message for the operator.
pub fn open_endpoint(endpoint: Endpoint) -> Result<OwnedFd, String> {
    open(endpoint).map_err(|errno| bind_error(endpoint, errno))
}

/// Like [`open_endpoint`], but waits for an address that is in use. The processes of a killed node
/// exit after its lock is released, and a service keeps a socket of the previous bus until it has
/// noticed that bus's exit.
pub fn open_when_free(endpoint: Endpoint) -> Result<OwnedFd, Errno> {
    let until = Instant::now() + REBIND_TIMEOUT;
    loop {
        match open(endpoint) {
            Err(Errno::ADDRINUSE) if Instant::now() < until => {
                let _ = poll(&mut [], Some(&REBIND_INTERVAL));
            }
            opened => return opened,
        }
    }
}

fn open(Endpoint { address, is_udp }: Endpoint) -> Result<OwnedFd, Errno> {
    if !is_udp {
        return listener(address);
    }
    // Without SO_REUSEADDR, which would let two programs share a UDP address.
    let socket = inet_socket(&address, SocketType::DGRAM)?;
    bind(&socket, &address).map(|()| socket)
}

/// A TCP listener at this address.
fn listener(address: SocketAddr) -> Result<OwnedFd, Errno> {
    let socket = inet_socket(&address, SocketType::STREAM)?;
    // Lets a restarted node bind without waiting for old connections to leave TIME_WAIT.
    sockopt::set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &address)?;
    listen(&socket, BACKLOG)?;
    Ok(socket)
}

fn udp_socket(address: SocketAddr) -> Result<OwnedFd, Errno> {
    let is_udp = true;
    open_when_free(Endpoint { address, is_udp })
}

/// Creates a Unix listener. `init` ensures that only the node's owner can access its directory.
fn unix_listener(path: &str) -> Result<OwnedFd, Errno> {
    match rustix::fs::unlink(path) {
        Ok(()) | Err(Errno::NOENT) => {}
        Err(errno) => return Err(errno),
    }
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, flags, None)?;
    let before = rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let bound = bind(&socket, &SocketAddrUnix::new(path)?);
    rustix::process::umask(before);
    bound?;
    listen(&socket, BACKLOG)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use crate::tests::ANY_PORT;

    #[test]
    fn public_web_excludes_this_host() {
        let own = listener(ANY_PORT).unwrap();
        assert_eq!(
            dial_public_web(&address_of(own.as_fd())).err(),
            Some(Errno::ACCESS)
        );
    }

    #[test]
    fn bind_waits_for_the_previous_bus_udp_address() {
        let former = udp_socket(ANY_PORT).unwrap();
        let address = address_of(former.as_fd());
        let holder = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(200));
            drop(former);
        });
        let next = udp_socket(address.parse().unwrap()).unwrap();
        assert_eq!(address_of(next.as_fd()), address);
        holder.join().unwrap();
    }
}
