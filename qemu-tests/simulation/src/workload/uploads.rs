//! Multipart uploads, each to its own key. Parts are replaced, dropped and shared with other
//! uploads, while sweeps run. An object gets one part, because any other would need 5 MiB.

use super::any_value;
use crate::checks::eventually;
use crate::history::Value;
use crate::random::{self, chance, number, pick};
use crate::s3::{self, CREDENTIALS, Request, Response};
use crate::world::{fail, world};
use crate::{event, other_buckets};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const BUCKET: &str = "uploads";
/// How long after the faults requests may still fail.
const SERVICE_TIMEOUT: Duration = Duration::from_secs(120);

/// The uploads of a run.
#[derive(Default)]
pub struct Uploads {
    keys: Cell<u64>,
    started: RefCell<Vec<Upload>>,
}

struct Upload {
    path: String,
    id: String,
    /// The requests that have not succeeded yet, in reverse order. Each is harmless to repeat.
    remaining: Vec<Step>,
    /// The object after all steps.
    result: Option<Rc<Value>>,
}

enum Step {
    /// With the number and the value of the part.
    Complete(u64, Rc<Value>),
    Abort,
    Delete,
}

/// The name of their bucket, if this run has multipart uploads.
pub fn bucket_name() -> Option<String> {
    other_buckets::is_chosen(2).then(|| BUCKET.into())
}

impl Uploads {
    /// Creates the bucket, if this run has multipart uploads.
    pub async fn prepare() -> Option<&'static Self> {
        other_buckets::create(bucket_name()?, CREDENTIALS.access_key).await;
        Some(Box::leak(Box::default()))
    }

    /// Starts an upload. Some stay open until the faults have ended.
    pub async fn upload(&self) {
        random::sleep(1..=3_000).await;
        let path = format!("/{BUCKET}/u{}", self.keys.replace(self.keys.get() + 1));
        let Ok(created) = send("POST", format!("{path}?uploads"), &[], &[200]).await else {
            return;
        };
        let id = created.elements("UploadId").concat();
        let parts = upload_parts(&path, &id).await;
        let part = (!parts.is_empty() && chance(70)).then(|| pick(&parts));
        let (remaining, result) = match part {
            None => (vec![Step::Abort], None),
            Some((at, value)) if chance(40) => {
                (vec![Step::Delete, Step::Complete(at, value)], None)
            }
            Some((at, value)) => (vec![Step::Complete(at, value.clone())], Some(value)),
        };
        let mut upload = Upload {
            path,
            id,
            remaining,
            result,
        };
        if chance(75) {
            // `check` repeats what has failed.
            let _ = upload.finish().await;
        }
        self.started.borrow_mut().push(upload);
    }

    /// After the faults, each upload can be finished, and its key has the right object or none.
    pub async fn check(&self) {
        for mut upload in self.started.take() {
            eventually("uploads can be finished", SERVICE_TIMEOUT, async || {
                upload.finish().await
            })
            .await;
            let status = [if upload.result.is_some() { 200 } else { 404 }];
            let get = async || send("GET", upload.path.clone(), &[], &status).await;
            let found = eventually("visible objects are readable", SERVICE_TIMEOUT, get).await;
            if upload.result.is_some_and(|value| value.bytes != found.body) {
                fail("objects have the right bytes", upload.path);
            }
        }
    }
}

impl Upload {
    async fn finish(&mut self) -> Result<(), String> {
        while let Some(step) = self.remaining.last() {
            let target = format!("{}?uploadId={}", self.path, self.id);
            match step {
                Step::Complete(at, value) => {
                    let etag = &value.etag;
                    let body = format!(
                        "<CompleteMultipartUpload><Part><PartNumber>{at}</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
                    );
                    send("POST", target, body.as_bytes(), &[200]).await?
                }
                Step::Abort => send("DELETE", target, &[], &[204, 404]).await?,
                Step::Delete => send("DELETE", self.path.clone(), &[], &[204]).await?,
            };
            self.remaining.pop();
        }
        Ok(())
    }
}

/// Returns the numbers and values of the parts whose contents are certain.
async fn upload_parts(path: &str, id: &str) -> Vec<(u64, Rc<Value>)> {
    let mut parts = BTreeMap::new();
    for _ in 0..number(1..=4) {
        let (at, value) = (number(1..=3), any_value());
        let target = format!("{path}?partNumber={at}&uploadId={id}");
        if send("PUT", target, &value.bytes, &[200]).await.is_err() {
            // It may still take effect, and replace any later part with this number.
            parts.remove(&at);
            break;
        }
        parts.insert(at, value);
    }
    parts.into_iter().collect()
}

/// Sends a request to any node. Fails the run unless the status is `expected` or temporary.
async fn send(
    method: &str,
    target: String,
    body: &[u8],
    expected: &[u16],
) -> Result<Response, String> {
    let node = world().any_node();
    let text = format!("{method} {target} on {node}");
    let request = Request {
        method,
        target,
        body,
        ..Request::default()
    };
    let patience = random::duration(if chance(5) { 1..=100 } else { 1_000..=6_000 });
    let response = s3::send(node, &request, patience).await;
    let response = response.map_err(|failure| format!("{text}: {failure:?}"))?;
    let code = response.elements("Code").concat();
    let text = format!("{text}: {} {code}", response.status);
    event!("{text}");
    match response.status {
        status if expected.contains(&status) => Ok(response),
        _ if response.is_temporary() => Err(text),
        _ => fail("only expected responses", text),
    }
}
