//! Reads and writes the deploys of a site with the rights of a request's caller.

use super::bucket_settings;
use super::put_bytes::put_bytes;
use crate::request::Request;
use crate::site_archives::Call;
use futures_util::stream::{FuturesUnordered, StreamExt};
use object_http::access::{RequiredRight, Target};
use object_http::admission::Admission;
use object_http::find_object::find_object;
use object_http::limits::UPLOAD_KIB;
use object_http::reading;
use protocol::bucket_settings::SettingKind;
use protocol::metadata::request::{DeleteObject, ListObjects};
use protocol::metadata::{Entry, PAGE_MAX, Precondition, reply};
use s3_wire::error::{ErrorCode, S3Error};
use site_deploy::Outcome;
use std::rc::Rc;
use stored_sites::{CACHE_TTL, MANIFEST_BYTES_MAX, PREFIX, State};
use tokio::sync::mpsc;

/// The maximum number of concurrent writes per deploy.
const WRITES_MAX: usize = 16;
/// A server-side deploy fails if the site's deploys have more objects than this.
const OBJECTS_MAX: usize = 10 * stored_sites::FILES_MAX;
/// An upper bound on the length of a deploy's object names.
const NAME_BYTES_MAX: usize = 64;

/// Checks that the caller may deploy: it needs the right to put objects below [`PREFIX`].
pub(super) async fn check_right(request: &Request<'_>) -> Result<(), S3Error> {
    let target = Target::Object {
        action: "s3:PutObject",
        key: Some(PREFIX.into()),
        version: None,
    };
    request
        .admission
        .check_action(target, RequiredRight::Write)
        .await
}

pub(super) async fn state(request: &Request<'_>) -> Result<State, S3Error> {
    match bucket_settings::read(request, SettingKind::Site).await? {
        Some(document) => State::from_setting(&document).ok_or(ErrorCode::InternalError.into()),
        None => Ok(State::default()),
    }
}

/// Changes a setting of the site, and waits until it is in effect for visitors.
pub(super) async fn switch(
    request: &Request<'_>,
    kind: SettingKind,
    document: Option<Vec<u8>>,
) -> Result<(), S3Error> {
    bucket_settings::write(request, kind, document).await?;
    tokio::time::sleep(CACHE_TTL).await;
    Ok(())
}

/// Handles the store calls of a deploy until it has finished.
pub(super) async fn serve(
    request: &Request<'_>,
    mut calls: mpsc::Receiver<Call>,
) -> Result<Outcome, S3Error> {
    let mut writes = FuturesUnordered::new();
    loop {
        let call = tokio::select! {
            Some(written) = writes.next() => {
                written?;
                continue;
            }
            call = calls.recv(), if writes.len() < WRITES_MAX => call.ok_or(ErrorCode::InternalError)?,
        };
        while !matches!(call, Call::Write(..))
            && let Some(written) = writes.next().await
        {
            written?;
        }
        match call {
            Call::Write(name, bytes) => writes.push(write(request, name, bytes)),
            Call::State(reply) => _ = reply.send(state(request).await?),
            Call::ReplaceState(state, reply) => {
                match switch(request, SettingKind::Site, Some(state.to_setting())).await {
                    Err(error) if error.code != ErrorCode::PreconditionFailed => return Err(error),
                    switched => _ = reply.send(switched.is_ok()),
                }
            }
            Call::List(reply) => _ = reply.send(list(request).await?),
            Call::Get(name, reply) => _ = reply.send(get(request, &name).await?),
            Call::Finish(outcome) => {
                return outcome.map_err(|why| S3Error::with(ErrorCode::InvalidRequest, why));
            }
        }
    }
}

async fn admit(
    request: &Request<'_>,
    action: &'static str,
    key: &str,
    right: RequiredRight,
) -> Result<Rc<Admission>, S3Error> {
    Ok(Rc::new(
        request
            .admission
            .for_object(action, key, None, right)
            .await?,
    ))
}

/// Puts an object, or deletes it.
async fn write(request: &Request<'_>, name: String, bytes: Option<Vec<u8>>) -> Result<(), S3Error> {
    let key = [PREFIX, &name].concat();
    if let Some(bytes) = bytes {
        let admission = admit(request, "s3:PutObject", &key, RequiredRight::Write).await?;
        let _share = request.worker.budget.take(UPLOAD_KIB).await?;
        return put_bytes(&admission, &key, "application/octet-stream", &bytes).await;
    }
    let admission = admit(request, "s3:DeleteObject", &key, RequiredRight::Write).await?;
    let change = DeleteObject {
        bucket: admission.bucket()?.id,
        key,
        version: None,
        precondition: Precondition::None,
        bypass: false,
    };
    admission.write(change).await?;
    Ok(())
}

async fn get(request: &Request<'_>, name: &str) -> Result<Option<Vec<u8>>, S3Error> {
    let key = [PREFIX, name].concat();
    let admission = admit(request, "s3:GetObject", &key, RequiredRight::Read).await?;
    match find_object(&admission, admission.bucket()?, &key, None).await {
        Err(error) if error.code == ErrorCode::NoSuchKey => Ok(None),
        found => reading::content(&admission, &found?, MANIFEST_BYTES_MAX)
            .await
            .map(Some),
    }
}

/// Lists the deploys' objects. The names never leave this process, so the caller needs no list
/// permission.
async fn list(request: &Request<'_>) -> Result<Vec<String>, S3Error> {
    let (mut names, mut after) = (Vec::new(), None);
    while names.len() < OBJECTS_MAX {
        let operation = ListObjects {
            bucket: request.admission.bucket()?.id,
            prefix: PREFIX.into(),
            delimiter: String::new(),
            after,
            limit: PAGE_MAX,
        };
        let (reply::Page { entries, next }, _) = request.admission.read(operation).await?;
        for entry in entries.iter() {
            if let Entry::Object { key, .. } = entry.or(Err(ErrorCode::InternalError))? {
                let name = key
                    .strip_prefix(PREFIX)
                    .filter(|name| name.len() <= NAME_BYTES_MAX);
                names.extend(name.map(str::to_owned));
            }
        }
        after = next;
        if after.is_none() {
            return Ok(names);
        }
    }
    let message = "The site's deploys have too many objects; run `trousseau site prune --keep 1`.";
    Err(S3Error::with(ErrorCode::InvalidRequest, message))
}
