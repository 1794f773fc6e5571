//! The key ranges that a sender has yet to compare or send, and the next step through them.

use super::message::{Content, ITEMS_MAX, Items, RowHasher, Verdict};
use crate::Error;
use crate::overlay::{KeyRange, Layer, Overlay, Row};
use crate::snapshot::{Chunk, View};
use std::collections::VecDeque;
use std::iter::Peekable;

/// A hash covers at most this many rows.
const RANGE_ROWS_MAX: usize = 4_096;
/// A range that differs is split into this many.
const FANOUT: usize = 8;
/// A range up to this size is sent instead, because further hashes would cost as much.
const SPLIT_BYTES_MIN: u64 = 256;
/// A step ends after reading this many bytes, which limits its duration on both sides.
const READ_BYTES_MAX: u64 = 8 << 20;
/// The approximate size of an item without keys and values, and the same for a row, in bytes.
const ITEM_BYTES: usize = 28;
const ROW_BYTES: usize = 5;
/// With more tasks than this, differences are resolved before more are searched for.
const TASKS_TARGET: usize = 8_192;

#[derive(Debug, Clone)]
struct Task {
    range: KeyRange,
    /// The size of the sender's rows in the range; `None` until they have been read once.
    bytes: Option<u64>,
    action: Action,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Compare { rows_per_hash: usize },
    Send,
}

/// The ranges in which the receiver may differ.
#[derive(Default)]
pub(super) struct Plan {
    tasks: VecDeque<Task>,
}

/// One message, and its effect on the plan.
#[derive(Default)]
pub(super) struct Step {
    pub(super) items: Items,
    pub(super) message_bytes: usize,
    /// For each item, the task that follows if it differs.
    follow_ups: Vec<Task>,
    /// The number of tasks that the step has begun, and the rest of the last one.
    begun: usize,
    rest: Option<Task>,
    read_bytes: u64,
    message_bytes_max: usize,
}

impl Plan {
    pub(super) fn add(&mut self, ranges: Vec<KeyRange>) {
        let action = Action::Compare {
            rows_per_hash: RANGE_ROWS_MAX,
        };
        self.tasks.extend(ranges.into_iter().map(|range| Task {
            range,
            bytes: None,
            action,
        }));
    }

    pub(super) fn is_done(&self) -> bool {
        self.tasks.is_empty()
    }

    /// The size of the remaining ranges, once all have been read.
    pub(super) fn bytes_left(&self) -> Option<u64> {
        self.tasks.iter().map(|task| task.bytes).sum()
    }

    /// Reads the next step, which exceeds `message_bytes_max` by at most one row. The plan does not
    /// change until [`Self::complete`].
    pub(super) async fn next_step(
        &self,
        view: &View,
        transfer: u64,
        message_bytes_max: usize,
    ) -> Result<Step, Error> {
        let tasks = Vec::from_iter(self.tasks.iter().take(ITEMS_MAX).cloned());
        let rows = view.rows.clone();
        let read = view.shard.disk.spawn_read(move |_| {
            let mut step = Step {
                message_bytes_max,
                ..Step::default()
            };
            for task in tasks {
                step.add_task(&rows, task, transfer)?;
                if step.is_full() {
                    break;
                }
            }
            Ok(step)
        });
        read.await
    }

    /// Applies the response to a step. Returns false, and changes nothing, if it does not fit.
    pub(super) fn complete(&mut self, step: Step, verdicts: &[Verdict]) -> bool {
        if verdicts.len() != step.follow_ups.len() {
            return false;
        }
        self.tasks.drain(..step.begun);
        if let Some(rest) = step.rest {
            self.tasks.push_front(rest);
        }
        let next = step.follow_ups.into_iter().zip(verdicts);
        let next = next.filter_map(|(task, verdict)| match verdict {
            Verdict::Same => None,
            Verdict::Different => Some(task),
            Verdict::Empty => Some(Task {
                action: Action::Send,
                ..task
            }),
        });
        // All ranges are compared once first, so that the remaining time can be estimated.
        let is_measuring = self.tasks.front().is_some_and(|task| task.bytes.is_none());
        match is_measuring && self.tasks.len() < TASKS_TARGET {
            true => self.tasks.extend(next),
            false => next.rev().for_each(|task| self.tasks.push_front(task)),
        }
        true
    }
}

impl Step {
    fn is_full(&self) -> bool {
        self.message_bytes >= self.message_bytes_max
            || self.read_bytes >= READ_BYTES_MAX
            || self.follow_ups.len() >= ITEMS_MAX
    }

    /// Adds items that cover the task's range without gaps, as far as they fit.
    fn add_task(&mut self, rows: &Overlay, mut task: Task, transfer: u64) -> Result<(), Error> {
        self.begun += 1;
        let mut rows = rows.layer(Layer::Current, &task.range).peekable();
        while !task.range.is_empty() && !self.is_full() {
            self.add_item(&mut rows, &mut task, transfer)?;
        }
        self.rest = (!task.range.is_empty()).then_some(task);
        Ok(())
    }

    /// Moves the first rows of a task into an item.
    fn add_item(
        &mut self,
        rows: &mut Peekable<impl Iterator<Item = Result<Row, Error>>>,
        task: &mut Task,
        transfer: u64,
    ) -> Result<(), Error> {
        let (mut hasher, mut chunk) = (RowHasher::new(transfer), Chunk::default());
        let (mut count, read_before) = (0, self.read_bytes);
        let end = loop {
            let is_complete = self.is_full()
                || task.action
                    == Action::Compare {
                        rows_per_hash: count,
                    };
            if is_complete && let Some(Ok((next, _))) = rows.peek() {
                break next.to_vec();
            }
            let Some((key, value)) = rows.next().transpose()? else {
                break task.range.end.clone();
            };
            let bytes = ROW_BYTES + key.len() + value.len();
            count += 1;
            self.read_bytes += bytes as u64;
            if task.action == Action::Send {
                self.message_bytes += bytes;
                chunk.push(&key, &value);
            } else {
                hasher.add(&key, &value);
            }
        };
        let content = match task.action {
            Action::Compare { .. } => Content::Hash {
                rows: count,
                hash: hasher.finish(),
            },
            Action::Send => Content::Rows(chunk),
        };
        let bytes = self.read_bytes - read_before;
        let range = std::mem::replace(&mut task.range.start, end.clone())..end;
        task.bytes = task.bytes.map(|all| all.saturating_sub(bytes));
        self.message_bytes += ITEM_BYTES + self.items.push(&range, content);
        let action = match count > 1 && bytes > SPLIT_BYTES_MIN {
            true => Action::Compare {
                rows_per_hash: count.div_ceil(FANOUT),
            },
            false => Action::Send,
        };
        self.follow_ups.push(Task {
            range,
            bytes: Some(bytes),
            action,
        });
        Ok(())
    }
}
