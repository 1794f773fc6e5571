//! The progress of a long command, on standard error.

use std::io::{IsTerminal, stderr};
use std::sync::Mutex;
use std::time::{Duration, Instant};

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
const ERASE_LINE: &str = "\r\x1b[K";

/// One line that is redrawn on a terminal, and erased when it is dropped.
pub struct ProgressLine {
    is_terminal: bool,
    interval: Duration,
    last_shown: Mutex<Instant>,
}

impl ProgressLine {
    /// Without a terminal, it prints a new line after each `log_interval`.
    pub fn new(log_interval: Duration) -> Self {
        let is_terminal = stderr().is_terminal();
        Self {
            is_terminal,
            interval: if is_terminal {
                REDRAW_INTERVAL
            } else {
                log_interval
            },
            last_shown: Mutex::new(Instant::now()),
        }
    }

    /// Shows `text`, unless the last update was too recent.
    pub fn show(&self, text: &str) {
        if let Ok(mut last_shown) = self.last_shown.lock()
            && last_shown.elapsed() >= self.interval
        {
            *last_shown = Instant::now();
            match self.is_terminal {
                true => eprint!("{ERASE_LINE}{text}\r"),
                false => eprintln!("{text}"),
            }
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if self.is_terminal {
            eprint!("{ERASE_LINE}");
        }
    }
}
