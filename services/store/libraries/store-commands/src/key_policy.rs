//! `key policy`: the policy document of an access key, which limits its requests.

use crate::access_keys;
use console::report::{Answer, CommandError, Report};
use console::{Console, unexpected_answer};
use protocol::metadata::{AccessKey, Change, Operation, Reply};
use s3_wire::policy::{Policy, PolicyOwner};
use serde_json::{Value, json};

const USAGE: &str = "usage: key policy KEY | key policy KEY --file F | key policy KEY --none";

/// `key policy KEY` shows the policy, `--file F` sets it, `--none` removes it.
pub(crate) async fn key_policy(console: &Console, words: &[&str], input: Option<&str>) -> Answer {
    let [key, options @ ..] = words else {
        return Err(CommandError::Usage(USAGE.into()));
    };
    let (AccessKey { access_key, .. }, _) = access_keys::find(console, key).await?;
    match (options, input) {
        ([], None) => show(console, &access_key).await,
        (["--file", _], Some(text)) => {
            if let Some(mistake) = mistake_in(console, text).await? {
                let why = format!("the policy is not valid: {mistake}");
                return Err(CommandError::Failed(why));
            }
            set(console, &access_key, Some(text.to_owned())).await?;
            Ok(Report::Done(
                format!(
                    "{access_key} now has this policy. While it has one, its rights (`trousseau key allow`) have no effect"
                ),
                json!({"access_key": access_key, "policy": true}),
            ))
        }
        (["--none"], None) => {
            set(console, &access_key, None).await?;
            Ok(Report::Done(
                format!(
                    "{access_key} has no policy any more; its rights (`trousseau key list`) apply again"
                ),
                json!({"access_key": access_key, "policy": false}),
            ))
        }
        _ => Err(CommandError::Usage(USAGE.into())),
    }
}

/// The reason for rejecting `text` as a new key policy, if any.
pub(crate) async fn mistake_in(
    console: &Console,
    text: &str,
) -> Result<Option<String>, CommandError> {
    let policy = match Policy::parse_new(text.as_bytes(), PolicyOwner::Key) {
        Ok(policy) => policy,
        Err(error) => return Ok(Some(error.message.to_string())),
    };
    // Requests through an alias are authorized with the name of the bucket.
    for (statement, name) in policy.restricted_buckets() {
        let operation = Operation::Authorize {
            access_key: None,
            bucket: Some(name.into()),
        };
        if let Reply::Authorized {
            bucket: Some(bucket),
            ..
        } = console.read(operation).await?
            && bucket.name != name
        {
            return Ok(Some(format!(
                "Statement {statement}: {name} is an alias, which no policy matches: write {}",
                bucket.name
            )));
        }
    }
    Ok(None)
}

async fn show(console: &Console, access_key: &str) -> Answer {
    let operation = Operation::GetKeyPolicy {
        access_key: access_key.into(),
    };
    let Reply::Setting(policy) = console.read(operation).await? else {
        return Err(unexpected_answer("metadata"));
    };
    let Some(policy) = policy else {
        return Ok(Report::Done(
            format!("{access_key} has no policy; `trousseau key list` shows its rights"),
            Value::Null,
        ));
    };
    let text = String::from_utf8_lossy(&policy).into_owned();
    let facts = serde_json::from_str(&text).unwrap_or(Value::String(text.clone()));
    // As it was written, but a terminal would show other control characters as `�`.
    let shown = text.replace('\t', "    ").replace('\r', "");
    Ok(Report::Done(shown, facts))
}

async fn set(
    console: &Console,
    access_key: &str,
    policy: Option<String>,
) -> Result<(), CommandError> {
    let change = Change::SetKeyPolicy {
        access_key: access_key.into(),
        policy,
    };
    match console.change(change).await? {
        Reply::Done => Ok(()),
        _ => Err(unexpected_answer("metadata")),
    }
}
