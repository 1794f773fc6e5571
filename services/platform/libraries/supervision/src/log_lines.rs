//! Splits the bytes of a process's log pipe into lines of bounded length.

use rustix::io::Errno;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// A longer line is split here.
const LINE_BYTES_MAX: usize = 4_096;
/// The maximum number of bytes read per loop iteration, so that a process that floods its log does
/// not block its supervisor.
const BYTES_PER_ITERATION_MAX: usize = 64 * 1024;

/// The supervisor's end of a log pipe.
pub(crate) struct LogLines {
    /// `None` once all writers have closed it.
    pipe: Option<OwnedFd>,
    /// The bytes of the incomplete last line.
    partial: Vec<u8>,
}

impl LogLines {
    /// `pipe` must be non-blocking.
    pub(crate) fn new(pipe: OwnedFd) -> Self {
        Self {
            pipe: Some(pipe),
            partial: Vec::new(),
        }
    }

    pub(crate) fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.pipe.as_ref().map(AsFd::as_fd)
    }

    /// Reads the available bytes and passes each complete line to `line`.
    pub(crate) fn read(&mut self, mut line: impl FnMut(String)) {
        let mut buffer = [0; 4_096];
        let mut total = 0;
        while total < BYTES_PER_ITERATION_MAX
            && let Some(pipe) = &self.pipe
        {
            let count = match rustix::io::read(pipe, &mut buffer) {
                Err(Errno::INTR) => continue,
                Err(_) => return,
                Ok(0) => {
                    self.pipe = None;
                    return;
                }
                Ok(count) => count,
            };
            total += count;
            for byte in buffer.iter().take(count) {
                if *byte == b'\n' || self.partial.len() >= LINE_BYTES_MAX {
                    self.flush(&mut line);
                }
                if *byte != b'\n' {
                    self.partial.push(*byte);
                }
            }
        }
    }

    /// Passes the incomplete line to `line`, because the writer has exited.
    pub(crate) fn flush(&mut self, mut line: impl FnMut(String)) {
        if !self.partial.is_empty() {
            // Log lines are not trusted: control characters are replaced, so that no escape
            // sequence reaches the operator's terminal.
            let text = String::from_utf8_lossy(&self.partial);
            line(text.replace(char::is_control, "\u{fffd}"));
            self.partial.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;
    use rustix::pipe::{PipeFlags, pipe_with};

    #[test]
    fn long_lines_are_split_and_control_characters_replaced() {
        let (read, write) = pipe_with(PipeFlags::NONBLOCK).unwrap();
        rustix::io::write(&write, &[b'x'; 10_000]).unwrap();
        rustix::io::write(&write, b"\nplain\n\x1b[2Jevil").unwrap();
        let (mut lines, mut seen) = (LogLines::new(read), Vec::new());
        lines.read(|line| seen.push(line));
        lines.flush(|line| seen.push(line));
        let lengths: Vec<usize> = seen.iter().map(String::len).collect();
        assert_eq!(
            lengths[..3],
            [LINE_BYTES_MAX, LINE_BYTES_MAX, 10_000 - 2 * LINE_BYTES_MAX]
        );
        assert_eq!(seen[3..], ["plain", "\u{fffd}[2Jevil"]);
    }
}
