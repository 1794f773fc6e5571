//! Orders certificates from a certificate authority (ACME, RFC 8555).
//!
//! The whole cluster shares one account: its key is in the vault, and the first node to place an
//! order creates it.

use crate::AcmeSettings;
use crate::http_client::Client;
use crate::order_error::{OrderError, describe, is_bad_nonce};
use crate::vault::{Vault, new_entry};
use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeHandle, ChallengeType, Error,
    ExternalAccountKey, Identifier, NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use outside::Tls;
use protocol::certificates::CertifiedKey;
use protocol::dns_records::{PROOFS, Records, RecordsCall};
use rcgen::{CertificateParams, CustomExtension, KeyPair};
use runtime::{Bus, Link};
use rustls_pki_types::CertificateDer;
use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;
use stored_certificates::{Source, StoredCertificate};
use tokio::sync::{Mutex, OnceCell};

/// The account's vault entry is named by this prefix plus the CA's URL. The entry's value is the
/// thumbprint of the account key.
const ACCOUNT: &str = "acme/";
/// The vault entry prefix for [`Challenge::Tls`] certificates.
const CHALLENGE: &str = "challenge/";
/// Allows time for the CA to validate from several locations around the world.
const POLLING: RetryPolicy = RetryPolicy::new()
    .initial_delay(Duration::from_millis(300))
    .timeout(Duration::from_secs(90));
/// The maximum wait for a challenge record to reach all name servers. The wait grows with each
/// failed order.
const DNS_DELAY_MAX: Duration = Duration::from_secs(320);
/// The only Let's Encrypt profile that issues certificates for IP addresses.
const SHORT_LIVED: &str = "shortlived";
const NO_ACCOUNT: &str = "the cluster has no ACME account";
/// How often an order starts again at once because the CA has rejected its nonces. A CA may reject
/// any nonce (RFC 8555, 6.5), and the ACME library gives up after three.
const NONCE_RESTARTS_MAX: usize = 3;

/// How the CA validates that this cluster controls a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Challenge {
    /// HTTP-01: a token served on port 80 (RFC 8555, 8.3).
    Http,
    /// TLS-ALPN-01: a certificate served on port 443 (RFC 8737).
    Tls,
    /// DNS-01: a DNS record (RFC 8555, 8.4), validated after this delay. Wildcards require it.
    Dns(Duration),
}

impl Challenge {
    /// Describes a failed validation, including the CA's own message.
    fn validation_failure(self, detail: Option<String>) -> String {
        let proof = match self {
            Self::Http => "this cluster on port 80",
            Self::Tls => "this cluster on port 443",
            Self::Dns(_) => "the proof in the zone",
        };
        let detail = detail.map_or(String::new(), |detail| format!(": {detail}"));
        format!("the CA did not find {proof}{detail}")
    }

    /// Describes an error during the challenge.
    fn describe(self, error: Error) -> OrderError {
        match error {
            Error::Api(problem) if problem.detail.is_some() && !is_bad_nonce(&problem) => {
                self.validation_failure(problem.detail).into()
            }
            other => other.into(),
        }
    }

    fn kind(self) -> ChallengeType {
        match self {
            Self::Http => ChallengeType::Http01,
            Self::Tls => ChallengeType::TlsAlpn01,
            Self::Dns(_) => ChallengeType::Dns01,
        }
    }
}

/// The challenge certificate that proves control of a host.
pub(crate) async fn challenge_certificate(
    vault: &Vault,
    host: &str,
) -> Result<CertifiedKey, String> {
    let entry = vault.get_with_key(&format!("{CHALLENGE}{host}")).await?;
    let (certificate, key) = entry.ok_or_else(|| format!("no pending order for {host}"))?;
    let chain = vec![certificate];
    Ok(CertifiedKey { chain, key })
}

/// The CA that the operator has configured.
pub(crate) struct Authority {
    settings: AcmeSettings,
    challenges: Vec<Challenge>,
    bus: Bus,
    tls: Tls,
    vault: Rc<Vault>,
    account: OnceCell<Account>,
    names: Link<Records>,
    /// Held during a DNS-01 order, because Duck DNS has one TXT record for all names.
    dns_lock: Mutex<()>,
    /// Set when the CA refuses requests until a given time.
    pub(crate) not_before_ms: Rc<Cell<u64>>,
}

impl Authority {
    pub(crate) fn new(
        settings: AcmeSettings,
        challenges: Vec<Challenge>,
        bus: Bus,
        tls: Tls,
        vault: Rc<Vault>,
    ) -> Self {
        Self {
            settings,
            challenges,
            names: Link::in_scope(bus.clone(), "names", PROOFS),
            dns_lock: Mutex::default(),
            not_before_ms: Rc::default(),
            bus,
            tls,
            vault,
            account: OnceCell::new(),
        }
    }

    /// The thumbprint of the account's key.
    pub(crate) async fn thumbprint(&self) -> Result<String, String> {
        let entry = self.vault.get(&self.account_entry()).await?;
        let entry = entry.ok_or(NO_ACCOUNT)?;
        String::from_utf8(entry.value).map_err(|_| "the ACME account is damaged".into())
    }

    /// The URL that identifies the CA.
    pub(crate) fn directory(&self) -> &str {
        &self.settings.directory
    }

    /// Whether any node has created the cluster's account at this CA.
    pub(crate) async fn has_account(&self) -> Result<bool, String> {
        Ok(self.account.initialized() || self.vault.get(&self.account_entry()).await?.is_some())
    }

    fn account_entry(&self) -> String {
        format!("{ACCOUNT}{}", self.settings.directory)
    }

    async fn account(&self) -> Result<&Account, OrderError> {
        self.account.get_or_try_init(|| self.find_account()).await
    }

    async fn find_account(&self) -> Result<Account, OrderError> {
        let name = self.account_entry();
        let directory = &self.settings.directory;
        let contact = self.settings.email.as_deref().map(mailto);
        let contact = contact.as_deref();
        let builder = || {
            let (bus, tls) = (self.bus.clone(), self.tls.clone());
            let client = Client::new(directory, bus, tls, self.not_before_ms.clone())?;
            Ok::<_, String>(Account::builder_with_http(Box::new(client)))
        };
        if self.vault.get(&name).await?.is_none() {
            let new = NewAccount {
                contact: contact.as_slice(),
                // The operator has accepted the terms by configuring the CA
                // (docs/operations/https.md).
                terms_of_service_agreed: true,
                only_return_existing: false,
            };
            let binding = self.settings.external_account.as_ref();
            let binding = binding.map(|(id, key)| ExternalAccountKey::new(id.clone(), key));
            let created = builder()?.create(&new, directory.clone(), binding.as_ref());
            let (account, credentials) = created.await.map_err(|error| match &error {
                // `status` recognises this prefix.
                Error::Api(problem) if !is_bad_nonce(problem) => {
                    format!("cannot create the ACME account: {}", describe(error)).into()
                }
                _ => OrderError::from(error),
            })?;
            let secret = serde_json::to_vec(&credentials).map_err(|error| error.to_string())?;
            let entry = new_entry(&name, account.key_thumbprint().as_bytes(), secret);
            if self.vault.put(entry).await? {
                return Ok(account);
            }
            // Another node created an account first, so use that one.
        }
        let entry = self.vault.get_with_key(&name).await?;
        let (_, credentials) = entry.ok_or(NO_ACCOUNT)?;
        let credentials = serde_json::from_slice(&credentials);
        let credentials =
            credentials.map_err(|error| format!("the ACME account is damaged: {error}"))?;
        let account = builder()?.from_credentials(credentials).await?;
        // The account may have been created before `acme_email` was set. Orders work without a
        // contact.
        if let Some(contact) = contact
            && let Err(error) = account.update_contacts(&[contact]).await
        {
            runtime::warn!("cannot set acme_email: {}", describe(error));
        }
        Ok(account)
    }

    /// Orders a certificate for one host. `attempts` counts earlier failures and rotates through
    /// the configured challenge types. `previous` is the certificate being replaced.
    ///
    /// # Errors
    /// A message for the operator.
    pub(crate) async fn order(
        &self,
        host: &str,
        attempts: u32,
        previous: Option<&[u8]>,
    ) -> Result<(StoredCertificate, Vec<u8>), String> {
        let count = u32::try_from(self.challenges.len()).unwrap_or(1).max(1);
        let challenge = match host.starts_with("*.") {
            true => self.settings.dns_propagation_s.map(|seconds| {
                let delay = Duration::from_secs(seconds.into()) * 4_u32.pow(attempts.min(3));
                Challenge::Dns(delay.min(DNS_DELAY_MAX))
            }),
            false => self.challenges.get((attempts % count) as usize).copied(),
        };
        let challenge = challenge.ok_or("no ACME challenge type is available")?;
        let _turn = match challenge {
            Challenge::Dns(_) => Some(self.dns_lock.lock().await),
            _ => None,
        };
        let mut restarts = 0..NONCE_RESTARTS_MAX;
        loop {
            match self.order_once(host, challenge, previous).await {
                Err(error) if error.is_bad_nonce && restarts.next().is_some() => {}
                done => return done.map_err(|error| error.why),
            }
        }
    }

    async fn order_once(
        &self,
        host: &str,
        challenge: Challenge,
        previous: Option<&[u8]>,
    ) -> Result<(StoredCertificate, Vec<u8>), OrderError> {
        let mut order = self.begin(host, previous).await?;
        let done = self.prove(host, &mut order, challenge).await;
        // If the cleanup fails, the next order replaces the leftover challenge.
        match challenge {
            Challenge::Http => {}
            Challenge::Tls => self.remove_challenge(host).await,
            Challenge::Dns(_) => drop(self.set_record(host, None).await),
        }
        done?;
        let key = order.finalize().await?;
        let chain = order.poll_certificate(&POLLING).await?;
        let mut read = stored_certificates::read(&(chain + &key))?;
        let (mut certificate, key) = read.pop().ok_or("the CA sent no certificate")?;
        certificate.source = Source::Authority;
        Ok((certificate, key))
    }

    async fn begin(&self, host: &str, previous: Option<&[u8]>) -> Result<Order, OrderError> {
        let account = self.account().await?;
        let identifiers = [match host.parse() {
            Ok(address) => Identifier::Ip(address),
            Err(_) => Identifier::Dns(host.to_owned()),
        }];
        let is_short_lived = stored_certificates::is_address(host)
            && account
                .profiles()
                .any(|profile| profile.name == SHORT_LIVED);
        let new = || match is_short_lived {
            true => NewOrder::new(&identifiers).profile(SHORT_LIVED),
            false => NewOrder::new(&identifiers),
        };
        let previous = previous.map(CertificateDer::from);
        if let Some(Ok(previous)) = previous.as_ref().map(CertificateIdentifier::try_from) {
            let renewal = new().replaces(previous);
            match account.new_order(&renewal).await {
                Ok(order) => return Ok(order),
                Err(Error::Api(problem))
                    if is_overload(problem.status) || is_bad_nonce(&problem) =>
                {
                    return Err(Error::Api(problem).into());
                }
                // The certificate was already replaced (409), or is from another CA (404) or
                // another account (403), or the CA does not support renewals. A new order works in
                // all cases.
                Err(_) => {}
            }
        }
        Ok(account.new_order(&new()).await?)
    }

    /// Proves control of the host to the CA.
    async fn prove(
        &self,
        host: &str,
        order: &mut Order,
        challenge: Challenge,
    ) -> Result<(), OrderError> {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let found = authorization.challenge(challenge.kind());
            let mut found = found.ok_or("the CA does not offer this challenge type")?;
            match challenge {
                Challenge::Http => {}
                Challenge::Tls => self.publish_challenge(host, &found).await?,
                Challenge::Dns(wait) => {
                    self.set_record(host, Some(found.key_authorization().dns_value()))
                        .await?;
                    tokio::time::sleep(wait).await;
                }
            }
            let ready = found.set_ready().await;
            ready.map_err(|error| challenge.describe(error))?;
        }
        let state = order.poll_ready(&POLLING).await;
        match state.map_err(|error| challenge.describe(error))? {
            OrderStatus::Ready | OrderStatus::Valid => Ok(()),
            _ => Err(self.reason(order, challenge).await.into()),
        }
    }

    /// Why the CA's validation failed.
    async fn reason(&self, order: &mut Order, challenge: Challenge) -> String {
        let mut authorizations = order.authorizations();
        while let Some(Ok(mut authorization)) = authorizations.next().await {
            let Ok(state) = authorization.refresh().await else {
                continue;
            };
            let problems = state.challenges.iter().filter_map(|one| one.error.as_ref());
            if let Some(detail) = problems.filter_map(|one| one.detail.clone()).next() {
                return challenge.validation_failure(Some(detail));
            }
        }
        challenge.validation_failure(None)
    }

    /// Stores the challenge certificate in the vault, so that every node can present it to the CA.
    async fn publish_challenge(
        &self,
        host: &str,
        challenge: &ChallengeHandle<'_>,
    ) -> Result<(), String> {
        let failed = |error: rcgen::Error| error.to_string();
        let mut params = CertificateParams::new([host.to_owned()]).map_err(failed)?;
        let digest = challenge.key_authorization().digest();
        params.custom_extensions = vec![CustomExtension::new_acme_identifier(digest.as_ref())];
        let key = KeyPair::generate().map_err(failed)?;
        let certificate = params.self_signed(&key).map_err(failed)?;
        let name = challenge_entry(host);
        let mut entry = new_entry(&name, certificate.der(), key.serialize_der());
        entry.revision = self.vault.get(&name).await?.map_or(0, |old| old.revision);
        match self.vault.put(entry).await? {
            true => Ok(()),
            false => Err(format!("another node is ordering {host}")),
        }
    }

    async fn set_record(&self, wildcard: &str, text: Option<String>) -> Result<(), String> {
        let host = wildcard.trim_start_matches("*.").into();
        let answered = self.names.repeat(&RecordsCall::Proof { host, text }).await;
        let (answer, _) = answered.map_err(|error| format!("names: {error}"))?;
        answer.map_err(|error| error.why)
    }

    async fn remove_challenge(&self, host: &str) {
        let name = challenge_entry(host);
        if let Ok(Some(entry)) = self.vault.get(&name).await {
            let _ = self.vault.delete(name, entry.revision).await;
        }
    }

    /// When a certificate should be replaced, in milliseconds since 1970: as the CA suggests (RFC
    /// 9773), otherwise after two thirds of its lifetime. At least a tenth of the lifetime remains.
    pub(crate) async fn renew_at_ms(&self, certificate: &StoredCertificate) -> u64 {
        let valid_ms = certificate.until_ms.saturating_sub(certificate.from_ms);
        let default_ms = certificate.from_ms + valid_ms / 3 * 2;
        let suggested_ms = self.suggested_renewal_ms(certificate).await;
        let latest_ms = certificate.until_ms - valid_ms / 10;
        suggested_ms
            .unwrap_or(default_ms)
            .clamp(certificate.from_ms.min(latest_ms), latest_ms)
    }

    /// A time in the renewal window that the CA suggests. `None` if it suggests none, or cannot be
    /// asked.
    pub(crate) async fn suggested_renewal_ms(
        &self,
        certificate: &StoredCertificate,
    ) -> Option<u64> {
        let leaf = certificate.chain.first()?;
        let der = CertificateDer::from(leaf.as_slice());
        let id = CertificateIdentifier::try_from(&der).ok()?;
        let account = self.account().await.ok()?;
        let window = account.renewal_info(&id).await.ok()?.0.suggested_window;
        let ms =
            |time: time::OffsetDateTime| u64::try_from(time.unix_timestamp()).unwrap_or(0) * 1_000;
        let (start, end) = (ms(window.start), ms(window.end));
        // Deterministic jitter: it differs per certificate, but is the same on every node.
        let jitter = leaf.iter().rev().take(4);
        let jitter = jitter.fold(0, |all, byte| all << 8 | u64::from(*byte));
        Some(start + end.saturating_sub(start) * (jitter >> 16) / (1 << 16))
    }
}

/// The URL of a mail address (RFC 6068, 2).
fn mailto(address: &str) -> String {
    let encode = |letter: char| match letter {
        _ if "#%&/=?^`{|}".contains(letter) => format!("%{:02X}", u32::from(letter)),
        _ => letter.into(),
    };
    format!("mailto:{}", String::from_iter(address.chars().map(encode)))
}

/// Whether the CA's HTTP status indicates overload, in which case a second order would fail too.
fn is_overload(status: Option<u16>) -> bool {
    matches!(status, Some(429 | 500..))
}

/// The vault entry name for [`Challenge::Tls`], keyed by the SNI name that the CA sends: for an
/// address, its reverse name (RFC 8738, 6).
fn challenge_entry(host: &str) -> String {
    match host.parse() {
        Ok(IpAddr::V4(v4)) => {
            let [a, b, c, d] = v4.octets();
            format!("{CHALLENGE}{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        Ok(IpAddr::V6(v6)) => {
            let digits = format!("{:032x}", v6.to_bits());
            let labels: String = digits.chars().rev().flat_map(|one| [one, '.']).collect();
            format!("{CHALLENGE}{labels}ip6.arpa")
        }
        Err(_) => format!("{CHALLENGE}{host}"),
    }
}
