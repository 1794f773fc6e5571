//! Outbound TLS. Server certificates are verified against the configured host name.

use crate::connection::OutsideStream;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CertificateError, ClientConfig, Error, RootCertStore};
use std::sync::Arc;
use tokio_rustls::TlsConnector;

/// Creates TLS connections. Cheap to clone.
#[derive(Clone)]
pub struct Tls(TlsConnector);

impl Tls {
    /// Trusts the certificate authorities that Mozilla trusts, and those in `authorities` (PEM).
    ///
    /// # Errors
    /// None in practice: the TLS versions and cipher suites are compatible.
    pub fn new(authorities: &str) -> Result<Self, Error> {
        let mut roots = RootCertStore {
            roots: webpki_roots::TLS_SERVER_ROOTS.into(),
        };
        for (at, authority) in CertificateDer::pem_slice_iter(authorities.as_bytes()).enumerate() {
            let added = authority
                .map_err(|error| error.to_string())
                .and_then(|authority| roots.add(authority).map_err(|error| error.to_string()));
            if let Err(why) = added {
                runtime::error!("authorities: skipped certificate {}: {why}", at + 1);
            }
        }
        let provider = Arc::new(tls_records::crypto_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self(TlsConnector::from(Arc::new(config))))
    }

    /// Performs the handshake.
    ///
    /// # Errors
    /// A message for the log.
    pub async fn connect(
        &self,
        server: &ServerName<'static>,
        stream: OutsideStream,
    ) -> Result<OutsideStream, String> {
        let connected = self.0.connect(server.clone(), stream).await;
        connected.map(Into::into).map_err(|error| {
            let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
            match inner {
                Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                    "its certificate is from an unknown CA; add a private CA to `authorities` in node.toml".into()
                }
                Some(Error::InvalidCertificate(
                    CertificateError::ExpiredContext { .. } | CertificateError::NotValidYetContext { .. },
                )) => {
                    let now = httpdate::fmt_http_date(std::time::SystemTime::now());
                    format!("its certificate is not valid at the time of this node's clock, {now}")
                }
                Some(Error::InvalidCertificate(why)) => {
                    format!("its certificate is invalid: {why}")
                }
                _ => format!("TLS handshake failed: {}", protocol::text::os_error(&error)),
            }
        })
    }
}
