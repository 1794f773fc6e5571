//! Why a process exited. Each cause that needs a different reaction from the operator is a separate
//! variant.

use crate::cgroup::Cgroup;
use rustix::process::{WaitId, WaitIdOptions, waitid};
use sandbox_profiles::Child;
use std::fmt;
use std::os::fd::AsFd;

/// Why a process exited, or was not started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// It exited with this status.
    Exit(i32),
    /// It was killed by a signal that its supervisor did not send: a crash, or a kill from outside.
    Crash(i32),
    /// It made a system call that its profile does not allow.
    FilterViolation(String),
    /// It sent no heartbeat in time.
    Hang,
    /// It did not become ready in time.
    NotReady,
    /// It was OOM-killed at its memory limit.
    MemoryLimit,
    /// Its supervisor stopped it.
    Stopped,
    /// It stopped because it had no clients.
    Idle,
    /// Its supervisor or an operator restarted it.
    Restarted,
    /// It reported that it cannot serve, with the cause. It is not restarted.
    Failed(String),
    /// It sent an invalid message.
    InvalidMessage(String),
    /// It was killed because it lost its replicated volume. The field says why.
    VolumeLost(String),
    /// It could not be spawned.
    NotStarted(String),
}

impl Reason {
    /// Whether the process itself has caused its exit, and is restarted.
    pub(crate) fn is_crash(&self) -> bool {
        matches!(
            self,
            Self::Exit(_)
                | Self::Crash(_)
                | Self::FilterViolation(_)
                | Self::Hang
                | Self::NotReady
                | Self::MemoryLimit
        )
    }

    /// Reaps a child that has exited. `memory_kills`: the OOM kill count of its cgroup before it
    /// started.
    pub(crate) fn reap(child: &Child, cgroup: &Cgroup, memory_kills: u64) -> Option<Self> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
        let status = waitid(WaitId::PidFd(child.pidfd.as_fd()), options).ok()??;
        Some(match (status.exit_status(), status.terminating_signal()) {
            // An OOM kill has the same exit status as any other SIGKILL, so check the cgroup's
            // counter. The init process of a script reports SIGKILL as status 137, as a shell does.
            (None, Some(9)) | (Some(137), _) if cgroup.memory_kills() > memory_kills => {
                Self::MemoryLimit
            }
            (Some(code), _) => Self::Exit(code),
            (None, signal) => Self::Crash(signal.unwrap_or(0)),
        })
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Exit(code) => write!(f, "exit {code}"),
            Self::VolumeLost(why) => write!(f, "killed to protect its volume: {why}"),
            Self::Crash(signal) => write!(f, "crash {}", signal_name(*signal)),
            Self::FilterViolation(call) => write!(f, "filter violation {call}"),
            Self::Hang => write!(f, "hang"),
            Self::NotReady => write!(f, "not ready in time"),
            Self::MemoryLimit => write!(f, "memory limit"),
            Self::Stopped => write!(f, "stopped"),
            Self::Idle => write!(f, "no clients"),
            Self::Restarted => write!(f, "restarted"),
            Self::Failed(why) => write!(f, "failed: {why}"),
            Self::InvalidMessage(why) => write!(f, "garbled start channel: {why}"),
            Self::NotStarted(why) => write!(f, "not started: {why}"),
        }
    }
}

/// The name from signal(7) for a common signal; otherwise its number.
fn signal_name(signal: i32) -> String {
    let name = match signal {
        1 => "SIGHUP",
        2 => "SIGINT",
        3 => "SIGQUIT",
        4 => "SIGILL",
        5 => "SIGTRAP",
        6 => "SIGABRT",
        7 => "SIGBUS",
        8 => "SIGFPE",
        9 => "SIGKILL",
        11 => "SIGSEGV",
        13 => "SIGPIPE",
        14 => "SIGALRM",
        15 => "SIGTERM",
        24 => "SIGXCPU",
        25 => "SIGXFSZ",
        31 => "SIGSYS",
        other => return format!("signal {other}"),
    };
    name.to_owned()
}
