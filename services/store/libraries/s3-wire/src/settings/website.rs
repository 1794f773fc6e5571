//! Website configuration: the index and error documents of a bucket, and its redirects.
//!
//! Source: <https://docs.aws.amazon.com/AmazonS3/latest/API/API_PutBucketWebsite.html>,
//! <https://docs.aws.amazon.com/AmazonS3/latest/userguide/how-to-page-redirect.html>

use crate::error::{ErrorCode, S3Error};
use crate::location::{Location, characters};
use crate::xml::Document;
use crate::xml::pull_parser::{PullParser, malformed, once};

/// The maximum number of routing rules of a bucket (S3).
const RULES_MAX: usize = 50;
/// The header that makes an object a redirect.
pub const REDIRECT_LOCATION: &str = "x-amz-website-redirect-location";
/// The longest value of [`REDIRECT_LOCATION`], in bytes (S3: 2 KB).
const LOCATION_BYTES_MAX: usize = 2048;
/// The characters that end the host of a URL.
const HOST_ENDS: [char; 3] = ['/', '?', '#'];
/// The default status of a redirect.
const MOVED_PERMANENTLY: u16 = 301;

/// The `WebsiteConfiguration` document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WebsiteConfiguration {
    /// Every request is redirected.
    RedirectAll {
        /// The target host, which a path may follow.
        host: String,
        /// The target protocol; `None` keeps the request's protocol.
        protocol: Option<Protocol>,
    },
    /// The bucket serves objects as pages.
    Pages {
        /// The index document: the suffix for keys that end with `/` and for the root.
        index: String,
        /// The key of the error document for 4xx errors.
        error: Option<String>,
        /// At most [`RULES_MAX`]; the first matching rule applies.
        rules: Vec<RoutingRule>,
    },
}

/// The protocol of a redirect's URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// `http`.
    Http,
    /// `https`.
    Https,
}

/// A conditional redirect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoutingRule {
    /// Matches keys with this prefix.
    pub prefix: Option<String>,
    /// Matches requests that would fail with this status.
    pub error_code: Option<u16>,
    /// The target.
    pub redirect: Redirect,
}

/// A rule's redirect target; unset fields default to the request's values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Redirect {
    /// The protocol.
    pub protocol: Option<Protocol>,
    /// The host, which a path may follow.
    pub host: Option<String>,
    /// The replacement of the key.
    pub key: ReplaceKey,
    /// 301 to 399 except 304; the default is [`MOVED_PERMANENTLY`].
    pub code: Option<u16>,
}

/// How a redirect changes the key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ReplaceKey {
    /// The key stays the same.
    #[default]
    Keep,
    /// This text replaces the prefix of the rule's condition.
    Prefix(String),
    /// This text replaces the whole key.
    Whole(String),
}

/// The parts of a request that redirects depend on.
#[derive(Clone, Copy, Debug)]
pub struct WebsiteRequest<'a> {
    /// The `Host` header, including the port.
    pub host: &'a str,
    /// The protocol of the browser's request.
    pub protocol: Protocol,
    /// The path as it was sent, without the leading slash.
    pub raw_key: &'a str,
    /// The raw query.
    pub query: Option<&'a str>,
}

/// A redirect response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedirectResponse {
    /// The status.
    pub code: u16,
    /// `Location`: ASCII without control characters.
    pub location: String,
}

impl Protocol {
    fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }

    fn named(name: &str) -> Result<Self, S3Error> {
        match name.trim() {
            "http" => Ok(Self::Http),
            "https" => Ok(Self::Https),
            _ => Err(invalid(
                "Invalid protocol, protocol can be http or https. If not defined the protocol will be selected automatically.",
            )),
        }
    }
}

impl WebsiteConfiguration {
    /// Parses a body.
    ///
    /// # Errors
    /// `MalformedXML`; `InvalidArgument` and `InvalidRequest` with AWS's message for contradictory
    /// elements.
    pub fn parse(body: &[u8]) -> Result<Self, S3Error> {
        let (mut all, mut index, mut error, mut rules) = (None, None, None, None);
        let mut parser = PullParser::begin(body, "WebsiteConfiguration")?;
        parser.children(|parser, name| match name {
            "RedirectAllRequestsTo" => once(&mut all, redirect_all(parser)?),
            "IndexDocument" => once(&mut index, only_child(parser, "Suffix")?),
            "ErrorDocument" => once(&mut error, only_child(parser, "Key")?),
            "RoutingRules" => once(&mut rules, routing_rules(parser)?),
            _ => Err(malformed()),
        })?;
        parser.finish()?;
        if let Some((host, protocol)) = all {
            if index.is_some() || error.is_some() || rules.is_some() {
                return Err(argument(
                    "RedirectAllRequestsTo cannot be provided in conjunction with other Routing Rules.",
                    "RedirectAllRequestsTo",
                ));
            }
            return Ok(Self::RedirectAll { host, protocol });
        }
        let index = index.ok_or_else(|| {
            let message = "A value for IndexDocument Suffix must be provided if RedirectAllRequestsTo is empty";
            argument(message, "IndexDocument")
        })?;
        if index.is_empty() || index.contains('/') {
            let message = "The IndexDocument Suffix is not well formed";
            return Err(argument(message, "IndexDocument"));
        }
        if error.as_deref() == Some("") {
            let message = "The ErrorDocument Key is not well formed";
            return Err(argument(message, "ErrorDocument"));
        }
        Ok(Self::Pages {
            index,
            error,
            rules: rules.unwrap_or_default(),
        })
    }

    /// Writes the document.
    pub fn to_xml(&self) -> String {
        let mut document = Document::new("WebsiteConfiguration");
        match self {
            Self::RedirectAll { host, protocol } => {
                document.open("RedirectAllRequestsTo");
                document.text("HostName", host);
                document.optional("Protocol", protocol.map(Protocol::as_str));
                document.close();
            }
            Self::Pages {
                index,
                error,
                rules,
            } => {
                document.open("IndexDocument");
                document.text("Suffix", index);
                document.close();
                if let Some(key) = error {
                    document.open("ErrorDocument");
                    document.text("Key", key);
                    document.close();
                }
                if !rules.is_empty() {
                    document.open("RoutingRules");
                    rules.iter().for_each(|rule| rule.write(&mut document));
                    document.close();
                }
            }
        }
        document.finish()
    }

    /// Whether a `HostName` has more than a host. Release 0.3 cannot read such a document.
    pub fn has_host_with_path(&self) -> bool {
        match self {
            Self::RedirectAll { host, .. } => host.contains(HOST_ENDS),
            Self::Pages { rules, .. } => rules
                .iter()
                .flat_map(|rule| &rule.redirect.host)
                .any(|host| host.contains(HOST_ENDS)),
        }
    }

    /// The redirect that applies before the object is looked up, if any.
    pub fn redirect_before_lookup(&self, request: WebsiteRequest<'_>) -> Option<RedirectResponse> {
        match self {
            Self::RedirectAll { host, protocol } => Some(RedirectResponse {
                code: MOVED_PERMANENTLY,
                location: request.redirect_url(*protocol, Some(host), "", request.raw_key),
            }),
            Self::Pages { rules, .. } => rules
                .iter()
                .filter(|rule| rule.error_code.is_none())
                .find_map(|rule| rule.response(request)),
        }
    }

    /// The redirect for a request that would fail with this status, if any.
    pub fn redirect_after_error(
        &self,
        request: WebsiteRequest<'_>,
        status: u16,
    ) -> Option<RedirectResponse> {
        let Self::Pages { rules, .. } = self else {
            return None;
        };
        rules
            .iter()
            .filter(|rule| rule.error_code == Some(status))
            .find_map(|rule| rule.response(request))
    }
}

impl RoutingRule {
    /// The rest of a raw key, if it has the rule's prefix.
    fn strip_prefix<'a>(&self, raw_key: &'a str) -> Option<&'a str> {
        let mut sent = characters(raw_key);
        for expected in self.prefix.as_deref().unwrap_or_default().chars() {
            sent.next().filter(|(_, one)| *one == expected)?;
        }
        raw_key.get(sent.next().map_or(raw_key.len(), |(at, _)| at)..)
    }

    /// `None` if the key does not have the rule's prefix.
    fn response(&self, request: WebsiteRequest<'_>) -> Option<RedirectResponse> {
        let rest = self.strip_prefix(request.raw_key)?;
        let Redirect {
            protocol,
            host,
            key,
            code,
        } = &self.redirect;
        let (start, rest) = match key {
            ReplaceKey::Keep => ("", request.raw_key),
            ReplaceKey::Whole(new) => (new.as_str(), ""),
            ReplaceKey::Prefix(new) => (new.as_str(), rest),
        };
        Some(RedirectResponse {
            code: code.unwrap_or(MOVED_PERMANENTLY),
            location: request.redirect_url(*protocol, host.as_deref(), start, rest),
        })
    }

    fn write(&self, document: &mut Document) {
        document.open("RoutingRule");
        if self.prefix.is_some() || self.error_code.is_some() {
            document.open("Condition");
            document.optional("KeyPrefixEquals", self.prefix.as_deref());
            let code = self.error_code.map(|code| code.to_string());
            document.optional("HttpErrorCodeReturnedEquals", code.as_deref());
            document.close();
        }
        let Redirect {
            protocol,
            host,
            key,
            code,
        } = &self.redirect;
        document.open("Redirect");
        document.optional("Protocol", protocol.map(Protocol::as_str));
        document.optional("HostName", host.as_deref());
        match key {
            ReplaceKey::Keep => {}
            ReplaceKey::Prefix(prefix) => document.text("ReplaceKeyPrefixWith", prefix),
            ReplaceKey::Whole(key) => document.text("ReplaceKeyWith", key),
        }
        let code = code.map(|code| code.to_string());
        document.optional("HttpRedirectCode", code.as_deref());
        document.close();
        document.close();
    }
}

impl WebsiteRequest<'_> {
    /// The URL whose path is `start` (from a rule) followed by `rest` (from the request's key).
    fn redirect_url(
        self,
        protocol: Option<Protocol>,
        host: Option<&str>,
        start: &str,
        rest: &str,
    ) -> String {
        let protocol = protocol.unwrap_or(self.protocol);
        let host = host.unwrap_or(match self.host.rsplit_once(':') {
            // Drop the port, because it belongs to the request's protocol.
            Some((name, port)) if protocol != self.protocol && !port.ends_with(']') => name,
            _ => self.host,
        });
        let host = host.trim_suffix('/');
        let mut location = Location::new(&format!("{}://{host}/{start}", protocol.as_str()));
        location.push_data(rest);
        location.finish(self.query)
    }
}

/// Checks a value of [`REDIRECT_LOCATION`].
///
/// # Errors
/// `InvalidRedirectLocation` if it is neither a path nor a URL, or too long.
pub fn check_redirect_location(value: &str) -> Result<(), S3Error> {
    let begins = ["/", "http://", "https://"]
        .iter()
        .any(|start| value.starts_with(start));
    if !begins {
        return Err(ErrorCode::InvalidRedirectLocation.into());
    }
    if value.len() > LOCATION_BYTES_MAX {
        let message = "The length of website redirect location cannot exceed 2,048 characters.";
        return Err(S3Error::with(ErrorCode::InvalidRedirectLocation, message));
    }
    Ok(())
}

fn invalid(message: impl Into<String>) -> S3Error {
    S3Error::with(ErrorCode::InvalidRequest, message)
}

fn argument(message: &str, name: &str) -> S3Error {
    S3Error::argument(message, name, "null")
}

/// Checks a `HostName`. As on AWS, the rest of a URL may follow the host.
fn host(text: String) -> Result<String, S3Error> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    let (name, rest) = text.split_at(text.find(HOST_ENDS).unwrap_or(text.len()));
    let has_scheme = name.ends_with(':') && rest.starts_with("//");
    let is_name = (1..=255).contains(&name.len()) && name.bytes().all(plain) && !has_scheme;
    match is_name && rest.len() <= LOCATION_BYTES_MAX && !rest.contains(char::is_control) {
        true => Ok(text),
        false => Err(argument("The HostName is not well formed", "HostName")),
    }
}

fn redirect_all(parser: &mut PullParser<'_>) -> Result<(String, Option<Protocol>), S3Error> {
    let (mut name, mut protocol) = (None, None);
    parser.children(|parser, child| match child {
        "HostName" => once(&mut name, host(parser.text()?)?),
        "Protocol" => once(&mut protocol, Protocol::named(&parser.text()?)?),
        _ => Err(malformed()),
    })?;
    Ok((name.ok_or_else(malformed)?, protocol))
}

fn only_child(parser: &mut PullParser<'_>, expected: &str) -> Result<String, S3Error> {
    let mut text = None;
    parser.children(|parser, child| match child == expected {
        true => once(&mut text, parser.text()?),
        false => Err(malformed()),
    })?;
    text.ok_or_else(malformed)
}

fn routing_rules(parser: &mut PullParser<'_>) -> Result<Vec<RoutingRule>, S3Error> {
    let mut rules = Vec::new();
    parser.children(|parser, child| {
        if child != "RoutingRule" {
            return Err(malformed());
        }
        if rules.len() >= RULES_MAX {
            return Err(invalid(format!(
                "The number of routing rules in a website configuration is limited to {RULES_MAX}."
            )));
        }
        rules.push(routing_rule(parser)?);
        Ok(())
    })?;
    Ok(rules)
}

fn routing_rule(parser: &mut PullParser<'_>) -> Result<RoutingRule, S3Error> {
    let (mut condition, mut redirect) = (None, None);
    parser.children(|parser, child| match child {
        "Condition" => once(&mut condition, read_condition(parser)?),
        "Redirect" => once(&mut redirect, read_redirect(parser)?),
        _ => Err(malformed()),
    })?;
    let (prefix, error_code) = condition.unwrap_or_default();
    Ok(RoutingRule {
        prefix,
        error_code,
        redirect: redirect.ok_or_else(malformed)?,
    })
}

fn read_condition(parser: &mut PullParser<'_>) -> Result<(Option<String>, Option<u16>), S3Error> {
    let (mut prefix, mut code) = (None, None);
    parser.children(|parser, child| match child {
        "KeyPrefixEquals" => once(&mut prefix, parser.text()?),
        "HttpErrorCodeReturnedEquals" => {
            let text = parser.text()?;
            let number = text.trim().parse().ok();
            let number = number.filter(|code| (400..600).contains(code));
            let number = number.ok_or_else(|| {
                invalid(format!(
                    "The provided HTTP error code ({text}) is not valid. Valid codes are 4XX or 5XX."
                ))
            })?;
            once(&mut code, number)
        }
        _ => Err(malformed()),
    })?;
    match (&prefix, code) {
        (None, None) => Err(invalid(
            "Condition cannot be empty. To redirect all requests without a condition, the condition element shouldn't be present.",
        )),
        _ => Ok((prefix, code)),
    }
}

fn read_redirect(parser: &mut PullParser<'_>) -> Result<Redirect, S3Error> {
    let (mut protocol, mut name, mut code) = (None, None, None);
    let (mut prefix, mut whole) = (None, None);
    parser.children(|parser, child| match child {
        "Protocol" => once(&mut protocol, Protocol::named(&parser.text()?)?),
        "HostName" => once(&mut name, host(parser.text()?)?),
        "ReplaceKeyPrefixWith" => once(&mut prefix, parser.text()?),
        "ReplaceKeyWith" => once(&mut whole, parser.text()?),
        "HttpRedirectCode" => {
            let text = parser.text()?;
            let number = text.trim().parse().ok();
            // 304 would make a browser show a page that it does not have.
            let number = number.filter(|code| (301..400).contains(code) && *code != 304);
            let number = number.ok_or_else(|| {
                invalid(format!(
                    "The provided HTTP redirect code ({text}) is not valid. Valid codes are 3XX except 300."
                ))
            })?;
            once(&mut code, number)
        }
        _ => Err(malformed()),
    })?;
    let key = match (prefix, whole) {
        (None, None) => ReplaceKey::Keep,
        (Some(prefix), None) => ReplaceKey::Prefix(prefix),
        (None, Some(key)) => ReplaceKey::Whole(key),
        (Some(_), Some(_)) => {
            return Err(invalid(
                "You can only define ReplaceKeyPrefix or ReplaceKey but not both.",
            ));
        }
    };
    if protocol.is_none() && name.is_none() && code.is_none() && key == ReplaceKey::Keep {
        return Err(malformed());
    }
    Ok(Redirect {
        protocol,
        host: name,
        key,
        code,
    })
}

#[cfg(test)]
mod tests;
