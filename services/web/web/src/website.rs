//! Finds the website for a request: from the host name to a bucket and its website configuration.

use http::request::Parts;
use object_http::credentials::{Authorized, WEBSITE};
use object_http::metadata::Failure;
use object_http::worker::Worker;
use protocol::metadata::MetadataError;
use s3_wire::error::{ErrorCode, S3Error};
use s3_wire::headers::single;
use s3_wire::names::{check_name_or_alias, split_host};
use s3_wire::settings::WebsiteConfiguration;
use std::rc::Rc;

/// A bucket with a website configuration.
pub(crate) struct Website {
    /// Metadata's reply about the bucket for an anonymous caller.
    pub(crate) authorized: Rc<Authorized>,
    /// The website configuration.
    pub(crate) configuration: Rc<WebsiteConfiguration>,
}

/// The `Host` of a request, including the port.
///
/// # Errors
/// `InvalidRequest` if the header is missing or repeated.
pub(crate) fn host(head: &Parts) -> Result<String, S3Error> {
    // A request target in absolute form names the host; it overrides the header (RFC 9112, 3.2.2).
    let host = match head.uri.authority() {
        Some(authority) => authority.as_str(),
        None => single(&head.headers, "host")?.unwrap_or_default(),
    };
    let why = match host {
        "" => "The Host header is required.",
        _ if !has_valid_port(host) => "The Host header has an invalid port.",
        _ => return Ok(host.to_owned()),
    };
    Err(S3Error::with(ErrorCode::InvalidRequest, why))
}

/// Routing ignores the port, but links contain it, and the host of `a.org:@b.org` is `b.org`.
fn has_valid_port(host: &str) -> bool {
    let ipv6 = host.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    let rest = ipv6.map_or(host, |(_, rest)| rest);
    rest.split_once(':')
        .is_none_or(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()))
}

/// The bucket name or alias for a host: the subdomain of one of `domains`, or else the whole host
/// name.
pub(crate) fn bucket_of(host: &str, domains: &[String]) -> String {
    split_host(host, domains).unwrap_or_else(|| {
        let name = match host.starts_with('[') {
            true => host,
            false => host.split_once(':').map_or(host, |(name, _)| name),
        };
        name.trim_suffix('.').to_ascii_lowercase()
    })
}

impl Website {
    /// Finds the website of a bucket name or alias, from this thread's cache or, if `fresh`, from
    /// metadata.
    ///
    /// # Errors
    /// `NoSuchBucket`, `NoSuchWebsiteConfiguration`.
    pub(crate) async fn find(worker: &Worker, name: &str, fresh: bool) -> Result<Self, S3Error> {
        let missing = |code| S3Error::new(code).and("BucketName", name);
        if check_name_or_alias(name).is_err() {
            return Err(missing(ErrorCode::NoSuchBucket));
        }
        let (cache, metadata) = (&worker.credentials, &worker.metadata);
        match cache.setting(metadata, name, fresh, &WEBSITE).await {
            Ok((authorized, Some(configuration))) => Ok(Self {
                authorized,
                configuration,
            }),
            Ok((_, None)) => Err(missing(ErrorCode::NoSuchWebsiteConfiguration)),
            Err(MetadataError::NoSuchBucket) => Err(missing(ErrorCode::NoSuchBucket)),
            Err(error) => Err(Failure::from(error).into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_is_the_subdomain_or_the_full_host() {
        let domains = ["web.localhost".to_owned(), "localhost".to_owned()];
        let check = |host: &str, expected: &str| assert_eq!(bucket_of(host, &domains), expected);
        check("site.localhost:3902", "site");
        check("site.web.localhost", "site");
        check("a.b.localhost", "a.b");
        check("WWW.Example.ORG:80", "www.example.org");
        check("www.example.org.", "www.example.org");
        check("localhost", "localhost");
        check("127.0.0.1:3902", "127.0.0.1");
        check("[::1]:3902", "[::1]:3902");
        check("", "");
    }
}
