//! Reads and sets the password or the login of a bucket's site.

use super::{change, find};
use crate::lookups;
use console::report::{Answer, CommandError, done};
use console::{Console, ReadOnlyConsole};
use protocol::bucket_settings::SettingKind::SitePassword;
use protocol::bucket_settings::SettingKinds;
use protocol::metadata::{Bucket, BucketId, request};
use protocol::site_login::SiteLogin;
use serde_json::json;
use std::collections::BTreeMap;
use stored_sites::Password;

#[derive(clap::ValueEnum, Clone, Copy)]
pub(crate) enum Kind {
    Login,
    Password,
    None,
}

/// Checks a declared login. It may have no group, like one whose groups were deleted.
pub fn check_site_login(login: &SiteLogin) -> Result<(), String> {
    let mut login = login.clone();
    if login.groups.is_empty() {
        login.groups.push("nobody".into());
    }
    login.check()
}

/// Checks a declared password, or its hash.
pub fn check_site_password(text: &str) -> Result<(), String> {
    match text.is_empty() || text.contains(char::is_control) {
        true => Err("the password must be one line of text".into()),
        false => Ok(()),
    }
}

/// `bucket set-protection`. The input is a login in JSON, a password, or the hash of one.
pub(super) async fn set(console: &Console, name: &str, kind: Kind, input: &str) -> Answer {
    let document = to_setting(kind, input).map_err(CommandError::Failed)?;
    let (bucket, _) = find(console, name).await?;
    let request = request::SetBucketSetting {
        name: bucket.name,
        bucket: bucket.id,
        kind: SitePassword,
        document,
    };
    change(console, name, request).await?;
    done(
        format!("Replaced the protection of site {name}."),
        json!({"bucket": name}),
    )
}

fn to_setting(kind: Kind, input: &str) -> Result<Option<Vec<u8>>, String> {
    Ok(match kind {
        Kind::Login => {
            let login = serde_json::from_str(input).map_err(|why| why.to_string())?;
            check_site_login(&login)?;
            Some(login.to_setting(&[])) // Metadata identifies the groups.
        }
        Kind::Password => {
            check_site_password(input)?;
            let hash = Password::parse(input.as_bytes())
                .unwrap_or_else(|| Password::new(input.as_bytes(), runtime::random()));
            Some(hash.to_text().into())
        }
        Kind::None => None,
    })
}

/// The login of a site, without the groups that were deleted.
pub(crate) async fn login(
    console: &ReadOnlyConsole,
    bucket: &Bucket,
) -> Result<Option<SiteLogin>, CommandError> {
    let (bucket, kind) = (bucket.id, SitePassword);
    let document = console
        .read(request::GetBucketSetting { bucket, kind })
        .await?;
    Ok(document.as_deref().and_then(SiteLogin::from_setting))
}

/// Like [`login`], for many sites.
pub(crate) async fn logins(
    console: &Console,
    sites: impl Iterator<Item = (BucketId, SettingKinds)>,
) -> Result<BTreeMap<BucketId, SiteLogin>, CommandError> {
    lookups::settings(console, sites, SitePassword, SiteLogin::from_setting).await
}

/// The hashes of these sites' passwords by name, except for damaged ones.
pub(crate) async fn password_hashes(
    console: &Console,
    names: Vec<String>,
) -> Result<BTreeMap<String, String>, CommandError> {
    let sites = lookups::buckets(console, names.iter(), |found| {
        Some((found.bucket?.id, found.documents.kinds))
    })
    .await?;
    let parse = |document: &[u8]| Some(Password::parse(document)?.to_text());
    let existing = sites.iter().flatten().copied();
    let mut hashes = lookups::settings(console, existing, SitePassword, parse).await?;
    let sites = names.into_iter().zip(sites);
    Ok(sites
        .filter_map(|(name, site)| Some((name, hashes.remove(&site?.0)?)))
        .collect())
}
