//! Gives each name one owner. A bucket is served under its name, both as a domain and as a
//! subdomain of the cluster's domains, so its name can capture a host.
//!
//! The leader of shard 0 checks these rules before it proposes a change. Replicas do not.

use crate::changes::scan_prefix;
use crate::registry::{find_bucket, find_key};
use crate::settings::bucket_with_kinds;
use crate::{Error, Rows, rows};
use protocol::bucket_settings::SettingKind;
use protocol::functions::BUCKET_PREFIX;
use protocol::metadata::{Change, MetadataError, Operation, RESERVED_NAMES_PREFIX, UserChange};
use protocol::reserved_names::{Holder, Reservation, ReservedNames};
use std::ops::ControlFlow;

/// Subdomains that visitors, mail clients or browsers trust to be the operator's.
const OPERATOR_LABELS: [&str; 11] = [
    "admin",
    "autoconfig",
    "autodiscover",
    "console",
    "localhost",
    "login",
    "mail",
    "mta-sts",
    "openpgpkey",
    "wpad",
    "www",
];

/// The names of the buckets for replicated applications and for functions begin with these. A user
/// who created one first could damage a volume, or block the functions of another user.
const INTERNAL_PREFIXES: [&str; 2] = ["trousseau-app-", BUCKET_PREFIX];

/// The digits of a user's permanent ID in the names of their personal buckets. The console's
/// `views/bucket/names.js` has the same number.
const PERSONAL_ID_DIGITS: usize = 12;

/// Whether a name is `LABEL--DIGITS`, with the first digits of this user ID. Users can put `--` into
/// no other name, so each of them has these names alone.
fn is_personal(name: &str, user_id: &str) -> bool {
    name.split_once("--")
        .is_some_and(|(_, digits)| Some(digits) == user_id.get(..PERSONAL_ID_DIGITS))
}

/// Checks the name of a bucket that `user` creates.
pub fn check_user_bucket_name<R: Rows>(
    rows: &R,
    user: &str,
    name: &str,
) -> Result<Result<(), MetadataError>, Error> {
    let user = crate::users::find_user(rows, user)?;
    let why = if name.contains('.') {
        "The name of a user's bucket must not contain a dot, because it would be served as a \
         domain. Choose a name without dots, and then add your domain to the site."
            .into()
    } else if name.contains("--") && !user.is_some_and(|user| is_personal(name, &user.id())) {
        "The name of a user's bucket must not contain two adjacent hyphens, because they mark the \
         previews of sites and the personal buckets of other users."
            .into()
    } else if let Some(prefix) = INTERNAL_PREFIXES.iter().find(|one| name.starts_with(*one)) {
        format!("Names that begin with {prefix} are reserved. Choose another name.")
    } else if let Some(reservation) = reserved_names(rows)?.of(name).first() {
        format!("The name {}. Choose another name.", reservation.describe())
    } else if OPERATOR_LABELS.contains(&name) {
        format!("The name {name} is reserved for the cluster's own hosts. Choose another name.")
    } else {
        return Ok(Ok(()));
    };
    Ok(Err(MetadataError::NameNotAllowed(why)))
}

/// Why an operation would give a name a second owner, or remove an application's password as a side
/// effect.
pub fn conflict<R: Rows>(rows: &R, operation: &Operation) -> Result<Option<MetadataError>, Error> {
    let why = match operation {
        Operation::CreateBucket { name, owner, .. } => {
            // The operator's bucket holds the password of an application's site, and serves nothing.
            let is_operator =
                owner.is_empty() || find_key(rows, owner)?.is_some_and(|key| key.root);
            match is_operator || find_bucket(rows, name)?.is_some() {
                true => None,
                false => holder_of(rows, name)?,
            }
        }
        Operation::Change(Change::AddAlias { alias, .. }) => match endpoint_at(rows, alias)? {
            None => holder_of(rows, alias)?,
            endpoint => endpoint,
        },
        Operation::ChangeUsers(UserChange::SetBucketOwner {
            bucket,
            user: Some(_),
        }) => holder_of(rows, bucket)?,
        Operation::Change(Change::SetBucketSetting {
            name,
            kind: SettingKind::Website | SettingKind::Site | SettingKind::Functions,
            document: Some(_),
            ..
        }) => return hidden_site(rows, name),
        Operation::DeleteBucket { name } => return lost_password(rows, name, None),
        Operation::Change(Change::RemoveAlias { name, alias }) => {
            return lost_password(rows, name, Some(alias));
        }
        _ => None,
    };
    Ok(why.map(name_taken).map(MetadataError::NameNotAllowed))
}

fn name_taken(why: String) -> String {
    format!("The name {why}. Choose another name.")
}

/// Says that the system or an application has this name, if so.
fn holder_of<R: Rows>(rows: &R, name: &str) -> Result<Option<String>, Error> {
    // A disaster recovery gives these names to buckets that have lost theirs.
    let is_recovered = name
        .strip_prefix("recovered-")
        .is_some_and(|id| id.parse::<u64>().is_ok());
    let is_system = protocol::volumes::application_of(name).is_some()
        || ["trousseau-images", protocol::volumes::SERVERS_BUCKET].contains(&name);
    if is_system || is_recovered && find_bucket(rows, name)?.is_none() {
        return Ok(Some(format!(
            "{name} is among those that are reserved for the system"
        )));
    }
    Ok(application_in(&reserved_names(rows)?.of(name)))
}

fn application_in(reservations: &[Reservation<'_>]) -> Option<String> {
    let found = reservations
        .iter()
        .find(|one| one.holder.application().is_some());
    found.map(Reservation::describe)
}

fn endpoint_at<R: Rows>(rows: &R, name: &str) -> Result<Option<String>, Error> {
    let reserved = reserved_names(rows)?;
    let found = reserved
        .of(name)
        .into_iter()
        .find(|one| one.holder == Holder::Endpoint);
    Ok(found.map(|one| one.describe()))
}

/// Says what visitors would get in place of this bucket's site, if anything.
fn hidden_site<R: Rows>(rows: &R, name: &str) -> Result<Option<MetadataError>, Error> {
    let Some(bucket) = find_bucket(rows, name)? else {
        return Ok(None);
    };
    match application_in(&reserved_names(rows)?.of_bucket(&bucket)) {
        None if bucket.aliases.is_empty() => Ok(endpoint_at(rows, name)?
            .map(name_taken)
            .map(MetadataError::NameNotAllowed)),
        // Such a bucket has a valid use: it holds the password of the application.
        application => Ok(application
            .map(name_taken)
            .map(MetadataError::WrongBucketState)),
    }
}

/// Refuses to remove a bucket, or only its `alias`, while its password guards an application.
fn lost_password<R: Rows>(
    rows: &R,
    name: &str,
    alias: Option<&str>,
) -> Result<Option<MetadataError>, Error> {
    let found = bucket_with_kinds(rows, name)?;
    let Some((bucket, _)) = found.filter(|(_, kinds)| kinds.has(SettingKind::SitePassword)) else {
        return Ok(None);
    };
    let reserved = reserved_names(rows)?;
    let removed = alias.map_or_else(|| reserved.of_bucket(&bucket), |alias| reserved.of(alias));
    Ok(application_in(&removed).map(|why| {
        MetadataError::WrongBucketState(format!(
            "The name {why}, and this bucket holds its password. To open the site: trousseau site password --site {name} --none"
        ))
    }))
}

fn reserved_names<R: Rows>(rows: &R) -> Result<ReservedNames, Error> {
    let (mut entries, roster) = (Vec::new(), crate::roster(rows)?);
    scan_prefix(
        rows,
        &rows::vault_entry(RESERVED_NAMES_PREFIX),
        |_, value| {
            entries.push(rows::decode(value, "vault entry")?);
            Ok(ControlFlow::Continue(()))
        },
    )?;
    Ok(ReservedNames { entries, roster })
}
