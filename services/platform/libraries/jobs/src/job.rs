//! Starts a job, and collects its result.

use crate::standalone::receive;
use crate::{Error, Outcome, Process, Request, Task, TaskFile};
use manifests::{Manifest, TASK_FILE};
use protocol::Channel;
use protocol::channel::ReceiveBuffer;
use rustix::net::SendFlags;
use std::io;
use std::marker::PhantomData;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};
use supervision::{Reason, Spawner, is_readable};

/// How long a killed job may take to exit. Init reaps one that hangs in the kernel for longer.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);

/// What a job gets besides its task. Its manifest must declare each.
#[derive(Default)]
pub struct Grants<'a> {
    /// Its whole file system; `None`: an empty one.
    pub directory: Option<BorrowedFd<'a>>,
    /// Its descriptors, by name.
    pub descriptors: Vec<(&'a str, BorrowedFd<'a>)>,
}

/// Who spawns a job.
pub enum Launcher {
    /// Init does, and collects its log. So a system service needs no right to create a process.
    Init(Channel),
    /// The boot stage does.
    Boot(Spawner),
    /// This process does, without the resources of a node: see [`crate::standalone::run`].
    Standalone(Option<u32>),
}

enum Handle {
    Child(Box<Process>),
    /// Init sends the [`Outcome`] here.
    Remote(Channel),
}

/// A running job. It is killed when this value is dropped, or when its thread exits.
pub struct Job<T> {
    name: String,
    handle: Handle,
    file: TaskFile,
    task: PhantomData<*const T>,
}

impl Launcher {
    fn launch(&self, manifest: &Manifest, grants: Grants<'_>) -> Result<Handle, Error> {
        let child = match self {
            Self::Init(init) => return Ok(Handle::Remote(request(init, manifest, grants)?)),
            Self::Boot(spawner) => Process::start(manifest, grants, |process, options| {
                process.start(spawner, options)
            }),
            Self::Standalone(first_id) => Process::start(manifest, grants, |process, options| {
                process.start_standalone(options, *first_id)
            }),
        };
        Ok(Handle::Child(child?.into()))
    }
}

fn request(init: &Channel, manifest: &Manifest, grants: Grants<'_>) -> io::Result<Channel> {
    let (ours, theirs) = Channel::pair()?;
    let named = grants.descriptors.iter();
    let request = Request {
        job: manifest.name.clone(),
        grants: named.clone().map(|(name, _)| (*name).into()).collect(),
    };
    let mut descriptors = vec![theirs.as_fd()];
    descriptors.extend(named.map(|(_, one)| *one).chain(grants.directory));
    let bytes = postcard::to_vec(&request).map_err(io::Error::other)?;
    init.send(&bytes, &descriptors, SendFlags::empty())?;
    Ok(ours)
}

impl<T: Task> Job<T> {
    /// Starts the process. [`Job::turn`] must be called whenever one of [`Job::descriptors`] is
    /// readable.
    pub fn start(launcher: &Launcher, task: &T, grants: Grants<'_>) -> Result<Self, Error> {
        let manifest = Manifest::parse("built-in", T::MANIFEST)?;
        let file = TaskFile::new(task)?;
        let mut grants: Grants<'_> = grants;
        grants.descriptors.push((TASK_FILE, file.as_fd()));
        Ok(Self {
            handle: launcher.launch(&manifest, grants)?,
            name: manifest.name,
            file,
            task: PhantomData,
        })
    }

    /// The descriptors that become readable when [`Job::turn`] has something to do.
    pub fn descriptors(&self) -> Vec<BorrowedFd<'_>> {
        match &self.handle {
            Handle::Child(child) => child.descriptors().collect(),
            Handle::Remote(channel) => vec![channel.as_fd()],
        }
    }

    /// Returns the result once, when the process has exited. Never blocks. The log of a child goes
    /// to standard error.
    pub fn turn(&mut self) -> Option<Result<T::Output, Error>> {
        Some(match self.handle.turn()? {
            None => self.file.read(),
            Some(reason) => Err(Error::Ended(self.name.clone(), reason)),
        })
    }

    /// Blocks until the job has its result, and kills it after `timeout`.
    pub fn wait(mut self, timeout: Duration) -> Result<T::Output, Error> {
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            runtime::wait(self.descriptors(), deadline).map_err(io::Error::from)?;
            if let Some(result) = self.turn() {
                return result;
            }
        }
        Err(Error::Ended(self.name, Reason::Hang.to_string()))
    }
}

impl Handle {
    fn turn(&mut self) -> Option<Outcome> {
        match self {
            Self::Child(child) => child.turn(&mut ReceiveBuffer::new(), |name, line| {
                eprintln!("{name}: {line}")
            }),
            Self::Remote(channel) => {
                is_readable(Channel::as_fd(channel)).then(|| match receive(channel) {
                    Ok((outcome, _)) => outcome,
                    Err(error) => Some(error.to_string()),
                })
            }
        }
    }
}

/// Waits for the exit, because the job may hold a mount or a device that its starter needs next.
impl Drop for Handle {
    fn drop(&mut self) {
        let deadline = Instant::now() + KILL_TIMEOUT;
        match self {
            Self::Child(child) => {
                child.kill();
                while child.pid().is_some() && Instant::now() < deadline {
                    let _ = runtime::wait(child.descriptors(), deadline);
                    child.turn(&mut ReceiveBuffer::new(), |_, _| {});
                }
            }
            Self::Remote(channel) => {
                let _ = channel.send(&[0], &[], SendFlags::DONTWAIT);
                let _ = runtime::wait([Channel::as_fd(channel)], deadline);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
    use super::*;

    #[test]
    fn dropping_a_job_asks_init_to_kill_it_and_waits() {
        let (ours, init) = Channel::pair().unwrap();
        let start = Instant::now();
        drop(Handle::Remote(ours));
        assert!(start.elapsed() >= KILL_TIMEOUT, "init has reported no exit");
        assert!(receive::<u8>(&init).is_ok());
    }
}
