//! The configuration of the receivers: webhooks, and mail relays for alerts.

use crate::Error;
use crate::mail::parse_address;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use http::uri::{Authority, PathAndQuery};
use lettre::Address;
use protocol::metadata::is_webhook_name;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};

/// The kind of address in the manifest's `dials` section.
pub(crate) const KIND: &str = "webhook";

/// One receiver as the operator has configured it.
#[derive(Serialize, Deserialize)]
pub struct ReceiverSettings {
    /// Its name in the node's configuration.
    pub name: String,
    /// The host of its URL, with the port if the URL has one.
    pub host: String,
    /// The protocol and the protocol-specific settings.
    pub target: Target,
    /// `USER:PASSWORD` in base64 (RFC 7617).
    pub credentials: Option<String>,
}

/// The protocol of a receiver, and the part of its URL after the host.
#[derive(Serialize, Deserialize)]
pub enum Target {
    /// The request target for HTTP without TLS.
    Http(String),
    /// The request target for HTTP with TLS.
    Https(String),
    /// Mail, by SMTP over TLS.
    Mail {
        /// The sender.
        from: String,
        /// The recipients.
        to: Vec<String>,
        /// Whether TLS starts with the STARTTLS command, instead of immediately after connecting.
        uses_starttls: bool,
    },
}

/// One receiver. Its network address is known to the bus only.
#[derive(Clone)]
pub(crate) enum Receiver {
    Webhook(Webhook),
    Mail(MailRelay),
}

/// One webhook: the request's target and headers.
#[derive(Clone)]
pub(crate) struct Webhook {
    /// The webhook's name in the node's configuration.
    pub(crate) name: String,
    /// The name that its certificate must match; `None` for HTTP without TLS.
    pub(crate) tls: Option<ServerName<'static>>,
    /// The `Host` header.
    pub(crate) host: HeaderValue,
    /// The request target.
    pub(crate) target: PathAndQuery,
    /// The `Authorization` header, if any. Never logged.
    pub(crate) authorization: Option<HeaderValue>,
}

/// A relay that sends alerts as mail.
#[derive(Clone)]
pub(crate) struct MailRelay {
    /// Its name in the node's configuration.
    pub(crate) name: String,
    /// The name that its certificate must match.
    pub(crate) server: ServerName<'static>,
    pub(crate) uses_starttls: bool,
    pub(crate) from: Address,
    pub(crate) to: Vec<Address>,
    /// User and password. Never logged.
    pub(crate) login: Option<(String, String)>,
}

impl Receiver {
    pub(crate) fn new(settings: &ReceiverSettings) -> Result<Self, Error> {
        receiver(settings).ok_or_else(|| Error::Receiver(settings.name.clone()))
    }

    /// Logs and skips the invalid ones, which must not stop the alerts of the others.
    pub(crate) fn all_valid(settings: &[ReceiverSettings]) -> Vec<Self> {
        let log = |error: &Error| runtime::error!("{error}; nothing is sent to it");
        let valid = |one| Self::new(one).inspect_err(log).ok();
        settings.iter().filter_map(valid).collect()
    }

    /// Its name in the node's configuration.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Webhook(webhook) => &webhook.name,
            Self::Mail(relay) => &relay.name,
        }
    }
}

fn receiver(settings: &ReceiverSettings) -> Option<Receiver> {
    let name = Some(settings.name.clone()).filter(|name| is_webhook_name(name))?;
    let (host, credentials) = (&settings.host, &settings.credentials);
    Some(match &settings.target {
        Target::Http(target) | Target::Https(target) => Receiver::Webhook(Webhook {
            name,
            tls: match settings.target {
                Target::Https(_) => Some(server_name(host)?),
                _ => None,
            },
            host: HeaderValue::try_from(host).ok()?,
            target: PathAndQuery::try_from(target.as_str()).ok()?,
            authorization: match credentials {
                None => None,
                Some(credentials) => {
                    let mut value = HeaderValue::try_from(format!("Basic {credentials}")).ok()?;
                    value.set_sensitive(true);
                    Some(value)
                }
            },
        }),
        Target::Mail {
            from,
            to,
            uses_starttls,
        } => {
            let to: Option<Vec<_>> = to.iter().map(|one| parse_address(one)).collect();
            Receiver::Mail(MailRelay {
                name,
                server: server_name(host)?,
                uses_starttls: *uses_starttls,
                from: parse_address(from)?,
                to: to.filter(|to| !to.is_empty())?,
                login: match credentials {
                    None => None,
                    Some(credentials) => {
                        let decoded = String::from_utf8(STANDARD.decode(credentials).ok()?).ok()?;
                        let (user, password) = decoded.split_once(':')?;
                        Some((user.to_owned(), password.to_owned()))
                    }
                },
            })
        }
    })
}

/// The TLS server name: the host without its port.
fn server_name(host: &str) -> Option<ServerName<'static>> {
    let authority: Authority = host.parse().ok()?;
    let host = authority.host().trim_matches(['[', ']']).to_owned();
    ServerName::try_from(host).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    fn new(name: &str, host: &str, target: Target, login: Option<&str>) -> Result<Receiver, Error> {
        Receiver::new(&ReceiverSettings {
            name: name.into(),
            host: host.into(),
            target,
            credentials: login.map(str::to_owned),
        })
    }

    fn mail(to: &[&str]) -> Target {
        Target::Mail {
            from: "from@example.org".into(),
            to: to.iter().map(ToString::to_string).collect(),
            uses_starttls: false,
        }
    }

    #[test]
    fn parses_http_https_and_mail_receivers() {
        let to = mail(&["to@example.org", "b@example.org"]);
        let all = [
            new("a", "10.0.0.5:80", Target::Http("/x?y".into()), None),
            new("b", "[::1]:444", Target::Https("/".into()), Some("dTpw")),
            new("c", "mail.example.org", to, Some("dTpwOnE=")),
        ];
        let all = all.map(Result::unwrap);
        let [
            Receiver::Webhook(a),
            Receiver::Webhook(b),
            Receiver::Mail(c),
        ] = all.as_slice()
        else {
            panic!("another number or kind")
        };
        assert_eq!((a.name.as_str(), a.target.as_str()), ("a", "/x?y"));
        assert!(a.tls.is_none() && a.authorization.is_none());
        assert_eq!(b.tls, Some("::1".try_into().unwrap()));
        assert_eq!(b.host, "[::1]:444");
        assert_eq!(b.authorization.as_ref().unwrap(), "Basic dTpw");
        assert_eq!(c.server, "mail.example.org".try_into().unwrap());
        assert_eq!(
            (c.from.to_string(), c.to.len()),
            ("from@example.org".into(), 2)
        );
        assert_eq!(c.login, Some(("u".into(), "p:q".into())));
    }

    #[test]
    fn invalid_receiver_does_not_stop_the_others() {
        let settings = [("a", "me@home lab"), ("b", "me@home_lab.example")];
        let settings = settings.map(|(name, to)| ReceiverSettings {
            name: name.into(),
            host: "mail.example.org".into(),
            target: mail(&[to]),
            credentials: None,
        });
        let valid = Receiver::all_valid(&settings);
        assert_eq!(Vec::from_iter(valid.iter().map(Receiver::name)), ["b"]);
    }

    #[test]
    fn invalid_receivers_are_reported_without_their_secrets() {
        for (name, target, login) in [
            ("a:b", Target::Http("/".into()), "seSame"),
            ("a", Target::Http("no\x7fpath".into()), "seSame"),
            ("a", mail(&[]), "dTpw"),
            ("a", mail(&["seSame"]), "dTpw"),
            ("a", mail(&["to@example.org"]), "seSame"),
        ] {
            let error = new(name, "h", target, Some(login))
                .err()
                .unwrap()
                .to_string();
            assert!(
                error.contains(&format!("{name:?}")) && !error.contains("seSame"),
                "{error}"
            );
        }
    }
}
