//! `bucket public`: one statement in the policy of a bucket lets everybody read its objects.

use super::find;
use super::settings::{get, set};
use console::Console;
use console::report::{Answer, CommandError, done, insert_message};
use protocol::bucket_settings::{SettingKind, SettingKinds};
use protocol::message;
use protocol::message::Message;
use protocol::metadata::Bucket;
use s3_wire::policy::{PUBLIC_READ_SID, Policy, PolicyOwner, public_read_statement};
use s3_wire::settings::PublicAccessBlock;
use serde_json::{Value, json};

/// `bucket public NAME on|off`.
pub(super) async fn switch(console: &Console, name: &str, on: bool) -> Answer {
    let (bucket, kinds) = find(console, name).await?;
    let fields = json!({"bucket": bucket.name, "public": on});
    if on {
        make_public(console, &bucket, kinds).await?;
        return done(format!("Bucket {name} is now public."), fields);
    }
    change_policy(console, &bucket, kinds, false).await?;
    if is_public(console, &bucket, kinds).await? {
        return Err(CommandError::Coded(message!(
            "bucket-still-public",
            "bucket {name} is still public because of another statement of its policy: `trousseau bucket explain {name}/KEY` names it, `aws s3api put-bucket-policy` changes it",
            name
        )));
    }
    done(
        format!("The policy of bucket {name} allows no public access."),
        fields,
    )
}

/// `bucket check-policy`: the checks of PutBucketPolicy.
pub(super) async fn check_policy(console: &Console, name: &str, text: &str) -> Answer {
    let (bucket, kinds) = find(console, name).await?;
    let policy = Policy::parse_new(text.as_bytes(), PolicyOwner::Bucket(&bucket.name));
    let is_public = policy.as_ref().is_ok_and(Policy::is_public);
    let is_blocked = access_block(console, &bucket, kinds)
        .await?
        .block_public_policy;
    let error = match policy {
        Err(error) => Some(Message::from(error.message)),
        Ok(_) if is_public && is_blocked => Some(message!(
            "public-policy-blocked",
            "The bucket has a PublicAccessBlock, which forbids public policies."
        )),
        Ok(_) => None,
    };
    let message = match (&error, is_public) {
        (Some(error), _) => format!("The policy is not valid: {error}"),
        (None, true) => "The policy is valid. It allows public access.".into(),
        (None, false) => "The policy is valid.".into(),
    };
    let mut fields = json!({"valid": error.is_none(), "public": is_public});
    insert_message(&mut fields, "error", error.as_ref());
    done(message, fields)
}

/// `bucket set-policy`.
pub(super) async fn set_policy(console: &Console, name: &str, text: Option<&str>) -> Answer {
    let (bucket, kinds) = find(console, name).await?;
    if let Some(text) = text {
        let policy = Policy::parse_new(text.as_bytes(), PolicyOwner::Bucket(&bucket.name));
        if policy
            .map_err(|error| CommandError::Failed(error.message))?
            .is_public()
        {
            check_block(console, &bucket, kinds).await?;
        }
    }
    set(console, &bucket, SettingKind::Policy, text.map(Into::into)).await?;
    done(
        format!("Replaced the policy of bucket {name}."),
        json!({"bucket": bucket.name}),
    )
}

/// Whether the bucket's policy allows any public access.
pub(super) async fn is_public(
    console: &Console,
    bucket: &Bucket,
    kinds: SettingKinds,
) -> Result<bool, CommandError> {
    let text = get(console, bucket, kinds, SettingKind::Policy).await?;
    Ok(text.is_some_and(|text| is_public_policy(&bucket.name, &text)))
}

/// Whether a stored policy allows any public access. A damaged one does not.
pub(crate) fn is_public_policy(bucket: &str, text: &[u8]) -> bool {
    Policy::parse(text, PolicyOwner::Bucket(bucket)).is_ok_and(|policy| policy.is_public())
}

pub(super) async fn policy(
    console: &Console,
    bucket: &Bucket,
    kinds: SettingKinds,
) -> Result<Option<Policy>, CommandError> {
    let text = get(console, bucket, kinds, SettingKind::Policy).await?;
    Ok(text.and_then(|text| Policy::parse(&text, PolicyOwner::Bucket(&bucket.name)).ok()))
}

/// The bucket's public access block. A damaged one restricts everything.
pub(super) async fn access_block(
    console: &Console,
    bucket: &Bucket,
    kinds: SettingKinds,
) -> Result<PublicAccessBlock, CommandError> {
    let text = get(console, bucket, kinds, SettingKind::PublicAccessBlock).await?;
    let block = text.map(|text| PublicAccessBlock::parse(&text).unwrap_or(PublicAccessBlock::ALL));
    Ok(block.unwrap_or_default())
}

/// Adds a statement to the bucket's policy that lets everybody read its objects.
pub(super) async fn make_public(
    console: &Console,
    bucket: &Bucket,
    kinds: SettingKinds,
) -> Result<(), CommandError> {
    check_block(console, bucket, kinds).await?;
    change_policy(console, bucket, kinds, true).await
}

/// Fails if the bucket must not have a public policy.
pub(super) async fn check_block(
    console: &Console,
    bucket: &Bucket,
    kinds: SettingKinds,
) -> Result<(), CommandError> {
    if let Some(application) = protocol::volumes::application_of(&bucket.name) {
        return Err(CommandError::Failed(format!(
            "bucket {} holds the volume of the application {application}, and cannot be public",
            bucket.name
        )));
    }
    if holds_secrets(console, &bucket.name).await? {
        return Err(CommandError::Failed(format!(
            "bucket {} holds programs and their secrets, and cannot be public",
            bucket.name
        )));
    }
    let block = access_block(console, bucket, kinds).await?;
    if block.block_public_policy || block.restrict_public_buckets {
        return Err(CommandError::Coded(message!(
            "public-access-blocked",
            "bucket {bucket} has a PublicAccessBlock, which forbids public policies; remove it first with `aws s3api delete-public-access-block`",
            bucket = bucket.name
        )));
    }
    Ok(())
}

/// Whether the node stores server backups or functions in this bucket.
async fn holds_secrets(console: &Console, name: &str) -> Result<bool, CommandError> {
    if let Some(source) = name.strip_prefix(protocol::functions::BUCKET_PREFIX)
        && crate::access_keys::authorize(console, None, Some(source))
            .await?
            .bucket
            .is_some()
    {
        let programs = super::functions::programs_of(console, source).await?;
        return Ok(programs.is_some_and(|programs| programs.name == name));
    }
    Ok(name == crate::server_backups::BUCKET)
}

pub(super) async fn change_policy(
    console: &Console,
    bucket: &Bucket,
    kinds: SettingKinds,
    is_public: bool,
) -> Result<(), CommandError> {
    let before = get(console, bucket, kinds, SettingKind::Policy).await?;
    let policy = with_statement(before.as_deref(), &bucket.name, is_public)?;
    set(console, bucket, SettingKind::Policy, policy).await
}

/// The policy that `bucket public NAME on` creates for a bucket that has no policy yet.
pub fn public_policy(bucket: &str) -> Option<String> {
    with_statement(None, bucket, true).ok()?
}

/// The bucket's policy with or without the public-read statement; `None` if no statement remains.
pub(super) fn with_statement(
    before: Option<&[u8]>,
    bucket: &str,
    is_public: bool,
) -> Result<Option<String>, CommandError> {
    let unreadable = || {
        CommandError::Failed(format!(
            "the policy of bucket {bucket} is damaged; replace it with `aws s3api put-bucket-policy`"
        ))
    };
    let mut policy: Value = match before {
        Some(text) => serde_json::from_slice(text).map_err(|_| unreadable())?,
        None => json!({"Version": "2012-10-17"}),
    };
    // Refuse to extend an invalid policy, because rewriting it would keep or hide the error.
    // Revoking public access skips this check, because it must always work.
    if let (Some(text), true) = (before, is_public)
        && let Err(error) = Policy::parse_new(text, PolicyOwner::Bucket(bucket))
    {
        return Err(CommandError::Failed(format!(
            "the policy of bucket {bucket} is not valid: {}. Correct it first with `aws s3api put-bucket-policy`",
            error.message
        )));
    }
    let document = policy.as_object_mut().ok_or_else(unreadable)?;
    let mut statements = match document.remove("Statement") {
        Some(Value::Array(statements)) => statements,
        Some(one) => vec![one],
        None => Vec::new(),
    };
    statements
        .retain(|statement| statement.get("Sid").and_then(Value::as_str) != Some(PUBLIC_READ_SID));
    if is_public {
        statements.push(public_read_statement(bucket));
    } else if statements.is_empty() {
        return Ok(None);
    }
    document.insert("Statement".into(), statements.into());
    let text = policy.to_string();
    Policy::parse(text.as_bytes(), PolicyOwner::Bucket(bucket))
        .map_err(|error| CommandError::Failed(error.message))?;
    Ok(Some(text))
}

#[cfg(test)]
mod tests {
    #![allow(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        reason = "a test that fails may panic"
    )]
    use super::*;

    #[test]
    fn public_statement_is_appended_idempotently() {
        let text = |answer: Result<Option<String>, CommandError>| {
            answer.map_err(|_| "refused").unwrap().unwrap()
        };
        let first = text(with_statement(None, "site", true));
        let own = r#"{"Version":"2012-10-17","Statement":{"Sid":"mine","Effect":"Deny","Principal":"*","Action":"s3:DeleteObject","Resource":"arn:aws:s3:::site/*"}}"#;
        let second = text(with_statement(Some(own.as_bytes()), "site", true));
        for again in [&first, &second] {
            assert_eq!(
                &text(with_statement(Some(again.as_bytes()), "site", true)),
                again
            );
        }
        let second: Value = serde_json::from_str(&second).unwrap();
        assert_eq!(second["Statement"][0]["Sid"], "mine");
        assert_eq!(second["Statement"][1]["Effect"], "Allow");
        assert!(with_statement(Some(b"[]"), "site", true).is_err());
    }

    #[test]
    fn invalid_policy_can_be_made_private_but_not_public() {
        let own = br#"{"Statement":{"Effect":"Deny","Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::site/"}}"#;
        assert!(with_statement(Some(own), "site", true).is_err());
        assert!(with_statement(Some(own), "site", false).is_ok());
    }
}
