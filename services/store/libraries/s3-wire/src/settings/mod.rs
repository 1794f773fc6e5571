//! Bucket configuration documents: strict parsing, serialization in AWS's format, and rule
//! evaluation.
//!
//! Elements that AWS's schema lacks get `MalformedXML`; elements that this server does not support
//! get `NotImplemented`.

mod access;
mod cors;
mod defaults;
mod encryption;
mod lifecycle;
mod logging;
mod notification;
mod website;

pub use access::{OwnershipControls, PublicAccessBlock};
pub use cors::{CorsConfiguration, CorsRule, Preflight, VARY};
pub use defaults::{accelerate_none, parse_request_payment, policy_status, request_payment};
pub use encryption::BucketEncryption;
pub use lifecycle::{lifecycle_to_xml, parse_lifecycle};
pub use logging::{BucketLogging, LogKeyFormat, LogSource};
pub use notification::{check_destinations, notification_to_xml, parse_notification};
pub use website::{
    Protocol, REDIRECT_LOCATION, Redirect, RedirectResponse, ReplaceKey, RoutingRule,
    WebsiteConfiguration, WebsiteRequest, check_redirect_location,
};

use crate::error::S3Error;
use crate::xml::pull_parser::{PullParser, malformed, too_many};

/// The size limit in bytes for most of these documents (S3's limit for CORS).
pub const SETTING_BYTES_MAX: usize = 64 << 10;
/// The maximum size in bytes of a website configuration (S3).
pub const WEBSITE_BYTES_MAX: usize = 128 << 10;
/// The maximum size in bytes of a lifecycle configuration, which has up to a thousand rules, and of
/// a notification configuration, whose filters may be long.
pub const RULES_BYTES_MAX: usize = 1 << 20;

/// Parses a document whose `root` element has 1 to `max` children called `name`. `rule` parses each
/// child.
fn rules<T>(
    body: &[u8],
    root: &str,
    name: &str,
    max: usize,
    rule: impl Fn(&mut PullParser<'_>) -> Result<T, S3Error>,
) -> Result<Vec<T>, S3Error> {
    let mut parser = PullParser::begin(body, root)?;
    let mut rules = Vec::new();
    parser.children(|parser, found| {
        if found != name {
            return Err(malformed());
        }
        if rules.len() >= max {
            return Err(too_many(name, max));
        }
        rules.push(rule(parser)?);
        Ok(())
    })?;
    parser.finish()?;
    if rules.is_empty() {
        return Err(malformed());
    }
    Ok(rules)
}
