//! The password of a site: HTTP Basic authentication (RFC 7617) with any user name.

use crate::request::WebRequest;
use http::StatusCode;
use http::header::AUTHORIZATION;
use object_http::credentials::SITE_PASSWORD;
use object_http::metadata::Failure;
use object_http::response::{self, Response};
use s3_wire::error::ErrorCode;
use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use stored_sites::Password;

/// The passwords that one thread hashes per second. This limits guessing, and its cost.
const ATTEMPTS_MAX: u32 = 20;
/// The correct passwords that one thread remembers.
const VERIFIED_MAX: usize = 1_024;

thread_local! {
    static ATTEMPTS: Cell<u32> = const { Cell::new(0) };
    /// See [`Password::fingerprint`].
    static VERIFIED: RefCell<HashSet<Vec<u8>>> = RefCell::default();
}

/// Called once a second.
pub(crate) fn tick() {
    ATTEMPTS.set(0);
}

/// Checks a request to a site that has a password. The error is the response. Accepts only
/// passwords that it remembers, unless the cached settings are `fresh`.
pub(crate) async fn check(request: &WebRequest<'_>, fresh: bool) -> Result<(), Box<Response>> {
    let found = request
        .worker
        .setting(&request.bucket, false, &SITE_PASSWORD)
        .await;
    let (_, stored) =
        found.map_err(|error| request.error_page(&Failure::from(error).into(), None))?;
    let header = request.head.headers.get(AUTHORIZATION);
    let sent = header.and_then(|value| Password::sent_in(value.to_str().ok()?));
    let (stored, sent) = stored.zip(sent).ok_or_else(challenge)?;
    let fingerprint = stored.fingerprint(&sent);
    if VERIFIED.with_borrow(|verified| verified.contains(&fingerprint)) {
        return Ok(());
    }
    if fresh && ATTEMPTS.replace(ATTEMPTS.get() + 1) >= ATTEMPTS_MAX {
        return Err(request.error_page(&ErrorCode::SlowDown.into(), None).into());
    }
    if !fresh || !stored.verify(&sent) {
        return Err(challenge().into());
    }
    VERIFIED.with_borrow_mut(|verified| {
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(fingerprint);
    });
    Ok(())
}

fn challenge() -> Response {
    let mut response = response::empty(StatusCode::UNAUTHORIZED);
    response::set(
        &mut response,
        "www-authenticate",
        r#"Basic realm="site", charset="UTF-8""#,
    );
    response
}
