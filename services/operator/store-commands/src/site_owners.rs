//! Conflicts between the sites of applications and those of buckets. Metadata refuses a bucket that
//! comes second. This module refuses an application that does.

pub(crate) mod console_url;
pub(crate) mod hidden;

use crate::access_keys::authorize;
use crate::{buckets, reserved_names};
use console::cluster::known_members;
use console::report::{Answer, CommandError, Report, insert};
use console::{Console, ReadOnlyConsole};
use protocol::bucket_settings::{SettingKind, SettingKinds};
use protocol::membership::MemberState;
use protocol::metadata::{Bucket, request};
use protocol::release;
use protocol::reserved_names::{Holder, ReservedNames};
use protocol::site_login::SiteLogin;
use serde_json::{Value, json};

#[derive(clap::Args)]
pub(crate) struct CheckOptions {
    site: String,
    application: String,
    /// All nodes will serve the site.
    #[arg(long)]
    replicated: bool,
}

/// `check-site`: fails unless the application may have the site. During its trial, this node lists
/// the name before the check, so no bucket can take it afterwards.
pub(crate) async fn check(console: &Console, options: CheckOptions) -> Answer {
    if let Some(own) = known_members(console).await?.first() {
        reserved_names::try_publish(console, &own.key.to_string()).await;
    }
    // A local application can be installed without a majority.
    match ReadOnlyConsole::with_last_copy(obstacle(console, &options)).await? {
        Some(why) => Err(CommandError::Failed(why)),
        None => Ok(Report::Facts(json!({"site": options.site}))),
    }
}

async fn obstacle(
    console: &Console,
    options: &CheckOptions,
) -> Result<Option<String>, CommandError> {
    let site = &options.site;
    if stored_sites::split_preview_name(site).is_some() {
        return Ok(Some(format!("{site} has the form of a site's preview")));
    }
    for reservation in reserved_names::read(console).await?.of(site) {
        let is_other = reservation
            .holder
            .application()
            .is_some_and(|one| one != options.application);
        if is_other || reservation.holder == Holder::Endpoint {
            return Ok(Some(format!(
                "{}; choose another name",
                reservation.describe()
            )));
        }
    }
    let found = authorize(console, None, Some(site)).await?;
    let (Some(bucket), kinds) = (found.bucket, found.documents.kinds) else {
        return Ok(None);
    };
    let name = &bucket.name;
    Ok(if let Some(user) = bucket.owning_user() {
        Some(format!(
            "{site} belongs to the bucket {name} of user {user}; choose another name"
        ))
    } else if name != site {
        Some(format!(
            "{site} is an alias of the bucket {name}; choose another name, or run `trousseau bucket alias remove {name} {site}`"
        ))
    } else if kinds.has(SettingKind::Functions) {
        Some(format!(
            "the bucket {name} serves functions there; choose another name, or run `trousseau function deny {name}`"
        ))
    } else if serves_visitors(console, &bucket, kinds).await? {
        Some(format!(
            "the bucket {name} is a web site; choose another name, or run `trousseau bucket website {name} --none`"
        ))
    } else if options.replicated && kinds.has(SettingKind::SitePassword) {
        member_before_0_4(console).await?.map(|old| {
            format!(
                "{old} may serve it without its password; start that node with release 0.4 first"
            )
        })
    } else {
        None
    })
}

/// The name of a member that is known to run a release before 0.4.
pub(crate) async fn member_before_0_4(console: &Console) -> Result<Option<String>, CommandError> {
    let mut members = known_members(console).await?.into_iter();
    let old = members.find(|one| {
        one.state != MemberState::Left && release::of_version(&one.version) < release::V0_4
    });
    Ok(old.map(|old| old.name))
}

/// Whether a bucket has functions, pages or redirects. `site password --create` makes a site that
/// has none.
async fn serves_visitors(
    console: &ReadOnlyConsole,
    bucket: &Bucket,
    kinds: SettingKinds,
) -> Result<bool, CommandError> {
    if kinds.has(SettingKind::Functions) {
        return Ok(true);
    }
    let website = buckets::website::to_json(console, bucket, kinds).await?;
    Ok(!website.is_null()
        && (website.get("routing_rules") != Some(&json!(0))
            || kinds.has(SettingKind::ReadThrough)
            || console
                .read(request::GetUsage { bucket: bucket.id })
                .await?
                .objects
                > 0))
}

/// Adds to a bucket's JSON the login of its site, if it has one in place of a password.
pub(crate) fn describe_login(fields: &mut Value, login: Option<SiteLogin>) {
    if let Some(login) = login {
        insert(fields, "site_password", false);
        insert(fields, "site_login", json!(login));
    }
}

/// Adds to a bucket's JSON which application has its name, and whether a node of release 0.3 may
/// serve that application without the password.
pub(crate) fn describe(
    fields: &mut Value,
    reserved: &ReservedNames,
    bucket: &Bucket,
    kinds: SettingKinds,
) {
    for reservation in reserved.of_bucket(bucket) {
        if let Some(application) = reservation.holder.application() {
            insert(fields, "application", application);
        } else if reservation.holder == Holder::Unknown && kinds.has(SettingKind::SitePassword) {
            insert(fields, "site_password_needs_upgrade", true);
        }
    }
}
