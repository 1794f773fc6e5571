//! A logged-in client: sends its commands to the `console` service with the role of its key, and
//! logs each with its exit status.

use crate::command_line::CommandLine;
use crate::console::Console;
use command_syntax::word_before_secrets;
use protocol::inspect::{OperatorCommand, Outcome};
use protocol::roles::Role;
use protocol::trace::Side;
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
    /// A command with the role of this key, and with its fingerprint for the audit log.
    pub(crate) fn command(
        &self,
        words: Vec<String>,
        json: bool,
        input: Option<String>,
    ) -> OperatorCommand {
        let role = self.role;
        OperatorCommand {
            words,
            json,
            input,
            role,
        }
        .by(format!("ssh {self}"))
    }

    /// Sends a command to the `console` service, which parses it and checks the role. `input` is
    /// the client's standard input: file arguments refer to its machine, so they are not read.
    pub(crate) async fn run(
        &self,
        console: &Console,
        command: CommandLine,
        input: Option<String>,
    ) -> Response {
        let quoted = quoted_command(&command.words.join(" "));
        let trace = trace::begin(Side::Served, "ssh", &"command");
        let command = self.command(command.words, command.json, input);
        Response {
            chunks: console.ask(command).await,
            login: self.clone(),
            command: quoted,
            trace: Some(trace),
        }
    }
}

impl std::fmt::Display for Login {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let role = self.role.as_str();
        write!(f, "{} {} {role}", self.peer, self.fingerprint)
    }
}

/// The `console` service's response to one command. Writes one log line when the response is
/// complete or dropped.
pub(crate) struct Response {
    chunks: mpsc::Receiver<Outcome>,
    login: Login,
    command: String,
    trace: Option<CallInProgress>,
}

impl Response {
    /// Omits the log line. The audit log is not affected.
    pub(crate) fn skip_log(&mut self) {
        if let Some(trace) = self.trace.take() {
            trace.over(0, 0);
        }
    }

    /// The next chunk; the last one has `more == false`. `None` if the response is truncated.
    pub(crate) async fn next(&mut self) -> Option<Outcome> {
        let chunk = self.chunks.recv().await;
        if let Some(last) = chunk.as_ref().filter(|chunk| !chunk.more)
            && let Some(trace) = self.trace.take()
        {
            trace.over(0, 0);
            let Self { login, command, .. } = self;
            match last.status {
                2 => runtime::warn!("{login} refused: {command} is not a valid command"),
                status => runtime::info!("{login} ran {command}: status {status}"),
            }
        }
        chunk
    }
}

impl Drop for Response {
    fn drop(&mut self) {
        if self.trace.take().is_some() {
            runtime::info!("{} ran {}: no exit status", self.login, self.command);
        }
    }
}

/// Like [`quoted`], but without arguments that can be secret, because any key can read the log.
pub(crate) fn quoted_command(line: &str) -> String {
    let mut words = line.split_whitespace();
    let position = word_before_secrets(&Vec::from_iter(words.clone()));
    match position.and_then(|at| words.nth(at)) {
        Some(first) => {
            // `unlock` has no subcommand, so its next word would be the key.
            let second = words
                .next()
                .filter(|second| first != "unlock" && !second.contains('='));
            quoted(format!("{first} {}", second.unwrap_or_default()).trim_end())
        }
        // The command may be mistyped.
        None if line.contains(" set ") => {
            quoted(line.split_inclusive('=').next().unwrap_or_default())
        }
        None => quoted(line),
    }
}

/// Quotes, escapes and truncates client-supplied text for the log.
pub(crate) fn quoted(text: &str) -> String {
    let short: String = text.chars().take(LOGGED_CHARS_MAX).collect();
    let dots = if short.len() < text.len() { "…" } else { "" };
    format!("{short:?}{dots}")
}
