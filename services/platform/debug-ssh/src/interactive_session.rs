//! An interactive session: runs one command after another, with line editing if there is a
//! terminal. It is not a shell.

use crate::Server;
use crate::command_line::{CommandLine, LINE_BYTES_MAX};
use crate::line_editor::{Event, LineEditor};
use crate::login::Login;
use crate::session_output::SessionOutput;
use protocol::verbs;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Input from the client.
pub(crate) enum Input {
    /// Bytes from its terminal or pipe.
    Bytes(Vec<u8>),
    /// The new width of its terminal.
    Columns(u32),
    /// The end of its input.
    End,
}

/// The maximum number of inputs queued while a command runs: more than a person types.
pub(crate) const INPUTS_MAX: usize = 32;

/// The next line, or the end of the session.
enum Next {
    Line(String),
    End,
}

/// Runs commands until the client ends the session. `terminal` is the width of its terminal, if
/// there is one. Returns the exit status of the last command.
pub(crate) async fn run(
    server: Arc<Server>,
    login: Login,
    output: SessionOutput,
    terminal: Option<u32>,
    inputs: mpsc::Receiver<Input>,
) -> u8 {
    let mut session = InteractiveSession {
        output,
        terminal: terminal.map(|columns| {
            let mut editor = LineEditor::new(format!("{}> ", server.node));
            editor.set_columns(columns);
            editor
        }),
        server,
        login,
        inputs,
        waiting: Vec::new(),
        line: Vec::new(),
        ended: false,
    };
    let role = session.login.role.as_str();
    let node = session.server.node.clone();
    session
        .note(&format!(
            "Trousseau {node}, role {role}. `help` lists the verbs; Ctrl-D ends.\n"
        ))
        .await;
    let mut status = 0;
    loop {
        session.prompt().await;
        match session.next().await {
            Next::End => return status,
            Next::Line(line) => match line.trim() {
                "" => {}
                "exit" | "quit" | "logout" => return status,
                line => status = session.run(line).await,
            },
        }
    }
}

struct InteractiveSession {
    server: Arc<Server>,
    login: Login,
    output: SessionOutput,
    terminal: Option<LineEditor>,
    inputs: mpsc::Receiver<Input>,
    /// Bytes that have arrived and are not handled yet.
    waiting: Vec<u8>,
    /// Without a terminal: the incomplete line.
    line: Vec<u8>,
    ended: bool,
}

impl InteractiveSession {
    /// Writes `text` if there is a terminal.
    async fn note(&self, text: &str) {
        if self.terminal.is_some() {
            self.output.show(0, text, true).await;
        }
    }

    async fn prompt(&self) {
        if let Some(editor) = &self.terminal {
            self.output.write(editor.draw()).await;
        }
    }

    /// The next line, or the end.
    async fn next(&mut self) -> Next {
        loop {
            let waiting = std::mem::take(&mut self.waiting);
            let mut bytes = waiting.into_iter();
            let mut shown = String::new();
            while let Some(byte) = bytes.next() {
                let (echo, event) = match &mut self.terminal {
                    Some(editor) => editor.feed(byte),
                    None => (String::new(), self.plain(byte)),
                };
                // Each echo prints the whole row again, so only the last echo of a line is needed.
                match event.is_some() || !echo.starts_with('\r') {
                    true => shown.push_str(&echo),
                    false => shown = echo,
                }
                let next = match event {
                    Some(Event::Line(line)) => Next::Line(line),
                    Some(Event::End) => Next::End,
                    Some(Event::Interrupt) => Next::Line(String::new()),
                    None => continue,
                };
                self.waiting = bytes.collect();
                self.output.write(shown).await;
                return next;
            }
            self.output.write(shown).await;
            if self.ended {
                // The last line may have no line feed.
                let line = std::mem::take(&mut self.line);
                return match line.is_empty() {
                    true => Next::End,
                    false => Next::Line(String::from_utf8_lossy(&line).into_owned()),
                };
            }
            let input = self.inputs.recv().await;
            self.take(input);
        }
    }

    fn plain(&mut self, byte: u8) -> Option<Event> {
        match byte {
            b'\n' => {
                let line = std::mem::take(&mut self.line);
                let line = String::from_utf8_lossy(&line);
                Some(Event::Line(line.trim_end_matches('\r').to_owned()))
            }
            // One byte more than allowed is kept, so that the line is refused. The rest is dropped.
            _ if self.line.len() <= LINE_BYTES_MAX => {
                self.line.push(byte);
                None
            }
            _ => None,
        }
    }

    fn take(&mut self, input: Option<Input>) {
        match input {
            Some(Input::Bytes(bytes)) => self.waiting.extend(bytes),
            Some(Input::Columns(columns)) => {
                if let Some(editor) = &mut self.terminal {
                    editor.set_columns(columns);
                }
            }
            Some(Input::End) | None => self.ended = true,
        }
    }

    /// Runs the command in `line` and returns its exit status. Ctrl-C at a terminal stops waiting
    /// for the response, but does not cancel the command.
    async fn run(&mut self, line: &str) -> u8 {
        let terminal = self.terminal.is_some();
        if line == "help" || line == "?" {
            let text = verbs::help(self.login.role) + HELP;
            self.output.show(0, &text, terminal).await;
            return 0;
        }
        let command = match CommandLine::parse(line) {
            Ok(command) => command,
            Err(why) => {
                let text = format!("trousseau: {why}\n");
                self.output.show(2, &text, terminal).await;
                return 2;
            }
        };
        let mut answer = self.login.run(&self.server.console, command).await;
        loop {
            tokio::select! {
                piece = answer.next() => match piece {
                    Some(piece) => {
                        self.output.show(piece.status, &piece.text, terminal).await;
                        if !piece.more {
                            return piece.status;
                        }
                    }
                    None => return 1,
                },
                input = self.inputs.recv(), if !self.ended => {
                    self.take(input);
                    if terminal && let Some(at) = self.waiting.iter().position(|byte| *byte == 3) {
                        self.waiting.drain(..=at);
                        self.output.show(1, "^C\n", terminal).await;
                        return 1;
                    }
                }
            }
        }
    }
}

/// Follows the list of commands in the output of `help`.
const HELP: &str = "\
  help                                print these lines
  exit                                end the session
Each verb takes --json. Arrows edit and recall lines; Ctrl-C stops waiting for an answer.
";
