//! The supervisor's side of a seccomp filter: polls its listener and answers one trapped call at a
//! time.

use crate::error::Error;
use crate::profile::{DefaultAction, Profile, syscall_name};
use crate::ring;
use crate::sys::descriptors::Slot;
use crate::sys::seccomp::{self, Notification};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::Pid;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// The listener of one process's filter, with the state of its start phase.
///
/// When the supervisor drops it (or dies), trapped calls fail with ENOSYS.
#[derive(Debug)]
pub struct Watch {
    listener: OwnedFd,
    profile: &'static Profile,
    process: Pid,
    sealed: bool,
    rings_left: u32,
    /// The sync(2) calls that wait for the current flush, and those that need the next one.
    current_syncs: Vec<Notification>,
    next_syncs: Vec<Notification>,
    #[cfg(feature = "learn")]
    call_log: crate::learn::CallLog,
}

/// The result of handling a trapped call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A `start` call before Ready: it was allowed.
    Continued(&'static str),
    /// The service got its ring.
    RingCreated,
    /// The profile does not allow this call. It is not answered, so its thread blocks in the call.
    /// The supervisor must kill the process through its pidfd.
    Violation {
        /// The call's name, or `unknown`.
        syscall: &'static str,
        /// Its number.
        number: u32,
        /// The argument registers.
        args: [u64; 6],
        /// The calling thread in the supervisor's PID namespace.
        tid: u32,
    },
    /// The profile has [`DefaultAction::Report`], and no rule for this call, which failed with
    /// ENOSYS.
    Denied {
        /// The call's name, or `unknown`.
        syscall: &'static str,
        /// The argument registers.
        args: [u64; 6],
    },
    /// The profile has [`DefaultAction::Report`], and the call is sync(2), which would flush all
    /// disks of the host. It blocks until the supervisor has had the caller's own data flushed:
    /// see [`Watch::begin_flush`].
    SyncQueued,
    /// No call was pending, or it was interrupted before the response.
    Nothing,
    /// No process uses the filter any more; stop polling the listener.
    Ended,
}

impl Watch {
    pub(crate) fn new(listener: OwnedFd, profile: &'static Profile, process: Pid) -> Self {
        Self {
            listener,
            profile,
            process,
            sealed: false,
            rings_left: profile.ring.as_ref().map_or(0, |ring| ring.rings_max),
            current_syncs: Vec::new(),
            next_syncs: Vec::new(),
            #[cfg(feature = "learn")]
            call_log: crate::learn::CallLog::new(profile),
        }
    }

    /// The descriptor to poll for reading.
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }

    /// Ends the start phase, because the service is ready: from now on `start` calls are
    /// violations.
    pub fn seal(&mut self) {
        self.sealed = true;
        self.rings_left = 0;
    }

    /// Whether [`Watch::seal`] was called.
    pub fn is_sealed(&self) -> bool {
        self.sealed
    }

    /// Answers one trapped call. Does not block.
    ///
    /// After an error the service's state is unknown and its call stays blocked, so kill it.
    pub fn answer(&mut self) -> Result<Verdict, Error> {
        let mut listener = [PollFd::new(&self.listener, PollFlags::IN)];
        // Receive only if a call is pending; otherwise it could block forever.
        poll(&mut listener, Some(&Timespec::default())).map_err(Error::Listener)?;
        let [events] = listener.map(|descriptor| descriptor.revents());
        if !events.contains(PollFlags::IN) {
            // POLLERR only means that a signal has interrupted the kernel's wait for a lock.
            return Ok(if events.contains(PollFlags::HUP) {
                Verdict::Ended
            } else {
                Verdict::Nothing
            });
        }
        let Some(call) = self.receive()? else {
            return Ok(Verdict::Nothing);
        };
        self.handle_call(&call)
    }

    /// Returns true if sync(2) calls are waiting and no flush is in progress. The supervisor must
    /// then start one, and call [`Watch::end_flush`] after it.
    pub fn begin_flush(&mut self) -> bool {
        let is_due = self.current_syncs.is_empty() && !self.next_syncs.is_empty();
        if is_due {
            self.current_syncs = std::mem::take(&mut self.next_syncs);
        }
        is_due
    }

    /// Completes the sync(2) calls that were made before the flush began.
    pub fn end_flush(&mut self) {
        for call in std::mem::take(&mut self.current_syncs) {
            let _ = seccomp::succeed(self.listener.as_fd(), &call); // its caller may be gone
        }
    }

    fn queue_sync(&mut self, call: &Notification) {
        // Without the calls of killed threads, the sandbox's process limit bounds the queue.
        if self.next_syncs.len() == self.next_syncs.capacity() {
            let listener = self.listener.as_fd();
            self.next_syncs
                .retain(|one| seccomp::is_pending(listener, one));
        }
        self.next_syncs.push(*call);
    }

    fn handle_call(&mut self, call: &Notification) -> Result<Verdict, Error> {
        if self.profile.default_action == DefaultAction::Report {
            let (syscall, args) = (syscall_name(call.number), call.args);
            if syscall == "sync" {
                self.queue_sync(call);
                return Ok(Verdict::SyncQueued);
            }
            return match seccomp::fail(self.listener.as_fd(), call, Errno::NOSYS) {
                Ok(()) | Err(Errno::NOENT) => Ok(Verdict::Denied { syscall, args }),
                Err(error) => Err(Error::Listener(error)),
            };
        }
        if let Some(verdict) = self.handle_ring_setup(call)? {
            return Ok(verdict);
        }
        #[cfg(feature = "learn")]
        return match self.call_log.record(call, self.sealed) {
            None => self.continue_call(call),
            Some(errno) => self.refuse(call, errno),
        };
        #[cfg(not(feature = "learn"))]
        self.check_start_rules(call)
    }

    #[cfg(not(feature = "learn"))]
    fn check_start_rules(&self, call: &Notification) -> Result<Verdict, Error> {
        let start = self
            .profile
            .start
            .iter()
            .any(|rule| rule.matches(call.number, &call.args));
        if start && !self.sealed {
            return self.continue_call(call);
        }
        Ok(Verdict::Violation {
            syscall: syscall_name(call.number),
            number: call.number,
            args: call.args,
            tid: call.tid,
        })
    }

    /// Creates a ring if the call requests one and the profile's limit has not been reached.
    fn handle_ring_setup(&mut self, call: &Notification) -> Result<Option<Verdict>, Error> {
        let Some(profile) = &self.profile.ring else {
            return Ok(None);
        };
        // Only the main thread may create a ring: its id cannot be reused before the supervisor
        // reaps it.
        let is_main_thread = i32::try_from(call.tid) == Ok(self.process.as_raw_pid());
        if syscall_name(call.number) != "io_uring_setup" || self.rings_left == 0 || !is_main_thread
        {
            return Ok(None);
        }
        self.rings_left -= 1;
        let given = ring::answer(self.listener.as_fd(), call, profile)?;
        Ok(Some(if given {
            Verdict::RingCreated
        } else {
            Verdict::Nothing
        }))
    }

    fn continue_call(&self, call: &Notification) -> Result<Verdict, Error> {
        match seccomp::continue_call(self.listener.as_fd(), call) {
            Ok(()) => Ok(Verdict::Continued(syscall_name(call.number))),
            Err(Errno::NOENT) => Ok(Verdict::Nothing),
            Err(error) => Err(Error::Listener(error)),
        }
    }

    #[cfg(feature = "learn")]
    fn refuse(&self, call: &Notification, errno: u16) -> Result<Verdict, Error> {
        let errno = Errno::from_raw_os_error(i32::from(errno));
        match seccomp::fail(self.listener.as_fd(), call, errno) {
            Ok(()) => Ok(Verdict::Continued(syscall_name(call.number))),
            Err(Errno::NOENT) => Ok(Verdict::Nothing),
            Err(error) => Err(Error::Listener(error)),
        }
    }

    fn receive(&self) -> Result<Option<Notification>, Error> {
        loop {
            match seccomp::receive(self.listener.as_fd()) {
                Ok(call) => return Ok(Some(call)),
                Err(Errno::INTR) => {}
                // The caller was killed after the poll.
                Err(Errno::NOENT) => return Ok(None),
                Err(error) => return Err(Error::Listener(error)),
            }
        }
    }

    /// Allows the spawner's initial exec; the process may never exec again.
    pub(crate) fn allow_exec(&self) -> Result<(), Error> {
        let mut listener = [PollFd::new(&self.listener, PollFlags::IN)];
        while let Err(error) = poll(&mut listener, None) {
            if error != Errno::INTR {
                return Err(Error::Listener(error));
            }
        }
        let [events] = listener.map(|descriptor| descriptor.revents());
        if !events.contains(PollFlags::IN) {
            return Err(Error::ChildDied);
        }
        let call = self.receive()?.ok_or(Error::ChildDied)?;
        let [program, ..] = call.args;
        if syscall_name(call.number) != "execveat" || program != Slot::Program as u64 {
            return Err(Error::Listener(Errno::PERM));
        }
        seccomp::continue_call(self.listener.as_fd(), &call).map_err(Error::Listener)
    }
}
