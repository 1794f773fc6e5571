//! Buckets that read through to the store that they are being imported from. Unless a client has
//! changed a key here, the `importer` service reads it from the old store.

use crate::admission::Admission;
use crate::credentials::{Authorized, READ_THROUGH};
use crate::metadata::Failure;
use crate::parsed_request::ParsedRequest;
use crate::response::{Chunk, ResponseBody};
use crate::worker::Worker;
use protocol::import::{
    Origin, ReadThrough, SERVICE, SourceAnswer, SourceCall, SourceRequest, USER_AGENT,
};
use protocol::metadata::request::GetOrigins;
use protocol::metadata::{
    Bucket, BucketId, Change, Object, Operation, Precondition, Reply, VersionId,
};
use runtime::Link;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::routing::Operation as S3Operation;
use std::cell::RefCell;
use std::io;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::mpsc;

/// How long a request waits for the old store. The object is still copied after the timeout, so a
/// retry succeeds.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a read waits if it can fall back to an imported copy.
const REVALIDATION_TIMEOUT: Duration = Duration::from_secs(2);
/// The memory that one response needs: a chunk that is being sent, one that is queued, and one that
/// is being received.
const BODY_KIB: u32 = 3 * 128;

/// One thread's connection to `importer`, and the name of the node that `importer` runs on.
#[derive(Default)]
pub(crate) struct ImporterLink(RefCell<Option<(String, Rc<Link<ReadThrough>>)>>);

/// The old store of one bucket.
struct Source {
    link: Rc<Link<ReadThrough>>,
    bucket: BucketId,
}

impl Source {
    /// `None` if the bucket does not read through.
    async fn of(worker: &Worker, bucket: &Bucket, fresh: bool) -> Result<Option<Self>, Failure> {
        let (_, node) = worker.setting(&bucket.name, fresh, &READ_THROUGH).await?;
        Ok(node.map(|node| {
            let mut current = worker.importer.0.borrow_mut();
            current.take_if(|(name, _)| *name != *node);
            let (_, link) = current.get_or_insert_with(|| {
                let link = Link::on(worker.bus.clone(), SERVICE, node.as_str());
                (node.to_string(), Rc::new(link))
            });
            Self {
                link: link.clone(),
                bucket: bucket.id,
            }
        }))
    }

    async fn call_importer(
        &self,
        request: SourceRequest,
        limit: Duration,
    ) -> Result<SourceAnswer, String> {
        let call = SourceCall {
            bucket: self.bucket,
            request,
        };
        let answer = tokio::time::timeout(limit, self.link.repeat(&call)).await;
        let answer = answer.map_err(|_| "timed out")?;
        answer.map_err(|error| error.to_string())?.0
    }

    /// Reads the next bytes of `range`, and advances the range past them.
    async fn read(&self, key: &str, etag: &str, range: &mut Range<u64>) -> Result<Chunk, String> {
        let request = SourceRequest::Read {
            key: key.into(),
            etag: etag.into(),
            range: range.clone(),
        };
        match self.call_importer(request, TIMEOUT).await? {
            SourceAnswer::Bytes(bytes)
                if (1..=range.end - range.start).contains(&(bytes.len() as u64)) =>
            {
                range.start += bytes.len() as u64;
                Ok(Chunk::Bytes(bytes.into()))
            }
            _ => Err("unexpected reply".into()),
        }
    }
}

/// What an operation needs from the old store.
enum Dependency<'a> {
    Listing(SourceRequest),
    /// The current object, whose bytes may stay in the old store.
    Object(&'a str),
    /// Copies of these keys, unless a client has changed them.
    Copies(Vec<&'a str>),
    /// Copies of all versions of a key.
    History(&'a str),
}

impl Dependency<'_> {
    fn keys(&self) -> Vec<String> {
        match self {
            Self::Listing(_) => Vec::new(),
            Self::Object(key) | Self::History(key) => vec![key.to_string()],
            Self::Copies(keys) => keys.iter().map(ToString::to_string).collect(),
        }
    }

    fn origins(&self, bucket: BucketId) -> GetOrigins {
        GetOrigins {
            bucket,
            keys: self.keys(),
            are_prefixes: false,
        }
    }
}

/// `None` if the result does not depend on the old store.
fn dependency<'a>(
    admission: &Admission,
    operation: &'a Operation,
) -> Option<(BucketId, Dependency<'a>)> {
    Some(match operation {
        Operation::ListObjects {
            bucket,
            prefix,
            delimiter,
            after,
            limit,
        } => {
            let request = SourceRequest::List {
                prefix: prefix.clone(),
                delimiter: delimiter.clone(),
                after: after.clone(),
                limit: *limit,
            };
            (*bucket, Dependency::Listing(request))
        }
        Operation::ListVersions {
            bucket,
            prefix,
            after: None,
            ..
        } => {
            let request = SourceRequest::CopyPrefix(prefix.clone());
            (*bucket, Dependency::Listing(request))
        }
        Operation::GetObject {
            bucket,
            key,
            version: Some(_),
        }
        | Operation::HeadObject {
            bucket,
            key,
            version: Some(_),
        }
        | Operation::Change(
            Change::DeleteObject {
                bucket,
                key,
                version: Some(_),
                ..
            }
            | Change::ChangeAttributes {
                bucket,
                key,
                version: Some(_),
                ..
            },
        ) => (*bucket, Dependency::History(key)),
        Operation::GetObject { bucket, key, .. } | Operation::HeadObject { bucket, key, .. }
            if can_stream(admission) =>
        {
            (*bucket, Dependency::Object(key))
        }
        Operation::Change(
            Change::PutObject { precondition, .. }
            | Change::CompleteUpload { precondition, .. }
            | Change::DeleteObject { precondition, .. },
        ) if *precondition == Precondition::None => return None,
        Operation::GetObject { bucket, key, .. }
        | Operation::HeadObject { bucket, key, .. }
        | Operation::Change(
            Change::PutObject { bucket, key, .. }
            | Change::CompleteUpload { bucket, key, .. }
            | Change::DeleteObject { bucket, key, .. }
            | Change::ChangeAttributes { bucket, key, .. },
        ) => (*bucket, Dependency::Copies(vec![key])),
        Operation::Change(Change::RenameObject {
            bucket,
            source,
            key,
            ..
        }) => (*bucket, Dependency::Copies(vec![source, key])),
        _ => return None,
    })
}

/// Whether the request only reads an object, and needs neither its blocks nor its parts.
fn can_stream(admission: &Admission) -> bool {
    let request = admission.request();
    request.head.method.is_safe()
        && !request.query().contains("partNumber")
        && request.operation() != Some(S3Operation::GetObjectAttributes)
}

fn is_from_import(request: &ParsedRequest) -> bool {
    let agent = request.head.headers.get(http::header::USER_AGENT);
    agent.is_some_and(|agent| agent == USER_AGENT)
}

/// When `trousseau import` compares objects, it must get the local copy. Only a root key may
/// request that.
pub(crate) fn is_comparison(request: &ParsedRequest, authorized: &Authorized) -> bool {
    is_from_import(request)
        && !request.is_temporary()
        && authorized.key.as_ref().is_some_and(|key| key.root)
}

/// Runs before a call to metadata. Returns the reply if the old store determines it. Otherwise
/// metadata has everything that the operation depends on.
pub(crate) async fn prepare(
    admission: &Admission,
    operation: &Operation,
) -> Result<Option<Reply>, Failure> {
    let Some((id, dependency)) = dependency(admission, operation) else {
        return Ok(None);
    };
    let is_comparison = is_comparison(admission.request(), admission.authorized());
    if is_comparison
        && matches!(
            operation,
            Operation::GetObject { .. } | Operation::HeadObject { .. }
        )
    {
        return Ok(None);
    }
    let Some(bucket) = admission.checked_bucket(id) else {
        return Ok(None);
    };
    // This call also proves that the caller's rights and the cached settings are current.
    let origins = admission.read(dependency.origins(id)).await?;
    query_source(admission.request(), &bucket, dependency, origins).await
}

/// Looks up an object whose tags a policy needs. Returns it if only the old store has it. `None`
/// means that the object is in metadata or does not exist.
pub(crate) async fn find(
    request: &ParsedRequest,
    bucket: &Bucket,
    (key, version): (&str, Option<VersionId>),
) -> Result<Option<Object>, Failure> {
    let dependency = match version {
        Some(_) => Dependency::History(key),
        None => Dependency::Object(key),
    };
    let metadata = &request.worker.metadata;
    let (origins, _) = metadata.request(dependency.origins(bucket.id), 0).await?;
    Ok(
        match query_source(request, bucket, dependency, origins).await? {
            Some(Reply::Object(object)) => Some(object),
            _ => None,
        },
    )
}

/// Queries the old store for the keys that no client has changed here. `origins` has the origin of
/// each key in `dependency`.
async fn query_source(
    request: &ParsedRequest,
    bucket: &Bucket,
    dependency: Dependency<'_>,
    origins: Vec<Origin>,
) -> Result<Option<Reply>, Failure> {
    let worker = &request.worker;
    let Some(source) = Source::of(worker, bucket, false).await? else {
        return Ok(None);
    };
    if is_from_import(request) {
        let why = "the address of the old store points to this store";
        return Err(Failure::Denied(unavailable(why)));
    }
    let has_copy = matches!(dependency, Dependency::Object(_)) && origins == [Origin::Imported];
    let unchanged = dependency.keys().into_iter().zip(origins);
    let unchanged = unchanged.filter_map(|(key, origin)| (origin != Origin::Client).then_some(key));
    let requests = match dependency {
        Dependency::Listing(request) => vec![request],
        Dependency::History(key) => vec![SourceRequest::Copy(key.into())],
        Dependency::Object(_) => unchanged.map(SourceRequest::Find).collect(),
        Dependency::Copies(_) => unchanged.map(SourceRequest::Copy).collect(),
    };
    let limit = match has_copy {
        true => REVALIDATION_TIMEOUT,
        false => TIMEOUT,
    };
    for request in requests {
        match source.call_importer(request, limit).await {
            Ok(SourceAnswer::Object(object)) => return Ok(Some(Reply::Object(*object))),
            Ok(SourceAnswer::Page { entries, next }) => {
                return Ok(Some(Reply::Page { entries, next }));
            }
            Ok(SourceAnswer::Local | SourceAnswer::Bytes(_)) => {}
            Err(_) if has_copy => {}
            // The import may have finished meanwhile.
            Err(_) if Source::of(worker, bucket, true).await?.is_none() => {}
            Err(why) => return Err(Failure::Denied(unavailable(&why))),
        }
    }
    Ok(None)
}

/// A range of an object that only the old store has. `None` if the caller must find the object
/// again, because it has changed or the import has ended.
pub(crate) async fn body(
    admission: &Admission,
    (key, etag): (String, String),
    mut range: Range<u64>,
) -> Result<Option<ResponseBody>, S3Error> {
    let worker = admission.worker();
    let Some(source) = Source::of(worker, admission.bucket()?, false).await? else {
        return Ok(None);
    };
    let (share, length) = (worker.budget.take(BODY_KIB).await?, range.end - range.start);
    let Ok(first) = source.read(&key, &etag, &mut range).await else {
        return Ok(None);
    };
    let (sender, rest) = mpsc::channel(1);
    tokio::task::spawn_local(async move {
        while !range.is_empty()
            && let Ok(permit) = sender.reserve().await
        {
            match source.read(&key, &etag, &mut range).await {
                Ok(chunk) => permit.send(Ok(chunk)),
                Err(why) => {
                    runtime::warn!("response aborted: {SERVICE}: {why}");
                    return permit.send(Err(io::ErrorKind::Other.into()));
                }
            }
        }
    });
    Ok(Some(
        ResponseBody::stream(first, rest, length).with_share(share),
    ))
}

/// The error for the client. `why` contains the old store's address, so it is only logged.
fn unavailable(why: &str) -> S3Error {
    runtime::warn!("{SERVICE}: {why}");
    let message =
        "The store that this bucket is being imported from is not responding. Please try again.";
    S3Error::with(ErrorCode::ServiceUnavailable, message)
}
