//! The HTTP client: trusted CAs, proxy and timeouts.

use crate::access::CaFile;
use crate::{Error, Settings};
use dialled_http::Sockets;
use std::sync::Arc;
use std::time::Duration;
use ureq::Agent;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);

/// A client that follows no redirects, and returns responses of any status.
pub(crate) fn new(settings: &Settings) -> Result<Agent, Error> {
    let roots = match &settings.ca_file {
        None if settings.authorities.is_empty() => RootCerts::WebPki,
        None => {
            let private = parse_certificates(settings.authorities.as_bytes());
            let private = private.map_err(|why| Error::CaFile(why.to_string()))?;
            let public = webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter();
            public
                .map(|one| Certificate::from_der(one))
                .chain(private)
                .into()
        }
        Some(CaFile { path, content }) => {
            let invalid = |why: String| Error::CaFile(format!("{path}: {why}"));
            let roots = parse_certificates(&content.clone().map_err(invalid)?);
            roots.map_err(|why| invalid(why.to_string()))?.into()
        }
    };
    let tls = TlsConfig::builder()
        .root_certs(roots)
        .unversioned_rustls_crypto_provider(Arc::new(tls_records::crypto_provider()))
        .build();
    let config = Agent::config_builder()
        .tls_config(tls)
        .proxy(settings.proxy.clone())
        .user_agent(concat!("trousseau/", env!("CARGO_PKG_VERSION")))
        .http_status_as_error(false)
        .max_redirects(0)
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .build();
    let sockets = Sockets {
        connect: settings.connect.clone(),
        stall_timeout: settings.stall_timeout,
    };
    Ok(sockets.into_agent(config))
}

fn parse_certificates(pem: &[u8]) -> Result<Vec<Certificate<'static>>, Box<dyn std::error::Error>> {
    let mut certificates = Vec::new();
    for item in parse_pem(pem) {
        if let PemItem::Certificate(certificate) = item? {
            certificates.push(certificate);
        }
    }
    match certificates.is_empty() {
        true => Err("it has no certificate in PEM format".into()),
        false => Ok(certificates),
    }
}
