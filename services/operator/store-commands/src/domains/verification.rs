//! `domain verify`: checks the proof, attaches the domain, and orders its certificate.

use super::claims::{Claim, PROOF_PREFIX};
use super::listing::{self, CertificateState, Row};
use super::name::{proof_parent, proof_record};
use super::{attach, check_available, check_room, detach, fail, holder_of, managed_site};
use crate::{buckets, certificates, publish};
use console::report::{Answer, CommandError, done, duration_up};
use console::{Caller, Console};
use protocol::bucket_settings::SettingKind;
use protocol::message;
use protocol::message::Message;
use protocol::metadata::Bucket;
use protocol::resolver::{DomainProofs, FindProofs};
use protocol::wire::Conversation;
use runtime::{Rate, RateLimit};
use serde_json::json;
use std::cell::RefCell;
use std::thread::LocalKey;

/// A rate that applies to each user.
struct Limit {
    rate: Rate,
    uses: RefCell<RateLimit>,
}

impl Limit {
    fn new(rate: Rate) -> Self {
        let uses = RefCell::default();
        Self { rate, uses }
    }

    fn admit(&self, user: &str) -> Result<(), u64> {
        let now_ms = runtime::since_boot_ms();
        self.uses.borrow_mut().admit(user.into(), self.rate, now_ms)
    }

    fn end_ms(&self) -> u64 {
        self.uses.borrow().end_ms()
    }
}

thread_local! {
    /// The DNS lookups of one user.
    static LOOKUPS: Limit = Limit::new(Rate::per_period(10, 60_000));
    /// The certificate orders that one user causes. The CA limits the orders of the whole cluster.
    static ORDERS: Limit = Limit::new(Rate::per_period(20, 86_400_000));
}

/// When the limits on users' domains have nothing left to remember, in milliseconds since boot.
pub fn rate_limits_end_ms() -> u64 {
    LOOKUPS.with(Limit::end_ms).max(ORDERS.with(Limit::end_ms))
}

/// Counts one use by a user without a role.
fn admit(caller: &Caller, limit: &'static LocalKey<Limit>, what: &str) -> Result<(), CommandError> {
    let Some(user) = caller.confined_user()? else {
        return Ok(());
    };
    limit.with(|limit| limit.admit(user)).or_else(|wait_ms| {
        let wait = duration_up(wait_ms);
        fail(format!("too many {what}; try again in {wait}"))
    })
}

pub(super) async fn verify(console: &Console, caller: &Caller, domain: &str) -> Answer {
    check_available(console, domain).await?;
    let holder = holder_of(console, domain).await?;
    let is_attached = |claim: &Claim| holder.as_ref().is_some_and(|one| one.name == claim.site);
    let mut claims = Vec::new();
    for claim in Claim::visible(console, caller, |claim| claim.domain == domain).await? {
        if is_attached(&claim) || !claim.is_orphaned(console).await? {
            claims.push(claim);
        }
    }
    let claim = match claims.as_slice() {
        [] => {
            return fail(format!(
                "no domain {domain}; add it with `trousseau site domain add {domain} --site BUCKET`"
            ));
        }
        [claim] if is_attached(claim) => claim,
        _ => {
            // An operator sees the claims of all users. A proved one that is not attached wins.
            let proved = proved(console, caller, domain, &claims).await?;
            let newcomer = proved.iter().find(|claim| !is_attached(claim));
            *newcomer
                .or(proved.first())
                .ok_or(CommandError::Mismatch("resolver"))?
        }
    };
    let site = managed_site(console, caller, &claim.site).await?;
    let is_new = !is_attached(claim);
    if is_new {
        admit(caller, &ORDERS, "new domains today")?;
        take(console, claim, &site, holder.as_ref()).await?;
    }
    let certificate = request_certificate(console, caller, domain, is_new).await?;
    let row = Row::read(console, claim, &listing::targets(console).await).await?;
    let sentence = format!(
        "{domain} is verified, and attached to site {}. {certificate}",
        site.name
    );
    done(sentence, json!(row))
}

/// The claims whose proofs are in DNS: at least one.
async fn proved<'a>(
    console: &Console,
    caller: &Caller,
    domain: &str,
    claims: &'a [Claim],
) -> Result<Vec<&'a Claim>, CommandError> {
    admit(caller, &LOOKUPS, "checks")?;
    let call = FindProofs {
        domain: proof_parent(domain).into(),
    };
    let texts = console.call::<DomainProofs>("resolver", DomainProofs::NAME, &call);
    let texts = texts.await?.or_else(|why| {
        fail(format!(
            "cannot look up the proof: {why}. Check the domain's name servers, and try again"
        ))
    })?;
    // The forms of some providers keep pasted quotes and spaces.
    let texts = Vec::from_iter(texts.iter().map(|text| text.trim_matches([' ', '"'])));
    let is_published = |claim: &&Claim| {
        texts
            .iter()
            .any(|text| text.eq_ignore_ascii_case(&claim.proof))
    };
    let proved = Vec::from_iter(claims.iter().filter(is_published));
    if !proved.is_empty() {
        return Ok(proved);
    }
    let record = proof_record(domain);
    let problem = match texts.iter().any(|text| text.starts_with(PROOF_PREFIX)) {
        _ if texts.is_empty() => message!(
            "proof-missing",
            "{record} has no TXT record yet. Create one with",
            record
        ),
        true => message!(
            "proof-differs",
            "the TXT record of {record} holds another proof. Change it to",
            record
        ),
        false => message!(
            "proof-malformed",
            "the TXT record of {record} is not a proof. Change it to",
            record
        ),
    };
    let expected = Message::any_of(claims.iter().map(|claim| &claim.proof));
    Err(CommandError::Coded(message!(
        "proof-expected",
        "{problem} the value {expected}. Name servers can take an hour to see a change",
        problem,
        expected
    )))
}

/// Attaches a proved domain, and takes it from its previous owner.
async fn take(
    console: &Console,
    claim: &Claim,
    site: &Bucket,
    holder: Option<&Bucket>,
) -> Result<(), CommandError> {
    let domain = &claim.domain;
    check_room(site)?;
    if let Some(holder) = holder {
        let is_previous = |other: &Claim| other.domain == *domain && other.site == holder.name;
        let previous = Claim::all(console, is_previous).await?;
        // S3 clients may rely on a name that the operator has given to a bucket.
        if holder.name == *domain || (previous.is_empty() && holder.owning_user().is_none()) {
            return fail(format!(
                "the proof is correct, but the operator uses {domain} as the name of another bucket. Ask them to remove it"
            ));
        }
        detach(console, domain, holder).await?;
        // Otherwise the previous owner could take the domain back while their record exists.
        for other in previous {
            other.delete(console).await?;
        }
    }
    attach(console, domain, site).await
}

/// Orders the certificate of an attached domain if it needs one. Returns a sentence about it.
async fn request_certificate(
    console: &Console,
    caller: &Caller,
    domain: &str,
    is_new: bool,
) -> Result<String, CommandError> {
    let (site, kinds) = buckets::find(console, domain).await?;
    if !kinds.has(SettingKind::Website) && !kinds.has(SettingKind::Functions) {
        return Ok(format!(
            "The bucket is not a web site yet: run `trousseau bucket website {} --public`, and verify again.",
            site.name
        ));
    }
    let ordering =
        "Its certificate is being ordered; `trousseau site domain list` shows the result.";
    Ok(match listing::certificate(console, domain).await?.state {
        CertificateState::Valid => "Its certificate is valid.".into(),
        _ if !publish::address().is_some_and(|address| address.has_authority) => {
            "This node orders no certificates; its operator can add one.".into()
        }
        CertificateState::Ordering => ordering.into(),
        CertificateState::None | CertificateState::Failed => {
            if !is_new {
                admit(caller, &ORDERS, "certificate orders today")?;
            }
            match certificates::order(console, domain).await {
                Ok(_) => ordering.into(),
                Err(error) => format!("Its certificate is not ordered: {error}."),
            }
        }
    })
}
