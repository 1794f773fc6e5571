//! Operator commands for the store: access keys, buckets, the layout, shards, and how safe the data
//! is.
//!
//! The `console` service runs them alongside the platform's commands. `status` and `metrics` add
//! the store's output to the platform's. `self-service` runs those of users: see [`confined`].
//! `monitor` runs the assessment of `status` for alerts and metrics: see [`monitoring`].
#![forbid(unsafe_code)]
#![cfg_attr(not(test), warn(clippy::disallowed_methods))]

mod access_keys;
mod alerts;

mod applications;
mod backup_times;
mod buckets;
mod certificate_backlog;
mod certificate_status;
mod certificate_survey;
mod certificates;
mod clock;
mod closed_logins;
mod cluster_settings;
mod commands;
mod declarations;
mod disk;
mod disk_encryption;
mod disks;
mod domains;
mod drives;
mod explain;
mod history;
mod imports;
mod key_import;
mod key_list;
mod key_policy;
mod key_uses;
mod kms;
mod layout;
mod leaving;
mod lookups;
mod maintenance;
pub mod monitoring;
pub mod offline;
mod outages;
mod overview;
mod policy_status;
mod policy_survey;
mod progress;
mod prometheus;
mod publish;
mod reach;
mod recovery;
mod relaying;
mod replacement;
mod requests;
mod reserved_names;
mod roles;
mod router;
mod safety;
mod scheduled_backups;
mod search;
pub mod server_backups;
mod servers;
mod signed;
mod site_owners;
mod snapshots;
mod status;
#[cfg(test)]
mod tests;
mod unconfirmed_config;
mod users;
mod web_console;

pub use buckets::functions::{FunctionCommand, LimitOptions};
pub use buckets::protection::{check_site_login, check_site_password};
pub use commands::APPLICATION;
pub use declarations::is_declarable_key;
pub use key_import::Options as KeyImportOptions;
pub use scheduled_backups::{BackupCommand, BackupSchedule, BackupTiming};

use console::{Console, vault};
use manifests::BuiltIn;
use runtime::Given;
use serde::{Deserialize, Serialize};
use std::rc::Rc;

pub use buckets::public::public_policy;
pub use publish::PublicAddress;
pub use signed::confined;
pub use users::export::UserExportOptions;
pub use users::invitation::ConsoleAddress;
pub use web_console::WebConsoleSettings;

/// How long `status` waits for each optional query.
const QUERY_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

/// The service's part of the node configuration.
#[derive(Serialize, Deserialize)]
pub struct Settings {
    /// The settings of the platform's commands.
    pub console: console::Settings,
    /// The access key and its secret from `node.toml`; `None`: a random one is created.
    pub root_key: Option<(String, String)>,
    /// Where this node serves web sites and https.
    pub address: PublicAddress,
    /// Where this node serves the web console.
    pub console_address: ConsoleAddress,
    /// When this node makes backups; `None`: never.
    pub backup: Option<BackupSchedule>,
    /// The web console's addresses and limits.
    pub web_console: WebConsoleSettings,
    /// The names of the receivers of alerts.
    pub alerts: Vec<String>,
}

/// Runs the `console` service with the store's commands. Creates the access key from `node.toml`
/// before the node is ready, because the owner's programs already use it. If none is configured, it
/// creates a random key soon afterwards.
pub fn run(
    mut given: Given,
    settings: Settings,
    built_in: BuiltIn<'_>,
) -> Result<(), console::Error> {
    let has_https = settings.address.https_port.is_some();
    publish::set_address(settings.address);
    users::invitation::set_address(settings.console_address);
    scheduled_backups::configure(settings.backup);
    web_console::configure(settings.web_console);
    alerts::configure(settings.alerts);
    history::open(given.descriptor("history").ok());
    let prepare = async |console: &Rc<Console>| {
        tokio::task::spawn_local(history::record(console.clone()));
        tokio::task::spawn_local(applications::follow(console.clone()));
        tokio::task::spawn_local(servers::inventory::publish(console.clone()));
        tokio::task::spawn_local(scheduled_backups::follow(console.clone()));
        tokio::task::spawn_local(scheduled_backups::target::follow(console.clone()));
        tokio::task::spawn_local(applications::node_reports::publish(console.clone()));
        tokio::task::spawn_local(drives::publish(console.clone()));
        let surveyor = console.clone();
        tokio::task::spawn_local(
            async move { certificate_survey::repeat(&surveyor, has_https).await },
        );
        let Some((access_key, secret_key)) = settings.root_key else {
            let console = console.clone();
            tokio::task::spawn_local(async move { access_keys::create_first(&console).await });
            return;
        };
        let result = access_keys::create_configured(console, &access_key, &secret_key).await;
        if let Err(error) = result {
            runtime::error!("cannot create the access key of node.toml: {error}");
        }
    };
    let update = |console: &Rc<Console>, encoded: &str| {
        let settings: Settings = serde_json::from_str(encoded).ok()?;
        publish::set_address(settings.address);
        users::invitation::set_address(settings.console_address);
        tokio::task::spawn_local(servers::inventory::publish(console.clone()));
        scheduled_backups::configure(settings.backup);
        web_console::configure(settings.web_console);
        alerts::configure(settings.alerts);
        Some(settings.console)
    };
    console::run(
        given,
        settings.console,
        built_in,
        APPLICATION,
        prepare,
        update,
    )
}
