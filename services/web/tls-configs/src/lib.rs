//! The TLS configuration of each host. Only recently used hosts are cached.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

use protocol::certificates::{
    Certificates, CertificatesAnswer, CertificatesCall, CertifiedKey as FoundKey,
};
use runtime::Link;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::crypto::ring::{Ticketer, cipher_suite};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, ProducesTickets};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ALL_VERSIONS, Error, ServerConfig};
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of hosts in each of the two generations; about 4 KiB each.
const HOSTS_MAX: usize = 2_000;
/// After this time the certificate is fetched again, to pick up a renewed one.
const CACHE_TTL: Duration = Duration::from_secs(60);
/// The cache TTL for an unknown host, or one whose certificate is still pending.
const PROVISIONAL_TTL: Duration = Duration::from_secs(2);

/// The ALPN protocol that a CA uses for validation (RFC 8737, 6.2).
pub const ACME_PROTOCOL: &[u8] = b"acme-tls/1";
/// The ALPN protocol of HTTP/2.
pub const HTTP_2: &[u8] = b"h2";
const HTTP_1_1: &[u8] = b"http/1.1";
const HTTP_3: &[u8] = b"h3";

/// Why a client connects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// To use a service, with HTTP/1.1.
    Service,
    /// To visit a site, with HTTP/2 if the client supports it.
    Site,
    /// To visit a site over QUIC.
    Http3,
    /// To use a port of an installed server, with a protocol that this service does not know.
    ServerPort,
    /// A CA is validating a challenge.
    Challenge,
}

impl Purpose {
    /// The protocols that the server accepts, preferred first.
    fn protocols(self) -> &'static [&'static [u8]] {
        match self {
            Self::Service => &[HTTP_1_1],
            Self::Site => &[HTTP_2, HTTP_1_1],
            Self::Http3 => &[HTTP_3],
            // No ALPN, because otherwise a client that offers only its own protocol, such as
            // `imap`, would be refused.
            Self::ServerPort => &[],
            Self::Challenge => &[ACME_PROTOCOL],
        }
    }
}

/// The configurations by host.
pub struct Configs {
    certificates: Rc<Link<Certificates>>,
    provider: Arc<CryptoProvider>,
    /// Lets clients resume their sessions, with any certificate. `None` if the kernel's RNG is
    /// unavailable; clients then do full handshakes.
    tickets: Option<Arc<dyn ProducesTickets>>,
    recent: RefCell<Generations>,
}

/// `None` for a host that is not served.
pub type HostConfig = Option<Arc<ServerConfig>>;

/// A cache with two generations of hosts. A host moves to the current generation when it is used.
/// When the current generation is full, it replaces the previous one. This bounds memory and keeps
/// the hosts in use.
#[derive(Default)]
struct Generations {
    current: HashMap<String, (Instant, HostConfig)>,
    previous: HashMap<String, (Instant, HostConfig)>,
}

impl Generations {
    /// The cached configuration of a host, and whether it is still fresh.
    fn get(&mut self, host: &str) -> Option<(HostConfig, bool)> {
        if !self.current.contains_key(host) {
            let (host, found) = self.previous.remove_entry(host)?;
            self.insert(host, found);
        }
        let (until, found) = self.current.get(host)?;
        Some((found.clone(), *until > Instant::now()))
    }

    fn insert(&mut self, host: String, found: (Instant, HostConfig)) {
        if self.current.len() >= HOSTS_MAX {
            self.previous = std::mem::take(&mut self.current);
        }
        self.current.insert(host, found);
    }
}

impl Configs {
    /// An empty cache, which asks `certificates` for each new host.
    pub fn new(certificates: Rc<Link<Certificates>>) -> Self {
        let provider = CryptoProvider {
            // AES-128 first: every client supports it, CPUs have instructions for it, and the
            // kernel supports it.
            cipher_suites: vec![
                cipher_suite::TLS13_AES_128_GCM_SHA256,
                cipher_suite::TLS13_AES_256_GCM_SHA384,
                cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
                cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
                cipher_suite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
                cipher_suite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
                cipher_suite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
                cipher_suite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
                cipher_suite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
            ],
            ..tls_records::crypto_provider()
        };
        Self {
            certificates,
            provider: Arc::new(provider),
            tickets: Ticketer::new().ok(),
            recent: RefCell::default(),
        }
    }

    /// The configuration for a host. The error says why it is currently unavailable.
    pub async fn find(&self, host: &str, purpose: Purpose) -> Result<HostConfig, String> {
        let found = match purpose {
            Purpose::Challenge => {
                let call = CertificatesCall::FindChallenge { host: host.into() };
                self.fetch_config(call).await?.0
            }
            _ => self.find_for_service(host).await?,
        };
        Ok(found.map(|config| {
            let mut config = ServerConfig::clone(&config);
            config.alpn_protocols = purpose.protocols().iter().map(|one| one.to_vec()).collect();
            if let Some(tickets) = self
                .tickets
                .as_ref()
                .filter(|_| purpose != Purpose::Challenge)
            {
                config.ticketer = tickets.clone();
            }
            Arc::new(config)
        }))
    }

    async fn find_for_service(&self, host: &str) -> Result<HostConfig, String> {
        let cached = self.recent.borrow_mut().get(host);
        if let Some((found, true)) = cached {
            return Ok(found);
        }
        let call = CertificatesCall::Find { host: host.into() };
        let (found, ttl) = match (self.fetch_config(call).await, cached) {
            (Ok(answer), _) => answer,
            // Fall back to the stale certificate, for example during a leader election.
            (Err(_), Some((found, _))) => (found, PROVISIONAL_TTL),
            (Err(why), None) => return Err(why),
        };
        let entry = (Instant::now() + ttl, found.clone());
        self.recent.borrow_mut().insert(host.to_owned(), entry);
        Ok(found)
    }

    /// The reply from `certificates`, and how long it is valid.
    async fn fetch_config(&self, call: CertificatesCall) -> Result<(HostConfig, Duration), String> {
        let answered = self.certificates.repeat(&call).await;
        let (found, ttl) = match answered.map_err(|error| error.to_string())?.0? {
            CertificatesAnswer::Certificate(found) => (found, CACHE_TTL),
            CertificatesAnswer::Provisional(found) => (found, PROVISIONAL_TTL),
            CertificatesAnswer::Absent | CertificatesAnswer::Text(_) => {
                return Ok((None, PROVISIONAL_TTL));
            }
        };
        let config = self.config(found).map_err(|error| {
            runtime::warn!("{call:?}: unusable certificate: {error}");
            error.to_string()
        })?;
        Ok((Some(config), ttl))
    }

    fn config(&self, found: FoundKey) -> Result<Arc<ServerConfig>, Error> {
        let key = PrivateKeyDer::try_from(found.key);
        let key = key.map_err(|error| Error::General(error.into()))?;
        let chain = found.chain.into_iter().map(CertificateDer::from).collect();
        let certified = CertifiedKey::new(chain, any_supported_type(&key)?);
        let mut config = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(ALL_VERSIONS)?
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.ignore_client_order = true;
        config.enable_secret_extraction = true;
        Ok(Arc::new(config))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded_and_hosts_in_use_stay() {
        let mut recent = Generations::default();
        let later = Instant::now() + CACHE_TTL;
        recent.insert("in use".into(), (later, None));
        for number in 0..10 * HOSTS_MAX {
            recent.insert(number.to_string(), (later, None));
            assert_eq!(
                recent.get("in use").map(|(_, is_fresh)| is_fresh),
                Some(true)
            );
            assert!(recent.current.len() + recent.previous.len() <= 2 * HOSTS_MAX);
        }
        assert!(recent.get("0").is_none());
        recent.insert("late".into(), (Instant::now(), None));
        assert!(
            matches!(recent.get("late"), Some((_, false))),
            "an expired entry is stale"
        );
    }
}
