//! `kms`: the keys of SSE-KMS.

use command_syntax::{admin, admin_unaudited};
use console::report::{Answer, CommandError, Report, done};
use console::{Console, node};
use protocol::metadata::{KmsKey, request};
use serde_json::{Value, json};

/// The longest name of a key in bytes.
const NAME_BYTES_MAX: usize = 64;

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Create a KMS key.
    ///
    /// See docs/reference/s3.md#encryption-at-rest.
    #[command(add = admin("key kms create payroll"))]
    Create {
        /// Its name.
        #[arg(value_parser = key_name)]
        name: String,
    },
    /// Create a new version of a KMS key, for new objects.
    #[command(add = admin("key kms rotate payroll"))]
    Rotate {
        /// Its name, id or ARN.
        kms_key: String,
    },
    /// List the KMS keys with their ARNs.
    #[command(add = admin_unaudited("key kms list"))]
    List,
}

impl Command {
    pub(crate) async fn run(self, console: &Console) -> Answer {
        match self {
            Self::Create { name } => {
                let key = KmsKey {
                    id: new_id()?,
                    name,
                    ..KmsKey::default_key()
                };
                put(console, key, "Created").await
            }
            Self::Rotate { kms_key } => rotate(console, &kms_key).await,
            Self::List => {
                let region = node::node(console).await?.region;
                let rows = console.read(request::KmsKeys).await?;
                let rows = rows.iter().map(|key| to_json(key, &region)).collect();
                Ok(Report::Table(&["name", "arn", "version"], rows))
            }
        }
    }
}

fn key_name(name: &str) -> Result<String, String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_/".contains(c);
    let fits = (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.starts_with('-');
    match fits && name.chars().all(is_plain) {
        true => Ok(name.into()),
        false => Err(format!(
            "{name:?} is not a valid name: use 1 to {NAME_BYTES_MAX} letters, digits, -, _ and /, and no - at the start"
        )),
    }
}

async fn rotate(console: &Console, name: &str) -> Answer {
    let keys = console.read(request::KmsKeys).await?;
    let found = keys.into_iter().find(|key| key.has_name(name));
    let mut key = found.ok_or_else(|| {
        CommandError::Failed(format!("no KMS key {name}; see `trousseau key kms list`"))
    })?;
    key.version += 1;
    put(console, key, "Rotated").await
}

async fn put(console: &Console, key: KmsKey, event: &str) -> Answer {
    let id = key.id.clone();
    let keys = console.change(request::PutKmsKey(key)).await?;
    let key = keys.iter().find(|key| key.id == id);
    let key = key.ok_or(CommandError::Mismatch("metadata"))?;
    let region = node::node(console).await?.region;
    let sentence = format!(
        "{event} KMS key {}. New objects use version {}.\n  {}",
        key.name,
        key.version,
        key.arn(&region)
    );
    done(sentence, to_json(key, &region))
}

fn to_json(key: &KmsKey, region: &str) -> Value {
    json!({
        "name": key.name, "id": key.id, "arn": key.arn(region), "version": key.version,
        "created_ms": key.created_ms, "rotated_ms": key.rotated_ms,
    })
}

/// A random UUID (RFC 9562, version 4), like the key IDs of AWS.
fn new_id() -> Result<String, CommandError> {
    let bytes = runtime::random();
    let number = u128::from_be_bytes(bytes) & !(0xF << 76) & !(0x3 << 62) | 0x4 << 76 | 0x2 << 62;
    let digits = format!("{number:032x}");
    let (a, rest) = digits.split_at(8);
    let (b, rest) = rest.split_at(4);
    let (c, rest) = rest.split_at(4);
    let (d, e) = rest.split_at(4);
    Ok(format!("{a}-{b}-{c}-{d}-{e}"))
}
