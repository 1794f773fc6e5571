//! Disk access for all shards, with a buffer of unwritten rows.
//!
//! One thread (`writer.rs`) writes two kinds of data. Log records take effect once they are
//! durable. Rows of the state are written later, because the log can reproduce them after a crash.
//! After any crash, the tables contain the effects of a prefix of each shard's log, and the ID of
//! the last entry in that prefix.
//!
//! State reads check the unwritten rows first, then the tables.

use super::data_dir::OpenFiles;
use super::frozen::Permits;
use super::gaps::{self, Gaps, UnwrittenRows};
use super::merger::Merger;
use super::queue::{Queue, Record, Urgency, Write};
use super::retention::Activity;
use super::superblock::Superblock;
use super::tables::{BatchLock, Tables};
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

/// The batching delay for rows that can be replayed from the log, so that a write wakes the writer
/// thread once instead of twice.
const LAZY_WRITE_DELAY: Duration = Duration::from_millis(50);

/// The size of a row in a memtable without its key and value, in bytes.
const MEMTABLE_ROW_BYTES: u64 = 96;

/// The merge throughput of a small node, in bytes per second.
const MERGE_BYTES_PER_SECOND: u64 = 32 << 20;
/// The minimum duration of a merge.
const MERGE_DURATION_MIN: Duration = Duration::from_secs(1);

#[cfg(any(test, feature = "testing"))]
thread_local! {
    static PAUSES_TIME: Cell<bool> = const { Cell::new(false) };
}

/// Stops virtual time on this thread while a disk job is pending. For tests: a blocking task waits
/// for the job, and tokio does not advance virtual time during a blocking task. This includes jobs
/// that nobody awaits: while the writer thread reports one, it holds the waker of the node's tasks,
/// which would miss their timers.
#[cfg(any(test, feature = "testing"))]
pub fn pause_time_during_disk_jobs() {
    PAUSES_TIME.set(true);
}

/// Runs on the serving thread once a job has been written.
pub(crate) type Callback = Box<dyn FnOnce()>;

/// The open files and the threads that write them. One per process, on the serving thread.
pub(crate) struct Disk {
    /// `None` after the database was closed or has failed.
    database: RefCell<Option<Database>>,
    state: Keyspace,
    batch_lock: BatchLock,
    superblock: Rc<Superblock>,
    /// The state of each shard's log when the log was opened.
    log_states: BTreeMap<u16, ShardState>,
    note: Vec<u8>,
    entries: Reader<OnDiskFile>,
    merger: Merger,
    queue: Arc<Queue>,
    thread: RefCell<Option<JoinHandle<()>>>,
    /// The first error. Nothing is written after it.
    failure: RefCell<Option<Error>>,
    failed: Notify,
    jobs: Cell<u64>,
    pending: RefCell<PendingJobs>,
    timer_set: Cell<bool>,
    /// The last log job that `hung_disk.rs` has found to be overdue.
    pub(super) overdue_job: Cell<Option<u64>>,
    /// Key ranges that are known to be empty.
    pub(super) gaps: RefCell<Gaps>,
    /// The permits for reads and commands on other threads.
    pub(super) permits: Permits,
    pub(super) activity: Activity,
    #[cfg(any(test, feature = "testing"))]
    abandoned: Cell<bool>,
    /// No further log job is written or completed.
    #[cfg(any(test, feature = "testing"))]
    pub(super) is_log_hung: Cell<bool>,
}

/// The jobs that the writer thread has not confirmed yet.
#[derive(Default)]
struct PendingJobs {
    /// Rows of the state, with the last job that wrote each.
    rows: UnwrittenRows,
    row_jobs: VecDeque<Job>,
    log_jobs: VecDeque<Job>,
}

struct Job {
    number: u64,
    done: Option<Callback>,
    #[cfg(any(test, feature = "testing"))]
    _pause: Option<std::sync::mpsc::Sender<()>>,
}

/// Stops virtual time until the returned sender is dropped.
#[cfg(any(test, feature = "testing"))]
fn pause_time() -> Option<std::sync::mpsc::Sender<()>> {
    PAUSES_TIME.get().then(|| {
        let (sender, receiver) = std::sync::mpsc::channel();
        tokio::task::spawn_blocking(move || receiver.recv().is_ok());
        sender
    })
}

impl Disk {
    /// Starts the threads. Must run where `spawn_local` is allowed.
    pub(crate) fn start(opened: OpenFiles, superblock: Rc<Superblock>) -> Result<Rc<Self>, Error> {
        let OpenFiles { log, tables } = opened;
        let Tables {
            database,
            state,
            batch_lock,
            ..
        } = tables.clone();
        let tables = Arc::new(tables);
        let merger = Merger::start(&tables)?;
        let queue = Arc::new(Queue::default());
        let (sender, progress) = mpsc::unbounded_channel();
        let (log_states, entries) = (log.shards().clone(), log.reader());
        let note = log.latest_note().to_vec();
        let writer = Writer {
            log,
            tables,
            merger: merger.clone(),
            queue: queue.clone(),
            progress: sender,
        };
        let thread = match crate::simulation::active() {
            None => {
                let builder = std::thread::Builder::new().name("writer".into());
                Some(builder.spawn(move || writer.run())?)
            }
            Some(simulation) => {
                tokio::task::spawn_local(writer.run_simulated(simulation));
                None
            }
        };
        let disk = Rc::new(Self {
            database: RefCell::new(Some(database)),
            state,
            batch_lock,
            superblock,
            log_states,
            note,
            entries,
            merger,
            queue,
            thread: RefCell::new(thread),
            failure: RefCell::new(None),
            failed: Notify::new(),
            jobs: Cell::new(0),
            pending: RefCell::default(),
            timer_set: Cell::new(false),
            overdue_job: Cell::new(None),
            gaps: RefCell::default(),
            permits: Permits::default(),
            activity: Activity::default(),
            #[cfg(any(test, feature = "testing"))]
            abandoned: Cell::new(false),
            #[cfg(any(test, feature = "testing"))]
            is_log_hung: Cell::new(false),
        });
        tokio::task::spawn_local(disk.clone().handle_progress(progress));
        Ok(disk)
    }

    fn next_job_number(&self) -> u64 {
        let number = self.jobs.get() + 1;
        self.jobs.set(number);
        number
    }

    /// Queues records of a shard after all earlier ones. `done` runs when they are durable, and
    /// never if the disk fails. Records without `done` are written together with later ones.
    pub(crate) fn log(&self, shard: u16, records: Vec<Record>, done: Option<Callback>) {
        let writers = usize::from(done.is_some());
        self.log_for_writers(shard, records, done, writers);
    }

    /// Like [`Self::log`], for records that count as this many writers in a group commit. With 0
    /// they are written together with later ones.
    pub(crate) fn log_for_writers(
        &self,
        shard: u16,
        records: Vec<Record>,
        done: Option<Callback>,
        writers: usize,
    ) {
        #[cfg(any(test, feature = "testing"))]
        if self.abandoned.get() {
            return;
        }
        let number = self.next_job_number();
        #[cfg(any(test, feature = "testing"))]
        let (records, writers) = match self.is_log_hung.get() {
            true => (Vec::new(), 0),
            false => (records, writers),
        };
        self.pending.borrow_mut().log_jobs.push_back(Job {
            number,
            done,
            #[cfg(any(test, feature = "testing"))]
            _pause: (writers > 0).then(pause_time).flatten(),
        });
        self.queue.log(number, shard, records, writers);
    }

    /// Like [`Self::log`], but waits until the records are durable.
    pub(crate) async fn log_and_wait(&self, shard: u16, records: Vec<Record>) -> Result<(), Error> {
        let (done, receiver) = completion();
        self.log(shard, records, Some(done));
        receiver.await.map_err(|_| writer_stopped())
    }

    /// Queues the last committed entry of a shard's log. It is a hint for the next start, so it may
    /// be written late.
    pub(crate) fn set_committed(&self, shard: u16, committed: Slice) {
        self.queue.set_committed(shard, committed);
    }

    /// Records that a shard no longer needs its entries up to and including this one.
    pub(crate) fn set_purged(&self, shard: u16, upto: LogId) {
        self.queue.set_purged(shard, upto);
    }

    /// Queues rows of the state after all earlier ones. They can be read from now on, and are
    /// written atomically. `done` runs when they are in the tables, and never if the disk fails.
    pub(crate) fn write(
        self: &Rc<Self>,
        writes: Vec<Write>,
        urgency: Urgency,
        done: Option<Callback>,
    ) {
        #[cfg(any(test, feature = "testing"))]
        if self.abandoned.get() {
            return;
        }
        let number = self.next_job_number();
        let mut pending = self.pending.borrow_mut();
        let mut gaps = self.gaps.borrow_mut();
        for write in &writes {
            let bytes = write.key.len() + write.value.as_ref().map_or(0, |value| value.len());
            self.activity
                .row_bytes
                .update(|sum| sum + MEMTABLE_ROW_BYTES + bytes as u64);
            gaps.record_write(&write.key, write.value.is_some(), number);
            pending
                .rows
                .insert(write.key.clone(), (number, write.value.clone()));
        }
        drop(gaps);
        pending.row_jobs.push_back(Job {
            number,
            done,
            #[cfg(any(test, feature = "testing"))]
            _pause: (urgency > Urgency::Lazy).then(pause_time).flatten(),
        });
        drop(pending);
        self.queue.store(number, writes, urgency);
        if urgency == Urgency::Lazy && !self.timer_set.replace(true) {
            let disk = self.clone();
            tokio::task::spawn_local(async move {
                tokio::time::sleep(LAZY_WRITE_DELAY).await;
                disk.timer_set.set(false);
                #[cfg(any(test, feature = "testing"))]
                if let Some(job) = disk.pending.borrow_mut().row_jobs.back_mut() {
                    job._pause = pause_time();
                }
                disk.queue.flush_rows();
            });
        }
    }

    /// Like [`Self::write`], but immediately, and waits until the rows are in the tables.
    pub(crate) async fn write_and_wait(self: &Rc<Self>, writes: Vec<Write>) -> Result<(), Error> {
        let (done, receiver) = completion();
        self.write(writes, Urgency::Immediate, Some(done));
        receiver.await.map_err(|_| writer_stopped())
    }

    /// Waits until all earlier writes are flushed to table files. This may take seconds.
    pub(crate) async fn flush_to_files(self: &Rc<Self>) -> Result<(), Error> {
        self.write_and_wait(Vec::new()).await?;
        #[cfg(any(test, feature = "testing"))]
        let _pause = pause_time();
        self.merger.flush().await.map_err(|_| writer_stopped())
    }

    /// Returns a snapshot of the rows that are already in the tables.
    pub(super) fn snapshot_now(&self) -> Result<fjall::Snapshot, Error> {
        let database = self.database.borrow();
        let database = database.as_ref().ok_or_else(writer_stopped)?;
        Ok(database.snapshot())
    }

    /// Like [`Self::snapshot_now`], but waits for a batch that is being inserted. A flush or a merge
    /// publishes its own sequence number, which would make a part of that batch visible.
    pub(super) fn snapshot_between_batches(&self) -> Result<fjall::Snapshot, Error> {
        let _guard = self.batch_lock.lock();
        self.snapshot_now()
    }

    /// Returns the rows with this prefix that are not in the tables yet, and so are missing from
    /// [`Self::snapshot_now`]. `None` if there are more than `count_max`.
    pub(super) fn unwritten_rows(&self, prefix: &[u8], count_max: usize) -> Option<UnwrittenRows> {
        let pending = self.pending.borrow();
        let rows = pending.rows.range(Slice::from(prefix)..);
        let mut unwritten = UnwrittenRows::new();
        for (key, row) in rows.take_while(|(key, _)| key.starts_with(prefix)) {
            if unwritten.len() >= count_max {
                return None;
            }
            unwritten.insert(key.clone(), row.clone());
        }
        Some(unwritten)
    }

    /// The number of the last queued job.
    pub(super) fn last_job(&self) -> u64 {
        self.jobs.get()
    }

    /// The job number of the oldest log write that a caller is waiting for.
    pub(super) fn oldest_awaited_job(&self) -> Option<u64> {
        let pending = self.pending.borrow();
        let job = pending.log_jobs.iter().find(|job| job.done.is_some());
        job.map(|job| job.number)
    }

    /// Handles the reports of the writer thread until that thread ends.
    async fn handle_progress(self: Rc<Self>, mut progress: mpsc::UnboundedReceiver<Progress>) {
        while let Some(progress) = progress.recv().await {
            match progress {
                Progress::Logged(last) => self.confirm_records(last),
                Progress::Stored(last) => self.confirm_rows(last),
                Progress::Failed(error) => self.fail(error),
            }
        }
    }

    /// Raises the format version of the directory, so that a release that does not support the new
    /// format rejects the directory instead of reporting damage. Durable on return.
    pub(crate) fn raise_format(&self, format: u32) -> Result<(), Error> {
        self.superblock
            .change(|contents| contents.format = contents.format.max(format))
    }

    /// Passes a read error through unchanged. If it indicates damage, also records the damage for
    /// repair at the next start, and makes the process exit.
    pub(crate) fn check_damage(&self, error: Error) -> Error {
        if matches!(error, Error::Database(_) | Error::Log(_)) && error.is_damage() {
            let message = error.to_string();
            // If this cannot be saved, the next start detects the same damage.
            if let Err(error) = self
                .superblock
                .change(|contents| contents.damage = Some(message.clone()))
            {
                runtime::error!("{error}");
            }
            self.fail(Error::Lost(message));
        }
        error
    }

    fn fail(&self, error: Error) {
        if matches!(error, Error::Database(fjall::Error::Poisoned)) {
            // A write or a merge of tables has failed, and the reason is not known here.
            let _ = self
                .superblock
                .change(|contents| contents.needs_verification = true);
        }
        // Dropping a poisoned database can wait forever for its workers, and the process exits
        // anyway.
        std::mem::forget(self.database.borrow_mut().take());
        self.failure.borrow_mut().get_or_insert(error);
        self.failed.notify_one();
    }

    /// Waits until the disk fails, and returns the error. Supports only one caller.
    pub(crate) async fn failure(&self) -> Error {
        loop {
            self.failed.notified().await;
            if let Some(error) = self.failure.borrow_mut().take() {
                return error;
            }
        }
    }

    /// Completes the log jobs up to number `last`, which are now durable.
    fn confirm_records(&self, last: u64) {
        let mut pending = self.pending.borrow_mut();
        let jobs = take_jobs_up_to(&mut pending.log_jobs, last);
        drop(pending);
        // Run after the borrow ends, because the callbacks may write.
        run_callbacks(jobs);
    }

    /// Completes the row jobs up to number `last`, which are now in the tables.
    fn confirm_rows(&self, last: u64) {
        let mut pending = self.pending.borrow_mut();
        let jobs = take_jobs_up_to(&mut pending.row_jobs, last);
        // A later job may have written a row again.
        pending.rows.retain(|_, (number, _)| *number > last);
        drop(pending);
        run_callbacks(jobs);
    }

    /// Writes all queued data and closes the files. Confirmed data is durable even if this is never
    /// called.
    pub(crate) fn close(&self) {
        self.queue.close();
        if let Some(thread) = self.thread.borrow_mut().take() {
            // The thread does not panic. If it did, the process would have aborted.
            let _ = thread.join();
        }
        drop(self.database.borrow_mut().take());
        // The callbacks hold references to this disk, which would keep its files locked.
        drop(self.pending.take());
    }

    /// Discards the jobs that the writer thread has not taken yet, and writes nothing more.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn abandon(&self) {
        self.abandoned.set(true);
        self.queue.abandon();
        // The callbacks hold references to this disk.
        drop(self.pending.take());
    }

    /// The tables of the state, without the rows that are not written yet.
    pub(crate) fn state(&self) -> &Keyspace {
        &self.state
    }

    /// The state of a shard's log when the log was opened.
    pub(crate) fn log_state(&self, shard: u16) -> ShardState {
        self.log_states.get(&shard).cloned().unwrap_or_default()
    }

    /// The latest note in the log at the time the log was opened.
    pub(crate) fn latest_note(&self) -> &[u8] {
        &self.note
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
        let duration = MERGE_DURATION_MIN + Duration::from_secs(bytes / MERGE_BYTES_PER_SECOND);
        self.gaps.borrow_mut().wants_merge(duration)
    }

    /// Returns a row of the state.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Slice>, Error> {
        if let Some((_, value)) = self.pending.borrow().rows.get(key) {
            return Ok(value.clone());
        }
        self.state
            .get(key)
            .map_err(|error| self.check_damage(error.into()))
    }

    /// Passes rows of the state from `from` up to, but not including, `to` to `visit` in order,
    /// until `visit` returns false. Blocks this thread, so use it only for small ranges.
    pub(crate) fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Error> {
        let empty_ranges = {
            let (pending, gaps) = (self.pending.borrow(), self.gaps.borrow().ranges());
            let stored = |from: &[u8], to: &[u8]| {
                let rows = self.state.range::<&[u8], _>(from..to);
                rows.map(fjall::Guard::into_inner)
            };
            gaps::scan(&pending.rows, &gaps, stored, (from, to), &mut visit)
        };
        let empty_ranges = empty_ranges.map_err(|error| self.check_damage(error))?;
        if !empty_ranges.is_empty() {
            self.gaps.borrow_mut().learn(empty_ranges, self.last_job());
        }
        Ok(())
    }
}

/// Removes and returns the jobs up to number `last`.
fn take_jobs_up_to(jobs: &mut VecDeque<Job>, last: u64) -> Vec<Job> {
    let count = jobs.iter().take_while(|job| job.number <= last).count();
    jobs.drain(..count).collect()
}

fn run_callbacks(jobs: Vec<Job>) {
    for job in jobs {
        if let Some(done) = job.done {
            done();
        }
    }
}

fn completion() -> (Callback, oneshot::Receiver<()>) {
    let (sender, receiver) = oneshot::channel();
    let callback = Box::new(move || {
        // An error means that the caller has stopped waiting.
        let _ = sender.send(());
    });
    (callback, receiver)
}

/// The error for calls after the writer thread has exited. [`Disk::failure`] returns the reason.
fn writer_stopped() -> Error {
    Error::Database(fjall::Error::Poisoned)
}
