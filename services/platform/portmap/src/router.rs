//! The conversation with the router, over sockets of the bus.

use crate::port_control::{NatPmp, Pcp, epoch_s};
use crate::upnp::{self, Control, Url};
use crate::{LEASE_S, Opened, Port, Refused};
use bytes::Bytes;
use http::header::{CONTENT_TYPE, HOST};
use http::{Request, StatusCode};
use http_body_util::Full;
use outside::{OutsideDatagrams, OutsideStream};
use protocol::addresses::is_home_address;
use runtime::Bus;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// The kind of address in the manifest's `dials` section, and the names of the router's services.
const KIND: &str = "router";
const PORT_CONTROL: &str = "port-control";
const PORT_CONTROL_V6: &str = "port-control:6";
const SEARCH: &str = "search";
const HTTP: &str = "http:";
/// The response timeout, which doubles with each retry (RFC 6886, 3.1).
const ANSWER_WITHIN: Duration = Duration::from_millis(250);
const ATTEMPTS: u32 = 4;
/// The timeout for one document.
const DOCUMENT_WITHIN: Duration = Duration::from_secs(5);
/// How long to report that the router has lost its port mappings.
const FORGOTTEN_FOR: Duration = Duration::from_secs(3_600);
/// The longest document.
const DOCUMENT_BYTES_MAX: usize = 256 * 1024;
/// The longest datagram: PCP's limit is 1,100 bytes, and a search has one packet.
const DATAGRAM_BYTES_MAX: usize = 1_500;

/// The home router.
pub(crate) struct Router {
    bus: Bus,
    /// Proves to PCP that a later request comes from the same process.
    nonce: [u8; 12],
    /// The last epoch of the router, and when it arrived.
    epoch: Cell<Option<(u32, Instant)>>,
    /// The ports that are open by UPnP, which has no epoch.
    by_upnp: RefCell<BTreeSet<u16>>,
    forgotten: Cell<Option<Instant>>,
}

impl Router {
    pub(crate) fn new(bus: Bus) -> Self {
        let mut nonce = [0; 12];
        // Without random numbers, other hosts in the LAN can guess it, and UPnP has none at all.
        let _ = getrandom::fill(&mut nonce);
        Self {
            bus,
            nonce,
            epoch: Cell::default(),
            by_upnp: RefCell::default(),
            forgotten: Cell::default(),
        }
    }

    /// Whether the router has recently lost its port mappings, usually by a restart.
    pub(crate) fn has_forgotten(&self) -> bool {
        self.forgotten
            .get()
            .is_some_and(|at| at.elapsed() < FORGOTTEN_FOR)
    }

    /// Detects an epoch that is lower than expected, with the tolerance of RFC 6886, 3.6.
    fn note_epoch(&self, answer: &[u8]) {
        let Some(epoch_s) = epoch_s(answer) else {
            return;
        };
        let before = self.epoch.replace(Some((epoch_s, Instant::now())));
        let expected_s = before.map_or(0, |(then, at)| {
            u64::from(then) + at.elapsed().as_secs() * 7 / 8
        });
        if u64::from(epoch_s) + 2 < expected_s {
            self.forgotten.set(Some(Instant::now()));
        }
    }

    /// Opens a port of this host's IPv6 address in the router's firewall, by PCP.
    pub(crate) async fn open_firewall(&self, port: Port) -> Result<Opened, Refused> {
        let socket = self.datagrams(PORT_CONTROL_V6).await?;
        let own = socket.local_addr().map_err(|_| Refused::NoRouter)?.ip();
        let pcp = Pcp {
            own,
            nonce: self.nonce,
            port,
        };
        let opened = ask(&socket, &pcp.encode(LEASE_S), |got| pcp.decode(got)).await?;
        Ok(Opened {
            public: own,
            ..opened
        })
    }

    /// Opens a port for [`LEASE_S`], or renews it.
    pub(crate) async fn open(&self, port: Port) -> Result<Opened, Refused> {
        let first = match self.by_datagrams(port).await {
            Err(refused @ (Refused::Unknown | Refused::Silent | Refused::Says(_))) => refused,
            done => return done,
        };
        match self.by_upnp(port).await {
            // A refusal is more informative than no response.
            Err(Refused::Silent | Refused::Unknown) => Err(first),
            done => done,
        }
    }

    async fn by_datagrams(&self, port: Port) -> Result<Opened, Refused> {
        let socket = self.datagrams(PORT_CONTROL).await?;
        let own = own_address(&socket)?;
        let nonce = self.nonce;
        let pcp = Pcp {
            own: own.into(),
            nonce,
            port,
        };
        let read = |got: &[u8]| pcp.decode(got).inspect(|_| self.note_epoch(got));
        let opened = match ask(&socket, &pcp.encode(LEASE_S), read).await {
            Ok(opened) => {
                if opened.outer != port.outer {
                    ask(&socket, &pcp.encode(0), |got| pcp.decode(got)).await?;
                }
                opened
            }
            Err(refused @ (Refused::Taken | Refused::Behind)) => return Err(refused),
            Err(refused) => {
                let public = ask(&socket, &NatPmp::ADDRESS, NatPmp::decode_address).await;
                if let Ok(public) = public {
                    has_public_address(public)?;
                }
                if let Refused::Says(_) = refused {
                    return Err(refused);
                }
                let public = public?.into();
                let nat_pmp = NatPmp(port);
                let request = nat_pmp.encode(LEASE_S);
                let outer = ask(&socket, &request, |got| nat_pmp.decode(got)).await?;
                if outer != port.outer {
                    ask(&socket, &nat_pmp.encode(0), |got| nat_pmp.decode(got)).await?;
                }
                Opened { outer, public }
            }
        };
        // A non-standard port is of no use to browsers.
        match opened.outer == port.outer {
            true => Ok(opened),
            false => Err(Refused::Taken),
        }
    }

    async fn by_upnp(&self, port: Port) -> Result<Opened, Refused> {
        let socket = self.datagrams(SEARCH).await?;
        let own = own_address(&socket)?;
        let read = |got: &[u8]| upnp::read_search(&String::from_utf8_lossy(got)).map(Ok);
        let at = ask(&socket, upnp::SEARCH.as_bytes(), read).await?;
        let (_, description) = self.document(&at, None).await?;
        let control = Control::find(&description, &at).ok_or(Refused::Unknown)?;
        let address = self.call(&control, "GetExternalIPAddress", "").await?;
        let address = address
            .ok()
            .and_then(|answer| upnp::text_of(&answer, "NewExternalIPAddress"));
        let public = address.and_then(|text| text.parse().ok());
        let public = public.unwrap_or(Ipv4Addr::UNSPECIFIED);
        has_public_address(public)?;
        let was_open = self.by_upnp.borrow_mut().remove(&port.outer);
        let named = upnp::port(port.outer);
        if was_open
            && self
                .call(&control, "GetSpecificPortMappingEntry", &named)
                .await
                == Ok(Err(upnp::NO_SUCH_PORT))
        {
            self.forgotten.set(Some(Instant::now()));
        }
        let add = async |seconds| {
            let arguments = upnp::mapping(port, own, seconds);
            self.call(&control, "AddPortMapping", &arguments).await
        };
        let mut added = add(LEASE_S).await?;
        if added == Err(upnp::ONLY_PERMANENT) {
            added = add(0).await?;
        }
        match added {
            Ok(_) => {
                self.by_upnp.borrow_mut().insert(port.outer);
                Ok(Opened {
                    outer: port.outer,
                    public: public.into(),
                })
            }
            Err(upnp::CONFLICT) => Err(Refused::Taken),
            // MiniUPnPd opens nothing without a public address, and reports no address then.
            Err(_) if public.is_unspecified() => Err(Refused::Behind),
            Err(code) => Err(Refused::Says(format!("refuses (UPnP, code {code})"))),
        }
    }

    /// Calls the router by UPnP. Returns its response or its error code.
    async fn call(
        &self,
        control: &Control,
        action: &str,
        arguments: &str,
    ) -> Result<Result<Bytes, u16>, Refused> {
        let call = control.call(action, arguments);
        let (status, answer) = self.document(&control.url, Some(call)).await?;
        Ok(match status {
            StatusCode::OK => Ok(answer),
            other => Err(upnp::error_code(&answer).unwrap_or(other.as_u16())),
        })
    }

    /// Gets a document from the router, or the response to a call.
    async fn document(
        &self,
        url: &Url,
        call: Option<(String, String)>,
    ) -> Result<(StatusCode, Bytes), Refused> {
        let got = async {
            let service = format!("{HTTP}{}", url.port);
            let stream = OutsideStream::connect(&self.bus, KIND, &service)
                .await
                .ok()?;

            let request = Request::builder().uri(&url.path).header(HOST, &url.host);
            let request = match call {
                None => request.body(Full::default()),
                Some((action, body)) => request
                    .method("POST")
                    .header(CONTENT_TYPE, "text/xml; charset=\"utf-8\"")
                    .header("SOAPAction", action)
                    .body(Full::new(Bytes::from(body))),
            };
            stream
                .ask_http(request.ok()?, DOCUMENT_BYTES_MAX)
                .await
                .ok()
        };
        let got = timeout(DOCUMENT_WITHIN, got).await;
        got.ok().flatten().ok_or(Refused::Silent)
    }

    async fn datagrams(&self, service: &str) -> Result<OutsideDatagrams, Refused> {
        let socket = OutsideDatagrams::connect(&self.bus, KIND, service).await;
        socket.map_err(|_| Refused::NoRouter)
    }
}

/// A router without a public address may refuse for another reason, or open ports that nobody can
/// reach.
fn has_public_address(address: Ipv4Addr) -> Result<(), Refused> {
    match is_home_address(address.into()) {
        true => Err(Refused::Behind),
        false => Ok(()),
    }
}

/// The address of this host in the router's network.
fn own_address(socket: &OutsideDatagrams) -> Result<Ipv4Addr, Refused> {
    match socket.local_addr().map(|address| address.ip()) {
        Ok(IpAddr::V4(own)) => Ok(own),
        _ => Err(Refused::NoRouter),
    }
}

/// Retries a request until its response arrives.
async fn ask<T>(
    socket: &OutsideDatagrams,
    question: &[u8],
    read: impl Fn(&[u8]) -> Option<Result<T, Refused>>,
) -> Result<T, Refused> {
    let mut datagram = [0; DATAGRAM_BYTES_MAX];
    for attempt in 0..ATTEMPTS {
        // A router without the service refuses, which the socket reports as an error.
        socket.send(question).await.map_err(|_| Refused::Silent)?;
        let answer = async {
            loop {
                let count = socket
                    .recv(&mut datagram)
                    .await
                    .map_err(|_| Refused::Silent)?;
                if let Some(answer) = read(datagram.get(..count).unwrap_or_default()) {
                    return answer;
                }
            }
        };
        if let Ok(answer) = timeout(ANSWER_WITHIN * 2_u32.pow(attempt), answer).await {
            return answer;
        }
    }
    Err(Refused::Silent)
}
