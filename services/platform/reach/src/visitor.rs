//! Requests a page as a browser does, and reports how far it got.

use http::Request;
use http::header::{HOST, USER_AGENT};
use outside::{HttpClient, OutsideStream, Tls};
use protocol::reach::Visit;
use runtime::Bus;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::timeout;

/// The kind of address in the manifest's `dials` section.
pub(crate) const KIND: &str = "public-web";
/// Long enough for TCP to send its SYN three times.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);
const PAGE_TIMEOUT: Duration = Duration::from_secs(8);

pub(crate) struct Prober {
    bus: Bus,
    tls: Tls,
}

impl Prober {
    pub(crate) fn new(bus: Bus, tls: Tls) -> Self {
        Self { bus, tls }
    }

    /// Tests `host` at `address`. `None` if this node cannot run the test: it has no route to the
    /// address, or the address is not public.
    pub(crate) async fn visit(&self, host: &str, address: IpAddr) -> Option<Visit> {
        let (https, http) = tokio::join!(self.connect(address, 443), self.connect(address, 80));
        let Some(https) = https.ok()? else {
            return Some(Visit::Closed);
        };
        let page = timeout(PAGE_TIMEOUT, self.request(host, https)).await;
        Some(match (page, http.ok()?) {
            (Ok(Ok(())), Some(_)) => Visit::Page,
            (Ok(Ok(())), None) => Visit::PageWithoutHttp,
            (Ok(Err(why)), _) => Visit::Failed(why.chars().take(200).collect()),
            (Err(_), _) => Visit::Failed("timed out".into()),
        })
    }

    /// `None` if the port is closed.
    async fn connect(
        &self,
        address: IpAddr,
        port: u16,
    ) -> Result<Option<OutsideStream>, runtime::CallError> {
        let to = SocketAddr::new(address, port).to_string();
        let socket = self.bus.dial(KIND, &to).await?;
        let connected = timeout(CONNECT_TIMEOUT, OutsideStream::connected(socket)).await;
        Ok(connected.ok().and_then(Result::ok))
    }

    async fn request(&self, host: &str, stream: OutsideStream) -> Result<(), String> {
        let name = rustls_pki_types::ServerName::try_from(host.to_owned());
        let name = name.map_err(|error| error.to_string())?;
        let stream = self.tls.connect(&name, stream);
        let host = match host.contains(':') {
            true => format!("[{host}]"),
            false => host.into(),
        };
        let request = Request::head("/")
            .header(HOST, host)
            .header(USER_AGENT, "Trousseau")
            .body(Default::default());
        let request = request.map_err(|error| error.to_string())?;
        let response = HttpClient::default().send(request, stream).await;
        match response.map_err(|error| error.to_string())?.status() {
            status if status.is_server_error() => Err(format!("HTTP status {status}")),
            _ => Ok(()),
        }
    }
}
