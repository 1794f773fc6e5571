//! Admits a request to an installed server or to a function, and passes it on.

use super::WebRequest;
use crate::forward::{self, RequestBody, Transport};
use crate::login::{self, Checked, Visitor};
use crate::proxy::Server;
use crate::{password, programs, protection, server_password};
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{Request, StatusCode};
use object_http::metadata::Failure;
use object_http::response::{self, Response};
use percent_encoding::percent_decode_str;
use protocol::bucket_settings::SettingKind;
use protocol::site_login::SiteLogin;
use s3_wire::error::ErrorCode;
use std::rc::Rc;
use stored_sites::Protection;

impl WebRequest<'_> {
    /// `None` if the server has been removed meanwhile.
    pub(super) async fn call_server(
        &self,
        server: Rc<Server>,
        body: &mut Option<RequestBody>,
    ) -> Option<Response> {
        let stored = match server_password::current(self.worker, &server.site).await {
            Ok(stored) => stored,
            Err(error) => return Some(self.error_page(&Failure::from(error).into(), None)),
        };
        if server.site.is_removed() {
            return Box::pin(self.call_server(Server::find(&self.bucket)?, body)).await;
        }
        let of_bucket = stored.as_ref().and_then(Protection::login);
        let logins = Vec::from_iter(server.site.login.iter().chain(of_bucket));
        let (mut head, visitor) = match self.admit(&logins).await {
            Ok(admitted) => admitted,
            Err(refusal) => return Some(*refusal),
        };
        if let Some(Protection::Password(stored)) = &stored {
            if let Err(refusal) = password::check(self, stored, true) {
                return Some(*refusal);
            }
            head.headers.remove(AUTHORIZATION);
        }
        let path = percent_decode_str(self.uri.path()).decode_utf8_lossy();
        let Some(route) = server.site.route(&path) else {
            return Some(self.error_page(&ErrorCode::NoSuchKey.into(), None));
        };
        let is_private = stored.is_some() || visitor.is_some();
        let mut response = server
            .respond(self.worker, &route, &self.head, head, body.take()?, visitor)
            .await;
        if is_private {
            protection::mark_private(&mut response);
        }
        Some(response)
    }

    /// Replaces the error for a site whose application this node has not installed yet, because
    /// clients take it as permanent. A bucket of that name keeps its pages and its password prompt.
    pub(super) fn or_unavailable(&self, response: Response) -> Response {
        let status = response.status();
        let is_error = status.is_client_error() && status != StatusCode::UNAUTHORIZED;
        match is_error && Server::is_pending(&self.bucket) {
            true => forward::unavailable("it has not started yet"),
            false => response,
        }
    }

    /// `None` if the path names no function.
    pub(super) async fn call_function(
        &self,
        body: &mut Option<RequestBody>,
        fresh: bool,
    ) -> Option<Response> {
        let name = programs::name_in(self.uri.path())?;
        let kinds = programs::settings(self.worker, &self.bucket, fresh).await?;
        self.settings.set(kinds);
        // Boxed, because this future is large and few requests need it.
        let called = Box::pin(self.run_function(name, body)).await;
        called.unwrap_or_else(|refusal| Some(*refusal))
    }

    /// A login covers functions, but a password does not.
    async fn run_function(
        &self,
        name: &str,
        body: &mut Option<RequestBody>,
    ) -> Checked<Option<Response>> {
        let stored = match self.settings.get().has(SettingKind::SitePassword) {
            true => protection::find(self, false).await?,
            false => None,
        };
        let login = stored.as_deref().and_then(Protection::login);
        let (head, visitor) = self.admit(login.as_slice()).await?;
        let Some(opened) = programs::function(self.worker, &self.bucket, name).await else {
            return Ok(None);
        };
        let request = Request::from_parts(head, body.take().unwrap_or(RequestBody::Empty));
        let connection = opened.map_err(|why| forward::unavailable(&why))?;
        let reply = connection
            .exchange(Transport::Http1, request, visitor)
            .await;
        let mut response = reply.into_response();
        if login.is_some() {
            protection::mark_private(&mut response);
        }
        Ok(Some(response))
    }

    /// Checks the site's `logins`, and returns the head that the program receives.
    async fn admit(&self, logins: &[&SiteLogin]) -> Checked<(Parts, Option<Rc<Visitor>>)> {
        let visitor = match logins {
            [] => None,
            _ => Box::pin(login::check(self, logins)).await?,
        };
        let head = forward::request_head(&self.head, &self.uri, &self.host, self.client);
        let mut head = head.ok_or_else(|| response::empty(StatusCode::NOT_IMPLEMENTED))?;
        // A trusted proxy may have a login of its own.
        let mut proxies = self.worker.trusted_proxies.iter();
        if !logins.is_empty() {
            login::set_identity(&mut head.headers, visitor.as_deref());
        } else if !proxies.any(|network| network.contains(&self.peer)) {
            forward::remove_all_spellings(&mut head.headers, &login::IDENTITY_HEADERS);
        }
        Ok((head, visitor))
    }
}
