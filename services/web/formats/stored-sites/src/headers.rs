//! The file `_headers`: a line with a path or URL, followed by the headers for it.
//!
//! Source: <https://developers.cloudflare.com/pages/configuration/headers/>

use crate::pattern::{Pattern, SiteRequest, Template, each_line, split_url};
use crate::site::HEADERS_FILE;
use http::header::STRICT_TRANSPORT_SECURITY;
use http::{HeaderMap, HeaderName, HeaderValue};
use s3_wire::query::encode_into;

const RULES_MAX: usize = 2_000;
/// The maximum number and total size of custom headers in one response. Further headers are
/// omitted.
const RESPONSE_HEADERS_MAX: usize = 64;
const RESPONSE_BYTES_MAX: usize = 32 << 10;
/// The headers that describe the connection or the transfer, which only the server can set.
const RESERVED: [&str; 13] = [
    "accept-ranges",
    "alt-svc",
    "connection",
    "content-length",
    "content-range",
    "date",
    "etag",
    "keep-alive",
    "proxy-connection",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
];

#[derive(Debug, Default)]
pub(crate) struct Headers(Vec<Rule>);

#[derive(Debug)]
struct Rule {
    pattern: Pattern,
    /// A name without a value removes any values that earlier rules set for that header.
    headers: Vec<(HeaderName, Option<Template>)>,
}

impl Headers {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let mut rules: Vec<Rule> = Vec::new();
        each_line(HEADERS_FILE, text, |line| {
            if !line.starts_with('/') && split_url(line).is_none() {
                let rule = rules.last_mut();
                return rule.ok_or("expected a path that begins with /")?.add(line);
            }
            if rules.len() >= RULES_MAX {
                return Err(format!("more than {RULES_MAX} paths"));
            }
            let (pattern, headers) = (Pattern::parse(line)?, Vec::new());
            rules.push(Rule { pattern, headers });
            Ok(())
        })?;
        Ok(Self(rules))
    }

    /// The headers of all rules that match, in their order.
    pub(crate) fn of(&self, visit: SiteRequest<'_>) -> HeaderMap {
        let (mut headers, mut bytes) = (HeaderMap::new(), 0);
        for rule in &self.0 {
            let Some(captures) = rule.pattern.matches(visit) else {
                continue;
            };
            for (name, template) in &rule.headers {
                let Some(template) = template else {
                    headers.remove(name);
                    continue;
                };
                if bytes > RESPONSE_BYTES_MAX {
                    continue;
                }
                let mut value = String::new();
                for (text, is_from_request) in template.expand(&captures) {
                    match is_from_request {
                        true => encode_into(&mut value, text, true),
                        false => value.push_str(text),
                    }
                }
                bytes += name.as_str().len() + value.len();
                if bytes <= RESPONSE_BYTES_MAX
                    && headers.len() < RESPONSE_HEADERS_MAX
                    && let Ok(value) = HeaderValue::from_bytes(value.as_bytes())
                    && !headers.get_all(name).iter().any(|known| *known == value)
                {
                    headers.append(name, value);
                }
            }
        }
        if !visit.uses_tls {
            headers.remove(STRICT_TRANSPORT_SECURITY); // RFC 6797, 7.2
        }
        headers
    }
}

impl Rule {
    fn add(&mut self, line: &str) -> Result<(), String> {
        let (text, value) = match (line.strip_prefix('!'), line.split_once(':')) {
            (Some(name), _) => (name.trim(), None),
            (None, Some((name, value))) => (name.trim(), Some(value.trim())),
            (None, None) => {
                return Err("expected `Name: value`, or a path that begins with /".into());
            }
        };
        let name = HeaderName::try_from(text).or(Err(format!("{text:?} is not a header name")))?;
        if name == "basic-auth" {
            return Err("Basic-Auth is not supported; use `trousseau site password`".into());
        }
        if RESERVED.contains(&name.as_str()) {
            return Err(format!("only the server can set {text}"));
        }
        if value.is_some_and(|value| HeaderValue::from_bytes(value.as_bytes()).is_err()) {
            return Err(format!("the value of {text} has a control character"));
        }
        if self.headers.len() >= RESPONSE_HEADERS_MAX {
            return Err(format!(
                "more than {RESPONSE_HEADERS_MAX} headers for one path"
            ));
        }
        let names: Vec<_> = self.pattern.names().collect();
        let template = value.map(|value| Template::parse(value, &names));
        self.headers.push((name, template.transpose()?));
        Ok(())
    }
}
