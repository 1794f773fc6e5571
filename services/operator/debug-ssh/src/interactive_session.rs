//! An interactive session: runs one command after another, with line editing if there is a
//! terminal. It is not a shell.

use crate::Server;
use crate::command_line::{CommandLine, LINE_BYTES_MAX};
use crate::line_editor::{Event, LineEditor};
use crate::login::Login;
use crate::session_output::SessionOutput;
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
        pending: Vec::new(),
        line: Vec::new(),
        ended: false,
    };
    if terminal.is_some() {
        let (node, role) = (&session.server.node, session.login.role.as_str());
        let text = format!("Trousseau {node}, role {role}. `help` lists commands; Ctrl-D exits.\n");
        session.output.show(0, &text).await;
    }
    let mut status = 0;
    while let Some(line) = session.next().await {
        match line.trim() {
            "" => {}
            "exit" | "quit" | "logout" => break,
            line => status = session.run(line).await,
        }
    }
    status
}

struct InteractiveSession {
    server: Arc<Server>,
    login: Login,
    output: SessionOutput,
    terminal: Option<LineEditor>,
    inputs: mpsc::Receiver<Input>,
    /// Bytes that have arrived and are not handled yet.
    pending: Vec<u8>,
    /// The incomplete line, if there is no terminal.
    line: Vec<u8>,
    ended: bool,
}

impl InteractiveSession {
    /// Prompts for the next line. `None` at the end of the session.
    async fn next(&mut self) -> Option<String> {
        if let Some(editor) = &self.terminal {
            self.output.write(editor.draw()).await;
        }
        loop {
            let mut bytes = std::mem::take(&mut self.pending).into_iter();
            let mut shown = String::new();
            while let Some(byte) = bytes.next() {
                let (echo, event) = match &mut self.terminal {
                    Some(editor) => editor.feed(byte),
                    None => (String::new(), self.feed_plain(byte)),
                };
                // Each echo redraws the whole row, so only the last echo of a line is needed.
                match event.is_some() || !echo.starts_with('\r') {
                    true => shown.push_str(&echo),
                    false => shown = echo,
                }
                let next = match event {
                    Some(Event::Line(line)) => Some(line),
                    Some(Event::End) => None,
                    Some(Event::Interrupt) => Some(String::new()),
                    None => continue,
                };
                self.pending = bytes.collect();
                self.output.write(shown).await;
                return next;
            }
            self.output.write(shown).await;
            if self.ended {
                // The last line may have no line feed.
                let line = std::mem::take(&mut self.line);
                return (!line.is_empty()).then(|| String::from_utf8_lossy(&line).into_owned());
            }
            let input = self.inputs.recv().await;
            self.handle_input(input);
        }
    }

    fn feed_plain(&mut self, byte: u8) -> Option<Event> {
        match byte {
            b'\n' => {
                let line = std::mem::take(&mut self.line);
                let line = String::from_utf8_lossy(&line);
                Some(Event::Line(line.trim_end_matches('\r').to_owned()))
            }
            // Keeps one byte over the limit so that the parser rejects the line, and drops the
            // rest.
            _ if self.line.len() <= LINE_BYTES_MAX => {
                self.line.push(byte);
                None
            }
            _ => None,
        }
    }

    fn handle_input(&mut self, input: Option<Input>) {
        match input {
            Some(Input::Bytes(bytes)) => self.pending.extend(bytes),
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
        let line = if line == "?" { "help" } else { line };
        let command = match CommandLine::parse(line) {
            Ok(command) => command,
            Err(why) => return self.output.usage_error(&why).await,
        };
        let mut answer = self.login.run(&self.server.console, command, None).await;
        loop {
            tokio::select! {
                chunk = answer.next() => match chunk {
                    Some(chunk) => {
                        self.output.show(chunk.status, &chunk.text).await;
                        if !chunk.more {
                            if line == "help" {
                                self.output.show(0, HELP).await;
                            }
                            return chunk.status;
                        }
                    }
                    None => return 1,
                },
                input = self.inputs.recv(), if !self.ended => {
                    self.handle_input(input);
                    if terminal && let Some(at) = self.pending.iter().position(|byte| *byte == 3) {
                        self.pending.drain(..=at);
                        return self.output.show(1, "^C\n").await;
                    }
                }
            }
        }
    }
}

/// Follows the list of commands in the output of `help`.
const HELP: &str = "\
Each command takes --json. `exit` ends the session. The arrow keys edit and recall lines, and Ctrl-C
stops waiting for a response.
";
