//! A process in a container, as seen by the application's init.

use crate::launch::{Exec, LAUNCH, Launch};
use nix::libc::SYS_rt_sigtimedwait;
use nix::sched::{CloneFlags, setns, unshare};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, kill_process_group, wait, waitpid};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, PipeWriter, Read};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::sync::{oneshot, watch};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A running or exited process.
#[derive(Clone)]
pub(crate) struct Child {
    pid: Pid,
    /// Whether it runs in the PID namespace of this process.
    shares_pids: bool,
    /// Its exit status, as a shell reports it.
    status: watch::Receiver<Option<u8>>,
}

impl Child {
    /// Starts a container, and returns when its program runs. Its output goes to the log.
    pub(crate) async fn start(request: Launch, name: &str, log_prefix: String) -> io::Result<Self> {
        let (errors, status) = io::pipe()?;
        let output = log_lines(name.into(), log_prefix)?;
        let stdio = [status.into(), output.try_clone()?.into(), output.into()];
        let child = Self::spawn(request, stdio).await?;
        // Without a thread, because the program may use up the process limit.
        let (mut errors, mut message) =
            (pipe::Receiver::from_owned_fd(errors.into())?, String::new());
        match errors.read_to_string(&mut message).await? {
            0 => Ok(child),
            _ => Err(io::Error::other(message)),
        }
    }

    /// Runs a command in this process's container. `stdio`: its stdin, stdout and stderr.
    pub(crate) async fn exec(&self, exec: Exec, stdio: [OwnedFd; 3]) -> io::Result<Self> {
        let pid = self.pid.as_raw_nonzero().get().unsigned_abs();
        Self::spawn(Launch::Enter { pid, exec }, stdio).await
    }

    /// The PID namespace for children is a per-thread setting, so each child has a thread that
    /// starts it and waits for it.
    pub(crate) async fn spawn(
        request: Launch,
        [input, output, errors]: [OwnedFd; 3],
    ) -> io::Result<Self> {
        let _not_paused = crate::pause::STARTS.read().await;
        let mut command = Command::new("/proc/self/exe");
        command.arg0(LAUNCH).arg(serde_json::to_string(&request)?);
        command.stdin(input).stdout(output).stderr(errors);
        let ((started, pid), (exited, status)) = (oneshot::channel(), watch::channel(None));
        let shares_pids = matches!(request, Launch::StartProgram(..));
        run_in_thread(move || {
            let child = choose_pid_namespace(&request).and_then(|()| command.spawn());
            drop(command); // it holds the child's descriptors
            let pid = match child {
                Ok(child) => Pid::from_child(&child),
                Err(error) => return drop(started.send(Err(error))),
            };
            drop(started.send(Ok(pid)));
            exited.send_replace(Some(
                reap(pid, shares_pids).map_or(u8::MAX, |status| status as u8),
            ));
        })?;
        let pid = pid.await.map_err(io::Error::other)??;
        Ok(Self {
            pid,
            shares_pids,
            status,
        })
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

    /// Signals the first process of a container, and waits for its exit. The kernel drops a signal
    /// for which PID 1 has no handler, so in that case this applies to its children instead.
    pub(crate) async fn stop(&self, signal: Signal) {
        if self.shares_pids {
            let _ = kill_process(self.pid, signal);
            self.wait().await;
            return;
        }
        let signalled = match self.handles_signal(signal) {
            true => vec![self.pid],
            false => children_of(self.pid),
        };
        for pid in &signalled {
            let _ = kill_process(*pid, signal);
        }
        while signalled.iter().any(|pid| is_alive(*pid)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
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

fn choose_pid_namespace(request: &Launch) -> io::Result<()> {
    match request {
        Launch::Start(_) | Launch::Run { .. } => Ok(unshare(CloneFlags::CLONE_NEWPID)?),
        Launch::StartProgram(..) => Ok(()),
        Launch::Enter { pid, .. } => {
            let namespace = File::open(format!("/proc/{pid}/ns/pid"))?;
            Ok(setns(namespace, CloneFlags::CLONE_NEWPID)?)
        }
    }
}

/// Returns the exit status of `child`. If this process is its PID 1, it must also reap its orphans.
fn reap(child: Pid, reaps_orphans: bool) -> Option<i32> {
    loop {
        let reaped = match reaps_orphans {
            true => wait(WaitOptions::empty()),
            false => waitpid(Some(child), WaitOptions::empty()),
        };
        match reaped {
            Ok(Some((pid, status))) if pid == child => {
                let killed = status.terminating_signal().map(|signal| 128 + signal);
                return status.exit_status().or(killed);
            }
            Ok(_) | Err(Errno::INTR) => {}
            Err(_) => return None,
        }
    }
}

/// Whether a process exists, and has not exited.
fn is_alive(pid: Pid) -> bool {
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
fn log_lines(container: String, prefix: String) -> io::Result<PipeWriter> {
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
            crate::log::record(&container, text.trim_end());
            line.clear();
        }
    })?;
    Ok(input)
}
