//! The progress and the result of a command. `installer` appends each event to a file as one line
//! of JSON, `[NUMBER, EVENT]`, and the `console` service gets the end of that file from `apps`.

use protocol::apps::Report;
use protocol::inspect::TEXT_BYTES_MAX;
use protocol::message::Message;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The length of the output that is shown. The result must fit into the same response.
const OUTPUT_BYTES_MAX: usize = TEXT_BYTES_MAX / 3;

/// One step of a command.
#[derive(Debug, Serialize, Deserialize)]
pub enum Event {
    /// Text for the standard error, which need not end with a line break.
    Output(String),
    /// The standard output of a container's program.
    Printed(String),
    /// A part of the result as text.
    Summary(String),
    /// A problem that does not stop the command.
    Warning(String),
    /// The last event of a command that has succeeded, with its result as `--json` prints it.
    Succeeded(#[serde(with = "large_value")] Value),
    /// The last event of a command that has failed, with its exit status and the reason.
    Failed(u8, Message),
}

impl Event {
    /// The whole events of a report, with their numbers. A command counts from 0.
    pub fn all_in(report: &Report) -> impl Iterator<Item = (u64, Self)> {
        // The first line and the last one can be incomplete.
        let lines = report.events.split(|byte| *byte == b'\n');
        lines.filter_map(|line| serde_json::from_slice(line).ok())
    }
}

/// Whether a command has ended, and how.
#[derive(Debug, PartialEq, Eq)]
pub enum State {
    /// Its process exists.
    Running,
    /// See [`Event::Succeeded`].
    Succeeded(Value),
    /// See [`Event::Failed`].
    Failed(u8, Message),
    /// Its process has ended without a result.
    Interrupted,
}

/// The sum of a command's recent events.
#[derive(Debug)]
pub struct Progress {
    /// The end of its output, including the warnings.
    pub output: String,
    /// The warnings alone.
    pub warnings: Vec<String>,
    /// Its state.
    pub state: State,
}

impl From<Report> for Progress {
    fn from(report: Report) -> Self {
        let (mut output, mut warnings, mut state) = (String::new(), Vec::new(), State::Interrupted);
        for (_, event) in Event::all_in(&report) {
            if let Event::Warning(text) = &event {
                output += &format!("trousseau: {text}\n");
            }
            match event {
                Event::Output(text) | Event::Printed(text) | Event::Summary(text) => {
                    output += &text
                }
                Event::Warning(text) => warnings.push(text),
                Event::Succeeded(result) => state = State::Succeeded(result),
                Event::Failed(status, why) => state = State::Failed(status, why),
            }
        }
        let start = output.ceil_char_boundary(output.len().saturating_sub(OUTPUT_BYTES_MAX));
        Self {
            output: output.split_off(start),
            warnings,
            state: if report.is_running {
                State::Running
            } else {
                state
            },
        }
    }
}

/// Packs a result that would not leave room for the output, such as the list of 200 applications.
mod large_value {
    use super::{Deserialize, OUTPUT_BYTES_MAX, Serialize, Value};
    use serde::de::Error;
    use serde::{Deserializer, Serializer};

    const FIELD: &str = "$packed";

    pub(super) fn serialize<S: Serializer>(value: &Value, to: S) -> Result<S::Ok, S::Error> {
        match value.to_string().len() {
            ..=OUTPUT_BYTES_MAX => value.serialize(to),
            _ => serde_json::json!({FIELD: packed_text::pack(value)}).serialize(to),
        }
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Value, D::Error> {
        let value = Value::deserialize(from)?;
        match value.get(FIELD).and_then(Value::as_str) {
            Some(text) => packed_text::unpack(text).map_err(D::Error::custom),
            None => Ok(value),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(events: &[u8], is_running: bool) -> State {
        let events = events.into();
        Progress::from(Report { is_running, events }).state
    }

    #[test]
    fn only_a_whole_last_event_means_success() {
        let success = serde_json::to_string(&(0, Event::Succeeded(7.into()))).unwrap();
        assert_eq!(state(success.as_bytes(), false), State::Succeeded(7.into()));
        assert_eq!(state(success.as_bytes(), true), State::Running);
        let printed = Event::Printed(format!("\n{success}\nDone.\n"));
        let printed = serde_json::to_vec(&(0, printed)).unwrap();
        for start in 0..printed.len() {
            assert_eq!(state(&printed[start..], false), State::Interrupted);
        }
    }
}
