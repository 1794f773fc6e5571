//! The S3 endpoint of the operator's own node, with a temporary access key for one command.

use crate::running_node::{allow, field, query};
use s3_client::Bucket;
use serde_json::Value;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// The name of a lock file in the data directory is this prefix and a temporary access key.
const LOCK_PREFIX: &str = "command-key-";

/// The key is deleted when this value is dropped.
pub struct LocalS3<'a> {
    data: &'a Path,
    status: Value,
    key: Value,
    /// See [`lock_key`].
    _lock: Option<File>,
}

impl<'a> LocalS3<'a> {
    /// Creates the key on the node that runs in `data`.
    pub fn open(data: &'a Path) -> Result<Self, String> {
        let status = query(data, &["status"])?;
        let name = format!("command-{}-{}", runtime::unix_ms(), std::process::id());
        delete_abandoned_keys(data);
        let key = query(data, &["key", "create", &name])?;
        let _lock = lock_key(data, field(&key, "access_key")).ok();
        Ok(Self {
            data,
            status,
            key,
            _lock,
        })
    }

    /// Like [`LocalS3::bucket`], but fails if a user owns the bucket.
    pub fn private_bucket(&self, path: &str, may_create: bool) -> Result<Bucket, String> {
        let name = path.split('/').next().unwrap_or(path);
        let info = match query(self.data, &["bucket", "info", name]) {
            Err(_) if may_create => query(self.data, &["bucket", "create", name]),
            found => found,
        };
        match field(&info?, "owner") {
            "" => self.bucket(path),
            _ => Err(format!(
                "the bucket {name} belongs to a user, who could read and change its content: delete it first"
            )),
        }
    }

    /// Opens `BUCKET[/PREFIX]` with full access.
    pub fn bucket(&self, path: &str) -> Result<Bucket, String> {
        let key = field(&self.key, "access_key");
        let bucket = path.split('/').next().unwrap_or(path);
        allow(self.data, key, bucket, &["--read", "--write", "--owner"])?;
        let endpoint = endpoint(&self.status);
        Ok(Bucket::with(path, |name| match name {
            "AWS_ENDPOINT_URL" => Some(endpoint.clone()),
            "NO_PROXY" => Some("*".into()),
            "AWS_REGION" => Some(field(&self.status, "region").into()),
            "AWS_ACCESS_KEY_ID" => Some(key.into()),
            "AWS_SECRET_ACCESS_KEY" => Some(field(&self.key, "secret_key").into()),
            _ => None,
        })?)
    }
}

/// The URL that a local command uses to reach the S3 endpoint that `status` reports.
pub fn endpoint(status: &Value) -> String {
    let endpoint = field(status, "s3").replace("//0.0.0.0:", "//127.0.0.1:");
    endpoint.replace("//[::]:", "//127.0.0.1:")
}

impl Drop for LocalS3<'_> {
    fn drop(&mut self) {
        delete_key(self.data, field(&self.key, "access_key"));
    }
}

fn lock_path(data: &Path, key: &str) -> PathBuf {
    data.join(format!("{LOCK_PREFIX}{key}"))
}

/// Records that this process uses `key`. The file appears only once it is locked.
fn lock_key(data: &Path, key: &str) -> std::io::Result<File> {
    let temporary = data.join(format!("new-{LOCK_PREFIX}{key}"));
    let file = File::create(&temporary)?;
    file.lock()?;
    fs::rename(temporary, lock_path(data, key))?;
    Ok(file)
}

/// Deletes the keys of commands that were interrupted.
fn delete_abandoned_keys(data: &Path) {
    for entry in fs::read_dir(data).into_iter().flatten().flatten() {
        if let Some(key) = entry
            .file_name()
            .to_string_lossy()
            .strip_prefix(LOCK_PREFIX)
            && File::open(entry.path()).is_ok_and(|file| file.try_lock().is_ok())
        {
            delete_key(data, key);
        }
    }
}

/// If this fails, the key remains, but nobody knows its secret.
fn delete_key(data: &Path, key: &str) {
    let _ = query(data, &["key", "delete", key]);
    let _ = fs::remove_file(lock_path(data, key));
}
