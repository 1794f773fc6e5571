//! Starts a job, and collects its log and its result.

use crate::task_file::TaskFile;
use crate::{Error, Task};
use manifests::{Manifest, TASK_FILE};
use protocol::channel::ReceiveBuffer;
use rustix::process::{Pid, WaitOptions, waitpid};
use std::cell::RefCell;
use std::marker::PhantomData;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};
use supervision::{Event, Reason, Spawner, StartError, StartOptions, SupervisedProcess};

/// How long a killed job may take to exit. One that hangs in the kernel is reaped later.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

thread_local! {
    static RUNNING: RefCell<Vec<u32>> = const { RefCell::new(Vec::new()) };
    /// The dropped jobs that have not exited yet.
    static KILLED: RefCell<Vec<u32>> = const { RefCell::new(Vec::new()) };
}

/// The process ids of this thread's jobs. PID 1 must neither reap them as orphans nor wait for
/// them. This reaps the dropped ones that have exited.
pub fn running() -> Vec<u32> {
    let is_alive = |pid: &u32| {
        let pid = Pid::from_raw(pid.cast_signed());
        pid.is_some() && matches!(waitpid(pid, WaitOptions::NOHANG), Ok(None))
    };
    KILLED.with_borrow_mut(|all| all.retain(is_alive));
    [&RUNNING, &KILLED]
        .map(|list| list.with_borrow(Vec::clone))
        .concat()
}

/// What a job gets besides its task. Its manifest must declare each.
#[derive(Default)]
pub struct Grants<'a> {
    /// Its whole file system; `None`: an empty one.
    pub directory: Option<BorrowedFd<'a>>,
    /// Its descriptors, by name.
    pub descriptors: Vec<(&'a str, BorrowedFd<'a>)>,
}

/// A running job. It is killed when this value is dropped, or when its thread exits.
pub struct Job<T> {
    process: SupervisedProcess,
    pid: Option<u32>,
    file: TaskFile,
    kill_timeout: Duration,
    task: PhantomData<*const T>,
}

impl<T: Task> Job<T> {
    /// Starts the process. It makes progress only if [`Job::turn`] is called whenever one of
    /// [`Job::descriptors`] is readable, because its start-up calls need a response.
    pub fn start(spawner: &Spawner, task: &T, grants: Grants<'_>) -> Result<Self, Error> {
        Self::start_with(task, grants, |process, options| {
            process.start(spawner, options)
        })
    }

    pub(crate) fn start_with(
        task: &T,
        grants: Grants<'_>,
        start: impl FnOnce(&mut SupervisedProcess, StartOptions<'_>) -> Result<(), StartError>,
    ) -> Result<Self, Error> {
        let manifest = Manifest::parse("built-in", T::MANIFEST)?;
        let undeclared = |what: &str| Error::Undeclared(manifest.name.clone(), what.into());
        let job = manifest.job.as_ref().ok_or_else(|| undeclared("a job"))?;
        if grants.directory.is_some() && job.directory.is_none() {
            return Err(undeclared("a directory"));
        }
        let file = TaskFile::new()?;
        file.write(task)?;
        let mut descriptors = vec![(TASK_FILE.to_owned(), file.as_fd())];
        for (name, descriptor) in grants.descriptors {
            if !manifest.grants.iter().any(|grant| grant.name == name) {
                return Err(undeclared(name));
            }
            descriptors.push((name.into(), descriptor));
        }
        let options = StartOptions {
            manifest: &manifest,
            isolation: job.isolation,
            program: None,
            root: grants.directory,
            tree: None,
            folder: None,
            volume: None,
            grants: descriptors,
            settings: Vec::new(),
        };
        let mut process = SupervisedProcess::new(&manifest.name);
        let started = start(&mut process, options);
        RUNNING.with_borrow_mut(|all| all.extend(process.pid()));
        let job = Self {
            pid: process.pid(),
            process,
            file,
            kill_timeout: KILL_TIMEOUT,
            task: PhantomData,
        };
        started.map_err(|error| Error::Start(manifest.name, error))?;
        Ok(job)
    }

    /// Dropping this value will not wait for the process, which may hang in the kernel.
    pub fn drop_without_waiting(&mut self) {
        self.kill_timeout = Duration::ZERO;
    }

    /// The descriptors that become readable when [`Job::turn`] has something to do.
    pub fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.process.descriptors()
    }

    /// Passes the job's name and each new line of its log to `log`. Returns the result once, when
    /// the process has exited. Never blocks.
    pub fn turn(&mut self, mut log: impl FnMut(&str, &str)) -> Option<Result<T::Output, Error>> {
        for event in self.process.turn(Instant::now(), &mut ReceiveBuffer::new()) {
            let name = self.process.name();
            match event {
                Event::Line(line) => log(name, &line),
                Event::Ended(reason) => {
                    let result = match reason {
                        Reason::Exit(0) => self.file.read(),
                        reason => Err(Error::Ended(name.into(), reason)),
                    };
                    self.forget_pid();
                    return Some(result);
                }
                Event::Ready(_) | Event::Renew(_) | Event::Share(_) => {}
            }
        }
        None
    }

    /// Blocks until the job has its result, and kills it after `timeout`.
    pub fn wait(self, timeout: Duration, log: impl FnMut(&str, &str)) -> Result<T::Output, Error> {
        self.wait_with_ticks(timeout, || {}, log)
    }

    /// Like [`Job::wait`], and calls `tick` at least once a second.
    pub fn wait_with_ticks(
        mut self,
        timeout: Duration,
        mut tick: impl FnMut(),
        mut log: impl FnMut(&str, &str),
    ) -> Result<T::Output, Error> {
        let deadline = Instant::now() + timeout;
        loop {
            tick();
            let next_tick = deadline.min(Instant::now() + Duration::from_secs(1));
            runtime::wait(self.descriptors(), next_tick).map_err(std::io::Error::from)?;
            if let Some(result) = self.turn(&mut log) {
                return result;
            }
            if Instant::now() >= deadline {
                return Err(Error::Ended(self.process.name().into(), Reason::Hang));
            }
        }
    }
}

impl<T> Job<T> {
    fn forget_pid(&mut self) {
        let own = self.pid.take();
        RUNNING.with_borrow_mut(|all| all.retain(|pid| Some(*pid) != own));
    }
}

impl<T> Drop for Job<T> {
    fn drop(&mut self) {
        self.process.kill(Reason::Stopped);
        let deadline = Instant::now() + self.kill_timeout;
        while self.process.is_running() && Instant::now() < deadline {
            let _ = runtime::wait(self.process.descriptors(), deadline);
            self.process.turn(Instant::now(), &mut ReceiveBuffer::new());
        }
        KILLED.with_borrow_mut(|all| all.extend(self.process.pid()));
        self.forget_pid();
    }
}
