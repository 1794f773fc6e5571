//! The state of this node's disks, from init's list and the block-store's report: rows, findings
//! and metrics.

use crate::disk::query;
use crate::safety::{Assessment, Finding, Kind, Level, UNREADABLE_BLOCKS, count_blocks};
use console::metrics::metric;
use console::report::{CommandError, insert_message, limit, part, size};
use console::{Console, ReadOnlyConsole};
use protocol::block::{BLOCK_BYTES_MAX, BlockAnswer, BlockCall, DiskUsage};
use protocol::disks::{DiskCall, DiskId, RegisteredDisk};
use protocol::inspect::{InspectAnswer, InspectCall};
use protocol::message;
use protocol::message::Message;
use serde_json::{Value, json};
use std::path::Path;

/// `status` warns when less than 1/N of the data directory's file system is free.
const FREE_DIVISOR: u64 = 20;

/// The state of an extra disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Active,
    Draining,
    Drained,
    Failed,
    Missing,
    /// The block-store does not respond, or has not opened the disk.
    Unknown,
}

impl State {
    fn as_str(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Failed => "failed",
            Self::Missing => "missing",
            Self::Unknown => "unknown",
        }
    }
}

/// An extra disk.
#[derive(Clone)]
pub(crate) struct Disk {
    pub(crate) entry: RegisteredDisk,
    /// `None` if the block-store does not have it.
    pub(crate) usage: Option<DiskUsage>,
    /// The block-store responds, but runs without it.
    is_unopened: bool,
}

/// All disks of this node.
#[derive(Default)]
pub(crate) struct Disks {
    /// The data directory; `None` if the block-store does not respond.
    own: Option<DiskUsage>,
    pub(crate) extra: Vec<Disk>,
}

/// Sends a call to init, and returns the list of disks afterwards.
pub(crate) async fn call_init(
    console: &Console,
    call: DiskCall,
) -> Result<Vec<RegisteredDisk>, CommandError> {
    disks_in(console.call_init(InspectCall::Disks(call)).await?)
}

async fn registered(console: &ReadOnlyConsole) -> Result<Vec<RegisteredDisk>, CommandError> {
    disks_in(
        console
            .query_init(InspectCall::Disks(DiskCall::List))
            .await?,
    )
}

fn disks_in(answer: InspectAnswer) -> Result<Vec<RegisteredDisk>, CommandError> {
    match answer {
        InspectAnswer::Disks(disks) => Ok(disks),
        _ => Err(CommandError::Mismatch("init")),
    }
}

async fn usages(console: &ReadOnlyConsole) -> Option<Vec<DiskUsage>> {
    match query(console, BlockCall::Disks).await {
        Ok(BlockAnswer::Disks(usages)) => Some(usages),
        _ => None,
    }
}

impl Disk {
    pub(crate) fn state(&self) -> State {
        match &self.usage {
            _ if self.entry.problem.is_some() => State::Missing,
            None => State::Unknown,
            Some(usage) if usage.is_draining && self.blocks() == Some(0) => State::Drained,
            Some(usage) if usage.failure.is_some() => State::Failed,
            Some(usage) if !usage.is_draining => State::Active,
            Some(_) => State::Draining,
        }
    }

    /// Why it is missing, has failed or is not in use.
    pub(crate) fn problem(&self) -> Option<Message> {
        let failure = self.usage.as_ref().and_then(|usage| usage.failure.clone());
        let unopened = self
            .is_unopened
            .then(|| message!("not-opened", "the block-store has not opened it"));
        self.entry
            .problem
            .as_deref()
            .map(Message::from)
            .or(failure)
            .or(unopened)
    }

    fn is_hung(&self) -> bool {
        self.problem()
            .is_some_and(|why| why.has_code("disk-not-responding"))
    }

    pub(crate) fn blocks(&self) -> Option<u64> {
        Some(self.usage.as_ref()?.blocks?.0)
    }

    fn stored_bytes(&self) -> Option<u64> {
        Some(self.usage.as_ref()?.blocks?.1)
    }

    pub(crate) fn to_json(&self) -> Value {
        let usage = self.usage.as_ref().filter(|usage| usage.failure.is_none());
        let mut fields = json!({
            "disk": self.entry.id.to_string(), "path": self.entry.path, "state": self.state().as_str(),
            "capacity_bytes": usage.map_or(self.entry.capacity_bytes, |usage| usage.capacity_bytes),
            "free_bytes": usage.map(|usage| usage.free_bytes), "blocks": self.blocks(),
            "stored_bytes": self.stored_bytes(),
            "scrubbed_ms": usage.map(|usage| usage.scrubbed_ms).filter(|at| *at > 0),
        });
        insert_message(&mut fields, "problem", self.problem().as_ref());
        fields
    }

    /// Removing a disk that has blocks can lose data, so no button does that.
    fn kind(&self, has_room: bool) -> Kind {
        let id = self.entry.id.to_string();
        let restart = ["restart", "block-store"];
        let kind = match self.state() {
            State::Active | State::Unknown => Kind::new("disk-unopened").fixed_by(&restart),
            State::Missing => Kind::new("disk-missing"),
            // The old process cannot exit while it waits for the disk.
            State::Failed if self.is_hung() => Kind::new("disk-failed"),
            State::Failed => Kind::new("disk-failed").fixed_by(&restart),
            State::Draining if has_room => Kind::new("disk-draining"),
            State::Draining => {
                Kind::new("disk-drain-stopped").fixed_by(&["disk", "drain", "--cancel", &id])
            }
            State::Drained => Kind::new("disk-drained").fixed_by(&["disk", "remove", &id]),
        };
        kind.with("disk", &id).with("path", &self.entry.path)
    }

    /// `has_room`: whether another disk can take a block.
    fn finding(&self, has_room: bool) -> Option<Finding> {
        let (id, path, problem) = (
            self.entry.id.to_string(),
            &self.entry.path,
            self.problem().unwrap_or_default(),
        );
        let left = match self.blocks().zip(self.stored_bytes()) {
            Some((blocks, bytes)) => {
                message!(
                    "drain-left",
                    "{blocks} ({size}) left",
                    blocks = count_blocks(blocks),
                    size = size(bytes)
                )
            }
            None => message!("drain-uncounted", "its blocks are not counted"),
        };
        let (level, message, remedy) = match self.state() {
            State::Active => return None,
            State::Unknown => (
                match self.is_unopened {
                    true => Level::Degraded,
                    false => Level::Unknown,
                },
                message!(
                    "disk-unopened",
                    "The block-store has not opened disk {path}.",
                    path
                ),
                message!(
                    "disk-unopened-advice",
                    "If this lasts, see `trousseau logs`, and run `trousseau restart block-store`. If it is dead, run `trousseau disk remove {id}`.",
                    id
                ),
            ),
            State::Missing => (
                Level::Degraded,
                message!(
                    "disk-missing",
                    "Disk {path} is missing: {problem}.",
                    path,
                    problem
                ),
                message!(
                    "disk-missing-advice",
                    "Mount it (on an appliance: connect it), and the node uses it again. If it is dead, run `trousseau disk remove {id}`.",
                    id
                ),
            ),
            State::Failed => (
                Level::Degraded,
                match self.entry.is_draining {
                    true => message!(
                        "disk-failed-draining",
                        "Disk {path} has failed ({problem}), and is draining: {left}.",
                        path,
                        problem,
                        left
                    ),
                    false => message!(
                        "disk-failed",
                        "Disk {path} has failed ({problem}). New blocks go to the other disks.",
                        path,
                        problem
                    ),
                },
                match self.is_hung() {
                    true => message!(
                        "disk-hung-advice",
                        "Check its cable and the kernel's log. The node uses it again when it responds. If it is dead, unplug it, and run `trousseau disk remove {id}`.",
                        id
                    ),
                    false => message!(
                        "disk-failed-advice",
                        "Check its cable and the kernel's log. After a repair, run `trousseau restart block-store`. If it is dead, run `trousseau disk remove {id}`.",
                        id
                    ),
                },
            ),
            State::Draining if !has_room => (
                Level::Degraded,
                message!(
                    "disk-drain-stopped",
                    "The drain of disk {path} has stopped, because the other disks are full: {left}.",
                    path,
                    left
                ),
                message!(
                    "disk-drain-stopped-advice",
                    "Add a disk, delete objects, or run `trousseau disk drain --cancel {id}`.",
                    id
                ),
            ),
            State::Draining => (
                Level::Note,
                message!(
                    "disk-draining",
                    "Disk {path} is draining: {left}.",
                    path,
                    left
                ),
                Message::default(),
            ),
            State::Drained => (
                Level::Note,
                message!("disk-drained", "Disk {path} is drained.", path),
                message!(
                    "disk-drained-advice",
                    "Run `trousseau disk remove {id}`.",
                    id
                ),
            ),
        };
        let is_alert = level == Level::Degraded;
        Some(Finding {
            kind: self.kind(has_room),
            level,
            subject: if is_alert {
                format!("disk {id}")
            } else {
                String::new()
            },
            message,
            remedy,
        })
    }
}

impl Disks {
    pub(crate) async fn read(console: &ReadOnlyConsole) -> Result<Self, CommandError> {
        let entries = registered(console).await?;
        Ok(Self::join(
            entries,
            usages(console).await.unwrap_or_default(),
        ))
    }

    /// Like [`Disks::read`], for `status` and metrics: empty on a node without extra disks.
    pub(crate) async fn of_status(console: &ReadOnlyConsole) -> Self {
        let entries = registered(console).await.unwrap_or_default();
        if entries.is_empty() {
            return Self::default();
        }
        Self::join(entries, usages(console).await.unwrap_or_default())
    }

    /// Whether the block-store runs without this disk.
    pub(crate) async fn is_released(console: &Console, id: DiskId) -> bool {
        let usages = usages(console).await;
        usages.is_some_and(|usages| usages.iter().all(|usage| usage.id != Some(id)))
    }

    fn join(entries: Vec<RegisteredDisk>, usages: Vec<DiskUsage>) -> Self {
        let usage = |id| usages.iter().find(|usage| usage.id == id).cloned();
        let disk = |entry: RegisteredDisk| Disk {
            usage: usage(Some(entry.id)),
            is_unopened: !usages.is_empty() && usage(Some(entry.id)).is_none(),
            entry,
        };
        Self {
            own: usage(None),
            extra: entries.into_iter().map(disk).collect(),
        }
    }

    /// The disk with this id or path.
    pub(crate) fn find(&self, name: &str) -> Result<&Disk, CommandError> {
        let is_named = |disk: &&Disk| {
            disk.entry.id.to_string() == name || Path::new(&disk.entry.path) == Path::new(name)
        };
        self.extra.iter().find(is_named).ok_or_else(|| {
            CommandError::Coded(message!(
                "no-such-disk",
                "no extra disk has the absolute path or id {name}; `trousseau disk list` shows them",
                name = format!("{name:?}")
            ))
        })
    }

    /// The bytes that must move if `id` drains too, and the room for them on the other disks.
    pub(crate) fn space_for_drain(&self, id: DiskId) -> (u64, u64) {
        let (leaving, staying): (Vec<&Disk>, _) = self
            .extra
            .iter()
            .partition(|disk| disk.entry.id == id || disk.entry.is_draining);
        let staying = staying.iter().filter_map(|disk| disk.usage.as_ref());
        (
            leaving.iter().filter_map(|disk| disk.stored_bytes()).sum(),
            staying
                .chain(&self.own)
                .map(|usage| usage.usable_bytes)
                .sum(),
        )
    }

    /// The rows of `disk list`, beginning with the data directory.
    pub(crate) fn rows(&self) -> Vec<Value> {
        let own = self.own.as_ref();
        let state = own.map_or(State::Unknown, |_| State::Active);
        let own = json!({
            "disk": "data", "path": null, "state": state.as_str(),
            "capacity_bytes": own.map(|own| own.capacity_bytes), "free_bytes": own.map(|own| own.free_bytes),
            "blocks": null, "stored_bytes": null, "problem": null,
            "scrubbed_ms": own.map(|own| own.scrubbed_ms).filter(|at| *at > 0),
        });
        std::iter::once(own)
            .chain(self.extra.iter().map(Disk::to_json))
            .collect()
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        let usages = self.extra.iter().filter_map(|disk| disk.usage.as_ref());
        let has_room = usages.chain(&self.own).any(|usage| usage.usable_bytes > 0);
        let extra = self.extra.iter().filter_map(|disk| disk.finding(has_room));
        extra.chain(self.data_directory_finding()).collect()
    }

    /// The node's free space is that of all disks, so it does not show a full data directory.
    fn data_directory_finding(&self) -> Option<Finding> {
        let own = self.own.as_ref().filter(|_| !self.extra.is_empty())?;
        let is_full = own.free_bytes < BLOCK_BYTES_MAX;
        let (free, all) = (
            part(own.free_bytes, own.capacity_bytes),
            limit(own.capacity_bytes),
        );
        (is_full || own.free_bytes < own.capacity_bytes / FREE_DIVISOR).then(|| Finding {
            kind: Kind::new("data-directory-full"),
            level: if is_full { Level::Degraded } else { Level::Note },
            subject: "room of the data directory".into(),
            message: message!(
                "data-directory-full",
                "The disk of the data directory has {free} free of {all}. Metadata and small objects cannot use the extra disks.",
                free,
                all
            ),
            remedy: message!(
                "data-directory-full-advice",
                "Free space on that disk, or move the data directory to a larger one."
            ),
        })
    }

    /// Adds the findings to an assessment.
    pub(crate) fn amend(&self, mut assessment: Assessment) -> Assessment {
        let absent = self.extra.iter().find(|disk| disk.problem().is_some());
        let mut findings = assessment.findings.iter_mut();
        if let Some(disk) = absent
            && let Some(unreadable) = findings.find(|one| one.subject == UNREADABLE_BLOCKS)
        {
            unreadable.remedy = message!(
                "blocks-on-absent-disk",
                "Do not delete them yet: their blocks may be on disk {path}. Bring that disk back, or remove it if it is dead.",
                path = disk.entry.path
            );
        }
        for finding in self.findings() {
            assessment.level = assessment.level.max(finding.level);
            assessment.findings.push(finding);
        }
        assessment
            .findings
            .sort_by_key(|finding| std::cmp::Reverse(finding.level));
        assessment
    }

    /// The rows of `metrics`.
    pub(crate) fn metrics(&self) -> Vec<Value> {
        let failed = self.extra.iter().filter_map(Disk::problem).count();
        let mut rows = vec![metric("disks_failed", "block-store", failed as u64)];
        rows.extend(
            self.own
                .as_ref()
                .map(|own| metric("data_directory_free_bytes", "block-store", own.free_bytes)),
        );
        for disk in &self.extra {
            let usage = disk.usage.as_ref();
            let values = [
                ("extra_disk_failed", Some(disk.problem().is_some().into())),
                (
                    "extra_disk_capacity_bytes",
                    usage.map(|usage| usage.capacity_bytes),
                ),
                ("extra_disk_free_bytes", usage.map(|usage| usage.free_bytes)),
                ("extra_disk_blocks", disk.blocks()),
            ];
            let row =
                |(name, value): (_, Option<u64>)| Some(metric(name, &disk.entry.path, value?));
            rows.extend(values.into_iter().filter_map(row));
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_that_a_running_store_lacks_is_a_problem() {
        let entry = RegisteredDisk {
            id: DiskId(1),
            path: "/mnt/disk1".into(),
            capacity_bytes: 0,
            is_draining: false,
            problem: None,
        };
        let running = vec![DiskUsage::default()];
        for (usages, level, problems) in
            [(vec![], Level::Unknown, 0), (running, Level::Degraded, 1)]
        {
            let extra = Disks::join(vec![entry.clone()], usages).extra;
            let finding = extra.iter().find_map(|disk| disk.finding(true));
            assert_eq!(finding.map(|finding| finding.level), Some(level));
            assert_eq!(extra.iter().filter_map(Disk::problem).count(), problems);

            let mut assessment = Assessment::default();
            assessment.findings.push(Finding {
                kind: Kind::new("unreadable-blocks"),
                level: Level::Unavailable,
                subject: UNREADABLE_BLOCKS.into(),
                message: Message::default(),
                remedy: "Delete them.".into(),
            });
            let findings = Disks { own: None, extra }.amend(assessment).findings;
            let keeps_objects = |one: &&Finding| one.remedy.starts_with("Do not delete");
            assert_eq!(findings.iter().filter(keeps_objects).count(), problems);
        }
    }
}
