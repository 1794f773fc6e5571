//! A running process: reads its messages, its log and its trapped system calls, and kills it when
//! it hangs.

use crate::Reason;
use crate::cgroup::Cgroup;
use crate::crashes::Crashes;
use crate::log_lines::LogLines;
use crate::trace::Tracing;
use protocol::Channel;
use protocol::channel::{MessageError, ReceiveBuffer};
use protocol::start::{ProcessMessage, Start, SupervisorMessage};
use protocol::text::os_error;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags};
use rustix::process::Signal;
use sandbox_profiles::{Child, Verdict, Watch};
use std::collections::BTreeSet;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

/// A process that is not ready after this time is killed.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// A process that reports a failure has this long to exit before it is killed. SIGKILL is repeated
/// at the same interval.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of messages and trapped calls handled per process in one loop iteration, so
/// that a flood from one process does not starve the others.
const EVENTS_PER_ITERATION_MAX: usize = 256;

/// The maximum number of distinct denied system calls logged per process.
const DENIED_LINES_MAX: usize = 64;

/// An event in the life of a process.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// It wrote a line to its log.
    Line(String),
    /// It is ready. The text is for the operator.
    Ready(String),
    /// It reports that all services are about to restart; only the orchestrator may send this.
    Renew(u64),
    /// It has received a share of the disk's key; only membership may send this.
    Share(protocol::encryption::Share),
    /// Its report has changed; only a volume service may send this.
    Volume(protocol::applications::VolumeReport),
    /// It has exited and is reaped.
    Ended(Reason),
}

/// A spawned process. A descriptor that has hung up is closed at once: it would end every wait of
/// the supervisor until the process has exited.
pub(crate) struct Running {
    child: Child,
    /// The supervisor's end of the start channel.
    start: Option<Channel>,
    log: LogLines,
    cgroup: Cgroup,
    /// The cgroup's OOM kill count at spawn time: earlier processes used the same cgroup.
    memory_kills: u64,
    ready: bool,
    /// When it became ready; before that, when it started.
    since: Instant,
    /// The time of its last heartbeat.
    pub(crate) last_heartbeat: Instant,
    /// How long it may be silent once it is ready.
    hang_timeout: Duration,
    /// Why the supervisor terminated it. Takes precedence over the exit status.
    exit_reason: Option<Reason>,
    kill_at: Option<Instant>,
    /// The non-fatal denied system calls that were already logged.
    denied: BTreeSet<String>,
    /// The crashes that it has reported.
    pub(crate) container_crashes: Crashes,
}

impl Running {
    pub(crate) fn new(
        child: Child,
        start: Channel,
        log: OwnedFd,
        cgroup: Cgroup,
        hang_timeout: Duration,
    ) -> Self {
        let now = Instant::now();
        Self {
            child,
            start: Some(start),
            log: LogLines::new(log),
            memory_kills: cgroup.memory_kills(),
            cgroup,
            ready: false,
            since: now,
            last_heartbeat: now,
            hang_timeout,
            exit_reason: None,
            kill_at: None,
            denied: BTreeSet::new(),
            container_crashes: Crashes::default(),
        }
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.pid.as_raw_nonzero().get().unsigned_abs()
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.ready
    }

    /// How long it has been ready.
    pub(crate) fn uptime(&self, now: Instant) -> Duration {
        match self.ready {
            true => now - self.since,
            false => Duration::ZERO,
        }
    }

    /// The isolation and limits that the host could not provide for it, one message each.
    pub(crate) fn missing(&self, name: &str) -> Vec<String> {
        let isolation = self.child.missing.iter();
        let isolation = isolation.map(|what| format!("{name}: {what}"));
        let limits = self.cgroup.missing().iter().cloned();
        limits
            .chain(isolation)
            .map(|what| os_error(&what))
            .collect()
    }

    /// Never blocks: a process that does not read its start channel is detected as hung.
    pub(crate) fn send(
        &self,
        order: &SupervisorMessage,
        descriptors: &[BorrowedFd<'_>],
    ) -> Result<(), MessageError> {
        let start = self.start.as_ref().ok_or(MessageError::Send(Errno::PIPE))?;
        start.send_message::<Start>(order, descriptors, SendFlags::DONTWAIT)
    }

    /// Asks it to exit, and kills it at `kill_at`. A second call may only bring that time forward.
    pub(crate) fn stop(&mut self, reason: Reason, kill_at: Instant) {
        self.exit_reason.get_or_insert(reason);
        self.kill_at = Some(self.kill_at.map_or(kill_at, |at| at.min(kill_at)));
        let _ = self.send(&SupervisorMessage::Stop, &[]);
    }

    /// Asks it to exit, and kills it at `kill_at` unless an earlier call already set a deadline.
    pub(crate) fn restart(&mut self, kill_at: Instant) {
        self.exit_reason.get_or_insert(Reason::Restarted);
        self.kill_at.get_or_insert(kill_at);
        let _ = self.send(&SupervisorMessage::Stop, &[]);
    }

    pub(crate) fn kill(&mut self, reason: Reason) {
        self.exit_reason.get_or_insert(reason);
        self.send_kill();
    }

    fn send_kill(&self) {
        let _ = rustix::process::pidfd_send_signal(&self.child.pidfd, Signal::KILL);
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let all = [
            Some(self.child.pidfd.as_fd()),
            self.start.as_ref().map(AsFd::as_fd),
            self.log.descriptor(),
            self.child.watch.as_ref().map(Watch::as_fd),
        ];
        all.into_iter().flatten()
    }

    /// The time at which it counts as hung, or must be killed.
    pub(crate) fn deadline(&self) -> Instant {
        let hang_deadline = self.last_heartbeat + self.heartbeat_timeout();
        self.kill_at
            .map_or(hang_deadline, |at| at.min(hang_deadline))
    }

    fn heartbeat_timeout(&self) -> Duration {
        match self.ready {
            true => self.hang_timeout,
            false => READY_TIMEOUT,
        }
    }

    /// Handles everything that has happened since the last call. Returns the reason once the
    /// process has exited and is reaped.
    pub(crate) fn turn(
        &mut self,
        now: Instant,
        buffer: &mut ReceiveBuffer,
        events: &mut Vec<Event>,
        trace: &mut Option<Tracing>,
    ) -> Option<Reason> {
        if !has_events(&mut Vec::from_iter(self.descriptors().map(for_reading))) {
            self.check_deadlines(now);
            return None;
        }
        self.answer_trapped_calls(now, buffer, events, trace);
        self.read_messages(now, buffer, events, trace);
        self.request_flush();
        self.read_log(events);
        self.check_deadlines(now);
        let reason = Reason::reap(&self.child, &self.cgroup, self.memory_kills)?;
        // Messages and log lines that arrived before the exit are reported before it.
        self.read_messages(now, buffer, events, trace);
        self.read_log(events);
        self.log.flush(|line| events.push(Event::Line(line)));
        Some(self.exit_reason.take().unwrap_or(reason))
    }

    /// Answers the system calls that the seccomp filter passes to the supervisor. The first one
    /// that the profile does not allow kills the process, unless it is an unmodified program.
    ///
    /// Messages are read before each call: `Ready` seals the filter, so a call after `Ready` must
    /// be checked against the sealed filter.
    fn answer_trapped_calls(
        &mut self,
        now: Instant,
        buffer: &mut ReceiveBuffer,
        events: &mut Vec<Event>,
        trace: &mut Option<Tracing>,
    ) {
        for _ in 0..EVENTS_PER_ITERATION_MAX {
            let watch = self.child.watch.as_ref();
            if !watch.is_some_and(|watch| has_events(&mut [for_reading(watch.as_fd())])) {
                return;
            }
            self.read_messages(now, buffer, events, trace);
            let Some(watch) = &mut self.child.watch else {
                return;
            };
            match watch.answer() {
                Ok(Verdict::Violation { syscall, .. }) => {
                    self.kill(Reason::FilterViolation(syscall.to_string()));
                    return;
                }
                Ok(Verdict::Denied { syscall, args }) => {
                    let call = describe_call(syscall, args);
                    if self.denied.len() < DENIED_LINES_MAX && self.denied.insert(call.clone()) {
                        events.push(Event::Line(format!("warn: denied system call: {call}")));
                    }
                }
                Ok(Verdict::Ended) => self.child.watch = None,
                Ok(_) => {}
                // The caller died before the response; its pidfd reports the exit.
                Err(_) => return,
            }
        }
    }

    /// Asks the init of a server to flush its data, if a program waits in sync(2).
    fn request_flush(&mut self) {
        if self.child.watch.as_mut().is_some_and(Watch::begin_flush)
            && self.send(&SupervisorMessage::Flush, &[]).is_err()
        {
            // sync(2) cannot report an error, so it must not return.
            self.send_kill();
        }
    }

    fn read_messages(
        &mut self,
        now: Instant,
        buffer: &mut ReceiveBuffer,
        events: &mut Vec<Event>,
        trace: &mut Option<Tracing>,
    ) {
        let mut has_hung_up = false;
        for _ in 0..EVENTS_PER_ITERATION_MAX {
            let Some(start) = &self.start else {
                return;
            };
            match start.receive_message::<Start, ProcessMessage>(buffer, RecvFlags::DONTWAIT) {
                Ok(Some((ProcessMessage::Ready { about }, _))) if !self.ready => {
                    self.ready = true;
                    self.since = now;
                    self.last_heartbeat = now;
                    if let Some(watch) = &mut self.child.watch {
                        watch.seal();
                    }
                    // Many programs exit until their database is ready.
                    self.container_crashes = Crashes::default();
                    events.push(Event::Ready(about));
                }
                Ok(Some((ProcessMessage::Ready { .. } | ProcessMessage::Alive, _))) => {
                    self.last_heartbeat = now
                }
                Ok(Some((message @ ProcessMessage::Traced { .. }, _))) => {
                    if let Some(trace) = trace {
                        trace.add(message);
                    }
                }
                Ok(Some((ProcessMessage::Failed { reason }, _))) => {
                    self.exit_reason.get_or_insert(Reason::Failed(reason));
                    self.kill_at.get_or_insert(now + EXIT_TIMEOUT);
                }
                Ok(Some((ProcessMessage::Renew { number }, _))) => {
                    events.push(Event::Renew(number))
                }
                Ok(Some((ProcessMessage::Share(share), _))) => events.push(Event::Share(share)),
                Ok(Some((ProcessMessage::Volume(report), _))) => events.push(Event::Volume(report)),
                Ok(Some((ProcessMessage::Flushed, _))) => {
                    self.child.watch.iter_mut().for_each(Watch::end_flush)
                }
                Ok(Some((ProcessMessage::Crashed { container }, _))) => {
                    self.container_crashes.record(&container, now)
                }
                // Linux reports a reset once, before the messages that are still queued.
                Ok(None) if !has_hung_up => has_hung_up = true,
                // The process is exiting or has exited. A process that only closed its channel
                // sends no heartbeat and is detected as hung.
                Ok(None) => self.start = None,
                Err(error) if error.would_block() => return,
                Err(error) => {
                    self.kill(Reason::InvalidMessage(error.to_string()));
                    return;
                }
            }
        }
    }

    fn read_log(&mut self, events: &mut Vec<Event>) {
        self.log.read(|line| events.push(Event::Line(line)));
    }

    fn check_deadlines(&mut self, now: Instant) {
        if now - self.last_heartbeat > self.heartbeat_timeout() {
            self.exit_reason.get_or_insert(match self.ready {
                true => Reason::Hang,
                false => Reason::NotReady,
            });
            self.kill_at = Some(now);
        }
        if self.kill_at.is_some_and(|at| at <= now) {
            self.send_kill();
            // A process that waits for a disk exits late, so both deadlines must move on.
            self.kill_at = Some(now + EXIT_TIMEOUT);
            self.last_heartbeat = now;
        }
    }
}

/// The system call's name, with the arguments that select the operation.
fn describe_call(syscall: &str, args: [u64; 6]) -> String {
    let [first, second, third, ..] = args.map(|argument| argument as u32);
    match syscall {
        "ioctl" => format!("ioctl {second:#x}"),
        "prctl" => format!("prctl {first}"),
        "socket" => format!("socket {first} {} {third}", second & 0xf),
        "setsockopt" => format!("setsockopt {second} {third}"),
        _ => syscall.into(),
    }
}

/// Whether `descriptor` has something to read now.
pub fn is_readable(descriptor: BorrowedFd<'_>) -> bool {
    let mut set = [for_reading(descriptor)];
    has_events(&mut set) && set.iter().any(|one| one.revents().contains(PollFlags::IN))
}

fn for_reading(descriptor: BorrowedFd<'_>) -> PollFd<'_> {
    PollFd::from_borrowed_fd(descriptor, PollFlags::IN)
}

/// Whether any descriptor has an event or has hung up. True after an error.
fn has_events(set: &mut [PollFd<'_>]) -> bool {
    poll(set, Some(&Timespec::default())) != Ok(0)
}
