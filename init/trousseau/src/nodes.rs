//! `trousseau up --nodes N --zones Z`: a whole cluster on one host. Each node has its own process
//! tree, as on N machines.
//!
//! At the first start, node 1 creates the cluster and invites the others, and the layout
//! distributes the copies over the zones. At later starts, each node continues with its own data.
//! When a node exits, the launcher reports it and does not restart it; the others continue.

use crate::output::print;
use crate::up::{self, Options};
use crate::{control, sys};
use nix::sys::signal::{Signal, kill};
use nix::sys::signalfd::SignalFd;
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;
use node_config::{Cluster, Console, Copies, Invitation, Name, NodeConfig, Reachable, S3, Web};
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
pub(crate) const MESH_FROM_S3: u16 = 100;
/// A node has failed to start if it is not ready within this time.
const READY_WITHIN: Duration = Duration::from_secs(120);
/// A command can fail until all nodes of a new cluster know each other. It is retried for this
/// long.
const VERB_WITHIN: Duration = Duration::from_secs(60);
/// The interval at which the launcher checks for nodes that have exited.
const POLL_EVERY: Timespec = Timespec {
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
    s3: Option<SocketAddr>,
    web: Option<SocketAddr>,
    launcher: Pid,
    /// The node writes its ready line to it.
    stdout: OwnedFd,
    ended: bool,
}

/// Runs the nodes until SIGTERM or SIGINT, or until the last has exited.
pub(crate) fn up(options: &Options, size: Size) -> ExitCode {
    match run(options, size) {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("trousseau: {why}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options, size: Size) -> Result<(), String> {
    let signals = up::catch_signals().map_err(|errno| format!("signalfd: {errno}"))?;
    let mut nodes = Vec::new();
    let is_new = !options.data.join("n1/node").exists();
    let started = start_all(options, size, is_new, &mut nodes);
    let announced = started.and_then(|ready| announce(options, &nodes, &ready, is_new));
    let result = match announced {
        Ok(()) => supervise(&signals, &mut nodes),
        Err(why) => Err(why),
    };
    stop(&mut nodes);
    result
}

/// Starts all nodes and waits until each is ready. Returns the ready line of the first one.
fn start_all(
    options: &Options,
    size: Size,
    is_new: bool,
    nodes: &mut Vec<Node>,
) -> Result<Value, String> {
    let of = |number| node_options(options, size, number);
    if !is_new {
        // They are members already, and none is ready before a majority runs.
        for number in 1..=size.nodes {
            nodes.push(start(of(number)?)?);
        }
        let ready = nodes
            .iter()
            .map(wait_until_ready)
            .collect::<Result<Vec<Value>, String>>()?;
        return ready.into_iter().next().ok_or_else(|| "no nodes".into());
    }
    nodes.push(start(of(1)?)?);
    let first = nodes
        .first()
        .map_or_else(|| Err("no nodes".into()), wait_until_ready)?;
    for number in 2..=size.nodes {
        let invitation = call(options, &["invite"])?;
        let token = invitation
            .get("token")
            .and_then(Value::as_str)
            .unwrap_or_default();
        let token = Invitation::try_from(token.to_owned());
        let mut joining = of(number)?;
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

/// Distributes the copies over all nodes: the configured number, or one for each zone and at most
/// three.
fn apply_layout(options: &Options, nodes: &[Node], size: Size) -> Result<(), String> {
    for node in nodes {
        call(
            options,
            &["layout", "assign", &node.name, "--zone", &node.zone],
        )?;
    }
    let usual = match size.zones.min(size.nodes) {
        1 if size.nodes >= 3 => 3,
        zones => zones.min(3),
    };
    let copies = options.node.cluster.copies;
    let copies = copies.map_or(usual, |Copies(count)| u16::from(count));
    call(options, &["layout", "copies", &copies.to_string()])?;
    call(options, &["layout", "apply"])?;
    // Until this is done, the first node has a copy of each block and the only voter of each shard.
    let until = Instant::now() + VERB_WITHIN;
    while !is_done(&call(options, &["status"])?) {
        if Instant::now() >= until {
            return Err("the distribution of blocks and shards took too long".into());
        }
        std::thread::sleep(Duration::from_millis(500));
    }
    Ok(())
}

/// Whether `status` reports that the cluster has applied its layout.
fn is_done(status: &Value) -> bool {
    let done = status
        .get("cluster")
        .and_then(|cluster| cluster.get("done"));
    done.and_then(Value::as_bool).unwrap_or(false)
}

/// The options of node `number`, from 1.
fn node_options(options: &Options, size: Size, number: u16) -> Result<Options, String> {
    let own = &options.node;
    let first = own.s3.listen.ok_or("S3 has no address")?;
    let port = |base: u16| {
        let port = base.checked_add(number - 1);
        port.ok_or_else(|| format!("{first}: no {} ports follow it", size.nodes))
    };
    let mesh = first.port().checked_add(MESH_FROM_S3);
    let mesh =
        port(mesh.ok_or("--s3: choose a lower port, because the ports of the nodes follow it")?)?;
    let web = match own.web.listen {
        Some(first) => Some(SocketAddr::new(first.ip(), port(first.port())?)),
        None => None,
    };
    let zone = (number - 1) % size.zones + 1;
    Ok(Options {
        config: options.config.clone(),
        data: options.data.join(format!("n{number}")),
        json: true,
        services: options.services.clone(),
        is_own_command: false,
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
                mesh: Some(Reachable(SocketAddr::from(([127, 0, 0, 1], mesh)))),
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

fn url(address: Option<SocketAddr>) -> String {
    let address = address.map(|address| address.to_string());
    format!("http://{}", address.unwrap_or_default())
}

/// Starts a node in its own process, like another `trousseau up`.
fn start(options: Options) -> Result<Node, String> {
    let fails = |errno: rustix::io::Errno| format!("pipe: {errno}");
    let (stdout, theirs) =
        rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC).map_err(fails)?;
    match sys::fork_process().map_err(|errno| format!("fork: {errno}"))? {
        Some(launcher) => Ok(Node {
            name: name(&options.node.name),
            data: options.data.clone(),
            zone: name(&options.node.zone),
            s3: options.node.s3.listen,
            web: options.node.web.listen,
            launcher,
            stdout,
            ended: false,
        }),
        None => {
            // The node stops when the launcher of the cluster exits.
            let terminate = Some(rustix::process::Signal::TERM);
            let _ = rustix::process::set_parent_process_death_signal(terminate);
            let _ = rustix::stdio::dup2_stdout(&theirs);
            drop((stdout, theirs));
            std::process::exit(match up::up(options) {
                code if code == ExitCode::SUCCESS => 0,
                _ => 1,
            });
        }
    }
}

fn wait_until_ready(node: &Node) -> Result<Value, String> {
    let until = Instant::now() + READY_WITHIN;
    let mut line = Vec::new();
    let fails = |why: &str| format!("node {} was not ready: {why}; see the log above", node.name);
    let mut stdout = File::from(node.stdout.try_clone().map_err(|error| error.to_string())?);
    while line.last() != Some(&b'\n') {
        let mut set = [PollFd::new(&node.stdout, PollFlags::IN)];
        match poll(&mut set, Some(&POLL_EVERY)) {
            Ok(0) if Instant::now() < until => continue,
            Ok(0) => return Err(fails("it took too long")),
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(errno) => return Err(fails(&errno.to_string())),
        }
        let mut byte = [0];
        match stdout.read(&mut byte) {
            Ok(0) => return Err(fails("it has ended")),
            Ok(_) => line.extend(byte),
            Err(error) => return Err(fails(&error.to_string())),
        }
    }
    serde_json::from_slice(&line).map_err(|error| fails(&error.to_string()))
}

/// Sends a command to node 1, and retries it until it succeeds.
fn call(options: &Options, verb: &[&str]) -> Result<Value, String> {
    let until = Instant::now() + VERB_WITHIN;
    let data = options.data.join("n1");
    let verb: Vec<String> = verb.iter().map(|word| (*word).to_owned()).collect();
    loop {
        let why = match control::call(&data, &verb, true, None) {
            Ok((0, text)) => {
                let document = serde_json::from_str(&text);
                return document.map_err(|error| format!("{}: {error}", verb.join(" ")));
            }
            Ok((_, text)) => text,
            Err(why) => why,
        };
        if Instant::now() >= until {
            return Err(format!("{}: {}", verb.join(" "), why.trim_end()));
        }
        std::thread::sleep(Duration::from_millis(500));
    }
}

/// Reports that the cluster is ready. The text includes the secret key at the first start only.
fn announce(options: &Options, nodes: &[Node], first: &Value, is_new: bool) -> Result<(), String> {
    let all: Vec<Value> = nodes
        .iter()
        .map(|node| {
            let s3 = url(node.s3);
            let mut facts = json!({"name": node.name, "zone": node.zone, "s3": s3, "pid": node.launcher.as_raw()});
            if let (Some(_), Some(facts)) = (node.web, facts.as_object_mut()) {
                facts.insert("web".into(), url(node.web).into());
            }
            facts
        })
        .collect();
    if options.json {
        let mut line = first.clone();
        if let Some(line) = line.as_object_mut() {
            line.insert("nodes".into(), all.into());
        }
        print(&format!("{line}\n"));
        return Ok(());
    }
    let field = |name: &str| first.get(name).and_then(Value::as_str).unwrap_or_default();
    let mut text = format!(
        "Trousseau runs {} nodes, data in {}.\n\n",
        nodes.len(),
        options.data.display()
    );
    for node in nodes {
        text.push_str(&format!("  {}  {}  {}", node.name, node.zone, url(node.s3)));
        if node.web.is_some() {
            text.push_str(&format!("  web sites {}", url(node.web)));
        }
        text.push('\n');
    }
    if !field("console").is_empty() {
        text.push_str(&format!("  console of n1  {}\n", field("console")));
    }
    let data = options.data.join("n1");
    let data = data.display();
    let secret = match is_new {
        true => field("secret_key").to_owned(),
        false => format!("`trousseau --data {data} first-key` shows it"),
    };
    text.push_str(&format!(
        "\n  access key  {}\n  secret key  {secret}\n\n`trousseau --data {data} members` and `layout` show their state; Ctrl-C stops all nodes.\n",
        field("access_key"),
    ));
    print(&text);
    Ok(())
}

/// Waits for a signal to stop, or for the last node to exit.
fn supervise(signals: &SignalFd, nodes: &mut [Node]) -> Result<(), String> {
    loop {
        let mut set = [PollFd::new(signals, PollFlags::IN)];
        match poll(&mut set, Some(&POLL_EVERY)) {
            Ok(0) | Err(rustix::io::Errno::INTR) => {}
            Ok(_) => return Ok(()),
            Err(errno) => return Err(format!("poll: {errno}")),
        }
        for node in nodes.iter_mut().filter(|node| !node.ended) {
            if has_ended(node.launcher, WaitPidFlag::WNOHANG) {
                node.ended = true;
                eprintln!(
                    "trousseau: node {} has ended; the others continue. Start it again, with the other options of this command, by:\n  trousseau up --data {} --s3 {}",
                    node.name,
                    node.data.display(),
                    node.s3
                        .map(|address| address.to_string())
                        .unwrap_or_default(),
                );
            }
        }
        if nodes.iter().all(|node| node.ended) {
            return Err("all nodes have ended".into());
        }
    }
}

/// Stops all nodes at the same time, so that the others do not start elections and repairs for a
/// stopped one.
fn stop(nodes: &mut [Node]) {
    for node in nodes.iter().filter(|node| !node.ended) {
        let _ = kill(node.launcher, Signal::SIGTERM);
    }
    for node in nodes.iter_mut().filter(|node| !node.ended) {
        node.ended = has_ended(node.launcher, WaitPidFlag::empty());
    }
}

fn has_ended(process: Pid, how: WaitPidFlag) -> bool {
    !matches!(waitpid(process, Some(how)), Ok(WaitStatus::StillAlive))
}
