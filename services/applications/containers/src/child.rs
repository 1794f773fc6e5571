//! A process in a container, as seen by the application's init.

use crate::launch::{Exec, LAUNCH, Launch};
use nix::libc::SYS_rt_sigtimedwait;
use nix::sched::{CloneFlags, setns, unshare};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, PipeWriter, Read};
use std::os::fd::OwnedFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::Command;
use tokio::sync::{oneshot, watch};

/// A running or exited process.
#[derive(Clone)]
pub(crate) struct Child {
    pid: Pid,
    /// Its exit status, as a shell reports it.
    status: watch::Receiver<Option<u8>>,
}

impl Child {
    /// Starts a container, and returns when its program runs. Its output goes to the log.
    pub(crate) async fn start(name: &str, log_prefix: String) -> io::Result<Self> {
        let (errors, status) = io::pipe()?;
        let output = log_lines(log_prefix)?;
        let stdio = [status.into(), output.try_clone()?.into(), output.into()];
        let isolate = || Ok(unshare(CloneFlags::CLONE_NEWPID)?);
        let child = Self::spawn(&Launch::Start(name.into()), stdio, isolate).await?;
        let message = run_in_thread(|| io::read_to_string(errors))?.await;
        match message.map_err(io::Error::other)?? {
            message if message.is_empty() => Ok(child),
            message => Err(io::Error::other(message)),
        }
    }

    /// Runs a command in this process's container. `stdio`: its stdin, stdout and stderr.
    pub(crate) async fn exec(&self, exec: Exec, stdio: [OwnedFd; 3]) -> io::Result<Self> {
        let pid = self.pid.as_raw_nonzero().get().unsigned_abs();
        let namespace = File::open(format!("/proc/{pid}/ns/pid"))?;
        let join = move || Ok(setns(namespace, CloneFlags::CLONE_NEWPID)?);
        Self::spawn(&Launch::Enter { pid, exec }, stdio, join).await
    }

    /// The PID namespace for children is a per-thread setting, so each child has a thread that
    /// starts it and waits for it.
    async fn spawn(
        request: &Launch,
        [input, output, errors]: [OwnedFd; 3],
        choose_namespace: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let mut command = Command::new("/proc/self/exe");
        command.arg0(LAUNCH).arg(serde_json::to_string(request)?);
        command.stdin(input).stdout(output).stderr(errors);
        let ((started, pid), (exited, status)) = (oneshot::channel(), watch::channel(None));
        run_in_thread(move || {
            let child = choose_namespace().and_then(|()| command.spawn());
            drop(command); // it holds the child's descriptors
            let mut child = match child {
                Ok(child) => child,
                Err(error) => return drop(started.send(Err(error))),
            };
            drop(started.send(Ok(Pid::from_child(&child))));
            let status = child.wait().ok();
            let status = status.and_then(|one| one.code().or(one.signal().map(|n| 128 + n)));
            exited.send_replace(Some(status.map_or(u8::MAX, |status| status as u8)));
        })?;
        let pid = pid.await.map_err(io::Error::other)??;
        Ok(Self { pid, status })
    }

    pub(crate) fn is_running(&self) -> bool {
        self.status.borrow().is_none()
    }

    /// Its exit status; 128 plus the number of the signal if it was killed.
    pub(crate) async fn wait(&self) -> u8 {
        let mut status = self.status.clone();
        let exited = status.wait_for(Option::is_some).await;
        exited.ok().and_then(|status| *status).unwrap_or(u8::MAX)
    }

    /// Kills the process and its process group. If it is a container's first process, the kernel
    /// also kills the rest of the container.
    pub(crate) fn kill(&self) {
        if self.is_running() {
            let _ = kill_process_group(self.pid, Signal::KILL);
            let _ = kill_process(self.pid, Signal::KILL);
        }
    }

    /// Asks the first process of a container to exit. The kernel drops a signal for which PID 1 has
    /// no handler, so in that case its children are signalled instead. Returns the signalled
    /// processes.
    pub(crate) fn request_stop(&self, signal: Signal) -> Vec<Pid> {
        let signalled = match self.handles_signal(signal) {
            true => vec![self.pid],
            false => children_of(self.pid),
        };
        for pid in &signalled {
            let _ = kill_process(*pid, signal);
        }
        signalled
    }

    /// Whether the process has a handler for the signal, has blocked it, or waits for signals.
    fn handles_signal(&self, signal: Signal) -> bool {
        let is_in_mask = |name| {
            let mask =
                status_field(self.pid, name).and_then(|hex| u64::from_str_radix(&hex, 16).ok());
            mask.is_none_or(|mask| mask >> (signal.as_raw() - 1) & 1 == 1)
        };
        // During rt_sigtimedwait(2), the mask does not show the awaited signals.
        let call = || fs::read_to_string(format!("/proc/{}/syscall", self.pid.as_raw_nonzero()));
        is_in_mask("SigCgt:")
            || is_in_mask("SigBlk:")
            || call().is_ok_and(|call| call.starts_with(&format!("{SYS_rt_sigtimedwait} ")))
    }
}

/// Whether a process exists, and has not exited.
pub(crate) fn is_alive(pid: Pid) -> bool {
    status_field(pid, "State:").is_some_and(|state| !state.starts_with('Z'))
}

fn status_field(pid: Pid, name: &str) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero())).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(name))?;
    Some(value.trim().into())
}

fn children_of(parent: Pid) -> Vec<Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let all = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    let parent = Some(parent.as_raw_nonzero().to_string());
    all.filter(|pid| status_field(*pid, "PPid:") == parent)
        .collect()
}

/// Runs blocking work in a new thread. Fails instead of panicking when the application has reached
/// its process limit.
pub(crate) fn run_in_thread<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<oneshot::Receiver<T>> {
    let (sender, result) = oneshot::channel();
    std::thread::Builder::new().spawn(|| drop(sender.send(work())))?;
    Ok(result)
}

/// Creates a pipe whose lines are logged with `prefix`.
///
/// # Errors
/// The process has run out of descriptors or threads.
pub fn log_lines(prefix: String) -> io::Result<PipeWriter> {
    let (output, input) = io::pipe()?;
    // Lets a program running as any user reopen the pipe as /dev/stdout.
    rustix::fs::fchmod(&input, 0o666.into())?;
    run_in_thread(move || {
        let (mut output, mut line) = (BufReader::new(output), Vec::new());
        let bytes_max = runtime::log::LINE_BYTES_MAX as u64;
        while let Ok(1..) = output.by_ref().take(bytes_max).read_until(b'\n', &mut line) {
            // The log shows control characters as U+FFFD, and stack traces are full of tabs.
            let text = String::from_utf8_lossy(&line).replace('\t', "  ");
            runtime::info!("{prefix}{}", text.trim_end());
            line.clear();
        }
    })?;
    Ok(input)
}
