//! Sends mail with links to the web console.

use crate::Service;
use protocol::accounts::AccountsError;
use protocol::mail::{Mail, SERVICE, SendMail};
use protocol::message;
use protocol::metadata::Hidden;
use runtime::{Bus, Link};

pub(crate) struct Mailer {
    pub(crate) bus: Bus,
    /// `console.url`. A link never uses a host from a request, because its sender can choose that.
    pub(crate) console_url: String,
}

impl Mailer {
    pub(crate) fn link(&self, parameters: &[(&str, &str)]) -> String {
        let mut fragment = form_urlencoded::Serializer::new(String::new());
        format!(
            "{}/#{}",
            self.console_url,
            fragment.extend_pairs(parameters).finish()
        )
    }

    /// Returns when the relay has accepted the mail. Only the log has the reason for a failure.
    pub(crate) async fn send(
        &self,
        to: &str,
        subject: &str,
        text: String,
    ) -> Result<(), AccountsError> {
        let mail = SendMail {
            to: Hidden(to.into()),
            subject: subject.into(),
            text: Hidden(text),
        };
        let answer = Link::<Mail>::new(self.bus.clone(), SERVICE)
            .repeat(&mail)
            .await;
        let sent = answer
            .map_err(|error| error.to_string())
            .and_then(|(sent, _)| sent);
        sent.map_err(|why| {
            runtime::warn!("cannot send {subject:?}: {why:?}");
            AccountsError::Unavailable(message!(
                "mail-failed",
                "the email could not be sent; check the address, or try again later"
            ))
        })
    }
}

impl Service {
    pub(crate) fn mailer(&self) -> Result<&Mailer, AccountsError> {
        self.mailer.as_ref().ok_or_else(|| {
            AccountsError::Invalid(message!(
                "no-mail",
                "this node cannot send email; ask an operator"
            ))
        })
    }
}
