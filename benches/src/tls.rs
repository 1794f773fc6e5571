//! TLS for the visitors of a web site: one certificate for all servers, and connections that always
//! do a full handshake.

use crate::error::Error;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use std::fs;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The files of a certificate, and a client configuration that trusts it.
#[derive(Clone)]
pub(crate) struct Certificate {
    pub(crate) chain: PathBuf,
    pub(crate) key: PathBuf,
    client: Arc<ClientConfig>,
    authority: Arc<CertifiedIssuer<'static, KeyPair>>,
}

impl Certificate {
    /// Writes a new certificate for `host` (ECDSA, P-256) to `directory`.
    pub(crate) fn create(host: &str, directory: &Path) -> Result<Self, Error> {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let authority = Arc::new(CertifiedIssuer::self_signed(params, KeyPair::generate()?)?);
        let mut roots = RootCertStore::empty();
        roots.add(authority.der().clone())?;
        let provider = Arc::new(tls_records::crypto_provider());
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        client.resumption = Resumption::disabled();
        let (chain, key) = (directory.join("chain.pem"), directory.join("key.pem"));
        let certificate = Self {
            chain,
            key,
            client: Arc::new(client),
            authority,
        };
        let [chain, key] = certificate.issue(host)?;
        fs::write(&certificate.chain, chain).map_err(Error::io("chain.pem"))?;
        fs::write(&certificate.key, key).map_err(Error::io("key.pem"))?;
        Ok(certificate)
    }

    /// Issues a certificate that the client trusts. Returns it and its key in PEM format.
    pub(crate) fn issue(&self, host: &str) -> Result<[String; 2], Error> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new([host.to_owned()])?;
        params.distinguished_name.push(DnType::CommonName, host);
        let certificate = params.signed_by(&key, &self.authority)?;
        Ok([certificate.pem(), key.serialize_pem()])
    }

    /// Wraps a connection in TLS for `host`. The handshake runs on the first read or write.
    pub(crate) fn connect(&self, host: &str, tcp: TcpStream) -> Result<Stream, Error> {
        let name = ServerName::try_from(host.to_owned());
        let name = name.map_err(|error| Error::Node(format!("{host}: {error}")))?;
        let client = ClientConnection::new(self.client.clone(), name)?;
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
