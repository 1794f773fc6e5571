//! The address for web sites that a command has chosen, because none was configured.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;

/// The file in the data directory that stores the web address chosen by `function deploy`.
const WEB_ADDRESS: &str = "web.address";
const WEB_PORT: u16 = 3902;

/// Chooses a loopback address for web sites on a node that has no web listener.
pub(crate) fn choose_web(data: &Path, notice: fn(&str)) -> Result<(), String> {
    let free = |port| {
        TcpListener::bind((Ipv4Addr::LOCALHOST, port))
            .ok()?
            .local_addr()
            .ok()
    };
    let address = (WEB_PORT..)
        .step_by(10)
        .take(100)
        .find_map(free)
        .ok_or("no port is free: start the node with --web")?;
    let path = data.join(WEB_ADDRESS);
    let kept = servers::replace(&path, |new| std::fs::write(new, address.to_string()));
    notice(&format!(
        "Enabling web sites on {address}. `up --web` chooses another address.\n"
    ));
    kept.map_err(|error| format!("{}: {error}", path.display()))
}

/// The address that a command has chosen.
pub fn chosen_web(data: &Path) -> Option<SocketAddr> {
    let text = std::fs::read_to_string(data.join(WEB_ADDRESS)).ok()?;
    text.trim().parse().ok()
}
