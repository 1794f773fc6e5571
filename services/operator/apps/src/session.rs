//! The connection between the owner's command line and the job that runs its command.
//!
//! The command line listens in the data directory, where only the owner can create a socket. The
//! `console` service passes on only the socket's number, so it can neither forge nor read a
//! command. The two ends can be of different releases, so add new variants at the end.

use crate::RegistryAccess;
use crate::host::{Host, HostPath, Request};
use jobs::TaskFile;
use node_client::output::Error;
use protocol::Channel;
use protocol::channel::ReceiveBuffer;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::net::{RecvFlags, SendFlags};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// The first message, from the command line.
#[derive(Serialize, Deserialize)]
pub(crate) struct Order {
    /// An [`app_commands::Command`] in JSON.
    pub(crate) command: String,
    /// Only for a command that can pull an image.
    pub(crate) registries: Option<RegistryAccess>,
    /// Set by the job of a [tunnel](crate::tunnel): an administrator, who lacks the owner's rights.
    pub(crate) remote_caller: Option<String>,
}

/// A message of the job. It waits for the [`Reply`] to each.
#[derive(Serialize, Deserialize)]
pub(crate) enum Call {
    Notice(String),
    Warning(String),
    Download {
        done_bytes: u64,
        total_bytes: u64,
    },
    /// A question for the terminal.
    Confirm(String),
    /// From now on, Ctrl-C must not end the command.
    BlockSignals,
    Host(Request),
    /// The last call: the text and the JSON of the result.
    Finish(Result<(String, String), Error>),
    /// A question of a recipe, for the terminal.
    Ask {
        prompt: String,
        is_secret: bool,
    },
}

impl Call {
    /// Whether its reply is worth a round trip through a tunnel.
    pub(crate) fn needs_client(&self) -> bool {
        matches!(
            self,
            Self::Confirm(_) | Self::BlockSignals | Self::Host(_) | Self::Ask { .. }
        )
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    Declined,
    Failed(String),
    /// Has a descriptor of `path`. With an `entry`, that is the parent directory of the result.
    Opened {
        path: OsString,
        entry: Option<OsString>,
    },
    Answer(String),
}

pub(crate) fn socket_path(data: &Path, number: u64) -> PathBuf {
    data.join(format!("server.caller-{number}"))
}

/// A message travels in a memory file, because CAs and results can exceed the size of a packet.
pub(crate) fn send(
    channel: &Channel,
    message: &impl Serialize,
    descriptor: Option<OwnedFd>,
) -> io::Result<()> {
    let file = TaskFile::new(message).map_err(io::Error::other)?;
    let descriptors = Vec::from_iter(descriptor.iter().map(AsFd::as_fd).chain([file.as_fd()]));
    Ok(channel.send(&[0], &descriptors, SendFlags::empty())?)
}

pub(crate) fn receive<M: DeserializeOwned>(channel: &Channel) -> io::Result<(M, Option<OwnedFd>)> {
    let packet = channel.receive(&mut ReceiveBuffer::new(), RecvFlags::empty());
    let mut packet = packet
        .map_err(io::Error::other)?
        .ok_or(ErrorKind::ConnectionAborted)?;
    let file = TaskFile::from(packet.descriptors.pop().ok_or(ErrorKind::InvalidData)?);
    Ok((
        file.read().map_err(io::Error::other)?,
        packet.descriptors.pop(),
    ))
}

/// The job's end.
pub(crate) struct Session {
    channel: Channel,
    /// The received descriptors with the caller's paths, by their paths in /proc.
    files: Mutex<BTreeMap<String, (OwnedFd, OsString)>>,
}

impl Session {
    pub(crate) fn connect(data: &Path, number: u64) -> io::Result<(Self, Order)> {
        let path = socket_path(data, number);
        let channel = node_client::control::open(&path);
        let _ = std::fs::remove_file(path); // also if the command line was interrupted
        let (channel, files) = (channel?, Mutex::default());
        let (order, _) = receive(&channel)?;
        Ok((Self { channel, files }, order))
    }

    /// Ends this process as soon as the command line has exited.
    pub(crate) fn exit_on_hang_up(&'static self) -> io::Result<()> {
        let watch = || {
            // Otherwise this thread would receive the signals that a trial blocks.
            crate::progress::block_signals_in_thread();
            while poll(&mut [PollFd::new(&self.channel, PollFlags::HUP)], None).is_err() {}
            runtime::exit_immediately(0)
        };
        std::thread::Builder::new()
            .spawn(watch)
            .map(drop::<std::thread::JoinHandle<()>>)
    }

    fn call(&self, call: &Call) -> io::Result<(Reply, Option<OwnedFd>)> {
        send(&self.channel, call, None)?;
        receive(&self.channel)
    }

    /// Returns whether the command line has agreed.
    pub(crate) fn report(&self, call: &Call) -> bool {
        matches!(self.call(call), Ok((Reply::Done, _)))
    }

    /// `None` if the command line has no terminal.
    pub(crate) fn ask(&self, prompt: String, is_secret: bool) -> Option<String> {
        match self.call(&Call::Ask { prompt, is_secret }) {
            Ok((Reply::Answer(text), _)) => Some(text),
            _ => None,
        }
    }

    /// Replaces the paths of descriptors in a message with those that the operator knows.
    pub(crate) fn with_host_paths(&self, text: &str) -> String {
        let files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        // In reverse order, so that fd/70 comes before fd/7.
        files
            .iter()
            .rev()
            .fold(text.into(), |text, (local, (_, name))| {
                text.replace(local, &name.to_string_lossy())
            })
    }
}

impl Host for Session {
    fn request(&self, request: Request) -> io::Result<Option<HostPath>> {
        match self.call(&Call::Host(request))? {
            (Reply::Done, _) => Ok(None),
            (Reply::Failed(why), _) => Err(io::Error::other(why)),
            (Reply::Opened { path, entry }, Some(file)) => {
                let link = format!("/proc/self/fd/{}", file.as_raw_fd());
                let [mut name, mut local] = [PathBuf::from(&path), PathBuf::from(&link)];
                name.extend(&entry);
                local.extend(&entry);
                let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
                files.insert(link, (file, path));
                Ok(Some(HostPath { name, local }))
            }
            _ => Err(ErrorKind::PermissionDenied.into()),
        }
    }
}
