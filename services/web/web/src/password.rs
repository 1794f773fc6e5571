//! The password of a site: HTTP Basic authentication (RFC 7617) with any user name.

use crate::request::WebRequest;
use http::StatusCode;
use http::header::AUTHORIZATION;
use object_http::response::{self, Response};
use s3_wire::error::ErrorCode;
use std::cell::RefCell;
use std::collections::HashSet;
use std::net::IpAddr;
use stored_sites::Password;

/// The maximum number of passwords that one thread hashes per second. This limits brute-force
/// attacks and their CPU cost.
const ATTEMPTS_MAX: usize = 30;
/// The per-address limit, so that one client cannot lock out other visitors.
const CLIENT_ATTEMPTS_MAX: usize = 10;
/// The maximum number of verified passwords that one thread caches.
const VERIFIED_MAX: usize = 1_024;

thread_local! {
    /// The client of each attempt in this second.
    static ATTEMPTS: RefCell<Vec<IpAddr>> = RefCell::default();
    /// See [`Password::fingerprint`].
    static VERIFIED: RefCell<HashSet<Vec<u8>>> = RefCell::default();
}

/// Called once a second.
pub(crate) fn tick() {
    ATTEMPTS.take();
}

/// Checks a request to a site that has a password. The error is the response. Accepts only
/// previously verified passwords, unless `stored` is `fresh`.
pub(crate) fn check(
    request: &WebRequest<'_>,
    stored: &Password,
    fresh: bool,
) -> Result<(), Box<Response>> {
    let header = request.head.headers.get(AUTHORIZATION);
    let sent = header.and_then(|value| Password::from_basic_auth(value.to_str().ok()?));
    let sent = sent.ok_or_else(challenge)?;
    let fingerprint = stored.fingerprint(&sent);
    if VERIFIED.with_borrow(|verified| verified.contains(&fingerprint)) {
        return Ok(());
    }
    if fresh && !admit_attempt(request.client.address) {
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

fn admit_attempt(client: IpAddr) -> bool {
    ATTEMPTS.with_borrow_mut(|attempts| {
        let own = attempts.iter().filter(|one| **one == client).count();
        let is_admitted = own < CLIENT_ATTEMPTS_MAX && attempts.len() < ATTEMPTS_MAX;
        attempts.extend(is_admitted.then_some(client));
        is_admitted
    })
}

pub(crate) fn challenge() -> Response {
    let mut response = response::empty(StatusCode::UNAUTHORIZED);
    response::set(
        &mut response,
        "www-authenticate",
        r#"Basic realm="site", charset="UTF-8""#,
    );
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_client_cannot_use_up_all_attempts() {
        let admitted = |client| {
            (0..100)
                .filter(|_| admit_attempt([10, 0, 0, client].into()))
                .count()
        };
        assert_eq!([1, 2, 3, 4].map(admitted), [10, 10, 10, 0]);
        tick();
        assert_eq!(admitted(4), 10);
    }
}
