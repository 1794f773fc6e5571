//! The audit log: who has changed what on this node. It keeps the last commands on the disk.

use crate::report::{Report, format_date};
use crate::slots::Slots;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::cell::Cell;
use std::os::fd::OwnedFd;

/// The most commands. The next one replaces the oldest.
const ENTRIES_MAX: u64 = 8_192;
/// One sector, so that a power cut tears no other entry.
const ENTRY_BYTES: usize = 512;
const CALLER_BYTES_MAX: usize = 150;
const COMMAND_BYTES_MAX: usize = 320;

/// One command.
#[derive(Serialize, Deserialize)]
pub(crate) struct Entry {
    number: u64,
    at_ms: u64,
    caller: String,
    command: String,
    /// Its exit status; `None`: it runs, or the console has ended meanwhile.
    status: Option<u8>,
}

/// The log in its file.
pub(crate) struct AuditLog {
    slots: Slots<ENTRY_BYTES>,
    /// The number of the next entry; `None` until the first use.
    next: Cell<Option<u64>>,
}

impl AuditLog {
    pub(crate) fn new(file: Option<OwnedFd>) -> Self {
        Self {
            slots: Slots::new(file),
            next: Cell::new(None),
        }
    }

    fn next(&self) -> u64 {
        let next = self.next.get().unwrap_or_else(|| {
            let entries = (0..ENTRIES_MAX).filter_map(|slot| self.slots.read::<Entry>(slot));
            entries.map(|entry| entry.number + 1).max().unwrap_or(0)
        });
        self.next.set(Some(next));
        next
    }

    /// Adds a command before it runs, because some commands end this process. If the disk fails,
    /// the command still runs: it may be the repair.
    pub(crate) fn begin(&self, caller: &str, words: &[&str]) -> Entry {
        let cut = |text: &str, bytes| text.split_at(text.floor_char_boundary(bytes)).0.to_owned();
        let entry = Entry {
            number: self.next(),
            at_ms: runtime::unix_ms(),
            caller: cut(caller, CALLER_BYTES_MAX),
            command: cut(&words.join(" "), COMMAND_BYTES_MAX),
            status: None,
        };
        self.next.set(Some(entry.number + 1));
        let written = self.slots.write(entry.number % ENTRIES_MAX, &entry);
        if let Err(error) = written.and_then(|()| self.slots.sync()) {
            runtime::error!(
                "the audit log lacks {:?} by {:?}: {error}",
                entry.command,
                entry.caller
            );
        }
        entry
    }

    /// Adds the exit status of a command. If that fails, its result stays unknown.
    pub(crate) fn end(&self, mut entry: Entry, status: u8) {
        entry.status = Some(status);
        let _ = self.slots.write(entry.number % ENTRIES_MAX, &entry);
    }

    /// `logs --audit`: the last `count` commands, the oldest first.
    pub(crate) fn last(&self, count: u32) -> Report {
        let numbers = self.next().saturating_sub(count.into())..self.next();
        let entries = numbers.filter_map(|number| {
            let entry = self.slots.read::<Entry>(number % ENTRIES_MAX);
            entry.filter(|entry| entry.number == number)
        });
        let row = |Entry {
                       at_ms,
                       caller,
                       command,
                       status,
                       ..
                   }| {
            let result = match status {
                None => "unknown",
                Some(0) => "done",
                Some(_) => "failed",
            };
            let line = format!("{} {caller}: {command:?} {result}", format_date(at_ms));
            (
                line,
                json!({"at_ms": at_ms, "by": caller, "command": command, "result": result}),
            )
        };
        let (lines, rows): (_, Vec<_>) = entries.map(row).unzip();
        Report::Page(vec![Report::Lines(lines)], rows.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_log_continues_in_order_after_a_restart() {
        let file = tempfile::tempfile().unwrap();
        let open = || AuditLog::new(Some(file.try_clone().unwrap().into()));
        let (log, long) = (open(), "é".repeat(1_000));
        log.next.set(Some(ENTRIES_MAX - 1));
        log.end(log.begin(&long, &[&long]), 0);
        log.end(log.begin("b", &["sweep"]), 1);
        open().begin("c", &["poweroff"]);
        let text = open().last(9).render(false);
        let results: Vec<_> = text
            .lines()
            .filter_map(|line| line.rsplit(' ').next())
            .collect();
        assert_eq!(results, ["done", "failed", "unknown"]);
        assert_eq!(file.metadata().unwrap().len(), 4 << 20);
    }
}
