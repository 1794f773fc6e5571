//! The simulated world: all nodes, the network, and the end of the run.

use crate::history::History;
use crate::knowledge::Knowledge;
use crate::network::Network;
use crate::node::Node;
use crate::shape::{NodeShape, Shape};
use crate::trace::Trace;
use crate::{disk, random, sys};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A run that needs more CPU time is caught in a loop, and the kernel kills it.
const CPU_SECONDS_MAX: u64 = if cfg!(debug_assertions) { 600 } else { 120 };
const MEMORY_DIRECTORY: &str = "/dev/shm";
const DATA_PREFIX: &str = "trousseau-simulation-";

thread_local! {
    static WORLD: Cell<Option<&'static World>> = const { Cell::new(None) };
}

/// The state of a run.
pub struct World {
    /// The seed.
    pub seed: u64,
    /// The seed's choice of cluster, load and faults.
    pub shape: Shape,
    /// The lines between the nodes.
    pub network: Network,
    /// What is really the case.
    pub knowledge: Knowledge,
    /// What the clients have observed.
    pub history: History,
    /// The trace.
    pub trace: Trace,
    nodes: RefCell<Vec<&'static Node>>,
    /// The node and the service whose code is running.
    current: Cell<Option<(&'static Node, &'static str)>>,
}

/// The world of this process.
pub fn world() -> &'static World {
    WORLD.get().expect("the simulation's thread")
}

/// The simulated time since the start of the run.
pub fn now() -> Duration {
    sys::elapsed()
}

/// Reports a broken invariant, and exits the process.
pub fn fail(invariant: &str, details: impl Display) -> ! {
    let World { seed, shape, .. } = world();
    let program = std::env::current_exe().unwrap_or_default();
    println!(
        "seed {seed} FAILED: {invariant}\n  at {:.3} s: {details}\n  shape: {shape}\n  repeat: {} --seed {seed} --trace",
        now().as_secs_f64(),
        program.display()
    );
    exit(1)
}

/// The directory for the disks of the run in this process. It is in memory.
pub(crate) fn data_directory(process_id: u32) -> PathBuf {
    Path::new(MEMORY_DIRECTORY).join(format!("{DATA_PREFIX}{process_id}"))
}

/// Removes the disks of runs that were interrupted.
pub fn remove_abandoned_data() {
    let entries = std::fs::read_dir(MEMORY_DIRECTORY).into_iter().flatten();
    let owners = entries.flatten().filter_map(|entry| {
        let name = entry.file_name();
        name.to_str()?.strip_prefix(DATA_PREFIX)?.parse().ok()
    });
    for owner in owners {
        if !Path::new(&format!("/proc/{owner}")).exists() {
            let _ = std::fs::remove_dir_all(data_directory(owner));
        }
    }
}

fn exit(status: i32) -> ! {
    let _ = std::fs::remove_dir_all(data_directory(std::process::id()));
    std::process::exit(status)
}

impl World {
    pub(crate) fn create(seed: u64, prints_trace: bool) {
        // Killed processes keep their descriptors.
        let files = getrlimit(Resource::Nofile).maximum;
        for (resource, limit) in [
            (Resource::Nofile, files),
            (Resource::Cpu, Some(CPU_SECONDS_MAX)),
        ] {
            let _ = setrlimit(
                resource,
                Rlimit {
                    current: limit,
                    maximum: limit,
                },
            );
        }
        // All paths are relative, so that they are the same in each run.
        let directory = data_directory(std::process::id());
        let _ = std::fs::remove_dir_all(&directory);
        std::fs::create_dir(&directory).expect("a directory in /dev/shm");
        std::env::set_current_dir(&directory).expect("entering the data directory");

        random::set_seed(seed);
        let shape = Shape::choose();
        metadata_raft::simulation::activate(metadata_raft::simulation::Simulation {
            wait_for_disk: || Box::pin(disk::Disk::current().wait_for_sync()),
            segment_bytes: shape.segment_bytes,
            log_bytes_per_shard: shape.log_bytes_per_shard,
        });
        WORLD.set(Some(Box::leak(Box::new(Self {
            seed,
            shape,
            network: Network::default(),
            knowledge: Knowledge::default(),
            history: History::default(),
            trace: Trace::new(prints_trace),
            nodes: RefCell::default(),
            current: Cell::new(None),
        }))));
        crate::event!("shape: {}", world().shape);
    }

    /// Adds a machine with an empty disk, and boots it. See [`crate::setup::join`].
    pub fn add_node(&self, shape: &NodeShape) -> &'static Node {
        let node = Node::new(self.nodes.borrow().len(), shape.clone());
        self.nodes.borrow_mut().push(node);
        node.boot();
        node
    }

    /// All nodes, also former members. The first one has founded the cluster.
    pub fn nodes(&self) -> Vec<&'static Node> {
        self.nodes.borrow().clone()
    }

    /// The nodes that belong to the cluster, running or not.
    pub fn members(&self) -> Vec<&'static Node> {
        let mut nodes = self.nodes();
        nodes.retain(|node| node.is_member());
        nodes
    }

    /// A random member.
    pub fn any_node(&self) -> &'static Node {
        random::pick(&self.members())
    }

    /// The node whose code is running.
    pub(crate) fn current_node(&self) -> Option<&'static Node> {
        self.current.get().map(|(node, _)| node)
    }

    /// The service whose code is running.
    pub(crate) fn current_service(&self) -> Option<&'static str> {
        self.current.get().map(|(_, service)| service)
    }

    /// Runs code of `service` with the clocks and the disk of `node`.
    pub fn enter<T>(
        &self,
        node: &'static Node,
        service: &'static str,
        code: impl FnOnce() -> T,
    ) -> T {
        let outer = self.current.replace(Some((node, service)));
        let outer_clocks = sys::set_clocks(node.clocks());
        let result = code();
        sys::set_clocks(outer_clocks);
        self.current.set(outer);
        result
    }

    /// Handles a log line of the running service. The text is not hashed, because it may contain
    /// absolute paths.
    pub(crate) fn log(&self, line: &str) {
        let source = self
            .current
            .get()
            .map(|(node, service)| (node.name.as_str(), service));
        let (node, service) = source.unwrap_or_default();
        self.trace.add(&[node.as_bytes(), service.as_bytes()]);
        self.trace
            .print(format_args!("{node} {service} {}", line.trim_end()));
    }

    /// Reports success, and exits the process.
    pub(crate) fn finish(&self) -> ! {
        let (answered, unknown) = self.history.counts();
        println!(
            "seed {} passed: {} s simulated, {answered} operations, {unknown} unknown outcomes, {} faults, trace {:016x}",
            self.seed,
            now().as_secs(),
            self.knowledge.faults().len(),
            self.trace.hash()
        );
        exit(0)
    }
}
