//! The cookies of the login. Sites neither receive nor set them.

use http::HeaderMap;
use http::header::{COOKIE, HeaderValue, SET_COOKIE};
use object_http::response::Response;

/// Browsers accept a cookie with `__Host-` only from the host itself, not from its siblings.
const PREFIX: &str = "__Host-trousseau-";
const SESSION: &str = "session=";
/// Followed by the nonce. It is a part of the name, so that tabs which start their logins at the
/// same time do not overwrite each other's.
const NONCE: &str = "nonce-";
const NONCE_DIGITS: usize = 32;
/// The time that a visitor has for a login.
const NONCE_LIFETIME_S: u64 = 3600;
/// Further nonces of a request are ignored.
const NONCES_MAX: usize = 16;
/// Browsers store no longer cookie.
const COOKIE_BYTES_MAX: usize = 4096;

/// The extension of a response that [`finish_response`] turns into `Set-Cookie`.
#[derive(Clone)]
struct OwnCookie(HeaderValue);

pub(super) fn session(headers: &HeaderMap) -> Option<&str> {
    own(headers).find_map(|rest| rest.strip_prefix(SESSION))
}

pub(super) fn nonces(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    own(headers)
        .filter_map(|rest| rest.strip_circumfix(NONCE, "=1"))
        .filter(|nonce| {
            nonce.len() == NONCE_DIGITS && nonce.bytes().all(|byte| byte.is_ascii_hexdigit())
        })
        .take(NONCES_MAX)
}

pub(super) fn new_nonce() -> String {
    format!("{:0NONCE_DIGITS$x}", u128::from_le_bytes(runtime::random()))
}

pub(super) fn set_nonce(response: &mut Response, nonce: &str) {
    set(response, &format!("{NONCE}{nonce}=1"), NONCE_LIFETIME_S);
}

pub(super) fn set_session(response: &mut Response, value: &str, lifetime_s: u64) {
    set(response, &[SESSION, value].concat(), lifetime_s);
}

/// Removes these cookies from a request to a program.
pub(crate) fn remove_from_request(headers: &mut HeaderMap) {
    if !pairs(headers).any(is_reserved) {
        return;
    }
    let kept = Vec::from_iter(pairs(headers).filter(|pair| !is_reserved(pair)));
    match HeaderValue::try_from(kept.join(&b"; "[..])) {
        Ok(line) if !line.is_empty() => headers.insert(COOKIE, line),
        _ => headers.remove(COOKIE),
    };
}

/// Removes these cookies from the headers or trailers that a site sends.
pub(crate) fn remove_from_response(headers: &mut HeaderMap) {
    let is_allowed = |line: &&HeaderValue| !is_reserved(line.as_bytes());
    let lines = headers.get_all(SET_COOKIE);
    if lines.iter().all(|line| is_allowed(&line)) {
        return;
    }
    let kept = Vec::from_iter(lines.iter().filter(is_allowed).cloned());
    headers.remove(SET_COOKIE);
    for line in kept {
        headers.append(SET_COOKIE, line);
    }
}

/// The last step of every response.
pub(crate) fn finish_response(response: &mut Response) {
    remove_from_response(response.headers_mut());
    if let Some(OwnCookie(line)) = response.extensions_mut().remove() {
        response.headers_mut().append(SET_COOKIE, line);
    }
}

fn set(response: &mut Response, pair: &str, lifetime_s: u64) {
    let line =
        format!("{PREFIX}{pair}; Max-Age={lifetime_s}; Path=/; Secure; HttpOnly; SameSite=Lax");
    if let Ok(line) = line.try_into() {
        response.extensions_mut().insert(OwnCookie(line));
    }
}

/// As bytes, because the other cookies of a line need not be ASCII.
fn pairs(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lines = headers.get_all(COOKIE).into_iter();
    let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs.map(<[u8]>::trim_ascii)
}

/// The cookies with [`PREFIX`], without it.
fn own(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    pairs(headers)
        .filter(|pair| pair.len() <= COOKIE_BYTES_MAX)
        .filter_map(|pair| str::from_utf8(pair).ok()?.strip_prefix(PREFIX))
}

/// Some browsers return the nameless cookie `=a=b` as `a=b`.
fn is_reserved(pair: &[u8]) -> bool {
    let name = pair.iter().skip_while(|byte| b"= \t".contains(byte));
    name.take(PREFIX.len()).eq(PREFIX.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn only_the_own_cookie_is_read_and_removed(
            others in proptest::collection::vec("[a-z_]{1,4}=[a-z=é\",]{0,6}", 1..5),
            position in 0..5_usize,
        ) {
            let mut all = others.clone();
            all.insert(position.min(others.len()), "__Host-trousseau-session=secret".into());
            let mut headers = HeaderMap::new();
            for line in all.chunks(2) {
                headers.append(COOKIE, line.join(";").into_bytes().try_into().unwrap());
            }
            assert_eq!(session(&headers), Some("secret"));
            remove_from_request(&mut headers);
            assert_eq!(headers.len(), 1);
            assert_eq!(headers[COOKIE].as_bytes(), others.join("; ").as_bytes());
        }
    }
}
