//! Finds the function that handles a request, and connects to it.

use crate::forward::{Connection, Lifetime};
use object_http::worker::Worker;
use protocol::bucket_settings::{SettingKind, SettingKinds};
use protocol::functions::{FunctionError, Functions, OpenFunction, is_function_name};
use runtime::Link;
use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::{Duration, Instant};
use stored_sites::CACHE_TTL;

thread_local! {
    static FUNCTIONS: OnceCell<Rc<Link<Functions>>> = const { OnceCell::new() };
    /// When [`settings`] last asked metadata, which validates the whole cache of this thread.
    static VALIDATED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The first path segment, if it is a valid function name.
pub(crate) fn name_in(path: &str) -> Option<&str> {
    path.split('/').nth(1).filter(|name| is_function_name(name))
}

/// The kinds of a bucket's settings, if it may have functions.
pub(crate) async fn settings(worker: &Worker, bucket: &str, fresh: bool) -> Option<SettingKinds> {
    s3_wire::names::check_name_or_alias(bucket).ok()?;
    let (cache, bucket) = (&worker.credentials, Some(bucket));
    // A request to a function makes no other call to metadata that would reveal a new login.
    let is_recent = || {
        VALIDATED_AT
            .get()
            .is_some_and(|at| at.elapsed() < CACHE_TTL)
    };
    let entry = match cache.cached(None, bucket).filter(|_| !fresh) {
        Some(entry) if !entry.kinds.has(SettingKind::Functions) || is_recent() => entry,
        _ => {
            let started_at = Instant::now();
            let entry = cache.fetch(&worker.metadata, None, bucket).await.ok()?;
            VALIDATED_AT.set(Some(started_at));
            entry
        }
    };
    let kinds = entry.kinds;
    kinds.has(SettingKind::Functions).then_some(kinds)
}

/// `None` if there is no such function. The error is a readable message.
pub(crate) async fn function(
    worker: &Worker,
    bucket: &str,
    name: &str,
) -> Option<Result<Connection, String>> {
    let connect = || Link::new(worker.bus.clone(), "functions").into();
    let link = FUNCTIONS.with(|link| link.get_or_init(connect).clone());
    let (bucket, name) = (bucket.into(), name.into());
    let (call, started_at) = (OpenFunction { bucket, name }, Instant::now());
    // Spawned as a task, so that the connection is shut down even if the visitor disconnects first.
    let opened = tokio::task::spawn_local(async move {
        Some(match link.repeat(&call).await {
            Ok((Ok(seconds), mut sockets)) => Connection::new(
                sockets.pop(),
                Lifetime::Until(started_at + Duration::from_secs(seconds.into())),
            ),
            Ok((Err(FunctionError::Absent), _)) => return None,
            Ok((Err(FunctionError::Unavailable(why)), _)) => Err(why),
            Err(error) => Err(error.to_string()),
        })
    });
    opened.await.ok()?
}
