//! Applies the password or the login that a site's bucket has.

use crate::login::{self, Checked};
use crate::password;
use crate::request::WebRequest;
use http::header::{CACHE_CONTROL, HeaderValue};
use object_http::credentials::SITE_PASSWORD;
use object_http::metadata::Failure;
use object_http::response::Response;
use protocol::bucket_settings::SettingKind;
use std::rc::Rc;
use stored_sites::Protection;

/// The protection of the request's bucket, if it has one. A damaged one admits nobody.
pub(crate) async fn find(request: &WebRequest<'_>, fresh: bool) -> Checked<Option<Rc<Protection>>> {
    match request
        .worker
        .setting(&request.bucket, fresh, &SITE_PASSWORD)
        .await
    {
        Ok((bucket, None)) if bucket.kinds.has(SettingKind::SitePassword) => {
            Err(password::challenge().into())
        }
        Ok((_, stored)) => Ok(stored),
        Err(error) => Err(request
            .error_page(&Failure::from(error).into(), None)
            .into()),
    }
}

/// Checks a request for the files of a protected site. For `fresh`, see [`password::check`].
pub(crate) async fn check(request: &WebRequest<'_>, fresh: bool) -> Checked<()> {
    match find(request, false).await?.as_deref() {
        Some(Protection::Password(stored)) => password::check(request, stored, fresh),
        Some(Protection::Login(login)) => login::check(request, &[login]).await.map(drop),
        None => Err(password::challenge().into()),
    }
}

/// Answers a request for which [`login::is_own_path`] holds. `None` if the site has no login.
pub(crate) async fn serve_login(request: &WebRequest<'_>) -> Option<Response> {
    let stored = find(request, true).await.ok()??;
    Some(*login::check(request, &[stored.login()?]).await.err()?)
}

/// Keeps a protected response out of shared caches.
pub(crate) fn mark_private(response: &mut Response) {
    let headers = response.headers_mut();
    headers.append(CACHE_CONTROL, HeaderValue::from_static("private"));
    // In a CDN, these override `Cache-Control`.
    headers.remove("cdn-cache-control");
    headers.remove("surrogate-control");
}
