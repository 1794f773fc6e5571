//! A simulated process: a set of tasks that can be paused or killed at any await.

use crate::event;
use crate::node::Node;
use crate::world::{fail, world};
use futures_util::future::LocalBoxFuture;
use protocol::Channel;
use protocol::start::{Start, StartupGrants, SupervisorMessage};
use runtime::{AsyncChannel, Bus, Given, Supervisor};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{SendFlags, Shutdown, shutdown};
use std::cell::{Cell, RefCell};
use std::future::{pending, poll_fn};
use std::mem::ManuallyDrop;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use tokio::sync::watch;
use tokio::task::{LocalSet, spawn_local};

/// Closed sockets are removed from a process's list whenever it has grown by this many.
const PRUNE_INTERVAL: usize = 32;

/// What a process starts with.
pub struct Grants {
    /// Its node.
    pub node: &'static Node,
    /// Its bus channel.
    pub bus: Bus,
    /// Its door.
    pub door: Channel,
    /// Its start channel. Nobody reads the heartbeats.
    pub supervisor: Supervisor,
}

/// The main function of a service. The error is the reason for its exit.
pub type Main = Rc<dyn Fn(Grants) -> LocalBoxFuture<'static, Result<(), String>>>;

/// One run of a service.
pub struct Process {
    /// Its node.
    pub node: &'static Node,
    /// The name of the service.
    pub name: &'static str,
    /// The bus's end of the door.
    pub(crate) door: AsyncChannel,
    /// The supervisor's end of the start channel.
    pub(crate) start_channel: Channel,
    /// Duplicates of its connections, which are shut down when it dies.
    sockets: RefCell<Vec<Rc<OwnedFd>>>,
    is_dead: watch::Sender<bool>,
    pauses: Cell<u32>,
    waker: Cell<Option<Waker>>,
    steps_until_crash: Cell<Option<u64>>,
}

impl Process {
    pub(crate) fn start(node: &'static Node, name: &'static str, main: Main) -> Rc<Self> {
        let pair = || Channel::pair().expect("a socket pair");
        let ((our_door, door), (our_bus, bus), (our_start, start)) = (pair(), pair(), pair());
        let grants = SupervisorMessage::Packed(StartupGrants {
            service: name.into(),
            grants: Vec::new(),
            settings: Vec::new(),
        });
        our_start
            .send_message::<Start>(&grants, &[], SendFlags::empty())
            .expect("sending grants");
        let supervisor = Given::over(start)
            .and_then(Given::finish)
            .expect("receiving grants");
        let process = Rc::new(Self {
            node,
            name,
            door: AsyncChannel::new(our_door).expect("registering a door"),
            start_channel: our_start,
            sockets: RefCell::default(),
            is_dead: watch::Sender::new(false),
            pauses: Cell::new(0),
            waker: Cell::new(None),
            steps_until_crash: Cell::new(None),
        });
        crate::bus::serve(&process, our_bus);
        world().knowledge.record_change();
        // Never dropped: a killed process runs no destructors.
        let mut tasks = ManuallyDrop::new(LocalSet::new());
        let this = process.clone();
        tasks.spawn_local(async move {
            let bus = Bus::new(bus).expect("registering a bus channel");
            this.exit(
                main(Grants {
                    node,
                    bus,
                    door,
                    supervisor,
                })
                .await,
            );
            pending::<()>().await;
        });
        let this = process.clone();
        spawn_local(poll_fn(move |context| this.step(&mut tasks, context)));
        process
    }

    /// Runs the tasks that are ready.
    fn step(&self, tasks: &mut LocalSet, context: &mut Context<'_>) -> Poll<()> {
        if self.is_dead() {
            return Poll::Ready(());
        }
        if self.is_paused() {
            self.waker.set(Some(context.waker().clone()));
            return Poll::Pending;
        }
        let poll = world().enter(self.node, self.name, || Pin::new(tasks).poll(context));
        match self.steps_until_crash.get() {
            Some(0) => self.kill(),
            steps => self.steps_until_crash.set(steps.map(|steps| steps - 1)),
        }
        poll
    }

    fn exit(&self, result: Result<(), String>) {
        if self.is_dead() {
            return;
        }
        let (node, name) = (self.node, self.name);
        if !world().knowledge.has_had_disk_fault(node) {
            fail(
                "services exit only after a disk fault",
                format_args!("{node} {name}: {result:?}"),
            );
        }
        world().log(&format!("exits: {result:?}"));
        self.kill();
    }

    /// Ends the process at once. If its node is up, the service restarts soon.
    pub fn kill(&self) {
        if self.is_dead.send_replace(true) {
            return;
        }
        event!("{} {} is dead", self.node, self.name);
        self.door.hang_up();
        for socket in self.sockets.take() {
            let _ = shutdown(&*socket, Shutdown::Both);
        }
    }

    /// Kills the process after it has been woken `steps` more times, so probably in the middle of
    /// some work.
    pub fn kill_after(&self, steps: u64) {
        self.steps_until_crash.set(Some(steps));
    }

    /// Stops the process until a matching [`Self::resume`].
    pub fn pause(&self) {
        self.pauses.update(|pauses| pauses + 1);
    }

    /// Ends one pause.
    pub fn resume(&self) {
        self.pauses.update(|pauses| pauses - 1);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Whether the process is paused.
    pub fn is_paused(&self) -> bool {
        self.pauses.get() > 0
    }

    /// Whether the process has ended.
    pub fn is_dead(&self) -> bool {
        *self.is_dead.borrow()
    }

    /// Waits until the process has ended.
    pub async fn wait_for_death(&self) {
        let _ = self.is_dead.subscribe().wait_for(|is_dead| *is_dead).await;
    }

    /// Shuts `socket` down when the process dies.
    pub(crate) fn attach(&self, socket: Rc<OwnedFd>) {
        if self.is_dead() {
            let _ = shutdown(&*socket, Shutdown::Both);
            return;
        }
        let mut sockets = self.sockets.borrow_mut();
        if sockets.len().is_multiple_of(PRUNE_INTERVAL) {
            sockets.retain(|socket| {
                let mut hang_up = [PollFd::new(&**socket, PollFlags::empty())];
                poll(&mut hang_up, Some(&Timespec::default())) == Ok(0)
            });
        }
        sockets.push(socket);
    }
}
