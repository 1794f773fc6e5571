//! Requests port mappings by PCP, or by NAT-PMP if the router does not support PCP.

use crate::nonce::Secret;
use crate::port_control::{NatPmp, Pcp, epoch_s};
use crate::{DATAGRAM_BYTES_MAX, Failure, KIND, Lease, Mapping, Port};
use outside::OutsideDatagrams;
use runtime::Bus;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::timeout;

/// The names under which the bus dials the router, for its NAT and for its IPv6 firewall.
pub(crate) const IPV4: &str = "port-control";
pub(crate) const IPV6: &str = "port-control:6";
/// The response timeout, which doubles with each retry (RFC 6886, 3.1).
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(250);
const ATTEMPTS: u32 = 4;

/// The client for one round of requests.
pub(crate) struct PortControlClient {
    socket: OutsideDatagrams,
    /// The address of the socket, which is in the router's network.
    pub(crate) own: SocketAddr,
    nonce: [u8; 12],
    /// The router's external address, if a response has reported it.
    pub(crate) public: Option<IpAddr>,
    /// The router's epoch in the last PCP response.
    pub(crate) epoch_s: Option<u32>,
    /// The router has responded to neither protocol, so further requests would only waste time.
    is_unresponsive: bool,
}

impl PortControlClient {
    pub(crate) async fn connect(bus: &Bus, server: &str, secret: &Secret) -> Option<Self> {
        let socket = OutsideDatagrams::connect(bus, KIND, server).await.ok()?;
        let own = socket.source;
        Some(Self {
            socket,
            own,
            nonce: secret.nonce(own.ip()),
            public: None,
            epoch_s: None,
            is_unresponsive: false,
        })
    }

    /// Opens or renews a port.
    pub(crate) async fn open(&mut self, port: Port, lease: Lease) -> Result<(), Failure> {
        if self.is_unresponsive {
            return Err(Failure::NoResponse);
        }
        let external = match self.open_by_pcp(port, lease).await {
            Err(failure) if self.own.is_ipv4() => {
                let address = self.exchange(&NatPmp::ADDRESS, NatPmp::decode_address);
                let address = address.await.map(IpAddr::from);
                self.public = address.clone().ok().or(self.public);
                match (failure, address) {
                    (Failure::Unsupported | Failure::NoResponse, Ok(_)) => {
                        self.open_by_nat_pmp(port, lease).await
                    }
                    (Failure::Unsupported | Failure::NoResponse, Err(failure)) | (failure, _) => {
                        Err(failure)
                    }
                }
            }
            result => result,
        };
        self.is_unresponsive = external == Err(Failure::NoResponse) && self.public.is_none();
        // Browsers and other nodes only try the requested port, so any other is useless.
        match external? == port.external {
            true => Ok(()),
            false => Err(Failure::Unavailable),
        }
    }

    /// Returns the external port that the router has chosen.
    async fn open_by_pcp(&mut self, port: Port, lease: Lease) -> Result<u16, Failure> {
        let (own, nonce) = (self.own.ip(), self.nonce);
        let pcp = Pcp { own, nonce, port };
        let read = |bytes: &[u8]| Some(Ok((pcp.decode(bytes)?, epoch_s(bytes))));
        let (result, epoch_s) = self.exchange(&pcp.encode(lease.seconds()), read).await?;
        self.epoch_s = epoch_s;
        let Mapping { external, public } = result?;
        self.public = Some(public);
        if lease == Lease::Probe || external != port.external {
            // If this fails, the mapping expires.
            let _ = self
                .exchange(&pcp.encode(0), |bytes| pcp.decode(bytes))
                .await;
        }
        Ok(external)
    }

    async fn open_by_nat_pmp(&self, port: Port, lease: Lease) -> Result<u16, Failure> {
        let nat_pmp = NatPmp(port);
        let read = |bytes: &[u8]| nat_pmp.decode(bytes);
        let external = self
            .exchange(&nat_pmp.encode(lease.seconds()), read)
            .await?;
        if lease == Lease::Probe || external != port.external {
            let _ = self.exchange(&nat_pmp.encode(0), read).await;
        }
        Ok(external)
    }

    /// Retries a request until its response arrives.
    async fn exchange<T>(
        &self,
        request: &[u8],
        read: impl Fn(&[u8]) -> Option<Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let mut datagram = [0; DATAGRAM_BYTES_MAX];
        // A late duplicate of an earlier response must not be mistaken for the response to this
        // request.
        self.socket.discard_received();
        for attempt in 0..ATTEMPTS {
            // If the router's port is closed, the ICMP rejection surfaces as a socket error.
            let sent = self.socket.send(request).await;
            sent.or(Err(Failure::NoResponse))?;
            let answer = async {
                loop {
                    let count = self.socket.receive(&mut datagram).await;
                    let count = count.or(Err(Failure::NoResponse))?;
                    if let Some(answer) = read(datagram.get(..count).unwrap_or_default()) {
                        return answer;
                    }
                }
            };
            if let Ok(answer) = timeout(RESPONSE_TIMEOUT * 2_u32.pow(attempt), answer).await {
                return answer;
            }
        }
        Err(Failure::NoResponse)
    }
}
