//! The trace: a running hash over all events and all messages between nodes, with their times.

use crate::sys;
use std::cell::RefCell;
use std::fmt::Arguments;
use std::io::Write;
use xxhash_rust::xxh3::Xxh3;

/// Printed lines are cut after this many bytes.
const LINE_BYTES_MAX: usize = 400;

/// The trace of a run. Printing it changes neither the run nor the hash.
pub struct Trace {
    hasher: RefCell<Xxh3>,
    /// Whether the trace is printed.
    pub is_printed: bool,
}

impl Trace {
    pub(crate) fn new(is_printed: bool) -> Self {
        let hasher = RefCell::new(Xxh3::new());
        Self { hasher, is_printed }
    }

    /// Hashes and prints an event. See [`crate::event`].
    pub fn event(&self, text: Arguments<'_>) {
        self.add(&[text.to_string().as_bytes()]);
        self.print(text);
    }

    /// Hashes bytes with the current time.
    pub fn add(&self, parts: &[&[u8]]) {
        let mut hasher = self.hasher.borrow_mut();
        hasher.update(&sys::elapsed().as_nanos().to_le_bytes());
        parts.iter().for_each(|part| hasher.update(part));
    }

    /// Prints a line without hashing it.
    pub fn print(&self, text: Arguments<'_>) {
        if self.is_printed {
            let mut line = format!("{:9.3} {text}", sys::elapsed().as_secs_f64());
            line.truncate(line.floor_char_boundary(LINE_BYTES_MAX));
            // The reader may have closed the pipe.
            let _ = writeln!(std::io::stdout(), "{line}");
        }
    }

    /// The hash so far.
    pub fn hash(&self) -> u64 {
        self.hasher.borrow().digest()
    }
}

/// Adds an event to the trace.
#[macro_export]
macro_rules! event {
    ($($part:tt)*) => { $crate::world::world().trace.event(format_args!($($part)*)) };
}
