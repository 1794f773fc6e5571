//! Opens a port with the first protocol that works, and finds the cause of a refusal.

use crate::nonce::Secret;
use crate::port_control_client::{IPV4, IPV6, PortControlClient};
use crate::resets::Resets;
use crate::upnp_client::{Entry, Opened, UpnpClient};
use crate::{Failure, Lease, Port, Transport};
use protocol::addresses::is_private_address;
use runtime::Bus;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

/// The default rules of MiniUPnPd and OpenWrt forbid external and internal ports up to this one.
const LOW_PORT_MAX: u16 = 1_023;
/// How long the result of a probe is reused. Each probe changes the router's firewall.
const PROBE_INTERVAL: Duration = Duration::from_secs(600);
/// The time that a router gets to remove an expired mapping.
const EXPIRY_MARGIN: Duration = Duration::from_secs(2);

/// The state that is kept between rounds of requests.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) resets: Resets,
    /// The time of the last probe, and whether it found that low ports are forbidden.
    pub(crate) probe: Option<(Instant, bool)>,
    /// The shortest remaining lease among the wanted ports that other devices have.
    foreign_lease_s: Option<NonZeroU32>,
}

impl History {
    /// The time until the next round: `interval`, or less if a wanted port becomes free earlier.
    pub(crate) fn take_delay(&mut self, interval: Duration) -> Duration {
        self.foreign_lease_s.take().map_or(interval, |seconds| {
            interval.min(Duration::from_secs(seconds.get().into()) + EXPIRY_MARGIN)
        })
    }

    fn record_entry(&mut self, entry: Entry) {
        if let Entry::Foreign(remaining_s) = entry {
            self.foreign_lease_s = self.foreign_lease_s.into_iter().chain(remaining_s).min();
        }
    }
}

/// The home router, for one round of requests. The next round reconnects, because the router or
/// the addresses may have changed.
pub(crate) struct Router<'a> {
    bus: &'a Bus,
    secret: &'a Secret,
    pub(crate) history: &'a mut History,
    port_control: Option<PortControlClient>,
    firewall: Option<PortControlClient>,
    /// `None` until UPnP is needed.
    upnp: Option<Result<UpnpClient, Failure>>,
}

impl<'a> Router<'a> {
    pub(crate) async fn connect(
        bus: &'a Bus,
        secret: &'a Secret,
        history: &'a mut History,
    ) -> Self {
        Self {
            bus,
            secret,
            history,
            port_control: PortControlClient::connect(bus, IPV4, secret).await,
            firewall: None,
            upnp: None,
        }
    }

    /// The IPv4 address of this host in the router's network.
    pub(crate) fn own_address(&self) -> Option<IpAddr> {
        Some(self.port_control.as_ref()?.own.ip())
    }

    /// The router's external address, if it has reported one. It may have refused all mappings.
    pub(crate) fn public_address(&self) -> Option<IpAddr> {
        let public = self.port_control.as_ref()?.public;
        let public = public.filter(|address| !address.is_unspecified());
        public.or_else(|| self.upnp.as_ref()?.as_ref().ok()?.public)
    }

    /// Opens a port in the router's IPv6 firewall, if `listener` includes the public address of
    /// this host. Returns that address. Many routers have no such firewall, so no reason is
    /// reported for a failure.
    pub(crate) async fn open_firewall(
        &mut self,
        port: Port,
        listener: IpAddr,
        lease: Lease,
    ) -> Option<IpAddr> {
        if self.firewall.is_none() {
            self.firewall = PortControlClient::connect(self.bus, IPV6, self.secret).await;
        }
        let firewall = self.firewall.as_mut()?;
        let own = firewall.own.ip();
        if !listener.is_unspecified() && listener != own {
            return None;
        }
        firewall.open(port, lease).await.ok().map(|()| own)
    }

    /// Opens or renews a port.
    pub(crate) async fn open(&mut self, port: Port, lease: Lease) -> Result<(), Failure> {
        let result = self.request(port, lease).await;
        let is_low = port.external.min(port.internal) <= LOW_PORT_MAX;
        let is_unexplained = matches!(result, Err(Failure::Unavailable | Failure::Other(_)));
        if is_low && is_unexplained && self.forbids_low_ports().await {
            return Err(Failure::LowPort);
        }
        result
    }

    /// Deletes a mapping of this host. If that fails, it expires.
    pub(crate) async fn close(&mut self, port: Port) {
        let _ = self.request(port, Lease::Probe).await;
    }

    /// Whether the router forbids low ports. No protocol has an error code for that, so this tries
    /// to map one low and one high external port. Both point to the PCP socket, which accepts
    /// datagrams only from the router.
    async fn forbids_low_ports(&mut self) -> bool {
        self.history
            .probe
            .take_if(|(at, _)| at.elapsed() > PROBE_INTERVAL);
        if let (None, Some(client)) = (self.history.probe, &self.port_control) {
            let (internal, transport) = (client.own.port(), Transport::Udp);
            let mut is_allowed = async |external| {
                let port = Port {
                    external,
                    internal,
                    transport,
                };
                self.request(port, Lease::Probe).await.is_ok()
            };
            let forbids = !is_allowed(LOW_PORT_MAX).await && is_allowed(internal).await;
            self.history.probe = Some((Instant::now(), forbids));
        }
        matches!(self.history.probe, Some((_, true)))
    }

    /// Tries UPnP first, by which MiniUPnPd renews a mapping in place. By PCP and NAT-PMP it deletes
    /// the mapping and adds it again, and refuses the visitors who connect in between.
    async fn request(&mut self, port: Port, lease: Lease) -> Result<(), Failure> {
        let own = self.own_address().ok_or(Failure::NoRouter)?;
        let by_upnp = self.request_by_upnp(own, port, lease).await;
        if by_upnp == Ok(Opened::Accepted) && self.public_address().is_some() {
            return Ok(());
        }
        let client = self.port_control.as_mut().ok_or(Failure::NoRouter)?;
        let by_port_control = client.open(port, lease).await;
        if let Some(epoch_s) = client.epoch_s.take() {
            self.history.resets.record_epoch(epoch_s);
        }
        self.check_public()?;
        match (by_upnp, by_port_control) {
            (_, decided @ (Ok(()) | Err(Failure::DoubleNat))) => decided,
            // A refusal is more informative than no response.
            (Err(Failure::NoResponse | Failure::Unsupported), failed) => failed,
            (by_upnp, _) => by_upnp.map(drop),
        }
    }

    async fn request_by_upnp(
        &mut self,
        own: IpAddr,
        port: Port,
        lease: Lease,
    ) -> Result<Opened, Failure> {
        if self.upnp.is_none() {
            self.upnp = Some(UpnpClient::discover(self.bus, own).await);
        }
        self.check_public()?;
        let client = self.upnp.as_ref().ok_or(Failure::Unsupported)?;
        let client = client.as_ref().map_err(Failure::clone)?;
        let entry = client.look_up(port).await;
        if lease == Lease::Probe && matches!(entry, Entry::Foreign(_)) {
            // Some routers would replace the mapping of the other device.
            return Ok(Opened::Accepted);
        }
        let result = client.open(port, entry, lease).await;
        if lease != Lease::Probe {
            self.history.record_entry(entry);
            self.history.resets.record_upnp(port, entry, result.is_ok());
        }
        result
    }

    /// Detects double NAT. A router without a public address may refuse with a misleading reason,
    /// or open ports that nobody can reach.
    fn check_public(&self) -> Result<(), Failure> {
        match self.public_address().is_some_and(is_private_address) {
            true => Err(Failure::DoubleNat),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_round_starts_when_a_foreign_lease_ends() {
        let mut history = History::default();
        let mut delay_s = |leases_s: &[u32]| {
            for seconds in leases_s {
                history.record_entry(Entry::Foreign(NonZeroU32::new(*seconds)));
            }
            history.take_delay(Duration::from_secs(30)).as_secs()
        };
        assert_eq!(delay_s(&[100, 7, 0, 20]), 9);
        assert_eq!(delay_s(&[]), 30);
        assert_eq!(delay_s(&[0, u32::MAX]), 30);
    }
}
