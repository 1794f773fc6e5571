//! What a command tells the operator: on the command line as text, and in the job as events.

use app_commands::Event;
use console::report::printable;
use node_client::output::{self, Error, Output};
use protocol::apps::EVENTS_BYTES_MAX;
use protocol::text::os_error;
use serde_json::{Value, json};
use std::fs::File;
use std::io::{self, Write};
use std::sync::OnceLock;

/// Output is split into events of this size, because a reader skips an event that is cut off.
const OUTPUT_BYTES_MAX: usize = 4_096;
/// JSON can double the length of a printable message.
const MESSAGE_BYTES_MAX: usize = EVENTS_BYTES_MAX / 4;
/// The largest result, which leaves room for some output.
const RESULT_BYTES_MAX: usize = EVENTS_BYTES_MAX * 3 / 4;

/// The job's replacement for the standard output and the standard error.
static EVENTS: OnceLock<File> = OnceLock::new();

pub(crate) fn record_in(events: File) {
    let _ = EVENTS.set(events);
}

/// Errors are ignored, so that `uninstall` works on a full disk. The line break comes first, to end
/// an event that was written in part.
fn record(event: Event) {
    if let Some(mut file) = EVENTS.get() {
        let _ = file.write_all(format!("\n{}", json!(event)).as_bytes());
    }
}

fn record_output(mut text: &str) {
    while !text.is_empty() {
        let (first, rest) = text.split_at(text.floor_char_boundary(OUTPUT_BYTES_MAX));
        record(Event::Output(first.into()));
        text = rest;
    }
}

fn message(text: &str) -> String {
    let mut text = printable(&os_error(&text.trim_end()));
    text.truncate(text.floor_char_boundary(MESSAGE_BYTES_MAX));
    text
}

pub(crate) fn notice(text: &str) {
    match EVENTS.get() {
        Some(_) => record_output(&printable(text)),
        None => output::notice(text),
    }
}

pub(crate) fn warn(text: &str) {
    match EVENTS.get() {
        Some(_) => record(Event::Warning(message(text))),
        None => output::warn(text),
    }
}

/// Asks on the terminal. Without input, as in the job, the answer is no.
pub fn ask_yes_no(question: &str) -> bool {
    notice(&format!("{question} [y/N] "));
    let mut answer = String::new();
    let _ = std::io::stdin().read_line(&mut answer);
    matches!(&*answer.trim().to_ascii_lowercase(), "y" | "yes")
}

/// Records the job's last event.
pub(crate) fn finish(result: Result<Output, Error>) {
    match result {
        Ok((text, facts)) => {
            record_output(&text);
            let fits = facts.to_string().len() <= RESULT_BYTES_MAX;
            record(Event::Succeeded(if fits { facts } else { Value::Null }));
        }
        Err(Error::Usage(why) | Error::Failed(why)) => record(Event::Failed(message(&why))),
    }
}

/// Where the output of a container's program goes: to `stream`, or in the job to the events.
pub(crate) fn program_output(stream: impl Write + Send + 'static) -> Box<dyn Write + Send> {
    match EVENTS.get() {
        Some(_) => Box::new(RecordedOutput(Vec::new())),
        None => Box::new(stream),
    }
}

/// Holds the first bytes of a character until the others arrive.
struct RecordedOutput(Vec<u8>);

impl Write for RecordedOutput {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.extend(bytes);
        let pending = self
            .0
            .utf8_chunks()
            .last()
            .map_or(0, |last| last.invalid().len());
        let rest = self.0.split_off(self.0.len() - pending);
        record_output(&String::from_utf8_lossy(&self.0));
        self.0 = rest;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
