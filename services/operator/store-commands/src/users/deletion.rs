//! `user delete`: deletes a user, so that a new user of the same name inherits nothing. The user's
//! row goes last, so an interrupted command can be repeated.

use super::{change, find, sessions_and_keys};
use crate::access_keys::authorize;
use crate::vault;
use console::Console;
use console::report::{Answer, CommandError, done};
use protocol::bucket_settings::SettingKind;
use protocol::metadata::identity::FIRST_USER_PREFIX;
use protocol::metadata::scope::members::{GRANTS_PREFIX, NAME_PREFIX};
use protocol::metadata::{PolicyHolder, User, request};
use protocol::text::count;
use s3_wire::policy::rename_users;
use serde_json::json;

pub(super) async fn delete(console: &Console, name: &str) -> Answer {
    let user = find(console, name).await?;
    if !user.buckets.is_empty() {
        let names = Vec::from_iter(user.buckets.iter().map(|(name, _)| name.as_str()));
        return Err(CommandError::Failed(format!(
            "user {name} owns {}: {}. Delete them, or transfer them with `trousseau bucket owner BUCKET USER`. `trousseau user suspend {name}` ends the user's access and keeps the buckets",
            count(names.len(), "bucket"),
            names.join(", ")
        )));
    }
    let (sessions, keys) = sessions_and_keys(console, name).await?;
    // The user must not act once the policies' `Deny` statements no longer apply to them.
    let suspend = request::SuspendUser {
        user: name.into(),
        suspended: true,
    };
    change(console, name, suspend).await?;
    record_first_user(console, &user).await?;
    retire_member(console, &user).await?;
    let policies = qualify_in_policies(console, &user).await?;
    super::links::delete_records(console, &user, |_| true).await?;
    crate::domains::delete_claims_of(console, name).await?;
    change(console, name, request::DeleteUser { user: name.into() }).await?;
    let mut sentence = format!(
        "Deleted user {name} with their login, {}, {} and {}.",
        count(sessions.len(), "session"),
        count(keys.len(), "key"),
        count(user.groups.len(), "group membership")
    );
    sentence += &match policies.as_deref() {
        Some([]) => String::new(),
        Some(buckets) => format!(
            "\nThe policies of these buckets now name the user {}, and do not apply to a new user {name}: {}.",
            user.qualified_name(),
            buckets.join(", ")
        ),
        None => format!("\nPolicies that name {name} would apply to a new user of this name."),
    };
    let fields = json!({
        "deleted": name, "sessions": sessions.len(), "keys": keys.len(), "groups": user.groups,
        "id": user.id(), "policies": policies,
    });
    done(sentence, fields)
}

/// Removes the profile and the tokens of applications. The email address stays reserved.
async fn retire_member(console: &Console, user: &User) -> Result<(), CommandError> {
    let id = user.id();
    for entry in [members::profile::entry(&id), format!("{GRANTS_PREFIX}{id}")] {
        members::vault::delete(console, &entry).await?;
    }
    Ok(())
}

/// Records that the plain name means this user, unless it means an earlier one. Applications and
/// ACLs each have a record, because they mean different users after a restore beside a namesake.
async fn record_first_user(console: &Console, user: &User) -> Result<(), CommandError> {
    let entry = format!("{NAME_PREFIX}{}", user.name);
    if let (None, revision) = members::vault::read::<String>(console, &entry).await? {
        members::vault::write(console, &entry, revision, &user.id()).await?;
    }
    let entry = format!("{FIRST_USER_PREFIX}{}", user.name);
    match vault::get(console, entry.clone()).await? {
        Some(_) => Ok(()),
        None => vault::put(console, entry, None, user.qualified_name().into()).await,
    }
}

/// Adds the user's ID to their name in all bucket policies, and returns those buckets. `None` on a
/// gateway while a member runs release 0.3, because it cannot search the policies.
async fn qualify_in_policies(
    console: &Console,
    user: &User,
) -> Result<Option<Vec<String>>, CommandError> {
    let qualify = |policy: &str| {
        rename_users(policy, |name| {
            (name == user.name).then(|| user.qualified_name())
        })
    };
    let (mut changed, mut after) = (Vec::new(), None);
    loop {
        let text = format!("{}\"", user.name);
        let page = console.read(request::FindPolicies { text, after }).await?;
        for (holder, policy) in page.policies {
            let name = match holder {
                PolicyHolder::Bucket(name) if qualify(&policy) != policy => name,
                _ => continue,
            };
            let current = authorize(console, None, Some(&name)).await?;
            if let Some((bucket, policy)) = current.bucket.zip(current.documents.bucket_policy) {
                let change = request::SetBucketSetting {
                    name: bucket.name,
                    bucket: bucket.id,
                    kind: SettingKind::Policy,
                    document: Some(qualify(&policy).into()),
                };
                console.change(change).await?;
                changed.push(name);
            }
        }
        after = page.next;
        if after.is_none() {
            return Ok((page.revision > 0).then_some(changed));
        }
    }
}
