//! The audit log: who changed what on this node. Recent commands are stored on disk in two ring
//! buffers, one for operators and one for other users, so that users cannot evict the operators'
//! entries. A third ring holds the denied commands.

use crate::report::{Report, format_date};
use crate::slots::Slots;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::borrow::Borrow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;

/// The maximum number of commands in a ring. The next one replaces the oldest.
pub(crate) const ENTRIES_MAX: u32 = 4_096;
/// The maximum number of denied commands that are recorded for one caller in a minute, so that one
/// caller needs hours to fill their ring.
const DENIALS_PER_MINUTE_MAX: u32 = 10;
/// The maximum number of callers whose denied commands are recorded in a minute.
const DENIED_CALLERS_MAX: usize = 100;
/// One sector, so that a power cut cannot corrupt any other entry.
const ENTRY_BYTES: usize = 512;
const CALLER_BYTES_MAX: usize = 170;
const COMMAND_BYTES_MAX: usize = 300;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ring {
    Operators,
    Users,
    Denials,
}

impl Ring {
    fn of(of_user: bool) -> Self {
        if of_user {
            Self::Users
        } else {
            Self::Operators
        }
    }

    /// The slot of an entry. The first two rings are interleaved in the file; the third follows.
    fn slot(self, number: u64) -> u64 {
        let length = u64::from(ENTRIES_MAX);
        match self {
            Self::Operators => 2 * (number % length),
            Self::Users => 2 * (number % length) + 1,
            Self::Denials => 2 * length + number % length,
        }
    }
}

/// One command.
#[derive(Serialize, Deserialize)]
pub(crate) struct Entry {
    of_user: bool,
    number: u64,
    at_ms: u64,
    caller: String,
    command: String,
    /// `None` if it is still running, or the `console` service exited before it finished.
    has_succeeded: Option<bool>,
}

/// The log in its file.
pub(crate) struct AuditLog {
    slots: Slots<ENTRY_BYTES>,
    /// The next entry number in each ring; `None` until the first use.
    next: [Cell<Option<u64>>; 3],
    /// A minute, and the number of denied commands in it by caller.
    denials: RefCell<(u64, BTreeMap<String, u32>)>,
}

/// At most `bytes` bytes, with a marker if truncated.
fn truncate(text: &str, bytes: usize) -> String {
    if text.len() <= bytes {
        return text.into();
    }
    let (head, _) = text.split_at(text.floor_char_boundary(bytes - '…'.len_utf8()));
    format!("{head}…")
}

/// Joins arguments. Each is truncated separately, so that a long one cannot hide later ones.
fn join(args: &[impl Borrow<str>]) -> String {
    let command = args.join(" ");
    if command.len() <= COMMAND_BYTES_MAX {
        return command;
    }
    let share = COMMAND_BYTES_MAX / args.len() - 1;
    Vec::from_iter(args.iter().map(|word| truncate(word.borrow(), share))).join(" ")
}

impl Entry {
    /// Adds what the command has done.
    pub(crate) fn append(&mut self, details: &[&str]) {
        self.command = join(&[&[self.command.as_str()], details].concat());
    }
}

impl AuditLog {
    pub(crate) fn new(file: Option<OwnedFd>) -> Self {
        Self {
            slots: Slots::new(file),
            next: Default::default(),
            denials: RefCell::default(),
        }
    }

    /// Returns a ring's next entry number, then advances it by `step`.
    fn advance(&self, ring: Ring, step: u64) -> u64 {
        let [operators, users, denials] = &self.next;
        let known = match ring {
            Ring::Operators => operators,
            Ring::Users => users,
            Ring::Denials => denials,
        };
        let next = known.get().unwrap_or_else(|| {
            let slots = (0..ENTRIES_MAX.into()).map(|number| ring.slot(number));
            let entries = self.slots.scan::<Entry>(slots);
            entries.map(|entry| entry.number + 1).max().unwrap_or(0)
        });
        known.set(Some(next + step));
        next
    }

    /// Records a command before it runs, because some commands terminate this process. If the write
    /// fails, the command still runs, because it may be the one that repairs the disk.
    pub(crate) fn begin(&self, ring: Ring, name: &str, args: &[impl Borrow<str>]) -> Entry {
        let entry = Entry {
            of_user: ring == Ring::Users,
            number: self.advance(ring, 1),
            at_ms: runtime::unix_ms(),
            caller: truncate(name, CALLER_BYTES_MAX),
            command: join(args),
            has_succeeded: None,
        };
        let written = self.slots.write(ring.slot(entry.number), &entry);
        if let Err(error) = written.and_then(|()| self.slots.sync()) {
            runtime::error!(
                "cannot write to the audit log: {:?} by {name:?}: {error}",
                entry.command
            );
        }
        entry
    }

    /// Adds the result of a command. If the write fails, the result stays unknown.
    pub(crate) fn end(&self, mut entry: Entry, has_succeeded: bool) {
        entry.has_succeeded = Some(has_succeeded);
        let slot = Ring::of(entry.of_user).slot(entry.number);
        let _ = self.slots.write(slot, &entry);
    }

    /// Records a denied command, unless its caller has had too many. It is not synced, so that a
    /// flood does not slow down the disk. `now_ms` is monotonic.
    pub(crate) fn deny(&self, caller: &str, args: &[&str], now_ms: u64) {
        let (minute, counts) = &mut *self.denials.borrow_mut();
        if std::mem::replace(minute, now_ms / 60_000) != *minute {
            counts.clear();
        }
        if counts.len() >= DENIED_CALLERS_MAX && !counts.contains_key(caller) {
            return;
        }
        let count = counts.entry(caller.into()).or_default();
        if *count >= DENIALS_PER_MINUTE_MAX {
            return;
        }
        *count += 1;
        let entry = Entry {
            of_user: true,
            number: self.advance(Ring::Denials, 1),
            at_ms: runtime::unix_ms(),
            caller: truncate(caller, CALLER_BYTES_MAX),
            command: join(args),
            has_succeeded: Some(false),
        };
        let _ = self.slots.write(Ring::Denials.slot(entry.number), &entry);
    }

    /// `logs --audit`: the last `count` commands of each ring, the oldest first.
    pub(crate) fn last(&self, count: u32) -> Report {
        let mut entries = Vec::new();
        for ring in [Ring::Operators, Ring::Users, Ring::Denials] {
            let next = self.advance(ring, 0);
            for number in next.saturating_sub(count.into())..next {
                let entry = self.slots.read::<Entry>(ring.slot(number));
                let entry = entry.filter(|entry| entry.number == number);
                entries.extend(entry.map(|entry| (ring, entry)));
            }
        }
        entries.sort_by_key(|(_, entry)| entry.at_ms);
        let row = |(ring, entry): (Ring, Entry)| {
            let result = match entry.has_succeeded {
                _ if ring == Ring::Denials => "denied",
                None => "unknown",
                Some(true) => "done",
                Some(false) => "failed",
            };
            let (at_ms, by, command) = (entry.at_ms, entry.caller, entry.command);
            let line = format!("{} {by}: {command:?} {result}", format_date(at_ms));
            let fields = json!({"at_ms": at_ms, "by": by, "command": command, "result": result});
            (line, fields)
        };
        let (lines, rows): (_, Vec<_>) = entries.into_iter().map(row).unzip();
        Report::Page(vec![Report::Lines(lines)], rows.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_ring_survives_a_restart_and_does_not_evict_the_other() {
        let file = tempfile::tempfile().unwrap();
        let open = || AuditLog::new(Some(file.try_clone().unwrap().into()));
        let (log, long) = (open(), "é".repeat(1_000));
        log.end(log.begin(Ring::Operators, "a", &["sweep"]), true);
        log.advance(Ring::Users, u64::from(ENTRIES_MAX) - 1);
        log.end(log.begin(Ring::Users, &long, &[&long, "--public"]), true);
        log.end(
            log.begin(
                Ring::Users,
                "b",
                &[long.as_str(); protocol::inspect::WORDS_MAX],
            ),
            false,
        );
        open().begin(Ring::Users, "c", &["last"]);
        let text = open().last(9).render(false);
        let results: Vec<_> = text
            .lines()
            .filter_map(|line| line.rsplit(' ').next())
            .collect();
        assert_eq!(results, ["done", "done", "failed", "unknown"]);
        assert!(text.contains("é… --public"));
        assert_eq!(file.metadata().unwrap().len(), 4 << 20);
    }

    #[test]
    fn flood_of_denials_evicts_nothing() {
        let log = AuditLog::new(Some(tempfile::tempfile().unwrap().into()));
        log.end(log.begin(Ring::Users, "a", &["first"]), true);
        log.deny("b", &["second"], 0);
        for at_ms in 0..2 * u64::from(ENTRIES_MAX) {
            log.deny("c", &["flood"], at_ms);
        }
        log.deny("c", &["later"], 60_000);
        let text = log.last(ENTRIES_MAX).render(false);
        for line in [r#""first" done"#, r#""second" denied"#, r#""later" denied"#] {
            assert!(text.contains(line), "{text}");
        }
        assert_eq!(text.matches("flood").count(), 10);
    }
}
