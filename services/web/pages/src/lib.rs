//! pages: serves the web console to browsers, and the metrics to Prometheus.
//!
//! Given: `console` (a listening socket, unless `https` owns it), `door`, `bus`. Serves: HTTP.
//! Calls: the `console` service, with commands that a client has signed. Stores no keys, sessions
//! or objects. The browser sends its S3 requests directly to the frontend.
//!
//! Modules: [`files`] and [`site`] serve the folder `site`, whose entry point is `site/app.js`;
//! [`commands`] handles `/command` and `/metrics`, [`login`] the logins of users, and [`identity`]
//! those to applications.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod commands;
mod files;
mod identity;
mod login;
mod site;

use http::{Method, Request, StatusCode};
use hyper::body::{Bytes, Incoming};
use manifests::ENCODED_SETTINGS;
pub use object_http::Error;
use object_http::client::{Client, Peer};
use object_http::limits::ConnectionLimits;
use object_http::response::{self, Chunk, Response, ResponseBody};
use object_http::server::Handler;
use object_http::thread_pool::ThreadPool;
use object_http::worker::{self, Worker};
use runtime::Given;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The text of this service's manifest.
pub const MANIFEST: &str = include_str!("../manifest.toml");

const LIMITS: ConnectionLimits = ConnectionLimits {
    connections: 512,
    active_max: 128,
};
/// Longer than the usual scrape intervals, so that Prometheus does not start the process each time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
const TEXT: &str = "text/plain; charset=utf-8";

/// The part of the node's configuration that this service needs.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The name of this node.
    pub node: String,
    /// The console's origin on the https listener, which all nodes share.
    pub public_url: Option<String>,
    /// Whether the node has `console.url`, also if a proxy serves it.
    pub is_issuer: bool,
    /// The address of the S3 listener, to which the browser sends its S3 requests.
    pub s3: SocketAddr,
    /// The address of the https listener, used instead if the console was loaded over HTTPS.
    pub https: Option<SocketAddr>,
    /// `s3.url`, which replaces both.
    pub s3_url: Option<String>,
    /// The domains whose host names serve web sites on the https listener.
    pub domains: Vec<String>,
    /// The host name of S3 in the first of them.
    pub s3_host: Option<String>,
    /// The networks of the proxies whose `X-Forwarded-*` headers are trusted.
    pub trusted_proxies: Vec<ipnet::IpNet>,
    /// The name of the OpenID Connect provider, if there is one.
    pub provider: Option<String>,
    /// Whether users can get links by email.
    pub sends_mail: bool,
}

/// Takes the descriptors, and serves until the service is idle or the supervisor stops it.
///
/// # Errors
/// See [`Error`]; the supervisor restarts the process.
pub fn run(mut given: Given, settings: Settings) -> Result<(), Error> {
    let listener = given.optional_listener("console")?;
    let (door, bus) = (given.channel("door")?, given.channel("bus")?);
    let pages = Pages {
        settings: Box::leak(Box::new(Mutex::new(Arc::new(settings)))),
    };
    let supervisor = given.finish()?;
    let mut pool = ThreadPool::start_with(1, LIMITS, &worker::Settings::default(), pages)?;
    pool.stop_when_idle(IDLE_TIMEOUT);
    pool.serve_with_updates(listener, (door, bus), &supervisor, |mut given| {
        let settings = given.parsed_with(ENCODED_SETTINGS, |text| serde_json::from_str(text))?;
        *pages.settings() = Arc::new(settings);
        Ok(())
    })
}

/// The request handler, with the addresses of S3.
#[derive(Clone, Copy)]
struct Pages {
    settings: &'static Mutex<Arc<Settings>>,
}

impl Pages {
    fn settings(self) -> MutexGuard<'static, Arc<Settings>> {
        self.settings.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Handler for Pages {
    async fn respond(
        self,
        worker: Rc<Worker>,
        peer: Peer,
        request: Request<Incoming>,
        request_id: &str,
    ) -> Response {
        let (head, body) = request.into_parts();
        let settings = Arc::clone(&self.settings());
        let sender = Client::new(peer, &head.headers, &settings.trusted_proxies);
        let s3 = files::s3_origin(&settings, peer.uses_tls, &head.headers);
        let client = commands::Client {
            bus: &worker.bus,
            node: &settings.node,
            address: sender.address,
            origins: files::own_origin(sender.scheme(), &head.headers).map(|own| [own, s3.clone()]),
        };
        let result = match (&head.method, head.uri.path()) {
            (_, path) if settings.is_issuer && identity::is_endpoint(path) => {
                Ok(Box::pin(identity::respond(&client, &head, body)).await)
            }
            _ if peer.address == protocol::identity::APPLICATION_ADDRESS => {
                let why = "an application reaches only the endpoints of OpenID Connect\n";
                Ok(with_body(StatusCode::FORBIDDEN, TEXT, why))
            }
            (&Method::POST, "/command") => client.command(&head.headers, body).await,
            (&Method::POST, path) if path.starts_with(login::PREFIX) => {
                Ok(login::post(&client, &head, body).await)
            }
            (&Method::GET, "/login/options") => Ok(login::options(&settings)),
            // The shared address is open to the internet, and would mix the counters of all nodes.
            (&Method::GET, "/metrics")
                if files::public_origin(&settings, &head.headers).is_none() =>
            {
                client.metrics(&head.headers, request_id).await
            }
            (&Method::GET | &Method::HEAD, path) => Ok(files::file(path, &head.headers, &s3)),
            _ => Ok(with_body(StatusCode::METHOD_NOT_ALLOWED, TEXT, "use GET\n")),
        };
        let mut response =
            result.unwrap_or_else(|why| with_body(StatusCode::SERVICE_UNAVAILABLE, TEXT, why));
        files::set_security_headers(&mut response, &s3);
        response
    }
}

/// A response with this body.
fn with_body(status: StatusCode, content_type: &str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(ResponseBody::of(Chunk::Bytes(body.into())));
    *response.status_mut() = status;
    response::set(&mut response, "content-type", content_type);
    response
}
