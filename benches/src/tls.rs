//! TLS for the visitors of a web site: one certificate for all servers, and connections that always
//! do a full handshake.

use crate::error::Error;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A certificate in files, and the client that trusts it.
#[derive(Clone)]
pub(crate) struct Certificate {
    pub(crate) chain: PathBuf,
    pub(crate) key: PathBuf,
    client: Arc<ClientConfig>,
    authority: Arc<CertifiedIssuer<'static, KeyPair>>,
}

impl Certificate {
    /// Writes a new certificate for `host` (ECDSA, P-256) to `directory`.
    pub(crate) fn make(host: &str, directory: &Path) -> Result<Self, Error> {
        let failed = |error: String| Error::Node(format!("a certificate: {error}"));
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority =
            KeyPair::generate().and_then(|key| CertifiedIssuer::self_signed(params, key));
        let authority = Arc::new(authority.map_err(|error| failed(error.to_string()))?);
        let mut roots = RootCertStore::empty();
        let added = roots.add(authority.der().clone());
        added.map_err(|error| failed(error.to_string()))?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let client =
            ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let client = client.map_err(|error| failed(error.to_string()))?;
        let mut client = client.with_root_certificates(roots).with_no_client_auth();
        client.resumption = Resumption::disabled();
        let (chain, key) = (directory.join("chain.pem"), directory.join("key.pem"));
        let made = Self {
            chain,
            key,
            client: Arc::new(client),
            authority,
        };
        let [chain, key] = made.sibling(host)?;
        fs::write(&made.chain, chain).map_err(Error::io("chain.pem"))?;
        fs::write(&made.key, key).map_err(Error::io("key.pem"))?;
        Ok(made)
    }

    /// Another certificate that the client accepts, and its key, in PEM.
    pub(crate) fn sibling(&self, host: &str) -> Result<[String; 2], Error> {
        let made = KeyPair::generate().and_then(|key| {
            let mut params = CertificateParams::new([host.to_owned()])?;
            params
                .distinguished_name
                .push(rcgen::DnType::CommonName, host);
            Ok([
                params.signed_by(&key, &self.authority)?.pem(),
                key.serialize_pem(),
            ])
        });
        made.map_err(|error| Error::Node(format!("a certificate: {error}")))
    }

    /// Begins TLS with `host` on a connection. The handshake follows with the first bytes.
    pub(crate) fn connect(&self, host: &str, tcp: TcpStream) -> Result<Stream, Error> {
        let failed = |error: String| Error::Answer(format!("TLS with {host}: {error}"));
        let name = ServerName::try_from(host.to_owned());
        let name = name.map_err(|error| failed(error.to_string()))?;
        let client = ClientConnection::new(self.client.clone(), name);
        let client = client.map_err(|error| failed(error.to_string()))?;
        Ok(Stream::Tls(Box::new(StreamOwned::new(client, tcp))))
    }
}

/// A connection to a server.
pub(crate) enum Stream {
    Tcp(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(tcp) => tcp.read(buffer),
            Self::Tls(tls) => tls.read(buffer),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(tcp) => tcp.write(bytes),
            Self::Tls(tls) => tls.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Tcp(tcp) => tcp.flush(),
            Self::Tls(tls) => tls.flush(),
        }
    }
}
