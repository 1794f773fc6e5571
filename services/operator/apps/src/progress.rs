//! What a command tells the operator. The job records events in a file, or calls the owner's
//! command line. There, the same functions use the terminal.

use crate::session::{Call, Session};
use crate::{Error, Result};
use app_commands::Event;
use console::report::{format_bytes, printable};
use nix::sys::signal::{SigSet, Signal};
use node_client::output::{self, Output};
use node_client::progress::ProgressLine;
use protocol::apps::EVENTS_BYTES_MAX;
use protocol::text::os_error;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use serde_json::{Value, json};
use std::cell::RefCell;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

/// Output is split into events of this size, because a reader skips an event that is cut off.
const OUTPUT_BYTES_MAX: usize = 4_096;
/// A coded message has its text twice, and JSON can double that.
const MESSAGE_BYTES_MAX: usize = EVENTS_BYTES_MAX / 8;
/// The largest result, which leaves room for some output.
const RESULT_BYTES_MAX: usize = EVENTS_BYTES_MAX * 3 / 4;

/// The job's replacement for the standard output and the standard error.
static SINK: OnceLock<Sink> = OnceLock::new();

thread_local! {
    static DOWNLOAD: RefCell<Option<ProgressLine>> = const { RefCell::new(None) };
}

pub(crate) enum Sink {
    /// The file, and the number of the next event.
    Events(Mutex<(File, u64)>),
    Owner(&'static Session),
}

pub(crate) fn send_to(sink: Sink) {
    let _ = SINK.set(sink);
}

/// Errors are ignored, so that `uninstall` works on a full disk. The line break comes first, to end
/// an event that was written in part.
fn record(event: Event) {
    if let Some(Sink::Events(events)) = SINK.get()
        && let Ok((file, number)) = events.lock().as_deref_mut()
    {
        let _ = file.write_all(format!("\n{}", json!([number, event])).as_bytes());
        *number += 1;
    }
}

fn record_output(kind: fn(String) -> Event, mut text: &str) {
    while !text.is_empty() {
        let (first, rest) = text.split_at(text.floor_char_boundary(OUTPUT_BYTES_MAX));
        record(kind(first.into()));
        text = rest;
    }
}

fn message(text: &str) -> String {
    let mut text = printable(&os_error(&text.trim_end()));
    text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX));
    text
}

pub(crate) fn notice(text: &str) {
    end_download();
    match SINK.get() {
        Some(Sink::Events(_)) => record_output(Event::Output, &printable(text)),
        Some(Sink::Owner(owner)) => _ = owner.report(&Call::Notice(owner.with_host_paths(text))),
        None => output::notice(text),
    }
}

pub(crate) fn warn(text: &str) {
    end_download();
    match SINK.get() {
        Some(Sink::Events(_)) => record(Event::Warning(message(text))),
        Some(Sink::Owner(owner)) => _ = owner.report(&Call::Warning(owner.with_host_paths(text))),
        None => output::warn(text),
    }
}

/// Shows the progress of a pull on a terminal, until the next message.
pub(crate) fn download(done_bytes: u64, total_bytes: u64) {
    match SINK.get() {
        Some(Sink::Events(_)) => {}
        Some(Sink::Owner(owner)) => {
            _ = owner.report(&Call::Download {
                done_bytes,
                total_bytes,
            })
        }
        None => DOWNLOAD.with_borrow_mut(|line| {
            let [done, total] = [done_bytes, total_bytes].map(format_bytes);
            let line = line.get_or_insert_with(|| ProgressLine::new(Duration::MAX));
            line.show(&format!("  {done} of {total}"));
        }),
    }
}

pub(crate) fn end_download() {
    DOWNLOAD.set(None);
}

/// Makes the command run to completion, in spite of Ctrl-C or a closed terminal.
pub(crate) fn block_signals() {
    block_signals_in_thread();
    if let Some(Sink::Owner(owner)) = SINK.get() {
        owner.report(&Call::BlockSignals);
    }
}

pub(crate) fn block_signals_in_thread() {
    let _ = SigSet::from_iter([Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]).thread_block();
}

/// Asks on the terminal. Without input, as over ssh, the answer is no.
pub fn ask_yes_no(question: &str) -> bool {
    if let Some(Sink::Owner(owner)) = SINK.get() {
        return owner.report(&Call::Confirm(question.into()));
    }
    let answer = read_line(&format!("{question} [y/N] ")).unwrap_or_default();
    matches!(&*answer.trim().to_ascii_lowercase(), "y" | "yes")
}

/// Reads one line from the terminal. `None` if there is none, as over ssh.
pub(crate) fn ask(prompt: &str, is_secret: bool) -> Option<String> {
    match SINK.get() {
        Some(Sink::Owner(owner)) => owner.ask(prompt.into(), is_secret),
        Some(Sink::Events(_)) => None,
        None if !io::stdin().is_terminal() => None,
        None if is_secret => read_hidden_line(prompt).ok(),
        None => read_line(prompt).ok().map(|line| line.trim().into()),
    }
}

/// Prompts on the terminal, and reads one line without echo.
pub fn read_hidden_line(prompt: &str) -> io::Result<String> {
    let before = tcgetattr(io::stdin())?;
    let mut no_echo = before.clone();
    no_echo.local_modes.remove(LocalModes::ECHO);
    no_echo.local_modes.insert(LocalModes::ECHONL);
    tcsetattr(io::stdin(), OptionalActions::Now, &no_echo)?;
    let line = read_line(prompt);
    tcsetattr(io::stdin(), OptionalActions::Now, &before)?;
    line
}

fn read_line(prompt: &str) -> io::Result<String> {
    notice(prompt);
    io::stdin().lines().next().unwrap_or(Ok(String::new()))
}

/// Reports the job's result.
pub(crate) fn finish(result: Result<Output, Error>) {
    if let Some(Sink::Owner(owner)) = SINK.get() {
        let result = result.map_err(output::Error::from);
        let mut result = result.map(|(text, facts)| (text, facts.to_string()));
        let (Ok((text, _)) | Err(output::Error::Usage(text) | output::Error::Failed(text))) =
            &mut result;
        *text = owner.with_host_paths(text);
        owner.report(&Call::Finish(result));
        return;
    }
    match result {
        Ok((text, facts)) => {
            record_output(Event::Summary, &text);
            let whole = Event::Succeeded(facts);
            record(match json!(whole).to_string().len() {
                ..=RESULT_BYTES_MAX => whole,
                _ => Event::Succeeded(Value::Null),
            });
        }
        Err(error) => {
            let coded = error.message();
            // A text that was cut or cleaned no longer matches its parameters.
            let clean = message(&coded);
            let why = if *coded == clean { coded } else { clean.into() };
            record(Event::Failed(error.status(), why));
        }
    }
}

/// Where the output of a container's program goes: to `stream`, or in the job to the events.
pub(crate) fn program_output(
    stream: impl Write + Send + 'static,
    kind: fn(String) -> Event,
) -> Box<dyn Write + Send> {
    match SINK.get() {
        Some(_) => Box::new(RecordedOutput(Vec::new(), kind)),
        None => Box::new(stream),
    }
}

/// Holds the first bytes of a character until the others arrive.
struct RecordedOutput(Vec<u8>, fn(String) -> Event);

impl Write for RecordedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.extend(bytes);
        let pending = self
            .0
            .utf8_chunks()
            .last()
            .map_or(0, |last| last.invalid().len());
        let rest = self.0.split_off(self.0.len() - pending);
        record_output(self.1, &String::from_utf8_lossy(&self.0));
        self.0 = rest;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
