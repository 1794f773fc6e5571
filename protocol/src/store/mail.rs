//! The conversation with `mailer`, which sends invitations and other links to users.
//!
//! The service exits when it is idle, so clients repeat a call whose response was lost. The
//! recipient may then get the mail twice.

use crate::metadata::Hidden;
use crate::wire::Conversation;
use serde::{Deserialize, Serialize};

/// The name of the service. It runs on nodes with a mail relay.
pub const SERVICE: &str = "_mailer";

/// Marker of this conversation.
pub enum Mail {}

impl Conversation for Mail {
    type Call = SendMail;
    /// `Ok` once the relay has accepted the mail.
    type Answer = Result<(), String>;
    const NAME: &'static str = "user-mail";
    const NUMBER: u8 = 77;
    const VERSION: u8 = 1;
}

/// One mail in plain text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendMail {
    /// The recipient's address.
    pub to: Hidden<String>,
    /// The subject.
    pub subject: String,
    /// The body.
    pub text: Hidden<String>,
}
