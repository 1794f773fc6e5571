//! `domain`: attaches a domain to a web site after its owner has proved it by DNS.
//!
//! A [`Claim`] holds the token that the owner must publish. A verified domain is an ordinary alias
//! of the site's bucket, so nothing else records that it is attached, and an interrupted command
//! can be repeated.

mod claims;
mod listing;
mod name;
mod verification;

pub(crate) use claims::delete_claims_of;
pub use verification::rate_limits_end_ms;

use crate::access_keys::authorize;
use crate::{buckets, publish, reserved_names, site_owners};
use claims::Claim;
use command_syntax::{Audience, admin, admin_unaudited};
use console::report::{Answer, CommandError, Report, done};
use console::{Caller, Console};
use protocol::metadata::{ALIASES_MAX, Bucket, request, user_id};
use s3_wire::names::validate_bucket_name;
use serde_json::json;

/// The maximum number of domains of one user, verified or not.
const USER_DOMAINS_MAX: usize = 20;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Show the DNS records that prove a domain and point it to a site.
    ///
    /// If the domain is verified already, it moves to this site. See
    /// docs/operations/users.md#domains.
    #[command(add = admin("site domain add www.example.net --site blog").or(Audience::Users))]
    Add {
        /// The domain.
        #[arg(value_parser = name::parse)]
        domain: String,
        /// The bucket of the web site.
        #[arg(long, value_name = "BUCKET")]
        site: String,
    },
    /// Check the proof of a domain, attach it to its site, and order its certificate.
    #[command(add = admin("site domain verify www.example.net").or(Audience::Users))]
    Verify {
        /// The domain.
        #[arg(value_parser = name::parse)]
        domain: String,
    },
    /// List the domains with the state of their proofs and certificates. A user sees their own.
    #[command(add = admin_unaudited("site domain list --site blog").or(Audience::Users))]
    List(listing::Options),
    /// Stop serving a site under a domain. Adding it again needs a new proof.
    #[command(add = admin("site domain remove www.example.net").or(Audience::Users))]
    Remove {
        /// The domain.
        #[arg(value_parser = name::parse)]
        domain: String,
    },
}

impl Command {
    pub(crate) async fn run(self, console: &Console, caller: &Caller) -> Answer {
        match self {
            Self::Add { domain, site } => add(console, caller, &domain, &site).await,
            Self::Verify { domain } => verification::verify(console, caller, &domain).await,
            Self::List(options) => listing::list(console, caller, options).await,
            Self::Remove { domain } => remove(console, caller, &domain).await,
        }
    }
}

/// The domains that users have added, each with its site.
pub(crate) async fn claimed_by_users(
    console: &Console,
) -> Result<Vec<(String, String)>, CommandError> {
    let claims = Claim::all(console, |claim| claim.user.is_some()).await?;
    Ok(claims
        .into_iter()
        .map(|claim| (claim.domain, claim.site))
        .collect())
}

fn fail<T>(why: String) -> Result<T, CommandError> {
    Err(CommandError::Failed(why))
}

/// The bucket that is served under this name.
async fn holder_of(console: &Console, name: &str) -> Result<Option<Bucket>, CommandError> {
    Ok(authorize(console, None, Some(name)).await?.bucket)
}

/// Whether the caller is an operator, or has the right `owner` on the bucket.
async fn may_manage(
    console: &Console,
    caller: &Caller,
    bucket: &str,
) -> Result<bool, CommandError> {
    let Some(user) = caller.confined_user()? else {
        return Ok(true);
    };
    let found = authorize(console, Some(&user_id(user)), Some(bucket)).await?;
    Ok(found.rights.owner)
}

/// The bucket of a site that the caller may manage.
async fn managed_site(
    console: &Console,
    caller: &Caller,
    site: &str,
) -> Result<Bucket, CommandError> {
    if !may_manage(console, caller, site).await? {
        return fail(format!("you do not own a site named {site}"));
    }
    Ok(buckets::find(console, site).await?.0)
}

/// Checks that the cluster can serve the domain, and that it is not one of its own hosts.
async fn check_available(console: &Console, domain: &str) -> Result<(), CommandError> {
    // Metadata would refuse only the last step, after the owner has created the DNS records.
    if validate_bucket_name(domain).is_err()
        && let Some(old) = site_owners::member_before_0_4(console).await?
    {
        return fail(format!(
            "node {old} serves only domains that are valid bucket names, with at most 63 characters. Its operator must upgrade it to release 0.4 first"
        ));
    }
    if !publish::address().is_some_and(|address| address.is_public) {
        return fail(
            "this node is not set up for visitors from the internet. Its operator must start it \
             with --https and --domain, or set [https] in node.toml"
                .into(),
        );
    }
    match reserved_names::is_reserved(console, domain).await? {
        true => fail(format!(
            "{domain} is one of the cluster's own names, or is below one. Use a domain of your own"
        )),
        false => Ok(()),
    }
}

async fn attach(console: &Console, domain: &str, site: &Bucket) -> Result<(), CommandError> {
    let (name, alias) = (site.name.clone(), domain.into());
    buckets::change(console, &site.name, request::AddAlias { name, alias }).await
}

fn check_room(site: &Bucket) -> Result<(), CommandError> {
    match site.aliases.len() < ALIASES_MAX {
        true => Ok(()),
        false => fail(format!(
            "site {} has reached the limit of {ALIASES_MAX} domains and aliases",
            site.name
        )),
    }
}

async fn detach(console: &Console, domain: &str, site: &Bucket) -> Result<(), CommandError> {
    let (name, alias) = (site.name.clone(), domain.into());
    buckets::change(console, &site.name, request::RemoveAlias { name, alias }).await
}

async fn add(console: &Console, caller: &Caller, domain: &str, site: &str) -> Answer {
    check_available(console, domain).await?;
    if let Some(application) = reserved_names::application_at(console, site).await {
        return fail(format!(
            "{site} is the site of the application {application}. To serve it at this domain, install it with --site {domain}"
        ));
    }
    let site = managed_site(console, caller, site).await?;
    let user = caller.user().map(|user| user.name.clone());
    let own = Claim::of_user(console, user.as_deref()).await?;
    let is_full = !caller.is_operator() && own.len() >= USER_DOMAINS_MAX;
    let mut claim = match own.into_iter().find(|claim| claim.domain == domain) {
        Some(claim) => claim,
        None if is_full => {
            return fail(format!(
                "the limit is {USER_DOMAINS_MAX} domains for each user; remove one first"
            ));
        }
        None => Claim::new(console, user, domain).await?,
    };
    if claim.site != site.name {
        check_room(&site)?;
        let holder = holder_of(console, domain).await?;
        if let Some(holder) = holder.filter(|one| one.name == claim.site && one.name != domain)
            // Otherwise the right `owner` on a shared site would replace the proof.
            && (holder.owner == site.owner || caller.is_operator())
            && may_manage(console, caller, &holder.name).await?
        {
            detach(console, domain, &holder).await?;
            attach(console, domain, &site).await?;
        }
    }
    claim.assign(console, caller, &site).await?;
    let targets = listing::targets(console).await;
    let row = listing::Row::read(console, &claim, &targets).await?;
    if row.proof == listing::Proof::Verified {
        let sentence = format!("{domain} is attached to site {}.", site.name);
        return done(sentence, json!(row));
    }
    let lines = |line: String| Report::Lines(vec![line]);
    let advice = listing::target_advice(&targets);
    let records = Vec::from_iter(row.records.iter().map(|record| json!(record)));
    let page = vec![
        lines(format!("Create these DNS records for {domain}:")),
        Report::Table(&["type", "name", "value"], records),
        lines(format!(
            "{advice}Then run `trousseau site domain verify {domain}`."
        )),
    ];
    Ok(Report::Page(page, json!(row)))
}

async fn remove(console: &Console, caller: &Caller, domain: &str) -> Answer {
    let claims = Claim::visible(console, caller, |claim| claim.domain == domain).await?;
    let mut detached = None;
    if let Some(holder) = holder_of(console, domain).await?
        && holder.name != domain
    {
        if may_manage(console, caller, &holder.name).await? {
            detach(console, domain, &holder).await?;
            detached = Some(holder.name);
        } else if claims.iter().any(|claim| claim.site == holder.name) {
            return fail(format!(
                "{domain} is attached to site {}, which you no longer own. Ask its owner to remove the domain, or add it to a site of yours and verify it",
                holder.name
            ));
        }
    }
    for claim in &claims {
        claim.delete(console).await?;
    }
    let sentence = match &detached {
        Some(site) => format!("Removed {domain} from site {site}. You can delete its DNS records."),
        None if claims.is_empty() => {
            return fail(format!(
                "no domain {domain}; see `trousseau site domain list`"
            ));
        }
        None => format!("Removed {domain}, which was not attached to a site."),
    };
    done(sentence, json!({"removed": domain, "site": detached}))
}
