//! Puts the cluster's login in front of a site. See `docs/internals/sites.md`.
//!
//! The service `identity` issues and checks all codes and cookies, so this process has no key.

pub(crate) mod cookies;
mod exempt;
mod origin;
mod visitor;

use crate::request::WebRequest;
use http::{Method, StatusCode};
use object_http::response::{self, Chunk, Response, ResponseBody};
use percent_encoding::percent_decode_str;
use protocol::accounts::AccountsError;
use protocol::identity::{IdentityAnswer, IdentityCall, ProtectedSite, SITE_CALLBACK_PATH};
use protocol::metadata::Hidden;
use protocol::site_login::SiteLogin;
use std::rc::Rc;
use std::sync::OnceLock;
pub(crate) use visitor::{IDENTITY_HEADERS, Visitor, set_identity, tick, wait_for_revocation};
use visitor::{admit, call};

const LOGOUT_PATH: &str = "/.trousseau/logout";
/// A visitor with a longer path and query returns to the start page.
const TARGET_BYTES_MAX: usize = 2048;
/// A code contains the target.
const CODE_BYTES_MAX: usize = 8 * 1024;

/// See [`crate::Settings::login_ports`].
pub(crate) static PORTS: OnceLock<Vec<u16>> = OnceLock::new();

/// The error is the response.
pub(crate) type Checked<T> = Result<T, Box<Response>>;

/// Whether [`check`] answers this path itself.
pub(crate) fn is_own_path(path: &str) -> bool {
    path == SITE_CALLBACK_PATH || path == LOGOUT_PATH
}

/// Checks a request against each of `logins`: an application can have its own, and that of a
/// bucket. Returns `None` for an exempt path.
pub(crate) async fn check(
    request: &WebRequest<'_>,
    logins: &[&SiteLogin],
) -> Checked<Option<Rc<Visitor>>> {
    let (head, path) = (&request.head, request.head.uri.path());
    let applies = |login: &&&SiteLogin| !exempt::contains(&login.exempt, path);
    let required = Vec::from_iter(logins.iter().filter(applies));
    if required.is_empty() && !is_own_path(path) {
        return Ok(None);
    }
    let site = protected_site(request, logins)?;
    let is_same_origin = origin::is_same(&head.headers, &site.origin);
    match path {
        SITE_CALLBACK_PATH => return Err(finish(request, site).await?),
        LOGOUT_PATH if is_same_origin => return Err(log_out()),
        LOGOUT_PATH => return Err(cross_origin()),
        _ => {}
    }
    // `SameSite` does not separate sites with a common parent domain.
    let is_navigation = origin::is_navigation(head);
    if !is_same_origin && !is_navigation && cookies::session(&head.headers).is_some() {
        return Err(cross_origin());
    }
    match identify(request, &site).await? {
        Some(visitor) if required.iter().all(|login| visitor.is_in(&login.groups)) => {
            Ok(Some(visitor))
        }
        Some(_) => Err(page(
            StatusCode::FORBIDDEN,
            "Your account has no access to this site.",
        )),
        None if is_navigation => Err(begin(request, site).await?),
        None => {
            let text = "This site requires a login. Open it in a browser.";
            let mut response = page(StatusCode::UNAUTHORIZED, text);
            response::set(&mut response, "www-authenticate", r#"Cookie realm="site""#);
            Err(response)
        }
    }
}

fn protected_site(request: &WebRequest<'_>, logins: &[&SiteLogin]) -> Checked<ProtectedSite> {
    let Some(ports) = PORTS.get().filter(|ports| !ports.is_empty()) else {
        let text = "This site requires a login, but the node has no console.url with https.";
        return Err(page(StatusCode::SERVICE_UNAVAILABLE, text));
    };
    let Some(origin) = origin::of(request, ports) else {
        let text = "This site requires a login, which works only at its own https address.";
        return Err(page(StatusCode::FORBIDDEN, text));
    };
    Ok(ProtectedSite {
        name: request.bucket.clone(),
        origin,
        groups: logins.iter().flat_map(|one| one.groups.clone()).collect(),
    })
}

async fn identify(request: &WebRequest<'_>, site: &ProtectedSite) -> Checked<Option<Rc<Visitor>>> {
    let Some(cookie) = cookies::session(&request.head.headers) else {
        return Ok(None);
    };
    let found = Visitor::find(request, site, cookie).await;
    found.map_err(unavailable)
}

/// Redirects to the login page.
async fn begin(request: &WebRequest<'_>, site: ProtectedSite) -> Checked<Box<Response>> {
    let known = cookies::nonces(&request.head.headers).next();
    let nonce = known.map_or_else(cookies::new_nonce, str::to_owned);
    let target = request.uri.path_and_query().map(|target| target.as_str());
    let target = target.filter(|target| target.len() <= TARGET_BYTES_MAX);
    let begin = IdentityCall::BeginSiteLogin {
        site,
        target: local_target(target.unwrap_or_default()).into(),
        nonce: Hidden(nonce.clone()),
    };
    admit(request).map_err(unavailable)?;
    let answer = call(request.worker, &begin).await.map_err(unavailable)?;
    let Some(IdentityAnswer::LoginUrl(url)) = answer else {
        return Err(page(StatusCode::FORBIDDEN, "This site accepts no login."));
    };
    let mut response = redirect(&url);
    cookies::set_nonce(&mut response, &nonce);
    Ok(response)
}

/// Exchanges the code from the login page for a cookie.
async fn finish(request: &WebRequest<'_>, site: ProtectedSite) -> Checked<Box<Response>> {
    let mut parameters = request.uri.query().unwrap_or_default().split('&');
    let code = parameters.find_map(|pair| pair.strip_prefix("code="));
    if let Some(code) = code.filter(|code| code.len() <= CODE_BYTES_MAX)
        && request.head.method == Method::GET
    {
        for nonce in cookies::nonces(&request.head.headers) {
            let finish = IdentityCall::FinishSiteLogin {
                site: site.clone(),
                code: Hidden(percent_decode_str(code).decode_utf8_lossy().into()),
                nonce: Hidden(nonce.into()),
            };
            admit(request).map_err(unavailable)?;
            let answer = call(request.worker, &finish).await.map_err(unavailable)?;
            if let Some(IdentityAnswer::SiteCookie {
                cookie,
                lifetime_s,
                target,
            }) = answer
            {
                let mut response = redirect(&[&site.origin, local_target(&target)].concat());
                cookies::set_session(&mut response, &cookie.0, lifetime_s);
                return Ok(response);
            }
        }
    }
    // Without cookies, a redirect would loop.
    let text =
        r#"This login has expired, or the browser blocks cookies. <a href="/">Try again</a>"#;
    Ok(match identify(request, &site).await? {
        Some(_) => redirect("/"),
        None => page(StatusCode::FORBIDDEN, text),
    })
}

/// Browsers read `//host` and `/\host` as another site.
fn local_target(target: &str) -> &str {
    match target.strip_prefix('/') {
        Some(rest) if !rest.starts_with(['/', '\\']) => target,
        _ => "/",
    }
}

fn log_out() -> Box<Response> {
    let text = r#"You have logged out of this site. On a shared computer, log out of the console, too. <a href="/">Log in again</a>"#;
    let mut response = page(StatusCode::OK, text);
    response::set(&mut response, "clear-site-data", r#""cache""#);
    cookies::set_session(&mut response, "", 0);
    response
}

fn cross_origin() -> Box<Response> {
    page(
        StatusCode::FORBIDDEN,
        "This site accepts no requests from other sites.",
    )
}

fn unavailable(error: AccountsError) -> Box<Response> {
    static WARNING: runtime::log::LimitWarning = runtime::log::LimitWarning::new();
    WARNING.log(format_args!("cannot check the login of a visitor: {error}"));
    let text = "The login is unavailable. Try again in a moment.";
    let mut response = page(StatusCode::SERVICE_UNAVAILABLE, text);
    response::set(&mut response, "retry-after", "5");
    response
}

fn redirect(location: &str) -> Box<Response> {
    let mut response = page(StatusCode::FOUND, "Redirecting.");
    response::set(&mut response, "location", location);
    response
}

fn page(status: StatusCode, html: &'static str) -> Box<Response> {
    let html = format!(
        "<!doctype html>\n<html lang=\"en\"><meta name=\"viewport\" content=\"width=device-width\">\
         <title>Login</title>\n<p>{html}</p></html>\n"
    );
    let mut response = response::empty(status);
    *response.body_mut() = ResponseBody::of(Chunk::Bytes(html.into()));
    response::set(&mut response, "content-type", "text/html; charset=utf-8");
    response::set(&mut response, "cache-control", "no-store");
    response::set(&mut response, "referrer-policy", "no-referrer");
    response.into()
}
