//! The HTTP client: trusted CAs, proxy and timeouts.

use crate::{Result, with_context};
use dialled_http::Sockets;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};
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
    let sockets = Sockets {
        connect: Arc::new(|to| host_network::connect(to).map(OwnedFd::from)),
        stall_timeout,
    };
    Ok(agent(
        sockets,
        roots,
        Proxy::try_from_env().filter(|_| !is_direct),
    ))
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
    Ok(agent(sockets, roots.into(), None))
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

fn agent(sockets: Sockets, roots: RootCerts, proxy: Option<Proxy>) -> Agent {
    let provider = Arc::new(tls_records::crypto_provider());
    let tls = TlsConfig::builder()
        .root_certs(roots)
        .unversioned_rustls_crypto_provider(provider)
        .build();
    let config = Agent::config_builder()
        .tls_config(tls)
        .proxy(proxy)
        .http_status_as_error(false)
        .max_redirects(0)
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .build();
    sockets.into_agent(config)
}
