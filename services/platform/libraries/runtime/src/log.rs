//! Log lines: a single write to descriptor 2 for each. The supervisor reads it, and adds the time
//! and the name of the service.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The longest line in bytes; longer ones are truncated. It is also the size up to which a write to
/// a pipe is atomic (PIPE_BUF, pipe(7)).
pub const LINE_BYTES_MAX: usize = 4_096;

/// Writes `text` as one line of `level`, without the "(os error N)" of system errors. Ignores
/// errors: a service must continue without its log.
pub fn line(level: &str, text: std::fmt::Arguments<'_>) {
    let mut line = format!("{level}: {}", protocol::text::os_error(&text)).replace('\n', " | ");
    line.truncate(line.floor_char_boundary(LINE_BYTES_MAX - 1));
    line.push('\n');
    let _ = rustix::io::write(rustix::stdio::stderr(), line.as_bytes());
}

/// The minimum time between two lines about the same limit.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Logs that a limit is reached, rate-limited so that clients cannot fill the log.
#[derive(Default)]
pub struct LimitWarning(Mutex<Option<Instant>>);

impl LimitWarning {
    /// A warning that has not been logged yet.
    pub const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Logs `text`, at most once a minute for all threads together.
    pub fn log(&self, text: std::fmt::Arguments<'_>) {
        let mut last_logged = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if last_logged.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *last_logged = Some(Instant::now());
            line("warn", text);
        }
    }
}

/// Makes a panic write a last line to the log and exit with status 101. The default, abort(3),
/// makes system calls that no profile allows, which would look like an attack.
pub fn exit_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        line("error", format_args!("{panic}"));
        crate::exit_immediately(101);
    }));
}

/// Information for the operator about normal operation.
#[macro_export]
macro_rules! info { ($($part:tt)*) => { $crate::log::line("info", format_args!($($part)*)) } }
/// A problem that the service has handled.
#[macro_export]
macro_rules! warn { ($($part:tt)*) => { $crate::log::line("warn", format_args!($($part)*)) } }
/// A problem that terminates the process or loses data.
#[macro_export]
macro_rules! error { ($($part:tt)*) => { $crate::log::line("error", format_args!($($part)*)) } }
