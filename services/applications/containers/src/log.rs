//! The log that is stored beside an application's volumes, so that it follows them to another node.
//!
//! Lines are written in batches, by a thread, because a replicated volume can block. They are never
//! synced: that would make each line cost a round trip to the other zones.

use crate::child::run_in_thread;
use crate::volumes::storage;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, Write};
use std::rc::Rc;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe;
use tokio::sync::{Notify, broadcast};

/// The limit for each of the two files, and for the lines that wait for the disk.
const FILE_BYTES_MAX: usize = 1 << 20;
const DIRECTORY: &str = "log";
const FILES: [&str; 2] = ["log/previous", "log/current"];
const BATCH_DELAY: Duration = Duration::from_millis(200);
/// A follower that falls further behind must read the files again.
const BATCHES_MAX: usize = 4;

/// The unwritten lines, and the time of the last line. `None` without a [`Log`].
static PENDING: Mutex<Option<(String, u64)>> = Mutex::new(None);
static HAS_PENDING: Notify = Notify::const_new();

/// One stored line.
pub struct Line<'a> {
    /// Microseconds since 1970. No two lines of one start have the same time.
    pub at_us: u64,
    /// Empty for a message of syslog(3).
    pub container: &'a str,
    /// It can have control characters.
    pub text: &'a str,
}

impl<'a> Line<'a> {
    /// `None` if a power cut has damaged it.
    pub fn parse(stored: &'a str) -> Option<Self> {
        let (time, rest) = stored.split_once(' ')?;
        let (container, text) = rest.split_once(' ')?;
        Some(Self {
            at_us: time.parse().ok()?,
            container,
            text,
        })
    }
}

/// Selects lines.
#[derive(Clone, Serialize, Deserialize)]
pub struct Query {
    /// Only those of this container.
    pub container: Option<String>,
    /// Only those after this [`Line::at_us`].
    pub after_us: u64,
    /// Only this many of the stored lines, from the end.
    pub count: usize,
    /// Whether new lines follow.
    pub follows: bool,
}

impl Query {
    fn select(&self, text: &str, count: usize) -> String {
        let matches = |line: Line<'_>| {
            line.at_us > self.after_us && self.container.iter().all(|name| name == line.container)
        };
        let lines = text.lines().rev();
        let lines = lines.filter(|line| Line::parse(line).is_some_and(matches));
        let last = Vec::from_iter(lines.take(count));
        last.into_iter()
            .rev()
            .flat_map(|line| [line, "\n"])
            .collect()
    }
}

/// The files. The lock keeps batches in order, and a reader from seeing one twice.
pub(crate) struct Log(tokio::sync::Mutex<broadcast::Sender<Rc<String>>>);

impl Log {
    /// Begins to store the lines of [`record`].
    pub(crate) fn start() -> Rc<Self> {
        // The line break ends a line that was written in part.
        *pending() = Some(("\n".into(), 0));
        let log = Rc::new(Self(broadcast::Sender::new(BATCHES_MAX).into()));
        let writer = log.clone();
        tokio::task::spawn_local(async move {
            loop {
                HAS_PENDING.notified().await;
                tokio::time::sleep(BATCH_DELAY).await;
                writer.flush().await;
            }
        });
        log
    }

    /// Writes the pending lines. They are lost if the disk is full, but the node's log has them.
    pub(crate) async fn flush(&self) {
        let followers = self.0.lock().await;
        let batch = pending().as_mut().map(|(text, _)| std::mem::take(text));
        let Some(batch) = batch.filter(|batch| !batch.is_empty()) else {
            return;
        };
        let _ = followers.send(Rc::new(batch.clone()));
        if let Ok(written) = run_in_thread(move || append(&batch)) {
            let _ = written.await;
        }
    }

    /// Writes the selected lines to `output`, in their stored form.
    pub(crate) async fn copy(&self, query: &Query, mut output: pipe::Sender) -> io::Result<()> {
        self.flush().await;
        let followers = self.0.lock().await;
        let stored = run_in_thread(read)?.await.map_err(io::Error::other)??;
        let (selected, mut batches) = (query.select(&stored, query.count), followers.subscribe());
        drop((followers, stored));
        output.write_all(selected.as_bytes()).await?;
        while query.follows
            && let Ok(batch) = batches.recv().await
        {
            output
                .write_all(query.select(&batch, usize::MAX).as_bytes())
                .await?;
        }
        Ok(())
    }
}

/// Adds a line of a container, or about it. It never waits for the disk.
pub(crate) fn record(container: &str, text: &str) {
    if let Some((lines, at_us)) = &mut *pending() {
        *at_us = (*at_us + 1).max(runtime::unix_ms() * 1_000);
        if lines.len() + text.len() > FILE_BYTES_MAX {
            *lines = format!("{at_us} {container} (the log is too fast; lines are missing here)\n");
            *at_us += 1;
        }
        *lines += &format!("{at_us} {container} {}\n", text.replace('\n', " | "));
        HAS_PENDING.notify_one();
    }
}

/// Reports a problem of a container, here and in the node's log.
pub(crate) fn warn(container: &str, text: &str) {
    runtime::warn!("{text}");
    record(container, text);
}

fn pending() -> MutexGuard<'static, Option<(String, u64)>> {
    PENDING.lock().unwrap_or_else(PoisonError::into_inner)
}

fn append(batch: &str) -> io::Result<()> {
    let [previous, current] = FILES.map(|name| storage().join(name));
    match current.metadata() {
        Ok(found) if found.len() as usize + batch.len() > FILE_BYTES_MAX => {
            fs::rename(&current, previous)?
        }
        Ok(_) => {}
        Err(_) => fs::create_dir_all(storage().join(DIRECTORY))?,
    }
    let mut file = File::options().create(true).append(true).open(current)?;
    file.write_all(batch.as_bytes())
}

fn read() -> io::Result<String> {
    let mut text = String::new();
    for name in FILES {
        match fs::read(storage().join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            bytes => text += &String::from_utf8_lossy(&bytes?),
        }
    }
    Ok(text)
}
