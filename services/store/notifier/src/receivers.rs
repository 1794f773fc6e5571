//! The configuration of the receivers: webhooks, and mail relays for alerts.

use crate::Error;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::HeaderValue;
use http::uri::{Authority, PathAndQuery};
use lettre::Address;
use protocol::metadata::is_webhook_name;
use rustls::pki_types::ServerName;

/// The kind of address in the manifest's `dials` section.
pub(crate) const KIND: &str = "webhook";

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
    pub(crate) from: Address,
    pub(crate) to: Vec<Address>,
    /// User and password. Never logged.
    pub(crate) login: Option<(String, String)>,
}

impl Receiver {
    /// Its name in the node's configuration.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Webhook(webhook) => &webhook.name,
            Self::Mail(relay) => &relay.name,
        }
    }
}

/// Parses the setting `webhooks`: one line `NAME SCHEME HOST TARGET CREDENTIALS` per receiver. `-`
/// stands for no credentials. The target of a mail relay is the sender and the recipients,
/// separated by commas.
///
/// # Errors
/// [`Error::Receiver`] with the number of the first malformed line.
pub(crate) fn parse(setting: &str) -> Result<Vec<Receiver>, Error> {
    let lines = setting.lines().enumerate();
    lines
        .map(|(at, line)| receiver(line).ok_or(Error::Receiver(at + 1)))
        .collect()
}

fn receiver(line: &str) -> Option<Receiver> {
    let words: Vec<&str> = line.split(' ').collect();
    let &[name, scheme, host, target, credentials] = words.as_slice() else {
        return None;
    };
    let name = Some(name.to_owned()).filter(|name| is_webhook_name(name))?;
    let credentials = Some(credentials).filter(|text| *text != "-");
    Some(match scheme {
        "http" | "https" => Receiver::Webhook(Webhook {
            name,
            tls: match scheme {
                "https" => Some(server_name(host)?),
                _ => None,
            },
            host: HeaderValue::try_from(host).ok()?,
            target: PathAndQuery::try_from(target).ok()?,
            authorization: match credentials {
                None => None,
                Some(credentials) => {
                    let mut value = HeaderValue::try_from(format!("Basic {credentials}")).ok()?;
                    value.set_sensitive(true);
                    Some(value)
                }
            },
        }),
        "smtps" => {
            let addresses: Result<Vec<Address>, _> = target.split(',').map(str::parse).collect();
            let mut addresses = addresses.ok()?.into_iter();
            Receiver::Mail(MailRelay {
                name,
                server: server_name(host)?,
                from: addresses.next()?,
                to: Some(addresses.collect()).filter(|to: &Vec<_>| !to.is_empty())?,
                login: match credentials {
                    None => None,
                    Some(credentials) => {
                        let both = String::from_utf8(STANDARD.decode(credentials).ok()?).ok()?;
                        let (user, password) = both.split_once(':')?;
                        Some((user.to_owned(), password.to_owned()))
                    }
                },
            })
        }
        _ => return None,
    })
}

/// The host without its port, as certificates name it.
fn server_name(host: &str) -> Option<ServerName<'static>> {
    let authority: Authority = host.parse().ok()?;
    let host = authority.host().trim_matches(['[', ']']).to_owned();
    ServerName::try_from(host).ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn each_scheme_has_its_parts() {
        let all = parse(
            "a http 10.0.0.5:80 /x?y -\n\
             b https [::1]:444 / dTpw\n\
             c smtps mail.example.org from@example.org,to@example.org,b@example.org dTpwOnE=\n",
        );
        let all = all.unwrap();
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
        assert!(parse("").unwrap().is_empty());
    }

    #[test]
    fn malformed_lines_are_reported_without_their_text() {
        for wrong in [
            "",
            "a",
            "a http b /",
            "a http b / seSame more",
            "a:b http h / seSame",
            "a http b no\x7fpath seSame",
            "a ftp b / seSame",
            "a smtps b only@example.org seSame",
            "a smtps b from@example.org,seSame dTpw",
        ] {
            let error = parse(&format!("a http h / -\n{wrong}\n")).err();
            let error = error.unwrap().to_string();
            assert!(
                error.contains("line 2") && !error.contains("seSame"),
                "{error}"
            );
        }
    }
}
