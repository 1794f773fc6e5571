//! `trousseau up --nodes N --zones Z`: a whole cluster on one host. Each node has its own process
//! tree, as on N machines.
//!
//! At the first start, node 1 creates the cluster and invites the others, and the layout
//! distributes the copies over the zones. At later starts, each node continues with its own data.
//! When a node exits, the launcher reports it and does not restart it; the others continue.

use crate::control::with_data;
use crate::output::{Error, print};
use crate::running_node::{field, query};
use crate::up::{self, Options};
use crate::{listeners, sys};
use nix::sys::signal::{Signal, kill};
use nix::sys::signalfd::SignalFd;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use node_config::{Cluster, Console, Copies, Invitation, Name, NodeConfig, PeerAddress, S3, Web};
use protocol::text::count;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::{Value, json};
use std::fs::File;
use std::io::Read;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The maximum number of nodes on one host.
pub(crate) const NODES_MAX: u16 = 9;
/// The offset between a node's S3 port and its mesh port.
pub(crate) const MESH_PORT_OFFSET: u16 = 100;
/// A node has failed to start if it is not ready within this time.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// A command can fail until all nodes of a new cluster know each other. It is retried for this
/// long.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval at which the launcher checks for nodes that have exited.
const POLL_INTERVAL: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};

/// The size of the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) nodes: u16,
    pub(crate) zones: u16,
}

/// A started node.
struct Node {
    name: String,
    data: PathBuf,
    zone: String,
    s3: SocketAddr,
    web: Option<SocketAddr>,
    launcher: Pid,
    /// The pipe to which the node writes its ready line.
    stdout: OwnedFd,
    exited: bool,
}

/// Runs the nodes until SIGTERM or SIGINT, or until the last has exited.
pub(crate) fn up(options: &Options, size: Size) -> Result<ExitCode, String> {
    let signals = up::catch_signals()?;
    let mut nodes = Vec::new();
    let is_new = !options.data.join("n1/node").exists();
    let started = start_all(options, size, is_new, &mut nodes);
    let announced = started.map(|ready| announce(options, &nodes, &ready, is_new));
    let result = announced.and_then(|()| supervise(&signals, &mut nodes));
    stop(&mut nodes);
    result.map(|()| ExitCode::SUCCESS)
}

/// Starts all nodes and waits until each is ready. Returns the ready line of the first one.
fn start_all(
    options: &Options,
    size: Size,
    is_new: bool,
    nodes: &mut Vec<Node>,
) -> Result<Value, String> {
    let options_for = |number| node_options(options, size, number);
    if !is_new {
        // Start all nodes before waiting: none becomes ready until a majority is running.
        for number in 1..=size.nodes {
            nodes.push(start(options_for(number)?)?);
        }
        let ready = nodes
            .iter()
            .map(wait_until_ready)
            .collect::<Result<Vec<Value>, String>>()?;
        return ready.into_iter().next().ok_or_else(|| "no nodes".into());
    }
    nodes.push(start(options_for(1)?)?);
    let first = nodes
        .first()
        .map_or_else(|| Err("no nodes".into()), wait_until_ready)?;
    for number in 2..=size.nodes {
        let invitation = call(options, &["invite"])?;
        let token = Invitation::try_from(field(&invitation, "token").to_owned());
        let mut joining = options_for(number)?;
        joining.node.cluster.join = Some(token.map_err(|why| format!("the invitation: {why}"))?);
        let node = start(joining)?;
        let ready = wait_until_ready(&node);
        nodes.push(node);
        ready?;
    }
    if size.nodes > 1 {
        apply_layout(options, nodes, size)?;
    }
    Ok(first)
}

/// Applies a layout with all nodes. The number of copies is the configured one, or else one per
/// zone, up to three. Three or more nodes in a single zone get three copies.
fn apply_layout(options: &Options, nodes: &[Node], size: Size) -> Result<(), String> {
    for node in nodes {
        let args = ["layout", "assign", &node.name, "--zone", &node.zone];
        call(options, &args)?;
    }
    let default_copies = match size.zones.min(size.nodes) {
        1 if size.nodes >= 3 => 3,
        zones => zones.min(3),
    };
    let copies = options.node.cluster.copies;
    let copies = copies.map_or(default_copies, |Copies(count)| u16::from(count));
    call(options, &["layout", "copies", &copies.to_string()])?;
    call(options, &["layout", "apply"])?;
    // Until this is done, the first node holds every block and is every shard's only voter.
    let until = Instant::now() + COMMAND_TIMEOUT;
    while call(options, &["status"])?.pointer("/cluster/done") != Some(&true.into()) {
        if Instant::now() >= until {
            return Err("timed out waiting for the layout to be applied".into());
        }
        std::thread::sleep(Duration::from_millis(500));
    }
    Ok(())
}

/// The options for node `number` (1-based).
fn node_options(options: &Options, size: Size, number: u16) -> Result<Options, String> {
    let own = &options.node;
    let first = own.s3.listen.ok_or("S3 has no address")?;
    let port = |base: u16| {
        let port = base.checked_add(number - 1);
        port.ok_or_else(|| format!("{first}: the port is too high for {} nodes", size.nodes))
    };
    let mesh = first.port().checked_add(MESH_PORT_OFFSET);
    let mesh = port(mesh.ok_or("--s3: the port is too high to derive the mesh ports from it")?)?;
    let web = match own.web.listen {
        Some(first) => Some(SocketAddr::new(first.ip(), port(first.port())?)),
        None => None,
    };
    let zone = (number - 1) % size.zones + 1;
    Ok(Options {
        config: options.config.clone(),
        layers: up::Layers::default(),
        data: options.data.join(format!("n{number}")),
        json: true,
        services: options.services.clone(),
        can_restart: false,
        node: NodeConfig {
            name: Some(Name::try_from(format!("n{number}"))?),
            zone: Some(Name::try_from(format!("z{zone}"))?),
            s3: S3 {
                listen: Some(SocketAddr::new(first.ip(), port(first.port())?)),
                ..own.s3.clone()
            },
            web: Web {
                listen: web,
                ..own.web.clone()
            },
            console: match number {
                1 => own.console.clone(),
                _ => Console::at(None),
            },
            cluster: Cluster {
                mesh: Some(PeerAddress(SocketAddr::from(([127, 0, 0, 1], mesh)))),
                copies: own.cluster.copies.filter(|_| number == 1),
                ..own.cluster.clone()
            },
            ..own.clone()
        },
    })
}

fn name(name: &Option<Name>) -> String {
    let name = name.as_ref().map(Name::as_str);
    name.unwrap_or_default().to_owned()
}

/// Starts a node in its own process, like another `trousseau up`.
fn start(options: Options) -> Result<Node, String> {
    let s3 = options.node.s3.listen.ok_or("S3 has no address")?;
    let context = |errno: rustix::io::Errno| format!("pipe: {errno}");
    let (stdout, theirs) =
        rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC).map_err(context)?;
    match sys::fork_process().map_err(|errno| format!("fork: {errno}"))? {
        Some(launcher) => Ok(Node {
            name: name(&options.node.name),
            data: options.data.clone(),
            zone: name(&options.node.zone),
            s3,
            web: options.node.web.listen,
            launcher,
            stdout,
            exited: false,
        }),
        None => {
            // The node stops when the launcher of the cluster exits.
            let terminate = Some(rustix::process::Signal::TERM);
            let _ = rustix::process::set_parent_process_death_signal(terminate);
            let _ = rustix::stdio::dup2_stdout(&theirs);
            drop((stdout, theirs));
            let status = up::up(options).unwrap_or_else(|why| Error::Failed(why).show());
            std::process::exit(i32::from(status != ExitCode::SUCCESS));
        }
    }
}

fn wait_until_ready(node: &Node) -> Result<Value, String> {
    let until = Instant::now() + READY_TIMEOUT;
    let mut line = Vec::new();
    let context = |why: &str| {
        format!(
            "node {} did not become ready: {why}; see the log above",
            node.name
        )
    };
    let mut stdout = File::from(node.stdout.try_clone().map_err(|error| error.to_string())?);
    while line.last() != Some(&b'\n') {
        let mut set = [PollFd::new(&node.stdout, PollFlags::IN)];
        match poll(&mut set, Some(&POLL_INTERVAL)) {
            Ok(0) if Instant::now() < until => continue,
            Ok(0) => return Err(context("timed out")),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(errno) => return Err(context(&errno.to_string())),
        }
        let mut byte = [0];
        match stdout.read(&mut byte) {
            Ok(0) => return Err(context("it exited")),
            Ok(_) => line.extend(byte),
            Err(error) => return Err(context(&error.to_string())),
        }
    }
    serde_json::from_slice(&line).map_err(|error| context(&error.to_string()))
}

/// Sends a command to node 1, and retries it until it succeeds.
fn call(options: &Options, args: &[&str]) -> Result<Value, String> {
    let until = Instant::now() + COMMAND_TIMEOUT;
    loop {
        match query(&options.data.join("n1"), args) {
            Err(_) if Instant::now() < until => std::thread::sleep(Duration::from_millis(500)),
            result => return result.map_err(|why| format!("{}: {why}", args.join(" "))),
        }
    }
}

/// Reports that the cluster is ready. The text includes the secret key at the first start only.
fn announce(options: &Options, nodes: &[Node], first: &Value, is_new: bool) {
    if options.json {
        let fields = |node: &Node| {
            let (s3, pid) = (format!("http://{}", node.s3), node.launcher.as_raw());
            let mut fields = json!({"name": node.name, "zone": node.zone, "s3": s3, "pid": pid});
            if let (Some(web), Some(fields)) = (node.web, fields.as_object_mut()) {
                fields.insert("web".into(), format!("http://{web}").into());
            }
            fields
        };
        let mut line = first.as_object().cloned().unwrap_or_default();
        line.insert("nodes".into(), nodes.iter().map(fields).collect());
        let _ = print(&format!("{}\n", Value::Object(line)));
        return;
    }
    let (data, count) = (options.data.display(), count(nodes.len(), "node"));
    let mut text = format!("Trousseau is running {count}, with data in {data}.\n\n");
    let url = |address| format!("http://{}", listeners::local(address));
    for node in nodes {
        let web = node.web.map(|web| format!("  web sites {}", url(web)));
        let (s3, web) = (url(node.s3), web.unwrap_or_default());
        text += &format!("  {}  {}  {s3}{web}\n", node.name, node.zone);
    }
    if !field(first, "console").is_empty() {
        text += &format!("  console of n1  {}\n", field(first, "console"));
    }
    let secret = match is_new {
        true => field(first, "secret_key"),
        false => "see `trousseau key first`",
    };
    text += &format!(
        "\n  access key  {}\n  secret key  {secret}\n\nCheck the cluster with `trousseau status`. Press Ctrl-C to stop all nodes.\n",
        field(first, "access_key"),
    );
    let _ = print(&with_data(&text, &options.data.join("n1")));
}

/// Waits for a signal to stop, or for the last node to exit.
fn supervise(signals: &SignalFd, nodes: &mut [Node]) -> Result<(), String> {
    loop {
        let mut set = [PollFd::new(signals, PollFlags::IN)];
        match poll(&mut set, Some(&POLL_INTERVAL)) {
            Ok(0) | Err(rustix::io::Errno::INTR) => {}
            Ok(_) => return Ok(()),
            Err(errno) => return Err(format!("poll: {errno}")),
        }
        for node in nodes.iter_mut().filter(|node| !node.exited) {
            if has_exited(node.launcher, WaitPidFlag::WNOHANG) {
                node.exited = true;
                eprintln!(
                    "trousseau: node {} exited; the others keep running. To restart it, add this command's other options to:\n  trousseau up --data {} --s3 {}",
                    node.name,
                    node.data.display(),
                    node.s3,
                );
            }
        }
        if nodes.iter().all(|node| node.exited) {
            return Err("all nodes have exited".into());
        }
    }
}

/// Stops all nodes at the same time, so that the others do not start elections and repairs for a
/// stopped one.
fn stop(nodes: &mut [Node]) {
    for node in nodes.iter().filter(|node| !node.exited) {
        let _ = kill(node.launcher, Signal::SIGTERM);
    }
    for node in nodes.iter_mut().filter(|node| !node.exited) {
        node.exited = has_exited(node.launcher, WaitPidFlag::empty());
    }
}

fn has_exited(process: Pid, how: WaitPidFlag) -> bool {
    !matches!(waitpid(process, Some(how)), Ok(WaitStatus::StillAlive))
}
