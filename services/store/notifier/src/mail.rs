//! Sends mail through the relay that the operator has configured.

use crate::receivers::MailRelay;
use crate::starttls::{self, Upgraded};
use lettre::message::Mailbox;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::transport::smtp::authentication::{Credentials, Mechanism};
use lettre::transport::smtp::client::{AsyncSmtpConnection, AsyncTokioStream};
use lettre::transport::smtp::extension::ClientId;
use lettre::{Address, Message};
use outside::{OutsideStream, Tls};
use runtime::Bus;

/// The authentication mechanisms that lettre supports and relays offer over TLS.
const MECHANISMS: [Mechanism; 2] = [Mechanism::Plain, Mechanism::Login];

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
    let message = compose(relay, subject, text)?;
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
fn compose(relay: &MailRelay, subject: &str, text: &str) -> Result<Message, String> {
    // Tells recipients not to answer with an out-of-office reply (RFC 3834).
    let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
    let mut message = Message::builder()
        .message_id(Some(message_id(&relay.from)))
        .from(Mailbox::new(Some("Trousseau".into()), relay.from.clone()))
        // Mail clients decode words that begin with `=?` (RFC 2047), possibly into a line feed.
        .subject(subject.replace("=?", "= ?"))
        .raw_header(HeaderValue::new(automatic, "auto-generated".into()))
        .header(ContentType::TEXT_PLAIN);
    for to in &relay.to {
        message = message.to(Mailbox::new(None, to.clone()));
    }
    let message = message.body(text.to_owned());
    message.map_err(|error| format!("cannot compose the mail: {error}"))
}

/// A random identifier in the domain of the sender (RFC 5322, 3.6.4), which must be ASCII.
fn message_id(sender: &Address) -> String {
    let random: [u8; 16] = runtime::random();
    let domain = Some(sender.domain()).filter(|domain| domain.is_ascii());
    let domain = domain.unwrap_or("trousseau.invalid");
    format!("<{:032x}@{domain}>", u128::from_le_bytes(random))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use proptest::prelude::*;

    /// The lines of a mail's header.
    fn header(subject: &str) -> Vec<String> {
        let relay = MailRelay {
            name: "mail".into(),
            server: "smtp.example.org".try_into().unwrap(),
            from: "node@example.org".parse().unwrap(),
            to: vec!["me@example.org".parse().unwrap()],
            login: None,
            uses_starttls: false,
        };
        let mail = compose(&relay, subject, "text").unwrap().formatted();
        let mail = String::from_utf8(mail).unwrap();
        let (header, _) = mail.split_once("\r\n\r\n").unwrap();
        header.split("\r\n").map(str::to_owned).collect()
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
