//! The S3 endpoint of the operator's own node. Requests are signed with the root key, which the
//! control socket shows anyway, so an interrupted command leaves no key or right behind.

use crate::context;
use crate::running_node::{field, query};
use s3_client::Bucket;
use serde_json::Value;
use std::path::Path;

/// The endpoint, and its root key.
pub struct LocalS3<'a> {
    data: &'a Path,
    node: Value,
    key: Value,
}

impl<'a> LocalS3<'a> {
    /// Asks the node that runs in `data`.
    pub fn open(data: &'a Path) -> Result<Self, String> {
        let (node, key) = (describe_node(data)?, query(data, &["first-key"])?);
        Ok(Self { data, node, key })
    }

    /// Like [`LocalS3::bucket`], but fails if a user owns the bucket.
    pub fn private_bucket(&self, path: &str, may_create: bool) -> Result<Bucket, String> {
        let name = path.split('/').next().unwrap_or(path);
        let info = match query(self.data, &["bucket", "info", name]) {
            Err(_) if may_create => query(self.data, &["bucket", "create", name]),
            found => found,
        };
        match field(&info?, "owner") {
            "" => self.client(path),
            _ => Err(format!(
                "the bucket {name} belongs to a user, who could read and change its content: delete it first"
            )),
        }
    }

    /// Opens `BUCKET[/PREFIX]` with full access. The bucket must exist. The audit log records this.
    pub fn bucket(&self, path: &str) -> Result<Bucket, String> {
        let name = path.split('/').next().unwrap_or(path);
        query(self.data, &["bucket", "info", name])?;
        query(self.data, &["note", "open", "bucket", name])?;
        self.client(path)
    }

    fn client(&self, path: &str) -> Result<Bucket, String> {
        let endpoint = endpoint(&self.node)?;
        Ok(Bucket::with(path, |name| match name {
            "AWS_ENDPOINT_URL" => Some(endpoint.clone()),
            "NO_PROXY" => Some("*".into()),
            "AWS_REGION" => Some(field(&self.node, "region").into()),
            "AWS_ACCESS_KEY_ID" => Some(field(&self.key, "access_key").into()),
            "AWS_SECRET_ACCESS_KEY" => Some(field(&self.key, "secret_key").into()),
            _ => None,
        })?)
    }
}

/// The fields `node`, `s3`, `region` and `backup_target` of `status`, without its checks of all
/// nodes and policies.
pub fn describe_node(data: &Path) -> Result<Value, String> {
    // Release 0.3 does not have the first command.
    query(data, &["describe-node"]).or_else(|_| query(data, &["status"]))
}

/// The URL that this process uses to reach the S3 endpoint that [`describe_node`] reports.
pub fn endpoint(node: &Value) -> Result<String, String> {
    if context::is_selected() {
        return context::forward_s3()
            .map_err(|error| format!("cannot forward a port to S3: {error}"));
    }
    let endpoint = field(node, "s3").replace("//0.0.0.0:", "//127.0.0.1:");
    Ok(endpoint.replace("//[::]:", "//127.0.0.1:"))
}
