//! The functions that are in use, each with its listener and its open requests.
//!
//! A request is connected at once, and waits in the listener's queue until the program accepts it.
//! An instance stops only when it has no open requests, so deployments and evictions never drop a
//! request.

use crate::Result;
use crate::catalog::Function;
use protocol::sandboxes::SANDBOXES_MAX;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{self, AddressFamily, Shutdown, SocketAddrUnix, SocketFlags, SocketType};
use std::cell::{Cell, RefCell};
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// One sandbox is reserved as the pre-started spare.
const INSTANCES_MAX: usize = SANDBOXES_MAX - 1;
const PER_BUCKET_MAX: usize = 8;
/// The maximum number of open requests of one instance.
const REQUESTS_MAX: usize = 128;
/// A process is kept alive for this long after its last request began.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout resolution.
const TICK: Duration = Duration::from_millis(100);
const BUSY: &str = "too many concurrent function requests";

pub(crate) struct Instance {
    pub(crate) function: Rc<Function>,
    pub(crate) listener: OwnedFd,
    address: SocketAddrUnix,
    /// The open requests: a duplicate of each caller's socket, and its deadline.
    requests: RefCell<Vec<(OwnedFd, Instant)>>,
    /// The total number of requests so far.
    count: Cell<u64>,
    last_used: Cell<Instant>,
    is_retired: Cell<bool>,
    retired: Notify,
}

impl Instance {
    /// A non-blocking connection for one request.
    pub(crate) fn connect(&self) -> Result<OwnedFd> {
        if self.open_requests() >= REQUESTS_MAX {
            return Err(BUSY.into());
        }
        let socket = socket(SocketFlags::NONBLOCK)?;
        // If connecting fails, the queue is full of requests whose callers have given up, which
        // means that the program is hung.
        net::connect(&socket, &self.address)
            .inspect_err(|_| self.retire())
            .or(Err(BUSY))?;
        let limit = Duration::from_secs(self.function.manifest.limits.seconds.into());
        let request = (socket.try_clone()?, Instant::now() + limit);
        self.requests.borrow_mut().push(request);
        self.last_used.set(Instant::now());
        self.count.set(self.count.get() + 1);
        Ok(socket)
    }

    /// Removes requests that either side has closed, and returns how many remain.
    pub(crate) fn open_requests(&self) -> usize {
        let mut requests = self.requests.borrow_mut();
        let mut set: Vec<_> = requests
            .iter()
            .map(|(socket, _)| PollFd::new(socket, PollFlags::empty()))
            .collect();
        if !set.is_empty() && poll(&mut set, Some(&Timespec::default())).is_ok() {
            let mut are_open =
                Vec::from_iter(set.iter().map(|one| one.revents().is_empty())).into_iter();
            requests.retain(|_| are_open.next() == Some(true));
        }
        requests.len()
    }

    /// The total number of requests that have ended.
    pub(crate) fn ended_requests(&self) -> u64 {
        self.count.get() - self.open_requests() as u64
    }

    /// Stops routing new requests to this instance.
    pub(crate) fn retire(&self) {
        self.is_retired.set(true);
        self.retired.notify_one();
    }

    /// Returns when the instance's process is no longer needed. Aborts requests that pass their
    /// deadline and calls `timed_out`. After a timeout the process may be hung, so the next request
    /// goes to a new process.
    pub(crate) async fn wait_until_unused(&self, timed_out: impl Fn()) {
        while self.open_requests() > 0
            || (!self.is_retired.get() && self.last_used.get().elapsed() < IDLE_TIMEOUT)
        {
            let now = Instant::now();
            let is_late = |(_, limit): &mut (OwnedFd, Instant)| *limit <= now;
            for (socket, _) in self.requests.borrow_mut().extract_if(.., is_late) {
                let _ = net::shutdown(socket, Shutdown::Both);
                self.retire();
                timed_out();
            }
            let _ = tokio::time::timeout(TICK, self.retired.notified()).await;
        }
        self.retire();
    }
}

pub(crate) struct Instances {
    all: RefCell<Vec<Rc<Instance>>>,
    /// The number in the abstract socket name of the next listener.
    number: Cell<u64>,
}

impl Instances {
    /// Listener names start at `random`, because functions from before a restart may still be
    /// listening.
    pub(crate) fn new(random: u64) -> Self {
        Self {
            all: RefCell::default(),
            number: random.into(),
        }
    }

    /// The instance that serves requests for this version.
    pub(crate) fn of(&self, function: &Rc<Function>) -> Option<Rc<Instance>> {
        let is_match = |one: &&Rc<Instance>| one.function == *function && !one.is_retired.get();
        self.all.borrow().iter().find(is_match).cloned()
    }

    pub(crate) fn add(&self, function: &Rc<Function>) -> Result<Rc<Instance>> {
        self.make_room(PER_BUCKET_MAX, |one| {
            one.function.grant.bucket == function.grant.bucket
        })?;
        self.make_room(INSTANCES_MAX, |_| true)?;
        let number = self.number.replace(self.number.get().wrapping_add(1));
        let address = SocketAddrUnix::new_abstract_name(number.to_string().as_bytes())?;
        let listener = socket(SocketFlags::empty())?;
        net::bind(&listener, &address)?;
        net::listen(&listener, REQUESTS_MAX as i32)?;
        let instance = Rc::new(Instance {
            function: function.clone(),
            listener,
            address,
            requests: RefCell::default(),
            count: Cell::new(0),
            last_used: Instant::now().into(),
            is_retired: Cell::new(false),
            retired: Notify::new(),
        });
        self.all.borrow_mut().push(instance.clone());
        Ok(instance)
    }

    /// If a group is full, evicts its least recently used idle instance.
    fn make_room(&self, limit: usize, is_in_group: impl Fn(&Instance) -> bool) -> Result<()> {
        let mut group = self.all.borrow().clone();
        group.retain(|one| is_in_group(one));
        if group.len() >= limit {
            let idle = group.iter().filter(|one| one.open_requests() == 0);
            self.remove(idle.min_by_key(|one| one.last_used.get()).ok_or(BUSY)?);
        }
        Ok(())
    }

    pub(crate) fn remove(&self, instance: &Rc<Instance>) {
        instance.retire();
        self.all
            .borrow_mut()
            .retain(|one| !Rc::ptr_eq(one, instance));
    }
}

fn socket(flags: SocketFlags) -> rustix::io::Result<OwnedFd> {
    let flags = flags | SocketFlags::CLOEXEC;
    net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)
}
