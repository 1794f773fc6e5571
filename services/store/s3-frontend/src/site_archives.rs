//! The thread that unpacks and compresses the archives of web sites, one at a time. That takes
//! seconds, which would block a serving thread. The request's task makes all store calls on its
//! behalf.

use object_http::budget::{Budget, Share};
use s3_wire::error::S3Error;
use site_deploy::{Outcome, Progress, Request, Result, Source, Store};
use stored_sites::{ARCHIVE_BYTES_MAX, State};
use tokio::sync::{mpsc, oneshot};

/// Memory for the archives that are being received or are waiting, in KiB.
const ARCHIVES_KIB: u32 = (2 * ARCHIVE_BYTES_MAX / 1024) as u32;
/// Each archive is charged at least this many KiB, which limits the number of archives.
const ARCHIVE_KIB_MIN: u64 = 1024;

/// The handle of the thread.
pub(crate) struct Deployer {
    /// The job queue, whose length the budget limits. A `std` channel would call sched_yield(2).
    jobs: mpsc::UnboundedSender<Job>,
    budget: Budget,
}

/// One deploy or rollback.
pub(crate) struct Job {
    pub(crate) task: Task,
    /// The archive's memory, from [`Deployer::reserve`].
    pub(crate) _share: Share,
    /// If the receiver is dropped, the deploy ends at its next call.
    pub(crate) calls: mpsc::Sender<Call>,
}

/// What a [`Job`] does.
pub(crate) enum Task {
    /// Deploys an archive. The other fields are those of [`Request`].
    Deploy {
        archive: Vec<u8>,
        random: u64,
        preview_ms: Option<u64>,
    },
    /// Makes the deploy with this id live; without an id, the one before the live one.
    Rollback(Option<String>),
}

/// A call to a [`Store`] method, or the deploy's final result. A failed call ends the request, so
/// replies carry no errors.
pub(crate) enum Call {
    State(oneshot::Sender<State>),
    ReplaceState(State, oneshot::Sender<bool>),
    List(oneshot::Sender<Vec<String>>),
    Get(String, oneshot::Sender<Option<Vec<u8>>>),
    /// Puts or deletes an object. Writes run concurrently, and finish before any other call.
    Write(String, Option<Vec<u8>>),
    Finish(Result<Outcome>),
}

impl Deployer {
    /// Starts the thread.
    pub(crate) fn start() -> std::io::Result<Self> {
        let (jobs, mut queue) = mpsc::unbounded_channel::<Job>();
        let (started, start) = std::sync::mpsc::channel();
        std::thread::Builder::new()
            .name("deploy".into())
            .spawn(move || {
                let _ = started.send(());
                let jobs = std::iter::from_fn(|| queue.blocking_recv());
                for job in jobs.filter(|job| !job.calls.is_closed()) {
                    job.run();
                    runtime::heap::trim();
                }
            })?;
        // Wait for the thread to start: its startup system calls are forbidden once the service is
        // ready.
        start.recv().map_err(std::io::Error::other)?;
        Ok(Self {
            jobs,
            budget: Budget::new(ARCHIVES_KIB),
        })
    }

    /// A deployer without a thread, whose jobs all fail.
    #[cfg(feature = "simulation")]
    pub(crate) fn without_thread() -> Self {
        Self {
            jobs: mpsc::unbounded_channel().0,
            budget: Budget::new(ARCHIVES_KIB),
        }
    }

    /// Reserves memory for an archive, waiting if necessary.
    ///
    /// # Errors
    /// `SlowDown`.
    pub(crate) async fn reserve(&self, bytes: u64) -> std::result::Result<Share, S3Error> {
        let kib = (bytes.min(ARCHIVE_BYTES_MAX) / 1024).max(ARCHIVE_KIB_MIN);
        self.budget.take(kib as u32).await
    }

    /// Queues a deploy.
    pub(crate) fn submit(&self, job: Job) {
        let _ = self.jobs.send(job); // the request notices that its channel is closed
    }
}

impl Job {
    fn run(mut self) {
        let outcome = match std::mem::replace(&mut self.task, Task::Rollback(None)) {
            Task::Deploy {
                archive,
                random,
                preview_ms,
            } => {
                let source = Source::of_archive(&archive);
                drop(archive);
                source.and_then(|source| {
                    let request = Request {
                        source: &source,
                        random,
                        preview_ms,
                        is_forced: false,
                        on_progress: &|_| {},
                    };
                    site_deploy::deploy(&self, &request)
                })
            }
            Task::Rollback(id) => {
                site_deploy::rollback(&self, id.as_deref()).map(|deploy| Outcome {
                    deploy,
                    is_new: false,
                    progress: Progress::default(),
                    notes: Vec::new(),
                })
            }
        };
        let _ = self.send(Call::Finish(outcome)); // the client may have gone
    }

    fn send(&self, call: Call) -> Result<()> {
        self.calls
            .blocking_send(call)
            .map_err(|error| error.to_string())
    }

    fn request_reply<T>(&self, call: impl FnOnce(oneshot::Sender<T>) -> Call) -> Result<T> {
        let (sender, reply) = oneshot::channel();
        self.send(call(sender))?;
        reply.blocking_recv().map_err(|error| error.to_string())
    }
}

impl Store for Job {
    fn threads(&self) -> usize {
        1
    }

    fn state(&self) -> Result<State> {
        self.request_reply(Call::State)
    }

    fn replace_state(&self, state: &State) -> Result<bool> {
        self.request_reply(|reply| Call::ReplaceState(state.clone(), reply))
    }

    fn list(&self) -> Result<Vec<String>> {
        self.request_reply(Call::List)
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>> {
        self.request_reply(|reply| Call::Get(name.into(), reply))
    }

    fn put(&self, name: &str, bytes: &[u8]) -> Result<()> {
        self.send(Call::Write(name.into(), Some(bytes.into())))
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.send(Call::Write(name.into(), None))
    }
}
