//! A cluster on this host, on loopback or in emulated zones. Each node is started with
//! `trousseau up` and joins the cluster.

use crate::error::Error;
use crate::geo::zones::{Zones, address};
use crate::load::Server;
use crate::node::{self, Target, free_address};
use crate::process_tree::{self, Memory};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// The timeout for each step of the cluster's setup.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The interval between two polls.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The ports of the first node in emulated zones; the other nodes use consecutive ports.
const S3_PORT: u16 = 4500;
const MESH_PORT: u16 = 4600;

/// One node.
pub(crate) struct ClusterNode {
    pub(crate) name: String,
    /// The zero-based zone index.
    pub(crate) zone: usize,
    pub(crate) target: Target,
    child: Child,
    is_stopped: bool,
    /// Its options of `up`.
    args: Vec<String>,
    directory: PathBuf,
}

/// The state of one metadata shard on one node.
pub(crate) struct Shard {
    pub(crate) leads: bool,
    pub(crate) applied: u64,
    pub(crate) voters: Vec<String>,
}

/// The cluster. Dropping it stops its processes and deletes its data.
pub(crate) struct Cluster<'a> {
    /// `None` on loopback.
    zones: Option<&'a Zones>,
    binary: PathBuf,
    directory: PathBuf,
    all: Vec<ClusterNode>,
}

impl<'a> Cluster<'a> {
    /// Starts nodes `n1`, `n2`, … in the given zones, with three copies of every block in different
    /// zones.
    pub(crate) fn start(
        zones: Option<&'a Zones>,
        node_zones: &[usize],
        binary: &Path,
        data: &Path,
    ) -> Result<Cluster<'a>, Error> {
        let directory = data.join(format!("trousseau-cluster-{}", std::process::id()));
        fs::create_dir_all(&directory).map_err(Error::io(directory.display().to_string()))?;
        let mut cluster = Cluster {
            zones,
            binary: binary.to_owned(),
            directory,
            all: Vec::new(),
        };
        for zone in node_zones {
            cluster.add(*zone, None)?;
        }
        cluster.apply_layout()?;
        Ok(cluster)
    }

    pub(crate) fn all(&self) -> &[ClusterNode] {
        &self.all
    }

    /// The running nodes as one server under test.
    pub(crate) fn server(&self) -> Server {
        let nodes = || self.all.iter().filter(|node| !node.is_stopped);
        Server {
            targets: nodes().map(|node| node.target.clone()).collect(),
            roots: nodes().map(|node| node.child.id().cast_signed()).collect(),
            retries: 0,
        }
    }

    pub(crate) fn first(&self) -> Result<&ClusterNode, Error> {
        self.node(0)
    }

    pub(crate) fn node(&self, index: usize) -> Result<&ClusterNode, Error> {
        self.all.get(index).ok_or_else(no_node)
    }

    /// Shuts a node down.
    pub(crate) fn stop(&mut self, index: usize) -> Result<(), Error> {
        let node = self.all.get_mut(index).ok_or_else(no_node)?;
        node::terminate(&mut node.child);
        node.is_stopped = true;
        Ok(())
    }

    /// Starts a stopped node, and waits until it is ready.
    pub(crate) fn restart(&mut self, index: usize) -> Result<(), Error> {
        let command = self.command(self.node(index)?.zone);
        let node = self.all.get_mut(index).ok_or_else(no_node)?;
        (node.child, _) = launch(command, &node.directory, &node.target.address, &node.args)?;
        node.is_stopped = false;
        Ok(())
    }

    /// A directory that is deleted with the cluster.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// The memory of each process of the first node.
    pub(crate) fn first_node_memory(&self) -> Vec<Memory> {
        let pid = self.all.first().map(|first| first.child.id().cast_signed());
        pid.map(process_tree::memory).unwrap_or_default()
    }

    /// Kills all processes of the first node.
    pub(crate) fn kill_first(&mut self) {
        if let Some(first) = self.all.first_mut() {
            let _ = first.child.kill();
        }
    }

    /// Adds a node with an invitation from the first node. `capacity` is passed to `--capacity`.
    pub(crate) fn add(&mut self, zone: usize, capacity: Option<&str>) -> Result<(), Error> {
        let name = format!("n{}", self.all.len() + 1);
        let (s3, mesh) = self.next_addresses(zone)?;
        let directory = self.directory.join(&name);
        fs::create_dir_all(&directory).map_err(Error::io(directory.display().to_string()))?;
        let zone_arg = zone_name(zone);
        let mut args = vec!["--name", &name, "--zone", &zone_arg, "--mesh", &mesh];
        args.extend(capacity.into_iter().flat_map(|bytes| ["--capacity", bytes]));
        let token = self.all.first().map(|_| self.join_token()).transpose()?;
        args.extend(token.iter().flat_map(|token| ["--join", token]));
        let args = Vec::from_iter(args.into_iter().map(str::to_owned));
        let (child, target) = launch(self.command(zone), &directory, &s3, &args)?;
        // Only the first node's S3 key is valid in the whole cluster.
        let target = match self.all.first() {
            Some(first) => Target {
                address: target.address,
                ..first.target.clone()
            },
            None => target,
        };
        self.all.push(ClusterNode {
            name,
            zone,
            target,
            child,
            is_stopped: false,
            args,
            directory,
        });
        Ok(())
    }

    /// The S3 address and the mesh address of the next node.
    fn next_addresses(&self, zone: usize) -> Result<(String, String), Error> {
        if self.zones.is_none() {
            return Ok((free_address()?, free_address()?));
        }
        let number = u16::try_from(self.all.len()).unwrap_or_default();
        let at = |first_port: u16| format!("{}:{}", address(zone), first_port + number);
        Ok((at(S3_PORT), at(MESH_PORT)))
    }

    /// The program, to be run in a zone.
    fn command(&self, zone: usize) -> Command {
        match self.zones {
            Some(zones) => zones.command(zone, &self.binary),
            None => Command::new(&self.binary),
        }
    }

    /// Spreads three copies of each block and shard over all nodes.
    fn apply_layout(&self) -> Result<(), Error> {
        for node in &self.all {
            wait_for(&format!("a role for {}", node.name), || {
                self.run_on_first(&["layout", "assign", &node.name])
                    .map(Some)
            })?;
        }
        for args in [&["layout", "copies", "3"][..], &["layout", "apply"]] {
            wait_for(&args.join(" "), || self.run_on_first(args).map(Some))?;
        }
        wait_for("all blocks and shards moved", || {
            let status = self.run_on_first(&["status"])?;
            let done = status.pointer("/cluster/done");
            Ok((done == Some(&Value::Bool(true))).then_some(()))
        })
    }

    /// Runs a command on the first node.
    pub(crate) fn run_on_first(&self, args: &[&str]) -> Result<Value, Error> {
        self.run_on(0, args)
    }

    /// Runs a command on the node with this index in [`Cluster::all`].
    pub(crate) fn run_on(&self, index: usize, args: &[&str]) -> Result<Value, Error> {
        self.run(self.node(index)?, args)
    }

    /// The join token for the next node, as soon as the cluster exists.
    fn join_token(&self) -> Result<String, Error> {
        wait_for("an invitation", || {
            let invitation = self.run_on_first(&["invite"])?;
            let token = invitation.get("token").and_then(Value::as_str);
            Ok(token.map(str::to_owned))
        })
    }

    /// Runs a command in a node's zone and returns its JSON output. Fails if the node refuses it.
    fn run(&self, node: &ClusterNode, args: &[&str]) -> Result<Value, Error> {
        let action = || format!("{}: {}", node.name, args.join(" "));
        let mut command = self.command(node.zone);
        command
            .arg("--data")
            .arg(node.directory.join("data"))
            .arg("--json")
            .args(args);
        let done = command
            .stdin(Stdio::null())
            .output()
            .map_err(Error::io(action()))?;
        if !done.status.success() {
            let why = String::from_utf8_lossy(&done.stderr).trim().to_owned();
            return Err(Error::Node(format!("{}: {why}", action())));
        }
        serde_json::from_slice(&done.stdout)
            .map_err(|error| Error::Node(format!("{}: {error}", action())))
    }

    /// The state of each shard on each node.
    pub(crate) fn shards(&self) -> Result<Vec<Vec<Shard>>, Error> {
        let result = self.all.iter().map(|node| {
            if node.is_stopped {
                return Ok(Vec::new());
            }
            let shards = self.run(node, &["shards"])?;
            let shards = shards.as_array().cloned().unwrap_or_default();
            let read = shards.iter().map(|shard| Shard {
                leads: shard.get("leader").and_then(Value::as_bool) == Some(true),
                applied: shard.get("applied").and_then(Value::as_u64).unwrap_or(0),
                voters: shard
                    .get("voters")
                    .and_then(|names| serde_json::from_value(names.clone()).ok())
                    .unwrap_or_default(),
            });
            Ok(read.collect())
        });
        result.collect()
    }

    /// The index in [`Cluster::all`] of the node that leads a shard.
    pub(crate) fn leader(&self, shard: usize) -> Result<usize, Error> {
        wait_for("a leader", || {
            let shards = self.shards()?;
            Ok(shards
                .iter()
                .position(|node| node.get(shard).is_some_and(|state| state.leads)))
        })
    }
}

impl Drop for Cluster<'_> {
    fn drop(&mut self) {
        // Stop all nodes at once, so that the others do not start elections and repairs.
        for node in &mut self.all {
            node::signal_to_stop(&mut node.child);
        }
        for node in &mut self.all {
            node::terminate(&mut node.child);
        }
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Starts a node, and waits until it is ready.
fn launch(
    command: Command,
    directory: &Path,
    s3: &str,
    args: &[String],
) -> Result<(Child, Target), Error> {
    let mut child = node::spawn(command, directory, s3, args.iter().map(String::as_str))?;
    match node::first_line(&mut child).and_then(|line| node::parse_ready(&line)) {
        Ok(target) => Ok((child, target)),
        Err(error) => {
            node::terminate(&mut child);
            let (node, log) = (directory.display(), node::log_tail(directory));
            Err(Error::Node(format!(
                "{node}: {error}\nlast lines of its log:\n{log}"
            )))
        }
    }
}

fn no_node() -> Error {
    Error::Node("no such node".to_owned())
}

/// The node's name and zone, for reports.
pub(crate) fn label(node: &ClusterNode) -> String {
    format!("{} ({})", node.name, zone_name(node.zone))
}

/// The zone's name in commands and reports.
pub(crate) fn zone_name(zone: usize) -> String {
    format!("z{}", zone + 1)
}

/// Polls until `poll` returns a value; fails after [`TIMEOUT`].
pub(crate) fn wait_for<T>(
    what: &str,
    mut poll: impl FnMut() -> Result<Option<T>, Error>,
) -> Result<T, Error> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let result = poll();
        if let Ok(Some(found)) = result {
            return Ok(found);
        }
        if Instant::now() >= deadline {
            let why = result
                .err()
                .map_or(String::new(), |error| format!(": {error}"));
            let seconds = TIMEOUT.as_secs();
            return Err(Error::Node(format!(
                "timed out after {seconds} s: {what}{why}"
            )));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
