//! The log of all processes. Each line is timestamped and goes to standard error, or to an
//! appliance's screen and serial line; `trousseau logs` shows the last ones.

use devices::Console;
use protocol::inspect::{LIST_MAX, TEXT_BYTES_MAX};
use protocol::text::os_error;
use std::collections::VecDeque;
use std::fmt::Display;
use system_service::SystemService;
use time::OffsetDateTime;
use time::macros::format_description;

/// The maximum number of lines that the log keeps.
const LINES_MAX: usize = 4_096;
/// The maximum total size of these lines: a node may have only 1 GB of memory in total.
const BYTES_MAX: usize = 512 * 1024;

/// The last lines of every process.
#[derive(Default)]
pub struct Log {
    lines: VecDeque<String>,
    bytes: usize,
    /// On an appliance, the screen and the serial line show the important lines. On a host, every
    /// line goes to standard error.
    console: Option<Console>,
}

impl Log {
    /// An empty log.
    pub fn new(is_appliance: bool) -> Self {
        Self {
            console: is_appliance.then(Console::open),
            ..Self::default()
        }
    }

    /// Writes the lines that a slow screen or serial line has not accepted yet.
    pub fn flush(&mut self) {
        if let Some(console) = &mut self.console {
            console.flush();
        }
    }

    /// Gives them a second for the rest, before another program is executed.
    pub fn drain(&mut self) {
        if let Some(console) = &mut self.console {
            console.drain(std::time::Duration::from_secs(1));
        }
    }

    /// Writes a line without a timestamp to the screen and the serial line, on an appliance.
    pub fn announce(&mut self, text: &str) {
        if let Some(console) = &mut self.console {
            console.line(text);
        }
    }

    /// Adds a line of init.
    pub fn info(&mut self, text: impl Display) {
        self.line("init", &format!("info: {text}"));
    }

    pub(crate) fn warn(&mut self, text: impl Display) {
        self.line("init", &format!("warn: {}", os_error(&text)));
    }

    /// Adds an error of init.
    pub fn error(&mut self, text: impl Display) {
        self.line("init", &format!("error: {}", os_error(&text)));
    }

    /// Adds a line of `daemon`. The orchestrator and app-spawner forward lines of services, which
    /// already begin with the name of their service.
    pub fn line(&mut self, daemon: &str, text: &str) {
        let now = format_time(OffsetDateTime::now_utc());
        let is_forwarded = crate::daemons::starts_services(daemon) && !has_level(text);
        let line = match is_forwarded {
            true => format!("{now} {text}"),
            false => format!("{now} {daemon}: {text}"),
        };
        match &mut self.console {
            None => {
                let _ = rustix::io::write(rustix::stdio::stderr(), format!("{line}\n").as_bytes());
            }
            Some(_) if is_forwarded && is_info(text) => {}
            Some(console) => console.line(&line),
        }
        self.bytes += line.len();
        self.lines.push_back(line);
        while self.lines.len() > LINES_MAX || self.bytes > BYTES_MAX {
            self.bytes -= self.lines.pop_front().map_or(0, |line| line.len());
        }
    }

    /// The last `count` lines of `service` (or of all services), oldest first. Returns only as many
    /// as fit into one message.
    pub(crate) fn last(&self, service: Option<&str>, count: u32) -> Vec<String> {
        let count = (count as usize).min(LIST_MAX);
        let matches_service = |line: &&String| {
            let name = line.split(' ').nth(1).unwrap_or_default();
            let name = name.trim_end_matches(':');
            // Scripts for release 0.3 look for the lines of the system services under `init`.
            let is_system_service = || SystemService::ALL.iter().any(|one| one.name() == name);
            service
                .is_none_or(|service| name == service || service == "init" && is_system_service())
        };
        let mut room = TEXT_BYTES_MAX;
        let mut last: Vec<String> = self
            .lines
            .iter()
            .rev()
            .filter(matches_service)
            .take(count)
            .take_while(|line| {
                let fits = line.len() <= room;
                room = room.saturating_sub(line.len());
                fits
            })
            .cloned()
            .collect();
        last.reverse();
        last
    }
}

fn has_level(text: &str) -> bool {
    ["info: ", "warn: ", "error: "]
        .iter()
        .any(|level| text.starts_with(level))
}

/// Whether a line of a service has the level `info` (`<service>: info: …`).
fn is_info(text: &str) -> bool {
    text.split_once(": ")
        .is_some_and(|(_, rest)| rest.starts_with("info: "))
}

/// UTC in ISO 8601, to the millisecond.
fn format_time(time: OffsetDateTime) -> String {
    let form =
        format_description!("[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z");
    time.format(form).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_in_utc_with_milliseconds() {
        let time = OffsetDateTime::UNIX_EPOCH
            + std::time::Duration::new(19_782 * 86_400 + 3_723, 4_999_999);
        assert_eq!(format_time(time), "2024-02-29T01:02:03.004Z");
    }

    #[test]
    fn a_full_log_is_bounded_and_keeps_the_last_lines() {
        let mut log = Log::default();
        for number in 0..10_000 {
            let line = format!("date bus: line {number} {}", "x".repeat(100));
            log.bytes += line.len();
            log.lines.push_back(line);
        }
        log.line("membership", "info: the last");
        assert!(log.lines.len() <= LINES_MAX && log.bytes <= BYTES_MAX);
        assert_eq!(log.last(Some("membership"), 5).len(), 1);
        assert_eq!(log.last(None, 3).len(), 3);
        assert!(log.last(None, 1)[0].ends_with("the last"));
    }
}
