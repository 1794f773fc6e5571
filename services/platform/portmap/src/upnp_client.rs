//! Finds the router's UPnP service, and requests port mappings from it.

use crate::http::{self, Response};
use crate::upnp::{self, Control, Url};
use crate::{DATAGRAM_BYTES_MAX, Failure, KIND, Lease, Port};
use outside::{OutsideDatagrams, OutsideStream};
use runtime::Bus;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// The names under which the bus dials the router's UPnP services.
const SEARCH: &str = "search";
const HTTP: &str = "http:";
/// The search lets a router delay its response by one second.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(1_250);
const SEARCH_ATTEMPTS: u32 = 2;
/// The timeout for one HTTP request.
const HTTP_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of an HTTP response.
const RESPONSE_BYTES_MAX: u64 = 256 * 1024;

/// A client for one of the router's WAN connections. It lasts for one round of requests.
pub(crate) struct UpnpClient {
    bus: Bus,
    control: Control,
    /// The address of this host in the router's network.
    own: IpAddr,
    /// The external address of the connection, if it has reported one.
    pub(crate) public: Option<IpAddr>,
    /// The connection reports a state other than `Connected`.
    is_down: bool,
}

/// Where the router forwards an external port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Entry {
    Absent,
    Own,
    /// To another device, with the remaining seconds of its lease if it has one.
    Foreign(Option<NonZeroU32>),
    /// The router does not report it.
    Unknown,
}

/// Why a port is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Opened {
    Accepted,
    /// The router has refused the request, but has the mapping. The operator has added it manually,
    /// or it belongs to another protocol, which must renew it.
    Already,
}

impl UpnpClient {
    /// Chooses the best WAN connection. Routers also list unused connections, such as PPP on a
    /// cable line.
    pub(crate) async fn discover(bus: &Bus, own: IpAddr) -> Result<Self, Failure> {
        let at = search(bus).await?;
        let description = fetch(bus, &at, None).await?.body;
        let mut all = Vec::new();
        for control in Control::find_all(&description, &at) {
            let mut client = Self {
                bus: bus.clone(),
                control,
                own,
                public: None,
                is_down: false,
            };
            let status = client.query("GetStatusInfo", "NewConnectionStatus").await;
            client.is_down = status.is_some_and(|status| status != "Connected");
            let public = client.query("GetExternalIPAddress", "NewExternalIPAddress");
            let public = public.await.and_then(|text| text.parse().ok());
            client.public = public.filter(|one: &IpAddr| one.is_ipv4() && !one.is_unspecified());
            if !client.is_down && client.public.is_some() {
                return Ok(client);
            }
            all.push(client);
        }
        let best = all.into_iter().min_by_key(|one| one.is_down);
        best.ok_or(Failure::Unsupported)
    }

    pub(crate) async fn look_up(&self, port: Port) -> Entry {
        let arguments = upnp::port(port);
        let answer = match self.call("GetSpecificPortMappingEntry", &arguments).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(upnp::NO_SUCH_PORT)) => return Entry::Absent,
            _ => return Entry::Unknown,
        };
        let has = |name, value: String| upnp::text_of(&answer, name) == Some(value);
        let is_own = has("NewInternalClient", self.own.to_string())
            && has("NewInternalPort", port.internal.to_string());
        match is_own {
            true if has("NewEnabled", "0".into()) => Entry::Unknown,
            true => Entry::Own,
            false => {
                let remaining_s = upnp::text_of(&answer, "NewLeaseDuration");
                Entry::Foreign(remaining_s.and_then(|text| text.parse().ok()))
            }
        }
    }

    /// Opens or renews a port. `entry` is its current state.
    pub(crate) async fn open(
        &self,
        port: Port,
        entry: Entry,
        lease: Lease,
    ) -> Result<Opened, Failure> {
        let add = async |seconds| {
            let arguments = upnp::mapping(port, self.own, seconds);
            self.call("AddPortMapping", &arguments).await
        };
        let mut added = add(lease.seconds()).await?;
        if added == Err(upnp::ONLY_PERMANENT) && !matches!(lease, Lease::Expiring(_)) {
            added = add(0).await?;
        }
        if added.is_ok() && lease == Lease::Probe {
            let _ = self.call("DeletePortMapping", &upnp::port(port)).await;
        }
        match (added, entry) {
            (Ok(_), _) => Ok(Opened::Accepted),
            _ if self.is_down => Err(Failure::Other("has no internet connection (UPnP)".into())),
            (_, Entry::Own) => Ok(Opened::Already),
            (_, Entry::Foreign(_)) => Err(Failure::Taken),
            // MiniUPnPd also reports a conflict for a port that its rules forbid.
            (Err(upnp::CONFLICT), _) => Err(Failure::Unavailable),
            // Without a public address, MiniUPnPd reports no address and refuses all mappings.
            _ if self.public.is_none() => Err(Failure::DoubleNat),
            (Err(code), _) => Err(Failure::Other(format!(
                "refused the request (UPnP, code {code})"
            ))),
        }
    }

    /// One field of the response to an action without arguments.
    async fn query(&self, action: &str, field: &str) -> Option<String> {
        upnp::text_of(&self.call(action, "").await.ok()?.ok()?, field)
    }

    /// Returns the router's response or its error code.
    async fn call(&self, action: &str, arguments: &str) -> Result<Result<Vec<u8>, u16>, Failure> {
        let call = self.control.call(action, arguments);
        let Response { status, body } = fetch(&self.bus, &self.control.url, Some(call)).await?;
        Ok(match status {
            200 => Ok(body),
            other => Err(upnp::error_code(&body).unwrap_or(other)),
        })
    }
}

/// Finds the address of the router's description. The bus sends the request when it opens the
/// socket.
async fn search(bus: &Bus) -> Result<Url, Failure> {
    let mut datagram = [0; DATAGRAM_BYTES_MAX];
    for _ in 0..SEARCH_ATTEMPTS {
        let socket = OutsideDatagrams::connect(bus, KIND, SEARCH).await;
        let socket = socket.or(Err(Failure::NoRouter))?;
        let response = async {
            loop {
                let count = socket.receive(&mut datagram).await.ok()?;
                let text = String::from_utf8_lossy(datagram.get(..count)?);
                if let Some(url) = upnp::read_search(&text) {
                    return Some(url);
                }
            }
        };
        if let Ok(Some(url)) = timeout(SEARCH_TIMEOUT, response).await {
            return Ok(url);
        }
    }
    Err(Failure::NoResponse)
}

/// Gets a document from the router, or the response to a call.
async fn fetch(bus: &Bus, url: &Url, call: Option<(String, String)>) -> Result<Response, Failure> {
    let fetch = async {
        let service = format!("{HTTP}{}", url.port);
        let mut stream = OutsideStream::connect(bus, KIND, &service).await.ok()?;
        let request = http::request(url, call);
        stream.write_all(request.as_bytes()).await.ok()?;
        let (mut stream, mut bytes) = (stream.take(RESPONSE_BYTES_MAX), Vec::new());
        loop {
            let is_closed = stream.read_buf(&mut bytes).await.ok()? == 0;
            let response = Response::parse(&bytes, is_closed);
            if is_closed || response.is_some() {
                return response;
            }
        }
    };
    let response = timeout(HTTP_TIMEOUT, fetch).await;
    response.ok().flatten().ok_or(Failure::NoResponse)
}
