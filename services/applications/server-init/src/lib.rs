//! server-init: the first process of an installed server. It runs its [`containers`], talks
//! to the supervisor for them, and connects their network to what the manifest grants.
//!
//! Given: `bus`, `door`, and the listeners `clients…` of its manifest. Only this process holds them.
//! The program shares its sandbox but cannot take them: this process is not dumpable,
//! and the profile has no ptrace(2). Unlike other services it uses paths and addresses, because the
//! server has its own file system and network.
//!
//! Modules:
//! - [`network`] routes clients' TCP connections, and [`datagrams`] their UDP packets.
//! - [`routes`] has the container and the port for each of them.
//! - [`egress`] answers DNS queries, and opens the outgoing connections.
//! - [`issuer`] connects to the cluster's OpenID Connect provider, and fetches its CAs.
//! - [`clients`] chooses each client's source address.
//! - [`splice`] moves the bytes, and [`tls`] encrypts them.
//! - [`flush`] makes the data durable when a program calls sync(2).
//! - [`idle`] detects inactivity.
//! - [`control`] reads the operator's changes at run time.
//! - [`remote_requests`] carries the operator's commands between nodes.
//!
//! For a replicated server that runs on another node, this process is only a [`proxy`] to the
//! [`tunnel_server`] there.
#![deny(unsafe_code)]

mod clients;
mod control;
mod datagrams;
mod egress;
mod flush;
mod gate;
mod idle;
mod issuer;
mod network;
mod proxy;
mod remote_requests;
mod routes;
mod splice;
mod sys;
mod tls;
mod tunnel_server;
mod tunnel_socket;

pub use clients::LoopbackClients;
pub use control::{CONTROL_DIR, RIGHTS_FILE, Right, STOPPED_FILE, TRUSTED_FILE};
pub use egress::{LDAP_HOST, LDAP_PORT, Outgoing, S3_HOST, S3_PORT};
pub use network::Connectivity;
pub use remote_requests::RemoteRequests;
pub use routes::{Listener, Routes, Target};

use containers::Application;
use flush::Flusher;
use network::Network;
use protocol::server_connections::{Port, RUNS_ON};
use protocol::tunnel::Tunnel;
use proxy::Proxy;
use runtime::{Conversations, Given};
use rustix::io::{FdFlags, fcntl_setfd};
use rustix::process::{DumpableBehavior, Resource, Rlimit, set_dumpable_behavior, setrlimit};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::os::fd::AsFd;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::spawn_local;

/// A message for the log.
pub type Error = Box<dyn std::error::Error>;

/// The name prefix of listener grants.
const LISTENER_PREFIX: &str = "clients";

/// The interval between retries, and the delay before a changed control file is read.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs the program until it exits, is idle, or is stopped by the supervisor. The kernel kills all
/// its processes when this one exits.
///
/// # Errors
/// The program cannot start, or has exited.
pub fn run(mut given: Given) -> Result<(), Error> {
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    sys::reset_signals()?;
    rustix::thread::set_name(&std::ffi::CString::new(given.service())?)?;
    let (bus, door) = (given.channel("bus")?, given.channel("door")?);
    let listeners = given.descriptors_named(LISTENER_PREFIX);
    let connectivity: Connectivity = serde_json::from_str(&given.setting("connectivity")?)?;
    let (disk_mb, is_on_trial): (u64, _) = (given.parsed("disk_mb")?, given.parsed("trial")?);
    let loopback_clients = given.parsed("loopback_clients")?;
    let (idle_s, stop_timeout_s) = (given.parsed("idle_s")?, given.parsed("stop_timeout_s")?);
    if let Ok(why) = given.setting("refused_folder") {
        if is_on_trial {
            return Err(format!("--folder {why}").into());
        }
        runtime::warn!("running without its folder {why}");
    }
    let is_ipv6 = |(_, one): &(_, _)| {
        rustix::net::getsockname(one)
            .is_ok_and(|at| at.address_family() == rustix::net::AddressFamily::INET6)
    };
    let has_ipv6_clients =
        loopback_clients != LoopbackClients::All && listeners.iter().any(is_ipv6);
    let main = connectivity.routes.main.clone();
    let (container, port) = main.map_or((None, None), |main| (main.container, Some(main.port)));
    let address = port.map(|port| match has_ipv6_clients {
        // In a new network namespace, such a socket is dual-stack by default.
        true => (Ipv6Addr::UNSPECIFIED, port).into(),
        false => (Ipv4Addr::LOCALHOST, port).into(),
    });
    // The setting decides, not a file's existence, because a package could contain either file.
    let has_images: bool = given.parsed("containers")?;
    let application = match has_images {
        true => Application::read()?,
        false => Application::read_program(given.service(), address)?,
    };
    let (service, runs_on) = (given.service().to_owned(), given.setting(RUNS_ON).ok());
    let is_replicated = given.parsed("replicated")?;
    // `status` and `config` read these from the manifest.
    for name in ["kept_version", "places", "shared_network", "stopped"] {
        let _ = given.setting(name);
    }
    let _ = given.setting("generation"); // a change makes `app-spawner` restart this process
    let _ = given.setting("portless"); // tells `app-spawner` that being ready proves nothing
    let run_state = serde_json::from_str(&given.setting("run_state")?)?;
    let supervisor = given.finish()?;
    let flusher = Flusher::new(supervisor.clone(), has_images, is_replicated);
    fcntl_setfd(supervisor.as_fd(), FdFlags::CLOEXEC)?;
    // No file can grow beyond the server's disk limit.
    let (current, maximum) = (Some(disk_mb << 20), Some(disk_mb << 20));
    setrlimit(Resource::Fsize, Rlimit { current, maximum })?;
    runtime::run(bus, async |bus| {
        let outgoing = connectivity.outgoing.clone();
        let proxy = runs_on.map(|node| Rc::new(Proxy::new(bus.clone(), service, node)));
        let network = Network::new(
            bus.clone(),
            connectivity,
            loopback_clients,
            has_images.then_some(&application),
            proxy,
        );
        let gate = gate::Gate::new(network.clone());
        let clients = Conversations::of::<Port, _>(gate.clone()).and::<Tunnel, _>(gate.clone());
        if let Some(proxy) = &network.proxy {
            match containers::requests::serve(proxy.clone()) {
                Ok(requests) => drop(spawn_local(requests)),
                // Clients are served also on a full disk.
                Err(error) => runtime::warn!("cannot forward commands: {error}"),
            }
            supervisor.ready("as a proxy")?;
            gate.open();
            spawn_local(runtime::answer_door(door, clients));
            let _listeners = network.serve_listeners(listeners);
            let follow =
                |mut update: Given| update.setting(RUNS_ON).map(|node| proxy.set_node(node));
            return tokio::select! {
                stopped = runtime::supervise_with_updates(&supervisor, || true, follow) => Ok(stopped?),
                () = proxy.wait_idle(&network, idle_s) => Ok(()),
            };
        }
        let containers = has_images.then_some(&application);
        let (issuer, has_issuer) = (
            issuer::IssuerLink::new(bus.clone()),
            outgoing.issuer.is_some(),
        );
        let mut lacks_authorities = false;
        egress::start(bus, outgoing, network.rights.clone(), containers)?;
        let start = async {
            lacks_authorities = has_issuer && !issuer.store_authorities().await?;
            containers::wait_while_paused().await;
            containers::Supervisor::new(application, &run_state, is_on_trial).await
        };
        let workload = tokio::select! {
            started = start => started?,
            stopped = flusher.supervise() => return Ok(stopped?),
        };
        network.workload.get_or_init(|| workload.clone());
        if !run_state.is_stopped {
            spawn_local(control::follow_stopped(workload.clone()));
        }
        let operator = Rc::new(remote_requests::server::Server(workload.clone()));
        let conversations = clients.and(operator);
        spawn_local(runtime::answer_door(door, conversations));
        // Outlives `serve`, so that open connections last until the program has stopped.
        let tasks = &mut tokio::task::JoinSet::new();
        let listening = async || {
            tokio::select! {
                () = network.wait_until_listening() => {}
                () = workload.wait_port_stopped(container.as_deref(), port.unwrap_or_default()) => {}
            }
        };
        let updates = workload.follow_updates(&control::VERSION_MAY_HAVE_CHANGED, &listening);
        let serve = async {
            workload.wait_started(port.is_some()).await?;
            listening().await;
            supervisor.ready(
                port.map(|port| format!("on port {port}"))
                    .unwrap_or_default(),
            )?;
            if is_on_trial {
                network.rights.wait_committed().await;
                workload.end_trial();
            }
            gate.open();
            *tasks = network.serve_listeners(listeners);
            if idle_s == 0 {
                std::future::pending::<()>().await;
            }
            network
                .wait_idle(Duration::from_secs(idle_s), || workload.is_busy())
                .await;
            // New clients wait in the listen backlog, and trigger the next start.
            tasks.abort_all();
            Ok(())
        };
        let on_crash = |name: &str| drop(supervisor.crashed(name));
        let result = tokio::select! {
            result = serve => result,
            stopped = flusher.supervise() => stopped.map_err(Error::from),
            why = updates, if has_images => Err(why.into()),
            why = issuer.wait_for_late_authorities(), if lacks_authorities => Err(why),
            why = workload.run(&on_crash) => Err(why.into()),
        };
        // Stops the workload even after a failure, so that the database in another container stops
        // cleanly. The supervisor enforces a timeout only on stops that it requested.
        let stop = tokio::time::timeout(Duration::from_secs(stop_timeout_s), workload.stop());
        let mut stop = std::pin::pin!(stop);
        loop {
            tokio::select! {
                _ = &mut stop => return result,
                // Programs also call sync(2) while they stop.
                stopped = flusher.supervise() => stopped?,
            }
        }
    })
}
