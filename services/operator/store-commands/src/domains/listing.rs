//! `domain list`: each domain with its DNS records, and the state of its proof and certificate.

use super::claims::Claim;
use super::name::proof_record;
use super::{holder_of, managed_site};
use crate::{buckets, certificates, publish, reach, vault};
use console::report::{Answer, CommandError, LongTable, Report};
use console::{Caller, Console};
use futures_util::future::try_join_all;
use protocol::metadata::PAGE_MAX;
use s3_wire::hosts::is_public;
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeSet, HashMap};
use stored_certificates::{StoredCertificate, entry_names};

/// Up to this many domains are looked up one by one, all at once. That covers the list of a user or
/// of a site, which must not read all buckets and certificates.
const LOOKED_UP_MAX: usize = 50;

#[derive(clap::Args)]
pub(crate) struct Options {
    /// List all domains of this site, including those that others have attached.
    #[arg(long, value_name = "BUCKET")]
    site: Option<String>,
    /// List only the domains that contain this text.
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
}

#[derive(Serialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub(super) enum Proof {
    Pending,
    Verified,
}

#[derive(Serialize, Default, Clone, Copy)]
#[serde(rename_all = "lowercase")]
pub(super) enum CertificateState {
    #[default]
    None,
    Ordering,
    Valid,
    Failed,
}

/// What a row shows of a certificate.
#[derive(Default, Clone)]
pub(super) struct CertificateStatus {
    pub(super) state: CertificateState,
    /// `None` unless it is valid.
    until_ms: Option<u64>,
    problem: Option<String>,
}

impl From<StoredCertificate> for CertificateStatus {
    fn from(stored: StoredCertificate) -> Self {
        let until_ms = Some(stored.until_ms).filter(|until_ms| *until_ms > runtime::unix_ms());
        let state = match &stored.failure {
            _ if until_ms.is_some() => CertificateState::Valid,
            Some(_) if !stored.is_renewal_forced => CertificateState::Failed,
            None if !stored.chain.is_empty() && !stored.is_renewal_forced => CertificateState::None,
            _ => CertificateState::Ordering,
        };
        Self {
            state,
            until_ms,
            problem: stored.failure.map(|failure| failure.why),
        }
    }
}

/// The certificate of a domain that is attached to a site; `None` if it is not attached to it.
type Attachment = Option<CertificateStatus>;

/// A DNS record that the owner of a domain must create.
#[derive(Serialize)]
pub(super) struct Record {
    #[serde(rename = "type")]
    kind: &'static str,
    name: String,
    value: String,
}

/// The type and the value of a record that points a domain to this cluster.
pub(super) type Target = (&'static str, String);

/// One domain, as the commands print it.
#[derive(Serialize)]
pub(super) struct Row {
    domain: String,
    site: String,
    user: Option<String>,
    url: String,
    pub(super) proof: Proof,
    certificate: CertificateState,
    certificate_until_ms: Option<u64>,
    /// Why the last order of the certificate has failed.
    problem: Option<String>,
    pub(super) records: Vec<Record>,
}

impl Row {
    pub(super) async fn read(
        console: &Console,
        claim: &Claim,
        targets: &[Target],
    ) -> Result<Self, CommandError> {
        let attachment = look_up(console, &claim.domain, &claim.site).await?;
        Ok(Self::of_claim(claim, attachment, targets))
    }

    fn of_claim(claim: &Claim, attachment: Attachment, targets: &[Target]) -> Self {
        let mut row = Self::of_domain(&claim.domain, &claim.site, attachment, targets);
        let proof = Record {
            kind: "TXT",
            name: proof_record(&claim.domain),
            value: claim.proof.clone(),
        };
        row.records.insert(0, proof);
        row.user.clone_from(&claim.user);
        row
    }

    fn of_domain(domain: &str, site: &str, attachment: Attachment, targets: &[Target]) -> Self {
        let (proof, certificate) = match attachment {
            Some(certificate) => (Proof::Verified, certificate),
            None => (Proof::Pending, CertificateStatus::default()),
        };
        let records = targets.iter().map(|(kind, value)| Record {
            kind,
            name: domain.into(),
            value: value.clone(),
        });
        Self {
            domain: domain.into(),
            site: site.into(),
            user: None,
            url: publish::https_url(domain),
            proof,
            certificate: certificate.state,
            certificate_until_ms: certificate.until_ms,
            problem: certificate.problem,
            records: records.collect(),
        }
    }
}

pub(super) async fn certificate(
    console: &Console,
    domain: &str,
) -> Result<CertificateStatus, CommandError> {
    let found = certificates::find_for_host(console, domain).await?;
    Ok(found.map(|(_, stored)| stored.into()).unwrap_or_default())
}

async fn look_up(console: &Console, domain: &str, site: &str) -> Result<Attachment, CommandError> {
    Ok(match holder_of(console, domain).await? {
        Some(holder) if holder.name == site => Some(certificate(console, domain).await?),
        _ => None,
    })
}

/// [`look_up`] for many claims: it reads all buckets and certificates, with one call for each page.
async fn scan(console: &Console, claims: &[Claim]) -> Result<Vec<Attachment>, CommandError> {
    let (mut holders, mut position) = (HashMap::new(), Some(None));
    while let Some(after) = position {
        let (page, next) = buckets::listing::page(console, None, after, PAGE_MAX).await?;
        for bucket in &page {
            let names = std::iter::once(&bucket.name).chain(&bucket.aliases);
            let domains = names.filter(|name| is_public(name));
            holders.extend(domains.map(|domain| (domain.clone(), bucket.name.clone())));
        }
        position = next.map(Some);
    }
    let mut statuses = HashMap::<String, CertificateStatus>::new();
    vault::each(console, stored_certificates::PREFIX, |entry| {
        statuses.extend(certificates::read(entry).map(|(entry, one)| (entry.name, one.into())));
    })
    .await?;
    let attachment = |claim: &Claim| {
        let found = entry_names(&claim.domain).filter_map(|name| statuses.get(&name));
        let served = found.min_by_key(|one| one.until_ms.is_none());
        let is_attached = holders.get(&claim.domain) == Some(&claim.site);
        is_attached.then(|| served.cloned().unwrap_or_default())
    };
    Ok(claims.iter().map(attachment).collect())
}

/// The host of S3, whose records follow the homes' addresses, and those addresses.
pub(super) async fn targets(console: &Console) -> Vec<Target> {
    let own = publish::address().and_then(|address| address.domains.first().cloned());
    let host = own.map(|domain| ("CNAME", format!("s3.{domain}")));
    let addresses = reach::last_addresses(console).await;
    let addresses = BTreeSet::from_iter(addresses).into_iter().map(|address| {
        let kind = if address.is_ipv4() { "A" } else { "AAAA" };
        (kind, address.to_string())
    });
    host.into_iter().chain(addresses).collect()
}

/// How to use the targets, as a line of text; empty if they need no explanation.
pub(super) fn target_advice(targets: &[Target]) -> &'static str {
    match targets {
        [] => "Also point its A and AAAA records to the public addresses of this cluster.\n",
        [("CNAME", _), _, ..] => {
            "Create the address records only if the name cannot have a CNAME record, as at the top of a domain.\n"
        }
        [("CNAME", _)] => {
            "If the name cannot have a CNAME record, as at the top of a domain, use an ALIAS record, or copy the addresses of its target.\n"
        }
        _ => "",
    }
}

pub(super) async fn list(console: &Console, caller: &Caller, options: Options) -> Answer {
    let search = crate::search::fold(&options.search.unwrap_or_default());
    let site = match &options.site {
        Some(site) => Some(managed_site(console, caller, site).await?),
        None => None,
    };
    let is_wanted = |claim: &Claim| {
        claim.domain.contains(&search) && site.as_ref().is_none_or(|site| site.name == claim.site)
    };
    let mut claims = Claim::visible(console, caller, is_wanted).await?;
    claims.sort_by(|one, other| one.domain.cmp(&other.domain));
    let attachments = if claims.len() <= LOOKED_UP_MAX {
        let of_claims = claims.iter();
        try_join_all(of_claims.map(|one| look_up(console, &one.domain, &one.site))).await?
    } else {
        scan(console, &claims).await?
    };
    let targets = targets(console).await;
    let mut table = LongTable::new(&["domain", "site", "user", "proof", "certificate", "problem"]);
    for (claim, attachment) in claims.iter().zip(attachments) {
        table.push(&json!(Row::of_claim(claim, attachment, &targets)));
    }
    if let Some(site) = &site {
        let is_listed = |name: &str| claims.iter().any(|claim| claim.domain == name);
        let names = std::iter::once(&site.name).chain(&site.aliases);
        let others = names.filter(|one| is_public(one) && one.contains(&search) && !is_listed(one));
        let found = try_join_all(others.clone().map(|name| certificate(console, name))).await?;
        for (name, certificate) in others.zip(found) {
            let row = Row::of_domain(name, &site.name, Some(certificate), &targets);
            table.push(&json!(row));
        }
    }
    Ok(Report::LongTable(table))
}
