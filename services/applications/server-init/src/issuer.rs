//! The cluster's OpenID Connect provider, which `https` serves on this node.

use crate::Error;
use protocol::issuer::{Issuer, IssuerCall};
use runtime::{Bus, Link};
use std::os::fd::OwnedFd;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long the programs wait for the issuer's CAs. The local CA needs a majority of the nodes.
const AUTHORITIES_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_secs(3);

pub(crate) struct IssuerLink(Link<Issuer>);

impl IssuerLink {
    pub(crate) fn new(bus: Bus) -> Self {
        Self(Link::new(bus, "https"))
    }

    pub(crate) async fn connect(&self) -> Result<OwnedFd, Error> {
        let (answer, mut sockets) = self.0.repeat(&IssuerCall::Connect).await?;
        answer?;
        Ok(sockets.pop().ok_or("not listening")?)
    }

    /// Stores the issuer's CAs for the programs, which must not run yet. Returns whether they have
    /// arrived in time.
    pub(crate) async fn store_authorities(&self) -> std::io::Result<bool> {
        let found = timeout(AUTHORITIES_TIMEOUT, self.wait_for_authorities()).await;
        if found.is_err() {
            runtime::warn!(
                "this node does not serve the issuer yet, so logins may fail; behind a proxy, grant the host of console.url with --connect"
            );
        }
        std::fs::write(
            containers::AUTHORITIES_FILE,
            found.as_deref().unwrap_or_default(),
        )?;
        Ok(found.is_ok())
    }

    /// Returns a reason to restart if CAs arrive late, because most programs read them only once.
    pub(crate) async fn wait_for_late_authorities(&self) -> Error {
        match self.wait_for_authorities().await.is_empty() {
            true => std::future::pending().await,
            false => "restarting to trust the issuer's CA".into(),
        }
    }

    async fn wait_for_authorities(&self) -> String {
        loop {
            if let Ok((Ok(certificates), _)) = self.0.repeat(&IssuerCall::Authorities).await {
                return certificates;
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
