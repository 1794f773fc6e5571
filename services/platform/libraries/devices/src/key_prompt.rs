//! Reads lines from the keyboard and the serial line without showing them.

use crate::console::open_active;
use rustix::fs::OFlags;
use rustix::termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr};
use std::os::fd::OwnedFd;

/// The longest line of a terminal in canonical mode (termios(3)).
const LINE_BYTES_MAX: usize = 4_096;

/// The kernel's consoles, opened for reading. The kernel does the line editing.
#[derive(Debug)]
pub struct KeyPrompt {
    terminals: Vec<OwnedFd>,
}

impl KeyPrompt {
    /// Opens the consoles, and switches their echo off.
    pub fn open() -> Self {
        let terminals = open_active(OFlags::RDONLY);
        for terminal in &terminals {
            if let Ok(mut modes) = tcgetattr(terminal) {
                modes.local_modes.remove(LocalModes::ECHO);
                let _ = tcsetattr(terminal, OptionalActions::Now, &modes);
            }
        }
        Self { terminals }
    }

    /// The next complete line, if there is one. Never waits.
    pub fn line(&self) -> Option<String> {
        self.terminals.iter().find_map(|terminal| {
            let mut bytes = [0; LINE_BYTES_MAX];
            let count = rustix::io::read(terminal, &mut bytes).ok()?;
            let line = bytes.get(..count).filter(|line| !line.is_empty())?;
            Some(String::from_utf8_lossy(line).into_owned())
        })
    }
}
