//! The machine's screen and serial line (the kernel's consoles). Every line goes to both; a slow
//! device never blocks the node.

use protocol::text::count;
use rustix::fs::{Mode, OFlags, open};
use rustix::io::Errno;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

/// The maximum number of bytes queued for a slow device. Further lines are dropped.
const PENDING_BYTES_MAX: usize = 64 * 1024;

/// The virtual terminal with the log. The kernel's name `tty0` means the visible one, which may have
/// a [page](crate::Screen).
pub(crate) const LOG_TERMINAL: u8 = 1;

/// The screen and the serial lines that the kernel writes to.
#[derive(Debug, Default)]
pub struct Console {
    outputs: Vec<Output>,
}

#[derive(Debug)]
struct Output {
    device: OwnedFd,
    pending: Vec<u8>,
    dropped: usize,
}

impl Console {
    /// Opens every device in `/sys/class/tty/console/active`, and falls back to standard error.
    pub fn open() -> Self {
        let outputs = Vec::from_iter(open_active(OFlags::WRONLY).into_iter().map(Output::new));
        if outputs.is_empty() {
            return Self::standard_error();
        }
        Self { outputs }
    }

    /// The standard error, which the kernel has opened for the first process. It works before /sys
    /// is mounted.
    fn standard_error() -> Self {
        let device = rustix::stdio::stderr().try_clone_to_owned().ok();
        Self {
            outputs: device.into_iter().map(Output::new).collect(),
        }
    }

    /// Writes a line. It can contain input from clients, so each control character becomes `?`.
    pub fn line(&mut self, text: &str) {
        let mut bytes = sanitize(text).into_bytes();
        bytes.push(b'\n');
        for output in &mut self.outputs {
            output.add(&bytes);
        }
        self.flush();
    }

    /// Writes as much of the queue as each device accepts now. Init calls this regularly.
    pub fn flush(&mut self) {
        for output in &mut self.outputs {
            output.flush();
        }
    }

    /// Blocks until the whole queue is written, or until `timeout` has passed.
    pub fn drain(&mut self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        self.flush();
        while self.outputs.iter().any(|one| !one.pending.is_empty()) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
            self.flush();
        }
    }
}

/// Opens the kernel's consoles, non-blocking.
pub(crate) fn open_active(access: OFlags) -> Vec<OwnedFd> {
    let active = std::fs::read_to_string("/sys/class/tty/console/active").unwrap_or_default();
    let active = active.replace("tty0", &format!("tty{LOG_TERMINAL}"));
    let flags = access | OFlags::NOCTTY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let open = |name| open(format!("/dev/{name}"), flags, Mode::empty()).ok();
    active.split_whitespace().filter_map(open).collect()
}

pub(crate) fn sanitize(text: &str) -> String {
    let printable = |letter: char| if letter.is_control() { '?' } else { letter };
    text.chars().map(printable).collect()
}

impl Output {
    fn new(device: OwnedFd) -> Self {
        Self {
            device,
            pending: Vec::new(),
            dropped: 0,
        }
    }

    fn add(&mut self, bytes: &[u8]) {
        if self.pending.len() + bytes.len() > PENDING_BYTES_MAX {
            self.dropped += 1;
            return;
        }
        if self.dropped > 0 && self.pending.is_empty() {
            let note = format!("({} dropped)\n", count(self.dropped, "line"));
            self.pending.extend_from_slice(note.as_bytes());
            self.dropped = 0;
        }
        self.pending.extend_from_slice(bytes);
    }

    fn flush(&mut self) {
        while !self.pending.is_empty() {
            match rustix::io::write(&self.device, &self.pending) {
                Ok(written) => drop(self.pending.drain(..written)),
                Err(Errno::INTR) => {}
                Err(Errno::AGAIN) => return,
                // The device has been removed, for example a USB serial line.
                Err(_) => self.pending.clear(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use rustix::pipe::{PipeFlags, pipe_with};

    #[test]
    fn a_blocked_console_drops_lines_and_reports_their_number() {
        let (reader, device) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK).unwrap();
        let mut console = Console {
            outputs: vec![Output::new(device)],
        };
        let line = "x".repeat(1_000);
        for _ in 0..1_000 {
            console.line(&line);
        }
        let mut written = Vec::new();
        let mut buffer = [0; 65_536];
        for _ in 0..10 {
            while let Ok(count) = rustix::io::read(&reader, &mut buffer) {
                written.extend_from_slice(buffer.get(..count).unwrap());
            }
            console.flush();
        }
        console.line("the \u{1b}[2Jlast");
        while let Ok(count) = rustix::io::read(&reader, &mut buffer) {
            written.extend_from_slice(buffer.get(..count).unwrap());
        }
        let written = String::from_utf8(written).unwrap();
        assert!(written.len() < 3 * PENDING_BYTES_MAX);
        assert!(written.ends_with("lines dropped)\nthe ?[2Jlast\n"));
    }
}
