//! The self-signed certificate of the setup page.

use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A certificate with its private key. It exists only in memory, for one boot.
#[derive(Clone, Serialize, Deserialize)]
pub struct Certificate {
    /// The certificate, in DER.
    pub der: Vec<u8>,
    key: Vec<u8>,
}

impl Certificate {
    /// Generates a certificate for `HOST.local`. It is valid at any date, because the clock is not
    /// set yet.
    pub fn generate(host: &str) -> Result<Self, rcgen::Error> {
        let name = format!("{host}.local");
        let mut params = rcgen::CertificateParams::new([name.clone()])?;
        let subject = &mut params.distinguished_name;
        subject.push(rcgen::DnType::CommonName, name);
        let key = rcgen::KeyPair::generate()?;
        Ok(Self {
            der: params.self_signed(&key)?.der().to_vec(),
            key: key.serialize_der(),
        })
    }

    pub(crate) fn server_config(&self) -> Result<ServerConfig, rustls::Error> {
        let provider = Arc::new(tls_records::crypto_provider());
        let key = PrivatePkcs8KeyDer::from(self.key.clone());
        ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_no_client_auth()
            .with_single_cert(vec![self.der.clone().into()], key.into())
    }
}
