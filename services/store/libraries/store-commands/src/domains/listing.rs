//! `domain list`: each domain with its DNS records, and the state of its proof and certificate.

use super::claims::Claim;
use super::name::proof_record;
use super::{fail, holder_of, managed_site};
use crate::{certificates, publish, reach};
use console::Console;
use console::report::{Answer, CommandError, Report};
use s3_wire::hosts::is_public;
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeSet;

/// The maximum number of rows in a list.
const LISTED_MAX: usize = 1_000;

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

#[derive(Serialize, Default)]
#[serde(rename_all = "lowercase")]
pub(super) enum CertificateState {
    #[default]
    None,
    Ordering,
    Valid,
    Failed,
}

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
    pub(super) async fn of_claim(
        console: &Console,
        claim: &Claim,
        targets: &[Target],
    ) -> Result<Self, CommandError> {
        let mut row = Self::of_domain(console, &claim.domain, &claim.site, targets).await?;
        let proof = Record {
            kind: "TXT",
            name: proof_record(&claim.domain),
            value: claim.proof.clone(),
        };
        row.records.insert(0, proof);
        row.user.clone_from(&claim.user);
        Ok(row)
    }

    async fn of_domain(
        console: &Console,
        domain: &str,
        site: &str,
        targets: &[Target],
    ) -> Result<Self, CommandError> {
        let holder = holder_of(console, domain).await?;
        let (proof, (certificate, certificate_until_ms, problem)) = match holder {
            Some(one) if one.name == site => (Proof::Verified, certificate(console, domain).await?),
            _ => (Proof::Pending, Default::default()),
        };
        let records = targets.iter().map(|(kind, value)| Record {
            kind,
            name: domain.into(),
            value: value.clone(),
        });
        Ok(Self {
            domain: domain.into(),
            site: site.into(),
            user: None,
            url: publish::https_url(domain),
            proof,
            certificate,
            certificate_until_ms,
            problem,
            records: records.collect(),
        })
    }
}

/// The state of a domain's certificate, its expiry, and why its last order has failed.
pub(super) async fn certificate(
    console: &Console,
    domain: &str,
) -> Result<(CertificateState, Option<u64>, Option<String>), CommandError> {
    let Some((_, stored)) = certificates::find_for_host(console, domain).await? else {
        return Ok(Default::default());
    };
    let until_ms = Some(stored.until_ms).filter(|until_ms| *until_ms > runtime::unix_ms());
    let state = match &stored.failure {
        _ if until_ms.is_some() => CertificateState::Valid,
        Some(_) if !stored.is_renewal_forced => CertificateState::Failed,
        None if !stored.chain.is_empty() && !stored.is_renewal_forced => CertificateState::None,
        _ => CertificateState::Ordering,
    };
    Ok((state, until_ms, stored.failure.map(|failure| failure.why)))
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

pub(super) async fn list(console: &Console, options: Options) -> Answer {
    let search = options.search.unwrap_or_default().to_ascii_lowercase();
    let site = match &options.site {
        Some(site) => Some(managed_site(console, site).await?),
        None => None,
    };
    let is_wanted = |claim: &Claim| {
        claim.domain.contains(&search) && site.as_ref().is_none_or(|site| site.name == claim.site)
    };
    let mut claims = Claim::visible(console, is_wanted).await?;
    if claims.len() > LISTED_MAX {
        let count = claims.len();
        return fail(format!(
            "{count} domains are too many for one list: add --search or --site"
        ));
    }
    claims.sort_by(|one, other| one.domain.cmp(&other.domain));
    let (targets, mut rows) = (targets(console).await, Vec::new());
    for claim in &claims {
        rows.push(json!(Row::of_claim(console, claim, &targets).await?));
    }
    if let Some(site) = &site {
        let is_listed = |name: &str| claims.iter().any(|claim| claim.domain == name);
        for name in std::iter::once(&site.name).chain(&site.aliases) {
            if is_public(name) && name.contains(&search) && !is_listed(name) {
                rows.push(json!(
                    Row::of_domain(console, name, &site.name, &targets).await?
                ));
            }
        }
    }
    let columns = &["domain", "site", "user", "proof", "certificate", "problem"];
    Ok(Report::Table(columns, rows))
}
