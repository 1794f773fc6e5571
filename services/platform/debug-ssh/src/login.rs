//! A logged-in client: sends its commands to the `console` service with the role of its key, and
//! logs each with its exit status.

use crate::command_line::CommandLine;
use crate::console::Console;
use protocol::inspect::{Outcome, Verb};
use protocol::trace::Side;
use protocol::verbs::{self, Role};
use runtime::trace::{self, CallInProgress};
use std::net::SocketAddr;
use tokio::sync::mpsc;

/// The maximum number of characters of a client's text in a log line.
const LOGGED_CHARS_MAX: usize = 120;

/// The address, key and role of a client that has logged in.
#[derive(Debug, Clone)]
pub(crate) struct Login {
    pub(crate) peer: SocketAddr,
    pub(crate) fingerprint: String,
    pub(crate) role: Role,
}

impl Login {
    /// Sends a command to the `console` service. Unknown commands are sent too, because the
    /// service's response explains the error; they are logged as refused.
    pub(crate) async fn run(&self, console: &Console, command: CommandLine) -> Answer {
        let words: Vec<&str> = command.words.iter().map(String::as_str).collect();
        let quoted = quoted(&words.join(" "));
        let known = verbs::find(&words);
        if known.is_none() {
            runtime::warn!("{self} refused: {quoted} is not a verb");
        }
        // The trace counts by the command's first word only: the other words may be any text.
        let kind = known.map_or("refused", |form| form.words.first().copied().unwrap_or(""));
        let begun = trace::begin(Side::Served, "ssh", &kind);
        let verb = Verb {
            words: command.words,
            json: command.json,
            // A file in the command is on the client's machine, and is not read.
            input: None,
            role: self.role,
        };
        Answer {
            pieces: console.ask(verb.by(format!("ssh {self}"))).await,
            login: self.clone(),
            command: quoted,
            begun: Some(begun),
        }
    }
}

impl std::fmt::Display for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} {} {}",
            self.peer,
            self.fingerprint,
            self.role.as_str()
        )
    }
}

/// The `console` service's response to one command. Writes one log line when the response is
/// complete or dropped.
pub(crate) struct Answer {
    pieces: mpsc::Receiver<Outcome>,
    login: Login,
    command: String,
    begun: Option<CallInProgress>,
}

impl Answer {
    /// The next piece; the last one has `more == false`. `None` if the answer is cut off.
    pub(crate) async fn next(&mut self) -> Option<Outcome> {
        let piece = self.pieces.recv().await;
        if let Some(last) = piece.as_ref().filter(|piece| !piece.more)
            && let Some(begun) = self.begun.take()
        {
            begun.over(0, 0);
            let status = last.status;
            runtime::info!("{} ran {}: status {status}", self.login, self.command);
        }
        piece
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        if self.begun.take().is_some() {
            runtime::info!("{} ran {} and did not wait", self.login, self.command);
        }
    }
}

/// A client's text for the log: quoted, escaped and of limited length.
pub(crate) fn quoted(text: &str) -> String {
    let short: String = text.chars().take(LOGGED_CHARS_MAX).collect();
    let dots = if short.len() < text.len() { "…" } else { "" };
    format!("{short:?}{dots}")
}
