//! Handles certificate requests from the `https` service.

use crate::acme;
use crate::hosts::{Audience, Hosts};
use crate::local_authority::LocalAuthority;
use crate::orders::OrderScheduler;
use crate::vault::Vault;
use protocol::addresses::is_public_address;
use protocol::bus::Accept;
use protocol::certificates::{Certificates, CertificatesAnswer, CertificatesCall, TOKEN_BYTES_MAX};
use runtime::Serve;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use s3_wire::hosts::is_public;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use stored_certificates::{LOCAL_AUTHORITY, StoredCertificate, entry_names, to_pem};

/// Handles the calls that arrive at the door.
pub(crate) struct Service {
    pub(crate) vault: Rc<Vault>,
    pub(crate) hosts: Rc<Hosts>,
    pub(crate) local: LocalAuthority,
    /// `None` if no CA is configured.
    pub(crate) orders: Option<Rc<OrderScheduler>>,
    /// The operator's CA certificates, in PEM.
    pub(crate) authorities: String,
}

impl Serve<Certificates> for Service {
    type Session = ();

    fn connected(&self, _: Accept) {}

    async fn answer(
        &self,
        _: &(),
        call: CertificatesCall,
        _: Vec<OwnedFd>,
    ) -> (Result<CertificatesAnswer, String>, Vec<OwnedFd>) {
        let answer = match call {
            CertificatesCall::Find { host } => self.find(&host).await,
            CertificatesCall::FindChallenge { host } => {
                let found = acme::challenge_certificate(&self.vault, &host).await;
                found.map(CertificatesAnswer::Certificate)
            }
            CertificatesCall::AnswerChallenge { token } => self
                .answer_challenge(&token)
                .await
                .map(CertificatesAnswer::Text),
            CertificatesCall::Authorities { host } => self
                .authorities_of(&host)
                .await
                .map(CertificatesAnswer::Text),
        };
        (answer, Vec::new())
    }
}

impl Service {
    async fn find(&self, host: &str) -> Result<CertificatesAnswer, String> {
        for name in entry_names(host) {
            let Some(entry) = self.vault.get(&name).await? else {
                continue;
            };
            let stored = StoredCertificate::from_entry(&entry);
            let valid =
                stored.and_then(|stored| stored.certified(entry.secret, runtime::unix_ms()));
            if let Some(found) = valid {
                return Ok(CertificatesAnswer::Certificate(found));
            }
        }
        let audience = self.hosts.audience(host).await?;
        if audience == Audience::Nobody {
            return Ok(CertificatesAnswer::Absent);
        }
        if let Some(orders) = &self.orders
            && audience == Audience::Everybody
            && is_public(host)
            && let Some(ordered) = orders.order_and_wait(host).await?
        {
            return Ok(CertificatesAnswer::Certificate(ordered));
        }
        let local = self.local.certify(host).await?;
        match is_public(host) || host.parse().is_ok_and(is_public_address) {
            true => Ok(CertificatesAnswer::Provisional(local)),
            false => Ok(CertificatesAnswer::Certificate(local)),
        }
    }

    async fn authorities_of(&self, host: &str) -> Result<String, String> {
        // The operator's text can have other sections, even a private key.
        let configured = CertificateDer::pem_slice_iter(self.authorities.as_bytes());
        let mut all = String::from_iter(configured.flatten().map(|one| to_pem(&one)));
        if !is_public(host) {
            self.local.root().await?;
            let root = self.vault.get(LOCAL_AUTHORITY).await?;
            all += &to_pem(&root.ok_or("the local CA is not in the vault")?.value);
        }
        Ok(all)
    }

    /// Every node can answer, because the key authorization depends only on the token and the
    /// account.
    async fn answer_challenge(&self, token: &str) -> Result<String, String> {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        let is_token = (1..=TOKEN_BYTES_MAX).contains(&token.len()) && token.bytes().all(plain);
        match &self.orders {
            Some(orders) if is_token => {
                let thumbprint = orders.authority.thumbprint().await?;
                Ok(format!("{token}.{thumbprint}"))
            }
            _ => Err("not an ACME token".into()),
        }
    }
}
