//! The store's commands: their definitions, and the function that runs each.

use crate::buckets::functions::FunctionCommand;
use crate::scheduled_backups::BackupCommand;
use crate::{
    access_keys, applications, buckets, certificates, clock, disk, disks, domains, explain,
    history, kms, layout, leaving, maintenance, publish, reach, recovery, requests, snapshots,
    status, users,
};
use clap::{FromArgMatches, Subcommand};
use command_syntax::{Audience, admin, admin_unaudited, inspect};
use console::cluster::NodeCommand;
use console::report::{Answer, CommandError, Report};
use console::{Application, Caller, Console};
use protocol::inspect::OperatorCommand;
use protocol::monitor::ReportCall;

/// The store as the application of the `console` service.
///
/// With a `const`, each crate that uses it would compile its own copy of all commands.
pub static APPLICATION: Application = Application {
    extend: command_syntax::extend::<Command>,
    run: |console, caller, matches, call| {
        let command = Command::from_arg_matches(matches);
        Box::pin(async move {
            if let Err(error) = crate::site_owners::console_url::check(console, matches).await {
                return Some(Err(error));
            }
            command.ok()?.run(console, caller, call).await
        })
    },
};

/// A command of the store, or one of the platform that the store extends.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Show what is offline, whether the data is safe, and each risk with its remedy.
    ///
    /// It also lists the features that this host lacks.
    #[command(add = inspect("status"))]
    Status,
    /// Show what the loss of each zone would do to data, sites and applications.
    ///
    /// It also reports a missing backup and public buckets. With --json, it has the web console's
    /// map.
    #[command(add = inspect("cluster overview"))]
    Overview,
    /// Show and test the alerts.
    ///
    /// See docs/operations/monitoring.md#alerts.
    #[command(subcommand)]
    Alerts(crate::alerts::Command),
    /// Show the last log lines, the last requests of clients, or the audit log.
    ///
    /// See docs/operations/monitoring.md#logs.
    #[command(add = inspect("logs metadata --lines 20\nlogs --requests --bucket photos --follow"))]
    Logs(requests::LogsOptions),
    /// Show memory, CPU time, descriptors and disk usage.
    ///
    /// See docs/operations/monitoring.md.
    #[command(add = inspect("metrics --history day"))]
    Metrics {
        /// Print all metrics in the format of Prometheus.
        #[arg(long, conflicts_with = "history")]
        prometheus: bool,
        /// Show requests, errors, latency, traffic and disk usage over the last hour, day or month.
        #[arg(long, value_name = "PERIOD", value_parser = history::PERIODS.map(|(name, _)| name))]
        history: Option<String>,
    },
    /// Manage access keys and their rights.
    #[command(subcommand)]
    Key(access_keys::Command),
    /// Show the root key that was created at the first start, with its secret.
    #[command(add = admin_unaudited("key first"))]
    FirstKey,
    /// Manage users, with their quotas, sessions and keys.
    ///
    /// See docs/operations/users.md.
    #[command(subcommand)]
    User(users::Command),
    /// Manage groups of users.
    #[command(subcommand)]
    Group(users::groups::Command),
    /// Manage buckets.
    #[command(subcommand)]
    Bucket(buckets::Command),
    /// Show who can read an object, and by which rule.
    ///
    /// `sometimes` means that it depends on the request. `everybody` includes the users and keys
    /// that are not listed.
    #[command(add = admin_unaudited("bucket explain photos/2027/cat.jpg").or(Audience::BucketOwners))]
    Explain {
        /// The object.
        #[arg(value_name = "BUCKET/OBJECT", value_parser = explain::object_path)]
        path: (String, String),
    },
    /// Manage the snapshots of a bucket.
    #[command(subcommand)]
    Snapshot(snapshots::Command),
    /// Control the scheduled backups.
    #[command(subcommand)]
    Backup(BackupCommand),
    /// List the scheduled backups, and restore a bucket from one.
    #[command(subcommand)]
    Backups(crate::scheduled_backups::target::Command),
    /// Manage the KMS keys for encryption at rest.
    #[command(subcommand)]
    Kms(kms::Command),
    /// Make a bucket a web site with a public https address.
    ///
    /// Everybody may then read all its files. The bucket changes only after its address has passed
    /// the tests. See docs/operations/https.md.
    #[command(add = admin("site publish blog"))]
    Publish {
        /// The bucket. It is created if it does not exist.
        bucket: String,
        /// Do not ask for confirmation on a terminal.
        #[arg(long)]
        yes: bool,
        /// Only show how many files would become public.
        #[arg(long)]
        dry_run: bool,
    },
    /// Make a bucket private: its web site, its previews, and its objects over S3.
    ///
    /// The exit status is 1 if something is still open to visitors. See
    /// docs/operations/https.md#unpublish.
    #[command(add = admin("site unpublish blog"))]
    Unpublish {
        /// The bucket.
        bucket: String,
    },
    /// Ask members in other zones to test the public addresses now.
    ///
    /// See docs/operations/https.md#tests-from-outside.
    #[command(add = inspect("site reach blog.example.org"))]
    Reach {
        /// Test this host name instead of those of this node.
        host: Option<String>,
    },
    /// Serve web sites under their owners' domains.
    ///
    /// See docs/operations/users.md#domains.
    #[command(subcommand)]
    Domain(domains::Command),
    /// Manage TLS certificates.
    #[command(subcommand)]
    Certificate(certificates::Command),
    /// Allow or deny the functions of a bucket.
    #[command(subcommand)]
    Function(FunctionCommand),
    /// Manage the disks of this node.
    ///
    /// See docs/operations/disks.md.
    #[command(subcommand)]
    Disk(disks::Command),
    /// Show or change which nodes store blocks.
    ///
    /// Changes are staged first, and then applied together. See docs/operations/cluster.md.
    #[command(add = inspect("layout"))]
    Layout {
        #[command(subcommand)]
        command: Option<layout::Command>,
    },
    /// Move a replicated application to another node.
    ///
    /// The command returns when the application serves there. See docs/operations/applications.md#failover.
    #[command(add = admin("app move db attic"))]
    Move {
        /// The application.
        application: String,
        /// The destination node.
        node: String,
        /// Return as soon as the application is assigned to the node.
        #[arg(long)]
        no_wait: bool,
    },
    /// Let applications that are installed on another node run on this one.
    ///
    /// `layout assign` does this, too. See docs/operations/cluster.md#trust.
    #[command(add = admin("node trust attic"))]
    Trust {
        /// The other node.
        node: String,
    },
    /// Drain or remove a node.
    #[command(subcommand)]
    Node(NodeCommand),
    /// Recover from a fault of the whole cluster.
    #[command(subcommand)]
    Cluster(recovery::Command),
    /// Show the Raft state of the metadata shards: leader, term, voters.
    #[command(add = inspect("cluster shards"))]
    Shards,
    /// Run garbage collection now, which removes unreferenced blocks.
    #[command(add = admin("cluster sweep"))]
    Sweep {
        /// Check only the blocks that are new since the last such check; the node does so once an hour.
        #[arg(long)]
        recent: bool,
    },
    /// Apply the lifecycle rules of all buckets now; the node does so at least once a day.
    #[command(add = admin("bucket lifecycle"))]
    Lifecycle,
    /// Handle a clock that has jumped.
    #[command(subcommand)]
    Clock(clock::Command),
    /// For `install` and `apps`: where this node serves a web site.
    #[command(hide = true, add = inspect(""))]
    SiteUrl { site: String },
    /// For the commands that need this node's S3 endpoint or backup target.
    #[command(hide = true, add = inspect(""))]
    DescribeNode,
    /// For `install`: the issuer of `--login`.
    #[command(hide = true, add = inspect(""))]
    ConsoleUrl,
    /// For `install`: whether an application may have a site.
    #[command(hide = true, add = inspect(""))]
    CheckSite(crate::site_owners::CheckOptions),
    /// For `site`: the application that has a site.
    #[command(hide = true, add = inspect(""))]
    SiteApplication { site: String },
    /// For `install` and `apps`: where the replicated applications run.
    #[command(hide = true, add = inspect(""))]
    Placement,
    /// For `apply`: the best node for an application, before the pending ones move.
    #[command(hide = true, add = inspect(""))]
    Destination {
        application: String,
        #[arg(value_delimiter = ',')]
        pending: Vec<String>,
    },
    /// For `export` and `plan`.
    #[command(hide = true, subcommand)]
    Declarations(crate::declarations::Command),
    /// The findings that `monitor` reports to the notifier.
    #[command(hide = true, add = inspect(""))]
    Findings,
    /// For `pages`: a command that an access key has signed. Its arguments come from a browser.
    #[command(hide = true, add = inspect(""), disable_help_flag = true)]
    Signed {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        signature_and_address: Vec<String>,
    },
}

impl Command {
    /// Runs the command. Returns `None` to defer to the platform.
    async fn run(
        self,
        console: &Console,
        caller: &Caller,
        call: &OperatorCommand,
    ) -> Option<Answer> {
        let input = call.input.as_deref();
        Some(match self {
            Self::SiteUrl { site } => Ok(Report::Facts(
                serde_json::json!({"url": publish::site_url(&site)}),
            )),
            Self::DescribeNode => console::node::node(console).await.map(|node| {
                let s3 = console::node::s3_url(&node);
                Report::Facts(serde_json::json!({
                    "node": node.name, "s3": s3, "region": node.region,
                    "backup_target": crate::scheduled_backups::configured_target(),
                }))
            }),
            Self::ConsoleUrl => Ok(Report::Facts(
                serde_json::json!({"url": users::invitation::console_url()}),
            )),
            Self::CheckSite(options) => crate::site_owners::check(console, options).await,
            Self::SiteApplication { site } => {
                let application = crate::reserved_names::application_at(console, &site).await;
                Ok(Report::Facts(
                    serde_json::json!({"application": application}),
                ))
            }
            Self::Status if call.json => status::status(console, status::Freshness::Current).await,
            Self::Status => status::with_usage(console).await,
            Self::Overview => crate::overview::overview(console).await,
            Self::Alerts(command) => command.run(console).await,
            Self::Logs(options) => requests::logs(console, options).await,
            Self::Metrics {
                prometheus,
                history,
            } => match history {
                Some(period) => history::show(&period),
                None if prometheus => {
                    let has_quorum = crate::web_console::has_quorum();
                    console
                        .ask_monitor(ReportCall::Metrics { has_quorum })
                        .await
                }
                None => disk::metrics(console).await,
            },
            Self::Key(command) => command.run(console, input).await,
            Self::FirstKey => access_keys::first_key(console).await,
            Self::User(command) => command.run(console, caller, input).await,
            Self::Group(command) => command.run(console, caller).await,
            Self::Bucket(command) => command.run(console, caller, input).await,
            Self::Explain {
                path: (bucket, key),
            } => explain::explain(console, caller, &bucket, &key).await,
            Self::Snapshot(command) => command.run(console, caller).await,
            Self::Backup(command) => command.run().await,
            Self::Backups(command) => command.run(console).await,
            Self::Kms(command) => command.run(console).await,
            Self::Publish {
                bucket, dry_run, ..
            } => publish::publish(console, &bucket, dry_run).await,
            Self::Unpublish { bucket } => buckets::publication::unpublish(console, &bucket).await,
            Self::Reach { host } => reach::reach(console, host.as_deref()).await,
            Self::Domain(command) => command.run(console, caller).await,
            Self::Certificate(command) => command.run(console, input).await,
            Self::Function(command) => command.run(console).await,
            Self::Disk(command) => command.run(console).await,
            Self::Layout { command } => command.unwrap_or_default().run(console).await,
            // The platform removes the node, if the store does not depend on it.
            Self::Node(NodeCommand::Leave { node, force: false }) => {
                Err(leaving::check(console, &node).await.err()?)
            }
            Self::Node(NodeCommand::Replace { node, with, yes }) => {
                crate::replacement::replace(console, &node, with.as_deref(), yes).await
            }
            Self::Node(_) => return None,
            Self::Cluster(command) => command.run(console).await,
            Self::Move {
                application,
                node,
                no_wait,
            } => applications::move_to(console, &application, &node, !no_wait).await,
            Self::Trust { node } => applications::trust(console, &node).await,
            Self::Destination {
                application,
                pending,
            } => applications::destination(console, application, pending).await,
            Self::Placement => applications::placement(console).await,
            Self::Declarations(command) => command.run(console).await,
            Self::Shards => maintenance::shards(console).await,
            Self::Sweep { recent } => maintenance::sweep(console, recent).await,
            Self::Lifecycle => maintenance::lifecycle(console).await,
            Self::Clock(clock::Command::Accept { downtime }) => {
                clock::accept(console, downtime).await
            }
            Self::Findings => console.ask_monitor(ReportCall::Findings).await,
            Self::Signed {
                signature_and_address,
            } => crate::web_console::serve(console, &signature_and_address, input).await,
        })
    }
}

/// The contents of the `--file` arguments, as read by the command-line client.
pub(crate) fn file_content(input: Option<&str>) -> Result<&str, CommandError> {
    let error = "this command needs --file, and must run on the node's host";
    input.ok_or_else(|| CommandError::Usage(error.into()))
}
