//! A supervisor for one child: starts it, answers its trapped calls, and reads its output.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{AtFlags, CWD, Mode, OFlags, mkdirat, openat, unlinkat};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, pidfd_send_signal, waitid};
use sandbox_profiles::{Child, Limits, Root, Spawn, Verdict, profile, program, spawn};
use std::fs::File;
use std::io::Read;
use std::io::Write;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::SystemTime;

/// Longer than any case takes on a busy machine.
const POLL_TIMEOUT: Timespec = Timespec {
    tv_sec: 20,
    tv_nsec: 0,
};

/// Options for starting a payload.
pub(crate) struct Options<'a> {
    /// None creates an empty directory as the root.
    pub(crate) root: Option<Root<'a>>,
    pub(crate) network: Option<&'a OwnedFd>,
    pub(crate) separate: bool,
    pub(crate) user: Option<u32>,
    pub(crate) cgroup: Option<&'a OwnedFd>,
    pub(crate) cgroup_v1: Option<&'a OwnedFd>,
    pub(crate) limits: Limits,
}

impl Default for Options<'_> {
    fn default() -> Self {
        Self {
            root: None,
            network: None,
            separate: true,
            user: None,
            cgroup: None,
            cgroup_v1: None,
            limits: Limits {
                open_files: 256,
                data_bytes: None,
                address_bytes: None,
                threads: None,
            },
        }
    }
}

/// An empty directory, created using only calls that the orchestrator's profile allows.
struct EmptyDirectory {
    path: String,
    descriptor: OwnedFd,
}

impl EmptyDirectory {
    fn new() -> Self {
        // Not the pid, which is not unique across PID namespaces.
        let now = SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap();
        let path = format!("/tmp/sandbox-profiles-{}", now.as_nanos());
        mkdirat(CWD, &path, Mode::from_raw_mode(0o755)).unwrap();
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let descriptor = openat(CWD, &path, flags, Mode::empty()).unwrap();
        Self { path, descriptor }
    }
}

impl Drop for EmptyDirectory {
    fn drop(&mut self) {
        let _ = unlinkat(CWD, &self.path, AtFlags::REMOVEDIR);
    }
}

/// A running payload, with its output and its trapped calls so far.
pub(crate) struct Running {
    pub(crate) child: Child,
    channel: UnixStream,
    /// The lines of its output.
    pub(crate) output: Vec<String>,
    /// The verdicts on its trapped calls.
    pub(crate) verdicts: Vec<Verdict>,
    partial: String,
}

impl Running {
    pub(crate) fn start(payload: &str, profile_name: &str, options: &Options<'_>) -> Self {
        Self::try_start(payload, profile_name, options).expect("spawn")
    }

    pub(crate) fn try_start(
        payload: &str,
        profile_name: &str,
        options: &Options<'_>,
    ) -> Result<Self, sandbox_profiles::Error> {
        let own_program = File::open("/proc/self/exe").unwrap();
        // A payload that starts others runs from a sealed program already.
        let sealed = rustix::fs::fcntl_get_seals(&own_program).is_ok_and(|seals| !seals.is_empty());
        let program: OwnedFd = match sealed {
            true => own_program.into(),
            false => program("payload", own_program.as_fd()).unwrap(),
        };
        let (channel, start) = UnixStream::pair().unwrap();
        let cgroups: Vec<_> = options
            .cgroup_v1
            .iter()
            .map(|group| group.as_fd())
            .collect();
        let empty = EmptyDirectory::new();
        let child = spawn(Spawn {
            denied_calls: &[],
            name: payload,
            profile: profile(profile_name).expect("unknown profile"),
            program: program.as_fd(),
            root: options
                .root
                .unwrap_or(Root::Empty(empty.descriptor.as_fd())),
            network: options.network.map(AsFd::as_fd),
            separate: options.separate,
            user: options.user,
            cgroup: options.cgroup.map(AsFd::as_fd),
            cgroups_v1: &cgroups,
            limits: options.limits,
            stderr: std::io::stderr().as_fd(),
            start: start.into(),
        })?;
        // The child has mounted it, so the path can be removed.
        drop(empty);
        Ok(Self {
            child,
            channel,
            output: vec![],
            verdicts: vec![],
            partial: String::new(),
        })
    }

    pub(crate) fn pid(&self) -> Pid {
        self.child.pid
    }

    /// Answers calls until the payload has written this many lines in total.
    pub(crate) fn wait_for_lines(&mut self, lines: usize) {
        while self.output.len() < lines {
            assert!(
                self.handle_event(),
                "the payload ended after {:?}",
                self.output
            );
            let violation = matches!(self.verdicts.last(), Some(Verdict::Violation { .. }));
            assert!(!violation, "{:?} {:?}", self.output, self.verdicts.last());
        }
    }

    /// Answers calls until the payload violates its profile. Panics if it exits first.
    pub(crate) fn wait_for_violation(&mut self) -> &'static str {
        loop {
            assert!(self.handle_event(), "no violation: {:?}", self.output);
            if let Some(Verdict::Violation { syscall, .. }) = self.verdicts.last() {
                return syscall;
            }
        }
    }

    pub(crate) fn seal(&mut self) {
        self.child.watch.as_mut().unwrap().seal();
    }

    pub(crate) fn resume(&mut self) {
        self.channel.write_all(b".").unwrap();
    }

    /// Handles one event. Returns false once the channel is closed.
    fn handle_event(&mut self) -> bool {
        let watch = self.child.watch.as_mut();
        let ready = {
            let mut descriptors = vec![PollFd::new(&self.channel, PollFlags::IN)];
            if let Some(watch) = &watch {
                descriptors.push(PollFd::from_borrowed_fd(watch.as_fd(), PollFlags::IN));
            }
            let count = poll(&mut descriptors, Some(&POLL_TIMEOUT)).unwrap();
            assert!(count > 0, "timed out after {:?}", self.output);
            [0, 1].map(|i| descriptors.get(i).is_some_and(|d| !d.revents().is_empty()))
        };
        // Output is read first, because the payload wrote it before the trapped call.
        if ready[0] {
            let mut bytes = [0; 4096];
            let count = self.channel.read(&mut bytes).unwrap();
            self.partial += std::str::from_utf8(&bytes[..count]).unwrap();
            while let Some((line, rest)) = self.partial.split_once('\n') {
                self.output.push(line.to_owned());
                self.partial = rest.to_owned();
            }
            if count > 0 {
                return true;
            }
        }
        if ready[1]
            && let Some(watch) = watch
        {
            let verdict = watch.answer().expect("answer");
            if verdict != Verdict::Ended {
                self.verdicts.push(verdict);
                return true;
            }
        }
        false
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = pidfd_send_signal(&self.child.pidfd, Signal::KILL);
        let ended = waitid(
            WaitId::PidFd(self.child.pidfd.as_fd()),
            WaitIdOptions::EXITED,
        );
        assert!(ended.is_ok() || std::thread::panicking());
    }
}
