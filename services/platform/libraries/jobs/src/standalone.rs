//! Jobs that any process can start, including the command line. Such a job asks its starter for each
//! file or connection that it needs, and the starter decides.

use crate::{Error, Grants, Job, Launcher, Task};
use protocol::Channel;
use protocol::channel::ReceiveBuffer;
use runtime::Given;
use rustix::net::{RecvFlags, SendFlags};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use std::marker::PhantomData;
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};

/// The name of the channel for calls in the job's manifest.
const STARTER: &str = "starter";
/// How often the deadlines of a silent job are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A task whose job calls its starter.
pub trait Calling: Task {
    /// A request. The starter must not trust it.
    type Call: Serialize + DeserializeOwned;
}

/// The reply to a call. The job gets only the message of an error.
pub type Reply = io::Result<Option<OwnedFd>>;

/// Runs a job until it exits, and passes its calls to `respond` and its log to standard error.
///
/// The job's user becomes the owner of its directory. With `first_id`, the job is root of that
/// range of ids, and has the capabilities of its profile there.
pub fn run<T: Calling>(
    task: &T,
    grants: Grants<'_>,
    first_id: Option<u32>,
    mut respond: impl FnMut(T::Call) -> Reply,
) -> Result<T::Output, Error> {
    // The job's end stays open here, so that `calls` is readable only if there is a call.
    let (calls, job_end) = Channel::pair().map_err(io::Error::from)?;
    let mut grants: Grants<'_> = grants;
    grants.descriptors.push((STARTER, job_end.as_fd()));
    let mut job = Job::start(&Launcher::Standalone(first_id), task, grants)?;
    loop {
        let descriptors = job.descriptors().into_iter().chain([calls.as_fd()]);
        runtime::wait(descriptors, Instant::now() + CHECK_INTERVAL).map_err(io::Error::from)?;
        if let Some(result) = job.turn() {
            return result;
        }
        if supervision::is_readable(calls.as_fd()) {
            match respond(receive(&calls)?.0) {
                Ok(descriptor) => send(&calls, &None::<String>, descriptor)?,
                Err(error) => send(&calls, &Some(error.to_string()), None)?,
            }
        }
    }
}

/// Like [`crate::serve`], for a job of [`run`].
pub fn serve<T: Calling>(
    mut given: Given,
    work: impl FnOnce(T, Starter<T>) -> T::Output,
) -> Result<(), Error> {
    let starter = Starter(given.channel(STARTER)?, PhantomData);
    crate::serve(given, |task| work(task, starter))
}

/// A job's connection to its starter.
pub struct Starter<T>(Channel, PhantomData<fn(T)>);

impl<T: Calling> Starter<T> {
    /// Blocks until the starter has replied.
    pub fn call(&self, call: &T::Call) -> Reply {
        send(&self.0, call, None)?;
        let (error, descriptor): (Option<String>, _) = receive(&self.0)?;
        error.map_or(Ok(descriptor), |why| Err(io::Error::other(why)))
    }

    /// Makes a call whose reply always has a descriptor.
    pub fn open(&self, call: &T::Call) -> io::Result<OwnedFd> {
        self.call(call)?.ok_or(io::ErrorKind::NotFound.into())
    }
}

/// Never blocks, because a correct peer has read the previous message.
fn send(
    channel: &Channel,
    message: &impl Serialize,
    descriptor: Option<OwnedFd>,
) -> io::Result<()> {
    let bytes = postcard::to_vec(message).map_err(io::Error::other)?;
    let descriptor = descriptor.as_ref().map(AsFd::as_fd);
    Ok(channel.send(&bytes, descriptor.as_slice(), SendFlags::DONTWAIT)?)
}

pub(crate) fn receive<M: DeserializeOwned>(channel: &Channel) -> io::Result<(M, Option<OwnedFd>)> {
    let packet = channel.receive(&mut ReceiveBuffer::new(), RecvFlags::empty());
    let mut packet = packet
        .map_err(io::Error::other)?
        .ok_or(io::ErrorKind::UnexpectedEof)?;
    let message =
        postcard::from_bytes(&packet.bytes).map_err(|_| io::Error::other("malformed message"))?;
    Ok((message, packet.descriptors.pop()))
}
