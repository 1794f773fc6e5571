//! The node's end of a command in a tunnel. It starts a job as the owner's command line does, and
//! gives it copies of the client's files.

use crate::command_line::{open, start_job};
use crate::host::{Host, HostPath, OwnFiles, Request};
use crate::session::{Call, Order, Reply, receive, send};
use crate::{Error, Result};
use app_commands::Command;
use file_trees::Owners;
use protocol::Channel;
use rustix::event::{PollFd, PollFlags};
use serde_json::json;
use ssh_tunnel::Stream;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// In the data directory: a directory with the copies of each running command.
const COPIES: &str = "server.copies";
/// How often a silent job is checked for a client that has left.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) fn serve(stream: &Stream, data: &Path, caller: &str) -> Result<()> {
    let command: Command = stream.receive()?.0;
    let mut copies = Copies {
        stream,
        data,
        directory: None,
        paths: BTreeMap::new(),
        export: None,
    };
    let job = start_job(data, &command)?.ok_or(Error::NotStarted)?;
    let order = Order {
        command: json!(command).to_string(),
        registries: None,
        remote_caller: Some(caller.into()),
    };
    send(&job, &order, None)?;
    let mut may_cancel = true;
    loop {
        while may_cancel && !has_call(&job)? {
            if stream.is_closed() {
                return Ok(());
            }
        }
        let (reply, file) = match receive(&job).map_err(Error::Interrupted)?.0 {
            Call::Host(request) => copies.answer(request)?,
            call @ Call::Finish(_) => {
                drop(job);
                stream.send(&call, &[])?;
                return Ok(copies.send_export()?);
            }
            call => match forward(stream, &call) {
                Err(error) if may_cancel => return Err(error.into()),
                reply => {
                    may_cancel &= !matches!(call, Call::BlockSignals);
                    (reply.unwrap_or(Reply::Declined), None)
                }
            },
        };
        send(&job, &reply, file)?;
    }
}

fn has_call(job: &Channel) -> io::Result<bool> {
    let mut set = [PollFd::new(job, PollFlags::IN)];
    runtime::wait_on(&mut set, Instant::now() + POLL_INTERVAL)?;
    Ok(set.iter().any(|one| !one.revents().is_empty()))
}

fn forward(stream: &Stream, call: &Call) -> io::Result<Reply> {
    stream.send(call, &[])?;
    match call.needs_client() {
        true => Ok(stream.receive()?.0),
        false => Ok(Reply::Done),
    }
}

/// The copies of one command. They are removed with it.
struct Copies<'a> {
    stream: &'a Stream,
    data: &'a Path,
    /// With a shared lock on its parent. Created on demand, so that `app uninstall` works on a full
    /// disk.
    directory: Option<(PathBuf, File)>,
    /// The copies, by the client's paths.
    paths: BTreeMap<PathBuf, PathBuf>,
    /// The directory that the command creates.
    export: Option<PathBuf>,
}

impl Copies<'_> {
    fn answer(&mut self, request: Request) -> io::Result<(Reply, Option<OwnedFd>)> {
        if let Request::CheckFolder(_) = request {
            let node = OwnFiles {
                data: self.data,
                backup: None,
            };
            return Ok(open(&request, node.request(request.clone())));
        }
        let name = match forward(self.stream, &Call::Host(request.clone()))? {
            Reply::Opened { path, .. } => PathBuf::from(path),
            reply => return Ok((reply, None)),
        };
        let local = match self.paths.get(&name) {
            Some(local) => local.clone(),
            None => self.receive(&request, &name).map_err(|error| {
                io::Error::other(format!(
                    "cannot copy {} to the node: {error}",
                    name.display()
                ))
            })?,
        };
        Ok(open(&request, Ok(Some(HostPath { name, local }))))
    }

    fn receive(&mut self, request: &Request, name: &Path) -> io::Result<PathBuf> {
        let (directory, lock) = match &mut self.directory {
            Some(found) => found,
            missing => missing.insert(create_directory(self.data)?),
        };
        let parent = directory.join(self.paths.len().to_string());
        fs::create_dir(&parent)?;
        let local = parent.join(name.file_name().ok_or(ErrorKind::InvalidFilename)?);
        self.paths.insert(name.into(), local.clone());
        if let Request::NewDirectory(_) = request {
            return Ok(self.export.insert(local).clone());
        }
        let owners = match crate::installer::ids_of_node(self.data).separates_services() {
            true if !matches!(request, Request::File(_)) => Owners::InRange(0),
            _ => Owners::Ignored,
        };
        let disk = rustix::fs::fstatvfs(lock)?;
        let mut content = self.stream.take(disk.f_bavail * disk.f_frsize / 2);
        match file_trees::stream::decode(&mut content, &local, owners) {
            Err(_) if content.limit() == 0 => Err(io::Error::other(
                "it takes more than half of the free space",
            )),
            result => result.map(|()| local),
        }
    }

    fn send_export(&self) -> io::Result<()> {
        let (mut stream, export) = (
            self.stream,
            self.export.as_ref().filter(|path| path.exists()),
        );
        stream.send(&export.is_some(), &[])?;
        let send = |path: &PathBuf| {
            file_trees::stream::encode(path, Owners::InRange(0), |segment| {
                stream.write_all(segment)
            })
        };
        // The client must not read an error message as a part of the tree.
        export
            .map_or(Ok(()), send)
            .inspect_err(|_| self.stream.close())
    }
}

impl Drop for Copies<'_> {
    fn drop(&mut self) {
        if let Some((directory, _)) = &self.directory {
            let _ = file_trees::remove(directory);
        }
    }
}

/// If no other command has copies, this also removes those that a crash has left.
fn create_directory(data: &Path) -> io::Result<(PathBuf, File)> {
    let all = data.join(COPIES);
    DirBuilder::new().recursive(true).mode(0o700).create(&all)?;
    let lock = File::open(&all)?;
    if lock.try_lock().is_ok() {
        all.read_dir()?
            .try_for_each(|entry| file_trees::remove(&entry?.path()))?;
    }
    lock.lock_shared()?;
    let own = all.join(runtime::random_u64().to_string());
    fs::create_dir(&own).map(|()| (own, lock))
}
