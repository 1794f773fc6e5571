//! The end on the node that runs the application. A request can execute code, so it is accepted
//! only from a node that could also install an application here.

use super::{Call, READ_BYTES_MAX, RemoteRequests, Reply, Size, read, reader, writer};
use crate::POLL_INTERVAL;
use crate::control::TRUSTED_FILE;
use containers::Supervisor;
use containers::requests::Answer;
use nix::sched::{CloneFlags, unshare};
use protocol::bus::{Accept, Origin};
use runtime::Serve;
use rustix::fs::{Mode, OFlags};
use rustix::mount::{MountFlags, mount};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};
use std::cell::{Cell, OnceCell};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::pin::pin;
use std::rc::Rc;
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe;
use tokio::sync::watch;

/// A mount point for a private terminal. A container could replace those in its /dev.
const TERMINALS: &str = "/run";
/// The most that two pipes can hold when a command exits. Further output is from a process that it
/// has left behind.
const DRAIN_BYTES_MAX: usize = 2 << 20;

pub(crate) struct Server(pub(crate) Rc<Supervisor>);

pub(crate) struct Session {
    origin: Origin,
    /// Set only for a trusted caller.
    streams: OnceCell<Streams>,
    has_hung_up: watch::Sender<bool>,
}

struct Streams {
    /// The command's ends, until it starts.
    stdio: Cell<Option<[OwnedFd; 3]>>,
    input: Cell<Option<pipe::Sender>>,
    /// A terminal has only one.
    outputs: Vec<pipe::Receiver>,
    has_exited: watch::Sender<bool>,
    drained_bytes: Cell<usize>,
    _admission: Rc<()>,
}

impl Serve<RemoteRequests> for Server {
    type Session = Session;

    fn connected(&self, accept: Accept) -> Session {
        Session {
            origin: accept.origin,
            streams: OnceCell::new(),
            has_hung_up: watch::Sender::new(false),
        }
    }

    async fn answer(
        &self,
        session: &Session,
        call: Call,
        _: Vec<OwnedFd>,
    ) -> (Reply, Vec<OwnedFd>) {
        let hang_up = pin!(wait_for(&session.has_hung_up));
        let reply = match (call, session.streams.get()) {
            (Call::Open(size), None) => self.open(session, size).await,
            (_, None) => Ok(Reply::Untrusted),
            // It is not cancelled, because it must end its command.
            (Call::Perform(request), Some(streams)) => {
                let stdio = streams.stdio.take().map(Vec::from).unwrap_or_default();
                let response = self.0.answer(request, stdio, hang_up).await;
                streams.has_exited.send_replace(true);
                Ok(Reply::Done(response))
            }
            (call, Some(streams)) => tokio::select! {
                result = streams.answer(call) => result.map(Reply::Done),
                () = hang_up => Err(ErrorKind::ConnectionAborted.into()),
            },
        };
        (
            reply.unwrap_or_else(|error| Reply::Failed(error.to_string())),
            Vec::new(),
        )
    }

    fn disconnected(&self, session: &Session) {
        session.has_hung_up.send_replace(true);
    }
}

impl Server {
    async fn open(&self, session: &Session, size: Option<Size>) -> io::Result<Reply> {
        let Origin::Member { name, key } = &session.origin else {
            return Ok(Reply::Untrusted);
        };
        // A version on trial has no list yet. If this process is stopping, the caller tries the next.
        let (trusted, admission) = loop {
            match (
                std::fs::read_to_string(TRUSTED_FILE),
                self.0.admit_request(),
            ) {
                (Ok(trusted), Some(admission)) => break (trusted, admission),
                _ if *session.has_hung_up.borrow() => {
                    return Err(ErrorKind::ConnectionAborted.into());
                }
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        };
        if !trusted.lines().any(|line| line == key.to_string()) {
            runtime::warn!("refused a command from {name}, which this node does not trust");
            return Ok(Reply::Untrusted);
        }
        let _ = session.streams.set(Streams::new(size, admission)?);
        Ok(Reply::Done(Vec::new()))
    }
}

impl Streams {
    fn new(size: Option<Size>, admission: Rc<()>) -> io::Result<Self> {
        let (stdio, input, outputs) = match size {
            Some(size) => {
                let (master, slave) = open_terminal()?;
                resize(&master, size)?;
                let stdio = [slave.try_clone()?, slave.try_clone()?, slave];
                (stdio, master.try_clone()?, vec![reader(master)?])
            }
            None => {
                let (input, output, errors) = (io::pipe()?, io::pipe()?, io::pipe()?);
                let outputs = vec![reader(output.0.into())?, reader(errors.0.into())?];
                (
                    [input.0.into(), output.1.into(), errors.1.into()],
                    input.1.into(),
                    outputs,
                )
            }
        };
        // Allows any user's program to reopen them as /dev/stdin and /dev/stdout.
        stdio
            .iter()
            .try_for_each(|one| rustix::fs::fchmod(one, 0o666.into()))?;
        Ok(Self {
            stdio: Some(stdio).into(),
            input: Some(writer(input)?).into(),
            outputs,
            has_exited: watch::Sender::new(false),
            drained_bytes: Cell::new(0),
            _admission: admission,
        })
    }

    async fn answer(&self, call: Call) -> io::Result<Vec<u8>> {
        match call {
            Call::Write(bytes) => {
                let mut input = self.input.take().ok_or(ErrorKind::BrokenPipe)?;
                input.write_all(&bytes).await?;
                self.input.set((!bytes.is_empty()).then_some(input));
            }
            Call::Read(number) => {
                if let Some(output) = self.outputs.get(usize::from(number)) {
                    return Ok(self.read(output).await);
                }
            }
            Call::Resize(size) => self.outputs.iter().try_for_each(|one| resize(one, size))?,
            Call::Open(_) | Call::Perform(_) => return Err(ErrorKind::InvalidInput.into()),
        }
        Ok(Vec::new())
    }

    /// A background process can keep the stream open, so it also ends when the command has exited
    /// and its output is drained.
    async fn read(&self, output: &pipe::Receiver) -> Vec<u8> {
        tokio::select! {
            biased;
            () = wait_for(&self.has_exited) => {}
            bytes = read(output) => return bytes,
        }
        let mut bytes = vec![0; READ_BYTES_MAX.min(DRAIN_BYTES_MAX - self.drained_bytes.get())];
        // Directly, because the event loop may not have noticed the last bytes yet.
        let count = rustix::io::read(output, &mut *bytes).unwrap_or(0);
        self.drained_bytes.update(|total| total + count);
        bytes.truncate(count);
        bytes
    }
}

async fn wait_for(flag: &watch::Sender<bool>) {
    let _ = flag.subscribe().wait_for(|is_set| *is_set).await;
}

/// Returns the master and the slave. Only a new mount namespace allows the mount, so a thread
/// creates one, which ends with it.
fn open_terminal() -> io::Result<(OwnedFd, OwnedFd)> {
    let thread = std::thread::Builder::new().spawn(mount_terminal)?;
    thread.join().or(Err(ErrorKind::Other))?
}

fn mount_terminal() -> io::Result<(OwnedFd, OwnedFd)> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    let flags = MountFlags::NOSUID | MountFlags::NOEXEC;
    mount("devpts", TERMINALS, "devpts", flags, c"ptmxmode=600,max=1")?;
    let multiplexer = format!("{TERMINALS}/ptmx");
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let master = rustix::fs::open(multiplexer, OFlags::from(flags), Mode::empty())?;
    unlockpt(&master)?;
    let slave = ioctl_tiocgptpeer(&master, flags)?;
    Ok((master, slave))
}

fn resize(terminal: impl AsFd, (ws_row, ws_col): Size) -> io::Result<()> {
    Ok(tcsetwinsize(
        terminal,
        Winsize {
            ws_row,
            ws_col,
            ws_xpixel: 0,
            ws_ypixel: 0,
        },
    )?)
}
