//! `[console]`: the web console, and `/metrics`.

use crate::encoding::written_as;
use crate::{NodeConfig, PublicUrl, Violation};
use protocol::config::Permission;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The web console.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Console {
    /// The listen address.
    pub listen: Option<ConsoleAddress>,
    /// The URL under which a proxy publishes it.
    pub url: Option<PublicUrl>,
    /// What its administrators may do besides managing the store.
    pub allow: Vec<Permission>,
}

/// An address, or `none`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct ConsoleAddress(#[serde(with = "crate::encoding::with_zone")] pub Option<SocketAddr>);
written_as!(String, ConsoleAddress);

impl TryFrom<String> for ConsoleAddress {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.parse::<SocketAddr>() {
            Ok(address) if address.port() != 0 => Ok(Self(Some(address))),
            _ if text == "none" => Ok(Self(None)),
            _ => Err(format!(
                "{text:?}: expected an address such as 127.0.0.1:3909, or none"
            )),
        }
    }
}

impl Console {
    /// A console that listens on `address`; `None` disables it.
    pub fn at(address: Option<SocketAddr>) -> Self {
        Self {
            listen: Some(ConsoleAddress(address)),
            ..Self::default()
        }
    }

    /// Its address; `None`: the node has no console.
    pub fn address(&self) -> Option<SocketAddr> {
        self.listen?.0
    }
}

impl NodeConfig {
    /// The address of the console if it uses TLS, which it does when the node has https and the
    /// address is not a loopback address.
    pub fn console_with_tls(&self) -> Option<SocketAddr> {
        let address = self.https.listen.and(self.console.address());
        address.filter(|address| !address.ip().is_loopback())
    }

    /// The address of the console if it uses plain HTTP.
    pub fn console_without_tls(&self) -> Option<SocketAddr> {
        self.console.address().xor(self.console_with_tls())
    }

    /// Refuses a console URL at which users' objects are served, because their scripts could use
    /// the logins that browsers store for that origin.
    pub(crate) fn shared_console_origin(&self) -> Option<Violation> {
        let url = self.console.url.as_ref()?;
        let (host, port) = url.host_and_port()?;
        let is_in = |domain: &String| {
            let domain = domain.to_ascii_lowercase();
            host == domain || host.ends_with(&format!(".{domain}"))
        };
        let is_own_https = self
            .https
            .listen
            .is_some_and(|at| [443, at.port()].contains(&port))
            && self.https.domains.iter().any(is_in);
        let message = "url: S3 or web sites are served at this URL; the console needs its own host name or port";
        (is_own_https || self.s3.url.as_ref() == Some(url))
            .then(|| ("console", "url", message.into()))
    }
}
