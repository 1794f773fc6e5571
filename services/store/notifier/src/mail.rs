//! Sends mail through the relay that the operator has configured.

use crate::receivers::MailRelay;
use crate::starttls::{self, Upgraded};
use lettre::address::Envelope;
use lettre::message::header::{self, ContentType, HeaderName, HeaderValue};
use lettre::message::{Mailbox, Mailboxes};
use lettre::transport::smtp::authentication::{Credentials, Mechanism};
use lettre::transport::smtp::client::{AsyncSmtpConnection, AsyncTokioStream};
use lettre::transport::smtp::extension::ClientId;
use lettre::{Address, Message};
use outside::{OutsideStream, Tls};
use runtime::Bus;

/// The authentication mechanisms that lettre supports and relays offer over TLS.
const MECHANISMS: [Mechanism; 2] = [Mechanism::Plain, Mechanism::Login];
const FALLBACK_DOMAIN: &str = "trousseau.invalid";

/// Sends one mail; returns once the relay has accepted it for every recipient.
/// # Errors
/// A message for the log.
pub(crate) async fn send(
    bus: &Bus,
    tls: &Tls,
    dial_kind: &'static str,
    relay: &MailRelay,
    subject: &str,
    text: &str,
) -> Result<(), String> {
    let message = compose(relay, subject, text);
    let message = message.map_err(|error| format!("cannot compose the mail: {error}"))?;
    let mut stream = OutsideStream::connect(bus, dial_kind, &relay.name).await?;
    let stream: Box<dyn AsyncTokioStream> = if relay.uses_starttls {
        let requested = starttls::request(&mut stream).await;
        requested.map_err(|why| format!("mail relay: {why}"))?;
        Box::new(Upgraded::new(tls.connect(&relay.server, stream).await?))
    } else {
        Box::new(tls.connect(&relay.server, stream).await?)
    };
    let failed = |error: lettre::transport::smtp::Error| format!("mail relay: {error}");
    let connected = AsyncSmtpConnection::connect_with_transport(stream, &ClientId::default()).await;
    let mut connection = connected.map_err(failed)?;
    if let Some((user, password)) = &relay.login {
        let credentials = Credentials::new(user.clone(), password.clone());
        let accepted = connection.auth(&MECHANISMS, &credentials).await;
        accepted.map_err(failed)?;
    }
    let bytes = message.formatted();
    let sent = connection.send(message.envelope(), &bytes).await;
    sent.map_err(failed)?;
    // The relay has accepted the mail, so the reply to QUIT is irrelevant.
    let _ = connection.quit().await;
    Ok(())
}

/// Builds the mail. lettre adds the date and the MIME version, and encodes and folds the headers.
fn compose(relay: &MailRelay, subject: &str, text: &str) -> Result<Message, lettre::error::Error> {
    let sender = |address| Mailbox::new(Some("Trousseau".into()), address);
    // Tells recipients not to answer with an out-of-office reply (RFC 3834).
    let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
    let mut message = Message::builder()
        .envelope(Envelope::new(Some(relay.from.clone()), relay.to.clone())?)
        .message_id(Some(message_id(&relay.from)))
        // The builder needs a sender that it can parse. It refuses a domain with an underscore.
        .from(sender(Address::new_dangerous("node", FALLBACK_DOMAIN)))
        // Mail clients decode words that begin with `=?` (RFC 2047), possibly into a line feed.
        .subject(subject.replace("=?", "= ?"))
        .raw_header(HeaderValue::new(automatic, "auto-generated".into()))
        .header(ContentType::TEXT_PLAIN)
        .body(text.to_owned())?;
    let from = Mailboxes::from(sender(relay.from.clone()));
    let to = Mailboxes::from_iter(relay.to.iter().cloned().map(Mailbox::from));
    message.headers_mut().set(header::From::from(from));
    message.headers_mut().set(header::To::from(to));
    Ok(message)
}

/// Like lettre's parser, but accepts underscores in the domain, as `node.toml` does.
pub(crate) fn parse_address(text: &str) -> Option<Address> {
    let (user, domain) = text.rsplit_once('@')?;
    Address::new(user, domain.replace('_', "x")).ok()?;
    Some(Address::new_dangerous(user, domain))
}

/// A random identifier in the domain of the sender (RFC 5322, 3.6.4), which must be ASCII.
fn message_id(sender: &Address) -> String {
    let random: [u8; 16] = runtime::random();
    let domain = Some(sender.domain()).filter(|domain| domain.is_ascii());
    let domain = domain.unwrap_or(FALLBACK_DOMAIN);
    format!("<{:032x}@{domain}>", u128::from_le_bytes(random))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use proptest::prelude::*;

    fn mail(from: &str, to: &[&str], subject: &str) -> Message {
        let relay = MailRelay {
            name: "mail".into(),
            server: "smtp.example.org".try_into().unwrap(),
            from: parse_address(from).unwrap(),
            to: to.iter().map(|one| parse_address(one).unwrap()).collect(),
            login: None,
            uses_starttls: false,
        };
        compose(&relay, subject, "text").unwrap()
    }

    /// The lines of a mail's header.
    fn header(subject: &str) -> Vec<String> {
        let mail = mail("node@example.org", &["me@example.org"], subject).formatted();
        let mail = String::from_utf8(mail).unwrap();
        let (header, _) = mail.split_once("\r\n\r\n").unwrap();
        header.split("\r\n").map(str::to_owned).collect()
    }

    #[test]
    fn domains_may_have_underscores() {
        let to = ["me@home_lab.example", "b@example.org"];
        let mail = mail("node@_a.example", &to, "subject");
        let envelope = mail.envelope();
        assert_eq!(envelope.from().unwrap().to_string(), "node@_a.example");
        assert!(envelope.to().iter().map(Address::to_string).eq(to));
        let text = String::from_utf8(mail.formatted()).unwrap();
        assert!(text.contains("From: Trousseau <node@_a.example>\r\n"));
        assert!(text.contains("To: me@home_lab.example, b@example.org\r\n"));
        for invalid in ["me", "me@a_b\r\nBcc: c", "me@a_b>", "m e@a_b", "me@"] {
            assert_eq!(parse_address(invalid), None);
        }
    }

    #[test]
    fn each_mail_has_its_own_message_id() {
        let id = || {
            let mut lines = header("subject").into_iter();
            lines
                .find(|line| line.starts_with("Message-ID: <"))
                .unwrap()
        };
        assert!(id().ends_with("@example.org>"));
        assert_ne!(id(), id());
    }

    #[test]
    fn encoded_word_in_subject_is_neutralized() {
        let lines = header("=?utf-8?q?=0A?=");
        assert!(lines.contains(&"Subject: = ?utf-8?q?=0A?=".to_owned()));
    }

    proptest! {
        #[test]
        fn subject_cannot_inject_headers(subject in "(\\PC|\r\nBcc: ){1,200}") {
            let lines = header(&subject);
            prop_assert!(lines.iter().all(|line| line.is_ascii() && line.len() <= 998));
            let fields = lines.iter().filter(|line| !line.starts_with(' '));
            let mut fields: Vec<_> = fields.filter_map(|line| line.split(':').next()).collect();
            fields.sort_unstable();
            prop_assert_eq!(
                fields.join(" "),
                "Auto-Submitted Content-Transfer-Encoding Content-Type Date From MIME-Version Message-ID Subject To"
            );
        }
    }
}
