//! A page of text on the machine's screen (console_codes(4)).
//!
//! The page is on the second virtual terminal. The log and the kernel's messages stay on the first
//! one, which Alt-F1 shows.

use crate::console::{LOG_TERMINAL, sanitize};
use crate::sys;
use qrcodegen::{QrCode, QrCodeEcc};
use rustix::fs::{Mode, OFlags, open};
use rustix::termios::{OptionalActions, tcgetattr, tcgetwinsize, tcsetattr};
use std::os::fd::OwnedFd;
use std::path::Path;

/// The frame buffer's console driver. `vtcon0` is the dummy driver, which always exists.
const GRAPHICS_CONSOLE: &str = "/sys/class/vtconsole/vtcon1";
const PAGE_TERMINAL: u8 = 2;
/// The white border that QR readers need, in modules.
const QUIET_ZONE: i32 = 4;
/// Longer lines are hard to read.
const COLUMNS_MAX: usize = 90;
const MARGIN_COLUMNS: usize = 2;

/// The screen, which shows one page at a time.
#[derive(Debug)]
pub struct Screen {
    terminal: OwnedFd,
    /// What was last written.
    shown: String,
}

impl Screen {
    /// Returns `None` if the machine has no graphics.
    pub fn open() -> Option<Self> {
        if !Path::new(GRAPHICS_CONSOLE).exists() {
            return None;
        }
        let terminal = open_terminal(PAGE_TERMINAL)?;
        // Typed keys must not be echoed on the page.
        let mut modes = tcgetattr(&terminal).ok()?;
        modes.make_raw();
        tcsetattr(&terminal, OptionalActions::Now, &modes).ok()?;
        let _ = sys::redirect_kernel_messages(&terminal, LOG_TERMINAL);
        let shown = String::new();
        Some(Self { terminal, shown })
    }

    /// Shows paragraphs, of which the first is the title, and a QR code of `link` on their left.
    /// Does nothing if the page has not changed.
    pub fn show(&mut self, paragraphs: &[String], link: Option<&str>) {
        let columns = tcgetwinsize(&self.terminal).map_or(80, |size| size.ws_col.into());
        let page = render(paragraphs, link, columns);
        if page == self.shown {
            return;
        }
        // Only the first page takes the screen, so that the owner can read the log.
        let switch = self.shown.is_empty().then(|| switch_to(PAGE_TERMINAL));
        let bytes = switch.unwrap_or_default() + &page;
        if rustix::io::write(&self.terminal, bytes.as_bytes()) == Ok(bytes.len()) {
            self.shown = page;
        }
    }
}

/// Brings the log back to the screen.
pub fn show_log() {
    if let Some(terminal) = open_terminal(LOG_TERMINAL) {
        let _ = rustix::io::write(terminal, switch_to(LOG_TERMINAL).as_bytes());
    }
}

fn open_terminal(number: u8) -> Option<OwnedFd> {
    let flags = OFlags::WRONLY | OFlags::NOCTTY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    open(format!("/dev/tty{number}"), flags, Mode::empty()).ok()
}

fn switch_to(terminal: u8) -> String {
    format!("\x1b[12;{terminal}]")
}

fn render(paragraphs: &[String], link: Option<&str>, columns: usize) -> String {
    const HIDE_CURSOR_AND_CLEAR: &str = "\x1b[?25l\x1b[0m\x1b[2J";
    let at = |row: usize, column: usize, is_bright: bool, text: &str| {
        let style = u8::from(is_bright);
        format!("\x1b[{};{}H\x1b[0;{style}m{text}", row + 2, column + 1)
    };
    let mut page = String::from(HIDE_CURSOR_AND_CLEAR);
    let code = link.map(qr_code).unwrap_or_default();
    for (row, line) in code.iter().enumerate() {
        page += &at(row, MARGIN_COLUMNS, true, line);
    }
    let left = code
        .first()
        .map_or(0, |line| line.chars().count() + MARGIN_COLUMNS)
        + MARGIN_COLUMNS;
    let width = columns.saturating_sub(left + 1).clamp(1, COLUMNS_MAX);
    let lines = paragraphs
        .iter()
        .flat_map(|text| wrap(&sanitize(text), width));
    for (row, line) in lines.enumerate() {
        page += &at(row, left, row == 0, &line);
    }
    page
}

/// Breaks at spaces where possible. Returns at least one line.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let (mut lines, mut rest) = (Vec::new(), text);
    while let Some((limit, _)) = rest.char_indices().nth(width) {
        let space = rest.get(..limit).and_then(|line| line.rfind(' '));
        let (line, tail) = rest.split_at(space.filter(|at| *at > 0).unwrap_or(limit));
        lines.push(line.to_owned());
        rest = tail.trim_start();
    }
    lines.push(rest.to_owned());
    lines
}

/// Each character is two modules high. Blocks draw the light modules, because the screen is black.
fn qr_code(text: &str) -> Vec<String> {
    let Ok(code) = QrCode::encode_text(text, QrCodeEcc::Medium) else {
        return Vec::new();
    };
    let modules = -QUIET_ZONE..code.size() + QUIET_ZONE;
    let cell = |x, y| match (code.get_module(x, y), code.get_module(x, y + 1)) {
        (false, false) => '█',
        (false, true) => '▀',
        (true, false) => '▄',
        (true, true) => ' ',
    };
    let line = |y| modules.clone().map(|x| cell(x, y)).collect();
    modules.clone().step_by(2).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lines_wrap_and_text_cannot_control_the_terminal() {
        assert_eq!(wrap("one two thrée", 8), ["one two", "thrée"]);
        assert_eq!(wrap("ééééé", 2), ["éé", "éé", "é"]);
        assert_eq!(wrap("", 2), [""]);
        assert!(render(&["a\x1b[12;1]".into()], None, 80).ends_with("a?[12;1]"));
    }
}
