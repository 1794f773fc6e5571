//! The supervisor of one hostile process: starts it, seals its filter at Ready, and records its
//! behaviour.

use protocol::Channel;
use protocol::channel::ReceiveBuffer;
use protocol::start::{ProcessMessage, Start, StartupGrants, SupervisorMessage};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{Mode, OFlags, open};
use rustix::net::{RecvFlags, SendFlags};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Signal, WaitId, WaitIdOptions, pidfd_send_signal, waitid};
use sandbox_profiles::{
    Child, Limits, Profile, Root, Spawn, Verdict, empty_network, program, spawn,
};
use std::fs::{self, File};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// A host user id that no other process has.
const SERVICE_USER: u32 = 61_235;
/// Longer than any attempt takes on a busy machine.
const TIMEOUT: Timespec = Timespec {
    tv_sec: 30,
    tv_nsec: 0,
};

/// The options of a hostile process.
pub(crate) struct Settings {
    pub(crate) when: &'static str,
    pub(crate) data_bytes: Option<u64>,
    pub(crate) threads: Option<u64>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            when: "at-once",
            data_bytes: None,
            threads: None,
        }
    }
}

/// How a process exited without being killed by the test.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Status {
    Exit(i32),
    Signal(i32),
}

/// The recorded behaviour of a hostile process.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// The attempts that returned, with their results.
    pub(crate) results: Vec<(String, String)>,
    /// The system call that violated the filter.
    pub(crate) violation: Option<&'static str>,
    /// It sent an invalid message.
    pub(crate) garbled: bool,
    pub(crate) status: Option<Status>,
}

/// A directory of this test run.
struct Scratch(PathBuf);

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn shared_network() -> &'static OwnedFd {
    static NETWORK: OnceLock<OwnedFd> = OnceLock::new();
    NETWORK.get_or_init(|| empty_network().expect("an empty network namespace"))
}

fn sealed_program() -> &'static OwnedFd {
    static PROGRAM: OnceLock<OwnedFd> = OnceLock::new();
    PROGRAM.get_or_init(|| {
        let file = File::open(env!("CARGO_BIN_EXE_hostile")).unwrap();
        program("hostile", file.as_fd()).expect("a sealed copy")
    })
}

fn add_mount_points(tree: &Path) {
    let below = |place: &std::ffi::CStr| tree.join(&place.to_str().unwrap()[1..]);
    sandbox_profiles::SERVER_DIRECTORIES
        .map(below)
        .iter()
        .try_for_each(fs::create_dir_all)
        .unwrap();
    sandbox_profiles::SERVER_DEVICES
        .map(below)
        .iter()
        .try_for_each(|device| fs::write(device, ""))
        .unwrap();
}

/// Runs one process with these attempts until it completes them, causes a violation, or exits.
pub(crate) fn run(profile: &'static Profile, attempts: &str, settings: &Settings) -> Outcome {
    let scratch = Scratch(tempdir());
    let user = rustix::process::getuid().is_root().then_some(SERVICE_USER);
    chown(&scratch.0, user, user).unwrap();
    let root = open(
        &scratch.0,
        OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    );
    let root = root.unwrap();
    let (channel, start) = Channel::pair().unwrap();
    let (log, stderr) = pipe_with(PipeFlags::CLOEXEC).unwrap();
    let child = spawn(Spawn {
        denied_calls: &[],
        name: "hostile",
        profile,
        program: sealed_program().as_fd(),
        root: match profile.name {
            "function" => Root::Empty(root.as_fd()),
            "server" => {
                add_mount_points(&scratch.0);
                Root::Server {
                    tree: root.as_fd(),
                    is_data_read_only: false,
                    data: root.as_fd(),
                    folder: None,
                    volume: None,
                }
            }
            _ => Root::Directory(root.as_fd()),
        },
        network: Some(shared_network().as_fd()),
        separate: true,
        user,
        cgroup: None,
        cgroups_v1: &[],
        limits: Limits {
            open_files: 64,
            data_bytes: settings.data_bytes,
            address_bytes: None,
            threads: settings.threads,
        },
        stderr: stderr.as_fd(),
        start: start.into_socket(),
    })
    .expect("spawn");
    drop(stderr);
    assert_eq!(child.missing, []);
    let settings = vec![
        ("attempts".to_owned(), attempts.to_owned()),
        ("when".to_owned(), settings.when.to_owned()),
    ];
    let packed = StartupGrants {
        service: "hostile".into(),
        grants: vec![],
        settings,
    };
    channel
        .send_message::<Start>(&SupervisorMessage::Packed(packed), &[], SendFlags::empty())
        .unwrap();
    Supervisor {
        child,
        channel,
        log: log.into(),
        text: String::new(),
        outcome: Outcome::default(),
    }
    .watch(attempts.split(',').count())
}

fn tempdir() -> PathBuf {
    use std::sync::atomic::{AtomicU32, Ordering};
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let number = COUNT.fetch_add(1, Ordering::Relaxed);
    let path = std::env::temp_dir().join(format!("hostile-{}-{number}", std::process::id()));
    fs::create_dir(&path).unwrap();
    path
}

struct Supervisor {
    child: Child,
    channel: Channel,
    log: File,
    text: String,
    outcome: Outcome,
}

impl Supervisor {
    fn watch(mut self, attempts: usize) -> Outcome {
        let mut channel_open = true;
        loop {
            let ready = self.poll(channel_open);
            // The channel first: Ready must seal the filter before a later call is answered.
            if ready[0] && !self.receive() {
                channel_open = false;
            }
            if ready[1] {
                self.read_log();
            }
            if ready[2] {
                self.answer();
            }
            let done = self.outcome.results.len() == attempts || self.outcome.garbled;
            let ended = ready[3] && !ready[2];
            if done || ended || self.outcome.violation.is_some() {
                break;
            }
        }
        // Output from before the violation may have arrived after the last read.
        while self.poll_now()[1] && self.read_log() > 0 {}
        while self.poll_now()[0] && self.receive() {}
        self.end()
    }

    fn poll_now(&self) -> [bool; 4] {
        self.poll_for(true, &Timespec::default()).1
    }

    fn poll(&self, channel_open: bool) -> [bool; 4] {
        let (count, ready) = self.poll_for(channel_open, &TIMEOUT);
        assert!(count > 0, "timed out: {:?} {}", self.outcome, self.text);
        ready
    }

    /// Polls the start channel, the log, the trapped calls and the process's exit, in this order.
    fn poll_for(&self, channel_open: bool, timeout: &Timespec) -> (usize, [bool; 4]) {
        let wait_for = |wanted| {
            if wanted {
                PollFlags::IN
            } else {
                PollFlags::empty()
            }
        };
        let listener = self
            .child
            .watch
            .as_ref()
            .map_or(self.log.as_fd(), |watch| watch.as_fd());
        let mut descriptors = [
            PollFd::new(&self.channel, wait_for(channel_open)),
            PollFd::new(&self.log, PollFlags::IN),
            PollFd::from_borrowed_fd(listener, wait_for(self.child.watch.is_some())),
            PollFd::new(&self.child.pidfd, PollFlags::IN),
        ];
        let count = poll(&mut descriptors, Some(timeout)).unwrap();
        (
            count,
            descriptors.map(|descriptor| descriptor.revents().contains(PollFlags::IN)),
        )
    }

    fn receive(&mut self) -> bool {
        let mut buffer = ReceiveBuffer::new();
        match self
            .channel
            .receive_message::<Start, ProcessMessage>(&mut buffer, RecvFlags::DONTWAIT)
        {
            Ok(Some((ProcessMessage::Ready { .. }, _))) => {
                if let Some(watch) = &mut self.child.watch {
                    watch.seal();
                }
                true
            }
            Ok(Some(_)) => true,
            Ok(None) => false,
            Err(error) => {
                self.outcome.garbled |= !error.would_block();
                // Messages after an invalid one are ignored.
                error.would_block()
            }
        }
    }

    fn read_log(&mut self) -> usize {
        use std::io::Read;
        let mut bytes = [0; 65536];
        let count = self.log.read(&mut bytes).unwrap();
        self.text += &String::from_utf8_lossy(&bytes[..count]);
        while let Some((line, rest)) = self.text.split_once('\n') {
            if let Some((name, result)) = line
                .strip_prefix("attempt ")
                .and_then(|line| line.split_once(": "))
            {
                self.outcome.results.push((name.into(), result.into()));
            } else {
                eprintln!("hostile: {line}");
            }
            self.text = rest.to_owned();
        }
        count
    }

    fn answer(&mut self) {
        // Ready was sent before the trapped call, but may have arrived after the last read.
        while self.receive() && self.poll_now()[0] {}
        let watch = self.child.watch.as_mut().unwrap();
        if let Verdict::Violation { syscall, .. } = watch.answer().expect("answer") {
            self.outcome.violation = Some(syscall);
        }
    }

    fn end(mut self) -> Outcome {
        let is_voluntary = self.outcome.violation.is_none() && !self.outcome.garbled;
        let _ = pidfd_send_signal(&self.child.pidfd, Signal::KILL);
        let ended = waitid(
            WaitId::PidFd(self.child.pidfd.as_fd()),
            WaitIdOptions::EXITED,
        );
        let status = ended.unwrap().unwrap();
        if is_voluntary {
            self.outcome.status = status
                .exit_status()
                .map(Status::Exit)
                .or_else(|| status.terminating_signal().map(Status::Signal));
        }
        self.outcome
    }
}
