//! `app exec` and `app run`: a command in a running container, or in a new one.
//!
//! The container never gets this process's own descriptors: it could keep the operator's terminal,
//! or reopen a redirected file for writing. It gets pipes or a new pseudoterminal instead.

use crate::installer::APPLICATION_TIMEOUT;
use crate::progress::program_output;
use crate::running_application::{call, choose_container, find};
use crate::{Error, Result};
use app_commands::{Event, ExecOptions, RunOptions};
use containers::requests::{Exec, Request};
use node_client::running_node::{query, wake};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{OptionalActions, tcgetattr, tcgetwinsize, tcsetattr, tcsetwinsize};
use servers::{Catalog, Server};
use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, spawn};
use std::time::{Duration, Instant};

/// The polling interval for the terminal size and for the command's exit.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum output that can still be buffered in a pipe when the command exits.
const PIPE_BYTES_MAX: usize = 1 << 20;

const TERMINAL_FLAGS: OpenptFlags = OpenptFlags::RDWR
    .union(OpenptFlags::NOCTTY)
    .union(OpenptFlags::CLOEXEC);

/// Sends the request with the command's standard streams, and returns its exit status.
type Perform<'a> = &'a dyn Fn(&[BorrowedFd<'_>]) -> Result<u8>;

/// Runs a command in a container, and returns its exit status.
pub fn exec(data: &Path, options: ExecOptions) -> Result<u8> {
    let server = find(data, &options.name)?;
    let exec = prepare(data, &server, "exec", options, true)?;
    if server.run_state.stops(&exec.container) {
        return Err(Error::ContainerStopped(exec.container));
    }
    if server.idle_s > 0 {
        wake(data, &server.name, APPLICATION_TIMEOUT)?;
    }
    attach(data, &server, &Request::Exec(exec))
}

/// Runs a command in a new container, and returns its exit status.
pub fn run_one_off(data: &Path, options: RunOptions) -> Result<u8> {
    let server = find(data, &options.exec.name)?;
    let exec = prepare(
        data,
        &server,
        "app run",
        options.exec,
        options.no_entrypoint,
    )?;
    attach(data, &server, &Request::Run(exec, !options.no_entrypoint))
}

/// Chooses the container, and adds the command to the audit log.
fn prepare(
    data: &Path,
    server: &Server,
    action: &str,
    options: ExecOptions,
    has_program: bool,
) -> Result<Exec> {
    let container = choose_container(server, options.service.as_ref())?;
    // The audit log omits the arguments, which can contain passwords.
    let program = options
        .command
        .first()
        .filter(|_| has_program)
        .map_or("", String::as_str);
    query(data, &["note", action, &server.name, &container, program])?;
    Ok(Exec {
        container,
        command: options.command,
        user: options.user,
        terminal: has_terminal().then(|| std::env::var("TERM").unwrap_or("xterm".into())),
    })
}

fn has_terminal() -> bool {
    io::stdin().is_terminal() && io::stdout().is_terminal()
}

fn attach(data: &Path, server: &Server, request: &Request) -> Result<u8> {
    let perform = |stdio: &[BorrowedFd<'_>]| {
        let status = call(data, &server.name, request, stdio, None)?;
        Ok(serde_json::from_value(status)?)
    };
    let status = match has_terminal() {
        true => with_terminal(&Catalog(data).data(server), &perform),
        false => with_pipes(&perform),
    };
    status.map_err(|error| Error::Exec(server.name.clone(), error))?
}

fn with_pipes(perform: Perform<'_>) -> io::Result<Result<u8>> {
    let outputs = [
        program_output(io::stdout(), Event::Printed),
        program_output(io::stderr(), Event::Output),
    ];
    Ok(Stdio::pipes()?.run(copy_stdin, outputs, perform))
}

fn with_terminal(directory: &Path, perform: Perform<'_>) -> io::Result<Result<u8>> {
    let stdio = Stdio::terminal(openpt(TERMINAL_FLAGS)?)?;
    if !node_client::context::is_selected() {
        // Allows root in the container to reopen it as /dev/stdout.
        let [pty_slave, ..] = &stdio.child;
        std::os::unix::fs::fchown(pty_slave, Some(directory.metadata()?.uid()), None)?;
    }
    let window = stdio.input.try_clone()?;
    let copy_size = move || tcgetwinsize(io::stdout()).and_then(|size| tcsetwinsize(&window, size));
    copy_size()?;
    let before = tcgetattr(io::stdin())?;
    let mut raw = before.clone();
    raw.make_raw();
    tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
    spawn(move || {
        while copy_size().is_ok() {
            std::thread::sleep(POLL_INTERVAL);
        }
    });
    let status = stdio.run(copy_stdin, [io::stdout()], perform);
    tcsetattr(io::stdin(), OptionalActions::Drain, &before)?;
    Ok(status)
}

fn copy_stdin(mut to: File) -> io::Result<()> {
    io::copy(&mut io::stdin(), &mut to).map(drop)
}

/// The standard streams of a command, and their other ends.
pub(crate) struct Stdio {
    child: [OwnedFd; 3],
    input: OwnedFd,
    /// A terminal has only one.
    outputs: Vec<OwnedFd>,
}

impl Stdio {
    pub(crate) fn pipes() -> io::Result<Self> {
        let (input, output, errors) = (io::pipe()?, io::pipe()?, io::pipe()?);
        let stdio = Self {
            child: [input.0.into(), output.1.into(), errors.1.into()],
            input: input.1.into(),
            outputs: vec![output.0.into(), errors.0.into()],
        };
        stdio.allow_reopening()
    }

    pub(crate) fn terminal(master: OwnedFd) -> io::Result<Self> {
        unlockpt(&master)?;
        let slave = ioctl_tiocgptpeer(&master, TERMINAL_FLAGS)?;
        Ok(Self {
            child: [slave.try_clone()?, slave.try_clone()?, slave],
            input: master.try_clone()?,
            outputs: vec![master],
        })
    }

    /// Allows any user's program to reopen them as /dev/stdin and /dev/stdout.
    pub(crate) fn allow_reopening(self) -> io::Result<Self> {
        self.child
            .iter()
            .try_for_each(|one| rustix::fs::fchmod(one, 0o666.into()))?;
        Ok(self)
    }

    /// Copies the input and the outputs in threads, while `perform` runs the command.
    pub(crate) fn run<T>(
        self,
        copy_input: impl FnOnce(File) -> io::Result<()> + Send + 'static,
        outputs: impl IntoIterator<Item = impl Write + Send + 'static>,
        perform: impl FnOnce(&[BorrowedFd<'_>]) -> T,
    ) -> T {
        spawn(move || copy_input(self.input.into()));
        let has_exited = Arc::new(AtomicBool::new(false));
        let pairs = self.outputs.into_iter().zip(outputs);
        let copies =
            Vec::from_iter(pairs.map(|(from, to)| copy_output(from, to, has_exited.clone())));
        let result = perform(&self.child.each_ref().map(AsFd::as_fd));
        drop(self.child);
        has_exited.store(true, Ordering::Relaxed);
        copies.into_iter().for_each(|copy| drop(copy.join()));
        result
    }
}

/// Copies until EOF. A leftover background process may keep the pipe open, so the copy also stops
/// once the command has exited and its pending output is drained.
fn copy_output(
    from: OwnedFd,
    mut to: impl Write + Send + 'static,
    has_exited: Arc<AtomicBool>,
) -> JoinHandle<io::Result<()>> {
    spawn(move || {
        rustix::io::ioctl_fionbio(&from, true)?;
        let (mut from, mut buffer, mut drained_bytes) = (File::from(from), vec![0; 1 << 16], 0);
        while drained_bytes <= PIPE_BYTES_MAX {
            let is_draining = has_exited.load(Ordering::Relaxed);
            match from.read(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && !is_draining => {
                    runtime::wait([from.as_fd()], Instant::now() + POLL_INTERVAL)?;
                }
                Ok(0) | Err(_) => break,
                Ok(count) => {
                    to.write_all(buffer.get(..count).unwrap_or_default())?;
                    to.flush()?;
                    drained_bytes += if is_draining { count } else { 0 };
                }
            }
        }
        Ok(())
    })
}
