//! The receivers of bucket events and alerts, configured with `--webhook NAME=URL` or `[webhooks]`.
//!
//! Each process gets only the parts that it needs: the bus gets the addresses, the frontend gets
//! the names, and the notifier gets the request details. Only the request details contain secrets.

use crate::encoding::written_as;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use manifests::Destination;
use percent_encoding::percent_decode_str;
use protocol::metadata::{WEBHOOK_NAME_BYTES_MAX, is_webhook_name};
use protocol::resolver::HOST_BYTES_MAX;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// The maximum number of webhooks on a node.
pub const WEBHOOKS_MAX: usize = 16;
/// The maximum URL length in bytes.
pub const URL_BYTES_MAX: usize = 1_024;

/// The scheme of a URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scheme {
    /// HTTP without TLS.
    Http,
    /// HTTP over TLS.
    Https,
    /// Mail, by SMTP over TLS.
    Smtps,
    /// Mail, by SMTP with mandatory STARTTLS.
    Smtp,
}

impl Scheme {
    fn as_str(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::Smtps => "smtps",
            Self::Smtp => "smtp",
        }
    }

    fn is_mail(self) -> bool {
        matches!(self, Self::Smtps | Self::Smtp)
    }

    /// The default port (RFC 9110, 4.2; RFC 8314, 7.3; RFC 6409, 3.1).
    fn port(self) -> u16 {
        match self {
            Self::Http => 80,
            Self::Https => 443,
            Self::Smtps => 465,
            Self::Smtp => 587,
        }
    }
}

/// All webhooks of a node, by name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Webhooks(BTreeMap<WebhookName, Url>);

/// A name that the operator has chosen. The notification rules of a bucket refer to it in an ARN,
/// which allows few characters.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub(crate) struct WebhookName(String);
written_as!(String, WebhookName);

/// The parts of `https://[USER:PASSWORD@]HOST[:PORT][/PATH][?QUERY]`. No part contains a space or a
/// control character.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Url {
    /// The protocol.
    pub scheme: Scheme,
    /// The bus connects to this host: an address or a name, and the port.
    pub destination: Destination,
    /// The value of the `Host` header: the host as the operator wrote it.
    pub host: String,
    /// The request target: path and query. For mail: the sender and the recipients, separated by
    /// commas.
    pub target: String,
    /// The credentials of HTTP's Basic scheme (RFC 7617) in base64.
    pub credentials: Option<String>,
}
written_as!(String, Url);

/// Leaves out everything that can be secret. That includes paths, because many services have tokens
/// in them.
impl fmt::Debug for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}/…", self.scheme.as_str(), self.destination)
    }
}

impl Webhooks {
    /// Adds a webhook, written as `NAME=URL`.
    ///
    /// # Errors
    /// An error message that contains no secret part of the URL.
    pub fn add(&mut self, text: &str) -> Result<(), String> {
        let (name, url) = text
            .split_once('=')
            .ok_or("expected NAME=URL, for example orders=https://example.org/events")?;
        let name = WebhookName::try_from(name.to_owned())?;
        let url = Url::parse(url).map_err(|why| format!("{}: {why}", name.0))?;
        if self.0.contains_key(&name) {
            return Err(format!("two webhooks are named {:?}", name.0));
        }
        if self.0.len() >= WEBHOOKS_MAX {
            return Err(format!("at most {WEBHOOKS_MAX} webhooks"));
        }
        self.0.insert(name, url);
        Ok(())
    }

    pub(crate) fn overridden_by(mut self, overrides: Self) -> Self {
        self.0.extend(overrides.0);
        self
    }

    /// The number of webhooks.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no webhooks.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the names and URLs.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Url)> {
        self.0.iter().map(|(name, url)| (name.0.as_str(), url))
    }

    /// Whether a webhook has this name.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.keys().any(|one| one.0 == name)
    }

    /// The names of the webhooks that send mail.
    pub(crate) fn mail_names(&self) -> impl Iterator<Item = &str> {
        let mail_names = |(_, url): &(&WebhookName, &Url)| url.scheme.is_mail();
        let mail_names = self.0.iter().filter(mail_names);
        mail_names.map(|(name, _)| name.0.as_str())
    }

    /// Whether any webhook needs a DNS lookup.
    pub fn have_host_names(&self) -> bool {
        let is_name = |url: &Url| matches!(url.destination, Destination::Host { .. });
        self.0.values().any(is_name)
    }

    /// `NAME=HOST:PORT`, separated by spaces: the hosts that the bus may connect to.
    pub fn addresses(&self) -> String {
        let each = |(name, url): (&WebhookName, &Url)| format!("{}={}", name.0, url.destination);
        self.0.iter().map(each).collect::<Vec<_>>().join(" ")
    }

    /// The webhook names that bucket notification rules can refer to.
    pub fn names(&self) -> Vec<String> {
        let receivers = self.0.iter().filter(|(_, url)| !url.scheme.is_mail());
        receivers.map(|(name, _)| name.0.clone()).collect()
    }

    /// One line per webhook: `NAME SCHEME HOST TARGET CREDENTIALS`, with `-` for absent
    /// credentials. Contains secrets.
    pub fn requests(&self) -> String {
        let each = |(name, url): (&WebhookName, &Url)| {
            let credentials = url.credentials.as_deref().unwrap_or("-");
            let scheme = url.scheme.as_str();
            let (host, target) = (&url.host, &url.target);
            format!("{} {scheme} {host} {target} {credentials}\n", name.0)
        };
        self.0.iter().map(each).collect()
    }
}

impl TryFrom<String> for WebhookName {
    type Error = String;

    fn try_from(name: String) -> Result<Self, String> {
        match is_webhook_name(&name) {
            true => Ok(Self(name)),
            false => Err(format!(
                "{name:?} is not a valid webhook name: use up to {WEBHOOK_NAME_BYTES_MAX} of a-z, A-Z, 0-9, '-', '_' and '.'"
            )),
        }
    }
}

impl TryFrom<String> for Url {
    type Error = String;

    fn try_from(url: String) -> Result<Self, String> {
        Self::parse(&url)
    }
}

impl Url {
    /// The sender and the recipients of mail.
    pub fn mailboxes(&self) -> (String, Vec<String>) {
        let mut all = self.target.split(',').map(str::to_owned);
        (all.next().unwrap_or_default(), all.collect())
    }

    /// # Errors
    /// An error message that reveals no part of the URL except the host.
    fn parse(url: &str) -> Result<Self, String> {
        if url.len() > URL_BYTES_MAX {
            return Err(format!("the URL has more than {URL_BYTES_MAX} bytes"));
        }
        let (scheme, rest) = url.split_once("://").ok_or("expected https://HOST/PATH")?;
        let scheme = match scheme.to_ascii_lowercase().as_str() {
            "http" => Scheme::Http,
            "https" => Scheme::Https,
            "smtps" => Scheme::Smtps,
            "smtp" => Scheme::Smtp,
            _ => return Err("expected https://HOST/PATH, or smtp[s]://HOST/ADDRESS for alerts by mail: no other scheme is supported".into()),
        };
        let (authority, target) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        let (user, host) = match authority.rsplit_once('@') {
            None => (None, authority),
            Some((user, host)) => (Some(user), host),
        };
        let (ip, host, port) = host_of(host)?;
        let target = match scheme {
            Scheme::Smtps | Scheme::Smtp => mailboxes_of(user, target)?,
            Scheme::Http | Scheme::Https => target_of(target)?,
        };
        let at = port.unwrap_or(scheme.port());
        Ok(Self {
            scheme,
            destination: match ip {
                Some(ip) => Destination::Address(SocketAddr::new(ip, at)),
                None => Destination::Host {
                    name: host.clone(),
                    port: at,
                },
            },
            host: port.map_or(host.clone(), |port| format!("{host}:{port}")),
            target,
            credentials: user.map(basic).transpose()?,
        })
    }
}

/// The sender and the recipients of `/ADDRESS[,ADDRESS]...`, separated by commas. If the user name
/// is a mail address, it is the sender, because many relays require that. Otherwise the first
/// recipient is the sender.
fn mailboxes_of(user: Option<&str>, target: &str) -> Result<String, String> {
    let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let recipients = decoded(target.trim_prefix('/'));
    let first = recipients.split(',').next().unwrap_or_default();
    let user = user.and_then(|user| user.split(':').next()).map(decoded);
    let sender = user.filter(|user| is_mailbox(user));
    let sender = sender.as_deref().unwrap_or(first);
    match recipients.split(',').all(is_mailbox) {
        true => Ok(format!("{sender},{recipients}")),
        false => Err("expected smtp[s]://USER:PASSWORD@HOST/ADDRESS, with a mail address such as me@example.org at the end; separate several by commas".into()),
    }
}

/// Whether `text` is a mail address of the usual form: RFC 5321's Mailbox without quotes and
/// without numeric hosts.
pub(crate) fn is_mailbox(text: &str) -> bool {
    let is_dot_atom = |text: &str, punctuation: &[u8]| {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || punctuation.contains(&byte);
        text.split('.')
            .all(|word| !word.is_empty() && word.bytes().all(plain))
    };
    text.rsplit_once('@').is_some_and(|(local, host)| {
        local.len() <= 64 && is_dot_atom(local, b"!#$%&'*+-/=?^_`{|}~") && is_host_name(host)
    })
}

/// Whether `text` is a host name (RFC 1123, 2.1). Underscores are also accepted.
fn is_host_name(text: &str) -> bool {
    let is_label = |label: &str| {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        (1..=63).contains(&label.len())
            && label.bytes().all(plain)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    // The last label must not be numeric, which distinguishes a name from an IP address.
    let last = text.rsplit('.').next().unwrap_or_default();
    let is_number = last.bytes().all(|byte| byte.is_ascii_digit());
    text.len() <= HOST_BYTES_MAX && !is_number && text.split('.').all(is_label)
}

/// Decodes the percent-encoded `USER:PASSWORD` of a URL and encodes it for HTTP's Basic scheme.
fn basic(user: &str) -> Result<String, String> {
    if !has_only(user, b"!$&'()*+,;=:-._~@") {
        return Err("USER:PASSWORD allows letters, digits and -._~!$&'()*+,;=@ : write other characters as %XX".into());
    }
    let (user, password) = user.split_once(':').unwrap_or((user, ""));
    let [user, password] = [user, password].map(|part| percent_decode_str(part).collect());
    let both: Vec<u8> = [user, vec![b':'], password].concat();
    if both.iter().any(u8::is_ascii_control) {
        return Err("USER:PASSWORD contains a control character (RFC 7617)".into());
    }
    Ok(STANDARD.encode(both))
}

/// Parses `HOST[:PORT]` into the IP address (`None` for a host name), the value for the `Host`
/// header, and the optional port.
fn host_of(text: &str) -> Result<(Option<IpAddr>, String, Option<u16>), String> {
    let end = match text.starts_with('[') {
        true => text.find(']').map_or(text.len(), |at| at + 1),
        false => text.find(':').unwrap_or(text.len()),
    };
    let (host, port) = text.split_at(end);
    let port = port_of(port)?;
    if host.eq_ignore_ascii_case("localhost") {
        return Ok((Some(Ipv4Addr::LOCALHOST.into()), "localhost".into(), port));
    }
    if is_host_name(host) {
        return Ok((None, host.to_ascii_lowercase(), port));
    }
    let bracketed = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let ip: Option<IpAddr> = match bracketed {
        Some(v6) => v6.parse::<Ipv6Addr>().ok().map(IpAddr::from),
        None => host.parse::<Ipv4Addr>().ok().map(IpAddr::from),
    };
    let ip = ip.ok_or_else(|| {
        format!("{host:?} is neither a host name nor an IP address, such as example.org, 192.168.1.5 or [2001:db8::5]")
    })?;
    let link_local = matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local());
    if ip.is_unspecified() || ip.is_multicast() || ip == Ipv4Addr::BROADCAST || link_local {
        return Err(format!("{host} is not a routable unicast address"));
    }
    Ok((Some(ip), host.to_ascii_lowercase(), port))
}

/// Parses `:PORT`; `None` for an empty string.
fn port_of(text: &str) -> Result<Option<u16>, String> {
    if text.is_empty() {
        return Ok(None);
    }
    let digits = text
        .strip_prefix(':')
        .filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()));
    let port = digits.and_then(|digits| digits.parse().ok());
    port.filter(|port| *port != 0)
        .map(Some)
        .ok_or_else(|| "after HOST: expected :PORT, from 1 to 65535".into())
}

/// The request target of a URL's path and query (RFC 9112, 3.2.1).
fn target_of(text: &str) -> Result<String, String> {
    if text.contains('#') {
        return Err("a fragment (#…) is not part of a request: remove it".into());
    }
    if !has_only(text, b"/?:@!$&'()*+,;=-._~") {
        return Err("PATH?QUERY allows letters, digits and /?:@!$&'()*+,;=-._~ : write other characters as %XX".into());
    }
    Ok(match text.starts_with('/') {
        true => text.to_owned(),
        false => format!("/{text}"),
    })
}

/// Whether a URL component has only letters, digits, `punctuation`, and `%` with two hexadecimal
/// digits (RFC 3986, 2).
fn has_only(text: &str, punctuation: &[u8]) -> bool {
    let mut pieces = text.split('%');
    let plain = |piece: &str| {
        let mut bytes = piece.bytes();
        bytes.all(|byte| byte.is_ascii_alphanumeric() || punctuation.contains(&byte))
    };
    let escaped = |piece: &str| {
        let digits = piece.as_bytes().first_chunk::<2>();
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)) && plain(piece)
    };
    pieces.next().is_none_or(plain) && pieces.all(escaped)
}

#[cfg(test)]
mod tests;
