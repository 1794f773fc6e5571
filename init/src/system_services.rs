//! Starts each system service when it has a client or something else to do.

use crate::daemons::Events;
use crate::log::Log;
use crate::{Descriptors, Error, Manifests};
use manifests::{Isolation, Manifest, TASK_FILE};
use protocol::Channel;
use protocol::bus::{Accept, Door, Origin};
use protocol::channel::{Packet, ReceiveBuffer, ReceiveError};
use rustix::event::{PollFd, PollFlags};
use rustix::io::Errno;
use rustix::net::{RecvFlags, SendFlags, Shutdown, shutdown};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};
use supervision::{Event, Reason, Spawner, StartOptions, SupervisedProcess};
use system_service::{SystemService, WakeUp, files};

/// How often the conditions of each [`WakeUp`] are checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The time to stop. A service that has not exited after twice this time hangs in the kernel.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const CRASHES_MAX: u32 = 4;

pub(crate) struct SystemServices {
    stopping: Option<Instant>,
    all: [Supervised; 4],
    next_check: Instant,
}

/// One system service.
pub(crate) struct Supervised {
    kind: SystemService,
    process: SupervisedProcess,
    /// Its state, which init does not read.
    state: OwnedFd,
    /// Init's ends of the channels of the running process.
    door: Option<Channel>,
    pub(crate) calls: Option<Channel>,
    pub(crate) jobs: Option<Channel>,
    /// Its connections. A process that exits as idle has not accepted them, so the next gets them.
    clients: Vec<(Accept, OwnedFd)>,
    progress: Progress,
    /// From the end of its last turn, with the time of that.
    wake_up: (WakeUp, Instant),
}

/// How far a service is with the last reason for a turn.
#[derive(PartialEq)]
enum Progress {
    Notified,
    InTurn,
    Done,
}

impl SystemServices {
    pub(crate) fn new(descriptors: &Descriptors) -> Result<Self, Error> {
        let [config, disks, updater, apps] =
            SystemService::ALL.map(|kind| Supervised::new(kind, descriptors));
        Ok(Self {
            stopping: None,
            all: [config?, disks?, updater?, apps?],
            next_check: Instant::now(),
        })
    }

    pub(crate) fn get(&mut self, kind: SystemService) -> &mut Supervised {
        let [config, disks, updater, apps] = &mut self.all;
        match kind {
            SystemService::Config => config,
            SystemService::Disks => disks,
            SystemService::Updater => updater,
            SystemService::Apps => apps,
        }
    }

    /// Gives a service a turn.
    pub(crate) fn notify(&mut self, kind: SystemService) {
        self.get(kind).notify();
    }

    /// Those that have not finished such a turn.
    pub(crate) fn behind(&self) -> Vec<SystemService> {
        let behind = self.all.iter().filter(|one| one.progress != Progress::Done);
        behind.map(|one| one.kind).collect()
    }

    pub(crate) fn has_clients(&self, kind: SystemService) -> bool {
        self.all
            .iter()
            .any(|one| one.kind == kind && !one.clients.is_empty())
    }

    /// Whether `config` can roll back a change: it neither hangs nor keeps crashing.
    pub(crate) fn is_config_healthy(&self) -> bool {
        let [config, ..] = &self.all;
        let (_, last_turn) = config.wake_up;
        config.process.is_idle() || last_turn.elapsed() < CHECK_INTERVAL
    }

    pub(crate) fn processes(&self) -> impl Iterator<Item = &SupervisedProcess> {
        self.all.iter().map(|one| &one.process)
    }

    pub(crate) fn processes_mut(&mut self) -> impl Iterator<Item = &mut SupervisedProcess> {
        self.all.iter_mut().map(|one| &mut one.process)
    }

    pub(crate) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.all.iter().flat_map(|one| {
            let channels = one.calls.iter().chain(&one.jobs).map(AsFd::as_fd);
            one.process.descriptors().chain(channels)
        })
    }

    pub(crate) fn deadline(&self) -> Instant {
        // A running one that is overdue may hang in the kernel. The loop turns often enough for it.
        self.processes()
            .filter(|one| !one.is_running())
            .filter_map(SupervisedProcess::deadline)
            .fold(self.next_check, Instant::min)
    }

    pub(crate) fn start_due(&mut self, manifests: &Manifests, spawner: &Spawner, log: &mut Log) {
        if self.next_check <= Instant::now() {
            let interval_ms = CHECK_INTERVAL.as_millis() as u64;
            self.next_check = Instant::now() + runtime::until_tick(interval_ms);
            self.all
                .iter_mut()
                .filter(|one| one.is_due())
                .for_each(Supervised::notify);
        }
        for one in &mut self.all {
            if one.progress != Progress::Done || !one.clients.is_empty() {
                one.process.wake();
            }
            if one.process.due(Instant::now())
                && let Some(manifest) = manifests.get(one.kind.name())
                && let Err(error) = one.start(manifest, spawner)
            {
                log.error(format!("{} {error}", one.kind.name()));
            }
        }
    }

    /// Collects their logs, and reaps them.
    pub(crate) fn handle_events(
        &mut self,
        events: &mut Events,
        log: &mut Log,
        buffer: &mut ReceiveBuffer,
    ) {
        for one in &mut self.all {
            for event in one.process.turn(Instant::now(), buffer) {
                match event {
                    Event::Line(line) => log.line(one.kind.name(), &line),
                    Event::Ended(reason) => one.handle_exit(reason, events, log),
                    Event::Ready(_) | Event::Renew(_) | Event::Share(_) | Event::Volume(_) => {}
                }
            }
            one.clients
                .retain(|(_, connection)| !has_hung_up(connection));
        }
    }

    /// Returns `true` once all have stopped.
    pub(crate) fn stop(&mut self) -> bool {
        if self.stopping.is_none() {
            self.processes_mut().for_each(|one| one.stop(STOP_TIMEOUT));
        }
        self.stopping.get_or_insert_with(Instant::now).elapsed() > 2 * STOP_TIMEOUT
            || !self.processes().any(SupervisedProcess::is_running)
    }
}

impl Supervised {
    fn new(kind: SystemService, descriptors: &Descriptors) -> Result<Self, Error> {
        let mut process = SupervisedProcess::new(kind.name());
        process.wait_for_client();
        Ok(Self {
            kind,
            process,
            state: descriptors.duplicate(kind.name())?,
            door: None,
            calls: None,
            jobs: None,
            clients: Vec::new(),
            progress: Progress::Done,
            wake_up: (WakeUp::default(), Instant::now()),
        })
    }

    /// Passes on a connection from the bus.
    pub(crate) fn accept(&mut self, accept: Accept, connection: OwnedFd) {
        self.knock(&accept, Some(&connection));
        self.clients.push((accept, connection));
    }

    pub(crate) fn begin_turn(&mut self) {
        if self.progress == Progress::Notified {
            self.progress = Progress::InTurn;
        }
    }

    pub(crate) fn end_turn(&mut self, wake_up: WakeUp) {
        if self.progress == Progress::InTurn {
            self.progress = Progress::Done;
        }
        self.wake_up = (wake_up, Instant::now());
    }

    fn is_due(&self) -> bool {
        let (WakeUp { after, files }, since) = &self.wake_up;
        after.is_some_and(|after| since.elapsed() >= after)
            || files
                .iter()
                .any(|(path, version)| files::version(path).ok() != *version)
    }

    /// A message without a connection only ends the wait of a running process.
    fn notify(&mut self) {
        if std::mem::replace(&mut self.progress, Progress::Notified) != Progress::Notified {
            self.knock(
                &Accept {
                    client: String::new(),
                    conversation: String::new(),
                    origin: Origin::Here,
                },
                None,
            );
        }
    }

    fn knock(&self, accept: &Accept, connection: Option<&OwnedFd>) {
        let connection = connection.map(AsFd::as_fd);
        let send = |door: &Channel| {
            door.send_message::<Door>(accept, connection.as_slice(), SendFlags::DONTWAIT)
        };
        if let (Some(Err(error)), Some(connection)) = (self.door.as_ref().map(send), connection)
            && error.would_block()
        {
            let _ = shutdown(connection, Shutdown::Both);
        }
    }

    fn start(
        &mut self,
        manifest: &Manifest,
        spawner: &Spawner,
    ) -> Result<(), supervision::StartError> {
        let mut ends = Vec::new();
        for (name, slot) in [
            ("door", &mut self.door),
            ("init", &mut self.calls),
            ("jobs", &mut self.jobs),
        ] {
            let (ours, theirs) =
                Channel::pair().map_err(|errno| self.process.not_started(errno.to_string()))?;
            *slot = Some(ours);
            ends.push((name, theirs));
        }
        for (accept, connection) in &self.clients {
            self.knock(accept, Some(connection));
        }
        let mut options = StartOptions::new(manifest, Isolation::ProfileOnly);
        options
            .grants
            .extend(ends.iter().map(|(name, end)| ((*name).into(), end.as_fd())));
        options.grants.push((TASK_FILE.into(), self.state.as_fd()));
        self.process.start(spawner, options)
    }

    fn handle_exit(&mut self, reason: Reason, events: &mut Events, log: &mut Log) {
        (self.door, self.calls, self.jobs) = (None, None, None);
        let line = format!("{} ended: {reason}", self.kind.name());
        match reason {
            Reason::Idle | Reason::Stopped => return,
            Reason::Failed(why) => events.failed = Some(why),
            Reason::Restarted => log.info(line),
            _ => {
                log.error(&line);
                if self.process.restarts() >= CRASHES_MAX {
                    events.crash_loop = Some(line);
                }
            }
        }
        events.has_config_exited |= self.kind == SystemService::Config;
        // The bus has a duplicate of each, so closing would leave the client waiting.
        for (_, connection) in self.clients.drain(..) {
            let _ = shutdown(connection, Shutdown::Both);
        }
    }
}

fn has_hung_up(connection: &OwnedFd) -> bool {
    let mut set = [PollFd::new(connection, PollFlags::RDHUP)];
    let _ = runtime::wait_on(&mut set, Instant::now());
    set.iter().any(|one| !one.revents().is_empty())
}

/// The next packet, if there is one. A channel that has ended is dropped, so that it is not polled.
pub(crate) fn receive(channel: &mut Option<Channel>, buffer: &mut ReceiveBuffer) -> Option<Packet> {
    match channel.as_ref()?.receive(buffer, RecvFlags::DONTWAIT) {
        Ok(Some(packet)) => return Some(packet),
        Err(ReceiveError::System(Errno::AGAIN)) => {}
        Ok(None) | Err(_) => *channel = None,
    }
    None
}
