//! The table of roles: every built-in service with its manifest, its entry point, and the function
//! that derives its settings.

mod settings;
mod variables;

pub(crate) use settings::services_of;

use config::Facts;
use manifests::{BuiltIn, ENCODED_SETTINGS};
use runtime::Given;
use serde::de::DeserializeOwned;
use std::error::Error;
use std::process::ExitCode;

/// What the program does when a supervisor starts it under this name.
pub(crate) struct Role {
    name: &'static str,
    /// The manifest, or `None` if `trousseau install` generates one for each server or runtime.
    manifest: Option<&'static str>,
    /// Runs in the role's own process. All its capabilities come in [`Given`].
    entry: fn(Given) -> Result<(), Box<dyn Error>>,
    /// Runs in `config`, and encodes the settings that `entry` decodes.
    settings: fn(&Facts<'_>) -> Option<String>,
}

/// A row of the table. It compiles only if `$run` takes the type that `$settings` returns.
macro_rules! role {
    ($name:literal, $manifest:expr, $run:expr) => {
        Role {
            name: $name,
            manifest: Some($manifest),
            entry: |given| Ok($run(given)?),
            settings: |_| None,
        }
    };
    ($name:literal, $manifest:expr, $run:expr, $settings:path) => {
        Role {
            name: $name,
            manifest: Some($manifest),
            entry: |mut given| {
                let settings = decode(&mut given, $settings)?;
                Ok($run(given, settings)?)
            },
            settings: |facts| serde_json::to_string(&$settings(facts)).ok(),
        }
    };
}

#[allow(clippy::needless_question_mark, reason = "some roles return this error type already")]
#[rustfmt::skip]
const ROLES: &[Role] = &[
    role!("membership", membership::MANIFEST, membership::run, settings::membership),
    role!("bus", bus::MANIFEST, with_manifests(bus::run), settings::bus),
    role!("orchestrator", orchestrator::MANIFEST, with_manifests(orchestrator::run), settings::orchestrator),
    role!("app-spawner", orchestrator::APP_SPAWNER_MANIFEST, with_manifests(orchestrator::run), settings::app_spawner),
    role!("block-store", block_store::MANIFEST, block_store::run, settings::block_store),
    role!("metadata", metadata::MANIFEST, metadata::run, settings::metadata),
    role!("s3-frontend", s3_frontend::MANIFEST, s3_frontend::run, settings::s3_frontend),
    role!("web", web::MANIFEST, web::run, settings::web),
    role!("functions", functions::MANIFEST, functions::run, settings::functions),
    role!("function", functions::FUNCTION_MANIFEST, activation::function),
    role!("certificates", certificates::MANIFEST, certificates::run, settings::certificates),
    role!("pages", pages::MANIFEST, pages::run, settings::pages),
    role!("https", https::MANIFEST, https::run, settings::https),
    role!("http3", http3::MANIFEST, http3::run),
    role!("notifier", notifier::MANIFEST, notifier::run, settings::notifier),
    role!("_mailer", notifier::mailer::MANIFEST, notifier::mailer::run, settings::mailer),
    role!("backup", backup::MANIFEST, backup::run),
    role!("backup-writer", backup_writer::MANIFEST, backup_writer::run, settings::backup_writer),
    role!("importer", importer::MANIFEST, importer::run),
    role!("accounts", accounts::MANIFEST, accounts::run, settings::accounts),
    role!("_identity", identity::MANIFEST, identity::run, settings::identity),
    role!("_ldap", ldap::MANIFEST, ldap::run),
    role!("_self-service", self_service::MANIFEST, self_service::run, settings::self_service),
    role!("_monitor", monitor::MANIFEST, with_manifests(monitor::run), settings::monitor),
    role!("volume", volume::MANIFEST, volume::run),
    role!("volume-mount", volume_mount::MANIFEST, volume_mount::run),
    role!("volume-reader", volume_reader::MANIFEST, volume_reader::run),
    role!("compose-reader", compose_reader::MANIFEST, compose_reader::run),
    role!("fetcher", fetcher::MANIFEST, fetcher::run),
    role!("unpacker", unpacker::MANIFEST, unpacker::run),
    role!("archive-reader", unpacker::reader::MANIFEST, unpacker::reader::run),
    role!("relay", relay::MANIFEST, relay::run),
    role!("resolver", resolver::MANIFEST, resolver::run, settings::resolver),
    role!("portmap", portmap::MANIFEST, portmap::run, settings::portmap),
    role!("names", names::MANIFEST, names::run, settings::names),
    role!("reach", reach::MANIFEST, reach::run, settings::reach),
    role!("netfilter", netfilter::MANIFEST, netfilter::run, settings::netfilter),
    role!("console", console::MANIFEST, with_manifests(store_commands::run), settings::console),
    role!("_apps", apps::service::MANIFEST, apps::service::run),
    role!("installer", apps::MANIFEST, run_installer),
    role!("debug-ssh", debug_ssh::MANIFEST, debug_ssh::run, settings::debug_ssh),
    Role { name: "server-init", manifest: None, entry: server_init::run, settings: |_| None },
    Role { name: "script-init", manifest: None, entry: activation::script, settings: |_| None },
    role!("_config", config::MANIFEST, run_config),
    role!("config-reader", config::reader::MANIFEST, config::reader::run),
    role!("_updater", updater::MANIFEST, updater::run),
    role!("system-writer", updater::writer::MANIFEST, updater::writer::run),
    role!("_disks", disks::MANIFEST, disks::run),
    role!("drive-reader", disk_jobs::drives::reader::MANIFEST, disk_jobs::drives::reader::run),
    role!("drive-commands", disk_jobs::drives::commands::MANIFEST, disk_jobs::drives::commands::run),
    role!("drive-health", disk_jobs::drives::health::MANIFEST, disk_jobs::drives::health::run),
    role!("drive-format", disk_jobs::drives::format::MANIFEST, disk_jobs::drives::format::run),
    role!("drive-mount", disk_jobs::drives::mount::MANIFEST, disk_jobs::drives::mount::run),
    role!("luks-header", disk_jobs::crypt::header_job::MANIFEST, disk_jobs::crypt::header_job::run),
    role!("tpm", disk_jobs::tpm::job::MANIFEST, disk_jobs::tpm::job::run),
    role!("network", network::MANIFEST, network::run, settings::network),
    role!("clock", clock::MANIFEST, clock::run, settings::clock),
    // Setup mode derives its settings, because no node exists yet.
    Role { name: "setup", manifest: Some(setup::MANIFEST), entry: run_setup, settings: |_| None },
];

/// Takes the settings of this process, as the type that `_derive` returns.
fn decode<S: DeserializeOwned>(
    given: &mut Given,
    _derive: fn(&Facts<'_>) -> S,
) -> Result<S, Box<dyn Error>> {
    Ok(serde_json::from_str(&given.setting(ENCODED_SETTINGS)?)?)
}

fn run_config(given: Given) -> Result<(), Box<dyn Error>> {
    let program = config::Program {
        built_in: &manifests(),
        settings_of,
        services_of,
    };
    Ok(config::run::<apps::guest_reader::GuestReader>(
        given, program,
    )?)
}

fn run_installer(given: Given) -> Result<(), Box<dyn Error>> {
    Ok(apps::run(given, &manifests())?)
}

fn run_setup(mut given: Given) -> Result<(), Box<dyn Error>> {
    let settings = serde_json::from_str(&given.setting(ENCODED_SETTINGS)?)?;
    Ok(setup::run(given, settings)?)
}

/// The entry point of a service that checks the policy, and so needs the built-in manifests.
fn with_manifests<S, R>(run: fn(Given, S, BuiltIn<'_>) -> R) -> impl Fn(Given, S) -> R {
    move |given, settings| run(given, settings, &manifests())
}

/// The encoded settings of the role with this name; `None` if it has none.
pub(crate) fn settings_of(name: &str, facts: &Facts<'_>) -> Option<String> {
    (find(name)?.settings)(facts)
}

/// The role with this name.
pub(crate) fn find(name: &str) -> Option<&'static Role> {
    ROLES.iter().find(|role| role.name == name)
}

/// The built-in manifests: name and text.
pub(crate) fn manifests() -> Vec<(&'static str, &'static str)> {
    let role_manifests = ROLES.iter();
    let role_manifests = role_manifests.filter_map(|role| Some((role.name, role.manifest?)));
    role_manifests.chain([("init", init::MANIFEST)]).collect()
}

impl Role {
    /// Runs the role until its supervisor stops it. An error is the last line of its log; the
    /// supervisor decides whether to restart it.
    pub(crate) fn run(&self) -> ExitCode {
        runtime::log::exit_on_panic();
        // execve(2) names a process after its file, which is a memory file here.
        let _ = rustix::thread::set_name(&std::ffi::CString::new(self.name).unwrap_or_default());
        match Given::receive().map_err(Into::into).and_then(self.entry) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                runtime::error!("{error}");
                ExitCode::FAILURE
            }
        }
    }
}

#[cfg(test)]
mod settings_tests;
#[cfg(test)]
mod tests;
