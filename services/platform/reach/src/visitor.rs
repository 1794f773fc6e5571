//! Requests a page as a browser does, and reports how far it got.

use http::Request;
use http::header::{HOST, USER_AGENT};
use outside::{OutsideStream, Tls};
use protocol::reach::Visit;
use runtime::Bus;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::timeout;

/// The kind of address in the manifest's `dials` section.
pub(crate) const KIND: &str = "public-web";
/// TCP sends its first packet three times within this time.
const CONNECTED_WITHIN: Duration = Duration::from_secs(4);
const PAGE_WITHIN: Duration = Duration::from_secs(8);

pub(crate) struct Visitor {
    bus: Bus,
    tls: Tls,
}

impl Visitor {
    pub(crate) fn new(bus: &Bus, tls: Tls) -> Self {
        Self {
            bus: bus.clone(),
            tls,
        }
    }

    /// `None` if this node cannot try: it has no route to the address, or the address is not
    /// public.
    pub(crate) async fn visit(&self, host: &str, address: IpAddr) -> Option<Visit> {
        let (https, http) = tokio::join!(self.connect(address, 443), self.connect(address, 80));
        let Some(https) = https.ok()? else {
            return Some(Visit::Closed);
        };
        Some(
            match (
                timeout(PAGE_WITHIN, self.request(host, https)).await,
                http.ok()?,
            ) {
                (Ok(Ok(())), Some(_)) => Visit::Page,
                (Ok(Ok(())), None) => Visit::PageWithoutHttp,
                (Ok(Err(why)), _) => Visit::Failed(why.chars().take(200).collect()),
                (Err(_), _) => Visit::Failed("no answer in time".into()),
            },
        )
    }

    /// `None` if the port is closed.
    async fn connect(
        &self,
        address: IpAddr,
        port: u16,
    ) -> Result<Option<OutsideStream>, runtime::CallError> {
        let socket = self
            .bus
            .dial(KIND, &SocketAddr::new(address, port).to_string())
            .await?;
        let connected = timeout(CONNECTED_WITHIN, OutsideStream::connected(socket)).await;
        Ok(connected.ok().and_then(Result::ok))
    }

    async fn request(&self, host: &str, stream: OutsideStream) -> Result<(), String> {
        let name = rustls_pki_types::ServerName::try_from(host.to_owned());
        let stream = self
            .tls
            .connect(&name.map_err(|error| error.to_string())?, stream)
            .await?;
        let host = if host.contains(':') {
            format!("[{host}]")
        } else {
            host.into()
        };
        let request = Request::head("/")
            .header(HOST, host)
            .header(USER_AGENT, "Trousseau");
        let request = request
            .body(Default::default())
            .map_err(|error| error.to_string())?;
        match stream.ask_http(request, 0).await? {
            (status, _) if status.is_server_error() => Err(format!("it answers {status}")),
            _ => Ok(()),
        }
    }
}
