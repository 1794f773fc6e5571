//! Reads and writes the documents of a bucket's settings.

use console::report::CommandError;
use console::{Console, unexpected_answer};
use protocol::metadata::{Bucket, Change, Operation, Reply};
use protocol::settings::{SettingKind, SettingKinds};

pub(super) async fn get(
    console: &Console,
    bucket: &Bucket,
    kinds: SettingKinds,
    kind: SettingKind,
) -> Result<Option<Vec<u8>>, CommandError> {
    if !kinds.has(kind) {
        return Ok(None);
    }
    let operation = Operation::GetBucketSetting {
        bucket: bucket.id,
        kind,
    };
    match console.read(operation).await? {
        Reply::Setting(document) => Ok(document),
        _ => Err(unexpected_answer("metadata")),
    }
}

pub(super) async fn set(
    console: &Console,
    bucket: &Bucket,
    kind: SettingKind,
    document: Option<String>,
) -> Result<(), CommandError> {
    let change = Change::SetBucketSetting {
        name: bucket.name.clone(),
        bucket: bucket.id,
        kind,
        document: document.map(String::into_bytes),
    };
    console.change(change).await.map(|_| ())
}
