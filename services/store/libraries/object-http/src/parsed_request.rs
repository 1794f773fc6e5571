//! A request before it is admitted: its operation, resource, headers and client. Also the values of
//! policy condition keys.

use crate::client::{Client, Peer};
use crate::credentials::Authorized;
use crate::version_id;
use crate::worker::Worker;
use http::header::{AUTHORIZATION, HOST};
use http::request::Parts;
use http::{HeaderMap, Method};
use protocol::bucket_settings::SettingKinds;
use protocol::metadata::VersionId;
use protocol::tls::TlsVersion;
use runtime::unix_ms;
use s3_wire::acl::{self, Grantee, Owners, Permission};
use s3_wire::dates::{DAY_S, iso8601, parse_amz_date, parse_iso8601};
use s3_wire::encryption;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::headers::{RequestView, single, unsupported, with_parameters, without_unset};
use s3_wire::names::{Resource, split_host, split_path};
use s3_wire::policy::{CALLER_KEYS, Context, Policy, Principal, action};
use s3_wire::query::{Query, encode_into};
use s3_wire::routing::{Operation, route};
use s3_wire::sigv2::SignatureV2;
use s3_wire::sts::Identity;
use s3_wire::tags::Tag;
use s3_wire::xml::Retention;
use std::borrow::Cow;
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;

/// A parsed request.
pub struct ParsedRequest {
    /// Method, URL and headers. The `x-amz-*` parameters of the URL are among the headers
    /// ([`with_parameters`]), so code that reads a header cannot miss them. Empty optional headers
    /// are removed ([`without_unset`]).
    pub head: Parts,
    /// The headers as the client sent and signed them; `None` if identical to those in `head`.
    pub sent_headers: Option<HeaderMap>,
    /// The bucket, if the host names it (virtual-host style).
    pub host_bucket: Option<String>,
    /// Bucket and key, decoded.
    pub resource: Resource,
    /// The operation, or the reason why the request has none.
    pub routed: Result<Operation, S3Error>,
    /// The sender.
    pub client: Client,
    /// Whether the request is a POST form whose policy is signed with Signature Version 2.
    pub is_v2_form: bool,
    /// Whether the request is a visit to a web site. If so, `web` checks the site's password.
    pub is_visit: bool,
    /// The settings configured on the bucket, once metadata has replied.
    pub settings: Rc<Cell<SettingKinds>>,
    /// The caller, as soon as its signature is verified.
    pub caller: Rc<RefCell<Option<Identity>>>,
    /// Set once temporary credentials are verified. They limit every access check of the request.
    pub session_policies: OnceCell<Vec<Rc<Policy>>>,
    /// The thread that serves the request.
    pub worker: Rc<Worker>,
}

impl ParsedRequest {
    /// Parses the request line and the headers.
    ///
    /// # Errors
    /// `InvalidRequest`, `InvalidURI` and others for an invalid host or path. The head is returned
    /// with the error.
    pub fn new(
        worker: &Rc<Worker>,
        mut head: Parts,
        peer: Peer,
    ) -> Result<Self, Box<(S3Error, Parts)>> {
        let client = Client::new(peer, &head.headers, &worker.trusted_proxies);
        let (host_bucket, resource) = match resource(worker, &head) {
            Ok(found) => found,
            Err(error) => return Err(Box::new((error, head))),
        };
        let mut merged = None;
        let routed = find_operation(&head, &resource, &client, &mut merged);
        let sent_headers = merged.map(|merged| std::mem::replace(&mut head.headers, merged));
        Ok(Self {
            head,
            sent_headers,
            host_bucket,
            resource,
            routed,
            client,
            is_v2_form: false,
            is_visit: false,
            settings: Rc::default(),
            caller: Rc::default(),
            session_policies: OnceCell::new(),
            worker: worker.clone(),
        })
    }

    /// The request as the client signed it.
    pub fn signed_view(&self) -> RequestView<'_> {
        RequestView {
            method: self.head.method.as_str(),
            path: self.head.uri.path(),
            query: self.query(),
            headers: self.sent_headers.as_ref().unwrap_or(&self.head.headers),
        }
    }

    /// Whether the request is signed with verified temporary credentials.
    pub(crate) fn is_temporary(&self) -> bool {
        self.session_policies.get().is_some()
    }

    /// The operation, if the request has one.
    pub fn operation(&self) -> Option<Operation> {
        self.routed.as_ref().ok().copied()
    }

    /// The raw query, empty without one.
    pub fn query(&self) -> &str {
        self.head.uri.query().unwrap_or_default()
    }

    /// An internal PutObject request, made by the node itself.
    ///
    /// # Errors
    /// As [`ParsedRequest::new`].
    pub fn internal_put(worker: &Rc<Worker>, bucket: &str, key: &str) -> Result<Self, S3Error> {
        let mut path = format!("/{bucket}/");
        encode_into(&mut path, key, true);
        let request = http::Request::put(path).header(HOST, "localhost").body(());
        let (head, ()) = request.map_err(|_| ErrorCode::InvalidURI)?.into_parts();
        let client = Client::internal();
        let peer = Peer {
            address: client.address,
            uses_tls: true,
            tls_version: None,
        };
        let parsed = Self::new(worker, head, peer).map_err(|refused| refused.0)?;
        Ok(Self { client, ..parsed })
    }

    /// The signature version and authentication type, as written in access logs; `None` if
    /// unsigned.
    pub fn signature(&self) -> Option<(&'static str, &'static str)> {
        match self.head.headers.contains_key(AUTHORIZATION) {
            true if self.has_v2_header() => Some(("SigV2", "AuthHeader")),
            true => Some(("SigV4", "AuthHeader")),
            false if self.parameter("X-Amz-Signature").is_some() => Some(("SigV4", "QueryString")),
            false if self.is_signed_by_v2() => Some(("SigV2", "QueryString")),
            false => None,
        }
    }

    fn has_v2_header(&self) -> bool {
        let header = self.head.headers.get(AUTHORIZATION);
        header.is_some_and(|value| value.as_bytes().starts_with(b"AWS "))
    }

    fn is_signed_by_v2(&self) -> bool {
        self.is_v2_form
            || self.has_v2_header()
            || Query::parse(self.query()).is_ok_and(|query| SignatureV2::is_in(&query))
    }

    /// The client-facing URL of the request's object or bucket.
    pub fn address(&self) -> String {
        let host = self.host().unwrap_or_default();
        let (bucket, key) = (&self.resource.bucket, &self.resource.key);
        let mut address = format!("{}://{host}/", self.client.scheme());
        if self.host_bucket.is_none() {
            address.push_str(bucket.as_deref().unwrap_or_default());
            address.push('/');
        }
        encode_into(&mut address, key.as_deref().unwrap_or_default(), true);
        address
    }

    /// The host in the request, with its port. An absolute request target overrides the header (RFC
    /// 9112, 3.2.2).
    pub fn host(&self) -> Option<&str> {
        host(&self.head).ok().flatten()
    }

    fn header(&self, name: &str) -> Option<String> {
        single(&self.head.headers, name)
            .ok()
            .flatten()
            .map(str::to_owned)
    }

    fn parameter(&self, name: &str) -> Option<String> {
        let query = Query::parse(self.query()).ok()?;
        query
            .has(name)
            .then(|| query.get(name).unwrap_or_default().to_owned())
    }

    /// The version in the query, if there is one.
    pub fn version(&self) -> Option<VersionId> {
        version_id::parse(&self.parameter("versionId")?).ok()
    }

    /// All actions of the request. Policies must allow each of them.
    pub fn actions(&self, operation: Operation, authorized: &Authorized) -> Vec<&'static str> {
        let versioned = self.parameter("versionId").is_some();
        let mut actions: Vec<_> = action(operation, versioned).into_iter().collect();
        let writes = matches!(
            operation,
            Operation::PutObject
                | Operation::CopyObject
                | Operation::CreateMultipartUpload
                | Operation::PostObject
        );
        let has = |name: &str| self.head.headers.contains_key(name);
        let by_header = [
            ("x-amz-tagging", "s3:PutObjectTagging"),
            ("x-amz-object-lock-mode", "s3:PutObjectRetention"),
            ("x-amz-object-lock-legal-hold", "s3:PutObjectLegalHold"),
        ];
        let with_header = by_header.iter().filter(|(name, _)| writes && has(name));
        actions.extend(with_header.map(|(_, action)| *action));
        if writes && grants_to_others(&self.head.headers, authorized) {
            actions.push("s3:PutObjectAcl");
        }
        actions
    }

    /// The tags in the request's `x-amz-tagging` header.
    fn tags(&self) -> Vec<Tag> {
        let written = self.header("x-amz-tagging").unwrap_or_default();
        let Ok(tags) = Query::parse(&written) else {
            return Vec::new();
        };
        let pairs = tags.iter();
        pairs
            .map(|(key, value)| (key.to_owned(), value.unwrap_or_default().to_owned()))
            .collect()
    }
}

/// Whether the headers of an upload grant anything but full control to the bucket's owner.
fn grants_to_others(headers: &HeaderMap, authorized: &Authorized) -> bool {
    let owner = authorized.owner_id();
    let owners = Owners {
        resource_owner: owner,
        bucket_owner: owner,
    };
    let is_for_owner = |grant: &acl::Grant| {
        grant.permission == Permission::FullControl
            && matches!(&grant.grantee, Grantee::Account(id) if authorized.is_owner_id(id))
    };
    !acl::requested(headers, owners).is_ok_and(|grants| grants.iter().flatten().all(is_for_owner))
}

/// The values of policy condition keys.
pub struct PolicyValues<'a> {
    /// The request.
    pub parsed: &'a ParsedRequest,
    /// Tags of the existing object.
    pub tags: &'a [Tag],
    /// Tags that the object will have, if they are in the body of the request and not in a header.
    pub body_tags: Option<&'a [Tag]>,
    /// The retention in the body of PutObjectRetention.
    pub body_retention: Option<Retention>,
    /// The caller; `None` without a key.
    pub principal: Option<Principal<'a>>,
}

impl Context for PolicyValues<'_> {
    fn values(&self, key: &str) -> Vec<String> {
        let values = |tags: &[Tag], wanted: &str| {
            let found = tags.iter().filter(|(key, _)| key == wanted);
            found.map(|(_, value)| value.clone()).collect()
        };
        if let Some(tag) = key.strip_prefix("s3:requestobjecttag/") {
            return values(&self.body_tags(), tag);
        }
        if let Some(tag) = key.strip_prefix("s3:existingobjecttag/") {
            return values(self.tags, tag);
        }
        if key == "s3:requestobjecttagkeys" {
            return self
                .body_tags()
                .iter()
                .map(|(key, _)| key.clone())
                .collect();
        }
        self.value(key).into_iter().collect()
    }
}

impl PolicyValues<'_> {
    fn body_tags(&self) -> Cow<'_, [Tag]> {
        match self.body_tags {
            Some(tags) => Cow::Borrowed(tags),
            None => Cow::Owned(self.parsed.tags()),
        }
    }

    fn value(&self, key: &str) -> Option<String> {
        let parsed = self.parsed;
        let is_listing = matches!(
            parsed.operation(),
            Some(
                Operation::ListObjects
                    | Operation::ListObjectsV2
                    | Operation::ListObjectVersions
                    | Operation::ListMultipartUploads
            )
        );
        match key {
            "aws:sourceip" => Some(parsed.client.address.to_string()),
            "aws:securetransport" => Some(parsed.client.is_secure().to_string()),
            "aws:useragent" => parsed.header("user-agent"),
            "aws:referer" => parsed.header("referer"),
            "aws:requestedregion" => Some(parsed.worker.region.clone()),
            "aws:currenttime" => Some(iso8601(unix_ms())),
            "aws:epochtime" => Some((unix_ms() / 1000).to_string()),
            key if CALLER_KEYS.contains(&key) => Principal::value(self.principal, key),
            "s3:authtype" => self.principal.map(|_| self.auth_type().to_owned()),
            "s3:signatureversion" => self.principal.map(|_| {
                let v2 = self.parsed.is_signed_by_v2();
                if v2 { "AWS" } else { "AWS4-HMAC-SHA256" }.to_owned()
            }),
            "s3:signatureage" => {
                let signed_s = parse_amz_date(&parsed.parameter("X-Amz-Date")?)?;
                Some(unix_ms().saturating_sub(signed_s * 1000).to_string())
            }
            "s3:versionid" => parsed.parameter("versionId"),
            "s3:prefix" | "s3:delimiter" | "s3:max-keys" if is_listing => {
                parsed.parameter(key.strip_prefix("s3:")?)
            }
            "s3:if-match" | "s3:if-none-match" => parsed.header(key.strip_prefix("s3:")?),
            "s3:object-lock-legal-hold" => parsed.header("x-amz-object-lock-legal-hold"),
            "s3:object-lock-mode" => self.retention().0,
            "s3:object-lock-retain-until-date" => self.retention().1,
            "s3:object-lock-remaining-retention-days" => {
                let remaining_s =
                    parse_iso8601(&self.retention().1?)?.saturating_sub(parsed.worker.now_s());
                Some(remaining_s.div_ceil(DAY_S).to_string())
            }
            "s3:tlsversion" => parsed.client.tls_version.map(|version| match version {
                TlsVersion::Tls12 => "1.2".into(),
                TlsVersion::Tls13 => "1.3".into(),
            }),
            other => parsed.header(
                other
                    .strip_prefix("s3:")
                    .filter(|name| name.starts_with("x-amz-"))?,
            ),
        }
    }

    /// The retention mode and retain-until date that the request sets.
    fn retention(&self) -> (Option<String>, Option<String>) {
        let parsed = self.parsed;
        if parsed.operation() != Some(Operation::PutObjectRetention) {
            return (
                parsed.header("x-amz-object-lock-mode"),
                parsed.header("x-amz-object-lock-retain-until-date"),
            );
        }
        let texts = |one: Retention| (one.mode.name().to_owned(), iso8601(one.until_s * 1000));
        self.body_retention.map(texts).unzip()
    }

    /// How the request is signed: the value of `s3:authType`.
    fn auth_type(&self) -> &'static str {
        match self.parsed.operation() {
            Some(Operation::PostObject) => "POST",
            _ if self.parsed.head.headers.contains_key(AUTHORIZATION) => "REST-HEADER",
            _ if self.parsed.signature().is_some() => "REST-QUERY-STRING",
            _ => "REST-HEADER",
        }
    }
}

/// Finds the operation of a request. If the effective headers differ from the received ones,
/// `merged` receives them.
fn find_operation(
    head: &Parts,
    resource: &Resource,
    client: &Client,
    merged: &mut Option<HeaderMap>,
) -> Result<Operation, S3Error> {
    let query = Query::parse(head.uri.query().unwrap_or_default())?;
    // A preflight request carries the URL of the actual request, so the parameters do not apply to
    // the preflight.
    if head.method != Method::OPTIONS {
        *merged = with_parameters(&head.headers, &query)?;
    }
    // After the merge, so that a parameter cannot replace a header that was signed as empty.
    if let Some(headers) = without_unset(merged.as_ref().unwrap_or(&head.headers)) {
        *merged = Some(headers);
    }
    let headers = merged.as_ref().unwrap_or(&head.headers);
    let operation = route(head.method.as_str(), resource, &query, headers)?;
    if let Some(refusal) = unsupported(headers) {
        return Err(refusal);
    }
    encryption::check(operation, headers, client.uses_tls)?;
    Ok(operation)
}

fn host(head: &Parts) -> Result<Option<&str>, S3Error> {
    match head.uri.authority() {
        Some(authority) => Ok(Some(authority.as_str())),
        None => single(&head.headers, HOST.as_str()),
    }
}

fn resource(worker: &Worker, head: &Parts) -> Result<(Option<String>, Resource), S3Error> {
    let bucket = host(head)?.and_then(|host| split_host(host, &worker.hosts));
    let resource = split_path(head.uri.path(), bucket.as_deref())?;
    Ok((bucket, resource))
}
