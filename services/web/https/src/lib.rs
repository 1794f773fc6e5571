//! https: performs the TLS handshake with clients, and hands their connections over to
//! `s3-frontend` and `web`.
//!
//! Given: `https`, `http`, `console` (listening sockets), `bus` (restricted to the services below).
//! Serves: the handshake; redirects and ACME challenges on port 80. Calls: `certificates`,
//! `s3-frontend`, `web`, `pages`. Afterwards the other service has the connection and its keys, so
//! this process reads no request and no object. It has no access to S3 keys, the ACME account or
//! metadata.
//!
//! How to read it: [`handshake`] performs the handshake, [`tls_configs`] caches the TLS
//! configuration of each host, [`hand_over`] passes the connection on, [`redirect`] serves port 80.
//! [`routes`] knows the domains of other nodes, and [`passage`] forwards their clients.
//! [`server_ports`] performs handshakes on behalf of installed servers, and [`issuer`] connects
//! them to the OpenID Connect provider.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod hand_over;
mod handshake;
mod issuer;
mod passage;
mod redirect;
mod routes;
mod server_ports;

use hand_over::{HandOver, Port};
use issuer::IssuerClients;
use manifests::ENCODED_SETTINGS;
use passage::{ForwardedClients, Forwarder};
use protocol::bans::{ABUSE, Reason};
use protocol::certificates::Certificates;
use protocol::handshakes::Handshakes;
use protocol::issuer::Issuer;
use protocol::passage::Passage;
use redirect::Listeners;
use routes::KnownRoutes;
use runtime::log::LimitWarning;
use runtime::{AbuseReports, Conversations, Given, Link};
use rustix::net::sockopt;
use s3_wire::hosts::KnownHosts;
use serde::{Deserialize, Serialize};
use server_ports::ServerPorts;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, TcpListener as StdTcpListener};
use std::rc::Rc;
use std::time::Duration;
use tls_configs::{Configs, Purpose};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

/// The text of this service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

/// The maximum number of handshakes at a time. Further clients wait in the listener's queue.
const HANDSHAKES_MAX: usize = 1_000;
/// The pause after an error of accept(2), which usually means that there are no descriptors left.
const ACCEPT_DELAY: Duration = Duration::from_millis(50);
/// The idle time before TCP keepalive probes start.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(120);

/// State shared by all handshakes.
struct Shared {
    certificates: Rc<Link<Certificates>>,
    configs: Configs,
    hand_over: HandOver,
    routes: Rc<KnownRoutes>,
    passages: Forwarder,
    abuse: AbuseReports,
}

/// The part of the node's configuration that this service needs.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The host names of S3, in lower case.
    pub s3_hosts: Vec<String>,
    /// The host name of the web console on the https listener.
    pub console_host: Option<String>,
    /// The parent domains of web sites, in lower case.
    pub web_domains: Vec<String>,
    /// The HTTPS port, for redirects.
    pub https_port: u16,
    /// The plain HTTP port.
    pub http_port: Option<u16>,
    /// Whether `reach` runs.
    pub is_public: bool,
    /// Whether `netfilter` runs, so that addresses can be banned.
    pub has_netfilter: bool,
    /// For each installed server with a TLS port, the site whose certificates it may use. It can
    /// change at runtime.
    pub tls_sites: BTreeMap<String, String>,
    /// The host of `console.url`, if this node has a console. It can change at runtime.
    pub issuer_host: Option<String>,
}

/// Takes the descriptors, and serves clients until the supervisor ends the process.
///
/// # Errors
/// A grant of its manifest is missing, or its supervisor or the bus has ended.
pub fn run(mut given: Given, settings: Settings) -> Result<(), runtime::Error> {
    let https = given.listener("https")?;
    enable_keepalive(&https).map_err(|errno| runtime::Error::Loop(errno.into()))?;
    let http = given.optional_listener("http")?;
    let console = given.optional_listener("console")?;
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let known = KnownHosts {
        s3: settings.s3_hosts,
        console: settings.console_host,
        sites: settings.web_domains,
    };
    let ports = Listeners {
        http: settings.http_port.unwrap_or(0),
        https: settings.https_port,
    };
    let supervisor = given.finish()?;
    runtime::run(bus, async |bus| {
        let certificates = Rc::new(Link::new(bus.clone(), "certificates"));
        let shared = Rc::new(Shared {
            configs: Configs::new(certificates.clone()),
            certificates,
            hand_over: HandOver::new(&bus, known.clone()),
            routes: Rc::default(),
            passages: Forwarder::new(bus.clone()),
            abuse: AbuseReports::new(settings.has_netfilter, &bus, ABUSE),
        });
        if settings.is_public {
            tokio::task::spawn_local(shared.routes.clone().follow(bus));
        }
        let server_ports = Rc::new(ServerPorts {
            shared: shared.clone(),
            known,
            sites: settings.tls_sites.into(),
        });
        let issuer = Rc::new(IssuerClients {
            shared: shared.clone(),
            host: settings.issuer_host.into(),
        });
        let arrivals = Conversations::of::<Passage, _>(Rc::new(ForwardedClients(shared.clone())))
            .and::<Handshakes, _>(server_ports.clone())
            .and::<Issuer, _>(issuer.clone());
        let apply_settings = |mut given: Given| {
            let settings: Settings =
                given.parsed_with(ENCODED_SETTINGS, |text| serde_json::from_str(text))?;
            server_ports.sites.replace(settings.tls_sites);
            issuer.host.replace(settings.issuer_host);
            Ok(())
        };
        let accept_tls = |listener, port| {
            let shared = shared.clone();
            accept(listener, move |tcp, client| {
                let shared = shared.clone();
                async move { shared.serve(tcp, client.ip(), port).await }
            })
        };
        let accept_http = accept(http, |tcp, _| {
            redirect::serve(tcp, ports, shared.certificates.clone())
        });
        supervisor.ready("")?;
        tokio::select! {
            error = accept_tls(Some(https), Port::Store) => Err(error),
            error = accept_tls(console, Port::Console) => Err(error),
            error = accept_http => Err(error),
            Err(error) = runtime::answer_door(door, arrivals) => Err(error),
            stopped = runtime::supervise_with_updates(&supervisor, || true, apply_settings) => stopped,
        }
    })
}

/// Enables TCP keepalive. WebSockets and long polls have no time limit, so only TCP keepalive
/// detects a client that has vanished. Connections inherit the option from the listener, and keep
/// it when they are handed over.
fn enable_keepalive(listener: &StdTcpListener) -> rustix::io::Result<()> {
    sockopt::set_socket_keepalive(listener, true)?;
    sockopt::set_tcp_keepidle(listener, KEEPALIVE_IDLE)
}

/// Accepts connections forever, and runs `serve` for each in a separate task.
async fn accept<F: Future<Output = ()> + 'static>(
    listener: Option<StdTcpListener>,
    serve: impl Fn(TcpStream, SocketAddr) -> F,
) -> runtime::Error {
    let Some(listener) = listener else {
        return std::future::pending().await;
    };
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return runtime::Error::Loop(error),
    };
    let permits = std::sync::Arc::new(Semaphore::new(HANDSHAKES_MAX));
    let warning = LimitWarning::default();
    loop {
        if permits.available_permits() == 0 {
            warning.log(format_args!(
                "limit of {HANDSHAKES_MAX} concurrent handshakes reached: new clients wait"
            ));
        }
        // The semaphore is never closed.
        let permit = permits.clone().acquire_owned().await.ok();
        match listener.accept().await {
            Ok((tcp, client)) => {
                let served = serve(tcp, client);
                tokio::task::spawn_local(async move {
                    served.await;
                    drop(permit);
                });
            }
            Err(error) => {
                runtime::warn!("accept: {error}");
                tokio::time::sleep(ACCEPT_DELAY).await;
            }
        }
    }
}

impl Shared {
    /// Serves one client. Errors are not logged, because anybody could flood the log.
    async fn serve(&self, tcp: TcpStream, client: IpAddr, port: Port) {
        let result = self.try_serve(tcp, client, port).await;
        match result.map_err(|error| error.kind()) {
            // A failure of this node, or a client that does not accept the certificate.
            Ok(()) | Err(ErrorKind::Other) => {}
            Err(ErrorKind::InvalidData | ErrorKind::NotFound) => {
                self.abuse.count(client, Reason::Probes)
            }
            Err(_) => self.abuse.count(client, Reason::Flood),
        }
    }

    async fn try_serve(&self, mut tcp: TcpStream, client: IpAddr, port: Port) -> io::Result<()> {
        let hello = handshake::read_hello(&mut tcp).await?;
        let host = match hello.name() {
            Some(name) => name,
            None => {
                let local = tcp.local_addr()?.ip();
                self.routes.address_for(client, local).to_string()
            }
        };
        let purpose = match hello.is_challenge() {
            true => Purpose::Challenge,
            false if self.hand_over.offers_http2(&host, port) => Purpose::Site,
            false => Purpose::Service,
        };
        if port == Port::Store
            && let Some(node) = self.routes.node_of(&host)
        {
            self.passages
                .forward_client(&node, tcp, client, hello.bytes);
        } else if let Some(session) =
            handshake::accept(&mut tcp, hello, host, purpose, &self.configs).await?
        {
            self.hand_over.transfer(tcp, client, session, port).await;
        }
        Ok(())
    }
}
