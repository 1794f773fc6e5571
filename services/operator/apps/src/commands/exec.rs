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
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, spawn};
use std::time::{Duration, Instant};

/// The polling interval for the terminal size and for the command's exit.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The maximum output that can still be buffered in a pipe when the command exits.
const PIPE_BYTES_MAX: usize = 1 << 20;

/// Sends the request with the command's standard streams, and returns its exit status.
type Perform<'a> = &'a dyn Fn(&[OwnedFd; 3]) -> Result<u8>;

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
    let perform = |stdio: &[OwnedFd; 3]| {
        let status = call(
            data,
            &server.name,
            request,
            &stdio.each_ref().map(AsFd::as_fd),
            None,
        )?;
        Ok(serde_json::from_value(status)?)
    };
    let status = match has_terminal() {
        true => with_terminal(&Catalog(data).data(server), &perform),
        false => with_pipes(&perform),
    };
    status.map_err(|error| Error::Exec(server.name.clone(), error))?
}

fn with_pipes(perform: Perform<'_>) -> io::Result<Result<u8>> {
    let (input, output, errors) = (io::pipe()?, io::pipe()?, io::pipe()?);
    let (child_stdio, mut stdin_pipe) =
        ([input.0.into(), output.1.into(), errors.1.into()], input.1);
    // Allows any user's program to reopen them as /dev/stdin and /dev/stdout.
    child_stdio
        .iter()
        .try_for_each(|pipe: &OwnedFd| rustix::fs::fchmod(pipe, 0o666.into()))?;
    spawn(move || io::copy(&mut io::stdin(), &mut stdin_pipe));
    let has_exited = Arc::new(AtomicBool::new(false));
    let copies = [
        copy_output(
            output.0.into(),
            program_output(io::stdout(), Event::Printed),
            has_exited.clone(),
        ),
        copy_output(
            errors.0.into(),
            program_output(io::stderr(), Event::Output),
            has_exited.clone(),
        ),
    ];
    Ok(run(perform, child_stdio, &has_exited, copies))
}

fn with_terminal(directory: &Path, perform: Perform<'_>) -> io::Result<Result<u8>> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let pty_master = File::from(openpt(flags)?);
    unlockpt(&pty_master)?;
    let pty_slave = ioctl_tiocgptpeer(&pty_master, flags)?;
    // Allows root in the container to reopen it as /dev/stdout.
    std::os::unix::fs::fchown(&pty_slave, Some(directory.metadata()?.uid()), None)?;
    let child_stdio = [pty_slave.try_clone()?, pty_slave.try_clone()?, pty_slave];
    let (mut input, window) = (pty_master.try_clone()?, pty_master.try_clone()?);
    let copy_size = move || tcgetwinsize(io::stdout()).and_then(|size| tcsetwinsize(&window, size));
    copy_size()?;
    let before = tcgetattr(io::stdin())?;
    let mut raw = before.clone();
    raw.make_raw();
    tcsetattr(io::stdin(), OptionalActions::Now, &raw)?;
    spawn(move || io::copy(&mut io::stdin(), &mut input));
    spawn(move || {
        while copy_size().is_ok() {
            std::thread::sleep(POLL_INTERVAL);
        }
    });
    let has_exited = Arc::new(AtomicBool::new(false));
    let copy = copy_output(pty_master.into(), io::stdout(), has_exited.clone());
    let status = run(perform, child_stdio, &has_exited, [copy]);
    tcsetattr(io::stdin(), OptionalActions::Drain, &before)?;
    Ok(status)
}

fn run(
    perform: Perform<'_>,
    child_stdio: [OwnedFd; 3],
    has_exited: &AtomicBool,
    copies: impl IntoIterator<Item = JoinHandle<io::Result<()>>>,
) -> Result<u8> {
    let status = perform(&child_stdio);
    drop(child_stdio);
    has_exited.store(true, Ordering::Relaxed);
    copies.into_iter().for_each(|copy| drop(copy.join()));
    status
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
