//! `key policy`: the policy document of an access key, which limits its requests.

use crate::access_keys;
use crate::commands::file_content;
use console::report::{Answer, CommandError, done};
use console::{Console, ReadOnlyConsole};
use protocol::metadata::{AccessKey, request};
use s3_wire::policy::{Policy, PolicyOwner};
use serde_json::{Value, json};

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The access key, or its name.
    #[arg(allow_hyphen_values = true)]
    key: String,
    /// Set the policy from this JSON file. Not over ssh.
    #[arg(long, conflicts_with = "none")]
    file: Option<String>,
    /// Remove the policy.
    #[arg(long)]
    none: bool,
}

/// `key policy`. `input`: the contents of the `--file` argument.
pub(crate) async fn key_policy(console: &Console, options: Options, input: Option<&str>) -> Answer {
    let (AccessKey { access_key, .. }, _) = access_keys::find(console, &options.key).await?;
    let policy = match (options.file, options.none) {
        (None, false) => return show(console, access_key).await,
        (None, true) => None,
        (Some(_), _) => Some(file_content(input)?.to_owned()),
    };
    if let Some(text) = &policy
        && let Some(error) = policy_error(console, text).await?
    {
        return Err(CommandError::Failed(format!(
            "the policy is not valid: {error}"
        )));
    }
    let message = match policy {
        Some(_) => format!(
            "Set the policy of key {access_key}. It replaces the rights from `trousseau key allow`."
        ),
        None => format!(
            "Removed the policy of key {access_key}. Its rights (`trousseau key list`) apply again."
        ),
    };
    let fields = json!({"access_key": access_key, "policy": policy.is_some()});
    console
        .change(request::SetKeyPolicy { access_key, policy })
        .await?;
    done(message, fields)
}

/// The reason for rejecting `text` as a new key policy, if any.
pub(crate) async fn policy_error(
    console: &ReadOnlyConsole,
    text: &str,
) -> Result<Option<String>, CommandError> {
    let policy = match Policy::parse_new(text.as_bytes(), PolicyOwner::Key) {
        Ok(policy) => policy,
        Err(error) => return Ok(Some(error.message.to_string())),
    };
    // Requests through an alias are authorized with the name of the bucket.
    for (statement, name) in policy.restricted_buckets() {
        let found = access_keys::authorize(console, None, Some(name)).await?;
        if let Some(bucket) = found.bucket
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

async fn show(console: &Console, access_key: String) -> Answer {
    let none = format!("Key {access_key} has no policy; `trousseau key list` shows its rights.");
    let Some(policy) = console.read(request::GetKeyPolicy { access_key }).await? else {
        return done(none, Value::Null);
    };
    let text = String::from_utf8_lossy(&policy).into_owned();
    let fields = serde_json::from_str(&text).unwrap_or(Value::String(text.clone()));
    // Show the policy as written, but indented with spaces. A carriage return would appear as `�`.
    let shown = text.replace('\t', "    ").replace('\r', "");
    done(shown, fields)
}
