//! The platform's commands: their definitions, and the function that runs each.

use crate::console::{Console, Entrance};
use crate::report::{Answer, done};
use crate::{
    bans, can, cluster, config, encryption, install, logs, metrics, node, reconnect, schedule,
    status, trace,
};
use clap::{Args, Subcommand};
use command_syntax::{admin, admin_unaudited, inspect};
use protocol::inspect::{OperatorCommand, Power};
use serde_json::json;

/// A command of the platform.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Show the state of this node and of its services.
    #[command(add = inspect("status"))]
    Status,
    /// List the nodes of the cluster: zone, state, address, capacity, version, services.
    #[command(add = inspect("node list"))]
    Members,
    /// Create a token that lets one node join the cluster.
    ///
    /// See docs/operations/cluster.md.
    #[command(add = admin("node invite --for 2h"))]
    Invite(crate::invitation::InviteOptions),
    /// Drain or remove a node.
    #[command(subcommand)]
    Node(cluster::NodeCommand),
    /// Recover from a fault of the whole cluster.
    #[command(subcommand)]
    Cluster(reconnect::ClusterCommand),
    /// List the processes: state, restarts, denied system calls, reason for the last exit.
    #[command(add = inspect("service list"))]
    Services {
        /// Report only what the supervisors know. Process ids are those of the node's namespace.
        #[arg(long, hide = true)]
        states: bool,
    },
    /// Show what each process was granted, and what it holds.
    #[command(add = inspect("caps\ncaps --can web metadata:keys"))]
    Caps(can::CapsOptions),
    /// List open descriptors, with up to 64 listeners for each process.
    #[command(add = inspect("service fds metadata"))]
    Fds {
        /// Show only this service's descriptors.
        service: Option<String>,
    },
    /// Show the last log lines of all processes, or of one.
    #[command(add = inspect("logs metadata --lines 20"))]
    Logs(logs::Options),
    /// Show memory, CPU time and descriptors of each process.
    #[command(add = inspect("metrics"))]
    Metrics,
    /// Count the calls, descriptors and denied system calls of a service for some seconds.
    #[command(add = inspect("service trace s3-frontend --seconds 10"))]
    Trace(trace::Options),
    /// Manage the IP addresses that an appliance blocks.
    #[command(subcommand)]
    Ban(bans::Command),
    /// Add a line to the audit log.
    ///
    /// `backup restore`, `service run` and `service stop` each add a note when they start.
    #[command(add = admin("node note replaced the disk"))]
    Note {
        /// The line.
        #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
        text: Vec<String>,
    },
    /// Restart a service, this node, or all nodes.
    #[command(add = admin("restart s3-frontend\nrestart --rolling"))]
    Restart(RestartTarget),
    /// Apply the stored configuration of your applications and services to the running node.
    ///
    /// `app install` and the other commands that change them do this themselves, and add the
    /// change to the audit log. Run it to roll back an update that was interrupted, or to retry a
    /// listener whose address was in use.
    #[command(add = admin_unaudited("service reload"))]
    Reload,
    /// Show and change the settings of this node, or of the cluster.
    ///
    /// See docs/operations/configuration.md.
    #[command(subcommand)]
    Config(config::Command),
    /// Start the installed program; in a cluster, on all nodes one at a time.
    ///
    /// See docs/operations/upgrade.md.
    #[command(add = admin("cluster upgrade"))]
    Upgrade,
    /// Over ssh, on an appliance: install a new system from standard input.
    ///
    /// See docs/operations/upgrade.md#appliance.
    #[command(add = admin("node install < BOOTX64.EFI"))]
    Install {
        #[command(subcommand)]
        step: Option<install::Step>,
    },
    /// Manage installed applications and services over ssh, or in the web console.
    #[command(subcommand)]
    Server(install::ServerCommand),
    /// Over ssh, on an appliance: unlock the disk with the recovery key from standard input.
    ///
    /// See docs/operations/disk-encryption.md.
    #[command(add = admin("disk unlock < recovery-key.txt"))]
    Unlock,
    /// Manage the recovery key of an appliance's encrypted disk.
    #[command(subcommand)]
    RecoveryKey(encryption::RecoveryKeyCommand),
    /// Stop all processes in order, and reboot an appliance.
    #[command(add = admin("node reboot"))]
    Reboot,
    /// Stop all processes in order, and power off an appliance.
    ///
    /// On a host that is not an appliance, only the node stops.
    #[command(add = admin("node poweroff"))]
    Poweroff,
}

#[derive(Args)]
#[group(required = true, multiple = false)]
pub(crate) struct RestartTarget {
    /// Restart this service.
    service: Option<String>,
    /// Stop all processes of this node in order, and start them again. Clients wait.
    #[arg(long)]
    node: bool,
    /// Restart all nodes, zone by zone, without downtime. `status` shows the progress.
    #[arg(long)]
    rolling: bool,
    /// Start or restart the init of an application, even if that is stopped or runs elsewhere.
    #[arg(long, hide = true)]
    process: Option<String>,
}

impl Command {
    /// `sent`: the words as they were typed, and the content of the file that came with them.
    pub(crate) async fn run(
        self,
        console: &Console,
        entrance: Entrance,
        sent: &OperatorCommand,
    ) -> Answer {
        let input = sent.input.as_deref();
        match self {
            Self::Status => Ok(status::of_node(console).await?.report()),
            Self::Members => cluster::members(console).await,
            Self::Invite(options) => crate::invitation::invite(console, options).await,
            Self::Node(command) => command.run(console).await,
            Self::Cluster(command) => command.run(console).await,
            Self::Services { states: false } => node::services(console).await,
            Self::Services { states: true } => node::states(console).await,
            Self::Caps(options) => match options.question() {
                Some((from, to)) => can::reach(&console.grants().policy, from, to),
                None => node::caps(console).await,
            },
            Self::Fds { service } => node::descriptors(console, service.as_deref()).await,
            Self::Logs(options) => logs::logs(console, options).await,
            Self::Metrics => metrics::metrics(console).await,
            Self::Trace(options) => trace::trace(console, options).await,
            Self::Ban(command) => command.run(console).await,
            // The audit log has recorded the command with its text.
            Self::Note { .. } => done("Added the note to the audit log.", json!({"noted": true})),
            Self::Restart(RestartTarget {
                process: Some(name),
                ..
            }) => node::restart_process(console, &name).await,
            Self::Restart(target) => match target.service {
                Some(service) => node::restart(console, &service).await,
                None if target.node => node::restart_node(console).await,
                None => schedule::restart(console).await,
            },
            Self::Reload => node::reload(console).await,
            Self::Config(command) => command.run(console, entrance, input).await,
            Self::Upgrade => schedule::upgrade(console).await,
            Self::Install { step } => install::install(console, step, input).await,
            Self::Server(command) => {
                // Browsers, and scripts for release 0.3, poll `server result`.
                let is_released = sent.words.first().is_some_and(|word| word == "server");
                let waits = entrance == Entrance::Terminal && !is_released;
                command.run(console, input, waits).await
            }
            Self::Unlock => encryption::unlock(console, input).await,
            Self::RecoveryKey(command) => command.run(console, input).await,
            Self::Reboot => node::power(console, Power::Reboot).await,
            Self::Poweroff => node::power(console, Power::Off).await,
        }
    }
}
