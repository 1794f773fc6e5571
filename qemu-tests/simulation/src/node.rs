//! A simulated machine: its processes, its disk, its clock and its power.

use crate::disk::Disk;
use crate::process::{Main, Process};
use crate::shape::NodeShape;
use crate::world::{now, world};
use crate::{bus, event, random, services, sys};
use protocol::cluster::{GossipKey, NodeEntry, NodeKey, NodeStatus, Roster};
use protocol::metadata::{Call, Metadata, MetadataError, Request};
use runtime::Client;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The largest drift of a wall clock, in parts per million.
const DRIFT_PPM_MAX: u64 = 500;
/// How much slower the time since boot may pass. Leases allow their holder's clock 10 % less than
/// the grantor's, and the schedule's lease is extended by 10 %.
const BOOT_CLOCK_LAG_PERCENT_MAX: u32 = 9;
/// The time limit of [`Node::ask`].
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(60);

/// A machine's relation to the cluster, as the operator sees it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// It is joining or leaving, so clients do not use it.
    Outside,
    /// It belongs to the cluster.
    Member,
    /// It never starts again.
    Gone,
}

/// One machine.
pub struct Node {
    /// Its position in [`crate::world::World::nodes`].
    pub index: usize,
    /// Its name: `n1`, `n2` and so on.
    pub name: String,
    /// Its key.
    pub key: NodeKey,
    /// Its first configuration.
    pub shape: NodeShape,
    /// Its relation to the cluster.
    pub standing: Cell<Standing>,
    /// Its disk.
    pub disk: Disk,
    /// The offset of its wall clock, apart from drift.
    pub clock_ahead_ms: Cell<i64>,
    /// The roster that its membership service has stored.
    pub roster: RefCell<Option<Roster>>,
    /// The listener of its s3-frontend.
    pub(crate) s3_listener: RefCell<Option<mpsc::UnboundedSender<OwnedFd>>>,
    zone: RefCell<String>,
    drift_ppm: i64,
    boot_clock_lag_percent: u32,
    is_up: Cell<bool>,
    /// When the machine got power; `None` while it has none.
    powered_since: Cell<Option<Duration>>,
    services: RefCell<BTreeMap<&'static str, Main>>,
    processes: RefCell<BTreeMap<&'static str, Rc<Process>>>,
}

impl Node {
    pub(crate) fn new(index: usize, shape: NodeShape) -> &'static Self {
        let name = format!("n{}", index + 1);
        // The first bytes are the Raft ID: short in traces, and in a random order.
        let mut key = [index as u8; 32];
        key[..8].copy_from_slice(&(random::number(1..=9) * 100 + index as u64 + 1).to_be_bytes());
        Box::leak(Box::new(Self {
            index,
            key: NodeKey(key),
            zone: RefCell::new(shape.zone.clone()),
            shape,
            standing: Cell::new(Standing::Member),
            disk: Disk::new(&name),
            name,
            clock_ahead_ms: Cell::new(random::number(0..=400) as i64 - 200),
            roster: RefCell::default(),
            s3_listener: RefCell::default(),
            drift_ppm: random::number(0..=2 * DRIFT_PPM_MAX) as i64 - DRIFT_PPM_MAX as i64,
            boot_clock_lag_percent: random::pick(&[0, BOOT_CLOCK_LAG_PERCENT_MAX]),
            is_up: Cell::new(false),
            powered_since: Cell::new(None),
            services: RefCell::new(services::built_in()),
            processes: RefCell::default(),
        }))
    }

    /// Its entry for the roster. Nothing connects to the addresses.
    pub fn entry(&self) -> NodeEntry {
        NodeEntry {
            key: self.key,
            gossip_key: GossipKey(self.key.0),
            name: self.name.clone(),
            zone: self.zone(),
            capacity_bytes: self.shape.capacity_bytes,
            mesh: format!("192.0.2.{}:3901", self.index + 1),
            gossip: format!("192.0.2.{}:3902", self.index + 1),
            standing: NodeStatus::Member,
        }
    }

    /// Its configured zone. Latencies follow its first zone.
    pub fn zone(&self) -> String {
        self.zone.borrow().clone()
    }

    /// Changes the configured zone. The node must be down.
    pub fn set_zone(&self, zone: String) {
        self.zone.replace(zone);
    }

    /// See [`Standing::Member`].
    pub fn is_member(&self) -> bool {
        self.standing.get() == Standing::Member
    }

    /// See [`Standing::Gone`].
    pub fn is_gone(&self) -> bool {
        self.standing.get() == Standing::Gone
    }

    /// Cuts the power, and ignores [`Self::boot`] from now on.
    pub fn switch_off_forever(&self) {
        self.standing.set(Standing::Gone);
        self.cut_power();
    }

    pub(crate) fn clocks(&self) -> sys::Clocks {
        let drift_ms = now().as_millis() as i64 * self.drift_ppm / 1_000_000;
        let powered_since = self.powered_since.get().unwrap_or_default();
        let lag = (now() - powered_since) * self.boot_clock_lag_percent / 100;
        sys::Clocks {
            ahead_ms: self.clock_ahead_ms.get() + drift_ms,
            booted_at: powered_since + lag,
        }
    }

    /// The true time in which its time since boot advances by `duration`.
    pub fn true_duration(&self, duration: Duration) -> Duration {
        duration * 100 / (100 - self.boot_clock_lag_percent)
    }

    /// Whether the node is started. Single processes may still be dead or paused.
    pub fn is_up(&self) -> bool {
        self.is_up.get()
    }

    /// When the machine got power; `None` while it has none.
    pub fn powered_since(&self) -> Option<Duration> {
        self.powered_since.get()
    }

    /// The living process of a service.
    pub fn process(&self, name: &str) -> Option<Rc<Process>> {
        self.processes
            .borrow()
            .get(name)
            .filter(|process| !process.is_dead())
            .cloned()
    }

    /// All living processes.
    pub fn processes(&self) -> Vec<Rc<Process>> {
        let processes = self.processes.borrow();
        processes
            .values()
            .filter(|process| !process.is_dead())
            .cloned()
            .collect()
    }

    /// Adds a service, which runs whenever the node is up. The bus connects to it by this name.
    pub fn install(&'static self, name: &'static str, main: Main) {
        self.services.borrow_mut().insert(name, main);
        self.start_service(name);
    }

    /// Starts a process that is not restarted. Kills any other process with this name.
    pub fn spawn(&'static self, name: &'static str, main: Main) -> Rc<Process> {
        self.uninstall(name);
        let process = Process::start(self, name, main);
        self.processes.borrow_mut().insert(name, process.clone());
        process
    }

    pub(crate) fn is_installed(&self, name: &str) -> bool {
        self.services.borrow().contains_key(name)
    }

    /// Removes a service, and kills its process.
    pub fn uninstall(&self, name: &str) {
        self.services.borrow_mut().remove(name);
        if let Some(process) = self.process(name) {
            process.kill();
        }
    }

    /// Starts the node, unless it is up.
    pub fn boot(&'static self) {
        if self.is_gone() || self.is_up.replace(true) {
            return;
        }
        event!("{self} boots");
        self.disk.apply_power_cut();
        self.powered_since.update(|since| since.or(Some(now())));
        world().network.notify();
        let names = Vec::from_iter(self.services.borrow().keys().copied());
        names.into_iter().for_each(|name| self.start_service(name));
    }

    /// Kills all processes until [`Self::boot`]. The kernel survives: it keeps unsynced writes, and
    /// closes the connections.
    pub fn kill(&self) {
        self.is_up.set(false);
        self.processes().iter().for_each(|process| process.kill());
    }

    /// Cuts the power until [`Self::boot`]. Unsynced writes may be lost, and peers get no notice.
    pub fn cut_power(&self) {
        if self.powered_since.take().is_some() {
            event!("{self} loses power");
            self.kill();
            self.disk.cut_power();
            world().network.notify();
        }
    }

    fn start_service(&'static self, name: &'static str) {
        let main = self.services.borrow().get(name).cloned();
        if let Some(main) = main.filter(|_| self.is_up() && self.process(name).is_none()) {
            let process = Process::start(self, name, main);
            self.processes.borrow_mut().insert(name, process.clone());
            tokio::task::spawn_local(async move {
                process.wait_for_death().await;
                random::sleep(5..=1_500).await;
                self.start_service(name);
            });
        }
    }

    /// Sends a request to this node's metadata service, as the operator's console does.
    pub async fn ask<R: Request>(&'static self, request: R) -> Result<R::Reply, MetadataError> {
        let call = Call::from(request);
        let asked = async {
            let scopes = call.operation.scopes();
            let is_operator = |scope: &&&str| protocol::metadata::scope::OPERATOR.contains(*scope);
            let scope = scopes.iter().find(is_operator).unwrap_or(&scopes[0]);
            let socket = bus::connect(self, "console", None, "metadata", scope).await;
            let socket = socket.map_err(|error| error.to_string())?;
            let client =
                Client::<Metadata>::new(socket.into()).map_err(|error| error.to_string())?;
            client
                .call(&call, &[])
                .await
                .map_err(|error| error.to_string())
        };
        let answer = tokio::time::timeout(OPERATOR_TIMEOUT, asked).await;
        let answer = answer.unwrap_or_else(|_| Err("no response".into()));
        R::unpack(answer.map_err(MetadataError::Unavailable)?.0.result?)
    }
}

impl fmt::Display for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}
