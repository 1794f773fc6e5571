//! Reads and writes bucket configuration documents.

use console::report::CommandError;
use console::{Console, ReadOnlyConsole};
use protocol::bucket_settings::{SettingKind, SettingKinds};
use protocol::metadata::{Bucket, request};

pub(crate) async fn get(
    console: &ReadOnlyConsole,
    bucket: &Bucket,
    kinds: SettingKinds,
    kind: SettingKind,
) -> Result<Option<Vec<u8>>, CommandError> {
    if !kinds.has(kind) {
        return Ok(None);
    }
    let bucket = bucket.id;
    console
        .read(request::GetBucketSetting { bucket, kind })
        .await
}

pub(super) async fn set(
    console: &Console,
    bucket: &Bucket,
    kind: SettingKind,
    document: Option<String>,
) -> Result<(), CommandError> {
    let change = request::SetBucketSetting {
        name: bucket.name.clone(),
        bucket: bucket.id,
        kind,
        document: document.map(String::into_bytes),
    };
    super::change(console, &bucket.name, change).await
}
