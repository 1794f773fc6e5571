//! Name resolution and TCP connections for the processes that use the host's network themselves:
//! the command line and the installer. Services get their connections from the bus.

mod libc;
mod mdns;
mod race;

pub use libc::home_directory;
pub use race::connect_any;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};

/// Connects to `HOST:PORT`.
pub fn connect(to: &str) -> io::Result<TcpStream> {
    Ok(connect_any(&resolve(to)?)?.0)
}

/// The addresses of `HOST:PORT`, from `/etc/hosts` or DNS. If those have none, names that end in
/// `.localhost` or `.local` are resolved as the host's usual NSS modules would.
pub fn resolve(to: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = to.parse() {
        return Ok(vec![address]);
    }
    libc::resolve(to).or_else(|error| resolve_special(to).ok_or(error))
}

fn resolve_special(to: &str) -> Option<Vec<SocketAddr>> {
    let (host, port) = to.rsplit_once(':')?;
    let (host, port) = (
        host.trim_end_matches('.').to_ascii_lowercase(),
        port.parse().ok()?,
    );
    let ips: Vec<IpAddr> = match host.rsplit('.').next()? {
        "localhost" => vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()],
        "local" => mdns::resolve(&host)?,
        _ => return None,
    };
    Some(
        ips.into_iter()
            .map(|ip| SocketAddr::new(ip, port))
            .collect(),
    )
}
