//! The HTTP client: trusted CAs, proxy and timeouts.

use crate::{Result, with_context};
use dialled_http::{NoResolver, Sockets};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use ureq::config::Config;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, DefaultConnector, NextTimeout, RustlsConnector,
    Transport,
};
use ureq::{Agent, Error, Proxy};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// A client that trusts Mozilla's root CAs, or those in the file `bundle`. A request fails when no
/// data is transferred for `stall_timeout`. With `is_direct`, it uses no proxy.
pub(crate) fn new(
    bundle: Option<String>,
    is_direct: bool,
    stall_timeout: Duration,
) -> Result<Agent> {
    let roots = match bundle {
        None => RootCerts::WebPki,
        Some(file) => {
            let text = std::fs::read(&file).map_err(with_context(&file))?;
            RootCerts::new_with_certs(&certificates(&text).map_err(with_context(&file))?)
        }
    };
    let config = config(roots, Proxy::try_from_env().filter(|_| !is_direct));
    let connector = DefaultConnector::new().chain(StallTimeout(stall_timeout));
    let resolver = DefaultResolver::default();
    Ok(Agent::with_parts(config, connector, resolver))
}

/// Returns a non-blocking TCP socket to the store, which may still be connecting.
pub type Dial = Arc<dyn Fn() -> std::result::Result<OwnedFd, String> + Send + Sync>;

/// A client that gets its sockets from `dial`. It trusts Mozilla's root CAs and `authorities` (PEM).
pub(crate) fn dialled(dial: Dial, authorities: &str, stall_timeout: Duration) -> Result<Agent> {
    let private = certificates(authorities.as_bytes()).map_err(with_context("authorities"))?;
    let public = webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter();
    let roots = public.map(|one| Certificate::from_der(one)).chain(private);
    let sockets = Sockets {
        connect: Arc::new(move |_| dial().map_err(std::io::Error::other)),
        stall_timeout,
    };
    let connector = ().chain(sockets).chain(RustlsConnector::default());
    let config = config(roots.into(), None);
    Ok(Agent::with_parts(config, connector, NoResolver))
}

fn certificates(pem: &[u8]) -> std::result::Result<Vec<Certificate<'static>>, Error> {
    let mut certificates = Vec::new();
    for item in parse_pem(pem) {
        if let PemItem::Certificate(certificate) = item? {
            certificates.push(certificate);
        }
    }
    Ok(certificates)
}

fn config(roots: RootCerts, proxy: Option<Proxy>) -> Config {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = TlsConfig::builder()
        .root_certs(roots)
        .unversioned_rustls_crypto_provider(provider)
        .build();
    Agent::config_builder()
        .tls_config(tls)
        .proxy(proxy)
        .http_status_as_error(false)
        .max_redirects(0)
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .build()
}

/// A timeout for each read and write. ureq's own timeouts cover whole request phases, so they would
/// abort transfers over slow links.
#[derive(Debug, Clone, Copy)]
struct StallTimeout(Duration);

impl StallTimeout {
    fn limit(self, timeout: NextTimeout) -> NextTimeout {
        NextTimeout {
            after: timeout.after.min(self.0.into()),
            ..timeout
        }
    }
}

impl<T: Transport> Connector<T> for StallTimeout {
    type Out = Connection<T>;

    fn connect(
        &self,
        _: &ConnectionDetails,
        transport: Option<T>,
    ) -> std::result::Result<Option<Self::Out>, Error> {
        Ok(transport.map(|transport| Connection(transport, *self)))
    }
}

#[derive(Debug)]
struct Connection<T>(T, StallTimeout);

impl<T: Transport> Transport for Connection<T> {
    fn buffers(&mut self) -> &mut dyn Buffers {
        self.0.buffers()
    }

    fn transmit_output(
        &mut self,
        amount: usize,
        timeout: NextTimeout,
    ) -> std::result::Result<(), Error> {
        self.0.transmit_output(amount, self.1.limit(timeout))
    }

    fn await_input(&mut self, timeout: NextTimeout) -> std::result::Result<bool, Error> {
        self.0.await_input(self.1.limit(timeout))
    }

    fn is_open(&mut self) -> bool {
        self.0.is_open()
    }

    fn is_tls(&self) -> bool {
        self.0.is_tls()
    }
}
