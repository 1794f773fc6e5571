//! Access to the disk for all shards, and the rows that are not written yet.
//!
//! One thread (`writer.rs`) writes two kinds of data. Log records count once they are durable. Rows
//! of the state are written later, because the log can reproduce them after a crash. After any
//! crash, the tables contain the effects of a prefix of each shard's log, and the last entry of
//! that prefix.
//!
//! Reads of the state use the rows that are not written yet first, and then the tables.

use super::frozen::Turns;
use super::gaps::{self, Gaps, Newer};
use super::home::Opened;
use super::memory::Memory;
use super::merger::Merger;
use super::queue::{Queue, Record, When, Write};
use super::tables::Tables;
use super::types::LogId;
use super::writer::{Progress, Writer};
use crate::Error;
use fjall::{Database, Keyspace, Slice};
use raft_log::{OnDiskFile, Reader, ShardState};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};

/// How long rows that the log can reproduce wait for further rows, so that a write wakes the
/// writing thread once instead of twice.
const LAZY: Duration = Duration::from_millis(50);

/// How much a merge writes per second on a small node, in bytes.
const MERGED_PER_SECOND: u64 = 32 << 20;
/// The minimum duration of a merge.
const MERGE_MIN: Duration = Duration::from_secs(1);

#[cfg(any(test, feature = "testing"))]
thread_local! {
    static TIME_STOPS: Cell<bool> = const { Cell::new(false) };
}

/// Stops virtual time on this thread while a disk job is pending. For tests: a blocking task waits
/// for the job, and tokio does not advance virtual time during a blocking task.
#[cfg(any(test, feature = "testing"))]
pub fn stop_time_while_a_disk_works() {
    TIME_STOPS.set(true);
}

/// Runs on the serving thread when a job is on the disk.
pub(crate) type Done = Box<dyn FnOnce()>;

/// The open files and the threads that write them. One per process, on the serving thread.
pub(crate) struct Disk {
    /// `None` after the database was closed or has failed.
    database: RefCell<Option<Database>>,
    state: Keyspace,
    memory: Rc<Memory>,
    /// The state of each shard's log when the log was opened.
    logged: BTreeMap<u16, ShardState>,
    noted: Vec<u8>,
    entries: Reader<OnDiskFile>,
    merger: Merger,
    queue: Arc<Queue>,
    thread: RefCell<Option<JoinHandle<()>>>,
    /// The first error. Nothing is written after it.
    failure: RefCell<Option<Error>>,
    failed: Notify,
    jobs: Cell<u64>,
    under_way: RefCell<UnderWay>,
    timer_set: Cell<bool>,
    /// The ranges of the state without rows.
    pub(super) gaps: RefCell<Gaps>,
    /// The permits for reads and commands on other threads.
    pub(super) turns: Turns,
    #[cfg(any(test, feature = "testing"))]
    abandoned: Cell<bool>,
}

/// The jobs that the writing thread has not confirmed yet.
#[derive(Default)]
struct UnderWay {
    /// Rows of the state, with the last job that wrote each.
    rows: Newer,
    storing: VecDeque<Job>,
    logging: VecDeque<Job>,
}

struct Job {
    number: u64,
    done: Option<Done>,
    #[cfg(any(test, feature = "testing"))]
    _stop: Option<std::sync::mpsc::Sender<()>>,
}

/// Stops virtual time until the returned sender is dropped.
#[cfg(any(test, feature = "testing"))]
fn stop_time() -> Option<std::sync::mpsc::Sender<()>> {
    TIME_STOPS.get().then(|| {
        let (stop, over) = std::sync::mpsc::channel();
        tokio::task::spawn_blocking(move || over.recv().is_ok());
        stop
    })
}

impl Disk {
    /// Starts the threads. Must run where `spawn_local` is allowed.
    pub(crate) fn start(opened: Opened, memory: Rc<Memory>) -> Result<Rc<Self>, Error> {
        let Opened { log, tables } = opened;
        let Tables {
            database, state, ..
        } = tables.clone();
        let merger = Merger::start(state.clone(), tables.turn().clone())?;
        let queue = Arc::new(Queue::default());
        let (sender, progress) = mpsc::unbounded_channel();
        let (logged, entries) = (log.shards().clone(), log.reader());
        let noted = log.noted().to_vec();
        let writer = Writer {
            log,
            tables,
            merger: merger.clone(),
            queue: queue.clone(),
            progress: sender,
        };
        let thread = std::thread::Builder::new()
            .name("writer".into())
            .spawn(move || writer.run())?;
        let disk = Rc::new(Self {
            database: RefCell::new(Some(database)),
            state,
            memory,
            logged,
            noted,
            entries,
            merger,
            queue,
            thread: RefCell::new(Some(thread)),
            failure: RefCell::new(None),
            failed: Notify::new(),
            jobs: Cell::new(0),
            under_way: RefCell::default(),
            timer_set: Cell::new(false),
            gaps: RefCell::default(),
            turns: Turns::default(),
            #[cfg(any(test, feature = "testing"))]
            abandoned: Cell::new(false),
        });
        tokio::task::spawn_local(disk.clone().follow(progress));
        Ok(disk)
    }

    fn number(&self) -> u64 {
        let number = self.jobs.get() + 1;
        self.jobs.set(number);
        number
    }

    /// Queues records of a shard after all earlier ones. `done` runs when they are durable, and
    /// never if the disk fails. Records without `done` are written together with later ones.
    pub(crate) fn log(&self, shard: u16, records: Vec<Record>, done: Option<Done>) {
        #[cfg(any(test, feature = "testing"))]
        if self.abandoned.get() {
            return;
        }
        let (number, due) = (self.number(), done.is_some());
        self.under_way.borrow_mut().logging.push_back(Job {
            number,
            done,
            #[cfg(any(test, feature = "testing"))]
            _stop: due.then(stop_time).flatten(),
        });
        self.queue.log(number, shard, records, due);
    }

    /// Like [`Self::log`], but waits until the records are durable.
    pub(crate) async fn logged(&self, shard: u16, records: Vec<Record>) -> Result<(), Error> {
        let (done, told) = teller();
        self.log(shard, records, Some(done));
        told.await.map_err(|_| gone())
    }

    /// Queues the last committed entry of a shard's log. It is a hint for the next start, so it may
    /// be written late.
    pub(crate) fn committed(&self, shard: u16, committed: Slice) {
        self.queue.committed(shard, committed);
    }

    /// Records that a shard no longer needs its entries up to and including this one.
    pub(crate) fn purged(&self, shard: u16, upto: LogId) {
        self.queue.purged(shard, upto);
    }

    /// Queues rows of the state after all earlier ones. They can be read from now on, and are
    /// written together or not at all. `done` runs when they are in the tables, and never if the
    /// disk fails.
    pub(crate) fn write(self: &Rc<Self>, writes: Vec<Write>, when: When, done: Option<Done>) {
        #[cfg(any(test, feature = "testing"))]
        if self.abandoned.get() {
            return;
        }
        let number = self.number();
        let mut under_way = self.under_way.borrow_mut();
        let mut gaps = self.gaps.borrow_mut();
        for write in &writes {
            gaps.follow(&write.key, write.value.is_some(), number);
            under_way
                .rows
                .insert(write.key.clone(), (number, write.value.clone()));
        }
        drop(gaps);
        under_way.storing.push_back(Job {
            number,
            done,
            #[cfg(any(test, feature = "testing"))]
            _stop: (when > When::Lazily).then(stop_time).flatten(),
        });
        drop(under_way);
        self.queue.store(number, writes, when);
        if when == When::Lazily && !self.timer_set.replace(true) {
            let disk = self.clone();
            tokio::task::spawn_local(async move {
                tokio::time::sleep(LAZY).await;
                disk.timer_set.set(false);
                disk.queue.nudge();
            });
        }
    }

    /// Like [`Self::write`], but immediately, and waits until the rows are in the tables.
    pub(crate) async fn written(self: &Rc<Self>, writes: Vec<Write>) -> Result<(), Error> {
        let (done, told) = teller();
        self.write(writes, When::Soon, Some(done));
        told.await.map_err(|_| gone())
    }

    /// Waits until all rows that were written before are in table files. This may take seconds.
    pub(crate) async fn in_files(self: &Rc<Self>) -> Result<(), Error> {
        self.written(Vec::new()).await?;
        #[cfg(any(test, feature = "testing"))]
        let _stop = stop_time();
        self.merger.write_out().await.map_err(|_| gone())
    }

    /// Returns a snapshot of all rows that were written before. Waits until the writing thread has
    /// caught up.
    pub(crate) async fn snapshot(self: &Rc<Self>) -> Result<fjall::Snapshot, Error> {
        self.written(Vec::new()).await?;
        self.snapshot_now()
    }

    /// Returns a snapshot of the rows that are already in the tables.
    pub(super) fn snapshot_now(&self) -> Result<fjall::Snapshot, Error> {
        let database = self.database.borrow();
        let database = database.as_ref().ok_or_else(gone)?;
        Ok(database.snapshot())
    }

    /// Returns the rows that [`Self::snapshot_now`] lacks: those with this prefix that are not in
    /// the tables yet. `None` if there are more than `count_max`.
    pub(super) fn newer(&self, prefix: &[u8], count_max: usize) -> Option<Newer> {
        let under_way = self.under_way.borrow();
        let rows = under_way.rows.range(Slice::from(prefix)..);
        let mut newer = Newer::new();
        for (key, row) in rows.take_while(|(key, _)| key.starts_with(prefix)) {
            if newer.len() >= count_max {
                return None;
            }
            newer.insert(key.clone(), row.clone());
        }
        Some(newer)
    }

    /// The number of the last queued job.
    pub(super) fn last_job(&self) -> u64 {
        self.jobs.get()
    }

    /// Handles the reports of the writing thread until that thread ends.
    async fn follow(self: Rc<Self>, mut progress: mpsc::UnboundedReceiver<Progress>) {
        while let Some(progress) = progress.recv().await {
            match progress {
                Progress::Logged(last) => self.confirm_records(last),
                Progress::Stored(last) => self.confirm_rows(last),
                Progress::Failed(error) => self.fail(error),
            }
        }
    }

    /// Raises the format of the directory, so that a release that does not know it refuses the
    /// directory instead of taking it for damaged. Durable on return.
    pub(crate) fn raise_format(&self, format: u32) -> Result<(), Error> {
        self.memory
            .change(|known| known.format = known.format.max(format))
    }

    /// Handles an error of a read, and returns it. If it is damage, records it for the next start,
    /// which handles it, and ends the process.
    pub(crate) fn met(&self, error: Error) -> Error {
        if matches!(error, Error::Database(_) | Error::Log(_)) && error.is_damage() {
            let told = error.to_string();
            // If this cannot be saved, the next start detects the same damage.
            if let Err(error) = self
                .memory
                .change(|known| known.damaged = Some(told.clone()))
            {
                runtime::error!("{error}");
            }
            self.fail(Error::Lost(told));
        }
        error
    }

    fn fail(&self, error: Error) {
        if matches!(error, Error::Database(fjall::Error::Poisoned)) {
            // A write or a merge of tables has failed, and the reason is not known here.
            let _ = self.memory.change(|known| known.unsure = true);
        }
        // Dropping a poisoned database can wait forever for its workers, and the process ends
        // anyway.
        std::mem::forget(self.database.borrow_mut().take());
        self.failure.borrow_mut().get_or_insert(error);
        self.failed.notify_one();
    }

    /// Returns only after the disk has failed. For one caller.
    pub(crate) async fn failure(&self) -> Error {
        loop {
            self.failed.notified().await;
            if let Some(error) = self.failure.borrow_mut().take() {
                return error;
            }
        }
    }

    /// Completes the jobs of records up to number `last`, which are durable.
    fn confirm_records(&self, last: u64) {
        let mut under_way = self.under_way.borrow_mut();
        let jobs = done(&mut under_way.logging, last);
        drop(under_way);
        // After the end of the borrow, because the callbacks may write.
        finish(jobs);
    }

    /// Completes the jobs of rows up to number `last`, which are in the tables.
    fn confirm_rows(&self, last: u64) {
        let mut under_way = self.under_way.borrow_mut();
        let jobs = done(&mut under_way.storing, last);
        // A later job may have written a row again.
        under_way.rows.retain(|_, (number, _)| *number > last);
        drop(under_way);
        finish(jobs);
    }

    /// Writes all queued data and closes the files. Confirmed data is on the disk even without this
    /// call.
    pub(crate) fn close(&self) {
        self.queue.close();
        if let Some(thread) = self.thread.borrow_mut().take() {
            // The thread does not panic. If it did, the process would have ended.
            let _ = thread.join();
        }
        drop(self.database.borrow_mut().take());
    }

    /// Discards the jobs that the writing thread has not taken yet, and writes nothing more.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn abandon(&self) {
        self.abandoned.set(true);
        self.queue.abandon();
        // The callbacks hold references to this disk.
        drop(self.under_way.take());
    }

    /// The tables of the state, without the rows that are not written yet.
    pub(crate) fn state(&self) -> &Keyspace {
        &self.state
    }

    /// The state of a shard's log when the log was opened.
    pub(crate) fn facts(&self, shard: u16) -> ShardState {
        self.logged.get(&shard).cloned().unwrap_or_default()
    }

    /// The latest note in the log when the log was opened.
    pub(crate) fn noted(&self) -> &[u8] {
        &self.noted
    }

    /// The durable entries.
    pub(crate) fn entries(&self) -> &Reader<OnDiskFile> {
        &self.entries
    }

    /// The size of the state's tables on the disk, in bytes.
    pub(crate) fn state_bytes(&self) -> u64 {
        self.state.disk_space()
    }

    /// Requests a merge of all tables of the state. It needs additional space for the merged
    /// tables.
    pub(crate) fn merge(&self) {
        self.merger.request();
    }

    /// Whether tombstones slow down reads so much that a merge that writes `bytes` bytes is
    /// worthwhile.
    pub(crate) fn wants_merge(&self, bytes: u64) -> bool {
        let takes = MERGE_MIN + Duration::from_secs(bytes / MERGED_PER_SECOND);
        self.gaps.borrow_mut().wants_merge(takes)
    }

    /// Returns a row of the state.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Slice>, Error> {
        if let Some((_, value)) = self.under_way.borrow().rows.get(key) {
            return Ok(value.clone());
        }
        self.state.get(key).map_err(|error| self.met(error.into()))
    }

    /// Passes rows of the state from `from` up to, but not including, `to` to `visit` in order,
    /// until `visit` returns false. Runs on this thread, so it is only for few rows.
    pub(crate) fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        let found = {
            let (under_way, gaps) = (self.under_way.borrow(), self.gaps.borrow().ranges());
            let stored = |from: &[u8], to: &[u8]| {
                let rows = self.state.range::<&[u8], _>(from..to);
                rows.map(fjall::Guard::into_inner)
            };
            gaps::scan(&under_way.rows, &gaps, stored, (from, to), &mut visit)
        };
        let found = found.map_err(|error| self.met(error))?;
        if !found.is_empty() {
            self.gaps.borrow_mut().learn(found, self.last_job());
        }
        Ok(())
    }
}

/// Removes and returns the jobs up to number `last`.
fn done(jobs: &mut VecDeque<Job>, last: u64) -> Vec<Job> {
    let count = jobs.iter().take_while(|job| job.number <= last).count();
    jobs.drain(..count).collect()
}

fn finish(jobs: Vec<Job>) {
    for job in jobs {
        if let Some(done) = job.done {
            done();
        }
    }
}

fn teller() -> (Done, oneshot::Receiver<()>) {
    let (sender, told) = oneshot::channel();
    let tell = Box::new(move || {
        // An error means that the caller no longer waits.
        let _ = sender.send(());
    });
    (tell, told)
}

/// The error after the end of the writing thread. [`Disk::failure`] returns the reason.
fn gone() -> Error {
    Error::Database(fjall::Error::Poisoned)
}
